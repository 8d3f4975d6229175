//! What a leader or candidate knows of another member: its position, vote and history.
//!
//! On every data connection the leader asks for the member's position (where its log ends), then
//! for its promise (vote). It then starts sending after the last block that both logs may share.
//! [`Member`] owns that handshake and the heartbeats. The flow of blocks belongs to its [`Link`].

use crate::faults::{Fault, active};
use crate::link::{Cause, Link, LinkView, Mode, Pulses};
use crate::replica::admit::{self, Hints};
use crate::replica::election::doubts::TailReport;
use crate::replica::held::Handed;
use crate::replica::{LogView, State, roster};
use millrace_wire::body::{
    Marked, Ping, Pong, Position, Reign, ReplicaHistory, Rest, Sealed, Stopped, Where,
};
use millrace_wire::checkpoint::LogStart;
use millrace_wire::code::Code;
use millrace_wire::message::Message;
use millrace_wire::types::{BlockNo, ConnectionId, Epoch, NodeId, Offset, Time};

/// `Stopped::why`: an operator paused the link at the leader.
pub const STOPPED_BY_OPERATOR: u8 = 1;
/// `Stopped::why`: the logs differ.
pub const STOPPED_DIVERGED: u8 = 2;
/// `Stopped::why`: the member runs from an old copy of its files.
pub const STOPPED_OUTDATED: u8 = 3;
/// How many heartbeats carry a `Stopped`: the last one before a link resumes, and those after it,
/// which announce the resume. The announcement repeats because a broken connection can lose it.
const STOPPED_REPEATS: u8 = 4;

/// Progress of the handshake.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Stage {
    #[default]
    Down,
    Connected,
    /// The position was requested.
    Asking,
    /// The position is known.
    Known,
    /// The promise was requested.
    Promising,
    Promised,
}

/// Another member of the set.
#[derive(Debug, Default)]
pub struct Member {
    link: Link,
    control: Option<ConnectionId>,
    stage: Stage,
    position: Option<Position>,
    /// The block and offset at which its log starts. Only the nodes of a star report the offset.
    log_start: Option<(BlockNo, Offset)>,
    /// What came with its position.
    tail: TailReport,
    /// What will belong to the next position.
    next_tail: TailReport,
    /// When the position became known.
    known_at: Time,
    /// The state of its history, as last reported.
    history: Option<ReplicaHistory>,
    /// The last epoch in which the member voted for this node.
    promised: Epoch,
    /// It acknowledged the committed blocks below this one, before its link was last reset.
    acked_before: BlockNo,
    /// The last epoch in which the member refused its vote.
    refused: Epoch,
    /// Send time of the last heartbeat whose answer confirmed this leader's epoch.
    confirmed_at: Time,
    /// When the member last acknowledged blocks, or sent a part of them.
    moved_at: Time,
    /// The last repeated ack, and its time. The member was receiving that block then.
    repeated: Option<(BlockNo, Time)>,
    stopped_repeats: u8,
    /// Pulses arrive on `control`.
    has_pulse: bool,
    /// The last one that counted. It renews the lease, but says nothing of the member's promise.
    pulsed_at: Time,
    pub held: Handed,
}

impl Member {
    pub fn new(peer: NodeId) -> Member {
        Member {
            link: Link::new(peer),
            ..Member::default()
        }
    }

    pub fn id(&self) -> NodeId {
        self.link.peer()
    }

    pub fn link(&self) -> &Link {
        &self.link
    }

    pub fn link_mut(&mut self) -> &mut Link {
        &mut self.link
    }

    pub fn stage(&self) -> Stage {
        self.stage
    }

    /// The last position reported on the current connection.
    pub fn position(&self) -> Option<&Position> {
        self.position.as_ref()
    }

    pub fn note_log_start(&mut self, block: BlockNo, offset: Offset) {
        self.log_start = Some((block, offset));
    }

