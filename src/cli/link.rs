//! `millrace link pause|resume PEER`: stops and restarts replication between two nodes.
//!
//! It finds the HTTP port in each given node's status and sends an *order* (an admin request)
//! there. A pause covers all links between the two nodes, in both directions, until `resume` or a
//! restart. The command fails if a node that runs did not carry out the order.

use super::http::{port_of, text};
use super::nodes::{Nodes, ask};
use super::{Failure, say};
use clap::{Args, Subcommand};
use millrace::operator::Recipient;
use millrace::types::whole;
use std::process::ExitCode;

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
    /// Bytes per second on top of new appends, shared by the node's logs that lag; 0 for no limit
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
    let (mut refusals, mut silent, mut is_done) = (Vec::new(), Vec::new(), false);
    for node in &nodes.addresses {
        match ask(node) {
            // A node has no link to itself, so skip the peer if several nodes are given.
            Ok(status) if nodes.addresses.len() > 1 && status.node == peer => {}
            Ok(status) => {
                match port_of(&Recipient::new(node, &status)).and_then(|it| text(&it, &path)) {
                    Ok(line) => {
                        say(format_args!("{line}"))?;
                        is_done = true;
                    }
                    Err(why) => refusals.push(why.text),
                }
            }
            Err(error) if error.is_refusal => refusals.push(error.why),
            // A node that is down needs no order: none outlasts a restart.
            Err(error) => silent.push(error.why),
        }
    }
    if is_done && refusals.is_empty() {
        silent.iter().for_each(|why| eprintln!("millrace: {why}"));
        return Ok(ExitCode::SUCCESS);
    }
    refusals.extend(silent);
    if refusals.is_empty() {
        refusals.push(format!(
            "every address leads to node {peer}; fix: name another node"
        ));
    }
    Err(Failure::Failed(refusals.join("; ")))
}
