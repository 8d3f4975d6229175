//! The leader's part of a replica: sends blocks, counts acks and commits.
//!
//! An append passes through [`Leader::sealed`], `send`, `on_ack` and [`Leader::commit`]. A block is
//! committed once it is durable on a majority that includes the leader. The leader only says which
//! blocks are due: it never loads a block or touches a socket.
//!
//! This file also decides when the node starts an election and when it steps down. It steps down at
//! once if any member has voted in a higher epoch. `opening.rs` has the election steps.

pub(super) mod confirming;
pub(super) mod handover;
pub(super) mod member;
pub(super) mod moves;
mod sealed;

#[cfg(test)]
mod commit_tests;

use super::admit::{self, Hints, Run};
use super::election::doubts::TailReport;
use super::election::opening::{Opening, Phase};
use super::election::turn;
use super::turns::Claim;
use super::{Config, LogView, Output, State, Verdict, held, repair};
use crate::faults::{Fault, active};
use crate::link::{Cause, Link, Mode, NackAction, Pulses};
use crate::trouble::EpochWait;
use confirming::{Confirmation, Confirming, Ticket};
use handover::{Handover, can_replace_leader};
use member::{Member, Stage, has};
use millrace_wire::block::BlockHeader;
use millrace_wire::body::{
    Body, Error, Nack, Ping, Position, ReplicaHistory, Replicate, ReplicateOk, Where,
};
use millrace_wire::code::Code;
use millrace_wire::limits::HEARTBEATS_TO_COMPARE;
use millrace_wire::membership::roster::Roster;
use millrace_wire::message::Message;
use millrace_wire::types::{BlockNo, ConnectionId, Epoch, NodeId, Time};
use moves::Moves;
use sealed::SealedBlocks;

/// The leader's part of a replica. It is idle while the node follows.
#[derive(Debug, Default)]
pub struct Leader {
    /// The other members; empty if this node is not a candidate.
    members: Vec<Member>,
    opening: Opening,
    handover: Handover,
    moves: Moves,
    confirming: Confirming,
    /// When the nodes that do not hold the log get their next heartbeat.
    tell_idle_at: Time,
    /// First block of the open epoch.
    epoch_block: BlockNo,
    recent: SealedBlocks,
    heartbeat_at: Time,
    heartbeats: u32,
    /// While the log rests (`link/pulses.rs`): the log start that the members were told.
    rest: Option<BlockNo>,
    /// Pulses count until the next heartbeat, as the members were told.
    counts_pulses: bool,
    /// `disk_hangs` and `stopping` each keep the node from starting an election.
    disk_hangs: bool,
    stopping: bool,
    /// The log's first election is due, but some node has not added the log yet.
    awaits_voters: bool,
}

// Replication.
impl Leader {
    pub fn sealed(&mut self, header: &BlockHeader, state: &mut State, log: &dyn LogView) {
        self.recent
            .push(header, state.now(), state.config().held_blocks);
        let epoch = self.epoch();
        if self.phase() == Phase::Appending && header.epoch == epoch {
            assert!(
                header.record_count == 0,
                "an epoch opens with a block without records"
            );
            self.epoch_block = header.block;
            self.opening.opened();
            (self.handover, self.moves) = (Handover::new(epoch), Moves::new(epoch));
            self.tell_idle_at = state.now();
            let text = format!("this node leads epoch {epoch}");
            state.notice(Message::EpochOpened, text);
        }
        self.commit(state, log);
    }

    /// Does everything that is due.
    pub fn advance(&mut self, state: &mut State, log: &dyn LogView) {
        if self.phase() == Phase::Idle {
            return;
        }
        if self.disk_hangs && self.is_replaceable(state, log) {
            return self.resign("this node's disk does not answer", state);
        }
        let had_won = self.opening.has_won();
        let has_committed = self.is_open() && !self.awaits_first_commit(state);
        self.opening.free_turn(has_committed, state.now());
        self.opening.advance(&mut self.members, state, log);
        for index in 0..self.members.len() {
            self.connect(index, state, log);
            self.send(index, state, log);
            let link = self.members[index].link();
            let has_more = link.next() < send_end(state, log);
            let lacks_credit = has_more && link.lacks_credit(self.recent.weight(link.next()));
            self.members[index].update_status(lacks_credit, state);
        }
        if self.is_open() && self.confirming.is_wanted() {
            // A heartbeat ends a member's rest.
            self.wake(state);
            let ping = self.ping(state, log);
            self.confirming.advance(ping, &self.members, state);
        }
        let is_over = |start| start != log.log_start() || !self.may_rest(state, log);
        if self.rest.is_some_and(is_over) {
            self.rest = None;
            self.heartbeat_at = self.book_heartbeat(self.heartbeat_at, state);
        }
        if state.now() >= self.heartbeat_at || self.opening.has_won() && !had_won {
            self.heartbeat(state, log);
        }
        if self.is_open() {
            self.handover.advance(&self.members, state, log);
            self.moves
                .advance(&self.members, &mut self.handover, state, log);
            self.tell_idle(state, log);
        }
    }

    /// Tells the nodes without a copy who leads, so that they can direct clients.
    fn tell_idle(&mut self, state: &mut State, log: &dyn LogView) {
        if state.now() < self.tell_idle_at {
            return;
        }
        self.tell_idle_at = state.config().end_of_rest(state.now());
        let controls = state.rosters().controls();
        let idle: Vec<_> = controls.filter(|it| self.member(it.0).is_none()).collect();
        for (_, connection) in idle {
            state.send(connection, self.ping(state, log));
        }
    }

