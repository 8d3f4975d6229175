//! What an application does with a record: how long that takes, and whether it fails.

use super::account::Account;
use crate::parts::rng::{Chance, Rng};
use millrace::types::{Offset, ShardId};
use std::collections::BTreeSet;

pub type Record = (ShardId, Offset);

/// How long the recipes wait after a failure.
pub const RETRY_US: u64 = 1_000_000;
/// Handlers that run side by side.
const AT_ONCE: usize = 50;

pub struct Handler {
    /// Its time for each record.
    pub work_us: u64,
    /// Its time between two calls, also after one without records.
    pub sleep_us: u64,
    /// So many records fail at their first try.
    pub fails_once_percent: u32,
    tried: BTreeSet<Record>,
    /// When each of the running handlers ends, and its account's branch.
    running: BTreeSet<(u64, Record, u32)>,
}

impl Handler {
    pub fn new(work_us: u64) -> Handler {
        Handler {
            work_us,
            sleep_us: 0,
            fails_once_percent: 0,
            tried: BTreeSet::new(),
            running: BTreeSet::new(),
        }
    }

    pub fn fails(&mut self, rng: &mut Rng, account: &Account, record: Record) -> bool {
        account.always_fail.contains(&record)
            || self.fails_once_percent > 0
                && self.tried.insert(record)
                && rng.happens(Chance::percent(self.fails_once_percent))
    }

    /// Starts a handler for each record. They end in any order.
    pub fn start(&mut self, rng: &mut Rng, account: &Account, now_us: u64, records: &[Record]) {
        for record in records {
            // A pause also gives back the records whose handlers still run.
            if self.running.iter().any(|it| it.1 == *record) {
                continue;
            }
            let usual_us = rng.between(1, 2 * self.work_us);
            let time_us = account.take_long_us.get(record).unwrap_or(&usual_us);
            self.running
                .insert((now_us + time_us, *record, account.branch));
        }
    }

    pub fn next_end_us(&self) -> Option<u64> {
        self.running.first().map(|it| it.0)
    }

    pub fn last_end_us(&self) -> Option<u64> {
        self.running.last().map(|it| it.0)
    }

    /// A handler that has ended: its record, and the branch in which that was read.
    pub fn pop_ended(&mut self, now_us: u64) -> Option<(Record, u32)> {
        self.next_end_us().filter(|at| *at <= now_us)?;
        self.running
            .pop_first()
            .map(|(_, record, branch)| (record, branch))
    }

    pub fn has_room(&self) -> bool {
        self.running.len() < AT_ONCE
    }
}
