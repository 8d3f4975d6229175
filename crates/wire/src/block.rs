//! The block: one durable write and one entry of the replica protocol.
//!
//! ```text
//! offset size field
//!      0    4 magic "MRBK"
//!      4    1 version
//!      5    1 flags            bit 0: first in segment
//!      6    2 header_len
//!      8    4 header_crc       whole header, this field as zero
//!     12    4 batches_crc      CRC over the batches' header_crcs in order
//!     16    4 prev_header_crc  header_crc of the block before; 0 for block 0
//!     20    4 used_len         header and batches, without padding
//!     24    4 batch_count
//!     28    4 record_count
//!     32    4 epoch            leadership that wrote the block
//!     36    8 block
//!     44    8 base_offset
//!     52    8 end_offset
//!     60    8 committed_end    blocks known committed when it was sealed
//!     68    4 origin
//!     72    2 shard
//!     74    8 max_timestamp    largest record time in the block, microseconds
//!     82    8 last_tick        tick of its last batch
//!     90   38 zero
//! ```
//!
//! A block takes at most `WRITE_WINDOW` bytes, so `used_len` bounds the memory that a reader
//! allocates. Unknown flags and nonzero reserved bytes are refused, because they indicate another
//! format version.
//!
//! Batches follow the header without gaps; zeros fill up to a multiple of 4096.
//!
//! The CRCs are nested. A batch's `client_crc` covers its body, and its `header_crc` covers
//! `client_crc`. The block's `batches_crc` covers all those header CRCs, and the block's
//! `header_crc` covers `batches_crc`. So the `prev_header_crc` chain covers the whole log.

use super::batch::{self, BatchError, BatchPrefix};
use super::bytes::{
    all_zero, crc_with_zeroed, epoch_fits, position_fits, put, u16_at, u32_at, u64_at,
};
use crate::limits::{BATCH_HEADER, BLOCK_HEADER, DISK_ALIGNMENT, WRITE_WINDOW};
use crate::types::{BlockNo, Epoch, LogId, Offset, OriginId, ShardId, Tick, padded};

const MAGIC: [u8; 4] = *b"MRBK";
const VERSION: u8 = 1;
const HEADER_CRC: usize = 8;
const FIRST_IN_SEGMENT: u8 = 1;
const ZEROS: usize = 90;

/// A parsed block header. The replica protocol sees no other part of a block.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct BlockHeader {
    /// The log it belongs to.
    pub log: LogId,
    /// Epoch of the leader that wrote it.
    pub epoch: Epoch,
    /// The block's number in the log, counted without gaps.
    pub block: BlockNo,
    /// CRC of this header: the block's identity together with epoch and number.
    pub header_crc: u32,
    /// CRC of the header of the block before it.
    pub prev_header_crc: u32,
    /// CRC over the header CRCs of its batches.
    pub batches_crc: u32,
    /// Bytes of header and batches.
    pub used_len: u32,
    /// Batches in it.
    pub batch_count: u32,
    /// Records in it; may be 0.
    pub record_count: u32,
    /// Offset of its first record.
    pub base_offset: Offset,
    /// One past the offset of its last record.
    pub end_offset: Offset,
    /// The leader's high watermark when it sealed the block.
    pub committed_end: BlockNo,
    /// Largest record time in it, microseconds.
    pub max_timestamp: u64,
    /// Tick of its last batch.
    pub last_tick: Tick,
    /// Whether the block opens a new segment file.
    pub first_in_segment: bool,
}

impl BlockHeader {
    /// Bytes it takes on the disk.
    pub fn padded_len(&self) -> usize {
        padded(self.used_len as usize)
    }

    /// Whether the header's numbers are plausible, without looking at the batches.
    fn is_plausible(&self) -> bool {
        let least = BLOCK_HEADER as u64 + BATCH_HEADER as u64 * u64::from(self.batch_count);
        let records = self.end_offset.0.checked_sub(self.base_offset.0);
        self.batch_count > 0
            && u64::from(self.used_len) >= least
            && u64::from(self.used_len) <= WRITE_WINDOW
            && records == Some(u64::from(self.record_count))
            && self.committed_end <= self.block
            && self.epoch > Epoch(0)
            && epoch_fits(self.epoch)
            && position_fits(self.block.0)
            && position_fits(self.end_offset.0)
            && position_fits(self.last_tick.0)
    }
}

