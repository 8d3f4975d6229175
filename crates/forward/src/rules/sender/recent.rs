//! What the target has acknowledged lately, and may still forget.
//!
//! A ReductStore keeps the records of up to a minute in a journal. If it is killed in the middle of
//! a journal entry, its next start drops that whole journal. So after an outage the sender asks how
//! long the target has been running. If it has restarted, the sender checks that it still lists the
//! recent records. Missing records are queued again. So are all recent label updates, because
//! repeating one costs no more than checking it.
//!
//! These requests take turns with the others. Their failures pause no other request.

use super::queue::Pause;
use super::{Action, Kind, Reply, Request, SECOND};
use std::collections::{BTreeMap, BTreeSet, VecDeque};

/// How long a record is recent: twice the time after which a ReductStore saves its journal.
const RECENT: u64 = 120 * SECOND;
/// The most records that are remembered, and the most that wait for their check.
const REMEMBERED_MOST: usize = 100_000;
/// The records of one check.
const CHECKED_MOST: usize = 1_000;

/// The records of one request that the target has acknowledged or listed.
#[derive(Debug)]
struct Receipt {
    at: u64,
    request: Request,
}

#[derive(Debug, Default)]
pub(super) struct Recent {
    /// Oldest first.
    receipts: VecDeque<Receipt>,
    records: usize,
    is_away: bool,
    /// The target was away, and has not said since how long it has been running.
    was_away: bool,
    /// The times to check, by entry and number of `/resent` suffixes.
    unchecked: BTreeMap<(String, u32), BTreeSet<u64>>,
    /// The entry of the last check. Entries take turns, because one may fail every time.
    checked: (String, u32),
    pause: Pause,
}

impl Recent {
    /// Notes that the target has these records of a request.
    pub(super) fn arrived(&mut self, now: u64, request: &Request, times: Vec<u64>) {
        if times.is_empty() {
            return;
        }
        self.records += times.len();
        let entry = request.entry.clone();
        let request = Request {
            entry,
            times,
            ..*request
        };
        self.receipts.push_back(Receipt { at: now, request });
        self.forget_old(now);
    }

    /// Notes that the target was away for a request that began at `since`.
    pub(super) fn away(&mut self, since: u64) {
        self.forget_old(since);
        (self.is_away, self.was_away) = (true, !self.receipts.is_empty());
    }

    /// Notes that the target has answered.
    pub(super) fn back(&mut self) {
        self.is_away = false;
    }

    fn forget_old(&mut self, now: u64) {
        while let Some(oldest) = self.receipts.front()
            && (self.records > REMEMBERED_MOST || !self.was_away && oldest.at + RECENT < now)
        {
            self.records -= oldest.request.times.len();
            self.receipts.pop_front();
        }
    }

    /// The next request, if there is something to find out.
    pub(super) fn next(&self, now: u64) -> Option<Request> {
        let request = |kind, (entry, resent): &(String, u32), times| Request {
            kind,
            entry: entry.clone(),
            resent: *resent,
            times,
            bytes_most: 0,
        };
        if self.is_away || now < self.pause.until {
            return None;
        }
        if self.was_away {
            return Some(request(Kind::Uptime, &self.checked, Vec::new()));
        }
        let mut behind = self.unchecked.range(&self.checked..);
        let next = behind.find(|(entry, _)| **entry != self.checked);
        let (entry, times) = next.or(self.unchecked.first_key_value())?;
        let times = times.iter().take(CHECKED_MOST).copied();
        Some(request(Kind::Check, entry, times.collect()))
    }

    /// Applies the reply to [`Kind::Uptime`]. `factor` is for the pause after a failure.
    pub(super) fn uptime(&mut self, now: u64, reply: &Reply, factor: u64) -> Vec<Action> {
        let Reply::Uptime(seconds) = reply else {
            self.pause.fail(now, factor);
            return Vec::new();
        };
        self.pause.clear();
        self.was_away = false;
        let uptime = seconds.saturating_mul(SECOND);
        let mut waiting: usize = self.unchecked.values().map(BTreeSet::len).sum();
        let mut updates = BTreeMap::<String, BTreeSet<u64>>::new();
        let newest_first = self.receipts.iter_mut().rev();
        for Receipt { request, .. } in newest_first.filter(|it| now - it.at >= uptime) {
            let entry = request.entry.clone();
            if request.kind == Kind::Update {
                updates.entry(entry).or_default().extend(&request.times);
                self.records -= std::mem::take(&mut request.times).len();
            } else if waiting < REMEMBERED_MOST {
                let times = self.unchecked.entry((entry, request.resent)).or_default();
                waiting += request.times.iter().filter(|it| times.insert(**it)).count();
            }
        }
        self.receipts.retain(|it| !it.request.times.is_empty());
        let requeue = |(entry, times)| Action::Requeue {
            entry,
            times: Vec::from_iter(times),
            update: true,
        };
        updates.into_iter().map(requeue).collect()
    }

    /// Applies the reply to [`Kind::Check`]. Returns the times of the missing records.
    pub(super) fn check(
        &mut self,
        now: u64,
        request: &Request,
        reply: &Reply,
        factor: u64,
    ) -> Vec<u64> {
        self.checked = (request.entry.clone(), request.resent);
        let listing = reply.listing(&request.times);
        self.pause.clear_unless(listing.is_none(), now, factor);
        let Some((covered, [listed, _])) = listing else {
            return Vec::new();
        };
        let unchecked = self.unchecked.entry(self.checked.clone()).or_default();
        for time in covered {
            unchecked.remove(time);
        }
        if unchecked.is_empty() {
            self.unchecked.remove(&self.checked);
        }
        let missing = covered.iter().filter(|time| !listed.contains(time));
        let missing = Vec::from_iter(missing.copied());
        if !missing.is_empty() {
            self.strike_out(request, &missing);
        }
        missing
    }

    /// Takes missing records off their receipts, so that they are queued only once.
    fn strike_out(&mut self, check: &Request, missing: &[u64]) {
        self.receipts.retain_mut(|Receipt { request, .. }| {
            if (&request.entry, request.resent) == (&check.entry, check.resent) {
                self.records -= request.times.len();
                request
                    .times
                    .retain(|it| missing.binary_search(it).is_err());
                self.records += request.times.len();
            }
            !request.times.is_empty()
        });
    }
}

#[cfg(test)]
#[path = "recent_tests.rs"]
mod tests;
