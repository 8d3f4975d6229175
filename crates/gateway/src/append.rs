//! Checks all of a body, and appends its records.
//!
//! The body is sent in rounds. Each takes as many records as fit one batch, and sends each shard
//! its part of them as a transaction. A shard gets no more after its first failure, so its
//! acknowledged records are a prefix of its records in the body.

use super::body::{Format, Item, Records};
use super::error::json_answer;
use super::query::Query;
use super::shards::silent;
use super::upload::Upload;
use super::{Clients, Gateway, HttpError, media};
use crate::lines::json::splits_key;
use crate::lines::text::has_more_labels;
use axum::http::HeaderValue;
use axum::response::Response;
use futures_lite::future::or;
use millrace_client::driver::tokio::Pending;
use millrace_client::driver::{ClientError, Expect};
use millrace_client::{Bulk, NewRecord, RecordRef, Scope, shard_of_key};
use millrace_wire::limits::{BATCH_HEADER, EPOCH_MAX};
use millrace_wire::streams::DEFAULT;
use millrace_wire::types::{Epoch, ShardId};
use serde_json::{Value, json};
use std::collections::BTreeMap;
use tokio::task::{JoinHandle, yield_now};

/// Bytes of records that are checked before other requests get a turn.
const TURN_BYTES: usize = 256 << 10;

/// The header for input that was stored, but may have been meant otherwise.
const WARNING: &str = "millrace-warning";
const JOINED_LABELS: &str =
    "a label's value seems to hold more labels; fix: write label=a=1&label=b=2";
const SPLIT_KEY: &str = "a line names another shard than its key has here; fix: add by_key=true";

/// What the parameters ask for.
struct Order {
    format: Option<Format>,
    template: NewRecord,
    by_key: bool,
    condition: Option<(u64, Epoch)>,
}

impl Order {
    fn new(query: &Query) -> Result<Order, HttpError> {
        let format = query.word("format", "must be lines, json or value", Format::from_name)?;
        let mut template = NewRecord::default().key(query.bytes("key").unwrap_or_default());
        for label in query.all("label") {
            let at = label
                .iter()
                .position(|byte| *byte == b'=')
                .filter(|at| *at > 0);
            let text = "`label` must be NAME=VALUE; fix: write for example label=unit=C";
            let at = at.ok_or_else(|| HttpError::bad(text))?;
            template = template.label(&label[..at], &label[at + 1..]);
        }
        let offset = query.number("if_offset", u64::MAX)?;
        let epoch = query.number("if_epoch", EPOCH_MAX.into())?;
        if offset.is_none() && epoch.is_some() {
            return Err(HttpError::bad("`if_epoch` needs `if_offset`; fix: add it"));
        }
        let epoch = Epoch(epoch.unwrap_or(0) as u32);
        Ok(Order {
            format,
            template,
            by_key: query.flag("by_key")?.unwrap_or(false),
            condition: offset.map(|offset| (offset, epoch)),
        })
    }
}

/// What fits one batch. Each request asks anew, because the nodes may restart with other limits.
#[derive(Clone, Copy)]
struct BatchLimits {
    records: usize,
    bytes: usize,
}

impl BatchLimits {
    fn of(clients: &Clients) -> BatchLimits {
        let cluster = clients.producer.cluster();
        BatchLimits {
            records: cluster.max_batch_records as usize,
            bytes: cluster.max_batch_bytes as usize,
        }
    }

    fn allow(self, records: usize, bytes: usize) -> bool {
        records <= self.records && BATCH_HEADER + bytes <= self.bytes
    }
}

