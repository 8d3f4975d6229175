//! The status document of a node: what `millrace status --json` and `GET /status` return.
//!
//! The node serializes these structs (`runtime/cluster/status.rs`); the commands and `loadgen`
//! parse them. A field's name is its JSON key. Scripts rely on the keys: add new keys, but never
//! rename one.
//!
//! A reader meets nodes of other versions. It ignores unknown keys, and keeps an unknown state as
//! `Other`. A key that release 0.4 may leave out is an `Option` or an empty list. Every other key
//! is required, so a missing number is an error and never a 0. So a new key must be optional.

mod bucket;
mod cause;
mod kafka;
mod link;
mod log;
mod problem;
mod resize;
mod security;
mod star;
mod times;

pub use bucket::{Bucket, Task};
pub use cause::CauseCode;
pub use kafka::{Kafka, KafkaGroup};
pub use link::{Credit, Lag, LagPercentiles, Link, LinkState, Network, Units};
pub use log::{
    Behind, CatchUp, Cursor, Damage, DamagedRange, Doubt, Following, Granted, Log, LogCounters,
    Role, ScrubPass, Size, StreamShard, Tag,
};
pub use problem::{ReportedProblem, Severity, Subject};
pub use resize::{Resize, RestoredFrom, Roster};
pub use security::{Certificate, Denials, PlainConnections, Security, TokenExpiry};
pub use star::{LogStar, Mirror, MirrorState, Settings, Source, Star, StarCluster, StarNode};
pub use times::{CoreTime, Durations, SlowAppend};

use serde::{Deserialize, Serialize};
use serde_json::Value;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

/// The status of one node. `Display` writes it as one line of JSON with sorted keys.
#[derive(Clone, Debug, PartialEq, Deserialize, Serialize)]
#[non_exhaustive]
pub struct Status {
    /// The node's id.
    pub node: u32,
    /// The id of its cluster.
    pub cluster: u32,
    /// The kind of its cluster: `set` or `mesh`.
    pub kind: String,
    /// The version of its program.
    pub version: String,
    /// The version of its wire protocol.
    pub protocol: u16,
    /// The capabilities that its program has.
    pub capabilities: Vec<String>,
    /// The capabilities that it requires of its peers.
    pub finalized: Vec<String>,
    /// Every node of its cluster, itself included.
    pub members: Vec<ListedNode>,
    /// Time since its start.
    pub uptime_s: f64,
    /// The number of its cores.
    pub cores: u64,
    /// Client requests that each core has handed to another core.
    pub core_handoffs: Vec<u64>,
    /// The time of each core.
    pub core_times: Vec<CoreTime>,
    /// The durations of each stage that has occurred, over all cores.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub stage_times: BTreeMap<String, Durations>,
    /// The slowest appends of the last minute, at most 16.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub slowest_appends: Vec<SlowAppend>,
    /// Whether the node has begun to stop.
    pub stopping: bool,
    /// The admin port; `None` if `node.admin` is off.
    pub admin: Option<Admin>,
    /// Disk space and open files; `None` without a recent measurement.
    pub resources: Option<Resources>,
    /// The node's logs, sorted by origin and shard.
    pub shards: Vec<Log>,
    /// The links from the logs that it leads to their followers.
    pub links: Vec<Link>,
    /// The links on which it sends blocks to mirrors.
    pub feeds: Vec<Link>,
    /// The counters of its process.
    pub counters: Counters,
    /// The newest topology that it knows; `None` without a star.
    pub star: Option<Star>,
    /// The settings that matter to a star.
    pub settings: Settings,
    /// TLS and access rules.
    pub security: Security,
    /// The node list, and whether the cluster can be resized.
    pub resize: Resize,
    /// The index of keyed records and its tasks; `None` without `[bucket]`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub bucket: Option<Bucket>,
    /// The port for Kafka's clients; `None` if it is off.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub kafka: Option<Kafka>,
    /// Why it is unhealthy: the lines of `/healthz`.
    pub reasons: Vec<String>,
    /// Everything that the node finds wrong, here or elsewhere.
    pub problems: Vec<ReportedProblem>,
}

/// A node of the cluster, as the answering node sees it.
#[derive(Clone, Debug, PartialEq, Deserialize, Serialize)]
#[non_exhaustive]
pub struct ListedNode {
    /// The member's id.
    pub node: u32,
    /// Where clients reach the member.
    pub address: String,
    /// Whether the answering node is connected to it, or is this member.
    pub connected: bool,
    /// The capabilities that it has announced, if it has.
    pub capabilities: Option<Vec<String>>,
    /// The id of its disk in hexadecimal, if known.
    pub disk: Option<String>,
    /// How often its disk was replaced, if known.
    pub replaced: Option<u32>,
    /// The rack that `millrace resize` has given the member.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub rack: Option<String>,
}

