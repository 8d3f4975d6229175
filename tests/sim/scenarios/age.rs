//! Directed runs of old sets: more leaders than any table holds, and settings that have changed.

use super::election::electing;
use super::{FIRST, LEADER, SECOND, Traced, world};
use crate::checks::verdict::{Checked, Name, Verdict, ensure};
use crate::parts::rng::Chance;
use crate::runs::report::Report;
use crate::runs::{runs, runs_exactly, scaled};
use crate::set::node::node_id;
use crate::set::options::Options;
use crate::set::world::World;
use millrace::shard::status::Role;
use millrace::shard::{Event, FileName};

impl World {
    fn sealed_bytes(&self, node: usize) -> u64 {
        let files = self.nodes[node].disk.files().into_iter();
        let segments = files.filter(|it| matches!(it.name, FileName::Segment(_)));
        segments.rev().skip(1).map(|it| it.len).sum()
    }

    fn make_leader(&mut self, node: usize) -> Checked {
        self.wait_for("a hand-over", |world| {
            let (leader, to) = (world.leader(), node_id(node));
            if leader != node {
                world.deliver(leader, Event::Promote { to })?;
            }
            Ok(world.observe(node)?.role == Role::Leader)
        })
    }
}

/// One follower and all readers sleep through 1,100 leader changes.
fn many_leaders(seed: u64, trace: Traced) -> Result<Report, Verdict> {
    let mut options = electing(seed, 3);
    options.scrub_interval_us = 3_600_000_000;
    let mut world = world(seed, options, trace)?;
    world.wait_for_leader()?;
    world.run_for(300_000)?;
    world.crash_node(SECOND, false);
    world.clients_active = false;
    for change in 0..1100 {
        world.make_leader([FIRST, LEADER][change % 2])?;
    }
    assert!(world.epoch_of(LEADER) > 1100);
    assert!(world.clients.iter().any(|it| it.copy.last_epoch() > 0));
    if seed % 2 == 1 {
        world.crash_node(LEADER, false);
    }
    world.give_back_and_rest()
}

#[test]
fn readers_and_followers_return_after_a_thousand_leaders() {
    runs(many_leaders, "many_leaders", 4);
}

/// A log uses less than half of its limit. Its leader then restarts with larger segments. The seed
/// decides whether blocks are small and packed, and whether the disk or the summary is lost.
fn larger_segments(seed: u64, trace: Traced) -> Result<Report, Verdict> {
    const LIMIT: u64 = 3 << 20;
    let [is_blank, is_thin, packs, forgets] = [1, 2, 4, 8].map(|bit| seed & bit == 0);
    let mut options = electing(seed, 3);
    options.retention.trim_bytes = Some(LIMIT);
    options.packs_from_us = packs.then_some(0);
    options.large_append = Chance::percent(if is_thin { 0 } else { 100 });
    let mut world = world(seed, options, trace)?;
    world.wait_for("a third of the limit", |world| {
        Ok(world.log_bytes() as u64 > LIMIT / 3)
    })?;
    world.clients_active = false;
    world.run_for(2_000_000)?;
    assert!((world.log_bytes() as u64) < LIMIT / 2);

    world.options.segment_sizes = vec![1 << 20];
    // The second start finds what the first has copied.
    for start in 0..2 {
        world.crash_node(LEADER, false);
        if is_blank && start == 0 {
            world.blank_disk(LEADER);
        }
        if forgets {
            world.nodes[LEADER].lose_summary();
        }
        world.wait_for_other(LEADER, 20_000_000)?;
        world.start_node(LEADER)?;
        world.run_for(2_000_000)?;
        world.make_leader(LEADER)?;
        world.run_for(3_000_000)?;
        let (new, old) = (world.observe(LEADER)?, world.observe(FIRST)?);
        ensure(new.log_start_offset.0 == 0, Name::TrimmedEarly, || {
            format!("the records below {} are gone", new.log_start_offset)
        })?;
        let [here, there] = [&new, &old].map(|it| it.size.record_bytes + it.size.bookkeeping_bytes);
        let least = if packs {
            there
        } else {
            world.log_bytes() as u64
        };
        ensure((least..=there).contains(&here), Name::TrimmedEarly, || {
            format!("the leader counts {here} bytes against the limit, and a follower {there}")
        })?;
        let has_grown = world.sealed_bytes(LEADER) > world.sealed_bytes(FIRST);
        assert!(!packs || !has_grown, "no file grows");
    }
    world.give_back_and_rest()
}

#[test]
fn larger_segments_on_one_node_remove_no_record() {
    runs_exactly(larger_segments, "larger_segments", scaled(16, 48));
}

/// The log has three epochs, and begins within the second.
fn trimmed_after_elections(seed: u64, trace: Traced) -> Result<World, Verdict> {
    let mut options = electing(seed, 3);
    options.retention.trim_bytes = Some(256 << 10);
    let mut world = world(seed, options, trace)?;
    world.wait_for_leader()?;
    world.make_leader(FIRST)?;
    world.run_for(1_000_000)?;
    world.clients_active = false;
    world.make_leader(LEADER)?;
    world.run_for(2_000_000)?;
    Ok(world)
}

