//! Finds the problems of a cluster in the status of all its nodes.

use super::{NodeFlag, Problem, Remedy, StarNode, Tally, redundancy};
use crate::status::cluster::{AskedNode, Cluster, LogKey, blocked_at, commits, is_behind};
use crate::status_json::{CauseCode, LinkState, Log, MirrorState, Role, Severity, Status, Subject};
use millrace_engine::membership::needed_to_replace;
use millrace_wire::limits::NEAR_LIMIT_PERCENT;
use millrace_wire::types::{BlockNo, LogId, OriginId, ShardId};
use std::collections::BTreeMap;

/// Every problem; none if all is well.
pub fn problems(cluster: &Cluster) -> Vec<Problem> {
    // Every other fix would be wrong for a cluster that has been given up.
    if let Some((member, _)) = cluster.answering().find(|(_, it)| it.is_shut_out()) {
        return vec![Problem::NodeShutOut {
            node: member.id,
            address: member.address.clone(),
        }];
    }
    let strangers = cluster.strangers.iter().cloned();
    let mut found = Vec::from_iter(strangers.map(|why| Problem::Stranger { why }));
    found.extend(twins(cluster));
    for member in &cluster.members {
        whole_node(&mut found, cluster, member);
    }
    // The logs of nodes that only wait have nothing to add.
    if cluster.newest().is_some_and(Status::waits_to_join) {
        return found;
    }
    found.extend(cluster.newest().and_then(redundancy::missing_copies));
    found.extend(
        cluster
            .answering()
            .flat_map(|(_, it)| redundancy::stuck_moves(it)),
    );
    missing_rules(&mut found, cluster);
    different_rules(&mut found, cluster);
    for log in cluster.logs().into_iter().filter(|it| !cluster.is_new(*it)) {
        for member in &cluster.members {
            if let Some(copy) = cluster.replica(member, log) {
                replica(&mut found, member, copy);
            }
        }
        if cluster.best_copy(log).is_some_and(Log::lacks_table) {
            found.push(Problem::StreamListMissing {});
        }
        match cluster.leader(log) {
            Some(leader) => replication(&mut found, cluster, log, leader),
            None => found.extend(no_leader(cluster, log)),
        }
    }
    // The checks above see all nodes, and so name the cause. A node's own problems with its logs
    // are then mostly its effects.
    let is_explained = !found.is_empty();
    for (member, status) in cluster.answering() {
        for problem in status.health_problems() {
            if !(is_explained && matches!(problem.subject, Subject::Log { .. })) {
                let node = member.id;
                found.push(Problem::NodeReports { node, problem });
            }
        }
    }
    found
}

/// The other clusters that have answered with this one's id.
pub fn twins(cluster: &Cluster) -> impl Iterator<Item = Problem> {
    let id = cluster.newest().map_or(0, |it| it.cluster);
    let addresses = cluster.twins.iter().cloned();
    addresses.map(move |address| Problem::SecondCluster {
        address,
        cluster: id,
    })
}

/// Finds the nodes whose shared settings differ from those of most nodes. This is only a warning,
/// because a rolling restart that changes a setting waits for a cluster without problems.
fn different_settings(cluster: &Cluster) -> Vec<Problem> {
    let all = Vec::from_iter(cluster.answering().map(|(_, it)| it));
    let others = |one: &&&Status| {
        all.iter()
            .filter(|it| !it.differences_from(one).is_empty())
            .count()
    };
    let Some(usual) = all.iter().min_by_key(others) else {
        return Vec::new();
    };
    let of_node = |status: &&Status| {
        let (node, differences) = (status.node, status.differences_from(usual).join(", "));
        (!differences.is_empty()).then_some(Problem::NodeWithOtherSettings { node, differences })
    };
    all.iter().filter_map(of_node).collect()
}

/// The nodes that lack the Kafka port of another one. For the same reason, this is only a warning.
fn without_kafka(cluster: &Cluster) -> impl Iterator<Item = Problem> {
    let is_wanted = cluster.answering().any(|(_, it)| it.kafka.is_some());
    let lacking = cluster
        .answering()
        .filter(move |(_, it)| is_wanted && it.kafka.is_none());
    lacking.map(|(_, it)| Problem::NodeWithoutKafka { node: it.node })
}

