//! Which of many logs have work, and when the others will.
//!
//! A core or a producer visits only the logs that got an event or whose timer is due, so an idle
//! log costs nothing. A log is named by its index.

use super::Time;
use std::collections::{BTreeSet, VecDeque};

/// Logs in the order in which they were added, each at most once.
#[derive(Debug, Default)]
pub struct Turns {
    order: VecDeque<usize>,
    is_queued: Vec<bool>,
}

impl Turns {
    /// Adds a log, unless it waits already.
    pub fn push(&mut self, log: usize) {
        if self.is_queued.len() <= log {
            self.is_queued.resize(log + 1, false);
        }
        if !std::mem::replace(&mut self.is_queued[log], true) {
            self.order.push_back(log);
        }
    }

    /// The log whose turn it is.
    pub fn first(&self) -> Option<usize> {
        self.order.front().copied()
    }

    /// Removes the log whose turn it is.
    pub fn pop(&mut self) -> Option<usize> {
        let log = self.order.pop_front()?;
        self.is_queued[log] = false;
        Some(log)
    }

    /// The number of logs that wait.
    pub fn count(&self) -> usize {
        self.order.len()
    }
}

/// At most one timer for each log.
#[derive(Debug, Default)]
pub struct Timers {
    order: BTreeSet<(Time, usize)>,
    due: Vec<Option<Time>>,
}

impl Timers {
    /// Makes a log's timer fire at `at` or earlier. A busy log postpones its deadline with every
    /// event, and one early look costs less than moving the timer each time. Returns whether the
    /// earliest timer has moved.
    pub fn set(&mut self, log: usize, at: Time) -> bool {
        if self.due.len() <= log {
            self.due.resize(log + 1, None);
        }
        if self.due[log].is_some_and(|due| due <= at) {
            return false;
        }
        let is_earliest = self.earliest().is_none_or(|earliest| at < earliest);
        if let Some(due) = self.due[log].replace(at) {
            self.order.remove(&(due, log));
        }
        self.order.insert((at, log));
        is_earliest
    }

    /// Removes a log's timer.
    pub fn clear(&mut self, log: usize) {
        if let Some(due) = self.due.get_mut(log).and_then(Option::take) {
            self.order.remove(&(due, log));
        }
    }

    /// When the next timer is due.
    pub fn earliest(&self) -> Option<Time> {
        self.order.first().map(|(at, _)| *at)
    }

    /// Removes a timer that is due, and returns its log.
    pub fn pop(&mut self, now: Time) -> Option<usize> {
        self.earliest().filter(|at| *at <= now)?;
        let (_, log) = self.order.pop_first()?;
        self.due[log] = None;
        Some(log)
    }
}

#[cfg(test)]
mod tests {
    //! Turns and timers.

    use super::*;

    #[test]
    fn a_log_is_queued_once_and_in_turn() {
        let mut queue = Turns::default();
        [7, 2, 7].into_iter().for_each(|log| queue.push(log));
        assert_eq!((queue.count(), queue.pop()), (2, Some(7)));
        queue.push(7);
        assert_eq!(
            [queue.pop(), queue.pop(), queue.pop()],
            [Some(2), Some(7), None]
        );
    }

    #[test]
    fn a_timer_moves_only_to_an_earlier_time() {
        let mut timers = Timers::default();
        assert!(timers.set(0, Time(20)));
        assert!(!timers.set(1, Time(30)));
        assert!(!timers.set(0, Time(40)));
        assert!(timers.set(1, Time(10)));
        assert_eq!(timers.pop(Time(9)), None);
        assert_eq!(
            [(); 3].map(|()| timers.pop(Time(50))),
            [Some(1), Some(0), None]
        );
        assert!(timers.set(0, Time(60)));
    }
}
