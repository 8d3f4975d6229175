//! Readers, nodes and disks that a promotion or a replacement has left behind.

use super::gaps::{overtake, trimming};
use super::{A, B, C, SECOND, found, is_diverged, logs_of, runs, sites};
use crate::checks::verdict::{Name, Verdict, ensure};
use crate::runs::report::Report;
use crate::runs::run;
use crate::scenarios::Traced;

type Ran = Result<Report, Verdict>;

#[test]
fn a_reader_of_the_loser_of_two_promotions_is_told() {
    runs(reader_of_the_loser, "reader_of_the_loser", 4);
}

/// A's epochs lie above those of C, which wins.
fn reader_of_the_loser(seed: u64, trace: Traced) -> Ran {
    let mut it = found(sites(&[1, 1, 1], seed, trace))?;
    it.switch(B)?;
    it.wait("the mirrors", |it| it.is_complete(A) && it.is_complete(C))?;
    it.world.crash_machines(1..3, false);
    it.force(A)?;
    it.pass(3 * SECOND)?;
    it.world.isolate_site(A, true);
    it.world.start_machines(2..3)?;
    it.force(C)?;
    it.await_acks(C)?;
    it.finish()
}

#[test]
fn a_node_that_was_left_behind_votes_while_another_gets_a_new_disk() {
    runs(left_behind_and_a_lost_disk, "left_behind_votes", 4);
}

/// The node that is far ahead misses the promotion.
fn left_behind_and_a_lost_disk(seed: u64, trace: Traced) -> Ran {
    let mut it = trimming(&[1, 3], &[A, B], seed, trace)?;
    it.world.crash_machines(1..3, false);
    overtake(&mut it, 1)?;
    it.pass(3 * SECOND)?;
    it.world.crash_machines(0..4, false);
    it.world.start_machines(1..3)?;
    it.force(B)?;
    it.await_acks(B)?;
    it.world.replace(2, false);
    it.pass(SECOND)?;
    it.world.start_machines(2..4)?;
    it.await_acks(B)?;
    let is_left = it.world.nodes[logs_of(3..4)].iter().all(is_diverged);
    ensure(is_left, Name::Stuck, || "it took a rejoin".to_owned())?;
    it.finish()
}

#[test]
fn a_blank_node_does_not_join_the_cluster_of_a_foreign_disk() {
    let report = run(blank_node_meets_a_stranger, 0, 0).0;
    assert_eq!(report.err(), None);
}

fn blank_node_meets_a_stranger(seed: u64, trace: Traced) -> Ran {
    let mut it = trimming(&[5, 1], &[], seed, trace)?;
    it.world.isolate(&[6, 7, 8, 9], true);
    it.world.replace(4, false);
    it.world.exchange_disk(6)?;
    it.world.start_machines(4..5)?;
    it.pass(SECOND)?;
    it.finish()
}
