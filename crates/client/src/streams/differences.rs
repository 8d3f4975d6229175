//! Compares the table of streams with the tags of the logs.
//!
//! The table orders changes, but the tags say what is in force. They differ while a command runs,
//! after a command that failed, and after a restore. `status` and `stream list` report that.

use millrace_wire::catalog::Table;
use millrace_wire::faults::{Fault, active};
use millrace_wire::membership::facts::TrimLimits;
use millrace_wire::names::StreamName;
use std::collections::BTreeMap;

/// The stream id and the retention of each log whose tag is known. None if it has no label.
pub type InForce = BTreeMap<u16, Option<(u64, TrimLimits)>>;

/// A log that is not as the table says.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Difference {
    /// The log's number.
    pub log: u16,
    /// The stream and the retention that the table has for it; none if the table calls it free.
    pub listed: Option<(StreamName, TrimLimits)>,
    /// What the log keeps; none if it does not belong to the listed stream.
    pub kept: Option<TrimLimits>,
}

/// Every difference. A log that a delete has already freed is none.
pub fn differences(table: &Table, tags: &InForce) -> Vec<Difference> {
    let compare = |(&log, &tag): (&u16, &Option<(u64, TrimLimits)>)| {
        let entry = table.entries.iter().find(|it| it.logs.contains(&Some(log)));
        let own = tag.filter(|(id, _)| entry.is_none_or(|it| it.key.id == *id));
        let kept = own.map(|(_, retention)| retention);
        let agrees = match entry {
            None => tag.is_none(),
            Some(entry) if entry.is_deleting => own == tag,
            Some(entry) => kept == Some(entry.retention) || active(Fault::ListTrustsTable),
        };
        let listed = entry.map(|it| (it.name, it.retention));
        (!agrees).then_some(Difference { log, listed, kept })
    };
    tags.iter().filter_map(compare).collect()
}
