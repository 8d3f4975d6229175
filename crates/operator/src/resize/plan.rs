//! Decides what a resize does, and refuses one that could stall or lose records. It changes
//! nothing.

use crate::star::decode;
use crate::text::{joined, size, without_fix};
use crate::{Stop, Survey};
use millrace_engine::placement::{self, Machine};
use millrace_engine::star::change;
use millrace_node::plans::cluster::{Node, Wanted};
use millrace_node::status::cluster::{AskedNode, Cluster};
use millrace_node::status::problems::Problem;
use millrace_node::status_json::{Log, Status};
use millrace_wire::limits::{
    BUSY_PART, QUIET_LOG_BYTES, SPACE_RESERVE, THINNEST_RATIO, UNPACKED_SEGMENTS,
};
use millrace_wire::membership::roster::{Group, Roster};
use millrace_wire::topology;
use millrace_wire::types::{NodeId, OriginId, ShardId};
use std::collections::{BTreeMap, BTreeSet};

pub(crate) struct Plan {
    pub(super) wanted: Wanted,
    /// The nodes that are not listed yet.
    pub(super) added: BTreeMap<u32, Status>,
    pub(super) removed: Vec<u32>,
    pub(super) shards: Vec<Shard>,
}

pub(super) struct Shard {
    /// The shard's voters now.
    pub(super) from: Group,
    pub(super) to: Group,
    pub(super) name: String,
    stream: String,
    bytes: u64,
    /// The catalog and the free logs are no load, and take next to no space.
    pub(crate) is_light: bool,
}

impl Shard {
    fn gains(&self) -> impl Iterator<Item = u32> {
        let new = self.to.nodes.iter().filter(|it| !self.from.has(**it));
        new.map(|node| node.0)
    }

    /// The nodes that hold it before and after.
    pub(super) fn keepers(&self) -> impl Iterator<Item = u32> {
        let kept = self.to.nodes.iter().filter(|it| self.from.has(**it));
        kept.map(|node| node.0)
    }
}

pub(super) fn group(nodes: &[u32], leader: u32) -> Group {
    Group {
        nodes: nodes.iter().copied().map(NodeId).collect(),
        leader: NodeId(leader),
    }
}

/// A shard's leader, and its status there.
pub(crate) fn led(cluster: &Cluster, shard: usize) -> Option<(&AskedNode, &Log)> {
    let (_, first) = cluster.answering().next()?;
    let log = (first.shards.first()?.origin, shard as u16);
    let leader = cluster.leader(log)?;
    Some((leader, cluster.replica(leader, log)?))
}

impl Plan {
    pub(crate) fn new(wanted: Wanted, cluster: &Cluster, survey: &Survey) -> Result<Plan, Stop> {
        cluster.answering().try_for_each(|(_, it)| takes_part(it))?;
        let first = crate::newest(cluster);
        wanted.check_version(first)?;
        wanted
            .nodes
            .iter()
            .try_for_each(|it| check_address(it, cluster, survey))?;
        cluster
            .answering()
            .try_for_each(|(_, it)| it.check_pool(first.stream_shards()))?;
        let is_listed = |id| cluster.members.iter().any(|it| it.id == id);
        let mut added = BTreeMap::new();
        for node in wanted.nodes.iter().filter(|it| !is_listed(it.id)) {
            let found = newcomer(node, first, survey)?;
            cluster
                .answering()
                .try_for_each(|(_, member)| agrees(&found, member))?;
            added.insert(node.id, found);
        }
        let listed = cluster.members.iter().map(|it| it.id);
        let (mut shards, mut now) = (Vec::new(), Vec::new());
        for shard in 0..first.settings.logs().into() {
            let (from, to, bytes) = whereabouts(cluster, shard)?;
            let is_possible = to.nodes.iter().all(|it| wanted.node(it.0).is_some());
            // A move that the file does not allow turns back, if it can.
            let goes_on = is_possible && to.nodes.len() == wanted.copies();
            now.push(if goes_on { to.clone() } else { from.clone() });
            let (_, log) = led(cluster, shard).expect("it has a leader");
            shards.push(Shard {
                name: log.name(),
                stream: log.stream_name().to_owned(),
                from,
                to,
                bytes,
                is_light: log.is_light(),
            });
        }
        let nodes = wanted.nodes.iter();
        let machines: Vec<Machine> = nodes
            .map(|it| (NodeId(it.id), it.rack.as_deref()))
            .collect();
        place(&mut shards, &now, &machines, wanted.copies());
        for Shard { to, .. } in &shards {
            assert_eq!(
                to.nodes.len(),
                wanted.copies(),
                "a shard gets all its copies"
            );
            let stays = |node: &NodeId| wanted.node(node.0).is_some();
            assert!(
                to.nodes.iter().all(stays),
                "a node that leaves keeps no copy"
            );
        }
        let plan = Plan {
            removed: listed.filter(|id| wanted.node(*id).is_none()).collect(),
            wanted,
            added,
            shards,
        };
        plan.check_racks()?;
        plan.check_star(first)?;
        plan.check_damage(cluster)?;
        plan.check_live_copies(cluster)?;
        let mut nodes = plan.wanted.nodes.iter();
        nodes.try_for_each(|node| plan.check_node(node, cluster))?;
        drop(nodes);
        Ok(plan)
    }

