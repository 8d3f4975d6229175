//! Runs the WAL's code on the files of a stopped node or a backup. It never changes them.
//!
//! [`walk`] finds where the sound (valid) blocks end, with the checks of `wal/offline.rs`.
//! [`dry_run`] runs a whole recovery and discards its writes, to learn whether a node would accept
//! the log. All reads use buffered, blocking I/O. Read `salvage.rs` and `backup.rs` next.

use super::padded::Padded;
use crate::datadir::files::{disk_error, parse_name};
use crate::datadir::journal::{LogPatches, unreplayed};
use millrace_engine::buffers::Buffers;
use millrace_engine::journal::Switch;
use millrace_engine::wal::offline::{Offline, Shell};
use millrace_engine::wal::op::{
    CHECKPOINT_FILE, DiskError, DiskOp, DiskResult, FileEntry, FileName,
};
use millrace_engine::wal::{Config, Log, Output, Recovered, RecoveryError};
use millrace_wire::batch::Kind;
use millrace_wire::block::{self, BlockHeader};
use millrace_wire::checkpoint::LogStart;
use millrace_wire::cursors::Change;
use millrace_wire::journal::Patch;
use millrace_wire::limits::SEGMENT_HEADER;
use millrace_wire::segment::{self, SegmentHeader, file_name};
use millrace_wire::types::{BlockNo, BufferId, FileId, LogId, Time, padded};
use std::collections::BTreeMap;
use std::fs;
use std::io;
use std::ops::Range;
use std::path::{Path, PathBuf};

/// The first damaged position in a log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Damage {
    /// The file; it may be missing.
    pub file: PathBuf,
    /// Position in it, bytes.
    pub position: u64,
    /// The block that should stand there.
    pub block: BlockNo,
    /// What is wrong.
    pub rule: String,
}

/// A file of the log that may hold blocks.
#[derive(Debug)]
pub(super) struct Segment {
    pub(super) path: PathBuf,
    /// Its length with padding.
    pub(super) len: u64,
    pub(super) is_packed: bool,
    /// What the journal has for it.
    pub(super) patch: Patch,
    /// The first block according to the file name.
    pub(super) named: BlockNo,
    /// Where it starts according to its header; none if the header is damaged.
    pub(super) start: Option<LogStart>,
}

/// Where a walk ended.
pub(super) struct Stop {
    /// The position and previous CRC that the next block must have.
    pub(super) end: LogStart,
    /// The index of the segment that contains this place, or the number of segments if none does.
    pub(super) at: usize,
    pub(super) position: u64,
    /// Where the last segment begins of which the walk has taken a block.
    pub(super) last_start: Option<LogStart>,
    rule: &'static str,
}

impl Stop {
    /// Describes this place as damage.
    pub(super) fn damage(&self, directory: &Path, segments: &[Segment]) -> Damage {
        let file = segments.get(self.at).map(|one| one.path.clone());
        Damage {
            file: file.unwrap_or_else(|| directory.join(file_name(self.end.block))),
            position: self.position,
            block: self.end.block,
            rule: self.rule.to_owned(),
        }
    }
}

/// How a walk treats a damaged segment header.
#[derive(Clone, Copy, PartialEq)]
pub(super) enum Headers {
    /// It stops there: a backup must be whole.
    Required,
    /// It goes on: recovery rebuilds the header.
    Optional,
}

fn entries(directory: &Path) -> io::Result<Vec<FileEntry>> {
    let mut found = Vec::new();
    for entry in fs::read_dir(directory)? {
        let entry = entry?;
        if let Some(name) = parse_name(&entry.file_name().to_string_lossy()) {
            let len = fs::metadata(entry.path())?.len();
            found.push(FileEntry::new(name, len));
        }
    }
    Ok(found)
}

fn path_of(directory: &Path, name: FileName) -> PathBuf {
    directory.join(crate::datadir::files::file_name(name))
}

fn patch_of(patches: &LogPatches, name: FileName) -> Patch {
    match name {
        FileName::Segment(base) => patches.get(&base).cloned().unwrap_or_default(),
        _ => Patch::default(),
    }
}

