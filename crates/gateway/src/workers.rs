//! `receive` and `leave`: the workers of a group, over HTTP.
//!
//! The gateway keeps no worker. Each request restores one from its token, commits what that token
//! was given with, renews, checks and reads. The client's `consuming/exchange.rs` decides the steps
//! and the answer. This file waits for them, and prints.

use super::order;
use super::printer::{PIECE_BYTES, print_object};
use super::query::{Query, whole};
use super::read::given_up;
use super::readers::{Kind, Lent};
use super::token::Token;
use super::upload::Upload;
use super::{Clients, Gateway, HttpError};
use axum::http::header::CONTENT_TYPE;
use axum::response::{IntoResponse, Response};
use futures_lite::future::or;
use millrace_client::consuming::{Exchange, Reply, Saved};
use millrace_client::driver::{ErrorKind, ReaderConfig};
use millrace_client::{Begin, Failure, Notice, Scope};
use millrace_http::room::outgoing;
use millrace_wire::cursors::Name;
use millrace_wire::limits::{GATEWAY_ANSWER_BYTES, WORKER_LEASE_MOST_S, WORKER_LEASE_MS};
use millrace_wire::types::{Offset, ShardId, Time};
use serde_json::{Value, json};
use std::hash::{BuildHasher, RandomState};
use std::time::Duration;
use tokio::sync::OwnedSemaphorePermit;
use tokio::time::timeout;

/// `wait_s` by default. Most proxies allow an answer 30 s or more.
const WAIT: Duration = Duration::from_secs(20);

/// What an answer holds beside its token.
#[derive(Default)]
struct Answer {
    /// JSON objects with commas between them.
    records: Vec<u8>,
    notices: Vec<Value>,
    room: Option<OwnedSemaphorePermit>,
}

impl Answer {
    fn with(self, token: &Token) -> Response {
        let start = format!(
            r#"{{"token":"{}","notices":{},"records":["#,
            token.text(),
            Value::from(self.notices)
        );
        let bytes = [start.as_bytes(), &self.records, b"]}\n"].concat();
        let body = match self.room {
            Some(room) => outgoing(bytes, room),
            None => bytes.into(),
        };
        ([(CONTENT_TYPE, "application/json")], body).into_response()
    }

    fn note(&mut self, notice: &Notice) {
        let (kind, shard, mut message) = (notice.kind(), notice.shard().0, notice.to_string());
        if let Notice::Lost(_) = notice {
            message += "; fix: if the handler is slow, raise lease_s or lower count";
        }
        let mut object = json!({ "kind": kind, "shard": shard, "message": message });
        if let Notice::Missed(_, records) = notice {
            object["records"] = (*records).into();
        }
        self.notices.push(object);
    }
}

/// The token of a new worker, and the one that the request has.
async fn tokens(
    gateway: &Gateway,
    group: &str,
    upload: &mut Upload,
) -> Result<(Token, Option<Token>), HttpError> {
    let bad_name = || {
        HttpError::bad(format!(
            "a group's name {}; fix: choose another one",
            Name::RULE
        ))
    };
    let group = Name::new(group).ok_or_else(bad_name)?;
    let clients = gateway.clients().await?;
    let new = Token {
        stream: match &gateway.scope {
            Scope::Stream(entry) => entry.key.id,
            _ => 0,
        },
        group,
        worker: Saved::new(
            RandomState::new().hash_one(0).max(1),
            clients.shards.count(),
        )
        .answered_at(Time(order::now_us())),
    };
    let sent = Token::in_body(&upload.receive(gateway, clients, None).await?.bytes)?;
    let whose = |it: &Token| (it.stream, it.group);
    if sent.as_ref().is_some_and(|it| whose(it) != whose(&new)) {
        return Err(HttpError::not_found(
            "the token is of another group or stream, or its stream was deleted; fix: correct the \
             path, or begin again without a token",
        ));
    }
    if let Scope::Stream(entry) = &gateway.scope
        && sent
            .as_ref()
            .is_some_and(|it| it.worker.shards() > new.worker.shards())
    {
        super::streams::doubt(gateway, entry.name.as_str());
        return Err(HttpError::unavailable(
            "the stream has gained shards that this gateway has yet to find; fix: try again",
        ));
    }
    Ok((new, sent))
}

async fn restore(
    gateway: &Gateway,
    clients: &Clients,
    config: ReaderConfig,
    token: &Token,
    only_renews: bool,
) -> Result<Lent, HttpError> {
    let config = gateway
        .reader_config(clients, config)
        .group(token.group.to_string())
        .follow();
    let config = config.restore(token.worker.clone(), only_renews);
    gateway
        .readers
        .lend(gateway, Kind::Worker, 0, &config)
        .await
}

/// Commits the records that came with the token, and releases the worker's shards.
pub(super) async fn leave(
    gateway: &Gateway,
    group: &str,
    upload: &mut Upload,
) -> Result<Response, HttpError> {
    let (new, sent) = tokens(gateway, group, upload).await?;
    let (_hold, mut answer) = (upload.activity.hold(), Answer::default());
    if let Some(token) = sent {
        let reader = restore(
            gateway,
            gateway.clients().await?,
            ReaderConfig::all(),
            &token,
            true,
        )
        .await?;
        match reader.close(true).await {
            Err(error) if error.kind() == ErrorKind::CursorTaken => {
                answer.note(&Notice::Lost(error.shard().unwrap_or_default()))
            }
            outcome => outcome?,
        }
    }
    Ok(answer.with(&new))
}

