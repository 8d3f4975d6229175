//! The gateway: append, read and follow over HTTP.
//!
//! It is an ordinary client with one identity and no state. It has a process of its own, so nodes
//! never encode a record and HTTP cannot slow their cores. It connects when the first request needs
//! it, so it starts and answers 503 while the cluster is down.
//!
//! `routes.rs` has the table of requests and admits them. `append.rs`, `read.rs`, `workers.rs` and
//! `listing.rs` carry them out. `body.rs`, `media.rs` and `query.rs` parse what clients send, and
//! `error.rs` turns errors into answers. `upload.rs`, `shards.rs` and `readers.rs` share out the
//! memory.

mod append;
pub mod body;
mod error;
pub mod lines;
mod listing;
pub mod media;
mod metrics;
mod order;
mod printer;
pub mod query;
mod read;
mod readers;
mod routes;
mod shards;
pub mod streams;
pub mod token;
mod upload;
mod workers;

use axum::Router;
pub use error::HttpError;
/// The released name of [`HttpError`].
pub use error::HttpError as Refusal;
use metrics::Metrics;
use millrace_client::driver::tokio::Producer;
use millrace_client::driver::{Credentials, Cursors, CursorsConfig, ProducerConfig, ReaderConfig};
use millrace_client::transport::TokenFile;
use millrace_client::transport::pem::Unusable;
use millrace_client::{Codec, Scope};
use millrace_http::listen::{self, Limits};
use millrace_http::room::Room;
use millrace_wire::limits;
use millrace_wire::types::Level;
use readers::Readers;
use shards::Shards;
use std::collections::BTreeMap;
use std::io;
use std::net::TcpListener;
use std::path::Path;
use std::sync::{Arc, PoisonError};
use std::time::Duration;
use tokio::sync::{Mutex, OnceCell, Semaphore, watch};
use tokio::time::{Instant, timeout};

/// A released path. `Bookmark` reads the same text.
pub mod read_all {
    use millrace_client::Bookmark;
    use millrace_wire::types::{Epoch, Offset};
    use std::collections::BTreeMap;

    /// Parses `shard:offset:epoch` for some shards. None if it is malformed.
    pub fn positions(text: &str) -> Option<BTreeMap<u16, (Offset, Epoch)>> {
        let bookmark: Bookmark = text.parse().ok()?;
        let is_list = bookmark.time_us.is_none() && !bookmark.shards.is_empty();
        is_list.then(|| {
            bookmark
                .shards
                .iter()
                .map(|(shard, mark)| (shard.0, *mark))
                .collect()
        })
    }
}

/// A connection is closed after this much silence, unless its client waits for the gateway.
const IDLE: Duration = Duration::from_secs(60);
/// How long `/healthz` waits for a node, and how long its answer is reused.
const HEALTH: Duration = Duration::from_secs(1);
/// Shortest time between two log lines about refusals of one kind.
const LOG_EVERY: Duration = Duration::from_secs(10);
/// Listings of the shards that run at once. Each asks all shards.
const LISTINGS: usize = 8;

/// How a gateway reaches its cluster, and whom it serves.
#[derive(Debug)]
pub struct Settings {
    /// Client addresses of nodes.
    pub nodes: Vec<String>,
    /// Who the gateway is to the nodes.
    pub credentials: Credentials,
    /// The ack level; none for the cluster's default.
    pub level: Option<Level>,
    /// How batches are compressed.
    pub codec: Codec,
    /// How long one batch or one read may take.
    pub timeout: Duration,
    /// What HTTP clients must send as their token, if anything.
    pub token: Option<String>,
    /// Without a token: the host names that requests may carry, beside local ones.
    pub hosts: Vec<String>,
    /// Threads that serve requests. They share one producer and all budgets of memory.
    pub threads: usize,
}

