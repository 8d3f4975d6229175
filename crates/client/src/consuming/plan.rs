//! What a reader is to do, without how it reaches the nodes.

use super::saved::Saved;
use crate::reading::ReaderOptions;
use crate::reading::begin::{Begin, Mark, Place};
use millrace_wire::cursors::Name;
use millrace_wire::limits::{UNHANDLED_WINDOW_RECORDS, WORKER_IDLE_MS};
use millrace_wire::types::ShardId;
use std::collections::BTreeMap;

/// `ReaderConfig` documents the settings.
#[derive(Clone, Debug)]
#[non_exhaustive]
#[allow(missing_docs)]
pub struct Plan {
    /// Its start does not count.
    pub options: ReaderOptions,
    pub is_all: bool,
    pub is_confirmed: bool,
    pub begin: Begin,
    /// Instead, every shard begins at offset 0, and fails if that is trimmed.
    pub is_from_zero: bool,
    /// These shards begin elsewhere.
    pub resumed: BTreeMap<ShardId, Mark>,
    pub cursor: Option<Name>,
    /// Whether other readers share the cursor.
    pub is_group: bool,
    pub max_records: Option<u64>,
    pub to_current_end: bool,
    pub skip_missed: bool,
    pub max_idle_us: u64,
    /// Fetch nothing ahead.
    pub is_sparing: bool,
    /// Go on as this worker.
    pub saved: Option<Saved>,
    /// The saved worker takes and gives up no shard for balance.
    pub only_renews: bool,
    /// The lease that the saved worker has chosen.
    pub lease_s: Option<u32>,
    /// How far a shard may get ahead of its first unhandled record.
    pub window_records: u64,
    /// The stream has gained the shards from this one on during the read.
    pub(super) added_from: Option<ShardId>,
}

impl Plan {
    /// The defaults for one shard, or for all.
    pub fn new(shard: Option<ShardId>) -> Plan {
        Plan {
            options: ReaderOptions::new(shard.unwrap_or_default()),
            is_all: shard.is_none(),
            is_confirmed: false,
            begin: Begin::First,
            is_from_zero: false,
            resumed: BTreeMap::new(),
            cursor: None,
            is_group: false,
            max_records: None,
            to_current_end: false,
            skip_missed: false,
            max_idle_us: WORKER_IDLE_MS * 1000,
            is_sparing: false,
            saved: None,
            only_renews: false,
            lease_s: None,
            window_records: UNHANDLED_WINDOW_RECORDS,
            added_from: None,
        }
    }

    /// Where a shard begins without a cursor.
    pub(super) fn place_of(&self, shard: ShardId) -> Place {
        let resumed = self
            .resumed
            .get(&shard)
            .copied()
            .or(self.is_from_zero.then(Mark::default));
        match resumed.map_or_else(|| Place::of(&self.begin, shard), Place::Named) {
            Place::Named(mark) if self.is_all && mark.1.0 > 0 => Place::Reached(mark),
            Place::Last(_) if self.added_from.is_some_and(|it| shard >= it) => Place::First,
            place => place,
        }
    }

    /// The highest shard that the settings name.
    pub(super) fn last_named(&self) -> ShardId {
        let marked = match &self.begin {
            Begin::At(bookmark) => bookmark.shards.keys().next_back(),
            _ => None,
        };
        self.resumed
            .keys()
            .chain(marked)
            .copied()
            .fold(self.options.shard, ShardId::max)
    }
}
