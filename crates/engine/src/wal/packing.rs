//! Decides when a sealed segment is replaced with a copy without padding (`wire/src/packed.rs`).
//!
//! One segment is packed at a time, the newest first. It must be thin or lie in a file that is far
//! too long (`retention/sizes.rs`). It must be undamaged, and the checkpoint must say that a later
//! block is committed, so that no ordinary truncation reopens it.
//!
//! | step | after a crash |
//! |---|---|
//! | `Pack` makes the copy. No trim, truncation or stop waits for it | the copy is deleted |
//! | `Swap` takes the background slot, once no read uses the old file | either file is there |
//!
//! The log gets its next file only if packing keeps up and has room. Segments from before packing
//! began hold up nothing, and share the scrub's rate. `job/steps.rs` unpacks a file before a write.

use super::disk::{Purpose, Work};
use super::files::Files;
use super::op::{DiskError, DiskOp, DiskResult};
use super::output::{Health, Output};
use super::recovery::arrange::ALONE_FIX;
use super::write::segments::NextFile;
use crate::faults::{Fault, active};
use millrace_wire::limits::{PACK_RETRY_S, UNPACKED_SEGMENTS, URGENT_SEGMENTS};
use millrace_wire::segment::file_name;
use millrace_wire::types::{BlockNo, FileId, Time};
use std::collections::BTreeSet;

const SECOND_US: u64 = 1_000_000;

/// A segment that is being packed. After a reset, another file may have the same first block.
#[derive(Clone, Copy, Debug)]
struct Chosen {
    base: BlockNo,
    file: FileId,
}

#[derive(Clone, Copy, Debug, Default)]
enum Stage {
    #[default]
    Idle,
    Copying(Chosen),
    /// The copy is ready, and has this length.
    Copied(Chosen, u64),
    Swapping(Chosen, u64),
    Discarding,
}

#[derive(Debug, Default)]
pub(crate) struct Packer {
    stage: Stage,
    /// The segments below this block are the *backlog* from before packing began.
    backlog_end: BlockNo,
    /// When the scrub's budget will have paid for the next segment of the backlog, or that it has.
    paid_at: Option<Time>,
    is_paid: bool,
    /// A copy has found no room. None is tried before this time.
    rests_until: Option<Time>,
    /// The files that could not be packed, when they are tried again, and the last such pause.
    failed: BTreeSet<FileId>,
    retry_at: Option<Time>,
    pause_s: u64,
    /// The disk has no room for both the next file and a copy.
    is_tight: bool,
}

impl Packer {
    /// Call it after recovery, and when packing is switched on.
    pub(crate) fn begin(&mut self, files: &Files) {
        // A segment whose end is unknown may turn out to need packing.
        let waiting = files.sizes.unpacked().len() + files.sizes.unknown();
        if waiting > UNPACKED_SEGMENTS
            && let Some((newest, _)) = files.segments.newest()
        {
            self.backlog_end = newest;
        }
    }

    /// Starts the next operation. The log must be open, and must not be truncating.
    pub(crate) fn poll(&mut self, files: &mut Files) {
        self.backlog_end = self.backlog_end.min(files.index.tail().next);
        match self.stage {
            Stage::Idle if files.sizes.unpacked().is_empty() => {}
            Stage::Idle => {
                if let Some(chosen) = self.choose(files)
                    && self.has_paid(chosen, files)
                {
                    self.copy(chosen, files);
                }
            }
            Stage::Copied(chosen, len) => self.swap(chosen, len, files),
            Stage::Copying(_) | Stage::Swapping(..) | Stage::Discarding => {}
        }
    }

    fn choose(&self, files: &Files) -> Option<Chosen> {
        if self.lacks_room() {
            return None;
        }
        files.sizes.unpacked().iter().rev().find_map(|&base| {
            let file = packable(base, files)?;
            (!self.failed.contains(&file)).then_some(Chosen { base, file })
        })
    }

