//! The follower's part of a replica: admits blocks, acknowledges them and grants credit.
//!
//! [`Follower::on_run`] checks each run (consecutive blocks) once, and [`Follower::durable`]
//! acknowledges it. The follower never writes: its owner carries out the [`Verdict`].
//!
//! `verified_end` is the end of the blocks that frames of the current epoch have proved equal to
//! the leader's. Neither acks nor the high watermark pass it, so a stale suffix is never
//! acknowledged or committed. `admit.rs` has the rules for runs, `promises.rs` those for votes.

mod pausing;

#[cfg(test)]
mod tests;

use super::admit::{self, Place, Run};
use super::election::promises::Request;
use super::leader::member::{STOPPED_BY_OPERATOR, STOPPED_DIVERGED};
use super::{Config, Following, LogView, State, Verdict, repair, roster};
use crate::faults::{Fault, active};
use crate::link::credit::{Account, NOTHING, Receiver};
use crate::link::{Cause, LinkStatus, Pace, Pulses, Refused};
use crate::replica::held;
use millrace_wire::block::BlockHeader;
use millrace_wire::body::{
    Body, CreditLimits, Fetch, Limits, Nack, Pause, PauseReason, Ping, Pong, ReplicaHistory,
    Replicate, ReplicateOk, Resume, Stopped,
};
use millrace_wire::code::Code;
use millrace_wire::held::HeldTable;
use millrace_wire::membership::roster::RosterStamp;
use millrace_wire::message::Message;
use millrace_wire::topology::Version;
use millrace_wire::types::{BlockNo, ConnectionId, Epoch, NodeId, Time};
use pausing::Pausing;
use std::collections::{BTreeMap, VecDeque};

#[derive(Debug, Default)]
pub struct Follower {
    /// The data connections that peers dialed, and the control connections.
    data: BTreeMap<NodeId, ConnectionId>,
    control: BTreeMap<NodeId, ConnectionId>,
    /// The reign (see `StarTerms`) that the peer announced on each data connection, if any.
    reigns: BTreeMap<ConnectionId, Version>,
    /// The stamp of the roster that the peer last sent on each data connection, if any.
    stamps: BTreeMap<ConnectionId, RosterStamp>,
    /// Requests that wait for recovery or for a save.
    requests: VecDeque<Request>,
    /// The connection on which `epoch` was promised. Only this connection has credit.
    following: Option<ConnectionId>,
    epoch: Epoch,
    leader: Reported,
    heard_at: Time,
    verified_end: BlockNo,
    /// The end last acknowledged on `following`.
    acked: BlockNo,
    /// The leader's log end when it asked for the promise. Once the log is durable and verified up
    /// to this block, a lost history counts as whole again, and a doubt ends.
    whole_at: Option<BlockNo>,
    /// Whether the leader's log had a block of `epoch` by then.
    had_opened: bool,
    writing: VecDeque<Writing>,
    credit: Receiver,
    pace: Pace,
    pausing: Pausing,
    /// A run was refused because of a truncation, and the leader waits for a grant.
    owes_grant: bool,
    /// A run was refused because the disk is full, and credit is held back.
    full: bool,
    /// Why a connection with a candidate was refused.
    refused: Option<Refused>,
    /// Where a run on `following` showed that the logs differ.
    diverged_at: Option<BlockNo>,
    /// The leader's last report of why it sends nothing.
    stopped: Option<Stopped>,
    rest: Option<Resting>,
    /// Pulses arrive from the node that this replica follows.
    has_pulse: bool,
    /// They have come on this connection, so one of the two cores is crowded.
    is_crowded: bool,
}

/// The leader has said that its pulses count as heartbeats (`link/pulses.rs`).
#[derive(Clone, Copy, Debug)]
struct Resting {
    leader: NodeId,
    epoch: Epoch,
    control: ConnectionId,
    /// The last sign of life that counted.
    heard_at: Time,
    /// The next heartbeat must come by then. A leader whose log has failed still has a pulse.
    until: Time,
}

/// What the leader has reported in the current epoch.
#[derive(Clone, Copy, Debug, Default)]
pub struct Reported {
    pub is_open: bool,
    pub committed_end: BlockNo,
    pub log_start: BlockNo,
}

/// A run that was admitted and is not durable yet.
#[derive(Clone, Copy, Debug)]
struct Writing {
    connection: ConnectionId,
    end: BlockNo,
    weight: CreditLimits,
    since: Time,
}

