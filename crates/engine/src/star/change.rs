//! An operator's changes to a topology, and the reasons to refuse them.
//!
//! [`next`] is pure. The command line calls it to show what an order would do, and the node calls
//! it again to carry the order out.

use core::fmt;
use millrace_wire::limits::{MAX_CLUSTERS, MAX_NODES, TOPOLOGY_BYTES};
use millrace_wire::topology::{Cluster, Node, Topology};
use millrace_wire::types::{NodeId, OriginId};
use std::collections::BTreeSet;

/// What an operator asks for.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Order {
    /// Adds and removes secondaries, and changes addresses, so that the star matches the plan.
    Apply(Plan),
    /// Hands the primary role to this secondary.
    Switch(OriginId),
    /// Makes the cluster that gets the order the primary, without asking the old primary.
    Force,
}

/// The star that an operator wants.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Plan {
    /// All clusters, including the primary.
    pub clusters: Vec<Planned>,
    /// Pairs of a source and a cluster that mirrors it.
    pub edges: Vec<(OriginId, OriginId)>,
}

/// A cluster in a [`Plan`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Planned {
    /// The setting `cluster.id` of the cluster's nodes.
    pub id: OriginId,
    /// The setting `cluster.shards`, which all clusters of a star must share.
    pub shards: u16,
    /// Whether it skips the records written before it is added.
    pub from_now: bool,
    /// The nodes, with the addresses at which other clusters reach them.
    pub nodes: Vec<Node>,
}

/// Why an order is refused. `Display` gives the cause and the fix.
#[derive(Clone, Debug, PartialEq, Eq)]
#[allow(missing_docs)]
pub enum OrderError {
    BadId(OriginId),
    BadNodes(OriginId),
    BadAddress(String),
    UnequalShards(OriginId),
    UnknownCluster(OriginId),
    SelfEdge(OriginId),
    DoubledEdge(OriginId, OriginId),
    NoCentre,
    TwoCentres(OriginId, OriginId),
    Relay(OriginId),
    Unconnected(OriginId),
    OtherCentre(OriginId),
    ChangedCluster(OriginId),
    TooLarge,
    Unchanged,
    NoStar,
    LostStar,
    Mesh,
    NotPrimary(OriginId),
    NotLeader,
    Busy,
    PrimaryAnswers(OriginId),
    Behind(OriginId),
    NoEpochs,
}

impl fmt::Display for OrderError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}; fix: {}", self.cause(), self.fix())
    }
}

impl OrderError {
    fn cause(&self) -> String {
        use OrderError::*;
        match self {
            BadId(id) => format!("cluster id {id} is 0 or listed twice"),
            BadNodes(id) => format!("the node list of cluster {id} is invalid"),
            BadAddress(text) => format!("address {text:?} is malformed or listed twice"),
            UnequalShards(id) => format!("cluster {id} and the primary differ in shard count"),
            UnknownCluster(id) => format!("cluster {id} is not part of the star"),
            SelfEdge(id) => format!("cluster {id} mirrors itself"),
            DoubledEdge(from, to) => format!("the edge from {from} to {to} is listed twice"),
            NoCentre => "the star has no centre: no cluster is only a source".into(),
            TwoCentres(one, two) => format!("clusters {one} and {two} are both centres"),
            Relay(id) => format!("cluster {id} is both a secondary and a source"),
            Unconnected(id) => format!("no edge leads to cluster {id}"),
            OtherCentre(id) => format!("the current primary is cluster {id}, not the one named"),
            ChangedCluster(id) => format!("the node ids or `from` of cluster {id} have changed"),
            TooLarge => format!("the star exceeds {MAX_CLUSTERS} clusters or {TOPOLOGY_BYTES} B"),
            Unchanged => "the star is already as requested".into(),
            NoStar => "this cluster is not part of a star".into(),
            LostStar => "the primary has lost its disks and started new logs".into(),
            Mesh => "a mesh cannot be part of a star".into(),
            NotPrimary(id) => format!("the primary is cluster {id}, not this cluster"),
            NotLeader => "this node does not lead shard 0".into(),
            Busy => "Busy: another change or the node's start is under way".into(),
            PrimaryAnswers(id) => format!("the primary, cluster {id}, is still working"),
            Behind(id) => format!("no node of cluster {id} keeps up with the leader of shard 0"),
            NoEpochs => "the logs have no epoch numbers left for another switch".into(),
        }
    }