/// What needs attention but works for now.
pub fn warnings(cluster: &Cluster) -> Vec<Problem> {
    let mut found = Vec::new();
    if let Some(status) = cluster.newest()
        && cluster.is_set
    {
        let is_alive = |node| {
            cluster
                .members
                .iter()
                .any(|it| it.id == node && it.is_alive())
        };
        found.extend(redundancy::last_majority(status, is_alive));
        found.extend(redundancy::crowded_racks(status));
        found.extend(different_settings(cluster));
        found.extend(without_kafka(cluster));
        let others = cluster.answering();
        found.extend(others.filter_map(|(_, it)| other_tokens(status, it)));
    }
    for (member, status) in cluster.answering() {
        let node = member.id;
        // An edge is often offline. That is a problem only when a loss is near.
        let tasks = status.bucket.iter().flat_map(|bucket| &bucket.tasks);
        for task in tasks.filter(|task| task.is_waiting()) {
            found.push(Problem::NodeTaskWaits {
                node,
                task: task.name.clone(),
                state: task.status.clone(),
                pending: task.pending,
                there: NodeFlag::at(&member.address),
            });
        }
        for log in status.shards.iter().filter(|log| log.open) {
            if let Some(doubt) = &log.doubt {
                let (shard, doubt) = (cluster.name(log.id()), doubt.text.clone());
                found.push(Problem::DoubtEnding { node, shard, doubt });
            }
        }
        found.extend(own_warnings(node, status));
    }
    for log in cluster.logs() {
        let leader = cluster.leader(log).and_then(|it| cluster.replica(it, log));
        if let Some(percent @ NEAR_LIMIT_PERCENT..100) = leader.and_then(percent_of_limit) {
            let shard = cluster.name(log);
            found.push(Problem::ShardNearLimit { shard, percent });
        }
    }
    let logs = cluster
        .logs()
        .into_iter()
        .filter(|it| cluster.is_new(*it))
        .count();
    if logs > 0 && !cluster.newest().is_some_and(Status::waits_to_join) {
        found.push(Problem::PoolWaits { logs });
    }
    for (log @ (origin, shard), cursor) in cluster.cursors().filter(|(_, it)| it.missed > 0) {
        let mut flags = match cluster.stream(log) {
            Some(it) => format!(" --stream {} --shard {}", it.name, it.shard),
            None => format!(" --shard {shard}"),
        };
        if !cluster.is_set {
            flags += &format!(" --origin {origin}");
        }
        found.push(Problem::ShardCursorMissed {
            cursor: cursor.name.clone(),
            shard: cluster.name(log),
            records: cursor.missed,
            flags,
        });
    }
    found
}

/// The note that no other node or cluster has the records. That is a choice, and so no problem.
pub fn one_copy(cluster: &Cluster) -> Option<&'static str> {
    let status = cluster.newest().filter(|it| !it.waits_to_join())?;
    let is_mirrored = status.star.as_ref().is_some_and(|it| it.clusters.len() > 1);
    let is_alone = |log| redundancy::holders(status, log).is_some_and(|it| it.len() == 1);
    let has_one = cluster.members.len() == 1 || status.shards.iter().any(is_alone);
    (has_one && !is_mirrored)
        .then_some("records have one copy, so a lost disk loses them; add nodes, or make backups")
}

/// Compares the tokens of two nodes that should have the same.
pub fn other_tokens(own: &Status, other: &Status) -> Option<Problem> {
    let (here, there) = (&own.security, &other.security);
    let node = StarNode {
        cluster: other.cluster,
        node: other.node,
    };
    let is_other_site = own.cluster != other.cluster;
    let files = here
        .clients_digest
        .as_ref()
        .zip(there.clients_digest.as_ref());
    if own.is_shut_out() || is_other_site && (here.own_grants || there.own_grants) {
        None
    } else if here.grants_digest != there.grants_digest {
        Some(Problem::OtherTokens { node })
    } else {
        (is_other_site && files.is_some_and(|(own, other)| own != other))
            .then_some(Problem::OtherAccessFile { node })
    }
}

/// The warnings that a node reports.
fn own_warnings(node: u32, status: &Status) -> Vec<Problem> {
    let warns = |why| Problem::NodeWarns { node, why };
    let warnings = status
        .problems
        .iter()
        .filter(|it| it.severity == Severity::Warning);
    warnings.map(|it| warns(it.to_string())).collect()
}

fn log_id(key: LogKey) -> LogId {
    let (origin, shard) = key;
    LogId {
        origin: OriginId(origin),
        shard: ShardId(shard),
    }
}

