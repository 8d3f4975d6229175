//! A histogram of replication lag: constant memory, relative error below 1/16.
//!
//! Values are microseconds. Each power of two has 16 equal buckets, and values below 32 are exact.

use millrace_wire::types::Buckets;

const PER_POWER: u64 = 16;
const POWERS: usize = 61;

/// Counts of values by size.
#[derive(Clone, Debug)]
pub struct Histogram {
    /// For each power of two: the sum of its counts, and the counts.
    counts: Vec<(u64, [u32; PER_POWER as usize])>,
    buckets: Buckets,
}

impl Default for Histogram {
    fn default() -> Histogram {
        Histogram {
            counts: vec![Default::default(); POWERS],
            buckets: Buckets::default(),
        }
    }
}

impl Histogram {
    /// Counts one value.
    pub fn record(&mut self, value_us: u64) {
        let (index, each) = (bucket(value_us), PER_POWER as usize);
        let (sum, counts) = &mut self.counts[index / each];
        *sum += 1;
        counts[index % each] = counts[index % each].saturating_add(1);
        self.buckets.record(value_us);
    }

    /// The same counts in the few buckets of a metrics page.
    pub fn buckets(&self) -> Buckets {
        self.buckets
    }

    /// The value below or at which `percent` of all values lie, rounded up to its bucket's upper
    /// end; 0 if nothing was counted.
    pub fn percentile(&self, percent: u64) -> u64 {
        let wanted = (self.buckets.count() * percent).div_ceil(100);
        if wanted == 0 {
            return 0;
        }
        let mut seen = 0;
        for (power, (sum, counts)) in self.counts.iter().enumerate() {
            if seen + sum >= wanted {
                let within = counts.iter().position(|count| {
                    seen += u64::from(*count);
                    seen >= wanted
                });
                return upper_end(power * counts.len() + within.unwrap_or(counts.len() - 1));
            }
            seen += sum;
        }
        0
    }
}

fn bucket(value: u64) -> usize {
    if value < 2 * PER_POWER {
        return value as usize;
    }
    let shift = value.ilog2() - PER_POWER.ilog2();
    (u64::from(shift) * PER_POWER + (value >> shift)) as usize
}

fn upper_end(index: usize) -> u64 {
    let index = index as u64;
    if index < 2 * PER_POWER {
        return index;
    }
    let shift = index / PER_POWER - 1;
    let top = index - shift * PER_POWER;
    (((u128::from(top) + 1) << shift) - 1).min(u128::from(u64::MAX)) as u64
}

#[cfg(test)]
mod tests {
    //! Percentiles against a sorted list.

    use super::Histogram;

    #[test]
    fn percentiles_are_within_a_sixteenth() {
        let mut histogram = Histogram::default();
        let mut values: Vec<u64> = (0..5000u64).map(|i| i * i * 37 % 1_000_003).collect();
        values.iter().for_each(|value| histogram.record(*value));
        values.sort_unstable();
        for percent in [1, 50, 95, 99, 100] {
            let exact = values[(values.len() * percent).div_ceil(100) - 1];
            let found = histogram.percentile(percent as u64);
            assert!(found >= exact, "{percent}: {found} < {exact}");
            assert!(found <= exact + exact / 16, "{percent}: {found} > {exact}");
        }
    }

    #[test]
    fn extremes_have_buckets() {
        let mut histogram = Histogram::default();
        assert_eq!(histogram.percentile(50), 0);
        histogram.record(u64::MAX);
        histogram.record(0);
        assert_eq!(histogram.percentile(50), 0);
        assert_eq!(histogram.percentile(99), u64::MAX);
    }
}
