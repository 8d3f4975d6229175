//! What the member list (`disks.rs`) of a resized cluster has beside the disks: addresses, racks,
//! the number of copies, and the removed ids.
//!
//! Two lists merge by union. A removal wins, and otherwise the higher version. So every node ends
//! with the same list, in whichever order it meets the others.

use super::body::BodyError;
use super::disks::{Member, Membership, Standing, is_address};
use super::field::Field;
use crate::limits::{MAX_NODES, REMOVED_NODES};
use crate::types::{NodeId, is_rack};
use std::collections::{BTreeMap, BTreeSet};

/// The format of [`Resized`] in a frame.
const FORMAT: u8 = 2;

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
    pub version: (u32, NodeId),
    /// Copies of each shard.
    pub copies: u8,
    /// One for each member.
    pub places: BTreeMap<NodeId, Place>,
    /// These ids are never used again.
    pub removed: BTreeSet<NodeId>,
}

/// The end of a `Disks` frame. It has no bytes unless the sender's cluster is resized.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Resized {
    /// The rest of the sender's list.
    pub shape: Option<Shape>,
    /// The capabilities that the sender is finalized with. A new node adopts them.
    pub finalized: u64,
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
    pub(super) fn fits(&self, members: &[Member]) -> bool {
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
        let entry = |node, disk| Member {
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
        if list.shape.as_ref() != Some(&shape) {
            shape.version = (shape.version.0.saturating_add(1), standing.node);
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

impl Field for Resized {
    fn put(&self, out: &mut Vec<u8>) {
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
        if from.is_empty() {
            return Ok(Resized::default());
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
        Ok(Resized { shape, finalized })
    }
}

#[cfg(test)]
#[path = "node_list_tests.rs"]
mod tests;
