//! The default times of a producer's records.
//!
//! They follow the wall clock, also when it is set while the producer runs, but they never fall.
//! Key and time together identify a record, so no two keyed records get the same default.

use crate::NewRecord;
use millrace_wire::limits::WALL_CLOCK_EVERY_US;
use millrace_wire::types::Time;

#[derive(Debug, Default)]
pub(crate) struct Stamps {
    /// The last reading of the wall clock, with the session's time at that moment.
    reading: Option<(u64, Time)>,
    /// The latest wall-clock time that a record was stamped at.
    latest_us: u64,
    /// The last default of a keyed record.
    last_keyed_us: u64,
}

impl Stamps {
    /// Reads the wall clock, unless the last reading is fresh.
    pub(crate) fn follow(&mut self, now: Time, wall_clock_us: impl FnOnce() -> u64) {
        let is_stale = |(_, at)| now.since_us(at) >= WALL_CLOCK_EVERY_US;
        if self.reading.is_none_or(is_stale) {
            self.reading = Some((wall_clock_us(), now));
        }
    }

    /// The record's own time, or its default.
    pub(crate) fn timestamp(&mut self, now: Time, record: &NewRecord) -> u64 {
        if let Some(timestamp) = record.timestamp_us {
            return timestamp;
        }
        let (wall_us, at) = self.reading.unwrap_or((now.0, now));
        self.latest_us = self.latest_us.max(wall_us + now.since_us(at));
        if record.key.is_empty() {
            return self.latest_us;
        }
        self.last_keyed_us = self.latest_us.max(self.last_keyed_us + 1);
        self.last_keyed_us
    }
}
