//! Fault injection: which fault hits which node, when, and for how long.
//!
//! Faults that harm a disk have a budget: at most a minority of a set, the new victim included.
//! Crashes, power losses (even of all nodes at once), failed writes, partitions and pauses have
//! none: they must only ever cost time. A temporary fault schedules its own end. Read `options.rs`
//! for the kinds of fault, `rest.rs` for how the fault phase ends.

use super::client::ClientRequest;
use super::image::Image;
use super::known_disks;
use super::node::{Process, node_index};
use super::options::Fault;
use super::rot::{Damage, Rot};
use super::world::{Task, World};
use crate::checks::excuses;
use crate::checks::verdict::Checked;
use crate::parts::disk::DiskFault;
use crate::parts::network::NetOptions;
use crate::parts::rng::{Chance, Rng};
use crate::scenarios::disks::Kept;
use millrace::limits::CHECKPOINT_COPY;
use millrace::shard::Event;
use millrace::wal::op::DiskOp;
use millrace::wal::op::FileName;
use millrace::wire::membership::roster::Roster;
use millrace::wire::topology::Version;
use std::collections::{BTreeMap, VecDeque};

/// How long a node may take to stop before it is killed: a disk may hang.
const STOP_WITHIN_US: u64 = 5_000_000;
/// How many times to poll for a write in flight before cutting a machine's power.
const LOOKS: u32 = 200;
/// Polling interval, microseconds.
const LOOK_EVERY_US: u64 = 100;

/// The fault injector's state, with its own random stream.
#[derive(Debug)]
pub struct Chaos {
    pub rng: Rng,
    /// Whether random faults are being injected.
    pub active: bool,
    /// No new fault begins and clients slow down, because the operator has waited for long.
    pub is_calm: bool,
    /// The sites that the next faults hit, from the last to the first.
    targets: Vec<usize>,
    /// Requested hand-overs that have started: epoch and target node.
    pub promoted: Vec<(u32, usize)>,
    /// No disk operation hangs beyond this time.
    pub hung_until_us: u64,
    /// When a fault last hindered any node.
    pub disturbed_us: u64,
    /// The sum of all leaps of monotonic clocks.
    pub leaps_us: u64,
    /// No request arrives late after this time.
    pub late_until_us: u64,
    /// The last requests that may arrive twice, each with its client.
    pub repeatable: VecDeque<(usize, ClientRequest)>,
    /// The original disks of machines that currently run with a disk of another set.
    pub own_disks: BTreeMap<usize, Kept>,
}

/// A scheduled step of the fault injector.
#[derive(Clone, Copy, Debug)]
pub enum Step {
    /// The next fault.
    Next,
    /// A fault besides the usual ones, for the next of the targets.
    Aimed,
    /// A partition between two nodes heals.
    Heal {
        /// The sender.
        from: usize,
        /// The receiver.
        to: usize,
    },
    /// The network returns to normal.
    NetworkSound,
    /// A disk returns to normal.
    DiskSound {
        /// The node.
        node: usize,
    },
    /// An operator resumes a link.
    ResumeLink {
        /// At which node.
        node: usize,
        /// The other end of the link.
        peer: usize,
    },
    /// A machine loses its power if it is writing, else a little later.
    PowerLoss {
        /// The node.
        node: usize,
        /// Polls left before the power is cut anyway.
        looks: u32,
    },
    /// Polls a stopping node and restarts it once it has stopped.
    Stopping {
        /// The node.
        node: usize,
        /// Its process.
        run: u64,
        /// When it is killed.
        until_us: u64,
    },
    /// A whole set crashes while one node is behind, and another node's disk is damaged.
    DamageBehind {
        /// The node whose disk is damaged.
        node: usize,
        /// The node that is behind.
        behind: usize,
    },
    /// A node is paused again.
    Starve {
        /// The node.
        node: usize,
        /// How many pauses follow.
        count: u32,
    },
    /// A client gives up on its connection.
    HangUp {
        /// The client.
        client: usize,
    },
    /// A machine gets its own disk back.
    OwnDisk {
        /// The node.
        node: usize,
    },
    /// A node opens its closed log again. A node has one log here, so that is a restart.
    Reopen {
        /// The node.
        node: usize,
        /// The process that closed it.
        run: u64,
    },
}

