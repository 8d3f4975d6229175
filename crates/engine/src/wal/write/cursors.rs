//! The table of a log's cursors, and how far the marked ones let the log be trimmed.
//!
//! Like the producers, the table is derived from sealed blocks, so it is the same on every replica,
//! and a truncation or a recovery rebuilds it. Changes in the open block are kept apart, as that
//! block may be dropped. `producers.rs` feeds it; `shard/cursors.rs` decides the changes.
//!
//! It also remembers where the changes lie. Recovery reads only the newest segments, so any change
//! may lie before the first block that it has seen.

use millrace_wire::cursors::{Change, Entry, Name};
use millrace_wire::limits::CURSORS;
use millrace_wire::types::{BlockNo, Offset};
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

impl Mark {
    /// What these cursors allow. None if none of them is marked.
    pub fn of(entries: impl IntoIterator<Item = Entry>, since: BlockNo) -> Option<Mark> {
        let marked = entries.into_iter().filter_map(|entry| {
            let age_us = u64::from(entry.trim_after_s?) * 1_000_000;
            Some((entry.offset, age_us))
        });
        let (offset, age_us) = marked.reduce(|one, two| (one.0.min(two.0), one.1.max(two.1)))?;
        Some(Mark {
            offset,
            age_us,
            since,
        })
    }
}

/// See the module.
#[derive(Clone, Debug, Default)]
pub struct Cursors {
    /// As of the last block of the log.
    sealed: BTreeMap<Name, Entry>,
    /// What the open block changes. None is a deletion.
    open: BTreeMap<Name, Option<Entry>>,
    mark: Option<Mark>,
    /// The end of the blocks that were taken in.
    end: BlockNo,
    /// Every change that is not forward lies below this block.
    setbacks_end: BlockNo,
    /// Every open and set of a cursor lies below its block here.
    taken_ends: BTreeMap<Name, BlockNo>,
    /// The same for all other names, and for deletions.
    others_taken_end: BlockNo,
    /// Every change of a cursor lies below its block here, or else below `setbacks_end`.
    changed_ends: BTreeMap<Name, BlockNo>,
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

    /// Every open, set and deletion of this name in a sealed block lies below the returned block.
    pub fn taken_end(&self, name: Name) -> BlockNo {
        *self.taken_ends.get(&name).unwrap_or(&self.others_taken_end)
    }

    /// Whether every change of this name, and every change that is not forward, lies below `end`.
    pub fn is_settled(&self, name: Name, end: BlockNo) -> bool {
        self.setbacks_end() <= end
            && !self.open.contains_key(&name)
            && self.changed_ends.get(&name).is_none_or(|it| *it <= end)
    }

    /// Every change that is not forward lies below the returned block, the open one included.
    pub fn setbacks_end(&self) -> BlockNo {
        let mut open = self.open.iter();
        if open.all(|(name, after)| self.is_forward(*name, *after)) {
            self.setbacks_end
        } else {
            self.end.next()
        }
    }

    fn is_forward(&self, name: Name, after: Option<Entry>) -> bool {
        let both = self.sealed.get(&name).zip(after);
        both.is_some_and(|(before, after)| after.is_forward_from(before))
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.sealed.is_empty()
    }

    /// Records a change that was added to the open block.
    pub(crate) fn accept(&mut self, name: Name, entry: Option<Entry>) {
        self.open.insert(name, entry);
    }

    pub(crate) fn drop_open(&mut self) {
        if !self.open.is_empty() {
            self.open.clear();
        }
    }

    pub(crate) fn len(&self) -> usize {
        self.sealed.len()
    }

    /// Applies the changes of a sealed block. Only a faulty leader writes more than `CURSORS`
    /// cursors; the others are dropped.
    pub(crate) fn take_in(&mut self, block: BlockNo, changes: Vec<Change>) {
        if core::mem::replace(&mut self.end, block.next()) != block {
            (self.setbacks_end, self.others_taken_end) = (block, block);
            self.taken_ends.clear();
            self.changed_ends.clear();
        }
        if changes.is_empty() {
            return;
        }
        for change in changes {
            match change {
                Change::Entry(entry) => self.replace(entry),
                Change::Deleted(name) => {
                    self.sealed.remove(&name);
                    (self.setbacks_end, self.others_taken_end) = (self.end, self.end);
                }
                Change::Table(all) => self.sealed = all.iter().map(|it| (it.name, *it)).collect(),
            }
        }
        while self.sealed.len() > CURSORS {
            self.sealed.pop_last();
        }
        let sealed = &self.sealed;
        self.taken_ends.retain(|name, _| sealed.contains_key(name));
        self.changed_ends
            .retain(|name, _| sealed.contains_key(name));
        self.mark = Mark::of(self.sealed(), block).map(|mark| {
            let before = self.mark;
            let before = before.filter(|it| it.offset <= mark.offset && it.age_us >= mark.age_us);
            Mark {
                since: before.map_or(block, |before| before.since),
                ..mark
            }
        });
    }

    fn replace(&mut self, entry: Entry) {
        if !self.is_forward(entry.name, Some(entry)) {
            self.setbacks_end = self.end;
        }
        self.changed_ends.insert(entry.name, self.end);
        let before = self.sealed.insert(entry.name, entry);
        let is_commit = before.is_some_and(|it| it.holder == entry.holder && it.holder != 0);
        if !is_commit {
            self.taken_ends.insert(entry.name, self.end);
        }
    }
}
