//! The node list and the rosters of a cluster that changes its size.

use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// What a node knows about resizing its cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
#[non_exhaustive]
pub struct Resize {
    /// How often the node list was changed; none until the list has a layout.
    pub version: Option<u32>,
    /// The node that made the last change.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub changed_by: Option<u32>,
    /// The cluster's random number in hexadecimal; none until the node has met its cluster.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub cluster_number: Option<String>,
    /// The numbers that the cluster had before the recoveries in which this node took part.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub former_numbers: Vec<String>,
    /// Whether the cluster was recovered without this node.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub shut_out: bool,
    /// The number of this node's disk, whether or not the cluster lists it.
    pub disk: String,
    /// This node's address, as its own configuration has it.
    pub address: String,
    /// Where the old cluster was, if this node was restored from its backup.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub restored_from: Option<RestoredFrom>,
    /// This node's values of the settings that all nodes should share.
    pub shared_settings: BTreeMap<String, String>,
    /// This node's `log.segment_bytes`.
    pub segment_bytes: u64,
    /// Copies of each shard; none until the list has a layout.
    pub copies: Option<u32>,
    /// The ids of the removed nodes.
    pub removed: Vec<u32>,
    /// The number of this node's disk, while the node waits to be added.
    pub waiting_disk: Option<String>,
    /// Its configuration still lists it alone, so an empty disk would found a second cluster.
    pub needs_join: bool,
    /// Whether it has `cluster.secret_file`. A new node must agree with the others in that.
    pub has_secret: bool,
    /// Why this node would refuse to resize, and the fix; empty if it would not.
    pub refuses: String,
}

/// The cluster of which a restored node holds the backup.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
#[non_exhaustive]
pub struct RestoredFrom {
    /// The file on that node which holds the addresses.
    pub file: String,
    /// The addresses of the old nodes.
    pub addresses: Vec<String>,
}

/// Which nodes hold a log, and how far its move has come.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
#[non_exhaustive]
pub struct Roster {
    /// The epoch of the leader that wrote it.
    pub epoch: u32,
    /// `stable`, or a step of a move: `copying`, `joint` or `leaving`.
    pub step: String,
    /// The voters before the move.
    pub from: Vec<u32>,
    /// The voters after the move. Without a move, the same.
    pub to: Vec<u32>,
    /// The node among `to` that should lead.
    pub preferred: u32,
    /// At the leader: what the move waits for.
    pub waits_for: String,
    /// At the leader: the new holder whose silence holds the move up.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub silent: Option<u32>,
    /// At the leader: about how many bytes the slowest new holder lacks.
    pub bytes_left: u64,
}

impl Roster {
    /// Whether no move is under way.
    pub fn is_stable(&self) -> bool {
        self.step == "stable"
    }

    /// Whether `node` is still copying the log for a move.
    pub fn is_learner(&self, node: u32) -> bool {
        self.step == "copying" && self.to.contains(&node) && !self.from.contains(&node)
    }

    /// The groups of which a commit needs a majority each.
    pub fn voters(&self) -> Vec<&[u32]> {
        match self.step.as_str() {
            "copying" => vec![&self.from],
            "joint" => vec![&self.from, &self.to],
            _ => vec![&self.to],
        }
    }
}
