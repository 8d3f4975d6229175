//! Configuration: the checked values and the source of each.
//!
//! A value comes from a flag, else the environment (`MILLRACE_LOG_SYNC` style), else the file, else
//! the preset (`link.preset`), else its default. Nothing is silently corrected: an unknown key, a
//! value out of range or two values that contradict each other end the start with one
//! [`ConfigError`] that names key, value, rule and fix. Other modules see only the finished
//! [`Config`]. Read `config/keys.rs` for the list of keys, `config/presets.rs` for the presets,
//! `config/check.rs` for the rules between values, `config/forward.rs` for the tasks that forward
//! records, `config/node_list.rs` for the cluster's nodes.

mod address;
mod bucket;
mod check;
mod file;
mod forward;
mod kafka;
mod keys;
mod layers;
mod node_list;
mod paths;
mod pool;
mod ports;
pub mod presets;
mod resize;
mod security;
mod shared;
pub mod size;
mod source;
mod star;

use millrace_wire::limits::POOL_BLOCK_BYTES;
use millrace_wire::streams::{LogKind, log_count};
use millrace_wire::types::{LogId, NodeId, OriginId, ShardId};
use std::fmt;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicU16, Ordering};

pub(crate) use address::split_address;
pub use bucket::Bucket;
pub use forward::{Forward, Mode};
pub use kafka::{IDS_PER_SITE, Kafka};
pub use keys::KEYS;
pub use layers::{Overrides, list, load};
pub(crate) use layers::{known_key, scalar};
pub use node_list::NodeList;
pub(crate) use ports::bind_patiently;
pub use ports::open_port;
pub use security::{Admits, Tls, TlsMode};
pub use star::Star;

/// A finished configuration: every value checked, alone and against the others.
#[derive(Clone, Debug)]
pub struct Config {
    /// `[node]`: the settings of this node alone.
    pub node: Node,
    /// The cluster: the same on all its nodes.
    pub cluster: Cluster,
    /// The cores of this node.
    pub cores: Cores,
    /// `[log]`: segments, blocks and retention.
    pub log: Log,
    /// The links between nodes.
    pub link: Link,
    /// How the cluster takes part in a star.
    pub star: Star,
    /// What is encrypted.
    pub tls: Tls,
    /// The file of access rules; without one, every admitted caller may do everything.
    pub access_file: Option<PathBuf>,
    /// Who is admitted without a token.
    pub admits: Admits,
    /// The bucket, if configured: this node's keyed records, grouped by key.
    pub bucket: Option<Bucket>,
    /// The port for Kafka's clients, if it is on.
    pub kafka: Option<Kafka>,
    /// The tasks that send records of the bucket to other stores.
    pub forward: Vec<Forward>,
    /// Every key with its value and source, in the order of the key list. One value per cluster
    /// node follows, then one per `[[forward]]`.
    pub values: Vec<Value>,
    /// Warnings to log at start, about values that work only in the current environment.
    pub warnings: Vec<String>,
}

/// `[node]`.
#[derive(Clone, Debug)]
pub struct Node {
    /// `node.id`, which is one of the ids in `cluster.nodes`.
    pub id: NodeId,
    /// `node.data_dir`: holds the logs and the identity of the node.
    pub data_dir: PathBuf,
    /// Whether that directory may lie in memory.
    pub allow_tmpfs: bool,
    /// Where it listens: host and base port; core `k` listens on `port + k`.
    pub address: String,
    /// Where others reach it: its own entry of `cluster.nodes`.
    pub public_address: String,
    /// Host and port of its admin HTTP server; `None` disables the server.
    pub admin: Option<String>,
    /// Whether the admin server accepts requests that change state, such as pausing a link.
    pub admin_control: bool,
    /// How its log lines look.
    pub log: LogFormat,
    /// Bytes of all its buffers and caches; `None` lets the machine's memory decide.
    pub memory_bytes: Option<usize>,
    /// Connections that append or read, on each core.
    pub max_clients: usize,
}

/// `node.log`: how the lines that a node prints look.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LogFormat {
    /// Plain lines, for people.
    Text,
    /// One JSON object a line.
    Json,
}

