//! Walks the segments during recovery to find the end of the log. The scan writes nothing.
//!
//! Segments below the checkpoint's `scan_from` are *trusted*: their block headers are read only to
//! find where epochs start, or if a file looks too short. Later blocks are checked in full. After
//! the first bad block the scan searches for later ones. Then [`judge`] decides by this table,
//! where "page" is the first 4096 bytes of the bad block:
//!
//! | page | sound later block | known to have existed | verdict |
//! |---|---|---|---|
//! | any | any | yes | damaged |
//! | any | beyond `WRITE_WINDOW` | no | damaged |
//! | zero | none | no | end |
//! | else | | no | torn |
//!
//! If the checkpoint announces leftovers (`segments.rs`), every page without the header of a later
//! block counts as zero.
//!
//! "Torn" does not prove that the blocks were never acknowledged: damage looks the same. So a torn
//! tail is erased, but leaves a doubt in a set (`traces.rs`).
//!
//! A damaged log with no other member is refused. In a replicated log the scan passes a committed
//! block whose headers and control batches it can still read, because it needs no more. Otherwise
//! it skips to the next segment, whose header resumes the CRC chain. If that segment has no good
//! block, or the skipped blocks may never have been written, the log ends before the damage. A
//! replica shortened in this way must catch up before it votes again. Intact blocks behind the end
//! may be the last copies of acknowledged records, so `salvaged/` keeps them until the log has them
//! again.
//!
//! Trusting the older segments spares a start from reading the whole log.

use super::arrange::{Found, Layout, refuse_file};
use super::traces::{self, Traces};
use super::{Halt, refuse_version};
use crate::buffers::Buffers;
use crate::faults::{self, Fault};
use crate::wal::config::Config;
use crate::wal::job::reader::Reader;
use crate::wal::job::search::{Mark, Search};
use crate::wal::job::walk::{Seen, Walk, sound_header};
use crate::wal::op::{FileName, Kept};
use crate::wal::output::{Damage, RecoveryError};
use crate::wal::read::index::{Index, Tail};
use crate::wal::write::producers::Producers;
use core::ops::Range;
use millrace_wire::all_zero;
use millrace_wire::block::BlockHeader;
use millrace_wire::body::ReplicaHistory;
use millrace_wire::checkpoint::{History, Journalled};
use millrace_wire::doubt::Doubt;
use millrace_wire::limits::{DISK_ALIGNMENT, POSITION_MAX, SEGMENT_HEADER, WRITE_WINDOW};
use millrace_wire::mend::Mended;
use millrace_wire::segment::SegmentHeader;
use millrace_wire::topology::Topology;
use millrace_wire::types::{BlockNo, FileId};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Verdict {
    End,
    Torn,
    Damaged,
}

/// The table above. `later` is the distance from the bad block to the farthest sound one, in bytes.
pub(crate) fn judge(is_zero: bool, later: Option<u64>, existed: bool) -> Verdict {
    match later {
        _ if existed || later > Some(WRITE_WINDOW) => Verdict::Damaged,
        None if is_zero => Verdict::End,
        _ => Verdict::Torn,
    }
}

#[derive(Debug, Default)]
pub(crate) struct Findings {
    pub(crate) index: Index,
    /// `kept` segments hold the log's blocks. The last block ends at byte `end` of its file.
    pub(crate) kept: usize,
    pub(crate) end: u64,
    /// The highest `committed_end` in the headers of the blocks that were checked in full.
    pub(crate) committed_end: BlockNo,
    /// What the replica may have acknowledged after the last sound block.
    pub(crate) doubt: Option<Doubt>,
    /// The damaged blocks that were passed, and the first of each segment that was skipped.
    pub(crate) damaged: Vec<BlockNo>,
    /// The damaged end that was dropped.
    pub(crate) missing: Option<Damage>,
    /// The records of the sound headers behind the log's end, and their last block.
    pub(crate) dropped: Option<(Kept, BlockNo)>,
    /// Whether the log ends in an old segment, because the next one has no header to go on from.
    pub(crate) ends_early: bool,
    /// The headers of a torn tail, in the order of the log.
    pub(crate) torn: Vec<(FileId, u64)>,
    /// The search beyond the log end. Set only if the data that it found must be zeroed.
    pub(crate) sweep: Option<Search>,
    /// The end of a segment whose roll was interrupted, and which may still hold leftovers.
    pub(crate) unsealed: Option<(FileId, Range<u64>)>,
}

