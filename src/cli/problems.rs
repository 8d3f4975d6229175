//! What is wrong with a cluster, in plain words, each with the command that helps.
//!
//! The input is the status of all nodes (`cluster.rs`). A problem that several logs share takes one
//! line.

use super::cluster::{Cluster, JOIN_FIX, LogId, Member, is_behind};
use super::nodes::is_refusal;
use super::table::cell;
use millrace::limits::NEAR_LIMIT_PERCENT;
use millrace::status_json::{LinkState, Log, MirrorState, Role, Status};
use millrace::wire::code::Code;
use std::collections::BTreeMap;

/// Most logs listed by name in one line. Beyond that they are only counted.
const NAMED: usize = 8;

/// Problems in the order in which they were found.
#[derive(Default)]
struct Problems(Vec<(String, Vec<String>)>);

/// Every problem, one line each; none if all is well.
pub(super) fn problems(cluster: &Cluster) -> Vec<String> {
    let mut found = Problems::default();
    for stranger in &cluster.strangers {
        found.add(stranger.clone());
    }
    for member in &cluster.members {
        match &member.status {
            Ok(status) => node_problems(&mut found, member, status),
            Err(why) if is_refusal(why) => {
                found.add(format!(
                    "node {} runs, but cannot be asked: {why}",
                    member.id
                ));
            }
            Err(why) if member.is_connected => found.add(format!(
                "node {} runs and other nodes are connected to it, but it does not answer here: \
                 {why}",
                member.id
            )),
            Err(why) => found.add(format!(
                "node {id} does not answer: {why}; if its disk is lost, run `millrace replace \
                 {id} --config FILE` on the new machine",
                id = member.id
            )),
        }
    }
    missing_rules(&mut found, cluster);
    different_rules(&mut found, cluster);
    for log in cluster.logs() {
        for (member, _) in cluster.answering() {
            if let Some(replica) = cluster.replica(member, log) {
                replica_problems(&mut found, cluster, member, replica);
            }
        }
        leadership(&mut found, cluster, log);
    }
    let found_any = !found.0.is_empty();
    for (member, status) in cluster.answering() {
        let reasons = status.reasons.iter();
        // Log problems were already checked above, using the status of all nodes.
        for reason in reasons.filter(|reason| !found_any || !reason.starts_with("log ")) {
            found.add(format!("node {}: {reason}", member.id));
        }
    }
    let name = if cluster.is_set { "shard" } else { "log" };
    found.lines(name)
}

/// What needs attention but works for now, one line each. Nodes with the same text share a line.
pub(super) fn warnings(cluster: &Cluster) -> Vec<String> {
    let mut found = Problems::default();
    for (member, status) in cluster.answering() {
        // An edge is often offline. That is a problem only when a loss is near.
        let tasks = status.bucket.iter().flat_map(|bucket| &bucket.tasks);
        for task in tasks.filter(|task| task.pending > 0 && task.status != LinkState::Replicating) {
            found.add(format!(
                "task {} of node {} is {} with {} records pending: `millrace forward list --node \
                 {}` says why",
                task.name, member.id, task.status, task.pending, member.address
            ));
        }
        for log in status.shards.iter().filter(|log| log.open) {
            if let Some(doubt) = &log.doubt {
                let (id, shard) = (member.id, cluster.name(log.id()));
                found.add(format!(
                    "node {id} {}, in shard {shard}; it is catching up",
                    doubt.text
                ));
            }
        }
        for warning in status.security.iter().flat_map(|it| &it.warnings) {
            found.add_log(member.id.to_string(), warning.clone());
        }
    }
    for log in cluster.logs() {
        let leader = cluster.leader(log).and_then(|it| cluster.replica(it, log));
        if let Some(percent @ NEAR_LIMIT_PERCENT..100) = leader.and_then(percent_of_limit) {
            found.add(format!(
                "shard {} has reached {percent} percent of its limit, at which it refuses appends; \
                 fix: {}",
                cluster.name(log),
                Code::RetentionFull.fix()
            ));
        }
    }
    for (log @ (origin, shard), cursor) in cluster.cursors().filter(|(_, it)| it.missed > 0) {
        let origin = (!cluster.is_set).then(|| format!(" --origin {origin}"));
        found.add(format!(
            "cursor {name} of shard {} has missed {} records, which retention removed; fix: \
             `millrace cursor set {name} --shard {shard}{} --from start` goes on without them, \
             and `cursor delete` removes an unused cursor",
            cluster.name(log),
            cursor.missed,
            origin.unwrap_or_default(),
            name = cursor.name
        ));
    }
    found.lines("node")
}

