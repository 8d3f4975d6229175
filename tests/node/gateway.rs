//! The gateway as a real process: appends, reads, cursors and errors.

mod callers;

use crate::support::gateway::{Gateway, Http, gzip};
use crate::support::{Cluster, PATIENCE, noise, succeeds, text, wait_until};
use serde_json::{Value, json};
use std::io::{Read, Write};
use std::net::{Shutdown, TcpStream};

const SHARD: &str = "/v1/shards/0";

/// One node with two shards and batches of 64 KiB.
fn start(settings: &str) -> (Cluster, Gateway) {
    let node = Cluster::of_star(1, 1, 2).with(settings).founded();
    let gateway = Gateway::start(&node);
    (node, gateway)
}

fn numbered(count: usize) -> String {
    (0..count).map(|it| format!("{it:099}\n")).collect()
}

/// All values of shard 0, page by page.
fn all_lines(http: &Http) -> String {
    let (mut lines, mut from) = (String::new(), "from=start".to_owned());
    loop {
        let page = http.get(&format!("{SHARD}?format=lines&count=7000&{from}"));
        let header = |name| page.headers[name].to_str().unwrap();
        from = format!(
            "from={}&epoch={}",
            header("millrace-next"),
            header("millrace-epoch")
        );
        match page.ok() {
            page if page.is_empty() => return lines,
            page => lines += &page,
        }
    }
}

/// Sends the head of a request, and nothing else.
fn begin(http: &Http, request: &str, headers: &str) -> TcpStream {
    let mut stream = TcpStream::connect(&http.address).unwrap();
    stream.set_read_timeout(Some(PATIENCE)).unwrap();
    let head = format!("{request} HTTP/1.1\r\nhost: localhost\r\n{headers}\r\n");
    stream.write_all(head.as_bytes()).unwrap();
    stream
}

#[track_caller]
fn read_until(stream: &mut TcpStream, words: &str) -> String {
    let (mut got, mut byte) = (Vec::new(), [0]);
    while !got.ends_with(words.as_bytes()) {
        let count = stream.read(&mut byte).unwrap_or(0);
        assert_eq!(count, 1, "no `{words}` in {}", text(&got));
        got.push(byte[0]);
    }
    text(&got)
}

/// The answer ends without the last chunk.
#[track_caller]
fn assert_aborted(mut stream: TcpStream) {
    let mut rest = Vec::new();
    let ended = stream.read_to_end(&mut rest).map_err(|it| it.kind());
    assert!(
        matches!(ended, Ok(_) | Err(std::io::ErrorKind::ConnectionReset)),
        "{ended:?}"
    );
    assert!(!rest.ends_with(b"0\r\n\r\n"));
}

#[test]
fn records_come_back_with_their_keys_labels_and_bytes() {
    let (
        _node,
        Gateway {
            http,
            process: _process,
        },
    ) = start("");
    let answer = http.post(SHARD, "1\n2\n3\n").ok();
    assert_eq!(
        answer,
        "{\"shard\":0,\"first\":0,\"end\":3,\"records\":3}\n"
    );
    let path = format!("{SHARD}?format=value&key=a%20b&label=unit=C");
    http.post(&path, b"\xff\n\0").ok();
    let last = http.get(&format!("{SHARD}?from=-1")).ok();
    // What a read prints can be appended.
    http.post(&format!("{SHARD}?format=json"), &last).ok();
    for record in http.get(&format!("{SHARD}?from=3")).records() {
        assert_eq!(record["value_base64"], "/woA");
        assert_eq!(
            (&record["key"], &record["labels"]),
            (&json!("a b"), &json!([["unit", "C"]]))
        );
    }
    assert_eq!(
        http.get(&format!("{SHARD}?from=1&count=2&format=lines"))
            .ok(),
        "2\n3\n"
    );
    assert_eq!(
        http.get(&format!("{SHARD}?from_time=2020-01-01"))
            .records()
            .len(),
        5
    );
    let none = http.get(&format!("{SHARD}?from_time=2200-01-01"));
    assert_eq!(
        (none.headers["millrace-next"].as_bytes(), &none.body[..]),
        (&b"5"[..], "")
    );
    let shards = json!([{"shard": 0, "start": 0, "end": 5}, {"shard": 1, "start": 0, "end": 0}]);
    assert_eq!(http.get("/v1/shards").json(200), shards);
    let shard_of = |path| http.post(path, "x").json(200)["shard"].clone();
    assert_ne!(shard_of("/v1/records"), shard_of("/v1/records"));
    for _ in 0..2 {
        assert_eq!(
            shard_of("/v1/records?key=sensor-1"),
            crc32fast::hash(b"sensor-1") % 2
        );
    }
    assert_eq!(http.metric("appended_records_total"), 9);
    assert_eq!(http.get("/healthz").ok(), "ok\n");
}

