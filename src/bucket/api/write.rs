//! Writes records and changes labels.
//!
//! For each entry and time, the first record wins. If the index already has that entry and time,
//! the new record gets 409 and is not appended. Two requests may still race: each waits for the
//! index after its append, and the loser gets 409.
//!
//! An unknown outcome or a temporary failure of one record fails the whole request with 503. The
//! reason: a replicating ReductStore retries a failed request, but drops a record that gets its own
//! 503 in a successful request. On the retry, the records that were written get 409.

use super::answer::{Refusal, Refusals, batch, done};
use super::incoming::{Incoming, Room};
use super::path::{Entry, Part, number};
use super::source::Source;
use crate::bucket::index::RecordPosition;
use crate::bucket::is_entry;
use crate::bucket::store::{LeftOut, Store, lock};
use crate::client::NewRecord;
use crate::client::driver::tokio::Producer;
use crate::client::driver::{Ack, ProducerConfig};
use crate::forward::http::{CONTENT_TYPE, DEFAULT_TYPE, Head, read_batch};
use crate::limits::BATCH_HEADER;
use crate::types::OriginId;
use axum::http::HeaderMap;
use axum::http::request::Parts;
use axum::response::Response;
use std::collections::BTreeMap;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};
use tokio::sync::OnceCell;
use tokio::time::sleep;

/// Timeout of an append. A client with a 30 s timeout still receives the outcome.
const APPEND: Duration = Duration::from_secs(10);
/// How long to wait for an appended record to be indexed.
const INDEX: Duration = Duration::from_secs(10);
/// How often the index is polled during that wait.
const LOOK: Duration = Duration::from_millis(2);

/// Appends for all requests.
pub(super) struct Writer {
    source: Arc<Source>,
    max_batch_bytes: usize,
    /// Connected when it is first needed: the node may still be starting.
    producer: OnceCell<Producer>,
    /// Memory for incoming values.
    room: Room,
    /// For each shard, the offset of the last append that was not indexed within `INDEX`, and the
    /// cluster that acknowledged the append.
    late: Mutex<BTreeMap<u16, (u64, OriginId)>>,
}

impl Writer {
    pub(super) fn new(source: Arc<Source>, max_batch_bytes: usize) -> Writer {
        Writer {
            source,
            max_batch_bytes,
            producer: OnceCell::new(),
            room: Room::new(),
            late: Mutex::default(),
        }
    }

    async fn producer(&self) -> Result<&Producer, Refusal> {
        let node = [self.source.base().node.clone()];
        let config = ProducerConfig::new()
            .credentials(self.source.base().credentials.clone())
            .timeout(APPEND)
            .connect_timeout(APPEND);
        let connect = || Producer::connect(node, &config);
        Ok(self.producer.get_or_try_init(connect).await?)
    }

    pub(super) async fn write(
        &self,
        entry: &Entry,
        part: Part,
        head: &Parts,
        body: &mut Incoming,
    ) -> Result<Response, Refusal> {
        let heads = heads(part, head)?;
        let bytes = heads
            .iter()
            .fold(0u64, |sum, head| sum.saturating_add(head.length));
        let length = head.headers.get("content-length");
        if length.is_some_and(|length| *length != bytes.to_string()) {
            let text = "content-length header does not match the sum of the content-lengths in the \
                        headers";
            return Err(Refusal::new(422, text));
        }
        finish(part, self.append(entry, heads, body).await?)
    }