    /// Takes the next step towards a started link: dial, handshake, start.
    fn connect(&mut self, index: usize, state: &mut State, log: &dyn LogView) {
        self.opening.ask(&mut self.members, index, state, log);
        let (is_open, epoch) = (self.is_open(), self.epoch());
        let member = &mut self.members[index];
        if member.link_mut().dial(state.now()) {
            state.push(Output::Dial { peer: member.id() });
        }
        if !is_open || member.stage() != Stage::Promised {
            return;
        }
        if let count @ 1.. = held::count(epoch, state)
            && let Some(connection) = member.link().connection()
            && !member.held.advance(count, connection, state)
        {
            return;
        }
        if member.link().mode() == Mode::Idle {
            member.start_link(state, log);
            self.commit(state, log);
        }
    }

    /// Requests the next run for one follower, if its link allows one.
    fn send(&mut self, index: usize, state: &mut State, log: &dyn LogView) {
        let link = self.members[index].link_mut();
        if !link.may_send(state.now(), state.config().rpc_timeout_us) {
            return;
        }
        let connection = link.connection().expect("a started link is connected");
        if link.next() < log.log_start() {
            // The blocks that the follower lacks are trimmed. A run at the log start makes it reset
            // its log, so a reset needs no frame of its own.
            link.probe(log.log_start());
        }
        let (from, end) = (link.next(), send_end(state, log));
        assert!(self.is_open(), "blocks are sent only in an open epoch");
        let (epoch, weight) = (self.epoch(), self.recent.weight(from));
        let link = self.members[index].link_mut();
        if from < end {
            let head = empty_run(epoch, from, state.high_watermark(), log);
            if let Some(run) = link.begin_run(head, end, weight, state.config().run_bytes) {
                state.push(Output::SendRun(run));
            }
        } else if link.mode() == Mode::Probing {
            let head = empty_run(epoch, from, state.high_watermark(), log);
            link.sent_empty(state.now(), from);
            state.send(connection, head);
        }
    }

    /// Handles a frame without payload. Returns false if it is not meant for a leader.
    pub fn on_body(
        &mut self,
        connection: ConnectionId,
        body: &Body,
        state: &mut State,
        log: &dyn LogView,
    ) -> bool {
        let Some(index) = self.members.iter().position(|m| m.uses(connection)) else {
            return false;
        };
        let (epoch, member) = (self.epoch(), &mut self.members[index]);
        member.link_mut().heard(state.now(), connection);
        match body {
            Body::ReplicateOk(ack) => self.on_ack(index, ack, state, log),
            Body::Nack(nack) => self.on_nack(index, nack, state, log),
            Body::Limits(grant) => member.link_mut().granted(grant.limits),
            Body::Pause(pause) => member.link_mut().set_peer_pause(Some(pause.reason)),
            Body::Resume(resume) => on_resume(member.link_mut(), resume.next, state, log),
            Body::Doubt(frame) => member.on_tail(TailReport::of_frame(frame)),
            Body::Held(body) if self.opening.phase() == Phase::Voting => {
                held::take_from_voter(&body.table, state)
            }
            Body::Held(_) => {}
            Body::HeldOk(answer) => member.held.on_answer(answer, epoch),
            Body::Position(at) if !is_plausible(at) => member.fail(Code::BadFrame, state),
            Body::Position(position) => {
                member.on_position(state.now(), position, epoch);
                member.check_memory(position, state);
                self.on_promised(position.promised, state);
            }
            Body::Pong(pong) => {
                if pong.promised == epoch {
                    self.confirming.on_pong(member.id(), pong, state);
                }
                if self.opening.has_won() && pong.promised <= epoch {
                    member.on_pong(pong, epoch, state);
                }
                self.on_promised(pong.promised, state);
            }
            Body::Fetch(fetch) => {
                if let Some(data) = member.link().connection() {
                    repair::serve_repair(
                        data,
                        fetch,
                        log.log_end(),
                        state.high_watermark(),
                        state,
                        log,
                    );
                }
            }
            _ => return false,
        }
        true
    }

    fn on_ack(&mut self, index: usize, ack: &ReplicateOk, state: &mut State, log: &dyn LogView) {
        let (epoch, member) = (self.epoch(), &mut self.members[index]);
        let link = member.link_mut();
        link.raise(ack.limits);
        if ack.epoch > epoch {
            return self.on_promised(ack.epoch, state);
        }
        if ack.epoch < epoch || link.mode() == Mode::Idle || link.diverged_at().is_some() {
            return;
        }
        let (peer, acked, end) = (link.peer(), ack.durable_end, log.log_end());
        if acked > end {
            let text = format!("node {peer} acks block {acked} of a log that ends at {end}");
            state.notice(Message::AckPastEnd, text);
            return member.fail(Code::BadFrame, state);
        }
        for tick in self.recent.ticks(link.matched(), acked) {
            link.record_lag(state.now().0.saturating_sub(tick.0));
        }
        assert!(
            member.stage() == Stage::Promised,
            "acks count only after a promise"
        );
        let is_slow = member.on_ack(state.now(), acked);
        member.on_history(ack.history, state);
        self.commit(state, log);
        if is_slow && self.members[index].link().matched() == state.high_watermark() {
            self.report_slow_commit(state);
        }
    }

    /// Says so if the next block to commit is on its way to enough members.
    fn report_slow_commit(&self, state: &mut State) {
        let voters = self.members.iter().filter(|m| m.counts(self.epoch()));
        let getting = voters.filter(|m| m.is_getting(state.high_watermark(), state));
        let config = state.config();
        if config.has_majority(|node| node == config.node || has(getting.clone(), node)) {
            state.push(Output::CommitNears);
        }
    }

    /// A part of a frame arrived on a member's data connection.
    pub fn receiving(&mut self, connection: ConnectionId, state: &State) {
        let mut members = self.members.iter_mut();
        if let Some(member) = members.find(|m| m.link().connection() == Some(connection)) {
            member.receiving(state.now());
        }
    }

