//! Tests library producers and readers against a fake node that keeps its logs.
//!
//! The ledger must name, record for record, what the node stored. Read `fake_node.rs` for the node.

use std::process::Command;
use std::time::Duration;

use lab::net::port;
use lab::net::proxy::{Proxy, Route, Trouble};
use loadgen::load::readers::ReadReport;
use loadgen::load::report::Report;
use loadgen::records::ledger::{ANY_SHARD, State};

use crate::fake_node::{FakeNode, Manner};
use crate::run::run;

fn run_with(node: &FakeNode, flags: &str) -> crate::run::Run {
    let timeout_ms = if node.is_silent() { 500 } else { 20_000 };
    let flags = format!("--seconds 0.5 --timeout-ms {timeout_ms} {flags}");
    run(&[node], &flags.split_whitespace().collect::<Vec<_>>())
}

/// Runs library producers, and holds their ledger against the node's logs.
fn produce(node: &FakeNode, flags: &str) -> (Report, usize) {
    let run = run_with(node, &format!("--library {flags}"));
    assert_eq!(run.code, 0, "{}", run.text);
    let (report, ledger) = (run.report.expect("a report"), run.ledger.expect("a ledger"));
    assert!(report.library && ledger.by_record && report.acked > 0);
    let mut stored = 0;
    for shard in &report.shards {
        let records = node.records(shard.shard);
        assert_eq!(shard.acked, records.len() as u64);
        for (offset, (key, value)) in records.iter().enumerate() {
            let stamp = ledger.payload.read(key, value).expect("a payload");
            let index = ledger.find_holder(stamp.producer, stamp.sequence);
            let entry = &ledger.entries[index.expect("in the ledger")];
            let entry = entry.record(stamp.sequence - entry.first);
            assert_eq!(usize::from(entry.log.shard.0), shard.shard);
            assert!(matches!(entry.state, State::Acked(at) if at.0 == offset as u64));
            assert_eq!(key.is_empty(), ledger.key_count == 0);
            stored += 1;
        }
    }
    assert_eq!(
        [report.appended, report.acked, ledger.records(|_| true)],
        [stored; 3]
    );
    (report, ledger.entries.len())
}

#[test]
fn the_ledger_names_every_record_whoever_chooses_the_shard() {
    for flags in [
        "",
        "--key-count 100",
        "--shards 0,2",
        "--bulk",
        "--bulk --key-count 100",
        "--codec zstd --key-count 50 --shards 1",
    ] {
        let node = FakeNode::for_library(3, Manner::Good);
        let (report, entries) = produce(&node, &format!("--connections 1 {flags}"));
        assert!(report.shards.iter().all(|shard| shard.acked > 0), "{flags}");
        assert!(
            entries <= node.seen().len(),
            "{flags}: more entries than batches"
        );
    }
}

#[test]
fn a_producer_with_a_window_of_one_awaits_each_record() {
    let node = FakeNode::for_library(2, Manner::Good);
    produce(
        &node,
        "--connections 5 --in-flight 1 --batch-records 1 --shards 0,1",
    );
    assert!(node.seen().iter().all(|batch| batch.count == 1));
}

#[test]
fn library_producers_keep_to_a_timetable() {
    let node = FakeNode::for_library(1, Manner::Good);
    let (report, _) = produce(&node, "--connections 3 --rate 1000 --batch-records 10");
    assert_eq!(report.appended + report.unsent, 700);
}

#[test]
fn records_without_an_answer_are_not_acknowledged() {
    let node = FakeNode::for_library(2, Manner::Silent);
    let run = run_with(
        &node,
        "--library --connections 1 --in-flight 1 --batch-records 7",
    );
    assert_eq!(run.code, 1, "{}", run.text);
    let (report, ledger) = (run.report.expect("a report"), run.ledger.expect("a ledger"));
    assert!(report.acked == 0 && report.unknown >= 7, "{}", run.text);
    assert_eq!(report.appended, ledger.records(|_| true));
    assert!(
        ledger
            .entries
            .iter()
            .all(|entry| entry.log.shard == ANY_SHARD)
    );
}

#[test]
fn readers_get_every_record_of_either_sender() {
    let node = FakeNode::for_library(2, Manner::Good);
    let mut earlier = 0;
    for flags in ["", "--library", "--read-from start"] {
        let run = run_with(
            &node,
            &format!("--readers 2 --rate 2000 --batch-records 5 {flags}"),
        );
        assert_eq!(run.code, 0, "{}", run.text);
        let report = run.report.expect("a report");
        let read = report.read.expect("readers");
        let old = if flags.contains("start") { earlier } else { 0 };
        assert_eq!((read.readers, read.unread_records), (4, 0));
        assert_eq!(read.records, 2 * (old + report.acked), "{flags}");
        assert!(read.latency_us.is_some() && run.text.contains("from append to read"));
        earlier += report.acked;
    }
    let folder = tempfile::tempdir().expect("a folder");
    let json = folder.path().join("read.json");
    let mut command = Command::new(env!("CARGO_BIN_EXE_loadgen"));
    command.args(["read", "--at-seed", "--nodes", &node.address, "--json"]);
    let output = command.arg(&json).output().expect("it runs");
    assert!(output.status.success(), "{output:?}");
    let read: ReadReport =
        serde_json::from_slice(&std::fs::read(json).expect("written")).expect("a report");
    assert_eq!((read.records, read.behind_records), (earlier, 0));
    assert!(read.records_per_s.is_some() && read.latency_us.is_none());
}

#[test]
fn a_gap_in_what_a_reader_gets_fails_the_run() {
    let node = FakeNode::for_library(1, Manner::SkipsInReads);
    let run = run_with(&node, "--readers 1 --rate 2000 --batch-records 5");
    assert_eq!(run.code, 1, "{}", run.text);
    assert!(run.text.contains("a reader of log"), "{}", run.text);
    assert!(run.ledger.is_some());
}

#[test]
fn flags_that_cannot_work_together_are_refused_by_name() {
    let node = FakeNode::for_library(1, Manner::Good);
    for (flags, name) in [
        ("--bulk", "--library"),
        ("--library --max-bytes 5", "--max-bytes"),
        ("--library --acks acks", "--acks"),
        ("--library --connections 20001", "--connections"),
        ("--library --in-flight 0", "--in-flight"),
        ("--library --record-bytes 1048576", "--record-bytes"),
        ("--readers 1 --random-times", "--random-times"),
        ("--read-from start", "--readers"),
    ] {
        let run = run_with(&node, flags);
        assert!(
            run.code == 2 && run.text.contains(name),
            "{flags}: {}",
            run.text
        );
    }
}

#[test]
fn a_reader_at_its_seed_stays_behind_the_proxy() {
    let node = FakeNode::for_library(1, Manner::Good);
    let report = run_with(&node, "--rate 2000").report.expect("a report");
    let route = Route {
        listen: port::probe("127.0.0.1:0").expect("a port"),
        target: node.address.parse().expect("an address"),
    };
    let trouble = Trouble {
        client_delay: Duration::from_micros(500),
        ..Trouble::default()
    };
    let proxy = Proxy::start(&[route], trouble).expect("it listens");
    let mut command = Command::new(env!("CARGO_BIN_EXE_loadgen"));
    command.args(["read", "--at-seed", "--nodes", &route.listen.to_string()]);
    let read = command.output().expect("it runs");
    assert!(read.status.success(), "{read:?}");
    let bytes = proxy.bytes();
    assert!(report.acked > 0 && bytes > 100 * report.acked, "{bytes}");
}
