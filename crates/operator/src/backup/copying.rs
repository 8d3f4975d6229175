//! Copies one log from the nodes that `run.rs` finds, and says why the copy is not complete.
//!
//! Any node with newer committed blocks extends the copy. Only a leader knows where the log ends,
//! and only once it has committed a block of its own epoch.

use super::source::{Stopped, Visit};
use millrace_node::offline::backup::removals::{Start, Starts};
use millrace_node::offline::backup::{Copy, Held, Refused};
use millrace_wire::block;
use millrace_wire::body::{BlocksOk, MetadataOk};
use millrace_wire::checkpoint::LogStart;
use millrace_wire::limits::MAX_BLOCK_BYTES;
use millrace_wire::streams::Tag;
use millrace_wire::types::{BlockNo, Epoch, LogId};
use std::io;
use std::time::Duration;

/// The progress of copying one log.
pub(super) struct OneLog {
    copy: Copy,
    is_in_pool: bool,
    from: BlockNo,
    /// The high watermark of a leader that has fewer blocks than the copy.
    short_leader: Option<BlockNo>,
    /// The block that the backup must reach. Each node's first answer gives a high watermark, and
    /// this is the highest of them.
    target: Option<BlockNo>,
    /// The highest epoch whose leader has the whole copy, and has reported its high watermark.
    led: Option<Epoch>,
    /// The lowest log start among the nodes that have trimmed the next block.
    resumes_at: Option<LogStart>,
    /// Records were trimmed before they were copied.
    has_new_gap: bool,
    /// How often that happened after this run had begun to copy the log.
    times_overtaken: u32,
    /// The log start at the leader, and the lowest at any node.
    leader_start: Option<Start>,
    lowest_start: Option<Start>,
    /// A node's blocks differ from the backup's.
    differs: bool,
}

/// How the copy of a log stands.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Outcome {
    /// It holds all that was committed when the command began.
    Complete,
    /// As `Complete`, but retention removed some records before they were copied.
    NewGap,
    /// Retention was faster than this run.
    Overtaken,
    /// It is not a copy of this log.
    Differs,
    /// A node has committed blocks that no node returned, or no node answered for this log.
    Short,
    /// No leader has confirmed the end.
    Unconfirmed,
    /// The cluster's log ends at this block, before the backup's.
    Ahead(BlockNo),
}

impl OneLog {
    pub(super) fn new(copy: Copy, is_in_pool: bool) -> OneLog {
        OneLog {
            from: copy.held().end.block,
            copy,
            is_in_pool,
            short_leader: None,
            target: None,
            led: None,
            resumes_at: None,
            has_new_gap: false,
            times_overtaken: 0,
            leader_start: None,
            lowest_start: None,
            differs: false,
        }
    }

    pub(super) fn held(&self) -> &Held {
        self.copy.held()
    }

    /// Makes the copy durable. Returns the number of blocks that this run has added.
    pub(super) fn save(&mut self) -> io::Result<u64> {
        self.copy.save()?;
        Ok(self.held().end.block.0.saturating_sub(self.from.0))
    }

    pub(super) fn outcome(&self) -> Outcome {
        let end = self.held().end;
        match self.led {
            _ if self.differs => Outcome::Differs,
            _ if self.target.is_none_or(|target| end.block < target) => Outcome::Short,
            _ if self.lacks_records() && self.is_overtaken() => Outcome::Overtaken,
            Some(epoch) if epoch <= end.prev_epoch && self.lacks_records() => Outcome::NewGap,
            Some(epoch) if epoch <= end.prev_epoch => Outcome::Complete,
            _ => self
                .short_leader
                .map_or(Outcome::Unconfirmed, Outcome::Ahead),
        }
    }

    /// Whether a new gap has records that are neither deleted nor in a snapshot.
    fn lacks_records(&self) -> bool {
        self.has_new_gap && self.copy.deleted_end() < Some(self.held().start.offset)
    }

