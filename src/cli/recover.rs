//! The arguments of `millrace recover`. `operator/src/recover.rs` has the procedure.

use super::nodes::Nodes;
use super::sockets::Sockets;
use super::times::seconds;
use super::{Failure, node_address};
use clap::Args;
use millrace::datadir::identity::random;
use millrace::operator::recover::{self, Request};
use std::process::ExitCode;
use std::time::Duration;

/// Arguments of `recover`.
#[derive(Args, Debug)]
pub(super) struct Arguments {
    /// Running nodes that `millrace init --join --node-id` has made, one for each lost machine.
    /// Lost disks need none: start those nodes with empty data directories.
    #[arg(value_name = "HOST:PORT", value_parser = node_address)]
    new: Vec<String>,
    #[command(flatten)]
    nodes: Nodes,
    /// Recover now. Records that only the lost nodes held are lost.
    #[arg(long)]
    yes: bool,
    /// Recover a primary, although a secondary may hold more records.
    #[arg(long)]
    despite_secondaries: bool,
    /// Let a shard without any copy begin again, empty, instead of waiting for its backup.
    #[arg(long)]
    without_backup: bool,
    /// Stop waiting after this many seconds without progress.
    #[arg(long, value_name = "SECONDS", default_value_t = 60)]
    #[arg(value_parser = seconds(0, u32::MAX.into()))]
    wait: u64,
}

pub(super) fn run(arguments: &Arguments) -> Result<ExitCode, Failure> {
    let request = Request {
        seeds: arguments.nodes.addresses.clone(),
        new: arguments.new.clone(),
        yes: arguments.yes,
        despite_secondaries: arguments.despite_secondaries,
        without_backup: arguments.without_backup,
        wait: Duration::from_secs(arguments.wait),
        random: random()?,
    };
    recover::run(&mut Sockets::new(), &request)?;
    Ok(ExitCode::SUCCESS)
}
