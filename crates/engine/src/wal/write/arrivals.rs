//! When a log's recent blocks arrived on this node, roughly, and by its own clock.
//!
//! A producer that retries must know how far back the log remembers producers. Ticks cannot prove
//! that, because they come from the clocks of former leaders. Every error here makes a block seem
//! younger, so the log never claims to remember too much. Read `producers.rs` next.

use millrace_wire::limits::{ARRIVAL_STEP_MS, ARRIVALS};
use millrace_wire::types::{BlockNo, Time};
use std::collections::VecDeque;

/// Log ends, each with a time at which the log had reached it. Both ascend.
#[derive(Debug, Default)]
pub(crate) struct Arrivals(VecDeque<(BlockNo, Time)>);

impl Arrivals {
    /// The log ends at `end` now, after an append, a truncation or recovery.
    pub(crate) fn note(&mut self, end: BlockNo, now: Time) {
        let step = |time: Time| time.0 / (ARRIVAL_STEP_MS * 1000);
        let is_replaced = |last: &mut (BlockNo, Time)| last.0 > end || step(last.1) == step(now);
        while self.0.pop_back_if(is_replaced).is_some() {}
        if self.0.len() == ARRIVALS {
            self.0.pop_front();
        }
        self.0.push_back((end, now));
    }

    /// The block has been here for at least this long.
    pub(crate) fn age_us(&self, block: BlockNo, now: Time) -> u64 {
        let reached = self.0.get(self.0.partition_point(|(end, _)| *end <= block));
        reached.map_or(0, |(_, at)| now.since_us(*at))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_block_seems_older_than_it_is() {
        let second = |count: u64| Time(count * 1_000_000);
        let mut arrivals = Arrivals::default();
        for block in 0..1000 {
            arrivals.note(BlockNo(block + 1), second(block));
        }
        // A truncation, and other blocks with the same numbers.
        arrivals.note(BlockNo(990), second(1000));
        arrivals.note(BlockNo(995), second(1001));
        let age_s = |block| arrivals.age_us(BlockNo(block), second(1010)) / 1_000_000;
        let oldest_s = 10 + ARRIVALS as u64;
        assert_eq!([0, 989, 990, 995].map(age_s), [oldest_s, 21, 9, 0]);
    }
}
