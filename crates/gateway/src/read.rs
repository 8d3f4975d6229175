//! Reads and follows a shard for one request.
//!
//! A read first reads without waiting, so that a wrong position gets its status. Its answer is then
//! a page or a stream. A failure aborts a stream of lines, and is the last of a stream of events.
//! `readers.rs` lends the reader, and `printer.rs` makes the bytes.

use super::printer::{PIECE_BYTES, Position, Printer, Style, event_id};
use super::query::{Query, whole};
use super::readers::Lent;
use super::shards::silent;
use super::{Clients, Gateway, HttpError};
use axum::body::Body;
use axum::http::header::{ACCEPT, CACHE_CONTROL, CONTENT_TYPE};
use axum::http::request::Parts;
use axum::http::{Method, Version};
use axum::response::{IntoResponse, Response};
use futures_lite::future::{or, poll_once};
use futures_lite::stream;
use millrace_client::driver::ReaderConfig;
use millrace_client::time;
use millrace_http::listen::{Activity, Hold};
use millrace_http::room::outgoing;
use millrace_wire::limits::{EPOCH_MAX, GATEWAY_ANSWER_BYTES};
use millrace_wire::types::{Epoch, Offset};
use std::io;
use std::ops::Range;
use std::sync::Arc;
use std::time::{Duration, UNIX_EPOCH};
use tokio::sync::mpsc::{self, Sender};
use tokio::time::{Instant, sleep, timeout};

/// The longest `wait_s`.
const WAIT_MOST: Duration = Duration::from_secs(300);
/// How long a read waits for records once its client has closed its side of the connection.
const HUNG_UP: Duration = Duration::from_secs(1);
/// How often a waiting read checks whether its node is cut off.
pub(super) const HEALTH_INTERVAL: Duration = Duration::from_secs(1);
/// Time between the comments that keep an idle stream of events open in proxies.
pub(super) const HEARTBEAT: Duration = Duration::from_secs(15);
/// How long a slow client keeps its turn while no other is free, and how long otherwise.
const TURN: Duration = Duration::from_millis(50);
const TURN_MOST: Duration = Duration::from_secs(2);
/// How a stream of events begins. Its client reconnects after so many milliseconds.
pub(super) const RETRY: &str = "retry: 1000\n";

/// Where a read begins.
enum From {
    Start,
    Offset(u64, Epoch),
    BeforeEnd(u64),
    Time(u64),
    Cursor(String),
}

/// What the request asks for.
struct Order {
    from: From,
    style: Style,
    count: u64,
    wait: Duration,
    follows: bool,
    is_confirmed: bool,
}

pub(super) fn now_us() -> u64 {
    UNIX_EPOCH.elapsed().unwrap_or_default().as_micros() as u64
}

impl From {
    fn new(query: &Query) -> Result<From, HttpError> {
        query.at_most_one(&["from", "from_time", "cursor"])?;
        let epoch = query.number("epoch", EPOCH_MAX.into())?;
        let rule = "must be an offset, start, end, or -N for the last N records";
        let from = query.word("from", rule, |text| match (text, text.strip_prefix('-')) {
            ("start", _) => Some(From::Start),
            ("end", _) => Some(From::BeforeEnd(0)),
            (_, Some(records)) => whole(records).map(From::BeforeEnd),
            _ => Some(From::Offset(whole(text)?, Epoch(epoch.unwrap_or(0) as u32))),
        })?;
        if epoch.is_some() && !matches!(from, Some(From::Offset(..))) {
            return Err(HttpError::bad(
                "`epoch` needs an offset in `from`; fix: add it",
            ));
        }
        let time = query.time_us("from_time", now_us())?.map(From::Time);
        let cursor = query.bytes("cursor").map(String::from_utf8_lossy);
        let cursor = cursor.map(|name| From::Cursor(name.into_owned()));
        Ok(from.or(time).or(cursor).unwrap_or(From::Start))
    }

    /// After the event with this id.
    fn after(id: &str) -> Result<From, HttpError> {
        let (offset, epoch) = id.split_once(':').unwrap_or((id, "0"));
        let epoch = whole(epoch).filter(|epoch| *epoch <= EPOCH_MAX.into());
        let (offset, epoch) = whole(offset).zip(epoch).ok_or_else(|| {
            HttpError::bad("Last-Event-ID must be the id of an event; fix: correct or remove it")
        })?;
        Ok(From::Offset(offset, Epoch(epoch as u32)))
    }
}

fn header<'a>(head: &'a Parts, name: &str) -> Option<&'a str> {
    Some(head.headers.get(name)?.to_str().unwrap_or("?").trim())
}

