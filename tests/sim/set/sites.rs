//! The layout of a world: sites, their machines, and one node for each shard on each machine.
//!
//! A *site* runs one cluster. Machines are numbered across sites, and node
//! `machine * shards + shard` is that machine's replica of the shard, with its own disk and network
//! endpoint. A set is a world of one site and one shard, so its nodes are its machines. This file
//! also picks the checker that judges a node. Read `world_star.rs` for what joins the sites.

use super::node::{LOG, Node, listed, node_index};
use super::options::Options;
use super::resizing::group;
use super::world::World;
use crate::checks::checker::Checker;
use crate::checks::excuses;
use crate::checks::ledger::Key;
use crate::checks::rosters::Rosters;
use crate::checks::verdict::Checked;
use millrace::types::{NodeId, OriginId, ShardId};
use std::ops::Range;

#[derive(Debug)]
pub struct Site {
    pub cluster: OriginId,
    pub machines: Range<usize>,
    /// The settings of its nodes, if they differ from the world's.
    own_options: Option<Options>,
    /// Whether it joins the star without the records so far.
    pub from_now: bool,
    pub lease_us: u64,
    /// The fewest voters that a shard of this site ever has.
    pub least_copies: usize,
    /// Whether the operator looks after it. Otherwise it gets no faults and need not come to rest.
    pub is_attended: bool,
    /// Acks that it gave at `quorum`, by shard.
    pub acks: Vec<u64>,
    /// The rosters of each shard; none unless the site is or will be resized.
    pub rosters: Vec<Rosters>,
}

impl Site {
    /// Sites of these sizes. The first is the founder.
    pub fn all(sizes: &[usize], options: &Options) -> Vec<Site> {
        let mut sites: Vec<Site> = Vec::new();
        for &members in sizes {
            let first = sites.last().map_or(0, |it| it.machines.end);
            let own = || Options {
                members,
                electing: members >= 3,
                leader: 0,
                ..options.clone()
            };
            sites.push(Site {
                cluster: OriginId(LOG.origin.0 + sites.len() as u32),
                machines: first..first + members,
                own_options: (sizes.len() > 1).then(own),
                from_now: false,
                lease_us: 0,
                least_copies: members,
                is_attended: true,
                acks: vec![0; options.shards],
                rosters: Vec::new(),
            });
        }
        sites
    }
}

// Who is where.
impl World {
    pub fn is_star(&self) -> bool {
        self.sites.len() > 1
    }

    pub fn shards(&self) -> Range<usize> {
        let last = &self.nodes[self.options.shards - 1];
        0..self.options.shards - usize::from(last.is_absent)
    }

    pub fn options_of(&self, site: usize) -> &Options {
        let own = self.sites[site].own_options.as_ref();
        own.unwrap_or(&self.options)
    }

    /// The settings for the next starts in a site.
    pub fn tune(&mut self, site: usize) -> &mut Options {
        let own = self.sites[site].own_options.as_mut();
        own.unwrap_or(&mut self.options)
    }

    pub fn attended(&self) -> Vec<usize> {
        let sites = 0..self.sites.len();
        sites.filter(|it| self.sites[*it].is_attended).collect()
    }

    pub fn machines(&self) -> Range<usize> {
        0..self.nodes.len() / self.options.shards
    }

    /// The machines of a site, without those that a resize has yet to add.
    pub fn machines_of(&self, site: usize) -> Range<usize> {
        let (all, options) = (self.sites[site].machines.clone(), self.options_of(site));
        match options.first_members {
            Some(first) if !options.may_move => all.start..all.start + first,
            _ => all,
        }
    }

    pub fn machine_of(&self, node: usize) -> usize {
        node / self.options.shards
    }

    pub fn nodes_on(&self, machines: Range<usize>) -> Range<usize> {
        machines.start * self.options.shards..machines.end * self.options.shards
    }

