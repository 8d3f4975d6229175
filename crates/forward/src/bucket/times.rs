//! Gives each record a time of its own within its entry.
//!
//! A record whose time is taken gets the next free microsecond. That depends only on the records
//! before it in the log, so every node and every replay arrives at the same time.
//!
//! A *run* is a range of times that are all taken. The search jumps over runs, so a million records
//! with one time cost no more than others. A run stays while the log has its newest record, so the
//! times of its trimmed records, which a target still has, are not given out again.

use super::index::{RecordPosition, Result, Run, Runs, Snapshot};
use crate::rules::ring::Operation;
use std::collections::BTreeMap;
use std::sync::Arc;

/// Entries whose latest time is kept in memory.
/// Beyond that all are forgotten, and are looked up in the index again.
const LATEST_MOST: usize = 100_000;

/// A record that needs a time.
#[derive(Clone, Copy)]
pub(super) struct Claim<'a> {
    pub(super) entry: &'a Arc<str>,
    /// The record's own time.
    pub(super) time: u64,
    pub(super) place: RecordPosition,
    /// Rows below this offset hold their times even against earlier records; see `upgrade.rs`.
    pub(super) old_end: u64,
}

impl Claim<'_> {
    /// Whether the row at this offset holds its time against the record. A replay after a crash may
    /// meet rows of later records, and the record's own.
    fn yields_to(&self, offset: u64) -> bool {
        offset != self.place.offset && offset < self.place.offset.max(self.old_end)
    }
}

/// What the indexer knows about times beyond the index.
#[derive(Default)]
pub(super) struct Times {
    /// The latest time of each entry: a later time is free and needs no look-up.
    latest: BTreeMap<Arc<str>, u64>,
    /// The offsets of the rows that are not committed yet, by entry and time.
    fresh: BTreeMap<(Arc<str>, u64), u64>,
    fresh_runs: Runs,
    /// Runs of committed rows. They are saved together with the offsets that were read, so a replay
    /// never meets a run that it has yet to make.
    unsaved_runs: Runs,
}

impl Times {
    /// The name as a shared text.
    pub(super) fn shared(&self, entry: &str) -> Arc<str> {
        let known = self.latest.get_key_value(entry);
        known.map_or_else(|| entry.into(), |(known, _)| known.clone())
    }

    /// Gives a record its own time, unless a record from offset `start` on has that time.
    pub(super) fn take_exact(
        &mut self,
        index: &Snapshot,
        claim: Claim<'_>,
        start: u64,
    ) -> Result<Option<u64>> {
        if !self.is_latest(index, claim)? {
            let holders = self.holders(index, claim.entry, claim.time)?;
            if holders.iter().any(|&it| it >= start && claim.yields_to(it)) {
                return Ok(None);
            }
        }
        Ok(Some(self.take(claim, claim.time)))
    }

    /// Gives a record the first free time from its own on. None if the times are used up.
    pub(super) fn take_next(&mut self, index: &Snapshot, claim: Claim<'_>) -> Result<Option<u64>> {
        let Claim { entry, place, .. } = claim;
        if self.is_latest(index, claim)?
            || (self.holders(index, entry, claim.time)?).contains(&place.offset)
        {
            return Ok(Some(self.take(claim, claim.time)));
        }
        let (mut first, mut time) = (claim.time, claim.time);
        loop {
            let last_taken = if let Some((from, run)) = self.run_at(index, entry, time)? {
                first = first.min(from);
                run.last
            } else if (self.holders(index, entry, time)?.iter()).any(|&it| claim.yields_to(it)) {
                time
            } else {
                break;
            };
            let Some(next) = last_taken.checked_add(1) else {
                return Ok(None);
            };
            time = next;
        }
        if time > claim.time {
            let run = Run { last: time, place };
            self.fresh_runs.insert((entry.clone(), first), run);
        }
        Ok(Some(self.take(claim, time)))
    }

    fn take(&mut self, claim: Claim<'_>, time: u64) -> u64 {
        let latest = self.latest.entry(claim.entry.clone()).or_default();
        *latest = time.max(*latest);
        let key = (claim.entry.clone(), time);
        self.fresh.insert(key, claim.place.offset);
        time
    }

    fn is_latest(&mut self, index: &Snapshot, claim: Claim<'_>) -> Result<bool> {
        if !self.latest.contains_key(claim.entry)
            && let Some((_, last)) = index.ends(claim.entry)?
        {
            self.latest.insert(claim.entry.clone(), last.time);
        }
        let latest = self.latest.get(claim.entry);
        Ok(latest.is_none_or(|latest| claim.time > *latest))
    }

    /// The offsets of the records that have this time.
    fn holders(&self, index: &Snapshot, entry: &Arc<str>, time: u64) -> Result<Vec<u64>> {
        let rows = index.rows(entry, time, time, usize::MAX)?;
        let rows = rows.iter().filter(|row| row.operation == Operation::Write);
        let fresh = self.fresh.get(&(entry.clone(), time)).copied();
        Ok(rows.map(|row| row.place.offset).chain(fresh).collect())
    }

    /// The run that began last at or before `time`, and its first time, if it reaches `time`.
    fn run_at(&self, index: &Snapshot, entry: &Arc<str>, time: u64) -> Result<Option<(u64, Run)>> {
        let in_memory = [&self.unsaved_runs, &self.fresh_runs].map(|runs| {
            let mut earlier = runs.range((entry.clone(), 0)..=(entry.clone(), time));
            earlier.next_back().map(|((_, first), run)| (*first, *run))
        });
        let saved = index.run_before(entry, time)?;
        let all = in_memory.into_iter().chain([saved]).flatten();
        let nearest = all.max_by_key(|(first, run)| (*first, run.last));
        Ok(nearest.filter(|(_, run)| run.last >= time))
    }

    /// Notes that the index has all rows now, and that a durable commit would count them as read.
    pub(super) fn committed(&mut self) {
        self.fresh.clear();
        let runs = std::mem::take(&mut self.fresh_runs);
        self.unsaved_runs.extend(runs);
        if self.latest.len() > LATEST_MOST {
            self.latest.clear();
        }
    }

    /// The runs for a durable commit. Use a new snapshot after it.
    pub(super) fn runs_to_save(&mut self) -> Runs {
        std::mem::take(&mut self.unsaved_runs)
    }
}

#[cfg(test)]
#[path = "times_tests.rs"]
mod tests;
