//! The gateway: append, read and follow over HTTP.
//!
//! It is an ordinary client without state, and lends no rights: it passes each caller's token on to
//! the nodes. It has a process of its own, so nodes never encode a record and HTTP cannot slow
//! their cores. It connects when the first request needs it, so it starts and answers 503 while
//! the cluster is down.
//!
//! `port.rs` accepts connections, `routes.rs` has the table of requests, and `callers.rs` admits
//! them. `append.rs`, `read.rs`, `workers.rs` and `listing.rs` carry them out. `body.rs`,
//! `media.rs` and `query.rs` parse what clients send, and `error.rs` turns errors into answers.
//! `upload.rs`, `shards.rs` and `readers.rs` share out the memory among all callers.

mod append;
pub mod body;
mod callers;
mod error;
pub mod lines;
mod listing;
pub mod media;
mod metrics;
mod order;
mod port;
mod printer;
pub mod query;
mod read;
mod readers;
mod routes;
mod shards;
pub mod streams;
mod tls;
pub mod token;
mod upload;
mod workers;

use axum::Router;
use callers::{Caller, Callers};
pub use error::HttpError;
use metrics::Metrics;
use millrace_client::driver::tokio::Producer;
use millrace_client::driver::{
    ClientError, Credentials, Cursors, CursorsConfig, ProducerConfig, ReaderConfig,
};
use millrace_client::{Codec, Scope};
use millrace_http::room::Room;
use millrace_wire::limits;
use millrace_wire::types::{Level, OriginId};
pub use port::{Port, Proxy};
use readers::Readers;
use shards::{Shards, Tables};
use std::collections::BTreeMap;
use std::io;
use std::sync::{Arc, OnceLock, PoisonError};
use std::time::Duration;
pub use tls::Certificate;
use tokio::sync::{Mutex, OnceCell, Semaphore, watch};
use tokio::time::{Instant, sleep, timeout};

/// Time between two searches for clients and readers that can be closed.
const TIDY_EVERY: Duration = Duration::from_secs(6);
/// How long `/healthz` waits for a node, and how long its answer is reused.
const HEALTH: Duration = Duration::from_secs(1);
/// Shortest time between two log lines about refusals of one kind.
const LOG_EVERY: Duration = Duration::from_secs(10);
/// Listings of the shards that run at once. Each asks all shards.
const LISTINGS: usize = 8;

/// How a gateway reaches its cluster.
#[derive(Debug)]
pub struct Settings {
    /// Client addresses of nodes.
    pub nodes: Vec<String>,
    /// Who the gateway's own Unix user is to the nodes. Other callers share only the TLS.
    pub credentials: Credentials,
    /// The ack level; none for the cluster's default.
    pub level: Option<Level>,
    /// How batches are compressed.
    pub codec: Codec,
    /// How long one batch or one read may take.
    pub timeout: Duration,
    /// Threads that serve requests. They share the clients and all budgets of memory.
    pub threads: usize,
}

/// What all requests share.
struct Shared {
    settings: Settings,
    callers: Callers,
    tables: Tables,
    /// In a mesh, the node whose logs all callers use.
    origin: OnceLock<OriginId>,
    /// The time and the result of the last health check.
    health: Mutex<Option<(Instant, Result<(), HttpError>)>>,
    bodies: Room,
    answers: Room,
    readers: Arc<Readers>,
    listings: Semaphore,
    /// When a refusal was last logged, by operation and status.
    logged: std::sync::Mutex<BTreeMap<(&'static str, u16), Instant>>,
    stopping: watch::Receiver<bool>,
    metrics: Metrics,
}

/// The gateway as one caller's requests for one stream see it.
struct Gateway {
    shared: Arc<Shared>,
    caller: Caller,
    scope: Scope,
    lookups: streams::Lookups,
    /// Addresses by which its clients find the cluster.
    seeds: Vec<String>,
    clients: OnceCell<Clients>,
}

impl std::ops::Deref for Gateway {
    type Target = Shared;