/// Why bytes are not the block they should be.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BlockError {
    /// Fewer bytes than the header, or than the header says.
    Short,
    /// Wrong magic, version or header length.
    NotABlock,
    /// `header_crc` does not match, or a header field is invalid.
    Header,
    /// A batch has a wrong CRC or an invalid prefix.
    Batch(BatchError),
    /// The batches are valid but contradict the block header: log, offsets, sums or `batches_crc`.
    Sums,
    /// A byte of the padding is not zero.
    Padding,
}

/// Writes `header` (its `header_crc` is ignored) to the start of `bytes` and returns the CRC.
/// Panics if [`read_header`] would refuse the header, so an unreadable block is never acknowledged.
pub fn write_header(bytes: &mut [u8], header: &BlockHeader) -> u32 {
    assert!(header.is_plausible(), "no reader takes {header:?}");
    bytes[..BLOCK_HEADER].fill(0);
    put(bytes, 0, &MAGIC);
    bytes[4] = VERSION;
    bytes[5] = if header.first_in_segment {
        FIRST_IN_SEGMENT
    } else {
        0
    };
    put(bytes, 6, &(BLOCK_HEADER as u16).to_le_bytes());
    put(bytes, 12, &header.batches_crc.to_le_bytes());
    put(bytes, 16, &header.prev_header_crc.to_le_bytes());
    put(bytes, 20, &header.used_len.to_le_bytes());
    put(bytes, 24, &header.batch_count.to_le_bytes());
    put(bytes, 28, &header.record_count.to_le_bytes());
    put(bytes, 32, &header.epoch.0.to_le_bytes());
    put(bytes, 36, &header.block.0.to_le_bytes());
    put(bytes, 44, &header.base_offset.0.to_le_bytes());
    put(bytes, 52, &header.end_offset.0.to_le_bytes());
    put(bytes, 60, &header.committed_end.0.to_le_bytes());
    put(bytes, 68, &header.log.origin.0.to_le_bytes());
    put(bytes, 72, &header.log.shard.0.to_le_bytes());
    put(bytes, 74, &header.max_timestamp.to_le_bytes());
    put(bytes, 82, &header.last_tick.0.to_le_bytes());
    let crc = crc_with_zeroed(&bytes[..BLOCK_HEADER], HEADER_CRC);
    put(bytes, HEADER_CRC, &crc.to_le_bytes());
    crc
}

/// Reads and checks the block header at the start of `bytes` (not what follows it).
pub fn read_header(bytes: &[u8]) -> Result<BlockHeader, BlockError> {
    if bytes.len() < BLOCK_HEADER {
        return Err(BlockError::Short);
    }
    let len = usize::from(u16_at(bytes, 6));
    if bytes[..4] != MAGIC || bytes[4] != VERSION || len != BLOCK_HEADER {
        return Err(BlockError::NotABlock);
    }
    let header_crc = u32_at(bytes, HEADER_CRC);
    let sound = crc_with_zeroed(&bytes[..BLOCK_HEADER], HEADER_CRC) == header_crc;
    let unknown = bytes[5] & !FIRST_IN_SEGMENT != 0 || !all_zero(&bytes[ZEROS..BLOCK_HEADER]);
    if !sound || unknown {
        return Err(BlockError::Header);
    }
    let header = BlockHeader {
        log: LogId {
            origin: OriginId(u32_at(bytes, 68)),
            shard: ShardId(u16_at(bytes, 72)),
        },
        epoch: Epoch(u32_at(bytes, 32)),
        block: BlockNo(u64_at(bytes, 36)),
        header_crc,
        prev_header_crc: u32_at(bytes, 16),
        batches_crc: u32_at(bytes, 12),
        used_len: u32_at(bytes, 20),
        batch_count: u32_at(bytes, 24),
        record_count: u32_at(bytes, 28),
        base_offset: Offset(u64_at(bytes, 44)),
        end_offset: Offset(u64_at(bytes, 52)),
        committed_end: BlockNo(u64_at(bytes, 60)),
        max_timestamp: u64_at(bytes, 74),
        last_tick: Tick(u64_at(bytes, 82)),
        first_in_segment: bytes[5] & FIRST_IN_SEGMENT != 0,
    };
    if header.is_plausible() {
        Ok(header)
    } else {
        Err(BlockError::Header)
    }
}

