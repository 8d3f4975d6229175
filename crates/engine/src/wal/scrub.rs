//! Finds and repairs damage in a log by walking whole segments.
//!
//! A *pass* reads the committed blocks that the log had when the pass began, at a limited rate, and
//! then both copies of the checkpoint. After a restart it goes on where the summary says. A
//! segment with suspected damage is read first, at full speed. At a damaged block the walk stops
//! until another member sends a copy. The copy is written and read back, and the walk resumes.
//! Damaged segment headers and checkpoint copies are rewritten from memory. Read `repair.rs` for
//! which fetched blocks are accepted. A missing file looks like damage at the end of the segment
//! before it, until a fetched block shows that it begins a file.
//!
//! Only the first damaged block of a segment is known. The bytes after it prove nothing, because a
//! record may contain what looks like a block.
//!
//! If no member has the block, an operator may have it mended (`wire/src/mend.rs`). That is written
//! and read back in the same way.
//!
//! A log without other voters cannot be repaired. Its damage is only reported, so appends and reads
//! of the other blocks go on.

pub(super) mod budget;
pub(super) mod damage;
pub(super) mod repair;

#[cfg(test)]
mod repair_tests;
#[cfg(test)]
pub(super) mod tests;

use super::config::Config;
use super::disk::Work;
use super::files::Files;
use super::job::reader::ReadableFile;
use super::job::search::Search;
use super::job::steps::Step;
use super::job::walk::{Seen, Walk};
use super::op::DEVICE_FIX;
use super::output::{Damage, Health, Output, RepairRefusal, SaveId, ScrubReport};
use super::recovery::arrange::DAMAGE_FIX;
use super::write::saver::CHECKPOINT;
use crate::buffers::Buffers;
use crate::faults::{Fault, active};
use core::ops::Range;
use damage::Site;
use millrace_wire::block::BlockHeader;
use millrace_wire::checkpoint;
use millrace_wire::limits::{
    BLOCK_HEADER, CHECKPOINT_COPY, DISK_ALIGNMENT, FIRST_SCRUB_S, SEGMENT_HEADER,
};
use millrace_wire::mend::Mended;
use millrace_wire::segment::{self, SegmentHeader, file_name};
use millrace_wire::types::{BlockNo, BufferId, Time};
use repair::proven;
use std::collections::BTreeMap;

/// The walk of one segment.
#[derive(Debug)]
struct Inspection {
    segment: SegmentHeader,
    walk: Walk,
    end: BlockNo,
    stage: Stage,
    /// True for a walk of the rate-limited pass; false for a suspected or just repaired segment.
    is_paced: bool,
    /// The length of the file on the disk, and that of the same bytes with their padding.
    stored_len: u64,
    padded_len: u64,
    /// The damaged block that ended the walk, if no other voter can supply it.
    beyond_repair: Option<Damage>,
}

#[derive(Debug)]
enum Stage {
    Header,
    Blocks,
    /// Checks the blocks that a repair wrote.
    ReadBack(Range<BlockNo>),
    /// Collects the sound headers after a damaged block. The flag says whether it can be mended.
    Locate(Search, bool),
    /// Reads a damaged block again, to mend it.
    Mend,
}

#[derive(Debug, Default)]
pub(crate) struct Scrub {
    inspection: Option<Inspection>,
    /// The running pass, and the next block that it will check.
    pass: Option<(ScrubReport, BlockNo)>,
    /// The running pass reads no segment that begins here or later.
    pass_end: BlockNo,
    last: Option<ScrubReport>,
    rest_until: Option<Time>,
    /// The node's budget was charged for the next read of the pass.
    has_paid: bool,
    next_pass_at: Option<Time>,
    /// The last save before the pass began to read the checkpoint.
    read_after: Option<SaveId>,
    /// In a log without other voters: by segment, its first damaged block and when that was found.
    beyond_repair: BTreeMap<BlockNo, (BlockNo, Time)>,
}

impl Scrub {
    pub(crate) fn new(now: Time, config: &Config) -> Scrub {
        let first_us = config.scrub_interval_us.min(FIRST_SCRUB_S * 1_000_000);
        Scrub {
            next_pass_at: (config.scrub_bytes_per_s > 0).then_some(now.plus_us(first_us)),
            ..Scrub::default()
        }
    }

