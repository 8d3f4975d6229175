//! Damage and lost checkpoints beside a forced promotion, where equal numbers name other blocks.

use super::{A, B, C, SECOND, await_progress, found, is_diverged, logs_of, sites};
use crate::checks::verdict::Verdict;
use crate::runs::report::Report;
use crate::runs::runs;
use crate::scenarios::Traced;
use crate::set::rot::Damage;
use crate::set::world::World;
use crate::star::operator::Operator;
use millrace::shard::{Event, Role};

/// Only one node of B has the damaged blocks. It leads shard 0, and follows in shard 1.
#[test]
fn a_promoted_pair_repairs_its_only_copies_from_the_old_primary() {
    let script = |seed, trace| {
        let mut it = found(sites(&[1, 2], seed, trace))?;
        it.world.crash_machines(2..3, false);
        it.pass(2 * SECOND)?;
        it.world.crash_machines(1..2, false);
        for (log, partner) in logs_of(1..2).zip(logs_of(2..3)) {
            let block = it.world.nodes[partner].image.end() + 3;
            it.world.flip_in_block(log, block);
        }
        it.world.isolate_site(A, true);
        it.world.start_machines(1..3)?;
        it.force(B)?;
        it.pass(2 * SECOND)?;
        it.world.net.heal(it.world.now_us);
        it.await_acks(B)?;
        it.finish()
    };
    runs(script, "outsider_repairs", 2);
}

/// A stopped log loses the rest of the file that holds this block, and the epochs in its summary.
fn wipe_from(it: &mut Operator, log: usize, block: u64) {
    it.world.damage_block(log, Damage::Vanished, block, 0);
    it.world.nodes[log].lose_summary();
}

/// C misses two switches, so after its promotion it opens a lower epoch than A's. It then writes
/// only a few blocks, and A has lost its own blocks of the same numbers.
#[test]
fn a_former_primary_takes_no_block_of_the_new_one_for_its_damaged_ones() {
    let script = |seed, trace| {
        let mut it = found(sites(&[3, 1, 1], seed, trace))?;
        it.pass(SECOND / 2)?;
        it.world.clients_active = false;
        it.pass(SECOND / 2)?;
        it.world.isolate_site(C, true);
        for site in [B, A] {
            it.begin_switch(site)?;
            it.wait("leaders", Operator::is_writable)?;
        }
        it.world.clients_active = true;
        it.pass(2 * SECOND)?;
        it.world.clients_active = false;
        it.world.crash_machines(0..4, false);
        let forks = Vec::from_iter(it.logs(C).iter().map(|log| log.image.end()));
        it.force(C)?;
        it.wait("leaders", Operator::is_writable)?;
        for (log, fork) in logs_of(0..1).zip(forks) {
            wipe_from(&mut it, log, fork);
        }
        it.world.net.heal(it.world.now_us);
        it.world.start_machines(0..1)?;
        it.pass(SECOND)?;
        it.wait("divergence", |it| {
            it.world.nodes[logs_of(0..1)].iter().all(is_diverged)
        })?;
        it.finish()
    };
    runs(script, "damaged_fork", 2);
}

/// The log of shard 0 on B's last machine.
const AHEAD: usize = 10;

/// B's last machine has far more of A's blocks than its set. Then it and A go down.
fn one_is_ahead(seed: u64, trace: Traced) -> Result<Operator, Verdict> {
    let mut it = found(sites(&[3, 3], seed, trace))?;
    it.world.crash_machines(3..5, false);
    await_progress(&mut it, &Vec::from_iter(logs_of(5..6)))?;
    it.pass(2 * SECOND)?;
    it.world.crash_machines(0..3, false);
    it.world.crash_machines(5..6, false);
    Ok(it)
}

/// The other two elect a leader, which commits the blocks below `end`. The machine that is ahead
/// follows it before the promotion is committed, and so cannot know that it was left behind.
fn follow_a_leader_that_is_behind(mut it: Operator, end: u64) -> Result<Report, Verdict> {
    it.world.tune(B).write_depth = 1;
    it.world.start_machines(3..5)?;
    it.force(B)?;
    let leads = |it: &World, log: usize| {
        let live = it.nodes[log].live();
        live.is_some_and(|it| it.role == Role::Leader && it.high_watermark.0 >= end)
    };
    let has_leader = |it: &World| leads(it, 6) || leads(it, 8);
    it.world.step_until("leader", has_leader)?;
    let follower = if leads(&it.world, 6) { 8 } else { 6 };
    it.world.nodes[follower].hangs_until_us = it.world.now_us + SECOND / 3;
    it.world.start_machines(5..6)?;
    it.await_acks(B)?;
    it.finish()
}

#[test]
fn a_follower_with_blocks_beyond_the_fork_does_not_regain_its_vote() {
    let script = |seed, trace| {
        let mut it = one_is_ahead(seed, trace)?;
        it.world.lose_checkpoint(AHEAD);
        follow_a_leader_that_is_behind(it, 0)
    };
    runs(script, "long_follower", 2);
}

#[test]
fn a_follower_with_blocks_beyond_the_fork_takes_no_repair_from_its_leader() {
    let script = |seed, trace| {
        let mut it = one_is_ahead(seed, trace)?;
        let [one, other] = [6, 8].map(|log| it.world.nodes[log].image.end());
        let fork = one.max(other);
        wipe_from(&mut it, AHEAD, fork);
        // Its checkpoint lists the damage, so it asks for a repair as soon as it follows.
        it.world.start_machines(5..6)?;
        it.pass(SECOND / 10)?;
        it.world.deliver(AHEAD, Event::Scrub { read: true })?;
        it.pass(SECOND)?;
        it.world.crash_machines(5..6, false);
        follow_a_leader_that_is_behind(it, fork + 1)
    };
    runs(script, "damaged_follower", 2);
}
