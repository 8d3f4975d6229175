//! Random faults for a star. Each ends by itself, and several may overlap.
//!
//! A disk is lost or damaged only while the other copies in its cluster are complete, because no
//! set survives more. A blank disk may come with a new address.

use super::world::{SHARDS, World, logs_of};
use crate::checks::verdict::Checked;
use crate::parts::rng::Chance;
use crate::set::options::Fault;
use millrace::limits::DISK_ALIGNMENT;
use millrace::shard::{Event, LogStatus};
use millrace::star::MirrorState;
use millrace::types::BlockNo;
use millrace::wal::op::FileName;
use millrace::wire::topology::Version;

/// The faults of a star, with their rows in the report.
pub const FAULTS: [(Fault, &str); 14] = [
    (Fault::Kill, "kill"),
    (Fault::PowerLoss, "power_loss"),
    (Fault::PowerLossOfAll, "power_loss_of_cluster"),
    (Fault::Pause, "pause"),
    (Fault::Cut, "cut"),
    (Fault::OneWayCut, "one_way_cut"),
    (Fault::Reset, "reset"),
    (Fault::Delay, "delay"),
    (Fault::Flip, "payload_flip"),
    (Fault::FullDisk, "full_disk"),
    (Fault::HungDisk, "hung_disk"),
    (Fault::BlankDisk, "blank_disk"),
    (Fault::FlippedAtRest, "damaged_mirror"),
    (Fault::ClockStep, "clock_step"),
];

enum Undo {
    Start(std::ops::Range<usize>),
    Resume(usize),
    Connect(Vec<usize>),
    Network,
    Space(usize),
}

#[derive(Default)]
pub struct Chaos {
    /// The kinds that may begin.
    pub faults: Vec<(Fault, &'static str)>,
    next_us: u64,
    /// The sites that the next faults hit, in quick succession.
    targets: Vec<usize>,
    undo: Vec<(u64, Undo)>,
}

impl Chaos {
    /// Ends the faults that are over, and may begin one. `version` is the newest topology.
    pub fn advance(&mut self, world: &mut World, version: Version) -> Checked {
        let now_us = world.now_us;
        for (_, undo) in self.undo.extract_if(.., |it| it.0 <= now_us) {
            match undo {
                Undo::Start(nodes) => world.start(nodes)?,
                Undo::Resume(node) => world.pause(node..node + 1, false)?,
                Undo::Connect(logs) => world.isolate(&logs, false),
                Undo::Network => world.net.options = world.sites[0].options.network.clone(),
                Undo::Space(log) => world.logs[log].host.disk.options_mut().full = false,
            }
        }
        if self.faults.is_empty() || now_us < self.next_us {
            return Ok(());
        }
        self.next_us = now_us + world.rng.below(2 * world.sites[0].options.fault_every_us);
        let (fault, name) = *world.rng.pick(&self.faults);
        let mut logs = 0..world.logs.len();
        if let Some(site) = self.targets.pop() {
            logs = logs_of(world.nodes_of(site));
            self.next_us = now_us + world.rng.below(200_000);
        }
        let may_hit = |log: &usize| match fault {
            Fault::FlippedAtRest if world.logs[*log].state().is_none() => false,
            Fault::FlippedAtRest | Fault::BlankDisk => has_spare_copies(world, *log, version),
            _ => true,
        };
        let logs: Vec<usize> = logs.filter(may_hit).collect();
        if logs.is_empty() {
            return Ok(());
        }
        let log = *world.rng.pick(&logs);
        if fault != Fault::FlippedAtRest || damage(world, log) {
            world.note(format_args!("l{log} fault: {name}"));
            world.count(name);
            self.begin(world, fault, log, version)?;
        }
        Ok(())
    }

    /// Aims the next faults at these sites, from the last to the first.
    pub fn aim(&mut self, sites: &[usize]) {
        (self.targets, self.next_us) = (sites.to_vec(), 0);
    }

    pub fn is_over(&self) -> bool {
        self.undo.is_empty()
    }

