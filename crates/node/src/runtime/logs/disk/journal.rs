//! Carries out what a core's journal decides (`engine/src/journal.rs`).
//!
//! Its pages go to io_uring, like any write of blocks. A blocking thread makes its file and writes
//! its generations back (`write_back.rs`).

use super::write_back::{Target, WriteBack};
use super::{Disk, Done, result_of};
use crate::datadir::dense::{DensePart, DenseSize};
use crate::datadir::files::{AlignedBytes, disk_error};
use crate::datadir::hard_links::is_linked;
use crate::datadir::journal::create;
use crate::reactor::buffers::Pool;
use crate::reactor::local::Signal;
use crate::reactor::ring::Transfer;
use crate::reactor::turn_clock;
use millrace_engine::buffers::Buffers;
use millrace_engine::journal::{Append, Journal, OpenFile, Patches, Switch, Task};
use millrace_engine::shard::{DiskError, DiskOp, FileName, Sharing};
use millrace_wire::journal::{Mark, SegmentId};
use millrace_wire::limits::{DISK_ALIGNMENT, JOURNAL_WRITE_PAGES, LINK_CHECK_MS};
use millrace_wire::types::Time;
use std::cell::Cell;
use std::collections::VecDeque;
use std::fs::File;
use std::io;
use std::os::fd::AsRawFd;
use std::path::PathBuf;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::Instant;

/// The name of the journal's write in the ring. No other operation has such a high one.
pub(super) const WRITE: u64 = u32::MAX as u64;

/// What a blocking thread has done.
pub(crate) enum Finished {
    Created(io::Result<File>),
    /// With the new size of each dense part.
    WrittenBack(io::Result<Vec<(OpenFile, DenseSize)>>),
}

type Job = Box<dyn FnOnce() -> Finished + Send>;

/// Where the blocking thread takes its work from. There is one job at a time.
#[derive(Default)]
pub(crate) struct Jobs {
    job: Cell<Option<Job>>,
    signal: Signal,
}

impl Jobs {
    pub(crate) async fn next(&self) -> Job {
        loop {
            if let Some(job) = self.job.take() {
                return job;
            }
            self.signal.wait().await;
        }
    }

    fn give(&self, job: impl FnOnce() -> Finished + Send + 'static) {
        assert!(self.job.replace(Some(Box::new(job))).is_none());
        self.signal.notify();
    }
}

pub(crate) struct CoreJournal {
    pub(super) decider: Journal,
    path: PathBuf,
    dsync: bool,
    file: Option<Arc<File>>,
    /// Until then, the file counts as free of hard links.
    unlinked_until: Time,
    /// The pages in flight.
    buffer: AlignedBytes,
    /// When each unanswered append began.
    began: VecDeque<Instant>,
    /// Small writes of blocks that are on their way straight to their files.
    pub(super) direct_writes: usize,
    /// The operations that wait for a write-back, with their logs. Their buffers are held.
    waiting: Vec<(usize, DiskOp)>,
    is_urgent: Arc<AtomicBool>,
    /// Whether write-backs may go into dense parts.
    is_dense: bool,
    jobs: Rc<Jobs>,
}

impl CoreJournal {
    pub(crate) fn new(
        switch: Switch,
        path: PathBuf,
        ring_bytes: usize,
        dsync: bool,
    ) -> CoreJournal {
        CoreJournal {
            decider: Journal::new(switch, (ring_bytes / DISK_ALIGNMENT) as u32),
            path,
            dsync,
            file: None,
            unlinked_until: Time(0),
            buffer: AlignedBytes::zeroed(JOURNAL_WRITE_PAGES * DISK_ALIGNMENT),
            began: VecDeque::new(),
            direct_writes: 0,
            waiting: Vec::new(),
            is_urgent: Arc::default(),
            is_dense: false,
            jobs: Rc::default(),
        }
    }

    pub(super) fn hurry(&mut self) {
        if !self.decider.is_empty() {
            self.decider.hurry();
            self.is_urgent.store(true, Relaxed);
        }
    }

