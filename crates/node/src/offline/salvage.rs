//! Truncates a log of a stopped node when no peer can repair it, or when replicas have diverged.
//!
//! The WAL's own code decides what is damaged (`scan.rs`). Only an operator drops committed data,
//! as a deliberate choice. Nothing is deleted, so the bytes can still be inspected: the removed
//! part goes to `data_dir/salvaged/<log>-<n>/`. The caller holds the lock of the data directory.
//!
//! An interrupted run can be repeated because of this order: copy the files that will change; mark
//! the checkpoint; move the later segments, last one first; zero the rest of the last segment;
//! write the final checkpoint. While the checkpoint is marked, a log without peers refuses to
//! start. A log with peers counts its *history as lost*: it must catch up before it votes.

pub mod folder;
pub mod tails;

use super::padded::unpack;
pub use super::scan::Damage;
use super::scan::{Headers, Segment, dry_run, header_at, search, segments, walk};
use crate::atomic_file;
use crate::datadir::checkpoint_file::{read_checkpoint, write_checkpoint};
use crate::datadir::dense;
use crate::datadir::files::{create_directory, rename_new, sync_directory};
use crate::datadir::hard_links::open_unshared;
use crate::datadir::unreadable::read_at;
use millrace_engine::replica::fresh_epoch;
use millrace_engine::shard::rejoined::checkpoint_after_cut;
use millrace_engine::wal::{ALONE_FIX, Config};
use millrace_wire::block::BlockHeader;
use millrace_wire::checkpoint::{Checkpoint, History, LogStart};
use millrace_wire::limits::SEGMENT_HEADER;
use millrace_wire::types::{BlockNo, LogId, NodeId, Offset, OriginId, Time};
use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::time::SystemTime;

/// Bytes copied or zeroed at once.
const CHUNK: u64 = 1 << 20;

/// Valid blocks after the damage.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Behind {
    /// The number of valid blocks.
    pub blocks: u64,
    /// The number of records in those blocks.
    pub records: u64,
    /// One past the highest block number.
    pub end: BlockNo,
}

/// What a log's files hold.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Survey {
    /// First block kept.
    pub log_start: BlockNo,
    /// Blocks below it are valid and contiguous.
    pub sound_end: BlockNo,
    /// The offset after the last record of the valid blocks.
    pub sound_offset: Offset,
    /// The damage that ends the valid blocks, if later blocks are known to have existed. Otherwise
    /// the log ends cleanly or in a torn tail, which the next start handles.
    pub damage: Option<Damage>,
    /// The valid blocks after the damage.
    pub behind: Behind,
}

/// The truncated part of a log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct GivenUp {
    /// Where it lies now.
    pub aside: PathBuf,
    /// The log ends here.
    pub end: BlockNo,
}

/// Whether a node other than this one votes for the log in `directory`. Without a roster, a node of
/// a cluster with a layout must assume so.
pub fn has_peers(config: &crate::config::Config, directory: &Path) -> bool {
    let follows_list = crate::datadir::identity::follows_list(config);
    match read_checkpoint(directory).ok().flatten() {
        Some(known) if follows_list || known.roster.is_some() => {
            known.has_other_voter(config.node.id)
        }
        _ => follows_list || crate::datadir::identity::node_list(config).has_peers(),
    }
}

/// Checks every block of a log. `members` are used if the checkpoint is lost.
pub fn survey(directory: &Path, log: LogId, members: Vec<NodeId>) -> io::Result<Survey> {
    let known = read_checkpoint(directory)?;
    let segments = segments(directory, log)?;
    let start = log_start(known.as_ref(), &segments, log)?;
    // This configuration disables repair, so recovery returns an error for any damage it finds.
    let mut config = Config::with_defaults(log, members);
    if let Some(known) = known {
        (config.members, config.boot_id) = (known.members, known.boot_id);
    }
    let verdict = dry_run(directory, config)?;
    let end = match &verdict {
        Ok(recovered) => recovered.log_end,
        Err(refusal) if refusal.fix == ALONE_FIX && refusal.block >= start.block => refusal.block,
        // Truncation cannot fix other errors, such as a format that is too new.
        Err(refusal) => return Err(io::Error::other(refusal.to_string())),
    };
    // Recovery does not check old segments, so this walk may find damage that recovery missed.
    let is_kept = |header: &BlockHeader| header.block < end;
    let stop = walk(&segments, start, log, Headers::Optional, is_kept)?;
    let damage = if stop.end.block < end {
        Some(stop.damage(directory, &segments))
    } else {
        verdict.err().map(|refusal| Damage {
            file: directory.join(refusal.file),
            position: refusal.position,
            block: refusal.block,
            rule: refusal.rule,
        })
    };
    let mut behind = Behind::default();
    search(&segments, &stop, log, |header| {
        behind.blocks += 1;
        behind.records += u64::from(header.record_count);
        behind.end = behind.end.max(header.block.next());
    })?;
    Ok(Survey {
        log_start: start.block,
        sound_end: stop.end.block,
        sound_offset: stop.end.offset,
        damage,
        behind,
    })
}

