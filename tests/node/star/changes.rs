//! Adding and removing clusters, the orders that are refused, and what a primary accepts.

use crate::support::star::{mirror, record, star};
use crate::support::{Cluster, fails, wait_until};
use millrace::client::driver::ReaderConfig;
use millrace::client::driver::blocking::Reader;

#[test]
fn a_cluster_added_from_now_gets_only_later_records() {
    let [a] = star(2);
    a.append(0..10);
    let mut b = a.secondary(2, 1).started();
    b.from = "now";
    a.apply(&[&b]);
    a.append(10..20);
    b.assert_holds(10..20);
    b.kill_all();
    b.start_all();
    b.wait_level_with(&a);
    a.switch_to(&b);
    b.append(20..30);
    b.assert_holds(10..30);
    a.assert_holds(0..30);
}

#[test]
fn a_removed_cluster_stays_readable_and_can_be_promoted() {
    let [a, mut b, c] = star(2);
    b.stop_all();
    a.append(0..10);
    a.apply(&[&c]);
    a.append(10..20);
    for _ in 0..2 {
        b.start_all();
        b.wait_state("removed");
        b.assert_holds(0..10);
        assert_eq!(b.try_append(), "NotPrimary");
        b.kill_all();
    }
    b.start_all();
    b.promote();
    b.append(10..15);
    a.append(20..30);
    b.assert_holds(0..15);
    c.assert_holds(0..30);
    assert_eq!(a.shard()["star"]["version"], "0.2");
}

#[test]
fn unequal_shard_counts_are_refused() {
    let a = Cluster::of_star(1, 1, 2).founded();
    let mut b = a.secondary_by_hand(2, 1);
    b.shards = 3;
    b.start_all();
    fails(a.apply_command(&[&b]), &["shard"]);
    assert!(a.status(1)["star"].is_null());
    b.wait("the refusal", |shard| {
        mirror(shard)["cause"].to_string().contains("shard count")
    });
}

#[test]
fn a_star_that_would_crowd_out_clients_is_refused() {
    let mut a = Cluster::of_star(1, 1, 6).founded();
    a.stop(1);
    let serve = a.command_on(1, "serve");
    let mut limited = std::process::Command::new("sh");
    limited.args(["-c", "ulimit -n 1024; exec \"$@\"", "sh"]);
    limited.arg(serve.get_program()).args(serve.get_args());
    a.spawn(1, limited);
    a.wait_until_led();
    let mut others = [2, 3].map(|id| a.secondary(id, 16));
    others.iter_mut().for_each(|other| other.start_node(1));
    fails(
        a.apply_command(&others.each_ref()),
        &["needs 576 connections"],
    );
    assert!(a.status(1)["star"].is_null());
}

#[test]
fn a_primary_with_a_lease_stops_while_it_is_alone() {
    let a = Cluster::of_star(1, 1, 1)
        .with("star.lease_ms = 1000")
        .founded();
    let mut b = a.secondary(2, 1).started();
    a.apply(&[&b]);
    b.kill_all();
    wait_until("the end of the lease", || a.try_append() == "LeaseExpired");
    b.start_all();
    wait_until("a new lease", || a.try_append() == "AppendOk");
}

/// The mirror is killed while transactions arrive.
#[test]
fn a_transaction_is_whole_on_the_mirror() {
    let [a, mut b] = star(1);
    let producer = a.producer();
    let commit = |number: u64| {
        let mut transaction = producer.transaction(0);
        for offset in number * 40..(number + 1) * 40 {
            transaction.push(record(0, offset));
        }
        transaction.send().unwrap()
    };
    for round in 0..3 {
        let mut abandoned = producer.transaction(0);
        abandoned.push(record(0, u64::MAX));
        drop(abandoned);
        let sent: Vec<_> = (round * 20..(round + 1) * 20).map(commit).collect();
        for (index, pending) in sent.into_iter().enumerate() {
            pending.wait().unwrap();
            if index == 2 {
                b.kill_all();
                b.start_all();
            }
            assert_eq!(b.shard()["committed_offset"].as_u64().unwrap() % 40, 0);
        }
    }
    b.assert_holds(0..2400);
    let mut reader = Reader::connect(b.addresses(), &ReaderConfig::new(0).at_seed()).unwrap();
    let batches = std::iter::from_fn(|| reader.next_batch().unwrap());
    assert_eq!(batches.count(), 60);
}
