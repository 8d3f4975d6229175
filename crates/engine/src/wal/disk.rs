//! The disk operations that a log has in flight, and the outputs that it has not handed over yet.
//!
//! Tickets and file ids are never reused, so a completion cannot be mistaken for another one.
//!
//! A write that finds no space is retried with a growing pause; its bytes are still in memory.
//! Segment files are preallocated, but btrfs, reflinked files and thin volumes need new space even
//! for a write in place.
//!
//! An operation that the kernel did not carry out (EINTR, EAGAIN, ECANCELED) is repeated too, for a
//! limited time. Read `op.rs` for the operations.

use super::op::{CHECKPOINT_FILE, DiskError, DiskOp, DiskResult, Sharing};
use super::output::Output;
use crate::buffers::Buffers;
use crate::faults::{self, Fault};
use core::ops::Range;
use millrace_wire::limits::{DISK_REPEAT_MS, DISK_REPEAT_PAUSE_MS};
use millrace_wire::segment::SegmentHeader;
use millrace_wire::types::{BufferId, FileId, Ticket, Time};
use std::collections::{BTreeMap, VecDeque};

/// First and longest pause before a full disk is tried again.
const RETRY_US: Range<u64> = 100_000..2_000_000;

/// What an operation is for. The number identifies a job in `writer.rs` or `loads.rs`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Purpose {
    Save,
    SegmentHeader,
    Leftovers,
    Provide,
    Allocate,
    ZeroAhead,
    Pack,
    Name,
    Write(u64),
    Load(u64),
    Background(Work),
}

/// A kind of background work. A log has one background operation in flight at a time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Work {
    Recover,
    Settle,
    Truncate,
    Keep,
    /// Writes the segment header and the first block after a gap.
    Skip,
    Trim,
    Scrub,
    FindEnd,
    Repair,
    /// Unpacks a file whose header or table is damaged.
    Rewrite,
    Swap,
    LeaveJournal,
}

impl Purpose {
    /// Describes the operation in an error message.
    pub(crate) fn text(self) -> &'static str {
        match self {
            Purpose::Save => "writing the checkpoint",
            Purpose::SegmentHeader => "writing a segment's header",
            Purpose::Leftovers => "zeroing the end of a reused segment",
            Purpose::Provide => "bringing in the next segment file",
            Purpose::Allocate => "allocating a segment file",
            Purpose::ZeroAhead => "zeroing the end of the newest segment",
            Purpose::Pack | Purpose::Background(Work::Swap) => "packing a segment",
            Purpose::Name => "naming a segment file",
            Purpose::Write(_) => "writing blocks",
            Purpose::Load(_) => "reading blocks",
            Purpose::Background(Work::Recover) => "reading the log at start",
            Purpose::Background(Work::Settle) => "making the recovered log durable",
            Purpose::Background(Work::Truncate) => "truncating the log",
            Purpose::Background(Work::Keep) => "linking segments into salvaged/",
            Purpose::Background(Work::Skip) => "writing the first block after a gap",
            Purpose::Background(Work::Trim) => "freeing a trimmed segment file",
            Purpose::Background(Work::FindEnd) => "reading the end of a segment",
            Purpose::Background(Work::LeaveJournal) => "moving blocks out of the journal",
            Purpose::Background(Work::Scrub) => "reading for the scrub",
            Purpose::Background(Work::Repair | Work::Rewrite) => "repairing a segment",
        }
    }
}

#[derive(Clone, Copy, Debug)]
struct InFlight {
    op: DiskOp,
    purpose: Purpose,
    since: Time,
    is_retry: bool,
    /// When it first ended with a passing error.
    failing_since: Option<Time>,
}