    /// Raises the high watermark to what is durable here and on a majority.
    pub fn commit(&self, state: &mut State, log: &dyn LogView) {
        if !self.is_open() {
            return;
        }
        let own = log.durable_end();
        if own > self.epoch_block {
            state.note_led(self.epoch());
            state.caught_up();
        }
        let voters = self.members.iter().filter(|m| m.counts(self.epoch()));
        let ends = voters.map(|member| match member.stage() {
            Stage::Down if active(Fault::StaleMajority) => (member.id(), own),
            _ => (member.id(), member.link().matched()),
        });
        let end = state.config().reached_by_majority(own, ends);
        assert!(end <= own, "a committed block is durable on the leader");
        // Blocks of earlier epochs commit only with a block of this epoch (Raft, section 5.4.2).
        if end > self.epoch_block {
            let limit = state.star_terms().and_then(|it| it.commit_limit);
            state.commit(limit.map_or(end, |limit| limit.min(end)));
        }
    }

    fn on_nack(&mut self, index: usize, nack: &Nack, state: &mut State, log: &dyn LogView) {
        self.members[index].link_mut().raise(nack.limits);
        let code = Code::from_number(nack.code).unwrap_or(Code::Unsupported);
        self.on_promised(nack.promised, state);
        if matches!(code, Code::StaleEpoch | Code::LogBehind) {
            return self.on_vote_refused(index, code, nack.promised, state);
        }
        let member = &mut self.members[index];
        if code == Code::StaleRoster {
            return member.fail(code, state);
        }
        if member.stage() == Stage::Down
            || self.opening.on_nack(member, nack, state, log)
            || code == Code::NoSpace && self.handover.declined(member.id(), state)
        {
            return;
        }
        let link = member.link_mut();
        match link.refused(state.now(), nack, code) {
            NackAction::Handled => {}
            NackAction::OutOfSync => link.probe(admit::step_back(log, Hints::of_nack(nack))),
            NackAction::Suspect => state.push(Output::Suspect { block: nack.first }),
            // The link stays paused: only an operator can choose which committed records to drop.
            NackAction::Diverged => {
                let (peer, at) = (link.peer(), nack.next);
                let text = format!(
                    "node {peer} holds other committed blocks at block {at}; nothing is deleted"
                );
                state.notice(Message::LogsDiverged, text);
            }
            NackAction::Fatal => member.fail(code, state),
        }
    }

    /// Judges the run of a `FetchOk`.
    pub fn on_run(
        &mut self,
        connection: ConnectionId,
        run: &Run,
        headers: Option<&[BlockHeader]>,
        state: &mut State,
        log: &dyn LogView,
    ) -> Verdict {
        let mut members = self.members.iter_mut();
        match members.find(|member| member.link().connection() == Some(connection)) {
            Some(member) => self.opening.on_run(member, run, headers, state, log),
            None => Verdict::Ignore,
        }
    }

    fn ping(&self, state: &State, log: &dyn LogView) -> Ping {
        Ping {
            epoch: if self.is_open() {
                self.epoch()
            } else {
                Epoch(0)
            },
            committed_end: state.high_watermark(),
            log_start: log.log_start(),
            log_end: log.log_end(),
            sent_at_us: state.now().0,
        }
    }

    fn heartbeat(&mut self, state: &mut State, log: &dyn LogView) {
        let has_rested = self.rest.is_some();
        self.rest = self.may_rest(state, log).then(|| log.log_start());
        let latest = state.config().end_of_rest(state.now());
        self.heartbeat_at = match self.rest {
            Some(_) => latest,
            None => self.book_heartbeat(latest, state),
        };
        let is_late = self.heartbeat_at.since_us(state.now()) > state.config().heartbeat_us;
        // On a crowded core, even a heartbeat that is sent in time may wait behind thousands.
        let is_crowded = self.can_pulse() && self.members.iter().any(Member::has_pulse);
        self.counts_pulses = self.rest.is_some()
            || (is_late || is_crowded) && !active(Fault::LateHeartbeatUncovered);
        // Heartbeats suppress elections, so a candidate that may still lose sends none.
        if !self.leads(state) {
            return;
        }
        let epoch = self.epoch();
        state.hear(state.config().node, epoch);
        let ping = self.ping(state, log);
        for member in &mut self.members {
            member.heartbeat(&ping, self.recent.bytes(), state);
            if self.counts_pulses {
                member.rest(epoch, state);
            }
        }
        self.heartbeats = self.heartbeats.wrapping_add(1);
        // Without this, an idle follower whose log differs would show only at the next append.
        if has_rested || self.heartbeats.is_multiple_of(HEARTBEATS_TO_COMPARE) {
            self.compare(state.high_watermark(), state, log);
        }
    }

    pub fn ticket(&mut self, state: &State) -> Ticket {
        assert!(self.is_open(), "only a leader asks to be confirmed");
        self.confirming.ticket(self.epoch(), state)
    }

    pub fn confirmation(&self, ticket: Ticket, state: &State) -> Confirmation {
        if !self.is_open() {
            return Confirmation::Deposed;
        }
        self.confirming
            .answer(ticket, self.epoch(), &self.members, state)
    }

    /// Whether it prepares to lead, to hand over, to resign or to move the log.
    pub fn has_plans(&self) -> bool {
        match self.phase() {
            Phase::Idle => false,
            Phase::Open => !self.moves.is_done() || !self.handover.is_calm() || self.disk_hangs,
            _ => true,
        }
    }

