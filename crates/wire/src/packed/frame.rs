//! Finds the blocks of one frame, and their places in the padded file.
//!
//! Each header tells where the next block begins. After a damaged header, the frame's last blocks
//! are placed backwards from its end. So one damaged spot costs only its own blocks, as in a padded
//! file. Between two damaged headers of a frame, all blocks are lost. A header with one bad bit
//! still tells its length, so that block keeps its bytes for `mend.rs`.

use crate::block::{self, BlockHeader};
use crate::mend;
use crate::types::padded;

/// The used bytes of each block that is found, with its position among the frame's `padded_len`
/// bytes. Ascending.
pub(super) fn blocks(frame: &[u8], padded_len: u64) -> Vec<(u64, &[u8])> {
    let mut first = Chain::follow(frame, padded_len, mend::header);
    let (mut at, mut last) = (first.used + 1, Chain::default());
    while first.padded < padded_len && at < frame.len() {
        let sound = |bytes: &[u8]| block::read_header(bytes).ok();
        let later = Chain::follow(&frame[at..], padded_len - first.padded, sound);
        at += later.used.max(1);
        if later.used > 0 {
            last = later;
        }
    }
    let start = padded_len - last.padded;
    let placed = last.blocks.iter().map(|(at, bytes)| (start + at, *bytes));
    first.blocks.extend(placed);
    first.blocks
}

/// Blocks whose headers continue each other.
#[derive(Default)]
struct Chain<'a> {
    blocks: Vec<(u64, &'a [u8])>,
    /// Their bytes without padding, and with it.
    used: usize,
    padded: u64,
}

impl<'a> Chain<'a> {
    /// The chain at the start of `bytes`, as far as it fits into `room` padded bytes.
    fn follow(
        bytes: &'a [u8],
        room: u64,
        read: impl Fn(&[u8]) -> Option<BlockHeader>,
    ) -> Chain<'a> {
        let (mut chain, mut last_crc) = (Chain::default(), None);
        while chain.padded < room
            && let Some(header) = read(&bytes[chain.used..])
            && last_crc.is_none_or(|crc| crc == header.prev_header_crc)
            && chain.padded + header.padded_len() as u64 <= room
            && let Some(used) = bytes[chain.used..].get(..header.used_len as usize)
        {
            chain.blocks.push((chain.padded, used));
            chain.used += used.len();
            chain.padded += padded(used.len()) as u64;
            last_crc = Some(header.header_crc);
        }
        chain
    }
}
