//! The list of keys: name, default, meaning.
//!
//! One row per scalar key, in the order in which `millrace config` prints them. The environment
//! variable of a key is `MILLRACE_` followed by the key in capitals, with each `.` replaced by `_`.
//! Two keys are lists of tables: `[[cluster.nodes]]`, from the file or from `--nodes`, and
//! `[[forward]]`, from the file only. Read `layers.rs` next.

use millrace_wire::limits;

/// One scalar key.
#[derive(Clone, Copy, Debug)]
pub struct Key {
    /// Section and key.
    pub name: &'static str,
    /// What it sets, with its unit.
    pub meaning: &'static str,
    /// The default, as text.
    pub default: fn() -> String,
}

macro_rules! keys {
    ($($name:literal, $default:expr, $meaning:literal;)*) => {
        /// Every scalar key.
        pub const KEYS: &[Key] = &[$(Key {
            name: $name,
            meaning: $meaning,
            default: || $default.to_string(),
        },)*];
    };
}

keys! {
    "node.id", "none", "this node, one of [[cluster.nodes]]";
    "node.data_dir", "none", "the data directory";
    "node.allow_tmpfs", false, "whether it may lie in memory, where a reboot loses all records";
    "node.address", "its address in [[cluster.nodes]]", "host and base port to listen on";
    "node.admin", "\"off\"", "host and port of status and metrics over HTTP, or off";
    "node.admin_control", false, "whether that port accepts orders, such as pausing a link";
    "node.log", "\"text\"", "how log lines look: text or json";
    "node.memory_bytes", "512 MiB a core, at most a quarter of the memory",
        "bytes of all buffers and caches, in equal parts for the cores";
    "node.max_clients", limits::CORE_CLIENTS, "connections that append or read, on each core";
    "cluster.id", "none", "number of the cluster";
    "cluster.kind", "\"set\"", "set: one leader a log; mesh: every node leads logs of its own";
    "cluster.shards", "set: number of nodes; mesh: 1", "shards, fixed for the life of the cluster";
    "cluster.stream_shards", "0", "shards that are ready for streams at first; nodes add more";
    "cluster.copies", "number of nodes", "copies of each shard in a new cluster";
    "cluster.join", "false", "whether an empty node waits to be added to a cluster";
    "cluster.election", "sets of three nodes or more", "whether any node of a set may lead";
    "cluster.election_timeout_ms", limits::ELECTION_TIMEOUT_MS,
        "shortest silence of a leader before an election; the longest is twice that";
    "cluster.crash_wait_s", limits::CRASH_WAIT_S,
        "how long a bare majority waits for the other nodes after a loss of power";
    "cluster.secret_file", "none",
        "file with the cluster's secret, or two files while it is rotated";
    "cores.count", 1, "executors, one per CPU";
    "cores.cpus", "one for each physical core", "the CPU of each executor";
    "cores.spin_us", 0, "spinning before sleep, microseconds";
    "log.segment_bytes", limits::SEGMENT_BYTES, "bytes of a segment file";
    "log.max_block_bytes", limits::MAX_BLOCK_BYTES,
        "bytes at which a block closes; changed while all nodes are stopped";
    "log.max_block_records", limits::MAX_BLOCK_RECORDS,
        "records at which a block closes; changed while all nodes are stopped";
    "log.write_depth", limits::WRITE_DEPTH, "writes of one log in flight";
    "log.batch_timeout_ms", limits::BATCH_TIMEOUT_MS, "longest wait in the open block";
    "log.checkpoint_interval_ms", limits::CHECKPOINT_INTERVAL_MS,
        "how soon the checkpoint records new blocks";
    "log.sync", "\"dsync\"", "dsync: a write waits for the medium; none: for the drive's cache";
    "log.retention", "\"none\"",
        "only for the stream default: none, fifo (trims) or hard (refuses appends)";
    "log.retention_bytes", "no bound", "bytes of a log's segments that are kept";
    "log.retention_age_s", "no bound", "age at which segments are trimmed, seconds";
    "log.scrub_bytes_per_s", limits::SCRUB_BYTES_PER_S,
        "scrub rate of this node over all logs, bytes a second; 0: only on request";
    "log.scrub_interval_s", limits::SCRUB_INTERVAL_S,
        "time between the starts of two scrubs, seconds";
    "log.pack", true, "whether sealed segments of small blocks lose their padding";
    "log.journal", "\"auto\"", "small blocks share their writes: auto (if busy), on or off";
    "link.preset", "none", "values for a way of use: shanghai, throughput, latency, wan or edge";
    "link.initial_credit", limits::INITIAL_CREDIT, "credit of a link, records";
    "link.initial_credit_bytes", limits::INITIAL_CREDIT_BYTES, "credit of a link, bytes";
    "link.max_batch_size", "log.max_block_records", "another name for log.max_block_records";
    "link.max_batch_bytes", limits::MAX_BATCH_BYTES,
        "largest batch, header included, bytes; changed while all nodes are stopped";
    "link.catch_up_bytes_per_s", "64 to 512 MiB, by the disk",
        "catch-up rate of this node over all logs, bytes a second; 0: no limit";
    "link.rpc_timeout_ms", limits::RPC_TIMEOUT_MS, "silence that disconnects a link";
    "link.retry_backoff_ms", limits::RETRY_BACKOFF_MS, "longest pause between two attempts";
    "link.zero_copy", "\"auto\"", "large sends without the kernel's copy: auto, on or off";
    "star.origin", "cluster.id", "cluster.id of the star's first primary";
    "star.join", "[]", "addresses of the primary's nodes; makes a new cluster a secondary";
    "star.lease_ms", 0,
        "a primary refuses appends after this long without another cluster; 0: never";
    "tls.mode", "\"off\"", "TLS: off; accept: used if the other side can; require";
    "tls.clients", "tls.mode", "the same, for clients and HTTP only";
    "tls.cert_file", "one made at the start", "this node's certificate, then its chain, in PEM";
    "tls.key_file", "none", "the key of that certificate, in PEM";
    "tls.node_ca_file", "none", "the CAs that sign the certificates of nodes, in PEM";
    "tls.client_ca_file", "none", "the CAs that sign the certificates of clients, in PEM";
    "access.file", "none", "names and their rights; without it, only the node's own user is served";
    "access.insecure", false, "whether strangers are served without TLS or a token";
    "access.own_user", true, "whether the node's own user needs no token at a port on loopback";
    "bucket.name", "none", "the store of this node's records by entry; [[forward]] needs one";
    "bucket.stream", "\"default\"", "the stream that the bucket's API serves, and that tasks send";
    "bucket.listen", "\"127.0.0.1:8383\"", "host and port of the bucket's HTTP API, or off";
    "bucket.token_file", "none", "file of the token that clients of that API send";
    "kafka.listen", "\"off\"", "host and port for Kafka's clients, or off";
    "kafka.advertise", "this node's host, with that port", "host and port that those clients dial";
    "kafka.threads", "cores.count", "threads that serve them";
    "kafka.memory_bytes", "128 MiB a thread, at least 256 MiB",
        "bytes of their requests, answers and groups";
    "kafka.auto_create_shards", 1, "shards of a topic that its first use creates; 0: never";
    "kafka.retention_age_s", "no bound", "age limit of a new topic whose creator sets none";
}

