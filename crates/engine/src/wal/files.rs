//! Groups the components that track sealed blocks (segments, index, writer, cache and others), and
//! keeps them consistent with each other.
//!
//! Blocks enter by [`Files::push`], and leave by a trim, a truncation or a reset. `log.rs` decides
//! when each of these happens. Read `writer.rs` for how blocks become durable.

use super::config::Config;
use super::disk::{Disk, Purpose, Work};
use super::job::reader::Reader;
use super::job::steps::{Step, Steps};
use super::job::walk::Walk;
use super::op::{DEVICE_FIX, DiskOp, Kept, Sharing};
use super::output::{Health, Loaded, Output, SaveId};
use super::read::index::{Index, Tail};
use super::read::recent::Recent;
use super::retention::sizes::Sizes;
use super::retention::{self, bookkeeping};
use super::scrub::damage::Damages;
use super::write::arrivals::Arrivals;
use super::write::journalling::Journalling;
use super::write::load::Load;
use super::write::prepare::{Preparer, Room};
use super::write::producers::Producers;
use super::write::saver::Saver;
use super::write::segments::{NextFile, Segment, Segments, Wish};
use super::write::writer::{Job, Writer};
use crate::buffers::Buffers;
use crate::faults::{self, Fault};
use millrace_wire::batch;
use millrace_wire::block::BlockHeader;
use millrace_wire::checkpoint::{Checkpoint, History, LogStart};
use millrace_wire::limits::{
    BLOCK_HEADER, BUSY_PART, CATALOG_ROOM, CONTROL_ROOM, FREE_LOG_ROOM, JOURNAL_BELOW,
    SEGMENT_HEADER,
};
use millrace_wire::segment::SegmentHeader;
use millrace_wire::streams::{LogKind, Tag};
use millrace_wire::types::{BlockNo, BufferId, FileId, Tick, Time};

/// The block with which a mirror continues after a gap. It begins its buffer.
#[derive(Clone, Copy, Debug)]
pub(crate) struct AfterGap {
    pub(crate) buffer: BufferId,
    pub(crate) header: BlockHeader,
    /// Whether its tag names a stream.
    pub(crate) has_stream: bool,
    /// Whether the disk has been full since the skip began.
    pub(crate) lacks_space: bool,
}

/// The components of one log. Each keeps its own state private.
#[derive(Debug)]
pub(crate) struct Files {
    pub(crate) config: Config,
    pub(crate) disk: Disk,
    pub(crate) saver: Saver,
    pub(crate) segments: Segments,
    pub(crate) index: Index,
    pub(crate) producers: Producers,
    pub(crate) arrivals: Arrivals,
    pub(crate) writer: Writer,
    pub(crate) recent: Recent,
    pub(crate) damage: Damages,
    pub(crate) steps: Steps,
    pub(crate) reader: Reader,
    pub(crate) sizes: Sizes,
    pub(crate) preparer: Preparer,
    /// The file that is being replaced with its packed copy. No load starts a read of it.
    pub(crate) swapping: Option<FileId>,
    /// Set while a skip is under way.
    pub(crate) after_gap: Option<AfterGap>,
    /// The records that recovery has dropped and linked into `salvaged/`, and their last block.
    pub(crate) dropped: Option<(Kept, BlockNo)>,
    committed: BlockNo,
    journalling: Journalling,
    pub(super) load: Load,
    /// The leftovers in the files that this log has given away lie below this block.
    given_end: BlockNo,
    /// The checkpoint save that lists the newest damage. The durable end does not advance until
    /// this save is done.
    damage_save: SaveId,
    /// The checkpoint save that announces leftovers. Files are reused only after it.
    reuse_save: Option<SaveId>,
    /// `next.seg` may still be on its way out, so no new one can be provided.
    frees_next: Option<FileId>,
    failure: Option<String>,
}

