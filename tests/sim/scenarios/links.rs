//! Directed runs about what the settings of a link do. Read `mod.rs` first.

use super::{FIRST, LEADER, SECOND, Traced, world};
use crate::checks::verdict::{Name, Verdict, ensure};
use crate::parts::disk_options::DiskOptions;
use crate::runs::report::Report;
use crate::set::options::Options;
use crate::set::world::World;
use millrace::config::presets;
use millrace::limits::{BATCH_TIMEOUT_MS, INITIAL_CREDIT, MAX_BLOCK_RECORDS, WRITE_DEPTH};
use millrace::shard::Event;

/// Blocks whose lag must have been seen on each link.
const BLOCKS: u64 = 100;

/// The replication lag (p50, p95) of each of the leader's links, from its histogram, after a fixed
/// workload. A few records arrive per disk write, so blocks have to wait.
fn lags(seed: u64, options: Options, trace: Traced) -> Result<(Vec<[u64; 2]>, Report), Verdict> {
    let mut world = world(seed, options, trace)?;
    world.wait_for_leader()?;
    world.run_for(20_000_000)?;
    let links = world.observe(LEADER)?.links;
    for link in &links {
        ensure(link.lag_blocks > BLOCKS, Name::Stuck, || {
            format!("{} blocks on the link to {}", link.lag_blocks, link.peer)
        })?;
    }
    world.come_to_rest()?;
    let lags = links.iter().map(|link| {
        let [p50, p95, _] = link.lag_percentiles_us;
        [p50, p95]
    });
    Ok((lags.collect(), world.finish()))
}

/// For the same workload, the preset `latency` gives a lower lag than the defaults on every link.
/// Blocks that find the disk idle never wait. The slowest blocks gain more than half the difference
/// between the two configured waits.
pub fn latency_preset(seed: u64, trace: Traced) -> Result<Report, Verdict> {
    let mut default = Options::quiet(3);
    default.batch_timeout_us = BATCH_TIMEOUT_MS * 1000;
    default.max_block_records = MAX_BLOCK_RECORDS;
    default.write_depth = WRITE_DEPTH;
    default.link.initial_credit = INITIAL_CREDIT;
    default.client_every_us = 30_000;
    // On a disk this slow, scrub reads would delay individual writes.
    default.scrub_bytes_per_s = 0;
    default.disk = DiskOptions {
        latency_us: (15_000, 25_000),
        ..default.disk
    };
    let mut latency = default.clone();
    let preset = presets::find("latency").expect("it is one of the presets");
    for (key, value) in preset.values {
        match *key {
            "link.max_batch_size" => latency.max_block_records = *value as u32,
            "log.batch_timeout_ms" => latency.batch_timeout_us = *value as u64 * 1000,
            _ => panic!("the preset sets {key}, which this run knows nothing of"),
        }
    }
    let waits_less = default.batch_timeout_us - latency.batch_timeout_us;
    let (before, mut sum) = lags(seed, default, trace.clone())?;
    let (after, report) = lags(seed, latency, trace)?;
    sum.add(&report);
    for (before, after) in before.iter().zip(&after) {
        let lower = after[0] < before[0] && after[1] + waits_less / 2 <= before[1];
        ensure(lower, Name::Stuck, || {
            format!("p50 and p95 of the lag: {before:?} us by default, {after:?} with `latency`")
        })?;
    }
    Ok(sum)
}

/// The follower's catch-up rate limit in [`paced_catch_up`], bytes per second.
const PACE: u64 = 256 << 10;

/// After a pause, a follower catches up at its configured rate, plus what the leader commits
/// meanwhile. It finishes at once when an operator removes the limit.
pub fn paced_catch_up(seed: u64, trace: Traced) -> Result<Report, Verdict> {
    let mut options = Options::quiet(3);
    options.client_every_us = 2_000;
    options.client_window = 8;
    options.value_bytes = 3_000;
    options.link.catch_up_bytes_per_s = PACE;
    let window = options.link.initial_credit_bytes;
    let mut world = world(seed, options, trace)?;
    world.wait_for_leader()?;
    world.pause_for(SECOND, 6_000_000);
    world.run_for(7_500_000)?;
    let begun = world.observe(SECOND)?;
    ensure(begun.catches_up, Name::Stuck, || {
        "a follower that lacks seconds of appends does not catch up at its pace".to_owned()
    })?;
    let live = |world: &mut World| -> Result<u64, Verdict> {
        Ok(world.observe(FIRST)?.granted.used.bytes)
    };
    let (own, others) = (begun.granted.used.bytes, live(&mut world)?);
    world.run_for(2_000_000)?;
    let now = world.observe(SECOND)?;
    let came = now.granted.used.bytes - own;
    let others = live(&mut world)? - others;
    let most = 2 * PACE.max(others) + window;
    ensure(
        now.catches_up && came <= most && came > others,
        Name::Stuck,
        || format!("{came} bytes came in 2 s, {others} to the other follower, at a pace of {PACE}"),
    )?;
    world.deliver(SECOND, Event::CatchUp { bytes_per_s: 0 })?;
    world.wait_for("a follower without a bound", |world| {
        let committed = world.observe(LEADER)?.high_watermark.0;
        Ok(committed < world.observe(SECOND)?.log_end.0 + 8)
    })?;
    world.come_to_rest()?;
    Ok(world.finish())
}
