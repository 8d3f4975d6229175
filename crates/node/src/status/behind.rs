//! How far a follower is behind its leader: in blocks, and for how long.
//!
//! Each heartbeat carries the leader's high watermark, which is sampled here with the time. The lag
//! in time is the age of the oldest sample that the follower has not reached. A busy follower that
//! keeps up shows almost no lag. A follower that receives no blocks shows a growing lag.

use millrace_wire::types::BlockNo;
use std::collections::VecDeque;
use std::time::{Duration, Instant};

/// Samples are spaced further apart as the lag grows. The lag is accurate to 1/`PART` of its value.
const PART: u32 = 16;
/// Samples kept: enough for a day. At this limit every second sample is dropped.
const NOTES: usize = 192;

/// A follower's lag. Empty where the node leads.
#[derive(Clone, Debug, Default)]
pub struct Behind {
    /// The leader's high watermarks that this follower has not reached, and when each was first
    /// seen.
    notes: VecDeque<(Instant, BlockNo)>,
    blocks: Option<u64>,
}

impl Behind {
    /// Takes a sample. `committed` holds the leader's high watermark, then this follower's.
    pub fn sample(&mut self, now: Instant, committed: Option<(BlockNo, BlockNo)>) {
        let Some((there, here)) = committed else {
            *self = Behind::default();
            return;
        };
        self.blocks = Some(there.0.saturating_sub(here.0));
        while self.notes.front().is_some_and(|(_, end)| *end <= here) {
            self.notes.pop_front();
        }
        // A new leader may report a lower high watermark than the old leader did.
        while self.notes.back().is_some_and(|(_, end)| *end > there) {
            self.notes.pop_back();
        }
        let apart = self.age(now) / PART;
        let is_due = |(at, end): &(Instant, BlockNo)| {
            *end < there && now.saturating_duration_since(*at) >= apart
        };
        if there > here && self.notes.back().is_none_or(is_due) {
            if self.notes.len() == NOTES {
                let mut keep = false;
                self.notes.retain(|_| {
                    keep = !keep;
                    keep
                });
            }
            self.notes.push_back((now, there));
        }
    }

    /// Blocks that the leader has committed and this follower has not; `None` on the leader.
    pub fn blocks(&self) -> Option<u64> {
        self.blocks
    }

    /// How long ago this follower learned of the oldest committed block that it still lacks.
    pub fn age(&self, now: Instant) -> Duration {
        let oldest = self.notes.front();
        oldest.map_or(Duration::ZERO, |(at, _)| now.saturating_duration_since(*at))
    }
}

#[cfg(test)]
#[path = "behind_tests.rs"]
mod tests;
