//! Restores one log on a stopped node of a cluster with a layout that has lost every copy of it.
//!
//! Which nodes hold the log is for the cluster to say, because it may have moved since the backup.
//! The log is built in a folder of its own and then renamed. A crash leaves the empty log or none.

use super::{RestoreError, RestoredLog, check_same_logs, copy_log};
use crate::atomic_file;
use crate::config::{Config, ConfigError};
use crate::datadir::files::{create_directory, sync_directory};
use crate::datadir::identity;
use crate::offline::backup::{Backup, Held, remove_folder, two_copies};
use crate::status_json::{Log, Role, Status};
use millrace_engine::replica::fresh_epoch;
use millrace_engine::shard::restored::{HOLD, Restored};
use millrace_wire::checkpoint::Checkpoint;
use millrace_wire::membership::roster::{Group, Roster, Step};
use millrace_wire::streams::StreamStart;
use millrace_wire::types::{Epoch, LogId, NodeId, ShardId, Time};
use std::fs;
use std::path::Path;
use std::time::SystemTime;

/// A rule and its fix.
type Refusal = (String, &'static str);

/// `peers` has the status of every other node that answers.
pub fn restore_shard(
    backup: &Backup,
    config: &Config,
    shard: u16,
    peers: &[Status],
    accepts_damage: bool,
) -> Result<RestoredLog, RestoreError> {
    let refused = |(rule, fix): Refusal| ConfigError::new("--shard", shard, rule, fix);
    check_same_logs(backup, config)?;
    let data = &config.node.data_dir;
    let log = LogId {
        origin: config.cluster.origin,
        shard: ShardId(shard),
    };
    let folder = data.join(log.to_string());
    let reported = reported(config, log, peers).map_err(refused)?;
    let _lock = identity::take_over(config)?;
    let roster = roster(config, log, &folder, reported).map_err(refused)?;
    // The backup may have packed segments, so `node.toml` must name that format first.
    identity::check(config, true)?;
    let staged = data.join("restoring");
    let stage = || -> Result<RestoredLog, RestoreError> {
        remove_folder(&staged)?;
        create_directory(&staged)?;
        let copied = copy_log(backup, log, &staged, config, accepts_damage)?;
        let start = backup.owner(&copied.held)?.tag.start;
        check_holders(config, &roster, &copied.held, start, peers).map_err(refused)?;
        Ok(copied)
    };
    let copied = stage().inspect_err(|_| _ = remove_folder(&staged))?;

    let now = Time(
        SystemTime::UNIX_EPOCH
            .elapsed()
            .unwrap_or_default()
            .as_micros() as u64,
    );
    let last = Epoch(reported.epoch)
        .max(roster.stamp.epoch)
        .max(copied.held.end.prev_epoch);
    let Held { start, end, .. } = copied.held;
    let restored = Restored {
        log,
        roster,
        start,
        end,
        topology: None,
        is_mirror: false,
    };
    let checkpoint = Checkpoint {
        promised: fresh_epoch(last, now),
        ..restored.checkpoint(now)
    };
    atomic_file::write(&staged.join("checkpoint"), &two_copies(&checkpoint))?;
    remove_folder(&folder)?;
    fs::rename(&staged, &folder)?;
    sync_directory(data)?;
    Ok(copied)
}

/// The log as the node with its newest roster reports it.
fn reported<'a>(config: &Config, log: LogId, peers: &'a [Status]) -> Result<&'a Log, Refusal> {
    let refuse = |rule: &str, fix| Err((rule.to_owned(), fix));
    if !config.cluster.has(log) {
        return refuse("the cluster has no such shard", "see `millrace status`");
    }
    if peers.iter().any(|it| it.star.is_some()) {
        let fix = "promote a secondary, or restore the whole cluster";
        return refuse("in a star, mirrors may be ahead of the backup", fix);
    }
    let mut copies = peers.iter().filter_map(|it| it.shard(log.shard.0));
    if copies.any(|it| it.role == Role::Leader) {
        return refuse(
            "the shard has a leader, so it is not lost",
            "start this node",
        );
    }
    let listed = peers.iter().filter(|it| !it.has_fixed_rosters());
    let listed = listed.filter_map(|it| it.shard(log.shard.0));
    let placed = listed.filter_map(|it| Some((it.roster.as_ref()?.epoch, it)));
    let Some((_, newest)) = placed.max_by_key(|(epoch, _)| *epoch) else {
        let fix = "start the other nodes; if all disks are lost, restore without --shard";
        return refuse(
            "needs a running node that knows which nodes hold the shard",
            fix,
        );
    };
    if !identity::membership(config).is_ok_and(|it| it.list.has_layout()) {
        return Err(not_met());
    }
    Ok(newest)
}

