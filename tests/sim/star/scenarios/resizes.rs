//! Stars whose primary is resized.

use super::{A, B, SECOND, found, sites};
use crate::checks::verdict::{Name, ensure};
use crate::runs::runs;
use crate::star::operator::Operator;
use crate::star::world::SHARDS;

#[test]
fn a_star_follows_a_primary_that_grows() {
    let script = |seed, trace| {
        let mut it = sites(&[6, 3], seed, trace);
        it.world.sites[A].unlisted = [3, 5][seed as usize % 2];
        let mut it = found(it)?;
        if seed % 3 == 0 {
            it.switch(B)?;
            it.switch(A)?;
            // A node that joins now has no history of its own to go by.
            it.world
                .logs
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
        it.world.sites[A].copies = Some(3);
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
        it.world.crash(it.world.nodes_of(A), true);
        it.force(B)?;
        it.world.net.heal(it.world.now_us);
        it.await_acks(B)?;
        it.repairs = true;
        it.world.start(it.world.nodes_of(A))?;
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
        it.world.sites[B].copies = Some(3);
        let mut it = found(it)?;
        let (nodes, branch) = (it.world.nodes_of(B), it.version().branch());
        it.world.crash(nodes.end - 1..nodes.end, false);
        it.world.replace(nodes.start, false, branch);
        it.world.start(nodes.start..nodes.start + 1)?;
        it.pass(3 * SECOND)?;
        let blank = it.world.logs[nodes.start * SHARDS].live().expect("it runs");
        ensure(!blank.star.can_vote, Name::WrongRole, || "it votes".into())?;
        it.finish()
    };
    runs(
        script,
        "a_blank_mirror_votes_only_after_it_has_met_every_node",
        2,
    );
}
