//! The write-ahead log as its owner uses it: calls in, disk operations and outputs out.
//!
//! After every call that takes `&mut self`, the owner polls outputs and operations until none is
//! left. Work that gets no buffer waits for the next poll.
//!
//! The open block is sealed when it is full, when no earlier block is on its way to the disk, or
//! after `batch_timeout`. So an idle log writes one block for each append, and a busy log fills
//! its blocks. One background job runs at a time: see `job.rs`. Read `open.rs` next.

mod appending;
mod removing;

use super::config::Config;
use super::disk::{Purpose, Work};
use super::files::Files;
use super::job::truncate::Truncation;
use super::job::{Job, Progress};
use super::op::{DiskError, DiskOp, DiskResult, FileEntry};
use super::output::{
    Common, From, Health, Held, Load, Loaded, Output, RepairRefusal, SaveId, ScrubReport, State,
    Wanted,
};
use super::packing::Packer;
use super::read::loads::Loads;
use super::read::recent::InMemory;
use super::recovery::Recovery;
use super::retention::ends::EndSearch;
use super::retention::summary::Summaries;
use super::scrub::Scrub;
use super::scrub::damage::{Range, Site};
use super::write::cursors::Cursors;
use super::write::hints::HintTimer;
use super::write::open::OpenBlock;
use super::write::segments::NextFile;
use crate::buffers::Buffers;
use crate::faults::{self, Fault};
use millrace_wire::block::BlockHeader;
use millrace_wire::body::ReplicaHistory;
use millrace_wire::checkpoint::{Checkpoint, History, LogStart};
use millrace_wire::limits::{
    BLOCK_HEADER, DISK_ALIGNMENT, SEGMENT_HEADER, SPACE_RESERVE, STOP_ZERO_MS,
};
use millrace_wire::producers::Producer;
use millrace_wire::segment::file_name;
use millrace_wire::streams::{LogKind, Tag};
use millrace_wire::summary::Summary;
use millrace_wire::types::{BlockNo, BufferId, Epoch, Offset, Tick, Ticket, Time};

/// One log on one node.
#[derive(Debug)]
pub struct Log {
    state: State,
    files: Files,
    open: Option<OpenBlock>,
    loads: Loads,
    job: Job,
    scrub: Scrub,
    summaries: Summaries,
    ends: EndSearch,
    packer: Packer,
    /// When blocks last waited for their file because of packing.
    waited_for_packing_at: Option<Time>,
    /// The save of the first checkpoint; none while the log is blank.
    created: Option<SaveId>,
    hints: HintTimer,
    /// When the durable end last moved.
    quiet_since: Time,
    /// A stopping log zeroes leftovers until this time.
    zero_until: Time,
    has_saved_stop: bool,
    has_disk_error: bool,
}

/// Driving the log.
impl Log {
    /// Starts the recovery of a log whose directory holds `entries`.
    pub fn new(config: Config, entries: &[FileEntry], now: Time) -> Log {
        let fits = config.segment_bytes >= (SEGMENT_HEADER + config.block_bytes()) as u64;
        assert!(
            fits && config.max_block_bytes > BLOCK_HEADER && config.write_depth > 0,
            "bounds are checked with the configuration"
        );
        let mut log = Log {
            state: State::Recovering,
            open: None,
            loads: Loads::default(),
            job: Job::Recover(Box::new(Recovery::new(entries))),
            scrub: Scrub::new(now, &config),
            summaries: Summaries::new(now),
            ends: EndSearch::default(),
            packer: Packer::default(),
            waited_for_packing_at: None,
            created: None,
            hints: HintTimer::default(),
            quiet_since: now,
            zero_until: now,
            has_saved_stop: false,
            has_disk_error: false,
            files: Files::new(config),
        };
        log.advance_time(now);
        log
    }

    /// Hands over the summary that the last process saved. Call it before recovery ends.
    pub fn set_summary(&mut self, summary: Summary) {
        self.summaries.set_found(summary);
    }

    /// The summary to save, if one is due. Ask about once a second, and a last time after the stop.
    pub fn poll_summary(&mut self, now: Time, is_last: bool) -> Option<Summary> {
        self.summaries
            .poll(now, is_last, self.scrub.unread(), &self.files)
    }

    /// Updates the log's clock, which gives disk operations and segments their start time.
    pub fn advance_time(&mut self, now: Time) {
        self.files.disk.set_clock(now);
    }

    /// The next operation for the disk.
    pub fn poll_op(&mut self, buffers: &mut dyn Buffers) -> Option<DiskOp> {
        self.files.disk.poll_op().or_else(|| {
            self.pump(buffers);
            self.files.disk.poll_op()
        })
    }

