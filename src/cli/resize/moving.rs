//! Carries a plan out: lists the new nodes, moves the shards, and removes the other nodes.
//!
//! Each stage looks at the cluster, gives the orders that are still missing, and looks again. So a
//! lost order or a new leader costs one round.
//!
//! The first change of the list raises its version, and every later order names that version. So
//! only one plan at a time moves shards, and a command ends when it sees that another has begun.

use super::plan::{Plan, group, led};
use super::waiting::{Wait, Waiting};
use super::{ask_newest, newest};
use crate::cli::Failure;
use crate::cli::cluster::progress;
use crate::cli::http::{admin_port_of, post};
use crate::cli::node::same_id::Running;
use crate::cli::nodes::status;
use millrace::limits::SPACE_RESERVE;
use millrace::plans::cluster::Version;
use millrace::status::cluster::{AskedNode, Cluster};
use millrace::status_json::{LinkState, Log, Role, Status};
use millrace::types::NodeId;
use millrace::wire::capability::Capability;
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::time::{Duration, Instant};

/// The first pause of a stage. Most steps of an idle cluster take no longer.
const FIRST_PAUSE: Duration = Duration::from_millis(25);
/// The longest pause between two looks.
pub(super) const PAUSE: Duration = Duration::from_millis(200);
/// How long the command waits for the nodes to reconnect, once all is done.
const RECONNECT: Duration = Duration::from_secs(3);
/// How long it waits for the preferred leaders. One that is still copying takes over later.
const HAND_BACK: Duration = Duration::from_secs(5);

/// What a stage still waits for, the most telling first. Empty once it is done.
type Waits = Vec<Wait>;

struct Run<'a> {
    plan: &'a Plan,
    addresses: Vec<String>,
    patience: Duration,
    /// The passes that each node's scrub must reach in each shard.
    passes: BTreeMap<(u32, u16), u64>,
    /// The version of the list that this plan holds. None while a node is too old to check it.
    base: Option<(u32, u32)>,
    /// Whether the leader of shard 0 has taken this plan's list.
    has_begun: bool,
    /// The cluster at the last look.
    seen: Version,
}

pub(super) fn carry_out(
    plan: &Plan,
    cluster: &Cluster,
    patience: Duration,
) -> Result<Version, Failure> {
    // The nodes that stay come first, because the first answer supplies the list.
    let mut members = Vec::from_iter(cluster.answering().map(|(member, _)| member));
    members.sort_by_key(|it| plan.removed.contains(&it.id));
    let new = plan
        .wanted
        .nodes
        .iter()
        .filter(|it| plan.added.contains_key(&it.id));
    let listed = members.iter().map(|it| &it.address);
    let has_versions = cluster
        .answering()
        .map(|(_, it)| it)
        .chain(plan.added.values())
        .all(|it| it.can(Capability::SharedFacts));
    let mut run = Run {
        plan,
        addresses: listed.chain(new.map(|it| &it.address)).cloned().collect(),
        patience,
        passes: BTreeMap::new(),
        base: has_versions.then(|| newest(cluster).list_version()),
        has_begun: false,
        seen: Version::of(newest(cluster)),
    };
    // The usual causes of a refused order should show before anything changes.
    for (member, status) in cluster.answering() {
        post(
            &admin_port_of(&member.address, status)?,
            "/resize/moves",
            "[]",
        )?;
    }
    greet_new_nodes(plan, cluster)?;
    run.until_done(Run::scrub)?;
    run.until_done(|run, cluster| Ok(run.list(cluster, &[])))?;
    run.until_done(|run, cluster| Ok(run.shards(cluster)))?;
    let stays = |it: &&AskedNode| !plan.removed.contains(&it.id);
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
    hand_back(&run.addresses);
    Ok(run.seen)
}

