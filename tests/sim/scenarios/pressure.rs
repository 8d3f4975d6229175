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