/// A node's HTTP port.
#[derive(Clone, Debug, PartialEq, Deserialize, Serialize)]
#[non_exhaustive]
pub struct Admin {
    /// The address on which it listens.
    pub address: String,
    /// Whether the port accepts orders (`node.admin_control`).
    pub control: bool,
}

/// What a node can run out of.
#[derive(Clone, Copy, Debug, PartialEq, Deserialize, Serialize)]
#[non_exhaustive]
pub struct Resources {
    /// Bytes that the node may still take on the disk of its data directory.
    pub disk_free_bytes: u64,
    /// Size of that file system.
    pub disk_bytes: u64,
    /// Open files of the process, connections included.
    pub open_files: u64,
    /// The limit on open files.
    pub open_files_limit: u64,
}

/// The counters of a node's process, since its start.
#[derive(Clone, Debug, PartialEq, Deserialize, Serialize)]
#[non_exhaustive]
pub struct Counters {
    /// Records that the node's cores encoded; always 0, because only clients encode.
    pub records_encoded: u64,
    /// Blocks or batches refused for a CRC, in all logs.
    pub crc_failures: u64,
    /// Frames refused for their CRC or lengths.
    pub bad_frames: u64,
    /// Frames of an unknown type.
    pub unknown_frames: u64,
    /// Nodes refused at their first frame.
    pub refused_peers: u64,
    /// Connections accepted.
    pub connections_accepted: u64,
    /// Connections closed because a core had reached its limit.
    pub connections_refused: u64,
    /// Client requests handed to another core.
    pub handoffs: u64,
    /// Connections open now.
    pub connections_open: u64,
    /// Size of the cores' buffers now.
    pub buffer_bytes: u64,
    /// Zeroed segment files that are ready for use now.
    pub segments_ready: u64,
    /// Whether the disk lacks the space for more of these files.
    pub disk_nearly_full: bool,
    /// Segment files that were ready when a log needed one.
    pub segments_provided_ready: u64,
    /// Segment files that had to be made when a log needed one.
    pub segments_provided_cold: u64,
    /// Trimmed segment files that a log got as they were.
    pub segments_provided_reused: u64,
    /// Zero-copy sends that the kernel made without a copy.
    pub zero_copy_sends_uncopied: u64,
    /// Zero-copy sends that the kernel copied after all.
    pub zero_copy_sends_copied: u64,
    /// Zero-copy sends that the kernel refused, and that were repeated as plain ones.
    pub zero_copy_sends_refused: u64,
    /// Counters without a field here: new rows of `status/counters.rs`, or of a later version.
    #[serde(flatten)]
    pub other: BTreeMap<String, Value>,
}

impl Status {
    /// Whether the node packs its sealed segments.
    pub fn packs(&self) -> bool {
        !self.resize.shared_settings.contains_key("log.pack")
    }

    /// Refuses a node whose pool differs from `stream_shards`, for a command that needs all logs.
    pub fn check_pool(&self, stream_shards: u16) -> Result<(), String> {
        let (node, cluster, own) = (self.node, self.cluster, self.stream_shards());
        if own == stream_shards {
            return Ok(());
        }
        Err(format!(
            "node {node} of cluster {cluster} has made {own} shards for streams, and another node \
             {stream_shards}; fix: {}",
            crate::status::problems::FOLLOW
        ))
    }

    /// Refuses a new node that could not follow a cluster with such a pool.
    pub fn check_room(&self, stream_shards: u16) -> Result<(), String> {
        let most = self.settings.most_stream_shards.unwrap_or(0);
        match most.max(self.stream_shards()) {
            most if most < stream_shards => Err(format!(
                "new node {} has room for {most} shards of streams, and the cluster has made \
                 {stream_shards}; fix: upgrade it, or give it 512 KiB of memory and six open \
                 files (ulimit -Hn) for each shard",
                self.node
            )),
            _ => Ok(()),
        }
    }

    /// The size of the node's pool.
    pub fn stream_shards(&self) -> u16 {
        self.settings.stream_shards.unwrap_or(0)
    }

    /// Whether the cluster is a set, which commits by majority.
    pub fn is_set(&self) -> bool {
        self.kind == "set"
    }

    /// The random number that tells clusters with one id apart, if the node reports it.
    pub fn cluster_number(&self) -> Option<&str> {
        self.resize.cluster_number.as_deref()
    }

    /// That number; 0 if the node has none yet.
    pub fn number(&self) -> u64 {
        number_of(self.cluster_number())
    }

