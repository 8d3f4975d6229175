//! The packed segment: a sealed segment file without the padding of its blocks.
//!
//! | part | bytes |
//! |---|---|
//! | header | 4096: that of `segment.rs` with version 2, and with `end` (u64) at byte 44 |
//! | body | `used_len` bytes of each block |
//! | fill | the fewest zeros that make the file a multiple of 4096 |
//! | table | for each frame: its page in the padded file (u32), and its position here (u64) |
//! | trailer | `MRPK`, CRC (u32), `end` (u64), the body's end (u64), frames (u32), zero (u32) |
//!
//! `end` is the padded position after the last block. The CRC covers table and trailer, with itself
//! as zero. A *frame* is consecutive blocks: the next frame begins with the first block that starts
//! at least 256 KiB later in the padded file. A file that has grown step by step (`dense.rs`) also
//! has the fill, table and trailer of each earlier step in its body, as the end of a frame.
//!
//! A [`Table`] reads the file as if it were padded, and [`pack`] and [`unpack`] copy it. The node,
//! the offline commands and the simulated disk supply the I/O.

mod copy;
mod dense;
mod frame;
mod table;

#[cfg(test)]
mod dense_tests;
#[cfg(test)]
mod tests;

use crate::limits::{DISK_ALIGNMENT, THIN_BLOCK_BYTES};
use crate::types::padded;
pub use copy::{pack, retire, unpack};
use core::ops::Range;
pub use dense::{Dense, Step};
use std::io;
pub use table::{Fetched, Table};

const PAGE: u64 = DISK_ALIGNMENT as u64;
/// Bytes that a walk through a whole file reads or writes at once.
const PIECE: usize = 1 << 20;
/// What lost bytes read as. No check accepts them.
const LOST: u8 = 0xFF;

/// A segment file. Positions and lengths are multiples of 4096, except at the end of a file that
/// was cut short.
pub trait Source {
    /// The file's length in bytes.
    fn size(&self) -> io::Result<u64>;
    /// Fills `bytes`, which begin at a page of memory and end within the file. An unreadable page
    /// reads as 0xFF.
    fn read(&self, position: u64, bytes: &mut [u8]) -> io::Result<()>;
}

/// A file that is being written.
pub trait Target: Source {
    /// Writes all of `bytes`, and extends the file if needed.
    fn write(&mut self, position: u64, bytes: &[u8]) -> io::Result<()>;
    /// Makes all writes durable.
    fn sync(&mut self) -> io::Result<()>;
}

impl Source for Vec<u8> {
    fn size(&self) -> io::Result<u64> {
        Ok(self.len() as u64)
    }

    fn read(&self, position: u64, bytes: &mut [u8]) -> io::Result<()> {
        bytes.copy_from_slice(&self[position as usize..][..bytes.len()]);
        Ok(())
    }
}

impl Target for Vec<u8> {
    fn write(&mut self, position: u64, bytes: &[u8]) -> io::Result<()> {
        let end = position as usize + bytes.len();
        self.resize(self.len().max(end), 0);
        self[position as usize..end].copy_from_slice(bytes);
        Ok(())
    }

    fn sync(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Whether a sealed segment is worth packing. Two segment headers tell its number of blocks.
pub fn is_thin(blocks: u64, file_bytes: u64) -> bool {
    blocks.saturating_mul(THIN_BLOCK_BYTES) >= file_bytes
}

/// Reads any span of a file, by whole pages. Bytes past its end read as [`LOST`].
struct Window<'a> {
    file: &'a dyn Source,
    size: u64,
    /// Bytes of one read at least, unless the file ends earlier.
    piece: usize,
    start: u64,
    memory: Vec<u8>,
    /// The part of `memory` that holds the file from `start` on. It is aligned for direct I/O.
    held: Range<usize>,
}

impl<'a> Window<'a> {
    fn new(file: &'a dyn Source, piece: usize) -> io::Result<Window<'a>> {
        Ok(Window {
            file,
            size: file.size()?,
            piece,
            start: 0,
            memory: Vec::new(),
            held: 0..0,
        })
    }

    fn get(&mut self, position: u64, len: usize) -> io::Result<&[u8]> {
        let at = self.load(position, len)?;
        Ok(&self.memory[at])
    }

    /// Reads these bytes unless they are held, and returns their place in `memory`.
    fn load(&mut self, position: u64, len: usize) -> io::Result<Range<usize>> {
        let end = position + len as u64;
        if position < self.start || end > self.start + self.held.len() as u64 {
            self.start = position / PAGE * PAGE;
            let in_file = self.size.saturating_sub(self.start) as usize;
            let wanted = padded((end - self.start) as usize).max(self.piece.min(in_file));
            self.memory.resize(wanted + PAGE as usize, 0);
            let aligned = self.memory.as_ptr().align_offset(PAGE as usize);
            self.held = aligned..aligned + wanted;
            let (present, absent) =
                self.memory[self.held.clone()].split_at_mut(wanted.min(in_file));
            absent.fill(LOST);
            if !present.is_empty() {
                self.file.read(self.start, present)?;
            }
        }
        let at = self.held.start + (position - self.start) as usize;
        Ok(at..at + len)
    }
}
