//! Reads files piece by piece for the background job of a log.
//!
//! The job asks for a span of a file. If the span is not in memory, the reader reads it, and the
//! job asks again afterwards. Bytes past the end of a file read as zeros, which no check accepts.
//! Read `walk.rs` next.

use crate::buffers::Buffers;
use crate::wal::disk::{Disk, Purpose, Work};
use crate::wal::op::DiskOp;
use millrace_wire::types::{BlockNo, BufferId, FileId, padded};

/// Bytes of one read at least, unless the file ends earlier.
pub(crate) const PIECE: u64 = 1 << 20;

/// A file, and how many of its bytes may be read.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ReadableFile {
    pub(crate) file: FileId,
    pub(crate) len: u64,
    /// The segment's first block; 0 if it is not known.
    pub(crate) base: BlockNo,
}

/// Caches one span of one file.
#[derive(Debug, Default)]
pub(crate) struct Reader {
    buffer: Option<BufferId>,
    file: FileId,
    start: u64,
    len: usize,
    wish: Option<(FileId, u64, usize)>,
    in_flight: bool,
}

impl Reader {
    /// The `len` bytes at `position`, a multiple of 4096. None if they must be read first.
    pub(crate) fn get<'a>(
        &mut self,
        place: ReadableFile,
        position: u64,
        len: usize,
        buffers: &'a dyn Buffers,
    ) -> Option<&'a [u8]> {
        let within =
            position >= self.start && position - self.start + len as u64 <= self.len as u64;
        if self.file == place.file && within {
            let at = (position - self.start) as usize;
            return Some(&buffers.bytes(self.buffer?)[at..at + len]);
        }
        let piece = PIECE.min(place.len.saturating_sub(position)) as usize;
        self.wish = Some((place.file, position, padded(len.max(piece))));
        None
    }

    /// Like [`Reader::get`], for all bytes of `place`.
    pub(crate) fn get_all<'a>(
        &mut self,
        place: ReadableFile,
        pool: &'a dyn Buffers,
    ) -> Option<&'a [u8]> {
        self.get(place, 0, place.len as usize, pool)
    }

    /// Cancels the read that the last `get` needs, and returns its size.
    pub(crate) fn put_off(&mut self) -> Option<usize> {
        self.wish.take().map(|(.., len)| len)
    }

    /// Starts the read that the last `get` needs, if the pool has a buffer. Work that `may_wait`
    /// takes turns with that of other logs.
    pub(crate) fn poll(
        &mut self,
        work: Work,
        may_wait: bool,
        disk: &mut Disk,
        buffers: &mut dyn Buffers,
    ) {
        let Some((file, position, len)) = self.wish.take() else {
            return;
        };
        self.forget();
        disk.release(self.buffer.take_if(|one| buffers.bytes(*one).len() < len));
        self.buffer = self.buffer.or_else(|| {
            if may_wait {
                disk.note_taken(len, buffers.take_for_background(len))
            } else {
                disk.take(len, buffers)
            }
        });
        let Some(buffer) = self.buffer else { return };
        (self.file, self.start, self.len, self.in_flight) = (file, position, len, true);
        disk.submit(Purpose::Background(work), |ticket| DiskOp::Read {
            ticket,
            file,
            position,
            buffer,
            len,
        });
    }

    /// Handles a background completion. Anything but a read invalidates the cached span.
    pub(crate) fn on_done(&mut self, count: usize, buffers: &mut dyn Buffers) {
        match (core::mem::take(&mut self.in_flight), self.buffer) {
            (true, Some(buffer)) => buffers.bytes_mut(buffer)[count..self.len].fill(0),
            _ => self.forget(),
        }
    }

    /// The next `get` reads from the disk.
    pub(crate) fn forget(&mut self) {
        self.len = 0;
    }

    /// Whether it holds no buffer, and wants no read.
    pub(crate) fn is_idle(&self) -> bool {
        self.buffer.is_none() && self.wish.is_none()
    }

    pub(crate) fn release(&mut self, disk: &mut Disk) {
        self.forget();
        disk.release(self.buffer.take());
    }
}
