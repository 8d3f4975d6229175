//! Chooses the shard of a record, and says what fits into a batch.
//!
//! A record may name its shard. Otherwise the shard is `crc32(key) % shards`; without a key,
//! batches go to the shards in turn. `lane.rs` gives a sealed batch its producer, epoch and
//! sequence.

use super::records::RecordRef;
use crate::event::Failure;
use millrace_wire::limits::BATCH_HEADER;
use millrace_wire::record::BatchBuilder;
use millrace_wire::types::{ShardId, Time};

/// The size limit of a batch.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Most {
    /// Bytes of a batch, header included.
    pub(crate) bytes: usize,
    /// Whether the limit comes from the producer's setting instead of the cluster.
    pub(crate) is_own: bool,
}

impl Most {
    /// Checks that records with a total size of `bytes` fit one batch.
    #[inline]
    pub(crate) fn check(self, bytes: usize) -> Result<(), Failure> {
        let (most, is_own) = (self.bytes.saturating_sub(BATCH_HEADER), self.is_own);
        if bytes > most {
            return Err(Failure::TooLarge {
                bytes,
                most,
                is_own,
            });
        }
        Ok(())
    }
}

/// What the producer's settings and the cluster allow.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Limits {
    pub(crate) most: Most,
    pub(crate) most_records: u32,
    pub(crate) shards: usize,
    pub(crate) is_compact: bool,
}

impl Limits {
    /// The shard of a record; none if any shard will do.
    #[inline(always)]
    pub(crate) fn shard_of(&self, record: &RecordRef<'_>) -> Result<Option<ShardId>, Failure> {
        self.check_shard(record.shard.unwrap_or(ShardId(0)))?;
        if record.shard.is_some() || record.key.is_empty() {
            return Ok(record.shard);
        }
        Ok(Some(shard_of_key(record.key, self.shards)))
    }

    #[inline]
    pub(crate) fn check_shard(&self, ShardId(shard): ShardId) -> Result<(), Failure> {
        let shards = self.shards;
        if usize::from(shard) >= shards {
            return Err(Failure::NoSuchShard { shard, shards });
        }
        Ok(())
    }

    /// Whether a batch has room for so many more records with so many bytes.
    #[inline]
    pub(crate) fn fits(&self, batch: &BatchBuilder, records: u32, bytes: usize) -> bool {
        batch.record_count() + records <= self.most_records
            && batch.len() + bytes <= self.most.bytes
    }

    /// Whether these records can be one batch. The cluster's limits and encoding may have changed
    /// since they were encoded.
    pub(crate) fn allows(&self, batch: &BatchBuilder) -> bool {
        self.fits(batch, 0, 0) && batch.is_compact() == self.is_compact
    }

    /// An empty batch that is expected to grow to `bytes`.
    pub(crate) fn builder(&self, bytes: usize) -> BatchBuilder {
        let mut builder = BatchBuilder::with_capacity(bytes.min(self.most.bytes));
        if self.is_compact {
            builder.compact();
        }
        builder
    }
}

/// The shard of a key in a cluster of `shards` shards: `crc32(key) % shards`.
pub fn shard_of_key(key: &[u8], shards: usize) -> ShardId {
    // A cluster has at most 1,024 shards.
    ShardId((crc32fast::hash(key) as usize % shards) as u16)
}

/// A batch that still takes records. `T` is a token that the driver passes in with records and gets
/// back with their outcome.
#[derive(Debug)]
pub(crate) struct Open<T> {
    pub(crate) builder: BatchBuilder,
    pub(crate) tokens: Vec<T>,
    pub(crate) since: Time,
    /// How many flushes had been requested when the batch was opened.
    pub(crate) generation: u64,
    pub(crate) what: What,
}

/// What a batch holds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum What {
    Records,
    /// New labels of earlier records.
    Updates,
}

impl<T> Open<T> {
    pub(crate) fn new(
        now: Time,
        generation: u64,
        what: What,
        mut builder: BatchBuilder,
    ) -> Open<T> {
        if what == What::Updates {
            builder.update();
        }
        Open {
            builder,
            tokens: Vec::new(),
            since: now,
            generation,
            what,
        }
    }
}
