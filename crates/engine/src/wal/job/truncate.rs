//! Removes a suffix of the log, or the whole log for a reset.
//!
//! 1. Read the last segment that is kept, to rebuild the tail and the producer table. Damage found
//!    here ends the truncation with nothing changed: the block must be repaired first.
//! 2. Wait for the writes, rolls and reads in flight. Find the headers of the blocks to remove.
//! 3. Lower the checkpoint's `scan_from` and `high_watermark`. Zero those headers, last to first.
//!    Zero the rest of the last file that is kept, and free the files after it.
//!
//! In this order, a crash leaves a prefix of the old log, never a gap before a valid block. A reset
//! saves its new log start after step 3. Recovery uses step 3 ([`erase`]) to remove a torn tail.
//!
//! A deletion is a reset to block 0. It marks the checkpoint instead of step 3, and frees all
//! files.
//!
//! Records that are to be kept are linked into `salvaged/` before step 3. A mirror's *skip* is a
//! reset that writes its first block to `next.seg` before it saves the new log start. A crash then
//! leaves the old log or that block, so a promotion always finds the tag and the cursors. On a full
//! disk, a skip that keeps nothing trims all it can, and takes a sparse file for that block.

use super::reader::ReadableFile;
use super::search::Search;
use super::steps::Step;
use super::walk::{Seen, Walk};
use crate::buffers::Buffers;
use crate::faults::{self, Fault};
use crate::wal::disk::{Disk, Work};
use crate::wal::files::Files;
use crate::wal::op::Kept;
use crate::wal::output::Output;
use crate::wal::read::index::Tail;
use crate::wal::write::producers::Producers;
use core::ops::Range;
use millrace_wire::checkpoint::LogStart;
use millrace_wire::limits::{DISK_ALIGNMENT, SEGMENT_HEADER};
use millrace_wire::types::{BlockNo, FileId};

/// Bytes zeroed by one write.
const SWEEP_BYTES: usize = 256 << 10;

#[derive(Debug)]
enum Stage {
    /// Waits until the blocks that stay are durable.
    Wait,
    Walk(Walk),
    Drain,
    /// Waits for the links in `salvaged/`, and then knows whether they found room.
    Keep(Kept, bool),
    Search(Search),
    Erase,
    SaveStart(LogStart),
}

/// What goes to `salvaged/` first.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Keeping {
    Nothing,
    /// The blocks from this one on, in any case: they may be the last copy.
    From(BlockNo),
    /// The whole log. Without room, nothing changes.
    All,
}

/// Why a truncation has ended with nothing changed.
pub(crate) enum Obstacle {
    /// This block below the truncation must be repaired first.
    Damage(BlockNo),
    NoRoom,
}

/// A truncation or a reset under way.
#[derive(Debug)]
pub(crate) struct Truncation {
    from: BlockNo,
    new_start: Option<LogStart>,
    stage: Stage,
    keeping: Keeping,
    /// The walk, once it has passed the last block that stays.
    kept: Option<Walk>,
    producers: Producers,
}

impl Truncation {
    pub(crate) fn new(from: BlockNo, new_start: Option<LogStart>, files: &mut Files) -> Self {
        let stage = if new_start.is_some() {
            files.drop_unwritten(from);
            Stage::Drain
        } else {
            Stage::Wait
        };
        Truncation {
            from,
            new_start,
            stage,
            keeping: Keeping::Nothing,
            kept: None,
            producers: files.producers.emptied(),
        }
    }

    /// A reset that takes place only once the whole log is in `salvaged/`.
    pub(crate) fn keeping_all(from: BlockNo, start: LogStart, files: &mut Files) -> Self {
        Truncation {
            new_start: Some(start),
            stage: Stage::Drain,
            keeping: Keeping::All,
            ..Truncation::new(from, None, files)
        }
    }

    pub(crate) fn keep_from(&mut self, first: BlockNo) {
        assert!(self.waits(), "nothing is erased yet");
        self.keeping = Keeping::From(first);
    }

    /// Whether the blocks may stay for lack of room in `salvaged/`.
    pub(crate) fn is_tentative(&self) -> bool {
        self.keeping == Keeping::All && matches!(self.stage, Stage::Drain | Stage::Keep(..))
    }

    pub(crate) fn on_kept(&mut self, had_room: bool) {
        let Stage::Keep(kept, _) = self.stage else {
            panic!("links are made in one stage only");
        };
        self.stage = Stage::Keep(kept, had_room);
    }

    /// Removes the copy of a node that no longer holds the log.
    pub(crate) fn deletion(keeps: bool, files: &mut Files) -> Self {
        files.forget_commits(BlockNo(0));
        Truncation {
            keeping: if keeps {
                Keeping::From(BlockNo(0))
            } else {
                Keeping::Nothing
            },
            ..Truncation::new(BlockNo(0), Some(LogStart::default()), files)
        }
    }

