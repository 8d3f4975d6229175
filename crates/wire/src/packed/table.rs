//! The table of a packed segment, and reads of that file as if it were padded.
//!
//! Damage stays damage, so that the log finds and repairs it as in any segment:
//!
//! | in the packed file | reads as |
//! |---|---|
//! | a sound header, fill, table and trailer | a header of version 1 |
//! | damage in fill, table or trailer, or a wrong length | the header as it is, with version 2 |
//! | a damaged header | 0xFF |
//! | damage in a batch | the same damage |
//! | a block that `frame.rs` cannot find | 0xFF |
//! | nothing: the bytes past `end` | zeros |

use super::{LOST, PAGE, PIECE, Source, Window, frame};
use crate::block::BlockHeader;
use crate::bytes::{all_zero, crc_with_zeroed, put, u32_at, u64_at};
use crate::limits::{BLOCK_HEADER, PACKED_FRAME_BYTES, SEGMENT_HEADER, WRITE_WINDOW};
use crate::types::padded;
use crate::{block, segment};
use core::ops::Range;
use std::io;

const MAGIC: [u8; 4] = *b"MRPK";
const ENTRY: usize = 12;
pub(super) const TRAILER: usize = 32;

/// A boundary between blocks, as a position in each form of the file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Place {
    padded: u64,
    packed: u64,
}

const FIRST: Place = Place {
    padded: PAGE,
    packed: PAGE,
};

/// Where the frames of a packed segment lie. It takes 4 KiB for 64 MiB of padded blocks.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Table {
    starts: Vec<Place>,
    end: Place,
}

/// The packed bytes that one read needs.
#[derive(Debug)]
pub struct Fetched {
    wanted: Range<u64>,
    /// What page 0 reads as; empty if it is not wanted.
    header: Vec<u8>,
    frames: Range<usize>,
    memory: Vec<u8>,
    /// Where the frames lie in it.
    bytes: Range<usize>,
}

impl Table {
    /// The table of a segment file; none if the file is padded. A sound header decides that, and
    /// otherwise the trailer does. A damaged table is rebuilt from the body.
    pub fn open(file: &dyn Source) -> io::Result<Option<Table>> {
        let mut window = Window::new(file, 0)?;
        let page = window.get(0, SEGMENT_HEADER)?;
        let end = segment::read_packed(page).map(|(_, end)| end);
        if end.is_none() && segment::is_of_any_version(page) {
            return Ok(None);
        }
        let size = window.size;
        let stored = Table::stored(&mut window, size)?;
        match end {
            Some(end) if stored.as_ref().map(Table::end) != Some(end) => {
                Table::rebuilt(file, end).map(Some)
            }
            _ => Ok(stored),
        }
    }

    /// The table whose trailer ends at `size`.
    pub(super) fn stored(window: &mut Window<'_>, size: u64) -> io::Result<Option<Table>> {
        if size < 2 * PAGE {
            return Ok(None);
        }
        let trailer = window.get(size - TRAILER as u64, TRAILER)?;
        let end = Place {
            padded: u64_at(trailer, 8),
            packed: u64_at(trailer, 16),
        };
        let frames = u32_at(trailer, 24) as usize;
        let len = frames * ENTRY + TRAILER;
        let fill = size.checked_sub(end.packed.saturating_add(len as u64));
        if !trailer.starts_with(&MAGIC) || fill.is_none_or(|fill| fill >= PAGE) {
            return Ok(None);
        }
        let bytes = window.get(size - len as u64, len)?;
        let start = |entry: &[u8]| Place {
            padded: u64::from(u32_at(entry, 0)) * PAGE,
            packed: u64_at(entry, 4),
        };
        let table = Table {
            starts: bytes.chunks(ENTRY).take(frames).map(start).collect(),
            end,
        };
        Ok((table.is_plausible() && table.tail().ends_with(bytes)).then_some(table))
    }

