//! The voter's rules: which epoch a replica promises, and to which node.
//!
//! A `Where` with an epoch requests a promise, which is this replica's vote. The promise is on disk
//! before the answer leaves, and it fences all lower epochs. A replica that lost its history says
//! so in its answer, and its vote does not count. `follower.rs` sends the answers.
//!
//! Such a replica may have forgotten blocks that it acknowledged, so its vote could help elect a
//! leader that lacks acknowledged records.
//!
//! A mirror that has missed its own cluster's promotion votes as a *witness*. It has acknowledged
//! nothing in that reign, so it answers as an empty log would. It confirms the winner's heartbeats,
//! but takes none of its blocks: its own may be the last copy of the old primary's.

use crate::faults::{Fault, active};
use crate::link::credit::NOTHING;
use crate::replica::{LogView, Promise, State};
use millrace_wire::body::{CreditLimits, Position, ReplicaHistory, Where};
use millrace_wire::code::Code;
use millrace_wire::membership::roster::RosterStamp;
use millrace_wire::topology::Version;
use millrace_wire::types::{BlockNo, ConnectionId, Epoch, NodeId};

/// A request for this replica's position (epoch 0) or promise.
#[derive(Clone, Debug)]
pub struct Request {
    pub connection: ConnectionId,
    pub peer: NodeId,
    pub body: Where,
    pub reign: Version,
    /// The stamp of the sender's roster.
    pub stamp: RosterStamp,
}

impl Request {
    /// Whether the answer must wait for recovery, a save or a deletion.
    pub fn must_wait(&self, state: &State) -> bool {
        let rosters = state.rosters();
        // No roster is saved until the member list arrives. Meanwhile only its senders wait.
        let is_concerned = !rosters.is_fixed() || self.stamp > rosters.stamp();
        let is_busy = rosters.is_busy() && is_concerned && !forgets_roster(state);
        !state.is_started() || state.is_saving() || is_busy
    }

    /// Allows one vote per epoch, for a candidate that is electable (Raft, section 5.4.1).
    pub fn check(&self, state: &State, log: &dyn LogView) -> Result<(), Code> {
        if state.has_failed() {
            return Err(Code::LogFailed);
        }
        if self.must_wait(state) {
            return Ok(());
        }
        // Otherwise former voters, which missed the newer roster, could elect a leader.
        if self.stamp < state.rosters().stamp() && !active(Fault::VoteForOlderRoster) {
            return Err(Code::StaleRoster);
        }
        if !state.config().is_candidate(self.peer) || state.is_idle() {
            return Err(Code::WrongNode);
        }
        // A node that missed a forced promotion must not have its records truncated by a leader of
        // the new reign.
        let is_witness = self.is_to_witness(state);
        let is_in_reign = state.star_terms().map(|it| it.reign) == Some(self.reign);
        if !is_in_reign && !is_witness {
            return Err(Code::OtherReign);
        }
        let (promised, epoch) = (state.promise(), self.body.epoch);
        if epoch.0 == 0 {
            return Ok(());
        }
        // An epoch has one winner. A replica follows the winner even if it voted for another node.
        let won = self.body.won != 0;
        let other = promised.leader.is_some_and(|node| node != self.peer);
        let taken = epoch == promised.epoch && other && !won && !active(Fault::GrantTwoVotes);
        if (epoch < promised.epoch || taken) && !active(Fault::ForgetFence) {
            return Err(Code::StaleEpoch);
        }
        // If damage hides the epoch of the voter's last block, no candidate counts as up to date.
        let last = log.log_end().previous();
        let up_to_date = last.is_none_or(|last| log.epoch_of(last).is_some())
            && (self.body.last_epoch, self.body.log_end) >= (log.last_epoch(), log.log_end());
        let is_electable = state.config().is_electable(up_to_date || is_witness);
        if !won && epoch != promised.epoch && !is_electable {
            return Err(Code::LogBehind);
        }
        Ok(())
    }

    /// The promise that must be saved before the answer.
    pub fn promise_to_save(&self, state: &State, log: &dyn LogView) -> Option<Promise> {
        if self.body.epoch.0 == 0 || self.body.epoch < state.promise().epoch {
            return None;
        }
        let is_new_log = self.body.founding != 0 && log.log_end() == BlockNo(0);
        let history = match state.promise().history {
            // A new log has no history to lose.
            ReplicaHistory::Blank if is_new_log => ReplicaHistory::Whole,
            ReplicaHistory::Blank => ReplicaHistory::Lost,
            history => history,
        };
        let promise = Promise {
            epoch: self.body.epoch,
            leader: Some(self.peer),
            history,
        };
        (promise != state.promise()).then_some(promise)
    }

    /// Whether this replica answers as a witness. A sole candidate would not ask again after an
    /// answer without a vote.
    pub fn is_to_witness(&self, state: &State) -> bool {
        state.witnessed_reign() == Some(self.reign)
            && (self.body.won, self.body.founding) == (0, 0)
            && (state.is_whole() || state.config().electing)
    }

    /// The answer of a witness. Damage may hide that it holds the promotion after all.
    pub fn empty_position(state: &State, log: &dyn LogView) -> Position {
        Position {
            // No promise and no block would pass for a `--new-member`.
            promised: state.promise().epoch.max(Epoch(1)),
            last_epoch: Epoch(0),
            last_crc: 0,
            next: BlockNo(0),
            durable_end: BlockNo(0),
            committed_end: BlockNo(0),
            log_start: BlockNo(0),
            history: match state.is_whole() && log.damaged_from().is_none() {
                true => ReplicaHistory::Whole,
                false => ReplicaHistory::Lost,
            },
            hears_leader: 0,
            limits: NOTHING,
        }
    }

    pub fn answer(&self, limits: CreditLimits, state: &State, log: &dyn LogView) -> Position {
        // A leader that asks for positions has stepped down, so do not report it as a live leader.
        let leader = state.election().heard_except(state.now(), self.peer);
        Position {
            promised: state.promise().epoch,
            last_epoch: log.last_epoch(),
            last_crc: log.crc_before(log.log_end()),
            next: log.log_end(),
            durable_end: log.durable_end(),
            committed_end: state.high_watermark(),
            log_start: log.log_start(),
            history: state.promise().history,
            hears_leader: u8::from(leader.is_some()),
            limits,
        }
    }
}

/// The deliberate fault `whole_without_roster`.
pub fn forgets_roster(state: &State) -> bool {
    active(Fault::WholeWithoutRoster)
        && !state.is_whole()
        && state.config().is_voter(state.config().node)
}
