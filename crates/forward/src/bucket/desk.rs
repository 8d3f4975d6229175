//! Reports the state of the bucket and carries out operators' orders.
//!
//! This code runs on its own thread, so it answers even while the index is busy or closed. It
//! publishes a report once a second. `status/bucket.rs` defines reports and orders.

use super::Bucket;
use super::index::{RecordPosition, Row, Snapshot};
use super::requeue::Copying;
use super::rings::{FREED, Rings, path_of};
use super::store::{Store, Trouble, lock};
use super::tally::Tally;
use crate::rules::filter::Entries;
use crate::rules::names::{is_entry_of, stem_of};
use crate::rules::ring::Operation;
use crate::rules::verdict::Loss;
use millrace_engine::link::LinkStatus;
use millrace_node::status::{
    BackfillProgress, BucketAnswer, BucketOrder, BucketReport, BucketWish, EntryPage, TaskReport,
};
use millrace_wire::membership::facts::TrimLimits;
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::thread;
use std::time::{Duration, Instant};

const EVERY: Duration = Duration::from_secs(1);
/// A change of the API's readiness is published within this time.
const POLL: Duration = Duration::from_millis(50);
/// An index that lacks records and has read nothing for so long is stuck.
const STUCK: Duration = Duration::from_secs(10);
/// Rates are means over about this time, seconds.
const RATE_S: f64 = 5.0;
/// How long an order waits for the indexer to delete a ring's state or to catch up.
const FORGOTTEN: Duration = Duration::from_secs(3);
/// The cores publish their state ten times a second.
const PUBLISHED: Duration = Duration::from_millis(150);
const CATCHES_UP: &str = "the index is catching up with the log";
/// Rows in one answer.
const ROWS: usize = 1_000;

/// A task's counters at the last sample, its rates, and its last loss. They outlive the store.
#[derive(Clone, Copy, Default)]
struct Pace {
    sent: u64,
    new: u64,
    rates: Option<(f64, f64)>,
    lost_at: Option<Instant>,
}

/// For each shard of which the index lacks records: how much it has read, and since when.
type Waits = BTreeMap<u16, (u64, Instant)>;

/// What a report needs to know of a log.
#[derive(Clone, Copy, Default)]
struct Extent {
    start: u64,
    committed: u64,
    /// Without the unused part of the newest segment.
    bytes: u64,
    disk_bytes: u64,
    limits: TrimLimits,
}

/// Publishes and answers until the process ends.
/// The API serves the first of the `buckets`.
pub(super) fn run(buckets: &[Arc<Bucket>]) {
    let (bucket, (orders, inbox)) = (&buckets[0], mpsc::channel());
    bucket.base.board.bucket().open(orders);
    let memory = |it: &Arc<Bucket>| (vec![Pace::default(); it.base.tasks.len()], Waits::new());
    let mut memories = Vec::from_iter(buckets.iter().map(memory));
    let slot = &bucket.base.board.bucket().report;
    let mut publish = |passed: Duration| {
        let all = buckets.iter().zip(&mut memories);
        let reports =
            all.map(|(it, (paces, waits))| report(it, paces, waits, passed.as_secs_f64()));
        if let Ok(report) = catch_unwind(AssertUnwindSafe(|| reports.reduce(BucketReport::with))) {
            slot.put(report);
        }
    };
    let mut looked = Instant::now();
    publish(EVERY);
    loop {
        let passed = looked.elapsed();
        let published = Option::as_ref(&slot.read()).map(|report| report.unready.is_some());
        if passed >= EVERY || published != Some(unready(bucket).is_some()) {
            looked = Instant::now();
            publish(passed);
        }
        match inbox.recv_timeout(POLL) {
            Ok(BucketOrder { wish, answer }) => {
                let done = catch_unwind(AssertUnwindSafe(|| carry_out(buckets, wish)));
                let done = done.unwrap_or_else(|_| Err("it failed; see the node's log".to_owned()));
                // The requester may have stopped waiting.
                let _ = answer.send(done);
            }
            Err(RecvTimeoutError::Timeout) => {}
            Err(RecvTimeoutError::Disconnected) => return,
        }
    }
}

