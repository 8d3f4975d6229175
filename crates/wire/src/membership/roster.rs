//! A log's *roster*: which nodes vote for it, hold a copy of it, and should lead it.
//!
//! Each node keeps the newest roster that it has seen in the log's checkpoint. A *move* to other
//! nodes is a sequence of rosters; see [`Step`]. `replica/roster.rs` has the rules for changing it.

use crate::body::BodyError;
use crate::field::Field;
use crate::limits::MAX_NODES;
use crate::types::{Epoch, NodeId, ShardId};
use core::fmt;

/// Bytes of a roster in a checkpoint, without the list of its holders.
pub(crate) const PACKED: usize = 15;

/// Orders the rosters of a log. The first roster has the stamp (0, 0).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct RosterStamp {
    /// The epoch of the leader that wrote it.
    pub epoch: Epoch,
    /// How many rosters that leader wrote before it.
    /// It restarts in each epoch, and a move adds four, so its end is out of reach.
    pub count: u32,
}

/// Voters, and the one among them that should lead.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Group {
    /// The node ids, ascending.
    pub nodes: Vec<NodeId>,
    /// The preferred leader.
    pub leader: NodeId,
}

/// How far a move has come.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Step {
    /// No move.
    Stable,
    /// The nodes of this group copy the log. They do not vote yet.
    Copying(Group),
    /// Every majority also needs a majority of this group.
    Joint(Group),
    /// This group no longer votes, but keeps its files.
    Leaving(Group),
}

/// Who votes for a log, and who holds it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Roster {
    /// A higher stamp wins.
    pub stamp: RosterStamp,
    /// The voters. During the joint step, the former ones.
    pub voters: Group,
    /// The move, if any.
    pub step: Step,
}

/// The nodes of a member list, and what the first rosters follow from.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ClusterNodes {
    /// The node ids, ascending.
    nodes: Vec<NodeId>,
    /// By rank within the rack, then by rack. So neighbours stand in different racks.
    ring: Vec<NodeId>,
    copies: usize,
}

impl ClusterNodes {
    /// These nodes, each with its rack.
    pub fn new<'a>(
        nodes: impl IntoIterator<Item = (NodeId, &'a str)>,
        copies: usize,
    ) -> ClusterNodes {
        let mut racked = Vec::from_iter(nodes);
        racked.sort();
        let nodes = racked.iter().map(|(node, _)| *node).collect();
        let mut ring = racked.clone();
        ring.sort_by_key(|(node, rack)| {
            let before = racked.iter().filter(|it| it.1 == *rack && it.0 < *node);
            (before.count(), *rack)
        });
        let ring = ring.into_iter().map(|(node, _)| node).collect();
        ClusterNodes {
            nodes,
            ring,
            copies,
        }
    }

    /// The nodes, ascending.
    pub fn nodes(&self) -> &[NodeId] {
        &self.nodes
    }

    /// The roster of a new log: consecutive nodes of the ring. None without nodes.
    pub fn first_roster(&self, shard: ShardId) -> Option<Roster> {
        let from = usize::from(shard.0).checked_rem(self.ring.len())?;
        let around = self.ring[from..].iter().chain(&self.ring[..from]);
        let mut nodes = Vec::from_iter(around.take(self.copies.max(1)).copied());
        let leader = nodes[0];
        nodes.sort();
        Some(Roster::first_of(Group { nodes, leader }))
    }
}

impl RosterStamp {
    /// Whether no leader wrote it.
    pub fn is_first(self) -> bool {
        self == RosterStamp::default()
    }
}

impl Group {
    /// Whether `node` belongs to it.
    pub fn has(&self, node: NodeId) -> bool {
        self.nodes.contains(&node)
    }

    /// Whether it holds elections. Two nodes have no majority after a failure.
    pub fn elects(&self) -> bool {
        self.nodes.len() >= 3
    }

    /// Whether `node` could lead if this group alone voted.
    pub fn may_lead(&self, node: NodeId) -> bool {
        node == self.leader || self.elects() && self.has(node)
    }

    /// Whether its nodes are ascending and include the leader.
    pub fn is_sound(&self) -> bool {
        let is_sorted = self.nodes.is_sorted_by(|one, next| one < next);
        let fits = self.nodes.len() <= MAX_NODES && !self.has(NodeId(0));
        is_sorted && fits && self.has(self.leader)
    }
}

impl fmt::Display for Group {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let ids: Vec<String> = self.nodes.iter().map(NodeId::to_string).collect();
        f.write_str(&ids.join(","))
    }
}

