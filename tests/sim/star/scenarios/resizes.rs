//! Stars whose primary is resized.

use super::{A, B, SECOND, SHARDS, found, sites};
use crate::checks::verdict::{Name, ensure};
use crate::runs::runs;
use crate::star::operator::Operator;

#[test]
fn a_star_follows_a_primary_that_grows() {
    let script = |seed, trace| {
        let mut it = sites(&[6, 3], seed, trace);
        it.world.found_with(A, [3, 1][seed as usize % 2]);
        let mut it = found(it)?;
        if seed % 3 == 0 {
            it.switch(B)?;
            it.switch(A)?;
            // A node that joins now has no history of its own to go by.
            it.world
                .nodes
                .iter_mut()
                .for_each(|log| log.joins |= seed % 2 == 0);
        }
        it.world.list_nodes(A)?;
        it.wait("the new nodes", Operator::lists_all_addresses)?;
        it.move_to(0, &[3, 4, 5])?;
        it.move_to(1, &[0, 2, 4])?;
        it.switch(B)?;
        it.pass(SECOND / 2)?;
        it.switch(A)?;
        it.switch(B)?;
        it.finish()
    };
    runs(script, "a_star_follows_a_primary_that_grows", 6);
}

#[test]
fn a_move_ends_after_a_forced_promotion_in_any_step() {
    let script = |seed, trace| {
        let mut it = sites(&[6, 3], seed, trace);
        it.world.found_resized(A, 3);
        let mut it = found(it)?;
        let step = ["copying", "joint", "leaving"][seed as usize % 3];
        it.wait("a leader", Operator::is_writable)?;
        it.order_move(0, &[3, 4, 5])?;
        let is_reached = |it: &Operator| {
            let mut rosters = it.logs(A).iter().filter_map(|log| log.roster());
            rosters.any(|it| it.step.name() == step)
        };
        for _ in 0..50_000 {
            if !is_reached(&it) {
                it.world.run_for(100)?;
            }
        }
        ensure(is_reached(&it), Name::Stuck, || format!("no step {step}"))?;
        it.world.isolate_site(A, true);
        it.world.crash_machines(it.world.machines_of(A), true);
        it.force(B)?;
        it.world.net.heal(it.world.now_us);
        it.await_acks(B)?;
        it.repairs = true;
        it.world.start_machines(it.world.machines_of(A))?;
        it.switch(A)?;
        it.move_to(0, &[3, 4, 5])?;
        it.finish()
    };
    runs(
        script,
        "a_move_ends_after_a_forced_promotion_in_any_step",
        6,
    );
}

/// Even a node without a copy may know of a newer roster.
#[test]
fn a_blank_mirror_votes_only_after_it_has_met_every_node() {
    let script = |seed, trace| {
        let mut it = sites(&[3, 4], seed, trace);
        it.world.found_resized(B, 3);
        let mut it = found(it)?;
        let nodes = it.world.machines_of(B);
        it.world.crash_machines(nodes.end - 1..nodes.end, false);
        it.world.replace(nodes.start, false);
        it.world.start_machines(nodes.start..nodes.start + 1)?;
        it.pass(3 * SECOND)?;
        let blank = it.world.nodes[nodes.start * SHARDS]
            .live()
            .expect("it runs");
        ensure(!blank.star.can_vote, Name::WrongRole, || "it votes".into())?;
        it.finish()
    };
    runs(
        script,
        "a_blank_mirror_votes_only_after_it_has_met_every_node",
        2,
    );
}
