//! The folders of `salvaged/` in which a running node keeps records that leave one of its logs.
//!
//! A folder holds hard links to the log's segments, so making it takes no time and no space. The
//! node never writes or reuses a linked file (`hard_links.rs`). The folder's name says which
//! records it is for, so a repeat after a crash finds the same folder. The node removes it only if
//! the same process gets those very records back.

use super::files::{create_directory, disk_error, parse_log_directory, sync_directory};
use millrace_engine::shard::{DiskError, Kept};
use millrace_wire::limits::SALVAGE_RESERVE_PERCENT;
use millrace_wire::packed::Dense;
use millrace_wire::segment;
use millrace_wire::types::LogId;
use std::fs;
use std::io;
use std::ops::Range;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::{Mutex, PoisonError};

/// A folder `LOG-kept-FROM-END-EPOCH`.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Folder {
    /// Its absolute path.
    pub path: PathBuf,
    /// The log that the records have left.
    pub log: LogId,
    /// Their offsets in that log.
    pub offsets: Range<u64>,
    /// The disk space that it holds.
    pub bytes: u64,
}

/// The log of any folder of `salvaged/`, and the offsets if the node itself has made the folder.
pub(crate) fn parse_name(folder: &Path) -> Option<(LogId, Option<Range<u64>>)> {
    let name = folder.file_name()?.to_str()?;
    let (log, rest) = name.split_at(name.match_indices('-').nth(1)?.0);
    let offsets = match Vec::from_iter(rest.split('-'))[..] {
        ["", "kept", from, end, _] => Some(from.parse().ok()?..end.parse().ok()?),
        _ => None,
    };
    Some((parse_log_directory(log)?, offsets))
}

/// The folders that the node has made in this data directory.
pub(crate) fn list(data: &Path) -> Vec<Folder> {
    let folder = |path: PathBuf| {
        let (log, offsets) = parse_name(&path)?;
        Some(Folder {
            log,
            offsets: offsets?,
            bytes: bytes_of(&path),
            path: std::path::absolute(path).ok()?,
        })
    };
    let mut found = Vec::from_iter(entries(&data.join("salvaged")).filter_map(folder));
    found.sort_by_key(|it| (it.log, it.offsets.start));
    found
}

fn folder_of(
    directory: &Path,
    Kept {
        from, end, epoch, ..
    }: Kept,
) -> PathBuf {
    let log = directory.file_name().unwrap_or_default().display();
    let name = format!("{log}-kept-{from}-{end}-{epoch}");
    directory.with_file_name("salvaged").join(name)
}

/// Carries out `DiskOp::Unkeep`. If the folder stays, the status goes on naming it.
pub(super) fn remove(directory: &Path, kept: Kept) {
    let _ = fs::remove_dir_all(folder_of(directory, kept));
}

/// Carries out `DiskOp::Keep` for the log in `directory`. Returns whether there was room.
pub(super) fn link(directory: &Path, kept: Kept, is_forced: bool) -> io::Result<bool> {
    // All logs of a node may find their gap at once, and each must count the others' links.
    static TURN: Mutex<()> = Mutex::new(());
    let _turn = TURN.lock().unwrap_or_else(PoisonError::into_inner);
    let salvaged = directory.with_file_name("salvaged");
    let folder = folder_of(directory, kept);
    let mut missing = Vec::new();
    for entry in fs::read_dir(directory)? {
        let name = entry?.file_name();
        let base_of = |name| segment::base_of(name).or(Dense::base_of(name));
        let is_kept = name.to_str().and_then(base_of) >= Some(kept.segment);
        if is_kept && !folder.join(&name).try_exists()? {
            missing.push(name);
        }
    }
    let new_bytes: u64 = missing.iter().map(|it| bytes_of(&directory.join(it))).sum();
    let disk = rustix::fs::statvfs(directory)?;
    let spare_blocks = disk
        .f_bavail
        .saturating_sub(disk.f_blocks / 100 * SALVAGE_RESERVE_PERCENT);
    if !is_forced && spare_blocks.saturating_mul(disk.f_frsize) < bytes_of(&salvaged) + new_bytes {
        return Ok(false);
    }
    let link_all = || {
        create_directory(&folder)?;
        for name in &missing {
            fs::hard_link(directory.join(name), folder.join(name))?;
        }
        // An interrupted attempt may have made the folders without syncing their parents.
        [folder.clone(), salvaged.clone(), salvaged.join("..")]
            .iter()
            .try_for_each(|it| sync_directory(it))
    };
    match link_all() {
        Err(error) if disk_error(&error) == DiskError::NoSpace => Ok(false),
        linked => linked.map(|()| true),
    }
}

/// An operator may remove any of them meanwhile, so errors count as absence.
fn entries(folder: &Path) -> impl Iterator<Item = PathBuf> + use<> {
    fs::read_dir(folder)
        .into_iter()
        .flatten()
        .flatten()
        .map(|it| it.path())
}

/// The disk space of a file, or of all files below a folder.
fn bytes_of(path: &Path) -> u64 {
    match fs::symlink_metadata(path) {
        Ok(found) if found.is_dir() => entries(path).map(|it| bytes_of(&it)).sum(),
        found => found.map_or(0, |it| it.blocks() * 512),
    }
}
