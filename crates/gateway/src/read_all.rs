//! `GET /v1/records`: all shards of a stream in one answer, which may follow.
//!
//! A *position* lists `shard:offset:epoch` for the shards that have begun, with commas. It is the
//! id of an event, and a value of `from`. A shard that it omits begins where the query says.
//! After `from_time` an id ends with `@` and that time, since `15m` moves until a reconnect.

use super::printer::{PIECE_BYTES, Position, Style};
use super::query::{Query, whole};
use super::read::{self, HEALTH_INTERVAL, HEARTBEAT, RETRY, failure, given_up};
use super::{Clients, Gateway, HttpError};
use axum::body::Body;
use axum::http::header::{CACHE_CONTROL, CONTENT_TYPE};
use axum::http::request::Parts;
use axum::http::{Method, Version};
use axum::response::{IntoResponse, Response};
use futures_lite::future::{or, poll_once};
use futures_lite::stream;
use millrace_client::RecordBatch;
use millrace_client::driver::ReaderConfig;
use millrace_client::driver::tokio::Reader;
use millrace_http::listen::{Activity, Hold};
use millrace_wire::limits::{EPOCH_MAX, GATEWAY_WHOLE_READS};
use millrace_wire::types::{Epoch, Offset};
use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use tokio::sync::OwnedSemaphorePermit;
use tokio::sync::mpsc::{self, Sender};
use tokio::time::{Instant, timeout};

/// With more shards, an id would be much longer than most records, so not every event has one.
const SHARDS_IN_EVERY_ID: usize = 16;

type Positions = BTreeMap<u16, Position>;

/// Parses a position. None if it is malformed, or names a shard twice.
pub fn positions(text: &str) -> Option<BTreeMap<u16, (Offset, Epoch)>> {
    let mut all = Positions::new();
    for one in text.split(',') {
        let numbers: Option<Vec<u64>> = one.split(':').map(whole).collect();
        let (shard, offset, epoch) = match numbers?[..] {
            [shard, offset] => (shard, offset, 0),
            [shard, offset, epoch] if epoch <= EPOCH_MAX.into() => (shard, offset, epoch as u32),
            _ => return None,
        };
        if all
            .insert(shard.try_into().ok()?, (Offset(offset), Epoch(epoch)))
            .is_some()
        {
            return None;
        }
    }
    Some(all)
}

fn id_line(all: &Positions, time_us: Option<u64>) -> String {
    let each = all
        .iter()
        .map(|(shard, (offset, epoch))| format!("{shard}:{offset}:{epoch}"));
    let time = time_us.map(|it| format!("@{it}")).unwrap_or_default();
    format!("id: {}{time}\n", Vec::from_iter(each).join(","))
}

/// Where the request wants single shards to begin, and at which time the others do.
async fn locate(
    clients: &Clients,
    query: &Query,
    id: Option<&str>,
) -> Result<(Positions, Option<u64>), HttpError> {
    let from = query.bytes("from").map(String::from_utf8_lossy);
    let mut all = Positions::new();
    let text = id.or(from.as_deref()).unwrap_or("start");
    let (text, time_us) = match text.split_once('@').map(|(text, time)| (text, whole(time))) {
        Some(("", time @ Some(_))) => ("start", time),
        Some((text, time @ Some(_))) => (text, time),
        _ => (text, query.time_us("from_time", read::now_us())?),
    };
    match &*text.to_ascii_lowercase() {
        "start" => {}
        "end" if time_us.is_some() => {
            return Err(HttpError::bad(
                "from=end and `from_time` name two starts; fix: remove one",
            ));
        }
        "end" => {
            for shard in 0..clients.shards.count() as u16 {
                let end = clients.cursors.offsets(shard).await?.end;
                all.insert(shard, (Offset(end), Epoch(0)));
            }
        }
        text => {
            all = positions(text).ok_or(HttpError::bad(
                "`from` and Last-Event-ID must be start, end, or shard:offset:epoch for some \
                 shards; fix: write for example from=0:17:1,1:5:1",
            ))?;
        }
    }
    for (shard, (offset, epoch)) in &all {
        let shard = clients.known_shard(Some((*shard).into()))?;
        let checked = clients.shards.check_epoch(shard, offset.0, *epoch).await;
        checked.map_err(|refusal| refusal.with("shard", shard))?;
    }
    Ok((all, time_us))
}

struct ReadAll {
    gateway: Arc<Gateway>,
    reader: Reader,
    style: Style,
    positions: Positions,
    time_us: Option<u64>,
    /// How many records the client still wants.
    left: u64,
    /// The rest of the last batch.
    batch: Option<RecordBatch>,
    /// The end or the failure that came after the last piece's records.
    end: Option<Result<(), HttpError>>,
    cut_off_since: Option<Instant>,
    _held: (Hold, OwnedSemaphorePermit),
}

pub(super) async fn run(
    gateway: &Arc<Gateway>,
    query: &Query,
    head: &Parts,
    activity: &Activity,
) -> Result<Response, HttpError> {
    let style = read::style(query, head)?;
    let follows = query.flag("follow")?.unwrap_or(style.is_events);
    let kind = [
        (CONTENT_TYPE, style.content_type()),
        (CACHE_CONTROL, "no-cache"),
    ];
    let mut read = match ReadAll::open(gateway, query, head, activity).await {
        // `EventSource` gives up for good at any status but 200.
        Err(refusal) if refusal.status == 503 && follows && style.is_events => {
            gateway.log_refusal("read_all", &refusal);
            return Ok((kind, format!("{RETRY}{}", failure(&refusal))).into_response());
        }
        opened => opened?,
    };
    if follows {
        read.reader.follow();
    }
    let (sender, mut pieces) = mpsc::channel(1);
    if head.method != Method::HEAD {
        if head.version < Version::HTTP_11 {
            activity.reset_unless_completed();
        }
        tokio::spawn(read.send_all(given_up(gateway, activity), sender));
    }
    let body = Body::from_stream(stream::poll_fn(move |context| pieces.poll_recv(context)));
    Ok((kind, [("x-accel-buffering", "no")], body).into_response())
}

