//! Replaces a file so that a crash leaves either its old or its new contents.
//!
//! [`replace`] writes a temporary file, syncs it, renames it and syncs the directory. It never
//! writes to an existing file, so a hard link keeps the old contents. The caller must lock out
//! other writers of the same file. Everything here blocks.

use std::fs::{self, File};
use std::io::{self, Write};
use std::path::Path;

/// Durably replaces or creates the file at `path`. `fill` writes the new file, which is called
/// `temporary` until it is complete. Both paths must be on one file system.
///
/// The new file has the default mode and owner, unless `fill` sets them. An error leaves the old
/// file unchanged and no temporary file, unless only the sync of the directory failed.
pub fn replace(
    path: &Path,
    temporary: &Path,
    fill: impl FnOnce(&mut File) -> io::Result<()>,
) -> io::Result<()> {
    stage(temporary, fill)?;
    commit(temporary, path).inspect_err(|_| discard(temporary))
}

/// [`replace`] for contents in memory. The temporary file is `path` with `.new` appended.
pub fn write(path: &Path, bytes: &[u8]) -> io::Result<()> {
    let temporary = path.with_added_extension("new");
    replace(path, &temporary, |file| file.write_all(bytes))
}

/// The first half of [`replace`]: creates, fills and syncs the temporary file.
pub(crate) fn stage(
    temporary: &Path,
    fill: impl FnOnce(&mut File) -> io::Result<()>,
) -> io::Result<()> {
    // A crash may have left this file, and it may have become a link since. Never write through it.
    discard(temporary);
    let mut file = File::create_new(temporary)?;
    let written = fill(&mut file).and_then(|()| file.sync_all());
    written.inspect_err(|_| discard(temporary))
}

/// The second half of [`replace`]: durably renames a file that is already synced.
pub fn commit(temporary: &Path, path: &Path) -> io::Result<()> {
    // Open the directory first. Otherwise the rename could succeed and its sync then fail for lack
    // of a file descriptor.
    let directory = File::open(directory_of(path))?;
    fs::rename(temporary, path)?;
    directory.sync_all()
}

fn directory_of(path: &Path) -> &Path {
    let parent = path.parent().filter(|parent| !parent.is_empty());
    parent.unwrap_or(Path::new("."))
}

/// Ignores errors: the file is usually missing, or an earlier error matters more.
fn discard(temporary: &Path) {
    let _ = fs::remove_file(temporary);
}

#[cfg(test)]
#[path = "atomic_file_tests.rs"]
mod tests;
