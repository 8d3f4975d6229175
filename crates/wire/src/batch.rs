//! The batch: records appended together, encoded once by the client and never again.
//!
//! ```text
//! offset size field            made by
//!      0    4 magic "MRB1"      leader
//!      4    1 version           leader
//!      5    1 kind              leader
//!      6    2 header_len        leader
//!      8    4 header_crc        leader   whole header, this field as zero
//!     12    4 client_crc        client   bytes 64.. of the header and the stored body
//!     16    8 base_offset       leader
//!     24    8 tick              leader   append time, microseconds
//!     32    8 txn_id            leader
//!     40    4 origin_epoch      leader
//!     44    4 origin            leader
//!     48    2 shard             leader
//!     50    4 epoch_before      leader   in a segment's first batch: the epoch of the last record
//!                                        before it; else 0, also in batches from before 0.5.0
//!     54   10 zero
//!     64    4 record_count      client
//!     68    4 stored_len        client   bytes of the body that follow the header
//!     72    4 raw_len           client   bytes of the body before its codec
//!     76    8 base_timestamp    client   record time, microseconds
//!     84    8 max_timestamp     client
//!     92    8 producer_id       client
//!    100    2 producer_epoch    client
//!    102    2 flags             client
//!    104    4 base_sequence     client
//!    108   20 zero              client
//! ```
//!
//! The fields up to and including `stored_len` are the *prefix*, whose layout no version may
//! change. So a node can store and replicate a batch whose version, codec or flags it does not
//! know. An unknown `kind` is refused, however, because nodes act on the kind.
//!
//! The header has exactly 128 bytes in version 1. A later version may add fields after the prefix:
//! `header_len` says where the body begins. Reserved bytes are checked for zero only when a
//! client's batch arrives. Replicas copy them unread, covered by the CRC. A batch that `mend.rs`
//! has hidden has any value in `base_timestamp` and in bytes 60 to 63.
//!
//! This module treats the body as opaque; clients decode it with `record.rs`. `client_crc` covers
//! one contiguous range, and only the client computes it. The leader fills in its half of the
//! header and `header_crc`, and leaves the client's bytes unchanged.

use super::bytes::{all_zero, crc_with_zeroed, position_fits, put, u16_at, u32_at, u64_at};
use crate::limits::BATCH_HEADER;
use crate::types::{Epoch, LogId, Offset, OriginId, ShardId, Tick};

const MAGIC: [u8; 4] = *b"MRB1";
/// Batch version that this code writes. Other versions are passed through using their prefix.
pub const VERSION: u8 = 1;
const HEADER_CRC: usize = 8;
const CLIENT_CRC: usize = 12;
const EPOCH_BEFORE: usize = 50;
const LAST_LEADER_ZEROS: usize = 60;
const BASE_TIMESTAMP: usize = 76;
const FLAGS: usize = 102;
/// Where the client's half of the header begins.
pub const CLIENT_HALF: usize = 64;
const CLIENT_ZEROS: usize = 108;

/// Flag: the body is compressed with zstd.
pub const FLAG_ZSTD: u16 = 1;
/// Flag: records have compact heads. It is a bit of the codec, because older readers refuse an
/// unknown codec but ignore other flags.
pub const FLAG_COMPACT: u16 = 1 << 1;
/// Flag: records carry keys.
pub const FLAG_KEYED: u16 = 1 << 2;
/// Flag: records carry labels.
pub const FLAG_LABELS: u16 = 1 << 3;
/// Flag: records update labels of earlier records.
pub const FLAG_UPDATE: u16 = 1 << 4;
/// Flags: the batch takes offsets, but holds no record. It names the compact codec, so that readers
/// from before version 0.5 stop at it with an error.
pub const FLAGS_HIDDEN: u16 = 1 << 5 | FLAG_COMPACT;
/// Bits of `flags` that name the codec.
pub const CODEC_MASK: u16 = FLAG_ZSTD | FLAG_COMPACT;
/// All flags of batches with records that this version knows.
pub const KNOWN_FLAGS: u16 = CODEC_MASK | FLAG_KEYED | FLAG_LABELS | FLAG_UPDATE;

/// The first 24 bits of the producer ids of a bucket's HTTP API. Its records are identified by key
/// and time, so a second record with both is a repeat.
const BUCKET_API: u64 = 0xB0_C4E7;

