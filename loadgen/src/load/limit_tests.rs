//! Tests of the decision table: each starts from one quiet run, and changes the evidence.

use super::*;
use crate::load::report::Measured;
use crate::measure::stats::Latency;
use crate::measure::usage::DiskUsage;

fn busy(running: f64, waiting: f64) -> Option<Busy> {
    Some(Busy { running, waiting })
}

/// Judges a run on three nodes, whose appends take 40 ms for no visible reason.
fn judged(change: impl FnOnce(&mut Report, &mut Usage, &mut SlowestLog)) -> (Cause, String) {
    let node = |id| NodeUsage {
        id,
        cores: 1,
        core: busy(0.2, 0.0),
        disk_write_ms: Some(1.0),
    };
    let mut log = SlowestLog {
        leader: 1,
        append_ms: 40.0,
        follower: Some((2, 2.0)),
        disk: DiskUsage {
            node: 2,
            write_ms: 1.0,
            in_flight: 0.5,
        },
    };
    let mut usage = Usage {
        stages: Default::default(),
        client: busy(0.3, 0.0),
        nodes: vec![node(1), node(2), node(3)],
        round_trip_ms: Some(0.2),
        slowest_log: None,
    };
    let mut report = Report {
        records_per_s: Some(1_000.0),
        rate: "max".to_owned(),
        latency_us: Some(Latency {
            p50: 45_000,
            ..Latency::default()
        }),
        measured: Measured {
            appended: 10_000,
            acked: 10_000,
            ..Measured::default()
        },
        library: true,
        record_bytes: 100,
        batch_records: 100,
        connections: 16,
        in_flight: 8,
        ..Report::default()
    };
    change(&mut report, &mut usage, &mut log);
    usage.slowest_log = Some(log);
    report.usage = Some(usage);
    let limit = Limit::of(&report, &[1, 2, 3]);
    (limit.cause, limit.text())
}

#[track_caller]
fn assert_names((cause, text): (Cause, String), expected: Cause, words: &[&str]) {
    assert_eq!(cause, expected, "{text}");
    for words in words {
        assert!(text.contains(words), "{text}");
    }
    assert!(text.lines().all(|line| line.len() <= 100), "{text}");
}

#[test]
fn the_busier_of_two_saturated_threads_is_the_limit() {
    let with = |client, core| {
        judged(|_, usage, _| {
            usage.client = busy(client, 0.0);
            usage.nodes[1].core = busy(core, 0.0);
        })
    };
    let words = ["ran 99 %", "--bulk", "--batch-records 1000"];
    assert_names(with(0.99, 0.85), Cause::Client, &words);
    let words = ["node 2 ran 99 %", "cores.count = 2"];
    assert_names(with(0.85, 0.99), Cause::NodeCpu, &words);
}

#[test]
fn a_core_that_shares_its_cpu_needs_another_cpu_and_not_more_cores() {
    let (cause, text) = judged(|_, usage, log| {
        usage.nodes[2].core = busy(0.2, 0.5);
        // The core notices late that its writes have ended.
        log.disk.write_ms = 20.0;
    });
    assert!(!text.contains("cores.count"), "{text}");
    assert_names((cause, text), Cause::NodeCpu, &["node 3", "cores.cpus"]);
}

#[test]
fn writes_that_seem_slow_on_a_shared_cpu_blame_the_disk_only_if_they_queue_up() {
    let with = |in_flight| {
        judged(|_, usage, log| {
            usage.nodes[2].core = busy(0.36, 0.37);
            log.disk.write_ms = 16.0;
            log.disk.in_flight = in_flight;
        })
    };
    assert_names(with(0.5), Cause::NodeCpu, &["node 3", "does not share"]);
    assert_names(with(5.0), Cause::Disk, &[]);
}

#[test]
fn a_follower_that_lags_for_its_disk_is_no_slow_link() {
    let with = |write_ms, in_flight| {
        judged(|_, _, log| {
            log.follower = Some((2, 39.0));
            log.disk.write_ms = write_ms;
            log.disk.in_flight = in_flight;
        })
    };
    assert_names(with(15.0, 1.0), Cause::Disk, &["node 2 took 15.0 ms"]);
    assert_names(with(5.0, 7.5), Cause::Disk, &["7.5 at a time"]);
    let words = ["node 1 waited 39.0 ms for node 2", "12,800 records"];
    assert_names(with(1.0, 0.9), Cause::Link, &words);
}

#[test]
fn a_far_client_is_limited_by_its_link() {
    let far = judged(|_, usage, log| {
        usage.round_trip_ms = Some(42.0);
        log.append_ms = 2.0;
    });
    assert_names(far, Cause::Link, &["round trip to a node took 42.0 ms"]);
}

#[test]
fn the_offered_rate_is_the_limit_only_if_it_was_reached() {
    let with = |unsent| {
        judged(|report, usage, _| {
            report.rate = "1000".to_owned();
            report.unsent = unsent;
            usage.nodes[0].core = busy(0.9, 0.0);
        })
    };
    assert_names(with(1_600), Cause::OfferedRate, &["--rate max"]);
    assert_names(with(5_000), Cause::NodeCpu, &[]);
}

#[test]
fn a_fixed_rate_that_waits_needs_more_in_flight_and_keeps_its_batches() {
    let behind = judged(|report, _, log| {
        (report.rate, report.unsent) = ("1000".to_owned(), 5_000);
        log.disk.write_ms = 15.0;
    });
    assert_names(behind, Cause::Disk, &["--in-flight 16"]);
}

#[test]
fn missing_evidence_names_no_limit() {
    let unknown = |judged, words| assert_names(judged, Cause::Unknown, &["cannot tell", words]);
    unknown(judged(|_, _, _| ()), "explains appends of 40.0 ms");
    unknown(judged(|_, _, log| log.append_ms = 2.0), "only 2.0 ms");
    unknown(judged(|it, _, _| it.records_per_s = None), "too little");
    unknown(judged(|it, _, _| it.measured.failed = 500), "no ack");
    let silent = judged(|_, usage, log| {
        usage.nodes[2].core = None;
        log.disk.write_ms = 30.0;
    });
    unknown(silent, "not every node");
    unknown(
        judged(|_, usage, _| _ = usage.nodes.pop()),
        "node 3 did not",
    );
}

#[test]
fn the_longest_stage_explains_what_the_mean_write_and_lag_do_not() {
    let with = |longest, sum_us| {
        judged(|_, usage, _| {
            for name in ["seal", "write", "followers"] {
                let times = usage.stages.entry(name.to_owned()).or_default();
                times.counts = vec![1];
                times.sum_us = if name == longest { sum_us } else { 1_000 };
            }
        })
    };
    assert_names(with("seal", 30_000), Cause::Disk, &["`seal` took 30.0 ms"]);
    assert_names(with("followers", 30_000), Cause::Link, &["`followers`"]);
    assert_names(with("write", 3_000), Cause::Unknown, &[]);
}
