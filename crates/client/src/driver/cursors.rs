//! Cursors for applications: list, set and delete them.
//!
//! `requests.rs` finds the leader and retries. The reader's side is in `consuming/holding.rs`.

use super::addresses::{Addresses, seeds};
use super::confirming::{ends_in, ends_request, is_unconfirmable};
use super::engine::{Engine, Machine};
use super::error::Error;
use super::pending::Outcomes;
use super::setup::random_id;
use super::{Credentials, Message, ReaderConfig};
use crate::reading::locating::Locating;
use crate::requests::cursor_request as request;
use crate::{Failure, Replied, Requests, Scope, Start, snapshots};
use bytes::Bytes;
use millrace_wire::body::{self, Body, Claim, CursorOk, MetadataOk};
use millrace_wire::capability::Capabilities;
use millrace_wire::code::Code;
use millrace_wire::cursors::{ClaimKind, Marking, Name, Operation, Position};
use millrace_wire::membership::facts::TrimLimits;
use millrace_wire::types::{Epoch, Offset, OriginId, ShardId};
use std::fmt;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::oneshot;

/// The outcome of a request, whether an earlier attempt may have taken effect, and the payload.
pub(super) type Reply = (Result<Body, Failure>, bool, Bytes);
pub(super) type Session = Requests<oneshot::Sender<Reply>>;

impl Machine for Session {
    fn settle(&mut self, _: &mut Outcomes) {
        while let Some(replied) = self.poll_replied() {
            let Replied { token, .. } = replied;
            // The send fails only if the application dropped its call.
            let _ = token.send((replied.outcome, replied.was_repeated, replied.payload));
        }
    }

    fn is_idle(&self) -> bool {
        true
    }
}

/// A name with the next offset to read in one shard.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Cursor {
    /// The name that readers open it by. Each shard has its own cursor of that name.
    pub name: String,
    /// The shard whose log it reads, and is stored in.
    pub shard: ShardId,
    /// The next record to read.
    pub offset: Offset,
    /// Epoch of the record before it; 0 if that is not known.
    pub epoch: Epoch,
    /// Committed records from `offset` on, including missed ones.
    pub lag: u64,
    /// Records from `offset` on that retention has removed.
    pub missed: u64,
    /// When `offset` last changed, by the leader's clock: microseconds since the Unix epoch.
    pub moved_us: u64,
    /// See [`CursorSetting::trim_after`].
    pub trim_after: Option<Duration>,
    /// Whether a group's worker has released it, and no other has taken it yet.
    pub is_released: bool,
}

/// Where [`Cursors::set`] puts a cursor.
#[derive(Clone, Copy, Debug)]
pub struct CursorSetting {
    /// None is the end of the log.
    start: Option<Start>,
    epoch: Epoch,
    marking: Marking,
    trim_after: Option<Duration>,
}

impl CursorSetting {
    fn at(start: Option<Start>) -> CursorSetting {
        CursorSetting {
            start,
            epoch: Epoch(0),
            marking: Marking::Keep,
            trim_after: None,
        }
    }

    /// At the oldest record that the log keeps.
    pub fn start() -> CursorSetting {
        CursorSetting::at(Some(Start::First))
    }

    /// After the last committed record.
    pub fn end() -> CursorSetting {
        CursorSetting::at(None)
    }

    /// At this offset.
    pub fn offset(offset: u64) -> CursorSetting {
        CursorSetting::at(Some(Start::Offset(Offset(offset))))
    }

    /// At the first record of at least this time, microseconds since the Unix epoch.
    pub fn time_us(time_us: u64) -> CursorSetting {
        CursorSetting::at(Some(Start::Time(time_us)))
    }

    /// After this record. If the log has dropped it, setting fails with `Truncated`.
    pub fn after(message: &Message) -> CursorSetting {
        CursorSetting::offset(message.offset.0.saturating_add(1)).epoch(message.epoch)
    }

    /// The epoch that the record before the offset must have.
    pub fn epoch(mut self, epoch: Epoch) -> CursorSetting {
        self.epoch = epoch;
        self
    }

    /// Marks the cursor. **A segment is deleted** once every marked cursor has passed it, and it
    /// has reached the longest of their ages. The age is rounded up to seconds. The mark stays when
    /// the cursor moves. Needs `node.admin_control`, and the right `control` if there are rules.
    pub fn trim_after(mut self, age: Duration) -> CursorSetting {
        (self.marking, self.trim_after) = (Marking::Replace, Some(age));
        self
    }

