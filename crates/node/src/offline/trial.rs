//! Tries the recovery of a stopped node's logs, for `millrace check`. It changes no file.
//!
//! It runs the WAL's own recovery (`scan.rs`), so it reads as much as a start and refuses the logs
//! that a start would close. Like a start, it does not read the blocks of older segments.

use super::scan::{dry_run, segments};
use crate::config::{Config, ConfigError};
use crate::datadir::checkpoint_file::read_checkpoint;
use crate::datadir::identity;
use millrace_engine::wal;
use millrace_wire::body::ReplicaHistory;
use millrace_wire::message::Message;
use millrace_wire::types::LogId;
use std::io;
use std::path::Path;

/// Fails if a start would close a log, or could never lead it. Otherwise returns a warning for
/// each kind of log that is not whole.
pub fn recover(config: &Config, boot_id: [u8; 16]) -> Result<Vec<String>, ConfigError> {
    let (mut blank, mut lost) = (Vec::new(), Vec::new());
    let has_list = identity::membership(config).is_ok_and(|it| it.list.has_layout());
    let knows_nodes = has_list || !config.cluster.needs_list();
    let is_alone = knows_nodes && !identity::node_list(config).has_peers();
    for log in config.cluster.logs() {
        let directory = config.node.data_dir.join(log.to_string());
        let refused = |rule: String, fix: &str| {
            ConfigError::new("node.data_dir", directory.display(), rule, fix)
        };
        let unreadable = |error| {
            let rule = format!("log {log} cannot be read ({error})");
            refused(rule, "see the kernel's log; correct the owner or the disk")
        };
        let found = history(config, &directory, log, boot_id).map_err(unreadable)?;
        let found = found.map_err(|it| {
            let rule = format!("a start would close log {log}: {}: {}", it.file, it.rule);
            refused(rule, it.fix)
        })?;
        match found {
            ReplicaHistory::Whole => {}
            ReplicaHistory::Blank => blank.push(log),
            ReplicaHistory::Lost if is_alone && !is_in_star(config, &directory) => {
                let message = Message::CheckpointLost;
                let fix = message.fix().replace("SHARD", &log.shard.to_string());
                return Err(refused(message.meaning().to_owned(), &fix));
            }
            ReplicaHistory::Lost if is_elsewhere(config, &directory) => {}
            ReplicaHistory::Lost => lost.push(log),
        }
    }
    // A node without any log is new.
    if blank.len() == config.cluster.logs().count() {
        blank.clear();
    }
    let kinds = [
        (blank, "have no files, and start empty"),
        (lost, "may lack data, and must catch up before they vote"),
    ];
    let warning = |(logs, text): (Vec<LogId>, &str)| {
        let (count, first) = (logs.len(), logs.first()?);
        Some(format!("{count} of the logs, first {first}, {text}"))
    };
    Ok(kinds.into_iter().filter_map(warning).collect())
}

fn history(
    config: &Config,
    directory: &Path,
    log: LogId,
    boot_id: [u8; 16],
) -> io::Result<Result<ReplicaHistory, wal::RecoveryError>> {
    if !directory.join("checkpoint").try_exists()? {
        let is_blank = !directory.try_exists()? || segments(directory, log)?.is_empty();
        return Ok(Ok(if is_blank {
            ReplicaHistory::Blank
        } else {
            ReplicaHistory::Lost
        }));
    }
    let members = match identity::follows_list(config) {
        true => Vec::new(),
        false => config.cluster.first_voters(),
    };
    let settings = wal::Config {
        segment_bytes: config.log.segment_bytes,
        max_block_bytes: config.log.max_block_bytes,
        max_batch_bytes: config.log.max_batch_bytes,
        boot_id,
        writes_survive: config.log.dsync,
        repairs: !config.cluster.is_alone(),
        node: config.node.id,
        ..wal::Config::with_defaults(log, members)
    };
    Ok(dry_run(directory, settings)?.map(|recovered| recovered.history))
}

/// In a star, another cluster may have the log.
fn is_in_star(config: &Config, directory: &Path) -> bool {
    let known = read_checkpoint(directory).ok().flatten();
    !config.star.join.is_empty() || known.is_some_and(|known| known.topology.is_some())
}

/// Whether the log's roster leaves this node out.
fn is_elsewhere(config: &Config, directory: &Path) -> bool {
    let known = read_checkpoint(directory).ok().flatten();
    known.is_some_and(|it| it.roster.is_some() && !it.members.contains(&config.node.id))
}