    /// A link would go on changing, so the journal moves to a new file.
    fn check_link(&mut self, now: Time) {
        if now >= self.unlinked_until {
            self.unlinked_until = now.plus_us(LINK_CHECK_MS * 1000);
            if self.file.as_deref().is_some_and(is_linked) {
                self.decider.replace_file(now);
            }
        }
    }
}

fn buffer_of(op: DiskOp) -> Option<millrace_wire::types::BufferId> {
    match op {
        DiskOp::Write { buffer, .. } => Some(buffer),
        _ => None,
    }
}

impl Disk {
    pub(crate) fn journal_jobs(&self) -> Rc<Jobs> {
        self.journal.jobs.clone()
    }

    /// The space that a log's dense parts take. The log itself knows nothing of them.
    pub(crate) fn dense_bytes(&self, log: usize) -> u64 {
        let files = self.logs[log].files.values();
        files.map(|it| it.dense_size.file_bytes).sum()
    }

    /// Lets write-backs go into dense parts, or not.
    pub(crate) fn allow_dense(&mut self, is_allowed: bool) {
        self.journal.is_dense = is_allowed;
    }

    /// Whether the files of a log lack any of its blocks.
    pub(crate) fn is_in_journal(&self, log: usize) -> bool {
        self.journal.decider.holds(log)
    }

    /// Returns whether the journal has taken an operation, or makes it wait.
    pub(super) fn offer(&mut self, now: Time, log: usize, op: DiskOp, pool: &mut Pool) -> bool {
        if !self.journal.decider.is_empty() && self.must_wait(log, op) {
            // A segment is packed long before its log needs that, or else the packing is urgent.
            if !matches!(op, DiskOp::Pack { .. }) {
                self.journal.hurry();
            }
            buffer_of(op).into_iter().for_each(|it| pool.hold(it));
            self.journal.waiting.push((log, op));
            return true;
        }
        let DiskOp::Write {
            ticket,
            file,
            position,
            buffer,
            start,
            len,
            sharing: sharing @ (Sharing::NotYet | Sharing::Allowed),
        } = op
        else {
            return false;
        };
        let (journal, state) = (&mut self.journal, &mut self.logs[log]);
        // New blocks in the journal would make a repair of their file wait again and again.
        let is_write = |(own, op): &(usize, DiskOp)| *own == log && buffer_of(*op).is_some();
        if !journal.decider.note_write(now, log, journal.direct_writes)
            || sharing != Sharing::Allowed
            || journal.waiting.iter().any(is_write)
            || state.needs_copy(file)
        {
            return false;
        }
        let FileName::Segment(base) = state.files[&file].name else {
            panic!("only the blocks of a named file go by the journal");
        };
        journal.check_link(now);
        let append = Append {
            file: (log, file),
            segment: SegmentId {
                log: state.id,
                base,
            },
            position,
            ticket,
        };
        let bytes = &pool.bytes(buffer)[start..start + len];
        let is_taken = journal.decider.append(now, append, bytes);
        journal.began.extend(is_taken.then(turn_clock::recent));
        is_taken
    }

    /// The copy of a file with a hard link must also have the blocks that the journal holds.
    fn must_wait(&mut self, log: usize, op: DiskOp) -> bool {
        let decider = &self.journal.decider;
        decider.must_wait(log, &op)
            || matches!(op, DiskOp::Write { file, .. }
                if decider.end_in((log, file)) > 0 && self.logs[log].needs_copy(file))
    }

    /// Starts the journal's tasks. Returns when it has more, unless something else happens first.
    pub(crate) fn poll_journal(&mut self, now: impl Fn() -> Time) -> Option<Time> {
        if self.journal.decider.is_idle() {
            return None;
        }
        let now = now();
        while let Some(task) = (self.journal.decider).poll(now, self.journal.buffer.bytes_mut()) {
            let (journal, spares) = (&self.journal, self.spares.clone());
            match task {
                Task::Create(mark) => {
                    let (path, dsync) = (journal.path.clone(), journal.dsync);
                    let job = move || Finished::Created(create(&path, mark, dsync, &spares));
                    journal.jobs.give(job);
                }
                Task::Write { position, len } => {
                    let transfer = Transfer::Write {
                        fd: journal.file.as_ref().expect("it is in use").as_raw_fd(),
                        from: journal.buffer.bytes().as_ptr(),
                        len: len as u32,
                        position,
                        durable: !journal.dsync && self.logs[0].syncs_overwrites(),
                    };
                    // These bytes earn their credit when they are written back.
                    spares.pace.write_begins(0);
                    self.ring.borrow_mut().transfer(transfer, WRITE);
                }
                Task::WriteBack(patches, mark) => self.start_write_back(patches, mark),
            }
        }
        if self.journal.decider.is_filling() {
            self.journal.is_urgent.store(true, Relaxed);
        }
        self.journal.decider.timeout()
    }

