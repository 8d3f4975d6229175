//! Mirrors that fall behind their source's retention, or wait at a source's damaged block.

use super::{A, B, SECOND, await_progress, found, logs_of, sites};
use crate::checks::verdict::{Checked, Name, Verdict, ensure};
use crate::parts::rng::Rng;
use crate::runs::{runs, runs_exactly, scaled};
use crate::scenarios::Traced;
use crate::set::node::Node;
use crate::star::operator::Operator;
use millrace::star::MirrorState;
use millrace::star::change::Order;
use millrace::trouble::MirrorCause;
use millrace::wal::op::DiskOp;

/// A star in which these sites keep only four segments.
pub fn trimming(
    sizes: &[usize],
    trim: &[usize],
    seed: u64,
    trace: Traced,
) -> Result<Operator, Verdict> {
    let mut it = sites(sizes, seed, trace);
    for site in trim {
        it.world.tune(*site).retention.trim_bytes = Some(256 << 10);
    }
    let mut it = found(it)?;
    it.pass(SECOND / 2)?;
    Ok(it)
}

/// Waits until the primary has trimmed far more than this machine holds.
pub fn overtake(it: &mut Operator, machine: usize) -> Checked {
    it.wait("trims", |it| {
        it.world.nodes[logs_of(machine..machine + 1)]
            .iter()
            .all(|log| {
                it.leader(log.shard)
                    .is_some_and(|it| it.log_start.0 > log.image.end() + 20)
            })
    })
}

/// The emptied node copies the gap from its neighbour, before it hears the primary.
#[test]
fn an_emptied_mirror_passes_the_gap_of_its_neighbour() {
    let script = |seed, trace| {
        let mut it = trimming(&[1, 2], &[A], seed, trace)?;
        it.world.isolate_site(A, true);
        overtake(&mut it, 1)?;
        it.world.replace(2, false);
        it.world.start_machines(2..3)?;
        it.pass(SECOND)?;
        it.world.net.heal(it.world.now_us);
        await_progress(&mut it, &Vec::from_iter(logs_of(1..3)))?;
        it.finish()
    };
    runs(script, "emptied_mirror", 4);
}

/// All of the new primary is down. Only its first node is a member already, and so gets no repair
/// until its set has a leader.
fn half_a_switch(changes_epoch: bool, seed: u64, trace: Traced) -> Result<Operator, Verdict> {
    let mut it = trimming(&[1, 3], &[], seed, trace)?;
    it.world.crash_machines(2..4, false);
    if changes_epoch {
        it.world.crash_machines(0..1, false);
        it.world.start_machines(0..1)?;
        it.await_acks(A)?;
    }
    it.pass(2 * SECOND)?;
    it.order(A, &Order::Switch(it.world.sites[B].cluster))?;
    it.wait("a member", |it| it.logs(B)[0].state().is_none())?;
    it.pass(2 * SECOND)?;
    it.world.crash_machines(1..2, false);
    it.world.isolate_site(A, true);
    Ok(it)
}

/// The source does not know the epoch of the mirror's last block, and so begins at the log's start.
#[test]
fn a_switch_ends_although_damage_hides_the_next_block() {
    let script = |seed, trace| {
        let mut it = half_a_switch(true, seed, trace)?;
        it.world.start_machines(2..4)?;
        it.pass(SECOND)?;
        let end = it.logs(B)[2].live().expect("it runs").high_watermark.0;
        (end - 3..end + 5).for_each(|block| it.world.flip_in_block(2, block));
        it.world.start_machines(1..2)?;
        it.pass(SECOND)?;
        it.world.net.heal(it.world.now_us);
        it.await_acks(B)?;
        it.finish()
    };
    runs_exactly(script, "earlier_damage", 3);
}

#[test]
fn a_switch_ends_although_the_nearest_source_is_damaged() {
    let script = |seed, trace| {
        let mut it = half_a_switch(false, seed, trace)?;
        let block = it.logs(B)[2].image.end() + 5;
        it.world.flip_in_block(2, block);
        it.world.start_machines(1..4)?;
        it.wait("the damaged node's name", |it| {
            let mirror = it.logs(B)[2].live().and_then(|it| it.star.mirror.as_ref());
            match mirror.and_then(|it| it.cause.clone()) {
                Some(MirrorCause::SourceDamaged(peer, _)) => {
                    peer.cluster.0 == 8 && peer.node.0 == 1
                }
                _ => false,
            }
        })?;
        it.world.net.heal(it.world.now_us);
        it.await_acks(B)?;
        it.finish()
    };
    runs(script, "damaged_source", 4);
}