    /// Removes the cursor's mark. Needs what [`trim_after`](Self::trim_after) needs.
    pub fn no_trim(mut self) -> CursorSetting {
        (self.marking, self.trim_after) = (Marking::Replace, None);
        self
    }
}

/// How [`Cursors`] connects. Every setting has a default.
#[derive(Clone, Debug)]
pub struct CursorsConfig(ReaderConfig);

impl Default for CursorsConfig {
    fn default() -> CursorsConfig {
        CursorsConfig::new()
    }
}

impl CursorsConfig {
    /// The defaults.
    pub fn new() -> CursorsConfig {
        CursorsConfig(ReaderConfig::new(0))
    }

    /// The stream whose cursors are meant. Default: the stream `default`.
    pub fn stream(self, name: impl Into<String>) -> CursorsConfig {
        CursorsConfig(self.0.stream(name))
    }

    /// As `stream`, for a stream that was looked up before.
    #[doc(hidden)]
    pub fn within(self, scope: Scope) -> CursorsConfig {
        CursorsConfig(self.0.within(scope))
    }

    /// In a mesh, the node whose logs are meant. Default: the first node that answers.
    pub fn origin(self, origin: u32) -> CursorsConfig {
        CursorsConfig(self.0.origin(origin))
    }

    /// How long a request is retried. Default: 30 s.
    pub fn timeout(self, timeout: Duration) -> CursorsConfig {
        CursorsConfig(self.0.timeout(timeout))
    }

    /// TLS, and who the client is. Default: a plain connection without a name.
    pub fn credentials(self, credentials: Credentials) -> CursorsConfig {
        CursorsConfig(self.0.credentials(credentials))
    }

    /// How long `connect` waits for a node. Default: 10 s.
    pub fn connect_timeout(self, timeout: Duration) -> CursorsConfig {
        CursorsConfig(self.0.connect_timeout(timeout))
    }
}

/// Lists, sets and deletes cursors, on tokio. A reader needs none of this: see
/// [`ReaderConfig::cursor`]. Clones are cheap, and share connections.
#[derive(Clone)]
pub struct Cursors(Arc<Closer>);

/// Ends the session when the last clone is dropped.
struct Closer(Arc<Engine<Session>>);

impl Drop for Closer {
    fn drop(&mut self) {
        self.0.close();
    }
}

impl Cursors {
    /// Connects to a cluster through any of the [`Addresses`], such as `"a:7200,b:7200"`.
    pub async fn connect<A>(
        addresses: impl Addresses<A>,
        config: &CursorsConfig,
    ) -> Result<Cursors, Error> {
        let (seeds, config) = (seeds(addresses)?, &config.0);
        let scope = config
            .stream
            .find(&seeds, config.connect_timeout, &config.credentials)
            .await?;
        let cursors = Cursors::start(seeds, config, config.plan.options.origin, scope).await?;
        if config.stream.is_named() {
            cursors.0.0.follow_growth();
        }
        Ok(cursors)
    }

    pub(super) async fn run(
        session: Session,
        seeds: &[String],
        config: &ReaderConfig,
    ) -> Result<Cursors, Error> {
        let names = seeds.join(", ");
        let engine = Engine::start(session, &names, config.connect_timeout, &config.credentials);
        Ok(Cursors(Arc::new(Closer(engine.await?))))
    }

    pub(super) fn runtime(&self) -> &tokio::runtime::Handle {
        &self.0.0.runtime
    }

    pub(super) fn default_shards(&self) -> u16 {
        self.0.0.lock().session.default_shards() as u16
    }

    pub(super) fn configured_limits(&self) -> Option<TrimLimits> {
        self.0.0.lock().session.configured_limits()
    }

    pub(super) fn finalized(&self) -> Capabilities {
        self.0.0.lock().session.finalized()
    }

    pub(super) async fn start(
        seeds: Vec<String>,
        config: &ReaderConfig,
        origin: Option<OriginId>,
        scope: Scope,
    ) -> Result<Cursors, Error> {
        let session =
            Requests::new(seeds.clone(), origin, config.plan.options.timeout_us).within(scope);
        let cursors = Cursors::run(session, &seeds, config).await?;
        if origin.is_some_and(|origin| !cursors.cluster().origins.contains(&origin)) {
            return Err(refused(Code::UnknownLog));
        }
        Ok(cursors)
    }