/// Whether a producer id is that of a bucket's HTTP API.
pub fn is_of_bucket_api(producer_id: u64) -> bool {
    producer_id >> 40 == BUCKET_API
}

/// A producer id from random bits that are not all zero.
pub fn producer_id(random: u64, of_bucket_api: bool) -> u64 {
    match (of_bucket_api, is_of_bucket_api(random)) {
        (true, false) => (BUCKET_API << 40) | (random >> 24),
        (false, true) => !random,
        _ => random,
    }
}

/// What a batch is for. Numbers are part of the format.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// Records of one append.
    Data,
    /// Start of a transaction.
    TxnBegin,
    /// Records of a transaction.
    TxnBody,
    /// End of a transaction.
    TxnCommit,
    /// A leader's control batch (epoch start, producer snapshot): no records.
    Local,
    /// A change of the cluster's configuration: no records.
    Config,
}

impl Kind {
    /// The kind's number in the header.
    pub fn number(self) -> u8 {
        match self {
            Kind::Data => 0,
            Kind::TxnBegin => 1,
            Kind::TxnBody => 2,
            Kind::TxnCommit => 3,
            Kind::Local => 5,
            Kind::Config => 6,
        }
    }
}

/// What the leader writes into a batch when it accepts it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LeaderHalf {
    /// What the batch is for.
    pub kind: Kind,
    /// The log it belongs to.
    pub log: LogId,
    /// Offset of its first record.
    pub base_offset: Offset,
    /// The time at which the leader accepted the batch.
    pub tick: Tick,
    /// Transaction, or 0.
    pub txn_id: u64,
    /// Epoch of the leader that accepted the batch from the client.
    pub origin_epoch: Epoch,
}

/// What the client writes into a batch when it makes it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ClientHalf {
    /// Records in the body.
    pub record_count: u32,
    /// Bytes of the body as stored.
    pub stored_len: u32,
    /// Bytes of the body before compression.
    pub raw_len: u32,
    /// Record time of the first record, microseconds.
    pub base_timestamp: u64,
    /// Largest record time in the batch, microseconds.
    pub max_timestamp: u64,
    /// Id of the producer; 0 for none.
    pub producer_id: u64,
    /// Incarnation of the producer.
    pub producer_epoch: u16,
    /// Codec and shape of the body.
    pub flags: u16,
    /// The producer's sequence number for the first record.
    pub base_sequence: u32,
}

impl ClientHalf {
    /// See [`FLAGS_HIDDEN`].
    #[inline]
    pub fn is_hidden(&self) -> bool {
        self.flags & FLAGS_HIDDEN == FLAGS_HIDDEN
    }
}

/// A hidden batch that takes so many offsets. Its time is 0, so a search by time passes it.
pub fn hidden(offsets: u32, body: &[u8]) -> Vec<u8> {
    let mut bytes = [&[0; BATCH_HEADER], body].concat();
    let half = ClientHalf {
        record_count: offsets,
        stored_len: body.len() as u32,
        raw_len: body.len() as u32,
        flags: FLAGS_HIDDEN,
        ..ClientHalf::default()
    };
    write_client_half(&mut bytes, &half);
    bytes
}

/// Makes a stored batch a hidden one with a body of zeros. It keeps both CRCs, and all other fields
/// that a node reads.
pub(super) fn hide(whole: &mut [u8]) {
    let (of_client, of_header) = (client_crc(whole), u32_at(whole, HEADER_CRC));
    whole[BATCH_HEADER..].fill(0);
    put(whole, FLAGS, &FLAGS_HIDDEN.to_le_bytes());
    force_crc(whole, BASE_TIMESTAMP, of_client, |it| {
        crc32fast::hash(&it[CLIENT_HALF..])
    });
    force_crc(whole, LAST_LEADER_ZEROS, of_header, |it| {
        crc_with_zeroed(&it[..BATCH_HEADER], HEADER_CRC)
    });
}

