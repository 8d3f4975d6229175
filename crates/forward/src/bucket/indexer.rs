//! The only thread that writes the index and appends to the rings.
//!
//! The indexer collects records for up to 100 ms, applies each task's filter, commits the rows, and
//! then appends references to the rings. So a sender always finds the index row that a reference
//! points to.
//!
//! From time to time it durably commits each ring's positions together with the log offsets read,
//! so a crash leaves no gap between log and queue. After a crash it replays from those offsets,
//! which puts the same references into the same slots. `rules/ring.rs` says when a full ring needs
//! a durable commit first. Read `rebuild.rs` and `sweep.rs` next.

use super::files::{self, RingError};
use super::follow::{Again, News};
use super::history;
use super::index::{Changes, Gap, RecordPosition, Row, Snapshot};
use super::rebuild;
use super::records::{self, At, Labels, Records};
use super::rings::Rings;
use super::store::{LeftOut, Store, Trouble, lock};
use super::sweep::Sweep;
use super::times::{Claim, Times};
use crate::rules::names::entry_of;
use crate::rules::ring::{Operation, Reference};
use crate::rules::verdict::Loss;
use millrace_client::RecordBatch;
use millrace_wire::record::Record;
use millrace_wire::types::Epoch;
use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::sync::mpsc::{Receiver, RecvTimeoutError};
use std::time::{Duration, Instant};

/// How long records are collected for one commit. `GATHER_FULL` applies while a ring is full: every
/// commit is then durable, and frequent syncs would slow the writers down.
const GATHER: Duration = Duration::from_millis(100);
const GATHER_FULL: Duration = Duration::from_secs(1);
/// Rows of one commit, about.
const GATHER_ROWS: usize = 4_096;
/// Between two rounds of housekeeping, each of which may commit durably.
const KEEP: Duration = Duration::from_secs(5);
/// A durable commit writes many pages, which would wear out the flash memory of a quiet node. So it
/// waits until a crash would repeat this much work, or for `DURABLE` at most. Each record that is
/// read or sent counts as its bytes plus `RECORD_WORK`.
const DURABLE_WORK: u64 = 4 << 20;
const RECORD_WORK: u64 = 4 << 10;
const DURABLE: Duration = Duration::from_secs(300);
/// The index stores one append time (tick) of each shard per interval, in microseconds.
const TICK_US: u64 = 1_000_000;

/// New references of each ring, after the offset of the first one.
type Queued = BTreeMap<(usize, Arc<str>), (u64, Vec<Reference>)>;

pub(super) struct Indexer<'a> {
    pub(super) store: &'a Store,
    pub(super) records: Records,
    /// The next offset to read in each log. Below `queued_to`, the references are in the rings too.
    pub(super) next: BTreeMap<u16, u64>,
    queued_to: BTreeMap<u16, u64>,
    /// The epochs of the records just before `next` and `queued_to`.
    epochs: BTreeMap<u16, Epoch>,
    queued_epochs: BTreeMap<u16, Epoch>,
    changes: Changes,
    queued: Queued,
    times: Times,
    snapshot: Option<Snapshot>,
    /// When a tick was last noted, for each shard.
    ticks: BTreeMap<u16, u64>,
    /// Shards not yet read to the end that they had when the index was opened.
    unread: BTreeSet<u16>,
    /// The index is being made anew.
    rebuilds: bool,
    /// Tasks that had rings before the index was lost: `rebuild.rs` queues their records.
    pub(super) had_rings: Vec<bool>,
    stored_gaps: Vec<Gap>,
    stored_marks: Vec<u8>,
    /// The start of each task in the shard of the current batch.
    starts: Vec<u64>,
    kept_at: Instant,
    durable_at: Instant,
    /// Where a crash would continue in each log, unless nothing was read from it since.
    replay_from: BTreeMap<u16, u64>,
    /// The work of reading, ever, and all work as of the last durable commit.
    read_work: u64,
    durable_work: u64,
    is_dirty: bool,
    is_full: bool,
    sweep: Sweep,
}

