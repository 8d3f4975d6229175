//! Directed runs in which a node must heal damage that hides what the blocks were.

use super::doubts::Ran;
use super::election::electing;
use super::{FIRST, LEADER, SECOND, Traced};
use crate::checks::verdict::{Checked, Name, Verdict, ensure};
use crate::parts::content::is_zero;
use crate::parts::rng::{Chance, Rng};
use crate::runs::runs;
use crate::set::options::Options;
use crate::set::rot::Damage;
use crate::set::world::World;
use millrace::limits::{CHECKPOINT_COPY, DISK_ALIGNMENT};
use millrace::shard::{Event, Role};
use millrace::types::{BlockNo, Level};
use millrace::wal::op::FileName;

impl World {
    /// The first block of a node's newest segment.
    fn newest_base(&self, node: usize) -> u64 {
        let image = &self.nodes[node].image;
        let place = image.place_of(image.end().saturating_sub(1));
        place.map_or(0, |(base, _)| base)
    }

    /// Lets a leader that nobody answers write until `done`.
    fn write_alone(&mut self, done: impl Fn(&World) -> bool) -> Checked {
        self.hang_up(0)?;
        self.connect(0, LEADER);
        while !done(self) {
            let end = self.nodes[LEADER].image.end();
            self.append(0, Level::Leader, true);
            self.step_until("a block", |it| it.nodes[LEADER].image.end() > end)?;
        }
        Ok(())
    }
}

/// An idle set with a fixed leader, in which only the first follower runs beside it.
fn fixed_leader(members: usize, seed: u64, trace: Traced) -> Result<World, Verdict> {
    let mut options = Options::quiet(members);
    options.disk.segment_bytes = 64 << 10;
    (options.producers, options.large_append) = (0, Chance::NEVER);
    let mut world = super::doubts::idle(seed, options, trace)?;
    world.commit_blocks(3)?;
    world.run_for(200_000)?;
    world.crash(&Vec::from_iter(SECOND..members));
    Ok(world)
}

/// Both nodes hold `block`. The leader then fills that file alone, in a new epoch, and loses the
/// file's end from `block` on. No checksum or epoch is left to identify the follower's copy.
fn lose_all_proof(mut world: World, block: u64) -> Ran {
    world.crash(&[LEADER, FIRST]);
    world.start_all(&[LEADER, FIRST])?;
    let leads = |it: &World| it.nodes[LEADER].live().map(|it| it.role) == Some(Role::Leader);
    world.step_until("a new epoch", leads)?;
    world.crash(&[FIRST]);
    world.write_alone(|it| it.newest_base(LEADER) > block + 20)?;
    world.crash(&[LEADER]);
    world.damage_block(LEADER, Damage::Vanished, block, 0);
    world.nodes[LEADER].lose_summary();
    world.rests()
}

#[test]
fn a_fixed_leader_copies_again_what_it_cannot_verify() {
    let script = |seed, trace| {
        let mut world = fixed_leader(2, seed, trace)?;
        let block = world.nodes[LEADER].image.end();
        world.net.set_blocked(world.now_us, FIRST, LEADER, true);
        world.write_alone(|it| it.nodes[LEADER].image.end() > block)?;
        world.step_until("a copy", |it| it.nodes[FIRST].image.end() > block)?;
        world.crash(&[FIRST]);
        world.net.heal(world.now_us);
        lose_all_proof(world, block)
    };
    runs(script, "unproven_copy", 4);
}

#[test]
fn a_leader_repairs_from_a_voter_that_has_not_heard_of_the_commit() {
    let script = |seed, trace| {
        let mut world = fixed_leader(3, seed, trace)?;
        let block = world.nodes[LEADER].image.end();
        world.append(0, Level::Quorum, true);
        world.step_until("a commit", |it| it.checker.committed_end() > block)?;
        world.crash(&[FIRST]);
        // The checkpoint records the commit.
        world.run_for(1_500_000)?;
        lose_all_proof(world, block)
    };
    runs(script, "unheard_commit", 4);
}

