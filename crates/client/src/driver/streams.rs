//! Streams for applications: create, list, grow, change and delete them, and look one up.
//!
//! `../streams.rs` has the commands. This file gives them the catalog and the logs.

use super::addresses::{Addresses, seeds};
use super::cursors::{Cursors, refused};
use super::error::{Error, ErrorKind};
use super::pools::{self, Pool};
use super::setup::{random_id, wall_clock_us};
use super::{Credentials, ReaderConfig};
use crate::streams::{self as commands, Logs, Plan, Position, Raised};
use crate::{Failure, Requests, Scope};
use bytes::Bytes;
use millrace_wire::batch;
use millrace_wire::body::{AppendIf, Body, MoreLogs, Star, Tag, TagOk};
use millrace_wire::capability::Capability;
use millrace_wire::catalog::{Entry, FIRST_DETAILED, Settings, Table};
use millrace_wire::code::Code;
use millrace_wire::cursors::Name;
use millrace_wire::limits::{MAX_SHARDS, STREAM_COMMAND_TIMEOUTS};
use millrace_wire::membership::facts::TrimLimits;
use millrace_wire::names::StreamName;
use millrace_wire::record::{self, BatchBuilder, Record};
use millrace_wire::streams::{DEFAULT, DEFAULT_ID, KAFKA_GROUPS, KAFKAS_OWN, StreamKey, TagOrder};
use millrace_wire::types::{Level, NodeId, Offset};
use std::io;
use std::ops::Range;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering::Relaxed};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

/// How often a command asks whether new logs have leaders.
const NEW_LOGS_POLL: Duration = Duration::from_millis(50);
/// How long a command waits for a node that seems to be down. It may only have started just now.
const NODES_CONNECT: Duration = Duration::from_secs(3);
/// The tags that a command writes at once. Each is a write on several disks.
const TAGS_AT_ONCE: usize = 128;

/// Limits on what each shard of a stream keeps. Whole segments are trimmed, the oldest first.
///
/// A limit that is not named stays as it is. A new stream has none, and keeps everything.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Retention {
    bytes: Option<Option<u64>>,
    age_s: Option<Option<u64>>,
    is_compacted: bool,
}

impl Retention {
    /// Names no limit.
    pub fn new() -> Retention {
        Retention::default()
    }

    /// For a new stream without limits: keep the newest record of each key for ever, and remove the
    /// older ones in the background. Readers then see gaps in the offsets.
    pub fn compacted(mut self) -> Retention {
        self.is_compacted = true;
        self
    }

    /// Bytes for each shard; `None` removes the limit. A shard keeps at least two segments.
    pub fn bytes(mut self, bytes: impl Into<Option<u64>>) -> Retention {
        self.bytes = Some(bytes.into());
        self
    }

    /// The age at which a segment goes, rounded up to seconds; `None` removes the limit.
    pub fn age(mut self, age: impl Into<Option<Duration>>) -> Retention {
        let seconds = |age: Duration| {
            age.as_secs()
                .saturating_add((age.subsec_nanos() > 0).into())
        };
        self.age_s = Some(age.into().map(seconds));
        self
    }

    fn applied_to(self, old: TrimLimits) -> TrimLimits {
        TrimLimits {
            bytes: self.bytes.unwrap_or(old.bytes),
            age_s: self.age_s.unwrap_or(old.age_s),
        }
    }

    /// Refuses to limit a compacted stream, and to drop a limit of the nodes' files in silence.
    #[doc(hidden)]
    pub fn check_for(self, stream: &StreamInfo) -> Result<(), Error> {
        if self.is_compacted {
            let (rule, fix) = (
                "only a new stream can be compacted",
                "create another stream",
            );
            return Err(Error::Setting("retention", rule, fix));
        }
        if stream.is_compacted && self.age_s.flatten().is_some()
            || stream.has_keys && self.bytes.flatten().is_some()
        {
            let rule = "this limit would delete the newest records of a compacted stream's keys";
            return Err(Error::Setting(
                "retention",
                rule,
                "set none, or delete the stream",
            ));
        }
        if stream.has_known_limits || self.bytes.and(self.age_s).is_some() {
            return Ok(());
        }
        let rule = "the first change of `default` replaces all retention of the nodes' files";
        let fix = "name both limits, bytes and age; for no limit, pass none, or null in JSON";
        Err(Error::Setting("retention", rule, fix))
    }

