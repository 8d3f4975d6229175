//! Directed runs in which a loss of power may have destroyed the last writes without a trace.
//!
//! A bare majority then waits for the absent voter, but not for ever. Read `doubts.rs` first.

use super::doubts::{Ran, idle, options};
use super::{FIRST, LEADER, SECOND, Traced};
use crate::checks::verdict::{Checked, Name, Verdict, ensure};
use crate::runs::{runs, runs_exactly, scaled};
use crate::set::rot::Damage;
use crate::set::world::World;
use millrace::shard::Event;
use millrace::types::Level;

/// Longer than `World::elects` waits, but not twice as long.
const WAIT_US: u64 = 11_000_000;

fn set(seed: u64, electing: bool, trace: Traced) -> Result<World, Verdict> {
    let mut options = options(seed);
    options.link.crash_wait_us = WAIT_US;
    options.electing = electing;
    options.disk.segment_bytes = 64 << 10;
    options.retention.trim_bytes = Some(128 << 10);
    idle(seed, options, trace)
}

impl World {
    fn lose_power_of(&mut self, nodes: &[usize]) {
        nodes.iter().for_each(|node| self.crash_node(*node, true));
    }

    fn stop_cleanly(&mut self, node: usize) -> Checked {
        self.deliver(node, Event::Stop)?;
        self.step_until("stop", |it| {
            it.nodes[node].process.as_ref().is_some_and(|it| it.stopped)
        })?;
        self.crash(&[node]);
        Ok(())
    }
}

/// The seed chooses the damage, the restart in between, the victim, the file and the elections.
fn destroyed_last_block(seed: u64, trace: Traced) -> Ran {
    let mut world = set(seed, seed / 36 == 0, trace)?;
    let is_reused = (seed / 18).is_multiple_of(2);
    if is_reused {
        world.commit_blocks(80)?;
        assert!(world.nodes.iter().all(|it| it.disk.reuses() > 1));
    }
    world.run_for(1_500_000)?;
    world.crash(&[SECOND]);
    let block = world.commit_blocks(1)?;
    world.lose_power_of(&[LEADER, FIRST]);
    let damage =
        [Damage::NoisySector, Damage::ZeroedSector, Damage::Vanished][seed as usize / 3 % 3];
    let victim = [FIRST, LEADER][seed as usize / 9 % 2];
    world.damage_block(victim, damage, block, 0);
    world.start_node(victim)?;
    world.run_for(100_000)?;
    match seed % 3 {
        1 => world.crash(&[victim]),
        2 => world.stop_cleanly(victim)?,
        _ => {}
    }
    world.start_all(&[victim, SECOND])?;
    world.waits_then_rests()
}

#[test]
fn a_rebooted_voter_waits_for_the_other_holder() {
    runs_exactly(destroyed_last_block, "destroyed_last_block", scaled(3, 72));
}

/// One row of the manual's table. The third node stays away, unless it is among those that end.
struct Row {
    ends: &'static [usize],
    loses_power: bool,
    waits: bool,
}

fn row_of_waits(seed: u64, trace: Traced) -> Ran {
    let row = |ends, loses_power, waits| Row {
        ends,
        loses_power,
        waits,
    };
    let Row {
        ends,
        loses_power,
        waits,
    } = [
        row(&[LEADER, FIRST], true, true),
        row(&[LEADER, FIRST], false, false),
        row(&[LEADER, FIRST, SECOND], true, false),
        row(&[LEADER], true, true),
        row(&[FIRST], true, false),
    ][seed as usize % 5];
    let mut world = set(seed, seed / 5 % 2 == 1, trace)?;
    world.crash_node(SECOND, loses_power);
    ends.iter()
        .for_each(|node| world.crash_node(*node, loses_power));
    world.run_for(2_000_000)?;
    for node in ends {
        // The candidate's own wait ends first.
        world.start_node(*node)?;
        world.run_for(150_000)?;
    }
    ensure(world.elects()? != waits, Name::Stuck, || {
        format!("it must wait: {waits}")
    })?;
    if waits {
        let doubt = world.observe(ends[0])?.doubt.expect("it has rebooted");
        assert_eq!(Vec::from_iter(doubt.absent.iter().map(|it| it.0)), [3]);
        assert_eq!(doubt.left_s, Some(3));
        world.must_elect()?;
    }
    world.run_for(500_000)?;
    // The wait is over for good.
    world.crash(&[LEADER, FIRST, SECOND]);
    world.start_all(&[LEADER, FIRST])?;
    world.must_elect()?;
    world.rests()
}

#[test]
fn a_bare_majority_waits_only_after_a_reboot_and_not_for_ever() {
    runs_exactly(row_of_waits, "row_of_waits", scaled(10, 40));
}

