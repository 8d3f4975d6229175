//! The cursor below which Kafka's clients have deleted a shard's records.
//!
//! The Kafka port moves it for DeleteRecords, and hides the offsets below it. It is marked, so the
//! log trims the segments before it. It is no consumer, so it neither lags nor misses records, and
//! a backup does not need what lies below it. Changing it needs the right `control`.
//!
//! All but the hiding also holds for the cursor with which the cleaner trims a compacted log.

use millrace_wire::cursors::{Change, Entry, Name};
use millrace_wire::snapshot;
use millrace_wire::types::Offset;

const CURSOR: &str = "__deleted";

/// The cursor's name.
pub fn name() -> Name {
    Name::new(CURSOR).expect("it follows the rule")
}

/// Whether a cursor is neither this one nor the cleaner's.
pub fn is_consumer(cursor: &Entry) -> bool {
    ![name(), snapshot::cursor_name()].contains(&cursor.name)
}

/// Where the deleted records end, by the cursors of a log.
pub fn end_in(cursors: &[Entry]) -> Option<Offset> {
    let cursor = cursors.iter().find(|it| it.name == name())?;
    Some(cursor.offset)
}

/// Where the deleted or cleaned records end after a change of the log's cursors.
pub(crate) fn end_after(before: Option<Offset>, change: Change) -> Option<Offset> {
    let end_in = |all: &[Entry]| {
        all.iter()
            .filter(|it| !is_consumer(it))
            .map(|it| it.offset)
            .max()
    };
    match change {
        Change::Entry(entry) => end_in(&[entry]).or(before),
        Change::Deleted(deleted) => before.filter(|_| deleted != name()),
        Change::Table(all) => end_in(&all),
    }
}
