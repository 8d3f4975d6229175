//! The summary of a log: what one node has learned about its sealed segments and cannot read from
//! their headers.
//!
//! ```text
//! offset size field
//!      0    4 magic "MRSM"
//!      4    1 version        3
//!      5    3 zero
//!      8    4 crc            whole file, this field as zero
//!     12    8 saved_at       this node's clock, microseconds
//!     20    8 scrub_next     first block that the running scrub has yet to read
//!     28    8 scrub_end      where that scrub ends; 0 if none runs
//!     36    4 start_crc      header_crc of the block before the log start
//!     40    4 trimmed_epoch  epoch of the last record before that start; 0 if unknown
//!                            versions 1 and 2 lack these last four fields
//! each sealed segment, ascending
//!      0    8 base_block
//!      8    8 end_block      first block of the next segment
//!     16    4 last_crc       header_crc of its last block
//!     20    8 max_timestamp  no record in it is later; all ones if unknown
//!     28    8 sealed_at      this node's clock when the next segment began
//!     36    8 running_us     how long this node has run since then
//!     44    8 longest_stop   longest stop of this node since then, by its clock, microseconds
//!     52    8 second_stop    the second longest
//!     60    8 bookkeeping    the part of used_bytes, or else of the file, that blocks without
//!                            records take; all ones if unknown; from version 2 on
//!     68    8 used_bytes     padded position after its last block; 0 if unknown; from version 3 on
//! ```
//!
//! `wal/retention/summary.rs` says how the file is used.

use super::bytes::{all_zero, crc_with_zeroed, put, u32_at, u64_at};
use crate::types::{BlockNo, Epoch, Time};
use core::ops::Range;

const MAGIC: [u8; 4] = *b"MRSM";
const VERSION: u8 = 3;
const CRC: usize = 8;
const HEADER: usize = 44;
const OLD_HEADER: usize = 20;
const ENTRY: usize = 76;
const ENTRY_OF_VERSION_2: usize = 68;
const ENTRY_OF_VERSION_1: usize = 60;

/// The contents of a summary file.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Summary {
    /// When it was made.
    pub saved_at: Time,
    /// The blocks that the running scrub has yet to read.
    pub scrub: Range<BlockNo>,
    /// `header_crc` of the block before the log start.
    pub start_crc: u32,
    /// The epoch of the last record before that start; 0 if that is unknown.
    pub trimmed_epoch: Epoch,
    /// The sealed segments, ascending.
    pub segments: Vec<Entry>,
}

/// One sealed segment.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Entry {
    /// The segment's first block, which also names its file.
    pub base: BlockNo,
    /// The first block of the next segment.
    pub end: BlockNo,
    /// `header_crc` of its last block, which covers all its contents.
    pub last_crc: u32,
    /// No record in it has a later time; `u64::MAX` if that is unknown.
    pub max_timestamp: u64,
    /// When the next segment began.
    pub sealed_at: Time,
    /// How long the node has run between `sealed_at` and `saved_at`.
    pub running_us: u64,
    /// The two longest stops of the node since `sealed_at`, the longer one first.
    pub stops_us: [u64; 2],
    /// The part of `used_bytes`, or else of its file, that blocks without records take;
    /// `u64::MAX` if that is unknown.
    pub bookkeeping_bytes: u64,
    /// The padded position after its last block; 0 if that is unknown.
    pub used_bytes: u64,
}

/// The bytes of the file.
pub fn encode(summary: &Summary) -> Vec<u8> {
    let mut bytes = vec![0; HEADER + ENTRY * summary.segments.len()];
    put(&mut bytes, 0, &MAGIC);
    bytes[4] = VERSION;
    put(&mut bytes, 12, &summary.saved_at.0.to_le_bytes());
    put(&mut bytes, 20, &summary.scrub.start.0.to_le_bytes());
    put(&mut bytes, 28, &summary.scrub.end.0.to_le_bytes());
    put(&mut bytes, 36, &summary.start_crc.to_le_bytes());
    put(&mut bytes, 40, &summary.trimmed_epoch.0.to_le_bytes());
    let places = bytes[HEADER..].as_chunks_mut::<ENTRY>().0;
    for (bytes, entry) in places.iter_mut().zip(&summary.segments) {
        put(bytes, 0, &entry.base.0.to_le_bytes());
        put(bytes, 8, &entry.end.0.to_le_bytes());
        put(bytes, 16, &entry.last_crc.to_le_bytes());
        put(bytes, 20, &entry.max_timestamp.to_le_bytes());
        put(bytes, 28, &entry.sealed_at.0.to_le_bytes());
        put(bytes, 36, &entry.running_us.to_le_bytes());
        put(bytes, 44, &entry.stops_us[0].to_le_bytes());
        put(bytes, 52, &entry.stops_us[1].to_le_bytes());
        put(bytes, 60, &entry.bookkeeping_bytes.to_le_bytes());
        put(bytes, 68, &entry.used_bytes.to_le_bytes());
    }
    let crc = crc_with_zeroed(&bytes, CRC);
    put(&mut bytes, CRC, &crc.to_le_bytes());
    bytes
}

