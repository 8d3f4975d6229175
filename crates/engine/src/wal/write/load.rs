//! Tells a quiet log, whose file gets its space in steps, from a busy one, which gets whole files.
//!
//! A log is *busy* once it has written `quiet_bytes` within a minute. It is quiet again at the
//! first roll that follows two calmer minutes. `prepare.rs` gives the files their space.

use millrace_wire::limits::BUSY_WITHIN_S;
use millrace_wire::types::Time;

const WINDOW_US: u64 = BUSY_WITHIN_S * 1_000_000;
/// A failover of the logs with fresh records takes less than this.
const FRESH_US: u64 = 5_000_000;

/// What a log has written lately. The default is that of a log without records.
#[derive(Debug, Default)]
pub(crate) struct Load {
    /// When it last wrote records.
    records_at: Option<Time>,
    /// The start of the present minute, and the bytes written since.
    since: Time,
    bytes: u64,
    busy_at: Option<Time>,
}

impl Load {
    pub(crate) fn note_records(&mut self, now: Time) {
        self.records_at = Some(now);
    }

    /// A log with records writes so many bytes.
    pub(crate) fn note(&mut self, now: Time, bytes: usize, quiet_bytes: u64) {
        if now.since_us(self.since) >= WINDOW_US {
            (self.since, self.bytes) = (now, 0);
        }
        self.bytes += bytes as u64;
        if self.bytes >= quiet_bytes {
            self.note_busy(now);
        }
    }

    pub(crate) fn note_busy(&mut self, now: Time) {
        self.busy_at = Some(now);
    }

    pub(crate) fn note_roll(&mut self, now: Time) {
        self.busy_at
            .take_if(|at| now.since_us(*at) >= 2 * WINDOW_US);
    }

    /// Whether the log holds records, or has had any since it was started or last free.
    pub(crate) fn has_records(&self) -> bool {
        self.records_at.is_some()
    }

    pub(crate) fn has_fresh_records(&self, now: Time) -> bool {
        self.records_at
            .is_some_and(|at| now.since_us(at) < FRESH_US)
    }

    pub(crate) fn is_busy(&self) -> bool {
        self.busy_at.is_some()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_log_is_busy_from_a_full_minute_until_a_calm_roll() {
        let (mut load, at) = (Load::default(), |s: u64| Time(s * 1_000_000));
        for second in (0..600).step_by(10) {
            load.note(at(second), 100, 700);
        }
        load.note_records(at(590));
        assert!(load.has_records() && !load.is_busy());
        assert!(load.has_fresh_records(at(594)) && !load.has_fresh_records(at(595)));
        load.note(at(595), 100, 700);
        load.note_roll(at(700));
        assert!(load.is_busy());
        load.note(at(720), 100, 700);
        assert!(load.is_busy());
        load.note_roll(at(720));
        assert!(!load.is_busy());
    }
}