    /// The number of the node's own disk.
    pub fn disk(&self) -> u64 {
        number_of(Some(&self.resize.disk))
    }

    /// Whether the cluster was recovered without this node.
    pub fn is_shut_out(&self) -> bool {
        self.resize.shut_out
    }

    /// A member, as this node sees it.
    pub fn member(&self, node: u32) -> Option<&ListedNode> {
        self.members.iter().find(|member| member.node == node)
    }

    /// Whether the two nodes belong to different clusters with the same id.
    pub fn is_twin_of(&self, other: &Status) -> bool {
        let numbers = self.cluster_number().zip(other.cluster_number());
        self.cluster == other.cluster && numbers.is_some_and(|(own, other)| own != other)
    }

    /// Whether the node is empty, and waits until a cluster lists it.
    pub fn waits_to_join(&self) -> bool {
        self.resize.waiting_disk.is_some()
    }

    /// How often the node list was changed, and by which node last; 0 for what is not known.
    pub fn list_version(&self) -> (u32, u32) {
        let resize = &self.resize;
        (resize.version.unwrap_or(0), resize.changed_by.unwrap_or(0))
    }

    /// Whether its configuration names the cluster's nodes, so that no shard can move.
    pub fn has_fixed_rosters(&self) -> bool {
        self.resize.version.is_none() && !self.waits_to_join()
    }

    /// Copies that each shard should have.
    pub fn wanted_copies(&self) -> usize {
        let copies = self.resize.copies;
        copies.map_or(self.members.len(), |it| it as usize)
    }

    /// The shared settings in which this node differs from `other`, each as "KEY = VALUE instead of
    /// VALUE".
    pub fn differences_from(&self, other: &Status) -> Vec<String> {
        let [own, other] = [self, other].map(|it| &it.resize.shared_settings);
        let mut keys = BTreeSet::from_iter(own.keys().chain(other.keys()));
        // Nodes take the largest by themselves.
        keys.retain(|it| *it != "cluster.stream_shards");
        let difference = |key: &String| {
            let [own, other] = [own, other].map(|it| it.get(key).map_or("(not set)", |it| it));
            (own != other).then(|| format!("{key} = {own} instead of {other}"))
        };
        keys.into_iter().filter_map(difference).collect()
    }

    /// Whether the node has an HTTP port that accepts orders.
    pub fn takes_orders(&self) -> bool {
        self.admin.as_ref().is_some_and(|admin| admin.control)
    }

    /// The problems that `/healthz` lists.
    pub fn health_problems(&self) -> Vec<ReportedProblem> {
        let failing = self.problems.iter().filter(|it| it.severity.fails_health());
        failing.cloned().collect()
    }

    /// Whether this node is connected to a member, or is that member.
    pub fn is_connected_to(&self, node: u32) -> bool {
        self.members
            .iter()
            .any(|it| it.node == node && it.connected)
    }

    /// The client address of a member.
    pub fn address_of(&self, node: u32) -> Option<&str> {
        Some(&self.member(node)?.address)
    }

    /// The first log of a shard. In a set it is the only one.
    pub fn shard(&self, shard: u16) -> Option<&Log> {
        self.log((self.shards.first()?.origin, shard))
    }

    /// The log with this origin and shard.
    pub fn log(&self, id: (u32, u16)) -> Option<&Log> {
        let at = self.shards.binary_search_by_key(&id, Log::id).ok()?;
        Some(&self.shards[at])
    }

    /// The links of one log.
    pub fn links_of(&self, id: (u32, u16)) -> impl Iterator<Item = &Link> + Clone {
        let first = self.links.partition_point(|it| it.log() < id);
        self.links[first..]
            .iter()
            .take_while(move |it| it.log() == id)
    }
}

impl ListedNode {
    /// The number of the disk that is accepted for it; 0 if none is known.
    pub fn disk_number(&self) -> u64 {
        number_of(self.disk.as_deref())
    }
}

/// The value of a disk's or a cluster's number in the status; 0 for none.
pub fn number_of(hex: Option<&str>) -> u64 {
    hex.and_then(|it| u64::from_str_radix(it, 16).ok())
        .unwrap_or(0)
}

/// A `Status` frame for this log asks to leave out the logs that are in sync, or not on the node.
pub const LAGGING: millrace_wire::types::LogId = millrace_wire::membership::number::WATCH;

impl fmt::Display for Status {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        // A `Value` sorts its keys.
        serde_json::to_value(self).map_err(|_| fmt::Error)?.fmt(f)
    }
}

#[cfg(test)]
#[path = "status_json_tests.rs"]
pub(crate) mod tests;
