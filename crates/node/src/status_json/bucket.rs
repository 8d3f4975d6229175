//! The part `bucket` of the status document: the index of keyed records, and the tasks that
//! forward them.
//!
//! The keys of the maps are open: a later version may add reasons, counts and causes.

use super::LinkState;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// The bucket of a node.
#[derive(Clone, Debug, PartialEq, Deserialize, Serialize)]
#[non_exhaustive]
pub struct Bucket {
    /// The setting `bucket.name`.
    pub name: String,
    /// The address of its HTTP API, if it has one.
    pub listen: Option<String>,
    /// Why the index cannot be used now.
    pub problem: Option<String>,
    /// Whether the index is being rebuilt from the logs.
    pub rebuilds: bool,
    /// Committed records that are not in the index yet.
    pub index_lag: u64,
    /// Pending references that were deleted together with their tasks.
    pub removed: u64,
    /// Records that the index leaves out, by reason.
    pub left_out: BTreeMap<String, u64>,
    /// Threads of the bucket that failed and were started again.
    pub restarts: u64,
    /// The tasks that forward records.
    pub tasks: Vec<Task>,
}

/// A task that forwards records to a target.
#[derive(Clone, Debug, PartialEq, Deserialize, Serialize)]
#[non_exhaustive]
pub struct Task {
    /// The `name` of the task's `[[forward]]` table.
    pub name: String,
    /// The state of the link to the target.
    pub status: LinkState,
    /// Time since that state changed.
    pub since_s: f64,
    /// The last error; empty if nothing is wrong.
    pub cause: String,
    /// The fix for that error.
    pub fix: String,
    /// Records that the target does not have yet.
    pub pending: u64,
    /// References that the queue of each entry can hold.
    pub capacity: u64,
    /// Age of the oldest pending record.
    pub oldest_s: Option<f64>,
    /// Time until retention trims that record; `None` if retention keeps everything.
    pub trimmed_in_s: Option<f64>,
    /// The rate at which records reach the target.
    pub sent_per_s: f64,
    /// The rate at which records are queued.
    pub new_per_s: f64,
    /// Time to drain the queue at these rates; `None` if it is not shrinking.
    pub caught_up_in_s: Option<f64>,
    /// Counters, by name.
    pub counts: BTreeMap<String, u64>,
    /// Lost references, by cause.
    pub lost: BTreeMap<String, u64>,
    /// A description of the last loss.
    pub last_loss: String,
    /// Whether records that did not fit into a full queue still wait in the log.
    pub requeues: bool,
    /// The target's refusals, by HTTP status; 0 for no answer.
    pub errors: BTreeMap<u16, u64>,
    /// Pending records of each entry that has any.
    pub entries: BTreeMap<String, u64>,
}

impl Task {
    /// Whether the task has pending records that it does not send.
    pub fn is_waiting(&self) -> bool {
        self.pending > 0 && self.status != LinkState::Replicating
    }
}
