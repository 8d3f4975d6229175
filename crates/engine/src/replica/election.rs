//! The election timer, and which leader this node hears.
//!
//! A candidate starts an election (`opening.rs`) after a random timeout without a heartbeat.
//! Timeouts come from a seed, so they are deterministic. This file only decides when a node starts
//! an election. Safety depends on the votes alone (`promises.rs`).
//!
//! A killed leader is replaced sooner. A follower that has lost all its connections with the leader
//! dials it. If that fails, the leader is *gone*, and the followers start elections in turn, a
//! twentieth of a timeout apart. One follower's mistake deposes nobody: a majority must have lost
//! the leader before any vote is requested.
//!
//! This file also counts how often the preferred leader lost leadership. Each further loss doubles
//! the time for which it must stay caught up before it leads again. Otherwise a node that keeps
//! crashing would cause one outage after another.

mod copying;
pub(super) mod doubts;
pub(super) mod fresh_epoch;
mod gathering;
pub(super) mod opening;
mod patience;
pub(super) mod promises;

#[cfg(test)]
mod opening_tests;
#[cfg(test)]
mod tests;

use super::{Config, Promise};
use millrace_wire::body::ReplicaHistory;
use millrace_wire::types::{Epoch, LogId, NodeId, Time};
use patience::Patience;

/// Election timeouts that a new member waits, so that members with blocks start an election first.
const NEW_MEMBER_TIMEOUTS: u64 = 4;
/// One loss is forgotten for each `STEADY_WAITS * handover_us` as leader (ten minutes by default).
const STEADY_WAITS: u64 = 60;
/// Most losses that are counted.
const LOSSES_MAX: u64 = 16;

/// Turns to start an election that fit into the shortest timeout.
const TURNS: u64 = 20;
/// Requests for a member's position in that time, while the member still hears a gone leader.
const HURRIED_REFRESHES: u64 = 100;

/// A sign of life from a leader, or from the candidate that has this node's vote.
#[derive(Clone, Copy, Debug)]
pub struct Heard {
    pub node: NodeId,
    pub epoch: Epoch,
    pub at: Time,
}

/// A leader that has lost its connections and takes no new one.
#[derive(Clone, Copy, Debug)]
struct Gone {
    node: NodeId,
    at: Time,
    /// This node has let another candidate go first. It does so only once, because that candidate
    /// may be unable to win.
    has_deferred: bool,
}

/// Orders the candidates that succeed `gone`: by id, starting after it.
pub fn turn(node: NodeId, gone: NodeId) -> (bool, NodeId) {
    (node <= gone, node)
}

#[derive(Debug, Default)]
pub struct Election {
    random: u64,
    shortest_us: u64,
    pub patience: Patience,
    due: Time,
    heard: Option<Heard>,
    /// The leader that this node dials, to find out whether it is gone.
    suspect: Option<NodeId>,
    gone: Option<Gone>,
    preferred_leads_since: Option<Time>,
    preferred_losses: u64,
}

impl Election {
    pub fn new(config: &Config) -> Election {
        let LogId { origin, shard } = config.log;
        let log = u64::from(origin.0) << 16 ^ u64::from(shard.0);
        Election {
            random: config.seed ^ log.rotate_left(24) ^ u64::from(config.node.0).rotate_right(8),
            shortest_us: config.election_timeout_us,
            patience: Patience::new(config.election_timeout_us),
            ..Election::default()
        }
    }

    /// Starts the timer after recovery. The preferred leader starts an election at once. On a log
    /// that never had an epoch, it waits `first_election_us`, and the other members twice that and
    /// one extra timeout.
    pub fn start(&mut self, now: Time, promise: Promise, config: &Config) {
        let first_us = config.first_election_us * u64::from(promise.epoch.0 == 0);
        if config.new_member && promise.history == ReplicaHistory::Blank {
            self.wait(now.plus_us(NEW_MEMBER_TIMEOUTS * self.shortest_us));
        } else if config.leader == config.node {
            self.due = now.plus_us(first_us);
        } else if promise.epoch.0 == 0 {
            self.wait(now.plus_us(2 * first_us + self.shortest_us));
        } else {
            self.wait(now);
        }
    }

