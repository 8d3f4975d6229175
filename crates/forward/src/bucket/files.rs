//! Creates, reads, writes and resizes ring files.
//!
//! No file stays open, and a file with a hard link is copied before it is written. The caller holds
//! the task's lock. Read `rings.rs` for how the files are used.

use crate::rules::ring::{self, Damaged, HEADER, Reference, Ring, SLOT, Totals};
use millrace_node::atomic_file;
use millrace_node::datadir::hard_links::open_unshared;
use std::fmt;
use std::fs::{self, File};
use std::io::{self, Write};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

/// Zeros are written in pieces of this size.
const PIECE: usize = 64 << 10;

/// Why a ring could not be used.
#[derive(Debug)]
pub(super) enum RingError {
    /// A disk error, or too many open files.
    Io(PathBuf, io::Error),
    /// Recreate the ring and requeue its references.
    Damaged(Damaged),
}

pub(super) type Result<T> = std::result::Result<T, RingError>;

impl fmt::Display for RingError {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            RingError::Io(path, error) => write!(formatter, "{}: {error}", path.display()),
            RingError::Damaged(what) => what.fmt(formatter),
        }
    }
}

impl std::error::Error for RingError {}

impl From<Damaged> for RingError {
    fn from(what: Damaged) -> RingError {
        RingError::Damaged(what)
    }
}

fn at(path: &Path) -> impl Fn(io::Error) -> RingError {
    move |error| match error.kind() {
        io::ErrorKind::NotFound => Damaged::new("the file is missing").into(),
        io::ErrorKind::UnexpectedEof => Damaged::new("the file is cut off").into(),
        _ => RingError::Io(path.to_owned(), error),
    }
}

/// Creates an empty ring file, replacing any existing one. The file gets its full size, so later
/// syncs change no metadata.
pub(super) fn create(path: &Path, capacity: u32) -> Result<()> {
    let folder = path.parent().expect("a ring file is in a folder");
    fs::create_dir_all(folder).map_err(at(folder))?;
    let write = || {
        // The old file may have a hard link. If it stays, the next line fails.
        let _ = fs::remove_file(path);
        let mut file = File::create_new(path)?;
        let bytes = ring::file_bytes(capacity);
        let zeros = vec![0; PIECE];
        for from in (0..bytes).step_by(PIECE) {
            let piece = (bytes - from).min(PIECE as u64) as usize;
            file.write_all(&zeros[..piece])?;
        }
        file.sync_all()?;
        File::open(folder)?.sync_all()
    };
    write().map_err(at(path))
}

/// Moves the file of an empty ring to another entry, which saves writing megabytes of zeros. The
/// move needs no sync: if a power loss undoes it, the missing ring's records are queued again.
pub(super) fn reuse(old: &Path, path: &Path, capacity: u32) -> Result<()> {
    let bytes = ring::file_bytes(capacity);
    if size(old).is_ok_and(|found| found == bytes) {
        // A rebuild takes the slot before the write position for the entry's newest reference.
        let header = Ring::open(capacity, bytes, Totals::default())?.header();
        write_all(old, &[(bytes - SLOT as u64, vec![0; SLOT]), header])?;
        let folder = path.parent().expect("a ring file is in a folder");
        fs::create_dir_all(folder).map_err(at(folder))?;
        fs::rename(old, path).map_err(at(path))?;
    } else {
        create(path, capacity)?;
    }
    remove(old)
}

/// Writes bytes at offsets of a ring file.
pub(super) fn write_all(path: &Path, writes: &[(u64, Vec<u8>)]) -> Result<()> {
    let write = || {
        let file = open_unshared(path)?;
        let mut writes = writes.iter();
        writes.try_for_each(|(offset, bytes)| file.write_all_at(bytes, *offset))
    };
    write().map_err(at(path))
}

/// Reads slots of a ring file, for `rules/ring.rs`; opens the file at the first read.
pub(super) fn reader(path: &Path) -> impl FnMut(u64, &mut [u8]) -> Result<()> {
    let mut open = None;
    move |offset, bytes| {
        let file = match &mut open {
            Some(file) => file,
            None => open.insert(File::open(path).map_err(at(path))?),
        };
        file.read_exact_at(bytes, offset).map_err(at(path))
    }
}

/// Deletes a ring file, and its entry's folders if they are then empty.
pub(super) fn remove(path: &Path) -> Result<()> {
    match fs::remove_file(path) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(at(path)(error)),
        _ => {}
    }
    for folder in path.ancestors().skip(1) {
        // Other rings may be there. The bucket's own folder has the index.
        if fs::remove_dir(folder).is_err() {
            break;
        }
    }
    Ok(())
}

fn size(path: &Path) -> Result<u64> {
    fs::metadata(path)
        .map(|found| found.len())
        .map_err(at(path))
}

/// The positions of a ring file by its own header, and the reference written last.
pub(super) fn read_header(path: &Path) -> Result<(Totals, Option<Reference>)> {
    let bytes = size(path)?;
    let mut header = [0; HEADER];
    let mut read = reader(path);
    if bytes < HEADER as u64 {
        ring::capacity_of(bytes)?;
    }
    read(0, &mut header)?;
    let ring = Ring::from_header(bytes, &header)?;
    Ok((ring.totals(), ring.newest(read)?))
}

/// The checksum of the slots between the positions that `totals` give.
pub(super) fn checksum(path: &Path, totals: Totals) -> Result<u64> {
    let bytes = size(path)?;
    let ring = Ring::open(ring::capacity_of(bytes)?, bytes, totals)?;
    ring.read_checksum(totals.read..totals.written, reader(path))
}

/// Resizes a ring file to `capacity`. Returns the totals to open it with. References that do not
/// fit into a smaller ring count as read.
pub(super) fn fit(path: &Path, capacity: u32, totals: Totals) -> Result<Totals> {
    let bytes = size(path)?;
    let kept = Totals {
        read: totals
            .read
            .max(totals.written.saturating_sub(capacity.into())),
        ..totals
    };
    if bytes == ring::file_bytes(capacity) {
        return Ok(kept);
    }
    let old = Ring::open(ring::capacity_of(bytes)?, bytes, totals)?;
    let pending = old.peek(usize::MAX, reader(path))?;
    let pending = pending
        .iter()
        .filter(|pending| pending.sequence >= kept.read);
    let references: Vec<Reference> = pending.map(|pending| pending.reference).collect();
    // References keep their sequence numbers, so a crash before the index commits is harmless.
    let start = Totals {
        written: kept.read,
        read: kept.read,
    };
    let mut new = Ring::open(capacity, ring::file_bytes(capacity), start)?;
    let beside = path.with_extension("new");
    create(&beside, capacity)?;
    let appended = new.append(&references, reader(&beside))?;
    write_all(&beside, &appended.writes)?;
    let synced = File::open(&beside).and_then(|file| file.sync_all());
    let replaced = synced.and_then(|()| atomic_file::commit(&beside, path));
    replaced.map_err(at(path))?;
    Ok(kept)
}
