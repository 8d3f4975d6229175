//! Directed runs of leaders that stop as planned, and of disks that take operations and never
//! answer.
//!
//! A planned stop never fails an append, whenever it happens. A node with a hung disk loses the
//! leadership, although it sees no error and heartbeats continue. Read `election.rs`
//! first.

use super::election::electing;
use super::{FIRST, LEADER, Traced, small_blocks, world};
use crate::checks::verdict::{Checked, Name, Verdict, ensure};
use crate::parts::disk_options::DiskOptions;
use crate::parts::rng::Chance;
use crate::runs::report::Report;
use crate::set::world::World;
use millrace::shard::Event;
use millrace::shard::status::Role;
use millrace::types::Level;
use millrace::wire::code::Code;

/// Hang durations in microseconds: one ends during the run, the other outlasts it.
const HANGS_US: [u64; 2] = [3_000_000, 86_400_000_000];

/// The disk takes `hangs_us` for each operation from now on.
fn hang(disk: &mut DiskOptions, hangs_us: u64) {
    disk.slow = Chance::percent(100);
    disk.slow_us = hangs_us;
}

impl World {
    /// Stops a node as planned and starts it again.
    pub fn restart_cleanly(&mut self, node: usize) -> Checked {
        self.deliver(node, Event::Stop)?;
        self.wait_for("a clean stop", |world| {
            let process = world.nodes[node].process.as_ref();
            Ok(process.is_none_or(|process| process.stopped))
        })?;
        self.crash_node(node, false);
        self.start_node(node)
    }
}

/// The leader's disk hangs under load, for a while or for ever, or has no space for any write.
/// Another member leads soon and takes appends; the node comes back by itself if its disk does.
pub fn leader_disk_hangs(seed: u64, trace: Traced) -> Result<Report, Verdict> {
    let mut world = world(seed, electing(seed, 3), trace)?;
    world.wait_for_leader()?;
    world.run_for(500_000)?;
    let disk = world.nodes[LEADER].disk.options_mut();
    match seed % 4 {
        2 | 3 => disk.no_space = Chance::percent(100),
        hangs => hang(disk, HANGS_US[hangs as usize]),
    }
    let noticed_us = world.options.link.disk_hangs_us;
    let next = world.wait_for_other(LEADER, noticed_us + 500_000)?;
    let before = world.checker.acked_count(Level::Quorum);
    world.run_for(500_000)?;
    let acked = world.checker.acked_count(Level::Quorum) - before;
    ensure(acked > 10, Name::Stuck, || {
        format!("{acked} appends acknowledged in 0.5 s by node {next}")
    })?;
    if seed % 2 == 1 {
        world.crash_node(LEADER, true);
    }
    world.give_back_and_rest()
}

/// The placed leader's disk hangs while the node is a follower and nothing is written. The
/// hand-over to it fails, and the current leader keeps leading.
pub fn preferred_disk_hangs(seed: u64, trace: Traced) -> Result<Report, Verdict> {
    let mut options = electing(seed, 3);
    options.link.handover_us = 400_000;
    let mut world = world(seed, options, trace)?;
    world.wait_for_leader()?;
    world.run_for(200_000)?;
    world.crash_node(LEADER, true);
    let next = world.wait_for_other(LEADER, 3_000_000)?;
    hang(world.nodes[LEADER].disk.options_mut(), HANGS_US[0]);
    world.start_node(LEADER)?;
    let until_us = world.now_us + HANGS_US[0];
    while world.now_us < until_us {
        world.run_for(50_000)?;
        let role = world.observe(LEADER)?.role;
        ensure(role != Role::Leader, Name::Stuck, || {
            "a node leads whose disk hangs".to_owned()
        })?;
    }
    let role = world.observe(next)?.role;
    ensure(role == Role::Leader, Name::Stuck, || {
        format!("node {next} gave its leadership to a hung disk and is {role:?}")
    })?;
    world.come_to_rest()?;
    Ok(world.finish())
}

/// All nodes are stopped and started again, one after the other, under load. A leader hands over
/// first: no append fails or ends as unknown, and no client waits for an election.
pub fn rolling_restart(seed: u64, trace: Traced) -> Result<Report, Verdict> {
    /// Much less than an election timeout.
    const GAP_US: u64 = 100_000;
    let mut options = electing(seed, 3);
    options.producers = 0;
    let mut world = world(seed, options, trace)?;
    world.clients_active = false;
    world.wait_for_leader()?;
    world.run_for(100_000)?;
    for round in 0..6 {
        let leader = world.leader();
        for _ in 0..50 {
            append_to(&mut world, leader)?;
            world.run_for(2_000)?;
        }
        world.deliver(leader, Event::Stop)?;
        let next = world.wait_for_other(leader, GAP_US)?;
        append_to(&mut world, next)?;
        world.restart_cleanly(leader)?;
        // The node must catch up before the next one stops.
        world.wait_for("the node to follow again", |world| {
            let end = world.observe(next)?.log_end;
            Ok(world.observe(leader)?.high_watermark == end)
        })?;
        ensure(world.leader() == next, Name::Stuck, || {
            format!("round {round}: node {next} led and does not any more")
        })?;
    }
    let bad = [Code::Unknown, Code::LogFailed, Code::Timeout];
    let bad = bad
        .iter()
        .filter_map(|code| world.refusals.get(&code.number()));
    let (bad, acked) = (bad.sum::<u64>(), world.acks_by.iter().sum::<u64>());
    ensure(bad == 0 && acked > 100, Name::Stuck, || {
        format!("{acked} acknowledged, refusals {:?}", world.refusals)
    })?;
    world.give_back_and_rest()
}

/// Each idle client sends an append to `node`.
fn append_to(world: &mut World, node: usize) -> Checked {
    for client in 0..world.clients.len() {
        if !world.clients[client].waiting.is_empty() {
            continue;
        }
        world.hang_up(client)?;
        if world.connect(client, node) {
            world.append(client, Level::Quorum, true);
        }
    }
    Ok(())
}

/// The nodes of a new set are stopped moments after their first start, before they have data.
pub fn stopped_early(seed: u64, trace: Traced) -> Result<Report, Verdict> {
    let mut options = small_blocks();
    options.electing = seed.is_multiple_of(2);
    options.disk.latency_us = (100, 2_000);
    let mut world = world(seed, options, trace)?;
    let early_us = world.rng.below(20_000);
    world.run_for(early_us)?;
    let first = world.rng.index(3);
    for node in 0..3 {
        let node = (first + node) % 3;
        world.deliver(node, Event::Stop)?;
        let pause_us = world.rng.below(3_000);
        world.run_for(pause_us)?;
    }
    for node in [FIRST, LEADER, 2] {
        world.restart_cleanly(node)?;
    }
    world.run_for(300_000)?;
    world.come_to_rest()?;
    Ok(world.finish())
}
