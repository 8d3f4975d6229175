//! Trouble that a reader has got over, or still waits out.

use crate::event::Failure;
use millrace_wire::types::ShardId;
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
}

impl Notice {
    /// The shard that it concerns.
    pub fn shard(&self) -> ShardId {
        let (Notice::Lost(shard) | Notice::Missed(shard, _) | Notice::Unavailable(shard, _)) = self;
        *shard
    }

    /// `lost`, `missed` or `unavailable`.
    pub fn kind(&self) -> &'static str {
        match self {
            Notice::Lost(_) => "lost",
            Notice::Missed(..) => "missed",
            Notice::Unavailable(..) => "unavailable",
        }
    }
}

impl fmt::Display for Notice {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Notice::Lost(shard) => write!(
                f,
                "another worker has taken shard {shard}, and may repeat records"
            ),
            Notice::Missed(shard, records) => write!(
                f,
                "shard {shard}: skipped {records} records that retention has removed"
            ),
            Notice::Unavailable(shard, failure) => write!(
                f,
                "shard {shard} is unavailable, and the reader keeps trying: {failure}"
            ),
        }
    }
}
