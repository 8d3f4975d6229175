//! `millrace restore`: creates the data directory of a new cluster's node from a backup, or brings
//! back a shard that a running cluster has lost.

use crate::backup::{damaged, print, print_age, print_losses};
use crate::tokens::secrets::operator_grant;
use crate::{Failure, World};
use millrace_engine::shard::restored::HOLD;
use millrace_node::config::{Config, Kind};
use millrace_node::datadir::identity;
use millrace_node::offline::backup::Backup;
use millrace_node::offline::restore::{
    Hold, RestoreError, RestoredLog, makes_secondary, restore_logs, restore_shard, shortfalls,
};
use millrace_node::security::rules::Rules;
use millrace_node::status::problems::ShellWord;
use millrace_node::status_json::Status;
use millrace_wire::grants::{Grant, Grants};
use millrace_wire::types::LogId;
use std::collections::BTreeSet;
use std::path::Path;

/// What both kinds of restore need.
#[derive(Debug)]
pub struct Request<'a> {
    /// The configuration of the stopped node.
    pub config: &'a Config,
    /// `--from`.
    pub from: &'a Path,
    /// `--incomplete`.
    pub incomplete: bool,
    /// Lets the world speak in that node's name.
    pub act_as_node: fn(&Config) -> Result<(), Failure>,
}

/// Restores every log. `is_meant` is the flag `--new-cluster`.
pub fn whole(world: &mut dyn World, request: &Request<'_>, is_meant: bool) -> Result<(), Failure> {
    let config = request.config;
    let (backup, is_complete) = open(world, request.from, request.incomplete)?;
    if is_meant && identity::is_in_use(&config.node.data_dir) {
        let text = "nothing was restored: the node is running; fix: stop it first";
        return Err(Failure::input(text.to_owned()));
    }
    check_founding(world, request, &backup, is_meant)?;
    restore_all(world, &backup, config, request.incomplete)?;
    if is_complete {
        print_age(world, &backup)?;
    }
    print_next_steps(world, config)
}

/// Fills the data directory, and prints what it holds.
pub fn restore_all(
    world: &mut dyn World,
    backup: &Backup,
    config: &Config,
    accepts_damage: bool,
) -> Result<(), Failure> {
    print_restored(
        world,
        backup,
        &restore_logs(backup, config, accepts_damage).map_err(failure)?,
    )
}

/// Restores these shards of a stream or, without a stream, the logs with these numbers.
pub fn shards(
    world: &mut dyn World,
    request: &Request<'_>,
    stream: Option<&str>,
    shards: &[u16],
) -> Result<(), Failure> {
    let config = request.config;
    let backup = Backup::open(request.from)?;
    let mut numbers = shards.to_vec();
    if let Some(stream) = stream {
        for shard in &mut numbers {
            let Some(log) = backup.log_of(stream, *shard)? else {
                return Err(Failure::input(format!(
                    "the backup has no shard {shard} of stream {stream}; fix: name one that \
                     `millrace backup --verify {}` lists",
                    ShellWord(request.from.display().to_string())
                )));
            };
            *shard = log.shard.0;
        }
    }
    let mut logs = backup.logs()?;
    logs.retain(|it| numbers.contains(&it.shard.0));
    check_complete(world, &backup, &logs, request.incomplete)?;
    let peers = peers(world, request, &backup)?;
    for number in numbers {
        let restored = restore_shard(&backup, config, number, &peers, request.incomplete);
        print_restored(world, &backup, &[restored.map_err(failure)?])?;
    }
    say!(
        world,
        "start the node; the shard gets a leader once most of its holders have it"
    )?;
    print_repair(world, config)
}

