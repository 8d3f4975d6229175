//! Erases the records of a node that its cluster has removed.
//!
//! `members.toml` and `node.toml` stay, as the note of the removal: with them the node never starts
//! again. `salvaged/` stays too, because no other node has what an operator moved there.

use super::files::sync_directory;
use super::identity;
use crate::config::Config;
use std::fs;
use std::io::{self, ErrorKind};

/// Does nothing unless the node was removed. Its cores must have stopped.
pub fn erase_if_removed(config: &Config) -> io::Result<()> {
    if !identity::has_removed(config, config.node.id) {
        return Ok(());
    }
    let mut names = Vec::from_iter(config.cluster.logs().map(|log| log.to_string()));
    if let Some(bucket) = &config.bucket {
        let all = fs::read_dir(&config.node.data_dir)?.flatten();
        let folders = all.filter(|it| it.path().is_dir());
        let folders = folders.filter_map(|it| it.file_name().into_string().ok());
        names.extend(folders.filter(|it| it.split('.').next() == Some(&bucket.name)));
    }
    names.extend(["summaries", "spare"].map(str::to_owned));
    for name in names {
        let path = config.node.data_dir.join(name);
        // The thread that prepares spare files may add one during the first attempt.
        match fs::remove_dir_all(&path).or_else(|_| fs::remove_dir_all(&path)) {
            Err(error) if error.kind() != ErrorKind::NotFound => {
                let text = format!("{} is not erased: {error}; fix: delete it", path.display());
                return Err(io::Error::other(text));
            }
            _ => {}
        }
    }
    super::journal::remove_unused(&config.node.data_dir)?;
    tracing::info!("this node's records are erased; only the note of its removal is kept");
    sync_directory(&config.node.data_dir)
}
