//! Measures the lines from the other nodes to one core, so that `status` can name a slow one.
//!
//! Only the receiver sees a line (`traffic.rs`). A line is *full* if the core often waits for the
//! rest of a frame. A slow disk, a long round trip and a limited catch-up all delay whole frames
//! instead. `housekeeping.rs` takes the samples, and `status/problems/budgets.rs` judges the rate.

use super::traffic::Sample;
use crate::status::LineUsage;
use millrace_wire::types::{NodeId, Time};
use std::collections::BTreeMap;

/// Rounds of samples in one measurement: about four seconds.
const ROUNDS: u32 = 20;
/// A producer that waits for each answer shares the line with the copies of its batch. So a full
/// line may carry blocks for only half of the time.
const FULL_FROM_ROUNDS: u32 = ROUNDS / 3;

/// The measurement under way, and the result of the last one.
#[derive(Debug, Default)]
pub(crate) struct LineWatch {
    began: Time,
    round: u32,
    counts: BTreeMap<NodeId, Count>,
    last: BTreeMap<NodeId, LineUsage>,
}

#[derive(Debug, Default)]
struct Count {
    bytes: u64,
    /// A bit for each round in which a connection waited for the line.
    waits: u32,
}

impl LineWatch {
    /// Counts one connection's sample of this round.
    pub(crate) fn note(&mut self, peer: NodeId, sample: &Sample) {
        let count = self.counts.entry(peer).or_default();
        count.bytes += sample.bytes;
        count.waits |= u32::from(sample.waits_for_line) << self.round;
    }

    pub(crate) fn end_round(&mut self, now: Time) {
        if self.round == 0 {
            // The bytes of the first round arrived before it.
            self.counts.clear();
            self.began = now;
        }
        self.round += 1;
        if self.round <= ROUNDS {
            return;
        }
        let took_ms = now.since_us(self.began) / 1000;
        let usage = |count: &Count| LineUsage {
            bytes_per_s: count.bytes * 1000 / took_ms.max(1),
            is_full: count.waits.count_ones() >= FULL_FROM_ROUNDS,
        };
        let counts = self.counts.iter();
        self.last = counts.map(|(peer, count)| (*peer, usage(count))).collect();
        self.round = 0;
    }

    pub(crate) fn last(&self) -> BTreeMap<NodeId, LineUsage> {
        self.last.clone()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_line_is_full_only_while_frames_often_wait_for_it() {
        let (mut watch, mut now) = (LineWatch::default(), Time(0));
        for (waits_every, is_full) in [(2, true), (10, false)] {
            for round in 0..=ROUNDS {
                let sample = Sample {
                    waits_for_line: round % waits_every == 0,
                    bytes: 1_000,
                    ..Sample::default()
                };
                (0..8).for_each(|_| watch.note(NodeId(2), &sample));
                now = now.plus_us(200_000);
                watch.end_round(now);
            }
            let line = watch.last()[&NodeId(2)];
            assert_eq!((line.bytes_per_s, line.is_full), (40_000, is_full));
        }
    }
}
