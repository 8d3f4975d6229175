//! The files of a backup: the committed blocks of every log, in the node's format.
//!
//! ```text
//! DIR/backup.toml                 which cluster, and its last complete run (`manifest.rs`)
//! DIR/removed.toml                when the cluster removed which records (`removals.rs`)
//! DIR/7-0/checkpoint              where the log begins; all below its high watermark is durable
//! DIR/7-0/00000000000000000000.seg
//! DIR/7-0.offsets-0-4711/         what was copied before a gap
//! DIR/deleted/7-3.offsets-0-9/    what was copied of a deleted stream
//! ```
//!
//! A segment equals the node's byte for byte, without the unused space at its end. If the
//! cluster packs its segments, so does the backup, once a later block is saved. Each block is
//! checked before it is written. If a run is killed, the next run keeps the complete blocks and
//! truncates the rest. If the node trimmed blocks before they were copied, the backup moves its
//! older part aside and continues after the gap. Read `operator/src/backup.rs` and
//! `restore.rs` next.

mod lists;
mod manifest;
mod noted;
pub mod pace;
pub mod removals;
pub(super) mod rescue;

pub use noted::NotedSettings;

use super::intact::{Blocks, Remains, files, first_tag, spare_tag, write_spare_tag};
use super::owner::{Loss, Owner};
use super::padded::{pack, unpack};
use super::scan::{
    Damage, Headers, Segment, Stop, after, cursor_changes, header_at, segments, walk,
};
use crate::atomic_file;
use crate::datadir::files::{create_directory, parse_log_directory};
use crate::datadir::hard_links::open_unshared;
use lists::{MANIFEST, NODES, REMOVALS, SETTINGS};
pub use manifest::LastRun;
use manifest::Manifest;
use millrace_wire::checkpoint::{self, Checkpoint, LogStart};
use millrace_wire::limits::MAX_NODES;
use millrace_wire::limits::{CHECKPOINT_COPY, SEGMENT_HEADER};
use millrace_wire::packed::is_thin;
use millrace_wire::segment::{self, file_name};
use millrace_wire::streams::{LogKind, Tag};
use millrace_wire::topology::Topology;
use millrace_wire::types::{BlockNo, LogId, Offset, OriginId, Tick};
use millrace_wire::{batch, block};
use removals::{Removals, Start, Starts};
use std::collections::BTreeSet;
use std::fs::{self, File, OpenOptions};
use std::io;
use std::ops::Range;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};

/// The folder for the parts of deleted streams.
const DELETED: &str = "deleted";
/// A part has this name while it is removed, so that a kill leaves no half of a part.
const DROPPING: &str = "dropping";

/// Bytes written between syncs. A killed backup copies at most this much again.
const SAVE_BYTES: u64 = 64 << 20;

/// A backup that this process has opened for exclusive use.
#[derive(Debug)]
pub struct Backup {
    directory: PathBuf,
    manifest: Manifest,
    with_parts: WithParts,
    /// None if the directory is read-only.
    _lock: Option<File>,
}

/// The logs that may have parts. Listing the directory for each of thousands would take minutes.
type WithParts = Arc<Mutex<BTreeSet<LogId>>>;

/// A log as a backup holds it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Held {
    /// The log that these blocks belong to.
    pub log: LogId,
    /// The position of its first block, with the CRC of the preceding block.
    pub start: LogStart,
    /// The position of the next block to copy, with the CRC of the preceding block.
    pub end: LogStart,
    /// Offsets copied before a gap, each range in a directory of its own.
    pub before: Vec<(u64, u64)>,
}

/// A folder with earlier records of a log: those before a gap, or of a deleted stream.
pub(super) struct Part {
    path: PathBuf,
    offsets: Range<u64>,
}

/// The bytes of a backup's segment files.
#[derive(Clone, Copy, Debug, Default)]
pub struct Size {
    /// All of them.
    pub all: u64,
    /// Those that the cluster has removed.
    pub removed: u64,
}

/// Why blocks received from a node were not added to the backup.
#[derive(Debug)]
pub enum Refused {
    /// An I/O error on the backup's files.
    Files(io::Error),
    /// This block has a wrong CRC or an inconsistent header field.
    Unsound(BlockNo),
    /// The node and the backup have different blocks here: their histories diverged.
    Parted(BlockNo),
}

impl From<io::Error> for Refused {
    fn from(error: io::Error) -> Refused {
        Refused::Files(error)
    }
}

