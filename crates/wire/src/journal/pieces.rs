//! The *pieces* in a page of the journal. Each holds a page of a segment, or a part of one.
//!
//! | part | bytes |
//! |---|---|
//! | place | origin (u32), shard (u16), the segment's first block (u64), its page (u32) |
//! | span | the first byte in that page (u16), and the length (u16), plus 32,768 in a last piece |
//! | mask | one bit for each of the first 256 bytes, the lowest bit first |
//! | changed bytes | those of them whose bit is set |
//! | rest | the bytes from the 257th on |
//!
//! The other bytes of the first 256 are those of the pieces before it in the same journal page, or
//! zero. The headers of a block and its batch lie there, and differ little from block to block.
//! Zeros fill a segment's page after its last piece.

use super::{PAGE, PAGE_HEADER, Patch, SegmentId, write_page};
use crate::bytes::{all_zero, u16_at, u32_at, u64_at};
use crate::limits::SEGMENT_BYTES_MOST;
use crate::types::{BlockNo, LogId, OriginId, ShardId};
use std::collections::{BTreeMap, VecDeque};

/// Bytes of place and span.
const HEAD: usize = 22;
/// Bytes that the mask covers.
const MASKED: usize = 256;
/// The most that a piece needs beside its own bytes.
const OVERHEAD: usize = HEAD + MASKED / 8;
const ROOM: usize = PAGE - PAGE_HEADER;
const IS_LAST: u16 = 1 << 15;

/// The journal's pages that wait for their write.
#[derive(Clone, Debug, Default)]
pub struct Pages {
    /// The pieces of each page.
    pages: VecDeque<Vec<u8>>,
    /// What the next piece is compared with. None if it must begin a page.
    previous: Option<[u8; MASKED]>,
}

impl Pages {
    /// How many there are. The last may have room.
    pub fn count(&self) -> usize {
        self.pages.len()
    }

    /// The most pages that so many bytes of a segment can add.
    pub fn most_for(bytes: usize) -> usize {
        bytes / PAGE * 2
    }

    /// Adds a page of a segment. Returns its bytes without the zeros at its end.
    pub fn add<'a>(&mut self, segment: SegmentId, position: u64, page: &'a [u8]) -> &'a [u8] {
        assert_eq!(page.len(), PAGE, "segments are written in pages");
        let (used, mut start) = (without_zeros(page), 0);
        loop {
            let has_room = |last: &Vec<u8>| last.len() + OVERHEAD + MASKED <= ROOM;
            if self.previous.is_none() || !self.pages.back().is_some_and(has_room) {
                self.pages.push_back(Vec::with_capacity(ROOM));
                self.previous = None;
            }
            let pieces = self.pages.back_mut().expect("a page is open");
            let len = (used.len() - start).min(ROOM - OVERHEAD - pieces.len());
            let is_last = start + len == used.len();
            pieces.extend(segment.log.origin.0.to_le_bytes());
            pieces.extend(segment.log.shard.0.to_le_bytes());
            pieces.extend(segment.base.0.to_le_bytes());
            pieces.extend(((position / PAGE as u64) as u32).to_le_bytes());
            pieces.extend((start as u16).to_le_bytes());
            pieces.extend((len as u16 + IS_LAST * u16::from(is_last)).to_le_bytes());
            let previous = self.previous.get_or_insert([0; MASKED]);
            squeeze(&used[start..start + len], previous, pieces);
            if is_last {
                return used;
            }
            start += len;
        }
    }

    /// Lets the next piece begin a page.
    pub fn end_page(&mut self) {
        self.previous = None;
    }

    /// Moves the oldest pages into `write`, which they fill. The first gets this `number`.
    pub fn take(&mut self, number: u64, write: &mut [u8]) {
        let count = write.len() / PAGE;
        let taken = self.pages.drain(..count).zip(write.chunks_mut(PAGE));
        for (at, (pieces, page)) in taken.enumerate() {
            write_page(page, number + at as u64, (count - 1 - at) as u16, &pieces);
        }
    }
}

fn without_zeros(page: &[u8]) -> &[u8] {
    let zeros = page.rchunks(MASKED).take_while(|it| all_zero(it)).count();
    let rest = &page[..page.len() - zeros * MASKED];
    &rest[..rest.iter().rposition(|it| *it != 0).map_or(0, |it| it + 1)]
}

fn squeeze(bytes: &[u8], previous: &mut [u8; MASKED], to: &mut Vec<u8>) {
    let (masked, rest) = bytes.split_at(bytes.len().min(MASKED));
    let (mut mask, mut changed, mut count) = ([0; MASKED / 8], [0; MASKED], 0);
    // Without a branch, because no processor could predict it.
    for (at, (byte, before)) in masked.iter().zip(&*previous).enumerate() {
        let differs = u8::from(byte != before);
        mask[at / 8] |= differs << (at % 8);
        changed[count] = *byte;
        count += usize::from(differs);
    }
    previous[..masked.len()].copy_from_slice(masked);
    to.extend(&mask[..masked.len().div_ceil(8)]);
    to.extend(&changed[..count]);
    to.extend(rest);
}

/// Takes the bytes of a piece from the start of `from`.
fn expand(from: &mut &[u8], len: usize, previous: &mut [u8; MASKED]) -> Option<Vec<u8>> {
    let masked = &mut previous[..len.min(MASKED)];
    let mask = from.split_off(..masked.len().div_ceil(8))?;
    for (at, byte) in masked.iter_mut().enumerate() {
        if mask[at / 8] & (1 << (at % 8)) != 0 {
            *byte = *from.split_off_first()?;
        }
    }
    Some([masked, from.split_off(..len - masked.len())?].concat())
}

/// Joins the pieces of consecutive pages. A segment's page counts only if all its pieces are there,
/// so that a replay never spoils a page that was written back.
#[derive(Default)]
pub(super) struct Joiner {
    pub(super) patches: BTreeMap<SegmentId, Patch>,
    unfinished: Vec<u8>,
}

impl Joiner {
    /// Adds the pieces of one page. None if they are malformed.
    pub(super) fn add(&mut self, mut pieces: &[u8]) -> Option<()> {
        let mut previous = [0; MASKED];
        while !pieces.is_empty() {
            let head = pieces.split_off(..HEAD)?;
            let log = LogId {
                origin: OriginId(u32_at(head, 0)),
                shard: ShardId(u16_at(head, 4)),
            };
            let base = BlockNo(u64_at(head, 6));
            let position = u64::from(u32_at(head, 14)) * PAGE as u64;
            let (start, len) = (usize::from(u16_at(head, 18)), u16_at(head, 20));
            let bytes = expand(&mut pieces, usize::from(len & !IS_LAST), &mut previous)?;
            if start + bytes.len() > PAGE || position >= SEGMENT_BYTES_MOST {
                return None;
            }
            if start != self.unfinished.len() {
                // The piece before it was in a page that is missing.
                self.forget_unfinished();
                continue;
            }
            self.unfinished.extend(bytes);
            if len & IS_LAST != 0 {
                let patch = self.patches.entry(SegmentId { log, base }).or_default();
                patch.add(position, &self.unfinished);
                self.forget_unfinished();
            }
        }
        Some(())
    }

    pub(super) fn forget_unfinished(&mut self) {
        self.unfinished.clear();
    }
}
