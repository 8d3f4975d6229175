//! The disk that quiet and busy shards take.

use crate::support::{Cluster, succeeds, wait_until};
use millrace::{NewRecord, Retention};
use serde_json::Value;
use std::time::Duration;

const SEGMENT: u64 = 16 << 20;

fn node() -> Cluster {
    let node = Cluster::new(1).shards(1).pool(8);
    let node = node.with(&format!("log.segment_bytes = {SEGMENT}"));
    let node = node.started();
    node.wait_until_equal();
    node
}

/// What `stream list` says that the only named stream takes.
fn listed_bytes(node: &Cluster) -> u64 {
    let lines = succeeds(node.command("stream list --json"));
    let stream: Value = serde_json::from_str(lines.lines().last().unwrap()).unwrap();
    stream["disk_bytes"].as_u64().unwrap()
}

fn wait_until_list_is_true(node: &Cluster, others: u64) {
    wait_until("the list agrees with the files", || {
        (node.pool_bytes(1).abs_diff(listed_bytes(node))) < others
    });
}

#[test]
fn a_quiet_shard_stays_small_and_a_busy_one_gets_whole_files() {
    let mut node = node();
    let orders = node.create("orders", 8);
    (0..80).for_each(|it| node.fill(&orders, it..it + 1));
    for _ in 0..2 {
        wait_until_list_is_true(&node, 1 << 20);
        assert!(node.pool_bytes(1) < 8 * 500_000, "{}", node.pool_bytes(1));
        node.kill(1);
        node.start_node(1);
        node.wait_until_equal();
    }
    node.assert_reads(&orders, "c", 0..80);

    let producer = node.producer_of("orders");
    let send = |bytes: usize, shard| {
        let sent = producer.send(NewRecord::new(vec![7; bytes]).shard(shard));
        sent.unwrap().wait().unwrap()
    };
    // This record is larger than a step.
    send(700_000, 0);
    assert!(node.pool_bytes(1) < SEGMENT / 2, "{}", node.pool_bytes(1));
    (0..2).for_each(|_| _ = send(700_000, 1));
    wait_until("whole files", || node.pool_bytes(1) > 2 * SEGMENT);
    wait_until_list_is_true(&node, 1 << 20);
    assert!(node.pool_bytes(1) < 3 * SEGMENT);
}

#[test]
fn an_age_limit_ends_the_segments_of_a_quiet_shard_without_a_whole_file() {
    let node = node();
    let age = Retention::new().age(Duration::from_secs(1));
    let events = node.streams().create("events", 1, age).unwrap();
    let log = usize::from(events.logs[0].unwrap());
    for round in 1..=2 {
        node.fill(&events, round..round + 1);
        wait_until("the record is trimmed", || {
            assert!(node.pool_bytes(1) < SEGMENT / 8, "{}", node.pool_bytes(1));
            node.logs(1)[log]["log_start_offset"] == round
        });
    }
}
