//! Authentication with a cluster secret: replication works, a node with the wrong secret is refused
//! by name, and the secret can be rotated under load.
//!
//! `crates/wire/src/trust.rs` and `hostile.rs` test invalid proofs.

use crate::support::load::{Load, now_ms, verify};
use crate::support::{
    Cluster, Place, append, assert_appended, die_with_us, finish, lines, millrace, ports, prints,
    read, text, wait_until,
};
use serde_json::Value;
use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

const OLD: &str = "the secret that the cluster had at first";
const NEW: &str = "the secret that the cluster is to have";

fn write_secret(path: &Path, secret: &str, mode: u32) {
    fs::write(path, secret).expect("written");
    fs::set_permissions(path, Permissions::from_mode(mode)).expect("ours");
}

/// Makes a node use these secrets at its next start.
fn give(cluster: &mut Cluster, node: usize, files: &[&str]) {
    let paths: Vec<PathBuf> = files.iter().map(|name| cluster.file(name)).collect();
    let setting = match &paths[..] {
        [one] => format!("cluster.secret_file = {one:?}"),
        several => format!("cluster.secret_file = {several:?}"),
    };
    cluster.set_node(node, &setting);
}

/// Three nodes with the old secret, and all shards led.
fn start() -> Cluster {
    // Fixed leaders keep the roles predictable, even while a node is refused.
    let mut cluster = Cluster::by_hand(3).with("cluster.election = false");
    write_secret(&cluster.file("old"), OLD, 0o600);
    write_secret(&cluster.file("new"), NEW, 0o400);
    for node in cluster.ids() {
        give(&mut cluster, node, &["old"]);
        cluster.start_node(node);
    }
    cluster.wait_until_led();
    cluster
}

/// How many lines of a node's log say this.
fn said(cluster: &Cluster, node: usize, words: &str) -> usize {
    let log = cluster.log(node);
    log.lines().filter(|line| line.contains(words)).count()
}

/// Three nodes with a shared secret replicate as usual. Clients need no secret, and no output
/// reveals it.
#[test]
fn three_nodes_with_a_secret_replicate() {
    let mut cluster = start();
    for shard in 0..3 {
        let quorum = ["--level", "quorum"];
        assert_appended(&append(
            &cluster.address(1),
            shard,
            lines(shard, 2000),
            &quorum,
        ));
    }
    cluster.wait_until_equal();
    for node in cluster.ids() {
        let address = cluster.address(node);
        for shard in 0..3 {
            assert!(
                read(&address, shard, 2000) == lines(shard, 2000),
                "node {node}"
            );
        }
        let config = cluster
            .file(&format!("node-{node}.toml"))
            .display()
            .to_string();
        let shown = prints(&["config", "--config", &config], 0);
        let file = cluster.file("old").display().to_string();
        assert!(shown.contains(&file), "the file is named: {shown}");
        let log = cluster.file(&format!("node-{node}.log"));
        for shown in [
            shown,
            prints(&["status", "--node", &address], 0),
            prints(&["status", "--json", "--node", &address], 0),
            fs::read_to_string(log).expect("a log"),
        ] {
            assert!(!shown.contains(OLD), "{shown}");
        }
        assert_eq!(said(&cluster, node, "peer refused"), 0);
    }
    cluster.stop_all();
    let config = cluster.file("node-1.toml").display().to_string();
    let checked = prints(&["check", "--config", &config], 0);
    assert!(
        checked.contains("secret") && !checked.contains(OLD),
        "{checked}"
    );
}

/// Why the links between node 3 and the others do not run, as all three say.
fn causes(cluster: &Cluster) -> Vec<String> {
    let cause = |of: &Value| of["cause"].as_str().unwrap_or_default().to_owned();
    let mut found = Vec::new();
    for node in cluster.ids() {
        let status = cluster.try_status(node).unwrap_or_default();
        let links = status["links"].as_array().into_iter().flatten();
        let between = |link: &&Value| node == 3 || link["peer"] == 3;
        found.extend(links.filter(between).map(cause));
        let shards = cluster.logs(node);
        let follows = |(shard, _): &(usize, &Value)| (node == 3) != (*shard == 2);
        let shards = shards.iter().enumerate().filter(follows);
        found.extend(shards.map(|(_, shard)| cause(&shard["following"])));
    }
    found
}

fn wait_until_all_say(cluster: &Cluster, code: &str) {
    let is_right = |cause: &String| {
        cause.starts_with(&format!("refused: {code}: ")) && cause.contains("; fix: ")
    };
    wait_until(&format!("every cause is {code}"), || {
        // Nodes 1 and 2 each report one link and one followed shard; node 3 reports two of each.
        let causes = causes(cluster);
        causes.len() == 8 && causes.iter().all(is_right)
    });
}

