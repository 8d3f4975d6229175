//! Disasters: any disks are lost, emptied, late, outdated or damaged, also during a move.
//!
//! The promise: the cluster takes appends again, and each acknowledged batch with an intact block
//! is in the log, in `salvaged/`, or in a directory that the operator was told to keep. If the
//! disks that answer are all that is left, and are sound, each such batch is in the log itself,
//! unless it lies behind a hole on every disk.
//! `operator.rs` follows the advice, and `records.rs` reads the disks.

mod operator;
mod records;
mod site;
mod terminal;

use crate::checks::verdict::{Checked, Name, Verdict, ensure};
use crate::parts::rng::Rng;
use crate::runs::report::Report;
use crate::runs::{runs_exactly, scaled};
use crate::scenarios::Traced;
use Fate::{
    BadBit, Emptied, Late, Lost, LostCheckpoint, LostFile, Outdated, Restarted, Sound, Unmounted,
};
use millrace::shard::Event;
use site::{Site, Volume};

type Ran = Result<Report, Verdict>;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Fate {
    Sound,
    Restarted,
    /// It runs for some seconds without its volume.
    Unmounted,
    Emptied,
    /// It stays down until the operator sets it up again, empty.
    Lost,
    /// It stays down until the operator starts it, with its disk.
    Late,
    /// It starts from a snapshot.
    Outdated,
    BadBit(u64),
    LostFile,
    LostCheckpoint,
}

/// Draws a history, and then a fate for each node.
pub fn run(seed: u64, trace: Traced) -> Ran {
    let appends = *Rng::new(seed.reverse_bits()).pick(&[0, 150]);
    run_with(appends, seed, trace)
}

/// The application offers this many `appends` before the operator arrives.
fn run_with(appends: u64, seed: u64, trace: Traced) -> Ran {
    let mut rng = Rng::new(seed);
    let (nodes, copies) = *rng.pick(&[
        (3, None),
        (3, Some(3)),
        (4, Some(3)),
        (5, Some(3)),
        (5, None),
    ]);
    let mut site = Site::found(nodes, copies, seed, trace)?;
    site.has_single_bits = seed % 4 == 1;
    let mut draw = |_| {
        let bad_bit = BadBit(rng.below(40));
        *rng.pick(&[
            Sound,
            Restarted,
            Unmounted,
            Emptied,
            Emptied,
            Emptied,
            Lost,
            Late,
            Outdated,
            bad_bit,
            bad_bit,
            LostFile,
            LostCheckpoint,
        ])
    };
    let mut fates = Vec::from_iter((0..nodes).map(&mut draw));
    // Without any disk that knows the cluster, only a backup helps.
    while fates.iter().all(|it| matches!(it, Emptied | Lost | Late)) {
        fates[0] = draw(0);
    }
    let snapshots = Vec::from_iter((0..nodes).map(|it| site.snapshot(it)));
    // Nobody can tell that a snapshot lacks blocks whose commit no other disk has recorded.
    let records_commits = fates.contains(&Outdated);
    for _ in 0..rng.between(1, 4) {
        if records_commits {
            site.settle()?;
        }
        match rng.index(nodes + 2) {
            node if node < nodes => site.stop(node),
            _ => site.world.start_machines(0..nodes)?,
        }
        site.settle()?;
        site.append(rng.below(40))?;
        if copies.is_some() && rng.flip() {
            let mut all = Vec::from_iter(0..nodes);
            site.begin_move(&[(); 3].map(|()| all.swap_remove(rng.index(all.len()))))?;
            site.append(rng.below(8))?;
        }
    }
    if records_commits || rng.flip() {
        site.settle()?;
    }
    site.unattended_appends = appends;
    strike(site, &fates, &snapshots)
}

