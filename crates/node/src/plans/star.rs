//! Parses and writes the star file of `millrace star apply`.
//!
//! The file is TOML. `primary = N` is short for an edge from N to every other cluster. Unknown keys
//! are refused, because a misspelled `[[clusters]]` would remove a cluster.

use super::from_toml;
use millrace_engine::star::change::{Plan, Planned};
use millrace_wire::topology::{Node, Topology};
use millrace_wire::types::{NodeId, OriginId};
use serde::Deserialize;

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

/// The file that describes a star as it is. It omits the removed clusters.
pub fn write(topology: &Topology) -> String {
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

/// The plan of a star file. The shard counts are left at 0, because the file has none.
pub fn parse(bytes: &[u8]) -> Result<Plan, String> {
    let fix = "list `primary` and the [[clusters]]";
    let file: StarFile = from_toml(bytes, "a star file", fix)?;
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
#[path = "star_tests.rs"]
mod tests;
