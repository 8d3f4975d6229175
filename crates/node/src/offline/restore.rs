//! Creates the data directory of a new cluster from a backup.
//!
//! All restored blocks count as committed, and the node may lead. `node.toml` is deliberately
//! invalid until everything is copied. So no node starts on an interrupted restore, and the next
//! restore starts over. An error removes the files that were created.
//!
//! A backup from a star (a primary cluster and its secondaries) contains the star's topology, and
//! that star may still be running with newer records. So the restored cluster never becomes its
//! primary: it either follows as a secondary or leaves the star.
//!
//! With `cluster.copies`, every node is restored, and copies only the logs that it holds. With
//! `cluster.join`, this node founds the new cluster alone, and the others are added later.
//! `restore/shard.rs` restores one log into a cluster that lives on. `restore/hold.rs` suspends
//! retention.

mod hold;
mod shard;

pub use hold::Hold;
pub use shard::restore_shard;

use super::backup::rescue::rescue;
use super::backup::{Backup, Held, LastRun, Scan, two_copies};
use super::scan::Damage;
use crate::atomic_file;
use crate::config::{Config, ConfigError};
use crate::datadir::files::{create_directory, sync_directory};
use crate::datadir::filesystem::lasting_directory;
use crate::datadir::{identity, restored_from};
use millrace_engine::shard::restored::{self, Restored};
use millrace_engine::star::change::Planned;
use millrace_wire::checkpoint::LogStart;
use millrace_wire::membership::roster::ClusterNodes;
use millrace_wire::topology::{Node, Topology, Version};
use millrace_wire::types::{LogId, Time};
use std::fs::{self, File};
use std::io::{self, Read};
use std::path::{Path, PathBuf};
use std::time::SystemTime;

/// What `node.toml` says while a restore is under way.
const UNFINISHED: &str = "the_restore_was_interrupted_run_it_again = true\n";

/// Names that an empty data directory may hold.
const IGNORED_NAMES: [&str; 3] = ["lock", "lost+found", "node.toml.new"];

/// Why nothing was restored.
#[derive(Debug)]
pub enum RestoreError {
    /// The configuration does not match the backup, or the data directory cannot be used.
    Config(ConfigError),
    /// The backup is corrupt.
    Damaged(Damage),
    /// A file could not be read or written.
    Files(io::Error),
}

impl From<io::Error> for RestoreError {
    fn from(error: io::Error) -> RestoreError {
        RestoreError::Files(error)
    }
}

impl From<ConfigError> for RestoreError {
    fn from(error: ConfigError) -> RestoreError {
        RestoreError::Config(error)
    }
}

/// What a restore has made of one log.
#[derive(Clone, Debug)]
pub struct RestoredLog {
    /// The blocks that it took from the backup.
    pub held: Held,
    /// The first damage in the backup's log. `held` may then be only a part of that log.
    pub damage: Option<Damage>,
    /// Whether retention waits for the operator.
    pub hold: Hold,
}

/// Why a backup is incomplete for these logs, one line a cause. Reads only the newest file of each
/// log, and leaves damage to the restore.
pub fn shortfalls(backup: &Backup, logs: &[LogId]) -> io::Result<Vec<String>> {
    let mut found = Vec::new();
    if backup.last_run() == LastRun::NoneComplete {
        found.push("no run of `millrace backup` was complete".to_owned());
    }
    for log in logs {
        if let Ok(scan) = backup.scan(*log, false)?
            && let Some(why) = backup.shortfall(&scan.held)
        {
            found.push(format!("{}: {why}", backup.last_owner(*log)?));
        }
    }
    Ok(found)
}

/// Restores a backup into the configured data directory. Returns the copied logs.
pub fn restore_logs(
    backup: &Backup,
    config: &Config,
    accepts_damage: bool,
) -> Result<Vec<RestoredLog>, RestoreError> {
    let logs = backup.logs()?;
    check_same_logs(backup, config)?;
    let directory = &config.node.data_dir;
    lasting_directory(directory, config.node.allow_tmpfs)?;
    let was_there = directory.exists();
    check_empty(directory)?;
    create_directory(directory)?;
    let lock = identity::lock(directory)?;
    // Check again under the lock: another restore may have filled the directory meanwhile.
    check_empty(directory)?;
    let done = fill(backup, &logs, config, accepts_damage);
    if done.is_err() {
        // Remove `node.toml` last, so that no node starts on leftovers. Keep the original error.
        let cleared = clear(directory).and_then(|()| fs::remove_file(directory.join("node.toml")));
        if cleared.is_ok() && !was_there {
            let _ = fs::remove_dir_all(directory);
        }
    }
    drop(lock);
    done
}