/// How much of the limit of `hard` retention a leader has used.
fn percent_of_limit(replica: &Log) -> Option<u64> {
    if replica.role != Role::Leader {
        return None;
    }
    let size = replica.size?;
    let hundredfold = size.record_bytes.saturating_mul(100);
    hundredfold.checked_div(size.refuse_bytes?)
}

/// Finds the problems that concern a whole node instead of one log.
fn whole_node(found: &mut Vec<Problem>, cluster: &Cluster, member: &AskedNode) {
    let node = member.id;
    let status = match &member.status {
        Ok(status) => status,
        Err(error) => {
            let why = error.why.clone();
            let alive = cluster.members.iter().filter(|it| it.is_alive());
            found.push(if cluster.shut_out.contains(&node) {
                Problem::NodeShutOut {
                    node,
                    address: member.address.clone(),
                }
            } else if error.is_refusal {
                Problem::NodeRefuses { node, why }
            } else if member.is_connected {
                Problem::NodeUnreachable { node, why }
            } else if cluster.is_set && alive.count() < needed_to_replace(cluster.members.len()) {
                Problem::NodeDownWithMost { node, why }
            } else {
                Problem::NodeDown {
                    node,
                    why,
                    new: cluster.new_machine(node),
                }
            });
            return;
        }
    };
    if cluster.is_set && cluster.lists_other_disk(status) {
        found.push(other_disk(cluster, member, status));
    } else if status.waits_to_join() {
        let address = member.address.clone();
        found.push(Problem::NodeWaitsToJoin { node, address });
    }
    if status.stopping {
        found.push(Problem::NodeStopping { node });
    }
    if status.resize.needs_join {
        let shards = status.shards.iter().filter(|it| it.kind.is_none()).count();
        found.push(Problem::NodeListedAlone { node, shards });
    }
    if status.counters.disk_nearly_full {
        found.push(Problem::NodeNearlyFull { node });
    }
}

/// The problem of a member whose disk the cluster does not accept.
fn other_disk(cluster: &Cluster, member: &AskedNode, status: &Status) -> Problem {
    let (node, address) = (member.id, member.address.clone());
    let accepted = || {
        cluster
            .answering()
            .filter(|(_, it)| !cluster.lists_other_disk(it))
    };
    let mut logs = cluster
        .logs()
        .into_iter()
        .filter(|it| !cluster.is_unfounded(*it));
    if status.number() != 0 {
        let runs = |key| {
            accepted().any(|(_, status)| {
                status
                    .log(key)
                    .is_some_and(|it| it.role == Role::Mirror || commits(status, it))
            })
        };
        return if logs.all(runs) {
            Problem::NodeReplaced { node }
        } else {
            Problem::NeededNodeReplaced { node }
        };
    }
    let has_votes = |key| {
        let votes = |member: &AskedNode| {
            let copy = cluster.replica(member, key);
            accepted().any(|(it, _)| it.id == member.id)
                && copy.is_some_and(|it| it.whole_history != Some(false))
        };
        let Tally { able, all } = tally(cluster, key, votes);
        able >= needed_to_replace(all).max(1)
    };
    if accepted().count() >= needed_to_replace(cluster.members.len()) && logs.all(has_votes) {
        Problem::NodeEmpty { node, address }
    } else {
        Problem::NeededNodeEmpty { node }
    }
}

/// Finds the nodes without access rules in a cluster in which others have them.
fn missing_rules(found: &mut Vec<Problem>, cluster: &Cluster) {
    let has_rules = |status: &Status| status.security.rules_version.is_some();
    if !cluster.answering().any(|(_, status)| has_rules(status)) {
        return;
    }
    for (member, _) in cluster.answering().filter(|(_, status)| !has_rules(status)) {
        found.push(Problem::NodeWithoutRules { node: member.id });
    }
}

/// Finds the nodes whose access rules differ from those of most nodes. In a tie it names all.
fn different_rules(found: &mut Vec<Problem>, cluster: &Cluster) {
    let mut groups: BTreeMap<&str, Vec<u32>> = BTreeMap::new();
    for (member, status) in cluster.answering() {
        if let Some(digest) = status.security.rules_digest.as_deref() {
            groups.entry(digest).or_default().push(member.id);
        }
    }
    let all: usize = groups.values().map(Vec::len).sum();
    for &node in groups.values().filter(|ids| 2 * ids.len() <= all).flatten() {
        found.push(Problem::NodeWithOtherRules { node });
    }
}

