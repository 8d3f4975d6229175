//! The operator's view of a star of single-node clusters: checks, orders, status and metrics.

use crate::support::http::{ask, ask_as, get};
use crate::support::{Cluster, append, assert_appended, finish, text, wait_until};
use serde_json::Value;
use std::collections::BTreeSet;
use std::fs;
use std::io::{Read, Write};
use std::os::unix::fs::PermissionsExt;

const NO_ORDERS: &str = "node.admin_control = false";

fn single(id: u32) -> Cluster {
    Cluster::by_hand(1).for_star(id, 1)
}

fn path(cluster: &Cluster, name: &str) -> String {
    cluster.file(name).display().to_string()
}

/// Runs a command against a cluster, and checks its exit code and output.
#[track_caller]
fn run(cluster: &Cluster, arguments: &[&str], code: i32, words: &str) -> String {
    let mut command = cluster.operator();
    command
        .env("MILLRACE_NODES", cluster.address(1))
        .args(arguments);
    let output = finish(command);
    let said = text(&output.stdout) + &text(&output.stderr);
    assert_eq!(output.status.code(), Some(code), "{arguments:?}: {said}");
    assert!(said.contains(words), "{arguments:?}: {said}");
    said
}

/// Writes a star file as Windows saves it.
fn star_file(primary: &Cluster, secondaries: &[&Cluster]) -> String {
    let mut text = format!("\u{feff}primary = {}\r\n", primary.id);
    for cluster in [primary].iter().chain(secondaries) {
        let (id, nodes) = (cluster.id, cluster.node_list(1));
        text += &format!("[[clusters]]\r\nid = {id}\r\nnodes = {nodes}\r\n");
    }
    fs::write(primary.file("star.toml"), text).unwrap();
    path(primary, "star.toml")
}

#[track_caller]
fn apply(primary: &Cluster, secondaries: &[&Cluster], code: i32, words: &str) {
    let file = star_file(primary, secondaries);
    run(primary, &["star", "apply", &file, "--yes"], code, words);
}

fn append_packed(cluster: &Cluster, lines: &str) {
    assert_appended(&append(&cluster.address(1), 0, lines, &["--codec", "zstd"]));
}

#[track_caller]
fn await_page(cluster: &Cluster, path: &str, words: &str) {
    wait_until(words, || get(cluster, 1, path).1.contains(words));
}

#[test]
fn star_orders_have_the_guards_of_other_orders_and_a_bounded_body() {
    let (open, closed) = (single(1).started(), single(2).with(NO_ORDERS).started());
    let page = format!("host: {}\r\norigin: http://page.invalid\r\n", open.admin(1));
    for (path, code) in [
        ("apply", 400),
        ("switch/x", 400),
        ("switch/2", 409),
        ("force", 409),
    ] {
        let path = format!("/star/{path}");
        assert_eq!(ask(&closed.admin(1), "POST", &path).0, 403);
        assert_eq!(ask_as(&open.admin(1), "POST", &path, &page).0, 403);
        assert_eq!(ask(&open.admin(1), "GET", &path).0, 405);
        assert_eq!(ask(&open.admin(1), "POST", &path).0, code);
    }
    let mut stream = std::net::TcpStream::connect(open.admin(1)).unwrap();
    let head = "POST /star/apply HTTP/1.0\r\ncontent-length: 16385\r\n\r\n";
    write!(stream, "{head}{}", " ".repeat(16_385)).unwrap();
    let mut answer = String::new();
    stream.read_to_string(&mut answer).unwrap();
    assert!(answer.contains("exceeds 16384 bytes"), "{answer}");
    run(&open, &["star", "show"], 1, "not part of a star");
}

#[test]
fn apply_warns_of_missing_preparations_and_refuses_a_wrong_secret() {
    let one = single(1).started();
    let mut two = one.secondary(2, 1).with(NO_ORDERS).started();
    let preview = ["star", "apply", &star_file(&one, &[&two])];
    run(&one, &preview, 0, "node 1 of cluster 2 takes no orders");
    two.kill_all();
    let secret = two.file("secret");
    fs::write(&secret, "s".repeat(40)).unwrap();
    fs::set_permissions(&secret, fs::Permissions::from_mode(0o600)).unwrap();
    two.set(&format!("cluster.secret_file = {secret:?}"));
    two.start_all();
    await_page(&two, "/status", "SecretMissing");
    run(&one, &preview, 1, "cluster 2 is refused by");
}

#[test]
fn apply_checks_added_clusters_and_needs_no_other_secondary() {
    let one = single(1).founded();
    apply(
        &one,
        &[&one.secondary(2, 1).shards(2).started()],
        1,
        "it has 2 shards, and the primary has 1",
    );
    apply(&one, &[&single(2).started()], 1, "set star.origin = 1");
    let (mut two, mut three) = (one.secondary(2, 1).started(), one.secondary(3, 1).started());
    two.id = 4;
    apply(&one, &[&two], 1, "node 1 of cluster 2 answers at");
    two.id = 2;
    run(
        &one,
        &["star", "apply", &star_file(&one, &[&two])],
        0,
        "nothing was changed",
    );
    apply(&one, &[&two, &three], 0, "topology 0.1 is in force");
    three.kill_all();
    apply(&one, &[&two, &three], 0, "already as requested");
    apply(&one, &[&three], 0, "cluster 2 is removed");
    await_page(&two, "/readyz", "(removed)");
    run(
        &two,
        &["star", "promote", "--force", "--yes"],
        0,
        "of its own",
    );
    apply(&one, &[&two], 1, "could take over");
    let mut stranger = single(1).founded();
    apply(&stranger, &[], 0, "cluster 1 is the primary");
    stranger.kill_all();
    run(
        &one,
        &[
            "star",
            "rejoin",
            "--config",
            &path(&stranger, "node-1.toml"),
        ],
        1,
        "another star",
    );
    apply(&one, &[], 0, "topology 0.3 is in force");
    apply(&one, &[&three], 1, "unless most of its nodes answer");
}