fn fill(
    backup: &Backup,
    logs: &[LogId],
    config: &Config,
    accepts_damage: bool,
) -> Result<Vec<RestoredLog>, RestoreError> {
    let directory = &config.node.data_dir;
    let identity = directory.join("node.toml");
    atomic_file::write(&identity, UNFINISHED.as_bytes())?;
    clear(directory)?;
    let (cluster, mut all) = (&config.cluster, Vec::new());
    let founders = config.founders();
    let nodes = founders
        .iter()
        .map(|(id, place)| (*id, place.rack.as_str()));
    let copies = cluster.first_copies().map_or(founders.len(), usize::from);
    let listed = ClusterNodes::new(nodes, copies);
    for (log, topology) in logs.iter().zip(topologies(backup, logs, config)?) {
        let mut restored = Restored {
            log: *log,
            roster: listed.first_roster(log.shard).expect("a cluster has nodes"),
            start: LogStart::default(),
            end: LogStart::default(),
            topology,
            is_mirror: makes_secondary(config),
        };
        let folder = directory.join(log.to_string());
        create_directory(&folder)?;
        let checkpoint = if restored.roster.voters.has(config.node.id) {
            let copied = copy_log(backup, *log, &folder, config, accepts_damage)?;
            (restored.start, restored.end) = (copied.held.start, copied.held.end);
            all.push(copied);
            let now = SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default();
            restored.checkpoint(Time(now.as_micros() as u64))
        } else {
            restored.idle_checkpoint()
        };
        atomic_file::write(&folder.join("checkpoint"), &two_copies(&checkpoint))?;
    }
    sync_directory(directory)?;
    if cluster.join {
        restored_from::write(directory, &backup.nodes())?;
        identity::found(config)?;
    } else {
        fs::remove_file(&identity)?;
    }
    identity::check(config, true)?;
    Ok(all)
}

/// Whether the restored cluster follows a primary: `star.join` names a node of another cluster.
pub fn makes_secondary(config: &Config) -> bool {
    let list = identity::node_list(config);
    let is_own = |address: &String| list.known().any(|(_, known)| known == address);
    !config.star.join.iter().all(is_own)
}

/// The topology for the checkpoint of each log.
fn topologies(
    backup: &Backup,
    logs: &[LogId],
    config: &Config,
) -> Result<Vec<Option<Topology>>, RestoreError> {
    let mut found = Vec::new();
    for log in logs {
        found.push(backup.topology(*log)?);
    }
    let (cluster, join) = (&config.cluster, &config.star.join);
    let refuse = |rule: &str, fix: &str| {
        let fix = format!(
            "{fix}; or, for a writable cluster outside the star, list this cluster's own \
             addresses in star.join"
        );
        Err(ConfigError::new("star.join", format!("{join:?}"), rule, fix).into())
    };
    let version = found.iter().flatten().map(|it| it.version).max();
    let primary = |it: &Option<Topology>| it.as_ref().map_or(cluster.origin, |it| it.primary);
    if join.is_empty() {
        if version.is_some() {
            let fix = "set star.origin, and list the primary's addresses to restore a secondary";
            return refuse("must be set to restore the backup of a star", fix);
        }
    } else if !makes_secondary(config) {
        found.fill(Some(standalone_topology(
            config,
            version.unwrap_or_default(),
        )?));
    } else if found.iter().any(|it| primary(it) == cluster.id) {
        let rule = "this cluster is the primary in the backup, and its secondaries may be ahead";
        return refuse(rule, "promote a secondary and start this cluster empty");
    }
    for topology in &mut found {
        topology.take_if(|it| it.cluster(cluster.id).is_none());
    }
    Ok(found)
}

/// The topology of a cluster that leaves the star after the version `after`.
fn standalone_topology(config: &Config, after: Version) -> Result<Topology, ConfigError> {
    let cluster = &config.cluster;
    let nodes = config.founders().into_iter().map(|(id, place)| Node {
        id,
        address: place.address,
    });
    let planned = Planned {
        id: cluster.id,
        shards: cluster.shards,
        from_now: false,
        nodes: nodes.collect(),
    };
    restored::alone(planned, after).ok_or_else(|| {
        let (rule, fix) = ("must fit a topology", "use short, plain host names");
        ConfigError::new("cluster.nodes", "(the addresses)", rule, fix)
    })
}