/// Power fails while an epoch opens. Nobody has led it, so the fixed leader settles no doubt.
#[test]
fn a_fixed_leader_hears_that_a_voter_has_stopped_waiting() {
    let script = |seed: u64, trace| {
        let mut world = set(seed, false, trace)?;
        let epoch = world.observe(FIRST)?.epoch;
        world.crash(&[LEADER, SECOND]);
        world.slow_disk(LEADER, 200_000);
        world.start_node(LEADER)?;
        for _ in 0..2000 {
            if world.observe(FIRST)?.epoch == epoch {
                world.run_for(10_000)?;
            }
        }
        assert!(world.observe(FIRST)?.epoch > epoch);
        world.run_for(20_000 + seed * 100_000)?;
        world.lose_power_of(&[LEADER, FIRST]);
        world.sound_disk(LEADER);
        world.start_node(LEADER)?;
        world.run_for(3_000_000)?;

        world.start_node(FIRST)?;
        world.run_for(WAIT_US)?;
        world.must_elect()?;
        world.rests()
    };
    runs_exactly(script, "reboot_in_an_opening", 8);
}

#[test]
fn a_set_of_five_waits_until_its_last_voter_returns_or_is_replaced() {
    let script = |seed, trace| {
        let mut options = options(seed);
        options.members = 5;
        options.link.crash_wait_us = 100 * WAIT_US;
        let mut world = idle(seed, options, trace)?;
        world.lose_power_of(&[0, 1, 2, 3, 4]);
        world.start_all(&[0, 1, 2, 3])?;
        ensure(!world.elects()?, Name::AckedLost, || {
            "a node leads".to_owned()
        })?;
        if seed % 2 == 0 {
            world.blank_disk(4);
        }
        world.start_node(4)?;
        world.must_elect()?;
        world.rests()
    };
    runs(script, "five_wait", 4);
}

/// The other holder misses the election after a kill, or the whole wait after a reboot. Returns
/// the number and the CRC of the block that only it holds.
fn miss_the_election(seed: u64, trace: Traced) -> Result<(World, (u64, u32)), Verdict> {
    let mut world = set(seed, true, trace)?;
    world.crash(&[SECOND]);
    let block = world.commit_blocks(1)?;
    let crc = world
        .checker
        .committed_block(block)
        .expect("it was")
        .header_crc;
    world.crash(&[LEADER]);
    world.crash_node(FIRST, seed % 2 == 1);
    world.damage_block(FIRST, Damage::Vanished, block, 0);
    world.start_all(&[FIRST, SECOND])?;
    let ended = world.run_for(2 * WAIT_US).map_err(|verdict| verdict.name);
    assert_eq!(ended, Err(Name::Undecidable));
    // The checkers know that the set is broken.
    world.nodes.iter_mut().for_each(|it| it.is_stranger = true);
    world.pump(FIRST)?;
    world.pump(SECOND)?;
    world.run_for(500_000)?;
    Ok((world, (block, crc)))
}

fn come_late(mut world: World, (block, crc): (u64, u32)) -> Ran {
    world.start_node(LEADER)?;
    world.run_for(2_000_000)?;
    ensure(
        world.nodes[LEADER].salvaged.contains(&(block, crc)),
        Name::AckedLost,
        || format!("block {block} is not in salvaged/"),
    )?;
    Ok(world.finish())
}

#[test]
fn a_late_voter_keeps_the_records_that_it_must_cut() {
    let script = |seed, trace| {
        let (mut world, block) = miss_the_election(seed, trace)?;
        if seed / 2 % 2 == 1 {
            // The mark outlives the leader that made it.
            let leader = world.leader();
            world.stop_cleanly(leader)?;
            world.start_node(leader)?;
            world.must_elect()?;
        }
        come_late(world, block)
    };
    runs_exactly(script, "late_voter", scaled(4, 16));
}

#[test]
fn a_late_voter_keeps_its_records_on_a_disk_that_is_nearly_full() {
    let script = |seed, trace| {
        let (mut world, block) = miss_the_election(seed, trace)?;
        world.nodes[LEADER].disk.options_mut().may_keep = false;
        come_late(world, block)
    };
    runs(script, "late_voter_without_room", 4);
}

#[test]
fn a_late_voter_keeps_its_records_after_all_others_have_restarted() {
    let script = |seed, trace| {
        let (mut world, block) = miss_the_election(seed, trace)?;
        world.stop_cleanly(FIRST)?;
        world.stop_cleanly(SECOND)?;
        world.start_all(&[FIRST, SECOND])?;
        world.must_elect()?;
        come_late(world, block)
    };
    runs(script, "late_voter_after_restarts", 4);
}

#[test]
fn an_ordinary_failover_keeps_nothing() {
    let script = |seed, trace| {
        let mut world = set(seed, true, trace)?;
        world.commit_blocks(1)?;
        world.isolate(&[LEADER], true);
        world.append(0, Level::Leader, true);
        world.run_for(10_000)?;
        world.crash_node(LEADER, true);
        world.must_elect()?;
        world.isolate(&[LEADER], false);
        world.start_node(LEADER)?;
        world.run_for(2_000_000)?;
        assert!(world.observe(LEADER)?.counters.blocks_cut > 0);
        ensure(
            world.nodes[LEADER].salvaged.is_empty(),
            Name::WrongRole,
            || "it keeps a folder".to_owned(),
        )?;
        world.rests()
    };
    runs(script, "ordinary_failover", 4);
}
