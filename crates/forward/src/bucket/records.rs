//! Reads records from the log by shard and offset, and applies their label updates.
//!
//! It reads as an ordinary client of the node. For each shard it keeps one reader and caches the
//! last batch, because consecutive records of an entry are often adjacent in the log.

use super::index::{RecordPosition, Row};
use crate::rules::names::is_entry_of;
use crate::rules::ring::Operation;
use millrace_client::driver::blocking::Reader;
use millrace_client::driver::{ClientError, Credentials, ReaderConfig};
use millrace_client::{Failure, RecordBatch, Scope, Start};
use millrace_wire::limits::BUCKET_READ_BYTES;
use millrace_wire::record::Record;
use millrace_wire::types::{Offset, ReadLevel};
use std::collections::BTreeMap;
use std::time::Duration;

/// How long the node may take for one answer.
const PATIENCE: Duration = Duration::from_secs(10);

/// Names and values.
pub type Labels = BTreeMap<Vec<u8>, Vec<u8>>;

/// A record with its current labels.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Found {
    /// The labels after all updates.
    pub labels: Labels,
    /// The value as first written; an update never changes it.
    pub value: Vec<u8>,
    /// The time in the log. The time in the entry is later if this one was taken.
    pub own_time: u64,
}

/// What is at a place of the log.
#[derive(Debug)]
pub enum At {
    /// The record, or the update.
    There(Found),
    /// Retention removed it.
    Trimmed,
    /// The node does not know yet that it is committed.
    Later,
    /// Another record: the index does not fit the log.
    Other,
}

/// Reads records of one node.
pub struct Records {
    node: String,
    credentials: Credentials,
    pub(super) scope: Scope,
    readers: BTreeMap<u16, (Reader, Option<Held>)>,
}

/// The last batch of a shard.
struct Held {
    /// Where its read began. The offsets from there to the batch have no record.
    from: u64,
    whole: RecordBatch,
    /// From the record that was read last, so that the next one is found without a search.
    rest: RecordBatch,
}

impl Records {
    /// Reads a stream at the node with this address.
    pub fn new(node: &str, credentials: &Credentials, scope: Scope) -> Records {
        Records {
            node: node.to_owned(),
            credentials: credentials.clone(),
            scope,
            readers: BTreeMap::new(),
        }
    }

    /// Reads the first record in `rows` and applies the updates after it. All rows must have the
    /// same entry and time.
    pub fn read(&mut self, entry: &str, rows: &[Row]) -> Result<At, ClientError> {
        let records = rows.iter().enumerate();
        for (place, first) in records.filter(|(_, row)| row.operation == Operation::Write) {
            let mut found = match self.at(entry, first.time, first.place)? {
                At::There(found) => found,
                // A later record may have reused the timestamp.
                At::Trimmed => continue,
                other => return Ok(other),
            };
            let updates = rows[place..].iter();
            for row in updates.filter(|row| row.operation == Operation::Update) {
                match self.at(entry, row.time, row.place)? {
                    At::There(update) => change(&mut found.labels, update.labels),
                    other => return Ok(other),
                }
            }
            return Ok(At::There(found));
        }
        Ok(At::Trimmed)
    }

    /// The merged label updates of one record. An empty value means that the label is removed.
    pub fn updates(&mut self, entry: &str, rows: &[Row]) -> Result<At, ClientError> {
        let mut all = Found::default();
        for row in rows.iter().filter(|row| row.operation == Operation::Update) {
            match self.at(entry, row.time, row.place)? {
                At::There(update) => all.labels.extend(update.labels),
                At::Trimmed => {}
                other => return Ok(other),
            }
        }
        if all.labels.is_empty() {
            return Ok(At::Trimmed);
        }
        Ok(At::There(all))
    }

    /// The batch from a place on; none if retention removed it, or it is not known to be committed.
    pub(super) fn kept(
        &mut self,
        place: RecordPosition,
    ) -> Result<Option<&RecordBatch>, ClientError> {
        match self.batch(place) {
            Err(ClientError::Failed(Failure::OutOfRange { offset, start, .. }))
                if offset < start =>
            {
                Ok(None)
            }
            other => other,
        }
    }