// Replication.
impl Follower {
    /// Judges a run. The verdict is final.
    pub fn on_run(
        &mut self,
        connection: ConnectionId,
        body: &Replicate,
        headers: Option<&[BlockHeader]>,
        state: &mut State,
        log: &dyn LogView,
    ) -> Verdict {
        let Some(peer) = self.heard_from(connection, state) else {
            return Verdict::Ignore;
        };
        let run = Run::replicated(body);
        let place = match self.receive(connection, peer, &run, state) {
            Ok(()) => admit::judge(&run, headers, body.log_start, state, log),
            Err(code) => Place::Refuse(code),
        };
        let (verdict, about) = match place {
            Place::Next if run.count > 0 => {
                assert_eq!(
                    run.first,
                    log.log_end(),
                    "an admitted run continues the log"
                );
                assert!(
                    self.follows(connection),
                    "only the leader's blocks are written"
                );
                self.pace.note_blocks(headers);
                self.writing.push_back(Writing {
                    connection,
                    end: run.end(),
                    weight: run.weight(),
                    since: state.now(),
                });
                self.verified_end = self.verified_end.max(run.end());
                self.on_report(body.committed_end, body.log_start, state, log);
                self.durable(state, log);
                return Verdict::Write;
            }
            Place::Next | Place::Held => {
                self.release(connection, run.weight());
                self.verified_end = self.verified_end.max(run.end());
                self.on_report(body.committed_end, body.log_start, state, log);
                self.regain_history(state, log);
                self.ack(state, log);
                return Verdict::AckAgain;
            }
            Place::Truncate(from) => {
                self.forget_from(from);
                (Verdict::Truncate { from }, run.first)
            }
            Place::Reset(start) => {
                self.forget_from(state.high_watermark());
                (Verdict::Reset { start }, run.first)
            }
            Place::Diverged(at) => (Verdict::Refuse(Code::Diverged), at),
            Place::OutOfSync(hints) => (Verdict::Refuse(Code::OutOfSync), hints.next),
            Place::Refuse(code) => (Verdict::Refuse(code), log.log_end()),
        };
        let code = match verdict {
            Verdict::Refuse(code) if code != Code::BlocksDamaged => code,
            // Runs are not queued during a truncation or repair. The leader resends after a grant.
            _ => Code::Overloaded,
        };
        match code {
            Code::Diverged => self.diverged_at = Some(about),
            Code::Overloaded => self.owes_grant = true,
            Code::NoSpace => self.set_full(true, state),
            _ => {}
        }
        if self.follows(connection) && !active(Fault::LeakCreditOnNack) {
            self.release(connection, run.weight());
        }
        self.refuse(connection, state.nack(code, run.first, about), state, log);
        if code == Code::OverCredit {
            self.close(connection, code, state);
        }
        verdict
    }

    /// Charges a run to the credit, and checks that its sender may send it.
    fn receive(
        &mut self,
        connection: ConnectionId,
        peer: NodeId,
        run: &Run,
        state: &mut State,
    ) -> Result<(), Code> {
        let allowed = self.check_sender(connection, peer, run.epoch, state);
        if !self.follows(connection) {
            return allowed;
        }
        if run.epoch == state.promise().epoch {
            self.hear_leader(peer, run.epoch, state);
        }
        let within_credit = self.credit.arrive(run.weight(), run.count);
        match allowed {
            Err(Code::LogFailed) => allowed,
            _ if !within_credit => Err(Code::OverCredit),
            Err(Code::StaleEpoch) if active(Fault::ForgetFence) => Ok(()),
            _ => allowed,
        }
    }

    /// The fence: only the leader that holds the current promise may send or fetch blocks.
    fn check_sender(
        &self,
        connection: ConnectionId,
        peer: NodeId,
        epoch: Epoch,
        state: &State,
    ) -> Result<(), Code> {
        if state.has_failed() {
            Err(Code::LogFailed)
        } else if !state.config().is_candidate(peer) {
            Err(Code::WrongNode)
        } else if epoch < state.promise().epoch {
            Err(Code::StaleEpoch)
        } else if epoch != self.epoch || !self.follows(connection) {
            Err(Code::NotReady)
        } else {
            Ok(())
        }
    }

