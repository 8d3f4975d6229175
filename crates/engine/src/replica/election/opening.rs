//! Opening an epoch: the one way in which a node becomes leader.
//!
//! A candidate asks where each member's log ends (*positions*, the pre-vote) and picks an epoch
//! above all that it has seen. It then collects *promises* (votes), copies the blocks it lacks, and
//! appends the epoch's first block; see [`Phase`]. A replica's *history* is its votes and acked
//! blocks. In a set, its vote counts only if that history is *whole*, that is, none of it is lost
//! (`may_vote` has the exceptions). After a crash, `doubts.rs` and `gathering.rs` add conditions.
//! A log is new (*founding*) only if every member answered and none holds a block.
//!
//! Every kind of cluster takes these same steps, so there is one protocol to test. The pre-vote
//! keeps a node that returns from deposing a working leader: a member that hears a leader supports
//! no candidate.
//!
//! A mesh leader opens its epoch alone, so it stays available in a partition. If it may have lost
//! blocks, it first asks all other nodes and copies the longest log: it must not reuse offsets that
//! they hold.
//!
//! `promises.rs` has the voter's side. `leader.rs` has the leader's work in an open epoch.

use super::copying::{self, Copying, Progress};
use super::doubts::{self, Objection};
use super::fresh_epoch::fresh_epoch;
use super::gathering::{self, Gathering};
use crate::faults::{Fault, active};
use crate::link::Backoff;
use crate::replica::admit::Run;
use crate::replica::leader::member::{Member, Stage, has};
use crate::replica::turns::{Claim, Turn};
use crate::replica::{LogView, Output, Promise, State, Verdict};
use crate::trouble::{EpochWait, Lack};
use core::cmp::Reverse;
use millrace_wire::block::BlockHeader;
use millrace_wire::body::{Nack, Position, ReplicaHistory, Where};
use millrace_wire::code::Code;
use millrace_wire::limits::MAX_NODES;
use millrace_wire::message::Message;
use millrace_wire::types::{BlockNo, Epoch, NodeId, Time};

/// A mesh leader that lost its disk skips this many epochs. It may have opened epochs that no other
/// node heard of, and must not use their numbers again.
const UNHEARD_EPOCHS: u32 = 1 << 16;

/// Election timeouts after which a log loses its turn.
const TURN_TIMEOUTS: u64 = 4;

/// The steps towards an open epoch, in order.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Phase {
    /// This node neither leads nor tries to.
    #[default]
    Idle,
    /// The members report their positions.
    Gathering,
    /// The candidate saves its vote for itself.
    Saving,
    /// The members vote.
    Voting,
    /// The winner copies the blocks it lacks.
    Copying,
    /// The winner waits until its log is durable, then saves its history as whole.
    Settling,
    /// The epoch's first block is being appended.
    Appending,
    /// The leader takes appends.
    Open,
}

/// This node's attempt to lead.
#[derive(Debug, Default)]
pub struct Opening {
    phase: Phase,
    /// The epoch being opened, from `Saving` on.
    epoch: Epoch,
    /// When the positions were requested; from `Voting` on, when the votes were.
    since: Time,
    /// The highest epoch heard of while gathering.
    highest: Epoch,
    founding: bool,
    gathering: Gathering,
    /// The voters that had promised when the voters without history were last asked again.
    asked_after: Option<Vec<NodeId>>,
    /// The old leader is handing over, so members that still get its heartbeats count as voters.
    invited: bool,
    turn: Option<Turn>,
    /// Delays the next attempt after a failed copy.
    backoff: Backoff,
    not_before: Time,
    /// When to request the positions again.
    refresh_at: Option<Time>,
    advanced_at: Time,
    /// The index of the member to copy from, and the progress of the copy.
    copying: Option<(usize, Copying)>,
    /// That member does not have the best log, so the attempt begins again after the copy.
    is_detour: bool,
    /// Fetches that each member refused since it last sent blocks. Refusals suggest damage.
    refused_fetches: [u32; MAX_NODES],
    /// What this attempt waits for, once that was logged.
    waits_for: Option<EpochWait>,
}

impl Opening {
    pub fn phase(&self) -> Phase {
        self.phase
    }

    pub fn epoch(&self) -> Epoch {
        self.epoch
    }

