//! What a log knows of its blocks without reading the disk. It is all rebuilt from block headers.
//!
//! The index holds the [`Tail`], metadata of the newest `HELD_BLOCKS` blocks, the start of every
//! epoch, and the latest record time of each segment. A disk read can start at a *spot*: a block
//! whose file position is known. Spots are about 1 MiB apart. *Cursors* are extra spots where
//! recent reads ended. Read `loads.rs` next.

use crate::faults::{Fault, active};
use crate::wal::output::{Common, Held};
use millrace_wire::block::BlockHeader;
use millrace_wire::checkpoint::LogStart;
use millrace_wire::limits::HELD_BLOCKS;
use millrace_wire::segment::SegmentHeader;
use millrace_wire::types::{BlockNo, Epoch, LogId, Offset, Tick};
use std::collections::{BTreeMap, VecDeque};

/// Minimum distance between two spots in a segment file, bytes.
const SPOT_BYTES: u64 = 1 << 20;

/// Cursors kept: enough for every replication link and many readers.
/// Beyond that the oldest is dropped, and its reader's next load starts at an earlier spot.
const CURSORS: usize = 64;

/// The end of a chain of blocks: the number, offset, epoch and CRC that the next block must follow.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Tail {
    pub(crate) next: BlockNo,
    pub(crate) end_offset: Offset,
    pub(crate) epoch: Epoch,
    pub(crate) crc: u32,
    pub(crate) tick: Tick,
}

impl Tail {
    pub(crate) fn at_start(start: &LogStart) -> Tail {
        Tail {
            next: start.block,
            end_offset: start.offset,
            epoch: start.prev_epoch,
            crc: start.prev_crc,
            tick: Tick(0),
        }
    }

    /// The tail just before the segment's first block.
    pub(crate) fn before(segment: &SegmentHeader) -> Tail {
        Tail {
            next: segment.base_block,
            end_offset: segment.base_offset,
            epoch: segment.prev_epoch,
            crc: segment.prev_crc,
            tick: Tick(0),
        }
    }

    pub(crate) fn behind(header: &BlockHeader) -> Tail {
        Tail {
            next: header.block.next(),
            end_offset: header.end_offset,
            epoch: header.epoch,
            crc: header.header_crc,
            tick: header.last_tick,
        }
    }

    /// The header of a segment that starts here.
    pub(crate) fn segment(&self, log: LogId) -> SegmentHeader {
        SegmentHeader {
            log,
            base_block: self.next,
            base_offset: self.end_offset,
            prev_epoch: self.epoch,
            prev_crc: self.crc,
        }
    }

    pub(crate) fn log_start(&self) -> LogStart {
        LogStart {
            block: self.next,
            offset: self.end_offset,
            prev_epoch: self.epoch,
            prev_crc: self.crc,
        }
    }

    /// Whether `header` is the block that comes next. Header epochs never fall along a chain.
    pub(crate) fn continued_by(&self, header: &BlockHeader) -> bool {
        header.block == self.next
            && header.prev_header_crc == self.crc
            && header.base_offset == self.end_offset
            && header.epoch >= self.epoch
    }
}

/// A known block boundary in a segment file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Spot {
    pub(crate) block: BlockNo,
    pub(crate) segment: BlockNo,
    pub(crate) position: u64,
    pub(crate) base_offset: Offset,
}