    /// The durable end moved: frees credit, commits and acknowledges.
    pub fn durable(&mut self, state: &mut State, log: &dyn LogView) {
        let (limit, end) = (self.credit.limit(), log.durable_end());
        while let Some(run) = self.writing.pop_front_if(|run| run.end <= end) {
            self.release(run.connection, run.weight);
        }
        self.commit(state, log);
        self.regain_history(state, log);
        if self.ack_end(log) > self.acked || self.credit.limit() != limit {
            self.ack(state, log);
        }
    }

    fn ack_end(&self, log: &dyn LogView) -> BlockNo {
        if active(Fault::AckUnbounded) {
            return log.durable_end();
        }
        log.durable_end().min(self.verified_end)
    }

    /// A part of a frame arrived. The leader cannot see that, so the follower repeats its last ack.
    pub fn receiving(&mut self, connection: ConnectionId, state: &mut State, log: &dyn LogView) {
        if let Some(peer) = self.heard_from(connection, state)
            && self.follows(connection)
            && self.epoch == state.promise().epoch
        {
            self.hear_leader(peer, self.epoch, state);
            self.send_ack(self.acked.min(self.ack_end(log)), state, log);
        }
    }

    fn ack(&mut self, state: &mut State, log: &dyn LogView) {
        self.send_ack(self.ack_end(log), state, log);
    }

    fn send_ack(&mut self, durable_end: BlockNo, state: &mut State, log: &dyn LogView) {
        if let Some(connection) = self.following
            && !state.has_failed()
        {
            assert!(
                durable_end <= log.durable_end(),
                "an ack covers only durable blocks"
            );
            self.acked = self.acked.max(durable_end);
            let ack = ReplicateOk {
                epoch: self.epoch,
                durable_end,
                durable_offset: log.end_offset_of(durable_end).unwrap_or_default(),
                history: state.promise().history,
                limits: self.credit.limit(),
            };
            state.send(connection, ack);
        }
    }

    /// Sends a refusal with this log's hints and the connection's credit.
    fn refuse(
        &self,
        connection: ConnectionId,
        mut nack: Nack,
        state: &mut State,
        log: &dyn LogView,
    ) {
        let hints = admit::hints_at(log, nack.next);
        (nack.hint_epoch, nack.hint_first) = (hints.epoch, hints.first);
        nack.limits = self.limits_of(connection);
        state.send(connection, nack);
    }

    /// The leader of the open epoch reported its high watermark and log start.
    fn on_report(
        &mut self,
        committed_end: BlockNo,
        log_start: BlockNo,
        state: &mut State,
        log: &dyn LogView,
    ) {
        self.leader = Reported {
            is_open: true,
            committed_end: self.leader.committed_end.max(committed_end),
            log_start: self.leader.log_start.max(log_start),
        };
        let end = log.log_end().max(self.verified_end);
        let missing = self.leader.committed_end.0.saturating_sub(end.0);
        if self.following.is_some() && self.pace.update(state.now(), missing, &mut self.credit) {
            self.grant(state);
        }
        self.commit(state, log);
    }

    /// Adopts the leader's high watermark as far as this log is durable and verified.
    fn commit(&self, state: &mut State, log: &dyn LogView) {
        let mut end = self.leader.committed_end.min(log.durable_end());
        if !active(Fault::CommitUnbounded) {
            end = end.min(self.verified_end);
        }
        state.commit(end);
    }

    /// Once the replica has caught up, ends its doubt and saves that its history is whole.
    fn regain_history(&mut self, state: &mut State, log: &dyn LogView) {
        if state.is_whole() && !state.tail().is_unsure() {
            return;
        }
        let end = log.durable_end().min(self.verified_end);
        let caught_up = self.whole_at.is_some_and(|whole_at| end >= whole_at);
        if !caught_up || state.has_failed() {
            return;
        }
        // Committed blocks count as verified, but a forced promotion may have left them behind.
        if self.had_opened && log.epoch_before(end) != self.epoch && !active(Fault::WholeByLength) {
            return;
        }
        // A candidate's log proves nothing before its epoch is open: it may lose, or copy more.
        if state.tail().is_unsure() && log.epoch_before(end) == self.epoch {
            state.caught_up();
        }
        if !state.is_whole() && !state.is_saving() {
            assert!(self.epoch.0 > 0, "only a leader can restore a history");
            state.save_whole();
        }
    }

    /// The log is about to be truncated at `from`. Runs past it never become durable.
    pub fn forget_from(&mut self, from: BlockNo) {
        while let Some(run) = self.writing.pop_back_if(|run| run.end > from) {
            self.release(run.connection, run.weight);
        }
        self.verified_end = self.verified_end.min(from);
    }

