//! The table of streams, and what a node tells clients about its pool.
//!
//! ```text
//! entry    name string, id u64, stamp u64, retention, logs list(option(u16)), is_deleting u8
//!
//! "MRST" version u8, stamp u64, epoch_floor u32, list(entry)
//! ```
//!
//! The last line is the value of a record in the *catalog*, the log after the configured shards.
//! The newest record counts. Only clients read and write it (`client/src/streams.rs`).

use super::body::BodyError;
use super::cursors::Name;
use super::field::{Field, struct_fields, versioned, with_version};
use super::streams::StreamKey;
use crate::limits::{MAX_SHARDS, POSITION_MAX};
use crate::membership::facts::TrimLimits;
use crate::types::{Epoch, LogId, NodeId, OriginId, ShardId};

const MAGIC: [u8; 4] = *b"MRST";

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

/// One stream in the table.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Entry {
    /// Its name and id, and the table's stamp when this entry was last changed.
    pub key: StreamKey,
    /// What each shard keeps.
    pub retention: TrimLimits,
    /// The log of each shard. None if a repair found no free log for a shard that was lost.
    pub logs: Vec<Option<u16>>,
    /// A delete has begun.
    pub is_deleting: bool,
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

    /// None if the value is no table of this version.
    pub fn decode(value: &[u8]) -> Option<Table> {
        let table: Table = versioned(MAGIC, value)?;
        let has_shards = |it: &Entry| (1..=MAX_SHARDS).contains(&it.logs.len());
        let is_sound = table.stamp <= POSITION_MAX
            && table.entries.iter().all(has_shards)
            && table
                .entries
                .is_sorted_by(|one, next| one.key.name < next.key.name)
            && table.logs().all(|log| usize::from(log) < MAX_SHARDS);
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
            .filter(|it| it.leaders.len() < MAX_SHARDS)
            .unwrap_or_default()
    }
}

struct_fields! {
    Entry { key, retention, logs, is_deleting }
    Table { stamp, epoch_floor, entries }
    PoolLeaders { leaders, epochs }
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
            retention: TrimLimits::default(),
            logs: vec![Some(5), None],
            is_deleting: true,
        };
        let table = Table {
            stamp: 3,
            epoch_floor: Epoch(4),
            entries: vec![entry],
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
        assert_eq!(Table::decode(&bytes), Some(table));
        assert!((0..bytes.len()).all(|len| Table::decode(&bytes[..len]).is_none()));
    }
}
