//! Carries what `millrace replace` and `millrace resize` have changed into the topology.
//!
//! Each node compares the topology's entry of its own cluster with its member list. If a node has
//! moved, its reports carry a *correction*: the known topology, with the same version and the new
//! address. No node adopts a correction, because it is not newer. The primary's leader of shard 0
//! collects the corrections and commits them as an ordinary change.
//!
//! The leader hears reports only from listed addresses, so a copy of a cluster that runs elsewhere
//! changes nothing. A cluster that is listed under none of its own addresses sends no correction:
//! other clusters reach it through a proxy or NAT, whose addresses only the operator knows.

use crate::star::change::{self, is_address};
use millrace_wire::body::Report;
use millrace_wire::limits::TOPOLOGY_BYTES;
use millrace_wire::topology::{Node, Topology};
use millrace_wire::types::{NodeId, OriginId};

/// A node of this cluster, with the address at which the cluster's other nodes dial it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Neighbour {
    /// The node's id and address, as this node knows them.
    pub node: Node,
    /// Whether `millrace replace` has set the address.
    pub is_announced: bool,
}

/// `known` with the announced addresses of cluster `here`. None if no address changes.
pub(super) fn corrected(known: &Topology, here: OriginId, own: &[Neighbour]) -> Option<Topology> {
    let listed = &known.cluster(here)?.nodes;
    let is_listed = |it: &Neighbour| listed.contains(&it.node);
    let moved = own.iter().filter(|it| it.is_announced && !is_listed(it));
    if moved.clone().next().is_none() || !own.iter().any(is_listed) {
        return None;
    }
    with_addresses(known, moved.map(|it| (here, &it.node)))
}

/// `known` with the `cluster_nodes` of the cluster `here`. None if it has them already.
pub(super) fn resized(
    known: &Topology,
    here: OriginId,
    own: &[Neighbour],
    cluster_nodes: Option<&[NodeId]>,
) -> Option<Topology> {
    let (ids, before) = (cluster_nodes?, known.cluster(here)?.nodes.iter());
    let nodes = own.iter().map(|it| &it.node);
    let is_due = !before.map(|it| &it.id).eq(ids) && nodes.clone().map(|it| &it.id).eq(ids);
    is_due.then(|| change::with_nodes(known, here, nodes.cloned().collect()).ok())?
}

/// `known` with the corrections in the `reports` of other clusters. A node's new address counts
/// only if all other reporting nodes of its cluster name it, because a node that was down may still
/// have an older member list. The report of the moved node itself may come from its old machine.
pub(super) fn reported<'a>(
    known: &Topology,
    reports: impl Iterator<Item = &'a Report> + Clone,
) -> Option<Topology> {
    let named = |report: &'a Report, id: NodeId| {
        let correction = report.topology.as_ref()?;
        // A correction repeats the version that it corrects.
        if correction.version != known.version {
            return None;
        }
        let nodes = &correction.cluster(report.cluster)?.nodes;
        nodes.iter().find(|it| it.id == id)
    };
    let agreed = |cluster: OriginId, listed: &Node| {
        let others = reports.clone();
        let others = others.filter(|it| it.cluster == cluster && it.node != listed.id);
        let mut names = others.map(|it| named(it, listed.id));
        let first = names.next()?.filter(|it| *it != listed)?;
        names
            .all(|it| it == Some(first))
            .then_some((cluster, first))
    };
    let clusters = known.clusters.iter();
    let listed = clusters.flat_map(|it| it.nodes.iter().map(|node| (it.id, node)));
    with_addresses(known, listed.filter_map(|(id, node)| agreed(id, node)))
}

