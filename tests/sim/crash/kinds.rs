//! Classifies an operation in flight by its file and bytes.
//!
//! The disk sees only writes and file names. Classifying them shows whether crashes have
//! interrupted every kind of log operation. Read `images.rs` next.

use crate::parts::disk::Disk;
use millrace::limits::CHECKPOINT_COPY;
use millrace::wal::op::{CHECKPOINT_FILE, DiskOp, FileName};
use millrace::wire::checkpoint::{self, Checkpoint};
use std::fmt;

/// For writes of up to this many sectors, every subset of sectors is examined.
pub const FEW_SECTORS: usize = 8;

/// What an operation that changes the disk is for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// Blocks appended to the log.
    Append,
    /// A checkpoint copy with a new epoch or vote.
    Vote,
    /// A checkpoint copy with a new log start.
    Trim,
    /// Any other copy of a checkpoint.
    Save,
    /// The header of a segment file.
    Header,
    /// A truncation marker, written over a removed block.
    Cut,
    /// A new segment file is provided or named.
    Roll,
    /// A segment file is freed for reuse.
    Recycle,
    /// A copy replaces a segment file.
    Swap,
}

impl Kind {
    /// Every kind, as the tallies count them.
    pub const ALL: [Kind; 9] = [
        Kind::Append,
        Kind::Vote,
        Kind::Trim,
        Kind::Save,
        Kind::Header,
        Kind::Cut,
        Kind::Roll,
        Kind::Recycle,
        Kind::Swap,
    ];

    /// Whether it is a write, which may be torn.
    pub fn tears(self) -> bool {
        !matches!(self, Kind::Roll | Kind::Recycle | Kind::Swap)
    }

    /// What this operation in flight is for; none if it changes nothing.
    pub fn of(disk: &Disk, op: &DiskOp) -> Option<Kind> {
        match op {
            DiskOp::Write { file, .. } if *file == CHECKPOINT_FILE => {
                Some(of_checkpoint(disk, disk.bytes_in_flight(op.ticket())))
            }
            DiskOp::Write { position: 0, .. } => Some(Kind::Header),
            DiskOp::Write { .. } => {
                let bytes = disk.bytes_in_flight(op.ticket());
                let blank = bytes.iter().all(|byte| *byte == 0);
                Some(if blank { Kind::Cut } else { Kind::Append })
            }
            DiskOp::Provide { .. } | DiskOp::Name { .. } => Some(Kind::Roll),
            DiskOp::Free { .. } => Some(Kind::Recycle),
            DiskOp::Swap { .. } | DiskOp::Unpack { .. } => Some(Kind::Swap),
            _ => None,
        }
    }
}

/// Compares with the older copy on disk, so that both writes of a save get the same kind.
fn of_checkpoint(disk: &Disk, bytes: &[u8]) -> Kind {
    let there = disk.content(FileName::Checkpoint).expect("always there");
    let there = there.read(0, 2 * CHECKPOINT_COPY);
    let copies = there.chunks(CHECKPOINT_COPY).filter_map(checkpoint::read);
    let before = copies.min_by_key(|copy| copy.sequence);
    let said = |copy: &Checkpoint| (copy.promised, copy.vote, copy.log_start);
    let now = checkpoint::read(bytes).expect("a log writes sound checkpoints");
    match (before.as_ref().map(said), said(&now)) {
        (Some((epoch, vote, _)), (new, voted, _)) if (epoch, vote) != (new, voted) => Kind::Vote,
        (Some((_, _, start)), (_, _, new)) if start != new => Kind::Trim,
        _ => Kind::Save,
    }
}

/// Three counts per kind: times in flight at a crash point, images in which it is torn, and
/// operations examined with every subset of sectors.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Kinds([[u64; 3]; Kind::ALL.len()]);

impl Kinds {
    /// Counts an operation in flight at a crash point.
    pub fn in_flight(&mut self, kind: Kind) {
        self.0[kind as usize][0] += 1;
    }

    /// Counts an image with a torn write.
    pub fn torn(&mut self, kind: Kind) {
        self.0[kind as usize][1] += 1;
    }

    /// Counts a write that was examined with every subset of its sectors.
    pub fn all_subsets(&mut self, kind: Kind) {
        self.0[kind as usize][2] += 1;
    }

    /// The counts for `kind`: in flight, torn, and examined with every subset of sectors.
    pub fn counts(&self, kind: Kind) -> [u64; 3] {
        self.0[kind as usize]
    }

    /// Adds what another run examined.
    pub fn add(&mut self, other: &Kinds) {
        for (mine, theirs) in self.0.iter_mut().flatten().zip(other.0.iter().flatten()) {
            *mine += theirs;
        }
    }
}

impl fmt::Display for Kinds {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (kind, [points, torn, all]) in Kind::ALL.iter().zip(self.0) {
            let kind = format!("{kind:?}").to_lowercase();
            write!(f, "{kind} {points}/{torn}/{all} ")?;
        }
        write!(
            f,
            "(in flight / torn images / with every subset of sectors)"
        )
    }
}