/// A log that blocks are added to.
#[derive(Debug)]
pub struct Copy {
    held: Held,
    directory: PathBuf,
    with_parts: WithParts,
    /// The newest segment file and its length.
    file: Option<(File, u64)>,
    unsaved: u64,
    sequence: u64,
    /// The segments that wait to be packed, each with the start of the next one. None if the backup
    /// is not packed.
    unpacked: Option<Vec<[LogStart; 2]>>,
    /// Where the newest segment begins.
    newest: Option<LogStart>,
    /// The tick of the last block that was added.
    tick: Option<Tick>,
    /// See [`Copy::deleted_end`].
    deleted_end: Option<Offset>,
}

/// The result of scanning a log's files.
pub(super) struct Scan {
    pub(super) held: Held,
    pub(super) segments: Vec<Segment>,
    pub(super) stop: Stop,
    sequence: u64,
}

impl Backup {
    /// Opens the backup of this cluster, or begins it in a directory that is empty or missing.
    pub fn create(directory: &Path, cluster: OriginId, shards: u16) -> io::Result<Backup> {
        if !MANIFEST.exists(directory) {
            let parent = directory
                .parent()
                .filter(|parent| !parent.as_os_str().is_empty());
            if let Some(parent) = parent.filter(|parent| !parent.is_dir()) {
                let text = format!(
                    "{} does not exist; fix: mount the disk of the backups, or create the \
                     directory",
                    parent.display()
                );
                return Err(io::Error::new(io::ErrorKind::NotFound, text));
            }
            if directory.exists() && !directory.is_dir() {
                let name = directory.display();
                let text = format!("{name} is not a directory; fix: name an empty directory");
                return Err(io::Error::new(io::ErrorKind::AlreadyExists, text));
            }
            create_directory(directory)?;
            for entry in fs::read_dir(directory)? {
                let name = entry?.file_name();
                if !["lock", "lost+found", "backup.toml.new"]
                    .iter()
                    .any(|own| name == *own)
                {
                    let text = format!(
                        "{} holds {} and is not a backup; fix: name an empty directory",
                        directory.display(),
                        name.display()
                    );
                    return Err(io::Error::new(io::ErrorKind::AlreadyExists, text));
                }
            }
        }
        let Some(lock) = lock(directory)? else {
            let text = format!(
                "{} cannot be written; fix: run this as its owner, or name another directory",
                directory.display()
            );
            return Err(io::Error::new(io::ErrorKind::PermissionDenied, text));
        };
        if !MANIFEST.exists(directory) {
            MANIFEST.write(directory, &Manifest::new(cluster, shards).text())?;
        }
        Backup::locked(directory, Some(lock))?.of(cluster, shards)
    }

    /// Returns `self`, or an error if the backup has another cluster id or shard count.
    pub fn of(self, cluster: OriginId, shards: u16) -> io::Result<Backup> {
        let found = &self.manifest;
        if (found.cluster, found.shards) == (cluster.0, shards) {
            return Ok(self);
        }
        let text = format!(
            "{} is the backup of cluster {} with {} shards, and this is cluster {cluster} with \
             {shards}; fix: name another directory",
            self.directory.display(),
            found.cluster,
            found.shards
        );
        Err(io::Error::new(io::ErrorKind::InvalidInput, text))
    }

    /// Whether finished segments are packed.
    pub fn is_packed(&self) -> bool {
        self.manifest.is_packed()
    }

    /// Lets each later [`Backup::copy`] pack its finished segments. Releases before 0.3 refuse the
    /// backup from now on.
    pub fn start_packing(&mut self) -> io::Result<()> {
        if self.is_packed() {
            return Ok(());
        }
        self.manifest.set_packed();
        MANIFEST.write(&self.directory, &self.manifest.text())
    }

    /// How many shards the stream `default` has.
    pub fn shards(&self) -> u16 {
        self.manifest.shards
    }

    /// Whether a directory holds a backup.
    pub fn is_in(directory: &Path) -> bool {
        MANIFEST.exists(directory)
    }

    /// Where it is.
    pub fn directory(&self) -> &Path {
        &self.directory
    }

    fn folder(&self, log: LogId) -> PathBuf {
        self.directory.join(log.to_string())
    }

    pub(super) fn kind(&self, log: LogId) -> LogKind {
        LogKind::of(log.shard.0, self.shards())
    }

    /// Opens a backup that is there.
    pub fn open(directory: &Path) -> io::Result<Backup> {
        if !Backup::is_in(directory) {
            let text = format!(
                "{} is not a backup: it has no backup.toml; fix: name the directory that \
                 `millrace backup --to` was given",
                directory.display()
            );
            return Err(io::Error::new(io::ErrorKind::NotFound, text));
        }
        Backup::locked(directory, lock(directory)?)
    }