/// The `used_len` that an unchecked header claims. None if no block can be so short.
pub fn claimed_len(header: &[u8]) -> Option<usize> {
    Some(u32_at(header, 20) as usize).filter(|len| *len >= BLOCK_HEADER)
}

/// Checks every batch after `header`: CRCs, contiguous offsets, sums equal to the header. `bytes`
/// begins with the block header and holds at least `used_len` bytes. One CRC covers each body, so
/// each is read once.
///
/// Only the fixed prefix of a batch of unknown version can be read, and it lacks `max_timestamp`.
/// In a block with such batches, the header's `max_timestamp` need only be at least that of the
/// known batches.
pub fn check_batches(bytes: &[u8], header: &BlockHeader) -> Result<(), BlockError> {
    let used = header.used_len as usize;
    if bytes.len() < used {
        return Err(BlockError::Short);
    }
    let mut walk = Walk::new(&bytes[..used], header);
    while let Some(item) = walk.next_checked() {
        item?;
    }
    walk.sums_match()
}

/// Checks that everything from `used_len` up to the next multiple of 4096 is zero.
pub fn check_padding(bytes: &[u8], header: &BlockHeader) -> Result<(), BlockError> {
    let used = header.used_len as usize;
    let end = padded(used);
    if bytes.len() < end {
        return Err(BlockError::Short);
    }
    if all_zero(&bytes[used..end]) {
        Ok(())
    } else {
        Err(BlockError::Padding)
    }
}

/// Whether a record makes a later page of this padded block begin like a block header.
pub fn has_lookalike(block: &[u8]) -> bool {
    let mut later = block.chunks(DISK_ALIGNMENT).skip(1);
    later.any(|page| page.starts_with(&MAGIC))
}

/// Whether a page begins with a header in which the magic, or else some other part, is damaged.
pub fn is_damaged_header(page: &[u8]) -> bool {
    let Some(mut header) = page.first_chunk::<BLOCK_HEADER>().copied() else {
        return false;
    };
    put(&mut header, 0, &MAGIC);
    page.starts_with(&MAGIC) != read_header(&header).is_ok()
}

/// The position and prefix of each batch in an already validated block, in order. Stops early at
/// bytes that are not a batch header.
pub fn batches(bytes: &[u8], header: &BlockHeader) -> Vec<(usize, BatchPrefix)> {
    let bytes = &bytes[..bytes.len().min(header.used_len as usize)];
    let mut at = BLOCK_HEADER;
    let most = bytes.len() / BATCH_HEADER;
    let mut found = Vec::with_capacity(most.min(header.batch_count as usize));
    while let Some(rest) = bytes.get(at..) {
        let Ok(prefix) = batch::read_prefix(rest) else {
            break;
        };
        found.push((at, prefix));
        at += prefix.total_len();
    }
    found
}

/// Iterates over the bytes and prefix of each batch in an already validated block. Checks no CRC.
/// Stops early at bytes that cannot be a complete batch.
pub fn walk<'a>(
    bytes: &'a [u8],
    header: &BlockHeader,
) -> impl Iterator<Item = (&'a [u8], BatchPrefix)> {
    let used = bytes.len().min(header.used_len as usize);
    let mut rest = bytes.get(BLOCK_HEADER..used).unwrap_or_default();
    core::iter::from_fn(move || {
        let prefix = (rest.len() >= BATCH_HEADER).then(|| batch::prefix_of(rest))?;
        // A damaged length of 0 would repeat this batch without end.
        if usize::from(prefix.header_len) < BATCH_HEADER {
            return None;
        }
        let (batch, behind) = rest.split_at_checked(prefix.total_len())?;
        rest = behind;
        Some((batch, prefix))
    })
}

