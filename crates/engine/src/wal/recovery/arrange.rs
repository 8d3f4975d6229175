//! Decides from the checkpoint and the segment headers which files make up the log.
//!
//! It refuses a file of another log, a file under the wrong name, and a missing file that no other
//! member can replace. It rebuilds damaged segment headers. Read `scan.rs` next.

use super::Past;
use crate::wal::config::Config;
use crate::wal::job::reader::ReadableFile;
use crate::wal::op::{FileEntry, FileName};
use crate::wal::output::RecoveryError;
use crate::wal::read::index::Tail;
use millrace_wire::block::BlockHeader;
use millrace_wire::body::ReplicaHistory;
use millrace_wire::checkpoint::{Checkpoint, History, LogStart};
use millrace_wire::segment::{SegmentHeader, file_name};
use millrace_wire::types::{BlockNo, Epoch, FileId};

/// The fix for a file that a replicated log cannot repair by itself.
pub const DAMAGE_FIX: &str = "restore the file from a copy, with the .dense file of its name if \
    the copy has one, and else without; or stop the node and see `millrace \
    salvage --config FILE --log ORIGIN-SHARD`, after which the others send the rest";

/// The fix for damage in a log that no other node holds.
pub const ALONE_FIX: &str = "restore the file from a copy, with the .dense file of its name if \
    the copy has one, and else without; or stop the node and see what \
    `millrace salvage --config FILE --log ORIGIN-SHARD` can keep; no other node has this log, \
    unless this cluster is in a star: then promote a secondary if this is the primary";

/// A file of the log's directory.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Found {
    pub(crate) entry: FileEntry,
    pub(crate) file: FileId,
    pub(crate) header: Option<SegmentHeader>,
    /// The header of its first block, if there is a sound one.
    pub(crate) first: Option<BlockHeader>,
    /// What that block says of the record before it, if its first batch is sound too.
    pub(crate) epoch_before: Option<Epoch>,
    /// The file's header was damaged and is rebuilt.
    pub(crate) is_rebuilt: bool,
    /// The segment header and the first block are both damaged, so the header must be derived from
    /// the last block of the previous file.
    pub(crate) is_unknown: bool,
    /// The real length of a packed file. `entry` then has the padded one.
    pub(crate) packed_len: Option<u64>,
    /// The padded position after the last block of a packed file.
    pub(crate) packed_end: Option<u64>,
    /// It is packed, and what follows its blocks is damaged or cut off.
    pub(crate) has_bad_table: bool,
}

impl Found {
    pub(crate) fn new(entry: FileEntry) -> Found {
        Found {
            entry,
            file: FileId(0),
            header: None,
            first: None,
            epoch_before: None,
            is_rebuilt: false,
            is_unknown: false,
            packed_len: None,
            packed_end: None,
            has_bad_table: false,
        }
    }

    pub(crate) fn name(&self) -> String {
        match self.entry.name {
            FileName::Checkpoint => "checkpoint".to_owned(),
            FileName::Next => "next.seg".to_owned(),
            FileName::Segment(base) => file_name(base),
        }
    }

    pub(crate) fn place(&self) -> ReadableFile {
        let (file, len) = (self.file, self.entry.len);
        let base = match self.entry.name {
            FileName::Segment(base) => base,
            _ => self.header.unwrap_or_default().base_block,
        };
        ReadableFile { file, len, base }
    }

    /// The part of the file in which a search can find anything.
    pub(crate) fn written_part(&self) -> ReadableFile {
        let place = self.place();
        let len = self
            .entry
            .zeros_from
            .map_or(place.len, |it| it.min(place.len));
        ReadableFile { len, ..place }
    }

    pub(crate) fn refuse(
        &self,
        block: BlockNo,
        position: u64,
        rule: impl Into<String>,
    ) -> RecoveryError {
        RecoveryError {
            file: self.name(),
            position,
            ..refuse_file(block, rule)
        }
    }
}

/// The files that make up the log: the input of the scan.
#[derive(Clone, Debug)]
pub(crate) struct Layout {
    pub(crate) past: Past,
    pub(crate) checkpoint: Checkpoint,
    /// Segments with sound headers, ascending; the last one may be `next.seg`.
    pub(crate) chain: Vec<(Found, SegmentHeader)>,
    /// Index in `chain` of the first segment that is verified block by block.
    pub(crate) scan_at: usize,
    /// Blocks below it are known to have existed.
    pub(crate) known_end: BlockNo,
    /// The last file, if its header is damaged. Any block in it counts as damage.
    pub(crate) suspect: Option<Found>,
    /// Files to free: those below the log start, and a `next.seg` that is not part of `chain`.
    pub(crate) frees: Vec<FileId>,
}

