//! A set that is resized: an operator moves its log between the nodes, and checks watch each
//! roster.
//!
//! The first nodes found the log as an ordinary set. Then all nodes learn that the cluster is
//! resized, and the others start blank. `checks/rosters.rs` judges what their checkpoints show.

use super::node::{listed, node_id, node_index};
use super::options::Options;
use super::world::{Task, World};
use crate::checks::excuses;
use crate::checks::facts::BlockFacts;
use crate::checks::rosters::{Disk, Rosters, has_majority};
use crate::checks::verdict::{Checked, Name, Verdict, ensure};
use crate::parts::rng::Rng;
use crate::scenarios::Traced;
use millrace::shard::Event;
use millrace::shard::status::{LogStatus, Role};
use millrace::types::ConnectionId;
use millrace::wal::op::FileName;
use millrace::wire::body::Body;
use millrace::wire::membership::roster::{Group, Roster, RosterStamp, Step};

/// How often the operator repeats its order.
const ORDER_EVERY_US: u64 = 40_000;

/// The operator of a resized set.
#[derive(Debug)]
pub struct Resizing {
    /// Where the log should be.
    pub target: Group,
    /// Whether the operator draws new targets while faults last.
    pub draws: bool,
    /// It orders the same again until the move is done.
    pub repeats: bool,
    /// While the log may come to have fewer than three copies: the newest roster at the last sign
    /// of that.
    few_at: Option<RosterStamp>,
    rng: Rng,
}

/// The group of these nodes. The first is the preferred leader.
pub fn group(nodes: &[usize]) -> Group {
    let mut ids: Vec<_> = nodes.iter().copied().map(node_id).collect();
    ids.sort();
    Group {
        nodes: ids,
        leader: node_id(nodes[0]),
    }
}

/// Draws at least `least` of `count` machines.
pub fn draw_voters(count: usize, least: usize, rng: &mut Rng) -> Vec<usize> {
    let mut pool = Vec::from_iter(0..count);
    let size = (*rng.pick(&[1, 2, 3, 3, 3, 4, 5])).clamp(least, count);
    Vec::from_iter((0..size).map(|_| pool.swap_remove(rng.index(pool.len()))))
}

impl World {
    /// A world whose first `first` nodes have founded the log, and whose cluster is then resized.
    pub fn resized(
        options: Options,
        first: usize,
        rng: Rng,
        trace: Traced,
    ) -> Result<World, Verdict> {
        let mut world = World::before_resize(options, first, rng, trace)?;
        world.wait_for("the first nodes to found the log", move |world| {
            Ok(world.nodes[..first]
                .iter()
                .all(|it| it.remembers() && it.image.end() > 0))
        })?;
        world.list_nodes(0)?;
        Ok(world)
    }

    /// A world in which only the first `first` nodes run, as an ordinary set.
    pub fn before_resize(
        mut options: Options,
        first: usize,
        mut rng: Rng,
        trace: Traced,
    ) -> Result<World, Verdict> {
        (options.leader, options.electing) = (0, true);
        let voters = group(&Vec::from_iter(0..first));
        let resizing = Resizing {
            target: voters,
            draws: false,
            repeats: true,
            few_at: (first < 3).then(RosterStamp::default),
            rng: rng.fork(),
        };
        let mut world = World::new(options, rng, trace);
        world.resizing = Some(resizing);
        world.found_with(0, first);
        world.start()?;
        world.after(ORDER_EVERY_US, Task::Operator);
        Ok(world)
    }

    /// A site is resized from now on, and its other machines start.
    pub fn list_nodes(&mut self, site: usize) -> Checked {
        let options = self.tune(site);
        options.may_move = true;
        let all = listed(options.members, options.members);
        let first = options.first_members.unwrap_or_default();
        for node in self.nodes_of(site) {
            self.deliver(node, Event::ClusterNodes(all.clone()))?;
        }
        let machines = self.machines_of(site);
        self.start_machines(machines.start + first..machines.end)
    }

    pub fn resizing_mut(&mut self) -> &mut Resizing {
        self.resizing.as_mut().expect("the set is resized")
    }

    /// The newest roster that any disk has had.
    pub fn newest_roster(&self) -> &Roster {
        self.sites[0].rosters[0].newest()
    }

    /// The operator wants the log on these nodes.
    pub fn move_to(&mut self, nodes: &[usize]) {
        self.note(format_args!("the operator wants {nodes:?}"));
        self.resizing_mut().target = group(nodes);
    }

