//! Damages one file of a stopped node's log, and says whether that leaves a trace.

use millrace::limits::SEGMENT_HEADER;
use millrace::wire::{block, segment};
use std::fs;
use std::ops::Range;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Harm {
    FlippedBit,
    /// With the sector's bytes.
    ZeroedSector(usize),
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
    /// do: no byte of them is left, nor of a later block.
    pub fn inflict(&self, log: &Path) -> Option<u64> {
        let path = match self.file {
            File::Segment => newest_segment(log),
            File::Checkpoint => log.join("checkpoint"),
        };
        let before = fs::read(&path).expect("the file is there");
        let blocks = blocks(&before);
        let at = self.position(&before, &blocks);
        let file = fs::File::options().write(true).open(&path);
        let done = file.and_then(|file| match self.harm {
            Harm::FlippedBit => file.write_all_at(&[before[at] ^ 1 << (at % 8)], at as u64),
            Harm::ZeroedSector(len) => file.write_all_at(&vec![0; len], (at - at % len) as u64),
            Harm::Shortened(unit) => file.set_len((at - at % unit) as u64),
            Harm::Missing => fs::remove_file(&path),
        });
        done.expect("the file is ours");
        println!("{:?} at {at} of {}", self.harm, path.display());
        let after = fs::read(&path).unwrap_or_default();
        let is_gone = |from: usize| after.iter().skip(from).all(|byte| *byte == 0);
        let is_changed =
            |bytes: &Range<usize>| after.get(bytes.clone()) != before.get(bytes.clone());
        let first_harmed = blocks.into_iter().find(|(bytes, _)| is_changed(bytes));
        let (bytes, offset) = first_harmed?;
        is_gone(bytes.start).then_some(offset)
    }

    fn position(&self, bytes: &[u8], blocks: &[(Range<usize>, u64)]) -> usize {
        let range = match (self.spot, blocks.last()) {
            (Spot::Written, Some((last, _))) => 0..last.end,
            (Spot::LastBlock, Some((last, _))) => last.clone(),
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

fn newest_segment(log: &Path) -> PathBuf {
    let entries = fs::read_dir(log).expect("the log's folder");
    let names = entries.map(|entry| entry.expect("an entry").file_name());
    let newest = names
        .filter_map(|name| segment::base_of(name.to_str()?))
        .max();
    log.join(segment::file_name(newest.expect("a segment")))
}

/// The bytes of each block of a segment, without padding, and the block's first offset.
fn blocks(bytes: &[u8]) -> Vec<(Range<usize>, u64)> {
    let (mut blocks, mut at) = (Vec::new(), SEGMENT_HEADER);
    while let Some(Ok(header)) = bytes.get(at..).map(block::read_header) {
        blocks.push((at..at + header.used_len as usize, header.base_offset.0));
        at += header.padded_len();
    }
    blocks
}