    fn locked(directory: &Path, lock: Option<File>) -> io::Result<Backup> {
        let path = MANIFEST.path(directory);
        let text = MANIFEST
            .read(directory)
            .map_err(|error| match error.kind() {
                io::ErrorKind::PermissionDenied => format!("{error}; fix: run this as its owner"),
                _ => format!("{error}; fix: {}", manifest::FIX),
            });
        let manifest = text.and_then(|text| Manifest::parse(&text));
        let manifest = manifest.map_err(|why| {
            let text = format!("{}: {why}", path.display());
            io::Error::new(io::ErrorKind::InvalidData, text)
        })?;
        let mut with_parts = BTreeSet::new();
        for entry in fs::read_dir(directory)? {
            with_parts.extend(
                entry?
                    .file_name()
                    .to_str()
                    .and_then(parse_part)
                    .map(|it| it.0),
            );
        }
        Ok(Backup {
            with_parts: Arc::new(Mutex::new(with_parts)),
            directory: directory.to_owned(),
            manifest,
            _lock: lock,
        })
    }

    /// The logs that it should hold, ascending. A log whose directory is missing reads as empty.
    pub fn logs(&self) -> io::Result<Vec<LogId>> {
        let mut found = Vec::new();
        for entry in fs::read_dir(&self.directory)? {
            found.extend(entry?.file_name().to_str().and_then(parse_log_directory));
        }
        Ok(self.manifest.logs(&found))
    }

    /// Whether a run was ever complete, and when.
    pub fn last_run(&self) -> LastRun {
        self.manifest.last_run()
    }

    /// Why a log is incomplete: it is empty, or has lost its end or got a gap since the last
    /// complete run.
    pub fn shortfall(&self, held: &Held) -> Option<String> {
        let stream = self.last_owner(held.log).map(|it| it.tag.start);
        let why = self.manifest.shortfall(held, stream.unwrap_or_default());
        why.or_else(|| {
            self.missing_keys(held)
                .unwrap_or_else(|it| Some(it.to_string()))
        })
    }

    /// Which keys a compacted log lacks, if it has no snapshot of the records before its start.
    pub fn missing_keys(&self, held: &Held) -> io::Result<Option<String>> {
        let (log, start) = (held.log, held.start.offset);
        let tag = self.owner(held)?.tag;
        if !tag.is_compacted() || start <= tag.start.offset {
            return Ok(None);
        }
        let (files, mut horizon) = (files(&self.folder(log), log)?, None);
        if let Some(newest) = files.iter().rfind(|it| it.named < held.end.block) {
            let mut blocks = Blocks::open(newest, log)?;
            while let Some((header, bytes)) = blocks.next()? {
                let changes = cursor_changes(&header, bytes).into_iter();
                horizon = changes.fold(horizon, crate::deleted::end_after);
            }
        }
        let shown = tag.start.shown_offset(start);
        Ok((horizon < Some(start)).then(|| format!("it lacks the keys before offset {shown}")))
    }

    /// The first offset of a log after the last complete run. None if a later run has moved those
    /// records into a part.
    pub fn recorded_start(&self, log: LogId) -> io::Result<Option<Offset>> {
        let parts = self.parts(log)?;
        let start = self.manifest.copied(log).map(|it| it.start());
        Ok(start.filter(|start| parts.iter().all(|it| it.offsets.start < start.0)))
    }

    /// Records that `logs` hold all that was committed at the time `began`. They must be saved.
    pub fn complete(&mut self, began: String, logs: &[Held]) -> io::Result<()> {
        let sized = |held: &Held| Ok((held.clone(), self.bytes(held.log)?));
        let logs = logs.iter().map(sized).collect::<io::Result<Vec<_>>>()?;
        self.manifest.complete(began, &logs);
        MANIFEST.write(&self.directory, &self.manifest.text())
    }

    /// Records where the cluster's nodes are.
    pub fn note_nodes(&self, addresses: &[String]) -> io::Result<()> {
        NODES.write(&self.directory, &(addresses.join("\n") + "\n"))
    }

    /// Notes the settings of the node with this status.
    pub fn note_settings(&self, status: &crate::status_json::Status) -> io::Result<()> {
        let noted = NotedSettings::of(status);
        let text = toml::to_string(&noted).expect("flags and text are valid TOML");
        SETTINGS.write(&self.directory, &text)
    }