    /// Lets the leader resend the run that was refused because of a truncation.
    pub fn truncated(&mut self, state: &mut State) {
        if core::mem::take(&mut self.owes_grant) {
            self.grant(state);
        }
    }
}

// Votes, heartbeats and fetches.
impl Follower {
    /// Handles a frame without payload. Returns false if it is not meant for a follower.
    pub fn on_body(
        &mut self,
        connection: ConnectionId,
        body: &Body,
        state: &mut State,
        log: &dyn LogView,
    ) -> bool {
        let Some(peer) = self.heard_from(connection, state) else {
            return false;
        };
        let may_lead = state.config().is_candidate(peer) && state.star_terms().is_some();
        match body {
            Body::Reign(body) => _ = self.reigns.insert(connection, body.reign),
            Body::Where(body) => {
                let request = Request {
                    connection,
                    peer,
                    body: body.clone(),
                    reign: self.reigns.get(&connection).copied().unwrap_or_default(),
                    stamp: self.stamps.get(&connection).copied().unwrap_or_default(),
                };
                if self.admit_request(&request, state, log) {
                    self.requests.retain(|older| older.connection != connection);
                    self.requests.push_back(request);
                    self.answer_requests(state, log);
                }
            }
            Body::Fetch(fetch) => {
                let allowed = self.check_sender(connection, peer, fetch.epoch, state);
                match allowed.and_then(|()| locate(fetch, log)) {
                    Ok(fetch) => repair::serve(
                        connection,
                        &fetch,
                        log.log_end(),
                        state.high_watermark(),
                        state,
                    ),
                    Err(code) => {
                        let nack = state.nack(code, fetch.first, fetch.first.min(log.log_end()));
                        self.refuse(connection, nack, state, log);
                    }
                }
            }
            Body::Ping(ping) if state.is_idle() => {
                let now = state.now();
                state.rosters_mut().watch(now, peer, ping);
            }
            Body::Ping(ping) if may_lead && state.is_started() => {
                self.rest.take_if(|rest| rest.control == connection);
                let pong = self.on_ping(peer, ping, state, log);
                state.send(connection, pong);
            }
            Body::Ping(ping) if state.witnessed_reign().is_some() => {
                self.witness(connection, peer, ping, state);
            }
            Body::Sealed(sealed) if may_lead && sealed.epoch == self.epoch => {
                self.pace.hear(state.now(), sealed);
            }
            Body::Marked(marked) if self.follows(connection) => {
                state.mark(marked.epoch.min(self.epoch))
            }
            Body::Held(body) => self.on_held(connection, peer, &body.table, state),
            Body::Stopped(stopped) if may_lead => self.stopped = Some(stopped.clone()),
            Body::Rest(rest) if may_lead && state.is_started() && !state.is_idle() => {
                self.on_rest(connection, peer, rest.epoch, state)
            }
            Body::Ping(_)
            | Body::Sealed(_)
            | Body::Stopped(_)
            | Body::Rest(_)
            | Body::Marked(_) => {}
            // A late answer from a former member.
            Body::Pong(_) => {}
            _ => return false,
        }
        true
    }

    fn on_held(
        &self,
        connection: ConnectionId,
        peer: NodeId,
        table: &HeldTable,
        state: &mut State,
    ) {
        if self
            .check_sender(connection, peer, table.stamp.epoch, state)
            .is_ok()
        {
            held::take_from_leader(connection, table, state);
        }
    }

    /// The peer sent its roster on this connection.
    pub fn on_stamp(&mut self, connection: ConnectionId, stamp: RosterStamp) {
        if self.data.values().any(|data| *data == connection) {
            self.stamps.insert(connection, stamp);
        }
    }

    /// Returns whether the request may be granted, and refuses it if not.
    fn admit_request(&self, request: &Request, state: &mut State, log: &dyn LogView) -> bool {
        let Err(code) = request.check(state, log) else {
            return true;
        };
        roster::tell(request.connection, state);
        let nack = state.nack(code, BlockNo(0), log.log_end());
        self.refuse(request.connection, nack, state, log);
        false
    }