    fn deref(&self) -> &Shared {
        &self.shared
    }
}

struct Clients {
    /// The addresses that the cluster listed when the gateway connected.
    first_nodes: Vec<String>,
    producer: Producer,
    cursors: Cursors,
    shards: Arc<Shards>,
    /// In a mesh, the gateway appends to and reads the logs of one node.
    origin: u32,
}

/// Serves a port until `stopping` turns true. Then ends the reads that follow, and returns once the
/// other requests are answered.
pub fn serve(port: Port, settings: Settings, stopping: watch::Receiver<bool>) -> io::Result<()> {
    let (patience, threads) = (settings.timeout, settings.threads);
    let shared = Arc::new(Shared {
        settings,
        callers: Callers::new(),
        tables: Tables::default(),
        origin: OnceLock::new(),
        readers: Arc::new(Readers::new()),
        health: Mutex::default(),
        bodies: Room::new(limits::GATEWAY_ROOM_BYTES),
        answers: Room::new(limits::GATEWAY_ANSWERS_BYTES),
        listings: Semaphore::new(LISTINGS),
        logged: Default::default(),
        stopping,
        metrics: Metrics::new(),
    });
    let router = Router::new().fallback(routes::handle);
    let serving = port.serve(router.with_state(shared.clone()), shared.stopped());
    let overdue = async {
        shared.stopped().await;
        sleep(patience).await;
        tracing::warn!("stopping although some clients have not finished their requests");
        Ok(())
    };
    let mut runtime = tokio::runtime::Builder::new_current_thread();
    if threads > 1 {
        runtime = tokio::runtime::Builder::new_multi_thread();
        runtime.worker_threads(threads).thread_name("gateway");
    }
    let runtime = runtime.enable_all().build()?;
    runtime.spawn(shared.clone().tidy());
    let outcome = runtime.block_on(futures_lite::future::or(serving, overdue));
    shared.callers.clear();
    outcome
}

impl Shared {
    /// Ends when the gateway begins to stop.
    fn stopped(&self) -> impl Future<Output = ()> + use<> {
        let mut stopping = self.stopping.clone();
        async move { _ = stopping.wait_for(|stops| *stops).await }
    }

    /// Never ends.
    async fn tidy(self: Arc<Self>) {
        loop {
            sleep(TIDY_EVERY).await;
            self.readers.close_old();
            self.callers.close_unused();
        }
    }

    /// Logs a refusal, because a log shipper may repeat its request for ever and tell nobody.
    fn log_refusal(&self, operation: &'static str, refusal: &HttpError) {
        let (status, error) = (refusal.status, refusal.error);
        let mut logged = self.logged.lock().unwrap_or_else(PoisonError::into_inner);
        let last = logged.get(&(operation, status));
        if last.is_none_or(|at| at.elapsed() >= LOG_EVERY) {
            logged.insert((operation, status), Instant::now());
            tracing::warn!(operation, status, error, "refused: {}", refusal.message);
        }
    }

    /// The refusal for a caller who may be a stranger. Only the log names the nodes and the cause.
    fn no_node(&self, cause: &ClientError) -> HttpError {
        self.log_refusal("connect", &HttpError::unavailable(cause.to_string()));
        HttpError::unavailable("no node answers; fix: see the gateway's log")
    }

    /// Where a new caller finds the cluster.
    fn nodes(&self) -> Vec<String> {
        match self.callers.latest() {
            Some(latest) => latest.nodes(),
            None => self.settings.nodes.clone(),
        }
    }

    /// Whether a node answers now.
    async fn health(&self) -> Result<(), HttpError> {
        let mut last = self.health.lock().await;
        if let Some((_, found)) = last.as_ref().filter(|(at, _)| at.elapsed() < HEALTH) {
            return found.clone();
        }
        let found = match callers::connect(self, &self.settings.credentials, HEALTH).await {
            // The gateway needs no rights of its own.
            Err(error) if !callers::is_denial(&error) => Err(self.no_node(&error)),
            _ => Ok(()),
        };
        last.insert((Instant::now(), found)).1.clone()
    }
}

impl Gateway {
    fn new(shared: Arc<Shared>, caller: Caller, scope: Scope, seeds: Vec<String>) -> Gateway {
        Gateway {
            shared,
            caller,
            scope,
            lookups: streams::Lookups::new(),
            seeds,
            clients: OnceCell::new(),
        }
    }

