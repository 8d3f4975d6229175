//! Tests the helpers of the forwarding tests against a real ReductStore.
//!
//! See `forward/kit.rs` for its parts. Records are written by hand here; no millrace runs.

use crate::forward::kit::compare::{Side, compare};
use crate::forward::kit::proxy::Proxy;
use crate::forward::kit::store::{Store, TOKEN};
use crate::support::{PATIENCE, wait_until};
use std::time::{Duration, Instant};
use ureq::Agent;

/// How long a client waits for an answer that must not come. A busy disk delays others for longer.
const TIMEOUT: Duration = Duration::from_secs(5);

/// A record that a test writes.
struct Record<'a> {
    time: u64,
    labels: &'a [(&'a str, &'a str)],
    value: Vec<u8>,
}

fn record(time: u64, value: impl Into<Vec<u8>>) -> Record<'static> {
    Record {
        time,
        labels: &[],
        value: value.into(),
    }
}

/// Writes one record into the bucket `central`: the status of the answer, if there is one.
fn write(url: &str, entry: &str, record: &Record) -> Option<u16> {
    write_within(PATIENCE, url, entry, record)
}

fn write_within(time: Duration, url: &str, entry: &str, record: &Record) -> Option<u16> {
    let label =
        |(name, value): &(&str, &str)| (format!("x-reduct-label-{name}"), value.to_string());
    let headers = record.labels.iter().map(label);
    let path = format!("{entry}?ts={}", record.time);
    post(time, url, &path, headers, &record.value)
}

/// Writes `count` records of `size` bytes in one request.
fn write_batch(url: &str, entry: &str, count: usize, size: usize) -> Option<u16> {
    let header = |time| (format!("x-reduct-time-{time}"), format!("{size},,"));
    let value = vec![7; count * size];
    post(
        TIMEOUT,
        url,
        &format!("{entry}/batch"),
        (1..=count).map(header),
        &value,
    )
}

fn post(
    time: Duration,
    url: &str,
    path: &str,
    headers: impl Iterator<Item = (String, String)>,
    body: &[u8],
) -> Option<u16> {
    let config = Agent::config_builder()
        .http_status_as_error(false)
        .proxy(None)
        .timeout_global(Some(time));
    let mut request = config
        .build()
        .new_agent()
        .post(format!("{url}/api/v1/b/central/{path}"))
        .header("authorization", format!("Bearer {TOKEN}"))
        .content_type("text/plain");
    for (name, value) in headers {
        request = request.header(name, value);
    }
    let answer = request.send(body).ok()?;
    Some(answer.status().as_u16())
}

/// A server with the bucket `central`, and a link to it.
fn start() -> (Store, Proxy) {
    let store = Store::start();
    store.create_bucket("central");
    let proxy = Proxy::to(&store.address());
    (store, proxy)
}

#[test]
fn records_are_read_back_after_a_cut_request_and_a_restart() {
    let (mut store, proxy) = start();
    let labels = [("plain", "x"), ("list", "a,b=c"), ("quote", "\"d")];
    let records = [
        record(1, "one"),
        Record {
            time: 2,
            labels: &labels,
            value: vec![7; 100_000],
        },
        record(3, ""),
    ];
    proxy.cut_every(2);
    assert_eq!(write(&proxy.url(), "camera-1", &records[0]), Some(200));
    assert_eq!(write(&proxy.url(), "camera-1", &records[1]), None);
    assert_eq!(proxy.cuts(), 1);
    proxy.cut_every(0);
    for record in &records[1..] {
        wait_until("the record is accepted", || {
            write(&proxy.url(), "camera-1", record) == Some(200)
        });
    }
    assert!(proxy.bytes_up() > 150_000, "{}", proxy.bytes_up());
    for restarted in [false, true] {
        if restarted {
            store.restart();
        }
        let stored = store.records("central", "camera-1");
        assert_eq!(stored.len(), records.len());
        for (stored, written) in stored.iter().zip(&records) {
            let labels = written.labels.iter();
            let labels = labels.map(|(name, value)| (name.to_string(), value.to_string()));
            assert_eq!(stored.time, written.time);
            assert_eq!(stored.labels, labels.collect());
            assert_eq!(stored.content_type, "text/plain");
            assert!(stored.value == written.value, "value at {}", stored.time);
        }
        assert_eq!(store.entries("central"), ["camera-1"]);
        assert!(store.records("central", "camera-2").is_empty());
    }
}

#[test]
fn large_entries_are_read_whole() {
    let (store, _proxy) = start();
    // More than one answer has: 85 records, or 8 MB.
    let size = |time: u64| {
        if time.is_multiple_of(50) {
            3_000_000
        } else {
            10
        }
    };
    for time in 1..=200 {
        let record = record(time, vec![time as u8; size(time)]);
        assert_eq!(write(&store.url(), "camera-1", &record), Some(200));
    }
    let stored = store.records("central", "camera-1");
    let is_whole = |(stored, time): (&crate::forward::kit::api::Stored, u64)| {
        stored.time == time && stored.value == vec![time as u8; size(time)]
    };
    assert_eq!(stored.len(), 200);
    assert!(stored.iter().zip(1..).all(is_whole));
}

