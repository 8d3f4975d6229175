//! Collects the status of every node in a cluster, for `millrace status`.
//!
//! It queries the nodes given on the command line and takes the member list from the first one with
//! a status. Then it queries the remaining members at their `cluster.nodes` addresses.
//! `status/overview.rs` prints the result.

use super::Failure;
use super::nodes::{Nodes, statuses};
use super::table::cell;
use millrace::status::cluster::{AskedNode, Cluster, NoStatus};
use millrace::status_json::{Log, Status};
use std::collections::BTreeSet;

/// Asks every member for its status. Fails if no node given on the command line answers.
pub(super) fn ask(nodes: &Nodes) -> Result<Cluster, Failure> {
    let named = statuses(&nodes.addresses);
    let answers = named.iter().flatten();
    let Some(first) = answers
        .min_by_key(|it| (it.is_shut_out(), it.waits_to_join()))
        .cloned()
    else {
        let errors: Vec<String> = named
            .into_iter()
            .filter_map(|it| Some(it.err()?.why))
            .collect();
        return Err(Failure::Failed(errors.join("; ")));
    };
    let mut named: Vec<(&String, Result<Status, NoStatus>)> =
        nodes.addresses.iter().zip(named).collect();
    let mut members = Vec::new();
    for member in &first.members {
        let (id, listed) = (member.node, member.address.as_str());
        // Prefer a member's command-line address to its configured one: it may be the only
        // address that this machine can reach.
        let is_member = |(address, status): &(&String, Result<Status, NoStatus>)| match status {
            Ok(status) => {
                status.node == id && status.cluster == first.cluster && !status.is_twin_of(&first)
            }
            Err(_) => *address == listed,
        };
        let index = named.iter().position(is_member);
        let (address, status) = match index.map(|index| named.remove(index)) {
            Some((address, status)) => (address.clone(), Some(status)),
            None => (listed.to_owned(), None),
        };
        members.push((id, address, status));
    }
    let missing = members.iter().filter(|(.., status)| status.is_none());
    let missing: Vec<String> = missing.map(|(_, address, _)| address.clone()).collect();
    let mut answers = statuses(&missing).into_iter();
    let members = members.into_iter().map(|(id, address, status)| AskedNode {
        id,
        status: status.or_else(|| answers.next()).expect("each was asked"),
        address,
        is_connected: false,
    });
    let twins = named.iter().filter(|(_, status)| {
        status
            .as_ref()
            .is_ok_and(|it| it.is_twin_of(&first) && !it.is_shut_out())
    });
    let mut cluster = Cluster {
        twins: twins.map(|(address, _)| (*address).clone()).collect(),
        members: members.collect(),
        shut_out: Vec::new(),
        strangers: named
            .into_iter()
            .filter_map(|(address, status)| stranger(address, status, &first))
            .collect(),
        is_set: first.is_set(),
    };
    reject_strangers(&mut cluster, &first);
    mark_connected(&mut cluster);
    Ok(cluster)
}

/// Replaces a member's status with an error if a different node answered at its address.
fn reject_strangers(cluster: &mut Cluster, first: &Status) {
    for member in &mut cluster.members {
        let Ok(status) = &member.status else { continue };
        if status.node != member.id || status.cluster != first.cluster {
            member.status = Err(NoStatus::absent(format!(
                "{}: node {} of cluster {} answers there; correct the address in cluster.nodes",
                member.address, status.node, status.cluster
            )));
        } else if status.is_shut_out() && !first.is_shut_out() {
            cluster.shut_out.push(member.id);
            member.status = Err(NoStatus::absent("a recovery has left it out".to_owned()));
        } else if status.is_twin_of(first) && !cluster.twins.contains(&member.address) {
            cluster.twins.push(member.address.clone());
        }
    }
}

fn mark_connected(cluster: &mut Cluster) {
    let peers = cluster.answering().flat_map(|(member, status)| {
        let peers = status.members.iter();
        peers.filter(|peer| peer.connected && peer.node != member.id)
    });
    let connected: BTreeSet<u32> = peers.map(|peer| peer.node).collect();
    for member in &mut cluster.members {
        member.is_connected = connected.contains(&member.id);
    }
}

pub(super) fn joined(ids: &[u32], between: &str) -> String {
    Vec::from_iter(ids.iter().map(u32::to_string)).join(between)
}

/// A log's move and how far it has come, as its leader has it; none without a move.
pub(super) fn progress(log: &Log) -> Option<String> {
    let roster = log.roster.as_ref().filter(|it| !it.is_stable())?;
    let (from, to) = (joined(&roster.from, ","), joined(&roster.to, ","));
    let mut line = match roster.waits_for.as_str() {
        "" => format!("{from} -> {to}  {}", cell(&roster.step)),
        why if why.starts_with(&roster.step) => format!("{from} -> {to}  {}", cell(why)),
        why => format!("{from} -> {to}  {}: {}", cell(&roster.step), cell(why)),
    };
    let (left, all) = (roster.bytes_left, log.damage.bytes.max(roster.bytes_left));
    if left > 0 && !roster.waits_for.ends_with("answer") {
        line += &format!(
            ", {} %, {} MiB left",
            (all - left) * 100 / all,
            left.div_ceil(1 << 20)
        );
    }
    Some(line)
}

/// About how many bytes the moves of all shards have left to copy.
pub(super) fn bytes_to_move(cluster: &Cluster) -> u64 {
    let roster = |log| cluster.replica(cluster.leader(log)?, log)?.roster.as_ref();
    cluster
        .logs()
        .into_iter()
        .filter_map(roster)
        .map(|it| it.bytes_left)
        .sum()
}

/// The role of a node's cluster in its star; none without a star.
pub(super) fn role_in_star(status: &Status) -> Option<String> {
    let (star, id) = (status.star.as_ref()?, status.cluster);
    let own = star.clusters.iter().find(|it| it.id == id)?;
    let role = if star.primary == id {
        "is the primary of a star".to_owned()
    } else if own.removed {
        "was removed from its star".to_owned()
    } else {
        format!("is a secondary of cluster {}", star.primary)
    };
    Some(format!("cluster {id} {role} (topology {})", star.version))
}

/// The message for a node on the command line that is not a member.
fn stranger(address: &str, status: Result<Status, NoStatus>, first: &Status) -> Option<String> {
    match status {
        Err(error) => Some(error.why),
        // A member of this cluster, given again under another address.
        Ok(status) if status.cluster == first.cluster => None,
        Ok(status) => Some(format!(
            "{address} belongs to cluster {}, not to cluster {}: leave it out",
            status.cluster, first.cluster
        )),
    }
}
