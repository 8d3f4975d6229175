//! Reads a file through a sliding window and reports progress.
//!
//! Memory use is one window, whatever the file's size. A read past the end is short. Any other read
//! error ends the verification. A packed segment reads as if it were padded. It is expanded from
//! its block headers alone, without the table and the code that the node uses. A segment's dense
//! part, and the blocks in the journal of a killed node, are laid over it. Read `walk.rs` next.

use std::fs::File;
use std::io::{self, Write};
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use millrace_wire::checkpoint::Journalled;
use millrace_wire::journal::{Contents, Patch, SegmentId};
use millrace_wire::limits::{BLOCK_HEADER, SEGMENT_HEADER};
use millrace_wire::packed::Dense;
use millrace_wire::{block, segment};
use rustix::fs::{SeekFrom, seek};
use rustix::io::Errno;

use super::walk::{checkpoint_of, log_of};

const WINDOW: u64 = 4 << 20;

/// Progress of a walk, shared by its threads. Printed to stderr once a second, after the first
/// second.
#[derive(Debug)]
pub struct Progress {
    what: Mutex<(&'static str, Instant)>,
    bytes: AtomicU64,
}

impl Default for Progress {
    fn default() -> Progress {
        Progress {
            what: Mutex::new(("", Instant::now())),
            bytes: AtomicU64::new(0),
        }
    }
}

impl Progress {
    /// A new part of the work begins.
    pub fn begin(&self, what: &'static str) {
        self.what.lock().expect("nothing panics under the lock").0 = what;
        self.bytes.store(0, Ordering::Relaxed);
    }

    /// So many bytes more were read.
    pub fn add(&self, bytes: u64) {
        let bytes = self.bytes.fetch_add(bytes, Ordering::Relaxed) + bytes;
        let mut what = self.what.lock().expect("nothing panics under the lock");
        if what.1.elapsed() >= Duration::from_secs(1) {
            what.1 = Instant::now();
            let mb = bytes as f64 / 1e6;
            let _ = writeln!(io::stderr(), "{}: {mb:.0} MB", what.0);
        }
    }
}

/// A file and a window on it.
#[derive(Debug)]
pub struct Reader<'p> {
    file: File,
    len: u64,
    start: u64,
    bytes: Vec<u8>,
    /// None unless the file is a packed segment.
    packed: Option<Packed>,
    patch: Patch,
    /// The bytes of the dense part, and what they hold.
    dense: (Vec<u8>, Dense),
    progress: &'p Progress,
}

