//! The arguments of `millrace restore`. `operator/src/restore.rs` has the procedures.

use super::credentials;
use super::sockets::Sockets;
use super::{ConfigArguments, Failure};
use clap::Args;
use millrace::local::OPERATOR_TOKEN;
use millrace::operator::restore;
use millrace::security::grants;
use std::path::PathBuf;
use std::process::ExitCode;

/// Arguments of `restore`.
#[derive(Args, Debug)]
pub(super) struct Arguments {
    /// The directory of the backup.
    #[arg(long, value_name = "DIR")]
    from: PathBuf,
    /// Restore a backup that is incomplete or damaged. A missing shard starts empty, and a damaged
    /// one gets its newest run of intact records that begins a file.
    #[arg(long)]
    incomplete: bool,
    /// Restore only these shards, on a stopped node of a running cluster that has lost them.
    /// Without --stream, these are the numbers that `millrace recover` prints.
    #[arg(long, value_delimiter = ',')]
    shard: Vec<u16>,
    /// The stream whose shards --shard names.
    #[arg(long, value_name = "NAME", value_parser = super::stream::name, requires = "shard")]
    stream: Option<String>,
    /// Found a new cluster on this one node, although its configuration has cluster.join.
    #[arg(long, conflicts_with = "shard")]
    new_cluster: bool,
    #[command(flatten)]
    config: ConfigArguments,
}

pub(super) fn run(arguments: &Arguments) -> Result<ExitCode, Failure> {
    let config = arguments.config.load()?;
    let (world, stream) = (&mut Sockets::new(), arguments.stream.as_deref());
    let request = restore::Request {
        config: &config,
        from: &arguments.from,
        incomplete: arguments.incomplete,
        act_as_node: |config| Ok(credentials::act_as_node(config).map(drop)?),
    };
    if !arguments.shard.is_empty() {
        restore::shards(world, &request, stream, &arguments.shard)?;
        return Ok(ExitCode::SUCCESS);
    }
    restore::whole(world, &request, arguments.new_cluster)?;
    let beside = arguments
        .config
        .file()
        .map(|it| it.with_file_name(OPERATOR_TOKEN));
    let operator = beside.and_then(|path| super::token::token_in(&path).ok());
    let rules = config
        .access_file
        .as_ref()
        .map(|it| std::fs::read(it).unwrap_or_default());
    if let Some(tokens) = restore::tokens(world, &config, rules.as_deref(), operator.as_deref())? {
        let path = config.node.data_dir.join(grants::FILE);
        millrace::atomic_file::write(&path, grants::text_of(&tokens).as_bytes())?;
    }
    restore::print_repair(world, &config)?;
    Ok(ExitCode::SUCCESS)
}