    /// Whether an operation is queued. Only without one does [`Log::poll_op`] look for work.
    pub fn has_op(&self) -> bool {
        self.files.disk.has_op()
    }

    /// The next output.
    pub fn poll_output(&mut self) -> Option<Output> {
        self.files.disk.poll_output()
    }

    /// Whether [`Log::poll_output`] has an output.
    pub fn has_output(&self) -> bool {
        self.files.disk.has_output()
    }

    /// A disk operation ended.
    pub fn on_disk(
        &mut self,
        now: Time,
        ticket: Ticket,
        result: DiskResult,
        buffers: &mut dyn Buffers,
    ) {
        if self.is_closed() {
            return self.files.disk.end_abandoned();
        }
        self.advance_time(now);
        let (purpose, op) = self.files.disk.in_flight(ticket);
        let is_optional = self.is_optional(purpose, op);
        // A stopping log does not retry on a full disk: the write was never reported as durable.
        let may_retry = self.state != State::Stopping && !is_optional;
        let files = &mut self.files;
        match files.disk.complete(ticket, result, may_retry) {
            None => {}
            Some((Purpose::Load(id), result)) => self.loads.on_read(id, result, files, buffers),
            Some((Purpose::Pack, result)) => self.on_packing(result),
            // Another error closes the log, because it is unknown which file has the name then.
            Some((Purpose::Background(Work::Swap), result @ (Ok(_) | Err(DiskError::NoSpace)))) => {
                self.on_packing(result);
            }
            Some((_, Err(DiskError::NoSpace))) if is_optional => self.on_no_space(purpose, op),
            Some((_, Err(error))) => return self.fail_at(purpose, error),
            Some((Purpose::Write(number), Ok(_))) => {
                files.writer.on_written(number);
                if !files.is_journalled(op) {
                    self.hints.on_written();
                }
            }
            Some((Purpose::Save, Ok(_))) => files.saver.on_written(&mut files.disk),
            Some((Purpose::SegmentHeader, Ok(_))) => files.segments.on_done(true),
            Some((Purpose::Leftovers, Ok(_))) => files.segments.on_zeroed(),
            Some((Purpose::ZeroAhead, Ok(_))) => files.on_zeroed(true),
            Some((Purpose::Allocate, Ok(bytes))) => files.on_allocated(bytes as u64),
            Some((Purpose::Provide | Purpose::Name, Ok(answer))) => {
                files.segments.on_done(true);
                files.disk.found_space();
                if purpose == Purpose::Name {
                    self.advance();
                    self.raise_hints();
                } else {
                    files
                        .segments
                        .on_provided(answer, files.config.prepares_late);
                }
            }
            Some((Purpose::Background(work), Ok(count))) => {
                files.reader.on_done(count, buffers);
                self.on_background(now, work, op, count as u64);
            }
        }
        self.advance();
        self.pump(buffers);
    }

    fn on_packing(&mut self, result: DiskResult) {
        if let Some(damaged) = self.packer.on_done(result, &mut self.files) {
            self.suspect(damaged);
        }
    }

    /// Whether the log goes on without an operation that finds no space.
    fn is_optional(&self, purpose: Purpose, op: DiskOp) -> bool {
        match purpose {
            // A repair that waited for space would hold up the trims that make some.
            Purpose::Background(Work::Repair | Work::Rewrite) => {
                matches!(op, DiskOp::Unpack { .. })
            }
            Purpose::Provide | Purpose::Name | Purpose::Allocate | Purpose::ZeroAhead => true,
            _ => false,
        }
    }

    fn on_no_space(&mut self, purpose: Purpose, op: DiskOp) {
        let files = &mut self.files;
        match (purpose, op) {
            (
                _,
                DiskOp::Provide {
                    leaves_room: true, ..
                },
            ) => {
                files.segments.on_done(false);
                self.packer.found_tight();
            }
            (Purpose::Provide | Purpose::Name, _) => {
                files.segments.on_done(false);
                files.disk.found_no_space();
            }
            (Purpose::Allocate, _) => files.on_allocated(0),
            (Purpose::ZeroAhead, _) => files.on_zeroed(false),
            (Purpose::Background(work), DiskOp::Unpack { header, .. }) => {
                files.steps.give_up(work, &mut files.disk);
                self.packer.found_no_room(files.disk.clock());
                if work == Work::Repair {
                    self.scrub.interrupt();
                }
                let text = format!(
                    "{} is damaged, and the disk has no room to unpack it; fix: free {} bytes, \
                     then run `millrace scrub --now` or restart the node",
                    file_name(header.base_block),
                    files.config.segment_bytes + SPACE_RESERVE
                );
                files.disk.say(Output::Health(Health::NotCopied(text)));
            }
            _ => {}
        }
    }

