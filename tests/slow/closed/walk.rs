//! Sends every request of every protocol to a port, without a valid token.
//!
//! The frames come from the golden file, and the admin routes from their source. So a new one is
//! tried without a change here.

use crate::room::namespace;
use crate::support::{PATIENCE, text};
use millrace::Credentials;
use millrace::limits::FRAME_HEADER;
use millrace::transport::{Stream, connect};
use millrace::types::{LogId, OriginId, ShardId};
use millrace::wire::body::{Body, PROTOCOL, Token};
use millrace::wire::code::Code;
use millrace::wire::{frame, hex};
use std::fs::File;
use std::io::{ErrorKind, Read, Write};
use std::os::fd::AsRawFd;
use std::path::Path;

/// The value of every record on the nodes.
pub const RECORD: &str = "a-private-record";

const PROBES: [&str; 3] = ["/livez", "/readyz", "/api/v1/alive"];
const BUCKET_ROUTES: [&str; 12] = [
    "/api/v1/alive",
    "/api/v1/info",
    "/api/v1/list",
    "/api/v1/b/edge",
    "/api/v1/b/edge/entry",
    "/api/v1/b/edge/entry?ts=1",
    "/api/v1/b/edge/entry/q",
    "/api/v1/b/edge/entry/batch",
    "/api/v1/io/edge/q",
    "/api/v1/io/edge/read",
    "/api/v1/io/edge/write",
    "/api/v1/nothing",
];
/// ApiVersions, SaslHandshake and SaslAuthenticate come before a login.
const KAFKA_LOGIN: [i16; 3] = [17, 18, 36];

/// Walks the ports as root on a machine: in plain, and with TLS if the file `ca` exists.
pub fn walk(machine: &str, addresses: &[&str], ca: &Path) {
    let network = File::open(format!("/run/netns/{}", namespace(machine))).unwrap();
    let tls = Credentials::tls(ca).ok();
    let run = || {
        // SAFETY: the descriptor is open, and the call moves only this thread.
        assert_eq!(
            unsafe { libc::setns(network.as_raw_fd(), libc::CLONE_NEWNET) },
            0
        );
        for how in tls.into_iter().chain([Credentials::default()]) {
            for address in addresses {
                let open = || {
                    how.secure(connect(address, PATIENCE).unwrap(), address)
                        .unwrap()
                };
                match address.rsplit_once(':').unwrap().1 {
                    "7900" => http(&open, admin_routes()),
                    "8383" => http(&open, BUCKET_ROUTES.map(str::to_owned).into()),
                    "9092" => kafka(&open),
                    "7100" | "7101" => frames(&open),
                    port => panic!("nothing walks the port {port}"),
                }
            }
        }
    };
    std::thread::scope(|scope| scope.spawn(run).join().unwrap());
}

fn admin_routes() -> Vec<String> {
    let source = include_str!("../../../crates/node/src/admin/http.rs");
    let paths = source.split(".route(").skip(1);
    let paths = paths.map(|it| it.split('"').nth(1).unwrap().split('/'));
    let filled = |part: &'static str| if part.starts_with('{') { "1" } else { part };
    let routes = Vec::from_iter(paths.map(|it| Vec::from_iter(it.map(filled)).join("/")));
    assert!(routes.len() > 20 && routes.contains(&"/status".to_owned()));
    routes
}

/// Everything that the node sends until it closes the connection.
fn exchange(mut stream: Stream, request: &[u8]) -> Vec<u8> {
    let mut answer = Vec::new();
    stream.write_all(request).unwrap();
    let waits = stream.read_to_end(&mut answer);
    let waits =
        waits.is_err_and(|it| matches!(it.kind(), ErrorKind::WouldBlock | ErrorKind::TimedOut));
    assert!(!waits, "the node keeps the connection: {request:?}");
    answer
}

fn http(open: &dyn Fn() -> Stream, routes: Vec<String>) {
    for route in routes {
        for method in ["GET", "HEAD", "POST", "PUT", "PATCH", "DELETE"] {
            for token in ["", "authorization: Bearer mr_guessed\r\n"] {
                let request = format!(
                    "{method} {route} HTTP/1.1\r\nhost: localhost\r\nconnection: close\r\n{token}\
                     content-length: 2\r\n\r\n{{}}"
                );
                let answer = text(&exchange(open(), request.as_bytes()));
                let (head, body) = answer.split_once("\r\n\r\n").unwrap();
                let is_probe = PROBES.contains(&&*route) && ["GET", "HEAD"].contains(&method);
                let is_right = match &head[9..12] {
                    "200" => is_probe && ["", "ok\n"].contains(&body),
                    code => !is_probe && ["401", "403"].contains(&code),
                };
                assert!(is_right, "{request}\n{answer}");
            }
        }
    }
}

fn kafka(open: &dyn Fn() -> Stream) {
    for key in (0..100_i16).filter(|it| !KAFKA_LOGIN.contains(it)) {
        for version in [0_i16, 4] {
            // No client id, and a body of zeros: empty lists and texts.
            let head = [key, version, 0, 1, -1].map(i16::to_be_bytes).concat();
            let request = [&42_i32.to_be_bytes()[..], &head, &[0; 32]].concat();
            assert_eq!(exchange(open(), &request), b"", "API {key}");
        }
    }
}

fn frames(open: &dyn Fn() -> Stream) {
    let log = LogId {
        origin: OriginId(1),
        shard: ShardId(0),
    };
    let guessed = Body::from(Token {
        token: "mr_guessed".to_owned(),
    });
    let golden = include_str!("../../data/wire/frames.txt").lines();
    for line in golden.filter(|it| it.starts_with("0x")) {
        let words = Vec::from_iter(line.split_whitespace());
        let kind = u8::from_str_radix(&words[0][2..], 16).unwrap();
        let bytes = hex::decode(words[3]).unwrap_or_default();
        let mut body = Body::decode(kind, &bytes).unwrap().unwrap();
        match &mut body {
            Body::Hello(hello) => (hello.protocol, hello.cluster) = (PROTOCOL, OriginId(77)),
            // It is never answered.
            Body::Token(_) => continue,
            _ => {}
        }
        for first in [Vec::new(), guessed.encode(0, log, 0)] {
            let mut stream = open();
            let request = [first, body.encode(1, log, 0)].concat();
            stream.write_all(&request).unwrap();
            let answer = next_frame(&mut stream);
            let is_refused = match &answer {
                Body::Error(error) => is_about_access(error.code),
                other => matches!(other, Body::Challenge(_)),
            };
            assert!(is_refused, "{body:?} gets {answer:?}");
        }
    }
}

/// Other codes would tell something about the cluster.
fn is_about_access(code: u16) -> bool {
    use Code::*;
    let all = [
        OnlyOwnUser,
        TlsRequired,
        NotANode,
        WrongToken,
        NoRights,
        SecretMissing,
    ];
    Code::from_number(code).is_some_and(|it| all.contains(&it))
}

fn next_frame(stream: &mut Stream) -> Body {
    let mut head = [0; FRAME_HEADER];
    stream.read_exact(&mut head).unwrap();
    let header = frame::read_header(&head).unwrap();
    let mut body = vec![0; header.body_len];
    stream.read_exact(&mut body).unwrap();
    Body::decode(header.kind, &body).unwrap().unwrap()
}
