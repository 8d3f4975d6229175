//! Blocking requests for metadata and status.
//!
//! These calls block, with a timeout, so they must never run on the executor's thread. A stream
//! returned from here has already exchanged `Metadata`. Read `driver/session.rs` next.

use std::io::{self, Read, Write};
use std::time::Duration;

use millrace_client::transport::Stream;
use millrace_node::status_json;
use millrace_wire::body::{Body, Metadata, MetadataOk, PROTOCOL, Status};
use millrace_wire::capability::{Capabilities, Capability};
use millrace_wire::code::Code;
use millrace_wire::frame;
use millrace_wire::limits::FRAME_HEADER;
use millrace_wire::types::{LogId, NodeId, ShardId};

use crate::net::credentials;

/// How long a connect and any answer may take.
const WAIT: Duration = Duration::from_secs(2);

/// Connects to `address` (`host:port`), `ports` above its port.
pub fn connect(address: &str, ports: u16) -> io::Result<Stream> {
    let raised = address.rsplit_once(':').and_then(|(host, port)| {
        let port = port.parse::<u16>().ok()?.checked_add(ports)?;
        Some(format!("{host}:{port}"))
    });
    let address =
        raised.ok_or_else(|| io::Error::other(format!("{address}: no port, as in HOST:7100")))?;
    let opened = credentials::current().open(&address, WAIT);
    opened.map_err(|error| io::Error::new(error.kind(), format!("{address}: {error}")))
}

/// Sends `body` and returns the answer with its payload.
pub fn request(stream: &mut Stream, body: &Body) -> io::Result<(Body, Vec<u8>)> {
    stream.write_all(&body.encode(0, LogId::default(), 0))?;
    answer(stream)
}

/// Reads the next frame with its payload. A refusal is an error.
pub fn answer(stream: &mut Stream) -> io::Result<(Body, Vec<u8>)> {
    let mut head = [0; FRAME_HEADER];
    stream.read_exact(&mut head)?;
    if head.starts_with(b"HTTP/") {
        return Err(io::Error::other(frame::IS_HTTP));
    }
    let header = frame::read_header(&head).map_err(broken)?;
    let mut rest = vec![0; header.body_len + header.payload_len];
    stream.read_exact(&mut rest)?;
    let payload = rest.split_off(header.body_len);
    frame::check(&header, &head, &rest).map_err(broken)?;
    match Body::decode(header.kind, &rest) {
        Some(Ok(Body::Error(error))) => {
            let details = [error.detail, error.detail_two];
            let code = Code::from_number(error.code);
            let text = code.map(|code| code.explain(details));
            let text = text.unwrap_or_else(|| format!("unknown code {}", error.code));
            let kind = match code {
                Some(Code::NoStatusRight) => io::ErrorKind::PermissionDenied,
                _ => io::ErrorKind::Other,
            };
            Err(io::Error::new(kind, format!("refused: {text}")))
        }
        Some(Ok(body)) => Ok((body, payload)),
        _ => Err(broken("an unknown frame")),
    }
}

fn broken(what: impl std::fmt::Debug) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, format!("bad answer: {what:?}"))
}

/// Asks who is here and who leads what.
pub fn metadata(stream: &mut Stream) -> io::Result<MetadataOk> {
    let ask = Body::Metadata(Metadata { protocol: PROTOCOL });
    match request(stream, &ask)?.0 {
        Body::MetadataOk(answer) if answer.protocol == PROTOCOL => Ok(answer),
        Body::MetadataOk(answer) => Err(io::Error::other(format!(
            "the node speaks protocol {}, this program {PROTOCOL}",
            answer.protocol
        ))),
        other => Err(broken(other.name())),
    }
}

/// Asks whether the operator has switched on compact batches.
pub fn is_compact(stream: &mut Stream) -> io::Result<bool> {
    let (_, payload) = request(stream, &Metadata { protocol: PROTOCOL }.into())?;
    Ok(Capabilities::from_payload(&payload).has(Capability::CompactRecords))
}

/// Asks the nodes in turn who is here; the last one's error if none answers.
pub fn any_metadata(nodes: &[String]) -> io::Result<MetadataOk> {
    let mut last = io::Error::other("no node address was given");
    for address in nodes {
        match connect(address, 0).and_then(|mut stream| metadata(&mut stream)) {
            Ok(answer) => return Ok(answer),
            Err(error) => last = error,
        }
    }
    Err(last)
}

/// A node's status.
pub fn status(address: &str) -> io::Result<status_json::Status> {
    let mut stream = connect(address, 0)?;
    metadata(&mut stream)?;
    let (_, payload) = request(&mut stream, &Body::Status(Status {}))?;
    let json = millrace_client::codec::unpack_status(&payload).unwrap_or_default();
    serde_json::from_str(&json).map_err(|error| {
        io::Error::other(format!(
            "the status cannot be read: {error}; fix: use the `loadgen` of that node's version"
        ))
    })
}

/// A connection to the leader of `log`, at the port of the core that owns it, Metadata exchanged.
pub fn to_leader(nodes: &[String], log: LogId) -> io::Result<Stream> {
    let mut last = io::Error::other("no node address was given");
    for address in nodes {
        match to_leader_by(address, log) {
            Ok(stream) => return Ok(stream),
            Err(error) => last = error,
        }
    }
    Err(last)
}

fn to_leader_by(address: &str, log: LogId) -> io::Result<Stream> {
    let mut stream = connect(address, 0)?;
    let answer = metadata(&mut stream)?;
    let leader = leader_of(&answer, log)
        .ok_or_else(|| io::Error::other(format!("{address} knows no leader of log {log}")))?;
    if leader != answer.node {
        let address = answer.nodes.iter().find(|node| node.node == leader);
        let address = address.ok_or_else(|| broken("the leader is not in the node list"))?;
        return at_its_core(connect(&address.address, 0)?, &address.address, log);
    }
    at_core(stream, answer, address, log.shard)
}

fn at_its_core(mut stream: Stream, address: &str, log: LogId) -> io::Result<Stream> {
    let answer = metadata(&mut stream)?;
    if leader_of(&answer, log) != Some(answer.node) {
        let text = format!("{address} does not lead log {log} yet");
        return Err(io::Error::other(text));
    }
    at_core(stream, answer, address, log.shard)
}

/// The leader itself says how many cores it listens with: the map outlives no connection.
fn at_core(
    stream: Stream,
    answer: MetadataOk,
    address: &str,
    shard: ShardId,
) -> io::Result<Stream> {
    let own = answer.nodes.iter().find(|node| node.node == answer.node);
    let cores = own.map_or(1, |node| node.cores.max(1));
    let core = shard.0 % cores;
    if core == 0 {
        return Ok(stream);
    }
    let mut stream = connect(address, core)?;
    metadata(&mut stream)?;
    Ok(stream)
}

/// A node names the leaders of the logs that its own clients append to: in a mesh its own.
fn leader_of(answer: &MetadataOk, log: LogId) -> Option<NodeId> {
    let leader = answer.leaders.get(usize::from(log.shard.0)).copied();
    leader.filter(|leader| *leader != NodeId(0) && answer.origin == log.origin)
}