/// The segments of a log, ascending. `next.seg` counts if its header is sound.
pub(super) fn segments(directory: &Path, log: LogId) -> io::Result<Vec<Segment>> {
    let (mut found, (_, patches)) = (Vec::new(), unreplayed(directory)?.unwrap_or_default());
    for FileEntry { name, .. } in entries(directory)? {
        let (path, mut bytes) = (path_of(directory, name), [0; SEGMENT_HEADER]);
        let patch = patch_of(&patches, name);
        let file = Padded::open(&path, &patch)?;
        let read = file.read(0, &mut bytes);
        let header = read.ok().and_then(|()| segment::read(&bytes));
        let header = header.filter(|header| header.log == log);
        let start = header.map(|header| LogStart {
            block: header.base_block,
            offset: header.base_offset,
            prev_epoch: header.prev_epoch,
            prev_crc: header.prev_crc,
        });
        let named = match (name, start) {
            (FileName::Segment(base), _) => base,
            (FileName::Next, Some(start)) => start.block,
            _ => continue,
        };
        found.push(Segment {
            path,
            len: file.len(),
            is_packed: file.is_packed(),
            patch,
            named,
            start,
        });
    }
    found.sort_by_key(|one| one.named);
    Ok(found)
}

/// Walks the sound blocks from `start` on, and stops early before a block that `take` refuses.
pub(super) fn walk(
    segments: &[Segment],
    start: LogStart,
    log: LogId,
    headers: Headers,
    mut take: impl FnMut(&BlockHeader) -> bool,
) -> io::Result<Stop> {
    let mut stop = Stop {
        end: start,
        at: segments.partition_point(|one| one.named < start.block),
        position: 0,
        last_start: None,
        rule: "the segment file that begins with this block is missing",
    };
    for (at, one) in segments.iter().enumerate().skip(stop.at) {
        if one.named != stop.end.block {
            break;
        }
        (stop.at, stop.position) = (at, 0);
        let continues = |own: LogStart| own.block == one.named && own.prev_crc == stop.end.prev_crc;
        if !one.start.map_or(headers == Headers::Optional, continues) {
            stop.rule = if one.is_packed {
                "the packed segment is cut short, or its header or its table is damaged"
            } else {
                "the segment's header is damaged or belongs to another file"
            };
            break;
        }
        stop.position = SEGMENT_HEADER as u64;
        stop.rule = "the block is damaged or missing";
        let mut file = open(one, log)?;
        while let Some(header) = file.block(stop.position, &stop.end).map_err(io_error)? {
            if !take(&header) {
                return Ok(stop);
            }
            if header.block == one.named {
                stop.last_start = Some(stop.end);
            }
            stop.position += header.padded_len() as u64;
            stop.end = after(&header);
        }
    }
    Ok(stop)
}

/// The position and previous CRC that the block after `header` must have.
pub(super) fn after(header: &BlockHeader) -> LogStart {
    LogStart {
        block: header.block.next(),
        offset: header.end_offset,
        prev_epoch: header.epoch,
        prev_crc: header.header_crc,
    }
}

/// The header of a segment that begins at `start`.
pub(super) fn header_at(log: LogId, start: &LogStart) -> SegmentHeader {
    SegmentHeader {
        log,
        base_block: start.block,
        base_offset: start.offset,
        prev_epoch: start.prev_epoch,
        prev_crc: start.prev_crc,
    }
}

/// Visits the sound blocks beyond the block at which a walk stopped.
pub(super) fn search(
    segments: &[Segment],
    stop: &Stop,
    log: LogId,
    mut visit: impl FnMut(&BlockHeader),
) -> io::Result<()> {
    let mut position = stop.position;
    for one in &segments[stop.at..] {
        let found = open(one, log)?.search(position, stop.end.block.next());
        found.map_err(io_error)?.iter().for_each(&mut visit);
        position = SEGMENT_HEADER as u64;
    }
    Ok(())
}

