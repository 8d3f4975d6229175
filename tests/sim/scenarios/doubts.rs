//! Directed runs in which a crash meets damage: doubts, the wait for better logs, and hints.
//!
//! Most begin alike. The second follower is behind, the other two nodes hold committed blocks that
//! no checkpoint knows of, and all three crash. The world checks that no leader lacks a committed
//! block (`harm.rs`). Read `mod.rs` first.

use super::election::electing;
use super::{FIRST, LEADER, SECOND, Traced, world};
use crate::checks::verdict::{Checked, Name, Verdict, ensure};
use crate::parts::rng::Chance;
use crate::runs::report::{AFTERMATH, Report};
use crate::runs::{runs, runs_exactly, scaled};
use crate::set::node::node_id;
use crate::set::options::Options;
use crate::set::rot::Damage;
use crate::set::world::World;
use millrace::shard::Event;
use millrace::shard::status::Role;
use millrace::types::{BlockNo, Level};
use millrace::wal::op::FileName;

pub type Ran = Result<Report, Verdict>;

/// Long enough for several elections.
const ELECTIONS_US: u64 = 8_000_000;
/// A byte of a block's header, and one of its first batch.
const HEADER: u64 = 40;
const BODY: u64 = 140;

/// A set of three whose files do not roll.
pub fn options(seed: u64) -> Options {
    let mut options = electing(seed, 3);
    options.disk.segment_bytes = 2 << 20;
    (options.producers, options.large_append) = (0, Chance::NEVER);
    options
}

/// An idle set whose checkpoints know of every block.
pub fn idle(seed: u64, options: Options, trace: Traced) -> Result<World, Verdict> {
    let mut world = world(seed, options, trace)?;
    world.clients_active = false;
    world.wait_for_leader()?;
    world.run_for(1_500_000)?;
    Ok(world)
}

impl World {
    /// Commits so many blocks, one after the other. Returns the number of the first.
    pub fn commit_blocks(&mut self, blocks: u64) -> Result<u64, Verdict> {
        let first = self.checker.committed_end();
        self.hang_up(0)?;
        self.connect(0, self.leader());
        for end in first + 1..=first + blocks {
            self.append(0, Level::Quorum, true);
            self.step_until("a commit", |world| world.checker.committed_end() >= end)?;
        }
        // The other follower gets the last block too.
        self.run_for(2_000)?;
        Ok(first)
    }

    pub fn step_until(&mut self, what: &str, done: impl Fn(&World) -> bool) -> Checked {
        let until_us = self.now_us + ELECTIONS_US;
        while !done(self) {
            ensure(self.step(until_us)?, Name::Stuck, || format!("no {what}"))?;
        }
        Ok(())
    }

    fn hand_over_to(&mut self, node: usize) -> Checked {
        self.deliver(self.leader(), Event::Promote { to: node_id(node) })?;
        self.step_until("new leader", |world| world.leader() == node)?;
        self.run_for(5_000)
    }

    pub fn crash(&mut self, nodes: &[usize]) {
        nodes.iter().for_each(|node| self.crash_node(*node, false));
    }

    pub fn start_all(&mut self, nodes: &[usize]) -> Checked {
        nodes.iter().try_for_each(|node| self.start_node(*node))
    }

    /// Leaves a page of an unfinished write after a stopped node's last block.
    pub fn tear(&mut self, node: usize) {
        let at = &mut self.nodes[node];
        let last = at.image.end() - 1;
        let (base, position) = at.image.place_of(last).expect("it is held");
        let end = position + at.image.chained(last).expect("it is held").padded_len as u64;
        at.disk
            .overwrite(FileName::Segment(BlockNo(base)), end + 512, &[7; 512]);
    }

    /// Whether any node leads within the time for several elections.
    pub fn elects(&mut self) -> Result<bool, Verdict> {
        let until_us = self.now_us + ELECTIONS_US;
        while self.now_us < until_us {
            self.run_for(50_000)?;
            for node in 0..self.nodes.len() {
                if self.nodes[node].awake() && self.observe(node)?.role == Role::Leader {
                    return Ok(true);
                }
            }
        }
        Ok(false)
    }

