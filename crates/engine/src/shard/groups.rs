//! Remembers, as the leader of a log, when it last heard each worker of each group.
//!
//! Nothing here is written, so idle workers cost no disk. A new leader counts every lease from its
//! election. Leases decide only when a take succeeds. Who may commit is in the cursor's entry
//! (`cursors.rs`), so no clock can give a shard two holders.

use crate::faults::{self, Fault};
use crate::link::Refused;
use millrace_wire::body::ClaimOk;
use millrace_wire::code::Code;
use millrace_wire::cursors::{Entry, Name};
use millrace_wire::limits::{ATTEND_MS, WORKER_LEASE_MS, WORKERS};
use millrace_wire::types::Time;
use std::collections::BTreeMap;

/// The workers that the leader of one epoch has heard.
#[derive(Debug, Default)]
pub(super) struct Groups {
    elected_at: Time,
    /// By group and worker.
    heard: BTreeMap<(Name, u64), Time>,
    /// When the holder of each cursor was last heard.
    renewed: BTreeMap<Name, Time>,
    /// When the silent workers were last dropped.
    swept_at: Time,
}

fn is_recent(at: Time, now: Time) -> bool {
    now.since_us(at) < WORKER_LEASE_MS * 1000
}

impl Groups {
    pub fn new(elected_at: Time) -> Groups {
        Groups {
            elected_at,
            ..Groups::default()
        }
    }

    fn sweep(&mut self, now: Time) {
        if now.since_us(self.swept_at) >= ATTEND_MS * 1000 {
            self.swept_at = now;
            self.heard.retain(|_, at| is_recent(*at, now));
            self.renewed.retain(|_, at| is_recent(*at, now));
        }
    }

    /// Notes that a worker lives.
    pub fn hear(&mut self, now: Time, name: Name, worker: u64) -> Result<(), Refused> {
        self.sweep(now);
        if self.heard.len() >= WORKERS && !self.heard.contains_key(&(name, worker)) {
            return Err((Code::TooManyWorkers, [0; 2]));
        }
        self.heard.insert((name, worker), now);
        Ok(())
    }

    pub fn forget(&mut self, name: Name, worker: u64) {
        self.heard.remove(&(name, worker));
    }

    /// Starts the lease of a cursor's holder anew.
    pub fn renew(&mut self, now: Time, name: Name) {
        self.sweep(now);
        self.renewed.insert(name, now);
    }

    /// Whether a cursor has a holder whose lease still runs.
    pub fn is_leased(&self, now: Time, entry: &Entry) -> bool {
        let since = *self.renewed.get(&entry.name).unwrap_or(&self.elected_at);
        entry.holder != 0 && is_recent(since, now) && !faults::active(Fault::TakeIgnoresLease)
    }

    /// The answer for a worker.
    pub fn standing(&self, now: Time, name: Name, worker: u64, holds: bool) -> ClaimOk {
        let group = self.heard.range((name, 0)..=(name, u64::MAX));
        let live = group.filter(|(_, at)| is_recent(**at, now));
        ClaimOk {
            workers: live.clone().count() as u16,
            rank: live.filter(|((_, other), _)| *other < worker).count() as u16,
            holds,
        }
    }

    /// The number of live workers in each group.
    pub fn sizes(&self, now: Time) -> BTreeMap<Name, u32> {
        let mut sizes = BTreeMap::new();
        for ((name, _), _) in self.heard.iter().filter(|(_, at)| is_recent(**at, now)) {
            *sizes.entry(*name).or_default() += 1;
        }
        sizes
    }
}