/// Answers a `POST`. `shard` is the path's, if it has one.
pub(super) async fn run(
    gateway: &Gateway,
    shard: Option<&str>,
    query: &Query,
    upload: &mut Upload,
) -> Result<Response, HttpError> {
    let order = Order::new(query)?;
    upload.check()?;
    let hold = upload.activity.hold();
    let clients = gateway.clients().await?;
    let of_path = shard.map(|text| clients.shard(text)).transpose()?;
    drop(hold);
    let body = upload.receive(gateway, clients, of_path).await?;
    let _hold = upload.activity.hold();
    let format = match order.format {
        Some(format) => format,
        None => media::format_of(&upload.content_type)?,
    };
    let limits = BatchLimits::of(clients);
    let records = Records::new(&body.bytes, format, &order.template, limits.bytes);
    let stream = match &gateway.scope {
        Scope::Stream(entry) => entry.name.as_str(),
        _ => DEFAULT,
    };
    let records = records.bound_for(stream, order.by_key.then(|| clients.shards.count()));
    let needs_exact_size = order.condition.is_some();
    let check = Append::check(
        gateway,
        clients,
        limits,
        of_path,
        records.clone(),
        needs_exact_size,
    );
    let mut append = check.await?;
    if let (Some(shard), Some((offset, epoch))) = (of_path, order.condition) {
        if !limits.allow(append.unsent, append.bytes) {
            return Err(HttpError::too_large(format!(
                "a body with a condition must fit one batch of {} bytes; fix: send fewer records",
                limits.bytes
            )));
        }
        // Beyond the log's end, the condition fails by its offset.
        let checked = clients.shards.check_epoch(shard, offset, epoch).await;
        checked.or_else(|it| it.log_end().map(drop).ok_or(it.with("records", 0)))?;
        append.expect = Some(Expect::offset(offset).epoch(epoch));
    }
    append.send(records).await;
    drop(body);
    let joins_labels = order
        .template
        .labels
        .iter()
        .any(|(_, value)| has_more_labels(value));
    let warnings = [
        joins_labels.then_some(JOINED_LABELS),
        append.splits_keys.then_some(SPLIT_KEY),
    ];
    let mut answer = append.finish().await?;
    for text in warnings.into_iter().flatten() {
        answer
            .headers_mut()
            .append(WARNING, HeaderValue::from_static(text));
    }
    Ok(answer)
}

/// The records of a body that go to one shard.
#[derive(Default)]
struct Part {
    records: usize,
    acked: usize,
    /// The offsets from the first acknowledged record to the last.
    offsets: Option<(u64, u64)>,
    failure: Option<HttpError>,
}

/// A batch that waits for its outcome.
struct Sent {
    shard: u16,
    records: usize,
    outcome: JoinHandle<Result<u64, HttpError>>,
}

/// A body whose records are all valid, on its way to the cluster.
struct Append<'a> {
    gateway: &'a Gateway,
    clients: &'a Clients,
    limits: BatchLimits,
    of_path: Option<u16>,
    /// The shard of the records that choose none.
    of_others: u16,
    expect: Option<Expect>,
    /// Whether a line names another shard than that of its key.
    splits_keys: bool,
    /// The size of all records, or a little more.
    bytes: usize,
    unsent: usize,
    parts: BTreeMap<u16, Part>,
    sent: Vec<Sent>,
}

/// The shard that a record names, or else that of its key, unless the path has one.
fn own_shard(clients: &Clients, of_path: Option<u16>, record: &RecordRef<'_>) -> Option<u16> {
    let has_key = of_path.is_none() && !record.key.is_empty();
    let of_key = has_key.then(|| shard_of_key(record.key, clients.shards.count()));
    record.shard.or(of_key).map(|shard| shard.0)
}

