//! Decides the steps of `millrace recover`, which restarts logs that have lost their majority.
//!
//! 1. Every node that answers takes a new cluster number, which shuts the silent ones out.
//! 2. The new machines take the places of lost nodes.
//! 3. In each stuck log, just enough voters *adopt* what they hold as their whole history. The best
//!    log comes first, so every majority includes it, and it wins the election.
//!
//! The command looks at the nodes, asks [`Recovery::next`], gives the orders, and looks again. It
//! keeps nothing, so a killed command begins anew. The simulator runs the same loop.

use crate::faults::{Fault, active};
use core::cmp::Reverse;
use millrace_wire::limits::FORMER_NUMBERS;
use millrace_wire::recoveries::Recoveries;
use millrace_wire::types::{BlockNo, Epoch, NodeId, ShardId};
use std::collections::{BTreeMap, BTreeSet};

/// A node that takes part.
#[derive(Clone, Debug)]
pub struct Participant {
    /// Its id.
    pub node: NodeId,
    /// The number of its disk.
    pub disk: u64,
    /// Its cluster number; 0 while it has no list.
    pub cluster: u64,
    /// Whether the other nodes list it with this disk, at its present address.
    pub is_listed: bool,
    /// Its logs. Empty in a secondary, which elects no leaders.
    pub logs: BTreeMap<ShardId, LogCopy>,
}

/// What one node has of a log.
#[derive(Clone, Debug, Default)]
pub struct LogCopy {
    /// The groups of which the log needs a majority each; empty if the node does not know them.
    pub voters: Vec<Vec<NodeId>>,
    /// The epoch of its last block, and its end.
    pub position: (Epoch, BlockNo),
    /// The highest epoch that it has voted in.
    pub promised: Epoch,
    /// Whether its vote counts.
    pub is_whole: bool,
    /// If it may have lost blocks in a crash: the end of those that are known to be committed.
    pub doubt: Option<BlockNo>,
    /// Whether it is the leader.
    pub leads: bool,
}

/// An operator's word to one voter, that the loss of blocks is accepted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Adoption {
    /// Its vote counts from now on, in epochs far above this one.
    Vote(Epoch),
    /// It stops waiting for blocks that it may have lost.
    DropDoubt,
}

/// What a log needs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Need {
    /// It has a leader.
    Nothing,
    /// It can elect a leader by itself.
    Time,
    /// These orders.
    Adoptions(Vec<(NodeId, Adoption)>),
    /// New machines for some of these voters, because too few answer.
    Machines(Vec<NodeId>),
    /// No voter that answers holds a block.
    Backup,
}

impl Need {
    /// Whether only an operator can restart the log.
    pub fn is_stuck(&self) -> bool {
        !matches!(self, Need::Nothing | Need::Time)
    }
}

/// What the command does next.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Step {
    /// Gives this node the new number.
    Renumber(NodeId),
    /// Makes the other nodes list this one.
    List(NodeId),
    /// Gives these orders.
    Adopt(Vec<(NodeId, ShardId, Adoption)>),
    /// Waits until this node has the list.
    AwaitNode(NodeId),
    /// Waits until this log has a leader, or until the nodes agree on its voters.
    AwaitLog(ShardId),
    /// Every log has a leader, but these, which have no copy left.
    Done(Vec<ShardId>),
}

/// One run of the command.
#[derive(Clone, Debug)]
pub struct Recovery {
    /// The cluster's new number.
    pub number: u64,
    /// What each node stores with it.
    pub recoveries: Recoveries,
    /// Whether a log without any copy begins again, empty.
    pub accepts_empty: bool,
}

impl Recovery {
    /// A recovery of `nodes`, under the `random` number. `formers` has the numbers of earlier ones.
    pub fn new(nodes: &[Participant], mut formers: Vec<u64>, random: u64) -> Recovery {
        for node in nodes {
            if node.cluster != 0 && !formers.contains(&node.cluster) {
                formers.push(node.cluster);
            }
        }
        formers.drain(..formers.len().saturating_sub(FORMER_NUMBERS));
        let number = match formers.last() {
            Some(old) if active(Fault::RecoverKeepsNumber) => *old,
            _ => random,
        };
        let disks = nodes.iter().map(|it| it.disk).collect();
        Recovery {
            number,
            recoveries: Recoveries { formers, disks },
            accepts_empty: false,
        }
    }

    /// The next step. `nodes` must be all that the recovery began with.
    pub fn next(&self, nodes: &[Participant]) -> Step {
        assert!(
            nodes.iter().map(|it| &it.disk).eq(&self.recoveries.disks),
            "a node that is left out may hold the best log"
        );
        let old = nodes
            .iter()
            .find(|it| ![0, self.number].contains(&it.cluster));
        match (old, self.under_new_number(nodes)) {
            (Some(old), Step::Done(_)) => Step::Renumber(old.node),
            (Some(old), _) if !active(Fault::AdoptsBeforeNewNumber) => Step::Renumber(old.node),
            (_, step) => step,
        }
    }

    fn under_new_number(&self, nodes: &[Participant]) -> Step {
        if let Some(new) = nodes.iter().find(|it| !it.is_listed) {
            return Step::List(new.node);
        }
        if let Some(blank) = nodes.iter().find(|it| it.cluster == 0) {
            return Step::AwaitNode(blank.node);
        }
        let (mut orders, mut lost, mut awaited) = (Vec::new(), Vec::new(), None);
        for (shard, need) in self.needs(nodes) {
            let voters = nodes
                .iter()
                .map(|it| it.logs.get(&shard).map(|it| &it.voters));
            match need {
                Need::Nothing => {}
                _ if BTreeSet::from_iter(voters).len() > 1 => awaited = Some(shard),
                Need::Adoptions(all) => {
                    orders.extend(all.into_iter().map(|(node, it)| (node, shard, it)));
                }
                Need::Backup => lost.push(shard),
                Need::Time | Need::Machines(_) => awaited = Some(shard),
            }
        }
        match awaited {
            _ if !orders.is_empty() => Step::Adopt(orders),
            Some(shard) => Step::AwaitLog(shard),
            None => Step::Done(lost),
        }
    }