#[test]
fn bodies_as_people_send_them_give_the_same_records() {
    let (
        _node,
        Gateway {
            http,
            process: _process,
        },
    ) = start("");
    for body in ["a\nb\n", "a\nb", "a\r\nb\r\n", "\u{feff}a\r\nb", "a\rb\r"] {
        http.post(SHARD, body).ok();
    }
    let packed = [("content-encoding", "gzip")];
    http.send("POST", SHARD, &packed, &gzip(b"a\nb\n")).ok();
    let post = format!("POST {SHARD}");
    let mut chunked = begin(&http, &post, "transfer-encoding: chunked\r\n");
    chunked
        .write_all(b"1\r\na\r\n3\r\n\nb\n\r\n0\r\n\r\n")
        .unwrap();
    read_until(&mut chunked, "\"records\":2}");
    let mut asking = begin(
        &http,
        &post,
        "content-length: 4\r\nexpect: 100-continue\r\n",
    );
    read_until(&mut asking, "100 Continue\r\n\r\n");
    asking.write_all(b"a\nb\n").unwrap();
    read_until(&mut asking, "\"records\":2}");
    assert_eq!(all_lines(&http), "a\nb\n".repeat(8));
}

#[test]
fn a_bad_request_names_its_cause_and_appends_nothing() {
    let (
        _node,
        Gateway {
            http,
            process: _process,
        },
    ) = start("");
    let too_long = format!("a\n{}\n", noise(140_000));
    let cases: [(&str, &[u8], u16, &str); 7] = [
        ("0", b"", 400, "no records"),
        (
            "0?format=json",
            b"{\"value\":\"a\"}\n{\"value\":",
            400,
            "line 2",
        ),
        (
            "0?format=json",
            b"{\"value\":\"a\",\"shard\":1}",
            400,
            "shard 1",
        ),
        ("0?if_ofset=0", b"a", 400, "if_ofset"),
        ("0?if_offset=", b"a", 400, "if_offset"),
        ("0", too_long.as_bytes(), 413, "line 2"),
        ("2", b"a", 404, "0 to 1"),
    ];
    for (rest, body, status, words) in cases {
        let reply = http.post(&format!("/v1/shards/{rest}"), body);
        assert_eq!(reply.refused(status, words)["outcome"], "failed");
    }
    let (packed, cut) = ([("content-encoding", "gzip")], gzip(b"a\nb\n"));
    http.send("POST", SHARD, &packed, &cut[..cut.len() - 1])
        .refused(400, "gzip");
    let mut broken = begin(&http, &format!("POST {SHARD}"), "content-length: 10\r\n");
    broken.write_all(b"a\nb\n").unwrap();
    broken.shutdown(Shutdown::Write).unwrap();
    broken.read_to_end(&mut Vec::new()).unwrap();
    let error = http.get(&format!("{SHARD}?from=1")).refused(416, "0 to 0");
    assert_eq!((&error["start"], &error["end"]), (&json!(0), &json!(0)));
    http.send("DELETE", SHARD, &[], b"")
        .refused(405, "POST, GET, HEAD");
    assert_eq!(http.post(SHARD, "first").json(200)["first"], 0);
}

#[test]
fn body_larger_than_a_batch_is_split() {
    let (
        _node,
        Gateway {
            http,
            process: _process,
        },
    ) = start("");
    let body = numbered(25_000);
    http.post(&format!("{SHARD}?if_offset=0"), &body)
        .refused(413, "one batch");
    let answer = json!({"shard": 0, "first": 0, "end": 25_000, "records": 25_000});
    assert_eq!(http.post(SHARD, &body).json(200), answer);
    assert!(all_lines(&http) == body);
}

