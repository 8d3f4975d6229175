//! How long a worker that lives in a token keeps its shards between two requests.
//!
//! The client may choose a lease. One that is too short would let the workers take the same records
//! from each other for ever. So the lease grows whenever the worker comes too late, and has lost a
//! shard or holds none. It shrinks again later, because a dead worker's shards wait that long.

use millrace_wire::faults::{self, Fault};
use millrace_wire::limits::{WORKER_LEASE_MOST_S, WORKER_LEASE_MS};
use millrace_wire::types::Time;

const SECOND_US: u64 = 1_000_000;
/// An outage also makes a worker late, so one loss raises the lease at most by this factor, or
/// to this many seconds.
const GROWTH_MOST: u64 = 4;
const FIRST_MOST_S: u64 = 160;
/// A grown lease ends after so many of its lengths in which the worker has not needed it.
const KEPT_FOR: u64 = 10;

/// See the module.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Lease {
    /// 0 unless it has grown.
    pub grown_s: u32,
    /// When it shrinks, in seconds since the Unix epoch.
    pub until_s: u64,
}

impl Lease {
    /// What to ask the logs for. None is their default.
    pub fn seconds(&self, chosen_s: Option<u32>) -> Option<u32> {
        let longest = chosen_s.max(Some(self.grown_s).filter(|it| *it > 0));
        longest.filter(|_| !faults::active(Fault::LeaseIsFixed))
    }

    /// The worker is back after so long.
    pub fn came_back(&mut self, now: Time, away_us: u64) {
        if away_us >= WORKER_LEASE_MS * 1000 / 2 && self.grown_s > 0 {
            self.keep(now);
        } else if now.0 / SECOND_US >= self.until_s {
            *self = Lease::default();
        }
    }

    /// The worker was away for so long, and has lost a shard or holds none.
    pub fn lost(&mut self, now: Time, away_us: u64, chosen_s: Option<u32>) {
        let had_s = self
            .seconds(chosen_s)
            .map_or(WORKER_LEASE_MS / 1000, u64::from);
        // The last renewal may be a second older than the answer.
        let away_s = away_us / SECOND_US + 2;
        if away_s >= had_s {
            let needed_s = (2 * away_s).min(FIRST_MOST_S.max(GROWTH_MOST * had_s));
            self.grown_s = needed_s.min(WORKER_LEASE_MOST_S.into()) as u32;
            self.keep(now);
        }
    }

    fn keep(&mut self, now: Time) {
        self.until_s = now.0 / SECOND_US + KEPT_FOR * u64::from(self.grown_s);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_lease_grows_step_by_step_and_shrinks_once_the_worker_is_quick() {
        let (mut lease, now) = (Lease::default(), Time(0));
        lease.lost(now, 3 * SECOND_US, None);
        assert_eq!(lease.seconds(None), None, "it was not late");
        let grown = [(); 4].map(|()| {
            lease.lost(now, 5_000 * SECOND_US, None);
            lease.grown_s
        });
        assert_eq!(grown, [160, 640, 2_560, 3_600]);
        let later = Time(KEPT_FOR * 3_600 * SECOND_US);
        lease.came_back(later, 60 * SECOND_US);
        lease.came_back(later, SECOND_US);
        assert_eq!(lease.seconds(Some(20)), Some(3_600));
        lease.came_back(Time(2 * later.0), SECOND_US);
        assert_eq!(lease.seconds(Some(20)), Some(20));
    }
}
