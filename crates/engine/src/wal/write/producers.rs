//! The last batches of each producer, by sequence, so that a retry is never appended twice.
//!
//! The table is derived only from sealed blocks, so it is the same on every replica. A full table
//! evicts the producer with the oldest tick. A segment's first block holds a snapshot of the table.
//! Batches of the open block are tracked separately, as that block may be dropped.
//!
//! The star's newest topology, the cursors and the tag are kept here too: they also come from
//! sealed blocks, and are repeated at the start of each segment.

use super::cursors::Cursors;
use millrace_wire::batch::{self, ClientHalf, Kind};
use millrace_wire::block::{self, BlockHeader};
use millrace_wire::cursors::{self, Change};
use millrace_wire::limits::{
    BATCH_HEADER, BLOCK_HEADER, PRODUCER_BATCHES, PRODUCERS, TOPOLOGY_BYTES, cursors_of,
};
use millrace_wire::producers::{self, KnownBatch, Producer, distance};
use millrace_wire::streams::Tag;
use millrace_wire::topology::Topology;
use millrace_wire::types::{BlockNo, Offset, Tick};
use std::collections::{BTreeMap, VecDeque};

/// The result of checking a batch's sequence number against the producer table.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Sequence {
    /// It is the next one of its producer, or has no producer: append it.
    Next,
    /// It is a retry of this batch, which is in a sealed block or the open block.
    Known(KnownBatch),
    /// It does not follow the producer's last batch, which ends before `expected`.
    Gap {
        /// The sequence that comes next.
        expected: u32,
    },
    /// A different batch already uses this sequence number.
    Reused {
        /// First offset of that batch.
        offset: Offset,
    },
    /// It is older than the producer's remembered batches, so it may or may not be in the log.
    TooOld,
    /// The producer is not known and the batch is not its first one.
    UnknownProducer,
    /// The producer has a newer epoch.
    Fenced {
        /// The producer's current epoch.
        epoch: u16,
    },
}

#[derive(Clone, Debug, Default)]
pub(crate) struct Producers {
    /// As of the last block of the log.
    sealed: BTreeMap<u64, Producer>,
    /// The producers that have batches in the open block, with those batches applied.
    open: BTreeMap<u64, Producer>,
    /// Bytes of a block that a snapshot may fill.
    room: usize,
    /// The last tick of the producer that was evicted last for another one.
    pub(crate) evicted: Option<Tick>,
    topology: Option<Topology>,
    tag: Option<Tag>,
    /// What the tag takes of a segment's first block.
    tag_room: usize,
    pub(crate) cursors: Cursors,
}

impl Producers {
    /// An empty table, limited so that its snapshot fits into a block of `block_bytes`.
    pub(crate) fn new(block_bytes: usize) -> Producers {
        Producers {
            room: block_bytes.saturating_sub(BLOCK_HEADER + BATCH_HEADER),
            ..Producers::default()
        }
    }

    /// An empty table with the same bound.
    pub(crate) fn emptied(&self) -> Producers {
        Producers {
            room: self.room,
            ..Producers::default()
        }
    }

    /// How many producers fit into a snapshot.
    fn most(&self) -> usize {
        self.most_beside(self.topology.is_some(), !self.cursors.is_empty())
    }

    fn most_beside(&self, has_topology: bool, has_cursors: bool) -> usize {
        let reserved = usize::from(has_topology) * (BATCH_HEADER + TOPOLOGY_BYTES)
            + self.tag_room
            + usize::from(has_cursors) * (BATCH_HEADER + cursors::max_len(self.most_cursors()));
        (self.room.saturating_sub(reserved) / producers::max_len(1)).clamp(1, PRODUCERS)
    }

    /// How many cursors there are, if their table does not fit into a block.
    pub(crate) fn excess_cursors(&self) -> Option<usize> {
        Some(self.cursors.len()).filter(|count| *count > self.most_cursors())
    }

    fn most_cursors(&self) -> usize {
        cursors_of(self.room + BLOCK_HEADER + BATCH_HEADER)
    }

    pub(crate) fn topology(&self) -> Option<&Topology> {
        self.topology.as_ref()
    }

    /// Sets the topology. Evicts producers if snapshot and topology would not fit into one block.
    pub(crate) fn set_topology(&mut self, topology: Topology) {
        self.topology = Some(topology);
        self.shrink_to(self.most());
    }

    pub(crate) fn tag(&self) -> Option<&Tag> {
        self.tag.as_ref()
    }

    /// Sets the tag. Returns whether the log changes its stream, which ends producers and cursors.
    pub(crate) fn set_tag(&mut self, tag: Tag) -> bool {
        self.tag_room = BATCH_HEADER + tag.room();
        let is_new = self.tag.replace(tag).unwrap_or_default().id() != tag.id();
        self.shrink_to(if is_new { 0 } else { self.most() });
        is_new
    }

    /// Returns the newest tick of the evicted producers.
    fn shrink_to(&mut self, len: usize) -> Option<Tick> {
        let mut evicted = None;
        while self.sealed.len() > len {
            let ticks = self.sealed.values().map(|one| (one.last_tick, one.id));
            let (tick, oldest) = ticks.min().expect("the table is not empty");
            self.sealed.remove(&oldest);
            evicted = Some(tick);
        }
        evicted
    }

    /// Whether a new segment needs no snapshot: the log has no producer, topology, cursor or tag.
    pub(crate) fn is_empty(&self) -> bool {
        self.sealed.is_empty()
            && self.topology.is_none()
            && self.cursors.is_empty()
            && self.tag.is_none()
    }

    pub(crate) fn sealed(&self) -> impl Iterator<Item = &Producer> {
        self.sealed.values()
    }

    pub(crate) fn snapshot(&self) -> Vec<u8> {
        producers::encode(self.sealed.values())
    }