/// How much of the limit of `hard` retention a leader has used.
fn percent_of_limit(replica: &Log) -> Option<u64> {
    let size = replica.size.filter(|_| replica.role == Role::Leader)?;
    size.record_bytes
        .saturating_mul(100)
        .checked_div(size.refuse_bytes?)
}

impl Problems {
    fn add(&mut self, text: String) {
        self.0.push((text, Vec::new()));
    }

    fn add_log(&mut self, log: String, text: String) {
        match self.0.iter_mut().find(|(known, _)| *known == text) {
            Some((_, logs)) => logs.push(log),
            None => self.0.push((text, vec![log])),
        }
    }

    fn lines(self, name: &str) -> Vec<String> {
        let line = |(text, logs): (String, Vec<String>)| match logs.len() {
            0 => text,
            1 => format!("{name} {}: {text}", logs[0]),
            2..=NAMED => format!("{name}s {}: {text}", logs.join(", ")),
            count => {
                let first = logs[..NAMED].join(", ");
                format!("{name}s {first} and {} more: {text}", count - NAMED)
            }
        };
        self.0.into_iter().map(line).collect()
    }
}

/// Finds the problems that concern a whole node instead of one log.
fn node_problems(found: &mut Problems, member: &Member, status: &Status) {
    if status.stopping {
        found.add(format!("node {} is stopping", member.id));
    }
    if status.resize.as_ref().is_some_and(|it| it.needs_join) {
        let (id, shards) = (member.id, status.shards.len());
        found.add(format!(
            "node {id} {JOIN_FIX} and cluster.shards = {shards}"
        ));
    }
    if status.counters.disk_nearly_full {
        found.add(format!(
            "the disk of node {} is nearly full: free space, or use a larger disk",
            member.id
        ));
    }
}

/// Finds the nodes without access rules in a cluster in which others have them.
fn missing_rules(found: &mut Problems, cluster: &Cluster) {
    let has_rules = |status: &Status| {
        let security = status.security.as_ref();
        security.is_some_and(|it| it.rules_version.is_some())
    };
    if !cluster.answering().any(|(_, status)| has_rules(status)) {
        return;
    }
    for (member, _) in cluster.answering().filter(|(_, status)| !has_rules(status)) {
        found.add(format!(
            "node {} has no access rules, unlike other nodes, so anyone can use it: set \
             access.file and restart it",
            member.id
        ));
    }
}

/// Finds the nodes whose access rules differ from those of most nodes. In a tie it names all.
fn different_rules(found: &mut Problems, cluster: &Cluster) {
    let mut groups: BTreeMap<&str, Vec<u32>> = BTreeMap::new();
    for (member, status) in cluster.answering() {
        let security = status.security.as_ref();
        if let Some(digest) = security.and_then(|it| it.rules_digest.as_deref()) {
            groups.entry(digest).or_default().push(member.id);
        }
    }
    let all: usize = groups.values().map(Vec::len).sum();
    for id in groups.values().filter(|ids| 2 * ids.len() <= all).flatten() {
        found.add(format!(
            "the access rules of node {id} differ from those of other nodes: compare them with \
             `millrace token list`, and copy the right access.file to every node"
        ));
    }
}