    pub fn nodes_of(&self, site: usize) -> Range<usize> {
        self.nodes_on(self.machines_of(site))
    }

    pub fn attended_nodes(&self) -> Vec<usize> {
        let sites = self.attended().into_iter();
        sites.flat_map(|site| self.nodes_of(site)).collect()
    }

    /// The nodes on the same machine as `node`, which share its process and its power.
    pub fn beside(&self, node: usize) -> Range<usize> {
        let machine = self.machine_of(node);
        self.nodes_on(machine..machine + 1)
    }

    /// The replicas of a shard in a site.
    pub fn set(&self, site: usize, shard: usize) -> Vec<usize> {
        let nodes = self.nodes_of(site).skip(shard);
        nodes.step_by(self.options.shards).collect()
    }

    /// The replicas of the same log in the site of `node`, itself included.
    pub fn set_of(&self, node: usize) -> Vec<usize> {
        self.set(self.nodes[node].site, self.nodes[node].shard)
    }

    /// The replica that `node` knows by this id.
    pub fn peer_of(&self, node: usize, id: NodeId) -> usize {
        let Node { site, shard, .. } = self.nodes[node];
        (self.sites[site].machines.start + node_index(id)) * self.options.shards + shard
    }

    /// The node that leads a shard in a site when all is well.
    pub fn preferred(&self, site: usize, shard: usize) -> usize {
        let set = self.set(site, shard);
        match self.sites[site].rosters.get(shard) {
            Some(rosters) => set[node_index(rosters.newest().voters.leader)],
            None => set[(self.options_of(site).leader + shard) % set.len()],
        }
    }

    /// The latest observed leader of a shard in a site, or else the preferred one.
    pub fn leader_in(&self, site: usize, shard: usize) -> usize {
        let nodes = self.nodes_on(self.sites[site].machines.clone());
        let mut branches = self.checker.branches(shard).rev();
        let seen = branches.find_map(|(_, it)| it.newest_leader_among(&nodes));
        seen.unwrap_or_else(|| self.preferred(site, shard))
    }

    /// The last durable block of a node.
    pub fn last_block(&self, node: usize) -> Option<Key> {
        let Node { image, shard, .. } = &self.nodes[node];
        Some(Key::of(*shard, image.chained(image.end().checked_sub(1)?)?))
    }

    /// A site begins resized, with so many copies of each shard.
    pub fn found_resized(&mut self, site: usize, copies: usize) {
        let options = self.tune(site);
        (options.copies, options.first_members) = (Some(copies), None);
        options.may_move = true;
        let all = listed(options.members, copies);
        let first = |shard| {
            all.first_roster(ShardId(shard as u16))
                .expect("it has nodes")
        };
        let rosters = self.shards().map(|shard| Rosters::new(first(shard).voters));
        self.sites[site].rosters = rosters.collect();
    }

    /// Only the first machines of a site found it, as an ordinary set. `list_nodes` adds the rest.
    pub fn found_with(&mut self, site: usize, first: usize) {
        self.tune(site).first_members = Some(first);
        let voters = |shard| group(&Vec::from_iter((0..first).map(|it| (it + shard) % first)));
        let rosters = self.shards().map(|shard| Rosters::new(voters(shard)));
        self.sites[site].rosters = rosters.collect();
    }
}

// Whole machines.
impl World {
    /// Starts those of the machines that are down, and belong to their cluster.
    pub fn start_machines(&mut self, machines: Range<usize>) -> Checked {
        for node in self.nodes_on(machines) {
            if self.nodes_of(self.nodes[node].site).contains(&node) {
                self.start_node(node)?;
            }
        }
        Ok(())
    }

    pub fn crash_machines(&mut self, machines: Range<usize>, power_lost: bool) {
        for machine in machines {
            self.crash_node(machine * self.options.shards, power_lost);
        }
    }

