//! Versions in one set: who is refused, and what `finalize` leaves to do.
//!
//! The node of release 0.3 is a real one of this version, seen through `older.rs`.
//! `released_program.rs` has the upgrades from the last release.

mod older;

use crate::support::load::{self, Load};
use crate::support::{
    Cluster, PATIENCE, append, assert_appended, copies::digests, finish, lines, millrace, read,
    refuses, text, wait_until,
};
use millrace::client::driver::blocking::Client;
use millrace::limits;
use millrace::types::{BlockNo, LogId, ShardId};
use millrace::wire::capability::Capabilities;
use millrace::wire::message::Message;
use millrace::wire::{batch, block};
use older::Older;
use serde_json::{Value, json};
use std::fs;
use std::io::{Read, Write};
use std::net::TcpStream;
use std::path::PathBuf;
use std::process::Output;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// Starts three nodes. The third talks to its peers through proxies that can hide its capabilities.
fn start() -> (Cluster, Arc<Older>) {
    let mut cluster = Cluster::by_hand(3);
    let older = Arc::new(Older::default());
    let to = older.way_to(&cluster.address(3));
    for other in [1, 2] {
        cluster.route(other, 3, &to);
        cluster.route(3, other, &older.way_from(&cluster.address(other)));
    }
    cluster.start_all();
    cluster.wait_until_led();
    (cluster, older)
}

fn command(arguments: &[&str]) -> Output {
    let mut command = millrace();
    command.args(arguments);
    finish(command)
}

/// Repeats the command while a node is between two connections, as the command advises.
fn finalize(cluster: &Cluster, more: &[&str]) -> Output {
    let mut output = None;
    wait_until("the nodes stay connected", || {
        let ran = command(&[&["finalize", "--node", &cluster.address(1)], more].concat());
        !said(output.insert(ran)).contains("is not connected to node")
    });
    output.expect("waited for")
}

fn said(output: &Output) -> String {
    text(&output.stdout) + &text(&output.stderr)
}

/// This version's capabilities.
fn all() -> Value {
    json!(Capabilities::HERE.names())
}

/// What a node knows of another one.
fn member(cluster: &Cluster, node: usize, other: usize) -> Value {
    let status = cluster.try_status(node).unwrap_or_default();
    status["members"][other - 1].clone()
}

/// Waits until all nodes are connected to each other and know node 3's capabilities.
fn wait_until_known(cluster: &Cluster) {
    wait_until("all know one another", || {
        let pairs = cluster
            .ids()
            .flat_map(|node| [1, 2, 3].map(|other| (node, other)));
        pairs.into_iter().all(|(node, other)| {
            let member = member(cluster, node, other);
            let as_said = node == 3 || other != 3 || member["capabilities"] == all();
            member["connected"] == true && as_said
        })
    });
}

/// Sends one request to a node's HTTP port. Returns the status code and the page.
fn http(cluster: &Cluster, node: usize, request: &str) -> String {
    let status = cluster.status(node);
    let address = status["admin"]["address"].as_str().expect("an HTTP port");
    let mut stream = TcpStream::connect(address).expect("open");
    stream.set_read_timeout(Some(PATIENCE)).expect("open");
    let request = format!("{request} HTTP/1.1\r\nhost: n\r\nconnection: close\r\n\r\n");
    stream.write_all(request.as_bytes()).expect("sent");
    let mut answer = String::new();
    stream.read_to_string(&mut answer).expect("an answer");
    answer
}

fn append_everywhere(cluster: &mut Cluster) {
    let quorum = ["--level", "quorum", "--timeout-ms", "20000"];
    for shard in 0..3 {
        let input = lines(shard, 500);
        assert_appended(&append(&cluster.address(1), shard, input, &quorum));
    }
    cluster.wait_until_equal();
}

/// Digests of the segments that node 3 holds.
fn segments(cluster: &Cluster) -> Vec<(PathBuf, u32)> {
    let files = digests(&cluster.data(3)).into_iter();
    let files = files.map(|(path, (_, _, digest))| (path, digest));
    let named = |path: &PathBuf| {
        let name = path
            .file_name()
            .and_then(|name| name.to_str())
            .unwrap_or_default();
        name.ends_with(".seg") && name.starts_with(|first: char| first.is_ascii_digit())
    };
    let in_logs =
        files.filter(|(path, _)| named(path) && !path.starts_with(cluster.data(3).join("spare")));
    in_logs.collect()
}