impl<'a> Append<'a> {
    async fn check(
        gateway: &'a Gateway,
        clients: &'a Clients,
        limits: BatchLimits,
        of_path: Option<u16>,
        mut records: Records<'_>,
        needs_exact_size: bool,
    ) -> Result<Append<'a>, HttpError> {
        let (mut parts, mut of_others) = (BTreeMap::<u16, Part>::new(), of_path);
        let (mut count, mut others, mut bytes) = (0, 0, 0);
        let mut splits_keys = false;
        while let Some(item) = records.next().transpose()? {
            if let (Item::Parsed(record), None) = (&item, of_path) {
                splits_keys |= splits_key(record, clients.shards.count());
            }
            let record = item.record();
            // Lines that are skipped go where this one goes.
            let skipped = (!needs_exact_size).then(|| records.skip_short_lines());
            let (more, more_bytes) = skipped.flatten().unwrap_or_default();
            match (own_shard(clients, of_path, &record), of_path) {
                (None, _) => others += 1 + more,
                (Some(own), Some(all)) if own != all => {
                    return Err(HttpError::bad(format!(
                        "line {} belongs to shard {own}, but the request goes to shard {all}; \
                         fix: send it to /v1/records",
                        records.line()
                    )));
                }
                (Some(own), _) => {
                    of_others.get_or_insert(clients.known_shard(Some(own.into()))?);
                    parts.entry(own).or_default().records += 1 + more;
                }
            }
            let turn = bytes / TURN_BYTES;
            (count, bytes) = (count + 1 + more, bytes + record.encoded_len() + more_bytes);
            drop(item);
            if bytes / TURN_BYTES > turn {
                yield_now().await;
            }
        }
        if count == 0 {
            return Err(HttpError::bad(
                "the body has no records; fix: send some, for example with `curl --data-binary \
                 @FILE`; format=value appends an empty one",
            ));
        }
        let of_others = match of_others {
            Some(shard) => shard,
            None => clients.shards.choose().await?,
        };
        parts.entry(of_others).or_default().records += others;
        Ok(Append {
            gateway,
            clients,
            limits,
            of_path,
            of_others,
            expect: None,
            splits_keys,
            bytes,
            unsent: count,
            parts,
            sent: Vec::new(),
        })
    }

    /// Sends the rounds. Returns as soon as the body is not needed any more.
    async fn send(&mut self, mut records: Records<'_>) {
        let shards = &self.clients.shards;
        loop {
            for shard in shards.admit(self.open_shards(), self.bytes).await {
                self.part(shard).failure = Some(silent(shard));
            }
            if self.open_shards().is_empty() {
                return;
            }
            self.send_round(&mut records).await;
            if self.unsent == 0 {
                return;
            }
            while let Some(sent) = self.sent.last_mut() {
                let (shard, outcome) = (sent.shard, &mut sent.outcome);
                let gives_way = async {
                    shards.until_in_the_way(shard).await;
                    None
                };
                match or(async { Some(outcome.await) }, gives_way).await {
                    Some(outcome) => self.settle_last(outcome.expect("the task only waits")),
                    None => return,
                }
            }
        }
    }

    /// The shards that have not failed, and have more records to get.
    fn open_shards(&self) -> Vec<u16> {
        let parts = self.parts.iter();
        let open = parts.filter(|(_, part)| part.failure.is_none() && part.acked < part.records);
        open.map(|(shard, _)| *shard).collect()
    }

    fn part(&mut self, shard: u16) -> &mut Part {
        self.parts.get_mut(&shard).expect("the check has seen it")
    }

    /// Encodes as many records as fit one batch, each into the bulk of its shard.
    fn next_round(&mut self, records: &mut Records<'_>) -> BTreeMap<u16, Bulk> {
        let (clients, mut round) = (self.clients, BTreeMap::new());
        let (mut count, mut bytes) = (0, 0);
        let mut ahead = records.clone();
        while let Some(item) = ahead.next() {
            let item = item.expect("the check has passed it");
            let record = item.record();
            (count, bytes) = (count + 1, bytes + record.encoded_len());
            if count > 1 && !self.limits.allow(count, bytes) {
                break;
            }
            (*records, self.unsent) = (ahead.clone(), self.unsent - 1);
            let shard = own_shard(clients, self.of_path, &record).unwrap_or(self.of_others);
            let bulk: &mut Bulk = round.entry(shard).or_insert_with(|| {
                let expected = self.bytes.min(self.limits.bytes) / self.parts.len();
                clients.producer.bulk().with_capacity(expected)
            });
            // The cluster may have lowered its limit since the request began.
            if let Err(failure) = bulk.push(record.shard(shard)) {
                let refusal = ClientError::from(failure).into();
                self.part(shard).failure.get_or_insert(refusal);
            }
        }
        round.retain(|shard, _| self.parts[shard].failure.is_none());
        round
    }

    /// Never waits, so each thread has at most one round that no budget counts.
    async fn send_round(&mut self, records: &mut Records<'_>) {
        for (shard, batch) in self.next_round(records) {
            let (records, bytes) = (batch.len(), BATCH_HEADER + batch.encoded_len());
            match self.queue(shard, batch).await {
                Ok(pending) => self.sent.push(Sent {
                    shard,
                    records,
                    outcome: self.clients.shards.watch(shard, bytes, pending),
                }),
                Err(refusal) => self.part(shard).failure = Some(refusal),
            }
        }
    }

    /// Queues records as one batch. A single one without a condition may share its batch.
    async fn queue(&self, shard: u16, mut records: Bulk) -> Result<Pending, HttpError> {
        let producer = &self.clients.producer;
        if records.len() == 1 && self.expect.is_none() {
            let mut parts = producer.send_bulk(&mut records).await?.into_parts();
            return Ok(parts.next().expect("it has a record").1);
        }
        let sent = producer.send_batch(ShardId(shard), records, self.expect);
        Ok(sent.await?)
    }

    fn settle_last(&mut self, outcome: Result<u64, HttpError>) {
        let Sent { shard, records, .. } = self.sent.pop().expect("it has an outcome");
        match outcome {
            Ok(offset) => {
                self.gateway.metrics.appended.inc_by(records as u64);
                let part = self.part(shard);
                let first = part.offsets.map_or(offset, |(first, _)| first);
                part.offsets = Some((first, offset + records as u64));
                part.acked += records;
            }
            Err(refusal) => self.part(shard).failure = Some(refusal),
        }
    }

    /// Waits for the last outcomes, and answers.
    async fn finish(mut self) -> Result<Response, HttpError> {
        while let Some(sent) = self.sent.last_mut() {
            let outcome = (&mut sent.outcome).await;
            self.settle_last(outcome.expect("the task only waits"));
        }
        for shard in self.open_shards() {
            self.part(shard).failure = Some(HttpError::unavailable(
                "the body waited for a shard that did not answer, while other bodies needed its \
                 memory; fix: send the remaining records again",
            ));
        }
        match self.parts.first_key_value() {
            Some((shard, part)) if self.parts.len() == 1 => part.answer(*shard),
            _ => answer_for_all(&self.parts),
        }
    }
}

