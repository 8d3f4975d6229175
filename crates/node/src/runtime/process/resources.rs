//! Watches free disk space and open files, and warns before they run out.
//!
//! A separate thread measures usage every few seconds, because a file system may hang. A log
//! refuses appends if the disk is full or no descriptor is left for its next segment. `status.rs`
//! shows the numbers, and the folders that the node has made in `salvaged/`.

use crate::datadir::disk_check::memory_file_system;
use crate::datadir::kept::{self, Folder};
use crate::datadir::restored_from;
use crate::status::Resources;
use crate::status_json::RestoredFrom;
use millrace_wire::message::Message;
use rustix::process::{Resource, getrlimit};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Mutex, Once, PoisonError};
use std::time::{Duration, Instant};

/// Time between two measurements.
const EVERY: Duration = Duration::from_secs(5);
/// Older measurements are not shown: the measuring thread is probably stuck in the file system.
const STALE: Duration = Duration::from_secs(30);
/// Warn when free space drops below this percentage, and again below half of it. The warning rearms
/// at twice this percentage.
const DISK_LOW: u64 = 10;
const FILES_LOW: u64 = 20;

/// The latest measurement. It is process-wide.
static LAST: Mutex<Option<(Instant, Resources)>> = Mutex::new(None);
static KEPT: Mutex<Vec<Folder>> = Mutex::new(Vec::new());
static RESTORED_FROM: Mutex<Option<RestoredFrom>> = Mutex::new(None);

/// Starts the measuring thread. Later calls do nothing.
pub(crate) fn watch(directory: &Path) {
    static STARTED: Once = Once::new();
    STARTED.call_once(|| {
        let directory = directory.to_owned();
        let thread = std::thread::Builder::new().name("resources".to_owned());
        if let Err(error) = thread.spawn(move || measure_periodically(&directory)) {
            tracing::warn!(%error, "free disk space and open files cannot be watched");
        }
    });
}

/// What was measured last, if that is not long ago.
pub(crate) fn last() -> Option<Resources> {
    let last = *LAST.lock().unwrap_or_else(PoisonError::into_inner);
    last.filter(|(at, _)| at.elapsed() < STALE)
        .map(|(_, found)| found)
}

pub(crate) fn kept_folders() -> Vec<Folder> {
    KEPT.lock().unwrap_or_else(PoisonError::into_inner).clone()
}

pub(crate) fn restored_from() -> Option<RestoredFrom> {
    RESTORED_FROM
        .lock()
        .unwrap_or_else(PoisonError::into_inner)
        .clone()
}

fn measure_periodically(directory: &Path) {
    let (mut disk, mut files) = (Warning::new(DISK_LOW), Warning::new(FILES_LOW));
    let mut is_told = false;
    loop {
        let is_gone = is_gone(directory);
        if is_gone && !is_told {
            let (id, directory) = (Message::DataGone, directory.display());
            tracing::error!(id = id.name(), %directory, "{}; fix: {}", id.meaning(), id.fix());
        }
        is_told = is_gone;
        let found = if is_gone {
            Ok(Resources {
                data_gone: true,
                ..last().unwrap_or_default()
            })
        } else {
            measure(directory)
        };
        if let Ok(found) = found {
            *LAST.lock().unwrap_or_else(PoisonError::into_inner) = Some((Instant::now(), found));
            if disk.is_due(found.disk_free_bytes, found.disk_bytes) {
                warn_low_disk(directory, &found);
            }
            let free = found.open_files_limit.saturating_sub(found.open_files);
            if files.is_due(free, found.open_files_limit) {
                warn_low_descriptors(&found);
            }
        }
        let folders = kept::list(directory);
        *KEPT.lock().unwrap_or_else(PoisonError::into_inner) = folders;
        let origin = restored_from::read(directory);
        *RESTORED_FROM.lock().unwrap_or_else(PoisonError::into_inner) = origin;
        std::thread::sleep(EVERY);
    }
}

/// Whether `node.toml`, which every data directory has, is missing.
fn is_gone(directory: &Path) -> bool {
    let found = std::fs::metadata(directory.join("node.toml"));
    found.is_err_and(|error| error.kind() == io::ErrorKind::NotFound)
}

fn warn_low_disk(directory: &Path, found: &Resources) {
    let id = Message::DiskSpaceLow;
    let percent = found.disk_free_bytes * 100 / found.disk_bytes.max(1);
    tracing::warn!(
        id = id.name(),
        "{} MB ({percent} percent) are free on the disk of {}: when it is full, appends are \
         refused; fix: {}",
        found.disk_free_bytes / 1_000_000,
        directory.display(),
        id.fix()
    );
}

fn warn_low_descriptors(found: &Resources) {
    let id = Message::OpenFilesLow;
    tracing::warn!(
        id = id.name(),
        "{} of {} files are open: without a free one, no log can begin its next segment; fix: {}",
        found.open_files,
        found.open_files_limit,
        id.fix()
    );
}

fn measure(directory: &Path) -> io::Result<Resources> {
    let disk = rustix::fs::statvfs(directory)?;
    Ok(Resources {
        disk_free_bytes: disk.f_bavail.saturating_mul(disk.f_frsize),
        disk_bytes: disk.f_blocks.saturating_mul(disk.f_frsize),
        open_files: open_files()?,
        open_files_limit: getrlimit(Resource::Nofile).current.unwrap_or(u64::MAX),
        data_gone: false,
        in_memory: memory_file_system(directory)?,
    })
}

/// The number of open files in this process. Linux 6.2 and later report it as the size of the
/// descriptor directory. Older kernels report 0, so the entries are counted.
fn open_files() -> io::Result<u64> {
    let list = PathBuf::from("/proc/self/fd");
    match std::fs::metadata(&list)?.len() {
        0 => Ok(std::fs::read_dir(&list)?.count() as u64),
        number => Ok(number),
    }
}

/// Warns once below a threshold and once below half of it. Rearms at twice the threshold.
#[derive(Debug)]
struct Warning {
    percent: u64,
    /// The next warning comes below this.
    next: u64,
}

impl Warning {
    fn new(percent: u64) -> Warning {
        Warning {
            percent,
            next: percent,
        }
    }

    fn is_due(&mut self, free: u64, all: u64) -> bool {
        let left = (u128::from(free) * 100).checked_div(u128::from(all));
        let left = left.map_or(100, |left| left as u64);
        if left >= 2 * self.percent {
            self.next = self.percent;
        }
        let due = left < self.next;
        if due {
            self.next = if left < self.percent / 2 {
                0
            } else {
                self.percent / 2
            };
        }
        due
    }
}

#[cfg(test)]
#[path = "resources_tests.rs"]
mod tests;