    /// The damaged blocks from `start` on that no other voter can supply.
    pub(crate) fn beyond_repair(&self, start: BlockNo) -> impl Iterator<Item = (BlockNo, Time)> {
        self.beyond_repair.range(start..).map(|(_, found)| *found)
    }

    pub(crate) fn start_pass(&mut self, now: Time, blocks: Range<BlockNo>) {
        if self.pass.is_none() {
            let report = ScrubReport {
                began: now,
                ..ScrubReport::default()
            };
            (self.pass, self.rest_until) = (Some((report, blocks.start)), None);
            self.pass_end = blocks.end;
        }
    }

    /// The blocks that the running pass has yet to read.
    pub(crate) fn unread(&self) -> Range<BlockNo> {
        match self.pass {
            Some((_, next)) if !active(Fault::ScrubChasesAppends) => next..self.pass_end,
            _ => Range::default(),
        }
    }

    /// Continues the pass that a restart has interrupted, unless passes run only on request.
    pub(crate) fn resume(&mut self, unread: Range<BlockNo>, files: &Files) {
        let (config, now) = (&files.config, files.disk.clock());
        let unread = unread.start..unread.end.min(files.writer.durable_end());
        if config.scrub_bytes_per_s > 0 && !unread.is_empty() {
            self.next_pass_at = Some(now.plus_us(config.scrub_interval_us));
            self.start_pass(now, unread);
        }
    }

    /// The next segment of the running pass. Also updates the size of the pass, which trims lower.
    fn next_segment(&mut self, files: &Files) -> Option<BlockNo> {
        let (report, next) = self.pass.as_mut()?;
        if active(Fault::ScrubChasesAppends) {
            self.pass_end = files.committed_end();
        }
        let blocks = *next..self.pass_end.min(files.committed_end());
        let unread = || {
            files
                .segments
                .iter()
                .filter(|one| blocks.contains(&one.base()))
        };
        let unread_bytes: u64 = unread().map(|one| one.least_len().min(one.end)).sum();
        report.total_bytes = report.bytes + unread_bytes;
        unread().next().map(|one| one.base())
    }

    pub(crate) fn reports(&self) -> [Option<ScrubReport>; 2] {
        [self.pass.map(|(report, _)| report), self.last]
    }

    /// Whether no pass and no inspection is under way.
    pub(crate) fn is_idle(&self) -> bool {
        self.pass.is_none() && self.inspection.is_none()
    }

    pub(crate) fn timeout(&self) -> Option<Time> {
        self.pass.map_or(self.next_pass_at, |_| self.rest_until)
    }

    pub(crate) fn on_time(&mut self, now: Time, files: &Files) {
        self.rest_until.take_if(|until| *until <= now);
        if self.pass.is_none() && self.next_pass_at.is_some_and(|at| at <= now) {
            self.next_pass_at = Some(now.plus_us(files.config.scrub_interval_us));
            self.start_pass(now, BlockNo(0)..files.writer.durable_end());
        }
    }

    pub(crate) fn on_read(&mut self, now: Time, bytes: u64, config: &Config) {
        let bytes = self.stored(bytes);
        if let Some((report, _)) = &mut self.pass {
            report.bytes += bytes;
            if config.scrub_budget.is_none() {
                self.rest_until = cost_us(bytes, config).map(|us| now.plus_us(us));
            } else if self.may_wait() {
                self.has_paid = false;
            }
        }
    }

    /// What a read of so many padded bytes takes from the disk, on average.
    fn stored(&self, bytes: u64) -> u64 {
        self.inspection.as_ref().map_or(bytes, |one| {
            bytes.min(one.padded_len) * one.stored_len / one.padded_len
        })
    }

    /// Puts off a read of the pass until the node's budget has paid for it. Reads for a repair run
    /// at full speed, and must not delay the other logs.
    fn pay_for_read(&mut self, files: &mut Files) {
        let is_due = self.may_wait() && !self.has_paid && files.config.scrub_bytes_per_s > 0;
        if is_due
            && let Some(budget) = &files.config.scrub_budget
            && let Some(bytes) = files.reader.put_off()
        {
            let cost_us = cost_us(self.stored(bytes as u64), &files.config);
            self.rest_until = cost_us.map(|us| budget.charge(files.disk.clock(), us));
            self.has_paid = true;
        }
    }