fn strike(mut site: Site, fates: &[Fate], snapshots: &[Volume]) -> Ran {
    site.world.note(format_args!("the disaster: {fates:?}"));
    let mut unmounted = Vec::new();
    for (node, fate) in fates.iter().enumerate() {
        match *fate {
            Sound => {}
            Restarted | Late => site.stop(node),
            Unmounted => unmounted.push((node, site.empty(node))),
            Emptied | Lost => _ = site.empty(node),
            Outdated => _ = site.mount(node, snapshots[node].clone()),
            BadBit(block) => {
                if site.rng.flip() {
                    site.stop(node);
                }
                site.flip(node, block);
            }
            LostFile => site.lose_file(node),
            LostCheckpoint => site.lose_checkpoint(node),
        }
    }
    site.tell_all(|| Event::MemoryShort { bytes: usize::MAX })?;
    let [surviving, unbroken] = [records::intact, records::before_hole]
        .map(|find| site.surviving(unmounted.iter().map(|(_, (disk, _))| disk), find));
    for node in (0..fates.len()).filter(|it| !matches!(fates[*it], Lost | Late)) {
        site.world.start_node(node)?;
    }
    site.world.run_for(2_000_000)?;
    let before = site.acked.clone();
    site.append(site.unattended_appends)?;
    let surviving = &surviving | &(&site.acked - &before);
    // A move may end on the directories that the volumes now hide. They are then lost disks.
    let mut hides_copies = false;
    for (node, volume) in unmounted {
        let (hidden, _) = site.mount(node, volume);
        if site.has_moves && !records::intact(&hidden).is_empty() {
            hides_copies = true;
            site.aside.push(hidden);
        }
        site.world.start_node(node)?;
    }
    let has_recovered = operator::attend(&mut site)?;
    let is_harmless = !hides_copies
        && fates
            .iter()
            .all(|it| matches!(it, Sound | Restarted | Unmounted));
    ensure(!(is_harmless && has_recovered), Name::Stuck, || {
        "intact disks need a recovery".to_owned()
    })?;
    let may_leave = fates
        .iter()
        .any(|it| matches!(it, Late | Outdated | BadBit(_) | LostFile));
    site.check_kept(&surviving, !site.keeps_offsets)?;
    site.check_kept(&unbroken, may_leave)?;
    Ok(site.world.finish())
}

/// Appends while this node is down.
fn leave_behind(site: &mut Site, node: usize) -> Checked {
    site.stop(node);
    site.settle()?;
    site.append(60)?;
    site.settle()
}

fn of_three(fates: [Fate; 3], seed: u64, trace: Traced) -> Ran {
    let mut site = Site::found(3, Some(3), seed, trace)?;
    leave_behind(&mut site, 2)?;
    strike(site, &fates, &[])
}

#[test]
fn drawn_disasters_lose_nothing_that_has_survived() {
    let report = runs_exactly(run, "disasters", scaled(40, 1000));
    assert!(report.faults.contains_key("recoveries"));
}

#[test]
fn seeds_that_have_found_a_bug_pass() {
    // An empty file under a link's lag; no roster on any node; a move away from a diverged copy;
    // the old acks of a node that has just become blank; a kill after the first new number.
    const SEEDS: [u64; 5] = [147, 235, 288, 10270, 40231];
    let script = |at, trace| run_with(0, SEEDS[at as usize], trace);
    runs_exactly(script, "found", 5);
}

#[test]
fn a_start_without_the_volumes_costs_nothing() {
    runs_exactly(
        |seed, trace| of_three([Sound, Unmounted, Unmounted], seed, trace),
        "unmounted",
        2,
    );
}

/// The last copy gets one bad bit in this block, while its node runs or while it is down.
fn bad_bit_in_last_copy(appends: u64, block: u64, seed: u64, trace: Traced) -> Ran {
    let mut site = Site::found(3, Some(3), seed, trace)?;
    site.append(appends)?;
    site.settle()?;
    (site.has_single_bits, site.keeps_offsets) = (true, true);
    strike(site, &[BadBit(block), Emptied, Emptied], &[])
}

#[test]
fn a_bad_bit_in_an_old_segment_of_the_last_copy_moves_no_other_record() {
    let script = |seed, trace| bad_bit_in_last_copy(60, 1 + seed % 20, seed, trace);
    runs_exactly(script, "old_mended", scaled(8, 200));
}

#[test]
fn a_bad_bit_in_the_newest_segment_of_the_last_copy_moves_no_other_record() {
    let script = |seed, trace| bad_bit_in_last_copy(0, seed % 4, seed, trace);
    runs_exactly(script, "new_mended", scaled(8, 200));
}

#[test]
fn a_bad_header_in_an_old_segment_of_the_last_copy_costs_one_block() {
    runs_exactly(
        |seed, trace| of_three([BadBit(12), Emptied, Emptied], seed, trace),
        "old_bad_bit",
        4,
    );
}

#[test]
fn a_bad_header_in_the_newest_segment_of_the_last_copy_costs_one_block() {
    let script = |seed, trace| {
        let mut site = Site::found(3, Some(3), seed, trace)?;
        site.settle()?;
        site.stop(0);
        strike(site, &[BadBit(2), Emptied, Emptied], &[])
    };
    runs_exactly(script, "new_bad_bit", 2);
}