/// CRC over the header CRCs of a block's batches, given in order.
#[derive(Clone, Debug, Default)]
pub struct BatchesCrc(crc32fast::Hasher);

impl BatchesCrc {
    /// Adds the next batch's `header_crc`.
    pub fn add(&mut self, header_crc: u32) {
        self.0.update(&header_crc.to_le_bytes());
    }

    /// The CRC of all that was added.
    pub fn finish(&self) -> u32 {
        self.0.clone().finalize()
    }
}

struct Walk<'a> {
    bytes: &'a [u8],
    header: &'a BlockHeader,
    at: usize,
    next_offset: Offset,
    batches: u32,
    last_tick: Tick,
    max_timestamp: u64,
    all_known: bool,
    crc: BatchesCrc,
}

impl<'a> Walk<'a> {
    fn new(bytes: &'a [u8], header: &'a BlockHeader) -> Walk<'a> {
        Walk {
            bytes,
            header,
            at: BLOCK_HEADER,
            next_offset: header.base_offset,
            batches: 0,
            last_tick: Tick(0),
            max_timestamp: 0,
            all_known: true,
            crc: BatchesCrc::default(),
        }
    }

    fn next_checked(&mut self) -> Option<Result<(), BlockError>> {
        if self.at >= self.bytes.len() {
            return None;
        }
        let rest = &self.bytes[self.at..];
        let prefix = match batch::check(rest) {
            Ok(prefix) => prefix,
            Err(error) => return Some(Err(BlockError::Batch(error))),
        };
        if prefix.log != self.header.log || prefix.base_offset != self.next_offset {
            return Some(Err(BlockError::Sums));
        }
        if prefix.version == batch::VERSION {
            let latest = batch::client_half(rest).max_timestamp;
            self.max_timestamp = self.max_timestamp.max(latest);
        } else {
            self.all_known = false;
        }
        self.next_offset = prefix.end_offset();
        self.at += prefix.total_len();
        self.batches += 1;
        self.last_tick = prefix.tick;
        self.crc.add(prefix.header_crc);
        Some(Ok(()))
    }

    fn sums_match(&self) -> Result<(), BlockError> {
        let timestamps = if self.all_known {
            self.header.max_timestamp == self.max_timestamp
        } else {
            self.header.max_timestamp >= self.max_timestamp
        };
        let same = timestamps
            && self.batches == self.header.batch_count
            && self.next_offset == self.header.end_offset
            && self.last_tick == self.header.last_tick
            && self.crc.finish() == self.header.batches_crc;
        if same { Ok(()) } else { Err(BlockError::Sums) }
    }
}

#[cfg(test)]
pub(super) mod tests {
    //! Tests of the block: golden bytes, damage anywhere, and every way in which header and batches
    //! can disagree.

    use super::*;
    use crate::batch::tests as batches_of;
    use crate::batch::{ClientHalf, Kind, LeaderHalf};
    use crate::golden;
    use crate::limits::{EPOCH_MAX, POSITION_MAX};
    use proptest::prelude::*;

    const GOLDEN: &str = include_str!("../../../tests/data/wire/block.txt");
    const LOCAL: &str = include_str!("../../../tests/data/wire/local.txt");

    fn golden_header() -> BlockHeader {
        BlockHeader {
            log: LogId {
                origin: OriginId(0x6162_6364),
                shard: ShardId(0x7172),
            },
            epoch: Epoch(0x5152_5354),
            block: BlockNo(0x2a2b_2c2d_2e2f_2021),
            header_crc: u32_at(&golden::bytes(GOLDEN), 8),
            prev_header_crc: 0xd1d2_d3d4,
            batches_crc: u32_at(&golden::bytes(GOLDEN), 12),
            used_len: 446,
            batch_count: 2,
            record_count: 2,
            base_offset: Offset(0x2122_2324_2526_2728),
            end_offset: Offset(0x2122_2324_2526_272a),
            committed_end: BlockNo(0x1a1b_1c1d_1e1f_1011),
            max_timestamp: 0x1112_1314_1516_1718,
            last_tick: Tick(0x3132_3334_3536_3738),
            first_in_segment: true,
        }
    }

