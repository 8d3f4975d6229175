//! Lets the small blocks of a core's logs share one write (`wire/src/journal.rs` has the format).
//!
//! It stands between the logs' disk operations and the disk, and a log sees no difference:
//!
//! * A small write of blocks is complete once the journal has it. One write of the journal is in
//!   flight, always on fresh pages. `crowd.rs` decides whether the journal is used at all.
//! * Those blocks stay in memory, in a *generation*, and correct every read of their file.
//! * A generation ends after two seconds, or at half of the ring. It is then *written back* into
//!   the segments, and both marks *retire* it. Only then are its slots used again.
//! * Any other operation on those bytes waits for that. So a replay never undoes a truncation, and
//!   never writes into another file of the same name.
//!
//! A log first names the journal in its checkpoint, so that a start notices a missing file. Without
//! room in the ring, or after an error, blocks go straight into their files.

mod crowd;

use crate::faults::{Fault, active};
use crate::wal::op::{DiskError, DiskOp, DiskResult};
use core::ops::Range;
use crowd::Crowd;
pub use crowd::Switch;
use millrace_wire::journal::{Mark, Pages, Patch, SegmentId};
use millrace_wire::limits::{
    DISK_ALIGNMENT, JOURNAL_GENERATION_MS, JOURNAL_PACE_PAGES, JOURNAL_PACE_US, JOURNAL_RETRY_S,
    JOURNAL_WRITE_PAGES,
};
use millrace_wire::types::{FileId, Ticket, Time};
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

const PAGE: usize = DISK_ALIGNMENT;
const GENERATION_US: u64 = JOURNAL_GENERATION_MS * 1000;

/// An open file: the index of its log among those of the core, and its id in that log.
pub type OpenFile = (usize, FileId);
/// The blocks of one generation.
pub type Patches = BTreeMap<OpenFile, Patch>;

/// A small write of blocks.
#[derive(Clone, Copy, Debug)]
pub struct Append {
    /// Its file, as the log knows it.
    pub file: OpenFile,
    /// The same file, as a replay finds it.
    pub segment: SegmentId,
    /// Where in it.
    pub position: u64,
    /// Names the operation.
    pub ticket: Ticket,
}

/// What the journal asks of the shell. At most one of each kind is under way.
#[derive(Clone, Debug)]
pub enum Task {
    /// Durably make the file anew, with this mark. Then call [`Journal::on_created`].
    Create(Mark),
    /// Durably write so many bytes of the buffer there. Then call [`Journal::on_written`].
    Write {
        /// Where in the journal's file.
        position: u64,
        /// How many bytes.
        len: usize,
    },
    /// Durably write the patches, and then each copy of the mark. Then call
    /// [`Journal::on_retired`].
    WriteBack(Arc<Patches>, Mark),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum File {
    /// None takes blocks. A new one is made once the old one is empty and the core is crowded, and
    /// not before this time.
    Unusable(Time),
    Wanted,
    Creating,
    InUse,
}

/// An append whose pages are not durable yet.
#[derive(Clone, Copy, Debug)]
struct Unanswered {
    log: usize,
    ticket: Ticket,
    len: usize,
    /// The number after its last page.
    end: u64,
}

/// A generation that has ended.
#[derive(Clone, Debug)]
struct Ended {
    patches: Arc<Patches>,
    /// The number after its last page.
    end: u64,
    /// When its write-back may begin. None while that is under way.
    due: Option<Time>,
}

/// The journal of one core.
#[derive(Clone, Debug)]
pub struct Journal {
    crowd: Crowd,
    file: File,
    /// What both marks say, but with the present durable end.
    mark: Mark,
    /// The pages in flight, which follow the durable end. The queued ones follow those.
    flying: usize,
    queued: Pages,
    /// The next write waits until then, unless much is queued.
    paced_until: Time,
    unanswered: VecDeque<Unanswered>,
    current: Patches,
    current_since: Time,
    ended: Option<Ended>,
    /// An operation waits, so the current generation ends as soon as it can.
    is_awaited: bool,
}

impl Journal {
    /// A journal with a ring of so many pages. Its logs must have a clone of `switch`.
    pub fn new(switch: Switch, slots: u32) -> Journal {
        Journal {
            crowd: Crowd::new(switch),
            file: File::Unusable(Time(0)),
            mark: Mark::first(slots),
            flying: 0,
            queued: Pages::default(),
            paced_until: Time(0),
            unanswered: VecDeque::new(),
            current: Patches::new(),
            current_since: Time(0),
            ended: None,
            is_awaited: false,
        }
    }

