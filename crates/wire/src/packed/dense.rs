//! The *dense part* of a segment: its packed copy, begun early and grown step by step.
//!
//! A journal writes small blocks back into the file `BASE.dense`, and not into `BASE.seg`, where
//! each would take a page. The dense part holds all blocks up to its end, and hides those pages of
//! the padded file. Once it has the whole segment, a header makes it the packed copy.
//!
//! A *step* appends blocks, fill, table and trailer, on fresh pages. Its trailer is added once the
//! rest is durable, so a trailer proves its blocks.
//!
//! | after the last sound trailer | cause | counts |
//! |---|---|---|
//! | nothing | | |
//! | blocks, perhaps torn | a crash; the padded file has them too | the sound ones |
//! | blocks and a bad table | damage | the sound ones |
//!
//! Before a write below its end, the dense part is *cut*: its blocks from there on go into the
//! padded file, and the file is shortened.

use super::copy::{next_block, walk_segment};
use super::table::TRAILER;
use super::{PAGE, PIECE, Source, Table, Target, Window};
use crate::block;
use crate::faults::{Fault, active};
use crate::journal::Patch;
use crate::limits::SEGMENT_HEADER;
use crate::segment::{self, SegmentHeader};
use std::io;

/// The extension of its file.
const EXTENSION: &str = "dense";

/// What the file of a dense part holds.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Dense {
    table: Table,
    /// Where the next step begins.
    file_bytes: u64,
    /// The last step was long. The last one of a segment has any length, so a short one may follow.
    may_be_short: bool,
}

/// The bytes of a step, and the dense part that they make.
#[derive(Clone, Debug)]
pub struct Step {
    position: u64,
    bytes: Vec<u8>,
    after: Dense,
}

impl Default for Dense {
    fn default() -> Dense {
        Dense {
            table: Table::new(),
            file_bytes: PAGE,
            may_be_short: false,
        }
    }
}

impl Dense {
    /// The path of the dense part of the segment at this path.
    pub fn path_of(segment: &std::path::Path) -> std::path::PathBuf {
        segment.with_extension(EXTENSION)
    }

    /// The first block of the segment whose dense part has this file name.
    pub fn base_of(name: &str) -> Option<crate::types::BlockNo> {
        segment::base_of(&format!("{}seg", name.strip_suffix(EXTENSION)?))
    }

    /// Finds the blocks of a file.
    pub fn open(file: &dyn Source) -> io::Result<Dense> {
        let (mut window, mut dense) = (Window::new(file, 0)?, Dense::default());
        for end in (2..=window.size / PAGE).rev().map(|it| it * PAGE) {
            if let Some(table) = Table::stored(&mut window, end)? {
                (dense.table, dense.file_bytes) = (table, end);
                break;
            }
        }
        window.piece = PIECE;
        let table = &mut dense.table;
        table.walk(&mut window, dense.file_bytes, |_, header, used| {
            block::check_batches(used, header).is_ok() || active(Fault::DenseTakesTorn)
        })?;
        dense.file_bytes = table
            .body_end()
            .next_multiple_of(PAGE)
            .max(dense.file_bytes);
        Ok(dense)
    }

    /// The padded position after its last block.
    pub fn end(&self) -> u64 {
        self.table.end()
    }

    /// Whether it has no block.
    pub fn is_empty(&self) -> bool {
        self.end() == PAGE
    }

    /// The length of its file, without what a crash has left.
    pub fn file_bytes(&self) -> u64 {
        self.file_bytes
    }

    /// Lays its blocks over `bytes`, which stand for the padded file at `position`.
    pub fn apply(&self, file: &dyn Source, position: u64, bytes: &mut [u8]) -> io::Result<()> {
        let (from, to) = (position.max(PAGE), position + bytes.len() as u64);
        match self.end().min(to).checked_sub(from) {
            Some(len @ 1..) => {
                let own = &mut bytes[(from - position) as usize..][..len as usize];
                self.table.read(file, from, own)
            }
            _ => Ok(()),
        }
    }