/// Why the HTTP API answers 503 now, if there is one.
fn unready(bucket: &Bucket) -> Option<String> {
    bucket
        .base
        .listen
        .as_ref()
        .filter(|_| !bucket.is_absent())?;
    let store = match open(bucket) {
        Ok(store) => store,
        Err(why) => return Some(why),
    };
    let is_whole = (0..store.shards).all(|shard| store.is_whole(shard));
    (!is_whole).then(|| CATCHES_UP.to_owned())
}

fn report(bucket: &Bucket, paces: &mut [Pace], waits: &mut Waits, passed_s: f64) -> BucketReport {
    let base = &bucket.base;
    let store = bucket.store();
    let mut logs = BTreeMap::new();
    for log in base.own_logs() {
        let extent = Extent {
            start: log.log_start_offset.0,
            committed: log.committed_offset.0,
            bytes: log.size.record_bytes,
            disk_bytes: log.size.disk_bytes,
            limits: base.limits_of(&log),
        };
        logs.insert(log.log.shard.0, extent);
    }
    let store = store.as_deref();
    let index_lag = |store| logs.iter().map(|(it, log)| lag(store, *it, log)).sum();
    let tasks = paces
        .iter_mut()
        .enumerate()
        .map(|(place, pace)| task_report(bucket, store, place, &logs, pace, passed_s));
    let lost = lock(&base.run.lost).clone();
    // The lock must be free again before `unready` takes it.
    let problem = lock(&bucket.problem).clone();
    BucketReport {
        name: base.name.clone(),
        listen: base.listen.clone(),
        problem,
        unready: unready(bucket),
        absent: Vec::from_iter(bucket.is_absent().then(|| base.stream.to_string())),
        stuck: store.and_then(|store| stuck(store, &logs, waits)),
        rebuilds: store.is_some_and(|store| store.rebuilds.load(Ordering::Relaxed)),
        index_lag: store.map_or(0, index_lag),
        left_out: base.counts_left_out(),
        last_left_out: lost.map(|(at, why)| (at.elapsed(), why)),
        removed: base.removed.load(Ordering::Relaxed),
        restarts: base.restarts.load(Ordering::Relaxed),
        tasks: tasks.collect(),
    }
}

/// Committed records of a log that the index lacks.
fn lag(store: &Store, shard: u16, log: &Extent) -> u64 {
    let next = store.progress.next(shard).max(log.start);
    log.committed.saturating_sub(next)
}

/// Why the index has stopped following a log, if it has.
fn stuck(store: &Store, logs: &BTreeMap<u16, Extent>, waits: &mut Waits) -> Option<String> {
    let mut found = None;
    for (shard, log) in logs {
        let next = store.progress.next(*shard);
        let read = next + store.progress.old_batches.load(Ordering::Relaxed);
        let before = waits.remove(shard).filter(|(known, _)| *known == read);
        if lag(store, *shard, log) == 0 && store.progress.has_reached(*shard) {
            lock(&store.progress.errors).remove(shard);
            continue;
        }
        let since = before.map_or_else(Instant::now, |(_, since)| since);
        waits.insert(*shard, (read, since));
        if since.elapsed() >= STUCK {
            let why = lock(&store.progress.errors).get(shard).cloned();
            let why = why.map_or_else(String::new, |why| format!(" ({why})"));
            let seconds = since.elapsed().as_secs();
            found = Some(format!(
                "the index has waited {seconds} s for offset {next} of shard {shard}{why}"
            ));
        }
    }
    found
}

