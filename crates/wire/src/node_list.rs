//! What the member list (`disks.rs`) of a resized cluster has beside the disks: addresses, racks,
//! the number of copies, and the removed ids.
//!
//! Two lists merge by union. A removal wins, and otherwise the higher version. So every node ends
//! with the same list, in whichever order it meets the others.

use super::body::BodyError;
use super::disks::{ListedDisk, Membership, Standing, is_address};
use super::field::Field;
use super::node_facts::NodeFacts;
use super::recoveries::Recoveries;
use crate::limits::{MAX_NODES, REMOVED_NODES};
use crate::types::{NodeId, is_rack};
use std::collections::{BTreeMap, BTreeSet};

/// The format of [`Resized`] in a frame.
const FORMAT: u8 = 2;
/// Marks the sender's facts, which come before that.
const FACTS: u8 = 3;
/// Marks the sender's recoveries, which come first.
const RECOVERIES: u8 = 4;

/// How often a list was changed, and by which node last. Both are 0 before the first resize.
/// The count stops at `u32::MAX`.
pub type ListVersion = (u32, NodeId);

/// Where a node is.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Place {
    /// Counts only if neither `millrace replace` nor the configuration gives an address.
    pub address: String,
    /// Empty if the cluster has no racks.
    pub rack: String,
}

/// The places, the number of copies and the removed ids of a resized cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Shape {
    /// How often the list was changed, and by which node last.
    pub version: ListVersion,
    /// Copies of each shard.
    pub copies: u8,
    /// One for each member.
    pub places: BTreeMap<NodeId, Place>,
    /// These ids are never used again.
    pub removed: BTreeSet<NodeId>,
}

/// The end of a `Disks` frame. It has no bytes without facts and without a shape.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Resized {
    /// The rest of the sender's list.
    pub shape: Option<Shape>,
    /// The capabilities that the sender is finalized with. A new node adopts them.
    pub finalized: u64,
    /// What the sender says about itself. It is boxed to keep every `Body` small.
    pub facts: Option<Box<NodeFacts>>,
    /// Only for a peer with the capability `Recovery`.
    pub recoveries: Option<Box<Recoveries>>,
}

/// An operator's change of the list.
#[derive(Clone, Debug, Default)]
pub struct Change {
    /// Copies of each shard.
    pub copies: u8,
    /// Nodes to add or to describe anew. A new one needs the number of its disk.
    pub nodes: Vec<(NodeId, Place, Option<u64>)>,
    /// Nodes to remove.
    pub remove: Vec<NodeId>,
    /// The version that the plan was made from. Such a change always raises the version, so that
    /// it ends every other plan.
    pub base: Option<ListVersion>,
}

impl Shape {
    pub(super) fn merged(&self, other: &Shape) -> Shape {
        let rank = |it: &Shape| (it.version, it.copies);
        let (mut newer, mut older) = (self, other);
        if rank(other) > rank(self) {
            (newer, older) = (other, self);
        }
        let mut merged = newer.clone();
        merged.removed.extend(&older.removed);
        for (node, place) in &older.places {
            let kept = merged.places.entry(*node).or_insert_with(|| place.clone());
            if newer.version == older.version && *place > *kept {
                kept.clone_from(place);
            }
        }
        let removed = &merged.removed;
        merged.places.retain(|node, _| !removed.contains(node));
        merged
    }

    /// Whether it describes exactly these members, within the limits.
    pub(super) fn fits(&self, members: &[ListedDisk]) -> bool {
        let ids = members.iter().map(|member| &member.node);
        let is_sound = |(node, place): (&NodeId, &Place)| {
            let is_live = node.0 > 0 && !self.removed.contains(node);
            is_live && is_address(&place.address) && is_rack(&place.rack)
        };
        (1..=MAX_NODES).contains(&members.len())
            && self.removed.len() <= REMOVED_NODES
            && ids.eq(self.places.keys())
            && self.places.iter().all(is_sound)
    }
}