fn print_restored(
    world: &mut dyn World,
    backup: &Backup,
    logs: &[RestoredLog],
) -> Result<(), Failure> {
    let mut on_hold = BTreeSet::new();
    for RestoredLog { held, damage, hold } in logs {
        print(world, backup, held, "restored")?;
        let owner = backup.owner(held)?;
        if let Some(damage) = damage {
            note!(world, "warning: {owner}: {}", damaged(damage))?;
            print_losses(world, backup, held.log)?;
            if let Some((stream, shard)) = owner.shard().filter(|_| owner.tag.is_compacted()) {
                note!(
                    world,
                    "{owner}: its keys may be missing, or have older values; `millrace dump {} \
                     --stream {stream} --shard {shard}` prints all its intact records",
                    ShellWord(backup.directory().display().to_string())
                )?;
            } else if owner.needs_no_history() {
                note!(
                    world,
                    "{owner}: Kafka groups may have lost offsets, and then read again"
                )?;
            } else if owner.shard().is_some() {
                let folder = backup.directory().join(held.log.to_string());
                let [start, end] =
                    [held.start, held.end].map(|it| owner.tag.start.shown_offset(it.offset));
                say!(
                    world,
                    "{owner}: `millrace dump {} --before {start} | millrace append --format json` \
                     appends its earlier records, and the same with --from {end} any later ones",
                    ShellWord(folder.display().to_string())
                )?;
            }
        }
        match hold {
            Hold::Needless => {}
            Hold::Set => on_hold.extend(owner.shard().map(|(stream, _)| stream.to_owned())),
            Hold::NoRoom => note!(
                world,
                "warning: {owner} has no room for the cursor {HOLD}, so its retention \
                 applies at once; fix: keep this backup, from which `millrace dump` prints the \
                 trimmed records"
            )?,
        }
    }
    for stream in on_hold {
        say!(
            world,
            "stream {stream} trims nothing until you have checked its limits, and run `millrace \
             cursor delete {HOLD} --stream {stream} --all`, which needs node.admin_control"
        )?;
    }
    Ok(())
}

/// The backup, and whether it is complete. Refuses one that is not, unless that is accepted.
pub fn open(
    world: &mut dyn World,
    path: &Path,
    accepts_incomplete: bool,
) -> Result<(Backup, bool), Failure> {
    let backup = Backup::open(path)?;
    let is_complete = check_complete(world, &backup, &backup.logs()?, accepts_incomplete)?;
    Ok((backup, is_complete))
}

fn check_complete(
    world: &mut dyn World,
    backup: &Backup,
    logs: &[LogId],
    accepts_incomplete: bool,
) -> Result<bool, Failure> {
    let lacks = shortfalls(backup, logs)?;
    for line in &lacks {
        note!(world, "{line}")?;
    }
    if !lacks.is_empty() && !accepts_incomplete {
        let text = "nothing was restored: the backup is incomplete; fix: use another backup, or \
                    pass --incomplete to restore what this one holds";
        return Err(Failure::new(text.to_owned()));
    }
    Ok(lacks.is_empty())
}

/// The status of the other nodes that answer.
fn peers(
    world: &mut dyn World,
    request: &Request<'_>,
    backup: &Backup,
) -> Result<Vec<Status>, Failure> {
    let config = request.config;
    // With `cluster.copies`, a node may be restored before its secrets are in place.
    if let Err(error) = (request.act_as_node)(config)
        && config.cluster.join
    {
        return Err(error);
    }
    let mut addresses = identity::peer_addresses(config);
    // A founder's configuration names no other node, and its list went with its disk.
    if config.cluster.join {
        addresses.extend(backup.nodes());
    }
    let answers = world.statuses(&addresses)?.into_iter().flatten();
    Ok(answers
        .filter(|it| it.cluster == config.cluster.id.0)
        .collect())
}

