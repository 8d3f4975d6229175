//! Settings of a replica, and what follows from them: candidates and majorities.
//!
//! A *candidate* is a member that may lead. With elections on, every member is one. A mesh log, a
//! set of one or two, and a set with elections off have a *sole candidate*. It opens an epoch like
//! any candidate, but no other node can replace it, so three rules differ:
//!
//! * Members treat it as leader even without heartbeats. It never waits for an election timeout.
//! * If it loses its majority, it does not step down (it has no lease) and still accepts appends.
//! * It gets votes even if its log is behind. So it waits up to `gather_us` for all members to
//!   answer, and copies the most up-to-date voter's log before it opens the epoch.

use crate::faults::{Fault, active};
use crate::limits;
use crate::types::{BlockNo, Epoch, LogId, NodeId};
use crate::wire::body::CreditLimits;
use crate::wire::topology::Version;

/// Settings of a replica. Times in microseconds.
#[derive(Clone, Debug)]
pub struct Config {
    /// The log.
    pub log: LogId,
    /// This node.
    pub node: NodeId,
    /// The preferred leader, which is always a candidate.
    pub leader: NodeId,
    /// Whether the other members are candidates too. Needs a set of at least three.
    pub electing: bool,
    /// Members of the set, this node among them.
    pub members: Vec<NodeId>,
    /// The operator confirms that a blank disk means a new member, not lost data.
    pub new_member: bool,
    /// Whether the log belongs to a mesh: only its origin leads, and no replica truncates it.
    pub mesh: bool,
    /// Credit that this node grants to its leader.
    pub initial_credit: CreditLimits,
    /// The rate at which this node catches up; 0 means unlimited.
    pub catch_up_bytes_per_s: u64,
    /// Largest run of blocks in one frame, padded bytes; a larger block goes alone.
    pub run_bytes: u64,
    /// Silence after which a link counts as disconnected.
    pub rpc_timeout_us: u64,
    /// Longest time between two attempts to connect.
    pub retry_backoff_us: u64,
    /// Time between two heartbeats.
    pub heartbeat_us: u64,
    /// How long the first election of a new log is put off.
    pub first_election_us: u64,
    /// How many of its newest blocks a leader remembers, to measure the lag of its links.
    pub held_blocks: usize,
    /// How long a starting leader waits for all members before a majority is enough.
    pub gather_us: u64,
    /// Shortest election timeout; the longest is twice that.
    pub election_timeout_us: u64,
    /// How long the preferred leader must have been caught up before it is handed the leadership.
    pub handover_us: u64,
    /// Upper bound on that time, which doubles with each lost leadership.
    pub handover_most_us: u64,
    /// Seed of the election timeouts.
    pub seed: u64,
}

impl Config {
    pub(super) fn is_candidate(&self, member: NodeId) -> bool {
        self.electing || member == self.leader
    }

    /// Whether a candidate may get a vote. Electing a sole candidate that is behind is safe: it
    /// copies the most up-to-date log among its voters before it opens the epoch.
    pub(super) fn is_electable(&self, up_to_date: bool) -> bool {
        up_to_date || !self.electing
    }

    /// How long an idle data connection may be silent before it gets a heartbeat. The answer then
    /// has four fifths of the timeout to arrive.
    pub(super) fn data_quiet_us(&self) -> u64 {
        self.rpc_timeout_us / 5
    }

    /// The time between the heartbeats of a resting log.
    pub(super) fn rest_us(&self) -> u64 {
        self.heartbeat_us * u64::from(crate::limits::HEARTBEATS_TO_COMPARE)
    }

    pub(super) fn majority(&self) -> usize {
        self.members.len() / 2 + 1
    }

    /// How many other members form a quorum when one member has lost its history. That many overlap
    /// every earlier majority in at least one member besides the one with the loss.
    pub(super) fn majority_of_others(&self) -> usize {
        self.members.len() + 1 - self.majority()
    }

    /// The highest value reached by a majority that includes this node. Absent members count as 0.
    pub(super) fn reached_by_majority<T: Copy + Default + Ord>(
        &self,
        own: T,
        others: impl Iterator<Item = T>,
    ) -> T {
        // This runs for every event, so it must not allocate.
        let mut values = [T::default(); limits::MAX_NODES];
        let values = &mut values[..self.members.len()];
        for (slot, value) in values.iter_mut().zip(others.chain([own])) {
            *slot = value;
        }
        values.sort_unstable();
        values[values.len() - self.majority()].min(own)
    }
}

/// The conditions that a star imposes on a replica. The default applies without a star.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Membership {
    /// The topology version that made this cluster the primary. Replicas vote for and follow each
    /// other only if their reigns are equal.
    pub reign: Version,
    /// Bits 16 to 19 of every epoch that this set opens, so that no two clusters share an epoch.
    pub slot: Option<u8>,
    /// Blocks from here on are never committed: the next primary writes its own there.
    pub commit_limit: Option<BlockNo>,
}

impl Membership {
    /// The lowest epoch from `least` on that this set may open; none if there is none.
    pub(super) fn epoch_from(&self, least: u32) -> Option<Epoch> {
        let epoch = match self.slot.map(u32::from) {
            Some(slot) if least >> 16 & 15 != slot && !active(Fault::EpochWithoutSlot) => {
                let first = least >> 20 << 20 | slot << 16;
                if first > least {
                    first
                } else {
                    first + (1 << 20)
                }
            }
            _ => least,
        };
        (epoch <= limits::EPOCH_MAX).then_some(Epoch(epoch))
    }
}
