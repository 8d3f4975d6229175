//! What a replicated log knows to be damaged: the first bad block of each damaged segment.
//!
//! Reads, recovery and truncation only mark a block as suspect. The scrub then reads the segment to
//! locate the damage or clear the mark. The *missing end* is the suffix that recovery dropped from
//! a damaged newest segment; the leader resends it. The checkpoint lists damage and missing end, so
//! recovery never mistakes either for a torn tail. Read `scrub.rs` next.
//!
//! At a start, lost headers in the newest segment end the log there, because no later segment
//! header proves how the chain goes on. Only an operator gives up committed records that no peer
//! can repair.

use crate::wal::job::search::Mark;
use crate::wal::job::walk::Walk;
use millrace_wire::types::{BlockNo, Time};
use std::collections::BTreeMap;

/// A range of blocks: the first block and the exclusive end.
pub(crate) type Range = (BlockNo, BlockNo);

/// Damage whose exact position the scrub has found.
#[derive(Debug)]
pub(crate) struct Site {
    /// The walk through the segment, stopped at the damaged block.
    pub(crate) walk: Walk,
    /// Sound headers at and shortly after the damage.
    pub(crate) marks: Vec<Mark>,
    /// Whether the block can be made sound without another copy.
    pub(crate) is_mendable: bool,
}

#[derive(Debug)]
struct Hole {
    block: BlockNo,
    since: Time,
    site: Option<Site>,
}

#[derive(Debug, Default)]
pub(crate) struct Damages {
    /// Keyed by the first block of the segment.
    holes: BTreeMap<BlockNo, Hole>,
    missing: Option<(Range, Time)>,
}

impl Damages {
    pub(crate) fn is_empty(&self) -> bool {
        self.holes.is_empty() && self.missing.is_none()
    }

    /// Marks `block` as suspect, unless an earlier block of its segment is already marked.
    pub(crate) fn suspect(&mut self, segment: BlockNo, block: BlockNo, now: Time) {
        if self.first_in(segment).is_none_or(|first| block < first) {
            self.note(segment, block, None, now);
        }
    }

    pub(crate) fn note(&mut self, segment: BlockNo, block: BlockNo, site: Option<Site>, now: Time) {
        let since = self.holes.get(&segment).map_or(now, |hole| hole.since);
        self.holes.insert(segment, Hole { block, since, site });
    }

    /// Clears the segment's mark if it is below `end`: the scrub found those blocks intact.
    pub(crate) fn clear(&mut self, segment: BlockNo, end: BlockNo) {
        self.holes
            .retain(|base, hole| *base != segment || hole.block >= end);
    }

    pub(crate) fn first_in(&self, segment: BlockNo) -> Option<BlockNo> {
        self.holes.get(&segment).map(|hole| hole.block)
    }

    /// The first damaged or suspected block from `from` on.
    pub(crate) fn first_from(&self, from: BlockNo) -> Option<BlockNo> {
        let mut blocks = self.holes.values().map(|hole| hole.block);
        blocks.find(|block| *block >= from)
    }

    /// A segment that the scrub must walk.
    pub(crate) fn suspected(&self) -> Option<BlockNo> {
        let found = self.holes.iter().find(|(_, hole)| hole.site.is_none());
        found.map(|(segment, _)| *segment)
    }

    pub(crate) fn sites(&self) -> impl Iterator<Item = &Site> {
        self.holes.values().filter_map(|hole| hole.site.as_ref())
    }

    pub(crate) fn site(&self, block: BlockNo) -> Option<&Site> {
        self.sites().find(|site| site.walk.tail.next == block)
    }

    /// The damaged ranges, sorted, with adjacent ones merged. Each has the time when it was found.
    pub(crate) fn ranges(&self, durable_end: BlockNo) -> Vec<(Range, Time)> {
        let holes = self.holes.values();
        let holes = holes.map(|hole| ((hole.block, hole.block.next()), hole.since));
        let rest = |((_, end), since)| (durable_end < end).then_some(((durable_end, end), since));
        let mut merged: Vec<(Range, Time)> = Vec::new();
        for ((from, end), since) in holes.chain(self.missing.and_then(rest)) {
            match merged.last_mut() {
                Some(((_, last), _)) if from <= *last => *last = end,
                _ => merged.push(((from, end), since)),
            }
        }
        merged
    }

    pub(crate) fn set_missing(&mut self, missing: Option<(Range, Time)>) {
        self.missing = missing;
    }

    /// Returns and forgets the missing end once the log holds it again.
    pub(crate) fn refilled(&mut self, durable_end: BlockNo) -> Option<Range> {
        let refilled = self.missing.take_if(|((_, end), _)| durable_end >= *end);
        refilled.map(|(range, _)| range)
    }

    /// Forgets damage outside the blocks that the log still holds.
    pub(crate) fn keep(&mut self, held: core::ops::Range<BlockNo>) {
        self.holes.retain(|_, hole| held.contains(&hole.block));
    }
}
