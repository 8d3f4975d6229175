//! The identity of a data directory: `node.toml`, `members.toml` and the lock.
//!
//! `node.toml` records the node id, the cluster and the number of shards. It also lists the
//! finalized capabilities: the features that every node must have (`wire/capability.rs`). That list
//! only grows. The file is read first, so an outdated binary exits before it touches a log.
//!
//! `members.toml` holds the disk's id and the members (`wire/disks.rs`). It is a separate file so
//! that older versions can still read `node.toml` until the cluster is finalized. The lock
//! (`flock`) admits one process at a time and is released when that process ends.

use super::files::{create_directory, parse_log_directory, rename_new, sync_directory};
use crate::atomic_file;
use crate::config::{Config, ConfigError, Kind};
use crate::limits::CHECKPOINT_COPY;
use crate::types::{LogId, NodeId};
use crate::wire::capability::Capabilities;
use crate::wire::checkpoint::{self, Checkpoint};
use crate::wire::disks::{Member, Membership, Standing};
use rustix::fs::{FlockOperation, flock};
use serde::{Deserialize, Serialize};
use std::fs::{self, File, OpenOptions, TryLockError};
use std::io::{self, Write};
use std::path::Path;
use std::time::{Duration, Instant};

/// How long to wait for the lock. A killed process keeps it until its in-flight writes end. If the
/// lock is still held after this time, another process is assumed to be running.
const LOCK_TIMEOUT: Duration = Duration::from_secs(2);

/// The file that identifies this disk and the cluster's member disks.
const MEMBERS: &str = "members.toml";

/// Version of everything in the directory.
const FORMAT: u32 = 1;

#[derive(Debug, Deserialize, PartialEq, Eq, Serialize)]
#[serde(deny_unknown_fields)]
struct Identity {
    format: u32,
    cluster: u32,
    node: u32,
    shards: u16,
    /// The kind of cluster. A file without this field means `set`.
    #[serde(default = "set")]
    kind: String,
    /// Names of the capabilities that the cluster is finalized with.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    finalized: Vec<String>,
}

fn set() -> String {
    Kind::Set.name().to_owned()
}

/// `members.toml`. Numbers are hexadecimal, as `millrace status` shows them.
#[derive(Debug, Deserialize, Serialize)]
struct Members {
    format: u32,
    disk: String,
    /// The disk is blank.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    new: bool,
    #[serde(default, skip_serializing_if = "String::is_empty")]
    cluster: String,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    members: Vec<Row>,
}

#[derive(Debug, Deserialize, Serialize)]
struct Row {
    node: u32,
    disk: String,
    generation: u32,
    #[serde(default, skip_serializing_if = "String::is_empty")]
    address: String,
}

/// Whether a process uses the directory. Changes nothing.
pub fn is_in_use(directory: &Path) -> bool {
    let file = File::open(directory.join("lock"));
    file.is_ok_and(|file| matches!(file.try_lock(), Err(TryLockError::WouldBlock)))
}

/// Locks the directory for this process. The lock lasts while the returned file is open.
pub fn lock(directory: &Path) -> Result<File, ConfigError> {
    let fail = |value: String, rule: &str, fix: &str| {
        Err(ConfigError::new("node.data_dir", value, rule, fix))
    };
    let path = directory.join("lock");
    let file = OpenOptions::new()
        .create(true)
        .truncate(false)
        .write(true)
        .open(&path);
    let file = match file {
        Ok(file) => file,
        Err(error) => {
            let value = format!("{} ({error})", path.display());
            return fail(value, "its lock must be writable", "correct its owner");
        }
    };
    let until = Instant::now() + LOCK_TIMEOUT;
    loop {
        if flock(&file, FlockOperation::NonBlockingLockExclusive).is_ok() {
            return Ok(file);
        }
        if Instant::now() >= until {
            break;
        }
        std::thread::sleep(Duration::from_millis(5));
    }
    let value = directory.display().to_string();
    let rule = "one process at a time may use a data directory; another process holds the lock \
                or still has writes in flight";
    fail(value, rule, "stop that process, or name another directory")
}

