//! Reads blocks that are no longer in memory, and searches by time.
//!
//! A load starts at the nearest known block boundary and walks the headers up to the blocks that it
//! wants. Every header must chain to the one before, and the blocks returned are checked whole, so
//! a load never returns damaged bytes. It reads only durable blocks. `index.rs` has the boundaries.

use super::index::Spot;
use crate::buffers::Buffers;
use crate::wal::disk::{Disk, Purpose};
use crate::wal::files::Files;
use crate::wal::job::walk::{is_sound, sound_header};
use crate::wal::op::{DiskOp, DiskResult};
use crate::wal::output::{From, Load, Loaded, Output, ReadError};
use crate::wal::write::segments::Segment;
use millrace_wire::all_zero;
use millrace_wire::batch::client_half;
use millrace_wire::block::{self, BlockHeader};
use millrace_wire::limits::{DISK_ALIGNMENT, LOADS_AT_ONCE, SEGMENT_HEADER};
use millrace_wire::types::{BlockNo, BufferId, Offset, padded};
use std::collections::BTreeMap;

/// Bytes read for a single block whose length is not known.
const UNKNOWN_BLOCK: usize = 64 << 10;

#[derive(Clone, Copy, Debug)]
enum Goal {
    Block(BlockNo),
    Offset(Offset),
    /// The first batch with a record at or after this time.
    Time(u64),
}

#[derive(Debug)]
struct Job {
    request: u64,
    goal: Goal,
    end: BlockNo,
    max_bytes: usize,
    /// The next block to look at; none before the first read.
    at: Option<Spot>,
    prev_crc: Option<u32>,
    /// The latest record time in this segment so far, for a search by time.
    latest: u64,
    /// Whether the last block that the walk passed was large.
    passed_large: bool,
    buffer: Option<BufferId>,
    /// Bytes to read at least.
    need: usize,
    in_flight: bool,
    /// The result so far: blocks with their starts in the buffer, or an offset.
    blocks: Vec<(BlockHeader, usize)>,
    found: Option<Offset>,
}

#[derive(Debug, Default)]
pub(crate) struct Loads {
    last: u64,
    jobs: BTreeMap<u64, Job>,
}

impl Loads {
    /// See `Log::load`.
    pub(crate) fn load(
        &mut self,
        request: u64,
        from: From,
        end: BlockNo,
        max_bytes: usize,
        files: &Files,
    ) -> Load {
        let (start, tail) = (files.index.start(), files.index.tail());
        let end = end.min(tail.next);
        let (block, goal) = match from {
            From::Block(block) if block >= start.block => (Some(block), Goal::Block(block)),
            From::Offset(offset) if (start.offset..tail.end_offset).contains(&offset) => {
                (files.index.held_at(offset), Goal::Offset(offset))
            }
            _ => return Load::NotHeld,
        };
        if block >= Some(end) {
            return Load::NotHeld;
        }
        if let Some(loaded) = block.and_then(|block| files.recent.load(block, end, max_bytes)) {
            return Load::Now(loaded);
        }
        // Blocks that are not durable yet are always in memory, so read only durable ones.
        let end = end.min(files.writer.durable_end());
        self.push(request, goal, end, max_bytes);
        Load::Later
    }

    /// See `Log::find`. Returns false, and starts nothing, if no segment can match.
    pub(crate) fn find(&mut self, request: u64, time: u64, end: BlockNo, files: &Files) -> bool {
        let end = end.min(files.writer.durable_end());
        let bases = files.segments.iter().map(|one| one.base());
        let may_match = bases
            .take_while(|base| *base < end)
            .any(|base| files.index.may_be_as_late(base, time));
        if end <= files.index.start().block || !may_match {
            return false;
        }
        self.push(request, Goal::Time(time), end, 0);
        true
    }

    /// See `Log::end_searches`.
    pub(crate) fn end_searches(&mut self, is_meant: impl Fn(u64) -> bool) {
        for job in self.jobs.values_mut() {
            if matches!(job.goal, Goal::Time(_)) && is_meant(job.request) {
                job.end = BlockNo(0);
            }
        }
    }

    /// Queues a load of blocks below `end`, which must not exceed the durable end.
    fn push(&mut self, request: u64, goal: Goal, end: BlockNo, max_bytes: usize) {
        self.last += 1;
        let job = Job {
            request,
            goal,
            end,
            max_bytes,
            at: None,
            prev_crc: None,
            latest: 0,
            passed_large: false,
            buffer: None,
            need: DISK_ALIGNMENT,
            in_flight: false,
            blocks: Vec::new(),
            found: None,
        };
        self.jobs.insert(self.last, job);
    }

    pub(crate) fn is_idle(&self) -> bool {
        self.jobs.is_empty()
    }

    /// Starts the next read of the oldest loads.
    pub(crate) fn poll(&mut self, files: &mut Files, buffers: &mut dyn Buffers) {
        while !self.jobs.is_empty() {
            let mut oldest = self.jobs.iter_mut().take(LOADS_AT_ONCE);
            let failed =
                oldest.find_map(|(id, job)| Some((*id, job.read(*id, files, buffers).err()?)));
            let Some((id, error)) = failed else { return };
            self.finish(id, Err(error), &mut files.disk);
        }
    }

