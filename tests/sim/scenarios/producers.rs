//! Directed runs for idempotent producers and for readers of uncommitted records.
//!
//! Each forces a case that the swarm hits only by chance: retries over restarts of the leader,
//! truncation of batches that producers send again, an open block that is read and then lost. They
//! end with the usual checks. Read `mod.rs` first.

use super::{LEADER, SECOND, Traced, leave_stale_blocks, small_blocks, world};
use crate::checks::verdict::{Name, Verdict, ensure};
use crate::runs::report::Report;
use crate::set::world::World;
use millrace::types::Level;

/// Producers keep sending through repeated leader crashes and power losses.
pub fn retries_over_restarts(seed: u64, trace: Traced) -> Result<Report, Verdict> {
    let mut options = small_blocks();
    options.producers = 3;
    options.disk.latency_us = (200, 5_000);
    let mut world = world(seed, options, trace)?;
    for round in 0..8 {
        world.wait_for_leader()?;
        let moment = world.rng.between(20_000, 150_000);
        world.run_for(moment)?;
        world.crash_node(LEADER, round % 2 == 1);
        world.run_for(5_000)?;
        world.start_node(LEADER)?;
    }
    world.come_to_rest()?;
    Ok(world.finish())
}

/// A follower truncates batches that the leader lost, and must roll back its producer state. The
/// producers retry those batches and send nothing else.
pub fn cut_producers(seed: u64, trace: Traced) -> Result<Report, Verdict> {
    let mut options = small_blocks();
    options.producers = 3;
    // Five retries would fill a producer's entry anew, and so hide what it has kept.
    options.client_every_us = 30_000;
    let mut world = world(seed, options, trace)?;
    leave_stale_blocks(&mut world, 0)?;
    world.cut_off(SECOND, false);
    world.run_for(500_000)?;
    world.come_to_rest()?;
    Ok(world.finish())
}

/// A reader gets records from the open block as soon as they are acknowledged. The leader loses
/// them in a power loss. The reader must learn of the loss before it gets any other record.
pub fn lost_open_block(seed: u64, trace: Traced) -> Result<Report, Verdict> {
    let mut options = small_blocks();
    options.clients = 1;
    options.producers = 0;
    options.batch_timeout_us = 60_000_000;
    let mut world = world(seed, options, trace)?;
    world.wait_for_leader()?;
    world.run_for(100_000)?;
    world.clients_active = false;
    world.wait_for("the client to finish", |world| {
        Ok(world.clients[0].waiting.is_empty())
    })?;
    world.wait_for("all lags to reach 0", World::at_rest)?;
    world.slow_disk(LEADER, 3_000_000);
    world.hang_up(0)?;
    world.connect(0, LEADER);
    for _ in 0..3 {
        world.append(0, Level::Local, true);
        world.run_for(2_000)?;
    }
    for _ in 0..300 {
        world.read_on(0);
        world.run_for(1_000)?;
    }
    let (read, durable) = (
        world.clients[0].copy.end(),
        world.observe(LEADER)?.durable_offset.0,
    );
    let end = world.checker.acked_end();
    ensure(durable < end && read == end, Name::ReadWrong, || {
        format!("{durable} records are durable, {end} acknowledged, {read} were read")
    })?;
    world.cut_off(LEADER, true);
    world.crash_node(LEADER, true);
    world.sound_disk(LEADER);
    world.cut_off(LEADER, false);
    world.start_node(LEADER)?;
    world.come_to_rest()?;
    Ok(world.finish())
}