impl Change {
    /// A node's list after this change, or why it is refused. A node without a list founds one
    /// with the random number `cluster`.
    pub fn apply(&self, standing: &Standing, cluster: u64) -> Result<Membership, String> {
        let entry = |node, disk| ListedDisk {
            node,
            generation: 0,
            disk,
            address: String::new(),
        };
        let mut list = standing.membership.clone();
        if list.is_none() {
            list = Membership::found(cluster, [entry(standing.node, standing.disk)]);
        }
        let mut shape = list.shape.clone().unwrap_or_default();
        for (node, place, disk) in &self.nodes {
            if shape.removed.contains(node) {
                return Err(format!(
                    "node {node} was removed, and an id is never used again; fix: give it a new id"
                ));
            }
            if list.of(*node).is_none() {
                let unknown = || format!("the disk of node {node} is not known; fix: start it");
                list.members.push(entry(*node, disk.ok_or_else(unknown)?));
            }
            shape.places.insert(*node, place.clone());
        }
        let removed = self.remove.iter().filter(|it| list.of(**it).is_some());
        shape.removed.extend(removed);
        list.members.retain(|it| !shape.removed.contains(&it.node));
        list.members.sort();
        shape.places.retain(|it, _| !shape.removed.contains(it));
        for member in &list.members {
            shape.places.entry(member.node).or_default();
        }
        shape.copies = self.copies;
        if self.base.is_some() || list.shape.as_ref() != Some(&shape) {
            shape.version = (shape.version.0.saturating_add(1), standing.node);
        }
        if shape.removed.len() > REMOVED_NODES {
            return Err(format!(
                "a cluster can remove {REMOVED_NODES} node ids in its life; fix: give the new \
                 machine the id of the old one, with `millrace node replace`"
            ));
        }
        if !shape.fits(&list.members) || !(1..=list.members.len()).contains(&shape.copies.into()) {
            return Err(format!(
                "a list has 1 to {MAX_NODES} nodes, including those that leave, at most as many \
                 copies, and {REMOVED_NODES} removed ids; fix: remove nodes before you add others"
            ));
        }
        list.shape = Some(shape);
        Ok(list)
    }
}

impl Field for (NodeId, Place) {
    fn put(&self, out: &mut Vec<u8>) {
        self.0.put(out);
        self.1.address.put(out);
        self.1.rack.put(out);
    }
    fn take(from: &mut &[u8]) -> Result<(NodeId, Place), BodyError> {
        let (node, address, rack) = (Field::take(from)?, Field::take(from)?, Field::take(from)?);
        Ok((node, Place { address, rack }))
    }
}

/// The field that follows `mark`, if the bytes begin with it.
fn marked<T: Field>(mark: u8, from: &mut &[u8]) -> Result<Option<Box<T>>, BodyError> {
    let Some(rest) = from.strip_prefix(&[mark]) else {
        return Ok(None);
    };
    *from = rest;
    Ok(Some(Box::new(T::take(from)?)))
}

impl Field for Resized {
    fn put(&self, out: &mut Vec<u8>) {
        if let Some(recoveries) = &self.recoveries {
            RECOVERIES.put(out);
            recoveries.put(out);
        }
        if let Some(facts) = &self.facts {
            FACTS.put(out);
            facts.put(out);
        }
        let Some(shape) = &self.shape else { return };
        FORMAT.put(out);
        shape.version.0.put(out);
        shape.version.1.put(out);
        shape.copies.put(out);
        Vec::from_iter(shape.places.clone()).put(out);
        Vec::from_iter(shape.removed.clone()).put(out);
        self.finalized.put(out);
    }
    fn take(from: &mut &[u8]) -> Result<Resized, BodyError> {
        let (recoveries, facts) = (marked(RECOVERIES, from)?, marked(FACTS, from)?);
        if from.is_empty() {
            return Ok(Resized {
                facts,
                recoveries,
                ..Resized::default()
            });
        }
        let format = u8::take(from)?;
        let (version, copies) = ((Field::take(from)?, Field::take(from)?), Field::take(from)?);
        let places: Vec<(NodeId, Place)> = Field::take(from)?;
        let removed: Vec<NodeId> = Field::take(from)?;
        let is_sorted = places.is_sorted_by(|one, next| one.0 < next.0)
            && removed.is_sorted_by(|one, next| one < next);
        if format != FORMAT || !is_sorted {
            return Err(BodyError);
        }
        let shape = Some(Shape {
            version,
            copies,
            places: places.into_iter().collect(),
            removed: removed.into_iter().collect(),
        });
        let finalized = Field::take(from)?;
        Ok(Resized {
            shape,
            finalized,
            facts,
            recoveries,
        })
    }
}