    fn check(self, stream: &str) -> Result<(), Error> {
        let has_limit = self.bytes.flatten().or(self.age_s.flatten()).is_some();
        if self.is_compacted && has_limit {
            let rule = "a limit would delete the newest records of a compacted stream's keys";
            return Err(Error::Setting("retention", rule, "name no limit"));
        }
        if stream == KAFKA_GROUPS && has_limit {
            let rule = "a limit on `__kafka_groups` would delete the offsets of Kafka's groups";
            return Err(Error::Setting(
                "retention",
                rule,
                "set none: that stream trims itself",
            ));
        }
        if [self.bytes, self.age_s].contains(&Some(Some(0))) {
            let fix = "name a larger limit, or none";
            return Err(Error::Setting(
                "retention",
                "a limit of 0 would keep nothing",
                fix,
            ));
        }
        Ok(())
    }
}

/// One stream of a cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct StreamInfo {
    /// The name that clients open it by.
    pub name: String,
    /// Tells it from earlier and later streams of that name; 0 for `default`.
    pub id: u64,
    /// How many shards it has. If `logs` has more, a `grow` was not finished. Repeat it.
    pub shards: u16,
    /// See [`Retention::bytes`].
    pub retention_bytes: Option<u64>,
    /// See [`Retention::age`].
    pub retention_age: Option<Duration>,
    /// False for `default` until it is set: the nodes' configuration decides then.
    pub has_own_retention: bool,
    /// False while that configuration has `hard` retention, or may differ between the nodes.
    #[doc(hidden)]
    pub has_known_limits: bool,
    /// See [`Retention::compacted`].
    pub is_compacted: bool,
    /// Its policy is that, or `compact,delete`.
    has_keys: bool,
    /// A delete has begun and was not finished. Repeat it.
    pub is_deleting: bool,
    /// The number of each shard's log in `millrace status`. None if a repair found no free log.
    pub logs: Vec<Option<u16>>,
}

impl From<Entry> for StreamInfo {
    fn from(entry: Entry) -> StreamInfo {
        StreamInfo {
            name: entry.name.to_string(),
            id: entry.key.id,
            shards: entry.shown_shards(),
            retention_bytes: entry.retention.bytes,
            retention_age: entry.retention.age_s.map(Duration::from_secs),
            has_own_retention: entry.key.stamp > 0,
            has_known_limits: entry.key.stamp > 0,
            is_compacted: entry.settings.is_compacted(),
            has_keys: entry.settings.has_policy("compact"),
            is_deleting: entry.is_deleting,
            logs: entry.logs,
        }
    }
}

/// How [`Streams`] connects. Every setting has a default.
#[derive(Clone, Debug)]
pub struct StreamsConfig {
    connection: ReaderConfig,
    only_lists: bool,
    grows_compacted: bool,
}

impl Default for StreamsConfig {
    fn default() -> StreamsConfig {
        StreamsConfig::new()
    }
}

impl StreamsConfig {
    /// The defaults.
    pub fn new() -> StreamsConfig {
        StreamsConfig {
            connection: ReaderConfig::new(0),
            only_lists: false,
            grows_compacted: false,
        }
    }

    /// How long each request of a command is retried. Default: 30 s. A command that others keep
    /// overtaking gives up after four times as long.
    pub fn timeout(mut self, timeout: Duration) -> StreamsConfig {
        self.connection = self.connection.timeout(timeout);
        self
    }

    /// TLS, and who the client is. Default: a plain connection without a name.
    pub fn credentials(mut self, credentials: Credentials) -> StreamsConfig {
        self.connection.credentials = credentials;
        self
    }

    /// How long `connect` waits for a node. Default: 10 s.
    pub fn connect_timeout(mut self, timeout: Duration) -> StreamsConfig {
        self.connection.connect_timeout = timeout;
        self
    }

    /// Add shards to compacted streams too, as Kafka's clients expect.
    #[doc(hidden)]
    pub fn grows_compacted(mut self) -> StreamsConfig {
        self.grows_compacted = true;
        self
    }

    /// Stay in a secondary cluster of a star, which needs no primary and can only list.
    #[doc(hidden)]
    pub fn only_lists(mut self) -> StreamsConfig {
        self.only_lists = true;
        self
    }
}

/// Creates, lists, changes and deletes streams, on tokio. Clones are cheap, and share connections.
///
/// Any client may list. A change needs `node.admin_control`, and the right `control` if there are
/// rules. A change that failed or was cancelled may be half done: repeat it.
#[derive(Clone, Debug)]
#[doc(alias("Topics", "Admin"))]
pub struct Streams {
    /// Its shards are all logs of the cluster.
    logs: Cursors,
    only_lists: bool,
    grows_compacted: bool,
    timeout: Duration,
    seeds: Vec<String>,
    connection: ReaderConfig,
}