#[test]
fn temporary_failure_is_never_4xx() {
    let full = "log = { retention = 'hard', retention_bytes = 2097152 }";
    let mut set = Cluster::of_star(1, 3, 2).with(full).started();
    set.stop_all();
    let Gateway {
        http,
        process: _process,
    } = Gateway::with(&set, "--timeout-ms 1500");
    let fails_for_now = |path| {
        let reply = http.post(path, "a");
        assert_eq!(reply.headers["retry-after"], "1");
        reply.refused(503, "")
    };
    assert_eq!(fails_for_now(SHARD)["outcome"], "failed");
    http.get(SHARD).refused(503, "");
    http.get("/healthz").refused(503, "");
    set.start_all();
    wait_until("the gateway appends", || {
        http.post("/v1/shards/1", "a").status == 200
    });
    set.wait_until_led();

    let body = numbered(30_000);
    let error = http.post(SHARD, &body).refused(503, "");
    assert_eq!(
        (&error["error"], &error["outcome"]),
        (&json!("log_full"), &json!("partial"))
    );
    assert!(all_lines(&http) == body[..error["records"].as_u64().unwrap() as usize * 100]);

    let leader = set.leader(1);
    set.ids()
        .filter(|it| *it != leader)
        .for_each(|it| set.kill(it));
    fails_for_now("/v1/shards/1");
}

#[test]
fn oversized_body_blocks_no_other_request() {
    let (
        _node,
        Gateway {
            http,
            process: _process,
        },
    ) = start("");
    let post = format!("POST {SHARD}");
    // Together they announce more than all bodies may have, and then they stall.
    let stalled = [0; 6].map(|_| begin(&http, &post, "content-length: 16777216\r\n"));
    let mut oversized = [0; 6].map(|_| begin(&http, &post, "content-length: 999999999\r\n"));
    for stream in &mut oversized {
        assert!(read_until(stream, "fix: ").starts_with("HTTP/1.1 413"));
    }
    http.post(SHARD, vec![b'\n'; (16 << 20) + 1])
        .refused(413, "16777216");
    assert_eq!(http.post(SHARD, numbered(1000)).json(200)["first"], 0);
    drop(stalled);
}

#[test]
fn a_follow_gets_new_records_and_ends_with_an_error_when_it_fails() {
    let (mut node, _) = start("");
    let Gateway { http, process } = Gateway::with(&node, "--timeout-ms 1500");
    http.post(SHARD, "old").ok();
    let follow = || {
        let mut stream = begin(&http, &format!("GET {SHARD}?from=end&follow=true"), "");
        assert!(read_until(&mut stream, "\r\n\r\n").starts_with("HTTP/1.1 200"));
        http.post(SHARD, "new").ok();
        assert!(!read_until(&mut stream, "\"new\"}\n").contains("old"));
        stream
    };
    drop(follow());
    wait_until("the read ends with its client", || {
        http.metric("reads_open") == 0
    });
    let mut waiting = begin(&http, &format!("GET {SHARD}?from=2&wait_s=60"), "");
    let stream = follow();
    read_until(&mut waiting, "\"new\"}\n");
    node.kill(1);
    assert_aborted(stream);
    node.start_node(1);
    wait_until("the node is back", || http.post(SHARD, "a").status == 200);
    let stream = follow();
    assert!(process.stop().success());
    assert_aborted(stream);
}