    fn fix(&self) -> &'static str {
        use OrderError::*;
        match self {
            BadId(_) => "list each cluster once, with its cluster.id",
            BadNodes(_) => "list each of its nodes once, with its id",
            BadAddress(_) => "give each node its own host:port",
            UnequalShards(_) => "create the secondary with the primary's cluster.shards",
            UnknownCluster(_) => "name a listed cluster, or add it first",
            SelfEdge(_) | DoubledEdge(..) | NoCentre | TwoCentres(..) | Relay(_)
            | Unconnected(_) => "give each secondary exactly one edge, from the primary",
            OtherCentre(_) => "name it as `primary`; only `millrace star switch` changes it",
            ChangedCluster(_) => {
                "start from the file that `millrace star show --toml` prints; `millrace resize` \
                 adds and removes nodes"
            }
            TooLarge => "use shorter host names, or reuse the id of a removed cluster",
            Unchanged => "none is needed",
            NoStar => {
                "on the primary, run `millrace star add HOST:PORT --yes` with a node of the new \
                 site, or `millrace star apply FILE`"
            }
            LostStar => {
                "keep the secondaries' data; stop the primary, run `millrace star promote --force` \
                 on a secondary, then start the old primary with star.origin, star.join and new \
                 data directories"
            }
            Mesh => "use a cluster with cluster.kind = \"set\"",
            NotPrimary(_) => "send the order to the primary",
            NotLeader => "send the order to the leader of shard 0",
            Busy | Behind(_) => "watch `millrace star show`, then retry",
            PrimaryAnswers(_) => "use `millrace star switch`, or stop the primary first",
            NoEpochs => "keep this primary",
        }
    }
}

/// The topology after cluster `here` has carried out `order`. Its block numbers and epoch differ
/// for each log, and are set later by `Topology::placed`.
pub fn next(
    current: Option<&Topology>,
    here: OriginId,
    order: &Order,
) -> Result<Topology, OrderError> {
    let mut next = match (current, order) {
        (Some(current), _) => current.clone(),
        (None, Order::Apply(_)) => Topology {
            primary: here,
            ..Topology::default()
        },
        (None, _) => return Err(OrderError::NoStar),
    };
    match order {
        Order::Force => {
            let own = next.cluster(here).ok_or(OrderError::NoStar)?.clone();
            if own.removed {
                // A removed cluster starts a new star that lists only itself. If it listed the
                // other clusters, a node that missed the removal would adopt this topology, and the
                // old star's primary would stop accepting appends.
                next.clusters = vec![Cluster {
                    removed: false,
                    ..own.clone()
                }];
            }
            next.version = next.version.forced(own.slot);
            (next.primary, next.reign) = (here, next.version);
        }
        Order::Switch(to) if *to == next.primary => return Err(OrderError::Unchanged),
        _ if next.primary != here => return Err(OrderError::NotPrimary(next.primary)),
        Order::Switch(to) => {
            if next.cluster(*to).is_none_or(|cluster| cluster.removed) {
                return Err(OrderError::UnknownCluster(*to));
            }
            next.version = next.version.next();
            (next.primary, next.reign) = (*to, next.version);
        }
        Order::Apply(plan) => {
            apply(&mut next, plan)?;
            if current == Some(&next) {
                return Err(OrderError::Unchanged);
            }
            next.version = next.version.next();
        }
    }
    Ok(next)
}

