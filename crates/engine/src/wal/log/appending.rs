//! Puts batches, cursors and the log's own news into blocks, and seals those.

use super::Log;
use crate::buffers::Buffers;
use crate::faults::{self, Fault};
use crate::wal::files::Files;
use crate::wal::output::{AppendRefusal, Appended, Reserve, State};
use crate::wal::recovery::arrange::DAMAGE_FIX;
use crate::wal::retention;
use crate::wal::write::open::{BlockSize, News, OpenBlock};
use crate::wal::write::producers::Sequence;
use millrace_wire::batch::{self, ClientHalf, Kind};
use millrace_wire::block::BlockHeader;
use millrace_wire::cursors::{Entry, Name};
use millrace_wire::limits::{BATCH_HEADER, BLOCK_HEADER, DISK_ALIGNMENT};
use millrace_wire::producers::KnownBatch;
use millrace_wire::streams::{LogKind, Tag};
use millrace_wire::topology::Topology;
use millrace_wire::types::{BlockNo, BufferId, Epoch, Offset, Time, padded};

impl Log {
    /// As leader: puts the batch in a range of `from` into the open block. The caller has checked
    /// the batch and parsed its header into `half`. The range starts at 0 or at `BLOCK_HEADER`. In
    /// the second case the log may take `from` as its [`Log::open_block`]; otherwise it copies.
    pub fn append(
        &mut self,
        now: Time,
        epoch: Epoch,
        from: BufferId,
        range: core::ops::Range<usize>,
        half: &ClientHalf,
        buffers: &mut dyn Buffers,
    ) -> Result<Appended, AppendRefusal> {
        let len = range.len();
        assert!(len <= self.files.config.max_batch_bytes, "checked before");
        let records = half.record_count;
        self.files.note_load();
        // A batch that follows room for a block header needs no copy, if it starts a block.
        let brings_buffer = range.start > 0;
        let size = BlockSize {
            least: padded(BLOCK_HEADER + if brings_buffer { 0 } else { len }),
            most: self.files.config.block_bytes(),
        };
        if brings_buffer && self.is_ready() && !self.seal_open(buffers) {
            return Err(AppendRefusal::Full);
        }
        // Even a new block may be too full, if it starts with a snapshot of the producers.
        let appended = loop {
            self.ensure_open(now, epoch, size, records, buffers)?;
            let open = self.open.as_mut().expect("just opened");
            if open.takes(len, records, &self.files.config)
                && let Some(appended) =
                    open.add(now, from, range.clone(), half, &mut self.files, buffers)
            {
                break appended;
            }
            if !self.seal_open(buffers) {
                return Err(AppendRefusal::Full);
            }
        };
        let batch = KnownBatch {
            base_sequence: half.base_sequence,
            record_count: records,
            client_crc: batch::client_crc(&buffers.bytes(from)[range]),
            epoch,
            base_offset: appended.base_offset,
            block: appended.block,
        };
        self.files.producers.accept(half, batch, appended.tick);
        Ok(appended)
    }

    /// As leader: puts a cursor's new entry, or its deletion, into the open block. On a full disk
    /// it gets a block of its own in the newest segment. It leaves `reserve` there.
    pub fn append_cursor(
        &mut self,
        now: Time,
        epoch: Epoch,
        name: Name,
        entry: Option<Entry>,
        reserve: Reserve,
        buffers: &mut dyn Buffers,
    ) -> Result<(), AppendRefusal> {
        if self.is_full() && reserve != Reserve::None {
            let kept =
                self.files.segments.reserved_bytes() / if reserve == Reserve::Half { 2 } else { 1 };
            if self.waits_for_space() || !self.files.has_room(DISK_ALIGNMENT + kept) {
                return Err(AppendRefusal::NoSpace);
            }
            let mut open = self.small_block(now, epoch, buffers)?;
            let added = open.add_cursor(now, name, entry, &mut self.files, buffers);
            assert!(added.is_some(), "an empty block takes one entry");
            open.seal(&mut self.files, buffers);
            return Ok(());
        }
        let size = BlockSize {
            least: DISK_ALIGNMENT,
            most: self.files.config.block_bytes(),
        };
        loop {
            self.ensure_open(now, epoch, size, 0, buffers)?;
            let (open, files) = (self.open.as_mut().expect("just opened"), &mut self.files);
            if open.add_cursor(now, name, entry, files, buffers).is_some() {
                return Ok(());
            }
            if !self.seal_open(buffers) {
                return Err(AppendRefusal::Full);
            }
        }
    }

