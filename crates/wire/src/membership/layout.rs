//! What the member list (`list.rs`) of a cluster with a layout has beside the disks: addresses,
//! racks, the number of copies, and the removed ids.
//!
//! Two lists merge by union. A removal wins, and otherwise the higher version. So every node ends
//! with the same list, in whichever order it meets the others.

use crate::body::BodyError;
use crate::field::Field;
use crate::limits::{MAX_NODES, REMOVED_NODES};
use crate::membership::facts::NodeFacts;
use crate::membership::list::{ListedDisk, MemberList, Membership, is_address};
use crate::membership::recoveries::Recoveries;
use crate::types::{NodeId, is_rack};
use std::collections::{BTreeMap, BTreeSet};

/// The format of [`Extras`] in a frame.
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

/// The places, the number of copies and the removed ids of a cluster with a layout.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Layout {
    /// How often the list was changed, and by which node last.
    pub version: ListVersion,
    /// Copies of each shard.
    pub copies: u8,
    /// One for each member.
    pub places: BTreeMap<NodeId, Place>,
    /// These ids are never used again.
    pub removed: BTreeSet<NodeId>,
}

/// The end of a `Disks` frame. It has no bytes without facts and without a layout.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Extras {
    /// The rest of the sender's list.
    pub layout: Option<Layout>,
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

