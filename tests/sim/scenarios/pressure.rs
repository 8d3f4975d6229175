//! Directed runs under pressure: background work beside steady appends, and nodes without CPU.

use super::doubts;
use super::election::electing;
use super::{FIRST, LEADER, SECOND, Traced, small_blocks, world};
use crate::checks::verdict::{Name, Verdict, ensure};
use crate::parts::rng::Chance;
use crate::runs::report::Report;
use crate::runs::{runs, runs_exactly};
use crate::set::options::Options;
use crate::set::world::World;
use millrace::shard::{Event, LinkConfig, Request};
use millrace::wal::op::DiskOp;

const SECOND_US: u64 = 1_000_000;

/// The log grows four times as fast as the scrub reads. With an odd seed, the node restarts more
/// often than a pass takes.
fn slow_scrub(seed: u64, trace: Traced) -> Result<Report, Verdict> {
    let mut options = small_blocks();
    options.client_every_us = 30_000;
    (options.scrub_bytes_per_s, options.scrub_interval_us) = (64 << 10, 3_600 * SECOND_US);
    let mut world = world(seed, options, trace)?;
    world.wait_for("blocks for 8 s of scrubbing", |world| {
        Ok(world.log_bytes() > 512 << 10)
    })?;
    world.deliver(FIRST, Event::Scrub { read: true })?;
    for _ in 0..4 {
        world.run_for(4 * SECOND_US)?;
        if world.observe(FIRST)?.counters.scrubs > 0 {
            assert!(world.log_bytes() > 2 << 20, "the appends went on");
            return Ok(world.finish());
        }
        if seed % 2 == 1 {
            world.crash_node(FIRST, false);
            world.start_node(FIRST)?;
        }
    }
    Err(Verdict {
        name: Name::Stuck,
        details: "the scrub has not ended after 16 s".to_owned(),
    })
}

#[test]
fn a_scrub_ends_beside_faster_appends_and_across_restarts() {
    runs_exactly(slow_scrub, "slow_scrub", 2);
}

/// An empty disk is refilled with blocks that are mostly padding, while more of them are appended.
fn refill(seed: u64, trace: Traced) -> Result<Report, Verdict> {
    const RATE: u64 = 256 << 10;
    let mut options = small_blocks();
    (options.value_bytes, options.large_append) = (16, Chance::NEVER);
    (options.client_every_us, options.link.catch_up_bytes_per_s) = (10_000, RATE);
    options.scrub_bytes_per_s = 0;
    let mut world = world(seed, options, trace)?;
    world.run_for(10 * SECOND_US)?;
    let blocks = world.nodes[LEADER].image.below(u64::MAX);
    let promised_us = blocks.iter().map(|it| it.used_len as u64).sum::<u64>() * SECOND_US / RATE;
    world.crash_node(SECOND, false);
    world.blank_disk(SECOND);
    world.start_node(SECOND)?;
    let began_us = world.now_us;
    world.wait_for("the refill", |world| {
        Ok(world.nodes[SECOND].image.end() + 10 > world.nodes[LEADER].image.end())
    })?;
    let took_us = world.now_us - began_us;
    ensure(
        (promised_us * 3 / 4..promised_us * 5 / 4).contains(&took_us),
        Name::Stuck,
        || format!("the refill took {took_us} us, not {promised_us}"),
    )?;
    Ok(world.finish())
}

#[test]
fn a_refill_takes_the_stored_bytes_divided_by_its_rate() {
    runs(refill, "refill", 5);
}

/// For a minute, all nodes run for a moment and then pause for 0.7 s. The timeouts are a node's.
fn starved(seed: u64, trace: Traced) -> Result<Report, Verdict> {
    let mut options = electing(seed, 3);
    options.link = LinkConfig {
        handover_us: options.link.handover_us,
        ..LinkConfig::default()
    };
    options.network.dial_timeout_us = 5 * SECOND_US;
    (options.client_every_us, options.scrub_bytes_per_s) = (300_000, 0);
    let mut world = world(seed, options, trace)?;
    world.wait_for_leader()?;
    let mut led = 0;
    for turn in 0..250 {
        world.pause_for(turn % 3, 700_000);
        world.run_for(240_000)?;
        let leads = |it: &crate::set::node::Node| {
            it.live()
                .is_some_and(|it| it.leader.is_some() && !it.links.is_empty())
        };
        led += usize::from(world.nodes.iter().any(leads));
    }
    let epochs = world.checker.elections()[0];
    ensure(led >= 200 && epochs <= 3, Name::Stuck, || {
        format!("a node led in {led} of 250 turns, with {epochs} epochs")
    })?;

    world.run_for(60 * SECOND_US)?;
    let leader = world.leader();
    world.cut_off(leader, true);
    // One to two election timeouts, as in a new cluster.
    world.wait_for_other(leader, 2_100_000)?;
    world.give_back_and_rest()
}

#[test]
fn starved_nodes_keep_a_leader_and_later_fail_over_as_fast_as_ever() {
    runs(starved, "starved", 10);
}

/// A busy log leaves files to reuse. Then their segments end by age, while one slow write of zeros
/// over the leftovers is in flight.
#[test]
fn a_roll_waits_for_the_zeros_that_are_written_ahead() {
    let script = |seed, trace| {
        let mut options = Options::quiet(1);
        (options.retention.age_us, options.shortest_segment_us) = (Some(400_000), 100_000);
        (options.client_every_us, options.packs_from_us) = (2_000, Some(0));
        let mut world = world(seed, options, trace)?;
        world.run_for(SECOND_US)?;
        world.options.client_every_us = 60_000;
        let is_zeroing = |it: &World| {
            let disk = &it.nodes[LEADER].disk;
            disk.in_flight().any(|op| {
                matches!(op, DiskOp::Write { position, len, .. }
                    if position + *len as u64 == it.options.disk.segment_bytes)
            })
        };
        world.run_for(SECOND_US / 10)?;
        world.step_until("zeros", is_zeroing)?;
        world.slow_disk(LEADER, 2 * SECOND_US / 10);
        world.step_until("more zeros", |it| !is_zeroing(it))?;
        world.sound_disk(LEADER);
        world.run_for(SECOND_US / 2)?;
        world.rests()
    };
    runs(script, "zeros_ahead", 4);
}

/// Only a few loads run at once, so a search for nobody would hold up the reads of live clients.
#[test]
fn a_search_by_time_ends_when_its_client_leaves() {
    let script = |seed, trace| {
        let mut options = doubts::options(seed);
        options.scrub_bytes_per_s = 0;
        let mut world = doubts::idle(seed, options, trace)?;
        world.commit_blocks(300)?;
        let timestamp = world.now_us;
        world.commit_blocks(100)?;
        world.deliver(LEADER, Event::MemoryShort { bytes: usize::MAX })?;
        let connection = world.net.fresh_id();
        let request = Request {
            connection,
            correlation: 1,
        };
        let before = world.nodes[LEADER].disk.counts().read;
        world.deliver(LEADER, Event::Find { request, timestamp })?;
        world.deliver(LEADER, Event::ClientGone { connection })?;
        world.run_for(SECOND_US / 10)?;
        let reads = world.nodes[LEADER].disk.counts().read - before;
        ensure(reads == 1, Name::Stuck, || {
            format!("the search made {reads} reads")
        })?;
        world.rests()
    };
    runs(script, "search_for_nobody", 2);
}
