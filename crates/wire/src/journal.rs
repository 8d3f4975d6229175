//! The journal: one file of a core, in which the small blocks of many logs share a write.
//!
//! The file is a mark, a ring of pages, and a second mark, each of 4096 bytes. Page `n` lies in
//! slot `n` modulo the ring's length. A new file has sound, empty pages, so zeros are damage.
//!
//! | part | bytes |
//! |---|---|
//! | mark | `MRJM`, version (u32), CRC (u32), slots (u32), first live page and durable end (u64) |
//! | page | `MRJP`, further pages of its write (u16), used (u16), CRC (u32), number (u64), pieces |
//!
//! A CRC covers its 4096 bytes, with itself as zero. `pieces.rs` has the pieces. The blocks of
//! pages below the first live one are in their segment files.
//!
//! A *hole* is a live page that may have been acknowledged and is not there. Nothing tells which
//! logs it held, and a torn write looks the same. [`Contents::of`] decides by this table:
//!
//! | found | replayed | hole |
//! |---|---|---|
//! | consecutive live pages, then sound old ones | all | no |
//! | a gap below the durable end, before a later page, or within a write | the rest | yes |
//! | an unsound page within one write after the last live one | all | yes |
//! | an unsound page elsewhere, or one unsound mark | all | no |
//! | no sound mark, or a file of the wrong length | nothing | yes |
//!
//! `engine/src/journal.rs` decides what is written when.

mod patch;
mod pieces;

#[cfg(test)]
mod tests;

use crate::bytes::{crc_with_zeroed, position_fits, put, u16_at, u32_at, u64_at};
use crate::faults::{Fault, active};
use crate::limits::{DISK_ALIGNMENT, JOURNAL_WRITE_PAGES};
use crate::types::{BlockNo, LogId};
pub use patch::Patch;
use pieces::Joiner;
pub use pieces::Pages;
use std::collections::BTreeMap;

const PAGE: usize = DISK_ALIGNMENT;
const MARK_MAGIC: [u8; 4] = *b"MRJM";
const PAGE_MAGIC: [u8; 4] = *b"MRJP";
const VERSION: u32 = 1;
const CRC: usize = 8;
const PAGE_HEADER: usize = 20;

/// A segment file of any log.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct SegmentId {
    /// Its log.
    pub log: LogId,
    /// Its first block, which is also its name.
    pub base: BlockNo,
}

/// Which pages of a journal count.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Mark {
    /// The length of the ring, in pages.
    pub slots: u32,
    /// Replay begins with this page.
    pub first_live: u64,
    /// The pages below this one have been written.
    pub durable_end: u64,
}

impl Mark {
    /// The mark of a new file, whose empty pages have the numbers below `slots`.
    pub fn first(slots: u32) -> Mark {
        Mark {
            slots,
            first_live: slots.into(),
            durable_end: slots.into(),
        }
    }

    /// The positions of both copies in the file. Write them one after the other.
    pub fn positions(&self) -> [u64; 2] {
        [0, (u64::from(self.slots) + 1) * PAGE as u64]
    }

    /// The position of a page in the file.
    pub fn position_of(&self, page: u64) -> u64 {
        (1 + page % u64::from(self.slots)) * PAGE as u64
    }

    /// The length of the file.
    pub fn file_bytes(&self) -> usize {
        (self.slots as usize + 2) * PAGE
    }

    /// Writes the mark to a page.
    pub fn write(&self, page: &mut [u8]) {
        page.fill(0);
        put(page, 0, &MARK_MAGIC);
        put(page, 4, &VERSION.to_le_bytes());
        put(page, 12, &self.slots.to_le_bytes());
        put(page, 16, &self.first_live.to_le_bytes());
        put(page, 24, &self.durable_end.to_le_bytes());
        add_crc(page);
    }

    /// Fills the page at this position of a new file.
    pub fn write_new(&self, position: u64, page: &mut [u8]) {
        if self.positions().contains(&position) {
            self.write(page);
        } else {
            write_page(page, position / PAGE as u64 - 1, 0, &[]);
        }
    }

