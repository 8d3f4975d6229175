//! What a node needs before it takes records: a founded cluster, and a directory on a disk.

use crate::support::{
    Cluster, Node, Place, assert_appended, feed, finish, millrace, refuses, succeeds, text,
    wait_until,
};
use std::path::Path;

fn append(cluster: &Cluster) {
    assert_appended(&feed(cluster.command("append --shard 0"), "one\n"));
}

fn wait_until_waiting(cluster: &Cluster, node: usize) {
    wait_until("the node says that it waits", || {
        let problems = cluster.status(node)["problems"].to_string();
        problems.contains("waits_for_cluster") && problems.contains("serve --new-cluster")
    });
}

#[test]
fn a_single_node_founds_a_cluster_only_with_the_flag() {
    let mut single = Cluster::by_hand(1);
    let words = ["node.data_dir", "serve --new-cluster"];
    refuses(single.command_on(1, "serve"), &words);
    assert!(succeeds(single.command_on(1, "check")).contains("--new-cluster"));
    single.start_node_with(1, "serve --new-cluster");
    append(&single);
    let number = single.status(1)["resize"]["cluster_number"].clone();
    single.stop_all();

    // The flag cannot stay in a service's command line.
    let again = single.command_on(1, "serve --new-cluster");
    refuses(again, &["only for the first start"]);
    single.start_node(1);
    assert_eq!(succeeds(single.command("read --shard 0")), "one\n");
    single.stop_all();

    std::fs::remove_dir_all(single.data(1).join("7-0")).unwrap();
    refuses(single.command_on(1, "serve"), &words);
    single.erase(1);
    refuses(single.command_on(1, "serve"), &words);
    single.start_node_with(1, "serve --new-cluster");
    let other = single.status(1)["resize"]["cluster_number"].clone();
    assert!(number.is_string() && other.is_string() && number != other);
}

#[test]
fn emptied_nodes_do_not_found_their_cluster_again() {
    for (nodes, settings) in [(3, ""), (2, ""), (2, "cluster.kind = 'mesh'")] {
        let mut cluster = Cluster::by_hand(nodes).shards(1).with(settings).started();
        append(&cluster);
        cluster.stop_all();
        cluster.ids().for_each(|node| cluster.erase(node));
        cluster.start_all();
        let lost = cluster.command("append --shard 0 --level local --timeout-ms 4000");
        let output = feed(lost, "lost\n");
        assert!(!output.status.success(), "{output:?}");
        cluster
            .ids()
            .for_each(|it| wait_until_waiting(&cluster, it));

        // The fix works as typed, and a restart before the nodes have met needs no flag.
        cluster.stop_all();
        cluster.start_node_with(1, "serve --new-cluster");
        cluster.stop_all();
        cluster.start_node(1);
        (2..=nodes).for_each(|node| cluster.start_node_with(node, "serve --new-cluster"));
        append(&cluster);
        wait_until("every node has the cluster's number", || {
            let number = |node| cluster.status(node)["resize"]["cluster_number"].clone();
            number(1).is_string() && cluster.ids().all(|node| number(node) == number(1))
        });
    }
}

/// One node is no proof of a cluster: it may have another cluster's disk.
#[test]
fn an_empty_node_does_not_join_the_cluster_of_a_foreign_disk() {
    let mut cluster = Cluster::by_hand(3).shards(1).started();
    let number = |it: &Cluster, node| it.status(node)["resize"]["cluster_number"].clone();
    let is_founded = |it: &Cluster| it.ids().all(|node| number(it, node).is_string());
    wait_until("the first cluster is founded", || is_founded(&cluster));
    append(&cluster);
    cluster.stop_all();
    let (foreign, own) = (cluster.file("foreign"), cluster.file("own"));
    std::fs::rename(cluster.data(1), &foreign).unwrap();
    (2..=3).for_each(|node| cluster.erase(node));
    cluster.found_again();
    wait_until("the second cluster is founded", || is_founded(&cluster));
    append(&cluster);
    cluster.wait_until_equal();
    let ours = number(&cluster, 1);
    cluster.stop_all();

    std::fs::rename(cluster.data(1), &own).unwrap();
    std::fs::rename(&foreign, cluster.data(1)).unwrap();
    cluster.erase(2);
    (1..=2).for_each(|node| cluster.start_node(node));
    cluster.wait_until_logged(1, "NotReplaced");
    wait_until_waiting(&cluster, 2);

    cluster.stop(1);
    cluster.erase(1);
    std::fs::rename(&own, cluster.data(1)).unwrap();
    [1, 3].into_iter().for_each(|node| cluster.start_node(node));
    wait_until("it has joined its own", || number(&cluster, 2) == ours);
}

#[test]
fn a_node_of_init_refuses_the_flag_and_says_that_it_is_one_copy() {
    let mut single = Cluster::new(1);
    let with_flag = single.command_on(1, "serve --new-cluster");
    refuses(with_flag, &["cluster.join", "start without the flag"]);
    single.start_all();
    wait_until("all is well", || {
        text(&finish(single.command("status")).stdout).contains("all is well")
    });
    assert!(succeeds(single.command("status")).contains("note: records have one copy"));
    let pair = Cluster::start(2);
    assert!(!text(&finish(pair.command("status")).stdout).contains("one copy"));
}

/// A node needs direct I/O, which tmpfs has since Linux 6.6.
#[test]
fn a_directory_in_memory_needs_a_key() {
    let memory = tempfile::tempdir_in("/dev/shm").expect("a directory in memory");
    let (place, source) = (Place::new(), Cluster::by_hand(1).started());
    append(&source);
    source.back_up();
    let data = memory.path().join("data");
    let command = |words: &str, config: &Path| {
        let mut command = millrace();
        command.args(words.split(' ')).arg("--config").arg(config);
        command.arg("--data-dir").arg(&data);
        command
    };
    let (by_hand, by_init) = (place.write_config(1, ""), place.home().config_file());
    let init = format!("init --address {} --set cores.count=1", place.address());
    let restore = format!("restore --from {}", source.file("backup").display());
    let words = ["on tmpfs", "--set node.allow_tmpfs=true"];
    refuses(command(&init, &by_init), &words);
    refuses(command("serve --new-cluster", &by_hand), &words);
    refuses(command(&restore, &by_hand), &words);
    let checked = finish(command("check", &by_hand));
    assert_eq!(checked.status.code(), Some(2));
    assert!(text(&checked.stdout).contains(words[1]));
    assert!(!data.exists() && !by_init.exists());

    let allowed = |words: &str| command(&format!("{words} --set node.allow_tmpfs=true"), &by_hand);
    succeeds(allowed(&restore));
    let _node = Node::spawn_as_given(allowed("serve"), &place.address());
    wait_until("status warns", || {
        let mut status = millrace();
        status.args(["status", "--node", &place.address()]);
        let output = finish(status);
        output.status.success() && text(&output.stdout).contains("keeps its data on tmpfs")
    });
}
