//! Simulation of stars: several clusters of real shards, with two logs on every node.
//!
//! `world.rs` is the shell of all nodes, and `ledger.rs` checks every block that they write, commit
//! or feed. `operator.rs` gives orders and ends a run. `swarm.rs` draws runs from seeds, and
//! `scenarios.rs` has the directed ones. `SEED`, `SEEDS` and `LINES` work as for sets. With
//! `SHARD=s`, the trace also shows every event and action of that shard.

mod chaos;
mod ledger;
mod operator;
pub mod producer;
mod resizing;
mod restore;
mod scenarios;
mod swarm;
mod world;

use crate::runs::long;
use crate::runs::{number, run, runs_exactly, scaled};

/// Seeds of a thorough run.
const SEEDS: u64 = 20;

#[test]
fn swarm_of_stars() {
    let seeds = number("SEEDS").unwrap_or(scaled(3, SEEDS));
    let sum = runs_exactly(swarm::run, "swarm_of_stars", seeds);
    print!("{seeds} seeds\n{}", sum.table_of(swarm::KINDS));
    if seeds >= SEEDS && number("SEED").is_none() {
        let mut missing = sum.missing_among(swarm::KINDS);
        // Too rare for so few seeds. Each has a scenario, and the long swarm requires them.
        missing.retain(|kind| !["damaged_mirror", "blank_disk_in_pair"].contains(kind));
        assert!(missing.is_empty(), "never happened: {missing:?}");
    }
}

#[test]
fn swarm_of_resized_stars() {
    let seeds = number("SEEDS").unwrap_or(scaled(1, SEEDS / 2));
    let sum = runs_exactly(swarm::run_resized, "swarm_of_resized_stars", seeds);
    print!("{seeds} seeds\n{}", sum.table_of(swarm::KINDS));
}

/// Two seeds, or as many as `scripts/simulate --star --resize` asks for.
#[test]
fn long_swarm_of_resized_stars() {
    let asked = long::Asked {
        other: Some(("--star --resize", swarm::run_resized, swarm::KINDS)),
        ..long::Asked::of_environment()
    };
    if let Err(why) = long::run(&asked) {
        panic!("long_swarm: {why}");
    }
}

/// Two seeds, or as many as `scripts/simulate --star` asks for.
#[test]
fn long_swarm() {
    let asked = long::Asked {
        other: Some(("--star", swarm::run, swarm::KINDS)),
        ..long::Asked::of_environment()
    };
    if let Err(why) = long::run(&asked) {
        panic!("long_swarm: {why}");
    }
}

#[test]
fn a_run_of_a_star_is_a_function_of_its_seed() {
    let hash = |seed| run(swarm::run, seed, 0).0.expect("it passes").trace_hash;
    let [one, again, other] = [1, 1, 2].map(hash);
    assert!(one == again && one != other);
}
