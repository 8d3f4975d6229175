//! Merges the records of several origins into one state. The application resolves conflicts.
//!
//! In a mesh every node accepts writes into its own logs, and is called their *origin*. Each log is
//! ordered, but there is no order across origins. A [`Merge`] takes batches as they arrive and
//! passes each record to the application's [`Resolver`] once, in its origin's order. It keeps one
//! position per origin and shard.
//!
//! A resolver converges if its result does not depend on how the origins interleave. Nodes that
//! have seen the same records then have the same state. The engine resolves nothing by itself.
//! [`Counters`], [`Registers`] and [`Sets`] are resolvers that converge.

use super::records::RecordBatch;
use millrace_wire::record::Record;
use millrace_wire::types::{Offset, OriginId, ShardId};
use std::collections::BTreeMap;

/// Where a record comes from. It identifies the record permanently.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Source {
    /// The origin that first accepted the record.
    pub origin: OriginId,
    /// The shard that the record was appended to.
    pub shard: ShardId,
    /// The record's offset in that origin's log of that shard.
    pub offset: Offset,
}

/// Application state built from the records of several origins.
///
/// To converge, the state must depend only on the set of records applied. Records of one origin
/// arrive in order; records of different origins must commute. A resolver need not be idempotent: a
/// [`Merge`] never delivers a record twice.
pub trait Resolver {
    /// Takes in one record.
    fn apply(&mut self, source: Source, record: &Record<'_>);
}

/// The error for a gap: a batch starts after the next offset expected from its origin.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Missing {
    /// The next record that is wanted.
    pub wanted: Source,
    /// The first record of the batch.
    pub found: Offset,
}

/// Feeds a resolver from any number of origins.
#[derive(Clone, Debug, Default)]
pub struct Merge<R> {
    resolver: R,
    next: BTreeMap<(OriginId, ShardId), Offset>,
}

impl<R: Resolver> Merge<R> {
    /// Begins with a state in which nothing was seen.
    pub fn new(resolver: R) -> Merge<R> {
        Merge {
            resolver,
            next: BTreeMap::new(),
        }
    }

    /// The resolver, which holds the merged state.
    pub fn state(&self) -> &R {
        &self.resolver
    }

    /// The next offset to read in an origin's log of a shard.
    pub fn next(&self, origin: OriginId, shard: ShardId) -> Offset {
        self.next.get(&(origin, shard)).copied().unwrap_or_default()
    }

    /// Marks the records of an origin and shard below `next` as seen. Use it if the saved state
    /// includes them, or if the log starts at `next`.
    pub fn start_at(&mut self, origin: OriginId, shard: ShardId, next: Offset) {
        self.next.insert((origin, shard), next);
    }

    /// Applies a batch of an origin. Skips records seen before. Also skips label updates, which are
    /// not separate records.
    pub fn take(&mut self, origin: OriginId, batch: &RecordBatch) -> Result<(), Missing> {
        let records = batch.records().map(|(offset, record)| {
            let shard = batch.shard;
            let source = Source {
                origin,
                shard,
                offset,
            };
            (source, record)
        });
        self.take_each(records, !batch.is_update())
    }

    /// Applies records of any origins. Records of the same origin and shard must be in order.
    pub fn take_records<'a>(
        &mut self,
        records: impl IntoIterator<Item = (Source, Record<'a>)>,
    ) -> Result<(), Missing> {
        self.take_each(records, true)
    }

    fn take_each<'a>(
        &mut self,
        records: impl IntoIterator<Item = (Source, Record<'a>)>,
        apply: bool,
    ) -> Result<(), Missing> {
        for (source, record) in records {
            let next = self.next.entry((source.origin, source.shard)).or_default();
            if source.offset < *next {
                continue;
            }
            if source.offset > *next {
                let offset = *next;
                return Err(Missing {
                    wanted: Source { offset, ..source },
                    found: source.offset,
                });
            }
            *next = Offset(next.0 + 1);
            if apply {
                self.resolver.apply(source, &record);
            }
        }
        Ok(())
    }
}