    /// Where its log starts, if it holds no block: it has skipped a gap, and then lost its source.
    pub fn start_of_empty_log(&self) -> Option<LogStart> {
        let (at, (block, offset)) = self.position().zip(self.log_start)?;
        (at.log_start == block && at.next == block).then_some(LogStart {
            block,
            offset,
            prev_epoch: at.last_epoch,
            prev_crc: at.last_crc,
        })
    }

    /// What the member reported together with its position.
    pub fn tail(&self) -> TailReport {
        self.position().map(|_| self.tail).unwrap_or_default()
    }

    pub fn known_at(&self) -> Time {
        self.known_at
    }

    pub fn confirmed_at(&self) -> Time {
        if active(Fault::PulseConfirms) {
            return self.alive_at();
        }
        self.confirmed_at
    }

    /// The same, or the last pulse that counted.
    pub fn alive_at(&self) -> Time {
        self.confirmed_at.max(self.pulsed_at)
    }

    /// The start of the lease that this member grants. Blocks that move count like heartbeats,
    /// because heartbeats wait behind them on a slow line.
    pub fn lease_from(&self) -> Time {
        self.alive_at().max(self.moved_at)
    }

    /// A part of a frame arrived on the data connection.
    pub fn receiving(&mut self, now: Time) {
        self.link.receiving(now);
        self.moved_at = now;
    }

    /// The member acknowledged the blocks below `end`. Returns whether it has now reported more
    /// than once that it is receiving the same block.
    pub fn on_ack(&mut self, now: Time, end: BlockNo) -> bool {
        let (matched, before) = (self.link.matched(), self.repeated.take());
        self.link.acked(now, end);
        self.moved_at = now;
        if end <= matched && self.link.has_in_flight() {
            self.repeated = Some((matched, now));
        }
        self.repeated.is_some() && before.is_some_and(|(block, _)| block == matched)
    }

    /// Whether the member has acknowledged `block`, or is receiving it.
    pub fn is_getting(&self, block: BlockNo, state: &State) -> bool {
        let is_recent = |at| state.now().since_us(at) < state.config().rpc_timeout_us;
        let is_receiving = |(next, at)| next == block && is_recent(at);
        self.link.matched() > block || self.repeated.is_some_and(is_receiving)
    }

    pub fn is_whole(&self) -> bool {
        self.history == Some(ReplicaHistory::Whole)
    }

    /// Whether the member counts towards a majority in `epoch`.
    pub fn counts(&self, epoch: Epoch) -> bool {
        self.is_whole() && self.promised == epoch
    }

    pub fn has_refused(&self, epoch: Epoch) -> bool {
        self.refused == epoch
    }

    /// Whether this is the member's data or control connection.
    pub fn uses(&self, connection: ConnectionId) -> bool {
        [self.link.connection(), self.control].contains(&Some(connection))
    }

    /// The connection that carries heartbeats.
    pub fn heartbeat_connection(&self) -> Option<ConnectionId> {
        self.control.or(self.link.connection())
    }

    pub fn data_up(&mut self, connection: ConnectionId, state: &mut State) {
        self.end_handshake(Code::Replaced, state);
        self.link.up(state.now(), connection);
        (self.stage, self.next_tail) = (Stage::Connected, TailReport::default());
        let reign = state.star_terms().unwrap_or_default().reign;
        if reign.0 > 0 {
            state.send(connection, Reign { reign });
        }
    }

    pub fn control_up(&mut self, connection: ConnectionId, state: &mut State) {
        (self.control, self.has_pulse) = (Some(connection), false);
        self.link.heard(state.now(), connection);
        if self.link.is_paused_by_peer() {
            // The member may have restarted and forgotten its pause. Reconnect to find out.
            self.disconnect(Code::Replaced, Cause::Lost, state);
        }
    }

    pub fn connection_down(&mut self, connection: ConnectionId, state: &State) {
        self.control.take_if(|control| *control == connection);
        if self.link.connection() == Some(connection) {
            self.data_down(Cause::Lost, state);
        }
    }

    /// The data connection is gone or could not be opened.
    pub fn data_down(&mut self, cause: Cause, state: &State) {
        (self.stage, self.position) = (Stage::Down, None);
        self.link
            .down(state.now(), state.config().retry_backoff_us, cause);
    }

