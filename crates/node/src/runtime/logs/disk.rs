//! Carries out the disk operations of one core's logs and reports their results.
//!
//! Writes, reads and syncs go to io_uring (`reactor/ring.rs`). Opening, renaming and freeing go to
//! blocking threads (`datadir/files.rs`). An operation holds its file and buffer until it
//! completes. A file with a hard link is copied before it is written (`datadir/hard_links.rs`).
//! Only reads are retried, to get around bad sectors (`datadir/unreadable.rs`). Packed segments
//! and dense parts take another way: see `disk/packing.rs`. So may small writes of blocks: see
//! `disk/journal.rs`. A write into a dense part waits for its cut, as one waits for a copy.

mod journal;
mod packing;
mod write_back;

use super::headroom::Share;
use crate::datadir::dense::{self, DensePart, DenseSize};
use crate::datadir::files::{Job, LogDirectory, disk_error, file_name};
use crate::datadir::hard_links::{Change, ChangeQueue, OwnedWrite, is_linked};
use crate::datadir::packed::{PackedCopy, Pages};
use crate::datadir::spares::Spares;
use crate::datadir::unreadable::{ReadRetry, is_unreadable};
use crate::reactor::buffers::Pool;
use crate::reactor::event_loop::SharedRing;
use crate::reactor::local::Signal;
use crate::reactor::ring::Transfer;
use crate::reactor::stages::Stage;
use crate::reactor::turn_clock;
pub(crate) use journal::CoreJournal;
use millrace_engine::buffers::Buffers;
use millrace_engine::shard::{CHECKPOINT_FILE, DiskError, DiskOp, DiskResult, FileName, Sharing};
use millrace_wire::journal::Patch;
use millrace_wire::limits::LINK_CHECK_MS;
use millrace_wire::packed::Table;
use millrace_wire::types::{Buckets, BufferId, FileId, LogId, Ticket, Time};
use packing::{Errands, Finished};
use std::cell::RefCell;
use std::collections::{BTreeMap, VecDeque};
use std::fs::File;
use std::future::poll_fn;
use std::os::fd::AsRawFd;
use std::os::unix::fs::FileExt;
use std::rc::Rc;
use std::sync::Arc;
use std::task::Poll;
use std::time::{Duration, Instant};

/// The file of a job that concerns the log's directory.
const NO_FILE: FileId = FileId(u64::MAX);
/// More writes than a log ever has in flight.
const MOST_UNSETTLED: usize = 1024;

/// An operation that has ended, and the log that it belongs to.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Done {
    pub(crate) log: usize,
    pub(crate) ticket: Ticket,
    pub(crate) result: DiskResult,
}

/// A job for a blocking thread.
#[derive(Debug)]
pub(crate) struct Request {
    log: usize,
    ticket: Ticket,
    file: FileId,
    log_dir: LogDirectory,
    job: Job,
    /// What to write to the file that the job opens.
    write: Option<OwnedWrite>,
    /// The file that the job frees.
    freed: Option<Arc<File>>,
    /// The dense part of the file that it writes to.
    dense: Option<Arc<DensePart>>,
    spares: Arc<Spares>,
}

/// The result of a request.
#[derive(Debug)]
pub(crate) struct Outcome {
    log: usize,
    ticket: Ticket,
    file: FileId,
    job: Job,
    opened: Result<Option<OpenFile>, DiskError>,
    written: DiskResult,
    write_began: Option<Instant>,
}

impl Request {
    /// The log, if the job gives it space for records.
    pub(crate) fn growing_log(&self) -> Option<usize> {
        match self.job {
            Job::Provide { is_sparse, .. } => (!is_sparse).then_some(self.log),
            Job::Allocate { is_for_records, .. } => is_for_records.then_some(self.log),
            _ => None,
        }
    }

