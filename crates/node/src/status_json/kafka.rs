//! The part of the status document about the Kafka port.

use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// A node's Kafka port.
#[derive(Clone, Debug, PartialEq, Deserialize, Serialize)]
#[non_exhaustive]
pub struct Kafka {
    /// Host and port that its clients dial.
    pub advertise: String,
    /// False while the node knows no leader, so that clients try another node.
    pub listening: bool,
    /// Connections open now.
    pub connections: u64,
    /// The keys that a joining node and a restored cluster take over.
    #[serde(default)]
    pub settings: BTreeMap<String, String>,
    /// One entry for each group and topic. Only the groups' coordinator has any.
    pub groups: Vec<KafkaGroup>,
}

/// Where a consumer group stands in one topic.
#[derive(Clone, Debug, Default, PartialEq, Deserialize, Serialize)]
#[non_exhaustive]
pub struct KafkaGroup {
    /// The group's id.
    pub name: String,
    /// The stream of the topic.
    pub stream: String,
    /// How many members the group has.
    pub members: u64,
    /// Records after its committed offsets, including missed ones; `None` while the end of a shard
    /// is not known.
    pub lag: Option<u64>,
    /// Records after its committed offsets that retention has removed.
    #[serde(default)]
    pub missed: u64,
    /// The shards that had those records.
    #[serde(default)]
    pub missed_in: Vec<u16>,
}