#[test]
fn the_copy_of_a_learner_wins_if_it_is_the_longest() {
    let script = |seed, trace| {
        let mut site = Site::found(5, Some(3), seed, trace)?;
        // The move waits for this node, so the other new one stays a learner.
        site.stop(4);
        leave_behind(&mut site, 2)?;
        site.begin_move(&[0, 3, 4])?;
        site.settle()?;
        strike(site, &[Emptied, Emptied, Sound, Sound, Sound], &[])
    };
    runs_exactly(script, "learner", 4);
}

#[test]
fn a_former_holder_keeps_its_copy_while_the_log_has_no_leader() {
    let script = |seed, trace| {
        let mut site = Site::found(5, Some(3), seed, trace)?;
        leave_behind(&mut site, 2)?;
        site.begin_move(&[0, 1, 3])?;
        site.settle()?;
        strike(site, &[Emptied, Emptied, Sound, Emptied, Sound], &[])
    };
    runs_exactly(script, "former_holder", 2);
}

#[test]
fn a_node_from_a_snapshot_does_not_vote_once_its_leader_has_met_it() {
    let script = |seed, trace| {
        let mut site = Site::found(3, None, seed, trace)?;
        let snapshot = site.snapshot(1);
        leave_behind(&mut site, 2)?;
        site.mount(1, snapshot);
        site.settle()?;
        site.world.start_node(1)?;
        let before = site.world.nodes[1].promise();
        while site.world.nodes[1].remembers() && site.world.nodes[1].promise() == before {
            site.world.run_for(50)?;
        }
        // The two copies that lack the acknowledged batches are alone now.
        site.stop(0);
        site.world.start_node(2)?;
        site.world.run_for(3_000_000)?;
        strike(site, &[Sound; 3], &[])
    };
    runs_exactly(script, "snapshot", 2);
}

#[test]
fn a_former_holder_keeps_what_a_leader_from_a_snapshot_lacks() {
    runs_exactly(|_, trace| run_with(0, 40024, trace), "last_copy", 1);
}

#[test]
fn a_copy_whose_roster_every_node_has_forgotten_goes_to_salvaged() {
    runs_exactly(|_, trace| run(1798945000212, trace), "stranded", 1);
}

#[test]
fn a_former_holder_keeps_its_copy_until_the_leader_has_a_majority() {
    runs_exactly(|_, trace| run(1798969226318, trace), "vouched", 1);
}

#[test]
fn a_former_holder_keeps_its_copy_while_the_leader_has_lost_its_majority() {
    runs_exactly(|_, trace| run(7001036, trace), "alone", 1);
}

#[test]
fn a_former_holder_keeps_the_last_good_copy_of_a_block() {
    runs_exactly(|_, trace| run(7001112, trace), "last_good", 1);
}

#[test]
fn the_operator_stays_while_a_machine_without_power_seems_connected() {
    runs_exactly(|_, trace| run(5550511, trace), "half_open", 1);
}

#[test]
fn a_leader_from_a_snapshot_steps_down_for_a_roster_of_its_epoch_without_it() {
    runs_exactly(|_, trace| run(5552803, trace), "same_epoch", 1);
}

#[test]
fn a_former_holder_learns_of_a_roster_that_has_the_stamp_of_its_own() {
    runs_exactly(|_, trace| run(9203487, trace), "twin", 1);
}

#[test]
fn a_move_may_end_on_nodes_that_run_without_their_volumes() {
    const SEEDS: [u64; 2] = [1798945001596, 1798945003791];
    runs_exactly(|at, trace| run(SEEDS[at as usize], trace), "hidden", 2);
}

#[test]
fn a_former_holder_keeps_its_copy_after_a_leader_from_a_snapshot_has_outgrown_it() {
    let script = |seed, trace| {
        let mut site = Site::found(6, Some(3), seed, trace)?;
        site.settle()?;
        let snapshots = Vec::from_iter((0..6).map(|it| site.snapshot(it)));
        site.append(20)?;
        site.begin_move(&[1, 2, 3])?;
        site.settle()?;
        site.stop(3);
        for node in [0, 1, 2, 4, 5] {
            site.mount(node, snapshots[node].clone());
        }
        // Their epoch, their roster and their log each overtake those of the absent node.
        for _ in 0..5 {
            (0..3).for_each(|node| site.stop(node));
            for node in [0, 1, 2, 4, 5] {
                site.world.start_machines(node..node + 1)?;
            }
            site.settle()?;
            site.settle()?;
        }
        site.begin_move(&[0, 1, 4])?;
        site.settle()?;
        site.append(100)?;
        strike(site, &[Sound, Sound, Sound, Late, Sound, Sound], &[])
    };
    runs_exactly(script, "outgrown", 2);
}
