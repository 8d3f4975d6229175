//! Which disks belong to a cluster: the nodes agree on exactly one disk for each node id.
//!
//! Each data directory has a permanent, random *disk number*. All nodes keep the same member list:
//! a random cluster number, and the accepted disk of each node id. Two nodes exchange frames about
//! logs only if their lists are equal and name both their disks. Otherwise a replaced disk could
//! come back, and one node id could count in two different majorities.
//!
//! A list without [`Proof`] never overrules another one, or one wrong digit on one node could shut
//! out a sound node. `datadir/members.rs` stores the list. `layout.rs` has what resizing adds.
//!
//! 1. **Founding.** The node with the lowest id creates the list once all other nodes have reported
//!    their disks and have no list. If some nodes lack the capability `disk_numbers`, that happens
//!    after the last of them is upgraded. Until then no disk is refused. If all nodes started
//!    blank, it finalizes what they all can do. A node with `cluster.join` never founds: `millrace
//!    init` writes its first list.
//! 2. **Meeting.** On each new connection both nodes send their disk and list. Different cluster
//!    numbers are refused. Otherwise both store the newer entry for each node id and compare again.
//!    Frames flow only when the lists are equal and name both disks.
//! 3. **Replacing.** A blank (empty) disk takes over its node's entry, and raises the entry's
//!    generation number by 1. This is automatic at the node's known address, while all logs run
//!    without the old disk. Otherwise it needs `millrace node replace` or `recover`. A disk with
//!    records may lack some that its node acknowledged, so only `recover` takes one back, without
//!    its votes. A disk stays blank until it takes part in a vote or gets blocks.
//! 4. **Changes.** A node whose list changes closes all connections made under the old list. If
//!    only other nodes come or go, it keeps them, and compares lists on a further connection.
//! 5. **Disputes.** Two entries contradict each other if they have the same generation but differ
//!    otherwise, or if they differ only in the generation. A list is checked if its file has a
//!    checksum; `Disks` then has the address `checked`, unless it is an order. An unchecked list
//!    gets its checksum once a peer holds the same list. In a dispute:
//!    - A checked list overrules an unchecked one.
//!    - Two unchecked lists are refused with `DisksUnknown`, and so are two checked lists that
//!      differ in generation 0.
//!    - In a later generation, two checked entries are two real replacements, and the larger one
//!      wins.
//! 6. **Damage.** A node whose list is damaged accepts no peer until half of the cluster's nodes,
//!    rounded up, have sent their lists. One of them belongs to every majority that has stored a
//!    replacement.
//! 7. **Resizing.** The list of a cluster with a layout also has addresses, racks, the number of
//!    copies and the removed ids, under a version: a count and the node that wrote it. Lists merge
//!    by union; a removal wins, then the higher version. A node adopts the capabilities that such a
//!    peer has finalized. A removed node gets the list, stores it, erases its records and exits. A
//!    plan names the version that it was made from, and raises it.
//! 8. **Recovering.** `millrace recover` gives the answering disks a new cluster number. `Disks`
//!    then has, before the sender's facts, the byte 4 and two lists of u64: the former numbers, and
//!    the disks that took part. If a listed disk names a node's number as a former one, that node
//!    takes the new number if it took part. Otherwise it is shut out, and refuses peers and writes.
//!
//! A blank disk counts towards a majority only after it has caught up with a leader. That leader
//! needs a majority that does not include the blank disk's node. By rules 2 and 4, that majority
//! has stored the new entry. So the old disk cannot form a second majority. This holds for an odd
//! number of nodes. With an even number, replace one node at a time while all others run.

use crate::body::{Body, Disks};
use crate::code::Code;
use crate::membership::layout::{Extras, Layout, ListVersion};
use crate::membership::recoveries::Recoveries;
use crate::types::NodeId;
use std::collections::BTreeSet;

/// Longest address of a node, in bytes: a host name has 253 at most.
const ADDRESS_MAX: usize = 300;

/// The `address` of a `Disks` frame that is no order, if the sender's list is [`Proof::Checked`].
/// Releases without checksums send an empty address there, and ignore this one.
const CHECKED: &str = "checked";

/// The `is_new` of a blank disk whose node was started with `--new-member`.
pub const NEW_MEMBER: u8 = 2;

/// Why a node sends a `Disks` frame. The frame has this in its fields `replaces` and `address`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Purpose<'a> {
    /// To compare a list that is [`Proof::Checked`].
    CheckedList,
    /// To compare any other list.
    UncheckedList,
    /// An operator orders that the sender's disk be listed, with this address.
    Replacement(&'a str),
}