    /// None if a release before 0.3 made the backup, or if it lacked the right `status`.
    pub fn noted_settings(&self) -> io::Result<Option<NotedSettings>> {
        let damaged = |why: &str| {
            io::Error::other(format!(
                "{}: {why}; fix: remove this file, and pass the settings with --set",
                SETTINGS.path(&self.directory).display(),
            ))
        };
        match SETTINGS.read(&self.directory) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            Err(error) => Err(damaged(&error.to_string())),
            Ok(text) => NotedSettings::parse(&text)
                .map(Some)
                .map_err(|it| damaged(it.message())),
        }
    }

    /// Its own small files that are damaged or missing. A complete run writes them anew.
    pub fn damaged_lists(&self) -> Vec<PathBuf> {
        Vec::from_iter(
            lists::ALL
                .iter()
                .filter_map(|it| it.damaged(&self.directory)),
        )
    }

    pub(super) fn removals(&self) -> Removals {
        let text = REMOVALS.read(&self.directory).unwrap_or_default();
        toml::from_str(&text).unwrap_or_default()
    }

    /// Notes where these logs begin in the cluster, and drops what the cluster removed at least
    /// `keep_s` seconds before the Unix time `now_s`. Each copy must be saved and complete.
    pub fn expire<'a>(
        &self,
        logs: impl Iterator<Item = (&'a mut Copy, Starts)>,
        now_s: u64,
        keep_s: Option<u64>,
    ) -> io::Result<()> {
        let (mut removals, dropping) = (self.removals(), self.directory.join(DROPPING));
        remove_folder(&dropping)?;
        for (copy, mut starts) in logs {
            // A deleted stream is gone before its blocks are trimmed.
            let (log, stream) = (copy.held.log, self.owner(&copy.held)?.tag.start);
            let (block, offset) = (stream.block.0, stream.offset.0);
            starts.leader = starts.leader.max(Start { block, offset });
            let place = removals.note(log, starts, now_s, keep_s);
            if place == Start::default() {
                continue;
            }
            // The oldest records go first, so that a kill leaves no gap.
            for part in self
                .parts(log)?
                .iter()
                .filter(|it| it.offsets.end <= place.offset)
            {
                remove_part(&part.path, &dropping)?;
            }
            copy.held.before = self.before(log)?;
            copy.drop_before(BlockNo(place.block))?;
        }
        let text = toml::to_string(&removals).map_err(io::Error::other)?;
        REMOVALS.write(&self.directory, &text)
    }

    /// What its segment files take.
    pub fn size(&self) -> io::Result<Size> {
        let (mut size, removals) = (Size::default(), self.removals());
        for log in self.logs()? {
            let start = removals.newest(log);
            let parts = self.parts(log)?.into_iter().map(|it| it.path);
            for folder in parts.chain([self.folder(log)]) {
                for file in files(&folder, log)? {
                    let bytes = fs::metadata(&file.path)?.len();
                    size.all += bytes;
                    size.removed += if file.named.0 < start.block { bytes } else { 0 };
                }
            }
        }
        Ok(size)
    }

    /// Where the nodes were at the last complete run; none in backups up to a330931.
    pub fn nodes(&self) -> Vec<String> {
        let text = NODES.read(&self.directory).unwrap_or_default();
        text.split_whitespace()
            .take(4 * MAX_NODES)
            .map(str::to_owned)
            .collect()
    }

    /// The total size of a log's segment files, with padding. A packed file that is cut short
    /// counts for nothing.
    fn bytes(&self, log: LogId) -> io::Result<u64> {
        let segments = segments(&self.folder(log), log)?;
        Ok(segments
            .iter()
            .filter(|one| !one.is_packed || one.start.is_some())
            .map(|one| one.len)
            .sum())
    }

    /// Reads every block of a log and of its parts. Checks its CRCs, and that it continues the
    /// previous block.
    pub fn verify(&self, log: LogId) -> io::Result<Result<Held, Damage>> {
        for part in self.parts(log)? {
            if let Err(damage) = self.scan_in(&part.path, log, true)? {
                return Ok(Err(damage));
            }
        }
        Ok(self.scan(log, true)?.map(|scan| scan.held))
    }

    /// The records of a log and its parts that are damaged or missing. Reads every block.
    pub fn losses(&self, log: LogId) -> io::Result<Vec<Loss>> {
        let (remains, mut losses) = (self.remains(log, &self.parts(log)?)?, Vec::new());
        for (owner, offsets) in remains.owners() {
            losses.extend(remains.read(owner, &offsets, |_, _| Ok(()))?);
        }
        Ok(losses)
    }

    /// The files of a log and of these parts, whatever their state.
    pub(super) fn remains(&self, log: LogId, parts: &[Part]) -> io::Result<Remains> {
        let (mut remains, folder) = (Remains::new(log, Some(self.kind(log))), self.folder(log));
        for part in parts {
            remains.add(&part.path)?;
            remains.expect(part.offsets.clone());
        }
        remains.add(&folder)?;
        let copied = self.manifest.copied(log);
        let known = crate::datadir::checkpoint_file::read_checkpoint(&folder)
            .ok()
            .flatten();
        // The checkpoint is newer, if a run was killed while it dropped files.
        let start = known.map(|it| it.log_start.offset);
        if let Some(Offset(start)) = start.or(copied.map(|it| it.start())) {
            remains.expect(start..copied.map_or(start, |it| it.end_offset.max(start)));
        }
        remains.expect_blocks(&folder, BlockNo(copied.map_or(0, |it| it.end_block)));
        Ok(remains)
    }

    /// The newest topology of a star in a log. Each segment begins with the current topology, so
    /// an earlier segment is read only if that block is damaged.
    pub fn topology(&self, log: LogId) -> io::Result<Option<Topology>> {
        for file in files(&self.folder(log), log)?.iter().rev() {
            let (mut blocks, mut newest, mut has_first) = (Blocks::open(file, log)?, None, false);
            while let Some((header, bytes)) = blocks.next()? {
                has_first |= header.first_in_segment;
                for (batch, prefix) in block::walk(bytes, &header) {
                    if prefix.kind == batch::Kind::Config.number() {
                        let body = &batch[usize::from(prefix.header_len)..];
                        newest = Topology::decode(body).map(|it| it.0).or(newest);
                    }
                }
            }
            if has_first || newest.is_some() {
                return Ok(newest);
            }
        }
        Ok(None)
    }

    /// Whose records lie at the end of `held`.
    pub fn owner(&self, held: &Held) -> io::Result<Owner> {
        self.owner_before(
            held.log,
            Some(held.end.block).filter(|it| *it > held.start.block),
        )
    }

    /// Whose records a log held last, even if it is damaged.
    pub fn last_owner(&self, log: LogId) -> io::Result<Owner> {
        self.owner_before(log, None)
    }

    fn owner_before(&self, log: LogId, end: Option<BlockNo>) -> io::Result<Owner> {
        let (kind, folder, mut tag) = (self.kind(log), self.folder(log), None);
        if kind == LogKind::Pool {
            let files = files(&folder, log)?;
            if let Some(file) = files
                .iter()
                .rfind(|it| end.is_none_or(|end| it.named < end))
            {
                tag = first_tag(file, log)?;
            }
            if end.is_none() {
                tag = spare_tag(&folder)
                    .into_iter()
                    .chain(tag)
                    .max_by_key(|it| it.block);
            }
        }
        Ok(Owner {
            log,
            kind: Some(kind),
            tag: tag.unwrap_or_default(),
        })
    }

    /// The log that held this shard of a stream last.
    pub fn log_of(&self, stream: &str, shard: u16) -> io::Result<Option<LogId>> {
        for log in self.logs()? {
            if self.last_owner(log)?.shard() == Some((stream, shard)) {
                return Ok(Some(log));
            }
        }
        Ok(None)
    }

    /// Checks a log's newest file and opens the log for appending. Returns any damage in that file.
    /// Checks all files if they are smaller than after the last complete run.
    pub fn copy(&self, log: LogId) -> io::Result<Result<Copy, Damage>> {
        let directory = self.folder(log);
        if is_unused(&directory, log)? {
            create_directory(&directory)?;
            save(
                &directory,
                log,
                1,
                &LogStart::default(),
                &LogStart::default(),
            )?;
        }
        let recorded = self.manifest.copied(log).map_or(0, |it| it.bytes);
        let scan = match self.scan(log, self.bytes(log)? < recorded)? {
            Ok(scan) => scan,
            Err(damage) => return Ok(Err(damage)),
        };
        let mut file = None;
        for (at, one) in scan.segments.iter().enumerate().skip(scan.stop.at) {
            let position = scan.stop.position;
            // A kill may have left a segment without blocks. It will be recreated.
            if at > scan.stop.at || position <= SEGMENT_HEADER as u64 {
                fs::remove_file(&one.path)?;
                continue;
            }
            if let Some(start) = &one.start {
                unpack(&one.path, &header_at(log, start))?;
            }
            let open = open_unshared(&one.path)?;
            open.set_len(position)?;
            file = Some((open, position));
        }
        Ok(Ok(Copy {
            unpacked: self.is_packed().then(|| unpacked(&scan)),
            newest: scan.stop.last_start,
            held: scan.held,
            directory,
            with_parts: self.with_parts.clone(),
            file,
            unsaved: 0,
            sequence: scan.sequence,
            tick: None,
            deleted_end: None,
        }))
    }

    /// Scans all files of a log, or only the newest durable file and later ones.
    pub(super) fn scan(&self, log: LogId, whole: bool) -> io::Result<Result<Scan, Damage>> {
        self.scan_in(&self.folder(log), log, whole)
    }

    fn scan_in(
        &self,
        directory: &Path,
        log: LogId,
        whole: bool,
    ) -> io::Result<Result<Scan, Damage>> {
        let (known, segments) = if directory == self.folder(log) && is_unused(directory, log)? {
            Default::default()
        } else {
            match read_checkpoint(directory, log)? {
                Ok(known) => (known, segments(directory, log)?),
                Err(damage) => return Ok(Err(damage)),
            }
        };
        let newest = segments
            .iter()
            .rfind(|one| one.named < known.high_watermark);
        let start = match newest.and_then(|one| one.start) {
            Some(start) if !whole => start,
            _ => known.log_start,
        };
        let stop = walk(&segments, start, log, Headers::Required, |_| true)?;
        if stop.end.block < known.high_watermark {
            let mut damage = stop.damage(directory, &segments);
            // A file of a backup ends with its last block.
            if segments
                .get(stop.at)
                .is_some_and(|it| it.len == stop.position)
            {
                (damage.file, damage.position) = (directory.join(file_name(damage.block)), 0);
                damage.rule = "the file is missing, or the file before it is too short".to_owned();
            }
            return Ok(Err(damage));
        }
        let held = Held {
            log,
            start: known.log_start,
            end: stop.end,
            before: self.before(log)?,
        };
        Ok(Ok(Scan {
            held,
            segments,
            stop,
            sequence: known.sequence,
        }))
    }

    /// Offsets of a log that were copied before a gap, ascending.
    fn before(&self, log: LogId) -> io::Result<Vec<(u64, u64)>> {
        let parts = self.own_parts(log)?;
        let mut found = Vec::from_iter(parts.iter().map(|it| (it.offsets.start, it.offsets.end)));
        found.sort_unstable();
        Ok(found)
    }

    /// The parts of a log that are not of deleted streams.
    fn own_parts(&self, log: LogId) -> io::Result<Vec<Part>> {
        match self
            .with_parts
            .lock()
            .expect("a panic aborts")
            .contains(&log)
        {
            true => parts_in(&self.directory, log),
            false => Ok(Vec::new()),
        }
    }

    /// All parts of a log, ascending.
    pub(super) fn parts(&self, log: LogId) -> io::Result<Vec<Part>> {
        let mut parts = self.own_parts(log)?;
        let deleted = self.directory.join(DELETED);
        if deleted.try_exists()? {
            parts.extend(parts_in(&deleted, log)?);
        }
        parts.sort_by_key(|it| (it.offsets.start, it.offsets.end));
        Ok(parts)
    }
}

