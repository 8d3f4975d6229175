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
//!
//! The roster (`roster.rs`) says who votes. During the joint step of a move, every majority needs
//! both of its *halves*.

use super::CoreTurns;
use crate::faults::{Fault, active};
use millrace_wire::body::CreditLimits;
use millrace_wire::limits;
use millrace_wire::membership::roster::{ClusterNodes, Roster, Step};
use millrace_wire::topology::Version;
use millrace_wire::types::{BlockNo, Epoch, LogId, NodeId, Time};

/// Settings of a replica. Times in microseconds.
#[derive(Clone, Debug)]
pub struct Config {
    /// The log that is replicated. Blocks of any other log are refused.
    pub log: LogId,
    /// This node.
    pub node: NodeId,
    /// The preferred leader, which is always a candidate.
    pub leader: NodeId,
    /// Whether the other members are candidates too. Needs a set of at least three.
    pub electing: bool,
    /// Whether the preferred leader stays the sole candidate, however many nodes vote.
    pub has_fixed_leader: bool,
    /// The nodes whose votes and acks count. In a joint step, those of both halves.
    pub voters: Vec<NodeId>,
    /// The two groups of `voters` in a joint step.
    pub halves: Option<[Vec<NodeId>; 2]>,
    /// The nodes of the member list; none while the configuration names the nodes.
    pub cluster_nodes: Option<ClusterNodes>,
    /// The operator confirms that a blank disk means a new member, not lost data.
    pub new_member: bool,
    /// Whether the log belongs to a mesh: only its origin leads, and a conflict never truncates it.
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
    /// The turns that the logs of this core share.
    pub turns: CoreTurns,
    /// No epoch up to this one is opened.
    pub skipped_epochs: u32,
    /// How many of its newest blocks a leader remembers, to measure the lag of its links.
    pub held_blocks: usize,
    /// How long a starting leader waits for all members before a majority is enough.
    pub gather_us: u64,
    /// How long a voter doubts its whole epoch after an unclean stop and a reboot.
    pub crash_wait_us: u64,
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
    /// Replaces voters and preferred leader. Without a roster, no node votes or leads.
    pub(super) fn follow(&mut self, roster: Option<&Roster>) {
        (self.voters, self.halves) = (Vec::new(), None);
        (self.leader, self.electing) = (NodeId(0), true);
        match roster.map(|it| (it, &it.step)) {
            Some((roster, Step::Joint(target))) => {
                self.halves = Some([roster.voters.nodes.clone(), target.nodes.clone()]);
                (self.voters, self.leader) = (roster.holders(), target.leader);
            }
            Some((Roster { voters, .. }, _)) => {
                self.voters.clone_from(&voters.nodes);
                self.leader = voters.leader;
                self.electing = voters.elects() && !self.has_fixed_leader;
            }
            None => {}
        }
    }

    pub(super) fn is_voter(&self, node: NodeId) -> bool {
        self.voters.contains(&node)
    }

    pub(super) fn is_candidate(&self, node: NodeId) -> bool {
        node == self.leader || self.electing && self.is_voter(node)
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
        self.heartbeat_us * u64::from(millrace_wire::limits::HEARTBEATS_TO_COMPARE)
    }

    /// When a rest that begins now ends. The logs of a crowded core wake in groups, not at once.
    pub(super) fn end_of_rest(&self, now: Time) -> Time {
        let group = usize::from(self.log.shard.0) / limits::CROWDED_LOGS;
        let shift_us = group as u64 * self.heartbeat_us;
        Time(now.plus_us(shift_us).next_period(self.rest_us()).0 - shift_us)
    }

    fn halves(&self) -> &[Vec<NodeId>] {
        let single = core::slice::from_ref(&self.voters);
        self.halves.as_ref().map_or(single, |halves| halves)
    }

    /// For each half: how many of its voters fulfil `counts`, and its size.
    fn tally(&self, counts: impl Fn(NodeId) -> bool) -> impl Iterator<Item = (usize, usize)> {
        let count = move |half: &[NodeId]| half.iter().filter(|node| counts(**node)).count();
        let halves = self.halves().iter();
        halves.map(move |half| (count(half), half.len()))
    }