    /// Moves committed blocks to `salvaged/`.
    pub(crate) fn cut(from: BlockNo, files: &mut Files) -> Self {
        files.forget_commits(from);
        Truncation {
            keeping: Keeping::From(from),
            ..Truncation::new(from, None, files)
        }
    }

    fn is_deletion(&self) -> bool {
        self.new_start
            .is_some_and(|start| start.block == BlockNo(0))
    }

    pub(crate) fn from(&self) -> BlockNo {
        self.from
    }

    pub(crate) fn new_start(&self) -> Option<LogStart> {
        self.new_start
    }

    /// Whether it waits for writes, which may in turn wait for space. It has erased nothing yet.
    pub(crate) fn waits(&self) -> bool {
        matches!(self.stage, Stage::Wait | Stage::Drain)
    }

    /// Continues the truncation; `None` until it ends.
    pub(crate) fn run(
        &mut self,
        files: &mut Files,
        buffers: &dyn Buffers,
    ) -> Option<Result<(), Obstacle>> {
        while files.steps.is_empty() {
            self.stage = match &mut self.stage {
                Stage::Wait if files.writer.durable_end() < self.from => return None,
                Stage::Wait => {
                    files.reader.forget();
                    match files.segments.before(self.from) {
                        Some(one) => Stage::Walk(Walk::new(&one.header, one.place())),
                        None => self.announce(files),
                    }
                }
                Stage::Walk(walk) => {
                    while walk.tail.next < self.from {
                        let Seen::Block(header, bytes) = walk.block(&mut files.reader, buffers)?
                        else {
                            return Some(Err(Obstacle::Damage(walk.tail.next)));
                        };
                        self.producers.take_in(bytes, &header);
                        files.index.learn(&header);
                        walk.pass(&header);
                    }
                    self.kept = Some(*walk);
                    self.announce(files)
                }
                Stage::Drain => self.drain(files)?,
                &mut Stage::Keep(kept, had_room) => {
                    if self.keeping == Keeping::All {
                        files.disk.say(Output::Skip { had_room });
                        if !had_room && !faults::active(Fault::SkipWithoutRoom) {
                            return Some(Err(Obstacle::NoRoom));
                        }
                    }
                    if kept.from < kept.end {
                        files.disk.say(Output::Kept(kept));
                    }
                    if self.is_deletion() {
                        self.keeping = Keeping::Nothing;
                        Stage::Drain
                    } else {
                        Stage::Search(self.search(files))
                    }
                }
                Stage::Search(search) => {
                    search.run(&mut files.reader, buffers)?;
                    queue_erasure(self.from, search, self.kept.is_some(), files);
                    self.write_block_after_gap(files);
                    Stage::Erase
                }
                Stage::Erase => {
                    let Some(start) = self.new_start else {
                        self.finish(files);
                        return Some(Ok(()));
                    };
                    let saved = Step::Saved(files.saver.restart_at(start));
                    files.steps.push(Work::Truncate, [saved]);
                    Stage::SaveStart(start)
                }
                Stage::SaveStart(start) => {
                    files.reset(self.from, *start);
                    if let Some(block) = files.after_gap.take() {
                        files.push(block.buffer, &[block.header], buffers);
                    }
                    return Some(Ok(()));
                }
            };
        }
        None
    }

    /// Waits for the operations in flight, and for the file that a skip needs.
    fn drain(&self, files: &mut Files) -> Option<Stage> {
        if files.disk.is_full() {
            if self.keeping == Keeping::All
                && let Some(kept) = self.records_to_keep(files)
            {
                return Some(Stage::Keep(kept, false));
            }
            if self.keeping == Keeping::Nothing && files.make_room_for_skip() {
                return None;
            }
        }
        let lacks_file =
            files.after_gap.is_some() && files.segments.fit_next(files.is_sparse()).is_none();
        if lacks_file || !files.is_quiet() {
            return None;
        }
        let kept = self.records_to_keep(files);
        if self.is_deletion() && kept.is_none() {
            files.delete();
            return Some(Stage::Erase);
        }
        let Some(kept) = kept else {
            return Some(Stage::Search(self.search(files)));
        };
        if kept.from < kept.end {
            let is_forced = self.keeping != Keeping::All;
            files
                .steps
                .push(Work::Keep, [Step::Keep { kept, is_forced }]);
        }
        Some(Stage::Keep(kept, true))
    }

    fn records_to_keep(&self, files: &Files) -> Option<Kept> {
        let first = match self.keeping {
            Keeping::Nothing => return None,
            Keeping::From(first) => first.max(files.index.start().block),
            Keeping::All => files.index.start().block,
        };
        let segment = files.segments.of(first)?.header;
        let from = self
            .kept
            .map(|walk| walk.tail.end_offset)
            .or(files.index.end_offset_of(first));
        Some(Kept {
            segment: segment.base_block,
            from: from.unwrap_or(segment.base_offset),
            end: files.writer.durable_offset(),
            epoch: files.index.tail().epoch,
        })
    }