    /// The cluster's metadata.
    pub fn cluster(&self) -> MetadataOk {
        self.0.0.cluster()
    }

    /// The cursors of a shard, by name.
    pub async fn list(&self, shard: u16) -> Result<Vec<Cursor>, Error> {
        self.order(shard, request(Operation::List, None)).await
    }

    /// One cursor. If there is none of this name, the error's kind is `NotFound`.
    pub async fn get(&self, shard: u16, name: &str) -> Result<Cursor, Error> {
        checked_name(name)?;
        let mut all = self.list(shard).await?.into_iter();
        let found = all.find(|cursor| cursor.name == name);
        found.ok_or_else(|| refused(Code::NoSuchCursor))
    }

    /// Creates or moves a cursor, also backwards. Its reader's next commit fails. The
    /// request takes effect at most once, also if the error's kind is `UnknownOutcome`.
    pub async fn set(&self, shard: u16, name: &str, to: CursorSetting) -> Result<Cursor, Error> {
        let mut body = request(Operation::Set, Some(checked_name(name)?));
        // The leader knows a repeated request by this id.
        body.holder = random_id();
        let body = self.placed(shard, body, to).await?;
        only(self.order(shard, body).await?)
    }

    /// Deletes a cursor. If there is none of this name, the error's kind is `NotFound`.
    pub async fn delete(&self, shard: u16, name: &str) -> Result<(), Error> {
        let body = request(Operation::Delete, Some(checked_name(name)?));
        match self.ask(shard, body.into()).await {
            (
                Err(Failure::Refused {
                    code: Some(Code::NoSuchCursor),
                    ..
                }),
                true,
                _,
            ) => Ok(()),
            (outcome, ..) => outcome.map(drop).map_err(Into::into),
        }
    }

    /// How many workers of this group the shard's leader has heard within their lease.
    #[doc(hidden)]
    pub async fn workers(&self, shard: u16, name: &str) -> Result<u16, Error> {
        let request = request(Operation::Open, Some(checked_name(name)?));
        let claim = Claim {
            kind: ClaimKind::Leave,
            worker: random_id(),
            request,
        };
        match self.ask(shard, claim.into()).await.0 {
            Ok(Body::ClaimOk(ok)) => Ok(ok.workers),
            outcome => Err(Failure::of(outcome).into()),
        }
    }

    async fn locate(&self, shard: u16, mut locating: Locating) -> Result<Locating, Error> {
        let level = self.cluster().default_read_level;
        while let Some(body) = locating.request(level) {
            let (outcome, _, payload) = self.ask(shard, body).await;
            locating.take_in(level, outcome, &payload)?;
        }
        Ok(locating)
    }

    /// The epoch and the bytes of the batch that has this record; none if it is not readable yet.
    #[doc(hidden)]
    pub async fn batch_of(
        &self,
        shard: u16,
        offset: Offset,
    ) -> Result<Option<(Epoch, Bytes)>, Error> {
        let read = body::Read {
            offset,
            max_bytes: 1,
            wait_ms: 0,
            level: self.cluster().default_read_level,
            last_epoch: Epoch(0),
        };
        let (outcome, _, payload) = self.ask(shard, read.into()).await;
        match outcome {
            Ok(Body::ReadOk(ok)) => Ok(Some((ok.last_epoch, payload))),
            Ok(_) => Err(wrong_answer()),
            Err(Failure::Refused {
                code: Some(Code::Timeout),
                ..
            }) => Ok(None),
            Err(failure) => Err(failure.into()),
        }
    }

    /// The log start and the high watermark of a shard, as a majority confirms them: the end is
    /// above every record that was acknowledged at `quorum` before the call. It fails where a
    /// [confirmed read](ReaderConfig::confirmed) fails.
    pub async fn confirmed_offsets(&self, shard: u16) -> Result<std::ops::Range<u64>, Error> {
        let outcome = self.ask(shard, ends_request().into()).await.0;
        ends_in(outcome.map_err(Into::into))
    }

    /// As [`confirmed_offsets`](Self::confirmed_offsets), but the leader answers alone where it
    /// cannot be confirmed: in a mesh, in a set without elections that lacks its majority, and
    /// after a star's lease has expired.
    pub async fn offsets(&self, shard: u16) -> Result<std::ops::Range<u64>, Error> {
        match self.confirmed_offsets(shard).await {
            Err(error) if is_unconfirmable(&error) => self.unconfirmed_offsets(shard).await,
            outcome => outcome,
        }
    }

