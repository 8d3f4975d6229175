//! Opens, allocates, renames and frees the files of a log.
//!
//! These functions block, so never call them on an executor. Use a blocking thread, or call them
//! before the first executor starts.
//!
//! Here "durable" means that both the file and its directory are fsynced. A rename fails if the new
//! name exists. The one exception is in `hard_links.rs`, which replaces a hard-linked file with a
//! copy. Read `runtime/logs/disk.rs` next.

use super::checkpoint_file::read_checkpoint;
use super::dense;
use super::filesystem::{check_same_mount, settled_bytes, write_in_place};
use super::hard_links::{is_linked, replace_by_copy};
use super::holes;
use super::spares::Spares;
use super::unreadable::is_unreadable;
use crate::config::ConfigError;
use millrace_engine::shard::{DiskError, FileEntry, FileName, Kept};
use millrace_wire::limits::{CHECKPOINT_COPY, DISK_ALIGNMENT};
use millrace_wire::packed::Dense;
use millrace_wire::segment;
use millrace_wire::types::{BlockNo, LogId, OriginId, ShardId};
use rustix::fs::{CWD, FallocateFlags, RenameFlags, renameat_with};
use std::fs::{self, File, OpenOptions};
use std::io::{self, Read};
use std::os::unix::fs::DirBuilderExt;
use std::os::unix::fs::{FileExt, MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::sync::atomic::Ordering;

/// One blocking operation in the directory of a log.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Job {
    Open(FileName),
    Provide {
        may_reuse: bool,
        is_sparse: bool,
        leaves_room: bool,
    },
    Allocate {
        name: FileName,
        len: u64,
        is_for_records: bool,
    },
    Name(BlockNo),
    /// Frees a file, which may be reused as it is if the flag is set.
    Free(FileName, bool),
    /// Reopens a file. A hard-linked file is first replaced with a copy.
    Separate(FileName),
    Create(segment::SegmentHeader),
    Keep {
        kept: Kept,
        is_forced: bool,
    },
    Unkeep(Kept),
    SyncDirectory,
}

/// Where a log's files lie and how they are written.
#[derive(Clone, Debug)]
pub(crate) struct LogDirectory {
    pub(crate) directory: PathBuf,
    pub(crate) dsync: bool,
}

impl Job {
    /// The name of the file that the job opens, if it opens one.
    pub(crate) fn opened(self) -> FileName {
        match self {
            Job::Open(name) | Job::Separate(name) => name,
            Job::Create(header) => FileName::Segment(header.base_block),
            _ => FileName::Next,
        }
    }

    /// The name of the job's file in the log's directory. Empty for the directory itself.
    fn file(self) -> String {
        match self {
            Job::Open(name)
            | Job::Free(name, _)
            | Job::Allocate { name, .. }
            | Job::Separate(name) => file_name(name),
            Job::Provide { .. } | Job::Name(_) => file_name(FileName::Next),
            Job::Create(header) => segment::file_name(header.base_block),
            Job::Keep { .. } | Job::Unkeep(_) | Job::SyncDirectory => String::new(),
        }
    }
}

impl LogDirectory {
    pub(crate) fn path(&self, name: FileName) -> PathBuf {
        self.directory.join(file_name(name))
    }

    /// Length of the file prefix in which writes need no sync flag.
    pub(crate) fn settled(&self, file: &File) -> u64 {
        if self.dsync {
            // The file's open flags already make every write durable.
            return u64::MAX;
        }
        settled_bytes(file)
    }