    pub fn must_elect(&mut self) -> Checked {
        ensure(self.elects()?, Name::Stuck, || "no leader".to_owned())
    }

    /// The running nodes lack committed blocks, so they must wait for the others.
    pub fn waits_then_rests(mut self) -> Ran {
        let waited = self.elects().map_err(|verdict| Verdict {
            name: Name::AckedLost,
            ..verdict
        });
        ensure(!waited?, Name::AckedLost, || "a node leads".to_owned())?;
        self.rests()
    }

    pub fn rests(mut self) -> Ran {
        if self.options.electing {
            return self.give_back_and_rest();
        }
        self.come_to_rest()?;
        Ok(self.finish())
    }
}

/// The usual beginning. Returns the first block that the second follower lacks.
fn behind_then_crashed(world: &mut World, blocks: u64) -> Result<u64, Verdict> {
    world.crash(&[SECOND]);
    let first = world.commit_blocks(blocks)?;
    world.crash(&[LEADER, FIRST]);
    Ok(first)
}

/// The seed chooses the damaged node, the damage, and whether the set holds elections.
fn damaged_tail(seed: u64, trace: Traced) -> Ran {
    let mut options = options(seed);
    options.electing = (seed / 16).is_multiple_of(2);
    let mut world = idle(seed, options, trace)?;
    let victim = [FIRST, LEADER][seed as usize % 2];
    let blocks = [1, 6][seed as usize / 2 % 2];
    let first = behind_then_crashed(&mut world, blocks)?;
    let (damage, byte) = [
        (Damage::Flip, BODY),
        (Damage::Flip, HEADER),
        (Damage::Unreadable, 0),
        (Damage::Shortened, 0),
    ][seed as usize / 4 % 4];
    world.damage_block(victim, damage, first, byte);
    // The second start finds no trace of the erased blocks.
    world.start_node(victim)?;
    world.run_for(100_000)?;
    world.crash(&[victim]);
    world.start_all(&[victim, SECOND])?;
    ensure(!world.elects()?, Name::AckedLost, || {
        "a node leads".to_owned()
    })?;
    let absent = world.observe(victim)?.doubt.map(|doubt| doubt.absent);
    let names_it = absent == Some(vec![node_id(LEADER + FIRST - victim)]);
    ensure(names_it, Name::Stuck, || format!("it waits for {absent:?}"))?;
    world.rests()
}

#[test]
fn a_damaged_voter_waits_for_the_other_holder() {
    runs_exactly(damaged_tail, "damaged_tail", scaled(4, 32));
}

/// The newest file ends in the middle of a block, and of a page.
fn cut_within_a_page(seed: u64, trace: Traced) -> Ran {
    let mut options = options(seed);
    options.large_append = Chance::percent(100);
    let mut world = idle(seed, options, trace)?;
    let first = behind_then_crashed(&mut world, 2)?;
    world.damage_block(FIRST, Damage::Shortened, first, 4096 + BODY);
    world.start_all(&[LEADER, FIRST, SECOND])?;
    world.rests()
}

#[test]
fn a_file_that_ends_within_a_page_is_repaired() {
    runs_exactly(cut_within_a_page, "cut_within_a_page", 2);
}

/// What is left of the file is longer than a segment of the node's new setting.
fn cut_after_a_lower_setting(seed: u64, trace: Traced) -> Ran {
    let mut world = idle(seed, options(seed), trace)?;
    world.commit_blocks(20)?;
    let first = behind_then_crashed(&mut world, 2)?;
    world.damage_block(FIRST, Damage::Shortened, first, 0);
    world.options.segment_sizes = vec![64 << 10];
    world.start_all(&[FIRST, SECOND])?;
    world.waits_then_rests()
}