/// The catalog and the logs, for one command.
struct Catalog<'a> {
    streams: &'a Streams,
    logs: &'a Cursors,
    began: Instant,
    /// The most logs that had a leader, and that every secondary had.
    led: AtomicUsize,
    mirrored: AtomicUsize,
    /// When after `began` one of those numbers last rose.
    grew_at_ms: AtomicU64,
    /// A node of a secondary that lacked some logs when it was last asked.
    smaller_pool: Mutex<Option<Pool>>,
}

impl Streams {
    /// Connects to a cluster through any of the [`Addresses`], such as `"a:7200,b:7200"`.
    pub async fn connect<A>(
        addresses: impl Addresses<A>,
        config: &StreamsConfig,
    ) -> Result<Streams, Error> {
        let (seeds, only_lists) = (seeds(addresses)?, config.only_lists);
        let timeout_us = config.connection.plan.options.timeout_us;
        let session = if only_lists {
            Requests::for_reads(seeds.clone(), timeout_us)
        } else {
            Requests::new(seeds.clone(), None, timeout_us)
        };
        let logs = Cursors::run(session.within(Scope::Stored), &seeds, &config.connection).await?;
        Ok(Streams {
            logs,
            only_lists,
            grows_compacted: config.grows_compacted,
            timeout: Duration::from_micros(timeout_us),
            seeds,
            connection: config.connection.clone(),
        })
    }

