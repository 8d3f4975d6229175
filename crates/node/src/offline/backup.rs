//! The files of a backup: the committed blocks of every log, in the node's format.
//!
//! ```text
//! DIR/backup.toml                 which cluster, and its last complete run (`manifest.rs`)
//! DIR/7-0/checkpoint              where the log begins; all below its high watermark is durable
//! DIR/7-0/00000000000000000000.seg
//! DIR/7-0.offsets-0-4711/         what was copied before a gap
//! ```
//!
//! A segment equals the node's byte for byte, without the unused space at its end. If the
//! cluster packs its segments, so does the backup, once a later block is saved. Each block is
//! checked before it is written. If a run is killed, the next run keeps the complete blocks and
//! truncates the rest. If the node trimmed blocks before they were copied, the backup moves its
//! older part aside and continues after the gap. Read `cli/backup.rs` and `restore.rs` next.

mod manifest;
mod noted;

pub use noted::NotedSettings;

use super::padded::{Padded, pack, unpack};
use super::scan::{Damage, Headers, Segment, Stop, after, header_at, segments, walk};
use crate::atomic_file;
use crate::datadir::files::{create_directory, parse_log_directory};
use crate::datadir::hard_links::open_unshared;
pub use manifest::LastRun;
use manifest::Manifest;
use millrace_wire::checkpoint::{self, Checkpoint, LogStart};
use millrace_wire::limits::MAX_NODES;
use millrace_wire::limits::{CHECKPOINT_COPY, DISK_ALIGNMENT, SEGMENT_HEADER};
use millrace_wire::packed::is_thin;
use millrace_wire::segment::{self, file_name};
use millrace_wire::streams::Tag;
use millrace_wire::topology::Topology;
use millrace_wire::types::{BlockNo, LogId, Offset, OriginId};
use millrace_wire::{batch, block};
use std::fs::{self, File, OpenOptions};
use std::io;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

const MANIFEST: &str = "backup.toml";
/// The addresses of the nodes, one a line. Older versions would refuse them in the manifest.
const NODES: &str = "nodes";

/// Bytes written between syncs. A killed backup copies at most this much again.
const SAVE_BYTES: u64 = 64 << 20;

