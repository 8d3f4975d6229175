//! Follows the committed records of one shard, for the indexer.
//!
//! It reads as an ordinary client of the node, so appends never wait for it. It pauses while the
//! indexer is busy. Before it reads, it sets the start of new tasks (`marks.rs`) and checks that
//! the log still has the records that the index names.

use super::index::RecordPosition;
use super::store::{LeftOut, RECOVERY_POLL, Store, Trouble, lock};
use crate::rules::names::entry_of;
use crate::rules::ring::Reference;
use millrace_client::driver::blocking::Reader;
use millrace_client::driver::{ClientError, ReaderConfig};
use millrace_client::{Ends, Failure, RecordBatch, Start};
use millrace_wire::types::{Epoch, Offset, ReadLevel};
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::sync::mpsc::SyncSender;
use std::thread;
use std::time::Duration;

/// Delay before retrying a read from a node that does not answer or is behind.
const RETRY: Duration = Duration::from_millis(200);

/// How often a reader that waits for new records checks whether the store is closed.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// Size limit of a read response. A response may exceed it by one batch.
const READ_BYTES: u32 = 256 << 10;

/// What reaches the indexer.
pub(super) enum News {
    /// Records that were committed.
    Batch(RecordBatch),
    /// Records that a release before 0.5 may have sent. They come again as [`News::Batch`].
    Old(RecordBatch),
    /// The shard has no further record before this offset: the offsets between are hidden.
    Passed(RecordPosition),
    /// The reader has read all records that this shard had committed when the bucket was opened.
    Reached(u16),
    /// References to queue again, and where to say whether they fit into the ring.
    Again(Again, SyncSender<bool>),
    /// What a task's target has acknowledged for an entry, and may have forgotten.
    Forgotten(usize, Arc<str>, Vec<Reference>),
    /// A ring is damaged: recreate it and requeue its references.
    Damaged(usize, Arc<str>),
    /// From these places on, the logs no longer have the records that were indexed.
    Truncated(Vec<RecordPosition>),
    /// The store cannot go on.
    Failed(Trouble),
}

/// References to queue again, for one ring.
pub(super) struct Again {
    pub(super) task: usize,
    pub(super) entry: Arc<str>,
    pub(super) references: Vec<Reference>,
    /// No reference names a record below this offset.
    pub(super) oldest: u64,
    /// Moves the start of the ring's gap (the offsets still to requeue) from the first value to the
    /// second. Ignored if the gap no longer starts at the first value.
    pub(super) moves: Option<(u64, u64)>,
    /// Records between these two offsets that retention has removed.
    pub(super) trimmed: u64,
}

/// Reads a shard until the store is closed. Starts at offset `from`, or else at the log start.
pub(super) fn follow(
    store: &Store,
    shard: u16,
    from: Option<u64>,
    news: &SyncSender<News>,
) -> Result<(), Trouble> {
    let epoch = store.index(|index| index.epoch(shard))?;
    let mut from = from.map(|offset| (offset, epoch));
    let (mut is_checked, mut is_at_end) = (false, false);
    let mut attempt = || {
        if !is_checked {
            set_starts(store, shard, from.map(|(next, _)| next))?;
            if let Some((next, epoch)) = from
                && let Some(offset) = truncation(store, shard, next, epoch)?
            {
                return Ok(offset);
            }
            lock(&store.base.run.indexed).insert(shard);
            read_old(store, shard, from.map_or(0, |(next, _)| next), news)?;
            is_checked = true;
        }
        read(store, shard, &mut from, &mut is_at_end, news)
    };
    let offset = retried(store, shard, &mut attempt)?;
    let mut places = vec![RecordPosition { shard, offset }];
    // The rebuild forgets all epochs, so this is the last chance to check the other shards.
    for (shard, next) in store.index(|index| index.logs())? {
        let epoch = store.index(|index| index.epoch(shard))?;
        let found = retried(store, shard, || truncation(store, shard, next, epoch))?;
        places.extend(found.map(|offset| RecordPosition { shard, offset }));
    }
    let sent = news.send(News::Truncated(places));
    sent.map_err(|_| Trouble::Closed)
}

/// Repeats `work` while the node cannot serve the shard.
fn retried<T>(
    store: &Store,
    shard: u16,
    mut work: impl FnMut() -> Result<T, Trouble>,
) -> Result<T, Trouble> {
    while !store.is_closed() {
        match work() {
            Err(error @ (Trouble::Node(_) | Trouble::Later)) => {
                tracing::debug!(shard, %error, "the index waits for the node");
                lock(&store.progress.errors).insert(shard, error.to_string());
                thread::sleep(RETRY);
            }
            other => return other,
        }
    }
    Err(Trouble::Closed)
}

