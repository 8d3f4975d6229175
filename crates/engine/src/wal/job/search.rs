//! Finds block headers past the point where the chain of valid, consecutive blocks ends.
//!
//! The search checks every multiple of 4096 for a valid block header of this log, and ignores the
//! body. A truncation erases the headers found, recovery takes them as evidence of what was
//! written, and a repair compares fetched blocks with them. Read `truncate.rs` next.

use super::reader::{ReadableFile, Reader};
use super::walk::sound_header;
use crate::buffers::Buffers;
use crate::faults::{self, Fault};
use core::ops::Range;
use millrace_wire::all_zero;
use millrace_wire::block::{self, BlockHeader};
use millrace_wire::limits::{DISK_ALIGNMENT, SECTOR, SEGMENT_HEADER};
use millrace_wire::types::{BlockNo, FileId, LogId};
use std::collections::VecDeque;

/// A header that a search found.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Mark {
    pub(crate) file: FileId,
    pub(crate) position: u64,
    pub(crate) header: BlockHeader,
    /// A lower bound for the bytes of log between the start of the search and this block's end.
    pub(crate) distance: u64,
}

/// Pages that are not zero and belong to no mark. No mark lies between them.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Stray {
    pub(crate) file: FileId,
    /// The position after the last of them.
    pub(crate) end: u64,
    /// The first lies where a block should begin, and looks more like damage than like a leftover.
    pub(crate) looks_damaged: bool,
}

#[derive(Debug)]
pub(crate) struct Search {
    log: LogId,
    from: BlockNo,
    places: VecDeque<ReadableFile>,
    position: u64,
    /// Distances in the current file count from byte `origin`. Earlier files add `passed` bytes.
    origin: u64,
    passed: u64,
    marks: Vec<Mark>,
    strays: Vec<Stray>,
    /// The end of the last mark in the current file, or else `origin`.
    explained: u64,
    dirty: Option<(FileId, Range<u64>)>,
}

impl Search {
    /// Searches `places`, starting at `position` of the first one, for blocks from `from` on.
    pub(crate) fn new(
        log: LogId,
        from: BlockNo,
        places: VecDeque<ReadableFile>,
        position: u64,
    ) -> Search {
        Search {
            log,
            from,
            dirty: places.front().map(|place| (place.file, position..position)),
            places,
            position,
            origin: position,
            passed: 0,
            marks: Vec::new(),
            strays: Vec::new(),
            explained: position,
        }
    }

    /// Continues the search. Returns `None` while it waits for a read.
    pub(crate) fn run(&mut self, reader: &mut Reader, buffers: &dyn Buffers) -> Option<()> {
        while let Some(place) = self.places.front().copied() {
            let position = self.position;
            if position + DISK_ALIGNMENT as u64 > place.len {
                self.places.pop_front();
                self.passed = self.marks.last().map_or(0, |mark| mark.distance);
                self.origin = SEGMENT_HEADER as u64;
                (self.position, self.explained) = (self.origin, self.origin);
                continue;
            }
            let page = reader.get(place, position, DISK_ALIGNMENT, buffers)?;
            // An earlier block is a leftover. New blocks may lie within the bytes that it claims.
            let any = sound_header(page, self.log);
            let first = if faults::active(Fault::SearchBelowBase) {
                self.from
            } else {
                self.from.max(place.base)
            };
            let header = any.filter(|header| header.block >= first);
            let skipped = if faults::active(Fault::TrustLeftovers) {
                any
            } else {
                header
            };
            let len = skipped.map_or(DISK_ALIGNMENT, |header| header.padded_len());
            self.position += len as u64;
            self.marks.extend(header.map(|header| Mark {
                file: place.file,
                position,
                header,
                distance: self.passed + self.position - self.origin,
            }));
            let is_stray = header.is_none() && !all_zero(page);
            if is_stray {
                self.note_stray(place.file, position, page);
            } else if header.is_some() {
                self.explained = self.position;
            }
            if let Some((file, dirty)) = &mut self.dirty
                && *file == place.file
                && (len > DISK_ALIGNMENT || is_stray)
            {
                dirty.end = self.position.min(place.len);
            }
        }
        Some(())
    }

    fn note_stray(&mut self, file: FileId, position: u64, page: &[u8]) {
        let end = position + DISK_ALIGNMENT as u64;
        match self.strays.last_mut() {
            Some(last) if last.file == file && last.end > self.explained => last.end = end,
            _ => self.strays.push(Stray {
                file,
                end,
                looks_damaged: position == self.explained && looks_damaged(page),
            }),
        }
    }

    /// The pages that no header explains, in the order of the files.
    pub(crate) fn strays(&self) -> &[Stray] {
        &self.strays
    }

    /// The headers found, in the order of the files.
    pub(crate) fn marks(&self) -> &[Mark] {
        &self.marks
    }

    /// The range of the first file that still needs zeroing after the headers found are erased.
    pub(crate) fn dirty(&self) -> Option<(FileId, Range<u64>)> {
        self.dirty.clone().filter(|(_, range)| !range.is_empty())
    }

    /// Whether the search found nothing in a file.
    pub(crate) fn is_blank(&self, file: FileId) -> bool {
        let clean = self.dirty().is_none_or(|(dirty, _)| dirty != file);
        clean && self.marks.iter().all(|mark| mark.file != file)
    }
}

/// Whether a page that is not zero has a damaged header, lacks its first sector, or is unreadable.
fn looks_damaged(page: &[u8]) -> bool {
    let is_unreadable = page.iter().all(|byte| *byte == 0xFF);
    block::is_damaged_header(page) || all_zero(&page[..SECTOR]) || is_unreadable
}
