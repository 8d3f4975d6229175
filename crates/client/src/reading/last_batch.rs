//! Checks on each new connection that the node still has the reader's last batch.
//!
//! A node recognises that batch by epoch and offset. But a log that was emptied, or set back to a
//! copy of its files, uses the same epochs again. So the reader fetches the batch once more and
//! compares its tick, the time of its append. `shard.rs` sends the requests.

use millrace_wire::batch;
use millrace_wire::body::ReadOk;
use millrace_wire::types::{ConnectionId, Offset, Tick};

/// What a node is known to hold in the place of the last batch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Held {
    /// That batch, or nothing to compare: the place is trimmed or damaged.
    Same,
    /// Another batch. Its log starts at this offset.
    Other(Offset),
    /// It did not say. Its answer to the next ordinary read shows why.
    Unknown,
}

/// The last batch that a reader got.
#[derive(Clone, Copy, Debug)]
pub(crate) struct LastBatch {
    tick: Tick,
    /// The last connection that was asked, and the result.
    checked: Option<(ConnectionId, Held)>,
}

impl LastBatch {
    pub(crate) fn new(tick: Tick, connection: ConnectionId) -> LastBatch {
        let checked = Some((connection, Held::Same));
        LastBatch { tick, checked }
    }

    /// None if this connection must be asked first.
    pub(crate) fn held_at(&self, connection: ConnectionId) -> Option<Held> {
        let (asked, held) = self.checked?;
        (asked == connection).then_some(held)
    }

    /// Judges the answer to a read of the last record.
    pub(crate) fn compare(&self, ok: &ReadOk, payload: &[u8]) -> Held {
        match batch::check(payload) {
            Ok(found) if found.tick == self.tick => Held::Same,
            Ok(_) => Held::Other(ok.log_start),
            // A batch that arrives damaged cannot be compared, and the reader does not need it.
            Err(_) => Held::Same,
        }
    }

    pub(crate) fn note(&mut self, connection: ConnectionId, held: Held) {
        self.checked = Some((connection, held));
    }

    /// Returns what is known for an ordinary answer. An unknown result counts for one answer only.
    pub(crate) fn take(&mut self) -> Held {
        let held = self.checked.map_or(Held::Unknown, |(_, held)| held);
        self.checked.take_if(|_| held == Held::Unknown);
        held
    }
}