impl Chaos {
    /// No faults yet.
    pub fn new(rng: Rng) -> Chaos {
        Chaos {
            rng,
            active: false,
            is_calm: false,
            targets: Vec::new(),
            promoted: Vec::new(),
            hung_until_us: 0,
            disturbed_us: 0,
            leaps_us: 0,
            late_until_us: 0,
            repeatable: VecDeque::new(),
            own_disks: BTreeMap::new(),
        }
    }
}

impl World {
    /// Begins the fault phase.
    pub fn begin_faults(&mut self) {
        self.chaos.active = true;
        self.after(self.options.fault_every_us, Task::Chaos(Step::Next));
    }

    /// Lets no fault begin and no frame be late, or ends that.
    pub fn set_calm(&mut self, is_calm: bool) {
        if std::mem::replace(&mut self.chaos.is_calm, is_calm) || is_calm {
            self.net.options.spike = if is_calm {
                Chance::NEVER
            } else {
                self.options.network.spike
            };
        }
    }

    /// Aims faults at these sites in quick succession, from the last to the first.
    pub fn aim(&mut self, sites: &[usize]) {
        self.chaos.targets = sites.to_vec();
        self.after(0, Task::Chaos(Step::Aimed));
    }

    fn draw_fault(&mut self, nodes: &[usize]) -> Checked {
        if !self.chaos.active || self.chaos.is_calm || self.options.faults.is_empty() {
            return Ok(());
        }
        self.refresh_blank();
        let fault = *self.chaos.rng.pick(&self.options.faults);
        let node = *self.chaos.rng.pick(nodes);
        self.bring_about(fault, node)
    }

    /// A step of the faults.
    pub fn chaos_step(&mut self, step: Step) -> Checked {
        match step {
            Step::Next if self.chaos.active && !self.options.faults.is_empty() => {
                let next = self.chaos.rng.between(1, 2 * self.options.fault_every_us);
                self.after(next, Task::Chaos(Step::Next));
                return self.draw_fault(&self.attended_nodes());
            }
            Step::Next => {}
            Step::Aimed => {
                if let Some(site) = self.chaos.targets.pop() {
                    let next = self.chaos.rng.below(200_000);
                    self.after(next, Task::Chaos(Step::Aimed));
                    return self.draw_fault(&Vec::from_iter(self.nodes_of(site)));
                }
            }
            Step::Heal { from, to } => self.net.set_blocked(self.now_us, from, to, false),
            Step::NetworkSound => self.net.options = self.options.network.clone(),
            Step::DiskSound { node } => {
                self.nodes[node].disk.heal(&self.options.disk);
            }
            Step::ResumeLink { node, peer } => return self.pause_link(node, peer, false),
            Step::Stopping {
                node,
                run,
                until_us,
            } => self.look_at_stop(node, run, until_us),
            Step::PowerLoss { node, looks } if self.chaos.active => self.lose_power(node, looks),
            Step::PowerLoss { .. } => {}
            Step::DamageBehind { node, behind } => self.damage_behind(node, behind),
            Step::Reopen { node, run } if self.runs(node, run) => {
                self.crash_node(node, false);
                return self.start_node(node);
            }
            Step::Reopen { .. } => {}
            Step::HangUp { client } if self.clients_active => return self.hang_up(client),
            Step::HangUp { .. } => {}
            Step::Starve { node, count } => self.starve(node, count),
            Step::OwnDisk { node } => return self.give_disk_back(node),
        }
        Ok(())
    }