impl Files {
    pub(crate) fn new(config: Config) -> Files {
        Files {
            disk: Disk::default(),
            saver: Saver::default(),
            segments: Segments::new([].into(), config.segment_bytes),
            index: Index::default(),
            producers: Producers::new(config.block_bytes()),
            arrivals: Arrivals::default(),
            writer: Writer::new(config.write_depth),
            recent: Recent::default(),
            damage: Damages::default(),
            steps: Steps::default(),
            reader: Reader::default(),
            after_gap: None,
            dropped: None,
            committed: BlockNo(0),
            journalling: Journalling::default(),
            sizes: Sizes::default(),
            preparer: Preparer::default(),
            swapping: None,
            load: Load::default(),
            given_end: BlockNo(0),
            damage_save: SaveId(0),
            reuse_save: None,
            frees_next: None,
            failure: None,
            config,
        }
    }

    /// Appends blocks that lie one after the other in `buffer`, with one write for each segment.
    pub(crate) fn push(&mut self, buffer: BufferId, blocks: &[BlockHeader], buffers: &dyn Buffers) {
        let (bytes, now) = (buffers.bytes(buffer), self.disk.clock());
        let (mut placed, mut start) = (Vec::with_capacity(blocks.len()), 0);
        for header in blocks {
            let tail = self.index.tail();
            assert!(tail.continued_by(header), "{header:?} continues {tail:?}");
            // Lag is measured from this tick, and would read 0 while ticks are ahead of the clock.
            let tick = header.last_tick.min(Tick(now.0));
            if header.first_in_segment || self.segments.is_empty() {
                if header.record_count == 0 {
                    bookkeeping::claim_unused_end(&self.segments, &self.config, &mut self.index);
                }
                if let Some(ended) = self.segments.last_mut() {
                    // A quiet log has too few events to zero the rest of a reused file in time.
                    ended.is_reusable &= 2 * ended.end > ended.len;
                }
                self.load.note_roll(now);
                self.segments.roll(tail.segment(self.config.log), tick, now);
                let first_batch = &bytes[start + BLOCK_HEADER..];
                self.index
                    .note_epoch_before(header.block, batch::epoch_before(first_batch));
                self.measure();
            }
            let len = header.padded_len();
            let (segment, position) = self.segments.place(&bytes[start..start + len]);
            self.index.push(header, segment, position);
            self.index.cap_ticks(tick);
            self.producers.take_in(&bytes[start..], header);
            self.writer.push(Job {
                buffer,
                bytes: start..start + len,
                segment,
                position,
                end: header.block.next(),
                end_offset: header.end_offset,
                done: false,
            });
            placed.push((*header, start));
            if header.record_count > 0 {
                self.load.note_records(now);
            }
            if self.load.has_records() {
                self.load.note(now, len, self.config.quiet_bytes);
            }
            start += len;
        }
        let switch = self.config.journal.as_ref();
        let may_share = start < JOURNAL_BELOW && !self.is_light();
        // The journal writes back in large writes, which gain nothing from zeros.
        if !(may_share && self.journalling.join(switch, &mut self.saver)) {
            self.preparer.note_write(now, start);
        }
        self.arrivals.note(self.index.tail().next, now);
        self.recent.push(buffer, bytes.len(), placed);
        self.index
            .forget_oldest(self.config.held_blocks, self.committed_end());
        self.relieve(0);
    }

    /// Whether this write is one for the journal, and that is in use.
    pub(crate) fn is_journalled(&self, op: DiskOp) -> bool {
        matches!(op, DiskOp::Write { sharing, .. } if sharing == Sharing::Allowed)
            && self.config.journal.as_ref().is_some_and(|it| it.is_on())
    }

    /// Starts the queued writes of blocks.
    pub(crate) fn poll_writer(&mut self) {
        if self.writer.is_idle() {
            return;
        }
        // A light log's file may lack its space.
        let sharing = match self.config.journal.is_none() || self.is_light() {
            true => Sharing::Never,
            false => self.journalling.sharing(&self.saver),
        };
        self.writer
            .poll(&mut self.disk, &self.segments, &self.preparer, sharing);
    }

    /// Call it whenever the sealed segments have changed.
    pub(crate) fn measure(&mut self) {
        self.sizes = Sizes::of(self);
    }

