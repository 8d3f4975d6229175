//! The outputs, answers and refusals of a log, as plain data.
//!
//! Outputs come in order and need no answer. Every `end` is exclusive. Buffers stay with the log
//! unless stated otherwise. Read `log.rs` next.

use super::op::{DiskError, Kept};
use core::fmt;
use core::ops::Range;
use millrace_wire::block::BlockHeader;
use millrace_wire::body::ReplicaHistory;
use millrace_wire::checkpoint::LogStart;
use millrace_wire::doubt::Doubt;
use millrace_wire::types::{BlockNo, BufferId, Epoch, NodeId, Offset, Tick, Time, padded};

/// Identifies a request to save the checkpoint. Ids are consecutive.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct SaveId(pub u64);

/// What a log is doing.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum State {
    /// Reading what is on the disk.
    Recovering,
    /// In service. A blank log takes blocks only after `create`.
    Open,
    /// A clean stop was asked for and its last writes are under way.
    Stopping,
    /// Recovery found damage or files that do not belong here, and changed nothing.
    Refused,
    /// A disk operation failed, or damage has closed the log.
    Failed,
    /// Stopped cleanly.
    Stopped,
}

/// A torn tail that recovery cut off. Reported once: the next start does not find it again.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Torn {
    /// First block that was torn.
    pub from: BlockNo,
    /// Blocks, whole or torn, that were erased.
    pub blocks: u64,
}

/// The result of a successful recovery.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Recovered {
    /// Whether the log still has its votes and durable blocks. If `Blank`, `create` comes next.
    pub history: ReplicaHistory,
    /// The torn tail that was cut off, if there was one.
    pub torn: Option<Torn>,
    /// What it may have acknowledged and no longer holds, from this start or an earlier one.
    pub doubt: Option<Doubt>,
    /// Whether it was stopped cleanly, or is blank: then nothing that was accepted is missing.
    pub is_clean: bool,
    /// Whether the machine has rebooted after an unclean stop, and other voters may hold blocks
    /// that vanished here. Every start says so, until [`super::Log::accept_boot`].
    pub has_rebooted: bool,
    /// Where it begins.
    pub log_start: LogStart,
    /// End of the recovered blocks, all of which are durable.
    pub log_end: BlockNo,
    /// Offset after the last record.
    pub end_offset: Offset,
    /// Epoch of the last block, 0 if there is none.
    pub last_epoch: Epoch,
    /// Tick of the last batch, 0 if there is none.
    pub last_tick: Tick,
    /// Highest epoch promised.
    pub promised: Epoch,
    /// Node voted for in the epoch `promised`.
    pub vote: Option<NodeId>,
    /// End of the blocks known to be committed. The actual high watermark may be higher.
    pub high_watermark: BlockNo,
    /// The damaged end that was dropped. The scrub reports other damage.
    pub damage: Vec<Damage>,
    /// The segment headers and checkpoint copies that were rewritten.
    pub rewritten: Vec<String>,
}

/// Blocks whose bytes are not those that were written.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Damage {
    /// The file, by its name in the log's directory.
    pub file: String,
    /// Position in it, bytes.
    pub position: u64,
    /// The first of these blocks.
    pub from: BlockNo,
    /// One past the last.
    pub end: BlockNo,
}

impl fmt::Display for Damage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} at {}, ", self.file, self.position)?;
        write!(f, "blocks {} up to {}, is damaged", self.from, self.end)
    }
}

/// The result of one scrub pass.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ScrubReport {
    /// When it began.
    pub began: Time,
    /// When it ended; 0 while it goes on.
    pub ended: Time,
    /// Bytes read.
    pub bytes: u64,
    /// Bytes that the whole pass is expected to read.
    pub total_bytes: u64,
    /// Places found damaged: ranges of blocks, headers of segments, copies of the checkpoint.
    pub found: u64,
}

/// A report about damage, repair, the scrub or packing.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Health {
    /// Damage was found.
    Damaged(Damage),
    /// Blocks are sound again: the right bytes were written and read back.
    Repaired {
        /// The first of these blocks.
        from: BlockNo,
        /// One past the last.
        end: BlockNo,
    },
    /// The records at these offsets are about to be replaced by a hidden batch.
    Lost(Range<Offset>),
    /// A damaged segment header or checkpoint copy was rewritten.
    Rewritten(String),
    /// A pass of the scrub ended.
    Scrubbed(ScrubReport),
    /// A segment was packed.
    Packed,
    /// A segment could not be packed or unpacked. The text gives the cause and the fix.
    NotCopied(String),
}

/// Damaged blocks to fetch from another member.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Wanted {
    /// The first of these blocks.
    pub from: BlockNo,
    /// Epoch of the block before; 0 if there is none.
    pub prev_epoch: Epoch,
    /// Most bytes to fetch at once.
    pub max_bytes: u64,
}

/// Why blocks for a repair were not taken.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RepairRefusal {
    /// Nothing is damaged there, or the log is busy or closed.
    NotWanted,
    /// The blocks contradict a CRC known to this replica: the sender's log differs.
    Differs,
    /// Nothing proves that the fetched blocks are copies of the damaged ones.
    Unproven,
}

/// Why recovery refuses a log. The log's files are unchanged.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RecoveryError {
    /// The file, by its name in the log's directory.
    pub file: String,
    /// Position in it, bytes.
    pub position: u64,
    /// The block that should be there.
    pub block: BlockNo,
    /// The rule that is broken, with both values where two disagree.
    pub rule: String,
    /// What fixes it.
    pub fix: &'static str,
}