/// What all requests share.
struct Shared {
    streams: streams::Known,
    settings: Settings,
    /// What HTTP clients must send now.
    token: Option<TokenFile>,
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

/// The gateway as the requests for one stream see it.
struct Gateway {
    shared: Arc<Shared>,
    scope: Scope,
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
pub fn serve(
    port: TcpListener,
    settings: Settings,
    stopping: watch::Receiver<bool>,
) -> io::Result<()> {
    serve_with_token_file(port, settings, None, stopping)
}

/// Like [`serve`], and follows the changes of the file from which `settings.token` was read.
pub fn serve_with_token_file(
    port: TcpListener,
    settings: Settings,
    token_file: Option<&Path>,
    stopping: watch::Receiver<bool>,
) -> io::Result<()> {
    port.set_nonblocking(true)?;
    let follow = |token| TokenFile::new(token, token_file, log_unusable);
    let token = settings.token.as_deref().map(follow);
    let (patience, threads) = (settings.timeout, settings.threads);
    let seeds = settings.nodes.clone();
    let shared = Arc::new(Shared {
        streams: Default::default(),
        readers: Arc::new(Readers::new()),
        settings,
        token,
        health: Mutex::default(),
        bodies: Room::new(limits::GATEWAY_ROOM_BYTES),
        answers: Room::new(limits::GATEWAY_ANSWERS_BYTES),
        listings: Semaphore::new(LISTINGS),
        logged: Default::default(),
        stopping,
        metrics: Metrics::new(),
    });
    let gateway = Arc::new(Gateway {
        shared,
        scope: Scope::Default,
        seeds,
        clients: OnceCell::new(),
    });
    let limits = Limits {
        connections: limits::GATEWAY_CONNECTIONS,
        timeout: IDLE,
        traffic_renews: true,
    };
    let router = Router::new().fallback(routes::handle);
    let router = router.with_state(gateway.clone());
    let serving = listen::serve_plain(port, limits, router, gateway.stopped());
    let overdue = async {
        gateway.stopped().await;
        tokio::time::sleep(patience).await;
        tracing::warn!("stopping although some clients have not finished their requests");
        Ok(())
    };
    let mut runtime = tokio::runtime::Builder::new_current_thread();
    if threads > 1 {
        runtime = tokio::runtime::Builder::new_multi_thread();
        runtime.worker_threads(threads).thread_name("gateway");
    }
    let runtime = runtime.enable_all().build()?;
    runtime.spawn(gateway.readers.clone().retire());
    runtime.block_on(futures_lite::future::or(serving, overdue))
}

fn log_unusable(path: &Path, Unusable { why, fix }: &Unusable) {
    let path = path.display();
    tracing::error!("the earlier token stays in force: {path}: {why}; fix: {fix}");
}

impl Gateway {
    /// Ends when the gateway begins to stop.
    fn stopped(&self) -> impl Future<Output = ()> + use<> {
        let mut stopping = self.stopping.clone();
        async move { _ = stopping.wait_for(|stops| *stops).await }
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
            .credentials(settings.credentials.clone())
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
        let producer = Producer::connect(&self.seeds, &config).await?;
        let cluster = producer.cluster();
        let config = self.cursors_config().origin(cluster.origin.0);
        let cursors = Cursors::connect(&self.seeds, &config).await?;
        let shards = Shards::new(cursors.clone(), cluster.leaders.len(), settings.timeout);
        Ok(Clients {
            first_nodes: cluster.nodes.iter().map(|it| it.address.clone()).collect(),
            cursors,
            producer,
            shards: Arc::new(shards),
            origin: cluster.origin.0,
        })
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
            .credentials(self.settings.credentials.clone())
            .timeout(self.settings.timeout)
            .connect_timeout(self.settings.timeout)
    }

    fn reader_config(&self, clients: &Clients, shards: ReaderConfig) -> ReaderConfig {
        shards
            .within(self.scope.clone())
            .origin(clients.origin)
            .credentials(self.settings.credentials.clone())
            .max_bytes(limits::GATEWAY_FETCH_BYTES)
            .timeout(self.settings.timeout)
            .connect_timeout(self.settings.timeout)
    }

    /// Whether a node answers now.
    async fn health(&self) -> Result<(), HttpError> {
        let mut last = self.health.lock().await;
        if let Some((_, found)) = last.as_ref().filter(|(at, _)| at.elapsed() < HEALTH) {
            return found.clone();
        }
        let config = self.cursors_config().connect_timeout(HEALTH);
        let found = Cursors::connect(&self.nodes(), &config).await;
        let found = found.map_err(|error| HttpError::unavailable(error.to_string()));
        last.insert((Instant::now(), found.map(drop))).1.clone()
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
