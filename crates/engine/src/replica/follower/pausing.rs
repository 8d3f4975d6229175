//! Decides when an overloaded follower asks its leader to pause.
//!
//! The follower checks two rules twenty times per `rpc_timeout`:
//!
//! * `slow_disk`: a run has waited for the disk for half of `rpc_timeout`. The pause ends when no
//!   run waits any more.
//! * `high_load`: two checks in a row ran a tenth of `rpc_timeout` late. The pause ends with the
//!   first punctual check.
//!
//! During a pause the leader waits for acks without a timeout, so a slow follower stays connected.

use crate::replica::State;
use millrace_wire::body::PauseReason;
use millrace_wire::message::Message;
use millrace_wire::types::Time;

/// Checks per `rpc_timeout`.
const CHECKS: u64 = 20;
/// A check is late after `rpc_timeout` divided by this.
const LATE: u64 = 10;
/// A disk is slow after `rpc_timeout` divided by this.
const SLOW: u64 = 2;
/// Late checks in a row that mean high load. A single one may be a clock step.
const LATE_CHECKS: u32 = 2;

#[derive(Debug, Default)]
pub struct Pausing {
    reason: Option<PauseReason>,
    /// One of the two rules began the pause, not an operator, so it ends automatically.
    by_rule: bool,
    check_at: Time,
    late_checks: u32,
}

impl Pausing {
    pub fn reason(&self) -> Option<PauseReason> {
        self.reason
    }

    /// Begins a pause that no rule ends, or ends any pause.
    pub fn set(&mut self, reason: Option<PauseReason>) {
        (self.reason, self.by_rule) = (reason, false);
    }

    pub fn due(&self) -> Time {
        self.check_at
    }

    /// Restarts the checks for a new connection.
    pub fn restart(&mut self, state: &State) {
        self.check_at = state.now().plus_us(state.config().rpc_timeout_us / CHECKS);
        self.late_checks = 0;
    }

    /// Applies the rules, given when the oldest unwritten run arrived. Returns whether a pause
    /// began or ended.
    pub fn check(&mut self, oldest: Option<Time>, state: &mut State) -> bool {
        let (now, timeout_us) = (state.now(), state.config().rpc_timeout_us);
        if now < self.check_at {
            return false;
        }
        let late = now.since_us(self.check_at) > timeout_us / LATE;
        self.late_checks = if late { self.late_checks + 1 } else { 0 };
        self.check_at = now.next_period(timeout_us / CHECKS);
        let slow = oldest.is_some_and(|at| now.since_us(at) >= timeout_us / SLOW);
        self.reason = match self.reason {
            _ if state.has_failed() => return false,
            None if slow => Some(PauseReason::SlowDisk),
            None if self.late_checks >= LATE_CHECKS => Some(PauseReason::HighLoad),
            Some(PauseReason::SlowDisk) if self.by_rule && oldest.is_none() => None,
            Some(PauseReason::HighLoad) if self.by_rule && !late => None,
            _ => return false,
        };
        self.by_rule = true;
        let (message, request) = match self.reason {
            Some(_) if slow => (Message::PauseAsked, "pause, slow_disk: writes are too slow"),
            Some(_) => (Message::PauseAsked, "pause, high_load: too little CPU time"),
            None => (Message::PauseEnded, "resume"),
        };
        state.notice(message, format!("asking the leader to {request}"));
        true
    }
}