impl InFlight {
    /// The buffer to release on completion. Block and checkpoint buffers are still needed then.
    fn own_buffer(&self) -> Option<BufferId> {
        match (self.op, self.purpose) {
            (_, Purpose::Write(_) | Purpose::Save) => None,
            (DiskOp::Write { position: 1.., .. }, Purpose::Background(Work::Skip)) => None,
            (DiskOp::Write { buffer, .. }, _) => Some(buffer),
            _ => None,
        }
    }
}

/// The queues between a log and its owner.
#[derive(Debug, Default)]
pub(crate) struct Disk {
    tickets: u64,
    files: u64,
    clock: Time,
    /// Ascending by ticket. They are few, so a list is faster than a tree.
    in_flight: Vec<InFlight>,
    ops: VecDeque<DiskOp>,
    outputs: VecDeque<Output>,
    /// Writes that wait for space.
    parked: Vec<InFlight>,
    /// Operations that ended with a passing error, each with the time of its next attempt.
    paused: Vec<(Time, InFlight)>,
    /// The current pause between attempts; 0 while the disk has space.
    backoff_us: u64,
    retry_at: Option<Time>,
    /// Size of the largest buffer request that the pool refused.
    short_bytes: usize,
    /// The open files that are packed, with their headers.
    packed: BTreeMap<FileId, SegmentHeader>,
    /// How many operations from before the log closed are still under way.
    abandoned: usize,
}

impl Disk {
    pub(crate) fn new_file(&mut self) -> FileId {
        self.files += 1;
        FileId(CHECKPOINT_FILE.0 + self.files)
    }

    pub(crate) fn submit(&mut self, purpose: Purpose, op: impl FnOnce(Ticket) -> DiskOp) {
        self.tickets += 1;
        self.track(InFlight {
            op: op(Ticket(self.tickets)),
            purpose,
            since: self.clock,
            is_retry: false,
            failing_since: None,
        });
    }

    fn track(&mut self, one: InFlight) {
        self.in_flight.push(one);
        self.ops.push_back(one.op);
    }

    pub(crate) fn write(
        &mut self,
        purpose: Purpose,
        file: FileId,
        position: u64,
        buffer: BufferId,
        bytes: Range<usize>,
    ) {
        self.write_shared(purpose, file, position, buffer, bytes, Sharing::Never);
    }

    pub(crate) fn write_shared(
        &mut self,
        purpose: Purpose,
        file: FileId,
        position: u64,
        buffer: BufferId,
        bytes: Range<usize>,
        sharing: Sharing,
    ) {
        assert!(
            !self.is_packed(file) || faults::active(Fault::WriteToPacked),
            "a file is unpacked before a write"
        );
        self.submit(purpose, |ticket| DiskOp::Write {
            ticket,
            file,
            position,
            buffer,
            start: bytes.start,
            len: bytes.len(),
            sharing,
        });
    }

    pub(crate) fn in_flight(&self, ticket: Ticket) -> (Purpose, DiskOp) {
        let one = &self.in_flight[self.place_of(ticket)];
        (one.purpose, one.op)
    }

    fn place_of(&self, ticket: Ticket) -> usize {
        let found = self
            .in_flight
            .iter()
            .position(|it| it.op.ticket() == ticket);
        found.expect("it is in flight")
    }

    /// Whether the owner has taken all operations, and each one is the write of a block.
    pub(crate) fn only_writes_blocks(&self) -> bool {
        let is_block = |one: &InFlight| matches!(one.purpose, Purpose::Write(_));
        self.ops.is_empty() && !self.in_flight.is_empty() && self.unfinished().all(is_block)
    }

    pub(crate) fn note_packed(&mut self, file: FileId, header: SegmentHeader) {
        self.packed.insert(file, header);
    }

    pub(crate) fn is_packed(&self, file: FileId) -> bool {
        self.packed.contains_key(&file)
    }

    pub(crate) fn unpack(&mut self, purpose: Purpose, file: FileId) {
        let header = self.packed[&file];
        self.submit(purpose, |ticket| DiskOp::Unpack {
            ticket,
            file,
            header,
        });
    }

