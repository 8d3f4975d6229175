//! A *doubt*: the highest position that a replica may have acknowledged and no longer holds.
//!
//! One disk cannot tell a torn write from a damaged block. So recovery keeps a doubt for every tail
//! that it erases (`wal/recovery/traces.rs`), and elections treat the replica as if it still held
//! those blocks (`replica/election/doubts.rs`). The checkpoint stores the doubt, and the frame
//! `Doubt` reports it.

use super::bytes::{epoch_fits, position_fits, put, u32_at, u64_at};
use crate::limits::POSITION_MAX;
use crate::types::{BlockNo, Epoch};

/// Bytes of a doubt in the checkpoint, without the zeros that follow.
pub(super) const PACKED: usize = 20;

/// The farthest trace of an erased tail.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Doubt {
    /// The last erased block had this epoch at most.
    pub epoch: Epoch,
    /// The erased blocks ended here at most.
    pub end: BlockNo,
    /// The erased headers proved that the blocks below it were committed; 0 without such a proof.
    pub committed_end: BlockNo,
}

impl Doubt {
    /// The doubt after a loss of power or a hole in the journal. Both may destroy any number of the
    /// last blocks without a trace.
    pub fn of_whole_epoch(epoch: Epoch) -> Doubt {
        Doubt {
            epoch,
            end: BlockNo(POSITION_MAX),
            committed_end: BlockNo(0),
        }
    }

    /// Whether it has no known end.
    pub fn is_of_whole_epoch(&self) -> bool {
        self.end.0 == POSITION_MAX
    }

    /// The doubt as elections compare logs: by the last epoch, then by the end.
    pub fn position(&self) -> (Epoch, BlockNo) {
        (self.epoch, self.end)
    }

    /// The doubt that covers both.
    pub fn merged(self, other: Doubt) -> Doubt {
        let (epoch, end) = self.position().max(other.position());
        Doubt {
            epoch,
            end,
            committed_end: self.committed_end.max(other.committed_end),
        }
    }

    /// Whether recovery could have made it.
    pub fn is_plausible(&self) -> bool {
        let ends = [self.end.0, self.committed_end.0];
        self.end.0 > 0 && epoch_fits(self.epoch) && ends.into_iter().all(position_fits)
    }

    pub(super) fn pack(&self) -> [u8; PACKED] {
        let mut bytes = [0; PACKED];
        put(&mut bytes, 0, &self.epoch.0.to_le_bytes());
        put(&mut bytes, 4, &self.end.0.to_le_bytes());
        put(&mut bytes, 12, &self.committed_end.0.to_le_bytes());
        bytes
    }

    pub(super) fn unpack(bytes: &[u8]) -> Doubt {
        Doubt {
            epoch: Epoch(u32_at(bytes, 0)),
            end: BlockNo(u64_at(bytes, 4)),
            committed_end: BlockNo(u64_at(bytes, 12)),
        }
    }
}
