//! A snapshot of a log's producers: the state that detects retries, at the start of a segment.
//!
//! ```text
//! offset size field
//!      0    4 magic "MRPS"
//!      4    1 version
//!      5    3 zero
//!      8    4 producers        how many follow, ascending by id
//! each producer
//!      0    8 producer_id      not 0
//!      8    8 last_tick        tick of its last batch
//!     16    2 producer_epoch
//!     18    2 batches          1 to 5 follow, oldest first
//!     20    4 zero
//! each batch
//!      0    4 base_sequence
//!      4    4 record_count
//!      8    4 client_crc
//!     12    4 epoch            of the leadership that accepted it
//!     16    8 base_offset
//!     24    8 block
//! ```
//!
//! The snapshot is the body of a batch of kind `local`. The batch's CRCs cover it, so it needs no
//! CRC of its own. The encoding is deterministic. `wal/write/producers.rs` does the retry
//! detection.

use super::batch::ClientHalf;
use super::bytes::{all_zero, epoch_fits, position_fits, u16_at, u32_at, u64_at};
use crate::limits::{PRODUCER_BATCHES, PRODUCERS};
use crate::types::{BlockNo, Epoch, Offset, Tick};
use std::collections::VecDeque;

const MAGIC: [u8; 4] = *b"MRPS";
const VERSION: u8 = 1;
const HEADER: usize = 12;
const PRODUCER: usize = 24;
const BATCH: usize = 32;

/// Maximum bytes of a snapshot with `producers` entries.
pub const fn max_len(producers: usize) -> usize {
    HEADER + producers * (PRODUCER + PRODUCER_BATCHES * BATCH)
}

/// A batch as its producer numbered it, and where it is in the log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct KnownBatch {
    /// The producer's sequence number for the first record.
    pub base_sequence: u32,
    /// How many records the batch has.
    pub record_count: u32,
    /// The client's CRC. It distinguishes different batches with the same sequence number.
    pub client_crc: u32,
    /// Epoch of the leader that accepted it.
    pub epoch: Epoch,
    /// Offset of its first record.
    pub base_offset: Offset,
    /// Block it is in.
    pub block: BlockNo,
}

impl KnownBatch {
    /// The sequence of the batch that follows; sequences wrap.
    pub fn end(&self) -> u32 {
        self.base_sequence.wrapping_add(self.record_count)
    }
}

/// How far the sequence `to` is after `from`. Sequences count modulo 2^31, where Kafka's wrap.
pub fn distance(from: u32, to: u32) -> u32 {
    to.wrapping_sub(from) % (1 << 31)
}

/// A producer of a log with its last batches.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Producer {
    /// The producer's id; never 0.
    pub id: u64,
    /// The producer's epoch. A client raises it to start its sequences again.
    pub epoch: u16,
    /// Tick of its last batch.
    pub last_tick: Tick,
    /// The last batches, oldest first; at least one, at most `PRODUCER_BATCHES`.
    pub batches: VecDeque<KnownBatch>,
}

impl Producer {
    /// Records a batch of this producer. An out-of-sequence batch replaces all remembered batches
    /// instead of causing an error, so the table can be built from any log.
    pub fn note(&mut self, half: &ClientHalf, batch: KnownBatch, tick: Tick) {
        let last = self.batches.back();
        let follows = last.is_some_and(|last| distance(last.end(), batch.base_sequence) == 0);
        if half.producer_epoch != self.epoch || !follows {
            self.batches.clear();
        }
        if self.batches.len() == PRODUCER_BATCHES {
            self.batches.pop_front();
        }
        self.batches.push_back(batch);
        self.epoch = half.producer_epoch;
        self.last_tick = tick;
    }
}

/// The snapshot of these producers, which come ascending by id.
pub fn encode<'a>(producers: impl ExactSizeIterator<Item = &'a Producer>) -> Vec<u8> {
    let mut out = Vec::with_capacity(max_len(producers.len()));
    out.extend_from_slice(&MAGIC);
    out.extend_from_slice(&[VERSION, 0, 0, 0]);
    out.extend_from_slice(&(producers.len() as u32).to_le_bytes());
    for producer in producers {
        out.extend_from_slice(&producer.id.to_le_bytes());
        out.extend_from_slice(&producer.last_tick.0.to_le_bytes());
        out.extend_from_slice(&producer.epoch.to_le_bytes());
        out.extend_from_slice(&(producer.batches.len() as u16).to_le_bytes());
        out.extend_from_slice(&[0; 4]);
        for batch in &producer.batches {
            out.extend_from_slice(&batch.base_sequence.to_le_bytes());
            out.extend_from_slice(&batch.record_count.to_le_bytes());
            out.extend_from_slice(&batch.client_crc.to_le_bytes());
            out.extend_from_slice(&batch.epoch.0.to_le_bytes());
            out.extend_from_slice(&batch.base_offset.0.to_le_bytes());
            out.extend_from_slice(&batch.block.0.to_le_bytes());
        }
    }
    out
}

