//! The HTTP examples as they are written, syslog-ng, and the gateway's memory.

use super::kill_the_leader;
use crate::support::gateway::{Gateway, gzip};
use crate::support::{Cluster, die_with_us, succeeds, wait_until};
use std::collections::BTreeSet;
use std::io::Write;
use std::net::TcpStream;
use std::process::Command;
use std::{fs, thread};

const EXAMPLES: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/examples/http");
const SHARD: &str = "/v1/shards/0";

fn set_of_three(settings: &str) -> Cluster {
    let set = Cluster::new(3).shards(1).with(settings).started();
    set.wait_until_led();
    set
}

#[test]
fn four_languages_read_back_what_they_appended() {
    let set = set_of_three("");
    let gateway = Gateway::start(&set);
    for (program, file) in [
        ("bash", "curl.sh"),
        ("python3", "round_trip.py"),
        ("node", "round_trip.mjs"),
        ("java", "RoundTrip.java"),
    ] {
        let path = format!("{EXAMPLES}/{file}");
        assert!(
            fs::read_to_string(&path).unwrap().lines().count() <= 30,
            "{file}"
        );
        let mut command = Command::new(program);
        command
            .arg(path)
            .arg(format!("http://{}", gateway.http.address));
        command.env("no_proxy", "127.0.0.1");
        assert_eq!(succeeds(command), "10000 records are equal\n");
    }
    assert_eq!(gateway.http.get("/v1/shards").json(200)[0]["end"], 40_000);
}

struct Shipper(std::process::Child);

impl Drop for Shipper {
    fn drop(&mut self) {
        let _ = (self.0.kill(), self.0.wait());
    }
}

/// Starts syslog-ng with the example's destination. It sends the lines of the file `input`.
fn ship(set: &Cluster, address: &str) -> Shipper {
    let example = fs::read_to_string(format!("{EXAMPLES}/syslog-ng.conf")).unwrap();
    let config = format!(
        "@version: current\n{}\nlog {{ source {{ file({:?} flags(no-parse) log-iw-size(5000)); }}; \
         destination(d_millrace); flags(flow-control); }};\n",
        example.replace("127.0.0.1:7080", address),
        set.file("input")
    );
    fs::write(set.file("shipper.conf"), config).unwrap();
    let mut command = Command::new("/usr/sbin/syslog-ng");
    command
        .args(["--foreground", "--no-caps"])
        .env("no_proxy", "127.0.0.1");
    for (flag, name) in [
        ("-f", "conf"),
        ("-R", "persist"),
        ("-p", "pid"),
        ("-c", "control"),
    ] {
        command.arg(flag).arg(set.file(&format!("shipper.{name}")));
    }
    die_with_us(&mut command);
    Shipper(
        command
            .spawn()
            .expect("syslog-ng runs; fix: run scripts/setup"),
    )
}

/// Ships 100,000 lines through a kill of the leader. Returns how many came twice.
fn duplicates_of_syslog_ng(kills_gateway: bool) -> usize {
    let mut set = set_of_three("");
    let Gateway { mut process, http } = Gateway::start(&set);
    let lines: Vec<String> = (0..100_000).map(|it| format!("line {it}\n")).collect();
    fs::write(set.file("input"), lines.concat()).unwrap();
    let _shipper = ship(&set, &http.address);
    let end = || http.get("/v1/shards").json(200)[0]["end"].as_u64().unwrap();
    wait_until("the first lines arrive", || end() > 0);
    // Without a majority, a request stays under way until the kills.
    let leader = set.leader(0);
    let followers: Vec<usize> = set.ids().filter(|it| *it != leader).collect();
    followers
        .iter()
        .for_each(|it| set.node(*it).signal(libc::SIGSTOP));
    wait_until("a request is under way", || {
        let log = &set.logs(leader)[0];
        assert!(
            log["committed_offset"].as_u64() < Some(100_000),
            "too late to disturb"
        );
        log["log_end"] != log["high_watermark"]
    });
    if kills_gateway {
        process.kill();
        process = Gateway::at(&set, &http.address, "").process;
    }
    followers
        .iter()
        .for_each(|it| set.node(*it).signal(libc::SIGCONT));
    kill_the_leader(&mut set);
    let mut found = String::new();
    wait_until("the last line arrives", || {
        found = succeeds(set.command("read"));
        found.ends_with("line 99999\n")
    });
    let distinct: BTreeSet<&str> = found.split_inclusive('\n').collect();
    assert!(distinct == lines.iter().map(String::as_str).collect());
    drop(process);
    found.lines().count() - lines.len()
}

#[test]
fn syslog_ng_loses_no_line_when_the_leader_is_killed() {
    assert_eq!(duplicates_of_syslog_ng(false), 0);
}

#[test]
fn syslog_ng_repeats_one_request_at_most_when_the_gateway_is_killed_too() {
    let duplicates = duplicates_of_syslog_ng(true);
    println!("{duplicates} duplicates");
    assert!(duplicates <= 1000);
}

/// Loads a gateway with stalled readers, a gzip bomb, and eight bodies that get this status.
fn assert_memory_is_bounded(retention: &str, status: u16) {
    let set = set_of_three(&format!(
        "log = {{ retention = '{retention}', retention_bytes = 134217728 }}"
    ));
    let Gateway { process, http } = Gateway::with(&set, "--timeout-ms 60000");
    let lines = format!("{}\n", "x".repeat(100)).repeat(1000);
    (0..100).for_each(|_| drop(http.post(SHARD, &lines).ok()));
    let stall = |number| {
        let mut stream = TcpStream::connect(&http.address).unwrap();
        let follows = number % 4 != 0;
        write!(
            stream,
            "GET {SHARD}?follow={follows} HTTP/1.1\r\nhost: localhost\r\n\r\n"
        )
        .unwrap();
        stream.peek(&mut [0]).unwrap();
        stream
    };
    let stalled: Vec<TcpStream> = (0..200).map(stall).collect();
    let (empty, bomb) = (vec![b'\n'; 16 << 20], gzip(&[0; 1 << 20]).repeat(1000));
    thread::scope(|scope| {
        let posts = [0; 8].map(|_| scope.spawn(|| http.post(SHARD, &empty)));
        let packed = [("content-encoding", "gzip")];
        let mut reply = http.send("POST", SHARD, &packed, &bomb);
        while reply.status == 503 && !posts.iter().all(|it| it.is_finished()) {
            reply = http.send("POST", SHARD, &packed, &bomb);
        }
        reply.refused(413, "unpacked");
        for post in posts {
            post.join().unwrap().json(status);
        }
    });
    let status = fs::read_to_string(format!("/proc/{}/status", process.pid())).unwrap();
    let peak = status
        .split("VmHWM:")
        .nth(1)
        .unwrap()
        .split_whitespace()
        .next();
    let peak_mib = peak.unwrap().parse::<u64>().unwrap() >> 10;
    println!("{peak_mib} MiB at most");
    assert!(peak_mib < 256);
    drop(stalled);
}

#[test]
fn the_gateway_stays_below_256_mib_until_the_log_is_full() {
    assert_memory_is_bounded("hard", 503);
}

#[test]
#[ignore = "appends 134 million records"]
fn the_gateway_stays_below_256_mib_while_all_bodies_are_appended() {
    assert_memory_is_bounded("fifo", 200);
}
