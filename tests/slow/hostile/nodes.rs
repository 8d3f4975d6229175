//! Nodes under attack: their configuration, their logs on disk, and a well-behaved client.
//!
//! A [`Witness`] is another client: it appends at `quorum` and reads its record back on connections
//! of its own, all through the attack. [`Held`] remembers every byte of every log, to show that the
//! logs grew only by acknowledged appends.

use crate::hostile::frames;
use crate::pki;
use crate::support::wire::{Answer, SECURED, Wire};
use crate::support::{Cluster, PATIENCE, copies, wait_until};
use millrace::client::driver::Credentials;
use millrace::types::{Epoch, Level, LogId, Offset, OriginId, ReadLevel, ShardId};
use millrace::wire::body::{Append, Body, Metadata, PROTOCOL, Status};
use millrace::wire::code::Code;
use std::collections::BTreeMap;
use std::fs::{self};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

pub const CLUSTER: u32 = 7;
pub const CORES: u16 = 2;

pub fn log(shard: u16) -> LogId {
    LogId {
        origin: OriginId(CLUSTER),
        shard: ShardId(shard),
    }
}

/// A set with two cores a node and fixed leaders. It does not run yet.
pub fn set(members: usize, shards: u16) -> Cluster {
    let settings = "cluster.election = false\nlink.retry_backoff_ms = 5";
    let set = Cluster::by_hand(members).shards(shards).with(settings);
    set.with(&format!("cores.count = {CORES}"))
}

/// Starts the first `real` nodes. The test plays the others.
pub fn start(mut nodes: Cluster, real: usize) -> Cluster {
    for node in 1..=real {
        nodes.start_node_with(node, "serve --new-member");
    }
    nodes
}

pub fn with_secret(nodes: Cluster, secret: &[u8]) -> Cluster {
    let path = nodes.file("secret");
    fs::write(&path, secret).expect("the secret is written");
    fs::set_permissions(&path, fs::Permissions::from_mode(0o600)).expect("ours");
    nodes.with(&format!("cluster.secret_file = {path:?}"))
}

/// Requires TLS. Every [`Wire`] to these nodes has a node's certificate.
pub fn with_tls(nodes: Cluster) -> Cluster {
    let folder = nodes.file("");
    pki::authority(&folder, "ca");
    pki::issue(&folder, "node", "ca", "IP:127.0.0.1");
    let [ca, cert, key] = ["ca.pem", "node.pem", "node.key"].map(|name| folder.join(name));
    let credentials = Credentials::mutual_tls(&ca, &cert, &key).expect("they were just made");
    for node in nodes.ids() {
        let ports = (0..CORES).map(|core| (nodes.core_address(node, core), credentials.clone()));
        SECURED.lock().expect("sound").extend(ports);
    }
    nodes.with(&format!(
        "[tls]\nmode = 'require'\nnode_ca_file = {ca:?}\ncert_file = {cert:?}\nkey_file = {key:?}"
    ))
}

/// The node that leads a shard, and the port of the core that owns it there.
pub fn leader(nodes: &Cluster, shard: u16) -> (usize, String) {
    let node = usize::from(shard) % nodes.ids().count() + 1;
    (node, nodes.core_address(node, shard % CORES))
}

/// Waits until `shard` takes appends.
pub fn wait_until_open(nodes: &Cluster, shard: u16) {
    wait_until("the shard takes appends", || {
        Witness::new(nodes, shard).try_append()
    });
}

/// The offset after a shard's last durable record. Asks the leading core, because others learn
/// it later.
pub fn end_offset(nodes: &Cluster, shard: u16) -> u64 {
    // Records acknowledged at `local` may not be durable yet. Wait until the end stops moving.
    let (mut last, mut stood) = (durable_offset(nodes, shard), 0);
    while stood < 5 {
        std::thread::sleep(std::time::Duration::from_millis(20));
        let now = durable_offset(nodes, shard);
        stood = if now == last { stood + 1 } else { 0 };
        last = now;
    }
    last
}

/// Duplicate appends that a shard's leader acknowledged without appending them again.
pub fn retries(nodes: &Cluster, shard: u16) -> u64 {
    let retries = shard_status(nodes, shard)["counters"]["retries"].as_u64();
    retries.expect("a number")
}

fn durable_offset(nodes: &Cluster, shard: u16) -> u64 {
    let end = shard_status(nodes, shard)["durable_offset"].as_u64();
    end.expect("a number")
}

fn shard_status(nodes: &Cluster, shard: u16) -> serde_json::Value {
    let mut wire = Wire::open(&leader(nodes, shard).1);
    wire.send_body(Status {}, 1, log(shard));
    let answer = wire.next().expect("a status");
    let status: serde_json::Value = serde_json::from_slice(&answer.payload).expect("JSON");
    let shards = status["shards"].as_array().expect("a list");
    let found = shards.iter().find(|one| one["shard"] == shard);
    found.expect("the shard").clone()
}