    /// The segment that begins with `base` is a packed file of `len` bytes now, unless it was
    /// trimmed during the swap.
    pub(crate) fn note_packed(&mut self, base: BlockNo, len: u64) {
        if let Some(one) = self.segments.get_mut(base) {
            one.packed_len = Some(len);
            self.disk.note_packed(one.place().file, one.header);
            self.measure();
        }
    }

    /// The used part of the newest file.
    pub(crate) fn newest_bytes(&self) -> u64 {
        self.segments.last().map_or(0, |one| one.end)
    }

    /// See `Log::bookkeeping_bytes`.
    pub(crate) fn bookkeeping_bytes(&self) -> u64 {
        self.sizes.counted().bookkeeping + bookkeeping::of_newest(&self.segments, &self.index)
    }

    /// The bytes that retention counts: the used part of the files, without the bookkeeping.
    pub(crate) fn record_bytes(&self) -> u64 {
        let used = self.sizes.counted().all + self.newest_bytes();
        if faults::active(Fault::CountBookkeeping) {
            return used;
        }
        used.saturating_sub(self.bookkeeping_bytes())
    }

    /// Advances the durable end over the finished writes. Returns whether the end moved.
    pub(crate) fn advance(&mut self) -> bool {
        if !self.saver.is_saved(self.damage_save) || !self.writer.advance(&self.segments) {
            return false;
        }
        if let Some((from, end)) = self.damage.refilled(self.writer.durable_end()) {
            self.disk
                .say(Output::Health(Health::Repaired { from, end }));
            self.save_damage();
        }
        self.say_durable();
        self.relieve(0);
        true
    }

    fn say_durable(&mut self) {
        let (end, offset) = (self.writer.durable_end(), self.writer.durable_offset());
        self.disk.say(Output::Durable { end, offset });
    }

    /// Evicts durable blocks from memory until `bytes` are freed and the log is within its limits.
    pub(crate) fn relieve(&mut self, bytes: usize) {
        let (durable_end, now) = (self.writer.durable_end(), self.disk.clock());
        let for_readers = self.config.reader_cache_bytes;
        for buffer in self.recent.evict(durable_end, bytes, now, for_readers) {
            self.disk.say(Output::Release(buffer));
        }
    }

    /// See `Log::shelve`. A log that no longer `serves` keeps nothing.
    pub(crate) fn shelve(&mut self, loaded: Loaded, serves: bool, buffers: &dyn Buffers) {
        let last = loaded.blocks.last().map(|(header, _)| header.block);
        if serves && last.is_some_and(|last| self.is_committed(last)) {
            let capacity = buffers.bytes(loaded.buffer).len();
            self.recent.shelve(loaded, capacity);
            self.relieve(0);
        } else {
            self.disk.release([loaded.buffer]);
        }
    }

    pub(crate) fn commit(&mut self, end: BlockNo) {
        self.committed = self.committed.max(end);
        let end = self.committed_end();
        // Blocks of equal number and epoch are equal, and so are all blocks before them.
        if let Some((kept, last)) = self.dropped.take_if(|(_, last)| *last < end)
            && self.index.epoch_of(last) == Some(kept.epoch)
        {
            self.steps.push(Work::Repair, [Step::Unkeep(kept)]);
        }
    }

    pub(crate) fn is_committed(&self, block: BlockNo) -> bool {
        block < self.committed
    }

    /// Blocks below it are committed and durable here.
    pub(crate) fn committed_end(&self) -> BlockNo {
        self.committed.min(self.writer.durable_end())
    }

    /// Header CRC of a recent block, or of the last block of a segment.
    pub(crate) fn crc_of(&self, block: BlockNo) -> Option<u32> {
        let tail = self.index.tail();
        if block.next() == tail.next {
            return Some(tail.crc);
        }
        let held = self.index.held(block).map(|held| held.header_crc);
        held.or_else(|| Some(self.segments.starting_at(block.next())?.header.prev_crc))
    }

