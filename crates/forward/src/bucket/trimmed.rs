//! Counts the pending records that retention removes, when it removes them.
//!
//! A sender would notice such a record only once its target answers again. So whenever a log's
//! start passes a ring's oldest record, this module takes the trimmed references out of the ring
//! and counts them as lost. It runs on the thread of `requeue.rs`.

use super::files::RingError;
use super::index::{Result as IndexResult, Snapshot};
use super::store::{Store, Trouble, lock};
use crate::rules::ring::Reference;
use crate::rules::verdict::Loss;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

/// References looked up at once.
const STEP: usize = 1_024;
/// Losses within this interval share one log line.
const LOG_EVERY: Duration = Duration::from_secs(10);
const WHY: &str = "retention removed records before they were sent";

/// What is remembered of the losses that were counted.
#[derive(Default)]
pub(super) struct Trimmed {
    /// The losses of each task that the node's log does not have yet.
    unlogged: BTreeMap<usize, u64>,
    logged: Option<Instant>,
    /// Their offsets, by task and entry, while the ring's gap may grow to cover them.
    counted: BTreeMap<(usize, Arc<str>), BTreeSet<u64>>,
}

impl Trimmed {
    /// Looks at every ring that may refer to a trimmed record.
    pub(super) fn count(&mut self, store: &Store) -> Result<(), Trouble> {
        self.forget(store);
        let mut logs = None;
        for (task, rings) in store.rings.iter().enumerate() {
            let entries = lock(rings).waiting();
            for entry in entries {
                let shard = store.shard_of(&entry);
                let logs = logs.get_or_insert_with(|| store.base.lost_before());
                let start = logs.get(&shard).copied().unwrap_or(0);
                let oldest = lock(rings).oldest(&entry);
                if !store.is_whole(shard) || oldest.is_none_or(|oldest| oldest >= start) {
                    continue;
                }
                match self.scan(store, task, &entry, start) {
                    // The indexer finds the damage too, and recreates the ring.
                    Err(Trouble::Ring(RingError::Damaged(_))) => {}
                    other => other?,
                }
            }
        }
        self.log(store);
        Ok(())
    }

    /// The offsets that [`Trimmed::count`] has counted, and that a gap must not count again.
    pub(super) fn counted(&self, task: usize, entry: &Arc<str>) -> Option<&BTreeSet<u64>> {
        self.counted.get(&(task, entry.clone()))
    }

    /// Forgets the offsets that no gap can cover any more.
    fn forget(&mut self, store: &Store) {
        self.counted.retain(|(task, entry), offsets| {
            *offsets = offsets.split_off(&store.gap_start(*task, entry).unwrap_or(u64::MAX));
            !offsets.is_empty()
        });
    }

    /// Notes for operators that a task has lost records.
    pub(super) fn note(&mut self, store: &Store, task: usize, count: u64) {
        if count > 0 {
            *self.unlogged.entry(task).or_default() += count;
            let last = format!("{}: {WHY}", Loss::Trimmed.name());
            lock(&store.base.tasks[task].told).last_loss = last;
        }
    }

    fn log(&mut self, store: &Store) {
        if self.logged.is_some_and(|at| at.elapsed() < LOG_EVERY) {
            return;
        }
        for (task, records) in std::mem::take(&mut self.unlogged) {
            let (task, cause) = (&store.base.tasks[task].config.name, Loss::Trimmed.name());
            tracing::warn!(id = "ForwardLost", %task, cause, records,
                "{WHY}; fix: see `millrace forward list` for why they wait, or keep more \
                 (log.retention_bytes, log.retention_age_s)");
            self.logged = Some(Instant::now());
        }
    }

    /// Gives up the references to records below offset `start`.
    fn scan(
        &mut self,
        store: &Store,
        task: usize,
        entry: &Arc<str>,
        start: u64,
    ) -> Result<(), Trouble> {
        let rings = &store.rings[task];
        // References that arrive during the scan name later records.
        let mut lowest = store.progress.next(store.shard_of(entry));
        let mixed_to = lock(rings).mixed_to(entry);
        let (mut next, mut sorted_from, mut last_kept) = (0, 0, None);
        loop {
            let pending = lock(rings).peek_from(entry, next, STEP)?;
            let places = store.index(|index| {
                let snapshot = index.snapshot()?;
                let place = |reference| locate(&snapshot, entry, reference, start);
                let places = pending.iter().map(|pending| place(pending.reference));
                places.collect::<IndexResult<Vec<_>>>()
            })?;
            let (mut trimmed, mut offsets) = (Vec::new(), Vec::new());
            for (pending, place) in pending.iter().zip(&places) {
                next = pending.sequence + 1;
                match *place {
                    Place::Kept(offset) => {
                        if last_kept.replace(offset) > Some(offset) {
                            sorted_from = pending.sequence;
                        }
                        lowest = lowest.min(offset);
                    }
                    // A rebuilt index has no rows of trimmed records. Elsewhere a missing row means
                    // damage, which the sender reports.
                    Place::Unknown if last_kept.is_some() => {}
                    Place::Unknown => trimmed.push(pending.sequence),
                    Place::Trimmed(offset) => {
                        trimmed.push(pending.sequence);
                        offsets.push((pending.sequence, offset));
                    }
                }
            }
            let mut locked = lock(rings);
            // A reference that has overflowed meanwhile is left to the gap.
            offsets.retain(|(sequence, _)| *sequence >= locked.read(entry));
            let count = locked.give_up(entry, &trimmed)?;
            drop(locked);
            let counted = self.counted.entry((task, entry.clone())).or_default();
            counted.extend(offsets.iter().map(|(_, offset)| offset));
            self.note(store, task, count);
            let ends_kept = matches!(places.last(), Some(Place::Kept(_)));
            if pending.len() < STEP || ends_kept && next > mixed_to {
                lock(rings).set_order(entry, lowest, sorted_from);
                return Ok(());
            }
        }
    }
}

/// Where the record or update of a reference is.
#[derive(Clone, Copy)]
pub(super) enum Place {
    /// At this offset. If the log has several updates of the record, the first counts.
    Kept(u64),
    /// It was at this offset.
    Trimmed(u64),
    /// The index has no such row.
    Unknown,
}

/// Looks a reference up in the index of a log that starts at offset `start`.
pub(super) fn locate(
    snapshot: &Snapshot,
    entry: &str,
    reference: Reference,
    start: u64,
) -> IndexResult<Place> {
    let mut rows = snapshot.rows(entry, reference.time_us, reference.time_us, usize::MAX)?;
    rows.retain(|row| row.operation == reference.operation);
    let mut offsets = rows.iter().map(|row| row.place.offset);
    let kept = offsets.find(|offset| *offset >= start);
    Ok(match (kept, rows.last()) {
        (Some(offset), _) => Place::Kept(offset),
        (None, Some(last)) => Place::Trimmed(last.place.offset),
        (None, None) => Place::Unknown,
    })
}