impl Step {
    /// The word that operators see.
    pub fn name(&self) -> &'static str {
        match self {
            Step::Stable => "stable",
            Step::Copying(_) => "copying",
            Step::Joint(_) => "joint",
            Step::Leaving(_) => "leaving",
        }
    }

    /// The group beside the voters.
    pub fn other(&self) -> Option<&Group> {
        match self {
            Step::Stable => None,
            Step::Copying(group) | Step::Joint(group) | Step::Leaving(group) => Some(group),
        }
    }

    fn number(&self) -> u8 {
        match self {
            Step::Stable => 0,
            Step::Copying(_) => 1,
            Step::Joint(_) => 2,
            Step::Leaving(_) => 3,
        }
    }

    fn from_number(number: u8, other: Option<Group>) -> Option<Step> {
        match (number, other) {
            (0, None) => Some(Step::Stable),
            (1, Some(group)) => Some(Step::Copying(group)),
            (2, Some(group)) => Some(Step::Joint(group)),
            (3, Some(group)) => Some(Step::Leaving(group)),
            _ => None,
        }
    }
}

impl Roster {
    /// The first roster of a log that all `members` hold. None if there is no member.
    pub fn first(members: &[NodeId], shard: ShardId) -> Option<Roster> {
        // Shard `s` prefers node `s mod N`, which spreads the leaders evenly.
        let leader = members[usize::from(shard.0).checked_rem(members.len())?];
        let nodes = members.to_vec();
        Some(Roster::first_of(Group { nodes, leader }))
    }

    /// The roster with which a log of these `voters` begins.
    pub fn first_of(voters: Group) -> Roster {
        Roster {
            stamp: RosterStamp::default(),
            voters,
            step: Step::Stable,
        }
    }

    /// The groups that each need a majority.
    pub fn halves(&self) -> impl Iterator<Item = &Group> {
        let joint = match &self.step {
            Step::Joint(target) => Some(target),
            _ => None,
        };
        [&self.voters].into_iter().chain(joint)
    }

    /// The group that the move ends with, unless it turns back.
    pub fn target(&self) -> &Group {
        match &self.step {
            Step::Copying(group) | Step::Joint(group) => group,
            Step::Stable | Step::Leaving(_) => &self.voters,
        }
    }

    /// All nodes that it names, ascending. No other node may keep a copy.
    pub fn holders(&self) -> Vec<NodeId> {
        let groups = [&self.voters].into_iter().chain(self.step.other());
        let mut nodes: Vec<NodeId> = groups.flat_map(|it| it.nodes.clone()).collect();
        nodes.sort();
        nodes.dedup();
        nodes
    }

    /// Whether `node` gets the log's new blocks.
    pub fn replicates_to(&self, node: NodeId) -> bool {
        self.voters.has(node) || self.target().has(node)
    }

    /// Whether a checkpoint can hold it.
    pub fn is_sound(&self) -> bool {
        let are_sound = self.voters.is_sound() && self.step.other().is_none_or(Group::is_sound);
        let is_written = self.stamp.epoch.0 > 0;
        let is_first = self.stamp.is_first() && self.step == Step::Stable;
        are_sound && self.holders().len() <= MAX_NODES && (is_written || is_first)
    }

    /// The bytes for a checkpoint. Masks and leaders refer to places in [`Roster::holders`].
    pub(crate) fn pack(&self) -> Vec<u8> {
        let holders = self.holders();
        let place = |node| holders.partition_point(|it| *it < node);
        let mask = |group: &Group| group.nodes.iter().map(|it| 1u16 << place(*it)).sum::<u16>();
        let leader = |group: &Group| place(group.leader) as u8;
        let (mut out, other) = (Vec::with_capacity(PACKED), self.step.other());
        self.stamp.put(&mut out);
        mask(&self.voters).put(&mut out);
        other.map_or(0, mask).put(&mut out);
        out.extend([leader(&self.voters), other.map_or(0, leader)]);
        out.push(self.step.number());
        out
    }

    /// The reverse of [`Roster::pack`]. None unless `pack` would give these very bytes.
    pub(crate) fn unpack(bytes: &[u8], holders: &[NodeId]) -> Option<Roster> {
        let from = &mut &*bytes;
        let stamp = RosterStamp::take(from).ok()?;
        let masks = [u16::take(from).ok()?, u16::take(from).ok()?];
        let [leader, other_leader, step] = *from.first_chunk()?;
        let group = |mask: u16, leader: u8| {
            let places = holders.iter().zip(0..u16::BITS);
            let named = places.filter(|(_, place)| mask >> place & 1 != 0);
            Some(Group {
                nodes: named.map(|(node, _)| *node).collect(),
                leader: *holders.get(usize::from(leader))?,
            })
        };
        let has_other = masks[1] != 0;
        let other = if has_other {
            group(masks[1], other_leader)
        } else {
            None
        };
        let roster = Roster {
            stamp,
            voters: group(masks[0], leader)?,
            step: Step::from_number(step, other)?,
        };
        let is_exact = roster.is_sound() && roster.holders() == holders && roster.pack() == bytes;
        is_exact.then_some(roster)
    }
}