    /// See `Log::rest_from`.
    pub(crate) fn rest_from(&self, from: BlockNo) -> Option<(u64, Tick)> {
        if from >= self.index.tail().next {
            return Some((0, Tick(0)));
        }
        let (index, segments) = (&self.index, &self.segments);
        let (first, header) = (segments.of(from)?, SEGMENT_HEADER as u64);
        let (position, tick) = match index.held(from) {
            Some(held) => (held.position, held.last_tick),
            None if first.base() == from && first.first_tick > Tick(0) => {
                (header, first.first_tick)
            }
            None => return None,
        };
        let mut bytes = header;
        for one in segments.iter().filter(|one| one.base() >= first.base()) {
            // The unused end of a sealed file holds no block.
            let last = index.held(segments.end_of(one.base()).previous()?);
            let end = last.map_or(one.end, |held| held.position + held.padded_len() as u64);
            // A file may have been cut short anywhere.
            bytes += end.saturating_sub(header);
        }
        Some((bytes.saturating_sub(position), tick))
    }

    /// Whether the checkpoint's *hints*, `scan_from` and `high_watermark`, are out of date.
    pub(crate) fn hints_lag(&self) -> bool {
        let saved = self.saver.checkpoint();
        saved.scan_from < self.writer.durable_end() || saved.high_watermark < self.committed_end()
    }

    /// Saves a blank log's first checkpoint.
    pub fn save_first(&mut self, history: History) -> SaveId {
        let first = Checkpoint {
            log: self.config.log,
            members: self.config.members.clone(),
            history,
            boot_id: self.config.boot_id,
            volatile: !self.config.writes_survive,
            ..Checkpoint::default()
        };
        self.saver.save(|saved| *saved = first)
    }

    /// Whether a write or a background operation is queued or under way.
    pub fn works(&self) -> bool {
        !self.writer.is_idle()
            || !self.preparer.is_idle()
            || !self.steps.is_empty()
            || self.disk.has_background_op()
    }

    /// Saves the checkpoint of a clean stop. Until `zero_until`, a call zeroes leftovers instead:
    /// files without them equal those of other replicas.
    /// Returns whether it has saved.
    pub fn save_clean(&mut self, zero_until: Time, buffers: &mut dyn Buffers) -> bool {
        if self.journalling.leave(&mut self.disk) {
            return false;
        }
        let Files { segments, disk, .. } = self;
        let has_time = disk.clock() < zero_until && !disk.is_full();
        if has_time && segments.zero_before(BlockNo(u64::MAX), disk, buffers) {
            return false;
        }
        let has_leftovers = segments.has_leftovers();
        self.save_hints();
        // Otherwise a restart would end the wait that follows a loss of power.
        let is_clean = self.saver.checkpoint().boot_id == self.config.boot_id
            || faults::active(Fault::StopEndsWait);
        self.saver.save(|saved| {
            (saved.clean, saved.has_leftovers, saved.journal) = (is_clean, has_leftovers, None);
        });
        true
    }

    /// Saves the hints and the list of damage. Do not call it while a truncation erases blocks.
    pub(crate) fn save_hints(&mut self) -> SaveId {
        let (durable_end, committed_end) = (self.writer.durable_end(), self.committed_end());
        let faulty = self.listable(self.faulty());
        self.saver.save(|saved| {
            saved.scan_from = saved.scan_from.max(durable_end);
            saved.high_watermark = saved.high_watermark.max(committed_end);
            saved.faulty = faulty;
        })
    }

    /// As many of these ranges as the checkpoint can list. If there are more, the log closes.
    fn listable(&mut self, mut faulty: Vec<(BlockNo, BlockNo)>) -> Vec<(BlockNo, BlockNo)> {
        let most = self.saver.checkpoint().most_faulty();
        if faulty.len() > most {
            faulty.truncate(most);
            self.fail(format!(
                "more than {most} ranges of blocks are damaged: the device cannot be trusted; \
                 fix: {DEVICE_FIX}, then restart the node"
            ));
        }
        faulty
    }

