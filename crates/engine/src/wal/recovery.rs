//! Opens a log: reads the checkpoint and the segment headers, scans, and makes the result durable.
//!
//! No file changes on the disk until the scan has accepted the log. A log with neither a valid
//! checkpoint nor segments is *blank* (new). A log with segments but no valid checkpoint may have
//! lost votes and blocks. Such a loss is also assumed after an unclean stop and a reboot, if
//! `writes_survive` was off. Read `arrange.rs`, `scan.rs` and `start.rs` next.

pub(super) mod arrange;
mod scan;
mod start;
mod traces;

#[cfg(test)]
mod damaged_start_tests;
#[cfg(test)]
mod tests;
#[cfg(test)]
mod traces_tests;

use super::config::Config;
use super::disk::{Purpose, Work};
use super::files::Files;
use super::job::reader::ReadableFile;
use super::job::steps::Step;
use super::job::walk::sound_header;
use super::op::{DiskOp, FileEntry, FileName};
use super::output::{Recovered, RecoveryError};
use super::write::saver::{CHECKPOINT, read_copies};
use crate::buffers::Buffers;
use crate::journal::Switch;
use arrange::{Found, arrange, missing_first};
use millrace_wire::all_zero;
use millrace_wire::body::ReplicaHistory;
use millrace_wire::checkpoint::{self, Checkpoint, History, Journalled};
use millrace_wire::limits::{BLOCK_HEADER, CHECKPOINT_COPY, DISK_ALIGNMENT, SEGMENT_HEADER};
use millrace_wire::types::BlockNo;
use millrace_wire::{crc_with_zeroed, segment};
use scan::Scan;

/// Why recovery cannot continue.
#[derive(Debug)]
pub(crate) enum Halt {
    /// It waits for the disk.
    Wait,
    Refused(RecoveryError),
}

impl From<RecoveryError> for Halt {
    fn from(refusal: RecoveryError) -> Halt {
        Halt::Refused(refusal)
    }
}

/// What is known from the checkpoint file alone.
#[derive(Clone, Debug)]
pub(crate) struct Past {
    pub(crate) checkpoint: Option<Checkpoint>,
    pub(crate) first_copy: u64,
    pub(crate) history: ReplicaHistory,
    /// A power loss may have dropped completed writes, so blocks that the checkpoint refers to may
    /// be absent without any damage.
    pub(crate) unsafe_loss: bool,
    /// The position of a checkpoint copy that is invalid and not all zero.
    pub(crate) rotten_copy: Option<u64>,
}

#[derive(Debug)]
enum Stage {
    Checkpoint,
    /// Reads the segment headers. The number counts the files opened so far.
    Headers(Past, usize),
    Scan(Box<Scan>),
    Settle(Recovered),
    Save(Recovered),
}

#[derive(Debug)]
pub(crate) struct Recovery {
    stage: Stage,
    found: Vec<Found>,
}

impl Recovery {
    pub(crate) fn new(entries: &[FileEntry]) -> Recovery {
        let mut found: Vec<Found> = entries.iter().copied().map(Found::new).collect();
        found.retain(|one| one.entry.name != FileName::Checkpoint);
        found.sort_by_key(|one| (one.entry.name == FileName::Next, one.entry.name));
        let stage = Stage::Checkpoint;
        Recovery { stage, found }
    }