pub(crate) type Scanned = (Layout, Findings, Producers);

/// A place where the next block should be and is not.
#[derive(Clone, Copy, Debug)]
struct Bad {
    at: usize,
    position: u64,
    is_zero: bool,
}

#[derive(Debug)]
pub(crate) struct Scan {
    config: Config,
    layout: Layout,
    found: Findings,
    producers: Producers,
    /// The segment that is walked, and the position in it.
    at: usize,
    position: u64,
    /// Where the next block was not found: in one segment, and perhaps at the start of the next.
    bad: Vec<Bad>,
    search: Option<Search>,
    /// The bad block, if it can be mended.
    mended: Option<Mended>,
    /// Only segments below this index may be skipped as damaged.
    newest: usize,
}

impl Scan {
    pub(crate) fn new(config: &Config, layout: Layout) -> Scan {
        let found = Findings {
            index: Index::new(layout.checkpoint.log_start),
            kept: layout.scan_at,
            ..Findings::default()
        };
        Scan {
            config: config.clone(),
            layout,
            found,
            producers: Producers::new(config.block_bytes()),
            at: 0,
            position: SEGMENT_HEADER as u64,
            bad: Vec::new(),
            search: None,
            mended: None,
            newest: usize::MAX,
        }
    }

    pub(crate) fn run(
        &mut self,
        reader: &mut Reader,
        buffers: &dyn Buffers,
    ) -> Result<Scanned, Halt> {
        loop {
            if let Some(search) = &mut self.search {
                search.run(reader, buffers).ok_or(Halt::Wait)?;
            }
            let is_trusted = self.at < self.layout.scan_at;
            match self.search.take() {
                None if is_trusted => self.trust(reader, buffers)?,
                None => self.verify(reader, buffers)?,
                Some(search) if is_trusted => {
                    if self.can_skip(&search)? {
                        self.skip_damage();
                    } else {
                        self.end_early();
                    }
                }
                Some(search) => {
                    if self.decide(search)? && !self.rewind() {
                        let found = core::mem::take(&mut self.found);
                        self.keep_doubt(&found);
                        return Ok((self.layout.clone(), found, self.producers.clone()));
                    }
                }
            }
        }
    }

    fn keep_doubt(&mut self, found: &Findings) {
        let Layout {
            checkpoint, past, ..
        } = &mut self.layout;
        let votes_count = self.config.repairs && !self.config.is_mesh;
        let tail = found.index.tail();
        // A hole in the journal leaves no trace in the files, and may cost any number of blocks.
        let had_hole = checkpoint.journal.take() == Some(Journalled::Lost)
            && !faults::active(Fault::JournalHoleVotes);
        let of_hole = had_hole.then(|| Doubt::of_whole_epoch(checkpoint.promised.max(tail.epoch)));
        if votes_count && past.history != ReplicaHistory::Blank {
            let doubt = found.doubt.into_iter().chain(of_hole).reduce(Doubt::merged);
            traces::keep(doubt, &tail, checkpoint);
        }
        if checkpoint.history == History::Lost {
            past.history = ReplicaHistory::Lost;
        }
    }

    fn walk(&self) -> Walk {
        Walk {
            log: self.config.log,
            place: self.layout.chain[self.at].0.place(),
            position: self.position,
            tail: self.found.index.tail(),
        }
    }

    fn go_to(&mut self, at: usize) {
        (self.at, self.position) = (at, SEGMENT_HEADER as u64);
    }

    /// Continues at the next segment without reading the rest of this one.
    fn skip(&mut self) {
        let base = self.layout.chain[self.at].1.base_block;
        let tail = Tail::before(&self.layout.chain[self.at + 1].1);
        self.found.index.skip_to(base, tail);
        self.go_to(self.at + 1);
    }

