//! Prepares the newest segment file while it is in use, if nobody did so before.
//!
//! A log without records has a sparse file, and only a little of it is allocated: enough to open
//! epochs on a full disk. A quiet log's file gets its space in steps, ahead of its records. A busy
//! log has the whole file allocated (`load.rs`).
//!
//! A small write is much faster over zeros than in space that is only allocated. So in such a
//! *cold* file, small writes earn writes of zeros that run ahead of them. Those lie past every
//! block, and a later block waits until they have ended. They replace zeros, so no crash shows
//! them. Rare writes earn no zeros, because those would triple the wear of flash memory.
//!
//! The leftovers at the end of a reused file must be zeroed before the next segment begins
//! (`segments.rs`). In a segment that will end by age they are many. So they are zeroed backwards
//! while the segment is in use, and appends hardly wait at the roll.

use super::segments::{Segment, Segments, ZERO_BYTES};
use crate::buffers::Buffers;
use crate::wal::disk::{Disk, Purpose};
use crate::wal::op::DiskOp;
use core::ops::Range;
use millrace_wire::limits::{
    BACKGROUND_SLICE, CONTROL_ROOM, DISK_ALIGNMENT, QUIET_ROOM, ZERO_FOR_WRITES_BELOW,
    ZERO_PAUSE_MS, ZERO_SHARE,
};
use millrace_wire::types::{FileId, Time};

/// How far a file is prepared.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Prepared {
    /// The bytes before this position are known to have their space. 0 until the disk was asked.
    pub(crate) allocated: u64,
    /// In a cold file, the end of the zeros that were written ahead.
    pub(crate) zeroed: Option<u64>,
}

impl Prepared {
    pub(crate) const WHOLLY: Prepared = Prepared {
        allocated: u64::MAX,
        zeroed: None,
    };
    pub(crate) const COLD: Prepared = Prepared {
        zeroed: Some(0),
        ..Prepared::WHOLLY
    };
    pub(crate) const UNKNOWN: Prepared = Prepared {
        allocated: 0,
        zeroed: None,
    };
}

/// The space that the newest file needs ahead of its blocks.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Room {
    /// So many bytes, for blocks without records.
    Control(u64),
    /// A step, which also holds an open block of this length.
    Step(u64),
    Whole,
}

impl Room {
    /// Up to where the file is to have its space, and whether that is for records.
    fn in_file(self, newest: &Segment) -> (u64, bool) {
        let ahead = |room: u64| (newest.end + room).next_multiple_of(2 * room);
        let (least, most) = QUIET_ROOM.into_inner();
        match self {
            Room::Control(room) => (ahead(room), false),
            // Elections come first, because the space for records may be refused.
            _ if newest.prepared.allocated == 0 => (newest.end + CONTROL_ROOM, false),
            Room::Step(open) => {
                let room = (newest.end / 4).clamp(least, most).max(open + CONTROL_ROOM);
                (ahead(room.next_power_of_two()), true)
            }
            Room::Whole => (u64::MAX, true),
        }
    }
}

#[derive(Debug, Default)]
pub(crate) struct Preparer {
    /// The file that is being allocated, and up to where.
    allocating: Option<(FileId, u64)>,
    zeroing: Option<(FileId, Range<u64>)>,
    /// Bytes of zeros that small writes have earned.
    earned: u64,
    written_at: Option<Time>,
}

impl Preparer {
    /// The log has queued a write of `len` bytes.
    pub(crate) fn note_write(&mut self, now: Time, len: usize) {
        let before = self.written_at.replace(now);
        let is_quiet = before.is_some_and(|at| now.since_us(at) >= ZERO_PAUSE_MS * 1000);
        if len >= ZERO_FOR_WRITES_BELOW {
            self.earned = 0;
        } else if !is_quiet {
            self.earned = (self.earned + ZERO_SHARE * len as u64).min(ZERO_BYTES);
        }
    }

