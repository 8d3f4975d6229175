//! What `resize` refuses before it changes anything, and what a resized cluster refuses.

use super::rig::{Rig, SMALL_BLOCKS};
use crate::support::{Cluster, fails, refuses, succeeds, wait_until};
use std::fs;
use std::os::unix::fs::PermissionsExt;

fn assert_not_resized(rig: &Rig) {
    assert!(rig.cluster.status(1)["resize"]["version"].is_null());
    let file = fs::read_to_string(rig.cluster.data(1).join("members.toml")).unwrap();
    assert!(file.contains("format = 1"), "{file}");
}

#[test]
fn a_cluster_must_hold_elections() {
    let rig = Rig::by_hand(3, 1, "cluster.election = false");
    fails(
        rig.resizing(&[1, 2], 2, " --yes"),
        &["cluster.election = false"],
    );
    assert_not_resized(&rig);
}

#[test]
fn a_bad_file_names_its_line_or_node() {
    let rig = Rig::start(1, 1, "");
    let before = succeeds(rig.command("resize"));
    let file = rig.cluster.file("bad.toml");
    let one = "{ id = 1, address = 'a:1' }";
    for (text, words) in [
        (String::new(), "the file is empty"),
        (
            format!("copys = 1\nnodes = [{one}]"),
            "line 1: unknown field `copys`",
        ),
        (
            format!("copies = 2\nnodes = [{one}]"),
            "cannot hold 2 copies",
        ),
        (format!("nodes = [{one}, {one}]"), "needs an id of its own"),
        (
            format!("nodes = [{one}, {{ id = 2, address = 'a' }}]"),
            "write host:port",
        ),
        (
            format!("nodes = [{one}, {{ id = 2, address = 'b:1', rack = 'x' }}]"),
            "give all nodes one",
        ),
        (
            "nodes = [{ id = 1, address = 'a:1', rack = '<b>' }]".to_owned(),
            "unusable rack",
        ),
        ("nodes = []".to_owned(), "list 1 to 16"),
    ] {
        fs::write(&file, text).unwrap();
        refuses(
            rig.command(&format!("resize {} --yes", file.display())),
            &[words],
        );
    }
    assert_eq!(succeeds(rig.command("resize")), before);
}

#[test]
fn a_new_node_must_wait_to_join_with_the_same_settings() {
    let mut rig = Rig::by_hand(1, 2, "");
    rig.cluster.shards = 3;
    rig.add(1);
    fails(rig.resizing(&[1, 2], 2, " --yes"), &["cluster.shards = 2"]);
    rig.cluster.stop(2);
    rig.cluster.erase(2);
    rig.cluster.unset_node(2, "cluster.join");
    rig.cluster.start_node(2);
    fails(rig.resizing(&[1, 2], 2, " --yes"), &["cluster.join = true"]);
    rig.cluster
        .wait_until_logged(2, "a new node needs cluster.join = true");
    assert_not_resized(&rig);
}

fn give_secret(cluster: &mut Cluster, node: usize, secret: &str) {
    let file = cluster.file(&format!("secret-{node}"));
    fs::write(&file, secret.repeat(32)).unwrap();
    fs::set_permissions(&file, fs::Permissions::from_mode(0o600)).unwrap();
    cluster.stop(node);
    cluster.set_node(node, &format!("cluster.secret_file = {file:?}"));
    cluster.start_node(node);
}

#[test]
fn a_node_with_another_secret_is_refused_and_keeps_its_id() {
    let mut rig = Rig::by_hand(1, 2, "");
    rig.add(1);
    give_secret(&mut rig.cluster, 2, "b");
    fails(rig.resizing(&[1, 2], 2, " --yes"), &["cluster.secret_file"]);
    assert_not_resized(&rig);
    give_secret(&mut rig.cluster, 1, "a");
    rig.cluster.leader(1);
    rig.cluster.leader(0);
    fails(
        rig.resizing(&[1, 2], 2, " --yes"),
        &["new node 2", "WrongSecret"],
    );
    assert_not_resized(&rig);
    give_secret(&mut rig.cluster, 2, "a");
    rig.resize(&[1, 2], 2);
}

