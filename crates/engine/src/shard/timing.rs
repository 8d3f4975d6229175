//! Notes when the blocks of a leader pass each stage. No decision depends on it.

use millrace_wire::types::{BlockNo, Time};
use std::collections::VecDeque;

/// Further blocks are not timed.
const TIMED_BLOCKS: usize = 64;

/// The way of a committed block's first append.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct BlockTimes {
    /// When the append reached the log.
    pub arrived: Time,
    /// When its block was sealed.
    pub sealed: Time,
    /// When the block was on the leader's disk.
    pub durable: Time,
    /// When it was on the disks of a majority.
    pub committed: Time,
}

#[derive(Clone, Copy)]
pub(super) enum Stage {
    Sealed = 1,
    Durable,
    Committed,
}

/// Blocks in ascending order, each with its arrival and the times of its stages.
#[derive(Debug, Default)]
pub(super) struct Timing(VecDeque<(BlockNo, [Option<Time>; 4])>);

impl Timing {
    pub fn appended(&mut self, block: BlockNo, arrived: Time) {
        if self.0.len() < TIMED_BLOCKS && self.0.back().is_none_or(|(last, _)| *last < block) {
            self.0.push_back((block, [Some(arrived), None, None, None]));
        }
    }

    /// The blocks below `end` have reached a stage.
    pub fn reached(&mut self, stage: Stage, end: BlockNo, now: Time) {
        let below = self
            .0
            .iter_mut()
            .rev()
            .skip_while(|(block, _)| *block >= end);
        let times = below.map(|(_, times)| &mut times[stage as usize]);
        times
            .take_while(|it| it.is_none())
            .for_each(|it| *it = Some(now));
    }

    pub fn poll(&mut self) -> Option<BlockTimes> {
        let (_, [arrived, sealed, durable, committed]) = *self.0.front()?;
        let times = BlockTimes {
            arrived: arrived?,
            sealed: sealed?,
            durable: durable?,
            committed: committed?,
        };
        self.0.pop_front();
        Some(times)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_block_keeps_its_first_arrival_and_the_first_time_of_each_stage() {
        let mut timing = Timing::default();
        for (block, at) in [(7, 1), (7, 2), (8, 3)] {
            timing.appended(BlockNo(block), Time(at));
        }
        timing.reached(Stage::Sealed, BlockNo(8), Time(4));
        timing.reached(Stage::Sealed, BlockNo(9), Time(5));
        timing.reached(Stage::Durable, BlockNo(9), Time(6));
        assert_eq!(timing.poll(), None);
        timing.reached(Stage::Committed, BlockNo(9), Time(9));
        let all = std::iter::from_fn(|| timing.poll());
        let all = all.map(|it| [it.arrived.0, it.sealed.0, it.durable.0, it.committed.0]);
        assert_eq!(Vec::from_iter(all), [[1, 4, 6, 9], [3, 5, 6, 9]]);
    }
}
