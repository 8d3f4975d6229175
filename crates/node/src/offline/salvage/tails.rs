//! Finds and moves aside a stopped node's *tails*: the log suffixes that the primary cluster lacks.
//!
//! Each block's CRC covers the CRC before it, so a binary search finds the first difference. Before
//! any log changes, all tails are listed in `salvaged/rejoin.json`. After an interruption, the next
//! run reads each tail's original range and target directory from that file. Its report and the
//! moved files are then the same as without the interruption. The caller holds the lock of the data
//! directory.

use super::folder::read_blocks;
use super::{Refill, cut, log_start, partial, read_checkpoint, survey, write_checkpoint};
use crate::atomic_file;
use crate::config::Config;
use crate::datadir::files::{create_directory, sync_directory};
use crate::offline::scan::{Headers, Segment, after, search, segments, walk};
pub use millrace_engine::shard::rejoined::Chain;
use millrace_engine::shard::rejoined::{self, Fork, fork, shared};
use millrace_wire::block::BlockHeader;
use millrace_wire::checkpoint::{History, LogStart};
use millrace_wire::sealed::{self, Contents};
use millrace_wire::streams::Tag;
use millrace_wire::topology::Topology;
use millrace_wire::types::{BlockNo, LogId, ShardId};
use serde::{Deserialize, Serialize};
use std::fs::{self, File};
use std::io::{self, BufRead, BufReader, BufWriter, Read, Write};
use std::ops::Range;
use std::path::{Path, PathBuf};

const JOURNAL: &str = "rejoin.json";

/// The end of a log, from the first block that differs from the primary's.
#[derive(Clone, Debug, Deserialize, Serialize)]
pub struct Tail {
    /// The offsets of its records.
    pub records: Range<u64>,
    /// True if retention has left no block in common with the primary. The whole log is the tail.
    pub is_whole_log: bool,
    shard: u16,
    blocks: Range<u64>,
    /// Identifies the tail: the CRC of its first block. If the tail is the whole log, it is the CRC
    /// of the block before the log start.
    crc: u32,
    /// The number in the name of its directory in `salvaged/`.
    number: u32,
}

/// The tails of one node.
#[derive(Debug)]
pub struct Tails<'a> {
    config: &'a Config,
    /// The tails that an interrupted run had listed.
    begun: Vec<Tail>,
    found: Vec<Tail>,
}