    fn start_write_back(&mut self, patches: Arc<Patches>, mark: Mark) {
        let target = |(log, file): &OpenFile| {
            let log = &mut self.logs[*log];
            let open = log.files.get_mut(file).expect("the file is open");
            if self.journal.is_dense && open.dense.is_none() {
                let part = DensePart::empty(&log.log_dir.path(open.name), open.file.clone());
                open.dense = Some(Arc::new(part));
            }
            Target {
                padded: open.file.clone(),
                dense: open.dense.clone(),
            }
        };
        let write_back = WriteBack {
            targets: patches.keys().map(target).collect(),
            is_dense: self.journal.is_dense,
            patches,
            mark,
            journal: self.journal.file.clone().expect("it is in use"),
            dsync: self.journal.dsync,
            is_urgent: self.journal.is_urgent.clone(),
            spares: self.spares.clone(),
        };
        let job = move || Finished::WrittenBack(write_back.carry_out());
        self.journal.jobs.give(job);
    }

    /// The write of the journal has ended with so many bytes, or a negative errno.
    pub(super) fn journal_written(&mut self, now: Time, count: i32) {
        self.spares.pace.write_ends();
        let (journal, result) = (&mut self.journal, result_of(count));
        if let Err(error) = result {
            let path = journal.path.display();
            tracing::error!(%path, "a write of the journal failed: {}", error.text());
        }
        let answer = |log: usize, ticket, result| {
            let began = journal.began.pop_front().expect("each append has one");
            let took_us = (turn_clock::recent() - began).as_micros() as u64;
            self.logs[log].writes.record(took_us);
            self.ended.push_back(Done {
                log,
                ticket,
                result,
            });
        };
        journal.decider.on_written(now, result, answer);
    }

    /// Applies the result of the blocking thread's job.
    pub(crate) fn end_journal_job(&mut self, now: Time, finished: Finished, pool: &mut Pool) {
        let journal = &mut self.journal;
        let path = journal.path.display();
        match finished {
            Finished::Created(created) => {
                match &created {
                    Ok(_) => tracing::info!(%path, "small blocks now share a journal"),
                    Err(error) => tracing::warn!(%path, %error, "no journal is made: each small \
                        block gets its own write"),
                }
                journal.file = created.ok().map(Arc::new);
                journal.decider.on_created(now, journal.file.is_some());
            }
            Finished::WrittenBack(result) => {
                if let Err(error) = &result {
                    tracing::error!(%path, %error, "the journal is not written back; it keeps the \
                        blocks, and tries again");
                }
                journal.decider.on_retired(now, result.is_err());
                for ((log, file), size) in result.iter().flatten() {
                    let open = self.logs[*log].files.get_mut(file);
                    open.expect("the file is open").dense_size = *size;
                }
                self.resume(now, result.err().map(|it| disk_error(&it)), pool);
            }
        }
    }

    /// Starts the waiting operations again. After an `error` they fail, so that no stop hangs.
    fn resume(&mut self, now: Time, error: Option<DiskError>, pool: &mut Pool) {
        self.journal.is_urgent.store(false, Relaxed);
        for (log, op) in std::mem::take(&mut self.journal.waiting) {
            match error {
                None => self.start(now, log, op, pool),
                Some(error) => self.ended.push_back(Done {
                    log,
                    ticket: op.ticket(),
                    result: Err(error),
                }),
            }
            buffer_of(op).into_iter().for_each(|it| pool.unhold(it));
        }
        if self.logs.iter().any(|it| it.is_packing_urgent) {
            self.journal.hurry();
        }
    }
}