#[test]
fn a_short_file_is_doubted_after_the_segment_size_was_lowered() {
    runs(cut_after_a_lower_setting, "cut_after_a_lower_setting", 2);
}

/// The first block of an epoch is damaged. The node that is behind has it, but not the next one.
/// Then the damaged node crashes again, with a shorter torn tail.
fn damaged_start_of_an_epoch(seed: u64, trace: Traced) -> Ran {
    let mut world = idle(seed, options(seed), trace)?;
    world.hand_over_to(FIRST)?;
    let first = behind_then_crashed(&mut world, 1)?;
    world.damage_block(LEADER, Damage::Flip, first - 1, BODY);
    world.start_node(LEADER)?;
    world.run_for(100_000)?;
    world.crash(&[LEADER]);
    world.tear(LEADER);
    world.start_all(&[LEADER, SECOND])?;
    world.waits_then_rests()
}

#[test]
fn a_doubt_reaches_the_last_erased_block() {
    runs(damaged_start_of_an_epoch, "damaged_start_of_an_epoch", 4);
}

/// A damaged follower gets only one of its blocks back before the leader crashes.
fn half_caught_up(seed: u64, trace: Traced) -> Ran {
    let mut options = options(seed);
    (options.max_block_bytes, options.max_batch_bytes) = (4096, 4096 - 128);
    options.link.initial_credit_bytes = 4096;
    let mut world = idle(seed, options, trace)?;
    world.crash(&[SECOND]);
    let first = world.commit_blocks(6)?;
    world.crash(&[FIRST]);
    world.damage_block(FIRST, Damage::Flip, first, BODY);
    world.start_node(FIRST)?;
    world.step_until("erased tail", |it| it.nodes[FIRST].image.end() == first)?;
    world.step_until("first block", |it| it.nodes[FIRST].image.end() > first)?;
    world.crash(&[LEADER]);
    world.start_node(SECOND)?;
    world.waits_then_rests()
}

#[test]
fn a_doubt_lasts_until_the_replica_has_caught_up() {
    runs(half_caught_up, "half_caught_up", 4);
}

/// All tails are torn. With odd seeds, one disk is blank too.
fn all_torn(seed: u64, trace: Traced) -> Ran {
    let mut options = options(seed);
    options.electing = (seed / 2).is_multiple_of(2);
    let mut world = idle(seed, options, trace)?;
    world.commit_blocks(3)?;
    world.crash(&[LEADER, FIRST, SECOND]);
    (0..3).for_each(|node| world.tear(node));
    if seed % 2 == 1 {
        world.blank_disk([SECOND, LEADER][seed as usize / 4 % 2]);
        world.checker.leader_lost_history();
    }
    world.start_all(&[LEADER, FIRST, SECOND])?;
    world.must_elect()?;
    world.rests()
}

#[test]
fn torn_tails_need_no_operator_when_all_voters_answer() {
    runs_exactly(all_torn, "all_torn", scaled(2, 8));
}

/// The former leader has no doubt, so the torn follower's doubt does not count.
fn leader_is_witness(seed: u64, trace: Traced) -> Ran {
    let mut world = idle(seed, options(seed), trace)?;
    behind_then_crashed(&mut world, 3)?;
    world.tear(FIRST);
    world.start_all(&[LEADER, FIRST])?;
    world.must_elect()?;
    world.rests()
}

#[test]
fn the_former_leader_settles_the_doubts_of_its_epoch() {
    runs(leader_is_witness, "leader_is_witness", 4);
}

