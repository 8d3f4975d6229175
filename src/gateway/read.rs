//! Reads and follows a shard for one request.
//!
//! Each read has its own reader. It first reads without waiting, so that a wrong position gets its
//! status. After that a failure can only abort the body, which every HTTP client reports.

use super::body::Format;
use super::query::{Query, whole};
use super::{Clients, Gateway, Refusal};
use crate::admin::listen::Hold;
use crate::admin::room::outgoing;
use crate::client::driver::tokio::Reader;
use crate::client::json::Shown;
use crate::client::{RecordBatch, time};
use crate::limits::{EPOCH_MAX, GATEWAY_ANSWER_BYTES, GATEWAY_READS};
use crate::types::{Epoch, Offset};
use axum::body::{Body, Bytes};
use axum::http::header::CONTENT_TYPE;
use axum::response::{IntoResponse, Response};
use futures_lite::future::{or, poll_once};
use futures_lite::stream::try_unfold;
use std::io::{self, Write};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::OwnedSemaphorePermit;
use tokio::time::sleep;

/// The longest `wait_s`.
const WAIT_MOST_S: u64 = 300;
/// Size of the pieces of a following body. The server queues 16 of them for a stalled client.
const PIECE_BYTES: usize = 8 << 10;
/// Size at which an answer ends while other answers use all memory.
const SHORT_ANSWER_BYTES: usize = 32 << 10;

/// Where a read begins.
enum From {
    Start,
    Offset(u64, Epoch),
    BeforeEnd(u64),
    Time(u64),
    Cursor(String),
}

/// What the parameters ask for.
struct Order {
    from: From,
    format: Format,
    count: u64,
    wait: Duration,
    follows: bool,
}

impl Order {
    fn new(query: &Query) -> Result<Order, Refusal> {
        query.at_most_one(&["from", "from_time", "cursor"])?;
        let epoch = query.number("epoch", EPOCH_MAX.into())?;
        let rule = "must be an offset, start, end, or -N for the last N records";
        let from = query.parsed("from", rule, |text| match (text, text.strip_prefix('-')) {
            ("start", _) => Some(From::Start),
            ("end", _) => Some(From::BeforeEnd(0)),
            (_, Some(records)) => whole(records).map(From::BeforeEnd),
            _ => Some(From::Offset(whole(text)?, Epoch(epoch.unwrap_or(0) as u32))),
        })?;
        if epoch.is_some() && !matches!(from, Some(From::Offset(..))) {
            return Err(Refusal::bad(
                "`epoch` needs an offset in `from`; fix: add it",
            ));
        }
        let time = query.bytes("from_time").map(String::from_utf8_lossy);
        let now = std::time::UNIX_EPOCH.elapsed().unwrap_or_default();
        let time = time.map(|text| time::bound_us(&text, now.as_micros() as u64));
        let time = time.transpose();
        let time = time.map_err(|why| Refusal::bad(format!("`from_time` {why}")))?;
        let cursor = query.bytes("cursor").map(String::from_utf8_lossy);
        let cursor = cursor.map(|name| From::Cursor(name.into_owned()));
        let format = query.parsed("format", "must be json or lines", |name| {
            Format::from_name(name).filter(|format| *format != Format::Value)
        })?;
        let follows = query.parsed("follow", "must be true or false", |text| text.parse().ok())?;
        Ok(Order {
            from: from
                .or(time.map(From::Time))
                .or(cursor)
                .unwrap_or(From::Start),
            format: format.unwrap_or(Format::Json),
            count: query.number("count", u64::MAX)?.unwrap_or(u64::MAX),
            wait: Duration::from_secs(query.number("wait_s", WAIT_MOST_S)?.unwrap_or(0)),
            follows: follows.unwrap_or(false),
        })
    }
}

/// A running read.
struct Read {
    gateway: Arc<Gateway>,
    reader: Reader,
    format: Format,
    /// Records that may still be printed.
    left: u64,
    /// A batch that is not fully printed.
    batch: Option<RecordBatch>,
    /// The offset after the last record printed, and that record's epoch. At first it is where the
    /// read begins, if that is known.
    next: Option<(Offset, Epoch)>,
    _place: OwnedSemaphorePermit,
    _hold: Hold,
}

/// Answers a `GET` on a shard.
pub(super) async fn run(
    gateway: &Arc<Gateway>,
    shard: &str,
    query: &Query,
    hold: Hold,
) -> Result<Response, Refusal> {
    let order = Order::new(query)?;
    let place = gateway.reads.clone().try_acquire_owned().map_err(|_| {
        let text = format!("{GATEWAY_READS} reads are running; fix: try again, or add a gateway");
        Refusal::new(503, "too_many_reads", text)
    })?;
    let clients = gateway.clients().await?;
    let shard = clients.shard(shard)?;
    let next = locate(clients, shard, &order.from).await?;
    let config = gateway.reader_config(clients, shard);
    let config = match (next, &order.from) {
        (Some((offset, epoch)), _) => config.resume(offset.0, epoch),
        (None, From::Time(time_us)) => config.from_time_us(*time_us),
        (None, _) => config,
    };
    let mut reader = Reader::connect(&gateway.settings.nodes, &config).await?;
    let mut read = Read {
        batch: reader.next_batch().await?,
        gateway: gateway.clone(),
        reader,
        format: order.format,
        left: order.count,
        next,
        _place: place,
        _hold: hold,
    };
    let kind = [(
        CONTENT_TYPE,
        match order.format {
            Format::Json => "application/x-ndjson",
            _ => "text/plain",
        },
    )];
    if order.follows {
        read.reader.follow();
        return Ok((kind, Body::from_stream(try_unfold(read, Read::piece))).into_response());
    }
    let body = read.answer(order.wait).await?;
    let (offset, epoch) = match (read.next, order.from) {
        (Some(next), _) => next,
        (None, From::Time(time_us)) => (clients.cursors.find(shard, time_us).await?, Epoch(0)),
        (None, _) => (
            Offset(clients.cursors.offsets(shard).await?.start),
            Epoch(0),
        ),
    };
    let next = [
        ("millrace-next", offset.to_string()),
        ("millrace-epoch", epoch.to_string()),
    ];
    Ok((kind, next, body).into_response())
}

