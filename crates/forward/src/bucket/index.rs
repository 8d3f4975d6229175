//! The index of a bucket: it maps an entry and a time to a position in the log.
//!
//! The index is a cache on disk. If it is missing or damaged, `bucket.rs` rebuilds it from the log.
//! The ring positions then come from the ring files, and gaps and starts from `marks.rs`. The
//! counters are lost. One thread writes (`indexer.rs`). Never keep a transaction open while waiting
//! for the network or a log: the file would grow.
//!
//! | table | key | value |
//! |---|---|---|
//! | `records` | entry, time, shard, offset | 0 record, 1 update |
//! | `runs` | entry, first time | last time, and the shard and offset of its record; see [`Run`] |
//! | `sizes` | entry | records, and the bytes of their values; see [`Size`] |
//! | `logs` | shard | next offset to read |
//! | `epochs` | shard | epoch of the last record read |
//! | `rings` | task, entry | totals and counters, each a u64, big-endian; see also `rings::FREED` |
//! | `gaps` | task, entry, shard, first offset | end offset: still to be queued again |
//! | `ticks` | shard, offset | append time (tick) of that record's batch, one row a second |
//! | `marks` | | a copy of `tasks.json` |
//! | `tasks` | task | when it was first configured; only releases before 0.3 wrote it |

use super::pages::Pages;
use super::tally::RingState;
use crate::rules::ring::Operation;
use millrace_wire::types::Epoch;
use redb::{Database, Durability, ReadOnlyTable, ReadableDatabase, ReadableTable, TableDefinition};
use std::collections::BTreeMap;
use std::io;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::Path;
use std::sync::Arc;

const RECORDS: TableDefinition<(&str, u64, u16, u64), u8> = TableDefinition::new("records");
const RUNS: TableDefinition<(&str, u64), (u64, u16, u64)> = TableDefinition::new("runs");
const SIZES: TableDefinition<&str, (u64, u64)> = TableDefinition::new("sizes");
const LOGS: TableDefinition<u16, u64> = TableDefinition::new("logs");
const EPOCHS: TableDefinition<u16, u32> = TableDefinition::new("epochs");
const RINGS: TableDefinition<(&str, &str), &[u8]> = TableDefinition::new("rings");
const GAPS: TableDefinition<(&str, &str, u16, u64), u64> = TableDefinition::new("gaps");
const TICKS: TableDefinition<(u16, u64), u64> = TableDefinition::new("ticks");
const MARKS: TableDefinition<(), &[u8]> = TableDefinition::new("marks");
const TASKS: TableDefinition<&str, u64> = TableDefinition::new("tasks");

/// Memory for pages of the file.
const CACHE_BYTES: usize = 16 << 20;

/// A result with redb's error, which is boxed because it is large.
pub(super) type Result<T> = std::result::Result<T, Box<redb::Error>>;

fn boxed<E: Into<redb::Error>>(error: E) -> Box<redb::Error> {
    Box::new(error.into())
}

fn damaged() -> Box<redb::Error> {
    boxed(redb::Error::Corrupted("the file is damaged".to_owned()))
}

/// Where a record is.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct RecordPosition {
    /// The shard whose log has the record.
    pub shard: u16,
    /// The offset there.
    pub offset: u64,
}

/// A record of an entry, or an update of its labels.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Row {
    /// Time of the record in its entry, microseconds since the Unix epoch.
    pub time: u64,
    /// Where the record or the update is.
    pub place: RecordPosition,
    /// Whether the row is a record or an update.
    pub operation: Operation,
}

/// The end of a range of times that are all taken; see `times.rs`.
#[derive(Clone, Copy, Debug)]
pub(super) struct Run {
    pub(super) last: u64,
    /// Where the record with that time is.
    pub(super) place: RecordPosition,
}

/// Runs by entry and first time.
pub(super) type Runs = BTreeMap<(Arc<str>, u64), Run>;

