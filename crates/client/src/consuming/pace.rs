//! How many records one call of `receive` returns, so that a slow handler stays responsive.

use millrace_wire::types::Time;

/// The limit doubles after a full list that took less than this, and falls after twice as long.
const QUICK_US: u64 = 2_000_000;

/// More than a batch's header. Each record may have a batch of its own.
const BATCH_BYTES: u64 = 256;

/// See the module.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Pace {
    /// The limit is 2 to this power.
    pub doublings: u32,
    /// When the application got the list that it handles now, and its length.
    pub list: Option<(Time, u64)>,
    /// The last list's records had on average less than 2 to this power of bytes. 0 if not known.
    pub size_doublings: u32,
}

impl Pace {
    pub const DOUBLINGS_MOST: u32 = 24;

    pub fn limit(&self) -> u64 {
        1 << self.doublings
    }

    /// The application gets a list.
    pub fn give(&mut self, now: Time, records: u64, bytes: u64) {
        self.list = Some((now, records));
        self.size_doublings = (bytes / records.max(1)).max(1).ilog2() + 1;
    }

    /// About what a node must send for a list of so many records, with the batches' own bytes.
    pub fn bytes_for(&self, records: u64) -> Option<u32> {
        let each = (1_u64 << self.size_doublings) + BATCH_BYTES;
        let bytes = u32::try_from(records.saturating_mul(each)).ok();
        bytes.filter(|_| self.size_doublings > 0)
    }

    /// The application asks again.
    pub fn adapt(&mut self, now: Time) {
        let Some((given_at, records)) = self.list.take() else {
            return;
        };
        let took_us = now.since_us(given_at);
        if took_us < QUICK_US && records >= self.limit() {
            self.doublings = Pace::DOUBLINGS_MOST.min(self.doublings + 1);
        } else if took_us > 2 * QUICK_US {
            let fit = records.saturating_mul(2 * QUICK_US) / took_us;
            self.doublings = fit.max(1).ilog2().min(self.doublings.saturating_sub(1));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn limits(pace: &mut Pace, us_each: u64, calls: usize) -> Vec<u64> {
        let call = |_| {
            pace.list = Some((Time(0), pace.limit()));
            pace.adapt(Time(pace.limit() * us_each));
            pace.limit()
        };
        (0..calls).map(call).collect()
    }

    #[test]
    fn a_list_takes_two_to_four_seconds() {
        let mut pace = Pace::default();
        assert_eq!(limits(&mut pace, 100_000, 7), [2, 4, 8, 16, 32, 32, 32]);
        assert_eq!(limits(&mut pace, 1_500_000, 2), [2, 2]);
        assert_eq!(limits(&mut pace, 60_000_000, 2), [1, 1]);
    }
}