    /// The rack that has the most copies of one shard: their number, the shard, the rack.
    fn fullest_rack(&self) -> Option<(usize, usize, &str)> {
        let rack_of = |node: &NodeId| self.wanted.node(node.0)?.rack.as_deref();
        let counts = self.shards.iter().enumerate().flat_map(|(shard, it)| {
            let racks = it.to.nodes.iter().filter_map(rack_of);
            let all = racks.clone();
            racks.map(move |rack| (all.clone().filter(|it| *it == rack).count(), shard, rack))
        });
        counts.max()
    }

    fn check_racks(&self) -> Result<(), String> {
        let racks: BTreeSet<_> = self.wanted.nodes.iter().map(|it| &it.rack).collect();
        let copies = self.wanted.copies();
        if racks.len() < 3 || copies < 3 {
            return Ok(());
        }
        match self.fullest_rack() {
            Some((count, shard, rack)) if 2 * count > copies => Err(format!(
                "rack {rack} would have {count} of the {copies} copies of shard {}; fix: \
                 lower `copies`, or add nodes in other racks",
                self.shards[shard].name
            )),
            _ => Ok(()),
        }
    }

    /// The topology of a star must have room for the new nodes while the old ones are still there.
    fn check_star(&self, status: &Status) -> Result<(), String> {
        let Some(known) = status.star.as_ref().and_then(|it| decode(&it.encoded)) else {
            return Ok(());
        };
        let old = status.members.iter().map(|it| (it.node, &it.address));
        let new = self.wanted.nodes.iter().map(|it| (it.id, &it.address));
        let nodes = old.chain(new.filter(|(id, _)| self.added.contains_key(id)));
        let nodes = nodes.map(|(id, address)| topology::Node {
            id: NodeId(id),
            address: address.clone(),
        });
        let next = change::with_nodes(&known, OriginId(status.cluster), nodes.collect());
        next.map(|_| ())
            .map_err(|why| format!("the star cannot list the new nodes: {why}"))
    }

    /// A copy that leaves may be the last good one of a block that is damaged elsewhere.
    pub(super) fn check_damage(&self, cluster: &Cluster) -> Result<(), String> {
        for (shard, it) in self.shards.iter().enumerate() {
            if it.from.nodes == it.to.nodes {
                continue;
            }
            let keepers = cluster.answering();
            for (member, status) in keepers.filter(|(at, _)| it.keepers().any(|id| id == at.id)) {
                let log = status.shard(shard as u16);
                if log.is_some_and(|it| !it.damage.faulty.is_empty() || !it.failed.is_empty()) {
                    return Err(format!(
                        "shard {} is damaged or closed on node {}, which is to keep it; fix: \
                         repair that first, see `millrace status`",
                        it.name, member.id
                    ));
                }
            }
        }
        Ok(())
    }

    /// With fewer copies, a dead node's copy must not stay in the place of a live one.
    fn check_live_copies(&self, cluster: &Cluster) -> Result<(), String> {
        let answers = |id: u32| cluster.answering().any(|(it, _)| it.id == id);
        for it in &self.shards {
            let Some(dead) = it.keepers().find(|id| !answers(*id)) else {
                continue;
            };
            let mut dropped = it.from.nodes.iter().filter(|node| !it.to.has(**node));
            let drops_live =
                dropped.any(|node| answers(node.0) && self.wanted.node(node.0).is_some());
            let live = it
                .to
                .nodes
                .iter()
                .filter(|node| answers(node.0) || !it.from.has(**node));
            let lacks_majority = 2 * live.count() <= it.to.nodes.len();
            if it.to.nodes.len() < it.from.nodes.len() && (drops_live || lacks_majority) {
                return Err(format!(
                    "shard {} would drop a live copy and keep that of node {dead}, which does \
                     not answer; fix: start node {dead}, or remove it",
                    it.name
                ));
            }
        }
        Ok(())
    }