    /// Carries out a job. Returns the file that the job opened, if any, and the answer for the
    /// log.
    pub(crate) fn carry_out(
        &self,
        job: Job,
        spares: &Spares,
    ) -> Result<(Option<File>, usize), DiskError> {
        let mut answer = 0;
        let done = match job {
            Job::Open(name) => open_direct(&self.path(name), false, self.dsync).map(Some),
            Job::Provide {
                may_reuse,
                is_sparse,
                leaves_room,
            } => {
                let target = self.path(FileName::Next);
                let provided = if is_sparse {
                    spares.provide_sparse(&target, &[]).map(|()| 0)
                } else if leaves_room {
                    spares
                        .check_room(2 * spares.segment_bytes())
                        .and_then(|()| spares.provide(&target, may_reuse))
                } else {
                    spares.provide(&target, may_reuse)
                };
                provided.and_then(|kind| {
                    answer = kind;
                    // If it does not open, free the name for the next attempt.
                    open_direct(&target, false, self.dsync)
                        .inspect_err(|_| _ = fs::remove_file(&target))
                        .map(Some)
                })
            }
            Job::Allocate {
                name,
                len,
                is_for_records,
            } => (self.allocate(name, len, is_for_records, spares)).map(|bytes| {
                answer = bytes as usize;
                None
            }),
            Job::Free(name, is_reusable) => self
                .free(name, is_reusable, spares)
                .and_then(|()| dense::remove(&self.path(name)))
                .map(|()| None),
            Job::Name(base) => self.name(base).map(|()| None),
            Job::Separate(name) => self.separate(name, spares).map(Some),
            Job::Create(header) => self.create(&header, spares).map(Some),
            Job::Unkeep(kept) => {
                super::kept::remove(&self.directory, kept);
                Ok(None)
            }
            Job::Keep { kept, is_forced } => super::kept::link(&self.directory, kept, is_forced)
                .map(|had_room| {
                    answer = had_room.into();
                    None
                }),
            Job::SyncDirectory => sync_directory(&self.directory).map(|()| None),
        };
        let can_wait = matches!(
            job,
            Job::Provide { .. } | Job::Name(_) | Job::Separate(_) | Job::Allocate { .. }
        );
        if done.is_ok() && can_wait {
            spares.out_of_descriptors.store(false, Ordering::Relaxed);
        }
        done.map(|file| (file, answer))
            .map_err(|error| self.report(job, &error, can_wait, spares))
    }

    /// Logs why a job has failed, and returns that as the log knows it.
    fn report(&self, job: Job, error: &io::Error, can_wait: bool, spares: &Spares) -> DiskError {
        if can_wait && is_out_of_descriptors(error) {
            if !spares.out_of_descriptors.swap(true, Ordering::Relaxed) {
                tracing::error!(%error, "no descriptor is left for the next segment: the logs \
                    of this node refuse appends until one is free, but still serve reads; fix: \
                    raise the limit of open files (LimitNOFILE in the service, or prlimit for \
                    the running node)");
            }
            return DiskError::NoSpace;
        }
        let failed = disk_error(error);
        // A full disk is not logged here: the log that needs the space reports it, once.
        if let Some(denied) = denied(&self.directory.join(job.file()), error) {
            tracing::error!("{denied}; fix: {}", OWNER_FIX);
        } else if failed != DiskError::NoSpace {
            let directory = self.directory.display();
            tracing::error!(%error, ?job, %directory, "a file operation failed");
        }
        failed
    }

    /// Carries out `DiskOp::Create`.
    fn create(&self, header: &segment::SegmentHeader, spares: &Spares) -> io::Result<File> {
        let target = self.path(FileName::Segment(header.base_block));
        let mut page = AlignedBytes::zeroed(DISK_ALIGNMENT);
        segment::write(page.bytes_mut(), header);
        dense::remove(&target)?;
        spares.provide_sparse(&target, page.bytes())?;
        open_direct(&target, false, self.dsync)
    }

    /// Carries out `DiskOp::Allocate`.
    fn allocate(
        &self,
        name: FileName,
        len: u64,
        is_for_records: bool,
        spares: &Spares,
    ) -> io::Result<u64> {
        let found = fs::metadata(self.path(name))?;
        let (had, len) = (found.blocks() * 512, len.min(found.len()));
        if had < len {
            if is_for_records {
                spares.check_room(found.len() - had)?;
                spares.make_room(len - had)?;
            }
            match allocate(&open_direct(&self.path(name), false, false)?, len) {
                Err(error) if disk_error(&error) == DiskError::NoSpace => return Ok(had),
                allocated => allocated?,
            }
        }
        let has = had.max(len);
        Ok(if has < found.len() { has } else { u64::MAX })
    }

    /// Reclaims a file. A foreign file that is only named like a segment is renamed and kept.
    fn free(&self, name: FileName, is_reusable: bool, spares: &Spares) -> io::Result<()> {
        let path = self.path(name);
        // An operator may have removed the file. If the whole directory is gone, the sync fails.
        if !path.try_exists()? {
            return sync_directory(&self.directory);
        }
        if begins_as_segment(&path)? {
            return spares.reclaim(&path, is_reusable);
        }
        let aside = |number: u32| {
            let end = format!("foreign-{number}");
            path.with_extension(end)
        };
        let unused = (1..).map(aside).find(|aside| !aside.exists());
        let aside = unused.expect("numbers do not end");
        rename_new(&path, &aside)?;
        let (path, aside) = (path.display(), aside.display());
        tracing::warn!(%path, %aside, "named like a segment but is not one: set aside");
        sync_directory(&self.directory)
    }

