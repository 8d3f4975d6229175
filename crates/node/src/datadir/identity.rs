//! The identity of a data directory: `node.toml`, `members.toml` and the lock.
//!
//! `node.toml` records the node id, the cluster and the number of shards. It also lists the
//! finalized capabilities: the features that every node must have (`wire/src/capability.rs`). That
//! list only grows, and a start adds those of release 0.4. The file is read first, so an outdated
//! binary exits before it touches a log.
//!
//! Both files have a checksum (`wire/src/sealed.rs`). A damaged `node.toml` is written again if
//! what is left of it proves its contents. `members.rs` has the format of `members.toml`. The lock
//! (`flock`) admits one process at a time and is released when that process ends.

use super::files::{create_directory, parse_log_directory, rename_new, sync_directory};
use super::members::{self, Found, OLD_START};
use crate::atomic_file;
use crate::config::{Config, ConfigError, Kind, NodeList};
use millrace_engine::membership;
use millrace_wire::capability::{Capabilities, Capability};
use millrace_wire::checkpoint::{self, Checkpoint};
use millrace_wire::limits::CHECKPOINT_COPY;
use millrace_wire::membership::layout::{Change, Place};
use millrace_wire::membership::list::{MemberList, Membership, Proof};
use millrace_wire::sealed::{self, Contents};
use millrace_wire::types::{LogId, NodeId};
use rustix::fs::{FlockOperation, flock};
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::fs::{self, File, OpenOptions};
use std::io::{self, Write};
use std::path::Path;
use std::time::{Duration, Instant};

/// How long to wait for the lock. A killed process keeps it until its in-flight writes end. If the
/// lock is still held after this time, another process is assumed to be running.
const LOCK_TIMEOUT: Duration = Duration::from_secs(2);

/// Begins the line of `node.toml` with a copy of the disk's number. The line is a comment, because
/// release 0.4 refuses unknown keys.
const DISK_LINE: &str = "# disk ";

/// The way out if `node.toml` is damaged and nothing proves its contents.
const REMOVE_FIX: &str = "remove node.toml and start the node";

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

/// Whether a process uses the directory, and goes on doing so for as long as a start would wait.
/// Changes nothing.
pub fn is_in_use(directory: &Path) -> bool {
    File::open(directory.join("lock")).is_ok_and(|file| !await_lock(&file))
}

fn await_lock(file: &File) -> bool {
    let until = Instant::now() + LOCK_TIMEOUT;
    while flock(file, FlockOperation::NonBlockingLockExclusive).is_err() {
        if Instant::now() >= until {
            return false;
        }
        std::thread::sleep(Duration::from_millis(5));
    }
    true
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
    if await_lock(&file) {
        return Ok(file);
    }
    let value = directory.display().to_string();
    let rule = "one process at a time may use a data directory; another process holds the lock \
                or still has writes in flight";
    fail(value, rule, "stop that process, or name another directory")
}

/// Locks the directory for a process that will change its logs, and replays its journals. Returns
/// the lock, and the numbers of the journals that could not be replayed for every log.
pub fn take_over(config: &Config) -> Result<(File, BTreeSet<u8>), ConfigError> {
    let directory = &config.node.data_dir;
    let lock = lock(directory)?;
    check(config, false)?;
    let kept = super::journal::replay(directory).map_err(|error| {
        super::files::refused_file(directory, &error, "its journals must be replayed")
    })?;
    Ok((lock, kept))
}

/// Checks that the directory belongs to the configured node. Records the identity if there is none
/// and `write` is set. Returns the cluster's finalized capabilities, which include those of release
/// 0.4, or an error if this version does not know them.
pub fn check(config: &Config, write: bool) -> Result<Capabilities, ConfigError> {
    let directory = &config.node.data_dir;
    let path = directory.join("node.toml");
    let unusable = |error: io::Error| {
        let value = format!("{} ({error})", path.display());
        let rule = "node.toml must be readable and writable";
        ConfigError::new(
            "node.data_dir",
            value,
            rule,
            "correct its owner or its disk",
        )
    };
    let stored = match fs::read(&path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => None,
        read => Some(read.map_err(unusable)?),
    };
    let mut recorded = Capabilities::NONE;
    if let Some(bytes) = &stored {
        let found = parse(config, &path, bytes)?;
        let compared = compare(directory, &found, &of(config, Capabilities::NONE));
        let known = compared.and_then(|()| finalized(&path, &found));
        recorded = known.map_err(|mut error| {
            if matches!(sealed::read(bytes, OLD_START), Contents::Unchecked(_)) {
                error.fix += &format!("; if it is node.toml that is wrong, {REMOVE_FIX}");
            }
            error
        })?;
    }
    let mut capabilities = recorded.with(Capabilities::RELEASED);
    // A single node founds its cluster with this start.
    if config.cluster.is_alone() && is_blank(config).map_err(unusable)? {
        capabilities = Capabilities::HERE;
    }
    check_origin(config)?;
    check_join(config)?;
    // Write members.toml first. If a crash left only node.toml, this blank directory would look
    // like a used one.
    let disk = check_members(config, write)?;
    let file = sealed::write(&text_of(config, capabilities, disk));
    match stored {
        None if write => create_identity(directory, &file).map_err(unusable)?,
        Some(bytes) if write && bytes != file.as_bytes() => {
            // A node with a full disk must start all the same.
            if let Err(error) = atomic_file::write(&path, file.as_bytes()) {
                tracing::warn!("{}", unusable(error));
            }
            log_new_formats(config, capabilities.without(recorded));
        }
        _ => {}
    }
    Ok(capabilities)
}

