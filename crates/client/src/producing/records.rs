//! The records that an application sends: owned ([`NewRecord`]) or borrowed ([`RecordRef`]).
//!
//! The producer works only with the borrowed form. Read `batching.rs` next.

use super::batching::Most;
use crate::codec::pack_to_fit;
use crate::event::Failure;
use millrace_wire::form;
use millrace_wire::limits::BATCH_HEADER;
use millrace_wire::record::{
    BATCH_MAX, BatchBuilder, FIELD_MAX, HEADER, Record, labels_fit, labels_len,
};
use millrace_wire::types::ShardId;

/// A record to be appended. Text and bytes convert into a record that has only a value.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct NewRecord {
    /// The target shard. If none, the key decides; records without a key go round-robin.
    pub shard: Option<ShardId>,
    /// Record time, microseconds since the Unix epoch. Defaults to the time when the producer gets
    /// the record. Key and time together identify a record, so the default for a keyed record is
    /// always at least 1 microsecond after the previous default for that key.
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

    /// A record that deletes a key from a compacted stream. Kafka's clients read it with a null
    /// value. Further labels would make it an ordinary record.
    pub fn delete(key: impl Into<Vec<u8>>) -> NewRecord {
        NewRecord::default()
            .key(key)
            .label(form::NAME, form::DELETE)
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
        RecordRef::from(self).encoded_len()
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

/// A [`NewRecord`] that borrows its bytes, so sending it allocates nothing. A reference to text,
/// to bytes or to a `NewRecord` converts into one.
#[derive(Clone, Copy, Debug)]
#[non_exhaustive]
pub struct RecordRef<'a> {
    /// See [`NewRecord::shard`](NewRecord#structfield.shard).
    pub shard: Option<ShardId>,
    /// See [`NewRecord::timestamp_us`](NewRecord#structfield.timestamp_us).
    pub timestamp_us: Option<u64>,
    /// The record's key; at most 65,535 bytes. Records of one key stay in order.
    pub key: &'a [u8],
    labels: Labels<'a>,
    /// The application's bytes.
    pub value: &'a [u8],
}

#[derive(Clone, Copy, Debug)]
enum Labels<'a> {
    None,
    Owned(&'a [(Vec<u8>, Vec<u8>)]),
    Borrowed(&'a [(&'a [u8], &'a [u8])]),
}

impl<'a> RecordRef<'a> {
    /// A record with a value and nothing else.
    pub fn new(value: &'a (impl AsRef<[u8]> + ?Sized)) -> RecordRef<'a> {
        RecordRef {
            shard: None,
            timestamp_us: None,
            key: &[],
            labels: Labels::None,
            value: value.as_ref(),
        }
    }

    /// The same record under a key.
    pub fn key(mut self, key: &'a (impl AsRef<[u8]> + ?Sized)) -> RecordRef<'a> {
        self.key = key.as_ref();
        self
    }

    /// The same record for this shard, whatever its key.
    pub fn shard(mut self, shard: u16) -> RecordRef<'a> {
        self.shard = Some(ShardId(shard));
        self
    }

    /// The same record at this time, microseconds since the Unix epoch.
    pub fn timestamp_us(mut self, timestamp_us: u64) -> RecordRef<'a> {
        self.timestamp_us = Some(timestamp_us);
        self
    }

    /// The same record with these names and values as its labels.
    pub fn labels(mut self, labels: &'a [(&'a [u8], &'a [u8])]) -> RecordRef<'a> {
        self.labels = Labels::Borrowed(labels);
        self
    }

    /// The same record with another value.
    pub fn value(mut self, value: &'a (impl AsRef<[u8]> + ?Sized)) -> RecordRef<'a> {
        self.value = value.as_ref();
        self
    }

    /// The record's encoded size in a batch, bytes. In a compact batch it takes at most as many.
    #[inline(always)]
    pub fn encoded_len(&self) -> usize {
        let labels = match self.labels {
            Labels::None => 0,
            Labels::Owned(labels) => labels_len(labels),
            Labels::Borrowed(labels) => labels_len(labels),
        };
        HEADER + self.key.len() + labels + self.value.len()
    }

    /// Checks the lengths of key and labels, and that the record fits a batch within `most`.
    /// Returns its encoded size.
    #[inline(always)]
    pub(crate) fn check(&self, most: Most) -> Result<usize, Failure> {
        let labels_fit = match self.labels {
            Labels::None => true,
            Labels::Owned(labels) => labels_fit(labels),
            Labels::Borrowed(labels) => labels_fit(labels),
        };
        if self.key.len() > FIELD_MAX || !labels_fit {
            return Err(Failure::FieldTooLong);
        }
        let bytes = self.encoded_len();
        most.check(bytes).map(|()| bytes)
    }

    /// Like `check`, but also passes a record that fits only compressed, in a batch of its own.
    /// Kafka's clients store such records, so every producer must be able to copy them.
    #[inline(always)]
    pub(crate) fn check_alone(&self, most: Most, is_compact: bool) -> Result<usize, Failure> {
        match self.check(most) {
            Err(Failure::TooLarge { bytes, .. }) if self.fits_alone(most, is_compact) => Ok(bytes),
            checked => checked,
        }
    }

    #[cold]
    fn fits_alone(&self, most: Most, is_compact: bool) -> bool {
        let bytes = BATCH_HEADER + self.encoded_len();
        // The producer's own limit counts bytes before compression.
        if most.is_own || bytes > BATCH_MAX {
            return false;
        }
        let mut batch = BatchBuilder::with_capacity(bytes);
        if is_compact {
            batch.compact();
        }
        self.encode(self.timestamp_us.unwrap_or(0), &mut batch);
        pack_to_fit(batch.finish(), most.bytes).len() <= most.bytes
    }

    /// Checks that the record fits a batch of a cluster with this limit, compressed if need be.
    #[doc(hidden)]
    #[inline]
    pub fn check_for(&self, max_batch_bytes: usize) -> Result<(), Failure> {
        let (bytes, is_own) = (max_batch_bytes, false);
        self.check_alone(Most { bytes, is_own }, true).map(drop)
    }

    /// Adds the record, with this time, to a batch that has room for it.
    #[inline(always)]
    pub(crate) fn encode(&self, timestamp: u64, batch: &mut BatchBuilder) {
        let record = Record::new(timestamp, self.value).with_key(self.key);
        let pushed = match self.labels {
            Labels::None => batch.try_copy(&record),
            Labels::Owned(labels) => batch.try_push_with(&record, labels),
            Labels::Borrowed(labels) => batch.try_push(&record, labels),
        };
        pushed.expect("the record was checked");
    }
}

impl<'a, V: AsRef<[u8]> + ?Sized> From<&'a V> for RecordRef<'a> {
    fn from(value: &'a V) -> RecordRef<'a> {
        RecordRef::new(value)
    }
}

impl<'a> From<&RecordRef<'a>> for RecordRef<'a> {
    fn from(record: &RecordRef<'a>) -> RecordRef<'a> {
        *record
    }
}

impl<'a> From<&'a NewRecord> for RecordRef<'a> {
    #[inline]
    fn from(record: &'a NewRecord) -> RecordRef<'a> {
        RecordRef {
            shard: record.shard,
            timestamp_us: record.timestamp_us,
            key: &record.key,
            labels: match &record.labels[..] {
                [] => Labels::None,
                labels => Labels::Owned(labels),
            },
            value: &record.value,
        }
    }
}