impl Part {
    fn outcome(&self) -> &'static str {
        match &self.failure {
            None => "appended",
            Some(refusal) if refusal.is_unknown() => "unknown",
            Some(_) if self.acked > 0 => "partial",
            Some(_) => "failed",
        }
    }

    /// The answer for a body whose records all go to this shard.
    fn answer(&self, shard: u16) -> Result<Response, HttpError> {
        let (records, (first, end)) = (self.acked, self.offsets.unwrap_or_default());
        let Some(refusal) = self.failure.clone() else {
            return Ok(json_answer(format_args!(
                r#"{{"shard":{shard},"first":{first},"end":{end},"records":{records}}}"#
            )));
        };
        let refusal = refusal
            .with("outcome", self.outcome())
            .with("records", records);
        if records == 0 {
            return Err(refusal);
        }
        Err(refusal
            .with("shard", shard)
            .with("first", first)
            .with("end", end))
    }

    fn row(&self, shard: u16) -> Value {
        let mut row = json!({ "shard": shard, "outcome": self.outcome(), "records": self.acked });
        if let Some((first, end)) = self.offsets {
            (row["first"], row["end"]) = (first.into(), end.into());
        }
        if let Some(refusal) = &self.failure {
            (row["error"], row["message"]) = (refusal.error.into(), refusal.message[..].into());
        }
        row
    }
}

/// The answer for a body of several shards. An error is that of the gravest failure.
fn answer_for_all(parts: &BTreeMap<u16, Part>) -> Result<Response, HttpError> {
    let rows: Vec<Value> = parts.iter().map(|(shard, it)| it.row(*shard)).collect();
    let records: usize = parts.values().map(|part| part.acked).sum();
    let failures = parts.values().filter_map(|part| part.failure.clone());
    match failures.max_by_key(|it| (it.is_unknown(), it.status)) {
        None => Ok(json_answer(json!({ "records": records, "shards": rows }))),
        Some(refusal) => {
            let outcome = if records > 0 { "partial" } else { "failed" };
            let refusal = refusal.with("outcome", outcome).with("records", records);
            Err(refusal.with("shards", rows))
        }
    }
}