pub(super) fn style(query: &Query, head: &Parts) -> Result<Style, HttpError> {
    let format = query.word("format", "must be json, lines or events", |name| {
        ["json", "lines", "events"]
            .into_iter()
            .find(|it| *it == name)
    })?;
    let accepted = header(head, ACCEPT.as_str())
        .unwrap_or_default()
        .to_ascii_lowercase();
    Ok(Style {
        is_json: format != Some("lines"),
        is_events: format == Some("events") || accepted.starts_with("text/event-stream"),
    })
}

/// Where a client goes on that reconnects. It sends its first address again.
pub(super) fn last_event_id(head: &Parts, style: Style) -> Option<&str> {
    header(head, "last-event-id").filter(|id| style.is_events && !id.is_empty())
}

impl Order {
    fn new(query: &Query, head: &Parts) -> Result<Order, HttpError> {
        let style = style(query, head)?;
        let from = From::new(query)?;
        let id = last_event_id(head, style);
        let rule = "must be from 0 to 300 seconds";
        let wait = query.parsed("wait_s", rule, |text| {
            let unit = if text.parse::<f64>().is_ok() { "s" } else { "" };
            let wait = time::duration_us(&format!("{text}{unit}"));
            wait.map(Duration::from_micros)
                .filter(|it| *it <= WAIT_MOST)
        })?;
        Ok(Order {
            from: id.map_or(Ok(from), From::after)?,
            style,
            count: query.number("count", u64::MAX)?.unwrap_or(u64::MAX),
            wait: wait.unwrap_or_default(),
            follows: query.flag("follow")?.unwrap_or(style.is_events),
            is_confirmed: is_confirmed(query)?,
        })
    }
}

/// Whether the request asks for an answer that a majority confirms.
pub(super) fn is_confirmed(query: &Query) -> Result<bool, HttpError> {
    let rule = "must be confirmed, or be left out";
    let level = query.word("level", rule, |name| (name == "confirmed").then_some(()))?;
    Ok(level.is_some())
}

/// The log start and the committed end of a shard.
pub(super) async fn offsets(
    clients: &Clients,
    shard: u16,
    is_confirmed: bool,
) -> Result<Range<u64>, HttpError> {
    if is_confirmed {
        return Ok(clients.cursors.confirmed_offsets(shard).await?);
    }
    Ok(clients.cursors.offsets(shard).await?)
}

/// A running read.
struct Read {
    gateway: Arc<Gateway>,
    shard: u16,
    reader: Lent,
    cut_off_since: Option<Instant>,
    printer: Printer,
    activity: Activity,
    /// How long the client has not taken bytes, since the read last gave up its turn.
    stalled: Duration,
    _hold: Hold,
}

/// Answers a `GET` or a `HEAD` on a shard.
pub(super) async fn run(
    gateway: &Arc<Gateway>,
    shard: &str,
    query: &Query,
    head: &Parts,
    activity: &Activity,
) -> Result<Response, HttpError> {
    let order = Order::new(query, head)?;
    let kind = [
        (CONTENT_TYPE, order.style.content_type()),
        (CACHE_CONTROL, "no-cache"),
    ];
    let (next, body) = match Read::open(gateway, shard, &order, activity).await {
        Ok(read) if order.follows || order.style.is_events => {
            (read.printer.next, read.follow(&order, head))
        }
        Ok(read) => read.page(&order, head).await?,
        // `EventSource` gives up for good at any status but 200.
        Err(refusal) if refusal.status == 503 && order.follows && order.style.is_events => {
            gateway.log_refusal("read", &refusal);
            return Ok((kind, format!("{RETRY}{}", failure(&refusal))).into_response());
        }
        Err(refusal) => return Err(refusal),
    };
    let (offset, epoch) = next.expect("an open read knows its position");
    let headers = [
        ("millrace-next", offset.to_string()),
        ("millrace-epoch", epoch.to_string()),
        // nginx would hold records back until its buffer is full.
        ("x-accel-buffering", "no".to_owned()),
    ];
    Ok((kind, headers, body).into_response())
}

/// The event that says why a stream ends.
pub(super) fn failure(refusal: &HttpError) -> String {
    format!("event: failure\ndata: {}\n\n", refusal.json())
}

/// The offset at which a read begins. None if the reader finds it by itself.
async fn locate(
    clients: &Clients,
    shard: u16,
    order: &Order,
) -> Result<Option<Position>, HttpError> {
    Ok(match &order.from {
        From::Start | From::Time(_) => None,
        From::Offset(offset, epoch) => {
            clients.shards.check_epoch(shard, *offset, *epoch).await?;
            Some((Offset(*offset), *epoch))
        }
        From::BeforeEnd(records) => {
            let held = offsets(clients, shard, order.is_confirmed).await?;
            let offset = held.end.saturating_sub(*records).max(held.start);
            Some((Offset(offset), Epoch(0)))
        }
        From::Cursor(name) => {
            let cursor = clients.cursors.get(shard, name).await?;
            Some((cursor.offset, cursor.epoch))
        }
    })
}

