//! Finds every intact block in the files of a log, and the offsets that the files lack.
//!
//! A block is *intact* if the CRCs of its header and its batches are right. It needs no segment
//! header, table, padding, checkpoint or earlier block, so damage costs only the blocks that it
//! touches. Read `dump.rs` and `backup/rescue.rs` next.

use super::owner::{Loss, Owner};
use super::padded::Padded;
use super::scan::{Segment, segments};
use crate::atomic_file;
use crate::datadir::checkpoint_file::read_checkpoint;
use millrace_wire::block::{self, BlockHeader};
use millrace_wire::limits::{BLOCK_HEADER, DISK_ALIGNMENT, SEGMENT_HEADER};
use millrace_wire::streams::{LogKind, Tag};
use millrace_wire::types::{BlockNo, LogId};
use std::ops::Range;
use std::path::Path;
use std::{fs, io};

/// A backup's spare copy of a log's newest tag, after its CRC. Without it, one damaged block could
/// take the stream's name from a whole segment.
pub(super) const TAG_FILE: &str = "tag";

/// Every offset of a log.
pub(super) const ALL_OFFSETS: Range<u64> = 0..u64::MAX;

/// Reads the intact blocks of one file, ascending.
pub(super) struct Blocks {
    file: Padded,
    log: LogId,
    /// Blocks begin at multiples of this.
    alignment: u64,
    /// The position and the block after the last sound header.
    position: u64,
    next: BlockNo,
    /// That header's end offset, even if its batches are damaged.
    end_offset: u64,
}

impl Blocks {
    pub(super) fn open(segment: &Segment, log: LogId) -> io::Result<Blocks> {
        let is_padded = !segment.is_packed && segment.start.is_some();
        Ok(Blocks {
            file: Padded::raw(&segment.path, &segment.patch)?,
            log,
            alignment: if is_padded { DISK_ALIGNMENT as u64 } else { 1 },
            position: SEGMENT_HEADER as u64,
            next: segment.named,
            end_offset: 0,
        })
    }

    /// The next intact block, without its padding.
    pub(super) fn next(&mut self) -> io::Result<Option<(BlockHeader, &[u8])>> {
        while let Some((at, header)) = self.find_header()? {
            let (len, end) = (header.used_len as usize, at + u64::from(header.used_len));
            self.position = end.next_multiple_of(self.alignment);
            (self.next, self.end_offset) = (header.block.next(), header.end_offset.0);
            if end <= self.file.len()
                && block::check_batches(self.file.view(at, len)?, &header).is_ok()
            {
                return Ok(Some((header, self.file.view(at, len)?)));
            }
        }
        Ok(None)
    }

    fn find_header(&mut self) -> io::Result<Option<(u64, BlockHeader)>> {
        let mut at = self.position;
        while at + BLOCK_HEADER as u64 <= self.file.len() {
            // A lower number is a leftover in a reused file. A higher one needs room for the blocks
            // before it, or it is a record that looks like a block.
            let last = self
                .next
                .0
                .saturating_add((at - self.position) / BLOCK_HEADER as u64);
            if let Ok(header) = block::read_header(self.file.view(at, BLOCK_HEADER)?)
                && header.log == self.log
                && (self.next.0..=last).contains(&header.block.0)
            {
                return Ok(Some((at, header)));
            }
            at += self.alignment;
        }
        Ok(None)
    }
}

/// The segments in a folder that may be missing.
pub(super) fn files(folder: &Path, log: LogId) -> io::Result<Vec<Segment>> {
    if !folder.try_exists()? {
        return Ok(Vec::new());
    }
    segments(folder, log)
}

/// The tag with which a segment begins. Each stream begins with a new segment.
pub(super) fn first_tag(segment: &Segment, log: LogId) -> io::Result<Option<Tag>> {
    let mut blocks = Blocks::open(segment, log)?;
    Ok(blocks
        .next()?
        .and_then(|(header, bytes)| Tag::in_block(bytes, &header)))
}

pub(super) fn write_spare_tag(folder: &Path, tag: &Tag) -> io::Result<()> {
    if spare_tag(folder) == Some(*tag) {
        return Ok(());
    }
    let body = tag.encode();
    let crc = crc32fast::hash(&body).to_le_bytes();
    atomic_file::write(&folder.join(TAG_FILE), &[&crc, &body[..]].concat())
}

pub(super) fn spare_tag(folder: &Path) -> Option<Tag> {
    let bytes = fs::read(folder.join(TAG_FILE)).ok()?;
    let (crc, body) = bytes.split_first_chunk()?;
    Tag::decode(body).filter(|_| crc32fast::hash(body).to_le_bytes() == *crc)
}