    /// As leader: appends and seals the block without records that opens an epoch.
    pub fn append_local(
        &mut self,
        now: Time,
        epoch: Epoch,
        buffers: &mut dyn Buffers,
    ) -> Result<BlockNo, AppendRefusal> {
        let mut open = self.small_block(now, epoch, buffers)?;
        let block = self.log_end();
        if open.header().batch_count < 2 {
            // A snapshot and a topology may fill the block.
            open.add_own(now, Kind::Local, &[], buffers);
        }
        open.seal(&mut self.files, buffers);
        Ok(block)
    }

    /// Opens a block of the smallest size, which the caller must seal at once.
    fn small_block(
        &mut self,
        now: Time,
        epoch: Epoch,
        buffers: &mut dyn Buffers,
    ) -> Result<OpenBlock, AppendRefusal> {
        if self.is_ready()
            && !(self.seal_open(buffers) && self.files.writer.may_write(DISK_ALIGNMENT))
        {
            return Err(AppendRefusal::Full);
        }
        self.ensure_open(now, epoch, BlockSize::ONE_PAGE, 0, buffers)?;
        Ok(self.open.take().expect("just opened"))
    }

    /// As leader: appends and seals a block with a new topology, unless the disk is busy.
    pub fn append_topology(
        &mut self,
        now: Time,
        epoch: Epoch,
        topology: &Topology,
        buffers: &mut dyn Buffers,
    ) {
        let size = BlockSize::ONE_PAGE;
        if self.is_ready()
            && self.seal_open(buffers)
            && self.files.writer.may_write(DISK_ALIGNMENT)
            && let Some(open) = OpenBlock::new(
                now,
                epoch,
                size,
                Some(News::Topology(topology)),
                &mut self.files,
                buffers,
            )
        {
            open.seal(&mut self.files, buffers);
        }
    }

    /// As leader: seals the open block, then appends and seals a block with a tag. `make` gets that
    /// block's number and offset. A tag may end a full disk, so it does not wait for the next file.
    pub fn append_tag(
        &mut self,
        now: Time,
        epoch: Epoch,
        make: impl FnOnce(BlockNo, Offset) -> Tag,
        buffers: &mut dyn Buffers,
    ) -> Result<Tag, AppendRefusal> {
        if !self.is_ready() {
            return Err(AppendRefusal::Closed);
        }
        let is_full = self.is_full();
        let may_write = |files: &Files, len| is_full || files.writer.may_write(len);
        let open = self.open.as_ref().map(OpenBlock::header);
        if !may_write(
            &self.files,
            open.map_or(DISK_ALIGNMENT, BlockHeader::padded_len),
        ) {
            return Err(AppendRefusal::Full);
        }
        let block = open.map_or(self.log_end(), |it| it.block.next());
        let tag = make(block, self.open_end_offset());
        let frees = tag.label.is_none() && tag.start.block == block;
        let kept = self.files.segments.reserved_bytes() / 2;
        let has_room = !self.waits_for_space() && self.files.has_room(DISK_ALIGNMENT + kept);
        if is_full && !frees && !has_room {
            return Err(AppendRefusal::NoSpace);
        }
        if let Some(open) = self.open.take() {
            open.seal(&mut self.files, buffers);
        }
        let (size, news) = (BlockSize::ONE_PAGE, Some(News::Tag(&tag)));
        let open = OpenBlock::new(now, epoch, size, news, &mut self.files, buffers);
        open.ok_or(AppendRefusal::Full)?
            .seal(&mut self.files, buffers);
        Ok(tag)
    }

    /// When the age limit calls for [`Log::end_segment`].
    pub fn segment_due(&self) -> Option<Time> {
        retention::segment_due(&self.files)
    }

    /// As leader: begins a segment with a block without records, unless the disk is not ready.
    pub fn end_segment(&mut self, now: Time, epoch: Epoch, buffers: &mut dyn Buffers) {
        let (size, news) = (BlockSize::ONE_PAGE, Some(News::Segment));
        let whole = self.files.config.segment_bytes as usize;
        let segments = &self.files.segments;
        // Neither a quiet log nor one without records since its start prepares a next file.
        let has_no_next = self.files.is_quiet_log()
            || self.files.config.prepares_late
                && !self.files.load.has_records()
                && !faults::active(Fault::AgeAwaitsNextFile);
        if self.is_ready()
            && self.open.is_none()
            && (segments.takes_records(whole) || has_no_next && segments.is_quiet())
            && self.files.writer.may_write(self.files.config.block_bytes())
            && let Some(open) = OpenBlock::new(now, epoch, size, news, &mut self.files, buffers)
        {
            open.seal(&mut self.files, buffers);
        }
    }