    fn begin(&self) -> Catalog<'_> {
        Catalog {
            streams: self,
            logs: &self.logs,
            began: Instant::now(),
            led: AtomicUsize::new(0),
            mirrored: AtomicUsize::new(0),
            grew_at_ms: AtomicU64::new(0),
            smaller_pool: Mutex::default(),
        }
    }

    /// How many shards the cluster has made for streams. It adds more by itself.
    pub fn pool_size(&self) -> u16 {
        (self.logs.cluster().leaders.len() as u16).saturating_sub(self.logs.default_shards() + 1)
    }

    /// The newest table. Without a pool it is empty.
    #[doc(hidden)]
    pub async fn table(&self) -> Result<Table, Error> {
        Ok(self.begin().table().await.map_err(explained)?.0)
    }

    /// All streams: `default`, then the others by name.
    pub async fn list(&self) -> Result<Vec<StreamInfo>, Error> {
        let mut entries = self.table().await?.entries;
        if entries.iter().all(|it| it.key.id != DEFAULT_ID) {
            entries.push(commands::default_entry(self.logs.default_shards()));
        }
        entries.sort_by_key(|it| it.key.id != DEFAULT_ID);
        let configured = self.logs.configured_limits();
        let described = |mut entry: Entry| match configured.filter(|_| entry.key.stamp == 0) {
            Some(limits) => {
                entry.retention = limits;
                StreamInfo {
                    has_known_limits: true,
                    ..entry.into()
                }
            }
            None => entry.into(),
        };
        Ok(entries.into_iter().map(described).collect())
    }

    /// One stream. If there is none of this name, the error's kind is `NotFound`.
    pub async fn get(&self, name: &str) -> Result<StreamInfo, Error> {
        let (stored, all) = (checked_name(name)?, self.list().await?);
        let found = all
            .into_iter()
            .find(|it| checked_name(&it.name).ok() == Some(stored));
        found.ok_or_else(|| refused(Code::NoSuchStream).in_stream(name))
    }

    /// Creates a stream. Repeating the call is safe. If the stream exists with other settings, the
    /// error's kind is `AlreadyExists`.
    pub async fn create(
        &self,
        name: &str,
        shards: u16,
        retention: Retention,
    ) -> Result<StreamInfo, Error> {
        if KAFKAS_OWN.contains(&name) {
            let rule = "this name is reserved for Kafka's groups and transactions";
            return Err(Error::Setting("stream", rule, "choose another name"));
        }
        retention.check(name)?;
        let mut plan = Plan {
            name: typed_name(name)?,
            shards,
            retention: retention.applied_to(TrimLimits::default()),
            settings: Settings::default(),
        };
        if retention.is_compacted {
            plan.settings.compact();
        }
        self.create_as(&plan).await
    }

    /// Fails as [`Streams::create_as`] would for a new stream, and changes nothing.
    #[doc(hidden)]
    pub async fn try_out(&self, plan: &Plan) -> Result<(), Error> {
        let catalog = self.begin();
        self.check_plans(&catalog, std::slice::from_ref(plan))
            .await?;
        named(plan.name.as_str(), catalog.check_room(plan.shards).await)
    }

    /// Orders the logs for so many further shards, which several creates are about to need.
    #[doc(hidden)]
    pub async fn expect(&self, shards: u16) -> Result<(), Error> {
        if self
            .lack_of_room(shards.min(MAX_SHARDS as u16))
            .await
            .is_none()
        {
            let table = self.table().await?;
            commands::order_ahead(&self.begin(), &table, shards).await?;
        }
        Ok(())
    }

    fn check_plan(&self, plan: &Plan) -> Result<(), Error> {
        let name = plan.name.as_str();
        if name == DEFAULT
            || name
                .strip_prefix("found-")
                .is_some_and(|it| it.parse::<u16>().is_ok())
        {
            let rule = "`default`, and `found-` with a number, are reserved";
            return Err(Error::Setting("stream", rule, "choose another name"));
        }
        check_shards(plan.shards)?;
        if !plan.name.is_short() && !self.logs.finalized().has(Capability::LongNames) {
            let rule = "a long name, or a number, needs the capability `long_names`";
            let fix = "upgrade all nodes, then run `millrace finalize --yes` once";
            return Err(Error::Setting("stream", rule, fix));
        }
        self.check_settings(&plan.settings)
    }

    fn check_settings(&self, settings: &Settings) -> Result<(), Error> {
        if settings.is_compacted() && !self.logs.finalized().has(Capability::HiddenBatches) {
            let rule = "a compacted stream needs the capability `hidden_batches`";
            let fix = "upgrade all nodes, then run `millrace finalize --yes` once";
            return Err(Error::Setting("stream", rule, fix));
        }
        Ok(())
    }

    async fn check_plans(&self, catalog: &Catalog<'_>, plans: &[Plan]) -> Result<(), Error> {
        plans.iter().try_for_each(|it| self.check_plan(it))?;
        let (name, shards) = (plans[0].name.as_str(), plans.iter().map(|it| it.shards));
        let Some(refusal) = self.lack_of_room(shards.sum()).await else {
            return Ok(());
        };
        // A repeated create needs no further space, and must finish the first one.
        let (table, _) = named(name, catalog.table().await)?;
        let are_listed = plans.iter().all(|it| table.get(it.name.stored()).is_some());
        named(name, are_listed.then_some(()).ok_or(refusal))
    }

    async fn lack_of_room(&self, shards: u16) -> Option<Failure> {
        let credentials = self.connection.credentials.clone();
        super::stream_room::refusal(self.logs.cluster(), credentials, shards).await
    }

    /// As [`Streams::create`], with the settings of Kafka's clients.
    #[doc(hidden)]
    pub async fn create_as(&self, plan: &Plan) -> Result<StreamInfo, Error> {
        let mut made = self.create_all(std::slice::from_ref(plan)).await?;
        Ok(made.remove(0))
    }

    /// Creates streams with at most [`MAX_SHARDS`] shards in all. An error names the first.
    #[doc(hidden)]
    pub async fn create_all(&self, plans: &[Plan]) -> Result<Vec<StreamInfo>, Error> {
        let catalog = self.begin();
        self.check_plans(&catalog, plans).await?;
        let created = commands::create(&catalog, plans).await;
        let created = catalog.explain(plans[0].name.as_str(), created)?;
        Ok(created.into_iter().map(Into::into).collect())
    }

    /// Adds shards to a stream until it has `shards`. Repeating the call is safe.
    ///
    /// **Most keys then go to another shard**, so a key's new records may be read before its older
    /// ones. Running producers, readers and groups take the new shards within seconds. Each cursor
    /// that all shards have begins the new ones at their start, so the caller also needs the rights
    /// to read the stream and to change its cursors.
    pub async fn grow(&self, name: &str, shards: u16) -> Result<StreamInfo, Error> {
        self.check_growth(name, shards).await?;
        let catalog = self.begin();
        let grown = commands::grow(&catalog, checked_name(name)?, shards).await;
        catalog.explain(name, grown).map(Into::into)
    }

    /// Fails as [`Streams::grow`] would, and changes nothing. Returns the stream as it is.
    #[doc(hidden)]
    pub async fn check_growth(&self, name: &str, shards: u16) -> Result<StreamInfo, Error> {
        check_shards(shards)?;
        if name == DEFAULT || KAFKAS_OWN.contains(&name) {
            let rule = "`default` and Kafka's own streams keep their shards";
            return Err(Error::Setting("stream", rule, "create another stream"));
        }
        let stream = self.get(name).await?;
        let Some(more) = shards.checked_sub(stream.logs.len() as u16) else {
            let rule = "a stream cannot lose any, not even those of an unfinished grow";
            let fix = "name at least the number that `millrace stream list` shows or suggests";
            return Err(Error::Setting("shards", rule, fix));
        };
        if more > 0 && stream.is_compacted && !self.grows_compacted {
            let rule = "the keys of a compacted stream would move, and keep their old values in \
                        their old shards";
            let fix = "create a stream with more shards, and pipe `millrace read --format json` \
                       into `millrace append --format json --by-key`";
            return Err(Error::Setting("shards", rule, fix));
        }
        if more > 0 {
            named(name, self.lack_of_room(more).await.map_or(Ok(()), Err))?;
            let catalog = self.begin();
            let fits = catalog.check_room(more).await;
            catalog.explain(name, fits)?;
            if let Scope::Stream(entry) = self.scope(name).await? {
                let (seeds, config) = (self.seeds.clone(), self.connection.clone());
                let task = super::growth::check_rights(seeds, config, *entry);
                named(name, self.in_runtime(task).await)?;
            }
        }
        Ok(stream)
    }

    /// Runs a task that starts a session. The blocking client polls its caller outside a runtime.
    async fn in_runtime(
        &self,
        task: impl Future<Output = Result<(), Error>> + Send + 'static,
    ) -> Result<(), Failure> {
        let ended = self.logs.runtime().spawn(task).await;
        let outcome = ended.map_err(|error| timed_out(&error.to_string()))?;
        outcome.map_err(|error| match error.failure() {
            Some(failure) => failure.clone(),
            None => timed_out(&error.to_string()),
        })
    }

    /// Changes what a stream keeps. **A lower limit deletes records at once.** For `default`, the
    /// result overrules the nodes' configuration from now on. If that has `hard` retention or may
    /// differ between nodes, the first call must name both limits.
    pub async fn set(&self, name: &str, mut retention: Retention) -> Result<StreamInfo, Error> {
        if retention == Retention::new() {
            return Err(Error::Setting(
                "retention",
                "it names no limit",
                "name bytes or an age",
            ));
        }
        retention.check(name)?;
        let before = self.get(name).await?;
        retention.check_for(&before)?;
        if !before.has_own_retention {
            retention.bytes.get_or_insert(before.retention_bytes);
            (retention.age_s).get_or_insert(before.retention_age.map(|it| it.as_secs()));
        }
        let (catalog, change) = (self.begin(), move |old| retention.applied_to(old));
        if self.pool_size() == 0 {
            // The catalog comes only with a pool.
            named(
                name,
                commands::make_room(&catalog, &Table::default(), 1).await,
            )?;
        }
        named(
            name,
            commands::set(&catalog, checked_name(name)?, change).await,
        )
        .map(Into::into)
    }

    /// **Deletes a stream with its records** and cursors. Its clients get the kind `NotFound`, and
    /// so does this call if there is no such stream.
    pub async fn delete(&self, name: &str) -> Result<(), Error> {
        if name == DEFAULT {
            let fix = "limit its retention instead";
            return Err(Error::Setting("stream", "`default` cannot be deleted", fix));
        }
        named(
            name,
            commands::delete(&self.begin(), checked_name(name)?).await,
        )
        .map(drop)
    }

    /// Lists every stream again that has records, after a forced promotion or a restore. It needs
    /// the leaders of all logs, and deletes only what a delete has named. Where the list and the
    /// shards differ in a limit, the largest counts.
    pub async fn repair(&self) -> Result<(), Error> {
        self.repair_and_report().await.map(drop)
    }

    /// As `repair`. Returns the limits that it has raised.
    #[doc(hidden)]
    pub async fn repair_and_report(&self) -> Result<Vec<Raised>, Error> {
        if self.pool_size() == 0 {
            return Ok(Vec::new());
        }
        commands::repair(&self.begin()).await.map_err(explained)
    }

    /// See [`commands::configure`].
    #[doc(hidden)]
    pub async fn configure(
        &self,
        key: StreamKey,
        limits: TrimLimits,
        settings: Settings,
    ) -> Result<bool, Error> {
        self.check_settings(&settings)?;
        commands::configure(&self.begin(), key, limits, settings)
            .await
            .map_err(explained)
    }

    /// See [`commands::finish`].
    #[doc(hidden)]
    pub async fn finish(&self, key: StreamKey) -> Result<(), Error> {
        commands::finish(&self.begin(), key)
            .await
            .map_err(explained)
    }

    /// See [`commands::note_refused`].
    #[doc(hidden)]
    pub async fn note_refused(&self, name: Name) -> Result<(), Error> {
        commands::note_refused(&self.begin(), name)
            .await
            .map_err(explained)
    }

    /// The logs of a stream.
    #[doc(hidden)]
    pub async fn scope(&self, name: &str) -> Result<Scope, Error> {
        if name == DEFAULT {
            return Ok(Scope::Default);
        }
        let checked = checked_name(name)?;
        match named(name, self.begin().table().await)?.0.get(checked) {
            Some(entry) if !entry.is_deleting => Ok(Scope::Stream(entry.clone().into())),
            _ => Err(refused(Code::NoSuchStream).in_stream(name)),
        }
    }
}

