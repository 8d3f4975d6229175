//! A suspended follower, with real processes. Its backlog stays in the log on disk, not in the
//! leader's memory, and the other nodes do not wait for it.
//!
//! The simulator checks the same with exact bounds. These tests use real sockets and process
//! memory. Appends use level `quorum`, so the other follower takes part.

use crate::support::{Cluster, Node, PATIENCE, wait_until};
use millrace::client::NewRecord;
use millrace::client::driver::ProducerConfig;
use millrace::client::driver::blocking::Producer;
use millrace::limits;
use millrace::types::Level;
use serde_json::Value;
use std::fs;
use std::time::{Duration, Instant};

/// `link.initial_credit_bytes`.
const CREDIT: usize = 1 << 20;
/// Extra memory allowed to the leader: recent blocks and blocks reread for the link, doubled to
/// cover other allocations.
const MARGIN: usize = 2 * (limits::RECENT_BYTES + limits::LINK_QUEUE_BYTES);
/// Minimum growth of the log while the follower is suspended.
const GROWTH: u64 = 2 * (CREDIT + MARGIN) as u64;
/// Minimum length of the suspension; less than `rpc_timeout_ms`.
const STILL: Duration = Duration::from_secs(4);
/// Bytes of a record; each is a batch and, nearly, a block.
const RECORD: usize = 60_000;
/// Bytes of a large one, and how many of them are more than the default credit.
const LARGE: usize = 900_000;
const MANY: usize = 48;

/// Resident bytes of the node's process.
fn resident(node: &Node) -> usize {
    let status = fs::read_to_string(format!("/proc/{}/status", node.pid())).expect("it runs");
    let line = status.lines().find(|line| line.starts_with("VmRSS:"));
    let kib = line.and_then(|line| line.split_whitespace().nth(1));
    kib.and_then(|kib| kib.parse::<usize>().ok())
        .expect("a size")
        * 1024
}

/// Three nodes of two logs, the first of which node 1 leads, and a producer of one record a batch.
fn set(more: &str) -> (Cluster, Producer) {
    let set = Cluster::new(3)
        .shards(2)
        .with("log.segment_bytes = 8388608")
        .with(more)
        .started()
        .led_in_turn();
    let producer = ProducerConfig::new().level(Level::Quorum).timeout(PATIENCE);
    let producer = Producer::connect([set.address(1)], &producer.max_batch_records(1));
    (set, producer.expect("the node answers"))
}

/// Appends so many records to a shard and waits until a majority holds each.
fn append(producer: &Producer, shard: u16, records: usize, bytes: usize) {
    let send = |_| {
        let record = NewRecord::new(vec![7; bytes]).shard(shard).timestamp_us(1);
        producer.send(record).expect("there is room")
    };
    let waiting: Vec<_> = (0..records).map(send).collect();
    for pending in waiting {
        pending.wait().expect("a majority holds it");
    }
}

/// Bytes that the node has handed to its disk for the log.
fn written(status: &Value) -> u64 {
    let written = &status["shards"][0]["counters"]["bytes_written"];
    written.as_u64().expect("a number")
}

/// The leader's link to this node.
fn link(status: &Value, peer: u64) -> &Value {
    let links = status["links"].as_array().expect("a list of links");
    let found = links.iter().find(|link| link["peer"] == peer);
    found.expect("the leader has the link")
}

/// Both followers have everything, and their links are as they should be.
fn is_level(status: &Value) -> bool {
    [2, 3].iter().all(|peer| {
        let link = link(status, *peer);
        link["status"] == "replicating"
            && link["lag"]["records"] == 0
            && link["matched"] == status["shards"][0]["log_end"]
    })
}

/// Nor does it hold up the other log.
#[test]
#[ignore = "scripts/check runs it"]
fn a_stopped_process_costs_its_leader_no_memory_and_nobody_time() {
    let small = format!("log.max_block_bytes = 65536\nlink.initial_credit_bytes = {CREDIT}\n");
    let (mut set, producer) = set(&small);
    let [leader, stopped] = [set.node(1), set.node(3)];
    // What the process uses under load anyway is in its memory from here on.
    for _ in 0..6 {
        append(&producer, 0, 64, RECORD);
    }
    wait_until("all to hold the same", || is_level(&leader.status()));

    stopped.signal(libc::SIGSTOP);
    let since = Instant::now();
    let (before, from) = (resident(leader), written(&leader.status()));
    let (mut most, mut grown) = (before, 0);
    while grown < GROWTH || since.elapsed() < STILL {
        assert!(since.elapsed() < PATIENCE, "only {grown} bytes appended");
        append(&producer, 0, if grown < GROWTH { 64 } else { 1 }, RECORD);
        most = most.max(resident(leader));
        let status = leader.status();
        grown = written(&status) - from;
        // Whatever a majority holds now, the other follower has acknowledged.
        assert_eq!(link(&status, 2)["status"], "replicating", "{status:#}");
        let halted = link(&status, 3)["status"].as_str().expect("a status");
        let known = ["waiting_for_credit", "disconnected"].contains(&halted);
        assert!(grown < 4 * CREDIT as u64 || known, "{status:#}");
    }
    let above = most - before;
    println!("held {above} bytes more at most, the log grew by {grown}");
    assert!(above <= CREDIT + MARGIN, "{above} bytes above {before}");

    append(&producer, 1, 64, RECORD);
    assert_eq!(link(&leader.status(), 2)["status"], "replicating");

    stopped.signal(libc::SIGCONT);
    wait_until("the follower to have caught up", || {
        is_level(&leader.status())
    });
    drop(producer);
    set.stop_all();
}

/// Batches of nearly a megabyte together exceed the suspended follower's credit. The leader and the
/// other follower still commit them all.
#[test]
fn large_batches_to_a_stopped_process_hold_up_nobody() {
    let (mut set, producer) = set("");
    let [leader, stopped] = [set.node(1), set.node(3)];
    append(&producer, 0, 1, LARGE);
    wait_until("all to hold the same", || is_level(&leader.status()));
    stopped.signal(libc::SIGSTOP);
    append(&producer, 0, MANY, LARGE);
    let status = leader.status();
    assert_eq!(link(&status, 2)["status"], "replicating", "{status:#}");
    let lacks = &link(&status, 3)["lag"]["records"];
    assert!(lacks.as_u64() >= Some(1), "{status:#}");
    stopped.signal(libc::SIGCONT);
    wait_until("the follower to have caught up", || {
        is_level(&leader.status())
    });
    drop(producer);
    set.stop_all();
}
