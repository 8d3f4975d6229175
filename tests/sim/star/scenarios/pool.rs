//! Stars whose shard 1 is a log of the pool.

use super::{A, B, C, SECOND, apart, await_progress, found, is_diverged, quiet};
use crate::checks::verdict::{Checked, Name, Verdict, ensure};
use crate::parts::rng::Rng;
use crate::runs::report::Report;
use crate::runs::{runs, runs_exactly, scaled};
use crate::scenarios::Traced;
use crate::set::resizing::draw_voters;
use crate::set::rot::Damage;
use crate::set::tenants::{label, limited};
use crate::star::operator::Operator;
use millrace::shard::{FileName, Role};
use millrace::star::MirrorState;
use millrace::star::change::Order;
use millrace::wire::membership::facts::TrimLimits;
use millrace::wire::topology::Version;

fn with_pool(sizes: &[usize], seed: u64, trace: Traced) -> Operator {
    let mut rng = Rng::new(seed);
    let mut options = quiet(&mut rng);
    (options.has_pool, options.max_block_bytes) = (true, 16 << 10);
    apart(sizes, 10_000, options, rng, trace)
}

fn without_pool(sizes: &[usize], seed: u64, trace: Traced) -> Result<Operator, Verdict> {
    found_without_pool(with_pool(sizes, seed, trace))
}

fn found_without_pool(mut it: Operator) -> Result<Operator, Verdict> {
    it.world
        .nodes
        .iter_mut()
        .for_each(|log| log.is_absent = log.shard == 1);
    it.world.checker.added = Some((1, Version(u64::MAX)));
    found(it)
}

/// Restarts the machines in any order, each with the pool.
fn raise_pool(it: &mut Operator) -> Checked {
    it.world.checker.added = Some((1, it.world.version()));
    let mut machines = Vec::from_iter(it.world.machines());
    while !machines.is_empty() {
        let machine = machines.swap_remove(it.world.rng.index(machines.len()));
        it.world.crash_machines(machine..machine + 1, false);
        it.world.nodes[2 * machine + 1].is_absent = false;
        it.world.start_machines(machine..machine + 1)?;
        let pause_us = it.world.rng.below(SECOND);
        it.pass(pause_us)?;
    }
    Ok(())
}

/// `star.join` still names A as the founder, whatever has happened since.
#[test]
fn a_new_log_is_founded_in_the_primary_of_today() {
    let script = |seed, trace| {
        let sizes = [[3, 3], [1, 1], [2, 3], [3, 1]][seed as usize / 4 % 4];
        let mut it = without_pool(&sizes, seed, trace)?;
        match seed % 4 {
            0 => it.switch(B)?,
            1 => it.switch(B).and_then(|()| it.switch(A))?,
            2 => {
                it.force(B)?;
                it.world.net.heal(it.world.now_us);
                it.repairs = true;
                it.wait("the old primary", |it| it.is_ready(A) && it.is_complete(A))?;
                it.repairs = false;
            }
            _ => {}
        }
        raise_pool(&mut it)?;
        it.await_acks(it.world.primary())?;
        it.switch(1 - it.world.primary())?;
        it.finish()
    };
    runs(script, "new_log", 32);
}

/// The old primary never had the new log, so that log gets no block that closes it.
#[test]
fn a_new_log_does_not_hold_up_a_switch() {
    let script = |seed, trace| {
        let sizes = [[3, 3], [1, 1], [2, 3], [3, 1]][seed as usize / 2 % 4];
        let mut it = without_pool(&sizes, seed, trace)?;
        let to = [B, A][seed as usize % 2];
        if to == A {
            it.switch(B)?;
        }
        it.pass(SECOND)?;
        it.world.isolate_site(to, true);
        it.begin_switch(to)?;
        it.pass(SECOND)?;
        raise_pool(&mut it)?;
        it.world.net.heal(it.world.now_us);
        it.await_acks(to)?;
        it.switch(1 - to)?;
        it.finish()
    };
    runs(script, "hold_up_a_switch", 16);
}

