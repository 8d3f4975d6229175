//! The state that all threads of a node share: configuration, spare segments and status.
//!
//! After the start, each core updates counters and publishes its own snapshot here. No core waits
//! for another core.

use super::members::Members;
use super::pool::Pool;
use crate::config::Config;
use crate::counter::Padded;
use crate::datadir::spares::Spares;
use crate::reactor::bell::Bell;
use crate::reactor::blocking::Blocking;
use crate::reactor::local::Clock;
use crate::runtime::process::options::ServeOptions;
use crate::runtime::process::preflight::Connections;
use crate::security::Security;
use crate::status::problems::Problem;
use crate::status::{BucketDesk, CoreReport, KafkaDesk, Mailbox, ProcessCounters, Slot, StarOrder};
use millrace_engine::shard::{LogStatus, ScrubBudget};
use millrace_wire::types::{LogId, NodeId, ShardId};
use std::fs::File;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize};
use std::time::Instant;

/// What the cores, the admin thread and the blocking threads share.
#[derive(Debug)]
pub(crate) struct Node {
    pub(crate) config: Config,
    /// TLS, the secret and the access rules.
    pub(crate) security: Arc<Security>,
    /// The peers' capabilities and the cluster's finalized capabilities.
    pub(crate) members: Members,
    /// The lock of the data directory, held until the process ends.
    pub(crate) lock: File,
    pub(crate) spares: Arc<Spares>,
    /// The number of each core's journal, if it has one.
    pub(crate) journals: Vec<u8>,
    /// The bell that wakes each core.
    pub(crate) bells: Vec<Arc<Bell>>,
    /// The blocking threads of each core.
    pub(crate) blocking: Vec<Blocking>,
    /// The thread of each core that makes packed copies.
    pub(crate) packers: Vec<Blocking>,
    /// The thread that builds the status for clients.
    pub(crate) reporter: Blocking,
    /// The thread of each core for TLS handshakes; empty without TLS.
    pub(crate) handshakes: Vec<Blocking>,
    /// A signal has asked the node to stop.
    pub(crate) must_stop: AtomicBool,
    /// The shard statuses that each core last published.
    pub(crate) published: Vec<Slot<Vec<Arc<LogStatus>>>>,
    /// The report that each core last published.
    pub(crate) reports: Vec<Slot<CoreReport>>,
    /// Orders for each core.
    pub(crate) mailboxes: Vec<Mailbox>,
    pub(crate) bucket: BucketDesk,
    pub(crate) kafka: KafkaDesk,
    /// What the cleaner has to report.
    pub(crate) uncleaned: Slot<Vec<Problem>>,
    pub(crate) star_orders: Mailbox<StarOrder>,
    pub(crate) started: Instant,
    /// The clock of all cores.
    pub(crate) clock: Clock,
    pub(crate) scrub_budget: ScrubBudget,
    pub(crate) counters: ProcessCounters,
    /// For each core, the requests that it has passed on because another core owns their log.
    pub(crate) handoffs: Vec<Padded>,

    /// Each core's part of the node's memory.
    pub(crate) core_bytes: usize,
    /// Cores whose shards have all stopped.
    pub(crate) cores_stopped: AtomicUsize,
    /// Boot id of the running kernel.
    pub(crate) boot_id: [u8; 16],
    pub(crate) options: ServeOptions,
    /// The catch-up rate of all logs together; 0 for no limit.
    pub(crate) catch_up_bytes_per_s: AtomicU64,
    /// Every CPU that the process may use.
    pub(crate) cpus: Vec<usize>,
    pub(crate) pool: Pool,
    /// The open connections of all cores with other nodes.
    pub(crate) peer_connections: AtomicUsize,
}

impl Node {
    /// The connection limits of each core. They fall as the pool grows.
    pub(crate) fn connections(&self) -> Connections {
        self.pool.connections()
    }

    /// See [`Members::address`].
    pub(crate) fn address(&self, node: NodeId) -> Option<String> {
        self.members.address(&self.config, node)
    }

    /// The core that owns a log of this cluster; none if the cluster has no such log.
    pub(crate) fn owner(&self, log: LogId) -> Option<usize> {
        let known = self.config.cluster.has(log);
        known.then(|| usize::from(log.shard.0) % self.config.cores.count)
    }

    /// A placeholder log id for the frames of a control connection, which serves many logs.
    pub(crate) fn no_log(&self) -> LogId {
        LogId {
            origin: self.config.cluster.id,
            shard: ShardId(0),
        }
    }

    /// Whether the logs pack their sealed segments. If only this node did not, it would count their
    /// padding as leader, and trim nine tenths of the records on all nodes.
    pub(crate) fn packs(&self) -> bool {
        self.config.log.pack || self.members.has_packing_peer(&self.config)
    }

    /// One log's share of a node-wide rate limit if all logs use it. 0 means unlimited.
    pub(crate) fn rate_limit_per_log(&self, bytes_per_s: u64) -> u64 {
        let cluster = &self.config.cluster;
        bytes_per_s.div_ceil(u64::from(cluster.log_count()) * cluster.origins().len() as u64)
    }
}
