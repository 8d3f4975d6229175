//! The tests of forwarding that wait for minutes.
//!
//!     cargo test --workspace --test slow forward::soak -- --ignored --nocapture
//!
//! Each prints its figures. `MILLRACE_TARGET=millrace` runs them against a second millrace.

use crate::forward::edge::{Edge, assert_has, record, task, value, wait_for_whole};
use crate::forward::kit::proxy::Proxy;
use crate::forward::kit::store::Store;
use crate::support::{PATIENCE, wait_until};
use std::time::{Duration, Instant};

const SECOND: Duration = Duration::from_secs(1);
const HOUR: Duration = Duration::from_secs(3600);

fn store() -> Store {
    let store = Store::start();
    store.create_bucket("central");
    store
}

/// Appends `per_second` records a second for `time`. Returns the last record's timestamp.
fn append_for(edge: &Edge, time: Duration, per_second: u64) -> u64 {
    let producer = edge.producer();
    let began = Instant::now();
    let mut pending = Vec::new();
    let mut last = 0;
    while began.elapsed() < time {
        last += 1;
        let sent = producer.send(record("camera-1", last));
        pending.push(sent.expect("it fits"));
        let due = SECOND * last as u32 / per_second as u32;
        std::thread::sleep(due.saturating_sub(began.elapsed()));
    }
    for one in pending {
        one.wait().expect("it is acknowledged");
    }
    last
}

fn wait_until_all_are_sent(edge: &Edge, queued: u64) {
    crate::support::wait_up_to(HOUR, "everything is sent", || {
        std::thread::sleep(SECOND);
        let task = edge.task("copy");
        task["counts"]["queued"].as_u64() >= Some(queued) && task["pending"] == 0
    });
}

#[test]
#[ignore = "scripts/check long runs it"]
fn an_hour_without_the_target_fits_the_queue() {
    const HOURS: u64 = 360_000;
    // Our unoptimised ReductStore would need 13 minutes of CPU time for so many records.
    let mut store = Store::start_millrace();
    store.stop();
    let edge = Edge::start("", &task("copy", &store.url(), &store, ""));
    let append = |times: std::ops::RangeInclusive<u64>| {
        let producer = edge.producer();
        let small = |time: u64| {
            let record = millrace::client::NewRecord::new(time.to_string());
            record.key("camera-1").timestamp_us(time)
        };
        let sent: Vec<_> = times
            .map(|time| producer.send(small(time)).unwrap())
            .collect();
        assert!(sent.into_iter().all(|sent| sent.wait().is_ok()));
    };
    let counts = || {
        let task = edge.task("copy");
        let overflow = task["lost"]["overflow"].as_u64();
        (task["pending"].as_u64(), overflow)
    };
    append(1..=HOURS);
    crate::support::wait_up_to(10 * PATIENCE, "all are queued", || {
        counts().0 == Some(HOURS)
    });
    assert_eq!(counts().1, Some(0));
    let ring = edge.place.data().join("edge/camera-1/copy.log");
    let size = || std::fs::metadata(&ring).unwrap().len();
    assert_eq!(size(), 3_240_025);
    append(HOURS + 1..=HOURS + 1);
    wait_until("one falls out", || counts() == (Some(HOURS), Some(1)));
    assert_eq!(size(), 3_240_025);
    store.restart();
    let began = Instant::now();
    crate::support::wait_up_to(HOUR, "all arrive", || {
        std::thread::sleep(SECOND);
        let task = edge.task("copy");
        task["pending"] == 0 && task["counts"]["requeued"] == 1
    });
    let seconds = began.elapsed().as_secs_f64();
    eprintln!("{HOURS} pending, overflow 1, file 3240025 bytes; all there after {seconds:.0} s");
    let stored = store.records("central", "camera-1");
    assert_eq!(stored.len() as u64, HOURS + 1);
    let whole = |(time, stored): (u64, &crate::forward::kit::api::Stored)| {
        stored.time == time && stored.value == time.to_string().as_bytes()
    };
    assert!((1..).zip(&stored).all(whole));
}

#[test]
#[ignore = "scripts/check long runs it"]
fn ten_minutes_of_cut_requests_lose_nothing() {
    let store = store();
    let proxy = Proxy::to(&store.address());
    let edge = Edge::start("", &task("copy", &proxy.url(), &store, ""));
    proxy.cut_every(10);
    let last = append_for(&edge, 600 * SECOND, 20);
    proxy.cut_every(0);
    wait_until_all_are_sent(&edge, last);
    assert_has(&store, "camera-1", 1..=last);
    let resent = edge.task("copy")["counts"]["resent"].clone();
    let (cuts, requests) = (proxy.cuts(), proxy.requests());
    eprintln!("{last} records, {cuts} of {requests} requests cut, {resent} under /resent, 0 lost");
    let log = store.log();
    assert!(!log.contains("orrupted"), "{log}");
}

