//! A node's part in resizing: it takes an operator's changes of the node list, and shows them.
//!
//! Only the leader of shard 0 changes the list (`wire/src/membership/layout.rs`). The change closes
//! its connections, and each new one compares the lists (`meeting.rs`). The logs move by themselves
//! (`replica/leader/moves.rs`). A wrong list can stall a log, but changes no majority.

use millrace_wire::topology::Topology;

use super::node::Node;

use crate::status_json as json;
use millrace_engine::membership;
use millrace_engine::shard::{LogStatus, Obstacle, Role};
use millrace_engine::star::NodeView;
use millrace_wire::limits::STAR_LOGS;
use millrace_wire::membership::layout::Change;
use millrace_wire::membership::list::MemberList;
use millrace_wire::membership::roster::{Group, Step};
use millrace_wire::types::NodeId;

/// Why this cluster cannot be resized, with the fix.
pub(crate) fn obstacle(node: &Node, logs: &[LogStatus]) -> Option<&'static str> {
    let config = &node.config;
    let newest = NodeView::of(logs.iter().map(|log| &log.star)).newest;
    let is_primary = newest.map_or(config.star.join.is_empty(), |it| {
        it.primary == config.cluster.id
    });
    Some(if node.members.is_shut_out() {
        "the cluster was recovered without this node; fix: ask a node of the recovered cluster"
    } else if config.cluster.is_fixed {
        "a mesh, or a set with cluster.election = false, keeps its nodes; fix: remove that \
         setting, or make a new cluster with `millrace backup` and `millrace restore`"
    } else if !is_primary {
        "only the primary of a star can be resized; fix: run `millrace star switch` to this \
         cluster first"
    } else if !config.admits_nodes() {
        "with access.file or tls.mode = \"require\", other nodes must prove who they are; fix: set \
         cluster.secret_file or tls.node_ca_file, and restart this node"
    } else {
        return None;
    })
}

/// Carries out an operator's change of the list. Writes to the disk.
pub(crate) fn change_list(node: &Node, change: &Change) -> Result<MemberList, String> {
    let logs = super::status::snapshot(node).shards;
    let (config, membership) = (&node.config, node.members.membership());
    if let Some(why) = obstacle(node, &logs) {
        return Err(why.to_owned());
    }
    if logs.first().is_none_or(|it| it.role != Role::Leader) {
        return Err("this node does not lead shard 0; fix: use `millrace resize`".to_owned());
    }
    let has_peers = node.members.nodes(config).len() > 1;
    if membership.is_lost() || membership.list.is_none() && has_peers {
        return Err("the nodes have never all met; fix: start them all".to_owned());
    }
    // A node is removed only when no roster names it, because a log cannot reach an unlisted node.
    let is_free = |log: &LogStatus| {
        log.roster.as_ref().is_some_and(|it| {
            let is_current = Some(it.stamp.epoch) == log.open_epoch && it.step == Step::Stable;
            is_current && !change.remove.iter().any(|node| it.voters.has(*node))
        })
    };
    let needed = logs
        .iter()
        .find(|log| !change.remove.is_empty() && !is_free(log));
    let grows = !change.remove.is_empty() && usize::from(node.pool.ordered()) > logs.len();
    if needed.is_some() || grows {
        let text =
            "a shard may still need a node that is to be removed; fix: use `millrace resize`";
        return Err(text.to_owned());
    }

    let list = membership::changed(&membership, change)?;
    if let Some(topology) = &logs[0].star.topology {
        let others = topology.clusters.iter();
        let others = others.filter(|it| !it.removed && it.id != config.cluster.id);
        let nodes = others.map(|it| it.nodes.len()).sum::<usize>() + list.members.len();
        check_room(node, Some(topology), nodes)?;
    }
    let known = &membership.list;
    node.members
        .learn(config, known, list.clone())
        .map_err(unwritable)?;
    if node.members.membership().list != list {
        return Err("the list has just changed; fix: try again".to_owned());
    }
    Ok(list)
}

pub(crate) fn unwritable(error: std::io::Error) -> String {
    format!("members.toml: {error}; fix: correct its owner or its disk")
}

/// Whether a log may be told to move to these nodes.
pub(crate) fn are_listed(node: &Node, target: &Group) -> bool {
    let list = &node.members.membership().list;
    list.has_layout() && target.nodes.iter().all(|it| list.of(*it).is_some())
}