fn has_gap(log: &Node) -> bool {
    matches!(log.state(), Some(MirrorState::Gap(..)))
}

#[test]
fn a_mirror_skips_to_its_neighbour_while_the_primary_is_down() {
    let script = |seed, trace| {
        let mut it = trimming(&[1, 2], &[A, B], seed, trace)?;
        it.world.crash_machines(2..3, false);
        overtake(&mut it, 2)?;
        it.pass(3 * SECOND)?;
        it.world.crash_machines(0..1, false);
        it.world.start_machines(2..3)?;
        it.wait("the skip", |it| {
            let end = |log: usize| it.world.nodes[log].image.end();
            logs_of(1..2).map(end).eq(logs_of(2..3).map(end))
        })?;
        it.finish()
    };
    runs(script, "skip_without_primary", 2);
}

/// A second node is down, so no leader exists until the sleeper votes.
#[test]
fn a_node_that_slept_through_a_promotion_and_a_trim_votes_again() {
    let script = |seed, trace| {
        let mut it = trimming(&[1, 3], &[A, B], seed, trace)?;
        it.world.crash_machines(3..4, false);
        it.pass(SECOND / 5)?;
        it.world.crash_machines(0..1, false);
        it.force(B)?;
        overtake(&mut it, 3)?;
        it.world.crash_machines(2..3, false);
        it.pass(SECOND)?;
        it.world.start_machines(3..4)?;
        it.await_acks(B)?;
        it.finish()
    };
    runs(script, "slept_through", 8);
}

/// The mirror crashes so many disk operations after it began to link, and is then promoted.
#[test]
fn a_skip_survives_a_crash_at_each_step() {
    let script = |seed, trace| {
        let mut it = trimming(&[1, 1], &[A], 0, trace)?;
        it.world.crash_machines(1..2, false);
        overtake(&mut it, 1)?;
        it.world.start_machines(1..2)?;
        let until_us = it.world.now_us + 5 * SECOND;
        let links = |op: &DiskOp| matches!(op, DiskOp::Keep { .. });
        while !it.logs(B)[0].disk.in_flight().any(links) {
            ensure(it.world.step(until_us)?, Name::Stuck, || {
                "no links".to_owned()
            })?;
        }
        for _ in 0..seed % 12 {
            let before = it.logs(B)[0].disk.counts();
            while it.logs(B)[0].disk.counts() == before && it.world.step(until_us)? {}
        }
        it.world.chaos.rng = Rng::new(seed);
        it.world.crash_machines(0..2, (seed / 12).is_multiple_of(2));
        it.world.start_machines(1..2)?;
        it.pass(SECOND / 10)?;
        let image = &it.logs(B)[0].image;
        ensure(image.start() < image.end(), Name::AckedLost, || {
            "the mirror has no block, and so no producer or cursor".to_owned()
        })?;
        it.force(B)?;
        it.await_acks(B)?;
        it.finish()
    };
    runs_exactly(script, "crash_in_a_skip", scaled(8, 96));
}

#[test]
fn a_mirror_without_room_skips_only_once_it_has_room() {
    let script = |seed, trace| {
        let mut it = trimming(&[1, 1], &[A], seed, trace)?;
        it.world.crash_machines(1..2, false);
        overtake(&mut it, 1)?;
        it.world.nodes[2].disk.options_mut().may_keep = false;
        it.world.start_machines(1..2)?;
        it.pass(5 * SECOND)?;
        let mirror = it.logs(B)[0]
            .live()
            .and_then(|it| it.star.mirror.clone())
            .expect("it runs");
        let is_steady = has_gap(&it.logs(B)[0]) && mirror.since_us > 4 * SECOND;
        assert!(
            is_steady && matches!(mirror.cause, Some(MirrorCause::GapWithoutRoom(..))),
            "{mirror:?}"
        );
        it.world.nodes[2].disk.options_mut().may_keep = true;
        await_progress(&mut it, &[2])?;
        it.finish()
    };
    runs(script, "no_room_to_skip", 4);
}

/// Its neighbour keeps more than the primary.
#[test]
fn a_mirror_prefers_a_source_that_can_continue_its_log() {
    let script = |seed, trace| {
        let mut it = trimming(&[1, 2], &[A], seed, trace)?;
        it.world.crash_machines(1..2, false);
        overtake(&mut it, 1)?;
        it.world.pause_machines(2..3, SECOND / 5);
        it.world.start_machines(1..2)?;
        await_progress(&mut it, &[2, 3])?;
        assert!(it.logs(B).iter().all(|log| log.image.start() == 0));
        it.finish()
    };
    runs(script, "source_that_continues", 4);
}