    fn check_node(&self, node: &Node, cluster: &Cluster) -> Result<(), String> {
        let (id, address) = (node.id, &node.address);
        let gained = self
            .shards
            .iter()
            .filter(|it| it.gains().any(|to| to == id));
        let listed = cluster.answering().find(|(member, _)| member.id == id);
        let Some(status) = listed.map(|(_, it)| it).or(self.added.get(&id)) else {
            return match gained.count() {
                0 => Ok(()),
                _ => Err(format!(
                    "node {id} ({address}) is to get copies, but does not answer; fix: start it, \
                     or remove it"
                )),
            };
        };
        if status.bucket.is_some() && self.shards.iter().any(|it| !it.to.has(NodeId(id))) {
            return Err(format!(
                "node {id} has a bucket, which reads every shard there; fix: set `copies` to the \
                 number of nodes, or switch the bucket off"
            ));
        }
        let segment = status.resize.segment_bytes.max(1);
        // A node packs if any other node does.
        let packs = cluster.answering().any(|(_, member)| member.packs());
        let needed = self.needed_bytes(status, segment, packs);
        let spare_bytes = status.counters.segments_ready * segment;
        match status
            .resources
            .map(|it| it.disk_free_bytes.saturating_sub(SPACE_RESERVE) + spare_bytes)
        {
            Some(free) if free < needed => Err(format!(
                "node {id} needs {} for its new copies, and has {} free; fix: make room, or add \
                 nodes",
                size(needed),
                size(free)
            )),
            _ => Ok(()),
        }
    }

    /// The space that a node needs for the copies that it gains.
    fn needed_bytes(&self, status: &Status, segment: u64, packs: bool) -> u64 {
        let id = status.node;
        let held = |shard: usize| {
            let size = status.shard(shard as u16).and_then(|it| it.size);
            size.and_then(|it| it.disk_bytes).unwrap_or(0)
        };
        let shards = self.shards.iter().enumerate();
        let lacking = shards.filter(|(_, it)| !it.is_light && it.gains().any(|to| to == id));
        // A busy log takes whole segment files, and makes the next one in advance.
        let on_disk = |bytes: u64| match bytes < segment / BUSY_PART {
            true => bytes + QUIET_LOG_BYTES,
            false => (bytes.div_ceil(segment) + 1) * segment,
        };
        // A copy arrives with its padding, and is packed a few segments later.
        let for_packing = |bytes: u64| {
            if packs {
                (bytes * THINNEST_RATIO / segment).min(UNPACKED_SEGMENTS as u64 + 1) * segment
            } else {
                0
            }
        };
        lacking
            .map(|(at, it)| (on_disk(it.bytes) + for_packing(it.bytes)).saturating_sub(held(at)))
            .sum()
    }

    pub(super) fn summary(&self) -> String {
        let nodes = |verb, ids: Vec<u32>| {
            let noun = if ids.len() == 1 { "node" } else { "nodes" };
            (!ids.is_empty()).then(|| format!("{verb} {noun} {}", joined(&ids, ", ")))
        };
        let used = || self.shards.iter().filter(|it| !it.is_light);
        let moved = used().map(|it| it.gains().count());
        let bytes = self
            .shards
            .iter()
            .map(|it| it.gains().count() as u64 * it.bytes);
        let (moved, bytes): (usize, u64) = (moved.sum(), bytes.sum());
        let copies = used().count() * self.wanted.copies();
        let before: usize = used().map(|it| it.from.nodes.len()).sum();
        let dropped = before.saturating_sub(copies);
        let parts = [
            nodes("add", self.added.keys().copied().collect()),
            nodes("remove", self.removed.clone()),
            Some(format!("move {moved} of {copies} copies, {}", size(bytes))),
            (dropped > 0).then(|| format!("drop {dropped} copies")),
        ];
        Vec::from_iter(parts.into_iter().flatten()).join("; ")
    }

