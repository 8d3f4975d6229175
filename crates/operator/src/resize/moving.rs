//! Carries a plan out: lists the new nodes, moves the shards, and removes the other nodes.
//!
//! Each stage looks at the cluster, gives the orders that are still missing, and looks again. So a
//! lost order or a new leader costs one round.
//!
//! The first change of the list raises its version, and every later order names that version. So
//! only one plan at a time moves shards, and a command ends when it sees that another has begun.

use super::plan::{Plan, group, led};
use super::waiting::{Wait, Waiting};
use crate::replace::same_id::listing;
use crate::stage::{self, PAUSE};
use crate::text::{progress, without_fix};
use crate::{Ask, Failure, Next, Order, Orders, Recipient, Running, Step, Survey, World, newest};
use millrace_node::plans::cluster::Version;
use millrace_node::status::cluster::{AskedNode, Cluster};
use millrace_node::status_json::{LinkState, Log, Role, Status, number_of};
use millrace_wire::limits::SPACE_RESERVE;
use millrace_wire::membership::layout::{Change, ListVersion, Place};
use millrace_wire::types::{NodeId, ShardId};
use std::collections::BTreeMap;
use std::time::Duration;

/// The first pause of a stage. Most steps of an idle cluster take no longer.
const FIRST_PAUSE: Duration = Duration::from_millis(25);
/// How long the command waits for the nodes to reconnect, once all is done.
const RECONNECT: Duration = Duration::from_secs(3);
/// How long it waits for the preferred leaders. One that is still copying takes over later.
const HAND_BACK: Duration = Duration::from_secs(5);

/// The shards that move at a time. Each sends heartbeats meanwhile, and most need an election.
const MOVES_AT_ONCE: usize = 192;

/// What a stage still waits for, the most telling first. Empty once it is done.
type Waits = Vec<Wait>;

#[derive(Clone, Copy, PartialEq)]
enum Stage {
    Scrub,
    List,
    Move,
    Remove,
}

struct Run<'a> {
    plan: &'a Plan,
    addresses: Vec<String>,
    waiting: Waiting,
    pause: Duration,
    /// The passes that each node's scrub must reach in each shard.
    passes: BTreeMap<(u32, u16), u64>,
    /// The version of the list that this plan holds.
    base: (u32, u32),
    /// Whether the leader of shard 0 has taken this plan's list.
    has_begun: bool,
    /// The cluster at the last look.
    seen: Version,
}

pub(super) fn carry_out(
    world: &mut dyn World,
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
    let mut run = Run {
        plan,
        addresses: listed.chain(new.map(|it| &it.address)).cloned().collect(),
        waiting: Waiting::new(patience),
        pause: FIRST_PAUSE,
        passes: BTreeMap::new(),
        base: newest(cluster).list_version(),
        has_begun: false,
        seen: Version::of(newest(cluster)),
    };
    // The usual causes of a refused order should show before anything changes.
    for (member, _) in cluster.answering() {
        world.order(&Recipient::of(member), &Order::Trial)??;
    }
    greet_new_nodes(world, plan, cluster)?;
    for current in [Stage::Scrub, Stage::List, Stage::Move, Stage::Remove] {
        stage::run(world, |survey| run.next(current, survey))?;
        (run.waiting, run.pause) = (Waiting::new(patience), FIRST_PAUSE);
    }
    stage::run(world, |survey| reconnect(survey, &run.addresses))?;
    hand_back(world, &run.addresses)?;
    Ok(run.seen)
}

/// A new list may close all connections. `status` should not meet them closed.
fn reconnect(survey: &Survey, addresses: &[String]) -> Next<()> {
    let waits = survey.elapsed < PAUSE
        || survey
            .newest_cluster(addresses)?
            .is_ok_and(|it| is_reconnecting(&it));
    if waits && survey.elapsed < RECONNECT {
        return Ok(Step::wait(PAUSE));
    }
    Ok(Step::Done(()))
}

/// Hands all logs to their preferred leaders, which would take over by themselves only later. A new
/// stream chooses free logs by their present leaders.
pub(crate) fn hand_back(world: &mut dyn World, addresses: &[String]) -> Result<(), Failure> {
    stage::run(world, |survey| next_hand_overs(survey, addresses))
}

fn next_hand_overs(survey: &Survey, addresses: &[String]) -> Next<()> {
    let Ok(cluster) = survey.newest_cluster(addresses)? else {
        return Ok(Step::Done(()));
    };
    let (mut is_done, mut orders) = (true, Orders::new());
    for (member, status) in cluster.answering() {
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
                    pairs.push((ShardId(log.shard), NodeId(to)));
                }
            }
        }
        // Each is an election, and too many at once would time out.
        pairs.truncate(millrace_wire::limits::ELECTIONS_AT_ONCE);
        if !pairs.is_empty() {
            orders.push((Recipient::of(member), Order::HandOver(pairs)));
        }
    }
    let is_open = |it: &Log| it.open || it.role == Role::Mirror || it.role == Role::Idle;
    is_done &= cluster
        .answering()
        .all(|(_, it)| it.shards.iter().all(is_open));
    // A dead host can make the first survey late. Its orders are still given.
    let is_late = survey.elapsed >= HAND_BACK && (orders.is_empty() || !survey.given.is_empty());
    if is_done || is_late {
        return Ok(Step::Done(()));
    }
    Ok(Step::give(orders, PAUSE))
}