/// Hands all logs to their preferred leaders, which would take over by themselves only later. A new
/// stream chooses free logs by their present leaders.
pub(in crate::cli) fn hand_back(addresses: &[String]) {
    let until = Instant::now() + HAND_BACK;
    while let Ok(cluster) = ask_newest(addresses) {
        let mut is_done = true;
        for (member, status) in cluster
            .answering()
            .filter(|(_, it)| it.can(Capability::Recovery))
        {
            let mut pairs = Vec::new();
            for log in status.shards.iter().filter(|it| it.role == Role::Leader) {
                let to = log.roster.as_ref().map_or(member.id, |it| it.preferred);
                if to != member.id
                    && let Some((_, successor)) = cluster.answering().find(|(it, _)| it.id == to)
                {
                    is_done = false;
                    if successor
                        .shard(log.shard)
                        .is_some_and(|it| it.roster == log.roster)
                    {
                        pairs.push((log.shard, to));
                    }
                }
            }
            if !pairs.is_empty() {
                order(member, "/resize/leaders", &json!(pairs).to_string());
            }
        }
        let is_open = |it: &Log| it.open || it.role == Role::Mirror || it.role == Role::Idle;
        if is_done
            && cluster
                .answering()
                .all(|(_, it)| it.shards.iter().all(is_open))
            || Instant::now() >= until
        {
            break;
        }
        std::thread::sleep(PAUSE);
    }
}

/// Lets a member try its handshake with each new node. A wrong secret shows in no status, and would
/// otherwise show only after the node has used up its id.
fn greet_new_nodes(plan: &Plan, cluster: &Cluster) -> Result<(), Failure> {
    let mut members = cluster.answering();
    let Some((member, status)) = members.find(|(_, it)| it.can(Capability::SharedFacts)) else {
        return Ok(());
    };
    for node in plan
        .wanted
        .nodes
        .iter()
        .filter(|it| plan.added.contains_key(&it.id))
    {
        let body = json!({ "id": node.id, "address": node.address }).to_string();
        let greeted = post(
            &admin_port_of(&member.address, status)?,
            "/resize/greet",
            &body,
        );
        greeted.map_err(|(Failure::Failed(why) | Failure::Input(why))| {
            Failure::Failed(format!(
                "node {} cannot work with new node {}: {why}",
                member.id, node.id
            ))
        })?;
    }
    Ok(())
}

