//! Tests of what is read from `/proc` and from a status.

use super::*;

#[test]
fn cpu_time_includes_threads_that_have_ended() {
    let now = || cpu_time(std::process::id()).expect("read");
    let work = move || {
        let began = now();
        while now() == began {}
        now()
    };
    let seen_by_thread = thread::spawn(work).join().expect("no panic");
    assert!(now() >= seen_by_thread);
}

#[test]
fn this_process_can_be_read() {
    let process = Process::read(std::process::id()).expect("read");
    assert!(process.rss_max > 100_000, "{process:?}");
    let error = Process::read(u32::MAX).expect_err("no such process");
    assert!(error.to_string().contains("/proc/4294967295/"), "{error}");
}

/// The times of this many blocks, all of the smallest size.
fn short_times(blocks: u64) -> serde_json::Value {
    serde_json::json!({ "sum_us": blocks, "counts": [blocks] })
}

#[test]
fn the_lag_leaves_out_free_logs_and_other_streams() {
    let text = include_str!("../../../tests/data/status/6f7f514-primary.json");
    let mut status = NodeStatus(serde_json::from_str(text).expect("a status"));
    status.0.links[0].lag_times = serde_json::from_value(short_times(1)).expect("durations");
    let links = |status: &NodeStatus| ["default", "orders"].map(|it| status.lags(it, None).len());
    assert_eq!(links(&status), [1, 0]);
    status.0.shards[0].kind = Some("pool".to_owned());
    assert_eq!(links(&status), [0, 0]);
    let stream = serde_json::from_str(r#"{"name": "orders", "shard": 0, "first_offset": 0}"#);
    status.0.shards[0].stream = stream.expect("a stream");
    assert_eq!(links(&status), [0, 1]);
}

#[test]
fn the_lag_leaves_out_blocks_from_before_the_run() {
    let status = |times: serde_json::Value| {
        let text = include_str!("../../../tests/data/status/6f7f514-primary.json");
        let mut status: Status = serde_json::from_str(text).expect("a status");
        status.links[0].lag_times = serde_json::from_value(times).expect("durations");
        let lag = &mut status.links[0].lag_percentiles_us;
        (lag.p50, lag.p95, lag.p99, lag.count) = (100, 60_000_000, 60_000_000, 10);
        NodeStatus(status)
    };
    // A new node has copied two blocks that were a minute old. Then eight take 100 microseconds.
    let mut counts = [0; 21];
    counts[20] = 2;
    let earlier = status(serde_json::json!({ "sum_us": 120_000_000, "counts": counts }));
    counts[1] = 8;
    let later = status(serde_json::json!({ "sum_us": 120_000_800, "counts": counts }));
    let lag = Lag {
        p50: 100,
        p95: 127,
        p99: 127,
        blocks: 8,
    };
    assert_eq!(later.lags("default", Some(&earlier)), [lag]);
    assert_eq!(later.lags("default", Some(&later)), []);
    let unused = status(serde_json::Value::Null);
    assert_eq!(unused.lags("default", None), []);
}

#[test]
fn a_status_is_read_by_key() {
    let text = include_str!("../../../tests/data/status/6f7f514-primary.json");
    let mut status: Status = serde_json::from_str(text).expect("a status");
    let link = &mut status.links[0];
    (link.lag.records, link.sent_bytes, link.connections) = (4, 77, 2);
    link.lag_times = serde_json::from_value(short_times(12)).expect("durations");
    let lag = &mut link.lag_percentiles_us;
    (lag.p50, lag.p95, lag.p99, lag.count) = (1, 2, 3, 12);
    let credit = &mut link.credit;
    (credit.records, credit.used.records, credit.limit.records) = (8, 2, 10);
    (credit.bytes, credit.used.bytes, credit.limit.bytes) = (9, 3, 12);
    let granted = &mut status.shards[1].granted;
    (
        granted.used.records,
        granted.limit.records,
        granted.held.records,
    ) = (1, 3, 5);
    (granted.used.bytes, granted.limit.bytes, granted.held.bytes) = (2, 4, 6);

    let status = NodeStatus(status);
    assert_eq!(status.node(), 1);
    assert_eq!(status.leads(), [(1, 0)]);
    assert_eq!(status.records_behind(), 4);
    let lag = Lag {
        p50: 1,
        p95: 2,
        p99: 3,
        blocks: 12,
    };
    assert_eq!(status.lags("default", None), [lag]);
    let link = LinkReport {
        shard: 0,
        peer: 2,
        status: LinkState::Replicating,
        sent_bytes: 77,
        connections: 2,
        credit_records: 8,
        credit_bytes: 9,
        lag_records: 4,
    };
    assert_eq!(status.links(), [link]);
    let books = |used, limit| Books { used, limit };
    assert_eq!(status.sender(0, 2), Some(books([2, 3], [10, 12])));
    assert_eq!(status.sender(0, 3), None);
    assert_eq!(status.receiver(1), Some((books([1, 2], [3, 4]), [5, 6])));
    assert_eq!(status.receiver(2), None);
}
