//! Reads and writes the star file of `millrace star apply`.
//!
//! The file is TOML. `primary = N` is short for an edge from N to every other cluster. Unknown keys
//! are refused, because a misspelled `[[clusters]]` would remove a cluster.

use crate::cli::Failure;
use millrace::star::change::{Plan, Planned};
use millrace::types::{NodeId, OriginId};
use millrace::wire::topology::{Node, Topology};
use serde::Deserialize;
use std::fs::File;
use std::io::Read;
use std::path::Path;

/// Size limit of the file. Even the largest star needs only a small part of it.
const FILE_BYTES: usize = 1 << 20;

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct StarFile {
    primary: Option<u32>,
    clusters: Vec<ClusterEntry>,
    #[serde(default)]
    edges: Vec<Edge>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct ClusterEntry {
    id: u32,
    from: Option<Start>,
    nodes: Vec<NodeEntry>,
}

#[derive(Deserialize, PartialEq)]
#[serde(rename_all = "lowercase")]
enum Start {
    Start,
    Now,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct NodeEntry {
    id: u32,
    address: String,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Edge {
    source: u32,
    target: u32,
}

/// Reads a star file into a plan. The shard counts are left at 0, because the file has none.
pub(super) fn read(path: &Path) -> Result<Plan, Failure> {
    let mut bytes = Vec::new();
    File::open(path)
        .and_then(|file| file.take(FILE_BYTES as u64 + 1).read_to_end(&mut bytes))
        .map_err(|error| format!("{error}; fix: name a readable file"))
        .and_then(|_| parse(&bytes))
        .map_err(|why| Failure::Input(format!("{}: {why}", path.display())))
}

/// The file that describes a star as it is. It omits the removed clusters.
pub(super) fn write(topology: &Topology) -> String {
    let mut text = format!("primary = {}", topology.primary);
    for cluster in topology.clusters.iter().filter(|it| !it.removed) {
        let (id, from) = (cluster.id, if cluster.from_now { "now" } else { "start" });
        text += &format!("\n\n[[clusters]]\nid = {id}\nfrom = \"{from}\"\nnodes = [\n");
        for Node { id, address } in &cluster.nodes {
            let address = toml::Value::from(address.as_str());
            text += &format!("  {{ id = {id}, address = {address} }},\n");
        }
        text += "]";
    }
    text
}

fn parse(bytes: &[u8]) -> Result<Plan, String> {
    if bytes.len() > FILE_BYTES {
        return Err(format!(
            "a star file has at most {FILE_BYTES} bytes; fix: name the right file"
        ));
    }
    let line = |at: usize| 1 + bytes.iter().take(at).filter(|it| **it == b'\n').count();
    let text = str::from_utf8(bytes).map_err(|error| {
        let line = line(error.valid_up_to());
        format!("line {line} is not UTF-8; fix: save the file as UTF-8")
    })?;
    if text.trim().is_empty() {
        return Err("the file is empty; fix: list `primary` and the [[clusters]]".to_owned());
    }
    let file: StarFile = toml::from_str(text).map_err(|error| {
        let line = line(error.span().map_or(0, |span| span.start));
        // Quoting the line in the error reveals invisible characters, such as a no-break space.
        let quoted = format!("{:.100}", text.lines().nth(line - 1).unwrap_or_default());
        format!("line {line}: {}; fix: correct {quoted:?}", error.message())
    })?;
    let edge = |source, target| (OriginId(source), OriginId(target));
    let edges = match file.primary {
        Some(primary) if file.edges.is_empty() => {
            let others = file.clusters.iter().filter(|it| it.id != primary);
            others.map(|it| edge(primary, it.id)).collect()
        }
        Some(_) => return Err("it has both `primary` and [[edges]]; fix: keep one".to_owned()),
        None if file.edges.is_empty() && file.clusters.len() > 1 => {
            return Err(
                "the file names no primary; fix: start the file with `primary = ID`".to_owned(),
            );
        }
        None => file
            .edges
            .iter()
            .map(|it| edge(it.source, it.target))
            .collect(),
    };
    let node = |node: NodeEntry| Node {
        id: NodeId(node.id),
        address: node.address,
    };
    let cluster = |cluster: ClusterEntry| Planned {
        id: OriginId(cluster.id),
        shards: 0,
        from_now: cluster.from == Some(Start::Now),
        nodes: cluster.nodes.into_iter().map(node).collect(),
    };
    let clusters = file.clusters.into_iter().map(cluster).collect();
    let plan = Plan { clusters, edges };
    plan.centre().map_err(|refusal| refusal.to_string())?;
    Ok(plan)
}

#[cfg(test)]
#[path = "file_tests.rs"]
mod tests;
