//! The default times of a producer's records.
//!
//! They follow the wall clock, also when it is set while the producer runs, but they never fall.
//! Key and time together identify a record, so no two keyed records get the same default.
//! If that takes the times a second ahead of the clock, they only stay unique and rising for each
//! key.

use millrace_wire::limits::{STAMP_LEAD_US, WALL_CLOCK_EVERY_US};
use millrace_wire::types::Time;

/// Keys share so many counters. Each gives a million times a second.
const KEY_GROUPS: usize = 256;

#[derive(Debug, Default)]
pub(crate) struct Stamps {
    /// The last reading of the wall clock, with the session's time at that moment.
    reading: Option<(u64, Time)>,
    /// The latest wall-clock time that a record was stamped at.
    latest_us: u64,
    /// The last default of a keyed record.
    last_keyed_us: u64,
    /// The same for each group of keys. Empty until the times have run ahead.
    last_by_key_us: Vec<u64>,
}

impl Stamps {
    /// Reads the wall clock, unless the last reading is fresh.
    pub(crate) fn follow(&mut self, now: Time, wall_clock_us: impl FnOnce() -> u64) {
        let is_stale = |(_, at)| now.since_us(at) >= WALL_CLOCK_EVERY_US;
        if self.reading.is_none_or(is_stale) {
            self.reading = Some((wall_clock_us(), now));
        }
    }

    /// The default time of the next record with this key.
    #[inline]
    pub(crate) fn next(&mut self, now: Time, key: &[u8]) -> u64 {
        let (wall_us, at) = self.reading.unwrap_or((now.0, now));
        self.latest_us = self.latest_us.max(wall_us + now.since_us(at));
        if key.is_empty() {
            return self.latest_us;
        }
        self.next_keyed(key)
    }

    fn next_keyed(&mut self, key: &[u8]) -> u64 {
        if self.last_keyed_us < self.latest_us + STAMP_LEAD_US {
            self.last_keyed_us = self.latest_us.max(self.last_keyed_us + 1);
        } else if self.last_by_key_us.is_empty() {
            self.last_by_key_us = vec![self.last_keyed_us; KEY_GROUPS];
        }
        if self.last_by_key_us.is_empty() {
            return self.last_keyed_us;
        }
        let last_us = &mut self.last_by_key_us[crc32fast::hash(key) as usize % KEY_GROUPS];
        *last_us = self.last_keyed_us.max(*last_us + 1);
        *last_us
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn five_million_keyed_records_a_second_stay_near_the_clock_and_rise_for_each_key() {
        let (mut stamps, mut last_us) = (Stamps::default(), [0; 100]);
        for number in 0..3_000_000_u64 {
            let (now, key) = (Time(7 + number / 5), (number % 100) as u8);
            let time_us = stamps.next(now, &[key]);
            assert!(time_us > std::mem::replace(&mut last_us[usize::from(key)], time_us));
            assert!((now.0..now.0 + 1_001_000).contains(&time_us));
        }
    }
}