/// The offset at which a read begins. None if the reader finds it by itself.
async fn locate(
    clients: &Clients,
    shard: u16,
    from: &From,
) -> Result<Option<(Offset, Epoch)>, Refusal> {
    Ok(match from {
        From::Start | From::Time(_) => None,
        From::Offset(offset, epoch) => Some((Offset(*offset), *epoch)),
        From::BeforeEnd(records) => {
            let held = clients.cursors.offsets(shard).await?;
            let offset = held.end.saturating_sub(*records).max(held.start);
            Some((Offset(offset), Epoch(0)))
        }
        From::Cursor(name) => {
            let cursor = clients.cursors.get(shard, name).await?;
            Some((cursor.offset, cursor.epoch))
        }
    })
}

impl Read {
    /// The body of an answer that does not follow. If there is no record, waits up to `wait`.
    async fn answer(&mut self, wait: Duration) -> Result<Body, Refusal> {
        let waits = self.batch.is_none() && self.left > 0 && !wait.is_zero();
        if waits {
            self.reader.follow();
            let over = async {
                or(sleep(wait), self.gateway.stopped()).await;
                Ok(None)
            };
            self.batch = or(self.reader.next_batch(), over).await?;
        }
        let room = self.gateway.answers.try_take(GATEWAY_ANSWER_BYTES as u64);
        let most = room
            .as_ref()
            .map_or(SHORT_ANSWER_BYTES, |_| GATEWAY_ANSWER_BYTES);
        let mut bytes = Vec::new();
        while self.batch.is_some() && self.left > 0 && bytes.len() < most {
            self.print(&mut bytes, most);
            if self.batch.is_none() && self.left > 0 && bytes.len() < most {
                let next = match waits {
                    true => poll_once(self.reader.next_batch()).await,
                    false => Some(self.reader.next_batch().await),
                };
                // The next request will meet the failure, unless it has passed.
                self.batch = next.and_then(Result::ok).flatten();
            }
        }
        bytes.shrink_to_fit();
        Ok(match room {
            Some(room) => outgoing(bytes, room),
            None => bytes.into(),
        })
    }

    /// The next piece of a following body; none once `count` is reached.
    async fn piece(mut self) -> io::Result<Option<(Bytes, Read)>> {
        let mut bytes = Vec::new();
        while self.left > 0 && bytes.is_empty() {
            if self.batch.is_none() {
                let stopped = self.gateway.stopped();
                let stopped = async {
                    stopped.await;
                    Err(io::Error::other("the gateway stops"))
                };
                let next = async { self.reader.next_batch().await.map_err(io::Error::other) };
                let next = or(stopped, next).await;
                self.batch = next.inspect_err(|error| tracing::info!("a follow ends: {error}"))?;
            }
            self.print(&mut bytes, PIECE_BYTES);
        }
        // Small batches that have already arrived share the piece. A failure shows up again.
        while self.left > 0
            && bytes.len() < PIECE_BYTES
            && let Some(Ok(batch)) = poll_once(self.reader.next_batch()).await
        {
            self.batch = batch;
            self.print(&mut bytes, PIECE_BYTES);
        }
        bytes.shrink_to_fit();
        Ok((!bytes.is_empty()).then(|| (bytes.into(), self)))
    }

    /// Prints records of the current batch until `out` has `most` bytes.
    fn print(&mut self, out: &mut Vec<u8>, most: usize) {
        let Some(mut batch) = self.batch.take() else {
            return;
        };
        let (before, mut next) = (self.left, batch.first());
        for (offset, record) in batch.records() {
            if self.left == 0 || out.len() >= most {
                break;
            }
            next = Offset(offset.0 + 1);
            match self.format {
                Format::Json => {
                    let mut object = Shown::new(&record, offset.0, batch.is_update()).json();
                    object["epoch"] = batch.epoch.0.into();
                    writeln!(out, "{object}").expect("a vector takes any bytes");
                }
                // A label update has no value.
                _ if batch.is_update() => continue,
                _ => {
                    out.extend_from_slice(record.value);
                    out.push(b'\n');
                }
            }
            self.left -= 1;
        }
        self.gateway.metrics.read.inc_by(before - self.left);
        if next > batch.first() {
            self.next = Some((next, batch.epoch));
        }
        if next < batch.end() {
            batch.skip_to(next);
            self.batch = Some(batch);
        }
    }
}