/// Finds why a node's copy of a log is incomplete or closed.
fn replica_problems(found: &mut Problems, cluster: &Cluster, member: &Member, replica: &Log) {
    let (id, address) = (member.id, &member.address);
    let mut add = |text: String| found.add_log(cluster.name(replica.id()), text);
    let (failed, waits_for) = (&replica.failed, &replica.waits_for);
    match replica.role {
        Role::Failed if failed.is_empty() => {
            add(format!("closed on node {id}: see the log of the node"));
        }
        Role::Failed => add(format!("closed on node {id}: {failed}")),
        Role::Recovering => add(format!("node {id} is still recovering after its start")),
        _ if !waits_for.is_empty() => add(format!("node {id} {waits_for}")),
        Role::Opening => add(format!("node {id} is opening its epoch")),
        _ => {}
    }
    if let Some(doubt) = replica.doubt.as_ref().filter(|_| !replica.open) {
        add(format!("node {id} {}; fix: {}", doubt.text, doubt.fix));
    }
    if replica.role == Role::Mirror && !replica.mirror_is(MirrorState::Replicating) {
        let cause = cell(replica.mirror().map(|it| &it.cause));
        add(format!("node {id} does not mirror: {cause}"));
    }
    if let Some(star) = replica.star.as_ref().filter(|it| !it.refuses.is_empty()) {
        add(format!("node {id} refuses appends: {}", star.refuses));
    }
    if replica.disk_full {
        add(format!(
            "the disk of node {id} is full, so it takes no records: {}",
            Code::NoSpace.fix()
        ));
    }
    if percent_of_limit(replica).is_some_and(|percent| percent >= 100) {
        add(format!(
            "node {id} refuses appends: {}; fix: {}",
            Code::RetentionFull.text(),
            Code::RetentionFull.fix()
        ));
    }
    let ranges = replica.damage.faulty.iter();
    let damaged: u64 = ranges.map(|range| range.end - range.from).sum();
    if damaged > 0 {
        let why = match &*replica.damage.waits_for {
            "" => String::new(),
            why => format!(" ({why})"),
        };
        add(format!(
            "{damaged} blocks are damaged on node {id} and not repaired yet{why}: `millrace \
             scrub --repair --node {address}` asks the other nodes for them again"
        ));
    }
}

/// Checks that a log has a leader, and that each follower keeps up with it.
fn leadership(found: &mut Problems, cluster: &Cluster, log: LogId) {
    let name = cluster.name(log);
    let Some(leader) = cluster.leader(log) else {
        if let Some(text) = no_leader(cluster, log) {
            found.add_log(name, text);
        }
        return;
    };
    let followers = || {
        cluster
            .members
            .iter()
            .filter(|member| member.id != leader.id)
    };
    let takes = |follower: &&Member| {
        let link = cluster.link(log, follower);
        link.is_some_and(|link| !matches!(link.status, LinkState::Disconnected | LinkState::Paused))
    };
    let (there, nodes) = weakest(cluster, log, |it| it.id == leader.id || takes(&it));
    let needed = nodes / 2 + 1;
    if cluster.is_set && there < needed {
        found.add_log(
            name.clone(),
            format!(
                "nothing can be committed, so appends wait: {there} of {nodes} nodes take its \
                 records, {needed} are needed"
            ),
        );
    }
    for follower in followers() {
        let Some(link) = cluster.link(log, follower) else {
            continue;
        };
        let (from, to) = (leader.id, follower.id);
        let cause = cell(&link.cause);
        let text = match link.status {
            _ if link.diverged_at.is_some() => format!(
                "nodes {from} and {to} hold different records: `millrace diverge show --node {} \
                 --node {}` shows the first difference",
                leader.address, follower.address
            ),
            LinkState::Paused => {
                // Only the node that paused the link can resume it.
                let resume =
                    |peer, at| format!(": `millrace link resume {peer} --node {at}` resumes it");
                let fix = match &cause[..] {
                    "manual" => resume(to, &leader.address),
                    "follower: manual" => resume(from, &follower.address),
                    _ => String::new(),
                };
                format!("replication from node {from} to node {to} is paused ({cause}){fix}")
            }
            // An unreachable node is reported once, above.
            LinkState::Disconnected if follower.status.is_err() && !follower.is_connected => {
                continue;
            }
            LinkState::Disconnected => {
                format!("node {from} has no connection to node {to}: {cause}")
            }
            // A learner is behind by nature. The line about its move shows how far.
            _ if !cluster.voters(log).iter().any(|it| it.contains(&to)) => continue,
            _ if is_behind(link) => format!(
                "node {to} lacks records that node {from} has; it is catching up, see the table"
            ),
            _ => continue,
        };
        found.add_log(name.clone(), text);
    }
}

