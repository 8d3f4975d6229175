//! Directed runs in which the nodes of a star lose their disks, and move to new addresses.

use super::{A, B, C, found, sites};
use crate::checks::verdict::Checked;
use crate::runs::{runs, runs_exactly, scaled};
use crate::set::options::Fault;
use crate::star::operator::Operator;
use crate::star::world::{SHARDS, logs_of};

/// Replaces a node at a new address, and waits until it has caught up and the star lists it.
fn replace(it: &mut Operator, node: usize) -> Checked {
    it.world.replace(node, true, it.version().branch());
    it.world.start(node..node + 1)?;
    it.wait("the new address", Operator::lists_all_addresses)?;
    let site = it.world.logs[node * SHARDS].site;
    it.wait("the new node", |it| it.is_complete(site))
}

#[test]
fn the_star_learns_the_addresses_of_all_replaced_nodes() {
    let script = |seed, trace| {
        let size = 2 + seed as usize % 2;
        let mut it = found(sites(&[size, size], seed, trace))?;
        for node in it.world.nodes() {
            replace(&mut it, node)?;
        }
        it.switch(B)?;
        it.switch(A)?;
        it.finish()
    };
    runs(script, "all_replaced", 2);
}

/// The secondary comes back with the new addresses in `star.join`.
#[test]
fn a_secondary_finds_a_primary_that_moved_while_it_was_away() {
    let script = |seed, trace| {
        let mut it = found(sites(&[2, 1], seed, trace))?;
        it.world.crash(it.world.nodes_of(B), false);
        for node in it.world.nodes_of(A) {
            replace(&mut it, node)?;
        }
        it.finish()
    };
    runs(script, "moved_meanwhile", 1);
}

/// The copy runs at an address of the live secondary's `star.join`, and has announced that address.
#[test]
fn a_drill_copy_changes_neither_addresses_nor_the_primary() {
    let script = |seed, trace| {
        let mut it = sites(&[1, 2, 2], seed, trace);
        it.sites = 2;
        let mut it = found(it)?;
        let (version, world) = (it.version(), &mut it.world);
        world.sites[C].cluster = world.sites[B].cluster;
        for (from, to) in logs_of(world.nodes_of(B)).zip(logs_of(world.nodes_of(C))) {
            world.logs[to].host.disk = world.logs[from].host.disk.crash(&mut world.rng);
        }
        let moved = world.nodes_of(C).start;
        world.moves[moved] = 1;
        world.start(world.nodes_of(C))?;
        it.pass(1_000_000)?;
        it.force(C)?;
        it.world.isolate_site(C, false);
        it.world.isolate_site(A, true);
        it.pass(3_000_000)?;
        it.world.isolate_site(A, false);
        assert_eq!(it.version(), version);
        it.finish()
    };
    runs(script, "moved_drill", 1);
}

/// Each node is emptied in turn while both are down: in the first reign, and after a switch.
#[test]
fn a_primary_of_two_heals_after_a_disk_change() {
    let script = |seed, trace| {
        let mut it = found(sites(&[2, 2], seed, trace))?;
        for site in [A, B] {
            it.switch(site)?;
            for node in it.world.nodes_of(site) {
                it.wait("all copies", |it| it.is_complete(site))?;
                it.world.crash(it.world.nodes_of(site), false);
                it.world.replace(node, false, 0);
                logs_of(node..node + 1).for_each(|log| it.world.logs[log].joins |= seed > 0);
                it.world.start(it.world.nodes_of(site))?;
                it.await_acks(site)?;
            }
        }
        it.finish()
    };
    runs(script, "emptied_pair", 2);
}

/// Both clusters end after a drawn number of steps of their first start. Every second run also
/// empties one node of the primary.
#[test]
fn pairs_heal_after_a_crash_during_their_first_start() {
    let script = |seed: u64, trace| {
        let mut it = sites(&[2, 2], seed, trace);
        it.world.produces = false;
        it.world.start(it.world.nodes())?;
        let has_begun = |it: &Operator| {
            let mut logs = it.logs(A).iter();
            logs.any(|log| {
                log.live()
                    .is_some_and(|it| it.log_end.0 + u64::from(it.epoch.0) > 0)
            })
        };
        for _ in 0..20_000 {
            if !has_begun(&it) {
                it.world.run_for(100)?;
            }
        }
        let time_us = it.world.rng.below(8_000);
        it.world.run_for(time_us)?;
        it.world.crash(it.world.nodes(), seed % 4 > 1);
        if seed % 2 == 1 {
            it.world.replace(1, false, 0);
        }
        it.world.produces = true;
        it.finish()
    };
    runs_exactly(script, "first_start", scaled(4, 60));
}

/// The swarm draws a blank disk about once in a run. Here they come as fast as the copies allow.
#[test]
fn nodes_are_replaced_during_switches_and_kills() {
    let script = |seed, trace| {
        let sizes = [[2, 2], [3, 2], [2, 3], [3, 3]][seed as usize % 4];
        let mut it = found(sites(&sizes, seed, trace))?;
        let blank = (Fault::BlankDisk, "blank_disk");
        it.chaos.faults = vec![blank, blank, blank, (Fault::Kill, "kill")];
        it.world.sites[A].options.fault_every_us = 200_000;
        for (from, to) in [(A, B), (B, A)] {
            it.pass(500_000)?;
            it.begin_switch(to)?;
            it.chaos.aim(&[to, from, to]);
            it.await_acks(to)?;
        }
        it.finish()
    };
    runs(script, "replaced_in_switches", 8);
}