    /// Whether pulses can replace the heartbeats, because those would carry no news.
    fn may_rest(&self, state: &State, log: &dyn LogView) -> bool {
        let (epoch, end, config) = (self.epoch(), log.log_end(), state.config());
        let there = self.members.iter().filter(|it| !it.is_away());
        // A quiet log can wait for its preferred leader while it rests.
        let only_waits = self.moves.is_done()
            && self.handover.successor().is_none()
            && !self.disk_hangs
            && !log.is_awaited(state.now())
            && !active(Fault::GuestNeverRests);
        self.is_open()
            && (!self.has_plans() || only_waits)
            && state.high_watermark() == end
            && there.clone().all(|it| it.may_rest(epoch, end))
            && there.clone().next().is_some()
            && config.has_majority(|it| it == config.node || has(there.clone(), it))
    }

    /// Stops counting pulses. The next heartbeat tells the members, and waits for no turn.
    fn wake(&mut self, state: &State) {
        self.rest = None;
        if core::mem::take(&mut self.counts_pulses) {
            let soon = state.now().next_period(state.config().heartbeat_us);
            self.heartbeat_at = self.heartbeat_at.min(soon);
        }
    }

    fn can_pulse(&self) -> bool {
        self.is_open() && self.members.iter().all(Member::can_wait_for_heartbeat)
    }

    /// The time of the next heartbeat. It waits for a turn only if pulses can stand in for it.
    fn book_heartbeat(&self, latest: Time, state: &State) -> Time {
        let config = state.config();
        let soon = state.now().next_period(config.heartbeat_us);
        if !self.can_pulse() {
            return soon.min(latest);
        }
        (config.turns).book_heartbeat(soon, latest, config.heartbeat_us)
    }

    pub fn note_pulses(&mut self, pulses: &Pulses, state: &mut State) {
        for member in &mut self.members {
            member.note_pulses(state.now(), pulses, self.counts_pulses);
        }
        if self.counts_pulses {
            state.hear(state.config().node, self.epoch());
        }
    }

    /// Asks idle followers whether their block before `end` equals this leader's. Busy links need
    /// no such request, because every run is checked against the block before it.
    pub fn compare(&mut self, end: BlockNo, state: &mut State, log: &dyn LogView) {
        let (now, epoch) = (state.now(), self.epoch());
        let longest_us = state.config().data_quiet_us() + 2 * state.config().heartbeat_us;
        for link in self.links_mut() {
            // A new frame would postpone the timeout of a connection that is already silent.
            let alive = now.since_us(link.data_heard_at()) <= longest_us;
            let idle = link.is_drained() && link.diverged_at().is_none() && link.matched() >= end;
            if alive
                && idle
                && let Some(connection) = link.connection()
            {
                let head = empty_run(epoch, end, state.high_watermark(), log);
                link.sent_empty(now, end);
                state.send(connection, head);
            }
        }
    }
}

// Members, connections and timers.
impl Leader {
    pub fn new(config: &Config) -> Leader {
        let mut leader = Leader::default();
        if config.is_candidate(config.node) {
            let peers = config.voters.iter().filter(|peer| **peer != config.node);
            leader.members = peers.copied().map(Member::new).collect();
        }
        leader
    }

    /// Acts on a new roster. Unless it is this leader's own, the leadership or candidacy ends.
    pub fn follow_roster(&mut self, state: &mut State, log: &dyn LogView) {
        let (config, roster) = (state.config(), state.rosters().current());
        let may_lead = config.is_candidate(config.node);
        let mut peers = roster.map(Roster::holders).unwrap_or_default();
        peers.retain(|peer| {
            let gets_blocks = roster.is_some_and(|it| it.replicates_to(*peer));
            gets_blocks && *peer != config.node && may_lead
        });
        for mut gone in self.members.extract_if(.., |it| !peers.contains(&it.id())) {
            gone.reset(state);
        }
        peers.retain(|peer| self.member(*peer).is_none());
        for peer in peers {
            let mut member = Member::new(peer);
            if let Some(control) = state.rosters().control_of(peer) {
                member.control_up(control, state);
            }
            self.members.push(member);
        }
        self.members.sort_by_key(Member::id);
        // After a majority has lost its votes, a roster of this epoch may be another leader's.
        if self.is_open() && may_lead && state.rosters().stamp().epoch == self.epoch() {
            self.moves.adopted(state, log);
            (self.heartbeat_at, self.tell_idle_at) = (state.now(), state.now());
            self.commit(state, log);
        } else if self.phase() == Phase::Idle {
            self.await_turn(state);
        } else {
            self.reopen("the log has a newer roster", state);
        }
    }

    pub fn moves(&self) -> &Moves {
        &self.moves
    }

    pub fn moves_mut(&mut self) -> &mut Moves {
        &mut self.moves
    }

    pub fn members(&self) -> &[Member] {
        &self.members
    }

    pub fn member(&self, peer: NodeId) -> Option<&Member> {
        self.members.iter().find(|member| member.id() == peer)
    }

    pub fn member_mut(&mut self, peer: NodeId) -> Option<&mut Member> {
        self.members.iter_mut().find(|member| member.id() == peer)
    }

    pub fn links_mut(&mut self) -> impl Iterator<Item = &mut Link> {
        self.members.iter_mut().map(Member::link_mut)
    }

    pub fn link_on(&mut self, connection: ConnectionId) -> Option<&mut Link> {
        self.links_mut()
            .find(|link| link.connection() == Some(connection))
    }

    pub fn data_up(&mut self, peer: NodeId, connection: ConnectionId, state: &mut State) {
        let is_idle = self.phase() == Phase::Idle;
        let Some(member) = self.member_mut(peer) else {
            return state.close(connection, Code::NotLeader);
        };
        member.data_up(connection, state);
        if is_idle {
            // This node stepped down while it was dialing, or only checked that its leader lives.
            member.reset(state);
        }
    }

