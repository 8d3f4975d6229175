//! The table of streams, and what a node tells clients about its pool.
//!
//! ```text
//! entry    name string, id u64, stamp u64, retention, logs list(option(u16)), is_deleting u8
//!
//! "MRST" version u8, stamp u64, epoch_floor u32, list(entry)
//!
//! detail   id u64, name string, list(key string, value string)
//! former   name string, shards u16, retention
//!
//! "MRSD" version u8, list(detail), list(former)
//! ```
//!
//! The table and its *details* are the two records of a batch in the *catalog*, the log after the
//! configured shards. The newest batch counts. Only clients read and write it
//! (`client/src/streams.rs`). Clients of 0.4 write only the table, and the details before it stay
//! in force.

use super::body::BodyError;
use super::cursors::Name;
use super::field::{Field, struct_fields, versioned, with_version};
use super::names::StreamName;
use super::streams::StreamKey;
use crate::limits::{MAX_LOGS, MAX_SHARDS, POSITION_MAX};
use crate::membership::facts::TrimLimits;
use crate::types::{Epoch, LogId, NodeId, OriginId, ShardId};

const MAGIC: [u8; 4] = *b"MRST";
const DETAILS: [u8; 4] = *b"MRSD";

/// The first stamp of a table with details. Below it, nobody need look for them.
pub const FIRST_DETAILED: u64 = 1 << 32;

/// The setting that says whether a stream is compacted.
pub const POLICY: &str = "cleanup.policy";
/// The setting from which a stream's limit in bytes was made.
pub const RETENTION_BYTES: &str = "retention.bytes";
/// The same for its age.
pub const RETENTION_MS: &str = "retention.ms";

/// The setting that says how long the records of a compacted stream stay in its log at least.
pub const COMPACTION_LAG_MS: &str = "min.compaction.lag.ms";
/// The setting that says how long its deletes stay after that.
pub const DELETE_RETENTION_MS: &str = "delete.retention.ms";
/// The default of that setting: a day.
pub const USUAL_DELETE_RETENTION_MS: &str = "86400000";

/// The setting that holds a stream's [`Growth`]. Kafka's clients never see it.
pub const GROWTH: &str = "millrace.growth";

/// No log has a shard with this bit.
const ROOM_QUESTION: u16 = 0x8000;

/// The log to name in a `Metadata` request, to ask whether a new stream fits the node's disk. If it
/// does not, the answer is `StreamTooLarge`.
pub fn room_question(shards: u16) -> LogId {
    LogId {
        origin: OriginId(0),
        shard: ShardId(ROOM_QUESTION | shards),
    }
}

/// The number of shards, if `log` is a [`room_question`].
pub fn shards_in_question(log: LogId) -> Option<u16> {
    let shards = log.shard.0.checked_sub(ROOM_QUESTION)?;
    (log.origin.0 == 0 && usize::from(shards) <= MAX_SHARDS).then_some(shards)
}

/// The settings that Kafka's clients have given a stream. `kafka/src/settings.rs` judges them.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Settings {
    /// Ascending by key.
    all: Vec<Setting>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
struct Setting {
    key: String,
    value: String,
}

impl Settings {
    /// The value of a setting, if it was given.
    pub fn get(&self, key: &str) -> Option<&str> {
        Some(&self.all.iter().find(|it| it.key == key)?.value)
    }

    /// Gives or removes a setting.
    pub fn set(&mut self, key: &str, value: Option<String>) {
        self.all.retain(|it| it.key != key);
        let key = key.to_owned();
        self.all.extend(value.map(|value| Setting { key, value }));
        self.all.sort_by(|one, next| one.key.cmp(&next.key));
    }

    /// The keys that were given.
    pub fn keys(&self) -> impl Iterator<Item = &str> {
        self.all.iter().map(|it| &*it.key)
    }

    /// Whether [`POLICY`] has this word.
    pub fn has_policy(&self, word: &str) -> bool {
        let policy = self.get(POLICY).unwrap_or("delete");
        policy.split(',').any(|it| it == word)
    }

    /// Makes the stream compacted.
    pub fn compact(&mut self) {
        self.set(POLICY, Some("compact".to_owned()));
    }

    /// Whether the stream must keep the newest record of each key for ever.
    pub fn is_compacted(&self) -> bool {
        !self.has_policy("delete")
    }
}

/// A stream that was deleted, or whose creation was refused. Its first use by a Kafka client must
/// not make another kind of stream under its name.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Former {
    /// Its stored name.
    pub name: Name,
    /// How many shards it had. 0 if it was refused, or had settings.
    pub shards: u16,
    /// What it kept.
    pub retention: TrimLimits,
}