    fn at(&mut self, entry: &str, time: u64, place: RecordPosition) -> Result<At, ClientError> {
        let batch = match self.batch(place) {
            Ok(Some(batch)) => batch,
            Ok(None) => return Ok(At::Later),
            Err(ClientError::Failed(Failure::OutOfRange { offset, start, .. })) => {
                return Ok(if offset < start {
                    At::Trimmed
                } else {
                    At::Later
                });
            }
            Err(error) => {
                // A new connection may do better.
                self.readers.remove(&place.shard);
                return Err(error);
            }
        };
        let record = batch.records().next().filter(|it| it.0.0 == place.offset);
        let fits = |record: &Record<'_>| is_entry_of(entry, record.key) && record.timestamp <= time;
        Ok(match record {
            Some((_, record)) if fits(&record) => At::There(Found {
                labels: labels_of(&record),
                value: record.value.to_vec(),
                own_time: record.timestamp,
            }),
            _ => At::Other,
        })
    }

    /// The batch from a place on; none if the log ends before it.
    fn batch(&mut self, place: RecordPosition) -> Result<Option<&RecordBatch>, ClientError> {
        let RecordPosition { shard, offset } = place;
        if !self.readers.contains_key(&shard) {
            let config = ReaderConfig::new(shard)
                .within(self.scope.clone())
                .credentials(self.credentials.clone())
                .at_seed()
                .level(ReadLevel::Committed)
                .max_bytes(BUCKET_READ_BYTES)
                .timeout(PATIENCE)
                .from_offset(offset);
            let reader = Reader::connect([&self.node[..]], &config)?;
            self.readers.insert(shard, (reader, None));
        }
        let (reader, held) = self.readers.get_mut(&shard).expect("made above");
        let holds = |batch: &RecordBatch| (batch.first().0..batch.end().0).contains(&offset);
        let covers = |it: &Held| (it.from..it.whole.end().0).contains(&offset);
        if !held.as_ref().is_some_and(covers) {
            if held.is_none() || reader.position().map(|it| it.0) != Some(Offset(offset)) {
                reader.seek(Start::Offset(Offset(offset)));
            }
            *held = None;
            *held = reader.next_batch()?.map(|whole| Held {
                from: offset,
                rest: whole.clone(),
                whole,
            });
        }
        let passed = || {
            Some(reader.position()?.0)
                .filter(|it| reader.ends().is_some_and(|ends| ends.readable == *it))
        };
        let next = held.as_ref().map(|it| it.whole.first()).or_else(passed);
        // A record that the cleaner has removed is gone like a trimmed one.
        if let Some(Offset(start)) = next.filter(|it| it.0 > offset) {
            let end = start;
            return Err(Failure::OutOfRange { offset, start, end }.into());
        }
        Ok(held.as_mut().map(|Held { whole, rest, .. }| {
            if !holds(rest) {
                rest.clone_from(whole);
            }
            rest.skip_to(Offset(offset));
            &*rest
        }))
    }
}

/// Labels as filters see them. A label that is not text counts as missing.
pub(super) fn texts(labels: &Labels) -> Vec<(&str, &str)> {
    let texts = labels.iter().filter_map(|(name, value)| {
        let name = std::str::from_utf8(name).ok()?;
        Some((name, std::str::from_utf8(value).ok()?))
    });
    texts.collect()
}

/// The labels of a record; the last of several with one name counts.
pub(super) fn labels_of(record: &Record<'_>) -> Labels {
    let labels = record.labels();
    labels
        .map(|(name, value)| (name.to_vec(), value.to_vec()))
        .collect()
}

/// Changes labels as an update says: an empty value removes one.
pub(super) fn change(labels: &mut Labels, update: Labels) {
    for (name, value) in update {
        if value.is_empty() {
            labels.remove(&name);
        } else {
            labels.insert(name, value);
        }
    }
}
