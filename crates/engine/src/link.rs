//! A *link* carries blocks to one follower or mirror. It has flow control, backoff and a status.
//!
//! [`Link`] is the sender's side. It keeps `next` (to send) apart from `matched` (acknowledged),
//! and an ack never moves either back. On a new connection or after a refusal the link
//! *probes*: one frame is in flight until it is acknowledged. Then it *streams* as credit allows.
//! Each link has its own bounded queue, so a slow receiver does not delay the others.
//!
//! The receiver's side is a [`credit::Receiver`] and a [`Pace`]. The module is pure, and knows
//! nothing of votes or commits.

pub mod credit;

mod backoff;
mod lag;
mod pacing;
mod pulses;
mod status;

pub use backoff::Backoff;
pub use pacing::Pace;
pub use pulses::{LastPulse, Pulses};
pub use status::{Cause, CauseKind, LinkStatus, LinkView, Refused};

use millrace_wire::block::BlockHeader;
use millrace_wire::body::{CreditLimits, Nack, PauseReason, Replicate};
use millrace_wire::code::Code;
use millrace_wire::limits::LINK_QUEUE_BYTES;
use millrace_wire::message::Message;
use millrace_wire::types::{BlockNo, ConnectionId, Lent, NodeId, Time};
use std::collections::VecDeque;

/// Consecutive CRC refusals after which the connection is closed.
const CRC_REFUSALS: u32 = 3;

/// The sender's side of a link.
#[derive(Debug, Default)]
pub struct Link {
    peer: NodeId,
    connection: Option<ConnectionId>,
    dialing: bool,
    retry_at: Time,
    backoff: Backoff,
    /// Why the link is not started.
    down_cause: Cause,
    next: BlockNo,
    matched: BlockNo,
    flow: Flow,
    operator_pause: bool,
    diverged_at: Option<BlockNo>,
    report: status::Report,
    lag: lag::Histogram,
    connections: u64,
    sent_bytes: u64,
}

/// The state that ends with the connection.
#[derive(Debug, Default)]
struct Flow {
    mode: Mode,
    credit: credit::Sender,
    in_flight: VecDeque<Frame>,
    /// Rises each time the link starts to probe. Refusals of frames from earlier rounds are stale.
    round: u32,
    /// First block and round of the one run that is being loaded.
    loading: Option<(BlockNo, u32)>,
    /// The last load produced nothing. The next ack, grant or timer retries it.
    blocked: bool,
    /// The last load produced nothing. Unlike `blocked` this outlasts a retry, so that the status
    /// keeps its age.
    starved: bool,
    /// The next block is damaged in the sender's log.
    damaged: bool,
    /// Buffers that wait for the socket.
    queued: Lent,
    /// When the peer's last frame arrived: on any connection, and on the data connection.
    heard_at: Time,
    data_heard_at: Time,
    /// Since when an answer is outstanding.
    waiting_since: Option<Time>,
    peer_pause: Option<PauseReason>,
    /// When and why the receiver refused a run that it will accept after its next grant.
    peer_busy: Option<(Time, Cause)>,
    /// The last block that found no space there. An ack of earlier ones does not end the full disk.
    full_at: BlockNo,
    crc_refusals: u32,
}

/// How a link sends.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Mode {
    /// Not at all: [`Link::start`] was not called on this connection.
    #[default]
    Idle,
    /// One frame at a time.
    Probing,
    /// As many frames as credit allows.
    Streaming,
}

#[derive(Clone, Copy, Debug)]
struct Frame {
    first: BlockNo,
    end: BlockNo,
    round: u32,
}

/// A run of blocks to be loaded and sent to a follower.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SendRun {
    /// On which connection.
    pub connection: ConnectionId,
    /// The node that gets the run.
    pub peer: NodeId,
    /// First block. Take whole blocks from here on while [`SendRun::takes`] says so.
    pub from: BlockNo,
    /// End of the blocks that may be sent.
    pub end: BlockNo,
    /// The remaining credit, which bounds the whole run.
    credit: CreditLimits,
    /// Most padded bytes of a run of several blocks.
    pub max_bytes: u64,
    /// Most padded bytes of the first block.
    first_max_bytes: u64,
    /// Whether the first block may exceed the credit. If it does, it is sent alone.
    oversized: bool,
    /// The frame's body; complete it with `replica::with_run`.
    pub head: Replicate,
}