impl Disks {
    /// Why the frame was sent.
    pub fn purpose(&self) -> Purpose<'_> {
        match (self.replaces, self.address.as_str()) {
            (0, CHECKED) => Purpose::CheckedList,
            (0, _) => Purpose::UncheckedList,
            (_, address) => Purpose::Replacement(address),
        }
    }
}

/// Whether `text` is empty or a plausible `host:port`. A peer's address is checked because it is
/// printed in commands that operators copy.
pub fn is_address(text: &str) -> bool {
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
pub struct ListedDisk {
    /// The id that the disk belongs to.
    pub node: NodeId,
    /// How often its disk was replaced.
    /// It stops at `u32::MAX`. Former disks are not listed, so replacements take no room.
    pub generation: u32,
    /// Number of its disk.
    pub disk: u64,
    /// The address set by `millrace replace`; empty to use the configured address.
    pub address: String,
}

impl ListedDisk {
    /// Whether one wrong number could explain the difference between two entries of a node. A
    /// replacement changes the generation together with the disk or the address.
    pub fn contradicts(&self, other: &ListedDisk) -> bool {
        let is_same = (self.disk, &self.address) == (other.disk, &other.address);
        is_same != (self.generation == other.generation)
    }
}

/// The members of a cluster, as all nodes know them.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct MemberList {
    /// Random number of the cluster; 0 if there is no list yet.
    pub cluster: u64,
    /// One entry for each node, by ascending id.
    pub members: Vec<ListedDisk>,
    /// The rest of the list, once it has a layout.
    pub layout: Option<Layout>,
}

/// How far a node can trust its own member list.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Proof {
    /// The list has a checksum, or a peer holds the same list.
    Checked,
    /// A release without checksums stored the list, and no peer has confirmed it yet.
    Unchecked,
    /// The stored list was damaged. These peers have sent theirs since; see [`Membership::recall`].
    Lost(BTreeSet<NodeId>),
}

/// What a node knows of its own disk and of the others'.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Membership {
    /// The id that the disk belongs to.
    pub node: NodeId,
    /// Number of its disk.
    pub disk: u64,
    /// The disk is blank: it has received no frame that [`starts_history`].
    pub is_new: bool,
    /// The members of its cluster.
    pub list: MemberList,
    /// How far that list can be trusted.
    pub proof: Proof,
    /// The recoveries that this disk took part in.
    pub recoveries: Recoveries,
    /// The cluster was recovered without this disk. The node then takes neither peers nor appends.
    pub is_shut_out: bool,
}

/// What a node does after it has received a peer's `Disks` frame.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// Both lists are equal and name both disks: frames may flow.
    Agree,
    /// Write this list to the disk, then compare again.
    Learn(MemberList),
    /// The cluster was recovered. Write this to the disk, then compare again.
    Store(Box<Membership>),
    /// The peer must update its list: compare again.
    Again,
    /// Refuse the peer, with this error code and its details.
    Refuse(Code, [u64; 2]),
}

impl MemberList {
    /// Creates a cluster's first member list. `cluster` is a random number, not 0.
    pub fn found(cluster: u64, disks: impl IntoIterator<Item = ListedDisk>) -> MemberList {
        let mut members: Vec<ListedDisk> = disks.into_iter().collect();
        members.sort();
        MemberList {
            cluster,
            members,
            layout: None,
        }
    }

    /// The list in a `Disks` frame.
    pub fn of_frame(said: &Disks) -> MemberList {
        MemberList {
            cluster: said.cluster,
            members: said.members.clone(),
            layout: said.extras.layout.clone(),
        }
    }

    /// Whether the cluster has no list yet.
    pub fn is_none(&self) -> bool {
        self.cluster == 0
    }

    /// Whether the list, and no longer the configuration, says which nodes the cluster has.
    pub fn has_layout(&self) -> bool {
        self.layout.is_some()
    }

    /// The version of the list.
    pub fn version(&self) -> ListVersion {
        self.layout
            .as_ref()
            .map(|it| it.version)
            .unwrap_or_default()
    }

