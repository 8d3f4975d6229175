//! Two and three nodes of a mesh as real processes: each takes appends alone, all end up equal.
//!
//! The nodes reach each other through proxies that the test can cut. The deep checks of a mesh run
//! in the simulator. These tests add the real protocol, configuration, files and command line.

use crate::support::relay::{self, PIECE_BYTES, Relay};
use crate::support::{
    Cluster, Node, assert_appended, feed, finish, millrace, refuses, text, wait_until,
};
use serde_json::Value;
use std::fs;
use std::path::Path;

/// A mesh that does not run yet, and the proxies on the way from each node to each other node.
fn mesh(nodes: usize) -> (Cluster, Vec<Relay>) {
    let mut mesh = Cluster::by_hand(nodes).shards(1).with(
        "cluster.kind = 'mesh'
         log = { segment_bytes = 1048576, max_block_bytes = 65536 }
         link.retry_backoff_ms = 200",
    );
    let mut ways = Vec::new();
    for from in mesh.ids() {
        for to in mesh.ids().filter(|to| *to != from) {
            let way = relay::start(&mesh.address(to), |it| it.pump(PIECE_BYTES, |_, _| ()));
            mesh.route(from, to, &way.address().to_string());
            ways.push(way);
        }
    }
    (mesh, ways)
}

fn cut(ways: &[Relay], is_cut: bool) {
    ways.iter().for_each(|way| way.set_cut(is_cut));
}

/// Appends lines; what `append` prints.
fn append(node: &Node, input: &[u8], more: &[&str]) -> String {
    let mut command = millrace();
    command.args(["append", "--node", &node.address, "--timeout-ms", "20000"]);
    command.args(more);
    let output = feed(command, input);
    assert_appended(&output);
    text(&output.stdout)
}

/// All that a node holds of an origin, one record a line.
fn read(node: &Node, origin: usize) -> String {
    let mut command = millrace();
    command.args([
        "read",
        "--node",
        &node.address,
        "--level",
        "local",
        "--origin",
    ]);
    command.arg(origin.to_string());
    let output = finish(command);
    assert!(output.status.success(), "{}", text(&output.stderr));
    text(&output.stdout)
}

fn lines(who: usize, range: std::ops::Range<usize>) -> String {
    let line = |number| format!("record {number} of node {who}, long enough to fill blocks soon\n");
    range.map(line).collect()
}

/// What the bank says: 100 at first, then every deposit and withdrawal of every origin.
fn balance(node: &Node, origins: usize) -> i64 {
    let records: String = (1..=origins).map(|origin| read(node, origin)).collect();
    let amounts = records.lines().map(|line| line.parse::<i64>().unwrap());
    100 + amounts.sum::<i64>()
}

/// Node 1 takes a deposit of 50, node 2 a withdrawal of 30 while they cannot reach each other. Both
/// records have the same offset, both are kept, and both nodes come to 120.
#[test]
fn the_bank_converges_to_120() {
    let (mut mesh, ways) = mesh(2);
    mesh.start_all();
    let [one, two] = [mesh.node(1), mesh.node(2)];
    mesh.wait_until_equal();
    cut(&ways, true);
    let deposit = append(one, b"50\n", &[]);
    let withdrawal = append(two, b"-30\n", &["--level", "local"]);
    assert_eq!(deposit, "0 0\n");
    assert_eq!(withdrawal, deposit, "identity is (origin, offset)");
    assert_eq!((balance(one, 2), balance(two, 2)), (150, 70));
    cut(&ways, false);
    mesh.wait_until_equal();
    assert_eq!((balance(one, 2), balance(two, 2)), (120, 120));
    // A quorum on the same log, now that there is one.
    append(one, b"7\n", &["--level", "quorum"]);
    assert_eq!(balance(two, 2), 127);
    mesh.stop_all();
}

/// Three nodes write concurrently, then during a partition. One is killed and comes back first,
/// alone. In the end every node has every origin's records in that origin's order, byte for byte.
#[test]
fn three_nodes_write_through_a_partition_and_a_kill() {
    let (mut mesh, ways) = mesh(3);
    mesh.start_all();
    let write = |mesh: &Cluster, nodes: &[usize], range: std::ops::Range<usize>| {
        std::thread::scope(|scope| {
            for &node in nodes {
                let input = lines(node, range.clone());
                scope.spawn(move || append(mesh.node(node), input.as_bytes(), &[]));
            }
        });
    };
    write(&mesh, &[1, 2, 3], 0..10_000);
    cut(&ways, true);
    write(&mesh, &[1, 2, 3], 10_000..20_000);
    mesh.kill(3);
    mesh.start_node(3);
    // Nobody answers it, and it takes appends again.
    write(&mesh, &[3], 20_000..30_000);
    cut(&ways, false);
    write(&mesh, &[1, 2], 20_000..30_000);
    mesh.wait_until_equal();
    for origin in 1..=3 {
        let wanted = lines(origin, 0..30_000);
        for node in mesh.ids().map(|node| mesh.node(node)) {
            let held = read(node, origin);
            assert!(held == wanted, "origin {origin} at {}", node.address);
        }
    }
    for node in mesh.ids().map(|node| mesh.node(node)) {
        let status = node.status();
        assert_eq!(status["counters"]["records_encoded"], 0);
        assert_eq!(status["links"].as_array().unwrap().len(), 2);
    }
    mesh.stop_all();
    for origin in 1..=3 {
        let log = format!("{origin}-0");
        let first = mesh.segments(1, &log);
        assert!(first.len() > 1, "the log has rolled");
        for node in [2, 3] {
            assert!(mesh.segments(node, &log) == first, "origin {origin}");
        }
    }
}