    /// Injects a fault, if the budget allows it.
    pub fn bring_about(&mut self, fault: Fault, node: usize) -> Checked {
        self.note(format_args!("fault {fault:?} at n{node}"));
        self.chaos.disturbed_us = self.now_us;
        let (set, place) = (self.set_of(node), node_index(self.nodes[node].id));
        let peer = set[(place + 1 + self.chaos.rng.index(2)) % set.len()];
        match fault {
            Fault::Cut => self.cut(node, peer),
            Fault::OneWayCut => self.cut_one_way(node, peer),
            Fault::Reset => self.reset_connections(),
            Fault::Delay => self.network_for_a_while(|options| {
                options.spike = Chance::percent(10);
                options.spike_us = 100_000;
            }),
            Fault::Flip => {
                let flip = Chance(*self.chaos.rng.pick(&[5_000, 50_000, 200_000]));
                let which = self.chaos.rng.below(3);
                self.network_for_a_while(|options| {
                    options.head_flip = if which == 0 { Chance::NEVER } else { flip };
                    options.payload_flip = if which == 1 { Chance::NEVER } else { flip };
                });
            }
            Fault::Kill => self.crash_for_a_while(node, false),
            Fault::PowerLoss => {
                let waits = self.chaos.rng.flip();
                self.lose_power(node, if waits { LOOKS } else { 0 });
            }
            Fault::PowerLossOfAll => {
                self.report.count("power_loss_of_all", 1);
                for node in set {
                    self.crash_for_a_while(node, true);
                }
            }
            Fault::Pause => self.pause(node),
            Fault::ClockStep => self.step_clock(node),
            Fault::PauseLink if node != peer => {
                self.report.count("paused_link", 1);
                let lasting = self.chaos.rng.between(1_000, 800_000);
                self.after(lasting, Task::Chaos(Step::ResumeLink { node, peer }));
                return self.pause_link(node, peer, true);
            }
            Fault::PauseLink => {}
            Fault::FullDisk => {
                // The disks of a set fill at the same rate.
                let all = self.chaos.rng.flip();
                for node in set.into_iter().filter(|other| all || *other == node) {
                    self.nodes[node].disk.options_mut().full = true;
                    self.disk_sound_later(node, 1_500_000);
                }
            }
            Fault::Promote => return self.promote(node, peer),
            Fault::SlowDisk => {
                let options = self.nodes[node].disk.options_mut();
                options.slow = Chance::percent(30);
                options.slow_us = 60_000;
                self.disk_sound_later(node, 500_000);
            }
            Fault::HungDisk => self.hang_disk(node),
            Fault::Stop => return self.stop_node(node),
            Fault::ForeignDisk => return self.exchange_disk(node),
            Fault::LateRequest => self.delay_requests(node),
            Fault::RepeatedRequest => self.repeat_requests(),
            Fault::ShortWrite | Fault::WriteError | Fault::NoSpace => self.fail_writes(fault, node),
            // Faults that harm a disk.
            Fault::DamageBehind if node != peer => self.leave_behind(node, peer),
            _ if self.budget_allows(node) => self.damage(fault, node),
            _ => {}
        }
        Ok(())
    }

    /// Whether the disk of `node` may be harmed. Counting it, at most a minority of a set, or one
    /// node of a mesh or pair, may be harmed. Other nodes may be down meanwhile.
    pub fn budget_allows(&self, node: usize) -> bool {
        let (set, site) = (self.set_of(node), &self.sites[self.nodes[node].site]);
        let others = set
            .iter()
            .filter(|it| **it != node)
            .map(|it| &self.nodes[*it]);
        let harmed = others
            .filter(|it| it.has_lost_blocks() || it.is_stranger)
            .count();
        let may_move = !site.rosters.is_empty();
        let minority = ((set.len() - 1) / 2).max(1);
        let is_forbidden = excuses::SOLE_COPY.forbids(set.len() == 1)
            || excuses::MINORITY_OF_DISKS.forbids(harmed >= minority)
            || excuses::FEWER_COPIES
                .forbids(may_move && (self.may_have_few_copies(node) || harmed > 0));
        !is_forbidden && !self.nodes[node].blank && !self.nodes[node].is_stranger
    }

    /// Counts the case in which two of five disks are missing data at the same time.
    fn count_two_harmed(&mut self, node: usize) {
        let set = self.set_of(node);
        let harmed = set.iter().filter(|it| self.nodes[**it].has_lost_blocks());
        let two = set.len() == 5 && self.nodes[node].has_lost_blocks();
        self.report
            .count("two_harmed_at_once", u64::from(two && harmed.count() == 2));
    }

    /// Makes one of the next writes fail, or for a moment many.
    fn fail_writes(&mut self, fault: Fault, node: usize) {
        let writes = self.chaos.rng.below(4);
        let wide = self.chaos.rng.flip();
        let disk = &mut self.nodes[node].disk;
        match fault {
            Fault::ShortWrite => disk.inject(writes, DiskFault::Short),
            Fault::WriteError if !wide => disk.inject(writes, DiskFault::Error),
            Fault::WriteError => {
                disk.options_mut().write_error = Chance::percent(30);
                self.disk_sound_later(node, 20_000);
            }
            _ if !wide => disk.inject(writes, DiskFault::NoSpace),
            _ => {
                disk.options_mut().no_space = Chance::percent(100);
                self.disk_sound_later(node, 20_000);
            }
        }
    }

