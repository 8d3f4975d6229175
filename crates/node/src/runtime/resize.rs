//! A node's part in resizing: it follows the node list, and takes an operator's changes of it.
//!
//! Only the leader of shard 0 changes the list (`wire/src/node_list.rs`). The change closes its
//! connections, and each new one compares the lists (`meeting.rs`). The logs move by themselves
//! (`replica/leader/moves.rs`). A wrong list can stall a log, but changes no majority.

use super::driver::Core;
use super::node::Node;
use super::{dial, metadata, retention};
use crate::config::{Config, ConfigError};
use crate::datadir::identity;
use crate::reactor::tasks::spawn;
use crate::status_json as json;
use millrace_engine::membership;
use millrace_engine::shard::{Event, LogStatus, Obstacle, Role};
use millrace_engine::star::NodeView;
use millrace_wire::capability::{Capabilities, Capability};
use millrace_wire::disks::Membership;
use millrace_wire::node_facts::TrimLimits;
use millrace_wire::node_list::Change;
use millrace_wire::roster::{Group, Step};
use millrace_wire::types::NodeId;
use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::rc::Rc;

/// What one core has done about the list.
#[derive(Debug, Default)]
pub(super) struct Followed {
    /// The list's change count, when the core last looked.
    changes: Cell<Option<u64>>,
    /// The nodes that have a task that dials them.
    dialed: RefCell<BTreeSet<NodeId>>,
    /// The limits by which the logs trim.
    trims: Cell<Option<TrimLimits>>,
}

/// Tells the logs and the clients of a changed list, and dials its new nodes.
pub(super) fn follow_list(core: &Rc<Core>) {
    let (config, members) = (&core.node.config, &core.node.members);
    retention::follow(core, &core.followed.trims);
    let changes = Some(members.changes());
    if core.followed.changes.replace(changes) == changes {
        return;
    }
    if let Some(listed) = members.listed(config) {
        if listed.nodes().is_empty() && config.cluster.join && core.index == 0 {
            tracing::info!(
                "waiting until the cluster lists this node: see `millrace node add`. If all disks \
                 of the cluster are lost, see `millrace restore --from BACKUP --new-cluster`"
            );
        }
        core.deliver_to_all(|| Event::ClusterNodes(listed.clone()));
    }
    metadata::announce(core);
    for node in members.known(config) {
        if node == config.node.id || !core.followed.dialed.borrow_mut().insert(node) {
            continue;
        }
        // Only the node with the lower id dials, so two cores share one control connection. With
        // two, each side could pick a different one as current and miss the other's heartbeats.
        if node > config.node.id {
            spawn(dial::control(core.clone(), node, 0, Rc::default()));
        } else if core.index == 0 {
            spawn(dial::compare_lists(core.clone(), node));
        }
    }
}

/// Refuses settings that do not fit whether the cluster is resized.
pub fn check_settings(config: &Config, finalized: Capabilities) -> Result<(), ConfigError> {
    let directory = config.node.data_dir.display();
    let standing = identity::standing(config).ok();
    let is_resized = standing
        .as_ref()
        .is_some_and(|it| it.membership.is_resized());
    if is_resized && config.cluster.is_fixed {
        let rule = format!("{directory} belongs to a resized cluster, which holds elections");
        return Err(ConfigError::new(
            "cluster.election",
            false,
            rule,
            "remove it",
        ));
    }
    let shape = standing
        .as_ref()
        .and_then(|it| it.membership.shape.as_ref());
    let first = config.first_shape();
    if let (Some(bucket), Some(shape)) = (&config.bucket, shape.or(first.as_ref()))
        && usize::from(shape.copies) < shape.places.len()
        && !config.node.data_dir.join(&bucket.name).exists()
    {
        let rule = "a bucket reads every shard on its own node, and this cluster spreads them";
        let fix = "remove it, or keep a copy of each shard on every node";
        return Err(ConfigError::new("bucket.name", &bucket.name, rule, fix));
    }
    let has_list = standing.as_ref().is_some_and(|it| !it.membership.is_none());
    let is_used = standing.is_some_and(|it| !it.is_new && !it.is_lost());
    let is_old = is_used && !finalized.has(Capability::Resize);
    let rule = format!("{directory} belongs to a cluster that is not resized");
    match config.cluster.first_copies() {
        _ if is_resized => Ok(()),
        Some(copies) if is_old || has_list => {
            let fix = "remove cluster.copies; `millrace resize` changes the copies of a cluster";
            Err(ConfigError::new("cluster.copies", copies, rule, fix))
        }
        _ if config.cluster.join && is_used => {
            let fix = "keep this node's former configuration, without cluster.join, until \
                       `millrace resize` has reached it; a new node needs an empty directory";
            Err(ConfigError::new("cluster.join", true, rule, fix))
        }
        _ => Ok(()),
    }
}