fn not_met() -> Refusal {
    let rule = "this disk has not heard from the cluster which nodes hold the shard";
    (
        rule.to_owned(),
        "start the node, run `millrace recover --yes`, and stop the node",
    )
}

/// The log's roster, if this node holds the log and has no block of it.
fn roster(config: &Config, log: LogId, folder: &Path, reported: &Log) -> Result<Roster, Refusal> {
    let reported = reported
        .roster
        .as_ref()
        .expect("it was chosen for its roster");
    let copies = identity::checkpoints(config, log).into_iter();
    let roster = match copies.max_by_key(|it| it.sequence).and_then(|it| it.roster) {
        Some(saved) if saved.stamp.epoch.0 >= reported.epoch => saved,
        // An empty node does not save a log's first roster.
        _ if reported.epoch == 0 => Roster {
            stamp: Default::default(),
            voters: Group {
                nodes: reported.to.iter().copied().map(NodeId).collect(),
                leader: NodeId(reported.preferred),
            },
            step: Step::Stable,
        },
        _ => return Err(not_met()),
    };
    if !roster.is_sound() || !roster.halves().any(|it| it.has(config.node.id)) {
        return Err((
            format!("the shard's holders are {roster}"),
            "run the command there",
        ));
    }
    let mut names = fs::read_dir(folder)
        .into_iter()
        .flatten()
        .flatten()
        .map(|it| it.file_name());
    if names.any(|it| it.as_encoded_bytes()[0].is_ascii_digit()) {
        let fix = "start the node; if they are damaged, see `millrace salvage`";
        return Err(("this node has blocks of the shard".to_owned(), fix));
    }
    Ok(roster)
}

/// Every other holder must be empty, or end where the backup ends.
fn check_holders(
    config: &Config,
    roster: &Roster,
    held: &Held,
    stream: StreamStart,
    peers: &[Status],
) -> Result<(), Refusal> {
    for node in roster
        .holders()
        .into_iter()
        .filter(|it| *it != config.node.id)
    {
        let copy = peers
            .iter()
            .find(|it| it.node == node.0)
            .and_then(|it| it.shard(held.log.shard.0));
        let Some(copy) = copy.filter(|it| !matches!(it.role, Role::Recovering | Role::Failed))
        else {
            let fix = "start that node; its copy may be newer than the backup";
            return Err((
                format!("node {node} holds the shard too, and does not report it"),
                fix,
            ));
        };
        // A status counts from the start of the stream, once the node has read the log's tag.
        let ends = [stream.shown_offset(held.end.offset).0, held.end.offset.0];
        // Its restore may have added the block with the hold.
        let added = u64::from(copy.cursors.iter().any(|it| it.name == HOLD));
        let is_equal =
            copy.log_end == held.end.block.0 + added && ends.contains(&copy.durable_offset);
        if copy.log_end > 0 && !is_equal {
            let fix = "keep that copy: see `millrace recover`";
            return Err((
                format!("node {node} has other blocks of the shard than the backup"),
                fix,
            ));
        }
    }
    Ok(())
}