/// Checks that the directory belongs to the configured node. Records the identity if there is none
/// and `write` is set. Returns the cluster's finalized capabilities, or an error if this version
/// does not know them.
pub fn check(config: &Config, write: bool) -> Result<Capabilities, ConfigError> {
    let directory = &config.node.data_dir;
    let ours = of(config, Capabilities::NONE);
    let path = directory.join("node.toml");
    let fail = |error: &dyn std::fmt::Display, rule: &str, fix: &str| {
        let value = format!("{} ({error})", path.display());
        ConfigError::new("node.data_dir", value, rule, fix)
    };
    match fs::read_to_string(&path) {
        Ok(text) => {
            let found: Identity = toml::from_str(&text).map_err(|error| {
                let fix = "restore it from what `millrace status` last said";
                fail(&error.message(), "node.toml must be as it was written", fix)
            })?;
            compare(directory, &found, &ours)?;
            let finalized = finalized(&path, &found)?;
            check_origin(config)?;
            check_join(config)?;
            check_members(config, write)?;
            Ok(finalized)
        }
        Err(error) if error.kind() == io::ErrorKind::NotFound => {
            check_origin(config)?;
            check_join(config)?;
            if !write {
                return Ok(Capabilities::NONE);
            }
            // Write members.toml first. If a crash left only node.toml, this blank directory would
            // look like a used one from an older version.
            check_members(config, true)?;
            let written = create_identity(directory, &ours);
            written.map(|()| Capabilities::NONE).map_err(|error| {
                fail(
                    &error,
                    "node.toml must be writable",
                    "correct its owner or its disk",
                )
            })
        }
        Err(error) => Err(fail(
            &error,
            "node.toml must be readable",
            "correct its owner or its disk",
        )),
    }
}

/// In a cluster of kind `set`, refuses a directory whose logs all have another origin than the
/// configured one. The node would ignore those logs and start empty ones beside them.
fn check_origin(config: &Config) -> Result<(), ConfigError> {
    let (directory, ours) = (&config.node.data_dir, config.cluster.origin);
    let entries = fs::read_dir(directory).into_iter().flatten().flatten();
    let logs = entries.filter_map(|entry| parse_log_directory(entry.file_name().to_str()?));
    let origins: Vec<_> = logs.map(|log| log.origin).collect();
    match origins.first() {
        Some(theirs) if config.cluster.kind == Kind::Set && !origins.contains(&ours) => {
            let rule = format!("the logs in {} have origin {theirs}", directory.display());
            let fix = "restore the [star] settings and cluster.id that they were written with, or \
                       name an empty data directory";
            Err(ConfigError::new("star.origin", ours, rule, fix))
        }
        _ => Ok(()),
    }
}

/// Refuses `star.join` if this cluster wrote its logs outside any star. Joining would turn them
/// into mirrors of a primary that does not share their history.
fn check_join(config: &Config) -> Result<(), ConfigError> {
    let (directory, join) = (&config.node.data_dir, &config.star.join);
    if join.is_empty() || config.cluster.origin != config.cluster.id {
        return Ok(());
    }
    // Recovery reports checkpoints that cannot be read.
    let copies = |log: LogId| -> Vec<Checkpoint> {
        let bytes =
            fs::read(directory.join(log.to_string()).join("checkpoint")).unwrap_or_default();
        bytes
            .chunks(CHECKPOINT_COPY)
            .filter_map(checkpoint::read)
            .collect()
    };
    let saved: Vec<Checkpoint> = config.cluster.logs().flat_map(copies).collect();
    let was_led = saved.iter().any(|copy| copy.promised.0 > 0);
    if !was_led || saved.iter().any(|copy| copy.topology.is_some()) {
        return Ok(());
    }
    let rule = format!(
        "{} holds this cluster's own logs, and they know of no star",
        directory.display()
    );
    let fix = "remove star.join until `millrace star apply` has reached this node; a new \
               secondary needs an empty data directory";
    Err(ConfigError::new(
        "star.join",
        format!("{join:?}"),
        rule,
        fix,
    ))
}

/// Whether `members.toml` can be read; writes it if there is none and `write` is set.
fn check_members(config: &Config, write: bool) -> Result<(), ConfigError> {
    let path = config.node.data_dir.join(MEMBERS);
    let made = || -> io::Result<()> {
        if path.exists() {
            return standing(config).map(|_| ());
        }
        if !write {
            return Ok(());
        }
        let standing = Standing {
            node: config.node.id,
            disk: random()?,
            // The first vote with a peer clears `is_new`. A single node has no peer, so it never
            // counts as new.
            is_new: is_blank(config)? && config.cluster.nodes.len() > 1,
            membership: Membership::default(),
        };
        write_standing(config, &standing)
    };
    made().map_err(|error| {
        let value = format!("{} ({error})", path.display());
        let rule = "members.toml must be readable and as it was written";
        let fix = "correct its owner or its disk; if it is damaged, start this node with an empty \
                    data directory while all others run";
        ConfigError::new("node.data_dir", value, rule, fix)
    })
}

/// Whether the directory was never used: it has neither a `node.toml` nor a log.
fn is_blank(config: &Config) -> io::Result<bool> {
    let directory = &config.node.data_dir;
    let mut names = config.cluster.logs().map(|log| log.to_string());
    let has_log = names.any(|name| directory.join(name).exists());
    Ok(!has_log && !directory.join("node.toml").try_exists()?)
}

/// A random number that is not 0.
pub(crate) fn random() -> io::Result<u64> {
    let mut bytes = [0; 8];
    getrandom::fill(&mut bytes).map_err(|error| io::Error::other(error.to_string()))?;
    Ok(u64::from_le_bytes(bytes).max(1))
}