/// Runs recovery on a log without changing its files, and returns the outcome.
pub(super) fn dry_run(
    directory: &Path,
    mut config: Config,
) -> io::Result<Result<Recovered, RecoveryError>> {
    let (mut shell, (number, patches)) = (ReadOnly::default(), unreplayed(directory)?.unzip());
    config.journal = number.map(Switch::new);
    let patches = patches.unwrap_or_default();
    let open = |shell: &mut ReadOnly, file, name| {
        shell.open(file, &path_of(directory, name), &patch_of(&patches, name))
    };
    open(&mut shell, CHECKPOINT_FILE, FileName::Checkpoint)?;
    let mut log = Log::new(config, &entries(directory)?, Time(0));
    loop {
        let op = log.poll_op(&mut shell);
        while let Some(output) = log.poll_output() {
            match output {
                Output::Recovered(recovered) => return Ok(Ok(recovered)),
                Output::Refused(refusal) => return Ok(Err(refusal)),
                Output::Failed(what) => return Err(io::Error::other(what)),
                Output::Release(buffer) => shell.buffers[buffer.0 as usize] = Vec::new(),
                _ => {}
            }
        }
        let op = op.expect("recovery waits only for the disk");
        if let DiskOp::Open { file, name, .. } = op {
            open(&mut shell, file, name)?;
        }
        match shell.carry_out(op) {
            // The log would wait for a timer, and there is none here.
            Err(error) if error.passes() => return Err(io_error(error)),
            result => log.on_disk(Time(0), op.ticket(), result, &mut shell),
        }
    }
}

fn open(segment: &Segment, log: LogId) -> io::Result<Offline<ReadOnly>> {
    let (mut shell, file) = (ReadOnly::default(), FileId(1));
    shell.open(file, &segment.path, &segment.patch)?;
    Ok(Offline::new(shell, log, file, segment.len, segment.named))
}

fn io_error(error: DiskError) -> io::Error {
    match error {
        DiskError::Errno(errno) => io::Error::from_raw_os_error(errno),
        DiskError::NoSpace => io::ErrorKind::StorageFull.into(),
    }
}

/// A disk that carries out reads, and only pretends to carry out everything else.
#[derive(Default)]
struct ReadOnly {
    files: BTreeMap<FileId, Padded>,
    buffers: Vec<Vec<u8>>,
}

impl ReadOnly {
    fn open(&mut self, id: FileId, path: &Path, patch: &Patch) -> io::Result<()> {
        self.files.insert(id, Padded::open(path, patch)?);
        Ok(())
    }
}

impl Shell for ReadOnly {
    fn carry_out(&mut self, op: DiskOp) -> DiskResult {
        match op {
            DiskOp::Read {
                file,
                position,
                buffer,
                len,
                ..
            } => {
                let file = &self.files[&file];
                let len = file.len().saturating_sub(position).min(len as u64) as usize;
                let bytes = &mut self.buffers[buffer.0 as usize][..len];
                file.read(position, bytes)
                    .map_err(|error| disk_error(&error))?;
                Ok(len)
            }
            DiskOp::Open { file, .. } if self.files[&file].is_packed() => {
                Ok(self.files[&file].len() as usize)
            }
            DiskOp::Write { len, .. } => Ok(len),
            _ => Ok(0),
        }
    }
}

impl Buffers for ReadOnly {
    fn take(&mut self, len: usize) -> Option<BufferId> {
        self.buffers.push(vec![0; padded(len).next_power_of_two()]);
        Some(BufferId(self.buffers.len() as u32 - 1))
    }

    fn bytes(&self, id: BufferId) -> &[u8] {
        &self.buffers[id.0 as usize]
    }

    fn bytes_mut(&mut self, id: BufferId) -> &mut [u8] {
        &mut self.buffers[id.0 as usize]
    }

    fn copy(&mut self, from: BufferId, range: Range<usize>, to: BufferId, at: usize) {
        let bytes = self.bytes(from)[range].to_vec();
        self.bytes_mut(to)[at..][..bytes.len()].copy_from_slice(&bytes);
    }
}

/// What a checked block says about its log's cursors.
pub(super) fn cursor_changes(header: &BlockHeader, bytes: &[u8]) -> Vec<Change> {
    let local = block::walk(bytes, header).filter(|(_, it)| it.kind == Kind::Local.number());
    let bodies = local.map(|(batch, prefix)| &batch[usize::from(prefix.header_len)..]);
    bodies.filter_map(Change::decode).collect()
}
