//! Receives a body, checks all of it, and appends its records.
//!
//! A body that fits one batch is a transaction. A larger one is sent one batch at a time, and the
//! first failure ends it, so that the acknowledged records are a prefix of the body.

use super::body::{self, Collector, Format, Records};
use super::query::Query;
use super::refusal::json_answer;
use super::{Clients, Gateway, Refusal};
use crate::admin::listen::Activity;
use crate::admin::room;
use crate::client::driver::Expect;
use crate::client::driver::tokio::Pending;
use crate::client::{NewRecord, shard_of_key};
use crate::limits::{BATCH_HEADER, EPOCH_MAX, GATEWAY_BODY_BYTES, GATEWAY_SMALL_BYTES};
use crate::types::Epoch;
use axum::body::{Body, BodyDataStream, HttpBody};
use axum::http::HeaderMap;
use axum::http::header::{CONTENT_ENCODING, CONTENT_TYPE, EXPECT};
use axum::response::Response;
use futures_lite::StreamExt;
use std::sync::atomic::Ordering;
use std::time::Duration;
use tokio::sync::OwnedSemaphorePermit;
use tokio::task::yield_now;
use tokio::time::timeout;

/// How long a body may wait for memory, and then how long it may take to arrive.
const UPLOAD: Duration = Duration::from_secs(120);
/// How long the rest of a refused body is read.
const DISCARD: Duration = Duration::from_secs(10);
/// Bytes of records that are checked before other requests get a turn.
const TURN_BYTES: usize = 256 << 10;

/// The body of a request, not read yet.
pub(super) struct Upload {
    stream: BodyDataStream,
    /// Whether it is packed with gzip, or why it cannot be read.
    is_gzip: Result<bool, Refusal>,
    /// The client sends nothing until the body is read.
    waits: bool,
    pub(super) activity: Activity,
}

impl Upload {
    pub(super) fn new(headers: &HeaderMap, body: Body, activity: Activity) -> Upload {
        let lower = |name| {
            headers
                .get(name)
                .map(|it| it.as_bytes().to_ascii_lowercase())
        };
        let is_form = lower(CONTENT_TYPE).is_some_and(|it| it.starts_with(b"multipart/form-data"));
        let is_gzip = match lower(CONTENT_ENCODING).as_deref() {
            _ if is_form => {
                Err("the body is a multipart form; fix: use `curl --data-binary @FILE`")
            }
            None | Some(b"" | b"identity") => Ok(false),
            Some(b"gzip" | b"x-gzip") => Ok(true),
            Some(_) => Err("this Content-Encoding is not supported; fix: use gzip, or none"),
        };
        Upload {
            stream: body.into_data_stream(),
            is_gzip: is_gzip.map_err(Refusal::bad),
            waits: headers.contains_key(EXPECT),
            activity,
        }
    }

    /// The whole body, unpacked, and the memory that is reserved for it.
    pub(super) async fn receive(
        &mut self,
        gateway: &Gateway,
    ) -> Result<(Vec<u8>, Option<OwnedSemaphorePermit>), Refusal> {
        let (is_gzip, most) = (self.is_gzip.clone()?, GATEWAY_BODY_BYTES as u64);
        let announced = HttpBody::size_hint(&self.stream).exact();
        if announced.is_some_and(|bytes| bytes > most) {
            return Err(body::too_large());
        }
        let (mut pieces, mut bytes, mut reserved) = (Vec::new(), 0, None);
        // Unpack nothing and reserve nothing for a client that has sent little and may stall.
        let mut has_ended = false;
        while !has_ended && bytes <= GATEWAY_SMALL_BYTES {
            let piece = self.next().await?;
            has_ended = piece.is_none();
            bytes += piece.as_ref().map_or(0, |piece| piece.len());
            pieces.extend(piece);
        }
        if is_gzip || !has_ended {
            let _hold = self.activity.hold();
            let room = gateway
                .bodies
                .take(announced.filter(|_| !is_gzip).unwrap_or(most));
            reserved = Some(timeout(UPLOAD, room).await.map_err(|_| {
                Refusal::unavailable("other bodies use all memory; fix: try again")
            })?);
        }
        let mut collector = Collector::new(is_gzip);
        pieces.drain(..).try_for_each(|it| collector.push(&it))?;
        let rest = async {
            while !has_ended && let Some(piece) = self.next().await? {
                collector.push(&piece)?;
            }
            collector.finish()
        };
        let body = timeout(UPLOAD, rest).await.map_err(|_| too_slow())??;
        reserved
            .iter_mut()
            .for_each(|it| room::shrink(it, body.len()));
        Ok((body, reserved))
    }

    async fn next(&mut self) -> Result<Option<axum::body::Bytes>, Refusal> {
        self.waits = false;
        let piece = timeout(UPLOAD, self.stream.next()).await;
        piece.map_err(|_| too_slow())?.transpose().map_err(|error| {
            Refusal::bad(format!("the body broke off ({error}); fix: send it again"))
        })
    }

    /// Discards the rest of the body while the response goes out. Otherwise a client that is still
    /// sending would miss the response.
    pub(super) fn discard(mut self) {
        if !self.waits && !self.stream.is_end_stream() {
            let all = async move { while let Some(Ok(_)) = self.stream.next().await {} };
            tokio::spawn(timeout(DISCARD, all));
        }
    }
}

fn too_slow() -> Refusal {
    let seconds = UPLOAD.as_secs();
    Refusal::unavailable(format!(
        "the body did not arrive within {seconds} s; fix: send smaller ones"
    ))
}

/// What the parameters ask for.
struct Order {
    format: Format,
    template: NewRecord,
    expect: Option<Expect>,
}

