//! The pool of buffers of one simulated node.
//!
//! Implements `millrace::buffers::Buffers` over plain memory and enforces its contract: a released
//! id is never used again, bytes do not change while an operation holds them, and every buffer is
//! released exactly once. A violation is a bug in the core and panics. The pool never reuses ids.
//! The core calls the trait's methods; the shell calls `hold`, `unhold`, `fill`, `held_bytes`,
//! `put` and `release`. Read `disk.rs` next.

use core::ops::Range;
use millrace::buffers::Buffers;
use millrace::types::{BufferId, padded};
use std::collections::BTreeMap;

/// Fills fresh buffers, because the core must not rely on zeros.
const GARBAGE: u8 = 0xA5;

/// A node's buffers, limited by a byte budget.
#[derive(Debug)]
pub struct SimBuffers {
    slots: BTreeMap<BufferId, Slot>,
    next: u32,
    budget_bytes: usize,
    used_bytes: usize,
    most_bytes: usize,
}

#[derive(Debug)]
struct Slot {
    bytes: Vec<u8>,
    /// Operations (writes, sends) that need the bytes as they are.
    readers: u32,
    /// Operations (reads) that will change the bytes.
    fillers: u32,
    /// Whether the core has given it back.
    released: bool,
}

impl SimBuffers {
    /// A pool that lends at most `budget_bytes` at a time.
    pub fn new(budget_bytes: usize) -> SimBuffers {
        SimBuffers {
            slots: BTreeMap::new(),
            next: 1,
            budget_bytes,
            used_bytes: 0,
            most_bytes: 0,
        }
    }

    /// Bytes lent now.
    pub fn used_bytes(&self) -> usize {
        self.used_bytes
    }

    /// Most bytes ever lent at a time.
    pub fn most_bytes(&self) -> usize {
        self.most_bytes
    }

    /// Buffers not yet freed, oldest first. Empty after a clean stop.
    pub fn outstanding(&self) -> Vec<BufferId> {
        self.slots.keys().copied().collect()
    }

    /// Panics with the ids of any leaked buffers.
    pub fn assert_all_back(&self) {
        let missing = self.outstanding();
        assert!(missing.is_empty(), "buffers never given back: {missing:?}");
    }

    /// Allocates a buffer for an event: `bytes`, padded with zeros. `None` if the pool is full. The
    /// core that receives the event owns the buffer.
    pub fn put(&mut self, bytes: &[u8]) -> Option<BufferId> {
        let id = self.take(bytes.len())?;
        let whole = self.bytes_mut(id);
        whole[..bytes.len()].copy_from_slice(bytes);
        whole[bytes.len()..].fill(0);
        Some(id)
    }

    /// The core gives the buffer back. It is free once no operation holds it.
    pub fn release(&mut self, id: BufferId) {
        let slot = self.owned_mut(id);
        slot.released = true;
        self.free_if_done(id);
    }

    /// Pins the buffer for a write or send. Its bytes must not change until `unhold`.
    pub fn hold(&mut self, id: BufferId) {
        let slot = self.owned_mut(id);
        assert!(
            slot.fillers == 0,
            "{id:?} is being filled, its bytes are not valid"
        );
        slot.readers += 1;
    }

    /// Ends a `hold`.
    pub fn unhold(&mut self, id: BufferId) {
        let slot = self.slots.get_mut(&id).expect("a held buffer is kept");
        slot.readers = slot.readers.checked_sub(1).expect("held before");
        self.free_if_done(id);
    }

    /// The bytes of a held buffer, even if the core has released it.
    pub fn held_bytes(&self, id: BufferId) -> &[u8] {
        let slot = self.slots.get(&id).expect("a held buffer is kept");
        assert!(slot.readers > 0, "{id:?} is held by nobody");
        &slot.bytes
    }

    /// Pins the buffer for a read that will fill it.
    pub fn hold_to_fill(&mut self, id: BufferId) {
        let slot = self.owned_mut(id);
        assert!(
            slot.readers == 0 && slot.fillers == 0,
            "{id:?} is held by another operation and cannot be filled"
        );
        slot.fillers += 1;
    }

    /// Ends a `hold_to_fill` and copies `bytes` to the start of the buffer.
    pub fn fill(&mut self, id: BufferId, bytes: &[u8]) {
        let slot = self.slots.get_mut(&id).expect("a held buffer is kept");
        slot.fillers = slot.fillers.checked_sub(1).expect("held before");
        slot.bytes[..bytes.len()].copy_from_slice(bytes);
        self.free_if_done(id);
    }

    fn owned(&self, id: BufferId) -> &Slot {
        let slot = self.slots.get(&id);
        let slot = slot.unwrap_or_else(|| panic!("{id:?} is no buffer (any more)"));
        assert!(!slot.released, "{id:?} was given back and is named again");
        slot
    }

    fn owned_mut(&mut self, id: BufferId) -> &mut Slot {
        self.owned(id);
        self.slots.get_mut(&id).expect("just seen")
    }

    fn free_if_done(&mut self, id: BufferId) {
        let slot = &self.slots[&id];
        if slot.released && slot.readers == 0 && slot.fillers == 0 {
            self.used_bytes -= slot.bytes.len();
            self.slots.remove(&id);
        }
    }
}

impl Buffers for SimBuffers {
    fn take(&mut self, len: usize) -> Option<BufferId> {
        let capacity = padded(len.max(1));
        if self.used_bytes + capacity > self.budget_bytes {
            return None;
        }
        let id = BufferId(self.next);
        self.next += 1;
        self.used_bytes += capacity;
        self.most_bytes = self.most_bytes.max(self.used_bytes);
        self.slots.insert(
            id,
            Slot {
                bytes: vec![GARBAGE; capacity],
                readers: 0,
                fillers: 0,
                released: false,
            },
        );
        Some(id)
    }

    fn bytes(&self, id: BufferId) -> &[u8] {
        let slot = self.owned(id);
        assert!(
            slot.fillers == 0,
            "{id:?} is being filled, its bytes are not valid"
        );
        &slot.bytes
    }

    fn bytes_mut(&mut self, id: BufferId) -> &mut [u8] {
        let slot = self.owned_mut(id);
        assert!(
            slot.readers == 0 && slot.fillers == 0,
            "{id:?} is held by an operation, its bytes must not change"
        );
        &mut slot.bytes
    }

    fn copy(&mut self, from: BufferId, range: Range<usize>, to: BufferId, at: usize) {
        assert!(from != to, "a copy goes from one buffer to another one");
        let part = self.bytes(from)[range].to_vec();
        self.bytes_mut(to)[at..at + part.len()].copy_from_slice(&part);
    }
}