    /// A background operation has succeeded.
    fn on_background(&mut self, now: Time, work: Work, op: DiskOp, count: u64) {
        let files = &mut self.files;
        match (work, op, &mut self.job) {
            (_, DiskOp::Open { .. }, Job::Recover(it)) if count > 0 => it.on_packed(count, files),
            (_, DiskOp::Unpack { header, .. }, _) => {
                files.measure();
                if work == Work::Rewrite {
                    let what = format!(
                        "the header and the table of {}",
                        file_name(header.base_block)
                    );
                    files.disk.say(Output::Health(Health::Rewritten(what)));
                }
            }
            (Work::Repair, DiskOp::Create { file, header, .. }, _) => {
                files.on_created(file, header);
                self.scrub.interrupt();
            }
            (
                _,
                DiskOp::Keep {
                    is_forced: true, ..
                },
                _,
            ) if count == 0 => self.fail_at(Purpose::Background(Work::Keep), DiskError::NoSpace),
            (Work::Trim, ..) => files.disk.retry_now(),
            (Work::Keep, _, Job::Truncate(it)) => it.on_kept(count > 0),
            (Work::Scrub, ..) => self.scrub.on_read(now, count, &files.config),
            _ => {}
        }
    }

    fn advance(&mut self) {
        if self.files.advance() {
            self.quiet_since = self.files.disk.clock();
        }
    }

    /// Starts every operation that can start.
    fn pump(&mut self, buffers: &mut dyn Buffers) {
        if self.is_closed() {
            return;
        }
        self.files.disk.retry_writes();
        if self.files.sizes.is_full() != self.files.disk.is_full() {
            self.files.measure();
        }
        if self.state == State::Stopping {
            self.seal_open(buffers);
        }
        // A swap goes before the scrub and a trim, and after other queued steps.
        self.pack();
        if self.files.swapping.is_none() && self.has_background_work() {
            self.run_background(buffers);
            self.pack();
        } else if cfg!(debug_assertions) && self.files.swapping.is_none() {
            let before = self.files.disk.progress();
            self.run_background(buffers);
            self.pack();
            assert_eq!(before, self.files.disk.progress(), "no work is skipped");
        }
        if let Some(reason) = self.files.take_failure() {
            return self.fail(reason);
        }
        if self.state == State::Stopping {
            self.finish_stop(buffers);
        }
        if self.is_closed() {
            return;
        }
        let next_file = self.prepare(buffers);
        let files = &mut self.files;
        self.hints.watch(files.disk.clock(), files.hints_lag());
        files.saver.poll(&mut files.disk, buffers);
        if self.created.is_some_and(|id| files.saver.is_saved(id)) {
            files.poll_segments(next_file, buffers);
            let may_be_unfit = files.config.kind == LogKind::Pool || files.config.prepares_late;
            if may_be_unfit && !files.steps.is_empty() && !files.disk.has_background_op() {
                // A roll may wait for the removal of an unfit file, and no other event need follow.
                files
                    .steps
                    .start_next(&mut files.disk, &files.saver, buffers);
            }
            files.poll_writer();
            if let Job::Idle = self.job {
                self.loads.poll(files, buffers);
            }
        }
        let short_bytes = files.disk.take_shortage();
        files.relieve(short_bytes);
        if faults::active(Fault::AckEarly) {
            self.advance();
        }
    }

    /// Whether a job, a step, the scrub or the search for ends has anything to do or to release.
    fn has_background_work(&self) -> bool {
        let files = &self.files;
        !(matches!(self.job, Job::Idle)
            && files.steps.is_empty()
            && files.damage.is_empty()
            && files.sizes.unknown() == 0
            && files.reader.is_idle()
            && self.scrub.is_idle())
    }

    /// Whether the log only writes and reads blocks, and perhaps packs a segment.
    pub fn is_routine(&self) -> bool {
        self.state == State::Open && !self.files.disk.is_full() && !self.has_background_work()
    }

    /// Whether the log is routine, and all that it has begun are writes of blocks.
    pub fn only_writes_blocks(&self) -> bool {
        self.files.disk.only_writes_blocks() && self.is_routine() && !self.has_output()
    }

    fn pack(&mut self) {
        if self.is_ready() {
            self.packer.poll(&mut self.files);
        } else {
            self.packer.pause(&mut self.files);
        }
    }