    /// Changes the checkpoint, and acts on its roster.
    pub(crate) fn save(&mut self, change: impl FnOnce(&mut Checkpoint)) -> SaveId {
        let id = self.saver.save(change);
        let saved = self.saver.checkpoint();
        self.config.follow(saved);
        if saved.faulty.len() > saved.most_faulty() {
            let faulty = self.listable(saved.faulty.clone());
            return self.saver.save(|saved| saved.faulty = faulty);
        }
        id
    }

    /// Whether the log takes next to no records; see `segments.rs`.
    pub(crate) fn is_light(&self) -> bool {
        match self.config.kind {
            LogKind::Default => false,
            LogKind::Catalog => true,
            LogKind::Pool => match &self.after_gap {
                Some(block) => !block.has_stream,
                None => self.producers.tag().is_none_or(|it| it.label.is_none()),
            },
        }
    }

    /// Whether blocks are written without waiting for their space: they are few, or make room.
    pub(crate) fn awaits_no_space(&self) -> bool {
        self.is_light()
            || self.config.prepares_late && !self.load.has_records()
            || self.after_gap.is_some_and(|it| it.lacks_space)
    }

    /// Whether the log has records, and gets their space in steps.
    ///
    /// A block of records begins a segment only in a whole file, so the end of a segment counts as
    /// busy. So do Kafka's groups, whose commits drain a full disk and need their space beforehand.
    pub(crate) fn is_quiet_log(&self) -> bool {
        let (config, segments) = (&self.config, &self.segments);
        let margin = config.block_bytes() + (config.segment_bytes / BUSY_PART) as usize;
        !self.load.is_busy()
            && config.prepares_late
            && !self.awaits_no_space()
            && (segments.is_empty() || segments.fits(margin + segments.reserved_bytes()))
            && !self.producers.tag().is_some_and(Tag::holds_kafka_groups)
    }

    /// Whether the log rolls into sparse files, and keeps none ahead.
    pub(crate) fn is_sparse(&self) -> bool {
        self.awaits_no_space() || self.is_quiet_log()
    }

    /// Whether a full disk still has the space for so many more bytes in the newest file.
    pub(crate) fn has_room(&self, padded: usize) -> bool {
        self.segments.fits(padded) && (self.awaits_no_space() || self.segments.is_allocated(padded))
    }

    /// The log needs space for records from now on.
    pub(crate) fn note_load(&mut self) {
        self.load
            .note(self.disk.clock(), 0, self.config.quiet_bytes);
    }

    /// Prepares the newest file, also for an open block of `open_bytes`. Returns whether it still
    /// lacks its space.
    pub(crate) fn prepare(&mut self, open_bytes: usize, buffers: &mut dyn Buffers) -> bool {
        let is_light = self.is_light();
        if is_light {
            self.load = Load::default();
        }
        if is_light && faults::active(Fault::LightWithoutReserve) {
            return false;
        }
        let room = match self.config.kind {
            LogKind::Catalog => Room::Control(CATALOG_ROOM),
            _ if is_light => Room::Control(FREE_LOG_ROOM),
            _ if !self.load.has_records() => Room::Control(CONTROL_ROOM),
            _ if self.is_quiet_log() => Room::Step(open_bytes as u64),
            _ => Room::Whole,
        };
        if let Some(bound) = retention::leftovers_bound(self) {
            self.preparer
                .zero_leftovers(bound, &self.segments, &mut self.disk, buffers);
        }
        self.preparer
            .poll(room, &mut self.segments, &mut self.disk, buffers)
            && !is_light
    }

    pub(crate) fn on_zeroed(&mut self, had_space: bool) {
        self.preparer.on_zeroed(had_space, &mut self.segments);
    }

    /// `Allocate` has ended, and so many bytes have their space.
    pub(crate) fn on_allocated(&mut self, mut allocated: u64) {
        let asked = self.preparer.asked();
        if self.is_light() && !faults::active(Fault::LightWithoutReserve) {
            // This is what its room is for. It asks again after its next step.
            allocated = allocated.max(asked);
        }
        if self.preparer.on_allocated(allocated, &mut self.segments) {
            // It was busy before the start.
            self.load.note_busy(self.disk.clock());
        }
        if allocated < asked {
            self.disk.found_no_space();
            // The file in use comes first. And only a new next file ends a full disk.
            let next = self.segments.take_next();
            self.free_next(next);
        }
    }