/// Works until the store is closed or fails.
pub(super) fn run(store: &Store, news: &Receiver<News>) -> Result<(), Trouble> {
    let next = store.index(|index| index.logs())?;
    let rebuilds = store.rebuilds.load(Ordering::Acquire);
    let mut indexer = Indexer {
        store,
        records: store.base.records(),
        queued_to: next.clone(),
        next,
        epochs: BTreeMap::new(),
        queued_epochs: BTreeMap::new(),
        changes: Changes::default(),
        queued: Queued::new(),
        times: Times::default(),
        snapshot: None,
        ticks: BTreeMap::new(),
        unread: (0..store.shards).collect(),
        rebuilds,
        had_rings: if rebuilds {
            rebuild::had_rings(&store.base)?
        } else {
            Vec::new()
        },
        stored_gaps: store.index(|index| index.gaps())?,
        stored_marks: Vec::new(),
        starts: Vec::new(),
        kept_at: Instant::now(),
        durable_at: Instant::now(),
        replay_from: BTreeMap::new(),
        read_work: 0,
        durable_work: 0,
        is_dirty: true,
        is_full: false,
        sweep: Sweep::default(),
    };
    // Persist the changes from opening the rings before anything depends on them.
    indexer.commit_durably()?;
    while !store.is_closed() {
        indexer.gather(news)?;
        indexer.flush()?;
        if store.base.run.is_stopping.load(Ordering::Acquire) {
            indexer.commit_durably()?;
            return Err(Trouble::Stopped);
        }
        // Another thread may have read a damaged page.
        store.index(|_| Ok(()))?;
        indexer.sweep()?;
        if indexer.kept_at.elapsed() >= KEEP || !lock(&store.removed).is_empty() {
            indexer.keep()?;
        }
    }
    Err(Trouble::Closed)
}