/// reductstore 1340, PR 1337: 429 and 503 dropped whole batches.
#[test]
#[ignore = "scripts/check long runs it"]
fn ten_minutes_of_refusals_lose_nothing() {
    let store = store();
    let proxy = Proxy::to(&store.address());
    let edge = Edge::start("", &task("copy", &proxy.url(), &store, ""));
    let mut last = 0;
    for round in 0..20 {
        let status = [429, 503, 401, 507][round % 4];
        proxy.answer(u64::MAX, status, &[("x-reduct-api", "1.17")]);
        edge.append("camera-1", last + 1..=last + 100);
        last += 100;
        std::thread::sleep(25 * SECOND);
        proxy.answer(0, 200, &[]);
        std::thread::sleep(5 * SECOND);
    }
    wait_until_all_are_sent(&edge, last);
    assert_has(&store, "camera-1", 1..=last);
    eprintln!("{last} records through 10 minutes of 429, 503, 401 and 507: 0 lost");
}

#[test]
#[ignore = "scripts/check long runs it"]
fn fifty_kills_of_either_side_lose_nothing() {
    let mut store = store();
    let mut edge = Edge::start("", &task("copy", &store.url(), &store, ""));
    let mut last = 0;
    for round in 0..100_u64 {
        if round == 50 {
            // The target saves its journal, because a node cannot check what it sent before a kill.
            store.restart();
        }
        edge.append("camera-1", last + 1..=last + 100);
        last += 100;
        std::thread::sleep(Duration::from_millis(37 * round % 900));
        if round < 50 {
            edge.kill();
            edge.go_on();
        } else {
            store.kill();
            store.restart();
        }
    }
    wait_until_all_are_sent(&edge, last / 2);
    wait_for_whole(&store, "camera-1", last);
    assert_has(&store, "camera-1", 1..=last);
    let dropped = store.dropped_journals();
    eprintln!(
        "{last} records, 50 kills of the edge, 50 of the target, which dropped {dropped} journals: \
         0 lost, 0 twice"
    );
}

#[test]
#[ignore = "scripts/check long runs it"]
fn a_single_record_follows_each_of_100_restarts() {
    follow_restarts(100);
}

/// Restarts the target `count` times, with a single record each time.
pub fn follow_restarts(count: u64) {
    let mut store = store();
    let edge = Edge::start("", &task("copy", &store.url(), &store, ""));
    edge.append("camera-1", [1_000]);
    wait_until_all_are_sent(&edge, 1);
    let mut longest = Duration::ZERO;
    for time in 1_001..=1_000 + count {
        store.kill();
        edge.append("camera-1", [time]);
        store.restart();
        let back = Instant::now();
        wait_until("the record arrives", || {
            std::thread::sleep(Duration::from_millis(50));
            let mut stored = store.records("central", "camera-1");
            stored.extend(store.records("central", "camera-1/resent"));
            stored.iter().any(|stored| stored.time == time)
        });
        longest = longest.max(back.elapsed());
    }
    assert_has(&store, "camera-1", 1_000..=1_000 + count);
    let seconds = longest.as_secs_f64();
    eprintln!(
        "{count} restarts of the target, one record each: there after {seconds:.1} s at most"
    );
}

/// 1 Mbit/s, and one packet in a hundred is lost.
#[test]
#[ignore = "scripts/check long runs it"]
fn a_slow_line_carries_little_more_than_the_records() {
    /// Enough to fill the line for 20 minutes.
    const RECORDS: u64 = 13_700;
    let began = Instant::now();
    let store = store();
    let proxy = Proxy::to(&store.address());
    let edge = Edge::start("", &task("copy", &proxy.url(), &store, ""));
    proxy.limit(125_000);
    proxy.lose_packets(100);
    let producer = edge.producer();
    let mut bytes = 0;
    for time in 1..=RECORDS {
        let size = if time.is_multiple_of(100) {
            1_000_000
        } else {
            1_000
        };
        let content: Vec<u8> = value("camera-1", time)
            .into_iter()
            .cycle()
            .take(size)
            .collect();
        bytes += size as u64;
        let record = millrace::client::NewRecord::new(content);
        let record = record.key("camera-1").timestamp_us(time);
        producer.send(record).unwrap().wait().unwrap();
    }
    wait_until_all_are_sent(&edge, RECORDS);
    assert_eq!(store.records("central", "camera-1").len() as u64, RECORDS);
    let sent = proxy.bytes_up() as f64 / bytes as f64;
    eprintln!(
        "{RECORDS} records of 1 KB and 1 MB in {} s: bytes sent {sent:.3} x their size",
        began.elapsed().as_secs()
    );
    assert!(sent <= 1.2);
}

/// vector 22064, 19938: one dead sink stopped all sinks.
#[test]
#[ignore = "scripts/check long runs it"]
fn ten_minutes_of_a_stopped_target_delay_no_other_task() {
    let (live, mut stopped) = (store(), store());
    stopped.freeze();
    let tasks = task("copy", &live.url(), &live, "") + &task("dead", &stopped.url(), &stopped, "");
    let edge = Edge::start("", &tasks);
    let (began, mut last, mut longest) = (Instant::now(), 0, Duration::ZERO);
    while began.elapsed() < 600 * SECOND {
        edge.append("camera-1", last + 1..=last + 10);
        last += 10;
        let appended = Instant::now();
        wait_until("the records arrive", || {
            live.has("central", "camera-1", last)
        });
        longest = longest.max(appended.elapsed());
        std::thread::sleep(SECOND);
    }
    assert_has(&live, "camera-1", 1..=last);
    wait_until("all are queued", || edge.task("dead")["pending"] == last);
    eprintln!("{last} records beside a stopped target: at most {longest:.2?} behind");
}