/// One counter per key: each record adds a number. Sums commute.
#[derive(Clone, Debug)]
pub struct Counters {
    amount: fn(&Record<'_>) -> Option<i64>,
    sums: BTreeMap<Vec<u8>, i128>,
}

impl Counters {
    /// `amount` extracts a record's number. The record is skipped if it returns none.
    pub fn new(amount: fn(&Record<'_>) -> Option<i64>) -> Counters {
        Counters {
            amount,
            sums: BTreeMap::new(),
        }
    }

    /// The sum of a key; 0 if it has none.
    pub fn sum(&self, key: &[u8]) -> i128 {
        self.sums.get(key).copied().unwrap_or_default()
    }

    /// Every key that has a sum.
    pub fn sums(&self) -> &BTreeMap<Vec<u8>, i128> {
        &self.sums
    }
}

impl Resolver for Counters {
    fn apply(&mut self, _: Source, record: &Record<'_>) {
        if let Some(amount) = (self.amount)(record) {
            // The `i128` sum cannot overflow, even with 2^64 records of the largest amount.
            *self.sums.entry(record.key.to_vec()).or_default() += i128::from(amount);
        }
    }
}

/// Orders writes by record time, then origin, then log position. Every node knows this total order,
/// so the same write wins everywhere.
type Stamp = (u64, OriginId, ShardId, Offset);

fn stamp(source: Source, record: &Record<'_>) -> Stamp {
    (record.timestamp, source.origin, source.shard, source.offset)
}

/// One register per key; the last writer wins, by (record time, origin).
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Registers {
    values: BTreeMap<Vec<u8>, (Stamp, Vec<u8>)>,
}

impl Registers {
    /// The value of a key.
    pub fn value(&self, key: &[u8]) -> Option<&[u8]> {
        self.values.get(key).map(|(_, value)| &value[..])
    }
}

impl Resolver for Registers {
    fn apply(&mut self, source: Source, record: &Record<'_>) {
        let stamp = stamp(source, record);
        let wins = |(before, _): &(Stamp, Vec<u8>)| *before < stamp;
        if self.values.get(record.key).is_none_or(wins) {
            let value = (stamp, record.value.to_vec());
            self.values.insert(record.key.to_vec(), value);
        }
    }
}

/// What a record does to a set.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Change {
    /// Adds the record's value to the set.
    Add,
    /// Removes the record's value from the set.
    Remove,
}

/// One set per key. For each element the last change wins, by (record time, origin).
#[derive(Clone, Debug)]
pub struct Sets {
    change: fn(&Record<'_>) -> Option<Change>,
    elements: BTreeMap<(Vec<u8>, Vec<u8>), (Stamp, Change)>,
}

impl Sets {
    /// `change` extracts a record's change. The record is skipped if it returns none.
    pub fn new(change: fn(&Record<'_>) -> Option<Change>) -> Sets {
        Sets {
            change,
            elements: BTreeMap::new(),
        }
    }

    /// The members of the set of a key, in order.
    pub fn members<'a>(&'a self, key: &[u8]) -> impl Iterator<Item = &'a [u8]> {
        let from = (key.to_vec(), Vec::new());
        let of_key = from.0.clone();
        let elements = self.elements.range(from..);
        let elements = elements.take_while(move |((key, _), _)| *key == of_key);
        let elements = elements.filter(|(_, (_, change))| *change == Change::Add);
        elements.map(|((_, element), _)| &element[..])
    }
}

impl Resolver for Sets {
    fn apply(&mut self, source: Source, record: &Record<'_>) {
        let Some(change) = (self.change)(record) else {
            return;
        };
        let stamp = stamp(source, record);
        let element = (record.key.to_vec(), record.value.to_vec());
        let wins = |(before, _): &(Stamp, Change)| *before < stamp;
        if self.elements.get(&element).is_none_or(wins) {
            self.elements.insert(element, (stamp, change));
        }
    }
}

#[cfg(test)]
#[path = "merge_tests.rs"]
mod tests;