/// `[cluster]`.
#[derive(Clone, Debug)]
pub struct Cluster {
    /// `cluster.id`. Nodes with different cluster ids refuse each other as members.
    pub id: OriginId,
    /// The origin in the ids of a set's logs. In a star it is the id of the star's first primary;
    /// otherwise it is this cluster's id.
    pub origin: OriginId,
    /// How its nodes replicate.
    pub kind: Kind,
    /// Shards, fixed for the life of the cluster.
    pub shards: u16,
    /// See [`Cluster::stream_shards`]. All clones share it.
    stream_shards: Arc<AtomicU16>,
    /// Whether leaders are elected instead of fixed. Requires a set of at least three nodes.
    pub election: bool,
    /// Whether it can never be resized: a mesh, or a set with `cluster.election = false`.
    pub is_fixed: bool,
    /// Whether this node gets its node list and its rosters from a cluster with a layout.
    pub join: bool,
    /// Copies of each shard in a new cluster, which then has a layout from its first start.
    pub copies: Option<u8>,
    /// Minimum election timeout, milliseconds. The maximum is twice this value.
    pub election_timeout_ms: u64,
    /// How long a bare majority waits for the other voters after a loss of power, seconds.
    pub crash_wait_s: u64,
    /// `cluster.nodes`, by ascending id. Private, because it is stale once it has a layout:
    /// use a [`NodeList`].
    nodes: Vec<NodeEntry>,
    /// The secret's files: none, one, or two during rotation. Their contents are not part of the
    /// configuration: see `runtime/process/secret.rs`.
    pub secret_files: Vec<PathBuf>,
}

/// `cluster.kind`: how the nodes replicate.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// Each shard has one log. One node leads it, and the others follow.
    Set,
    /// Each shard has one log per node. A node leads its own log and follows the logs of all other
    /// nodes.
    Mesh,
}

impl Kind {
    /// The value as written in the configuration.
    pub fn name(self) -> &'static str {
        match self {
            Kind::Set => "set",
            Kind::Mesh => "mesh",
        }
    }
}

/// One `[[cluster.nodes]]`.
#[derive(Clone, Debug, PartialEq, Eq)]
struct NodeEntry {
    /// The `node.id` in the node's own configuration.
    id: NodeId,
    /// Host and base port.
    address: String,
    /// The node's rack. Empty without `cluster.copies`.
    rack: String,
}

/// `[cores]`.
#[derive(Clone, Debug)]
pub struct Cores {
    /// The number of executor threads, one per core.
    pub count: usize,
    /// The CPU of each executor; empty: the first ones that the process may use.
    pub cpus: Vec<usize>,
    /// How long an idle executor spins before it sleeps, microseconds.
    pub spin_us: u64,
}

/// `[log]`.
#[derive(Clone, Debug)]
pub struct Log {
    /// Bytes of a segment file.
    pub segment_bytes: u64,
    /// A block closes before it grows past this, unless a single batch needs more.
    pub max_block_bytes: usize,
    /// Largest batch, header included.
    pub max_batch_bytes: usize,
    /// Maximum records per block, unless a single batch has more.
    pub max_block_records: u32,
    /// Maximum disk writes in flight per log.
    pub write_depth: usize,
    /// How long an append may wait in the open block while earlier blocks are being written,
    /// milliseconds.
    pub batch_timeout_ms: u64,
    /// How soon the checkpoint records new blocks, milliseconds.
    pub checkpoint_interval_ms: u64,
    /// Whether every write waits until it is on stable storage (`sync = "dsync"`).
    pub dsync: bool,
    /// What the logs keep.
    pub retention: Retention,
    /// Pace at which logs are read again to find damage, bytes a second; 0: only when asked.
    pub scrub_bytes_per_s: u64,
    /// Whether that pace is the default, which rises with the size of the logs.
    pub is_scrub_rate_default: bool,
    /// Time between the starts of two scrub passes, seconds.
    pub scrub_interval_s: u64,
    /// Whether sealed segments of small blocks are packed.
    pub pack: bool,
    /// Whether small blocks go by a journal. `None`: while their core is crowded.
    pub journal: Option<bool>,
}

/// `log.retention` and its limits. Whole segments are trimmed, and only if no node keeps them.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Retention {
    /// The oldest segments are trimmed when a log's segment files exceed this many bytes (`fifo`).
    pub trim_bytes: Option<u64>,
    /// Bytes of a log's segment files at which appends are refused (`hard`).
    pub refuse_bytes: Option<u64>,
    /// A segment is trimmed when its last block is this old, seconds.
    pub age_s: Option<u64>,
}

impl Retention {
    /// The limit in bytes, of either kind.
    pub fn limit_bytes(&self) -> Option<u64> {
        self.trim_bytes.or(self.refuse_bytes)
    }
}

