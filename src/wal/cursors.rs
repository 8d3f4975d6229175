//! The table of a log's cursors, and how far the marked ones let the log be trimmed.
//!
//! Like the producers, the table is derived from sealed blocks, so it is the same on every replica,
//! and a truncation or a recovery rebuilds it. Changes in the open block are kept apart, as that
//! block may be dropped. `producers.rs` feeds it; `shard/cursors.rs` decides the changes.

use crate::types::{BlockNo, Offset};
use crate::wire::cursors::{Change, Entry, Name};
use std::collections::BTreeMap;

/// What all marked cursors allow: segments below `offset` may go once they have this age.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Mark {
    /// The lowest offset of a marked cursor.
    pub offset: Offset,
    /// The longest age of a marked cursor.
    pub age_us: u64,
    /// Every block from this one on has allowed at least as much as the block before it.
    pub since: BlockNo,
}

/// See the module.
#[derive(Clone, Debug, Default)]
pub struct Cursors {
    /// As of the last block of the log.
    sealed: BTreeMap<Name, Entry>,
    /// What the open block changes. None is a deletion.
    open: BTreeMap<Name, Option<Entry>>,
    mark: Option<Mark>,
}

impl Cursors {
    /// A cursor, with the open block applied.
    pub fn get(&self, name: Name) -> Option<Entry> {
        let open = self.open.get(&name).copied();
        open.unwrap_or_else(|| self.sealed.get(&name).copied())
    }

    /// All cursors by name, with the open block applied.
    pub fn all(&self) -> Vec<Entry> {
        let unchanged = self.sealed().filter(|it| !self.open.contains_key(&it.name));
        let mut all: Vec<Entry> = unchanged
            .chain(self.open.values().flatten().copied())
            .collect();
        all.sort_by_key(|entry| entry.name);
        all
    }

    /// The cursors of the sealed blocks, by name.
    pub fn sealed(&self) -> impl Iterator<Item = Entry> {
        self.sealed.values().copied()
    }

    /// What the sealed blocks allow, committed or not. None without a marked cursor.
    pub fn mark(&self) -> Option<Mark> {
        self.mark
    }

    pub(super) fn is_empty(&self) -> bool {
        self.sealed.is_empty()
    }

    /// Records a change that was added to the open block.
    pub(super) fn accept(&mut self, name: Name, entry: Option<Entry>) {
        self.open.insert(name, entry);
    }

    pub(super) fn drop_open(&mut self) {
        self.open.clear();
    }

    /// Applies the changes of a sealed block. Only a faulty leader writes more than `most` cursors;
    /// the others are dropped, so that the table always fits its block.
    pub(super) fn take_in(&mut self, block: BlockNo, changes: Vec<Change>, most: usize) {
        if changes.is_empty() {
            return;
        }
        for change in changes {
            match change {
                Change::Entry(entry) => _ = self.sealed.insert(entry.name, entry),
                Change::Deleted(name) => _ = self.sealed.remove(&name),
                Change::Table(all) => self.sealed = all.iter().map(|it| (it.name, *it)).collect(),
            }
        }
        while self.sealed.len() > most {
            self.sealed.pop_last();
        }
        let marked = self.sealed().filter_map(|entry| {
            let age_us = u64::from(entry.trim_after_s?) * 1_000_000;
            Some((entry.offset, age_us))
        });
        let allowed = marked.reduce(|one, two| (one.0.min(two.0), one.1.max(two.1)));
        self.mark = allowed.map(|(offset, age_us)| {
            let before = self.mark;
            let before = before.filter(|it| it.offset <= offset && it.age_us >= age_us);
            Mark {
                offset,
                age_us,
                since: before.map_or(block, |before| before.since),
            }
        });
    }
}
