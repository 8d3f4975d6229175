//! Tests of the commands of `lab` that no script calls.

use std::io::{Read, Write};
use std::net::{TcpListener, TcpStream};
use std::process::Command;
use std::thread;
use std::time::{Duration, Instant};

use lab::local::process::Process;
use lab::net::port;
use millrace_wire::body::{Body, Metadata, PROTOCOL};
use millrace_wire::types::{LogId, OriginId, ShardId};

const PATIENCE: Duration = Duration::from_secs(30);

fn lab() -> Command {
    Command::new(env!("CARGO_BIN_EXE_lab"))
}

#[test]
fn the_proxy_relays_a_request_and_ends_at_a_signal() {
    let node = TcpListener::bind("127.0.0.1:0").expect("a port");
    let listen = port::probe("127.0.0.1:0").expect("a port");
    let route = format!("{listen}={}", node.local_addr().expect("bound"));
    let mut command = lab();
    command.args(["proxy", "--client-delay-us", "500", "--route", &route]);
    let (mut proxy, _, mut output) = Process::start_piped(&mut command).expect("it starts");
    let began = Instant::now();
    let mut client = loop {
        match TcpStream::connect(listen) {
            Ok(client) => break client,
            Err(error) => assert!(began.elapsed() < PATIENCE, "{error}"),
        }
        thread::sleep(Duration::from_millis(10));
    };

    let log = LogId {
        origin: OriginId(1),
        shard: ShardId(0),
    };
    let request = Body::Metadata(Metadata { protocol: PROTOCOL }).encode(1, log, 0);
    client.write_all(&request).expect("sent");
    let mut relayed = vec![0; request.len()];
    let (mut accepted, _) = node.accept().expect("the proxy connects");
    accepted.read_exact(&mut relayed).expect("received");
    assert_eq!(relayed, request);

    proxy.signal(libc::SIGTERM);
    assert!(proxy.wait(PATIENCE).is_some_and(|it| it.success()));
    let mut printed = String::new();
    output.read_to_string(&mut printed).expect("text");
    assert!(printed.ends_with(" 0 connections cut\n"), "{printed}");
}

#[test]
fn tamper_refuses_a_directory_without_records() {
    let folder = tempfile::tempdir().expect("a folder");
    let mut command = lab();
    command
        .args(["tamper", "--flip", "--data"])
        .arg(folder.path());
    let output = command.output().expect("it runs");
    assert_eq!(output.status.code(), Some(2), "{output:?}");
    assert!(output.stderr.starts_with(b"lab: --data: "), "{output:?}");
}