    /// The nodes that a peer's list must have: the configured ones, until the list has a layout.
    fn fixed_nodes<'a>(&self, configured: &'a [NodeId]) -> Option<&'a [NodeId]> {
        if self.has_layout() {
            None
        } else {
            Some(configured)
        }
    }

    /// Whether this id was removed from the cluster.
    pub fn has_removed(&self, node: NodeId) -> bool {
        self.layout
            .as_ref()
            .is_some_and(|it| it.removed.contains(&node))
    }

    /// The entry of a node.
    pub fn of(&self, node: NodeId) -> Option<&ListedDisk> {
        self.members.iter().find(|member| member.node == node)
    }

    /// This list with the replacements that only `other` knows. It keeps every disputed entry.
    fn updated(&self, other: &MemberList) -> MemberList {
        self.merged(other, |own, other| other > own && !own.contradicts(other))
    }

    /// This list with those entries of `other` that `wins` prefers to the own one.
    fn merged(&self, other: &MemberList, wins: fn(&ListedDisk, &ListedDisk) -> bool) -> MemberList {
        let entry = |own: &ListedDisk| {
            let winner = other.of(own.node).filter(|other| wins(own, other));
            winner.unwrap_or(own).clone()
        };
        let mut list = MemberList::found(self.cluster, self.members.iter().map(entry));
        list.layout = match (&self.layout, &other.layout) {
            (Some(own), Some(other)) => Some(own.merged(other)),
            (own, other) => own.clone().or(other.clone()),
        };
        if let Some(layout) = &list.layout {
            let added = other.members.iter().filter(|it| self.of(it.node).is_none());
            list.members.extend(added.cloned());
            list.members
                .retain(|it| layout.places.contains_key(&it.node));
            list.members.sort();
        }
        list
    }

    /// Makes `disk` the accepted disk of `node`.
    pub fn replace(&mut self, node: NodeId, disk: u64, address: Option<&str>) {
        if let Some(member) = self.members.iter_mut().find(|member| member.node == node) {
            member.generation = member.generation.saturating_add(1);
            member.disk = disk;
            if let Some(address) = address {
                address.clone_into(&mut member.address);
            }
        }
    }

    /// Whether the list is plausible, or does not exist yet. Without a layout, it must have
    /// exactly `nodes`, if those are given.
    fn fits(&self, nodes: Option<&[NodeId]>) -> bool {
        if self.is_none() {
            return self.members.is_empty() && !self.has_layout();
        }
        let ids = self.members.iter().map(|member| &member.node);
        let has_ids = match &self.layout {
            Some(layout) => layout.fits(&self.members),
            None => nodes.is_none_or(|nodes| ids.eq(nodes)),
        };
        has_ids && self.members.iter().all(|one| is_address(&one.address))
    }
}

impl Membership {
    /// Whether the list was damaged and is not complete again. The node then accepts no peer.
    pub fn is_lost(&self) -> bool {
        matches!(self.proof, Proof::Lost(_))
    }

    /// Rebuilds a lost list from `peer`'s. It is complete once half of the nodes, rounded up, have
    /// sent theirs: one of them belongs to every majority that has stored a replacement.
    pub fn recall(&self, peer: NodeId, said: &Disks, nodes: &[NodeId]) -> Membership {
        let mut after = self.clone();
        let (mine, theirs) = (&self.list, MemberList::of_frame(said));
        let Proof::Lost(heard) = &mut after.proof else {
            return after;
        };
        if matches!(said.purpose(), Purpose::Replacement(_))
            || !theirs.fits(mine.fixed_nodes(nodes))
        {
            return after;
        }
        let is_own = |list: &MemberList| list.of(self.node).is_some_and(|it| it.disk == self.disk);
        if mine.cluster == theirs.cluster {
            after.list = if said.purpose() == Purpose::CheckedList {
                theirs.updated(mine)
            } else {
                mine.updated(&theirs)
            };
        } else if mine.is_none() || is_own(&theirs) {
            after.list = theirs;
        }
        heard.insert(peer);
        let list = &after.list;
        let nodes = if list.has_layout() {
            list.members.len()
        } else {
            nodes.len()
        };
        if heard.len() >= nodes.div_ceil(2) {
            after.proof = Proof::Checked;
        }
        after
    }

    /// The `Disks` frame that this node sends on a new connection.
    pub fn says(&self) -> Disks {
        self.frame(match self.proof {
            Proof::Checked => Purpose::CheckedList,
            Proof::Unchecked | Proof::Lost(_) => Purpose::UncheckedList,
        })
    }

