//! Chooses the shard of a record and encodes the record into a batch.
//!
//! A record may name its shard. Otherwise the shard is `crc32(key) % shards`; without a key,
//! batches go to the shards in turn. `lane.rs` gives a sealed batch its producer, epoch and
//! sequence.

use crate::event::Failure;
use millrace_wire::limits::BATCH_HEADER;
use millrace_wire::record::{BatchBuilder, FIELD_MAX, HEADER, Record};
use millrace_wire::types::{ShardId, Time};

/// A record to be appended. Text and bytes convert into a record that has only a value.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct NewRecord {
    /// The target shard. If none, the key decides; records without a key go round-robin.
    pub shard: Option<ShardId>,
    /// Record time, microseconds since the Unix epoch. Defaults to the time when the producer gets
    /// the record. Key and time together identify a record, so the default for a keyed record is
    /// always at least 1 microsecond after the previous such default.
    pub timestamp_us: Option<u64>,
    /// The record's key; at most 65,535 bytes. Records of one key stay in order.
    pub key: Vec<u8>,
    /// Names and values; at most 65,535 bytes each.
    pub labels: Vec<(Vec<u8>, Vec<u8>)>,
    /// The application's bytes. Nodes store them without decoding them.
    pub value: Vec<u8>,
}

impl NewRecord {
    /// A record with a value and nothing else.
    pub fn new(value: impl Into<Vec<u8>>) -> NewRecord {
        NewRecord {
            value: value.into(),
            ..NewRecord::default()
        }
    }

    /// The same record under a key.
    pub fn key(self, key: impl Into<Vec<u8>>) -> NewRecord {
        NewRecord {
            key: key.into(),
            ..self
        }
    }

    /// The same record for this shard, whatever its key.
    pub fn shard(self, shard: u16) -> NewRecord {
        NewRecord {
            shard: Some(ShardId(shard)),
            ..self
        }
    }

    /// The same record at this time, microseconds since the Unix epoch.
    pub fn timestamp_us(self, timestamp_us: u64) -> NewRecord {
        NewRecord {
            timestamp_us: Some(timestamp_us),
            ..self
        }
    }

    /// The same record with one more label.
    pub fn label(mut self, name: impl Into<Vec<u8>>, value: impl Into<Vec<u8>>) -> NewRecord {
        self.labels.push((name.into(), value.into()));
        self
    }

    /// The record's encoded size in a batch, bytes. In a compact batch it takes at most as many.
    pub fn encoded_len(&self) -> usize {
        let labels = self.labels.iter();
        let labels: usize = labels
            .map(|(name, value)| 4 + name.len() + value.len())
            .sum();
        HEADER + self.key.len() + labels + self.value.len()
    }

    /// Checks the lengths of key and labels, and that the record fits a batch within `most`.
    pub(crate) fn check(&self, most: Most) -> Result<(), Failure> {
        let short = |bytes: &Vec<u8>| bytes.len() <= FIELD_MAX;
        let labels = self.labels.iter();
        let mut labels = labels.map(|(name, value)| short(name) && short(value));
        if !short(&self.key) || self.labels.len() > FIELD_MAX || !labels.all(|fits| fits) {
            return Err(Failure::FieldTooLong);
        }
        most.check(self.encoded_len())
    }

    /// Checks that the record fits a batch of a cluster with this limit.
    #[doc(hidden)]
    pub fn check_for(&self, max_batch_bytes: usize) -> Result<(), Failure> {
        self.check(Most {
            bytes: max_batch_bytes,
            is_own: false,
        })
    }
}

macro_rules! from_value {
    ($($value:ty),*) => {$(
        impl From<$value> for NewRecord {
            fn from(value: $value) -> NewRecord {
                NewRecord::new(value)
            }
        }
    )*};
}
from_value!(&str, String, &[u8], Vec<u8>);

impl<const N: usize> From<&[u8; N]> for NewRecord {
    fn from(value: &[u8; N]) -> NewRecord {
        NewRecord::new(value)
    }
}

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

/// The shard of a key in a cluster of `shards` shards: `crc32(key) % shards`.
pub fn shard_of_key(key: &[u8], shards: usize) -> ShardId {
    // A cluster has at most 1,024 shards.
    ShardId((crc32fast::hash(key) as usize % shards) as u16)
}

/// A batch that still takes records. `T` is a token that the driver passes in with each record and
/// gets back with the record's outcome.
#[derive(Debug)]
pub(crate) struct Open<T> {
    pub(crate) builder: BatchBuilder,
    pub(crate) tokens: Vec<T>,
    pub(crate) since: Time,
    /// How many flushes had been requested when the batch was opened.
    pub(crate) generation: u64,
    what: What,
}

/// What a batch holds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum What {
    Records,
    /// New labels of earlier records.
    Updates,
}

impl<T> Open<T> {
    pub(crate) fn new(now: Time, generation: u64, what: What, is_compact: bool) -> Open<T> {
        let mut builder = BatchBuilder::new();
        if is_compact {
            builder.compact();
        }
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

    /// Whether one more record fits.
    pub(crate) fn fits(
        &self,
        record: &NewRecord,
        what: What,
        most_records: u32,
        most_bytes: usize,
    ) -> bool {
        self.what == what
            && self.builder.record_count() < most_records
            && self.builder.len() + record.encoded_len() <= most_bytes
    }

    /// Adds a record that fits, with this time.
    pub(crate) fn push(&mut self, timestamp: u64, record: &NewRecord) {
        let labels = record.labels.iter();
        let labels: Vec<(&[u8], &[u8])> = labels.map(|(n, v)| (&n[..], &v[..])).collect();
        let encoded = Record::new(timestamp, &record.value).with_key(&record.key);
        self.builder.push_labelled(&encoded, &labels);
    }
}