/// Where a new group begins.
fn begin(query: &Query) -> Result<Begin, HttpError> {
    query.at_most_one(&["from", "from_time"])?;
    let rule = "must be start, end, or -N for the last N records of each shard";
    let from = query.word("from", rule, |text| match text {
        "start" => Some(Begin::First),
        "end" => Some(Begin::Last(0)),
        _ => whole(text.strip_prefix('-')?).map(Begin::Last),
    })?;
    let time = query.time_us("from_time", order::now_us())?;
    Ok(from.or(time.map(Begin::Time)).unwrap_or(Begin::First))
}

fn settings(query: &Query, count: Option<u64>) -> Result<ReaderConfig, HttpError> {
    let mut config = ReaderConfig::all().begin(begin(query)?);
    if query.flag("skip_missed")? == Some(true) {
        config = config.skip_missed();
    }
    if let Some(count @ 1..) = count {
        config = config.max_records(count as u32);
    }
    let leases = (WORKER_LEASE_MS / 1000) as u32..=WORKER_LEASE_MOST_S;
    let rule = format!(
        "must be a whole number from {} to {}",
        leases.start(),
        leases.end()
    );
    let lease = |text: &str| text.parse().ok().filter(|it| leases.contains(it));
    Ok(config.lease_s(query.parsed("lease_s", &rule, lease)?))
}

/// Commits the records that came with the token, and answers with the next ones.
pub(super) async fn receive(
    gateway: &Gateway,
    group: &str,
    query: &Query,
    upload: &mut Upload,
) -> Result<Response, HttpError> {
    let (count, wait) = (
        query.number("count", u32::MAX.into())?,
        order::wait(query)?.unwrap_or(WAIT),
    );
    let (config, only_renews) = (settings(query, count)?, count == Some(0));
    let (new, sent) = tokens(gateway, group, upload).await?;
    let Some(mut token) = sent else {
        return Ok(Answer::default().with(&new));
    };
    let _hold = upload.activity.hold();
    let reader = restore(
        gateway,
        gateway.clients().await?,
        config,
        &token,
        only_renews,
    )
    .await?;
    let exchange = reader.call(|_, now| Exchange::new(now, wait.as_micros() as u64));
    let mut work = Work {
        gateway,
        reader,
        exchange,
    };
    or(work.wait(), given_up(gateway, &upload.activity)).await;
    let mut answer = Answer::default();
    work.print(&mut answer);
    let Reply {
        saved,
        notices,
        failure,
        is_refused,
        ..
    } = work.reader.call(|it, now| work.exchange.finish(it, now));
    notices.iter().for_each(|it| answer.note(it));
    if let Some((shard, failure)) = failure {
        let refusal = refusal_of(&work.reader, shard, failure);
        if is_refused || refusal.status == 404 && answer.records.is_empty() {
            return Err(refusal);
        }
        answer
            .notices
            .push(json!({ "kind": "failed", "shard": shard.0, "message": refusal.message }));
    }
    token.worker = saved.unwrap_or(token.worker);
    Ok(answer.with(&token))
}

/// A worker cannot seek, so the usual fixes do not help it.
fn refusal_of(reader: &Lent, shard: ShardId, failure: Failure) -> HttpError {
    let error = reader.error(shard, failure.clone());
    let is_truncated = error.kind() == ErrorKind::Truncated;
    let mut refusal = HttpError::from(error);
    match failure {
        Failure::OutOfRange { offset, start, .. } if offset < start => {
            refusal.message = format!(
                "retention has removed records of shard {shard} that the group has not read; \
                 fix: to go on without them, add skip_missed=true"
            )
        }
        _ if is_truncated => {
            refusal.message = format!(
                "shard {shard} has lost records that this worker has read; fix: send the token to \
                 `receive`, which goes on at the group's cursor"
            )
        }
        _ => {}
    }
    refusal
}

/// One request of a worker.
struct Work<'a> {
    gateway: &'a Gateway,
    reader: Lent,
    exchange: Exchange,
}

impl Work<'_> {
    /// Waits until the answer is due.
    async fn wait(&mut self) {
        // Each answer keeps a turn until it is printed.
        let mut poll = |session: &mut _, now| {
            let may_gather = self.gateway.readers.has_free_turn();
            (self.exchange.poll(session, now, may_gather), now)
        };
        while let (Some(until), now) = self.reader.call(&mut poll) {
            let goes_on = self
                .reader
                .until(|it, now| (poll(it, now).0 != Some(until)).then_some(()));
            let _ = timeout(Duration::from_micros(until.since_us(now)), goes_on).await;
        }
    }

    /// Prints as many records as the answer has room for, and gives the others back.
    fn print(&mut self, answer: &mut Answer) {
        answer.room = self.gateway.answers.try_take(GATEWAY_ANSWER_BYTES as u64);
        let most = answer
            .room
            .as_ref()
            .map_or(PIECE_BYTES, |_| GATEWAY_ANSWER_BYTES);
        let given = self
            .reader
            .call(|it, now| Some((it.bookmark().shards, self.exchange.give(it, now, most)?)));
        let Some((mut printed, records)) = given else {
            return;
        };
        let out = &mut answer.records;
        for batch in records.batches() {
            for (offset, record) in batch.records() {
                if out.len() >= most {
                    return self.reader.call(|it, _| {
                        printed
                            .iter()
                            .for_each(|(shard, mark)| it.give_back(*shard, *mark))
                    });
                }
                if !out.is_empty() {
                    out.push(b',');
                }
                print_object(out, batch, offset, &record, true);
                printed.insert(batch.shard, (Offset(offset.0 + 1), batch.epoch));
                self.gateway.metrics.read.inc();
            }
        }
    }
}