    fn read(page: &[u8]) -> Option<Mark> {
        let mark = Mark {
            slots: u32_at(page, 12),
            first_live: u64_at(page, 16),
            durable_end: u64_at(page, 24),
        };
        let is_plausible = (u64::from(mark.slots)..=mark.durable_end).contains(&mark.first_live)
            && position_fits(mark.durable_end);
        (is_sound(page, MARK_MAGIC) && u32_at(page, 4) == VERSION && is_plausible).then_some(mark)
    }

    /// The newer sound mark of a file.
    fn of(file: &[u8]) -> Option<Mark> {
        let copies = [file.first_chunk::<PAGE>()?, file.last_chunk()?];
        let sound = copies.into_iter().filter_map(|page| Mark::read(page));
        sound
            .filter(|mark| mark.slots > 0 && mark.file_bytes() == file.len())
            .max_by_key(|mark| mark.first_live)
    }
}

fn add_crc(page: &mut [u8]) {
    assert_eq!(page.len(), PAGE, "a CRC covers one page");
    let crc = crc_with_zeroed(page, CRC);
    put(page, CRC, &crc.to_le_bytes());
}

fn is_sound(page: &[u8], magic: [u8; 4]) -> bool {
    page.starts_with(&magic) && crc_with_zeroed(page, CRC) == u32_at(page, CRC)
}

fn write_page(page: &mut [u8], number: u64, further: u16, pieces: &[u8]) {
    put(page, 0, &PAGE_MAGIC);
    put(page, 4, &further.to_le_bytes());
    put(page, 6, &(pieces.len() as u16).to_le_bytes());
    put(page, 12, &number.to_le_bytes());
    put(page, PAGE_HEADER, pieces);
    page[PAGE_HEADER + pieces.len()..].fill(0);
    add_crc(page);
}

/// What lies in the slot of a live page.
enum Slot<'a> {
    /// That page: the further pages of its write, and its pieces.
    Live(u16, &'a [u8]),
    /// The page of the round before.
    Old,
    Unsound,
}

impl Slot<'_> {
    fn of<'a>(file: &'a [u8], mark: &Mark, number: u64) -> Slot<'a> {
        let page = &file[mark.position_of(number) as usize..][..PAGE];
        let pieces = page[PAGE_HEADER..].get(..usize::from(u16_at(page, 6)));
        match (
            pieces.filter(|_| is_sound(page, PAGE_MAGIC)),
            u64_at(page, 12),
        ) {
            (Some(pieces), own) if own == number => Slot::Live(u16_at(page, 4), pieces),
            (Some(_), own) if own == number - u64::from(mark.slots) => Slot::Old,
            _ => Slot::Unsound,
        }
    }
}

/// What a journal holds.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Contents {
    /// The bytes that may be missing from each segment file.
    pub patches: BTreeMap<SegmentId, Patch>,
    /// Whether it has no hole.
    pub is_whole: bool,
}

impl Contents {
    /// Reads a whole file. None if it has no sound mark, or the wrong length.
    pub fn of(file: &[u8]) -> Option<Contents> {
        let mark = Mark::of(file)?;
        let (mut joiner, mut end) = (Joiner::default(), mark.durable_end);
        let ring_end = mark.first_live + u64::from(mark.slots);
        let (mut first_missing, mut first_unsound) = (ring_end, u64::MAX);
        for number in mark.first_live..ring_end {
            match Slot::of(file, &mark, number) {
                Slot::Live(further, pieces) if joiner.add(pieces).is_some() => {
                    end = end.max(number + 1 + u64::from(further));
                    continue;
                }
                Slot::Old => {}
                Slot::Live(..) | Slot::Unsound => first_unsound = first_unsound.min(number),
            }
            first_missing = first_missing.min(number);
            joiner.forget_unfinished();
            if active(Fault::JournalStopsAtGap) {
                break;
            }
        }
        let may_be_lost =
            first_unsound < end + JOURNAL_WRITE_PAGES as u64 && !active(Fault::JournalTornIsEnd);
        Some(Contents {
            patches: joiner.patches,
            is_whole: first_missing >= end && !may_be_lost,
        })
    }
}
