//! Recent blocks in memory, in the buffers that they were written from.
//!
//! A block stays until it is durable and older than the newest `RECENT_BYTES`, so links and readers
//! that keep up never touch the disk. When the pool is short of memory, durable blocks are evicted
//! early, which slows readers but stops nothing. Read `loads.rs` for older blocks.

use super::output::Loaded;
use crate::limits::RECENT_BYTES;
use crate::types::{BlockNo, BufferId};
use crate::wire::block::BlockHeader;
use std::collections::VecDeque;

#[derive(Debug)]
struct Unit {
    buffer: BufferId,
    capacity: usize,
    blocks: Vec<(BlockHeader, usize)>,
}

impl Unit {
    fn end(&self) -> BlockNo {
        self.blocks.last().expect("never empty").0.block.next()
    }
}

#[derive(Debug, Default)]
pub(super) struct Recent {
    units: VecDeque<Unit>,
    capacity: usize,
}

impl Recent {
    pub(super) fn push(
        &mut self,
        buffer: BufferId,
        capacity: usize,
        blocks: Vec<(BlockHeader, usize)>,
    ) {
        assert!(!blocks.is_empty(), "a unit holds a block");
        self.capacity += capacity;
        self.units.push_back(Unit {
            buffer,
            capacity,
            blocks,
        });
    }

    /// Evicts the oldest durable buffers until `bytes` are freed and at most `RECENT_BYTES` remain.
    pub(super) fn evict(
        &mut self,
        durable_end: BlockNo,
        bytes: usize,
    ) -> impl Iterator<Item = BufferId> {
        let most = self.capacity.saturating_sub(bytes).min(RECENT_BYTES);
        core::iter::from_fn(move || {
            let goes = |unit: &mut Unit| self.capacity > most && unit.end() <= durable_end;
            let unit = self.units.pop_front_if(goes)?;
            self.capacity -= unit.capacity;
            Some(unit.buffer)
        })
    }

    /// Consecutive blocks in `from..end` that share one buffer. Their padded size is at most
    /// `max_bytes`, except that the first block is always included.
    pub(super) fn load(&self, from: BlockNo, end: BlockNo, max_bytes: usize) -> Option<Loaded> {
        let at = self.units.partition_point(|unit| unit.end() <= from);
        let unit = self.units.get(at)?;
        let skip = from.0.checked_sub(unit.blocks[0].0.block.0)?;
        let mut bytes = 0;
        let blocks: Vec<_> = unit.blocks[skip as usize..]
            .iter()
            .take_while(|(header, _)| {
                let first = bytes == 0;
                bytes += header.padded_len();
                header.block < end && (first || bytes <= max_bytes)
            })
            .copied()
            .collect();
        let buffer = unit.buffer;
        (!blocks.is_empty()).then_some(Loaded { buffer, blocks })
    }

    /// Forgets blocks from `from` on; returns the buffers that hold none any more.
    pub(super) fn truncate(&mut self, from: BlockNo) -> Vec<BufferId> {
        let mut released = Vec::new();
        while let Some(unit) = self.units.back_mut() {
            unit.blocks.retain(|(header, _)| header.block < from);
            if !unit.blocks.is_empty() {
                break;
            }
            released.push(unit.buffer);
            self.capacity -= unit.capacity;
            self.units.pop_back();
        }
        released
    }

    /// Evicts each buffer that holds a block from `block` on, if all its blocks are durable.
    pub(super) fn forget(&mut self, block: BlockNo, durable_end: BlockNo) -> Vec<BufferId> {
        let goes = |unit: &Unit| unit.end() > block && unit.end() <= durable_end;
        let gone: VecDeque<Unit>;
        (gone, self.units) = self.units.drain(..).partition(goes);
        self.capacity -= gone.iter().map(|unit| unit.capacity).sum::<usize>();
        gone.into_iter().map(|unit| unit.buffer).collect()
    }
}
