//! The replica protocol of one log on one node: who leads, what is admitted, what is committed.
//!
//! This is Raft with blocks as entries. A *promise* is a vote, and a *run* is consecutive blocks in
//! one frame. `config.rs` says who may be a candidate. The protocol sees block headers and a
//! [`LogView`], but no payload, clock or disk. Its owner reports each event, then calls
//! [`Replica::poll`] until it returns none. When [`Replica::poll_timeout`] is due, the owner calls
//! [`Replica::on_time`].
//!
//! A cluster has *nodes*. A log's *voters* are the nodes whose votes and acks count. Its *members*
//! are the nodes that get its blocks: the voters, and any learners. A log's *roster*
//! says which nodes those are.
//!
//! This file routes the events. To follow an append, read `leader.rs` and `follower.rs`. To follow
//! an election, read `election.rs`, then `election/opening.rs`.

pub mod admit;
mod adoption;

mod config;
mod election;
mod follower;
mod held;
mod last_copy;
mod leader;
mod output;
mod pending;
mod repair;
mod roster;
mod state;
mod turns;
mod view;

pub use crate::link::credit::Account;
pub use crate::link::{LinkView, Pulses, Refused, SendRun};
pub(crate) use config::slot_of;
pub use config::{Config, StarTerms};
pub use election::doubts::DoubtView;
pub use election::fresh_epoch::fresh_epoch;
pub use leader::confirming::{Confirmation, Ticket};
pub use leader::empty_run;
pub use leader::member::link_view;
pub use leader::moves::Obstacle;
pub use output::{Following, Output, Promise, Role, SaveToken, ServeFetch, Verdict, with_run};
pub use pending::Pending;
pub use repair::{Damaged, RepairResult};
pub use turns::CoreTurns;
pub use view::LogView;

use crate::faults::{Fault, active};
use crate::link::Cause;
use crate::recover::Adoption;
use crate::trouble::EpochWait;
use admit::Run;
use election::opening::Phase;
use follower::Follower;
use leader::Leader;
use millrace_wire::block::BlockHeader;
use millrace_wire::body::{Body, Channel, Error, Fetch, HeldOk, PauseReason, ReplicaHistory};
use millrace_wire::checkpoint::Checkpoint;
use millrace_wire::code::Code;
use millrace_wire::doubt::Doubt;
use millrace_wire::held::{HeldEntry, HeldTable};
use millrace_wire::membership::roster::{ClusterNodes, Group, Roster};
use millrace_wire::message::Message;
use millrace_wire::topology::Version;
use millrace_wire::types::{BlockNo, ConnectionId, Epoch, NodeId, Offset, Time};
use repair::Repairs;
use roster::Change;
use state::State;
use std::collections::BTreeSet;

/// One log's part in the protocol on this node.
#[derive(Debug)]
pub struct Replica {
    state: State,
    follower: Follower,
    leader: Leader,
    repairs: Repairs,
    damaged_blocks: u64,
    /// A peer has found that this replica forgot a vote or an ack. That has yet to be saved.
    is_outdated: bool,
    /// The leaders that an operator named to pause this follower. The pause outlasts their lead.
    paused_for: BTreeSet<NodeId>,
}

// Events of the log and the clock.
impl Replica {
    /// A replica whose log is still being recovered.
    ///
    /// # Panics
    /// If this node or the preferred leader is not a voter. Also if several nodes may lead a mesh
    /// log, or a log with fewer than three voters.
    pub fn new(config: Config) -> Replica {
        let voters = &config.voters;
        assert!(voters.contains(&config.node) && voters.contains(&config.leader));
        assert!(!config.electing || !config.mesh && voters.len() >= 3);
        Replica {
            follower: Follower::new(&config),
            leader: Leader::new(&config),
            repairs: Repairs::default(),
            damaged_blocks: 0,
            is_outdated: false,
            paused_for: BTreeSet::new(),
            state: State::new(config),
        }
    }

    /// Recovery found this checkpoint. Call it before [`Replica::started`].
    pub fn recovered_roster(&mut self, saved: &Checkpoint, log: &dyn LogView) {
        self.state.held = held::OwnTable::new(*saved.held.clone().unwrap_or_default());
        self.state.rosters_mut().start(saved);
        self.follow_roster(log);
    }

    /// Recovery found this doubt, after a stop that `was_clean` or not. Call it before
    /// [`Replica::started`].
    pub fn recovered_tail(&mut self, doubt: Option<Doubt>, was_clean: bool) {
        self.state.start_tail(doubt, !was_clean);
    }

    /// The machine has rebooted after an unclean stop, with this epoch promised. Call it between
    /// [`Replica::recovered_roster`] and [`Replica::started`].
    pub fn rebooted(&mut self, now: Time, promised: Epoch) {
        let holders = self.roster().map_or(0, |it| it.holders().len());
        self.state.set_time(now);
        self.state.doubt_epoch(promised);
        // Fewer than three nodes elect no leader without each other anyway.
        if holders < 3 || promised.0 == 0 || active(Fault::RebootWithoutDoubt) {
            self.state.end_doubt_of_reboot();
        }
    }