    /// Even a fast run may lose its first segment, because that is the next one to be trimmed.
    fn is_overtaken(&self) -> bool {
        let has_lost_all = Some(self.held().start.block) >= self.target;
        self.times_overtaken > 1 || self.times_overtaken == 1 && has_lost_all
    }

    /// The copy and the cluster's log starts, if the copy reaches the log's end.
    pub(super) fn confirmed(&mut self) -> Option<(&mut Copy, Starts)> {
        let lowest = self.lowest_start?;
        let leader = self.leader_start.unwrap_or(lowest);
        matches!(self.outcome(), Outcome::Complete | Outcome::NewGap)
            .then_some((&mut self.copy, Starts { leader, lowest }))
    }

    /// Accepts the copy's end without a leader, because the log can get no further block.
    pub(super) fn confirm(&mut self) {
        self.led = Some(self.held().end.prev_epoch);
    }

    /// Checks that the node's log is the one that was copied so far. Returns whether the node has
    /// committed all of the copy. Changes no file.
    pub(super) fn compare(&mut self, visit: &mut Visit<'_>) -> Result<bool, Stopped> {
        let Held { log, end, .. } = *self.held();
        if self.copy.is_empty() {
            return Ok(true);
        }
        let Some(last) = end.block.previous() else {
            return Ok(true);
        };
        let (ok, mut run) = visit.fetch(log, last, 1)?;
        let has_all = ok.committed_end >= end.block;
        if !has_all && let Some(newest) = ok.committed_end.previous() {
            run = visit.fetch(log, newest, 1)?.1;
        }
        let differs = match block::read_header(&run) {
            Ok(header) if header.block == last => header.header_crc != end.prev_crc,
            // Epochs never fall within a log, and a restore raises them.
            Ok(header) => header.epoch > end.prev_epoch,
            Err(_) => ok.log_start == end.block && log_start(&ok) != end,
        };
        if differs {
            return Err(self.refused(Refused::Parted(last)));
        }
        Ok(has_all)
    }

    /// Copies up to the high watermark in the node's first answer. The target is fixed because a
    /// live log keeps growing. `has_all` is the result of [`OneLog::compare`].
    pub(super) fn take(&mut self, visit: &mut Visit<'_>, has_all: bool) -> Result<(), Stopped> {
        let log = self.held().log;
        let mut leads = leads(visit.source.cluster(), log);
        // A deposed leader may not know that it is, and its high watermark would be stale.
        if leads.is_some() && !visit.source.is_confirmed_leader(log)? {
            leads = None;
        }
        // After a gap the target stays: retention may be faster than this copy, without end.
        let mut target = if self.has_new_gap { self.target } else { None };
        let mut node_end = None;
        loop {
            let first = self.held().end.block;
            let (ok, run) = visit.fetch(log, first, MAX_BLOCK_BYTES as u32)?;
            let start = Start::from(log_start(&ok));
            self.lowest_start = Some(self.lowest_start.map_or(start, |it| it.min(start)));
            if leads.is_some() {
                self.leader_start = Some(start);
            }
            if target.is_none() {
                self.target = self.target.max(Some(ok.committed_end));
                if has_all {
                    self.led = self.led.max(leads);
                } else if leads.is_some() && ok.committed_end < first {
                    self.short_leader = Some(ok.committed_end);
                }
            }
            let target = *target.get_or_insert(ok.committed_end);
            if run.is_empty() && first < ok.log_start {
                if self.follows_new_stream(visit, log_start(&ok))?
                    || self.may_continue_at(log_start(&ok))?
                {
                    continue;
                }
                return Ok(());
            }
            let before = self.copy.tick();
            self.add(&run)?;
            let ticks = before.zip(self.copy.tick());
            let written_us = ticks.map_or(0, |(before, after)| after.0.saturating_sub(before.0));
            visit.pace(run.len(), Duration::from_micros(written_us))?;
            // The deletion or the snapshot that has moved the start may lie beyond the target.
            let node_end = *node_end.get_or_insert(ok.committed_end);
            let seeks_deletion =
                (self.copy.deleted_end()).is_some_and(|it| it < self.held().start.offset);
            let target = if seeks_deletion {
                node_end.max(target)
            } else {
                target
            };
            if run.is_empty() || self.held().end.block >= target {
                return Ok(());
            }
        }
    }

