//! What the gateway's clients and shards share: none of them may take it all.

use crate::support::gateway::{Gateway, Http};
use crate::support::{Cluster, Node, PATIENCE, append, assert_appended, finish, text, wait_until};
use lab::local::process::Process;
use serde_json::{Value, json};
use std::io::{BufRead, BufReader, Read, Write};
use std::net::TcpStream;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::{fs, thread};

pub(super) fn peak_mib(process: &Node) -> u64 {
    peak_mib_of(process.pid() as u32)
}

fn peak_mib_of(pid: u32) -> u64 {
    let status = fs::read_to_string(format!("/proc/{pid}/status")).unwrap();
    let mut words = status.split("VmHWM:").nth(1).unwrap().split_whitespace();
    words.next().unwrap().parse::<u64>().unwrap() >> 10
}

/// Sends a request in HTTP/1.0, whose answer has no chunks, and waits for the answer to begin.
fn stalled_get(http: &Http, path: &str) -> TcpStream {
    let mut stream = TcpStream::connect(&http.address).unwrap();
    stream.set_read_timeout(Some(4 * PATIENCE)).unwrap();
    write!(stream, "GET {path} HTTP/1.0\r\n\r\n").unwrap();
    let mut start = [0; 12];
    stream.peek(&mut start).unwrap();
    assert_eq!(text(&start), "HTTP/1.0 200");
    stream
}

/// The lines of an answer's body.
fn body_lines(stream: TcpStream) -> impl Iterator<Item = String> {
    let lines = BufReader::new(stream).lines().map(Result::unwrap);
    lines.skip_while(|line| !line.is_empty()).skip(1)
}

#[test]
fn stalled_followers_hold_little_memory_and_miss_nothing() {
    let node = Cluster::new(1).shards(3).started();
    let Gateway { process, http } = Gateway::with(&node, "--timeout-ms 60s");
    let line = |number: usize| format!("{number:02}{}", "x".repeat(1_000_000));
    let lines: String = (0..12).map(|number| line(number) + "\n").collect();
    let follow = |shard| format!("/v1/shards/{shard}?follow=1&format=lines");
    // Those of shard 0 wait at its end, so they all get each large batch at the same moment.
    let mut stalled: Vec<TcpStream> = (0..200).map(|_| stalled_get(&http, &follow(0))).collect();
    for (shard, codec) in [(0, "none"), (1, "zstd")] {
        let flags = ["--codec", codec];
        assert_appended(&append(&node.address(1), shard, lines.clone(), &flags));
    }
    // One small answer of a node holds all batches of shard 1.
    stalled.extend((0..50).map(|_| stalled_get(&http, &follow(1))));
    // As JSON, this record takes 7 MB.
    let wide = [vec![0xff], vec![1; 1_000_000]].concat();
    http.post("/v1/shards/2?format=value", &wide).ok();
    let page = stalled_get(&http, "/v1/shards/2");

    http.post("/v1/shards/2", "a reader that reads").ok();
    let answer = http.get("/v1/shards/2?from=1&format=lines").ok();
    assert_eq!(answer, "a reader that reads\n");
    for stream in [stalled.remove(249), stalled.remove(0)] {
        assert!(body_lines(stream).take(12).eq((0..12).map(line)));
    }
    let records: Vec<String> = body_lines(page).collect();
    let record = millrace::client::json::parse(records[0].as_bytes());
    assert!(records.len() == 1 && record.unwrap().unwrap().value == wide);
    let peak_mib = peak_mib(&process);
    println!("{peak_mib} MiB at most");
    assert!(peak_mib < 160);
}

/// A set of two holds no elections, so shards 1 and 3 end with node 2.
#[test]
fn shards_without_a_leader_harm_no_other() {
    let mut set = Cluster::new(2).shards(5).started();
    set.wait_until_led();
    let Gateway {
        process: _process,
        http,
    } = Gateway::with(&set, "--level leader --timeout-ms 10m");
    let body = format!("{}\n", "x".repeat(9999)).repeat(100);
    for shard in 0..5 {
        http.post(&format!("/v1/shards/{shard}"), &body).ok();
    }
    set.kill(2);
    let ended = AtomicUsize::new(0);
    thread::scope(|scope| {
        // Some name their shard, and some only a key of it.
        let key = (0..).find(|key: &u32| crc32fast::hash(key.to_string().as_bytes()) % 5 == 3);
        let paths = [
            "/v1/shards/1".to_owned(),
            format!("/v1/records?key={}", key.unwrap()),
        ];
        let (http, body, ended) = (&http, &body, &ended);
        let post = |number: usize| {
            let path = paths[number % 2].clone();
            scope.spawn(move || {
                let reply = http.post(&path, body);
                ended.fetch_add(1, Ordering::Relaxed);
                reply
            })
        };
        let posts: Vec<_> = (0..120).map(post).collect();
        wait_until("their bodies fill the memory", || {
            http.metric("body_bytes") > 46 << 20
        });
        // With the timeout of 10 minutes, none of these may wait for the others.
        http.post("/v1/shards/0", body.repeat(4)).ok();
        for _ in 0..10 {
            let shard = &http.post("/v1/records", "a").json(200)["shard"];
            assert_eq!(shard.as_u64().unwrap() % 2, 0);
        }
        let listed = http.get("/v1/shards").json(200);
        let errors = (0..5).map(|shard| listed[shard]["error"].clone());
        let lacking = json!([null, "unavailable", null, "unavailable", null]);
        assert_eq!(errors.collect::<Value>(), lacking, "{listed}");
        // How many have given way depends on timing, but the others must still wait.
        assert!(ended.load(Ordering::Relaxed) < posts.len());

        set.start_node(2);
        let mut appended = 200;
        for reply in posts.into_iter().map(|post| post.join().unwrap()) {
            match reply.status {
                200 => appended += 100,
                _ => assert_eq!(reply.refused(503, "no leader")["outcome"], "failed"),
            }
        }
        wait_until("exactly the acknowledged records are there", || {
            let listed = http.get("/v1/shards").json(200);
            let end = |shard: usize| listed[shard]["end"].as_u64().unwrap_or(0);
            end(1) + end(3) == appended
        });
    });
}