fn config(store: &Store, shard: u16) -> ReaderConfig {
    ReaderConfig::new(shard)
        .within(store.base.layout().scope())
        .credentials(store.base.credentials.clone())
        .at_seed()
        .level(ReadLevel::Committed)
        .max_bytes(READ_BYTES)
}

/// Waits for the recovery of a log. Returns its end offset and last epoch at that time.
fn recovered(store: &Store, shard: u16) -> Result<(u64, Epoch), Trouble> {
    while !store.is_closed() {
        if let Some(found) = store.base.recovered(shard) {
            return Ok(found);
        }
        thread::sleep(RECOVERY_POLL);
    }
    Err(Trouble::Closed)
}

/// Gives every task a start in this shard. The index has read the shard up to `next`.
fn set_starts(store: &Store, shard: u16, next: Option<u64>) -> Result<(), Trouble> {
    let (end, epoch) = recovered(store, shard)?;
    let at = |offset| RecordPosition { shard, offset };
    // Whatever reaches the log in this run is new, even if the log was longer once.
    lock(&store.marks).lower_starts(at(end), Epoch(u32::MAX));
    for task in store.base.tasks.iter().map(|task| &task.config.name) {
        let Some(since_us) = lock(&store.marks).lacks_start(task, shard) else {
            continue;
        };
        let start = if since_us == store.base.started_us {
            end
        } else {
            // A release before 0.3, or a run that crashed at once, saved only the time.
            first_since(store, shard, since_us, next.unwrap_or(end).min(end))?
        };
        if since_us == store.base.started_us && start > 0 {
            tracing::warn!(id = "ForwardNewTask", %task, shard,
                "this task is new in this data directory, and does not send the records before \
                 offset {start}; fix: to send them, as after a restore, run `millrace forward \
                 backfill {task}`");
        }
        lock(&store.marks).set_start(task, at(start), epoch);
    }
    Ok(())
}

/// The first offset that was appended at `since_us` or later, but at most `end`.
fn first_since(store: &Store, shard: u16, since_us: u64, end: u64) -> Result<u64, Trouble> {
    let from = store.index(|index| index.offset_at(shard, since_us))?;
    read_while(store, shard, from..end, |batch| Ok(batch.tick.0 < since_us))
}

/// The first pass over the records of a release before 0.5, from offset `from` on. See
/// `upgrade.rs`.
fn read_old(store: &Store, shard: u16, from: u64, news: &SyncSender<News>) -> Result<(), Trouble> {
    let end = lock(&store.old_ends).of(shard);
    let reached = read_while(store, shard, from..end, |batch| {
        store.progress.old_batches.fetch_add(1, Ordering::Relaxed);
        let sent = news.send(News::Old(batch));
        sent.map(|()| true).map_err(|_| Trouble::Closed)
    })?;
    lock(&store.old_ends).lower(&store.base.folder, shard, reached)
}

/// Reads these offsets until the log ends or `goes_on` is false. Returns where it stopped.
fn read_while(
    store: &Store,
    shard: u16,
    offsets: Range<u64>,
    mut goes_on: impl FnMut(RecordBatch) -> Result<bool, Trouble>,
) -> Result<u64, Trouble> {
    let (mut next, end) = (offsets.start, offsets.end);
    if next >= end {
        return Ok(end);
    }
    let config = config(store, shard).from_offset(next);
    let mut reader = Reader::connect([&store.base.node[..]], &config)?;
    let mut held = None;
    while next < end {
        match reader.next_batch() {
            Ok(Some(batch)) => {
                let (first, after) = (batch.first().0, batch.end().0);
                if first >= end {
                    return Ok(end);
                }
                if !goes_on(batch)? {
                    break;
                }
                next = after;
            }
            Ok(None) if is_behind(reader.ends(), &mut held) => return Err(Trouble::Later),
            Ok(None) => break,
            Err(ClientError::Failed(Failure::OutOfRange { offset, start, .. }))
                if offset < start =>
            {
                next = start;
                reader.seek(Start::Offset(Offset(start)));
            }
            Err(error) => return Err(error.into()),
        }
    }
    Ok(next.min(end))
}

/// Whether records that the node held at the first check are not yet known to be committed.
fn is_behind(ends: Option<Ends>, held: &mut Option<Offset>) -> bool {
    let Some(ends) = ends else { return false };
    // A new leader may have truncated some of them, and those will never be committed.
    let remaining = held.map_or(ends.held, |first| first.min(ends.held));
    ends.readable < *held.insert(remaining)
}

