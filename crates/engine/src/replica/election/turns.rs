//! Limits how many elections the logs of one core hold at a time.
//!
//! An election opens connections and waits for several writes. If a thousand began at once, as
//! after the death of a node, all would time out and begin again. So a log takes a *turn* before it
//! starts an election or hands over. A turn ends after a few election timeouts at the latest, or
//! logs that cannot win would block the others. Turns only delay; safety does not depend on them.

use crate::replica::LogView;
use millrace_wire::limits::ELECTIONS_AT_ONCE;
use millrace_wire::types::Time;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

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
pub struct ElectionTurns {
    for_quiet: usize,
    taken: Arc<AtomicUsize>,
    taken_blind: Arc<AtomicUsize>,
}

impl Default for ElectionTurns {
    fn default() -> ElectionTurns {
        ElectionTurns::new(ELECTIONS_AT_ONCE)
    }
}

impl ElectionTurns {
    /// With so many turns for quiet logs.
    pub fn new(for_quiet: usize) -> ElectionTurns {
        ElectionTurns {
            for_quiet,
            taken: Arc::default(),
            taken_blind: Arc::default(),
        }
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
    fn quiet_logs_leave_turns_for_urgent_ones() {
        let turns = ElectionTurns::new(2);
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