/// A backup that this process has opened for exclusive use.
#[derive(Debug)]
pub struct Backup {
    directory: PathBuf,
    manifest: Manifest,
    /// None if the directory is read-only.
    _lock: Option<File>,
}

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
    /// The newest segment file and its length.
    file: Option<(File, u64)>,
    unsaved: u64,
    sequence: u64,
    /// The segments that wait to be packed, each with the start of the next one. None if the backup
    /// is not packed.
    unpacked: Option<Vec<[LogStart; 2]>>,
    /// Where the newest segment begins.
    newest: Option<LogStart>,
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
        let path = directory.join(MANIFEST);
        if !path.exists() {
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
        if !path.exists() {
            atomic_file::write(&path, Manifest::new(cluster, shards).text().as_bytes())?;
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

    /// Lets each later [`Backup::copy`] pack its finished segments. Older versions refuse the
    /// backup from now on.
    pub fn start_packing(&mut self) -> io::Result<()> {
        if self.is_packed() {
            return Ok(());
        }
        self.manifest.set_packed();
        atomic_file::write(
            &self.directory.join(MANIFEST),
            self.manifest.text().as_bytes(),
        )
    }

    /// How many shards the stream `default` has.
    pub fn shards(&self) -> u16 {
        self.manifest.shards
    }

    /// Opens a backup that is there.
    pub fn open(directory: &Path) -> io::Result<Backup> {
        if !directory.join(MANIFEST).is_file() {
            let text = format!(
                "{} is not a backup: it has no {MANIFEST}; fix: name the directory that \
                 `millrace backup --to` was given",
                directory.display()
            );
            return Err(io::Error::new(io::ErrorKind::NotFound, text));
        }
        Backup::locked(directory, lock(directory)?)
    }

    fn locked(directory: &Path, lock: Option<File>) -> io::Result<Backup> {
        let path = directory.join(MANIFEST);
        let text = fs::read_to_string(&path).map_err(|error| error.to_string());
        let manifest = text.and_then(|text| Manifest::parse(&text));
        let manifest = manifest.map_err(|why| {
            let text = format!("{}: {why}", path.display());
            io::Error::new(io::ErrorKind::InvalidData, text)
        })?;
        Ok(Backup {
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

    /// Why a log is incomplete: it is empty, or shorter than after the last complete run.
    pub fn shortfall(&self, held: &Held) -> Option<String> {
        self.manifest.shortfall(held)
    }

    /// The first offset of a log after the last complete run.
    pub fn recorded_start(&self, log: LogId) -> Option<Offset> {
        self.manifest.copied(log).map(|it| it.start())
    }

    /// Records that `logs` hold all that was committed at the time `began`. They must be saved.
    pub fn complete(&mut self, began: String, logs: &[Held]) -> io::Result<()> {
        let sized = |held: &Held| Ok((held.clone(), self.bytes(held.log)?));
        let logs = logs.iter().map(sized).collect::<io::Result<Vec<_>>>()?;
        self.manifest.complete(began, &logs);
        let path = self.directory.join(MANIFEST);
        atomic_file::write(&path, self.manifest.text().as_bytes())
    }

    /// Records where the cluster's nodes are.
    pub fn note_nodes(&self, addresses: &[String]) -> io::Result<()> {
        atomic_file::write(
            &self.directory.join(NODES),
            (addresses.join("\n") + "\n").as_bytes(),
        )
    }

    /// Notes the settings of the node with this status.
    pub fn note_settings(&self, status: &crate::status_json::Status) -> io::Result<()> {
        let Some(noted) = NotedSettings::of(status) else {
            return Ok(());
        };
        let text = toml::to_string(&noted).expect("flags and text are valid TOML");
        atomic_file::write(&self.directory.join(noted::FILE), text.as_bytes())
    }

    /// None if an older version made the backup, or if it lacked the right `status`.
    pub fn noted_settings(&self) -> io::Result<Option<NotedSettings>> {
        let path = self.directory.join(noted::FILE);
        let damaged = |error: toml::de::Error| {
            io::Error::other(format!(
                "{}: {}; fix: remove this file, and pass the settings with --set",
                path.display(),
                error.message()
            ))
        };
        match fs::read(&path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            bytes => NotedSettings::parse(&String::from_utf8_lossy(&bytes?))
                .map(Some)
                .map_err(damaged),
        }
    }

    /// Where the nodes were at the last complete run; none if an older version made it.
    pub fn nodes(&self) -> Vec<String> {
        let text = fs::read_to_string(self.directory.join(NODES)).unwrap_or_default();
        text.split_whitespace()
            .take(4 * MAX_NODES)
            .map(str::to_owned)
            .collect()
    }

    /// The total size of a log's segment files, with padding. A packed file that is cut short
    /// counts for nothing.
    fn bytes(&self, log: LogId) -> io::Result<u64> {
        let segments = segments(&self.directory.join(log.to_string()), log)?;
        Ok(segments
            .iter()
            .filter(|one| !one.is_packed || one.start.is_some())
            .map(|one| one.len)
            .sum())
    }

    /// Reads every block of a log, and of its parts before gaps. Checks its CRCs, and that it
    /// continues the previous block.
    pub fn verify(&self, log: LogId) -> io::Result<Result<Held, Damage>> {
        for (from, to) in self.before(log)? {
            let part = self.directory.join(part_name(log, from, to));
            if let Err(damage) = self.scan_in(&part, log, true)? {
                return Ok(Err(damage));
            }
        }
        Ok(self.scan(log, true)?.map(|scan| scan.held))
    }

    /// The newest topology of a star in a log. Each segment repeats the current topology, so only
    /// the last segment with blocks is read.
    pub fn topology(&self, log: LogId) -> io::Result<Result<Option<Topology>, Damage>> {
        match self.scan(log, false)? {
            Ok(scan) => newest_topology(&scan).map(Ok),
            Err(damage) => Ok(Err(damage)),
        }
    }

    /// Says whose records a log holds now. Each segment begins with the tag, and each stream with a
    /// new segment.
    pub fn tag(&self, held: &Held) -> io::Result<Tag> {
        if held.log.shard.0 <= self.shards() || held.start.block == held.end.block {
            return Ok(Tag::default());
        }
        let segments = segments(&self.directory.join(held.log.to_string()), held.log)?;
        let newest = segments.iter().rfind(|one| one.named < held.end.block);
        let mut file = Padded::open(&newest.ok_or(io::ErrorKind::NotFound)?.path)?;
        let (header, bytes) = block_at(&mut file, SEGMENT_HEADER as u64)?;
        Ok(Tag::in_block(bytes, &header).unwrap_or_default())
    }

    /// Checks a log's newest file and opens the log for appending. Returns any damage in that file.
    /// Checks all files if they are smaller than after the last complete run.
    pub fn copy(&self, log: LogId) -> io::Result<Result<Copy, Damage>> {
        let directory = self.directory.join(log.to_string());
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
            file,
            unsaved: 0,
            sequence: scan.sequence,
        }))
    }

    /// Scans all files of a log, or only the newest durable file and later ones.
    pub(super) fn scan(&self, log: LogId, whole: bool) -> io::Result<Result<Scan, Damage>> {
        self.scan_in(&self.directory.join(log.to_string()), log, whole)
    }

    fn scan_in(
        &self,
        directory: &Path,
        log: LogId,
        whole: bool,
    ) -> io::Result<Result<Scan, Damage>> {
        let (known, segments) = if is_unused(directory, log)? {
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
        let prefix = format!("{log}.offsets-");
        let mut found = Vec::new();
        for entry in fs::read_dir(&self.directory)? {
            let name = entry?.file_name();
            let range = name.to_str().and_then(|name| name.strip_prefix(&prefix));
            let range = range.and_then(|range| range.split_once('-'));
            let range = range.and_then(|(from, to)| Some((from.parse().ok()?, to.parse().ok()?)));
            found.extend(range);
        }
        found.sort_unstable();
        Ok(found)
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
            if header.first_in_segment {
                self.roll()?;
            }
            let Some((file, position)) = &mut self.file else {
                return Err(Refused::Unsound(end.block));
            };
            file.write_all_at(bytes, *position)?;
            *position += len as u64;
            self.unsaved += len as u64;
            self.held.end = after(&header);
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
            let aside = part_name(log, from, to);
            fs::rename(&self.directory, self.directory.with_file_name(aside))?;
            self.held.before.push((from, to));
            create_directory(&self.directory)?;
        }
        self.held.start = start;
        self.held.end = start;
        self.save()
    }

    /// As `begin_anew`, after a delete or a create. Nothing is missing then. The files of a deleted
    /// stream move into `deleted/`, where no restore looks.
    pub fn begin_stream(&mut self, start: LogStart) -> io::Result<()> {
        self.begin_anew(start)?;
        let deleted = self.directory.with_file_name("deleted");
        for (from, to) in std::mem::take(&mut self.held.before) {
            let name = part_name(self.held.log, from, to);
            let part = self.directory.with_file_name(&name);
            if from == to {
                fs::remove_dir_all(part)?;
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

/// Whether a log's directory is missing, or has neither a checkpoint nor segments.
fn is_unused(directory: &Path, log: LogId) -> io::Result<bool> {
    Ok(!directory.try_exists()?
        || !directory.join("checkpoint").try_exists()? && segments(directory, log)?.is_empty())
}

fn newest_topology(scan: &Scan) -> io::Result<Option<Topology>> {
    let end = scan.held.end.block;
    let Some(segment) = scan.segments.iter().rfind(|one| one.named < end) else {
        return Ok(None);
    };
    let mut file = Padded::open(&segment.path)?;
    let (mut position, mut newest) = (SEGMENT_HEADER as u64, None);
    for _ in segment.named.0..end.0 {
        let (header, bytes) = block_at(&mut file, position)?;
        position += bytes.len() as u64;
        for (batch, prefix) in block::walk(bytes, &header) {
            if prefix.kind == batch::Kind::Config.number() {
                let body = &batch[usize::from(prefix.header_len)..prefix.total_len()];
                newest = Topology::decode(body).map(|it| it.0).or(newest);
            }
        }
    }
    Ok(newest)
}

/// A block of a file that was checked.
fn block_at(file: &mut Padded, position: u64) -> io::Result<(block::BlockHeader, &[u8])> {
    let header = block::read_header(file.view(position, DISK_ALIGNMENT)?)
        .map_err(|_| io::ErrorKind::InvalidData)?;
    let bytes = file.view(position, header.padded_len())?;
    Ok((header, bytes))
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
