//! A set accepts only its own disks, one per node id.
//!
//! The rule is in `crates/wire/src/membership/list.rs`, with its tests. These tests swap, empty and
//! restore real directories.

use crate::support::load::{Load, now_ms, verify};
use crate::support::{
    Cluster, append, assert_appended, copies::digests, finish, lines, millrace, text, wait_until,
};
use std::fs;
use std::path::Path;

const QUORUM: [&str; 4] = ["--level", "quorum", "--timeout-ms", "20000"];

/// The disk numbers that a node knows, by node.
fn disks(cluster: &Cluster, node: usize) -> Vec<String> {
    let status = cluster.try_status(node).unwrap_or_default();
    let members = status["members"].as_array().cloned().unwrap_or_default();
    let disks = members.iter().map(|member| member["disk"].as_str());
    disks.flatten().map(str::to_owned).collect()
}

/// Waits until these nodes have the same list of disks.
fn wait_until_agreed(cluster: &Cluster, nodes: &[usize]) -> Vec<String> {
    let mut known = Vec::new();
    wait_until("the nodes know one another's disks", || {
        known = disks(cluster, nodes[0]);
        known.len() == cluster.ids().count()
            && nodes.iter().all(|node| disks(cluster, *node) == known)
    });
    known
}

fn append_to_all(cluster: &Cluster, node: usize) {
    for shard in 0..3 {
        assert_appended(&append(
            &cluster.address(node),
            shard,
            lines(shard, 200),
            &QUORUM,
        ));
    }
}

/// The contents of all files of logs below a directory.
fn logs(directory: &Path) -> Vec<u32> {
    let files = digests(directory).into_iter();
    let logs = files.filter(|(path, _)| path.extension().is_some_and(|name| name == "seg"));
    let logs = logs.filter(|(path, _)| !path.starts_with(directory.join("spare")));
    logs.map(|(_, (_, _, digest))| digest).collect()
}

/// Two clusters have the same ids and settings, like two copies of the example. A node starts with
/// a directory of the other cluster. Both sides refuse with a named error, and the other nodes
/// continue without it.
#[test]
#[ignore = "scripts/check runs it"]
fn a_disk_of_another_cluster_takes_no_part() {
    let mut cluster = Cluster::by_hand(3).started();
    let theirs = wait_until_agreed(&cluster, &[1, 2, 3]);
    append_to_all(&cluster, 1);
    cluster.stop_all();
    let foreign = cluster.file("foreign");
    fs::rename(cluster.data(3), &foreign).expect("moved");
    for node in [1, 2] {
        cluster.erase(node);
    }

    cluster.found_again();
    cluster.wait_until_led();
    let ours = wait_until_agreed(&cluster, &[1, 2, 3]);
    assert!(ours.iter().all(|disk| !theirs.contains(disk)));
    append_to_all(&cluster, 2);
    // Nodes 1 and 2 can elect alone only if both have joined every log.
    cluster.wait_until_equal();
    cluster.stop_all();

    fs::rename(cluster.data(3), cluster.file("own")).expect("moved");
    fs::rename(&foreign, cluster.data(3)).expect("moved");
    let before = logs(&cluster.data(3));
    assert!(!before.is_empty());
    cluster.start_node(3);
    cluster.start_node(2);
    cluster.wait_until_logged(3, "ForeignDisk: the disks belong to two clusters");
    cluster.start_node(1);
    for node in cluster.ids() {
        cluster.wait_until_logged(node, "ForeignDisk: the disks belong to two clusters");
    }
    append_to_all(&cluster, 1);
    cluster.stop(3);
    assert_eq!(logs(&cluster.data(3)), before, "nothing came to it");

    fs::rename(cluster.data(3), &foreign).expect("moved");
    fs::rename(cluster.file("own"), cluster.data(3)).expect("moved");
    cluster.start_node(3);
    cluster.wait_until_equal();
    cluster.stop_all();
}