    /// Recovery found this promise and high watermark. A log without a checkpoint is `Blank`.
    pub fn started(&mut self, now: Time, promise: Promise, committed: BlockNo, log: &dyn LogView) {
        let state = &mut self.state;
        state.set_time(now);
        state.start(promise, committed.min(log.durable_end()));
        let voted_for_itself = promise.leader == Some(state.config().node);
        if voted_for_itself && log.last_epoch() == promise.epoch || active(Fault::AnyWitness) {
            state.note_led(log.last_epoch());
        }
        if state.config().new_member {
            adoption::drop_doubt(state, log);
        }
        if state.config().new_member && !state.rosters().is_fixed() {
            let at = now.plus_us(2 * state.config().retry_backoff_us + state.config().gather_us);
            state.rosters_mut().adopt_from(at);
        } else if state.config().new_member && promise.history == ReplicaHistory::Blank {
            state.save_whole();
        } else if state.config().new_member && state.is_alone_and_lost() {
            let end = log.log_end();
            let text = format!("adopted the blocks below {end} as the complete log (--new-member)");
            state.notice(Message::LogAdopted, text);
            state.save(Promise {
                epoch: promise.epoch.max(fresh_epoch(log.last_epoch(), now)),
                history: ReplicaHistory::Whole,
                ..promise
            });
        }
        self.leader.await_turn(state);
        self.follower.started(state, log);
        self.tell_roster();
    }

    /// This leader sealed a block, which `log` already shows.
    pub fn sealed(&mut self, _now: Time, header: &BlockHeader, log: &dyn LogView) {
        self.leader.sealed(header, &mut self.state, log);
    }

    /// The durable end of the log moved.
    pub fn durable(&mut self, now: Time, log: &dyn LogView) {
        self.advance_time(now);
        let end = log.durable_end();
        let is_reached = |doubt: Doubt| (log.epoch_before(end), end) >= doubt.position();
        self.state
            .end_doubts(|doubt| is_reached(doubt) || active(Fault::DoubtEndsEarly));
        self.follower.durable(&mut self.state, log);
        self.leader.commit(&mut self.state, log);
    }

    /// An [`Output::Save`] is on disk.
    pub fn saved(&mut self, now: Time, token: SaveToken, log: &dyn LogView) {
        self.advance_time(now);
        let state = &mut self.state;
        let was_whole = state.is_whole();
        let Some(is_new_roster) = state.saved(token) else {
            return;
        };
        if is_new_roster {
            self.follow_roster(log);
        }
        self.tell_roster();
        let state = &mut self.state;
        let became_whole = !was_whole && state.is_whole();
        self.leader.saved(state);
        self.follower.saved(became_whole, state, log);
        self.leader.check_other_leader(state);
    }

    /// A truncation has ended, or damage that prevented one is repaired.
    pub fn truncated(&mut self) {
        self.follower.truncated(&mut self.state);
    }

    /// The disk has space again.
    pub fn has_space(&mut self) {
        self.follower.set_full(false, &mut self.state);
    }

    /// The disk stopped answering in time, or answers again.
    pub fn disk_hangs(&mut self, hangs: bool) {
        self.leader.set_disk_hangs(hangs);
    }

    /// A disk error closed the log. Nothing more is admitted, acknowledged or committed. The caller
    /// answers the pending appends.
    pub fn latched(&mut self, now: Time) {
        self.state.set_time(now);
        self.state.fail();
        self.leader.latched(&mut self.state);
    }

    /// Shows the core's pulses. Call it before each event.
    pub fn note_pulses(&mut self, now: Time, pulses: &Pulses) {
        self.state.set_time(now);
        self.leader.note_pulses(pulses, &mut self.state);
        self.follower.note_pulses(pulses, &mut self.state);
        self.leader.check_other_leader(&mut self.state);
    }

    /// Advances the time. Call it before trusting [`Replica::role`]: a leader's lease may have
    /// expired while the process was stalled.
    pub fn advance_time(&mut self, now: Time) {
        self.state.set_time(now);
        self.leader.check_expiry(&mut self.state);
    }

    /// The core has not run for `lasted_us`, until now.
    pub fn stalled(&mut self, now: Time, lasted_us: u64) {
        self.state.election_mut().patience.stalled(now, lasted_us);
    }

    /// The length of the last stall, while stalls lengthen this node's timeouts.
    pub fn starved_us(&self, now: Time) -> Option<u64> {
        self.state.election().patience.starved_us(now)
    }

    /// Handles the timers that are due.
    pub fn on_time(&mut self, now: Time, log: &dyn LogView) {
        self.advance_time(now);
        if self.state.doubt_expires_at().is_some_and(|at| at <= now) {
            self.end_crash_wait();
        }
        self.follower.on_time(&mut self.state, log);
        self.leader.on_time(&mut self.state, log);
    }

    fn end_crash_wait(&mut self) {
        let state = &mut self.state;
        let wait_s = state.config().crash_wait_us / 1_000_000;
        let text = format!(
            "cluster.crash_wait_s has passed ({wait_s} s): this node's vote counts again, although \
             the loss of power may have destroyed its last blocks"
        );
        state.notice(Message::CrashWaitOver, text);
        state.end_doubt_of_reboot();
        if !active(Fault::ExpiryUntold) {
            self.follower.make_candidates_ask_again(state);
        }
    }

    /// The next thing to do.
    pub fn poll(&mut self, now: Time, log: &dyn LogView) -> Option<Output> {
        self.state.set_time(now);
        if !self.state.has_output() {
            self.act_on_outdated();
            self.advance_roster(log);
            self.leader.advance(&mut self.state, log);
        }
        if let Output::Truncate { from } = self.state.next_output()? {
            self.follower.forget_from(*from);
        }
        self.state.pop()
    }