    /// This node's disk and list, in a frame with this purpose.
    pub fn frame(&self, purpose: Purpose<'_>) -> Disks {
        let (replaces, address) = match purpose {
            Purpose::CheckedList => (0, CHECKED),
            Purpose::UncheckedList => (0, ""),
            Purpose::Replacement(address) => (1, address),
        };
        let list = if self.is_lost() {
            MemberList::default()
        } else {
            self.list.clone()
        };
        Disks {
            disk: self.disk,
            is_new: u8::from(self.is_new),
            replaces,
            address: address.to_owned(),
            cluster: list.cluster,
            members: list.members,
            extras: Extras {
                layout: list.layout,
                recoveries: (!self.recoveries.formers.is_empty())
                    .then(|| self.recoveries.clone().into()),
                ..Extras::default()
            },
        }
    }

    /// Combines this node's list with a peer's list of the same cluster. Fails with an entry on
    /// which the lists contradict each other, if nothing shows which list is right.
    fn reconcile(&self, theirs: &MemberList, is_checked: bool) -> Result<MemberList, &ListedDisk> {
        let mine = &self.list;
        let is_fixed = !mine.has_layout() && !theirs.has_layout();
        let is_disputed =
            |it: &&ListedDisk| theirs.of(it.node).map_or(is_fixed, |to| it.contradicts(to));
        let mut disputed = mine.members.iter().filter(is_disputed);
        match (self.proof == Proof::Checked, is_checked) {
            (true, false) => Ok(mine.updated(theirs)),
            (false, true) => Ok(theirs.updated(mine)),
            (false, false) => disputed.next().map_or(Ok(mine.updated(theirs)), Err),
            // Both lists are as they were written, so two nodes have each accepted a replacement
            // without knowing of the other. That cannot explain an entry of the first list.
            (true, true) => {
                let first = disputed.find(|it| it.generation == 0);
                first.map_or(Ok(mine.merged(theirs, |own, other| other > own)), Err)
            }
        }
    }