    /// Closes the data connection. The link dials again after its backoff.
    pub fn disconnect(&mut self, code: Code, cause: Cause, state: &mut State) {
        self.end_handshake(code, state);
        self.data_down(cause, state);
    }

    pub fn fail(&mut self, code: Code, state: &mut State) {
        self.disconnect(code, Cause::Refused((code, [0; 2])), state);
    }

    /// Resets the link: acks and credit belong to one connection and one epoch.
    pub fn reset(&mut self, state: &mut State) {
        self.end_handshake(Code::NotLeader, state);
        self.acked_before = self.acked(state);
        self.link.reset();
    }

    /// The end of the committed blocks that the member has acknowledged to this process.
    fn acked(&self, state: &State) -> BlockNo {
        self.acked_before
            .max(self.link.matched())
            .min(state.high_watermark())
    }

    /// Takes the vote from a member that has forgotten a vote or an ack and does not know it, as
    /// after a machine's snapshot. Call it after [`Member::on_position`].
    pub fn check_memory(&mut self, position: &Position, state: &mut State) {
        // An operator who accepts a loss leaves the member without a promise, or with a later one.
        let is_comparable = (Epoch(1)..=self.promised).contains(&position.promised);
        if !self.is_whole() || !is_comparable {
            self.acked_before = BlockNo(0);
            return;
        }
        let (epoch, block) = (self.promised, self.acked(state));
        let lacks_blocks = position.next < block && self.tail.doubt.is_none();
        let has_forgotten = position.promised < epoch || lacks_blocks;
        if self.stage != Stage::Known
            || !has_forgotten
            || state.config().mesh
            || active(Fault::TrustOldCopy)
        {
            return;
        }
        self.history = Some(ReplicaHistory::Lost);
        if let Some(connection) = self.link.connection() {
            let why = STOPPED_OUTDATED;
            state.send(connection, Stopped { epoch, why, block });
        }
    }

    fn end_handshake(&mut self, code: Code, state: &mut State) {
        (self.stage, self.position) = (Stage::Down, None);
        if let Some(connection) = self.link.connection() {
            state.close(connection, code);
        }
    }

    /// Asks for the position (epoch 0) or for a promise.
    pub fn ask(&mut self, request: Where, state: &mut State) {
        let is_free = matches!(self.stage, Stage::Connected | Stage::Known);
        assert!(is_free, "a member gets one request at a time");
        let connection = self.link.connection().expect("past `Stage::Down`");
        self.stage = match request.epoch {
            Epoch(0) => Stage::Asking,
            _ => Stage::Promising,
        };
        self.link.await_answer(Some(state.now()));
        roster::tell(connection, state);
        state.send(connection, request);
    }

    /// Takes the handshake back to `stage`, if it is past it.
    pub fn rewind(&mut self, stage: Stage) {
        if self.stage > stage {
            self.stage = stage;
            self.link.await_answer(None);
        }
    }

    pub fn on_tail(&mut self, tail: TailReport) {
        self.next_tail = tail;
    }

    pub fn on_position(&mut self, now: Time, position: &Position, epoch: Epoch) {
        self.link.raise(position.limits);
        self.link.await_answer(None);
        self.history = Some(position.history);
        self.position = Some(position.clone());
        self.tail = core::mem::take(&mut self.next_tail);
        match self.stage {
            Stage::Asking => (self.stage, self.known_at) = (Stage::Known, now),
            Stage::Promising if position.promised == epoch => {
                (self.stage, self.promised) = (Stage::Promised, epoch);
                self.held = Handed::default();
            }
            Stage::Promising => self.stage = Stage::Known,
            _ => {}
        }
    }

    pub fn on_vote_refused(&mut self, epoch: Epoch) {
        self.refused = epoch;
        self.rewind(Stage::Known);
    }

