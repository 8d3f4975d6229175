//! The default times of a producer's records.
//!
//! They follow the wall clock, also when it is set while the producer runs, but they never fall.
//! Key and time together identify a record, so no two keyed records get the same default.
//! If that takes the times a second ahead of the clock, they only stay unique and rising for each
//! key.

use millrace_wire::limits::{STAMP_LEAD_US, WALL_CLOCK_EVERY_US};
use millrace_wire::types::{ShardId, Time};

/// Keys share at least so many counters. Each gives a million times a second.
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
    /// The number of groups is a multiple of this, so the keys of a group have one shard.
    shards: usize,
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
        let first_us = self.advance(1);
        let groups = self.last_by_key_us.len();
        if groups == 0 {
            return first_us;
        }
        let last_us = &mut self.last_by_key_us[crc32fast::hash(key) as usize % groups];
        *last_us = first_us.max(*last_us + 1);
        *last_us
    }

    /// Reserves `count` consecutive times for keys of one shard, and returns the first.
    pub(crate) fn reserve(&mut self, now: Time, shard: ShardId, count: u32) -> u64 {
        self.next(now, &[]);
        let least_us = self.advance(count.into());
        let first_us = self
            .groups_of(shard)
            .fold(least_us, |us, last| us.max(*last + 1));
        self.groups_of(shard)
            .for_each(|last| *last = first_us + u64::from(count) - 1);
        first_us
    }

    /// Whether a shard gets more than a million keys a second, so that ranges would leave the clock
    /// ever further behind.
    pub(crate) fn is_crowded(&mut self, shard: ShardId) -> bool {
        let most_us = self.latest_us + STAMP_LEAD_US + STAMP_LEAD_US / 10;
        self.groups_of(shard).any(|last| *last > most_us)
    }

    fn groups_of(&mut self, ShardId(shard): ShardId) -> impl Iterator<Item = &mut u64> {
        self.last_by_key_us
            .iter_mut()
            .skip(shard.into())
            .step_by(self.shards)
    }

    /// Takes times from the counter of all keys, and returns the first. If that counter is too far
    /// ahead, it stands still and the groups take over.
    fn advance(&mut self, count: u64) -> u64 {
        if self.last_keyed_us < self.latest_us + STAMP_LEAD_US {
            let first_us = self.latest_us.max(self.last_keyed_us + 1);
            self.last_keyed_us = first_us + count - 1;
            return first_us;
        }
        if self.last_by_key_us.is_empty() {
            self.last_by_key_us =
                vec![self.last_keyed_us; KEY_GROUPS.next_multiple_of(self.shards)];
        }
        self.last_keyed_us
    }

    /// Call it before the first record, and when the stream has grown.
    pub(crate) fn set_shards(&mut self, shards: usize) {
        self.shards = shards;
        self.last_keyed_us = self
            .last_by_key_us
            .drain(..)
            .fold(self.last_keyed_us, u64::max);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn five_million_keyed_records_a_second_stay_near_the_clock_and_rise_for_each_key() {
        let (mut stamps, mut last_us) = (Stamps::default(), [0; 100]);
        stamps.set_shards(1);
        for number in 0..3_000_000_u64 {
            let (now, key) = (Time(7 + number / 5), (number % 100) as u8);
            let time_us = stamps.next(now, &[key]);
            assert!(time_us > std::mem::replace(&mut last_us[usize::from(key)], time_us));
            assert!((now.0..now.0 + 1_001_000).contains(&time_us));
        }
    }

    #[test]
    fn ranges_and_single_times_rise_for_each_key_at_any_rate() {
        for shards in [1, 3, 12] {
            let (mut stamps, mut last_us) = (Stamps::default(), [0; 100]);
            stamps.set_shards(shards);
            for number in 0..30_000_u64 {
                let (now, key) = (Time(7 + number * 10), (number % 100) as u8);
                let shard = crate::shard_of_key(&[key], shards);
                let (first_us, count) = if number % 7 == 0 || stamps.is_crowded(shard) {
                    (stamps.next(now, &[key]), 1)
                } else {
                    (stamps.reserve(now, shard, 100), 100)
                };
                assert!(
                    first_us
                        > std::mem::replace(&mut last_us[usize::from(key)], first_us + count - 1)
                );
                assert!((now.0..now.0 + 1_101_000).contains(&first_us));
            }
        }
    }
}
