//! Which disks belong to a cluster: the nodes agree on exactly one disk for each node id.
//!
//! Each data directory has a permanent, random *disk number*. All nodes keep the same member list:
//! a random cluster number, and the accepted disk of each node id. Two nodes exchange frames about
//! logs only if their lists are equal and name both their disks. Otherwise a replaced disk could
//! come back, and one node id could count in two different majorities.
//!
//! `docs/protocol.md` has the full rule and the argument. `datadir/identity.rs` stores the list.

use super::body::{Body, Disks};
use super::code::Code;
use crate::types::NodeId;

/// Longest address of a node, in bytes: a host name has 253 at most.
const ADDRESS_MAX: usize = 300;

/// Whether `text` is empty or a plausible `host:port`. A peer's address is checked because it is
/// printed in commands that operators copy.
fn is_address(text: &str) -> bool {
    let of_host = |byte: u8| byte.is_ascii_alphanumeric() || b".-_:[]%".contains(&byte);
    text.len() <= ADDRESS_MAX && text.bytes().all(of_host)
}

/// Whether this frame from a member can give a disk votes or blocks, so that it is no longer blank.
///
/// Asking for positions cannot. So two blank disks that meet each other first are both still
/// accepted by the other nodes.
pub fn starts_history(body: &Body) -> bool {
    match body {
        Body::Where(request) => request.epoch.0 != 0,
        Body::Position(position) => position.promised.0 != 0,
        Body::Replicate(_) | Body::FetchOk(_) => true,
        _ => false,
    }
}

/// The disk that a cluster accepts for a node id.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Member {
    /// The node.
    pub node: NodeId,
    /// How often its disk was replaced.
    pub generation: u32,
    /// Number of its disk.
    pub disk: u64,
    /// The address set by `millrace replace`; empty to use the configured address.
    pub address: String,
}

/// The members of a cluster, as all nodes know them.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Membership {
    /// Random number of the cluster; 0 if there is no list yet.
    pub cluster: u64,
    /// One entry for each node, by ascending id.
    pub members: Vec<Member>,
}

/// What a node knows of its own disk and of the others'.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Standing {
    /// The node.
    pub node: NodeId,
    /// Number of its disk.
    pub disk: u64,
    /// The disk is blank: it has received no frame that [`starts_history`].
    pub is_new: bool,
    /// The members of its cluster.
    pub membership: Membership,
}

/// What a node does after it has received a peer's `Disks` frame.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// Both lists are equal and name both disks: frames may flow.
    Agree,
    /// Write this list to the disk, then compare again.
    Learn(Membership),
    /// The peer must update its list: compare again.
    Again,
    /// Refuse the peer, with this error code and its details.
    Refuse(Code, [u64; 2]),
}

impl Membership {
    /// Creates a cluster's first member list. `cluster` is a random number, not 0.
    pub fn found(cluster: u64, disks: impl IntoIterator<Item = Member>) -> Membership {
        let mut members: Vec<Member> = disks.into_iter().collect();
        members.sort();
        Membership { cluster, members }
    }

    /// Whether the cluster has no list yet.
    pub fn is_none(&self) -> bool {
        self.cluster == 0
    }

    /// The entry of a node.
    pub fn of(&self, node: NodeId) -> Option<&Member> {
        self.members.iter().find(|member| member.node == node)
    }

    /// Merges two lists of the same cluster, keeping the newer entry for each node.
    pub fn merged(&self, other: &Membership) -> Membership {
        let newer = |mine: &Member| {
            let theirs = other.of(mine.node);
            theirs.map_or(mine, |theirs| mine.max(theirs)).clone()
        };
        Membership {
            cluster: self.cluster,
            members: self.members.iter().map(newer).collect(),
        }
    }

    /// Makes `disk` the accepted disk of `node`.
    fn replace(&mut self, node: NodeId, disk: u64, address: Option<&str>) {
        if let Some(member) = self.members.iter_mut().find(|member| member.node == node) {
            member.generation = member.generation.saturating_add(1);
            member.disk = disk;
            if let Some(address) = address {
                address.clone_into(&mut member.address);
            }
        }
    }

    /// Whether the list has exactly `nodes`, with plausible addresses, or does not exist yet.
    fn fits(&self, nodes: impl Iterator<Item = NodeId>) -> bool {
        let ids = self.members.iter().map(|member| member.node);
        match self.is_none() {
            true => self.members.is_empty(),
            false => self.members.iter().all(|one| is_address(&one.address)) && ids.eq(nodes),
        }
    }
}

impl Standing {
    /// The `Disks` frame that this node sends on a new connection.
    pub fn says(&self) -> Disks {
        Disks {
            disk: self.disk,
            is_new: u8::from(self.is_new),
            replaces: 0,
            address: String::new(),
            cluster: self.membership.cluster,
            members: self.membership.members.clone(),
        }
    }

    /// Decides how to act on `peer`'s answer to [`Standing::says`]. `nodes`: all configured ids,
    /// ascending. `at_home`: the peer is at its known address.
    pub fn meet(&self, peer: NodeId, said: &Disks, nodes: &[NodeId], at_home: bool) -> Outcome {
        let mine = &self.membership;
        let theirs = Membership {
            cluster: said.cluster,
            members: said.members.clone(),
        };
        if !theirs.fits(nodes.iter().copied()) || !is_address(&said.address) {
            return Outcome::Refuse(Code::BadFrame, [0, 0]);
        }
        let mut merged = match (mine.is_none(), theirs.is_none()) {
            (true, true) => return Outcome::Agree,
            (true, false) => theirs.clone(),
            (false, true) => mine.clone(),
            (false, false) if mine.cluster != theirs.cluster => {
                return Outcome::Refuse(Code::ForeignDisk, [mine.cluster, theirs.cluster]);
            }
            (false, false) => mine.merged(&theirs),
        };
        let known = |list: &Membership, node| list.of(node).map_or(0, |member| member.disk);
        if mine.is_none() && known(&merged, self.node) != self.disk {
            // The peer must first add this node's disk to its list, or refuse the disk.
            return Outcome::Again;
        }
        let accepted = known(&merged, peer);
        let order = (said.replaces != 0).then_some(said.address.as_str());
        if accepted != said.disk {
            let disks = [accepted, said.disk];
            if said.is_new == 0 || !theirs.is_none() {
                if merged != *mine && !mine.is_none() {
                    // Persist the newer list, even though its sender's disk is not accepted.
                    return Outcome::Learn(merged);
                }
                return Outcome::Refuse(Code::WrongDisk, disks);
            }
            if !at_home && order.is_none() {
                return Outcome::Refuse(Code::NotReplaced, disks);
            }
            merged.replace(peer, said.disk, order);
        } else if order.is_some_and(|to| merged.of(peer).is_some_and(|one| one.address != to)) {
            merged.replace(peer, said.disk, order);
        }
        if merged != *mine {
            return Outcome::Learn(merged);
        }
        let both = theirs == *mine && known(mine, self.node) == self.disk;
        if both { Outcome::Agree } else { Outcome::Again }
    }
}

#[cfg(test)]
#[path = "disks_tests.rs"]
mod tests;