    pub(super) fn warnings(&self, cluster: &Cluster) -> Vec<String> {
        let (copies, nodes) = (self.wanted.copies(), self.wanted.nodes.len());
        let mut all = Vec::new();
        if copies < nodes && self.shards.iter().any(|it| it.from.nodes != it.to.nodes) {
            all.push("a reader pinned to one node can read only that node's shards".to_owned());
        }
        if self.removed.len() == cluster.members.len() {
            let text = "no present node stays: programs that start later need the new addresses";
            all.push(text.to_owned());
        }
        if copies < 3 {
            let text = "with fewer than 3 copies, a shard stops while one of its nodes is down";
            all.push(text.to_owned());
        } else if let Some((_, _, rack)) = self.fullest_rack().filter(|it| 2 * it.0 >= copies) {
            all.push(format!("some shards stop while rack {rack} is down"));
        }
        for AskedNode { id, address, .. } in &cluster.members {
            if let Some(node) = self.wanted.node(*id).filter(|it| it.address != *address) {
                all.push(format!(
                    "node {id} is at {address}, not at {}; the file's address counts only where \
                     [[cluster.nodes]] and `millrace replace` give none",
                    node.address
                ));
            }
        }
        for (member, status) in cluster.answering() {
            let resize = &status.resize;
            let is_alone =
                resize.needs_join || cluster.members.len() == 1 && resize.version.is_none();
            if nodes > 1 && is_alone && self.wanted.node(member.id).is_some() {
                let (node, shards) = (member.id, status.settings.shards.into());
                all.push(Problem::NodeListedAlone { node, shards }.to_string());
            }
        }
        all
    }

    pub(super) fn moves(&self) -> impl Iterator<Item = String> {
        let moving = self
            .shards
            .iter()
            .filter(|it| it.from != it.to && !it.is_light);
        moving.map(|Shard { name, from, to, .. }| {
            format!("shard {name}: {from} -> {to}, led by node {}", to.leader)
        })
    }

    pub(super) fn outcome(&self) -> String {
        let span = |counts: &dyn Fn(&Group, NodeId) -> bool, one: &str, many: &str| {
            let count = |node: &Node| {
                let shards = self.shards.iter().filter(|it| !it.is_light);
                shards.filter(|it| counts(&it.to, NodeId(node.id))).count()
            };
            let counts = self.wanted.nodes.iter().map(count);
            match (counts.clone().min().unwrap_or(0), counts.max().unwrap_or(0)) {
                (1, 1) => format!("1 {one}"),
                (least, most) if least == most => format!("{most} {many}"),
                (least, most) => format!("{least} to {most} {many}"),
            }
        };
        let holds = span(&Group::has, "copy", "copies");
        let leads = span(&|group, node| group.leader == node, "shard", "shards");
        format!("each node holds {holds} and leads {leads}")
    }
}

/// Spreads the shards in use, and by themselves the free logs, which are where `now` says.
fn place(shards: &mut [Shard], now: &[Group], machines: &[Machine], copies: usize) {
    for is_light in [false, true] {
        let alike = shards
            .iter_mut()
            .zip(now.to_vec())
            .filter(|(it, _)| it.is_light == is_light);
        let (alike, now): (Vec<_>, Vec<_>) = alike.unzip();
        let mut streams = BTreeMap::<&str, Vec<usize>>::new();
        for (at, shard) in alike.iter().enumerate() {
            streams.entry(&shard.stream).or_default().push(at);
        }
        let mut placed = placement::place(&now, machines, copies);
        placement::spread_leaders(
            &mut placed,
            &Vec::from_iter(streams.into_values()),
            machines,
        );
        alike
            .into_iter()
            .zip(placed)
            .for_each(|(it, to)| it.to = to);
    }
}

/// Refuses another address for a member, unless that member's disk answers there.
fn check_address(
    Node { id, address, .. }: &Node,
    cluster: &Cluster,
    survey: &Survey,
) -> Result<(), Stop> {
    let Some(listed) = cluster.listed(*id) else {
        return Ok(());
    };
    let is_it =
        |it: Status| it.node == *id && it.member(*id).is_some_and(|own| own.disk == listed.disk);
    if cluster
        .answering()
        .any(|(_, it)| it.address_of(*id) == Some(address))
        || survey.status(address)?.is_ok_and(is_it)
    {
        return Ok(());
    }
    Err(format!(
        "node {id} is at {}, and does not answer at {address}; fix: correct the file",
        listed.address
    )
    .into())
}