    pub fn has_won(&self) -> bool {
        self.phase > Phase::Voting
    }

    pub fn waits_for(&self) -> Option<&EpochWait> {
        self.waits_for.as_ref()
    }

    pub fn start(&mut self, invited: bool, state: &mut State) {
        self.invited = invited;
        self.schedule_refresh(state);
        self.gather(state.now(), 0);
    }

    pub fn stop(&mut self) {
        (self.phase, self.copying, self.turn) = (Phase::Idle, None, None);
    }

    /// Takes a turn for an election. False if none is free.
    pub fn take_turn(&mut self, claim: Claim, state: &State) -> bool {
        let longest_us = TURN_TIMEOUTS * state.config().election_timeout_us;
        let until = state.now().plus_us(longest_us);
        let turn = state.config().turns.take(claim, until);
        turn.map(|turn| self.turn = Some(turn)).is_some()
    }

    /// Frees the turn once the epoch has its first commit, or the time is over.
    pub fn free_turn(&mut self, has_committed: bool, now: Time) {
        self.turn.take_if(|it| has_committed || it.is_over(now));
    }

    fn gather(&mut self, now: Time, delay_us: u64) {
        self.phase = Phase::Gathering;
        self.since = now;
        self.not_before = now.plus_us(delay_us);
        self.highest = Epoch(0);
        (self.gathering, self.asked_after) = (Gathering::default(), None);
        self.waits_for = None;
    }

    /// Schedules the next request for positions. They go stale only if another node can lead.
    fn schedule_refresh(&mut self, state: &mut State) {
        let now = state.now();
        let at = now.plus_us(state.election_mut().refresh_us(now));
        self.refresh_at = state.config().electing.then_some(at);
    }

    /// A member has promised `epoch`, so the next epoch must be higher.
    pub fn note_epoch(&mut self, epoch: Epoch) {
        self.highest = self.highest.max(epoch);
    }

    /// Whether this attempt must end because another node leads `epoch`.
    pub fn yields_to(&self, epoch: Epoch) -> bool {
        match self.phase {
            Phase::Idle => false,
            Phase::Gathering => !self.invited,
            Phase::Saving | Phase::Voting => epoch >= self.epoch,
            _ => epoch > self.epoch,
        }
    }

    /// When this node must step down or end its candidacy; never if it is the only candidate.
    ///
    /// A candidate must win within one election timeout. A leader's *lease* expires one election
    /// timeout after a majority last answered a heartbeat or acknowledged blocks.
    ///
    /// The lease only lets clients find the new leader. Safety rests on durable promises, never on
    /// time.
    pub fn expires_at(&self, members: &[Member], state: &State) -> Option<Time> {
        let config = state.config();
        let since = match self.phase {
            _ if !config.electing => return None,
            Phase::Gathering if self.invited => self.since,
            Phase::Idle | Phase::Gathering | Phase::Saving => return None,
            Phase::Voting => self.since,
            _ => {
                let voters = members.iter().filter(|member| member.counts(self.epoch));
                let confirmed = voters.map(|member| (member.id(), member.lease_from()));
                self.since
                    .max(config.reached_by_majority(state.now(), confirmed))
            }
        };
        Some(since.plus_us(state.election().patience.lease_us(state.now())))
    }

    /// When the positions were requested, or the votes if it has come so far.
    pub fn since(&self) -> Time {
        self.since
    }

    /// When [`Opening::advance`] can make progress without any input.
    pub fn due(&self, state: &State) -> Option<Time> {
        let gathered_at = Some(self.since.plus_us(state.config().gather_us));
        let [for_all, for_better] = self.gathering.ends(state.config());
        let not_before = Some(self.not_before);
        let times = match self.phase {
            Phase::Gathering => [
                gathered_at,
                not_before,
                self.refresh_at,
                for_all,
                for_better,
            ],
            Phase::Voting => [gathered_at, None, None, None, None],
            _ => return None,
        };
        times
            .into_iter()
            .flatten()
            .filter(|at| *at > self.advanced_at)
            .min()
    }