/// The server permanently reserves the timestamps of an interrupted batch. A cut must reproduce
/// this, or a sender that treats "already exists" as "delivered" would pass its tests.
#[test]
fn a_cut_batch_cannot_be_written_again() {
    let (store, proxy) = start();
    proxy.cut_every(1);
    assert_eq!(write_batch(&proxy.url(), "camera-1", 80, 10_000), None);
    proxy.cut_every(0);
    let whole = || store.records("central", "camera-1").len();
    wait_until("the first half is there", || whole() >= 39);
    wait_until("the server answers the whole batch", || {
        write_batch(&proxy.url(), "camera-1", 80, 10_000) == Some(200)
    });
    assert!(whole() < 80, "{}", whole());
}

#[test]
fn a_record_whose_answer_is_lost_is_stored() {
    let (store, proxy) = start();
    proxy.lose_answers(1);
    assert_eq!(write(&proxy.url(), "camera-1", &record(1, "one")), None);
    assert_eq!(store.records("central", "camera-1").len(), 1);
    assert_eq!(
        write(&proxy.url(), "camera-1", &record(1, "one")),
        Some(409)
    );
    assert_eq!(proxy.requests(), 2);
}

#[test]
fn the_proxy_answers_swallows_refuses_and_slows_down() {
    let (store, proxy) = start();
    let write = |time, bytes| write(&proxy.url(), "camera-1", &record(time, vec![0; bytes]));

    let headers = [("x-reduct-api", "1.17"), ("x-reduct-error", "busy")];
    proxy.answer(1, 429, &headers);
    assert_eq!(write(1, 10), Some(429));

    proxy.swallow(true);
    let start = Instant::now();
    let swallowed = write_within(TIMEOUT, &proxy.url(), "camera-1", &record(2, "two"));
    assert_eq!(swallowed, None);
    assert!(start.elapsed() >= TIMEOUT);
    proxy.swallow(false);

    proxy.refuse(true);
    let refused = std::net::TcpStream::connect(proxy.address()).expect_err("nobody listens");
    assert_eq!(refused.kind(), std::io::ErrorKind::ConnectionRefused);
    assert_eq!(write(3, 10), None);
    proxy.refuse(false);

    proxy.limit(100_000);
    let start = Instant::now();
    assert_eq!(write(4, 50_000), Some(200));
    assert!(start.elapsed() >= Duration::from_millis(500));
    assert_eq!(store.records("central", "camera-1").len(), 1);
}

#[test]
fn a_store_is_frozen_killed_and_full() {
    let mut store = Store::start();
    store.create_bucket_with_quota("central", 1_000);
    assert_eq!(
        write(&store.url(), "camera-1", &record(1, "one")),
        Some(200)
    );
    for _ in 0..2 {
        store.freeze();
        // More than the kernel takes for a server that does not read.
        let proxy = Proxy::to(&store.address());
        let large = record(2, vec![0; 30_000_000]);
        assert_eq!(
            write_within(TIMEOUT, &proxy.url(), "camera-1", &large),
            None
        );
        drop(proxy);
        store.thaw();
    }
    store.kill();
    store.restart();
    let full = record(3, vec![0; 1_000]);
    assert_eq!(write(&store.url(), "camera-1", &full), Some(400));
    assert_eq!(store.records("central", "camera-1")[0].value, b"one");
    let log = store.log();
    assert_eq!(log.matches("ReductStore Core 1.21.4").count(), 2, "{log}");
}

#[test]
fn equal_stores_are_equal_and_others_are_not() {
    let (source, _) = start();
    let (target, _) = start();
    let labels = [("list", "a,b=c"), ("plain", "x")];
    for time in 1..=100 {
        let value = vec![time as u8; 1_000];
        let record = Record {
            time,
            labels: &labels[..time as usize % 3],
            value,
        };
        let entry = match time {
            100 => "robot-7/camera-1/resent",
            _ => "robot-7/camera-1",
        };
        assert_eq!(write(&source.url(), "camera-1", &record), Some(200));
        assert_eq!(write(&target.url(), entry, &record), Some(200));
    }
    let sides = [&source, &target].map(|store| Side::of(store, "central"));
    let compare = |flags: &[&str]| compare(&sides[0], &sides[1], &["camera-1"], flags);
    assert_eq!(compare(&["--prefix", "robot-7", "--resent"]), Ok(()));
    let one = compare(&["--prefix", "robot-7"]).expect_err("one is missing");
    let said = "source 100 records, target 99, different 1\ncamera-1 at 100\n";
    assert!(one.starts_with(said), "{one}");
    let all = compare(&[]).expect_err("the entry is missing");
    assert!(all.contains("target 0, different 100"), "{all}");
}
