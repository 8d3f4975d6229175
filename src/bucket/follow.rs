//! Follows the committed records of one shard, for the indexer.
//!
//! It reads as an ordinary client of the node, so appends never wait for it. It pauses while the
//! indexer is busy.

use super::index::RecordPosition;
use super::store::{LeftOut, Store, Trouble};
use crate::client::driver::blocking::Reader;
use crate::client::driver::{ClientError, ReaderConfig};
use crate::client::{Ends, Failure, RecordBatch, Start};
use crate::forward::ring::Reference;
use crate::types::{Epoch, Offset, ReadLevel};
use std::sync::Arc;
use std::sync::mpsc::SyncSender;
use std::thread;
use std::time::Duration;

/// Delay before retrying a read from a node that does not answer or is behind.
const RETRY: Duration = Duration::from_millis(200);

/// How often a reader that waits for new records checks whether the store is closed.
const LOOK: Duration = Duration::from_secs(1);

/// Size limit of a read response. A response may exceed it by one batch.
const READ_BYTES: u32 = 256 << 10;

/// What reaches the indexer.
pub(super) enum News {
    /// Records that were committed.
    Batch(RecordBatch),
    /// The reader has read all records that this shard had committed when the bucket was opened.
    Reached(u16),
    /// References to queue again.
    Again(Again),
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
    /// Receives true once the references are in the ring, false if they did not fit.
    pub(super) done: SyncSender<bool>,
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
    while !store.is_closed() {
        let fits = match from {
            Some((next, epoch)) if !is_checked => check(store, shard, next, epoch),
            _ => Ok(()),
        };
        let ended = fits.and_then(|()| {
            is_checked = true;
            read(store, shard, &mut from, &mut is_at_end, news)
        });
        match ended {
            Err(Trouble::Node(ClientError::Failed(Failure::Truncated {
                last_common: offset,
            }))) => {
                let mut places = vec![RecordPosition { shard, offset }];
                // The rebuild forgets all epochs, so this is the last chance to check other shards.
                for (shard, next) in store.index(|index| index.logs())? {
                    let epoch = store.index(|index| index.epoch(shard))?;
                    places.extend(
                        truncation(store, shard, next, epoch)?
                            .map(|offset| RecordPosition { shard, offset }),
                    );
                }
                return news
                    .send(News::Truncated(places))
                    .map_err(|_| Trouble::Closed);
            }
            Err(Trouble::Node(error)) => {
                tracing::debug!(shard, %error, "the index waits for the node");
                thread::sleep(RETRY);
            }
            other => return other,
        }
    }
    Err(Trouble::Closed)
}

/// Whether records that the node held at the first check are not yet known to be committed.
fn is_behind(ends: Option<Ends>, held: &mut Option<Offset>) -> bool {
    ends.is_some_and(|ends| ends.readable < *held.get_or_insert(ends.held))
}

fn read(
    store: &Store,
    shard: u16,
    from: &mut Option<(u64, Epoch)>,
    is_at_end: &mut bool,
    news: &SyncSender<News>,
) -> Result<(), Trouble> {
    let tell = |what| news.send(what).map_err(|_| Trouble::Closed);
    // The log end at the first call of `is_behind`.
    let mut held = None;
    while !store.is_closed() {
        let config = ReaderConfig::new(shard)
            .credentials(store.base.credentials.clone())
            .at_seed()
            .level(ReadLevel::Committed)
            .max_bytes(READ_BYTES);
        let config = match *from {
            Some((offset, epoch)) => config.resume(offset, epoch),
            None => config,
        };
        let config = if *is_at_end { config.follow() } else { config };
        let mut reader = Reader::connect([&store.base.node[..]], &config)?;
        while !store.is_closed() {
            let next = if *is_at_end {
                reader.next_batch_within(LOOK)
            } else {
                reader.next_batch()
            };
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
                Err(error) => return Err(error.into()),
            }
        }
    }
    Err(Trouble::Closed)
}

/// Checks that the log still has the shard's last indexed record. The record may be gone after an
/// operator discarded damaged or diverged blocks. Fails while the log ends before the record.
fn check(store: &Store, shard: u16, next: u64, epoch: Epoch) -> Result<(), Trouble> {
    let Some(last) = next.checked_sub(1) else {
        return Ok(());
    };
    if let Some(last_common) = truncation(store, shard, next, epoch)? {
        return Err(ClientError::Failed(Failure::Truncated { last_common }).into());
    }
    // A log that was started anew counts its epochs from 1 again, so compare the record too.
    let mut records = store.base.records();
    let stale = || Trouble::Stale(format!("offset {last} of shard {shard} is another record"));
    let Some(batch) = records.kept(RecordPosition {
        shard,
        offset: last,
    })?
    else {
        return Ok(());
    };
    if epoch.0 > 0 && batch.epoch != epoch {
        return Err(stale());
    }
    if !batch.is_update()
        && let Some((_, record)) = batch.records().find(|(at, _)| at.0 == last)
        && let Ok(entry) = std::str::from_utf8(record.key)
        && super::is_entry(entry)
        && store.shard_of(entry) == shard
    {
        let time = record.timestamp;
        let known = store.index(|index| index.look()?.rows(entry, time, time, 1))?;
        known.first().ok_or_else(stale)?;
    }
    Ok(())
}

/// Where the log was truncated, if the node says that it has dropped the record of `epoch` before
/// offset `next`.
fn truncation(store: &Store, shard: u16, next: u64, epoch: Epoch) -> Result<Option<u64>, Trouble> {
    let config = ReaderConfig::new(shard)
        .credentials(store.base.credentials.clone())
        .at_seed()
        .resume(next, epoch);
    match Reader::connect([&store.base.node[..]], &config)?.next_batch() {
        Err(ClientError::Failed(Failure::Truncated { last_common })) => Ok(Some(last_common)),
        _ => Ok(None),
    }
}