/// Ends when it is no use to wait for records.
pub(super) fn given_up(gateway: &Gateway, activity: &Activity) -> impl Future<Output = ()> + use<> {
    let activity = activity.clone();
    let hung_up = async move {
        activity.hung_up().await;
        sleep(HUNG_UP).await;
    };
    or(gateway.stopped(), hung_up)
}

impl Read {
    /// Reads the first batch, if there is one, and finds out where the read begins.
    async fn open(
        gateway: &Arc<Gateway>,
        shard: &str,
        order: &Order,
        activity: &Activity,
    ) -> Result<Read, HttpError> {
        let clients = gateway.clients().await?;
        let shard = clients.shard(shard)?;
        let _opening = clients.shards.open_read(shard).await?;
        let next = locate(clients, shard, order).await?;
        let config = gateway.reader_config(clients, ReaderConfig::new(shard));
        let config = match (next, &order.from) {
            (Some((offset, epoch)), _) => config.resume(offset.0, epoch),
            (None, From::Time(time_us)) => config.from_time_us(*time_us),
            (None, _) => config,
        };
        let mut read = Read {
            reader: gateway
                .readers
                .lend(&gateway.scope, shard, order.is_confirmed, config, || {
                    gateway.nodes()
                })
                .await?,
            gateway: gateway.clone(),
            shard,
            cut_off_since: None,
            printer: Printer::new(order.style, order.count, next),
            activity: activity.clone(),
            stalled: Duration::ZERO,
            _hold: activity.hold(),
        };
        if !read.fetch().await? && next.is_none() {
            let end = read.reader.asks_for();
            read.printer.next = Some((end.expect("the node has answered"), Epoch(0)));
        }
        Ok(read)
    }

    /// Gives the printer the next batch. False at the end of the log.
    async fn fetch(&mut self) -> Result<bool, HttpError> {
        let batch = loop {
            if let Ok(batch) = timeout(HEALTH_INTERVAL, self.reader.next_batch()).await {
                break batch?;
            }
            self.refuse_if_cut_off()?;
        };
        self.cut_off_since = None;
        let has_batch = batch.is_some();
        batch.map_or(Ok(()), |batch| self.printer.give(batch))?;
        Ok(has_batch)
    }

    /// Silence must not pass for an idle log if the node gets no records.
    fn refuse_if_cut_off(&mut self) -> Result<(), HttpError> {
        let since = self.cut_off_since.unwrap_or_else(Instant::now);
        self.cut_off_since = self.reader.is_cut_off().then_some(since);
        match self.cut_off_since {
            Some(since) if since.elapsed() >= self.gateway.settings.timeout => {
                Err(silent(self.shard))
            }
            _ => Ok(()),
        }
    }

    /// An answer that does not follow, and where the next one begins.
    async fn page(
        mut self,
        order: &Order,
        head: &Parts,
    ) -> Result<(Option<Position>, Body), HttpError> {
        let waits = self.printer.wants_batch() && !order.wait.is_zero();
        if waits {
            self.reader.follow();
            let over = or(sleep(order.wait), given_up(&self.gateway, &self.activity));
            let over = async {
                over.await;
                Ok(false)
            };
            or(self.fetch(), over).await?;
        }
        let room = self.gateway.answers.try_take(GATEWAY_ANSWER_BYTES as u64);
        let most = room.as_ref().map_or(PIECE_BYTES, |_| GATEWAY_ANSWER_BYTES);
        let (mut bytes, mut goes_on) = (Vec::new(), !self.printer.wants_batch());
        while goes_on {
            self.print(&mut bytes, most);
            if !self.printer.wants_batch() || bytes.len() >= most {
                break;
            }
            let fetched = if waits {
                poll_once(self.fetch()).await.unwrap_or(Ok(false))
            } else {
                self.fetch().await
            };
            goes_on = match fetched {
                Err(refusal) if order.is_confirmed => return Err(refusal),
                // The next request will meet the failure, unless it has passed.
                fetched => fetched.unwrap_or(false),
            };
        }
        if let Some(next) = self.printer.after_long() {
            self.printer.left = 1;
            return Ok((Some(next), self.stream(String::new(), head)));
        }
        bytes.shrink_to_fit();
        let body = match room {
            Some(room) => outgoing(bytes, room),
            None => bytes.into(),
        };
        Ok((self.printer.next, body))
    }

