//! What a log asks of its disk, and what the disk answers.
//!
//! The shell (the I/O layer) may run operations concurrently and in any order. Where order matters,
//! the log waits for one completion before it issues the next operation. Every operation gets
//! exactly one completion, with its ticket. The shell never retries. "Durably" means that the
//! effect survives a power loss once the operation has completed.

use millrace_wire::segment::SegmentHeader;
use millrace_wire::types::{BlockNo, BufferId, Epoch, FileId, Offset, Ticket};

/// A file in the directory of one log.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum FileName {
    /// `checkpoint`: 8192 bytes, two copies. Before the log starts, the shell durably creates the
    /// directory and this file, filled with zeros. The file always exists and is always open as
    /// [`CHECKPOINT_FILE`].
    Checkpoint,
    /// `next.seg`: the file that the next roll will use.
    Next,
    /// `<base_block, 20 digits>.seg`.
    Segment(BlockNo),
}

/// A file found in the log's directory at start.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FileEntry {
    /// The file, by its name in the log's directory.
    pub name: FileName,
    /// The file's length in bytes, written or not.
    pub len: u64,
    /// From this position on, the file is known to read as zeros. A quiet log's is mostly a hole.
    pub zeros_from: Option<u64>,
}

impl FileEntry {
    /// A file that may have data anywhere.
    pub fn new(name: FileName, len: u64) -> FileEntry {
        let zeros_from = None;
        FileEntry {
            name,
            len,
            zeros_from,
        }
    }
}

/// The checkpoint file's id: it is open from the start.
pub const CHECKPOINT_FILE: FileId = FileId(0);

/// `Provide` has brought a file that still holds old blocks.
pub const REUSED: usize = 1;
/// `Provide` has brought a file that reads as zeros, but is only allocated.
pub const COLD: usize = 2;

/// Records that leave a log, and that an operator may still want.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Kept {
    /// The first block of the segment in which they begin. They reach the log's end.
    pub segment: BlockNo,
    /// The offset of the first.
    pub from: Offset,
    /// The offset after the last.
    pub end: Offset,
    /// The epoch of the last block. With it, equal offsets mean equal records.
    pub epoch: Epoch,
}

/// Whether a write may go by the core's journal (`journal.rs`).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Sharing {
    /// It is large, or no write of blocks.
    Never,
    /// It could, but its file lacks a name or space, or the checkpoint does not name the journal.
    NotYet,
    /// It may.
    Allowed,
}

/// One operation. Positions, lengths and buffer ranges are multiples of 4096.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DiskOp {
    /// Opens an existing file of the log's directory as `file`. A packed segment completes with
    /// the padded position after its last block. It reads as if it were padded, and takes no write.
    Open {
        /// Names the operation.
        ticket: Ticket,
        /// The id it gets.
        file: FileId,
        /// The file, by its name in the log's directory.
        name: FileName,
    },
    /// Puts a preallocated, zeroed file of `segment_bytes` into the log's directory as `next.seg`,
    /// makes the name durable, and opens it as `file`. No `next.seg` exists beforehand, so no file
    /// is replaced. Completes with 0, [`REUSED`] or [`COLD`].
    Provide {
        /// Names the operation.
        ticket: Ticket,
        /// The id it gets.
        file: FileId,
        /// Whether a file will do that this process has freed as reusable, from any log.
        may_reuse: bool,
        /// The file will stay nearly empty, so no space is allocated for it.
        is_sparse: bool,
        /// It finds no space unless one more segment would fit as well.
        leaves_room: bool,
    },
    /// Durably puts a segment with only this header in the place of a missing one, and opens it as
    /// `file`. It has `segment_bytes`, but no space yet. No file has its name beforehand.
    Create {
        /// Names the operation.
        ticket: Ticket,
        /// The id it gets.
        file: FileId,
        /// The header, which also gives the name.
        header: SegmentHeader,
    },
    /// Gives the start of a file its space, and changes no byte. Completes with the bytes that have
    /// their space, which may be fewer on a full disk, or with `usize::MAX` if all of them have.
    Allocate {
        /// Names the operation.
        ticket: Ticket,
        /// The file, open.
        file: FileId,
        /// How many bytes, or more than the file has for all of it.
        len: u64,
        /// Space for records is refused wherever a new file would be. Any other may take the last.
        is_for_records: bool,
    },
    /// Makes a durable, packed copy of a sealed segment, outside the log's directory. Completes
    /// with its length, or with 0 if a block is damaged. The file may be freed meanwhile. A log has
    /// one copy at a time, until its `Swap` or `Discard`.
    Pack {
        /// Names the operation.
        ticket: Ticket,
        /// The file, open.
        file: FileId,
        /// The segment's header.
        header: SegmentHeader,
        /// The header of the segment after it.
        next: SegmentHeader,
    },
    /// Durably replaces a file with its packed copy, and frees the old one, which no operation
    /// uses. The id stays. If it finds no space, only the copy is gone.
    Swap {
        /// Names the operation.
        ticket: Ticket,
        /// The file, open.
        file: FileId,
        /// Whether the shell may provide the old file again, with only its header zeroed.
        is_reusable: bool,
    },
    /// Deletes the packed copy.
    Discard {
        /// Names the operation.
        ticket: Ticket,
    },
    /// Durably replaces a packed file with a padded copy. The id stays, and reads may go on
    /// meanwhile. If it finds no space, nothing has changed.
    Unpack {
        /// Names the operation.
        ticket: Ticket,
        /// The file, open.
        file: FileId,
        /// The header of the copy.
        header: SegmentHeader,
    },
    /// Renames `next.seg` to the segment name for `base`, durably. The id stays.
    Name {
        /// Names the operation.
        ticket: Ticket,
        /// The file, open.
        file: FileId,
        /// First block it holds.
        base: BlockNo,
    },
    /// Removes a file from the log's directory, durably, and closes it. The shell may zero the file
    /// and reuse it for a later segment.
    Free {
        /// Names the operation.
        ticket: Ticket,
        /// The file, open.
        file: FileId,
        /// Whether the shell may provide it again without zeroing it.
        is_reusable: bool,
    },
    /// Writes `len` bytes of a buffer, from `start` on, at `position`, durably. Completes with the
    /// count of bytes written, which may be short.
    Write {
        /// Names the operation.
        ticket: Ticket,
        /// The file, open.
        file: FileId,
        /// Where in the file.
        position: u64,
        /// From which buffer.
        buffer: BufferId,
        /// First byte in the buffer.
        start: usize,
        /// How many bytes to transfer.
        len: usize,
        /// Whether it may go by the journal.
        sharing: Sharing,
    },
    /// Reads `len` bytes at `position` into the start of a buffer. Completes with the byte count,
    /// which is short at the end of the file. An unreadable page is returned as 0xFF bytes, which
    /// fail every check. So it is repaired as damage, and that write lets the drive remap the
    /// sector. The read fails only if the whole file is unreadable. That closes the log but drops
    /// no data, because the cause may be a loose cable.
    Read {
        /// Names the operation.
        ticket: Ticket,
        /// The file, open.
        file: FileId,
        /// Where in the file.
        position: u64,
        /// Into which buffer.
        buffer: BufferId,
        /// How many bytes to transfer.
        len: usize,
    },
    /// Makes everything in the file durable, including writes of an earlier process.
    Sync {
        /// Names the operation.
        ticket: Ticket,
        /// The file, open.
        file: FileId,
    },
    /// Links the segments of these records into a folder of `salvaged/`, durably. Later changes to
    /// the log do not reach that folder. Repeating the operation does no harm. Completes with 1, or
    /// with 0 if the disk lacks room.
    Keep {
        /// Names the operation.
        ticket: Ticket,
        /// The records.
        kept: Kept,
        /// The links are made even if the log would then lack room to grow back.
        is_forced: bool,
    },
    /// Removes that folder, if it exists, because the log holds its records again.
    Unkeep {
        /// Names the operation.
        ticket: Ticket,
        /// The records.
        kept: Kept,
    },
    /// Makes the names in the log's directory durable, once no block is only in the journal.
    SyncDirectory {
        /// Names the operation.
        ticket: Ticket,
    },
}