    /// The operator may change its mind, and gives its order to every node.
    pub fn operate(&mut self) -> Checked {
        self.after(ORDER_EVERY_US, Task::Operator);
        let (count, is_active) = (self.nodes.len(), self.chaos.active);
        let newest = self.newest_roster().clone();
        let is_harmed = self
            .nodes
            .iter()
            .any(|it| it.has_lost_blocks() || it.is_stranger);
        let is_few = self.may_have_few_copies(0);
        let least = if excuses::FEWER_COPIES.forbids(is_harmed && !is_few) {
            3
        } else {
            self.sites[0].least_copies
        };
        let Resizing { rng, draws, .. } = self.resizing_mut();
        let patience = if newest.step == Step::Stable { 3 } else { 12 };
        if *draws && is_active && rng.below(patience) == 0 {
            let nodes = draw_voters(count, least, rng);
            let turns_back = newest.step != Step::Stable && rng.flip();
            self.move_to(&nodes);
            if turns_back {
                self.resizing_mut().target = newest.voters;
            }
        }
        self.watch_copies();
        let Resizing {
            target, repeats, ..
        } = &*self.resizing_mut();
        let (target, repeats) = (target.clone(), *repeats);
        if repeats && (*self.newest_roster().target() != target || !is_active) {
            self.order(&target)?;
        }
        Ok(())
    }

    /// Notes whether the log has fewer than three copies, or an order for that may be under way.
    fn watch_copies(&mut self) {
        let newest = self.newest_roster().clone();
        let is_settled = self.is_settled(0, 0) && self.nodes[0].roster() == Some(&newest);
        let Resizing { target, few_at, .. } = self.resizing_mut();
        if newest
            .halves()
            .chain([newest.target(), &*target])
            .any(|it| it.nodes.len() < 3)
        {
            *few_at = Some(newest.stamp);
        } else if is_settled && newest.voters == *target {
            few_at.take_if(|stamp| *stamp < newest.stamp);
        }
    }

    /// Whether the log of a resized site has fewer than three copies, or is on its way there.
    pub fn may_have_few_copies(&self, node: usize) -> bool {
        let is_few =
            |it: &Resizing| it.few_at.is_some() || self.newest_roster().voters.nodes.len() < 3;
        self.sites[self.nodes[node].site].least_copies < 3
            && self.resizing.as_ref().is_none_or(is_few)
    }

    /// Gives an order to each node that leads and has another target.
    pub fn order(&mut self, target: &Group) -> Checked {
        for node in 0..self.nodes.len() {
            let differs = |it: Roster| it.target() != target;
            if self.nodes[node].awake() && self.observe(node)?.roster.is_some_and(differs) {
                self.deliver(node, Event::Move(target.clone()))?;
            }
        }
        Ok(())
    }

    /// Waits until every node knows that the log is where the operator wants it, and the other
    /// nodes have no segment file.
    pub fn finish_moves(&mut self) -> Checked {
        let Some(resizing) = &mut self.resizing else {
            return Ok(());
        };
        resizing.repeats = true;
        let target = resizing.target.clone();
        self.options.leader = node_index(target.leader);
        self.wait_for("the move to end", |world| {
            let newest = world.newest_roster().clone();
            let mut is_done = newest.voters == target && newest.step == Step::Stable;
            is_done &= !world.has_stopping_node();
            for node in 0..world.nodes.len() {
                let at = &world.nodes[node];
                let is_bare = at
                    .disk
                    .files()
                    .iter()
                    .all(|it| it.name == FileName::Checkpoint);
                is_done &= at.awake() && (is_bare || target.has(node_id(node)));
                is_done = is_done && world.observe(node)?.roster.as_ref() == Some(&newest);
            }
            Ok(is_done)
        })
    }

    /// The nodes that must hold the log at the end of a run.
    pub fn holding(&self) -> Vec<usize> {
        match &self.resizing {
            Some(resizing) => resizing
                .target
                .nodes
                .iter()
                .copied()
                .map(node_index)
                .collect(),
            None => {
                let nodes = self.attended_nodes().into_iter();
                nodes.filter(|it| !self.nodes[*it].is_idle()).collect()
            }
        }
    }

    /// Forgets the rosters of a node's log that are newer than those on all its disks.
    pub fn forget_lost_rosters(&mut self, node: usize) {
        let set = self.set_of(node).into_iter();
        let rosters = set.filter_map(|it| self.nodes[it].checkpoint()?.roster);
        let newest = rosters.map(|it| it.stamp).max().unwrap_or_default();
        let at = &self.nodes[node];
        if let Some(rosters) = self.sites[at.site].rosters.get_mut(at.shard) {
            rosters.rewind(newest);
        }
    }