    /// Decides how to act on `peer`'s answer to [`Membership::says`]. `nodes`: all configured ids,
    /// ascending. `at_home`: the peer is at its known address, and no log needs its old disk.
    pub fn meet(&self, peer: NodeId, said: &Disks, nodes: &[NodeId], at_home: bool) -> Outcome {
        let mine = &self.list;
        let theirs = MemberList::of_frame(said);
        if !theirs.fits(mine.fixed_nodes(nodes)) || !is_address(&said.address) {
            return Outcome::Refuse(Code::BadFrame, [0, 0]);
        }
        if let Some(after) = self.after_recovery(peer, said) {
            return Outcome::Store(after.into());
        }
        if self.is_shut_out {
            return Outcome::Refuse(Code::ShutOut, [0, 0]);
        }
        if mine.cluster != theirs.cluster && self.recoveries.includes(theirs.cluster, said.disk) {
            return Outcome::Again;
        }
        if mine.has_removed(peer) || mine.has_removed(self.node) {
            return Outcome::Refuse(Code::Removed, [0, 0]);
        }
        let mut merged = match (mine.is_none(), theirs.is_none()) {
            (true, true) => return Outcome::Agree,
            (true, false) => theirs.clone(),
            (false, true) => mine.clone(),
            (false, false) if mine.cluster != theirs.cluster => {
                return Outcome::Refuse(Code::ForeignDisk, [mine.cluster, theirs.cluster]);
            }
            (false, false) => match self.reconcile(&theirs, said.purpose() == Purpose::CheckedList)
            {
                Ok(list) => list,
                Err(entry) => return Outcome::Refuse(Code::DisksUnknown, [entry.node.0.into(), 0]),
            },
        };
        if merged.has_layout() && !merged.fits(None) {
            return Outcome::Refuse(Code::DisksUnknown, [0, 0]);
        }
        if merged.has_removed(self.node) {
            return Outcome::Learn(merged);
        }
        if merged.has_layout() && merged.of(peer).is_none() {
            return Outcome::Refuse(Code::NotJoined, [0, 0]);
        }
        let known = |list: &MemberList, node| list.of(node).map_or(0, |member| member.disk);
        if mine.is_none() && known(&merged, self.node) != self.disk {
            // The peer must first add this node's disk to its list, or refuse the disk.
            return Outcome::Again;
        }
        let accepted = known(&merged, peer);
        let order = match said.purpose() {
            Purpose::Replacement(address) => Some(address),
            Purpose::CheckedList | Purpose::UncheckedList => None,
        };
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
mod tests {
    //! Tests of the disk-number rules: which node is refused, and that the exchange always ends.

    use super::*;

    const NODES: [NodeId; 3] = [NodeId(1), NodeId(2), NodeId(3)];

    fn blank(node: u32, disk: u64) -> Membership {
        Membership {
            node: NodeId(node),
            disk,
            is_new: true,
            list: MemberList::default(),
            proof: Proof::Checked,
            recoveries: Default::default(),
            is_shut_out: false,
        }
    }

    fn member(node: u32, generation: u32, disk: u64) -> ListedDisk {
        ListedDisk {
            node: NodeId(node),
            generation,
            disk,
            address: String::new(),
        }
    }

    /// Three nodes with disks 11, 12 and 13 of one cluster.
    fn cluster(number: u64) -> [Membership; 3] {
        let entries = [1, 2, 3].map(|node| member(node, 0, 10 + u64::from(node)));
        let list = MemberList::found(number, entries);
        [1, 2, 3].map(|node| Membership {
            is_new: false,
            list: list.clone(),
            ..blank(node, 10 + u64::from(node))
        })
    }

    /// Runs the exchange of `runtime/peers/meeting.rs` between two nodes. Returns the refusal, if
    /// any.
    fn meet(one: &mut Membership, two: &mut Membership, at_home: bool) -> Result<(), Code> {
        for _ in 0..8 {
            let (first, second) = (one.says(), two.says());
            let outcomes = [
                one.meet(two.node, &second, &NODES, at_home),
                two.meet(one.node, &first, &NODES, at_home),
            ];
            if outcomes == [Outcome::Agree, Outcome::Agree] {
                return Ok(());
            }
            let mut refused = None;
            for (membership, outcome) in [&mut *one, &mut *two].into_iter().zip(outcomes) {
                match outcome {
                    Outcome::Learn(list) => membership.list = list,
                    Outcome::Refuse(code, _) => refused = Some(code),
                    Outcome::Agree => panic!("one node agrees alone"),
                    Outcome::Again | Outcome::Store(_) => {}
                }
            }
            if let Some(code) = refused {
                return Err(code);
            }
        }
        panic!("{one:?} and {two:?} never end");
    }

    #[test]
    fn members_of_a_cluster_agree() {
        let [mut one, mut two, _] = cluster(7);
        assert_eq!(meet(&mut one, &mut two, false), Ok(()));
        let (mut three, mut four) = (blank(1, 1), blank(2, 2));
        assert_eq!(meet(&mut three, &mut four, false), Ok(()), "no list yet");
        assert!(three.list.is_none());
    }

    #[test]
    fn a_node_without_the_list_gets_it_from_any_member() {
        let [mut one, mut two, _] = cluster(7);
        two.list = MemberList::default();
        assert_eq!(meet(&mut two, &mut one, false), Ok(()));
        assert_eq!(one.list, two.list);
    }

    #[test]
    fn a_disk_of_another_cluster_is_refused() {
        let [mut one, ..] = cluster(7);
        let [_, _, mut foreign] = cluster(8);
        assert_eq!(meet(&mut one, &mut foreign, true), Err(Code::ForeignDisk));
        // A directory of the first release has records, and no list yet.
        foreign.list = MemberList::default();
        foreign.disk = 99;
        assert_eq!(meet(&mut one, &mut foreign, true), Err(Code::WrongDisk));
        assert_eq!(one, cluster(7)[0]);
    }

    #[test]
    fn an_emptied_disk_is_taken_at_its_address_only() {
        let [mut one, mut two, mut old] = cluster(7);
        let mut new = blank(3, 23);
        assert_eq!(meet(&mut one, &mut new, false), Err(Code::NotReplaced));
        assert_eq!(meet(&mut one, &mut new, true), Ok(()));
        assert_eq!(new.list.of(NodeId(3)), Some(&member(3, 1, 23)));
        // The old disk comes back before node 2 has heard of the new one.
        assert_eq!(meet(&mut one, &mut old, true), Err(Code::WrongDisk));
        assert_eq!(meet(&mut old, &mut two, true), Err(Code::WrongDisk));
        assert_eq!(two.list, one.list, "it tells of its end itself");
    }

    #[test]
    fn an_order_names_the_new_address() {
        let [mut one, ..] = cluster(7);
        let mut new = blank(3, 23);
        let mut said = new.says();
        said.replaces = 1;
        said.address = "n4:7100".to_owned();
        let Outcome::Learn(list) = one.meet(NodeId(3), &said, &NODES, false) else {
            panic!("the order is refused");
        };
        let entry = list.of(NodeId(3)).expect("it is a member").clone();
        assert_eq!((entry.disk, entry.address.as_str()), (23, "n4:7100"));
        one.list = list;
        let again = one.meet(NodeId(3), &said, &NODES, false);
        assert_eq!(again, Outcome::Again, "the same order changes nothing");
        assert_eq!(meet(&mut one, &mut new, false), Ok(()));
        // A disk with records is never accepted as a replacement, even on an operator's request.
        said.disk = 33;
        said.is_new = 0;
        let refused = one.meet(NodeId(3), &said, &NODES, true);
        assert_eq!(refused, Outcome::Refuse(Code::WrongDisk, [23, 33]));
    }

    #[test]
    fn of_two_orders_at_once_one_wins_everywhere() {
        let [mut one, mut two, _] = cluster(7);
        let (mut new, mut newer) = (blank(3, 23), blank(3, 33));
        assert_eq!(meet(&mut one, &mut new, true), Ok(()));
        assert_eq!(meet(&mut two, &mut newer, true), Ok(()));
        assert_eq!(meet(&mut one, &mut two, true), Ok(()));
        assert_eq!(one.list, two.list);
        assert_eq!(meet(&mut one, &mut newer, true), Ok(()));
        assert_eq!(meet(&mut two, &mut new, true), Err(Code::WrongDisk));
    }

    #[test]
    fn lists_of_other_nodes_are_refused() {
        let [one, mut two, _] = cluster(7);
        two.list.members.pop();
        let outcome = one.meet(NodeId(2), &two.says(), &NODES, true);
        assert_eq!(outcome, Outcome::Refuse(Code::BadFrame, [0, 0]));
        two.list = cluster(7)[1].list.clone();
        two.list.members[0].address = "a".repeat(ADDRESS_MAX + 1);
        let outcome = one.meet(NodeId(2), &two.says(), &NODES, true);
        assert_eq!(outcome, Outcome::Refuse(Code::BadFrame, [0, 0]));
    }

    /// Node 3 with a list from a release without checksums, once for each number that can be wrong.
    fn with_one_wrong_number(sound: &Membership) -> Vec<Membership> {
        let changes: [fn(&mut ListedDisk); 5] = [
            |it| it.disk += 8,
            |it| it.disk -= 8,
            |it| it.generation ^= 1,
            |it| it.generation += 4,
            |it| it.address.push('1'),
        ];
        let wrong = |at: usize, change: fn(&mut ListedDisk)| {
            let mut membership = sound.clone();
            membership.proof = Proof::Unchecked;
            change(&mut membership.list.members[at]);
            membership
        };
        (0..3)
            .flat_map(|at| changes.map(|it| wrong(at, it)))
            .collect()
    }

    #[test]
    fn a_wrong_number_in_an_unchecked_list_never_spreads() {
        for generation in [0, 1] {
            let mut nodes = cluster(7);
            let entries = nodes.iter_mut().flat_map(|it| &mut it.list.members);
            entries.for_each(|entry| entry.generation = generation);
            let [sound, _, three] = nodes;
            for mut wrong in with_one_wrong_number(&three) {
                let (mut one, before) = (sound.clone(), wrong.clone());
                one.proof = Proof::Unchecked;
                assert_eq!(meet(&mut one, &mut wrong, true), Err(Code::DisksUnknown));
                assert_eq!((&one.list, &wrong), (&sound.list, &before));
                // Node 2 has confirmed the list of node 1.
                one.proof = Proof::Checked;
                assert_eq!(meet(&mut one, &mut wrong, true), Ok(()), "{before:?}");
                assert_eq!((&one, &wrong.list), (&sound, &sound.list));
            }
        }
    }

    #[test]
    fn checked_lists_with_different_first_disks_are_not_merged() {
        let [mut one, _, mut three] = cluster(7);
        three.list.members[0].disk += 1;
        assert_eq!(meet(&mut one, &mut three, true), Err(Code::DisksUnknown));
        assert_eq!(one, cluster(7)[0]);
    }

    #[test]
    fn a_lost_list_needs_every_peer_that_may_know_of_a_replacement() {
        let [mut one, mut two, old] = cluster(7);
        assert_eq!(meet(&mut two, &mut blank(3, 23), true), Ok(()));
        (one.list, one.proof) = (MemberList::default(), Proof::Lost(BTreeSet::new()));
        for _ in 0..2 {
            one = one.recall(old.node, &old.says(), &NODES);
            assert!(one.is_lost(), "it would accept the replaced disk");
            assert_eq!(one.says().cluster, 0, "it passes nothing on");
        }
        one = one.recall(two.node, &two.says(), &NODES);
        assert_eq!((one.proof, one.list), (Proof::Checked, two.list));
    }
}