    /// Continues at `start` if the log has changed its stream since the copy's end. As in a first
    /// backup, the copy of a new stream begins where that stream's log does.
    fn follows_new_stream(
        &mut self,
        visit: &mut Visit<'_>,
        start: LogStart,
    ) -> Result<bool, Stopped> {
        if !self.is_in_pool {
            return Ok(false);
        }
        let (ok, bytes) = visit.fetch(self.held().log, start.block, 1)?;
        let tag = block::read_header(&bytes)
            .ok()
            .filter(|it| it.padded_len() <= bytes.len() && block::check_batches(&bytes, it).is_ok())
            .and_then(|header| Tag::in_block(&bytes, &header));
        if tag.is_none_or(|it| it.start.block < self.held().end.block) {
            // If the log was trimmed again meanwhile, the caller asks again.
            return Ok(ok.log_start > start.block);
        }
        self.from = start.block;
        let begun = self.copy.begin_stream(start);
        begun
            .map(|()| true)
            .map_err(|error| Stopped::Backup(error.to_string()))
    }

    /// Handles a node whose log starts after the requested block. If that would leave a gap, the
    /// other nodes are asked first: they may have trimmed less.
    fn may_continue_at(&mut self, start: LogStart) -> Result<bool, Stopped> {
        if self.copy.is_empty() {
            let begun = self.begin_at(start);
            begun.map_err(|error| Stopped::Backup(error.to_string()))?;
            return Ok(true);
        }
        if self.resumes_at.is_none_or(|it| start.block < it.block) {
            self.resumes_at = Some(start);
        }
        Ok(false)
    }

    /// Continues after a gap if no node had the missing blocks. Returns whether it did.
    pub(super) fn skip_gap(&mut self) -> io::Result<bool> {
        let end = self.held().end.block;
        let start = self.resumes_at.take().filter(|it| end < it.block);
        let (Some(start), Outcome::Short) = (start, self.outcome()) else {
            return Ok(false);
        };
        self.has_new_gap = true;
        self.times_overtaken += u32::from(end > self.from);
        self.begin_at(start)?;
        Ok(true)
    }

    fn begin_at(&mut self, start: LogStart) -> io::Result<()> {
        self.from = start.block;
        self.copy.begin_anew(start)
    }

    fn add(&mut self, run: &[u8]) -> Result<(), Stopped> {
        self.copy.add(run).map_err(|refused| self.refused(refused))
    }

    fn refused(&mut self, refused: Refused) -> Stopped {
        match refused {
            Refused::Files(error) => Stopped::Backup(error.to_string()),
            Refused::Unsound(block) => Stopped::Node(format!(
                "block {block} arrived damaged; fix: run the command again, and `millrace scrub` \
                 on that node if it repeats"
            )),
            Refused::Parted(block) => {
                self.differs = true;
                Stopped::Node(format!(
                    "block {block} differs from the backup: this is another cluster, or it lost \
                     records; fix: begin a new backup in an empty directory, and keep this one"
                ))
            }
        }
    }
}

/// The open epoch in which the answering node leads this log.
fn leads(cluster: &MetadataOk, log: LogId) -> Option<Epoch> {
    let shard = usize::from(log.shard.0);
    let is_leader = log.origin == cluster.origin && *cluster.leaders.get(shard)? == cluster.node;
    let epoch = *cluster.epochs.get(shard)?;
    (is_leader && epoch > Epoch(0)).then_some(epoch)
}

fn log_start(ok: &BlocksOk) -> LogStart {
    LogStart {
        block: ok.log_start,
        offset: ok.start_offset,
        prev_epoch: ok.prev_epoch,
        prev_crc: ok.prev_crc,
    }
}