fn apply(topology: &mut Topology, plan: &Plan) -> Result<(), OrderError> {
    if plan.centre()? != topology.primary {
        return Err(OrderError::OtherCentre(topology.primary));
    }
    let mut planned = plan.clusters.clone();
    // The star's first primary gets slot 0. A slot is bits 16 to 19 of a cluster's epochs, and
    // those bits are already 0 in the epochs from before the star.
    planned.sort_by_key(|cluster| cluster.id != topology.primary);
    for Planned {
        id,
        from_now,
        mut nodes,
        ..
    } in planned
    {
        nodes.sort_by_key(|node| node.id);
        let slot = topology.clusters.last().map_or(0, |last| last.slot + 1);
        match topology.clusters.iter_mut().find(|it| it.id == id) {
            Some(old) if old.removed => {
                (old.removed, old.from_now, old.nodes) = (false, from_now, nodes);
            }
            Some(old) if old.from_now == from_now && ids(&old.nodes).eq(ids(&nodes)) => {
                old.nodes = nodes;
            }
            Some(_) => return Err(OrderError::ChangedCluster(id)),
            None => topology.clusters.push(Cluster {
                id,
                slot,
                from_now,
                nodes,
                ..Cluster::default()
            }),
        }
    }
    for cluster in &mut topology.clusters {
        cluster.removed = plan.clusters.iter().all(|it| it.id != cluster.id);
    }
    let lacks_slot = |it: &Cluster| usize::from(it.slot) >= MAX_CLUSTERS;
    if topology.clusters.iter().any(lacks_slot) || topology.encode().len() > TOPOLOGY_BYTES {
        return Err(OrderError::TooLarge);
    }
    Ok(())
}

/// The topology once cluster `here` is resized to `nodes`. Those that stay keep their addresses.
pub fn with_nodes(
    known: &Topology,
    here: OriginId,
    mut nodes: Vec<Node>,
) -> Result<Topology, OrderError> {
    let mut next = known.clone();
    let own = next.clusters.iter_mut().find(|it| it.id == here);
    let own = own.ok_or(OrderError::UnknownCluster(here))?;
    for node in &mut nodes {
        if let Some(listed) = own.nodes.iter().find(|it| it.id == node.id) {
            node.clone_from(listed);
        }
    }
    nodes.sort_by_key(|node| node.id);
    own.nodes = nodes;
    let planned = |it: &Cluster| Planned {
        id: it.id,
        shards: 0,
        from_now: it.from_now,
        nodes: it.nodes.clone(),
    };
    let clusters = next.clusters.iter().filter(|it| !it.removed);
    let plan = Plan {
        clusters: clusters.map(planned).collect(),
        edges: Vec::new(),
    };
    plan.check_clusters()?;
    let fits = next.encode().len() <= TOPOLOGY_BYTES;
    fits.then_some(next).ok_or(OrderError::TooLarge)
}

fn ids(nodes: &[Node]) -> impl Iterator<Item = NodeId> {
    nodes.iter().map(|node| node.id)
}

impl Plan {
    /// Checks that the plan is a star, and returns its centre: the primary.
    pub fn centre(&self) -> Result<OriginId, OrderError> {
        let ids = self.check_clusters()?;
        let mut edges = BTreeSet::new();
        for &(from, to) in &self.edges {
            if let Some(id) = [from, to].into_iter().find(|id| !ids.contains(id)) {
                return Err(OrderError::UnknownCluster(id));
            }
            if from == to {
                return Err(OrderError::SelfEdge(from));
            }
            if !edges.insert((from, to)) {
                return Err(OrderError::DoubledEdge(from, to));
            }
        }
        let feeds = |id| edges.iter().any(|(from, _)| *from == id);
        let is_fed = |id| edges.iter().any(|(_, to)| *to == id);
        let is_centre = |it: &&Planned| ids.len() == 1 || feeds(it.id) && !is_fed(it.id);
        let mut centres = self.clusters.iter().filter(is_centre);
        let centre = centres.next().ok_or(OrderError::NoCentre)?;
        if let Some(second) = centres.next() {
            return Err(OrderError::TwoCentres(centre.id, second.id));
        }
        for cluster in self.clusters.iter().filter(|it| it.id != centre.id) {
            if feeds(cluster.id) {
                return Err(OrderError::Relay(cluster.id));
            }
            if !is_fed(cluster.id) {
                return Err(OrderError::Unconnected(cluster.id));
            }
            if cluster.shards != centre.shards {
                return Err(OrderError::UnequalShards(cluster.id));
            }
        }
        Ok(centre.id)
    }