    /// Answers requests in order, until one needs a save.
    pub fn answer_requests(&mut self, state: &mut State, log: &dyn LogView) {
        while let Some(request) = self.requests.pop_front_if(|it| !it.must_wait(state)) {
            // The promise or the log may have changed while the request waited.
            if !self.admit_request(&request, state, log) {
                continue;
            }
            if let Some(promise) = request.promise_to_save(state, log) {
                self.requests.push_front(request);
                return state.save(promise);
            }
            let is_witness = request.is_to_witness(state);
            if request.body.epoch.0 > 0 && !is_witness {
                self.follow(&request, state);
            }
            roster::tell(request.connection, state);
            if is_witness {
                state.send(request.connection, Request::empty_position(state, log));
                continue;
            }
            if request.body.epoch.0 > 0 && request.body.won == 0 {
                held::tell_candidate(request.connection, state);
            }
            if let Some(frame) = state.tail().frame() {
                state.send(request.connection, frame);
            }
            let position = request.answer(self.limits_of(request.connection), state, log);
            state.send(request.connection, position);
            if self.follows(request.connection) && self.pause().is_some() {
                self.announce_pause(state, log);
            }
        }
    }

    /// The promise is on disk: follows the node that requested it, and no other.
    fn follow(&mut self, request: &Request, state: &mut State) {
        let promise = state.promise();
        let is_saved = (promise.epoch, promise.leader) == (request.body.epoch, Some(request.peer));
        assert!(
            is_saved || active(Fault::ForgetFence),
            "a vote is on disk before it is sent"
        );
        self.hear_leader(request.peer, request.body.epoch, state);
        if !self.follows(request.connection) {
            self.unfollow(Code::NotLeader, state);
            self.following = Some(request.connection);
            self.credit.connect();
            self.pausing.restart(state);
        }
        self.rest.take_if(|it| it.epoch != request.body.epoch);
        if self.epoch != request.body.epoch {
            self.epoch = request.body.epoch;
            self.leader = Reported::default();
            self.leader.committed_end = state.high_watermark();
            self.verified_end = state.high_watermark();
        }
        self.acked = BlockNo(0);
        self.whole_at = Some(request.body.log_end);
        self.had_opened = request.body.last_epoch == self.epoch;
    }

    /// Closes the connection to the leader. Clears `whole_at`, which the next promise sets again.
    pub fn unfollow(&mut self, code: Code, state: &mut State) {
        self.whole_at = None;
        if let Some(connection) = self.following {
            self.close(connection, code, state);
        }
    }

    pub fn saved(&mut self, became_whole: bool, state: &mut State, log: &dyn LogView) {
        if state.promise().leader == Some(state.config().node) {
            self.unfollow(Code::NotLeader, state);
        }
        self.answer_requests(state, log);
        if state.promise().epoch > self.epoch {
            // The answer waits for a roster, but the promise already fences the former leader.
            self.unfollow(Code::NotLeader, state);
        }
        self.regain_history(state, log);
        if became_whole {
            self.ack(state, log);
        }
    }

    fn on_ping(&mut self, peer: NodeId, ping: &Ping, state: &mut State, log: &dyn LogView) -> Pong {
        let promise = state.promise();
        let is_current = match ping.epoch {
            // A leader's heartbeats carry epoch 0 until its epoch is open.
            Epoch(0) => promise.leader == Some(peer) && promise.epoch.0 > 0,
            epoch => epoch >= promise.epoch,
        };
        if is_current {
            self.hear_leader(peer, ping.epoch.max(promise.epoch), state);
        }
        let mut durable_end = self.ack_end(log);
        if state.has_failed() {
            // The log may have failed during a truncation: only committed blocks are certain.
            durable_end = state.high_watermark();
        } else if ping.epoch == self.epoch && self.epoch.0 > 0 {
            self.on_report(ping.committed_end, ping.log_start, state, log);
        }
        Pong {
            promised: promise.epoch,
            durable_end,
            sent_at_us: ping.sent_at_us,
        }
    }

    /// Confirms a leader, and ends the link on which that leader would wait for credit.
    fn witness(&mut self, connection: ConnectionId, peer: NodeId, ping: &Ping, state: &mut State) {
        let pong = Pong {
            promised: state.promise().epoch,
            durable_end: BlockNo(0),
            sent_at_us: ping.sent_at_us,
        };
        state.send(connection, pong);
        if let Some(data) = self.data.get(&peer).filter(|_| ping.epoch.0 > 0) {
            self.close(*data, Code::OtherReign, state);
        }
    }

