//! The buffer pool of one core: aligned memory in powers of two, within one budget.
//!
//! A buffer is *owned* from `take` until its release, and *held* by each write, read or send that
//! uses it. It is free when it is neither. `bytes_mut` panics on a held buffer. Sockets and
//! background reads may use only parts of the budget, so they cannot take the memory that the logs
//! need for writing blocks. Memory that stays free returns to the system. Read
//! `runtime/logs/memory.rs` next.

use super::memory::{HUGE_PAGE, Memory};
use super::stages::Stage;
use millrace_engine::buffers::Buffers;
use millrace_wire::limits;
use millrace_wire::types::BufferId;
use std::collections::VecDeque;
use std::ops::Range;
use std::task::Waker;
use std::time::Instant;

const LEAST: usize = limits::DISK_ALIGNMENT;
const CLASSES: usize = (2 * limits::MAX_BUFFER_BYTES / LEAST).ilog2() as usize + 1;
/// Buffers from this size on share huge pages, once the pool has `BUSY_BYTES`. A quiet core would
/// pay a huge page for each size.
const SHARED_FROM_BYTES: usize = 32 << 10;
const BUSY_BYTES: usize = 16 << 20;

/// The pool of one core.
#[derive(Debug)]
pub(crate) struct Pool {
    slots: Vec<Slot>,
    unused: Vec<u32>,
    free: [Free; CLASSES],
    budget: usize,
    allocated: usize,
    /// Bytes that are taken, for each `Use`.
    taken: [usize; 3],
    waiters: VecDeque<Waker>,
    /// Whether a buffer of each `Use` has become free since the last `take_freed`.
    freed: [bool; 3],
    is_short: bool,
}

/// What a buffer is taken for.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Use {
    #[default]
    Log,
    Append,
    Background,
}

/// Free buffers of one size. Reuse is LIFO, so idle buffers collect at the front.
#[derive(Debug, Default)]
struct Free {
    buffers: Vec<Memory>,
    /// The lowest number of free buffers since the last trim.
    least: usize,
}

impl Free {
    fn pop(&mut self) -> Option<Memory> {
        let buffer = self.buffers.pop();
        self.least = self.least.min(self.buffers.len());
        buffer
    }
}

#[derive(Debug, Default)]
struct Slot {
    buffer: Option<Memory>,
    holds: u32,
    released: bool,
    purpose: Use,
}

impl Pool {
    /// A pool that never allocates more than `budget` bytes.
    pub(crate) fn new(budget: usize) -> Pool {
        Pool {
            slots: Vec::new(),
            unused: Vec::new(),
            free: Default::default(),
            budget,
            allocated: 0,
            taken: [0; 3],
            waiters: VecDeque::new(),
            freed: [false; 3],
            is_short: false,
        }
    }

    /// Whether the budget had no room for a buffer, and none has become free since.
    pub(crate) fn is_short(&self) -> bool {
        self.is_short
    }

    /// Whether any buffer, and whether a background buffer, has become free since the last call.
    pub(crate) fn take_freed(&mut self) -> (bool, bool) {
        let freed = std::mem::take(&mut self.freed);
        (freed.contains(&true), freed[Use::Background as usize])
    }

    /// Takes a buffer for a client's append, within the appends' own bound.
    pub(crate) fn take_for_append(&mut self, len: usize) -> Option<BufferId> {
        let has_room = self.has_room(Use::Append, len, self.append_bytes());
        has_room.then(|| self.take_leaving_room(len, Use::Append))?
    }

    /// The same with a reserve of an eighth beyond that bound.
    pub(crate) fn take_for_small_append(&mut self, len: usize) -> Option<BufferId> {
        let has_room = self.has_room(Use::Append, len, self.append_bytes() / 8 * 9);
        has_room.then(|| self.take_leaving_room(len, Use::Append))?
    }

    /// The appends' own bound.
    pub(crate) fn append_bytes(&self) -> usize {
        limits::CORE_APPEND_BYTES.min(self.budget / 4)
    }

    /// Takes a buffer for a peer's blocks.
    pub(crate) fn take_for_peer(&mut self, len: usize) -> Option<BufferId> {
        self.take_leaving_room(len, Use::Log)
    }