    /// Looks at the next header of a trusted segment.
    fn trust(&mut self, reader: &mut Reader, buffers: &dyn Buffers) -> Result<(), Halt> {
        let ((file, segment), (after, next)) =
            (self.layout.chain[self.at], self.layout.chain[self.at + 1]);
        let walk = self.walk();
        if walk.tail.next == next.base_block {
            if after.is_rebuilt
                && !continues(&after, &next, &walk.tail)
                && self.config.replaces_files()
            {
                self.end_early();
                return Ok(());
            }
            self.complete_next_header()?;
            self.skip();
            return Ok(());
        }
        let header = if walk.tail.next == segment.base_block {
            file.first.filter(|first| walk.is_next(first))
        } else if let Seen::Block(header, _) = walk.header(reader, buffers).ok_or(Halt::Wait)? {
            Some(header)
        } else {
            None
        };
        let Some(header) = header else {
            let places = [walk.place].into();
            self.search = Some(Search::new(walk.log, walk.tail.next, places, walk.position));
            return Ok(());
        };
        self.found
            .index
            .push(&header, segment.base_block, self.position);
        self.position += header.padded_len() as u64;
        if header.epoch == next.prev_epoch && !after.is_rebuilt && !self.lacks_blocks(self.at) {
            self.skip();
        }
        Ok(())
    }

    /// Whether blocks may be missing from a trusted segment, so all its block headers must be read.
    /// Segment files have equal lengths, so a shorter file may be cut off. If the next file's first
    /// block implies far more blocks than the neighbours hold, a file in between may be missing.
    fn lacks_blocks(&self, at: usize) -> bool {
        let chain = &self.layout.chain;
        let len = chain[at].0.entry.len;
        let blocks = |at: usize| Some(chain.get(at + 1)?.1.base_block.0 - chain[at].1.base_block.0);
        let own = blocks(at).expect("another one follows");
        let least = (own + 1).saturating_mul(DISK_ALIGNMENT as u64);
        let before = at.checked_sub(1).and_then(blocks);
        let usual = before.max(blocks(at + 1)).unwrap_or_default();
        let many = own.saturating_mul(2) >= usual.saturating_mul(3);
        len < least || many || self.is_short(at) || chain[at].0.has_bad_table
    }

    /// Whether the previous or the next file is longer than file `at`.
    fn is_short(&self, at: usize) -> bool {
        let chain = &self.layout.chain;
        let mut beside = chain[at.saturating_sub(1)..=at + 1].iter();
        beside.any(|(one, _)| one.entry.len > chain[at].0.entry.len)
    }

    /// Checks the next block whole.
    fn verify(&mut self, reader: &mut Reader, buffers: &dyn Buffers) -> Result<(), Halt> {
        let (at, position, tail) = (self.at, self.position, self.found.index.tail());
        self.mended = None;
        let Some((file, _)) = self.layout.chain.get(at) else {
            self.search_from(at, position);
            return Ok(());
        };
        match self.walk().block(reader, buffers).ok_or(Halt::Wait)? {
            Seen::Block(header, bytes) => self.pass(&header, bytes),
            Seen::Bad(page) => {
                refuse_version(page, b"MRBK", &file.name(), position, tail.next)?;
                let has_leftovers = self.layout.checkpoint.has_leftovers;
                let header = sound_header(page, self.config.log);
                let is_leftover = has_leftovers && header.is_none_or(|it| it.block < tail.next);
                let is_zero = is_leftover || all_zero(page);
                self.mended = self.walk().mend(reader, buffers).ok_or(Halt::Wait)?;
                self.bad.push(Bad {
                    at,
                    position,
                    is_zero,
                });
                let next = self.layout.chain.get(at + 1);
                if let Some((after, _)) = next.filter(|(file, next)| continues(file, next, &tail)) {
                    if has_leftovers && after.entry.name == FileName::Next {
                        self.found.unsealed = Some((file.file, position..file.entry.len));
                    }
                    self.complete_next_header()?;
                    self.go_to(at + 1);
                } else {
                    self.search_from(self.bad[0].at, self.bad[0].position);
                }
            }
        }
        Ok(())
    }

