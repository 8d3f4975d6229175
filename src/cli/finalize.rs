//! The arguments of `millrace finalize`. `operator/src/finalize.rs` has the procedure.

use super::Failure;
use super::nodes::Nodes;
use super::sockets::Sockets;
use clap::Args;
use millrace::operator::finalize;
use std::process::ExitCode;

/// Arguments of `finalize`.
#[derive(Args, Debug)]
pub(super) struct Arguments {
    #[command(flatten)]
    nodes: Nodes,
    /// Finalize now; this cannot be undone. Each node needs node.admin and node.admin_control.
    #[arg(long)]
    yes: bool,
    /// Changes nothing: compact records are always on.
    #[arg(long)]
    compact_records: bool,
}

pub(super) fn run(arguments: &Arguments) -> Result<ExitCode, Failure> {
    let (world, seeds) = (&mut Sockets::new(), &arguments.nodes.addresses);
    finalize::run(world, seeds, arguments.yes)?;
    Ok(ExitCode::SUCCESS)
}
