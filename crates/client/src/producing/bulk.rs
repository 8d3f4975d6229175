//! Many records that are checked and encoded before the producer gets them.
//!
//! That work needs no lock, so threads that share a producer do it side by side. The records lie
//! in *chunks* of at most one batch, in the order of `push`. If a chunk's records have one shard
//! and need no time of their own each, the chunk becomes a batch or joins one whole. Otherwise
//! `unpacking.rs` copies them to their batches one by one. Records with keys have `keyed.rs`, as
//! long as the bulk has no others.

use super::batching::{Limits, Most};
use super::keyed::Keyed;
use super::records::RecordRef;
use super::stamps::Stamps;
use crate::event::Failure;
use millrace_wire::limits::BATCH_HEADER;
use millrace_wire::record::{BatchBuilder, Record};
use millrace_wire::types::{ShardId, Time};
use std::fmt;

/// Records that a producer takes in one call. Get one from the producer's `bulk`, and pass it to
/// `send_bulk`. That empties it, so it can be filled again.
#[must_use = "a bulk sends nothing until `send_bulk`"]
pub struct Bulk {
    pub(super) limits: Limits,
    /// The records before those of the chunks.
    pub(super) keyed: Keyed,
    full: Vec<Chunk>,
    last: Chunk,
    records: usize,
    /// The encoded size of all records.
    bytes: usize,
}

pub(super) struct Chunk {
    /// A record without a time has the time 0 here.
    pub(super) batch: BatchBuilder,
    /// The mark of each record, as runs.
    marks: Vec<(Mark, u32)>,
}

/// What the encoded bytes do not say about a record.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) struct Mark {
    pub(super) shard: Option<ShardId>,
    time: TimeSource,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum TimeSource {
    Record,
    Clock,
    /// The clock, but unique for the record's key.
    UniqueClock,
}

impl Bulk {
    /// An empty bulk for about `bytes` of records.
    pub(crate) fn new(limits: Limits, bytes: usize) -> Bulk {
        Bulk {
            limits,
            keyed: Keyed::default(),
            full: Vec::new(),
            last: Chunk::new(&limits, bytes),
            records: 0,
            bytes: 0,
        }
    }