    fn has_paid(&mut self, chosen: Chosen, files: &Files) -> bool {
        let (config, now) = (&files.config, files.disk.clock());
        let is_urgent = is_at_limit(files) || self.is_tight || files.disk.is_full();
        if is_urgent || chosen.base >= self.backlog_end || config.scrub_bytes_per_s == 0 {
            return true;
        }
        if core::mem::take(&mut self.is_paid) {
            return true;
        }
        let cost_us = config.segment_bytes * SECOND_US / config.scrub_rate();
        self.paid_at
            .get_or_insert_with(|| match &config.scrub_budget {
                Some(budget) => budget.charge(now, cost_us),
                None => now.plus_us(cost_us),
            });
        false
    }

    fn copy(&mut self, chosen: Chosen, files: &mut Files) {
        let Chosen { base, file } = chosen;
        let header_at = |base| {
            files
                .segments
                .starting_at(base)
                .expect("it is sealed")
                .header
        };
        let (header, next) = (header_at(base), header_at(files.segments.end_of(base)));
        files.disk.submit(Purpose::Pack, |ticket| DiskOp::Pack {
            ticket,
            file,
            header,
            next,
        });
        self.stage = Stage::Copying(chosen);
    }

    fn swap(&mut self, chosen: Chosen, len: u64, files: &mut Files) {
        let Chosen { base, file } = chosen;
        files.swapping = None;
        if packable(base, files) != Some(file) && !active(Fault::SwapAfterFree) {
            files
                .disk
                .submit(Purpose::Pack, |ticket| DiskOp::Discard { ticket });
            self.stage = Stage::Discarding;
            return;
        }
        if !files.steps.may_be_overtaken() || files.disk.has_background_op() {
            return;
        }
        // The old file may be overwritten at once, so its reads must end, and new ones must wait.
        files.swapping = Some(file);
        if files.disk.is_using(file) && !active(Fault::SwapDuringRead) {
            return;
        }
        let is_reusable = files.give_away(base);
        let purpose = Purpose::Background(Work::Swap);
        files.disk.submit(purpose, |ticket| DiskOp::Swap {
            ticket,
            file,
            is_reusable,
        });
        self.stage = Stage::Swapping(chosen, len);
    }

    /// The log is stopping or truncating: a swap that has not begun holds up no load.
    pub(crate) fn pause(&self, files: &mut Files) {
        if !matches!(self.stage, Stage::Swapping(..)) {
            files.swapping = None;
        }
    }

    /// The operation in flight has ended. Returns the first block of a segment with damage.
    pub(crate) fn on_done(&mut self, result: DiskResult, files: &mut Files) -> Option<BlockNo> {
        files.swapping = None;
        let is_held = |it: Chosen| {
            files.segments.starting_at(it.base).and_then(|one| one.file) == Some(it.file)
        };
        match (core::mem::take(&mut self.stage), result) {
            (Stage::Discarding, _) => {}
            (_, Err(DiskError::NoSpace)) => self.found_no_room(files.disk.clock()),
            (Stage::Copying(chosen), Ok(len @ 1..)) => {
                self.stage = Stage::Copied(chosen, len as u64)
            }
            // Another log may have overwritten the file while it was read.
            (Stage::Copying(chosen), _) if !is_held(chosen) => {}
            (Stage::Copying(chosen), Ok(0)) if files.config.repairs => {
                self.put_off(
                    chosen,
                    "a block is damaged; fix: none, it is repaired first",
                    files,
                );
                return Some(chosen.base);
            }
            (Stage::Copying(chosen), Ok(0)) => self.put_off(
                chosen,
                &format!("a block is damaged; fix: {ALONE_FIX}"),
                files,
            ),
            (Stage::Copying(chosen), Err(error)) => self.put_off(chosen, &error.text(), files),
            (Stage::Swapping(chosen, len), Ok(_)) => {
                files.note_packed(chosen.base, len);
                files.disk.say(Output::Health(Health::Packed));
                files.disk.retry_now();
                self.is_tight = false;
                if files.sizes.unpacked().is_empty() {
                    self.pause_s = 0;
                }
            }
            other => panic!("no operation of packing ends as {other:?}"),
        }
        None
    }

