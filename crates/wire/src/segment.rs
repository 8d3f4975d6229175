//! The segment file's header block: which log, which block comes first, what came before it.
//!
//! ```text
//! offset size field
//!      0    4 magic "MRSG"
//!      4    1 version
//!      5    3 zero
//!      8    4 header_crc    whole 4096 bytes, this field as zero
//!     12    4 origin
//!     16    2 shard
//!     18    2 zero
//!     20    8 base_block    first block of the file
//!     28    8 base_offset   offset of its first record
//!     36    4 prev_epoch    epoch of the block before it; 0 if there is none
//!     40    4 prev_crc      header_crc of the block before it; 0 if there is none
//!     44 4052 zero
//! ```
//!
//! Blocks follow at 4096-aligned positions. Nothing in a segment depends on the node, so all
//! replicas have identical files. The file name repeats `base_block`, and recovery checks that the
//! two agree. A packed segment has version 2, and one more field: see `packed.rs`.

use super::bytes::{
    all_zero, crc_with_zeroed, epoch_fits, position_fits, put, u16_at, u32_at, u64_at,
};
use crate::limits::SEGMENT_HEADER;
use crate::types::{BlockNo, Epoch, LogId, Offset, OriginId, ShardId};

const MAGIC: [u8; 4] = *b"MRSG";
const VERSION: u8 = 1;
const PACKED_VERSION: u8 = 2;
const HEADER_CRC: usize = 8;
const ZEROS: usize = 44;

/// A parsed segment header.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct SegmentHeader {
    /// The log it belongs to.
    pub log: LogId,
    /// First block of the file.
    pub base_block: BlockNo,
    /// Offset of its first record.
    pub base_offset: Offset,
    /// Epoch of the block before it, 0 if there is none.
    pub prev_epoch: Epoch,
    /// `header_crc` of the block before it, 0 if there is none.
    pub prev_crc: u32,
}

impl SegmentHeader {
    fn is_plausible(&self) -> bool {
        position_fits(self.base_block.0)
            && position_fits(self.base_offset.0)
            && epoch_fits(self.prev_epoch)
    }
}

/// Writes the header block to the first 4096 bytes of `bytes`. Panics on numbers that [`read`]
/// would refuse.
pub fn write(bytes: &mut [u8], header: &SegmentHeader) {
    assert!(header.is_plausible(), "no reader takes {header:?}");
    let bytes = &mut bytes[..SEGMENT_HEADER];
    bytes.fill(0);
    put(bytes, 0, &MAGIC);
    bytes[4] = VERSION;
    put(bytes, 12, &header.log.origin.0.to_le_bytes());
    put(bytes, 16, &header.log.shard.0.to_le_bytes());
    put(bytes, 20, &header.base_block.0.to_le_bytes());
    put(bytes, 28, &header.base_offset.0.to_le_bytes());
    put(bytes, 36, &header.prev_epoch.0.to_le_bytes());
    put(bytes, 40, &header.prev_crc.to_le_bytes());
    let crc = crc_with_zeroed(bytes, HEADER_CRC);
    put(bytes, HEADER_CRC, &crc.to_le_bytes());
}

/// Reads the header block. Returns `None` if it is invalid or has an unknown version.
pub fn read(bytes: &[u8]) -> Option<SegmentHeader> {
    read_version(bytes, VERSION, ZEROS)
}

/// As [`write()`], for a packed segment whose blocks would reach `end` with their padding.
pub fn write_packed(bytes: &mut [u8], header: &SegmentHeader, end: u64) {
    write(bytes, header);
    bytes[4] = PACKED_VERSION;
    put(bytes, ZEROS, &end.to_le_bytes());
    let crc = crc_with_zeroed(&bytes[..SEGMENT_HEADER], HEADER_CRC);
    put(bytes, HEADER_CRC, &crc.to_le_bytes());
}

/// Reads what [`write_packed`] wrote.
pub fn read_packed(bytes: &[u8]) -> Option<(SegmentHeader, u64)> {
    let header = read_version(bytes, PACKED_VERSION, ZEROS + size_of::<u64>())?;
    let (end, page) = (u64_at(bytes, ZEROS), SEGMENT_HEADER as u64);
    let is_possible = end.is_multiple_of(page) && (2..=u32::MAX.into()).contains(&(end / page));
    is_possible.then_some((header, end))
}

/// Whether a page has the magic and the CRC of a segment header.
pub(crate) fn is_of_any_version(page: &[u8]) -> bool {
    page[..4] == MAGIC && crc_with_zeroed(page, HEADER_CRC) == u32_at(page, HEADER_CRC)
}

fn read_version(bytes: &[u8], version: u8, fields_end: usize) -> Option<SegmentHeader> {
    let bytes = bytes.get(..SEGMENT_HEADER)?;
    if bytes[4] != version || !is_of_any_version(bytes) {
        return None;
    }
    let zeros =
        all_zero(&bytes[5..8]) && all_zero(&bytes[18..20]) && all_zero(&bytes[fields_end..]);
    if !zeros {
        return None;
    }
    let header = SegmentHeader {
        log: LogId {
            origin: OriginId(u32_at(bytes, 12)),
            shard: ShardId(u16_at(bytes, 16)),
        },
        base_block: BlockNo(u64_at(bytes, 20)),
        base_offset: Offset(u64_at(bytes, 28)),
        prev_epoch: Epoch(u32_at(bytes, 36)),
        prev_crc: u32_at(bytes, 40),
    };
    header.is_plausible().then_some(header)
}

/// The name of the segment file whose first block is `base`: 20 digits, so names sort by block.
pub fn file_name(base: BlockNo) -> String {
    format!("{:020}.seg", base.0)
}

