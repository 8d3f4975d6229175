//! The first records of a bulk, sorted by the shards of their keys.
//!
//! They have a key, and neither a shard nor a time of their own. Each shard's records are encoded
//! into a *pile*, which joins a batch with one copy. Until then a record's time is its index in its
//! pile, so one addition gives every record a time of its own.

use super::batching::Limits;
use super::records::RecordRef;
use millrace_wire::record::{BatchBuilder, Record};
use millrace_wire::types::ShardId;

/// With more shards, a pile has too few records to be worth its memory.
const SHARDS_MAX: usize = 64;

#[derive(Default)]
pub(super) struct Keyed {
    /// By shard.
    piles: Vec<Option<BatchBuilder>>,
    /// The shard of each record, in the order of `push`.
    shards: Vec<u8>,
}

impl Keyed {
    /// Adds a record of `bytes`, unless its pile is full. All piles together are expected to grow
    /// to `expected_bytes`.
    #[inline(always)]
    pub(super) fn push(
        &mut self,
        limits: &Limits,
        ShardId(shard): ShardId,
        record: &RecordRef<'_>,
        bytes: usize,
        expected_bytes: usize,
    ) -> bool {
        if self.piles.len() != limits.shards {
            if limits.shards > SHARDS_MAX {
                return false;
            }
            self.piles.resize(limits.shards, None);
        }
        let pile = self.piles[usize::from(shard)]
            .get_or_insert_with(|| limits.builder(expected_bytes / limits.shards * 3 / 2));
        let fits = limits.fits(pile, 1, bytes);
        if fits {
            record.encode(pile.record_count().into(), pile);
            self.shards.push(shard as u8);
        }
        fits
    }

    #[inline]
    pub(super) fn len(&self) -> usize {
        self.shards.len()
    }

    /// The piles that have records.
    pub(super) fn piles(&mut self) -> impl Iterator<Item = (ShardId, &mut BatchBuilder)> {
        let piles = (0..).zip(&mut self.piles);
        piles.filter_map(|(shard, pile)| {
            Some((ShardId(shard), pile.as_mut().filter(|it| !it.is_empty())?))
        })
    }

    /// The records in the order of `push`.
    pub(super) fn records(&self) -> impl Iterator<Item = (ShardId, Record<'_>)> {
        let mut piles = Vec::from_iter(
            self.piles
                .iter()
                .map(|it| it.as_ref().map(BatchBuilder::records)),
        );
        self.shards.iter().map(move |&shard| {
            let record = piles[usize::from(shard)]
                .as_mut()
                .and_then(|it| it.next()?.ok());
            (ShardId(shard.into()), record.expect("a builder wrote it"))
        })
    }

    /// Removes all records, and returns the shard of each. The piles keep their memory.
    pub(super) fn clear(&mut self) -> Vec<u8> {
        self.piles().for_each(|(_, pile)| pile.clear());
        let next = Vec::with_capacity(self.shards.len());
        std::mem::replace(&mut self.shards, next)
    }
}
