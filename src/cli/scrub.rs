//! The arguments of `millrace scrub`. `operator/src/scrub.rs` has the procedure.

use super::nodes::Nodes;
use super::sockets::Sockets;
use super::{Failure, say};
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
    let nodes = &arguments.nodes;
    let mut sound = 0;
    nodes.each(|node| {
        if nodes.addresses.len() > 1 {
            say(format_args!("{node}:"))?;
        }
        let is_sound = scrub::run(&mut Sockets::new(), node, arguments.now, arguments.repair)?;
        sound += usize::from(is_sound);
        Ok(())
    })?;
    let only_shows = !arguments.now && !arguments.repair;
    let is_done = only_shows || sound == nodes.addresses.len();
    Ok(ExitCode::from(u8::from(!is_done)))
}
