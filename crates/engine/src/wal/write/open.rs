//! The open block: batches that a leader has accepted and not yet sealed. It is not durable.
//!
//! Batches are copied into one buffer, and only the leader's half of their headers is filled in.
//! The buffer starts at the size of the last block, and grows. A first batch that was received
//! after room for the block's header stays where it is. Sealing writes that header and hands the
//! buffer to the disk. `log.rs` says when to seal. Read `files.rs` next.

use super::producers::Producers;
use crate::buffers::Buffers;
use crate::faults::{self, Fault};
use crate::wal::config::Config;
use crate::wal::files::Files;
use crate::wal::output::{Appended, Output};
use core::ops::Range;
use millrace_wire::batch::{self, ClientHalf, Kind, LeaderHalf};
use millrace_wire::block::{self, BatchesCrc, BlockHeader};
use millrace_wire::cursors::{Change, Entry, Name};
use millrace_wire::limits::{BATCH_HEADER, BLOCK_HEADER, DISK_ALIGNMENT, POSITION_MAX};
use millrace_wire::streams::Tag;
use millrace_wire::topology::Topology;
use millrace_wire::types::{BufferId, Epoch, Offset, Tick, Time, padded};

#[derive(Debug)]
pub(crate) struct OpenBlock {
    buffer: BufferId,
    /// The header so far, without CRCs.
    header: BlockHeader,
    crc: BatchesCrc,
    since: Time,
    /// Whether the block starts a segment. None: only if it does not fit when it is sealed.
    rolls: Option<bool>,
    /// The epoch of the last record before the block, if the block may start a segment.
    epoch_before: Option<Epoch>,
}

/// The padded bytes that a new block has room for at once, and those that it may grow to.
#[derive(Clone, Copy, Debug)]
pub(crate) struct BlockSize {
    pub(crate) least: usize,
    pub(crate) most: usize,
}

impl BlockSize {
    pub(crate) const ONE_PAGE: BlockSize = BlockSize {
        least: DISK_ALIGNMENT,
        most: DISK_ALIGNMENT,
    };
}