    /// Prepares the newest file, and tells whether the next one may follow.
    fn prepare(&mut self, buffers: &mut dyn Buffers) -> NextFile {
        if self.is_truncating() || !self.serves() || self.has_saved_stop {
            return NextFile::Any;
        }
        // A stopping log needs space only for the block that is still open.
        let open_bytes = self.open.as_ref().map_or(0, |it| it.header().padded_len());
        if (self.is_ready() || self.open.is_some()) && self.files.prepare(open_bytes, buffers) {
            return NextFile::Waits;
        }
        let files = &self.files;
        if !self.is_ready() || !files.segments.lacks_next() {
            return NextFile::Any;
        }
        let next_file = self.packer.next_file(files);
        let is_stuck = |open: &OpenBlock| files.writer.is_idle() && !open.may_seal(files);
        if next_file == NextFile::Waits
            && (files.segments.needs_file() || self.open.as_ref().is_some_and(is_stuck))
        {
            self.waited_for_packing_at = Some(files.disk.clock());
        }
        next_file
    }

    /// Whether sealed segments are packed from now on.
    pub fn set_packing(&mut self, packs: bool) {
        if core::mem::replace(&mut self.files.config.packs, packs) != packs {
            self.files.measure();
            self.packer.begin(&self.files);
        }
    }

    /// Starts queued file changes (`steps.rs`). Runs the background job only when none is queued.
    fn run_background(&mut self, buffers: &mut dyn Buffers) {
        while !self.is_closed() && !self.files.disk.has_background_op() {
            let Files {
                steps, disk, saver, ..
            } = &mut self.files;
            if !steps.is_empty() {
                if steps.start_next(disk, saver, buffers).is_none() {
                    return;
                }
            } else if let Some(work) = self.run_job(buffers)
                && self.files.steps.is_empty()
            {
                let may_wait = matches!(work, Work::Recover | Work::FindEnd)
                    || work == Work::Scrub && self.scrub.may_wait();
                let Files { reader, disk, .. } = &mut self.files;
                return reader.poll(work, may_wait, disk, buffers);
            }
        }
    }

    /// Runs the background job until it must wait, and returns its kind. `None` if the job ended.
    fn run_job(&mut self, buffers: &mut dyn Buffers) -> Option<Work> {
        let files = &mut self.files;
        match self.job.run(files, buffers) {
            Progress::Idle => {
                let may_search = self.state == State::Open
                    && files.sizes.unknown() > 0
                    && files.damage.suspected().is_none()
                    && self.scrub.takes_repair();
                if may_search && self.ends.run(files, buffers).is_none() {
                    return Some(Work::FindEnd);
                }
                if self.state != State::Open || self.scrub.run(files, buffers).is_some() {
                    files.reader.release(&mut files.disk);
                }
                return Some(Work::Scrub);
            }
            Progress::Waits(work) => return Some(work),
            Progress::Refused(refusal) => self.close(State::Refused, Output::Refused(refusal)),
            Progress::Recovered(recovered) => {
                self.state = State::Open;
                let unread = self.summaries.restore(files);
                self.scrub.resume(unread, files);
                self.packer.begin(files);
                if recovered.end_offset > recovered.log_start.offset {
                    files.note_load();
                }
                self.created = (recovered.history != ReplicaHistory::Blank).then_some(SaveId(0));
                files.disk.say(Output::Recovered(recovered));
            }
            Progress::Truncated { is_done } => {
                if is_done {
                    self.loads.restart(files.writer.durable_end());
                    files.disk.say(Output::Truncated);
                }
                self.scrub.interrupt();
                self.files.save_damage();
            }
        }
        self.job = Job::Idle;
        None
    }

    /// When [`Log::on_time`] wants to be called.
    pub fn poll_timeout(&self) -> Option<Time> {
        let retry = self.files.disk.timeout();
        if !self.is_ready() {
            return retry;
        }
        let open = self.open.as_ref().filter(|open| open.may_seal(&self.files));
        let seal = open.map(|open| open.due(&self.files.config));
        let hints = self.hints.due(&self.files.config);
        let times = [
            retry,
            seal,
            hints,
            self.scrub.timeout(),
            self.packer.timeout(),
        ];
        Time::earliest(&times)
    }

    /// Handles expired timers: disk retries, sealing, the scrub and the hints.
    pub fn on_time(&mut self, now: Time, buffers: &mut dyn Buffers) {
        self.advance_time(now);
        self.files.disk.on_time();
        if !self.is_ready() {
            return;
        }
        self.seal_if_due(now, buffers);
        self.scrub.on_time(now, &self.files);
        self.packer.on_time(now);
        self.hints.watch(now, self.files.hints_lag());
        if self.hints.fires(now, &self.files.config) {
            self.raise_hints();
        }
    }