/// Arranges the files, which are sorted by name with `next.seg` at the end.
pub(crate) fn arrange(
    config: &Config,
    past: Past,
    found: Vec<Found>,
) -> Result<Layout, RecoveryError> {
    // A crash has interrupted the deletion of this copy.
    let is_deleted = past.checkpoint.as_ref().is_some_and(|known| known.deleting);
    let (deleted, found): (Vec<Found>, Vec<Found>) = found.into_iter().partition(|_| is_deleted);
    let (next, named): (Vec<Found>, Vec<Found>) = found
        .into_iter()
        .partition(|one| one.entry.name == FileName::Next);
    let known_end = known_end(config, &past);
    let start = past.checkpoint.as_ref().map(|known| known.log_start);
    let (mut chain, suspect) = sound_segments(config, &named, known_end, start)?;
    let checkpoint = checkpoint_for(config, &past, &chain);
    let start = checkpoint.log_start;
    // An interrupted trim may have left segments below the log start.
    let trimmed = chain.partition_point(|(_, header)| header.base_block < start.block);
    let mut frees: Vec<FileId> = chain.drain(..trimmed).map(|(one, _)| one.file).collect();
    frees.extend(deleted.iter().map(|one| one.file));
    // An earlier recovery may have dropped a damaged suffix, and with it the only segment file.
    let given_up = config.repairs && past.history == ReplicaHistory::Lost && chain.is_empty();
    let files_end = match &past.checkpoint {
        _ if config.replaces_files() => start.block,
        Some(known) if given_up => known.scan_from.max(known.high_watermark),
        _ => known_end,
    };
    check_first(&chain, &start, files_end)?;
    for next in next {
        let continues = suspect.is_none()
            && past.history != ReplicaHistory::Blank
            && next.header.is_some_and(|header| {
                header.log == config.log
                    && chain
                        .last()
                        .map_or(start.block, |last| last.1.base_block.next())
                        <= header.base_block
            });
        match next.header {
            Some(header) if continues => chain.push((next, header)),
            _ => frees.push(next.file),
        }
    }
    let scan_from = if past.unsafe_loss {
        start.block
    } else {
        checkpoint.scan_from
    };
    let named = chain
        .iter()
        .filter(|(one, _)| one.entry.name != FileName::Next);
    let below = named.filter(|(_, header)| header.base_block < scan_from);
    // A segment whose header is unknown needs a scan of the segment before it.
    let known = |at: &usize| !chain.get(*at).is_some_and(|(one, _)| one.is_unknown);
    let last = below.count().saturating_sub(1);
    let scan_at = (0..=last).rev().find(known).unwrap_or(0);
    Ok(Layout {
        past,
        checkpoint,
        chain,
        scan_at,
        known_end,
        suspect,
        frees,
    })
}

/// The header of the log's first file, if that is missing and a repair can bring its blocks back.
pub(crate) fn missing_first(
    config: &Config,
    past: &Past,
    found: &[Found],
) -> Option<SegmentHeader> {
    let start = past
        .checkpoint
        .as_ref()
        .filter(|it| !it.deleting)?
        .log_start;
    let name = FileName::Segment(start.block);
    let first = found.iter().find(|one| one.entry.name >= name)?;
    // A file of the wrong name or log is refused instead.
    let is_own = first.header.is_none_or(|it| {
        it.log == config.log && FileName::Segment(it.base_block) == first.entry.name
    });
    (first.entry.name > name && is_own && config.replaces_files())
        .then(|| Tail::at_start(&start).segment(config.log))
}

/// One past the last block that is known to have existed.
fn known_end(config: &Config, past: &Past) -> BlockNo {
    // If completed writes may be lost, the checkpoint can name blocks that never reached the disk.
    if past.unsafe_loss {
        return BlockNo(0);
    }
    let Some(known) = &past.checkpoint else {
        return BlockNo(0);
    };
    let end = known.scan_from.max(known.high_watermark);
    if !config.repairs {
        return end;
    }
    // The blocks that wait for a repair have existed too.
    known
        .faulty
        .iter()
        .map(|(_, end)| *end)
        .fold(end, BlockNo::max)
}

type Chain = Vec<(Found, SegmentHeader)>;