/// Lets a member try its handshake with each new node. A wrong secret shows in no status, and would
/// otherwise show only after the node has used up its id.
fn greet_new_nodes(world: &mut dyn World, plan: &Plan, cluster: &Cluster) -> Result<(), Failure> {
    let (member, _) = cluster.answering().next().expect("a member has answered");
    for node in plan
        .wanted
        .nodes
        .iter()
        .filter(|it| plan.added.contains_key(&it.id))
    {
        let order = Order::Greet(NodeId(node.id), node.address.clone());
        let context = format!("node {} cannot work with new node {}", member.id, node.id);
        world
            .order(&Recipient::of(member), &order)?
            .map_err(|why| why.after(context))?;
    }
    Ok(())
}

/// Lists a node's address anew wherever a member looks for that node on a lost machine.
///
/// Configurations still name the machines that were replaced. Only the node list overruled them,
/// and a restore begins a new list. In any other cluster, such an address is a deliberate route.
fn overrule_old_addresses(
    plan: &Plan,
    cluster: &Cluster,
    survey: &Survey,
    orders: &mut Orders,
) -> Result<Waits, Ask> {
    let mut waits = Waits::new();
    let is_restored = |it: &Status| it.resize.restored_from.is_some();
    if !cluster.answering().any(|(_, it)| is_restored(it)) {
        return Ok(waits);
    }
    for (member, own) in cluster.answering().filter(|(_, it)| it.number() != 0) {
        // A connection proves nothing, because the peer may have dialed it.
        for peer in own.members.iter().filter(|it| it.node != member.id) {
            let find = |address: &String| -> Result<_, Ask> {
                let status = survey.status(address)?.ok();
                let status = status.filter(|it| it.disk() == peer.disk_number());
                Ok(status.map(|status| Running {
                    address: address.clone(),
                    status,
                }))
            };
            if let Some(node) = plan.wanted.node(peer.node)
                && node.address != peer.address
                && let Some(found) = find(&node.address)?
                && find(&peer.address)?.is_none()
            {
                orders.push(listing(&Running::of((member, own)), &found, false));
                waits.push(format!("node {} learns where node {} is", member.id, node.id).into());
            }
        }
    }
    Ok(waits)
}

/// Whether a link between two nodes that answer is down.
fn is_reconnecting(cluster: &Cluster) -> bool {
    let answers = |node| cluster.answering().any(|(it, _)| it.id == node);
    let mut links = cluster.answering().flat_map(|(_, status)| &status.links);
    links.any(|it| it.status == LinkState::Disconnected && answers(it.peer))
}