/// Chooses the four bytes at `at` so that `crc` is `wanted`. Each of their bits flips a fixed set
/// of the CRC's bits, and these 32 sets are independent. So Gauss's elimination finds the choice.
fn force_crc(bytes: &mut [u8], at: usize, wanted: u32, crc: impl Fn(&[u8]) -> u32) {
    let mut with = |word: u32| {
        put(bytes, at, &word.to_le_bytes());
        crc(bytes)
    };
    let base = with(0);
    let mut rows = Vec::from_iter((0..32).map(|bit| (with(1 << bit) ^ base, 1_u32 << bit)));
    let mut goal = (wanted ^ base, 0);
    while let Some((flips, word)) = rows.pop() {
        let pivot = 1 << flips.trailing_zeros();
        for row in rows.iter_mut().chain([&mut goal]) {
            if row.0 & pivot != 0 {
                *row = (row.0 ^ flips, row.1 ^ word);
            }
        }
    }
    assert_eq!(with(goal.1), wanted, "the CRC covers these bytes");
}

/// Fields of the fixed prefix: all that a node needs to carry a batch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct BatchPrefix {
    /// Version of the layout after the prefix. Never 0, but it may be unknown to this node.
    pub version: u8,
    /// Bytes of the header: 128 in version 1, and at least 128 in later versions.
    pub header_len: u16,
    /// Number of the kind (0..=6).
    pub kind: u8,
    /// CRC of the header, as found in it.
    pub header_crc: u32,
    /// The log it belongs to.
    pub log: LogId,
    /// Offset of its first record.
    pub base_offset: Offset,
    /// The time at which the leader accepted the batch.
    pub tick: Tick,
    /// Epoch of the leader that accepted the batch from the client.
    pub origin_epoch: Epoch,
    /// Records in the body.
    pub record_count: u32,
    /// Bytes of the body as stored.
    pub stored_len: u32,
}

impl BatchPrefix {
    /// Bytes of the whole batch: header and stored body.
    pub fn total_len(&self) -> usize {
        usize::from(self.header_len) + self.stored_len as usize
    }

    /// One past the offset of its last record.
    pub fn end_offset(&self) -> Offset {
        Offset(self.base_offset.0 + u64::from(self.record_count))
    }
}

/// Why bytes are not a batch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BatchError {
    /// Fewer bytes than the header, or than the header says.
    Short,
    /// Wrong magic or header length, or a client set reserved bytes.
    NotABatch,
    /// `header_crc` does not match.
    HeaderCrc,
    /// `client_crc` does not match.
    ClientCrc,
    /// A data batch has no records, a control batch has records, or an offset or tick is above
    /// `POSITION_MAX`.
    RecordCount,
    /// A kind that no version has.
    Kind,
}

/// Writes the client's half and `client_crc` into `bytes`, which holds a header and then its body.
/// The leader's half is zeroed. Panics if `bytes` is shorter than header and body.
pub fn write_client_half(bytes: &mut [u8], half: &ClientHalf) {
    let total = BATCH_HEADER + half.stored_len as usize;
    bytes[..BATCH_HEADER].fill(0);
    put(bytes, 64, &half.record_count.to_le_bytes());
    put(bytes, 68, &half.stored_len.to_le_bytes());
    put(bytes, 72, &half.raw_len.to_le_bytes());
    put(bytes, BASE_TIMESTAMP, &half.base_timestamp.to_le_bytes());
    put(bytes, 84, &half.max_timestamp.to_le_bytes());
    put(bytes, 92, &half.producer_id.to_le_bytes());
    put(bytes, 100, &half.producer_epoch.to_le_bytes());
    put(bytes, FLAGS, &half.flags.to_le_bytes());
    put(bytes, 104, &half.base_sequence.to_le_bytes());
    let crc = crc32fast::hash(&bytes[CLIENT_HALF..total]);
    put(bytes, CLIENT_CRC, &crc.to_le_bytes());
}

/// Reads the client's half of a header. The bytes are at least a header long.
pub fn client_half(bytes: &[u8]) -> ClientHalf {
    ClientHalf {
        record_count: u32_at(bytes, 64),
        stored_len: u32_at(bytes, 68),
        raw_len: u32_at(bytes, 72),
        base_timestamp: u64_at(bytes, BASE_TIMESTAMP),
        max_timestamp: u64_at(bytes, 84),
        producer_id: u64_at(bytes, 92),
        producer_epoch: u16_at(bytes, 100),
        flags: u16_at(bytes, FLAGS),
        base_sequence: u32_at(bytes, 104),
    }
}