/// A candidate hears that a voter has no history. That voter then catches up and acknowledges a
/// block, which its leader loses.
fn voter_catches_up_meanwhile(seed: u64, trace: Traced) -> Ran {
    let mut options = options(seed);
    // The candidate does not ask again for a long time, and the leader's lease lasts.
    (
        options.link.election_timeout_us,
        options.link.rpc_timeout_us,
    ) = (8_000_000, 8_000_000);
    let mut world = idle(seed, options, trace)?;
    world.hand_over_to(FIRST)?;
    world.crash(&[SECOND]);
    world.blank_disk(SECOND);
    world.start_node(SECOND)?;
    let follows = |it: &World| it.nodes[SECOND].promise().is_some();
    world.step_until("promise", follows)?;
    world.slow_disk(SECOND, 20_000);
    world.crash(&[LEADER]);
    world.block_both(LEADER, FIRST, true);
    world.start_node(LEADER)?;
    world.step_until("catch-up", |it| it.nodes[SECOND].remembers())?;
    world.sound_disk(SECOND);
    let block = world.commit_blocks(1)?;
    world.crash(&[FIRST]);
    world.damage_block(FIRST, Damage::Flip, block, BODY);
    world.block_both(LEADER, FIRST, false);
    world.start_node(FIRST)?;
    world.run_for(20_000_000)?;
    world.rests()
}

#[test]
fn an_old_report_of_a_lost_history_does_not_count() {
    runs(voter_catches_up_meanwhile, "voter_catches_up_meanwhile", 4);
}

/// Both holders of a committed block are damaged, and a later header proves the commit.
fn both_holders_damaged(seed: u64, trace: Traced) -> Ran {
    let mut world = idle(seed, options(seed), trace)?;
    let first = behind_then_crashed(&mut world, 3)?;
    for node in [LEADER, FIRST] {
        world.damage_block(node, Damage::Flip, first, BODY);
    }
    world.start_all(&[LEADER, FIRST, SECOND])?;
    ensure(!world.elects()?, Name::AckedLost, || {
        "a node leads".to_owned()
    })?;
    // An operator accepts the loss.
    world.crash(&[LEADER, FIRST]);
    (
        world.nodes[LEADER].new_member,
        world.nodes[FIRST].new_member,
    ) = (true, true);
    world.start_all(&[LEADER, FIRST])?;
    let ended = world.elects().map_err(|verdict| verdict.name);
    ensure(ended == Err(Name::AckedLost), Name::Stuck, || {
        format!("after --new-member: {ended:?}")
    })?;
    Ok(world.finish())
}

#[test]
fn only_an_operator_drops_blocks_that_were_provably_committed() {
    runs(both_holders_damaged, "both_holders_damaged", 4);
}

/// One holder's last writes vanish. The other holder starts a little after the other two.
fn vanished_writes(seed: u64, trace: Traced) -> Ran {
    let mut world = idle(seed, options(seed), trace)?;
    let first = behind_then_crashed(&mut world, 6)?;
    let victim = [LEADER, FIRST][seed as usize % 2];
    world.damage_block(victim, Damage::Vanished, first, 0);
    world.start_all(&[victim, SECOND])?;
    world.run_for(100_000)?;
    world.start_node(LEADER + FIRST - victim)?;
    world.must_elect()?;
    world.rests()
}

#[test]
fn nodes_that_return_together_survive_a_loss_without_a_trace() {
    let sum = runs_exactly(vanished_writes, "vanished_writes", scaled(2, 8));
    assert!(sum.outcome.batches > 0 && sum.missing_among(&AFTERMATH) == AFTERMATH);
}

/// The same, but the other holder is late: the case that no node can decide.
fn late_holder(seed: u64, trace: Traced) -> Ran {
    let mut world = idle(seed, options(seed), trace)?;
    let first = behind_then_crashed(&mut world, 6)?;
    world.damage_block(LEADER, Damage::Vanished, first, 0);
    world.start_all(&[LEADER, SECOND])?;
    let ended = world.elects().map_err(|verdict| verdict.name);
    ensure(ended == Err(Name::Undecidable), Name::Stuck, || {
        format!("{ended:?}")
    })?;
    // The checkers know that the set is broken.
    world.nodes.iter_mut().for_each(|it| it.is_stranger = true);
    world.pump(LEADER)?;
    world.start_node(FIRST)?;
    world.run_for(ELECTIONS_US)?;
    let proven = world.checker.committed_block(first + 4).expect("it was");
    ensure(
        world.nodes[FIRST].image.holds(proven),
        Name::AckedLost,
        || "the late holder dropped blocks that its own headers call committed".to_owned(),
    )?;
    let links = world.observe(LEADER)?.links;
    let is_reported = links.iter().any(|link| link.diverged_at.is_some());
    ensure(is_reported, Name::Stuck, || format!("{links:?}"))?;
    Ok(world.finish())
}

