//! Reads and follows one shard, or all, for one request.
//!
//! A read first reads without waiting, so that a wrong position gets its status. A short answer is
//! then sent whole, and a long one as a stream. A failure aborts a stream of lines, and is the last
//! of a stream of events, so no answer looks complete that is not.
//! `readers.rs` lends the reader, and `printer.rs` makes the bytes.

use super::order::{From, Level, Order, now_us};
use super::printer::{PIECE_BYTES, Position, Printer};
use super::query::Query;
use super::readers::{Kind, Lent};
use super::shards::silent;
use super::{Clients, Gateway, HttpError};
use axum::body::Body;
use axum::http::header::{CACHE_CONTROL, CONTENT_TYPE};
use axum::http::request::Parts;
use axum::http::{Method, Version};
use axum::response::{AppendHeaders, IntoResponse, Response};
use futures_lite::future::{or, poll_once};
use futures_lite::{StreamExt, stream};
use millrace_client::consuming::Consuming;
use millrace_client::driver::ReaderConfig;
use millrace_client::{Begin, Bookmark};
use millrace_http::listen::{Activity, Hold};
use millrace_http::room::outgoing;
use millrace_wire::limits::GATEWAY_ANSWER_BYTES;
use millrace_wire::types::{Epoch, Offset, ReadLevel, ShardId};
use std::io;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::mpsc::{self, Sender};
use tokio::time::{Instant, sleep, timeout};

/// How long a read waits for records once its client has closed its side of the connection.
const HUNG_UP: Duration = Duration::from_secs(1);
/// How often a waiting read checks whether its node is cut off.
const HEALTH_INTERVAL: Duration = Duration::from_secs(1);
/// Time between the comments that keep an idle stream of events open in proxies.
const HEARTBEAT: Duration = Duration::from_secs(15);
/// How long a slow client keeps its turn while no other is free, and how long otherwise.
const TURN: Duration = Duration::from_millis(50);
const TURN_MOST: Duration = Duration::from_secs(2);
/// With more shards, `Millrace-From` would be too long for proxies.
const SHARDS_IN_HEADER: usize = 64;
/// How a stream of events begins. Its client reconnects after so many milliseconds.
const RETRY: &str = "retry: 1000\n";

/// The log start and the committed end of a shard.
pub(super) async fn offsets(
    clients: &Clients,
    shard: u16,
    level: Level,
) -> Result<Range<u64>, HttpError> {
    if level == Level::Confirmed {
        return Ok(clients.cursors.confirmed_offsets(shard).await?);
    }
    Ok(clients.cursors.offsets(shard).await?)
}

/// A running read.
struct Read {
    gateway: Arc<Gateway>,
    /// None for all.
    shard: Option<ShardId>,
    reader: Lent,
    /// The end or the failure that came after the last piece's records.
    end: Option<Result<bool, HttpError>>,
    cut_off_since: Option<Instant>,
    /// Where the log ended, if a page has promised to go that far.
    log_end: Option<Offset>,
    printer: Printer,
    activity: Activity,
    /// How long the client has not taken bytes, since the read last gave up its turn.
    stalled: Duration,
    _hold: Hold,
}

/// Answers a `GET` or a `HEAD` on a shard, or without one on all.
pub(super) async fn run(
    gateway: &Arc<Gateway>,
    shard: Option<&str>,
    query: &Query,
    head: &Parts,
    activity: &Activity,
) -> Result<Response, HttpError> {
    let order = Order::new(query, head, shard.is_none())?;
    let kind = [
        (CONTENT_TYPE, order.style.content_type()),
        (CACHE_CONTROL, "no-cache"),
    ];
    let (place, body) = match Read::open(gateway, shard, &order, activity).await {
        Ok(read) if order.follows || order.style.is_events || shard.is_none() => {
            (read.printer.place.clone(), read.follow(&order, head))
        }
        Ok(read) => read.page(&order, head).await?,
        // `EventSource` gives up for good at any status but 200.
        Err(refusal) if refusal.status == 503 && order.follows && order.style.is_events => {
            gateway.log_refusal(shard.map_or("read_all", |_| "read"), &refusal);
            return Ok((kind, format!("{RETRY}{}", failure(&refusal))).into_response());
        }
        Err(refusal) => return Err(refusal),
    };
    // nginx would hold records back until its buffer is full.
    let mut headers = vec![("x-accel-buffering", "no".to_owned())];
    if let (Some(_), Some((offset, epoch))) = (shard, place.shards.values().next()) {
        headers.push(("millrace-next", offset.to_string()));
        headers.push(("millrace-epoch", epoch.to_string()));
    } else if place.shards.len() <= SHARDS_IN_HEADER {
        headers.push(("millrace-from", place.to_string()));
    }
    Ok((kind, AppendHeaders(headers), body).into_response())
}

