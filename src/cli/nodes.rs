//! The nodes that a command talks to, and their status.
//!
//! Every command takes several nodes and works while one of them answers: `--node A --node B`,
//! `--node A,B`, or the variable `MILLRACE_NODES`. All are asked at the same time, so a dead host
//! costs little as long as another node answers.

use super::credentials::{credentials, of_local_node};
use super::sockets::Sockets;
use super::{Failure, node_address};
use clap::Args;
use millrace::Code;
use millrace::Error;
use millrace::client::driver::blocking::Client;
use millrace::operator::{Running, stage};
use millrace::status::cluster::NoStatus;
use millrace::status_json::Status;
use millrace::wire::capability::Capabilities;
use serde::Deserialize;
use std::io;
use std::thread;

/// The nodes to ask.
#[derive(Args, Clone, Debug)]
pub(super) struct Nodes {
    /// Client addresses of the nodes to ask; separate them with commas or repeat the option.
    /// Default: the node of millrace.toml, or else of /etc/millrace/node.toml.
    #[arg(long = "node", value_name = "HOST:PORT", required = true)]
    #[arg(env = "MILLRACE_NODES", value_delimiter = ',', value_parser = node_address)]
    pub(super) addresses: Vec<String>,
}

impl Nodes {
    /// The node that answers first.
    pub(super) fn first(&self) -> Result<Running, Failure> {
        Ok(stage::first(&mut Sockets::new(), &self.addresses)?)
    }
}

/// The status of a node as it sends it. Refuses a node from before release 0.4.
pub(super) fn status_text(address: &str) -> Result<String, NoStatus> {
    let ask = |credentials| Client::connect_with(address, &credentials)?.status();
    let answer = ask(credentials()).or_else(|error| match error.failure() {
        // An empty node does not know the tokens that were made since its `init`.
        Some(millrace::Failure::Refused {
            code: Some(Code::TokensUnknown),
            ..
        }) => of_local_node().and_then(|it| ask(it).ok()).ok_or(error),
        _ => Err(error),
    });
    let text = answer.map_err(|error| NoStatus {
        why: error.to_string(),
        is_refusal: is_refusal(&error),
    })?;
    match too_old(&text) {
        Some(why) => Err(NoStatus {
            why: format!("{address}: {why}"),
            is_refusal: true,
        }),
        None => Ok(text),
    }
}

/// Names the capabilities of release 0.4 that the node with this status lacks, if it lacks any.
fn too_old(status: &str) -> Option<String> {
    /// The keys that every release sends.
    #[derive(Deserialize)]
    struct Program {
        node: u32,
        version: String,
        capabilities: Vec<String>,
    }
    let program: Program = serde_json::from_str(status).ok()?;
    let mut lacks = Capabilities::RELEASED.names();
    lacks.retain(|name| !program.capabilities.contains(name));
    (!lacks.is_empty()).then(|| {
        let (node, version, lacks) = (program.node, program.version, lacks.join(" "));
        format!(
            "node {node} runs millrace {version}, which lacks {lacks}; fix: upgrade it to 0.4 first"
        )
    })
}

/// Whether the node answered, and refused this command's request or credentials.
fn is_refusal(error: &Error) -> bool {
    match error {
        Error::Failed(_) => true,
        Error::Io(_, error) => match error.kind() {
            // TLS has failed.
            io::ErrorKind::InvalidData => true,
            // Only TLS gives the end of a connection an explanation.
            io::ErrorKind::UnexpectedEof => error.get_ref().is_some(),
            _ => false,
        },
        _ => false,
    }
}

/// Asks a node for its status.
pub(super) fn ask(address: &str) -> Result<Status, NoStatus> {
    let text = status_text(address)?;
    serde_json::from_str(&text).map_err(|error| {
        NoStatus::absent(format!(
            "{address}: its status cannot be read: {error}; fix: use the `millrace` of that \
             node's version"
        ))
    })
}

/// Like [`ask`], for a command that treats every failure alike.
pub(super) fn status(address: &str) -> Result<Status, String> {
    ask(address).map_err(|error| error.why)
}

/// The statuses of several nodes, asked at the same time, in the order of the addresses.
pub(super) fn statuses(addresses: &[String]) -> Vec<Result<Status, NoStatus>> {
    all_at_once(addresses, |address| ask(address))
}

/// Asks several nodes at the same time. The answers come in the order of `nodes`.
pub(super) fn all_at_once<N: Sync, T: Send>(nodes: &[N], ask: impl Fn(&N) -> T + Sync) -> Vec<T> {
    thread::scope(|scope| {
        let asked = nodes.iter().map(|node| scope.spawn(|| ask(node)));
        let asked: Vec<_> = asked.collect();
        let ended = "asking a node never panics";
        asked
            .into_iter()
            .map(|one| one.join().expect(ended))
            .collect()
    })
}
