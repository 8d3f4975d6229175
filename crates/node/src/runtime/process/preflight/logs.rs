//! Compares the directories of the logs with the configuration and with this user's rights.
//!
//! Nothing is changed, so these checks are safe while a node runs. `offline/trial.rs` tries the
//! recovery of the logs.

use crate::config::{Config, ConfigError, NodeList};
use crate::datadir::files::refused_file;
use crate::datadir::filesystem::check_same_mount;
use crate::datadir::identity;
use millrace_engine::shard::least_remembered;
use millrace_wire::checkpoint::{self, Checkpoint};
use millrace_wire::code::Code;
use millrace_wire::limits::{BLOCK_HEADER, CHECKPOINT_COPY, PRODUCERS};
use millrace_wire::types::{LogId, NodeId, padded};
use rustix::fs::{Access, AtFlags, CWD, accessat};
use std::fs;
use std::io;
use std::path::{Path, PathBuf};

/// Refuses a removed node, and a list of nodes that no log was created with. With such a list,
/// recovery would close every log.
pub fn stored_members(config: &Config) -> Result<(), ConfigError> {
    if identity::has_removed(config, config.node.id) {
        let (rule, fix) = (Code::Removed.text(), Code::Removed.fix());
        return Err(ConfigError::new("node.id", config.node.id, rule, fix));
    }
    identity::check(config, false)?;
    check_settings(config)?;
    let list = identity::node_list(config);
    admits_peers(config, &list)?;
    if identity::follows_list(config) {
        return Ok(());
    }
    // Recovery reports checkpoints that cannot be read.
    let members_of = |log: LogId| {
        let bytes = fs::read(directory_of(config, log).join("checkpoint")).ok()?;
        let copy = bytes.chunks(CHECKPOINT_COPY).find_map(checkpoint::read);
        let is_fixed = |it: &Checkpoint| it.roster.is_none() && !it.members.is_empty();
        copy.filter(is_fixed).map(|copy| copy.members)
    };
    let (ours, mut theirs) = (list.ids(), None);
    for stored in config.cluster.logs().filter_map(members_of) {
        if stored == ours {
            return Ok(());
        }
        theirs = Some(stored);
    }
    let Some(theirs) = theirs else {
        return Ok(());
    };
    let ids = |nodes: &[NodeId]| {
        let ids: Vec<String> = nodes.iter().map(NodeId::to_string).collect();
        format!("nodes {}", ids.join(", "))
    };
    let rule = format!(
        "the logs in {} were created for {}, and an edit cannot change that",
        config.node.data_dir.display(),
        ids(&theirs)
    );
    let fix = "restore the former [[cluster.nodes]]; add and remove nodes with `millrace resize`";
    Err(ConfigError::new("cluster.nodes", ids(ours), rule, fix))
}

/// Refuses settings with which this node would refuse all its peers. The configuration's own check
/// misses them if the file names no other node.
fn admits_peers(config: &Config, list: &NodeList) -> Result<(), ConfigError> {
    if config.admits_nodes() || !list.has_peers() {
        return Ok(());
    }
    let rule = "with access.file or tls.mode = \"require\", the cluster's other nodes must prove \
                who they are";
    let fix = "set it as on the other nodes, or set tls.node_ca_file with tls.mode = \"require\"";
    Err(ConfigError::new(
        "cluster.secret_file",
        "(not set)",
        rule,
        fix,
    ))
}

/// Checks that this user may use the lock, the spare segments and the files of all logs.
pub fn usable_files(config: &Config) -> Result<(), ConfigError> {
    let data = &config.node.data_dir;
    usable(&data.join("lock"), may_change)?;
    let logs = config.cluster.logs().map(|log| directory_of(config, log));
    for directory in logs.chain([data.join("spare")]) {
        usable(&directory, may_change)?;
        usable(&directory, check_same_mount)?;
        usable(&directory, |path| fs::read_dir(path).map(drop))?;
        let files = fs::read_dir(&directory).into_iter().flatten().flatten();
        for file in files.filter(|file| is_of_node(&file.path())) {
            usable(&file.path(), may_change)?;
        }
    }
    Ok(())
}

/// A warning if the blocks are too small for a full table of producers.
pub fn few_producers(config: &Config) -> Option<String> {
    let (block, batch) = (config.log.max_block_bytes, config.log.max_batch_bytes);
    let count = least_remembered(padded(block.max(BLOCK_HEADER + batch)));
    (count < PRODUCERS).then(|| {
        format!(
            "a log may remember only {count} producers instead of {PRODUCERS}, so with more of \
             them a retry has an unknown outcome; fix: raise log.max_block_bytes to 262144"
        )
    })
}

fn directory_of(config: &Config, log: LogId) -> PathBuf {
    config.node.data_dir.join(log.to_string())
}

/// A node leaves other files alone.
fn is_of_node(path: &Path) -> bool {
    let has_end = |end: &&str| path.extension().is_some_and(|it| it == *end);
    path.ends_with("checkpoint") || ["seg", "dense", "ready", "dirty"].iter().any(has_end)
}

fn may_change(path: &Path) -> io::Result<()> {
    let access = Access::READ_OK | Access::WRITE_OK;
    Ok(accessat(CWD, path, access, AtFlags::EACCESS)?)
}

/// A missing file passes: a start creates it, or a running node has just removed it.
fn usable(path: &Path, test: fn(&Path) -> io::Result<()>) -> Result<(), ConfigError> {
    match test(path) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => {
            Err(refused_file(path, &error, "must be readable and writable"))
        }
        _ => Ok(()),
    }
}

/// Refuses settings that do not fit whether the list has a layout.
fn check_settings(config: &Config) -> Result<(), ConfigError> {
    let directory = config.node.data_dir.display();
    let membership = identity::membership(config).ok();
    let has_layout = membership.as_ref().is_some_and(|it| it.list.has_layout());
    if has_layout && config.cluster.is_fixed {
        let rule = format!(
            "{directory} belongs to a cluster that can move its shards, and so needs elections"
        );
        return Err(ConfigError::new(
            "cluster.election",
            false,
            rule,
            "remove it",
        ));
    }
    let layout = membership.as_ref().and_then(|it| it.list.layout.as_ref());
    let first = config.first_layout();
    if let (Some(bucket), Some(layout)) = (&config.bucket, layout.or(first.as_ref()))
        && usize::from(layout.copies) < layout.places.len()
        && !config
            .node
            .data_dir
            .join(bucket.folder_of(bucket.stream))
            .exists()
    {
        let rule = "a bucket reads every shard on its own node, and this cluster spreads them";
        let fix = "remove it, or keep a copy of each shard on every node";
        return Err(ConfigError::new("bucket.name", &bucket.name, rule, fix));
    }
    let has_list = membership.as_ref().is_some_and(|it| !it.list.is_none());
    let is_used = membership.is_some_and(|it| !it.is_new && !it.is_lost());
    let rule = format!("{directory} belongs to a cluster whose nodes are configured by hand");
    match config.cluster.first_copies() {
        _ if has_layout => Ok(()),
        Some(copies) if has_list => {
            let fix = "remove cluster.copies; `millrace resize` changes the copies of a cluster";
            Err(ConfigError::new("cluster.copies", copies, rule, fix))
        }
        _ if config.cluster.join && is_used => {
            let fix = "keep this node's former configuration, without cluster.join, until \
                       `millrace resize` has reached it; a new node needs an empty directory";
            Err(ConfigError::new("cluster.join", true, rule, fix))
        }
        _ => Ok(()),
    }
}