    /// Whether another background buffer must wait for one of its kind.
    pub(crate) fn is_background_full(&self, len: usize) -> bool {
        let most = limits::CORE_BACKGROUND_BYTES.min(self.budget / 8);
        !self.has_room(Use::Background, len, most)
    }

    /// The first buffer of a use always fits.
    fn has_room(&self, purpose: Use, len: usize, most: usize) -> bool {
        let taken = self.taken[purpose as usize];
        taken == 0 || taken + (LEAST << class_of(len)) <= most
    }

    /// Leaves the last eighth of the budget to the logs, whose writes free memory again.
    fn take_leaving_room(&mut self, len: usize, purpose: Use) -> Option<BufferId> {
        let taken = self.taken.iter().sum::<usize>() + (LEAST << class_of(len));
        if taken > self.budget - self.budget / 8 {
            self.is_short = true;
            return None;
        }
        self.take_for(len, purpose)
    }

    fn take_for(&mut self, len: usize, purpose: Use) -> Option<BufferId> {
        let class = class_of(len);
        let buffer = self.free[class].pop().or_else(|| {
            let began = Instant::now();
            self.allocate(class)
                .inspect(|_| _ = Stage::PoolGrowth.ended(began))
        });
        let Some(buffer) = buffer else {
            self.is_short = true;
            return None;
        };
        self.taken[purpose as usize] += buffer.len();
        let slot = Slot {
            buffer: Some(buffer),
            purpose,
            ..Slot::default()
        };
        let id = self.unused.pop().unwrap_or(self.slots.len() as u32);
        if id as usize == self.slots.len() {
            self.slots.push(slot);
        } else {
            self.slots[id as usize] = slot;
        }
        Some(BufferId(id))
    }

    fn allocate(&mut self, class: usize) -> Option<Memory> {
        let size = LEAST << class;
        // Make room in the budget by deallocating free buffers of other sizes, largest first.
        for other in (0..CLASSES).rev() {
            while self.allocated + size > self.budget && self.free[other].pop().is_some() {
                self.allocated -= LEAST << other;
            }
        }
        if self.allocated + size > self.budget {
            return None;
        }
        let room = self.budget - self.allocated;
        let shares = size >= SHARED_FROM_BYTES && self.allocated >= BUSY_BYTES && room >= HUGE_PAGE;
        if !shares && 2 * size < HUGE_PAGE {
            self.allocated += size;
            return Some(Memory::new(size));
        }
        let mut parts = Memory::in_huge_pages(size);
        parts.truncate(room / size);
        self.allocated += size * parts.len();
        self.free[class].buffers.extend(parts.drain(1..));
        parts.pop()
    }

    /// Frees the buffers that have been unused since the last call.
    pub(crate) fn trim(&mut self) {
        for (class, free) in self.free.iter_mut().enumerate() {
            self.allocated -= free.least * (LEAST << class);
            free.buffers.drain(..free.least);
            free.least = free.buffers.len();
        }
    }

    /// The owner gives the buffer back; its memory is free once no operation holds it.
    pub(crate) fn release(&mut self, id: BufferId) {
        let slot = self.slot_mut(id);
        assert!(!slot.released, "buffer {id} released twice");
        slot.released = true;
        self.recycle(id);
    }

    /// An operation uses the buffer's memory from now on.
    pub(crate) fn hold(&mut self, id: BufferId) {
        let slot = self.slot_mut(id);
        let is_alive = !slot.released || slot.holds > 0;
        assert!(is_alive, "buffer {id} used after its release");
        slot.holds += 1;
    }

    /// An operation has ended.
    pub(crate) fn unhold(&mut self, id: BufferId) {
        let slot = self.slot_mut(id);
        slot.holds = slot.holds.checked_sub(1).expect("every hold ends once");
        self.recycle(id);
    }

    fn recycle(&mut self, id: BufferId) {
        let slot = self.slot_mut(id);
        if !slot.released || slot.holds > 0 {
            return;
        }
        let purpose = slot.purpose as usize;
        let buffer = slot.buffer.take().expect("a buffer is freed once");
        let class = class_of(buffer.len());
        self.taken[purpose] -= buffer.len();
        self.free[class].buffers.push(buffer);
        self.unused.push(id.0);
        (self.freed[purpose], self.is_short) = (true, false);
        self.waiters.drain(..).for_each(Waker::wake);
    }