impl Held {
    /// The gaps in this log's backup: offset ranges that were trimmed before they were copied.
    pub fn missing(&self) -> Vec<(u64, u64)> {
        let starts = self.before.iter().skip(1).map(|(from, _)| *from);
        let starts = starts.chain([self.start.offset.0]);
        let ends = self.before.iter().map(|(_, to)| *to);
        ends.zip(starts).filter(|(from, to)| from < to).collect()
    }
}

impl Copy {
    /// A log without blocks in an empty folder.
    fn empty(folder: &Path, log: LogId, start: LogStart, is_packed: bool) -> Copy {
        Copy {
            held: Held {
                log,
                start,
                end: start,
                before: Vec::new(),
            },
            directory: folder.to_owned(),
            with_parts: WithParts::default(),
            file: None,
            unsaved: 0,
            sequence: 0,
            unpacked: is_packed.then(Vec::new),
            newest: None,
            tick: None,
            deleted_end: None,
        }
    }

    /// When the cluster wrote the last block that this process has added.
    pub fn tick(&self) -> Option<Tick> {
        self.tick
    }

    /// Where the records end that Kafka's clients have deleted, or that a snapshot has replaced. It
    /// is known once this process has added the first block of a segment.
    pub fn deleted_end(&self) -> Option<Offset> {
        self.deleted_end
    }

