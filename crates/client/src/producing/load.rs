//! Detects a fast stream of records to many shards, for `gates.rs`.
//!
//! Each batch costs a request, a block and a write on every node. So a fast stream that is spread
//! over many shards gains from waiting until the batches have grown. A program that waits for its
//! outcomes gains nothing, so the wait ends as soon as the stream slows down.

use millrace_wire::types::Time;

/// The rate is measured over this time.
const WINDOW_US: u64 = 2_000;
/// A stream has a record at least this often.
const STREAM_GAP_US: u64 = 10;
/// With fewer bytes that wait for an outcome, the cluster keeps up with small batches. The
/// wait itself makes a backlog, which at a moderate rate must not be enough to keep it going.
const BACKLOG_BYTES: usize = 1 << 20;
/// The batches of up to so many shards grow large enough by themselves.
const FEW_SHARDS: usize = 8;

#[derive(Debug, Default)]
pub(super) struct Load {
    /// The start of the window, and the records in it.
    since: Time,
    records: u64,
    is_stream: bool,
}

impl Load {
    pub(super) fn count(&mut self, records: u32) {
        self.records += u64::from(records);
    }

    pub(super) fn is_stream(&self) -> bool {
        self.is_stream
    }

    /// When `measure` must run, so that no batch waits for a stream that has ended.
    pub(super) fn due_at(&self) -> Option<Time> {
        self.is_stream.then(|| self.since.plus_us(WINDOW_US))
    }

    /// Ends the window if it is due.
    pub(super) fn measure(
        &mut self,
        now: Time,
        held_bytes: usize,
        busy_shards: impl FnOnce() -> usize,
    ) {
        let window_us = now.since_us(self.since);
        if window_us < WINDOW_US {
            return;
        }
        // A stream has a timer. So if its window was longer, the thread was waiting for a CPU.
        let window_us = if self.is_stream { WINDOW_US } else { window_us };
        self.is_stream = self.records * STREAM_GAP_US >= window_us
            && held_bytes >= BACKLOG_BYTES
            && busy_shards() > FEW_SHARDS;
        (self.since, self.records) = (now, 0);
    }
}