    fn begin(&mut self, world: &mut World, fault: Fault, log: usize, version: Version) -> Checked {
        let longest_us = *world.rng.pick(&[100_000, 600_000, 2_500_000]);
        let until_us = world.now_us + world.rng.below(longest_us);
        let node = log / SHARDS;
        let mut nodes = node..node + 1;
        if fault == Fault::PowerLossOfAll || fault == Fault::Cut && world.rng.flip() {
            nodes = world.nodes_of(world.logs[log].site);
        }
        let undo = match fault {
            Fault::Kill | Fault::PowerLoss | Fault::PowerLossOfAll => {
                world.crash(nodes.clone(), fault != Fault::Kill);
                Undo::Start(nodes)
            }
            Fault::BlankDisk => {
                empty(world, log, version);
                Undo::Start(nodes)
            }
            Fault::ClockStep => return self.step_clock(world, node, until_us),
            Fault::Pause => {
                world.pause(nodes, true)?;
                Undo::Resume(node)
            }
            Fault::Cut => {
                let logs = Vec::from_iter(logs_of(nodes));
                world.isolate(&logs, true);
                Undo::Connect(logs)
            }
            Fault::OneWayCut => {
                for to in world.nodes().filter(|to| *to != node && world.rng.flip()) {
                    world
                        .net
                        .set_blocked(world.now_us, log, to * SHARDS + log % SHARDS, true);
                }
                Undo::Connect(vec![log])
            }
            Fault::Reset => {
                (0..world.logs.len()).for_each(|_| _ = world.net.reset_any(world.now_us));
                return Ok(());
            }
            Fault::Delay => {
                world.net.options.spike = Chance::percent(20);
                Undo::Network
            }
            Fault::Flip => {
                world.net.options.payload_flip = Chance::percent(10);
                Undo::Network
            }
            Fault::FullDisk => {
                world.logs[log].host.disk.options_mut().full = true;
                Undo::Space(log)
            }
            Fault::HungDisk => {
                world.logs[log].hangs_until_us = until_us;
                return Ok(());
            }
            Fault::FlippedAtRest => return world.deliver(log, Event::Scrub { read: true }),
            other => unreachable!("{other:?} is not among FAULTS"),
        };
        self.undo.push((until_us, undo));
        Ok(())
    }

    /// Sets a node's wall clock while the node runs, or while it is down.
    fn step_clock(&mut self, world: &mut World, node: usize, until_us: u64) -> Checked {
        let (nodes, random) = (node..node + 1, world.rng.below(3));
        logs_of(nodes.clone()).for_each(|log| world.logs[log].host.wall_clock.step(random));
        if !world.rng.flip() {
            world.crash(nodes.clone(), false);
            self.undo.push((until_us, Undo::Start(nodes)));
        }
        Ok(())
    }
}

/// Gives the node of `log` blank disks, and often a new address.
fn empty(world: &mut World, log: usize, version: Version) {
    let moves = all_know_the_addresses(world) && world.rng.below(4) > 0;
    if moves {
        world.count("replace");
    }
    if world.nodes_of(world.logs[log].site).len() == 2 {
        world.count("blank_disk_in_pair");
    }
    world.replace(log / SHARDS, moves, version.branch());
}

/// Whether every log lists every node at its current address. A cluster that loses track of all
/// nodes of another one needs its operator, which `replacements.rs` tests.
fn all_know_the_addresses(world: &World) -> bool {
    world.logs.iter().all(|log| {
        let known = log.status.as_ref().and_then(|it| it.star.topology.as_ref());
        world.sites.iter().enumerate().all(|(index, site)| {
            let listed = known.and_then(|it| it.cluster(site.cluster));
            listed.is_some_and(|it| !it.removed && it.nodes == world.entries(index))
        })
    })
}

fn has_spare_copies(world: &World, log: usize, version: Version) -> bool {
    let site = world.logs[log].site;
    let mut logs = logs_of(world.nodes_of(site));
    version.0 > 0
        && (0..SHARDS).all(|shard| world.is_settled(site, shard))
        && logs.all(|index| {
            let log = &world.logs[index];
            let is_whole = |it: &LogStatus| it.star.can_vote || log.is_idle();
            let follows = log.state().is_none_or(|it| it == MirrorState::Replicating);
            let is_sound = follows && log.host.rot.is_empty() && world.voters(index)[0].len() > 1;
            is_sound
                && log
                    .live()
                    .is_some_and(|it| is_whole(it) && it.star.held == version)
        })
}

/// Flips a bit in a mirror's block that the other nodes of its cluster hold too.
pub fn damage(world: &mut World, log: usize) -> bool {
    let set = world.voters(log).remove(0);
    let hosts = set.iter().map(|it| &world.logs[*it].host);
    let start = hosts.clone().map(|it| it.image.start()).max().unwrap_or(0);
    let end = hosts
        .map(|it| it.known_end().min(it.image.end()))
        .min()
        .unwrap_or(0);
    if start >= end {
        return false;
    }
    let host = &mut world.logs[log].host;
    let (base, position) = host
        .image
        .place_of(world.rng.between(start, end - 1))
        .expect("held");
    let name = FileName::Segment(BlockNo(base));
    host.rot
        .note(&host.disk, name, position / DISK_ALIGNMENT as u64);
    host.disk.flip_bit(name, position + world.rng.below(256), 3)
}