/// A node with a wrong or missing secret neither receives nor sends blocks. Both sides report why,
/// in their status and once in their logs. With the right secret it joins normally.
#[test]
fn a_node_that_does_not_know_the_secret_is_named_by_both_sides() {
    let mut cluster = start();
    let held = |cluster: &Cluster| -> Vec<Option<u64>> {
        let shards = cluster.logs(3);
        shards
            .iter()
            .map(|shard| shard["log_end"].as_u64())
            .collect()
    };
    cluster.wait_until_equal();
    let before = held(&cluster);
    cluster.stop(3);
    give(&mut cluster, 3, &["new"]);
    cluster.start_node(3);
    let quorum = ["--level", "quorum", "--timeout-ms", "20000"];
    for shard in 0..2 {
        assert_appended(&append(
            &cluster.address(1),
            shard,
            lines(shard, 500),
            &quorum,
        ));
    }
    wait_until_all_say(&cluster, "WrongSecret");
    let told = |cluster: &Cluster, words| [1, 2, 3].map(|node| said(cluster, node, words));
    let lines_before = told(&cluster, "WrongSecret");
    // At most one log line per connection and side.
    let few = lines_before.iter().all(|lines| (1..=8).contains(lines));
    assert!(few, "{lines_before:?}");
    std::thread::sleep(Duration::from_secs(4));
    assert_eq!(told(&cluster, "WrongSecret"), lines_before, "no news");
    assert_eq!(held(&cluster), before, "nothing came");

    cluster.stop(3);
    cluster.unset_node(3, "cluster.secret_file");
    cluster.start_node(3);
    wait_until_all_say(&cluster, "SecretMissing");
    assert_eq!(held(&cluster), before, "nothing came");

    cluster.stop(3);
    give(&mut cluster, 3, &["old"]);
    cluster.start_node(3);
    cluster.wait_until_led();
    cluster.wait_until_equal();
    assert_eq!(causes(&cluster), [""; 8].map(str::to_owned));
    for node in cluster.ids() {
        let log = cluster.file(&format!("node-{node}.log"));
        let log = fs::read_to_string(log).expect("a log");
        assert!(!log.contains(OLD) && !log.contains(NEW), "{log}");
    }
    cluster.stop_all();
}

/// The secret is changed node by node, in three rounds of restarts, while records are appended: no
/// node refuses another one at any time, and every acked record is on every node.
#[test]
fn a_secret_is_changed_under_load() {
    let mut cluster = start();
    let load = Load::start(&cluster, "load", 10_000);
    load.wait_until_resumed(now_ms());
    for files in [&["old", "new"][..], &["new", "old"], &["new"]] {
        for node in cluster.ids() {
            give(&mut cluster, node, files);
            cluster.stop(node);
            cluster.start_node(node);
            load.wait_until_resumed(now_ms());
        }
    }
    let run = load.finish();
    cluster.wait_until_equal();
    for node in cluster.ids() {
        for code in ["WrongSecret", "SecretMissing"] {
            assert_eq!(said(&cluster, node, code), 0, "node {node}");
        }
    }
    // The old secret is no longer accepted.
    cluster.stop(3);
    give(&mut cluster, 3, &["old"]);
    cluster.start_node(3);
    wait_until_all_say(&cluster, "WrongSecret");
    cluster.stop_all();
    let verdict = verify(&cluster, &run);
    println!(
        "acked {}, all there through nine restarts; unknown {}, of which {} are there",
        run.records("acked"),
        run.records("unknown"),
        verdict["nodes"][0]["unknown_present"]
    );
    assert!(run.records("acked") > 5_000, "{}", run.report);
}

#[test]
fn a_secret_that_other_users_can_read_prevents_the_start() {
    let place = Place::new();
    let other = ports::reserve(1);
    let port = place.port;
    let secret = place.directory.path().join("secret");
    write_secret(&secret, OLD, 0o600);
    let serve = |host: &str, more: &[(&str, &Path)]| -> Command {
        let mut command = millrace();
        command
            .args(["serve", "--node-id", "1", "--cluster-id", "7", "--data-dir"])
            .arg(place.data())
            .args(["--nodes", &format!("1=127.0.0.1:{port}")])
            .args(["--nodes", &format!("2=127.0.0.1:{other}")])
            .env("MILLRACE_NODE_ADDRESS", format!("{host}:{port}"))
            .envs(more.iter().copied());
        die_with_us(&mut command);
        command
    };
    let variable = "MILLRACE_CLUSTER_SECRET_FILE";
    let with: &[(&str, &Path)] = &[(variable, &secret)];
    write_secret(&secret, OLD, 0o644);
    let output = finish(serve("127.0.0.1", with));
    let said = text(&output.stderr);
    assert_eq!(output.status.code(), Some(2), "{said}");
    let words = ["cluster.secret_file", "mode 0644", "chmod 600"];
    assert!(words.iter().all(|word| said.contains(word)), "{said}");
    assert!(!said.contains(OLD), "{said}");
}