impl SendRun {
    /// Whether the next block belongs to the run whose blocks so far are `taken`.
    pub fn takes(&self, taken: &[BlockHeader], next: &BlockHeader) -> bool {
        let cost = credit::weight(next);
        let sum = taken.iter().map(credit::weight).fold(cost, credit::plus);
        if next.block >= self.end {
            return false;
        }
        let allowed = credit::within(sum, self.credit);
        if taken.is_empty() {
            return (allowed || self.oversized) && cost.bytes <= self.first_max_bytes;
        }
        allowed && sum.bytes <= self.max_bytes
    }
}

/// What the owner of a link must do about a `Nack`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NackAction {
    /// Nothing: the refusal is stale, or the link resends after the next grant.
    Handled,
    /// Probe at an earlier block.
    OutOfSync,
    /// Check the local copy of the blocks, which the link resends.
    Suspect,
    /// Report that the logs differ. The link stops until an operator resumes it.
    Diverged,
    /// Close the connection.
    Fatal,
}

// The connection.
impl Link {
    /// A disconnected link that wants to dial at once.
    pub fn new(peer: NodeId) -> Link {
        Link {
            peer,
            ..Link::default()
        }
    }

    /// The receiver.
    pub fn peer(&self) -> NodeId {
        self.peer
    }

    /// The data connection.
    pub fn connection(&self) -> Option<ConnectionId> {
        self.connection
    }

    /// When to dial; none while connected or dialing.
    pub fn dial_at(&self) -> Option<Time> {
        (self.connection.is_none() && !self.dialing).then_some(self.retry_at)
    }

    /// Whether to dial now. If so, report the result with [`Link::up`] or [`Link::down`].
    pub fn dial(&mut self, now: Time) -> bool {
        let due = self.dial_at().is_some_and(|at| at <= now);
        self.dialing |= due;
        due
    }

    /// A data connection is open.
    pub fn up(&mut self, now: Time, connection: ConnectionId) {
        self.connection = Some(connection);
        self.connections += 1;
        self.dialing = false;
        self.flow = Flow::default();
        self.heard(now, connection);
    }

    /// The connection is gone or could not be opened. The next dial follows after a backoff.
    pub fn down(&mut self, now: Time, longest_backoff_us: u64, cause: Cause) {
        self.connection = None;
        self.dialing = false;
        self.retry_at = now.plus_us(self.backoff.failed(longest_backoff_us));
        self.down_cause = cause;
        self.flow = Flow::default();
    }

    /// Forgets the connection and all acks. The next dial needs no backoff.
    pub fn reset(&mut self) {
        self.connection = None;
        self.retry_at = Time(0);
        self.down_cause = Cause::Connecting;
        self.flow = Flow::default();
        self.matched = BlockNo(0);
    }

    /// A frame from the peer arrived, on the data connection or on another one.
    pub fn heard(&mut self, now: Time, connection: ConnectionId) {
        self.flow.heard_at = now;
        if self.connection == Some(connection) {
            self.flow.data_heard_at = now;
        }
    }

    /// The peer's core sent a pulse while the log rested.
    pub fn heard_pulse(&mut self, at: Time) {
        self.flow.heard_at = self.flow.heard_at.max(at);
        self.flow.data_heard_at = self.flow.data_heard_at.max(at);
    }

    /// A part of a frame arrived on the data connection. The awaited answer is in it or behind it.
    pub fn receiving(&mut self, now: Time) {
        (self.flow.heard_at, self.flow.data_heard_at) = (now, now);
        self.flow.waiting_since = self.flow.waiting_since.map(|_| now);
    }

    /// When the last frame arrived on any connection.
    pub fn heard_at(&self) -> Time {
        self.flow.heard_at
    }

    /// When the last frame arrived on the data connection.
    pub fn data_heard_at(&self) -> Time {
        self.flow.data_heard_at
    }

    /// Starts the timeout for a position, vote or fetch request. `None` cancels it.
    pub fn await_answer(&mut self, since: Option<Time>) {
        self.flow.waiting_since = since;
    }

    /// Whether only heartbeats can reveal a dead data connection, because no ack is due.
    pub fn needs_heartbeats(&self) -> bool {
        !self.has_in_flight() || self.is_paused_by_peer()
    }