    /// Asks a member for its position or for its promise, if either is due.
    pub fn ask(&self, members: &mut [Member], index: usize, state: &mut State, log: &dyn LogView) {
        let epoch = match members[index].stage() {
            Stage::Connected => Epoch(0),
            Stage::Known if self.may_ask_promise(&members[index], members, state) => self.epoch,
            Stage::Known if self.phase == Phase::Open => {
                let why = "the follower lost its history; a majority of the others must confirm \
                           this leader";
                return members[index].link_mut().delay(why);
            }
            _ => return,
        };
        let request = Where {
            epoch,
            log_end: log.log_end(),
            founding: u8::from(self.founding && epoch.0 > 0),
            last_epoch: log.last_epoch(),
            won: u8::from(self.has_won()),
        };
        members[index].ask(request, state);
    }

    fn may_ask_promise(&self, member: &Member, members: &[Member], state: &State) -> bool {
        match self.phase {
            Phase::Idle | Phase::Gathering | Phase::Saving => false,
            Phase::Voting if member.has_refused(self.epoch) => false,
            _ if self.phase != Phase::Open && !state.config().is_voter(member.id()) => false,
            Phase::Open if member.is_whole() => true,
            _ if self.founding || may_vote(member, state) => true,
            // The member lost its history, so it may have forgotten a vote for a newer leader. A
            // deposed leader must not catch it up. To rule that out, enough other members must
            // answer a heartbeat that was sent after the member reported its loss.
            Phase::Open => {
                let others = members.iter().filter(|other| other.counts(self.epoch));
                let confirmed = others.filter(|other| other.confirmed_at() >= member.known_at());
                let config = state.config();
                config.meets_every_majority(|it| it == config.node || has(confirmed.clone(), it))
            }
            _ => false,
        }
    }

    /// Goes as far towards an open epoch as is possible now.
    pub fn advance(&mut self, members: &mut [Member], state: &mut State, log: &dyn LogView) {
        self.advanced_at = state.now();
        if self.phase == Phase::Gathering {
            self.refresh_positions(members, state);
            self.count_positions(members, state, log);
        }
        if self.phase == Phase::Voting {
            self.count_votes(members, state, log);
        }
        if state.held.is_saving() {
            return;
        }
        if self.phase == Phase::Copying {
            self.copy(members, state, log);
        }
        if self.phase == Phase::Settling {
            self.settle(members, state, log);
        }
    }

    fn refresh_positions(&mut self, members: &mut [Member], state: &mut State) {
        if self.refresh_at.is_some_and(|at| at <= state.now()) {
            self.schedule_refresh(state);
            // After a leader's death the requests are frequent, so they go only to members that
            // have not noticed it yet. The others' answers must last until a majority is complete.
            let is_hurried = state.election().gone(state.now()).is_some();
            let is_stale = |at: &Position| !is_hurried || at.hears_leader != 0;
            let known = members.iter_mut().filter(|m| m.stage() == Stage::Known);
            for member in known.filter(|m| m.position().is_some_and(is_stale)) {
                member.rewind(Stage::Connected);
            }
        }
    }

    fn has_waited(&self, state: &State) -> bool {
        state.now().since_us(self.since) >= state.config().gather_us
    }

    /// Whether to keep waiting for all members, even with a majority. A sole candidate waits to
    /// find the most up-to-date log. On a new log every candidate waits, because a member that
    /// misses the first vote is treated as having lost its history.
    fn waits_for_all(&self, state: &State) -> bool {
        (self.founding || !state.config().electing) && !self.has_waited(state)
    }

    fn count_positions(&mut self, members: &[Member], state: &mut State, log: &dyn LogView) {
        let connected = members.iter().filter(|m| m.stage() >= Stage::Connected);
        self.gathering
            .note_connected(is_enough(connected, state), state.now());
        if state.is_saving() || state.rosters().is_busy() || state.now() < self.not_before {
            return;
        }
        let (config, rosters) = (state.config(), state.rosters());
        let is_known = |m: &&Member| m.stage() == Stage::Known && config.is_voter(m.id());
        let known = members.iter().filter(is_known);
        let answered = known.clone().count();
        let all = answered + 1 == config.voters.len();
        self.founding = all && is_new_log(members, state, log) && rosters.may_found(config.node);
        if self.founding {
            return self.choose_epoch(members, state, log);
        }
        let voters = known.clone().filter(|m| self.would_vote(m, state, log));
        let may_explain = all || self.has_waited(state);
        if !is_enough(voters.clone(), state) {
            if may_explain && self.waits_for.is_none() {
                let wait = explain_wait(members, answered, voters.count(), state);
                self.log_wait(wait, state);
            }
            return;
        }
        if !all && self.waits_for_all(state)
            || !self.invited && self.gathering.waits(all, members, state, log)
        {
            return;
        }
        let is_unanimous =
            all && voters.clone().count() == known.filter(|m| may_vote(m, state)).count();
        match objection(voters, members, state, log) {
            None => self.choose_epoch(members, state, log),
            Some(Objection::Unproven(..)) if is_unanimous => self.choose_epoch(members, state, log),
            Some(objection) if may_explain => self.log_objection(objection, members, state),
            Some(_) => {}
        }
    }