impl DiskOp {
    /// The ticket that its completion will carry.
    pub fn ticket(mut self) -> Ticket {
        *self.ticket_mut()
    }

    pub(super) fn ticket_mut(&mut self) -> &mut Ticket {
        match self {
            DiskOp::Open { ticket, .. }
            | DiskOp::Provide { ticket, .. }
            | DiskOp::Name { ticket, .. }
            | DiskOp::Free { ticket, .. }
            | DiskOp::Write { ticket, .. }
            | DiskOp::Read { ticket, .. }
            | DiskOp::Sync { ticket, .. }
            | DiskOp::Keep { ticket, .. }
            | DiskOp::Unkeep { ticket, .. }
            | DiskOp::Create { ticket, .. }
            | DiskOp::Allocate { ticket, .. }
            | DiskOp::Pack { ticket, .. }
            | DiskOp::Swap { ticket, .. }
            | DiskOp::Discard { ticket }
            | DiskOp::Unpack { ticket, .. }
            | DiskOp::SyncDirectory { ticket } => ticket,
        }
    }
}

/// Why an operation failed. What it has done to the disk is then unknown.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DiskError {
    /// The device or the file system answered this errno.
    Errno(i32),
    /// No space left.
    NoSpace,
}

/// The fix for a device or file system that fails.
pub const DEVICE_FIX: &str = "see the kernel's log for the device's errors, and repair or replace \
    the device";

impl DiskError {
    /// Whether the kernel did not carry out the operation, and may do so later: EINTR, EAGAIN, or
    /// ECANCELED, which io_uring answers if it cannot start a worker thread.
    pub fn passes(self) -> bool {
        matches!(self, DiskError::Errno(4 | 11 | 125))
    }

    /// What happened, and the fix.
    pub fn text(self) -> String {
        let DiskError::Errno(errno) = self else {
            return "no space left; fix: free space on the file system of node.data_dir, or raise \
                its quota"
                .to_owned();
        };
        let (what, fix) = match errno {
            1 | 13 => (
                "permission denied",
                "give the files of node.data_dir to the user that the node runs as (chown -R), let \
                 that user read and write them (chmod -R u+rwX); the node's \
                 log line names the file and the user",
            ),
            23 | 24 => (
                "no descriptor is left",
                "raise the limit of open files (ulimit -n, LimitNOFILE in the service): a log \
                 needs one for each of its segment files and three more; then restart the node",
            ),
            2 => (
                "a file of the log is gone",
                "move the log's folder, or the data directory, back to its place",
            ),
            _ if self.passes() => (
                "the kernel keeps refusing the operation, probably for lack of threads or memory",
                "raise the limit of processes (ulimit -u, TasksMax and LimitNPROC in the service) \
                 or free memory, then restart the node",
            ),
            5 => ("input/output error", DEVICE_FIX),
            30 => ("the file system is read-only", DEVICE_FIX),
            _ => ("an error of the device or file system", DEVICE_FIX),
        };
        format!("{what} (errno {errno}); fix: {fix}")
    }
}

/// What an operation answered: bytes for reads and writes, and mostly 0 for the others.
pub type DiskResult = Result<usize, DiskError>;