    /// When the connection times out if the peer stays silent.
    pub fn timeout_at(&self, timeout_us: u64) -> Option<Time> {
        let flow = &self.flow;
        let mut since = flow.heard_at;
        if self.needs_heartbeats() {
            since = since.min(flow.data_heard_at);
        }
        // A receiver that asked for a pause may delay its acks, but must answer heartbeats.
        if let (Some(waiting), None) = (flow.waiting_since, flow.peer_pause) {
            since = since.min(waiting);
        }
        self.connection.map(|_| since.plus_us(timeout_us))
    }
}

// The flow of blocks.
impl Link {
    /// Starts to probe at `next`. The receiver is known to hold the blocks below `matched`.
    pub fn start(&mut self, next: BlockNo, matched: BlockNo) {
        (self.next, self.matched) = (next, matched);
        self.flow.mode = Mode::Probing;
        self.diverged_at = None;
    }

    /// How the link sends.
    pub fn mode(&self) -> Mode {
        self.flow.mode
    }

    /// First block not sent.
    pub fn next(&self) -> BlockNo {
        self.next
    }

    /// First block not acknowledged.
    pub fn matched(&self) -> BlockNo {
        self.matched
    }

    /// Whether a frame is unanswered.
    pub fn has_in_flight(&self) -> bool {
        !self.flow.in_flight.is_empty()
    }

    /// Whether the link streams and has nothing under way.
    pub fn is_drained(&self) -> bool {
        self.mode() == Mode::Streaming && !self.has_in_flight() && self.flow.loading.is_none()
    }

    /// Whether a frame may be sent, credit aside.
    ///
    /// A receiver that refused a run as busy sends a grant when it is ready. A restart would lose
    /// that grant, so the link also retries after `retry_us`.
    pub fn may_send(&self, now: Time, retry_us: u64) -> bool {
        let flow = &self.flow;
        let ready = match flow.mode {
            Mode::Idle => false,
            Mode::Probing => flow.in_flight.iter().all(|frame| frame.round != flow.round),
            Mode::Streaming => true,
        };
        let busy = flow
            .peer_busy
            .is_some_and(|(at, _)| now.since_us(at) < retry_us);
        let stalled = flow.loading.is_some() || flow.blocked || flow.damaged;
        ready && !busy && !stalled && self.pause_cause().is_none()
    }

    /// Whether the credit covers the next block. `weight` is the block's cost, if known.
    fn has_credit(&self, weight: Option<CreditLimits>) -> bool {
        match weight {
            Some(weight) => self.flow.credit.allows(weight, !self.has_in_flight()),
            None => self.flow.credit.room().bytes > 0 && !self.flow.blocked,
        }
    }

    /// Whether operators are told that the next block waits for credit.
    pub fn lacks_credit(&self, weight: Option<CreditLimits>) -> bool {
        !self.has_credit(weight) || weight.is_none() && self.flow.starved
    }

    /// Begins a run if credit and queue have room for the next block. End it with [`Link::sent`].
    pub fn begin_run(
        &mut self,
        head: Replicate,
        end: BlockNo,
        weight: Option<CreditLimits>,
        run_bytes: u64,
    ) -> Option<SendRun> {
        let connection = self.connection?;
        let room = LINK_QUEUE_BYTES.saturating_sub(self.flow.queued.bytes()) as u64;
        let is_empty = self.flow.queued.is_empty();
        let first_max_bytes = if is_empty { u64::MAX } else { room };
        if !self.has_credit(weight) || weight.map_or(1, |weight| weight.bytes) > first_max_bytes {
            return None;
        }
        self.flow.loading = Some((self.next, self.flow.round));
        Some(SendRun {
            connection,
            peer: self.peer,
            from: head.first,
            end,
            credit: self.flow.credit.room(),
            max_bytes: room.min(run_bytes),
            first_max_bytes,
            oversized: !self.has_in_flight() && self.flow.credit.allows_oversized(),
            head,
        })
    }

