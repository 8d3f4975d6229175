//! A queue from one core to another, bounded in entries and bytes.
//!
//! Neither side waits here. If the lane is full, the sender keeps the message and asks to be woken
//! when there is room. An empty lane takes a message of any size. Wake-ups go through
//! `bell.rs`. Read `runtime/logs/handoff.rs` next.

use millrace_wire::limits;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::mpsc;

/// Counters shared by both ends. Only the sender adds, and only the receiver subtracts.
#[derive(Debug, Default)]
struct Load {
    entries: AtomicUsize,
    bytes: AtomicUsize,
    /// The sender waits for room.
    wanted: AtomicBool,
}

/// The sending end.
#[derive(Debug)]
pub(crate) struct Sender<T> {
    load: Arc<Load>,
    channel: mpsc::Sender<(T, usize)>,
}

/// The receiving end.
#[derive(Debug)]
pub(crate) struct Receiver<T> {
    load: Arc<Load>,
    channel: mpsc::Receiver<(T, usize)>,
}

/// A lane of at most `HANDOFF_ENTRIES` messages and `HANDOFF_BYTES` bytes.
pub(crate) fn lane<T>() -> (Sender<T>, Receiver<T>) {
    let (sender, receiver) = mpsc::channel();
    let load = Arc::new(Load::default());
    let sender = Sender {
        load: load.clone(),
        channel: sender,
    };
    let channel = receiver;
    (sender, Receiver { load, channel })
}

impl<T> Sender<T> {
    /// Whether a message of `bytes` fits now. If not, the receiver will wake the sender.
    pub(crate) fn has_room(&self, bytes: usize) -> bool {
        if self.load.has_room(bytes) {
            return true;
        }
        // Set the flag, then check again. The receiver removes a message and then reads the flag,
        // so at least one side sees the other's update.
        self.load.wanted.store(true, Ordering::SeqCst);
        self.load.has_room(bytes)
    }

    /// Sends a message for which `has_room` just said that there is room.
    pub(crate) fn send(&self, message: T, bytes: usize) {
        assert!(self.load.has_room(bytes), "a message is sent into room");
        self.load.entries.fetch_add(1, Ordering::SeqCst);
        self.load.bytes.fetch_add(bytes, Ordering::SeqCst);
        // The receiver is gone only if its executor has ended and the process is exiting.
        let _ = self.channel.send((message, bytes));
    }
}

impl<T> Receiver<T> {
    /// The next message, and whether the sender is waiting for room.
    pub(crate) fn take(&self) -> Option<(T, bool)> {
        let (message, bytes) = self.channel.try_recv().ok()?;
        self.load.bytes.fetch_sub(bytes, Ordering::SeqCst);
        self.load.entries.fetch_sub(1, Ordering::SeqCst);
        Some((message, self.load.wanted.swap(false, Ordering::SeqCst)))
    }

    /// Whether nothing is on its way.
    pub(crate) fn is_empty(&self) -> bool {
        self.load.entries.load(Ordering::SeqCst) == 0
    }
}

impl Load {
    fn has_room(&self, bytes: usize) -> bool {
        let entries = self.entries.load(Ordering::SeqCst);
        let held = self.bytes.load(Ordering::SeqCst);
        entries == 0 || (entries < limits::HANDOFF_ENTRIES && held + bytes <= limits::HANDOFF_BYTES)
    }
}

#[cfg(test)]
#[path = "lane_tests.rs"]
mod tests;
