//! `millrace restore`: creates the data directory of a new cluster's node from a backup, or brings
//! back a shard that a running cluster has lost.

use super::backup::{damaged, print, print_age, print_losses};
use super::credentials;
use super::nodes::statuses;
use super::{ConfigArguments, Failure, say};
use clap::Args;
use millrace::config::{Config, Kind};
use millrace::datadir::identity;
use millrace::local::OPERATOR_TOKEN;
use millrace::offline::backup::Backup;
use millrace::offline::restore::{
    Hold, RestoreError, RestoredLog, makes_secondary, restore_logs, restore_shard, shortfalls,
};
use millrace::security::rules::{Rules, hash};
use millrace::shard::restored::HOLD;
use millrace::status::problems::ShellWord;
use millrace::status_json::Status;
use millrace::types::LogId;
use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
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
    if !arguments.shard.is_empty() {
        return restore_shards(arguments, &config).map(|()| ExitCode::SUCCESS);
    }
    let (backup, is_complete) = open(&arguments.from, arguments.incomplete)?;
    if arguments.new_cluster && identity::is_in_use(&config.node.data_dir) {
        let text = "nothing was restored: the node is running; fix: stop it first";
        return Err(Failure::Input(text.to_owned()));
    }
    check_founding(&config, &backup, arguments.new_cluster)?;
    restore_all(&backup, &config, arguments.incomplete)?;
    if is_complete {
        print_age(&backup)?;
    }
    print_next_steps(&config)?;
    if config.access_file.is_some() && !makes_secondary(&config) {
        print_tokens(&config, arguments.config.file())?;
    }
    print_repair(&config)?;
    Ok(ExitCode::SUCCESS)
}

/// Fills the data directory, and prints what it holds.
pub(super) fn restore_all(
    backup: &Backup,
    config: &Config,
    accepts_damage: bool,
) -> Result<(), Failure> {
    print_restored(
        backup,
        &restore_logs(backup, config, accepts_damage).map_err(failure)?,
    )
}

fn restore_shards(arguments: &Arguments, config: &Config) -> Result<(), Failure> {
    let backup = Backup::open(&arguments.from)?;
    let mut numbers = arguments.shard.clone();
    if let Some(stream) = &arguments.stream {
        for shard in &mut numbers {
            let Some(log) = backup.log_of(stream, *shard)? else {
                return Err(Failure::Input(format!(
                    "the backup has no shard {shard} of stream {stream}; fix: name one that \
                     `millrace backup --verify {}` lists",
                    ShellWord(arguments.from.display().to_string())
                )));
            };
            *shard = log.shard.0;
        }
    }
    let mut logs = backup.logs()?;
    logs.retain(|it| numbers.contains(&it.shard.0));
    check_complete(&backup, &logs, arguments.incomplete)?;
    let peers = peers(config, &backup)?;
    for number in numbers {
        let restored = restore_shard(&backup, config, number, &peers, arguments.incomplete);
        print_restored(&backup, &[restored.map_err(failure)?])?;
    }
    say(format_args!(
        "start the node; the shard gets a leader once most of its holders have it"
    ))?;
    print_repair(config)
}

fn print_restored(backup: &Backup, logs: &[RestoredLog]) -> Result<(), Failure> {
    let mut on_hold = BTreeSet::new();
    for RestoredLog { held, damage, hold } in logs {
        print(backup, held, "restored")?;
        let owner = backup.owner(held)?;
        if let Some(damage) = damage {
            eprintln!("millrace: warning: {owner}: {}", damaged(damage));
            print_losses(backup, held.log)?;
            if owner.shard().is_some() {
                let folder = backup.directory().join(held.log.to_string());
                let [start, end] =
                    [held.start, held.end].map(|it| owner.tag.start.shown_offset(it.offset));
                say(format_args!(
                    "{owner}: `millrace dump {} --before {start} | millrace append --format json` \
                     appends its earlier records, and the same with --from {end} any later ones",
                    ShellWord(folder.display().to_string())
                ))?;
            }
        }
        match hold {
            Hold::Needless => {}
            Hold::Set => on_hold.extend(owner.shard().map(|(stream, _)| stream.to_owned())),
            Hold::NoRoom => eprintln!(
                "millrace: warning: {owner} has no room for the cursor {HOLD}, so its retention \
                 applies at once; fix: keep this backup, from which `millrace dump` prints the \
                 trimmed records"
            ),
        }
    }
    for stream in on_hold {
        say(format_args!(
            "stream {stream} trims nothing until you have checked its limits, and run `millrace \
             cursor delete {HOLD} --stream {stream} --all`, which needs node.admin_control"
        ))?;
    }
    Ok(())
}