/// The promoted cluster hears of that log before its last machine has it.
#[test]
fn a_log_that_only_a_deposed_primary_has_founded_gets_a_leader() {
    let script = |seed, trace| {
        let mut it = without_pool(&[3, 3], seed, trace)?;
        it.force(B)?;
        it.wait("a leader", |it| it.leader(0).is_some())?;
        it.world.checker.added = Some((1, it.world.version()));
        for machine in it.world.machines() {
            if machine == 5 {
                it.pass(2 * SECOND)?;
                it.world.net.heal(it.world.now_us);
                it.pass(SECOND)?;
            }
            it.world.nodes[2 * machine + 1].is_absent = false;
            it.world.start_machines(machine..machine + 1)?;
        }
        it.repairs = true;
        it.await_acks(B)?;
        it.finish()
    };
    runs(script, "deposed_founder", 4);
}

/// The machines add the log in any order while they run. Before each, the operator moves shard 0,
/// and some machine may lose its power or its network.
fn grow_under_faults(it: &mut Operator, midway: impl Fn(&mut Operator) -> Checked) -> Checked {
    let mut machines = Vec::from_iter(it.world.machines());
    let before_midway = it.world.rng.index(machines.len());
    for step in 0..machines.len() {
        if step == before_midway {
            midway(it)?;
        }
        it.world.checker.added = Some((1, it.world.version()));
        let site = it.world.machines_of(it.world.primary()).len();
        let voters = draw_voters(site, 3, &mut it.world.rng);
        it.order_move(0, &voters)?;
        let victim = it.world.rng.index(it.world.machines().len());
        match it.world.rng.below(4) {
            0 => it.world.crash_machines(victim..victim + 1, true),
            1 => it.world.isolate(&[2 * victim, 2 * victim + 1], true),
            _ => {}
        }
        let machine = machines.swap_remove(it.world.rng.index(machines.len()));
        it.world.nodes[2 * machine + 1].is_absent = false;
        it.world.start_machines(machine..machine + 1)?;
        let pause_us = it.world.rng.below(SECOND / 2);
        it.pass(pause_us)?;
        it.world.net.heal(it.world.now_us);
        it.world.start_machines(victim..victim + 1)?;
    }
    Ok(())
}

/// `star promote` refuses while only some nodes of the cluster have the log.
fn force_when_allowed(it: &mut Operator) -> Checked {
    let logs = it.world.set(B, 1);
    if logs.iter().any(|log| !it.world.nodes[*log].is_absent) {
        for log in logs {
            it.world.nodes[log].is_absent = false;
            it.world.start_node(log)?;
        }
    }
    it.force(B)
}

/// Streams then come and go in the new log, which moves too.
#[test]
fn running_nodes_add_a_log_during_faults_moves_and_promotions() {
    let script = |seed, trace| {
        let mut it = with_pool(&[5, 4], seed, trace);
        // Both logs of a machine may lead, and then book their heartbeats by one clock.
        for machine in it.world.nodes.chunks_mut(2) {
            machine[1].clock_ahead_us = machine[0].clock_ahead_us;
        }
        it.world.found_resized(A, 3);
        it.world.found_resized(B, 3);
        let mut it = found_without_pool(it)?;
        if seed % 3 == 0 {
            it.begin_switch(B)?;
        }
        grow_under_faults(&mut it, |it| match seed % 3 {
            1 => force_when_allowed(it),
            _ => Ok(()),
        })?;
        it.repairs = true;
        it.await_acks(it.world.primary())?;
        it.move_to(1, &[3, 2, 1])?;
        it.switch(1 - it.world.primary())?;
        it.finish()
    };
    runs_exactly(script, "running_nodes_add_a_log", scaled(6, 300));
}

/// Waits until deletes have trimmed all that this log holds.
fn leave_behind(it: &mut Operator, log: usize) -> Checked {
    let end = it.world.nodes[log].image.end();
    it.wait("deletes", |it| {
        it.leader(1).is_some_and(|it| it.log_start.0 > end + 10)
    })
}