    /// Drops the current walk; its segment is walked again from the start.
    pub(crate) fn interrupt(&mut self) {
        self.inspection = None;
    }

    /// Whether a repair can start now.
    pub(crate) fn takes_repair(&self) -> bool {
        self.inspection.as_ref().is_none_or(|one| one.is_paced)
    }

    /// Whether the scrub only continues its pass, so that no damage waits for it.
    pub(crate) fn may_wait(&self) -> bool {
        self.inspection.as_ref().is_some_and(|one| one.is_paced)
    }

    /// Continues the scrub. Returns `None` while it waits for a read, a write or the rate limit.
    pub(crate) fn run(&mut self, files: &mut Files, buffers: &mut dyn Buffers) -> Option<()> {
        loop {
            let suspected = files.damage.suspected();
            self.inspection.take_if(|one| {
                one.segment.base_block < files.index.start().block
                    || one.is_paced && suspected.is_some()
            });
            if self.inspection.is_none() {
                let next = self.next_segment(files);
                let Some(base) = suspected.or(next) else {
                    return self.end_pass(files, buffers);
                };
                files.reader.forget();
                self.inspection = Some(Inspection::new(base, suspected.is_none(), files));
            }
            let inspection = self.inspection.as_mut()?;
            if inspection.is_paced && self.rest_until.is_some() || !files.steps.is_empty() {
                return None;
            }
            let mut no_pass = Default::default();
            let (report, next) = self.pass.as_mut().unwrap_or(&mut no_pass);
            if inspection.run(&mut report.found, files, buffers).is_none() {
                self.pay_for_read(files);
                return None;
            }
            if inspection.is_paced {
                *next = inspection.end;
            }
            let base = inspection.segment.base_block;
            let known = self.beyond_repair.remove(&base);
            if let Some(damage) = inspection.beyond_repair.take() {
                let since = known.map_or(files.disk.clock(), |(_, since)| since);
                self.beyond_repair.insert(base, (damage.from, since));
                if known.is_none() {
                    report.found += 1;
                    files.disk.say(Output::Health(Health::Damaged(damage)));
                }
            }
            self.inspection = None;
            files.save_damage();
        }
    }

    /// Checks both copies of the checkpoint, unless a save is rewriting them anyway.
    fn end_pass(&mut self, files: &mut Files, buffers: &dyn Buffers) -> Option<()> {
        let Some((mut report, _)) = self.pass else {
            return Some(());
        };
        let save = files.saver.last_wanted();
        if files.saver.is_idle() && *self.read_after.get_or_insert(save) == save {
            let bytes = files.reader.get_all(CHECKPOINT, buffers)?;
            let saved = files.saver.checkpoint();
            let is_damaged = |at: &usize| {
                let copy = checkpoint::read(&bytes[*at..]);
                copy.is_none_or(|copy| (copy.sequence, copy.log) != (saved.sequence, saved.log))
            };
            if let Some(at) = [0, CHECKPOINT_COPY].into_iter().find(is_damaged) {
                files.saver.save(|_| {});
                let what = format!("both copies of the checkpoint: the one at {at} was damaged");
                files.disk.say(Output::Health(Health::Rewritten(what)));
                report.found += 1;
            }
        }
        report.ended = files.disk.clock();
        (self.pass, self.read_after, self.last) = (None, None, Some(report));
        files.disk.say(Output::Health(Health::Scrubbed(report)));
        Some(())
    }

