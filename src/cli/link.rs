//! `millrace link pause|resume PEER`: stops and restarts replication between two nodes.
//!
//! It finds the HTTP port in each given node's status and sends an *order* (an admin request)
//! there. A pause covers all links between the two nodes, in both directions, until `resume` or a
//! restart.

use super::credentials::credentials;
use super::nodes::{Nodes, status};
use super::{Failure, say};
use clap::{Args, Subcommand};
use millrace::client::driver::in_time;
use millrace::transport::connect;
use millrace::types::whole;
use serde_json::Value;
use std::io::{self, Read, Write};
use std::net::SocketAddr;
use std::process::ExitCode;
use std::time::Duration;

/// Timeout for an HTTP request. It is longer than the node waits for its cores to answer.
const PATIENCE: Duration = Duration::from_secs(10);

/// Arguments of `link`.
#[derive(Args, Debug)]
pub(super) struct Arguments {
    #[command(subcommand)]
    action: Action,
}

#[derive(Debug, Subcommand)]
enum Action {
    /// Pause replication between PEER and each given node. Needs node.admin and node.admin_control.
    Pause(Target),
    /// Resume replication.
    Resume(Target),
    /// Set the given node's catch-up rate until it restarts.
    CatchUp(Pace),
}

#[derive(Args, Debug)]
struct Pace {
    /// Bytes per second, shared evenly by the node's logs; 0 for no limit
    /// (link.catch_up_bytes_per_s).
    #[arg(value_parser = whole(0, 1_u64 << 40))]
    bytes_per_s: u64,
    #[command(flatten)]
    nodes: Nodes,
}

#[derive(Args, Debug)]
struct Target {
    /// The other node's id.
    #[arg(value_parser = whole(1, u32::MAX))]
    peer: u32,
    #[command(flatten)]
    nodes: Nodes,
}

pub(super) fn run(arguments: &Arguments) -> Result<ExitCode, Failure> {
    let (path, nodes, peer) = match &arguments.action {
        Action::Pause(Target { peer, nodes }) => (format!("/links/{peer}/pause"), nodes, *peer),
        Action::Resume(Target { peer, nodes }) => (format!("/links/{peer}/resume"), nodes, *peer),
        Action::CatchUp(Pace { bytes_per_s, nodes }) => {
            (format!("/catch-up/{bytes_per_s}"), nodes, 0)
        }
    };
    nodes.each(|node| {
        let said = status(node).map_err(Failure::Failed)?;
        // A node has no link to itself, so skip the peer if several nodes are given.
        if nodes.addresses.len() > 1 && said["node"] == peer {
            return Ok(());
        }
        order(&admin_port_of(node, &said)?, &path)
    })?;
    Ok(ExitCode::SUCCESS)
}

/// Sends an order to a node's HTTP port and prints the result.
pub(super) fn order(address: &str, path: &str) -> Result<(), Failure> {
    let answer = json("POST", address, path)?;
    let text = answer["text"].as_str().map(str::to_owned);
    say(format_args!(
        "{}",
        text.unwrap_or_else(|| answer.to_string())
    ))?;
    Ok(())
}

/// Asks a node's HTTP port, and returns its answer; a refusal is a failure.
pub(super) fn json(method: &str, address: &str, path: &str) -> Result<Value, Failure> {
    request(method, address, path, "")
}

/// Like [`json`], with a request body.
pub(super) fn request(
    method: &str,
    address: &str,
    path: &str,
    body: &str,
) -> Result<Value, Failure> {
    let failed = |error| Failure::Failed(format!("{address}: {}", in_time(error, PATIENCE)));
    let (code, body) = ask(method, address, path, body).map_err(failed)?;
    let answer: Value = serde_json::from_str(&body)
        .map_err(|_| Failure::Failed(format!("{address}: unexpected answer: {body}")))?;
    if code != 200 {
        let text = answer["error"].as_str().unwrap_or(&body);
        return Err(Failure::Failed(text.to_owned()));
    }
    Ok(answer)
}

/// The HTTP port of the node at this address.
pub(super) fn admin_port(node: &str) -> Result<String, Failure> {
    admin_port_of(node, &status(node).map_err(Failure::Failed)?)
}

/// The node's HTTP address, from its status. A wildcard address is replaced by the node's host. A
/// loopback address is accepted only if the same node answers there: if this command runs on
/// another machine, that address could reach a different node.
pub(super) fn admin_port_of(node: &str, status: &Value) -> Result<String, Failure> {
    let Some(address) = status["admin"]["address"].as_str() else {
        return Err(Failure::Failed(format!(
            "the node at {node} has no HTTP port; fix: set node.admin, for example to \
             127.0.0.1:7900, and node.admin_control = true, and restart it"
        )));
    };
    let (host, port) = address.rsplit_once(':').unwrap_or((address, ""));
    let everywhere = matches!(host, "0.0.0.0" | "[::]");
    let host = match node.rsplit_once(':') {
        Some((node_host, _)) if everywhere => node_host,
        _ => host,
    };
    let found = format!("{host}:{port}");
    if is_loopback(&found) {
        let answer = ask("GET", &found, "/status", "").map(|(_, body)| body);
        if let Err(error) = &answer
            && error.kind() == io::ErrorKind::InvalidData
        {
            return Err(Failure::Failed(format!("{found}: {error}")));
        }
        let answer = answer
            .ok()
            .and_then(|body| serde_json::from_str(&body).ok());
        let answer = answer.unwrap_or(Value::Null);
        if ["node", "cluster"]
            .iter()
            .any(|key| answer[key] != status[key])
        {
            return Err(Failure::Failed(format!(
                "the HTTP port of the node at {node} is {address}, which is reachable only from \
                 that node's machine; fix: run the command there, or set node.admin to an address \
                 that this machine reaches"
            )));
        }
    }
    Ok(found)
}

fn is_loopback(address: &str) -> bool {
    let address = address.parse::<SocketAddr>();
    address.is_ok_and(|address| address.ip().is_loopback())
}

/// Status code and body of the answer.
fn ask(method: &str, address: &str, path: &str, body: &str) -> io::Result<(u16, String)> {
    let credentials = credentials();
    let mut stream = credentials.secure(connect(address, PATIENCE)?, address)?;
    let token = credentials.bearer();
    let token = token.map_or(String::new(), |it| {
        format!("authorization: Bearer {it}\r\n")
    });
    let request = format!(
        "{method} {path} HTTP/1.1\r\nhost: {address}\r\nconnection: close\r\n{token}\
         content-length: {}\r\n\r\n{body}",
        body.len()
    );
    stream.write_all(request.as_bytes())?;
    let mut answer = String::new();
    stream.read_to_string(&mut answer)?;
    let (head, body) = answer.split_once("\r\n\r\n").unwrap_or((&answer, ""));
    let code = head.split(' ').nth(1).and_then(|code| code.parse().ok());
    let code = code.ok_or_else(|| io::Error::other("the answer is not HTTP"))?;
    Ok((code, body.to_owned()))
}