/// The files of one log, and what they should hold.
pub(super) struct Remains {
    log: LogId,
    kind: Option<LogKind>,
    files: Vec<Segment>,
    /// Ascending by the start of their streams.
    tags: Vec<Tag>,
    /// Offsets that the files once held.
    expected: Option<Range<u64>>,
    /// The end of the blocks that a checkpoint proves, if their offsets are not known.
    proven_end: Option<BlockNo>,
}

impl Remains {
    pub(super) fn new(log: LogId, kind: Option<LogKind>) -> Remains {
        Remains {
            log,
            kind,
            files: Vec::new(),
            tags: vec![Tag::default()],
            expected: None,
            proven_end: None,
        }
    }

    /// Adds the files of a folder. Earlier records must come first.
    pub(super) fn add(&mut self, folder: &Path) -> io::Result<()> {
        for file in files(folder, self.log)? {
            if self.kind.is_none_or(|it| it == LogKind::Pool) {
                self.tags.extend(first_tag(&file, self.log)?);
            }
            if let Some(start) = file.start {
                self.expect(start.offset.0..start.offset.0);
            }
            self.files.push(file);
        }
        self.tags.extend(spare_tag(folder));
        self.tags.sort_by_key(|it| it.start.block);
        Ok(())
    }

    /// Notes that these offsets existed, and so did all between them and the others.
    pub(super) fn expect(&mut self, offsets: Range<u64>) {
        let known = self.expected.get_or_insert(offsets.clone());
        *known = known.start.min(offsets.start)..known.end.max(offsets.end);
    }

    /// Notes the blocks from `known_end` on that the folder's checkpoint or its files prove.
    pub(super) fn expect_blocks(&mut self, folder: &Path, known_end: BlockNo) {
        let end = match read_checkpoint(folder) {
            Ok(Some(known)) if known.log_start.block == known.high_watermark => None,
            Ok(Some(known)) => Some(known.high_watermark),
            _ => self.files.last().map(|it| it.named.next()),
        };
        self.proven_end = end.filter(|it| *it > known_end);
    }

    pub(super) fn files(&self) -> &[Segment] {
        &self.files
    }

    /// Each stream that the log has held, with its offsets in the log.
    pub(super) fn owners(&self) -> Vec<(Owner, Range<u64>)> {
        let (log, kind) = (self.log, self.kind);
        let ends = self.tags[1..].iter().map(|it| it.start.offset.0);
        let tags = self.tags.iter().zip(ends.chain([ALL_OFFSETS.end]));
        tags.map(|(&tag, end)| (Owner { log, kind, tag }, tag.start.offset.0..end))
            .filter(|(_, offsets)| !offsets.is_empty())
            .collect()
    }

    /// Visits the intact blocks that begin within `wanted`. Returns what is lost of that range.
    pub(super) fn read(
        &self,
        owner: Owner,
        wanted: &Range<u64>,
        mut visit: impl FnMut(&BlockHeader, &[u8]) -> io::Result<()>,
    ) -> io::Result<Vec<Loss>> {
        // The offset after the last intact block, and the end of all known offsets and blocks.
        let mut next = self.expected.as_ref().map(|it| it.start);
        let mut end = self.expected.as_ref().map_or(0, |it| it.end);
        let (mut end_block, mut gaps) = (None, Vec::new());
        let first_offset = |at: usize| Some(self.files.get(at)?.start?.offset.0);
        for (at, file) in self.files.iter().enumerate() {
            if first_offset(at + 1).is_some_and(|it| it < wanted.start) {
                continue;
            }
            if first_offset(at).is_some_and(|it| it >= wanted.end) {
                break;
            }
            let mut blocks = Blocks::open(file, self.log)?;
            while let Some((header, bytes)) = blocks.next()? {
                let base = header.base_offset.0;
                let is_first = header.block == self.files[0].named;
                let from = next.unwrap_or(if is_first { base } else { 0 });
                gaps.extend((from < base).then_some(from..base));
                next = Some(header.end_offset.0);
                if wanted.contains(&base) {
                    visit(&header, bytes)?;
                }
            }
            (end, end_block) = (end.max(blocks.end_offset), Some(blocks.next));
        }
        gaps.push(next.unwrap_or(0)..end);
        let loss = |from, end| Loss { owner, from, end };
        let gaps = gaps
            .iter()
            .map(|it| overlap(it, wanted))
            .filter(|it| !it.is_empty());
        let mut losses = Vec::from_iter(gaps.map(|it| loss(it.start, Some(it.end))));
        if end_block < self.proven_end && wanted.contains(&end) {
            losses.push(loss(end, None));
        }
        Ok(losses)
    }
}

/// The offsets that lie in both ranges.
pub(super) fn overlap(one: &Range<u64>, other: &Range<u64>) -> Range<u64> {
    one.start.max(other.start)..one.end.min(other.end)
}
