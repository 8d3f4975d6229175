//! Moves of a log to other nodes, with a fault at a chosen moment. `set/resizing.rs` has the
//! operator and the checks. Several cases were met by users of other systems.

use super::Traced;
use crate::checks::verdict::{Checked, Name, Verdict, ensure};
use crate::parts::rng::Rng;
use crate::runs::report::Report;
use crate::runs::{runs, runs_exactly, scaled};
use crate::set::node::node_id;
use crate::set::options::{Fault, Options};
use crate::set::resizing::group;
use crate::set::world::World;
use millrace::shard::{Event, Obstacle, Request, Role};
use millrace::types::{Epoch, Level, Offset, ReadLevel};
use millrace::wire::membership::roster::{Roster, Step};

type Ran = Result<Report, Verdict>;

/// Nodes, first voters, and the targets in turn.
const CASES: [(usize, usize, &[&[usize]]); 8] = [
    (4, 3, &[&[0, 1, 3]]),
    (4, 3, &[&[1, 2, 3]]),
    (6, 3, &[&[3, 4, 5]]),
    (5, 3, &[&[0, 1, 2, 3, 4], &[4, 0, 2]]),
    (3, 1, &[&[0, 1, 2]]),
    (3, 3, &[&[2]]),
    (2, 1, &[&[1], &[0]]),
    (4, 1, &[&[1, 2, 3], &[2, 0]]),
];
/// Checkpoint writes of all nodes that cover a move.
const SAVES: u64 = 36;

fn resized(nodes: usize, first: usize, seed: u64, trace: Traced) -> Result<World, Verdict> {
    let mut options = Options::quiet(nodes);
    options.election_seed = seed;
    let mut world = World::resized(options, first, Rng::new(seed), trace)?;
    world.run_for(300_000)?;
    Ok(world)
}

impl World {
    /// Runs event by event, until `done`.
    fn stop_when(&mut self, what: &str, mut done: impl FnMut(&World) -> bool) -> Checked {
        let until_us = self.now_us + 20_000_000;
        while !done(self) {
            ensure(self.step(until_us)?, Name::Stuck, || {
                format!("never: {what}")
            })?;
        }
        Ok(())
    }

    /// Stops as soon as the leader has written a roster of this step.
    fn stop_at(&mut self, step: &str) -> Checked {
        let before = self.newest_roster().stamp;
        let is_there = |it: &Roster| it.stamp > before && it.step.name() == step;
        self.stop_when(step, |world| is_there(world.newest_roster()))
    }

    fn wait_until_on(&mut self, nodes: &[usize]) -> Checked {
        let is_there = |it: &Roster| it.step == Step::Stable && it.voters == group(nodes);
        self.stop_when("the move ends", |world| is_there(world.newest_roster()))
    }

    fn keeps_appending(&mut self) -> Checked {
        let before = self.checker.acked_count(Level::Quorum);
        let more = |world: &World| world.checker.acked_count(Level::Quorum) >= before + 20;
        self.wait_for("appends at quorum", |world| Ok(more(world)))
    }

    fn nobody_leads(&mut self, nodes: &[usize]) -> Checked {
        for _ in 0..100 {
            self.run_for(40_000)?;
            for node in nodes {
                let leads = self.observe(*node)?.role == Role::Leader;
                ensure(!leads, Name::TwoLeaders, || format!("node {node} leads"))?;
            }
        }
        Ok(())
    }

    /// A scrub leaves out uncommitted blocks, so a client reads this one from the disk.
    fn find_damage(&mut self, node: usize, block: u64) -> Checked {
        let offset = Offset(self.nodes[node].image.chained(block).unwrap().base_offset);
        let request = Request {
            connection: self.net.fresh_id(),
            correlation: 1,
        };
        self.deliver(node, Event::MemoryShort { bytes: usize::MAX })?;
        let read = Event::Read {
            request,
            offset,
            max_bytes: 1,
            wait_ms: 0,
            level: ReadLevel::Local,
            last_epoch: Epoch(0),
        };
        self.deliver(node, read)
    }

    fn saves(&self) -> u64 {
        let checkpoints = self.nodes.iter().filter_map(|node| node.checkpoint());
        checkpoints.map(|it| it.sequence).sum()
    }

    fn ended(mut self) -> Ran {
        self.come_to_rest()?;
        Ok(self.finish())
    }
}

