//! The names and settings of topics, and topics that must not appear.

use super::{consume, here, kcat, produce, set_of, tools};
use crate::support::http::get;
use crate::support::wire::Wire;
use crate::support::{Cluster, assert_appended, feed, finish, succeeds, text};
use millrace::client::streams::default_entry;
use millrace::types::{Epoch, Level, LogId, Offset, OriginId, ShardId};
use millrace::wire::body::{AppendIf, Body, Use};
use millrace::wire::catalog::{Entry, Table};
use millrace::wire::names::StreamName;
use millrace::wire::record::{BatchBuilder, Record};
use millrace::wire::streams::StreamKey;
use std::process::Command;

/// Runs a case of `topics.py`.
#[track_caller]
fn asks(cluster: &Cluster, case: &str) {
    let mut python = Command::new("python3");
    python.arg("-B").arg(here("topics.py"));
    python.args([case, &cluster.brokers()]);
    let output = python.env("KAFKA_JARS", tools("kafka")).output().unwrap();
    assert!(output.status.success(), "{case}: {}", text(&output.stderr));
}

/// Its first node has no room for 999 partitions.
fn controlled(cluster: Cluster) -> Cluster {
    cluster.let_anyone_control();
    let mut cluster = cluster.started();
    cluster.stop(1);
    cluster.start_with_files(1, 2_000);
    succeeds(cluster.command("status --wait 60"));
    cluster
}

#[test]
fn every_name_of_kafka_shows_as_typed() {
    let mut cluster = set_of(1).started();
    let (long, sibling) = ("a.".repeat(124) + "x", "a.".repeat(124) + "y");
    let names = [&*long, &sibling, "12", "orders.v1", "found-it"];
    for name in names {
        produce(&cluster.brokers(), name, format!("{name}\n"));
    }
    cluster.kill(1);
    cluster.start_node(1);
    succeeds(cluster.command("status --wait 60"));
    succeeds(cluster.command("stream repair"));
    let backup = cluster.file("backup");
    let backup = backup.to_str().unwrap();
    succeeds(cluster.command(&format!("backup --to {backup}")));
    let listed = names.join(",").replace(",12,", ",stream:12,");
    succeeds(cluster.command_on(1, &format!("token new shop --read={listed} --cursors=a.b")));
    let mut dump = cluster.operator();
    dump.args(["dump", backup]);
    let pages = [
        succeeds(cluster.command("stream list")),
        succeeds(cluster.command("status --detail")),
        succeeds(cluster.command_on(1, "token list")),
        succeeds(dump),
        succeeds(kcat(&cluster.brokers(), "-L")),
        get(&cluster, 1, "/metrics").1,
    ];
    for name in names {
        let value = format!("{name}\n");
        assert_eq!(consume(&cluster.brokers(), name), value);
        assert_eq!(
            succeeds(cluster.command(&format!("read --stream {name}"))),
            value
        );
        for page in &pages {
            assert!(
                page.contains(name) && !page.contains("_-"),
                "{name}: {page}"
            );
        }
    }
    assert!(pages[2].contains("stream:12") && pages[2].contains("cursors=a.b"));
    assert_appended(&feed(
        cluster.command("append --stream orders_-v1"),
        "tea\n",
    ));
    assert_eq!(consume(&cluster.brokers(), "orders.v1"), "orders.v1\ntea\n");
    asks(&cluster, "spellings");
    let reserved = finish(cluster.command("stream create __consumer_offsets"));
    assert!(text(&reserved.stderr).contains("reserved"), "{reserved:?}");
}

#[test]
fn a_setting_is_enforced_and_outlives_other_changes() {
    let mut cluster = controlled(set_of(1));
    asks(&cluster, "enforced");
    let limited = finish(cluster.command("stream set table --retention-age 1s --yes"));
    assert!(text(&limited.stderr).contains("compacted"), "{limited:?}");
    let limited = finish(cluster.command("stream set windows --retention-bytes 1GiB --yes"));
    assert!(text(&limited.stderr).contains("compacted"), "{limited:?}");
    succeeds(cluster.command("stream set windows --retention-age 1d --yes"));
    succeeds(cluster.command("stream repair"));
    cluster.kill(1);
    cluster.start_node(1);
    asks(&cluster, "still_compacted");
    assert!(succeeds(cluster.command("stream list")).contains("the newest of each key"));
}

#[test]
fn a_topic_gains_partitions_keeps_its_id_and_its_groups_skip_nothing() {
    let cluster = controlled(set_of(1));
    asks(&cluster, "growth");
    // The group begins at the end of a partition without an offset.
    let group = "-G billing -e -q -X auto.offset.reset=latest orders";
    assert_eq!(succeeds(kcat(&cluster.brokers(), group)), "tea\n");
    assert_eq!(succeeds(cluster.command("read --stream orders")), "tea\n");
}

#[test]
fn a_limit_in_bytes_keeps_at_least_so_many() {
    let cluster = controlled(set_of(1).with("log.segment_bytes = 4194304"));
    asks(&cluster, "floor");
}

#[test]
fn no_wrong_topic_appears_by_its_first_use() {
    let cluster = controlled(set_of(1).pool(5));
    asks(&cluster, "first_use");
    cluster.wait_until_status_says("its creation was refused");
}

#[test]
fn a_creation_that_was_cut_short_is_finished() {
    let cluster = controlled(set_of(1));
    succeeds(cluster.command("status --wait 60"));
    // The first step of a create: the list names the stream, and no log knows it.
    let name = StreamName::new("orders").unwrap();
    let entry = Entry {
        key: StreamKey {
            name: name.stored(),
            id: 7,
            stamp: 1,
        },
        name,
        logs: vec![Some(2)],
        ..default_entry(1)
    };
    let table = Table {
        stamp: 1,
        entries: vec![entry],
        ..Table::default()
    };
    let mut batch = BatchBuilder::new();
    batch.push(&Record::new(1, &table.encode()));
    let (batch, mut wire) = (batch.finish(), Wire::open(&cluster.address(1)));
    let origin = OriginId(cluster.status(1)["shards"][0]["origin"].as_u64().unwrap() as u32);
    let catalog = LogId {
        origin,
        shard: ShardId(1),
    };
    let append = AppendIf {
        level: Level::Quorum.number(),
        timeout_ms: 10_000,
        offset: Offset(0),
        epoch: Epoch(0),
    };
    wire.send_body(Use { stream: None }, 0, catalog);
    wire.send(&Body::from(append).encode(1, catalog, batch.len()));
    wire.send(&batch);
    assert_eq!(wire.next().unwrap().name(), "AppendOk");

    produce(&cluster.brokers(), "orders", "tea\n");
    assert_eq!(consume(&cluster.brokers(), "orders"), "tea\n");
}
