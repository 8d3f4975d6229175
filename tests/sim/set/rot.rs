//! Corruption at rest: bit flips, misdirected writes and unreadable pages. It hits blocks that a
//! node is known to store, their files' headers, and one copy of the checkpoint.
//!
//! The original bytes are kept until the page is rewritten, so the checkers still see what the node
//! durably wrote. No corruption may remain at the end of a run. Only blocks that the node's
//! checkpoint covers are hit: after a crash, a newer corrupt block looks the same as one that was
//! never written. Read `chaos.rs` for the timing.

use super::image::Image;
use super::options::Fault;
use super::rest::REST_WITHIN_US;
use super::world::World;
use crate::checks::verdict::{Checked, Name, ensure};
use crate::parts::content::Pages;
use crate::parts::disk::Disk;
use millrace::limits::{CHECKPOINT_COPY, DISK_ALIGNMENT, SECTOR};
use millrace::shard::Event;
use millrace::types::BlockNo;
use millrace::wal::op::FileName;
use std::collections::BTreeMap;

const PAGE: u64 = DISK_ALIGNMENT as u64;

/// The original contents of one node's corrupt pages.
#[derive(Clone, Debug, Default)]
pub struct Rot(BTreeMap<(FileName, u64), Vec<u8>>);

impl Rot {
    /// Whether no page is corrupt.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Keeps the contents of a page that is about to be corrupted.
    pub fn note(&mut self, disk: &Disk, name: FileName, page: u64) {
        let pages = disk.durable_content(name).expect("the file is there");
        let bytes = pages.read(page * PAGE, DISK_ALIGNMENT);
        self.0.entry((name, page)).or_insert(bytes);
    }

    /// Whether any segment other than `own` has a corrupt header.
    fn has_header_but_of(&self, own: FileName) -> bool {
        let mut places = self.0.keys();
        places.any(|(name, page)| *page == 0 && ![own, FileName::Checkpoint].contains(name))
    }

    /// Forgets the damage in a range that was rewritten.
    pub fn written(&mut self, name: FileName, position: u64, len: usize) {
        let pages = position / PAGE..(position + len as u64).div_ceil(PAGE);
        self.0
            .retain(|(file, page), _| *file != name || !pages.contains(page));
    }

    /// Forgets the damage in a freed file. Returns whether there was any.
    pub fn freed(&mut self, name: FileName) -> bool {
        let before = self.0.len();
        self.0.retain(|(file, _), _| *file != name);
        self.0.len() < before
    }

    /// Forgets the damage in files that no longer exist. Returns whether there was any.
    pub fn keep_within(&mut self, disk: &Disk) -> bool {
        let before = self.0.len();
        self.0.retain(|(file, _), _| disk.content(*file).is_some());
        self.0.len() < before
    }

    /// What the node durably wrote into a file.
    pub fn sound(&self, disk: &Disk, name: FileName) -> Option<Pages> {
        let mut pages = disk.durable_content(name)?.clone();
        for ((_, page), bytes) in self.0.iter().filter(|((file, _), _)| *file == name) {
            for (index, sector) in bytes.chunks(SECTOR).enumerate() {
                pages.set_sector(page * (PAGE / SECTOR as u64) + index as u64, sector);
            }
        }
        Some(pages)
    }
}