/// The first offset of each shard that a task still has to send.
fn needed(store: &Store, place: usize) -> BTreeMap<u16, u64> {
    let mut needed: BTreeMap<u16, u64> = BTreeMap::new();
    let mut need = |shard, offset: u64| {
        let first = needed.entry(shard).or_insert(offset);
        *first = offset.min(*first);
    };
    for ring in lock(&store.rings[place]).view().filter(|it| it.pending > 0) {
        need(store.shard_of(ring.entry), ring.oldest);
    }
    let name = &store.base.tasks[place].config.name;
    for gap in lock(&store.gaps).iter().filter(|gap| *gap.task == **name) {
        need(gap.first.shard, gap.first.offset);
    }
    needed
}

fn task_report(
    bucket: &Bucket,
    store: Option<&Store>,
    place: usize,
    logs: &BTreeMap<u16, Extent>,
    pace: &mut Pace,
    passed_s: f64,
) -> TaskReport {
    let task = &bucket.base.tasks[place];
    let mut told = lock(&task.told).clone();
    if bucket.is_absent() {
        told.cause = format!("stream {} does not exist", bucket.base.stream);
    }
    let mut tally = Tally::default();
    let (mut pending, mut oldest, mut trimmed_in_s) = (BTreeMap::new(), None, None);
    let (mut is_half_gone, mut older) = (false, 0);
    if let Some(store) = store {
        let rings = lock(&store.rings[place]);
        tally = rings.tally();
        for ring in rings.view() {
            pending.insert(ring.entry.clone(), ring.pending);
            oldest = oldest.into_iter().chain(ring.first_us).min();
        }
        pace.lost_at = pace.lost_at.max(rings.lost_at);
        drop(rings);
        for (shard, offset) in needed(store, place) {
            let log = logs.get(&shard).copied().unwrap_or_default();
            let seconds = trimmed_in(store, &log, RecordPosition { shard, offset });
            trimmed_in_s = trimmed_in_s.into_iter().chain(seconds).reduce(f64::min);
            is_half_gone |= has_spent_half(store, &log, RecordPosition { shard, offset });
        }
        for (shard, log) in logs {
            let start = lock(&store.marks).start(&task.config.name, *shard);
            older += start.map_or(0, |start| start.saturating_sub(log.start));
        }
        pace.take(&tally, passed_s);
    }
    let mut counts = tally.names();
    counts.insert("older", older);
    let lost = Loss::ALL.iter().zip(tally.lost);
    TaskReport {
        name: task.config.name.clone(),
        status: told.status,
        since_s: told.since.elapsed().as_secs_f64(),
        cause: told.cause,
        fix: told.fix,
        capacity: task.config.capacity.into(),
        oldest_s: oldest.map(|time| super::now_us().saturating_sub(time) as f64 / 1e6),
        trimmed_in_s,
        rates: pace.rates.unwrap_or_default(),
        counts,
        is_half_gone,
        lost_for_good: tally.lost_for_good(),
        since_loss: pace.lost_at.map(|at| at.elapsed()),
        lost: lost.map(|(cause, count)| (cause.name(), count)).collect(),
        last_loss: told.last_loss,
        requeues: store.is_some_and(|store| {
            let gaps = lock(&store.gaps);
            gaps.iter().any(|gap| *gap.task == *task.config.name)
        }),
        errors: told.errors,
        pending,
    }
}

/// Whether a record has spent half of the bytes or half of the time for which retention keeps it.
fn has_spent_half(store: &Store, log: &Extent, record: RecordPosition) -> bool {
    let base = &store.base;
    let by_bytes = log.limits.bytes.is_some_and(|most| {
        // Retention removes whole segments, and counts the newest one as full.
        let kept = most.saturating_sub(base.segment_bytes);
        let [later, all] = [record.offset, log.start].map(|it| log.committed.saturating_sub(it));
        2.0 * log.bytes as f64 * later as f64 / all.max(1) as f64 >= kept.max(1) as f64
    });
    let by_age = log.limits.age_s.is_some_and(|age_s| {
        let tick = store.index(|index| index.tick(record)).ok().flatten();
        tick.is_some_and(|(_, tick)| super::now_us().saturating_sub(tick) / 500_000 >= age_s)
    });
    by_bytes || by_age
}

