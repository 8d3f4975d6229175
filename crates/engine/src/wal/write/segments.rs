//! The segment files of a log, and the roll into the next one.
//!
//! A roll writes the segment header into `next.seg`, renames that file, then asks for a new
//! `next.seg`. Blocks may be written together with the header, but count as durable only once the
//! rename is durable. Except during a roll, every segment holds a block.
//!
//! A trimmed file may come back as it is, so that no byte is written twice. Its old blocks are
//! *leftovers*. They lie below the log's start or belong to another log, so no search takes them
//! for data. A record could imitate any block, so only a file without such a record is reused. The
//! leftovers at the end of a segment are zeroed before the next segment gets its name, and at a
//! stop.
//!
//! The old file of a packed segment may come back too. Its leftovers are live blocks, but they lie
//! below the first block of their new segment.
//!
//! A *light* log (the catalog, or a free log of the pool) keeps no `next.seg`, and rolls into
//! sparse files. So does a quiet log, until its segment is nearly full (`load.rs`). Read
//! `writer.rs` next.

use super::prepare::Prepared;
use crate::buffers::Buffers;
use crate::faults::{self, Fault};
use crate::wal::disk::{Disk, Purpose};
use crate::wal::job::reader::ReadableFile;
use crate::wal::op::{COLD, DiskOp, REUSED};
use crate::wal::retention::Age;
use millrace_wire::block;
use millrace_wire::limits::{CONTROL_ROOM, DISK_ALIGNMENT, SEGMENT_HEADER};
use millrace_wire::segment::{self, SegmentHeader};
use millrace_wire::types::{BlockNo, FileId, Offset, Tick, Time};
use std::collections::VecDeque;

/// Most bytes that one write zeroes.
pub(super) const ZERO_BYTES: u64 = 1 << 20;

#[derive(Clone, Copy, Debug)]
pub(crate) struct Segment {
    pub(crate) header: SegmentHeader,
    /// `None` while the segment waits for a `next.seg`.
    pub(crate) file: Option<FileId>,
    /// Byte position after the last block, if `is_end_known`. Otherwise the length of the file.
    pub(crate) end: u64,
    /// Recovery skips the older segments; `retention/ends.rs` finds their ends later.
    pub(crate) is_end_known: bool,
    /// How far blocks may reach: the length of the file or of a new one, whichever is longer.
    pub(crate) len: u64,
    /// Length of the padded file when it was made or found. Blocks may have extended it since.
    pub(crate) first_len: u64,
    /// Length of its packed form, once it has been packed.
    pub(crate) packed_len: Option<u64>,
    pub(crate) prepared: Prepared,
    /// Whether its header and its name are durable.
    pub(crate) named: bool,
    /// Last tick of its first block, but no later than when this node got the block.
    pub(crate) first_tick: Tick,
    /// The age of the blocks before this segment.
    pub(crate) age_before: Age,
    /// Leftovers may lie between `end` and this position.
    pub(crate) leftovers_end: u64,
    /// This process wrote all its blocks, and saw no record that looks like a block header.
    pub(crate) is_reusable: bool,
}

impl Segment {
    pub(crate) fn place(&self) -> ReadableFile {
        let (file, len) = (self.file.expect("durable blocks have a file"), self.len);
        ReadableFile {
            file,
            len,
            base: self.base(),
        }
    }

    /// Length of the file, with padding.
    pub(crate) fn file_len(&self) -> u64 {
        self.first_len.max(self.end)
    }

    /// The space that the padded file takes, if that is known.
    pub(crate) fn space(&self) -> Option<u64> {
        let allocated = self.prepared.allocated;
        (allocated > 0).then(|| allocated.clamp(self.end, self.file_len()))
    }

    /// Whether a later write of the bytes before `end` will find the file, and cannot lack space.
    pub(crate) fn has_place(&self, end: u64) -> bool {
        self.named && end <= self.first_len.min(self.prepared.allocated)
    }

    /// The shorter of its lengths.
    pub(crate) fn least_len(&self) -> u64 {
        self.packed_len.map_or(self.len, |len| len.min(self.len))
    }

