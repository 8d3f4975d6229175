//! `millrace star add`: adds a running cluster as a secondary, without a file.
//!
//! It makes the plan of the star as it is, with that cluster, and gives it to `apply.rs`.

use super::{apply, decode};
use crate::{Failure, World, newest, stage};
use millrace_engine::star::change::{Plan, Planned};
use millrace_node::status_json::Status;
use millrace_wire::topology::Node;
use millrace_wire::types::{NodeId, OriginId};

/// Adds the cluster of the node at `site` to the star of `seeds`. Changes nothing without `yes`.
pub fn add(
    world: &mut dyn World,
    seeds: &[String],
    site: &str,
    from_now: bool,
    yes: bool,
) -> Result<(), Failure> {
    let new = planned(
        &stage::patiently(world, |it| it.node(site))?.status,
        from_now,
    );
    let cluster = stage::once(world, |it| it.whole_cluster(seeds))?;
    let known = cluster
        .answering()
        .filter_map(|(_, it)| decode(&it.star.as_ref()?.encoded));
    let (primary, mut clusters) = match known.max_by_key(|it| it.version) {
        None => (
            OriginId(newest(&cluster).cluster),
            vec![planned(newest(&cluster), false)],
        ),
        Some(star) => {
            let listed = star.clusters.iter().filter(|it| !it.removed);
            let listed = listed.map(|it| Planned {
                id: it.id,
                shards: 0,
                from_now: it.from_now,
                nodes: it.nodes.clone(),
            });
            (star.primary, listed.collect())
        }
    };
    match clusters.iter().find(|it| it.id == new.id) {
        None => clusters.push(new),
        Some(same) if same.nodes == new.nodes && new.id != primary => {}
        Some(_) => {
            return Err(Failure::new(format!(
                "nothing was changed: {} has the cluster id {}, which is in use; fix: run this at \
                 the primary, for a site that `millrace init --mirror-of` has made since the last \
                 `star add`",
                site, new.id
            )));
        }
    }
    let edges = clusters
        .iter()
        .filter(|it| it.id != primary)
        .map(|it| (primary, it.id))
        .collect();
    apply(world, Plan { clusters, edges }, yes)
}

fn planned(member: &Status, from_now: bool) -> Planned {
    let nodes = member.members.iter().map(|it| Node {
        id: NodeId(it.node),
        address: it.address.clone(),
    });
    Planned {
        id: OriginId(member.cluster),
        shards: 0,
        from_now,
        nodes: nodes.collect(),
    }
}