#[cfg(test)]
mod tests {
    //! Tests of how node lists change, merge and travel.

    use super::*;
    use crate::code::Code;
    use crate::disks::{Outcome, Proof};
    use proptest::prelude::*;

    const FIRST: [NodeId; 3] = [NodeId(1), NodeId(2), NodeId(3)];

    /// A node of the cluster 1, 2, 3, or a blank one.
    fn node(id: u32) -> Standing {
        let member = |node: NodeId| ListedDisk {
            node,
            generation: 0,
            disk: 100 + u64::from(node.0),
            address: String::new(),
        };
        let list = (id <= 3).then(|| Membership::found(7, FIRST.map(member)));
        Standing {
            node: NodeId(id),
            disk: 100 + u64::from(id),
            is_new: id > 3,
            membership: list.unwrap_or_default(),
            proof: Proof::Checked,
            recoveries: Default::default(),
            is_shut_out: false,
        }
    }

    fn change(add: &[u32], remove: &[u32]) -> Change {
        let place = |id: &u32| Place {
            address: format!("h{id}:1"),
            rack: "r".to_owned(),
        };
        let nodes = add
            .iter()
            .map(|id| (NodeId(*id), place(id), Some(100 + u64::from(*id))));
        Change {
            copies: 1,
            nodes: nodes.collect(),
            remove: remove.iter().copied().map(NodeId).collect(),
            base: None,
        }
    }

    fn apply(at: &mut Standing, add: &[u32], remove: &[u32]) {
        at.membership = change(add, remove).apply(at, 9).unwrap();
    }

    /// Lets two nodes compare lists until they agree, or one refuses.
    fn meet(one: &mut Standing, two: &mut Standing) -> Result<(), Code> {
        for _ in 0..8 {
            let first = one.meet(two.node, &two.says(), &FIRST, true);
            let second = two.meet(one.node, &one.says(), &FIRST, true);
            let mut result =
                (first == Outcome::Agree && second == Outcome::Agree).then_some(Ok(()));
            for (at, outcome) in [(&mut *one, first), (&mut *two, second)] {
                match outcome {
                    Outcome::Learn(list) => at.membership = list,
                    Outcome::Refuse(code, _) => result = Some(Err(code)),
                    Outcome::Agree | Outcome::Again | Outcome::Store(_) => {}
                }
            }
            if let Some(result) = result {
                return result;
            }
        }
        panic!("{one:?} and {two:?} never agree");
    }

    #[test]
    fn a_new_node_gets_the_list_only_once_it_is_added() {
        let (mut one, mut new) = (node(1), node(4));
        apply(&mut one, &[], &[]);
        assert_eq!(meet(&mut one, &mut new), Err(Code::NotJoined));
        assert!(new.membership.is_none());
        apply(&mut one, &[4], &[]);
        assert_eq!(meet(&mut one, &mut new), Ok(()));
        assert_eq!(new.membership.of(NodeId(4)).unwrap().generation, 0);
    }