/// The producers of a snapshot; none if the bytes are no snapshot of this version.
pub fn decode(bytes: &[u8]) -> Option<Vec<Producer>> {
    let (header, mut rest) = bytes.split_at_checked(HEADER)?;
    if header[..4] != MAGIC || header[4] != VERSION || !all_zero(&header[5..8]) {
        return None;
    }
    let count = u32_at(header, 8) as usize;
    if count > PRODUCERS {
        return None;
    }
    let mut producers: Vec<Producer> = Vec::with_capacity(count);
    for _ in 0..count {
        let producer = take_producer(&mut rest)?;
        if producers.last().map_or(0, |last| last.id) >= producer.id {
            return None;
        }
        producers.push(producer);
    }
    rest.is_empty().then_some(producers)
}

fn take_producer(from: &mut &[u8]) -> Option<Producer> {
    let (head, rest) = from.split_at_checked(PRODUCER)?;
    let batches = usize::from(u16_at(head, 18));
    let last_tick = u64_at(head, 8);
    let sound = (1..=PRODUCER_BATCHES).contains(&batches)
        && position_fits(last_tick)
        && all_zero(&head[20..PRODUCER]);
    if !sound {
        return None;
    }
    let (bodies, rest) = rest.split_at_checked(batches * BATCH)?;
    *from = rest;
    Some(Producer {
        id: u64_at(head, 0),
        epoch: u16_at(head, 16),
        last_tick: Tick(last_tick),
        batches: bodies.chunks(BATCH).map(batch_of).collect::<Option<_>>()?,
    })
}

fn batch_of(bytes: &[u8]) -> Option<KnownBatch> {
    let batch = KnownBatch {
        base_sequence: u32_at(bytes, 0),
        record_count: u32_at(bytes, 4),
        client_crc: u32_at(bytes, 8),
        epoch: Epoch(u32_at(bytes, 12)),
        base_offset: Offset(u64_at(bytes, 16)),
        block: BlockNo(u64_at(bytes, 24)),
    };
    let fits = position_fits(batch.base_offset.0) && position_fits(batch.block.0);
    (fits && batch.record_count > 0 && epoch_fits(batch.epoch)).then_some(batch)
}

#[cfg(test)]
mod tests {
    //! Tests of the snapshot of producers: golden bytes, round trips, malformed input.

    use super::*;
    use crate::golden;
    use crate::limits::POSITION_MAX;
    use proptest::prelude::*;

    const GOLDEN: &str = include_str!("../../../tests/data/wire/producers.txt");

    fn batch(
        base_sequence: u32,
        record_count: u32,
        client_crc: u32,
        place: (u64, u64),
    ) -> KnownBatch {
        KnownBatch {
            base_sequence,
            record_count,
            client_crc,
            epoch: Epoch(0x5152_5354),
            base_offset: Offset(place.0),
            block: BlockNo(place.1),
        }
    }

    fn producers() -> Vec<Producer> {
        let (offset, block) = (0x3132_3334_3536_3738, 0x2a2b_2c2d_2e2f_2021);
        let first = batch(u32::MAX - 1, 2, 0xd1d2_d3d4, (offset, block));
        let second = batch(0, 7, 0xc1c2_c3c4, (offset + 2, block + 1));
        let last = KnownBatch {
            epoch: Epoch(1),
            ..batch(9, 1, 0, (0, 0))
        };
        vec![
            Producer {
                id: 1,
                epoch: 0x0304,
                last_tick: Tick(0x2122_2324_2526_2728),
                batches: [first, second].into(),
            },
            Producer {
                id: 0xe1e2_e3e4_e5e6_e7e8,
                epoch: 0,
                last_tick: Tick(1),
                batches: [last].into(),
            },
        ]
    }

