//! `millrace star add`: adds a running cluster as a secondary, without a file.
//!
//! It makes the plan of the star as it is, with that cluster, and gives it to `apply.rs`.

use super::{apply, decode};
use crate::cli::nodes::{Nodes, status};
use crate::cli::resize::{newest, patiently, whole_cluster};
use crate::cli::{Failure, node_address};
use clap::Args;
use millrace::star::change::{Plan, Planned};
use millrace::status_json::Status;
use millrace::types::{NodeId, OriginId};
use millrace::wire::topology::Node;

#[derive(Args, Debug)]
pub(super) struct Arguments {
    /// Any node of the site that `millrace init --mirror-of` has made.
    #[arg(value_name = "HOST:PORT", value_parser = node_address)]
    site: String,
    #[command(flatten)]
    nodes: Nodes,
    /// Skip the records that were written so far.
    #[arg(long)]
    from_now: bool,
    /// Make the change. Without this flag nothing is changed.
    #[arg(long)]
    yes: bool,
}

pub(super) fn run(arguments: &Arguments) -> Result<(), Failure> {
    let new = patiently(|| status(&arguments.site)).map_err(Failure::Failed)?;
    let new = planned(&new, arguments.from_now);
    let cluster = whole_cluster(&arguments.nodes.addresses)?;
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
            return Err(Failure::Failed(format!(
                "nothing was changed: {} has the cluster id {}, which is in use; fix: run this at \
                 the primary, for a site that `millrace init --mirror-of` has made since the last \
                 `star add`",
                arguments.site, new.id
            )));
        }
    }
    let edges = clusters
        .iter()
        .filter(|it| it.id != primary)
        .map(|it| (primary, it.id))
        .collect();
    apply::carry_out(Plan { clusters, edges }, arguments.yes)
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
