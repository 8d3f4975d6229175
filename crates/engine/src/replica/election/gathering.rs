//! How long a candidate waits for better logs after a crash.
//!
//! A crashed replica may have lost its last writes without a trace, and so without a doubt. Another
//! holder still has them. So while any voter reports a crash, a candidate waits `gather_us` for all
//! voters, and lets a better log go first. Both waits end, so a sick node cannot stall the set.

use crate::faults::{Fault, active};
use crate::replica::leader::member::Member;
use crate::replica::{Config, LogView, State};
use millrace_wire::types::Time;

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
        let mut voters = members.iter().filter(|it| config.is_voter(it.id()));
        let has_crash = state.tail().has_crashed || voters.clone().any(|it| it.tail().has_crashed);
        if !has_crash || active(Fault::NoGathering) {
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
        gathers && !all || defers && config.electing && voters.any(is_better)
    }
}