    /// Overwrites damage with those of the fetched blocks that [`proven`] accepts.
    pub(crate) fn repair(
        &mut self,
        files: &mut Files,
        buffer: BufferId,
        headers: &[BlockHeader],
        committed_end: BlockNo,
    ) -> Result<(), RepairRefusal> {
        let first = headers.first().ok_or(RepairRefusal::NotWanted)?.block;
        let site = files.damage.site(first).ok_or(RepairRefusal::NotWanted)?;
        let (walk, mut inspection) = (site.walk, Inspection::at(&site.walk, files));
        let base = inspection.segment.base_block;
        let within = headers.partition_point(|header| header.block < inspection.end);
        let headers = &headers[..proven(files, site, &headers[..within], committed_end)?];
        let begins_file = |one: &BlockHeader| one.first_in_segment && one.block != base;
        let headers = match headers.iter().position(begins_file) {
            None => headers,
            Some(_) if active(Fault::CloseAtMissingFile) => {
                files.fail(format!("a file is missing; fix: {DAMAGE_FIX}"));
                return Err(RepairRefusal::NotWanted);
            }
            Some(0) => {
                files.disk.release([buffer]);
                files.replace_missing(&walk);
                self.interrupt();
                return Ok(());
            }
            Some(count) => &headers[..count],
        };
        inspection.overwrite(files, buffer, headers);
        self.inspection = Some(inspection);
        Ok(())
    }

    /// Begins to mend the block at which `walk` has stopped.
    pub(crate) fn mend(&mut self, walk: &Walk, files: &mut Files) {
        files.reader.forget();
        self.inspection = Some(Inspection {
            stage: Stage::Mend,
            ..Inspection::at(walk, files)
        });
    }
}

/// How long a read takes at the scrub's rate; none without a limit.
fn cost_us(bytes: u64, config: &Config) -> Option<u64> {
    (bytes * 1_000_000).checked_div(config.scrub_rate())
}

impl Inspection {
    fn new(base: BlockNo, is_paced: bool, files: &Files) -> Inspection {
        let one = files.segments.of(base).expect("the log holds it");
        let most = if is_paced {
            files.committed_end()
        } else {
            files.writer.durable_end()
        };
        Inspection {
            segment: one.header,
            walk: Walk::new(&one.header, one.place()),
            end: files.segments.end_of(base).min(most),
            stage: Stage::Header,
            beyond_repair: None,
            is_paced,
            stored_len: one.least_len(),
            padded_len: match one.packed_len {
                Some(_) => one.end,
                None => one.len,
            },
        }
    }

    /// Goes on where `walk` has stopped at damage.
    fn at(walk: &Walk, files: &Files) -> Inspection {
        let segment = files.segments.of(walk.tail.next).expect("damage is held");
        let mut inspection = Inspection::new(segment.base(), false, files);
        (inspection.walk.position, inspection.walk.tail) = (walk.position, walk.tail);
        inspection
    }

    /// Writes the blocks in `buffer` where the walk stands, and reads them back.
    fn overwrite(&mut self, files: &mut Files, buffer: BufferId, headers: &[BlockHeader]) {
        let (walk, base, from) = (self.walk, self.segment.base_block, self.walk.tail.next);
        let len: usize = headers.iter().map(BlockHeader::padded_len).sum();
        // The lost file may have been longer than this node's new ones.
        let one = files.segments.get_mut(base).expect("damage is held");
        one.len = one.len.max(walk.position + len as u64);
        self.walk.place.len = one.len;
        // Checkpoint the damage first. If a crash tears the repair, the restart then rechecks it.
        let saved = Step::Saved(files.saver.last_wanted());
        let write = Step::Write(walk.place.file, walk.position, buffer, len);
        files.steps.push(Work::Repair, [saved, write]);
        files.damage.note(base, from, None, files.disk.clock());
        self.stage = Stage::ReadBack(from..BlockNo(from.0 + headers.len() as u64));
    }

    /// Returns `None` while it waits for the disk or for a buffer.
    fn mend(&mut self, files: &mut Files, buffers: &mut dyn Buffers) -> Option<()> {
        let Some(mended) = self.mended(files, buffers)? else {
            // The disk has given other bytes this time.
            self.stage = Stage::Blocks;
            return Some(());
        };
        let buffer = files.disk.take(mended.bytes.len(), buffers)?;
        buffers.bytes_mut(buffer)[..mended.bytes.len()].copy_from_slice(&mended.bytes);
        for offsets in mended.lost {
            files.disk.say(Output::Health(Health::Lost(offsets)));
        }
        self.overwrite(files, buffer, &[mended.header]);
        None
    }

    fn mended(&self, files: &mut Files, buffers: &dyn Buffers) -> Option<Option<Mended>> {
        let known = files.crc_of(self.walk.tail.next);
        let mended = self.walk.mend(&mut files.reader, buffers)?;
        Some(mended.filter(|it| known.is_none_or(|crc| crc == it.header.header_crc)))
    }