    async fn append(
        &self,
        entry: &Entry,
        heads: Vec<Head>,
        body: &mut Incoming,
    ) -> Result<Refusals, Refusal> {
        let store = self.source.store()?;
        let shard = store.shard_of(&entry.name);
        let late = lock(&self.late).get(&shard).copied();
        let indexed = store.progress.next(shard);
        if let Some((offset, cluster)) = late
            && indexed <= offset
        {
            // After a forced promotion, the late record may never arrive.
            let end = store.base.end_after_primary(cluster, shard);
            if end.is_none_or(|end| indexed < end) {
                // The records of this request may already be in the log.
                return Err(not_indexed());
            }
            lock(&self.late).remove(&shard);
        }
        let producer = self.producer().await?;
        let (mut refusals, mut sent) = (Refusals::new(), Vec::new());
        for head in heads {
            let (time, length) = (head.time, head.length);
            match self.check(&store, entry, &head) {
                Ok(()) => {}
                Err(refusal) if refusal.status == 503 => return Err(refusal),
                Err(refusal) => {
                    body.take(length, |_| {}).await?;
                    refusals.insert(time, refusal);
                    continue;
                }
            }
            let _room = self.room.take(length).await?;
            let mut value = Vec::with_capacity(length as usize);
            body.take(length, |piece| value.extend_from_slice(piece))
                .await?;
            match producer
                .send(record(&entry.name, head, value))
                .await
                .map_err(Refusal::from)
            {
                Ok(pending) => sent.push((time, pending)),
                // No retry can succeed, so refuse only this record.
                Err(refusal) if matches!(refusal.status, 413 | 422) => {
                    refusals.insert(time, refusal);
                }
                Err(refusal) => return Err(refusal),
            }
        }
        let mut acks = Vec::new();
        for (time, pending) in sent {
            acks.push((time, pending.await?));
        }
        let ends = acks.iter().map(|(_, ack)| ack);
        self.wait(&store, ends.max_by_key(|ack| ack.offset)).await?;
        for (time, ack) in acks {
            let rows =
                store.index(|index| index.look()?.rows(&entry.name, time, time, usize::MAX))?;
            let (shard, offset) = (ack.shard.0, ack.offset.0);
            if !rows
                .iter()
                .any(|row| row.place == RecordPosition { shard, offset })
            {
                refusals.insert(time, taken(time));
            }
        }
        Ok(refusals)
    }

    /// Whether a record may be appended.
    fn check(&self, store: &Store, entry: &Entry, head: &Head) -> Result<(), Refusal> {
        self.source.check_bucket(&entry.bucket)?;
        if !is_entry(&entry.name) {
            let text = "Entry name can contain only letters, digits and [-,_,/] symbols, at most \
                        255";
            return Err(Refusal::new(422, text));
        }
        if let Some(fault) = &head.fault {
            return Err(Refusal::new(422, fault.to_string()));
        }
        if head.labels.contains_key(CONTENT_TYPE) {
            let text = "the label content-type is for the content type of the record; fix: choose \
                        another name";
            return Err(Refusal::new(422, text));
        }
        let most = (self.max_batch_bytes - BATCH_HEADER) as u64;
        if head.length > most {
            self.source.base().leave_out(LeftOut::Large, 1);
            let text = format!(
                "the record has {} bytes, at most {most} fit a batch here; fix: make it smaller \
                 or raise link.max_batch_bytes on all nodes",
                head.length
            );
            return Err(Refusal::new(413, text));
        }
        match self.has(store, &entry.name, head.time)? {
            true => Err(taken(head.time)),
            false => Ok(()),
        }
    }

    /// Whether the bucket has a record.
    fn has(&self, store: &Store, entry: &str, time: u64) -> Result<bool, Refusal> {
        let rows = store.index(|index| index.look()?.rows(entry, time, time, usize::MAX))?;
        Ok(rows.iter().any(|row| self.source.is_kept(row)))
    }

    /// Waits until the last append is indexed. After a timeout, writes to that shard are refused
    /// until the index catches up. Otherwise a retrying client would fill the log with duplicates.
    async fn wait(&self, store: &Store, last: Option<&Ack>) -> Result<(), Refusal> {
        let Some(last) = last else {
            return Ok(());
        };
        let cluster = self.producer().await?.cluster().cluster;
        let until = Instant::now() + INDEX;
        while store.progress.next(last.shard.0) <= last.offset.0 {
            if store.is_closed() || Instant::now() > until {
                lock(&self.late).insert(last.shard.0, (last.offset.0, cluster));
                return Err(not_indexed());
            }
            store.progress.hurry.store(true, Ordering::Release);
            sleep(LOOK).await;
        }
        Ok(())
    }

