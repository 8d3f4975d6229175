//! A proxy that makes a real node look like one of release 0.3.
//!
//! It removes the later capabilities from the node's `Hello`, `HelloOk` and status. Everything else
//! passes unchanged. The disguise can be switched for new connections, and runs of blocks can be
//! delayed. The threads end with the test's process.

use crate::support::relay::{self, Direction};
use millrace::limits::FRAME_HEADER;
use millrace::wire::body::{Body, HelloOk};
use millrace::wire::capability::Capabilities;
use millrace::wire::frame;
use serde_json::{Value, json};
use std::io::{self, Read, Write};
use std::net::TcpStream;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread;
use std::time::Duration;

/// The bits 1 to 15.
const OF_0_3: u64 = 0xfffe;

/// State shared by all proxies of one node.
#[derive(Default)]
pub struct Older {
    is_older: AtomicBool,
    /// How long each run of blocks for the node is held back, milliseconds.
    hold_runs_ms: AtomicU64,
}

/// Which side sent a frame.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Whose {
    Node,
    Others,
}

impl Older {
    /// Whether the node looks older, from the next connection on.
    pub fn set(&self, is_older: bool) {
        self.is_older.store(is_older, Ordering::SeqCst);
    }

    /// Delays each further run of blocks to the node by `time`. Later frames on the same connection
    /// wait too.
    pub fn hold_runs(&self, time: Duration) {
        let ms = time.as_millis() as u64;
        self.hold_runs_ms.store(ms, Ordering::SeqCst);
    }

    /// Starts a proxy through which peers reach the node. Returns its `host:port`.
    pub fn way_to(self: &Arc<Older>, node: &str) -> String {
        self.open(node, Whose::Others)
    }

    /// Starts a proxy through which the node reaches a peer.
    pub fn way_from(self: &Arc<Older>, other: &str) -> String {
        self.open(other, Whose::Node)
    }

    fn open(self: &Arc<Older>, target: &str, dials: Whose) -> String {
        let older = self.clone();
        let relay = relay::start(target, move |connection| {
            let is_older = older.is_older.load(Ordering::SeqCst);
            connection.both_ways(|direction, from, to| {
                let whose = match (direction, dials) {
                    (Direction::Up, _) => dials,
                    (Direction::Down, Whose::Node) => Whose::Others,
                    (Direction::Down, Whose::Others) => Whose::Node,
                };
                while older.pass(from, to, whose, is_older).is_ok() {}
            });
        });
        let address = relay.address().to_string();
        // The proxy runs until the test's process ends.
        std::mem::forget(relay);
        address
    }

    /// Passes one frame on.
    fn pass(
        &self,
        mut from: &TcpStream,
        mut to: &TcpStream,
        whose: Whose,
        is_older: bool,
    ) -> io::Result<()> {
        let mut head = [0; FRAME_HEADER];
        from.read_exact(&mut head)?;
        let header = frame::read_header(&head).expect("nodes send sound headers");
        let mut head = head.to_vec();
        let mut rest = vec![0; header.body_len + header.payload_len];
        from.read_exact(&mut rest)?;
        if whose == Whose::Others && header.payload_len > 0 {
            let ms = self.hold_runs_ms.load(Ordering::SeqCst);
            thread::sleep(Duration::from_millis(ms));
        }
        let (body, payload) = rest.split_at(header.body_len);
        let body = Body::decode(header.kind, body).and_then(Result::ok);
        if is_older
            && whose == Whose::Node
            && let Some((body, payload)) = body.and_then(|body| as_older(body, payload))
        {
            head = body.encode(header.correlation, header.log, payload.len());
            rest = payload;
        }
        to.write_all(&head)?;
        to.write_all(&rest)
    }
}

/// What release 0.3 would say instead; none if the same.
fn as_older(body: Body, payload: &[u8]) -> Option<(Body, Vec<u8>)> {
    match body {
        Body::Hello(mut hello) => {
            hello.capabilities &= OF_0_3;
            Some((hello.into(), Vec::new()))
        }
        Body::HelloOk(ok) => {
            let capabilities = ok.capabilities & OF_0_3;
            Some((HelloOk { capabilities, ..ok }.into(), Vec::new()))
        }
        Body::StatusOk(_) => {
            let mut status: Value = serde_json::from_slice(payload).expect("the status is JSON");
            status["capabilities"] = json!(Capabilities::from_bits(OF_0_3).names());
            Some((body, status.to_string().into_bytes()))
        }
        _ => None,
    }
}