/// C is away while B is added from now on, and becomes the primary. No limit has made C's gap.
#[test]
fn a_mirror_keeps_the_records_that_a_primary_from_now_on_never_had() {
    let script = |seed, trace| {
        let mut it = with_pool(&[1, 1, 1], seed, trace);
        (
            it.world.options.leaves_pool_free,
            it.world.sites[B].from_now,
        ) = (true, true);
        it.world.start_machines(0..3)?;
        it.apply(&[A, C])?;
        it.wait("the mirror", |it| it.is_complete(C))?;
        it.world.order_tag(1, label(1, None))?;
        it.pass(SECOND)?;
        it.world.crash_machines(2..3, false);
        it.pass(SECOND)?;
        it.apply(&[A, B, C])?;
        it.switch(B)?;
        it.world.crash_machines(0..1, false);
        it.world.start_machines(2..3)?;
        await_progress(&mut it, &[5])?;
        let has_kept = !it.world.nodes[5].salvaged.is_empty();
        ensure(has_kept, Name::LastCopyErased, || {
            "the mirror has dropped its records".to_owned()
        })?;
        it.finish()
    };
    runs(script, "gap_from_now", 2);
}

#[test]
fn a_mirror_passes_the_deletes_of_its_outage() {
    let script = |seed, trace| {
        let mut it = found(with_pool(&[1, 1], seed, trace))?;
        it.world.crash_machines(1..2, true);
        leave_behind(&mut it, 3)?;
        it.world.start_machines(1..2)?;
        await_progress(&mut it, &[3])?;
        it.finish()
    };
    runs(script, "mirror_passes_deletes", 4);
}

#[test]
fn a_node_that_is_late_for_a_promotion_passes_the_first_deletes() {
    let script = |seed, trace| {
        let mut it = found(with_pool(&[1, 3], seed, trace))?;
        it.pass(SECOND)?;
        it.world.crash_machines(0..1, false);
        it.pass(SECOND)?;
        it.world.crash_machines(3..4, false);
        it.force(B)?;
        it.wait("a leader", |it| it.leader(1).is_some())?;
        it.pass(2 * SECOND)?;
        it.world.start_machines(3..4)?;
        it.wait("a follower", |it| {
            it.world.nodes[7]
                .live()
                .is_some_and(|it| it.role == Role::Follower)
        })?;
        it.finish()
    };
    runs(script, "late_for_a_promotion", 16);
}

/// Its log ends before the block of the promotion, because an election writes a block first.
#[test]
fn a_mirror_that_was_one_block_ahead_keeps_that_block() {
    let script = |seed, trace| {
        let mut it = found(with_pool(&[1, 1, 1], seed, trace))?;
        it.pass(SECOND)?;
        it.world.crash_machines(1..2, false);
        for _ in 0..10_000 {
            if it.world.nodes[5].image.end() > it.world.nodes[3].image.end() {
                break;
            }
            it.world.run_for(500)?;
        }
        it.world.crash_machines(0..1, false);
        it.world.crash_machines(2..3, false);
        it.world.start_machines(1..2)?;
        it.force(B)?;
        leave_behind(&mut it, 5)?;
        let last = it.world.nodes[5].image.end() - 1;
        let has_records = |it: &Operator| {
            let block = it.world.nodes[5].image.chained(last);
            block.is_some_and(|it| it.end_offset > it.base_offset)
        };
        let had_records = has_records(&it);
        it.world.net.heal(it.world.now_us);
        it.world.start_machines(2..3)?;
        it.pass(3 * SECOND)?;
        let is_salvaged = it.world.nodes[5].salvaged.iter().any(|it| it.0 == last);
        ensure(
            has_records(&it) == had_records || is_salvaged,
            Name::AckedLost,
            || format!("block {last} is gone"),
        )?;
        it.finish()
    };
    runs(script, "one_block_ahead", 8);
}

