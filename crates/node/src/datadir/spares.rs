//! Keeps zeroed segment files ready in `data/spare/`, for the busy logs.
//!
//! Overwriting written space changes no metadata, so a small write is up to four times faster than
//! in space that is only allocated. One thread zeroes new files and *dirty* files (freed segments).
//! `pace.rs` says when. If no spare is ready, a log gets a *cold* file, which is only allocated; a
//! counter shows this. Best of all is a *used* file: that of a trimmed or packed segment, which
//! needs no zeroing (`wal/write/segments.rs`). It is named like a dirty one, and becomes one at the
//! next start.
//!
//! New files leave [`limits::SPACE_RESERVE`] bytes free; below that the disk counts as full.
//! Everything here blocks. Read `files.rs` next.

use super::files::{self, sync_directory};
use super::filesystem::check_same_mount;
use super::freeing::Freeing;
use super::hard_links::is_linked;
use super::pace::{BURST, Pace};
use millrace_engine::wal::op::{COLD, REUSED};
use millrace_wire::limits;
use rustix::io::Errno;
use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io;
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Condvar, Mutex, MutexGuard};
use std::time::{Duration, Instant};

/// Digits of a spare's number in its name.
const NUMBER_DIGITS: usize = 20;
const SLICE: usize = BURST as usize;
const PAUSE_AFTER_ERROR: Duration = Duration::from_secs(5);

/// The spares of one node.
#[derive(Debug)]
pub(crate) struct Spares {
    directory: PathBuf,
    segment_bytes: u64,
    /// Most spares to keep ready.
    most: usize,
    /// As many as `limits::SPARE_BYTES` allows.
    affordable: usize,
    state: Mutex<State>,
    wanted: Condvar,
    pub(crate) pace: Pace,
    pub(crate) freeing: Freeing,
    /// Segments provided from files that were zeroed ahead.
    pub(crate) provided_ready: AtomicU64,
    /// Segments provided from used files.
    pub(crate) provided_reused: AtomicU64,
    /// Segments provided in merely allocated space.
    pub(crate) provided_cold: AtomicU64,
    /// Whether the last attempt to prepare a spare failed: the disk is nearly full.
    pub(crate) short: AtomicBool,
    /// Whether the last file could not be opened for lack of descriptors.
    pub(super) out_of_descriptors: AtomicBool,
}

#[derive(Debug, Default)]
struct State {
    ready: Vec<PathBuf>,
    dirty: Vec<PathBuf>,
    used: Vec<PathBuf>,
    next_number: u64,
    /// The directories of the logs that have asked for a whole file.
    loaded: BTreeSet<PathBuf>,
    /// The directories of the logs whose last request was refused for the sake of other streams.
    withheld: BTreeSet<PathBuf>,
}

impl Spares {
    /// Opens the pool of spares in `directory`, sized for `logs` logs. Creates a missing directory.
    pub(crate) fn open(directory: &Path, segment_bytes: u64, logs: usize) -> io::Result<Spares> {
        files::create_directory(directory)?;
        check_same_mount(directory)?;
        files::prefer_in_place(directory);
        let mut state = State::default();
        for entry in fs::read_dir(directory)? {
            let path = entry?.path();
            let stem = path.file_stem().and_then(|stem| stem.to_str());
            let stem = stem.filter(|stem| stem.len() == NUMBER_DIGITS);
            let number = stem.and_then(|stem| stem.parse::<u64>().ok());
            let end = path.extension().and_then(|end| end.to_str());
            let end = end.filter(|end| ["cold", "dirty", "ready"].contains(end));
            let (Some(number), Some(end)) = (number, end) else {
                tracing::warn!(path = %path.display(), "not a spare segment: left alone");
                continue;
            };
            state.next_number = state.next_number.max(number + 1);
            // Remove temporary (`.cold`) files of an earlier run, and spares of the wrong size.
            let len = fs::metadata(&path)?.len();
            if end == "cold" || len != segment_bytes {
                let path_text = path.display();
                tracing::info!(path = %path_text, len, segment_bytes, "removed an unusable spare");
                fs::remove_file(&path)?;
            } else if end == "ready" {
                state.ready.push(path);
            } else if end == "dirty" {
                state.dirty.push(path);
            }
        }

        let affordable = (limits::SPARE_BYTES / segment_bytes).max(1) as usize;
        Ok(Spares {
            directory: directory.to_owned(),
            segment_bytes,
            most: affordable.min(logs * limits::SPARES_PER_LOG),
            affordable,
            state: Mutex::new(state),
            wanted: Condvar::new(),
            pace: Pace::new(Instant::now()),
            freeing: Freeing::new(),
            provided_ready: AtomicU64::new(0),
            provided_reused: AtomicU64::new(0),
            provided_cold: AtomicU64::new(0),
            short: AtomicBool::new(false),
            out_of_descriptors: AtomicBool::new(false),
        })
    }

