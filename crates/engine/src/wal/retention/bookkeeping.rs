//! Tells a log's records from its *bookkeeping*: the blocks without records, which open an epoch or
//! change a cursor or the topology. Retention counts only the records.
//!
//! A segment's size is divided in the proportion of its blocks. Where the unused end of a file
//! counts, it is bookkeeping if a block without records ended the segment. `index.rs` adds up the
//! blocks that this process has seen, and `summary.rs` carries the sums over a restart. Read
//! `retention.rs` next.
//!
//! If bookkeeping counted, the commits of a cursor could push unread records out of the log.

use super::sizes::padded_size;
use crate::wal::config::Config;
use crate::wal::read::index::Index;
use crate::wal::write::segments::{Segment, Segments};
use millrace_wire::limits::DISK_ALIGNMENT;

/// Bytes of bookkeeping in the sealed segment `one`, as a part of `one.end`.
pub(crate) fn of_sealed(one: &Segment, next: &Segment, index: &Index) -> u64 {
    let records = next.header.base_offset.0 - one.header.base_offset.0;
    if records == 0 {
        return one.end;
    }
    // Without a sum, the headers still prove that this many blocks have no record.
    let proven = (next.base().0 - one.base().0).saturating_sub(records);
    let bytes = index.empty_bytes(one.base());
    let bytes = bytes.unwrap_or(proven.saturating_mul(DISK_ALIGNMENT as u64));
    bytes.min(one.end)
}

/// Bytes of bookkeeping in the used part of the newest segment.
pub(crate) fn of_newest(segments: &Segments, index: &Index) -> u64 {
    let Some(newest) = segments.last() else {
        return 0;
    };
    if newest.header.base_offset == index.tail().end_offset {
        return newest.end;
    }
    index.empty_bytes(newest.base()).unwrap_or(0)
}

/// Notes that at least `bytes` in each `whole` of the segment are bookkeeping, and hardly more.
pub(crate) fn set(one: &Segment, bytes: u64, whole: u64, index: &mut Index) {
    let others = scaled(whole.saturating_sub(bytes), one.end, whole);
    index.note_empty_bytes(one.base(), one.end - others);
}

/// A block without records is about to end the newest segment. That must not add to its records.
pub(crate) fn claim_unused_end(segments: &Segments, config: &Config, index: &mut Index) {
    if let Some(newest) = segments.last() {
        let size = padded_size(newest, config);
        set(
            newest,
            of_newest(segments, index) + size - newest.end,
            size,
            index,
        );
    }
}

pub(super) fn scaled(bytes: u64, to: u64, from: u64) -> u64 {
    (u128::from(bytes) * u128::from(to) / u128::from(from.max(1))) as u64
}