impl fmt::Display for RecoveryError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} at {}, ", self.file, self.position)?;
        write!(f, "block {}: {}; fix: {}", self.block, self.rule, self.fix)
    }
}

/// Where an accepted batch lies.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Appended {
    /// The block that it is or will be in.
    pub block: BlockNo,
    /// Offset of its first record.
    pub base_offset: Offset,
    /// The time at which the leader accepted the batch.
    pub tick: Tick,
}

/// How much of the room that the newest segment keeps for a full disk a change must leave.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Reserve {
    /// All of it.
    Whole,
    /// Half of it.
    Half,
    /// Nothing. Without room, the change waits for space like any other block.
    None,
}

/// Why an append was not taken.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AppendRefusal {
    /// The open block is full. The caller retries after the next disk completion or release.
    Full,
    /// The disk is full, and the newest segment has no room to spare.
    NoSpace,
    /// The log is not open, or is truncating.
    Closed,
    /// The log failed.
    Failed,
}

/// Metadata of a recent block.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Held {
    /// Epoch of the leader that wrote it.
    pub epoch: Epoch,
    /// CRC of its header.
    pub header_crc: u32,
    /// Bytes of header and batches.
    pub used_len: u32,
    /// Offset of its first record.
    pub base_offset: Offset,
    /// One past the offset of its last record.
    pub end_offset: Offset,
    /// Position in its segment file.
    pub position: u64,
    /// Tick of its last batch, but no later than when this node got the block.
    pub last_tick: Tick,
}

impl Held {
    /// Bytes it takes on the disk.
    pub fn padded_len(&self) -> usize {
        padded(self.used_len as usize)
    }
}

/// What a log and a reader's copy of it have in common.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Common {
    /// The reader's last batch is here, as far as is known.
    Same,
    /// This replica is behind the reader, or cannot compare until damage is repaired.
    Behind,
    /// The reader has diverged: its records from this offset on, and perhaps earlier ones, are not
    /// in this replica. The epoch is that of this replica's record before the offset, or 0.
    Parted(Offset, Epoch),
}

/// Where a load begins.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum From {
    /// At this block.
    Block(BlockNo),
    /// At the block that holds this offset.
    Offset(Offset),
}

/// Consecutive blocks in one buffer, each verified, with the position of its header in the buffer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Loaded {
    /// Where they are.
    pub buffer: BufferId,
    /// At least one block, ascending.
    pub blocks: Vec<(BlockHeader, usize)>,
}

/// The first answer to a load.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Load {
    /// The blocks are in memory. The log owns the buffer and may release it during the next call,
    /// so pass it to an action at once or copy it.
    Now(Loaded),
    /// From disk: an [`Output::Loaded`] with the request's number will come.
    Later,
    /// Below the log start, or at or past the given end or the log end.
    NotHeld,
}

/// Why a load from disk failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReadError {
    /// The block is not what was written there: damaged.
    Corrupt {
        /// First block of its segment file.
        file: BlockNo,
        /// Position in the file, bytes.
        position: u64,
        /// The block that failed its checks.
        block: BlockNo,
        /// Whether the read found only zeros, or the end of the file.
        blank: bool,
    },
    /// The disk could not read.
    Disk(DiskError),
    /// The block was trimmed or truncated meanwhile, or the log closed.
    NotHeld,
}

/// An event that a log reports to its owner.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Output {
    /// Recovery is over and the log in service.
    Recovered(Recovered),
    /// Recovery is over and the log stays closed.
    Refused(RecoveryError),
    /// A block was sealed and queued for writing. It begins at the start of the buffer. The log
    /// owns the buffer at least until the block is durable.
    Sealed(BlockHeader, BufferId),
    /// The durable end moved.
    Durable {
        /// End of the durable blocks.
        end: BlockNo,
        /// Offset after the last durable record.
        offset: Offset,
    },
    /// The disk is full, or has space again. Blocks wait for space; none is lost.
    Space {
        /// Whether the disk is full.
        full: bool,
    },
    /// A report about damage, repair, the scrub or packing.
    Health(Health),
    /// Every save up to this one is durable, in both copies of the checkpoint.
    Saved(SaveId),
    /// A truncation is about to erase these blocks and records.
    Truncating {
        /// The blocks that are being erased.
        blocks: Range<BlockNo>,
        /// The offsets of the records in those blocks.
        records: Range<Offset>,
    },
    /// Records that are about to leave the log are in `salvaged/`.
    Kept(Kept),
    /// A skip has tried to keep the old records. Without room for them, it does not take place.
    Skip {
        /// Whether they are in `salvaged/`.
        had_room: bool,
    },
    /// A truncation is done, and the log takes blocks again. If any block was removed, all
    /// remaining blocks are durable.
    Truncated,
    /// A load from disk ended. The buffer belongs to the caller.
    Loaded {
        /// The request number passed to `Log::load`.
        request: u64,
        /// The checked blocks, or why there are none.
        result: Result<Loaded, ReadError>,
    },
    /// A search by time ended.
    Found {
        /// The request number passed to `Log::find`.
        request: u64,
        /// Offset of the first record of the batch; none if no record is that late.
        result: Result<Option<Offset>, ReadError>,
    },
    /// The log is closed. The text gives the cause.
    Failed(String),
    /// The owner must return this buffer to the pool.
    Release(BufferId),
    /// The clean stop is complete.
    Stopped,
}