    /// Handles a completion. Returns `None` for an operation that will be retried.
    pub(crate) fn complete(
        &mut self,
        ticket: Ticket,
        mut result: DiskResult,
        may_retry: bool,
    ) -> Option<(Purpose, DiskResult)> {
        let mut one = self.in_flight.remove(self.place_of(ticket));
        // `Free` and `Swap` use up their files even if they fail, so they cannot be repeated.
        if result.is_err_and(DiskError::passes)
            && !matches!(one.op, DiskOp::Free { .. } | DiskOp::Swap { .. })
        {
            let since = *one.failing_since.get_or_insert(self.clock);
            let failing_ms = self.clock.since_us(since) / 1000;
            if failing_ms < DISK_REPEAT_MS {
                let pause_ms = failing_ms.clamp(1, DISK_REPEAT_PAUSE_MS);
                self.paused.push((self.clock.plus_us(pause_ms * 1000), one));
                return None;
            }
        }
        one.failing_since = None;
        if let DiskOp::Write { len, .. } = one.op {
            // write(2) names a lack of space as the reason for a short write.
            if result.is_ok_and(|count| count < len) && !faults::active(Fault::IgnoreShortWrite) {
                result = Err(DiskError::NoSpace);
            }
        }
        let may_park = may_retry
            && matches!(
                one.op,
                DiskOp::Write { .. } | DiskOp::Unpack { .. } | DiskOp::Create { .. }
            );
        if result == Err(DiskError::NoSpace) && may_park {
            if !one.is_retry {
                (one.is_retry, one.since) = (true, self.clock);
            }
            self.parked.push(one);
            self.found_no_space();
            return None;
        }
        if let (DiskOp::Unpack { file, .. } | DiskOp::Free { file, .. }, Ok(_)) = (one.op, result) {
            self.packed.remove(&file);
        }
        if one.is_retry && result.is_ok() && !self.unfinished().any(|other| other.is_retry) {
            self.found_space();
        }
        self.release(one.own_buffer());
        Some((one.purpose, result))
    }

    /// Resubmits the writes that found no space, once their pause is over.
    pub(crate) fn retry_writes(&mut self) {
        if self.retry_at.is_none() {
            for one in core::mem::take(&mut self.parked) {
                self.resubmit(one);
            }
        }
    }

    fn resubmit(&mut self, mut one: InFlight) {
        self.tickets += 1;
        *one.op.ticket_mut() = Ticket(self.tickets);
        self.track(one);
    }

    /// When the next pause ends.
    pub(crate) fn timeout(&self) -> Option<Time> {
        let ends = self.paused.iter().map(|(until, _)| *until);
        ends.chain(self.retry_at).min()
    }

    /// Ends the pauses that are over.
    pub(crate) fn on_time(&mut self) {
        let now = self.clock;
        self.retry_at.take_if(|at| *at <= now);
        while let Some(at) = self.paused.iter().position(|(until, _)| *until <= now) {
            let (_, one) = self.paused.remove(at);
            self.resubmit(one);
        }
    }

    fn unfinished(&self) -> impl Iterator<Item = &InFlight> {
        let paused = self.paused.iter().map(|(_, one)| one);
        self.in_flight.iter().chain(&self.parked).chain(paused)
    }

    /// Purpose and start time of each unfinished operation.
    pub(crate) fn purposes(&self) -> impl Iterator<Item = (Purpose, Time)> {
        self.unfinished().map(|one| (one.purpose, one.since))
    }

    pub(crate) fn has_background_op(&self) -> bool {
        self.unfinished()
            .any(|one| matches!(one.purpose, Purpose::Background(_)))
    }

    pub(crate) fn is_zeroing_ahead(&self, wanted: FileId) -> bool {
        self.unfinished().any(|one| {
            matches!((one.op, one.purpose),
                (DiskOp::Write { file, .. }, Purpose::ZeroAhead) if file == wanted)
        })
    }