    /// Removes the segments that end at or before `block`. The newest one stays: the next run
    /// compares its last block with the cluster's.
    fn drop_before(&mut self, block: BlockNo) -> io::Result<()> {
        let files = segments(&self.directory, self.held.log)?;
        let mut starts = files.iter().filter_map(|it| it.start);
        let start = starts.rfind(|it| it.block <= block && it.block < self.held.end.block);
        if let Some(start) = start.filter(|it| it.block > self.held.start.block) {
            self.held.start = start;
            self.save()?;
        }
        let mut dropped = files.iter().filter(|it| it.named < self.held.start.block);
        dropped.try_for_each(|it| fs::remove_file(&it.path))
    }

    /// What the log holds now.
    pub fn held(&self) -> &Held {
        &self.held
    }

    /// Whether it holds no block.
    pub fn is_empty(&self) -> bool {
        self.held.start.block == self.held.end.block
    }

    /// Appends blocks received from a node. The first block may overlap the last stored block, and
    /// must then match it.
    pub fn add(&mut self, mut run: &[u8]) -> Result<(), Refused> {
        while !run.is_empty() {
            let end = self.held.end;
            let header = block::read_header(run).map_err(|_| Refused::Unsound(end.block))?;
            let len = header.padded_len();
            if header.log != self.held.log || len > run.len() {
                return Err(Refused::Unsound(end.block));
            }
            let (bytes, rest) = run.split_at(len);
            run = rest;
            if header.block.next() == end.block && !self.is_empty() {
                if header.header_crc != end.prev_crc {
                    return Err(Refused::Parted(header.block));
                }
                continue;
            }
            if header.block != end.block
                || header.base_offset != end.offset
                || block::check_batches(bytes, &header).is_err()
                || block::check_padding(bytes, &header).is_err()
            {
                return Err(Refused::Unsound(end.block));
            }
            if header.prev_header_crc != end.prev_crc {
                return Err(Refused::Parted(header.block));
            }
            let mut cleaned_from = None;
            if header.first_in_segment {
                self.roll()?;
                if let Some(tag) = Tag::in_block(bytes, &header) {
                    write_spare_tag(&self.directory, &tag)?;
                    cleaned_from = tag.is_compacted().then_some(tag.start.offset);
                }
            }
            let Some((file, position)) = &mut self.file else {
                return Err(Refused::Unsound(end.block));
            };
            file.write_all_at(bytes, *position)?;
            *position += len as u64;
            self.unsaved += len as u64;
            self.held.end = after(&header);
            self.tick = Some(header.last_tick);
            for change in cursor_changes(&header, bytes) {
                self.deleted_end = crate::deleted::end_after(self.deleted_end, change);
            }
            self.deleted_end = self.deleted_end.max(cleaned_from);
        }
        if self.unsaved >= SAVE_BYTES {
            self.save()?;
        }
        Ok(())
    }