/// A log range whose references are in no ring. They are queued once a ring has room.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Gap {
    pub(super) task: Arc<str>,
    pub(super) entry: Arc<str>,
    pub(super) first: RecordPosition,
    /// One past the last offset.
    pub(super) end: u64,
}

/// The records of an entry that have rows, and the bytes of their values. A deleted row counts as
/// a record of the average size. Records that a release before 0.3 indexed are missing.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Size {
    pub(super) records: u64,
    pub(super) bytes: u64,
}

impl Size {
    /// The bytes of so many records of the average size.
    pub(super) fn bytes_of(self, records: u64) -> u64 {
        let bytes = u128::from(self.bytes) * u128::from(records);
        bytes.checked_div(self.records.into()).unwrap_or(0) as u64
    }
}

/// What one commit changes.
#[derive(Debug, Default)]
pub(super) struct Changes {
    pub(super) rows: Vec<(Arc<str>, Row)>,
    /// What `rows` add to each entry.
    pub(super) sizes: BTreeMap<Arc<str>, Size>,
    /// Rows to delete, because retention trimmed their records.
    pub(super) trimmed: Vec<(Arc<str>, Row)>,
    pub(super) runs: Runs,
    /// Runs that end below these offsets are of no use any more.
    pub(super) runs_from: BTreeMap<u16, u64>,
    pub(super) logs: BTreeMap<u16, u64>,
    pub(super) epochs: BTreeMap<u16, Epoch>,
    pub(super) ticks: Vec<(RecordPosition, u64)>,
    /// Ticks below these offsets are of no use any more.
    pub(super) ticks_from: BTreeMap<u16, u64>,
    pub(super) rings: Vec<(Arc<str>, Arc<str>, Option<RingState>)>,
    pub(super) gaps: Vec<Gap>,
    pub(super) closed: Vec<Gap>,
    pub(super) marks: Option<Vec<u8>>,
}

impl Changes {
    pub(super) fn is_empty(&self) -> bool {
        self.rows.is_empty()
            && self.trimmed.is_empty()
            && self.runs_from.is_empty()
            && self.ticks.is_empty()
            && self.ticks_from.is_empty()
    }
}

/// The index, open.
#[derive(Debug)]
pub(super) struct Index {
    database: Database,
    pages: Pages,
}

impl Index {
    /// Opens the index, or creates an empty one. Unless it was closed by [`Index::close`], this
    /// reads the whole file, so corruption causes an error now instead of a wrong result later.
    pub(super) fn open(path: &Path) -> Result<Index> {
        let (pages, is_clean) = Pages::open(path).map_err(boxed)?;
        if !is_clean && path.metadata().is_ok_and(|found| found.len() > 0) {
            tracing::info!("the index of the bucket was not closed cleanly, and is checked");
        }
        let open = || {
            let mut builder = Database::builder();
            builder.set_cache_size(CACHE_BYTES);
            builder.set_check_integrity_on_open(!is_clean);
            let database = builder.create_with_backend(pages.clone()).map_err(boxed)?;
            let pages = pages.clone();
            let index = Index { database, pages };
            // Readers need the tables to be there.
            if !index.is_old()? {
                index.commit(&Changes::default(), true)?;
            }
            Ok(index)
        };
        match catch_unwind(AssertUnwindSafe(open)) {
            Ok(opened) if !pages.is_damaged() => opened,
            _ => Err(damaged()),
        }
    }

    /// Whether a version before 0.5 wrote the index. It is then only good for `upgrade.rs`.
    pub(super) fn is_old(&self) -> Result<bool> {
        let transaction = self.database.begin_read().map_err(boxed)?;
        let lacks = |error| matches!(error, Some(redb::TableError::TableDoesNotExist(_)));
        let lacks_runs = lacks(transaction.open_table(RUNS).err());
        Ok(lacks_runs && !lacks(transaction.open_table(RECORDS).err()))
    }