    /// The last connection with `peer` has ended. If `peer` leads, dials it to see if it is gone.
    pub fn check_leader(&mut self, peer: NodeId, state: &mut State) {
        let is_leader = state.heard_leader().is_some_and(|heard| heard.node == peer);
        if is_leader
            && self.election_at(state).is_some()
            && let Some(member) = self.member_mut(peer)
        {
            state.election_mut().suspect(peer);
            member.reset(state);
            if member.link_mut().dial(state.now()) {
                state.push(Output::Dial { peer });
            }
        }
    }

    pub fn control_up(&mut self, peer: NodeId, connection: ConnectionId, state: &mut State) {
        self.tell_idle_at = state.now();
        if core::mem::take(&mut self.awaits_voters) && state.promise().epoch == Epoch(0) {
            state.start_timer();
        }
        if let Some(member) = self.member_mut(peer) {
            member.control_up(connection, state);
            // The peer should learn of this leader at once.
            self.heartbeat_at = state.now();
        }
    }

    pub fn connection_down(&mut self, connection: ConnectionId, state: &State) {
        for member in &mut self.members {
            member.connection_down(connection, state);
        }
    }

    /// Starts an election if one is due, and closes silent connections.
    pub fn on_time(&mut self, state: &mut State, log: &dyn LogView) {
        let (now, timeout_us) = (state.now(), state.config().rpc_timeout_us);
        if self.election_at(state).is_some_and(|at| at <= now) {
            self.on_election_timeout(state, log);
        }
        for member in &mut self.members {
            let link = member.link_mut();
            link.retry_load();
            if link.timeout_at(timeout_us).is_some_and(|at| at <= now) {
                member.disconnect(Code::Timeout, Cause::Timeout, state);
            }
        }
    }

    /// When something is due without any input. During a rest, neither election nor lease needs a
    /// timer: the shell reports the end of the pulses.
    pub fn due(&self, follower_rests: bool, state: &State) -> Option<Time> {
        if self.phase() == Phase::Idle {
            return if follower_rests {
                None
            } else {
                self.election_at(state)
            };
        }
        let timeout_us = state.config().rpc_timeout_us;
        let expires_at = if self.rest.is_some() || self.is_leased_past(self.heartbeat_at, state) {
            None
        } else {
            self.expires_at(state)
        };
        let links = self.members.iter().map(Member::link);
        let of_links = links.filter_map(|link| link.timeout_at(timeout_us).or(link.dial_at()));
        Time::earliest(&[
            of_links.min(),
            self.opening.due(state),
            expires_at,
            self.handover.due(),
            Some(self.heartbeat_at),
        ])
    }
}

// Gaining and losing the leadership.
impl Leader {
    pub fn phase(&self) -> Phase {
        self.opening.phase()
    }

    pub fn is_open(&self) -> bool {
        self.phase() == Phase::Open
    }

    /// Whether the epoch is open, but its first block is not committed yet.
    pub fn awaits_first_commit(&self, state: &State) -> bool {
        self.is_open() && state.high_watermark() <= self.epoch_block
    }

    /// Whether a former holder may rely on this log. Unless a majority has caught up and is still
    /// connected, this copy may be the only one, and may have damage that nobody has found.
    pub fn may_vouch(&self, state: &State) -> bool {
        let is_there = |it: &&Member| it.counts(self.epoch()) && it.stage() == Stage::Promised;
        let (config, there) = (state.config(), self.members.iter().filter(is_there));
        let has_majority = config.has_majority(|it| it == config.node || has(there.clone(), it));
        self.is_open()
            && (!self.awaits_first_commit(state) || active(Fault::VouchBeforeCommit))
            && (has_majority || active(Fault::VouchAlone) || active(Fault::VouchBeforeCommit))
    }

    /// The epoch that is open or being opened.
    pub fn epoch(&self) -> Epoch {
        self.opening.epoch()
    }

    pub fn waits_for(&self) -> Option<&EpochWait> {
        self.opening.waits_for()
    }

    /// Whether this node is the leader, even if its epoch is not open yet.
    pub fn leads(&self, state: &State) -> bool {
        self.opening.has_won() || state.is_known_leader()
    }

    /// Runs after recovery and each step-down. A sole candidate stays leader and opens its next
    /// epoch at once. Any other node clears operator pauses and waits for its election timer.
    pub fn await_turn(&mut self, state: &mut State) {
        if self.leads(state) && state.is_running() {
            return self.start_election(false, state);
        }
        for link in self.links_mut() {
            link.set_operator_pause(false);
        }
    }

    fn election_at(&self, state: &State) -> Option<Time> {
        let is_candidate = state.config().is_candidate(state.config().node);
        let waits = is_candidate && state.is_running() && self.phase() == Phase::Idle;
        (waits && state.star_terms().is_some()).then(|| state.election().due())
    }

    fn on_election_timeout(&mut self, state: &mut State, log: &dyn LogView) {
        let (now, timeout_ms) = (state.now(), state.config().election_timeout_us / 1000);
        state.election_mut().wait(now);
        let able = (state.is_whole() || is_new(state, log)) && !self.disk_hangs && !self.stopping;
        if able && state.heard_leader().is_none() && self.has_turn(state, log) {
            let why = match state.election().gone(now) {
                Some(leader) => format!("leader {leader} is disconnected and refuses connections"),
                None => format!("no leader heard in the last {timeout_ms} ms"),
            };
            let text = format!("{why}: starting an election");
            state.notice(Message::ElectionBegins, text);
            self.start_election(false, state);
        }
    }