/// A shard's voters, the target of its move, and its size.
fn whereabouts(cluster: &Cluster, shard: usize) -> Result<(Group, Group, u64), String> {
    let (_, log) = led(cluster, shard).ok_or_else(|| {
        let log = cluster.logs().into_iter().nth(shard);
        let name = log.map_or(shard.to_string(), |it| cluster.name(it));
        format!("shard {name} has no leader; fix: see `millrace status`, and try again")
    })?;
    let Some(roster) = &log.roster else {
        let ids = Vec::from_iter(cluster.members.iter().map(|it| NodeId(it.id)));
        let first = Roster::first(&ids, ShardId(shard as u16)).expect("a node has answered");
        return Ok((first.voters.clone(), first.voters, log.damage.bytes));
    };
    let to = group(&roster.to, roster.preferred);
    let from = match roster.voters()[0] {
        voters if voters == roster.to => to.clone(),
        voters => group(voters, log.leader.unwrap_or_default()),
    };
    Ok((from, to, log.damage.bytes))
}

fn takes_part(status: &Status) -> Result<(), String> {
    let why = match &status.resize {
        it if !it.refuses.is_empty() && it.waiting_disk.is_none() => &it.refuses,
        _ if !status.takes_orders() => {
            "it takes no orders; fix: set node.admin and node.admin_control = true, and restart it"
        }
        _ => return Ok(()),
    };
    Err(format!("node {}: {why}", status.node))
}

/// The status of a node that is to be added to the cluster of `member`.
fn newcomer(
    Node { id, address, .. }: &Node,
    member: &Status,
    survey: &Survey,
) -> Result<Status, Stop> {
    if member.resize.removed.contains(id) {
        return Err(format!(
            "node {id} was removed, and an id is never used again; fix: make a new node in an \
             empty folder, with `millrace init --join`"
        )
        .into());
    }
    let found = survey.status(address)?.map_err(|why| {
        let why = without_fix(&why.why);
        format!("new node {id} does not answer: {why}; fix: start it, or correct its address")
    })?;
    let settings = |it: &Status| it.settings.star_fingerprint;
    let has_secret = |it: &Status| it.resize.has_secret;
    let shards = member.settings.shards;
    let lacks = member
        .finalized
        .iter()
        .find(|it| !found.capabilities.contains(it));
    // A founder that loses its list before any shard has moved is alone again.
    let is_forgotten =
        member.members.len() == 1 && member.number() != 0 && found.number() == member.number();
    let why = if (found.node, found.cluster) != (*id, member.cluster) {
        let (node, cluster) = (found.node, found.cluster);
        format!("is node {node} of cluster {cluster}; fix: correct the file or its configuration")
    } else if let Some(name) = lacks {
        format!("lacks the capability {name}; fix: upgrade it")
    } else if !found.waits_to_join() && !is_forgotten {
        "does not wait to join; fix: make it with `millrace init --join`, or start it with \
         cluster.join = true and an empty data directory"
            .to_owned()
    } else if has_secret(&found) != has_secret(member) {
        "differs from the cluster in having a secret; fix: give it the cluster.secret_file of the \
         other nodes, or none if they have none"
            .to_owned()
    } else if settings(&found) != settings(member) {
        format!(
            "has other settings than the cluster; fix: start it empty, with cluster.shards = \
             {shards} and the cluster's star.origin and log.max_* keys"
        )
    } else {
        takes_part(&found)?;
        return Ok(found);
    };
    Err(format!("new node {id} at {address} {why}").into())
}

/// Refuses a new node whose shared settings or access rules differ from a member's.
fn agrees(new: &Status, member: &Status) -> Result<(), String> {
    let rules = |it: &Status| it.security.rules_digest.clone();
    let mut differences = new.differences_from(member);
    if rules(new) != rules(member) {
        differences.push("other rules in access.file".to_owned());
    }
    if differences.is_empty() {
        return new.check_room(member.stream_shards());
    }
    Err(format!(
        "new node {} differs from node {}: {}; fix: give all nodes the same",
        new.node,
        member.node,
        differences.join(", ")
    ))
}