#[test]
fn conditions_and_cursors_work_over_http() {
    let (
        _node,
        Gateway {
            http,
            process: _process,
        },
    ) = start("");
    http.post(&format!("{SHARD}?if_offset=0"), "a\nb").ok();
    let error = http
        .post(&format!("{SHARD}?if_offset=0"), "a\nb")
        .refused(409, "");
    assert_eq!(
        (&error["error"], &error["offset"]),
        (&json!("wrong_offset"), &json!(2))
    );
    let epoch = http.get(SHARD).records()[1]["epoch"].clone();
    http.post(&format!("{SHARD}?if_offset=2&if_epoch={epoch}"), "c")
        .ok();

    let (cursor, read) = (
        format!("{SHARD}/cursors/billing"),
        format!("{SHARD}?cursor=billing"),
    );
    http.get(&cursor).refused(404, "cursor");
    http.get(&read).refused(404, "cursor");
    let put = |body: &str| http.send("PUT", &cursor, &[], body.as_bytes());
    put(r#"{"offset":4}"#).refused(416, "");
    put("3").refused(400, "JSON");
    let position = json!({"offset": 2, "epoch": epoch});
    assert_eq!(put(r#"{"offset":2}"#).json(200), position);
    assert_eq!(http.get(&format!("{read}&format=lines")).ok(), "c\n");
    assert_eq!(http.get(&cursor).json(200), position);
    http.get(&format!("{SHARD}/cursors/a.b"))
        .refused(400, "letters");
}

#[test]
fn a_long_read_sends_all_records_and_names_its_end() {
    let (_node, gateway) = start("");
    let (http, body) = (&gateway.http, numbered(31_000));
    http.post(SHARD, &body).ok();
    let epoch = http.get(&format!("{SHARD}?from=-1")).records()[0]["epoch"].to_string();
    let cursor = format!("{SHARD}/cursors/billing");
    http.send("PUT", &cursor, &[], br#"{"offset":9}"#).ok();
    for (query, offsets) in [
        ("from=start", 0..31_000),
        ("from=5&wait_s=60", 5..31_000),
        ("from=-20000", 11_000..31_000),
        ("from_time=2020-01-01", 0..31_000),
        ("cursor=billing&level=confirmed", 9..31_000),
        ("from=1&count=25000", 1..25_001),
        ("count=99999", 0..31_000),
    ] {
        let reply = http.get(&format!("{SHARD}?format=lines&{query}"));
        assert_eq!(reply.headers["millrace-next"], offsets.end.to_string());
        assert_eq!(reply.headers["millrace-epoch"], epoch);
        let lines = &body[offsets.start * 100..offsets.end * 100];
        assert!(reply.ok() == lines, "{query}");
    }
    assert_eq!(http.get(SHARD).records().len(), 31_000);

    // The answer ends where its header says, although the log grows meanwhile.
    let mut stream = begin(http, &format!("GET {SHARD}"), "connection: close\r\n");
    read_until(&mut stream, "millrace-next: 31000\r\n");
    http.post(SHARD, "later").ok();
    let rest = std::io::read_to_string(stream).unwrap();
    assert!(rest.ends_with("\r\n0\r\n\r\n") && !rest.contains("later"));
}

#[test]
fn a_read_that_fails_in_the_middle_does_not_look_complete() {
    let (mut node, _) = start("");
    let gateway = Gateway::with(&node, "--timeout-ms 3s");
    // Far more than the sockets and the reader's queue hold.
    node.fill_mib("default", 96);
    let streams = [SHARD, "/v1/records"].map(|path| {
        let mut stream = begin(&gateway.http, &format!("GET {path}?format=lines"), "");
        assert!(read_until(&mut stream, "\r\n\r\n").starts_with("HTTP/1.1 200"));
        stream
    });
    node.kill(1);
    streams.into_iter().for_each(assert_aborted);
}

#[test]
fn the_content_type_chooses_the_format() {
    let (_node, gateway) = start("");
    let post = |kind, body: &[u8]| {
        let header = [("content-type", kind)];
        gateway.http.send("POST", SHARD, &header, body)
    };
    let indented = b"{\n  \"a\": 1\n}";
    let documents: [(&str, &[u8]); 4] = [
        ("application/octet-stream", b"a\nb\n"),
        ("application/json", indented),
        ("image/png", b"\x89PNG\r\n\x1a\n\0\n"),
        ("application/x-protobuf", b"\n\x03abc\n\x01a"),
    ];
    for (kind, body) in documents {
        assert_eq!(post(kind, body).json(200)["records"], 1);
        let last = gateway.http.get(&format!("{SHARD}?from=-1")).ok();
        let record = millrace::client::json::parse(last.as_bytes());
        assert_eq!(record.unwrap().unwrap().value, body);
    }
    assert_eq!(post("application/json", b"{}\n{}").json(200)["records"], 2);
    post("application/json", b"{}\ntea").refused(400, "document 2");
    let form = post("application/x-www-form-urlencoded", indented);
    assert_eq!(form.json(200)["records"], 3);
}

#[test]
fn what_has_one_meaning_works() {
    let (node, _) = start("");
    let gateway = Gateway::with(&node, "--level QUORUM --codec Zstd --timeout-ms 1m30s");
    let http = &gateway.http;
    let lines = [
        r#"{"value":{"b":1,"a":2},"key":17,"timestamp":"2020-01-01T12:00:00+01:00"}"#,
        r#"{"value":"second","timestamp":"1577880000s"}"#,
        r#"{"value":"third"}"#,
    ];
    let path = format!("{SHARD}/?format=JSON");
    http.post(&path, lines.join("\n")).ok();
    http.post(&path, r#"{"value":"x","timestamp":1798358064}"#)
        .refused(400, "1798358064s");
    let first = &http.get(SHARD).records()[0];
    assert_eq!(
        (&first["value"], &first["key"]),
        (&json!(r#"{"b":1,"a":2}"#), &json!("17"))
    );
    for (query, values) in [
        ("from_time=2020-01-01T13:00:00+01:00", "second\nthird\n"),
        ("from_time=2020-01-01+13:00+%2B0100", "second\nthird\n"),
        ("from_time=1h30m", "third\n"),
        ("from=END&wait_s=10ms", ""),
        ("from=2&count=1&follow=True", "third\n"),
        ("from=2&count=1&follow=1", "third\n"),
    ] {
        let reply = http.get(&format!("{SHARD}?format=Lines&{query}"));
        assert_eq!(reply.ok(), values, "{query}");
    }
    http.get(&format!("{SHARD}?from_time=20261228"))
        .refused(400, "2026-12-28");
    let read = "read --from-time -1h --format RAW --level Committed --timeout-ms 1m";
    assert_eq!(succeeds(node.command(read)), "third\n");
    succeeds(node.command("status --wait 1m"));
    // The three records share a batch.
    let set = "cursor set billing --from-time 2020-01-01T12:00Z";
    assert!(succeeds(node.command(set)).contains("offset 1"));
}

#[test]
fn a_body_with_many_keys_is_split_among_the_shards() {
    let (_node, gateway) = start("");
    let (mut body, mut values) = (String::new(), [String::new(), String::new()]);
    // Several batches.
    for number in 0..2000 {
        let (key, value) = (format!("sensor-{}", number % 20), format!("{number:099}"));
        body += &format!("{}\n", json!({"key": key, "value": value}));
        values[crc32fast::hash(key.as_bytes()) as usize % 2] += &format!("{value}\n");
    }
    let answer = gateway.http.post("/v1/records?format=json", body).json(200);
    assert_eq!(answer["records"], 2000);
    for (shard, values) in values.iter().enumerate() {
        let records = values.lines().count();
        let row = json!({
            "shard": shard, "outcome": "appended", "first": 0, "end": records, "records": records,
        });
        assert_eq!(answer["shards"][shard], row);
        let path = format!("/v1/shards/{shard}?format=lines");
        assert!(gateway.http.get(&path).ok() == *values);
    }
}

#[test]
fn head_half_close_and_unknown_encodings_follow_the_standard() {
    let (node, gateway) = start("");
    let http = &gateway.http;
    let admin = node.admin(1);
    for (address, request, words) in [
        (&http.address, "POST /v1/shards/0", "\"records\":1}"),
        (&http.address, "GET /v1/shards/0", "\"value\":\"a\"}"),
        (&admin, "GET /livez", "\r\n\r\nok"),
    ] {
        let mut stream = TcpStream::connect(address).unwrap();
        stream.set_read_timeout(Some(PATIENCE)).unwrap();
        let body = if request.starts_with("POST") { "a" } else { "" };
        let length = body.len();
        let request = format!("{request} HTTP/1.1\r\ncontent-length: {length}\r\n\r\n{body}");
        stream.write_all(request.as_bytes()).unwrap();
        stream.shutdown(Shutdown::Write).unwrap();
        read_until(&mut stream, words);
    }
    for path in ["/healthz", "/v1/shards", SHARD, "/v1/shards/0?follow=1"] {
        assert_eq!(http.send("HEAD", path, &[], b"").ok(), "");
    }
    assert_eq!(http.metric("reads_open"), 0);
    let reply = http.send("POST", SHARD, &[("content-encoding", "br")], b"a");
    reply.refused(415, "gzip");
    assert_eq!(reply.headers["accept-encoding"], "gzip");
    wait_until("the refusal is logged", || {
        let log = std::fs::read_to_string(node.file("gateway.log")).unwrap();
        log.contains("Content-Encoding is not supported")
    });
    // While it accepts nothing, far more than 128 connections can wait.
    gateway.process.signal(libc::SIGSTOP);
    let address = http.address.parse().unwrap();
    let connect = |_| TcpStream::connect_timeout(&address, PATIENCE).unwrap();
    assert_eq!((0..300).map(connect).collect::<Vec<_>>().len(), 300);
    gateway.process.signal(libc::SIGCONT);
}

#[test]
fn an_epoch_that_the_log_never_had_is_a_conflict() {
    let (_node, gateway) = start("");
    let http = &gateway.http;
    http.post(SHARD, "a\nb\nc").ok();
    let cursor = format!("{SHARD}/cursors/billing");
    let put = |body: &str| http.send("PUT", &cursor, &[], body.as_bytes());
    for reply in [
        http.get(&format!("{SHARD}?from=3&epoch=7")),
        http.get(&format!("{SHARD}?from=1&epoch=7&follow=true")),
        http.post(&format!("{SHARD}?if_offset=3&if_epoch=7"), "d"),
        put(r#"{"offset":3,"epoch":7}"#),
    ] {
        assert_eq!(reply.refused(409, "epoch")["error"], "truncated");
    }
    put(r#"{"offset":9,"epoch":7}"#).refused(416, "");
    let beyond = http.post(&format!("{SHARD}?if_offset=9&if_epoch=7"), "d");
    assert_eq!(beyond.refused(409, "")["error"], "wrong_offset");
}

#[test]
fn cursors_are_listed_and_deleted() {
    let (_node, gateway) = start("");
    let (http, cursors) = (&gateway.http, format!("{SHARD}/cursors"));
    http.post(SHARD, "a\nb\nc").ok();
    let cursor = format!("{cursors}/billing");
    let epoch = &http
        .send("PUT", &cursor, &[], br#"{"offset":"1"}"#)
        .json(200)["epoch"];
    let listed = json!([{"name": "billing", "offset": 1, "epoch": epoch, "lag": 2, "missed": 0}]);
    assert_eq!(http.get(&cursors).json(200), listed);
    assert_eq!(http.send("DELETE", &cursor, &[], b"").status, 204);
    http.send("DELETE", &cursor, &[], b"")
        .refused(404, "cursor");
    assert_eq!(http.get(&cursors).json(200), json!([]));
}

#[test]
fn events_say_where_to_resume_and_why_they_end() {
    let (mut node, _) = start("");
    let gateway = Gateway::with(&node, "--timeout-ms 3s");
    let http = &gateway.http;
    http.post(SHARD, "old").ok();
    let accept = "accept: text/event-stream\r\n";
    let mut stream = begin(http, &format!("GET {SHARD}?from=end&format=lines"), accept);
    let epoch = &http.get(SHARD).records()[0]["epoch"];
    let start = format!("event: start\nid: 1:{epoch}\ndata: {{}}\n\n");
    assert!(read_until(&mut stream, &start).contains("millrace-next: 1\r\n"));
    http.post(&format!("{SHARD}?format=value"), "two\r\nlines")
        .ok();
    let epoch = &http.get(SHARD).records()[1]["epoch"];
    let event = format!("id: 2:{epoch}\ndata: two\ndata: lines\n\n");
    read_until(&mut stream, &event);
    let path = format!("{SHARD}?format=events&follow=false");
    let resumed = http
        .send("GET", &path, &[("last-event-id", "1:0")], b"")
        .ok();
    assert!(!resumed.contains("old") && resumed.contains(r#""value":"two\r\nlines""#));
    assert!(resumed.ends_with("event: end\ndata: {}\n\n"), "{resumed}");
    node.kill(1);
    let failure = "event: failure\ndata: {\"error\":\"unavailable\"";
    read_until(&mut stream, failure);
    let reply = http.get(&format!("{SHARD}?format=events"));
    assert!(reply.ok().contains(failure));
}

/// Connections to the port that are open, or that closed within the last minute.
fn connections_to(address: &str) -> usize {
    let port: u16 = address.rsplit_once(':').unwrap().1.parse().unwrap();
    let (table, port) = (
        std::fs::read_to_string("/proc/net/tcp"),
        format!(":{port:04X}"),
    );
    let goes_there = |line: &&str| line.split_whitespace().nth(2).unwrap().ends_with(&port);
    table.unwrap().lines().filter(goes_there).count()
}

#[test]
fn reads_share_their_connections() {
    let (node, gateway) = start("");
    gateway.http.post(SHARD, "a\nb").ok();
    let before = connections_to(&node.address(1));
    for number in 0..100 {
        let (path, lines) = match number % 3 {
            0 => ("0?from=1", "b\n"),
            1 => ("1?from=start", ""),
            _ => ("0?level=confirmed", "a\nb\n"),
        };
        let reply = gateway.http.get(&format!("/v1/shards/{path}&format=lines"));
        assert_eq!(reply.ok(), lines);
    }
    assert!(connections_to(&node.address(1)) < before + 20);
}

#[test]
fn ends_and_confirmed_reads_include_every_acknowledged_append() {
    let set = Cluster::of_star(1, 3, 1).founded();
    let gateway = Gateway::start(&set);
    let http = &gateway.http;
    for end in 1..=60 {
        if end % 20 == 0 {
            let next = set.leader(0) % 3 + 1;
            let promote = || crate::support::finish(set.command(&format!("promote 0 {next}")));
            wait_until("another node leads", || {
                promote().status.success() || set.leads(next, 0)
            });
        }
        http.post(SHARD, end.to_string()).ok();
        assert_eq!(http.get("/v1/shards").json(200)[0]["end"], end);
        let listed: Value = http.get("/v1/shards?level=confirmed").json(200);
        assert_eq!(listed[0]["end"], end);
        let path = format!("{SHARD}?from={}&level=CONFIRMED&format=lines", end - 1);
        assert_eq!(http.get(&path).ok(), format!("{end}\n"));
    }
}

#[test]
fn a_follow_ends_when_its_leader_has_lost_its_majority() {
    let mut set = Cluster::of_star(1, 3, 1).founded();
    set.append(0..1);
    let gateway = Gateway::with(&set, "--timeout-ms 2s");
    let mut stream = TcpStream::connect(&gateway.http.address).unwrap();
    stream.set_read_timeout(Some(PATIENCE)).unwrap();
    let request = format!("GET {SHARD}?format=events HTTP/1.1\r\n\r\n");
    stream.write_all(request.as_bytes()).unwrap();
    read_until(&mut stream, "data: ");
    let leader = set.leader(0);
    for node in (1..=3).filter(|node| *node != leader) {
        set.kill(node);
    }
    read_until(&mut stream, "event: failure");
}

#[test]
fn several_threads_store_each_body_once_and_in_order() {
    let node = Cluster::of_star(1, 1, 2).founded();
    let gateway = Gateway::with(&node, "--threads 3");
    let http = &gateway.http;
    // From one line to several batches.
    let body = |count: usize| numbered(count).replace('\n', &format!(" of {count}\n"));
    let counts = [1, 2, 300, 2000];
    std::thread::scope(|scope| {
        for count in counts {
            scope.spawn(move || {
                for _ in 0..5 {
                    assert_eq!(http.post(SHARD, body(count)).json(200)["records"], count);
                }
            });
        }
    });
    let all = all_lines(http);
    for count in counts {
        let end = format!(" of {count}\n");
        let own = all.split_inclusive('\n').filter(|it| it.ends_with(&end));
        assert!(String::from_iter(own) == body(count).repeat(5), "{count}");
    }
}