    fn encoded(producers: &[Producer]) -> Vec<u8> {
        encode(producers.iter())
    }

    #[test]
    fn golden_bytes_are_written_and_read() {
        let bytes = golden::bytes(GOLDEN);
        assert_eq!(encoded(&producers()), bytes);
        assert_eq!(decode(&bytes), Some(producers()));
        assert_eq!(decode(&encoded(&[])), Some(Vec::new()));
    }

    #[test]
    fn a_flipped_bit_shows_and_other_lengths_are_refused() {
        let bytes = golden::bytes(GOLDEN);
        golden::assert_flips_show(&bytes, &producers(), decode);
        for len in 0..bytes.len() {
            assert_eq!(decode(&bytes[..len]), None, "{len} bytes");
        }
        assert_eq!(decode(&[&bytes[..], &[0]].concat()), None);
    }

    #[test]
    fn the_largest_snapshot_has_the_length_that_was_set_aside() {
        let batches: VecDeque<KnownBatch> = (0..PRODUCER_BATCHES as u32)
            .map(|number| batch(number, 1, 0, (1, 1)))
            .collect();
        let producer = |id| Producer {
            id,
            epoch: 1,
            last_tick: Tick(id),
            batches: batches.clone(),
        };
        let most: Vec<Producer> = (1..=PRODUCERS as u64).map(producer).collect();
        let bytes = encoded(&most);
        assert_eq!(bytes.len(), max_len(PRODUCERS));
        assert_eq!(decode(&bytes).as_ref(), Some(&most));
        let more: Vec<Producer> = (1..=PRODUCERS as u64 + 1).map(producer).collect();
        assert_eq!(decode(&encoded(&more)), None, "one more than a log has");
    }

    /// Numbers that could overflow later arithmetic, and producers that no log can contain.
    #[test]
    fn numbers_out_of_bounds_are_refused() {
        let refused = |change: fn(&mut Vec<Producer>)| {
            let mut changed = producers();
            change(&mut changed);
            assert_eq!(decode(&encoded(&changed)), None, "{changed:?}");
        };
        refused(|all| all[0].id = 0);
        refused(|all| all[1].id = 1);
        refused(|all| all.swap(0, 1));
        refused(|all| all[0].last_tick = Tick(POSITION_MAX + 1));
        refused(|all| all[0].batches.clear());
        refused(|all| all[0].batches[0].record_count = 0);
        refused(|all| all[0].batches[0].base_offset = Offset(POSITION_MAX + 1));
        refused(|all| all[0].batches[0].block = BlockNo(POSITION_MAX + 1));
        refused(|all| all[0].batches[0].epoch = Epoch(u32::MAX));
        refused(|all| {
            let one = all[0].batches[0];
            all[0].batches.extend([one; PRODUCER_BATCHES]);
        });
    }

    /// Only the last batches are remembered. An out-of-sequence batch resets the history.
    #[test]
    fn a_producer_knows_its_last_batches() {
        let half = ClientHalf {
            producer_id: 1,
            producer_epoch: 3,
            ..ClientHalf::default()
        };
        let mut producer = Producer {
            id: 1,
            epoch: 3,
            last_tick: Tick(0),
            batches: VecDeque::new(),
        };
        let mut next = u32::MAX - 9;
        for number in 0..8 {
            producer.note(
                &half,
                batch(next, 3, number, (1, 1)),
                Tick(u64::from(number)),
            );
            next = next.wrapping_add(3);
        }
        let known: Vec<u32> = producer.batches.iter().map(|one| one.client_crc).collect();
        assert_eq!((known, producer.last_tick), (vec![3, 4, 5, 6, 7], Tick(7)));
        producer.note(&half, batch(next.wrapping_add(1), 1, 8, (1, 1)), Tick(8));
        assert_eq!(producer.batches.len(), 1);
    }

    proptest! {
        #[test]
        fn arbitrary_bytes_do_no_harm(
            at in 0..160_usize,
            noise in prop::collection::vec(any::<u8>(), 0..60),
        ) {
            let mut bytes = golden::bytes(GOLDEN);
            for (byte, with) in bytes.iter_mut().skip(at).zip(noise) {
                *byte = with;
            }
            if let Some(producers) = decode(&bytes) {
                prop_assert_eq!(encoded(&producers), bytes);
            }
        }
    }
}
