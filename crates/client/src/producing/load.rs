//! How long batches linger while records stream to many shards.
//!
//! Each batch costs a request, a block and a write on every node. So a fast stream that is spread
//! over many shards gains from waiting until the batches have grown. A program that waits for its
//! outcomes gains nothing, so the wait ends as soon as the stream slows down.

use millrace_wire::types::Time;

/// The rate is measured over this time.
const WINDOW_US: u64 = 2_000;
/// A stream has a record at least this often.
const STREAM_GAP_US: u64 = 10;
/// With fewer bytes that wait for an outcome, the cluster keeps up with small batches.
const BACKLOG_BYTES: usize = 256 << 10;
/// Up to so many open batches grow large enough by themselves.
const FEW_SHARDS: usize = 8;
/// The wait for each further shard, which makes about 1,000 batches a second.
const SHARD_US: u64 = 1_000;
const LINGER_MAX_US: u64 = 200_000;

#[derive(Debug, Default)]
pub(super) struct Load {
    /// The start of the window, and the records in it.
    since: Time,
    records: u64,
    linger_us: u64,
}

impl Load {
    pub(super) fn count(&mut self, records: u32) {
        self.records += u64::from(records);
    }

    pub(super) fn linger_us(&self) -> u64 {
        self.linger_us
    }

    /// When `measure` must run, so that no batch waits for a stream that has ended.
    pub(super) fn due_at(&self) -> Option<Time> {
        (self.linger_us > 0).then(|| self.since.plus_us(WINDOW_US))
    }

    /// Ends the window if it is due. Returns whether lingering has just ended.
    pub(super) fn measure(
        &mut self,
        now: Time,
        held_bytes: usize,
        open_batches: impl FnOnce() -> usize,
    ) -> bool {
        let window_us = now.since_us(self.since);
        if window_us < WINDOW_US {
            return false;
        }
        let lingered = std::mem::take(&mut self.linger_us) > 0;
        if self.records * STREAM_GAP_US >= window_us && held_bytes >= BACKLOG_BYTES {
            let shards = open_batches().saturating_sub(FEW_SHARDS) as u64;
            self.linger_us = LINGER_MAX_US.min(shards * SHARD_US);
        }
        (self.since, self.records) = (now, 0);
        lingered && self.linger_us == 0
    }
}
