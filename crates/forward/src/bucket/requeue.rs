//! Queues records from the log again: after an overflow or damage, for a backfill, or because their
//! entry had to wait for a ring.
//!
//! A gap is a range of offsets that must be queued again. One thread handles the gaps of all rings.
//! It refills a ring only when the ring is half empty, so old records never push out new ones. A
//! backfill is safe to repeat, because the target reports each record that it already has. This
//! thread finds and filters rows; the indexer appends them.

use super::follow::{Again, News};
use super::history;
use super::index::{Gap, Row};
use super::outline::{Outline, PAGE, ReadPage};
use super::records::{At, Records};
use super::store::{Store, Trouble, lock};
use super::trimmed::Trimmed;
use crate::rules::filter::Entries;
use crate::rules::ring::{Operation, Reference};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::mpsc::{self, SyncSender};
use std::thread;
use std::time::Duration;

/// The pauses between two looks for work. A small ring has room again soon after a refill.
const SHORTEST_PAUSE: Duration = Duration::from_millis(20);
const LONGEST_PAUSE: Duration = Duration::from_millis(500);
/// Rows handed over at once.
const STEP: usize = 4_096;

/// A backfill: an operator's request to forward older records.
#[derive(Clone, Debug, Default)]
pub(super) struct Copying {
    pub(super) task: usize,
    /// Tells it from the task's earlier backfill, which may be in the middle of a step.
    pub(super) number: u64,
    pub(super) entries: Option<Entries>,
    /// First and last time.
    pub(super) times: (u64, u64),
    /// The high watermark of each shard at the request. The backfill waits until that is indexed.
    pub(super) committed: BTreeMap<u16, u64>,
    /// Where the index ended then. The backfill skips later records, so appends cannot prolong it.
    pub(super) ends: Option<Arc<[u64]>>,
    /// The entry being copied. `row` is its last row handled. The search for the next entry starts
    /// after the name in `behind`.
    pub(super) entry: Option<Arc<str>>,
    pub(super) row: Option<Row>,
    pub(super) behind: Arc<str>,
    /// Records seen and queued so far.
    pub(super) seen: u64,
    pub(super) queued: u64,
    pub(super) is_queued: bool,
    /// The task's count of lost records when the backfill began.
    pub(super) lost_before: u64,
    /// For each entry, the ring's write total after the backfill was queued. The backfill is done
    /// when every ring has been read that far.
    pub(super) last: Vec<(Arc<str>, u64)>,
}

pub(super) struct Requeue<'a> {
    store: &'a Store,
    news: &'a SyncSender<News>,
    records: Records,
    trimmed: Trimmed,
    /// The outline of each gap that is being filled, by task and entry.
    outlines: BTreeMap<(Arc<str>, Arc<str>), Outline>,
    /// Tasks that had no ring for a further entry in this round.
    crowded: BTreeSet<usize>,
    /// The start and high watermark of each log, looked up once a round.
    logs: Option<BTreeMap<u16, u64>>,
}

/// Works until the store is closed.
pub(super) fn run(store: &Store, news: &SyncSender<News>) -> Result<(), Trouble> {
    let mut requeue = Requeue {
        store,
        news,
        records: store.base.records(),
        trimmed: Trimmed::default(),
        outlines: BTreeMap::new(),
        crowded: BTreeSet::new(),
        logs: None,
    };
    let mut pause = LONGEST_PAUSE;
    while !store.is_closed() {
        requeue.trimmed.count(store)?;
        let gaps = lock(&store.gaps).clone();
        let open = BTreeSet::from_iter(gaps.iter().map(|gap| (&gap.task, &gap.entry)));
        requeue
            .outlines
            .retain(|(task, entry), _| open.contains(&(task, entry)));
        requeue.logs = None;
        requeue.crowded.clear();
        let mut is_idle = true;
        for gap in gaps {
            match requeue.fill(&gap) {
                // Other entries may be readable.
                Err(Trouble::Node(_) | Trouble::Later) => {}
                done => is_idle &= !done?,
            }
        }
        is_idle &= !requeue.copy()?;
        if is_idle {
            thread::sleep(pause);
            pause = LONGEST_PAUSE.min(pause + SHORTEST_PAUSE);
        } else {
            pause = SHORTEST_PAUSE;
        }
    }
    Err(Trouble::Closed)
}

fn pages(store: &Store, entry: &str) -> impl ReadPage {
    move |from, to| store.index(|index| index.snapshot()?.records(entry, None, from, to, PAGE))
}

