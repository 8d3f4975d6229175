//! Lengthens the timeouts of a node under pressure, so that a slow cluster keeps its leaders.
//!
//! | sign | what grows | until |
//! |---|---|---|
//! | the node stalls several times in a row | the wait for a leader, and the lease | stalls end |
//! | its elections or leases keep timing out early | the lease doubles each time | they last |
//!
//! One stall or loss changes nothing, so a healthy cluster fails over as fast as ever. No timeout
//! affects safety. All times here count in configured election timeouts.

use crate::faults::{Fault, active};
use millrace_wire::limits::TIMEOUT_GROWTH;
use millrace_wire::types::Time;

/// So many stalls in a row make a node starved.
const STALLS: u32 = 3;
/// A node is starved for this long after its last stall.
const STARVED_TIMEOUTS: u64 = 10;
/// Losses are forgotten after this long without one.
const STEADY_TIMEOUTS: u64 = 120;
/// A leadership that has outlasted so many leases did not fail because they were too short.
const LASTING_LEASES: u64 = 3;

#[derive(Debug, Default)]
pub struct Patience {
    configured_us: u64,
    /// Stalls in a row, the end of the last one, and its length.
    stalls: u32,
    stalled_at: Time,
    stall_us: u64,
    losses: u32,
    lost_at: Time,
}

impl Patience {
    pub fn new(configured_us: u64) -> Patience {
        Patience {
            configured_us,
            ..Patience::default()
        }
    }

    /// The node has not run for `lasted_us`, until now.
    pub fn stalled(&mut self, now: Time, lasted_us: u64) {
        // A round trip between two nodes that stall for less still fits into a lease.
        if 3 * lasted_us < self.configured_us || active(Fault::FixedTimeouts) {
            return;
        }
        let ran_us = now.since_us(self.stalled_at).saturating_sub(lasted_us);
        let is_in_a_row = 2 * ran_us < self.configured_us || self.starved_us(now).is_some();
        self.stalls = if is_in_a_row {
            STALLS.min(self.stalls + 1)
        } else {
            1
        };
        (self.stalled_at, self.stall_us) = (now, lasted_us);
    }

    /// A candidacy or leadership that `began` then has timed out.
    pub fn lost(&mut self, now: Time, began: Time) {
        let has_lasted = now.since_us(began) > LASTING_LEASES * self.lease_us(now);
        let losses = if has_lasted || active(Fault::FixedTimeouts) {
            0
        } else {
            self.recent_losses(now) + 1
        };
        (self.losses, self.lost_at) = (losses.min(TIMEOUT_GROWTH.ilog2() + 1), now);
    }

    fn recent_losses(&self, now: Time) -> u32 {
        let is_recent = now.since_us(self.lost_at) < STEADY_TIMEOUTS * self.configured_us;
        if is_recent { self.losses } else { 0 }
    }

    /// The length of the last stall, if the node is starved.
    pub fn starved_us(&self, now: Time) -> Option<u64> {
        let is_recent = now.since_us(self.stalled_at) < STARVED_TIMEOUTS * self.configured_us;
        (self.stalls == STALLS && is_recent).then_some(self.stall_us)
    }

    /// How long a follower waits for its leader, at least.
    pub fn timeout_us(&self, now: Time) -> u64 {
        self.configured_us * self.starved_us(now).map_or(1, |_| TIMEOUT_GROWTH)
    }

    /// How long a candidate or leader waits for a majority.
    pub fn lease_us(&self, now: Time) -> u64 {
        let doubled_us = self.configured_us << self.recent_losses(now).saturating_sub(1);
        doubled_us.max(self.timeout_us(now))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_stalls_in_a_row_lengthen_the_timeout() {
        for (every_us, stall_us, timeout_us) in [(72, 70, 800), (300, 70, 100), (22, 20, 100)] {
            let mut patience = Patience::new(100);
            for count in 1..=5 {
                patience.stalled(Time(count * every_us), stall_us);
            }
            assert_eq!(patience.timeout_us(Time(5 * every_us)), timeout_us);
            assert_eq!(patience.lease_us(Time(5 * every_us + 1_000)), 100);
        }
    }

    #[test]
    fn repeated_early_losses_double_the_lease_for_a_while() {
        let mut patience = Patience::new(100);
        let leases = [1, 2, 3, 4, 5].map(|count| {
            let now = Time(count * 1_000);
            patience.lost(now, Time(now.0 - 100));
            patience.lease_us(now)
        });
        assert_eq!(leases, [100, 200, 400, 800, 800]);
        assert_eq!(patience.timeout_us(Time(5_000)), 100);
        assert_eq!(patience.lease_us(Time(17_000)), 100);
        patience.lost(Time(9_000), Time(5_000));
        assert_eq!(
            patience.lease_us(Time(9_000)),
            100,
            "that leadership lasted"
        );
    }
}
