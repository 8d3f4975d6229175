//! Decides which segments a leader trims, by bytes and by age. Followers trim what it trimmed.
//!
//! Only whole, committed segments are trimmed. Age counts from the append, not the record's time.
//! Segments written since startup age by uptime, so setting the clock back delays no trim. If
//! startup is over an hour after the last append, the clock may have jumped forward, so that gap
//! does not count towards the age.

use super::files::Files;
use super::segments::Segment;
use crate::types::{BlockNo, Tick, Time};

/// A longer gap from the last append to startup may be a clock jump, microseconds.
const GAP_US: u64 = 3_600_000_000;

/// What a log keeps.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Retention {
    /// Total size of the segment files above which the oldest are trimmed, bytes.
    pub trim_bytes: Option<u64>,
    /// Bytes of segment files at which appends are refused.
    pub refuse_bytes: Option<u64>,
    /// A segment is trimmed when its last block reaches this age, microseconds.
    pub age_us: Option<u64>,
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Age {
    started: Time,
    /// The tick (append time) that corresponds to `started`.
    base: u64,
}

impl Age {
    /// `last` is the last tick that recovery found in the log.
    pub(super) fn new(started: Time, last: Tick) -> Age {
        let gap = started.0.saturating_sub(last.0);
        let base = match last.0 {
            0 => started.0,
            _ if gap > GAP_US => last.0,
            _ => started.0.max(last.0),
        };
        Age { started, base }
    }

    /// When a block with this tick reaches the age `age_us`, by this node's clock. `begun` is when
    /// this node appended the block, if that was since startup.
    fn due(&self, tick: Tick, begun: Option<Time>, age_us: u64) -> Time {
        let found = || {
            let younger = age_us.saturating_sub(self.base.saturating_sub(tick.0));
            self.started.plus_us(younger)
        };
        begun.map_or_else(found, |begun| begun.plus_us(age_us))
    }

    /// The new log start that retention calls for, or `None` if there is nothing to trim.
    pub(super) fn trim_point(&self, now: Time, files: &mut Files) -> Option<BlockNo> {
        files.segments.note_begun(now);
        let keep = files.config.retention;
        let mut bytes = files.segments.bytes();
        let mut point = None;
        for (one, next) in trimmable(files) {
            let too_many = keep.trim_bytes.is_some_and(|most| bytes > most);
            let due = |age_us| self.due(next.first_tick, next.begun, age_us);
            if !too_many && keep.age_us.is_none_or(|age_us| due(age_us) > now) {
                break;
            }
            bytes -= one.len;
            point = Some(next.base());
        }
        point
    }

    /// When the oldest segment becomes too old.
    pub(super) fn timeout(&self, files: &Files) -> Option<Time> {
        let age_us = files.config.retention.age_us?;
        let (_, next) = trimmable(files).next()?;
        Some(self.due(next.first_tick, next.begun, age_us))
    }
}

/// Each sealed and committed segment, with the segment after it.
fn trimmable(files: &Files) -> impl Iterator<Item = (&Segment, &Segment)> {
    let pairs = files.segments.iter().zip(files.segments.iter().skip(1));
    pairs.take_while(|(_, next)| next.named && next.base() <= files.trim_end())
}