    fn raise_hints(&mut self) {
        if !self.is_truncating() && self.files.hints_lag() {
            self.files.save_hints();
        }
    }

    /// Changes the checkpoint; `Saved` follows unless the log is closed. The log must be recovered
    /// and created.
    pub fn save(&mut self, change: impl FnOnce(&mut Checkpoint)) -> SaveId {
        assert!(self.is_closed() || !self.is_blank(), "it has a checkpoint");
        let id = self.files.save(change);
        if self.checkpoint().history == History::Whole {
            // The replica has caught up, so no block is missing, even if the log is now shorter.
            self.files.damage.set_missing(None);
            self.save_damage();
        }
        id
    }

    /// Removes the doubt from the checkpoint. The same save records the blocks that replace it.
    pub fn end_doubt(&mut self) {
        if self.state == State::Open && self.checkpoint().doubt.is_some() {
            self.files.save(|saved| saved.doubt = None);
            self.raise_hints();
        }
    }

    /// Saves the present boot id, so that no later start reports this reboot.
    pub fn accept_boot(&mut self) {
        let boot_id = self.files.config.boot_id;
        if self.state == State::Open && self.checkpoint().boot_id != boot_id {
            self.files.save(|saved| saved.boot_id = boot_id);
            self.raise_hints();
        }
    }

    /// Writes a blank log's first checkpoint. Blocks are accepted at once, and written after it.
    pub fn create(&mut self, history: History) -> SaveId {
        assert!(self.state == State::Open && self.is_blank());
        *self.created.insert(self.files.save_first(history))
    }

    /// Refuses further appends, writes what was accepted, then the checkpoint; `Stopped` follows.
    pub fn stop(&mut self, now: Time, buffers: &mut dyn Buffers) {
        if !self.serves() {
            return self.close(State::Stopped, Output::Stopped);
        }
        (self.state, self.zero_until) = (State::Stopping, now.plus_us(STOP_ZERO_MS * 1000));
        self.pump(buffers);
    }

    fn finish_stop(&mut self, buffers: &mut dyn Buffers) {
        if self.files.disk.is_full() && self.files.writer.in_flight() == 0 {
            // Blocks that wait for space were never reported as durable, so they may be dropped.
            self.discard_open();
            self.files.writer.drop_waiting();
            if self.job.truncation().is_some_and(Truncation::waits) {
                self.job = Job::Idle;
            }
        }
        let works = self.open.is_some() || self.is_truncating() || self.files.works();
        if works || !self.loads.is_idle() {
            return;
        }
        if !self.is_blank() && !self.has_saved_stop {
            self.has_saved_stop = self.files.save_clean(self.zero_until, buffers);
        } else if self.files.saver.is_idle() {
            self.close(State::Stopped, Output::Stopped);
        }
    }

    /// Closes the log until a restart, for a reason that its owner found.
    pub fn latch(&mut self, reason: String) {
        if self.serves() {
            self.fail(reason);
        }
    }

    fn fail_at(&mut self, purpose: Purpose, error: DiskError) {
        self.has_disk_error = true;
        self.fail(format!("{}: {}", purpose.text(), error.text()));
    }

    /// Whether the error of a disk operation has closed the log. Unlike damage, that may pass.
    pub fn has_disk_error(&self) -> bool {
        self.has_disk_error && self.state == State::Failed
    }

    /// Whether the closed log has operations that may still change its files.
    pub fn has_abandoned_ops(&self) -> bool {
        self.files.disk.has_abandoned()
    }

    fn fail(&mut self, reason: String) {
        self.close(State::Failed, Output::Failed(reason));
    }

    fn close(&mut self, state: State, output: Output) {
        (self.state, self.job) = (state, Job::Idle);
        self.loads.close(&mut self.files.disk);
        self.discard_open();
        self.files.close();
        self.files.disk.say(output);
    }

    fn is_closed(&self) -> bool {
        matches!(self.state, State::Refused | State::Failed | State::Stopped)
    }

    fn serves(&self) -> bool {
        matches!(self.state, State::Open | State::Stopping)
    }

    fn is_ready(&self) -> bool {
        self.state == State::Open && !self.is_blank() && !self.is_truncating()
    }
}

/// Reading.
impl Log {
    /// Loads consecutive blocks below `end`, up to `max_bytes` of their size on disk. The first
    /// block is loaded even if it is larger.
    pub fn load(&mut self, request: u64, from: From, end: BlockNo, max_bytes: usize) -> Load {
        if !self.serves() {
            return Load::NotHeld;
        }
        self.loads.load(request, from, end, max_bytes, &self.files)
    }

