//! Directed runs in which the nodes of a star lose their disks, and move to new addresses.

use super::{A, B, C, SHARDS, found, logs_of, sites};
use crate::checks::verdict::Checked;
use crate::runs::{runs, runs_exactly, scaled};
use crate::set::options::Fault;
use crate::star::operator::Operator;

/// Replaces a node at a new address, and waits until it has caught up and the star lists it.
fn replace(it: &mut Operator, node: usize) -> Checked {
    it.world.replace(node, true);
    it.world.start_machines(node..node + 1)?;
    it.wait("the new address", Operator::lists_all_addresses)?;
    let site = it.world.nodes[node * SHARDS].site;
    it.wait("the new node", |it| it.is_complete(site))
}

#[test]
fn the_star_learns_the_addresses_of_all_replaced_nodes() {
    let script = |seed, trace| {
        let size = 2 + seed as usize % 2;
        let mut it = found(sites(&[size, size], seed, trace))?;
        for node in it.world.machines() {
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
        it.world.crash_machines(it.world.machines_of(B), false);
        for node in it.world.machines_of(A) {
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
        it.world.sites[C].is_attended = false;
        let mut it = found(it)?;
        let (version, world) = (it.world.version(), &mut it.world);
        world.sites[C].cluster = world.sites[B].cluster;
        for (from, to) in world.nodes_of(B).zip(world.nodes_of(C)) {
            world.nodes[to].disk = world.nodes[from].disk.crash(&mut world.rng);
        }
        let moved = world.machines_of(C).start;
        world.moves[moved] = 1;
        world.start_machines(world.machines_of(C))?;
        it.pass(1_000_000)?;
        it.force(C)?;
        it.world.isolate_site(C, false);
        it.world.isolate_site(A, true);
        it.pass(3_000_000)?;
        it.world.isolate_site(A, false);
        assert_eq!(it.world.version(), version);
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
            for node in it.world.machines_of(site) {
                it.wait("all copies", |it| it.is_complete(site))?;
                it.world.crash_machines(it.world.machines_of(site), false);
                it.world.replace(node, false);
                logs_of(node..node + 1).for_each(|log| it.world.nodes[log].joins |= seed > 0);
                it.world.start_machines(it.world.machines_of(site))?;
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
        it.world.clients_active = false;
        it.world.start_machines(it.world.machines())?;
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
        it.world.crash_machines(it.world.machines(), seed % 4 > 1);
        if seed % 2 == 1 {
            it.world.replace(1, false);
        }
        it.world.clients_active = true;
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
        let blank = Fault::BlankDisk;
        it.world.options.faults = vec![blank, blank, blank, Fault::Kill];
        it.world.options.fault_every_us = 200_000;
        it.world.begin_faults();
        for (from, to) in [(A, B), (B, A)] {
            it.pass(500_000)?;
            it.begin_switch(to)?;
            it.world.aim(&[to, from, to]);
            it.await_acks(to)?;
        }
        it.finish()
    };
    runs(script, "replaced_in_switches", 8);
}