/// The CRC that the client made over its half and the body, as found in the header.
pub fn client_crc(bytes: &[u8]) -> u32 {
    u32_at(bytes, CLIENT_CRC)
}

/// Validates a client's batch on the leader: the length, and the client's CRC over its half and the
/// body. Refuses zero records. Ignores the leader's half, which the leader overwrites. Allows
/// unknown flags, which concern only readers.
pub fn check_from_client(bytes: &[u8]) -> Result<ClientHalf, BatchError> {
    if bytes.len() < BATCH_HEADER {
        return Err(BatchError::Short);
    }
    let half = client_half(bytes);
    if bytes.len() != BATCH_HEADER + half.stored_len as usize {
        return Err(BatchError::Short);
    }
    if crc32fast::hash(&bytes[CLIENT_HALF..]) != u32_at(bytes, CLIENT_CRC) {
        return Err(BatchError::ClientCrc);
    }
    if !all_zero(&bytes[CLIENT_ZEROS..BATCH_HEADER]) {
        return Err(BatchError::NotABatch);
    }
    if half.record_count == 0 {
        return Err(BatchError::RecordCount);
    }
    Ok(half)
}

/// Writes the leader's half and `header_crc` into a header that already has the client's half.
/// Returns the CRC. Panics if readers would refuse the batch: its kind forbids the record count, or
/// the offset or tick is too high.
pub fn write_leader_half(header: &mut [u8], half: &LeaderHalf) -> u32 {
    put(header, 0, &MAGIC);
    header[4] = VERSION;
    header[5] = half.kind.number();
    put(header, 6, &(BATCH_HEADER as u16).to_le_bytes());
    put(header, 16, &half.base_offset.0.to_le_bytes());
    put(header, 24, &half.tick.0.to_le_bytes());
    put(header, 32, &half.txn_id.to_le_bytes());
    put(header, 40, &half.origin_epoch.0.to_le_bytes());
    put(header, 44, &half.log.origin.0.to_le_bytes());
    put(header, 48, &half.log.shard.0.to_le_bytes());
    header[EPOCH_BEFORE..CLIENT_HALF].fill(0);
    let crc = write_header_crc(header);
    let plausible = check_prefix(&prefix_of(header));
    assert_eq!(plausible, Ok(()), "a batch that no reader takes");
    crc
}

fn write_header_crc(header: &mut [u8]) -> u32 {
    put(header, HEADER_CRC, &[0; 4]);
    let crc = crc32fast::hash(&header[..BATCH_HEADER]);
    put(header, HEADER_CRC, &crc.to_le_bytes());
    crc
}

/// Adds the epoch of the last record before this batch to a finished header. Returns the new CRC.
pub fn write_epoch_before(header: &mut [u8], epoch: Epoch) -> u32 {
    put(header, EPOCH_BEFORE, &epoch.0.to_le_bytes());
    write_header_crc(header)
}

/// What [`write_epoch_before`] wrote, or else 0. None unless `bytes` begin with a sound header.
pub fn epoch_before(bytes: &[u8]) -> Option<Epoch> {
    read_prefix(bytes).ok()?;
    Some(Epoch(u32_at(bytes, EPOCH_BEFORE)))
}

/// Reads the prefix of the batch at the start of `bytes`. Checks the header but not the body. Works
/// for any batch version.
pub fn read_prefix(bytes: &[u8]) -> Result<BatchPrefix, BatchError> {
    if bytes.len() < BATCH_HEADER {
        return Err(BatchError::Short);
    }
    let (version, header_len) = (bytes[4], usize::from(u16_at(bytes, 6)));
    let is_header = match version {
        0 => false,
        VERSION => header_len == BATCH_HEADER,
        _ => header_len >= BATCH_HEADER,
    };
    if bytes[..4] != MAGIC || !is_header {
        return Err(BatchError::NotABatch);
    }
    let header = bytes.get(..header_len).ok_or(BatchError::Short)?;
    if crc_with_zeroed(header, HEADER_CRC) != u32_at(header, HEADER_CRC) {
        return Err(BatchError::HeaderCrc);
    }
    let prefix = prefix_of(header);
    check_prefix(&prefix)?;
    Ok(prefix)
}

