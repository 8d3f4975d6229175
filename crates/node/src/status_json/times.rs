//! Where a node's time goes. Sums and counts only grow, so two readings give the time between.

use millrace_wire::types::Buckets;
use serde::{Deserialize, Serialize};

/// The time of one core's thread since its start.
#[derive(Clone, Copy, Debug, PartialEq, Deserialize, Serialize)]
#[non_exhaustive]
pub struct CoreTime {
    /// Time on a CPU.
    pub cpu_s: f64,
    /// Time in which it had work, and its CPU ran another thread; `None` if that is not known.
    pub cpu_wait_s: Option<f64>,
    /// Whether it uses CPU time also without work (`cores.spin_us`).
    pub spins: bool,
}

/// The stages of one append at its leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize, Serialize)]
#[non_exhaustive]
pub struct SlowAppend {
    /// The number of its log.
    pub shard: u16,
    /// The node's wall clock at the commit, microseconds since 1970.
    pub committed_at_us: u64,
    /// From its arrival until its block was sealed.
    pub seal_us: u64,
    /// From then until the block was on the leader's disk.
    pub write_us: u64,
    /// From then until it was committed.
    pub followers_us: u64,
}

impl SlowAppend {
    /// From its arrival to its commit.
    pub fn total_us(&self) -> u64 {
        self.seal_us + self.write_us + self.followers_us
    }
}

/// Durations, counted by size.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
#[non_exhaustive]
pub struct Durations {
    /// The sum of all durations.
    pub sum_us: u64,
    /// The first count is of durations below 64 microseconds, and each next bound is twice as high.
    /// Zeros at the end are left out.
    pub counts: Vec<u64>,
}

impl Durations {
    /// `None` if nothing was counted.
    pub fn of(buckets: &Buckets) -> Option<Durations> {
        let mut counts = Vec::from_iter(buckets.each().map(|(_, count)| count));
        counts.truncate(counts.iter().rposition(|count| *count > 0)? + 1);
        let sum_us = buckets.sum_us();
        Some(Durations { sum_us, counts })
    }

    /// Those that were counted after `earlier`. All, if the count has begun anew since.
    pub fn since(&self, earlier: &Durations) -> Durations {
        let mut later = self.clone();
        if earlier.counts.len() > self.counts.len() || earlier.sum_us > self.sum_us {
            return later;
        }
        later.sum_us -= earlier.sum_us;
        for (count, before) in later.counts.iter_mut().zip(&earlier.counts) {
            match count.checked_sub(*before) {
                Some(grown) => *count = grown,
                None => return self.clone(),
            }
        }
        later
    }

    /// Counts those of `other` too.
    pub fn add(&mut self, other: &Durations) {
        self.sum_us += other.sum_us;
        self.counts
            .resize(self.counts.len().max(other.counts.len()), 0);
        self.counts
            .iter_mut()
            .zip(&other.counts)
            .for_each(|(own, more)| *own += more);
    }

    /// How many durations were counted.
    pub fn count(&self) -> u64 {
        self.counts.iter().sum()
    }

    /// The mean in microseconds; `None` if nothing was counted.
    pub fn mean_us(&self) -> Option<u64> {
        self.sum_us.checked_div(self.count())
    }

    /// The least and the greatest value that a percentile can have, in microseconds; `None` if
    /// nothing was counted.
    pub fn percentile_us(&self, percent: u64) -> Option<(u64, u64)> {
        let wanted = (self.count() * percent).div_ceil(100).max(1);
        let (mut seen, mut least) = (0, 0);
        for ((bound, _), count) in Buckets::default().each().zip(&self.counts) {
            let bound = bound.unwrap_or(u64::MAX);
            seen += count;
            if seen >= wanted {
                return Some((least, bound - 1));
            }
            least = bound;
        }
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn durations(values_us: &[u64]) -> Durations {
        let mut buckets = Buckets::default();
        values_us.iter().for_each(|value| buckets.record(*value));
        Durations::of(&buckets).unwrap_or_default()
    }

    #[test]
    fn two_readings_give_the_durations_between_them() {
        let earlier = durations(&[60_000_000]);
        let between = durations(&[60_000_000, 100, 3_000]).since(&earlier);
        assert_eq!((between.count(), between.mean_us()), (2, Some(1_550)));
        assert_eq!(between.percentile_us(50), Some((64, 127)));
        assert_eq!(between.percentile_us(99), Some((2_048, 4_095)));
        assert_eq!(earlier.since(&earlier).percentile_us(50), None);
    }

    #[test]
    fn a_count_that_began_anew_is_taken_whole() {
        let later = durations(&[200, 5_000]);
        assert_eq!(later.since(&durations(&[60_000_000])), later);
        assert_eq!(later.since(&durations(&[10])), later);
    }
}
