//! Remembers, as the leader of a log, when it last heard each worker of each group.
//!
//! Nothing here is written, so idle workers cost no disk. A new leader counts every lease from its
//! election. Leases decide only when a take succeeds. Who may commit is in the cursor's entry
//! (`cursors.rs`), so no clock can give a shard two holders. Each claim may ask for a longer lease.
//!
//! A shard is *dropped* if its lease ran out, or if its holder released it without a commit while
//! records waited. It then goes to the worker that has asked longest. So workers that fail and
//! restart cannot keep it among themselves.

use super::Refusal;
use crate::faults::{self, Fault};
use millrace_wire::body::{ClaimOk, Cursor};
use millrace_wire::code::Code;
use millrace_wire::cursors::{Entry, Name};
use millrace_wire::limits::{
    ATTEND_MS, WORKER_ASKING_MS, WORKER_LEASE_MOST_S, WORKER_LEASE_MS, WORKERS,
};
use millrace_wire::types::{Offset, Time};
use std::collections::{BTreeMap, BTreeSet};

/// The workers that the leader of one epoch has heard.
#[derive(Debug, Default)]
pub(super) struct Groups {
    elected_at: Time,
    /// By group and worker.
    heard: BTreeMap<(Name, u64), Lease>,
    /// When the holder of each cursor was last heard.
    renewed: BTreeMap<Name, Lease>,
    /// When each refused worker first and last asked, by group and worker.
    asked: BTreeMap<(Name, u64), (Time, Time)>,
    /// Where each cursor stood when its holder took it.
    taken_at: BTreeMap<Name, Offset>,
    /// The cursors that were released where they were taken, while records waited.
    dropped: BTreeSet<Name>,
    /// When the silent workers were last dropped.
    swept_at: Time,
}

/// A worker's last sign of life, and for how long it counts.
#[derive(Clone, Copy, Debug)]
pub(super) struct Lease {
    since: Time,
    length_us: u64,
}

impl Lease {
    /// The lease that a claim asks for.
    pub fn of(now: Time, claim: &Cursor) -> Lease {
        let asked_s = claim.trim_after_s.unwrap_or(0).min(WORKER_LEASE_MOST_S);
        Lease {
            since: now,
            length_us: WORKER_LEASE_MS.max(u64::from(asked_s) * 1000) * 1000,
        }
    }

    fn runs(&self, now: Time) -> bool {
        now.since_us(self.since) < self.length_us
    }
}

fn still_asks(last: Time, now: Time) -> bool {
    now.since_us(last) < WORKER_ASKING_MS * 1000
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
            self.heard.retain(|_, lease| lease.runs(now));
            self.asked.retain(|_, (_, last)| still_asks(*last, now));
        }
    }

    /// Notes that a worker lives.
    pub fn hear(&mut self, lease: Lease, name: Name, worker: u64) -> Result<(), Refusal> {
        self.sweep(lease.since);
        if self.heard.len() >= WORKERS && !self.heard.contains_key(&(name, worker)) {
            return Err(Refusal::Plain(Code::TooManyWorkers));
        }
        self.heard.insert((name, worker), lease);
        Ok(())
    }

    pub fn forget(&mut self, name: Name, worker: u64) {
        self.heard.remove(&(name, worker));
        self.asked.remove(&(name, worker));
    }

    /// Starts the lease of a cursor's holder anew.
    pub fn renew(&mut self, lease: Lease, name: Name) {
        self.renewed.insert(name, lease);
    }

    /// Decides whether a worker may take a cursor that it does not hold. A refusal's first detail
    /// is 1 more than the holder's silence in microseconds, and the highest number if none was
    /// heard.
    pub fn admit_take(&mut self, lease: Lease, entry: &Entry, worker: u64) -> Result<(), Refusal> {
        let (now, name) = (lease.since, entry.name);
        self.sweep(now);
        if self.asked.len() < WORKERS || self.asked.contains_key(&(name, worker)) {
            self.asked.entry((name, worker)).or_insert((now, now)).1 = now;
        }
        if self.is_leased(lease, entry) {
            let silence = self
                .renewed
                .get(&name)
                .map_or(u64::MAX, |it| now.since_us(it.since) + 1);
            return Err(Refusal::Detailed(Code::CursorTaken, [silence, 0]));
        }
        let is_dropped = entry.holder != 0 || self.dropped.contains(&name);
        let askers = self.asked.range((name, 0)..=(name, u64::MAX));
        let askers = askers.filter(|(_, (_, last))| still_asks(*last, now));
        let longest = askers
            .min_by_key(|(_, (first, _))| *first)
            .map(|((_, it), _)| *it);
        if is_dropped
            && longest.is_some_and(|it| it != worker)
            && !faults::active(Fault::NewestAskerWins)
        {
            return Err(Refusal::Detailed(Code::CursorTaken, [u64::MAX, 0]));
        }
        Ok(())
    }

    pub fn taken(&mut self, lease: Lease, entry: &Entry, worker: u64) {
        self.renew(lease, entry.name);
        self.asked.remove(&(entry.name, worker));
        self.taken_at.insert(entry.name, entry.offset);
        self.dropped.remove(&entry.name);
    }

    pub fn released(&mut self, entry: &Entry, committed_end: Offset) {
        if self.taken_at.remove(&entry.name) == Some(entry.offset) && entry.offset < committed_end {
            self.dropped.insert(entry.name);
        }
    }

    pub fn deleted(&mut self, name: Name) {
        self.renewed.remove(&name);
        self.taken_at.remove(&name);
        self.dropped.remove(&name);
    }

    /// Whether a cursor has a holder whose lease still runs.
    fn is_leased(&self, of_asker: Lease, entry: &Entry) -> bool {
        // A holder that this leader has not heard most likely has the lease of its fellow workers.
        let assumed = Lease {
            since: self.elected_at,
            ..of_asker
        };
        let lease = self.renewed.get(&entry.name).unwrap_or(&assumed);
        entry.holder != 0 && lease.runs(of_asker.since) && !faults::active(Fault::TakeIgnoresLease)
    }

    /// The answer for a worker.
    pub fn standing(&self, now: Time, name: Name, worker: u64, holds: bool) -> ClaimOk {
        let group = self.heard.range((name, 0)..=(name, u64::MAX));
        let live = group.filter(|(_, lease)| lease.runs(now));
        ClaimOk {
            workers: live.clone().count() as u16,
            rank: live.filter(|((_, other), _)| *other < worker).count() as u16,
            holds,
        }
    }

    /// The number of live workers in each group.
    pub fn sizes(&self, now: Time) -> BTreeMap<Name, u32> {
        let mut sizes = BTreeMap::new();
        for ((name, _), _) in self.heard.iter().filter(|(_, lease)| lease.runs(now)) {
            *sizes.entry(*name).or_default() += 1;
        }
        sizes
    }
}