/// One node has dropped its blocks to skip a gap, and has only the first block after it.
#[test]
fn a_promotion_in_the_middle_of_a_skip_finds_a_leader() {
    let script = |seed, trace| {
        let mut it = found(with_pool(&[1, 3], seed, trace))?;
        it.world.crash_machines(1..4, true);
        leave_behind(&mut it, 3)?;
        it.world.start_machines(1..2)?;
        for _ in 0..10_000 {
            let image = &it.world.nodes[3].image;
            if image.start() == image.end() {
                break;
            }
            it.world.run_for(1_000)?;
        }
        it.world.crash_machines(0..2, false);
        it.world.start_machines(1..4)?;
        it.force(B)?;
        it.await_acks(B)?;
        it.finish()
    };
    runs(script, "middle_of_a_skip", 8);
}

#[test]
fn no_delete_in_the_new_primary_drops_the_tail_of_the_old_one() {
    let script = |seed, trace| {
        let mut it = found(with_pool(&[1, 1], seed, trace))?;
        it.world.isolate_site(A, true);
        // After a long time alone, its own deletes have trimmed the block where the logs part.
        it.pass(seed % 2 * SECOND)?;
        it.wait("a tail of records", |it| {
            let image = &it.world.nodes[1].image;
            image
                .chained(image.end() - 1)
                .is_some_and(|last| last.end_offset > last.base_offset)
        })?;
        it.world.crash_machines(0..1, false);
        it.force(B)?;
        leave_behind(&mut it, 1)?;
        let last = it.world.last_block(1);
        it.world.net.heal(it.world.now_us);
        it.world.start_machines(0..1)?;
        it.pass(3 * SECOND)?;
        let is_kept = last.is_some_and(|last| it.world.nodes[1].image.chained(last.1).is_some());
        ensure(is_kept, Name::AckedLost, || "the tail is gone".to_owned())?;
        let branch = it.world.version().branch();
        if !last.is_some_and(|last| it.world.checker.is_in(branch, last)) {
            it.wait("the report", |it| is_diverged(&it.world.nodes[1]))?;
        }
        it.finish()
    };
    runs(script, "tail_in_pool", 16);
}

/// A's records are older than its stream's limit. After its restart, a later change of the topology
/// hides the fork from it, because its log ends before that change.
#[test]
fn a_former_primary_follows_no_trim_of_the_new_one() {
    let script = |seed, trace| {
        let mut it = with_pool(&[1, 1, 1], seed, trace);
        it.world.options.leaves_pool_free = true;
        let mut it = found(it)?;
        let keeps_3_s = TrimLimits {
            bytes: None,
            age_s: Some(3),
        };
        it.world.order_tag(1, limited(1, keeps_3_s))?;
        it.pass(SECOND / 2)?;
        it.world.isolate_site(A, true);
        it.pass(SECOND / 2)?;
        let fork = it.world.nodes[3].image.end();
        it.force(B)?;
        it.await_acks(B)?;
        it.world.net.heal(it.world.now_us);
        it.wait("divergence", |it| it.logs(A).iter().all(is_diverged))?;
        it.pass(SECOND / 10)?;
        it.world.crash_machines(0..1, false);
        leave_behind(&mut it, 1)?;
        it.apply(&[A, B])?;
        it.world.start_machines(0..1)?;
        it.pass(4 * SECOND)?;
        let start = it.world.nodes[1].image.start();
        ensure(start <= fork, Name::AckedLost, || {
            format!("it has trimmed its own blocks from {fork} to {start}")
        })?;
        it.finish()
    };
    runs(script, "former_primary_trims", 2);
}

/// C has more of A's blocks than B, and A's disk is lost. C's log ends before the change of the
/// topology that follows the promotion. C has no room to skip its gap.
#[test]
fn a_secondary_that_was_ahead_follows_no_trim_of_the_new_primary() {
    let script = |seed, trace| {
        let mut it = with_pool(&[1, 1, 1], seed, trace);
        it.world.options.leaves_pool_free = true;
        let mut it = found(it)?;
        let keeps_3_s = TrimLimits {
            bytes: None,
            age_s: Some(3),
        };
        it.world.order_tag(1, limited(1, keeps_3_s))?;
        it.pass(SECOND / 2)?;
        it.world.crash_machines(1..2, false);
        it.pass(2 * SECOND)?;
        it.world.crash_machines(2..3, false);
        it.world.crash_machines(0..1, false);
        it.world.start_machines(1..2)?;
        it.force(B)?;
        it.world.replace(0, false);
        (0..2).for_each(|log| it.world.nodes[log].joins = true);
        leave_behind(&mut it, 5)?;
        it.apply(&[B, C])?;
        it.world.net.heal(it.world.now_us);
        it.world.nodes[5].disk.options_mut().may_keep = false;
        it.world.start_machines(2..3)?;
        it.pass(4 * SECOND)?;
        it.world.nodes[5].disk.options_mut().may_keep = true;
        it.finish()
    };
    runs(script, "secondary_ahead_trims", 2);
}

