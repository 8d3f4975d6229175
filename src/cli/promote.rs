//! The arguments of `millrace promote`. `operator/src/promote.rs` has the procedure.

use super::Failure;
use super::nodes::Nodes;
use super::sockets::Sockets;
use clap::Args;
use millrace::operator::promote;
use millrace::wire::streams::DEFAULT;
use std::process::ExitCode;

/// Arguments of `promote`.
#[derive(Args, Debug)]
pub(super) struct Arguments {
    /// The shard.
    shard: u16,
    /// The id of the new leader.
    to: u32,
    /// The stream of the shard.
    #[arg(long, value_name = "NAME", default_value = DEFAULT, value_parser = super::stream::name)]
    stream: String,
    #[command(flatten)]
    nodes: Nodes,
}

pub(super) fn run(arguments: &Arguments) -> Result<ExitCode, Failure> {
    let (world, seeds) = (&mut Sockets::new(), &arguments.nodes.addresses);
    promote::run(
        world,
        seeds,
        &arguments.stream,
        arguments.shard,
        arguments.to,
    )?;
    Ok(ExitCode::SUCCESS)
}