impl<'p> Reader<'p> {
    /// Opens a file.
    pub fn open(path: &Path, progress: &'p Progress) -> io::Result<Reader<'p>> {
        let named =
            |error: io::Error| io::Error::new(error.kind(), format!("{}: {error}", path.display()));
        let file = File::open(path).map_err(named)?;
        let len = file.metadata().map_err(named)?.len();
        let packed = Packed::of(&file);
        // A running node moves blocks from the journal to the dense part, so this order finds all.
        let patch = patch_of(path).filter(|_| packed.is_none());
        let dense = match std::fs::read(Dense::path_of(path)) {
            Ok(bytes) if packed.is_none() => bytes,
            Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(named(error)),
            _ => Vec::new(),
        };
        Ok(Reader {
            file,
            dense: Dense::open(&dense).map(|found| (dense, found))?,
            len: packed.as_ref().map_or(len, |it| it.end),
            patch: patch.unwrap_or_default(),
            packed,
            start: 0,
            bytes: Vec::new(),
            progress,
        })
    }

    /// The file's length.
    pub fn len(&self) -> u64 {
        self.len
    }

    /// Whether the file is a packed segment.
    pub fn is_packed(&self) -> bool {
        self.packed.is_some()
    }

    /// Whether the file has no bytes.
    pub fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// Whether the file has nothing but a hole from `position` on, as a free log of the pool has.
    pub fn is_hole_from(&self, position: u64) -> bool {
        self.packed.is_none()
            && self.patch.end() <= position
            && (self.dense.1.is_empty() || self.dense.1.end() <= position)
            && seek(&self.file, SeekFrom::Data(position)) == Err(Errno::NXIO)
    }

    /// `len` bytes at `position`, fewer at the end of the file.
    pub fn view(&mut self, position: u64, len: u64) -> io::Result<&[u8]> {
        let end = (position.saturating_add(len)).min(self.len);
        if position >= end {
            return Ok(&[]);
        }
        let held = self.start..self.start + self.bytes.len() as u64;
        if !(held.contains(&position) && end <= held.end) {
            // Reading ahead into a hole gains nothing.
            let hole = match self.packed {
                Some(_) => self.len,
                None => seek(&self.file, SeekFrom::Hole(position)).unwrap_or(self.len),
            };
            let hole = hole.max(self.dense.1.end());
            let load = end.max(hole.min(position + WINDOW).min(self.len)) - position;
            self.bytes.resize(load as usize, 0);
            match &mut self.packed {
                Some(packed) => packed.read(&self.file, &mut self.bytes, position)?,
                None => self.file.read_exact_at(&mut self.bytes, position)?,
            }
            self.patch.apply(position, &mut self.bytes);
            let (file, dense) = &self.dense;
            dense.apply(file, position, &mut self.bytes)?;
            self.start = position;
            self.progress.add(load);
        }
        let from = (position - self.start) as usize;
        Ok(&self.bytes[from..from + (end - position) as usize])
    }
}

/// What the journal that its log names has for this segment. Blocks that cannot be read there are
/// reported as missing.
fn patch_of(path: &Path) -> Option<Patch> {
    let (folder, base) = (
        path.parent()?,
        segment::base_of(path.file_name()?.to_str()?)?,
    );
    let log = log_of(folder.file_name()?.to_str()?)?;
    let Journalled::In(number) = checkpoint_of(folder, log).ok()??.journal? else {
        return None;
    };
    let file = std::fs::read(folder.with_file_name(format!("{number}.journal"))).ok()?;
    Contents::of(&file)?
        .patches
        .remove(&SegmentId { log, base })
}

#[derive(Debug)]
struct Packed {
    header: segment::SegmentHeader,
    end: u64,
    /// The blocks found so far, each with its position with padding, and in the file.
    blocks: Vec<(u64, u64, block::BlockHeader)>,
}

impl Packed {
    fn of(file: &File) -> Option<Packed> {
        let mut page = [0; SEGMENT_HEADER];
        file.read_exact_at(&mut page, 0).ok()?;
        let (header, end) = segment::read_packed(&page)?;
        Some(Packed {
            header,
            end,
            blocks: Vec::new(),
        })
    }

    /// The block after those found so far. It follows at once, or begins a page after a table.
    fn next(&self, file: &File, size: u64) -> Option<(u64, u64, block::BlockHeader)> {
        let (page, last) = (SEGMENT_HEADER as u64, self.blocks.last());
        let padded = last.map_or(page, |(padded, _, it)| padded + it.padded_len() as u64);
        let end = last.map_or(page, |(_, at, it)| at + u64::from(it.used_len));
        let pages = ((end + 1).next_multiple_of(page)..size).step_by(SEGMENT_HEADER);
        let header_at = |at| {
            let mut head = [0; BLOCK_HEADER];
            file.read_exact_at(&mut head, at).ok()?;
            let header = block::read_header(&head).ok()?;
            let follows = last.is_some_and(|it| it.2.header_crc == header.prev_header_crc);
            let fits = at + u64::from(header.used_len) <= size;
            (fits && (at == end || follows)).then_some((padded, at, header))
        };
        [end].into_iter().chain(pages).find_map(header_at)
    }

    /// Everything from the first damaged block header on reads as zeros.
    fn read(&mut self, file: &File, bytes: &mut [u8], position: u64) -> io::Result<()> {
        let (end, size) = (position + bytes.len() as u64, file.metadata()?.len());
        while self.blocks.last().is_none_or(|(padded, ..)| *padded < end)
            && let Some(found) = self.next(file, size)
        {
            self.blocks.push(found);
        }
        bytes.fill(0);
        if position == 0 {
            segment::write(bytes, &self.header);
        }
        for &(padded, at, header) in &self.blocks {
            let used = u64::from(header.used_len);
            let (from, to) = (padded.max(position), (padded + used).min(end));
            if from < to {
                file.read_exact_at(
                    &mut bytes[(from - position) as usize..(to - position) as usize],
                    at + from - padded,
                )?;
            }
        }
        Ok(())
    }
}
