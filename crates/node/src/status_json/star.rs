//! The parts of the status document that concern a star: a primary cluster and its secondaries.
//!
//! A topology's version is text of the form `BRANCH.NUMBER`.

use super::CauseCode;
use serde::{Deserialize, Serialize};
use std::fmt;

/// The topology of a star.
#[derive(Clone, Debug, PartialEq, Deserialize, Serialize)]
#[non_exhaustive]
pub struct Star {
    /// The version, as `BRANCH.NUMBER`.
    pub version: String,
    /// The cluster that takes appends.
    pub primary: u32,
    /// Every cluster, the primary and removed clusters included.
    pub clusters: Vec<StarCluster>,
    /// The topology in its wire format, in hexadecimal.
    pub encoded: String,
}

/// A cluster in a topology.
#[derive(Clone, Debug, PartialEq, Deserialize, Serialize)]
#[non_exhaustive]
pub struct StarCluster {
    /// The cluster's id.
    pub id: u32,
    /// Whether the cluster was removed from the star.
    pub removed: bool,
    /// Where its copy of the logs begins: `start` or `now`.
    pub from: String,
    /// The cluster's nodes, as the topology lists them.
    pub nodes: Vec<StarNode>,
}

/// A node in a topology.
#[derive(Clone, Debug, PartialEq, Deserialize, Serialize)]
#[non_exhaustive]
pub struct StarNode {
    /// The node's id.
    pub id: u32,
    /// Where the other clusters reach the node.
    pub address: String,
}

/// The settings that `millrace star` checks.
#[derive(Clone, Copy, Debug, PartialEq, Deserialize, Serialize)]
#[non_exhaustive]
pub struct Settings {
    /// The origin of the node's logs.
    pub origin: u32,
    /// The number of shards.
    pub shards: u16,
    /// The number of logs for streams; none without a pool.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub stream_shards: Option<u16>,
    /// The most that the node has room for; none if it cannot add any.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub most_stream_shards: Option<u16>,
    /// A checksum of the settings that all clusters of a star must share.
    pub star_fingerprint: u32,
    /// The connection limit of each core.
    pub core_connections: u64,
}

impl Settings {
    /// How many logs the node has: the shards of `default`, the catalog and the pool.
    pub fn logs(&self) -> u16 {
        millrace_wire::streams::log_count(self.shards, self.stream_shards.unwrap_or(0))
    }
}

/// A log's part in a star.
#[derive(Clone, Debug, PartialEq, Deserialize, Serialize)]
#[non_exhaustive]
pub struct LogStar {
    /// The version of the newest topology that the log knows.
    pub version: Option<String>,
    /// The primary in that topology.
    pub primary: Option<u32>,
    /// The highest topology version that is committed in this copy of the log.
    pub held: String,
    /// Whether this copy could vote if its cluster became the primary.
    pub can_vote: bool,
    /// Why the leader refuses appends; empty if it does not.
    pub refuses: String,
    /// The mirror; `None` in the primary.
    pub mirror: Option<Mirror>,
}

/// A secondary's copy of a log.
#[derive(Clone, Debug, PartialEq, Deserialize, Serialize)]
#[non_exhaustive]
pub struct Mirror {
    /// Whether the mirror receives blocks, or why not.
    pub state: MirrorState,
    /// What the state means, and the fix; empty if nothing is wrong.
    pub cause: String,
    /// The cause for programs. Read it with [`Self::code`].
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) cause_code: Option<CauseCode>,
    /// Time since the state changed.
    pub since_ms: u64,
    /// The node that sends it blocks.
    pub source: Option<Source>,
    /// Records that it lacks; `None` if that is not known.
    pub lag_records: Option<u64>,
    /// Whether it is connected to the primary's leader.
    pub hears_leader: bool,
}

impl Mirror {
    /// The cause for programs.
    pub fn code(&self) -> CauseCode {
        self.cause_code.unwrap_or(CauseCode::Other)
    }
}

/// The state of a mirror.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum MirrorState {
    /// Receives the primary's blocks.
    Replicating,
    /// No node sends it blocks.
    NoSource,
    /// Has a source, but makes no progress.
    Stalled,
    /// The source has trimmed blocks that it lacks.
    Gap,
    /// Holds blocks that the primary does not have.
    Diverged,
    /// The mirror's cluster was removed from the star.
    Removed,
    /// A name that a later version has added.
    #[serde(untagged)]
    Other(String),
}

impl fmt::Display for MirrorState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.serialize(f)
    }
}

/// The node that feeds a mirror.
#[derive(Clone, Copy, Debug, PartialEq, Deserialize, Serialize)]
#[non_exhaustive]
pub struct Source {
    /// The node's cluster.
    pub cluster: u32,
    /// The node's id.
    pub node: u32,
}