/// Reads the prefix of an already validated batch. `header` must hold at least a whole header.
pub(super) fn prefix_of(header: &[u8]) -> BatchPrefix {
    BatchPrefix {
        version: header[4],
        header_len: u16_at(header, 6),
        kind: header[5],
        header_crc: u32_at(header, HEADER_CRC),
        log: LogId {
            origin: OriginId(u32_at(header, 44)),
            shard: ShardId(u16_at(header, 48)),
        },
        base_offset: Offset(u64_at(header, 16)),
        tick: Tick(u64_at(header, 24)),
        origin_epoch: Epoch(u32_at(header, 40)),
        record_count: u32_at(header, 64),
        stored_len: u32_at(header, 68),
    }
}

fn check_prefix(prefix: &BatchPrefix) -> Result<(), BatchError> {
    let has_records = prefix.record_count > 0;
    let counts = match prefix.kind {
        0 | 2 => has_records,
        5 | 6 => !has_records,
        1 | 3 | 4 => true,
        _ => return Err(BatchError::Kind),
    };
    // Test the base offset first, so that adding the record count to it cannot overflow.
    let offsets = position_fits(prefix.base_offset.0) && position_fits(prefix.end_offset().0);
    if counts && offsets && position_fits(prefix.tick.0) {
        Ok(())
    } else {
        Err(BatchError::RecordCount)
    }
}

/// Checks the whole batch at the start of `bytes`: header and body.
pub fn check(bytes: &[u8]) -> Result<BatchPrefix, BatchError> {
    let prefix = read_prefix(bytes)?;
    let total = prefix.total_len();
    if bytes.len() < total {
        return Err(BatchError::Short);
    }
    if crc32fast::hash(&bytes[CLIENT_HALF..total]) != u32_at(bytes, CLIENT_CRC) {
        return Err(BatchError::ClientCrc);
    }
    Ok(prefix)
}

#[cfg(test)]
pub(super) mod tests {
    //! Tests of the batch header: golden bytes, round trips, damage, and what must be carried
    //! unread.

    use super::*;
    use crate::golden;
    use crate::limits::{EPOCH_MAX, POSITION_MAX};
    use proptest::prelude::*;

    pub(crate) const GOLDEN: &str = include_str!("../../../tests/data/wire/batch.txt");
    const RECORDS: &str = include_str!("../../../tests/data/wire/records.txt");

    fn golden_leader_half() -> LeaderHalf {
        LeaderHalf {
            kind: Kind::TxnBody,
            log: LogId {
                origin: OriginId(0x6162_6364),
                shard: ShardId(0x7172),
            },
            base_offset: Offset(0x2122_2324_2526_2728),
            tick: Tick(0x3132_3334_3536_3738),
            txn_id: 0x4142_4344_4546_4748,
            origin_epoch: Epoch(0x5152_5354),
        }
    }

    fn golden_client_half() -> ClientHalf {
        ClientHalf {
            record_count: 2,
            stored_len: 62,
            raw_len: 0x8182_8384,
            base_timestamp: 0x0102_0304_0506_0708,
            max_timestamp: 0x1112_1314_1516_1718,
            producer_id: 0x9192_9394_9596_9798,
            producer_epoch: 0xa1a2,
            flags: 0xb1bc,
            base_sequence: 0xc1c2_c3c4,
        }
    }

    /// Header and body of the golden batch.
    pub(crate) fn golden_batch() -> Vec<u8> {
        let mut bytes = golden::bytes(GOLDEN);
        let body: Vec<&str> = golden::lines(RECORDS).flatten().collect();
        bytes.extend(golden::unhex(&body));
        bytes
    }

    /// A batch as it leaves a client.
    pub(crate) fn from_client(half: ClientHalf, body: &[u8]) -> Vec<u8> {
        let mut bytes = vec![0; BATCH_HEADER];
        bytes.extend_from_slice(body);
        let half = ClientHalf {
            stored_len: body.len() as u32,
            ..half
        };
        write_client_half(&mut bytes, &half);
        bytes
    }

    /// Recomputes both CRCs over the batch's current bytes.
    pub(crate) fn reseal(bytes: &mut [u8]) {
        let header_len = usize::from(u16_at(bytes, 6)).clamp(BATCH_HEADER, bytes.len());
        let total = (header_len + u32_at(bytes, 68) as usize).min(bytes.len());
        let crc = crc32fast::hash(&bytes[CLIENT_HALF..total]);
        put(bytes, CLIENT_CRC, &crc.to_le_bytes());
        golden::reseal(&mut bytes[..header_len], HEADER_CRC);
    }