    /// Takes a turn, or lets the timer expire again soon.
    fn has_turn(&mut self, state: &mut State, log: &dyn LogView) -> bool {
        let (now, config) = (state.now(), state.config());
        let is_there = |it| it == config.node || state.rosters().control_of(it).is_some();
        let are_all_there = config.voters.iter().copied().all(is_there);
        self.awaits_voters = is_new(state, log) && log.is_in_pool() && !are_all_there;
        let claim = match (Claim::of(log, now), config.has_majority(is_there)) {
            _ if self.awaits_voters => return false,
            (Claim::Urgent, false) => return true,
            (Claim::Urgent, true) => Claim::Urgent,
            (_, false) => Claim::Blind,
            _ if config.leader != config.node && is_there(config.leader) => Claim::Foreign,
            _ => Claim::Quiet,
        };
        let has_turn = self.opening.take_turn(claim, state);
        match claim {
            _ if has_turn => {}
            Claim::Urgent => state.election_mut().hurry(now),
            _ => state.election_mut().wait_shortly(now),
        }
        has_turn
    }

    fn start_election(&mut self, invited: bool, state: &mut State) {
        assert!(state.is_running(), "only an open log can be led");
        for member in &mut self.members {
            member.reset(state);
            member
                .link_mut()
                .update_status(state.now(), false, Cause::None);
        }
        self.opening.start(invited, state);
    }

    pub fn saved(&mut self, state: &State) {
        self.opening.saved(state);
    }

    /// Ends the leadership or candidacy, and closes all links.
    pub fn step_down(&mut self, why: &str, state: &mut State) {
        let (now, node, epoch) = (state.now(), state.config().node, self.epoch());
        if self.phase() >= Phase::Appending {
            state.push(Output::Fenced { epoch });
            state.notice(Message::EpochLost, format!("epoch {epoch} is over: {why}"));
        }
        for member in &mut self.members {
            member.reset(state);
        }
        self.wake(state);
        self.opening.stop();
        self.handover = Handover::default();
        self.recent.clear();
        state.election_mut().forget(node);
        state.election_mut().retry(now);
        self.await_turn(state);
    }

    /// Steps down in order to try again soon, with a higher epoch.
    fn reopen(&mut self, why: &str, state: &mut State) {
        let now = state.now();
        self.step_down(why, state);
        state.election_mut().wait_shortly(now);
    }

    fn expires_at(&self, state: &State) -> Option<Time> {
        if self.opening.has_won() && active(Fault::NoStepDown) {
            return None;
        }
        self.opening.expires_at(&self.members, state)
    }

    /// A quick proof that the lease ends after `time`: every member has confirmed it lately.
    fn is_leased_past(&self, time: Time, state: &State) -> bool {
        let (epoch, least_us) = (self.epoch(), state.config().election_timeout_us);
        let confirms = |it: &Member| it.counts(epoch) && it.lease_from().plus_us(least_us) > time;
        let is_leased = self.is_open()
            && state.now().plus_us(least_us) > time
            && self.members.iter().all(confirms);
        debug_assert!(!is_leased || self.expires_at(state).is_none_or(|at| at > time));
        is_leased
    }

    /// Steps down if the lease or the election has timed out.
    pub fn check_expiry(&mut self, state: &mut State) {
        if self.phase() == Phase::Idle || self.is_leased_past(state.now(), state) {
            return;
        }
        if self.expires_at(state).is_some_and(|at| at <= state.now()) {
            if self.opening.has_won() {
                let text = format!("no majority answers the leader of epoch {}", self.epoch());
                state.notice(Message::MajorityLost, text);
            }
            let now = state.now();
            state
                .election_mut()
                .patience
                .lost(now, self.opening.since());
            self.step_down("no majority answers", state);
        }
    }

    /// Steps down if this node has heard from another leader that takes precedence.
    pub fn check_other_leader(&mut self, state: &mut State) {
        if let Some(heard) = state.heard_leader()
            && self.opening.yields_to(heard.epoch)
        {
            let why = format!("node {} leads epoch {}", heard.node, heard.epoch);
            self.step_down(&why, state);
        }
    }

    /// A member reported the highest epoch that it has promised.
    fn on_promised(&mut self, epoch: Epoch, state: &mut State) {
        if self.phase() > Phase::Gathering && epoch > self.epoch() {
            self.reopen(&format!("a member has promised epoch {epoch}"), state);
        }
        self.opening.note_epoch(epoch);
    }

    fn on_vote_refused(&mut self, index: usize, code: Code, promised: Epoch, state: &mut State) {
        let (epoch, config) = (self.epoch(), state.config());
        match self.phase() {
            Phase::Idle | Phase::Gathering => {}
            // The member promised this epoch to the leader of an earlier configuration. A sole
            // candidate has no election timeout to trigger a retry, so it retries now.
            _ if promised == epoch && !config.electing => {
                self.reopen("a member promised it to another node", state);
            }
            Phase::Voting => {
                self.members[index].on_vote_refused(epoch);
                let gone = state.election().gone(state.now());
                let may_vote = |m: &&Member| !m.has_refused(epoch) && Some(m.id()) != gone;
                let willing = self.members.iter().filter(may_vote);
                if !config.has_majority(|it| it == config.node || has(willing.clone(), it)) {
                    self.step_down("a majority refused its vote", state);
                }
            }
            // Reconnect and ask again with `won` set. The member then follows this node, even if it
            // voted for another.
            _ => self.members[index].fail(code, state),
        }
    }

