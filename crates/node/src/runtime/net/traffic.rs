//! What moves on one connection, so that a slow line is not taken for a dead one.
//!
//! Only the receiver of a frame sees it move: the sender's bytes may lie in socket buffers and
//! proxies for minutes. So the receiver reports progress, and the sender believes the report.
//! `connection.rs` counts bytes below TLS, and `housekeeping.rs` calls [`Traffic::sample`] at
//! intervals and acts on the result. Nothing here reads a clock for a frame that arrives at once.

use millrace_wire::limits::{PAYLOAD_MS, SLOWEST_BYTES_PER_S};
use millrace_wire::types::Time;
use std::cell::Cell;

/// The bytes and progress reports that one connection has received.
#[derive(Debug, Default)]
pub(crate) struct Traffic {
    /// Bytes taken from the socket since the last sample.
    received: Cell<u64>,
    /// The last bytes received belong to a frame that is not complete yet.
    is_within_frame: Cell<bool>,
    /// The socket had no bytes when it was last asked.
    is_drained: Cell<bool>,
    /// When the payload that holds a buffer is overdue. Every byte postpones this.
    payload_deadline: Cell<Option<Time>>,
    /// The remote end has reported progress since the last sample.
    has_reported: Cell<bool>,
    /// The remote end's last report, until it is stale.
    reported_at: Cell<Option<Time>>,
}

/// The result of one sample.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Sample {
    /// A part of a frame has arrived, and the rest has not.
    pub is_receiving: bool,
    /// The same, and the node has taken all that arrived: it waits for the line.
    pub waits_for_line: bool,
    /// Bytes since the last sample.
    pub bytes: u64,
    /// A payload has stalled, or trickles so slowly that it only holds its buffer.
    pub is_overdue: bool,
    /// The remote end has begun (true) or ceased (false) to report progress.
    pub reports: Option<bool>,
}

impl Traffic {
    /// The socket delivered bytes.
    pub fn note_received(&self, bytes: usize) {
        self.received.set(self.received.get() + bytes as u64);
        self.is_within_frame.set(true);
        self.is_drained.set(false);
    }

    /// The socket has no more bytes for now.
    pub fn note_drained(&self) {
        self.is_drained.set(true);
    }

    /// Every frame received so far is complete.
    pub fn note_between_frames(&self) {
        self.is_within_frame.set(false);
    }

    /// The remote end says that it receives what this node sends.
    pub fn note_report(&self) {
        self.has_reported.set(true);
    }

    /// A payload has got its buffer.
    pub fn begin_payload(&self, now: Time) {
        self.payload_deadline
            .set(Some(now.plus_us(PAYLOAD_MS * 1000)));
    }

    /// The payload is complete.
    pub fn end_payload(&self) {
        self.payload_deadline.set(None);
    }

    /// Whether any byte has arrived since the last sample.
    pub fn has_received(&self) -> bool {
        self.received.get() > 0
    }

    /// Whether a payload is on its way in.
    pub fn has_payload(&self) -> bool {
        self.payload_deadline.get().is_some()
    }

    /// Judges the bytes since the last sample. A report is stale after `stale_us`. With
    /// `bytes_are_reports`, anything that the remote end sends counts as a report.
    pub fn sample(&self, now: Time, stale_us: u64, bytes_are_reports: bool) -> Sample {
        let received = self.received.take();
        let earned_us = received * 1_000_000 / SLOWEST_BYTES_PER_S;
        let postpone = |by: Time| by.plus_us(earned_us).min(now.plus_us(PAYLOAD_MS * 1000));
        let deadline = self.payload_deadline.get().map(postpone);
        self.payload_deadline.set(deadline);

        let before = self.reported_at.get();
        let has_reported = self.has_reported.take() || bytes_are_reports && received > 0;
        let fresh = before.filter(|at| now.since_us(*at) < stale_us);
        let after = has_reported.then_some(now).or(fresh);
        self.reported_at.set(after);
        let is_receiving = received > 0 && self.is_within_frame.get();
        Sample {
            is_receiving,
            waits_for_line: is_receiving && self.is_drained.get(),
            bytes: received,
            is_overdue: deadline.is_some_and(|by| by < now),
            reports: (before.is_some() != after.is_some()).then_some(after.is_some()),
        }
    }
}

#[cfg(test)]
#[path = "traffic_tests.rs"]
mod tests;
