//! Carries a plan out: lists the new nodes, moves the shards, and removes the other nodes.
//!
//! Each stage looks at the cluster, gives the orders that are still missing, and looks again. So a
//! lost order or a new leader costs one round.

use super::ask_newest;
use super::plan::{Plan, group, led};
use crate::cli::cluster::progress;
use crate::cli::http::{admin_port_of, post};
use crate::cli::{Failure, say};
use millrace::status::cluster::{Cluster, Member};
use millrace::status_json::{LinkState, Log, Status};
use millrace::types::NodeId;
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::time::{Duration, Instant};

/// The pause between two looks.
const PAUSE: Duration = Duration::from_millis(200);
/// How long the command waits for the nodes to reconnect, once all is done.
const RECONNECT: Duration = Duration::from_secs(3);
/// The least time between two progress lines.
const LINE_EVERY: Duration = Duration::from_secs(2);

/// What a stage still waits for, the most telling first. Empty once it is done.
type Waits = Vec<String>;

struct Run<'a> {
    plan: &'a Plan,
    addresses: Vec<String>,
    patience: Duration,
    /// The passes that each node's scrub must reach in each shard.
    passes: BTreeMap<(u32, u16), u64>,
}

pub(super) fn carry_out(plan: &Plan, cluster: &Cluster, patience: Duration) -> Result<(), Failure> {
    // The nodes that stay come first, because the first answer supplies the list.
    let mut members = Vec::from_iter(cluster.answering().map(|(member, _)| member));
    members.sort_by_key(|it| plan.removed.contains(&it.id));
    let new = plan
        .wanted
        .nodes
        .iter()
        .filter(|it| plan.added.contains_key(&it.id));
    let listed = members.iter().map(|it| &it.address);
    let mut run = Run {
        plan,
        addresses: listed.chain(new.map(|it| &it.address)).cloned().collect(),
        patience,
        passes: BTreeMap::new(),
    };
    // The usual causes of a refused order should show before anything changes.
    for (member, status) in cluster.answering() {
        post(
            &admin_port_of(&member.address, status)?,
            "/resize/moves",
            "[]",
        )?;
    }
    run.until_done(Run::scrub)?;
    run.until_done(|run, cluster| Ok(run.list(cluster, &[])))?;
    run.until_done(|run, cluster| Ok(run.shards(cluster)))?;
    let stays = |it: &&Member| !plan.removed.contains(&it.id);
    let staying = ask_newest(&run.addresses)?;
    run.addresses = staying
        .members
        .iter()
        .filter(stays)
        .map(|it| it.address.clone())
        .collect();
    run.until_done(|run, cluster| Ok(run.list(cluster, &plan.removed)))?;
    // A new list closes all connections. `status` should not meet them closed.
    let until = Instant::now() + RECONNECT;
    std::thread::sleep(PAUSE);
    while Instant::now() < until && ask_newest(&run.addresses).is_ok_and(|it| is_reconnecting(&it))
    {
        std::thread::sleep(PAUSE);
    }
    Ok(())
}

/// Whether a link between two nodes that answer is down.
fn is_reconnecting(cluster: &Cluster) -> bool {
    let answers = |node| cluster.answering().any(|(it, _)| it.id == node);
    let mut links = cluster.answering().flat_map(|(_, status)| &status.links);
    links.any(|it| it.status == LinkState::Disconnected && answers(it.peer))
}