    fn free_next(&mut self, next: Option<FileId>) {
        if let Some(file) = next {
            self.frees_next = next;
            self.steps.free_soon(file);
        }
    }

    /// Continues a roll. A node that does not hold the log keeps no file for the next one.
    pub(crate) fn poll_segments(&mut self, when: NextFile, buffers: &mut dyn Buffers) {
        let saved = self.saver.checkpoint();
        let has_moved = saved.roster.is_some() || saved.members.is_empty();
        let is_awaited = self.after_gap.is_some();
        if has_moved
            && !is_awaited
            && !saved.members.contains(&self.config.node)
            && self.segments.is_quiet()
        {
            let unused = self.segments.take_next();
            return self.free_next(unused);
        }
        let wish = Wish {
            when,
            may_reuse: self.may_reuse(),
            is_sparse: self.is_sparse(),
            is_awaited,
        };
        let unfit = self.segments.take_unfit_next(wish);
        self.free_next(unfit);
        self.frees_next
            .take_if(|file| !self.steps.is_freeing(*file, &self.disk));
        if self.frees_next.is_some() {
            return;
        }
        self.segments.poll(wish, &mut self.disk, buffers);
    }

    /// Queues the steps that delete all blocks. The first save decides it, even across a crash.
    pub(crate) fn delete(&mut self) {
        self.saver.restart_at(LogStart::default());
        let begun = self.saver.save(|saved| {
            (saved.deleting, saved.history, saved.doubt) = (true, History::Lost, None);
        });
        let frees = self.segments.iter().filter_map(|one| one.file);
        let steps = [Step::Saved(begun)]
            .into_iter()
            .chain(frees.map(Step::Free));
        self.steps.push(Work::Truncate, steps);
    }

    /// The blocks from `from` on no longer count as committed, because they are about to go.
    pub(crate) fn forget_commits(&mut self, from: BlockNo) {
        (self.committed, self.reuse_save) = (self.committed.min(from), None);
    }

    fn faulty(&self) -> Vec<(BlockNo, BlockNo)> {
        let ranges = self.damage.ranges(self.writer.durable_end());
        ranges.into_iter().map(|(range, _)| range).collect()
    }

    pub(crate) fn save_damage(&mut self) {
        let faulty = self.faulty();
        if faulty != self.saver.checkpoint().faulty {
            let id = self.save_hints();
            if !faulty.is_empty() {
                self.damage_save = id;
            }
        }
    }

    /// Notes that a durable block seems to be damaged.
    pub(crate) fn suspect(&mut self, block: BlockNo) {
        if let Some(one) = self.segments.of(block)
            && block < self.writer.durable_end()
        {
            self.damage.suspect(one.base(), block, self.disk.clock());
        }
    }

    /// Asks for an empty file in the place of the missing one, which began where `walk` stopped.
    pub(crate) fn replace_missing(&mut self, walk: &Walk) {
        let (base, now) = (walk.place.base, self.disk.clock());
        let create = Step::Create(self.disk.new_file(), walk.tail.segment(walk.log));
        let saved = Step::Saved(self.saver.last_wanted());
        self.steps.push(Work::Repair, [saved, create]);
        self.damage.note(base, walk.tail.next, None, now);
        self.note_end(base, walk.position);
    }

    /// That file exists. The damage now begins at its first block.
    pub(crate) fn on_created(&mut self, file: FileId, header: SegmentHeader) {
        let base = header.base_block;
        let Some(before) = self.segments.of(base).map(Segment::base) else {
            // A trim has overtaken the repair.
            return self.steps.push(Work::Trim, [Step::Free(file)]);
        };
        if self.damage.first_in(before) == Some(base) {
            self.damage.clear(before, base.next());
        }
        self.segments.insert(file, header);
        self.suspect(base);
        self.measure();
    }

