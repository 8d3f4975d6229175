//! Walks the blocks of one segment and checks every byte: header, chain, batches and padding.
//!
//! Recovery, truncation and the scrub all read segments this way. A walk stops at the first block
//! that fails a check; its caller decides what that means. `search.rs` finds the blocks after it.

use super::reader::{ReadableFile, Reader};
use crate::buffers::Buffers;
use crate::wal::read::index::Tail;
use millrace_wire::block::{self, BlockHeader};
use millrace_wire::limits::{DISK_ALIGNMENT, SEGMENT_HEADER, WRITE_WINDOW};
use millrace_wire::mend::{self, Mended};
use millrace_wire::segment::SegmentHeader;
use millrace_wire::types::LogId;

/// A position in a segment, and the tail that the block at that position must chain to.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Walk {
    pub(crate) log: LogId,
    pub(crate) place: ReadableFile,
    pub(crate) position: u64,
    pub(crate) tail: Tail,
}

/// What a walk found at its position.
pub(crate) enum Seen<'a> {
    /// The next block, with the bytes that were checked.
    Block(BlockHeader, &'a [u8]),
    /// Anything else, with its first page. The page is empty at the end of the file.
    Bad(&'a [u8]),
}

impl Walk {
    /// Starts at the first block of a segment.
    pub(crate) fn new(segment: &SegmentHeader, place: ReadableFile) -> Walk {
        Walk {
            log: segment.log,
            place,
            position: SEGMENT_HEADER as u64,
            tail: Tail::before(segment),
        }
    }

    /// Checks only the header of the next block. None if it must be read first.
    pub(crate) fn header<'a>(
        &self,
        reader: &mut Reader,
        buffers: &'a dyn Buffers,
    ) -> Option<Seen<'a>> {
        if self.is_at_file_end() {
            return Some(Seen::Bad(&[]));
        }
        let page = reader.get(self.place, self.position, DISK_ALIGNMENT, buffers)?;
        let header = sound_header(page, self.log).filter(|header| self.is_next(header));
        Some(header.map_or(Seen::Bad(page), |header| Seen::Block(header, page)))
    }

    /// Checks the whole next block. None if it must be read first.
    pub(crate) fn block<'a>(
        &self,
        reader: &mut Reader,
        buffers: &'a dyn Buffers,
    ) -> Option<Seen<'a>> {
        let (header, page) = match self.header(reader, buffers)? {
            Seen::Block(header, page) => (header, page),
            bad => return Some(bad),
        };
        let bytes = reader.get(self.place, self.position, header.padded_len(), buffers)?;
        if is_sound(bytes, &header) {
            return Some(Seen::Block(header, bytes));
        }
        Some(Seen::Bad(page))
    }

    /// The next block, which is bad, as `mend.rs` makes it sound. None if it must be read first.
    pub(crate) fn mend(
        &self,
        reader: &mut Reader,
        buffers: &dyn Buffers,
    ) -> Option<Option<Mended>> {
        if self.is_at_file_end() {
            return Some(None);
        }
        let page = reader.get(self.place, self.position, DISK_ALIGNMENT, buffers)?;
        let Some(header) = mend::header(page).filter(|it| it.log == self.log && self.is_next(it))
        else {
            return Some(None);
        };
        let bytes = reader.get(self.place, self.position, header.padded_len(), buffers)?;
        Some(mend::block(bytes))
    }

    pub(crate) fn is_at_file_end(&self) -> bool {
        self.position + DISK_ALIGNMENT as u64 > self.place.len
    }

    /// Whether a block continues the chain and fits into the file.
    pub(crate) fn is_next(&self, header: &BlockHeader) -> bool {
        let end = self.position + header.padded_len() as u64;
        self.tail.continued_by(header) && end <= self.place.len
    }

    pub(crate) fn pass(&mut self, header: &BlockHeader) {
        self.position += header.padded_len() as u64;
        self.tail = Tail::behind(header);
    }
}

/// The header at the start of `bytes`, if it is sound, of this log, and of a possible size.
pub(crate) fn sound_header(bytes: &[u8], log: LogId) -> Option<BlockHeader> {
    let header = block::read_header(bytes).ok()?;
    (header.log == log && header.padded_len() as u64 <= WRITE_WINDOW).then_some(header)
}

/// Whether the batches and the padding of a block are sound.
pub(crate) fn is_sound(bytes: &[u8], header: &BlockHeader) -> bool {
    block::check_batches(bytes, header).is_ok() && block::check_padding(bytes, header).is_ok()
}
