//! One client holds all that it can of a budget on an HTTP port. Another client still appends.

use super::{begin, trickle};
use crate::support::gateway::{Gateway, gzip};
use crate::support::http::get;
use crate::support::{Cluster, append, assert_appended, ports, text, wait_until};
use millrace::limits::{
    BUCKET_CONNECTIONS, BUCKET_QUERIES, GATEWAY_CONNECTIONS, GATEWAY_READS, GATEWAY_ROOM_BYTES,
};
use std::io::Read;
use std::net::TcpStream;

fn head(line: &str, length: usize, more: &str) -> String {
    format!("{line} HTTP/1.1\r\nhost: localhost\r\ncontent-length: {length}\r\n{more}\r\n")
}

/// Reads only the status of the next answer.
fn status(stream: &mut TcpStream) -> u16 {
    let mut start = [0; 12];
    stream.read_exact(&mut start).expect("an answer");
    text(&start[9..]).parse().unwrap()
}

fn post(address: &str, path: &str, body: &str) -> u16 {
    let request = head(&format!("POST {path}"), body.len(), "") + body;
    status(&mut begin(address, request.as_bytes()))
}

/// Connections whose requests never end.
fn hold(address: &str, count: usize) -> Vec<TcpStream> {
    (0..count).map(|_| begin(address, b"GET /")).collect()
}

#[test]
fn a_full_admin_port_answers_probes_and_stops_no_append() {
    let node = Cluster::start(1);
    let _held = hold(&node.admin(1), 100);
    assert_eq!(get(&node, 1, "/livez").0, 200);
    assert_appended(&append(&node.address(1), 0, "a", &[]));
}

#[test]
fn slow_uploads_leave_the_gateway_memory_for_others() {
    let node = Cluster::start(1);
    let gateway = Gateway::start(&node);
    let http = &gateway.http;
    // They are a minute ahead of the pace that a body must keep.
    let start = head("POST /v1/shards/0", 16 << 20, "") + &"x".repeat(8 << 20);
    let slow = [0; 3].map(|_| begin(&http.address, start.as_bytes()));
    let _slow = trickle(slow.into(), 1_000);
    let is_all_taken = || http.metric("body_bytes") == GATEWAY_ROOM_BYTES as u64;
    wait_until("they have all memory", is_all_taken);
    http.post("/v1/shards/0", "a").ok();
    let packed = [("content-encoding", "gzip")];
    http.send("POST", "/v1/shards/0", &packed, &gzip(b"a")).ok();
    assert!(is_all_taken(), "small bodies need none of it");
    assert_eq!(
        post(&http.address, "/v1/shards/0", &"x".repeat(20_000)),
        200
    );
}

#[test]
fn all_reads_and_connections_of_the_gateway_stop_no_append() {
    let node = Cluster::new(1).shards(2).started();
    let gateway = Gateway::start(&node);
    let http = &gateway.http;
    let _held = hold(&http.address, GATEWAY_CONNECTIONS);
    let request = head("GET /v1/shards/0?follow=1", 0, "");
    let follow = |expected| {
        let mut stream = begin(&http.address, request.as_bytes());
        assert_eq!(status(&mut stream), expected);
        stream
    };
    let _followers = [200; GATEWAY_READS].map(follow);
    follow(503);
    http.post("/v1/shards/1", "a").ok();
    assert_eq!(http.metric("reads_open"), GATEWAY_READS as u64);
}

const ENTRY: &str = "/api/v1/b/central/cam";

/// A node, and the address of its bucket's API.
fn bucket() -> (Cluster, String) {
    let address = format!("127.0.0.1:{}", ports::reserve(1));
    let settings = format!("bucket = {{ name = 'central', listen = '{address}' }}");
    let node = Cluster::new(1).with(&settings).started();
    wait_until("the index is open", || write(&address, 0, 1) != 503);
    (node, address)
}

fn write(address: &str, time: u64, bytes: usize) -> u16 {
    post(address, &format!("{ENTRY}?ts={time}"), &"x".repeat(bytes))
}

#[test]
fn slow_uploads_leave_the_bucket_memory_for_others() {
    let (_node, address) = bucket();
    let upload = |time| {
        let line = format!("POST {ENTRY}?ts={time}");
        let head = head(&line, 512 << 10, "expect: 100-continue\r\n");
        let mut stream = begin(&address, head.as_bytes());
        // The node asks for the body once it has reserved the memory.
        assert_eq!(status(&mut stream), 100);
        stream
    };
    let _slow = trickle((100..228).map(upload).collect(), 1_000);
    assert_eq!(write(&address, 1, 10), 200);
    assert_eq!(write(&address, 2, 100_000), 200);
}

#[test]
fn all_queries_and_connections_of_the_bucket_stop_no_write() {
    let (node, address) = bucket();
    let query = || post(&address, &format!("{ENTRY}/q"), r#"{"query_type":"QUERY"}"#);
    (0..BUCKET_QUERIES).for_each(|_| assert_eq!(query(), 200));
    wait_until("the node warns", || {
        query() == 503
            && node.status(1)["problems"]
                .to_string()
                .contains("places for queries")
    });
    let _held = hold(&address, BUCKET_CONNECTIONS);
    assert_eq!(write(&address, 1, 10), 200);
}

#[test]
fn unread_pages_of_the_bucket_stop_no_write() {
    let (_node, address) = bucket();
    (1..=8).for_each(|time| assert_eq!(write(&address, time, 999_999), 200));
    let stall = |_| {
        let wanted = r#"{"query_type":"QUERY"}"#;
        let request = head(
            &format!("POST {ENTRY}/q"),
            wanted.len(),
            "connection: close\r\n",
        );
        let answer =
            std::io::read_to_string(begin(&address, (request + wanted).as_bytes())).unwrap();
        let id = answer.rsplit(':').next().unwrap().trim_end_matches('}');
        let request = head(&format!("GET {ENTRY}/batch?q={id}"), 0, "");
        let mut stream = begin(&address, request.as_bytes());
        assert_eq!(status(&mut stream), 200);
        stream
    };
    let _stalled = [(); 8].map(stall);
    assert_eq!(write(&address, 9, 999_999), 200);
}
