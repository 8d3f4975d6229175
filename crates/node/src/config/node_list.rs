//! The cluster's nodes and their addresses, as one node knows them.
//!
//! `[[cluster.nodes]]` only seeds the first start. After `millrace node add` the founder's file
//! still lists the founder alone, and the stored list (`members.toml`) has the truth. So that key
//! is private to `config`, and all other code takes nodes and majorities from a [`NodeList`].
//! `datadir/identity.rs` reads the list of a data directory.

use super::Config;
use millrace_wire::membership::layout::{Layout, Place};
use millrace_wire::membership::list::MemberList;
use millrace_wire::types::NodeId;
use std::collections::{BTreeMap, BTreeSet};

/// The nodes of a cluster: the stored ones once the list has a layout, and the configured ones
/// until then.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NodeList {
    own: NodeId,
    ids: Vec<NodeId>,
    copies: usize,
    /// Also has configured nodes that the stored list has neither added nor removed.
    addresses: BTreeMap<NodeId, String>,
}

impl NodeList {
    /// Combines a node's configuration with a stored list: its own, or one that a peer has sent.
    pub fn new(config: &Config, stored: &MemberList) -> NodeList {
        let configured = &config.cluster.nodes;
        let (ids, copies) = match &stored.layout {
            Some(layout) => (
                layout.places.keys().copied().collect(),
                layout.copies.into(),
            ),
            None => (config.cluster.first_voters(), configured.len()),
        };
        // A later source wins. The configuration beats `millrace resize`, because two nodes may
        // reach a third by different routes. `millrace replace` beats both.
        let placed = stored.layout.iter().flat_map(|it| &it.places);
        let mut addresses: BTreeMap<NodeId, String> = placed
            .map(|(node, place)| (*node, &place.address))
            .chain(configured.iter().map(|it| (it.id, &it.address)))
            .chain(stored.members.iter().map(|it| (it.node, &it.address)))
            .filter(|(_, address)| !address.is_empty())
            .map(|(node, address)| (node, address.clone()))
            .collect();
        addresses.retain(|node, _| !stored.has_removed(*node));
        NodeList {
            own: config.node.id,
            ids,
            copies,
            addresses,
        }
    }

    /// The ids of the cluster's nodes, ascending.
    pub fn ids(&self) -> &[NodeId] {
        &self.ids
    }

    /// How many nodes hold each log.
    pub fn copies(&self) -> usize {
        self.copies
    }

    /// Whether the cluster has another node than this one.
    pub fn has_peers(&self) -> bool {
        self.ids.iter().any(|node| *node != self.own)
    }

    /// The cluster's other nodes, each with its address. That is empty if none is known.
    pub fn peers(&self) -> impl Iterator<Item = (NodeId, &str)> + Clone {
        let others = self.ids.iter().filter(|node| **node != self.own);
        others.map(|node| (*node, self.address(*node).unwrap_or_default()))
    }

    /// A node's address. None for a node that is removed or unknown.
    pub fn address(&self, node: NodeId) -> Option<&str> {
        self.addresses.get(&node).map(String::as_str)
    }

    /// The nodes that this one talks to, itself included, each with its address. A configured node
    /// that the stored list lacks is among them, because it may have a newer list.
    pub fn known(&self) -> impl Iterator<Item = (NodeId, &str)> {
        let all = self.addresses.iter();
        all.map(|(node, address)| (*node, address.as_str()))
    }
}

impl Config {
    /// The nodes with which this configuration begins a new cluster, and where they are. A node
    /// with `cluster.join` begins alone, whatever nodes its file names.
    pub(crate) fn founders(&self) -> BTreeMap<NodeId, Place> {
        let nodes = self.cluster.nodes.iter();
        let founders = nodes.filter(|it| !self.cluster.join || it.id == self.node.id);
        founders
            .map(|it| {
                let (address, rack) = (it.address.clone(), it.rack.clone());
                (it.id, Place { address, rack })
            })
            .collect()
    }

    /// What `cluster.copies` adds to a new cluster's first list.
    pub(crate) fn first_layout(&self) -> Option<Layout> {
        Some(Layout {
            version: (1, self.node.id),
            copies: self.cluster.first_copies()?,
            places: self.founders(),
            removed: BTreeSet::new(),
        })
    }
}