/// Lists a node's address anew wherever a member looks for that node on a lost machine.
///
/// Configurations still name the machines that were replaced. Only the node list overruled them,
/// and a restore begins a new list. In any other cluster, such an address is a deliberate route.
fn overrule_old_addresses(plan: &Plan, cluster: &Cluster) -> Waits {
    let mut waits = Waits::new();
    let is_restored = |it: &Status| {
        it.resize
            .as_ref()
            .is_some_and(|it| it.restored_from.is_some())
    };
    if !cluster.answering().any(|(_, it)| is_restored(it)) {
        return waits;
    }
    for (member, own) in cluster.answering().filter(|(_, it)| it.number() != 0) {
        // A connection proves nothing, because the peer may have dialed it.
        for peer in own.members.iter().filter(|it| it.node != member.id) {
            let find = |address: &String| {
                let status = status(address).ok()?;
                (status.disk() == peer.disk_number()).then(|| Running {
                    address: address.clone(),
                    status,
                })
            };
            if let Some(node) = plan.wanted.node(peer.node)
                && node.address != peer.address
                && let Some(found) = find(&node.address)
                && find(&peer.address).is_none()
            {
                let misled = Running {
                    address: member.address.clone(),
                    status: own.clone(),
                };
                waits.push(Wait::from(match misled.list(&found, false) {
                    Ok(()) => format!("node {} learns where node {} is", member.id, node.id),
                    Err(Failure::Failed(why) | Failure::Input(why)) => why,
                }));
            }
        }
    }
    waits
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
        let mut waiting = Waiting::new(self.patience);
        let mut pause = FIRST_PAUSE;
        loop {
            let waits = match ask_newest(&self.addresses) {
                Ok(cluster) => {
                    cluster
                        .newest()
                        .map_or(Ok(()), |it| self.check_version(it))?;
                    waiting.measure(&cluster);
                    let mut waits = overrule_old_addresses(self.plan, &cluster);
                    waits.extend(stage(self, &cluster)?);
                    waits
                }
                Err(Failure::Failed(why) | Failure::Input(why)) => vec![why.into()],
            };
            if waits.is_empty() {
                return Ok(());
            }
            waiting.go_on(&waits)?;
            std::thread::sleep(pause);
            pause = PAUSE.min(pause * 3 / 2);
        }
    }

    /// Fails if another plan has changed the list.
    fn check_version(&mut self, newest: &Status) -> Result<(), Failure> {
        let (found, now) = (newest.list_version(), Version::of(newest));
        if self.base.is_some_and(|base| found > base) {
            return Err(Failure::Failed(format!(
                "the cluster has changed under this plan ({}); fix: if another command is at work, \
                 let it end and see `millrace node list`; else repeat this one",
                self.seen.changes_until(&now)
            )));
        }
        self.seen = now;
        Ok(())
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
                    waits.push(
                        format!("shard {}: scrubbing node {id}, {read} MiB", shard.name).into(),
                    );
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
    fn list(&mut self, cluster: &Cluster, remove: &[u32]) -> Waits {
        let Plan { wanted, added, .. } = self.plan;
        let has_list = |status: &Status| {
            let mut ids = status.members.iter().map(|it| it.node);
            status.list_version().0 > 0
                && wanted.is_listed_by(status)
                && !ids.any(|id| remove.contains(&id))
        };
        let Some((leader, _)) = led(cluster, 0) else {
            return vec!["shard 0 has no leader".to_owned().into()];
        };
        let node = |node: &millrace::plans::cluster::Node| {
            let disk = added
                .get(&node.id)
                .and_then(|it| it.resize.clone())
                .and_then(|it| it.waiting_disk.or(it.disk));
            json!({ "id": node.id, "address": node.address, "rack": node.rack, "disk": disk })
        };
        let nodes: Vec<Value> = wanted.nodes.iter().map(node).collect();
        let change = json!({ "copies": wanted.copies(), "nodes": nodes, "remove": remove });
        let status = leader.status.as_ref().expect("it leads");
        if !self.has_begun || !has_list(status) {
            if let Some(refused) = order(leader, "/resize/nodes", &self.based(change).to_string()) {
                return vec![refused];
            }
            self.base = self.base.map(|(count, _)| (count + 1, leader.id));
            self.has_begun = true;
            return vec!["the nodes are getting the new list".to_owned().into()];
        }
        let mut waits = Waits::new();
        let staying = cluster
            .answering()
            .filter(|(it, _)| wanted.node(it.id).is_some());
        let lagging =
            staying.filter(|(_, it)| !has_list(it) || Some(it.list_version()) < self.base);
        waits.extend(lagging.map(|(member, _)| {
            format!(
                "node {} lacks the new list; its log lines name a refusal",
                member.id
            )
            .into()
        }));
        // The leader of shard 0 carries the list into the topology of a star.
        let mut clusters = status.star.iter().flat_map(|it| &it.clusters);
        let ids = status.members.iter().map(|it| it.node);
        if let Some(own) = clusters.find(|it| it.id == status.cluster)
            && !own.nodes.iter().map(|it| it.id).eq(ids)
        {
            waits.push("the star's topology lacks the new list".to_owned().into());
        }
        waits
    }

    /// An order that the nodes refuse once another plan has begun.
    fn based(&self, mut order: Value) -> Value {
        if let Some(base) = self.base {
            order["base"] = json!(base);
        }
        order
    }

    /// Gives each leader the targets that it lacks.
    fn shards(&self, cluster: &Cluster) -> Waits {
        let (mut waits, mut later) = (Waits::new(), Waits::new());
        let mut targets: BTreeMap<u32, (&AskedNode, Vec<Value>)> = BTreeMap::new();
        for (shard, planned) in self.plan.shards.iter().enumerate() {
            let (to, name) = (&planned.to, format!("shard {}", planned.name));
            let Some((leader, log)) = led(cluster, shard) else {
                waits.push(format!("{name} has no leader").into());
                continue;
            };
            let roster = log.roster.as_ref();
            if roster.is_none_or(|it| group(&it.to, it.preferred) != *to) {
                let nodes = Vec::from_iter(to.nodes.iter().map(|it| it.0));
                let target = json!({ "shard": shard, "nodes": nodes, "leader": to.leader.0 });
                let (_, given) = targets.entry(leader.id).or_insert((leader, Vec::new()));
                given.push(self.based(target));
                later.push(format!("{name}: its move to {to} has not begun").into());
            } else if let Some(line) = progress(log) {
                waits.push(Wait {
                    text: format!("{name}: {line}{}", full_disks(cluster, log)),
                    step: format!("{name}: {}", roster.map_or("", |it| &it.step)),
                });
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

/// Names the nodes that have no room for a log.
fn full_disks(cluster: &Cluster, log: &Log) -> String {
    // A new holder may lack the room to begin at all, and its log then reports nothing.
    let is_full = |status: &Status| {
        let is_new = log
            .roster
            .as_ref()
            .is_some_and(|it| it.is_learner(status.node));
        is_new
            && status
                .resources
                .is_some_and(|it| it.disk_free_bytes < SPACE_RESERVE)
            || status.log(log.id()).is_some_and(|it| it.disk_full)
    };
    let full = cluster.answering().filter(|(_, it)| is_full(it));
    full.map(|(it, _)| format!(", but the disk of node {} is full", it.id))
        .collect()
}

/// After a shard's move, waits for the deletions, and hands over to the preferred leader. A node
/// that does not answer does both when it returns.
fn finish(cluster: &Cluster, leader: &AskedNode, log: &Log, preferred: NodeId) -> Option<Wait> {
    let (shard, roster) = (log.shard, log.roster.as_ref()?);
    let name = log.name();
    let mut former = cluster
        .answering()
        .filter(|(it, _)| !roster.to.contains(&it.id));
    let has_copy = |it: &Status| it.shard(shard).is_some_and(|it| it.damage.bytes > 0);
    if let Some((member, _)) = former.find(|(_, status)| has_copy(status)) {
        return Some(format!("shard {name}: node {} still has its copy", member.id).into());
    }
    let (_, successor) = cluster.answering().find(|(it, _)| it.id == preferred.0)?;
    // Each order takes a moment, so the free logs follow together at the end.
    (leader.id != preferred.0 && !log.is_light()).then(|| {
        // With an older roster it would get no votes, and appends would wait for a timeout.
        let known = successor.shard(shard).and_then(|it| it.roster.as_ref());
        if known.is_none_or(|it| !it.is_stable() || it.preferred != preferred.0) {
            return format!("shard {name}: node {preferred} lacks the new roster").into();
        }
        let refused = order(leader, &format!("/shards/{shard}/promote/{preferred}"), "");
        refused.unwrap_or_else(|| format!("shard {name}: handing over to node {preferred}").into())
    })
}

/// Sends an order. Returns why it failed.
fn order(member: &AskedNode, path: &str, body: &str) -> Option<Wait> {
    let port = admin_port_of(&member.address, member.status.as_ref().ok()?);
    match port.and_then(|port| post(&port, path, body)) {
        Ok(()) => None,
        Err(Failure::Failed(why) | Failure::Input(why)) => {
            let why = why.split("; fix: ").next().unwrap_or_default();
            Some(format!("node {}: {why}", member.id).into())
        }
    }
}
