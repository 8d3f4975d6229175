//! An index of one node's durable blocks by number, and the end of their chain.
//!
//! The index parses each completed write with `facts.rs` and never asks the code under test. A
//! block counts once its bytes and the name of its file are durable. After a crash, and after a
//! sync, everything is read again. Read `disk.rs` next.

use super::rot::Rot;
use crate::checks::facts::{BlockFacts, block_facts, digest};
use crate::parts::content::{Pages, is_zero};
use crate::parts::disk::Disk;
use millrace::limits::{CHECKPOINT_COPY, DISK_ALIGNMENT};
use millrace::types::BlockNo;
use millrace::wal::op::FileName;
use millrace::wire::{block, checkpoint, segment};
use std::borrow::Cow;
use std::collections::BTreeMap;
use std::rc::Rc;

/// The durable blocks of one node.
#[derive(Debug, Default)]
pub struct Image {
    blocks: BTreeMap<u64, Placed>,
    /// (first block of the file, position in it) -> block.
    places: BTreeMap<(u64, u64), u64>,
    /// End of the chain from the lowest block on.
    end: u64,
    /// The log start in the checkpoint. Leftover blocks below it are ignored.
    floor: u64,
    /// A whole disk is being read. A log that ended at damage leaves old blocks behind its end, and
    /// these must not take the place of chained blocks with their numbers.
    is_scanning: bool,
}

#[derive(Debug)]
struct Placed {
    place: (u64, u64),
    facts: Rc<BlockFacts>,
}

/// What a write left in a file.
#[derive(Debug)]
pub enum Written {
    /// A block.
    Block(Rc<BlockFacts>),
    /// Bytes that are neither a block, nor zeros, nor a file's header.
    Foreign {
        /// Where.
        position: u64,
    },
}

impl Image {
    /// Reads a disk.
    pub fn scan(disk: &Disk, rot: &Rot) -> Image {
        let mut image = Image::default();
        if newest_checkpoint(disk).is_some_and(|copy| copy.deleting) {
            return image;
        }
        image.read_start(disk);
        image.is_scanning = true;
        let sound = |base| Some((base, rot.sound(disk, FileName::Segment(base))?));
        let mut files = BTreeMap::from_iter(disk.segments().filter_map(|(base, _)| sound(base)));
        files.extend(rot.gaps().clone());
        for (base, pages) in files {
            image.take_in(base.0, &pages, 0, pages.len());
        }
        image.is_scanning = false;
        image
    }

    /// The checkpoint was written: reads where the log begins now.
    pub fn read_start(&mut self, disk: &Disk) {
        self.floor = newest_checkpoint(disk).map_or(0, |copy| copy.log_start.block.0);
        if self.end < self.floor {
            self.end = self.floor;
            self.advance();
        }
    }

    /// First block held.
    pub fn start(&self) -> u64 {
        let first = self.blocks.range(self.floor..).next();
        first.map_or(self.floor, |(block, _)| *block)
    }

    /// End of the chain of sound blocks.
    pub fn end(&self) -> u64 {
        self.end
    }

    /// The block with this number, if the chain holds it.
    pub fn chained(&self, block: u64) -> Option<&Rc<BlockFacts>> {
        let placed = self.blocks.get(&block)?;
        (block >= self.floor && block < self.end).then_some(&placed.facts)
    }

    /// A stored block's location: the first block of its file, and its position in that file.
    pub fn place_of(&self, block: u64) -> Option<(u64, u64)> {
        self.blocks.get(&block).map(|placed| placed.place)
    }

    /// Whether a block begins at or after this position, in the file whose first block is `base`.
    pub fn has_blocks_from(&self, base: u64, position: u64) -> bool {
        let mut later = self.places.range((base, position)..=(base, u64::MAX));
        later.next().is_some()
    }

    /// Whether the chain contains this exact block, and so all before it. True for trimmed blocks.
    pub fn holds(&self, facts: &BlockFacts) -> bool {
        let mine = self.chained(facts.block);
        facts.block < self.floor || mine.is_some_and(|mine| mine.header_crc == facts.header_crc)
    }