#[test]
fn a_secondary_is_healthy_and_a_repeated_switch_changes_nothing() {
    let one = Cluster::of_star(1, 1, 1).founded();
    let two = one.secondary(2, 1).started();
    await_page(&two, "/readyz", "millrace star apply");
    apply(&one, &[&two], 0, "");
    append_packed(&one, "a\nb\n");
    await_page(&two, "/status", "\"committed_offset\":2");
    run(
        &two,
        &["status", "--wait", "20"],
        0,
        "is a secondary of cluster 1",
    );
    let feed = r#"feed_lag_records{origin="1",shard="0",peer="1",cluster="2"} 0"#;
    await_page(&one, "/metrics", feed);
    check_manual([&one, &two]);
    run(
        &two,
        &["star", "promote", "--force", "--yes"],
        1,
        "still working",
    );
    run(
        &two,
        &["star", "switch", "3", "--yes"],
        1,
        "not part of the star",
    );
    run(&two, &["star", "switch", "2"], 0, "nothing was changed");
    run(
        &two,
        &["star", "switch", "2", "--yes"],
        0,
        "becomes the primary",
    );
    run(
        &one,
        &["star", "switch", "2", "--yes"],
        0,
        "already the primary",
    );
    one.wait_level_with(&two);
    run(
        &one,
        &["star", "show"],
        0,
        "topology 0.2: cluster 2 is the primary",
    );
}

/// The manual lists exactly the metrics of a star.
fn check_manual(sites: [&Cluster; 2]) {
    let manual = include_str!("../../../docs/reference/metrics.md");
    let (_, section) = manual.split_once("\n## Star").unwrap();
    let cells = section.lines().filter_map(|row| row.split('|').nth(1));
    let listed: BTreeSet<&str> = cells
        .flat_map(|it| it.split('`').skip(1).step_by(2))
        .collect();
    let mut served = BTreeSet::new();
    for site in sites {
        let samples = ask(&site.admin(1), "GET", "/metrics").1;
        let families = samples.split("# TYPE millrace_").skip(1);
        served.extend(families.map(|it| it.split(' ').next().unwrap().to_owned()));
    }
    served.retain(|name| {
        ["star_", "mirror_", "feed_"]
            .iter()
            .any(|it| name.starts_with(it))
    });
    assert_eq!(listed, served.iter().map(String::as_str).collect());
}

#[test]
fn rejoin_checks_the_primary_and_dumps_before_it_cuts() {
    let mut one = Cluster::of_star(1, 1, 1).founded();
    let mut two = one.secondary(2, 1).started();
    apply(&one, &[&two], 0, "");
    append_packed(&one, "a\n");
    await_page(&two, "/status", "\"committed_offset\":1");
    two.kill_all();
    let lost = "x".repeat(500);
    append_packed(&one, &format!("{lost}\n"));
    let (config, dump) = (one.config(1).display().to_string(), path(&one, "dump"));
    let rejoin = [
        "star", "rejoin", "--config", &config, "--dump", &dump, "--yes",
    ];
    run(&one, &rejoin, 2, "node.data_dir");
    one.kill_all();
    two.start_all();
    run(&two, &rejoin, 1, "the primary is cluster 1");
    let promote = ["star", "promote", "--force", "--yes"];
    run(&two, &promote[..3], 0, "nothing was changed");
    run(&two, &promote, 0, "topology 17.0");
    run(&two, &promote, 0, "already promoted");
    one.start_all();
    await_page(&one, "/readyz", "diverged");
    run(&one, &["read"], 0, "has diverged");
    run(&two, &["star", "switch", "1"], 1, "millrace star rejoin");
    one.kill_all();
    let range = "shard 0: records 1 up to 2 were not mirrored";
    run(&two, &rejoin[..6], 0, range);
    fs::write(&dump, "another dump").unwrap();
    run(&two, &rejoin, 1, "exists with other content");
    assert!(!one.data(1).join("salvaged").exists());
    fs::remove_file(&dump).unwrap();
    run(&two, &rejoin, 0, range);
    run(&two, &rejoin, 0, "nothing to do");
    let line: Value = serde_json::from_slice(&fs::read(&dump).unwrap()).unwrap();
    assert!(
        line["shard"] == 0 && line["offset"] == 1 && line["value"] == lost,
        "{line}"
    );
    one.start_all();
    append_packed(&two, "b\nc\n");
    await_page(&one, "/status", "\"committed_offset\":3");
    run(&one, &["read"], 0, "a\nb\nc\n");
}