    pub(crate) fn on_read(
        &mut self,
        id: u64,
        result: DiskResult,
        files: &mut Files,
        buffers: &dyn Buffers,
    ) {
        let job = self.jobs.get_mut(&id).expect("its read was in flight");
        job.in_flight = false;
        let bytes = buffers.bytes(job.buffer.expect("held while it was read"));
        let mut ended = match result {
            Ok(count) => job.walk(&bytes[..count], files),
            Err(error) => Some(Err(ReadError::Disk(error))),
        };
        // If the walk found intact blocks, return them, even if it then met an error.
        if let (Some((last, _)), Some(at)) = (job.blocks.last(), job.at) {
            files.index.note_cursor(at, last.header_crc);
            ended = Some(Ok(()));
        }
        if let Some(result) = ended {
            self.finish(id, result, &mut files.disk);
        }
    }

    fn finish(&mut self, id: u64, result: Result<(), ReadError>, disk: &mut Disk) {
        let mut job = self.jobs.remove(&id).expect("it is there");
        let (request, blocks) = (job.request, job.blocks);
        let output = if let Goal::Time(_) = job.goal {
            let result = result.map(|()| job.found);
            Output::Found { request, result }
        } else {
            let buffer = result.and_then(|()| {
                job.buffer
                    .take_if(|_| !blocks.is_empty())
                    .ok_or(ReadError::NotHeld)
            });
            let result = buffer.map(|buffer| Loaded { buffer, blocks });
            Output::Loaded { request, result }
        };
        disk.release(job.buffer);
        disk.say(output);
    }

    /// After a truncation every load looks up its start again.
    pub(crate) fn restart(&mut self, durable_end: BlockNo) {
        for job in self.jobs.values_mut() {
            assert!(!job.in_flight, "a truncation waits for reads");
            (job.at, job.prev_crc, job.end) = (None, None, job.end.min(durable_end));
        }
    }

    pub(crate) fn close(&mut self, disk: &mut Disk) {
        while let Some(id) = self.jobs.keys().next().copied() {
            self.finish(id, Err(ReadError::NotHeld), disk);
        }
    }
}

impl Job {
    /// The nearest known boundary at or before the goal.
    fn start(&mut self, files: &Files) -> Option<Spot> {
        let (index, segments) = (&files.index, &files.segments);
        let (block, segment) = match self.goal {
            Goal::Block(block) => (Some(block), segments.of(block)?),
            Goal::Offset(offset) => {
                let below = segments
                    .iter()
                    .take_while(|one| one.header.base_offset <= offset);
                (index.held_at(offset), below.last()?)
            }
            Goal::Time(_) => return self.next_segment(index.start().block, files),
        };
        if let Some(block) = block
            && let Some(held) = index.held(block)
        {
            return Some(Spot {
                block,
                segment: segments.of(block)?.base(),
                position: held.position,
                base_offset: held.base_offset,
            });
        }
        let fits = |spot: &Spot| match self.goal {
            Goal::Offset(offset) => spot.base_offset <= offset,
            _ => Some(spot.block) <= block,
        };
        // A segment has no spot if recovery found its first block damaged.
        let spot = index.spot(segment.base(), fits);
        let spot = spot.unwrap_or(first_spot(segment));
        let cursor = index.cursor(fits).filter(|(at, _)| at.block > spot.block);
        self.prev_crc = cursor.map(|(_, crc)| crc);
        Some(cursor.map_or(spot, |(cursor, _)| cursor))
    }

    /// The start of the first segment from `from` on that may hold the goal.
    fn next_segment(&mut self, from: BlockNo, files: &Files) -> Option<Spot> {
        let mut later = files
            .segments
            .iter()
            .filter(|one| (from..self.end).contains(&one.base()));
        let found = later.find(|one| match self.goal {
            Goal::Time(time) => files.index.may_be_as_late(one.base(), time),
            _ => true,
        })?;
        if found.base() != from {
            self.prev_crc = None;
        }
        self.latest = 0;
        Some(first_spot(found))
    }

    fn read(
        &mut self,
        id: u64,
        files: &mut Files,
        buffers: &mut dyn Buffers,
    ) -> Result<(), ReadError> {
        if self.in_flight {
            return Ok(());
        }
        self.at = self.at.or_else(|| self.start(files));
        let at = self
            .at
            .filter(|at| at.block < self.end)
            .ok_or(ReadError::NotHeld)?;
        let segment = files.segments.starting_at(at.segment);
        let place = segment.ok_or(ReadError::NotHeld)?.place();
        if files.swapping == Some(place.file) {
            return Ok(());
        }
        let rest = place.len.saturating_sub(at.position) as usize;
        let len = padded(self.need.max(self.piece(&at, files).min(rest)));
        let disk = &mut files.disk;
        disk.release(self.buffer.take_if(|one| buffers.bytes(*one).len() < len));
        self.buffer = self.buffer.or_else(|| disk.take(len, buffers));
        if let Some(buffer) = self.buffer {
            self.in_flight = true;
            disk.submit(Purpose::Load(id), |ticket| DiskOp::Read {
                ticket,
                file: place.file,
                position: at.position,
                buffer,
                len,
            });
        }
        Ok(())
    }