    fn check_clusters(&self) -> Result<BTreeSet<OriginId>, OrderError> {
        if self.clusters.len() > MAX_CLUSTERS {
            return Err(OrderError::TooLarge);
        }
        let (mut ids, mut addresses) = (BTreeSet::new(), BTreeSet::new());
        for Planned { id, nodes, .. } in &self.clusters {
            if id.0 == 0 || !ids.insert(*id) {
                return Err(OrderError::BadId(*id));
            }
            let distinct: BTreeSet<u32> = nodes.iter().map(|node| node.id.0).collect();
            let counted = (1..=MAX_NODES).contains(&nodes.len());
            if !counted || distinct.len() < nodes.len() || distinct.contains(&0) {
                return Err(OrderError::BadNodes(*id));
            }
            for Node { address, .. } in nodes {
                if address.len() > TOPOLOGY_BYTES {
                    return Err(OrderError::TooLarge);
                }
                if !is_address(address) || !addresses.insert(address) {
                    return Err(OrderError::BadAddress(address.clone()));
                }
            }
        }
        Ok(ids)
    }
}

pub(super) fn is_address(text: &str) -> bool {
    let allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"-_.:[]%".contains(&byte);
    let (host, port) = text.rsplit_once(':').unwrap_or_default();
    !host.is_empty() && text.bytes().all(allowed) && port.parse::<u16>().is_ok_and(|port| port > 0)
}

#[cfg(test)]
mod tests {
    //! Tests of the validator and of each kind of change.

    use super::OrderError::*;
    use super::*;
    use millrace_wire::topology::Version;

    const A: OriginId = OriginId(1);
    const B: OriginId = OriginId(2);
    const C: OriginId = OriginId(3);
    const D: OriginId = OriginId(4);

    fn plan(ids: &[OriginId], edges: &[(OriginId, OriginId)]) -> Plan {
        let cluster = |id: &OriginId| Planned {
            id: *id,
            shards: 3,
            from_now: false,
            nodes: vec![Node {
                id: NodeId(1),
                address: format!("site-{id}:7200"),
            }],
        };
        Plan {
            clusters: ids.iter().map(cluster).collect(),
            edges: edges.to_vec(),
        }
    }

    /// A star around the first cluster.
    fn star(ids: &[OriginId]) -> Plan {
        let edges: Vec<_> = ids[1..].iter().map(|id| (ids[0], *id)).collect();
        plan(ids, &edges)
    }

    fn applied(current: Option<&Topology>, ids: &[OriginId]) -> Result<Topology, OrderError> {
        next(current, ids[0], &Order::Apply(star(ids)))
    }

    #[test]
    fn every_shape_but_a_star_is_refused_with_its_reason() {
        let shapes: [(&str, &[_], _); 11] = [
            ("star", &[(B, A), (B, C), (B, D)], Ok(B)),
            ("chain", &[(A, B), (B, C), (C, D)], Err(Relay(B))),
            ("ring", &[(A, B), (B, C), (C, D), (D, A)], Err(NoCentre)),
            ("tree", &[(A, B), (A, C), (C, D)], Err(Relay(C))),
            (
                "mesh",
                &[(A, B), (B, A), (A, C), (C, A), (B, C), (C, B)],
                Err(NoCentre),
            ),
            ("no edges", &[], Err(NoCentre)),
            ("two centres", &[(A, B), (C, D)], Err(TwoCentres(A, C))),
            ("island", &[(A, B), (A, C)], Err(Unconnected(D))),
            ("doubled", &[(A, B), (A, B)], Err(DoubledEdge(A, B))),
            ("self", &[(A, A)], Err(SelfEdge(A))),
            (
                "unknown",
                &[(A, OriginId(9))],
                Err(UnknownCluster(OriginId(9))),
            ),
        ];
        for (what, edges, wanted) in shapes {
            assert_eq!(plan(&[A, B, C, D], edges).centre(), wanted, "{what}");
        }
        assert_eq!(star(&[A]).centre(), Ok(A));
        assert_eq!(Plan::default().centre(), Err(NoCentre));
    }

