//! Writes of blocks, in the order of the log: what waits, what is in flight, what is durable.
//!
//! At most `write_depth` writes are in flight. No write lies more than `WRITE_WINDOW` bytes past
//! the durable end, so recovery knows that a torn tail is never longer than that. Writes complete
//! in any order, but the durable end advances in log order.

use super::prepare::Preparer;
use super::segments::Segments;
use crate::faults::{self, Fault};
use crate::wal::disk::{Disk, Purpose};
use crate::wal::op::Sharing;
use crate::wal::read::index::Tail;
use core::ops::Range;
use millrace_wire::limits::{JOURNAL_BELOW, WRITE_WINDOW};
use millrace_wire::types::{BlockNo, BufferId, Offset};
use std::collections::VecDeque;

/// One write: consecutive blocks of one segment, lying in one buffer.
#[derive(Debug)]
pub(crate) struct Job {
    pub(crate) buffer: BufferId,
    pub(crate) bytes: Range<usize>,
    pub(crate) segment: BlockNo,
    pub(crate) position: u64,
    /// The block number and the offset that follow the write's last block.
    pub(crate) end: BlockNo,
    pub(crate) end_offset: Offset,
    /// Whether the write has completed.
    pub(crate) done: bool,
}

#[derive(Debug, Default)]
pub(crate) struct Writer {
    jobs: VecDeque<Job>,
    /// Number of the first job in `jobs`.
    first: u64,
    /// How many of `jobs` were handed to the disk.
    issued: usize,
    in_flight: usize,
    /// Bytes of the jobs handed to the disk and not yet counted as durable.
    window: u64,
    depth: usize,
    durable_end: BlockNo,
    durable_offset: Offset,
    /// Bytes handed to the disk since the start.
    bytes_written: u64,
}

impl Writer {
    pub(crate) fn new(depth: usize) -> Writer {
        Writer {
            depth,
            ..Writer::default()
        }
    }

    pub(crate) fn durable_end(&self) -> BlockNo {
        self.durable_end
    }

    pub(crate) fn durable_offset(&self) -> Offset {
        self.durable_offset
    }

    pub(crate) fn bytes_written(&self) -> u64 {
        self.bytes_written
    }

    /// Whether a write of `len` bytes would go to the disk at once.
    pub(crate) fn may_write(&self, len: usize) -> bool {
        self.issued == self.jobs.len() && self.has_room(len)
    }

    fn has_room(&self, len: usize) -> bool {
        self.in_flight < self.depth && self.window + len as u64 <= WRITE_WINDOW
    }

    /// Whether every queued write has become durable.
    pub(crate) fn is_idle(&self) -> bool {
        self.jobs.is_empty()
    }

    pub(crate) fn in_flight(&self) -> usize {
        self.in_flight
    }

    /// Forgets every write that is not durable, for a log that stops.
    pub(crate) fn drop_waiting(&mut self) {
        self.jobs.clear();
        self.issued = 0;
    }

    /// Drops the blocks from `from` on whose writes have not been submitted. Keeps a write that
    /// also contains earlier blocks.
    pub(crate) fn drop_from(&mut self, from: BlockNo) {
        while self.jobs.len() > self.issued {
            let before = self.jobs.iter().nth_back(1);
            if before.map_or(self.durable_end, |job| job.end) < from {
                return;
            }
            self.jobs.pop_back();
        }
    }

    /// Queues a write. Blocks of one buffer and one segment share a write.
    pub(crate) fn push(&mut self, mut job: Job) {
        let joins = |last: &mut Job| job.bytes.start > 0 && last.segment == job.segment;
        if let Some(last) = self.jobs.pop_back_if(joins) {
            (job.bytes.start, job.position) = (last.bytes.start, last.position);
        }
        assert!(job.bytes.len() as u64 <= WRITE_WINDOW, "{job:?} must fit");
        self.jobs.push_back(job);
    }

    /// Starts the queued writes, until one has to wait for room or for the file of its segment.
    /// `sharing` is what the log allows its small writes.
    pub(crate) fn poll(
        &mut self,
        disk: &mut Disk,
        segments: &Segments,
        preparer: &Preparer,
        sharing: Sharing,
    ) {
        while let Some(job) = self.jobs.get(self.issued)
            && let Some(segment) = segments.starting_at(job.segment)
            && let Some(file) = segment.file
            && self.has_room(job.bytes.len())
            && (!preparer.is_zeroing(file, job.position..job.position + job.bytes.len() as u64)
                || faults::active(Fault::WriteUnderZeros))
        {
            let len = job.bytes.len();
            let purpose = Purpose::Write(self.first + self.issued as u64);
            let sharing = match sharing {
                _ if len >= JOURNAL_BELOW => Sharing::Never,
                Sharing::Allowed if !segment.has_place(job.position + len as u64) => {
                    Sharing::NotYet
                }
                other => other,
            };
            let (position, bytes) = (job.position, job.bytes.clone());
            disk.write_shared(purpose, file, position, job.buffer, bytes, sharing);
            self.jobs[self.issued].done = faults::active(Fault::AckEarly);
            self.issued += 1;
            self.in_flight += 1;
            self.window += len as u64;
            self.bytes_written += len as u64;
        }
    }

    pub(crate) fn on_written(&mut self, number: u64) {
        assert!(self.in_flight > 0, "only a submitted write completes");
        self.in_flight -= 1;
        // The job may be gone already if an injected fault marked it durable too early
        // (`Fault::AckEarly`, `Fault::AckOutOfOrder`).
        if let Some(at) = number.checked_sub(self.first) {
            self.jobs[at as usize].done = true;
            if faults::active(Fault::AckOutOfOrder) {
                let before = self.jobs.iter_mut().take(at as usize);
                before.for_each(|job| job.done = true);
            }
        }
    }

    /// Advances the durable end over finished writes, in order. Stops at a file whose name is not
    /// durable yet. Returns whether the end moved.
    pub(crate) fn advance(&mut self, segments: &Segments) -> bool {
        let before = self.first;
        let is_named = |base| segments.starting_at(base).is_some_and(|one| one.named);
        let is_durable = |job: &mut Job| job.done && is_named(job.segment);
        while let Some(job) = self.jobs.pop_front_if(is_durable) {
            self.first += 1;
            self.issued -= 1;
            self.window -= job.bytes.len() as u64;
            assert!(
                job.end > self.durable_end,
                "writes become durable in log order"
            );
            (self.durable_end, self.durable_offset) = (job.end, job.end_offset);
        }
        self.first > before
    }

    /// The log now ends at `tail`, and all of it is durable.
    pub(crate) fn restart_at(&mut self, tail: &Tail) {
        assert!(self.is_idle(), "a truncation waits for writes in flight");
        (self.durable_end, self.durable_offset) = (tail.next, tail.end_offset);
    }
}
