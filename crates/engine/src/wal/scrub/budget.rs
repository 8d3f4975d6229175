//! The scrub's read rate as one budget for all logs of a node.
//!
//! Before each read, a log rests until the budget has paid for that read and for all earlier reads
//! of any log. So the logs that scrub now take turns, and a single log gets the whole rate.

use millrace_wire::types::Time;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

/// Spaces the scrub's reads. Clones share the budget, and their logs must use the same clock.
#[derive(Clone, Debug, Default)]
pub struct ScrubBudget {
    paid_at_us: Arc<AtomicU64>,
    needed_bytes_per_s: Arc<AtomicU64>,
}

impl ScrubBudget {
    /// Raises the configured rate as far as is needed to read `stored_bytes` in half an interval.
    pub fn fit(&self, stored_bytes: u64, interval_s: u64) {
        self.needed_bytes_per_s
            .store(2 * stored_bytes / interval_s, Relaxed);
    }

    pub(crate) fn needed_rate(&self) -> u64 {
        self.needed_bytes_per_s.load(Relaxed)
    }

    /// Charges a read that takes `cost_us` at the node's rate. Returns when the read may start.
    pub(crate) fn charge(&self, now: Time, cost_us: u64) -> Time {
        // Time in which no log scrubbed earns nothing.
        self.paid_at_us.fetch_max(now.0, Relaxed);
        Time(self.paid_at_us.fetch_add(cost_us, Relaxed)).plus_us(cost_us)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn any_number_of_logs_share_the_whole_rate_evenly() {
        for count in [1, 4, 16] {
            let budget = ScrubBudget::default();
            // When each log may read again, and how often it has read.
            let mut logs = vec![(Time(0), 0); count];
            for now in (5_000..=6_600).map(Time) {
                for (ready_at, reads) in logs.iter_mut().filter(|log| log.0 <= now) {
                    *ready_at = budget.charge(now, 10);
                    *reads += 1;
                }
            }
            assert!(logs.iter().all(|log| log.1 == 1 + 160 / count), "{logs:?}");
        }
    }
}