    /// It counts even before the leader's data connection is up, which may wait for many others.
    fn on_rest(&mut self, control: ConnectionId, leader: NodeId, epoch: Epoch, state: &State) {
        if self.control.get(&leader) == Some(&control) && epoch >= state.promise().epoch {
            let (config, heard_at) = (state.config(), state.now());
            // The next heartbeat may wait behind the frames of thousands of logs.
            let until = heard_at.plus_us(config.rest_us() * 3 / 2);
            self.rest = Some(Resting {
                leader,
                epoch,
                control,
                heard_at,
                until,
            });
        }
    }

    fn control_of_leader(&self) -> Option<ConnectionId> {
        self.control.get(&self.followed()?.0).copied()
    }

    /// Counts the leader's last pulse as a heartbeat, if the log rests.
    pub fn note_pulses(&mut self, pulses: &Pulses, state: &mut State) {
        let (now, control) = (state.now(), self.rest.map(|it| it.control));
        let last = pulses.last(now, control.or_else(|| self.control_of_leader()));
        if !self.may_be_overloaded() {
            // The checks were suspended, so they are not late.
            self.pausing.restart(state);
        }
        (self.has_pulse, self.is_crowded) = (last.is_fresh, last.at > Time(0));
        self.rest.take_if(|it| it.epoch < state.promise().epoch);
        if let Some(rest) = &mut self.rest
            && last.at.min(rest.until) > rest.heard_at
        {
            rest.heard_at = last.at.min(rest.until);
            self.heard_at = self.heard_at.max(rest.heard_at);
            state.hear_at(rest.heard_at, rest.leader, rest.epoch);
        }
        self.rest.take_if(|rest| now >= rest.until);
    }

    /// The checks of thousands of idle logs would themselves overload a core.
    fn may_be_overloaded(&self) -> bool {
        !self.is_crowded || !self.writing.is_empty() || self.pause().is_some()
    }

    /// Whether the log rests and the leader's pulses arrive. It then needs no timer to miss them.
    pub fn rests(&self) -> bool {
        self.rest.is_some() && self.has_pulse && self.pause().is_none()
    }

    fn hear_leader(&mut self, peer: NodeId, epoch: Epoch, state: &mut State) {
        self.heard_at = state.now();
        state.hear(peer, epoch);
    }
}

// Credit and pauses.
impl Follower {
    fn limits_of(&self, connection: ConnectionId) -> CreditLimits {
        if self.follows(connection) {
            self.credit.limit()
        } else {
            NOTHING
        }
    }

    fn release(&mut self, connection: ConnectionId, weight: CreditLimits) {
        if self.follows(connection) {
            self.credit.dispose(weight);
        } else {
            self.credit.dispose_older(weight);
        }
    }

    fn grant(&self, state: &mut State) {
        if let Some(connection) = self.following {
            let limits = self.credit.limit();
            state.send(connection, Limits { limits });
        }
    }

    pub fn account(&self) -> Account {
        self.credit.account()
    }

    /// Holds credit back while the disk is full.
    pub fn set_full(&mut self, full: bool, state: &mut State) {
        self.credit.hold_back(full || self.pause().is_some());
        if core::mem::replace(&mut self.full, full) && !full {
            self.grant(state);
        }
    }

    pub fn pause(&self) -> Option<PauseReason> {
        self.pausing.reason()
    }

    pub fn set_pause(&mut self, reason: Option<PauseReason>, state: &mut State, log: &dyn LogView) {
        self.pausing.set(reason);
        self.announce_pause(state, log);
    }

    fn announce_pause(&mut self, state: &mut State, log: &dyn LogView) {
        self.credit.hold_back(self.full || self.pause().is_some());
        match (self.following, self.pause()) {
            (Some(connection), Some(reason)) => state.send(connection, Pause { reason }),
            (Some(connection), None) => {
                self.grant(state);
                let next = log.log_end();
                state.send(connection, Resume { next });
            }
            (None, _) => {}
        }
    }

    pub fn pace(&self) -> &Pace {
        &self.pace
    }

    pub fn set_pace(&mut self, bytes_per_s: u64, state: &mut State) {
        if self.pace.set(bytes_per_s, &mut self.credit) {
            self.grant(state);
        }
    }
}

// Connections, timers and status.
impl Follower {
    pub fn new(config: &Config) -> Follower {
        Follower {
            credit: Receiver::new(config.initial_credit),
            pace: Pace::new(config.catch_up_bytes_per_s),
            ..Follower::default()
        }
    }

    /// Recovery has ended.
    pub fn started(&mut self, state: &mut State, log: &dyn LogView) {
        self.heard_at = state.now();
        self.epoch = state.promise().epoch;
        self.verified_end = state.high_watermark();
        self.answer_requests(state, log);
    }

