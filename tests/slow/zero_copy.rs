//! Zero-copy sends between real nodes. On loopback the kernel copies a send's bytes when it
//! delivers them, so bytes that wait in a full socket are still read from the node's buffers.

use crate::support::{Cluster, wait_until};
use millrace::blocking::Producer;
use millrace::{NewRecord, ProducerConfig};

/// A cluster of `init` has TLS between its nodes, and a hand-written one has none.
fn set(cluster: Cluster, mode: &str) -> (Cluster, Producer) {
    let settings = format!("link.zero_copy = '{mode}'\nlog.segment_bytes = 8388608");
    let set = cluster.shards(1).with(&settings).started();
    wait_until("node 1 leads", || set.leads(1, 0));
    let producer = Producer::connect(set.addresses(), &ProducerConfig::new()).unwrap();
    (set, producer)
}

/// Appends records that all differ, each as a block.
fn append(producer: &Producer, count: u8) {
    for number in 0..count {
        let pending = producer.send(NewRecord::new(vec![number; 200_000]));
        pending.unwrap().wait().unwrap();
    }
}

fn counter(set: &Cluster, node: usize, name: &str) -> u64 {
    set.status(node)["counters"][name].as_u64().unwrap()
}

#[test]
fn a_stopped_follower_gets_the_very_bytes_that_were_written() {
    stop_a_follower(Cluster::by_hand(3));
}

#[test]
fn a_stopped_follower_gets_the_very_bytes_that_were_encrypted() {
    stop_a_follower(Cluster::new(3));
}

fn stop_a_follower(cluster: Cluster) {
    let (set, producer) = set(cluster, "on");
    append(&producer, 20);
    set.node(3).signal(libc::SIGSTOP);
    // More than the leader keeps in memory, so that it uses its buffers again.
    append(&producer, 80);
    set.node(3).signal(libc::SIGCONT);
    set.wait_until_equal();
    let damaged = counter(&set, 3, "crc_failures") + counter(&set, 3, "bad_frames");
    assert!(damaged == 0, "\nverdict: bytes_differ in {damaged} frames");
    assert!(counter(&set, 1, "zero_copy_sends_copied") >= 50);
    let [mut one, three] = [1, 3].map(|node| set.segments(node, "7-0"));
    one.pop_last();
    assert!(!one.is_empty() && one.iter().all(|(name, bytes)| three[name] == *bytes));
}

#[test]
fn a_follower_that_dies_during_sends_costs_its_leader_nothing() {
    let (mut set, producer) = set(Cluster::new(3), "on");
    for _ in 0..5 {
        std::thread::scope(|scope| {
            scope.spawn(|| append(&producer, 40));
            std::thread::sleep(std::time::Duration::from_millis(20));
            set.kill(3);
        });
        set.start_node(3);
    }
    set.wait_until_equal();
    assert!(set.leads(1, 0));
    wait_until("the leader's buffers are back", || {
        counter(&set, 1, "buffer_bytes") < 4 << 20
    });
}

#[test]
fn auto_gives_up_where_the_kernel_copies_and_off_never_tries() {
    for (mode, tries) in [("auto", true), ("off", false)] {
        let (set, producer) = set(Cluster::new(3), mode);
        append(&producer, 40);
        set.wait_until_equal();
        let copied = counter(&set, 1, "zero_copy_sends_copied");
        assert_eq!(copied > 0, tries, "{mode}: {copied}");
        // How many sends precede the kernel's first report depends on the followers' speed.
        append(&producer, 40);
        set.wait_until_equal();
        let more = counter(&set, 1, "zero_copy_sends_copied") - copied;
        assert!(more < 5, "{mode}: {more} more");
        assert_eq!(counter(&set, 1, "zero_copy_sends_uncopied"), 0);
    }
}