    fn print(&mut self, out: &mut Vec<u8>, most: usize) {
        let before = self.printer.left;
        self.printer.print(out, most);
        self.gateway.metrics.read.inc_by(before - self.printer.left);
    }

    /// The body of an answer that follows, or that is made of events.
    fn follow(mut self, order: &Order, head: &Parts) -> Body {
        if order.follows {
            self.reader.follow();
        }
        let mut start = String::new();
        if order.style.is_events {
            // An id without data gives the client a position before its first record. But a read
            // that waits for a time must keep that time.
            let is_early = matches!(order.from, From::Time(time_us) if time_us > now_us());
            let id = match self.printer.next {
                Some(next) if !is_early => event_id(next),
                _ => String::new(),
            };
            start = format!("{RETRY}{id}\n");
        }
        self.stream(start, head)
    }

    /// A body that a task fills as fast as the client takes it.
    fn stream(self, start: String, head: &Parts) -> Body {
        let (sender, mut pieces) = mpsc::channel(1);
        if head.method != Method::HEAD {
            if head.version < Version::HTTP_11 {
                self.activity.reset_unless_completed();
            }
            tokio::spawn(self.send_all(start.into_bytes(), sender));
        }
        Body::from_stream(stream::poll_fn(move |context| pieces.poll_recv(context)))
    }

    async fn send_all(mut self, mut piece: Vec<u8>, sender: Sender<io::Result<Vec<u8>>>) {
        let end = loop {
            if !piece.is_empty() {
                self.wait_for_client(&sender).await;
                piece.shrink_to_fit();
                if sender.send(Ok(piece)).await.is_err() {
                    return;
                }
            }
            let given_up = given_up(&self.gateway, &self.activity);
            let given_up = async {
                or(given_up, sender.closed()).await;
                let text = "the gateway stops, or the client has hung up; fix: connect again";
                Err(HttpError::unavailable(text))
            };
            let beats = self.printer.style.is_events && !self.printer.is_within_record();
            let heartbeat = async {
                sleep(if beats { HEARTBEAT } else { Duration::MAX }).await;
                Ok(Some(b":\n\n".to_vec()))
            };
            match or(given_up, or(self.piece(), heartbeat)).await {
                Ok(Some(next)) => piece = next,
                end => break end,
            }
        };
        let has_events = self.printer.style.is_events && !self.printer.is_within_record();
        if let Err(refusal) = &end
            && poll_once(self.activity.hung_up()).await.is_none()
        {
            tracing::info!("a follow ends: {}", refusal.message);
        }
        drop(self);
        let last = match end {
            Ok(_) if has_events => Ok(b"event: end\ndata: {}\n\n".to_vec()),
            Ok(_) => return,
            Err(refusal) if has_events => Ok(failure(&refusal).into_bytes()),
            Err(refusal) => Err(io::Error::other(refusal.message)),
        };
        let _ = sender.send(last).await;
    }

    /// Waits until the client can take a piece. If that takes long, returns without the turn: the
    /// records are fetched again once the client reads on.
    async fn wait_for_client<T>(&mut self, sender: &Sender<T>) {
        let (began, before) = (Instant::now(), self.stalled);
        let readers = &self.gateway.readers;
        let takes_long = async {
            sleep(TURN.saturating_sub(before).max(TURN / 10)).await;
            while readers.has_free_turn() && began.elapsed() < TURN_MOST {
                sleep(TURN).await;
            }
            true
        };
        let has_room = async {
            let _ = sender.reserve().await;
            false
        };
        if !or(has_room, takes_long).await {
            self.stalled += began.elapsed();
            return;
        }
        let (offset, epoch) = self.printer.next.expect("an open read knows its position");
        self.printer.forget();
        self.reader.resume(offset, epoch);
        self.stalled = Duration::ZERO;
    }

    /// The next piece of a stream; none at its end.
    async fn piece(&mut self) -> Result<Option<Vec<u8>>, HttpError> {
        let mut bytes = Vec::new();
        while self.printer.left > 0 && bytes.len() < PIECE_BYTES {
            if bytes.is_empty() {
                let before = self.printer.left;
                if let Some(part) = self.printer.part() {
                    self.gateway.metrics.read.inc_by(before - self.printer.left);
                    return Ok(Some(part));
                }
                if self.printer.wants_batch() && !self.fetch().await? {
                    return Ok(None);
                }
            } else if !self.printer.wants_batch() || poll_once(self.fetch()).await != Some(Ok(true))
            {
                // Only batches that have already arrived share a piece. A failure shows up again.
                break;
            }
            self.print(&mut bytes, PIECE_BYTES);
        }
        Ok(Some(bytes).filter(|bytes| !bytes.is_empty()))
    }
}