fn check_shards(shards: u16) -> Result<(), Error> {
    if (1..=MAX_SHARDS).contains(&shards.into()) {
        return Ok(());
    }
    let fix = "name one shard for each worker that may share the stream";
    Err(Error::Setting("shards", "must be from 1 to 1024", fix))
}

fn typed_name(name: &str) -> Result<StreamName, Error> {
    StreamName::new(name).ok_or(Error::Setting(
        "stream",
        StreamName::RULE,
        "choose another name",
    ))
}

fn checked_name(name: &str) -> Result<Name, Error> {
    Ok(typed_name(name)?.stored())
}

fn named<T>(name: &str, result: Result<T, Failure>) -> Result<T, Error> {
    result.map_err(|failure| explained(failure).in_stream(name))
}

fn explained(failure: Failure) -> Error {
    if !matches!(failure, Failure::OutOfRange { .. }) {
        return failure.into();
    }
    let why = "it was written before this cluster joined its star, and was not mirrored; fix: run \
               `millrace stream repair`";
    Error::Io("the list of streams".to_owned(), io::Error::other(why))
}

fn timed_out(problem: &str) -> Failure {
    Failure::NotTaken {
        code: None,
        details: [0; 2],
        problem: problem.to_owned(),
    }
}

/// The stream that a client's settings name.
#[derive(Clone, Debug)]
pub(super) enum Wanted {
    Named(String),
    Found(Scope),
}

