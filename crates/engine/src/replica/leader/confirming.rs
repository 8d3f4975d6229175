//! Lets a leader prove that it still led at some moment, without a write and without a clock.
//!
//! A deposed leader may not know that it is deposed. So it takes a [`Ticket`], and sends a
//! heartbeat with a *stamp* above those of all earlier heartbeats. Members return the stamp with
//! their promise. Once a majority has returned it under this leader's epoch, no later epoch had
//! committed anything when the ticket was taken.
//!
//! A member has at most one such heartbeat in flight, so tickets that wait together share the next
//! one. If it is lost, the next regular heartbeat replaces it. `shard/confirming.rs` holds the
//! requests meanwhile.
//!
//! A lease would be cheaper, but would trust clocks. A pulse (`link/pulses.rs`) proves no promise,
//! so it does not count.

use super::member::{Member, Stage, has};
use crate::faults::{Fault, active};
use crate::replica::State;
use millrace_wire::body::{Ping, Pong};
use millrace_wire::types::{Epoch, NodeId};
use std::collections::BTreeMap;

/// The question whether this node still led `epoch` when it took the ticket.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Ticket {
    epoch: Epoch,
    stamp: u64,
}

/// The answer to a [`Ticket`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Confirmation {
    /// A majority has not answered yet.
    Pending,
    /// A majority has confirmed the leader.
    Confirmed,
    /// The ticket's epoch is over.
    Deposed,
    /// A sole candidate, which never steps down, has no connection to a majority.
    NoMajority,
}

/// The stamps of one log. A stamp is a `Ping::sent_at_us`, which every release returns unchanged.
#[derive(Debug, Default)]
pub struct Confirming {
    /// The stamp of the newest ticket.
    wanted: u64,
    /// The highest stamp sent for a ticket. Regular heartbeats carry the time.
    sent: u64,
    /// The highest stamp that a majority has returned.
    confirmed: u64,
    peers: BTreeMap<NodeId, Stamps>,
}

#[derive(Clone, Copy, Debug, Default)]
struct Stamps {
    sent: u64,
    returned: u64,
}

impl Confirming {
    /// A ticket that only a heartbeat sent from now on can confirm, even if the time stands still.
    pub fn ticket(&mut self, epoch: Epoch, state: &State) -> Ticket {
        let stamp = self.highest_stamp(state) + 1;
        self.wanted = stamp;
        Ticket { epoch, stamp }
    }

    fn highest_stamp(&self, state: &State) -> u64 {
        if active(Fault::ConfirmByEarlierHeartbeat) {
            return state.now().0.saturating_sub(state.config().heartbeat_us);
        }
        state.now().0.max(self.sent).max(self.confirmed)
    }

    /// Whether a ticket waits for a majority.
    pub fn is_wanted(&self) -> bool {
        self.wanted > self.confirmed
    }

    /// A member answered a heartbeat, and has promised this leader's epoch.
    pub fn on_pong(&mut self, peer: NodeId, pong: &Pong, state: &State) {
        // A stamp that was never sent must not confirm later tickets.
        if pong.sent_at_us <= state.now().0.max(self.sent) {
            let stamps = self.peers.entry(peer).or_default();
            stamps.returned = stamps.returned.max(pong.sent_at_us);
        }
    }

    /// Counts the answers, and sends `ping` to the voters that have none in flight. The majority is
    /// that of a commit: in a joint step it needs both halves, and a lost history does not count.
    pub fn advance(&mut self, mut ping: Ping, members: &[Member], state: &mut State) {
        let voters = members.iter().filter(|it| it.counts(ping.epoch));
        let stamps_of = |it: &Member| self.peers.get(&it.id()).copied().unwrap_or_default();
        let returned = voters.clone().map(|it| (it.id(), stamps_of(it).returned));
        let reached = state.config().reached_by_majority(self.wanted, returned);
        self.confirmed = self.confirmed.max(reached);
        if !self.is_wanted() {
            return;
        }
        ping.sent_at_us = ping.sent_at_us.max(self.wanted);
        for member in voters {
            let stamps = self.peers.entry(member.id()).or_default();
            let is_due = stamps.sent <= stamps.returned && stamps.returned < self.wanted;
            if is_due
                && state.config().is_voter(member.id())
                && let Some(connection) = member.heartbeat_connection()
            {
                stamps.sent = ping.sent_at_us;
                self.sent = self.sent.max(ping.sent_at_us);
                state.send(connection, ping.clone());
            }
        }
    }

    /// The answer to `ticket`, at the leader of the open `epoch`.
    pub fn answer(
        &self,
        ticket: Ticket,
        epoch: Epoch,
        members: &[Member],
        state: &State,
    ) -> Confirmation {
        let config = state.config();
        let connected = members.iter().filter(|it| it.stage() != Stage::Down);
        let is_connected = |node| node == config.node || has(connected.clone(), node);
        if ticket.epoch != epoch {
            Confirmation::Deposed
        } else if ticket.stamp <= self.confirmed || active(Fault::ConfirmAlone) {
            Confirmation::Confirmed
        } else if !config.electing && !config.has_majority(is_connected) {
            Confirmation::NoMajority
        } else {
            Confirmation::Pending
        }
    }
}
