//! Streams on real nodes. Tests that name a thread repeat what went wrong in another log.

mod compacted;
mod fronts;
mod growth;
mod handlers;
mod http_workers;
mod inputs;
mod pool;
mod receiving;
mod sizes;
mod tags;
mod workers;

use crate::support::streams::{pooled, rest_of};
use crate::support::{Cluster, fails, finish, refuses, succeeds, text, wait_until};
use millrace::{ErrorKind, Expect, NewRecord, ReaderConfig, Retention};
use std::collections::BTreeSet;
use std::fs;

/// nats-server 4410, 5382
#[test]
fn unlisted_stream_keeps_records() {
    let mut node = pooled(1, 4);
    let catalog = node.data(1).join("7-1");
    node.stop(1);
    let empty = crate::support::copies::files(&catalog);
    node.start_node(1);
    // A create takes the first free logs that have a leader.
    node.wait_until_equal();
    let orders = node.create("orders", 2);
    node.fill(&orders, 0..100);
    node.stop(1);
    empty
        .iter()
        .for_each(|(path, bytes)| fs::write(path, bytes).unwrap());
    node.start_node(1);
    node.wait_until_equal();
    assert_eq!(node.streams().list().unwrap().len(), 1);
    // The table calls the logs of `orders` free.
    let other = node.create("other", 2);
    node.assert_reads(&other, "c", 0..0);
    node.assert_reads(&orders, "c", 0..100);
    node.wait_until_tags_agree();
}

/// nats-server PR 7075
#[test]
fn creates_with_one_node_down() {
    let mut set = pooled(3, 4);
    set.kill(set.leader(1));
    let orders = set.create("orders", 4);
    set.fill(&orders, 0..100);
    set.assert_reads(&orders, "c", 0..100);
    set.kill(set.running()[0]);
    // The timeout also covers connecting, which can take longer on a busy machine.
    wait_until("a delete reaches the last node", || {
        let output = finish(set.command("stream delete orders --yes --timeout-ms 500"));
        assert_eq!(output.status.code(), Some(1), "{output:?}");
        text(&output.stderr).contains("repeat this command")
    });
}

/// nats-server PR 3679
#[test]
fn twenty_creates_make_one_stream() {
    let set = pooled(3, 6);
    let ids = std::thread::scope(|scope| {
        let threads = [(); 20].map(|()| scope.spawn(|| set.create("orders", 2).id));
        BTreeSet::from(threads.map(|it| it.join().unwrap()))
    });
    assert_eq!(ids.len(), 1);
    set.wait_until_tags_agree();
}

/// nats-server PR 7510
#[test]
fn sleeper_passes_delete_and_create() {
    let mut set = pooled(3, 1);
    let old = set.create("orders", 1);
    set.fill(&old, 0..100);
    set.assert_reads(&old, "c", 0..100);
    set.wait_until_equal();
    set.kill(3);
    set.streams().delete("orders").unwrap();
    let new = set.create("orders", 1);
    set.fill(&new, 0..7);
    set.start_node(3);
    set.wait_until_equal();
    let found = rest_of(&mut set.reader(ReaderConfig::new(0).stream("orders").at_node(3)));
    assert!(found.iter().map(|it| it.offset.0).eq(0..7));
    assert!(set.logs(3)[2]["cursors"][0].is_null());
    set.assert_reads(&new, "c", 0..7);
}

/// franz-go PR 1426
#[test]
fn old_cursor_cannot_commit() {
    let node = pooled(1, 1);
    node.fill(&node.create("orders", 1), 0..5);
    let mut reader = node.reader(ReaderConfig::new(0).stream("orders").cursor("c"));
    let (producer, _) = (node.producer_of("orders"), rest_of(&mut reader));
    node.streams().delete("orders").unwrap();
    let new = node.create("orders", 1);
    node.fill(&new, 0..9);
    let errors = [
        reader.commit().err(),
        reader.next_record().err(),
        producer.send("late".into()).unwrap().wait().err(),
    ];
    assert_eq!(
        errors.map(|it| it.unwrap().kind()),
        [ErrorKind::NotFound; 3]
    );
    node.assert_reads(&new, "c", 0..9);
}