/// The backup, and whether it is complete. Refuses one that is not, unless that is accepted.
pub(super) fn open(path: &Path, accepts_incomplete: bool) -> Result<(Backup, bool), Failure> {
    let backup = Backup::open(path)?;
    let is_complete = check_complete(&backup, &backup.logs()?, accepts_incomplete)?;
    Ok((backup, is_complete))
}

fn check_complete(
    backup: &Backup,
    logs: &[LogId],
    accepts_incomplete: bool,
) -> Result<bool, Failure> {
    let lacks = shortfalls(backup, logs)?;
    for line in &lacks {
        eprintln!("millrace: {line}");
    }
    if !lacks.is_empty() && !accepts_incomplete {
        let text = "nothing was restored: the backup is incomplete; fix: use another backup, or \
                    pass --incomplete to restore what this one holds";
        return Err(Failure::Failed(text.to_owned()));
    }
    Ok(lacks.is_empty())
}

/// The status of the other nodes that answer.
fn peers(config: &Config, backup: &Backup) -> Result<Vec<Status>, Failure> {
    // With `cluster.copies`, a node may be restored before its secrets are in place.
    if let Err(error) = credentials::act_as_node(config)
        && config.cluster.join
    {
        return Err(error.into());
    }
    let mut addresses = identity::peer_addresses(config);
    // A founder's configuration names no other node, and its list went with its disk.
    if config.cluster.join {
        addresses.extend(backup.nodes());
    }
    let answers = statuses(&addresses).into_iter().flatten();
    Ok(answers
        .filter(|it| it.cluster == config.cluster.id.0)
        .collect())
}

/// A whole restore founds a cluster, so the old one must be gone.
fn check_founding(config: &Config, backup: &Backup, is_meant: bool) -> Result<(), Failure> {
    let one_shard = "start this node empty; then, for each shard that has no leader, stop it and \
                     pass --shard";
    if config.cluster.needs_list()
        && let Some(running) = peers(config, backup)?
            .iter()
            .find(|it| it.list_version().0 > 0)
    {
        return Err(Failure::Failed(format!(
            "nothing was restored: node {} belongs to a running cluster; fix: stop all its nodes \
             if you give it up; else {one_shard}",
            running.node
        )));
    }
    if config.cluster.join && !is_meant {
        return Err(Failure::Input(format!(
            "nothing was restored: a restore founds a new cluster, and this node has cluster.join; \
             fix: if the old cluster is gone, pass --new-cluster, on this one node only; else \
             {one_shard}"
        )));
    }
    Ok(())
}

/// A backup copies one log after the other, so the table of streams may disagree with the logs.
pub(super) fn print_repair(config: &Config) -> Result<(), Failure> {
    if config.cluster.stream_shards > 0 && !makes_secondary(config) {
        say(format_args!(
            "once the cluster runs, run `millrace stream repair`"
        ))?;
    }
    Ok(())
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

fn print_next_steps(config: &Config) -> Result<(), Failure> {
    let nodes = identity::node_list(config).ids().len();
    let (node, directory) = (config.node.id, config.node.data_dir.display());
    say(format_args!(
        "{directory} is ready: start node {node} with it"
    ))?;
    // How many blank nodes may vote at once: enough for a majority with the restored node, but too
    // few to elect a leader with an empty log among themselves.
    let new = nodes / 2;
    if config.cluster.join {
        say(format_args!(
            "then start the other nodes, blank, and add them with `millrace node add`"
        ))?;
    } else if config.cluster.first_copies().is_some() {
        say(format_args!(
            "restore each other node from the same backup, unchanged; then start them all"
        ))?;
    } else if nodes > 1 && (config.cluster.kind == Kind::Mesh || makes_secondary(config)) {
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
    Ok(())
}

fn failure(error: RestoreError) -> Failure {
    match error {
        RestoreError::Config(error) => error.into(),
        RestoreError::Files(error) => error.into(),
        RestoreError::Damaged(damage) => Failure::Failed(format!(
            "nothing was restored: {}; fix: use another copy of this backup, or pass --incomplete \
             to restore what is intact",
            damaged(&damage)
        )),
    }
}
