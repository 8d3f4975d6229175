//! Decides the steps of `millrace recover`, which restarts logs that have lost their majority.
//!
//! 1. Every node that answers takes a new cluster number, which shuts the silent ones out.
//! 2. The new machines take the places of lost nodes.
//! 3. In each stuck log, every node with a copy becomes a voter, if a move had left it out. Shorter
//!    copies first give up their votes, if they could elect one of themselves.
//! 4. Just enough voters *adopt* what they hold as their whole history. The best log comes first,
//!    so every majority includes it, and it wins the election.
//! 5. The others catch up. If a damaged block stops them and no copy repairs it, the leader gives
//!    up its damaged records. If even its headers are lost, the leader moves the rest of its log to
//!    `salvaged/`, and step 4 begins again.
//!
//! The command looks at the nodes, asks [`Recovery::next`], gives the orders, and looks again. It
//! keeps nothing, so a killed command begins anew. The simulator runs the same loop.

mod copies;

use crate::faults::{Fault, active};
use copies::Copies;
use millrace_wire::limits::FORMER_NUMBERS;
use millrace_wire::membership::recoveries::Recoveries;
use millrace_wire::membership::roster::Group;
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
    /// Whether another disk has taken its place. It then lacks the votes of that disk.
    pub is_replaced: bool,
    /// Its logs. Empty in a secondary, which elects no leaders.
    pub logs: BTreeMap<ShardId, LogCopy>,
}

/// What one node has of a log.
#[derive(Clone, Debug, Default)]
pub struct LogCopy {
    /// The groups of which the log needs a majority each; empty if the node does not know them.
    pub voters: Vec<Vec<NodeId>>,
    /// The group with which its move ends; none for a fixed roster.
    pub target: Option<Group>,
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
    /// Whether it leads, and a majority has caught up with it.
    pub commits: bool,
    /// If it was elected and cannot commit: its first damaged block.
    pub blocked_at: Option<BlockNo>,
}

/// An operator's word to one voter, that the loss of blocks is accepted.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Adoption {
    /// Its vote does not count until it has caught up.
    Abstain,
    /// It writes a roster, which the other nodes then take.
    Enlist {
        /// The roster's epoch lies far above this one.
        after: Epoch,
        /// The nodes that vote from now on.
        voters: Group,
        /// Those of them to which the log moves once it has a leader.
        target: Group,
    },
    /// It mends this damaged block. If it cannot, it moves the block and all later ones to
    /// `salvaged/`, and abstains.
    GiveUp(BlockNo),
    /// Its vote counts from now on, in epochs far above this one.
    Vote(Epoch),
    /// It stops waiting for blocks that it may have lost.
    DropDoubt,
}

/// What a log needs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Need {
    /// It takes appends.
    Nothing,
    /// It can elect a leader by itself, or its nodes are catching up.
    Time,
    /// These orders.
    Adoptions(Vec<(NodeId, Adoption)>),
    /// New machines for some of these voters, because too few answer.
    Machines(Vec<NodeId>),
    /// All nodes, because none that answers knows its voters.
    Roster,
    /// No node that answers holds a block.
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
    /// Waits until this log takes appends, or until the nodes agree on its voters.
    AwaitLog(ShardId),
    /// Every log takes appends, but these, which have no copy left.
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
        let stale_votes = nodes.iter().filter(|it| it.is_replaced).flat_map(|node| {
            let whole = node.logs.iter().filter(|(_, it)| it.is_whole);
            whole.map(|(shard, _)| (node.node, *shard, Adoption::Abstain))
        });
        let orders = Vec::from_iter(stale_votes);
        if !orders.is_empty() {
            return Step::Adopt(orders);
        }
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
                .map(|it| it.logs.get(&shard).map(|it| (&it.voters, &it.target)));
            match need {
                Need::Nothing => {}
                _ if BTreeSet::from_iter(voters).len() > 1 => awaited = Some(shard),
                Need::Adoptions(all) => {
                    orders.extend(all.into_iter().map(|(node, it)| (node, shard, it)));
                }
                Need::Backup => lost.push(shard),
                Need::Time | Need::Machines(_) | Need::Roster => awaited = Some(shard),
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
        let need = |shard: &ShardId| (*shard, Copies::of(nodes, *shard).need(self.accepts_empty));
        shards.into_iter().map(need).collect()
    }
}

/// The node whose copy of a log a recovery keeps; none if no node holds a block.
pub fn best_holder(nodes: &[Participant], shard: ShardId) -> Option<NodeId> {
    Copies::of(nodes, shard).holders().first().copied()
}
