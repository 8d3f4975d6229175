//! How far the limits of a stream allow a trim, by the world's own account.
//!
//! A limit counts only while its tag is the newest committed one. What it allowed then may go at
//! any later time. `world_cursors.rs` compares each node's log start with that.

use crate::checks::facts::BlockFacts;
use millrace::wire::node_facts::TrimLimits;
use std::collections::BTreeMap;

/// The committed segments of one log.
#[derive(Debug, Default)]
pub struct Segments {
    /// The first block and the first offset of each.
    starts: Vec<(u64, u64)>,
}

/// When a log first reached each end, on any node.
#[derive(Clone, Debug, Default)]
pub struct Growth(BTreeMap<u64, u64>);

impl Growth {
    pub fn note(&mut self, end: u64, now_us: u64) {
        if self.0.range(end..).next().is_none() {
            self.0.insert(end, now_us);
        }
    }

    fn age_us(&self, end: u64, now_us: u64) -> u64 {
        self.0.range(end..).next().map_or(0, |(_, at)| now_us - at)
    }
}

impl Segments {
    pub fn take_in(&mut self, block: &BlockFacts) {
        if block.begins_segment() {
            self.starts.push((block.block, block.base_offset));
        }
    }

    /// The offset below which all records are too old.
    pub fn too_old(&self, limits: TrimLimits, growth: &Growth, now_us: u64) -> u64 {
        let is_old = |end| {
            limits
                .age_s
                .is_some_and(|s| growth.age_us(end, now_us) >= s * 1_000_000)
        };
        let old = self.starts.partition_point(|(block, _)| is_old(*block));
        self.starts[..old].last().map_or(0, |(_, offset)| *offset)
    }

    /// The offset below which no record fits the limit, which is at least two segments. Each
    /// `uncommitted` block may have begun another segment.
    pub fn too_many(&self, limits: TrimLimits, segment_bytes: u64, uncommitted: u64) -> u64 {
        let Some(bytes) = limits.bytes else {
            return 0;
        };
        let kept = (bytes / segment_bytes)
            .max(2)
            .saturating_sub(uncommitted)
            .max(1);
        let first = self.starts.iter().nth_back(kept as usize - 1);
        first.map_or(0, |(_, offset)| *offset)
    }
}