    /// Whether an output is queued.
    pub fn has_output(&self) -> bool {
        self.state.has_output()
    }

    /// When to call [`Replica::on_time`].
    pub fn poll_timeout(&self) -> Option<Time> {
        let times = [
            self.leader.due(self.follower.rests(), &self.state),
            self.follower.due(&self.state),
            self.repairs.due(),
            self.state.doubt_expires_at(),
            self.state.rosters().due(self.state.now()),
        ];
        Time::earliest(&times)
    }
}

// Events of the network.
impl Replica {
    /// A connection is open. It replaces the peer's older connection of the same kind.
    pub fn peer_up(
        &mut self,
        now: Time,
        peer: NodeId,
        connection: ConnectionId,
        channel: Channel,
        dialed: bool,
    ) {
        let state = &mut self.state;
        state.set_time(now);
        if peer == state.config().node {
            return state.close(connection, Code::WrongNode);
        }
        match channel {
            Channel::Control => {
                state.rosters_mut().control_up(peer, connection);
                roster::tell(connection, state);
                self.follower.control_up(peer, connection);
                self.leader.control_up(peer, connection, state);
            }
            Channel::Star => state.close(connection, Code::WrongDirection),
            Channel::Data if dialed => self.leader.data_up(peer, connection, state),
            Channel::Data => self.follower.data_up(peer, connection, state),
        }
    }

    /// A connection is gone.
    pub fn peer_down(&mut self, now: Time, connection: ConnectionId) {
        self.state.set_time(now);
        let peer = self.follower.peer_of(connection);
        self.state.rosters_mut().connection_down(connection);
        self.repairs.connection_down(connection);
        self.follower.connection_down(connection);
        self.leader.connection_down(connection, &self.state);
        if let Some(peer) = peer
            && !self.follower.is_connected_to(peer)
        {
            self.leader.check_leader(peer, &mut self.state);
        }
    }

    /// A part of a frame arrived. That is a sign of life, and the sender must learn of it.
    pub fn receiving(&mut self, now: Time, connection: ConnectionId, log: &dyn LogView) {
        self.advance_time(now);
        let state = &mut self.state;
        self.repairs.receiving(connection, state);
        self.leader.receiving(connection, state);
        self.follower.receiving(connection, state, log);
        self.leader.check_other_leader(state);
    }

    /// Closes a connection with an error code.
    fn end_connection(&mut self, now: Time, connection: ConnectionId, code: Code) {
        self.state.close(connection, code);
        self.peer_down(now, connection);
    }

    /// An [`Output::Dial`] failed; `why` is the peer's refusal, if it sent one.
    pub fn dial_failed(&mut self, now: Time, peer: NodeId, why: Option<Refused>) {
        self.state.set_time(now);
        if let Some(member) = self.leader.member_mut(peer)
            && member.link().connection().is_none()
        {
            member.data_down(why.map_or(Cause::Lost, Cause::Refused), &self.state);
            self.state.unreachable(peer);
        }
    }

    /// This node refused a connection from `peer`, or `peer` refused one from this node.
    pub fn peer_refused(&mut self, peer: NodeId, why: Refused) {
        self.follower.peer_refused(peer, why, &self.state);
    }

    /// A frame without payload arrived.
    pub fn on_body(&mut self, now: Time, connection: ConnectionId, body: &Body, log: &dyn LogView) {
        self.advance_time(now);
        let state = &mut self.state;
        let peer = self.follower.peer_of(connection);
        let dialed = self.leader.link_on(connection).is_some();
        if let Body::Roster(body) = body
            && (dialed || peer.is_some())
        {
            let stamp = body.saved.as_ref().map(|it| it.stamp);
            self.follower
                .on_stamp(connection, stamp.unwrap_or_default());
            return state.rosters_mut().on_roster(connection, body);
        }
        if let (Body::Stopped(stopped), Some(_)) = (body, peer)
            && stopped.why == leader::member::STOPPED_OUTDATED
        {
            // The frame may be late, and the replica may have caught up since.
            self.is_outdated |=
                state.promise().epoch < stopped.epoch || log.log_end() < stopped.block;
            return self.act_on_outdated();
        }
        if let (Body::HasBlock(question), Some(_)) = (body, peer) {
            if self.leader.may_vouch(state) {
                let question = question.clone();
                state.push(Output::LookUp {
                    connection,
                    question,
                });
            }
            return;
        }
        if let (Body::HasBlockOk(answer), Some(_)) = (body, peer) {
            return state.rosters_mut().copy_check().on_answer(answer);
        }
        if let (Body::Where(request), Some(peer)) = (body, peer) {
            self.leader.defer_to(peer, request, state, log);
            if !self.leader.on_rival(peer, request, state) {
                return self.end_connection(now, connection, Code::StaleEpoch);
            }
        }
        if let Body::Nack(nack) = body
            && nack.code == Code::BlocksDamaged.number()
        {
            if self.repairs.awaits(connection, nack.first) {
                return self.repair_ended(RepairResult::Useless, log);
            }
            if !dialed {
                // This is a late answer to a repair fetch that has already timed out.
                return;
            }
        }
        if self.leader.on_body(connection, body, state, log)
            || self.follower.on_body(connection, body, state, log)
        {
            return self.leader.check_other_leader(state);
        }
        let is_candidate = state.config().is_candidate(state.config().node);
        match body {
            _ if peer.is_none() && !dialed => {}
            Body::TakeOver(body) if is_candidate && self.follower.follows(connection) => {
                self.leader.take_over(connection, body.epoch, state, log);
            }
            Body::Error(error) => self.on_error(now, connection, error),
            _ => self.end_connection(now, connection, Code::WrongDirection),
        }
    }