    pub(crate) fn base(&self) -> BlockNo {
        self.header.base_block
    }
}

/// Whether the log may ask for its next file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum NextFile {
    Any,
    /// Only if a packed copy would still find room.
    LeavesRoom,
    Waits,
}

/// What the next file should be like.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Wish {
    pub(crate) when: NextFile,
    pub(crate) may_reuse: bool,
    pub(crate) is_sparse: bool,
    /// A skip needs it, even if no block does.
    pub(crate) is_awaited: bool,
}

/// The file that the next roll will use.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Next {
    Missing,
    Providing(FileId),
    Ready(FileId),
    WritingHeader(FileId),
    HeaderDurable(FileId),
    Naming(FileId),
}

/// The segments of one log, ascending.
#[derive(Debug)]
pub(crate) struct Segments {
    list: VecDeque<Segment>,
    next: Next,
    /// Bytes of a new file.
    segment_bytes: u64,
    is_next_reused: bool,
    is_next_sparse: bool,
    /// The next file already holds the first block of its segment.
    is_next_claimed: bool,
    next_prepared: Prepared,
    /// Whether zeros are being written over leftovers.
    is_zeroing: bool,
    /// Recovery has dropped a damaged end, and has left its blocks for an operator to salvage.
    pub(crate) has_dropped_end: bool,
}

impl Segments {
    pub(crate) fn new(list: VecDeque<Segment>, segment_bytes: u64) -> Segments {
        Segments {
            list,
            next: Next::Missing,
            segment_bytes,
            is_next_reused: false,
            is_next_sparse: false,
            is_next_claimed: false,
            next_prepared: Prepared::WHOLLY,
            is_zeroing: false,
            has_dropped_end: false,
        }
    }

    /// The segment that holds a block, or would hold it.
    pub(crate) fn of(&self, block: BlockNo) -> Option<&Segment> {
        let at = self.list.partition_point(|one| one.base() <= block);
        self.list.get(at.checked_sub(1)?)
    }

    /// The segment that holds the block before this one.
    pub(crate) fn before(&self, block: BlockNo) -> Option<&Segment> {
        self.of(block.previous()?)
    }

    /// The first block of the next segment; the highest number if there is none.
    pub(crate) fn end_of(&self, block: BlockNo) -> BlockNo {
        let at = self.list.partition_point(|one| one.base() <= block);
        self.list.get(at).map_or(BlockNo(u64::MAX), Segment::base)
    }