    /// The newest tag in the sealed blocks.
    pub fn tag(&self) -> Option<&Tag> {
        self.files.producers.tag()
    }

    /// What the log is for.
    pub fn kind(&self) -> LogKind {
        self.files.config.kind
    }

    /// Whether it has written records within the last seconds.
    pub fn has_fresh_records(&self, now: Time) -> bool {
        self.files.load.has_fresh_records(now)
    }

    /// Whether the newest tag is that of a compacted stream.
    pub fn is_compacted(&self) -> bool {
        self.tag().is_some_and(|it| it.is_compacted())
    }

    /// Whether this is the catalog, or a free log of the pool.
    pub fn is_light(&self) -> bool {
        self.files.is_light()
    }

    /// The newest topology in the sealed blocks.
    pub fn topology(&self) -> Option<&Topology> {
        self.files.producers.topology()
    }

    /// Opens a block unless one is open.
    fn ensure_open(
        &mut self,
        now: Time,
        epoch: Epoch,
        size: BlockSize,
        records: u32,
        buffers: &mut dyn Buffers,
    ) -> Result<(), AppendRefusal> {
        if self.state == State::Failed {
            return Err(AppendRefusal::Failed);
        }
        if !self.is_ready() {
            return Err(AppendRefusal::Closed);
        }
        self.advance_time(now);
        if self.open.is_none() {
            self.open = OpenBlock::new(now, epoch, size, None, &mut self.files, buffers);
        }
        let open = self.open.as_ref().ok_or(AppendRefusal::Full)?;
        assert_eq!(open.header().epoch, epoch, "an epoch starts a block");
        if open.has_numbers(records) {
            return Ok(());
        }
        let (tick, offset) = (self.last_tick(), self.open_end_offset());
        self.fail(format!(
            "no tick above {tick} or no offset above {offset} is left: a node sent blocks with \
             impossible numbers; fix: {DAMAGE_FIX}"
        ));
        Err(AppendRefusal::Failed)
    }

    /// Checks a batch's sequence against its producer's last batches, including unsealed ones.
    pub fn sequence_of(&self, half: &ClientHalf, client_crc: u32) -> Sequence {
        self.files.producers.judge(half, client_crc)
    }

    /// If the log may have forgotten this producer: it has had no batch of it for at least so long.
    pub fn forgotten_for_us(&self, producer_id: u64, now: Time) -> Option<u64> {
        let block = self.files.producers.forgotten_until(producer_id)?;
        Some(self.files.arrivals.age_us(block, now))
    }

    /// As leader: seals the open block if it is due. Call it after every round of events.
    pub fn seal_if_due(&mut self, now: Time, buffers: &mut dyn Buffers) {
        let Some(open) = &self.open else { return };
        let is_full = !open.takes(BATCH_HEADER + 1, 1, &self.files.config);
        if self.files.writer.is_idle() || now >= open.due(&self.files.config) || is_full {
            self.seal_open(buffers);
        }
    }

    /// Seals the open block if the disk can take it. Returns false if a block stays open.
    pub(super) fn seal_open(&mut self, buffers: &mut dyn Buffers) -> bool {
        if let Some(open) = self.open.take_if(|open| open.may_seal(&self.files)) {
            open.seal(&mut self.files, buffers);
        }
        self.open.is_none()
    }

    /// Drops the open block with its batches. Called when the leader steps down.
    pub fn discard_open(&mut self) {
        self.files.producers.drop_open();
        let buffer = self.open.take().map(|open| open.buffer());
        self.files.disk.release(buffer);
    }

    /// As follower: appends checked blocks verbatim, and takes their buffer. The link's credit
    /// bounds how many blocks wait for the disk. A stopping or failed log drops the blocks.
    pub fn write_run(&mut self, buffer: BufferId, blocks: &[BlockHeader], buffers: &dyn Buffers) {
        if self.state != State::Open {
            return self.files.disk.release([buffer]);
        }
        assert!(self.is_ready() && self.open.is_none(), "it takes blocks");
        self.files.push(buffer, blocks, buffers);
    }

    /// Blocks below `end` are committed, and are never truncated.
    pub fn note_committed(&mut self, end: BlockNo) {
        self.files.commit(end);
        self.hints
            .watch(self.files.disk.clock(), self.files.hints_lag());
    }
}
