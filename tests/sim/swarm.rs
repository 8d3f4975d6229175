//! The swarm: each seed draws a world with its features and faults, runs it, and must come to rest.
//!
//! All tests here run `runs/seed.rs`. Most fix its shape, so that few seeds reach what they are
//! named after. Any other feature and any fault may still join in. A seed that ever failed becomes
//! a scenario. Read `set/world.rs` next.

use crate::runs::report::{MOVES, OF_AGE, OF_HANDLERS, OF_READERS, OF_STARS, Report};
use crate::runs::seed::{self, Shape, Wanted};
use crate::runs::{Script, long, number, run, runs_exactly, scaled};

const SET: Wanted = Wanted::of(Shape::Set, false);

/// Runs `quick` seeds, or `thorough` ones. Returns the sum only if that many ran.
fn swarm(script: Script, name: &str, quick: u64, thorough: u64) -> Option<Report> {
    let seeds = number("SEEDS").unwrap_or(scaled(quick, thorough));
    let sum = runs_exactly(script, name, seeds);
    println!("{seeds} seeds\n{sum}");
    (seeds >= thorough && number("SEED").is_none()).then_some(sum)
}

#[track_caller]
fn assert_none(missing: &[&str]) {
    assert!(missing.is_empty(), "never happened: {missing:?}");
}

#[test]
fn swarm_of_seeds() {
    let script = |seed, trace| seed::run(SET, seed, trace);
    if let Some(sum) = swarm(script, "swarm_of_seeds", 8, 300) {
        assert_none(&sum.missing());
        assert_none(&sum.missing_among(&[
            "packing",
            "unpacked",
            "damaged_packed_file",
            "late_files",
        ]));
        let kept = [sum.freed, sum.resets, sum.below_start, sum.finds];
        assert!(kept.iter().all(|times| *times > 0), "never happened: {sum}");
    }
}

#[test]
fn swarm_with_cursors_and_conditions() {
    const WANTED: Wanted = Wanted {
        has_cursors: Some(true),
        ..SET
    };
    let script = |seed, trace| seed::run(WANTED, seed, trace);
    if let Some(sum) = swarm(script, "swarm_with_cursors", 4, 100) {
        assert_none(&sum.missing_among(&["cursors", "marks", "retention"]));
        assert!(sum.conditions.iter().all(|times| *times > 0), "{sum}");
    }
}

#[test]
fn swarm_with_held_commits() {
    const WANTED: Wanted = Wanted {
        has_cursors: Some(true),
        holds_commits: Some(true),
        ..SET
    };
    let script = |seed, trace| seed::run(WANTED, seed, trace);
    if let Some(sum) = swarm(script, "swarm_with_held_commits", 4, 60) {
        assert_none(&sum.missing_among(&[crate::runs::report::HELD_COMMIT]));
    }
}

#[test]
fn swarm_with_journals() {
    const WANTED: Wanted = Wanted {
        has_journal: true,
        has_pool: None,
        ..SET
    };
    let script = |seed, trace| seed::run(WANTED, seed, trace);
    if let Some(sum) = swarm(script, "swarm_with_journals", 4, 100) {
        assert_none(&sum.missing_among(&crate::runs::report::OF_JOURNALS));
    }
}

#[test]
fn swarm_with_streams_and_groups() {
    const WANTED: Wanted = Wanted {
        has_pool: Some(true),
        ..Wanted::ANY
    };
    let script = |seed, trace| seed::run(WANTED, seed, trace);
    if let Some(sum) = swarm(script, "swarm_with_streams", 3, 60) {
        assert_none(&sum.missing_among(&["streams", "groups", "moves", "promotions", "full_disk"]));
    }
}

#[test]
fn swarm_of_old_sets() {
    const WANTED: Wanted = Wanted {
        has_pool: None,
        is_old: Some(true),
        ..SET
    };
    let script = |seed, trace| seed::run(WANTED, seed, trace);
    if let Some(sum) = swarm(script, "swarm_of_old_sets", 3, 100) {
        assert_none(&sum.missing_among(&OF_AGE));
        assert_none(&sum.missing_among(&["streams", "retention", "packing"]));
    }
}

/// Applications with the real reader.
#[test]
fn swarm_of_workers() {
    if let Some(sum) = swarm(crate::workers::run, "swarm_of_workers", 3, 60) {
        assert_none(&sum.missing_among(&OF_READERS));
    }
}

/// The same with handlers that fail, take minutes or run side by side.
#[test]
fn swarm_of_handlers() {
    if let Some(sum) = swarm(crate::workers::handlers::run, "swarm_of_handlers", 6, 120) {
        assert_none(&sum.missing_among(&OF_HANDLERS));
    }
}

/// Sets of three to six nodes whose log moves again and again.
#[test]
fn swarm_of_resized_sets() {
    let script = |seed, trace| seed::run(Wanted::of(Shape::Set, true), seed, trace);
    if let Some(sum) = swarm(script, "swarm_of_resized_sets", 3, 150) {
        assert_none(&sum.missing_among(&MOVES));
    }
}

/// Meshes of two and three nodes.
#[test]
fn swarm_of_meshes() {
    let script = |seed, trace| seed::run(Wanted::of(Shape::Mesh, false), seed, trace);
    if let Some(sum) = swarm(script, "swarm_of_meshes", 4, 200) {
        assert_none(&sum.missing_in_mesh());
        assert!(sum.acked.iter().all(|acked| *acked > 0), "{sum}");
    }
}

#[test]
fn swarm_of_stars() {
    let script = |seed, trace| seed::run(Wanted::of(Shape::Star, false), seed, trace);
    if let Some(sum) = swarm(script, "swarm_of_stars", 1, 20) {
        let mut missing = sum.missing_among(&OF_STARS);
        // Too rare for so few seeds. Each has a scenario, and the long swarm requires them.
        let rare = [
            "new_address",
            "blank_disk_in_pair",
            "restore_alone",
            "change_after_promotion",
        ];
        missing.retain(|kind| !rare.contains(kind));
        assert_none(&missing);
    }
}

/// Most sites are resized, and the primary changes while its shards move.
#[test]
fn swarm_of_resized_stars() {
    let script = |seed, trace| seed::run(Wanted::of(Shape::Star, true), seed, trace);
    if let Some(sum) = swarm(script, "swarm_of_resized_stars", 1, 10) {
        assert_none(&sum.missing_among(&["moves", "switches", "promotions"]));
    }
}

/// The swarm on all cores: two seeds, or as many as `scripts/simulate` asks for.
#[test]
fn long_swarm() {
    let asked = long::Asked::of_environment();
    if let Err(why) = long::run(&asked) {
        panic!("long_swarm: {why}");
    }
}

/// The same seed gives the same trace to the last bit, another seed another one.
#[test]
fn a_run_is_a_function_of_its_seed() {
    let set: Script = |seed, trace| seed::run(SET, seed, trace);
    let star: Script = |seed, trace| seed::run(Wanted::of(Shape::Star, false), seed, trace);
    for script in [set, star] {
        let hash = |seed| run(script, seed, 0).0.expect("it passes").trace_hash;
        let [one, again, other] = [1, 1, 2].map(hash);
        assert!(one == again && one != other);
    }
}