    fn is_plausible(&self) -> bool {
        let is_frame = |at| {
            let (start, end) = (self.boundary(at), self.boundary(at + 1));
            let padded = end.padded.saturating_sub(start.padded);
            start.packed < end.packed && (1..=PACKED_FRAME_BYTES + WRITE_WINDOW).contains(&padded)
        };
        self.starts.first() == Some(&FIRST)
            && self.end.padded.is_multiple_of(PAGE)
            && (0..self.starts.len()).all(is_frame)
    }

    /// The blocks from the first damaged header up to `end` are lost.
    fn rebuilt(file: &dyn Source, end: u64) -> io::Result<Table> {
        let (mut window, mut table) = (Window::new(file, PIECE)?, Table::new());
        table.walk(&mut window, PAGE, |position, header, _| {
            position + header.padded_len() as u64 <= end
        })?;
        if table.end.padded < end {
            table.starts.push(table.end);
            table.end.padded = end;
        }
        Ok(table)
    }

    /// Adds the blocks from `at` on, while `takes` accepts the padded position, the header and the
    /// bytes of each. Where no header follows, the next step may begin at any later page.
    pub(super) fn walk(
        &mut self,
        window: &mut Window<'_>,
        mut at: u64,
        takes: impl Fn(u64, &BlockHeader, &[u8]) -> bool,
    ) -> io::Result<()> {
        let mut last_crc = None;
        while at < window.size {
            let found = block::read_header(window.get(at, BLOCK_HEADER)?).ok();
            match found.filter(|it| last_crc.is_none_or(|crc| crc == it.prev_header_crc)) {
                Some(header) => {
                    let used = window.get(at, header.used_len as usize)?;
                    if !takes(self.end.padded, &header, used) {
                        break;
                    }
                    if at > self.end.packed {
                        self.begin_frame(at);
                    }
                    self.push(used.len());
                    (at, last_crc) = (self.end.packed, Some(header.header_crc));
                }
                None if last_crc.is_some() => at = (at + 1).next_multiple_of(PAGE),
                None => break,
            }
        }
        Ok(())
    }

    pub(super) fn new() -> Table {
        Table {
            starts: Vec::new(),
            end: FIRST,
        }
    }

    /// Adds the next block.
    pub(super) fn push(&mut self, used_len: usize) {
        let is_full = |last: &Place| self.end.padded >= last.padded + PACKED_FRAME_BYTES;
        if self.starts.last().is_none_or(is_full) {
            self.starts.push(self.end);
        }
        self.end.padded += padded(used_len) as u64;
        self.end.packed += used_len as u64;
    }

    /// Lets the next block begin a frame at this position.
    pub(super) fn begin_frame(&mut self, packed: u64) {
        self.end.packed = packed;
        self.starts.push(self.end);
    }

    /// Ends at the last frame that begins a page, and not after this padded position.
    pub(super) fn cut(&mut self, position: u64) {
        let is_end = |it: &Place| it.padded <= position && it.packed.is_multiple_of(PAGE);
        let frames = self.starts.iter().rposition(is_end).unwrap_or(0);
        self.end = self.boundary(frames);
        self.starts.truncate(frames);
    }

    /// The position after the last block in this file.
    pub(super) fn body_end(&self) -> u64 {
        self.end.packed
    }

    /// Whether the end of this page could be taken for a trailer.
    pub(super) fn may_end_with(page: &[u8]) -> bool {
        page[page.len() - TRAILER..].starts_with(&MAGIC)
    }

    /// What follows the body: fill, table and trailer.
    pub(super) fn tail(&self) -> Vec<u8> {
        let fill = (self.file_bytes() - self.end.packed) as usize - self.encoded_len();
        let mut bytes = vec![0; fill];
        for start in &self.starts {
            bytes.extend(((start.padded / PAGE) as u32).to_le_bytes());
            bytes.extend(start.packed.to_le_bytes());
        }
        bytes.extend(MAGIC);
        let crc_at = bytes.len();
        bytes.extend([0; 4]);
        bytes.extend(self.end.padded.to_le_bytes());
        bytes.extend(self.end.packed.to_le_bytes());
        bytes.extend((self.starts.len() as u32).to_le_bytes());
        bytes.extend([0; 4]);
        let crc = crc_with_zeroed(&bytes[fill..], crc_at - fill);
        put(&mut bytes, crc_at, &crc.to_le_bytes());
        bytes
    }

