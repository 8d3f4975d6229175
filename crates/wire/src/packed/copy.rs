//! Copies a sealed segment into its other form. A copy replaces its original, so it is synced and
//! read back first. The caller does the renaming.

use super::{PAGE, PIECE, Source, Table, Target, Window};
use crate::block;
use crate::faults::{Fault, active};
use crate::limits::{BLOCK_HEADER, SEGMENT_HEADER};
use crate::segment::{self, SegmentHeader};
use std::io;

/// Packs the segment with this `header` into the empty file `to`. Returns none unless sound blocks
/// lead from that header to the header of the `next` segment.
pub fn pack(
    from: &dyn Source,
    header: &SegmentHeader,
    next: &SegmentHeader,
    to: &mut dyn Target,
) -> io::Result<Option<Table>> {
    let mut body = Body::new(to);
    let Some(table) = walk_segment(from, header, next, |used| body.add(used))? else {
        return Ok(None);
    };
    body.add(&table.tail())?;
    let mut page = [0; SEGMENT_HEADER];
    segment::write_packed(&mut page, header, table.end());
    body.finish(&page)?;
    Ok(Some(table))
}

/// Visits the used bytes of each block of a padded segment. Answers as [`pack`].
pub(super) fn walk_segment(
    from: &dyn Source,
    header: &SegmentHeader,
    next: &SegmentHeader,
    mut visit: impl FnMut(&[u8]) -> io::Result<()>,
) -> io::Result<Option<Table>> {
    let mut window = Window::new(from, PIECE)?;
    let (mut table, mut last_crc) = (Table::new(), Some(header.prev_crc));
    for _ in header.base_block.0..next.base_block.0 {
        let Some(used) = next_block(&mut window, table.end(), &mut last_crc)? else {
            return Ok(None);
        };
        visit(used)?;
        table.push(used.len());
    }
    Ok((last_crc == Some(next.prev_crc) && table.end() > PAGE).then_some(table))
}

/// The used bytes of the block at `position`, if it is sound and continues the chain of CRCs.
pub(super) fn next_block<'a>(
    window: &'a mut Window<'_>,
    position: u64,
    last_crc: &mut Option<u32>,
) -> io::Result<Option<&'a [u8]>> {
    let Ok(block) = block::read_header(window.get(position, BLOCK_HEADER)?) else {
        return Ok(None);
    };
    let used = window.get(position, block.used_len as usize)?;
    let is_sound = block::check_batches(used, &block).is_ok() || active(Fault::PackUnchecked);
    let before = last_crc.replace(block.header_crc);
    Ok((is_sound && before.is_none_or(|crc| crc == block.prev_header_crc)).then_some(used))
}

/// Writes the padded form of a packed file to `to`, under a sound `header`. Damaged blocks stay
/// damaged. The bytes of `to` after the last block must be zeros.
pub fn unpack(
    from: &dyn Source,
    table: &Table,
    header: &SegmentHeader,
    to: &mut dyn Target,
) -> io::Result<()> {
    let (mut body, mut piece) = (Body::new(to), Vec::new());
    for position in (PAGE..table.end()).step_by(PIECE) {
        piece.resize(PIECE.min((table.end() - position) as usize), 0);
        table.read(from, position, &mut piece)?;
        body.add(&piece)?;
    }
    let mut page = [0; SEGMENT_HEADER];
    segment::write(&mut page, header);
    body.finish(&page)
}

/// Erases the header of a file that its packed copy has replaced, so that it can be reused. As
/// `next.seg`, a file with the header of a live segment would pass for a part of the log.
pub fn retire(file: &mut dyn Target) -> io::Result<()> {
    if !active(Fault::ReuseLiveHeader) {
        file.write(0, &[0; SEGMENT_HEADER])?;
    }
    file.sync()
}

/// Writes what follows the header, in large pieces.
struct Body<'a> {
    file: &'a mut dyn Target,
    position: u64,
    waiting: Vec<u8>,
    crc: crc32fast::Hasher,
}

impl<'a> Body<'a> {
    fn new(file: &'a mut dyn Target) -> Body<'a> {
        Body {
            file,
            position: PAGE,
            waiting: Vec::new(),
            crc: crc32fast::Hasher::new(),
        }
    }

    fn add(&mut self, bytes: &[u8]) -> io::Result<()> {
        while self.waiting.len() >= PIECE {
            self.write(PIECE)?;
        }
        self.crc.update(bytes);
        self.waiting.extend_from_slice(bytes);
        Ok(())
    }

    fn write(&mut self, len: usize) -> io::Result<()> {
        self.file.write(self.position, &self.waiting[..len])?;
        self.waiting.drain(..len);
        self.position += len as u64;
        Ok(())
    }

    fn finish(mut self, header: &[u8]) -> io::Result<()> {
        self.write(self.waiting.len())?;
        assert!(
            self.position.is_multiple_of(PAGE),
            "a segment is whole pages"
        );
        self.file.write(0, header)?;
        if !active(Fault::SwapBeforeSync) {
            self.file.sync()?;
        }
        let (mut window, mut crc) = (Window::new(self.file, 0)?, crc32fast::Hasher::new());
        for position in (PAGE..self.position).step_by(PIECE) {
            crc.update(window.get(position, PIECE.min((self.position - position) as usize))?);
        }
        if crc.finalize() != self.crc.finalize() || window.get(0, SEGMENT_HEADER)? != header {
            return Err(io::Error::other(
                "the copy reads back with other bytes than were written",
            ));
        }
        Ok(())
    }
}
