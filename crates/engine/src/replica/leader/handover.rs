//! Hands the leadership to another candidate without failing an append.
//!
//! The leader holds back new appends, waits until the successor has all blocks and they are
//! committed, and sends `TakeOver`. It resumes if the successor declines or does not take over
//! within an election timeout. A member whose version lacks `TakeOver` is never chosen.
//!
//! A leader hands over when an operator asks, when the preferred leader has caught up, when its own
//! disk is full, and before it stops. A leader whose disk hangs or fails cannot commit its last
//! blocks, so it skips the wait and sends `TakeOver` at once.

use super::member::{Member, has};
use crate::replica::turns::{Claim, Turn};
use crate::replica::{LogView, State};
use millrace_wire::body::TakeOver;
use millrace_wire::membership::roster::Group;
use millrace_wire::message::Message;
use millrace_wire::types::{BlockNo, Epoch, NodeId, Time};
use std::collections::BTreeMap;

/// Blocks that a member may lack and still count as caught up.
const CAUGHT_UP_BLOCKS: u64 = 64;

/// The hand-overs of one open epoch.
#[derive(Debug, Default)]
pub struct Handover {
    epoch: Epoch,
    attempt: Option<Attempt>,
    /// The turn of that attempt, unless an operator or a failing disk has caused it.
    turn: Option<Turn>,
    /// Since when the member that `seek_better_leader` chose has been caught up.
    caught_up_since: Option<Time>,
    /// When each member last failed to take over.
    declined_at: BTreeMap<NodeId, Time>,
}

#[derive(Clone, Copy, Debug)]
struct Attempt {
    to: NodeId,
    until: Time,
    /// `TakeOver` was sent.
    invited: bool,
}

impl Handover {
    pub fn new(epoch: Epoch) -> Handover {
        Handover {
            epoch,
            ..Handover::default()
        }
    }

    pub fn successor(&self) -> Option<NodeId> {
        self.attempt.map(|attempt| attempt.to)
    }

    pub fn due(&self) -> Option<Time> {
        self.attempt.map(|attempt| attempt.until)
    }

    /// Whether no hand-over runs or is being prepared.
    pub fn is_calm(&self) -> bool {
        self.attempt.is_none() && self.caught_up_since.is_none()
    }

    /// Whether a hand-over to `member` can begin now.
    pub fn can_begin(&self, member: &Member, state: &State, log: &dyn LogView) -> bool {
        let ready = member.link().is_healthy() && is_near_end(member.link().matched(), log);
        self.attempt.is_none() && ready && could_lead(member, self.epoch, state)
    }

    pub fn begin(&mut self, to: NodeId, state: &mut State) {
        assert_ne!(
            to,
            state.config().node,
            "a leader hands over to another node"
        );
        let until = state
            .now()
            .plus_us(state.election().patience.timeout_us(state.now()));
        self.attempt = Some(Attempt {
            to,
            until,
            invited: false,
        });
        state.notice(Message::HandOver, format!("handing over to node {to}"));
    }

    fn begin_in_turn(&mut self, to: NodeId, claim: Claim, state: &mut State) {
        // The turn ends with the attempt, which has its own deadline.
        self.turn = state.config().turns.take(claim, state.now());
        if self.turn.is_some() {
            self.begin(to, state);
        }
    }

    /// Continues the hand-over, or begins one if there is a better leader.
    pub fn advance(&mut self, members: &[Member], state: &mut State, log: &dyn LogView) {
        let Some(attempt) = self.attempt else {
            return self.seek_better_leader(members, state, log);
        };
        if state.now() >= attempt.until {
            return self.cancel(attempt.to, "did not take over in time", state);
        }
        let end = log.log_end();
        if attempt.invited || state.is_saving() || !log.is_sealed() || state.high_watermark() != end
        {
            return;
        }
        let ready = |m: &&Member| m.link().matched() == end && could_lead(m, self.epoch, state);
        if let Some(successor) = members.iter().filter(ready).find(|m| m.id() == attempt.to) {
            self.invite(successor, state);
        }
    }

    fn invite(&mut self, successor: &Member, state: &mut State) {
        if let (Some(attempt), Some(data)) = (&mut self.attempt, successor.link().connection()) {
            attempt.invited = true;
            state.send(data, TakeOver { epoch: self.epoch });
        }
    }

    /// `peer` answered `NoSpace`. Returns whether that declined a `TakeOver`.
    pub fn declined(&mut self, peer: NodeId, state: &mut State) -> bool {
        let invited = self.attempt.is_some_and(|it| it.invited && it.to == peer);
        if invited {
            let why = "cannot lead now: it is stopping, or its disk is full or hangs";
            self.cancel(peer, why, state);
        }
        invited
    }