    /// The golden block as it lies on the disk, padding included.
    pub(crate) fn golden_block() -> Vec<u8> {
        let mut bytes = golden::bytes(GOLDEN);
        bytes.extend(golden::bytes(LOCAL));
        bytes.extend(batches_of::golden_batch());
        bytes.resize(padded(bytes.len()), 0);
        bytes
    }

    /// All checks of a block; its header if it passes.
    pub(crate) fn check(bytes: &[u8]) -> Result<BlockHeader, BlockError> {
        let header = read_header(bytes)?;
        check_batches(bytes, &header)?;
        check_padding(bytes, &header)?;
        Ok(header)
    }

    /// Seals `content` into a block at `first.base_offset`. The header's totals come from the
    /// batches.
    pub(crate) fn sealed(first: BlockHeader, content: &[Vec<u8>]) -> Vec<u8> {
        let mut bytes = vec![0; BLOCK_HEADER];
        let mut header = BlockHeader {
            end_offset: first.base_offset,
            max_timestamp: 0,
            ..first
        };
        let mut crc = BatchesCrc::default();
        for one in content {
            let prefix = batch::check(one).expect("a batch");
            if prefix.version == batch::VERSION {
                let latest = batch::client_half(one).max_timestamp;
                header.max_timestamp = header.max_timestamp.max(latest);
            }
            header.end_offset = prefix.end_offset();
            header.last_tick = prefix.tick;
            crc.add(prefix.header_crc);
            bytes.extend_from_slice(one);
        }
        header.record_count = (header.end_offset.0 - header.base_offset.0) as u32;
        header.batch_count = content.len() as u32;
        header.used_len = bytes.len() as u32;
        header.batches_crc = crc.finish();
        bytes.resize(padded(bytes.len()), 0);
        write_header(&mut bytes, &header);
        bytes
    }

    pub(crate) fn data_batch(
        half: ClientHalf,
        body: &[u8],
        base_offset: u64,
        tick: u64,
    ) -> Vec<u8> {
        let mut bytes = batches_of::from_client(half, body);
        let leader = LeaderHalf {
            kind: Kind::Data,
            log: golden_header().log,
            base_offset: Offset(base_offset),
            tick: Tick(tick),
            txn_id: 0,
            origin_epoch: Epoch(3),
        };
        batch::write_leader_half(&mut bytes, &leader);
        bytes
    }

    /// Three batches of 3, 1 and 2 records; the second one has the latest record.
    fn three_batches() -> Vec<Vec<u8>> {
        let half = |record_count, max_timestamp| ClientHalf {
            record_count,
            max_timestamp,
            ..ClientHalf::default()
        };
        vec![
            data_batch(half(3, 50), b"first body", 100, 7),
            data_batch(half(1, 90), &[0xff; 99], 103, 8),
            data_batch(half(2, 60), &[0; 99], 104, 9),
        ]
    }

    fn first_header() -> BlockHeader {
        BlockHeader {
            base_offset: Offset(100),
            first_in_segment: false,
            ..golden_header()
        }
    }

    /// First and last offset, record count and largest timestamp are in the block header.
    #[test]
    fn golden_bytes_are_written_and_read() {
        golden::assert_layout(include_str!("block.rs"), GOLDEN);
        let golden = golden_block();
        assert_eq!(check(&golden), Ok(golden_header()));
        assert_eq!(golden_header().padded_len(), golden.len());

        let mut written = vec![0xee; BLOCK_HEADER];
        let crc = write_header(&mut written, &golden_header());
        assert_eq!(written, golden[..BLOCK_HEADER]);
        assert_eq!(crc, golden_header().header_crc);

        let content: Vec<_> = batches(&golden, &golden_header());
        let at_and_kind: Vec<_> = content.iter().map(|(at, one)| (*at, one.kind)).collect();
        assert_eq!(at_and_kind, [(128, 5), (256, 2)]);
    }

