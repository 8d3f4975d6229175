//! Sets with two versions: mixed operation, the upgrade, and the guarantees after finalizing it.
//!
//! The older node is a real one, seen through `older.rs`. What a node does with a capability that
//! its peer lacks is shown step by step in `crates/engine/src/replica/election/tests.rs`.

mod older;

use crate::support::load::{self, Load};
use crate::support::{
    Cluster, PATIENCE, append, assert_appended, copies::digests, finish, lines, millrace, read,
    refuses, text, wait_until,
};
use millrace::client::driver::blocking::Client;
use millrace::limits;
use millrace::types::{BlockNo, LogId, ShardId};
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

/// The number of the frame `TakeOver`.
const TAKE_OVER: u8 = 0x30;
/// The number of the frame `Sealed`.
const SEALED: u8 = 0x0f;
/// This version's capabilities.
const ALL: [&str; 17] = [
    "take_over",
    "sealed_bytes",
    "disk_numbers",
    "stopped_links",
    "star",
    "compact_records",
    "resize",
    "cursors",
    "pulses",
    "doubts",
    "shared_facts",
    "marked_epochs",
    "packed_segments",
    "recovery",
    "grants",
    "short_segments",
    "copy_checks",
];
/// Those that `finalize` takes without being asked.
const USUAL: &str = "take_over sealed_bytes disk_numbers stopped_links star resize cursors pulses \
                     doubts shared_facts marked_epochs packed_segments recovery grants \
                     short_segments copy_checks";
/// A node that was caught up for ten seconds is given its shard back.
const NOT_GIVEN_BACK: Duration = Duration::from_secs(14);

