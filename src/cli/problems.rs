//! What is wrong with a cluster, in plain words, each with the command that helps.
//!
//! The input is the status of all nodes (`cluster.rs`). A problem that several logs share takes one
//! line.

use super::cluster::{Cluster, Log, Member, is_behind, rows};
use super::table::cell;
use serde_json::Value;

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
        match &member.said {
            Ok(said) => node(&mut found, member, said),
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
    unguarded(&mut found, cluster);
    for log in cluster.logs() {
        for (member, _) in cluster.answering() {
            if let Some(replica) = cluster.replica(member, log) {
                disk(&mut found, cluster, (log, member), replica);
            }
        }
        leadership(&mut found, cluster, log);
    }
    let found_any = !found.0.is_empty();
    for (member, said) in cluster.answering() {
        let reasons = rows(said, "reasons").filter_map(Value::as_str);
        // Log problems were already checked above, using the status of all nodes.
        for reason in reasons.filter(|reason| !found_any || !reason.starts_with("log ")) {
            found.add(format!("node {}: {reason}", member.id));
        }
    }
    let name = if cluster.is_set { "shard" } else { "log" };
    found.lines(name)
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
fn node(found: &mut Problems, member: &Member, said: &Value) {
    if said["stopping"] == true {
        found.add(format!("node {} is stopping", member.id));
    }
    if said["counters"]["disk_nearly_full"] == true {
        found.add(format!(
            "the disk of node {} is nearly full: free space, or bound the logs with log.retention",
            member.id
        ));
    }
}

/// Finds the nodes without access rules in a cluster in which others have them.
fn unguarded(found: &mut Problems, cluster: &Cluster) {
    let has_rules = |said: &Value| !said["security"]["rules_version"].is_null();
    if !cluster.answering().any(|(_, said)| has_rules(said)) {
        return;
    }
    for (member, _) in cluster.answering().filter(|(_, said)| !has_rules(said)) {
        found.add(format!(
            "node {} has no access rules, unlike other nodes, so anyone can use it: set \
             access.file and restart it",
            member.id
        ));
    }
}

/// Finds why a node's copy of a log is incomplete or closed.
fn disk(found: &mut Problems, cluster: &Cluster, (log, member): (Log, &Member), replica: &Value) {
    let (id, address) = (member.id, &member.address);
    let mut add = |text: String| found.add_log(cluster.name(log), text);
    let text = |key: &str| replica[key].as_str().filter(|text| !text.is_empty());
    match (replica["role"].as_str(), text("waits_for")) {
        (Some("failed"), _) => {
            let why = text("failed").unwrap_or("see the log of the node");
            add(format!("closed on node {id}: {why}"));
        }
        (Some("recovering"), _) => add(format!("node {id} is still recovering after its start")),
        (_, Some(waits_for)) => add(format!("node {id} {waits_for}")),
        (Some("opening"), None) => add(format!("node {id} is opening its epoch")),
        _ => {}
    }
    let (refuses, mirror) = (&replica["star"]["refuses"], &replica["star"]["mirror"]);
    if replica["role"] == "mirror" && mirror["state"] != "replicating" {
        add(format!(
            "node {id} does not mirror: {}",
            cell(&mirror["cause"])
        ));
    }
    if let Some(why) = refuses.as_str().filter(|why| !why.is_empty()) {
        add(format!("node {id} refuses appends: {why}"));
    }
    if replica["disk_full"] == true {
        add(format!(
            "the disk of node {id} is full, so it takes no records: free space, or bound the logs \
             with log.retention"
        ));
    }
    let damaged: u64 = rows(&replica["damage"], "faulty")
        .map(|range| range["end"].as_u64().unwrap_or(0) - range["from"].as_u64().unwrap_or(0))
        .sum();
    if damaged > 0 {
        let why = cell(&replica["damage"]["waits_for"]);
        add(format!(
            "{damaged} blocks are damaged on node {id} and not repaired yet ({why}): `millrace \
             scrub --repair --node {address}` asks the other nodes for them again"
        ));
    }
}

/// Checks that a log has a leader, and that each follower keeps up with it.
fn leadership(found: &mut Problems, cluster: &Cluster, log: Log) {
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
        link.is_some_and(|link| link["status"] != "disconnected" && link["status"] != "paused")
    };
    let (nodes, there) = (cluster.members.len(), 1 + followers().filter(takes).count());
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
        let cause = cell(&link["cause"]);
        let text = match link["status"].as_str() {
            _ if !link["diverged_at"].is_null() => format!(
                "nodes {from} and {to} hold different records: `millrace diverge show --node {} \
                 --node {}` shows the first difference",
                leader.address, follower.address
            ),
            Some("paused") => {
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
            Some("disconnected") if follower.said.is_err() && !follower.is_connected => continue,
            Some("disconnected") => {
                format!("node {from} has no connection to node {to}: {cause}")
            }
            _ if is_behind(link) => format!(
                "node {to} lacks records that node {from} has; it is catching up, see the table"
            ),
            _ => continue,
        };
        found.add_log(name.clone(), text);
    }
}

/// Why a log has no leader. `None` if it has a leader that cannot be queried.
fn no_leader(cluster: &Cluster, log: Log) -> Option<String> {
    let replicas = cluster
        .answering()
        .filter_map(|(member, _)| cluster.replica(member, log));
    let replicas: Vec<&Value> = replicas.collect();
    let told = |state: &str| replicas.iter().any(|replica| replica["role"] == state);
    // A secondary has no leaders.
    if told("mirror") && !told("follower") {
        return None;
    }
    let follows = |replica: &&&Value| replica["following"]["status"] == "replicating";
    let followed = replicas
        .iter()
        .find(follows)
        .and_then(|replica| replica["leader"].as_u64());
    let is_silent = |member: &Member| Some(member.id) == followed && member.said.is_err();
    let leads_unasked = cluster
        .members
        .iter()
        .any(|one| is_silent(one) && one.is_connected);
    // In a mesh each node leads its own logs, and an unreachable node is already reported.
    if leads_unasked || !cluster.is_set || told("opening") || told("failed") && replicas.len() == 1
    {
        return None;
    }
    let (nodes, there) = (cluster.members.len(), cluster.answering().count());
    let needed = nodes / 2 + 1;
    Some(if there < needed {
        format!(
            "no leader, so appends fail: {there} of {nodes} nodes answer, {needed} must run and \
             reach each other; start the others"
        )
    } else {
        "no leader, so appends fail; an election takes a few seconds: if this persists, read the \
         nodes' log lines (after a restore, one new node must be started with --new-member)"
            .to_owned()
    })
}
