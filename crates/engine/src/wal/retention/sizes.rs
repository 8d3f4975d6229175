//! The sizes of the sealed segments: what they take, and what counts against a limit.
//!
//! A file counts with its real length. The newest few segments that wait to be packed count as
//! empty, unless the disk is full. Otherwise each of them would push out ten packed ones, only to
//! shrink a moment later. A segment that a repair has unpacked still counts as packed.
//!
//! A log has up to tens of thousands of segments, and asks for its size after every event. So the
//! sums are kept, and `Files::measure` renews them.

use super::bookkeeping;
use crate::faults::{self, Fault};
use crate::wal::files::Files;
use crate::wal::read::index::Index;
use crate::wal::write::segments::Segment;
use millrace_wire::limits::UNPACKED_SEGMENTS;
use millrace_wire::packed::is_thin;
use millrace_wire::types::BlockNo;

/// Bytes that count against a limit.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Counted {
    pub(crate) all: u64,
    /// The part of them that is bookkeeping.
    pub(crate) bookkeeping: u64,
}

#[derive(Debug, Default)]
pub(crate) struct Sizes {
    unpacked: Vec<BlockNo>,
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
            let blocks = next.base().0 - one.base().0;
            if files.config.packs && !is_packed && is_thin(blocks, one.len) {
                sizes.unpacked.push(one.base());
            }
            sizes.stored += if is_packed { one.least_len() } else { one.len };
        }
        for (one, next) in files.segments.sealed() {
            let counted = sizes.of_one(one, next, &files.index);
            sizes.counted.all += counted.all;
            sizes.counted.bookkeeping += counted.bookkeeping;
        }
        sizes
    }

    /// What the sealed segment `one` counts for.
    pub(crate) fn of_one(&self, one: &Segment, next: &Segment, index: &Index) -> Counted {
        let mut newest = self.unpacked.iter().rev().take(UNPACKED_SEGMENTS);
        let will_shrink = one.packed_len.is_none() && newest.any(|base| *base == one.base());
        if will_shrink && !self.is_full && !faults::active(Fault::CountUnpacked) {
            return Counted::default();
        }
        let padded = bookkeeping::of_sealed(one, next, index);
        Counted {
            all: one.least_len(),
            bookkeeping: bookkeeping::scaled(padded, one.least_len(), one.len),
        }
    }

    /// The segments that wait to be packed, ascending.
    pub(crate) fn unpacked(&self) -> &[BlockNo] {
        &self.unpacked
    }

    /// Whether the disk was full when these sums were made.
    pub(crate) fn is_full(&self) -> bool {
        self.is_full
    }

    /// The length of all sealed files.
    pub(crate) fn stored(&self) -> u64 {
        self.stored
    }

    pub(crate) fn counted(&self) -> Counted {
        self.counted
    }
}