/// `[link]`.
#[derive(Clone, Debug)]
pub struct Link {
    /// The preset. Explicit settings override its values.
    pub preset: Option<String>,
    /// Flow-control credit per link: how many records may be in flight.
    pub initial_credit: u64,
    /// Flow-control credit per link in bytes, including the padding of blocks.
    pub initial_credit_bytes: u64,
    /// This node's catch-up rate limit, bytes per second, shared by the logs that lag; 0 for no
    /// limit.
    pub catch_up_bytes_per_s: u64,
    /// Silence after which a link counts as disconnected, milliseconds.
    pub rpc_timeout_ms: u64,
    /// Time between two attempts to connect, milliseconds.
    pub retry_backoff_ms: u64,
    /// Whether large sends avoid the kernel's copy.
    pub zero_copy: ZeroCopy,
}

/// Whether large sends to other nodes avoid the kernel's copy.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum ZeroCopy {
    /// On each connection, until the kernel reports that it copied anyway.
    Auto,
    /// Even if the kernel copies anyway.
    On,
    /// The kernel copies every send.
    Off,
}

impl Log {
    /// The least memory with which a core can serve such logs.
    pub fn least_core_memory(&self) -> usize {
        use millrace_wire::limits::{BLOCK_HEADER, CORE_MEMORY_BLOCKS, CORE_MEMORY_LEAST};
        let block = self
            .max_block_bytes
            .max(self.max_batch_bytes + BLOCK_HEADER);
        CORE_MEMORY_LEAST.max(CORE_MEMORY_BLOCKS * block.next_power_of_two())
    }
}

/// Where a value came from: one of the layers.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Source {
    /// Nobody set it.
    Default,
    /// The preset of this name.
    Preset(&'static str),
    /// The configuration file.
    File {
        /// The path as the operator gave it.
        file: String,
        /// The line of the key, counted from 1.
        line: usize,
    },
    /// An environment variable.
    Environment(String),
    /// A flag on the command line.
    Flag,
}

impl Source {
    /// The precedence of this source: a higher number overrides a lower one.
    fn layer(&self) -> u8 {
        match self {
            Source::Default => 0,
            Source::Preset(_) => 1,
            Source::File { .. } => 2,
            Source::Environment(_) => 3,
            Source::Flag => 4,
        }
    }
}

impl fmt::Display for Source {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Source::Default => f.write_str("default"),
            Source::Preset(name) => write!(f, "preset {name}"),
            Source::File { file, line } => write!(f, "{file}:{line}"),
            Source::Environment(name) => write!(f, "variable {name}"),
            Source::Flag => f.write_str("flag"),
        }
    }
}

/// The effective value of one key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Value {
    /// Section and key.
    pub key: &'static str,
    /// The value, as TOML.
    pub text: String,
    /// Where it came from.
    pub source: Source,
}

/// Why a node does not start: the operator's input is refused. Exit code 2.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ConfigError {
    /// The offending key or keys, or the name of whatever else was checked.
    pub key: String,
    /// The value found.
    pub value: String,
    /// The rule that it breaks.
    pub rule: String,
    /// How to fix it.
    pub fix: String,
}

impl ConfigError {
    /// An error that says which value of `key` breaks which rule, and how to fix it.
    pub fn new(
        key: impl Into<String>,
        value: impl fmt::Display,
        rule: impl Into<String>,
        fix: impl Into<String>,
    ) -> ConfigError {
        let key = key.into();
        // Make an empty key name visible in the message.
        let nameless = key.trim().is_empty();
        ConfigError {
            key: if nameless { format!("{key:?}") } else { key },
            value: value.to_string(),
            rule: rule.into(),
            fix: fix.into(),
        }
    }
}

impl fmt::Display for ConfigError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let ConfigError {
            key,
            value,
            rule,
            fix,
        } = self;
        let line = format!("{key} = {value}: {rule}; fix: {fix}");
        // Collapse multi-line parser or system errors into one line.
        f.write_str(&line.split_whitespace().collect::<Vec<_>>().join(" "))
    }
}

impl std::error::Error for ConfigError {}

impl Cluster {
    /// Whether this node is a whole cluster as soon as it starts.
    pub fn is_alone(&self) -> bool {
        self.nodes.len() == 1 && !self.join
    }

    /// The copies with which this node founds a cluster with a layout, unless it has a list
    /// already.
    pub fn first_copies(&self) -> Option<u8> {
        if self.join || self.nodes.len() <= 1 {
            return None;
        }
        self.copies
    }

    /// Whether the node takes no part in any log until it has the list of a cluster with a layout.
    pub fn needs_list(&self) -> bool {
        self.join || self.first_copies().is_some()
    }

