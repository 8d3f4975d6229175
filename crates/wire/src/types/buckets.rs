//! Counts of durations in fixed buckets: what a histogram on a metrics page is made of.
//!
//! Bucket bounds are powers of two in microseconds, from 64 us to 67 s. So one instruction finds
//! the bucket, and counts below a bound are exact. Memory use is constant, with no allocation.

/// Number of bounded buckets. One unbounded bucket follows them.
const BOUNDED: usize = 21;
/// Base-2 logarithm of the lowest bound in microseconds.
const LOWEST: u32 = 6;

/// Durations counted by size.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Buckets {
    counts: [u64; BOUNDED + 1],
    sum_us: u64,
}

impl Buckets {
    /// Counts one duration, microseconds.
    pub fn record(&mut self, value_us: u64) {
        let power = value_us.checked_ilog2().map_or(0, |power| power + 1);
        let index = (power.saturating_sub(LOWEST) as usize).min(BOUNDED);
        self.counts[index] += 1;
        self.sum_us = self.sum_us.saturating_add(value_us);
    }

    /// How many durations were counted.
    pub fn count(&self) -> u64 {
        self.counts.iter().sum()
    }

    /// The sum of all counted durations, microseconds.
    pub fn sum_us(&self) -> u64 {
        self.sum_us
    }

    /// Each bucket's exclusive upper bound in microseconds (`None` for the last) and its
    /// non-cumulative count.
    pub fn each(&self) -> impl Iterator<Item = (Option<u64>, u64)> + '_ {
        let bound = |index: usize| (index < BOUNDED).then(|| 1 << (LOWEST as usize + index));
        let counts = self.counts.iter().enumerate();
        counts.map(move |(index, count)| (bound(index), *count))
    }
}

#[cfg(test)]
mod tests {
    //! A duration falls into the one bucket whose bounds enclose it.

    use super::*;

    #[test]
    fn every_duration_lies_below_its_bound_and_not_below_the_one_before() {
        let mut values = vec![0, 1, 63, 64, 65, u64::MAX];
        values.extend((0..64).flat_map(|power| {
            let power = 1_u64 << power;
            [power - 1, power, power + 1]
        }));
        for value in values {
            let mut buckets = Buckets::default();
            buckets.record(value);
            assert_eq!((buckets.count(), buckets.sum_us()), (1, value));
            let mut before = 0;
            for (bound, count) in buckets.each() {
                let inside = value >= before && bound.is_none_or(|bound| value < bound);
                assert_eq!(count, u64::from(inside), "{value} in {before}..{bound:?}");
                before = bound.unwrap_or(before);
            }
            assert_eq!(before, 1 << 26, "the highest bound");
        }
    }
}