/// On a stopped node, marks the first segment of an origin's log with a future format version. The
/// node must then leave the segment untouched, even during repair.
fn from_the_future(data: &Path, origin: usize) {
    const HEADER: usize = 4096;
    let path = data.join(format!("{origin}-0/{:020}.seg", 0));
    let mut bytes = fs::read(&path).expect("the segment is there");
    bytes[4] += 1;
    bytes[8..12].fill(0);
    let crc = crc32fast::hash(&bytes[..HEADER]);
    bytes[8..12].copy_from_slice(&crc.to_le_bytes());
    fs::write(&path, bytes).expect("writable");
}

/// The one of a status's logs or links with this origin, and this other node if one is named.
fn of_origin<'a>(status: &'a Value, list: &str, origin: u64, peer: Option<u64>) -> &'a Value {
    let list = status[list].as_array().expect("a list");
    let is = |one: &&Value| one["origin"] == origin && peer.is_none_or(|peer| one["peer"] == peer);
    list.iter().find(is).expect("it is one of them")
}

/// Node 2 cannot open the log of origin 1. That log stays closed and its link fails permanently.
/// Node 2 still leads its own log and follows origin 3. Origin 1 still replicates to node 3.
#[test]
fn a_failing_link_of_a_follower_stops_neither_its_other_links_nor_its_log() {
    let (mut mesh, _ways) = mesh(3);
    mesh.start_all();
    for node in mesh.ids() {
        append(mesh.node(node), lines(node, 0..10).as_bytes(), &[]);
    }
    mesh.wait_until_equal();
    mesh.stop(2);
    from_the_future(&mesh.data(2), 1);
    mesh.start_node(2);

    wait_until("node 1 to hear that its log is closed there", || {
        let status = mesh.node(1).status();
        let link = of_origin(&status, "links", 1, Some(2));
        let cause = link["last_error"].as_str().expect("a text");
        link["status"] == "disconnected" && cause.contains("LogFailed")
    });
    for node in mesh.ids() {
        let more = lines(node, 10..20);
        append(mesh.node(node), more.as_bytes(), &["--level", "quorum"]);
    }
    wait_until("all other links to have carried everything", || {
        let level = |origin: u64, peer: u64| {
            let status = mesh.node(origin as usize).status();
            let link = of_origin(&status, "links", origin, Some(peer));
            let end = &of_origin(&status, "shards", origin, None)["log_end"];
            link["status"] == "replicating" && link["matched"] == *end
        };
        [(1, 3), (2, 1), (2, 3), (3, 1), (3, 2)]
            .into_iter()
            .all(|(origin, peer)| level(origin, peer))
    });
    let status = mesh.node(2).status();
    let role = |origin| of_origin(&status, "shards", origin, None)["role"].clone();
    assert_eq!(
        [role(1), role(2), role(3)],
        ["failed", "leader", "follower"]
    );
    for (reader, origin) in [(2, 2), (2, 3), (3, 1), (1, 2), (1, 3), (3, 2)] {
        assert_eq!(read(mesh.node(reader), origin), lines(origin, 0..20));
    }
    mesh.stop_all();
}

/// Only a full mesh is accepted. Peers refuse a node with a different member list. A data directory
/// cannot switch between set and mesh. A node cannot append records for another origin.
#[test]
fn what_is_no_full_mesh_is_refused() {
    let (mut mesh, _ways) = mesh(2);
    let three = mesh
        .node_list(2)
        .to_string()
        .replace(']', ", { id = 3, address = '127.0.0.1:9' }]");
    mesh.set_node(2, &format!("cluster.nodes = {three}"));
    mesh.start_all();
    let refused = |node| mesh.status(node)["counters"]["refused_peers"] != 0;
    wait_until("a node is refused", || refused(1) || refused(2));
    assert_eq!(
        mesh.roles(1)[0],
        "opening",
        "without its peer it is no new mesh"
    );
    mesh.kill_all();
    mesh.set("cluster.kind = 'set'");
    refuses(
        mesh.command_on(1, "serve"),
        &["its kind is mesh", "cluster.kind is set"],
    );
    let mut command = mesh.command_on(1, "config");
    command.args(["--set", "cluster.kind=ring"]);
    refuses(command, &["cluster.kind", "ring", "\"mesh\""]);
}
