//! Parses and prints the file of `millrace resize`, and notices if it is stale.
//!
//! Unknown keys are refused, because a misspelled `copies` would copy every shard to every node.

use super::{from_toml, node_address};
use crate::status_json::Status;
use millrace_wire::limits::{MAX_NODES, RACK_NAME_BYTES};
use millrace_wire::membership::list::is_address;
use millrace_wire::types::is_rack;
use serde::Deserialize;
use std::collections::BTreeSet;
use std::fmt;

/// The wanted cluster. Its nodes are ascending by id.
#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub struct Wanted {
    copies: Option<usize>,
    /// The cluster that the file was printed from. A file without it applies to any.
    pub version: Option<Version>,
    /// At least one.
    pub nodes: Vec<Node>,
}

/// A node of the wanted cluster.
#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub struct Node {
    /// The `node.id` in the node's own configuration.
    pub id: u32,
    /// `host:port`.
    pub address: String,
    /// All nodes have one, or none has.
    pub rack: Option<String>,
}

/// A state of a cluster, with enough detail to say what has changed since.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Version {
    /// The cluster's random number; empty until its nodes have met.
    cluster: String,
    /// How often its node list was changed.
    changes: u32,
    copies: usize,
    nodes: BTreeSet<u32>,
}

impl Version {
    /// The state that a node reports.
    pub fn of(status: &Status) -> Version {
        Version {
            cluster: status.cluster_number().unwrap_or_default().to_owned(),
            changes: status.list_version().0,
            copies: status.wanted_copies(),
            nodes: status.members.iter().map(|it| it.node).collect(),
        }
    }

    /// Says what has changed from this state until `now`.
    pub fn changes_until(&self, now: &Version) -> String {
        let added = now
            .nodes
            .difference(&self.nodes)
            .map(|id| format!("node {id} was added"));
        let removed = self
            .nodes
            .difference(&now.nodes)
            .map(|id| format!("node {id} was removed"));
        let mut all = Vec::from_iter(added.chain(removed));
        if self.copies != now.copies {
            all.push(format!(
                "the copies went from {} to {}",
                self.copies, now.copies
            ));
        }
        if all.is_empty() {
            return "another plan was applied".to_owned();
        }
        all.join(", ")
    }
}

impl fmt::Display for Version {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Version {
            cluster,
            changes,
            copies,
            nodes,
        } = self;
        let (cluster, nodes) = (quoted(cluster), Vec::from_iter(nodes));
        write!(
            f,
            "version = {{ cluster = {cluster}, changes = {changes}, copies = {copies}, nodes = \
             {nodes:?} }}"
        )
    }
}

fn quoted(text: &str) -> toml::Value {
    text.into()
}

impl fmt::Display for Wanted {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "copies = {}", self.copies())?;
        if let Some(version) = &self.version {
            writeln!(f, "{version}    # leave this as it is")?;
        }
        writeln!(f, "nodes = [")?;
        for Node { id, address, rack } in &self.nodes {
            let rack = rack
                .as_ref()
                .map_or(String::new(), |it| format!(", rack = {}", quoted(it)));
            writeln!(f, "  {{ id = {id}, address = {}{rack} }},", quoted(address))?;
        }
        write!(f, "]")
    }
}

impl Wanted {
    /// The cluster as a node reports it.
    pub fn of(status: &Status) -> Wanted {
        let nodes = status.members.iter().map(|it| Node {
            id: it.node,
            address: it.address.clone(),
            rack: it.rack.clone(),
        });
        Wanted {
            copies: Some(status.wanted_copies()),
            version: Some(Version::of(status)),
            nodes: nodes.collect(),
        }
    }

    /// Adds a node. [`Wanted::with_copies`] checks the result.
    pub fn add(&mut self, id: u32, address: String, rack: Option<String>) {
        self.nodes.push(Node { id, address, rack });
    }

    /// These nodes with so many copies, if that is a possible cluster.
    pub fn with_copies(mut self, copies: usize) -> Result<Wanted, String> {
        self.copies = Some(copies);
        self.checked()
    }

    /// Whether a node's list has these copies, and these nodes in their racks. It may have more.
    pub fn is_listed_by(&self, status: &Status) -> bool {
        let is_listed = |node: &Node| {
            status
                .members
                .iter()
                .any(|it| it.node == node.id && it.rack == node.rack)
        };
        status.wanted_copies() == self.copies() && self.nodes.iter().all(is_listed)
    }

    /// Refuses a file that was printed from another state than the one that a node reports. The
    /// states that the file itself leads through pass, so that its command can be repeated.
    pub fn check_version(&self, status: &Status) -> Result<(), String> {
        let (Some(then), now) = (&self.version, Version::of(status)) else {
            return Ok(());
        };
        let is_known = |id: &u32| then.nodes.contains(id) || self.node(*id).is_some();
        let is_repeated = self.is_listed_by(status) && now.nodes.iter().all(is_known);
        let why =
            if then.cluster != now.cluster && !then.cluster.is_empty() && !now.cluster.is_empty() {
                "was printed from another cluster".to_owned()
            } else if then.changes == now.changes || is_repeated {
                return Ok(());
            } else {
                format!(
                    "is stale: since it was printed, {}",
                    then.changes_until(&now)
                )
            };
        Err(format!(
            "the file {why}; fix: print it again with `millrace resize`, and edit that"
        ))
    }

    /// Copies of each shard; one on every node, unless the file says otherwise.
    pub fn copies(&self) -> usize {
        self.copies.unwrap_or(self.nodes.len())
    }

    /// The node with this id.
    pub fn node(&self, id: u32) -> Option<&Node> {
        self.nodes.iter().find(|node| node.id == id)
    }

    fn checked(mut self) -> Result<Wanted, String> {
        self.nodes.sort_by_key(|node| node.id);
        let (count, copies) = (self.nodes.len(), self.copies());
        if !(1..=MAX_NODES).contains(&count) {
            return Err(format!("it has {count} nodes; fix: list 1 to {MAX_NODES}"));
        }
        if !(1..=count).contains(&copies) {
            return Err(format!(
                "{count} nodes cannot hold {copies} copies; fix: set `copies` from 1 to {count}"
            ));
        }
        for (at, Node { id, address, rack }) in self.nodes.iter().enumerate() {
            let earlier = &self.nodes[..at];
            let why = if *id == 0 || earlier.iter().any(|it| it.id == *id) {
                "needs an id of its own, from 1 on; fix: use its node.id".to_owned()
            } else if node_address(address).is_err() || !is_address(address) {
                format!("has the address {address:?}; fix: write host:port")
            } else if earlier.iter().any(|it| it.address == *address) {
                "has the address of another node; fix: correct it".to_owned()
            } else if rack.is_some() != self.nodes[0].rack.is_some() {
                "differs from others in having a rack; fix: give all nodes one, or none".to_owned()
            } else if rack
                .as_ref()
                .is_some_and(|it| it.is_empty() || !is_rack(it))
            {
                format!(
                    "has an unusable rack; fix: use 1 to {RACK_NAME_BYTES} letters, digits, dots, \
                     hyphens or underscores"
                )
            } else {
                continue;
            };
            return Err(format!("node {id} {why}"));
        }
        Ok(self)
    }
}

/// The cluster that a file describes. An error names the cause and the fix.
pub fn parse(bytes: &[u8]) -> Result<Wanted, String> {
    let fix = "list the `nodes`; `millrace resize` without a file prints the present ones";
    from_toml::<Wanted>(bytes, "a cluster file", fix)?.checked()
}

#[cfg(test)]
#[path = "cluster_tests.rs"]
mod tests;