    fn damage(&mut self, fault: Fault, node: usize) {
        let wide = self.chaos.rng.flip();
        match fault {
            Fault::FlippedAtRest => self.rot(Damage::Flip, node),
            Fault::Misdirected => self.rot(Damage::Misdirected, node),
            Fault::Unreadable => self.rot(Damage::Unreadable, node),
            Fault::ZeroedSector => self.rot(Damage::ZeroedSector, node),
            Fault::NoisySector => self.rot(Damage::NoisySector, node),
            Fault::VanishedWrite => self.rot(Damage::Vanished, node),
            Fault::DamageInCrash => self.damage_in_crash(node, wide),
            Fault::LostCheckpoint => self.lose_checkpoint(node),
            _ if self.beside(node).all(|it| self.budget_allows(it)) => self.lose_disk(node),
            _ => {}
        }
        self.count_two_harmed(node);
    }

    /// The machine crashes, perhaps with `all` others, and its disk is damaged before it returns.
    fn damage_in_crash(&mut self, node: usize, all: bool) {
        self.report.count("damage_in_a_crash", 1);
        let (power_lost, what) = (
            self.chaos.rng.flip(),
            self.chaos.rng.index(Damage::ALL.len() + 1),
        );
        for other in if all { self.set_of(node) } else { vec![node] } {
            self.crash_for_a_while(other, power_lost);
        }
        match Damage::ALL.get(what) {
            Some(damage) if self.options.has_journal && self.chaos.rng.flip() => {
                let in_dense_part = self.chaos.rng.flip();
                self.damage_journal(node, *damage, in_dense_part);
            }
            Some(damage) => self.rot(*damage, node),
            None => self.lose_checkpoint(node),
        }
    }

    /// Cuts a node off, so that the next commits have the fewest copies when `node` is damaged.
    fn leave_behind(&mut self, node: usize, behind: usize) {
        let lasting = self.chaos.rng.between(20_000, 150_000);
        for other in self.set_of(node).into_iter().filter(|it| *it != behind) {
            self.block(other, behind, lasting);
        }
        let step = Step::DamageBehind { node, behind };
        self.after(lasting - 1, Task::Chaos(step));
    }

    /// The two nodes that may lack commits return first, and may have time for an election.
    fn damage_behind(&mut self, node: usize, behind: usize) {
        if !self.chaos.active || self.chaos.is_calm || !self.budget_allows(node) {
            return;
        }
        self.chaos.disturbed_us = self.now_us;
        let power_lost = self.chaos.rng.flip();
        for other in self.set_of(node) {
            let is_first = other == node || other == behind;
            let longest_us = if is_first { 50_000 } else { 3_000_000 };
            self.crash_for(other, power_lost, longest_us);
        }
        self.report.count("damage_one_behind", 1);
        self.damage_in_crash(node, false);
        self.count_two_harmed(node);
    }

    /// Whether every checkpoint lists every machine at its current address.
    fn all_know_the_addresses(&self) -> bool {
        self.nodes.iter().all(|node| {
            let known = node.checkpoint().and_then(|it| it.topology);
            self.sites.iter().enumerate().all(|(index, site)| {
                let listed = known.as_ref().and_then(|it| it.cluster(site.cluster));
                listed.is_some_and(|it| !it.removed && it.nodes == self.entries(index))
            })
        })
    }

    /// The machine's disk is replaced by a blank one while it is down.
    pub fn lose_disk(&mut self, node: usize) {
        self.report.count("blank_disk", 1);
        self.crash_for_a_while(node, true);
        let is_pair = self.set_of(node).len() == 2;
        self.report.count("blank_disk_in_pair", u64::from(is_pair));
        let must_stay = excuses::UNKNOWN_ADDRESSES.forbids(!self.all_know_the_addresses());
        if !must_stay && self.chaos.rng.below(4) > 0 {
            self.report.count("new_address", 1);
            let machine = self.machine_of(node);
            self.moves[machine] += 1;
        }
        self.blank_disk(node);
    }