    /// Fails once any thread has read a damaged page.
    pub(super) fn check(&self) -> Result<()> {
        if self.pages.is_damaged() {
            return Err(damaged());
        }
        Ok(())
    }

    /// Durably renames the file.
    pub(super) fn rename(&self, to: &Path) -> io::Result<()> {
        self.pages.rename(to)
    }

    /// Closes the index so that the next start need not check it.
    pub(super) fn close(self) -> Result<()> {
        self.check()?;
        self.database.close().map_err(boxed)?;
        self.pages.save_sums().map_err(boxed)
    }

    /// Commits changes atomically. Without `durable`, a crash rolls back to the last durable
    /// commit.
    pub(super) fn commit(&self, changes: &Changes, durable: bool) -> Result<()> {
        let mut transaction = self.database.begin_write().map_err(boxed)?;
        let durability = if durable {
            Durability::Immediate
        } else {
            Durability::None
        };
        transaction.set_durability(durability).map_err(boxed)?;
        write(&transaction, changes)?;
        transaction.commit().map_err(boxed)
    }

    /// A snapshot of the committed state. Drop it before blocking.
    pub(super) fn snapshot(&self) -> Result<Snapshot> {
        let transaction = self.database.begin_read().map_err(boxed)?;
        let records = transaction.open_table(RECORDS).map_err(boxed)?;
        let runs = transaction.open_table(RUNS).map_err(boxed)?;
        Ok(Snapshot { records, runs })
    }

    pub(super) fn size(&self, entry: &str) -> Result<Size> {
        let transaction = self.database.begin_read().map_err(boxed)?;
        size(&transaction.open_table(SIZES).map_err(boxed)?, entry)
    }

    /// The copy of `tasks.json`.
    pub(super) fn marks(&self) -> Result<Option<Vec<u8>>> {
        let transaction = self.database.begin_read().map_err(boxed)?;
        let table = match transaction.open_table(MARKS) {
            Err(redb::TableError::TableDoesNotExist(_)) => return Ok(None),
            table => table.map_err(boxed)?,
        };
        let marks = table.get(()).map_err(boxed)?;
        Ok(marks.map(|marks| marks.value().to_vec()))
    }

    /// When a task was first configured, if a release before 0.3 noted that.
    pub(super) fn since(&self, task: &str) -> Result<Option<u64>> {
        let transaction = self.database.begin_read().map_err(boxed)?;
        let table = match transaction.open_table(TASKS) {
            Err(redb::TableError::TableDoesNotExist(_)) => return Ok(None),
            table => table.map_err(boxed)?,
        };
        Ok(table.get(task).map_err(boxed)?.map(|since| since.value()))
    }

    /// The next offset to read of each log.
    pub(super) fn logs(&self) -> Result<BTreeMap<u16, u64>> {
        let transaction = self.database.begin_read().map_err(boxed)?;
        let table = transaction.open_table(LOGS).map_err(boxed)?;
        let rows = table.iter().map_err(boxed)?;
        rows.map(|row| {
            let (shard, next) = row.map_err(boxed)?;
            Ok((shard.value(), next.value()))
        })
        .collect()
    }

    /// The epoch of the last record read from a log; 0 if it is not known.
    pub(super) fn epoch(&self, shard: u16) -> Result<Epoch> {
        let transaction = self.database.begin_read().map_err(boxed)?;
        let table = transaction.open_table(EPOCHS).map_err(boxed)?;
        let known = table.get(shard).map_err(boxed)?;
        Ok(Epoch(known.map_or(0, |epoch| epoch.value())))
    }

    /// The state of every ring, by task and entry.
    pub(super) fn rings(&self) -> Result<Vec<(String, String, RingState)>> {
        let transaction = self.database.begin_read().map_err(boxed)?;
        let table = transaction.open_table(RINGS).map_err(boxed)?;
        let rows = table.iter().map_err(boxed)?;
        rows.map(|row| {
            let (key, state) = row.map_err(boxed)?;
            let (task, entry) = key.value();
            let state = RingState::from_bytes(state.value());
            Ok((task.to_owned(), entry.to_owned(), state))
        })
        .collect()
    }