    /// The replica joined or left the star's primary set, or deletes its copy. Forgets what earlier
    /// leaders reported.
    pub fn forget_leaders(&mut self, state: &mut State) {
        self.unfollow(Code::NotLeader, state);
        assert!(
            self.following.is_none(),
            "no earlier leader keeps its credit"
        );
        self.forget_from(state.high_watermark());
        (self.leader, self.heard_at) = (Reported::default(), state.now());
    }

    /// Closes the connections on which this replica has reported its position. A sole candidate
    /// asks only once on each.
    pub fn make_candidates_ask_again(&mut self, state: &mut State) {
        for connection in Vec::from_iter(self.data.values().copied()) {
            self.close(connection, Code::NotLeader, state);
        }
    }

    pub fn follows(&self, connection: ConnectionId) -> bool {
        self.following == Some(connection)
    }

    /// The node that this replica follows, and its connection.
    pub fn followed(&self) -> Option<(NodeId, ConnectionId)> {
        self.peer_of(self.following?).zip(self.following)
    }

    /// The leader and its data connection, even before it has requested a promise.
    fn connected_leader(&self, state: &State) -> Option<(NodeId, ConnectionId)> {
        self.followed().or_else(|| {
            let leader = state.known_leader()?;
            Some((leader, *self.data.get(&leader)?))
        })
    }

    pub fn peer_of(&self, connection: ConnectionId) -> Option<NodeId> {
        let mut all = self.data.iter().chain(&self.control);
        all.find_map(|(peer, known)| (*known == connection).then_some(*peer))
    }

    pub fn is_connected_to(&self, peer: NodeId) -> bool {
        self.data.contains_key(&peer) || self.control.contains_key(&peer)
    }

    /// Notes a sign of life on a connection, and returns its peer.
    fn heard_from(&mut self, connection: ConnectionId, state: &State) -> Option<NodeId> {
        let peer = self.peer_of(connection)?;
        if state.known_leader() == Some(peer) {
            self.heard_at = state.now();
        }
        Some(peer)
    }

    pub fn data_up(&mut self, peer: NodeId, connection: ConnectionId, state: &mut State) {
        if let Some(older) = self.data.insert(peer, connection) {
            self.close(older, Code::Replaced, state);
        }
        self.heard_from(connection, state);
        if state.config().is_candidate(peer) {
            self.refused = None;
        }
    }

    pub fn control_up(&mut self, peer: NodeId, connection: ConnectionId) {
        if let Some(older) = self.control.insert(peer, connection) {
            self.rest.take_if(|rest| rest.control == older);
        }
    }

    pub fn peer_refused(&mut self, peer: NodeId, why: Refused, state: &State) {
        if state.config().is_candidate(peer) && self.connected_leader(state).is_none() {
            self.refused = Some(why);
        }
    }

    fn close(&mut self, connection: ConnectionId, code: Code, state: &mut State) {
        state.close(connection, code);
        self.connection_down(connection);
    }

    pub fn connection_down(&mut self, connection: ConnectionId) {
        self.data.retain(|_, known| *known != connection);
        self.reigns.remove(&connection);
        self.stamps.remove(&connection);
        self.control.retain(|_, known| *known != connection);
        self.requests.retain(|it| it.connection != connection);
        self.rest.take_if(|rest| rest.control == connection);
        if self.follows(connection) {
            (self.following, self.diverged_at, self.rest) = (None, None, None);
            self.credit.disconnect();
            self.pace.stop(&mut self.credit);
        }
    }

    /// Checks load and pace, and closes the connection of a silent leader.
    pub fn on_time(&mut self, state: &mut State, log: &dyn LogView) {
        let oldest = self.writing.front().map(|run| run.since);
        if self.following.is_some() && self.pausing.check(oldest, state) {
            self.announce_pause(state, log);
        }
        if self.pace.on_time(state.now(), &mut self.credit) {
            self.grant(state);
        }
        let silence_us = state.now().since_us(self.heard_at);
        if silence_us >= state.config().rpc_timeout_us
            && let Some((leader, connection)) = self.connected_leader(state)
        {
            let silence_ms = silence_us / 1000;
            let text =
                format!("no heartbeat from leader {leader} for {silence_ms} ms: disconnected");
            state.notice(Message::LeaderSilent, text);
            self.close(connection, Code::Timeout, state);
        }
    }

