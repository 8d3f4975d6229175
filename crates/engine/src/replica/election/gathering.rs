//! How long a candidate waits for better logs after a crash.
//!
//! A crashed replica may have lost its last writes without a trace, and so without a doubt. Another
//! holder still has them. So while any voter reports a crash, a candidate waits `gather_us` for all
//! voters, and lets a better log go first. Both waits end, so a sick node cannot stall the set.
//!
//! A winner that goes on without such a holder *marks* its epoch. Followers learn the mark, and
//! keep the records of earlier epochs that they must truncate: those may have been acknowledged. A
//! replica that starts takes its last epoch as marked.

use crate::faults::{Fault, active};
use crate::replica::leader::member::Member;
use crate::replica::{Config, LogView, State};
use millrace_wire::types::{BlockNo, Epoch, Time};

/// The waits of one attempt to lead.
#[derive(Clone, Copy, Debug, Default)]
pub struct Gathering {
    /// Since when enough voters are connected. The waits count from then: the candidate may have
    /// been alone for long.
    since: Option<Time>,
}

impl Gathering {
    pub fn note_connected(&mut self, are_enough: bool, now: Time) {
        self.since = are_enough.then(|| self.since.unwrap_or(now));
    }

    /// When the two waits end.
    pub fn ends(&self, config: &Config) -> [Option<Time>; 2] {
        // The better node needs up to two timeouts to start an election, and then gathers too.
        let deferral_us = 2 * (config.gather_us + 2 * config.election_timeout_us);
        [config.gather_us, deferral_us].map(|us| Some(self.since?.plus_us(us)))
    }

    /// Whether the candidate must still wait. `all` voters may have answered.
    pub fn waits(&self, all: bool, members: &[Member], state: &State, log: &dyn LogView) -> bool {
        let config = state.config();
        if !has_crash(members, state) || active(Fault::NoGathering) {
            return false;
        }
        let own = (log.last_epoch(), log.log_end());
        let is_better = |it: &Member| {
            it.is_whole()
                && it
                    .position()
                    .is_some_and(|at| (at.last_epoch, at.next) > own)
        };
        let [gathers, defers] = self.ends(config).map(|end| Some(state.now()) < end);
        gathers && !all || defers && config.electing && voters(members, state).any(is_better)
    }
}

/// Whether the winner, whose log will end at `best`, must mark its epoch.
pub fn leaves_voter_out(best: (Epoch, BlockNo), members: &[Member], state: &State) -> bool {
    let may_hold_more = |it: &Member| {
        it.position()
            .is_none_or(|at| (at.last_epoch, at.next) > best)
    };
    let is_risky = has_crash(members, state) || active(Fault::MarkEveryEpoch);
    is_risky && voters(members, state).any(may_hold_more) && !active(Fault::NoMark)
}

fn has_crash(members: &[Member], state: &State) -> bool {
    state.tail().has_crashed || voters(members, state).any(|it| it.tail().has_crashed)
}

fn voters<'a>(members: &'a [Member], state: &State) -> impl Iterator<Item = &'a Member> {
    members.iter().filter(|it| state.config().is_voter(it.id()))
}