impl World {
    /// Lets client 0 read on after the last trimmed batch, as if that were of this epoch. Returns
    /// whether the leader told it of a truncation.
    fn read_at_start(&mut self, epoch: u32) -> Result<bool, Verdict> {
        let trimmed = 0..self.nodes[LEADER].image.start();
        let blocks = trimmed.filter_map(|block| self.checker.committed_block(block));
        let last = blocks
            .flat_map(|it| &it.batches)
            .rfind(|it| it.record_count > 0);
        let mut last = last.expect("records were trimmed").clone();
        last.epoch = epoch;
        self.clients[0].copy.begin_at(last.base_offset);
        self.clients[0].copy.take_in(&[last]);
        let before = self.report.truncated_reads;
        self.connect_to_leaders()?;
        self.read_on(0);
        self.run_for(100_000)?;
        Ok(self.report.truncated_reads > before)
    }
}

fn reader_at_start(seed: u64, trace: Traced) -> Result<Report, Verdict> {
    let mut world = trimmed_after_elections(seed, trace)?;
    for _ in ["before a restart", "after one that has lost the summary"] {
        for epoch in 1..=3 {
            let is_told = world.read_at_start(epoch)?;
            ensure(is_told == (epoch != 2), Name::ReadWrong, || {
                format!("a reader of epoch {epoch} is told of a truncation: {is_told}")
            })?;
        }
        world.crash_node(LEADER, false);
        world.nodes[LEADER].lose_summary();
        world.start_node(LEADER)?;
        world.run_for(3_000_000)?;
    }
    world.give_back_and_rest()
}

#[test]
fn a_reader_at_the_log_start_is_told_of_a_truncation() {
    runs(reader_at_start, "reader_at_start", 4);
}

/// A few records go into a segment that never fills, with an age limit of 4 s.
fn quiet_log(seed: u64, trace: Traced) -> Result<Report, Verdict> {
    let mut options = electing(seed, 3);
    (options.disk.segment_bytes, options.pulses) = (4 << 20, seed % 2 == 1);
    options.retention.age_us = Some(4_000_000);
    options.shortest_segment_us = 1;
    let mut world = world(seed, options, trace)?;
    world.run_for(300_000)?;
    world.clients_active = false;
    world.run_for(4_000_000)?;
    assert_eq!(world.observe(LEADER)?.log_start_offset.0, 0);
    world.run_for(1_000_000)?;
    let emptied = world.observe(FIRST)?;
    assert!(emptied.committed_offset.0 > 0);
    assert_eq!(emptied.log_start_offset, emptied.committed_offset);
    world.run_for(10_000_000)?;
    assert_eq!(
        world.observe(FIRST)?.log_end,
        emptied.log_end,
        "an empty log writes nothing"
    );
    world.give_back_and_rest()
}

#[test]
fn an_age_limit_empties_a_quiet_log() {
    runs_exactly(quiet_log, "quiet_log", 2);
}

/// The same, but all nodes restart after the last record.
fn quiet_since_start(seed: u64, trace: Traced) -> Result<Report, Verdict> {
    let mut options = electing(seed, 3);
    (options.disk.segment_bytes, options.prepares_late) = (4 << 20, true);
    options.quiet_bytes = [0, u64::MAX][seed as usize % 2];
    options.retention.age_us = Some(4_000_000);
    options.shortest_segment_us = 1;
    let mut world = world(seed, options, trace)?;
    world.run_for(300_000)?;
    world.clients_active = false;
    world.run_for(200_000)?;
    world.crash_machines(0..3, false);
    world.start_machines(0..3)?;
    world.wait_for("the age limit", |world| {
        let status = world.observe(FIRST)?;
        Ok(status.log_start_offset.0 > 0 && status.log_start_offset == status.committed_offset)
    })?;
    world.give_back_and_rest()
}

#[test]
fn an_age_limit_empties_a_log_without_records_since_its_start() {
    runs_exactly(quiet_since_start, "quiet_since_start", 2);
}

/// Segments of twice the limit are followed by small ones.
fn smaller_segments(seed: u64, trace: Traced) -> Result<Report, Verdict> {
    const LIMIT: usize = 512 << 10;
    let mut options = Options::quiet(1);
    options.segment_sizes = vec![2 * LIMIT as u64];
    let mut world = world(seed, options, trace)?;
    world.wait_for("the limit", |world| Ok(world.log_bytes() > LIMIT))?;
    world.options.segment_sizes = vec![64 << 10];
    world.options.retention.trim_bytes = Some(LIMIT as u64);
    world.crash_node(LEADER, false);
    world.start_node(LEADER)?;
    world.wait_for("a trim", |world| Ok(world.nodes[LEADER].image.start() > 0))?;
    ensure(world.log_bytes() > LIMIT / 2, Name::TrimmedEarly, || {
        format!("{} bytes are left of {LIMIT}", world.log_bytes())
    })?;
    Ok(world.finish())
}

#[test]
fn a_segment_above_the_limit_does_not_empty_the_log() {
    runs(smaller_segments, "smaller_segments", 4);
}

/// A node without its summary trims by age while it still looks for the ends of its segments.
fn trim_during_search(seed: u64, trace: Traced) -> Result<Report, Verdict> {
    let mut options = Options::quiet(1);
    (options.disk.segment_bytes, options.large_append) = (64 << 10, Chance::percent(100));
    let mut world = world(seed, options, trace)?;
    world.run_for(2_000_000)?;
    world.options.retention.age_us = Some(100_000);
    world.crash_node(LEADER, false);
    world.nodes[LEADER].lose_summary();
    world.start_node(LEADER)?;
    world.wait_for("a trim", |world| Ok(world.nodes[LEADER].image.start() > 0))?;
    world.come_to_rest()?;
    Ok(world.finish())
}

#[test]
fn a_log_without_its_summary_is_trimmed_by_age() {
    runs_exactly(trim_during_search, "trim_during_search", 3);
}