impl Default for Wanted {
    fn default() -> Wanted {
        Wanted::Found(Scope::Default)
    }
}

impl Wanted {
    /// Whoever has looked a stream up also looks for its new shards.
    pub(super) fn is_named(&self) -> bool {
        matches!(self, Wanted::Named(_))
    }

    /// Looks the stream up in the catalog, if that is needed.
    pub(super) async fn find(
        &self,
        seeds: &[String],
        timeout: Duration,
        credentials: &Credentials,
    ) -> Result<Scope, Error> {
        let name = match self {
            Wanted::Found(scope) => return Ok(scope.clone()),
            Wanted::Named(name) if name == DEFAULT => return Ok(Scope::Default),
            Wanted::Named(name) => typed_name(name)?,
        };
        let config = StreamsConfig::new()
            .timeout(timeout)
            .connect_timeout(timeout);
        let config = config.credentials(credentials.clone()).only_lists();
        let streams = Streams::connect(seeds, &config).await?;
        streams.scope(name.as_str()).await
    }
}

impl Catalog<'_> {
    async fn offsets(&self) -> Result<Range<u64>, Error> {
        let log = self.catalog();
        // A secondary cluster has no epochs, and can confirm nothing.
        if self.streams.only_lists && self.logs.cluster().epochs[usize::from(log)].0 == 0 {
            return self.logs.unconfirmed_offsets(log).await;
        }
        self.logs.offsets(log).await
    }

    async fn read(&self) -> Result<(Table, Position), Error> {
        if self.streams.pool_size() == 0 {
            return Ok(Default::default());
        }
        let began = Instant::now();
        loop {
            let Range { start, end } = self.offsets().await?;
            let Some(last) = end.checked_sub(1) else {
                return Ok(Default::default());
            };
            if last < start {
                return Err(Failure::OutOfRange {
                    offset: last,
                    start,
                    end,
                }
                .into());
            }
            match self.logs.batch_of(self.catalog(), Offset(last)).await {
                Ok(Some((epoch, bytes))) => {
                    let table = self.table_after(&bytes, start..last).await?;
                    return Ok((table, (Offset(last + 1), epoch)));
                }
                Err(error) if error.kind() != ErrorKind::OutOfRange => return Err(error),
                _ if began.elapsed() >= self.streams.timeout => {
                    return Err(timed_out("no node serves the list of streams").into());
                }
                // The leader has changed between the two requests.
                _ => {}
            }
        }
    }
}