    /// Runs the job, blocking the calling thread. `share` limits a growing log.
    pub(crate) fn carry_out(mut self, share: Option<Share>) -> Outcome {
        let segment_bytes = self.spares.segment_bytes();
        let floor = |room| share.map_or(0, |it| it.floor_bytes(room, segment_bytes));
        let directory = &self.log_dir.directory;
        let done = if self.growing_log().is_some() && self.spares.withholds(directory, floor) {
            Err(DiskError::NoSpace)
        } else {
            self.log_dir.carry_out(self.job, &self.spares)
        };
        if let Some(file) = self.freed.take() {
            self.spares.freeing.close(file);
        }
        let mut written = Ok(done.as_ref().map_or(0, |(_, answer)| *answer));
        let opened = done.map(|(file, answer)| {
            let mut open = OpenFile::new(file?, self.job.opened(), 0, None);
            written = self
                .work_on(&mut open, answer)
                .map_err(|it| disk_error(&it));
            open.settled = self.log_dir.settled(&open.file);
            open.dense_size = open.dense.as_ref().map(|it| it.size()).unwrap_or_default();
            Some(open)
        });
        Outcome {
            opened,
            written,
            write_began: self.write.map(|write| write.began),
            log: self.log,
            ticket: self.ticket,
            file: self.file,
            job: self.job,
        }
    }

    /// Does the rest of a job that has opened a file, and returns the answer for the log.
    fn work_on(&self, open: &mut OpenFile, answer: usize) -> std::io::Result<usize> {
        open.dense = self.dense.clone();
        if let Some(write) = &self.write {
            if let Some(part) = &open.dense {
                part.cut(write.position, open.file.clone())?;
            }
            return open.file.write_at(write.bytes.bytes(), write.position);
        }
        let Job::Open(FileName::Segment(_)) = self.job else {
            return Ok(answer);
        };
        let path = self.log_dir.path(open.name);
        let Some(table) = Table::open(&Pages::of(&open.file))? else {
            open.dense = DensePart::open(&path, open.file.clone())?.map(Arc::new);
            return Ok(0);
        };
        // A crash in the swap may have left it.
        dense::remove(&path)?;
        Ok(open.table.insert(Arc::new(table)).end() as usize)
    }
}

/// Where the blocking threads of a core take their work from.
#[derive(Debug, Default)]
pub(crate) struct Requests {
    queue: RefCell<VecDeque<Request>>,
    signal: Signal,
    /// Wakes the task that takes only names.
    name_signal: Signal,
}

impl Requests {
    /// Takes a request. Naming a segment goes first, because acknowledgements wait for it.
    fn take(&self, only_names: bool) -> Option<Request> {
        let mut queue = self.queue.borrow_mut();
        match queue.iter().position(|it| matches!(it.job, Job::Name(_))) {
            Some(at) => queue.remove(at),
            None if only_names => None,
            None => queue.pop_front(),
        }
    }

    /// Waits for the next request.
    pub(crate) async fn next(&self, only_names: bool) -> Request {
        let signal = if only_names {
            &self.name_signal
        } else {
            &self.signal
        };
        poll_fn(|context| {
            let request = self.take(only_names);
            request.map_or_else(
                || {
                    signal.register(context.waker());
                    Poll::Pending
                },
                Poll::Ready,
            )
        })
        .await
    }
}

pub(crate) struct Disk {
    ring: SharedRing,
    operations: Vec<Option<Operation>>,
    unused: Vec<usize>,
    logs: Vec<Log>,
    requests: Rc<Requests>,
    errands: Rc<Errands>,
    spares: Arc<Spares>,
    journal: CoreJournal,
    /// Operations that the journal has ended.
    ended: VecDeque<Done>,
}

struct Log {
    id: LogId,
    log_dir: LogDirectory,
    writes: Buckets,
    files: BTreeMap<FileId, OpenFile>,
    /// Queued changes for each file that has a hard link. The queue stays until it is empty, even
    /// after the file was replaced with a copy.
    change_queues: BTreeMap<FileId, ChangeQueue>,
    /// The file being renamed, and since when.
    naming: Option<(FileId, Instant)>,
    copy: Option<PackedCopy>,
    /// Durable writes that have ended past the settled prefix of their file: start and end.
    unsettled: BTreeMap<(FileId, u64), u64>,
    is_packing_urgent: bool,
    /// The segment file that was last found without a hard link, and until when that counts.
    unlinked: Option<(FileId, Instant)>,
}