    /// The golden batch as a later version may make it: a longer header, more flags, another codec.
    pub(crate) fn of_later_version() -> Vec<u8> {
        let golden = golden_batch();
        let mut bytes = golden[..BATCH_HEADER].to_vec();
        bytes.extend([0x5a; 64]);
        bytes.extend(&golden[BATCH_HEADER..]);
        bytes[4] = 2;
        put(&mut bytes, 6, &192_u16.to_le_bytes());
        bytes[72..BATCH_HEADER].fill(0xa5);
        reseal(&mut bytes);
        bytes
    }

    #[test]
    fn golden_bytes_are_written_and_read() {
        golden::assert_layout(include_str!("batch.rs"), GOLDEN);
        let golden = golden_batch();
        let mut written = from_client(golden_client_half(), &golden[BATCH_HEADER..]);
        assert_eq!(check_from_client(&written), Ok(golden_client_half()));
        let crc = write_leader_half(&mut written, &golden_leader_half());
        assert_eq!((crc, &written), (0xf016_0ccd, &golden));

        let prefix = check(&golden).expect("a batch");
        let leader = golden_leader_half();
        let expected = BatchPrefix {
            version: 1,
            header_len: 128,
            kind: leader.kind.number(),
            header_crc: 0xf016_0ccd,
            log: leader.log,
            base_offset: leader.base_offset,
            tick: leader.tick,
            origin_epoch: leader.origin_epoch,
            record_count: 2,
            stored_len: 62,
        };
        assert_eq!(prefix, expected);
        assert_eq!(prefix.total_len(), golden.len());
        assert_eq!(prefix.end_offset(), Offset(leader.base_offset.0 + 2));
        assert_eq!(client_half(&golden), golden_client_half());
    }

    #[test]
    fn the_epoch_before_a_batch_changes_only_its_field_and_the_crc() {
        let (golden, mut written) = (golden_batch(), golden_batch());
        assert_eq!(epoch_before(&golden), Some(Epoch(0)));
        let crc = write_epoch_before(&mut written, Epoch(0x0403_0201));
        assert_eq!(written[50..54], [1, 2, 3, 4]);
        assert_eq!(check(&written).map(|it| it.header_crc), Ok(crc));
        assert_eq!(epoch_before(&written), Some(Epoch(0x0403_0201)));
        assert_eq!(
            (&written[12..50], &written[54..]),
            (&golden[12..50], &golden[54..])
        );
        written[50] ^= 1;
        assert_eq!(epoch_before(&written), None);
    }

    #[test]
    fn a_flipped_golden_bit_shows() {
        let golden = golden_batch();
        let value = (check(&golden).expect("a batch"), golden_client_half());
        golden::assert_flips_show(&golden, &value, |bytes| {
            check(bytes).ok().map(|prefix| (prefix, client_half(bytes)))
        });
    }

    #[test]
    fn damaged_batches_are_refused() {
        golden::assert_damage_is_refused(&golden_batch(), |bytes| check(bytes).is_ok());
        golden::assert_damage_is_refused(&of_later_version(), |bytes| check(bytes).is_ok());
    }

    /// The leader detects damage to the client's part: bytes 64.. of the header, the body, and the
    /// CRC.
    #[test]
    fn damaged_batches_of_clients_are_refused() {
        let sound = from_client(golden_client_half(), b"body");
        for len in 0..sound.len() {
            assert!(check_from_client(&sound[..len]).is_err());
        }
        golden::each_flip(&sound, |at, damaged| {
            let sealed = (12..16).contains(&at) || at >= CLIENT_HALF;
            assert_eq!(check_from_client(damaged).is_err(), sealed, "byte {at}");
        });
        let longer = [&sound[..], &[0]].concat();
        assert_eq!(check_from_client(&longer), Err(BatchError::Short));
    }