    /// Logs the objection, unless it is the last one logged or some answers are on their way.
    fn log_objection(&mut self, objection: Objection, members: &[Member], state: &mut State) {
        let voters = members.iter().filter(|m| state.config().is_voter(m.id()));
        let absent = voters.filter(|m| m.position().is_none()).map(Member::id);
        let absent: Vec<NodeId> = absent.collect();
        let is_lasting = !absent.is_empty() || matches!(objection, Objection::Proven(..));
        let (Objection::Proven(node, doubt) | Objection::Unproven(node, doubt)) = objection;
        let wait = EpochWait::Doubt(node, doubt, absent);
        if is_lasting && self.waits_for() != Some(&wait) {
            self.waits_for = None;
            self.log_wait(wait, state);
        }
    }

    fn would_vote(&self, member: &Member, state: &State, log: &dyn LogView) -> bool {
        let agrees = |position: &Position| {
            let behind = (log.last_epoch(), log.log_end()) < (position.last_epoch, position.next);
            let free = position.hears_leader == 0 || self.invited;
            free && state.config().is_electable(state.is_whole() && !behind)
        };
        may_vote(member, state) && member.position().is_some_and(agrees)
    }

    fn log_wait(&mut self, wait: EpochWait, state: &mut State) {
        if self.waits_for.is_none() {
            state.notice_wait(wait.clone());
            self.waits_for = Some(wait);
        }
    }

    fn choose_epoch(&mut self, members: &[Member], state: &mut State, log: &dyn LogView) {
        // Logs that have waited for a node would all go on at once when it returns.
        let has_turn = self.turn.as_ref().is_some_and(|it| !it.is_blind());
        let needs_turn = state.config().electing && !self.invited && !has_turn;
        if needs_turn && !self.take_turn(Claim::of(log, state.now()), state) {
            return;
        }
        let positions = members.iter().filter_map(Member::position);
        // The epoch must also exceed the roster's stamp. This leader's roster then wins over an
        // earlier leader's unfinished change, even one from another branch of a star.
        let highest = positions
            .flat_map(|position| [position.promised, position.last_epoch])
            .chain([state.promise().epoch, log.last_epoch()])
            .chain([
                state.rosters().stamp().epoch,
                Epoch(state.config().skipped_epochs),
            ])
            .chain(after_lost_votes(members, state, log))
            .fold(self.highest, Epoch::max);
        let (history, step) = if state.is_whole() || self.founding {
            (ReplicaHistory::Whole, 1)
        } else if state.config().mesh {
            (ReplicaHistory::Lost, UNHEARD_EPOCHS)
        } else {
            (ReplicaHistory::Lost, 1)
        };
        let star_terms = state.star_terms().unwrap_or_default();
        let Some(epoch) = star_terms.epoch_from(highest.0 + step) else {
            let wait = match star_terms.epoch_from(log.last_epoch().0 + step) {
                Some(_) => EpochWait::LastEpochPromised(highest),
                None => EpochWait::EpochsUsed(highest),
            };
            return self.log_wait(wait, state);
        };
        assert!(
            epoch > state.promise().epoch,
            "a candidate never reuses an epoch"
        );
        self.epoch = epoch;
        self.phase = Phase::Saving;
        self.waits_for = None;
        state.save(Promise {
            epoch: self.epoch,
            leader: Some(state.config().node),
            history,
        });
    }

    pub fn saved(&mut self, state: &State) {
        if self.phase == Phase::Saving && state.promise().epoch == self.epoch {
            (self.phase, self.since) = (Phase::Voting, state.now());
        }
    }

