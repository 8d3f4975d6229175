//! The file of the index, with a checksum for each page.
//!
//! redb verifies its own checksums only by reading the whole file, which takes too long for every
//! start. So this module checks each page when it is read. A clean stop saves the checksums in
//! `index.sums`. They count only while the first page of the index is unchanged, and redb marks
//! that page before it writes any other. Without them, `index.rs` has redb check the whole file.
//!
//! `index.sums` holds [`MAGIC`], a CRC-32 for each page (0 if unknown), and a CRC-32 of all that.
//! The numbers are big-endian. A file with a hard link is copied before it is written.

use super::store::lock;
use millrace_node::atomic_file;
use millrace_node::datadir::hard_links::{is_linked, open_unshared};
use redb::{BackendError, StorageBackend};
use std::fs::{self, File};
use std::io;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};

/// The format of `index.sums` and its version.
const MAGIC: &[u8; 8] = b"mrsums01";
/// redb's page size.
const PAGE: usize = 4096;
const UNKNOWN: u32 = 0;

/// The open file. Clones share it.
#[derive(Clone, Debug)]
pub(super) struct Pages(Arc<Shared>);

#[derive(Debug)]
struct Shared {
    file: Mutex<(PathBuf, Arc<File>)>,
    sums: Mutex<Vec<u32>>,
    is_damaged: AtomicBool,
}

impl Pages {
    /// Opens or creates the file. Also returns whether a clean stop left checksums for it.
    pub(super) fn open(path: &Path) -> io::Result<(Pages, bool)> {
        let file = open(path)?;
        let first = first_sum(&file)?;
        let saved = fs::read(path.with_extension("sums")).ok();
        let sums = saved.as_deref().and_then(decode);
        let sums = sums.filter(|sums| first != UNKNOWN && sums.first() == Some(&first));
        let is_clean = sums.is_some();
        let shared = Shared {
            file: Mutex::new((path.to_owned(), Arc::new(file))),
            sums: Mutex::new(sums.unwrap_or_default()),
            is_damaged: AtomicBool::new(false),
        };
        Ok((Pages(Arc::new(shared)), is_clean))
    }

    /// Whether a page has failed its check.
    pub(super) fn is_damaged(&self) -> bool {
        self.0.is_damaged.load(Ordering::Acquire)
    }

    /// Durably renames the file.
    pub(super) fn rename(&self, to: &Path) -> io::Result<()> {
        let (path, _) = &mut *lock(&self.0.file);
        atomic_file::commit(path, to)?;
        to.clone_into(path);
        Ok(())
    }

    /// Saves the checksums. Call it once redb has closed the file.
    pub(super) fn save_sums(&self) -> io::Result<()> {
        let (path, file) = lock(&self.0.file).clone();
        let mut sums = lock(&self.0.sums);
        *slot(&mut sums, 0) = first_sum(&file)?;
        atomic_file::write(&path.with_extension("sums"), &encode(&sums))
    }

    fn file(&self) -> Arc<File> {
        lock(&self.0.file).1.clone()
    }

    /// Changes the file, which then has no other name.
    fn change(&self, change: impl FnOnce(&File) -> io::Result<()>) -> io::Result<()> {
        let (path, file) = &mut *lock(&self.0.file);
        if is_linked(file) {
            open_unshared(path)?;
            *file = Arc::new(open(path)?);
        }
        change(file)
    }
}

impl StorageBackend for Pages {
    fn len(&self) -> Result<u64, BackendError> {
        Ok(self.file().metadata()?.len())
    }

    fn read(&self, offset: u64, out: &mut [u8]) -> Result<(), BackendError> {
        self.file().read_exact_at(out, offset)?;
        let mut sums = lock(&self.0.sums);
        for (page, sum) in sums_of(offset, out).filter(|(_, sum)| *sum != UNKNOWN) {
            // A page without a checksum is being verified by redb.
            let known = std::mem::replace(slot(&mut sums, page), sum);
            if known != UNKNOWN && known != sum {
                *slot(&mut sums, page) = known;
                self.0.is_damaged.store(true, Ordering::Release);
                let text = format!("page {page} is damaged");
                return Err(io::Error::new(io::ErrorKind::InvalidData, text).into());
            }
        }
        Ok(())
    }

    fn set_len(&self, len: u64) -> Result<(), BackendError> {
        self.change(|file| file.set_len(len))?;
        lock(&self.0.sums).truncate(len as usize / PAGE);
        Ok(())
    }

    fn sync_data(&self) -> Result<(), BackendError> {
        Ok(self.file().sync_data()?)
    }

    fn write(&self, offset: u64, data: &[u8]) -> Result<(), BackendError> {
        self.change(|file| file.write_all_at(data, offset))?;
        let mut sums = lock(&self.0.sums);
        for (page, sum) in sums_of(offset, data) {
            *slot(&mut sums, page) = sum;
        }
        Ok(())
    }
}

fn open(path: &Path) -> io::Result<File> {
    let mut options = File::options();
    options.read(true).write(true).create(true).truncate(false);
    options.open(path)
}

fn slot(sums: &mut Vec<u32>, page: usize) -> &mut u32 {
    sums.resize(sums.len().max(page + 1), UNKNOWN);
    &mut sums[page]
}

fn sum_of(page: &[u8]) -> u32 {
    crc32fast::hash(page).max(1)
}

/// The pages that `bytes` touch at `offset`. A page that they cover in part has no checksum.
fn sums_of(offset: u64, bytes: &[u8]) -> impl Iterator<Item = (usize, u32)> {
    let offset = offset as usize;
    (offset / PAGE..(offset + bytes.len()).div_ceil(PAGE)).map(move |page| {
        let from = (page * PAGE).checked_sub(offset);
        let whole = from.and_then(|from| bytes.get(from..from + PAGE));
        (page, whole.map_or(UNKNOWN, sum_of))
    })
}

fn first_sum(file: &File) -> io::Result<u32> {
    let mut page = [0; PAGE];
    match file.read_exact_at(&mut page, 0) {
        Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => Ok(UNKNOWN),
        read => read.map(|()| sum_of(&page)),
    }
}

fn encode(sums: &[u32]) -> Vec<u8> {
    let mut bytes = MAGIC.to_vec();
    bytes.extend(sums.iter().flat_map(|sum| sum.to_be_bytes()));
    bytes.extend(crc32fast::hash(&bytes).to_be_bytes());
    bytes
}

fn decode(bytes: &[u8]) -> Option<Vec<u32>> {
    let (covered, crc) = bytes.split_last_chunk()?;
    let (sums, rest) = covered.strip_prefix(MAGIC)?.as_chunks();
    let is_sound = rest.is_empty() && crc32fast::hash(covered) == u32::from_be_bytes(*crc);
    is_sound.then(|| sums.iter().copied().map(u32::from_be_bytes).collect())
}

#[cfg(test)]
#[path = "pages_tests.rs"]
mod tests;