    /// Opens a file, first replacing it with a copy if it is hard-linked. The node's writes then
    /// never reach the link.
    fn separate(&self, name: FileName, spares: &Spares) -> io::Result<File> {
        let path = self.path(name);
        if is_linked(&File::open(&path)?) {
            let takes_reserve = name == FileName::Checkpoint;
            replace_by_copy(&path, &spares.scratch(takes_reserve)?)?;
            let path = path.display();
            tracing::info!(%path, "this file has a hard link (salvaged/, or cp -al): the node now \
                writes to a copy, and the link keeps the old file");
        }
        // Always sync: the rename of an earlier copy may not be durable yet.
        sync_directory(&self.directory)?;
        open_direct(&path, false, true)
    }

    fn name(&self, base: BlockNo) -> io::Result<()> {
        // Open the directory first. Otherwise the rename could succeed and its sync then fail for
        // lack of a file descriptor.
        let directory = File::open(&self.directory)?;
        let (from, to) = (FileName::Next, FileName::Segment(base));
        // A crash may have left the dense part of an earlier segment of this name.
        dense::remove(&self.path(to))?;
        rename_new(&self.path(from), &self.path(to))?;
        directory.sync_all()
    }

    /// Durably creates the directory and a zeroed checkpoint if missing. Returns the log's files.
    pub(crate) fn prepare(&self) -> io::Result<Vec<FileEntry>> {
        create_directory(&self.directory)?;
        check_same_mount(&self.directory)?;
        prefer_in_place(&self.directory);
        let checkpoint = self.path(FileName::Checkpoint);
        let whole = 2 * CHECKPOINT_COPY as u64;
        let len = fs::metadata(&checkpoint).map_or(0, |metadata| metadata.len());
        if len < whole {
            if len > 0 && is_linked(&File::open(&checkpoint)?) {
                replace_by_copy(&checkpoint, &checkpoint.with_extension("copy"))?;
            }
            let file = open_direct(&checkpoint, true, false)?;
            allocate(&file, whole)?;
            // Keep the contents of a short file: recovery validates them.
            let from = len.next_multiple_of(CHECKPOINT_COPY as u64);
            let zeros = AlignedBytes::zeroed(2 * CHECKPOINT_COPY);
            file.write_all_at(&zeros.bytes()[from as usize..], from)?;
            file.sync_all()?;
            sync_directory(&self.directory)?;
        }
        self.remove_trimmed_dense_parts()?;
        self.list()
    }

    /// A crash in a trim can leave a dense part without its segment. Any other such part stays,
    /// because an operator may put its segment back.
    fn remove_trimmed_dense_parts(&self) -> io::Result<()> {
        for base in dense::bases(&self.directory)? {
            let path = self.path(FileName::Segment(base));
            if !path.try_exists()?
                && read_checkpoint(&self.directory)?.is_some_and(|it| base < it.log_start.block)
            {
                dense::remove(&path)?;
            }
        }
        Ok(())
    }

    /// Lists the files of a log that was open. A directory without its `checkpoint` is refused: a
    /// node that runs on must not take an empty directory or an old copy for its log.
    pub(crate) fn list_again(&self, checkpoint: &File) -> io::Result<Vec<FileEntry>> {
        let path = self.path(FileName::Checkpoint);
        let (open, found) = (checkpoint.metadata()?, fs::metadata(&path)?);
        if (open.dev(), open.ino()) != (found.dev(), found.ino()) {
            let path = path.display();
            let why = format!("{path} is another file now; fix: restart the node");
            return Err(io::Error::other(why));
        }
        self.list()
    }