    /// Begins the next segment file.
    fn roll(&mut self) -> io::Result<()> {
        let end = self.held.end;
        let finished = self.newest.replace(end);
        if let Some((file, len)) = self.file.take() {
            file.sync_all()?;
            if let Some((unpacked, start)) = self.unpacked.as_mut().zip(finished)
                && is_thin(end.block.0 - start.block.0, len)
            {
                unpacked.push([start, end]);
            }
        }
        let header = header_at(self.held.log, &end);
        let mut bytes = vec![0; SEGMENT_HEADER];
        segment::write(&mut bytes, &header);
        let path = self.directory.join(file_name(end.block));
        let file = OpenOptions::new().write(true).create_new(true).open(path)?;
        file.write_all_at(&bytes, 0)?;
        self.file = Some((file, bytes.len() as u64));
        Ok(())
    }

    /// Restarts the copy at `start`, the node's log start, which is past the copy's end. The blocks
    /// copied so far move to a sibling directory.
    pub fn begin_anew(&mut self, start: LogStart) -> io::Result<()> {
        self.save()?;
        self.file = None;
        let log = self.held.log;
        if !self.is_empty() {
            let (from, to) = (self.held.start.offset.0, self.held.end.offset.0);
            let aside = self.directory.with_file_name(part_name(log, from, to));
            // Only parts without records can get the same name.
            if from == to && self.held.before.pop_if(|it| *it == (from, to)).is_some() {
                remove_part(&aside, &self.directory.with_file_name(DROPPING))?;
            }
            self.with_parts.lock().expect("a panic aborts").insert(log);
            fs::rename(&self.directory, aside)?;
            self.held.before.push((from, to));
            create_directory(&self.directory)?;
        }
        self.held.start = start;
        self.held.end = start;
        self.save()
    }

    /// As `begin_anew`, after a delete or a create. Nothing is missing then. The files of a deleted
    /// stream move into `deleted/`, where only `dump` looks.
    pub fn begin_stream(&mut self, start: LogStart) -> io::Result<()> {
        self.begin_anew(start)?;
        let deleted = self.directory.with_file_name(DELETED);
        for (from, to) in std::mem::take(&mut self.held.before) {
            let name = part_name(self.held.log, from, to);
            let part = self.directory.with_file_name(&name);
            if from == to {
                remove_part(&part, &self.directory.with_file_name(DROPPING))?;
            } else {
                create_directory(&deleted)?;
                fs::rename(part, deleted.join(name))?;
            }
        }
        Ok(())
    }

    /// Makes durable what was added.
    pub fn save(&mut self) -> io::Result<()> {
        if let Some((file, _)) = &self.file {
            file.sync_all()?;
        }
        self.unsaved = 0;
        self.sequence += 1;
        let Held {
            log, start, end, ..
        } = &self.held;
        save(&self.directory, *log, self.sequence, start, end)?;
        for [start, next] in self.unpacked.iter_mut().flat_map(std::mem::take) {
            let path = self.directory.join(file_name(start.block));
            pack(&path, &header_at(*log, &start), &header_at(*log, &next))?;
        }
        Ok(())
    }
}