    /// A bit flips in the leader's memory after the client's CRC is checked and before the leader
    /// computes its own. The header CRC is then valid, but any full check of the batch still
    /// refuses it.
    #[test]
    fn memory_flip_before_the_leaders_crc_is_refused() {
        let half = ClientHalf {
            record_count: 3,
            ..golden_client_half()
        };
        let sound = from_client(half, b"some body");
        golden::each_flip(&sound, |at, damaged| {
            if (12..16).contains(&at) || at >= CLIENT_HALF {
                let mut stored = damaged.to_vec();
                write_leader_half(&mut stored, &golden_leader_half());
                assert!(read_prefix(&stored).is_ok(), "byte {at}");
                assert!(check(&stored).is_err(), "byte {at}");
            }
        });
    }

    /// A batch is accepted even with an unknown version, codec and flags and a longer header.
    #[test]
    fn a_batch_of_a_later_version_is_carried() {
        let bytes = of_later_version();
        let prefix = check(&bytes).expect("the prefix is intact");
        assert_eq!((prefix.version, prefix.header_len), (2, 192));
        assert_eq!(prefix.total_len(), bytes.len());
        assert_eq!(prefix.end_offset(), Offset(0x2122_2324_2526_272a));

        let mut bytes = golden_batch();
        put(&mut bytes, 102, &u16::MAX.to_le_bytes());
        bytes[108..BATCH_HEADER].fill(0xff);
        reseal(&mut bytes);
        assert!(check(&bytes).is_ok(), "unknown codec, flags and fields");
    }

    #[test]
    fn what_no_version_can_be_is_refused() {
        let refused = |at: usize, with: &[u8]| {
            let mut bytes = golden::patched(&golden_batch(), at..at + with.len(), with);
            reseal(&mut bytes);
            check(&bytes).expect_err("no batch")
        };
        let (zero, later) = ([0, 2, 128, 0], [2, 2, 127, 0]);
        assert_eq!(refused(4, &zero), BatchError::NotABatch);
        assert_eq!(refused(4, &later), BatchError::NotABatch);
        assert_eq!(refused(6, &192_u16.to_le_bytes()), BatchError::NotABatch);
        assert_eq!(refused(5, &[7]), BatchError::Kind);
        let beyond = POSITION_MAX.to_le_bytes();
        assert_eq!(refused(16, &beyond), BatchError::RecordCount);
        assert_eq!(refused(16, &[0xff; 8]), BatchError::RecordCount);
        assert_eq!(refused(24, &[0xff; 8]), BatchError::RecordCount);
        assert_eq!(refused(68, &[0xff; 4]), BatchError::Short);
    }

    /// A client's batch must hold at least one record, and zeros in its reserved bytes.
    #[test]
    fn batches_of_clients_hold_records_and_zeros() {
        let empty = from_client(ClientHalf::default(), b"");
        assert_eq!(check_from_client(&empty), Err(BatchError::RecordCount));
        for at in CLIENT_ZEROS..BATCH_HEADER {
            let mut bytes = from_client(golden_client_half(), b"body");
            bytes[at] = 1;
            reseal(&mut bytes);
            assert_eq!(check_from_client(&bytes), Err(BatchError::NotABatch));
        }
    }

    #[test]
    fn kinds_bind_the_record_count() {
        for (kind, none, some) in [
            (0, false, true),
            (1, true, true),
            (2, false, true),
            (3, true, true),
            (4, true, true),
            (5, true, false),
            (6, true, false),
        ] {
            for (count, taken) in [(0_u32, none), (1, some)] {
                let mut bytes = golden_batch();
                bytes[5] = kind;
                put(&mut bytes, 64, &count.to_le_bytes());
                reseal(&mut bytes);
                let expected = if taken {
                    None
                } else {
                    Some(BatchError::RecordCount)
                };
                assert_eq!(
                    check(&bytes).err(),
                    expected,
                    "kind {kind}, {count} records"
                );
            }
        }
    }

    /// A corrupted kind is refused, even if the new kind allows the same record count. An unknown
    /// kind is refused even with a valid CRC.
    #[test]
    fn kind_flip_refused() {
        let golden = golden_batch();
        for kind in (0..=u8::MAX).filter(|kind| *kind != golden[5]) {
            let mut bytes = golden.clone();
            bytes[5] = kind;
            assert_eq!(check(&bytes).err(), Some(BatchError::HeaderCrc), "{kind}");
            reseal(&mut bytes);
            if kind > 6 {
                assert_eq!(check(&bytes).err(), Some(BatchError::Kind), "{kind}");
            }
        }
    }