#[derive(Clone, Debug)]
struct OpenFile {
    file: Arc<File>,
    name: FileName,
    /// Length of the file prefix in which writes need no sync flag.
    settled: u64,
    /// None unless the file is packed.
    table: Option<Arc<Table>>,
    dense: Option<Arc<DensePart>>,
    /// That of the dense part after the last write-back or cut; 0 without one.
    dense_size: DenseSize,
}

impl OpenFile {
    fn new(file: File, name: FileName, settled: u64, table: Option<Table>) -> OpenFile {
        OpenFile {
            file: Arc::new(file),
            name,
            settled,
            table: table.map(Arc::new),
            dense: None,
            dense_size: DenseSize::default(),
        }
    }
}

struct Operation {
    log: usize,
    ticket: Ticket,
    file: FileId,
    buffer: Option<BufferId>,
    /// When a write was handed over.
    write_began: Option<Instant>,
    transfer: Transfer,
    /// Retry state of a read that hit unreadable pages.
    retry: Option<Box<ReadRetry>>,
    /// What the journal had for a read when that began.
    patch: Patch,
    /// Whether the journal could have taken this write.
    is_small_append: bool,
    /// Keeps the file open until the operation completes.
    open: OpenFile,
}

impl Operation {
    /// Handles a completion. Returns the next read if this read hit unreadable pages.
    fn retry_read(&mut self, count: i32) -> Option<Transfer> {
        let Transfer::Read {
            fd,
            to,
            len,
            position,
        } = self.transfer
        else {
            return None;
        };
        match &mut self.retry {
            Some(retry) => retry.ended(count),
            None => {
                let is_whole = count == 0 || count as u32 == len;
                if is_whole || (count < 0 && !is_unreadable(-count)) {
                    return None;
                }
                let file_len = self.open.file.metadata().map_or(0, |found| found.len());
                let retry = if count < 0 {
                    ReadRetry::new(position, len as usize, file_len, -count)
                } else if position + (count as u64) < file_len {
                    ReadRetry::after_short(position, len as usize, count as usize)
                } else {
                    return None;
                };
                self.retry = Some(Box::new(retry));
            }
        }
        let span = self.retry.as_ref()?.next()?;
        Some(Transfer::Read {
            fd,
            to: to.wrapping_add(span.start),
            len: span.len as u32,
            position: span.position,
        })
    }

    /// Fills in the unreadable pages. Returns the result of the whole read.
    fn fill(&self, retry: &ReadRetry) -> i32 {
        let Transfer::Read { to, len, .. } = self.transfer else {
            unreachable!("only reads are retried");
        };
        // SAFETY: the buffer is held until after this, and the kernel is done with it.
        let bytes = unsafe { std::slice::from_raw_parts_mut(to, len as usize) };
        retry.finish(bytes)
    }
}

impl Disk {
    pub(crate) fn new(ring: SharedRing, spares: Arc<Spares>, journal: CoreJournal) -> Disk {
        Disk {
            ring,
            operations: Vec::new(),
            unused: Vec::new(),
            logs: Vec::new(),
            requests: Rc::default(),
            errands: Rc::default(),
            spares,
            journal,
            ended: VecDeque::new(),
        }
    }

    /// Adds a log whose checkpoint is open.
    pub(crate) fn add_log(&mut self, id: LogId, log_dir: LogDirectory, checkpoint: File) {
        let settled = log_dir.settled(&checkpoint);
        let open = OpenFile::new(checkpoint, FileName::Checkpoint, settled, None);
        self.logs.push(Log {
            id,
            log_dir,
            writes: Buckets::default(),
            files: BTreeMap::from([(CHECKPOINT_FILE, open)]),
            change_queues: BTreeMap::new(),
            naming: None,
            copy: None,
            unsettled: BTreeMap::new(),
            is_packing_urgent: false,
            unlinked: None,
        });
    }

    /// A log's directory, and the checkpoint that is open in it.
    pub(super) fn directory_of(&self, log: usize) -> (LogDirectory, Arc<File>) {
        let checkpoint = self.open_file(log, CHECKPOINT_FILE).file;
        (self.logs[log].log_dir.clone(), checkpoint)
    }