/// The event that says why a stream ends.
fn failure(refusal: &HttpError) -> String {
    format!("event: failure\ndata: {}\n\n", refusal.json())
}

/// The offset at which a read begins. None if the reader finds it by itself.
async fn locate(
    clients: &Clients,
    shard: u16,
    order: &Order,
) -> Result<Option<Position>, HttpError> {
    Ok(match &order.from {
        From::Start | From::Time(_) | From::Bookmark(_) => None,
        From::Offset(offset, epoch) => {
            clients.shards.check_epoch(shard, *offset, *epoch).await?;
            Some((Offset(*offset), *epoch))
        }
        From::BeforeEnd(records) => {
            // The primary of a star knows best, but a secondary serves reads without it.
            let patience = if order.level == Level::Confirmed {
                Duration::MAX
            } else {
                HEALTH_INTERVAL
            };
            let held = timeout(patience, offsets(clients, shard, order.level)).await;
            let Ok(held) = held else { return Ok(None) };
            let held = held?;
            let offset = held.end.saturating_sub(*records).max(held.start);
            Some((Offset(offset), Epoch(0)))
        }
        From::Cursor(name) => {
            let cursor = clients.cursors.get(shard, name).await?;
            Some((cursor.offset, cursor.epoch))
        }
    })
}

/// The epoch of the record before an offset. Without it, a resume would not notice that the
/// log was truncated or replaced. 0 if that record cannot be read now.
async fn epoch_before(clients: &Clients, shard: ShardId, offset: Offset) -> Epoch {
    let Some(last) = offset.0.checked_sub(1) else {
        return Epoch(0);
    };
    match timeout(
        HEALTH_INTERVAL,
        clients.cursors.batch_of(shard.0, Offset(last)),
    )
    .await
    {
        Ok(Ok(Some((epoch, _)))) => epoch,
        _ => Epoch(0),
    }
}

fn configured(
    gateway: &Gateway,
    clients: &Clients,
    order: &Order,
    shards: ReaderConfig,
) -> ReaderConfig {
    let mut config = gateway.reader_config(clients, shards);
    if order.level == Level::Confirmed {
        config = config.confirmed();
    } else if order.level == Level::Committed || order.follows {
        // A reader with a level waits for no confirmation. A follow reports no end, and needs none.
        let usual = ReadLevel::from_number(clients.cursors.cluster().default_read_level);
        config = config.level(usual.unwrap_or(ReadLevel::Committed));
    }
    if !order.follows {
        config = config.to_current_end();
    }
    config
}

async fn reader_of_one(
    gateway: &Gateway,
    clients: &Clients,
    shard: u16,
    order: &Order,
) -> Result<Lent, HttpError> {
    let config = configured(gateway, clients, order, ReaderConfig::new(shard));
    let config = match (locate(clients, shard, order).await?, &order.from) {
        (Some((offset, epoch)), _) => config.resume(offset.0, epoch),
        (None, From::Time(time_us)) => config.from_time_us(*time_us),
        (None, From::BeforeEnd(records)) => config.begin(Begin::Last(*records)),
        (None, _) => config,
    };
    let kind = if order.level == Level::Confirmed {
        Kind::Confirmed
    } else {
        Kind::One
    };
    gateway.readers.lend(gateway, kind, shard, &config).await
}

