//! Turns blocks into the payload of a frame, and checks the blocks of a payload.

use super::Part;
use crate::buffers::Buffers;
use crate::faults::{self, Fault};
use crate::wal::Loaded;
use millrace_wire::block::{self, BlockHeader};

/// One payload part for each loaded block, without its padding.
pub(super) fn block_parts(loaded: &Loaded) -> impl Iterator<Item = Part> {
    loaded.blocks.iter().map(|(header, start)| Part {
        buffer: loaded.buffer,
        start: *start,
        len: header.used_len as usize,
    })
}

/// The headers of the blocks in a payload; `None` if a block is damaged or incomplete.
pub(super) fn sound_blocks(bytes: &[u8]) -> Option<Vec<BlockHeader>> {
    let mut headers = Vec::new();
    let mut at = 0;
    while at < bytes.len() {
        let header = block::read_header(&bytes[at..]).ok()?;
        let block = bytes.get(at..at + header.padded_len())?;
        if !faults::active(Fault::SkipCrc) {
            block::check_batches(block, &header).ok()?;
            block::check_padding(block, &header).ok()?;
        }
        at += header.padded_len();
        headers.push(header);
    }
    Some(headers)
}

/// The deliberate fault `re_encode`: writes other bytes than were received.
pub(super) fn spoil_padding(bytes: &mut [u8], headers: &[BlockHeader]) {
    let mut at = 0;
    for header in headers {
        let used = header.used_len as usize;
        if used < header.padded_len() {
            bytes[at + used] ^= 1;
        }
        at += header.padded_len();
    }
}

/// The deliberate fault `re_encode_on_catch_up`: sends other bytes than were written.
pub(super) fn rewrite_headers(loaded: &mut Loaded, buffers: &mut dyn Buffers) {
    let bytes = buffers.bytes_mut(loaded.buffer);
    for (header, start) in &mut loaded.blocks {
        header.committed_end = header.block;
        header.header_crc = block::write_header(&mut bytes[*start..], header);
    }
}