impl Run<'_> {
    fn until_done(
        &mut self,
        stage: impl Fn(&mut Self, &Cluster) -> Result<Waits, Failure>,
    ) -> Result<(), Failure> {
        let (mut last, mut moved_at, mut said_at) = (Waits::new(), Instant::now(), Instant::now());
        loop {
            let waits = match ask_newest(&self.addresses) {
                Ok(cluster) => stage(self, &cluster)?,
                Err(Failure::Failed(why) | Failure::Input(why)) => vec![why],
            };
            let Some(first) = waits.first() else {
                return Ok(());
            };
            let line = match waits.len() {
                1 => first.clone(),
                count => format!("{first}; {} more", count - 1),
            };
            if waits != last {
                (last, moved_at) = (waits, Instant::now());
            }
            if moved_at.elapsed() > self.patience {
                return Err(Failure::Failed(format!(
                    "no progress for {} s: {line}; fix: see `millrace status`, then repeat the \
                     command, or apply the former file to turn back",
                    self.patience.as_secs()
                )));
            }
            if said_at.elapsed() >= LINE_EVERY && moved_at > said_at - LINE_EVERY {
                said_at = Instant::now();
                say(format_args!("{line}"))?;
            }
            std::thread::sleep(PAUSE);
        }
    }

    /// Scrubs the copies that stay of each shard that is to have fewer.
    fn scrub(&mut self, cluster: &Cluster) -> Result<Waits, Failure> {
        let mut waits = Waits::new();
        for (member, status) in cluster.answering() {
            let mut needs_order = false;
            for (log, shard) in status.shards.iter().zip(&self.plan.shards) {
                let shrinks = shard.to.nodes.len() < shard.from.nodes.len();
                if !shrinks || !log.damage.scrubbed || !shard.keepers().any(|id| id == member.id) {
                    continue;
                }
                // A pass that is under way has read a part already, and a restart counts from 0.
                let (done, running) = (log.counters.scrubs, log.damage.running.as_ref());
                let next = done + 1 + u64::from(running.is_some());
                let needed = self.passes.entry((member.id, log.shard)).or_insert(next);
                *needed = next.min(*needed);
                if done < *needed {
                    let (read, id) = (running.map_or(0, |it| it.bytes) >> 20, member.id);
                    waits.push(format!(
                        "shard {}: scrubbing node {id}, {read} MiB",
                        log.shard
                    ));
                    needs_order |= running.is_none();
                }
            }
            waits.extend(
                needs_order
                    .then(|| order(member, "/scrub/now", ""))
                    .flatten(),
            );
        }
        self.plan.check_damage(cluster).map_err(Failure::Failed)?;
        Ok(waits)
    }

    /// Makes the list that of the file, with the nodes that leave unless they are in `remove`.
    fn list(&self, cluster: &Cluster, remove: &[u32]) -> Waits {
        let Plan { wanted, added, .. } = self.plan;
        let has_list = |status: &Status| {
            let listed = |id: u32| status.members.iter().find(|it| it.node == id);
            let copies = status.resize.as_ref().and_then(|it| it.copies);
            let mut nodes = wanted.nodes.iter();
            copies == Some(wanted.copies() as u32)
                && nodes.all(|node| listed(node.id).is_some_and(|it| it.rack == node.rack))
                && remove.iter().all(|id| listed(*id).is_none())
        };
        let Some((leader, _)) = led(cluster, 0) else {
            return vec!["shard 0 has no leader".to_owned()];
        };
        let node = |node: &millrace::plans::cluster::Node| {
            let disk = added
                .get(&node.id)
                .and_then(|it| it.resize.clone()?.waiting_disk);
            json!({ "id": node.id, "address": node.address, "rack": node.rack, "disk": disk })
        };
        let nodes: Vec<Value> = wanted.nodes.iter().map(node).collect();
        let change = json!({ "copies": wanted.copies(), "nodes": nodes, "remove": remove });
        // An unchanged list is not written again.
        let mut waits = Waits::from_iter(order(leader, "/resize/nodes", &change.to_string()));
        let staying = cluster
            .answering()
            .filter(|(it, _)| wanted.node(it.id).is_some());
        let lagging = staying.filter(|(_, status)| !has_list(status));
        waits.extend(lagging.map(|(member, _)| {
            format!(
                "node {} lacks the new list; its log lines name a refusal",
                member.id
            )
        }));
        // The leader of shard 0 carries the list into the topology of a star.
        let status = leader.status.as_ref().expect("it leads");
        let mut clusters = status.star.iter().flat_map(|it| &it.clusters);
        let ids = status.members.iter().map(|it| it.node);
        if let Some(own) = clusters.find(|it| it.id == status.cluster)
            && !own.nodes.iter().map(|it| it.id).eq(ids)
        {
            waits.push("the star's topology lacks the new list".to_owned());
        }
        waits
    }

    /// Gives each leader the targets that it lacks.
    fn shards(&self, cluster: &Cluster) -> Waits {
        let (mut waits, mut later) = (Waits::new(), Waits::new());
        let mut targets: BTreeMap<u32, (&Member, Vec<Value>)> = BTreeMap::new();
        for (shard, planned) in self.plan.shards.iter().enumerate() {
            let (to, name) = (&planned.to, format!("shard {shard}"));
            let Some((leader, log)) = led(cluster, shard) else {
                waits.push(format!("{name} has no leader"));
                continue;
            };
            let roster = log.roster.as_ref();
            if roster.is_none_or(|it| group(&it.to, it.preferred) != *to) {
                let nodes = Vec::from_iter(to.nodes.iter().map(|it| it.0));
                let target = json!({ "shard": shard, "nodes": nodes, "leader": to.leader.0 });
                let (_, given) = targets.entry(leader.id).or_insert((leader, Vec::new()));
                given.push(target);
                later.push(format!("{name}: its move to {to} has not begun"));
            } else if let Some(line) = progress(log) {
                waits.push(format!("{name}: {line}"));
            } else {
                later.extend(finish(cluster, leader, log, to.leader));
            }
        }
        for (leader, given) in targets.into_values() {
            waits.extend(order(leader, "/resize/moves", &json!(given).to_string()));
        }
        waits.extend(later);
        waits
    }
}

/// After a shard's move, waits for the deletions, and hands over to the preferred leader. A node
/// that does not answer does both when it returns.
fn finish(cluster: &Cluster, leader: &Member, log: &Log, preferred: NodeId) -> Option<String> {
    let (shard, roster) = (log.shard, log.roster.as_ref()?);
    let mut former = cluster
        .answering()
        .filter(|(it, _)| !roster.to.contains(&it.id));
    let has_copy = |it: &Status| it.shard(shard).is_some_and(|it| it.damage.bytes > 0);
    if let Some((member, _)) = former.find(|(_, status)| has_copy(status)) {
        return Some(format!(
            "shard {shard}: node {} still has its copy",
            member.id
        ));
    }
    let is_up = cluster.answering().any(|(it, _)| it.id == preferred.0);
    (is_up && leader.id != preferred.0).then(|| {
        let refused = order(leader, &format!("/shards/{shard}/promote/{preferred}"), "");
        refused.unwrap_or_else(|| format!("shard {shard}: handing over to node {preferred}"))
    })
}

/// Sends an order. Returns why it failed.
fn order(member: &Member, path: &str, body: &str) -> Option<String> {
    let port = admin_port_of(&member.address, member.status.as_ref().ok()?);
    match port.and_then(|port| post(&port, path, body)) {
        Ok(()) => None,
        Err(Failure::Failed(why) | Failure::Input(why)) => {
            let why = why.split("; fix: ").next().unwrap_or_default();
            Some(format!("node {}: {why}", member.id))
        }
    }
}