    /// Another candidate asks for this node's position. After a leader's death all followers know
    /// of it at once, so this node lets a better candidate go first, lest they split the vote.
    pub fn defer_to(
        &mut self,
        peer: NodeId,
        request: &Where,
        state: &mut State,
        log: &dyn LogView,
    ) {
        let theirs = (request.last_epoch, request.log_end);
        let (own, now) = ((log.last_epoch(), log.log_end()), state.now());
        if theirs < own && state.tail().has_crashed && state.heard_leader().is_none() {
            // The peer waits for this better log (`gathering.rs`).
            state.election_mut().hurry(now);
        }
        let Some(gone) = state.election().gone(now) else {
            return;
        };
        let goes_first = turn(peer, gone) < turn(state.config().node, gone);
        let is_better = match self.phase() {
            Phase::Idle => theirs >= own,
            Phase::Gathering => theirs > own || theirs == own && goes_first,
            _ => false,
        };
        if request.epoch.0 == 0 && is_better && state.election_mut().may_defer() {
            self.step_down("a better candidate goes first", state);
        }
    }

    /// Handles a vote request. A higher epoch ends this node's epoch, even if the vote is denied.
    /// Returns false if the peer claims to have won the epoch that this node won.
    pub fn on_rival(&mut self, peer: NodeId, request: &Where, state: &mut State) -> bool {
        // The peer has missed something: it should get heartbeats again.
        self.wake(state);
        let epoch = request.epoch;
        let challenges = epoch > self.epoch() || epoch == self.epoch() && request.won != 0;
        if !challenges || self.phase() <= Phase::Gathering || !state.config().is_candidate(peer) {
            return true;
        }
        if !self.opening.yields_to(epoch) {
            return false;
        }
        let is_successor = self.handover.successor() == Some(peer);
        self.step_down(&format!("node {peer} opens epoch {epoch}"), state);
        if is_successor {
            state.hear(peer, epoch);
        }
        true
    }

    /// The members that can be asked for a repair.
    pub fn repair_sources(&self) -> Vec<(NodeId, ConnectionId)> {
        let voters = self.members.iter().filter(|m| m.stage() == Stage::Promised);
        voters
            .filter_map(|member| Some((member.id(), member.link().connection()?)))
            .collect()
    }

    /// No reachable member can supply this damaged block. If it is uncommitted, commits stall.
    pub fn on_unrepairable(
        &mut self,
        block: BlockNo,
        has_unproven_copy: bool,
        state: &mut State,
        log: &dyn LogView,
    ) {
        if block < state.high_watermark() || !matches!(self.phase(), Phase::Settling | Phase::Open)
        {
            return;
        }
        if let Some(end) = self.committed_past_trimmed(block, state, log) {
            return state.commit(end);
        }
        // The block may be committed without this leader knowing. So it may be truncated only once
        // a majority is known to lack it.
        let why = format!("block {block} is damaged, and no reachable member has a copy");
        let mut successors = self.repair_sources();
        successors.retain(|(peer, _)| state.config().is_candidate(*peer));
        let is_successor = |node| successors.iter().any(|(peer, _)| *peer == node);
        if self
            .opening
            .was_never_committed(block, &self.members, state)
        {
            // A leader truncates its log only before it opens an epoch.
            if self.is_open() {
                self.reopen(&why, state);
            }
        } else if state.config().has_majority(is_successor) {
            self.step_down(&why, state);
        } else if has_unproven_copy && self.may_copy_again(block, state, log) {
            if !self.is_open() {
                // The log finishes the save before it erases any block.
                state.lose_history();
                state.push(Output::Truncate { from: block });
            }
            self.reopen(&why, state);
        }
    }

    /// Whether the voter on `connection` is sure to hold every committed block that it has not
    /// trimmed, even if it has not heard of the commit. As in an election, the best log does, among
    /// enough voters to meet every majority.
    pub fn holds_all_committed(
        &self,
        connection: ConnectionId,
        state: &State,
        log: &dyn LogView,
    ) -> bool {
        let (config, committed) = (state.config(), state.high_watermark());
        // A block that came from another cluster may be committed on this node alone. A commit in
        // this reign has put it on a majority.
        let reign = state.star_terms().map(|it| it.reign).unwrap_or_default();
        let is_on_majority = match log.topology() {
            Some(logged) => logged.reign == reign && logged.block.next() < committed,
            None => reign.0 == 0,
        };
        // The positions say nothing about the commits of this epoch.
        let is_current = log.first_of_epoch(self.epoch()) >= Some(committed);
        let is_witness = |it: &&Member| {
            let has_promised = it.stage() == Stage::Promised && it.counts(self.epoch());
            // An ack may have made the member whole since, but has not renewed its position.
            let was_whole = |at: &Position| at.history == ReplicaHistory::Whole;
            has_promised
                && config.is_voter(it.id())
                && it.tail().doubt.is_none()
                && (it.position().is_some_and(was_whole) || active(Fault::RepairFromStaleLog))
        };
        let mut witnesses = self.members.iter().filter(is_witness);
        let end = |it: &Member| it.position().map(|at| (at.last_epoch, at.next));
        let best = witnesses.clone().map(end).max();
        self.is_open()
            && !config.mesh
            && is_on_majority
            && is_current
            && config.meets_every_majority(|node| witnesses.clone().any(|it| it.id() == node))
            && witnesses.any(|it| it.uses(connection) && Some(end(it)) == best)
            && !active(Fault::RepairNeedsTwoCommits)
    }

    /// Whether a fixed leader may drop its blocks from this damaged one on, as if it had lost them.
    /// No other node can take over, and the others hold all that is committed.
    fn may_copy_again(&self, block: BlockNo, state: &State, log: &dyn LogView) -> bool {
        let config = state.config();
        let has_promised = |it: &Member| it.stage() == Stage::Promised && it.counts(self.epoch());
        !config.electing
            && !config.mesh
            && !state.is_saving()
            && log.damaged_from() == Some(block)
            && config.meets_every_majority(|node| self.member(node).is_some_and(has_promised))
            && !active(Fault::WaitForProof)
    }

