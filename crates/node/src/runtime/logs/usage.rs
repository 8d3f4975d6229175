//! Counts the CPU time and the bytes that each log and each link of a core uses.
//!
//! `reactor/stopwatch.rs` measures each visit of a log and each frame of a peer. `snapshots.rs`
//! publishes the totals.

use super::slowest::Slowest;
use crate::reactor::stopwatch::Stopwatch;
use crate::runtime::net::connection::{Connection, Kind};
use crate::status::{LinkUsage, LogStatus, ShardUsage};
use millrace_engine::shard::ReplicatedLog;
use millrace_wire::body::Channel;
use millrace_wire::frame::FrameHeader;
use millrace_wire::limits::FRAME_HEADER;
use millrace_wire::types::NodeId;
use std::cell::RefCell;
use std::time::Instant;

/// The totals of each log of one core, in the order of the core's logs.
#[derive(Default)]
pub(crate) struct Usage {
    logs: RefCell<Vec<ShardUsage>>,
    pub(super) slowest: RefCell<Slowest>,
}

impl Usage {
    pub(super) fn add_log(&self) {
        self.logs.borrow_mut().push(ShardUsage::default());
    }

    pub(crate) fn of(&self, log: usize) -> ShardUsage {
        self.logs.borrow()[log].clone()
    }

    /// Samples how far a log is behind its leader.
    pub(super) fn note_lag(
        &self,
        log: usize,
        now: Instant,
        shard: &ReplicatedLog,
        status: &LogStatus,
    ) {
        let usage = &mut self.logs.borrow_mut()[log];
        let committed = shard.committed_there_and_here();
        usage.behind.sample(now, committed);
        usage.start.advance(status, committed);
    }

    /// A log has answered a client `Overloaded`.
    pub(super) fn note_overload(&self, log: usize) {
        self.logs.borrow_mut()[log].overloaded_at = Some(Instant::now());
    }

    /// Counts a frame received from a peer, and the time spent on it since `began`.
    pub(crate) fn note_received(
        &self,
        log: usize,
        node: NodeId,
        frame: &FrameHeader,
        began: Stopwatch,
    ) {
        let bytes = FRAME_HEADER + frame.body_len + frame.payload_len;
        self.note_link(log, node, |link| {
            link.received_bytes += bytes as u64;
            link.cpu_ns += began.counted_ns();
        });
    }

    /// Counts an outgoing frame of `bytes`, and the time spent on it since `began`.
    pub(super) fn note_sent(
        &self,
        log: usize,
        connection: &Connection,
        bytes: usize,
        began: Stopwatch,
    ) {
        if let Some(node) = connection.member() {
            self.note_link(log, node, |link| {
                link.sent_bytes += bytes as u64;
                link.cpu_ns += began.counted_ns();
            });
        }
    }

    /// Counts the time spent writing to a connection's socket since `began`.
    pub(super) fn note_socket_write(&self, connection: &Connection, began: Stopwatch) {
        let cpu_ns @ 1.. = began.counted_ns() else {
            return;
        };
        let Kind::Peer { node, channel, .. } = connection.kind.get() else {
            return;
        };
        // A control connection serves many logs with each write.
        if channel != Channel::Data {
            return;
        }
        if let Some(&log) = connection.attached_logs.borrow().first() {
            self.note_link(log, node, |link| link.cpu_ns += cpu_ns);
        }
    }

    fn note_link(&self, log: usize, node: NodeId, note: impl FnOnce(&mut LinkUsage)) {
        note(self.logs.borrow_mut()[log].links.entry(node).or_default());
    }

    /// Counts the time spent in a shard since `began`.
    pub(super) fn note_shard(&self, log: usize, began: Stopwatch) {
        self.logs.borrow_mut()[log].cpu_ns += began.counted_ns();
    }
}