    fn on_error(&mut self, now: Time, connection: ConnectionId, error: &Error) {
        let code = Code::from_number(error.code).unwrap_or(Code::Unsupported);
        // `NotLeader` is no fault: a node sends it whenever it steps down.
        if code != Code::NotLeader {
            let details = (error.detail, error.detail_two);
            let text = format!("a peer reported the error {code:?} {details:?}");
            self.state.notice(Message::PeerError, text);
        }
        // `OutOfRange` answers a `Resume`, and the connection stays usable.
        if code != Code::OutOfRange {
            self.end_connection(now, connection, code);
        }
    }

    /// Handles a `Replicate` or `FetchOk`. `headers` holds the frame's block headers, unless a CRC
    /// is wrong or the payload does not match the body.
    pub fn on_run(
        &mut self,
        now: Time,
        connection: ConnectionId,
        body: &Body,
        headers: Option<&[BlockHeader]>,
        log: &dyn LogView,
    ) -> Verdict {
        self.advance_time(now);
        let state = &mut self.state;
        let (run, committed_end) = match body {
            Body::Replicate(body) => {
                return self.follower.on_run(connection, body, headers, state, log);
            }
            Body::FetchOk(body) => (Run::fetched(body), body.committed_end),
            _ => return Verdict::Ignore,
        };
        if !self.repairs.awaits(connection, run.first) {
            return self.leader.on_run(connection, &run, headers, state, log);
        }
        let verdict = match admit::agree(&run, headers, state.config().log) {
            Ok([]) => Verdict::AckAgain,
            Ok(_) => {
                let committed_end = match self.leader.holds_all_committed(connection, state, log) {
                    true => committed_end.max(state.high_watermark()),
                    false => self.repairs.trusted_end(committed_end),
                };
                return Verdict::Repair { committed_end };
            }
            Err(code) => Verdict::Refuse(code),
        };
        self.repair_ended(RepairResult::Useless, log);
        verdict
    }

    /// Completes an [`Output::SendRun`]. The blocks with these `headers` are queued, in a buffer of
    /// `buffer_bytes`. The headers are empty if no block fitted or could be read.
    pub fn run_sent(
        &mut self,
        now: Time,
        connection: ConnectionId,
        headers: &[BlockHeader],
        buffer_bytes: usize,
    ) {
        if let Some(link) = self.leader.link_on(connection) {
            link.sent(now, headers, buffer_bytes);
        }
    }

    /// Payload bytes left a connection's queue for its socket.
    pub fn payload_left(&mut self, connection: ConnectionId, bytes: usize) {
        if let Some(link) = self.leader.link_on(connection) {
            link.payload_left(bytes);
        }
    }

    /// Whether the link on this connection has yet to send some blocks.
    pub fn has_unsent(&mut self, connection: ConnectionId, log: &dyn LogView) -> bool {
        let link = self.leader.link_on(connection);
        link.is_some_and(|link| link.next() < log.log_end())
    }
}

// Held changes of cursors; see `held.rs`.
impl Replica {
    /// The newest table, unless another reign has made it.
    pub fn held_table(&self) -> Option<&HeldTable> {
        let (table, terms) = (self.state.held.table(), self.state.star_terms()?);
        (table.stamp.reign == terms.reign && table.stamp.epoch.0 > 0).then_some(table)
    }

    /// How many tables this leader has made in its epoch.
    pub fn held_count(&self) -> u64 {
        held::count(self.leader.epoch(), &self.state)
    }

    /// Makes this leader's next table.
    pub fn publish_held(&mut self, entries: Vec<HeldEntry>) {
        held::publish(self.leader.epoch(), entries, &mut self.state);
    }

    /// Whether this leader's table `count` would outlive it.
    pub fn is_held_stored(&self, count: u64) -> bool {
        let leader = &self.leader;
        held::is_stored(count, leader.epoch(), leader.members(), &self.state)
    }

    /// Whether an [`Output::SaveHeld`] is under way.
    pub fn is_saving_held(&self) -> bool {
        self.state.held.is_saving()
    }

    /// An [`Output::SaveHeld`] is done.
    pub fn held_saved(&mut self, saved: HeldOk) {
        if let Some((_, connection)) = self.follower.followed() {
            self.state.send(connection, saved.clone());
        }
        self.state.held.on_saved(saved);
    }
}

// Rosters.
impl Replica {
    /// The member list has these nodes. The roster is no longer fixed.
    pub fn set_cluster_nodes(&mut self, nodes: ClusterNodes, log: &dyn LogView) {
        let was_fixed = self.state.rosters().is_fixed();
        self.state.rosters_mut().set_cluster_nodes(nodes);
        if was_fixed && self.state.is_started() {
            self.leader.moves_mut().wake();
            // A log with a roster keeps its voters, and its leader.
            if self.roster().is_none() {
                self.follow_roster(log);
            }
            self.tell_roster();
        }
    }

