//! One heartbeat for all idle logs that two cores share.
//!
//! A core with many logs sends a *pulse* on each control connection, as often as a log would send a
//! heartbeat. A core that hears pulses sends them too. An idle log whose members all pulse *rests*:
//! it counts pulses as heartbeats, and sends a real one only every few seconds. A busy log counts
//! them too, because its heartbeats may wait for a turn (`replica/turns.rs`).
//!
//! A pulse is no event for the logs, or it would cost as much as their heartbeats. The shell shows
//! [`Pulses`] to a log before each event instead. When a connection falls silent, the shell sends
//! its logs a timer event, and their usual timeouts run from the last pulse.
//!
//! A rest ends by itself after a few seconds, because a core has a pulse even if one of its logs
//! has failed.

use crate::faults::{Fault, active};
use millrace_wire::types::{ConnectionId, Time};
use std::collections::BTreeMap;

/// A connection is silent once this many pulses are missing.
const MISSED: u64 = 3;
/// A core with so many logs waits for one more, because a silence wakes them all.
const LOGS_PER_MISS: u64 = 1024;

/// The pulses that one core has heard.
#[derive(Debug)]
pub struct Pulses {
    period_us: u64,
    silent_after_us: u64,
    heard: BTreeMap<ConnectionId, Heard>,
}

#[derive(Clone, Copy, Debug)]
struct Heard {
    at: Time,
    /// The logs were told of the silence that followed.
    is_told: bool,
}

/// The last pulse of one connection.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct LastPulse {
    /// When it came; 0 if none did.
    pub at: Time,
    /// The connection is not silent. A log may rely on a timer event when that changes.
    pub is_fresh: bool,
}

impl Pulses {
    /// For pulses that are `period_us` apart.
    pub fn new(period_us: u64) -> Pulses {
        Pulses {
            period_us,
            silent_after_us: MISSED * period_us,
            heard: BTreeMap::new(),
        }
    }

    /// The core has so many logs. They still learn of a silence before their leases end.
    pub fn fit(&mut self, logs: usize, election_timeout_us: u64) {
        let spare = (election_timeout_us / self.period_us).saturating_sub(2 * MISSED);
        let missed = MISSED + spare.min(logs as u64 / LOGS_PER_MISS);
        self.silent_after_us = missed * self.period_us;
    }

    /// A pulse arrived.
    pub fn hear(&mut self, now: Time, connection: ConnectionId) {
        let (at, is_told) = (now, false);
        self.heard.insert(connection, Heard { at, is_told });
    }

    /// Whether the other end sends pulses, and so expects some.
    pub fn comes_on(&self, connection: ConnectionId) -> bool {
        self.heard.contains_key(&connection)
    }

    /// Call this after the logs have learned that the connection is gone.
    pub fn forget(&mut self, connection: ConnectionId) {
        self.heard.remove(&connection);
    }

    /// The connections that have fallen silent since the last call.
    pub fn take_silent(&mut self, now: Time) -> Vec<ConnectionId> {
        let mut silent = Vec::new();
        if active(Fault::IgnoreSilence) {
            return silent;
        }
        for (connection, heard) in &mut self.heard {
            if now.since_us(heard.at) > self.silent_after_us && !heard.is_told {
                heard.is_told = true;
                silent.push(*connection);
            }
        }
        silent
    }

    /// The last pulse on a member's control connection, if it has one.
    pub fn last(&self, now: Time, connection: Option<ConnectionId>) -> LastPulse {
        let heard = connection.and_then(|connection| self.heard.get(&connection));
        heard.map_or_else(LastPulse::default, |heard| LastPulse {
            at: heard.at,
            is_fresh: !heard.is_told && now.since_us(heard.at) <= self.silent_after_us,
        })
    }
}