/// Seconds until retention trims the record at an offset. None if retention is unlimited.
fn trimmed_in(store: &Store, log: &Extent, record: RecordPosition) -> Option<f64> {
    let (RecordPosition { shard, offset }, start) = (record, log.start);
    let tick = |offset| store.index(|index| index.tick(RecordPosition { shard, offset }));
    let (_, begins) = tick(start).ok()??;
    let (_, waits) = tick(offset.max(start)).ok()??;
    let now = super::now_us();
    let seconds = |from: u64, to: u64| to.saturating_sub(from) as f64 / 1e6;
    let by_age = log.limits.age_s;
    let by_age = by_age.map(|age| age as f64 - seconds(waits, now));
    let by_bytes = log.limits.bytes.map(|most| {
        // At the pace at which the log has grown so far.
        let room = most as f64 / log.disk_bytes.max(1) as f64 - 1.0;
        seconds(begins, waits) + room.max(0.0) * seconds(begins, now)
    });
    let first = [by_age, by_bytes].into_iter().flatten().reduce(f64::min);
    first.map(|seconds| seconds.max(0.0))
}

impl Pace {
    fn take(&mut self, tally: &Tally, passed_s: f64) {
        let sent = tally.delivered + tally.updated + tally.conflicts;
        let rate = |now: u64, before: u64| now.saturating_sub(before) as f64 / passed_s;
        let found = (rate(sent, self.sent), rate(tally.queued, self.new));
        let is_first = self.sent == 0 && self.new == 0 && self.rates.is_none();
        (self.sent, self.new) = (sent, tally.queued);
        let before = self.rates.unwrap_or_default();
        let share = (passed_s / RATE_S).min(1.0);
        let mean = |before: f64, found: f64| before + (found - before) * share;
        self.rates = Some(if is_first {
            (0.0, 0.0)
        } else {
            (mean(before.0, found.0), mean(before.1, found.1))
        });
    }
}

fn carry_out(buckets: &[Arc<Bucket>], wish: BucketWish) -> BucketAnswer {
    let of = |task: &str| find_task(buckets, task);
    match wish {
        BucketWish::Pause { task, pause } => pause_task(of(&task)?, &task, pause),
        BucketWish::Remove { task } if of(&task).is_ok() => Err(format!(
            "{task} is configured; fix: remove its [[forward]] and restart the node first"
        )),
        BucketWish::Remove { task } => {
            let outcomes = buckets.iter().map(|it| remove(it, &task));
            outcomes.reduce(Result::or).expect("there is a bucket")
        }
        BucketWish::Backfill {
            task,
            entries,
            times: (from, to),
        } => backfill(of(&task)?, &task, &entries, from, to),
        BucketWish::Progress { task } => progress(of(&task)?, &task),
        BucketWish::Rows {
            entry,
            times: (from, to),
            is_first,
        } => {
            let store = open(&buckets[0])?;
            if is_first {
                catch_up(&store)?;
            }
            rows(&store, &entry, from, to).map_err(|trouble| trouble.to_string())
        }
    }
}

pub(super) fn open(bucket: &Bucket) -> Result<Arc<Store>, String> {
    let store = bucket.store();
    let store = store.filter(|store| !store.rebuilds.load(Ordering::Acquire));
    store.ok_or_else(|| match &*lock(&bucket.problem) {
        _ if bucket.is_absent() => {
            format!(
                "stream {} does not exist; fix: create it",
                bucket.base.stream
            )
        }
        Some(problem) => format!("the index is closed: {problem}"),
        None => "the index is being rebuilt from the logs; fix: try again in a moment".to_owned(),
    })
}