    /// An ack reported the state of the member's history.
    pub fn on_history(&mut self, history: ReplicaHistory, state: &mut State) {
        if self.history.replace(history) != Some(history) {
            let news = match history {
                ReplicaHistory::Whole => "has caught up and counts towards majorities again",
                _ if !state.config().is_voter(self.id()) => "is copying the log for a move",
                _ => "lost its history and must catch up before it counts towards majorities",
            };
            state.notice(Message::MemoryChanged, format!("node {} {news}", self.id()));
        }
    }

    /// Starts the link after the last block that both logs can share.
    pub fn start_link(&mut self, state: &mut State, log: &dyn LogView) {
        assert_eq!(
            self.stage,
            Stage::Promised,
            "blocks flow only after a promise"
        );
        let position = self.position().expect("a promise carries a position");
        let next = admit::step_back(log, Hints::of_position(position));
        let (peer, acked) = (self.id(), self.link.matched());
        let shared = shared_end(position, log);
        // A log that ends before this one's start shares no block with it, but has lost nothing.
        let end = if position.next < log.log_start() {
            Ok(position.durable_end)
        } else {
            shared
        };
        let epoch = state.marked();
        if epoch.0 > 0
            && let Some(connection) = self.link.connection()
        {
            state.send(connection, Marked { epoch });
        }
        self.link.start(next, shared.unwrap_or_default());
        match end {
            Err(at) => self.link.diverge(at),
            Ok(end) if end < acked => {
                let text = format!(
                    "node {peer} lost state: it acknowledged the blocks below {acked} but now \
                     holds only the blocks below {end}"
                );
                state.notice(Message::StateLost, text);
            }
            Ok(_) => {}
        }
    }

    /// Sends a heartbeat. In an open epoch, also reports the bytes sealed and any stop of the link.
    pub fn heartbeat(&mut self, ping: &Ping, bytes: u64, state: &mut State) {
        let (data, epoch) = (self.link.connection(), ping.epoch);
        let Some(connection) = self.heartbeat_connection() else {
            return;
        };
        state.send(connection, ping.clone());
        // The data connection gets a heartbeat to prove that it lives, or to stand in for a control
        // connection that has left one unanswered.
        let (now, config) = (state.now(), state.config());
        let is_due = now.since_us(self.link.data_heard_at()) >= config.data_quiet_us()
            || now.since_us(self.link.heard_at()) > config.heartbeat_us * 3 / 2;
        if let Some(data) = data.filter(|data| *data != connection)
            && self.link.needs_heartbeats()
            && is_due
        {
            state.send(data, ping.clone());
        }
        if epoch.0 == 0 {
            return;
        }
        state.send(connection, Sealed { epoch, bytes });
        let (why, block) = match self.link.diverged_at() {
            Some(at) => (STOPPED_DIVERGED, at),
            None if self.link.is_paused_by_operator() => (STOPPED_BY_OPERATOR, BlockNo(0)),
            None => (0, BlockNo(0)),
        };
        if why != 0 {
            self.stopped_repeats = STOPPED_REPEATS;
        }
        if self.stopped_repeats > 0 {
            self.stopped_repeats -= 1;
            state.send(connection, Stopped { epoch, why, block });
        }
    }

    /// Looks at the member's pulses. If they `count`, they renew the lease.
    pub fn note_pulses(&mut self, now: Time, pulses: &Pulses, count: bool) {
        let last = pulses.last(now, self.control);
        self.has_pulse = last.is_fresh;
        if count {
            self.pulsed_at = self.pulsed_at.max(last.at);
            self.link.heard_pulse(last.at);
        }
    }

    /// Whether no connection with the member is left, so that no heartbeat could reach it.
    pub fn is_away(&self) -> bool {
        self.heartbeat_connection().is_none()
    }

    pub fn has_pulse(&self) -> bool {
        self.has_pulse
    }

    /// Whether it would get this core's pulses, or cannot get heartbeats either.
    pub fn can_wait_for_heartbeat(&self) -> bool {
        self.control.is_some() || self.is_away()
    }