    pub(super) async fn update(
        &self,
        entry: &Entry,
        part: Part,
        head: &Parts,
    ) -> Result<Response, Refusal> {
        self.source.check_bucket(&entry.bucket)?;
        let heads = match part {
            Part::Batch => heads(part, head)?,
            _ => {
                // An update has no value, so the declared length does not matter.
                let pairs = pairs(&head.headers)?.into_iter();
                let labels = pairs.filter(|(name, _)| *name != "content-length");
                let time = time_of(head)?;
                vec![Head::from_single(
                    time,
                    labels.chain([("content-length", "0")]),
                )?]
            }
        };
        let store = self.source.store()?;
        let producer = self.producer().await?;
        let (mut refusals, mut sent) = (Refusals::new(), Vec::new());
        for mut head in heads {
            let time = head.time;
            // Clients name a content type in every request.
            head.content_type.clear();
            if !self.has(&store, &entry.name, time)? {
                refusals.insert(time, self.source.no_record(&entry.name, time));
            } else if !head.labels.is_empty() {
                sent.push(
                    producer
                        .update(record(&entry.name, head, Vec::new()))
                        .await?,
                );
            }
        }
        let mut last: Option<Ack> = None;
        for pending in sent {
            let ack = pending.await?;
            last = last.filter(|last| last.offset > ack.offset).or(Some(ack));
        }
        self.wait(&store, last.as_ref()).await?;
        finish(part, refusals)
    }
}

/// The headers of a request. Refuses a value that is not visible ASCII, because clients could not
/// read it back.
fn pairs(headers: &HeaderMap) -> Result<Vec<(&str, &str)>, Refusal> {
    let pairs = headers.iter().map(|(name, value)| {
        let name = name.as_str();
        match value.to_str() {
            Ok(value) => Ok((name, value)),
            Err(_) if !name.starts_with("x-reduct-") => Ok((name, "")),
            Err(_) => {
                let text = format!("{name} is not ASCII; fix: percent-encode it");
                Err(Refusal::new(422, text))
            }
        }
    });
    pairs.collect()
}

fn heads(part: Part, head: &Parts) -> Result<Vec<Head>, Refusal> {
    let pairs = pairs(&head.headers)?;
    Ok(match part {
        Part::Batch => read_batch(pairs)?,
        _ => vec![Head::from_single(time_of(head)?, pairs)?],
    })
}

fn time_of(head: &Parts) -> Result<u64, Refusal> {
    let time = number(head.uri.query(), "ts")?;
    time.ok_or_else(|| Refusal::new(422, "'ts' parameter is required"))
}

/// A record, or the labels that change.
fn record(entry: &str, head: Head, value: Vec<u8>) -> NewRecord {
    let labels = head.labels.into_iter();
    let mut labels: Vec<(Vec<u8>, Vec<u8>)> = labels
        .map(|(name, value)| (name.into_bytes(), value.into_bytes()))
        .collect();
    if !matches!(&head.content_type[..], "" | DEFAULT_TYPE) {
        labels.push((CONTENT_TYPE.into(), head.content_type.into_bytes()));
    }
    NewRecord {
        shard: None,
        timestamp_us: Some(head.time),
        key: entry.into(),
        labels,
        value,
    }
}

fn taken(time: u64) -> Refusal {
    Refusal::new(
        409,
        format!("A record with timestamp {time} already exists"),
    )
}

fn not_indexed() -> Refusal {
    let text = "the records were appended, but the index does not have them yet; fix: try again; a \
                409 then means that the record is already written";
    Refusal::new(503, text)
}

/// Builds the response. A single-record request gets the status of its record.
fn finish(part: Part, mut refusals: Refusals) -> Result<Response, Refusal> {
    match (part, refusals.pop_first()) {
        (_, None) => Ok(done()),
        (Part::Batch, Some((time, refusal))) => {
            refusals.insert(time, refusal);
            Ok(batch(refusals))
        }
        (_, Some((_, refusal))) => Err(refusal),
    }
}