    pub(super) fn encoded_len(&self) -> usize {
        self.starts.len() * ENTRY + TRAILER
    }

    /// The length of the undamaged packed file.
    pub fn file_bytes(&self) -> u64 {
        (self.end.packed + self.encoded_len() as u64).next_multiple_of(PAGE)
    }

    /// The padded position after the last block.
    pub fn end(&self) -> u64 {
        self.end.padded
    }

    /// The start of a frame, or the end of the last one.
    fn boundary(&self, frame: usize) -> Place {
        self.starts.get(frame).copied().unwrap_or(self.end)
    }

    /// Fills `bytes` with what the padded file holds at `position`.
    pub fn read(&self, file: &dyn Source, position: u64, bytes: &mut [u8]) -> io::Result<()> {
        self.expand(&self.fetch(file, position, bytes.len())?, bytes);
        Ok(())
    }

    /// The first half of [`Table::read`], which does the I/O: one read for all frames.
    pub fn fetch(&self, file: &dyn Source, position: u64, len: usize) -> io::Result<Fetched> {
        let mut window = Window::new(file, 0)?;
        let wanted = position..position + len as u64;
        let end = self.starts.partition_point(|it| it.padded < wanted.end);
        let first = if position >= self.end.padded {
            end
        } else {
            self.starts
                .partition_point(|it| it.padded <= position)
                .saturating_sub(1)
        };
        let header = if position < PAGE {
            self.first_page(&mut window)?
        } else {
            Vec::new()
        };
        let (from, to) = (self.boundary(first).packed, self.boundary(end).packed);
        let bytes = window.load(from, (to - from) as usize)?;
        Ok(Fetched {
            wanted,
            header,
            frames: first..end,
            memory: window.memory,
            bytes,
        })
    }

    fn first_page(&self, window: &mut Window<'_>) -> io::Result<Vec<u8>> {
        let mut page = window.get(0, SEGMENT_HEADER)?.to_vec();
        let Some((header, _)) = segment::read_packed(&page) else {
            return Ok(vec![LOST; SEGMENT_HEADER]);
        };
        if self.ends(window)? {
            segment::write(&mut page, &header);
        }
        Ok(page)
    }

    /// Whether a file ends with this table, without damage.
    pub(super) fn ends(&self, window: &mut Window<'_>) -> io::Result<bool> {
        let tail = self.tail();
        Ok(window.size == self.file_bytes() && window.get(self.end.packed, tail.len())? == tail)
    }

    /// The second half of [`Table::read`].
    pub fn expand(&self, fetched: &Fetched, bytes: &mut [u8]) {
        let Range { start, end } = fetched.wanted;
        assert_eq!(
            bytes.len() as u64,
            end - start,
            "the length that was fetched"
        );
        let index = |position: u64| (position.clamp(start, end) - start) as usize;
        let mut done = 0;
        let mut place = |position: u64, used: &[u8]| {
            let (from, to) = (index(position), index(position + used.len() as u64));
            bytes[done..from].fill(LOST);
            let skipped = used.len().min(start.saturating_sub(position) as usize);
            bytes[from..to].copy_from_slice(&used[skipped..][..to - from]);
            done = index(position + padded(used.len()) as u64);
            clear(&mut bytes[to..done]);
        };
        place(0, &fetched.header);
        let mut rest = &fetched.memory[fetched.bytes.clone()];
        for at in fetched.frames.clone() {
            let (from, to) = (self.boundary(at), self.boundary(at + 1));
            let frame = rest
                .split_off(..(to.packed - from.packed) as usize)
                .expect("it was fetched");
            for (position, used) in frame::blocks(frame, to.padded - from.padded) {
                place(from.padded + position, used);
            }
        }
        place(self.end.padded, &[]);
        bytes[done..].fill(0);
    }
}

/// Fills padding with zeros. A buffer mostly has them there from its last read, and to look is
/// faster than to write.
fn clear(padding: &mut [u8]) {
    for piece in padding.rchunks_mut(512).filter(|it| !all_zero(it)) {
        piece.fill(0);
    }
}
