//! The status of a node's bucket and the orders that it receives.
//!
//! The bucket indexes records by *entry* (a named series) and time. Its tasks forward records
//! to other servers. For each entry, a task queues references to records in a *ring* file.
//!
//! The bucket's threads publish a report once a second and handle control requests (orders) at once
//! (`bucket/desk.rs`). Without a bucket there is no report, and every order is refused.

use super::Slot;
use crate::status_json::{Bucket, Task};
use millrace_engine::link::LinkStatus;
use millrace_wire::names::StreamName;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use std::collections::BTreeMap;
use std::sync::mpsc::Sender;
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};
use tokio::sync::oneshot;

/// Name prefix of the bucket's threads. A panic in one does not stop the node: these threads parse
/// external input, they are restarted, and no core depends on them.
pub const BUCKET_THREADS: &str = "bucket-";

/// The bucket of a node.
#[derive(Clone, Debug, Default)]
pub struct BucketReport {
    /// The setting `bucket.name`.
    pub name: String,
    /// Where its HTTP API listens.
    pub listen: Option<String>,
    /// Why the index cannot be used now.
    pub problem: Option<String>,
    /// Why the HTTP API answers 503 now.
    pub unready: Option<String>,
    /// The streams that it waits for, because they do not exist.
    pub absent: Vec<String>,
    /// Why the index does not follow a log.
    pub stuck: Option<String>,
    /// Whether the index is being made anew from the logs.
    pub rebuilds: bool,
    /// Committed records that are not in the index yet.
    pub index_lag: u64,
    /// Records that the index leaves out, by reason.
    pub left_out: BTreeMap<&'static str, u64>,
    /// How long ago records were last left out that a task might have sent, why, and the fix.
    pub last_left_out: Option<(Duration, String)>,
    /// Pending references that were deleted together with their tasks.
    pub removed: u64,
    /// Threads of the bucket that failed and were started again.
    pub restarts: u64,
    /// The tasks, sorted by name.
    pub tasks: Vec<TaskReport>,
}

/// One task, which forwards records to a target.
#[derive(Clone, Debug)]
pub struct TaskReport {
    /// The `name` of the task's `[[forward]]` table.
    pub name: String,
    /// Status of the link to the target.
    pub status: LinkStatus,
    /// How long the link has had this status, seconds.
    pub since_s: f64,
    /// What went wrong last; empty if nothing is wrong.
    pub cause: String,
    /// What to do about it.
    pub fix: String,
    /// References that each ring can hold.
    pub capacity: u64,
    /// Age of the oldest pending record, seconds.
    pub oldest_s: Option<f64>,
    /// Seconds until retention trims the oldest pending record; `None` if it keeps everything.
    pub trimmed_in_s: Option<f64>,
    /// Whether a pending record has spent half of the bytes or time that retention gives it.
    pub is_half_gone: bool,
    /// Records that will never reach the target.
    pub lost_for_good: u64,
    /// Time since that number last grew; `None` if it has not since the node started.
    pub since_loss: Option<Duration>,
    /// Records per second: delivered to the target, and newly queued.
    pub rates: (f64, f64),
    /// What was counted, by name.
    pub counts: BTreeMap<&'static str, u64>,
    /// Losses, by cause.
    pub lost: BTreeMap<&'static str, u64>,
    /// Whether records that found no ring, or no room in it, still wait in the log to be queued.
    pub requeues: bool,
    /// What the last loss was.
    pub last_loss: String,
    /// The target's error responses, by HTTP status; 0 for no answer.
    pub errors: BTreeMap<u16, u64>,
    /// Pending references, by entry.
    pub pending: BTreeMap<Arc<str>, u64>,
}

impl TaskReport {
    /// Pending references of all entries.
    pub fn pending(&self) -> u64 {
        self.pending.values().sum()
    }

    /// Seconds to drain the queue at the current rates; `None` if it is not shrinking.
    pub fn caught_up_in_s(&self) -> Option<f64> {
        let (sent, new) = self.rates;
        match self.pending() {
            0 if self.requeues => None,
            0 => Some(0.0),
            // The rates still remember the time before the pause.
            _ if self.status == LinkStatus::Paused => None,
            pending => (sent > new).then(|| pending as f64 / (sent - new)),
        }
    }

    /// Whether retention will remove pending records soon, unless the task speeds up.
    pub fn is_loss_near(&self) -> bool {
        let times = self.caught_up_in_s().zip(self.trimmed_in_s);
        let is_in_time = times.is_some_and(|(caught_up, trimmed)| caught_up < trimmed);
        self.is_half_gone && !(self.status == LinkStatus::Replicating && is_in_time)
    }

    fn status(&self) -> Task {
        let entries = self.pending.iter().filter(|(_, pending)| **pending > 0);
        Task {
            name: self.name.clone(),
            status: self.status.into(),
            since_s: self.since_s,
            cause: self.cause.clone(),
            fix: self.fix.clone(),
            pending: self.pending(),
            capacity: self.capacity,
            oldest_s: self.oldest_s,
            trimmed_in_s: self.trimmed_in_s,
            sent_per_s: self.rates.0,
            new_per_s: self.rates.1,
            caught_up_in_s: self.caught_up_in_s(),
            counts: by_name(&self.counts),
            lost: by_name(&self.lost),
            last_loss: self.last_loss.clone(),
            requeues: self.requeues,
            errors: self.errors.clone(),
            entries: by_name(entries),
        }
    }
}

