//! The blocks that a log has in memory.
//!
//! A recent block stays in the buffer that it was written from, until it is durable and older than
//! the newest `RECENT_BYTES`. While the log has readers, more blocks stay. So links and readers
//! that keep up never touch the disk. Committed blocks that were loaded for one reader lie on the
//! *shelf* for the others. When memory is short, both are evicted early, which slows readers but
//! stops nothing. Read `loads.rs` for older blocks. Small blocks go sooner: see `SMALL_UNITS`.

use crate::wal::output::Loaded;
use millrace_wire::block::BlockHeader;
use millrace_wire::limits::{CACHE_IDLE_MS, RECENT_BYTES};
use millrace_wire::types::{BlockNo, BufferId, Offset, Time};
use std::collections::VecDeque;

/// The cache reaches back over at most `SMALL_UNITS` buffers of less than `SMALL_BYTES`, because a
/// growing cache costs page faults on every append.
const SMALL_BYTES: usize = 32 << 10;
const SMALL_UNITS: usize = 256;

/// A buffer, and consecutive blocks with their starts in it.
pub type InMemory<'a> = (BufferId, &'a [(BlockHeader, usize)]);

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

    fn end_offset(&self) -> Offset {
        self.blocks.last().expect("never empty").0.end_offset
    }

    /// The blocks of this buffer from the one that holds `offset` on, if one does.
    fn at(&self, offset: Offset) -> Option<InMemory<'_>> {
        let holds = (self.blocks[0].0.base_offset..self.end_offset()).contains(&offset);
        let before = |(header, _): &(BlockHeader, usize)| header.end_offset <= offset;
        holds.then(|| {
            (
                self.buffer,
                &self.blocks[self.blocks.partition_point(before)..],
            )
        })
    }
}

#[derive(Debug, Default)]
pub(crate) struct Recent {
    units: VecDeque<Unit>,
    capacity: usize,
    /// How many of `units` are small.
    small: usize,
    shelf: VecDeque<Unit>,
    shelf_capacity: usize,
    /// The log counts as having readers until this time.
    read_until: Time,
}

impl Recent {
    pub(crate) fn push(
        &mut self,
        buffer: BufferId,
        capacity: usize,
        blocks: Vec<(BlockHeader, usize)>,
    ) {
        assert!(!blocks.is_empty(), "a unit holds a block");
        self.capacity += capacity;
        self.small += usize::from(capacity < SMALL_BYTES);
        self.units.push_back(Unit {
            buffer,
            capacity,
            blocks,
        });
    }

    /// Keeps committed blocks that were loaded from the disk.
    pub(crate) fn shelve(&mut self, Loaded { buffer, blocks }: Loaded, capacity: usize) {
        self.shelf_capacity += capacity;
        self.shelf.push_back(Unit {
            buffer,
            capacity,
            blocks,
        });
    }

    pub(crate) fn note_reader(&mut self, now: Time) {
        self.read_until = now.plus_us(CACHE_IDLE_MS * 1000);
    }

    /// The blocks that share a buffer with the record at `offset`, from its block on.
    pub(crate) fn at(&self, offset: Offset) -> Option<InMemory<'_>> {
        let at = self.units.partition_point(|it| it.end_offset() <= offset);
        let recent = self.units.get(at).and_then(|unit| unit.at(offset));
        recent.or_else(|| self.shelf.iter().rev().find_map(|unit| unit.at(offset)))
    }

    /// Bytes that an eviction could free.
    pub(crate) fn spare_bytes(&self, durable_end: BlockNo) -> usize {
        let newest = self.units.iter().rev();
        let needed = newest.take_while(|unit| unit.end() > durable_end);
        self.shelf_capacity + self.capacity - needed.map(|unit| unit.capacity).sum::<usize>()
    }

    /// Evicts the oldest buffers of the shelf, then durable ones, until `bytes` are freed and both
    /// are within their limits. `for_readers` is the limit of each while the log has readers.
    pub(crate) fn evict(
        &mut self,
        durable_end: BlockNo,
        bytes: usize,
        now: Time,
        for_readers: usize,
    ) -> impl Iterator<Item = BufferId> {
        let has_readers = now < self.read_until;
        let most = if has_readers {
            for_readers.max(RECENT_BYTES)
        } else {
            RECENT_BYTES
        };
        let rest = bytes.saturating_sub(self.shelf_capacity);
        let most = self.capacity.saturating_sub(rest).min(most);
        let shelf_most = self.shelf_capacity.saturating_sub(bytes).min(for_readers);
        core::iter::from_fn(move || {
            if let Some(unit) = self
                .shelf
                .pop_front_if(|_| self.shelf_capacity > shelf_most)
            {
                self.shelf_capacity -= unit.capacity;
                return Some(unit.buffer);
            }
            let is_surplus = self.capacity > most || self.small > SMALL_UNITS;
            let goes = |unit: &mut Unit| is_surplus && unit.end() <= durable_end;
            let unit = self.units.pop_front_if(goes)?;
            Some(self.uncount(&unit))
        })
    }

    /// Consecutive blocks in `from..end` that share one buffer. Their padded size is at most
    /// `max_bytes`, except that the first block is always included.
    pub(crate) fn load(&self, from: BlockNo, end: BlockNo, max_bytes: usize) -> Option<Loaded> {
        // Mostly the newest blocks are wanted.
        let newest = self.units.back().filter(|it| it.blocks[0].0.block == from);
        let search = || self.units.partition_point(|unit| unit.end() <= from);
        let unit = newest.or_else(|| self.units.get(search()))?;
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

    /// Forgets the shelf and the blocks from `from` on. Returns the buffers that are now unused.
    pub(crate) fn truncate(&mut self, from: BlockNo) -> Vec<BufferId> {
        let mut released: Vec<_> = self.shelf.drain(..).map(|unit| unit.buffer).collect();
        self.shelf_capacity = 0;
        while let Some(unit) = self.units.back_mut() {
            unit.blocks.retain(|(header, _)| header.block < from);
            if !unit.blocks.is_empty() {
                break;
            }
            released.extend(self.units.pop_back().map(|unit| self.uncount(&unit)));
        }
        released
    }

    /// Evicts each buffer that holds a block from `block` on, if all its blocks are durable.
    pub(crate) fn forget(&mut self, block: BlockNo, durable_end: BlockNo) -> Vec<BufferId> {
        let goes = |unit: &Unit| unit.end() > block && unit.end() <= durable_end;
        let gone: VecDeque<Unit>;
        (gone, self.units) = self.units.drain(..).partition(goes);
        gone.iter().map(|unit| self.uncount(unit)).collect()
    }

    /// Returns the buffer of a unit that was taken out of `units`.
    fn uncount(&mut self, unit: &Unit) -> BufferId {
        self.capacity -= unit.capacity;
        self.small -= usize::from(unit.capacity < SMALL_BYTES);
        unit.buffer
    }
}
