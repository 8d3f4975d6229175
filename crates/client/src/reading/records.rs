//! The checked and decoded batches that a reader returns to the application.
//!
//! `decoding.rs` builds them from a node's responses.

use bytes::{Buf, Bytes};
use millrace_wire::batch::{self, ClientHalf};
use millrace_wire::record::{self, Record};
use millrace_wire::types::{Epoch, Offset, ShardId, Tick};

/// Records that were appended together, checked and decoded. Their offsets are consecutive, but in
/// a compacted stream there may be a gap before the next batch.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RecordBatch {
    /// The shard whose log holds the records.
    pub shard: ShardId,
    /// Epoch of the leader that accepted the batch.
    pub epoch: Epoch,
    /// When the leader appended it, microseconds.
    pub tick: Tick,
    pub(crate) base_offset: Offset,
    /// The application sees offsets `first..end`. A read may start in the middle of a batch.
    pub(crate) first: Offset,
    pub(crate) end: Offset,
    pub(crate) half: ClientHalf,
    pub(crate) body: Bytes,
}

impl RecordBatch {
    /// The records with their offsets. Records before the reader's start position are skipped.
    pub fn records(&self) -> impl Iterator<Item = (Offset, Record<'_>)> {
        let records = (self.base_offset.0..).zip(record::read_body(&self.half, &self.body));
        let records = records.map(|(offset, record)| (Offset(offset), record));
        let wanted = records.filter(|(offset, _)| *offset >= self.first);
        wanted.map(|(offset, record)| (offset, record.expect("read when it came")))
    }

    /// Offset of the first record.
    pub fn first(&self) -> Offset {
        self.first
    }

    /// One past the offset of the last record.
    pub fn end(&self) -> Offset {
        self.end
    }

    /// The memory that it takes in a queue.
    pub(crate) fn held_bytes(&self) -> usize {
        self.body.len() + size_of::<RecordBatch>()
    }

    /// Leaves out the records before `offset`.
    #[doc(hidden)]
    pub fn skip_to(&mut self, offset: Offset) {
        self.first = offset.clamp(self.first, self.end);
        // Otherwise every later call of `records` would walk over them.
        if self.base_offset < self.first {
            self.drop_skipped();
        }
    }

    /// Removes the first record, and returns what `convert` makes of it.
    #[doc(hidden)]
    #[inline(always)]
    pub fn pop<V>(&mut self, convert: impl FnOnce(&Self, Offset, Record<'_>) -> V) -> Option<V> {
        if self.first == self.end {
            return None;
        }
        if self.base_offset < self.first {
            self.drop_skipped();
        }
        let mut records = record::read_body(&self.half, &self.body);
        let record = records.next()?.expect("read when it came");
        let value = convert(self, self.first, record);
        let used = self.body.len() - records.rest().len();
        // The time of a compact record is a step from the time before it.
        self.half.base_timestamp = record.timestamp;
        self.body.advance(used);
        self.first.0 += 1;
        self.base_offset = self.first;
        Some(value)
    }

    /// Lets the body begin with the first record.
    #[inline(never)]
    fn drop_skipped(&mut self) {
        let mut records = record::read_body(&self.half, &self.body);
        let last = records.nth((self.first.0 - self.base_offset.0 - 1) as usize);
        self.half.base_timestamp = last
            .and_then(Result::ok)
            .expect("read when it came")
            .timestamp;
        self.body.advance(self.body.len() - records.rest().len());
        self.base_offset = self.first;
    }

    /// Splits off the first `count` records. None unless more are left.
    pub(crate) fn split_front(&mut self, count: u64) -> Option<RecordBatch> {
        assert!(count > 0, "no batch is empty");
        if count >= self.end.0 - self.first.0 {
            return None;
        }
        let mut front = self.clone();
        self.first.0 += count - 1;
        self.pop(|_, _, _| ());
        front.end = self.first;
        front.body.truncate(front.body.len() - self.body.len());
        Some(front)
    }

    /// Whether the batch holds label updates instead of records. Each update has the key and time
    /// of an earlier record, and only the changed labels. An empty value removes a label.
    pub fn is_update(&self) -> bool {
        self.half.flags & batch::FLAG_UPDATE != 0
    }

    /// Whether a bucket's HTTP API has appended the batch.
    #[doc(hidden)]
    pub fn is_of_bucket_api(&self) -> bool {
        batch::is_of_bucket_api(self.half.producer_id)
    }
}

/// What one call of `receive` returns: records of any shards, in order within each shard.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Records {
    batches: Vec<RecordBatch>,
    len: usize,
}

impl Records {
    pub(crate) fn push(&mut self, batch: RecordBatch) {
        self.len += (batch.end.0 - batch.first.0) as usize;
        self.batches.push(batch);
    }

    /// The number of records.
    pub fn len(&self) -> usize {
        self.len
    }

    /// Only `receive_within` returns no records, when its time is up.
    pub fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// Each record with its shard and offset.
    pub fn iter(&self) -> impl Iterator<Item = (ShardId, Offset, Record<'_>)> {
        self.batches.iter().flat_map(|batch| {
            batch
                .records()
                .map(|(offset, record)| (batch.shard, offset, record))
        })
    }

    /// The same records by batch. A batch may go on later in this list, or in the next.
    pub fn batches(&self) -> &[RecordBatch] {
        &self.batches
    }
}

impl<'a> IntoIterator for &'a Records {
    type Item = (ShardId, Offset, Record<'a>);
    type IntoIter = Box<dyn Iterator<Item = Self::Item> + Send + 'a>;

    fn into_iter(self) -> Self::IntoIter {
        Box::new(self.iter())
    }
}

/// Bytes that keep `other` alive until their last clone is dropped.
pub(crate) fn tied(bytes: impl AsRef<[u8]> + Send + 'static, other: impl Send + 'static) -> Bytes {
    struct Tied<B, O>(B, O);
    impl<B: AsRef<[u8]>, O> AsRef<[u8]> for Tied<B, O> {
        fn as_ref(&self) -> &[u8] {
            self.0.as_ref()
        }
    }
    Bytes::from_owner(Tied(bytes, other))
}
