//! Limits the elections and the heartbeats of one core's logs.
//!
//! An election opens connections and waits for several writes. If a thousand began at once, as
//! after the death of a node, all would time out and begin again. So a log takes a *turn* before it
//! starts an election or hands over. A turn ends after a few election timeouts at the latest, or
//! logs that cannot win would block the others. Turns only delay; safety does not depend on them.
//!
//! Thousands of logs that wake together would send more heartbeats than a core can handle. Their
//! leases would end, and the elections would keep them awake. So heartbeats take turns too, and the
//! core's pulses stand in for one that must wait (`link/pulses.rs`).

use crate::replica::LogView;
use millrace_wire::limits::{ELECTIONS_AT_ONCE, HEARTBEATS_PER_S};
use millrace_wire::types::Time;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering::Relaxed};

/// Why a log wants a turn.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Claim {
    /// No client is known to wait for the log.
    Quiet,
    /// The same, and its preferred leader is there. A log of this node's own goes first.
    Foreign,
    /// Clients probably wait. Half of all turns are kept for such logs.
    Urgent,
    /// A quiet log's leader stops, so it cannot ask again.
    Leaving,
    /// A quiet log's node has no contact with a majority. These turns are counted apart and last
    /// until the log gets another: its candidates would all dial at once when the others return.
    Blind,
}

impl Claim {
    pub fn of(log: &dyn LogView, now: Time) -> Claim {
        match log.is_awaited(now) {
            true => Claim::Urgent,
            false => Claim::Quiet,
        }
    }
}

/// The turns of one core. Clones share them.
#[derive(Clone, Debug)]
pub struct CoreTurns {
    for_quiet: usize,
    taken: Arc<AtomicUsize>,
    taken_blind: Arc<AtomicUsize>,
    heartbeats_apart_us: u64,
    /// The first time that no heartbeat has booked.
    free_at: Arc<AtomicU64>,
}

impl Default for CoreTurns {
    fn default() -> CoreTurns {
        CoreTurns::new(ELECTIONS_AT_ONCE, 1_000_000 / HEARTBEATS_PER_S)
    }
}

impl CoreTurns {
    /// With so many elections of quiet logs at a time, and so much time for each heartbeat.
    pub fn new(for_quiet: usize, heartbeats_apart_us: u64) -> CoreTurns {
        CoreTurns {
            for_quiet,
            taken: Arc::default(),
            taken_blind: Arc::default(),
            heartbeats_apart_us,
            free_at: Arc::default(),
        }
    }

    /// Books the time of a heartbeat: `first`, or whole periods later, but never after `last`.
    pub(crate) fn book_heartbeat(&self, first: Time, last: Time, period_us: u64) -> Time {
        let free_at = Time(self.free_at.load(Relaxed)).max(first);
        if free_at >= last {
            return last;
        }
        let taken = free_at.plus_us(self.heartbeats_apart_us);
        self.free_at.store(taken.0, Relaxed);
        Time(free_at.0 - free_at.since_us(first) % period_us)
    }

    /// Takes a turn as another log's election would, until the result is dropped.
    #[doc(hidden)]
    pub fn occupy(&self) -> impl Sized + use<> {
        self.take(Claim::Urgent, Time(u64::MAX))
    }

    /// A turn that lasts `until` then, if one is free.
    pub(crate) fn take(&self, claim: Claim, until: Time) -> Option<Turn> {
        let (taken, most, until) = match claim {
            Claim::Quiet => (&self.taken, self.for_quiet, Some(until)),
            Claim::Foreign => (&self.taken, self.for_quiet.div_ceil(8), Some(until)),
            Claim::Urgent => (&self.taken, 2 * self.for_quiet, Some(until)),
            Claim::Leaving => (&self.taken, 8 * self.for_quiet, Some(until)),
            Claim::Blind => (&self.taken_blind, self.for_quiet, None),
        };
        (taken.load(Relaxed) < most).then(|| {
            taken.fetch_add(1, Relaxed);
            let taken = taken.clone();
            Turn { taken, until }
        })
    }
}

/// One log's turn. Dropping it frees it.
#[derive(Debug)]
pub(crate) struct Turn {
    taken: Arc<AtomicUsize>,
    until: Option<Time>,
}

impl Turn {
    pub(crate) fn is_blind(&self) -> bool {
        self.until.is_none()
    }

    pub(crate) fn is_over(&self, now: Time) -> bool {
        self.until.is_some_and(|until| until <= now)
    }
}

impl Drop for Turn {
    fn drop(&mut self) {
        self.taken.fetch_sub(1, Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn heartbeats_fill_one_period_after_the_other() {
        let turns = CoreTurns::new(2, 50);
        let book = |first| turns.book_heartbeat(Time(first), Time(first + 250), 100).0;
        assert_eq!([100; 7].map(book), [100, 100, 200, 200, 300, 350, 350]);
        assert_eq!([300, 300, 900].map(book), [300, 400, 900]);
    }

    #[test]
    fn quiet_logs_leave_turns_for_urgent_ones() {
        let turns = CoreTurns::new(2, 0);
        let take_all = |claim| Vec::from_iter(std::iter::from_fn(|| turns.take(claim, Time(9))));
        let (blind, quiet) = (take_all(Claim::Blind), take_all(Claim::Quiet));
        let urgent = take_all(Claim::Urgent);
        assert_eq!([blind.len(), quiet.len(), urgent.len()], [2, 2, 2]);
        assert!(quiet[0].is_over(Time(9)) && !blind[0].is_over(Time(9)));
        drop(quiet);
        assert!(take_all(Claim::Quiet).is_empty());
        drop(urgent);
        assert_eq!(take_all(Claim::Quiet).len(), 2);
    }
}