    fn put_off(&mut self, chosen: Chosen, why: &str, files: &mut Files) {
        self.failed.insert(chosen.file);
        if self.retry_at.is_none() {
            self.pause_s = (2 * self.pause_s).clamp(*PACK_RETRY_S.start(), *PACK_RETRY_S.end());
            self.retry_at = Some(files.disk.clock().plus_us(self.pause_s * SECOND_US));
        }
        let text = format!("{} is not packed yet: {why}", file_name(chosen.base));
        files.disk.say(Output::Health(Health::NotCopied(text)));
    }

    /// A packed or an unpacked copy did not fit on the disk.
    pub(crate) fn found_no_room(&mut self, now: Time) {
        self.rests_until = Some(now.plus_us(PACK_RETRY_S.start() * SECOND_US));
    }

    pub(crate) fn lacks_room(&self) -> bool {
        self.rests_until.is_some()
    }

    /// The next file was refused, because it had to leave room.
    pub(crate) fn found_tight(&mut self) {
        self.is_tight = true;
    }

    /// What packing asks of the next file. Blocks never wait for a segment that cannot be packed
    /// now, because its commit may need those very blocks.
    pub(crate) fn next_file(&self, files: &Files) -> NextFile {
        let unpacked = files.sizes.unpacked();
        if unpacked.is_empty() || self.lacks_room() {
            return NextFile::Any;
        }
        let chosen = self.choose(files);
        let new = self.new_segments(files);
        let is_behind =
            new >= UNPACKED_SEGMENTS && chosen.is_some_and(|it| it.base >= self.backlog_end);
        if is_behind && !active(Fault::OutrunPacking) {
            return NextFile::Waits;
        }
        let has_time = !files.segments.needs_file()
            && files.segments.takes_records(files.config.block_bytes())
            && !files.disk.is_full();
        if chosen.is_none() && !has_time {
            NextFile::Any
        } else if self.is_tight {
            NextFile::Waits
        } else {
            NextFile::LeavesRoom
        }
    }

    /// How many waiting segments do not belong to the backlog.
    fn new_segments(&self, files: &Files) -> usize {
        let unpacked = files.sizes.unpacked();
        unpacked.len() - unpacked.partition_point(|base| *base < self.backlog_end)
    }

    /// Whether the copy that is under way must not be paced.
    pub(crate) fn is_urgent(&self, files: &Files) -> bool {
        let Stage::Copying(chosen) = self.stage else {
            return false;
        };
        self.new_segments(files) >= URGENT_SEGMENTS
            || self.is_tight
            || files.disk.is_full()
            || chosen.base < self.backlog_end && is_at_limit(files)
    }

    pub(crate) fn timeout(&self) -> Option<Time> {
        Time::earliest(&[self.paid_at, self.rests_until, self.retry_at])
    }

    pub(crate) fn on_time(&mut self, now: Time) {
        self.rests_until.take_if(|until| *until <= now);
        if self.retry_at.take_if(|at| *at <= now).is_some() {
            self.failed.clear();
        }
        self.is_paid |= self.paid_at.take_if(|at| *at <= now).is_some();
    }
}

fn is_at_limit(files: &Files) -> bool {
    let most = files.config.retention.limit_bytes();
    most.is_some_and(|most| files.sizes.stored() + files.newest_bytes() >= most)
}

/// The file of the sealed segment that begins with `base`, if it may be packed now.
fn packable(base: BlockNo, files: &Files) -> Option<FileId> {
    let end = files.segments.end_of(base);
    let is_final = end < files.saver.recorded_end()
        || active(Fault::PackUncommitted) && end < files.writer.durable_end();
    if !is_final || files.damage.first_in(base).is_some() {
        return None;
    }
    files.segments.starting_at(base)?.file
}
