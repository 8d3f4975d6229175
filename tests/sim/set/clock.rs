//! A machine's wall clock, and the check that its node trims no block before its age.
//!
//! The wall clock may step at any time. As in the runtime, a process reads it once, at its start.

use super::limits::Growth;
use crate::checks::excuses;
use crate::checks::verdict::{Checked, Name, ensure};
use millrace::shard::{LogStatus, Retention, Role};

/// How far a wrong clock is ahead or behind.
pub const WRONG_US: i64 = 30 * 86_400_000_000;

/// The error of a wall clock, microseconds.
#[derive(Clone, Copy, Debug, Default)]
pub struct WallClock {
    pub error_us: i64,
    /// The error when the process started.
    pub at_start_us: i64,
}

impl WallClock {
    /// Makes the clock right, far ahead or far behind, depending on a random number.
    pub fn step(&mut self, random: u64) {
        self.error_us = [0, WRONG_US, -WRONG_US][random as usize % 3];
    }
}

/// When one node got its blocks, by a clock that is never wrong.
#[derive(Debug, Default)]
pub struct Ages {
    /// The settings of the running process.
    retention: Retention,
    pub growth: Growth,
    /// Log start and high watermark at the last look, if the node decided on trims then.
    last: Option<(u64, u64)>,
    /// Whether a client has asked to mark a cursor.
    pub has_marks: bool,
}

impl Ages {
    pub fn started(&mut self, retention: Retention) {
        (self.retention, self.last) = (retention, None);
    }

    /// Checks the node's status after an event.
    pub fn check(&mut self, now_us: u64, status: &LogStatus) -> Checked {
        let decides = matches!(status.role, Role::Opening | Role::Leader | Role::Mirror);
        let ends = [status.log_start, status.high_watermark, status.log_end];
        // `world_cursors.rs` checks the trims of a log with marks or a tag.
        self.check_ends(
            now_us,
            decides
                && status.tag.is_none()
                && !excuses::MARKS_PASS_RETENTION.covers(self.has_marks),
            ends.map(|it| it.0),
        )
    }

    fn check_ends(&mut self, now_us: u64, decides: bool, ends: [u64; 3]) -> Checked {
        let [start, committed, end] = ends;
        self.growth.note(end, now_us);
        let last = std::mem::replace(&mut self.last, decides.then_some((start, committed)));
        // A start at or beyond the committed blocks may come from a reset.
        let trims = last.is_some_and(|(before, committed)| before < start && start < committed);
        if !(decides && trims) || self.retention.trim_bytes.is_some() {
            return Ok(());
        }
        let (age_us, limit_us) = (self.growth.age_us(start, now_us), self.retention.age_us);
        let is_old = limit_us.is_some_and(|limit_us| age_us >= limit_us);
        ensure(is_old, Name::TrimmedEarly, || {
            format!("the block before {start} was trimmed after {age_us} us, not {limit_us:?}")
        })
    }
}

#[test]
fn a_trim_before_its_age_is_found() {
    for (trimmed_us, verdict) in [(1_099, Some(Name::TrimmedEarly)), (1_100, None)] {
        let mut ages = Ages::default();
        ages.started(Retention {
            age_us: Some(1_000),
            ..Retention::default()
        });
        assert_eq!(ages.check_ends(100, true, [0, 5, 5]), Ok(()));
        assert_eq!(ages.check_ends(500, true, [0, 9, 9]), Ok(()));
        let checked = ages.check_ends(trimmed_us, true, [5, 9, 9]);
        assert_eq!(checked.err().map(|it| it.name), verdict);
    }
}