    /// Wakes this task when memory comes back.
    pub(crate) fn wait(&mut self, waker: &Waker) {
        self.waiters.push_back(waker.clone());
    }

    /// Whether a task waits for memory.
    pub(crate) fn has_waiters(&self) -> bool {
        !self.waiters.is_empty()
    }

    /// Bytes allocated, free ones included.
    pub(crate) fn allocated(&self) -> usize {
        self.allocated
    }

    /// Address of a byte range of a buffer, for the kernel. The caller holds the buffer.
    pub(crate) fn address(&self, id: BufferId, range: Range<usize>) -> *const u8 {
        let slot = self.slot(id);
        assert!(slot.holds > 0, "only a held buffer has an address");
        self.bytes(id)[range].as_ptr()
    }

    /// The buffer of a read, for the operation that holds it.
    pub(crate) fn held_bytes_mut(&mut self, id: BufferId) -> &mut [u8] {
        let slot = self.slot_mut(id);
        assert!(slot.holds == 1, "only its read holds buffer {id}");
        slot.buffer.as_mut().expect("a held buffer is taken")
    }

    /// Lets `write` change one buffer while it reads others.
    pub(crate) fn fill<R>(&mut self, id: BufferId, write: impl FnOnce(&Pool, &mut [u8]) -> R) -> R {
        let target = self.slot_mut(id);
        assert!(target.holds == 0, "buffer {id} changed while in use");
        let mut buffer = target.buffer.take().expect("the target is taken");
        let result = write(self, &mut buffer);
        self.slot_mut(id).buffer = Some(buffer);
        result
    }

    fn slot(&self, id: BufferId) -> &Slot {
        &self.slots[id.0 as usize]
    }

    fn slot_mut(&mut self, id: BufferId) -> &mut Slot {
        &mut self.slots[id.0 as usize]
    }

    fn buffer(&self, id: BufferId) -> &Memory {
        let buffer = self.slot(id).buffer.as_ref();
        buffer.unwrap_or_else(|| panic!("buffer {id} is not taken"))
    }
}

impl Buffers for Pool {
    fn take(&mut self, len: usize) -> Option<BufferId> {
        self.take_for(len, Use::Log)
    }

    fn take_for_background(&mut self, len: usize) -> Option<BufferId> {
        (!self.is_background_full(len)).then(|| self.take_leaving_room(len, Use::Background))?
    }

    fn keep(&mut self, id: BufferId) {
        let len = self.buffer(id).len();
        let before = std::mem::take(&mut self.slot_mut(id).purpose);
        self.taken[before as usize] -= len;
        self.taken[Use::Log as usize] += len;
        self.waiters.drain(..).for_each(Waker::wake);
    }

    fn bytes(&self, id: BufferId) -> &[u8] {
        self.buffer(id)
    }

    fn bytes_mut(&mut self, id: BufferId) -> &mut [u8] {
        let slot = self.slot_mut(id);
        assert!(slot.holds == 0, "buffer {id} changed while in use");
        let buffer = slot.buffer.as_mut();
        buffer.unwrap_or_else(|| panic!("buffer {id} is not taken"))
    }

    fn copy(&mut self, from: BufferId, range: Range<usize>, to: BufferId, at: usize) {
        assert!(from != to, "a copy is between two buffers");
        self.fill(to, |pool, target| {
            let source = &pool.bytes(from)[range];
            target[at..at + source.len()].copy_from_slice(source);
        });
    }
}

/// The size of the buffer that `len` bytes get.
pub(crate) fn size_for(len: usize) -> usize {
    LEAST << class_of(len)
}

fn class_of(len: usize) -> usize {
    assert!(
        len <= 2 * limits::MAX_BUFFER_BYTES,
        "no buffer of {len} bytes"
    );
    let size = len.max(LEAST).next_power_of_two();
    (size / LEAST).ilog2() as usize
}

#[cfg(test)]
#[path = "buffers_tests.rs"]
mod tests;