impl Catalog<'_> {
    fn smaller_pool(&self) -> MutexGuard<'_, Option<Pool>> {
        self.smaller_pool
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
    }

    async fn check_room(&self, shards: u16) -> Result<(), Failure> {
        commands::check_room(self, &self.table().await?.0, shards).await
    }

    /// Names the secondary, if a command has waited in vain for its logs.
    fn explain<T>(&self, name: &str, outcome: Result<T, Failure>) -> Result<T, Error> {
        match (outcome, *self.smaller_pool()) {
            (Err(Failure::NotTaken { .. }), Some(Pool { cluster, node, .. })) => {
                let why = format!(
                    "its shards would have no mirror, because node {node} of cluster {cluster} \
                     does not add them; fix: see that node's log"
                );
                Err(Error::from(timed_out(&why)).in_stream(name))
            }
            (outcome, _) => named(name, outcome),
        }
    }

    fn note_growth(&self, most: &AtomicUsize, logs: usize) {
        if logs > most.fetch_max(logs, Relaxed) {
            let waited_ms = self.began.elapsed().as_millis() as u64;
            self.grew_at_ms.store(waited_ms, Relaxed);
        }
    }

    /// A command's patience begins anew with each log that is added.
    fn idle(&self) -> Duration {
        self.began.elapsed() - Duration::from_millis(self.grew_at_ms.load(Relaxed))
    }

    /// The newest table below `offsets.end`, which is then lowered to it. `millrace recover` may
    /// have hidden later ones, and then rebuilds their changes with a repair.
    async fn earlier(&self, offsets: &mut Range<u64>) -> Result<Option<Stored>, Error> {
        while let Some(offset) = offsets.next_back() {
            let batch = self.logs.batch_of(self.catalog(), Offset(offset)).await?;
            let (_, bytes) =
                batch.ok_or_else(|| timed_out("no node serves the list of streams"))?;
            if !is_hidden(&bytes) {
                return Ok(Some(records_in(&bytes).ok_or(unreadable(offset))?));
            }
        }
        Ok(None)
    }

    /// The table that the catalog's `last` batch leaves. The offsets are those before it.
    async fn table_after(&self, last: &[u8], mut before: Range<u64>) -> Result<Table, Error> {
        let at = before.end;
        let (table, mut details) = match is_hidden(last) {
            true => self.earlier(&mut before).await?.unwrap_or_default(),
            false => records_in(last).ok_or(unreadable(at))?,
        };
        // A released client writes no details.
        let mut stamp = table.stamp;
        while details.is_none()
            && stamp >= FIRST_DETAILED
            && let Some((earlier, found)) = self.earlier(&mut before).await?
        {
            (stamp, details) = (earlier.stamp, found);
        }
        match details {
            Some(details) => Ok(table.with_details(&details).ok_or(unreadable(at))?),
            None => Ok(table),
        }
    }
}