    /// Whether the votes open the epoch.
    fn is_elected(&mut self, members: &mut [Member], state: &mut State, log: &dyn LogView) -> bool {
        let undecided = members.iter().any(|member| match member.stage() {
            Stage::Known => self.may_ask_promise(member, members, state),
            stage => stage == Stage::Promising,
        });
        let voters = members.iter().filter(|member| has_voted(member, state));
        if !is_enough(voters.clone(), state) || undecided && self.waits_for_all(state) {
            return false;
        }
        match objection(voters, members, state, log) {
            None => true,
            Some(Objection::Unproven(node, doubt)) if self.is_unanimous(members, state) => {
                state.notice(Message::DoubtDropped, doubts::explain_drop(node, &doubt));
                true
            }
            Some(objection) => {
                self.log_objection(objection, members, state);
                false
            }
        }
    }

    /// Whether every voter has promised, or has reported after those promises that it has no
    /// history. An earlier report is stale: the voter may have caught up and acknowledged since.
    fn is_unanimous(&mut self, members: &mut [Member], state: &State) -> bool {
        let (config, mut promised, mut others) = (state.config(), Vec::new(), Vec::new());
        for member in members.iter_mut().filter(|m| config.is_voter(m.id())) {
            match member.stage() {
                Stage::Promised => promised.push(member.id()),
                Stage::Known if !may_vote(member, state) && !active(Fault::BlankIsAbsent) => {
                    others.push(member);
                }
                _ => return false,
            }
        }
        let is_fresh = self.asked_after.as_ref() == Some(&promised) || active(Fault::StalePosition);
        if others.is_empty() || is_fresh {
            return !active(Fault::DoubtNeverYields);
        }
        self.asked_after = Some(promised);
        others.into_iter().for_each(|m| m.rewind(Stage::Connected));
        false
    }

    fn count_votes(&mut self, members: &mut [Member], state: &mut State, log: &dyn LogView) {
        if !self.is_elected(members, state, log) {
            return;
        }
        self.waits_for = None;
        let voters = members
            .iter()
            .enumerate()
            .filter(|(_, m)| has_voted(m, state));
        let dead_ends = copying::dead_ends(members, &self.refused_fetches, state, log);
        let sources = voters
            .filter(|(_, it)| it.link().diverged_at().is_none() && !dead_ends.contains(&it.id()));
        let own = (log.last_epoch(), log.log_end());
        let ahead = sources.filter_map(|(index, member)| {
            let at = member.position().expect("a promise carries a position");
            let end = (at.last_epoch, at.next);
            (end > own).then_some((index, end, at.log_start))
        });
        let end = ahead.clone().map(|(_, end, _)| end).fold(own, Ord::max);
        // Where the best log is damaged, a shorter one may have the blocks.
        let usable = ahead.filter(|(_, at, _)| *at == end || !active(Fault::NoDetour));
        let source = usable.min_by_key(|&(index, end, start)| {
            (
                self.refused_fetches[index],
                Reverse(end),
                start,
                Reverse(index),
            )
        });
        if gathering::leaves_voter_out(end, members, state) {
            state.mark(self.epoch);
        }
        (self.phase, self.founding) = (Phase::Settling, false);
        if let Some((index, source_end, _)) = source
            && let Some(copying) = Copying::start(&members[index], self.epoch, state, log)
        {
            self.is_detour = source_end < end;
            (self.phase, self.copying) = (Phase::Copying, Some((index, copying)));
        }
    }

    fn copy(&mut self, members: &mut [Member], state: &mut State, log: &dyn LogView) {
        let (index, copying) = self.copying.as_mut().expect("set with the phase");
        let source = &mut members[*index];
        let peer = source.id();
        match copying.advance(source, state, log) {
            Progress::Ready | Progress::Fetching => return,
            Progress::Done if self.is_detour => self.retry(members, state),
            Progress::Done => self.phase = Phase::Settling,
            Progress::Failed => self.retry(members, state),
            // Only this node can lead its mesh log, so it continues without the diverged source.
            Progress::Diverged(at) if state.config().mesh => {
                source.link_mut().diverge(at);
                let text = format!(
                    "node {peer} holds other blocks of this node's log at block {at}; nothing is \
                     deleted"
                );
                state.notice(Message::LogsDiverged, text);
                (self.phase, self.since) = (Phase::Voting, state.now());
            }
            Progress::Diverged(at) => {
                let text = format!(
                    "cannot lead: node {peer}, the most up-to-date member, holds other blocks at \
                     block {at}"
                );
                state.notice(Message::CannotLead, text);
                self.retry(members, state);
            }
        }
        self.copying = None;
    }

