//! Decides when a log saves its *hints*: the checkpoint's `scan_from` and `high_watermark`.
//!
//! Recovery knows from the hints which blocks existed. A newer block can vanish without a trace, so
//! the hints must not lag for long. No append waits for their save.

use crate::faults::{self, Fault};
use crate::wal::config::Config;
use millrace_wire::limits::{BUSY_CHECKPOINT_MS, BUSY_CHECKPOINT_WRITES, CORE_CHECKPOINTS_PER_S};
use millrace_wire::types::Time;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

/// Spaces the saves of the logs of one core, in the order in which they ask. Clones share it.
#[derive(Clone, Debug, Default)]
pub struct HintBudget {
    next_free_us: Arc<AtomicU64>,
}

impl HintBudget {
    /// Reserves the next free turn.
    fn reserve(&self, now: Time) -> Time {
        let turn = now.max(Time(self.next_free_us.load(Relaxed)));
        let next = turn.plus_us(1_000_000 / CORE_CHECKPOINTS_PER_S);
        self.next_free_us.store(next.0, Relaxed);
        turn
    }
}

/// The timer of one log.
#[derive(Debug, Default)]
pub(crate) struct HintTimer {
    lags_since: Option<Time>,
    /// Block writes since then. Those of a journal do not count, because it notices their loss.
    writes: u32,
    /// The turn that the log has reserved.
    turn: Option<Time>,
}

impl HintTimer {
    /// Starts or stops the timer. Call it after every event.
    pub(crate) fn watch(&mut self, now: Time, lags: bool) {
        if lags {
            self.lags_since.get_or_insert(now);
        } else {
            *self = HintTimer::default();
        }
    }

    pub(crate) fn on_written(&mut self) {
        self.writes = self.writes.saturating_add(1);
        if faults::active(Fault::LazyHints) {
            *self = HintTimer::default();
        }
    }

    pub(crate) fn due(&self, config: &Config) -> Option<Time> {
        let wait_us = if self.writes >= BUSY_CHECKPOINT_WRITES {
            BUSY_CHECKPOINT_MS * 1000
        } else {
            config.hint_interval_us
        };
        self.turn.or(Some(self.lags_since?.plus_us(wait_us)))
    }

    /// Whether to save the hints now. If so, the timer starts anew.
    pub(crate) fn fires(&mut self, now: Time, config: &Config) -> bool {
        if self.due(config).is_none_or(|due| due > now) {
            return false;
        }
        let reserve = || config.hint_budget.reserve(now);
        let is_its_turn = *self.turn.get_or_insert_with(reserve) <= now;
        if is_its_turn {
            *self = HintTimer::default();
        }
        is_its_turn
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::wal::rig::config;

    fn lagging(writes: u32) -> HintTimer {
        let mut timer = HintTimer::default();
        timer.watch(Time(0), true);
        (0..writes).for_each(|_| timer.on_written());
        timer
    }

    #[test]
    fn a_busy_log_saves_after_a_tenth_of_a_second_and_any_other_after_one() {
        assert_eq!(lagging(31).due(&config()), Some(Time(1_000_000)));
        assert_eq!(lagging(32).due(&config()), Some(Time(100_000)));
        assert_eq!(HintTimer::default().due(&config()), None);
    }

    #[test]
    fn a_thousand_busy_logs_of_a_core_save_a_hundred_times_a_second_in_turns() {
        let config = config();
        let mut logs: Vec<_> = (0..1000).map(|_| (lagging(32), 0)).collect();
        for now in (100..10_100).map(|ms| Time(ms * 1000)) {
            for (timer, saves) in &mut logs {
                *saves += u32::from(timer.fires(now, &config));
                timer.watch(now, true);
                timer.on_written();
            }
        }
        assert!(logs.iter().all(|(_, saves)| *saves == 1));
    }
}
