//! Reads and writes the file of `millrace resize`.
//!
//! Unknown keys are refused, because a misspelled `copies` would copy every shard to every node.

use crate::cli::cluster::Cluster;
use crate::cli::{Failure, node_address, toml_file};
use millrace::limits::{MAX_NODES, RACK_NAME_BYTES};
use millrace::types::is_rack;
use millrace::wire::disks::is_address;
use serde::Deserialize;
use std::path::Path;

/// The wanted cluster. Its nodes are ascending by id.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Wanted {
    copies: Option<usize>,
    pub(super) nodes: Vec<Node>,
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Node {
    pub(super) id: u32,
    pub(super) address: String,
    pub(super) rack: Option<String>,
}

impl Wanted {
    pub(super) fn copies(&self) -> usize {
        self.copies.unwrap_or(self.nodes.len())
    }

    pub(super) fn node(&self, id: u32) -> Option<&Node> {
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

pub(super) fn read(path: &Path) -> Result<Wanted, Failure> {
    toml_file::read(path, parse)
}

fn parse(bytes: &[u8]) -> Result<Wanted, String> {
    let fix = "list the `nodes`; `millrace resize` without a file prints the present ones";
    toml_file::parse::<Wanted>(bytes, ("a cluster file", fix))?.checked()
}

/// The file that describes a cluster as it is.
pub(super) fn write(cluster: &Cluster) -> String {
    let first = cluster.answering().next().map(|(_, status)| status);
    let copies = first.and_then(|it| it.resize.as_ref()?.copies);
    let copies = copies.unwrap_or(cluster.members.len() as u32);
    let mut text = format!("copies = {copies}\nnodes = [\n");
    let quoted = |text: &str| toml::Value::from(text).to_string();
    for member in first.iter().flat_map(|it| &it.members) {
        let rack = member.rack.as_deref();
        let rack = rack.map_or(String::new(), |it| format!(", rack = {}", quoted(it)));
        let (id, address) = (member.node, quoted(&member.address));
        text += &format!("  {{ id = {id}, address = {address}{rack} }},\n");
    }
    text + "]"
}

#[cfg(test)]
#[path = "file_tests.rs"]
mod tests;
