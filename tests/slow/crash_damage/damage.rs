//! Damages one file of a stopped node's log, and says whether that leaves a trace.

use super::Dice;
use crate::support::copies::blocks;
use millrace::limits::{BLOCK_HEADER, CHECKPOINT_COPY};
use millrace::wire::{checkpoint, segment};
use std::fs;
use std::ops::Range;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Harm {
    FlippedBit,
    /// With the sector's bytes.
    ZeroedSector(usize),
    NoisySector(usize),
    /// From a page to the end of the last block.
    ZeroedTail,
    NoisyTail,
    /// To a multiple of so many bytes.
    Shortened(usize),
    Missing,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum File {
    /// The newest one.
    Segment,
    Checkpoint,
}

/// Where in a segment. In a checkpoint, each of them is anywhere.
#[derive(Clone, Copy, Debug)]
pub enum Spot {
    /// The segment's header or any block.
    Written,
    LastBlock,
    /// Also after the last block.
    Anywhere,
    /// The first byte of the last block.
    LastHeader,
    /// The first byte of a record's value.
    Record,
}

#[derive(Clone, Copy, Debug)]
pub struct Damage {
    pub harm: Harm,
    pub file: File,
    pub spot: Spot,
    /// Chooses the byte within the spot, or the record.
    pub number: usize,
}

/// How the value of a record begins.
pub fn stamp(record: usize) -> String {
    format!("record {record} ")
}

impl Damage {
    /// Does the damage. Returns the first offset of the blocks that vanish without a trace, if any
    /// do: no byte of them is left, nor of a later block. Among the old bytes of a reused file,
    /// only a header is a trace.
    pub fn inflict(&self, log: &Path, is_reused: bool) -> Option<u64> {
        let path = match self.file {
            File::Segment => newest_segment(log),
            File::Checkpoint => log.join("checkpoint"),
        };
        let before = fs::read(&path).expect("the file is there");
        let blocks = blocks(&before);
        let at = self.position(&before, &blocks);
        let file = fs::File::options().write(true).open(&path);
        let mut dice = Dice(self.number as u64);
        let mut noise = |len| Vec::from_iter((0..len).map(|_| dice.number() as u8));
        let page = at - at % 4096;
        let tail = blocks
            .last()
            .map_or(0, |(last, _)| last.end)
            .max(page + 4096)
            - page;
        let done = file.and_then(|file| match self.harm {
            Harm::FlippedBit => file.write_all_at(&[before[at] ^ 1 << (at % 8)], at as u64),
            Harm::ZeroedSector(len) => file.write_all_at(&vec![0; len], (at - at % len) as u64),
            Harm::NoisySector(len) => file.write_all_at(&noise(len), (at - at % len) as u64),
            Harm::ZeroedTail => file.write_all_at(&vec![0; tail], page as u64),
            Harm::NoisyTail => file.write_all_at(&noise(tail), page as u64),
            Harm::Shortened(unit) => file.set_len((at - at % unit) as u64),
            Harm::Missing => fs::remove_file(&path),
        });
        done.expect("the file is ours");
        println!("{:?} at {at} of {}", self.harm, path.display());
        let after = fs::read(&path).unwrap_or_default();
        let end = blocks.last()?.0.end;
        let is_gone = |from: usize| after.iter().take(end).skip(from).all(|byte| *byte == 0);
        let is_changed =
            |bytes: &Range<usize>| after.get(bytes.clone()) != before.get(bytes.clone());
        let first = blocks.iter().position(|(bytes, _)| is_changed(bytes))?;
        let newest_first = blocks[first..].iter().rev();
        let without_header =
            newest_first.take_while(|(it, _)| is_changed(&(it.start..it.start + BLOCK_HEADER)));
        if is_reused && self.harm != Harm::FlippedBit {
            return without_header.last().map(|(_, offset)| *offset);
        }
        // A torn block is no trace of the blocks after it.
        blocks[first..]
            .iter()
            .find(|(bytes, _)| is_gone(bytes.start))
            .map(|(_, offset)| *offset)
    }

    fn position(&self, bytes: &[u8], blocks: &[(Range<usize>, u64)]) -> usize {
        let range = match (self.spot, blocks.last()) {
            (Spot::Written, Some((last, _))) => 0..last.end,
            (Spot::LastBlock, Some((last, _))) => last.clone(),
            (Spot::LastHeader, Some((last, _))) => return last.start,
            (Spot::Record, _) => {
                let stamp = stamp(self.number);
                let mut places = bytes.windows(stamp.len());
                let found = places.position(|place| place == stamp.as_bytes());
                return found.expect("the record is in the newest segment");
            }
            _ => 0..bytes.len(),
        };
        range.start + self.number % range.len()
    }
}

/// Whether old bytes follow the blocks of an idle log's newest segment.
pub fn is_in_reused_file(log: &Path) -> bool {
    let bytes = fs::read(newest_segment(log)).expect("the file is there");
    let end = blocks(&bytes).last().map_or(0, |(last, _)| last.end);
    bytes[end..].iter().any(|byte| *byte != 0)
}

/// Gives all checkpoints of a stopped node the boot id of an earlier boot.
pub fn reboot(data: &Path) {
    let entries = fs::read_dir(data).expect("the data directory");
    for path in entries.map(|it| it.expect("an entry").path().join("checkpoint")) {
        let Ok(mut bytes) = fs::read(&path) else {
            continue;
        };
        for copy in bytes.chunks_mut(CHECKPOINT_COPY) {
            if let Some(mut saved) = checkpoint::read(copy) {
                saved.boot_id[0] ^= 1;
                checkpoint::write(copy, &saved);
            }
        }
        fs::write(path, bytes).expect("the file is ours");
    }
}

fn newest_segment(log: &Path) -> PathBuf {
    let entries = fs::read_dir(log).expect("the log's folder");
    let names = entries.map(|entry| entry.expect("an entry").file_name());
    let newest = names
        .filter_map(|name| segment::base_of(name.to_str()?))
        .max();
    log.join(segment::file_name(newest.expect("a segment")))
}
