//! What the protocol may know of a log: facts from block headers, never a payload byte.
//!
//! The WAL's owner implements [`LogView`], so `replica` and `wal` do not know each other. A view
//! shows writes and truncations as soon as they are requested. If damage stops a truncation, the
//! removed blocks reappear. `durable_end` also falls at once, but rises only when a write is done.

use millrace_wire::topology::Topology;
use millrace_wire::types::{BlockNo, Epoch, Offset, Tick, Time};

/// A log as the replica protocol sees it.
pub trait LogView {
    /// Whether a tag may free this log, which needs no space.
    fn is_in_pool(&self) -> bool {
        false
    }

    /// Whether the log is a shard of a compacted stream, so that only a whole copy is of use.
    fn is_compacted(&self) -> bool {
        false
    }

    /// Whether clients probably wait while the log has no leader.
    fn is_awaited(&self, _now: Time) -> bool {
        true
    }

    /// First block kept.
    fn log_start(&self) -> BlockNo;

    /// One past the last block: sealed by this leader, or handed to the disk by this follower.
    fn log_end(&self) -> BlockNo;

    /// The end of the blocks that are durable and intact; at most `log_end`.
    fn durable_end(&self) -> BlockNo;

    /// Epoch and `header_crc` of a block, if they are in memory. Memory covers the newest
    /// `limits::HELD_BLOCKS` blocks and the block before the log start.
    fn held(&self, block: BlockNo) -> Option<(Epoch, u32)>;

    /// Epoch of any block in the log, however old, or of the block before the log start.
    fn epoch_of(&self, block: BlockNo) -> Option<Epoch>;

    /// First block that was written in `epoch` and is kept; none if there is none.
    fn first_of_epoch(&self, epoch: Epoch) -> Option<BlockNo>;

    /// End offset of the blocks below `end`, if it is in memory. It always is for the log end.
    fn end_offset_of(&self, end: BlockNo) -> Option<Offset>;

    /// Padded bytes from `from` to the log end, and the tick of block `from` (0 at the log end), if
    /// they are in memory.
    fn rest_from(&self, from: BlockNo) -> Option<(u64, Tick)>;

    /// The first damaged block that is not known to be committed. `durable_end` stops there.
    fn damaged_from(&self) -> Option<BlockNo> {
        None
    }

    /// Whether a truncation is under way: the log takes no blocks until it ends.
    fn is_truncating(&self) -> bool {
        false
    }

    /// Whether the log can be truncated at this block: damage before it must be repaired first.
    fn can_truncate(&self, _from: BlockNo) -> bool {
        true
    }

    /// The newest topology in the blocks, committed or not.
    fn topology(&self) -> Option<&Topology> {
        None
    }

    /// Padded bytes written since the process started.
    fn bytes_written(&self) -> u64 {
        0
    }

    /// Whether the log holds no block.
    fn is_empty(&self) -> bool {
        self.log_start() == self.log_end()
    }

    /// Whether all accepted appends are in sealed blocks.
    fn is_sealed(&self) -> bool {
        true
    }

    /// Whether the disk has no room for the next segment.
    fn is_full(&self) -> bool {
        false
    }

    /// Whether the disk is full, and accepted blocks still lack their file.
    fn waits_for_space(&self) -> bool {
        false
    }

    /// Epoch of the block before `next`; 0 if there is none or it is unknown.
    fn epoch_before(&self, next: BlockNo) -> Epoch {
        let epoch = next.previous().and_then(|block| self.epoch_of(block));
        epoch.unwrap_or_default()
    }

    /// `header_crc` of the block before `next`; 0 if there is none or it is unknown.
    fn crc_before(&self, next: BlockNo) -> u32 {
        let held = next.previous().and_then(|block| self.held(block));
        held.map_or(0, |(_, crc)| crc)
    }

    /// Epoch of the last block; 0 if there never was one.
    fn last_epoch(&self) -> Epoch {
        self.epoch_before(self.log_end())
    }
}