    fn state(&self) -> MutexGuard<'_, State> {
        // A panic anywhere aborts the process, so the lock is never poisoned.
        self.state.lock().expect("the lock is not poisoned")
    }

    /// Files ready for use.
    pub(crate) fn ready(&self) -> usize {
        self.state().ready.len()
    }

    pub(crate) fn segment_bytes(&self) -> u64 {
        self.segment_bytes
    }

    /// Number of spares to keep ready.
    fn target(&self, state: &State) -> usize {
        self.most.min(state.loaded.len() * limits::SPARES_PER_LOG)
    }

    /// Number of used files to keep. Evenly filled logs roll together, and then each needs one.
    fn most_used(&self, state: &State) -> usize {
        self.most.max(self.affordable.min(state.loaded.len()))
    }

    /// The zeroing thread: never returns.
    pub(crate) fn keep_full(&self) -> ! {
        lower_io_priority();
        loop {
            {
                let mut state = self.state();
                while state.ready.len() >= self.target(&state) {
                    state = self.wanted.wait(state).expect("the lock is not poisoned");
                }
            }
            match self.zero_one(&mut || self.pace.wait_for_zeros()) {
                Ok(()) => {
                    if self.short.swap(false, Ordering::Relaxed) {
                        tracing::info!("spare segments can be prepared again");
                    }
                }
                Err(error) => {
                    if !self.short.swap(true, Ordering::Relaxed) {
                        let text = "no spare segment can be prepared; appends go on until the \
                            logs need the next file";
                        tracing::warn!(%error, "{text}");
                    }
                    std::thread::sleep(PAUSE_AFTER_ERROR);
                }
            }
        }
    }

    /// Zeroes a dirty file, or a new file if none is dirty. `turn` blocks until the next write is
    /// allowed and returns its size in bytes.
    fn zero_one(&self, turn: &mut dyn FnMut() -> usize) -> io::Result<()> {
        let path = self.dirty_or_new("dirty")?;
        let zeroed = self.zero(&path, turn);
        if !matches!(zeroed, Ok(true)) {
            let _ = fs::remove_file(&path);
            return zeroed.map(|_| ());
        }
        let ready = path.with_extension("ready");
        files::rename_new(&path, &ready)?;
        sync_directory(&self.directory)?;
        self.state().ready.push(ready);
        Ok(())
    }

    /// A dirty file, or else the path of a new one. A used file is given up only for lack of space,
    /// or if it has taken the room of a zeroed one.
    fn dirty_or_new(&self, end: &str) -> io::Result<PathBuf> {
        if let Some(dirty) = self.take(|state| &mut state.dirty)? {
            return Ok(dirty);
        }
        let has_surplus = {
            let state = self.state();
            state.used.len() > self.most_used(&state)
        };
        if has_surplus && let Some(used) = self.take(|state| &mut state.used)? {
            return Ok(used);
        }
        match self.check_space() {
            Ok(()) => Ok(self.new_path(end)),
            Err(error) => self.take(|state| &mut state.used)?.ok_or(error),
        }
    }

    /// Zeroes a file. Stops and returns false as soon as the file has a hard link.
    fn zero(&self, path: &Path, turn: &mut dyn FnMut() -> usize) -> io::Result<bool> {
        let file = files::open_direct(path, true, false)?;
        files::allocate(&file, self.segment_bytes)?;
        let zeros = files::AlignedBytes::zeroed(SLICE);
        let mut position = 0;
        while position < self.segment_bytes {
            if is_linked(&file) {
                return Ok(false);
            }
            let len = (self.segment_bytes - position).min(turn() as u64);
            file.write_all_at(&zeros.bytes()[..len as usize], position)?;
            position += len;
        }
        file.sync_all().map(|()| true)
    }

    /// A temporary path for a copy that will replace a file. Fails if space is short,
    /// unless `takes_reserve` leaves that check to the caller. Startup removes leftover copies.
    pub(super) fn scratch(&self, takes_reserve: bool) -> io::Result<PathBuf> {
        if !takes_reserve {
            self.check_space()?;
        }
        Ok(self.new_path("cold"))
    }

    /// Deletes spares until `bytes` more fit beside the reserve.
    pub(super) fn make_room(&self, bytes: u64) -> io::Result<()> {
        while files::available(&self.directory)? < bytes + limits::SPACE_RESERVE {
            let spare = {
                let State {
                    dirty, ready, used, ..
                } = &mut *self.state();
                dirty.pop().or_else(|| ready.pop()).or_else(|| used.pop())
            };
            // An operator may have deleted it already.
            let _ = fs::remove_file(spare.ok_or(Errno::NOSPC)?);
            // Some file systems count the space as free only after a commit.
            sync_directory(&self.directory)?;
        }
        Ok(())
    }

    /// The bytes that logs can still get: free space and spares.
    fn room_bytes(&self) -> io::Result<u64> {
        let free = files::available(&self.directory)?.saturating_sub(limits::SPACE_RESERVE);
        let state = self.state();
        let spares = state.dirty.len() + state.ready.len() + state.used.len();
        Ok(free + spares as u64 * self.segment_bytes)
    }

    /// Whether spares and free space are enough for so many bytes.
    pub(super) fn check_room(&self, bytes: u64) -> io::Result<()> {
        if self.room_bytes()? < bytes {
            return Err(Errno::NOSPC.into());
        }
        Ok(())
    }

    /// Whether the log in `directory` gets no space although there is room for a file, because
    /// less is left than its floor. `floor_bytes` takes the room.
    pub(crate) fn withholds(&self, directory: &Path, floor_bytes: impl Fn(u64) -> u64) -> bool {
        let is_low = |room| (self.segment_bytes..floor_bytes(room)).contains(&room);
        let withholds = self.room_bytes().is_ok_and(is_low);
        if withholds {
            self.state().withheld.insert(directory.to_owned());
        } else {
            self.state().withheld.remove(directory);
        }
        withholds
    }

    /// The last answer of [`Spares::withholds`] for this log.
    pub(crate) fn has_withheld(&self, directory: &Path) -> bool {
        self.state().withheld.contains(directory)
    }

    /// Whether a new file may be made.
    fn check_space(&self) -> io::Result<()> {
        let needed = self.segment_bytes + limits::SPACE_RESERVE;
        if files::available(&self.directory)? < needed {
            return Err(io::Error::from_raw_os_error(libc::ENOSPC));
        }
        Ok(())
    }

    fn new_path(&self, end: &str) -> PathBuf {
        let mut state = self.state();
        let number = state.next_number;
        state.next_number += 1;
        self.directory.join(format!("{number:020}.{end}"))
    }

    /// Takes a file from a list. A hard-linked file is deleted and skipped, because reusing it
    /// would overwrite the data of the other link.
    fn take(&self, list: fn(&mut State) -> &mut Vec<PathBuf>) -> io::Result<Option<PathBuf>> {
        loop {
            let Some(path) = list(&mut self.state()).pop() else {
                return Ok(None);
            };
            match fs::metadata(&path) {
                Ok(found) if found.nlink() == 1 => return Ok(Some(path)),
                // The file was deleted externally to free space.
                Err(error) if error.kind() == io::ErrorKind::NotFound => {}
                _ => fs::remove_file(&path)?,
            }
        }
    }

    /// Puts a file at `target`, which must not exist, and syncs the directory. Returns the answer
    /// to `DiskOp::Provide`.
    pub(crate) fn provide(&self, target: &Path, may_reuse: bool) -> io::Result<usize> {
        // Open the directories first. Otherwise the rename could succeed and its sync then fail for
        // lack of a file descriptor.
        let directory = target.parent().expect("a segment lies in a directory");
        let directories = [File::open(directory)?, File::open(&self.directory)?];
        let is_reused = may_reuse && !self.state().used.is_empty();
        let (list, counter): (fn(&mut State) -> &mut Vec<PathBuf>, _) = if is_reused {
            (|state| &mut state.used, &self.provided_reused)
        } else {
            (|state| &mut state.ready, &self.provided_ready)
        };
        let found = self.take(list)?;
        let kind = match found {
            None => COLD,
            Some(_) if is_reused => REUSED,
            Some(_) => 0,
        };
        match found {
            Some(path) => {
                if let Err(error) = files::rename_new(&path, target) {
                    list(&mut self.state()).push(path);
                    return Err(error);
                }
                counter.fetch_add(1, Ordering::Relaxed);
            }
            None => {
                self.provide_cold(target)?;
                self.provided_cold.fetch_add(1, Ordering::Relaxed);
            }
        }
        let synced = directories.iter().try_for_each(File::sync_all);
        if synced.is_err() {
            // Provisioning failed. Free the name for the next attempt.
            let _ = fs::remove_file(target);
        }
        self.state().loaded.insert(directory.to_owned());
        self.wanted.notify_one();
        synced.map(|()| kind)
    }

    /// As `provide`, for a file that takes no space until it is written. It needs no room beside
    /// the reserve, so a stream can be deleted on a full disk.
    pub(crate) fn provide_sparse(&self, target: &Path, start: &[u8]) -> io::Result<()> {
        let directory = File::open(target.parent().expect("a segment lies in a directory"))?;
        // If another program has taken the reserve, spares give way to this file's first blocks.
        let _ = self.make_room(0);
        let path = self.new_path("cold");
        let made = (|| {
            let file = files::open_direct(&path, true, false)?;
            file.set_len(self.segment_bytes)?;
            file.write_all_at(start, 0)?;
            file.sync_all()?;
            files::rename_new(&path, target)?;
            directory
                .sync_all()
                .inspect_err(|_| _ = fs::remove_file(target))
        })();
        made.inspect_err(|_| _ = fs::remove_file(&path))
    }

    /// The fallback when no spare is ready. Marks a dirty file's extents as unwritten, or else
    /// creates a file.
    fn provide_cold(&self, target: &Path) -> io::Result<()> {
        let path = self.dirty_or_new("cold")?;
        let made = (|| {
            let file = files::open_direct(&path, true, false)?;
            files::allocate_zero_range(&file, self.segment_bytes)?;
            file.sync_all()?;
            files::rename_new(&path, target)
        })();
        if made.is_err() {
            let _ = fs::remove_file(&path);
        }
        made
    }

    /// Durably removes a file from a log's directory. It becomes a spare or is deleted.
    pub(super) fn reclaim(&self, path: &Path, needs_no_zeros: bool) -> io::Result<()> {
        let enough = {
            let state = self.state();
            let others = state.dirty.len() + state.ready.len();
            if needs_no_zeros {
                // Trims come in bursts, so used files may take the room of missing zeroed ones,
                // except for the file that is being zeroed.
                state.used.len() >= self.most_used(&state) + self.most.saturating_sub(others + 1)
            } else if path.ends_with("next.seg") {
                // A start frees these files before any log has asked for one.
                others >= 2 * self.most
            } else {
                others >= 2 * self.target(&state).max(1)
            }
        };
        let found = fs::metadata(path)?;
        // A sparse file would bring no space with it.
        let is_allocated = found.blocks() * 512 >= found.len();
        let is_reusable = found.len() == self.segment_bytes && found.nlink() == 1 && is_allocated;
        if enough || !is_reusable {
            fs::remove_file(path)?;
        } else {
            let target = self.new_path("dirty");
            match files::rename_new(path, &target) {
                // The disk has no room even for a directory entry, so free the file's space.
                Err(error) if error.raw_os_error() == Some(libc::ENOSPC) => {
                    fs::remove_file(path)?;
                }
                renamed => {
                    renamed?;
                    sync_directory(&self.directory)?;
                    if needs_no_zeros {
                        self.state().used.push(target);
                    } else {
                        self.state().dirty.push(target);
                    }
                }
            }
        }
        sync_directory(path.parent().expect("a segment lies in a directory"))
    }
}

/// Gives this thread idle I/O priority, if the disk's scheduler supports it (mq-deadline, bfq).
fn lower_io_priority() {
    const WHO_PROCESS: libc::c_int = 1;
    const CLASS_IDLE: libc::c_int = 3 << 13;
    // SAFETY: takes integers; 0 is the calling thread.
    let result = unsafe { libc::syscall(libc::SYS_ioprio_set, WHO_PROCESS, 0, CLASS_IDLE) };
    if result != 0 {
        let error = io::Error::last_os_error();
        tracing::debug!(%error, "spares are zeroed with the priority of logs");
    }
}

#[cfg(test)]
#[path = "spares_tests.rs"]
mod tests;
