//! A reader's copy of the log, built from consecutive `local` reads.
//!
//! `local` reads return records that may later be truncated, so each read carries the epoch of the
//! reader's last batch. If the node answers that this batch is gone, the reader truncates its copy
//! and continues. The copy ends up equal to the committed log, unless records were silently
//! replaced at offsets it had already read. This module is pure.

use crate::checks::facts::BatchFacts;

/// The copy, without a gap.
#[derive(Debug, Default)]
pub struct Copy {
    batches: Vec<BatchFacts>,
    begin: u64,
    /// Whether a read from the copy's end has succeeded or timed out since this was last cleared.
    pub confirmed: bool,
    /// How often the copy was truncated.
    pub dropped: u64,
}

impl Copy {
    /// Offset after the last record.
    pub fn end(&self) -> u64 {
        self.batches
            .last()
            .map_or(self.begin, BatchFacts::end_offset)
    }

    /// Epoch of the last batch, 0 if there is none.
    pub fn last_epoch(&self) -> u32 {
        self.batches.last().map_or(0, |last| last.epoch)
    }

    /// Whether a read with this offset and epoch continues the copy.
    pub fn goes_on(&self, asked: u64, last_epoch: u32) -> bool {
        (self.end(), self.last_epoch()) == (asked, last_epoch)
    }

    /// Appends the batches from a read that continues the copy.
    pub fn take_in(&mut self, batches: &[BatchFacts]) {
        let records = batches.iter().filter(|batch| batch.record_count > 0);
        self.batches.extend(records.cloned());
        self.confirmed = true;
    }

    /// Handles a log start, `start`, that is past the copy's end.
    pub fn begin_at(&mut self, start: u64) {
        self.batches.clear();
        self.begin = start;
    }

    /// Truncates the copy at `common`, where it diverges from the log.
    pub fn truncate(&mut self, common: u64) {
        let keep = self
            .batches
            .partition_point(|batch| batch.end_offset() <= common);
        self.batches.truncate(keep);
        self.dropped += 1;
    }

    /// Its batches.
    pub fn batches(&self) -> &[BatchFacts] {
        &self.batches
    }
}