#[derive(Clone, Debug, Default)]
pub(crate) struct Index {
    start: LogStart,
    /// The epoch of the last record before the start; 0 if this node never held that record.
    pub(crate) trimmed_epoch: Epoch,
    /// The epoch of the last record before each segment whose first block was seen. It is 0 in a
    /// segment from before 0.5.0, so only `trimmed_epoch` can tell there.
    epochs_before: BTreeMap<BlockNo, Epoch>,
    tail: Tail,
    held: VecDeque<Held>,
    /// Where each epoch begins: its first block that is kept, and the offset there. An epoch leaves
    /// only with its blocks, or their readers would be told of a truncation. So the log bounds this
    /// table: an entry takes 24 bytes, and its block at least ten times as much on the disk.
    epochs: VecDeque<(Epoch, BlockNo, Offset)>,
    spots: BTreeMap<BlockNo, Spot>,
    /// Where recent loads ended, newest last, each with the header CRC of the last block loaded.
    cursors: VecDeque<(Spot, u32)>,
    /// The latest record time of each segment whose blocks were all seen.
    latest: BTreeMap<BlockNo, u64>,
    /// Padded bytes of the blocks without records, for each segment whose blocks were all seen.
    empty: BTreeMap<BlockNo, u64>,
    /// Ranges that recovery skipped and in which the epoch changes, so their blocks' epochs are
    /// unknown. Each is given by the tails before and after it.
    /// Recovery adds at most one for each segment. A reader whose last record is in a range gets
    /// `NotReady` until the scrub has read that block.
    hidden: Vec<(Tail, Tail)>,
}

impl Index {
    pub(crate) fn new(start: LogStart) -> Index {
        Index {
            start,
            tail: Tail::at_start(&start),
            ..Index::default()
        }
    }

    pub(crate) fn start(&self) -> LogStart {
        self.start
    }

    pub(crate) fn tail(&self) -> Tail {
        self.tail
    }

    /// Adds the next block to the index. The block is at `position` in the segment whose first
    /// block is `segment`.
    pub(crate) fn push(&mut self, header: &BlockHeader, segment: BlockNo, position: u64) {
        assert_eq!(header.block, self.tail.next, "blocks come in order");
        if header.epoch != self.tail.epoch || self.held.is_empty() {
            self.note_epoch(header.epoch, header.block, header.base_offset);
        }
        if header.block == segment {
            self.latest.insert(segment, header.max_timestamp);
        } else if let Some(latest) = self.latest.get_mut(&segment) {
            *latest = header.max_timestamp.max(*latest);
        }
        if header.block == segment {
            self.empty.insert(segment, 0);
        }
        if header.record_count == 0
            && let Some(empty) = self.empty.get_mut(&segment)
        {
            *empty += header.padded_len() as u64;
        }
        self.note_spot(Spot {
            block: header.block,
            segment,
            position,
            base_offset: header.base_offset,
        });
        if self.held.len() == HELD_BLOCKS {
            self.held.pop_front();
        }
        self.held.push_back(Held {
            epoch: header.epoch,
            header_crc: header.header_crc,
            used_len: header.used_len,
            base_offset: header.base_offset,
            end_offset: header.end_offset,
            position,
            last_tick: header.last_tick,
        });
        self.tail = Tail::behind(header);
    }

    /// Jumps to `tail`. Recovery skips the rest of a segment that is already verified, or damaged.
    pub(crate) fn skip_to(&mut self, segment: BlockNo, tail: Tail) {
        self.held.clear();
        self.latest.remove(&segment);
        self.empty.remove(&segment);
        // Epochs count from 1.
        if self.tail.epoch.max(Epoch(1)) < tail.epoch {
            self.hidden.push((self.tail, tail));
        } else {
            self.note_epoch(tail.epoch, self.tail.next, self.tail.end_offset);
        }
        self.tail = tail;
    }

    /// Records the epoch of a block that was just read, if it is the first of a `hidden` range.
    pub(crate) fn learn(&mut self, header: &BlockHeader) {
        let mut firsts = self.hidden.iter_mut().map(|(before, _)| before);
        if let Some(before) = firsts.find(|before| before.next == header.block) {
            *before = Tail::behind(header);
            self.hidden
                .retain(|(before, after)| before.epoch < after.epoch);
            self.note_epoch(header.epoch, header.block, header.base_offset);
        }
    }

    /// Records what the first block of a segment says of the record before it.
    pub(crate) fn note_epoch_before(&mut self, segment: BlockNo, epoch: Option<Epoch>) {
        self.epochs_before.extend(epoch.map(|it| (segment, it)));
    }