struct Detail {
    id: u64,
    name: StreamName,
    settings: Settings,
}

struct Details {
    entries: Vec<Detail>,
    formers: Vec<Former>,
}

/// One stream in the table.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Entry {
    /// Its name and id, and the table's stamp when this entry was last changed.
    pub key: StreamKey,
    /// Its name as users see it.
    pub name: StreamName,
    /// See [`Settings`].
    pub settings: Settings,
    /// What each shard keeps.
    pub retention: TrimLimits,
    /// The log of each shard. None if a repair found no free log for a shard that was lost.
    pub logs: Vec<Option<u16>>,
    /// A delete has begun.
    pub is_deleting: bool,
}

/// How a stream has gained shards.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Growth {
    /// How many it was created with.
    pub first_shards: u16,
    /// How many its clients see. The others are still being added.
    pub shown_shards: u16,
    /// When the last ones were shown, milliseconds since the Unix epoch; 0 if none were added.
    pub shown_at_ms: u64,
}

impl Entry {
    /// See [`Growth`].
    pub fn growth(&self) -> Growth {
        let all = self.logs.len() as u16;
        let stored = || {
            let mut numbers = self.settings.get(GROWTH)?.split(' ');
            let mut shards = || Some(numbers.next()?.parse::<u16>().ok()?.min(all).max(1));
            Some(Growth {
                first_shards: shards()?,
                shown_shards: shards()?,
                shown_at_ms: numbers.next()?.parse().ok()?,
            })
        };
        stored().unwrap_or(Growth {
            first_shards: all,
            shown_shards: all,
            shown_at_ms: 0,
        })
    }

    /// See [`Growth`].
    pub fn set_growth(&mut self, growth: Growth) {
        let (first, shown) = (growth.first_shards, growth.shown_shards);
        let value = format!("{first} {shown} {}", growth.shown_at_ms);
        self.settings.set(GROWTH, Some(value));
    }

    /// How many shards its clients see.
    pub fn shown_shards(&self) -> u16 {
        self.growth().shown_shards
    }

    /// Whether it has shards that its clients do not see yet.
    pub fn is_growing(&self) -> bool {
        usize::from(self.shown_shards()) < self.logs.len()
    }

    /// Adds such shards.
    pub fn add_hidden(&mut self, logs: impl IntoIterator<Item = Option<u16>>) {
        self.set_growth(self.growth());
        self.logs.extend(logs);
    }
}

/// All streams. The default is the table of an empty catalog.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Table {
    /// Rises with each change.
    /// A table with a stamp above `POSITION_MAX` does not decode. No cluster makes so many changes.
    pub stamp: u64,
    /// The highest epoch that a client of a deleted stream may have seen.
    pub epoch_floor: Epoch,
    /// Ascending by name. `default` is among them once it has a retention of its own.
    pub entries: Vec<Entry>,
    /// The newest one is last. None has the name of an entry.
    pub formers: Vec<Former>,
}

impl Table {
    /// The entry with this name.
    pub fn get(&self, name: Name) -> Option<&Entry> {
        self.entries.iter().find(|it| it.key.name == name)
    }

    /// The logs of all entries.
    pub fn logs(&self) -> impl Iterator<Item = u16> {
        self.entries
            .iter()
            .flat_map(|it| &it.logs)
            .flatten()
            .copied()
    }

    /// The value of its record.
    pub fn encode(&self) -> Vec<u8> {
        with_version(MAGIC, self)
    }

    /// The value of the record after it.
    pub fn encode_details(&self) -> Vec<u8> {
        let has_details = |it: &&Entry| !it.name.is_short() || it.settings != Settings::default();
        let entries = self.entries.iter().filter(has_details).map(|it| Detail {
            id: it.key.id,
            name: it.name,
            settings: it.settings.clone(),
        });
        let (entries, formers) = (entries.collect(), self.formers.clone());
        with_version(DETAILS, &Details { entries, formers })
    }

    /// This table with the details in `value`, which may belong to an earlier table. None if the
    /// value holds something else.
    pub fn with_details(mut self, value: &[u8]) -> Option<Table> {
        let Details {
            entries,
            mut formers,
        } = versioned(DETAILS, value)?;
        for Detail { id, name, settings } in entries {
            let is_meant = |it: &&mut Entry| (it.key.id, it.key.name) == (id, name.stored());
            if let Some(entry) = self.entries.iter_mut().find(is_meant) {
                (entry.name, entry.settings) = (name, settings);
            }
        }
        formers.retain(|it| self.get(it.name).is_none());
        Some(Table { formers, ..self })
    }