/// A node whose directory was emptied catches up. Its old directory is refused from then on, even
/// by a node that was down meanwhile.
#[test]
fn an_emptied_directory_is_brought_up_and_the_former_one_refused() {
    let mut cluster = Cluster::start(3);
    let before = wait_until_agreed(&cluster, &[1, 2, 3]);
    append_to_all(&cluster, 1);
    cluster.wait_until_equal();
    cluster.stop(3);
    let old = cluster.file("old");
    fs::rename(cluster.data(3), &old).expect("moved");
    cluster.start_node(3);
    cluster.wait_until_led();
    append_to_all(&cluster, 1);
    cluster.wait_until_equal();
    let after = wait_until_agreed(&cluster, &[1, 2, 3]);
    assert_eq!(after[..2], before[..2]);
    assert_ne!(after[2], before[2]);

    cluster.stop_all();
    fs::rename(cluster.data(3), cluster.file("new")).expect("moved");
    fs::rename(&old, cluster.data(3)).expect("moved");
    // All nodes lost power, and the old disk comes back first.
    cluster.start_node(3);
    cluster.start_node(1);
    let words = format!("(accepted disk: {}, refused disk: {})", after[2], before[2]);
    for node in [1, 3] {
        cluster.wait_until_logged(node, &words);
    }
    let roles = cluster.roles(1);
    assert!(!roles.contains(&"leader".to_owned()), "{roles:?}");
    cluster.start_node(2);
    append_to_all(&cluster, 2);
    cluster.stop_all();
}

#[test]
#[ignore = "scripts/check runs it"]
fn two_emptied_nodes_of_five_may_start_before_the_others() {
    let mut cluster = Cluster::by_hand(5).started();
    wait_until_agreed(&cluster, &[1, 2, 3, 4, 5]);
    append_to_all(&cluster, 1);
    cluster.wait_until_equal();
    cluster.stop_all();
    for node in [4, 5] {
        cluster.erase(node);
        cluster.start_node(node);
    }
    cluster.wait_until_logged(4, "waits for a node with data");
    (1..=3).for_each(|node| cluster.start_node(node));
    wait_until_agreed(&cluster, &[1, 2, 3, 4, 5]);
    cluster.wait_until_equal();
    cluster.stop_all();
}

/// Under load a node's directory is lost, and a blank disk at another address takes its place by
/// one command. The others need no other configuration and no restart. No append fails, all
/// replicas are identical at the end, and the old directory is refused by all.
#[test]
#[ignore = "scripts/check runs it"]
fn a_lost_node_is_replaced_under_load() {
    let mut cluster = Cluster::start(3);
    let before = wait_until_agreed(&cluster, &[1, 2, 3]);
    let load = Load::start(&cluster, "load", 2_000);
    load.wait_until_acks(500);
    cluster.kill(3);
    let old = cluster.file("old");
    fs::rename(cluster.data(3), &old).expect("moved");
    load.wait_until_resumed(now_ms());

    cluster.move_node(3);
    let address = cluster.address(3);
    cluster.start_node(3);
    let mut replace = millrace();
    replace.args(["replace", "3", "--config"]);
    replace.arg(cluster.config(3));
    let replaced = finish(replace);
    let said = text(&replaced.stdout) + &text(&replaced.stderr);
    assert!(replaced.status.success(), "{said}");
    assert!(said.contains("2 nodes accept disk"), "{said}");
    assert!(said.contains("node 3 has all records"), "{said}");
    let after = wait_until_agreed(&cluster, &[1, 2]);
    assert_ne!(after[2], before[2]);
    let status = cluster.status(1);
    assert_eq!(status["members"][2]["address"], address.as_str());

    load.wait_until_resumed(now_ms());
    let run = load.finish();
    assert_eq!(run.records("failed"), 0, "{:?}", run.refusals);
    cluster.wait_until_equal();
    cluster.stop(3);
    let new = cluster.file("new");
    fs::rename(cluster.data(3), &new).expect("moved");
    fs::rename(&old, cluster.data(3)).expect("moved");
    cluster.start_node(3);
    let words = format!("(accepted disk: {}, refused disk: {})", after[2], before[2]);
    for node in cluster.ids() {
        cluster.wait_until_logged(node, &words);
    }
    cluster.stop_all();
    fs::rename(cluster.data(3), &old).expect("moved");
    fs::rename(&new, cluster.data(3)).expect("moved");
    verify(&cluster, &run);
}