/// A new state that a block brings into the log, and that later segments repeat.
#[derive(Clone, Copy, Debug)]
pub(crate) enum News<'a> {
    Topology(&'a Topology),
    Tag(&'a Tag),
    /// No state, but the block begins a segment.
    Segment,
}

impl OpenBlock {
    /// Opens a block; none without a buffer. A block with `news` must be sealed at once.
    pub(crate) fn new(
        now: Time,
        epoch: Epoch,
        size: BlockSize,
        news: Option<News<'_>>,
        files: &mut Files,
        buffers: &mut dyn Buffers,
    ) -> Option<OpenBlock> {
        let BlockSize { least, most } = size;
        let tail = files.index.tail();
        assert!(epoch >= tail.epoch, "epochs never fall in a log");
        if let Some(count) = files.producers.excess_cursors() {
            files.fail(format!(
                "the log has {count} cursors, which need larger blocks; fix: set \
                 log.max_block_bytes to at least {} on all nodes, and restart them",
                padded(count << 10)
            ));
            return None;
        }
        let fits = files.segments.fits(most);
        let may_roll = !files.producers.is_empty() && !fits;
        let last = tail.next.previous().and_then(|last| files.index.held(last));
        // A block that may start a segment needs room for the tables that each segment repeats.
        let bytes = if may_roll || news.is_some() {
            files.config.block_bytes()
        } else {
            last.map_or(0, |last| last.padded_len()).clamp(least, most)
        };
        let buffer = files.disk.take(bytes, buffers)?;
        let mut starts_copy = false;
        if let Some(News::Topology(topology)) = news {
            let placed = topology.placed(files.producers.topology(), tail.next, epoch);
            let placed = placed.for_log(files.config.kind, files.producers.tag());
            // A mirror that begins at this block needs a new segment: logs start only at segments.
            starts_copy = placed.clusters.iter().any(|it| it.first == tail.next);
            files.producers.set_topology(placed);
        }
        // So does a new stream, because only whole segments are trimmed.
        let starts_stream = match news {
            Some(News::Tag(tag)) => files.producers.set_tag(*tag),
            _ => false,
        };
        // A new segment must begin with the producer snapshot, if any, so decide now whether to
        // roll. Never roll after just one block: the snapshot alone may have filled that block.
        let decides = !files.producers.is_empty() && !fits;
        let newest = files.segments.of(tail.next);
        let rolls = decides.then(|| newest.is_none_or(|one| one.base().next() != tail.next));
        let is_asked = matches!(news, Some(News::Segment));
        let rolls = (starts_copy || starts_stream || is_asked)
            .then_some(true)
            .or(rolls);
        let header = BlockHeader {
            log: files.config.log,
            epoch,
            block: tail.next,
            prev_header_crc: tail.crc,
            used_len: BLOCK_HEADER as u32,
            base_offset: tail.end_offset,
            end_offset: tail.end_offset,
            last_tick: tail.tick,
            ..BlockHeader::default()
        };
        let mut open = OpenBlock {
            buffer,
            header,
            crc: BatchesCrc::default(),
            since: now,
            rolls,
            epoch_before: (rolls.unwrap_or(!fits) && !faults::active(Fault::ForgetEpochBefore))
                .then(|| files.index.epoch_of_last_record()),
        };
        open.add_tables(news, starts_stream, &files.producers, buffers);
        Some(open)
    }

    /// Adds the `news`, and what each segment repeats if the block begins one.
    fn add_tables(
        &mut self,
        news: Option<News<'_>>,
        starts_stream: bool,
        tables: &Producers,
        buffers: &mut dyn Buffers,
    ) {
        let (now, rolls) = (self.since, self.rolls == Some(true));
        if rolls {
            self.add_own(now, Kind::Local, &tables.snapshot(), buffers);
        }
        if let Some(newest) = tables.topology()
            && (rolls || matches!(news, Some(News::Topology(_))))
        {
            self.add_own(now, Kind::Config, &newest.encode(), buffers);
        }
        let keeps_cursors = !starts_stream || faults::active(Fault::CursorsSurviveDelete);
        let has_cursors = keeps_cursors && !tables.cursors.is_empty();
        if rolls && has_cursors && !faults::active(Fault::NoCursorTable) {
            let table = Change::Table(tables.cursors.sealed().collect());
            self.add_own(now, Kind::Local, &table.encode(), buffers);
        }
        let repeats_tag = rolls && !faults::active(Fault::NoTagAtRoll);
        if let Some(tag) = tables.tag()
            && (repeats_tag || matches!(news, Some(News::Tag(_))))
        {
            self.add_own(now, Kind::Local, &tag.encode(), buffers);
        }
    }

    pub(crate) fn buffer(&self) -> BufferId {
        self.buffer
    }

    pub(crate) fn header(&self) -> &BlockHeader {
        &self.header
    }

    /// When the batch timeout of the block's oldest batch expires.
    pub(crate) fn due(&self, config: &Config) -> Time {
        self.since.plus_us(config.batch_timeout_us)
    }

    /// Whether a batch of `len` bytes and `records` records fits. The first batch always does.
    pub(crate) fn takes(&self, len: usize, records: u32, config: &Config) -> bool {
        self.header.batch_count == 0
            || (self.header.used_len as usize + len <= config.max_block_bytes
                && self.header.record_count.saturating_add(records) <= config.max_block_records)
    }

    /// Whether one more tick and `records` more offsets stay within `POSITION_MAX`. Only a peer's
    /// blocks with impossibly high numbers can make this false.
    pub(crate) fn has_numbers(&self, records: u32) -> bool {
        let end_offset = self.header.end_offset.0 + u64::from(records);
        self.header.last_tick.0 < POSITION_MAX && end_offset <= POSITION_MAX
    }

    /// Adds the batch in a range of `from`. None if the block has to grow and gets no buffer.
    pub(crate) fn add(
        &mut self,
        now: Time,
        from: BufferId,
        range: Range<usize>,
        half: &ClientHalf,
        files: &mut Files,
        buffers: &mut dyn Buffers,
    ) -> Option<Appended> {
        let (used, len) = (self.header.used_len as usize, range.len());
        if range.start == used {
            buffers.keep(from);
            files.disk.release([self.buffer]);
            self.buffer = from;
        } else {
            self.make_room(len, files, buffers)?;
            buffers.copy(from, range, self.buffer, used);
        }
        Some(self.finish_batch(now, Kind::Data, len, half, buffers))
    }

    /// Moves the block into a larger buffer if `len` more bytes need one. None without a buffer.
    fn make_room(
        &mut self,
        len: usize,
        files: &mut Files,
        buffers: &mut dyn Buffers,
    ) -> Option<()> {
        let used = self.header.used_len as usize;
        let capacity = buffers.bytes(self.buffer).len();
        if used + len > capacity {
            let ample = (4 * capacity).min(files.config.block_bytes());
            let larger = files.disk.take(padded(used + len).max(ample), buffers)?;
            buffers.copy(self.buffer, 0..used, larger, 0);
            files.disk.release([self.buffer]);
            self.buffer = larger;
        }
        Some(())
    }

    /// Adds a cursor's new entry, or its deletion. None if the block is full or gets no buffer.
    pub(crate) fn add_cursor(
        &mut self,
        now: Time,
        name: Name,
        entry: Option<Entry>,
        files: &mut Files,
        buffers: &mut dyn Buffers,
    ) -> Option<()> {
        let body = entry.map_or(Change::Deleted(name), Change::Entry).encode();
        let len = BATCH_HEADER + body.len();
        self.takes(len, 0, &files.config).then_some(())?;
        self.make_room(len, files, buffers)?;
        self.add_own(now, Kind::Local, &body, buffers);
        files.producers.cursors.accept(name, entry);
        Some(())
    }

    /// Adds a control batch, which has `body` but no records.
    pub(crate) fn add_own(
        &mut self,
        now: Time,
        kind: Kind,
        body: &[u8],
        buffers: &mut dyn Buffers,
    ) {
        let half = ClientHalf {
            stored_len: body.len() as u32,
            raw_len: body.len() as u32,
            ..ClientHalf::default()
        };
        let len = BATCH_HEADER + body.len();
        let bytes = &mut buffers.bytes_mut(self.buffer)[self.header.used_len as usize..][..len];
        bytes[BATCH_HEADER..].copy_from_slice(body);
        batch::write_client_half(bytes, &half);
        self.finish_batch(now, kind, len, &half, buffers);
    }

    fn finish_batch(
        &mut self,
        now: Time,
        kind: Kind,
        len: usize,
        half: &ClientHalf,
        buffers: &mut dyn Buffers,
    ) -> Appended {
        let header = &mut self.header;
        let base_offset = header.end_offset;
        let tick = Tick((header.last_tick.0 + 1).max(now.0));
        let leader = LeaderHalf {
            kind,
            log: header.log,
            base_offset,
            tick,
            txn_id: 0,
            origin_epoch: header.epoch,
        };
        let bytes = &mut buffers.bytes_mut(self.buffer)[header.used_len as usize..][..BATCH_HEADER];
        let mut crc = batch::write_leader_half(bytes, &leader);
        if let Some(epoch) = self.epoch_before.take() {
            crc = batch::write_epoch_before(bytes, epoch);
        }
        self.crc.add(crc);
        header.used_len += len as u32;
        header.batch_count += 1;
        header.record_count += half.record_count;
        header.end_offset = Offset(base_offset.0 + u64::from(half.record_count));
        header.last_tick = tick;
        header.max_timestamp = header.max_timestamp.max(half.max_timestamp);
        Appended {
            block: header.block,
            base_offset,
            tick,
        }
    }

    /// Whether the disk can take the block now.
    pub(crate) fn may_seal(&self, files: &Files) -> bool {
        let len = self.header.padded_len();
        let needed = if self.rolls == Some(true) {
            files.config.segment_bytes as usize
        } else {
            len
        };
        files.writer.may_write(len)
            && (files.segments.takes_records(needed) || files.awaits_no_space())
    }

    pub(crate) fn seal(self, files: &mut Files, buffers: &mut dyn Buffers) {
        let (mut header, mut buffer) = (self.header, self.buffer);
        let (used, len) = (header.used_len as usize, header.padded_len());
        assert!(header.batch_count > 0, "a block holds at least one batch");
        // A slow follower can pin the buffer for long, so move a small block into a small buffer.
        if 2 * len <= buffers.bytes(buffer).len()
            && let Some(smaller) = buffers.take(len)
        {
            buffers.copy(buffer, 0..used, smaller, 0);
            files.disk.release([buffer]);
            buffer = smaller;
        }
        header.batches_crc = self.crc.finish();
        header.committed_end = files.committed_end();
        header.first_in_segment = self.rolls.unwrap_or(!files.segments.fits(len));
        let bytes = buffers.bytes_mut(buffer);
        bytes[used..len].fill(0);
        header.header_crc = block::write_header(bytes, &header);
        files.disk.say(Output::Sealed(header, buffer));
        files.push(buffer, &[header], buffers);
    }
}
