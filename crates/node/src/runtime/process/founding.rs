//! Decides whether a start may found a cluster.
//!
//! An empty data directory is more often a lost disk, or a volume that is not mounted, than a new
//! cluster. A cluster founded there would reuse the offsets of acknowledged records. So only
//! `serve --new-cluster` founds one. Without it, a single node refuses to start, and a node with
//! peers waits for a peer that has data (`runtime/cluster/members.rs`).
//!
//! The flag is refused once the cluster exists, so that it cannot stay in a service's command line.

use super::options::ServeOptions;
use crate::atomic_file;
use crate::config::{Config, ConfigError};
use crate::datadir::files::refused_file;
use crate::datadir::identity;
use std::{fs, io};

/// Keeps the flag in force across restarts, until the nodes of a new cluster have met.
const MARK: &str = "founding";

/// Whether this start may found a cluster. Refuses a start that must not happen. Changes nothing.
pub(crate) fn check(config: &Config, options: &ServeOptions) -> Result<bool, ConfigError> {
    let directory = &config.node.data_dir;
    if options.new_cluster {
        let (rule, fix) = if config.cluster.join {
            (
                "a node with cluster.join never founds a cluster".to_owned(),
                "start without the flag; if all disks are lost, see `millrace restore --help`",
            )
        } else if !is_unused(config) {
            (
                format!("{} belongs to a cluster already", directory.display()),
                "start without the flag, which is only for the first start",
            )
        } else {
            return Ok(true);
        };
        return Err(ConfigError::new("--new-cluster", true, rule, fix));
    }
    if options.new_member || !needs_flag(config) {
        return Ok(true);
    }
    if !config.cluster.is_alone() {
        return Ok(false);
    }
    let absolute = std::path::absolute(directory).unwrap_or_else(|_| directory.clone());
    Err(ConfigError::new(
        "node.data_dir",
        absolute.display(),
        "it holds no log, and a start there would begin again at offset 0",
        "for a new cluster, start once with `millrace serve --new-cluster`; else mount the volume, \
         correct the path, or run `millrace restore --from BACKUP`",
    ))
}

/// Whether only a start with `--new-cluster` can found a cluster in this directory.
pub fn needs_flag(config: &Config) -> bool {
    let directory = &config.node.data_dir;
    let is_marked = directory.join(MARK).exists() && identity::exists_in(directory);
    // A node with `star.join` takes its logs from the star, so it never begins at offset 0.
    let may_wait = config.cluster.join || !config.star.join.is_empty();
    !may_wait && !is_marked && is_unused(config)
}

/// Whether the directory has never been part of a cluster.
fn is_unused(config: &Config) -> bool {
    let membership = identity::membership(config);
    let has_list = membership.as_ref().is_ok_and(|it| !it.list.is_none());
    match membership {
        Ok(membership) if !config.cluster.is_alone() => membership.is_new && !has_list,
        _ => !has_list && !identity::has_logs(config),
    }
}

/// Remembers `--new-cluster` while the cluster is not founded, and forgets it afterwards.
pub(crate) fn record(config: &Config, options: &ServeOptions) -> Result<(), ConfigError> {
    let path = config.node.data_dir.join(MARK);
    let recorded = if options.new_cluster && !config.cluster.is_alone() {
        atomic_file::write(&path, b"")
    } else if is_unused(config) && !needs_flag(config) {
        Ok(())
    } else {
        fs::remove_file(&path).or_else(|error| match error.kind() {
            io::ErrorKind::NotFound => Ok(()),
            _ => Err(error),
        })
    };
    recorded.map_err(|error| refused_file(&path, &error, "must be writable"))
}
