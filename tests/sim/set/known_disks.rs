//! Applies the disk membership rule of `wire/src/membership/list.rs` to simulated nodes.
//!
//! Two nodes compare their disk lists as soon as either sees a new connection. Updates are durable
//! at once. A set starts with a complete list.

use super::node::node_id;
use super::world::World;
use crate::checks::verdict::{Checked, Verdict};
use millrace::membership::runs_without;
use millrace::types::NodeId;
use millrace::wire::body::Channel;
use millrace::wire::membership::list::{ListedDisk, MemberList, Membership, Outcome, Proof};

/// The cluster id in every run.
const CLUSTER: u64 = 7;
/// Two nodes agree after three rounds.
const ROUNDS: usize = 8;

/// The membership state of a node in a new set.
pub fn founded(index: usize, members: usize) -> Membership {
    foreign(CLUSTER, index, members)
}

/// The membership state of a node in the set `cluster`.
pub fn foreign(cluster: u64, index: usize, members: usize) -> Membership {
    let disk = |index: usize| cluster * 1000 + index as u64;
    let member = |index| ListedDisk {
        node: node_id(index),
        generation: 0,
        disk: disk(index),
        address: String::new(),
    };
    Membership {
        node: node_id(index),
        disk: disk(index),
        is_new: false,
        list: MemberList::found(cluster, (0..members).map(member)),
        proof: Proof::Checked,
        recoveries: Default::default(),
        is_shut_out: false,
    }
}

/// The membership state of a node that got a blank disk after `run` process starts.
pub fn blank(index: usize, run: u64) -> Membership {
    Membership {
        node: node_id(index),
        disk: 1_000_000 + 1000 * run + index as u64,
        is_new: true,
        list: MemberList::default(),
        proof: Proof::Checked,
        recoveries: Default::default(),
        is_shut_out: false,
    }
}

impl World {
    /// Whether two nodes accept each other's disks. A list update closes older connections.
    pub fn belong_together(
        &mut self,
        one: usize,
        two: usize,
        channel: Channel,
    ) -> Result<bool, Verdict> {
        if !self.compares_disks {
            return Ok(true);
        }
        let site = self.nodes[one].site;
        if channel == Channel::Star {
            return Ok(!self.nodes[one].is_stranger && !self.nodes[two].is_stranger);
        }
        // The nodes of `init` found no second cluster. `membership.rs` tests that rule.
        if self.is_disaster
            && [one, two]
                .iter()
                .all(|it| self.nodes[*it].membership.list.is_none())
        {
            return Ok(false);
        }
        let nodes: Vec<NodeId> = (0..self.sites[site].machines.len()).map(node_id).collect();
        for _ in 0..ROUNDS {
            let [first, second] = [one, two].map(|node| self.nodes[node].membership.clone());
            let outcomes = [
                (
                    one,
                    first.meet(
                        second.node,
                        &second.says(),
                        &nodes,
                        self.takes_blank(one, two),
                    ),
                ),
                (
                    two,
                    second.meet(
                        first.node,
                        &first.says(),
                        &nodes,
                        self.takes_blank(two, one),
                    ),
                ),
            ];
            if outcomes
                .iter()
                .all(|(_, outcome)| *outcome == Outcome::Agree)
            {
                return Ok(true);
            }
            let mut refused = false;
            for (node, outcome) in outcomes {
                match outcome {
                    Outcome::Learn(list) => {
                        let known = self.nodes[node].membership.clone();
                        self.store_membership(node, Membership { list, ..known })?;
                    }
                    Outcome::Store(membership) => self.store_membership(node, *membership)?,
                    Outcome::Refuse(code, _) => {
                        self.note(format_args!("n{node} refuses a disk: {code:?}"));
                        refused = true;
                    }
                    Outcome::Agree | Outcome::Again => {}
                }
            }
            if refused {
                return Ok(false);
            }
        }
        panic!("nodes {one} and {two} never agree on their disks");
    }

    /// Whether `node` would let a blank disk replace that of `peer`. Outside of disasters an
    /// operator orders each replacement at once, but never at a node with a foreign disk.
    fn takes_blank(&self, node: usize, peer: usize) -> bool {
        let at = &self.nodes[node];
        !self.is_disaster && !at.is_stranger
            || at.process.as_ref().is_some_and(|process| {
                let machines = self.sites[at.site].machines.len();
                let nodes = Vec::from_iter((0..machines).map(node_id));
                let log = process.shard.status(at.time(self.now_us));
                runs_without(
                    self.nodes[peer].id,
                    &at.membership,
                    &nodes,
                    &self.reached_by(node),
                    true,
                    &log,
                )
            })
    }

    /// A node, and those with which it is connected.
    pub fn reached_by(&self, node: usize) -> Vec<NodeId> {
        let connections = self.nodes[node]
            .process
            .iter()
            .flat_map(|it| &it.connections);
        let peers = connections.filter_map(|it| Some(self.net.end(*it)?.1));
        peers.chain([node]).map(|it| self.nodes[it].id).collect()
    }

    pub fn store_membership(&mut self, node: usize, membership: Membership) -> Checked {
        self.note(format_args!("n{node} learns {:?}", membership.list));
        self.nodes[node].membership = membership;
        let Some(process) = &self.nodes[node].process else {
            return Ok(());
        };
        for connection in process.connections.clone() {
            self.net.close(self.now_us, connection, None);
            self.peer_down(node, connection)?;
        }
        Ok(())
    }
}
