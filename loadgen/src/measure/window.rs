//! What the nodes and the machine use in the *window*: from the end of the warm-up to the end of
//! the load.
//!
//! A thread reads all counters at both ends of the window, together with the records acknowledged
//! by then. So a cost per record includes all background work of that time, such as zeroing
//! segments, and nothing of the warm-up. Read `report.rs` next.

use std::fs;
use std::sync::Arc;
use std::sync::mpsc::{self, RecvTimeoutError, Sender};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use millrace_node::status_json::{Log, Status};
use serde::{Deserialize, Serialize};

use crate::measure::progress::Progress;
use crate::net::exchange;
use crate::net::nodes::Process;
use crate::output::figure;

/// The use within the window. Counts are sums over all nodes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Window {
    /// The length of the window, without the turns of another load.
    pub seconds: f64,
    /// Nodes measured.
    pub nodes: u64,
    /// Records acknowledged.
    pub acked: u64,
    /// CPU time of the nodes.
    pub cpu_s: f64,
    /// Bytes handed to block devices; 0 on a file system in memory.
    pub write_bytes: u64,
    /// Bytes fetched from block devices.
    #[serde(default)]
    pub read_bytes: u64,
    /// Blocks added to the logs.
    #[serde(default)]
    pub blocks: u64,
    /// Bytes of those blocks in their segments, with padding.
    #[serde(default)]
    pub segment_bytes: u64,
    /// Bytes of blocks sent to followers.
    pub link_bytes: u64,
    /// Share of the machine's CPU time that was idle or waited for a disk.
    pub idle_share: f64,
    /// Segments begun.
    pub rolls: u64,
    /// Bytes that scrubs read.
    pub scrub_bytes: u64,
    /// Blocks that retention removed.
    pub trimmed_blocks: u64,
    /// Requests that a core has handed to another.
    #[serde(default)]
    pub handoffs: u64,
}

impl Window {
    /// CPU seconds of all nodes for a million records.
    pub fn cpu_s_per_million(&self) -> f64 {
        self.cpu_s * 1e6 / self.acked as f64
    }

    /// Bytes that a node wrote for each acknowledged value byte; NaN without a block device.
    pub fn written_per_byte(&self, record_bytes: u64) -> f64 {
        if self.write_bytes == 0 {
            return f64::NAN;
        }
        self.write_bytes as f64 / (self.nodes * self.acked * record_bytes) as f64
    }

    /// Bytes that a node added to its segments for each acknowledged value byte.
    pub fn filled_per_byte(&self, record_bytes: u64) -> f64 {
        self.segment_bytes as f64 / (self.nodes * self.acked * record_bytes) as f64
    }

    /// Bytes sent to a follower for each acknowledged value byte.
    pub fn sent_per_byte(&self, record_bytes: u64) -> f64 {
        let followers = self.nodes.saturating_sub(1);
        self.link_bytes as f64 / (followers * self.acked * record_bytes) as f64
    }

    /// Blocks that each node added, if all nodes have all logs.
    pub fn blocks_of_node(&self) -> f64 {
        self.blocks as f64 / self.nodes as f64
    }

    /// The mean size of those blocks, without padding.
    pub fn block_bytes(&self) -> f64 {
        self.link_bytes as f64 / self.nodes.saturating_sub(1) as f64 / self.blocks_of_node()
    }

    /// The costs in one line.
    pub fn text(&self, record_bytes: u64) -> String {
        format!(
            "{} bytes written a byte  {} CPU s a million records  {:.0} % idle",
            figure(self.written_per_byte(record_bytes), 3),
            figure(self.cpu_s_per_million(), 3),
            100.0 * self.idle_share
        )
    }
}

/// The thread that measures a window.
pub struct Meter {
    load_runs: Sender<()>,
    thread: JoinHandle<Option<Window>>,
}