    /// The epoch of the log's last record, even if that is trimmed; 0 if it is unknown.
    pub(crate) fn epoch_of_last_record(&self) -> Epoch {
        let end = self.tail.end_offset;
        let trimmed = (end == self.start.offset).then_some(self.trimmed_epoch);
        // Epochs never fall, and each of these is that of some record, or 0.
        let known = self.epochs_before.values().copied().chain(trimmed);
        known.fold(self.epoch_before(end), Epoch::max)
    }

    fn note_epoch(&mut self, epoch: Epoch, block: BlockNo, offset: Offset) {
        match self.epochs.binary_search_by_key(&epoch, |known| known.0) {
            Ok(at) => self.epochs[at] = self.epochs[at].min((epoch, block, offset)),
            Err(at) => self.epochs.insert(at, (epoch, block, offset)),
        }
    }

    pub(crate) fn note_spot(&mut self, spot: Spot) {
        let before = self.spots.range(..=spot.block).next_back();
        let near = before.is_some_and(|(_, known)| {
            known.segment == spot.segment && spot.position < known.position + SPOT_BYTES
        });
        if !near {
            self.spots.insert(spot.block, spot);
        }
    }

    /// Records that a load ended at `spot`. `prev_crc` is the header CRC of the last block loaded.
    pub(crate) fn note_cursor(&mut self, spot: Spot, prev_crc: u32) {
        self.cursors.retain(|(known, _)| known.block != spot.block);
        if self.cursors.len() == CURSORS {
            self.cursors.pop_front();
        }
        self.cursors.push_back((spot, prev_crc));
    }

    /// The cursor with the highest block number that `fits` accepts.
    pub(crate) fn cursor(&self, fits: impl Fn(&Spot) -> bool) -> Option<(Spot, u32)> {
        let found = self.cursors.iter().filter(|(spot, _)| fits(spot));
        found.max_by_key(|(spot, _)| spot.block).copied()
    }

    /// Whether a segment may hold a record with a time at or after `timestamp`.
    pub(crate) fn may_be_as_late(&self, segment: BlockNo, timestamp: u64) -> bool {
        self.latest(segment) >= timestamp
    }

    /// An upper bound for the record times of a segment; `u64::MAX` if they are unknown.
    pub(crate) fn latest(&self, segment: BlockNo) -> u64 {
        self.latest.get(&segment).copied().unwrap_or(u64::MAX)
    }

    /// The number of segments whose latest record time is known.
    pub(crate) fn known_latest(&self) -> usize {
        self.latest.len()
    }

    /// Lowers the ticks of the held blocks to at most `most`. The tail keeps the real tick.
    pub(crate) fn cap_ticks(&mut self, most: Tick) {
        let newest_first = self.held.iter_mut().rev();
        for held in newest_first.take_while(|held| held.last_tick > most) {
            held.last_tick = most;
        }
    }

    /// Records a segment's latest record time. The caller must have seen all its blocks.
    pub(crate) fn note_latest(&mut self, segment: BlockNo, latest: u64) {
        self.latest.insert(segment, latest);
    }

    /// Padded bytes of a segment's blocks without records, if they are known.
    pub(crate) fn empty_bytes(&self, segment: BlockNo) -> Option<u64> {
        self.empty.get(&segment).copied()
    }

    pub(crate) fn note_empty_bytes(&mut self, segment: BlockNo, bytes: u64) {
        self.empty.insert(segment, bytes);
    }

    fn first_held(&self) -> BlockNo {
        BlockNo(self.tail.next.0 - self.held.len() as u64)
    }

    pub(crate) fn held(&self, block: BlockNo) -> Option<&Held> {
        let at = block.0.checked_sub(self.first_held().0)?;
        self.held.get(usize::try_from(at).ok()?)
    }

    /// Forgets committed blocks, except the last one, while more than `most` blocks are held.
    pub(crate) fn forget_oldest(&mut self, most: usize, committed_end: BlockNo) {
        while self.held.len() > most && self.first_held().next() < committed_end {
            self.held.pop_front();
        }
        if self.held.capacity() > 4 * most.max(self.held.len()) {
            self.held.shrink_to_fit();
        }
    }

