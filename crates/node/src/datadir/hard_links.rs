//! Protects hard links to the node's files, as `cp -al` and many backup tools create them.
//!
//! A write in place would change the backup too. So the node first replaces a linked file with a
//! copy, and the backup keeps the old file. This module copies the file and queues the changes that
//! wait for the copy. Its file operations block. `runtime/logs/disk.rs` checks for links before
//! a write, unless it has done so within `limits::LINK_CHECK_MS`.

use super::files::{AlignedBytes, allocate};
use super::unreadable::read_at;
use crate::atomic_file;
use millrace_wire::types::{BlockNo, Ticket};
use rustix::fs::{AtFlags, StatxFlags, statx};
use std::collections::VecDeque;
use std::fs::{File, OpenOptions};
use std::io;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::time::Instant;

/// Bytes copied at once.
const SLICE: usize = 1 << 20;

/// Whether a file has another name besides the node's.
pub fn is_linked(file: &File) -> bool {
    // Ask only for the link count. From Linux 6.13 on, reading a file's times makes the next write
    // store a new time, so every write would dirty the inode.
    let found = statx(file, c"", AtFlags::EMPTY_PATH, StatxFlags::NLINK);
    found.is_ok_and(|found| found.stx_nlink > 1)
}

/// Durably replaces a file with a copy made at `scratch`.
pub(super) fn replace_by_copy(path: &Path, scratch: &Path) -> io::Result<()> {
    atomic_file::replace(path, scratch, |file| copy(path, file))
}

/// Opens a file of a stopped node or a backup for writing. A hard-linked file is first replaced
/// with a copy, so that the other link keeps the old data.
pub fn open_unshared(path: &Path) -> io::Result<File> {
    if is_linked(&File::open(path)?) {
        replace_by_copy(path, &path.with_extension("copy"))?;
    }
    OpenOptions::new().write(true).open(path)
}

fn copy(path: &Path, copy: &File) -> io::Result<()> {
    let from = File::open(path)?;
    let found = from.metadata()?;
    copy.set_permissions(found.permissions())?;
    if found.len() > 0 {
        allocate(copy, found.len())?;
    }
    let mut bytes = vec![0; SLICE];
    let mut position = 0;
    while position < found.len() {
        let len = (found.len() - position).min(SLICE as u64) as usize;
        read_at(&from, &mut bytes[..len], position)?;
        // Skip all-zero slices: the newly allocated file already reads as zeros.
        if bytes[..len].iter().any(|byte| *byte != 0) {
            copy.write_all_at(&bytes[..len], position)?;
        }
        position += len as u64;
    }
    Ok(())
}

/// A write with its own copy of the bytes: a blocking thread carries it out.
#[derive(Debug)]
pub(crate) struct OwnedWrite {
    pub(crate) position: u64,
    pub(crate) bytes: AlignedBytes,
    pub(crate) began: Instant,
}

impl OwnedWrite {
    pub(crate) fn new(bytes: &[u8], position: u64) -> OwnedWrite {
        let mut own = AlignedBytes::zeroed(bytes.len());
        own.bytes_mut().copy_from_slice(bytes);
        OwnedWrite {
            position,
            bytes: own,
            began: Instant::now(),
        }
    }
}

/// A change that waits until its file has no hard link.
#[derive(Debug)]
pub(crate) enum Change {
    Write(OwnedWrite),
    Name(BlockNo),
    Free { is_reusable: bool },
}

/// The changes to one file, carried out one after the other while it may have a hard link.
#[derive(Debug, Default)]
pub(crate) struct ChangeQueue {
    pub(crate) waiting: VecDeque<(Ticket, Change)>,
    /// Whether a blocking thread is carrying out a change.
    pub(crate) is_busy: bool,
    /// The copy failed, so the open file may no longer be the file at the path.
    pub(crate) may_be_stale: bool,
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Two files that are written within one tick of the kernel's clock get the same time. A file
    /// whose times were read gets a later one at its next write.
    #[test]
    fn asking_for_links_does_not_make_a_write_change_the_files_times() {
        let keeps_its_time = |_| {
            let [file, witness] = [(); 2].map(|()| tempfile::tempfile().unwrap());
            file.write_all_at(b"first", 0).unwrap();
            witness.write_all_at(b"first", 0).unwrap();
            assert!(!is_linked(&file));
            file.write_all_at(b"again", 0).unwrap();
            let time = |file: &File| file.metadata().unwrap().modified().unwrap();
            time(&file) == time(&witness)
        };
        // A tick may fall into any attempt.
        assert!((0..100).map(keeps_its_time).filter(|kept| *kept).count() > 20);
    }
}
