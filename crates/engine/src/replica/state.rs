//! What all parts of a replica share: settings, time, promise, roster, high watermark and outputs.
//!
//! A promise or a roster counts only once it is on disk, and one save runs at a time. The time
//! never moves back. The high watermark does so only in `lose_copy` and `forget_commits`.

use super::election::doubts::TailReport;
use super::election::{Election, Heard};
use super::held::OwnTable;
use super::roster::Rosters;
use super::{Config, Output, Promise, SaveToken, StarTerms};
use crate::faults::{Fault, active};
use crate::trouble::{EpochWait, Trouble};
use millrace_wire::body::{Body, CreditLimits, Nack, ReplicaHistory};
use millrace_wire::code::Code;
use millrace_wire::doubt::Doubt;
use millrace_wire::membership::roster::Roster;
use millrace_wire::message::Message;
use millrace_wire::topology::Version;
use millrace_wire::types::{BlockNo, ConnectionId, Epoch, NodeId, Time};
use std::collections::VecDeque;

#[derive(Debug)]
pub struct State {
    config: Config,
    now: Time,
    promise: Promise,
    tail: TailReport,
    /// The doubt after a reboot, and when it expires. `tail` has the doubt from traces.
    reboot: Option<(Doubt, Time)>,
    /// The highest epoch that is known to be marked (`election/gathering.rs`).
    marked: Epoch,
    rosters: Rosters,
    saving: Option<(SaveToken, Promise, Option<Roster>)>,
    next_token: u64,
    high_watermark: BlockNo,
    started: bool,
    failed: bool,
    star_terms: Option<StarTerms>,
    /// See `Replica::set_missed_reign`.
    pub missed_reign: Option<Version>,
    pub held: OwnTable,
    election: Election,
    outputs: VecDeque<Output>,
}

impl State {
    pub fn new(config: Config) -> State {
        State {
            election: Election::new(&config),
            rosters: Rosters::new(&config),
            config,
            now: Time(0),
            promise: Promise {
                epoch: Epoch(0),
                leader: None,
                history: ReplicaHistory::Blank,
            },
            tail: TailReport::default(),
            reboot: None,
            marked: Epoch(0),
            saving: None,
            next_token: 0,
            high_watermark: BlockNo(0),
            started: false,
            failed: false,
            missed_reign: None,
            held: OwnTable::new(Default::default()),
            star_terms: Some(StarTerms::default()),
            outputs: VecDeque::new(),
        }
    }

    /// Adopts the promise and high watermark that recovery found.
    pub fn start(&mut self, promise: Promise, high_watermark: BlockNo) {
        assert!(!self.started, "a replica starts once");
        self.started = true;
        self.promise = promise;
        self.high_watermark = high_watermark;
        // Marks are not saved, so any election before this start may have made one.
        if !active(Fault::ForgetMark) {
            self.mark(promise.epoch);
        }
        self.start_timer();
    }

    /// Sets the election timer as at a start.
    pub fn start_timer(&mut self) {
        self.election.start(self.now, self.promise, &self.config);
    }

    pub fn is_started(&self) -> bool {
        self.started
    }

    /// A disk error closed the log.
    pub fn fail(&mut self) {
        self.failed = true;
    }

    pub fn has_failed(&self) -> bool {
        self.failed
    }

    pub fn is_running(&self) -> bool {
        self.started && !self.failed
    }

    /// None while the log is a mirror.
    pub fn star_terms(&self) -> Option<StarTerms> {
        self.star_terms
    }

    /// Returns whether the replica has entered or left a reign (a cluster's time as primary).
    pub fn set_star_terms(&mut self, star_terms: Option<StarTerms>) -> bool {
        let changes = star_terms.map(|it| it.reign) != self.star_terms.map(|it| it.reign);
        self.star_terms = star_terms;
        changes
    }

    /// Forgets all leaders. The preferred leader starts an election at once.
    pub fn restart_election(&mut self) {
        self.rosters.forget_leader();
        self.election = Election::new(&self.config);
        self.start_timer();
    }

    pub fn rosters(&self) -> &Rosters {
        &self.rosters
    }

    pub fn rosters_mut(&mut self) -> &mut Rosters {
        &mut self.rosters
    }

    /// Takes the voters and the preferred leader from the roster.
    pub fn follow_roster(&mut self) {
        self.config.follow(self.rosters.current());
    }

    /// Whether this node takes no part in the log.
    pub fn is_idle(&self) -> bool {
        self.started && self.rosters.is_idle(self.config.node)
    }

    pub fn config(&self) -> &Config {
        &self.config
    }

    /// The latest time that an input carried.
    pub fn now(&self) -> Time {
        self.now
    }

    pub fn set_time(&mut self, now: Time) {
        self.now = self.now.max(now);
    }

