//! The swarm of sets and meshes.
//!
//! Each seed draws its own sizes, speeds and faults, runs a fault phase and must then settle. The
//! checkers of `checker.rs` watch every step. A seed that ever failed becomes a test here or a
//! scenario. Read `set/world.rs` next.

use crate::runs::report::MOVES;
use crate::runs::{long, number, run, runs_exactly, scaled, swarm, swarm_with_cursors};
use crate::scenarios::mesh;
use crate::set::resizing;

/// Seeds of a thorough run.
const SEEDS: u64 = 300;
/// Seeds of a thorough run of meshes: two or three worlds each.
const MESH_SEEDS: u64 = 80;

#[test]
fn swarm_of_seeds() {
    let seeds = number("SEEDS").unwrap_or(scaled(20, SEEDS));
    let sum = runs_exactly(swarm, "swarm_of_seeds", seeds);
    println!("{seeds} seeds\n{sum}");
    if seeds >= SEEDS && number("SEED").is_none() {
        let missing = sum.missing();
        assert!(missing.is_empty(), "never happened: {missing:?}");
        let kept = [sum.freed, sum.resets, sum.below_start, sum.finds];
        assert!(kept.iter().all(|times| *times > 0), "never happened: {sum}");
    }
}

#[test]
fn swarm_with_cursors_and_conditions() {
    let seeds = number("SEEDS").unwrap_or(scaled(12, 100));
    let sum = runs_exactly(swarm_with_cursors, "swarm_with_cursors", seeds);
    let (answers, [met, unmet]) = (sum.cursor_answers, sum.conditions);
    println!("{seeds} seeds: {answers} cursor answers, {met} conditions met, {unmet} not\n{sum}");
    assert!(number("SEED").is_some() || answers.min(met).min(unmet).min(sum.freed) > 0);
}

/// Sets of three to six nodes whose log moves again and again.
#[test]
fn swarm_of_resized_sets() {
    let seeds = number("SEEDS").unwrap_or(scaled(12, 150));
    let sum = runs_exactly(resizing::swarm, "swarm_of_resized_sets", seeds);
    println!("{seeds} seeds\n{sum}\n{}", sum.table_of(&MOVES));
    if seeds >= 150 && number("SEED").is_none() {
        let missing = sum.missing_among(&MOVES);
        assert!(missing.is_empty(), "never happened: {missing:?}");
    }
}

#[test]
fn rare_seeds_of_resized_sets() {
    for (seed, case) in [
        (1591, "the log moves away while a read loads"),
        (2389, "an old report arrives on a slow connection"),
        (2639, "a vote is saved, and its answer waits for a roster"),
    ] {
        let (result, _) = run(resizing::swarm, seed, 0);
        assert_eq!(result.err().map(|it| it.to_string()), None, "{case}");
    }
}

/// A fixed leader forgets a commit in a crash. A block of it is damaged there, and trimmed on the
/// other nodes.
#[test]
fn a_leader_opens_its_epoch_past_damage_that_the_others_have_trimmed() {
    let (result, _) = run(long::seed_of::<0>, 1892, 0);
    assert_eq!(result.err().map(|verdict| verdict.to_string()), None);
}

/// The swarm on all cores: two seeds, or as many as `scripts/simulate` asks for.
#[test]
fn long_swarm() {
    let asked = long::Asked::of_environment();
    if let Err(why) = long::run(&asked) {
        panic!("long_swarm: {why}");
    }
}

/// The same for resized sets.
#[test]
fn long_swarm_of_resized_sets() {
    let asked = long::Asked {
        other: Some(("--resize", resizing::swarm, &MOVES)),
        ..long::Asked::of_environment()
    };
    if let Err(why) = long::run(&asked) {
        panic!("long_swarm: {why}");
    }
}

/// Meshes of two and three nodes.
#[test]
fn swarm_of_meshes() {
    let seeds = number("SEEDS").unwrap_or(scaled(5, MESH_SEEDS));
    let sum = runs_exactly(mesh::swarm, "swarm_of_meshes", seeds);
    println!("{seeds} seeds\n{sum}");
    if seeds >= MESH_SEEDS && number("SEED").is_none() {
        let missing = sum.missing_in_mesh();
        assert!(missing.is_empty(), "never happened: {missing:?}");
        assert!(sum.acked.iter().all(|acked| *acked > 0), "{sum}");
    }
}

/// The same seed gives the same trace to the last bit, another seed another one.
#[test]
fn a_run_is_a_function_of_its_seed() {
    let hash = |seed| {
        let (result, trace) = run(swarm, seed, 0);
        assert!(result.is_ok(), "{result:?}");
        let trace = trace.borrow();
        (trace.events(), trace.hash())
    };
    for seed in [1, 2, 3] {
        assert_eq!(hash(seed), hash(seed), "seed {seed}");
    }
    assert_ne!(hash(1), hash(2));
}