/// The first block to remove in order to drop all records from `offset` on. Blocks without records
/// directly before the dropped records are removed too.
pub fn block_at(directory: &Path, log: LogId, offset: Offset) -> io::Result<BlockNo> {
    let known = read_checkpoint(directory)?;
    let segments = segments(directory, log)?;
    let start = log_start(known.as_ref(), &segments, log)?;
    let mut from = start.block;
    walk(&segments, start, log, Headers::Optional, |header| {
        if header.record_count > 0 && header.end_offset <= offset {
            from = header.block.next();
        }
        header.end_offset <= offset
    })?;
    Ok(from)
}

/// Truncates a log at `from` and moves the rest aside. Blocks below `from` must be sound. With
/// `lost` the replica's history counts as lost, so it must catch up before it votes. `cluster` is
/// the node's own.
pub fn give_up(
    directory: &Path,
    cluster: OriginId,
    log: LogId,
    from: BlockNo,
    lost: bool,
) -> io::Result<GivenUp> {
    let known = read_checkpoint(directory)?;
    let segments = segments(directory, log)?;
    let start = log_start(known.as_ref(), &segments, log)?;
    let aside = unused_aside(directory, log);
    let is_mirror = |it: &Checkpoint| it.topology.as_ref().is_some_and(|it| it.primary != cluster);
    let refill = match lost {
        true => Refill::FromPeers,
        false if known.as_ref().is_some_and(is_mirror) => Refill::FromPrimary,
        false => Refill::WithNewRecords,
    };
    cut(directory, log, start, from, refill, &aside)?;
    Ok(GivenUp { aside, end: from })
}

/// How a truncated log goes on.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Refill {
    /// Its history counts as lost until it has caught up.
    FromPeers,
    /// It is the only replica of a mirror.
    FromPrimary,
    /// Other records get the same offsets. As after a restore, they begin with a fresh epoch, which
    /// tells Kafka's groups that their offsets may lie past the cut.
    WithNewRecords,
}

/// Does the work of [`give_up`], and checks the blocks from `start` on. With the same `aside`, it
/// continues an interrupted run.
fn cut(
    directory: &Path,
    log: LogId,
    start: LogStart,
    from: BlockNo,
    refill: Refill,
    aside: &Path,
) -> io::Result<()> {
    let lost = refill == Refill::FromPeers;
    let known = read_checkpoint(directory)?;
    let segments = segments(directory, log)?;
    let is_kept = |header: &BlockHeader| header.block < from;
    let stop = walk(&segments, start, log, Headers::Optional, is_kept)?;
    if stop.end.block != from {
        let (end, from) = (stop.end.block, from.0);
        let text = format!("blocks are sound below {end} only; block {from} cannot be the end");
        return Err(io::Error::new(io::ErrorKind::InvalidInput, text));
    }
    dense::empty_all(directory)?;
    create_directory(aside.parent().expect("it lies in salvaged/"))?;
    create_directory(aside)?;
    let cut = segments
        .get(stop.at)
        .filter(|one| stop.position > SEGMENT_HEADER as u64 && one.named < from);
    copy(&directory.join("checkpoint"), aside)?;
    if let Some(cut) = cut {
        copy(&cut.path, aside)?;
    }
    // An interrupted run may have renamed a copy without syncing the directory.
    sync_directory(aside)?;
    if let Some((cut, start)) = cut.zip(stop.last_start) {
        unpack(&cut.path, &header_at(log, &start))?;
    }
    if let Some(known) = &known {
        write_checkpoint(directory, &checkpoint_during_cut(known, from, lost))?;
    }
    let moved = segments.iter().rev().filter(|one| one.named >= from);
    for one in moved {
        rename_new(
            &one.path,
            &aside.join(one.path.file_name().unwrap_or_default()),
        )?;
        sync_directory(directory)?;
    }
    sync_directory(aside)?;
    if let Some(cut) = cut {
        zero_from(&cut.path, stop.position, cut.len)?;
    }
    if let Some(mut known) = known {
        if refill == Refill::WithNewRecords {
            let now = SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default();
            let fresh = fresh_epoch(known.promised, Time(now.as_micros() as u64));
            (known.promised, known.vote) = (fresh, None);
        }
        write_checkpoint(directory, &checkpoint_after_cut(known, from, lost))?;
    }
    Ok(())
}

