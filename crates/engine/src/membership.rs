//! The rules that keep a cluster one cluster: who founds it, whom a node listens to, which plans
//! apply, and what may be trimmed.
//!
//! `wire/src/membership/list.rs` compares the lists of two nodes, and `runtime/cluster/members.rs`
//! stores them.

use crate::faults::{Fault, active};
use crate::shard::{LinkStatus, LogStatus, Role};
use crate::star::Seat;
use millrace_wire::membership::facts::TrimLimits;
use millrace_wire::membership::layout::Change;
use millrace_wire::membership::list::{MemberList, Membership};
use millrace_wire::types::NodeId;

/// Whether a node creates the first list, once it has met the other `configured` nodes. A node that
/// `joins` never does: its cluster was founded by a command, and may be running elsewhere.
pub fn may_found(membership: &Membership, configured: &[NodeId], joins: bool) -> bool {
    let waits = joins && !active(Fault::FoundAgain);
    !waits && membership.list.is_none() && configured.first() == Some(&membership.node)
}

/// Whether a node compares lists with peers that it does not know. A node without a list cannot
/// know which members were added after its configuration was written.
pub fn hears_unknown_peers(membership: &Membership) -> bool {
    let is_blank = membership.is_new && membership.list.is_none();
    (is_blank || membership.is_lost()) && !active(Fault::DeafToOwnCluster)
}

/// The list after an operator's change, or why it is refused.
pub fn changed(membership: &Membership, change: &Change) -> Result<MemberList, String> {
    let is_stale = change
        .base
        .is_some_and(|it| it != membership.list.version());
    if is_stale && !active(Fault::IgnorePlanVersion) {
        return Err(
            "another plan has changed the cluster; fix: see `millrace node list`".to_owned(),
        );
    }
    // Clients know a single node's cluster by the number of its disk.
    change.apply(membership, membership.disk)
}

/// How many other nodes must store a new disk, so that the old one is in no majority of `nodes`.
pub fn needed_to_replace(nodes: usize) -> usize {
    (nodes / 2 + 1).min(nodes - 1)
}

/// Whether the log runs without the disk of `peer`, as far as this node sees. Only if all logs
/// do may a blank disk replace it without an operator: its volume may just not be mounted.
///
/// `up` has the `nodes` that are connected, and this one. Without `elections`, no leader is needed.
pub fn runs_without(
    peer: NodeId,
    membership: &Membership,
    nodes: &[NodeId],
    up: &[NodeId],
    elections: bool,
    log: &LogStatus,
) -> bool {
    if active(Fault::TakeAnyBlankDisk) {
        return true;
    }
    let own = membership.node;
    // To a replacement every log looks new, until it has heard of it.
    let is_replacement = membership.list.of(own).is_some_and(|it| it.generation > 0);
    let holds_all = |node: &&NodeId| match log.links.iter().find(|it| it.peer == **node) {
        _ if **node == own => log.star.can_vote,
        Some(link) if log.role == Role::Leader => {
            link.status != LinkStatus::Disconnected && link.matched >= log.high_watermark
        }
        _ => true,
    };
    let is_new = !is_replacement
        && log.epoch.0 == 0
        && log.log_end.0 == 0
        && log.roster.as_ref().is_none_or(|it| it.stamp.is_first());
    let is_led = log.open_epoch.is_some() && log.leader.is_some_and(|it| it != peer);
    let is_mirror = log.role == Role::Mirror || log.star.seat == Some(Seat::Mirror);
    let spares = |voters: &[NodeId]| {
        let others = voters.iter().filter(|it| **it != peer && up.contains(it));
        let others = others.filter(|it| is_new || holds_all(it)).count();
        // Either node of a pair was part of every majority.
        let needs_leader = elections && voters.len() > 2 && !is_new && !is_mirror;
        !voters.contains(&peer)
            || others >= needed_to_replace(voters.len()).max(1) && (is_led || !needs_leader)
    };
    match &log.roster {
        _ if matches!(log.role, Role::Recovering | Role::Failed) => false,
        _ if log.star.mirror.as_ref().is_some_and(|it| it.hears_leader) => true,
        Some(roster) => roster.halves().all(|it| spares(&it.nodes)),
        None => spares(nodes),
    }
}

/// Why a node's disk must not be replaced now.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Irreplaceable {
    /// This node is connected with the old disk.
    ReachedBy(NodeId),
    /// Too few of the other nodes answer.
    TooFew,
}

/// Judges a replacement before any node is told of it. `peers` are the other nodes that answer,
/// each with whether it reaches the old disk.
pub fn may_replace(nodes: usize, peers: &[(NodeId, bool)]) -> Result<(), Irreplaceable> {
    match peers.iter().find(|(_, reaches)| *reaches) {
        _ if active(Fault::OrderBeforeCheck) => Ok(()),
        Some((peer, _)) => Err(Irreplaceable::ReachedBy(*peer)),
        None if peers.len() < needed_to_replace(nodes) => Err(Irreplaceable::TooFew),
        None => Ok(()),
    }
}

/// The limits by which a node trims: the largest of its `own` and of those that it has `heard` from
/// its `peers`. It trims nothing until it has heard one of them, but it does not wait for all: a
/// dead node would fill every disk.
pub fn trim_limits(own: TrimLimits, heard: &[TrimLimits], peers: usize) -> TrimLimits {
    if active(Fault::TrimAlone) {
        return own;
    }
    if heard.is_empty() && peers > 0 {
        return TrimLimits::default();
    }
    let larger = |one: Option<u64>, other: Option<u64>| Some(one?.max(other?));
    heard.iter().fold(own, |all, one| TrimLimits {
        bytes: larger(all.bytes, one.bytes),
        age_s: larger(all.age_s, one.age_s),
    })
}
