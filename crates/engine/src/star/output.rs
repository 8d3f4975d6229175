//! The settings, inputs, outputs and status of a log's part in a star, as plain data.

use super::Neighbour;
use crate::link::LinkView;
use crate::replica;
use crate::trouble::MirrorCause;
use core::fmt;
use millrace_wire::body::Body;
use millrace_wire::code::Code;
use millrace_wire::message::Message;
use millrace_wire::topology::{Topology, Version};
use millrace_wire::types::{BlockNo, ConnectionId, NodeId, Offset, OriginId};
use std::collections::VecDeque;

/// The settings that a log needs in a star.
#[derive(Clone, Debug, Default)]
pub struct Config {
    /// This node's cluster.
    pub cluster: OriginId,
    /// Addresses to ask for the first topology, and for a newer one while no other cluster answers.
    /// If the list is not empty, a log that has no topology yet starts as a mirror.
    pub join: Vec<String>,
    /// A primary refuses appends after this long without contact to another cluster; 0: never.
    pub lease_us: u64,
    /// Whether the node's shard 0 had a topology at the start. It matters only to the pool.
    pub has_topology: bool,
    /// Whether the log sends slow heartbeats even while it takes records. It matters only to the
    /// pool, and all nodes must agree on it.
    pub is_one_of_many: bool,
}

/// A node of some cluster. Cluster 0 stands for an entry of [`Config::join`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Peer {
    /// The peer's cluster; 0 for an address of `star.join`, whose cluster is not known.
    pub cluster: OriginId,
    /// The peer's node id, which is unique only within its cluster.
    pub node: NodeId,
}

impl fmt::Display for Peer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.cluster {
            OriginId(0) => write!(f, "address {} of star.join", self.node),
            cluster => write!(f, "node {} of cluster {cluster}", self.node),
        }
    }
}

/// The role of a log that has a topology.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Seat {
    /// It copies the primary, or waits to become a member.
    Mirror,
    /// It votes, leads or follows.
    Member {
        /// The version that made its cluster the primary.
        reign: Version,
        /// The cluster's slot.
        slot: u8,
    },
}

/// The star state combined over all logs of one node. The runtime passes each change to every log.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct NodeView {
    /// The highest topology that any log knows.
    pub newest: Option<Topology>,
    /// The highest topology version that is committed in every log of the node, new logs aside.
    pub held: Version,
    /// The nodes of this cluster, as the node's member list has them.
    pub neighbours: Vec<Neighbour>,
    /// The role of shard 0, once it has a topology. New logs of the pool follow it.
    pub first: Option<Seat>,
}

impl NodeView {
    /// Combines the statuses of all logs of a node. The shell adds `neighbours` and `first`.
    pub fn of<'a>(logs: impl Iterator<Item = &'a Status> + Clone) -> NodeView {
        let known = logs.clone().filter_map(|log| log.topology.as_ref());
        let led = logs.filter(|log| !log.is_blank_everywhere);
        NodeView {
            newest: known.max_by_key(|topology| topology.version).cloned(),
            held: led.map(|log| log.held).min().unwrap_or_default(),
            neighbours: Vec::new(),
            first: None,
        }
    }
}

/// Something to be done for the star.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Output {
    /// A send, load, close or log line, as a replica would request it.
    Common(replica::Output),
    /// Open a star connection to this peer. Nodes of this cluster come without an address.
    Dial(Peer, Option<String>),
    /// Write to the checkpoint: the topology, and the last reign in which this log became a member.
    Save(Topology, Version),
}

#[derive(Debug, Default)]
pub(super) struct Outputs(VecDeque<Output>);

impl Outputs {
    pub fn push(&mut self, output: Output) {
        self.0.push_back(output);
    }

    pub fn pop(&mut self) -> Option<Output> {
        self.0.pop_front()
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub fn common(&mut self, output: replica::Output) {
        self.push(Output::Common(output));
    }

    pub fn send(&mut self, connection: ConnectionId, body: impl Into<Body>) {
        let body = body.into();
        self.common(replica::Output::Send { connection, body });
    }

    pub fn close(&mut self, connection: ConnectionId, code: Code) {
        self.common(replica::Output::Close { connection, code });
    }

    pub fn notice(&mut self, message: Message, text: String) {
        self.common(replica::Output::Notice {
            message,
            text,
            trouble: None,
        });
    }
}

/// One log's part in a star, for operators.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Status {
    /// The log's role; none without a topology.
    pub seat: Option<Seat>,
    /// The highest topology that is committed or was forced; none without a star.
    pub topology: Option<Topology>,
    /// The highest topology version in this log's committed blocks. An idle log takes the word of
    /// those that hold them.
    pub held: Version,
    /// The log is new in the whole star, so a switch does not wait for it.
    pub is_blank_everywhere: bool,
    /// The node to which an idle log of a secondary sends its readers.
    pub holder: Option<NodeId>,
    /// Whether this node may vote as soon as its cluster is the primary.
    pub can_vote: bool,
    /// Why this leader refuses appends; empty if it takes them, or does not lead.
    pub refuses: String,
    /// The receiving side; none unless the log is a mirror.
    pub mirror: Option<MirrorView>,
    /// The mirrors that this node feeds, each with its cluster.
    pub feeds: Vec<(OriginId, LinkView)>,
}

/// What a mirror is doing.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum MirrorState {
    /// It follows the primary's leader, directly or through another node.
    Replicating,
    /// It gets no new blocks from the primary.
    #[default]
    NoSource,
    /// It has a source, but its own disk is full, damaged or hung, or the next block is damaged.
    Stalled,
    /// All reachable nodes trimmed the records between these offsets, and it cannot skip them.
    Gap(Offset, Offset),
    /// From this block on, it holds blocks that the primary does not have.
    Diverged(BlockNo),
    /// The mirror's cluster has left the star.
    Removed,
}

impl MirrorState {
    /// The state as operators see it.
    pub fn name(self) -> &'static str {
        match self {
            MirrorState::Replicating => "replicating",
            MirrorState::NoSource => "no_source",
            MirrorState::Stalled => "stalled",
            MirrorState::Gap(..) => "gap",
            MirrorState::Diverged(_) => "diverged",
            MirrorState::Removed => "removed",
        }
    }
}

/// A mirror, for operators.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct MirrorView {
    /// Whether the mirror gets blocks, and if not, why.
    pub state: MirrorState,
    /// Why it does not replicate.
    pub cause: Option<MirrorCause>,
    /// Age of the state.
    pub since_us: u64,
    /// The node that feeds it.
    pub source: Option<Peer>,
    /// Records that the primary has committed and this node lacks; none if that is not known.
    pub lag_records: Option<u64>,
    /// Whether it is connected to the primary's leader.
    pub hears_leader: bool,
}