impl<'a> Tails<'a> {
    /// Reads the list of an interrupted run, if there is one.
    pub fn open(config: &'a Config) -> io::Result<Tails<'a>> {
        let (begun, found) = (Vec::new(), Vec::new());
        let mut tails = Tails {
            config,
            begun,
            found,
        };
        let journal = tails.salvaged().join(JOURNAL);
        if journal.try_exists()? {
            let begun = match sealed::read(&fs::read(journal)?, "[") {
                Contents::Checked(text) | Contents::Unchecked(text) => {
                    serde_json::from_str(text).ok()
                }
                Contents::Damaged => None,
            };
            tails.begun = begun.ok_or_else(|| {
                io::Error::other(format!("salvaged/{JOURNAL} is damaged; fix: remove it"))
            })?;
        }
        Ok(tails)
    }

    /// The highest topology in the node's checkpoints; empty if they have none.
    pub fn topology(&self) -> io::Result<Topology> {
        let mut newest = Topology::default();
        let directories = self.config.cluster.logs().map(|log| self.directory(log));
        for directory in directories.filter(|it| it.exists()) {
            let topology = read_checkpoint(&directory)?.and_then(|it| it.topology);
            newest = std::cmp::max_by_key(newest, topology.unwrap_or_default(), |it| it.version);
        }
        Ok(newest)
    }

    /// Whether an earlier run has begun to move tails.
    pub fn was_interrupted(&self) -> bool {
        !self.begun.is_empty()
    }

    /// See [`rejoined::needs_no_leader`].
    pub fn needs_no_leader(&self, log: LogId, committed: BlockNo) -> io::Result<bool> {
        let (directory, cluster) = (self.directory(log), self.config.cluster.id);
        Ok(directory.try_exists()?
            && read_checkpoint(&directory)?
                .is_some_and(|known| rejoined::needs_no_leader(&known, cluster, committed)))
    }

    /// Whether no tail was found.
    pub fn is_empty(&self) -> bool {
        self.found.is_empty()
    }

    /// Compares a log with the primary's, and remembers its tail. Changes no file.
    pub fn find(
        &mut self,
        log: LogId,
        mut primary: impl FnMut(BlockNo) -> io::Result<Chain>,
    ) -> io::Result<Option<Tail>> {
        let directory = self.directory(log);
        if !directory.try_exists()? {
            return Ok(None);
        }
        let (known, files) = (read_checkpoint(&directory)?, segments(&directory, log)?);
        if known.is_none() && files.is_empty() {
            return Ok(None);
        }
        // The segment headers narrow the search, so that only the end of the log is read.
        let starts = starts(log_start(known.as_ref(), &files, log)?, &files);
        let start = starts[shared(&starts, &mut primary)?.saturating_sub(1)];
        let mut boundaries = vec![start];
        let stop = walk(&files, start, log, Headers::Optional, |header| {
            boundaries.push(after(header));
            true
        })?;
        let is_empty = stop.end == starts[0];
        let fork = fork(&boundaries, &mut primary)?;
        // An empty log may start after a block that the primary never had.
        let must_go = !is_empty || starts[0].block.0 > 0;
        let first = match fork {
            Fork::At(at) => Some((boundaries[at], boundaries[at + 1].prev_crc)),
            Fork::Unknown if must_go => Some((starts[0], starts[0].prev_crc)),
            Fork::Unknown | Fork::None => None,
        };
        let found = first.map(|(first, crc)| Tail {
            records: first.offset.0..stop.end.offset.0,
            is_whole_log: fork.takes_whole_log(first.block, starts[0].block),
            shard: log.shard.0,
            blocks: first.block.0..stop.end.block.0,
            crc,
            number: self.unused_number(log),
        });
        // The node may have run since the interruption, so use a tail from `rejoin.json` only if it
        // still matches the log.
        let fits = |it: &&Tail| match &found {
            Some(rest) => rest.crc == it.crc && rest.blocks.end <= it.blocks.end,
            None => stop.end.block.0 == it.blocks.start || is_empty && it.is_whole_log,
        };
        let begun = self
            .begun
            .iter()
            .filter(|it| it.shard == log.shard.0)
            .find(fits);
        if begun.is_none() {
            let mut ends_early = known.is_some_and(|it| it.high_watermark > stop.end.block);
            search(&files, &stop, log, |_| ends_early = true)?;
            if ends_early {
                self.refuse_damage(log)?;
            }
        }
        let tail = begun.cloned().or(found);
        self.found.extend(tail.clone());
        Ok(tail)
    }

    fn refuse_damage(&self, log: LogId) -> io::Result<()> {
        let members = crate::datadir::identity::node_list(self.config)
            .ids()
            .to_vec();
        match survey(&self.directory(log), log, members)?.damage {
            None => Ok(()),
            Some(damage) => Err(io::Error::other(format!(
                "block {} is damaged, so the records after it cannot be compared; fix: run \
                 `millrace salvage --log {log}` first",
                damage.block
            ))),
        }
    }

    /// Visits every block of the tails, including those that an interrupted run has moved.
    pub fn read(
        &self,
        mut visit: impl FnMut(&BlockHeader, &[u8], &Tag) -> io::Result<()>,
    ) -> io::Result<()> {
        for tail in &self.found {
            let log = self.log(tail);
            let (aside, mut files) = (self.aside(log, tail.number), Vec::new());
            if aside.exists() {
                files = segments(&aside, log)?;
            }
            // Prefer a segment's copy in `salvaged/` to the original, which may be partly erased.
            files.extend(segments(&self.directory(log), log)?);
            files.sort_by_key(|it| it.named);
            files.dedup_by_key(|it| it.named);
            let mut starts = files.iter().filter_map(|it| it.start);
            let own = starts.find(|it| it.block.0 == tail.blocks.start);
            let mut next = own.unwrap_or(self.start_before(tail)?);
            let mut tag = Tag::default();
            for file in &files {
                next = read_blocks(file, next, log, &mut tag, |header, bytes, tag| {
                    if tail.blocks.contains(&header.block.0) {
                        visit(header, bytes, tag)
                    } else {
                        Ok(())
                    }
                })?;
            }
            if next.block.0 < tail.blocks.end {
                return Err(io::Error::other(format!(
                    "block {} is missing from {}; fix: restore that directory, or leave out --dump",
                    next.block,
                    aside.display()
                )));
            }
        }
        Ok(())
    }

    /// Moves each log's tail into a directory under `salvaged/`, and returns those directories.
    /// This node may have acknowledged the removed blocks, so it may lose its vote in those
    /// logs; see [`rejoined::keeps_vote`].
    pub fn move_aside(&self) -> io::Result<Vec<PathBuf>> {
        let (salvaged, mut asides) = (self.salvaged(), Vec::new());
        if self.found.is_empty() && self.begun.is_empty() {
            return Ok(asides);
        }
        create_directory(&salvaged)?;
        let journal = salvaged.join(JOURNAL);
        let list = sealed::write(&serde_json::to_string(&self.found)?).into_bytes();
        atomic_file::replace(&journal, &partial(&journal), |file| file.write_all(&list))?;
        for tail in &self.found {
            let (log, start) = (self.log(tail), self.start_before(tail)?);
            let (directory, aside) = (self.directory(log), self.aside(log, tail.number));
            let (cluster, is_whole) = (self.config.cluster.id, tail.is_whole_log);
            let keeps_vote = read_checkpoint(&directory)?
                .is_some_and(|known| rejoined::keeps_vote(&known, cluster, is_whole));
            // The cut takes the vote, so that a log which is left half cut has none.
            if is_whole {
                cut(
                    &directory,
                    log,
                    start,
                    start.block,
                    Refill::FromPeers,
                    &aside,
                )?;
                forget_start(&directory)?;
            } else {
                let from = BlockNo(tail.blocks.start);
                cut(&directory, log, start, from, Refill::FromPeers, &aside)?;
            }
            if keeps_vote {
                restore_vote(&directory)?;
            }
            asides.push(aside);
        }
        fs::remove_file(journal)?;
        sync_directory(&salvaged)?;
        Ok(asides)
    }

    /// The start of the last segment that the log keeps.
    fn start_before(&self, tail: &Tail) -> io::Result<LogStart> {
        let log = self.log(tail);
        let directory = self.directory(log);
        let (known, files) = (read_checkpoint(&directory)?, segments(&directory, log)?);
        let first = log_start(known.as_ref(), &files, log)?;
        let mut starts = starts(first, &files).into_iter();
        Ok(starts
            .rfind(|it| it.block.0 < tail.blocks.start)
            .unwrap_or(first))
    }

    fn log(&self, tail: &Tail) -> LogId {
        LogId {
            origin: self.config.cluster.origin,
            shard: ShardId(tail.shard),
        }
    }

    fn directory(&self, log: LogId) -> PathBuf {
        self.config.node.data_dir.join(log.to_string())
    }

    fn salvaged(&self) -> PathBuf {
        self.config.node.data_dir.join("salvaged")
    }

    fn unused_number(&self, log: LogId) -> u32 {
        let unused = (1..).find(|it| !self.aside(log, *it).exists());
        unused.expect("numbers do not end")
    }

    fn aside(&self, log: LogId, number: u32) -> PathBuf {
        self.salvaged().join(format!("{log}-rejoin-{number}"))
    }
}

/// The boundaries at which a walk can start.
fn starts(first: LogStart, files: &[Segment]) -> Vec<LogStart> {
    let later = files
        .iter()
        .filter_map(|it| it.start)
        .filter(|it| it.block > first.block);
    [first].into_iter().chain(later).collect()
}

fn restore_vote(directory: &Path) -> io::Result<()> {
    let mut known = read_checkpoint(directory)?.ok_or(io::ErrorKind::NotFound)?;
    known.sequence += 1;
    known.history = History::Whole;
    write_checkpoint(directory, &known)
}

/// See [`rejoined::forget_start`].
fn forget_start(directory: &Path) -> io::Result<()> {
    let Some(mut known) = read_checkpoint(directory)? else {
        return Ok(());
    };
    let start = rejoined::forget_start(&mut known);
    for trimmed in segments(directory, known.log)?
        .iter()
        .filter(|it| it.named < start)
    {
        fs::remove_file(&trimmed.path)?;
    }
    sync_directory(directory)?;
    write_checkpoint(directory, &known)
}

/// Writes a file durably and atomically. Fails if the file exists with other content.
pub fn write_once(
    path: &Path,
    fill: impl FnOnce(&mut dyn Write) -> io::Result<()>,
) -> io::Result<()> {
    let taken = || io::Error::other("it exists with other content; fix: name a new file");
    let old = fs::symlink_metadata(path).ok();
    if old.as_ref().is_some_and(|it| !it.is_file()) {
        return Err(taken());
    }
    let temporary = partial(path);
    atomic_file::replace(path, &temporary, |file| {
        file.set_permissions(std::os::unix::fs::PermissionsExt::from_mode(0o600))?;
        let mut out = BufWriter::new(file);
        fill(&mut out)?;
        out.flush()?;
        if old.is_some_and(|it| it.len() > 0) && !are_equal(path, &temporary)? {
            return Err(taken());
        }
        Ok(())
    })
}

fn are_equal(one: &Path, other: &Path) -> io::Result<bool> {
    let (one, mut other) = (File::open(one)?, File::open(other)?);
    let mut is_equal = one.metadata()?.len() == other.metadata()?.len();
    let mut one = BufReader::new(one);
    while is_equal && !one.fill_buf()?.is_empty() {
        let mut bytes = vec![0; one.buffer().len()];
        other.read_exact(&mut bytes)?;
        is_equal = bytes == one.buffer();
        one.consume(bytes.len());
    }
    Ok(is_equal)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The local log holds blocks 2 to 7. The primary's differs from block `from` on.
    #[test]
    fn a_fork_is_found_unless_retention_hides_it() {
        let boundary = |block| LogStart {
            block: BlockNo(block),
            ..LogStart::default()
        };
        let boundaries: Vec<LogStart> = (2..=8).map(boundary).collect();
        for (kept, from, expected) in [
            (0..20, 5, Fork::At(3)),
            (5..6, 5, Fork::At(3)),
            (0..20, 2, Fork::At(0)),
            (0..20, 7, Fork::At(5)),
            (0..20, 8, Fork::None),
            (0..5, 5, Fork::None),
            (6..20, 5, Fork::Unknown),
            (9..20, 15, Fork::Unknown),
            (0..20, 1, Fork::Unknown),
        ] {
            let mut primary = |BlockNo(end)| {
                io::Result::Ok(match end {
                    _ if end < kept.start => Chain::Trimmed,
                    _ if end > kept.end => Chain::NotCommitted,
                    _ => Chain::Crc((end > from).into()),
                })
            };
            assert_eq!(
                fork(&boundaries, &mut primary).unwrap(),
                expected,
                "{kept:?}, {from}"
            );
        }
    }
}
