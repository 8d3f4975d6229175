//! Writes records and changes labels.
//!
//! For each entry and time, the first record wins. If the index already has that entry and time,
//! the new record gets 409 and is not appended. Two requests may still race: each waits for the
//! index after its append, and the loser gets 409. The producer's id tells the indexer that such a
//! record is a repeat, which must not get the next free time.
//!
//! An unknown outcome or a temporary failure of one record fails the whole request with 503. The
//! reason: a replicating ReductStore retries a failed request, but drops a record that gets its own
//! 503 in a successful request. On the retry, the records that were written get 409.

use super::answer::{ApiError, ApiErrors};
use super::incoming::{Incoming, Room};
use super::request::Changes;
use super::source::Source;
use crate::bucket::index::{RecordPosition, Row};
use crate::bucket::is_entry;
use crate::bucket::store::{LeftOut, Store, lock};
use crate::bucket::stream::Layout;
use crate::rules::http::{Attempt, CONTENT_TYPE, Head};
use axum::response::Response;
use millrace_client::NewRecord;
use millrace_client::driver::tokio::Producer;
use millrace_client::driver::{Ack, ProducerConfig};
use millrace_wire::limits::{BATCH_HEADER, BUCKET_BODY_BYTES};
use millrace_wire::record::BATCH_MAX;
use millrace_wire::types::{OriginId, ShardId};
use std::collections::BTreeMap;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};
use tokio::time::sleep;

/// Timeout of an append. A client with a 30 s timeout still receives the outcome.
const APPEND: Duration = Duration::from_secs(10);
/// How long to wait for an appended record to be indexed.
const INDEX: Duration = Duration::from_secs(10);
/// How often the index is polled during that wait.
const POLL_INTERVAL: Duration = Duration::from_millis(2);

/// No larger value fits a batch, however well it compresses. The producer judges smaller ones.
const VALUE_MOST: u64 = (BATCH_MAX - BATCH_HEADER) as u64;

/// Appends for all requests.
pub(super) struct Writer {
    source: Arc<Source>,
    /// Connected when it is first needed, because the node may still be starting, and again when
    /// the stream has changed.
    producer: tokio::sync::Mutex<Option<(Arc<Layout>, Producer)>>,
    /// Memory for incoming values.
    room: Room,
    /// For each shard, the offset of the last append that was not indexed within `INDEX`, and the
    /// cluster that acknowledged the append.
    late: Mutex<BTreeMap<u16, (u64, OriginId)>>,
}

impl Writer {
    pub(super) fn new(source: Arc<Source>) -> Writer {
        Writer {
            room: Room::new("memory for writes", source.base().board.clone()),
            source,
            producer: Default::default(),
            late: Mutex::default(),
        }
    }

    async fn producer(&self) -> Result<Producer, ApiError> {
        let (mut kept, layout) = (self.producer.lock().await, self.source.base().layout());
        if let Some((_, producer)) = kept.as_ref().filter(|it| Arc::ptr_eq(&it.0, &layout)) {
            return Ok(producer.clone());
        }
        let node = [self.source.base().node.clone()];
        let config = ProducerConfig::new()
            .credentials(self.source.base().credentials.clone())
            // A request answers with its failures, and standard error may block.
            .on_failure(|_, _| {})
            .of_bucket_api()
            .within(layout.scope())
            .timeout(APPEND)
            .connect_timeout(APPEND);
        let producer = Producer::connect(node, &config).await?;
        if kept.replace((layout, producer.clone())).is_some() {
            lock(&self.late).clear();
        }
        Ok(producer)
    }

    /// Writes the records of a request, or changes their labels.
    pub(super) async fn carry_out(
        &self,
        changes: Changes,
        body: &mut Incoming,
    ) -> Result<Response, ApiError> {
        let store = self.source.store()?;
        for (entry, _) in changes.records() {
            self.source.check_index(Some(entry))?;
        }
        let refusals = if changes.is_update {
            self.update(&store, &changes).await?
        } else {
            let mut refusals = self.check_all(&store, &changes)?;
            self.append(&store, &changes, body, &mut refusals).await?;
            refusals
        };
        changes.answer(refusals)
    }