/// Finds why a node's copy of a log is incomplete or closed.
fn replica(found: &mut Vec<Problem>, member: &AskedNode, replica: &Log) {
    let (log, node) = (log_id(replica.id()), member.id);
    match replica.role {
        Role::Failed => {
            let why = replica.failed.clone();
            found.push(Problem::ReplicaClosed { log, node, why });
        }
        Role::Recovering => found.push(Problem::ReplicaRecovering { log, node }),
        _ if !replica.waits_for.is_empty() => {
            let why = replica.waits_for.clone();
            found.push(Problem::ReplicaWaits { log, node, why });
        }
        Role::Opening => found.push(Problem::ReplicaOpening { log, node }),
        _ => {}
    }
    if let Some(doubt) = &replica.doubt
        && !replica.open
    {
        found.push(Problem::ReplicaInDoubt {
            log,
            node,
            doubt: doubt.text.clone(),
            remedy: doubt.fix.clone(),
        });
    }
    if replica.role == Role::Mirror && !replica.mirror_is(MirrorState::Replicating) {
        let why = replica
            .mirror()
            .map_or(String::new(), |it| it.cause.clone());
        found.push(Problem::ReplicaDoesNotMirror { log, node, why });
    }
    if let Some(star) = replica.star.as_ref().filter(|it| !it.refuses.is_empty()) {
        let why = star.refuses.clone();
        found.push(Problem::ReplicaRefuses { log, node, why });
    }
    if replica.disk_full {
        found.push(Problem::ReplicaFull { log, node });
    }
    if percent_of_limit(replica).is_some_and(|percent| percent >= 100) {
        found.push(Problem::ReplicaAtLimit { log, node });
    }
    let ranges = replica.damage.faulty.iter();
    let blocks: u64 = ranges.map(|range| range.end - range.from).sum();
    let status = member.status.as_ref().ok().filter(|it| it.is_set());
    if let Some(block) = status.and_then(|it| blocked_at(it, replica)) {
        found.push(Problem::DamageStopsAppends { log, node, block });
    } else if let (true, Some(range)) =
        (replica.damage.beyond_repair, replica.damage.faulty.first())
    {
        let first = BlockNo(range.from);
        let problem = Problem::OnlyCopyDamaged { log, first }.report();
        found.push(Problem::NodeReports { node, problem });
    } else if blocks > 0 {
        found.push(Problem::ReplicaDamaged {
            log,
            node,
            blocks,
            why: replica.damage.waits_for.clone(),
            there: NodeFlag::at(&member.address),
        });
    }
}

/// Checks that a log's leader can commit, and that each follower keeps up with it.
fn replication(found: &mut Vec<Problem>, cluster: &Cluster, key: LogKey, leader: &AskedNode) {
    let takes_records = |member: &AskedNode| {
        let state = cluster.link(key, member).map(|link| &link.status);
        let is_stopped = matches!(
            state,
            None | Some(LinkState::Disconnected | LinkState::Paused)
        );
        member.id == leader.id || !is_stopped
    };
    let voters = tally(cluster, key, takes_records);
    if cluster.is_set && !voters.is_majority() {
        let log = log_id(key);
        found.push(Problem::TooFewReplicate { log, voters });
    }
    let followers = cluster.members.iter().filter(|it| it.id != leader.id);
    found.extend(followers.filter_map(|follower| link(cluster, key, leader, follower)));
}

fn link(
    cluster: &Cluster,
    key: LogKey,
    leader: &AskedNode,
    follower: &AskedNode,
) -> Option<Problem> {
    let link = cluster.link(key, follower)?;
    let (log, from, to, why) = (log_id(key), leader.id, follower.id, link.cause.clone());
    match link.status {
        _ if link.diverged_at.is_some() => Some(Problem::LinkDiverged {
            log,
            from,
            to,
            leader: NodeFlag::at(&leader.address),
            follower: NodeFlag::at(&follower.address),
        }),
        LinkState::Paused => {
            let (peer, paused_by) = match link.code() {
                CauseCode::PausedHere => (to, leader),
                CauseCode::PausedThere => (from, follower),
                _ => return Some(Problem::LinkPaused { log, from, to, why }),
            };
            let at = NodeFlag::at(&paused_by.address);
            let remedy = Remedy::ResumeLink { peer, at };
            Some(Problem::LinkPausedByHand {
                log,
                from,
                to,
                why,
                remedy,
            })
        }
        // A node that is down is reported once, not for each link.
        LinkState::Disconnected if follower.status.is_err() && !follower.is_connected => None,
        LinkState::Disconnected => Some(Problem::LinkDown { log, from, to, why }),
        // A learner is behind by nature. The line about its move shows how far.
        _ if !cluster.is_voter(key, to) => None,
        _ => is_behind(link).then_some(Problem::LinkLags { log, from, to }),
    }
}

