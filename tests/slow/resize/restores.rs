//! A cluster that spreads its shards loses some of them, and gets them back from a backup.

use super::rig::{Load, Rig};
use crate::support::{Cluster, assert_appended, fails, feed, refuses, succeeds, wait_until};
use std::process::Command;

fn backed_up(nodes: usize, shards: u16, copies: usize) -> Rig {
    let rig = Rig::by_hand(nodes, shards, &format!("cluster.copies = {copies}"));
    for shard in 0..shards {
        let command = rig.command(&format!("append --shard {shard}"));
        assert_appended(&feed(command, format!("of shard {shard}\n")));
    }
    rig.cluster.back_up();
    rig
}

fn restore(cluster: &Cluster, node: usize, flags: &str) -> Command {
    cluster.command_on(
        node,
        &format!("restore --from {}{flags}", cluster.file("backup").display()),
    )
}

fn start(cluster: &mut Cluster, node: usize) {
    cluster.start_node(node);
    wait_until("it knows the holders", || {
        cluster.logs(node).iter().all(|it| it["roster"].is_object())
    });
}

fn assert_whole(rig: &Rig) {
    rig.status_says("all is well");
    for shard in 0..rig.cluster.shards.into() {
        assert_eq!(rig.read(shard, 1), format!("of shard {shard}\n"));
    }
    Load::start(rig, 300).finish(rig);
    rig.assert_identical();
}

#[test]
fn the_only_copy_is_restored_where_the_cluster_has_moved_it() {
    let mut rig = backed_up(3, 2, 1);
    rig.resize(&[1, 3], 1);
    rig.cluster.kill(3);
    rig.cluster.erase(3);
    fails(
        restore(&rig.cluster, 3, ""),
        &["running cluster", "--shard"],
    );
    refuses(restore(&rig.cluster, 3, " --shard 1"), &["start the node"]);
    rig.cluster.start_node(3);
    fails(rig.command("recover --yes"), &["millrace restore --"]);
    rig.cluster.stop(3);
    refuses(restore(&rig.cluster, 3, " --shard 0"), &["has a leader"]);
    succeeds(restore(&rig.cluster, 3, " --shard 1"));
    refuses(
        restore(&rig.cluster, 3, " --shard 1"),
        &["this node has blocks"],
    );
    rig.cluster.start_node(3);
    assert_whole(&rig);
}

#[test]
fn a_restore_of_half_the_nodes_is_completed_shard_by_shard() {
    let mut rig = backed_up(6, 4, 3);
    let cluster = &mut rig.cluster;
    cluster.kill_all();
    cluster.ids().for_each(|node| cluster.erase(node));
    (1..=3).for_each(|node| _ = succeeds(restore(cluster, node, "")));
    cluster.start_all();
    rig.status_says("all copies are empty (on node 4, node 5, node 6)");
    for (node, shard) in [(4, 3), (5, 3)] {
        wait_until("it has the list", || {
            rig.cluster.status(node)["resize"]["version"] == 1
        });
        rig.cluster.stop(node);
        succeeds(restore(&rig.cluster, node, &format!(" --shard {shard}")));
        start(&mut rig.cluster, node);
    }
    // Node 3 has shard 2.
    rig.status_says("too many copies are empty");
    rig.cluster.stop(4);
    rig.cluster.start_node_with(4, "serve --new-member=2");
    assert_whole(&rig);
}