    /// Checks blocks up to `self.end` or the first damaged one, and counts new damage in `found`.
    /// Returns `None` while it waits for the disk.
    fn run(&mut self, found: &mut u64, files: &mut Files, buffers: &mut dyn Buffers) -> Option<()> {
        let base = self.segment.base_block;
        while self.walk.tail.next < self.end {
            let walk = self.walk;
            match &mut self.stage {
                Stage::Header => {
                    let bytes = files.reader.get(walk.place, 0, SEGMENT_HEADER, buffers)?;
                    let mut expected = vec![0; SEGMENT_HEADER];
                    segment::write(&mut expected, &self.segment);
                    self.stage = Stage::Blocks;
                    if bytes != expected {
                        self.rewrite_header(files);
                        *found += 1;
                        return None;
                    }
                }
                Stage::Blocks | Stage::ReadBack(_) => self.check_block(files, buffers)?,
                Stage::Mend => self.mend(files, buffers)?,
                &mut Stage::Locate(ref mut search, is_mendable) => {
                    search.run(&mut files.reader, buffers)?;
                    let (from, marks) = (walk.tail.next, search.marks().to_vec());
                    let damage = Damage {
                        file: file_name(base),
                        position: walk.position,
                        from,
                        end: from.next(),
                    };
                    if !files.config.repairs && self.is_paced {
                        self.beyond_repair = Some(damage);
                        return Some(());
                    }
                    if files.damage.site(from).is_none() {
                        *found += 1;
                        files.disk.say(Output::Health(Health::Damaged(damage)));
                    }
                    let site = Some(Site {
                        walk,
                        marks,
                        is_mendable,
                    });
                    files.damage.note(base, from, site, files.disk.clock());
                    return Some(());
                }
            }
        }
        files.damage.clear(base, self.end);
        if self.end == files.segments.end_of(base) && !active(Fault::CloseAtMissingFile) {
            files.note_end(base, self.walk.position);
        }
        Some(())
    }

    fn rewrite_header(&self, files: &mut Files) {
        let file = self.walk.place.file;
        if files.disk.is_packed(file) {
            return files.steps.push(Work::Rewrite, [Step::Unpack(file)]);
        }
        files
            .steps
            .push(Work::Repair, [Step::Header(file, self.segment)]);
        let what = format!("the header of {}", file_name(self.segment.base_block));
        files.disk.say(Output::Health(Health::Rewritten(what)));
    }

    fn check_block(&mut self, files: &mut Files, buffers: &dyn Buffers) -> Option<()> {
        let (block, position) = (self.walk.tail.next, self.walk.position);
        let known = files.crc_of(block);
        match (self.walk.block(&mut files.reader, buffers)?, &self.stage) {
            (Seen::Block(header, bytes), stage)
                if known.is_none_or(|crc| crc == header.header_crc) =>
            {
                if block == self.segment.base_block {
                    let epoch = millrace_wire::batch::epoch_before(&bytes[BLOCK_HEADER..]);
                    files.index.note_epoch_before(block, epoch);
                }
                files.index.learn(&header);
                self.walk.pass(&header);
                if let &Stage::ReadBack(Range { start: from, end }) = stage
                    && end == header.block.next()
                {
                    files
                        .disk
                        .say(Output::Health(Health::Repaired { from, end }));
                    self.stage = Stage::Blocks;
                }
            }
            (_, Stage::ReadBack(_)) => {
                files.fail(format!(
                    "block {} was rewritten at {position} and is still damaged; fix: {DEVICE_FIX}, \
                     then restart the node",
                    block
                ));
                return None;
            }
            _ => {
                // Search the range that one fetch can repair, plus the block header after it.
                let Walk { log, place, .. } = self.walk;
                let reach = files.config.block_bytes() + DISK_ALIGNMENT;
                let len = place.len.min(position + reach as u64);
                let places = [ReadableFile { len, ..place }].into();
                let is_mendable = self.mended(files, buffers)?.is_some();
                self.stage = Stage::Locate(Search::new(log, block, places, position), is_mendable);
            }
        }
        Some(())
    }
}