/// Tells the operator what begins with the capabilities that a start has `added` to `node.toml`.
fn log_new_formats(config: &Config, added: Capabilities) {
    if added.is_empty() {
        return;
    }
    let mut text = "all formats of millrace 0.4 are on from now on".to_owned();
    if added.has(Capability::CompactRecords) {
        text += "; producers write compact batches, so readers need millrace 0.4 or later";
    }
    if added.has(Capability::PackedSegments) && config.log.pack {
        text += "; sealed segments are packed, so the disk holds more files: check the limit on \
                 open files";
    }
    if added.has(Capability::ShortSegments) {
        text += "; age limits also trim quiet streams";
    }
    tracing::warn!(added = added.names().join(" "), "{text}");
}

/// Makes this node the only member of a new cluster. The directory must be locked, and have no
/// identity yet. A configuration with `cluster.join` gets a cluster in no other way.
pub(crate) fn found(config: &Config) -> io::Result<()> {
    members::write(config, &only_member(config, random()?)?)?;
    finalize(config, Capabilities::HERE)
}

/// The first list of a cluster that a command has founded on this disk.
fn only_member(config: &Config, disk: u64) -> io::Result<Membership> {
    let mut membership = without_list(config, disk, Proof::Checked);
    let place = Place {
        address: config.node.public_address.clone(),
        rack: String::new(),
    };
    let change = Change {
        copies: 1,
        nodes: vec![(membership.node, place, None)],
        ..Change::default()
    };
    membership.list = membership::changed(&membership, &change).map_err(io::Error::other)?;
    Ok(membership)
}

/// Whether neither the configuration nor any log of a founder names another node. No peer could
/// then supply a lost list, and none could contradict the first one.
fn is_lone_founder(config: &Config) -> bool {
    let is_only_here = |log| {
        let newest = checkpoints(config, log)
            .into_iter()
            .max_by_key(|it| it.sequence);
        newest.is_some_and(|it| it.members == [config.node.id])
    };
    config.cluster.join && !node_list(config).has_peers() && config.cluster.logs().all(is_only_here)
}

/// The sound copies of a log's checkpoint. Recovery reports those that cannot be read.
pub(crate) fn checkpoints(config: &Config, log: LogId) -> Vec<Checkpoint> {
    let path = config
        .node
        .data_dir
        .join(log.to_string())
        .join("checkpoint");
    let bytes = fs::read(path).unwrap_or_default();
    bytes
        .chunks(CHECKPOINT_COPY)
        .filter_map(checkpoint::read)
        .collect()
}

/// The damage that the next start would repair, one line for each file.
pub fn warnings(config: &Config) -> Vec<String> {
    let stored = fs::read(config.node.data_dir.join("node.toml"));
    let is_damaged = |bytes: Vec<u8>| matches!(sealed::read(&bytes, OLD_START), Contents::Damaged);
    let mut found = Vec::new();
    if stored.is_ok_and(is_damaged) {
        found.push("node.toml is damaged, and a start writes it again".to_owned());
    }
    if !config.cluster.is_alone() && membership(config).is_ok_and(|it| it.is_lost()) {
        found.push(lost_list(config));
    }
    found
}

/// What a damaged `members.toml` means for the node.
pub(crate) fn lost_list(config: &Config) -> String {
    if is_lone_founder(config) {
        return "members.toml is damaged or missing, and a start writes it again".to_owned();
    }
    // The configuration of a node that has joined need not list all nodes.
    let peers = if config.cluster.join {
        "most".to_owned()
    } else {
        node_list(config).ids().len().div_ceil(2).to_string()
    };
    format!(
        "members.toml is damaged or missing: this node takes no part until {peers} other nodes \
         have sent their member lists; fix: none if they run, else start them"
    )
}