    /// Begins or redirects a move. Returns false unless this node leads, and the log may move.
    pub fn move_to(&mut self, target: Group) -> bool {
        let holders = self.roster().map(Roster::holders).unwrap_or_default();
        let more = target.nodes.iter().filter(|it| !holders.contains(it));
        let fits =
            target.is_sound() && holders.len() + more.count() <= millrace_wire::limits::MAX_NODES;
        let can = fits && self.leader.is_open() && !self.state.rosters().is_fixed();
        if can {
            self.leader.moves_mut().want(target);
        }
        can
    }

    /// An [`Output::Delete`] is done, if one was under way.
    pub fn deleted(&mut self) {
        self.state.rosters_mut().deleted();
    }

    /// The roster that counts; none while this node knows none.
    pub fn roster(&self) -> Option<&Roster> {
        self.state.rosters().current()
    }

    /// The nodes of the member list; none while the configuration names the nodes.
    pub fn cluster_nodes(&self) -> Option<&[NodeId]> {
        self.state.rosters().cluster_nodes()
    }

    /// Whether this node takes no part in the log.
    pub fn is_idle(&self) -> bool {
        self.state.is_idle()
    }

    /// What this leader's move waits for.
    pub fn obstacle(&self) -> Option<Obstacle> {
        if !self.leader.is_open() {
            return None;
        }
        self.leader.moves().obstacle()
    }

    fn advance_roster(&mut self, log: &dyn LogView) {
        match roster::advance(self.leader.phase(), &mut self.state, log) {
            Change::None => {}
            Change::FirstRoster => self.follow_roster(log),
            Change::Deletion => {
                self.follower.forget_leaders(&mut self.state);
                self.repairs = Repairs::default();
            }
        }
        self.follower.answer_requests(&mut self.state, log);
    }

    fn follow_roster(&mut self, log: &dyn LogView) {
        let state = &mut self.state;
        state.follow_roster();
        if state.is_idle() {
            self.follower.unfollow(Code::NotLeader, state);
        }
        self.leader.follow_roster(state, log);
    }

    /// Sends this node's roster and promise to every peer.
    fn tell_roster(&mut self) {
        let links = self.leader.links_mut().filter_map(|link| link.connection());
        let others = self
            .state
            .rosters()
            .controls()
            .chain(self.follower.followed());
        for connection in Vec::from_iter(links.chain(others.map(|(_, it)| it))) {
            roster::tell(connection, &mut self.state);
        }
    }
}

// Damage and repair.
impl Replica {
    /// Ends an [`Output::SendRun`] that met a damaged block. The link waits for the repair.
    pub fn run_damaged(&mut self, now: Time, connection: ConnectionId) {
        if let Some(link) = self.leader.link_on(connection) {
            link.sent(now, &[], 0);
            link.set_damaged(true);
        }
    }

    /// Reports the number of damaged blocks. Returns true if it fell: waiting links then retry.
    pub fn note_damage(&mut self, blocks: u64) -> bool {
        let fell = blocks < core::mem::replace(&mut self.damaged_blocks, blocks);
        if fell {
            for link in self.leader.links_mut() {
                link.set_damaged(false);
            }
        }
        fell
    }

    /// Fetches damaged blocks from another node, unless a fetch is in flight.
    pub fn repair(
        &mut self,
        now: Time,
        damaged: &[Damaged],
        outsiders: &[(NodeId, ConnectionId)],
        log: &dyn LogView,
    ) {
        self.advance_time(now);
        let follows = self.leader.phase() == Phase::Idle;
        let sources = if follows {
            Vec::from_iter(self.follower.followed())
        } else {
            self.leader.repair_sources()
        };
        let to_leader = follows && self.follower.reported().is_open;
        // Before its epoch is open, a leader may itself wait for this follower's damaged block.
        let stays_inside = to_leader || follows && active(Fault::FollowerAsksNoOutsider);
        let outsiders = if stays_inside { &[] } else { outsiders };
        let state = &mut self.state;
        if let Some(block) = self
            .repairs
            .advance(damaged, &sources, outsiders, to_leader, state)
        {
            self.leader
                .on_unrepairable(block, self.repairs.is_unproven(block), state, log);
        }
    }

    /// A node of this cluster has told its star where its log starts.
    pub fn note_log_start(&mut self, peer: NodeId, block: BlockNo, offset: Offset) {
        if let Some(member) = self.leader.member_mut(peer) {
            member.note_log_start(block, offset);
        }
    }

    /// Whether every node that could be asked has failed to repair the damaged blocks.
    pub fn has_failed_to_repair(&self) -> bool {
        self.repairs.has_failed()
    }

    /// Reports the result of the last [`Verdict::Repair`].
    pub fn repair_ended(&mut self, result: RepairResult, log: &dyn LogView) {
        let Some(from) = self.gives_up(result, log) else {
            return self.repairs.finish(result, &mut self.state);
        };
        // This follower may have acknowledged the blocks it removes. Its votes and acks must not
        // count until it has caught up. The log finishes the save before it erases any block.
        self.state.lose_history();
        self.state.push(Output::Truncate { from });
        self.follower.unfollow(Code::Replaced, &mut self.state);
        self.repairs = Repairs::default();
    }

