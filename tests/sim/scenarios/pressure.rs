//! Directed runs under pressure: background work beside steady appends, and nodes without CPU.

use super::election::electing;
use super::{FIRST, LEADER, SECOND, Traced, small_blocks, world};
use crate::checks::verdict::{Name, Verdict, ensure};
use crate::parts::rng::Chance;
use crate::runs::report::Report;
use crate::runs::{runs, runs_exactly};
use millrace::shard::{Event, LinkConfig};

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