    /// The configured leader of a log; with elections, only the preferred leader. A set assigns
    /// shards round robin by ascending node id, which spreads the leaders evenly until the cluster
    /// is resized. In a mesh the log's origin leads.
    pub(crate) fn leader(&self, log: LogId) -> NodeId {
        match self.kind {
            Kind::Set => self.nodes[usize::from(log.shard.0) % self.nodes.len()].id,
            Kind::Mesh => NodeId(log.origin.0),
        }
    }

    /// The origins of the logs of every shard, ascending.
    pub fn origins(&self) -> Vec<OriginId> {
        match self.kind {
            Kind::Set => vec![self.origin],
            Kind::Mesh => self.nodes.iter().map(|node| OriginId(node.id.0)).collect(),
        }
    }

    /// The origin of the logs to which clients of `node` append.
    pub fn origin_of(&self, node: NodeId) -> OriginId {
        match self.kind {
            Kind::Set => self.origin,
            Kind::Mesh => OriginId(node.0),
        }
    }

    /// The logs of the pool, which streams use. They follow the shards and the catalog. The number
    /// rises while a node runs.
    pub fn stream_shards(&self) -> u16 {
        self.stream_shards.load(Ordering::Acquire)
    }

    /// Raises the pool, so that the cluster has at least this many logs.
    pub(crate) fn raise_log_count(&self, logs: u16) {
        let pool = logs.saturating_sub(self.shards + 1);
        self.stream_shards.fetch_max(pool, Ordering::AcqRel);
    }

    /// How many logs each origin has: the shards of `default`, the catalog and the pool.
    pub fn log_count(&self) -> u16 {
        log_count(self.shards, self.stream_shards())
    }

    /// What a log is for.
    pub fn kind_of(&self, log: LogId) -> LogKind {
        LogKind::of(log.shard.0, self.shards)
    }

    /// The logs of the stream `default`.
    pub fn default_logs(&self) -> impl Iterator<Item = LogId> {
        self.logs().take_while(|it| it.shard.0 < self.shards)
    }

    /// Every log of the cluster.
    pub fn logs(&self) -> impl Iterator<Item = LogId> {
        let origins = self.origins();
        (0..self.log_count()).map(ShardId).flat_map(move |shard| {
            let logs = origins.clone().into_iter();
            logs.map(move |origin| LogId { origin, shard })
        })
    }

    /// Whether the cluster has this log.
    pub fn has(&self, log: LogId) -> bool {
        log.shard.0 < self.log_count() && self.origins().contains(&log.origin)
    }

    /// The voters of a fixed roster, ascending. The member list may name other nodes, so
    /// only the settings of a log may use them.
    pub(crate) fn first_voters(&self) -> Vec<NodeId> {
        self.nodes.iter().map(|entry| entry.id).collect()
    }
}

impl Config {
    /// Whether the cluster can have other streams than `default`.
    pub fn may_have_streams(&self) -> bool {
        self.cluster.kind == Kind::Set && self.log.max_block_bytes >= POOL_BLOCK_BYTES
    }

    /// Whether another node could prove who it is, where that is needed.
    pub fn admits_nodes(&self) -> bool {
        let needs_proof = self.access_file.is_some() || self.tls.mode == TlsMode::Require;
        !needs_proof || !self.cluster.secret_files.is_empty() || self.tls.proves_nodes()
    }

    /// CRC over the settings that all nodes must share: origin, kind, shards, limits, election
    /// mode, node ids, racks and copies. It omits addresses, because two nodes may reach a third by
    /// different routes.
    pub fn fingerprint(&self) -> u32 {
        let mut hasher = self.hash_of_logs();
        hasher.update(&[u8::from(self.cluster.election)]);
        for entry in &self.cluster.nodes {
            hasher.update(&entry.id.0.to_le_bytes());
            hasher.update(entry.rack.as_bytes());
        }
        hasher.update(self.cluster.copies.as_slice());
        hasher.finalize()
    }

    /// CRC over the settings that all clusters of a star must share.
    pub fn star_fingerprint(&self) -> u32 {
        self.hash_of_logs().finalize()
    }

    fn hash_of_logs(&self) -> crc32fast::Hasher {
        let mut hasher = crc32fast::Hasher::new();
        hasher.update(&self.cluster.origin.0.to_le_bytes());
        hasher.update(self.cluster.kind.name().as_bytes());
        hasher.update(&self.cluster.shards.to_le_bytes());
        hasher.update(&(self.log.max_block_bytes as u64).to_le_bytes());
        hasher.update(&(self.log.max_batch_bytes as u64).to_le_bytes());
        hasher.update(&self.log.max_block_records.to_le_bytes());
        hasher
    }
}

#[cfg(test)]
mod tests;