    /// A bulk of these records.
    pub(crate) fn of<'a>(
        limits: Limits,
        mut records: impl Iterator<Item = RecordRef<'a>>,
    ) -> Result<Bulk, Failure> {
        let count = records.size_hint().0;
        let Some(first) = records.next() else {
            return Ok(Bulk::new(limits, 0));
        };
        let mut bulk = Bulk::new(limits, count.saturating_mul(first.encoded_len()));
        bulk.push(first)?;
        for record in records {
            bulk.push(record)?;
        }
        Ok(bulk)
    }

    /// Reserves memory for `bytes` of encoded records, up to one batch, if the bulk is empty.
    pub fn with_capacity(self, bytes: usize) -> Bulk {
        if self.is_empty() {
            return Bulk::new(self.limits, bytes);
        }
        self
    }

    /// Copies a record into the bulk. Fails, and adds nothing, if the record fits no batch or its
    /// shard does not exist.
    // Where it is inlined, the compiler drops the code for the fields that a program never sets.
    #[inline(always)]
    pub fn push<'a>(&mut self, record: impl Into<RecordRef<'a>>) -> Result<(), Failure> {
        let record = &record.into();
        let bytes = record.check_alone(self.limits.most, self.limits.is_compact)?;
        let mark = Mark {
            shard: self.limits.shard_of(record)?,
            time: match (record.timestamp_us, record.key) {
                (Some(_), _) => TimeSource::Record,
                (None, []) => TimeSource::Clock,
                (None, _) => TimeSource::UniqueClock,
            },
        };
        let is_keyed = mark.time == TimeSource::UniqueClock
            && record.shard.is_none()
            && self.keyed.len() == self.records
            && BATCH_HEADER + bytes <= self.limits.most.bytes;
        self.records += 1;
        self.bytes += bytes;
        if is_keyed
            && let Some(shard) = mark.shard
            && self.keyed.push(
                &self.limits,
                shard,
                record,
                bytes,
                self.last.batch.capacity(),
            )
        {
            return Ok(());
        }
        if !self.limits.fits(&self.last.batch, 1, bytes) {
            self.begin_chunk();
        }
        record.encode(record.timestamp_us.unwrap_or(0), &mut self.last.batch);
        match self.last.marks.last_mut() {
            Some((last, count)) if *last == mark => *count += 1,
            _ => self.last.marks.push((mark, 1)),
        }
        Ok(())
    }

    #[cold]
    fn begin_chunk(&mut self) {
        let next = Chunk::new(&self.limits, self.last.batch.len());
        self.full.push(std::mem::replace(&mut self.last, next));
    }

    /// The number of records.
    pub fn len(&self) -> usize {
        self.records
    }

    /// Whether it has no record.
    pub fn is_empty(&self) -> bool {
        self.records == 0
    }

    /// The sum of the records' [`encoded_len`](RecordRef::encoded_len).
    pub fn encoded_len(&self) -> usize {
        self.bytes
    }

    /// Checks the records again, if `most` is lower than the limit that they have passed.
    pub(super) fn check(&self, most: Most) -> Result<(), Failure> {
        if most.bytes >= self.limits.most.bytes {
            return Ok(());
        }
        let chunks = self.full.iter().chain([&self.last]);
        let others = chunks.flat_map(|chunk| chunk.batch.records()).flatten();
        let mut records = self.keyed.records().map(|it| it.1).chain(others);
        records.try_for_each(|record| most.check(record.encoded_len()))
    }

    /// Hands over each chunk, and empties the bulk. Its next records get these limits. Take the
    /// keyed records first.
    pub(super) fn drain(&mut self, limits: Limits, mut take: impl FnMut(&mut Chunk)) {
        self.full.drain(..).for_each(|mut chunk| take(&mut chunk));
        take(&mut self.last);
        self.last.batch.clear();
        self.last.marks.clear();
        self.keyed.clear();
        if self.last.batch.is_compact() != limits.is_compact {
            self.last = Chunk::new(&limits, 0);
            self.keyed = Keyed::default();
        }
        (self.limits, self.records, self.bytes) = (limits, 0, 0);
    }
}

impl fmt::Debug for Bulk {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Bulk")
            .field("records", &self.records)
            .finish_non_exhaustive()
    }
}

impl Chunk {
    fn new(limits: &Limits, bytes: usize) -> Chunk {
        Chunk {
            batch: limits.builder(bytes.saturating_add(BATCH_HEADER)),
            marks: Vec::new(),
        }
    }

    /// The mark of all records, if they can enter a batch together.
    pub(super) fn common_mark(&self, limits: &Limits) -> Option<Mark> {
        let [(mark, _)] = self.marks[..] else {
            return None;
        };
        (limits.allows(&self.batch) && mark.time != TimeSource::UniqueClock).then_some(mark)
    }

    /// Moves records with a common mark into a batch of their encoding.
    pub(super) fn move_to(&mut self, batch: &mut BatchBuilder, default_us: u64) {
        if self.marks[0].0.time == TimeSource::Clock {
            self.batch.stamp(default_us);
        }
        // Trading buffers saves the copy, unless the batch then has to grow to its usual size.
        if batch.is_empty() && 2 * self.batch.len() >= batch.capacity() {
            std::mem::swap(batch, &mut self.batch);
        } else {
            batch.append(&self.batch);
        }
    }

    /// Visits the records in order.
    pub(super) fn for_each(&self, mut visit: impl FnMut(Mark, Record<'_>)) {
        let mut records = self.batch.records();
        for &(mark, count) in &self.marks {
            for record in records.by_ref().take(count as usize) {
                visit(mark, record.expect("a builder wrote it"));
            }
        }
    }
}

impl Mark {
    /// Gives a record its default time, if it has no time of its own.
    #[inline]
    pub(super) fn stamp(self, record: &mut Record<'_>, stamps: &mut Stamps, now: Time) {
        if self.time != TimeSource::Record {
            record.timestamp = stamps.next(now, record.key);
        }
    }
}