impl fmt::Display for Roster {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (voters, step) = (&self.voters, self.step.name());
        match &self.step {
            Step::Stable => write!(f, "{voters}"),
            Step::Copying(to) | Step::Joint(to) => write!(f, "{voters} -> {to} ({step})"),
            Step::Leaving(from) => write!(f, "{from} -> {voters} ({step})"),
        }
    }
}

impl Field for RosterStamp {
    fn put(&self, out: &mut Vec<u8>) {
        self.epoch.put(out);
        self.count.put(out);
    }
    fn take(from: &mut &[u8]) -> Result<RosterStamp, BodyError> {
        let (epoch, count) = (Field::take(from)?, Field::take(from)?);
        Ok(RosterStamp { epoch, count })
    }
}

/// The holders, then the bytes that a checkpoint has.
impl Field for Roster {
    fn put(&self, out: &mut Vec<u8>) {
        self.holders().put(out);
        out.extend(self.pack());
    }
    fn take(from: &mut &[u8]) -> Result<Roster, BodyError> {
        let holders: Vec<NodeId> = Field::take(from)?;
        let (packed, rest) = from.split_at_checked(PACKED).ok_or(BodyError)?;
        *from = rest;
        Roster::unpack(packed, &holders).ok_or(BodyError)
    }
}

#[cfg(test)]
mod tests {
    //! Tests of the roster's bytes in a checkpoint and in a frame.

    use super::*;
    use crate::checkpoint::{self, Checkpoint, MAX_FAULTY};
    use crate::golden;
    use crate::limits::CHECKPOINT_COPY;
    use crate::types::BlockNo;
    use proptest::prelude::*;

    fn group(nodes: &[u32], leader: u32) -> Group {
        Group {
            nodes: nodes.iter().copied().map(NodeId).collect(),
            leader: NodeId(leader),
        }
    }

    fn joint() -> Roster {
        Roster {
            stamp: RosterStamp {
                epoch: Epoch(0x0102_0304),
                count: 0x0506_0708,
            },
            voters: group(&[1, 2, 7], 2),
            step: Step::Joint(group(&[2, 5, 9], 9)),
        }
    }

    /// Epoch, count, two masks over the holders 1, 2, 5, 7 and 9, two places, the step.
    const GOLDEN: [u8; PACKED] = [4, 3, 2, 1, 8, 7, 6, 5, 0b01011, 0, 0b10110, 0, 1, 4, 2];

    fn written(checkpoint: &Checkpoint) -> Vec<u8> {
        let mut bytes = vec![0; CHECKPOINT_COPY];
        checkpoint::write(&mut bytes, checkpoint);
        bytes
    }

    #[test]
    fn a_checkpoint_has_the_golden_bytes_in_place_of_its_last_range() {
        let mut saved = Checkpoint::default();
        saved.set_roster(joint());
        saved.deleting = true;
        saved.faulty = vec![(BlockNo(1), BlockNo(2)); MAX_FAULTY - 1];
        let mut bytes = written(&saved);
        assert_eq!(
            (bytes[4], &bytes[1176..1191], bytes[1191]),
            (5, &GOLDEN[..], 1)
        );
        assert_eq!(checkpoint::read(&bytes), Some(saved));
        bytes[100] += 1;
        golden::reseal(&mut bytes, 8);
        assert_eq!(checkpoint::read(&bytes), None, "64 ranges leave no room");
    }

    #[test]
    fn the_first_roster_keeps_the_old_format() {
        let members = [3, 4, 8].map(NodeId);
        let first = Roster::first(&members, ShardId(4)).unwrap();
        assert_eq!(first.voters, group(&[3, 4, 8], 4));
        let mut saved = Checkpoint::default();
        assert_eq!(saved.roster(), None);
        saved.log.shard = ShardId(4);
        saved.set_roster(first.clone());
        assert_eq!((written(&saved)[4], saved.roster()), (1, Some(first)));
    }

    proptest! {
        #[test]
        fn changed_bytes_are_refused_or_are_another_sound_roster(
            changes in prop::collection::vec((0..37_usize, 0..32_u8), 1..4),
        ) {
            let mut bytes = Vec::new();
            joint().put(&mut bytes);
            changes.into_iter().for_each(|(at, byte)| bytes[at] = byte);
            if let Ok(roster) = Roster::take(&mut &bytes[..]) {
                let mut again = Vec::new();
                roster.put(&mut again);
                prop_assert!(roster.is_sound() && bytes.starts_with(&again));
            }
        }
    }
}
