//! Parses the file of `millrace resize`.
//!
//! Unknown keys are refused, because a misspelled `copies` would copy every shard to every node.

use super::{from_toml, node_address};
use millrace_wire::disks::is_address;
use millrace_wire::limits::{MAX_NODES, RACK_NAME_BYTES};
use millrace_wire::types::is_rack;
use serde::Deserialize;

/// The wanted cluster. Its nodes are ascending by id.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub struct Wanted {
    copies: Option<usize>,
    /// At least one.
    pub nodes: Vec<Node>,
}

/// A node of the wanted cluster.
#[derive(Debug, Deserialize)]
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

impl Wanted {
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