    /// The damaged, uncommitted block at which this follower must truncate its log, because the
    /// leader has trimmed the block or may hold a different one.
    fn gives_up(&self, result: RepairResult, log: &dyn LogView) -> Option<BlockNo> {
        let (state, leader) = (&self.state, self.follower.reported());
        let (_, connection) = self.follower.followed()?;
        let from = self.repairs.asked_of_leader(connection)?;
        let hopeless = match result {
            RepairResult::Taken => false,
            RepairResult::Unproven => true,
            RepairResult::Useless | RepairResult::Differ => from < leader.log_start,
        };
        let uncommitted = log.damaged_from() == Some(from) && from >= state.high_watermark();
        // A save in flight could overwrite the `Lost` mark that `repair_ended` sets.
        let busy = state.is_saving() || log.is_truncating();
        // A mesh follower may hold the only copy of blocks that its origin has lost.
        let may_drop = !state.config().mesh || self.follower.verified_end() >= log.log_end();
        let allowed = state.is_running() && leader.is_open && may_drop;
        (hopeless && uncommitted && allowed && !busy).then_some(from)
    }

    fn act_on_outdated(&mut self) {
        let state = &mut self.state;
        if self.is_outdated && state.is_running() && !state.is_saving() {
            self.is_outdated = false;
            if state.is_whole() {
                let text = "a peer knows of votes or blocks that this disk lacks, as in an old \
                            copy of it; this node catches up before it votes";
                state.notice(Message::MemoryLost, text);
                self.abstain();
            }
        }
    }

    /// Gives up the vote until this replica has caught up.
    fn abstain(&mut self) {
        let state = &mut self.state;
        state.lose_history();
        self.leader
            .step_down("this node has given up its vote", state);
        self.follower.unfollow(Code::Replaced, state);
        self.follower.make_candidates_ask_again(state);
    }

    /// Retries failed repairs without the usual delay.
    pub fn repair_now(&mut self) {
        self.repairs.new_round();
    }

    /// What the repair waits for; empty if there is none.
    pub fn repair_status(&self) -> String {
        self.repairs.status()
    }

    /// After a scrub, asks idle followers whether their block before `end` equals this leader's.
    pub fn compare(&mut self, now: Time, end: BlockNo, log: &dyn LogView) {
        self.state.set_time(now);
        self.leader.compare(end, &mut self.state, log);
    }
}

// What a star needs.
impl Replica {
    /// Sets the conditions that the star imposes on this replica. With `None`, the log is a mirror:
    /// the replica neither leads nor follows, but keeps its control connections.
    pub fn set_star_terms(&mut self, star_terms: Option<StarTerms>) {
        let state = &mut self.state;
        if state.set_star_terms(star_terms) && state.is_running() {
            self.follower.forget_leaders(state);
            self.leader.step_down("the star has another primary", state);
            state.restart_election();
        }
    }

    /// Makes the replica a witness in this reign; see `election/promises.rs`.
    pub fn set_missed_reign(&mut self, reign: Option<Version>) {
        let before = core::mem::replace(&mut self.state.missed_reign, reign);
        if before.is_some() && before != reign {
            self.follower.make_candidates_ask_again(&mut self.state);
        }
    }

    /// Whether the replica takes part in its set.
    pub fn is_member(&self) -> bool {
        self.state.star_terms().is_some()
    }

    /// The last value of [`Replica::disk_hangs`].
    pub fn is_disk_hung(&self) -> bool {
        self.leader.is_disk_hung()
    }

    /// Where a run that this mirror received belongs in the log; see [`admit::judge`].
    pub fn judge(
        &self,
        run: &Run,
        headers: Option<&[BlockHeader]>,
        sender_start: BlockNo,
        log: &dyn LogView,
    ) -> admit::Place {
        admit::judge(run, headers, sender_start, &self.state, log)
    }

    /// The durable blocks below `end` are known to be committed.
    pub fn commit(&mut self, end: BlockNo) {
        self.state.commit(end);
    }

    /// Marks a blank replica's history as lost. Call it once the log is known not to be new.
    pub fn leave_blank(&mut self) {
        if self.promise().history == ReplicaHistory::Blank && !self.state.is_saving() {
            self.state.lose_history();
        }
    }

    /// Ends the doubt, and the caution after a crash. Call it only while another cluster is the
    /// primary, because no ack of this replica matters then.
    pub fn forget_crash(&mut self) {
        self.state.caught_up();
    }

    /// Marks the history as complete. Call it only when no forgotten vote or ack can matter.
    pub fn restore_history(&mut self) {
        let state = &mut self.state;
        // A lost disk has forgotten its rosters too.
        let is_informed = state.rosters().is_informed(state.config().node) && !state.is_idle();
        if !state.is_whole() && !state.is_saving() && is_informed {
            state.save_whole();
        }
    }

    /// Sends the roster to a peer again.
    pub fn repeat_roster(&mut self, peer: NodeId) {
        if let Some(connection) = self.state.rosters().control_of(peer) {
            roster::tell(connection, &mut self.state);
        }
    }

    /// As [`Replica::repair`], for a mirror. Until its blocks are known to match the primary's
    /// (`is_sound`), it may be on another branch than its sources. So they count as outsiders.
    pub fn repair_mirror(
        &mut self,
        damaged: &[Damaged],
        sources: &[(NodeId, ConnectionId)],
        is_sound: bool,
    ) {
        let is_trusted = is_sound || active(Fault::RepairAcrossBranches);
        let (sources, outsiders) = sources.split_at(if is_trusted { sources.len() } else { 0 });
        self.repairs
            .advance(damaged, sources, outsiders, false, &mut self.state);
    }

