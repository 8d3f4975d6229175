//! The names and settings of topics, and topics that must not appear.

use super::{consume, here, kcat, produce, set_of, tools};
use crate::support::http::get;
use crate::support::{Cluster, assert_appended, feed, finish, succeeds, text};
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

fn controlled(cluster: Cluster) -> Cluster {
    cluster.let_anyone_control();
    cluster.started()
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
    succeeds(cluster.command(&format!("token new shop --read={listed} --cursors=a.b")));
    let pages = [
        succeeds(cluster.command("stream list")),
        succeeds(cluster.command("status --detail")),
        succeeds(cluster.command("token list")),
        succeeds(cluster.command(&format!("dump {backup}"))),
        succeeds(kcat(&cluster.brokers(), "-L")),
        get(&cluster, 1, "/metrics").1,
    ];
    for name in names {
        let value = format!("{name}\n");
        assert_eq!(consume(&cluster.brokers(), name), value);
        assert_eq!(succeeds(cluster.command(&format!("read --stream {name}"))), value);
        for page in &pages {
            assert!(page.contains(name) && !page.contains("_-"), "{name}: {page}");
        }
    }
    assert!(pages[2].contains("stream:12") && pages[2].contains("cursors=a.b"));
    assert_appended(&feed(cluster.command("append --stream orders_-v1"), "tea\n"));
    assert_eq!(consume(&cluster.brokers(), "orders.v1"), "orders.v1\ntea\n");
    asks(&cluster, "spellings");
}

#[test]
fn a_setting_is_enforced_and_outlives_other_changes() {
    let mut cluster = controlled(set_of(1));
    asks(&cluster, "enforced");
    let limited = finish(cluster.command("stream set table --retention-age 1s --yes"));
    assert!(text(&limited.stderr).contains("compacted"), "{limited:?}");
    succeeds(cluster.command("stream create other"));
    succeeds(cluster.command("stream repair"));
    cluster.kill(1);
    cluster.start_node(1);
    asks(&cluster, "still_compacted");
    assert!(succeeds(cluster.command("stream list")).contains("everything (compacted)"));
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
    let cluster = set_of(1).started();
    cluster.list_without_tagging("orders");
    produce(&cluster.brokers(), "orders", "tea\n");
    assert_eq!(consume(&cluster.brokers(), "orders"), "tea\n");
}
