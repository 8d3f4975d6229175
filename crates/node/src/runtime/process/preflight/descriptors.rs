//! Divides the limit of open files among the logs, the links between nodes and the clients.

use crate::config::{Config, ConfigError};
use crate::datadir::identity;
use millrace_wire::limits::{CORE_CONNECTIONS, CORE_CONNECTIONS_MORE};
use millrace_wire::streams::LogKind;
use millrace_wire::types::LogId;
use rustix::process::{Resource, getrlimit, setrlimit};
use std::fs;

/// The connection limits of one core.
#[derive(Clone, Copy, Debug)]
pub struct Connections {
    /// Limit for clients that append or read.
    pub clients: usize,
    /// Further connections of operators, and of whoever is not identified yet.
    pub guests: usize,
    /// Descriptors for all connections, those between nodes included.
    pub files: usize,
    /// Limit for the connections of the whole Kafka port; 0 without one.
    pub kafka: usize,
    /// The most logs that the node has descriptors for.
    pub logs: usize,
}

/// File descriptors that a core and the process need besides log files and connections: for rings,
/// timers, ports and the lock.
const CORE_DESCRIPTORS: usize = 24;
const PROCESS_DESCRIPTORS: usize = 16;
/// What further logs must leave to clients and to new segments.
const KEPT_DESCRIPTORS: usize = 1024;
const USUAL_COPIES: usize = 3;
/// A log of the pool keeps its checkpoint open, a segment, and maybe its dense part.
const POOL_LOG_FILES: usize = 3;
/// Each connection of the Kafka port keeps about 16 KiB beside its budget. Further ones are closed.
const KAFKA_CONNECTIONS: usize = 10_000;

/// Raises the open-file limit to the maximum and returns it. None on failure.
pub fn raise_open_files() -> Option<usize> {
    let mut limit = getrlimit(Resource::Nofile);
    limit.current = limit.maximum;
    setrlimit(Resource::Nofile, limit).ok()?;
    Some(limit.maximum.map_or(usize::MAX, |most| most as usize))
}

/// Raises the soft open-file limit to the hard limit and derives the connection limits from it.
/// The logs and their links come first. A quarter of the remainder is reserved for future segments,
/// so that clients never starve a log. Fails if the limit is too low for the logs and peers.
pub fn descriptors(config: &Config) -> Result<Connections, ConfigError> {
    let (cores, list) = (config.cores.count, identity::node_list(config));
    let most = raise_open_files().unwrap_or(usize::MAX);
    let logs = Vec::from_iter(config.cluster.logs());
    let own = logs.iter().map(|it| files_of(config, *it)).sum::<usize>()
        + CORE_DESCRIPTORS * cores
        + PROCESS_DESCRIPTORS;
    // A node may lead all shards of `default`, and half of the pool. A follower has one link. Each
    // core has a control connection with each other node.
    // A node that waits to join does not know the number of copies yet.
    let is_listed = identity::membership(config).is_ok_and(|it| it.list.has_layout());
    let copies = match config.cluster.join && !is_listed {
        true => list.copies().min(USUAL_COPIES),
        false => list.copies(),
    };
    let (followers, defaults) = (copies - 1, config.cluster.default_logs().count());
    let links_of_two = followers + followers.min(1);
    let links = defaults * followers + ((logs.len() - defaults) * links_of_two).div_ceil(2);
    let peers = links.div_ceil(cores) + list.peers().count();
    let rest = most.saturating_sub(own + peers * cores);
    // The port gets a third. Half of that is for its own connections to the cores.
    let kafka = config
        .kafka
        .as_ref()
        .map_or(0, |_| (rest / 6).min(KAFKA_CONNECTIONS));
    let for_clients = (rest - 2 * kafka) / 4 * 3 / cores;
    if for_clients < 2 {
        let rule = format!(
            "the logs and ports of this node take {own} descriptors, its links {}, and each client \
             one more",
            peers * cores
        );
        let fix = "raise it (ulimit -Hn, or LimitNOFILE in the service)";
        return Err(ConfigError::new("limit of open files", most, rule, fix));
    }
    let guests = CORE_CONNECTIONS_MORE.min(for_clients / 2);
    let for_logs = rest.saturating_sub(KEPT_DESCRIPTORS.min(most / 4));
    Ok(Connections {
        clients: config.node.max_clients.min(for_clients - guests),
        guests,
        files: for_clients + peers,
        kafka,
        logs: logs.len() + for_logs / (2 * POOL_LOG_FILES + links_of_two) * 2,
    })
}

impl Connections {
    /// A warning if the limit of open files allows few clients.
    pub fn shortage(&self, config: &Config) -> Option<String> {
        (self.clients < CORE_CONNECTIONS.min(config.node.max_clients)).then(|| {
            format!(
                "the limit of open files is low, so the node accepts fewer clients: {} on each \
                 core; fix: raise it (ulimit -Hn, or LimitNOFILE in the service)",
                self.clients
            )
        })
    }
}

/// The descriptors of a log. One of `default` is expected to be busy, and to prepare further files.
fn files_of(config: &Config, log: LogId) -> usize {
    let files = fs::read_dir(config.node.data_dir.join(log.to_string()));
    let open = files.map_or(0, Iterator::count);
    match config.cluster.kind_of(log) {
        LogKind::Default => open + 3,
        LogKind::Catalog | LogKind::Pool => open.max(POOL_LOG_FILES),
    }
}