/// The seed chooses a case, a fault, and the checkpoint write after which the fault strikes.
fn fault_after_a_save(seed: u64, trace: Traced) -> Ran {
    use Fault::{BlankDisk, Cut, FlippedAtRest, LostCheckpoint, PowerLoss, PowerLossOfAll};
    let mut rng = Rng::new(seed);
    let (nodes, first, targets) = CASES[seed as usize % CASES.len()];
    let mut world = resized(nodes, first, seed, trace)?;
    let survives_loss = first >= 3 && targets.iter().all(|it| it.len() >= 3);
    let faults = [
        PowerLoss,
        PowerLossOfAll,
        Cut,
        BlankDisk,
        LostCheckpoint,
        FlippedAtRest,
    ];
    let faults = &faults[..if survives_loss { 6 } else { 3 }];
    for target in targets {
        world.move_to(target);
        world.stop_at("copying")?;
        let (after, until_us) = (world.saves() + rng.below(SAVES), world.now_us + 200_000);
        world.stop_when("a save", |it| it.saves() >= after || it.now_us > until_us)?;
        let node = if rng.flip() {
            world.leader()
        } else {
            rng.index(nodes)
        };
        world.refresh_blank();
        world.bring_about(*rng.pick(faults), node)?;
        world.wait_until_on(target)?;
    }
    world.ended()
}

#[test]
fn a_move_survives_a_fault_after_any_save() {
    runs_exactly(fault_after_a_save, "fault_after_a_save", scaled(16, 400));
}

#[test]
fn learners_never_elect() {
    let script = |seed, trace| {
        let mut world = resized(3, 1, seed, trace)?;
        world.move_to(&[1, 0, 2]);
        world.stop_when("both learners hold blocks", |it| {
            it.nodes.iter().all(|node| node.image.end() > 0)
        })?;
        world.crash_node(0, false);
        world.nobody_leads(&[1, 2])?;
        world.ended()
    };
    runs(script, "learners_never_elect", 5);
}

#[test]
fn joint_roster_elects_after_partition() {
    let script = |seed, trace| {
        let mut world = resized(4, 3, seed, trace)?;
        world.move_to(&[3, 1, 0]);
        world.stop_at("joint")?;
        // The new voter misses the joint roster. Without it, the new half has no majority.
        world.cut_off(3, true);
        let is_joint = |it: Roster| matches!(it.step, Step::Joint(_));
        world.stop_when("node 2 has the roster", |it| {
            it.nodes[2]
                .checkpoint()
                .and_then(|it| it.roster)
                .is_some_and(is_joint)
        })?;
        world.crash_node(0, false);
        world.run_for(2_000_000)?;
        world.cut_off(3, false);
        world.wait_until_on(&[3, 1, 0])?;
        world.keeps_appending()?;
        world.ended()
    };
    runs(script, "joint_roster_elects_after_partition", 5);
}

#[test]
fn move_waits_for_live_majority() {
    let script = |seed, trace| {
        let mut world = resized(5, 5, seed, trace)?;
        [3, 4].into_iter().for_each(|it| world.crash_node(it, true));
        world.run_for(500_000)?;
        world.move_to(&[0, 3, 4]);
        world.run_for(2_000_000)?;
        world.keeps_appending()?;
        assert_eq!(world.observe(0)?.obstacle, Some(Obstacle::NewMajority));
        world.ended()
    };
    runs(script, "move_waits_for_live_majority", 3);
}

#[test]
fn rack_loss_in_any_step_keeps_appending() {
    let script = |seed, trace| {
        let mut world = resized(6, 3, seed, trace)?;
        world.move_to(&[3, 4, 5]);
        world.stop_at(["copying", "joint", "leaving", "stable"][seed as usize % 4])?;
        world.run_for(seed / 12 * 300)?;
        let rack = seed as usize / 4 % 3;
        [rack, rack + 3]
            .into_iter()
            .for_each(|it| world.crash_node(it, true));
        world.keeps_appending()?;
        world.ended()
    };
    runs_exactly(script, "rack_loss_in_any_step", scaled(4, 48));
}

#[test]
fn grows_with_one_voter_down() {
    let script = |seed, trace| {
        let mut world = resized(5, 3, seed, trace)?;
        world.crash_node(2, true);
        world.move_to(&[0, 1, 2, 3, 4]);
        world.wait_until_on(&[0, 1, 2, 3, 4])?;
        world.keeps_appending()?;
        world.ended()
    };
    runs(script, "grows_with_one_voter_down", 3);
}

#[test]
fn a_learner_that_fails_delays_no_append_and_the_move_turns_back() {
    let script = |seed, trace| {
        let mut world = resized(3, 1, seed, trace)?;
        world.crash_node(2, true);
        world.move_to(&[0, 1, 2]);
        world.stop_at("copying")?;
        world.keeps_appending()?;
        assert_eq!(
            world.observe(0)?.obstacle,
            Some(Obstacle::Silent(node_id(2)))
        );
        world.move_to(&[0]);
        world.ended()
    };
    runs(script, "learner_fails", 3);
}