/// How many of a log's voters count, and their number. In a joint step, the half that falls short.
fn weakest(cluster: &Cluster, log: LogId, counts: impl Fn(&Member) -> bool) -> (usize, usize) {
    let tally = |voters: Vec<u32>| {
        let members = cluster.members.iter().filter(|it| voters.contains(&it.id));
        (members.filter(|it| counts(it)).count(), voters.len())
    };
    let halves = cluster.voters(log).into_iter().map(tally);
    halves
        .min_by_key(|(there, nodes)| 2 * there > *nodes)
        .unwrap_or_default()
}

/// Why a log has no leader. `None` if it has a leader that cannot be queried.
fn no_leader(cluster: &Cluster, log: LogId) -> Option<String> {
    let replicas = cluster
        .answering()
        .filter_map(|(member, _)| cluster.replica(member, log));
    let replicas: Vec<&Log> = replicas.collect();
    let has_role = |role: Role| replicas.iter().any(|replica| replica.role == role);
    // A secondary has no leaders.
    if has_role(Role::Mirror) && !has_role(Role::Follower) {
        return None;
    }
    let follows = |replica: &&&Log| {
        let link = replica.following.as_ref();
        link.is_some_and(|link| link.status == LinkState::Replicating)
    };
    let followed = replicas
        .iter()
        .find(follows)
        .and_then(|replica| replica.leader);
    let is_silent = |member: &Member| Some(member.id) == followed && member.status.is_err();
    let has_silent_leader = cluster
        .members
        .iter()
        .any(|one| is_silent(one) && one.is_connected);
    let refuses = |member: &Member| member.status.as_ref().is_err_and(|why| is_refusal(why));
    // In a mesh each node leads its own logs, and an unreachable node is already reported.
    if has_silent_leader
        || cluster.members.iter().any(refuses)
        || !cluster.is_set
        || has_role(Role::Opening)
        || has_role(Role::Failed) && replicas.len() == 1
    {
        return None;
    }
    let (there, nodes) = weakest(cluster, log, |it| it.status.is_ok());
    let needed = nodes / 2 + 1;
    Some(if there < needed {
        format!(
            "no leader, so appends fail: {there} of {nodes} nodes answer, {needed} must run and \
             reach each other; start the others"
        )
    } else if there < nodes && replicas.iter().any(|it| !it.damage.faulty.is_empty()) {
        "no leader, so appends fail: a node with damage may not vote until it has caught up; start \
         the nodes that do not answer"
            .to_owned()
    } else if cluster
        .answering()
        .any(|(_, it)| it.shards.iter().any(|it| it.role == Role::Idle))
    {
        "no leader, so appends fail; if this persists, read the nodes' log lines: all nodes of a \
         new cluster need the same cluster.copies, a restore must run on each, and a shard that \
         lost most of its copies needs --new-member=SHARD"
            .to_owned()
    } else {
        "no leader, so appends fail; an election takes a few seconds: if this persists, read the \
         nodes' log lines (after a restore, one new node must be started with --new-member)"
            .to_owned()
    })
}