/// Fills an empty folder with the segments of a log.
fn copy_log(
    backup: &Backup,
    log: LogId,
    folder: &Path,
    config: &Config,
    accepts_damage: bool,
) -> Result<RestoredLog, RestoreError> {
    let (held, damage) = match backup.scan(log, true)? {
        Ok(scan) => {
            copy(&scan, folder)?;
            (scan.held, None)
        }
        Err(damage) if accepts_damage => (rescue(backup, log, folder)?, Some(damage)),
        Err(damage) => return Err(RestoreError::Damaged(damage)),
    };
    // A mirror's log must equal the primary's.
    let hold = if makes_secondary(config) {
        Hold::Needless
    } else {
        hold::add(folder, &held, config)?
    };
    Ok(RestoredLog { held, damage, hold })
}

/// Copies the blocks of a sound log.
fn copy(scan: &Scan, directory: &Path) -> io::Result<()> {
    let whole = scan.segments.iter().enumerate();
    for (at, one) in whole.take(scan.stop.at + 1) {
        let len = if one.is_packed {
            u64::MAX
        } else if at == scan.stop.at {
            scan.stop.position
        } else {
            one.len
        };
        // A kill may have left a file without a block, or a file that `--keep` has dropped.
        if !(scan.held.start.block..scan.held.end.block).contains(&one.named) {
            continue;
        }
        let target = directory.join(one.path.file_name().unwrap_or_default());
        let mut copied = File::create(&target)?;
        io::copy(&mut File::open(&one.path)?.take(len), &mut copied)?;
        copied.sync_all()?;
    }
    Ok(())
}

/// Checks that the backup has the configured logs. Only the pools may differ, and the larger one
/// counts. A log cannot be renamed, because each block contains the log's id.
fn check_same_logs(backup: &Backup, config: &Config) -> Result<(), RestoreError> {
    let (logs, cluster) = (&backup.logs()?[..], &config.cluster);
    if let Some(last) = logs.last().filter(|_| config.may_have_streams()) {
        cluster.raise_log_count(last.shard.0 + 1);
    }
    let mut ours: Vec<LogId> = config.cluster.logs().collect();
    ours.sort_unstable();
    let has_grown = cluster.stream_shards() > 0 && ours.starts_with(logs);
    if backup.shards() == cluster.shards && (ours == logs || has_grown) {
        return Ok(());
    }
    let names = |logs: &[LogId]| match logs {
        [first, .., last] => format!("{first} to {last}, {} logs", logs.len()),
        logs => logs.iter().map(LogId::to_string).collect(),
    };
    let value = format!("{} ({})", config.cluster.id, names(&ours));
    let rule = format!(
        "the new cluster must have the logs of the backup, which are {}",
        names(logs)
    );
    let fix = "take cluster.id, cluster.kind and cluster.shards, and in a mesh the ids of the \
                nodes, from the configuration of the old cluster; in a star, take star.origin too";
    Err(ConfigError::new("cluster.id", value, &rule, fix).into())
}

/// Refuses a directory that holds anything but what an interrupted restore left.
fn check_empty(directory: &Path) -> Result<(), RestoreError> {
    let entries = entries(directory)?;
    let identity = fs::read(directory.join("node.toml"));
    let is_ours = identity.is_ok_and(|text| text == UNFINISHED.as_bytes());
    match entries.first() {
        Some(first) if !is_ours => {
            let value = format!("{} (it holds {})", directory.display(), first.display());
            let rule = "a backup is restored into an empty directory only";
            let fix = "name another directory, or move away its contents; to restore one lost \
                       shard of a running cluster, pass --shard";
            Err(ConfigError::new("node.data_dir", value, rule, fix).into())
        }
        _ => Ok(()),
    }
}

/// Removes the files that a restore created, except `node.toml`.
fn clear(directory: &Path) -> io::Result<()> {
    for path in entries(directory)? {
        if path.is_dir() {
            fs::remove_dir_all(&path)?;
        } else if !path.ends_with("node.toml") {
            fs::remove_file(&path)?;
        }
    }
    Ok(())
}

/// The entries of a directory, except the names in `IGNORED_NAMES`.
fn entries(directory: &Path) -> io::Result<Vec<PathBuf>> {
    let mut found = Vec::new();
    let listed = match fs::read_dir(directory) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(found),
        listed => listed?,
    };
    for entry in listed {
        let path = entry?.path();
        if !IGNORED_NAMES.iter().any(|name| path.ends_with(name)) {
            found.push(path);
        }
    }
    Ok(found)
}
