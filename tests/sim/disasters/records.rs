//! Finds the batches on disks. It tries every page, and asks no node where to look.

use crate::checks::facts::{BatchId, BlockFacts, block_facts};
use crate::parts::content::Pages;
use crate::parts::disk::Disk;
use millrace::limits::DISK_ALIGNMENT;
use std::collections::{BTreeMap, BTreeSet};

fn intact_blocks(file: &Pages) -> Vec<BlockFacts> {
    let bytes = file.read(0, file.len() as usize);
    let pages = (0..bytes.len()).step_by(DISK_ALIGNMENT);
    pages
        .filter_map(|at| block_facts(&bytes[at..]))
        .filter(|it| it.sound)
        .collect()
}

/// A reused file also has old blocks, from before the one in its name. They are free space.
fn in_segments(disk: &Disk) -> impl Iterator<Item = BlockFacts> {
    disk.segments().flat_map(|(base, file)| {
        let blocks = intact_blocks(file).into_iter();
        blocks.filter(move |it| it.block >= base.0)
    })
}

fn batches(blocks: impl IntoIterator<Item = BlockFacts>) -> BTreeSet<BatchId> {
    blocks
        .into_iter()
        .flat_map(|it| it.batches)
        .filter_map(|it| it.id)
        .collect()
}

/// Every intact batch in the segments of a disk.
pub fn intact(disk: &Disk) -> BTreeSet<BatchId> {
    batches(in_segments(disk))
}

/// The batches before the first block that a disk lacks. A power loss can leave such a hole.
pub fn before_hole(disk: &Disk) -> BTreeSet<BatchId> {
    let numbers = BTreeSet::from_iter(in_segments(disk).map(|it| it.block));
    let hole = (0..)
        .find(|it| !numbers.contains(it))
        .expect("numbers do not end");
    batches(in_segments(disk).filter(|it| it.block < hole))
}

/// The batches of the log on these disks. Leftovers of earlier histories do not count.
pub fn in_log<'a>(disks: impl Iterator<Item = &'a Disk>) -> BTreeSet<BatchId> {
    let mut blocks = Vec::from_iter(disks.flat_map(in_segments));
    blocks.sort_by_key(|it| it.epoch);
    let mut log = BTreeMap::from_iter(blocks.into_iter().map(|it| (it.block, it)));
    let mut epoch = 0;
    log.retain(|_, block| {
        epoch = block.epoch.max(epoch);
        block.epoch == epoch
    });
    batches(log.into_values())
}

/// The batches in `salvaged/` that the name of their folder promises.
pub fn salvaged(disk: &Disk) -> BTreeSet<BatchId> {
    batches(disk.salvaged.iter().flat_map(|(kept, files)| {
        let blocks = files.iter().flat_map(intact_blocks);
        blocks.filter(|it| it.base_offset >= kept.from.0 && it.end_offset <= kept.end.0)
    }))
}