/// Checks that every node still runs and has logged no crash, and stops them cleanly.
pub fn stop(mut nodes: Cluster) {
    nodes.stop_all();
    for node in nodes.ids() {
        assert!(!nodes.log(node).contains("panicked"), "node {node}");
    }
}

/// The bytes of all logs of a node, by file, without what follows the last block.
pub struct Held(BTreeMap<PathBuf, Vec<u8>>);

impl Held {
    pub fn of(data: &Path) -> Held {
        let mut files = BTreeMap::new();
        for log in fs::read_dir(data).expect("the data directory").flatten() {
            let name = log.file_name().into_string().expect("a name");
            if !name.contains('-') {
                continue;
            }
            for file in fs::read_dir(log.path()).expect("a log").flatten() {
                let path = file.path();
                let is_segment = path.extension().is_some_and(|kind| kind == "seg");
                if is_segment && !path.ends_with("next.seg") {
                    let mut bytes = copies::padded(&path).expect("a segment");
                    let last = bytes.iter().rposition(|byte| *byte != 0);
                    bytes.truncate(last.map_or(0, |last| last + 1));
                    files.insert(path, bytes);
                }
            }
        }
        Held(files)
    }

    /// Asserts that all recorded bytes are unchanged, whatever was appended since.
    pub fn assert_kept(&self) {
        assert!(!self.0.is_empty(), "there are logs");
        for (path, before) in &self.0 {
            let now = copies::padded(path).expect("the segment is still there");
            let kept = now.get(..before.len()) == Some(&before[..]);
            assert!(kept, "{} has changed", path.display());
        }
    }
}

/// Another client, that appends to a shard and reads back.
pub struct Witness {
    wire: Wire,
    shard: u16,
    number: u64,
    /// Records it has appended.
    pub appended: u64,
}

impl Witness {
    pub fn new(nodes: &Cluster, shard: u16) -> Witness {
        let mut witness = Witness {
            wire: Wire::open(&leader(nodes, shard).1),
            shard,
            number: 0,
            appended: 0,
        };
        // A node closes a connection whose first frame is late.
        witness.ask(Metadata { protocol: PROTOCOL }, &[]);
        witness
    }

    fn ask(&mut self, body: impl Into<Body>, payload: &[u8]) -> Answer {
        self.number += 1;
        let mut bytes = body
            .into()
            .encode(self.number, log(self.shard), payload.len());
        bytes.extend_from_slice(payload);
        assert!(
            self.wire.send(&bytes),
            "another client's connection is closed"
        );
        let answer = self.wire.next();
        let answer = answer.expect("another client's connection is closed");
        assert_eq!(answer.correlation, self.number);
        answer
    }

    fn append(&mut self) -> Answer {
        let body = Append {
            level: Level::Quorum.number(),
            timeout_ms: 20_000,
        };
        self.ask(body, &frames::batch(1))
    }

    fn try_append(&mut self) -> bool {
        let answer = self.append();
        matches!(answer.body, Body::AppendOk(_))
    }

    /// Appends a record at `quorum` and reads it back.
    pub fn works(&mut self) {
        let answer = self.append();
        self.is_there(&answer);
    }

    /// Like `works`, but retries: a forged frame may have ended the epoch, and the next must open.
    pub fn works_soon(&mut self) {
        let until = Instant::now() + PATIENCE;
        loop {
            let answer = self.append();
            match answer.refusal() {
                Some((Code::NotReady | Code::Unknown, _)) if Instant::now() < until => {}
                _ => return self.is_there(&answer),
            }
            std::thread::sleep(Duration::from_millis(2));
        }
    }

    fn is_there(&mut self, answer: &Answer) {
        let Body::AppendOk(ok) = &answer.body else {
            panic!("another client's append got {answer:?}");
        };
        self.appended += 1;
        self.reads(ok.base_offset);
    }

    fn reads(&mut self, offset: Offset) {
        let answer = self.ask(read(offset, ReadLevel::Committed), &[]);
        assert!(matches!(answer.body, Body::ReadOk(_)), "{answer:?}");
        let same = answer.payload.ends_with(b"what a client wants to keep");
        assert!(same, "the record that was appended");
    }
}

/// A read of one batch. Made from its golden frame, whatever fields it has besides these.
pub fn read(offset: Offset, level: ReadLevel) -> Body {
    let mut body = frames::golden("Read");
    let Body::Read(read) = &mut body else {
        panic!("the body of a Read");
    };
    read.offset = offset;
    read.max_bytes = 1;
    read.wait_ms = 20_000;
    read.level = level.number();
    read.last_epoch = Epoch(0);
    body
}