    pub fn due(&self, state: &State) -> Option<Time> {
        let rest_ends = self.rest.map(|rest| rest.until);
        if self.connected_leader(state).is_none() {
            return rest_ends;
        }
        let timeout = Some(self.heard_at.plus_us(state.config().rpc_timeout_us));
        let checks = self.following.is_some() && self.may_be_overloaded();
        let check = checks.then(|| self.pausing.due());
        Time::earliest(&[timeout, check, rest_ends, self.pace.due()])
    }

    pub fn verified_end(&self) -> BlockNo {
        self.verified_end
    }

    pub fn reported(&self) -> Reported {
        self.leader
    }

    /// The leader's epoch, if it is open and the leader was heard within `rpc_timeout`.
    pub fn epoch_known_open(&self, now: Time, state: &State) -> Option<Epoch> {
        let recent = self.silence_us(now) < state.config().rpc_timeout_us;
        (recent && self.leader.is_open).then_some(self.epoch)
    }

    /// The follower's side of the link, for operators.
    pub fn view(&self, now: Time, state: &State) -> Following {
        let pause = self.pause_cause();
        let status = match (self.following, &pause) {
            (None, _) => LinkStatus::Disconnected,
            (_, Some(_)) => LinkStatus::Paused,
            (_, None) => LinkStatus::Replicating,
        };
        let cause = match (self.connected_leader(state), self.refused) {
            // The role already says that the log is recovering or has failed.
            _ if !state.is_running() => Cause::None,
            (None, Some(why)) => Cause::Refused(why),
            (None, None) => Cause::Protocol("no connection from the leader"),
            (Some(_), _) => pause.unwrap_or_else(|| self.wait_cause(state)),
        };
        let silence_us = state.is_started().then(|| self.silence_us(now));
        Following {
            status,
            cause: cause.text(),
            cause_kind: cause.kind(),
            silence_us,
        }
    }

    /// A resting log has not seen the latest pulses, but would have been told of a silence.
    fn silence_us(&self, now: Time) -> u64 {
        if self.rests() {
            0
        } else {
            now.since_us(self.heard_at)
        }
    }

    fn pause_cause(&self) -> Option<Cause> {
        let stopped = self.stopped.as_ref().filter(|it| it.epoch == self.epoch);
        let cause = match (self.diverged_at, stopped.map(|it| (it.why, it.block))) {
            (Some(at), _) | (_, Some((STOPPED_DIVERGED, at))) => Cause::Diverged(at),
            (_, Some((STOPPED_BY_OPERATOR, _))) => Cause::OperatorAtLeader,
            _ => match self.pause()? {
                PauseReason::SlowDisk => Cause::Protocol("slow_disk"),
                PauseReason::HighLoad => Cause::Protocol("high_load"),
                PauseReason::Manual => Cause::Operator,
            },
        };
        Some(cause)
    }

    fn wait_cause(&self, state: &State) -> Cause {
        let is_learner = !state.config().is_voter(state.config().node);
        let text = match (self.following, state.promise().history, self.whole_at) {
            _ if is_learner && self.full => "its disk is full",
            _ if is_learner => "copying the log for a move",
            (None, ReplicaHistory::Lost, _) => "lost its history; waiting for the leader",
            (None, ReplicaHistory::Blank, _) => "holds nothing yet; waiting for the leader",
            (None, ReplicaHistory::Whole, _) => "waiting for the leader to open an epoch",
            (.., Some(end)) if !state.is_whole() => return Cause::CatchesUpTo(end),
            _ if self.full => "its disk is full",
            _ => return Cause::None,
        };
        Cause::Protocol(text)
    }
}

/// Checks that a leader's fetch fits this log, and fills in the epoch before its first block.
fn locate(fetch: &Fetch, log: &dyn LogView) -> Result<Fetch, Code> {
    let previous = fetch.first.previous();
    let epoch = previous.map_or(Some(Epoch(0)), |block| log.epoch_of(block));
    let in_range = (log.log_start()..=log.log_end()).contains(&fetch.first);
    // A leader whose log ends before this follower's starts cannot know `prev_epoch`, and sends 0.
    let from_start = fetch.first == log.log_start() && fetch.prev_epoch.0 == 0;
    if !in_range || epoch != Some(fetch.prev_epoch) && !from_start {
        return Err(Code::OutOfSync);
    }
    Ok(Fetch {
        prev_epoch: epoch.unwrap_or_default(),
        ..*fetch
    })
}
