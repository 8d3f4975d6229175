//! What a replica does once an operator has accepted the loss of its blocks or votes.
//!
//! `millrace recover` orders that while the node runs, and `--new-member` at its start.

use super::{LogView, Promise, State, fresh_epoch};
use millrace_wire::body::ReplicaHistory;
use millrace_wire::membership::roster::{Group, Roster, RosterStamp, Step};
use millrace_wire::message::Message;
use millrace_wire::types::Epoch;

/// Lets a voter without history vote again, in epochs far above `after` and all that it knows.
pub(super) fn vote(after: Epoch, state: &mut State, log: &dyn LogView) {
    let (config, promise) = (state.config(), state.promise());
    if state.is_whole() || !config.is_voter(config.node) {
        return;
    }
    let (end, last) = (log.log_end(), log.last_epoch());
    let text = format!("adopted the blocks below {end} as the complete log, as ordered");
    state.notice(Message::LogAdopted, text);
    let known = promise.epoch.max(last).max(state.rosters().stamp().epoch);
    state.save(Promise {
        epoch: fresh_epoch(known.max(after), state.now()),
        leader: None,
        history: ReplicaHistory::Whole,
    });
}

/// Replaces the roster without a majority. The log then moves from the `voters` to its `target`.
pub(super) fn enlist(after: Epoch, voters: Group, target: Group, state: &mut State) {
    let known = state.promise().epoch.max(state.rosters().stamp().epoch);
    let roster = Roster {
        stamp: RosterStamp {
            epoch: fresh_epoch(known.max(after), state.now()),
            count: 0,
        },
        step: if voters == target {
            Step::Stable
        } else {
            Step::Copying(target)
        },
        voters,
    };
    if roster.is_sound() && !state.rosters().is_fixed() {
        let text = format!("the roster is now {roster}, as ordered");
        state.notice(Message::RosterChanged, text);
        state.save_roster(roster);
    }
}

pub(super) fn drop_doubt(state: &mut State, log: &dyn LogView) {
    if state.tail().doubt.is_some() {
        let end = log.log_end();
        let text = format!("dropped the doubt about the blocks from {end} on, as ordered");
        state.notice(Message::LogAdopted, text);
        state.end_doubts(|_| true);
    }
}