    fn retry(&mut self, members: &mut [Member], state: &State) {
        for member in members {
            member.rewind(Stage::Known);
        }
        let delay_us = self.backoff.failed(state.config().retry_backoff_us);
        self.gather(state.now(), delay_us);
    }

    pub fn on_run(
        &mut self,
        member: &mut Member,
        run: &Run,
        headers: Option<&[BlockHeader]>,
        state: &mut State,
        log: &dyn LogView,
    ) -> Verdict {
        let Some((index, copying)) = &mut self.copying else {
            return Verdict::Ignore;
        };
        if copying.awaits(member) {
            self.refused_fetches[*index] = 0;
        }
        copying.on_run(member, run, headers, state, log)
    }

    /// Returns whether the `Nack` refused the fetch in flight.
    pub fn on_nack(
        &mut self,
        member: &mut Member,
        nack: &Nack,
        state: &mut State,
        log: &dyn LogView,
    ) -> bool {
        let Some((index, copying)) = self.copying.as_mut().filter(|(_, c)| c.awaits(member)) else {
            return false;
        };
        member.link_mut().await_answer(None);
        if !copying.step_back(nack, log) {
            self.refused_fetches[*index] += 1;
            let code = Code::from_number(nack.code).unwrap_or(Code::Unsupported);
            member.fail(code, state);
        }
        true
    }

    fn settle(&mut self, members: &[Member], state: &mut State, log: &dyn LogView) {
        if log.is_truncating() || state.is_saving() {
            return;
        }
        match log.damaged_from() {
            // Earlier damage in the same segment must be repaired first.
            Some(from) if !log.can_truncate(from) => {}
            Some(from) if self.was_never_committed(from, members, state) => {
                state.push(Output::Truncate { from });
            }
            // The damaged block may be committed: wait for its repair.
            Some(_) => {}
            None if log.durable_end() < log.log_end() => {}
            None if !state.is_whole() => state.save_whole(),
            None => {
                assert!(
                    state.promise().epoch >= self.epoch,
                    "the leader's own vote is on disk"
                );
                self.phase = Phase::Appending;
                state.push(Output::AppendEpoch { epoch: self.epoch });
            }
        }
    }

    /// The epoch's first block is sealed.
    pub fn opened(&mut self) {
        assert_eq!(self.phase, Phase::Appending, "an epoch opens once");
        self.phase = Phase::Open;
        self.backoff.succeeded();
    }

    /// Whether too few members can hold `block` for it to be committed. A voter with a whole
    /// history whose log ends before the block has never acknowledged it, unless its doubt reaches
    /// that far. If all other voters lack the block, doubts do not count.
    pub fn was_never_committed(&self, block: BlockNo, members: &[Member], state: &State) -> bool {
        let lacks = |member: &Member| {
            member.stage() == Stage::Promised
                && member.counts(self.epoch)
                && member.link().matched() <= block
                && member.position().is_some_and(|at| at.next <= block)
        };
        let config = state.config();
        let all_lack = members
            .iter()
            .filter(|m| config.is_voter(m.id()))
            .all(lacks);
        let is_sure = |member: &Member| member.tail().doubt.is_none_or(|doubt| doubt.end <= block);
        let lacking = members
            .iter()
            .filter(|m| lacks(m) && (all_lack || is_sure(m)));
        !config.mesh && !config.could_commit(|node| !has(lacking.clone(), node))
    }
}

fn has_voted(member: &Member, state: &State) -> bool {
    member.stage() == Stage::Promised && may_vote(member, state)
}

/// Whether the member's vote counts. In a mesh it counts even after a lost history: the log has
/// only one candidate, so the member cannot have forgotten a vote for another. The same holds in a
/// set of two if the candidate is whole: the candidate was part of every earlier majority.
fn may_vote(member: &Member, state: &State) -> bool {
    let config = state.config();
    let is_pair = config.voters.len() == 2 && !config.electing;
    config.is_voter(member.id())
        && (member.is_whole() || config.mesh || is_pair && state.is_whole())
}