    async fn clients(&self) -> Result<&Clients, HttpError> {
        if let Some(clients) = self.clients.get() {
            return Ok(clients);
        }
        // Requests take turns to connect. One that only waited says no more than this.
        let connecting = self.clients.get_or_try_init(|| self.connect());
        let connected = timeout(self.settings.timeout + HEALTH, connecting).await;
        connected.unwrap_or_else(|_| {
            let nodes = self.settings.nodes.join(", ");
            Err(HttpError::unavailable(format!(
                "no node of {nodes} answers; fix: check that the nodes run"
            )))
        })
    }

    async fn connect(&self) -> Result<Clients, HttpError> {
        let settings = &self.settings;
        let mut config = ProducerConfig::new()
            .within(self.scope.clone())
            .credentials(self.caller.credentials.clone())
            .codec(settings.codec)
            // A request answers with its failures, and a client that has left wants no answer.
            .on_failure(|_, _| {})
            // `shards.rs` bounds it, with a share for each shard.
            .max_held_bytes(usize::MAX)
            .max_in_flight(limits::CLIENT_IN_FLIGHT)
            .timeout(settings.timeout)
            .connect_timeout(settings.timeout);
        if let Some(level) = settings.level {
            config = config.level(level);
        }
        let producer = self.connect_producer(&config).await?;
        let cluster = producer.cluster();
        let config = self.cursors_config().origin(cluster.origin.0);
        let cursors = Cursors::connect(&self.seeds, &config).await?;
        let common = self.tables.of(&self.scope, cluster.leaders.len());
        let shards = Shards::new(cursors.clone(), common, settings.timeout);
        Ok(Clients {
            first_nodes: cluster.nodes.iter().map(|it| it.address.clone()).collect(),
            cursors,
            producer,
            shards: Arc::new(shards),
            origin: cluster.origin.0,
        })
    }

    /// In a mesh, a caller who connects later must find the same logs as the first one.
    async fn connect_producer(&self, config: &ProducerConfig) -> Result<Producer, ClientError> {
        let producer = Producer::connect(&self.seeds, config).await?;
        let cluster = producer.cluster();
        let origin = *self.origin.get_or_init(|| cluster.origin);
        let is_elsewhere = origin != cluster.origin && cluster.origins.contains(&origin);
        match cluster.nodes.iter().find(|it| it.node.0 == origin.0) {
            Some(node) if is_elsewhere => Producer::connect(node.address.as_str(), config).await,
            _ => Ok(producer),
        }
    }

    /// Where a new connection asks: at the given addresses, and then at the cluster's present
    /// nodes if those have changed.
    fn nodes(&self) -> Vec<String> {
        let given = &self.seeds;
        let Some(Clients {
            producer,
            first_nodes,
            ..
        }) = self.clients.get()
        else {
            return given.clone();
        };
        let now = Vec::from_iter(producer.cluster().nodes.into_iter().map(|it| it.address));
        let mut nodes = given.clone();
        if now != *first_nodes {
            nodes.extend(now.into_iter().filter(|it| !given.contains(it)));
        }
        nodes
    }

    fn cursors_config(&self) -> CursorsConfig {
        CursorsConfig::new()
            .within(self.scope.clone())
            .credentials(self.caller.credentials.clone())
            .timeout(self.settings.timeout)
            .connect_timeout(self.settings.timeout)
    }

    fn reader_config(&self, clients: &Clients, shards: ReaderConfig) -> ReaderConfig {
        shards
            .within(self.scope.clone())
            .origin(clients.origin)
            .credentials(self.caller.credentials.clone())
            .max_bytes(limits::GATEWAY_FETCH_BYTES)
            .timeout(self.settings.timeout)
            .connect_timeout(self.settings.timeout)
    }
}

impl Clients {
    /// The shard that a path names.
    fn shard(&self, text: &str) -> Result<u16, HttpError> {
        self.known_shard(query::whole(text))
    }

    fn known_shard(&self, number: Option<u64>) -> Result<u16, HttpError> {
        let shard = number.filter(|shard| *shard < self.shards.count() as u64);
        shard.map(|shard| shard as u16).ok_or_else(|| {
            let last = self.shards.count() - 1;
            HttpError::not_found(format!(
                "the cluster has no such shard; fix: name one from 0 to {last}"
            ))
        })
    }
}
