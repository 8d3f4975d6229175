//! Reads a file through a sliding window and reports progress.
//!
//! Memory use is one window, whatever the file's size. A read past the end is short. Any other read
//! error ends the verification. A packed segment reads as if it were padded. It is expanded from
//! its block headers alone, without the table and the code that the node uses. The blocks that a
//! killed node has left in its journal are laid over their files. Read `walk.rs` next.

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
        Ok(Reader {
            file,
            len: packed.as_ref().map_or(len, |it| it.end),
            patch: match packed {
                None => patch_of(path).unwrap_or_default(),
                Some(_) => Patch::default(),
            },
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
            let load = end.max(hole.min(position + WINDOW).min(self.len)) - position;
            self.bytes.resize(load as usize, 0);
            match &mut self.packed {
                Some(packed) => packed.read(&self.file, &mut self.bytes, position)?,
                None => self.file.read_exact_at(&mut self.bytes, position)?,
            }
            self.patch.apply(position, &mut self.bytes);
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
    /// The boundaries of the blocks found so far: with padding, and in the file.
    places: Vec<(u64, u64)>,
}

impl Packed {
    fn of(file: &File) -> Option<Packed> {
        let mut page = [0; SEGMENT_HEADER];
        file.read_exact_at(&mut page, 0).ok()?;
        let (header, end) = segment::read_packed(&page)?;
        Some(Packed {
            header,
            end,
            places: vec![(page.len() as u64, page.len() as u64)],
        })
    }

    /// Everything from the first damaged block header on reads as zeros.
    fn read(&mut self, file: &File, bytes: &mut [u8], position: u64) -> io::Result<()> {
        let (end, size) = (position + bytes.len() as u64, file.metadata()?.len());
        let mut head = [0; BLOCK_HEADER];
        while let Some(&(padded, at)) = self.places.last().filter(|(padded, _)| *padded < end)
            && file.read_exact_at(&mut head, at).is_ok()
            && let Ok(header) = block::read_header(&head)
            && at + u64::from(header.used_len) <= size
        {
            self.places.push((
                padded + header.padded_len() as u64,
                at + u64::from(header.used_len),
            ));
        }
        bytes.fill(0);
        if position == 0 {
            segment::write(bytes, &self.header);
        }
        for pair in self.places.windows(2) {
            let ((padded, at), used) = (pair[0], pair[1].1 - pair[0].1);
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
