//! What a leader remembers of the newest blocks that it has sealed.
//!
//! A link needs a block's cost in credit before the block is loaded, and its append time to measure
//! the lag. Older blocks are forgotten: a link that is so far behind does without both.

use crate::link::credit;
use millrace_wire::block::BlockHeader;
use millrace_wire::body::CreditLimits;
use millrace_wire::types::{BlockNo, Tick, Time};
use std::collections::VecDeque;

/// Consecutive blocks that this node has sealed as leader.
#[derive(Debug, Default)]
pub struct SealedBlocks {
    /// Credit cost and last append time of each block, from `first` on.
    blocks: VecDeque<(CreditLimits, Tick)>,
    first: BlockNo,
    bytes: u64,
}

impl SealedBlocks {
    /// Adds a block, and keeps at most `most`.
    pub fn push(&mut self, header: &BlockHeader, now: Time, most: usize) {
        if header.block.0 != self.first.0 + self.blocks.len() as u64 {
            self.blocks.clear();
            self.first = header.block;
        }
        if self.blocks.len() == most {
            self.blocks.pop_front();
            self.first = self.first.next();
        }
        let weight = credit::weight(header);
        self.bytes += weight.bytes;
        // Ticks may be ahead of the clock, which would hide the lag.
        let tick = header.last_tick.min(Tick(now.0));
        self.blocks.push_back((weight, tick));
    }

    /// Forgets the blocks, because another leader may replace them.
    pub fn clear(&mut self) {
        self.blocks.clear();
    }

    /// Padded bytes sealed since the process started.
    pub fn bytes(&self) -> u64 {
        self.bytes
    }

    /// The credit cost of a block, if it is remembered.
    pub fn weight(&self, block: BlockNo) -> Option<CreditLimits> {
        let index = block.0.checked_sub(self.first.0)?;
        self.blocks.get(index as usize).map(|(weight, _)| *weight)
    }

    /// The last append time of each remembered block from `from` on and below `end`.
    pub fn ticks(&self, from: BlockNo, end: BlockNo) -> impl Iterator<Item = Tick> {
        let index = |block: BlockNo| block.0.saturating_sub(self.first.0) as usize;
        let blocks = self.blocks.iter().take(index(end)).skip(index(from));
        blocks.map(|(_, tick)| *tick)
    }
}