    /// Bytes to read at `at`: what the load asks for if its goal is there, else a maximum block.
    fn piece(&self, at: &Spot, files: &Files) -> usize {
        let (most, index) = (files.config.block_bytes(), &files.index);
        let begins = match self.goal {
            Goal::Block(block) => at.block == block,
            Goal::Offset(offset) => {
                at.base_offset == offset || index.held_at(offset) == Some(at.block)
            }
            // A search needs only headers. One page for each large block is far less to read.
            Goal::Time(_) if self.passed_large => return DISK_ALIGNMENT,
            Goal::Time(_) => false,
        };
        if !begins {
            return most;
        }
        let known = index.held(at.block).map(|held| held.padded_len());
        let first = known.unwrap_or(UNKNOWN_BLOCK);
        padded(self.max_bytes.max(first)).min(most.max(first))
    }

    /// Walks the blocks in `bytes`, read at `self.at`. Returns `None` if another read is needed.
    fn walk(&mut self, bytes: &[u8], files: &mut Files) -> Option<Result<(), ReadError>> {
        let (mut at, mut taken) = (0, 0);
        loop {
            let spot = self.at.expect("set by the read");
            if spot.block >= self.end {
                return Some(Ok(()));
            }
            if spot.block < files.index.start().block {
                return Some(Err(ReadError::NotHeld));
            }
            if spot.block == files.segments.end_of(spot.segment) {
                if let Goal::Time(_) = self.goal {
                    files.index.note_latest(spot.segment, self.latest);
                }
                self.at = self.next_segment(spot.block, files);
                return self.at.is_none().then_some(Ok(()));
            }
            let rest = bytes.get(at..).unwrap_or_default();
            let header = self.expected(rest, spot.block, files);
            let wanted = header.filter(|header| self.wants(header));
            let need = wanted.map_or(DISK_ALIGNMENT, |header| header.padded_len());
            if taken > 0 && taken + need > self.max_bytes {
                return Some(Ok(()));
            }
            // Read again, unless this read already asked for these bytes: then the file is short.
            if rest.len() < need && (at > 0 || self.need < need) {
                self.need = need;
                return None;
            }
            let is_whole = |header: &BlockHeader| {
                rest.len() >= need && (wanted.is_none() || is_sound(rest, header))
            };
            let Some(header) = header.filter(is_whole) else {
                return Some(Err(ReadError::Corrupt {
                    file: spot.segment,
                    position: spot.position,
                    block: spot.block,
                    blank: all_zero(&rest[..rest.len().min(DISK_ALIGNMENT)]),
                }));
            };
            match (wanted, self.goal) {
                (None, _) => {}
                (_, Goal::Time(time)) => self.found = first_as_late(rest, &header, time),
                _ => {
                    taken += need;
                    self.blocks.push((header, at));
                }
            }
            if self.found.is_some() {
                return Some(Ok(()));
            }
            files.index.note_spot(spot);
            self.latest = self.latest.max(header.max_timestamp);
            self.passed_large = header.padded_len() >= UNKNOWN_BLOCK;
            self.prev_crc = Some(header.header_crc);
            at += header.padded_len();
            self.at = Some(Spot {
                block: header.block.next(),
                segment: spot.segment,
                position: spot.position + header.padded_len() as u64,
                base_offset: header.end_offset,
            });
        }
    }

    fn expected(&self, bytes: &[u8], block: BlockNo, files: &Files) -> Option<BlockHeader> {
        let header = sound_header(bytes, files.config.log)?;
        let known = files.index.held(block).map(|held| held.header_crc);
        let same = header.block == block
            && known.is_none_or(|crc| crc == header.header_crc)
            && self
                .prev_crc
                .is_none_or(|crc| crc == header.prev_header_crc);
        same.then_some(header)
    }

    fn wants(&self, header: &BlockHeader) -> bool {
        match self.goal {
            Goal::Block(block) => header.block >= block,
            Goal::Offset(offset) => header.end_offset > offset,
            Goal::Time(time) => header.record_count > 0 && header.max_timestamp >= time,
        }
    }
}

fn first_spot(segment: &Segment) -> Spot {
    Spot {
        block: segment.base(),
        segment: segment.base(),
        position: SEGMENT_HEADER as u64,
        base_offset: segment.header.base_offset,
    }
}

/// Offset of the first batch with a record at or after `time`. All earlier batches have only
/// earlier records, so this batch's largest time is the running maximum.
fn first_as_late(bytes: &[u8], header: &BlockHeader, time: u64) -> Option<Offset> {
    block::batches(bytes, header)
        .into_iter()
        .find(|(at, prefix)| {
            prefix.record_count > 0 && client_half(&bytes[*at..]).max_timestamp >= time
        })
        .map(|(_, prefix)| prefix.base_offset)
}