    /// The machine loses power, and both copies of its checkpoint.
    pub fn lose_checkpoint(&mut self, node: usize) {
        self.report.count("lost_checkpoint", 1);
        self.crash_for_a_while(node, true);
        let at = &mut self.nodes[node];
        let is_deleting = at.checkpoint().is_some_and(|it| it.deleting);
        if is_deleting || at.harm.is_harmed() {
            return;
        }
        let garbage = [0xFF; 2 * CHECKPOINT_COPY];
        at.disk.overwrite(FileName::Checkpoint, 0, &garbage);
        at.before_loss = Some(std::mem::take(&mut at.image));
        (at.blank, at.saved) = (true, Version(0));
        self.disk_checker(node).history_lost(node);
    }

    /// A machine that is down gets a blank disk.
    pub fn blank_disk(&mut self, node: usize) {
        for node in self.beside(node) {
            self.wipe(node);
            let at = &mut self.nodes[node];
            at.membership = known_disks::blank(node_index(at.id), at.run);
        }
    }

    /// The files of one log are gone, on a machine that is down.
    pub fn wipe(&mut self, node: usize) {
        self.note(format_args!("n{node} loses its files"));
        self.keep_disk_aside(node);
        self.may_lose_leader_acks(node);
        let at = &mut self.nodes[node];
        at.disk.lose_everything();
        (at.rot, at.status, at.saved) = (Rot::default(), None, Version(0));
        at.harm.wiped();
        at.before_loss = Some(std::mem::take(&mut at.image));
        at.blank = true;
        self.disk_checker(node).history_lost(node);
        if excuses::LEADERS_DISK.covers(self.options.mesh) {
            // An epoch that no other node knows is lost with the disk, so it may be reused.
            let others = self.nodes.iter().filter(|other| other.index != node);
            let images: Vec<_> = others.map(|other| &other.image).collect();
            self.checker.forget_written(|epoch, block| {
                let held = |image: &&Image| {
                    let facts = image.chained(block);
                    facts.is_some_and(|facts| facts.epoch == epoch)
                };
                images.iter().copied().any(|image| held(&image))
            });
        }
    }

    /// Clears `blank` on each node whose disk shows that it has caught up.
    pub fn refresh_blank(&mut self) {
        for node in 0..self.nodes.len() {
            let at = &self.nodes[node];
            if !at.blank {
                continue;
            }
            let newest = self.rosters_of(node).map(|it| it.newest());
            let roster = at.checkpoint().and_then(|it| it.roster);
            let is_idle = |it: &Roster| !it.holders().contains(&at.id);
            let is_spare = newest.is_some_and(is_idle) && roster.as_ref() == newest;
            // A mirror always lags, so it needs only what the others of its site have.
            let ends = self
                .set_of(node)
                .into_iter()
                .map(|it| self.nodes[it].image.end());
            let committed = self.checker.current(at.shard).committed_end();
            let most = ends.max().unwrap_or(0);
            // After a fork, nothing is known to be committed until the new branch has begun.
            let needed = if committed == 0 {
                most
            } else {
                committed.min(most)
            };
            let whole = is_spare || at.remembers() && at.image.end() >= needed;
            self.nodes[node].blank = !whole;
        }
    }

    /// Cuts a machine off from one other or from all others. In a star it may be a whole site.
    fn cut(&mut self, node: usize, peer: usize) {
        let lasting = self.chaos.rng.between(10_000, 1_500_000);
        let alone = self.chaos.rng.flip();
        let is_site = alone && self.is_star() && self.chaos.rng.flip();
        let inside = if is_site {
            self.set_of(node)
        } else {
            vec![node]
        };
        let shard = self.nodes[node].shard;
        for other in (shard..self.nodes.len()).step_by(self.options.shards) {
            if inside.contains(&other) || !alone && other != peer {
                continue;
            }
            for &node in &inside {
                self.block(node, other, lasting);
                self.block(other, node, lasting);
            }
            self.report.count("cut", 1);
        }
    }

    /// Blocks the traffic to `peer`, or in a star to any half of the machines.
    fn cut_one_way(&mut self, node: usize, peer: usize) {
        let mut others = vec![peer];
        if self.is_star() {
            others = Vec::from_iter((0..self.nodes.len()).step_by(self.options.shards));
            others.retain(|_| self.chaos.rng.flip());
        }
        others.retain(|other| !self.beside(node).contains(other));
        for other in others {
            let lasting = self.chaos.rng.between(10_000, 1_000_000);
            self.block(node, other, lasting);
            self.report.count("one_way_cut", 1);
        }
    }

