//! Deletes the index rows of records that retention has removed.
//!
//! The sweep works in small steps, and only after a large part of a log was trimmed, so its cost is
//! proportional to the writes. A row stays while a ring may refer to it: a sender that finds the
//! row but not the record knows that retention removed the record.

use super::files::RingError;
use super::index::{Changes, RecordPosition, Row};
use super::store::{Store, Trouble, lock};
use super::trimmed::{Place, locate};
use std::collections::BTreeMap;
use std::sync::Arc;

/// Rows looked at in one step.
const STEP: usize = 20_000;

/// A sweep starts once 1/`SHARE` of the retained records has been trimmed.
const SHARE: u64 = 4;

#[derive(Default)]
pub(super) struct Sweep {
    /// The log start of each shard, as of the last `note_oldest`.
    starts: BTreeMap<u16, u64>,
    /// The log starts when the last sweep began.
    swept: BTreeMap<u16, u64>,
    /// The row that was looked at last; none if no sweep runs.
    cursor: Option<Option<(Arc<str>, Row)>>,
}

impl Sweep {
    /// Where a log begins.
    pub(super) fn start(&self, shard: u16) -> u64 {
        self.starts.get(&shard).copied().unwrap_or(0)
    }

    /// Notes for each ring the oldest record that it still needs. Returns the damaged rings.
    pub(super) fn note_oldest(&mut self, store: &Store) -> Result<Vec<(usize, Arc<str>)>, Trouble> {
        let mut damaged = Vec::new();
        let logs = store.base.logs();
        self.starts = logs
            .iter()
            .map(|(shard, (start, _))| (*shard, *start))
            .collect();
        for (place, rings) in store.rings.iter().enumerate() {
            damaged.extend(lock(rings).unsound().into_iter().map(|it| (place, it)));
            let entries = lock(rings).waiting();
            for entry in entries {
                let oldest = match lock(rings).peek_from(&entry, 0, 1) {
                    Ok(oldest) => oldest,
                    Err(RingError::Damaged(_)) => {
                        damaged.push((place, entry));
                        continue;
                    }
                    Err(error) => return Err(error.into()),
                };
                let Some(first) = oldest.first().copied() else {
                    continue;
                };
                // If an earlier row is trimmed, `trimmed.rs` decides.
                let found =
                    store.index(|it| locate(&it.snapshot()?, &entry, first.reference, 0))?;
                let offset = match found {
                    Place::Kept(offset) => Some(offset),
                    Place::Trimmed(_) | Place::Unknown => None,
                };
                lock(rings).set_first(&entry, first, offset);
            }
        }
        Ok(damaged)
    }

    /// Adds the next rows to delete to `changes`, if a sweep runs or is due.
    pub(super) fn step(
        &mut self,
        store: &Store,
        next: &BTreeMap<u16, u64>,
        changes: &mut Changes,
    ) -> Result<(), Trouble> {
        let is_due = self.starts.iter().any(|(shard, start)| {
            let gone = start - self.swept.get(shard).copied().unwrap_or(0).min(*start);
            let kept = next.get(shard).copied().unwrap_or(0).saturating_sub(*start);
            gone > kept / SHARE
        });
        if self.cursor.is_none() && is_due {
            self.swept.clone_from(&self.starts);
            self.cursor = Some(None);
        }
        let Some(cursor) = &mut self.cursor else {
            return Ok(());
        };
        let rows = store.index(|index| index.snapshot()?.after(cursor.as_ref(), STEP))?;
        let Some(last) = rows.last() else {
            self.cursor = None;
            changes.runs_from.clone_from(&self.swept);
            return Ok(());
        };
        *cursor = Some(last.clone());
        let mut needed: Option<(Arc<str>, u64)> = None;
        for (entry, row) in rows {
            let known = needed.as_ref().filter(|(known, _)| *known == entry);
            let from = match known {
                Some((_, from)) => *from,
                None => {
                    let start = self.swept.get(&row.place.shard).copied().unwrap_or(0);
                    let rings = store.rings.iter();
                    let oldest = rings.filter_map(|rings| lock(rings).oldest(&entry));
                    let from = oldest.fold(start, u64::min);
                    // `requeue.rs` must count the trimmed rows of a gap first.
                    let tasks = 0..store.base.tasks.len();
                    let firsts = tasks.filter_map(|task| store.gap_start(task, &entry));
                    let from = firsts.fold(from, u64::min);
                    needed = Some((entry.clone(), from));
                    from
                }
            };
            if row.place.offset < from {
                changes.trimmed.push((entry, row));
            }
        }
        Ok(())
    }

    /// The offset in each log from which ticks are still needed.
    pub(super) fn ticks_from(&self, store: &Store) -> Result<BTreeMap<u16, u64>, Trouble> {
        let mut from = BTreeMap::new();
        for (shard, start) in &self.starts {
            let place = RecordPosition {
                shard: *shard,
                offset: *start,
            };
            // The tick at or before the log start gives the age of the log start.
            if let Some((offset, _)) = store.index(|index| index.tick(place))? {
                from.insert(*shard, offset);
            }
        }
        Ok(from)
    }
}
