//! Trouble that a reader has got over, or still waits out.

use crate::event::Failure;
use millrace_wire::types::{Offset, ShardId};
use std::fmt;

/// What a reader reports without failing.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Notice {
    /// The worker has lost a shard before all that it returned was committed.
    Lost(ShardId),
    /// Retention has removed so many records of a shard, and `skip_missed` is set.
    Missed(ShardId, u64),
    /// A shard has not answered within the timeout. The reader keeps trying.
    Unavailable(ShardId, Failure),
    /// A shard has long waited for this record, while many later ones are `handled`.
    Unhandled(ShardId, Offset),
}

impl Notice {
    /// The shard that it concerns.
    pub fn shard(&self) -> ShardId {
        let (Notice::Lost(shard)
        | Notice::Missed(shard, _)
        | Notice::Unavailable(shard, _)
        | Notice::Unhandled(shard, _)) = self;
        *shard
    }

    /// `lost`, `missed`, `unavailable` or `unhandled`.
    pub fn kind(&self) -> &'static str {
        match self {
            Notice::Lost(_) => "lost",
            Notice::Missed(..) => "missed",
            Notice::Unavailable(..) => "unavailable",
            Notice::Unhandled(..) => "unhandled",
        }
    }
}

impl fmt::Display for Notice {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Notice::Lost(shard) => write!(
                f,
                "another worker has taken shard {shard}, or its cursor was set; records may repeat"
            ),
            Notice::Missed(shard, records) => write!(
                f,
                "shard {shard}: skipped {records} records that retention has removed"
            ),
            Notice::Unavailable(shard, failure) => write!(
                f,
                "shard {shard} is unavailable, and the reader keeps trying: {failure}"
            ),
            Notice::Unhandled(shard, record) => write!(
                f,
                "shard {shard} waits for its record {record}, whose handler hangs or keeps \
                 failing; fix: handle it or set it aside, and then call `handled` for it"
            ),
        }
    }
}