impl Layout {
    pub(crate) fn merged(&self, other: &Layout) -> Layout {
        let rank = |it: &Layout| (it.version, it.copies);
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
    pub(crate) fn fits(&self, members: &[ListedDisk]) -> bool {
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
    pub fn apply(&self, membership: &Membership, cluster: u64) -> Result<MemberList, String> {
        let entry = |node, disk| ListedDisk {
            node,
            generation: 0,
            disk,
            address: String::new(),
        };
        let mut list = membership.list.clone();
        if list.is_none() {
            list = MemberList::found(cluster, [entry(membership.node, membership.disk)]);
        }
        let mut layout = list.layout.clone().unwrap_or_default();
        for (node, place, disk) in &self.nodes {
            if layout.removed.contains(node) {
                return Err(format!(
                    "node {node} was removed, and an id is never used again; fix: give it a new id"
                ));
            }
            if list.of(*node).is_none() {
                let unknown = || format!("the disk of node {node} is not known; fix: start it");
                list.members.push(entry(*node, disk.ok_or_else(unknown)?));
            }
            layout.places.insert(*node, place.clone());
        }
        let removed = self.remove.iter().filter(|it| list.of(**it).is_some());
        layout.removed.extend(removed);
        list.members.retain(|it| !layout.removed.contains(&it.node));
        list.members.sort();
        layout.places.retain(|it, _| !layout.removed.contains(it));
        for member in &list.members {
            layout.places.entry(member.node).or_default();
        }
        layout.copies = self.copies;
        if self.base.is_some() || list.layout.as_ref() != Some(&layout) {
            layout.version = (layout.version.0.saturating_add(1), membership.node);
        }
        if layout.removed.len() > REMOVED_NODES {
            return Err(format!(
                "a cluster can remove {REMOVED_NODES} node ids in its life; fix: give the new \
                 machine the id of the old one, with `millrace node replace`"
            ));
        }
        if !layout.fits(&list.members) || !(1..=list.members.len()).contains(&layout.copies.into())
        {
            return Err(format!(
                "a list has 1 to {MAX_NODES} nodes, including those that leave, at most as many \
                 copies, and {REMOVED_NODES} removed ids; fix: remove nodes before you add others"
            ));
        }
        list.layout = Some(layout);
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

impl Field for Extras {
    fn put(&self, out: &mut Vec<u8>) {
        if let Some(recoveries) = &self.recoveries {
            RECOVERIES.put(out);
            recoveries.put(out);
        }
        if let Some(facts) = &self.facts {
            FACTS.put(out);
            facts.put(out);
        }
        let Some(layout) = &self.layout else { return };
        FORMAT.put(out);
        layout.version.0.put(out);
        layout.version.1.put(out);
        layout.copies.put(out);
        Vec::from_iter(layout.places.clone()).put(out);
        Vec::from_iter(layout.removed.clone()).put(out);
        self.finalized.put(out);
    }
    fn take(from: &mut &[u8]) -> Result<Extras, BodyError> {
        let (recoveries, facts) = (marked(RECOVERIES, from)?, marked(FACTS, from)?);
        if from.is_empty() {
            return Ok(Extras {
                facts,
                recoveries,
                ..Extras::default()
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
        let layout = Some(Layout {
            version,
            copies,
            places: places.into_iter().collect(),
            removed: removed.into_iter().collect(),
        });
        let finalized = Field::take(from)?;
        Ok(Extras {
            layout,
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
    use crate::membership::list::{Outcome, Proof};
    use proptest::prelude::*;

    const FIRST: [NodeId; 3] = [NodeId(1), NodeId(2), NodeId(3)];

    /// A node of the cluster 1, 2, 3, or a blank one.
    fn node(id: u32) -> Membership {
        let member = |node: NodeId| ListedDisk {
            node,
            generation: 0,
            disk: 100 + u64::from(node.0),
            address: String::new(),
        };
        let list = (id <= 3).then(|| MemberList::found(7, FIRST.map(member)));
        Membership {
            node: NodeId(id),
            disk: 100 + u64::from(id),
            is_new: id > 3,
            list: list.unwrap_or_default(),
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

    fn apply(at: &mut Membership, add: &[u32], remove: &[u32]) {
        at.list = change(add, remove).apply(at, 9).unwrap();
    }

    /// Lets two nodes compare lists until they agree, or one refuses.
    fn meet(one: &mut Membership, two: &mut Membership) -> Result<(), Code> {
        for _ in 0..8 {
            let first = one.meet(two.node, &two.says(), &FIRST, true);
            let second = two.meet(one.node, &one.says(), &FIRST, true);
            let mut result =
                (first == Outcome::Agree && second == Outcome::Agree).then_some(Ok(()));
            for (at, outcome) in [(&mut *one, first), (&mut *two, second)] {
                match outcome {
                    Outcome::Learn(list) => at.list = list,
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
        assert!(new.list.is_none());
        apply(&mut one, &[4], &[]);
        assert_eq!(meet(&mut one, &mut new), Ok(()));
        assert_eq!(new.list.of(NodeId(4)).unwrap().generation, 0);
    }

    #[test]
    fn a_removed_node_learns_of_it_and_is_not_believed() {
        let (mut one, mut three) = (node(1), node(3));
        apply(&mut one, &[], &[3]);
        apply(&mut three, &[5], &[]);
        assert_eq!(meet(&mut one, &mut three), Err(Code::Removed));
        assert!(three.list.has_removed(NodeId(3)) && one.list.of(NodeId(5)).is_none());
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
        assert_eq!(change(&all[..16], &[]).apply(&one, 9), Ok(one.list.clone()));
        assert!(change(&all, &[]).apply(&one, 9).is_err());
    }

    #[test]
    fn the_end_of_a_frame_has_these_golden_bytes() {
        let mut alone = node(4);
        apply(&mut alone, &[4, 5], &[]);
        apply(&mut alone, &[], &[5]);
        let extras = Extras {
            recoveries: None,
            finalized: 0x80,
            ..alone.says().extras
        };
        let golden =
            b"\x02\x02\0\0\0\x04\0\0\0\x01\x01\0\x04\0\0\0\x04\0h4:1\x01\0r\x01\0\x05\0\0\0\
                       \x80\0\0\0\0\0\0\0";
        let mut bytes = Vec::new();
        extras.put(&mut bytes);
        assert_eq!(bytes, golden);
        assert_eq!(Extras::take(&mut &golden[..]), Ok(extras));
        assert!((1..golden.len()).all(|len| Extras::take(&mut &golden[..len]).is_err()));
    }

    #[test]
    fn the_facts_have_these_golden_bytes() {
        let golden = b"\x03\x80\0\0\0\0\0\0\0\x01\0\x01\x3c\0\0\0\0\0\0\0";
        let facts = Extras::take(&mut &golden[..]).unwrap().facts.unwrap();
        assert_eq!((facts.finalized, facts.started_blank), (0x80, true));
        assert_eq!((facts.trims.bytes, facts.trims.age_s), (None, Some(60)));
        assert!((1..golden.len()).all(|len| Extras::take(&mut &golden[..len]).is_err()));
    }

    proptest! {
        #[test]
        fn accepted_facts_encode_to_the_same_bytes(rest in prop::collection::vec(0..2_u8, 0..30)) {
            let (bytes, mut again) = ([&[FACTS], &rest[..]].concat(), Vec::new());
            if let Ok(extras) = Extras::take(&mut &bytes[..]) {
                extras.put(&mut again);
                prop_assert_eq!(again, bytes);
            }
        }

        #[test]
        fn lists_become_equal_in_any_order_of_changes_and_meetings(
            steps in prop::collection::vec((0..3_usize, 0..3_u8, 4..9_u32), 0..20),
        ) {
            let (mut nodes, mut removed) = ([1, 2, 3].map(node), BTreeSet::new());
            let pair = |nodes: &mut [Membership; 3], at: usize| {
                let [one, two] = nodes.get_disjoint_mut([at, (at + 1) % 3]).unwrap();
                assert_eq!(meet(one, two), Ok(()));
            };
            for (at, kind, id) in steps {
                let list = &nodes[at].list;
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
            prop_assert!(nodes.iter().all(|it| it.list == nodes[0].list));
            prop_assert!(removed.iter().all(|id| nodes[0].list.of(*id).is_none()));
        }
    }
}
