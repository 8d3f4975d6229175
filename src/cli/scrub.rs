//! The arguments of `millrace scrub`. `operator/src/scrub.rs` has the procedure.

use super::Failure;
use super::nodes::Nodes;
use super::sockets::Sockets;
use clap::Args;
use millrace::operator::scrub;
use std::process::ExitCode;

/// Show what is damaged on a node's disk. For each log, print the last scrub pass, the pass in
/// progress, and the damaged block ranges that are not repaired yet.
///
/// A node scrubs by itself (log.scrub_bytes_per_s, log.scrub_interval_s). When any read finds
/// damage, the node repairs it at once from the other nodes that hold the log. --now only starts
/// the next pass early. --repair only retries a repair that is waiting for another node. Both need
/// node.admin and node.admin_control. Several nodes are handled one at a time.
#[derive(Args, Debug)]
pub(super) struct Arguments {
    /// Scrub every log of the node now and wait for the result; exit code 1 unless every log of
    /// every named node was read and is sound.
    #[arg(long)]
    now: bool,
    /// Retry the repair from the other nodes now and wait for it; exit code 1 if damage remains.
    #[arg(long)]
    repair: bool,
    #[command(flatten)]
    nodes: Nodes,
}

pub(super) fn run(arguments: &Arguments) -> Result<ExitCode, Failure> {
    let (world, nodes) = (&mut Sockets::new(), &arguments.nodes.addresses);
    let is_done = scrub::run(world, nodes, arguments.now, arguments.repair)?;
    Ok(ExitCode::from(u8::from(!is_done)))
}
