//! Reports the state of the bucket and carries out operators' orders.
//!
//! This code runs on its own thread, so it answers even while the index is busy or closed. It
//! publishes a report once a second. `status/bucket.rs` defines reports and orders.

use super::Bucket;
use super::index::{RecordPosition, Row};
use super::requeue::Copying;
use super::rings::{Rings, path_of};
use super::store::{Store, Trouble, lock};
use super::tally::Tally;
use crate::forward::filter::Entries;
use crate::forward::ring::Operation;
use crate::forward::verdict::Loss;
use crate::status::{
    BackfillProgress, BucketAnswer, BucketOrder, BucketReport, BucketWish, EntryPage, TaskReport,
};
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::atomic::Ordering;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::thread;
use std::time::{Duration, Instant};

const EVERY: Duration = Duration::from_secs(1);
/// Rates are means over about this time, seconds.
const RATE_S: f64 = 5.0;
/// How long an order waits for the indexer to delete a ring's state or to catch up.
const FORGOTTEN: Duration = Duration::from_secs(3);
/// The cores publish their state ten times a second.
const PUBLISHED: Duration = Duration::from_millis(150);
/// Rows in one answer.
const ROWS: usize = 1_000;

/// A task's counters at the last sample, and its rates.
#[derive(Clone, Copy, Default)]
struct Pace {
    sent: u64,
    new: u64,
    rates: Option<(f64, f64)>,
}

/// Publishes and answers until the process ends.
pub(super) fn run(bucket: &Bucket) {
    let (orders, inbox) = mpsc::channel();
    bucket.base.board.bucket().open(orders);
    let mut paces = vec![Pace::default(); bucket.base.tasks.len()];
    let mut publish = |passed: Duration| {
        let report = AssertUnwindSafe(|| report(bucket, &mut paces, passed.as_secs_f64()));
        if let Ok(report) = catch_unwind(report) {
            bucket.base.board.bucket().report.put(Some(report));
        }
    };
    let mut looked = Instant::now();
    publish(EVERY);
    loop {
        let passed = looked.elapsed();
        if passed >= EVERY {
            looked = Instant::now();
            publish(passed);
        }
        match inbox.recv_timeout(EVERY.saturating_sub(looked.elapsed())) {
            Ok(BucketOrder { wish, answer }) => {
                let done = catch_unwind(AssertUnwindSafe(|| carry_out(bucket, wish)));
                let done = done.unwrap_or_else(|_| Err("it failed; see the node's log".to_owned()));
                // The requester may have stopped waiting.
                let _ = answer.send(done);
            }
            Err(RecvTimeoutError::Timeout) => {}
            Err(RecvTimeoutError::Disconnected) => return,
        }
    }
}

fn report(bucket: &Bucket, paces: &mut [Pace], passed_s: f64) -> BucketReport {
    let base = &bucket.base;
    let store = bucket.store();
    let logs = base.logs();
    let lag = |store: &std::sync::Arc<Store>| {
        let lag = logs.iter().map(|(shard, (start, committed))| {
            committed.saturating_sub(store.progress.next(*shard).max(*start))
        });
        lag.sum()
    };
    let starts = logs.iter().map(|(shard, (start, _))| (*shard, *start));
    let starts: BTreeMap<u16, u64> = starts.collect();
    let tasks = paces
        .iter_mut()
        .enumerate()
        .map(|(place, pace)| task_report(bucket, store.as_deref(), place, &starts, pace, passed_s));
    BucketReport {
        name: base.name.clone(),
        listen: base.listen.clone(),
        problem: lock(&bucket.problem).clone(),
        rebuilds: store
            .as_ref()
            .is_some_and(|store| store.rebuilds.load(Ordering::Relaxed)),
        index_lag: store.as_ref().map_or(0, lag),
        left_out: base.counts_left_out(),
        removed: base.removed.load(Ordering::Relaxed),
        restarts: base.restarts.load(Ordering::Relaxed),
        tasks: tasks.collect(),
    }
}