impl ReadAll {
    /// Fetches once, so that most failures get a status of their own.
    async fn open(
        gateway: &Arc<Gateway>,
        query: &Query,
        head: &Parts,
        activity: &Activity,
    ) -> Result<ReadAll, HttpError> {
        let place = gateway.whole_reads.clone().try_acquire_owned().map_err(|_| {
            HttpError::new(503, "too_many_reads", format!(
                "{GATEWAY_WHOLE_READS} reads of all shards are open; fix: try again, read single \
                 shards, or start another gateway"
            ))
        })?;
        let (style, clients) = (read::style(query, head)?, gateway.clients().await?);
        let (positions, time_us) = locate(clients, query, read::last_event_id(head, style)).await?;
        let mut config = gateway.reader_config(clients, ReaderConfig::all());
        if let Some(time_us) = time_us {
            config = config.from_time_us(time_us);
        }
        if read::is_confirmed(query)? {
            config = config.confirmed();
        }
        for (shard, (offset, epoch)) in &positions {
            config = config.resume_shard(*shard, offset.0, *epoch);
        }
        let mut reader = Reader::connect(&gateway.nodes(), &config).await?;
        Ok(ReadAll {
            gateway: gateway.clone(),
            left: query.number("count", u64::MAX)?.unwrap_or(u64::MAX),
            batch: reader.next_batch().await?,
            reader,
            style,
            positions,
            time_us,
            end: None,
            cut_off_since: None,
            _held: (activity.hold(), place),
        })
    }

    async fn send_all(
        mut self,
        given_up: impl Future<Output = ()>,
        sender: Sender<io::Result<Vec<u8>>>,
    ) {
        let given_up = async {
            or(given_up, sender.closed()).await;
            let text = "the gateway stops, or the client has hung up; fix: connect again";
            Err(HttpError::unavailable(text))
        };
        let is_events = self.style.is_events;
        let sending = async {
            if is_events {
                let start = format!("{RETRY}{}\n", id_line(&self.positions, self.time_us));
                let _ = sender.send(Ok(start.into_bytes())).await;
            }
            while let Some(piece) = self.piece().await? {
                let _ = sender.send(Ok(piece)).await;
            }
            Ok(())
        };
        let end = or(given_up, sending).await;
        drop(self);
        let _ = match end {
            Ok(()) if is_events => sender.send(Ok(b"event: end\ndata: {}\n\n".to_vec())).await,
            Ok(()) => Ok(()),
            Err(refusal) if is_events => sender.send(Ok(failure(&refusal).into_bytes())).await,
            Err(refusal) => sender.send(Err(io::Error::other(refusal.message))).await,
        };
    }

    /// The records that have arrived, or a heartbeat. None at the end.
    async fn piece(&mut self) -> Result<Option<Vec<u8>>, HttpError> {
        let (mut bytes, began) = (Vec::new(), Instant::now());
        while self.left > 0 && self.end.is_none() && bytes.len() < PIECE_BYTES {
            if self.print(&mut bytes) {
                continue;
            }
            let fetched = if bytes.is_empty() {
                timeout(HEALTH_INTERVAL, self.reader.next_batch())
                    .await
                    .ok()
            } else {
                poll_once(self.reader.next_batch()).await
            };
            match fetched {
                Some(Ok(batch @ Some(_))) => self.batch = batch,
                Some(end) => self.end = Some(end.map(drop).map_err(Into::into)),
                None if !bytes.is_empty() => break,
                None if self.style.is_events && began.elapsed() >= HEARTBEAT => {
                    return Ok(Some(b":\n\n".to_vec()));
                }
                None => self.refuse_if_cut_off()?,
            }
        }
        if bytes.is_empty() {
            return self.end.take().unwrap_or(Ok(())).map(|()| None);
        }
        if self.style.is_events && self.positions.len() > SHARDS_IN_EVERY_ID {
            bytes.extend(id_line(&self.positions, self.time_us).bytes().chain(*b"\n"));
        }
        Ok(Some(bytes))
    }

    /// Prints the next record of the last batch. False if there is none.
    fn print(&mut self, out: &mut Vec<u8>) -> bool {
        let Some(batch) = &mut self.batch else {
            return false;
        };
        let printed = batch.pop(|batch, offset, record| {
            self.positions
                .insert(batch.shard.0, (Offset(offset.0 + 1), batch.epoch));
            // A label update has no value.
            if self.style.is_json || !batch.is_update() {
                if self.style.is_events && self.positions.len() <= SHARDS_IN_EVERY_ID {
                    out.extend(id_line(&self.positions, self.time_us).bytes());
                }
                self.style.print_data(out, batch, offset, &record, true);
                self.gateway.metrics.read.inc();
                self.left -= 1;
            }
        });
        printed.is_some()
    }

    /// Silence must not pass for an idle stream.
    fn refuse_if_cut_off(&mut self) -> Result<(), HttpError> {
        let since = self.cut_off_since.unwrap_or_else(Instant::now);
        self.cut_off_since = self.reader.is_cut_off().then_some(since);
        if self
            .cut_off_since
            .is_some_and(|it| it.elapsed() >= self.gateway.settings.timeout)
        {
            let text = "a shard has no leader that answers; fix: see `millrace status`";
            return Err(HttpError::unavailable(text));
        }
        Ok(())
    }
}