impl Meter {
    /// Call this before the load starts.
    pub fn start(
        warmup: Duration,
        seconds: Duration,
        progress: Arc<Progress>,
        pids: Vec<u32>,
        nodes: Vec<String>,
    ) -> Meter {
        let (load_runs, load_ends) = mpsc::channel();
        let thread = thread::spawn(move || {
            let lasts_until = |at: Instant| {
                let left = at.saturating_duration_since(Instant::now());
                load_ends.recv_timeout(left) == Err(RecvTimeoutError::Timeout)
            };
            while progress.began().is_none() {
                lasts_until(Instant::now() + Duration::from_millis(1)).then_some(())?;
            }
            let from = progress.begin() + warmup;
            lasts_until(from).then_some(())?;
            let first = Reading::take(&progress, &pids, &nodes)?;
            lasts_until(from + seconds);
            Some(Reading::take(&progress, &pids, &nodes)?.since(&first))
        });
        Meter { load_runs, thread }
    }

    /// Call this after the load. None if it ended in the warm-up, or a node could not be read.
    pub fn finish(self) -> Option<Window> {
        drop(self.load_runs);
        self.thread.join().ok().flatten()
    }
}

/// All counters at one moment.
struct Reading {
    /// The load's own time so far.
    seconds: f64,
    acked: u64,
    processes: Vec<Process>,
    /// The machine's idle ticks and total ticks.
    ticks: [u64; 2],
    statuses: Vec<Status>,
}

impl Reading {
    fn take(progress: &Progress, pids: &[u32], nodes: &[String]) -> Option<Reading> {
        let processes = pids.iter().map(|pid| Process::read(*pid).ok());
        let statuses = nodes.iter().map(|node| exchange::status(node).ok());
        // The slow part, asking the nodes, comes last.
        Some(Reading {
            seconds: progress.begin().elapsed().as_secs_f64() - progress.waited().as_secs_f64(),
            acked: progress.acked(),
            processes: processes.collect::<Option<_>>()?,
            ticks: machine_ticks(&fs::read_to_string("/proc/stat").ok()?)?,
            statuses: statuses.collect::<Option<_>>()?,
        })
    }

    fn since(&self, first: &Reading) -> Window {
        let grown = |count: &dyn Fn(&Reading) -> u64| count(self).saturating_sub(count(first));
        let of_nodes = |count: &dyn Fn(&Status) -> u64| {
            grown(&|reading| reading.statuses.iter().map(count).sum())
        };
        let of_logs =
            |count: fn(&Log) -> u64| of_nodes(&|status| status.shards.iter().map(count).sum());
        let cpu_s = |reading: &Reading| reading.processes.iter().map(|one| one.cpu_s).sum::<f64>();
        let [idle, all] = [0, 1].map(|index| grown(&|reading| reading.ticks[index]));
        Window {
            seconds: self.seconds - first.seconds,
            nodes: self.processes.len() as u64,
            acked: self.acked - first.acked,
            cpu_s: cpu_s(self) - cpu_s(first),
            write_bytes: grown(&|reading| {
                reading.processes.iter().map(|one| one.write_bytes).sum()
            }),
            read_bytes: grown(&|reading| reading.processes.iter().map(|one| one.read_bytes).sum()),
            blocks: of_logs(|log| log.log_end),
            segment_bytes: of_logs(|log| log.counters.bytes_written),
            link_bytes: of_nodes(&|status| status.links.iter().map(|link| link.sent_bytes).sum()),
            idle_share: idle as f64 / all.max(1) as f64,
            rolls: of_nodes(&|status| {
                status.counters.segments_provided_ready + status.counters.segments_provided_cold
            }),
            // The counter omits the pass in progress.
            scrub_bytes: of_logs(|log| {
                log.counters.scrub_bytes + log.damage.running.map_or(0, |pass| pass.bytes)
            }),
            trimmed_blocks: of_logs(|log| log.log_start),
            handoffs: of_nodes(&|status| status.counters.handoffs),
        }
    }
}

/// Idle ticks and all ticks in the text of `/proc/stat`. Columns after the eighth repeat others.
fn machine_ticks(stat: &str) -> Option<[u64; 2]> {
    let columns = stat.lines().next()?.split_whitespace().skip(1).take(8);
    let ticks: Vec<u64> = columns.filter_map(|column| column.parse().ok()).collect();
    Some([ticks.get(3)? + ticks.get(4)?, ticks.iter().sum()])
}

#[cfg(test)]
#[path = "window_tests.rs"]
mod tests;