    /// Leaves a log as [`Disk::add_log`] made it. None of its operations may be under way.
    pub(super) fn close_segments(&mut self, log: usize) {
        let log = &mut self.logs[log];
        log.files.retain(|file, _| *file == CHECKPOINT_FILE);
        log.change_queues.retain(|file, _| *file == CHECKPOINT_FILE);
        log.unsettled.clear();
        (log.copy, log.unlinked) = (None, None);
    }

    /// Lets packing run flat out while any log of the node needs that.
    pub(super) fn set_packing_urgent(&mut self, log: usize, is_urgent: bool) {
        if std::mem::replace(&mut self.logs[log].is_packing_urgent, is_urgent) != is_urgent {
            self.spares.pace.note_urgency(is_urgent);
            if is_urgent {
                self.journal.hurry();
            }
        }
    }

    /// How long the writes of a log took.
    pub(super) fn writes(&self, log: usize) -> Buckets {
        self.logs[log].writes
    }

    pub(crate) fn requests(&self) -> Rc<Requests> {
        self.requests.clone()
    }

    pub(crate) fn errands(&self) -> Rc<Errands> {
        self.errands.clone()
    }

    fn start_errand(&mut self, log: usize, operation: DiskOp) {
        let patch = match operation {
            DiskOp::Read {
                file,
                position,
                len,
                ..
            } => (self.journal.decider).patch_for((log, file), position..position + len as u64),
            _ => Patch::default(),
        };
        let (state, spares) = (&mut self.logs[log], self.spares.clone());
        self.errands.start(log, state, operation, patch, spares);
    }

    pub(crate) fn end_errand(&mut self, finished: Finished, pool: &mut Pool) -> Done {
        let log = &mut self.logs[finished.log];
        finished.apply(log, pool)
    }

    /// Starts an operation of a log. Its buffer is held from now on.
    pub(crate) fn start(&mut self, now: Time, log: usize, operation: DiskOp, pool: &mut Pool) {
        if self.offer(now, log, operation, pool) {
            return;
        }
        let ticket = operation.ticket();
        match operation {
            DiskOp::Open { file, name, .. } => self.queue_job(log, ticket, file, Job::Open(name)),
            DiskOp::Provide {
                file,
                may_reuse,
                is_sparse,
                leaves_room,
                ..
            } => {
                let job = Job::Provide {
                    may_reuse,
                    is_sparse,
                    leaves_room,
                };
                self.queue_job(log, ticket, file, job);
            }
            DiskOp::Allocate {
                file,
                len,
                is_for_records,
                ..
            } => {
                let job = Job::Allocate {
                    name: self.open_file(log, file).name,
                    len,
                    is_for_records,
                };
                self.queue_job(log, ticket, NO_FILE, job);
            }
            DiskOp::Pack { .. }
            | DiskOp::Swap { .. }
            | DiskOp::Discard { .. }
            | DiskOp::Unpack { .. } => self.start_errand(log, operation),
            DiskOp::Name { file, base, .. } => self.change(log, ticket, file, Change::Name(base)),
            DiskOp::Free {
                file, is_reusable, ..
            } => self.change(log, ticket, file, Change::Free { is_reusable }),
            DiskOp::Create { file, header, .. } => {
                self.queue_job(log, ticket, file, Job::Create(header))
            }
            DiskOp::Keep {
                kept, is_forced, ..
            } => self.queue_job(log, ticket, NO_FILE, Job::Keep { kept, is_forced }),
            DiskOp::Unkeep { kept, .. } => self.queue_job(log, ticket, NO_FILE, Job::Unkeep(kept)),
            DiskOp::SyncDirectory { .. } => {
                self.queue_job(log, ticket, NO_FILE, Job::SyncDirectory)
            }
            DiskOp::Write { .. } | DiskOp::Read { .. } | DiskOp::Sync { .. } => {
                self.start_transfer(log, operation, pool)
            }
        }
    }

