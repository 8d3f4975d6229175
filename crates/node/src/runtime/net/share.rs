//! Counts the buffers that wait for sockets. `logs/memory.rs` sets the bounds, and wakes the logs.

use millrace_wire::types::schedule::Turns;
use std::cell::{Cell, RefCell};
use std::rc::Rc;

/// Logs that wait for one kind of memory.
#[derive(Debug, Default)]
pub(crate) struct Waiters {
    pub(crate) logs: RefCell<Turns>,
    /// Such memory has come back since the last refusal.
    pub(crate) has_chance: Cell<bool>,
}

impl Waiters {
    pub(crate) fn refuse(&self, log: usize) {
        self.logs.borrow_mut().push(log);
        self.has_chance.set(false);
    }
}

/// The buffers that wait for the sockets of one node, or of all clients.
#[derive(Debug)]
pub(crate) struct Share {
    most: usize,
    bytes: Cell<usize>,
    pub(crate) waiters: Waiters,
}

impl Share {
    pub(crate) fn new(most: usize) -> Rc<Share> {
        Rc::new(Share {
            most,
            bytes: Cell::new(0),
            waiters: Waiters::default(),
        })
    }

    /// Whether another buffer may be queued. A slow reader may use only half of the share.
    pub(crate) fn has_room(&self, is_slow: bool) -> bool {
        self.bytes.get() < self.most >> u32::from(is_slow)
    }

    pub(super) fn lend(&self, bytes: usize) {
        self.bytes.set(self.bytes.get() + bytes);
    }

    pub(super) fn give_back(&self, bytes: usize) {
        self.bytes.set(self.bytes.get() - bytes);
        self.waiters.has_chance.update(|has| has || bytes > 0);
    }
}