    pub(super) async fn unconfirmed_offsets(
        &self,
        shard: u16,
    ) -> Result<std::ops::Range<u64>, Error> {
        let found = self.locate(shard, Locating::ends(None)).await?;
        Ok(found.log_start.0..found.ends.readable.0)
    }

    /// Fills a request in with a setting.
    async fn placed(
        &self,
        shard: u16,
        mut body: body::Cursor,
        to: CursorSetting,
    ) -> Result<body::Cursor, Error> {
        let seconds = |age: Duration| {
            let (rule, fix) = ("must be below 136 years", "name a shorter age");
            let seconds = u32::try_from(age.as_nanos().div_ceil(1_000_000_000));
            seconds.map_err(|_| Error::Setting("trim_after", rule, fix))
        };
        (body.marking, body.trim_after_s) = (to.marking, to.trim_after.map(seconds).transpose()?);
        match to.start {
            None => body.position = Position::End,
            Some(Start::First) => body.position = Position::Start,
            Some(Start::Offset(offset)) => (body.offset, body.epoch) = (offset, to.epoch),
            Some(Start::Time(time_us)) => {
                // Any holder answers a search, so first make sure that this one is current.
                self.offsets(shard).await?;
                body.offset = self.locate(shard, Locating::time(time_us)).await?.mark.0;
            }
        }
        Ok(body)
    }

    pub(super) async fn order(
        &self,
        shard: u16,
        body: impl Into<Body>,
    ) -> Result<Vec<Cursor>, Error> {
        cursors_in(ShardId(shard), self.ask(shard, body.into()).await)
    }

    /// Sends any request that is safe to repeat to a shard's leader.
    #[doc(hidden)]
    pub async fn request(&self, shard: u16, body: Body, payload: Bytes) -> snapshots::Reply {
        let (outcome, _, payload) = self.ask_with(shard, body, payload).await;
        outcome.map(|body| (body, payload))
    }

    pub(super) fn ask(&self, shard: u16, body: Body) -> impl Future<Output = Reply> + use<> {
        self.ask_with(shard, body, Bytes::new())
    }

    /// Sends a request at once, so several may be in flight before the first is awaited.
    pub(super) fn ask_with(
        &self,
        shard: u16,
        body: Body,
        payload: Bytes,
    ) -> impl Future<Output = Reply> + use<> {
        let (token, reply) = oneshot::channel();
        let push = |session: &mut Session, now| {
            session.push_with(now, ShardId(shard), body, payload, token)
        };
        let pushed = self.0.0.call(push);
        async move {
            match pushed {
                // A dropped sender means that the runtime shut down.
                Ok(()) => reply
                    .await
                    .unwrap_or((Err(Failure::Unknown), false, Bytes::new())),
                Err(failure) => (Err(failure), false, Bytes::new()),
            }
        }
    }
}

impl fmt::Debug for Cursors {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Cursors").finish_non_exhaustive()
    }
}

fn cursors_in(shard: ShardId, reply: Reply) -> Result<Vec<Cursor>, Error> {
    match reply.0? {
        Body::CursorOk(ok) => Ok(cursors_of(shard, &ok)),
        _ => Err(wrong_answer()),
    }
}

pub(super) fn checked_name(name: &str) -> Result<Name, Error> {
    Name::new(name).ok_or(Error::Setting("cursor", Name::RULE, "choose another name"))
}

fn cursors_of(shard: ShardId, ok: &CursorOk) -> Vec<Cursor> {
    let cursors = ok.entries.iter().map(|entry| Cursor {
        name: entry.name.to_string(),
        shard,
        offset: entry.offset,
        epoch: entry.epoch,
        lag: ok.high_watermark.0.saturating_sub(entry.offset.0),
        missed: ok.log_start.0.saturating_sub(entry.offset.0),
        moved_us: entry.moved_us,
        trim_after: entry.trim_after_s.map(|it| Duration::from_secs(it.into())),
        is_released: entry.holder == 0,
    });
    cursors.collect()
}

fn only(mut cursors: Vec<Cursor>) -> Result<Cursor, Error> {
    cursors.pop().ok_or_else(wrong_answer)
}

pub(super) fn refused(code: Code) -> Error {
    let (code, details) = (Some(code), [0; 2]);
    Failure::Refused { code, details }.into()
}

pub(super) fn wrong_answer() -> Error {
    Error::Protocol(
        "the leader".to_owned(),
        "its answer does not fit the request",
    )
}
