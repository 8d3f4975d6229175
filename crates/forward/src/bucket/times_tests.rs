//! The times of records depend on the log alone: not on commits, crashes or retention.

use super::*;
use crate::bucket::index::{Changes, Index, Row};
use proptest::prelude::*;
use std::collections::BTreeSet;

/// The part of an indexer that gives out times, on a real index.
struct Rig {
    index: Index,
    times: Times,
    changes: Changes,
    entry: Arc<str>,
    _folder: tempfile::TempDir,
}

impl Rig {
    fn new() -> Rig {
        let folder = tempfile::tempdir().unwrap();
        Rig {
            index: Index::open(&folder.path().join("index.redb")).unwrap(),
            times: Times::default(),
            changes: Changes::default(),
            entry: "a".into(),
            _folder: folder,
        }
    }

    fn take(&mut self, offset: usize, time: u64, old_end: usize, is_exact: bool) -> Option<u64> {
        let (index, offset) = (self.index.snapshot().unwrap(), offset as u64);
        let place = RecordPosition { shard: 0, offset };
        let claim = Claim {
            entry: &self.entry,
            time,
            place,
            old_end: old_end as u64,
        };
        let time = if is_exact {
            self.times.take_exact(&index, claim, 0).unwrap()?
        } else {
            self.times.take_next(&index, claim).unwrap()?
        };
        let row = Row {
            time,
            place,
            operation: Operation::Write,
        };
        self.changes.rows.push((self.entry.clone(), row));
        Some(time)
    }

    fn commit(&mut self, saves_runs: bool) {
        self.times.committed();
        if saves_runs {
            self.changes.runs = self.times.runs_to_save();
        }
        let changes = std::mem::take(&mut self.changes);
        self.index.commit(&changes, false).unwrap();
    }
}

/// The rule itself. The first record of each time below `old_end` keeps that time.
fn expected(log: &[u64], old_end: usize) -> Vec<u64> {
    let mut taken = BTreeSet::new();
    let keeps = Vec::from_iter(log[..old_end].iter().map(|time| taken.insert(*time)));
    let time_of = |(offset, &time): (usize, &u64)| match keeps.get(offset) {
        Some(true) => time,
        _ => (time..u64::MAX).find(|time| taken.insert(*time)).unwrap(),
    };
    log.iter().enumerate().map(time_of).collect()
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(48))]

    #[test]
    fn commits_and_replays_change_no_time(
        steps in prop::collection::vec((0..40_u64, 0..12), 1..50),
        old_end in 0..25_usize,
    ) {
        let (log, mut events): (Vec<u64>, Vec<i32>) = steps.into_iter().unzip();
        let old_end = old_end.min(log.len());
        let (expected, mut rig) = (expected(&log, old_end), Rig::new());
        for (offset, time) in log[..old_end].iter().enumerate() {
            rig.take(offset, *time, 0, true);
        }
        let (mut offset, mut saved) = (0, 0);
        while offset < log.len() {
            prop_assert_eq!(rig.take(offset, log[offset], old_end, false), Some(expected[offset]));
            offset += 1;
            match events.pop() {
                Some(0) => rig.commit(false),
                Some(1) => {
                    rig.commit(true);
                    saved = offset;
                }
                // A crash that keeps rows beyond the saved offset.
                Some(2) => {
                    rig.commit(false);
                    (rig.times, offset) = (Times::default(), saved);
                }
                _ => {}
            }
        }
    }
}

#[test]
fn the_times_of_trimmed_records_stay_taken_while_their_run_goes_on() {
    let mut rig = Rig::new();
    for offset in 0..10 {
        rig.take(offset, 0, 0, false);
    }
    let rows = rig.changes.rows.clone();
    rig.commit(true);
    rig.changes.trimmed = rows[..8].to_vec();
    rig.changes.runs_from.insert(0, 8);
    rig.commit(true);
    rig.times = Times::default();
    assert_eq!(rig.take(10, 0, 0, false), Some(10));
    rig.commit(true);
    rig.changes.runs_from.insert(0, 11);
    rig.commit(true);
    let left = rig.index.snapshot().unwrap().run_before("a", u64::MAX);
    assert!(left.unwrap().is_none());
}

#[test]
fn no_time_follows_the_last_one() {
    let mut rig = Rig::new();
    let times = [0, 1, 2].map(|offset| rig.take(offset, u64::MAX - 1, 0, false));
    assert_eq!(times, [Some(u64::MAX - 1), Some(u64::MAX), None]);
}
