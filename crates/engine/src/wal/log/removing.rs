//! Takes blocks out of the log: truncations at its end, and trims at its start.

use super::Log;
use crate::buffers::Buffers;
use crate::faults::{self, Fault};
use crate::wal::files::AfterGap;
use crate::wal::job::Job;
use crate::wal::job::truncate::Truncation;
use crate::wal::output::{Output, State};
use crate::wal::retention;
use crate::wal::write::cursors::Mark;
use crate::wal::write::open::OpenBlock;
use millrace_wire::block::BlockHeader;
use millrace_wire::checkpoint::LogStart;
use millrace_wire::streams::Tag;
use millrace_wire::types::{BlockNo, BufferId, Offset, Time};

impl Log {
    /// Whether a truncation at `from` can start. A truncation reads the blocks before `from` in the
    /// last segment that it keeps, so damage among them must be repaired first.
    pub fn can_truncate(&self, from: BlockNo) -> bool {
        let stays = self.files.segments.before(from);
        let damaged = stays.and_then(|one| self.files.damage.first_in(one.base()));
        self.is_ready() && damaged.is_none_or(|block| block >= from)
    }

    /// Removes the open block and all blocks from `from` on, if [`Log::can_truncate`]. `Truncated`
    /// follows, unless the truncation finds new damage and changes nothing.
    pub fn truncate(&mut self, from: BlockNo) {
        if !self.can_truncate(from) {
            return;
        }
        let is_held = (self.log_start().block..=self.log_end()).contains(&from);
        let is_free = !self.files.is_committed(from) || faults::active(Fault::TruncateBelowCommit);
        assert!(is_held, "a truncation at {from}, outside the log");
        assert!(is_free, "a truncation at {from}, below the committed end");
        self.discard_open();
        if from == self.log_end() {
            return self.files.disk.say(Output::Truncated);
        }
        self.job = Job::Truncate(Box::new(Truncation::new(from, None, &mut self.files)));
    }

    /// Whether the scrub has found `from` damaged, and the log can end there now.
    pub fn can_cut(&self, from: BlockNo) -> bool {
        self.files.damage.site(from).is_some() && self.can_truncate(from)
    }

    /// As [`Log::truncate`], even for committed blocks. They go to `salvaged/` first.
    pub fn cut(&mut self, from: BlockNo) {
        assert!(self.can_cut(from), "only damage costs committed blocks");
        self.discard_open();
        self.job = Job::Truncate(Box::new(Truncation::cut(from, &mut self.files)));
    }

    /// As follower: removes all blocks and restarts the log at `start`; `Truncated` follows.
    pub fn reset(&mut self, start: LogStart) {
        if !self.is_ready() {
            return;
        }
        assert!(
            !self.files.is_committed(start.block),
            "nothing committed lies after the new start"
        );
        self.discard_open();
        // Erase old blocks from the new start on first: they would not chain to that start.
        let from = start.block.min(self.log_end());
        let reset = Truncation::new(from, Some(start), &mut self.files);
        self.job = Job::Truncate(Box::new(reset));
    }

    /// As mirror: resets the log, and continues it with the block at the start of `buffer`, which
    /// the log takes. With `keeps`, the old records go to `salvaged/` first; see [`Output::Skip`].
    pub fn skip(
        &mut self,
        start: LogStart,
        buffer: BufferId,
        header: BlockHeader,
        keeps: bool,
        buffers: &dyn Buffers,
    ) {
        if !self.is_ready() {
            return self.files.disk.release([buffer]);
        }
        assert!(
            !self.files.is_committed(start.block),
            "a skip leads forward"
        );
        let tag = Tag::in_block(buffers.bytes(buffer), &header);
        let has_stream = tag.is_some_and(|it| it.label.is_some());
        self.files.note_load();
        self.files.after_gap = Some(AfterGap {
            buffer,
            header,
            has_stream,
            lacks_space: false,
        });
        if !keeps {
            return self.reset(start);
        }
        let from = start.block.min(self.log_end());
        self.job = Job::Truncate(Box::new(Truncation::keeping_all(
            from,
            start,
            &mut self.files,
        )));
    }