    /// The held block that has the record at `offset`.
    pub(crate) fn held_at(&self, offset: Offset) -> Option<BlockNo> {
        let first = self.held.front()?;
        if offset < first.base_offset || offset >= self.tail.end_offset {
            return None;
        }
        let at = self.held.partition_point(|held| held.end_offset <= offset);
        Some(BlockNo(self.first_held().0 + at as u64))
    }

    /// The last spot that `fits` accepts, searching from the start of `segment`.
    pub(crate) fn spot(&self, segment: BlockNo, fits: impl Fn(&Spot) -> bool) -> Option<Spot> {
        let spots = self.spots.range(segment..).map(|(_, spot)| *spot);
        spots.take_while(fits).last()
    }

    pub(crate) fn epoch_of(&self, block: BlockNo) -> Option<Epoch> {
        if block >= self.tail.next {
            return None;
        }
        if let Some(held) = self.held(block) {
            return Some(held.epoch);
        }
        if block.next() == self.tail.next {
            return Some(self.tail.epoch);
        }
        let hides = |(before, after): &&(Tail, Tail)| (before.next..after.next).contains(&block);
        if let Some((_, after)) = self.hidden.iter().find(hides) {
            return (block.next() == after.next).then_some(after.epoch);
        }
        if block < self.start.block {
            let before = block.next() == self.start.block;
            return before.then_some(self.start.prev_epoch);
        }
        let at = self.epochs.partition_point(|(_, first, _)| *first <= block);
        at.checked_sub(1).map(|at| self.epochs[at].0)
    }

    pub(crate) fn first_of_epoch(&self, epoch: Epoch) -> Option<BlockNo> {
        let at = self.epochs.binary_search_by_key(&epoch, |known| known.0);
        Some(self.epochs[at.ok()?].1)
    }

    /// Epoch of the record at an offset below the log end, unless it is trimmed.
    fn epoch_at(&self, offset: Offset) -> Option<Epoch> {
        let at = self.epochs.partition_point(|(.., base)| *base <= offset);
        at.checked_sub(1).map(|at| self.epochs[at].0)
    }

    /// See `Log::epoch_before`.
    pub(crate) fn epoch_before(&self, offset: Offset) -> Epoch {
        let last = (offset > self.start.offset).then(|| Offset(offset.0 - 1));
        let known = last.filter(|last| !self.hides(*last));
        known
            .and_then(|last| self.epoch_at(last))
            .unwrap_or_default()
    }

    /// Whether damage hides the epoch of the record at this offset.
    fn hides(&self, offset: Offset) -> bool {
        let mut hidden = self.hidden.iter();
        hidden.any(|(before, after)| (before.end_offset..after.end_offset).contains(&offset))
    }

    /// See `Log::common`. `end` is the log's end offset, including the open block.
    pub(crate) fn common(&self, epoch: Epoch, offset: Offset, end: Offset) -> Common {
        let start = self.start.offset;
        if epoch == Epoch(0) || offset == Offset(0) || offset < start {
            // There is nothing to compare.
            return Common::Same;
        }
        let last = Offset(offset.0 - 1);
        if offset == start {
            return self.common_at_start(epoch, last);
        }
        if self.hides(last) {
            return Common::Behind;
        }
        if last < end && self.epoch_at(last) == Some(epoch) {
            return Common::Same;
        }
        let newest = self.tail.epoch;
        if epoch > newest || epoch == newest && offset > end {
            return Common::Behind;
        }
        // Reader and log can agree at most to the end of the log's last epoch that is <= `epoch`.
        let both = self.epochs.partition_point(|(known, ..)| *known <= epoch);
        let behind = self.epochs.get(both).map_or(end, |(.., base)| *base);
        let known = if both == 0 { start } else { behind };
        let common = known.min(last).max(start);
        let before = (common > start).then(|| Offset(common.0 - 1));
        if before.is_some_and(|last| self.hides(last)) {
            return Common::Behind;
        }
        let epoch = before.and_then(|last| self.epoch_at(last));
        Common::Parted(common, epoch.unwrap_or_default())
    }