    /// The rosters of a node's log, if its site is resized.
    pub fn rosters_of(&self, node: usize) -> Option<&Rosters> {
        let at = &self.nodes[node];
        self.sites[at.site].rosters.get(at.shard)
    }

    /// Checks that the nodes without a copy can name the leader and its epoch.
    pub fn do_all_name_the_leader(&mut self) -> Result<bool, Verdict> {
        if self.resizing.is_none() {
            return Ok(true);
        }
        let leader = self.options.leader;
        let known = (Some(node_id(leader)), self.observe(leader)?.open_epoch);
        let mut all = known.1.is_some();
        for node in 0..self.nodes.len() {
            let status = self.observe(node)?;
            all &= (status.leader, status.open_epoch) == known;
        }
        Ok(all)
    }

    /// Whether a majority of the roster that `node` acts on holds a block. None without rosters.
    pub fn has_quorum(&self, node: usize, facts: &BlockFacts) -> Option<bool> {
        let first = self.rosters_of(node)?.first();
        let at = &self.nodes[node];
        let status = at.process.as_ref()?.shard.status(at.time(self.now_us));
        let holds = |id| self.counts_as_holder(self.peer_of(node, id), node, facts);
        Some(has_majority(status.roster.as_ref().unwrap_or(first), holds))
    }

    /// A write to a node's checkpoint has ended. `last_epoch` is that of its last block before.
    pub fn check_checkpoint(&mut self, node: usize, last_epoch: u32) -> Checked {
        if self.rosters_of(node).is_none() {
            return Ok(());
        }
        let Some(checkpoint) = self.nodes[node].checkpoint() else {
            return Ok(());
        };
        self.nodes[node].has_deleted |= checkpoint.deleting;
        let (nodes, set) = (&self.nodes, self.set_of(node));
        let (site, shard) = (nodes[node].site, nodes[node].shard);
        let disk = Disk {
            node: nodes[node].id,
            checkpoint: &checkpoint,
            last_epoch,
            has_lost_checkpoint: nodes[node].blank,
        };
        let checker = self.checker.branch(shard, nodes[node].branch);
        let committed = checker.committed_end().checked_sub(1);
        let committed = committed.and_then(|last| checker.committed_block(last));
        let holds = |id, facts: &BlockFacts| {
            let at = &nodes[set[node_index(id)]];
            at.holds(facts)
                || at.has_deleted
                || excuses::MINORITY_OF_DISKS.covers(at.blank || at.harm.is_harmed())
        };
        let rosters = &mut self.sites[site].rosters[shard];
        rosters.saved(&disk, committed, holds)?;
        for (kind, times) in rosters.counts() {
            self.report.count(kind, times);
            self.report.count("moves", times);
        }
        Ok(())
    }

    /// Checks the roster that a node acts on.
    pub fn check_roster(&mut self, node: usize, status: &LogStatus) -> Checked {
        let at = &self.nodes[node];
        let rosters = self.sites[at.site].rosters.get_mut(at.shard);
        let (Some(rosters), Some(roster)) = (rosters, &status.roster) else {
            return Ok(());
        };
        let leads = (status.role == Role::Leader).then_some(status.epoch);
        rosters.acted_on(at.id, roster, leads)
    }

    /// Notes a frame that arrives at a node: a request comes with the sender's last roster.
    pub fn note_stamp(&mut self, connection: ConnectionId, body: &Body) {
        if !matches!(body, Body::Roster(_) | Body::Where(_)) {
            return;
        }
        let [said, asked] = self.stamps.entry(connection).or_default();
        match body {
            Body::Roster(it) => *said = it.saved.as_ref().map(|it| it.stamp).unwrap_or_default(),
            Body::Where(_) => *asked = *said,
            _ => {}
        }
    }

    /// A node answers a candidate or leader. It must have saved that node's roster, and no newer.
    pub fn check_support(&self, node: usize, connection: ConnectionId) -> Checked {
        if self.rosters_of(node).is_none() {
            return Ok(());
        }
        let at = &self.nodes[node];
        let process = at.process.as_ref().expect("it answers");
        let own = process.shard.status(at.time(self.now_us)).roster;
        let own = own.map_or(RosterStamp::default(), |it| it.stamp);
        let [_, asked] = self.stamps[&connection];
        ensure(own == asked, Name::RosterBroken, || {
            format!("node {node} has the stamp {own:?}, and answers a request with {asked:?}")
        })
    }
}