/// None if nothing moves, or if `star apply` would refuse the result.
fn with_addresses<'a>(
    known: &Topology,
    moved: impl Iterator<Item = (OriginId, &'a Node)>,
) -> Option<Topology> {
    let mut changed: Option<Topology> = None;
    for (cluster, node) in moved {
        let clusters = changed.as_ref().unwrap_or(known).clusters.iter();
        let mut listed = clusters.filter(|it| !it.removed).flat_map(|it| &it.nodes);
        if listed.any(|it| it.address == node.address) || !is_address(&node.address) {
            continue;
        }
        let clusters = &mut changed.get_or_insert_with(|| known.clone()).clusters;
        let entry = clusters.iter_mut().find(|it| it.id == cluster)?;
        *entry.nodes.iter_mut().find(|it| it.id == node.id)? = node.clone();
    }
    changed.filter(|it| it.encode().len() <= TOPOLOGY_BYTES)
}

#[cfg(test)]
mod tests {
    //! Tests of which new addresses a node reports, and which of them the primary believes.

    use super::*;
    use millrace_wire::topology::{Cluster, Version};
    use millrace_wire::types::{BlockNo, Epoch, Offset};

    const B: OriginId = OriginId(2);
    const LISTED: [&str; 3] = ["b1:1", "b2:1", "b3:1"];
    const MOVED: [&str; 3] = ["b1:1", "b2:1", "new:1"];

    fn nodes(addresses: &[&str]) -> Vec<Node> {
        let node = |(id, address): (u32, &&str)| Node {
            id: NodeId(id),
            address: (*address).to_owned(),
        };
        (1..).zip(addresses).map(node).collect()
    }

    fn star(secondary: [&str; 3]) -> Topology {
        let cluster = |id, addresses: &[&str]| Cluster {
            id: OriginId(id),
            nodes: nodes(addresses),
            ..Cluster::default()
        };
        Topology {
            version: Version(4),
            clusters: vec![cluster(1, &["a1:1"]), cluster(2, &secondary)],
            ..Topology::default()
        }
    }

    #[test]
    fn only_an_announced_address_of_a_directly_listed_cluster_is_corrected() {
        let correction = |listed, own: [&str; 3], is_announced| {
            let neighbour = |node| Neighbour { node, is_announced };
            let own: Vec<_> = nodes(&own).into_iter().map(neighbour).collect();
            corrected(&star(listed), B, &own)
        };
        assert_eq!(correction(LISTED, MOVED, true), Some(star(MOVED)));
        assert_eq!(correction(LISTED, MOVED, false), None);
        assert_eq!(correction(LISTED, LISTED, true), None);
        assert_eq!(correction(["nat:1", "nat:2", "nat:3"], MOVED, true), None);
        let long = format!("{}:1", "x".repeat(TOPOLOGY_BYTES));
        for bad in ["a1:1", "no port", &long] {
            assert_eq!(correction(LISTED, ["b1:1", "b2:1", bad], true), None);
        }
    }

    fn report(node: u32, topology: Option<Topology>) -> Report {
        Report {
            cluster: B,
            node: NodeId(node),
            reign: Version(0),
            leads: Epoch(0),
            member: false,
            sound: true,
            fed: true,
            level: true,
            log_start: BlockNo(0),
            start_offset: Offset(0),
            committed_end: BlockNo(0),
            committed_offset: Offset(0),
            bytes: 0,
            topology,
        }
    }

    #[test]
    fn the_other_nodes_of_a_cluster_must_agree_on_a_new_address() {
        let believed = |reports: &[Report]| reported(&star(LISTED), reports.iter());
        let (moved, names) = (Some(star(MOVED)), |node| report(node, Some(star(MOVED))));
        assert_eq!(believed(&[names(1)]), moved);
        assert_eq!(believed(&[names(1), names(2), report(3, None)]), moved);
        assert_eq!(believed(&[names(1), report(2, None)]), None);
        assert_eq!(believed(&[names(3)]), None);
        let mut old = star(MOVED);
        old.version = Version(3);
        assert_eq!(believed(&[report(1, Some(old))]), None);
        let mut foreign = star(LISTED);
        foreign.clusters[0].nodes = nodes(&["other:1"]);
        assert_eq!(believed(&[report(1, Some(foreign))]), None);
    }
}