fn task_report(
    bucket: &Bucket,
    store: Option<&Store>,
    place: usize,
    starts: &BTreeMap<u16, u64>,
    pace: &mut Pace,
    passed_s: f64,
) -> TaskReport {
    let task = &bucket.base.tasks[place];
    let told = lock(&task.told).clone();
    let mut tally = Tally::default();
    let (mut pending, mut oldest, mut trimmed_in_s) = (BTreeMap::new(), None, None);
    if let Some(store) = store {
        // The first offset that is still needed of each shard.
        let mut needed: BTreeMap<u16, u64> = BTreeMap::new();
        for ring in lock(&store.rings[place]).view() {
            tally.add(ring.tally);
            pending.insert(ring.entry.clone(), ring.pending);
            if let Some((time, offset)) = ring.first {
                oldest = Some(oldest.map_or(time, |oldest: u64| oldest.min(time)));
                let first = needed.entry(store.shard_of(ring.entry)).or_insert(u64::MAX);
                *first = offset.map_or(*first, |offset| offset.min(*first));
            }
        }
        for gap in lock(&store.gaps)
            .iter()
            .filter(|gap| *gap.task == *task.config.name)
        {
            let first = needed.entry(gap.first.shard).or_insert(u64::MAX);
            *first = gap.first.offset.min(*first);
        }
        let needed = needed.into_iter().filter(|(_, offset)| *offset < u64::MAX);
        let kept = needed.filter_map(|(shard, offset)| {
            trimmed_in(
                store,
                shard,
                [starts.get(&shard).copied().unwrap_or(0), offset],
            )
        });
        trimmed_in_s = kept.reduce(f64::min);
        pace.take(&tally, passed_s);
    }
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
        counts: tally.names(),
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

/// Seconds until retention trims the record at an offset. None if retention is unlimited.
fn trimmed_in(store: &Store, shard: u16, [start, offset]: [u64; 2]) -> Option<f64> {
    let base = &store.base;
    let tick = |offset| store.index(|index| index.tick(RecordPosition { shard, offset }));
    let (_, begins) = tick(start).ok()??;
    let (_, waits) = tick(offset.max(start)).ok()??;
    let now = super::now_us();
    let seconds = |from: u64, to: u64| to.saturating_sub(from) as f64 / 1e6;
    let by_age = base.retention.age_s;
    let by_age = by_age.map(|age| age as f64 - seconds(waits, now));
    let by_bytes = base.retention.trim_bytes.map(|most| {
        // At the pace at which the log has grown so far.
        let room = most as f64 / base.log_bytes(shard).max(1) as f64 - 1.0;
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

fn carry_out(bucket: &Bucket, wish: BucketWish) -> BucketAnswer {
    match wish {
        BucketWish::Pause { task, pause } => pause_task(bucket, &task, pause),
        BucketWish::Remove { task } => remove(bucket, &task),
        BucketWish::Backfill {
            task,
            entries,
            times,
        } => backfill(bucket, &task, &entries, times),
        BucketWish::Progress { task } => progress(bucket, &task),
        BucketWish::Rows {
            entry,
            times,
            is_first,
        } => {
            let rows = |store: &Store| {
                if is_first {
                    catch_up(store, store.shard_of(&entry));
                }
                rows(store, &entry, times)
            };
            rows(&*open(bucket)?).map_err(|trouble| trouble.to_string())
        }
    }
}

pub(super) fn open(bucket: &Bucket) -> Result<std::sync::Arc<Store>, String> {
    let store = bucket.store();
    let store = store.filter(|store| !store.rebuilds.load(Ordering::Acquire));
    store.ok_or_else(|| match &*lock(&bucket.problem) {
        Some(problem) => format!("the index is closed: {problem}"),
        None => "the index is being rebuilt from the logs; fix: try again in a moment".to_owned(),
    })
}

fn task_index(bucket: &Bucket, task: &str) -> Result<usize, String> {
    let mut tasks = bucket.base.tasks.iter();
    let place = tasks.position(|known| known.config.name == task);
    place.ok_or_else(|| {
        let known = bucket.base.tasks.iter().map(|task| &task.config.name[..]);
        let known: Vec<&str> = known.collect();
        match known.is_empty() {
            true => format!("there is no task {task}: none is configured ([[forward]])"),
            false => format!("there is no task {task}; there are {}", known.join(", ")),
        }
    })
}

fn pause_task(bucket: &Bucket, name: &str, pause: bool) -> BucketAnswer {
    let task = &bucket.base.tasks[task_index(bucket, name)?];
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
    if task_index(bucket, name).is_ok() {
        return Err(format!(
            "{name} is configured; fix: remove its [[forward]] and restart the node first"
        ));
    }
    let store = open(bucket)?;
    let removed = || -> Result<(usize, u64), Trouble> {
        let rings = store.index(|index| index.rings())?;
        let rings = rings.into_iter().filter(|(task, ..)| task == name);
        let (mut count, mut pending) = (0, 0);
        for (_, entry, state) in rings {
            super::files::remove(&path_of(&bucket.base.folder, &entry, name))?;
            lock(&store.removed).push((name.into(), entry.into()));
            count += 1;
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
    bucket: &Bucket,
    name: &str,
    entries: &[String],
    (from, to): (u64, u64),
) -> BucketAnswer {
    let task = task_index(bucket, name)?;
    let store = open(bucket)?;
    if from > to {
        return Err("the first time is after the last one; fix: exchange them".to_owned());
    }
    let parsed = Entries::parse(entries).map_err(|error| error.to_string())?;
    let mut copies = lock(&store.copies);
    let before = copies.iter().find(|copying| copying.task == task);
    if before.is_some_and(|copying| !copying.is_queued) {
        return Err(format!(
            "{name} is still queueing an earlier backfill; fix: wait for it"
        ));
    }
    copies.retain(|copying| copying.task != task);
    copies.push(Copying {
        task,
        entries: (!entries.is_empty()).then_some(parsed),
        times: (from, to),
        lost_before: lost(&lock(&store.rings[task])),
        ..Copying::default()
    });
    Ok(json!({ "task": name }))
}

fn lost(rings: &Rings) -> u64 {
    rings
        .view()
        .map(|ring| ring.tally.lost.iter().sum::<u64>())
        .sum()
}

/// How far a backfill is; it is done when everything that it queued has arrived or is lost.
fn progress(bucket: &Bucket, name: &str) -> BucketAnswer {
    let task = task_index(bucket, name)?;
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
    let progress = BackfillProgress {
        task: name.to_owned(),
        seen: copying.seen,
        queued: copying.queued,
        lost: lost(&rings).saturating_sub(copying.lost_before),
        done: copying.is_queued && arrived,
    };
    Ok(json!(progress))
}

/// Waits until the index has all records committed before this call, as reported by the cores.
fn catch_up(store: &Store, shard: u16) {
    thread::sleep(PUBLISHED);
    let (_, committed) = store.base.logs().get(&shard).copied().unwrap_or_default();
    let until = Instant::now() + FORGOTTEN;
    while store.progress.next(shard) < committed && Instant::now() < until {
        store.progress.hurry.store(true, Ordering::Release);
        thread::sleep(Duration::from_millis(5));
    }
}

fn rows(store: &Store, entry: &str, (from, to): (u64, u64)) -> Result<Value, Trouble> {
    let rows = store.index(|index| index.look()?.records(entry, None, (from, to), ROWS))?;
    let row = |row: &Row| {
        let is_update = row.operation == Operation::Update;
        (row.time, row.place.shard, row.place.offset, is_update)
    };
    let page = EntryPage {
        rows: rows.iter().map(row).collect(),
        more: rows.len() >= ROWS,
    };
    Ok(json!(page))
}