/// A task's bucket, and its place there.
type Found<'a> = (&'a Bucket, usize);

fn find_task<'a>(buckets: &'a [Arc<Bucket>], task: &str) -> Result<Found<'a>, String> {
    let place = |it: &Bucket| it.base.tasks.iter().position(|it| it.config.name == task);
    let found = buckets.iter().find_map(|it| Some((&**it, place(it)?)));
    found.ok_or_else(|| {
        let known = buckets.iter().flat_map(|it| &it.base.tasks);
        let known: Vec<&str> = known.map(|task| &task.config.name[..]).collect();
        if known.is_empty() {
            format!("there is no task {task}: none is configured ([[forward]])")
        } else {
            format!("there is no task {task}; there are {}", known.join(", "))
        }
    })
}

fn pause_task((bucket, place): Found<'_>, name: &str, pause: bool) -> BucketAnswer {
    let task = &bucket.base.tasks[place];
    let before = task.is_paused.swap(pause, Ordering::AcqRel);
    task.hurry.store(!pause, Ordering::Release);
    let text = match (pause, before) {
        (true, true) => format!("{name} was paused already"),
        (true, false) => format!("{name} is paused; new records are still queued"),
        (false, true) => format!("{name} goes on"),
        (false, false) => format!("{name} was not paused; it tries again at once"),
    };
    Ok(json!({ "task": name, "text": text }))
}

/// Deletes the rings of a task that was taken out of the configuration.
fn remove(bucket: &Bucket, name: &str) -> BucketAnswer {
    let store = open(bucket)?;
    let removed = || -> Result<(usize, u64), Trouble> {
        let rings = store.index(|index| index.rings())?;
        let rings = rings.into_iter().filter(|(task, ..)| task == name);
        let (mut count, mut pending) = (0, 0);
        for (_, entry, state) in rings {
            super::files::remove(&path_of(&bucket.base.folder, &entry, name))?;
            count += usize::from(entry != FREED);
            lock(&store.removed).push((name.into(), entry.into()));
            pending += state.totals.written - state.totals.read;
        }
        Ok((count, pending))
    };
    let (count, pending) = removed().map_err(|trouble| trouble.to_string())?;
    if count == 0 {
        return Err(format!("there are no rings of a task {name}"));
    }
    lock(&store.gaps).retain(|gap| &*gap.task != name);
    bucket.base.removed.fetch_add(pending, Ordering::Relaxed);
    let until = Instant::now() + FORGOTTEN;
    while !lock(&store.removed).is_empty() && Instant::now() < until {
        thread::sleep(Duration::from_millis(20));
    }
    let text = format!("deleted {count} rings of {name} with {pending} pending references");
    tracing::warn!(
        id = "ForwardRemoved",
        task = name,
        rings = count,
        lost = pending,
        "{text}"
    );
    Ok(json!({ "task": name, "rings": count, "lost": pending, "text": text }))
}

fn backfill(
    (bucket, task): Found<'_>,
    name: &str,
    entries: &[String],
    from: u64,
    to: u64,
) -> BucketAnswer {
    let store = open(bucket)?;
    if from > to {
        return Err("the first time is after the last one; fix: exchange them".to_owned());
    }
    let parsed = Entries::parse(entries).map_err(|error| error.to_string())?;
    thread::sleep(PUBLISHED);
    let logs = store.base.logs().into_iter();
    let committed = logs.map(|(shard, (_, end))| (shard, end)).collect();
    let (entries, times) = ((!entries.is_empty()).then_some(parsed), (from, to));
    let mut copies = lock(&store.copies);
    let before = copies.iter().find(|copying| copying.task == task);
    // A repeat starts over, however far the earlier request has come.
    if before.is_some_and(|it| !it.is_queued && (&it.entries, it.times) != (&entries, times)) {
        return Err(format!(
            "{name} is still queueing an earlier backfill of other records; fix: repeat that \
             command, which waits for it"
        ));
    }
    let number = before.map_or(0, |it| it.number + 1);
    lock(&store.marks).backfill(name, from, to);
    copies.retain(|copying| copying.task != task);
    copies.push(Copying {
        task,
        number,
        entries,
        times,
        committed,
        lost_before: lost(&lock(&store.rings[task])),
        ..Copying::default()
    });
    Ok(json!({ "task": name }))
}