impl BucketReport {
    /// Adds the report about a further stream, which only tasks use.
    pub fn with(mut self, other: BucketReport) -> BucketReport {
        self.problem = self.problem.or(other.problem);
        self.absent.extend(other.absent);
        self.stuck = self.stuck.or(other.stuck);
        self.rebuilds |= other.rebuilds;
        self.index_lag += other.index_lag;
        for (reason, count) in other.left_out {
            *self.left_out.entry(reason).or_default() += count;
        }
        self.last_left_out = self
            .last_left_out
            .into_iter()
            .chain(other.last_left_out)
            .min();
        self.removed += other.removed;
        self.restarts += other.restarts;
        self.tasks.extend(other.tasks);
        self.tasks.sort_by(|one, next| one.name.cmp(&next.name));
        self
    }

    /// The part `bucket` of the node's status.
    pub fn status(&self) -> Bucket {
        Bucket {
            name: self.name.clone(),
            listen: self.listen.clone(),
            problem: self.problem.clone(),
            rebuilds: self.rebuilds,
            index_lag: self.index_lag,
            removed: self.removed,
            left_out: by_name(&self.left_out),
            restarts: self.restarts,
            tasks: self.tasks.iter().map(TaskReport::status).collect(),
        }
    }
}

fn by_name<'a>(
    counts: impl IntoIterator<Item = (impl ToString, &'a u64)>,
) -> BTreeMap<String, u64> {
    let counts = counts.into_iter();
    counts
        .map(|(name, count)| (name.to_string(), *count))
        .collect()
}

/// What an operator wants of the bucket.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum BucketWish {
    /// Stops a task from sending (`true`), or lets it go on and try again at once.
    Pause {
        /// The task.
        task: String,
        /// Whether to pause.
        pause: bool,
    },
    /// Deletes the rings of a task that is not configured any more.
    Remove {
        /// The task.
        task: String,
    },
    /// Queues records that are in the log already.
    Backfill {
        /// The task.
        task: String,
        /// Patterns of entry names. If empty, the task's configured patterns apply.
        entries: Vec<String>,
        /// First and last time, microseconds.
        times: (u64, u64),
    },
    /// How far the last backfill of a task is.
    Progress {
        /// The task.
        task: String,
    },
    /// Where the records of an entry are.
    Rows {
        /// The entry.
        entry: String,
        /// First and last time, microseconds.
        times: (u64, u64),
        /// The rows must include every record committed so far.
        is_first: bool,
    },
}

/// The answer to [`BucketWish::Progress`].
#[derive(Clone, Debug, Deserialize, Serialize)]
pub struct BackfillProgress {
    /// The task.
    pub task: String,
    /// Records in the time range that the backfill has looked at.
    pub seen: u64,
    /// Records that it has queued.
    pub queued: u64,
    /// References that the task has lost since the backfill began.
    pub lost: u64,
    /// Whether every queued record has arrived or is lost.
    pub done: bool,
    /// Whether the task is paused.
    #[serde(default)]
    pub paused: bool,
    /// Why the target takes no records now, and the fix; empty if it does.
    #[serde(default)]
    pub waits: String,
}

/// The answer to [`BucketWish::Rows`].
#[derive(Clone, Debug, Deserialize, Serialize)]
pub struct EntryPage {
    /// Each record's time, shard and offset, and whether it only updates labels.
    pub rows: Vec<(u64, u16, u64, bool)>,
    /// Whether the time range may have more records.
    pub more: bool,
    /// The entries that hold records with this key under another name.
    #[serde(default)]
    pub others: Vec<String>,
    /// The stream of these records; none for `default`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub stream: Option<String>,
}

/// The result of an order. An error gives the reason and the fix.
pub type BucketAnswer = Result<Value, String>;

/// An order, and where to say what came of it.
#[derive(Debug)]
pub struct BucketOrder {
    /// What is wanted.
    pub wish: BucketWish,
    /// Where the answer goes.
    pub answer: oneshot::Sender<BucketAnswer>,
}

/// The bucket's published status, and its queue of orders.
#[derive(Debug, Default)]
pub struct BucketDesk {
    /// The stream that the bucket's API serves; none without a bucket.
    pub stream: Option<StreamName>,
    /// The last report; none without a bucket.
    pub report: Slot<Option<BucketReport>>,
    /// When the API last refused a request because other clients held a budget, and that budget.
    pub shortage: Slot<Option<(Instant, &'static str)>>,
    orders: OnceLock<Sender<BucketOrder>>,
}

impl BucketDesk {
    pub(crate) fn of(stream: Option<StreamName>) -> BucketDesk {
        BucketDesk {
            stream,
            ..BucketDesk::default()
        }
    }

    /// Sets the channel that carries orders to the bucket. Panics if called twice.
    pub fn open(&self, orders: Sender<BucketOrder>) {
        assert!(self.orders.set(orders).is_ok(), "a node has one bucket");
    }

    /// Queues an order. Returns false if there is no bucket.
    pub fn leave(&self, order: BucketOrder) -> bool {
        let orders = self.orders.get();
        orders.is_some_and(|orders| orders.send(order).is_ok())
    }
}