    #[test]
    fn a_flipped_golden_bit_shows() {
        golden::assert_flips_show(&golden_block(), &golden_header(), |bytes| check(bytes).ok());
    }

    /// A sealed block is refused if it is cut short anywhere or if any byte changes. This covers
    /// the block header, batch headers, the client's half, bodies and padding.
    #[test]
    fn damaged_blocks_are_refused() {
        let block = sealed(first_header(), &three_batches());
        golden::assert_damage_is_refused(&block, |bytes| check(bytes).is_ok());
    }

    /// A valid header is refused if any one of its numbers contradicts the valid batches.
    #[test]
    fn headers_that_contradict_the_batches_are_refused() {
        type Change = fn(&mut BlockHeader);
        let changes: [(&str, Change); 13] = [
            ("origin", |header| header.log.origin.0 += 1),
            ("shard", |header| header.log.shard.0 += 1),
            ("batches_crc", |header| header.batches_crc ^= 1),
            ("fewer batches", |header| header.batch_count -= 1),
            ("more batches", |header| header.batch_count += 1),
            ("more records", |header| {
                header.record_count += 1;
                header.end_offset.0 += 1;
            }),
            ("fewer records", |header| {
                header.record_count -= 1;
                header.end_offset.0 -= 1;
            }),
            ("starts earlier", |header| {
                header.record_count += 1;
                header.base_offset.0 -= 1;
            }),
            ("other offsets", |header| {
                header.base_offset.0 += 1;
                header.end_offset.0 += 1;
            }),
            ("earlier max_timestamp", |header| header.max_timestamp -= 1),
            ("later max_timestamp", |header| header.max_timestamp += 1),
            ("earlier last_tick", |header| header.last_tick.0 -= 1),
            ("later last_tick", |header| header.last_tick.0 += 1),
        ];
        let sound = sealed(first_header(), &three_batches());
        let header = check(&sound).expect("a block");
        for (what, change) in changes {
            let mut changed = header;
            change(&mut changed);
            let mut bytes = sound.clone();
            write_header(&mut bytes, &changed);
            assert!(read_header(&bytes).is_ok(), "{what}");
            assert_eq!(check(&bytes), Err(BlockError::Sums), "{what}");
        }
    }

    #[test]
    fn a_used_len_that_the_batches_do_not_have_is_refused() {
        let mut bytes = sealed(first_header(), &three_batches());
        let header = check(&bytes).expect("a block");
        let with = |used_len| BlockHeader { used_len, ..header };
        write_header(&mut bytes, &with(header.used_len - 1));
        assert_eq!(check(&bytes), Err(BlockError::Batch(BatchError::Short)));
        write_header(&mut bytes, &with(header.used_len + 1));
        assert_eq!(check(&bytes), Err(BlockError::Batch(BatchError::Short)));
        write_header(&mut bytes, &with(header.used_len + 128));
        assert_eq!(check(&bytes), Err(BlockError::Batch(BatchError::NotABatch)));
        write_header(&mut bytes, &with(5000));
        assert_eq!(check(&bytes), Err(BlockError::Short));
    }

    /// Individually valid batches are refused if they leave a gap, overlap or are swapped.
    #[test]
    fn offsets_are_contiguous_and_ascending() {
        let sound = three_batches();
        let second_at = |base_offset| {
            let half = batch::client_half(&sound[1]);
            data_batch(half, &sound[1][BATCH_HEADER..], base_offset, 8)
        };
        for (what, content) in [
            (
                "gap",
                vec![sound[0].clone(), second_at(104), sound[2].clone()],
            ),
            (
                "overlap",
                vec![sound[0].clone(), second_at(102), sound[2].clone()],
            ),
            (
                "swapped",
                vec![sound[1].clone(), sound[0].clone(), sound[2].clone()],
            ),
        ] {
            let bytes = sealed(first_header(), &content);
            assert_eq!(check(&bytes), Err(BlockError::Sums), "{what}");
        }
    }