    /// The segment that begins with this very block.
    pub(crate) fn starting_at(&self, block: BlockNo) -> Option<&Segment> {
        self.of(block).filter(|one| one.base() == block)
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = &Segment> {
        self.list.iter()
    }

    /// Each segment but the newest, with the segment after it.
    pub(crate) fn sealed(&self) -> impl Iterator<Item = (&Segment, &Segment)> {
        self.list.iter().zip(self.list.iter().skip(1))
    }

    pub(crate) fn last(&self) -> Option<&Segment> {
        self.list.back()
    }

    pub(crate) fn last_mut(&mut self) -> Option<&mut Segment> {
        self.list.back_mut()
    }

    /// As [`Segments::starting_at`].
    pub(crate) fn get_mut(&mut self, base: BlockNo) -> Option<&mut Segment> {
        let at = self.list.binary_search_by_key(&base, Segment::base).ok()?;
        self.list.get_mut(at)
    }

    /// Whether a segment begins after the record at `from`, and no later than the one at `to`.
    pub(crate) fn begins_between(&self, from: Offset, to: Offset) -> bool {
        let list = &self.list;
        let after = list.get(list.partition_point(|one| one.header.base_offset <= from));
        after.is_some_and(|one| one.header.base_offset <= to)
    }

    /// The first block of the newest segment, and the number of segments before it.
    pub(crate) fn newest(&self) -> Option<(BlockNo, usize)> {
        Some((self.list.back()?.base(), self.list.len() - 1))
    }

    /// Whether a block of `padded` bytes fits into the newest segment.
    pub(crate) fn fits(&self, padded: usize) -> bool {
        let room = |last: &Segment| last.end + padded as u64 <= last.len;
        self.list.back().is_some_and(room)
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.list.is_empty()
    }

    /// Whether a segment waits for its file. Files are assigned in order, so check only the newest.
    pub(crate) fn needs_file(&self) -> bool {
        self.list.back().is_some_and(|one| one.file.is_none())
    }

    /// Whether there is room for `padded` bytes of records. Until the next file exists, the end of
    /// the newest file is reserved, so that a leader can open an epoch on a full disk.
    pub(crate) fn takes_records(&self, padded: usize) -> bool {
        let is_next_there = matches!(self.next, Next::Ready(_)) && !self.needs_file();
        let with_reserve = padded + self.reserved_bytes();
        (is_next_there || self.fits(with_reserve)) && self.is_allocated(with_reserve)
    }

    /// Whether the next `padded` bytes of the newest file have their space.
    pub(crate) fn is_allocated(&self, padded: usize) -> bool {
        self.list
            .back()
            .is_none_or(|last| last.end + padded as u64 <= last.prepared.allocated)
    }

    /// Bytes of that reserve.
    pub(crate) fn reserved_bytes(&self) -> usize {
        let an_eighth = self.segment_bytes / 8 / DISK_ALIGNMENT as u64 * DISK_ALIGNMENT as u64;
        an_eighth.min(CONTROL_ROOM) as usize
    }

    /// Gives the recovered sealed segments their ages, the oldest first. Caps the ticks at `now`.
    pub(crate) fn restore(&mut self, ages: Vec<Age>, now: Time) {
        for (next, age) in self.list.iter_mut().skip(1).zip(ages) {
            next.age_before = age;
        }
        for one in &mut self.list {
            one.first_tick = one.first_tick.min(Tick(now.0));
        }
    }

    /// Starts a new segment for the next block, whose last tick is `first_tick`.
    pub(crate) fn roll(&mut self, header: SegmentHeader, first_tick: Tick, now: Time) {
        let is_later = self
            .list
            .back()
            .is_none_or(|last| last.base() < header.base_block);
        assert!(is_later, "every segment holds a block");
        // Another leader may end the segment sooner. A dropped block would then still continue it.
        if core::mem::take(&mut self.has_dropped_end)
            && !faults::active(Fault::SealDroppedBlocks)
            && let Some(last) = self.list.back_mut()
        {
            let end = last.file_len().next_multiple_of(DISK_ALIGNMENT as u64);
            last.leftovers_end = last.leftovers_end.max(end);
        }
        self.list.push_back(Segment {
            header,
            file: None,
            end: SEGMENT_HEADER as u64,
            is_end_known: true,
            len: self.segment_bytes,
            first_len: self.segment_bytes,
            packed_len: None,
            prepared: Prepared::WHOLLY,
            named: false,
            first_tick,
            age_before: Age::new(now),
            leftovers_end: 0,
            is_reusable: true,
        });
    }

    /// Adds an empty file between two segments.
    pub(crate) fn insert(&mut self, file: FileId, header: SegmentHeader) {
        let at = self
            .list
            .partition_point(|one| one.base() < header.base_block);
        let next = self.list[at];
        assert!(at > 0 && header.base_block < next.base(), "it fills a gap");
        let new = Segment {
            header,
            file: Some(file),
            end: self.segment_bytes,
            is_end_known: false,
            len: self.segment_bytes,
            first_len: self.segment_bytes,
            packed_len: None,
            named: true,
            leftovers_end: 0,
            is_reusable: false,
            // With the age of later blocks, retention keeps more and never less.
            ..next
        };
        self.list.insert(at, new);
    }

    /// Reserves space for the next block in the newest segment. Returns the segment's first block
    /// and the byte position. The file grows if the leader's segments are longer than ours.
    pub(crate) fn place(&mut self, padded: &[u8]) -> (BlockNo, u64) {
        let last = self.list.back_mut().expect("a roll came first");
        let position = last.end;
        last.is_reusable &= !block::has_lookalike(padded) || faults::active(Fault::ReuseLookalikes);
        last.end += padded.len() as u64;
        last.len = last.len.max(last.end);
        (last.base(), position)
    }

    /// Starts the next operation of a roll, or asks for the next file.
    pub(crate) fn poll(
        &mut self,
        wish: Wish,
        disk: &mut Disk,
        buffers: &mut dyn Buffers,
    ) -> Option<()> {
        self.next = match self.next {
            _ if disk.retry_at().is_some() => return None,
            // Only a new file shows that a full disk has space again.
            Next::Missing
                if wish.is_sparse && !wish.is_awaited && !self.needs_file() && !disk.is_full() =>
            {
                return None;
            }
            Next::Missing if wish.when != NextFile::Waits => {
                self.is_next_sparse = wish.is_sparse;
                let file = disk.new_file();
                disk.submit(Purpose::Provide, |ticket| DiskOp::Provide {
                    ticket,
                    file,
                    may_reuse: wish.may_reuse && !wish.is_sparse,
                    is_sparse: wish.is_sparse,
                    leaves_room: wish.when == NextFile::LeavesRoom && !wish.is_sparse,
                });
                Next::Providing(file)
            }
            Next::Ready(file) if self.needs_file() => {
                let waiting = self.list.iter_mut().find(|one| one.file.is_none())?;
                let buffer = disk.take(SEGMENT_HEADER, buffers)?;
                segment::write(buffers.bytes_mut(buffer), &waiting.header);
                (waiting.file, self.is_next_claimed) = (Some(file), false);
                waiting.prepared = self.next_prepared;
                waiting.leftovers_end = self.segment_bytes * u64::from(self.is_next_reused);
                disk.write(Purpose::SegmentHeader, file, 0, buffer, 0..SEGMENT_HEADER);
                Next::WritingHeader(file)
            }
            Next::HeaderDurable(file) => {
                let base = self.with_file(file).base();
                if !faults::active(Fault::KeepLeftovers) && self.zero_before(base, disk, buffers) {
                    return None;
                }
                disk.submit(Purpose::Name, |ticket| DiskOp::Name { ticket, file, base });
                Next::Naming(file)
            }
            _ => return None,
        };
        Some(())
    }

    /// Zeroes the leftovers in the last segment that begins before `block`, piece by piece. Returns
    /// false once none are left.
    pub(crate) fn zero_before(
        &mut self,
        block: BlockNo,
        disk: &mut Disk,
        buffers: &mut dyn Buffers,
    ) -> bool {
        let found = self.list.iter_mut().rfind(|one| one.base() < block);
        let Some(one) = found.filter(|one| one.leftovers_end > one.end && !self.is_zeroing) else {
            return self.is_zeroing;
        };
        if disk.is_zeroing_ahead(one.place().file) && !faults::active(Fault::ZeroTwice) {
            return true;
        }
        let len = (one.leftovers_end - one.end).min(ZERO_BYTES) as usize;
        if let Some(buffer) = disk.take(len, buffers) {
            buffers.bytes_mut(buffer)[..len].fill(0);
            one.leftovers_end -= len as u64;
            let (file, position) = (one.place().file, one.leftovers_end);
            disk.write(Purpose::Leftovers, file, position, buffer, 0..len);
            self.is_zeroing = true;
        }
        true
    }

    pub(crate) fn on_zeroed(&mut self) {
        self.is_zeroing = false;
    }

    /// Whether the newest segment may hold leftovers.
    pub(crate) fn has_leftovers(&self) -> bool {
        let last = self.list.back();
        self.is_zeroing || last.is_some_and(|one| one.leftovers_end > one.end)
    }

    /// Notes that recovery has left the end of the newest segment as it was.
    pub(crate) fn expect_leftovers(&mut self) {
        if let Some(last) = self.list.back_mut() {
            // A file from larger segments may have been cut anywhere.
            last.leftovers_end = last.len.next_multiple_of(DISK_ALIGNMENT as u64);
        }
    }

    /// The file that is ready for the next roll, if it suits a log that `is_sparse` or not.
    pub(crate) fn fit_next(&self, is_sparse: bool) -> Option<FileId> {
        match self.next {
            Next::Ready(file) if self.is_next_sparse == is_sparse => Some(file),
            _ => None,
        }
    }

    /// Keeps the file that is ready until the next roll, whatever the log needs by then.
    pub(crate) fn claim_next(&mut self) -> FileId {
        let Next::Ready(file) = self.next else {
            panic!("a skip waits for its file");
        };
        self.is_next_claimed = true;
        file
    }

    /// Gives up the file that is ready for the next roll.
    pub(crate) fn take_next(&mut self) -> Option<FileId> {
        let (Next::Ready(file), false) = (self.next, self.is_next_claimed) else {
            return None;
        };
        self.next = Next::Missing;
        Some(file)
    }

    /// Gives up the file that is ready, if it no longer suits the log.
    pub(crate) fn take_unfit_next(&mut self, wish: Wish) -> Option<FileId> {
        let is_stale = self.is_next_reused && !wish.may_reuse && !wish.is_awaited;
        if self.is_next_sparse == wish.is_sparse && !is_stale {
            return None;
        }
        self.take_next()
    }

    /// `Provide` has completed with `answer`.
    pub(crate) fn on_provided(&mut self, answer: usize, prepares_late: bool) {
        self.is_next_reused = answer == REUSED;
        self.next_prepared = match answer {
            _ if !prepares_late => Prepared::WHOLLY,
            _ if self.is_next_sparse => Prepared::UNKNOWN,
            COLD => Prepared::COLD,
            _ => Prepared::WHOLLY,
        };
    }

    /// The space that the newest file and the next one take.
    pub(crate) fn space_in_use(&self) -> u64 {
        let has_next = self.fit_next(false).is_some();
        let newest = self.last().map_or(0, |it| it.space().unwrap_or(it.end));
        newest + self.segment_bytes * u64::from(has_next)
    }

    /// Whether the log has yet to ask for its next file.
    pub(crate) fn lacks_next(&self) -> bool {
        self.next == Next::Missing
    }

    fn with_file(&mut self, file: FileId) -> &mut Segment {
        let found = self.list.iter_mut().rfind(|one| one.file == Some(file));
        found.expect("a truncation waits for rolls")
    }

    /// The operation in flight ended. If it found no space, it is repeated later.
    pub(crate) fn on_done(&mut self, had_space: bool) {
        self.next = match (self.next, had_space) {
            (Next::Providing(file), true) => Next::Ready(file),
            (Next::Providing(_), false) => Next::Missing,
            (Next::WritingHeader(file), true) | (Next::Naming(file), false) => {
                Next::HeaderDurable(file)
            }
            (Next::Naming(file), true) => {
                self.with_file(file).named = true;
                Next::Missing
            }
            other => panic!("no operation of a roll ends as {other:?}"),
        };
    }

    /// Whether no roll is under way.
    pub(crate) fn is_quiet(&self) -> bool {
        // Segments are named in order.
        self.list.back().is_none_or(|one| one.named)
    }

    /// Drops the segments that start at or after `from` and have no file yet.
    pub(crate) fn drop_waiting(&mut self, from: BlockNo) {
        self.list
            .retain(|one| one.file.is_some() || one.base() < from);
        self.is_next_claimed &= self.needs_file();
    }

    /// Drops the segments from block `from` on. The last block that stays ends at position `end`.
    pub(crate) fn truncate(&mut self, from: BlockNo, end: u64) {
        self.list.retain(|one| one.base() < from);
        if let Some(last) = self.list.back_mut() {
            (last.end, last.is_end_known, last.packed_len) = (end, true, None);
        }
    }

    /// Drops the segments below `start` and returns them, the oldest first.
    pub(crate) fn trim(&mut self, start: BlockNo) -> impl Iterator<Item = Segment> {
        let below = self.list.partition_point(|one| one.base() < start);
        self.list.drain(..below)
    }
}