    /// A walk has found where the blocks of a sealed segment end.
    pub(crate) fn note_end(&mut self, base: BlockNo, end: u64) {
        if let Some(one) = self.segments.get_mut(base).filter(|it| !it.is_end_known) {
            (one.end, one.is_end_known) = (end, true);
            self.measure();
        }
    }

    /// Segments below this block may be trimmed. The last committed block stays, because its
    /// segment begins with what the log must not forget, such as the producer table. Later
    /// segments are not committed, so a truncation could remove them all.
    pub(crate) fn trim_end(&self) -> BlockNo {
        self.committed_end().previous().unwrap_or_default()
    }

    /// The first segment that a trim to `to` keeps; none if it removes nothing.
    pub(crate) fn first_after_trim(&self, to: BlockNo) -> Option<&Segment> {
        let (to, segments) = (to.min(self.trim_end()), self.segments.iter().skip(1));
        let starts = segments.take_while(|one| one.named && one.base() <= to);
        starts.last()
    }

    /// Removes whole segments below `to`. The new log start is saved before any file is freed.
    pub(crate) fn trim(&mut self, to: BlockNo) {
        let Some(first) = self.first_after_trim(to) else {
            return;
        };
        let start = Tail::before(&first.header).log_start();
        assert!(
            start.block <= self.committed_end(),
            "only committed blocks are trimmed"
        );
        self.index.trim(start);
        self.damage.keep(start.block..self.index.tail().next);
        // After a crash, the search for leftovers would fill a quiet log's sparse file with zeros.
        let reuses = self.reuses_files() && !self.is_quiet_log();
        self.given_end = self.given_end.max(start.block);
        self.saver.save(|saved| {
            saved.log_start = start;
            saved.has_leftovers |= reuses;
        });
        let saved = self.save_hints();
        self.reuse_save = self.reuse_save.or(reuses.then_some(saved));
        self.steps.push(Work::Trim, [Step::Saved(saved)]);
        self.free_below(start.block, reuses);
        self.measure();
    }

    fn free_below(&mut self, start: BlockNo, reuses: bool) {
        let free = |one: Segment| {
            if reuses && one.is_reusable {
                Step::Recycle(one.place().file)
            } else {
                Step::Free(one.place().file)
            }
        };
        self.steps
            .push(Work::Trim, self.segments.trim(start).map(free));
    }

    fn reuses_files(&self) -> bool {
        // If a power loss can drop completed writes, it could bring back leftovers anywhere.
        self.config.reuses_files && self.config.writes_survive
    }

    /// The segment that begins with `base` gives up its padded file. Returns whether that file may
    /// be reused, which saves zeroing another one.
    pub(crate) fn give_away(&mut self, base: BlockNo) -> bool {
        let is_reusable = self
            .segments
            .get_mut(base)
            .is_some_and(|one| core::mem::take(&mut one.is_reusable));
        let retention = self.config.retention;
        let trims =
            retention.trim_bytes.or(retention.age_us).is_some() || self.reuse_save.is_some();
        let is_zeroed = !trims && faults::active(Fault::ReuseOnlyWithLimit);
        if !is_reusable || is_zeroed || !self.reuses_files() {
            return false;
        }
        self.given_end = self.given_end.max(self.segments.end_of(base));
        if self.reuse_save.is_none() {
            self.reuse_save = Some(self.saver.save(|saved| saved.has_leftovers = true));
        }
        true
    }

    /// Whether the next segment may be a reused file.
    fn may_reuse(&self) -> bool {
        // A copy that was deleted and comes back is shorter than the files that it gave away.
        let is_past_leftovers =
            self.committed_end() >= self.given_end || faults::active(Fault::ReuseAhead);
        is_past_leftovers && self.reuse_save.is_some_and(|id| self.saver.is_saved(id))
    }