    #[test]
    fn invalid_and_changed_clusters_are_refused() {
        let current = applied(None, &[A, B]).expect("a star");
        let refusal = |edit: &dyn Fn(&mut Planned)| {
            let mut plan = star(&[A, B]);
            edit(&mut plan.clusters[1]);
            next(Some(&current), A, &Order::Apply(plan)).expect_err("refused")
        };
        assert_eq!(refusal(&|_| {}), Unchanged);
        assert_eq!(refusal(&|it| it.id = A), BadId(A));
        assert_eq!(refusal(&|it| it.id.0 = 0), BadId(OriginId(0)));
        assert_eq!(refusal(&|it| it.nodes.clear()), BadNodes(B));
        assert_eq!(refusal(&|it| it.shards = 4), UnequalShards(B));
        assert_eq!(refusal(&|it| it.from_now = true), ChangedCluster(B));
        let moved = |address: &str| refusal(&|it| it.nodes[0].address = address.to_owned());
        assert_eq!(refusal(&|it| it.nodes[0].id.0 = 2), ChangedCluster(B));
        assert_eq!(moved(&"x".repeat(70_000)), TooLarge);
        for address in ["site-1:7200", "host", ":1", "a b:1", "host:0", "<b>:1"] {
            assert_eq!(moved(address), BadAddress(address.to_owned()));
        }
        let reversed = Order::Apply(star(&[B, A]));
        assert_eq!(next(Some(&current), A, &reversed), Err(OtherCentre(A)));
    }

    #[test]
    fn a_plan_changes_the_addresses_of_primary_and_secondaries() {
        let (current, mut plan) = (applied(None, &[A, B]).expect("a star"), star(&[A, B]));
        let mut wanted = current.clone();
        for (planned, cluster) in plan.clusters.iter_mut().zip(&mut wanted.clusters) {
            planned.nodes[0].address = format!("new-{}:1", planned.id);
            cluster.nodes = planned.nodes.clone();
        }
        wanted.version = Version(2);
        assert_eq!(next(Some(&current), A, &Order::Apply(plan)), Ok(wanted));
    }

    #[test]
    fn a_cluster_keeps_its_slot_for_life() {
        let all: Vec<_> = (1..=16).map(OriginId).collect();
        let full = applied(None, &all).expect("sixteen clusters");
        let alone = applied(Some(&full), &[A]).expect("a removal");
        assert_eq!(applied(Some(&alone), &[A, OriginId(17)]), Err(TooLarge));
        let back = applied(Some(&alone), &[A, D]).expect("an old id");
        assert_eq!(
            (back.cluster(D), back.version),
            (full.cluster(D), Version(3))
        );
    }

    #[test]
    fn only_the_primary_switches_and_a_repeat_changes_nothing() {
        let first = applied(None, &[A, B]).expect("a star");
        assert_eq!(next(Some(&first), B, &Order::Switch(B)), Err(NotPrimary(A)));
        assert_eq!(
            next(Some(&first), A, &Order::Switch(C)),
            Err(UnknownCluster(C))
        );
        let second = next(Some(&first), A, &Order::Switch(B)).expect("a switch");
        assert_eq!((second.primary, second.reign), (B, Version(2)));
        assert_eq!(next(Some(&second), A, &Order::Switch(B)), Err(Unchanged));
    }

    #[test]
    fn a_removed_cluster_is_promoted_alone() {
        assert_eq!(next(None, B, &Order::Force), Err(NoStar));
        let first = applied(None, &[A, B, C]).expect("a star");
        let second = applied(Some(&first), &[A, B]).expect("a removal");
        for (here, wanted) in [(B, &[A, B][..]), (C, &[C])] {
            let forced = next(Some(&second), here, &Order::Force).expect("a promotion");
            let listed = forced.clusters.iter().filter(|it| !it.removed);
            assert_eq!(listed.map(|it| it.id).collect::<Vec<_>>(), wanted);
            assert!(forced.primary == here && forced.reign.is_forced());
        }
    }
}