/// The first block of the segment file with this name, if it is such a name.
pub fn base_of(name: &str) -> Option<BlockNo> {
    let digits = name.strip_suffix(".seg")?;
    let all_digits = digits.len() == 20 && digits.bytes().all(|byte| byte.is_ascii_digit());
    all_digits.then(|| digits.parse().ok().map(BlockNo))?
}

#[cfg(test)]
mod tests {
    //! Tests of the segment header block: golden bytes, round trips, damage, and file names.

    use super::*;
    use crate::golden;
    use crate::limits::{EPOCH_MAX, POSITION_MAX};
    use proptest::prelude::*;

    const GOLDEN: &str = include_str!("../../../tests/data/wire/segment.txt");

    fn golden_header() -> SegmentHeader {
        SegmentHeader {
            log: LogId {
                origin: OriginId(0x6162_6364),
                shard: ShardId(0x7172),
            },
            base_block: BlockNo(0x2a2b_2c2d_2e2f_2021),
            base_offset: Offset(0x2122_2324_2526_2728),
            prev_epoch: Epoch(0x5152_5354),
            prev_crc: 0xd1d2_d3d4,
        }
    }

    #[test]
    fn golden_bytes_are_written_and_read() {
        golden::assert_layout(include_str!("segment.rs"), GOLDEN);
        let golden = golden::bytes(GOLDEN);
        assert_eq!(read(&golden), Some(golden_header()));
        let mut written = vec![0xee; SEGMENT_HEADER];
        write(&mut written, &golden_header());
        assert_eq!(written, golden);
    }

    #[test]
    fn damaged_headers_are_refused() {
        let golden = golden::bytes(GOLDEN);
        golden::assert_flips_show(&golden, &golden_header(), read);
        golden::assert_damage_is_refused(&golden, |bytes| read(bytes).is_some());
    }

    /// All zeros and all ones are no segment header.
    #[test]
    fn blank_and_erased_space_is_no_header() {
        assert_eq!(read(&[0; SEGMENT_HEADER]), None);
        assert_eq!(read(&[0xff; SEGMENT_HEADER]), None);
    }

    #[test]
    fn sealed_headers_that_cannot_be_are_refused() {
        let beyond = (POSITION_MAX + 1).to_le_bytes();
        let patches: [(&str, usize, &[u8]); 9] = [
            ("magic", 0, b"MRBK"),
            ("version", 4, &[2]),
            ("reserved byte", 5, &[1]),
            ("reserved byte", 19, &[1]),
            ("reserved byte", 44, &[1]),
            ("reserved byte", 4095, &[1]),
            ("base_block", 20, &beyond),
            ("base_offset", 28, &beyond),
            ("prev_epoch", 36, &(EPOCH_MAX + 1).to_le_bytes()),
        ];
        for (what, at, with) in patches {
            let mut bytes = golden::patched(&golden::bytes(GOLDEN), at..at + with.len(), with);
            golden::reseal(&mut bytes, HEADER_CRC);
            assert_eq!(read(&bytes), None, "{what}");
        }
    }

    #[test]
    fn names_sort_by_block() {
        assert_eq!(file_name(BlockNo(7)), "00000000000000000007.seg");
        assert_eq!(base_of("00000000000000000007.seg"), Some(BlockNo(7)));
        for name in [
            "",
            ".seg",
            "next.seg",
            "7.seg",
            "+0000000000000000007.seg",
            "00000000000000000007.seg~",
            "000000000000000000007.seg",
            "99999999999999999999.seg",
        ] {
            assert_eq!(base_of(name), None, "{name}");
        }
    }

    proptest! {
        #[test]
        fn headers_round_trip(
            log in any::<(u32, u16)>(),
            base in (0..=POSITION_MAX, 0..=POSITION_MAX),
            prev in (0..=EPOCH_MAX, any::<u32>()),
        ) {
            let header = SegmentHeader {
                log: LogId { origin: OriginId(log.0), shard: ShardId(log.1) },
                base_block: BlockNo(base.0),
                base_offset: Offset(base.1),
                prev_epoch: Epoch(prev.0),
                prev_crc: prev.1,
            };
            let mut bytes = vec![0xee; SEGMENT_HEADER + 1];
            write(&mut bytes, &header);
            prop_assert_eq!(read(&bytes), Some(header));
            prop_assert_eq!(bytes[SEGMENT_HEADER], 0xee);
            prop_assert_eq!(base_of(&file_name(header.base_block)), Some(header.base_block));
        }

        #[test]
        fn arbitrary_bytes_are_no_header(seed in prop::collection::vec(any::<u8>(), 1..200)) {
            let bytes: Vec<u8> = seed.iter().copied().cycle().take(SEGMENT_HEADER).collect();
            prop_assert_eq!(read(&bytes), None);
            prop_assert_eq!(read(&seed), None);
        }

        /// Any header with a valid CRC is either refused or round-trips to the same bytes.
        #[test]
        fn sealed_arbitrary_headers_do_no_harm(noise in prop::collection::vec(any::<u8>(), 32)) {
            let mut bytes = golden::patched(&golden::bytes(GOLDEN), 12..44, &noise);
            golden::reseal(&mut bytes, HEADER_CRC);
            if let Some(header) = read(&bytes) {
                let mut again = vec![0xee; SEGMENT_HEADER];
                write(&mut again, &header);
                prop_assert_eq!(again, bytes);
            }
        }

        #[test]
        fn arbitrary_names_do_no_harm(name in "[0-9]{18,21}\\.seg|.{0,30}") {
            if let Some(base) = base_of(&name) {
                prop_assert_eq!(file_name(base), name);
            }
        }
    }
}