fn lost(rings: &Rings) -> u64 {
    let tally = rings.tally();
    tally.lost.iter().sum::<u64>() + tally.conflicts
}

/// How far a backfill is; it is done when everything that it queued has arrived or is lost.
fn progress((bucket, task): Found<'_>, name: &str) -> BucketAnswer {
    let store = open(bucket)?;
    let copies = lock(&store.copies);
    let copying = copies.iter().find(|copying| copying.task == task);
    let copying = copying.ok_or_else(|| {
        format!("{name} has no backfill, or it was interrupted; fix: start it again")
    })?;
    let rings = lock(&store.rings[task]);
    let arrived = copying
        .last
        .iter()
        .all(|(entry, end)| rings.read(entry) >= *end);
    let known = &bucket.base.tasks[task];
    let paused = known.is_paused.load(Ordering::Acquire);
    let told = lock(&known.told).clone();
    let waits = match told.status {
        LinkStatus::Replicating | LinkStatus::Paused => String::new(),
        status => format!("{}: {}; fix: {}", status.name(), told.cause, told.fix),
    };
    let progress = BackfillProgress {
        paused,
        waits,
        task: name.to_owned(),
        seen: copying.seen,
        queued: copying.queued,
        lost: lost(&rings).saturating_sub(copying.lost_before),
        done: copying.is_queued && arrived,
    };
    Ok(json!(progress))
}

/// Waits until the index has all records committed before this call, as reported by the cores.
fn catch_up(store: &Store) -> Result<(), String> {
    thread::sleep(PUBLISHED);
    let logs = store.base.logs();
    let lags = |shard| {
        let (start, committed) = logs.get(&shard).copied().unwrap_or_default();
        !store.is_whole(shard) || store.progress.next(shard).max(start) < committed
    };
    let until = Instant::now() + FORGOTTEN;
    while (0..store.shards).any(lags) {
        if Instant::now() >= until {
            return Err(format!(
                "{CATCHES_UP}; fix: try again in a moment, and see `millrace status` if it takes \
                 longer"
            ));
        }
        store.progress.hurry.store(true, Ordering::Release);
        thread::sleep(Duration::from_millis(5));
    }
    Ok(())
}

fn rows(store: &Store, entry: &str, from: u64, to: u64) -> Result<Value, Trouble> {
    let rows = store.index(|index| index.snapshot()?.records(entry, None, from, to, ROWS))?;
    let row = |row: &Row| {
        let is_update = row.operation == Operation::Update;
        (row.time, row.place.shard, row.place.offset, is_update)
    };
    let page = EntryPage {
        rows: rows.iter().map(row).collect(),
        more: rows.len() >= ROWS,
        others: store.index(|index| entries_made_for(&index.snapshot()?, entry))?,
        stream: store.spread.may_grow.then(|| store.base.stream.to_string()),
    };
    Ok(json!(page))
}

/// The entries that hold records with this key under another name.
fn entries_made_for(index: &Snapshot, key: &str) -> super::index::Result<Vec<String>> {
    let stem = stem_of(key.as_bytes());
    let (mut found, mut behind) = (Vec::new(), stem.clone());
    while let Some(entry) = index.next_entry(&behind)?
        && entry.starts_with(&stem)
    {
        behind = entry.to_string();
        found.extend(is_entry_of(&entry, key.as_bytes()).then(|| behind.clone()));
    }
    Ok(found)
}