    pub fn election(&self) -> &Election {
        &self.election
    }

    pub fn election_mut(&mut self) -> &mut Election {
        &mut self.election
    }

    /// `node` leads `epoch`, or has this node's vote for it.
    pub fn hear(&mut self, node: NodeId, epoch: Epoch) {
        self.hear_at(self.now, node, epoch);
    }

    /// As [`State::hear`], for a sign of life that came earlier.
    pub fn hear_at(&mut self, at: Time, node: NodeId, epoch: Epoch) {
        self.election.hear(Heard { node, epoch, at }, &self.config);
    }

    /// A dial to `node` failed.
    pub fn unreachable(&mut self, node: NodeId) {
        self.election.unreachable(self.now, node, &self.config);
    }

    /// Another node that was recently heard as leader.
    pub fn heard_leader(&self) -> Option<Heard> {
        self.election.heard_except(self.now, self.config.node)
    }

    /// The sole candidate, even without a heartbeat; else another node recently heard as leader.
    pub fn known_leader(&self) -> Option<NodeId> {
        let heard = if self.is_idle() {
            self.watched().map(|(leader, _)| leader)
        } else {
            self.heard_leader().map(|heard| heard.node)
        };
        let sole_candidate = (!self.config.electing).then_some(self.config.leader);
        self.star_terms.and(sole_candidate.or(heard))
    }

    /// Whether [`State::known_leader`] is this node. A node that elects hears only of others.
    #[inline]
    pub fn is_known_leader(&self) -> bool {
        (!self.config.electing || self.is_idle()) && self.known_leader() == Some(self.config.node)
    }

    /// The leader of an idle log, and its open epoch. Such a log gets heartbeats only rarely.
    pub fn watched(&self) -> Option<(NodeId, Epoch)> {
        self.rosters.watched(self.now, 2 * self.config.rest_us())
    }

    /// The promise on disk.
    pub fn promise(&self) -> Promise {
        self.promise
    }

    /// Whether this replica has its whole history: all its votes and acknowledged blocks.
    pub fn is_whole(&self) -> bool {
        self.promise.history == ReplicaHistory::Whole
    }

    /// Whether this replica lost its history and has no other member to catch up from.
    pub fn is_alone_and_lost(&self) -> bool {
        self.config.voters == [self.config.node] && self.promise.history == ReplicaHistory::Lost
    }

    /// What this replica reports beside its position.
    pub fn tail(&self) -> TailReport {
        // A former leader that lost blocks is no witness of its epoch.
        let led = if self.is_whole() {
            self.tail.led
        } else {
            Epoch(0)
        };
        let of_reboot = self.reboot.map(|(doubt, _)| doubt);
        let doubt = self
            .tail
            .doubt
            .into_iter()
            .chain(of_reboot)
            .reduce(Doubt::merged);
        TailReport {
            led,
            doubt,
            ..self.tail
        }
    }

    pub fn start_tail(&mut self, doubt: Option<Doubt>, has_crashed: bool) {
        (self.tail.doubt, self.tail.has_crashed) = (doubt, has_crashed);
    }

    pub fn marked(&self) -> Epoch {
        self.marked
    }

    pub fn mark(&mut self, epoch: Epoch) {
        self.marked = self.marked.max(epoch);
    }

    /// This replica has opened `epoch`.
    pub fn note_led(&mut self, epoch: Epoch) {
        self.tail.led = epoch;
    }

    /// Doubts all of `epoch` for a while. Doubting one block would fail if the third voter lags.
    pub fn doubt_epoch(&mut self, epoch: Epoch) {
        let until = self.now.plus_us(self.config.crash_wait_us);
        self.reboot = Some((Doubt::of_whole_epoch(epoch), until));
    }

    /// When the doubt after a reboot expires.
    pub fn doubt_expires_at(&self) -> Option<Time> {
        self.reboot.map(|(_, until)| until)
    }

    /// The doubt from traces, which never expires.
    pub fn lasting_doubt(&self) -> Option<Doubt> {
        self.tail.doubt
    }

    pub fn end_doubt_of_reboot(&mut self) {
        if self.reboot.take().is_some() {
            self.push(Output::AcceptBoot);
        }
    }

    /// Nothing waits for the saves: a doubt that comes back only delays an election.
    pub fn end_doubts(&mut self, is_over: impl Fn(Doubt) -> bool) {
        if self.tail.doubt.take_if(|doubt| is_over(*doubt)).is_some() {
            self.push(Output::EndDoubt);
        }
        if self.reboot.is_some_and(|(doubt, _)| is_over(doubt)) {
            self.end_doubt_of_reboot();
        }
    }