/// The node's part of the status.
pub(super) fn status(node: &Node, logs: &[LogStatus]) -> json::Resize {
    let (cluster, membership) = (&node.config.cluster, node.members.membership());
    let layout = membership.list.layout.as_ref();
    let number = node.members.cluster_number(&node.config);
    json::Resize {
        version: layout.map(|it| it.version.0),
        changed_by: layout.map(|it| it.version.1.0),
        cluster_number: number.map(|it| format!("{it:016x}")),
        former_numbers: membership
            .recoveries
            .formers
            .iter()
            .map(|it| format!("{it:016x}"))
            .collect(),
        shut_out: membership.is_shut_out,
        disk: format!("{:016x}", membership.disk),
        address: node.config.node.public_address.clone(),
        restored_from: crate::runtime::process::resources::restored_from(),
        shared_settings: node.config.shared_settings(),
        segment_bytes: node.config.log.segment_bytes,
        copies: layout.map(|it| it.copies.into()),
        removed: layout
            .iter()
            .flat_map(|it| &it.removed)
            .map(|it| it.0)
            .collect(),
        waiting_disk: (cluster.join && layout.is_none() && !membership.is_lost())
            .then(|| format!("{:016x}", membership.disk)),
        needs_join: cluster.is_alone() && membership.list.members.len() > 1,
        has_secret: node.security.secrets().is_some(),
        refuses: obstacle(node, logs).unwrap_or_default().to_owned(),
    }
}

/// A log's part of the status.
pub(super) fn roster(log: &LogStatus) -> Option<json::Roster> {
    let roster = log.roster.as_ref()?;
    let ids = |nodes: &[NodeId]| nodes.iter().map(|it| it.0).collect();
    let waits_for = match log.obstacle {
        // Only a move waits for anything.
        _ if roster.step == Step::Stable => String::new(),
        None => String::new(),
        Some(Obstacle::Majority) => "waiting for a majority".to_owned(),
        Some(Obstacle::Silent(node)) => format!("node {node} does not answer"),
        Some(Obstacle::Copying(node)) => format!("copying to node {node}"),
        Some(Obstacle::NewMajority) => "most of the new voters are not ready".to_owned(),
        Some(Obstacle::Diverged(node)) => format!("node {node} holds other records"),
        Some(Obstacle::Handover) => "handing over to a new voter".to_owned(),
    };
    let from = match &roster.step {
        Step::Leaving(former) => former,
        _ => &roster.voters,
    };
    // The size of old blocks is not in memory, so this assumes blocks of equal size.
    let blocks = u128::from(log.log_end.0 - log.log_start.0).max(1);
    let learners = log.links.iter().filter(|it| !roster.voters.has(it.peer));
    let lacks = learners.map(|it| {
        log.log_end
            .0
            .saturating_sub(it.matched.max(log.log_start).0)
    });
    let bytes_left = u128::from(lacks.max().unwrap_or(0)) * u128::from(log.damage.bytes) / blocks;
    Some(json::Roster {
        epoch: roster.stamp.epoch.0,
        step: roster.step.name().to_owned(),
        from: ids(&from.nodes),
        to: ids(&roster.target().nodes),
        preferred: roster.target().leader.0,
        waits_for,
        silent: match log.obstacle {
            Some(Obstacle::Silent(node)) if roster.step != Step::Stable => Some(node.0),
            _ => None,
        },
        bytes_left: bytes_left as u64,
    })
}

/// Refuses to grow a star to more `nodes` than a core has connections for.
pub(crate) fn check_room(
    node: &Node,
    known: Option<&Topology>,
    nodes: usize,
) -> Result<(), String> {
    let clusters = known.iter().flat_map(|it| &it.clusters);
    let before = clusters.filter(|it| !it.removed).map(|it| it.nodes.len());
    let before: usize = before.sum();
    let logs = usize::from(node.config.cluster.log_count()).div_ceil(node.config.cores.count);
    let count = node.config.cluster.log_count().max(node.pool.ordered());
    if nodes > before && usize::from(count) > STAR_LOGS {
        return Err(format!(
            "a star has at most 1,024 shards, and this cluster has made {count}; fix: use backups \
             instead, or copy its streams into a new cluster"
        ));
    }
    // Each log dials every other node and is dialed by it. Half of the files stay for clients.
    let needed = 2 * nodes.saturating_sub(1) * logs;
    let room = node.connections().files / 2;
    if nodes > before && needed > room {
        return Err(format!(
            "a star of {nodes} nodes needs {needed} connections on one core, which has room for \
             {room}; fix: raise the limit of open files, or use fewer nodes"
        ));
    }
    Ok(())
}