    /// Whether the member holds the blocks below `end`, needs no other news, and sends pulses.
    pub fn may_rest(&self, epoch: Epoch, end: BlockNo) -> bool {
        let link = &self.link;
        let has_all = link.matched() == end && link.mode() == Mode::Streaming && link.is_healthy();
        let pulses = self.has_pulse && self.control.is_some();
        pulses && has_all && self.counts(epoch) && self.stopped_repeats == 0
    }

    /// Tells the member that pulses replace the next heartbeats.
    pub fn rest(&self, epoch: Epoch, state: &mut State) {
        if let Some(control) = self.control {
            state.send(control, Rest { epoch });
        }
    }

    /// The member answered a heartbeat of the leader of `epoch`.
    pub fn on_pong(&mut self, pong: &Pong, epoch: Epoch, state: &mut State) {
        if pong.promised == epoch {
            // A send time in the future must not extend the lease.
            let sent_at = Time(pong.sent_at_us).min(state.now());
            self.confirmed_at = self.confirmed_at.max(sent_at);
        }
        // If the member restarted, its data connection may be dead, so probe it with an empty
        // frame. A paused link must not send that frame, so it reconnects instead.
        let restarted = pong.promised < epoch || pong.durable_end < self.link.matched();
        if restarted && self.link.mode() == Mode::Streaming {
            if self.link.is_paused_by_peer() {
                self.disconnect(Code::Replaced, Cause::Lost, state);
            } else if !self.link.has_in_flight() {
                self.link.probe(self.link.next());
            }
        }
    }

    /// Updates the public status of the link, and logs a change.
    pub fn update_status(&mut self, lacks_credit: bool, state: &mut State) {
        let (now, quiet_us) = (state.now(), state.config().retry_backoff_us);
        let remark = match self.history {
            Some(ReplicaHistory::Whole) => Cause::None,
            _ if !state.config().is_voter(self.id()) => Cause::Protocol("copying for a move"),
            _ => Cause::Protocol("the follower lost its history and is catching up"),
        };
        self.link.update_status(now, lacks_credit, remark);
        if let Some((message, text)) = self.link.log_line(now, quiet_us) {
            state.notice(message, text);
        }
    }
}

/// The status of a link for operators, including how far its receiver lags behind `log`.
pub fn link_view(link: &Link, now: Time, log: &dyn LogView) -> LinkView {
    let (start, end) = (log.log_start(), log.log_end());
    let from = link.matched().clamp(start, end);
    // If the offset of an old block is not in memory, the whole log counts as lag.
    let reached = log.end_offset_of(from).or_else(|| log.end_offset_of(start));
    let end_offset = log.end_offset_of(end).unwrap_or_default();
    let rest = log.rest_from(from);
    let oldest = rest.map(|(_, tick)| if from == end { now.0 } else { tick.0 });
    LinkView {
        lag_records: end_offset.0.saturating_sub(reached.unwrap_or_default().0),
        lag_bytes: rest.map(|(bytes, _)| bytes),
        lag_us: oldest.map(|oldest| now.0.saturating_sub(oldest)),
        ..link.view(now)
    }
}

/// The end of the member's durable blocks that provably match `log`. `Err` is a block that differs.
fn shared_end(position: &Position, log: &dyn LogView) -> Result<BlockNo, BlockNo> {
    // A leader holds every committed block, so a member that has committed more has diverged.
    if position.committed_end > log.log_end() {
        return Err(log.log_end());
    }
    let same_epoch =
        |last: &BlockNo| *last < log.log_end() && log.epoch_of(*last) == Some(position.last_epoch);
    let Some(last) = position.next.previous().filter(same_epoch) else {
        return Ok(BlockNo(0));
    };
    let comparable = position.last_crc != 0 && !active(Fault::CompareEpochsOnly);
    match log.held(last) {
        Some((_, crc)) if comparable && crc != position.last_crc => Err(last),
        _ => Ok(position.durable_end),
    }
}

/// Whether `node` is one of `members`.
pub fn has<'a>(mut members: impl Iterator<Item = &'a Member>, node: NodeId) -> bool {
    members.any(|member| member.id() == node)
}