impl World {
    /// Corrupts a block that a node is known to store, its file's header, or a checkpoint copy.
    pub fn rot(&mut self, fault: Fault, node: usize) {
        let known = self.nodes[node].known_end();
        let told = self.nodes[node].process.as_ref();
        let told = told.map_or(known, |process| process.told_committed);
        // Blocks that are known to have existed and are not committed may be hit as well.
        let end = match self.chaos.rng.below(4) {
            // In a mesh, a block that only the leader has cannot be repaired.
            0 if !self.options.mesh => known,
            _ => self.checker.committed_end().min(known).min(told),
        };
        let at = &mut self.nodes[node];
        let blocks = at.image.below(end);
        if blocks.is_empty() || self.options.members == 1 {
            return;
        }
        let mut pick = || {
            let facts = &blocks[self.chaos.rng.index(blocks.len())];
            let (base, position) = at.image.place_of(facts.block).expect("it is held");
            let within = self.chaos.rng.below(facts.padded_len as u64);
            (FileName::Segment(BlockNo(base)), position + within)
        };
        let (mut name, mut position) = pick();
        let (from, source) = pick();
        let what = match (fault, self.chaos.rng.below(8)) {
            (Fault::Misdirected, _) => "misdirected",
            (_, 0) if at.rot.is_empty() => {
                position %= PAGE;
                "damaged_header"
            }
            (_, 1) if at.rot.is_empty() && at.has_two_checkpoints() => {
                name = FileName::Checkpoint;
                position %= 2 * CHECKPOINT_COPY as u64;
                "damaged_checkpoint"
            }
            (Fault::Unreadable, _) => "unreadable",
            _ => "flipped_at_rest",
        };
        // A file that lost its header and the block before it is lost as a whole.
        if at.rot.has_header_but_of(name) {
            return;
        }
        let page = position / PAGE;
        let there = at.disk.durable_content(name).expect("it is held");
        let bytes = match fault {
            Fault::Misdirected => {
                let pages = at.disk.durable_content(from).expect("it is held");
                pages.read(source / PAGE * PAGE, DISK_ALIGNMENT)
            }
            // This is how the shell reports an unreadable page.
            Fault::Unreadable => vec![0xFF; DISK_ALIGNMENT],
            _ => {
                let mut bytes = there.read(page * PAGE, DISK_ALIGNMENT);
                bytes[(position % PAGE) as usize] ^= 1 << self.chaos.rng.below(8);
                bytes
            }
        };
        if there.read(page * PAGE, DISK_ALIGNMENT) == bytes {
            return;
        }
        at.rot.note(&at.disk, name, page);
        at.disk.overwrite(name, page * PAGE, &bytes);
        self.report.count(what, 1);
        if node == self.leader() {
            self.checker.leader_lost_history();
        }
    }

    /// Flips a bit of the header of a block that a node's disk holds.
    pub fn flip_in_block(&mut self, node: usize, block: u64) {
        let at = &mut self.nodes[node];
        let (base, position) = at.image.place_of(block).expect("it is held");
        let name = FileName::Segment(BlockNo(base));
        at.rot.note(&at.disk, name, position / PAGE);
        assert!(at.disk.flip_bit(name, position + 8, 1), "it is held");
        self.report.count("flipped_at_rest", 1);
    }

    /// Scrubs every log from end to end, and checks that all damage is repaired.
    pub fn scrub_all(&mut self) -> Checked {
        if self.holding().len() == 1 {
            return Ok(());
        }
        // A late election may add a block that is still on its way when the scrub ends.
        let committed = self.checker.committed_end();
        for pass in 0..2 {
            let before = self.scrubs()?;
            for node in 0..self.nodes.len() {
                self.deliver(node, Event::Scrub { read: true })?;
            }
            self.wait_for(
                "the scrub to end and all damage to be repaired",
                move |world| {
                    let passes = world.scrubs()?;
                    let ended = passes.iter().zip(&before).all(|(now, then)| now.0 > then.0);
                    Ok(ended && passes.iter().all(|(_, open, _)| *open == 0))
                },
            )?;
            for (node, (_, _, found)) in self.holding().into_iter().zip(self.scrubs()?) {
                ensure(pass == 0 || found == 0, Name::BytesDiffer, || {
                    format!("node {node}: the pass after the repairs finds {found}")
                })?;
                // If a leader lost its tail, unrepaired damage may remain past its log end.
                let at = &mut self.nodes[node];
                let end = Image::scan(&at.disk, &Rot::default()).end();
                ensure(end >= committed, Name::BytesDiffer, || {
                    format!("node {node}: sound up to {end} of {committed} after {REST_WITHIN_US}")
                })?;
                at.rot = Rot::default();
            }
        }
        Ok(())
    }

    /// Per node: scrub passes, damaged ranges, and damaged places found in the last pass.
    fn scrubs(&mut self) -> Result<Vec<(u64, usize, u64)>, crate::checks::verdict::Verdict> {
        let nodes = self.holding().into_iter();
        let status = nodes.map(|node| {
            let status = self.observe(node)?;
            let found = status.damage.last.map_or(0, |pass| pass.found);
            Ok((status.counters.scrubs, status.damage.ranges.len(), found))
        });
        status.collect()
    }
}