    /// Resets one connection of a set, or one for each node of a star.
    fn reset_connections(&mut self) {
        for _ in 0..if self.is_star() { self.nodes.len() } else { 1 } {
            let times = u64::from(self.net.reset_any(self.now_us));
            self.report.count("reset", times);
        }
    }

    /// Blocks traffic between two machines in one direction for `lasting_us`.
    pub fn block(&mut self, from: usize, to: usize, lasting_us: u64) {
        for (from, to) in self.beside(from).zip(self.beside(to)) {
            self.net.set_blocked(self.now_us, from, to, true);
            self.after(lasting_us, Task::Chaos(Step::Heal { from, to }));
        }
    }

    fn network_for_a_while(&mut self, change: impl FnOnce(&mut NetOptions)) {
        change(&mut self.net.options);
        let lasting = self.chaos.rng.between(20_000, 500_000);
        self.after(lasting, Task::Chaos(Step::NetworkSound));
    }

    fn disk_sound_later(&mut self, node: usize, most_us: u64) {
        let lasting = self.chaos.rng.between(1_000, most_us);
        self.after(lasting, Task::Chaos(Step::DiskSound { node }));
    }

    /// Cuts a machine's power. Waits briefly for a write to be in flight first.
    fn lose_power(&mut self, node: usize, looks: u32) {
        let in_flight = self.nodes[node].disk.in_flight();
        let writes = in_flight.filter(|op| matches!(op, DiskOp::Write { .. }));
        let busy = writes.count() >= 2;
        if looks > 0 && !busy {
            let looks = looks - 1;
            let step = Step::PowerLoss { node, looks };
            return self.after(LOOK_EVERY_US, Task::Chaos(step));
        }
        self.crash_for_a_while(node, true);
    }

    /// Makes new disk operations hang for a while.
    fn hang_disk(&mut self, node: usize) {
        self.report.count("hung_disk", 1);
        let lasting = self.chaos.rng.between(100_000, 3_000_000);
        let options = self.nodes[node].disk.options_mut();
        options.slow = Chance::percent(100);
        options.slow_us = lasting;
        let latest_us = self.now_us + 2_000_000 + lasting;
        self.chaos.hung_until_us = self.chaos.hung_until_us.max(latest_us);
        self.disk_sound_later(node, 2_000_000);
    }

    /// An operator restarts a node.
    fn stop_node(&mut self, node: usize) -> Checked {
        if self.nodes[node].awake() {
            self.report.count("stop", 1);
            self.beside(node)
                .try_for_each(|it| self.deliver(it, Event::Stop))?;
            let run = self.nodes[node].run;
            let until_us = self.now_us + STOP_WITHIN_US;
            self.look_at_stop(node, run, until_us);
        }
        Ok(())
    }

    fn look_at_stop(&mut self, node: usize, run: u64, until_us: u64) {
        if !self.runs(node, run) {
            return;
        }
        let mut processes = self.nodes[self.beside(node)]
            .iter()
            .flat_map(|it| &it.process);
        if processes.all(|process| process.stopped) || self.now_us >= until_us {
            self.crash_node(node, false);
            let lasting = self.chaos.rng.between(500, 50_000);
            return self.after(lasting, Task::Restart { node });
        }
        let step = Step::Stopping {
            node,
            run,
            until_us,
        };
        self.after(1_000, Task::Chaos(step));
    }

    pub fn crash_for_a_while(&mut self, node: usize, power_lost: bool) {
        let longest_us = *self.chaos.rng.pick(&[1_000, 50_000, 1_000_000]);
        self.crash_for(node, power_lost, longest_us);
    }

    fn crash_for(&mut self, node: usize, power_lost: bool, longest_us: u64) {
        if self.nodes[node].process.is_none() {
            return;
        }
        self.crash_node(node, power_lost);
        self.report
            .count(if power_lost { "power_loss" } else { "kill" }, 1);
        let lasting = self.chaos.rng.between(500, longest_us);
        self.after(lasting, Task::Restart { node });
    }