    fn pass(&mut self, header: &BlockHeader, bytes: &[u8]) {
        let base = self.layout.chain[self.at].1.base_block;
        self.found.index.push(header, base, self.position);
        self.producers.take_in(bytes, header);
        self.found.committed_end = self.found.committed_end.max(header.committed_end);
        self.position += header.padded_len() as u64;
        (self.found.kept, self.found.end) = (self.at + 1, self.position);
        self.bad.clear();
    }

    /// Passes the damaged block, if it is committed and can be mended. The scrub then repairs it.
    fn pass_damage(&mut self, search: &Search) -> bool {
        let later = search.marks().iter().map(|it| it.header.committed_end);
        let committed_end = later.fold(self.layout.checkpoint.high_watermark, BlockNo::max);
        let may_pass = !self.layout.past.unsafe_loss && !faults::active(Fault::EndAtBadBit);
        let is_passed = |it: &mut Mended| may_pass && it.header.block < committed_end;
        let Some(Mended { header, bytes, .. }) = self.mended.take_if(is_passed) else {
            return false;
        };
        self.found.damaged.push(header.block);
        self.pass(&header, &bytes);
        true
    }

    /// Whether a file may hold blocks once reported durable. A `next.seg` without a good block
    /// cannot: its blocks would have been reported only after its rename.
    fn counts(&self, at: usize) -> bool {
        at < self.found.kept || self.layout.chain[at].0.entry.name != FileName::Next
    }

    /// The files from `at` on that may hold blocks once reported durable.
    fn searched(&self, at: usize) -> impl Iterator<Item = &Found> {
        let counted = (at..self.layout.chain.len()).filter(|at| self.counts(*at));
        let counted = counted.map(|at| &self.layout.chain[at].0);
        counted.chain(&self.layout.suspect)
    }

    fn search_from(&mut self, at: usize, position: u64) {
        let places = self.searched(at).map(Found::written_part);
        let (log, from) = (self.config.log, self.found.index.tail().next);
        self.search = Some(Search::new(log, from, places.collect(), position));
    }

    /// Decides why the chain ends here: log end, torn tail or damage. True if the scan is over.
    fn decide(&mut self, search: Search) -> Result<bool, RecoveryError> {
        let (tail, marks) = (self.found.index.tail(), search.marks());
        self.found.dropped = self.behind_end(marks);
        if let Some(suspect) = self.layout.suspect
            && let Some(mark) = marks.iter().find(|mark| mark.file == suspect.file)
        {
            if self.config.repairs && !faults::active(Fault::CloseAtBareBlocks) {
                return self.on_damage(&search);
            }
            let rule = "the segment's header is damaged and blocks lie behind it";
            return Err(suspect.refuse(mark.header.block, 0, rule));
        }
        // Epochs never fall along a log, so a block of an older epoch is a leftover.
        let is_later =
            |mark: &&Mark| mark.header.block > tail.next && mark.header.epoch >= tail.epoch;
        let mut later = marks
            .iter()
            .filter(is_later)
            .map(|mark| mark.distance)
            .max();
        let mut existed = tail.next < self.layout.known_end;
        if self.layout.past.unsafe_loss {
            later = later.min(Some(WRITE_WINDOW));
        } else if self.layout.checkpoint.members.len() == 1 {
            // A later block's `committed_end` proves the bad block was durable, but only if this
            // node sealed it. Followers and mirrors copy that value, so check only our own epoch.
            let saved = &self.layout.checkpoint;
            let is_own = |mark: &&Mark| {
                let is_promised = mark.header.epoch == saved.promised;
                let may_lead = saved.roster.is_none() || is_promised && !self.config.repairs;
                let reigns = |it: &Topology| it.reign.0 == saved.config_epoch && is_promised;
                may_lead && saved.topology.as_ref().is_none_or(reigns)
            };
            let mut own = marks.iter().filter(is_own);
            existed |= own.any(|mark| mark.header.committed_end > tail.next);
        }
        match judge(self.bad.iter().all(|bad| bad.is_zero), later, existed) {
            Verdict::Damaged => return self.on_damage(&search),
            Verdict::End => {}
            Verdict::Torn => {
                let bad = self
                    .bad
                    .iter()
                    .filter(|bad| !bad.is_zero && self.counts(bad.at));
                let bad = bad.map(|bad| (self.layout.chain[bad.at].0.file, bad.position));
                let marks = marks.iter().map(|mark| (mark.file, mark.position));
                self.found.torn = bad.chain(marks).collect();
                // Files were opened, and so numbered, in the order of the log.
                self.found.torn.sort_unstable();
                self.found.torn.dedup();
            }
        }
        self.found.doubt = self.doubt_of(&search);
        self.found.sweep = Some(search);
        Ok(true)
    }

