//! A rolling restart under load: each node is stopped and started again, one after the other.
//!
//! A node that stops hands over its shards, so the client library waits for milliseconds and not
//! for an election. No append fails and no outcome is unknown; the longest time without an ack is
//! only printed, because it depends on the machine.

use crate::support::{Cluster, wait_until};
use millrace::client::NewRecord;
use millrace::client::driver::ProducerConfig;
use millrace::client::driver::blocking::{Pending, Producer};
use millrace::types::Level;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

/// The whole process ends within this, also on a loaded machine.
const STOPS_WITHIN: Duration = Duration::from_secs(10);
/// A producer ends by itself if the test does not end it.
const LONGEST_LOAD: Duration = Duration::from_secs(240);

/// Ends the producers, also when the test fails.
struct End<'a>(&'a AtomicBool);

impl Drop for End<'_> {
    fn drop(&mut self) {
        self.0.store(true, Ordering::Relaxed);
    }
}

/// What a producer saw.
struct Seen {
    acked: u64,
    /// When it waited for an ack, and for how long, longest first.
    gaps: Vec<(Duration, Duration)>,
}

/// Sends records to a shard, one after the other, until `end` is set.
fn produce(producer: &Producer, shard: u16, end: &AtomicBool) -> Seen {
    let began = Instant::now();
    let (mut acked, mut gaps, mut last) = (0, Vec::new(), began);
    while !end.load(Ordering::Relaxed) && began.elapsed() < LONGEST_LOAD {
        let record = NewRecord::new(format!("record {acked}")).shard(shard);
        let sent = producer.send(record).and_then(Pending::wait);
        sent.unwrap_or_else(|error| panic!("shard {shard}, record {acked}: {error}"));
        acked += 1;
        gaps.push((last.elapsed(), last - began));
        last = Instant::now();
    }
    gaps.sort_unstable_by(|one, other| other.cmp(one));
    gaps.truncate(5);
    Seen { acked, gaps }
}

/// Committed blocks of each shard, as a node knows them.
fn committed(cluster: &Cluster, node: usize) -> Vec<u64> {
    let shards = cluster.default_shards(node);
    let ends = shards.iter().map(|shard| shard["high_watermark"].as_u64());
    ends.map(Option::unwrap_or_default).collect()
}

#[test]
fn a_rolling_restart_fails_no_append() {
    let mut cluster = Cluster::start(3);
    let config = ProducerConfig::new().level(Level::Quorum);
    let addresses = || cluster.ids().map(|node| cluster.address(node));
    let connect = |_| Producer::connect(addresses(), &config).expect("a node answers");
    let producers: Vec<Producer> = (0..3).map(connect).collect();
    let end = &AtomicBool::new(false);
    std::thread::scope(|scope| {
        let ends = End(end);
        let producing: Vec<_> = producers
            .iter()
            .zip(0..)
            .map(|(producer, shard)| scope.spawn(move || produce(producer, shard, end)))
            .collect();
        let began = Instant::now();
        std::thread::sleep(Duration::from_secs(1));
        for node in cluster.ids() {
            let at = Instant::now();
            println!("node {node} is stopped at {:?}", began.elapsed());
            cluster.stop(node);
            let took = at.elapsed();
            println!("node {node} took {took:?} to stop");
            assert!(took < STOPS_WITHIN, "node {node} took {took:?} to stop");
            cluster.start_node(node);
            let other = node % 3 + 1;
            let there = committed(&cluster, other);
            wait_until("the node has caught up", || {
                let here = committed(&cluster, node);
                here.len() == 3 && here.iter().zip(&there).all(|(here, there)| here >= there)
            });
            std::thread::sleep(Duration::from_secs(1));
        }
        drop(ends);
        for (shard, producing) in producing.into_iter().enumerate() {
            let seen = producing.join().expect("no append fails");
            let (longest, at) = seen.gaps[0];
            println!(
                "shard {shard}: {} acked, longest gap {longest:?} at {at:?}; then {:?}",
                seen.acked,
                &seen.gaps[1..]
            );
            assert!(seen.acked > 10);
        }
    });
    producers.into_iter().for_each(|it| it.close().unwrap());
    cluster.wait_until_equal();
    cluster.stop_all();
}
