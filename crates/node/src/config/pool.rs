//! The size of the pool at the start: `cluster.stream_shards`, or what the data directory holds.
//!
//! No file stores the number. The folders of the logs say it, and other nodes correct one that is
//! too low (`runtime/peers/pool.rs`).

use super::check::Checked;
use super::{Cluster, ConfigError, Kind, Log};
use millrace_wire::checkpoint;
use millrace_wire::limits::{CHECKPOINT_COPY, MAX_LOGS, POOL_BLOCK_BYTES};
use std::collections::BTreeMap;
use std::fs;
use std::path::Path;

pub(super) fn check(cluster: &Cluster, log: &Log) -> Checked<()> {
    let (rule, fix) = match cluster.kind {
        _ if cluster.stream_shards() == 0 => return Ok(()),
        Kind::Mesh => (
            "a mesh has no streams, because no single node leads",
            "remove it",
        ),
        Kind::Set if log.max_block_bytes < POOL_BLOCK_BYTES => (
            "streams need log.max_block_bytes of at least 16384",
            "remove it, or raise that",
        ),
        Kind::Set => return Ok(()),
    };
    let key = "cluster.stream_shards";
    Err(ConfigError::new(key, cluster.stream_shards(), rule, fix))
}

/// Raises the pool to the last log that was ever used. Later folders may be half made, and a node
/// must start on a full disk too.
pub(super) fn add_stored(cluster: &Cluster, data_dir: &Path) {
    let prefix = format!("{}-", cluster.origin);
    let numbered = |entry: fs::DirEntry| {
        let number: u16 = entry
            .file_name()
            .to_str()?
            .strip_prefix(&prefix)?
            .parse()
            .ok()?;
        let is_added = number >= cluster.log_count() && usize::from(number) < MAX_LOGS;
        (is_added && cluster.kind == Kind::Set).then(|| (number, entry.path()))
    };
    let folders = BTreeMap::from_iter(entries(data_dir).filter_map(numbered));
    if let Some((last, _)) = folders.iter().rfind(|(_, folder)| was_used(folder)) {
        // The catalog comes only with a pool.
        cluster.raise_log_count((last + 1).max(cluster.shards + 2));
    }
}

fn entries(directory: &Path) -> impl Iterator<Item = fs::DirEntry> + use<> {
    fs::read_dir(directory).into_iter().flatten().flatten()
}

fn was_used(folder: &Path) -> bool {
    let saved = fs::read(folder.join("checkpoint")).unwrap_or_default();
    let mut copies = saved.chunks(CHECKPOINT_COPY).filter_map(checkpoint::read);
    copies.next().is_some() || entries(folder).any(|it| it.file_name() != "checkpoint")
}
