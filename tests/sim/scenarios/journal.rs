//! Directed runs in which the newest blocks are only in a journal. Read `doubts.rs` first.

use super::doubts::{Ran, idle, options};
use super::{FIRST, LEADER, SECOND, Traced, leave_stale_blocks, world};
use crate::checks::verdict::{Name, ensure};
use crate::runs::runs_exactly;
use crate::set::options::Options;
use crate::set::rot::Damage;
use millrace::types::Level;

fn journalling(seed: u64) -> Options {
    Options {
        has_journal: true,
        ..options(seed)
    }
}

/// Two nodes hold the last blocks, and one of them loses its journal. The third must not win.
fn hole(seed: u64, trace: Traced) -> Ran {
    let mut world = idle(seed, journalling(seed), trace)?;
    world.commit_blocks(3)?;
    world.run_for(1_500_000)?;
    world.crash(&[SECOND]);
    world.nodes[FIRST].disk.empty_journal();
    world.commit_blocks(1)?;
    world.crash(&[LEADER, FIRST]);
    let lost = world.damage_journal(FIRST, Damage::Missing, false);
    ensure(lost > 0, Name::Stuck, || "no block is lost".to_owned())?;
    world.start_all(&[FIRST, SECOND])?;
    world.waits_then_rests()
}

/// Without damage, a kill costs no block and no vote, however new the journal is.
fn kill(seed: u64, trace: Traced) -> Ran {
    let mut world = idle(seed, journalling(seed), trace)?;
    world.crash(&[SECOND]);
    world.commit_blocks(1 + 5 * seed)?;
    world.crash(&[LEADER, FIRST]);
    world.start_all(&[FIRST, SECOND])?;
    world.must_elect()?;
    world.rests()
}

/// A follower is killed as soon as it has the first block since its start.
fn first_block(seed: u64, trace: Traced) -> Ran {
    let mut world = idle(seed, journalling(seed), trace)?;
    world.crash(&[SECOND]);
    for _ in 0..10 {
        let end = world.nodes[FIRST].image.end() + 1;
        world.hang_up(0)?;
        world.connect(0, world.leader());
        world.append(0, Level::Quorum, true);
        world.step_until("a block", |it| it.nodes[FIRST].image.end() >= end)?;
        world.crash(&[FIRST]);
        let is_kept = world.nodes[FIRST].image.end() >= end;
        ensure(is_kept, Name::AckedLost, || "a block is gone".to_owned())?;
        world.start_all(&[FIRST])?;
        world.run_for(100_000)?;
    }
    world.start_all(&[SECOND])?;
    world.rests()
}

/// A follower is ended again and again, at times while its dense part takes a step.
fn torn_step(seed: u64, trace: Traced) -> Ran {
    let mut world = idle(seed, journalling(seed), trace)?;
    for round in 0..10 {
        world.commit_blocks(8 + (seed + round) % 8)?;
        let end = world.nodes[FIRST].image.end();
        world.crash(&[FIRST]);
        let is_kept = world.nodes[FIRST].image.end() >= end;
        ensure(is_kept, Name::AckedLost, || "a block is gone".to_owned())?;
        world.start_all(&[FIRST])?;
        world.run_for(300_000)?;
    }
    world.rests()
}

fn stop(seed: u64, trace: Traced) -> Ran {
    let mut world = idle(seed, journalling(seed), trace)?;
    world.commit_blocks(3)?;
    let end = world.nodes[FIRST].image.end();
    world.restart_cleanly(FIRST)?;
    let at = &world.nodes[FIRST];
    let is_alone = at.image.end() >= end && at.checkpoint().is_some_and(|it| it.clean);
    ensure(is_alone, Name::AckedLost, || "a block is gone".to_owned())?;
    world.rests()
}

/// A follower truncates blocks that the journal holds, and is killed soon after.
fn cut(seed: u64, trace: Traced) -> Ran {
    let options = Options {
        has_journal: true,
        ..Options::quiet(3)
    };
    let mut world = world(seed, options, trace)?;
    leave_stale_blocks(&mut world, 100)?;
    world.cut_off(SECOND, false);
    world.run_for(600_000)?;
    world.crash(&[SECOND]);
    world.start_all(&[SECOND])?;
    world.rests()
}

#[test]
fn a_node_with_a_hole_in_its_journal_helps_no_shorter_log_to_win() {
    runs_exactly(hole, "journal_hole", 3);
}

#[test]
fn a_kill_costs_no_block_in_the_journal_and_no_vote() {
    let report = runs_exactly(kill, "journal_kill", 6);
    assert!(report.faults.contains_key("journal"));
}

#[test]
fn the_checkpoint_names_the_journal_before_its_first_block() {
    runs_exactly(first_block, "journal_first_block", 8);
}

#[test]
fn a_loss_of_power_in_a_step_of_a_dense_part_damages_no_block() {
    let report = runs_exactly(torn_step, "dense_torn_step", 6);
    assert!(report.faults.contains_key("dense_step"));
}

#[test]
fn a_clean_stop_leaves_all_blocks_in_the_files() {
    runs_exactly(stop, "journal_stop", 3);
}

#[test]
fn a_replay_undoes_no_truncation() {
    runs_exactly(cut, "journal_cut", 4);
}