    /// As [`Log::load`], but only if the block `from` is in memory.
    pub fn recent(&self, from: BlockNo, end: BlockNo, max_bytes: usize) -> Option<Loaded> {
        self.files.recent.load(from, end, max_bytes)
    }

    /// The blocks that share a buffer with the record at `offset`, from its block on. None if they
    /// must be loaded.
    pub fn in_memory(&self, offset: Offset) -> Option<InMemory<'_>> {
        self.files.recent.at(offset)
    }

    /// A client reads, so more recent blocks stay in memory for a while.
    pub fn note_reader(&mut self, now: Time) {
        self.files.recent.note_reader(now);
    }

    /// Takes back the buffer of a load, and keeps its blocks for other readers if they are
    /// committed.
    pub fn shelve(&mut self, loaded: Loaded, buffers: &dyn Buffers) {
        self.files.shelve(loaded, self.serves(), buffers);
    }

    /// Bytes of buffers that [`Log::relieve`] could free.
    pub fn spare_bytes(&self) -> usize {
        self.files.recent.spare_bytes(self.durable_end())
    }

    /// Finds the first batch below `end` with a record at or after `timestamp`; `Output::Found`
    /// follows. Reads the block headers of the first segment that may hold such a record, and of
    /// segments whose latest record time is still unknown.
    pub fn find(&mut self, request: u64, timestamp: u64, end: BlockNo) {
        if !self.serves() || !self.loads.find(request, timestamp, end, &self.files) {
            let result = Ok(None);
            self.files.disk.say(Output::Found { request, result });
        }
    }

    /// Lets the searches with these requests begin no further read. `Output::Found` still follows,
    /// but its result means nothing.
    pub fn end_searches(&mut self, is_meant: impl Fn(u64) -> bool) {
        self.loads.end_searches(is_meant);
    }

    /// Drops durable blocks from `block` on from memory, so that they are read from the disk.
    pub fn forget_recent(&mut self, block: BlockNo) {
        let forgotten = self.files.recent.forget(block, self.durable_end());
        self.files.disk.release(forgotten);
    }

    /// Evicts the oldest durable blocks from memory, to return `bytes` bytes to the buffer pool.
    pub fn relieve(&mut self, bytes: usize) {
        self.files.relieve(bytes);
    }
}

/// Damage and repair.
impl Log {
    /// Whether another voter can supply damaged blocks.
    pub fn repairs(&self) -> bool {
        self.files.config.repairs
    }

    /// The member list names the nodes from now on. The configuration may name former holders.
    pub fn forget_configured_members(&mut self) {
        if !faults::active(Fault::RosterFromConfiguration) {
            self.files.config.members.clear();
        }
    }

    /// Starts a pass of the scrub. False if the log is not open.
    pub fn scrub(&mut self, now: Time) -> bool {
        let scrubs = self.state == State::Open && !self.is_blank();
        if scrubs {
            self.scrub.start_pass(now, BlockNo(0)..self.durable_end());
        }
        scrubs
    }

    /// Reports of the running scrub pass and of the last finished pass.
    pub fn scrubs(&self) -> [Option<ScrubReport>; 2] {
        self.scrub.reports()
    }

    /// Reports that a load found `block` damaged. The scrub checks the block's segment next.
    pub fn suspect(&mut self, block: BlockNo) {
        if self.state == State::Open {
            self.files.suspect(block);
            self.save_damage();
        }
    }

    fn save_damage(&mut self) {
        if self.serves() && !self.is_truncating() {
            self.files.save_damage();
        }
    }

    /// The damaged blocks to fetch now.
    pub fn wanted(&self) -> impl Iterator<Item = Wanted> {
        let sites =
            (self.is_ready() && self.scrub.takes_repair()).then(|| self.files.damage.sites());
        let is_writable = |site: &&Site| {
            !(self.packer.lacks_room() && self.files.disk.is_packed(site.walk.place.file))
        };
        sites
            .into_iter()
            .flatten()
            .filter(is_writable)
            .map(|site| Wanted {
                from: site.walk.tail.next,
                prev_epoch: site.walk.tail.epoch,
                max_bytes: self.files.config.block_bytes() as u64,
            })
    }

    /// Overwrites damage with checked blocks from a member whose high watermark is `committed_end`.
    /// On success the log owns `buffer`; on refusal the caller keeps it.
    pub fn repair(
        &mut self,
        buffer: BufferId,
        headers: &[BlockHeader],
        committed_end: BlockNo,
    ) -> Result<(), RepairRefusal> {
        self.wanted().next().ok_or(RepairRefusal::NotWanted)?;
        self.scrub
            .repair(&mut self.files, buffer, headers, committed_end)
    }

