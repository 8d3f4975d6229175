//! Maps a shard to its leader, and to the port of the core that owns it.
//!
//! Each node reports its core count, and serves shard `s` at `base port + s % cores`. The count is
//! forgotten when a connection to the node ends, because a restart may change it. Requests then
//! wait until the count is known again. The base port would accept them, but the node would have to
//! hand most of them to another core. The latest `Metadata` or `NotLeader` response names the
//! leader. Read `hub.rs` next.

use millrace_wire::body::{Error, MetadataOk};
use millrace_wire::code::{Code, Retry};
use millrace_wire::types::{Epoch, LogId, NodeId, OriginId, ShardId};
use std::collections::BTreeMap;

/// Where to send requests for a shard.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Route {
    /// The node that leads it.
    pub node: NodeId,
    /// Host and port.
    pub address: String,
}

/// What a refusal means for the request that it answers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Refusal {
    /// The code; none if this version does not know its number.
    pub code: Option<Code>,
    /// Whether and where to retry.
    pub retry: Retry,
    /// The error's two detail values. Their meaning depends on the code.
    pub details: [u64; 2],
}

/// What a client knows of a cluster.
#[derive(Clone, Debug, Default)]
pub struct Routes {
    cluster: Option<MetadataOk>,
    /// Each node's core count, as reported by that node.
    cores: BTreeMap<NodeId, u16>,
    /// Ports from `WrongCore` errors. They override the port computed from the core count.
    ports: BTreeMap<(NodeId, ShardId), u16>,
    leaders: BTreeMap<ShardId, NodeId>,
    /// Per shard, the last node that denied being its leader, and the highest epoch known then. If
    /// another node names that node as leader without a higher epoch, the report is ignored.
    denied: BTreeMap<ShardId, (NodeId, Epoch)>,
    /// The highest epoch of a shard that a node named.
    epochs: BTreeMap<ShardId, Epoch>,
}

impl Routes {
    /// The cluster's metadata, once a node has sent it.
    pub fn cluster(&self) -> Option<&MetadataOk> {
        self.cluster.as_ref()
    }

    /// Shards of the cluster; 0 before it is known.
    pub fn shards(&self) -> usize {
        self.cluster.as_ref().map_or(0, |known| known.leaders.len())
    }

    /// The shard's log that clients append to. In a mesh, this is the log of the first node found.
    pub fn log(&self, shard: ShardId) -> LogId {
        let known = self.cluster.as_ref();
        let origin = known.map_or(OriginId(0), |known| known.origin);
        LogId { origin, shard }
    }

    /// The leader of a shard, if one is known.
    pub fn leader(&self, shard: ShardId) -> Option<NodeId> {
        self.leaders.get(&shard).copied()
    }

    /// The highest epoch of a shard that a node named; 0 if none did.
    pub fn epoch(&self, shard: ShardId) -> Epoch {
        self.epochs.get(&shard).copied().unwrap_or_default()
    }

    /// A shard's leader and its address for that shard. `None` until its core count is known.
    pub fn route(&self, shard: ShardId) -> Option<Route> {
        self.route_to(self.leader(shard)?, shard)
    }

    /// A node's host and base port, where its core count can be requested.
    pub fn base_of(&self, node: NodeId) -> Option<&str> {
        let cluster = self.cluster.as_ref()?;
        let entry = cluster.nodes.iter().find(|entry| entry.node == node)?;
        Some(&entry.address)
    }

    /// Where a node listens for a shard; none while its cores are not known.
    pub fn route_to(&self, node: NodeId, shard: ShardId) -> Option<Route> {
        let (host, base) = self.base_of(node)?.rsplit_once(':')?;
        let base: u16 = base.parse().ok()?;
        let named = self.ports.get(&(node, shard)).copied();
        let port = match named {
            Some(port) => port,
            None => base.checked_add(shard.0 % self.cores.get(&node)?)?,
        };
        let address = format!("{host}:{port}");
        Some(Route { node, address })
    }

    /// Applies a node's metadata. Returns false if the node belongs to another cluster.
    pub fn learn(&mut self, known: &MetadataOk) -> bool {
        let same = |before: &MetadataOk| before.cluster == known.cluster;
        if !self.cluster.as_ref().is_none_or(same) {
            return false;
        }
        let own = known.nodes.iter().find(|entry| entry.node == known.node);
        let cores = own.map_or(1, |entry| entry.cores.max(1));
        self.cores.insert(known.node, cores);
        // Each node of a mesh appends to its own logs. Stay with the first node found: a retry at
        // another node would go to a different log, which could not deduplicate it.
        let other_logs = |before: &MetadataOk| before.origin != known.origin;
        if self.cluster.as_ref().is_some_and(other_logs) {
            return true;
        }
        for (shard, leader) in (0..).map(ShardId).zip(&known.leaders) {
            let epoch = known
                .epochs
                .get(usize::from(shard.0))
                .copied()
                .unwrap_or_default();
            let is_denied = |(denied, until): &(NodeId, Epoch)| {
                denied == leader && known.node != *leader && epoch <= *until
            };
            if leader.0 > 0 && !self.denied.get(&shard).is_some_and(is_denied) {
                self.denied.remove(&shard);
                self.leaders.insert(shard, *leader);
            }
        }
        for (shard, epoch) in (0..).map(ShardId).zip(&known.epochs) {
            let highest = self.epochs.entry(shard).or_default();
            *highest = (*highest).max(*epoch);
        }
        self.cluster = Some(known.clone());
        true
    }

    /// Forgets the leader of a shard, and returns it.
    pub(super) fn forget_leader(&mut self, shard: ShardId) -> Option<NodeId> {
        self.leaders.remove(&shard)
    }

    /// Forgets a node's ports after a lost connection, because they may be stale.
    pub fn forget_ports(&mut self, node: NodeId) {
        self.cores.remove(&node);
        self.ports.retain(|(of, _), _| *of != node);
    }

    /// Updates the routes after `node` refused a request for `shard`, and classifies the refusal.
    pub fn heed(&mut self, node: Option<NodeId>, shard: ShardId, error: &Error) -> Refusal {
        let code = Code::from_number(error.code);
        match code {
            Some(Code::NotLeader | Code::Stopping) => {
                if let Some(node) = node {
                    self.denied.insert(shard, (node, self.epoch(shard)));
                }
                match u32::try_from(error.detail) {
                    Ok(leader) if leader > 0 => drop(self.leaders.insert(shard, NodeId(leader))),
                    _ if self.leader(shard) == node => drop(self.leaders.remove(&shard)),
                    _ => {}
                }
            }
            Some(Code::WrongCore) => {
                if let (Some(node), Ok(port)) = (node, u16::try_from(error.detail)) {
                    self.ports.insert((node, shard), port);
                }
            }
            _ => {}
        }
        Refusal {
            code,
            retry: code.map_or(Retry::Final, Code::retry),
            details: [error.detail, error.detail_two],
        }
    }
}

#[cfg(test)]
#[path = "routes_tests.rs"]
mod tests;
