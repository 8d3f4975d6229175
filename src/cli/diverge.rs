//! The arguments of `millrace diverge`. `operator/src/diverge.rs` has the procedures.

use super::credentials::credentials;
use super::nodes::Nodes;
use super::salvage::{Stopped, log_id};
use super::sockets::Sockets;
use super::{ConfigArguments, Failure};
use clap::{Args, Subcommand};
use millrace::client::Start;
use millrace::client::driver::ReaderConfig;
use millrace::client::driver::blocking::Reader;
use millrace::operator::{Reply, diverge};
use millrace::types::{LogId, NodeId, Offset, ReadLevel};
use std::process::ExitCode;

/// Arguments of `diverge`.
#[derive(Args, Debug)]
pub(super) struct Arguments {
    #[command(subcommand)]
    action: Action,
}

#[derive(Debug, Subcommand)]
enum Action {
    /// List the logs that differ, and each node's range of blocks in them. Exits with 0 only if the
    /// copies of all nodes that answer were compared and agree.
    Show(Show),
    /// Truncate a log of this stopped node at an offset, so that another node's blocks are kept.
    Resolve(Resolve),
}

#[derive(Args, Debug)]
struct Show {
    #[command(flatten)]
    nodes: Nodes,
}

#[derive(Args, Debug)]
struct Resolve {
    #[command(flatten)]
    config: ConfigArguments,
    /// The log.
    #[arg(long, value_name = "ORIGIN-SHARD", value_parser = log_id)]
    log: LogId,
    /// The offset of the first record to remove, as printed by `show`.
    #[arg(long, value_name = "OFFSET")]
    from: u64,
    /// The id of the node whose blocks are kept.
    #[arg(long, value_name = "NODE")]
    keep: u32,
    /// Make the change. Without this flag nothing is changed.
    #[arg(long)]
    yes: bool,
}

pub(super) fn run(arguments: &Arguments) -> Result<ExitCode, Failure> {
    let world = &mut Sockets::new();
    let is_done = match &arguments.action {
        Action::Show(it) => diverge::show(world, &it.nodes.addresses)?,
        Action::Resolve(it) => {
            let mut stopped = Stopped::open(&it.config, it.log)?;
            diverge::resolve(
                world,
                &mut stopped,
                Offset(it.from),
                NodeId(it.keep),
                it.yes,
            )?
        }
    };
    Ok(ExitCode::from(u8::from(!is_done)))
}

/// Carries out `Order::FindBatch`.
pub(super) fn find_batch(
    address: &str,
    (origin, shard): (u32, u16),
    offset: Offset,
) -> Result<Reply, Failure> {
    let config = ReaderConfig::new(shard)
        .credentials(credentials())
        .at_seed()
        .origin(origin)
        .level(ReadLevel::Local);
    let mut reader = Reader::connect([address], &config)?;
    reader.seek(Start::Offset(offset));
    let batch = reader.next_batch()?;
    Ok(Reply::Batch(batch.map(|it| (it.epoch, it.tick, it.end()))))
}