/// Of five voters, the first leader keeps blocks that were never committed, and a second node lags.
/// Their links are paused. An emptied node votes with an empty log, and then catches up. So by the
/// positions of these three, the stale log is the best.
#[test]
fn a_leader_takes_no_repair_from_a_voter_with_stale_blocks() {
    let script = |seed, trace| {
        let mut options = electing(seed, 5);
        (options.producers, options.large_append) = (0, Chance::NEVER);
        let mut world = super::doubts::idle(seed, options, trace)?;
        let (stale, lagging, fork) = (LEADER, FIRST, world.nodes[LEADER].image.end());
        world.cut_off(stale, true);
        world.write_alone(|it| it.nodes[stale].image.end() > fork + 2)?;
        world.crash(&[stale, lagging]);
        world.must_elect()?;
        world.commit_blocks(60)?;
        world.run_for(1_500_000)?;

        let leader = world.leader();
        let emptied = if leader == 4 { 3 } else { 4 };
        world.crash(&[2, 3, 4]);
        world.net.heal(world.now_us);
        world.blank_disk(emptied);
        let promise = world.nodes[leader].promise();
        world.start_all(&[leader, stale, lagging, emptied])?;
        world.step_until("a vote", |it| {
            let vote = it.nodes[stale].promise();
            vote > promise && vote.is_some_and(|(_, to)| to == Some(it.nodes[leader].id))
        })?;
        // A pause counts only once the election is won, and must come before the first blocks.
        for _ in 0..200 {
            for peer in [stale, lagging] {
                world.pause_link(leader, peer, true)?;
                world.pause_link(peer, leader, true)?;
            }
            world.run_for(20)?;
        }
        world.step_until("a catch-up", |it| it.nodes[emptied].image.end() > fork + 60)?;
        world.run_for(200_000)?;
        let last = world.nodes[stale].image.chained(fork + 2);
        assert!(last.is_some_and(|it| !world.nodes[leader].image.holds(it)));
        world.damage_block(leader, Damage::Vanished, fork, 0);
        world.deliver(leader, Event::Scrub { read: true })?;
        world.run_for(1_000_000)?;
        for peer in [stale, lagging] {
            world.pause_link(leader, peer, false)?;
            world.pause_link(peer, leader, false)?;
        }
        world.rests()
    };
    runs(script, "stale_witness", 4);
}

/// The crash comes before the checkpoint has recorded any block of that file.
#[test]
fn a_replica_heals_a_last_file_without_its_header_and_first_block() {
    let script = |seed, trace| {
        let mut world = fixed_leader(3, seed, trace)?;
        world.crash(&[FIRST]);
        let saved = world.nodes[LEADER].disk.content(FileName::Checkpoint);
        let saved = saved.expect("it is there").read(0, 2 * CHECKPOINT_COPY);
        world.write_alone(|it| {
            let base = it.newest_base(LEADER);
            base > 0 && it.nodes[LEADER].image.end() > base + 3
        })?;
        world.crash(&[LEADER]);
        let disk = &mut world.nodes[LEADER].disk;
        disk.overwrite(FileName::Checkpoint, 0, &saved);
        let base = world.newest_base(LEADER);
        world.damage_block(LEADER, Damage::Unreadable, base, 0);
        world.damage_at(LEADER, Damage::Flip, FileName::Segment(BlockNo(base)), 8);
        world.rests()
    };
    runs(script, "bare_blocks", 4);
}

/// The leader has larger files than the others, and holds a few blocks alone. It drops them with a
/// damaged block before them. It gets that block back, and the next one begins a new segment.
#[test]
fn a_sealed_segment_keeps_no_block_of_a_dropped_end() {
    let script = |seed, trace| {
        let mut options = electing(seed, 3);
        (options.producers, options.large_append) = (0, Chance::NEVER);
        let mut world = World::new(options, Rng::new(seed), trace);
        for (node, bytes) in [(FIRST, 48 << 10), (SECOND, 48 << 10), (LEADER, 2 << 20)] {
            world.options.segment_sizes = vec![bytes];
            world.start_node(node)?;
        }
        world.wait_for_leader()?;
        world.commit_blocks(12)?;
        world.cut_off(LEADER, true);
        let end = world.nodes[LEADER].image.end();
        world.write_alone(|it| it.nodes[LEADER].image.end() > end + 4)?;
        let (_, position) = world.nodes[LEADER].image.place_of(end).expect("it is held");
        // The checkpoint records those blocks, so they count as damaged and not as torn.
        world.run_for(1_500_000)?;
        world.crash(&[LEADER]);
        world.destroy_header(LEADER, end - 1);
        world.heal()?;
        world.step_until("new segment", |it| it.newest_base(LEADER) == end)?;
        let file = world.nodes[LEADER]
            .disk
            .content(FileName::Segment(BlockNo(0)));
        let rest = file.expect("it is there").read(position, DISK_ALIGNMENT);
        ensure(is_zero(&rest), Name::BytesDiffer, || {
            format!("the dropped block {end} still continues the sealed segment")
        })?;
        world.rests()
    };
    runs(script, "dropped_end", 4);
}