    /// Pauses machines for `lasting_us`, or until `resume_machines`.
    pub fn pause_machines(&mut self, machines: Range<usize>, lasting_us: u64) {
        for machine in machines {
            self.pause_for(machine * self.options.shards, lasting_us);
        }
    }

    pub fn resume_machines(&mut self, machines: Range<usize>) -> Checked {
        let mut nodes = self.nodes_on(machines);
        nodes.try_for_each(|node| self.unpause(node, self.nodes[node].run))
    }

    /// Ends a machine, and gives it blank disks. With `moves`, it gets a new address too, which its
    /// cluster learns as from `millrace replace`.
    pub fn replace(&mut self, machine: usize, moves: bool) {
        self.crash_machines(machine..machine + 1, true);
        self.blank_disk(machine * self.options.shards);
        self.moves[machine] += u16::from(moves);
    }

    /// Blocks or unblocks the traffic between the nodes `inside` and all other nodes.
    pub fn isolate(&mut self, inside: &[usize], blocked: bool) {
        self.note(format_args!("nodes {inside:?} are cut off: {blocked}"));
        for other in (0..self.nodes.len()).filter(|it| !inside.contains(it)) {
            for &node in inside {
                if self.nodes[node].shard == self.nodes[other].shard {
                    self.block_both(node, other, blocked);
                }
            }
        }
    }

    pub fn isolate_site(&mut self, site: usize, blocked: bool) {
        self.isolate(&Vec::from_iter(self.nodes_of(site)), blocked);
    }
}

// Which checker judges a node.
impl World {
    /// Judges the node's disk and positions, which outlive branches.
    pub fn disk_checker(&mut self, node: usize) -> &mut Checker {
        self.checker.branch_mut(self.nodes[node].shard, 0)
    }

    /// The highest epoch that a node was seen to promise or lead.
    pub fn epoch_of(&self, node: usize) -> u32 {
        let checker = self.checker.branch(self.nodes[node].shard, 0);
        checker.epoch_of(node)
    }

    /// Judges what the node does as a member: it leads, commits and acknowledges in its branch.
    pub fn checker_of(&self, node: usize) -> &Checker {
        let Node { shard, branch, .. } = self.nodes[node];
        self.checker.branch(shard, branch)
    }

    pub fn checker_of_mut(&mut self, node: usize) -> &mut Checker {
        let Node { shard, branch, .. } = self.nodes[node];
        self.checker.branch_mut(shard, branch)
    }

    /// A branch with all committed blocks of the node. A diverged mirror knows of a newer one.
    pub fn branch_held(&self, node: usize) -> u32 {
        let at = &self.nodes[node];
        let told = at.process.as_ref().and_then(|it| it.branch_held);
        told.unwrap_or_else(|| {
            let branches = self.checker.branches(at.shard);
            let longest = branches.max_by_key(|(_, it)| it.committed_offset());
            longest.expect("the first branch").0
        })
    }

    /// Judges what the node gives to readers.
    pub fn read_checker(&self, node: usize) -> &Checker {
        let shard = self.nodes[node].shard;
        self.checker.branch(shard, self.branch_held(node))
    }

    /// Whether a later epoch or branch than that of `node` has begun.
    pub fn is_overtaken(&self, node: usize, epoch: u32) -> bool {
        let Node { shard, branch, .. } = self.nodes[node];
        let is_forked = self.checker.branches(shard).any(|(it, _)| it > branch);
        is_forked || self.checker_of(node).is_overtaken(epoch)
    }

    /// Blocks of `node` are lost or damaged. If it leads, only it may have had some of them.
    pub fn may_lose_leader_acks(&mut self, node: usize) {
        let Node { site, shard, .. } = self.nodes[node];
        let newest = self.checker_of(node).newest_leader();
        let leader = newest.unwrap_or_else(|| self.preferred(site, shard));
        if excuses::LEADERS_DISK.covers(node == leader) {
            self.checker_of_mut(node).leader_lost_history();
            self.may_lose_held_commits(node);
        }
    }
}
