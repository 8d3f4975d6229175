//! The arguments of `millrace resize`. `operator/src/resize.rs` has the procedure.

use super::nodes::Nodes;
use super::sockets::Sockets;
use super::times::seconds;
use super::{Failure, plan_file};
use clap::Args;
use millrace::operator::resize;
use millrace::plans;
use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

/// Arguments of `resize`.
#[derive(Args, Debug)]
pub(super) struct Arguments {
    /// The wanted cluster, in TOML: `copies`, and `nodes` with id, address and optionally rack.
    /// Without a file, prints the one that describes the cluster as it is.
    file: Option<PathBuf>,
    #[command(flatten)]
    nodes: Nodes,
    /// Carry the plan out. Each node needs node.admin and node.admin_control.
    #[arg(long, requires = "file")]
    yes: bool,
    /// Stop waiting after this many seconds without progress. The moves go on.
    #[arg(long, value_name = "SECONDS", default_value_t = 120)]
    #[arg(value_parser = seconds(0, u32::MAX.into()))]
    wait: u64,
}

pub(super) fn run(arguments: &Arguments) -> Result<ExitCode, Failure> {
    let (world, seeds) = (&mut Sockets::new(), &arguments.nodes.addresses);
    match &arguments.file {
        None => resize::show(world, seeds)?,
        Some(path) => {
            let wanted = plan_file::read(path, plans::cluster::parse)?;
            let wait = Duration::from_secs(arguments.wait);
            resize::run(world, seeds, &wanted, arguments.yes, wait)?;
        }
    }
    Ok(ExitCode::SUCCESS)
}
