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

use super::reading::records::RecordBatch;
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
type MergeKey = (u64, OriginId, ShardId, Offset);

fn stamp(source: Source, record: &Record<'_>) -> MergeKey {
    (record.timestamp, source.origin, source.shard, source.offset)
}

/// One register per key; the last writer wins, by (record time, origin).
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Registers {
    values: BTreeMap<Vec<u8>, (MergeKey, Vec<u8>)>,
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
        let wins = |(before, _): &(MergeKey, Vec<u8>)| *before < stamp;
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
    elements: BTreeMap<(Vec<u8>, Vec<u8>), (MergeKey, Change)>,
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
        let wins = |(before, _): &(MergeKey, Change)| *before < stamp;
        if self.elements.get(&element).is_none_or(wins) {
            self.elements.insert(element, (stamp, change));
        }
    }
}

#[cfg(test)]
mod tests {
    //! Resolvers converge however the origins interleave, and see each record once.

    use super::*;
    use proptest::prelude::*;

    /// What one origin wrote, in order: (key, record time, value).
    type Written = Vec<(u8, u64, i8)>;

    fn source(origin: usize, offset: usize) -> Source {
        Source {
            origin: OriginId(origin as u32 + 1),
            shard: ShardId(0),
            offset: Offset(offset as u64),
        }
    }

    fn amount(record: &Record<'_>) -> Option<i64> {
        std::str::from_utf8(record.value).ok()?.parse().ok()
    }

    fn change(record: &Record<'_>) -> Option<Change> {
        let add = amount(record)? % 2 == 0;
        Some(if add { Change::Add } else { Change::Remove })
    }

    #[derive(Clone, Debug)]
    struct All(Counters, Registers, Sets);

    impl Resolver for All {
        fn apply(&mut self, source: Source, record: &Record<'_>) {
            self.0.apply(source, record);
            self.1.apply(source, record);
            let value = &record.value[..1];
            let whole = Record::new(record.timestamp, record.value).with_key(record.key);
            if change(&whole).is_some() {
                let element = Record::new(record.timestamp, value).with_key(record.key);
                // The value, read as a number, decides between add and remove. The set element is
                // the value's first character.
                let mut one = Sets::new(if change(&whole) == Some(Change::Add) {
                    |_| Some(Change::Add)
                } else {
                    |_| Some(Change::Remove)
                });
                std::mem::swap(&mut one.elements, &mut self.2.elements);
                one.apply(source, &element);
                std::mem::swap(&mut one.elements, &mut self.2.elements);
            }
        }
    }

    fn merge() -> Merge<All> {
        let (counters, sets) = (Counters::new(amount), Sets::new(change));
        Merge::new(All(counters, Registers::default(), sets))
    }

    /// Applies the records in the order given by `picks`, then the rest. Some are applied twice.
    fn run(origins: &[Written], picks: &[(usize, bool)]) -> Merge<All> {
        let mut merge = merge();
        let mut at = vec![0; origins.len()];
        let rest =
            (0..origins.len()).flat_map(|origin| vec![(origin, false); origins[origin].len()]);
        for (origin, again) in picks.iter().copied().chain(rest) {
            let origin = origin % origins.len();
            let Some((key, time, value)) = origins[origin].get(at[origin]) else {
                continue;
            };
            let (key, value) = ([*key], value.to_string());
            let record = Record::new(*time, value.as_bytes()).with_key(&key);
            for _ in 0..=usize::from(again) {
                let taken = merge.take_records([(source(origin, at[origin]), record)]);
                assert_eq!(taken, Ok(()));
            }
            at[origin] += 1;
        }
        merge
    }

    fn shown(merge: &Merge<All>) -> String {
        format!(
            "{:?} {:?} {:?}",
            merge.resolver.0.sums, merge.resolver.1, merge.resolver.2.elements
        )
    }

    fn written() -> impl Strategy<Value = Written> {
        // Few keys and times, so that writes conflict.
        proptest::collection::vec((0..3_u8, 0..4_u64, any::<i8>()), 0..20)
    }

    proptest! {
        #![proptest_config(ProptestConfig {
            failure_persistence: None,
            ..ProptestConfig::default()
        })]

        /// Counters, last-writer-wins registers and sets reach the same state however the origins
        /// interleave. The position reached in each origin is the same too. No order across origins
        /// is needed or provided.
        #[test]
        fn state_does_not_depend_on_how_origins_interleave(
            origins in proptest::collection::vec(written(), 1..4),
            one in proptest::collection::vec((0..4_usize, any::<bool>()), 0..80),
            other in proptest::collection::vec((0..4_usize, any::<bool>()), 0..80),
        ) {
            let (one, other) = (run(&origins, &one), run(&origins, &other));
            prop_assert_eq!(shown(&one), shown(&other));
            prop_assert_eq!(&one.next, &other.next);
            // Each amount is counted once, even if its record was passed in twice.
            for key in 0..3_u8 {
                let all = origins.iter().flatten().filter(|(of, _, _)| *of == key);
                let sum: i128 = all.map(|(_, _, value)| i128::from(*value)).sum();
                prop_assert_eq!(one.state().0.sum(&[key]), sum);
            }
        }
    }

    /// In a register the later time wins. On a tie, the higher origin wins.
    #[test]
    fn the_last_writer_wins_by_time_then_origin() {
        let mut merge = Merge::new(Registers::default());
        let write = |time, value| Record::new(time, value).with_key(b"k");
        let steps = [
            (source(1, 0), write(5, &b"a"[..]), &b"a"[..]),
            (source(0, 0), write(4, b"late"), b"a"),
            (source(0, 1), write(5, b"lower origin"), b"a"),
            (source(2, 0), write(5, b"higher origin"), b"higher origin"),
            (source(0, 2), write(6, b"later"), b"later"),
        ];
        for (source, record, winner) in steps {
            merge.take_records([(source, record)]).unwrap();
            assert_eq!(merge.state().value(b"k"), Some(winner));
        }
        assert_eq!(merge.next(OriginId(1), ShardId(0)), Offset(3));
    }

    #[test]
    fn members_of_a_set_are_what_was_added_last() {
        fn by_label(record: &Record<'_>) -> Option<Change> {
            match record.timestamp % 2 {
                0 => Some(Change::Add),
                _ => Some(Change::Remove),
            }
        }
        let mut merge = Merge::new(Sets::new(by_label));
        for (offset, (time, value)) in [(2, "x"), (4, "y"), (5, "x"), (6, "z")].iter().enumerate() {
            let record = Record::new(*time, value.as_bytes()).with_key(b"k");
            merge.take_records([(source(0, offset), record)]).unwrap();
        }
        let members: Vec<&[u8]> = merge.state().members(b"k").collect();
        assert_eq!(members, [b"y", b"z"]);
        assert_eq!(merge.state().members(b"j").count(), 0);
    }

    /// A gap in an origin's log is reported, never skipped.
    #[test]
    fn missing_records_are_told() {
        let mut merge = Merge::new(Registers::default());
        let record = Record::new(1, b"v").with_key(b"k");
        let missing = Missing {
            wanted: source(0, 0),
            found: Offset(1),
        };
        assert_eq!(merge.take_records([(source(0, 1), record)]), Err(missing));
        assert_eq!(merge.state().value(b"k"), None);
        merge.start_at(OriginId(1), ShardId(0), Offset(1));
        assert_eq!(merge.take_records([(source(0, 1), record)]), Ok(()));
    }
}