    fn start_transfer(&mut self, log: usize, operation: DiskOp, pool: &mut Pool) {
        let ticket = operation.ticket();
        match operation {
            DiskOp::Write {
                file,
                position,
                buffer,
                start,
                len,
                sharing,
                ..
            } => {
                let open = self.open_file(log, file);
                assert!(open.table.is_none(), "a packed file takes no write");
                // A link that is newer than the check in `offer` counts once the journal is done.
                let is_journalled = || self.journal.decider.end_in((log, file)) > 0;
                let needs_cut = position < open.dense_size.end;
                if needs_cut || self.logs[log].needs_copy(file) && !is_journalled() {
                    let bytes = &pool.bytes(buffer)[start..start + len];
                    let write = OwnedWrite::new(bytes, position);
                    self.logs[log].change_queues.entry(file).or_default();
                    return self.change(log, ticket, file, Change::Write(write));
                }
                pool.hold(buffer);
                let from = pool.address(buffer, start..start + len);
                let transfer = Transfer::Write {
                    fd: open.file.as_raw_fd(),
                    from,
                    len: len as u32,
                    position,
                    durable: position + len as u64 > open.settled,
                };
                let is_small = sharing != Sharing::Never;
                self.journal.direct_writes += usize::from(is_small);
                self.transfer(log, ticket, file, Some(buffer), open, transfer)
                    .is_small_append = is_small;
            }
            DiskOp::Read {
                file,
                position,
                buffer,
                len,
                ..
            } => {
                let to = pool.bytes_mut(buffer)[..len].as_mut_ptr();
                pool.hold(buffer);
                let open = self.open_file(log, file);
                if open.table.is_some() || position < open.dense_size.end {
                    return self.start_errand(log, operation);
                }
                let transfer = Transfer::Read {
                    fd: open.file.as_raw_fd(),
                    to,
                    len: len as u32,
                    position,
                };
                let bytes = position..position + len as u64;
                let patch = self.journal.decider.patch_for((log, file), bytes);
                self.transfer(log, ticket, file, Some(buffer), open, transfer)
                    .patch = patch;
            }
            DiskOp::Sync { file, .. } => {
                let open = self.open_file(log, file);
                let fd = open.file.as_raw_fd();
                self.transfer(log, ticket, file, None, open, Transfer::Sync { fd });
            }
            _ => panic!("{operation:?} is no transfer"),
        }
    }

    fn open_file(&self, log: usize, file: FileId) -> OpenFile {
        let open = self.logs[log].files.get(&file);
        open.expect("the file is open").clone()
    }

    /// Starts a change to a file, or queues it if the file has a queue.
    fn change(&mut self, log: usize, ticket: Ticket, file: FileId, change: Change) {
        if let Some(queue) = self.logs[log].change_queues.get_mut(&file) {
            queue.waiting.push_back((ticket, change));
            self.start_next_change(log, file);
        } else {
            self.begin(log, ticket, file, change);
        }
    }

    /// Starts a file's next queued change once no other change is in flight.
    fn start_next_change(&mut self, log: usize, file: FileId) {
        let writes = |operation: &Operation| {
            (operation.log, operation.file) == (log, file) && operation.write_began.is_some()
        };
        let is_written = self.operations.iter().flatten().any(writes);
        let state = &mut self.logs[log];
        let Some(queue) = state.change_queues.get_mut(&file) else {
            return;
        };
        if queue.is_busy || is_written || state.naming.is_some_and(|it| it.0 == file) {
            return;
        }
        if let Some((ticket, change)) = queue.waiting.pop_front() {
            queue.is_busy = true;
            self.begin(log, ticket, file, change);
        } else if !queue.may_be_stale {
            state.change_queues.remove(&file);
        }
    }

    fn begin(&mut self, log: usize, ticket: Ticket, file: FileId, change: Change) {
        let state = &mut self.logs[log];
        match change {
            Change::Write(write) => {
                let open = state.files.get(&file).expect("the file is open");
                let job = Job::Separate(open.name);
                self.request(log, ticket, file, job, Some(write));
            }
            Change::Name(base) => {
                state.naming = Some((file, Instant::now()));
                self.queue_job(log, ticket, file, Job::Name(base));
            }
            Change::Free { is_reusable } => {
                let name = self.open_file(log, file).name;
                self.queue_job(log, ticket, file, Job::Free(name, is_reusable));
            }
        }
    }