    /// A header whose numbers are inconsistent or could harm a reader is refused.
    #[test]
    fn headers_that_contradict_themselves_are_refused() {
        let beyond = (POSITION_MAX + 1).to_le_bytes();
        let patches: [(&str, usize, &[u8]); 15] = [
            ("flags", 5, &[3]),
            ("used_len below the batches", 20, &383_u32.to_le_bytes()),
            (
                "used_len above the window",
                20,
                &((16 << 20) + 1_u32).to_le_bytes(),
            ),
            ("largest used_len", 20, &[0xff; 4]),
            ("no batch", 24, &[0; 4]),
            ("most batches", 24, &[0xff; 4]),
            ("last - first + 1 is not the count", 28, &[3, 0, 0, 0]),
            ("epoch 0", 32, &[0; 4]),
            ("epoch", 32, &(EPOCH_MAX + 1).to_le_bytes()),
            ("block", 36, &beyond),
            ("end before base", 52, &[0; 8]),
            ("end_offset", 52, &beyond),
            ("committed_end above block", 60, &beyond),
            ("last_tick", 82, &beyond),
            ("reserved byte", 127, &[1]),
        ];
        for (what, at, with) in patches {
            let mut bytes = golden::patched(&golden_block(), at..at + with.len(), with);
            golden::reseal(&mut bytes[..BLOCK_HEADER], HEADER_CRC);
            assert_eq!(read_header(&bytes), Err(BlockError::Header), "{what}");
        }
        for (what, at, with) in [("version", 4, 2), ("header_len", 6, 127), ("magic", 0, 0)] {
            let mut bytes = golden::patched(&golden_block(), at..at + 1, &[with]);
            golden::reseal(&mut bytes[..BLOCK_HEADER], HEADER_CRC);
            assert_eq!(read_header(&bytes), Err(BlockError::NotABlock), "{what}");
        }
    }

    #[test]
    #[should_panic(expected = "no reader takes")]
    fn a_header_that_no_reader_takes_is_not_written() {
        let header = BlockHeader {
            epoch: Epoch(0),
            ..golden_header()
        };
        write_header(&mut [0; BLOCK_HEADER], &header);
    }

    /// A block that contains a batch of a later version is accepted whole. The batches of known
    /// versions then give only a lower bound for the block's largest timestamp.
    #[test]
    fn a_batch_of_a_later_version_is_carried() {
        let later = batches_of::of_later_version();
        let first = BlockHeader {
            base_offset: batch::check(&later).expect("a batch").base_offset,
            ..golden_header()
        };
        let half = ClientHalf {
            record_count: 1,
            max_timestamp: 50,
            ..ClientHalf::default()
        };
        let known = data_batch(half, b"", first.base_offset.0 + 2, 8);
        let mut bytes = sealed(first, &[later, known]);
        let header = check(&bytes).expect("a block");
        for (max_timestamp, expected) in [(49, Err(BlockError::Sums)), (70, Ok(()))] {
            let changed = BlockHeader {
                max_timestamp,
                ..header
            };
            write_header(&mut bytes, &changed);
            assert_eq!(check_batches(&bytes, &changed), expected);
        }
        golden::assert_damage_is_refused(&bytes, |bytes| check(bytes).is_ok());
    }

    /// All zeros and all ones are never a block, whatever their length.
    #[test]
    fn blank_and_erased_space_is_no_block() {
        for fill in [0, 0xff] {
            for len in [0, 127, 128, 512, 4096, 1 << 20] {
                assert!(read_header(&vec![fill; len]).is_err(), "{len} of {fill}");
            }
        }
    }

    /// A header that does not match the bytes causes no large allocation and no panic.
    #[test]
    fn batches_of_a_foreign_header_end_early() {
        let header = BlockHeader {
            batch_count: u32::MAX,
            used_len: u32::MAX,
            ..golden_header()
        };
        let block = golden_block();
        assert_eq!(batches(&block, &header).len(), 2, "the padding ends it");
        assert_eq!(batches(&block[..300], &header).len(), 1);
        assert_eq!(batches(&block[..100], &header).len(), 0);
        assert_eq!(check_batches(&block, &header), Err(BlockError::Short));
        assert_eq!(check_padding(&block, &header), Err(BlockError::Short));
    }