    /// Gives up the damaged records of `block`, unless a repair is under way. Every other record
    /// stays at its offset. False if the scrub has not found that the block can be mended.
    pub fn mend(&mut self, block: BlockNo) -> bool {
        let Some(site) = self.files.damage.site(block).filter(|it| it.is_mendable) else {
            return false;
        };
        let walk = site.walk;
        if self.wanted().any(|it| it.from == block) {
            self.scrub.mend(&walk, &mut self.files);
        }
        true
    }

    /// How far this node may acknowledge: the durable end, or the first uncommitted damaged block.
    pub fn sound_end(&self) -> BlockNo {
        let damaged = self.files.damage.first_from(self.committed_end());
        damaged.unwrap_or(self.durable_end())
    }

    /// The first uncommitted damaged block, if the scrub confirmed it and truncation is possible.
    pub fn damaged_from(&self) -> Option<BlockNo> {
        let from = self.sound_end();
        (self.files.damage.site(from).is_some() && self.can_truncate(from)).then_some(from)
    }

    /// Whether any block is known or suspected to be damaged.
    pub fn has_damage(&self) -> bool {
        !self.files.damage.is_empty()
    }

    /// How many blocks are known or suspected to be damaged.
    pub fn damaged_blocks(&self) -> u64 {
        let ranges = self.faulty();
        ranges.iter().map(|((from, end), _)| end.0 - from.0).sum()
    }

    /// The damaged blocks that the scrub has found while no other voter could supply them.
    pub fn beyond_repair(&self) -> impl Iterator<Item = (Range, Time)> {
        let found = self.scrub.beyond_repair(self.log_start().block);
        found.map(|(block, since)| ((block, block.next()), since))
    }

    /// Ranges of damaged blocks, first and end, each with the time when it was found.
    pub fn faulty(&self) -> Vec<(Range, Time)> {
        self.files.damage.ranges(self.durable_end())
    }
}

/// Queries that need no disk read. Ends are exclusive.
impl Log {
    /// Whether the last attempt to get space failed. Blocks that need a new file wait for it.
    ///
    /// Kafka's groups first use up the file that they have. Their members and commits are records,
    /// and consumers need both to drain the other logs.
    pub fn is_full(&self) -> bool {
        let files = &self.files;
        let goes_on = || {
            self.tag().is_some_and(Tag::holds_kafka_groups)
                && !files.segments.needs_file()
                && files.segments.takes_records(files.config.block_bytes())
        };
        files.disk.is_full() && !goes_on()
    }

    /// Whether the disk is full, and an accepted block may have to wait for the next file.
    pub fn waits_for_space(&self) -> bool {
        let segments = &self.files.segments;
        let lacks_space = || !self.is_light() && !segments.is_allocated(DISK_ALIGNMENT);
        self.is_full() && (self.open.is_some() || segments.needs_file() || lacks_space())
    }

    /// Whether the log gets no whole files, because it is quiet or has no records.
    pub fn is_sparse(&self) -> bool {
        self.files.is_sparse()
    }

    /// How many sealed segments wait to be packed.
    pub fn unpacked_segments(&self) -> usize {
        self.files.sizes.unpacked().len()
    }

    /// Whether appends will soon wait for packing, or its space is needed.
    pub fn is_packing_urgent(&self) -> bool {
        !self.is_closed() && self.packer.is_urgent(&self.files)
    }

    /// When blocks last waited for their file because packing was behind.
    pub fn waited_for_packing_at(&self) -> Option<Time> {
        self.waited_for_packing_at
    }

    /// Start time of the oldest pending disk operation that appends, votes or elections wait for.
    pub fn owed_since(&self) -> Option<Time> {
        self.files.owed_since(self.quiet_since)
    }

    /// Start time of the oldest pending disk operation that a load may wait for.
    pub fn loads_wait_since(&self) -> Option<Time> {
        let holds_up = |(purpose, _): &(Purpose, Time)| {
            matches!(purpose, Purpose::Load(_) | Purpose::Background(Work::Swap))
                || self.is_truncating()
        };
        self.files
            .disk
            .purposes()
            .filter(holds_up)
            .map(|(_, since)| since)
            .min()
    }

    /// The buffer of the open block, and its header so far, without CRCs.
    pub fn open_block(&self) -> Option<(BufferId, BlockHeader)> {
        let open = self.open.as_ref()?;
        Some((open.buffer(), *open.header()))
    }