/// The identity in the bytes of `node.toml`.
fn parse(config: &Config, path: &Path, bytes: &[u8]) -> Result<Identity, ConfigError> {
    let why = match sealed::read(bytes, OLD_START) {
        Contents::Checked(text) | Contents::Unchecked(text) => match toml::from_str(text) {
            Ok(found) => return Ok(found),
            Err(error) => error.message().to_owned(),
        },
        Contents::Damaged => {
            if let Some(found) = reconstruct(config, bytes) {
                let path = path.display();
                tracing::warn!(%path, "this file is damaged; a start of the node repairs it");
                return Ok(found);
            }
            let text = String::from_utf8_lossy(bytes);
            let start: String = text.chars().take(60).collect();
            format!("it has no right checksum, and begins with {start:?}")
        }
    };
    let fix = if members::path(config).exists() {
        format!("make sure that this directory belongs to this node, {REMOVE_FIX}")
    } else {
        "if a restore was interrupted, run it again; else start with an empty directory".to_owned()
    };
    let value = format!("{} ({why})", path.display());
    let rule = "node.toml must be as it was written";
    Err(ConfigError::new("node.data_dir", value, rule, fix))
}

/// The identity in a damaged `node.toml`, if its checksum or its text is intact and is what this
/// node would have written with some set of finalized capabilities.
fn reconstruct(config: &Config, bytes: &[u8]) -> Option<Identity> {
    let Ok(Found::Sound(membership)) = members::read(config) else {
        return None;
    };
    // A cluster finalizes all that its oldest node knows. Compact records were once a choice.
    let (mut sets, mut known) = (vec![Capabilities::NONE], Capabilities::NONE);
    for capability in Capability::ALL {
        known = known.with((*capability).into());
        sets.extend([known.without(Capability::CompactRecords.into()), known]);
    }
    let fits = |set: &Capabilities| {
        let text = text_of(config, *set, Some(membership.disk));
        bytes.ends_with(text.as_bytes()) || bytes.starts_with(sealed::first_line(&text).as_bytes())
    };
    Some(of(config, sets.into_iter().rfind(fits)?))
}

/// `node.toml` after its checksum.
fn text_of(config: &Config, finalized: Capabilities, disk: Option<u64>) -> String {
    let keys = toml::to_string(&of(config, finalized));
    let line = disk.map(|disk| format!("{DISK_LINE}{disk:016x}\n"));
    keys.expect("numbers and strings are valid TOML") + &line.unwrap_or_default()
}