    /// Cancels unstarted writes and rolls from `from` on. On a full disk they might never finish.
    pub(crate) fn drop_unwritten(&mut self, from: BlockNo) {
        self.writer.drop_from(from);
        self.segments.drop_waiting(from);
        self.measure();
    }

    /// See `Log::owed_since`. The durable end last moved at `quiet_since`.
    pub(crate) fn owed_since(&self, quiet_since: Time) -> Option<Time> {
        let owed = |(purpose, since): (Purpose, Time)| match purpose {
            // Files are requested in advance, which is slow if many logs ask at once. So such a
            // request counts only while blocks wait for the file.
            Purpose::Provide if !self.segments.needs_file() => None,
            Purpose::Provide => Some(since.max(quiet_since)),
            Purpose::Background(Work::Settle | Work::Truncate | Work::Keep | Work::Skip) => {
                Some(since)
            }
            // These may be slow without a hung disk: a drive can retry a bad sector for 30 s.
            Purpose::Background(_) | Purpose::Load(_) => None,
            // These queue behind the work of other logs.
            Purpose::Pack | Purpose::Allocate => None,
            Purpose::Save | Purpose::SegmentHeader | Purpose::Leftovers => Some(since),
            Purpose::Name | Purpose::Write(_) | Purpose::ZeroAhead => Some(since),
        };
        self.disk.purposes().filter_map(owed).min()
    }

    /// Whether no write, roll or load is under way.
    pub(crate) fn is_quiet(&self) -> bool {
        let mut purposes = self.disk.purposes();
        let loads = purposes.any(|(purpose, _)| matches!(purpose, Purpose::Load(_)));
        self.writer.is_idle() && self.segments.is_quiet() && self.preparer.is_idle() && !loads
    }

    /// Updates memory once the blocks after `tail` are erased. The last block ends at byte `end`.
    pub(crate) fn truncate(&mut self, tail: Tail, end: u64) {
        self.index.truncate(tail);
        self.arrivals.note(tail.next, self.disk.clock());
        self.segments.truncate(tail.next, end);
        self.measure();
        self.writer.restart_at(&tail);
        self.disk.release(self.recent.truncate(tail.next));
        self.committed = self.committed.min(tail.next);
        self.damage.keep(self.index.start().block..tail.next);
        self.damage.set_missing(None);
    }

    /// Empties the log in memory, once the blocks from `erased` on are erased and `start` is saved.
    pub(crate) fn reset(&mut self, erased: BlockNo, start: LogStart) {
        self.segments.truncate(erased, SEGMENT_HEADER as u64);
        self.free_below(erased, false);
        self.disk.release(self.recent.truncate(BlockNo(0)));
        (self.index, self.committed) = (Index::new(start), start.block);
        self.producers = self.producers.emptied();
        self.truncate(self.index.tail(), SEGMENT_HEADER as u64);
        self.say_durable();
    }

    /// Frees all that a skip can free before its first block is safe. A whole file might need the
    /// very space that the skip is to free. Returns whether a trim has begun.
    pub(crate) fn make_room_for_skip(&mut self) -> bool {
        if faults::active(Fault::FullSkipFreesFirst) {
            self.drop_block_after_gap();
        }
        let Some(block) = &mut self.after_gap else {
            return false;
        };
        block.lacks_space = true;
        let start = self.index.start();
        self.trim(self.committed_end());
        self.index.start() != start
    }

    pub(crate) fn drop_block_after_gap(&mut self) {
        self.disk.release(self.after_gap.take().map(|it| it.buffer));
    }

    /// Asks the log to close, with a text for operators.
    pub(crate) fn fail(&mut self, reason: String) {
        self.failure.get_or_insert(reason);
    }

    pub(crate) fn take_failure(&mut self) -> Option<String> {
        self.failure.take()
    }

    /// Releases every buffer; no operation follows.
    pub(crate) fn close(&mut self) {
        self.disk.close();
        self.drop_block_after_gap();
        self.disk.release(self.saver.release());
        self.disk.release(self.recent.truncate(BlockNo(0)));
        self.steps.close(&mut self.disk);
        self.reader.release(&mut self.disk);
    }
}
