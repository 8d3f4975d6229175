//! Keeps a secondary off its primary's CPUs and disk, as a second site would be.
//!
//! Otherwise an experiment on one machine measures how two clusters compete for it.

use std::fs;
use std::os::unix::fs::symlink;
use std::path::Path;

use loadgen::Failure;
use rustix::thread::{CpuSet, Pid, sched_getaffinity, sched_setaffinity};
use tempfile::TempDir;

use super::{SIZE, nodes_of};
use crate::cluster::Cluster;
use crate::local::config::Config;

/// Restarts cluster 2 with empty data directories in a new folder in `parent`.
pub(super) fn move_secondary(nodes: &Cluster, parent: &Path) -> Result<TempDir, Failure> {
    let folder = TempDir::with_prefix_in("demo-data-", parent).map_err(Failure::failed)?;
    for node in nodes_of(2) {
        let old = &nodes.data()[usize::from(node) - 1];
        let new = folder.path().join(node.to_string());
        nodes.stop_node(node)?;
        // Deleting the files would keep the primary's disk busy.
        fs::rename(old, old.with_extension("aside"))
            .and_then(|()| fs::create_dir(&new))
            .and_then(|()| symlink(&new, old))
            .map_err(Failure::failed)?;
        let mut config = Config::read(&nodes.config_file(node))?;
        config.set("node.allow_tmpfs", true);
        config.write(&nodes.config_file(node))?;
        nodes.start(node)?;
    }
    Ok(folder)
}

/// Gives half of the CPUs to the secondary and the proxy. The other nodes get the other half, and
/// so do this thread and the loads that it starts. A single CPU stays shared.
pub(super) fn split_cpus(clusters: &[&Cluster]) -> Result<(), Failure> {
    let allowed = sched_getaffinity(None).map_err(Failure::failed)?;
    let count = allowed.count() as usize;
    if count < 2 {
        return Ok(());
    }
    let mut halves = [CpuSet::new(); 2];
    let cpus = (0..CpuSet::MAX_CPU).filter(|cpu| allowed.is_set(*cpu));
    for (index, cpu) in cpus.enumerate() {
        halves[2 * index / count].set(cpu);
    }
    let [far, near] = &halves;
    confine(std::process::id(), far)?;
    for nodes in clusters {
        for node in nodes.ids() {
            let cpus = if node > SIZE { far } else { near };
            confine(nodes.pid(node)?, cpus)?;
        }
    }
    sched_setaffinity(None, near).map_err(Failure::failed)
}

/// Moves the threads of a process to these CPUs.
fn confine(pid: u32, cpus: &CpuSet) -> Result<(), Failure> {
    let threads = fs::read_dir(format!("/proc/{pid}/task")).map_err(Failure::failed)?;
    let id = |entry: fs::DirEntry| Pid::from_raw(entry.file_name().to_str()?.parse().ok()?);
    for thread in threads.flatten().filter_map(id) {
        // The thread may have ended, and some kernels refuse to move the workers of io_uring.
        let _ = sched_setaffinity(Some(thread), cpus);
    }
    Ok(())
}
