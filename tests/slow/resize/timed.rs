//! The runs behind the figures of `docs/reference/benchmarks.md`. They print what they measure, and
//! judge no time.
//!
//!     cargo test --release --workspace --test slow resize::timed -- --ignored --nocapture \
//!         --test-threads 1

use super::rig::{Load, Rig};
use crate::support::Cluster;
use serde_json::Value;
use std::time::{Duration, Instant};

fn sum(list: &Value, pointer: &str) -> u64 {
    let all = list.as_array().unwrap().iter();
    all.map(|it| it.pointer(pointer).unwrap().as_u64().unwrap())
        .sum()
}

fn timed(rig: &mut Rig, nodes: &[usize], copies: usize) -> f64 {
    let began = Instant::now();
    let said = rig.resize(nodes, copies);
    let (seconds, plan) = (began.elapsed().as_secs_f64(), said.lines().next().unwrap());
    println!("{seconds:5.1} s  {plan}; {}", said.lines().last().unwrap());
    seconds
}

#[test]
#[ignore = "scripts/check long runs it"]
fn from_one_node_to_six_and_back() {
    let mut rig = Rig::start(1, 12, "");
    (0..12).for_each(|shard| [25, 25].into_iter().for_each(|mib| rig.fill(shard, mib)));
    let load = Load::start(&rig, 5000);
    for (added, nodes, copies) in [(2, 3, 3), (2, 5, 5), (1, 6, 3), (0, 3, 3), (0, 1, 1)] {
        rig.add(added);
        timed(&mut rig, &Vec::from_iter(1..=nodes), copies);
    }
    let (records, longest) = load.finish(&rig);
    println!("{records} records, none failed; the longest wait was {longest:?}");
}

/// Bytes written, bytes sent and CPU ticks of each node so far.
fn costs(cluster: &Cluster) -> Vec<[u64; 3]> {
    let cost = |node| {
        let status = cluster.status(node);
        let stat = std::fs::read_to_string(format!("/proc/{}/stat", cluster.node(node).pid()));
        let stat = stat.unwrap();
        let ticks = stat
            .split(' ')
            .skip(13)
            .take(2)
            .map(|it| it.parse::<u64>().unwrap());
        let written = sum(&status["shards"], "/counters/bytes_written");
        [
            written,
            sum(&status["links"], "/network/sent_bytes"),
            ticks.sum(),
        ]
    };
    cluster.running().into_iter().map(cost).collect()
}

#[test]
#[ignore = "scripts/check long runs it"]
fn six_nodes_against_three() {
    let (three, mut six) = (Rig::start(3, 12, ""), Rig::start(3, 12, ""));
    (0..12).for_each(|shard| six.fill(shard, 8));
    six.has_racks = true;
    six.add(3);
    timed(&mut six, &[1, 2, 3, 4, 5, 6], 3);
    let stored = |node| sum(&six.cluster.status(node)["shards"], "/committed_offset");
    println!(
        "records on each node: {:?} of {}",
        [1, 2, 3, 4, 5, 6].map(stored),
        12 * 8 * 1024
    );
    six.assert_identical();
    // The nodes prepare their spare files.
    std::thread::sleep(Duration::from_secs(10));
    let mut totals = [vec![[0; 3]; 3], vec![[0; 3]; 6]];
    for turn in 0..8 {
        let (rig, total) = ([&three, &six][turn % 2], &mut totals[turn % 2]);
        let before = costs(&rig.cluster);
        let load = Load::start(rig, 50_000);
        std::thread::sleep(Duration::from_secs(4));
        let after = costs(&rig.cluster);
        load.finish(rig);
        for (node, kind) in (0..total.len() * 3).map(|it| (it / 3, it % 3)) {
            total[node][kind] += after[node][kind] - before[node][kind];
        }
    }
    for (kind, name) in ["written", "sent", "CPU time"].into_iter().enumerate() {
        let mean = totals[0].iter().map(|it| it[kind]).sum::<u64>() as f64 / 3.0;
        let ratios = totals[1].iter().map(|it| it[kind] as f64 / mean);
        println!("{name}: {:.2?} of a node of three", Vec::from_iter(ratios));
    }
}

#[test]
#[ignore = "scripts/check long runs it"]
fn one_shard_at_32_mib_a_second() {
    let mut rig = Rig::start(1, 12, "link.catch_up_bytes_per_s = 33554432");
    rig.fill(0, 512);
    let bytes = rig.cluster.logs(1)[0]["counters"]["bytes_written"]
        .as_f64()
        .unwrap();
    rig.add(1);
    let seconds = timed(&mut rig, &[1, 2], 2);
    println!(
        "{:.1} MiB/s over the whole command",
        bytes / seconds / f64::from(1 << 20)
    );
}