    /// The run was queued in a buffer of `buffer_bytes`. If `headers` is empty, nothing was sent.
    pub fn sent(&mut self, now: Time, headers: &[BlockHeader], buffer_bytes: usize) {
        let Some((first, round)) = self.flow.loading.take() else {
            return;
        };
        self.flow.starved = headers.is_empty() && round == self.flow.round;
        if headers.is_empty() {
            self.flow.blocked = self.flow.starved;
            return;
        }
        assert_eq!(headers[0].block, first, "a run begins at `next`");
        for header in headers {
            self.flow.credit.spend(credit::weight(header));
        }
        let used = headers.iter().map(|header| header.used_len as usize).sum();
        self.flow.queued.lend(used, buffer_bytes);
        self.sent_bytes += used as u64;
        let end = BlockNo(first.0 + headers.len() as u64);
        self.track(now, Frame { first, end, round });
    }

    /// A frame without blocks was sent, to ask whether the logs agree below `first`.
    pub fn sent_empty(&mut self, now: Time, first: BlockNo) {
        let (end, round) = (first, self.flow.round);
        self.track(now, Frame { first, end, round });
    }

    fn track(&mut self, now: Time, frame: Frame) {
        self.flow.in_flight.push_back(frame);
        self.flow.waiting_since.get_or_insert(now);
        if frame.round == self.flow.round {
            self.next = self.next.max(frame.end);
        }
    }

    /// Payload bytes left the queue for the socket.
    pub fn payload_left(&mut self, bytes: usize) {
        self.flow.queued.left(bytes);
    }

    /// The receiver acknowledged the blocks below `end`. It repeats its ack while a frame arrives
    /// slowly, which restarts the timeout.
    pub fn acked(&mut self, now: Time, end: BlockNo) {
        let flow = &mut self.flow;
        let answered = |frame: &Frame| frame.round == flow.round && frame.end <= end;
        if flow.in_flight.iter().any(answered) {
            self.backoff.succeeded();
            flow.crc_refusals = 0;
            flow.mode = Mode::Streaming;
        }
        flow.in_flight.retain(|frame| frame.end > end);
        if end > self.matched {
            self.matched = end;
            flow.peer_busy
                .take_if(|it| it.1 != Cause::PeerFull || end > flow.full_at);
        }
        self.next = self.next.max(self.matched);
        self.await_answer(self.has_in_flight().then_some(now));
    }

    /// The receiver refused a frame.
    pub fn refused(&mut self, now: Time, nack: &Nack, code: Code) -> NackAction {
        let frames = &mut self.flow.in_flight;
        let index = frames.iter().position(|frame| frame.first == nack.first);
        let frame = index.and_then(|index| frames.remove(index));
        let stale = frame.is_none_or(|frame| frame.round != self.flow.round);
        self.await_answer(self.has_in_flight().then_some(now));
        let refusal = match code {
            Code::OutOfSync | Code::BadCrc | Code::NoSpace | Code::Overloaded if stale => {
                return NackAction::Handled;
            }
            // Ignore a claim of divergence that refers to no frame in flight.
            Code::Diverged if frame.is_none() => return NackAction::Handled,
            Code::OutOfSync => return NackAction::OutOfSync,
            Code::BadCrc if self.flow.crc_refusals + 1 < CRC_REFUSALS => {
                self.flow.crc_refusals += 1;
                NackAction::Suspect
            }
            Code::NoSpace => {
                self.flow.peer_busy = Some((now, Cause::PeerFull));
                self.flow.full_at = nack.first;
                NackAction::Handled
            }
            Code::Overloaded => {
                self.flow.peer_busy = Some((now, Cause::PeerTruncates));
                NackAction::Handled
            }
            Code::Diverged => {
                self.diverge(nack.next);
                NackAction::Diverged
            }
            _ => return NackAction::Fatal,
        };
        self.probe(nack.first);
        refusal
    }

    /// Makes a started link probe at `next`. Frames in flight become stale.
    pub fn probe(&mut self, next: BlockNo) {
        if self.mode() != Mode::Idle {
            self.next = next;
            self.flow.round += 1;
            self.flow.mode = Mode::Probing;
        }
    }

    /// An answer of the receiver carried its credit limits.
    pub fn raise(&mut self, limits: CreditLimits) {
        self.flow.credit.raise(limits);
        self.retry_load();
    }

    /// The receiver sent a grant in a frame of its own, which means that it accepts blocks again.
    pub fn granted(&mut self, limits: CreditLimits) {
        self.raise(limits);
        self.flow.peer_busy = None;
    }

    /// Allows another load after one that produced nothing.
    pub fn retry_load(&mut self) {
        self.flow.blocked = false;
    }
}