    /// The roll that follows the reset writes the same bytes again, and names the file.
    fn write_block_after_gap(&self, files: &mut Files) {
        let Some((block, start)) = files.after_gap.zip(self.new_start) else {
            return;
        };
        if faults::active(Fault::SkipFreesFirst) {
            return;
        }
        let file = files.segments.claim_next();
        let header = Tail::at_start(&start).segment(files.config.log);
        files.steps.push(Work::Skip, [Step::Header(file, header)]);
        files.steps.push(
            Work::Skip,
            [Step::FirstBlock(
                file,
                block.buffer,
                block.header.padded_len(),
            )],
        );
    }

    fn tail(&self, files: &Files) -> Tail {
        self.kept
            .map_or(Tail::at_start(&files.index.start()), |walk| walk.tail)
    }

    /// Reports what will be erased. After this, only a crash or a stop on a full disk ends the
    /// truncation early.
    fn announce(&self, files: &mut Files) -> Stage {
        let (new, old) = (self.tail(files), files.index.tail());
        files.disk.say(Output::Truncating {
            blocks: new.next..old.next,
            records: new.end_offset..old.end_offset,
        });
        files.drop_unwritten(self.from);
        Stage::Drain
    }

    fn search(&self, files: &mut Files) -> Search {
        files.reader.forget();
        // The walked segment may have been trimmed meanwhile.
        let stays = files.segments.before(self.from).map(|one| one.base());
        let position = stays
            .and(self.kept)
            .map_or(SEGMENT_HEADER as u64, |walk| walk.position);
        let any = self.from < files.index.tail().next;
        let searched = files
            .segments
            .iter()
            .filter(|one| any && Some(one.base()) >= stays);
        let places = searched.map(|one| ReadableFile {
            len: one.end,
            ..one.place()
        });
        Search::new(files.config.log, self.from, places.collect(), position)
    }

    fn finish(&mut self, files: &mut Files) {
        if !faults::active(Fault::KeepCutProducers) {
            core::mem::swap(&mut files.producers, &mut self.producers);
        }
        let end = self
            .kept
            .map_or(SEGMENT_HEADER as u64, |walk| walk.position);
        files.truncate(self.tail(files), end);
    }
}

/// Queues step 3. Unless the log is reset, the last file that is kept `takes_blocks` again.
fn queue_erasure(from: BlockNo, search: &Search, takes_blocks: bool, files: &mut Files) {
    let marks = search.marks().iter().map(|mark| (mark.file, mark.position));
    let gone = files.segments.iter().filter(|one| one.base() >= from);
    let frees: Vec<_> = gone.filter_map(|one| one.file).collect();
    let mut steps = vec![Step::Saved(files.saver.lower(from))];
    steps.extend(erase(
        marks.collect(),
        takes_blocks.then_some(search),
        &frees,
        &files.disk,
    ));
    if takes_blocks && let Some(newest) = files.segments.before(from) {
        steps.push(Step::Unpack(newest.place().file));
    }
    files.steps.push(Work::Truncate, steps);
}

/// The steps that zero the pages at `marks`, zero the other data that `sweep` found, and free
/// files. `marks` and `frees` are in log order. A packed file is not unpacked only to be erased: it
/// is freed in its turn, after the files behind it.
pub(crate) fn erase(
    mut marks: Vec<(FileId, u64)>,
    sweep: Option<&Search>,
    frees: &[FileId],
    disk: &Disk,
) -> Vec<Step> {
    if !faults::active(Fault::EraseFirstFirst) {
        marks.reverse();
    }
    let (mut steps, mut unfreed) = (Vec::new(), frees.to_vec());
    for in_file in marks.chunk_by(|one, other| one.0 == other.0) {
        let file = in_file[0].0;
        match unfreed.iter().position(|it| *it == file) {
            Some(at) if disk.is_packed(file) => {
                steps.extend(unfreed.drain(at..).rev().map(Step::Free))
            }
            _ => steps.extend(
                in_file
                    .iter()
                    .map(|(_, at)| Step::Zero(file, *at, DISK_ALIGNMENT)),
            ),
        }
    }
    if let Some((file, dirty)) = sweep.and_then(Search::dirty)
        && !frees.contains(&file)
    {
        steps.extend(zero_range(file, dirty));
    }
    steps.extend(unfreed.into_iter().rev().map(Step::Free));
    steps
}

/// The steps that zero a range of a file, in whole pages. A damaged file may end within a page.
pub(crate) fn zero_range(file: FileId, range: Range<u64>) -> impl Iterator<Item = Step> {
    let end = if faults::active(Fault::ZeroPartOfPage) {
        range.end
    } else {
        range.end.next_multiple_of(DISK_ALIGNMENT as u64)
    };
    let zero = move |at| Step::Zero(file, at, SWEEP_BYTES.min((end - at) as usize));
    range.step_by(SWEEP_BYTES).map(zero)
}