#[test]
fn the_joint_step_turns_back_under_two_leaders() {
    let script = |seed, trace| {
        let mut world = resized(6, 3, seed, trace)?;
        world.move_to(&[3, 4, 5]);
        world.stop_at("joint")?;
        world.move_to(&[0, 1, 2]);
        world.order(&group(&[0, 1, 2]))?;
        // Only the old leader knows that the halves have changed places.
        world.stop_at("joint")?;
        world.cut_off(0, true);
        world.resizing_mut().repeats = false;
        world.run_for(seed % 8 * 200_000)?;
        world.ended()
    };
    runs(script, "joint_turns_back", 16);
}

#[test]
fn a_sleeper_catches_up_with_three_moves_and_a_trim() {
    let script = |seed, trace| {
        let mut options = Options::quiet(6);
        options.retention.trim_bytes = Some(options.disk.segment_bytes);
        let mut world = World::resized(options, 3, Rng::new(seed), trace)?;
        world.crash_node(2, true);
        for target in [[0, 1, 3], [3, 4, 5], [4, 0, 1]] {
            world.move_to(&target);
            world.wait_until_on(&target)?;
            world.run_for(700_000)?;
        }
        assert!(world.nodes[4].image.start() > world.nodes[2].image.end());
        // The sleeper's order to delete races with its return.
        world.move_to(&[2, 3, 4]);
        world.run_for(seed % 3 * 100_000)?;
        world.ended()
    };
    runs(script, "sleeper", 6);
}

/// Two former holders lost their disks, and a third slept since before the log's first block.
#[test]
fn former_holders_do_not_found_the_log_again() {
    let script = |seed, trace| {
        let mut world = World::before_resize(Options::quiet(6), 3, Rng::new(seed), trace)?;
        world.stop_when("node 2 has voted", |it| it.nodes[2].remembers())?;
        world.crash_node(2, false);
        world.list_nodes(0)?;
        world.move_to(&[3, 4, 5]);
        world.wait_until_on(&[3, 4, 5])?;
        world.run_for(100_000)?;
        for node in [0, 1] {
            world.crash_node(node, true);
            world.blank_disk(node);
        }
        for (old, new) in (0..9).map(|pair| (pair / 3, 3 + pair % 3)) {
            world.block_both(old, new, true);
        }
        (0..3).try_for_each(|node| world.start_node(node))?;
        world.nobody_leads(&[0, 1, 2])?;
        world.ended()
    };
    runs(script, "former_holders_do_not_found", 2);
}

/// The only holder loses its checkpoint, and first meets a sleeper. An operator then accepts its
/// blocks with `--new-member`.
#[test]
fn an_old_roster_does_not_delete_the_only_copy() {
    let script = |seed, trace| {
        let mut world = resized(3, 1, seed, trace)?;
        world.crash_node(2, false);
        world.move_to(&[1]);
        world.wait_until_on(&[1])?;
        world.run_for(300_000)?;
        world.cut_off(0, true);
        world.lose_checkpoint(1);
        world.start_node(2)?;
        world.run_for(2_000_000)?;
        world.cut_off(0, false);
        world.run_for(1_000_000)?;
        world.nobody_leads(&[0, 1, 2])?;
        world.crash_node(1, false);
        world.nodes[1].new_member = true;
        world.ended()
    };
    runs(script, "old_roster_keeps_only_copy", 3);
}

/// A voter saves the old leader's roster only after it has voted for the next leader.
#[test]
fn a_roster_saved_after_a_later_vote_does_not_count() {
    let script = |seed, trace| {
        let mut options = Options::quiet(3);
        (options.link.heartbeat_us, options.link.election_timeout_us) = (400_000, 2_000_000);
        options.link.rpc_timeout_us = 5_000_000;
        options.link.disk_hangs_us = 5_000_000;
        let mut world = World::resized(options, 3, Rng::new(seed), trace)?;
        world.run_for(500_000)?;
        world.clients_active = false;
        world.run_for(100_000)?;
        world.slow_disk(2, 10_000);
        // A move waits for a handover, so node 1's own vote must take longer than that.
        world.slow_disk(1, 1_050_000);
        world.deliver(0, Event::Promote { to: node_id(1) })?;
        let is_writing =
            |world: &World, node: usize| world.nodes[node].disk.in_flight().count() > 0;
        world.stop_when("node 1 votes for itself", |it| is_writing(it, 1))?;
        world.run_for(2_099_000)?;
        world.block_both(0, 1, true);
        world.stop_when("node 2 votes", |it| is_writing(it, 2))?;
        world.slow_disk(1, 300_000);
        world.move_to(&[2, 0, 1]);
        world.order(&group(&[2, 0, 1]))?;
        world.run_for(500_000)?;
        world.ended()
    };
    runs(script, "saved_after_a_later_vote", 3);
}

