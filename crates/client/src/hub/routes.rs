//! Maps a shard to its leader, and to the port of the core that owns it.
//!
//! Each node reports its core count, and serves shard `s` at `base port + s % cores`. The count is
//! forgotten when a connection to the node ends, because a restart may change it. Requests then
//! wait until the count is known again. The base port would accept them, but the node would have to
//! hand most of them to another core. The latest `Metadata` or `NotLeader` response names the
//! leader. Read `hub.rs` next.

use super::scope::Scope;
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
    pub(crate) scope: Scope,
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
            None => base.checked_add(self.scope.log_of(shard).0 % self.cores.get(&node)?)?,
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
    pub(crate) fn forget_leader(&mut self, shard: ShardId) -> Option<NodeId> {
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
mod tests {
    //! Tests of how requests for a shard are routed as the nodes' metadata changes.

    use super::*;
    use millrace_wire::body::{NodeAddress, PROTOCOL};
    use millrace_wire::types::Epoch;

    fn address(node: u32, port: u16, cores: u16) -> NodeAddress {
        NodeAddress {
            node: NodeId(node),
            address: format!("host:{port}"),
            cores,
        }
    }

    fn known(by: u32, cores: [u16; 2]) -> MetadataOk {
        MetadataOk {
            protocol: PROTOCOL,
            node: NodeId(by),
            cluster: OriginId(9),
            default_level: 3,
            max_batch_bytes: 1 << 20,
            max_batch_records: 1 << 18,
            nodes: vec![address(1, 100, cores[0]), address(2, 200, cores[1])],
            leaders: vec![NodeId(1), NodeId(2), NodeId(1)],
            epochs: vec![Epoch(1); 3],
            origin: OriginId(9),
            origins: vec![OriginId(9)],
            default_read_level: 1,
        }
    }

    fn routes() -> Routes {
        let mut routes = Routes::default();
        assert!(routes.learn(&known(1, [2, 0])));
        routes
    }

    fn at(routes: &Routes, shard: u16) -> Option<String> {
        routes.route(ShardId(shard)).map(|route| route.address)
    }

    fn error(code: Code, detail: u64) -> Error {
        Error {
            code: code.number(),
            detail,
            detail_two: 0,
        }
    }

    #[test]
    fn a_shard_is_where_its_leader_and_its_core_are() {
        let mut routes = routes();
        assert_eq!(at(&routes, 0).as_deref(), Some("host:100"));
        // Node 2's core count is unknown, so the client must request it first.
        assert_eq!(at(&routes, 1), None);
        assert_eq!(routes.base_of(NodeId(2)), Some("host:200"));
        assert_eq!(at(&routes, 2).as_deref(), Some("host:100"));
        assert_eq!(at(&routes, 3), None);
        // Node 2's report about itself is applied, and node 1's earlier report is kept.
        assert!(routes.learn(&known(2, [0, 3])));
        assert_eq!(at(&routes, 1).as_deref(), Some("host:201"));
        assert_eq!(
            routes.route_to(NodeId(1), ShardId(1)).unwrap().address,
            "host:101"
        );
        routes.forget_ports(NodeId(2));
        assert_eq!(at(&routes, 1), None);
    }

    #[test]
    fn another_leader_and_another_port_are_remembered() {
        let mut routes = routes();
        assert!(routes.learn(&known(2, [0, 1])));
        let refusal = routes.heed(Some(NodeId(1)), ShardId(0), &error(Code::NotLeader, 2));
        assert_eq!(refusal.retry, Retry::Elsewhere);
        assert_eq!(at(&routes, 0).as_deref(), Some("host:200"));
        routes.heed(Some(NodeId(2)), ShardId(0), &error(Code::WrongCore, 207));
        assert_eq!(at(&routes, 0).as_deref(), Some("host:207"));
        // The port from the error applies only to that node and that shard.
        assert_eq!(at(&routes, 1).as_deref(), Some("host:200"));
    }

    #[test]
    fn a_code_of_a_later_version_is_final() {
        let mut routes = routes();
        let unknown = Error {
            code: 60_000,
            detail: 1,
            detail_two: 2,
        };
        let refusal = routes.heed(None, ShardId(0), &unknown);
        assert_eq!((refusal.code, refusal.retry), (None, Retry::Final));
    }

    #[test]
    fn another_cluster_is_not_learned() {
        let mut routes = routes();
        let mut other = known(1, [1, 1]);
        other.cluster = OriginId(8);
        assert!(!routes.learn(&other));
        assert_eq!(routes.log(ShardId(1)).origin, OriginId(9));
    }

    /// In a mesh, another node's metadata gives its core count but never redirects appends.
    #[test]
    fn a_mesh_is_seen_from_the_node_that_was_found_first() {
        let of = |node: u32, cores| MetadataOk {
            origin: OriginId(node),
            origins: vec![OriginId(1), OriginId(2)],
            leaders: vec![NodeId(node); 3],
            ..known(node, cores)
        };
        let mut routes = Routes::default();
        assert!(routes.learn(&of(2, [0, 2])));
        assert!(routes.learn(&of(1, [3, 0])));
        assert_eq!(routes.log(ShardId(1)).origin, OriginId(2));
        assert_eq!(at(&routes, 1).as_deref(), Some("host:201"));
        let other = routes.route_to(NodeId(1), ShardId(1)).unwrap();
        assert_eq!(other.address, "host:101");
    }
}