    /// Starts the next operation. Returns whether the newest file still lacks its room.
    pub(crate) fn poll(
        &mut self,
        room: Room,
        segments: &mut Segments,
        disk: &mut Disk,
        buffers: &mut dyn Buffers,
    ) -> bool {
        let least_zeros = segments.reserved_bytes() as u64;
        let Some(newest) = segments.last_mut().filter(|one| one.named) else {
            return false;
        };
        let file = newest.place().file;
        let (len, is_for_records) = room.in_file(newest);
        if newest.prepared.allocated < len {
            if self.allocating.is_none() && disk.retry_at().is_none() {
                self.allocating = Some((file, len));
                disk.submit(Purpose::Allocate, |ticket| DiskOp::Allocate {
                    ticket,
                    file,
                    len,
                    is_for_records,
                });
            }
            return true;
        }
        if is_for_records
            && self.zeroing.is_none()
            && let Some(zeroed) = &mut newest.prepared.zeroed
        {
            // Each write of zeros delays an append, so they grow rarer as their lead grows. With
            // enough of a lead, they only keep pace.
            let start = newest.end.max(*zeroed);
            let lead = start - newest.end;
            let left = (newest.len.min(newest.prepared.allocated)).saturating_sub(start);
            let len = lead.clamp(least_zeros, ZERO_BYTES).min(left);
            if lead <= ZERO_BYTES
                && (1..=self.earned).contains(&len)
                && let Some(buffer) = buffers.take(len as usize)
            {
                buffers.bytes_mut(buffer)[..len as usize].fill(0);
                disk.write(Purpose::ZeroAhead, file, start, buffer, 0..len as usize);
                *zeroed = start + len;
                self.earned -= len;
                self.zeroing = Some((file, start..*zeroed));
            }
        }
        false
    }

    /// Starts to zero the last leftovers of the newest file, if they reach beyond `bound`.
    pub(crate) fn zero_leftovers(
        &mut self,
        bound: u64,
        segments: &Segments,
        disk: &mut Disk,
        buffers: &mut dyn Buffers,
    ) {
        // The blocks of a dropped end stay for an operator.
        if self.zeroing.is_some() || segments.has_dropped_end || disk.is_full() {
            return;
        }
        let Some(newest) = segments.last().filter(|one| one.named) else {
            return;
        };
        let pages = (newest.len / 16) as usize / DISK_ALIGNMENT;
        let len = (pages * DISK_ALIGNMENT).clamp(DISK_ALIGNMENT, BACKGROUND_SLICE);
        if let Some(start) = newest.leftovers_end.checked_sub(len as u64)
            && start >= bound.max(newest.end)
            && let Some(buffer) = buffers.take(len)
        {
            let file = newest.place().file;
            buffers.bytes_mut(buffer)[..len].fill(0);
            disk.write(Purpose::ZeroAhead, file, start, buffer, 0..len);
            self.zeroing = Some((file, start..newest.leftovers_end));
        }
    }

    /// Up to where the `Allocate` in flight is to give its file space.
    pub(crate) fn asked(&self) -> u64 {
        self.allocating.expect("it is in flight").1
    }

    /// So many bytes have their space. Returns whether the file has turned out to be whole.
    pub(crate) fn on_allocated(&mut self, allocated: u64, segments: &mut Segments) -> bool {
        let (file, _) = self.allocating.take().expect("it was in flight");
        let Some(newest) = segments.last_mut().filter(|one| one.file == Some(file)) else {
            return false;
        };
        let prepared = &mut newest.prepared;
        let was_unknown = prepared.allocated == 0;
        prepared.allocated = prepared.allocated.max(allocated);
        if was_unknown && (1..u64::MAX).contains(&allocated) {
            prepared.zeroed.get_or_insert(0);
        }
        was_unknown && allocated == u64::MAX
    }

    pub(crate) fn on_zeroed(&mut self, had_space: bool, segments: &mut Segments) {
        if let Some((file, zeros)) = self.zeroing.take()
            && let Some(newest) = segments.last_mut().filter(|one| one.file == Some(file))
            && had_space
            && newest.leftovers_end == zeros.end
        {
            newest.leftovers_end = zeros.start;
        }
    }

    /// Whether zeros are being written within these bytes of a file.
    pub(crate) fn is_zeroing(&self, file: FileId, bytes: Range<u64>) -> bool {
        let overlaps = |zeros: &Range<u64>| zeros.start < bytes.end && bytes.start < zeros.end;
        self.zeroing
            .as_ref()
            .is_some_and(|(own, zeros)| *own == file && overlaps(zeros))
    }

    pub(crate) fn is_idle(&self) -> bool {
        self.allocating.is_none() && self.zeroing.is_none()
    }
}