    /// Answers a fetch on a connection of the star with blocks below `end`. It calls them committed
    /// only if they are known to match the primary's.
    pub fn serve_mirror(
        &mut self,
        connection: ConnectionId,
        fetch: &Fetch,
        end: BlockNo,
        is_sound: bool,
        log: &dyn LogView,
    ) {
        let committed_end = if is_sound {
            self.high_watermark()
        } else {
            BlockNo(0)
        };
        repair::serve_repair(connection, fetch, end, committed_end, &mut self.state, log);
    }

    /// The settings, with the voters of the current roster.
    pub fn config(&self) -> &Config {
        self.state.config()
    }
}

// Commands of operators.
impl Replica {
    /// Pauses or resumes the link with `peer`, from either side.
    pub fn pause_link(&mut self, _now: Time, peer: NodeId, pause: bool, log: &dyn LogView) {
        if self.leads()
            && let Some(member) = self.leader.member_mut(peer)
        {
            member.link_mut().set_operator_pause(pause);
        }
        let follows = !self.leads() && Some(peer) == self.leader();
        if pause && follows {
            self.paused_for.insert(peer);
            self.set_pause(Some(PauseReason::Manual), log);
        } else if !pause && (follows || self.is_paused_for(peer)) {
            self.paused_for.clear();
            self.set_pause(None, log);
        }
    }

    fn is_paused_for(&self, peer: NodeId) -> bool {
        self.paused_for.contains(&peer) && !active(Fault::ResumeNeedsLeader)
    }

    fn set_pause(&mut self, reason: Option<PauseReason>, log: &dyn LogView) {
        self.follower.set_pause(reason, &mut self.state, log);
    }

    /// Carries out an order of `millrace recover` now, or never. The command looks and repeats.
    /// Returns the block at which the owner must cut the log.
    pub fn adopt(&mut self, now: Time, adoption: Adoption, log: &dyn LogView) -> Option<BlockNo> {
        self.advance_time(now);
        let state = &mut self.state;
        let is_busy = state.is_saving() || state.rosters().is_busy() || log.is_truncating();
        let is_led = self.leader.phase() > Phase::Gathering || state.heard_leader().is_some();
        if !state.is_running() || state.star_terms().is_none() || is_busy {
            return None;
        }
        match adoption {
            Adoption::GiveUp(from) => {
                self.abstain();
                self.state.forget_commits(from);
                self.follower.forget_leaders(&mut self.state);
                self.repairs = Repairs::default();
                return Some(from);
            }
            // The only copy of a log leads even on a disk that was replaced.
            _ if is_led && state.config().voters != [state.config().node] => return None,
            Adoption::Abstain if state.is_whole() => self.abstain(),
            _ if is_led => return None,
            Adoption::Abstain => {}
            Adoption::Enlist {
                after,
                voters,
                target,
            } => adoption::enlist(after, voters, target, state),
            _ if state.is_idle() => return None,
            Adoption::Vote(after) => {
                // Whatever the next election truncates may have been acknowledged.
                state.mark(Epoch(after.0 + 1));
                adoption::vote(after, state, log);
            }
            Adoption::DropDoubt => adoption::drop_doubt(state, log),
        }
        self.follower.make_candidates_ask_again(&mut self.state);
        None
    }

    /// Sets the rate at which this node catches up; 0 means unlimited.
    pub fn set_catch_up(&mut self, bytes_per_s: u64) {
        self.follower.set_pace(bytes_per_s, &mut self.state);
    }

    /// Whether a hand-over to `to` could begin now; none if this node does not lead.
    pub fn can_promote(&self, to: NodeId, log: &dyn LogView) -> Option<bool> {
        let able = self.leader.can_promote(to, &self.state, log);
        self.leader.is_open().then_some(able)
    }

    /// Begins a hand-over to `to`. Returns false if that is not possible now.
    pub fn promote(&mut self, now: Time, to: NodeId, log: &dyn LogView) -> bool {
        self.state.set_time(now);
        self.leader.promote(to, &mut self.state, log)
    }

    /// This node is about to stop, and hands over if it can. Returns whether it is handing over.
    pub fn leave(&mut self, now: Time, log: &dyn LogView) -> bool {
        self.state.set_time(now);
        self.leader.leave(&mut self.state, log);
        self.hands_over()
    }

    /// The log closed for shutdown. Another candidate can take over before this process exits.
    pub fn stopped(&mut self, now: Time) {
        self.state.set_time(now);
        if self.state.config().electing {
            self.leader.resign("this node is stopping", &mut self.state);
        }
    }
}

// Queries.
impl Replica {
    /// This node's role for the log.
    pub fn role(&self) -> Role {
        match self.leader.phase() {
            _ if self.state.has_failed() => Role::Failed,
            _ if !self.state.is_started() => Role::Starting,
            _ if self.state.is_idle() => Role::Idle,
            Phase::Open => Role::Leader,
            Phase::Idle | Phase::Gathering if !self.leads() => Role::Follower,
            _ => Role::Opening,
        }
    }

    fn is_follower(&self) -> bool {
        !self.leads() && self.state.star_terms().is_some() && !self.state.is_idle()
    }

    fn leads(&self) -> bool {
        self.leader.leads(&self.state)
    }