    fn list(&self) -> io::Result<Vec<FileEntry>> {
        let mut found = Vec::new();
        for entry in fs::read_dir(&self.directory)? {
            let entry = entry?;
            let name = entry.file_name().to_string_lossy().into_owned();
            match parse_name(&name) {
                Some(name) => found.push(FileEntry {
                    name,
                    len: entry.metadata()?.len(),
                    // Without it, recovery only takes longer.
                    zeros_from: holes::zeros_from(&entry.path()).ok(),
                }),
                None if Dense::base_of(&name).is_some() => {}
                None => {
                    let path = entry.path();
                    tracing::warn!(path = %path.display(), "not a file of a log: left alone");
                }
            }
        }
        found.sort_by_key(|entry: &FileEntry| entry.name);
        Ok(found)
    }
}

/// Whether a file begins with the segment magic or zeros, as this program's files do.
fn begins_as_segment(path: &Path) -> io::Result<bool> {
    let mut bytes = Vec::new();
    let first = DISK_ALIGNMENT as u64;
    let read = File::open(path)?.take(first).read_to_end(&mut bytes);
    if let Err(error) = read {
        // Treat a file with an unreadable first sector as a damaged segment.
        let unreadable = error.raw_os_error().is_some_and(is_unreadable);
        return if unreadable { Ok(true) } else { Err(error) };
    }
    Ok(bytes.starts_with(b"MRSG") || bytes.iter().all(|byte| *byte == 0))
}

/// The name of a file in its log's directory.
pub(crate) fn file_name(name: FileName) -> String {
    match name {
        FileName::Checkpoint => "checkpoint".to_owned(),
        FileName::Next => "next.seg".to_owned(),
        FileName::Segment(base) => segment::file_name(base),
    }
}

pub(crate) fn parse_name(name: &str) -> Option<FileName> {
    match name {
        "checkpoint" => Some(FileName::Checkpoint),
        "next.seg" => Some(FileName::Next),
        _ => segment::base_of(name).map(FileName::Segment),
    }
}

/// The log that a directory of this name holds.
pub(crate) fn parse_log_directory(name: &str) -> Option<LogId> {
    let (origin, shard) = name.split_once('-')?;
    let log = LogId {
        origin: OriginId(origin.parse().ok()?),
        shard: ShardId(shard.parse().ok()?),
    };
    (log.to_string() == name).then_some(log)
}

/// What fixes a file that the node may not use.
pub(super) const OWNER_FIX: &str =
    "give the file to that user (chown), or let it read and write (chmod u+rw)";

/// For a permission error, a message that names the file and the user.
pub(super) fn denied(path: &Path, error: &io::Error) -> Option<String> {
    let is_denied = matches!(error.raw_os_error(), Some(libc::EACCES | libc::EPERM));
    let user = rustix::process::geteuid().as_raw();
    let path = path.display();
    is_denied.then(|| format!("user {user}, as which the node runs, may not use {path} ({error})"))
}

/// Why the node cannot start: a file or directory of its data cannot be used.
pub(crate) fn refused_file(path: &Path, error: &io::Error, rule: &str) -> ConfigError {
    if let Some(denied) = denied(path, error) {
        let rule = "the node's user must own these files";
        return ConfigError::new("node.data_dir", denied, rule, OWNER_FIX);
    }
    if error.raw_os_error() == Some(libc::EXDEV) {
        let value = format!("{}, which lies on another file system", path.display());
        let rule = "the node moves segment files between the directories of its data";
        let fix = "put all of node.data_dir on one file system, without symlinks or mounts in it";
        return ConfigError::new("node.data_dir", value, rule, fix);
    }
    let fix = match error.raw_os_error() {
        Some(libc::EINVAL | libc::EOPNOTSUPP) => "use a file system with O_DIRECT: ext4 or xfs",
        _ => "see the error and the kernel's log: correct the path or the disk",
    };
    let value = format!("{} ({error})", path.display());
    ConfigError::new("node.data_dir", value, rule, fix)
}

pub(crate) fn is_out_of_descriptors(error: &io::Error) -> bool {
    matches!(error.raw_os_error(), Some(libc::EMFILE | libc::ENFILE))
}

/// Converts an I/O error to the error that the log receives.
pub(crate) fn disk_error(error: &io::Error) -> DiskError {
    match error.raw_os_error() {
        Some(libc::ENOSPC | libc::EDQUOT) => DiskError::NoSpace,
        errno => DiskError::Errno(errno.unwrap_or(libc::EIO)),
    }
}