/// Why this cluster cannot be resized, with the fix.
pub(super) fn obstacle(node: &Node, logs: &[LogStatus]) -> Option<&'static str> {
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
    } else if !node.members.finalized().has(Capability::Resize) {
        "the capability resize is not finalized; fix: run `millrace finalize --yes` once all nodes \
         are upgraded"
    } else if !config.admits_nodes() {
        "with access.file or tls.mode = \"require\", other nodes must prove who they are; fix: set \
         cluster.secret_file or tls.node_ca_file, and restart this node"
    } else {
        return None;
    })
}

/// Carries out an operator's change of the list. Writes to the disk.
pub(super) fn change_list(node: &Node, change: &Change) -> Result<Membership, String> {
    let logs = super::status::snapshot(node).shards;
    let (config, standing) = (&node.config, node.members.standing());
    if let Some(why) = obstacle(node, &logs) {
        return Err(why.to_owned());
    }
    if logs.first().is_none_or(|it| it.role != Role::Leader) {
        return Err("this node does not lead shard 0; fix: use `millrace resize`".to_owned());
    }
    let has_peers = node.members.nodes(config).len() > 1;
    if standing.is_lost() || standing.membership.is_none() && has_peers {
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
    if let Some(shard) = needed.map(|it| it.log.shard) {
        return Err(format!(
            "shard {shard} may still need a node that is to be removed; fix: use `millrace resize`"
        ));
    }

    let list = membership::changed(&standing, change)?;
    if let Some(topology) = &logs[0].star.topology {
        let others = topology.clusters.iter();
        let others = others.filter(|it| !it.removed && it.id != config.cluster.id);
        let nodes = others.map(|it| it.nodes.len()).sum::<usize>() + list.members.len();
        super::star::check_room(node, Some(topology), nodes)?;
    }
    let known = &standing.membership;
    node.members
        .learn(config, known, list.clone())
        .map_err(unwritable)?;
    if node.members.standing().membership != list {
        return Err("the list has just changed; fix: try again".to_owned());
    }
    Ok(list)
}

pub(super) fn unwritable(error: std::io::Error) -> String {
    format!("members.toml: {error}; fix: correct its owner or its disk")
}

/// Whether a log may be told to move to these nodes.
pub(super) fn are_listed(node: &Node, target: &Group) -> bool {
    let list = &node.members.standing().membership;
    list.is_resized() && target.nodes.iter().all(|it| list.of(*it).is_some())
}

/// The node's part of the status.
pub(super) fn status(node: &Node, logs: &[LogStatus]) -> json::Resize {
    let (cluster, standing) = (&node.config.cluster, node.members.standing());
    let shape = standing.membership.shape.as_ref();
    let number = node.members.cluster_number(&node.config);
    json::Resize {
        version: shape.map(|it| it.version.0),
        changed_by: shape.map(|it| it.version.1.0),
        cluster_number: number.map(|it| format!("{it:016x}")),
        former_numbers: standing
            .recoveries
            .formers
            .iter()
            .map(|it| format!("{it:016x}"))
            .collect(),
        shut_out: standing.is_shut_out,
        disk: Some(format!("{:016x}", standing.disk)),
        address: Some(node.config.node.public_address.clone()),
        restored_from: super::resources::restored_from(),
        shared_settings: node.config.shared_settings(),
        segment_bytes: Some(node.config.log.segment_bytes),
        copies: shape.map(|it| it.copies.into()),
        removed: shape
            .iter()
            .flat_map(|it| &it.removed)
            .map(|it| it.0)
            .collect(),
        waiting_disk: (cluster.join && shape.is_none() && !standing.is_lost())
            .then(|| format!("{:016x}", standing.disk)),
        needs_join: cluster.is_alone() && standing.membership.members.len() > 1,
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
        bytes_left: bytes_left as u64,
    })
}