    /// Finds the records that are refused whatever their values are.
    fn check_all(&self, store: &Store, changes: &Changes) -> Result<ApiErrors, ApiError> {
        let (mut refusals, mut unwanted) = (ApiErrors::new(), 0u64);
        for (entry, _) in changes.records() {
            self.check_late(store, store.shard_of(entry))?;
        }
        let are_there = self.has_each(store, changes)?;
        for (place, (entry, head)) in changes.records().enumerate() {
            let bucket = self.source.check_bucket(&changes.bucket);
            match bucket.and_then(|()| self.check(entry, head, are_there[place])) {
                Ok(()) if unwanted > BUCKET_BODY_BYTES => {
                    let text = format!(
                        "record {} follows {unwanted} bytes of records that are too large; fix: \
                         leave them out",
                        head.time
                    );
                    return Err(ApiError::new(413, text));
                }
                Ok(()) => {}
                Err(refusal) if refusal.status == 503 => return Err(refusal),
                Err(refusal) => {
                    if head.length > VALUE_MOST {
                        unwanted = unwanted.saturating_add(head.length);
                    }
                    refusals.insert(place, refusal);
                }
            }
        }
        Ok(refusals)
    }

    /// Fails while an earlier append to this shard is missing from the index.
    fn check_late(&self, store: &Store, shard: u16) -> Result<(), ApiError> {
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
        Ok(())
    }

    /// Appends the records that are not refused yet. Reads the body only up to the last of them.
    async fn append(
        &self,
        store: &Store,
        changes: &Changes,
        body: &mut Incoming,
        refusals: &mut ApiErrors,
    ) -> Result<(), ApiError> {
        let (mut sent, mut skipped) = (Vec::new(), 0u64);
        let count = changes.records().len();
        for (place, (entry, head)) in changes.records().enumerate() {
            if refusals.contains_key(&place) {
                skipped = skipped.saturating_add(head.length);
                continue;
            }
            let producer = self.producer().await?;
            body.take(std::mem::take(&mut skipped), |_| {}).await?;
            let is_last = place + 1 == count;
            let (value, _room) = self.room.receive(body, head.length, is_last).await?;
            let mut record = record(store, entry, head, Attempt::Write, value);
            record
                .labels
                .retain(|(_, value)| changes.keeps_empty_labels() || !value.is_empty());
            match producer.send(record).await.map_err(ApiError::from) {
                Ok(pending) => sent.push(((place, entry, head.time), pending)),
                // No retry can succeed, so refuse only this record.
                Err(refusal) if matches!(refusal.status, 413 | 422) => {
                    if refusal.status == 413 {
                        self.source.base().leave_out(LeftOut::Large, 1);
                    }
                    refusals.insert(place, refusal);
                }
                Err(refusal) => return Err(refusal),
            }
        }
        let (mut records, mut acks) = (Vec::new(), Vec::new());
        for (record, pending) in sent {
            records.push(record);
            acks.push(pending.await?);
        }
        self.wait(store, &acks).await?;
        let rows = store.rows_at(records.iter().map(|&(_, entry, time)| (entry, time)))?;
        for (((place, _, time), ack), rows) in records.into_iter().zip(acks).zip(rows) {
            let (shard, offset) = (ack.shard.0, ack.offset.0);
            let own = RecordPosition { shard, offset };
            if !rows.iter().any(|row| row.place == own) {
                refusals.insert(place, taken(time));
            }
        }
        Ok(())
    }

    /// Whether a record may be appended.
    fn check(&self, entry: &str, head: &Head, is_there: bool) -> Result<(), ApiError> {
        if !is_entry(entry) {
            let text = "Entry name can contain only letters, digits and [-,_,/] symbols, at most \
                        255";
            return Err(ApiError::new(422, text));
        }
        check_labels(head)?;
        if head.length > VALUE_MOST {
            self.source.base().leave_out(LeftOut::Large, 1);
            let text = format!(
                "the record has {} bytes, and no batch holds more than {VALUE_MOST}; fix: make it \
                 smaller",
                head.length
            );
            return Err(ApiError::new(413, text));
        }
        if is_there {
            return Err(taken(head.time));
        }
        Ok(())
    }

