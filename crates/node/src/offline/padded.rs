//! Reads the segment file of a stopped node or a backup in its padded form, even if it is packed.
//! The blocks of its dense part are there too, and those in the journal of a killed node.

use crate::atomic_file;
use crate::datadir::dense;
use crate::datadir::files::allocate;
use crate::datadir::packed::Pages;
use crate::datadir::unreadable::read_at;
use millrace_wire::journal::Patch;
use millrace_wire::limits::DISK_ALIGNMENT;
use millrace_wire::packed::{self, Dense, Table};
use millrace_wire::segment::{self, SegmentHeader};
use std::fs::File;
use std::io;
use std::os::unix::fs::{MetadataExt, fchown};
use std::path::Path;

/// Bytes that are read at once for a walk from block to block.
const PIECE: u64 = 1 << 20;

pub(super) struct Padded {
    file: File,
    table: Option<Table>,
    dense: Option<(File, Dense)>,
    patch: Patch,
    len: u64,
    /// The bytes that `view` has read last, and their position.
    window: Vec<u8>,
    start: u64,
}

impl Padded {
    pub(super) fn open(path: &Path, patch: &Patch) -> io::Result<Padded> {
        let file = File::open(path)?;
        let is_named = path
            .file_name()
            .and_then(|name| segment::base_of(name.to_str()?))
            .is_some();
        // An unreadable file fails again when its blocks are needed.
        let table = if is_named {
            Table::open(&Pages::of(&file)).unwrap_or_default()
        } else {
            None
        };
        let len = table.as_ref().map_or(file.metadata()?.len(), Table::end);
        Ok(Padded {
            file,
            dense: if table.is_none() {
                dense::find(path)?
            } else {
                None
            },
            table,
            patch: patch.clone(),
            len,
            window: Vec::new(),
            start: 0,
        })
    }

    /// The file's own bytes, even if it is packed.
    pub(super) fn raw(path: &Path, patch: &Patch) -> io::Result<Padded> {
        let whole = Padded::open(path, patch)?;
        Ok(Padded {
            len: whole.file.metadata()?.len(),
            table: None,
            ..whole
        })
    }

    pub(super) fn is_packed(&self) -> bool {
        self.table.is_some()
    }

    pub(super) fn len(&self) -> u64 {
        self.len
    }

    /// Fills `bytes`. Unreadable pages read as 0xFF.
    pub(super) fn read(&self, position: u64, bytes: &mut [u8]) -> io::Result<()> {
        if let Some(table) = &self.table {
            return table.read(&Pages::of(&self.file), position, bytes);
        }
        read_at(&self.file, bytes, position)?;
        self.patch.apply(position, bytes);
        match &self.dense {
            Some((file, dense)) => dense.apply(&Pages::of(file), position, bytes),
            None => Ok(()),
        }
    }

    /// As `read`, but reads ahead.
    pub(super) fn view(&mut self, position: u64, len: usize) -> io::Result<&[u8]> {
        if position < self.start || (position - self.start) as usize + len > self.window.len() {
            // A failed read is retried by pages, so it must begin at a page.
            let start = position - position % DISK_ALIGNMENT as u64;
            let needed = (position - start) as usize + len;
            let mut bytes = vec![0; needed.max(PIECE.min(self.len.saturating_sub(start)) as usize)];
            self.read(start, &mut bytes)?;
            (self.start, self.window) = (start, bytes);
        }
        Ok(&self.window[(position - self.start) as usize..][..len])
    }
}

/// Durably gives a segment its padding back, if it is packed.
pub(super) fn unpack(path: &Path, header: &SegmentHeader) -> io::Result<()> {
    let from = File::open(path)?;
    let Some(table) = Table::open(&Pages::of(&from))? else {
        return Ok(());
    };
    atomic_file::replace(path, &path.with_extension("copy"), |to| {
        inherit_owner(&from, to)?;
        allocate(to, table.end())?;
        packed::unpack(&Pages::of(&from), &table, header, &mut Pages::of(to))
    })
}

/// Durably packs a sealed segment. A damaged one stays as it is.
pub(super) fn pack(path: &Path, header: &SegmentHeader, next: &SegmentHeader) -> io::Result<()> {
    let (from, mut is_damaged) = (File::open(path)?, false);
    let replaced = atomic_file::replace(path, &path.with_extension("copy"), |to| {
        is_damaged = packed::pack(&Pages::of(&from), header, next, &mut Pages::of(to))?.is_none();
        if is_damaged {
            Err(io::ErrorKind::InvalidData.into())
        } else {
            Ok(())
        }
    });
    if is_damaged { Ok(()) } else { replaced }
}

/// The node must still be able to write a file that root has replaced.
fn inherit_owner(old: &File, new: &File) -> io::Result<()> {
    let found = old.metadata()?;
    if rustix::process::geteuid().is_root() {
        fchown(new, Some(found.uid()), Some(found.gid()))?;
    }
    new.set_permissions(found.permissions())
}
