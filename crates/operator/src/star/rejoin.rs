//! Finds the primary with which `millrace star rejoin` compares the logs of a stopped node.

use super::watch::{GRACE, PATIENCE, Watch};
use crate::{Failure, World};
use millrace_node::config::Config;
use millrace_wire::code::Code;
use millrace_wire::topology::{Cluster, Topology};

/// Checks that the addresses belong to the current primary of this node's star.
pub fn find_primary(
    world: &mut dyn World,
    addresses: &[String],
    config: &Config,
    known: &Topology,
) -> Result<Watch, Failure> {
    let mut watch = Watch::star(world, addresses)?;
    watch.find_topology(world)??;
    // Another cluster may know of a later promotion.
    watch.wait(world, GRACE, Watch::is_complete)?;
    let (named, topology) = (watch.first(), watch.topology()?);
    let (version, primary) = (topology.version, topology.primary);
    // Two stars may use the same ids, but not the same addresses. Some nodes may have moved.
    let is_related = |it: &Cluster| {
        known
            .cluster(it.id)
            .is_some_and(|old| old.nodes.iter().any(|node| it.nodes.contains(node)))
    };
    let is_same_star = named.fixed_settings() == (config.cluster.origin.0, config.cluster.shards)
        && (known.clusters.is_empty() || topology.clusters.iter().any(is_related));
    let known = known.version;
    let is_named = |it: &String| watch.at(it).is_ok_and(|it| it.cluster == primary);
    let why = if !is_same_star {
        "it belongs to another star".to_owned()
    } else if named.setting(|it| it.star_fingerprint) != config.star_fingerprint() {
        return Err(Failure::new(Code::WrongStar.explain([0; 2])));
    } else if !addresses.iter().any(is_named) {
        format!("the primary is cluster {primary}")
    } else if version < known {
        format!("its topology is {version}, and this node already has {known}")
    } else if topology.cluster(config.cluster.id).is_none() {
        format!("its star does not list cluster {}", config.cluster.id)
    } else {
        // A log without a leader must not hold up the others.
        _ = watch.find_leaders(world, PATIENCE)?;
        return Ok(watch);
    };
    Err(Failure::new(format!(
        "cluster {} is not the primary of this node: {why}; fix: name a node of the current \
         primary, which `millrace star show` lists",
        named.cluster
    )))
}