    pub(crate) fn run(
        &mut self,
        files: &mut Files,
        buffers: &dyn Buffers,
    ) -> Result<Recovered, Halt> {
        while files.steps.is_empty() {
            self.stage = match &mut self.stage {
                Stage::Checkpoint => {
                    let bytes = files.reader.get_all(CHECKPOINT, buffers);
                    let past = self.past(&files.config, bytes.ok_or(Halt::Wait)?)?;
                    files
                        .config
                        .follow(&past.checkpoint.clone().unwrap_or_default());
                    Stage::Headers(past, 0)
                }
                Stage::Headers(past, open) => {
                    if let Some(last) = self.found[..*open].last_mut() {
                        read_headers(last, files, buffers)?;
                    }
                    if let Some(next) = self.found.get_mut(*open) {
                        let (file, name) = (files.disk.new_file(), next.entry.name);
                        next.file = file;
                        *open += 1;
                        let op = |ticket| DiskOp::Open { ticket, file, name };
                        files.disk.submit(Purpose::Background(Work::Recover), op);
                        break;
                    }
                    if let Some(header) = missing_first(&files.config, past, &self.found) {
                        create_first(header, &mut self.found, files);
                        *open += 1;
                        break;
                    }
                    let layout = arrange(&files.config, past.clone(), self.found.clone())?;
                    Stage::Scan(Box::new(Scan::new(&files.config, layout)))
                }
                Stage::Scan(scan) => {
                    let scanned = scan.run(&mut files.reader, buffers)?;
                    Stage::Settle(start::install(scanned, files))
                }
                Stage::Settle(recovered) => {
                    start::first_save(recovered, files);
                    Stage::Save(recovered.clone())
                }
                Stage::Save(recovered) => return Ok(recovered.clone()),
            };
        }
        Err(Halt::Wait)
    }

    /// The file that was just opened is packed, and its blocks reach `end` with their padding.
    pub(crate) fn on_packed(&mut self, end: u64, files: &mut Files) {
        let Stage::Headers(_, open) = self.stage else {
            panic!("files are opened in one stage only");
        };
        let found = &mut self.found[open - 1];
        (found.packed_len, found.packed_end) = (Some(found.entry.len), Some(end));
        // With its real length it would pass for a file that was cut short.
        found.entry = FileEntry::new(found.entry.name, end.max(files.config.segment_bytes));
        // The right header is known only after the scan.
        files.disk.note_packed(found.file, Default::default());
    }

    fn past(&self, config: &Config, bytes: &[u8]) -> Result<Past, RecoveryError> {
        for at in [0, CHECKPOINT_COPY] {
            refuse_version(&bytes[at..], b"MRCP", "checkpoint", at as u64, BlockNo(0))?;
        }
        let mut past = Past {
            checkpoint: None,
            first_copy: 0,
            history: ReplicaHistory::Lost,
            unsafe_loss: false,
            rotten_copy: None,
        };
        let is_next = |one: &Found| one.entry.name == FileName::Next;
        // The second copy is all zero in a log that was never created.
        let is_new = all_zero(&bytes[CHECKPOINT_COPY..]) && self.found.iter().all(is_next);
        match read_copies(bytes) {
            None if is_new => past.history = ReplicaHistory::Blank,
            None => {}
            Some((saved, first_copy)) => {
                check_identity(config, &saved)?;
                check_replayed(config, &saved)?;
                // Writes may be lost if `writes_survive` is off now or was off in the last run.
                let volatile = saved.volatile || !config.writes_survive;
                past.unsafe_loss = volatile && !saved.clean && saved.boot_id != config.boot_id;
                if !past.unsafe_loss && saved.history == History::Whole {
                    past.history = ReplicaHistory::Whole;
                }
                (past.checkpoint, past.first_copy) = (Some(saved), first_copy);
                past.rotten_copy = rotten_copy(bytes);
            }
        }
        Ok(past)
    }
}

fn check_identity(config: &Config, checkpoint: &Checkpoint) -> Result<(), RecoveryError> {
    let has_moved = checkpoint.roster.is_some() || checkpoint.members.is_empty();
    let (rule, fix) = if checkpoint.log != config.log {
        let (found, wanted) = (checkpoint.log, config.log);
        let rule = format!("the directory holds log {found}, log {wanted} was expected");
        (rule, "correct data_dir, or the directory's name")
    } else if checkpoint.members != config.members && !config.members.is_empty() && !has_moved {
        let ids = |list: &[millrace_wire::types::NodeId]| {
            let list: Vec<String> = list.iter().map(ToString::to_string).collect();
            list.join(", ")
        };
        let (found, wanted) = (ids(&checkpoint.members), ids(&config.members));
        let rule = format!("the log's members are [{found}], the configuration says [{wanted}]");
        (rule, "restore the former [[cluster.nodes]]")
    } else {
        return Ok(());
    };
    Err(RecoveryError {
        file: "checkpoint".to_owned(),
        position: 0,
        block: BlockNo(0),
        rule,
        fix,
    })
}

