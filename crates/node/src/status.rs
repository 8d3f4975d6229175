//! The status that cores publish and the orders (operators' control requests) that they receive.
//!
//! This is the only state shared between the cores and the admin thread. A core publishes and polls
//! for orders a few times a second. It never waits for a lock: if one is held, it tries again next
//! time. The admin thread never wakes a core either. So neither monitoring nor orders can stall a
//! core. `runtime/cluster/status.rs` writes the status, `status/problems.rs` judges it, and
//! `admin.rs` serves it.

mod behind;
mod bucket;
pub mod cluster;
mod counters;
mod kafka;
pub mod lag;
pub mod problems;
#[cfg(test)]
pub(crate) mod samples;
mod start;

pub use behind::Behind;
pub use bucket::{
    BUCKET_THREADS, BackfillProgress, BucketAnswer, BucketDesk, BucketOrder, BucketReport,
    BucketWish, EntryPage, TaskReport,
};
pub use counters::ProcessCounters;
pub use kafka::{Glance, KAFKA_THREADS, KafkaDesk};
pub use millrace_engine::shard::status::{
    Counters, Following, LinkStatus, LinkView, LogStatus, Role,
};
pub use start::Start;

use crate::init::{Invitation, Purpose};
use crate::security::Security;
use crate::status_json::{self, Severity, Status};
use millrace_engine::recover::Adoption;
use millrace_engine::star::change;
use millrace_wire::membership::layout::{Change, ListVersion};
use millrace_wire::membership::list::MemberList;
use millrace_wire::membership::recoveries::Recoveries;
use millrace_wire::membership::roster::Group;
use millrace_wire::topology::Version;
use millrace_wire::types::{Buckets, LogId, NodeId, ShardId};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, VecDeque};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Instant;
use tokio::sync::oneshot;

/// Orders that wait for one core; more are refused.
const ORDERS: usize = 16;

/// The admin thread's interface for reading status and submitting orders.
pub trait Board: Send + Sync {
    /// The node's state as last published by its cores.
    fn snapshot(&self) -> Snapshot;

    /// TLS and the access rules.
    fn security(&self) -> &Arc<Security>;

    /// The mailbox of each core.
    fn mailboxes(&self) -> &[Mailbox];

    /// The mailbox for changes of the star.
    fn star_orders(&self) -> &Mailbox<StarOrder>;

    /// Makes this node's capabilities mandatory for its peers. Returns the result, or the error and
    /// its fix. Writes to the disk.
    fn finalize(&self) -> Result<String, String>;

    /// Changes the node list. Returns the new one, or the error and its fix. Writes to the disk.
    fn change_list(&self, change: &Change) -> Result<MemberList, String>;

    /// The version of the node list.
    fn list_version(&self) -> ListVersion;

    /// Lists a node with another disk or address. Blocks for seconds.
    fn replace(&self, order: &Replacement) -> Result<(), String>;
    /// Takes the cluster number of a recovery. Writes to the disk.
    fn renumber(&self, number: u64, recoveries: &Recoveries) -> Result<(), String>;
    /// What a new node needs to know. May write to the disk.
    fn invite(&self, purpose: Purpose) -> Result<Invitation, String>;

    /// Checks that this node and a new one accept each other. Blocks for seconds.
    fn greet(&self, node: NodeId, address: &str) -> Result<(), String>;

    /// The bucket's published status, and its queue of orders.
    fn bucket(&self) -> &BucketDesk;

    /// What the Kafka port publishes, and what it may use.
    fn kafka(&self) -> &KafkaDesk;

    /// The logs and the nodes.
    fn glance(&self) -> Glance;
}

/// A node's state as last published by its cores.
#[derive(Debug)]
pub struct Snapshot {
    /// The status document: what `millrace status --json` prints.
    pub status: Status,
    /// The status of every log, including its links to followers, sorted by log id.
    pub shards: Vec<LogStatus>,
    /// Every core, by index.
    pub cores: Vec<Arc<CoreReport>>,
    /// Disk space and open files; `None` without a recent measurement.
    pub resources: Option<Resources>,
    /// The bucket, if the node has one.
    pub bucket: Arc<Option<BucketReport>>,
    /// The logs that get no new file, because the last space is kept for other streams.
    pub withheld: Vec<LogId>,
    /// The data directory was empty when the process started.
    pub started_blank: bool,
    /// The node is blank, and was started without `--new-cluster`.
    pub waits_for_cluster: bool,
    /// Why the node has no member list, and the fix; `None` if it has one.
    pub lost_member_list: Option<String>,
    /// The folders that the node has made in `salvaged/`.
    pub kept: Vec<crate::datadir::kept::Folder>,
    /// See [`BucketDesk::shortage`].
    pub bucket_shortage: Option<(Instant, &'static str)>,
    /// See [`KafkaDesk::refusals`].
    pub kafka_refusals: Vec<(Instant, String)>,
    /// The compacted logs with which the cleaner has trouble.
    pub uncleaned: Arc<Vec<problems::Problem>>,
}

impl Snapshot {
    /// What the cores have seen of a log's lag.
    pub fn behind(&self, log: LogId) -> Option<&Behind> {
        let mut cores = self.cores.iter();
        cores.find_map(|core| core.usage.get(&log).map(|usage| &usage.behind))
    }

