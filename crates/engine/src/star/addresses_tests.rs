//! Tests of which new addresses a node reports, and which of them the primary believes.

use super::*;
use millrace_wire::topology::{Cluster, Version};
use millrace_wire::types::{BlockNo, Epoch, Offset};

const B: OriginId = OriginId(2);
const LISTED: [&str; 3] = ["b1:1", "b2:1", "b3:1"];
const MOVED: [&str; 3] = ["b1:1", "b2:1", "new:1"];

fn nodes(addresses: &[&str]) -> Vec<Node> {
    let node = |(id, address): (u32, &&str)| Node {
        id: NodeId(id),
        address: (*address).to_owned(),
    };
    (1..).zip(addresses).map(node).collect()
}

fn star(secondary: [&str; 3]) -> Topology {
    let cluster = |id, addresses: &[&str]| Cluster {
        id: OriginId(id),
        nodes: nodes(addresses),
        ..Cluster::default()
    };
    Topology {
        version: Version(4),
        clusters: vec![cluster(1, &["a1:1"]), cluster(2, &secondary)],
        ..Topology::default()
    }
}

#[test]
fn only_an_announced_address_of_a_directly_listed_cluster_is_corrected() {
    let correction = |listed, own: [&str; 3], is_announced| {
        let neighbour = |node| Neighbour { node, is_announced };
        let own: Vec<_> = nodes(&own).into_iter().map(neighbour).collect();
        corrected(&star(listed), B, &own)
    };
    assert_eq!(correction(LISTED, MOVED, true), Some(star(MOVED)));
    assert_eq!(correction(LISTED, MOVED, false), None);
    assert_eq!(correction(LISTED, LISTED, true), None);
    assert_eq!(correction(["nat:1", "nat:2", "nat:3"], MOVED, true), None);
    let long = format!("{}:1", "x".repeat(TOPOLOGY_BYTES));
    for bad in ["a1:1", "no port", &long] {
        assert_eq!(correction(LISTED, ["b1:1", "b2:1", bad], true), None);
    }
}

fn report(node: u32, topology: Option<Topology>) -> Report {
    Report {
        cluster: B,
        node: NodeId(node),
        reign: Version(0),
        leads: Epoch(0),
        member: false,
        sound: true,
        fed: true,
        level: true,
        log_start: BlockNo(0),
        start_offset: Offset(0),
        committed_end: BlockNo(0),
        committed_offset: Offset(0),
        bytes: 0,
        topology,
    }
}

#[test]
fn the_other_nodes_of_a_cluster_must_agree_on_a_new_address() {
    let believed = |reports: &[Report]| reported(&star(LISTED), reports.iter());
    let (moved, names) = (Some(star(MOVED)), |node| report(node, Some(star(MOVED))));
    assert_eq!(believed(&[names(1)]), moved);
    assert_eq!(believed(&[names(1), names(2), report(3, None)]), moved);
    assert_eq!(believed(&[names(1), report(2, None)]), None);
    assert_eq!(believed(&[names(3)]), None);
    let mut old = star(MOVED);
    old.version = Version(3);
    assert_eq!(believed(&[report(1, Some(old))]), None);
    let mut foreign = star(LISTED);
    foreign.clusters[0].nodes = nodes(&["other:1"]);
    assert_eq!(believed(&[report(1, Some(foreign))]), None);
}
