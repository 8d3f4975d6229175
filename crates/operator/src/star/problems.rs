//! Asks every node of a star, and collects the problems of its clusters.
//!
//! `star show` prints all of them and exits with 1. `status` prints those of the other clusters as
//! warnings. The node's `status/problems/star.rs` has the checks.

use super::watch::{GRACE, Watch};
use crate::{Ended, Failure, World};
use millrace_node::status::problems::cluster::other_tokens;
use millrace_node::status::problems::{Problem, StarNode, star};
use millrace_wire::topology::Cluster;
use millrace_wire::types::OriginId;
use std::collections::BTreeSet;

/// Asks every node of the star of these nodes.
pub fn ask_all(world: &mut dyn World, addresses: &[String]) -> Result<Watch, Failure> {
    let mut watch = Watch::star(world, addresses)?;
    watch.find_topology(world)??;
    watch.wait(world, 2 * GRACE, Watch::is_complete)?;
    Ok(watch)
}

/// The clusters of the star, and the cluster that was asked even if it is removed.
pub fn clusters(watch: &Watch) -> impl Iterator<Item = &Cluster> {
    let all = watch.topology().into_iter().flat_map(|it| &it.clusters);
    all.filter(|it| !it.removed || it.id == watch.first().cluster)
}

/// A node of another cluster that answers and lacks one of these capabilities, with that one.
pub(crate) fn other_node_without(
    world: &mut dyn World,
    capabilities: &BTreeSet<String>,
    addresses: &[String],
) -> Result<Option<(StarNode, String)>, Ended> {
    let Ok(watch) = Ended::sift(ask_all(world, addresses))? else {
        return Ok(None);
    };
    let mut others = watch.all().filter(|it| it.cluster != watch.first().cluster);
    Ok(others.find_map(|it| {
        let lacks = capabilities
            .iter()
            .find(|name| !it.status.capabilities.contains(name))?;
        let (cluster, node) = (it.cluster.0, it.node.0);
        Some((StarNode { cluster, node }, lacks.clone()))
    }))
}

/// The problems of all clusters but the one of these nodes.
pub fn of_other_clusters(
    world: &mut dyn World,
    addresses: &[String],
) -> Result<Vec<String>, Ended> {
    match Ended::sift(ask_all(world, addresses))? {
        Ok(watch) => {
            let is_other = |cluster| cluster != watch.first().cluster;
            let mut found = of(&watch, is_other);
            for seen in watch.all().filter(|it| is_other(it.cluster)) {
                let node = StarNode {
                    cluster: seen.cluster.0,
                    node: seen.node.0,
                };
                found.extend(
                    other_tokens(&watch.first().status, &seen.status).map(|it| it.to_string()),
                );
                found.extend(
                    star::warnings_on_logs(node, &seen.status)
                        .iter()
                        .map(Problem::to_string),
                );
            }
            Ok(found)
        }
        Err(why) => Ok(vec![why.text]),
    }
}

/// The problems of the chosen clusters, one line each.
pub fn of(watch: &Watch, is_chosen: impl Fn(OriginId) -> bool) -> Vec<String> {
    let mut found = Vec::new();
    for cluster in clusters(watch).filter(|it| is_chosen(it.id)) {
        // A node that refuses this command may be the leader.
        let mut may_hide_leader = false;
        for listed in &cluster.nodes {
            let node = StarNode {
                cluster: cluster.id.0,
                node: listed.id.0,
            };
            if let Some(seen) = watch.nodes(cluster.id).find(|it| it.node == listed.id) {
                if let Err(why) = seen.check_limits(watch.first()) {
                    let node = node.node;
                    found.push(Problem::NodeWarns { node, why });
                }
                found.extend(star::of_node(node, &seen.status, watch.shards()));
            } else {
                let error = watch.absence(&listed.address);
                may_hide_leader |= error.is_refusal;
                found.push(star::of_absent_node(node, error));
            }
        }
        if cluster.id == watch.primary() && !may_hide_leader {
            let unled = watch.shards().find(|it| watch.leader(*it).is_none());
            found.extend(unled.map(|shard| watch.leaderless(shard)));
        }
    }
    found.iter().map(Problem::to_string).collect()
}