/// The epochs to skip if a voter was declared complete with `--new-member`, although the log has
/// blocks. That voter may have been the only witness of later epochs.
fn after_lost_votes(members: &[Member], state: &State, log: &dyn LogView) -> Option<Epoch> {
    let positions = members.iter().filter_map(Member::position);
    let own = (
        state.promise().history,
        state.promise().epoch,
        log.last_epoch(),
    );
    let all = positions.map(|at| (at.history, at.promised, at.last_epoch));
    let mut all = all.chain([own]);
    let last = all.clone().map(|(.., last)| last).max()?;
    // Empty nodes copy the blocks of a restored node, but not the epochs that it skips.
    let lacks_restored = state.star_terms().is_some_and(|it| it.is_leaving)
        && all.clone().all(|(_, promised, _)| promised == Epoch(0))
        && !active(Fault::CopiesReuseEpoch);
    let is_adopted = all.any(|it| it == (ReplicaHistory::Whole, Epoch(0), Epoch(0)));
    ((is_adopted || lacks_restored) && last > Epoch(0)).then(|| fresh_epoch(last, state.now()))
}

/// Whether the votes of these other members open an epoch.
fn is_enough<'a>(voters: impl Iterator<Item = &'a Member> + Clone, state: &State) -> bool {
    are_enough(
        &|node| node == state.config().node || has(voters.clone(), node),
        state,
    )
}

/// Whether the nodes that fulfil `votes` open an epoch. This node may be one of them.
fn are_enough(votes: &dyn Fn(NodeId) -> bool, state: &State) -> bool {
    let config = state.config();
    match (config.mesh, state.is_whole()) {
        // No other node ever writes a mesh log.
        (true, true) => true,
        // Any member may hold what this node lost.
        (true, false) => config.voters.iter().all(|node| votes(*node)),
        (false, true) => config.has_majority(votes),
        (false, false) => config.meets_every_majority(|node| node != config.node && votes(node)),
    }
}

/// The doubt, if any, that keeps these other members and this node from opening an epoch.
fn objection<'a>(
    voters: impl Iterator<Item = &'a Member> + Clone,
    members: &[Member],
    state: &State,
    log: &dyn LogView,
) -> Option<Objection> {
    let votes = |node| node == state.config().node || has(voters.clone(), node);
    let is_enough =
        |counts: &dyn Fn(NodeId) -> bool| are_enough(&|node| votes(node) && counts(node), state);
    doubts::objection(voters.clone(), members, is_enough, state, log)
}

/// Whether no member holds a block or lost its history, and at least one is blank.
fn is_new_log(members: &[Member], state: &State, log: &dyn LogView) -> bool {
    let positions = members.iter().filter_map(Member::position);
    let others = positions.map(|position| (position.next, position.history));
    let mut all = others.chain([(log.log_end(), state.promise().history)]);
    all.clone()
        .all(|(end, history)| end == BlockNo(0) && history != ReplicaHistory::Lost)
        && all.any(|(_, history)| history == ReplicaHistory::Blank)
}

/// Why a candidate has too few voters.
fn explain_wait(members: &[Member], answered: usize, voters: usize, state: &State) -> EpochWait {
    let is_in_star = state.star_terms().is_some_and(|it| it.slot.is_some());
    if state.is_alone_and_lost() {
        return if is_in_star {
            EpochWait::LostInStar
        } else if state.rosters().is_fixed() {
            EpochWait::Lost
        } else {
            EpochWait::LostShard(state.config().log.shard)
        };
    }
    let others = state.config().voters.len() - 1;
    let blank = |at: &Position| at.history == ReplicaHistory::Blank;
    let lack = if state.config().mesh {
        Lack::WholeMesh
    } else if answered < others {
        Lack::Answers
    } else if is_in_star && !members.iter().any(Member::is_whole) {
        Lack::PrimaryLost
    } else if !state.is_whole() {
        Lack::OwnHistory
    } else if members.iter().all(|m| m.position().is_some_and(blank)) {
        Lack::OthersBlank
    } else {
        Lack::Majority
    };
    EpochWait::Votes {
        others,
        answered,
        voters,
        lack,
    }
}