fn sound_segments(
    config: &Config,
    named: &[Found],
    known_end: BlockNo,
    start: Option<LogStart>,
) -> Result<(Chain, Option<Found>), RecoveryError> {
    let mut chain = Vec::with_capacity(named.len());
    for (at, one) in named.iter().enumerate() {
        let FileName::Segment(base) = one.entry.name else {
            unreachable!("only segments are named");
        };
        let sound = one
            .header
            .filter(|header| header.log == config.log && header.base_block == base);
        let existed = base < known_end
            || one.first.is_some_and(|first| first.block == base)
            || config.replaces_files() && at + 1 < named.len();
        let is_trimmed = config.replaces_files() && start.is_some_and(|it| base < it.block);
        // A header that can be read is never replaced, even if it is the wrong one.
        let rebuilt = match one.header {
            None => rebuilt(config, one, base, start),
            Some(_) => None,
        };
        if sound.is_none() && existed && (config.repairs || rebuilt.is_some()) {
            let one = Found {
                is_rebuilt: true,
                is_unknown: rebuilt.is_none(),
                ..*one
            };
            if rebuilt.is_none() && (at == 0 && !is_trimmed || one.header.is_some()) {
                let rule = "the segment's header and its first block are damaged, or another one's";
                return Err(one.refuse(base, 0, rule));
            }
            let by_name = SegmentHeader {
                log: config.log,
                base_block: base,
                ..SegmentHeader::default()
            };
            chain.push((one, rebuilt.unwrap_or(by_name)));
            continue;
        }
        let Some(header) = one.header else {
            let is_last = at + 1 == named.len();
            if is_last && base >= known_end {
                return Ok((chain, Some(*one)));
            }
            let rule = "the segment's header is damaged and its blocks existed";
            return Err(one.refuse(base, 0, rule));
        };
        if header.log != config.log {
            let rule = format!("a segment of log {}, not {}", header.log, config.log);
            return Err(one.refuse(base, 0, rule));
        }
        if header.base_block != base {
            let rule = format!("its header says first block {}", header.base_block);
            return Err(one.refuse(base, 0, rule));
        }
        chain.push((*one, header));
    }
    Ok((chain, None))
}

/// Rebuilds a segment header from the log start or the first block. The scan corrects `prev_epoch`.
fn rebuilt(
    config: &Config,
    one: &Found,
    base: BlockNo,
    start: Option<LogStart>,
) -> Option<SegmentHeader> {
    if let Some(start) = start.filter(|start| start.block == base) {
        return Some(Tail::at_start(&start).segment(config.log));
    }
    let first = one.first.filter(|first| first.block == base)?;
    let none_before = base == BlockNo(0);
    Some(SegmentHeader {
        log: config.log,
        base_block: base,
        base_offset: first.base_offset,
        prev_epoch: if none_before { Epoch(0) } else { first.epoch },
        prev_crc: first.prev_header_crc,
    })
}

/// The checkpoint that was read or, if there is none, one derived from the segments.
fn checkpoint_for(config: &Config, past: &Past, chain: &Chain) -> Checkpoint {
    let mut checkpoint = past.checkpoint.clone().unwrap_or_else(|| {
        let first = chain.first().map(|(_, first)| Tail::before(first));
        let start = first.unwrap_or_default().log_start();
        Checkpoint {
            log: config.log,
            members: config.members.clone(),
            log_start: start,
            scan_from: start.block,
            ..Checkpoint::default()
        }
    });
    if past.history == ReplicaHistory::Lost {
        checkpoint.history = History::Lost;
    }
    checkpoint
}

fn check_first(chain: &Chain, start: &LogStart, known_end: BlockNo) -> Result<(), RecoveryError> {
    let rule = match chain.first() {
        None if known_end <= start.block => return Ok(()),
        Some((_, first)) if first.base_block == start.block => {
            if (first.prev_crc, first.base_offset) == (start.prev_crc, start.offset) {
                return Ok(());
            }
            "the segment does not begin where the checkpoint says"
        }
        _ => "the log's first segment file is missing",
    };
    Err(refuse_file(start.block, rule))
}

/// Refuses the log because of the file that should start with `block`.
pub(crate) fn refuse_file(block: BlockNo, rule: impl Into<String>) -> RecoveryError {
    RecoveryError {
        file: file_name(block),
        position: 0,
        block,
        rule: rule.into(),
        fix: DAMAGE_FIX,
    }
}