    /// For each record of a request, whether the bucket has it.
    fn has_each(&self, store: &Store, changes: &Changes) -> Result<Vec<bool>, ApiError> {
        let rows = store.rows_at(changes.records().map(|(entry, head)| (entry, head.time)))?;
        let has = |rows: &Vec<Row>| rows.iter().any(|row| self.source.is_kept(row));
        Ok(rows.iter().map(has).collect())
    }

    /// Waits until these appends are indexed. After a timeout, writes to their shards are refused
    /// until the index catches up. Otherwise a retrying client would fill the log with duplicates.
    async fn wait(&self, store: &Store, acks: &[Ack]) -> Result<(), ApiError> {
        let is_late = |ack: &&Ack| store.progress.next(ack.shard.0) <= ack.offset.0;
        let until = Instant::now() + INDEX;
        while acks.iter().any(|ack| is_late(&ack)) {
            if store.is_closed() || Instant::now() > until {
                let cluster = self.producer().await?.cluster().cluster;
                // The acks of a shard come in the order of their offsets.
                let late = acks.iter().filter(is_late);
                lock(&self.late).extend(late.map(|ack| (ack.shard.0, (ack.offset.0, cluster))));
                return Err(not_indexed());
            }
            store.progress.hurry.store(true, Ordering::Release);
            sleep(POLL_INTERVAL).await;
        }
        Ok(())
    }

    async fn update(&self, store: &Store, changes: &Changes) -> Result<ApiErrors, ApiError> {
        self.source.check_bucket(&changes.bucket)?;
        let producer = self.producer().await?;
        let (mut refusals, mut sent) = (ApiErrors::new(), Vec::new());
        let are_there = self.has_each(store, changes)?;
        for (place, (entry, head)) in changes.records().enumerate() {
            if let Some(fault) = &head.fault {
                refusals.insert(place, fault.clone().into());
            } else if !are_there[place] {
                refusals.insert(place, self.source.no_record(entry, head.time));
            } else {
                let mut update = record(store, entry, head, Attempt::Update, Vec::new());
                if update.labels.is_empty() {
                    continue;
                }
                if changes.has_lost_case() {
                    self.restore_case(entry, head.time, &mut update).await?;
                }
                sent.push(producer.update(update).await?);
            }
        }
        let mut acks = Vec::new();
        for pending in sent {
            acks.push(pending.await?);
        }
        self.wait(store, &acks).await?;
        Ok(refusals)
    }

    /// Spells the labels of an update as the record does. HTTP turns `deviceId` into `deviceid` in
    /// a request for one record, which would add a second label beside the record's own.
    async fn restore_case(
        &self,
        entry: &str,
        time: u64,
        update: &mut NewRecord,
    ) -> Result<(), ApiError> {
        let entry = entry.to_owned();
        let find = move |source: &Source, store: &Store| source.find(store, &entry, Some(time));
        let own = self.source.apart(find).await?.1.labels;
        for (name, _) in &mut update.labels {
            if !own.contains_key(name)
                && let Some(known) = own.keys().find(|known| known.eq_ignore_ascii_case(name))
            {
                name.clone_from(known);
            }
        }
        Ok(())
    }
}

fn check_labels(head: &Head) -> Result<(), ApiError> {
    if let Some(fault) = &head.fault {
        return Err(fault.clone().into());
    }
    if head.labels.contains_key(CONTENT_TYPE) {
        let text = "the label content-type is for the content type of the record; fix: choose \
                    another name";
        return Err(ApiError::new(422, text));
    }
    Ok(())
}

/// A record, or the labels that change.
fn record(store: &Store, entry: &str, head: &Head, attempt: Attempt, value: Vec<u8>) -> NewRecord {
    NewRecord {
        shard: Some(ShardId(store.shard_of(entry))),
        timestamp_us: Some(head.time),
        key: entry.into(),
        labels: head.clone().into_labels(attempt),
        value,
    }
}

fn taken(time: u64) -> ApiError {
    ApiError::new(
        409,
        format!("A record with timestamp {time} already exists"),
    )
}

fn not_indexed() -> ApiError {
    let text = "the records were appended, but the index does not have them yet; fix: try again; a \
                409 then means that the record is already written";
    ApiError::new(503, text)
}