    /// Whether a read or a preparation of the file is under way.
    pub(crate) fn is_using(&self, wanted: FileId) -> bool {
        self.unfinished().any(|one| match (one.op, one.purpose) {
            (DiskOp::Read { file, .. } | DiskOp::Allocate { file, .. }, _)
            | (DiskOp::Write { file, .. }, Purpose::ZeroAhead) => file == wanted,
            _ => false,
        })
    }

    pub(crate) fn is_freeing(&self, wanted: FileId) -> bool {
        self.unfinished()
            .any(|one| matches!(one.op, DiskOp::Free { file, .. } if file == wanted))
    }

    pub(crate) fn found_no_space(&mut self) {
        if !self.is_full() {
            self.say(Output::Space { full: true });
        }
        // Several writes may fail at once. Double the pause only for the first of them.
        if self.retry_at.is_none() {
            self.backoff_us = (2 * self.backoff_us).clamp(RETRY_US.start, RETRY_US.end);
            self.retry_at = Some(self.clock.plus_us(self.backoff_us));
        }
    }

    pub(crate) fn found_space(&mut self) {
        if self.is_full() {
            self.say(Output::Space { full: false });
        }
        (self.backoff_us, self.retry_at) = (0, None);
    }

    pub(crate) fn is_full(&self) -> bool {
        self.backoff_us > 0
    }

    /// When to retry the operations that found the disk full.
    pub(crate) fn retry_at(&self) -> Option<Time> {
        self.retry_at
    }

    pub(crate) fn retry_now(&mut self) {
        self.retry_at = None;
    }

    pub(crate) fn clock(&self) -> Time {
        self.clock
    }

    pub(crate) fn set_clock(&mut self, now: Time) {
        self.clock = self.clock.max(now);
    }

    /// Takes a buffer from the pool, and remembers a refusal for [`Disk::take_shortage`].
    pub(crate) fn take(&mut self, len: usize, buffers: &mut dyn Buffers) -> Option<BufferId> {
        self.note_taken(len, buffers.take(len))
    }

    pub(crate) fn note_taken(&mut self, len: usize, taken: Option<BufferId>) -> Option<BufferId> {
        if taken.is_none() {
            self.short_bytes = self.short_bytes.max(len);
        }
        taken
    }

    pub(crate) fn take_shortage(&mut self) -> usize {
        core::mem::take(&mut self.short_bytes)
    }

    pub(crate) fn release(&mut self, buffers: impl IntoIterator<Item = BufferId>) {
        self.outputs
            .extend(buffers.into_iter().map(Output::Release));
    }

    pub(crate) fn say(&mut self, output: Output) {
        self.outputs.push_back(output);
    }

    /// Changes with each operation and each output.
    pub(crate) fn progress(&self) -> (u64, usize) {
        (self.tickets, self.outputs.len())
    }

    pub(crate) fn has_output(&self) -> bool {
        !self.outputs.is_empty()
    }

    pub(crate) fn poll_output(&mut self) -> Option<Output> {
        self.outputs.pop_front()
    }

    pub(crate) fn has_op(&self) -> bool {
        !self.ops.is_empty()
    }

    pub(crate) fn poll_op(&mut self) -> Option<DiskOp> {
        self.ops.pop_front()
    }

    pub(crate) fn end_abandoned(&mut self) {
        self.abandoned = self.abandoned.saturating_sub(1);
    }

    pub(crate) fn has_abandoned(&self) -> bool {
        self.abandoned > 0
    }

    pub(crate) fn close(&mut self) {
        self.abandoned += self.in_flight.len() - self.ops.len();
        let buffers: Vec<_> = self.unfinished().filter_map(InFlight::own_buffer).collect();
        self.release(buffers);
        self.ops.clear();
        self.in_flight.clear();
        self.parked.clear();
        self.paused.clear();
        self.retry_at = None;
    }
}