    fn queue_job(&mut self, log: usize, ticket: Ticket, file: FileId, job: Job) {
        self.request(log, ticket, file, job, None);
    }

    fn request(
        &mut self,
        log: usize,
        ticket: Ticket,
        file: FileId,
        job: Job,
        write: Option<OwnedWrite>,
    ) {
        // Operations that still use the file keep it open.
        let freed = matches!(job, Job::Free(..)).then(|| self.logs[log].files.remove(&file));
        let request = Request {
            freed: freed.flatten().map(|open| open.file),
            dense: (self.logs[log].files.get(&file)).and_then(|it| it.dense.clone()),
            log,
            ticket,
            file,
            log_dir: self.logs[log].log_dir.clone(),
            job,
            write,
            spares: self.spares.clone(),
        };
        self.requests.queue.borrow_mut().push_back(request);
        self.requests.signal.notify();
        if matches!(job, Job::Name(_)) {
            self.requests.name_signal.notify();
        }
    }

    fn transfer(
        &mut self,
        log: usize,
        ticket: Ticket,
        file: FileId,
        buffer: Option<BufferId>,
        open: OpenFile,
        transfer: Transfer,
    ) -> &mut Operation {
        let write = matches!(transfer, Transfer::Write { .. });
        if let Transfer::Write { len, .. } = transfer {
            self.spares.pace.write_begins(len as usize);
        }
        let operation = Operation {
            log,
            ticket,
            file,
            buffer,
            write_began: write.then(turn_clock::recent),
            transfer,
            retry: None,
            patch: Patch::default(),
            is_small_append: false,
            open,
        };
        let name = self.unused.pop().unwrap_or(self.operations.len());
        if name == self.operations.len() {
            self.operations.push(None);
        }
        self.ring.borrow_mut().transfer(transfer, name as u64);
        self.operations[name].insert(operation)
    }

    /// The next transfer that has ended; its buffer is no longer held.
    pub(super) fn completed(&mut self, now: impl Fn() -> Time, pool: &mut Pool) -> Option<Done> {
        if let Some(done) = self.ended.pop_front() {
            return Some(done);
        }
        let (name, mut count) = self.ring.borrow_mut().transferred()?;
        if name == journal::WRITE {
            self.journal_written(now(), count);
            return self.completed(now, pool);
        }
        let slot = &mut self.operations[name as usize];
        let under_way = slot.as_mut().expect("an operation ends once");
        if let Some(next) = under_way.retry_read(count) {
            self.ring.borrow_mut().transfer(next, name);
            return self.completed(now, pool);
        }
        let operation = slot.take().expect("just seen");
        self.unused.push(name as usize);
        if let Some(retry) = &operation.retry {
            count = operation.fill(retry);
            let path = self.logs[operation.log].log_dir.path(operation.open.name);
            report_unreadable(&path, count, retry.lost());
        }
        self.journal.direct_writes -= usize::from(operation.is_small_append);
        if let Some(buffer) = operation.buffer {
            if let (Transfer::Read { position, .. }, 1..) = (operation.transfer, count) {
                let bytes = &mut pool.held_bytes_mut(buffer)[..count as usize];
                operation.patch.apply(position, bytes);
            }
            pool.unhold(buffer);
        }
        if let Some(began) = operation.write_began {
            self.spares.pace.write_ends();
            let took_us = (turn_clock::recent() - began).as_micros() as u64;
            let log = &mut self.logs[operation.log];
            log.writes.record(took_us);
            if let Transfer::Write {
                durable: true,
                position,
                ..
            } = operation.transfer
                && count > 0
            {
                log.settle(operation.file, position, count as u64);
            }
            if operation.file == CHECKPOINT_FILE {
                Stage::Checkpoint.took_us(took_us);
            }
            if !log.change_queues.is_empty() {
                self.start_next_change(operation.log, operation.file);
            }
        }
        let result = result_of(count);
        Some(Done {
            log: operation.log,
            ticket: operation.ticket,
            result,
        })
    }

