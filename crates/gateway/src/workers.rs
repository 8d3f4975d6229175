//! `receive` and `leave`: the workers of a group, over HTTP.
//!
//! The gateway keeps no worker. Each request restores one from its token, commits what that token
//! was given with, renews, checks and reads. An answer that has taken or given up a shard has no
//! records, so the previous token always holds the shards of the records that the client has.

use super::order::{self, From};
use super::printer::{PIECE_BYTES, print_object};
use super::query::Query;
use super::read::given_up;
use super::readers::{Kind, Lent};
use super::token::Token;
use super::upload::Upload;
use super::{Clients, Gateway, HttpError};
use axum::http::header::CONTENT_TYPE;
use axum::response::{IntoResponse, Response};
use futures_lite::future::or;
use millrace_client::consuming::{Consuming, Ready, Saved};
use millrace_client::driver::{ErrorKind, ReaderConfig};
use millrace_client::{Begin, Failure, Notice, Scope};
use millrace_http::room::outgoing;
use millrace_wire::cursors::Name;
use millrace_wire::limits::GATEWAY_ANSWER_BYTES;
use millrace_wire::types::{Offset, ShardId, Time};
use serde_json::{Value, json};
use std::hash::{BuildHasher, RandomState};
use std::time::Duration;
use tokio::sync::OwnedSemaphorePermit;
use tokio::time::timeout;

/// How long a request waits for its commits and checks. A shard without a leader takes all of it.
const SETTLE: Duration = Duration::from_millis(500);
/// How long records wait for those of the other shards, and the shortest wait for any.
const GATHER: Duration = Duration::from_millis(200);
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
        let (kind, shard, message) = (notice.kind(), notice.shard().0, notice.to_string());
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
        ),
    };
    let sent = Token::in_body(&upload.receive(gateway, clients, None).await?.bytes)?;
    let whose = |it: &Token| (it.stream, it.group, it.worker.shards());
    if sent.as_ref().is_some_and(|it| whose(it) != whose(&new)) {
        return Err(HttpError::not_found(
            "the token is of another group or stream, or its stream was deleted; fix: correct the \
             path, or begin again without a token",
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
        .lend(&gateway.scope, Kind::Worker, 0, &config, || gateway.nodes())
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

fn settings(query: &Query, count: Option<u64>) -> Result<ReaderConfig, HttpError> {
    let mut config = ReaderConfig::all().begin(match From::of_one(query)? {
        From::Start => Begin::First,
        From::BeforeEnd(records) => Begin::Last(records),
        From::Time(time_us) => Begin::Time(time_us),
        _ => {
            return Err(HttpError::bad(
                "each shard has its own offsets; fix: set `from` to start, end or -N",
            ));
        }
    });
    if query.flag("skip_missed")? == Some(true) {
        config = config.skip_missed();
    }
    if let Some(count @ 1..) = count {
        config = config.max_records(count as u32);
    }
    Ok(config)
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
    let mut work = Work {
        gateway,
        reader,
        failure: None,
    };
    work.settle().await;
    let mut answer = Answer::default();
    if !only_renews {
        or(
            work.wait_for_records(wait),
            given_up(gateway, &upload.activity),
        )
        .await;
        work.print(&mut answer);
    }
    work.reader.call(|it, now| poll(it, now, &mut work.failure));
    work.reader
        .call(|it, _| it.take_notices())
        .iter()
        .for_each(|it| answer.note(it));
    if let Some((shard, failure)) = work.failure {
        let is_missed =
            matches!(failure, Failure::OutOfRange { offset, start, .. } if offset < start);
        let mut refusal = HttpError::from(work.reader.error(shard, failure));
        if is_missed {
            refusal.message = format!(
                "retention has removed records of shard {shard} that the group has not read; \
                 fix: to go on without them, add skip_missed=true"
            );
        }
        // One shard's failure keeps neither records nor a new token from the client.
        if answer.records.is_empty()
            && (refusal.status == 404 || !work.reader.peek(Consuming::has_changed))
        {
            return Err(refusal);
        }
        answer
            .notices
            .push(json!({ "kind": "failed", "shard": shard.0, "message": refusal.message }));
    }
    if !only_renews {
        token.worker = work
            .reader
            .call(|it, now| it.save(now))
            .expect("it is a worker");
    }
    Ok(answer.with(&token))
}

/// One request of a worker.
struct Work<'a> {
    gateway: &'a Gateway,
    reader: Lent,
    failure: Option<(ShardId, Failure)>,
}

/// Whether records are ready. Keeps the last failure on the way to them.
fn poll(session: &mut Consuming, now: Time, last: &mut Option<(ShardId, Failure)>) -> bool {
    loop {
        match session.poll(now, true) {
            Some(Ready::Failed(shard, failure))
                if last.as_ref() != Some(&(shard, failure.clone())) =>
            {
                *last = Some((shard, failure))
            }
            ready => return ready == Some(Ready::Records),
        }
    }
}

impl Work<'_> {
    async fn settle(&self) {
        let _ = timeout(
            SETTLE,
            self.reader.until(|it, _| it.is_settled().then_some(())),
        )
        .await;
    }

    async fn wait_for_records(&mut self, wait: Duration) {
        if self.reader.peek(Consuming::has_changed) {
            return;
        }
        self.reader.call(|it, now| it.begin_call(now, false));
        let news = self.reader.until(|it, now| {
            let has_news = poll(it, now, &mut self.failure) || it.has_changed() || it.has_notices();
            (has_news || self.failure.is_some()).then_some(())
        });
        let _ = timeout(wait.max(GATHER), news).await;
        if self.reader.peek(Consuming::has_changed) {
            return self.settle().await;
        }
        // Each answer keeps a turn until it is printed.
        let is_all = |it: &mut Consuming, _| {
            (!it.is_fetching() || !self.gateway.readers.has_free_turn()).then_some(())
        };
        let _ = timeout(GATHER, self.reader.until(is_all)).await;
    }

    /// Prints as many records as the answer has room for, and gives the others back.
    fn print(&mut self, answer: &mut Answer) {
        answer.room = self.gateway.answers.try_take(GATEWAY_ANSWER_BYTES as u64);
        let most = answer
            .room
            .as_ref()
            .map_or(PIECE_BYTES, |_| GATEWAY_ANSWER_BYTES);
        let given = self.reader.call(|it, now| {
            if !poll(it, now, &mut self.failure) || it.has_changed() {
                return None;
            }
            Some((it.bookmark().shards, it.give_list(now, Some(most))?))
        });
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
