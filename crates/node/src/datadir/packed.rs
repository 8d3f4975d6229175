//! The file operations of packing: it copies a segment into `spare/`, and swaps the two files.
//!
//! `wire/src/packed.rs` has the format and the copying, and `wal/packing.rs` decides when. A start
//! deletes every copy that has not been swapped in. These functions block.

use super::dense::{self, DensePart};
use super::files::{AlignedBytes, LogDirectory, allocate, open_direct};
use super::hard_links::is_linked;
use super::pace::BURST;
use super::spares::Spares;
use super::unreadable::read_at;
use millrace_engine::shard::FileName;
use millrace_wire::limits::{BACKGROUND_SLICE, DISK_ALIGNMENT, JOURNAL_SLICE};
use millrace_wire::packed::{self, Source, Table, Target};
use millrace_wire::segment::SegmentHeader;

use rustix::fs::{CWD, RenameFlags, renameat_with};
use rustix::io::Errno;
use std::fs::{self, File};
use std::io;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

/// A segment file, which may be open for direct I/O.
pub(crate) struct Pages<'a> {
    file: &'a File,
}

impl Pages<'_> {
    pub(crate) fn of(file: &File) -> Pages<'_> {
        Pages { file }
    }
}

impl Source for Pages<'_> {
    fn size(&self) -> io::Result<u64> {
        Ok(self.file.metadata()?.len())
    }

    fn read(&self, position: u64, bytes: &mut [u8]) -> io::Result<()> {
        let (whole, rest) = bytes.split_at_mut(bytes.len() / DISK_ALIGNMENT * DISK_ALIGNMENT);
        read_at(self.file, whole, position)?;
        if !rest.is_empty() {
            // A direct read must ask for the whole last page, and comes back short.
            let mut last = AlignedBytes::zeroed(DISK_ALIGNMENT);
            match self
                .file
                .read_at(last.bytes_mut(), position + whole.len() as u64)
            {
                Ok(len) if len >= rest.len() => rest.copy_from_slice(&last.bytes()[..rest.len()]),
                _ => rest.fill(0xFF),
            }
        }
        Ok(())
    }
}

impl Target for Pages<'_> {
    fn write(&mut self, position: u64, bytes: &[u8]) -> io::Result<()> {
        let mut aligned = AlignedBytes::zeroed(bytes.len().min(JOURNAL_SLICE));
        let positions = (position..).step_by(JOURNAL_SLICE);
        for (position, slice) in positions.zip(bytes.chunks(JOURNAL_SLICE)) {
            let aligned = &mut aligned.bytes_mut()[..slice.len()];
            aligned.copy_from_slice(slice);
            self.file.write_all_at(aligned, position)?;
        }
        Ok(())
    }

    fn sync(&mut self) -> io::Result<()> {
        self.file.sync_data()
    }
}

/// A file that a running node packs, or its copy. Requests are small and keep to the node's pace.
/// Writes cost no credit, because the reads between them space them out.
struct Paced<'a> {
    pages: Pages<'a>,
    spares: &'a Spares,
    /// So many bytes that are read cost one byte of credit.
    bytes_per_credit: usize,
}

impl Paced<'_> {
    fn slice(&self) -> usize {
        if self.spares.pace.is_urgent() {
            BURST as usize
        } else {
            BACKGROUND_SLICE
        }
    }
}

impl Source for Paced<'_> {
    fn size(&self) -> io::Result<u64> {
        self.pages.size()
    }

    fn read(&self, mut position: u64, bytes: &mut [u8]) -> io::Result<()> {
        for slice in bytes.chunks_mut(self.slice()) {
            let cost = slice.len() / self.bytes_per_credit;
            self.spares.pace.wait_for_work(cost);
            self.pages.read(position, slice)?;
            position += slice.len() as u64;
        }
        Ok(())
    }
}

impl Target for Paced<'_> {
    fn write(&mut self, mut position: u64, bytes: &[u8]) -> io::Result<()> {
        self.spares.make_room(bytes.len() as u64)?;
        for slice in bytes.chunks(self.slice()) {
            self.pages.write(position, slice)?;
            position += slice.len() as u64;
        }
        Ok(())
    }

    fn sync(&mut self) -> io::Result<()> {
        self.pages.sync()
    }
}