    /// A timeout between the shortest and twice that (splitmix64).
    pub fn draw(&mut self) -> u64 {
        self.random = self.random.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut word = self.random;
        word = (word ^ (word >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        word = (word ^ (word >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        self.shortest_us + (word ^ (word >> 31)) % self.shortest_us.max(1)
    }

    /// When this node starts an election unless it hears a leader.
    pub fn due(&self) -> Time {
        self.due
    }

    /// Restarts the timer.
    pub fn wait(&mut self, now: Time) {
        // Without a leader to wait for, a longer timeout would only put off the election.
        let extra_us = self
            .heard
            .map_or(0, |_| self.patience.timeout_us(now) - self.shortest_us);
        self.due = now.plus_us(self.draw() + extra_us);
    }

    /// Restarts the timer with a quarter of a timeout: the log probably has no leader.
    pub fn wait_shortly(&mut self, now: Time) {
        self.due = now.plus_us(self.draw() / 4);
    }

    /// Lets the timer expire soon, because another candidate waits for this node.
    pub fn hurry(&mut self, now: Time) {
        self.due = self.due.min(now.plus_us(self.draw() / TURNS));
    }

    /// Restarts the timer after this node's candidacy or leadership has ended.
    pub fn retry(&mut self, now: Time) {
        match self.gone(now) {
            Some(_) => self.wait_shortly(now),
            None => self.wait(now),
        }
    }

    /// How long a candidate waits before it requests the members' positions again.
    pub fn refresh_us(&mut self, now: Time) -> u64 {
        match self.gone(now) {
            Some(_) => (self.shortest_us / HURRIED_REFRESHES).max(1),
            // The answers must arrive before they are requested again.
            None => (self.draw() + self.patience.timeout_us(now) - self.shortest_us) / 4,
        }
    }

    /// This node has no connection with its leader any more, and dials it.
    pub fn suspect(&mut self, leader: NodeId) {
        self.suspect = Some(leader);
    }

    /// A dial to `node` failed. If that is the suspected leader, this node awaits its turn.
    pub fn unreachable(&mut self, now: Time, node: NodeId, config: &Config) {
        if self.suspect.take_if(|leader| *leader == node).is_none() {
            return;
        }
        self.forget(node);
        self.gone = Some(Gone {
            node,
            at: now,
            has_deferred: false,
        });
        let own = turn(config.node, node);
        let earlier = config.voters.iter().filter(|it| turn(**it, node) < own);
        let wait_us = earlier.count() as u64 * self.shortest_us / TURNS;
        self.due = self.due.min(now.plus_us(wait_us));
    }

    /// The leader that was found gone within the shortest timeout, unless one was heard since.
    pub fn gone(&self, now: Time) -> Option<NodeId> {
        let is_recent = |gone: &Gone| now.since_us(gone.at) < self.shortest_us;
        self.gone.filter(is_recent).map(|gone| gone.node)
    }

    /// True once for each gone leader.
    pub fn may_defer(&mut self) -> bool {
        let defer = |gone: &mut Gone| !core::mem::replace(&mut gone.has_deferred, true);
        self.gone.as_mut().is_some_and(defer)
    }

    pub fn hear(&mut self, heard: Heard, config: &Config) {
        if heard.node == config.leader {
            self.preferred_leads_since.get_or_insert(heard.at);
        } else if let Some(since) = self.preferred_leads_since.take() {
            let cancelled = heard.at.since_us(since) / (STEADY_WAITS * config.handover_us.max(1));
            let losses = self.preferred_losses.saturating_sub(cancelled) + 1;
            self.preferred_losses = losses.min(LOSSES_MAX);
        }
        (self.heard, self.suspect, self.gone) = (Some(heard), None, None);
        self.wait(heard.at);
    }

    /// `node` no longer leads.
    pub fn forget(&mut self, node: NodeId) {
        self.heard.take_if(|heard| heard.node == node);
    }

    /// The leader heard within the shortest timeout, unless it is `node`.
    pub fn heard_except(&self, now: Time, node: NodeId) -> Option<Heard> {
        self.heard.filter(|heard| {
            heard.node != node && now.since_us(heard.at) < self.patience.timeout_us(now)
        })
    }

    /// How long the preferred leader must stay caught up before it is handed the leadership.
    pub fn preferred_wait_us(&self, config: &Config) -> u64 {
        let doublings = self.preferred_losses.saturating_sub(1);
        let longest_us = config.handover_most_us.max(config.handover_us);
        (config.handover_us << doublings).min(longest_us)
    }
}