    /// Applies the result of a blocking thread's job.
    pub(super) fn finished(&mut self, outcome: Outcome) -> Done {
        let (log, file) = (outcome.log, outcome.file);
        let is_copied = outcome.opened.is_ok();
        let result = outcome.opened.and_then(|opened| {
            self.logs[log].apply(file, outcome.job, opened);
            outcome.written
        });
        let state = &mut self.logs[log];
        // The job may have linked a file into `salvaged/`.
        state.unlinked = None;
        if let Some(began) = outcome.write_began {
            state.writes.record(began.elapsed().as_micros() as u64);
        }
        if matches!(outcome.job, Job::Name(_))
            && let Some((_, began)) = state.naming.take()
        {
            Stage::Roll.ended(began);
        }
        if let Some(queue) = state.change_queues.get_mut(&file) {
            queue.is_busy = false;
            match outcome.job {
                Job::Separate(_) => queue.may_be_stale = !is_copied,
                Job::Free(..) => queue.may_be_stale = false,
                _ => {}
            }
            self.start_next_change(log, file);
        }
        Done {
            log,
            ticket: outcome.ticket,
            result,
        }
    }
}

/// The result of a transfer that has ended with so many bytes, or a negative errno.
fn result_of(count: i32) -> DiskResult {
    usize::try_from(count).map_err(|_| disk_error(&std::io::Error::from_raw_os_error(-count)))
}

fn report_unreadable(path: &std::path::Path, count: i32, pages: usize) {
    let path = path.display();
    match count {
        0.. if pages == 0 => {}
        0.. => tracing::warn!(%path, pages, "the device cannot read a part of a file: it counts \
            as damaged"),
        errno => tracing::error!(%path, errno = -errno, "the whole file is unreadable"),
    }
}

impl Log {
    /// Whether a write over settled bytes needs the sync flag on this file system.
    fn syncs_overwrites(&self) -> bool {
        self.files[&CHECKPOINT_FILE].settled == 0
    }

    /// Whether a write must go to a copy of its file, because that has or had a hard link.
    fn needs_copy(&mut self, id: FileId) -> bool {
        self.change_queues.contains_key(&id) || self.is_linked(id)
    }

    fn is_linked(&mut self, id: FileId) -> bool {
        let now = turn_clock::recent();
        if self
            .unlinked
            .is_some_and(|(known, until)| known == id && now < until)
        {
            return false;
        }
        let is_linked = is_linked(&self.files[&id].file);
        if !is_linked && id != CHECKPOINT_FILE {
            self.unlinked = Some((id, now + Duration::from_millis(LINK_CHECK_MS)));
        }
        is_linked
    }

    /// A write with the sync flag has ended, so later writes over its bytes need none.
    fn settle(&mut self, file: FileId, position: u64, len: u64) {
        if self.syncs_overwrites() {
            return;
        }
        let Some(open) = self.files.get_mut(&file) else {
            return;
        };
        if self.unsettled.len() >= MOST_UNSETTLED {
            self.unsettled.clear();
        }
        let end = self.unsettled.entry((file, position)).or_default();
        *end = (position + len).max(*end);
        while let Some((&start, &end)) = self
            .unsettled
            .range((file, 0)..=(file, open.settled))
            .next()
        {
            self.unsettled.remove(&start);
            open.settled = open.settled.max(end);
        }
    }

    /// Updates the table of open files after a successful job.
    fn apply(&mut self, id: FileId, job: Job, opened: Option<OpenFile>) {
        if let Job::Name(base) = job {
            let open = self.files.get_mut(&id).expect("a named file is open");
            open.name = FileName::Segment(base);
        }
        if let Some(open) = opened {
            let (name, replaces) = (open.name, matches!(job, Job::Separate(_)));
            let was_open = self.files.insert(id, open).is_some();
            assert!(was_open == replaces, "{} opened twice", file_name(name));
        }
    }
}

#[cfg(test)]
#[path = "disk_tests.rs"]
mod tests;
