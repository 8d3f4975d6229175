//! What is wrong anywhere in a star, each problem with its fix.
//!
//! `star show` prints all of them and exits with 1. `status` prints those of the other clusters as
//! warnings. A node that cannot be asked is a problem, because nothing shows that it is well.

use super::watch::{GRACE, Seen, Watch};
use crate::cli::Failure;
use crate::cli::nodes::is_refusal;
use millrace::status_json::{Log, MirrorState, Role};
use millrace::types::OriginId;
use millrace::wire::topology::Cluster;

/// Asks every node of the star of these nodes.
pub(super) fn look(addresses: &[String]) -> Result<Watch, Failure> {
    let mut watch = Watch::star(addresses)?;
    watch.find_topology()?;
    watch.wait(2 * GRACE, Watch::is_complete);
    Ok(watch)
}

/// The clusters of the star, and the cluster that was asked even if it is removed.
pub(super) fn clusters(watch: &Watch) -> impl Iterator<Item = &Cluster> {
    let all = watch.topology().into_iter().flat_map(|it| &it.clusters);
    all.filter(|it| !it.removed || it.id == watch.first().cluster)
}

/// The problems of all clusters but the one of these nodes.
pub fn of_other_clusters(addresses: &[String]) -> Vec<String> {
    match look(addresses) {
        Ok(watch) => of(&watch, |cluster| cluster != watch.first().cluster),
        Err(Failure::Failed(why) | Failure::Input(why)) => vec![why],
    }
}

/// The problems of the chosen clusters.
pub(super) fn of(watch: &Watch, is_chosen: impl Fn(OriginId) -> bool) -> Vec<String> {
    let mut found = Vec::new();
    for cluster in clusters(watch).filter(|it| is_chosen(it.id)) {
        let mut are_all_seen = true;
        for node in &cluster.nodes {
            let name = format!("node {} of cluster {}", node.id, cluster.id);
            if let Some(seen) = watch.nodes(cluster.id).find(|it| it.node == node.id) {
                found.extend(of_node(watch, seen).map(|text| format!("{name}{text}")));
                continue;
            }
            let why = watch.absence(&node.address);
            let is_silent = !is_refusal(&why);
            are_all_seen &= is_silent;
            let what = if is_silent {
                "does not answer"
            } else {
                "runs, but cannot be asked"
            };
            found.push(format!("{name} {what}: {why}"));
        }
        // A node that refuses this command may be the leader.
        if cluster.id == watch.primary() && are_all_seen {
            let unled = watch.shards().find(|it| watch.leader(*it).is_none());
            if let Some(Failure::Failed(why)) = unled.map(|shard| watch.no_leader(shard)) {
                found.push(why);
            }
        }
    }
    found
}

/// The problems of one node. Each text continues the node's name.
fn of_node(watch: &Watch, node: &Seen) -> impl Iterator<Item = String> {
    let mut found = Vec::new();
    let mut explained = Vec::new();
    for shard in watch.shards() {
        let log = node.shard(shard);
        if let Some(cause) = log.map_or(Some("it has not reported yet"), cause) {
            found.push(format!(", shard {shard}: {cause}"));
            explained.extend(log.map(|log| format!("log {}-{shard} ", log.origin)));
        }
    }
    // The node's own health check knows of closed logs, full disks, damage, lag and certificates.
    let reasons = node.status.reasons.iter();
    let other = reasons.filter(|it| !explained.iter().any(|log| it.starts_with(log)));
    found.extend(other.map(|reason| format!(": {reason}")));
    found.into_iter()
}

/// Why a log does not play its part in the star.
fn cause(log: &Log) -> Option<&str> {
    let star = log.star.as_ref();
    match (log.mirror(), star) {
        _ if matches!(log.role, Role::Failed | Role::Recovering) => None,
        (_, None) => {
            Some("it knows of no star; fix: if this persists, set star.join and star.origin there")
        }
        (Some(mirror), _) if mirror.state != MirrorState::Replicating => Some(&mirror.cause),
        (_, Some(star)) if !star.refuses.is_empty() => Some(&star.refuses),
        (_, Some(star)) if !star.can_vote && log.role != Role::Idle => {
            Some("it cannot vote yet; fix: start all nodes of its cluster, and let it catch up")
        }
        _ => None,
    }
}
