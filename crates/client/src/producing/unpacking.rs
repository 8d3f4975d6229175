//! Moves the records of a bulk into the producer's batches, with as few copies as possible.

use super::Producing;
use super::batching::What;
use super::bulk::{Bulk, Chunk};
use crate::event::Failure;
use millrace_wire::record::Record;
use millrace_wire::types::{ShardId, Time};

/// A bulk of this size does not linger for more records, which would also cost a copy of it.
const OWN_BATCH_BYTES: usize = 96 << 10;

impl<T> Producing<T> {
    /// Queues all records of a bulk and empties it, or fails and queues none. Whenever its next
    /// records enter a batch, `join` gets that batch's tokens, to which it may add, and the number
    /// of those records. Panics if the bulk was made for another number of shards.
    pub fn push_bulk(
        &mut self,
        now: Time,
        bulk: &mut Bulk,
        mut join: impl FnMut(&mut Vec<T>, u32),
    ) -> Result<(), Failure> {
        assert!(self.can_route(bulk), "the bulk is for another cluster");
        self.check_running()?;
        bulk.check(self.limits.most)?;
        for (shard, mut record) in bulk.keyed.records() {
            record.timestamp = self.stamps.next(now, record.key);
            self.take_copy(now, Some(shard), &record, &mut join);
        }
        bulk.drain(self.limits, |chunk| self.take_chunk(now, chunk, &mut join));
        if self.has_new_batch {
            self.pump(now);
        }
        Ok(())
    }

    /// Queues a bulk's piles whole (`keyed.rs`), if all of them can be. `join` gets the shard of
    /// each. Returns the shard of each queued record. `push_bulk` must follow, and cannot fail.
    #[cfg_attr(not(feature = "driver"), allow(dead_code))]
    pub(crate) fn push_piles(
        &mut self,
        now: Time,
        bulk: &mut Bulk,
        mut join: impl FnMut(ShardId, &mut Vec<T>, u32),
    ) -> Result<Vec<u8>, Failure> {
        self.check_running()?;
        bulk.check(self.limits.most)?;
        if bulk.limits.shards != self.limits.shards
            || bulk
                .keyed
                .piles()
                .any(|(shard, pile)| !self.limits.allows(pile) || self.stamps.is_crowded(shard))
        {
            return Ok(Vec::new());
        }
        for (shard, pile) in bulk.keyed.piles() {
            let records = pile.record_count();
            pile.shift(self.stamps.reserve(now, shard, records));
            let place = self.make_room(now, Some(shard), What::Records, records, pile.len());
            self.fill(place, |open| {
                open.builder.append(pile);
                join(shard, &mut open.tokens, records);
            });
        }
        Ok(bulk.keyed.clear())
    }

    /// Whether the shards that a bulk has chosen for its keys are right for this stream, or were.
    pub(crate) fn can_route(&self, bulk: &Bulk) -> bool {
        bulk.limits.shards == self.limits.shards || self.former_shards.contains(&bulk.limits.shards)
    }

    fn take_chunk(&mut self, now: Time, chunk: &mut Chunk, mut join: impl FnMut(&mut Vec<T>, u32)) {
        if let Some(mark) = chunk.common_mark(&self.limits) {
            let (records, bytes) = (chunk.batch.record_count(), chunk.batch.len());
            let default_us = self.stamps.next(now, &[]);
            let mut place = self.place_of(mark.shard);
            // Behind batches that wait, only larger batches raise the rate.
            let lane = &self.lanes[place];
            let is_free = lane.open.is_none() && !lane.has_queued();
            let goes_alone = self.is_eager && is_free && bytes >= OWN_BATCH_BYTES;
            if goes_alone {
                self.open(now, place, What::Records, bytes);
            } else {
                place = self.make_room(now, mark.shard, What::Records, records, bytes);
            }
            self.fill(place, |open| {
                chunk.move_to(&mut open.builder, default_us);
                join(&mut open.tokens, records);
            });
            if goes_alone {
                self.seal(place);
            }
            return;
        }
        chunk.for_each(|mark, mut record| {
            mark.stamp(&mut record, &mut self.stamps, now);
            self.take_copy(now, mark.shard, &record, &mut join);
        });
    }

    #[inline]
    fn take_copy(
        &mut self,
        now: Time,
        shard: Option<ShardId>,
        record: &Record<'_>,
        mut join: impl FnMut(&mut Vec<T>, u32),
    ) {
        let place = self.make_room(now, shard, What::Records, 1, record.encoded_len());
        self.fill(place, |open| {
            open.builder.try_copy(record).expect("there is room");
            join(&mut open.tokens, 1);
        });
    }
}
