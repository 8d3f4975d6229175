//! Commands against a set of three nodes: the status of the whole cluster, several nodes of which
//! one is down, and reads at followers.

use crate::support::{Cluster, Node, Place, feed, finish, millrace, text, wait_until};
use std::process::Output;
use std::time::{Duration, Instant};

/// Runs a command at all nodes of the set.
fn run(set: &Cluster, arguments: &[&str]) -> Output {
    let mut command = set.operator();
    command
        .env("MILLRACE_NODES", set.addresses().join(","))
        .args(arguments);
    finish(command)
}

/// What a command prints that ends with this code.
fn prints(set: &Cluster, arguments: &[&str], code: i32) -> String {
    let output = run(set, arguments);
    let said = format!("{}{}", text(&output.stdout), text(&output.stderr));
    assert_eq!(output.status.code(), Some(code), "{arguments:?}: {said}");
    said
}

fn append(set: &Cluster, lines: usize) -> Output {
    let mut command = millrace();
    command
        .env("MILLRACE_NODES", set.addresses().join(","))
        .arg("append");
    feed(
        command,
        (1..=lines)
            .map(|line| format!("{line}\n"))
            .collect::<String>(),
    )
}

/// Waits until the status says these words.
fn wait_for_status(set: &Cluster, words: &str) -> String {
    let mut said = String::new();
    wait_until(words, || {
        said = text(&run(set, &["status"]).stdout);
        said.contains(words)
    });
    said
}

#[test]
fn status_shows_every_node_and_what_is_wrong() {
    let mut set = Cluster::new(3).started();
    let well = prints(&set, &["status", "--wait", "60"], 0);
    assert!(well.contains("all is well"), "{well}");
    // The node asked is enough to find the others.
    let one = prints(&set, &["status", "--node", &set.address(2)], 0);
    for node in 1..=3 {
        assert!(one.contains(&set.address(node)), "{one}");
    }

    prints(&set, &["link", "pause", "3", "--node", &set.address(1)], 0);
    let paused = wait_for_status(&set, "replication from node 1 to node 3 is paused");
    let resume = format!("`millrace link resume 3 --node {}`", set.address(1));
    assert!(paused.contains(&resume), "{paused}");
    wait_for_status(&set, &format!("(follower: manual): {resume}"));
    // Given to all nodes, the order reaches the two that have a link to node 3.
    prints(&set, &["link", "resume", "3"], 0);
    prints(&set, &["status", "--wait", "60"], 0);

    set.stop(1);
    let down = prints(&set, &["status"], 1);
    assert!(down.contains("! node 1 does not answer: "), "{down}");
    set.stop(3);
    let alone = ": no leader, so appends fail: 1 of 3 nodes answer, 2 must run";
    wait_for_status(&set, &format!("shards 0, 1, 2{alone}"));
    let waited = Instant::now();
    prints(&set, &["status", "--wait", "2"], 1);
    assert!(waited.elapsed() >= Duration::from_secs(2));
}

#[test]
fn commands_work_while_one_of_their_nodes_is_down() {
    let mut set = Cluster::new(3).started();
    prints(&set, &["status", "--wait", "60"], 0);
    set.stop(1);
    let output = append(&set, 100);
    assert!(output.status.success(), "{}", text(&output.stderr));
    let expected: String = (1..=100).map(|line| format!("{line}\n")).collect();
    assert_eq!(prints(&set, &["read"], 0), expected);
    let scrubbed = prints(&set, &["scrub"], 0);
    assert!(
        scrubbed.contains("refused") && scrubbed.contains("log 7-2: "),
        "{scrubbed}"
    );
    let finalized = prints(&set, &["finalize"], 0);
    assert!(
        finalized.contains("cannot be finalized now: node 1"),
        "{finalized}"
    );
    prints(&set, &["diverge", "show"], 0);
    // The nodes that answer know who leads: none of them needs to be named as the leader.
    let status = set.node(2).status();
    let leader = status["shards"][0]["leader"].as_u64().expect("a leader");
    let other = if leader == 2 { "3" } else { "2" };
    let promoted = prints(&set, &["promote", "0", other], 0);
    assert!(
        promoted.contains(&format!("node {other} leads shard 0")),
        "{promoted}"
    );

    set.stop(2);
    set.stop(3);
    let nobody = prints(&set, &["status"], 1);
    for node in 1..=3 {
        assert!(nobody.contains(&set.address(node)), "{nobody}");
    }
}

/// A follower learns of an acknowledged append with the next heartbeat, a blank one much later.
#[test]
fn a_read_at_a_follower_has_all_that_was_committed_before() {
    let mut set = Cluster::new(3).started();
    prints(&set, &["status", "--wait", "60"], 0);
    let mut expected = String::new();
    let read = |set: &Cluster, node: usize| {
        let address = set.address(node);
        prints(
            set,
            &[
                "read",
                "--shard=0",
                "--node",
                &address,
                "--timeout-ms=30000",
            ],
            0,
        )
    };
    for round in 1..=5 {
        let output = append(&set, 100 * round);
        assert!(output.status.success(), "{}", text(&output.stderr));
        expected.extend((1..=100 * round).map(|line| format!("{line}\n")));
        for node in [2, 3] {
            assert!(read(&set, node) == expected, "node {node}, round {round}");
        }
    }
    set.stop(3);
    set.erase(3);
    set.start_node(3);
    assert_eq!(read(&set, 3).replacen(&expected, "all", 1), "all");
}

/// The variable is for commands: a node that inherits it starts.
#[test]
fn a_node_starts_where_the_variable_is_set() {
    let place = Place::new();
    let mut command = millrace();
    command.env("MILLRACE_NODES", "127.0.0.1:1").arg("serve");
    command.arg("--config").arg(place.init(""));
    let node = Node::spawn(command, &place.address());
    assert_eq!(node.status()["node"], 1);
    let mut status = millrace();
    status.args(["status", "--wait", "60", "--node", &node.address]);
    let output = finish(status);
    assert!(output.status.success(), "{}", text(&output.stdout));
}