/// A whole restore founds a cluster, so the old one must be gone.
fn check_founding(
    world: &mut dyn World,
    request: &Request<'_>,
    backup: &Backup,
    is_meant: bool,
) -> Result<(), Failure> {
    let config = request.config;
    let one_shard = "start this node empty; then, for each shard that has no leader, stop it and \
                     pass --shard";
    if config.cluster.needs_list()
        && let Some(running) = peers(world, request, backup)?
            .iter()
            .find(|it| it.list_version().0 > 0)
    {
        return Err(Failure::new(format!(
            "nothing was restored: node {} belongs to a running cluster; fix: stop all its nodes \
             if you give it up; else {one_shard}",
            running.node
        )));
    }
    if config.cluster.join && !is_meant {
        return Err(Failure::input(format!(
            "nothing was restored: a restore founds a new cluster, and this node has cluster.join; \
             fix: if the old cluster is gone, pass --new-cluster, on this one node only; else \
             {one_shard}"
        )));
    }
    Ok(())
}

/// A backup copies one log after the other, so the table of streams may disagree with the logs.
pub fn print_repair(world: &mut dyn World, config: &Config) -> Result<(), Failure> {
    if config.cluster.stream_shards() > 0 && !makes_secondary(config) {
        say!(world, "once the cluster runs, run `millrace stream repair`")?;
    }
    Ok(())
}

/// A backup has no tokens, so the cluster goes back to the `rules` of its access file. Returns the
/// grants to store, if `operator`, the token that commands on this machine send, has replaced the
/// one in that file. Machines that have left still have the old one.
pub fn tokens(
    world: &mut dyn World,
    config: &Config,
    rules: Option<&[u8]>,
    operator: Option<&str>,
) -> Result<Option<Grants>, Failure> {
    let Some(rules) = rules.filter(|_| !makes_secondary(config)) else {
        return Ok(None);
    };
    say!(
        world,
        "warning: only operator.token and the tokens of access.file work now, even those that you \
         had revoked; see `millrace token list`"
    )?;
    let listed = Rules::parse(rules).map(|it| it.tokens());
    let (listed, current) = (listed.unwrap_or_default(), operator.map(operator_grant));
    let replaced = current.filter(|new| listed.iter().all(|it| it.hash != new.hash));
    Ok(replaced.map(|new| {
        let old = listed.iter().filter(|it| it.name == new.name);
        old.map(Grant::revoked).chain([new.clone()]).collect()
    }))
}

fn print_next_steps(world: &mut dyn World, config: &Config) -> Result<(), Failure> {
    let nodes = identity::node_list(config).ids().len();
    let (node, directory) = (config.node.id, config.node.data_dir.display());
    say!(world, "{directory} is ready: start node {node} with it")?;
    // How many blank nodes may vote at once: enough for a majority with the restored node, but too
    // few to elect a leader with an empty log among themselves.
    let new = nodes / 2;
    if config.cluster.join {
        say!(
            world,
            "then start the other nodes, blank, and add them with `millrace node add`"
        )?;
    } else if config.cluster.first_copies().is_some() {
        say!(
            world,
            "restore each other node from the same backup, unchanged; then start them all"
        )?;
    } else if nodes > 1 && (config.cluster.kind == Kind::Mesh || makes_secondary(config)) {
        say!(world, "then start the other nodes, blank")?;
    } else if nodes > 1 {
        say!(
            world,
            "then start {new} of the other {} nodes, blank, with `millrace serve --new-member`, \
             and the rest without it once `millrace status` shows a leader",
            nodes - 1
        )?;
    }
    for name in config.forward.iter().map(|task| &task.name) {
        say!(
            world,
            "a backup does not say what task {name} had sent, so it sends only new records; \
             `millrace forward backfill {name}` sends the restored ones"
        )?;
    }
    Ok(())
}

fn failure(error: RestoreError) -> Failure {
    match error {
        RestoreError::Config(error) => error.into(),
        RestoreError::Files(error) => error.into(),
        RestoreError::Damaged(damage) => Failure::new(format!(
            "nothing was restored: {}; fix: use another copy of this backup, or pass --incomplete \
             to restore what is intact",
            damaged(&damage)
        )),
    }
}