    #[test]
    #[should_panic(expected = "a batch that no reader takes")]
    fn an_offset_that_no_reader_takes_is_not_written() {
        let mut bytes = from_client(golden_client_half(), b"");
        let half = LeaderHalf {
            base_offset: Offset(POSITION_MAX),
            ..golden_leader_half()
        };
        write_leader_half(&mut bytes, &half);
    }

    prop_compose! {
        pub(crate) fn client_halves()(
            record_count in 1..1000_u32,
            raw_len: u32,
            times in any::<(u64, u64)>(),
            producer in any::<(u64, u16)>(),
            flags: u16,
            base_sequence: u32,
        ) -> ClientHalf {
            ClientHalf {
                record_count,
                stored_len: 0,
                raw_len,
                base_timestamp: times.0,
                max_timestamp: times.1,
                producer_id: producer.0,
                producer_epoch: producer.1,
                flags,
                base_sequence,
            }
        }
    }

    prop_compose! {
        fn leader_halves()(
            kind in prop::sample::select(vec![Kind::Data, Kind::TxnBody, Kind::TxnCommit]),
            log in any::<(u32, u16)>(),
            base_offset in 0..POSITION_MAX - 1000,
            tick in 0..=POSITION_MAX,
            txn_id: u64,
            origin_epoch in 0..=EPOCH_MAX,
        ) -> LeaderHalf {
            LeaderHalf {
                kind,
                log: LogId { origin: OriginId(log.0), shard: ShardId(log.1) },
                base_offset: Offset(base_offset),
                tick: Tick(tick),
                txn_id,
                origin_epoch: Epoch(origin_epoch),
            }
        }
    }

    proptest! {
        #[test]
        fn batches_round_trip(
            half in client_halves(),
            leader in leader_halves(),
            body in prop::collection::vec(any::<u8>(), 0..300),
            behind in prop::collection::vec(any::<u8>(), 0..20),
        ) {
            let mut bytes = from_client(half, &body);
            let half = ClientHalf { stored_len: body.len() as u32, ..half };
            prop_assert_eq!(check_from_client(&bytes), Ok(half));
            let sent = bytes.clone();
            write_leader_half(&mut bytes, &leader);
            let (now, before) = (&bytes[CLIENT_HALF..], &sent[CLIENT_HALF..]);
            prop_assert_eq!(now, before, "the leader leaves it alone");
            prop_assert_eq!(&bytes[12..16], &sent[12..16]);
            bytes.extend(behind);
            let prefix = check(&bytes).expect("a batch");
            prop_assert_eq!(prefix.kind, leader.kind.number());
            prop_assert_eq!(prefix.log, leader.log);
            prop_assert_eq!(prefix.base_offset, leader.base_offset);
            prop_assert_eq!(prefix.tick, leader.tick);
            prop_assert_eq!(prefix.origin_epoch, leader.origin_epoch);
            prop_assert_eq!(u64_at(&bytes, 32), leader.txn_id);
            prop_assert_eq!(client_half(&bytes), half);
            prop_assert_eq!(&bytes[BATCH_HEADER..prefix.total_len()], &body[..]);
        }

        #[test]
        fn arbitrary_bytes_are_no_batch(bytes in prop::collection::vec(any::<u8>(), 0..400)) {
            prop_assert!(check(&bytes).is_err());
            prop_assert!(check_from_client(&bytes).is_err());
        }

        /// With valid CRCs, arbitrary bytes are either refused or parsed with consistent sums.
        #[test]
        fn sealed_arbitrary_bytes_do_no_harm(
            mut bytes in prop::collection::vec(any::<u8>(), 128..400),
            version in 0..4_u8,
            header_len in prop::sample::select(vec![0_u16, 127, 128, 129, 192, 300, u16::MAX]),
            stored_len in 0..300_u32,
        ) {
            put(&mut bytes, 0, &MAGIC);
            bytes[4] = version;
            bytes[5] %= 9;
            put(&mut bytes, 6, &header_len.to_le_bytes());
            put(&mut bytes, 68, &stored_len.to_le_bytes());
            reseal(&mut bytes);
            if let Ok(prefix) = check(&bytes) {
                prop_assert!(prefix.total_len() <= bytes.len());
                prop_assert!(prefix.end_offset() >= prefix.base_offset);
            }
            let _ = check_from_client(&bytes);
        }
    }
}