async fn reader_of_all(
    gateway: &Gateway,
    clients: &Clients,
    order: &Order,
) -> Result<Lent, HttpError> {
    let mut begin = Begin::End;
    if let From::Bookmark(bookmark) = &order.from {
        for (shard, (offset, epoch)) in &bookmark.shards {
            let shard = clients.known_shard(Some(shard.0.into()))?;
            let checked = clients.shards.check_epoch(shard, offset.0, *epoch).await;
            checked.map_err(|refusal| refusal.with("shard", shard))?;
        }
        begin = Begin::At(bookmark.clone());
    }
    let config = configured(gateway, clients, order, ReaderConfig::all().begin(begin));
    let reader = gateway.readers.lend(gateway, Kind::All, 0, &config).await?;
    reader.started().await?;
    // An id that omits a shard would replay it.
    for shard in reader.peek(Consuming::shards) {
        let placed = reader.until(|it, _| it.is_placed(shard).then_some(()));
        timeout(gateway.settings.timeout, placed)
            .await
            .map_err(|_| silent(shard.0))?;
    }
    Ok(reader)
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
        shard: Option<&str>,
        order: &Order,
        activity: &Activity,
    ) -> Result<Read, HttpError> {
        let clients = gateway.clients().await?;
        let shard = shard.map(|it| clients.shard(it)).transpose()?;
        let (_opening, reader) = match shard {
            Some(shard) => (
                Some(clients.shards.open_read(shard).await?),
                reader_of_one(gateway, clients, shard, order).await?,
            ),
            None => (None, reader_of_all(gateway, clients, order).await?),
        };
        let (shard, place) = (shard.map(ShardId), reader.peek(Consuming::bookmark));
        let mut read = Read {
            reader,
            end: None,
            gateway: gateway.clone(),
            shard,
            cut_off_since: None,
            log_end: None,
            printer: Printer::new(order.style, order.count, shard, place),
            activity: activity.clone(),
            stalled: Duration::ZERO,
            _hold: activity.hold(),
        };
        let has_records = read.fetch().await?;
        if let Some(shard) = shard {
            let end = read
                .reader
                .peek(|it| it.fetched(shard))
                .expect("the node has answered");
            let (offset, epoch) = read
                .printer
                .place
                .shards
                .entry(shard)
                .or_insert((end, Epoch(0)));
            // A page with records names the position after them.
            let is_shown = !has_records || order.follows || order.style.is_events;
            if order.is_relative && is_shown && epoch.0 == 0 {
                *epoch = epoch_before(clients, shard, *offset).await;
            }
        }
        Ok(read)
    }

    /// Gives the printer the next batch. False at the end of the log.
    async fn fetch(&mut self) -> Result<bool, HttpError> {
        if let Some(end) = self.end.take() {
            return end;
        }
        let batch = loop {
            if self.has_passed_end()? {
                break None;
            }
            if let Ok(batch) = timeout(HEALTH_INTERVAL, self.reader.next_batch(true)).await {
                self.refuse_if_cleaned()?;
                break batch?;
            }
            self.refuse_if_cut_off()?;
        };
        self.cut_off_since = None;
        let has_batch = batch.is_some();
        batch.map_or(Ok(()), |batch| self.printer.give(batch))?;
        Ok(has_batch)
    }

    /// Whether only offsets without a record are left before the end of a page.
    fn has_passed_end(&self) -> Result<bool, HttpError> {
        let Some((shard, end)) = self.shard.zip(self.printer.end) else {
            return Ok(false);
        };
        self.refuse_if_cleaned()?;
        let given = self.reader.peek(|it| it.given(shard));
        Ok(given.is_some_and(|it| it.0 >= end))
    }

    /// A page that has announced the log's end must not end there without some keys.
    fn refuse_if_cleaned(&self) -> Result<(), HttpError> {
        let horizon = |shard| self.reader.peek(|it| it.horizon(shard));
        if self
            .log_end
            .is_some_and(|end| self.shard.and_then(horizon) > Some(end))
        {
            let text = "the shard was cleaned during the read; fix: read again, or as events";
            return Err(HttpError::unavailable(text));
        }
        Ok(())
    }

    /// Silence must not pass for an idle log if the node gets no records.
    fn refuse_if_cut_off(&mut self) -> Result<(), HttpError> {
        let since = self.cut_off_since.unwrap_or_else(Instant::now);
        self.cut_off_since = self.reader.peek(Consuming::is_cut_off).then_some(since);
        match self.cut_off_since {
            Some(since) if since.elapsed() >= self.gateway.settings.timeout => {
                let text = "a shard has no leader that answers; fix: see `millrace status`";
                Err(self
                    .shard
                    .map_or_else(|| HttpError::unavailable(text), |it| silent(it.0)))
            }
            _ => Ok(()),
        }
    }

    /// An answer that does not follow, and where the next one begins.
    async fn page(mut self, order: &Order, head: &Parts) -> Result<(Bookmark, Body), HttpError> {
        let waits = self.printer.wants_batch() && !order.wait.is_zero();
        if waits {
            self.reader.call(Consuming::follow);
            let over = or(sleep(order.wait), given_up(&self.gateway, &self.activity));
            let over = async {
                over.await;
                Ok(false)
            };
            or(self.fetch(), over).await?;
        }
        let room = self.gateway.answers.try_take(GATEWAY_ANSWER_BYTES as u64);
        let most = room.as_ref().map_or(PIECE_BYTES, |_| GATEWAY_ANSWER_BYTES);
        let mut bytes = Vec::new();
        let mut is_whole = self.printer.is_over() || self.printer.wants_batch();
        while !is_whole {
            self.print(&mut bytes, most);
            is_whole = self.printer.is_over();
            if !self.printer.wants_batch() || bytes.len() >= most {
                break;
            }
            // The shard was at its end when this request began to wait.
            is_whole = !if waits {
                poll_once(self.fetch()).await.unwrap_or(Ok(false))?
            } else {
                self.fetch().await?
            };
        }
        bytes.shrink_to_fit();
        let start = match room {
            Some(room) => outgoing(bytes, room),
            None => bytes.into(),
        };
        if is_whole {
            return Ok((self.printer.place, start));
        }
        let next = self.fix_end(order).await?;
        let rest = self.stream(String::new(), head).into_data_stream();
        let body = Body::from_stream(start.into_data_stream().chain(rest));
        Ok((next, body))
    }

    /// Decides where a long answer ends, because its headers say so before its records go out.
    async fn fix_end(&mut self, order: &Order) -> Result<Bookmark, HttpError> {
        let shard = self.shard.expect("a page is of one shard");
        let (clients, place) = (self.gateway.clients().await?, &self.printer.place);
        let (next, _) = place.shards[&shard];
        let log_end = match self.reader.peek(|it| it.ends(shard)) {
            Some(ends) if order.level == Level::Committed => ends.readable.0,
            _ => offsets(clients, shard.0, order.level).await?.end,
        };
        let most = next.0.saturating_add(self.printer.left);
        let horizon = self.reader.peek(|it| it.horizon(shard)).unwrap_or_default();
        let end = Offset(log_end.max(horizon.0).clamp(next.0, most));
        self.log_end = Some(end).filter(|it| it.0 < most);
        let epoch = epoch_before(clients, shard, end).await;
        let bookmark = place.clone().with(shard, end, epoch);
        self.printer.end = Some(end);
        // The reader's own end may be older than this one.
        self.reader.call(Consuming::follow);
        Ok(bookmark)
    }

    fn print(&mut self, out: &mut Vec<u8>, most: usize) {
        let before = self.printer.left;
        self.printer.print(out, most);
        self.gateway.metrics.read.inc_by(before - self.printer.left);
    }

    /// The body of an answer that follows, or that is made of events.
    fn follow(self, order: &Order, head: &Parts) -> Body {
        if order.follows {
            self.reader.call(Consuming::follow);
        }
        let mut start = String::new();
        if order.style.is_events {
            start = format!("{RETRY}\n");
            // A read of one shard that waits for a time must keep that time.
            let is_early = matches!(order.from, From::Time(time_us) if time_us > now_us());
            if order.is_relative && !is_early {
                // Some libraries drop an id that has no data.
                start += &format!("event: start\n{}data: {{}}\n\n", self.printer.id_line());
            }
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
            tracing::info!("a read ends early: {}", refusal.message);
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
        let Some(shard) = self.shard else {
            // A read of all shards has no turn, but a budget of its own.
            return;
        };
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
        self.printer.forget();
        self.reader
            .call(|it, _| it.give_back(shard, self.printer.place.shards[&shard]));
        self.stalled = Duration::ZERO;
    }

    /// Only batches that have already arrived share a piece.
    async fn fetch_arrived(&mut self) -> bool {
        self.end = poll_once(self.fetch()).await;
        self.end.take_if(|it| *it == Ok(true)).is_some()
    }

    /// The next piece of a stream; none at its end.
    async fn piece(&mut self) -> Result<Option<Vec<u8>>, HttpError> {
        let mut bytes = Vec::new();
        while !self.printer.is_over() && bytes.len() < PIECE_BYTES {
            if bytes.is_empty() {
                let before = self.printer.left;
                if let Some(part) = self.printer.part() {
                    self.gateway.metrics.read.inc_by(before - self.printer.left);
                    return Ok(Some(part));
                }
                if self.printer.wants_batch() && !self.fetch().await? {
                    return Ok(None);
                }
            } else if !self.printer.wants_batch() || !self.fetch_arrived().await {
                break;
            }
            self.print(&mut bytes, PIECE_BYTES);
        }
        self.printer.end_piece(&mut bytes);
        Ok(Some(bytes).filter(|bytes| !bytes.is_empty()))
    }
}