/// Reads a file. Returns `None` if it is damaged or has an unknown version.
pub fn decode(bytes: &[u8]) -> Option<Summary> {
    let (header_len, entry_len) = match *bytes.get(4)? {
        1 => (OLD_HEADER, ENTRY_OF_VERSION_1),
        2 => (OLD_HEADER, ENTRY_OF_VERSION_2),
        VERSION => (HEADER, ENTRY),
        _ => return None,
    };
    let entries = bytes.get(header_len..)?.chunks_exact(entry_len);
    let mut header = [0; HEADER];
    put(&mut header, 0, &bytes[..header_len]);
    let is_known = bytes[..4] == MAGIC && all_zero(&bytes[5..CRC]);
    let is_whole = entries.remainder().is_empty();
    if !is_known || !is_whole || crc_with_zeroed(bytes, CRC) != u32_at(bytes, CRC) {
        return None;
    }
    let entry = |bytes: &[u8]| Entry {
        base: BlockNo(u64_at(bytes, 0)),
        end: BlockNo(u64_at(bytes, 8)),
        last_crc: u32_at(bytes, 16),
        max_timestamp: u64_at(bytes, 20),
        sealed_at: Time(u64_at(bytes, 28)),
        running_us: u64_at(bytes, 36),
        stops_us: [u64_at(bytes, 44), u64_at(bytes, 52)],
        bookkeeping_bytes: match entry_len {
            ENTRY_OF_VERSION_1 => u64::MAX,
            _ => u64_at(bytes, 60),
        },
        used_bytes: match entry_len {
            ENTRY => u64_at(bytes, 68),
            _ => 0,
        },
    };
    Some(Summary {
        saved_at: Time(u64_at(&header, 12)),
        scrub: BlockNo(u64_at(&header, 20))..BlockNo(u64_at(&header, 28)),
        start_crc: u32_at(&header, 36),
        trimmed_epoch: Epoch(u32_at(&header, 40)),
        segments: entries.map(entry).collect(),
    })
}

#[cfg(test)]
mod tests {
    //! Golden bytes of the summary, and damaged files.

    use super::*;
    use crate::golden;

    const GOLDEN: &str = include_str!("../../../tests/data/wire/summary.txt");

    #[test]
    fn golden_bytes_are_written_and_read() {
        let summary = Summary {
            saved_at: Time(1_700_000_600_000_000),
            scrub: BlockNo(64)..BlockNo(140),
            start_crc: 0x0102_0304,
            trimmed_epoch: Epoch(5),
            segments: vec![Entry {
                base: BlockNo(64),
                end: BlockNo(131),
                last_crc: 0xa1b2_c3d4,
                max_timestamp: 1_699_999_999_000_000,
                sealed_at: Time(1_700_000_000_000_000),
                running_us: 500_000_000,
                stops_us: [70_000_000, 20_000_000],
                bookkeeping_bytes: 0x1_3000,
                used_bytes: 0x4_4000,
            }],
        };
        assert_eq!(encode(&summary), golden::bytes(GOLDEN));
        assert_eq!(decode(&golden::bytes(GOLDEN)), Some(summary));
    }

    #[test]
    fn older_versions_are_read_without_the_later_fields() {
        let old = golden::bytes(include_str!("../../../tests/data/wire/summary-2.txt"));
        let mut expected = decode(&golden::bytes(GOLDEN)).unwrap();
        expected.segments[0].used_bytes = 0;
        (expected.scrub, expected.start_crc, expected.trimmed_epoch) = Default::default();
        assert_eq!(decode(&old).as_ref(), Some(&expected));
        let old = golden::bytes(include_str!("../../../tests/data/wire/summary-1.txt"));
        expected.segments[0].bookkeeping_bytes = u64::MAX;
        assert_eq!(decode(&old), Some(expected));
    }

    #[test]
    fn a_flipped_bit_or_a_cut_is_refused() {
        golden::assert_damage_is_refused(&golden::bytes(GOLDEN), |bytes| decode(bytes).is_some());
    }

    #[test]
    fn random_files_with_a_right_crc_are_refused_or_written_as_read() {
        let mut state = 1_u64;
        let mut random = || {
            state = state
                .wrapping_mul(6_364_136_223_846_793_005)
                .wrapping_add(1);
            (state >> 33) as usize
        };
        let mut accepted = 0;
        for _ in 0..2_000 {
            let mut bytes = golden::bytes(GOLDEN);
            let len = HEADER + random() % 4 * ENTRY + random() % 4 / 3;
            bytes.resize_with(len, || random() as u8);
            bytes[random() % len] = random() as u8;
            golden::reseal(&mut bytes, CRC);
            if let Some(summary) = decode(&bytes) {
                assert!(encode(&summary) == bytes || bytes[4] < VERSION);
                accepted += 1;
            }
        }
        assert!((500..2_000).contains(&accepted), "{accepted}");
    }
}
