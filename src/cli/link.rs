//! `millrace link pause|resume PEER`: stops and restarts replication between two nodes.
//!
//! It finds the HTTP port in each given node's status and sends an *order* (an admin request)
//! there. A pause covers all links between the two nodes, in both directions, until `resume` or a
//! restart.

use super::Failure;
use super::http::{admin_port_of, order};
use super::nodes::{Nodes, status};
use clap::{Args, Subcommand};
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
        let status = status(node).map_err(Failure::Failed)?;
        // A node has no link to itself, so skip the peer if several nodes are given.
        if nodes.addresses.len() > 1 && status.node == peer {
            return Ok(());
        }
        order(&admin_port_of(node, &status)?, &path)
    })?;
    Ok(ExitCode::SUCCESS)
}
