//! Commands against a set of three nodes: the status of the whole cluster, several nodes of which
//! one is down, and reads at followers.

mod node;

use node::trio::Trio;
use node::{Node, PATIENCE, Place, finish, millrace, text};
use std::process::{Command, Output, Stdio};
use std::time::{Duration, Instant};

/// Runs a command at all nodes of the set.
fn run(trio: &Trio, arguments: &[&str]) -> Output {
    let mut command = millrace();
    command
        .env("MILLRACE_NODES", trio.addresses())
        .args(arguments);
    finish(command)
}

/// What a command prints that ends with this code.
fn prints(trio: &Trio, arguments: &[&str], code: i32) -> String {
    let output = run(trio, arguments);
    let said = format!("{}{}", text(&output.stdout), text(&output.stderr));
    assert_eq!(output.status.code(), Some(code), "{arguments:?}: {said}");
    said
}

fn append(trio: &Trio, lines: usize) -> Output {
    let mut command = millrace();
    command
        .env("MILLRACE_NODES", trio.addresses())
        .arg("append");
    let mut numbers = Command::new("seq")
        .args(["1", &lines.to_string()])
        .stdout(Stdio::piped())
        .spawn()
        .expect("seq runs");
    command.stdin(numbers.stdout.take().expect("piped"));
    let output = command.output().expect("the command runs");
    numbers.wait().expect("seq ends");
    output
}

/// Waits until the status says these words.
fn wait_for(trio: &Trio, words: &str) -> String {
    let until = Instant::now() + PATIENCE;
    loop {
        let said = text(&run(trio, &["status"]).stdout);
        if said.contains(words) {
            return said;
        }
        assert!(Instant::now() < until, "no {words:?} in {said}");
        std::thread::sleep(Duration::from_millis(100));
    }
}

#[test]
fn status_shows_every_node_and_what_is_wrong() {
    let mut trio = Trio::start("");
    let well = prints(&trio, &["status", "--wait", "60"], 0);
    assert!(well.contains("all is well"), "{well}");
    // The node asked is enough to find the others.
    let one = prints(&trio, &["status", "--node", &trio.address(2)], 0);
    for node in 1..=3 {
        assert!(one.contains(&trio.address(node)), "{one}");
    }

    prints(
        &trio,
        &["link", "pause", "3", "--node", &trio.address(1)],
        0,
    );
    let paused = wait_for(&trio, "replication from node 1 to node 3 is paused");
    let resume = format!("`millrace link resume 3 --node {}`", trio.address(1));
    assert!(paused.contains(&resume), "{paused}");
    wait_for(&trio, &format!("(follower: manual): {resume}"));
    // Given to all nodes, the order reaches the two that have a link to node 3.
    prints(&trio, &["link", "resume", "3"], 0);
    prints(&trio, &["status", "--wait", "60"], 0);

    trio.stop_node(1);
    let down = prints(&trio, &["status"], 1);
    assert!(down.contains("! node 1 does not answer: "), "{down}");
    trio.stop_node(3);
    let alone = "shards 0, 1, 2: no leader, so appends fail: 1 of 3 nodes answer, 2 must run";
    wait_for(&trio, alone);
    let waited = Instant::now();
    prints(&trio, &["status", "--wait", "2"], 1);
    assert!(waited.elapsed() >= Duration::from_secs(2));
}

#[test]
fn commands_work_while_one_of_their_nodes_is_down() {
    let mut trio = Trio::start("");
    prints(&trio, &["status", "--wait", "60"], 0);
    trio.stop_node(1);
    let output = append(&trio, 100);
    assert!(output.status.success(), "{}", text(&output.stderr));
    let expected: String = (1..=100).map(|line| format!("{line}\n")).collect();
    assert_eq!(prints(&trio, &["read"], 0), expected);
    let scrubbed = prints(&trio, &["scrub"], 0);
    assert!(
        scrubbed.contains("refused") && scrubbed.contains("log 7-2: "),
        "{scrubbed}"
    );
    let finalized = prints(&trio, &["finalize"], 0);
    assert!(
        finalized.contains("cannot be finalized now: node 1"),
        "{finalized}"
    );
    prints(&trio, &["diverge", "show"], 0);
    // The nodes that answer know who leads: none of them needs to be named as the leader.
    let status = trio.node(2).status();
    let leader = status["shards"][0]["leader"].as_u64().expect("a leader");
    let other = if leader == 2 { "3" } else { "2" };
    let promoted = prints(&trio, &["promote", "0", other], 0);
    assert!(
        promoted.contains(&format!("node {other} leads shard 0")),
        "{promoted}"
    );

    trio.stop_node(2);
    trio.stop_node(3);
    let nobody = prints(&trio, &["status"], 1);
    for node in 1..=3 {
        assert!(nobody.contains(&trio.address(node)), "{nobody}");
    }
}

/// A follower learns of an acknowledged append with the next heartbeat, a blank one much later.
#[test]
fn a_read_at_a_follower_has_all_that_was_committed_before() {
    let mut trio = Trio::start("");
    prints(&trio, &["status", "--wait", "60"], 0);
    let mut expected = String::new();
    let read = |trio: &Trio, node: usize| {
        let address = trio.address(node);
        prints(
            trio,
            &["read", "--node", &address, "--timeout-ms", "30000"],
            0,
        )
    };
    for round in 1..=5 {
        let output = append(&trio, 100 * round);
        assert!(output.status.success(), "{}", text(&output.stderr));
        expected.extend((1..=100 * round).map(|line| format!("{line}\n")));
        for node in [2, 3] {
            assert!(read(&trio, node) == expected, "node {node}, round {round}");
        }
    }
    trio.stop_node(3);
    trio.erase(3);
    trio.start_node(3);
    assert!(read(&trio, 3) == expected, "a blank node");
}

/// The variable is for commands: a node that inherits it starts.
#[test]
fn a_node_starts_where_the_variable_is_set() {
    let place = Place::new();
    let mut command = millrace();
    command.env("MILLRACE_NODES", "127.0.0.1:1").arg("serve");
    command.arg("--config").arg(place.write_config(1, ""));
    let node = Node::spawn(command, &place.address());
    assert_eq!(node.status()["node"], 1);
    let mut status = millrace();
    status.args(["status", "--wait", "60", "--node", &node.address]);
    let output = finish(status);
    assert!(output.status.success(), "{}", text(&output.stdout));
}