/// Opens a file for direct I/O; every write waits for the medium if `dsync`.
pub(crate) fn open_direct(path: &Path, create: bool, dsync: bool) -> io::Result<File> {
    let durable = if dsync { libc::O_DSYNC } else { 0 };
    OpenOptions::new()
        .read(true)
        .write(true)
        .create(create)
        .custom_flags(libc::O_DIRECT | durable)
        .open(path)
}

/// Tries to disable copy-on-write. Failure only means that the disk fills up earlier.
pub(super) fn prefer_in_place(directory: &Path) {
    if let Err(error) = write_in_place(directory) {
        let path = directory.display();
        tracing::warn!(%path, %error, "files here are copied on each write (btrfs): a write may \
            fail on a full disk even though its file is preallocated");
    }
}

/// Creates a directory if missing and syncs its parent.
pub fn create_directory(path: &Path) -> io::Result<()> {
    if !path.is_dir() {
        path.parent().map_or(Ok(()), fs::create_dir_all)?;
        // It will hold records, so it is closed to other users whatever the umask.
        fs::DirBuilder::new()
            .recursive(true)
            .mode(0o700)
            .create(path)?;
        if let Some(parent) = path
            .parent()
            .filter(|parent| !parent.as_os_str().is_empty())
        {
            sync_directory(parent)?;
        }
    }
    sync_directory(path)
}

/// The path itself if it exists, else its nearest existing ancestor. Startup creates the missing
/// directories there.
pub fn nearest_directory(path: &Path) -> &Path {
    let above = |path: &&Path| !path.as_os_str().is_empty();
    let missing = |path: &Path| fs::symlink_metadata(path).is_err_and(|error| gone(&error));
    let found = path.ancestors().filter(above).find(|path| !missing(path));
    // A relative path without an existing ancestor is created in the working directory.
    found.unwrap_or(Path::new("."))
}

fn gone(error: &io::Error) -> bool {
    error.kind() == io::ErrorKind::NotFound
}

/// Bytes available to non-root users on the file system that holds `path`.
pub(crate) fn available(path: &Path) -> io::Result<u64> {
    let found = rustix::fs::statvfs(path)?;
    Ok(found.f_bavail.saturating_mul(found.f_frsize))
}

/// Makes the names in a directory durable.
pub(crate) fn sync_directory(path: &Path) -> io::Result<()> {
    File::open(path)?.sync_all()
}

/// Renames a file to a name that does not exist.
pub(crate) fn rename_new(from: &Path, to: &Path) -> io::Result<()> {
    Ok(renameat_with(CWD, from, CWD, to, RenameFlags::NOREPLACE)?)
}

/// Gives a file its length and its space.
pub(crate) fn allocate(file: &File, bytes: u64) -> io::Result<()> {
    fallocate(file, FallocateFlags::empty(), bytes)
}

/// Like `allocate`, but the whole file then reads as zeros without being written.
pub(super) fn allocate_zero_range(file: &File, bytes: u64) -> io::Result<()> {
    match fallocate(file, FallocateFlags::ZERO_RANGE, bytes) {
        Err(error) if error.raw_os_error() == Some(libc::EOPNOTSUPP) => {
            file.set_len(0)?;
            fallocate(file, FallocateFlags::empty(), bytes)
        }
        done => done,
    }
}

fn fallocate(file: &File, mode: FallocateFlags, bytes: u64) -> io::Result<()> {
    let call = || rustix::fs::fallocate(file, mode, 0, bytes);
    Ok(rustix::io::retry_on_intr(call)?)
}

/// Memory at a 4096-aligned address, outside every pool: for zeros, copies and probes.
///
/// It is cut from a plain allocation. Glibc's aligned allocation asks for a page more than it later
/// frees, so it cannot use the same place again, and a thread's heap would grow with each file.
#[derive(Debug)]
pub(crate) struct AlignedBytes {
    memory: Vec<u8>,
    start: usize,
}

impl AlignedBytes {
    pub(crate) fn zeroed(len: usize) -> AlignedBytes {
        let mut memory = vec![0; len + DISK_ALIGNMENT];
        let address = memory.as_ptr().addr();
        let start = address.next_multiple_of(DISK_ALIGNMENT) - address;
        memory.truncate(start + len);
        AlignedBytes { memory, start }
    }

    pub(crate) fn bytes(&self) -> &[u8] {
        &self.memory[self.start..]
    }

    pub(crate) fn bytes_mut(&mut self) -> &mut [u8] {
        &mut self.memory[self.start..]
    }
}
