//! The buffer pool of one core: aligned memory in powers of two, within one budget.
//!
//! A buffer is *owned* from `take` until its release, and *held* by each write, read or send that
//! uses it. It is free when it is neither. `bytes_mut` panics on a held buffer. Incoming appends
//! may use only part of the budget, so they cannot take the memory that the logs need for writing
//! blocks. Memory that stays free returns to the system. Read `runtime/driver.rs` next.

use super::memory::Memory;
use crate::buffers::Buffers;
use crate::limits;
use crate::types::BufferId;
use std::collections::VecDeque;
use std::ops::Range;
use std::task::Waker;

const LEAST: usize = limits::DISK_ALIGNMENT;
const CLASSES: usize = (2 * limits::MAX_BUFFER_BYTES / LEAST).ilog2() as usize + 1;

/// The pool of one core.
#[derive(Debug)]
pub(crate) struct Pool {
    slots: Vec<Slot>,
    unused: Vec<u32>,
    free: [Free; CLASSES],
    budget: usize,
    allocated: usize,
    append_bytes: usize,
    waiters: VecDeque<Waker>,
    core_waits: bool,
    freed: bool,
    /// Size in bytes of the largest buffer refused since the last `take_shortage`.
    short: usize,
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
    append: bool,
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
            append_bytes: 0,
            waiters: VecDeque::new(),
            core_waits: false,
            freed: false,
            short: 0,
        }
    }

    /// Bytes of the largest buffer refused since the last call; 0 if none was.
    pub(crate) fn take_shortage(&mut self) -> usize {
        std::mem::take(&mut self.short)
    }

    /// Takes a buffer for a client's append, within the appends' own bound.
    pub(crate) fn take_for_append(&mut self, len: usize) -> Option<BufferId> {
        let size = LEAST << class_of(len);
        if self.append_bytes + size > limits::CORE_APPEND_BYTES {
            return None;
        }
        let id = self.take_any(len)?;
        self.append_bytes += size;
        self.slot_mut(id).append = true;
        Some(id)
    }

    /// Allows at least `budget` bytes from now on.
    pub(crate) fn raise_budget(&mut self, budget: usize) {
        self.budget = self.budget.max(budget);
    }

    /// Takes a buffer, if the budget has room.
    pub(crate) fn take_any(&mut self, len: usize) -> Option<BufferId> {
        let class = class_of(len);
        let buffer = self.free[class].pop().or_else(|| self.allocate(class));
        let Some(buffer) = buffer else {
            self.short = self.short.max(len);
            return None;
        };
        let slot = Slot {
            buffer: Some(buffer),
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
        self.allocated += size;
        let (buffer, other_half) = Memory::new(size);
        if let Some(other_half) = other_half
            && self.allocated + size <= self.budget
        {
            self.allocated += size;
            self.free[class].buffers.push(other_half);
        }
        Some(buffer)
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
        assert!(!slot.released, "buffer {id} used after its release");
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
        let append = slot.append;
        let buffer = slot.buffer.take().expect("a buffer is freed once");
        let class = class_of(buffer.len());
        if append {
            self.append_bytes -= LEAST << class;
        }
        self.free[class].buffers.push(buffer);
        self.unused.push(id.0);
        self.freed = true;
        self.waiters.drain(..).for_each(Waker::wake);
    }

    /// Wakes this task when memory comes back.
    pub(crate) fn wait(&mut self, waker: &Waker) {
        if !self.waiters.iter().any(|known| known.will_wake(waker)) {
            self.waiters.push_back(waker.clone());
        }
    }

    /// Whether a log was refused a buffer and memory has been released since.
    pub(crate) fn logs_may_retry(&mut self) -> bool {
        let may = self.core_waits && self.freed;
        if may {
            self.core_waits = false;
        }
        may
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
        let taken = self.take_any(len);
        if taken.is_none() {
            self.core_waits = true;
            self.freed = false;
        }
        taken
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
        let target = self.slot_mut(to);
        assert!(target.holds == 0, "buffer {to} changed while in use");
        // Take the target out of its slot during the copy, so that both buffers can be borrowed.
        let mut buffer = target.buffer.take().expect("the target is taken");
        let source = &self.bytes(from)[range];
        buffer[at..at + source.len()].copy_from_slice(source);
        self.slot_mut(to).buffer = Some(buffer);
    }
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