/// The finished segments that are worth packing, each with the start of the next one.
fn unpacked(scan: &Scan) -> Vec<[LogStart; 2]> {
    let pairs = scan.segments.iter().zip(scan.segments.iter().skip(1));
    pairs
        .filter(|(one, next)| {
            !one.is_packed
                && next.named < scan.held.end.block
                && is_thin(next.named.0 - one.named.0, one.len)
        })
        .filter_map(|(one, next)| Some([one.start?, next.start?]))
        .collect()
}

/// The directory of the offsets that were copied before a gap.
fn part_name(log: LogId, from: u64, to: u64) -> String {
    format!("{log}.offsets-{from}-{to}")
}

/// The log and the offsets in the name of a part.
pub(super) fn parse_part(name: &str) -> Option<(LogId, Range<u64>)> {
    let (log, offsets) = name.split_once(".offsets-")?;
    let (from, to) = offsets.split_once('-')?;
    Some((
        parse_log_directory(log)?,
        from.parse().ok()?..to.parse().ok()?,
    ))
}

fn parts_in(directory: &Path, log: LogId) -> io::Result<Vec<Part>> {
    let mut found = Vec::new();
    for entry in fs::read_dir(directory)? {
        let entry = entry?;
        let named = entry.file_name().to_str().and_then(parse_part);
        if let Some((_, offsets)) = named.filter(|it| it.0 == log) {
            found.push(Part {
                path: entry.path(),
                offsets,
            });
        }
    }
    Ok(found)
}

/// Removes a part by way of the name `dropping`.
fn remove_part(part: &Path, dropping: &Path) -> io::Result<()> {
    remove_folder(dropping)?;
    atomic_file::commit(part, dropping)?;
    remove_folder(dropping)
}

/// Removes a folder, if it is there.
pub(super) fn remove_folder(folder: &Path) -> io::Result<()> {
    if folder.try_exists()? {
        fs::remove_dir_all(folder)?;
    }
    Ok(())
}

/// Whether a log's directory is missing, or has neither a checkpoint nor segments.
fn is_unused(directory: &Path, log: LogId) -> io::Result<bool> {
    Ok(!directory.try_exists()?
        || !directory.join("checkpoint").try_exists()? && segments(directory, log)?.is_empty())
}

/// Durably records that a log holds the blocks from `start` to `end`.
fn save(
    directory: &Path,
    log: LogId,
    sequence: u64,
    start: &LogStart,
    end: &LogStart,
) -> io::Result<()> {
    let known = Checkpoint {
        log,
        sequence,
        promised: end.prev_epoch,
        log_start: *start,
        scan_from: end.block,
        high_watermark: end.block,
        clean: true,
        ..Checkpoint::default()
    };
    atomic_file::write(&directory.join("checkpoint"), &two_copies(&known))
}

/// The bytes of a checkpoint file.
pub(super) fn two_copies(known: &Checkpoint) -> Vec<u8> {
    let mut bytes = vec![0; CHECKPOINT_COPY];
    checkpoint::write(&mut bytes, known);
    bytes.repeat(2)
}

/// Reads a log's checkpoint from a backup. Both copies must be valid and identical.
fn read_checkpoint(directory: &Path, log: LogId) -> io::Result<Result<Checkpoint, Damage>> {
    let file = directory.join("checkpoint");
    let bytes = match fs::read(&file) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Vec::new(),
        read => read?,
    };
    let (first, second) = bytes.split_at(bytes.len().min(CHECKPOINT_COPY));
    let sound = [first, second].map(checkpoint::read);
    let damaged = sound.iter().position(Option::is_none);
    let [known, _] = sound;
    Ok(known
        .filter(|known| damaged.is_none() && first == second && known.log == log)
        .ok_or(Damage {
            file,
            position: (damaged.unwrap_or(0) * CHECKPOINT_COPY) as u64,
            block: BlockNo(0),
            rule: "the checkpoint is damaged, or another log's".to_owned(),
        }))
}

/// Locks out other writers. A process with read-only access cannot change the backup and takes no
/// lock.
fn lock(directory: &Path) -> io::Result<Option<File>> {
    let file = match File::create(directory.join("lock")) {
        Err(error)
            if matches!(
                error.kind(),
                io::ErrorKind::ReadOnlyFilesystem | io::ErrorKind::PermissionDenied
            ) =>
        {
            return Ok(None);
        }
        file => file?,
    };
    file.try_lock().map_err(|error| {
        let text = format!(
            "{} is in use by another millrace ({error}); fix: wait until that has ended",
            directory.display()
        );
        io::Error::new(io::ErrorKind::ResourceBusy, text)
    })?;
    Ok(Some(file))
}

#[cfg(test)]
#[path = "backup_tests.rs"]
mod tests;
