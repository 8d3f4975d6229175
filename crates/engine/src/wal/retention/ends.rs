//! Finds where the blocks of a recovered segment end, which its file's length does not tell.
//!
//! Usually a packed file, the summary or recovery knows. Other files are read backwards up to their
//! last block, in the background and once for each start. That takes one or two reads, unless the
//! file is far too long. If the header of that block is damaged, the segment counts for nothing
//! until the next start, so retention keeps more and never less. Read `sizes.rs` next.

use super::bookkeeping;
use crate::buffers::Buffers;
use crate::wal::files::Files;
use crate::wal::job::reader::PIECE;
use crate::wal::job::walk::sound_header;
use crate::wal::write::segments::Segment;
use millrace_wire::limits::DISK_ALIGNMENT;
use millrace_wire::types::{BlockNo, FileId};

/// Takes the ends that recovery has seen, or that were `saved` for a segment and its successor.
pub(super) fn restore(files: &mut Files, saved: impl Fn(&Segment, &Segment) -> Option<u64>) {
    let known = files.segments.sealed().filter_map(|(one, next)| {
        let last = files.index.held(next.base().previous()?);
        let seen = last.map(|it| it.position + it.padded_len() as u64);
        Some((one.base(), seen.or_else(|| saved(one, next))?))
    });
    for (base, end) in Vec::from_iter(known) {
        note_end(base, end, files);
    }
}

fn note_end(base: BlockNo, end: u64, files: &mut Files) -> Segment {
    let one = files.segments.get_mut(base).expect("the log holds it");
    (one.end, one.is_end_known, one.len) = (end, true, one.len.max(end));
    *one
}

/// Reads the files whose ends are unknown, the oldest first.
#[derive(Debug, Default)]
pub(crate) struct EndSearch {
    /// The segments that begin below this block are dealt with.
    from: BlockNo,
    /// The last block of this file begins below this position.
    below: Option<(FileId, u64)>,
    is_done: bool,
}

impl EndSearch {
    /// Continues the search. Returns `None` while it waits for a read.
    pub(crate) fn run(&mut self, files: &mut Files, buffers: &dyn Buffers) -> Option<()> {
        while !self.is_done && files.sizes.unknown() > 0 {
            let from = self.from.max(files.index.start().block);
            let next = files.segments.starting_at(files.segments.end_of(from));
            let Some((&one, &next)) = files.segments.of(from).zip(next) else {
                self.is_done = true;
                files.measure();
                break;
            };
            if !one.is_end_known {
                self.search(&one, &next, files, buffers)?;
            }
            self.from = next.base();
        }
        Some(())
    }

    fn search(
        &mut self,
        one: &Segment,
        next: &Segment,
        files: &mut Files,
        buffers: &dyn Buffers,
    ) -> Option<()> {
        let (place, page) = (one.place(), DISK_ALIGNMENT as u64);
        self.below.take_if(|(file, _)| *file != place.file);
        let (_, below) = self
            .below
            .get_or_insert((place.file, one.end / page * page));
        while *below > 0 {
            let start = below.saturating_sub(PIECE);
            let bytes = files
                .reader
                .get(place, start, (*below - start) as usize, buffers)?;
            // A record may look like a block header, so the CRC must match too.
            let end = (0..bytes.len()).step_by(DISK_ALIGNMENT).find_map(|at| {
                let header = sound_header(&bytes[at..], files.config.log)?;
                let is_last =
                    header.block.next() == next.base() && header.header_crc == next.header.prev_crc;
                is_last.then(|| start + (at + header.padded_len()) as u64)
            });
            if let Some(end) = end {
                let found = note_end(one.base(), end, files);
                if let Some(bytes) = files.index.empty_bytes(one.base()) {
                    bookkeeping::set(&found, bytes, one.end, &mut files.index);
                }
                break;
            }
            *below = start;
        }
        Some(())
    }
}
