//! How long a producer waits when its leader's process is killed: `scripts/lab kill --leaders`.
//!
//! The load generator keeps all shards busy. A producer of the client library appends to shard 0,
//! one record at a time, so its longest wait is the time without an ack. The gate runs a few kills
//! and judges only the records; `tests/sim/scenarios/failover.rs` bounds the time in the simulator.

use crate::support::counts::setting;
use crate::support::load::{Load, verify};
use crate::support::{Cluster, wait_until};
use millrace::client::NewRecord;
use millrace::client::driver::blocking::{Pending, Producer};
use std::sync::mpsc::{Sender, channel};
use std::time::{Duration, Instant};

const MEDIAN: Duration = Duration::from_millis(300);
const WORST: Duration = Duration::from_millis(1500);

/// Reports the time of each ack, until nobody listens.
fn produce(producer: &Producer, acks: &Sender<Instant>) {
    loop {
        let record = NewRecord::new("one at a time").shard(0);
        let acked = producer.send(record).and_then(Pending::wait);
        acked.expect("a kill fails no record");
        if acks.send(Instant::now()).is_err() {
            return;
        }
    }
}

/// Kills the leader of shard 0 so often. Returns the times without an ack, shortest first.
fn kill_leaders(kills: u64, rate: u64) -> Vec<Duration> {
    let mut cluster = Cluster::start(3);
    let load = Load::start(&cluster, "load", rate);
    let (producer, (sender, acks)) = (cluster.producer(), channel());
    let producing = std::thread::spawn(move || produce(&producer, &sender));
    let mut gaps = Vec::new();
    for kill in 1..=kills {
        load.wait_until_acks(rate / 2);
        let node = cluster.leader(0);
        acks.try_iter().for_each(drop);
        let mut last = acks.recv().expect("the producer runs");
        cluster.kill(node);
        // The first ack after this may still be the old leader's, but the second is not.
        let (dead_at, mut later, mut gap) = (Instant::now(), 0, Duration::ZERO);
        while later < 2 {
            let at = acks.recv().expect("the producer runs");
            (gap, last) = (gap.max(at - last), at);
            later += u32::from(at > dead_at);
        }
        println!("kill {kill:>2}, node {node}: {:>4} ms", gap.as_millis());
        gaps.push(gap);
        cluster.start_node(node);
        wait_until("the node follows or leads every shard", || {
            let is_back = |log: &serde_json::Value| log["open"] == true;
            let logs = cluster.logs(node);
            !logs.is_empty() && logs.iter().all(is_back)
        });
        let end = |node| cluster.logs(node)[0]["high_watermark"].as_u64();
        let leaders = end(cluster.leader(0));
        wait_until("the node has caught up", || end(node) >= leaders);
    }
    drop(acks);
    producing.join().expect("no record failed");
    let run = load.finish();
    cluster.wait_until_equal();
    let said = |node| cluster.log(node).contains("refuses connections");
    assert!(cluster.ids().any(said), "every election followed a timeout");
    cluster.stop_all();
    verify(&cluster, &run);
    gaps.sort_unstable();
    gaps
}

#[test]
fn followers_notice_a_killed_leader_without_a_timeout() {
    kill_leaders(2, 2_000);
}

mod timed {
    use super::*;

    #[test]
    #[ignore = "scripts/check long runs it"]
    fn a_killed_leader_is_replaced_in_300_ms() {
        let gaps = kill_leaders(setting("KILL_LEADERS", 30), setting("KILL_RATE", 30_000));
        let (median, worst) = (gaps[gaps.len() / 2], gaps[gaps.len() - 1]);
        println!(
            "{} kills of a leader, time without an ack: median {} ms (at most {}), worst {} ms (at \
             most {})",
            gaps.len(),
            median.as_millis(),
            MEDIAN.as_millis(),
            worst.as_millis(),
            WORST.as_millis()
        );
        assert!(median <= MEDIAN && worst <= WORST, "too slow");
    }
}
