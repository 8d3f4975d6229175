//! Directed runs in which two disks have one node id: a replaced one comes back.
//!
//! A set of three replaced the disk of its third node. Then the first node and the new disk are on
//! one side of a partition, the second node and the old disk on the other. The simulator never runs
//! two processes with one node id at once. It swaps the third node's disk instead, which looks the
//! same to the other nodes. Read `known_disks.rs` for what the nodes accept.

use super::election::electing;
use super::{FIRST, LEADER, SECOND, Traced, world};
use crate::checks::checker::Checker;
use crate::checks::verdict::{Checked, Name, Verdict, ensure};
use crate::parts::disk::Disk;
use crate::runs::report::Report;
use crate::set::chaos::Step;
use crate::set::known_disks;
use crate::set::node::node_index;
use crate::set::world::{Task, World};
use millrace::shard::status::Role;
use millrace::types::Level;
use millrace::wire::membership::list::Membership;

/// Time for a side of a partition to elect a leader and to acknowledge appends, microseconds.
const SIDE_US: u64 = 4_000_000;
const LOOK_US: u64 = 100_000;

/// A disk that is in no machine.
#[derive(Debug)]
pub struct Kept(Disk, Membership);

impl World {
    /// What is on a node's disk now.
    fn copy_disk(&self, node: usize) -> Kept {
        let at = &self.nodes[node];
        Kept(at.disk.clone(), at.membership.clone())
    }

    /// Gives a stopped node a disk that is not part of the set. Returns its previous disk.
    fn put_strange_disk(&mut self, node: usize, disk: Kept) -> Kept {
        let own = self.copy_disk(node);
        let at = &mut self.nodes[node];
        (at.disk, at.membership) = (disk.0, disk.1);
        at.is_stranger = true;
        // What the node acknowledged is on its own disk, which comes back.
        at.before_loss = Some(std::mem::take(&mut at.image));
        own
    }

    /// Puts a node's own disk back, and starts it.
    fn put_own_disk(&mut self, node: usize, own: Kept) -> Checked {
        if self.nodes[node].process.is_some() {
            self.crash_node(node, true);
        }
        let at = &mut self.nodes[node];
        (at.disk, at.membership) = (own.0, own.1);
        at.is_stranger = false;
        at.before_loss = None;
        self.disk_checker(node).history_lost(node);
        self.start_node(node)
    }

    /// A machine comes back from a loss of power with a disk of another set.
    pub fn exchange_disk(&mut self, node: usize) -> Checked {
        let at = &self.nodes[node];
        let able = at.process.is_some() && !at.harm.is_harmed();
        // With so few copies one node is its cluster's majority, and rightly takes in a blank one.
        let set = self.set_of(node);
        let has_few = set.len() <= 2 || !self.sites[at.site].rosters.is_empty();
        let is_blank = |it: &usize| self.nodes[*it].membership.list.is_none();
        if !able || !self.budget_allows(node) || has_few && set.iter().any(is_blank) {
            return Ok(());
        }
        self.report.count("foreign_disk", 1);
        self.crash_node(node, true);
        let mut foreign = self.copy_disk(node);
        let (place, members) = (node_index(self.nodes[node].id), self.set_of(node).len());
        foreign.1 = known_disks::foreign(8, place, members);
        let own = self.put_strange_disk(node, foreign);
        self.chaos.own_disks.insert(node, own);
        let lasting = self.chaos.rng.between(1_000, 800_000);
        self.after(lasting, Task::Chaos(Step::OwnDisk { node }));
        self.start_node(node)
    }

    /// Every machine gets its own disk back.
    pub fn give_disks_back(&mut self) -> Checked {
        (0..self.nodes.len()).try_for_each(|node| self.give_disk_back(node))
    }

    /// The machine gets its own disk back, if it has another one.
    pub fn give_disk_back(&mut self, node: usize) -> Checked {
        let Some(mut own) = self.chaos.own_disks.remove(&node) else {
            return Ok(());
        };
        own.0.heal(&self.options.disk);
        let foreign = self.nodes[node].membership.list.cluster;
        let mut others = self.nodes.iter().filter(|it| !it.is_stranger);
        let joined = others.find(|it| it.membership.list.cluster == foreign);
        let joined = joined.map(|it| it.id);
        ensure(joined.is_none(), Name::Stuck, || {
            format!("{joined:?} has joined the cluster of a foreign disk")
        })?;
        self.put_own_disk(node, own)
    }

    /// Replaces the third node's disk and waits for it to catch up. Returns the old disk.
    fn replace_third(&mut self) -> Result<Kept, Verdict> {
        self.wait_for_leader()?;
        self.run_for(200_000)?;
        self.crash_node(SECOND, true);
        let old = self.copy_disk(SECOND);
        self.blank_disk(SECOND);
        self.start_node(SECOND)?;
        self.wait_for("the new disk to be brought up", |world| {
            world.refresh_blank();
            Ok(!world.nodes[SECOND].blank)
        })?;
        Ok(old)
    }

    /// Lets only these two nodes reach each other.
    fn join(&mut self, one: usize, two: usize) {
        for node in 0..self.nodes.len() {
            self.cut_off(node, true);
        }
        self.block_both(one, two, false);
    }