    /// The records that a replicated log drops if it ends here, unless only the bad block has any.
    fn behind_end(&self, marks: &[Mark]) -> Option<(Kept, BlockNo)> {
        let tail = self.found.index.tail();
        let mut later = marks.iter().filter(|mark| {
            let header = &mark.header;
            header.block > tail.next && header.epoch >= tail.epoch && header.record_count > 0
        });
        let last = later.clone().max_by_key(|mark| mark.header.block)?.header;
        let first = later.next()?;
        let file = self.searched(0).find(|one| one.file == first.file)?;
        let FileName::Segment(segment) = file.entry.name else {
            return None;
        };
        let kept = Kept {
            segment,
            from: tail.end_offset,
            end: last.end_offset,
            epoch: last.epoch,
        };
        let keeps = self.config.repairs && !faults::active(Fault::DropUnkept);
        (keeps && kept.from < kept.end).then_some((kept, last.block))
    }

    fn doubt_of(&self, search: &Search) -> Option<Doubt> {
        let mut traces = Traces::new(&self.config, &self.layout, search, self.found.index.tail());
        let first = self.bad.first().map(|bad| (bad.at, bad.position));
        let (at, mut origin) = first.unwrap_or((self.at, self.position));
        for one in self.searched(at) {
            traces.add(one, origin);
            origin = SEGMENT_HEADER as u64;
        }
        traces.doubt()
    }

    /// Passes the damage, skips its segment, or ends the log before it. True if the scan is over.
    fn on_damage(&mut self, search: &Search) -> Result<bool, RecoveryError> {
        if self.config.repairs && self.pass_damage(search) {
            return Ok(false);
        }
        let (from, chain) = (self.found.index.tail().next, &self.layout.chain);
        // Having no file is fine if history is lost: an earlier recovery may have dropped it.
        let lacks_file = chain.is_empty() && self.layout.past.history != ReplicaHistory::Lost;
        if !self.config.repairs || lacks_file && !self.config.replaces_files() {
            return Err(self.refusal(search));
        }
        if let Some((after, next)) = chain.get(self.at + 1)
            && next.base_block > from
            && !(after.is_unknown && self.at + 2 == chain.len())
        {
            let can_skip = self.can_skip(search)?;
            self.found.ends_early |= !can_skip;
            // A crash during a roll can leave the end of this segment unwritten.
            let later = search.marks().iter().filter(|mark| mark.file >= after.file);
            let later: usize = later.map(|mark| mark.header.padded_len()).sum();
            let was_durable = self.layout.checkpoint.scan_from >= next.base_block
                && !self.layout.past.unsafe_loss
                || later as u64 > WRITE_WINDOW;
            if can_skip && was_durable && self.at < self.newest {
                self.skip_damage();
                (self.found.kept, self.found.end) = (self.at, 0);
                return Ok(false);
            }
        }
        // Cap the number: record data can look like a block header with any block number.
        let last = search.marks().iter().map(|mark| mark.header.block).max();
        let last = last.unwrap_or(from).next().min(BlockNo(POSITION_MAX));
        let RecoveryError { file, position, .. } = self.refusal(search);
        self.found.missing = Some(Damage {
            file,
            position,
            from,
            end: self.layout.known_end.max(last),
        });
        self.layout.past.history = ReplicaHistory::Lost;
        self.layout.checkpoint.history = History::Lost;
        Ok(true)
    }