// Pauses and status.
impl Link {
    /// Stops the link because its next block is damaged, or lets it try again.
    pub fn set_damaged(&mut self, damaged: bool) {
        self.flow.damaged = damaged;
        self.retry_load();
    }

    /// The receiver asked for a pause, or ended it.
    pub fn set_peer_pause(&mut self, reason: Option<PauseReason>) {
        self.flow.peer_pause = reason;
    }

    /// Whether the receiver asked for a pause.
    pub fn is_paused_by_peer(&self) -> bool {
        self.flow.peer_pause.is_some()
    }

    /// An operator pauses or resumes the link. Resuming also retries a diverged link.
    pub fn set_operator_pause(&mut self, pause: bool) {
        self.operator_pause = pause;
        if !pause {
            self.diverged_at = None;
        }
    }

    /// Whether an operator paused the link.
    pub fn is_paused_by_operator(&self) -> bool {
        self.operator_pause
    }

    /// Stops the link because the logs differ at this block.
    pub fn diverge(&mut self, at: BlockNo) {
        self.diverged_at = Some(at);
    }

    /// The block at which the logs were found to differ.
    pub fn diverged_at(&self) -> Option<BlockNo> {
        self.diverged_at
    }

    /// Whether the link is started, not paused, and the receiver accepts blocks.
    pub fn is_healthy(&self) -> bool {
        self.mode() != Mode::Idle && self.pause_cause().is_none() && self.flow.peer_busy.is_none()
    }

    /// Whether the receiver has refused a run because its disk is full.
    pub fn is_peer_full(&self) -> bool {
        matches!(self.flow.peer_busy, Some((_, Cause::PeerFull)))
    }

    fn pause_cause(&self) -> Option<Cause> {
        let diverged = self.diverged_at.map(Cause::Diverged);
        let operator = self.operator_pause.then_some(Cause::Operator);
        diverged
            .or(operator)
            .or(self.flow.peer_pause.map(Cause::Peer))
    }

    /// Sets the cause that operators see while the leader delays the start of the link.
    pub fn delay(&mut self, why: &'static str) {
        self.down_cause = Cause::Protocol(why);
    }

    /// Updates the public status. `remark` is the cause to show while the link replicates.
    pub fn update_status(&mut self, now: Time, lacks_credit: bool, remark: Cause) {
        if self.mode() == Mode::Idle {
            return self
                .report
                .set(now, LinkStatus::Disconnected, self.down_cause);
        }
        self.down_cause = Cause::Connecting;
        let (status, cause) = match (self.pause_cause(), self.flow.peer_busy) {
            (Some(cause), _) => (LinkStatus::Paused, cause),
            _ if self.flow.damaged => (LinkStatus::Paused, Cause::Damaged),
            (_, Some((_, cause))) => (LinkStatus::WaitingForCredit, cause),
            _ if lacks_credit => (LinkStatus::WaitingForCredit, Cause::Credit),
            _ => (LinkStatus::Replicating, remark),
        };
        self.report.set(now, status, cause);
    }

    /// A log line about the status, if one is due: see `Report::log_line`.
    pub fn log_line(&mut self, now: Time, quiet_us: u64) -> Option<(Message, String)> {
        let (message, text) = self.report.log_line(now, quiet_us)?;
        Some((message, format!("link to node {}: {text}", self.peer)))
    }

    /// Records the time from a block's last append to its ack.
    pub fn record_lag(&mut self, lag_us: u64) {
        self.lag.record(lag_us);
    }

    /// The link's status for operators. The caller knows the log, and fills in the receiver's lag.
    pub fn view(&self, now: Time) -> LinkView {
        let room = self.flow.credit.room();
        LinkView {
            peer: self.peer,
            diverged_at: self.diverged_at,
            credit_records: room.records,
            credit_bytes: room.bytes,
            account: self.flow.credit.account(),
            sent: self.next,
            matched: self.matched,
            lag_percentiles_us: [50, 95, 99].map(|percent| self.lag.percentile(percent)),
            lag_buckets: self.lag.buckets(),
            lag_blocks: self.lag.buckets().count(),
            connections: self.connections,
            sent_bytes: self.sent_bytes,
            queued_bytes: self.flow.queued.bytes(),
            ..self.report.view(now)
        }
    }
}