    /// Checks that neither node becomes leader.
    fn find_no_majority(&mut self, nodes: [usize; 2]) -> Checked {
        for _ in 0..SIDE_US / LOOK_US {
            self.run_for(LOOK_US)?;
            for node in nodes {
                let leads = self.observe(node)?.role == Role::Leader;
                ensure(!leads, Name::AckedLost, || {
                    format!("node {node} leads with a disk that does not belong to the set")
                })?;
            }
        }
        Ok(())
    }
}

/// If nodes check only node ids, both sides of the partition acknowledge appends.
pub fn second_majority(seed: u64, trace: Traced) -> Result<Report, Verdict> {
    let mut world = world(seed, electing(seed, 3), trace)?;
    world.compares_disks = false;
    let old = world.replace_third()?;
    world.join(LEADER, SECOND);
    let acked = world.report.acked[2];
    world.run_for(SIDE_US)?;
    ensure(world.report.acked[2] > acked, Name::Stuck, || {
        "the side of the new disk acknowledges nothing".to_owned()
    })?;

    world.clients_active = false;
    world.run_for(200_000)?;
    for client in 0..world.clients.len() {
        world.hang_up(client)?;
    }
    world.crash_node(LEADER, true);
    world.crash_node(SECOND, true);
    (world.nodes[SECOND].disk, world.nodes[SECOND].membership) = (old.0, old.1);
    // The two sides contradict each other, so each has checkers of its own.
    *world.checker = Checker::new(3);
    world.join(FIRST, SECOND);
    world.start_node(SECOND)?;
    let acked = world.report.acked[2];
    world.wait_for("the side of the old disk to acknowledge", |world| {
        let leader = world.leader();
        for client in 0..world.clients.len() {
            let idle = world.clients[client].waiting.is_empty();
            if idle && world.connect(client, leader) {
                world.append(client, Level::Quorum, true);
            }
        }
        Ok(world.report.acked[2] > acked)
    })?;
    Ok(world.finish())
}

/// The same partition where nodes compare disks: the side with the old disk finds no majority.
pub fn replaced_disk_finds_nobody(seed: u64, trace: Traced) -> Result<Report, Verdict> {
    let mut world = world(seed, electing(seed, 3), trace)?;
    let old = world.replace_third()?;
    world.join(LEADER, SECOND);
    world.run_for(SIDE_US)?;
    world.crash_node(SECOND, true);
    let new = world.put_strange_disk(SECOND, old);
    world.join(FIRST, SECOND);
    world.start_node(SECOND)?;
    world.find_no_majority([FIRST, SECOND])?;
    world.put_own_disk(SECOND, new)?;
    world.come_to_rest()?;
    Ok(world.finish())
}

/// All machines lose their power, and the replaced disk is back before the new one.
pub fn old_disk_is_back_first(seed: u64, trace: Traced) -> Result<Report, Verdict> {
    let mut world = world(seed, electing(seed, 3), trace)?;
    let old = world.replace_third()?;
    for node in [LEADER, FIRST, SECOND] {
        world.crash_node(node, true);
    }
    let new = world.put_strange_disk(SECOND, old);
    world.start_node(SECOND)?;
    world.run_for(500_000)?;
    let first = if seed.is_multiple_of(2) {
        LEADER
    } else {
        FIRST
    };
    world.start_node(first)?;
    world.find_no_majority([first, SECOND])?;
    world.put_own_disk(SECOND, new)?;
    world.come_to_rest()?;
    Ok(world.finish())
}

/// Two nodes of five get blank disks, and at first reach only each other.
pub fn blank_disks_meet_first(seed: u64, trace: Traced) -> Result<Report, Verdict> {
    let mut world = world(seed, electing(seed, 5), trace)?;
    world.wait_for_leader()?;
    world.run_for(500_000)?;
    for node in [3, 4] {
        world.crash_node(node, true);
        world.blank_disk(node);
        world.cut_off(node, true);
    }
    world.block_both(3, 4, false);
    for node in [3, 4] {
        world.start_node(node)?;
    }
    world.find_no_majority([3, 4])?;
    world.come_to_rest()?;
    Ok(world.finish())
}

/// A disk of another set takes a node's place for a while.
pub fn foreign_disk_finds_nobody(seed: u64, trace: Traced) -> Result<Report, Verdict> {
    let mut other = world(seed + 1000, electing(seed + 1000, 3), trace.clone())?;
    other.wait_for_leader()?;
    other.run_for(600_000)?;
    other.crash_node(SECOND, true);
    let mut foreign = other.copy_disk(SECOND);
    foreign.1 = known_disks::foreign(8, SECOND, 3);

    let mut world = world(seed, electing(seed, 3), trace)?;
    world.wait_for_leader()?;
    world.run_for(300_000)?;
    world.crash_node(SECOND, true);
    world.crash_node(LEADER, true);
    let own = world.put_strange_disk(SECOND, foreign);
    world.start_node(SECOND)?;
    world.find_no_majority([FIRST, SECOND])?;
    world.start_node(LEADER)?;
    world.run_for(500_000)?;
    world.put_own_disk(SECOND, own)?;
    world.come_to_rest()?;
    Ok(world.finish())
}