impl Order {
    fn new(query: &Query) -> Result<Order, Refusal> {
        let format = query.parsed("format", "must be lines, json or value", Format::from_name)?;
        let mut template = NewRecord::default().key(query.bytes("key").unwrap_or_default());
        for label in query.all("label") {
            let at = label
                .iter()
                .position(|byte| *byte == b'=')
                .filter(|at| *at > 0);
            let text = "`label` must be NAME=VALUE; fix: write for example label=unit=C";
            let at = at.ok_or_else(|| Refusal::bad(text))?;
            template = template.label(&label[..at], &label[at + 1..]);
        }
        let offset = query.number("if_offset", u64::MAX)?;
        let epoch = query.number("if_epoch", EPOCH_MAX.into())?;
        if offset.is_none() && epoch.is_some() {
            return Err(Refusal::bad("`if_epoch` needs `if_offset`; fix: add it"));
        }
        let epoch = Epoch(epoch.unwrap_or(0) as u32);
        Ok(Order {
            format: format.unwrap_or(Format::Lines),
            template,
            expect: offset.map(|offset| Expect::offset(offset).epoch(epoch)),
        })
    }
}

/// Answers a `POST`. `shard` is the path's, if it has one.
pub(super) async fn run(
    gateway: &Gateway,
    shard: Option<&str>,
    query: &Query,
    upload: &mut Upload,
) -> Result<Response, Refusal> {
    let order = Order::new(query)?;
    let (body, _reserved) = upload.receive(gateway).await?;
    let _hold = upload.activity.hold();
    let clients = gateway.clients().await?;
    let shard = shard.map(|text| clients.shard(text)).transpose()?;
    let mut records = Records::new(
        &body,
        order.format,
        &order.template,
        clients.max_batch_bytes,
    )?;
    let checked = check(clients, shard, records.clone()).await?;
    if checked.batches.len() > 1 && order.expect.is_some() {
        return Err(Refusal::too_large(format!(
            "a body with a condition must fit one batch of {} bytes; fix: send fewer records",
            clients.max_batch_bytes
        )));
    }
    let in_turn = || (gateway.turn.fetch_add(1, Ordering::Relaxed) % clients.shards) as u16;
    let shard = checked.shard.unwrap_or_else(in_turn);
    let (mut first, mut end, mut count) = (None, 0, 0);
    for size in checked.batches {
        let sent = send(
            gateway,
            clients,
            shard,
            records.by_ref().take(size),
            order.expect,
        );
        let acked = async { Ok::<_, Refusal>(sent.await?.await?) };
        let offset = acked
            .await
            .map_err(|refusal| match first {
                None => refusal.with("records", 0),
                Some(first) => {
                    let refusal = refusal.with("outcome", "partial").with("records", count);
                    refusal
                        .with("shard", shard)
                        .with("first", first)
                        .with("end", end)
                }
            })?
            .offset
            .0;
        (first, end, count) = (first.or(Some(offset)), offset + size as u64, count + size);
        gateway.metrics.appended.inc_by(size as u64);
    }
    let first = first.expect("a checked body has a record");
    Ok(json_answer(format_args!(
        r#"{{"shard":{shard},"first":{first},"end":{end},"records":{count}}}"#
    )))
}

/// A body whose records are all valid.
struct Checked {
    /// None if nothing chooses one.
    shard: Option<u16>,
    /// The number of records in each batch.
    batches: Vec<usize>,
}

async fn check(
    clients: &Clients,
    of_path: Option<u16>,
    mut records: Records<'_>,
) -> Result<Checked, Refusal> {
    let (mut shard, mut batches) = (of_path, Vec::new());
    let (mut bytes, mut since_turn) = (0, 0);
    while let Some(record) = records.next().transpose()? {
        let has_key = of_path.is_none() && !record.key.is_empty();
        let of_key = has_key.then(|| shard_of_key(&record.key, clients.shards));
        if let Some(own) = record.shard.or(of_key).map(|shard| shard.0) {
            let all = *shard.get_or_insert(clients.shard(&own.to_string())?);
            if all != own {
                return Err(Refusal::bad(format!(
                    "line {} belongs to shard {own}, but the request goes to shard {all}; fix: \
                     send one request for each key or shard",
                    records.line()
                )));
            }
        }
        let len = record.encoded_len();
        match batches.last_mut() {
            Some(count)
                if *count < clients.max_batch_records && bytes + len <= clients.max_batch_bytes =>
            {
                (*count, bytes) = (*count + 1, bytes + len);
            }
            _ => {
                batches.push(1);
                bytes = BATCH_HEADER + len;
            }
        }
        since_turn += len;
        if since_turn >= TURN_BYTES {
            since_turn = 0;
            yield_now().await;
        }
    }
    if batches.is_empty() {
        return Err(Refusal::bad(
            "the body has no records; fix: send some, for example with `curl --data-binary @FILE`; \
             format=value appends an empty one",
        ));
    }
    Ok(Checked { shard, batches })
}

/// Queues checked records as one batch. A single one without a condition may share its batch.
async fn send(
    gateway: &Gateway,
    clients: &Clients,
    shard: u16,
    records: impl Iterator<Item = Result<NewRecord, Refusal>>,
    expect: Option<Expect>,
) -> Result<Pending, Refusal> {
    let building = timeout(gateway.settings.timeout, gateway.builders.acquire()).await;
    let _building = building.map_err(|_| {
        Refusal::unavailable("too many records wait for the cluster; fix: try again")
    })?;
    let mut records = records.collect::<Result<Vec<_>, _>>()?;
    if records.len() == 1 && expect.is_none() {
        return Ok(clients
            .producer
            .send(records.remove(0).shard(shard))
            .await?);
    }
    let mut transaction = clients.producer.transaction(shard);
    records.into_iter().for_each(|it| transaction.push(it));
    Ok(transaction.queue(expect).await?)
}
