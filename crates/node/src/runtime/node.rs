//! The state that all threads of a node share: configuration, spare segments and status.
//!
//! After the start, each core updates counters and publishes its own snapshot here. No core waits
//! for another core.

use super::handoff::NewLanes;
use super::members::Members;
use super::preflight::Connections;
use crate::config::Config;
use crate::counter::Padded;
use crate::datadir::spares::Spares;
use crate::init::{Invitation, Purpose};
use crate::reactor::bell::Bell;
use crate::reactor::blocking::Blocking;
use crate::reactor::local::Clock;
use crate::security::Security;
use crate::status::{
    Board, BucketDesk, CoreReport, Mailbox, ProcessCounters, Replacement, Slot, Snapshot, StarOrder,
};
use millrace_engine::shard::{LogStatus, ScrubBudget};
use millrace_wire::capability::{Capabilities, Capability};
use millrace_wire::disks::Membership;
use millrace_wire::node_list::{Change, ListVersion};
use millrace_wire::recoveries::Recoveries;
use millrace_wire::types::NodeId;
use std::fs::File;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize};
use std::sync::{Arc, Mutex};
use std::time::Instant;

/// What the cores, the admin thread and the blocking threads share.
#[derive(Debug)]
pub(super) struct Node {
    pub(super) config: Config,
    /// TLS, the secret and the access rules.
    pub(super) security: Arc<Security>,
    /// The peers' capabilities and the cluster's finalized capabilities.
    pub(super) members: Members,
    /// The lock of the data directory, held until the process ends.
    pub(super) lock: File,
    pub(super) spares: Arc<Spares>,
    /// The bell that wakes each core.
    pub(super) bells: Vec<Arc<Bell>>,
    /// The blocking threads of each core.
    pub(super) blocking: Vec<Blocking>,
    /// The thread of each core that makes packed copies.
    pub(super) packers: Vec<Blocking>,
    /// The thread of each core for TLS handshakes; empty without TLS.
    pub(super) handshakes: Vec<Blocking>,
    /// A signal has asked the node to stop.
    pub(super) must_stop: AtomicBool,
    /// The shard statuses that each core last published.
    pub(super) published: Vec<Slot<Vec<LogStatus>>>,
    /// The report that each core last published.
    pub(super) reports: Vec<Slot<CoreReport>>,
    /// Orders for each core.
    pub(super) mailboxes: Vec<Mailbox>,
    pub(super) bucket: BucketDesk,
    pub(super) star_orders: Mailbox<StarOrder>,
    pub(super) started: Instant,
    /// When a program last copied blocks without knowing that this cluster has streams.
    pub(super) old_backup_at: Slot<Option<Instant>>,
    /// The clock of all cores.
    pub(super) clock: Clock,
    pub(super) scrub_budget: ScrubBudget,
    pub(super) counters: ProcessCounters,
    /// For each core, the requests that it has passed on because another core owns their log.
    pub(super) handoffs: Vec<Padded>,
    /// For each core, the lanes that others have opened to it and that it has not taken yet.
    pub(super) new_lanes: Vec<Mutex<Vec<NewLanes>>>,
    /// Each core's part of the node's memory.
    pub(super) core_bytes: usize,
    /// Cores whose shards have all stopped.
    pub(super) cores_stopped: AtomicUsize,
    /// Boot id of the running kernel.
    pub(super) boot_id: [u8; 16],
    pub(super) options: super::ServeOptions,
    /// The catch-up rate of all logs together; 0 for no limit.
    pub(super) catch_up_bytes_per_s: AtomicU64,
    /// Every CPU that the process may use.
    pub(super) cpus: Vec<usize>,
    /// The connection limits of each core.
    pub(super) connections: Connections,
}

impl Node {
    /// See [`Members::address`].
    pub(super) fn address(&self, node: NodeId) -> Option<String> {
        self.members.address(&self.config, node)
    }

    /// Whether the logs pack their sealed segments.
    pub(super) fn packs(&self) -> bool {
        self.config.log.pack && self.members.finalized().has(Capability::PackedSegments)
    }

    /// One log's share of a node-wide rate limit if all logs use it. 0 means unlimited.
    pub(super) fn rate_limit_per_log(&self, bytes_per_s: u64) -> u64 {
        let logs = self.config.cluster.logs().count() as u64;
        bytes_per_s.div_ceil(logs.max(1))
    }
}

impl Board for Node {
    fn snapshot(&self) -> Snapshot {
        super::status::snapshot(self)
    }

    fn security(&self) -> &Arc<Security> {
        &self.security
    }

    fn mailboxes(&self) -> &[Mailbox] {
        &self.mailboxes
    }

    fn star_orders(&self) -> &Mailbox<StarOrder> {
        &self.star_orders
    }

    fn bucket(&self) -> &BucketDesk {
        &self.bucket
    }

    fn finalize(&self, named: Capabilities) -> Result<String, String> {
        self.members.finalize(&self.config, named)
    }

    fn change_list(&self, change: &Change) -> Result<Membership, String> {
        super::resize::change_list(self, change)
    }

    fn list_version(&self) -> ListVersion {
        self.members.standing().membership.version()
    }

    fn invite(&self, purpose: Purpose) -> Result<Invitation, String> {
        super::joining::invite(self, purpose)
    }

    fn replace(&self, order: &Replacement) -> Result<(), String> {
        super::replace::carry_out(self, order)
    }

    fn renumber(&self, number: u64, recoveries: &Recoveries) -> Result<(), String> {
        let stored = self
            .members
            .recover(&self.config, |it| it.renumbered(number, recoveries));
        stored.map_err(super::resize::unwritable)?;
        super::replace::check_number(self, number)
    }

    fn greet(&self, node: NodeId, address: &str) -> Result<(), String> {
        let known = self.address(node);
        let to = (node, known.as_deref().unwrap_or(address));
        super::replace::greet_new_node(&self.config, &self.security, to)
    }

    fn why_no_hand_over(&self, to: NodeId) -> Option<String> {
        self.members.why_no_hand_over(to)
    }
}