/// Shard 0 has saved the star's first topology, and the pool's log has not. So that log starts as
/// a mirror. It has lost blocks that the third node never had.
#[test]
fn an_added_log_keeps_its_doubt_until_it_is_told_its_role() {
    let script = |seed, trace| {
        let mut it = with_pool(&[3, 1], seed, trace);
        it.world.options.leaves_pool_free = true;
        it.world.start_machines(0..4)?;
        it.pass(SECOND)?;
        it.world.order_tag(1, label(1, None))?;
        it.await_acks(A)?;
        it.world.crash_machines(2..3, false);
        let first = it.world.nodes[5].image.end();
        it.world
            .step_until("commit", |it| it.checker.current(1).committed_end() > first)?;
        it.world.cut_off(3, true);
        it.order(A, &Order::Apply(it.plan(&[A, B])))?;
        it.world
            .step_until("topology", |it| it.nodes[0].saved > Version(0))?;
        it.world.crash_machines(0..2, false);
        it.world.damage_block(1, Damage::Shortened, first, 0);
        it.world.net.heal(it.world.now_us);
        it.world.start_machines(0..1)?;
        it.world.start_machines(2..3)?;
        it.pass(8 * SECOND)?;
        it.finish()
    };
    runs(script, "doubt_of_added_log", 2);
}

/// A copy of B runs at other addresses, and dials the primary with B's ids. The mirror of a free
/// log sends few heartbeats, but is alive.
#[test]
fn a_copy_of_a_secondary_takes_no_feed_of_a_free_log() {
    let script = |seed, trace| {
        let mut it = with_pool(&[1, 1, 1], seed, trace);
        it.world.options.leaves_pool_free = true;
        it.world.sites[C].is_attended = false;
        let mut it = found(it)?;
        // Acks would show that the mirror is alive.
        it.world.clients_active = false;
        it.pass(SECOND)?;
        let world = &mut it.world;
        world.sites[C].cluster = world.sites[B].cluster;
        for (from, to) in world.nodes_of(B).zip(world.nodes_of(C)) {
            world.nodes[to].disk = world.nodes[from].disk.crash(&mut world.rng);
        }
        world.start_machines(world.machines_of(C))?;
        for _ in 0..100 {
            it.pass(SECOND / 10)?;
            for log in it.world.nodes_of(B) {
                let state = it.world.nodes[log].state();
                ensure(state == Some(MirrorState::Replicating), Name::Stuck, || {
                    format!("log {log} of the live secondary is {state:?}")
                })?;
            }
        }
        it.finish()
    };
    runs(script, "copy_beside_free_log", 4);
}

/// The world's checker follows each trim.
#[test]
fn a_mirror_that_is_cut_off_does_not_trim_by_an_old_limit() {
    let script = |seed, trace| {
        let mut it = with_pool(&[1, 1], seed, trace);
        it.world.options.leaves_pool_free = true;
        let mut it = found(it)?;
        let keeps_3_s = TrimLimits {
            bytes: None,
            age_s: Some(3),
        };
        it.world.order_tag(1, limited(1, keeps_3_s))?;
        it.pass(2 * SECOND)?;
        it.world.isolate_site(B, true);
        it.world.order_tag(2, label(1, None))?;
        it.pass(4 * SECOND)?;
        it.world.isolate_site(B, false);
        let start = it.world.nodes[3].image.start();
        it.world.order_tag(3, limited(1, keeps_3_s))?;
        it.wait("a trim", |it| it.world.nodes[3].image.start() > start)?;
        it.finish()
    };
    runs(script, "mirror_with_old_limit", 4);
}