    /// Whether the voters that fulfil `counts` are a majority.
    pub(super) fn has_majority(&self, counts: impl Fn(NodeId) -> bool) -> bool {
        self.tally(counts).all(|(count, size)| 2 * count > size)
    }

    /// Whether every majority of each half contains a voter that fulfils `counts`. That many form a
    /// quorum when another voter has lost its history.
    pub(super) fn meets_every_majority(&self, counts: impl Fn(NodeId) -> bool) -> bool {
        self.tally(counts).all(|(count, size)| 2 * count >= size)
    }

    /// Whether the voters that fulfil `holds` could have committed a block. One half may have done
    /// that alone, before the joint step or after it.
    pub(super) fn could_commit(&self, holds: impl Fn(NodeId) -> bool) -> bool {
        if active(Fault::NeverCommittedInOneHalf) {
            return self.has_majority(holds);
        }
        self.tally(holds).any(|(count, size)| 2 * count > size)
    }

    /// The highest value reached by this node and by a majority. Absent voters count as 0.
    pub(super) fn reached_by_majority<T: Copy + Default + Ord>(
        &self,
        own: T,
        others: impl Iterator<Item = (NodeId, T)> + Clone,
    ) -> T {
        let reached = |half: &Vec<NodeId>| {
            // This runs for every event, so it must not allocate.
            let mut values = [T::default(); limits::MAX_NODES];
            let values = &mut values[..half.len()];
            let all = [(self.node, own)].into_iter().chain(others.clone());
            let voters = all.filter(|it| half.contains(&it.0) || active(Fault::LearnerCounts));
            for (_, value) in voters {
                if let Some(least) = values.iter_mut().min() {
                    *least = value.max(*least);
                }
            }
            values.sort_unstable();
            let middle = half.len().saturating_sub(1) / 2;
            values.get(middle).copied().unwrap_or_default()
        };
        let counted = if active(Fault::CommitInOneHalf) { 1 } else { 2 };
        let halves = self.halves().iter().take(counted);
        halves.map(reached).fold(own, T::min)
    }
}

/// The conditions that a star imposes on a replica. The default applies without a star.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct StarTerms {
    /// The topology version that made this cluster the primary. Replicas vote for and follow each
    /// other only if their reigns are equal.
    pub reign: Version,
    /// Bits 16 to 19 of every epoch that this set opens, so that no two clusters share an epoch.
    pub slot: Option<u8>,
    /// Blocks from here on are never committed: the next primary writes its own there.
    pub commit_limit: Option<BlockNo>,
    /// The cluster has left its star, as by a restore, and has not committed that yet.
    pub is_leaving: bool,
}

/// The slot of the cluster that owns an epoch in a star.
pub(crate) fn slot_of(epoch: u32) -> u8 {
    (epoch >> 16 & 15) as u8
}

impl StarTerms {
    /// Whether blocks of this epoch came from another cluster before this one was promoted by
    /// force. No replica here acknowledged them, and the promotion may leave them behind.
    pub(super) fn may_abandon(&self, epoch: Epoch) -> bool {
        let is_foreign = |slot| slot_of(epoch.0) != slot;
        self.reign.is_forced() && self.slot.is_some_and(is_foreign)
    }

    /// Where this reign begins in its range of epochs. A cluster that a forced promotion left
    /// behind may have used the same range, and has forgotten that after `star rejoin`. Readers
    /// tell the two branches apart by their epochs, so nearby branches begin 256 epochs apart. All
    /// begin below the epochs of `fresh_epoch.rs`.
    fn first_epoch_in_range(&self) -> u32 {
        self.reign.branch() % 61 * 256
    }

    /// The epoch from `least` on that this set opens next; none if there is none.
    /// In a star, a cluster owns 2^16 of every 2^20 epochs. Once it has used them, it continues in
    /// its slot of the next range.
    pub(super) fn epoch_from(&self, least: u32) -> Option<Epoch> {
        let epoch = match self.slot {
            Some(slot) if slot_of(least) != slot && !active(Fault::EpochWithoutSlot) => {
                let first = least >> 20 << 20 | u32::from(slot) << 16;
                let first = if first > least {
                    first
                } else {
                    first + (1 << 20)
                };
                first + self.first_epoch_in_range()
            }
            _ => least,
        };
        (epoch <= limits::EPOCH_MAX).then_some(Epoch(epoch))
    }
}