impl Requeue<'_> {
    /// Queues the oldest records of a gap, if there is room. Returns whether there was work.
    fn fill(&mut self, gap: &Gap) -> Result<bool, Trouble> {
        let Some(task) = self.store.place_of(&gap.task) else {
            return Ok(false);
        };
        // Until then the index may lack rows of the gap.
        if !self.store.is_whole(gap.first.shard) {
            return Ok(false);
        }
        let start = self.start(gap.first.shard);
        if gap.first.offset < start {
            return self.count_trimmed(task, gap, start.min(gap.end));
        }
        let has_ring = lock(&self.store.rings[task]).has(&gap.entry);
        if !has_ring && self.crowded.contains(&task) {
            return Ok(false);
        }
        let Some(room) = self.room(task, &gap.entry) else {
            self.crowded.extend((!has_ring).then_some(task));
            return Ok(false);
        };
        let read = pages(self.store, &gap.entry);
        let rows = self
            .outline(gap)?
            .oldest(&read, gap.first.offset..gap.end, room)?;
        let end = if rows.len() < room {
            gap.end
        } else {
            rows.last().map_or(gap.end, |row| row.place.offset + 1)
        };
        let moves = Some((gap.first.offset, end));
        Ok(self.queue(task, &gap.entry, &rows, moves, 0)?.is_some())
    }

    /// Counts a gap's records below offset `end` as lost, and moves the gap past them. Their labels
    /// are gone too, so the count includes records that the task's `when` would have left out.
    fn count_trimmed(&mut self, task: usize, gap: &Gap, end: u64) -> Result<bool, Trouble> {
        let mut trimmed = 0;
        if self.store.base.tasks[task]
            .filter
            .entries
            .matches(&gap.entry)
        {
            let read = pages(self.store, &gap.entry);
            let counted = self
                .trimmed
                .counted(task, &gap.entry)
                .cloned()
                .unwrap_or_default();
            self.outline(gap)?
                .visit(&read, gap.first.offset..end, |row| {
                    trimmed += u64::from(!counted.contains(&row.place.offset));
                    end
                })?;
        }
        let moves = Some((gap.first.offset, end));
        self.trimmed.note(self.store, task, trimmed);
        Ok(self.queue(task, &gap.entry, &[], moves, trimmed)?.is_some())
    }

    /// The outline of a gap. It is made anew if the gap has outgrown it.
    fn outline(&mut self, gap: &Gap) -> Result<&mut Outline, Trouble> {
        let outline = self
            .outlines
            .entry((gap.task.clone(), gap.entry.clone()))
            .or_default();
        if !outline.covers(gap.first.offset..gap.end) {
            let indexed = gap.first.offset..self.store.progress.next(gap.first.shard);
            *outline = Outline::scan(&pages(self.store, &gap.entry), indexed)?;
        }
        Ok(outline)
    }

    /// Earlier records are trimmed.
    fn start(&mut self, shard: u16) -> u64 {
        let logs = self
            .logs
            .get_or_insert_with(|| self.store.base.lost_before());
        logs.get(&shard).copied().unwrap_or(0)
    }

    /// How many references a ring accepts now. None until the ring is half empty, or while the
    /// entry has to wait for a ring. A refill may cost a durable commit, so it must be large.
    fn room(&self, task: usize, entry: &str) -> Option<usize> {
        let capacity = u64::from(self.store.base.tasks[task].config.capacity);
        let rings = lock(&self.store.rings[task]);
        let room = rings
            .free(entry)
            .saturating_sub(capacity / 2)
            .min(STEP as u64);
        let least = (capacity / 8).clamp(1, STEP as u64);
        (room >= least && rings.takes_old(entry)).then_some(room as usize)
    }

    /// Queues the rows that pass the filter. Returns their count, or none if there was no room.
    fn queue(
        &mut self,
        task: usize,
        entry: &Arc<str>,
        rows: &[Row],
        moves: Option<(u64, u64)>,
        trimmed: u64,
    ) -> Result<Option<u64>, Trouble> {
        let mut references = Vec::new();
        for row in rows {
            if self.passes(task, entry, row, moves.is_some())? {
                references.push(Reference {
                    operation: row.operation,
                    time_us: row.time,
                });
            }
        }
        let count = references.len() as u64;
        if moves.is_none() && count == 0 {
            return Ok(Some(0));
        }
        let oldest = rows.iter().map(|row| row.place.offset).min();
        let (done, told) = mpsc::sync_channel(1);
        let again = Again {
            task,
            entry: entry.clone(),
            references,
            oldest: oldest.unwrap_or(0),
            moves,
            trimmed,
        };
        self.news
            .send(News::Again(again, done))
            .map_err(|_| Trouble::Closed)?;
        let fits = told.recv().map_err(|_| Trouble::Closed)?;
        Ok(fits.then_some(count))
    }

    /// A backfill judges a record by its current labels. A gap restores what the indexer queued.
    fn passes(
        &mut self,
        place: usize,
        entry: &str,
        row: &Row,
        is_gap: bool,
    ) -> Result<bool, Trouble> {
        let task = &self.store.base.tasks[place];
        if !task.filter.entries.matches(entry) {
            return Ok(false);
        }
        if task.config.when.trim().is_empty() {
            return Ok(true);
        }
        let time = row.time;
        let rows = self
            .store
            .index(|index| index.snapshot()?.rows(entry, time, time, usize::MAX))?;
        match self.records.read(entry, &rows)? {
            At::There(found) if task.passes(entry, &found.labels) => Ok(true),
            At::There(_) if is_gap && rows.len() > 1 => {
                history::has_passed(self.store, place, &mut self.records, entry, &rows)
            }
            At::There(_) => Ok(false),
            // The sender will count it as lost.
            At::Trimmed => Ok(true),
            At::Later => Err(Trouble::Later),
            At::Other => Err(Trouble::Stale(format!(
                "a record of {entry} is not where it should be"
            ))),
        }
    }

    /// Advances backfills while there is room. Returns whether any made progress.
    fn copy(&mut self) -> Result<bool, Trouble> {
        let copies = lock(&self.store.copies).clone();
        let mut has_moved = false;
        if !(0..self.store.shards).all(|shard| self.store.is_whole(shard)) {
            return Ok(false);
        }
        for mut copying in copies.into_iter().filter(|copying| !copying.is_queued) {
            if self.copy_some(&mut copying)? {
                self.publish(&copying);
                has_moved = true;
            }
        }
        Ok(has_moved)
    }

    fn copy_some(&mut self, copying: &mut Copying) -> Result<bool, Trouble> {
        let store = self.store;
        let Some(ends) = &copying.ends else {
            let next = |shard| store.progress.next(shard);
            let mut committed = copying.committed.iter();
            let is_indexed = committed.all(|(it, end)| next(*it).max(self.start(*it)) >= *end);
            copying.ends = is_indexed.then(|| (0..store.shards).map(next).collect());
            return Ok(is_indexed);
        };
        let Some(entry) = copying.entry.clone() else {
            let next = self
                .store
                .index(|index| index.snapshot()?.next_entry(&copying.behind))?;
            copying.is_queued = next.is_none();
            copying.behind = next.clone().unwrap_or_default();
            let wanted = copying.entries.as_ref();
            copying.entry = next.filter(|entry| wanted.is_none_or(|wanted| wanted.matches(entry)));
            copying.row = None;
            return Ok(true);
        };
        let room = self.room(copying.task, &entry).unwrap_or(0);
        // Rows that are skipped need no room.
        let most = room.max(PAGE);
        let (last, (from, to)) = (copying.row, copying.times);
        let rows = store.index(|it| it.snapshot()?.page(&entry, last.as_ref(), from, to, most))?;
        let shard = store.shard_of(&entry);
        let offsets = self.start(shard)..ends[usize::from(shard)];
        let writes = rows.iter().filter(|row| row.operation == Operation::Write);
        let mut writes = writes.filter(|row| offsets.contains(&row.place.offset));
        let taken: Vec<Row> = writes.by_ref().take(room).copied().collect();
        let has_more = writes.next().is_some();
        if has_more && taken.is_empty() {
            return Ok(false);
        }
        let Some(queued) = self.queue(copying.task, &entry, &taken, None, 0)? else {
            return Ok(false);
        };
        copying.seen += taken.len() as u64;
        copying.queued += queued;
        let handled = if has_more { &taken } else { &rows };
        copying.row = handled.last().copied();
        if !has_more && rows.len() < most {
            let rings = lock(&store.rings[copying.task]);
            copying.last.push((entry.clone(), rings.written(&entry)));
            copying.last.retain(|(entry, end)| rings.read(entry) < *end);
            copying.entry = None;
        }
        Ok(true)
    }

    fn publish(&self, copying: &Copying) {
        let mut copies = lock(&self.store.copies);
        let is_same = |it: &&mut Copying| (it.task, it.number) == (copying.task, copying.number);
        if let Some(known) = copies.iter_mut().find(is_same) {
            known.clone_from(copying);
        }
    }
}