    /// As `common`, for a reader whose `last` record is the last one that was trimmed.
    fn common_at_start(&self, epoch: Epoch, last: Offset) -> Common {
        let stored = self.epochs_before.get(&self.start.block).copied();
        let may_match = match self.trimmed_epoch.max(stored.unwrap_or_default()) {
            // Blocks without records may have followed the record, in later epochs. The log's
            // first block will tell, once it has arrived or is repaired.
            Epoch(0) if epoch < self.start.prev_epoch && !self.has_seen_first_block() => {
                return Common::Behind;
            }
            Epoch(0) => epoch <= self.start.prev_epoch,
            known => epoch == known,
        };
        if may_match || active(Fault::StartMatchesAll) {
            Common::Same
        } else if epoch > self.tail.epoch {
            Common::Behind
        } else {
            Common::Parted(last, Epoch(0))
        }
    }

    fn has_seen_first_block(&self) -> bool {
        self.epochs_before.contains_key(&self.start.block)
    }

    pub(crate) fn end_offset_of(&self, block_end: BlockNo) -> Option<Offset> {
        if block_end == self.tail.next {
            return Some(self.tail.end_offset);
        }
        if block_end == self.start.block {
            return Some(self.start.offset);
        }
        // Try the following block first: the block before may be one that recovery did not index.
        if let Some(behind) = self.held(block_end) {
            return Some(behind.base_offset);
        }
        Some(self.held(block_end.previous()?)?.end_offset)
    }

    pub(crate) fn truncate(&mut self, tail: Tail) {
        let next_segment = self.empty.split_off(&tail.next).into_keys().next();
        let cut = tail.next.max(self.first_held()).0..next_segment.unwrap_or(self.tail.next).0;
        let cut = cut.filter_map(|block| self.held(BlockNo(block)));
        let empty = cut.filter(|held| held.base_offset == held.end_offset);
        let cut_bytes: u64 = empty.map(|held| held.padded_len() as u64).sum();
        if let Some(bytes) = self.empty.values_mut().next_back() {
            *bytes = bytes.saturating_sub(cut_bytes);
        }
        let kept = tail.next.0.saturating_sub(self.first_held().0);
        self.held
            .truncate(usize::try_from(kept).unwrap_or(usize::MAX));
        self.spots.split_off(&tail.next);
        self.epochs_before.split_off(&tail.next);
        self.hidden.retain(|(before, _)| before.next < tail.next);
        // A partly truncated segment keeps its latest record time, which is still an upper bound.
        self.latest.split_off(&tail.next);
        self.cursors.retain(|(spot, _)| spot.block < tail.next);
        while self.epochs.back().is_some_and(|last| last.1 >= tail.next) {
            self.epochs.pop_back();
        }
        self.tail = tail;
    }

    pub(crate) fn trim(&mut self, start: LogStart) {
        if start.offset > self.start.offset {
            self.trimmed_epoch = self.epoch_before(start.offset);
        }
        while self.first_held() < start.block && !self.held.is_empty() {
            self.held.pop_front();
        }
        self.spots = self.spots.split_off(&start.block);
        self.epochs_before = self.epochs_before.split_off(&start.block);
        self.hidden.retain(|(_, after)| after.next > start.block);
        self.latest = self.latest.split_off(&start.block);
        self.empty = self.empty.split_off(&start.block);
        self.cursors.retain(|(spot, _)| spot.block >= start.block);
        while self.epochs.len() > 1 && self.epochs[1].1 <= start.block {
            self.epochs.pop_front();
        }
        if let Some(first) = self.epochs.front_mut() {
            first.1 = first.1.max(start.block);
            first.2 = first.2.max(start.offset);
        }
        self.start = start;
    }
}
