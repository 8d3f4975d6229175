//! Packs records into a chunk, and unpacks them again as batches with their own offsets.

use crate::RecordBatch;
use crate::reading::records::tied;
use bytes::Bytes;
use millrace_wire::batch::{self, ClientHalf};
use millrace_wire::limits::{BATCH_HEADER, CHUNK_RUNS};
use millrace_wire::record::{self, BATCH_MAX, BatchBuilder, Record, RecordError};
use millrace_wire::snapshot::{Chunk, Manifest, Run, encode_runs, take_runs};
use millrace_wire::types::{Offset, ShardId};

/// No chunk has more, packed or not: the largest batch, the runs, and what zstd may add.
pub(super) const MOST_BYTES: usize = 2 * BATCH_MAX;

/// A chunk that still takes records.
pub(super) struct Draft {
    runs: Vec<Run>,
    records: BatchBuilder,
    latest_us: u64,
}

impl Draft {
    pub fn new() -> Draft {
        let mut records = BatchBuilder::new();
        records.compact();
        Draft {
            runs: Vec::new(),
            records,
            latest_us: 0,
        }
    }

    pub fn is_empty(&self) -> bool {
        self.runs.is_empty()
    }

    /// An empty chunk has room for any record.
    pub fn has_room(&self, record: &Record<'_>, most_bytes: usize) -> bool {
        let bytes = self.records.len() + record.encoded_len();
        self.is_empty() || self.runs.len() < CHUNK_RUNS && bytes <= most_bytes
    }

    /// Adds a record of `batch`, above all earlier ones.
    pub fn push(
        &mut self,
        batch: &RecordBatch,
        Offset(offset): Offset,
        record: &Record<'_>,
    ) -> Result<(), RecordError> {
        self.records.try_copy(record)?;
        self.latest_us = self.latest_us.max(record.timestamp);
        match self.runs.last_mut() {
            Some(run) if run.offsets.end == offset && offset > batch.first.0 => {
                run.offsets.end += 1
            }
            _ => self.runs.push(Run {
                offsets: offset..offset + 1,
                tick: batch.tick,
                is_update: batch.is_update(),
            }),
        }
        Ok(())
    }

    /// Its entry without the places, and its bytes.
    pub fn finish(self) -> (Chunk, Vec<u8>) {
        let entry = Chunk {
            end: Offset(self.runs.last().expect("no chunk is empty").offsets.end),
            latest_us: self.latest_us,
            places: Vec::new(),
        };
        let raw = [encode_runs(&self.runs), self.records.finish()].concat();
        let packed = zstd::bulk::compress(&raw, 1).expect("the output has room");
        (entry, packed)
    }
}

/// One batch for each run of a chunk; none if it is malformed. They keep `packed` alive, because an
/// answer's payload may hold a turn of the gateway.
pub fn unpack(shard: ShardId, manifest: &Manifest, packed: Bytes) -> Option<Vec<RecordBatch>> {
    let bytes = zstd::zstd_safe::get_frame_content_size(&packed).ok()??;
    let bytes = usize::try_from(bytes).ok().filter(|it| *it <= MOST_BYTES)?;
    let raw = tied(zstd::bulk::decompress(&packed, bytes).ok()?, packed);
    let mut rest = &raw[..];
    let runs = take_runs(&mut rest, CHUNK_RUNS)?;
    let half = batch::check_from_client(rest).ok()?;
    let mut records = record::read_body(&half, &rest[BATCH_HEADER..]);
    let (mut batches, mut previous_us) = (Vec::with_capacity(runs.len()), half.base_timestamp);
    for run in runs {
        let (body, (first, end)) = (records.rest(), (run.offsets.start, run.offsets.end));
        let half = ClientHalf {
            base_timestamp: previous_us,
            flags: half.flags | (batch::FLAG_UPDATE * u16::from(run.is_update)),
            ..half
        };
        for _ in run.offsets {
            previous_us = records.next()?.ok()?.timestamp;
        }
        batches.push(RecordBatch {
            shard,
            epoch: manifest.epoch_of(Offset(first)),
            tick: run.tick,
            base_offset: Offset(first),
            first: Offset(first),
            end: Offset(end),
            half,
            body: raw.slice_ref(&body[..body.len() - records.rest().len()]),
        });
    }
    records.rest().is_empty().then_some(batches)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::test_kit::Dice;
    use millrace_wire::types::{Epoch, Tick};

    type Flat = (u64, u64, bool, u64, Vec<u8>);

    fn flat(batch: &RecordBatch, offset: Offset, record: &Record<'_>) -> Flat {
        let bytes = [record.key, record.value].concat();
        let (tick, is_update) = (batch.tick.0, batch.is_update());
        (offset.0, tick, is_update, record.timestamp, bytes)
    }

    fn drawn_batch(dice: &mut Dice, first: u64) -> RecordBatch {
        let mut builder = BatchBuilder::new();
        if dice.below(4) == 0 {
            builder.update();
        }
        for _ in 0..=dice.below(4) {
            let value = vec![7; dice.below(9)];
            builder.push(&Record::new(dice.below(1000) as u64, &value).with_key(b"key"));
        }
        let bytes = Bytes::from(builder.finish());
        let half = batch::client_half(&bytes);
        RecordBatch {
            shard: ShardId(0),
            epoch: Epoch(0),
            tick: Tick(dice.below(1000) as u64),
            base_offset: Offset(first),
            first: Offset(first),
            end: Offset(first + u64::from(half.record_count)),
            half,
            body: bytes.slice(BATCH_HEADER..),
        }
    }

    #[test]
    fn any_records_come_back_and_any_damage_is_survived() {
        let mut dice = Dice(1);
        for _ in 0..300 {
            let (mut draft, mut kept, mut next) = (Draft::new(), Vec::new(), 0);
            while kept.len() < 20 {
                let batch = drawn_batch(&mut dice, next);
                for (offset, record) in batch.records().filter(|_| dice.below(3) > 0) {
                    draft.push(&batch, offset, &record).unwrap();
                    kept.push(flat(&batch, offset, &record));
                }
                next = batch.end.0 + dice.below(2) as u64;
            }
            let read = |packed: Vec<u8>| {
                let batches = unpack(ShardId(0), &Manifest::default(), packed.into())?;
                let each = |it| RecordBatch::records(it).map(move |one| flat(it, one.0, &one.1));
                Some(Vec::from_iter(batches.iter().flat_map(each)))
            };
            let (_, packed) = draft.finish();
            let mut raw = zstd::bulk::decompress(&packed, MOST_BYTES).unwrap();
            assert_eq!(read(packed).as_ref(), Some(&kept));

            let at = dice.below(raw.len());
            raw[at] = dice.below(256) as u8;
            let found = read(zstd::bulk::compress(&raw, 1).unwrap());
            assert!(found.is_none_or(|it| it.len() == kept.len()));
        }
    }
}
