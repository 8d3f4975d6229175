//! `millrace restore`: creates the data directory of a new cluster's first node from a backup.

use super::backup::{damaged, print};
use super::{ConfigArguments, Failure, say};
use clap::Args;
use millrace::config::Kind;
use millrace::offline::backup::Backup;
use millrace::offline::restore::{RestoreError, makes_secondary, restore};
use std::path::PathBuf;
use std::process::ExitCode;

/// Arguments of `restore`.
#[derive(Args, Debug)]
pub(super) struct Arguments {
    /// The directory of the backup.
    #[arg(long, value_name = "DIR")]
    from: PathBuf,
    #[command(flatten)]
    config: ConfigArguments,
}

pub(super) fn run(arguments: &Arguments) -> Result<ExitCode, Failure> {
    let config = arguments.config.load()?;
    let backup = Backup::open(&arguments.from)?;
    let held = restore(&backup, &config).map_err(|error| match error {
        RestoreError::Config(error) => error.into(),
        RestoreError::Files(error) => error.into(),
        RestoreError::Damaged(damage) => {
            let text = format!("nothing was restored: {}", damaged(&damage));
            Failure::Failed(text)
        }
    })?;
    for held in &held {
        print(held, "restored")?;
    }
    let nodes = config.cluster.nodes.len();
    let (node, directory) = (config.node.id, config.node.data_dir.display());
    say(format_args!(
        "{directory} is ready: start node {node} with it"
    ))?;
    // How many blank nodes may vote at once: enough for a majority with the restored node, but too
    // few to elect a leader with an empty log among themselves.
    let new = nodes / 2;
    if nodes > 1 && (config.cluster.kind == Kind::Mesh || makes_secondary(&config)) {
        say(format_args!("then start the other nodes, blank"))?;
    } else if nodes > 1 {
        say(format_args!(
            "then start {new} of the other {} nodes, blank, with `millrace serve --new-member`, \
             and the rest without it once `millrace status` shows a leader",
            nodes - 1
        ))?;
    }
    Ok(ExitCode::SUCCESS)
}
