//! Tests of retention by age over restarts with right and wrong clocks, and of the summary.

use super::Retention;
use crate::wal::rig::{Disk, Random, Rig, config, value};
use crate::wal::{Config, Output};
use millrace_wire::checkpoint::History;
use millrace_wire::summary::Summary;
use millrace_wire::types::{BlockNo, Offset, Time};

const HOUR: u64 = 3_600_000_000;
const DAY: u64 = 24 * HOUR;
const WEEK: u64 = 7 * DAY;
const MONTH: i64 = 30 * DAY as i64;
/// Blocks per segment.
const BLOCKS: u64 = 3;

/// A single node that keeps records for a week. It fails the test if it trims one early.
struct Node {
    rig: Rig,
    summary: Option<Summary>,
    /// The true time, and the error of the node's clock.
    now_us: u64,
    error_us: i64,
    /// The true append time of each block.
    appended: Vec<u64>,
}

impl Node {
    fn new(error_us: i64) -> Node {
        let retention = Retention {
            age_us: Some(WEEK),
            ..Retention::default()
        };
        let config = Config {
            retention,
            ..config()
        };
        let (disk, now_us) = (Disk::new(config.segment_bytes), 1_000 * DAY);
        let mut rig = Rig::start_at(config, disk, Time(now_us.strict_add_signed(error_us)));
        rig.run();
        rig.log.create(History::Whole);
        rig.run();
        Node {
            rig,
            summary: None,
            now_us,
            error_us,
            appended: Vec::new(),
        }
    }

    fn clock(&self) -> Time {
        Time(self.now_us.strict_add_signed(self.error_us))
    }

    /// Runs for some hours, and appends one block in each.
    fn run(&mut self, hours: u64) {
        for _ in 0..hours {
            self.now_us += HOUR;
            self.rig.now = self.clock();
            self.appended.push(self.now_us);
            let block = value(self.appended.len(), 15_000);
            self.rig.append_at(&block, self.now_us).expect("room");
            self.rig.run();
            self.retain();
        }
    }

    fn retain(&mut self) {
        let (now, log) = (self.clock(), &mut self.rig.log);
        log.note_committed(log.log_end());
        if let Some(to) = log.retention_point(now, None, None) {
            let age_us = self.now_us - self.appended[to.0 as usize - 1];
            assert!(age_us >= WEEK, "trimmed after {} hours", age_us / HOUR);
            assert!((WEEK..=age_us).contains(&log.expired_us(now, to).expect("by age")));
            log.trim(to);
        }
        self.summary = log.poll_summary(now, false).or(self.summary.take());
        self.rig.run();
    }

    /// Crashes, stays down for some hours, and starts with this error of the clock.
    fn restart(&mut self, hours: u64, error_us: i64) {
        (self.now_us, self.error_us) = (self.now_us + hours * HOUR, error_us);
        let disk = core::mem::take(&mut self.rig.disk);
        self.rig = Rig::start_at(self.rig.config.clone(), disk, self.clock());
        if let Some(summary) = self.summary.clone() {
            self.rig.log.set_summary(summary);
        }
        self.rig.run();
        self.retain();
    }

    /// By how many hours the oldest block has outlived the week.
    fn hours_late(&self) -> u64 {
        let oldest = self.appended[self.rig.log.log_start().block.0 as usize];
        (self.now_us - oldest).saturating_sub(WEEK) / HOUR
    }

    /// The offset of the first record at or after a time, and the bytes that the search read.
    fn find(&mut self, time_us: u64) -> (Option<Offset>, u64) {
        let rig = &mut self.rig;
        (rig.read_bytes, rig.outputs) = (0, Vec::new());
        rig.log.find(5, time_us, rig.log.log_end());
        rig.run();
        let [Output::Found { result, .. }] = rig.outputs[..] else {
            panic!("{:?}", rig.outputs);
        };
        (result.expect("sound"), rig.read_bytes as u64)
    }
}

/// After a start that was ahead, the ticks stand still for a month. Ages must not.
#[test]
fn daily_restarts_trim_at_a_week_whatever_the_clock_said_once() {
    for error_us in [MONTH, -MONTH] {
        for wrong_days in [0..1, 3..4, 2..5] {
            let error_on = |day| i64::from(wrong_days.contains(&day)) * error_us;
            let mut node = Node::new(error_on(0));
            for day in 1..=12 {
                node.run(24);
                node.restart(0, error_on(day));
                assert!(node.hours_late() <= BLOCKS, "{error_us} on {wrong_days:?}");
            }
        }
    }
}

