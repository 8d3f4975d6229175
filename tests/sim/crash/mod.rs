//! Crash states of the write-ahead log, enumerated: the real `wal::Log` over a simulated disk.
//!
//! A run pauses at every disk operation and builds the disk states that a crash there could leave.
//! From each state the log must recover everything that it reported as durable, and nothing that
//! was never written. Runs are seeded, and a verdict says how to replay it. `scripts/mutants` tests
//! the checker. Read `images.rs` for the method, `model.rs` for what is compared,
//! `parts/disk.rs` for the disk.

mod images;
mod kinds;
mod maker;
mod model;
mod model_red;
mod packing;
mod released;
mod reuse;
mod rig;
mod scenarios;
mod verdict;
mod workload;

use crate::runs::{is_thorough, scaled};
use kinds::Kind;
use workload::{Done, Length};

/// Fewest I/Os that change the disk, in each life of a run.
const LEAST_IOS: u64 = 50;
/// Fewest images, all runs of a thorough test together.
const LEAST_IMAGES: u64 = 20_000;

/// Prints what a run did.
fn summary(name: &str, done: &Done) {
    let (disk, tally) = (&done.disk, &done.tally);
    println!(
        "{name}: {} changing I/Os ({} block writes, {} checkpoint writes, {} files in, {} named, \
         {} out, {} reads, {} faults), {} cuts, {} failures; {} points, at most {} in flight",
        disk.changes(),
        disk.write,
        disk.checkpoint,
        disk.provide,
        disk.name,
        disk.free,
        disk.read,
        disk.faults,
        done.cuts,
        done.failures,
        tally.points,
        tally.most_in_flight,
    );
    println!(
        "{name}: {} images ({} subsets, {} torn, {} killed, {} rotten), {} crashes in recovery, {} \
         torn tails",
        tally.images(),
        tally.subsets,
        tally.torn,
        tally.killed,
        tally.rotten,
        tally.nested,
        tally.tails,
    );
    println!("{name}: {}", tally.kinds);
}

/// One seed, or four in a thorough run. `SEED=7` or `SEED=100..200` asks for others.
fn seeds() -> std::ops::Range<u64> {
    let Ok(asked) = std::env::var("SEED") else {
        return 1..scaled(2, 5);
    };
    let number = |text: &str| {
        text.parse()
            .expect("SEED is a number, or two as in 100..200")
    };
    match asked.split_once("..") {
        Some((first, end)) => number(first)..number(end),
        None => number(&asked)..number(&asked) + 1,
    }
}

#[test]
fn every_crash_of_a_run_loses_nothing_durable() {
    let is_replay = std::env::var("SEED").is_ok();
    let length = Length {
        // A replayed seed has its full length.
        lives: if is_replay { 6 } else { scaled(2, 6) },
        steps: 40,
        torn_per_point: 6,
    };
    let mut all = Done::default();
    for seed in seeds() {
        let run = workload::run(seed, length);
        summary(&format!("seed {seed}"), &run);
        let least_ios = LEAST_IOS * length.lives;
        assert!(run.disk.changes() >= least_ios, "a run of {least_ios} I/Os");
        all.add(&run);
    }
    summary("all runs", &all);
    // Only the full set of runs reaches every kind of crash.
    if !is_thorough() || is_replay {
        return;
    }
    let (disk, tally) = (&all.disk, &all.tally);
    assert!(tally.images() >= LEAST_IMAGES, "{LEAST_IMAGES} images");
    assert!(tally.most_in_flight >= 8, "eight operations in flight");
    for (count, what) in [
        (disk.name, "rolls"),
        (disk.free, "files freed"),
        (all.cuts, "cuts"),
        (all.failures, "failed disks"),
        (tally.killed, "killed processes"),
        (tally.rotten, "rotten copies of a checkpoint"),
        (tally.nested, "crashes in recovery"),
        (tally.tails, "torn tails"),
    ] {
        assert!(count > 0, "the runs hold no {what}");
    }
    for kind in Kind::ALL {
        let [points, torn, all] = tally.kinds.counts(kind);
        assert!(points > 0, "no crash met a {kind:?}");
        assert!(torn > 0 || !kind.tears(), "no crash tore a {kind:?}");
        let small = kind.tears() && kind != Kind::Append;
        assert!(all > 0 || !small, "not every subset of a {kind:?} was seen");
    }
}