    #[test]
    fn a_removed_node_learns_of_it_and_is_not_believed() {
        let (mut one, mut three) = (node(1), node(3));
        apply(&mut one, &[], &[3]);
        apply(&mut three, &[5], &[]);
        assert_eq!(meet(&mut one, &mut three), Err(Code::Removed));
        assert!(three.membership.has_removed(NodeId(3)) && one.membership.of(NodeId(5)).is_none());
        assert!(
            change(&[3], &[])
                .apply(&one, 9)
                .unwrap_err()
                .contains("never used again")
        );
    }

    #[test]
    fn a_repeated_change_keeps_the_version_and_a_seventeenth_node_is_refused() {
        let mut one = node(1);
        let all = Vec::from_iter(1..=17);
        apply(&mut one, &all[..16], &[]);
        assert_eq!(
            change(&all[..16], &[]).apply(&one, 9),
            Ok(one.membership.clone())
        );
        assert!(change(&all, &[]).apply(&one, 9).is_err());
    }

    #[test]
    fn the_end_of_a_frame_has_these_golden_bytes() {
        let mut alone = node(4);
        apply(&mut alone, &[4, 5], &[]);
        apply(&mut alone, &[], &[5]);
        let resized = Resized {
            recoveries: None,
            finalized: 0x80,
            ..alone.says().resized
        };
        let golden =
            b"\x02\x02\0\0\0\x04\0\0\0\x01\x01\0\x04\0\0\0\x04\0h4:1\x01\0r\x01\0\x05\0\0\0\
                       \x80\0\0\0\0\0\0\0";
        let mut bytes = Vec::new();
        resized.put(&mut bytes);
        assert_eq!(bytes, golden);
        assert_eq!(Resized::take(&mut &golden[..]), Ok(resized));
        assert!((1..golden.len()).all(|len| Resized::take(&mut &golden[..len]).is_err()));
    }

    #[test]
    fn the_facts_have_these_golden_bytes() {
        let golden = b"\x03\x80\0\0\0\0\0\0\0\x01\0\x01\x3c\0\0\0\0\0\0\0";
        let facts = Resized::take(&mut &golden[..]).unwrap().facts.unwrap();
        assert_eq!((facts.finalized, facts.started_blank), (0x80, true));
        assert_eq!((facts.trims.bytes, facts.trims.age_s), (None, Some(60)));
        assert!((1..golden.len()).all(|len| Resized::take(&mut &golden[..len]).is_err()));
    }

    proptest! {
        #[test]
        fn accepted_facts_encode_to_the_same_bytes(rest in prop::collection::vec(0..2_u8, 0..30)) {
            let (bytes, mut again) = ([&[FACTS], &rest[..]].concat(), Vec::new());
            if let Ok(resized) = Resized::take(&mut &bytes[..]) {
                resized.put(&mut again);
                prop_assert_eq!(again, bytes);
            }
        }

        #[test]
        fn lists_become_equal_in_any_order_of_changes_and_meetings(
            steps in prop::collection::vec((0..3_usize, 0..3_u8, 4..9_u32), 0..20),
        ) {
            let (mut nodes, mut removed) = ([1, 2, 3].map(node), BTreeSet::new());
            let pair = |nodes: &mut [Standing; 3], at: usize| {
                let [one, two] = nodes.get_disjoint_mut([at, (at + 1) % 3]).unwrap();
                assert_eq!(meet(one, two), Ok(()));
            };
            for (at, kind, id) in steps {
                let list = &nodes[at].membership;
                match kind {
                    0 if !list.has_removed(NodeId(id)) => apply(&mut nodes[at], &[id], &[]),
                    1 if list.of(NodeId(id)).is_some() => {
                        removed.insert(NodeId(id));
                        apply(&mut nodes[at], &[], &[id]);
                    }
                    _ => pair(&mut nodes, at),
                }
            }
            (0..3).for_each(|at| pair(&mut nodes, at));
            prop_assert!(nodes.iter().all(|it| it.membership == nodes[0].membership));
            prop_assert!(removed.iter().all(|id| nodes[0].membership.of(*id).is_none()));
        }
    }
}
