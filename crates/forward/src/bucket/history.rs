//! Tells whether a record has passed a task's filter with labels that it had earlier.
//!
//! The target has such a record, or will get it. So it also needs the record's later updates, even
//! if the record no longer passes. `indexer.rs` and `requeue.rs` ask.

use super::index::Row;
use super::records::{self, At, Records};
use super::store::{Store, Trouble, lock};
use crate::rules::ring::Operation;

/// Whether the record passed after any of its `rows`, at a time when the task could send it.
pub(super) fn has_passed(
    store: &Store,
    place: usize,
    records: &mut Records,
    entry: &str,
    rows: &[Row],
) -> Result<bool, Trouble> {
    let task = &store.base.tasks[place];
    if !task.filter.entries.matches(entry) {
        return Ok(false);
    }
    let Some(first) = rows.first() else {
        return Ok(false);
    };
    let is_backfilled = lock(&store.marks).is_backfilled(&task.config.name, first.time);
    let start = store.start(place, first.place.shard);
    let mut labels = None;
    for row in rows {
        let read = match row.operation {
            Operation::Write => records.read(entry, &[*row])?,
            Operation::Update => records.updates(entry, &[*row])?,
        };
        match (read, row.operation, &mut labels) {
            (At::There(record), Operation::Write, _) => labels = Some(record.labels),
            (At::There(update), _, Some(labels)) => records::change(labels, update.labels),
            (At::Later, ..) => return Err(Trouble::Later),
            _ => continue,
        }
        let passes = labels.as_ref().is_some_and(|it| task.passes(entry, it));
        if passes && (is_backfilled || row.place.offset >= start) {
            return Ok(true);
        }
    }
    Ok(false)
}