    /// The process of a node's machine ends now.
    pub fn crash_node(&mut self, node: usize, power_lost: bool) {
        for node in self.beside(node) {
            self.note(format_args!("n{node} crashes, power lost: {power_lost}"));
            let at = &mut self.nodes[node];
            let taken_end = at.image.end() + at.disk.blocks_in_flight();
            let cut = at.crash(power_lost, &mut self.chaos.rng);
            if cut.lost + cut.torn + cut.reordered > 0 {
                at.harm.tear(at.image.end(), taken_end);
            }
            let journalled = std::mem::take(&mut at.disk.journalled);
            self.report.count("journal", journalled);
            let steps = std::mem::take(&mut at.disk.dense_steps);
            self.report.count("dense_step", steps);
            self.report.count("lost_write", cut.lost);
            self.report.count("torn_write", cut.torn);
            self.report.count("reordered_write", cut.reordered);
            self.net.stopped(self.now_us, node, power_lost);
        }
        if self.options.has(Fault::ClockStep) && self.chaos.rng.flip() {
            let random = self.chaos.rng.below(3);
            self.beside(node)
                .for_each(|it| self.nodes[it].wall_clock.step(random));
        }
    }

    fn pause(&mut self, node: usize) {
        if self.options.is_old && self.chaos.rng.flip() {
            return self.starve(node, 5);
        }
        let lasting = self.chaos.rng.between(1_000, 1_200_000);
        let calls = *self
            .chaos
            .rng
            .pick(&[None, Some(0), Some(0), Some(1), Some(2), Some(5)]);
        match (calls, &mut self.nodes[node].process) {
            (Some(calls), Some(process)) => process.pauses_after = Some((calls, lasting)),
            _ => self.pause_for(node, lasting),
        }
    }

    /// Counts a call into the engine. Returns whether the process was paused before that call.
    pub fn pauses_before_call(&mut self, node: usize) -> bool {
        let process = self.nodes[node].process.as_mut();
        let plan = process.and_then(|it| it.pauses_after.take());
        match plan {
            Some((0, lasting_us)) if self.chaos.active => {
                self.report.count("pause_between_calls", 1);
                self.note_growth(node);
                self.pause_for(node, lasting_us);
                return true;
            }
            Some((calls @ 1.., us)) => self.process(node).pauses_after = Some((calls - 1, us)),
            _ => {}
        }
        false
    }

    /// Pauses a node's process for `lasting_us`.
    pub fn pause_for(&mut self, node: usize, lasting_us: u64) {
        if !self.nodes[node].awake() {
            return;
        }
        let until_us = self.now_us + lasting_us;
        for node in self.beside(node) {
            self.process(node).paused_until_us = Some(until_us);
            self.nodes[node].paused_us += lasting_us;
            self.net.set_paused(self.now_us, node, true);
            let stalled = Event::Stalled {
                lasted_us: lasting_us,
            };
            self.deliver_after(lasting_us, node, stalled);
        }
        let run = self.nodes[node].run;
        self.after(lasting_us, Task::Unpause { node, run });
        self.report.count("pause", 1);
    }

    /// An operator pauses or resumes a link at one of its ends.
    pub fn pause_link(&mut self, node: usize, peer: usize, pause: bool) -> Checked {
        let peer = self.nodes[peer].id;
        self.deliver(node, Event::PauseLink { peer, pause })
    }

    /// An operator asks the leader to hand over to `node`, or to `peer` if `node` leads.
    fn promote(&mut self, node: usize, peer: usize) -> Checked {
        let leader = self.leader_in(self.nodes[node].site, self.nodes[node].shard);
        let node = if node == leader { peer } else { node };
        let to = self.nodes[node].id;
        let awake = self.nodes[leader].awake();
        let able = |process: &Process| process.shard.can_promote(to) == Some(true);
        if awake && self.nodes[leader].process.as_ref().is_some_and(able) {
            let epoch = self.epoch_of(leader);
            self.report.count("handover", 1);
            self.chaos.promoted.push((epoch, node));
            self.deliver(leader, Event::Promote { to })?;
        }
        Ok(())
    }

    /// The monotonic clock leaps forward, as after a suspend, and the wall clock is set.
    fn step_clock(&mut self, node: usize) {
        let most = *self.chaos.rng.pick(&[10_000, 2_000_000, 86_400_000_000]);
        let leap_us = self.chaos.rng.between(1, most);
        for node in self.beside(node) {
            self.nodes[node].clock_ahead_us += leap_us;
            self.nodes[node].wall_clock.step(leap_us);
        }
        self.report.count("clock_step", 1);
        self.chaos.leaps_us += leap_us;
    }
}