    prop_compose! {
        /// A block of up to five batches, by its parts.
        fn blocks()(
            parts in prop::collection::vec(
                (batches_of::client_halves(), prop::collection::vec(any::<u8>(), 0..200)),
                1..6,
            ),
            base_offset in 0..1_u64 << 40,
            block in 1..=POSITION_MAX,
            committed in 0..1000_u64,
            epoch in 1..=EPOCH_MAX,
            tick in 0..1_u64 << 60,
            crc: u32,
            first_in_segment: bool,
        ) -> (BlockHeader, Vec<Vec<u8>>) {
            let first = BlockHeader {
                epoch: Epoch(epoch),
                block: BlockNo(block),
                committed_end: BlockNo(block.saturating_sub(committed)),
                prev_header_crc: crc,
                base_offset: Offset(base_offset),
                first_in_segment,
                ..golden_header()
            };
            let mut offset = base_offset;
            let mut content = Vec::new();
            for (index, (half, body)) in parts.iter().enumerate() {
                content.push(data_batch(*half, body, offset, tick + index as u64));
                offset += u64::from(half.record_count);
            }
            (first, content)
        }
    }

    proptest! {
        #[test]
        fn blocks_round_trip((first, content) in blocks()) {
            let bytes = sealed(first, &content);
            let header = check(&bytes).expect("a block");
            let latest = content.iter().map(|one| batch::client_half(one).max_timestamp).max();
            prop_assert_eq!(Some(header.max_timestamp), latest);
            let expected = BlockHeader {
                header_crc: header.header_crc,
                batches_crc: header.batches_crc,
                used_len: (BLOCK_HEADER + content.concat().len()) as u32,
                batch_count: content.len() as u32,
                record_count: (header.end_offset.0 - first.base_offset.0) as u32,
                end_offset: header.end_offset,
                max_timestamp: header.max_timestamp,
                last_tick: header.last_tick,
                ..first
            };
            prop_assert_eq!(header, expected);
            let found: Vec<_> = batches(&bytes, &header)
                .into_iter()
                .map(|(at, prefix)| bytes[at..at + prefix.total_len()].to_vec())
                .collect();
            prop_assert_eq!(found, content);
        }

        #[test]
        fn arbitrary_bytes_are_no_block(bytes in prop::collection::vec(any::<u8>(), 0..600)) {
            prop_assert!(read_header(&bytes).is_err());
            let _ = check_batches(&bytes, &golden_header());
            let _ = check_padding(&bytes, &golden_header());
            prop_assert!(batches(&bytes, &golden_header()).is_empty());
        }

        /// Any header with a valid CRC is either refused or round-trips to the same bytes.
        #[test]
        fn sealed_arbitrary_headers_do_no_harm(
            noise in prop::collection::vec(any::<u8>(), 8..90),
            at in 8..90_usize,
        ) {
            let mut bytes = golden_block();
            let end = (at + noise.len()).min(90);
            bytes[at..end].copy_from_slice(&noise[..end - at]);
            golden::reseal(&mut bytes[..BLOCK_HEADER], HEADER_CRC);
            if let Ok(header) = read_header(&bytes) {
                let mut again = vec![0xee; BLOCK_HEADER];
                write_header(&mut again, &header);
                prop_assert_eq!(&again[..], &bytes[..BLOCK_HEADER]);
                prop_assert!(header.padded_len() as u64 <= WRITE_WINDOW);
                let _ = check_batches(&bytes, &header);
                let _ = check_padding(&bytes, &header);
                let _ = batches(&bytes, &header);
            }
        }

        /// A good header over arbitrary batches: they are refused, whatever they are.
        #[test]
        fn arbitrary_batches_do_no_harm(
            at in BLOCK_HEADER..446_usize,
            noise in prop::collection::vec(any::<u8>(), 1..300),
        ) {
            let mut bytes = golden_block();
            let end = (at + noise.len()).min(446);
            bytes[at..end].copy_from_slice(&noise[..end - at]);
            let same = bytes == golden_block();
            prop_assert_eq!(check(&bytes).is_ok(), same);
        }
    }
}
