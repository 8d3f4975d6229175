//! Turns the traces of writes past the last sound block into a doubt (`wire/src/doubt.rs`).
//!
//! The doubt must reach every block that the replica may have acknowledged. Too high a doubt only
//! delays an election, so each trace counts for the most that it could stand for:
//!
//! | trace | stands for | epoch |
//! |---|---|---|
//! | a sound header | its block | its own |
//! | a page that no header explains | one block | the promised one |
//! | a named segment without a block | its first block | the promised one |
//! | the missing end of a short file | all blocks that the largest file holds | the promised one |
//!
//! After a clean stop the checkpoint knows of every block, so only headers count. Among leftovers
//! (`segments.rs`), pages count only if the first looks damaged. `scan.rs` finds the traces.

use super::arrange::{Found, Layout};
use crate::faults::{self, Fault};
use crate::wal::config::Config;
use crate::wal::job::search::{Mark, Search, Stray};
use crate::wal::op::FileName;
use crate::wal::read::index::Tail;
use millrace_wire::checkpoint::{Checkpoint, History};
use millrace_wire::doubt::Doubt;
use millrace_wire::limits::{DISK_ALIGNMENT, POSITION_MAX, SEGMENT_BYTES_MOST, SEGMENT_HEADER};
use millrace_wire::types::BlockNo;

const PAGE: u64 = DISK_ALIGNMENT as u64;

/// The traces that the search after `tail` has found so far.
pub(crate) struct Traces<'a> {
    config: &'a Config,
    saved: &'a Checkpoint,
    search: &'a Search,
    tail: Tail,
    doubt: Doubt,
}

impl<'a> Traces<'a> {
    pub(crate) fn new(
        config: &'a Config,
        layout: &'a Layout,
        search: &'a Search,
        tail: Tail,
    ) -> Traces<'a> {
        Traces {
            config,
            saved: &layout.checkpoint,
            search,
            tail,
            doubt: Doubt::default(),
        }
    }

    /// Adds the traces in one file, from byte `origin` on.
    pub(crate) fn add(&mut self, one: &Found, origin: u64) {
        let first = match one.entry.name {
            FileName::Segment(base) => base.max(self.tail.next),
            _ => self.tail.next,
        };
        // The next block begins at `position`. Writes may have reached `written`.
        let (mut next, mut position, mut written) = (first, origin, origin);
        for mark in self.search.marks().iter().filter(|it| it.file == one.file) {
            let (header, end) = (
                &mark.header,
                mark.position + mark.header.padded_len() as u64,
            );
            if self.could_follow(mark, first, origin) {
                (next, position) = (next.max(header.block.next()), end);
                self.doubt.epoch = self.doubt.epoch.max(header.epoch);
                self.doubt.end = self.doubt.end.max(next);
                self.doubt.committed_end = self.doubt.committed_end.max(header.committed_end);
            }
            written = written.max(end);
        }
        if self.saved.clean {
            return;
        }
        let counts = |it: &&Stray| it.looks_damaged || !self.saved.has_leftovers;
        let strays = self.search.strays().iter().filter(|it| it.file == one.file);
        let stray_end = strays.filter(counts).map(|it| it.end).max();
        written = written.max(stray_end.unwrap_or_default());
        if origin == SEGMENT_HEADER as u64 {
            written = written.max(origin + PAGE);
        }
        // Without a free page after the last trace, the file may have been cut off among blocks.
        if written + PAGE > one.entry.len {
            written = written.max(self.length_before_cut(one).unwrap_or_default());
        }
        if written > position || stray_end.is_some() {
            let end = (next.0 + (written - position) / PAGE).min(POSITION_MAX);
            self.doubt.end = self.doubt.end.max(BlockNo(end));
            let newest = self.saved.promised.max(self.tail.epoch);
            self.doubt.epoch = self.doubt.epoch.max(newest);
        }
    }

    /// How long the file may have been, unless it has the length of a whole one. The setting may
    /// have been higher when the file was made.
    fn length_before_cut(&self, one: &Found) -> Option<u64> {
        let (len, usual) = (one.entry.len, self.config.segment_bytes);
        if faults::active(Fault::DoubtBySetting) {
            return (len < usual).then_some(usual);
        }
        (len != usual && one.packed_len.is_none()).then_some(SEGMENT_BYTES_MOST)
    }

    /// Whether the log could have had this block there. A record can imitate any header.
    fn could_follow(&self, mark: &Mark, first: BlockNo, origin: u64) -> bool {
        let highest = first.0 + (mark.position - origin) / PAGE;
        mark.header.block.0 <= highest && mark.header.epoch >= self.tail.epoch
    }

    /// The doubt, if there is any trace.
    pub(crate) fn doubt(self) -> Option<Doubt> {
        let (mut doubt, tail) = (self.doubt, self.tail);
        if doubt.committed_end <= tail.next {
            doubt.committed_end = BlockNo(0);
        }
        if faults::active(Fault::DoubtOldEpoch) {
            doubt.epoch = tail.epoch;
        }
        if faults::active(Fault::DoubtOneBlock) {
            doubt.end = doubt.end.min(tail.next.next());
        }
        (doubt.end > tail.next).then_some(doubt)
    }
}

/// Adds what this recovery found to the doubt in the checkpoint. The log ends at `tail`.
pub(crate) fn keep(found: Option<Doubt>, tail: &Tail, saved: &mut Checkpoint) {
    let has_proof = found.is_some_and(|doubt| doubt.committed_end.0 > 0);
    if faults::active(Fault::TornIsLost) && found.is_some()
        || faults::active(Fault::ProofIsLost) && has_proof
    {
        saved.history = History::Lost;
    }
    let forgets = [Fault::TornVotes, Fault::TornIsLost, Fault::ProofIsLost];
    if forgets.into_iter().any(faults::active) {
        return;
    }
    if faults::active(Fault::DoubtInMemory)
        || faults::active(Fault::DoubtReplaced) && found.is_some()
    {
        saved.doubt = None;
    }
    let doubt = saved.doubt.into_iter().chain(found).reduce(Doubt::merged);
    saved.doubt = doubt.filter(|doubt| doubt.position() > (tail.epoch, tail.next));
    // The doubt takes the room of two ranges. The scrub finds their damage again.
    let most = saved.most_faulty();
    saved
        .faulty
        .drain(..saved.faulty.len().saturating_sub(most));
}