    /// A log begins a small write of blocks, while `others` such writes go straight to files.
    /// Returns whether the journal is in use.
    pub fn note_write(&mut self, now: Time, log: usize, others: usize) -> bool {
        let is_busy = others > 0 || !self.unanswered.is_empty();
        self.crowd.note(now, log, is_busy);
        let may_begin = matches!(self.file, File::Unusable(until) if until <= now);
        if self.crowd.is_crowded(now) && may_begin && self.is_empty() {
            self.file = File::Wanted;
        }
        self.crowd.switch(now, self.file == File::InUse)
    }

    /// Takes a write that need not wait, unless the journal has no room for it.
    pub fn append(&mut self, now: Time, append: Append, bytes: &[u8]) -> bool {
        let needed = self.live_pages() + Pages::most_for(bytes.len()) as u64;
        let has_room = needed <= self.mark.slots.into() || active(Fault::JournalOverwritesLive);
        if self.file != File::InUse || !has_room {
            return false;
        }
        if self.current.is_empty() {
            self.current_since = now;
        }
        let patch = self.current.entry(append.file).or_default();
        for (position, page) in (append.position..).step_by(PAGE).zip(bytes.chunks(PAGE)) {
            patch.add(position, self.queued.add(append.segment, position, page));
        }
        self.unanswered.push_back(Unanswered {
            log: append.file.0,
            ticket: append.ticket,
            len: bytes.len(),
            end: self.queued_end(),
        });
        true
    }

    fn queued_end(&self) -> u64 {
        self.mark.durable_end + (self.flying + self.queued.count()) as u64
    }

    fn live_pages(&self) -> u64 {
        self.queued_end() - self.mark.first_live
    }

    /// Whether all blocks are in their files.
    pub fn is_empty(&self) -> bool {
        self.current.is_empty() && self.ended.is_none()
    }

    /// Whether [`Journal::poll`] surely has no task. This needs no clock.
    pub fn is_idle(&self) -> bool {
        self.file != File::Wanted && self.is_empty()
    }

    /// The older one first.
    fn generations(&self) -> impl Iterator<Item = &Patches> {
        let ended = self.ended.iter().map(|it| &*it.patches);
        ended.chain([&self.current])
    }

    /// The position after the last page that a file lacks; 0 if it lacks none.
    pub fn end_in(&self, file: OpenFile) -> u64 {
        let patches = self.generations().filter_map(|it| it.get(&file));
        patches.map(Patch::end).max().unwrap_or(0)
    }

    /// Whether any file of this log lacks blocks.
    pub fn holds(&self, log: usize) -> bool {
        let files = (log, FileId(0))..=(log, FileId(u64::MAX));
        self.generations()
            .any(|it| it.range(files.clone()).next().is_some())
    }

    /// Whether an operation must wait. Ask again after each [`Journal::on_retired`].
    pub fn must_wait(&self, log: usize, op: &DiskOp) -> bool {
        match *op {
            DiskOp::Write { file, position, .. } => {
                position < self.end_in((log, file)) && !active(Fault::JournalUndoesCut)
            }
            DiskOp::Name { file, .. }
            | DiskOp::Free { file, .. }
            | DiskOp::Sync { file, .. }
            | DiskOp::Pack { file, .. }
            | DiskOp::Swap { file, .. }
            | DiskOp::Unpack { file, .. } => self.end_in((log, file)) > 0,
            DiskOp::Open { .. } | DiskOp::Keep { .. } | DiskOp::SyncDirectory { .. } => {
                self.holds(log)
            }
            DiskOp::Read { .. }
            | DiskOp::Provide { .. }
            | DiskOp::Create { .. }
            | DiskOp::Allocate { .. }
            | DiskOp::Discard { .. }
            | DiskOp::Unkeep { .. } => false,
        }
    }

    /// Ends the current generation early, because an operation waits for it.
    pub fn hurry(&mut self) {
        self.is_awaited = !self.current.is_empty();
    }

    /// Whether the write-back should run flat out, because the ring is filling.
    pub fn is_filling(&self) -> bool {
        self.live_pages() >= u64::from(self.mark.slots) * 5 / 8
    }

    /// What corrects a read of these bytes. Ask when the read begins: the blocks may reach the file
    /// and leave the memory while it is under way.
    pub fn patch_for(&self, file: OpenFile, bytes: Range<u64>) -> Patch {
        let mut patch = Patch::default();
        for lacking in self.generations().filter_map(|it| it.get(&file)) {
            patch.add_from(lacking, bytes.clone());
        }
        patch
    }

    /// Gives up the file once it is empty. A new one is made, not before `until`.
    pub fn replace_file(&mut self, until: Time) {
        if self.file == File::InUse {
            self.file = File::Unusable(until);
            self.hurry();
        }
    }