    /// What each log needs.
    pub fn needs(&self, nodes: &[Participant]) -> BTreeMap<ShardId, Need> {
        let shards = BTreeSet::from_iter(nodes.iter().flat_map(|it| it.logs.keys()));
        let need = |shard: &ShardId| (*shard, Voters::of(nodes, *shard).need(self.accepts_empty));
        shards.into_iter().map(need).collect()
    }
}

/// The voter whose copy of a log a recovery keeps; none if no voter holds a block.
pub fn best_holder(nodes: &[Participant], shard: ShardId) -> Option<NodeId> {
    Some(Voters::of(nodes, shard).best()?.0)
}

/// The voters of one log.
struct Voters<'a> {
    groups: &'a [Vec<NodeId>],
    /// Those that answer, the best log first.
    copies: Vec<(NodeId, &'a LogCopy)>,
}

impl<'a> Voters<'a> {
    fn of(nodes: &'a [Participant], shard: ShardId) -> Voters<'a> {
        let copies = nodes
            .iter()
            .filter_map(|it| Some((it.node, it.logs.get(&shard)?)));
        let mut copies = Vec::from_iter(copies);
        copies.sort_by_key(|(node, it)| (Reverse(it.position), !it.is_whole, *node));
        let mut known = copies.iter().map(|(_, it)| &it.voters[..]);
        let groups = known.find(|it| !it.is_empty()).unwrap_or_default();
        copies.retain(|(node, _)| groups.iter().any(|it| it.contains(node)));
        Voters { groups, copies }
    }

    fn best(&self) -> Option<(NodeId, &'a LogCopy)> {
        self.copies
            .first()
            .copied()
            .filter(|(_, it)| it.position.1 > BlockNo(0))
    }

    fn those(&self, holds: impl Fn(&LogCopy) -> bool) -> Vec<NodeId> {
        self.copies
            .iter()
            .filter(|(_, it)| holds(it))
            .map(|(node, _)| *node)
            .collect()
    }

    /// The groups in which these nodes are no majority.
    fn short(&self, nodes: &[NodeId]) -> Vec<&'a Vec<NodeId>> {
        let count = |group: &[NodeId]| group.iter().filter(|it| nodes.contains(it)).count();
        self.groups
            .iter()
            .filter(|it| 2 * count(it) <= it.len())
            .collect()
    }

    fn need(&self, accepts_empty: bool) -> Need {
        let (answering, whole) = (self.those(|_| true), self.those(|it| it.is_whole));
        let absent = |group: &Vec<NodeId>| {
            Vec::from_iter(group.iter().copied().filter(|it| !answering.contains(it)))
        };
        if let Some(group) = self.short(&answering).first() {
            return Need::Machines(absent(group));
        }
        if !self.those(|it| it.leads).is_empty() {
            return Need::Nothing;
        }
        // Either node of a pair was part of every majority.
        let is_pair = matches!(self.groups, [only] if only.len() == 2) && !whole.is_empty();
        let lacks_votes = !is_pair && !self.short(&whole).is_empty();
        // Once all voters answer, only a proven commit keeps them from electing the best log.
        let are_all = self.groups.iter().all(|it| absent(it).is_empty());
        let whole_ends = self.copies.iter().filter(|(_, it)| it.is_whole);
        let (_, end) = whole_ends
            .map(|(_, it)| it.position)
            .max()
            .unwrap_or_default();
        let doubting = self.those(|it| it.doubt.is_some_and(|proven| !are_all || proven > end));
        if !lacks_votes && doubting.is_empty() {
            return Need::Time;
        }
        if self.best().is_none() && !accepts_empty {
            return Need::Backup;
        }
        let promised = self
            .copies
            .iter()
            .map(|(_, it)| it.promised.max(it.position.0))
            .max();
        let (nodes, adoption) = match self.new_votes(whole) {
            none if none.is_empty() => (doubting, Adoption::DropDoubt),
            nodes => (nodes, Adoption::Vote(promised.unwrap_or_default())),
        };
        Need::Adoptions(nodes.into_iter().map(|it| (it, adoption)).collect())
    }

    /// The best log, and the fewest further voters that make a majority with the `whole` ones.
    fn new_votes(&self, mut whole: Vec<NodeId>) -> Vec<NodeId> {
        if active(Fault::AdoptsTooMany) {
            return self.those(|it| !it.is_whole);
        }
        let before = whole.len();
        whole.extend(
            self.best()
                .filter(|(_, it)| !it.is_whole)
                .map(|(node, _)| node),
        );
        while let short @ [_, ..] = &self.short(&whole)[..] {
            // During a move, a vote should not also enlarge a group that has its majority.
            let rank = |node: &NodeId| {
                let helped = short.iter().filter(|it| it.contains(node)).count();
                (
                    Reverse(helped),
                    self.groups.iter().filter(|it| it.contains(node)).count(),
                )
            };
            let others = self
                .copies
                .iter()
                .map(|it| it.0)
                .filter(|it| !whole.contains(it));
            whole.push(others.min_by_key(rank).expect("a majority answers"));
        }
        whole.split_off(before)
    }
}