    /// Lets the truncation or reset that has just begun link the blocks from `first` on into
    /// `salvaged/`.
    pub fn keep_truncated(&mut self, first: Option<BlockNo>) {
        if let (Job::Truncate(truncation), Some(first)) = (&mut self.job, first) {
            truncation.keep_from(first);
        }
    }

    /// Removes all blocks and files, and restarts the log at block 0; `Truncated` follows.
    /// If it `keeps` the records, they go to `salvaged/` first.
    pub fn delete(&mut self, keeps: bool) {
        if self.is_ready() {
            self.discard_open();
            self.job = Job::Truncate(Box::new(Truncation::deletion(keeps, &mut self.files)));
        }
    }

    /// Whether a truncation or a reset is under way. The log takes no blocks meanwhile.
    pub fn is_truncating(&self) -> bool {
        self.job.truncation().is_some()
    }

    /// The first block that the running truncation removes. `log_end` changes only on completion.
    pub fn truncating_from(&self) -> Option<BlockNo> {
        self.certain_truncation().map(Truncation::from)
    }

    /// The new log start, during a reset.
    pub fn resetting_to(&self) -> Option<LogStart> {
        self.certain_truncation()?.new_start()
    }

    pub(super) fn certain_truncation(&self) -> Option<&Truncation> {
        self.job.truncation().filter(|it| !it.is_tentative())
    }

    /// Removes whole committed segments below `to`. This is allowed while a truncation waits for
    /// writes, because those writes may need the freed space.
    pub fn trim(&mut self, to: BlockNo) {
        if self.would_trim(to) {
            self.files.trim(to);
        }
    }

    /// Whether [`Log::trim`] would remove a segment now.
    pub fn would_trim(&self, to: BlockNo) -> bool {
        let may_trim =
            self.state == State::Open && self.job.truncation().is_none_or(Truncation::waits);
        may_trim && self.files.first_after_trim(to).is_some()
    }

    /// As leader: where retention and a committed `mark` want the log to start, for [`Log::trim`].
    /// Unless appends lack room, some segments stay for a mirror's `needed` block.
    pub fn retention_point(
        &self,
        now: Time,
        mark: Option<Mark>,
        needed: Option<BlockNo>,
    ) -> Option<BlockNo> {
        // A mirror that lags must not make the primary's appends fail.
        let needed =
            needed.filter(|_| !self.files.disk.is_full() && self.retention_refuses().is_none());
        retention::point(now, mark, needed, &self.files)
    }

    /// Replaces the configured retention.
    pub fn set_retention(&mut self, retention: retention::Retention) {
        self.files.config.retention = retention;
    }

    /// As leader: when the oldest segment becomes too old.
    pub fn retention_timeout(&self, mark: Option<Mark>) -> Option<Time> {
        if !self.is_ready() {
            return None;
        }
        retention::timeout(mark, &self.files)
    }

    /// The age of the newest segment below `end` that is too old to keep, if there is one.
    pub fn expired_us(&self, now: Time, end: BlockNo) -> Option<u64> {
        retention::expired_us(now, end, &self.files)
    }

    /// As leader: `[bytes used, limit]` if the log has reached the size at which appends fail.
    pub fn retention_refuses(&self) -> Option<[u64; 2]> {
        let most = self.files.config.retention.refuse_bytes?;
        let held = self.record_bytes();
        (held >= most).then_some([held, most])
    }

    /// The bytes that count against a limit (`retention/sizes.rs`), with the open block, and
    /// without the bookkeeping.
    pub fn record_bytes(&self) -> u64 {
        let open = self.open.as_ref().map(OpenBlock::header);
        let open = open.filter(|header| header.record_count > 0);
        self.files.record_bytes() + open.map_or(0, |header| header.padded_len() as u64)
    }

    /// The part of [`Log::bytes`] that blocks without records take.
    pub fn bookkeeping_bytes(&self) -> u64 {
        self.files.bookkeeping_bytes()
    }

    /// Whether a cursor that moves between these offsets leaves a segment behind.
    pub fn ends_segment(&self, from: Offset, to: Offset) -> bool {
        self.files.segments.begins_between(from, to)
    }
}
