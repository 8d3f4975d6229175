//! Asks the file system how it treats the node's files.
//!
//! It checks whether writes overwrite data in place, whether they also change metadata, and whether
//! a file can be renamed between two directories. btrfs overwrites in place only in files marked
//! no-copy-on-write. Read `files.rs` next.

use super::disk_check::memory_file_system;
use super::files::nearest_directory;
use crate::config::ConfigError;
use rustix::fs::{
    AtFlags, CWD, IFlags, StatxFlags, fstatfs, ioctl_getflags, ioctl_setflags, statx,
};
use std::fs::File;
use std::io;
use std::os::fd::AsRawFd;
use std::path::Path;

/// `FS_IOC_FIEMAP`, `FIEMAP_EXTENT_*`: the kernel's `linux/fiemap.h`.
const FIEMAP: libc::c_ulong = 0xC020_660B;
/// Extent flags under which a write also changes metadata: unknown, delayed, encoded, encrypted,
/// not aligned, inline, tail, unwritten, shared.
const UNSETTLED: u32 = 0x2 | 0x4 | 0x8 | 0x80 | 0x100 | 0x200 | 0x400 | 0x800 | 0x2000;
const LAST: u32 = 0x1;
const EXTENTS: usize = 32;

#[repr(C)]
#[derive(Clone, Copy, Default)]
struct Extent {
    logical: u64,
    physical: u64,
    length: u64,
    reserved_wide: [u64; 2],
    flags: u32,
    reserved: [u32; 3],
}

#[repr(C)]
#[derive(Default)]
struct Extents {
    start: u64,
    length: u64,
    flags: u32,
    mapped: u32,
    count: u32,
    reserved: u32,
    list: [Extent; EXTENTS],
}

/// Refuses a data directory in memory, unless `node.allow_tmpfs` is set. It need not exist yet.
pub fn lasting_directory(directory: &Path, allow_tmpfs: bool) -> Result<(), ConfigError> {
    // Other checks report a directory that cannot be examined.
    match memory_file_system(nearest_directory(directory)) {
        Ok(Some(name)) if !allow_tmpfs => Err(ConfigError::new(
            "node.data_dir",
            format!("{} (on {name})", directory.display()),
            "must lie on a disk: in memory, a restart of this machine loses all records",
            "use a directory on ext4 or xfs; for a test, pass --set node.allow_tmpfs=true",
        )),
        _ => Ok(()),
    }
}

fn kind(file: &File) -> io::Result<i64> {
    Ok(fstatfs(file)?.f_type)
}

/// Length of the file prefix in which a write changes only file data. Such a write leaves no
/// metadata pending in the file system's in-memory journal. This is known only for ext4: xfs and
/// btrfs may relocate a write after a reflink copy.
pub(super) fn settled_bytes(file: &File) -> u64 {
    if kind(file).ok() != Some(libc::EXT4_SUPER_MAGIC) {
        return 0;
    }
    let mut settled = 0;
    loop {
        let mut extents = Extents {
            start: settled,
            length: u64::MAX - settled,
            count: EXTENTS as u32,
            ..Extents::default()
        };
        // SAFETY: the struct is laid out as the call expects, with room for `count` extents.
        let result = unsafe { libc::ioctl(file.as_raw_fd(), FIEMAP, &mut extents) };
        let found = &extents.list[..extents.mapped as usize];
        if result != 0 || found.is_empty() {
            return settled;
        }
        for extent in found {
            if extent.logical > settled || extent.flags & UNSETTLED != 0 {
                return settled;
            }
            settled = extent.logical + extent.length;
            if extent.flags & LAST != 0 {
                return settled;
            }
        }
    }
}

/// Disables copy-on-write for new files in a directory. Otherwise any write to a preallocated
/// segment could hit a full disk. Blocks have their own checksums.
pub(super) fn write_in_place(directory: &Path) -> io::Result<()> {
    let directory = File::open(directory)?;
    if kind(&directory)? != libc::BTRFS_SUPER_MAGIC {
        return Ok(());
    }
    let flags = ioctl_getflags(&directory)? | IFlags::NOCOW;
    Ok(ioctl_setflags(&directory, flags)?)
}

/// Refuses a directory that a symlink or mount puts on another disk than its siblings. Files could
/// not be renamed into it.
pub(crate) fn check_same_mount(directory: &Path) -> io::Result<()> {
    // Use the lexical parent: the parent of a symlink's target does not hold the siblings.
    let above = directory
        .parent()
        .filter(|above| !above.as_os_str().is_empty());
    if mount_of(directory)? == mount_of(above.unwrap_or(Path::new(".")))? {
        return Ok(());
    }
    Err(io::Error::from_raw_os_error(libc::EXDEV))
}

/// Device and mount of a directory. A rename cannot cross either.
fn mount_of(path: &Path) -> io::Result<(u32, u32, u64)> {
    let wanted = StatxFlags::BASIC_STATS | StatxFlags::MNT_ID;
    let found = statx(CWD, path, AtFlags::empty(), wanted)?;
    Ok((found.stx_dev_major, found.stx_dev_minor, found.stx_mnt_id))
}

#[cfg(test)]
#[path = "filesystem_tests.rs"]
mod tests;