    /// Header CRC of a recent block, or of the last block of a segment.
    pub fn crc_of(&self, block: BlockNo) -> Option<u32> {
        self.files.crc_of(block)
    }

    /// Padded bytes of the blocks from `from` on, and the tick of the first (0 if there is none).
    /// None if the block is neither recent nor the first of a segment.
    pub fn rest_from(&self, from: BlockNo) -> Option<(u64, Tick)> {
        self.files.rest_from(from)
    }

    /// What the log is doing.
    pub fn state(&self) -> State {
        self.state
    }

    /// Whether the log has yet to be created: it has no checkpoint and no segment.
    pub fn is_blank(&self) -> bool {
        self.created.is_none()
    }

    /// End of the blocks that are durable here and known to be committed.
    pub fn committed_end(&self) -> BlockNo {
        self.files.committed_end()
    }

    /// Where the log begins.
    pub fn log_start(&self) -> LogStart {
        self.files.index.start()
    }

    /// End of the blocks that were sealed or received; the open block does not count.
    pub fn log_end(&self) -> BlockNo {
        self.files.index.tail().next
    }

    /// Offset after the last record of the block before `log_end`.
    pub fn end_offset(&self) -> Offset {
        self.files.index.tail().end_offset
    }

    /// Offset after the last record accepted, including the open block.
    pub fn open_end_offset(&self) -> Offset {
        let open = self.open.as_ref().map(|open| open.header().end_offset);
        open.unwrap_or(self.files.index.tail().end_offset)
    }

    /// The producer table as of the last sealed block, ascending by id.
    pub fn producers(&self) -> impl Iterator<Item = &Producer> {
        self.files.producers.sealed()
    }

    /// Time since the last append of the producer that the log has forgotten last.
    pub fn producer_memory_us(&self, now: Time) -> Option<u64> {
        now.0.checked_sub(self.files.producers.evicted?.0)
    }

    /// The cursor table, with the changes in the open block kept apart.
    pub fn cursors(&self) -> &Cursors {
        &self.files.producers.cursors
    }

    /// Epoch of the record before `offset`, which is at most the open end; 0 if it is not known.
    pub fn epoch_before(&self, offset: Offset) -> Epoch {
        self.files.index.epoch_before(offset)
    }

    /// Whether a reader's last batch, which is of `epoch` and ends at `offset`, is in this log.
    pub fn common(&self, epoch: Epoch, offset: Offset) -> Common {
        let end = self.open_end_offset();
        self.files.index.common(epoch, offset, end)
    }

    /// End of the durable blocks.
    pub fn durable_end(&self) -> BlockNo {
        self.files.writer.durable_end()
    }

    /// Offset after the last durable record.
    pub fn durable_offset(&self) -> Offset {
        self.files.writer.durable_offset()
    }

    /// Epoch of the block before `log_end`, 0 if there is none.
    pub fn last_epoch(&self) -> Epoch {
        self.files.index.tail().epoch
    }

    /// Tick of the last batch accepted, the open block's included.
    pub fn last_tick(&self) -> Tick {
        let open = self.open.as_ref().map(|open| open.header().last_tick);
        open.unwrap_or(self.files.index.tail().tick)
    }

    /// Bytes of blocks handed to the disk since the start, padding included.
    pub fn bytes_written(&self) -> u64 {
        self.files.writer.bytes_written()
    }

    /// Total size of the segment files. Only the used part of the newest file counts.
    pub fn bytes(&self) -> u64 {
        self.files.sizes.stored() + self.files.newest_bytes()
    }

    /// The space that the segment files take, with what is prepared ahead.
    pub fn disk_bytes(&self) -> u64 {
        self.files.sizes.stored() + self.files.segments.space_in_use()
    }

    /// The checkpoint as it will be after every save asked for so far.
    pub fn checkpoint(&self) -> &Checkpoint {
        self.files.saver.checkpoint()
    }

    /// Metadata of a block, if it is among the newest `HELD_BLOCKS`.
    pub fn held(&self, block: BlockNo) -> Option<Held> {
        self.files.index.held(block).copied()
    }

    /// Epoch of a block of the log, or of the block before the log start.
    pub fn epoch_of(&self, block: BlockNo) -> Option<Epoch> {
        self.files.index.epoch_of(block)
    }

    /// First block of this log that was written under `epoch`.
    pub fn first_of_epoch(&self, epoch: Epoch) -> Option<BlockNo> {
        self.files.index.first_of_epoch(epoch)
    }

    /// Offset after the last record below `block_end`. Known for recent blocks and the log start.
    pub fn end_offset_of(&self, block_end: BlockNo) -> Option<Offset> {
        self.files.index.end_offset_of(block_end)
    }
}