    /// The leader, if this node knows one.
    pub fn leader(&self) -> Option<NodeId> {
        let own = self.leads().then_some(self.state.config().node);
        own.or(self.state.known_leader())
    }

    /// The epoch that this node leads, or else the last one it promised.
    pub fn epoch(&self) -> Epoch {
        if self.leader.is_open() {
            self.leader.epoch()
        } else {
            self.state.promise().epoch
        }
    }

    /// The open epoch of this node, or of a leader that it heard within `rpc_timeout`.
    pub fn epoch_known_open(&self, now: Time) -> Option<Epoch> {
        if self.state.is_idle() {
            return self.state.watched().map(|(_, epoch)| epoch);
        }
        let own = self.leader.is_open().then_some(self.leader.epoch());
        own.or(self.follower.epoch_known_open(now, &self.state))
    }

    /// Whether this new leader of a set may hold acknowledged records above its high watermark.
    pub fn awaits_first_commit(&self) -> bool {
        !self.state.config().mesh && self.leader.awaits_first_commit(&self.state)
    }

    /// Asks a majority whether this node still leads. Call it only as leader, and poll afterwards.
    pub fn ticket(&mut self) -> Ticket {
        self.leader.ticket(&self.state)
    }

    /// What the majority has answered so far.
    pub fn confirmation(&self, ticket: Ticket) -> Confirmation {
        self.leader.confirmation(ticket, &self.state)
    }

    /// Whether this leader is handing over. It takes no appends meanwhile.
    pub fn hands_over(&self) -> bool {
        self.leader.hands_over()
    }

    /// Whether no output is queued, and this replica only replicates.
    pub fn is_routine(&self) -> bool {
        !self.has_output() && !self.waits_for_space() && !self.leader.has_plans()
    }

    /// As leader: the end of the shortest copy that a connected follower is known to have.
    pub fn shortest_follower(&self) -> Option<BlockNo> {
        let links = self.leader.members().iter().map(|it| it.link());
        let connected = links.filter(|it| it.connection().is_some());
        connected.map(|it| it.matched()).min()
    }

    /// As leader: whether no majority takes further blocks, and a follower's disk is full.
    pub fn waits_for_space(&self) -> bool {
        !self.state.config().mesh && self.leader.waits_for_space(&self.state)
    }

    /// The promise in the checkpoint.
    pub fn promise(&self) -> Promise {
        self.state.promise()
    }

    /// The end of the committed blocks.
    pub fn high_watermark(&self) -> BlockNo {
        self.state.high_watermark()
    }

    /// The end of the blocks that this follower knows to equal its leader's.
    pub fn verified_end(&self) -> BlockNo {
        self.follower.verified_end()
    }

    /// A follower may trim earlier blocks: they are committed, and its leader trimmed them.
    pub fn leader_start(&self) -> BlockNo {
        let reported = self.follower.reported();
        reported.log_start.min(self.high_watermark())
    }

    /// The high watermark that the leader last reported; none unless this node follows.
    pub fn leader_committed(&self) -> Option<BlockNo> {
        let follows = self.state.is_started() && self.is_follower();
        follows.then_some(self.follower.reported().committed_end)
    }

    /// This follower's credit account.
    pub fn granted(&self) -> Account {
        self.follower.account()
    }

    /// Whether this follower is catching up at a limited rate.
    pub fn catches_up(&self) -> bool {
        self.follower.pace().due().is_some()
    }

    /// About how long that will still take.
    pub fn catch_up_left_us(&self, now: Time) -> Option<u64> {
        self.follower.pace().left_us(now)
    }

    /// The configured catch-up rate; 0 means unlimited.
    pub fn catch_up_bytes_per_s(&self) -> u64 {
        self.follower.pace().bytes_per_s()
    }

    /// Why this node cannot open its epoch yet.
    pub fn waits_for(&self) -> Option<&EpochWait> {
        match self.role() {
            Role::Opening => self.leader.waits_for(),
            _ => None,
        }
    }

    /// What this replica may have acknowledged and no longer holds.
    pub fn doubt(&self, now: Time) -> Option<DoubtView> {
        DoubtView::of(now, &self.state)
    }

    /// Records before this epoch may have been acknowledged, even if the leader lacks them.
    pub fn marked_epoch(&self) -> Epoch {
        self.state.marked()
    }

    /// The link from the leader; none if this node leads.
    pub fn following(&self, now: Time) -> Option<Following> {
        self.is_follower()
            .then(|| self.follower.view(now, &self.state))
    }

    /// Whether an operator has paused the link with `peer`; none if there is no such link.
    pub fn is_paused(&self, peer: NodeId) -> Option<bool> {
        if self.is_paused_for(peer) {
            return Some(true);
        }
        if self.leads() {
            return Some(self.leader.member(peer)?.link().is_paused_by_operator());
        }
        (Some(peer) == self.leader()).then(|| self.follower.pause() == Some(PauseReason::Manual))
    }

    /// The links to the followers; empty unless this node leads.
    pub fn links(&self, now: Time, log: &dyn LogView) -> Vec<LinkView> {
        if !self.leads() {
            return Vec::new();
        }
        let members = self.leader.members().iter();
        members
            .map(|member| link_view(member.link(), now, log))
            .collect()
    }
}

#[cfg(test)]
pub(crate) mod test_kit;
#[cfg(test)]
mod test_log;
#[cfg(test)]
mod tests;