    /// None if the value is no table of this version.
    pub fn decode(value: &[u8]) -> Option<Table> {
        let table: Table = versioned(MAGIC, value)?;
        let has_shards = |it: &Entry| (1..=MAX_SHARDS).contains(&it.logs.len());
        let is_sound = table.stamp <= POSITION_MAX
            && table.entries.iter().all(has_shards)
            && table
                .entries
                .is_sorted_by(|one, next| one.key.name < next.key.name)
            && table.logs().all(|log| usize::from(log) < MAX_LOGS);
        is_sound.then_some(table)
    }
}

/// The leaders of the catalog and the pool, as `MetadataOk` has them for the configured shards.
/// They follow the cluster's number in its payload (`membership/number.rs`).
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PoolLeaders {
    /// The catalog's leader comes first. Empty without a pool.
    pub leaders: Vec<NodeId>,
    /// In the same order.
    pub epochs: Vec<Epoch>,
}

impl PoolLeaders {
    /// Appends them to a payload, unless there is no pool.
    pub fn add_to(&self, payload: &mut Vec<u8>) {
        if !self.leaders.is_empty() {
            self.put(payload);
        }
    }

    /// Reads them from the payload of a `MetadataOk`.
    pub fn from_payload(payload: &[u8]) -> PoolLeaders {
        let mut rest = payload.get(2 * size_of::<u64>()..).unwrap_or_default();
        let found = PoolLeaders::take(&mut rest).ok();
        found
            .filter(|it| it.leaders.len() < MAX_LOGS)
            .unwrap_or_default()
    }
}

struct_fields! {
    Setting { key, value }
    Settings { all }
    Former { name, shards, retention }
    Detail { id, name, settings }
    Details { entries, formers }
    PoolLeaders { leaders, epochs }
}

impl Field for Entry {
    fn put(&self, out: &mut Vec<u8>) {
        self.key.put(out);
        self.retention.put(out);
        self.logs.put(out);
        self.is_deleting.put(out);
    }

    fn take(from: &mut &[u8]) -> Result<Entry, BodyError> {
        let key = StreamKey::take(from)?;
        Ok(Entry {
            key,
            name: key.name.into(),
            settings: Settings::default(),
            retention: Field::take(from)?,
            logs: Field::take(from)?,
            is_deleting: Field::take(from)?,
        })
    }
}

impl Field for Table {
    fn put(&self, out: &mut Vec<u8>) {
        self.stamp.put(out);
        self.epoch_floor.put(out);
        self.entries.put(out);
    }

    fn take(from: &mut &[u8]) -> Result<Table, BodyError> {
        Ok(Table {
            stamp: Field::take(from)?,
            epoch_floor: Field::take(from)?,
            entries: Field::take(from)?,
            formers: Vec::new(),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn golden_table() {
        let entry = Entry {
            key: StreamKey {
                name: Name::new("ab").unwrap(),
                id: 9,
                stamp: 2,
            },
            name: StreamName::new("ab").unwrap(),
            settings: Settings::default(),
            retention: TrimLimits::default(),
            logs: vec![Some(5), None],
            is_deleting: true,
        };
        let table = Table {
            stamp: 3,
            epoch_floor: Epoch(4),
            entries: vec![entry],
            formers: Vec::new(),
        };
        let [two, three, nine] = [2, 3, 9].map(u64::to_le_bytes);
        let head = [
            &b"MRST\x01"[..],
            &three,
            b"\x04\0\0\0\x01\0\x02\0ab",
            &nine,
            &two,
        ];
        let bytes = [head.concat(), vec![0, 0, 2, 0, 1, 5, 0, 0, 1]].concat();
        assert_eq!(table.encode(), bytes);
        assert_eq!(Table::decode(&bytes).as_ref(), Some(&table));
        assert!((0..bytes.len()).all(|len| Table::decode(&bytes[..len]).is_none()));

        let mut detailed = table.clone();
        detailed.entries[0].settings.set("k", Some("v".to_owned()));
        let (name, shards, retention) = (Name::new("c").unwrap(), 3, TrimLimits::default());
        detailed.formers.push(Former {
            name,
            shards,
            retention,
        });
        let rest = b"\x02\0ab\x01\0\x01\0k\x01\0v\x01\0\x01\0c\x03\0\0\0";
        let bytes = [&b"MRSD\x01\x01\0"[..], &nine, rest].concat();
        assert_eq!(detailed.encode_details(), bytes);
        let read = |len| table.clone().with_details(&bytes[..len]);
        assert_eq!(read(bytes.len()), Some(detailed));
        assert!((0..bytes.len()).all(|len| read(len).is_none()));
    }
}