/// The copy of the disk's number, if `node.toml` is sound and has one.
fn copy_of_disk(config: &Config) -> Option<u64> {
    let bytes = fs::read(config.node.data_dir.join("node.toml")).ok()?;
    let Contents::Checked(text) = sealed::read(&bytes, OLD_START) else {
        return None;
    };
    let number = text.lines().find_map(|line| line.strip_prefix(DISK_LINE))?;
    u64::from_str_radix(number, 16).ok()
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
    let copies = |log| checkpoints(config, log);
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

/// Returns the disk's number. Creates `members.toml` for a disk without one if `write` is set.
fn check_members(config: &Config, write: bool) -> Result<Option<u64>, ConfigError> {
    let is_alone = config.cluster.is_alone();
    let made = || -> io::Result<Option<u64>> {
        let Some(mut membership) = find_membership(config)? else {
            if !write {
                return Ok(None);
            }
            let mut membership = without_list(config, random()?, Proof::Checked);
            // The first vote with a peer clears `is_new`. A single node has no peer, so it never
            // counts as new.
            membership.is_new = is_blank(config)? && !is_alone;
            return members::write(config, &membership).map(|()| Some(membership.disk));
        };
        if write && membership.is_lost() && is_lone_founder(config) {
            membership = only_member(config, membership.disk)?;
            members::write(config, &membership)?;
        }
        let needs_peers = !membership.list.is_none() || membership.is_lost() && !is_alone;
        if write && membership.proof != Proof::Checked && !needs_peers {
            membership.proof = Proof::Checked;
            // A node with a full disk must start all the same. The next start tries again.
            let _ = members::write(config, &membership);
        }
        Ok(Some(membership.disk))
    };
    made().map_err(|error| {
        let value = format!("{} ({error})", members::path(config).display());
        let rule = "members.toml must be readable and as it was written";
        let fix = match error.kind() {
            io::ErrorKind::InvalidData => {
                "start this node with an empty data directory while all others run"
            }
            io::ErrorKind::Unsupported => "start that version",
            _ => "correct its owner or its disk",
        };
        ConfigError::new("node.data_dir", value, rule, fix)
    })
}

/// Whether a node has started in this directory before.
pub fn exists_in(directory: &Path) -> bool {
    directory.join("node.toml").exists()
}

/// Whether the directory was never used: it has neither a `node.toml` nor a log.
fn is_blank(config: &Config) -> io::Result<bool> {
    Ok(!has_logs(config) && !config.node.data_dir.join("node.toml").try_exists()?)
}

/// Whether the directory has the folder of any log.
pub(crate) fn has_logs(config: &Config) -> bool {
    let mut names = config.cluster.logs().map(|log| log.to_string());
    names.any(|name| config.node.data_dir.join(name).exists())
}

/// A random number that is not 0.
pub fn random() -> io::Result<u64> {
    let mut bytes = [0; 8];
    getrandom::fill(&mut bytes).map_err(|error| io::Error::other(error.to_string()))?;
    Ok(u64::from_le_bytes(bytes).max(1))
}

/// What `members.toml` says. If that file is damaged or gone, the list is lost.
pub fn membership(config: &Config) -> io::Result<Membership> {
    find_membership(config)?.ok_or_else(|| io::ErrorKind::NotFound.into())
}

/// Whether the member list names the cluster's nodes, or the node waits for such a list.
pub fn follows_list(config: &Config) -> bool {
    config.cluster.needs_list() || membership(config).is_ok_and(|it| it.list.has_layout())
}

/// The cluster's nodes, as the data directory has them. A directory without a list has only the
/// configured ones, so a command that needs a majority must then ask those for their list.
pub fn node_list(config: &Config) -> NodeList {
    let stored = membership(config).map(|it| it.list);
    NodeList::new(config, &stored.unwrap_or_default())
}

/// The address of each other node that the configuration or the stored list names.
pub fn peer_addresses(config: &Config) -> Vec<String> {
    let list = node_list(config);
    let others = list.known().filter(|(node, _)| *node != config.node.id);
    others.map(|(_, address)| address.to_owned()).collect()
}

/// Whether the directory says that the cluster has removed `node`.
pub fn has_removed(config: &Config, node: NodeId) -> bool {
    membership(config).is_ok_and(|it| it.list.has_removed(node))
}

/// Whether a node was made to join others, and has no vote, roster or block yet. Its list may have
/// been empty, and then no peer would supply one.
fn has_only_waited(config: &Config) -> bool {
    let has_files = |log: LogId| {
        let entries = fs::read_dir(config.node.data_dir.join(log.to_string()));
        let has_segment = entries
            .into_iter()
            .flatten()
            .flatten()
            .any(|it| it.file_name() != "checkpoint");
        has_segment || !checkpoints(config, log).is_empty()
    };
    let has_peers = NodeList::new(config, &MemberList::default()).has_peers();
    config.cluster.join && has_peers && !config.cluster.logs().any(has_files)
}

/// `None` if the disk needs a number.
fn find_membership(config: &Config) -> io::Result<Option<Membership>> {
    let lost = |disk| {
        if has_only_waited(config) {
            Membership {
                is_new: true,
                ..without_list(config, disk, Proof::Checked)
            }
        } else {
            without_list(config, disk, Proof::Lost(BTreeSet::new()))
        }
    };
    match members::read(config)? {
        Found::Sound(membership) => Ok(Some(membership)),
        Found::Missing => Ok(copy_of_disk(config).map(lost)),
        Found::Damaged(legible) => match copy_of_disk(config).or(legible) {
            // No other node knows the number of a single node's disk.
            None if !config.cluster.is_alone() => {
                let why = "it is damaged, and the disk's number is lost";
                Err(io::Error::new(io::ErrorKind::InvalidData, why))
            }
            disk => Ok(disk.map(lost)),
        },
    }
}

fn without_list(config: &Config, disk: u64, proof: Proof) -> Membership {
    Membership {
        node: config.node.id,
        disk,
        is_new: false,
        list: MemberList::default(),
        proof,
        recoveries: Default::default(),
        is_shut_out: false,
    }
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
    let text = text_of(config, capabilities, Some(membership(config)?.disk));
    atomic_file::write(
        &directory.join("node.toml"),
        sealed::write(&text).as_bytes(),
    )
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
fn create_identity(directory: &Path, text: &str) -> io::Result<()> {
    create_directory(directory)?;
    let temporary = directory.join("node.toml.new");
    atomic_file::stage(&temporary, |file| file.write_all(text.as_bytes()))?;
    rename_new(&temporary, &directory.join("node.toml"))?;
    sync_directory(directory)
}