#[test]
fn a_node_with_a_bucket_keeps_every_shard() {
    let mut cluster = Cluster::new(3);
    let address = format!("127.0.0.1:{}", crate::support::ports::reserve(1));
    cluster.set_node(
        2,
        &format!("bucket = {{ name = 'edge', listen = {address:?} }}"),
    );
    let rig = Rig::finalized(cluster.started(), false);
    let before = succeeds(rig.command("resize"));
    fails(
        rig.resizing(&[1, 2, 3], 1, " --yes"),
        &["node 2 has a bucket"],
    );
    assert_eq!(succeeds(rig.command("resize")), before);
}

/// Only a scrub finds the damage. The node that would leave has the last good copy.
#[test]
fn fewer_copies_lose_no_block_that_is_damaged_on_the_node_that_stays() {
    let mut rig = Rig::start(2, 1, "log.scrub_bytes_per_s = 0");
    rig.fill(0, 10);
    let all = rig.read(0, 1);
    rig.cluster.stop_all();
    let first = rig.cluster.segments(1, "7-0").into_keys().next().unwrap();
    let file = rig.cluster.data(1).join("7-0").join(first);
    let mut bytes = fs::read(&file).unwrap();
    bytes[1 << 20] ^= 1;
    fs::write(file, bytes).unwrap();
    rig.cluster.start_all();
    rig.cluster.wait_until_led();
    // The command refuses if it looks before the repair has ended.
    wait_until("the resize succeeds", || {
        rig.resizing(&[1], 1, " --yes")
            .output()
            .unwrap()
            .status
            .success()
    });
    assert!(rig.cluster.logs(1)[0]["counters"]["blocks_repaired"].as_u64() > Some(0));
    assert!(rig.read(0, 1) == all);
}

#[test]
fn a_move_that_cannot_end_is_no_success_and_turns_back() {
    let mut rig = Rig::start(
        2,
        1,
        &format!("link.catch_up_bytes_per_s = 1048576\n{SMALL_BLOCKS}"),
    );
    rig.fill(0, 30);
    rig.add(1);
    let mut running = rig
        .resizing(&[1, 2, 3], 3, " --yes --wait 3")
        .spawn()
        .unwrap();
    rig.wait_until_only_shard_0_moves(&[1, 2, 3]);
    rig.cluster.kill(3);
    assert_eq!(running.wait().unwrap().code(), Some(1));
    let said = rig.resize(&[1, 2], 2);
    assert!(said.contains("remove node 3; move 0 of 2 copies"), "{said}");
    succeeds(rig.command("status"));
}

#[test]
fn settings_that_do_not_fit_the_directory_are_refused() {
    let mut rig = Rig::by_hand(3, 1, "");
    let refused = |rig: &mut Rig, key: &str, value: &str, words: &[&str]| {
        rig.cluster.stop(1);
        rig.cluster.set_node(1, &format!("{key} = {value}"));
        refuses(rig.cluster.command_on(1, "serve"), words);
        rig.cluster.unset_node(1, key);
        rig.cluster.start_node(1);
    };
    let words = ["cluster.copies", "`millrace resize` changes the copies"];
    refused(&mut rig, "cluster.copies", "2", &words);
    refused(
        &mut rig,
        "cluster.copies",
        "4",
        &["cluster.copies", "1 to 3"],
    );
    refused(&mut rig, "cluster.join", "true", &["former configuration"]);
    rig.resize(&[1, 2, 3], 3);
    let words = ["needs elections"];
    refused(&mut rig, "cluster.election", "false", &words);
    rig.resize(&[1, 2, 3], 2);
    refused(
        &mut rig,
        "bucket.name",
        "'b'",
        &["a bucket reads every shard"],
    );
}
