//! Kafka's clients read a compacted topic from its snapshot, and pass its hidden offsets.

use super::{consume, consume_in_group, java, kcat, produce};
use crate::support::streams::rest_of;
use crate::support::tables::{Table, small, stop_cleaning};
use crate::support::{Cluster, succeeds, text, wait_until};
use lab::local::process::Process;
use millrace::ReaderConfig;
use millrace::wire::batch::hidden;
use std::process::Stdio;

/// A topic with a snapshot, which ends in 1,000 hidden offsets.
pub fn cleaned_topic(name: &str, has_delete: bool) -> (Cluster, Table) {
    let mut node = small(Cluster::new(1)).pool(4).with_kafka().started();
    let mut table = Table::create(&node, name);
    table.write(&node, 0..2_000);
    if has_delete {
        produce(&node.brokers(), &format!("{name} -K: -Z"), "1500:\n");
        table.values.remove("1500");
    }
    table.write_until_cleaned(&node, 0..100, 2);
    stop_cleaning(&mut node);
    table.append_raw(&node, &hidden(1_000, b""));
    (node, table)
}

#[test]
fn librdkafka_reads_the_same_records_as_a_native_reader() {
    let (node, table) = cleaned_topic("prices", true);
    table.assert_read(&node);
    let all = rest_of(&mut node.reader(ReaderConfig::new(0).stream("prices")));
    let lines = Vec::from_iter(all.iter().map(|it| {
        let length = if it.is_delete() { -1 } else { 400 };
        let (key, time_ms) = (text(&it.key), it.timestamp_us / 1000);
        format!("{}|{key}|{time_ms}|{length}\n", it.offset)
    }));
    let read = |from: &str| {
        let flags = format!("prices -o {from} -X check.crcs=true -f %o|%k|%T|%S\\n");
        consume(&node.brokers(), &flags)
    };
    assert_eq!(read("beginning"), lines.concat());
    // The record at this offset was deleted.
    let after = all.partition_point(|it| it.offset.0 < 1_500);
    assert_eq!(read("1500"), lines[after..].concat());
    let time_ms = all[after].timestamp_us / 1000;
    let first = all.iter().find(|it| it.timestamp_us / 1000 >= time_ms);
    let found = succeeds(kcat(&node.brokers(), &format!("-Q -t prices:0:{time_ms}")));
    let expected = format!("prices [0] offset {}\n", first.unwrap().offset);
    assert_eq!(found, expected);
}

#[test]
fn a_group_below_the_log_start_has_missed_nothing() {
    let (node, _) = cleaned_topic("orders", false);
    consume_in_group(&node.brokers(), "-c 20 orders");
    let group = || node.status(1)["kafka"]["groups"][0].clone();
    wait_until("its report", || group()["lag"].as_u64() > Some(1_000));
    assert_eq!(group()["missed"], 0);
}

#[test]
fn groups_of_librdkafka_and_java_reach_lag_0_behind_hidden_offsets() {
    let (node, _) = cleaned_topic("prices", true);
    consume_in_group(&node.brokers(), "prices");
    let mut consumer = java(&node, "org.apache.kafka.tools.consumer.ConsoleConsumer");
    consumer.args(["--bootstrap-server", &node.brokers()]);
    consumer.args(["--topic", "prices", "--group", "java", "--from-beginning"]);
    let _consumer = Process::start(consumer.stdout(Stdio::null())).unwrap();
    wait_until("both groups have lag 0", || {
        let groups = node.status(1)["kafka"]["groups"].clone();
        groups[0]["lag"] == 0 && groups[1]["lag"] == 0
    });
}
