//! How far the limits of a stream allow a trim, by the world's own account.
//!
//! A limit counts only while its tag is the newest committed one. What it allowed then may go at
//! any later time. `world_cursors.rs` compares each node's log start with that.

use super::options::Options;
use crate::checks::facts::BlockFacts;
use millrace::wire::membership::facts::TrimLimits;
use std::collections::BTreeMap;

const PAGE: u64 = 4096;

/// The committed segments of one log.
#[derive(Debug, Default)]
pub struct Segments(Vec<Segment>);

#[derive(Debug, Default)]
struct Segment {
    first_block: u64,
    first_offset: u64,
    blocks: u64,
    /// Bytes of its blocks, with their padding and without.
    padded: u64,
    used: u64,
}

impl Segment {
    /// The most that it may count for once it is sealed, by `docs/operating/disks.md`.
    fn size(&self, options: &Options) -> u64 {
        let padded = PAGE + self.padded;
        let has_small_blocks = padded <= self.blocks * (12 << 10);
        if options.packs_from_us != Some(0) || options.varies_packing {
            padded + options.largest_block() as u64
        } else if has_small_blocks && !options.may_lack_space() {
            // A header, a short table, and zeros up to the end of a page.
            (PAGE + self.used + 256).next_multiple_of(PAGE)
        } else {
            padded
        }
    }
}

/// When a log first reached each end.
#[derive(Clone, Debug, Default)]
pub struct Growth(BTreeMap<u64, u64>);

impl Growth {
    pub fn note(&mut self, end: u64, now_us: u64) {
        if self.0.range(end..).next().is_none() {
            self.0.insert(end, now_us);
        }
    }

    pub fn age_us(&self, end: u64, now_us: u64) -> u64 {
        self.0.range(end..).next().map_or(0, |(_, at)| now_us - at)
    }
}

impl Segments {
    pub fn take_in(&mut self, block: &BlockFacts) {
        if block.begins_segment() {
            self.0.push(Segment {
                first_block: block.block,
                first_offset: block.base_offset,
                ..Segment::default()
            });
        }
        if let Some(newest) = self.0.last_mut() {
            newest.blocks += 1;
            newest.padded += block.padded_len as u64;
            newest.used += block.used_len as u64;
        }
    }

    /// The offset below which all records are too old.
    pub fn too_old(&self, limits: TrimLimits, growth: &Growth, now_us: u64) -> u64 {
        let is_old = |end| {
            limits
                .age_s
                .is_some_and(|s| growth.age_us(end, now_us) >= s * 1_000_000)
        };
        let old = self.0.partition_point(|it| is_old(it.first_block));
        self.0[..old].last().map_or(0, |it| it.first_offset)
    }

    /// The offset below which no segment fits the limit, which is at least two segments. Each
    /// `uncommitted` block may have the largest size, and may have ended a segment.
    pub fn too_many(&self, limits: TrimLimits, options: &Options, uncommitted: u64) -> u64 {
        let Some((limit, newest)) = limits.bytes.zip(self.0.last()) else {
            return 0;
        };
        let limit = limit.max(2 * options.disk.segment_bytes);
        let each = Segment::default().size(options) + options.largest_block() as u64;
        let mut bytes = newest.size(options).max(PAGE + newest.padded) + uncommitted * each;
        for pair in self.0.windows(2).rev() {
            bytes += pair[0].size(options);
            if bytes > limit {
                return pair[1].first_offset;
            }
        }
        0
    }
}
