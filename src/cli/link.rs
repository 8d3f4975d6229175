//! The arguments of `millrace link`. `operator/src/link.rs` has the procedure.

use super::Failure;
use super::nodes::Nodes;
use super::sockets::Sockets;
use clap::{Args, Subcommand};
use millrace::config::size;
use millrace::operator::{Order, link};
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

fn rate(text: &str) -> Result<u64, &'static str> {
    match size::parse(text)? {
        bytes if bytes > 1 << 40 => Err("must be from 0 to 1TiB"),
        bytes => Ok(bytes),
    }
}

#[derive(Args, Debug)]
struct Pace {
    /// Bytes per second on top of new appends, shared by the node's logs that lag; 0 for no limit
    /// (link.catch_up_bytes_per_s).
    #[arg(value_parser = rate)]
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
    let (order, nodes) = match &arguments.action {
        Action::Pause(it) => (Order::PauseLink(it.peer), &it.nodes),
        Action::Resume(it) => (Order::ResumeLink(it.peer), &it.nodes),
        Action::CatchUp(it) => (Order::CatchUp(it.bytes_per_s), &it.nodes),
    };
    link::run(&mut Sockets::new(), &nodes.addresses, &order)?;
    Ok(ExitCode::SUCCESS)
}
