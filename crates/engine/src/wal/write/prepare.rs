//! Prepares the newest segment file while it is in use, if nobody did so before.
//!
//! A log without records has a sparse file, and only a little of it is allocated: enough to open
//! epochs on a full disk. The first record has the whole file allocated.
//!
//! A small write is much faster over zeros than in space that is only allocated. So in such a
//! *cold* file, small writes earn writes of zeros that run ahead of them. Those lie past every
//! block, and a later block waits until they have ended. They replace zeros, so no crash shows
//! them. A quiet log earns no zeros, because they would triple the wear of its flash memory.
//!
//! The leftovers at the end of a reused file must be zeroed before the next segment begins
//! (`segments.rs`). In a segment that will end by age they are many. So they are zeroed backwards
//! while the segment is in use, and appends hardly wait at the roll.

use super::segments::{Segments, ZERO_BYTES};
use crate::buffers::Buffers;
use crate::wal::disk::{Disk, Purpose};
use crate::wal::op::DiskOp;
use core::ops::Range;
use millrace_wire::limits::{
    BACKGROUND_SLICE, DISK_ALIGNMENT, ZERO_FOR_WRITES_BELOW, ZERO_PAUSE_MS, ZERO_SHARE,
};
use millrace_wire::types::{FileId, Time};

/// How far a file is prepared.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Prepared {
    /// The bytes before this position are known to have their space.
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

    /// Starts the next operation. The newest file needs `room` bytes ahead, or else all its space.
    /// Returns whether it still lacks that.
    pub(crate) fn poll(
        &mut self,
        room: Option<u64>,
        segments: &mut Segments,
        disk: &mut Disk,
        buffers: &mut dyn Buffers,
    ) -> bool {
        let least_zeros = segments.reserved_bytes() as u64;
        let Some(newest) = segments.last_mut().filter(|one| one.named) else {
            return false;
        };
        let file = newest.place().file;
        let len = room.map_or(u64::MAX, |room| {
            (newest.end + room).next_multiple_of(2 * room)
        });
        if newest.prepared.allocated < len {
            if self.allocating.is_none() && disk.retry_at().is_none() {
                self.allocating = Some((file, len));
                disk.submit(Purpose::Allocate, |ticket| DiskOp::Allocate {
                    ticket,
                    file,
                    len,
                });
            }
            return true;
        }
        if room.is_none()
            && self.zeroing.is_none()
            && let Some(zeroed) = &mut newest.prepared.zeroed
        {
            // Each write of zeros delays an append, so they grow rarer as their lead grows. With
            // enough of a lead, they only keep pace.
            let start = newest.end.max(*zeroed);
            let lead = start - newest.end;
            let len = lead.clamp(least_zeros, ZERO_BYTES).min(newest.len - start);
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

    /// `had_holes` is none if the file found no space.
    pub(crate) fn on_allocated(&mut self, had_holes: Option<bool>, segments: &mut Segments) {
        let (file, allocated) = self.allocating.take().expect("it was in flight");
        if let Some(had_holes) = had_holes
            && let Some(newest) = segments.last_mut().filter(|one| one.file == Some(file))
        {
            newest.prepared.allocated = allocated;
            if had_holes {
                newest.prepared.zeroed.get_or_insert(0);
            }
        }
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