/// Nodes and commands refuse a node that lacks a capability of 0.4, and both sides log it. A
/// version that does not know a finalized capability refuses to start on the data. Neither case
/// changes any data, and the node works again with the right version.
#[test]
fn a_node_from_before_0_4_is_refused_by_name() {
    let (mut cluster, older) = start();
    wait_until_known(&cluster);
    let page = http(&cluster, 2, "GET /metrics");
    let row = "millrace_capability_finalized{capability=\"take_over\"} 1";
    assert!(page.contains(row), "{page}");
    append_everywhere(&mut cluster);

    cluster.stop(3);
    older.set(true);
    let before = segments(&cluster);
    assert!(before.len() >= 3, "{before:?}");
    cluster.start_node(3);
    let log = |node: usize| cluster.log(node);
    wait_until("all say that node 3 is refused", || {
        cluster
            .ids()
            .all(|node| log(node).contains("LacksCapability"))
    });
    let required = Capabilities::HERE.names().join(" ");
    let words = [
        &format!("(required: {required}, the refused side has: take_over "),
        "recovery grants); fix: upgrade that node to 0.4 first",
    ];
    for node in cluster.ids() {
        let log = log(node);
        assert!(
            words.iter().all(|it| log.contains(it)),
            "node {node}: {log}"
        );
    }
    let disguised = older.way_to(&cluster.address(3));
    for words in ["status", "status --json", "finalize --yes", "scrub"] {
        let mut command = millrace();
        command.args(words.split(' ')).args(["--node", &disguised]);
        let why = "lacks short_segments copy_checks; fix: upgrade it to 0.4 first";
        let output = finish(command);
        assert_eq!(output.status.code(), Some(1), "{words}");
        assert!(said(&output).contains(why), "{words}: {}", said(&output));
    }
    let quorum = ["--level", "quorum", "--timeout-ms", "20000"];
    assert_appended(&append(&cluster.address(1), 0, lines(0, 500), &quorum));
    let held = |cluster: &Cluster, node| cluster.logs(node)[0]["log_end"].as_u64();
    assert!(held(&cluster, 3) < held(&cluster, 1), "nothing came to it");
    cluster.stop(3);
    assert_eq!(segments(&cluster), before);

    // As if a later version had finalized the cluster.
    let identity = cluster.data(3).join("node.toml");
    let sound = fs::read_to_string(&identity).expect("written");
    let later = sound.replace("\"take_over\"", "\"warp\", \"take_over\"");
    assert_ne!(later, sound);
    let (_, keys) = later.split_once('\n').expect("a checksum");
    fs::write(&identity, millrace::wire::sealed::write(keys)).expect("written");
    let before = digests(&cluster.data(3));
    let mut serve = millrace();
    serve
        .args(["serve", "--config"])
        .arg(cluster.file("node-3.toml"));
    refuses(
        serve,
        &[
            "finalized with warp",
            "does not know this",
            "nothing was changed",
        ],
    );
    assert_eq!(digests(&cluster.data(3)), before);
    fs::write(&identity, sound).expect("written");

    older.set(false);
    cluster.start_node(3);
    cluster.wait_until_led();
    append_everywhere(&mut cluster);
    cluster.stop_all();
}

/// The codec numbers of shard 0's committed batches, without repeats in a row.
fn codecs(cluster: &Cluster) -> Vec<u16> {
    let mut client = Client::connect(&cluster.address(1)).expect("it answers");
    let log = LogId {
        origin: client.cluster().origin,
        shard: ShardId(0),
    };
    let (mut next, mut codecs) = (0, Vec::new());
    loop {
        let (_, bytes) = client.blocks(log, BlockNo(next), 1).expect("a block");
        let Ok(header) = block::read_header(&bytes) else {
            codecs.dedup();
            return codecs;
        };
        let batches = block::walk(&bytes, &header).filter(|it| it.1.record_count > 0);
        codecs.extend(batches.map(|it| batch::client_half(it.0).flags & batch::CODEC_MASK));
        next += 1;
    }
}

/// Producers write compact batches from the start. Scripts of 0.4 may still ask for them.
#[test]
fn compact_records_are_on_and_finalize_changes_nothing() {
    let (mut cluster, _) = start();
    wait_until_known(&cluster);
    for codec in ["zstd", "none"] {
        let flags = ["--codec", codec, "--linger-ms", "1000"];
        assert_appended(&append(&cluster.address(1), 0, lines(0, 500), &flags));
    }
    assert_eq!(read(&cluster.address(1), 0, 1000), lines(0, 500).repeat(2));
    assert_eq!(codecs(&cluster), [3, 2]);
    for flags in [&["--yes"][..], &["--yes", "--compact-records"]] {
        let output = finalize(&cluster, flags);
        let told = said(&output);
        assert!(
            output.status.success() && told.contains("nothing is left to do"),
            "{told}"
        );
    }
    for request in ["POST /finalize", "POST /finalize/compact-records"] {
        assert!(http(&cluster, 1, request).contains("was finalized with"));
    }

    let flags = ["--codec", "auto", "--payload", "constant"];
    let load = Load::start_with(&cluster, "load", 3000, &flags);
    load.wait_until_acks(1000);
    let run = load.finish();
    cluster.wait_until_equal();
    assert_eq!(codecs(&cluster), [3, 2, 3]);
    cluster.stop_all();
    load::verify(&cluster, &run);
}

/// Runs of blocks delayed beyond the election timeout hold up nothing else. Heartbeats have their
/// own connection, so no election starts, and the rest of the set keeps acknowledging.
#[test]
fn slow_blocks_delay_no_heartbeat() {
    let (mut cluster, way) = start();
    append_everywhere(&mut cluster);
    let elections = |cluster: &Cluster| {
        cluster
            .log(3)
            .matches(Message::ElectionBegins.name())
            .count()
    };
    let (before, since) = (elections(&cluster), Instant::now());
    let waits = Duration::from_millis(2 * limits::ELECTION_TIMEOUT_MS);
    way.hold_runs(waits + waits / 4);
    while since.elapsed() < 5 * waits {
        for shard in 0..2 {
            let input = lines(shard, 20);
            let quorum = ["--level", "quorum", "--timeout-ms", "20000"];
            assert_appended(&append(&cluster.address(1), shard, input, &quorum));
        }
        std::thread::sleep(Duration::from_millis(50));
    }
    let status = cluster.status(1);
    let mut links = status["links"].as_array().expect("all links").iter();
    let behind = |link: &Value| link["peer"] == 3 && link["lag"]["records"].as_u64() > Some(0);
    assert!(links.any(behind), "{status}");
    assert_eq!(elections(&cluster), before, "node 3 heard no leader");
    way.hold_runs(Duration::ZERO);
    cluster.wait_until_equal();
}