/// What `members.toml` says.
pub(crate) fn standing(config: &Config) -> io::Result<Standing> {
    let text = fs::read_to_string(config.node.data_dir.join(MEMBERS))?;
    let found: Members =
        toml::from_str(&text).map_err(|error| io::Error::other(error.message().to_owned()))?;
    let number = |text: &str| u64::from_str_radix(text, 16).map_err(io::Error::other);
    if found.format != FORMAT {
        return Err(io::Error::other("a newer version wrote it"));
    }
    let mut members = Vec::new();
    for row in &found.members {
        members.push(Member {
            node: NodeId(row.node),
            generation: row.generation,
            disk: number(&row.disk)?,
            address: row.address.clone(),
        });
    }
    let cluster = if found.cluster.is_empty() {
        0
    } else {
        number(&found.cluster)?
    };
    Ok(Standing {
        node: config.node.id,
        disk: number(&found.disk)?,
        is_new: found.new,
        membership: Membership { cluster, members },
    })
}

/// Writes `members.toml`, durably.
pub(crate) fn write_standing(config: &Config, standing: &Standing) -> io::Result<()> {
    let Standing {
        node: _,
        disk,
        is_new,
        membership,
    } = standing;
    let row = |member: &Member| Row {
        node: member.node.0,
        disk: format!("{:016x}", member.disk),
        generation: member.generation,
        address: member.address.clone(),
    };
    let members = Members {
        format: FORMAT,
        disk: format!("{disk:016x}"),
        new: *is_new,
        cluster: match membership.is_none() {
            true => String::new(),
            false => format!("{:016x}", membership.cluster),
        },
        members: membership.members.iter().map(row).collect(),
    };
    let directory = &config.node.data_dir;
    create_directory(directory)?;
    let text = toml::to_string(&members).map_err(io::Error::other)?;
    atomic_file::write(&directory.join(MEMBERS), text.as_bytes())
}

/// The identity that a node with this configuration records.
fn of(config: &Config, finalized: Capabilities) -> Identity {
    Identity {
        format: FORMAT,
        cluster: config.cluster.id.0,
        node: config.node.id.0,
        shards: config.cluster.shards,
        kind: config.cluster.kind.name().to_owned(),
        finalized: finalized.names(),
    }
}

/// The finalized capabilities recorded in a directory.
fn finalized(path: &Path, found: &Identity) -> Result<Capabilities, ConfigError> {
    let names = found.finalized.iter().map(String::as_str);
    Capabilities::from_names(names).map_err(|name| {
        let value = format!("{} (finalized with {name})", path.display());
        let rule = format!(
            "a node must support every finalized capability, and millrace {} does not know this \
             one",
            env!("CARGO_PKG_VERSION")
        );
        let fix = "start the version that finalized the cluster, or a newer one; nothing was \
                    changed";
        ConfigError::new("node.data_dir", value, &rule, fix)
    })
}

/// Durably records the finalized capabilities. This process must hold the directory lock.
pub(crate) fn finalize(config: &Config, capabilities: Capabilities) -> io::Result<()> {
    let directory = &config.node.data_dir;
    let text = toml::to_string(&of(config, capabilities)).map_err(io::Error::other)?;
    atomic_file::write(&directory.join("node.toml"), text.as_bytes())
}

fn compare(directory: &Path, found: &Identity, ours: &Identity) -> Result<(), ConfigError> {
    let facts = |identity: &Identity| {
        let Identity {
            format,
            cluster,
            node,
            shards,
            kind,
            finalized: _,
        } = identity;
        [
            ("format", "the version of millrace", format.to_string()),
            ("cluster", "cluster.id", cluster.to_string()),
            ("kind", "cluster.kind", kind.clone()),
            ("node", "node.id", node.to_string()),
            ("shards", "cluster.shards", shards.to_string()),
        ]
    };
    for ((what, key, theirs), (_, _, ours)) in facts(found).into_iter().zip(facts(ours)) {
        if theirs != ours {
            let directory = directory.display();
            let value = format!("{directory} (its {what} is {theirs}, {key} is {ours})");
            let rule = "a data directory belongs to one node of one cluster";
            let fix = format!("name another directory or correct {key}");
            return Err(ConfigError::new("node.data_dir", value, rule, fix));
        }
    }
    Ok(())
}

/// Durably creates `node.toml`. Fails if the file exists.
fn create_identity(directory: &Path, identity: &Identity) -> io::Result<()> {
    create_directory(directory)?;
    let text = toml::to_string(identity).map_err(io::Error::other)?;
    let temporary = directory.join("node.toml.new");
    atomic_file::stage(&temporary, |file| file.write_all(text.as_bytes()))?;
    rename_new(&temporary, &directory.join("node.toml"))?;
    sync_directory(directory)
}