    fn cancel(&mut self, to: NodeId, why: &str, state: &mut State) {
        (self.attempt, self.turn, self.caught_up_since) = (None, None, None);
        self.declined_at.insert(to, state.now());
        let text = format!("node {to} {why}; this node remains leader");
        state.notice(Message::HandOver, text);
    }

    /// A better leader is the preferred one or, while this node's disk is full, any other.
    fn seek_better_leader(&mut self, members: &[Member], state: &mut State, log: &dyn LogView) {
        let config = state.config();
        let best = members
            .iter()
            .filter(|member| log.is_full() || member.id() == config.leader)
            .filter(|m| self.is_willing(m, state) && is_near_end(m.link().matched(), log))
            .max_by_key(|member| (member.id() == config.leader, member.link().matched()));
        // Between starved nodes, a hand-over stops appends for seconds.
        let is_starved = state.election().patience.starved_us(state.now()).is_some();
        let Some(best) = best.filter(|_| log.is_full() || !is_starved) else {
            self.caught_up_since = None;
            return;
        };
        let since = *self.caught_up_since.get_or_insert(state.now());
        let wait_us = if log.is_full() {
            config.handover_us
        } else {
            state.election().preferred_wait_us(config)
        };
        if state.now().since_us(since) >= wait_us {
            self.begin_in_turn(best.id(), Claim::Quiet, state);
        }
    }

    /// Begins a hand-over to a node that may lead `group`, if one is ready.
    pub fn seek_among(
        &mut self,
        group: &Group,
        members: &[Member],
        state: &mut State,
        log: &dyn LogView,
    ) {
        let has_waited = |m: &Member| {
            let recent = |at: &Time| state.now().since_us(*at) < state.config().election_timeout_us;
            !self.declined_at.get(&m.id()).is_some_and(recent)
        };
        let able = members.iter().filter(|m| group.may_lead(m.id()));
        let able = able.filter(|m| self.can_begin(m, state, log) && has_waited(m));
        if let Some(best) = able.max_by_key(|m| (m.id() == group.leader, m.link().matched())) {
            self.begin_in_turn(best.id(), Claim::Quiet, state);
        }
    }

    /// Begins a hand-over before this node stops, if the other members form a majority.
    pub fn before_stop(&mut self, members: &[Member], state: &mut State, log: &dyn LogView) {
        if self.attempt.is_some() || !can_replace_leader(members.iter(), self.epoch, state) {
            return;
        }
        // Blocks in flight count as received. A high-latency link has many of them, but they drain
        // because the hand-over holds back new appends.
        let able = |m: &&Member| self.is_willing(m, state) && is_near_end(m.link().next(), log);
        let able = members.iter().filter(able);
        match able.max_by_key(|member| member.link().matched()) {
            Some(best) if log.is_awaited(state.now()) => self.begin(best.id(), state),
            Some(best) => self.begin_in_turn(best.id(), Claim::Leaving, state),
            None => {}
        }
    }

    /// Asks the member with the most blocks to take over now, which saves an election timeout. This
    /// is safe: the new leader must still win a majority.
    pub fn at_once(&mut self, members: &[Member], state: &mut State) {
        let able = members.iter().filter(|m| could_lead(m, self.epoch, state));
        if let Some(best) = able.max_by_key(|member| member.link().matched()) {
            self.begin(best.id(), state);
            self.invite(best, state);
        }
    }

    /// Whether to hand over to `member` without an operator's request. A member that declined is
    /// skipped for twice `handover_us`.
    fn is_willing(&self, member: &Member, state: &State) -> bool {
        let recent = |at: &Time| state.now().since_us(*at) < 2 * state.config().handover_us;
        let declined = self.declined_at.get(&member.id()).is_some_and(recent);
        !declined && member.link().is_healthy() && could_lead(member, self.epoch, state)
    }
}

/// Whether these members can elect a leader without the leader of `epoch`.
pub fn can_replace_leader<'a>(
    members: impl Iterator<Item = &'a Member> + Clone,
    epoch: Epoch,
    state: &State,
) -> bool {
    let timeout_us = state.config().election_timeout_us;
    let alive = members.filter(|member| state.now().since_us(member.alive_at()) < timeout_us);
    let able = alive.filter(|m| could_lead(m, epoch, state));
    state.config().has_majority(|node| has(able.clone(), node))
}

fn could_lead(member: &Member, epoch: Epoch, state: &State) -> bool {
    let follows = member.link().connection().is_some() && member.link().diverged_at().is_none();
    follows && member.counts(epoch) && state.config().is_candidate(member.id())
}

pub fn is_near_end(block: BlockNo, log: &dyn LogView) -> bool {
    block.0 + CAUGHT_UP_BLOCKS >= log.log_end().0
}