    /// The high watermark of a voter that has trimmed `block`. Only committed blocks are trimmed,
    /// and this node holds all of those, so it has merely forgotten the commit in a crash.
    fn committed_past_trimmed(
        &self,
        block: BlockNo,
        state: &State,
        log: &dyn LogView,
    ) -> Option<BlockNo> {
        let is_voter =
            |m: &&Member| m.stage() == Stage::Promised && m.link().diverged_at().is_none();
        let positions = self
            .members
            .iter()
            .filter(is_voter)
            .filter_map(Member::position);
        let trimmed = positions.filter(|at| block < at.log_start && !state.config().mesh);
        let ends = trimmed.map(|at| at.committed_end.max(at.log_start));
        ends.filter(|end| *end <= log.log_end()).max()
    }

    pub fn hands_over(&self) -> bool {
        self.handover.successor().is_some()
    }

    pub fn waits_for_space(&self, state: &State) -> bool {
        let takes = |node| self.member(node).is_none_or(|it| it.link().is_healthy());
        self.members.iter().any(|it| it.link().is_peer_full())
            && !state.config().has_majority(takes)
    }

    pub fn can_promote(&self, to: NodeId, state: &State, log: &dyn LogView) -> bool {
        let able = |member| self.handover.can_begin(member, state, log);
        self.is_open() && self.member(to).is_some_and(able)
    }

    pub fn promote(&mut self, to: NodeId, state: &mut State, log: &dyn LogView) -> bool {
        let able = self.can_promote(to, state, log);
        if able {
            self.handover.begin(to, state);
        }
        able
    }

    /// Handles a `TakeOver` from the leader of `epoch`, which this node follows on `connection`.
    pub fn take_over(
        &mut self,
        connection: ConnectionId,
        epoch: Epoch,
        state: &mut State,
        log: &dyn LogView,
    ) {
        let current = epoch == state.promise().epoch;
        if log.is_full() || self.disk_hangs || self.stopping {
            let end = log.log_end();
            state.send(connection, state.nack(Code::NoSpace, end, end));
        } else if current && state.is_whole() && self.election_at(state).is_some() {
            state.notice(Message::HandOver, "taking over at the leader's request");
            self.start_election(true, state);
        }
    }

    /// This node is about to stop.
    pub fn leave(&mut self, state: &mut State, log: &dyn LogView) {
        self.stopping = true;
        if self.is_open() {
            self.handover.before_stop(&self.members, state, log);
        }
    }

    pub fn is_disk_hung(&self) -> bool {
        self.disk_hangs
    }

    pub fn set_disk_hangs(&mut self, hangs: bool) {
        self.disk_hangs = hangs;
    }

    /// Whether the other members can elect a leader without this node, whose disk hangs.
    fn is_replaceable(&self, state: &State, log: &dyn LogView) -> bool {
        let durable = log.durable_end();
        // A member that acknowledged more than is durable here has a working disk.
        let works =
            |member: &&Member| member.link().matched() > durable || durable == log.log_end();
        let working = self.members.iter().filter(works);
        !self.leads(state) || can_replace_leader(working, self.epoch(), state)
    }

    /// Invites a successor and steps down without waiting for it.
    pub fn resign(&mut self, why: &str, state: &mut State) {
        if self.is_open() {
            self.handover.at_once(&self.members, state);
        }
        self.step_down(why, state);
    }

    /// A disk error closed the log: this node never leads it again.
    pub fn latched(&mut self, state: &mut State) {
        if self.is_open() {
            self.handover.at_once(&self.members, state);
        }
        self.wake(state);
        self.opening.stop();
        self.handover = Handover::default();
        for member in &mut self.members {
            member.fail(Code::LogFailed, state);
        }
    }
}

/// Whether this replica has never voted, and holds nothing.
fn is_new(state: &State, log: &dyn LogView) -> bool {
    state.promise().history == ReplicaHistory::Blank && log.log_end() == BlockNo(0)
}

/// The end of the blocks that may be sent. A mesh leader sends only durable blocks: mesh followers
/// keep blocks that their leader lacks, so one that is ahead after a crash could diverge for good.
fn send_end(state: &State, log: &dyn LogView) -> BlockNo {
    if state.config().mesh {
        log.durable_end()
    } else {
        log.log_end()
    }
}

/// The body for a run that starts at `first`, without blocks.
pub fn empty_run(
    epoch: Epoch,
    first: BlockNo,
    committed_end: BlockNo,
    log: &dyn LogView,
) -> Replicate {
    Replicate {
        epoch,
        first,
        prev_epoch: log.epoch_before(first),
        prev_crc: log.crc_before(first),
        committed_end,
        log_start: log.log_start(),
        count: 0,
        records: 0,
        padded_len: 0,
    }
}

/// A follower ends its pause and asks for the blocks from `next` on.
fn on_resume(link: &mut Link, next: BlockNo, state: &mut State, log: &dyn LogView) {
    link.set_peer_pause(None);
    if (log.log_start()..=log.log_end()).contains(&next) {
        if !link.has_in_flight() && link.next() != next {
            link.probe(next);
        }
    } else if let Some(connection) = link.connection() {
        // Blocks are never skipped silently.
        let error = Error {
            code: Code::OutOfRange.number(),
            detail: log.log_start().0,
            detail_two: log.log_end().0,
        };
        state.send(connection, error);
    }
}

/// Whether a position is consistent: nothing lies past its end, and an empty log has no last block.
fn is_plausible(at: &Position) -> bool {
    let within = at.log_start.max(at.committed_end).max(at.durable_end) <= at.next;
    within && (at.next > BlockNo(0) || (at.last_epoch, at.last_crc) == (Epoch(0), 0))
}