impl Run<'_> {
    fn next(&mut self, stage: Stage, survey: &Survey) -> Next<()> {
        for given in &survey.given {
            if let ((leader, Order::ChangeList(change)), Ok(_)) = given {
                let (count, _) = change.base.expect("each change names its base");
                self.base = (count + 1, leader.node);
                self.has_begun = true;
            }
        }
        let mut orders = Orders::new();
        let mut waits = match survey.newest_cluster(&self.addresses)? {
            Ok(cluster) => {
                let mut waits = overrule_old_addresses(self.plan, &cluster, survey, &mut orders)?;
                cluster
                    .newest()
                    .map_or(Ok(()), |it| self.check_version(it))?;
                self.waiting.measure(&cluster, survey.elapsed);
                let removed = &self.plan.removed;
                waits.extend(match stage {
                    Stage::Scrub => self.scrub(&cluster, &mut orders)?,
                    Stage::List => self.list(&cluster, &[], &mut orders),
                    Stage::Move => self.shards(&cluster, &mut orders),
                    Stage::Remove => self.list(&cluster, removed, &mut orders),
                });
                if stage == Stage::Move && waits.is_empty() {
                    self.check_logs(&cluster)?;
                    let staying = cluster
                        .members
                        .iter()
                        .filter(|it| !removed.contains(&it.id));
                    self.addresses = staying.map(|it| it.address.clone()).collect();
                }
                waits
            }
            Err(why) => vec![why.text.into()],
        };
        if waits.is_empty() {
            assert!(orders.is_empty(), "a stage waits for each order's effect");
            return Ok(Step::Done(()));
        }
        let refusals = survey.refusals()?.into_iter();
        waits.splice(
            ..0,
            refusals.map(|it| without_fix(&it.text).to_owned().into()),
        );
        let lines = Vec::from_iter(self.waiting.go_on(&waits, survey.elapsed)?);
        let pause = self.pause;
        self.pause = PAUSE.min(pause * 3 / 2);
        Ok(Step::Again {
            lines,
            orders,
            pause,
        })
    }

    /// Fails if another plan has changed the list.
    fn check_version(&mut self, newest: &Status) -> Result<(), Failure> {
        let (found, now) = (newest.list_version(), Version::of(newest));
        if found > self.base {
            return Err(Failure::new(format!(
                "the cluster has changed under this plan ({}); fix: if another command is at work, \
                 let it end and see `millrace node list`; else repeat this one",
                self.seen.changes_until(&now)
            )));
        }
        self.seen = now;
        Ok(())
    }

    /// Fails if the pool has grown. Its new logs may lack copies, or be on nodes that leave.
    fn check_logs(&self, cluster: &Cluster) -> Result<(), Failure> {
        if cluster.logs().len() <= self.plan.shards.len() {
            return Ok(());
        }
        let text = "the cluster has added shards under this plan; fix: repeat the command, which \
                    moves only those";
        Err(Failure::new(text.to_owned()))
    }

    /// Scrubs the copies that stay of each shard that is to have fewer.
    fn scrub(&mut self, cluster: &Cluster, orders: &mut Orders) -> Result<Waits, Failure> {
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
            if needs_order {
                orders.push((Recipient::of(member), Order::Scrub));
            }
        }
        self.plan.check_damage(cluster).map_err(Failure::new)?;
        Ok(waits)
    }

    /// Makes the list that of the file, with the nodes that leave unless they are in `remove`.
    fn list(&self, cluster: &Cluster, remove: &[u32], orders: &mut Orders) -> Waits {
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
        let node = |node: &millrace_node::plans::cluster::Node| {
            let disk = added.get(&node.id).map(|it| it.resize.disk.clone());
            let place = Place {
                address: node.address.clone(),
                rack: node.rack.clone().unwrap_or_default(),
            };
            (NodeId(node.id), place, disk.map(|it| number_of(Some(&it))))
        };
        let status = leader.status.as_ref().expect("it leads");
        if !self.has_begun || !has_list(status) {
            let change = Change {
                copies: wanted.copies() as u8,
                nodes: wanted.nodes.iter().map(node).collect(),
                remove: remove.iter().copied().map(NodeId).collect(),
                base: self.base(),
            };
            orders.push((Recipient::of(leader), Order::ChangeList(change)));
            return vec!["the nodes are getting the new list".to_owned().into()];
        }
        let mut waits = Waits::new();
        let staying = cluster
            .answering()
            .filter(|(it, _)| wanted.node(it.id).is_some());
        let lagging = staying.filter(|(_, it)| !has_list(it) || it.list_version() < self.base);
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

    /// The nodes refuse an order with this version once another plan has begun.
    fn base(&self) -> Option<ListVersion> {
        Some((self.base.0, NodeId(self.base.1)))
    }

    /// Gives each leader the targets that it lacks.
    fn shards(&self, cluster: &Cluster, orders: &mut Orders) -> Waits {
        let (mut waits, mut later) = (Waits::new(), Waits::new());
        let mut targets: BTreeMap<u32, (&AskedNode, Vec<_>)> = BTreeMap::new();
        let (mut unmoved, mut moving) = (Vec::new(), 0);
        for (shard, planned) in self.plan.shards.iter().enumerate() {
            let (to, name) = (&planned.to, format!("shard {}", planned.name));
            let Some((leader, log)) = led(cluster, shard) else {
                waits.push(format!("{name} has no leader").into());
                continue;
            };
            let roster = log.roster.as_ref();
            if roster.is_none_or(|it| group(&it.to, it.preferred) != *to) {
                unmoved.push((leader, (ShardId(shard as u16), to.clone())));
                later.push(format!("{name}: its move to {to} has not begun").into());
            } else if let Some(line) = progress(log) {
                moving += 1;
                waits.push(Wait {
                    text: format!("{name}: {line}{}", full_disks(cluster, log)),
                    step: format!("{name}: {}", roster.map_or("", |it| &it.step)),
                });
            } else {
                later.extend(finish(cluster, leader, log, to.leader, orders));
            }
        }
        unmoved.truncate(MOVES_AT_ONCE.saturating_sub(moving));
        for (leader, target) in unmoved {
            let (_, given) = targets.entry(leader.id).or_insert((leader, Vec::new()));
            given.push(target);
        }
        for (leader, given) in targets.into_values() {
            orders.push((Recipient::of(leader), Order::Move(given, self.base())));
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
fn finish(
    cluster: &Cluster,
    leader: &AskedNode,
    log: &Log,
    preferred: NodeId,
    orders: &mut Orders,
) -> Option<Wait> {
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
        orders.push((
            Recipient::of(leader),
            Order::Promote(ShardId(shard), preferred),
        ));
        format!("shard {name}: handing over to node {preferred}").into()
    })
}
