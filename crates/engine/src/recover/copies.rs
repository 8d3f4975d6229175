//! Judges the copies of one log that answer a recovery: which is best, and what makes it win.
//!
//! After each order, shorter copies are too few to elect a leader. So the command may die anywhere.

use super::{Adoption, LogCopy, Need, Participant};
use crate::faults::{Fault, active};
use core::cmp::Reverse;
use millrace_wire::membership::roster::Group;
use millrace_wire::types::{BlockNo, NodeId, ShardId};
use std::collections::BTreeSet;

pub(super) struct Copies {
    /// The log needs a majority of each.
    groups: Vec<Vec<NodeId>>,
    target: Option<Group>,
    /// The best log first.
    all: Vec<(NodeId, LogCopy)>,
}

fn is_majority(nodes: &[NodeId], group: &[NodeId]) -> bool {
    2 * group.iter().filter(|it| nodes.contains(it)).count() > group.len()
}

fn each(nodes: Vec<NodeId>, order: &Adoption) -> Need {
    Need::Adoptions(nodes.into_iter().map(|it| (it, order.clone())).collect())
}

impl Copies {
    pub(super) fn of(nodes: &[Participant], shard: ShardId) -> Copies {
        let mut all = Vec::from_iter(nodes.iter().filter_map(|it| {
            let mut copy = it.logs.get(&shard)?.clone();
            if it.is_replaced {
                (copy.is_whole, copy.leads, copy.commits) = (false, false, false);
            }
            Some((it.node, copy))
        }));
        all.sort_by_key(|(node, it)| (Reverse(it.position), !it.is_whole, *node));
        let informed = all.iter().find(|(_, it)| !it.voters.is_empty());
        let roster = informed.map(|(_, it)| (it.voters.clone(), it.target.clone()));
        let (groups, target) = roster.unwrap_or_default();
        if active(Fault::OnlyVotersCount) {
            all.retain(|(node, _)| groups.iter().any(|it| it.contains(node)));
        }
        Copies {
            groups,
            target,
            all,
        }
    }

    /// The nodes with blocks, the best first.
    pub(super) fn holders(&self) -> Vec<NodeId> {
        self.those(|it| it.position.1 > BlockNo(0))
    }

    fn those(&self, holds: impl Fn(&LogCopy) -> bool) -> Vec<NodeId> {
        let found = self.all.iter().filter(|(_, it)| holds(it));
        found.map(|(node, _)| *node).collect()
    }

    fn votes(&self, node: NodeId) -> bool {
        self.groups.iter().any(|it| it.contains(&node))
    }

    fn elect(&self, nodes: &[NodeId]) -> bool {
        self.groups.iter().all(|it| is_majority(nodes, it))
    }

    pub(super) fn need(&self, accepts_empty: bool) -> Need {
        if self.groups.is_empty() {
            return Need::Roster;
        }
        let answering = self.those(|_| true);
        if self.elect(&answering)
            && let Some(need) = self.need_with_leader()
        {
            return need;
        }
        // Either node of a pair was part of every majority.
        let whole = self.those(|it| it.is_whole);
        let is_pair = matches!(&self.groups[..], [only] if only.len() == 2)
            && whole.iter().any(|it| self.votes(*it));
        if self.elect(&answering) && (is_pair || self.elect(&whole)) && self.doubting().is_empty() {
            return Need::Time;
        }
        let homes = self.target.iter().map(|it| &it.nodes).chain(&self.groups);
        let Some(home) = homes.clone().find(|it| is_majority(&answering, it)) else {
            let absent = homes.take(1).flatten().filter(|it| !answering.contains(it));
            return Need::Machines(absent.copied().collect());
        };
        if self.holders().is_empty() && !accepts_empty {
            return Need::Backup;
        }
        self.orders(home)
    }

    /// None if no node was elected.
    fn need_with_leader(&self) -> Option<Need> {
        let leads = self.all.iter().any(|(_, it)| it.leads);
        if self.all.iter().any(|(_, it)| it.commits) || leads && active(Fault::RecoverIgnoresDamage)
        {
            return Some(Need::Nothing);
        }
        let cut = |(node, it): &(NodeId, LogCopy)| {
            Some(each(vec![*node], &Adoption::GiveUp(it.blocked_at?)))
        };
        self.all
            .iter()
            .find_map(cut)
            .or(leads.then_some(Need::Time))
    }

    /// The voters whose doubts prevent an election.
    fn doubting(&self) -> Vec<NodeId> {
        // Once all voters answer, only a proven commit keeps them from electing the best log.
        let answering = self.those(|_| true);
        let are_all = self
            .groups
            .iter()
            .flatten()
            .all(|it| answering.contains(it));
        let best = self
            .all
            .iter()
            .find(|(node, it)| it.is_whole && self.votes(*node));
        let end = best.map_or(BlockNo(0), |(_, it)| it.position.1);
        let mut nodes = self.those(|it| it.doubt.is_some_and(|proven| !are_all || proven > end));
        nodes.retain(|it| self.votes(*it));
        nodes
    }

    /// The next orders for a stuck log that is to end up on `home`, of which a majority answers.
    fn orders(&self, home: &[NodeId]) -> Need {
        let (holders, answering) = (self.holders(), self.those(|_| true));
        let stays = matches!(&self.groups[..], [only] if is_majority(&answering, only))
            && holders.iter().all(|it| self.votes(*it));
        let voters = if stays {
            self.groups[0].clone()
        } else {
            Vec::from_iter(BTreeSet::from_iter(home.iter().chain(&holders).copied()))
        };
        let best = self.all.iter().find(|(node, _)| voters.contains(node));
        let (best, copy) = best.expect("a majority answers");
        let shorter = self.those(|it| it.is_whole && it.position < copy.position);
        if is_majority(&shorter, &voters) && !active(Fault::AdoptsTooMany) {
            return each(shorter, &Adoption::Abstain);
        }
        let epochs = self
            .all
            .iter()
            .map(|(_, it)| it.promised.max(it.position.0));
        let after = epochs.max().unwrap_or_default();
        if !stays {
            let preferred = self.target.as_ref().map(|it| it.leader);
            let target = Group {
                nodes: home.to_vec(),
                leader: preferred.filter(|it| home.contains(it)).unwrap_or(home[0]),
            };
            let voters = Group {
                nodes: voters,
                leader: *best,
            };
            return each(
                vec![*best],
                &Adoption::Enlist {
                    after,
                    voters,
                    target,
                },
            );
        }
        let nodes = self.new_votes(*best);
        if nodes == [*best] && copy.is_whole {
            return each(self.doubting(), &Adoption::DropDoubt);
        }
        each(nodes, &Adoption::Vote(after))
    }

    /// The best log, and the fewest further voters that make a majority with the whole ones.
    fn new_votes(&self, best: NodeId) -> Vec<NodeId> {
        let mut counted = self.those(|it| it.is_whole);
        let before = counted.len();
        counted.push(best);
        for node in self.those(|it| !it.is_whole) {
            let is_needed = !self.elect(&counted) || active(Fault::AdoptsTooMany);
            if node != best && self.votes(node) && is_needed {
                counted.push(node);
            }
        }
        assert!(self.elect(&counted), "a majority answers");
        counted.split_off(before)
    }
}