#[test]
fn offsets_begin_at_0_and_no_old_position_passes() {
    let node = pooled(1, 2);
    let mut saved = Vec::new();
    for round in 0..3 {
        if round == 2 {
            // The last successor gets another log.
            node.create("other", 1);
        }
        let (orders, producer) = (node.create("orders", 1), node.producer_of("orders"));
        let append = |expect| {
            let mut transaction = producer.transaction(0);
            transaction.push(NewRecord::new("first"));
            transaction.commit_if(expect)
        };
        assert_eq!(append(Expect::offset(0)).unwrap().offset.0, 0);
        assert_eq!(append(Expect::offset(0)).unwrap_err().log_end(), Some(1));
        for old in &saved {
            assert_eq!(
                append(Expect::after(old)).unwrap_err().kind(),
                ErrorKind::Truncated
            );
            let read = node
                .reader(ReaderConfig::after(old).stream("orders"))
                .next_record();
            assert_eq!(read.unwrap_err().kind(), ErrorKind::Truncated);
        }
        saved.extend(rest_of(
            &mut node.reader(ReaderConfig::all().stream("orders").from_time_us(1)),
        ));
        assert_eq!(append(Expect::after(&saved[round])).unwrap().offset.0, 1);
        assert_eq!(
            node.logs(1)[usize::from(orders.logs[0].unwrap())]["committed_offset"],
            2
        );
        node.streams().delete("orders").unwrap();
    }
}

/// redpanda 7895
#[test]
fn crash_in_delete_frees_space() {
    let mut node = pooled(1, 2);
    for pause_ms in [0, 1, 3, 8] {
        node.create("orders", 2);
        node.fill_mib("orders", 16);
        let streams = node.streams();
        let delete = std::thread::spawn(move || streams.delete("orders"));
        std::thread::sleep(std::time::Duration::from_millis(pause_ms));
        node.kill(1);
        node.start_node(1);
        delete.join().unwrap().unwrap();
        wait_until("the space is free", || node.pool_bytes(1) < 1 << 20);
    }
}

/// redpanda 2876
#[test]
fn free_logs_take_no_space() {
    let mut node = pooled(1, 32);
    node.kill(1);
    node.start_node(1);
    node.streams().repair().unwrap();
    node.stop(1);
    println!("a free pool of 32 takes {} KiB", node.pool_bytes(1) >> 10);
    assert!(node.pool_bytes(1) < 4 << 20);
}

#[test]
fn hard_retention_of_default_is_not_dropped_in_silence() {
    let files = "log = { retention = 'hard', retention_bytes = 8388608 }";
    let node = Cluster::new(1).shards(1).with(files).started();
    let set = |more| node.command(&format!("stream set default --retention-age 1h {more}"));
    refuses(set("--timeout-ms 30000"), &["name both"]);
    refuses(set("--yes"), &["name both"]);
    succeeds(set("--retention-bytes none --yes"));
}

#[test]
fn each_stream_has_its_own_retention_and_default_can_be_set() {
    let files = "log = { retention = 'fifo', retention_bytes = 8388608 }";
    let mut node = Cluster::new(1).shards(1).pool(2).with(files).started();
    let start = |node: &Cluster, name| {
        node.reader(ReaderConfig::new(0).stream(name))
            .next_record()
            .unwrap()
            .unwrap()
            .offset
            .0
    };
    node.create("whole", 1);
    node.streams()
        .create("short", 1, Retention::new().bytes(1))
        .unwrap();
    let kept = node.streams().set("default", Retention::new().age(None));
    assert_eq!(kept.unwrap().retention_bytes, Some(8 << 20));
    succeeds(node.command("stream set default --retention-bytes none --yes"));
    node.kill(1);
    node.start_node(1);
    ["default", "whole", "short"]
        .iter()
        .for_each(|it| node.fill_mib(it, 20));
    wait_until("a trim", || start(&node, "short") > 0);
    assert_eq!([start(&node, "default"), start(&node, "whole")], [0, 0]);
    succeeds(node.command("stream set default --retention-bytes 8MiB --yes"));
    wait_until("a trim", || start(&node, "default") > 0);
}

#[test]
fn a_pool_needs_a_set_and_never_shrinks() {
    let mut node = pooled(1, 2);
    let orders = node.create("orders", 2);
    node.fill(&orders, 0..10);
    node.stop(1);
    node.pool(0).started().assert_reads(&orders, "c", 0..10);
    let mesh = Cluster::by_hand(2).pool(1).with("cluster.kind = 'mesh'");
    refuses(mesh.command_on(1, "serve"), &["a mesh has no streams"]);
    let mesh = mesh.pool(0).started();
    fails(mesh.command("stream create a"), &["not a mesh"]);
}