impl Indexer<'_> {
    /// Collects incoming messages until the next commit is due.
    fn gather(&mut self, news: &Receiver<News>) -> Result<(), Trouble> {
        let hurry = &self.store.progress.hurry;
        let time = if self.is_full { GATHER_FULL } else { GATHER };
        let mut until = Instant::now() + time;
        let mut is_first = true;
        loop {
            let left = until.saturating_duration_since(Instant::now());
            // Wake often: another thread may set `hurry` at any moment.
            let left = left.min(Duration::from_millis(5));
            match news.recv_timeout(left) {
                Ok(news) => self.take_news(news)?,
                Err(RecvTimeoutError::Timeout) => {}
                Err(RecvTimeoutError::Disconnected) => return Err(Trouble::Closed),
            }
            if is_first && !self.changes.rows.is_empty() {
                (is_first, until) = (false, Instant::now() + time);
            }
            let is_hurried = !self.changes.rows.is_empty() && hurry.swap(false, Ordering::AcqRel);
            if is_hurried || self.changes.rows.len() >= GATHER_ROWS || Instant::now() >= until {
                return Ok(());
            }
        }
    }

    fn take_news(&mut self, news: News) -> Result<(), Trouble> {
        match news {
            News::Batch(batch) => self.take(&batch),
            News::Old(batch) => self.take_old(&batch),
            News::Passed(place) => self.flush().map(|()| self.store.progress.pass(place)),
            News::Reached(shard) => {
                self.flush()?;
                self.store.progress.reach(shard);
                let is_last = self.unread.remove(&shard) && self.unread.is_empty();
                if is_last && std::mem::take(&mut self.rebuilds) {
                    rebuild::finish(self)?;
                } else if is_last {
                    // The starts of new tasks are known now.
                    self.commit_durably()?;
                }
                Ok(())
            }
            News::Again(again, done) => {
                // The requesting thread may have ended.
                let _ = done.send(self.queue_again(&again)?);
                Ok(())
            }
            News::Forgotten(task, entry, references) => {
                self.queue_forgotten(task, entry, references)
            }
            News::Damaged(task, entry) => {
                self.flush()?;
                self.renew(task, &entry)
            }
            News::Truncated(places) => {
                let mut marks = lock(&self.store.marks);
                marks.truncate(&places);
                marks.save()?;
                let RecordPosition { shard, offset } = places[0];
                Err(Trouble::Stale(format!(
                    "shard {shard} lacks indexed records from offset {offset} on"
                )))
            }
            News::Failed(trouble) => Err(trouble),
        }
    }

    /// Recreates a damaged ring and marks its references for requeuing.
    fn renew(&mut self, task: usize, entry: &Arc<str>) -> Result<(), Trouble> {
        let from = lock(&self.store.rings[task]).renew(entry)?;
        let end = self.next_of(self.store.shard_of(entry));
        self.store.open_gap(task, entry, from, end);
        // Commit before newer references overwrite slots that the index still counts as pending.
        self.commit_durably()
    }

    /// Runs an operation on a ring. If the ring is damaged, recreates it and retries.
    fn with_ring<T>(
        &mut self,
        task: usize,
        entry: &Arc<str>,
        work: impl Fn(&mut Rings) -> files::Result<T>,
    ) -> Result<T, Trouble> {
        let done = work(&mut lock(&self.store.rings[task]));
        match done {
            Err(RingError::Damaged(_)) => {
                self.renew(task, entry)?;
                Ok(work(&mut lock(&self.store.rings[task]))?)
            }
            other => Ok(other?),
        }
    }

    pub(super) fn next_of(&self, shard: u16) -> u64 {
        self.next.get(&shard).copied().unwrap_or(0)
    }

    fn take(&mut self, batch: &RecordBatch) -> Result<(), Trouble> {
        let shard = batch.shard.0;
        if batch.is_update() {
            // Flush first, so that a lookup finds the record being updated.
            self.flush()?;
        }
        let offset = batch.first().0;
        let first = RecordPosition { shard, offset };
        let noted = self.ticks.entry(shard).or_default();
        if batch.tick.0 >= *noted + TICK_US {
            *noted = batch.tick.0;
            self.changes.ticks.push((first, batch.tick.0));
        }
        self.replay_from.entry(shard).or_insert(offset);
        lock(&self.store.marks).lower_starts(first, batch.epoch);
        let tasks = 0..self.store.base.tasks.len();
        self.starts = tasks.map(|task| self.store.start(task, shard)).collect();
        let (old_end, start) = (
            lock(&self.store.old_ends).of(shard),
            self.sweep.start(shard),
        );
        for (offset, record) in batch.records() {
            self.read_work += RECORD_WORK + record.value.len() as u64;
            let offset = offset.0;
            let entry = entry_of(record.key, shard, self.store.spread);
            let entry = self.times.shared(&entry);
            let place = RecordPosition { shard, offset };
            let claim = Claim {
                entry: &entry,
                time: record.timestamp,
                place,
                old_end,
            };
            if batch.is_update() {
                // The HTTP API shows only the times that records have in their entry.
                let time = if batch.is_of_bucket_api() {
                    claim.time
                } else {
                    self.time_in_entry(claim)?
                };
                self.take_update(entry, time, place, &record)?;
                continue;
            }
            let (time, or_else) = if batch.is_of_bucket_api() {
                let time = self.with_times(|times, index| times.take_exact(index, claim, start))?;
                (time, LeftOut::Taken)
            } else {
                let time = self.with_times(|times, index| times.take_next(index, claim))?;
                (time, LeftOut::NoTime)
            };
            match time {
                Some(time) => self.take_record(entry, time, place, &record)?,
                None => self.store.base.leave_out(or_else, 1),
            }
        }
        self.next.insert(shard, batch.end().0);
        self.epochs.insert(shard, batch.epoch);
        if batch.is_update() {
            self.flush()?;
        }
        Ok(())
    }

    /// Makes the rows of a release before 0.5, so that no other record takes their times.
    fn take_old(&mut self, batch: &RecordBatch) -> Result<(), Trouble> {
        let shard = batch.shard.0;
        for (offset, record) in batch.records() {
            let entry = entry_of(record.key, shard, self.store.spread);
            if batch.is_update() || entry.as_bytes() != record.key {
                continue;
            }
            self.read_work += RECORD_WORK;
            let (entry, offset) = (self.times.shared(&entry), offset.0);
            let place = RecordPosition { shard, offset };
            let claim = Claim {
                entry: &entry,
                time: record.timestamp,
                place,
                old_end: 0,
            };
            if let Some(time) = self.with_times(|times, index| times.take_exact(index, claim, 0))? {
                let row = Row {
                    time,
                    place,
                    operation: Operation::Write,
                };
                self.changes.rows.push((entry, row));
            }
        }
        Ok(())
    }

    fn snapshot(&mut self) -> Result<&Snapshot, Trouble> {
        if self.snapshot.is_none() {
            self.snapshot = Some(self.store.index(|index| index.snapshot())?);
        }
        Ok(self.snapshot.as_ref().expect("made above"))
    }

    fn with_times<T>(
        &mut self,
        work: impl FnOnce(&mut Times, &Snapshot) -> super::index::Result<T>,
    ) -> Result<T, Trouble> {
        self.snapshot()?;
        let snapshot = self.snapshot.as_ref().expect("made above");
        Ok(work(&mut self.times, snapshot)?)
    }

    /// The time in the entry of the first record that was appended with the time of this update.
    /// Without such a record, the update's time is taken as a time in the entry.
    fn time_in_entry(&mut self, update: Claim<'_>) -> Result<u64, Trouble> {
        for time in update.time..=u64::MAX {
            let mut rows = self
                .snapshot()?
                .rows(update.entry, time, time, usize::MAX)?;
            rows.retain(|row| row.operation == Operation::Write && row.place < update.place);
            match self.records.read(update.entry, &rows)? {
                At::There(found) if found.own_time == update.time => return Ok(time),
                At::There(_) => {}
                At::Later => return Err(Trouble::Later),
                At::Trimmed | At::Other => break,
            }
        }
        Ok(update.time)
    }

    fn take_record(
        &mut self,
        entry: Arc<str>,
        time: u64,
        place: RecordPosition,
        record: &Record<'_>,
    ) -> Result<(), Trouble> {
        let row = Row {
            time,
            place,
            operation: Operation::Write,
        };
        self.offer(&entry, row, &records::labels_of(record), &[])?;
        let size = self.changes.sizes.entry(entry.clone()).or_default();
        size.records += 1;
        size.bytes += record.value.len() as u64;
        self.changes.rows.push((entry, row));
        Ok(())
    }

    fn take_update(
        &mut self,
        entry: Arc<str>,
        time: u64,
        place: RecordPosition,
        record: &Record<'_>,
    ) -> Result<(), Trouble> {
        let mut rows = self.snapshot()?.rows(&entry, time, time, usize::MAX)?;
        let more = self.changes.rows.iter();
        let more = more.filter(|(other, row)| *other == entry && row.time == time);
        rows.extend(more.map(|(_, row)| *row));
        rows.retain(|row| row.place.offset < place.offset);
        let mut found = match self.records.read(&entry, &rows)? {
            At::There(found) => found,
            At::Later => return Err(Trouble::Later),
            At::Trimmed | At::Other => {
                // A rebuild meets updates that were applied while the log still had the record.
                let count = u64::from(!self.rebuilds);
                self.store.base.leave_out(LeftOut::NoRecord, count);
                return Ok(());
            }
        };
        records::change(&mut found.labels, records::labels_of(record));
        let row = Row {
            time,
            place,
            operation: Operation::Update,
        };
        self.offer(&entry, row, &found.labels, &rows)?;
        self.changes.rows.push((entry, row));
        Ok(())
    }

    /// Queues a record or an update for every task that wants it. An update comes with the
    /// `earlier` rows of its record.
    fn offer(
        &mut self,
        entry: &Arc<str>,
        row: Row,
        labels: &Labels,
        earlier: &[Row],
    ) -> Result<(), Trouble> {
        let store = self.store;
        for (place, task) in store.base.tasks.iter().enumerate() {
            if row.place.offset < self.starts[place] || self.rebuilds && self.had_rings[place] {
                continue;
            }
            if task.passes(entry, labels)
                || history::has_passed(store, place, &mut self.records, entry, earlier)?
            {
                let queue = self.queued.entry((place, entry.clone()));
                let (_, references) = queue.or_insert((row.place.offset, Vec::new()));
                references.push(Reference {
                    operation: row.operation,
                    time_us: row.time,
                });
            }
        }
        Ok(())
    }

    /// Queues references that had been delivered. If the ring has no room, they wait in its gap.
    fn queue_forgotten(
        &mut self,
        task: usize,
        entry: Arc<str>,
        forgotten: Vec<Reference>,
    ) -> Result<(), Trouble> {
        // The sweep may be about to delete their rows.
        self.flush()?;
        let start = self.sweep.start(self.store.shard_of(&entry));
        let (mut references, mut oldest, mut trimmed) = (Vec::new(), u64::MAX, 0);
        for reference in forgotten {
            let time = reference.time_us;
            let rows = self.snapshot()?.rows(&entry, time, time, usize::MAX)?;
            let offsets = rows.iter().map(|row| row.place.offset);
            if let Some(offset) = offsets.filter(|offset| *offset >= start).min() {
                references.push(reference);
                oldest = oldest.min(offset);
            } else {
                trimmed += u64::from(reference.operation == Operation::Write);
            }
        }
        lock(&self.store.rings[task]).count(&entry, |it| it.lose(Loss::Trimmed, trimmed));
        let again = Again {
            task,
            entry,
            references,
            oldest,
            moves: None,
            trimmed: 0,
        };
        if !self.queue_again(&again)? {
            self.lose(task, &again.entry, &again.references)?;
        }
        // A replay of the log would not bring them back.
        self.commit_durably()
    }

    /// Returns whether the references fit.
    fn queue_again(&mut self, again: &Again) -> Result<bool, Trouble> {
        // Flush first, so that earlier references stay ahead.
        self.flush()?;
        let (task, entry) = (again.task, &again.entry);
        let count = again.references.len();
        if count > 0 && lock(&self.store.rings[task]).needs_commit_for(&[entry]) {
            self.commit_durably()?;
        }
        let (fits, has_room) = {
            let rings = lock(&self.store.rings[task]);
            let fits = count == 0 || rings.takes(entry) && rings.free(entry) >= count as u64;
            (fits, rings.has_room(entry, count))
        };
        if fits && !has_room {
            self.commit_durably()?;
        }
        if fits && let Some((from, to)) = again.moves {
            // Move the gap now: the next overflow may discard these same references.
            self.store.move_gap(task, entry, from, to);
            lock(&self.store.rings[task]).count(entry, |it| it.lose(Loss::Trimmed, again.trimmed));
            self.is_dirty = true;
        }
        if fits && count > 0 {
            let append = |rings: &mut Rings| rings.append(entry, &again.references, again.oldest);
            let lost = self.with_ring(task, entry, append)?;
            self.lose(task, entry, &lost)?;
            lock(&self.store.rings[task]).queue_again(entry, count as u64);
            self.is_dirty = true;
        }
        Ok(fits)
    }

    /// Commits the rows, and appends what is queued to the rings.
    pub(super) fn flush(&mut self) -> Result<(), Trouble> {
        let queued = std::mem::take(&mut self.queued);
        self.make_room(&queued)?;
        self.snapshot = None;
        let changes = std::mem::take(&mut self.changes);
        if !changes.is_empty() {
            self.store.index(|index| index.commit(&changes, false))?;
        }
        let mut has_overflowed = false;
        // New entries go last, or they could take over a ring that this commit needs.
        let mut queued = Vec::from_iter(queued);
        queued.sort_by_cached_key(|((task, entry), _)| !lock(&self.store.rings[*task]).has(entry));
        for ((task, entry), (oldest, references)) in &queued {
            if !lock(&self.store.rings[*task]).takes(entry) {
                // The records wait in the log until a ring is empty.
                let end = self.next_of(self.store.shard_of(entry));
                self.store.open_gap(*task, entry, *oldest, end);
                let count = references.len() as u64;
                lock(&self.store.rings[*task]).count(entry, |tally| tally.queued += count);
                continue;
            }
            let append = |rings: &mut Rings| rings.append(entry, references, *oldest);
            let lost = self.with_ring(*task, entry, append)?;
            self.lose(*task, entry, &lost)?;
            has_overflowed |= !lost.is_empty();
        }
        self.times.committed();
        if self.queued_to != self.next {
            self.queued_to.clone_from(&self.next);
            self.queued_epochs.clone_from(&self.epochs);
            self.is_dirty = true;
            self.store.progress.set(&self.next);
        }
        if has_overflowed {
            // More references came at once than a ring holds. Save the gap that they left.
            self.commit_durably()?;
        }
        Ok(())
    }

    /// Makes room in rings that are full, durably, before newer references take the slots.
    fn make_room(&mut self, queued: &Queued) -> Result<(), Trouble> {
        self.is_full = false;
        for ((task, entry), (_, references)) in queued {
            let count = references.len();
            if lock(&self.store.rings[*task]).has_room(entry, count) {
                continue;
            }
            self.is_full = true;
            let make_room = |rings: &mut Rings| rings.make_room(entry, count);
            let lost = self.with_ring(*task, entry, make_room)?;
            self.lose(*task, entry, &lost)?;
        }
        let lacks_rings = self.store.rings.iter().enumerate().any(|(place, rings)| {
            let own = queued.keys().filter(|(task, _)| *task == place);
            lock(rings).needs_commit_for(&Vec::from_iter(own.map(|(_, entry)| &**entry)))
        });
        if self.is_full || lacks_rings {
            self.commit_durably()?;
        }
        Ok(())
    }

    /// Marks the log range of discarded references for requeuing.
    fn lose(&mut self, task: usize, entry: &Arc<str>, lost: &[Reference]) -> Result<(), Trouble> {
        if lost.is_empty() {
            return Ok(());
        }
        let offsets = self.store.index(|index| {
            let snapshot = index.snapshot()?;
            let mut offsets = Vec::new();
            for lost in lost {
                let rows = snapshot.rows(entry, lost.time_us, lost.time_us, usize::MAX)?;
                let of_lost = rows.iter().filter(|row| row.operation == lost.operation);
                offsets.extend(of_lost.map(|row| row.place.offset));
            }
            Ok(offsets)
        })?;
        if let (Some(first), Some(last)) = (offsets.iter().min(), offsets.iter().max()) {
            self.store.open_gap(task, entry, *first, last + 1);
        }
        Ok(())
    }

    /// Deletes some rows of trimmed records, if a sweep is due.
    fn sweep(&mut self) -> Result<(), Trouble> {
        if !self.rebuilds {
            self.sweep.step(self.store, &self.next, &mut self.changes)?;
        }
        Ok(())
    }

    /// Housekeeping that runs every few seconds.
    fn keep(&mut self) -> Result<(), Trouble> {
        if !self.rebuilds {
            for (task, entry) in self.sweep.note_oldest(self.store)? {
                self.renew(task, &entry)?;
            }
            self.changes.ticks_from = self.sweep.ticks_from(self.store)?;
            self.flush()?;
        }
        if self.needs_durable_commit() {
            self.commit_durably()?;
        }
        self.kept_at = Instant::now();
        Ok(())
    }

    fn needs_durable_commit(&self) -> bool {
        let store = self.store;
        let is_urgent = store.rings.iter().any(|rings| lock(rings).is_urgent);
        // After a crash, records that retention has removed meanwhile would count as never indexed.
        let mut replays = self.replay_from.iter();
        let is_trimmed = replays.any(|(shard, from)| *from < self.sweep.start(*shard));
        let is_old = self.durable_at.elapsed() >= DURABLE && (self.is_dirty || store.has_news());
        let is_much = self.work() >= self.durable_work + DURABLE_WORK;
        is_urgent || is_trimmed || is_old || is_much || !lock(&store.removed).is_empty()
    }

    /// The work of reading and sending, ever.
    fn work(&self) -> u64 {
        let done = self.store.rings.iter().map(|rings| lock(rings).done());
        let sent = done.map(|(references, bytes)| references * RECORD_WORK + bytes);
        self.read_work + sent.sum::<u64>()
    }

    /// Makes all appends and commits so far durable: first the ring slots, then the index with the
    /// ring totals. Queued references and collected rows go into a later commit.
    pub(super) fn commit_durably(&mut self) -> Result<(), Trouble> {
        let mut changes = Changes::default();
        for rings in &self.store.rings {
            let files = lock(rings).unsynced();
            for path in files {
                let synced = File::open(&path).and_then(|file| file.sync_data());
                synced.map_err(|error| Trouble::Io(path, error))?;
            }
        }
        changes.marks = self.save_marks()?;
        (self.durable_at, self.durable_work) = (Instant::now(), self.work());
        self.replay_from.clear();
        for (task, rings) in self.store.base.tasks.iter().zip(&self.store.rings) {
            let name: Arc<str> = task.config.name.as_str().into();
            let news = lock(rings).news().into_iter();
            let news = news.map(|(entry, state)| (name.clone(), entry, state));
            changes.rings.extend(news);
        }
        let removed = lock(&self.store.removed).clone();
        let forgotten = removed.iter().cloned();
        let forgotten = forgotten.map(|(task, entry)| (task, entry, None));
        changes.rings.extend(forgotten);
        let gaps = lock(&self.store.gaps).clone();
        let before = std::mem::replace(&mut self.stored_gaps, gaps.clone());
        let only_in = |one: &[Gap], other: &[Gap]| {
            let own = one.iter().filter(|gap| other.binary_search(gap).is_err());
            own.cloned().collect()
        };
        (changes.closed, changes.gaps) = (only_in(&before, &gaps), only_in(&gaps, &before));
        changes.runs = self.times.runs_to_save();
        self.snapshot = None;
        changes.logs.clone_from(&self.queued_to);
        changes.epochs.clone_from(&self.queued_epochs);
        self.store.index(|index| index.commit(&changes, true))?;
        lock(&self.store.removed).drain(..removed.len());
        for rings in &self.store.rings {
            lock(rings).saved();
        }
        self.is_dirty = false;
        Ok(())
    }

    /// Saves the marks in their file. Returns them if the index's copy is out of date.
    fn save_marks(&mut self) -> Result<Option<Vec<u8>>, Trouble> {
        let gaps = lock(&self.store.gaps).clone();
        let mut marks = lock(&self.store.marks);
        // During a rebuild the saved gaps are still needed.
        if !self.rebuilds {
            marks.set_gaps(&gaps);
        }
        let saved = marks.save()?;
        if saved == self.stored_marks {
            return Ok(None);
        }
        self.stored_marks = saved.to_vec();
        Ok(Some(saved.to_vec()))
    }
}
