//! `millrace restore`: creates the data directory of a new cluster's node from a backup.

use super::backup::{damaged, print, print_age};
use super::{ConfigArguments, Failure, say};
use clap::Args;
use millrace::config::Kind;
use millrace::offline::backup::Backup;
use millrace::offline::restore::{RestoreError, makes_secondary, restore, shortfalls};
use std::path::PathBuf;
use std::process::ExitCode;

/// Arguments of `restore`.
#[derive(Args, Debug)]
pub(super) struct Arguments {
    /// The directory of the backup.
    #[arg(long, value_name = "DIR")]
    from: PathBuf,
    /// Restore a backup that is known to be incomplete. A missing log starts empty.
    #[arg(long)]
    incomplete: bool,
    #[command(flatten)]
    config: ConfigArguments,
}

pub(super) fn run(arguments: &Arguments) -> Result<ExitCode, Failure> {
    let config = arguments.config.load()?;
    let backup = Backup::open(&arguments.from)?;
    let lacks = shortfalls(&backup).map_err(failure)?;
    for line in &lacks {
        eprintln!("millrace: {line}");
    }
    if !lacks.is_empty() && !arguments.incomplete {
        let text = "nothing was restored: the backup is incomplete; fix: use another backup, or \
                    pass --incomplete to restore what this one holds";
        return Err(Failure::Failed(text.to_owned()));
    }
    for held in &restore(&backup, &config).map_err(failure)? {
        print(held, "restored")?;
    }
    if lacks.is_empty() {
        print_age(&backup)?;
    }
    let nodes = config.cluster.nodes.len();
    let (node, directory) = (config.node.id, config.node.data_dir.display());
    say(format_args!(
        "{directory} is ready: start node {node} with it"
    ))?;
    // How many blank nodes may vote at once: enough for a majority with the restored node, but too
    // few to elect a leader with an empty log among themselves.
    let new = nodes / 2;
    if config.cluster.first_copies().is_some() {
        say(format_args!(
            "restore each other node from the same backup, unchanged; then start them all"
        ))?;
    } else if nodes > 1 && (config.cluster.kind == Kind::Mesh || makes_secondary(&config)) {
        say(format_args!("then start the other nodes, blank"))?;
    } else if nodes > 1 {
        say(format_args!(
            "then start {new} of the other {} nodes, blank, with `millrace serve --new-member`, \
             and the rest without it once `millrace status` shows a leader",
            nodes - 1
        ))?;
    }
    for name in config.forward.iter().map(|task| &task.name) {
        say(format_args!(
            "a backup does not say what task {name} had sent, so it sends only new records; \
             `millrace forward backfill {name}` sends the restored ones"
        ))?;
    }
    Ok(ExitCode::SUCCESS)
}

fn failure(error: RestoreError) -> Failure {
    match error {
        RestoreError::Config(error) => error.into(),
        RestoreError::Files(error) => error.into(),
        RestoreError::Damaged(damage) => {
            Failure::Failed(format!("nothing was restored: {}", damaged(&damage)))
        }
    }
}