/// The former voters commit a block that two new voters lack. Its copy on the next leader is
/// damaged, and that leader does not know of the commit.
#[test]
fn a_block_of_one_half_is_repaired_in_the_joint_step() {
    let script = |seed, trace| {
        let mut world = resized(6, 3, seed, trace)?;
        world.clients_active = false;
        world.cut_off(5, true);
        world.move_to(&[3, 4, 5]);
        world.run_for(1_500_000)?;
        [3, 4]
            .into_iter()
            .try_for_each(|it| world.pause_link(0, it, true))?;
        let block = world.nodes[0].image.end();
        world.slow_disk(0, 50_000);
        world.hang_up(2)?;
        world.connect(2, 0);
        world.append(2, Level::Quorum, true);
        world.stop_when("node 1 has the block", |it| it.nodes[1].image.end() > block)?;
        world.block_both(0, 1, true);
        world.stop_when("the commit", |it| it.checker.committed_end() > block)?;
        world.cut_off(5, false);
        world.stop_at("joint")?;
        world.run_for(200_000)?;
        [0, 5]
            .into_iter()
            .for_each(|it| world.crash_node(it, false));
        world.flip_in_block(1, block);
        world.find_damage(1, block)?;
        // Node 2 votes, but reaches no new voter, so node 1 wins.
        [3, 4]
            .into_iter()
            .for_each(|it| world.block_both(2, it, true));
        world.wait_for("node 1 to lead", |it| {
            Ok(it.observe(1)?.role == Role::Leader)
        })?;
        world.ended()
    };
    runs_exactly(script, "block_of_one_half", 3);
}

/// A voter has lost its disk, and has not caught up when the next leader asks for its promise.
#[test]
fn a_voter_without_history_saves_the_roster_of_its_next_leader() {
    let script = |seed, trace| {
        let mut world = resized(3, 3, seed, trace)?;
        world.pause_link(0, 2, true)?;
        world.lose_disk(2);
        world.run_for(2_000_000)?;
        world.cut_off(2, true);
        world.deliver(0, Event::Promote { to: node_id(1) })?;
        world.run_for(100_000)?;
        world.ended()
    };
    runs(script, "voter_without_history", 3);
}

/// The learners are near the end when the joint step begins, but get no more blocks.
#[test]
fn the_joint_step_waits_until_the_new_voters_hold_the_committed_blocks() {
    let script = |seed, trace| {
        let mut world = resized(4, 1, seed, trace)?;
        world.cut_off(3, true);
        world.move_to(&[0, 1, 2, 3]);
        world.run_for(1_500_000)?;
        [1, 2]
            .into_iter()
            .try_for_each(|it| world.pause_link(0, it, true))?;
        world.run_for(50_000)?;
        world.clients_active = false;
        world.cut_off(3, false);
        world.stop_at("joint")?;
        world.run_for(500_000)?;
        assert_eq!(world.observe(0)?.obstacle, Some(Obstacle::Majority));
        world.ended()
    };
    runs(script, "joint_waits_for_blocks", 3);
}

/// The named leader has handed over meanwhile, and has left the roster.
#[test]
fn a_pause_ends_by_the_name_that_began_it() {
    let script = |seed, trace| {
        let mut world = resized(4, 3, seed, trace)?;
        world.pause_link(2, 0, true)?;
        world.move_to(&[1, 2, 3]);
        world.wait_until_on(&[1, 2, 3])?;
        let is_paused = world.process(2).shard.is_link_paused(node_id(0));
        ensure(is_paused == Some(true), Name::Stuck, || {
            "the node would refuse the resume".to_owned()
        })?;
        world.pause_link(2, 0, false)?;
        let end = world.checker.committed_end();
        world.stop_when("node 2 catches up", |it| it.nodes[2].image.end() > end)?;
        world.ended()
    };
    runs(script, "pause_outlasts_leader", 3);
}

/// The leader still counts the voter's old acks. Only its roster report tells of the damage.
#[test]
fn a_damaged_voter_settles_no_roster() {
    let script = |seed, trace| {
        let mut options = Options::quiet(4);
        options.election_seed = seed;
        let mut world = World::resized(options, 3, Rng::new(seed), trace)?;
        world.run_for(1_500_000)?;
        world.clients_active = false;
        world.run_for(1_500_000)?;
        world.crash(&[2]);
        world.crash_node(1, true);
        let last = world.nodes[1].image.end() - 1;
        world.destroy_header(1, last);
        world.run_for(1_000)?;
        world.move_to(&[0, 1, 3]);
        world.start_node(1)?;
        world.run_for(1_000_000)?;
        world.ended()
    };
    runs(script, "damaged_voter", 4);
}