    /// The whole segment, as it reads with this part in `file`.
    pub fn over<'a>(&'a self, file: &'a dyn Source, padded: &'a dyn Source) -> impl Source {
        Layered {
            padded,
            size: None,
            hides: |position| (PAGE..self.end()).contains(&position),
            apply: |position, bytes: &mut [u8]| self.apply(file, position, bytes),
        }
    }

    /// The step that takes a patch in, with the blocks that went straight into the `padded` file
    /// before it. None if a step would save little: with large blocks, fewer than `least` bytes of
    /// them, or far behind.
    pub fn plan(
        &self,
        padded: &dyn Source,
        patch: &Patch,
        least: usize,
    ) -> io::Result<Option<Step>> {
        let (used, covered) = (patch.used_bytes(), patch.covered_bytes());
        let span = patch.end().saturating_sub(self.end()) as usize;
        let is_long = used >= least.max(4 * self.table.encoded_len());
        let is_near = (1..=3 * covered + PIECE).contains(&span);
        if !(is_long || self.may_be_short) || !is_near || 2 * used > covered {
            return Ok(None);
        }
        let segment = Layered {
            padded,
            size: Some(patch.end()),
            hides: |position| patch.has(position),
            apply: |position, bytes: &mut [u8]| {
                patch.apply(position, bytes);
                Ok(())
            },
        };
        let (mut window, mut table) = (Window::new(&segment, PIECE)?, self.table.clone());
        table.begin_frame(self.file_bytes);
        // The chain leads into the patch, so no leftover of a reused file is in it.
        let (mut bytes, mut last_crc) = (Vec::with_capacity(used), None);
        while table.end() < patch.end() {
            let Some(block) = next_block(&mut window, table.end(), &mut last_crc)? else {
                return Ok(None);
            };
            bytes.extend_from_slice(block);
            table.push(block.len());
        }
        // After a crash, a record must not pass for the last trailer.
        let mut pages = bytes.as_chunks::<{ PAGE as usize }>().0.iter();
        if 2 * bytes.len() > span || pages.any(|it| Table::may_end_with(it)) {
            return Ok(None);
        }
        bytes.extend(table.tail());
        let after = Dense {
            file_bytes: table.file_bytes(),
            table,
            may_be_short: is_long,
        };
        let position = self.file_bytes;
        Ok(Some(Step {
            position,
            bytes,
            after,
        }))
    }

    /// Durably writes its blocks from `position` on, and a few before, into the `padded` file.
    /// Returns what remains. The caller then shortens `file` to that, or removes it.
    pub fn cut(
        &self,
        file: &dyn Source,
        position: u64,
        padded: &mut dyn Target,
    ) -> io::Result<Dense> {
        let (mut table, mut piece) = (self.table.clone(), Vec::new());
        table.cut(position);
        for position in (table.end()..self.end()).step_by(PIECE) {
            piece.resize(PIECE.min((self.end() - position) as usize), 0);
            self.table.read(file, position, &mut piece)?;
            padded.write(position, &piece)?;
        }
        padded.sync()?;
        Ok(Dense {
            file_bytes: table.body_end(),
            table,
            may_be_short: false,
        })
    }

    /// Whether `file` has all blocks of a sealed segment, undamaged, and ends with their table.
    pub fn is_whole(
        &self,
        file: &dyn Source,
        header: &SegmentHeader,
        next: &SegmentHeader,
    ) -> io::Result<bool> {
        if self.is_empty() || !self.table.ends(&mut Window::new(file, 0)?)? {
            return Ok(false);
        }
        let alone = Layered {
            padded: file,
            size: Some(self.end()),
            hides: |_| true,
            apply: |position, bytes: &mut [u8]| self.apply(file, position, bytes),
        };
        let found = walk_segment(&alone, header, next, |_| Ok(()))?;
        Ok(found.is_some_and(|it| it.end() == self.end()))
    }

    /// Durably makes a whole dense part a packed segment. It also remains a dense part.
    pub fn seal(&self, file: &mut dyn Target, header: &SegmentHeader) -> io::Result<Table> {
        let mut page = [0; SEGMENT_HEADER];
        segment::write_packed(&mut page, header, self.end());
        file.write(0, &page)?;
        file.sync()?;
        Ok(self.table.clone())
    }
}

impl Step {
    /// Writes all but the trailer. The file must not be longer than the dense part.
    pub fn begin(&mut self, file: &mut dyn Target) -> io::Result<()> {
        let len = self.bytes.len();
        let last_page = self.bytes[len - PAGE as usize..].to_vec();
        if !active(Fault::DenseTrailerFirst) {
            self.bytes[len - TRAILER..].fill(0);
        }
        file.write(
            self.position,
            &core::mem::replace(&mut self.bytes, last_page),
        )
    }

    /// Makes that durable, and then the trailer.
    pub fn finish(self, file: &mut dyn Target) -> io::Result<Dense> {
        file.sync()?;
        file.write(self.after.file_bytes - PAGE, &self.bytes)?;
        file.sync().map(|()| self.after)
    }
}

/// A padded file, some of whose pages come from elsewhere. Those are not read.
struct Layered<'a, H, A> {
    padded: &'a dyn Source,
    size: Option<u64>,
    hides: H,
    apply: A,
}

impl<H, A> Source for Layered<'_, H, A>
where
    H: Fn(u64) -> bool,
    A: Fn(u64, &mut [u8]) -> io::Result<()>,
{
    fn size(&self) -> io::Result<u64> {
        self.size.map_or_else(|| self.padded.size(), Ok)
    }

    fn read(&self, position: u64, bytes: &mut [u8]) -> io::Result<()> {
        let pages = (0..bytes.len()).step_by(PAGE as usize);
        let mut shown = pages.filter(|at| !(self.hides)(position + *at as u64));
        if let Some(first) = shown.next() {
            let end = bytes
                .len()
                .min(shown.last().unwrap_or(first) + PAGE as usize);
            self.padded
                .read(position + first as u64, &mut bytes[first..end])?;
        }
        (self.apply)(position, bytes)
    }
}