#[test]
fn a_late_holder_keeps_its_committed_blocks_and_reports_them() {
    runs(late_holder, "late_holder", 4);
}

/// The writes of a busy log's last 200 ms vanish, and the other holder is late.
fn busy_log_loses_writes(seed: u64, trace: Traced) -> Ran {
    let mut world = idle(seed, options(seed), trace)?;
    world.crash(&[SECOND]);
    let (first, until_us) = (world.commit_blocks(1)?, world.now_us + 200_000);
    while world.now_us < until_us {
        world.commit_blocks(1)?;
    }
    world.crash(&[LEADER, FIRST]);
    world.damage_block(LEADER, Damage::Vanished, first, 0);
    world.start_all(&[LEADER, SECOND])?;
    world.waits_then_rests()
}

#[test]
fn a_busy_log_notices_that_writes_have_vanished() {
    runs(busy_log_loses_writes, "busy_log_loses_writes", 4);
}

/// All nodes lose power with many writes in flight, and again while they recover. Two return first.
/// With every fourth seed, the third returns with a blank disk.
fn deep_power_loss<const HAS_JOURNAL: bool>(seed: u64, trace: Traced) -> Ran {
    let mut options = electing(seed, 3);
    options.has_journal = HAS_JOURNAL;
    (options.write_depth, options.client_window) = (64, 32);
    (options.client_every_us, options.batch_timeout_us) = (200, 200);
    (options.disk.latency_us, options.disk.segment_bytes) = ((200, 5_000), 1 << 20);
    (options.value_bytes, options.scrub_bytes_per_s) = (2_000, 0);
    let mut world = world(seed, options, trace)?;
    world.wait_for_leader()?;
    let mut wait_us = world.rng.between(10_000, 30_000);
    for _ in 0..=seed % 3 {
        world.start_all(&[LEADER, FIRST, SECOND])?;
        world.run_for(wait_us)?;
        (0..3).for_each(|node| world.crash_node(node, true));
        wait_us = world.rng.between(1_000, 40_000);
    }
    // An idle client would still look for work five thousand times a second.
    (world.clients_active, world.options.client_every_us) = (false, 20_000);
    let absent = world.rng.index(3);
    world.start_all(&[(absent + 1) % 3, (absent + 2) % 3])?;
    let elects = world.elects()?;
    world
        .report
        .count("bare_majority_elects", u64::from(elects));
    world
        .report
        .count("bare_majority_waits", u64::from(!elects));
    if seed % 4 == 3 {
        world.blank_disk(absent);
        world.checker.leader_lost_history();
    }
    world.start_node(absent)?;
    world.must_elect()?;
    world.rests()
}

#[test]
fn power_losses_at_a_write_depth_of_64_need_no_operator() {
    let seeds = crate::runs::number("SEEDS").unwrap_or(scaled(4, 40));
    let sum = runs_exactly(deep_power_loss::<false>, "deep_power_loss", seeds);
    print!("{seeds} seeds\n{}", sum.table_of(&AFTERMATH));
    assert!(
        sum.missing_among(&["torn_write", "reordered_write"])
            .is_empty()
    );
}

#[test]
fn power_losses_with_journals_need_no_operator() {
    let seeds = crate::runs::number("SEEDS").unwrap_or(scaled(4, 40));
    let sum = runs_exactly(deep_power_loss::<true>, "journal_power_loss", seeds);
    print!("{seeds} seeds\n{}", sum.table_of(&AFTERMATH));
    assert!(sum.missing_among(&["journal"]).is_empty());
}