    /// If the log ends in a segment that was trusted or skipped, restarts the scan there to find
    /// its last block and the producer table. Returns whether the scan was restarted.
    fn rewind(&mut self) -> bool {
        if self.found.end > 0 || self.found.kept == 0 {
            return false;
        }
        self.end_in(self.found.kept - 1);
        true
    }

    /// Lets the log end in this trusted segment.
    fn end_early(&mut self) {
        self.found.ends_early = true;
        self.end_in(self.at);
    }

    /// Checks a segment again in full, as the log's last one.
    fn end_in(&mut self, at: usize) {
        let start = Tail::before(&self.layout.chain[at].1);
        self.found.index.truncate(start);
        (self.found.kept, self.found.torn, self.found.sweep) = (at, Vec::new(), None);
        self.found.doubt = None;
        (self.layout.scan_at, self.newest) = (self.layout.scan_at.min(at), at);
        self.bad.clear();
        self.go_to(at);
    }

    /// Whether the next segment's header resumes the chain after the damage in this one.
    fn can_skip(&self, search: &Search) -> Result<bool, RecoveryError> {
        let (walk, (after, next)) = (self.walk(), self.layout.chain[self.at + 1]);
        let pages = walk.place.len.saturating_sub(walk.position) / DISK_ALIGNMENT as u64;
        let lacks_file =
            search.is_blank(walk.place.file) && next.base_block.0 - walk.tail.next.0 > pages;
        let lacks_header =
            after.is_unknown || after.is_rebuilt && next.prev_epoch != walk.tail.epoch;
        let is_plain = self.config.repairs && pages > 0 && !lacks_file && !lacks_header;
        if !is_plain && !self.config.replaces_files() {
            return Err(self.refusal(search));
        }
        Ok(!lacks_header)
    }

    fn skip_damage(&mut self) {
        self.found.damaged.push(self.found.index.tail().next);
        // The next segment starts with a snapshot of the producers, if there are any.
        self.producers = self.producers.emptied();
        self.bad.clear();
        self.skip();
    }

    /// Names what is wrong at the current position: a short file, a missing file, or damage.
    fn refusal(&self, search: &Search) -> RecoveryError {
        let (block, position) = (self.found.index.tail().next, self.position);
        let rule = if block < self.layout.known_end {
            "a block that existed is damaged or missing"
        } else {
            "a block is damaged, and later blocks show that it existed"
        };
        let Some((file, _)) = self.layout.chain.get(self.at) else {
            return refuse_file(block, rule);
        };
        let Some((_, next)) = self.layout.chain.get(self.at + 1) else {
            return file.refuse(block, position, rule);
        };
        let (name, len, next) = (file.name(), file.entry.len, next.base_block);
        if self.is_short(self.at) && self.walk().is_at_file_end() {
            let last = next.0 - 1;
            let rule = format!(
                "the file has {len} bytes and ends before blocks that existed, up to block {last}"
            );
            return file.refuse(block, position, rule);
        }
        if search.is_blank(file.file) && position > SEGMENT_HEADER as u64 {
            let rule = format!(
                "the file is missing: {name} ends before this block, at {position}, and the next \
                 file begins with block {next}"
            );
            return refuse_file(block, rule);
        }
        file.refuse(block, position, rule)
    }

    /// Completes a rebuilt header of the next segment from the end of this one.
    fn complete_next_header(&mut self) -> Result<(), RecoveryError> {
        let (tail, (file, header)) = (self.found.index.tail(), &mut self.layout.chain[self.at + 1]);
        if !file.is_rebuilt {
            return Ok(());
        }
        if !continues(file, header, &tail) {
            let rule =
                "its header is damaged and its first block does not continue the file before";
            return Err(file.refuse(header.base_block, 0, rule));
        }
        (file.is_unknown, *header) = (false, tail.segment(header.log));
        Ok(())
    }
}

/// Whether a segment starts at `tail`, as far as its header is known.
fn continues(file: &Found, segment: &SegmentHeader, tail: &Tail) -> bool {
    let chains = (segment.prev_crc, segment.base_offset) == (tail.crc, tail.end_offset);
    let epoch = file.is_rebuilt || segment.prev_epoch == tail.epoch;
    segment.base_block == tail.next && (file.is_unknown || chains && epoch)
}