    /// Checks a batch's sequence number. `half` is the client's half of the batch header.
    pub(crate) fn judge(&self, half: &ClientHalf, client_crc: u32) -> Sequence {
        let id = half.producer_id;
        if id == 0 {
            return Sequence::Next;
        }
        match self.open.get(&id).or_else(|| self.sealed.get(&id)) {
            Some(&Producer { epoch, .. }) if half.producer_epoch < epoch => {
                Sequence::Fenced { epoch }
            }
            Some(producer) if half.producer_epoch == producer.epoch => {
                among(&producer.batches, half, client_crc)
            }
            // A new producer, or a new epoch of a known producer, must start at sequence 0.
            _ if half.base_sequence == 0 => Sequence::Next,
            Some(_) => Sequence::Gap { expected: 0 },
            None => Sequence::UnknownProducer,
        }
    }

    /// If the table may have evicted this producer: the last block that may hold a batch of it.
    pub(crate) fn forgotten_until(&self, id: u64) -> Option<BlockNo> {
        // Cursors may have taken room that is free again.
        let was_full = self.sealed.len() >= self.most_beside(self.topology.is_some(), true);
        if !was_full || id == 0 || self.open.contains_key(&id) || self.sealed.contains_key(&id) {
            return None;
        }
        let last_batches = self.sealed.values().filter_map(|one| one.batches.back());
        last_batches.map(|batch| batch.block).min()
    }

    /// Records a batch that was added to the open block.
    pub(crate) fn accept(&mut self, half: &ClientHalf, batch: KnownBatch, tick: Tick) {
        if half.producer_id == 0 {
            return;
        }
        let before = self.sealed.get(&half.producer_id);
        let open = self.open.entry(half.producer_id);
        open.or_insert_with(|| before.cloned().unwrap_or_else(|| unknown(half)))
            .note(half, batch, tick);
    }

    pub(crate) fn drop_open(&mut self) {
        if !self.open.is_empty() {
            self.open.clear();
        }
        self.cursors.drop_open();
    }

    /// Updates the table with a block that was just sealed, received or read. `bytes` begins with
    /// the block's header. The caller has checked its batches.
    pub(crate) fn take_in(&mut self, bytes: &[u8], header: &BlockHeader) {
        self.drop_open();
        let mut changes = Vec::new();
        if header.first_in_segment && !self.cursors.is_empty() {
            // A segment without a table starts with no cursors.
            changes.push(Change::Table(Vec::new()));
        }
        for (at, (batch, prefix)) in block::walk(bytes, header).enumerate() {
            let body = || &batch[usize::from(prefix.header_len)..prefix.total_len()];
            if prefix.kind == Kind::Local.number() {
                if at == 0
                    && header.first_in_segment
                    && let Some(producers) = producers::decode(body())
                {
                    self.sealed = producers.into_iter().map(|one| (one.id, one)).collect();
                }
                changes.extend(Change::decode(body()));
                if let Some(tag) = Tag::decode(body()) {
                    (self.tag, self.tag_room) = (Some(tag), BATCH_HEADER + tag.room());
                }
                continue;
            }
            if prefix.kind == Kind::Config.number()
                && let Some((topology, _)) = Topology::decode(body())
            {
                self.set_topology(topology);
            }
            if prefix.version != batch::VERSION || prefix.record_count == 0 {
                continue;
            }
            let half = batch::client_half(batch);
            let known = KnownBatch {
                base_sequence: half.base_sequence,
                record_count: half.record_count,
                client_crc: batch::client_crc(batch),
                epoch: prefix.origin_epoch,
                base_offset: prefix.base_offset,
                block: header.block,
            };
            self.note(&half, known, prefix.tick);
        }
        self.cursors.take_in(header.block, changes);
        self.shrink_to(self.most());
    }

    fn note(&mut self, half: &ClientHalf, batch: KnownBatch, tick: Tick) {
        if half.producer_id == 0 {
            return;
        }
        if let Some(producer) = self.sealed.get_mut(&half.producer_id) {
            return producer.note(half, batch, tick);
        }
        self.evicted = self.shrink_to(self.most() - 1);
        let mut producer = unknown(half);
        producer.note(half, batch, tick);
        self.sealed.insert(half.producer_id, producer);
    }
}

/// How many producers a log with blocks of this size remembers, even with cursors and in a star.
pub fn least_remembered(block_bytes: usize) -> usize {
    Producers::new(block_bytes).most_beside(true, true)
}

fn unknown(half: &ClientHalf) -> Producer {
    Producer {
        id: half.producer_id,
        epoch: half.producer_epoch,
        last_tick: Tick(0),
        batches: VecDeque::with_capacity(PRODUCER_BATCHES),
    }
}

/// Checks a batch's sequence number against `known`, the last batches of its producer.
fn among(known: &VecDeque<KnownBatch>, half: &ClientHalf, client_crc: u32) -> Sequence {
    let base = half.base_sequence;
    let last = known.back().expect("a producer is known by a batch");
    let expected = last.end();
    // Sequences wrap. A sequence less than 2^30 after `expected` is ahead; any other is behind.
    match distance(expected, base) {
        0 => return Sequence::Next,
        1..0x4000_0000 => return Sequence::Gap { expected },
        _ => {}
    }
    let holds = |batch: &&KnownBatch| distance(batch.base_sequence, base) < batch.record_count;
    let Some(batch) = known.iter().find(holds) else {
        return Sequence::TooOld;
    };
    let same = batch.base_sequence == base
        && batch.record_count == half.record_count
        && batch.client_crc == client_crc;
    if same {
        Sequence::Known(*batch)
    } else {
        let offset = batch.base_offset;
        Sequence::Reused { offset }
    }
}
