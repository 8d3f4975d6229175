//! Other targets and sources: a millrace takes records from an edge node and from a ReductStore.

use crate::forward::edge::{Edge, task, value};
use crate::forward::kit::api::{Api, Stored};
use crate::forward::kit::store::TOKEN;
use crate::support::{Cluster, Node, Place, ports, wait_until};

/// A set of three is the target. The node that takes the records leads only some of their shards,
/// and another leader is killed meanwhile.
#[test]
fn a_millrace_takes_records_though_a_leader_dies() {
    let mut central = Cluster::new(3);
    let ports = [1, 2, 3].map(|node| {
        let port = ports::reserve(1);
        let listen = format!("[bucket]\nname = \"central\"\nlisten = \"127.0.0.1:{port}\"\n");
        central.set_node(node, &listen);
        central.start_node(node);
        port
    });
    let url = |node: usize| format!("http://127.0.0.1:{}", ports[node - 1]);
    let to = format!(
        "[[forward]]\nname = \"copy\"\nurl = {:?}\nbucket = \"central\"\n",
        url(1)
    );
    let edge = Edge::start("", &to);
    let entries = ["a", "b", "c", "d", "e", "f"];
    for round in 0..4 {
        for entry in entries {
            edge.append(entry, round * 100 + 1..=round * 100 + 100);
        }
        if round == 0 {
            // A new set elects its first leaders only while all its nodes are there.
            edge.wait_until_sent("copy", 600);
        } else if round == 1 {
            central.kill(3);
        }
    }
    edge.wait_until_sent("copy", 2400);
    let api = Api::new(&url(2), "");
    for entry in entries {
        let whole = || {
            let stored = api.records("central", entry);
            let is_same =
                |(one, time): (&Stored, u64)| one.time == time && one.value == value(entry, time);
            stored.len() == 400 && stored.iter().zip(1..).all(is_same)
        };
        wait_until("the other node has them all", whole);
    }
}

/// Other edge devices may run a ReductStore.
#[test]
fn a_reductstore_replicates_into_a_millrace() {
    let store = crate::forward::store();
    let place = Place::new();
    let port = ports::reserve(1);
    let listen = format!("[bucket]\nname = \"central\"\nlisten = \"127.0.0.1:{port}\"\n");
    let config = place.init(&listen);
    let _node = Node::start(&config, &place.address());
    let url = format!("http://127.0.0.1:{port}");
    let source = Api::new(&store.url(), TOKEN);
    source.replicate("central", &url, "central");
    // The store gets its records from an edge node of ours.
    let edge = Edge::start("", &task("copy", &store.url(), &store, ""));
    edge.append("camera-1", 1..=300);
    let target = Api::new(&url, "");
    wait_until("the entry is there", || {
        target.has_bucket("central") && target.entries("central") == ["camera-1"]
    });
    wait_until("all arrive", || {
        target.records("central", "camera-1").len() == 300
    });
    let same = |one: &Api, other: &Api| {
        let [one, other] = [one, other].map(|api| api.records("central", "camera-1"));
        let pairs = one.iter().zip(&other);
        pairs
            .filter(|(one, other)| one.value == other.value && one.labels == other.labels)
            .count()
    };
    assert_eq!(same(&source, &target), 300);
}