    /// Indexes a durable write of `len` bytes at `position`. `base` is the file's first block and
    /// `pages` its contents. Returns the blocks found.
    pub fn take_in(
        &mut self,
        base: u64,
        pages: &Pages,
        mut position: u64,
        end: u64,
    ) -> Vec<Written> {
        let mut found = Vec::new();
        let end = end.min(pages.len());
        while position + DISK_ALIGNMENT as u64 <= end {
            self.forget(base, position);
            let mut step = DISK_ALIGNMENT;
            let mut rest = Cow::Borrowed(&pages.page(position as usize / step)[..]);
            if let Ok(header) = block::read_header(&rest)
                && header.padded_len() > step
            {
                rest = pages
                    .read(position, header.padded_len().min((end - position) as usize))
                    .into();
            }
            let rest = &rest[..];
            // A leftover of a reused file may claim the place of a block that is already written.
            if let Some(facts) = block_facts(rest).filter(|facts| facts.block >= base) {
                step = facts.padded_len;
                let facts = Rc::new(facts);
                self.put(base, position, &facts);
                found.push(Written::Block(facts));
            } else if position == 0 && segment::read(rest).is_some() {
                // The file's own header.
            } else if !is_zero(&rest[..DISK_ALIGNMENT]) {
                found.push(Written::Foreign { position });
            }
            position += step as u64;
        }
        found
    }

    /// The file whose first block is `base` is gone.
    pub fn freed(&mut self, base: u64) {
        let gone: Vec<u64> = self
            .places
            .range((base, 0)..=(base, u64::MAX))
            .map(|((_, position), _)| *position)
            .collect();
        for position in gone {
            self.forget(base, position);
        }
    }

    fn forget(&mut self, base: u64, position: u64) {
        let Some(block) = self.places.remove(&(base, position)) else {
            return;
        };
        if self.blocks.get(&block).map(|placed| placed.place) == Some((base, position)) {
            self.blocks.remove(&block);
            if block >= self.floor {
                self.end = self.end.min(block);
            }
        }
    }

    fn put(&mut self, base: u64, position: u64, facts: &Rc<BlockFacts>) {
        if self.is_scanning && self.chained(facts.block).is_some() {
            return;
        }
        let place = (base, position);
        self.places.insert(place, facts.block);
        let facts = Rc::clone(facts);
        let block = facts.block;
        self.blocks.insert(block, Placed { place, facts });
        self.end = self.end.min(block).max(self.start());
        self.advance();
    }

    fn advance(&mut self) {
        while let Some(next) = self.blocks.get(&self.end).filter(|next| next.facts.sound) {
            let before = self.end.checked_sub(1).filter(|at| *at >= self.floor);
            let before = before.and_then(|at| self.blocks.get(&at));
            let follows = match before {
                Some(before) => {
                    before.facts.header_crc == next.facts.prev_header_crc
                        && before.facts.end_offset == next.facts.base_offset
                }
                None => self.end == self.start(),
            };
            if !follows {
                break;
            }
            self.end += 1;
        }
    }

    /// The blocks below `end`, in order.
    pub fn below(&self, end: u64) -> Vec<Rc<BlockFacts>> {
        let start = self.start();
        let held = self.blocks.range(start..end.min(self.end).max(start));
        held.map(|(_, placed)| Rc::clone(&placed.facts)).collect()
    }

    /// Name and digest of each segment file up to the end of its last block below `end`.
    pub fn files_below(&self, end: u64, disk: &Disk) -> Vec<(String, u64)> {
        let mut ends: BTreeMap<u64, u64> = BTreeMap::new();
        let start = self.start();
        for placed in self
            .blocks
            .range(start..end.max(start))
            .map(|(_, placed)| placed)
        {
            let (base, position) = placed.place;
            let after = position + placed.facts.padded_len as u64;
            let end = ends.entry(base).or_default();
            *end = after.max(*end);
        }
        let mut files = Vec::new();
        for (base, end) in ends {
            let name = FileName::Segment(BlockNo(base));
            let pages = disk.durable_content(name).expect("its blocks are durable");
            let bytes = pages.read(0, end as usize);
            files.push((segment::file_name(BlockNo(base)), digest(&bytes)));
        }
        files
    }
}

pub fn checkpoints(disk: &Disk) -> [Option<checkpoint::Checkpoint>; 2] {
    const _: () = assert!(CHECKPOINT_COPY == DISK_ALIGNMENT);
    let pages = disk
        .durable_content(FileName::Checkpoint)
        .expect("always there");
    let first = checkpoint::read(pages.page(0));
    if pages.page(0) == pages.page(1) {
        return [first.clone(), first];
    }
    [first, checkpoint::read(pages.page(1))]
}

pub fn newest_checkpoint(disk: &Disk) -> Option<checkpoint::Checkpoint> {
    checkpoints(disk)
        .into_iter()
        .flatten()
        .max_by_key(|copy| copy.sequence)
}