    /// What is still to be queued again, sorted by task and entry.
    pub(super) fn gaps(&self) -> Result<Vec<Gap>> {
        let transaction = self.database.begin_read().map_err(boxed)?;
        let table = transaction.open_table(GAPS).map_err(boxed)?;
        let rows = table.iter().map_err(boxed)?;
        rows.map(|row| {
            let (key, end) = row.map_err(boxed)?;
            let (task, entry, shard, offset) = key.value();
            Ok(Gap {
                task: task.into(),
                entry: entry.into(),
                first: RecordPosition { shard, offset },
                end: end.value(),
            })
        })
        .collect()
    }

    /// An offset appended at or before `tick`, and less than a second before it.
    pub(super) fn offset_at(&self, shard: u16, tick: u64) -> Result<u64> {
        let transaction = self.database.begin_read().map_err(boxed)?;
        let table = transaction.open_table(TICKS).map_err(boxed)?;
        let rows = table.range((shard, 0)..=(shard, u64::MAX));
        let mut before = 0;
        for row in rows.map_err(boxed)? {
            let (key, noted) = row.map_err(boxed)?;
            if noted.value() > tick {
                break;
            }
            before = key.value().1;
        }
        Ok(before)
    }

    /// The tick that was noted last at or before a place, with its offset; none if there is none.
    pub(super) fn tick(&self, place: RecordPosition) -> Result<Option<(u64, u64)>> {
        let transaction = self.database.begin_read().map_err(boxed)?;
        let table = transaction.open_table(TICKS).map_err(boxed)?;
        let range = (place.shard, 0)..=(place.shard, place.offset);
        let mut rows = table.range(range).map_err(boxed)?;
        let last = rows.next_back().transpose().map_err(boxed)?;
        Ok(last.map(|(key, tick)| (key.value().1, tick.value())))
    }
}

fn size(table: &impl ReadableTable<&'static str, (u64, u64)>, entry: &str) -> Result<Size> {
    let found = table.get(entry).map_err(boxed)?;
    let (records, bytes) = found.map_or((0, 0), |found| found.value());
    Ok(Size { records, bytes })
}

fn write_sizes(transaction: &redb::WriteTransaction, changes: &Changes) -> Result<()> {
    let mut sizes = transaction.open_table(SIZES).map_err(boxed)?;
    for (entry, more) in &changes.sizes {
        let old = size(&sizes, entry)?;
        let new = (old.records + more.records, old.bytes + more.bytes);
        sizes.insert(&**entry, new).map_err(boxed)?;
    }
    for rows in changes.trimmed.chunk_by(|one, next| one.0 == next.0) {
        let entry = &*rows[0].0;
        let gone = rows.iter().filter(|it| it.1.operation == Operation::Write);
        let old = size(&sizes, entry)?;
        match old.records.saturating_sub(gone.count() as u64) {
            0 => sizes.remove(entry),
            left => sizes.insert(entry, (left, old.bytes_of(left))),
        }
        .map_err(boxed)?;
    }
    Ok(())
}

fn write_runs(transaction: &redb::WriteTransaction, changes: &Changes) -> Result<()> {
    let mut runs = transaction.open_table(RUNS).map_err(boxed)?;
    for ((entry, first), run) in &changes.runs {
        let end = (run.last, run.place.shard, run.place.offset);
        runs.insert((&**entry, *first), end).map_err(boxed)?;
    }
    if !changes.runs_from.is_empty() {
        let from = |shard| changes.runs_from.get(&shard).copied().unwrap_or(0);
        runs.retain(|_, (_, shard, offset)| offset >= from(shard))
            .map_err(boxed)?;
    }
    Ok(())
}