/// B's log of the pool, which deletes have overtaken while it was down.
fn overtaken_mirror(seed: u64, trace: Traced) -> Result<Operator, Verdict> {
    let mut it = found(with_pool(&[1, 1], seed, trace))?;
    it.world.crash_machines(1..2, true);
    leave_behind(&mut it, 3)?;
    Ok(it)
}

/// The disk has room for no whole file.
#[test]
fn a_delete_frees_the_full_disk_of_a_mirror() {
    let script = |seed, trace| {
        let mut it = overtaken_mirror(seed, trace)?;
        let end = it.world.nodes[3].image.end();
        it.world.nodes[3].disk.options_mut().most_files = Some(0);
        it.world.start_machines(1..2)?;
        it.wait("free space", |it| {
            let mut segments = it.world.nodes[3].disk.segments();
            segments.all(|(base, _)| base.0 >= end)
        })?;
        assert!(it.world.nodes[3].salvaged.is_empty());
        it.world.nodes[3].disk.options_mut().most_files = None;
        it.finish()
    };
    runs(script, "delete_on_full_mirror", 4);
}

/// The disk has room for no page. The mirror frees all but one segment, and is then promoted.
#[test]
fn a_mirror_on_a_full_disk_keeps_its_tag_until_it_has_a_newer_one() {
    let script = |seed, trace| {
        let mut it = overtaken_mirror(seed, trace)?;
        it.world.nodes[3].disk.options_mut().full = true;
        it.world.start_machines(1..2)?;
        it.pass(3 * SECOND)?;
        it.world.crash_machines(0..2, false);
        let left = it.world.nodes[3].disk.segments().count();
        ensure(left == 1, Name::AckedLost, || {
            format!("the mirror has {left} segments; one must say whose the log is")
        })?;
        it.world.nodes[3].disk.options_mut().full = false;
        it.world.start_machines(1..2)?;
        it.force(B)?;
        it.await_acks(B)?;
        it.finish()
    };
    runs(script, "promoted_in_gap", 4);
}

/// A pair B that deletes have overtaken. Its follower has skipped the gap, and has lost the file
/// with its only block. The primary has failed. Its leader is down.
fn follower_without_blocks(seed: u64, trace: Traced) -> Result<Operator, Verdict> {
    let mut it = with_pool(&[1, 2], seed, trace);
    // Such a log loses its producers' numbers too.
    it.world.options.leaves_pool_free = true;
    for client in &mut it.world.clients {
        client.producer = None;
    }
    let mut it = found(it)?;
    it.world.order_tag(1, label(1, Some(256 << 10)))?;
    it.world.crash_machines(1..3, true);
    leave_behind(&mut it, 3)?;
    let (end, until_us) = (it.world.nodes[3].image.end(), it.world.now_us + 5 * SECOND);
    it.world.start_machines(1..2)?;
    let start = |it: &Operator| {
        it.world.nodes[3]
            .checkpoint()
            .map(|it| it.log_start.block.0)
    };
    while start(&it) <= Some(end) {
        ensure(it.world.step(until_us)?, Name::Stuck, || {
            "no skip".to_owned()
        })?;
    }
    it.world.crash_machines(0..2, false);
    it.world.damage_at(3, Damage::Missing, FileName::Next, 0);
    Ok(it)
}

fn promote_pair(mut it: Operator) -> Result<Report, Verdict> {
    it.world.start_machines(1..3)?;
    it.force(B)?;
    it.await_acks(B)?;
    it.finish()
}

#[test]
fn a_fixed_leader_takes_the_start_of_a_voter_that_holds_no_block() {
    let script = |seed, trace| promote_pair(follower_without_blocks(seed, trace)?);
    runs(script, "empty_voter", 2);
}

#[test]
fn an_emptied_node_waits_for_no_source_without_blocks() {
    let script = |seed, trace| {
        let mut it = follower_without_blocks(seed, trace)?;
        it.world.replace(2, false);
        promote_pair(it)
    };
    runs(script, "source_without_blocks", 2);
}