#[test]
fn a_body_for_many_shards_reports_the_one_that_lacks_its_leader() {
    let mut set = Cluster::new(2).shards(2).started();
    set.wait_until_led();
    let Gateway {
        process: _process,
        http,
    } = Gateway::with(&set, "--level leader --timeout-ms 3s");
    set.kill(2);
    let body = "{\"value\":\"a\",\"shard\":0}\n{\"value\":\"b\",\"shard\":1}\n";
    let error = http.post("/v1/records?format=json", body).refused(503, "");
    assert_eq!(
        (&error["outcome"], &error["records"]),
        (&json!("partial"), &json!(1))
    );
    let appended = json!({"shard": 0, "outcome": "appended", "first": 0, "end": 1, "records": 1});
    assert_eq!(error["shards"][0], appended);
    assert_eq!(error["shards"][1]["outcome"], "failed");
}

#[test]
fn the_list_of_cursors_names_the_shard_that_it_lacks() {
    // Each shard of a mesh's node is a log of its own.
    let mut mesh = Cluster::by_hand(2)
        .for_star(1, 1)
        .with("cluster.kind = 'mesh'")
        .founded();
    assert!(
        finish(mesh.command("cursor set billing --origin 1 --from start"))
            .status
            .success()
    );
    mesh.kill(2);
    let output = finish(mesh.command("cursor list --timeout-ms 2s"));
    assert_eq!(output.status.code(), Some(1));
    assert!(text(&output.stdout).contains("billing"), "{output:?}");
    assert!(text(&output.stderr).contains("log 2-0"), "{output:?}");
}

#[test]
fn uploads_that_stall_give_their_memory_to_others() {
    let node = Cluster::new(1).shards(1).started();
    let Gateway {
        process: _process,
        http,
    } = Gateway::start(&node);
    let mut stalled = [0; 3].map(|_| {
        let mut stream = TcpStream::connect(&http.address).unwrap();
        let head = "POST /v1/shards/0 HTTP/1.0\r\ncontent-length: 16777216\r\n\r\n";
        write!(stream, "{head}{}", "x\n".repeat(10_000)).unwrap();
        stream.set_read_timeout(Some(PATIENCE)).unwrap();
        stream
    });
    wait_until("they have all memory", || {
        http.metric("body_bytes") == 48 << 20
    });
    let body = format!("{}\n", "x".repeat(999)).repeat(100);
    assert_eq!(http.post("/v1/shards/0", body).json(200)["first"], 0);
    let is_refused = |stream: &mut TcpStream| {
        let mut start = [0; 12];
        stream.set_nonblocking(true).unwrap();
        stream.read_exact(&mut start).is_ok() && &start == b"HTTP/1.0 503"
    };
    wait_until("one is told", || stalled.iter_mut().any(is_refused));
}

mod counted {
    use super::*;
    use crate::support::counts::repeats;

    #[test]
    fn stalled_readers_of_all_shards_count_unpacked_bytes() {
        let node = Cluster::new(1).shards(8).started();
        let records = repeats(200_000, 930_000) as usize;
        let line = |number| {
            format!(
                "{{\"order\":\"{number:08}\",\"note\":\"{}\"}}\n",
                "x".repeat(970)
            )
        };
        let lines: String = (0..records / 8).map(line).collect();
        for shard in 0..8 {
            assert_appended(&append(
                &node.address(1),
                shard,
                lines.clone(),
                &["--codec", "zstd"],
            ));
        }
        let Gateway { process, http } = Gateway::start(&node);
        let (output, pipe) = std::io::pipe().unwrap();
        let mut command = node.command("read --all --follow");
        let reader = Process::start(command.stdout(pipe)).unwrap();
        drop(command);
        let stalled = stalled_get(&http, "/v1/records?format=lines");
        thread::sleep(PATIENCE / 10);
        assert_eq!(body_lines(stalled).count(), records);
        assert_eq!(
            BufReader::new(output).lines().take(records).count(),
            records
        );
        let peaks = [peak_mib(&process), peak_mib_of(reader.pid())];
        println!("gateway and reader: {peaks:?} MiB");
        assert!(peaks.iter().all(|it| *it < 100), "{peaks:?}");
    }
}
