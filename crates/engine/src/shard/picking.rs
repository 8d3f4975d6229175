//! Picks the batches that answer a read.
//!
//! An answer has whole batches, starting with the one that holds the reader's offset. It continues
//! through later blocks as far as they are in memory. One piece is sent from its block's buffer.
//! Several pieces are copied into a buffer of their own, because a slow reader would otherwise hold
//! a page for each small block. Read `reads.rs` first.

use super::Part;
use crate::buffers::Buffers;
use crate::wal::{InMemory, Loaded, Log};
use core::ops::Range;
use millrace_wire::block::{self, BlockHeader};
use millrace_wire::types::{BlockNo, BufferId, Epoch, Offset};

/// The batches picked so far.
#[derive(Debug)]
pub(super) struct Picked {
    parts: Vec<Part>,
    len: usize,
    max_bytes: usize,
    /// The offset after the last batch.
    pub next: Offset,
    pub last_epoch: Epoch,
}

impl Picked {
    pub fn new(offset: Offset, max_bytes: usize) -> Picked {
        Picked {
            parts: Vec::new(),
            len: 0,
            max_bytes,
            next: offset,
            last_epoch: Epoch(0),
        }
    }

    /// Adds the batches of `first`, and of the blocks in memory after it, below `end`.
    pub fn gather<'a>(
        &mut self,
        first: InMemory<'a>,
        log: &'a Log,
        end: BlockNo,
        buffers: &dyn Buffers,
    ) {
        let mut next = Some(first);
        while let Some((buffer, blocks)) = next {
            for (header, start) in blocks {
                // A piece that fills half of the answer is worth no copy.
                let is_ample = self.parts.len() == 1 && 2 * self.len >= self.max_bytes;
                if is_ample || header.block >= end || !self.add(buffer, *start, header, buffers) {
                    return;
                }
            }
            next = log.in_memory(self.next);
        }
    }

    /// Adds as many of a block's batches as fit. The answer's first batch always does. Returns
    /// whether all were added.
    pub fn add(
        &mut self,
        buffer: BufferId,
        mut start: usize,
        header: &BlockHeader,
        buffers: &dyn Buffers,
    ) -> bool {
        let bytes = &buffers.bytes(buffer)[start..];
        start += millrace_wire::limits::BLOCK_HEADER;
        for (batch, prefix) in block::walk(bytes, header) {
            let len = batch.len();
            if prefix.end_offset() > self.next {
                if self.len > 0 && self.len + len > self.max_bytes {
                    return false;
                }
                match self.parts.last_mut() {
                    Some(last) if (last.buffer, last.start + last.len) == (buffer, start) => {
                        last.len += len;
                    }
                    _ => self.parts.push(Part { buffer, start, len }),
                }
                self.len += len;
                (self.next, self.last_epoch) = (prefix.end_offset(), prefix.origin_epoch);
            }
            start += len;
        }
        true
    }

    /// The answer's only piece, if it has just one.
    pub fn whole(&self) -> Option<Part> {
        assert!(self.len > 0, "the first block holds the offset");
        (self.parts.len() == 1).then(|| self.parts[0])
    }

    /// Copies the pieces into a new buffer, which the caller releases. None if no buffer is free.
    pub fn copy(&self, buffers: &mut dyn Buffers) -> Option<Part> {
        let (buffer, mut len) = (buffers.take(self.len)?, 0);
        for part in &self.parts {
            buffers.copy(part.buffer, part.start..part.start + part.len, buffer, len);
            len += part.len;
        }
        let start = 0;
        Some(Part { buffer, start, len })
    }
}

/// Copies recent blocks into one buffer, which the caller releases. Each small block has a buffer
/// of its own, so a backup would else need a round trip for each. None if that gains nothing.
pub(super) fn join_recent(
    log: &Log,
    mut wanted: Range<BlockNo>,
    max_bytes: usize,
    buffers: &mut dyn Buffers,
) -> Option<Loaded> {
    let (mut found, mut len) = (Vec::new(), 0);
    while let Some(loaded) = log.recent(wanted.start, wanted.end, 1)
        && let (header, start) = loaded.blocks[0]
        && len + header.padded_len() <= max_bytes
    {
        found.push((loaded.buffer, start, (header, len)));
        (wanted.start, len) = (header.block.next(), len + header.padded_len());
    }
    if found.first()?.0 == found.last()?.0 {
        return None;
    }
    let buffer = buffers.take(len)?;
    for (from, start, (header, at)) in &found {
        buffers.copy(*from, *start..start + header.padded_len(), buffer, *at);
    }
    let blocks = found.into_iter().map(|(.., block)| block).collect();
    Some(Loaded { buffer, blocks })
}
