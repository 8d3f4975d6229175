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
//! CRC of its own. The encoding is deterministic. `wal/producers.rs` does the retry detection.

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
        let follows = self.batches.back().map(KnownBatch::end) == Some(batch.base_sequence);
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
#[path = "producers_tests.rs"]
mod tests;