#[test]
fn a_former_primary_with_a_gap_waits_for_its_operator() {
    let script = |seed, trace| {
        let mut it = trimming(&[1, 1], &[B], seed, trace)?;
        it.world.clients_active = false;
        it.pass(SECOND)?;
        it.world.crash_machines(0..1, false);
        it.world.clients_active = true;
        it.force(B)?;
        overtake(&mut it, 0)?;
        it.world.net.heal(it.world.now_us);
        it.world.start_machines(0..1)?;
        it.pass(3 * SECOND)?;
        ensure(it.logs(A).iter().all(has_gap), Name::WrongRole, || {
            "it went on by itself".to_owned()
        })?;
        it.finish()
    };
    runs(script, "former_primary_with_gap", 4);
}

#[test]
fn a_mirror_skips_a_gap_while_a_node_of_its_cluster_is_down() {
    let script = |seed, trace| {
        let mut it = trimming(&[1, 3], &[A], seed, trace)?;
        it.world.crash_machines(1..4, false);
        overtake(&mut it, 1)?;
        it.world.start_machines(1..3)?;
        await_progress(&mut it, &Vec::from_iter(logs_of(1..3)))?;
        it.finish()
    };
    runs(script, "skip_beside_absent_node", 4);
}

/// Its only source fails while the first block after the gap is written. As a member it could not
/// feed an emptied node.
#[test]
fn a_mirror_joins_its_set_only_with_a_committed_block() {
    let script = |seed, trace| {
        let mut it = trimming(&[1, 3], &[A, B], seed, trace)?;
        it.world.crash_machines(2..4, false);
        overtake(&mut it, 2)?;
        it.pass(SECOND)?;
        it.world.crash_machines(0..2, false);
        let (source, skipper, end) = (2, 4, it.world.nodes[4].image.end());
        it.world.start_machines(2..4)?;
        it.world.block_both(source, 6, true);
        it.force(B)?;
        it.world.start_machines(1..2)?;
        let is_skipping = |log: &Node| {
            let live = log.live();
            live.is_some_and(|it| it.log_start.0 > end && it.high_watermark <= it.log_start)
        };
        it.world
            .step_until("skip", |it| is_skipping(&it.nodes[skipper]))?;
        it.world.nodes[skipper].hangs_until_us = it.world.now_us + 2 * SECOND;
        it.world.crash_machines(1..2, false);
        it.wait("a member", |it| it.world.nodes[skipper].state().is_none())?;
        ensure(!is_skipping(&it.world.nodes[skipper]), Name::Stuck, || {
            "it has joined without a committed block".to_owned()
        })?;
        it.finish()
    };
    runs(script, "join_during_skip", 2);
}

/// B's first machine is the last holder of records that A has trimmed. It has no room to skip its
/// gap as a mirror. Then it leads shard 0 and follows in shard 1.
#[test]
fn a_promoted_node_keeps_the_records_before_its_gap() {
    let script = |seed, trace| {
        let mut it = trimming(&[1, 2], &[A], seed, trace)?;
        it.world.crash_machines(2..3, false);
        it.pass(SECOND / 2)?;
        it.world.crash_machines(1..2, false);
        overtake(&mut it, 1)?;
        it.world.start_machines(2..3)?;
        await_progress(&mut it, &Vec::from_iter(logs_of(2..3)))?;
        it.world.crash_machines(0..1, false);
        for log in logs_of(1..2) {
            it.world.nodes[log].disk.options_mut().may_keep = false;
        }
        it.world.start_machines(1..2)?;
        it.force(B)?;
        it.await_acks(B)?;
        it.finish()
    };
    runs(script, "promoted_with_gap", 4);
}

/// Only A's first machine has the records that were never mirrored. The second one has B's log.
#[test]
fn a_former_primary_that_is_promoted_again_keeps_its_own_records() {
    let script = |seed, trace| {
        let mut it = trimming(&[2, 1], &[B], seed, trace)?;
        it.world.isolate_site(A, true);
        it.pass(SECOND / 2)?;
        it.world.crash_machines(0..2, false);
        it.force(B)?;
        overtake(&mut it, 0)?;
        it.world.replace(1, false);
        logs_of(1..2).for_each(|log| it.world.nodes[log].joins = true);
        it.world.net.heal(it.world.now_us);
        it.world.start_machines(1..2)?;
        await_progress(&mut it, &Vec::from_iter(logs_of(1..2)))?;
        it.world.start_machines(0..1)?;
        it.pass(SECOND)?;
        it.world.crash_machines(2..3, false);
        it.force(A)?;
        it.await_acks(A)?;
        it.finish()
    };
    runs(script, "promoted_again", 4);
}