/// The nodes of the cluster, a list of tables.
pub const NODES: &str = "cluster.nodes";

/// The forwarding tasks, a list of tables.
pub const FORWARD: &str = "forward";

/// Environment variables that are not keys. They set the log level, the program that
/// `scripts/cluster` starts, and how commands reach the nodes. Any other `MILLRACE_` variable
/// counts as a mistyped key.
pub const OTHER_VARIABLES: &[&str] = &[
    "MILLRACE_LOG",
    "MILLRACE_BIN",
    "MILLRACE_NODES",
    "MILLRACE_CA_FILE",
    "MILLRACE_CERT_FILE",
    "MILLRACE_KEY_FILE",
    "MILLRACE_TOKEN_FILE",
    "MILLRACE_SYSTEM_CONFIG",
];

/// The variables that switch on deliberate faults.
pub const FAULT_VARIABLES: &[&str] = if millrace_wire::faults::ARE_BUILT {
    &["MILLRACE_FAULT", "MILLRACE_CLOCK_OFFSET_MS"]
} else {
    &[]
};

/// The known key or variable with the smallest edit distance to `name`. If `name` contains "token",
/// known names that also contain "token" are preferred.
pub(super) fn nearest<'a>(name: &str, known: impl Iterator<Item = &'a str>) -> Option<&'a str> {
    let of_token = |name: &str| name.to_lowercase().contains("token");
    known.min_by_key(|known| {
        let misses_token = of_token(name) && !of_token(known);
        (misses_token, strsim::levenshtein(name, known))
    })
}

/// The value of an unknown key as shown in an error. A secret given in place of its file's path
/// must not be logged.
pub(super) fn shown<'a>(name: &str, value: &'a str) -> &'a str {
    let name = name.to_lowercase();
    if name.contains("token") || name.contains("password") {
        "(not shown)"
    } else {
        value
    }
}

/// The environment variable of a key.
pub fn variable(name: &str) -> String {
    format!("MILLRACE_{}", name.to_uppercase().replace('.', "_"))
}
