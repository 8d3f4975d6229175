//! The HTTP examples as they are written, and the gateway with large and slow bodies.

use super::sharing::peak_mib;
use crate::support::gateway::{Gateway, gzip};
use crate::support::{Cluster, PATIENCE, succeeds};
use std::io::{self, Read, Write};
use std::net::TcpStream;
use std::process::Command;
use std::time::Duration;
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

fn announce_body(address: &str, path: &str, mib: usize) -> io::Result<TcpStream> {
    let mut stream = TcpStream::connect(address)?;
    stream.set_read_timeout(Some(PATIENCE))?;
    let length = mib << 20;
    write!(
        stream,
        "POST {path} HTTP/1.1\r\nhost: localhost\r\nconnection: close\r\n\
         content-length: {length}\r\n\r\n"
    )?;
    Ok(stream)
}

/// Announces a body for a shard that does not exist, and sends pieces of 1 MiB, one a second.
/// Like many clients, it reads the answer only afterwards.
fn send_refused_body(address: &str, announced_mib: usize, sent_mib: usize) -> io::Result<String> {
    let mut stream = announce_body(address, "/v1/shards/9", announced_mib)?;
    for _ in 0..sent_mib {
        thread::sleep(Duration::from_secs(1));
        stream.write_all(&vec![b'x'; 1 << 20])?;
    }
    let mut answer = String::new();
    stream.read_to_string(&mut answer)?;
    Ok(answer)
}

#[test]
fn a_refused_body_is_read_while_it_moves_and_is_within_the_limit() {
    let set = set_of_three("");
    let gateway = Gateway::start(&set);
    let address = &gateway.http.address;
    let [slow, silent, endless] = thread::scope(|scope| {
        [(16, 16), (16, 1), (60, 60)]
            .map(|(all, sent)| scope.spawn(move || send_refused_body(address, all, sent)))
            .map(|client| client.join().unwrap())
    });
    for answer in [slow.unwrap(), silent.unwrap()] {
        assert!(answer.starts_with("HTTP/1.1 404"), "{answer}");
    }
    endless.expect_err("the gateway hangs up");
}

#[test]
fn one_of_three_stalled_bodies_gives_its_memory_to_a_body_that_waits() {
    let set = set_of_three("");
    let gateway = Gateway::with(&set, "--timeout-ms 60000");
    let http = &gateway.http;
    let mib = format!("{}\n", "x".repeat(1023)).repeat(1024);
    // They take all memory, and are too far ahead to be refused for their pace.
    let stalled = [0; 3].map(|_| {
        let mut stream = announce_body(&http.address, SHARD, 16).unwrap();
        stream.write_all(mib.repeat(15).as_bytes()).unwrap();
        stream
    });
    http.post(SHARD, &mib).ok();
    let mut answers = stalled.map(|mut stream| {
        stream.write_all(mib.as_bytes()).unwrap();
        io::read_to_string(stream).unwrap()
    });
    answers.sort();
    let statuses = answers.each_ref().map(|it| &it[9..12]);
    assert_eq!(statuses, ["200", "200", "503"], "{answers:?}");
    assert!(answers[2].contains("too many bodies arrive slowly"));
    assert_eq!(http.get("/v1/shards").json(200)[0]["end"], 33 * 1024);
}

/// Loads a gateway with stalled readers, a gzip bomb, and eight bodies that get this status.
fn assert_memory_is_bounded(retention: &str, timeout_ms: u32, status: u16) {
    let set = set_of_three(&format!(
        "log = {{ retention = '{retention}', retention_bytes = 33554432 }}"
    ));
    let Gateway { process, http } = Gateway::with(&set, &format!("--timeout-ms {timeout_ms}"));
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
    // On a busy machine, a body waits too long for memory, or arrives too slowly to keep it.
    let no_memory = [
        "other bodies use all memory",
        "too many bodies arrive slowly",
    ];
    let post = || {
        let mut replies = (0..8).map(|_| http.post(SHARD, &empty));
        let admitted = replies.find(|it| !no_memory.iter().any(|why| it.body.contains(why)));
        admitted.expect("the body gets its turn")
    };
    thread::scope(|scope| {
        let posts = [0; 8].map(|_| scope.spawn(post));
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
    let peak_mib = peak_mib(&process);
    println!("{peak_mib} MiB at most");
    assert!(peak_mib < 256);
    drop(stalled);
}

mod soak {
    use super::*;

    #[test]
    #[ignore = "scripts/check long runs it"]
    fn a_refused_body_that_trickles_loses_its_connection_after_four_minutes() {
        let set = set_of_three("");
        let gateway = Gateway::start(&set);
        let mut stream = announce_body(&gateway.http.address, "/v1/shards/9", 1).unwrap();
        let sent = (0..300).take_while(|_| {
            thread::sleep(Duration::from_secs(1));
            stream.write_all(b"x").is_ok()
        });
        let seconds = sent.count();
        assert!((200..300).contains(&seconds), "{seconds} s");
    }
}

mod counted {
    use super::*;

    #[test]
    #[ignore = "scripts/check long runs it"]
    fn the_gateway_stays_below_256_mib_while_all_bodies_are_appended() {
        assert_memory_is_bounded("fifo", 60_000, 200);
    }
}

mod lengthy {
    use super::*;

    #[test]
    #[ignore = "scripts/check long runs it"]
    fn the_gateway_stays_below_256_mib_until_the_log_is_full() {
        // The bodies take turns, and each waits this long for the full log.
        assert_memory_is_bounded("hard", 10_000, 503);
    }
}
