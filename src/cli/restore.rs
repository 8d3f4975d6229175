//! The arguments of `millrace restore`. `operator/src/restore.rs` has the procedures.

use super::credentials;
use super::sockets::Sockets;
use super::{ConfigArguments, Failure, say};
use clap::Args;
use millrace::config::Config;
use millrace::local::OPERATOR_TOKEN;
use millrace::offline::restore::makes_secondary;
use millrace::operator::restore;
use millrace::security::rules::{Rules, hash};
use millrace::status::problems::ShellWord;
use std::path::PathBuf;
use std::process::ExitCode;

/// Arguments of `restore`.
#[derive(Args, Debug)]
pub(super) struct Arguments {
    /// The directory of the backup.
    #[arg(long, value_name = "DIR")]
    from: PathBuf,
    /// Restore a backup that is incomplete or damaged. A missing shard starts empty, and a damaged
    /// one gets its newest run of intact records.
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
    if config.access_file.is_some() && !makes_secondary(&config) {
        print_tokens(&config, arguments.config.file())?;
    }
    restore::print_repair(world, &config)?;
    Ok(ExitCode::SUCCESS)
}

/// A backup has no tokens, so the cluster goes back to those of the access file.
fn print_tokens(config: &Config, config_file: Option<PathBuf>) -> Result<(), Failure> {
    say(format_args!(
        "warning: only the tokens of access.file work now, even those that you had revoked; see \
         `millrace token list`"
    ))?;
    let (Some(file), Some(rules)) = (config_file, &config.access_file) else {
        return Ok(());
    };
    let path = file.with_file_name(OPERATOR_TOKEN);
    let rules = Rules::parse(&std::fs::read(rules).unwrap_or_default());
    let listed = rules.map(|it| it.tokens()).unwrap_or_default();
    let operator = super::token::token_in(&path).map(|it| hash(it.as_bytes()));
    if operator.is_ok_and(|hash| listed.iter().all(|it| it.hash != hash)) {
        say(format_args!(
            "the operator's token was replaced, so run this as soon as the node has started:\n    \
             millrace token revoke operator --last\n    \
             millrace token new operator --append --read --cursors --control --from {}",
            ShellWord(path.display().to_string())
        ))?;
    }
    Ok(())
}