/// A log that is opened again may name its core's journal, which holds none of its blocks by then.
fn check_replayed(config: &Config, checkpoint: &Checkpoint) -> Result<(), RecoveryError> {
    let own = config.journal.as_ref().map(Switch::number);
    match checkpoint.journal {
        Some(Journalled::In(number)) if Some(number) != own => Err(RecoveryError {
            file: "checkpoint".to_owned(),
            position: 0,
            block: checkpoint.scan_from,
            rule: format!("the newest blocks are still in the file {number}.journal"),
            fix: "remove the cause that the line `the journal is not replayed` in the node's log \
                  names, and restart the node",
        }),
        _ => Ok(()),
    }
}

/// Puts an empty file in the place of the log's first one. The scan then finds it damaged.
fn create_first(header: segment::SegmentHeader, found: &mut Vec<Found>, files: &mut Files) {
    let (name, len) = (
        FileName::Segment(header.base_block),
        files.config.segment_bytes,
    );
    let first = Found {
        file: files.disk.new_file(),
        header: Some(header),
        ..Found::new(FileEntry::new(name, len))
    };
    files
        .steps
        .push(Work::Settle, [Step::Create(first.file, header)]);
    let at = found.iter().position(|one| one.entry.name > name);
    found.insert(at.expect("a later segment exists"), first);
}

/// Reads the header of a segment file and that of its first block.
fn read_headers(found: &mut Found, files: &mut Files, buffers: &dyn Buffers) -> Result<(), Halt> {
    let len = 2 * SEGMENT_HEADER as u64;
    let bytes = files.reader.get_all(
        ReadableFile {
            len,
            ..found.place()
        },
        buffers,
    );
    let bytes = bytes.ok_or(Halt::Wait)?;
    if found.packed_len.is_some()
        && let Some((header, _)) = segment::read_packed(bytes)
    {
        (found.header, found.has_bad_table) = (Some(header), true);
    } else {
        refuse_version(bytes, b"MRSG", &found.name(), 0, BlockNo(0))?;
        found.header = segment::read(bytes);
    }
    found.first = sound_header(&bytes[SEGMENT_HEADER..], files.config.log);
    let first_batch = &bytes[SEGMENT_HEADER + BLOCK_HEADER..];
    found.epoch_before = found
        .first
        .and(millrace_wire::batch::epoch_before(first_batch));
    Ok(())
}

/// The position of a checkpoint copy that is damaged, or torn by a crash.
fn rotten_copy(bytes: &[u8]) -> Option<u64> {
    let mut copies = [0, CHECKPOINT_COPY].into_iter();
    let rotten = copies.find(|at| {
        let copy = &bytes[*at..*at + CHECKPOINT_COPY];
        checkpoint::read(copy).is_none() && !all_zero(copy)
    });
    rotten.map(|at| at as u64)
}

/// Refuses a sound header of an unknown version, so that it is never erased as torn. In every
/// version the CRC is at byte 8, and the length of a block header at byte 6.
pub(crate) fn refuse_version(
    bytes: &[u8],
    magic: &[u8; 4],
    file: &str,
    position: u64,
    block: BlockNo,
) -> Result<(), RecoveryError> {
    if bytes.len() < BLOCK_HEADER || &bytes[..4] != magic || bytes[4] == 1 {
        return Ok(());
    }
    if magic == b"MRCP" && checkpoint::read(bytes).is_some() {
        return Ok(());
    }
    let len = match magic {
        b"MRBK" => usize::from(u16::from_le_bytes([bytes[6], bytes[7]])),
        _ => DISK_ALIGNMENT,
    };
    let whole = (BLOCK_HEADER..=bytes.len()).contains(&len);
    if !whole || crc_with_zeroed(&bytes[..len], 8).to_le_bytes() != bytes[8..12] {
        return Ok(());
    }
    Err(RecoveryError {
        file: file.to_owned(),
        position,
        block,
        rule: format!("format version {}, known here is 1", bytes[4]),
        fix: "start the version that wrote it",
    })
}
