//! The sizes of the sealed segments: what they take, and what counts against a limit.
//!
//! The length of a file follows this node's settings, and a leader trims for all nodes. So a
//! segment counts by its blocks:
//!
//! | segment | counts |
//! |---|---|
//! | its end is not known yet (`ends.rs`) | nothing |
//! | thin, and packed, even if a repair has unpacked it | its packed length |
//! | thin, and waits to be packed on a disk that is not full | nothing |
//! | any other | [`padded_size`] |
//!
//! If a waiting segment counted, it would push out ten packed ones, only to shrink a moment later.
//!
//! A log has up to tens of thousands of segments, and asks for its size after every event. So the
//! sums are kept, and `Files::measure` renews them.

use super::bookkeeping;
use crate::faults::{self, Fault};
use crate::wal::config::Config;
use crate::wal::files::Files;
use crate::wal::write::segments::Segment;
use millrace_wire::packed::is_thin;
use millrace_wire::types::BlockNo;

/// Bytes that count against a limit.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Counted {
    pub(crate) all: u64,
    /// The part of them that is bookkeeping.
    pub(crate) bookkeeping: u64,
}

/// The size of a sealed segment before packing: its header and its blocks.
///
/// A log that does not pack cannot free the unused end of a file. So there that end counts too, if
/// it is too short for another block.
pub(crate) fn padded_size(one: &Segment, config: &Config) -> u64 {
    if faults::active(Fault::CountFiles) {
        return one.len;
    }
    let is_filled = one.file_len() - one.end < config.block_bytes() as u64;
    if is_filled && !config.packs {
        one.file_len()
    } else {
        one.end
    }
}

fn has_small_blocks(one: &Segment, next: &Segment) -> bool {
    is_thin(next.base().0 - one.base().0, one.end)
}

/// Whether packing would free much of the file, as in a copy from a node with smaller segments.
/// A node's own files lose at most a block, which is worth a copy only if it is half of the file.
fn is_too_long(one: &Segment, config: &Config) -> bool {
    let (len, unused) = (one.file_len(), one.file_len() - one.end);
    let allowed = (config.block_bytes() as u64).clamp(len / 8, len / 2);
    unused > allowed
}

#[derive(Debug, Default)]
pub(crate) struct Sizes {
    unpacked: Vec<BlockNo>,
    unknown: usize,
    is_full: bool,
    stored: u64,
    counted: Counted,
}

impl Sizes {
    pub(crate) fn of(files: &Files) -> Sizes {
        let mut sizes = Sizes {
            is_full: files.disk.is_full(),
            ..Sizes::default()
        };
        for (one, next) in files.segments.sealed() {
            let is_packed = one.file.is_some_and(|file| files.disk.is_packed(file));
            let config = &files.config;
            let shrinks = || has_small_blocks(one, next) || is_too_long(one, config);
            if config.packs && !is_packed && (one.packed_len.is_some() || shrinks()) {
                sizes.unpacked.push(one.base());
            }
            sizes.unknown += usize::from(!one.is_end_known);
            sizes.stored += if is_packed {
                one.least_len()
            } else {
                one.space().unwrap_or(one.file_len())
            };
            let counted = sizes.of_one(one, next, files);
            sizes.counted.all += counted.all;
            sizes.counted.bookkeeping += counted.bookkeeping;
        }
        sizes
    }

    /// What the sealed segment `one` counts for.
    pub(crate) fn of_one(&self, one: &Segment, next: &Segment, files: &Files) -> Counted {
        let config = &files.config;
        if !one.is_end_known {
            return Counted::default();
        }
        let padded = padded_size(one, config);
        let will_shrink = config.packs && !self.is_full && !faults::active(Fault::CountUnpacked);
        let all = match one.packed_len {
            // Other replicas may never pack it.
            _ if !has_small_blocks(one, next) => padded,
            Some(packed) => packed.min(padded),
            None if will_shrink => 0,
            None => padded,
        };
        let bookkeeping = bookkeeping::of_sealed(one, next, &files.index);
        Counted {
            all,
            bookkeeping: bookkeeping::scaled(bookkeeping, all, one.end),
        }
    }

    /// The segments that wait to be packed, ascending.
    pub(crate) fn unpacked(&self) -> &[BlockNo] {
        &self.unpacked
    }

    /// How many segments have an unknown end.
    pub(crate) fn unknown(&self) -> usize {
        self.unknown
    }

    /// Whether the disk was full when these sums were made.
    pub(crate) fn is_full(&self) -> bool {
        self.is_full
    }

    /// The space that all sealed files take.
    pub(crate) fn stored(&self) -> u64 {
        self.stored
    }

    pub(crate) fn counted(&self) -> Counted {
        self.counted
    }
}