fn write(transaction: &redb::WriteTransaction, changes: &Changes) -> Result<()> {
    write_runs(transaction, changes)?;
    write_sizes(transaction, changes)?;
    let mut records = transaction.open_table(RECORDS).map_err(boxed)?;
    for (entry, row) in &changes.rows {
        let key = (&**entry, row.time, row.place.shard, row.place.offset);
        let operation = u8::from(row.operation == Operation::Update);
        records.insert(key, operation).map_err(boxed)?;
    }
    for (entry, row) in &changes.trimmed {
        let key = (&**entry, row.time, row.place.shard, row.place.offset);
        records.remove(key).map_err(boxed)?;
    }
    let mut logs = transaction.open_table(LOGS).map_err(boxed)?;
    for (shard, next) in &changes.logs {
        logs.insert(shard, next).map_err(boxed)?;
    }
    let mut epochs = transaction.open_table(EPOCHS).map_err(boxed)?;
    for (shard, epoch) in &changes.epochs {
        epochs.insert(shard, epoch.0).map_err(boxed)?;
    }
    let mut ticks = transaction.open_table(TICKS).map_err(boxed)?;
    for (place, tick) in &changes.ticks {
        let key = (place.shard, place.offset);
        ticks.insert(key, tick).map_err(boxed)?;
    }
    for (shard, from) in &changes.ticks_from {
        let old = (*shard, 0)..(*shard, *from);
        ticks.retain_in(old, |_, _| false).map_err(boxed)?;
    }
    let mut rings = transaction.open_table(RINGS).map_err(boxed)?;
    for (task, entry, state) in &changes.rings {
        let key = (&**task, &**entry);
        match state {
            Some(state) => rings.insert(key, &state.to_bytes()[..]).map_err(boxed)?,
            None => rings.remove(key).map_err(boxed)?,
        };
    }
    let mut marks = transaction.open_table(MARKS).map_err(boxed)?;
    if let Some(bytes) = &changes.marks {
        marks.insert((), &bytes[..]).map_err(boxed)?;
    }
    let mut gaps = transaction.open_table(GAPS).map_err(boxed)?;
    let key = |gap: &Gap| (gap.first.shard, gap.first.offset);
    for gap in &changes.closed {
        let (shard, offset) = key(gap);
        let key = (&*gap.task, &*gap.entry, shard, offset);
        gaps.remove(key).map_err(boxed)?;
    }
    for gap in &changes.gaps {
        let (shard, offset) = key(gap);
        let key = (&*gap.task, &*gap.entry, shard, offset);
        gaps.insert(key, gap.end).map_err(boxed)?;
    }
    Ok(())
}