#[test]
fn stops_count_except_for_the_two_longest() {
    let mut node = Node::new(0);
    for _ in 0..20 {
        node.run(BLOCKS);
        node.restart(24 - BLOCKS, 0);
        assert!(node.hours_late() <= 3 * 24, "{}", node.hours_late());
    }
    assert!(node.rig.log.log_start().block >= BlockNo(10 * BLOCKS));
}

/// Without a summary, as after an upgrade or a restore, old segments still go. A jump among the
/// ticks does not count as age.
#[test]
fn a_log_without_a_summary_is_aged_by_its_ticks_without_their_jumps() {
    for error_us in [0, MONTH, -MONTH] {
        for last_error_us in [0, MONTH, -MONTH] {
            let mut node = Node::new(error_us.min(0));
            node.run(48);
            node.restart(0, error_us.max(0));
            node.run(6);
            node.restart(0, 0);
            node.run(48);
            node.summary = None;
            node.restart(0, last_error_us);
            assert_eq!(node.rig.log.log_start().block, BlockNo(0));
            node.run(4 * 24);
            if (error_us, last_error_us) == (0, 0) {
                assert!(node.hours_late() <= 3 * BLOCKS, "{}", node.hours_late());
            }
            node.run(3 * 24 + BLOCKS);
            assert!(node.hours_late() <= BLOCKS);
        }
    }
}

#[test]
fn no_mix_of_stops_wrong_clocks_and_stale_summaries_trims_early() {
    for seed in 0..6 {
        let mut random = Random(seed);
        let errors = [0, 0, MONTH, -MONTH];
        let mut node = Node::new(errors[random.below(4)]);
        for _ in 0..25 {
            let older = node.summary.clone();
            node.run(random.below(20) as u64);
            if older.is_some() && random.below(4) == 0 {
                node.summary = older;
            }
            node.restart([0, 1, 30, 100][random.below(4)], errors[random.below(4)]);
        }
        node.run(7 * 24 + BLOCKS);
        assert!(node.hours_late() <= BLOCKS, "seed {seed}");
    }
}

#[test]
fn the_first_search_by_time_after_a_start_reads_one_segment() {
    let mut node = Node::new(0);
    node.run(30 * BLOCKS);
    node.rig.stop();
    node.restart(0, 0);
    let (found, bytes) = node.find(node.appended[80]);
    assert_eq!(found, Some(Offset(80)));
    assert!(bytes <= config().segment_bytes, "{bytes}");

    // Without a summary one search reads them all, and the next summary keeps what it learned.
    node.summary = None;
    node.restart(0, 0);
    assert!(node.find(node.appended[80]).1 > 10 * config().segment_bytes);
    node.summary = node.rig.log.poll_summary(node.clock(), true);
    node.restart(0, 0);
    assert_eq!(node.find(node.appended[80]), (found, bytes));
}

#[test]
fn the_summary_of_other_blocks_is_ignored() {
    let (mut old, mut node) = (Node::new(0), Node::new(0));
    old.run(6 * 24);
    node.now_us = old.now_us;
    node.run(2 * 24);
    node.rig.stop();
    node.summary = old.summary;
    node.restart(0, 0);
    assert_eq!(node.find(node.appended[4]).0, Some(Offset(4)));
    node.run(2 * 24);
    assert_eq!(node.rig.log.log_start().block, BlockNo(0));
}

/// A follower's lag is the time since the tick that `rest_from` reports.
#[test]
fn ticks_that_are_ahead_hide_no_lag() {
    let mut node = Node::new(MONTH);
    node.run(2);
    node.restart(0, 0);
    let started = node.clock();
    node.run(2);
    let tick = |block| node.rig.log.rest_from(BlockNo(block)).expect("held").1.0;
    assert_eq!([1, 2].map(tick), [started.0, started.0 + HOUR]);
    assert!(node.rig.log.last_tick().0 > started.0 + 29 * DAY);
}

#[test]
fn a_node_that_restarts_daily_scrubs() {
    let config = Config {
        repairs: true,
        ..config()
    };
    let mut rig = Rig::created(config);
    rig.log.on_time(rig.now.plus_us(2 * HOUR), &mut rig.pool);
    assert!(rig.log.scrubs()[0].is_some());
}