impl Logs for Catalog<'_> {
    fn catalog(&self) -> u16 {
        self.logs.default_shards()
    }

    fn leaders(&self) -> Vec<Option<(NodeId, u16)>> {
        let cluster = self.logs.cluster();
        // Only the answering node tells its cores. The others probably have as many.
        let cores = cluster.nodes.iter().map(|it| it.cores).fold(1, u16::max);
        let logs = (0_u16..).zip(cluster.leaders).zip(cluster.epochs);
        logs.map(|((log, node), epoch)| (epoch.0 > 0).then_some((node, log % cores)))
            .collect()
    }

    fn random_id(&self) -> u64 {
        random_id()
    }

    fn now_ms(&self) -> u64 {
        wall_clock_us() / 1000
    }

    async fn extend_cursors(&self, entry: &Entry) -> Result<(), Failure> {
        let (seeds, config) = (self.streams.seeds.clone(), self.streams.connection.clone());
        let task = super::growth::extend_cursors(seeds, config, entry.clone());
        self.streams.in_runtime(task).await
    }

    async fn mirrored(&self) -> Result<u16, Failure> {
        let own = self.logs.cluster().leaders.len() as u16;
        let Body::StarOk(ok) = self.logs.ask(self.catalog(), Star {}.into()).await.0? else {
            return Err(Failure::Unknown);
        };
        let Some(star) = ok.topology else {
            return Ok(own);
        };
        // A site that is cut off must leave the command most of its time.
        let patience = self.streams.timeout / 4;
        let credentials = self.streams.connection.credentials.clone();
        let smallest = pools::smallest(star, credentials, patience).await;
        let smaller = smallest.filter(|it| it.logs < own);
        *self.smaller_pool() = smaller;
        self.note_growth(&self.mirrored, smaller.map_or(own, |it| it.logs).into());
        Ok(smaller.map_or(own, |it| it.logs))
    }

    async fn order(&self, needed: u16, wanted: u16) -> Result<(), Failure> {
        // Any node takes the order, and this log's leader is needed anyway.
        let log = self.catalog() * u16::from(self.streams.pool_size() > 0);
        let until = self.idle() + NODES_CONNECT.min(self.streams.timeout / 4);
        loop {
            let order = MoreLogs { needed, wanted }.into();
            match self.logs.ask(log, order).await.0 {
                Err(Failure::Refused {
                    code: Some(Code::ShardsNeedNodes),
                    ..
                }) if self.idle() < until => self.pause().await?,
                Err(Failure::Refused {
                    code: Some(Code::Unsupported),
                    ..
                }) => {
                    let leader = self.logs.cluster().leaders[usize::from(log)];
                    let details = [leader.0.into(), self.streams.pool_size().into()];
                    let code = Some(Code::ShardsNeedNodes);
                    return Err(Failure::Refused { code, details });
                }
                outcome => return outcome.map(drop),
            }
        }
    }

    async fn pause(&self) -> Result<(), Failure> {
        self.note_growth(&self.led, self.leaders().iter().flatten().count());
        if self.idle() > self.streams.timeout {
            return Err(timed_out(
                "the new shards have no leader, because each needs all its nodes once; fix: see \
                 `millrace status`",
            ));
        }
        let sleep = async {
            tokio::time::sleep(NEW_LOGS_POLL).await;
            Ok(())
        };
        self.streams.in_runtime(sleep).await
    }

    async fn table(&self) -> Result<(Table, Position), Failure> {
        // Every loop of every command comes through here.
        if self.idle() / STREAM_COMMAND_TIMEOUTS > self.streams.timeout {
            return Err(timed_out(
                "the list of streams, or its leader, keeps changing",
            ));
        }
        let read = self.read().await;
        read.map_err(|error| error.failure().cloned().unwrap_or(unreadable(0)))
    }

    async fn append(&self, table: &Table, (offset, epoch): Position) -> Result<bool, Failure> {
        let append = AppendIf {
            level: Level::Quorum.number(),
            timeout_ms: 0,
            offset,
            epoch,
        };
        match self
            .logs
            .ask_with(self.catalog(), append.into(), batch_with(table))
            .await
            .0
        {
            Err(Failure::Refused {
                code: Some(Code::WrongOffset | Code::Truncated),
                ..
            }) => Ok(false),
            outcome => outcome.map(|_| true),
        }
    }

    async fn tag(&self, orders: Vec<(u16, TagOrder)>) -> Result<Vec<TagOk>, Failure> {
        let ask = |(log, order)| {
            self.logs.ask(
                log,
                Tag {
                    order: Box::new(order),
                    timeout_ms: 0,
                }
                .into(),
            )
        };
        let mut answers = Vec::new();
        for wave in orders.chunks(TAGS_AT_ONCE) {
            for reply in Vec::from_iter(wave.iter().copied().map(ask)) {
                match reply.await.0? {
                    Body::TagOk(ok) => answers.push(ok),
                    _ => return Err(Failure::Unknown),
                }
            }
        }
        Ok(answers)
    }
}

fn unreadable(offset: u64) -> Failure {
    let what = "it is no table of streams that this version knows";
    Failure::Damaged { offset, what }
}

/// A batch with the table and its details. It needs no producer: its condition stops a retry.
fn batch_with(table: &Table) -> Bytes {
    let mut batch = BatchBuilder::new();
    batch.push(&Record::new(wall_clock_us(), &table.encode()));
    batch.push(&Record::new(wall_clock_us(), &table.encode_details()));
    batch.finish().into()
}

/// A table, and the value of its details.
type Stored = (Table, Option<Vec<u8>>);

fn is_hidden(bytes: &[u8]) -> bool {
    batch::check(bytes).is_ok() && batch::client_half(bytes).is_hidden()
}

fn records_in(bytes: &[u8]) -> Option<Stored> {
    let prefix = batch::check(bytes).ok()?;
    let body = bytes.get(usize::from(prefix.header_len)..prefix.total_len())?;
    let mut records = record::read_body(&batch::client_half(bytes), body);
    let table = Table::decode(records.next()?.ok()?.value)?;
    let details = records.next().transpose().ok()?;
    Some((table, details.map(|it| it.value.to_vec())))
}