    /// The next task. A write is put into `buffer`, which must stay as it is until it has ended.
    pub fn poll(&mut self, now: Time, buffer: &mut [u8]) -> Option<Task> {
        if self.file == File::Wanted {
            (self.file, self.mark) = (File::Creating, Mark::first(self.mark.slots));
            return Some(Task::Create(self.mark));
        }
        if self.write_due().is_some_and(|due| due <= now) {
            return Some(self.write(now, buffer));
        }
        if self.end_due().is_some_and(|due| due <= now) {
            self.queued.end_page();
            self.is_awaited = false;
            self.ended = Some(Ended {
                patches: Arc::new(core::mem::take(&mut self.current)),
                end: self.queued_end(),
                due: Some(now),
            });
        }
        self.write_back_due().filter(|due| *due <= now)?;
        let ended = self.ended.as_mut().expect("it is due");
        ended.due = None;
        let mark = Mark {
            first_live: ended.end,
            ..self.mark
        };
        Some(Task::WriteBack(ended.patches.clone(), mark))
    }

    /// When [`Journal::poll`] has work, unless something else happens first.
    pub fn timeout(&self) -> Option<Time> {
        Time::earliest(&[self.write_due(), self.end_due(), self.write_back_due()])
    }

    fn write_due(&self) -> Option<Time> {
        match self.queued.count() {
            _ if self.flying > 0 => None,
            0 => None,
            JOURNAL_PACE_PAGES.. => Some(Time(0)),
            _ => Some(self.paced_until),
        }
    }

    fn end_due(&self) -> Option<Time> {
        let is_early = self.is_awaited || self.live_pages() >= u64::from(self.mark.slots) / 2;
        let wait_us = if is_early { 0 } else { GENERATION_US };
        let may_end = self.ended.is_none() && !self.current.is_empty();
        may_end.then(|| self.current_since.plus_us(wait_us))
    }

    fn write_back_due(&self) -> Option<Time> {
        let ended = self.ended.as_ref()?;
        ended.due.filter(|_| self.mark.durable_end >= ended.end)
    }

    fn write(&mut self, now: Time, buffer: &mut [u8]) -> Task {
        let (first, slots) = (self.mark.durable_end, u64::from(self.mark.slots));
        let until_wrap = (slots - first % slots) as usize;
        self.flying = self.queued.count().min(JOURNAL_WRITE_PAGES).min(until_wrap);
        let len = self.flying * PAGE;
        self.queued.take(first, &mut buffer[..len]);
        // A lone log, or a producer that awaits each append, would gain nothing from a pause.
        let mut logs = self.unanswered.iter().map(|it| it.log);
        let first_log = logs.next();
        if logs.any(|it| Some(it) != first_log) {
            self.paced_until = now.plus_us(JOURNAL_PACE_US);
        }
        let position = self.mark.position_of(first);
        Task::Write { position, len }
    }

    /// The file is there, or could not be made.
    pub fn on_created(&mut self, now: Time, is_there: bool) {
        assert_eq!(self.file, File::Creating, "only a task ends");
        self.file = match is_there {
            true => File::InUse,
            false => File::Unusable(after_failure(now)),
        };
    }

    /// The write has ended. `answer` gets the log, ticket and result of each append that ends.
    ///
    /// After an error all unanswered appends fail, as their own writes would have. They may be in
    /// the file nevertheless, so they are written back like any others.
    pub fn on_written(
        &mut self,
        now: Time,
        result: DiskResult,
        mut answer: impl FnMut(usize, Ticket, DiskResult),
    ) {
        assert!(self.flying > 0, "only a task ends");
        let error = match result {
            Ok(len) => (len < self.flying * PAGE).then_some(DiskError::NoSpace),
            Err(error) => Some(error),
        };
        if error.is_some() {
            self.flying += core::mem::take(&mut self.queued).count();
            self.replace_file(after_failure(now));
        }
        self.mark.durable_end += core::mem::take(&mut self.flying) as u64;
        let has_ended = |it: &mut Unanswered| it.end <= self.mark.durable_end;
        while let Some(one) = self.unanswered.pop_front_if(has_ended) {
            answer(one.log, one.ticket, error.map_or(Ok(one.len), Err));
        }
    }

    /// The write-back has ended. If it has failed, it is repeated.
    pub fn on_retired(&mut self, now: Time, has_failed: bool) {
        let ended = self.ended.as_mut().expect("only a task ends");
        if has_failed {
            ended.due = Some(now.plus_us(GENERATION_US));
            self.replace_file(after_failure(now));
        } else {
            self.mark.first_live = ended.end;
            self.ended = None;
        }
    }
}

fn after_failure(now: Time) -> Time {
    now.plus_us(JOURNAL_RETRY_S * 1_000_000)
}