/// Counts the voters of a log that are able.
fn tally(cluster: &Cluster, key: LogKey, is_able: impl Fn(&AskedNode) -> bool) -> Tally {
    let of_half = |voters: Vec<u32>| {
        let members = cluster.members.iter().filter(|it| voters.contains(&it.id));
        Tally {
            able: members.filter(|it| is_able(it)).count(),
            all: voters.len(),
        }
    };
    Tally::weakest(cluster.voters(key).into_iter().map(of_half)).unwrap_or_default()
}

/// Why a log has no leader. `None` if it needs none, or may have one that cannot be asked.
fn no_leader(cluster: &Cluster, key: LogKey) -> Option<Problem> {
    let members = || cluster.members.iter();
    let replicas = Vec::from_iter(members().filter_map(|it| cluster.replica(it, key)));
    let has_role = |role: Role| replicas.iter().any(|replica| replica.role == role);
    // A secondary has no leaders. In a mesh each node leads its own logs, and a node that is down
    // is already reported. So are a log that is opening, and a closed one.
    if has_role(Role::Mirror) && !has_role(Role::Follower)
        || !cluster.is_set
        || has_role(Role::Opening)
        || has_role(Role::Failed) && replicas.len() == 1
    {
        return None;
    }
    let follows = |replica: &&&Log| {
        let link = replica.following.as_ref();
        link.is_some_and(|link| link.status == LinkState::Replicating)
    };
    let followed = replicas.iter().find(follows).and_then(|it| it.leader);
    let may_lead_unseen = |member: &AskedNode| {
        let is_followed = Some(member.id) == followed && member.is_connected;
        let error = member.status.as_ref().err();
        error.is_some_and(|error| error.is_refusal || is_followed)
    };
    if members().any(may_lead_unseen) {
        return None;
    }
    let (log, voters) = (log_id(key), tally(cluster, key, |it| it.status.is_ok()));
    let is_lost_voter = |member: &AskedNode| {
        let replica = cluster.replica(member, key);
        replica.is_some_and(has_lost_history) && cluster.is_voter(key, member.id)
    };
    let mut logs = cluster.answering().flat_map(|(_, status)| &status.shards);
    let is_empty = |member: &AskedNode| {
        let (Ok(status), Some(replica)) = (&member.status, cluster.replica(member, key)) else {
            return false;
        };
        // A fixed roster does not show that the log was ever founded.
        let has_past = replica.roster.is_some() && !status.has_fixed_rosters();
        replica.log_end == 0 && (has_past || cluster.lists_other_disk(status))
    };
    Some(if !voters.is_majority() {
        Problem::TooFewAnswer { log, voters }
    } else if !tally(cluster, key, |it| !is_empty(it)).is_majority() {
        let empty = members().filter(|it| is_empty(it) && cluster.is_voter(key, it.id));
        let nodes = Vec::from_iter(empty.map(|it| format!("node {}", it.id))).join(", ");
        if members().any(|it| cluster.is_voter(key, it.id) && !is_empty(it)) {
            Problem::MostCopiesEmpty { log, nodes }
        } else {
            Problem::AllCopiesEmpty { log, nodes }
        }
    } else if voters.able < voters.all && members().any(is_lost_voter) {
        Problem::VoterLostHistory { log }
    } else if cluster.answering().any(|(_, status)| is_starved(status)) {
        Problem::LeaderlessWhileStarved { log }
    } else if logs.any(|it| it.role == Role::Idle) {
        Problem::LeaderlessAfterResize { log }
    } else {
        Problem::Leaderless { log }
    })
}

fn is_starved(status: &Status) -> bool {
    status.problems.iter().any(|it| it.kind == "starved")
}

fn has_lost_history(replica: &Log) -> bool {
    // A replica without blocks is new, or has a new disk.
    replica.whole_history == Some(false) && replica.log_end > 0
}

#[cfg(test)]
#[path = "cluster_tests.rs"]
mod tests;