/// The rows of all entries, as they were committed at one moment.
pub(super) struct Snapshot {
    records: ReadOnlyTable<(&'static str, u64, u16, u64), u8>,
    runs: ReadOnlyTable<(&'static str, u64), (u64, u16, u64)>,
}

impl Snapshot {
    /// The entry's last run that begins at or before `time`, with its first time.
    pub(super) fn run_before(&self, entry: &str, time: u64) -> Result<Option<(u64, Run)>> {
        let mut runs = self.runs.range((entry, 0)..=(entry, time)).map_err(boxed)?;
        let found = runs.next_back().transpose().map_err(boxed)?;
        Ok(found.map(|(key, end)| {
            let (last, shard, offset) = end.value();
            let place = RecordPosition { shard, offset };
            (key.value().1, Run { last, place })
        }))
    }

    /// Up to `most` rows of an entry with times in `from..=to`, sorted by time, then place.
    pub(super) fn rows(&self, entry: &str, from: u64, to: u64, most: usize) -> Result<Vec<Row>> {
        self.page(entry, None, from, to, most)
    }

    /// As `rows`, but continues after a previously read row.
    pub(super) fn page(
        &self,
        entry: &str,
        behind: Option<&Row>,
        from: u64,
        to: u64,
        most: usize,
    ) -> Result<Vec<Row>> {
        use std::ops::Bound::{Excluded, Included};
        let first = match behind {
            None => Included((entry, from, 0, 0)),
            Some(row) => Excluded((entry, row.time, row.place.shard, row.place.offset)),
        };
        let last = Included((entry, to, u16::MAX, u64::MAX));
        let rows = self.records.range((first, last)).map_err(boxed)?;
        rows.take(most)
            .map(|row| {
                let (key, operation) = row.map_err(boxed)?;
                let (_, time, shard, offset) = key.value();
                Ok(row_of(time, shard, offset, operation.value()))
            })
            .collect()
    }

    /// As `page`, but the last record comes with all its updates, even past `most` rows.
    pub(super) fn records(
        &self,
        entry: &str,
        behind: Option<&Row>,
        from: u64,
        to: u64,
        most: usize,
    ) -> Result<Vec<Row>> {
        let mut rows = self.page(entry, behind, from, to, most)?;
        if rows.len() == most
            && let Some(last) = rows.last().copied()
        {
            rows.extend(self.page(entry, Some(&last), last.time, last.time, usize::MAX)?);
        }
        Ok(rows)
    }

    /// The first and the last row of an entry.
    pub(super) fn ends(&self, entry: &str) -> Result<Option<(Row, Row)>> {
        let range = (entry, 0, 0, 0)..=(entry, u64::MAX, u16::MAX, u64::MAX);
        let mut rows = self.records.range(range).map_err(boxed)?;
        let Some(first) = rows.next().transpose().map_err(boxed)? else {
            return Ok(None);
        };
        let first = as_row(&first.0.value(), first.1.value());
        let last = rows.next_back().transpose().map_err(boxed)?;
        let last = last.map_or(first, |(key, operation)| {
            as_row(&key.value(), operation.value())
        });
        Ok(Some((first, last)))
    }

    /// A limited number of rows after the given row, across all entries. Starts at the first row if
    /// none is given.
    pub(super) fn after(
        &self,
        behind: Option<&(Arc<str>, Row)>,
        most: usize,
    ) -> Result<Vec<(Arc<str>, Row)>> {
        use std::ops::Bound::{Excluded, Unbounded};
        let rows = match behind {
            None => self.records.range(..),
            Some((entry, row)) => {
                let key = (&**entry, row.time, row.place.shard, row.place.offset);
                self.records.range((Excluded(key), Unbounded))
            }
        };
        let mut found: Vec<(Arc<str>, Row)> = Vec::new();
        for row in rows.map_err(boxed)?.take(most) {
            let (key, operation) = row.map_err(boxed)?;
            let key = key.value();
            let entry = match found.last() {
                Some((last, _)) if **last == *key.0 => last.clone(),
                _ => key.0.into(),
            };
            found.push((entry, as_row(&key, operation.value())));
        }
        Ok(found)
    }

    /// The next entry in name order. Pass "" for the first entry.
    pub(super) fn next_entry(&self, behind: &str) -> Result<Option<Arc<str>>> {
        use std::ops::Bound::{Excluded, Unbounded};
        let key = (behind, u64::MAX, u16::MAX, u64::MAX);
        let mut rows = self
            .records
            .range((Excluded(key), Unbounded))
            .map_err(boxed)?;
        let next = rows.next().transpose().map_err(boxed)?;
        Ok(next.map(|(key, _)| key.value().0.into()))
    }
}

fn as_row(key: &(&str, u64, u16, u64), operation: u8) -> Row {
    row_of(key.1, key.2, key.3, operation)
}

fn row_of(time: u64, shard: u16, offset: u64, operation: u8) -> Row {
    Row {
        time,
        place: RecordPosition { shard, offset },
        operation: if operation == 0 {
            Operation::Write
        } else {
            Operation::Update
        },
    }
}