/// A name in `spare/`. Dropping it deletes the file that has the name then.
#[derive(Debug)]
struct Scratch(PathBuf);

impl Drop for Scratch {
    fn drop(&mut self) {
        let _ = fs::remove_file(&self.0);
    }
}

/// A durable, packed copy that waits for its swap. Dropping it deletes it.
#[derive(Debug)]
pub(crate) struct PackedCopy {
    name: Scratch,
    file: File,
    table: Table,
}

impl PackedCopy {
    /// Carries out `DiskOp::Pack`. Returns none if a block is damaged.
    pub(crate) fn of(
        from: &File,
        part: Option<&DensePart>,
        header: &SegmentHeader,
        next: &SegmentHeader,
        spares: &Spares,
    ) -> io::Result<Option<PackedCopy>> {
        let name = Scratch(spares.scratch(true)?);
        let paced = |file, bytes_per_credit| Paced {
            pages: Pages::of(file),
            spares,
            bytes_per_credit,
        };
        let state = part.map(DensePart::state);
        let dense = state
            .as_ref()
            .map(|it| it.dense.clone())
            .unwrap_or_default();
        let own = state.as_ref().and_then(|it| it.file.as_deref());
        let (own, padded) = (paced(own.unwrap_or(from), 1), paced(from, 1));
        if let Some((part, state)) = part.zip(state.as_ref())
            && dense.is_whole(&own, header, next)?
            && let Some(table) = part.seal(state, header, &name.0)?
        {
            let file = open_direct(&name.0, false, false)?;
            return Ok(Some(PackedCopy { name, file, table }));
        }
        let file = open_direct(&name.0, true, false)?;
        // A copy may be nearly as long as its segment, and reading it back must fit the same share.
        let table = packed::pack(
            &dense.over(&own, &padded),
            header,
            next,
            &mut paced(&file, 4),
        )?;
        Ok(table.map(|table| PackedCopy { name, file, table }))
    }

    pub(crate) fn file_bytes(&self) -> u64 {
        self.table.file_bytes()
    }

    /// Carries out `DiskOp::Swap` for the file `old` at `path`.
    pub(crate) fn swap(
        self,
        path: &Path,
        old: &File,
        is_reusable: bool,
        spares: &Spares,
    ) -> io::Result<(File, Table)> {
        if exchange(&self.name.0, path)? && !is_linked(old) {
            let is_reusable = is_reusable && packed::retire(&mut Pages::of(old)).is_ok();
            // If that fails, the old file is deleted with its name.
            let _ = spares.reclaim(&self.name.0, is_reusable);
        }
        dense::remove(path).map_err(io::Error::other)?;
        Ok((self.file, self.table))
    }
}

/// Carries out `DiskOp::Unpack`, and returns the new file.
pub(crate) fn unpack(
    log_dir: &LogDirectory,
    from: &File,
    table: &Table,
    header: &SegmentHeader,
    spares: &Spares,
) -> io::Result<File> {
    let len = table.end().max(spares.segment_bytes());
    spares.make_room(len)?;
    let name = Scratch(spares.scratch(true)?);
    let file = open_direct(&name.0, true, log_dir.dsync)?;
    allocate(&file, len)?;
    packed::unpack(&Pages::of(from), table, header, &mut Pages::of(&file))?;
    exchange(&name.0, &log_dir.path(FileName::Segment(header.base_block)))?;
    Ok(file)
}

/// Durably puts the file `copy` at `path`. Returns whether the old file has the copy's name now,
/// which not every file system can do. After a lack of space or descriptors, nothing has changed.
fn exchange(copy: &Path, path: &Path) -> io::Result<bool> {
    let directory = |path: &Path| File::open(path.parent().expect("a file lies in a directory"));
    let directories = [directory(path)?, directory(copy)?];
    let is_exchanged = match renameat_with(CWD, copy, CWD, path, RenameFlags::EXCHANGE) {
        // If an operator has removed the old file, the copy brings it back.
        Err(Errno::INVAL | Errno::NOENT) => fs::rename(copy, path).map(|()| false)?,
        exchanged => exchanged.map(|()| true)?,
    };
    // Without its errno, no error can pass for a mere lack of space.
    directories
        .iter()
        .try_for_each(File::sync_all)
        .map_err(io::Error::other)?;
    Ok(is_exchanged)
}
