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

/// `known` with the `cluster_nodes` of the resized cluster `here`. None if it has them already.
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
#[path = "addresses_tests.rs"]
mod tests;