/// Passes batches on. Returns the offset at which the log was truncated, if that happens.
fn read(
    store: &Store,
    shard: u16,
    from: &mut Option<(u64, Epoch)>,
    is_at_end: &mut bool,
    news: &SyncSender<News>,
) -> Result<u64, Trouble> {
    let tell = |what| news.send(what).map_err(|_| Trouble::Closed);
    // The log end at the first call of `is_behind`.
    let (mut held, mut passed) = (None, 0);
    while !store.is_closed() {
        let config = config(store, shard);
        let config = match *from {
            Some((offset, epoch)) => config.resume(offset, epoch),
            None => config,
        };
        let config = if *is_at_end { config.follow() } else { config };
        let mut reader = Reader::connect([&store.base.node[..]], &config)?;
        while !store.is_closed() {
            let next = if *is_at_end {
                reader.next_batch_within(POLL_INTERVAL)
            } else {
                reader.next_batch()
            };
            if let (Ok(None), Some((Offset(offset), _))) = (&next, reader.position())
                && offset > from.map_or(0, |it| it.0).max(passed)
            {
                passed = offset;
                tell(News::Passed(RecordPosition { shard, offset }))?;
            }
            match next {
                Ok(Some(batch)) => {
                    *from = Some((batch.end().0, batch.epoch));
                    tell(News::Batch(batch))?;
                }
                Ok(None) if *is_at_end => {}
                // A restarted follower hears only from its leader what is committed.
                Ok(None) if is_behind(reader.ends(), &mut held) => thread::sleep(RETRY),
                Ok(None) => {
                    *is_at_end = true;
                    tell(News::Reached(shard))?;
                    break;
                }
                Err(ClientError::Failed(Failure::OutOfRange { offset, start, .. }))
                    if offset < start =>
                {
                    store.base.leave_out(LeftOut::Trimmed, start - offset);
                    *from = Some((start, Epoch(0)));
                    reader.seek(Start::Offset(Offset(start)));
                }
                Err(ClientError::Failed(Failure::Truncated { last_common })) => {
                    return Ok(last_common);
                }
                Err(error) => return Err(error.into()),
            }
        }
    }
    Err(Trouble::Closed)
}

/// The offset from which the log may lack the records that the index has read. The last of them was
/// of `epoch`, before offset `next`. Records may be gone after an operator discarded damaged or
/// diverged blocks, or put back an older copy of the log.
fn truncation(store: &Store, shard: u16, next: u64, epoch: Epoch) -> Result<Option<u64>, Trouble> {
    let (end, _) = recovered(store, shard)?;
    let is_ahead = next > end && !lock(&store.base.run.indexed).contains(&shard);
    if is_ahead {
        return Ok(Some(end));
    }
    let config = config(store, shard).resume(next, epoch);
    let answer = Reader::connect([&store.base.node[..]], &config)?.next_batch();
    if let Some(last_common) = last_common(answer)? {
        return Ok(Some(last_common));
    }
    // A log that was started anew counts its epochs from 1 again, so compare the record too.
    Ok((!has_last_record(store, shard, next, epoch)?).then_some(0))
}

/// Where the log was truncated, according to the answer to a read that resumes at a known record.
fn last_common(answer: Result<Option<RecordBatch>, ClientError>) -> Result<Option<u64>, Trouble> {
    match answer {
        Ok(_) => Ok(None),
        Err(ClientError::Failed(Failure::Truncated { last_common })) => Ok(Some(last_common)),
        Err(ClientError::Failed(Failure::OutOfRange { offset, start, .. })) if offset < start => {
            Ok(None)
        }
        Err(error) => Err(error.into()),
    }
}

/// False if the record before offset `next` is not the record that the index has read there.
fn has_last_record(store: &Store, shard: u16, next: u64, epoch: Epoch) -> Result<bool, Trouble> {
    let Some(offset) = next.checked_sub(1) else {
        return Ok(true);
    };
    let mut records = store.base.records();
    let Some(batch) = records.kept(RecordPosition { shard, offset })? else {
        return Ok(true);
    };
    if epoch.0 > 0 && batch.epoch != epoch {
        return Ok(false);
    }
    if !batch.is_update()
        && let Some((_, record)) = batch.records().find(|(at, _)| at.0 == offset)
    {
        let entry = entry_of(record.key, shard, store.spread);
        let time = record.timestamp;
        return store.index(|index| {
            let index = index.snapshot()?;
            // The record may have a later time, and the row that had its own may be gone.
            let may_have_moved = index.run_before(&entry, time)?.is_some();
            Ok(may_have_moved || !index.rows(&entry, time, time, 1)?.is_empty())
        });
    }
    Ok(true)
}

#[cfg(test)]
#[path = "follow_tests.rs"]
mod tests;