    /// Finds the problems at `now`, and writes them into the status document.
    pub fn judge(&mut self, now: Instant) {
        let found = problems::of_node(self, now);
        self.status.problems = problems::by_stream(&found, &self.status);
        let failing = self.status.health_problems();
        self.status.reasons = failing.iter().map(ToString::to_string).collect();
    }

    /// The lines of the problems of one severity.
    pub fn lines(&self, severity: Severity) -> Vec<String> {
        let problems = self.status.problems.iter();
        let chosen = problems.filter(|problem| problem.severity == severity);
        chosen.map(ToString::to_string).collect()
    }

    /// Why the node should get no clients; empty if it is ready.
    pub fn unready(&self) -> Vec<String> {
        let lines = self.lines(Severity::Unready);
        if lines.is_empty() {
            return Vec::from_iter(start::waits_for(self));
        }
        lines
    }
}

impl From<LinkStatus> for status_json::LinkState {
    fn from(status: LinkStatus) -> Self {
        match status {
            LinkStatus::Replicating => Self::Replicating,
            LinkStatus::WaitingForCredit => Self::WaitingForCredit,
            LinkStatus::Paused => Self::Paused,
            LinkStatus::Disconnected => Self::Disconnected,
        }
    }
}

/// What a node can run out of, or lose while it runs.
#[derive(Clone, Copy, Debug, Default)]
pub struct Resources {
    /// Bytes that the node may still take on the disk of its data directory.
    pub disk_free_bytes: u64,
    /// Size of that file system.
    pub disk_bytes: u64,
    /// Files that the process has open, connections among them.
    pub open_files: u64,
    /// How many it may have.
    pub open_files_limit: u64,
    /// The files of the data directory were deleted, or moved away.
    pub data_gone: bool,
    /// The name of the file system of the data directory, if that is memory.
    pub in_memory: Option<&'static str>,
}

/// What a core says of itself.
#[derive(Clone, Debug, Default)]
pub struct CoreReport {
    /// Time of the report; `None` before the first report.
    pub at: Option<Instant>,
    /// Whether the core has begun to stop.
    pub stopping: bool,
    /// CPU time of its thread, nanoseconds.
    pub cpu_ns: u64,
    /// The kernel's id of its thread.
    pub thread: u32,
    /// The durations of each stage, by its name.
    pub stages: Vec<(&'static str, Buckets)>,
    /// Its slowest recent appends.
    pub slowest: Vec<status_json::SlowAppend>,
    /// Connections that are open.
    pub connections_open: usize,
    /// Those of other nodes that have no TLS.
    pub plain_nodes: usize,
    /// Those of clients that have no TLS.
    pub plain_clients: usize,
    /// The number of its seated clients, if a new client would find no seat.
    pub full_seats: Option<usize>,
    /// Batches of clients that have waited for memory for seconds.
    pub waiting_batches: usize,
    /// What it has lately received from each other node.
    pub lines: BTreeMap<NodeId, LineUsage>,
    /// Bytes of its buffers.
    pub buffer_bytes: usize,
    /// Resource usage of its shards and their links.
    pub usage: Arc<BTreeMap<LogId, ShardUsage>>,
}

/// The line from another node, over the last few seconds.
#[derive(Clone, Copy, Debug, Default)]
#[non_exhaustive]
pub struct LineUsage {
    /// The mean rate of arriving bytes.
    pub bytes_per_s: u64,
    /// Whether frames often waited for the line.
    pub is_full: bool,
}

/// A shard's resource usage since the start.
#[derive(Clone, Debug, Default)]
pub struct ShardUsage {
    /// Time in the shard's own code, nanoseconds: everything but the sockets.
    pub cpu_ns: u64,
    /// How far this node is behind the log's leader.
    pub behind: Behind,
    /// Whether it has caught up since the node started.
    pub start: Start,
    /// From handing a write to the disk to its completion.
    pub disk_writes: Buckets,
    /// When it last answered a client `Overloaded`.
    pub overloaded_at: Option<Instant>,
    /// Usage by peer, for the links to followers and the link to the leader.
    pub links: BTreeMap<NodeId, LinkUsage>,
}

/// A link's resource usage since the start.
#[derive(Clone, Copy, Debug, Default)]
pub struct LinkUsage {
    /// Time spent receiving, encoding and sending its frames, nanoseconds. Excludes the kernel's
    /// receive processing.
    pub cpu_ns: u64,
    /// Bytes of frames about the log that were queued for that node, headers included.
    pub sent_bytes: u64,
    /// Bytes of frames about the log that came from that node, headers included.
    pub received_bytes: u64,
}

/// The order to list a node with another disk or address.
#[derive(Clone, Debug, Deserialize, Serialize)]
#[serde(deny_unknown_fields)]
pub struct Replacement {
    /// The cluster number that the sender expects.
    pub cluster: u64,
    /// The node's id.
    pub node: u32,
    /// The number of its disk.
    pub disk: u64,
    /// Where it is.
    pub address: String,
    /// Only try the handshake with it, and change nothing.
    pub checks_only: bool,
}

/// What an operator wants.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Wish {
    /// Moves those of these shards that the node leads.
    Move(Arc<BTreeMap<ShardId, Group>>),
    /// Accepts the loss of blocks or votes in these shards.
    Adopt(Arc<BTreeMap<ShardId, Adoption>>),
    /// Hands each of these shards that the node leads to its next leader.
    HandOver(Arc<BTreeMap<ShardId, NodeId>>),
    /// Pauses (`true`) or resumes the links with a node.
    Pause {
        /// The other node.
        peer: NodeId,
        /// Whether to pause.
        pause: bool,
    },
    /// Scrubs every log, or retries repairs immediately.
    Scrub {
        /// True to scrub; false to only retry the repairs.
        read: bool,
    },
    /// Hands the leadership of a shard to another node.
    Promote {
        /// The shard.
        shard: ShardId,
        /// The next leader.
        to: NodeId,
    },
    /// Sets this node's catch-up rate limit.
    CatchUp {
        /// Bytes a second, shared by the logs that lag; 0 for no bound.
        bytes_per_s: u64,
    },
}

/// An operator's order for the logs of one core.
#[derive(Debug)]
pub struct Order {
    /// What is wanted.
    pub wish: Wish,
    /// Receives the core's result: each log that the order applies to, and whether the order
    /// changed anything there.
    pub answer: oneshot::Sender<Vec<(LogId, bool)>>,
}

/// A request to change the star's topology, and the channel for the reply: the new topology's
/// version, or the reason for refusing.
pub type StarOrder = (change::Order, oneshot::Sender<Result<Version, String>>);

/// Orders that wait for one core.
#[derive(Debug)]
pub struct Mailbox<T = Order>(Mutex<VecDeque<T>>);

impl<T> Default for Mailbox<T> {
    fn default() -> Mailbox<T> {
        Mailbox(Mutex::default())
    }
}

impl<T> Mailbox<T> {
    /// Queues an order. Returns false if the mailbox is full.
    pub fn leave(&self, order: T) -> bool {
        let mut orders = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let room = orders.len() < ORDERS;
        if room {
            orders.push_back(order);
        }
        room
    }

    /// The next order; `None` if the mailbox is empty or locked.
    pub fn take(&self) -> Option<T> {
        try_lock(&self.0)?.pop_front()
    }
}

/// A slot of which one side writes whole values and others read them.
#[derive(Debug, Default)]
pub struct Slot<T>(Mutex<Arc<T>>);

impl<T> Slot<T> {
    /// Stores `value`. Drops it and returns false if a reader holds the lock.
    pub fn put(&self, value: T) -> bool {
        let before = try_lock(&self.0).map(|mut slot| std::mem::replace(&mut *slot, value.into()));
        before.is_some()
    }

    /// What was written last.
    pub fn read(&self) -> Arc<T> {
        let slot = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        slot.clone()
    }
}

fn try_lock<T>(mutex: &Mutex<T>) -> Option<MutexGuard<'_, T>> {
    use std::sync::TryLockError;
    match mutex.try_lock() {
        Ok(guard) => Some(guard),
        Err(TryLockError::Poisoned(guard)) => Some(guard.into_inner()),
        Err(TryLockError::WouldBlock) => None,
    }
}