/// Starts three nodes. The third talks to its peers through proxies that can hide its capabilities.
fn start(is_older: bool) -> (Cluster, Arc<Older>) {
    let mut cluster = Cluster::by_hand(3);
    let older = Arc::new(Older::default());
    older.set(is_older);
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

/// What a node knows of another one.
fn member(cluster: &Cluster, node: usize, other: usize) -> Value {
    let status = cluster.try_status(node).unwrap_or_default();
    status["members"][other - 1].clone()
}

/// Waits until all nodes are connected to each other and know node 3's capabilities.
fn wait_until_known(cluster: &Cluster, capabilities: &Value) {
    wait_until("all know one another", || {
        let pairs = cluster
            .ids()
            .flat_map(|node| [1, 2, 3].map(|other| (node, other)));
        pairs.into_iter().all(|(node, other)| {
            let member = member(cluster, node, other);
            let as_said = node == 3 || other != 3 || member["capabilities"] == *capabilities;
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

fn promote(cluster: &Cluster, shard: &str, to: &str, at: usize) -> Output {
    command(&["promote", shard, to, "--node", &cluster.address(at)])
}

fn append_everywhere(cluster: &mut Cluster) {
    let quorum = ["--level", "quorum", "--timeout-ms", "20000"];
    for shard in 0..3 {
        let input = lines(shard, 500);
        assert_appended(&append(&cluster.address(1), shard, input, &quorum));
    }
    cluster.wait_until_equal();
}

/// Neither the command nor node 1 itself finalizes the cluster, and both say why.
fn assert_not_finalized(cluster: &Cluster, command_says: &[&str], node_says: &str) {
    let refused = finalize(cluster, &["--yes"]);
    let why = said(&refused);
    assert_eq!(refused.status.code(), Some(1), "{why}");
    assert!(
        command_says.iter().all(|words| why.contains(words)),
        "{why}"
    );
    let page = http(cluster, 1, "POST /finalize");
    assert!(page.contains(" 409 ") && page.contains(node_says), "{page}");
    let status = cluster.status(1);
    assert_eq!(status["finalized"], json!([]));
}

/// An older node follows, leads and acknowledges like any member. It is never sent the frame that
/// it does not know, either on an operator's command or to give its shard back. The cluster cannot
/// be finalized until that node is upgraded, or while any node is down.
#[test]
fn an_older_node_is_served_in_the_old_form_until_it_is_upgraded() {
    let (mut cluster, older) = start(true);
    wait_until_known(&cluster, &json!([]));
    append_everywhere(&mut cluster);
    // Its shard goes to another node.
    cluster.stop(3);
    cluster.wait_until_led();
    cluster.start_node(3);
    wait_until_known(&cluster, &json!([]));
    append_everywhere(&mut cluster);
    let refused = promote(&cluster, "0", "3", 1);
    let why = said(&refused);
    assert_eq!(refused.status.code(), Some(1), "{why}");
    assert!(
        why.contains("node 3 does not know the capability take_over"),
        "{why}"
    );
    assert!(why.contains("fix: upgrade it"), "{why}");
    let done = promote(&cluster, "0", "2", 1);
    assert!(done.status.success(), "{}", said(&done));
    std::thread::sleep(NOT_GIVEN_BACK);
    assert_eq!((older.sent(TAKE_OVER), older.sent(SEALED)), (0, 0));
    assert_eq!(
        cluster.roles(3).get(2).map(String::as_str),
        Some("follower")
    );

    let shown = finalize(&cluster, &[]);
    let words = "cannot be finalized now: node 3 lacks copy_checks cursors disk_numbers doubts \
                 grants marked_epochs packed_segments pulses recovery resize sealed_bytes \
                 shared_facts short_segments star stopped_links take_over; fix: upgrade";
    assert!(
        shown.status.success() && said(&shown).contains(words),
        "{}",
        said(&shown)
    );
    assert_not_finalized(
        &cluster,
        &[
            "node 3 lacks copy_checks cursors disk_numbers doubts grants marked_epochs \
             packed_segments pulses recovery resize sealed_bytes shared_facts short_segments star \
             stopped_links take_over",
        ],
        "node 3 lacks take_over sealed_bytes disk_numbers stopped_links star resize cursors \
         pulses doubts",
    );

    let refused = finalize(&cluster, &["--yes", "--compact-records"]);
    assert_eq!(refused.status.code(), Some(1));
    assert!(said(&refused).contains("node 3 lacks compact_records"));
    let page = http(&cluster, 1, "POST /finalize/compact-records");
    assert!(
        page.contains(" 409 ") && page.contains("compact_records"),
        "{page}"
    );

    // The upgrade of node 3: from here on it announces its capabilities, and gets its shard back.
    cluster.stop(3);
    older.set(false);
    cluster.start_node(3);
    wait_until_known(&cluster, &json!(ALL));
    wait_until("node 3 leads shard 2", || cluster.leads(3, 2));
    assert!(older.sent(TAKE_OVER) > 0 && older.sent(SEALED) > 0);
    append_everywhere(&mut cluster);

    cluster.stop(2);
    let words = ["node 2 (", "cannot be reached"];
    assert_not_finalized(&cluster, &words, "not connected to node 2");
    cluster.start_node(2);
    wait_until_known(&cluster, &json!(ALL));
    let done = finalize(&cluster, &["--yes"]);
    assert!(done.status.success(), "{}", said(&done));
    let again = said(&finalize(&cluster, &["--yes"]));
    assert!(again.contains("nothing is left to do"), "{again}");
    cluster.stop_all();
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

/// A finalized cluster refuses a node that lacks a finalized capability, and both sides log it. A
/// version that does not know a finalized capability refuses to start on the data. Neither case
/// changes any data, and the node works again with the right version.
#[test]
fn a_finalized_cluster_refuses_a_downgraded_node() {
    let (cluster, older) = start(false);
    let mut cluster = cluster.unfinalized();
    wait_until_known(&cluster, &json!(ALL));
    let done = finalize(&cluster, &["--yes"]);
    let told = said(&done);
    assert!(done.status.success(), "{told}");
    for node in cluster.ids() {
        // The nodes after the first may hear it from a peer before their order arrives.
        let says = |verb| told.contains(&format!("node {node} {verb} finalized with {USUAL}"));
        assert!(says("is") || node > 1 && says("was"), "{told}");
        cluster.stop(node);
        cluster.start_node(node);
    }
    cluster.wait_until_led();
    for node in cluster.ids() {
        let status = cluster.status(node);
        assert_eq!(status["finalized"], usual(), "after a restart");
    }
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
    let words = "(finalized: take_over sealed_bytes disk_numbers stopped_links star resize \
                 cursors pulses doubts shared_facts marked_epochs packed_segments recovery \
                 grants short_segments copy_checks, the refused side has: none); fix: start";
    for node in cluster.ids() {
        assert!(log(node).contains(words), "node {node}: {}", log(node));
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

/// Producers write compact batches only after the operator has asked for them by name. Readers get
/// the records of both encodings.
#[test]
fn compact_records_are_switched_on_only_by_name() {
    let (mut cluster, _) = start(false);
    wait_until_known(&cluster, &json!(ALL));
    let add = |cluster: &Cluster, codec: &str| {
        let flags = ["--codec", codec, "--linger-ms", "1000"];
        assert_appended(&append(&cluster.address(1), 0, lines(0, 500), &flags));
    };
    let tells = |cluster: &Cluster, flags: &[&str], words: &str| {
        let output = finalize(cluster, flags);
        let told = said(&output);
        assert!(output.status.success() && told.contains(words), "{told}");
    };
    add(&cluster, "none");
    tells(&cluster, &["--yes"], "compact_records stays off");
    tells(
        &cluster,
        &["--compact-records"],
        "upgrade every program that reads",
    );
    add(&cluster, "auto");
    tells(
        &cluster,
        &["--yes", "--compact-records"],
        "star compact_records",
    );
    cluster.stop_all();
    cluster.start_all();
    cluster.wait_until_led();
    // A plain request does not take it back.
    assert!(http(&cluster, 1, "POST /finalize").contains("was finalized with"));
    tells(&cluster, &["--yes"], "compact_records is on: ");
    add(&cluster, "zstd");
    add(&cluster, "none");
    assert_eq!(read(&cluster.address(1), 0, 2000), lines(0, 500).repeat(4));
    assert_eq!(codecs(&cluster), [0, 1, 3, 2]);

    let flags = ["--codec", "auto", "--payload", "constant"];
    let load = Load::start_with(&cluster, "load", 3000, &flags);
    load.wait_until_acks(1000);
    let run = load.finish();
    cluster.wait_until_equal();
    assert_eq!(codecs(&cluster), [0, 1, 3, 2, 3]);
    cluster.stop_all();
    load::verify(&cluster, &run);
}

/// Runs of blocks delayed beyond the election timeout hold up nothing else. Heartbeats have their
/// own connection, so no election starts, and the rest of the set keeps acknowledging.
#[test]
fn slow_blocks_delay_no_heartbeat() {
    let (mut cluster, way) = start(false);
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

fn usual() -> Value {
    json!(USUAL.split(' ').collect::<Vec<_>>())
}