    /// This replica durably holds every block that can have been committed before its start.
    pub fn caught_up(&mut self) {
        self.tail.has_crashed = false;
        self.end_doubts(|_| true);
    }

    /// Marks the history as lost. Unlike a promise, the mark takes effect before it is saved.
    pub fn lose_history(&mut self) {
        self.promise.history = ReplicaHistory::Lost;
        self.save(self.promise);
    }

    /// Deletes the log's blocks. If it `keeps` them, they go to `salvaged/`.
    pub fn lose_copy(&mut self, keeps: bool) {
        self.lose_history();
        (self.high_watermark, self.tail) = (BlockNo(0), TailReport::default());
        self.end_doubt_of_reboot();
        self.push(Output::Delete { keeps });
    }

    /// An operator has given up the blocks from `from` on.
    pub fn forget_commits(&mut self, from: BlockNo) {
        assert!(!self.is_whole(), "a voter keeps what it has acknowledged");
        self.high_watermark = self.high_watermark.min(from);
    }

    /// The reign in which the replica votes without taking blocks.
    pub fn witnessed_reign(&self) -> Option<Version> {
        let may_vote = self.star_terms.is_none() && !active(Fault::LeftBehindIsAbsent);
        self.missed_reign.filter(|_| may_vote)
    }

    /// Saves that the history is whole.
    pub fn save_whole(&mut self) {
        self.save(Promise {
            history: ReplicaHistory::Whole,
            ..self.promise
        });
    }

    pub fn is_saving(&self) -> bool {
        self.saving.is_some()
    }

    /// Saves `promise`, which counts after [`State::saved`].
    pub fn save(&mut self, promise: Promise) {
        self.save_both(promise, None);
    }

    /// Saves `roster`, which counts after [`State::saved`]. A blank log has then lost its history.
    pub fn save_roster(&mut self, roster: Roster) {
        let mut promise = self.promise;
        if promise.history == ReplicaHistory::Blank {
            promise.history = ReplicaHistory::Lost;
        }
        self.save_both(promise, Some(roster));
    }

    fn save_both(&mut self, promise: Promise, roster: Option<Roster>) {
        assert!(self.saving.is_none(), "one save at a time");
        assert!(
            promise.epoch >= self.promise.epoch,
            "a promise never goes back"
        );
        assert!(
            promise.history != ReplicaHistory::Blank,
            "a log with a checkpoint is not blank"
        );
        let token = SaveToken(self.next_token);
        self.next_token += 1;
        if let Some(roster) = roster.as_ref().or(self.rosters.to_save()) {
            self.push(Output::SaveRoster(Box::new(roster.clone())));
        }
        self.saving = Some((token, promise, roster));
        self.push(Output::Save { token, promise });
    }

    /// A save is on disk. Returns whether it had a new roster; none for a stale token.
    pub fn saved(&mut self, token: SaveToken) -> Option<bool> {
        let (_, promise, roster) = self.saving.take_if(|(saving, ..)| *saving == token)?;
        let is_new = roster.is_some();
        self.promise = promise;
        self.rosters.saved(roster);
        Some(is_new)
    }

    pub fn high_watermark(&self) -> BlockNo {
        self.high_watermark
    }

    pub fn commit(&mut self, end: BlockNo) {
        if end > self.high_watermark {
            self.high_watermark = end;
            self.push(Output::Committed { end });
        }
    }

    pub fn push(&mut self, output: Output) {
        self.outputs.push_back(output);
    }

    pub fn has_output(&self) -> bool {
        !self.outputs.is_empty()
    }

    pub fn next_output(&self) -> Option<&Output> {
        self.outputs.front()
    }

    pub fn pop(&mut self) -> Option<Output> {
        self.outputs.pop_front()
    }

    pub fn send(&mut self, connection: ConnectionId, body: impl Into<Body>) {
        let body = body.into();
        self.push(Output::Send { connection, body });
    }

    pub fn close(&mut self, connection: ConnectionId, code: Code) {
        self.push(Output::Close { connection, code });
    }

    pub fn notice(&mut self, message: Message, text: impl Into<String>) {
        let text = text.into();
        self.push(Output::Notice {
            message,
            text,
            trouble: None,
        });
    }

    pub fn notice_wait(&mut self, wait: EpochWait) {
        self.push(Output::Notice {
            message: wait.message(),
            text: String::new(),
            trouble: Some(Box::new(Trouble::Epoch(wait))),
        });
    }

    /// A refusal without hints or credit.
    pub fn nack(&self, code: Code, first: BlockNo, next: BlockNo) -> Nack {
        Nack {
            code: code.number(),
            first,
            next,
            promised: self.promise.epoch,
            hint_epoch: Epoch(0),
            hint_first: BlockNo(0),
            limits: CreditLimits::default(),
        }
    }
}