/// The checkpoint that marks a truncation in progress. For a replica it marks the history as lost.
/// For a log without peers it claims a block beyond `from`, so that recovery refuses the log.
fn checkpoint_during_cut(known: &Checkpoint, from: BlockNo, lost: bool) -> Checkpoint {
    let known = known.clone();
    let high_watermark = if lost {
        known.high_watermark
    } else {
        known.high_watermark.max(from.next())
    };
    Checkpoint {
        sequence: known.sequence + 1,
        high_watermark,
        history: if lost { History::Lost } else { known.history },
        clean: false,
        ..known
    }
}

/// Where the log begins: as the checkpoint says, else where its first sound file does.
fn log_start(known: Option<&Checkpoint>, segments: &[Segment], log: LogId) -> io::Result<LogStart> {
    if let Some(known) = known {
        if known.log != log {
            let text = format!("the directory holds log {}, not {log}", known.log);
            return Err(io::Error::new(io::ErrorKind::InvalidData, text));
        }
        return Ok(known.log_start);
    }
    let first = segments.first().and_then(|one| one.start);
    first.ok_or_else(|| {
        let text = "neither its checkpoint nor its first file says where the log begins";
        io::Error::new(io::ErrorKind::InvalidData, text)
    })
}

/// Copies a file into another directory, unless it is there already. Unreadable bytes become 0xFF.
fn copy(path: &Path, to: &Path) -> io::Result<()> {
    let to = to.join(path.file_name().unwrap_or_default());
    if to.try_exists()? {
        return Ok(());
    }
    let from = File::open(path)?;
    let len = from.metadata()?.len();
    let mut bytes = vec![0; CHUNK as usize];
    atomic_file::replace(&to, &partial(&to), |copied| {
        for at in (0..len).step_by(CHUNK as usize) {
            let piece = &mut bytes[..CHUNK.min(len - at) as usize];
            read_at(&from, piece, at)?;
            copied.write_all_at(piece, at)?;
        }
        Ok(())
    })
}

/// The name of a file until it is complete.
fn partial(path: &Path) -> PathBuf {
    path.with_added_extension("partial")
}

/// An unused directory name for the truncated part of a log.
fn unused_aside(directory: &Path, log: LogId) -> PathBuf {
    let data = directory.parent().unwrap_or(Path::new("."));
    let salvaged = data.join("salvaged");
    let name = |number: u32| salvaged.join(format!("{log}-{number}"));
    let unused = (1..).map(name).find(|path| !path.exists());
    unused.expect("numbers do not end")
}

/// Zeroes a file from `from` on. Works backwards, so that no valid block follows an erased one.
fn zero_from(path: &Path, from: u64, len: u64) -> io::Result<()> {
    let file = open_unshared(path)?;
    let zeros = vec![0; CHUNK as usize];
    let mut end = len;
    while end > from {
        let begin = end.saturating_sub(CHUNK).max(from);
        file.write_all_at(&zeros[..(end - begin) as usize], begin)?;
        file.sync_all()?;
        end = begin;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Between the two checkpoints of a truncation, a replica's history counts as lost. A log
    /// without peers ends earlier than its checkpoint claims.
    #[test]
    fn an_interrupted_cut_is_known_by_its_checkpoint() {
        let known = Checkpoint {
            sequence: 7,
            scan_from: BlockNo(3),
            high_watermark: BlockNo(3),
            history: History::Whole,
            clean: true,
            ..Checkpoint::default()
        };
        let from = BlockNo(20);
        let member = checkpoint_during_cut(&known, from, true);
        assert_eq!((member.history, member.clean), (History::Lost, false));
        assert_eq!(member.high_watermark, BlockNo(3), "nothing is claimed");
        let alone = checkpoint_during_cut(&known, from, false);
        assert_eq!((alone.history, alone.clean), (History::Whole, false));
        assert!(alone.high_watermark > from, "the log does not start");
        for (begun, lost) in [(member, true), (alone, false)] {
            let ended = checkpoint_after_cut(begun.clone(), from, lost);
            assert!(ended.high_watermark <= from && ended.scan_from <= from);
            assert!(ended.sequence > begun.sequence);
        }
    }
}
