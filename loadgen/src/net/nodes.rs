//! Reads the status of nodes and the resource use of their processes.
//!
//! `/proc` is read only for nodes whose pid was given.

use std::fs;
use std::io;
use std::thread;
use std::time::{Duration, Instant};

use millrace_node::status_json::{Link, LinkState, Role, Status, Units};
use rustix::process::{Resource, getrlimit, setrlimit};
use serde::{Deserialize, Serialize};

use crate::net::exchange;
use crate::signals::go_on;

/// Time between two checks while waiting.
const POLL: Duration = Duration::from_millis(100);

/// A process as `/proc` shows it.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct Process {
    /// CPU time used so far, user and system, seconds.
    pub cpu_s: f64,
    /// Bytes handed to the block devices so far.
    pub write_bytes: u64,
    /// Bytes fetched from the block devices so far.
    pub read_bytes: u64,
    /// Resident memory now, bytes.
    pub rss: u64,
    /// Largest resident memory so far, bytes.
    pub rss_max: u64,
}

impl Process {
    /// Reads the process; an error names the file.
    pub fn read(pid: u32) -> io::Result<Process> {
        let file = |name: &str| {
            let path = format!("/proc/{pid}/{name}");
            fs::read_to_string(&path).map_err(|error| io::Error::other(format!("{path}: {error}")))
        };
        let (io, status) = (file("io")?, file("status")?);
        Ok(Process {
            cpu_s: cpu_time(pid)?.as_secs_f64(),
            write_bytes: number_after(&io, "write_bytes:"),
            read_bytes: number_after(&io, "read_bytes:"),
            rss: number_after(&status, "VmRSS:") * 1024,
            rss_max: number_after(&status, "VmHWM:") * 1024,
        })
    }
}

/// Raises this process's soft limit of open files to the hard limit, and returns the limit.
pub fn raise_open_files() -> u64 {
    let mut limit = getrlimit(Resource::Nofile);
    limit.current = limit.maximum;
    // After a failure the old limit stays, and is returned.
    let _ = setrlimit(Resource::Nofile, limit);
    getrlimit(Resource::Nofile).current.unwrap_or(u64::MAX)
}

/// The scheduler's account of a process, in nanoseconds: the sum of its threads' `schedstat`,
/// including threads that have ended. The ticks of `stat` are too coarse for an idle node.
fn cpu_time(pid: u32) -> io::Result<Duration> {
    let mut clock = 0;
    let mut time = libc::timespec {
        tv_sec: 0,
        tv_nsec: 0,
    };
    // SAFETY: each call writes only to the variable that it is given.
    let is_read = unsafe {
        libc::clock_getcpuclockid(pid as libc::pid_t, &mut clock) == 0
            && libc::clock_gettime(clock, &mut time) == 0
    };
    if !is_read {
        return Err(io::Error::other(format!("process {pid} has ended")));
    }
    Ok(Duration::new(time.tv_sec as u64, time.tv_nsec as u32))
}

fn number_after(text: &str, key: &str) -> u64 {
    let line = text.lines().find_map(|line| line.strip_prefix(key));
    let number = line.and_then(|line| line.split_whitespace().next());
    number.and_then(|number| number.parse().ok()).unwrap_or(0)
}

/// One side's account of a link's credit on its present connection: records, then bytes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize)]
pub struct Books {
    /// Sent, or arrived.
    pub used: [u64; 2],
    /// Granted so far.
    pub limit: [u64; 2],
}

/// Replication lag in microseconds, of the slowest link.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
#[allow(missing_docs)]
pub struct Lag {
    pub p50: u64,
    pub p95: u64,
    pub p99: u64,
    /// Blocks that these figures cover.
    #[serde(default)]
    pub blocks: u64,
}

/// A link as the node that leads it sees it.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct LinkReport {
    /// Shard whose log it carries.
    pub shard: u64,
    /// The follower.
    pub peer: u64,
    /// The link's state when the node was asked.
    pub status: LinkState,
    /// Bytes of blocks sent over it, resends included.
    pub sent_bytes: u64,
    /// Connections since the node started.
    pub connections: u64,
    /// Records and bytes that the follower still allowed.
    pub credit_records: u64,
    #[allow(missing_docs)]
    pub credit_bytes: u64,
    /// Records that the follower lacked.
    pub lag_records: u64,
}

/// One node's status.
#[derive(Clone, Debug)]
pub struct NodeStatus(pub Status);

impl NodeStatus {
    /// Asks the node at this address.
    pub fn ask(address: &str) -> io::Result<NodeStatus> {
        exchange::status(address).map(NodeStatus)
    }

    /// The node's id.
    pub fn node(&self) -> u64 {
        self.0.node.into()
    }

    /// Origin and shard of the logs that this node leads with an open epoch.
    pub fn leads(&self) -> Vec<(u64, u64)> {
        let led = self.0.shards.iter().filter(|log| log.role == Role::Leader);
        led.map(|log| (log.origin.into(), log.shard.into()))
            .collect()
    }

    /// The voters of a shard; empty while this node knows none.
    pub fn voters(&self, shard: u16) -> Vec<u32> {
        let roster = self.0.shard(shard).and_then(|log| log.roster.as_ref());
        roster.map(|it| it.voters().concat()).unwrap_or_default()
    }

    /// Bytes of blocks that came on the connections of its leaders, of all logs.
    pub fn granted_used_bytes(&self) -> u64 {
        self.0.shards.iter().map(|log| log.granted.used.bytes).sum()
    }

    /// Replication lag of each link that this node leads in a stream, since an earlier status.
    pub fn lags(&self, stream: &str, earlier: Option<&NodeStatus>) -> Vec<Lag> {
        let links = self.0.links.iter().filter(|link| {
            let log = self.0.shard(link.shard);
            log.is_some_and(|it| !it.is_light() && it.stream_name() == stream)
        });
        let since = |link: &Link| {
            let mut before = earlier.into_iter().flat_map(|it| &it.0.links);
            let before = before.find(|it| (it.log(), it.peer) == (link.log(), link.peer));
            lag_since(link, before)
        };
        links.filter_map(since).collect()
    }

    /// Each link that this node leads.
    pub fn links(&self) -> Vec<LinkReport> {
        let report = |link: &Link| LinkReport {
            shard: link.shard.into(),
            peer: link.peer.into(),
            status: link.status.clone(),
            sent_bytes: link.sent_bytes,
            connections: link.connections,
            credit_records: link.credit.records,
            credit_bytes: link.credit.bytes,
            lag_records: link.lag.records,
        };
        self.0.links.iter().map(report).collect()
    }

    /// The sender's account of a link that this node leads; none if there is no such link.
    pub fn sender(&self, shard: u64, peer: u64) -> Option<Books> {
        let same = |link: &&Link| (link.shard.into(), link.peer.into()) == (shard, peer);
        let credit = self.0.links.iter().find(same)?.credit;
        Some(books(credit.used, credit.limit))
    }

    /// This node's credit counters as the receiver of `shard`, and the credit still in use.
    pub fn receiver(&self, shard: u64) -> Option<(Books, [u64; 2])> {
        let granted = self.0.shard(shard.try_into().ok()?)?.granted;
        Some((books(granted.used, granted.limit), units(granted.held)))
    }

    /// Whether this node leads a log of the pool that it is to hand to a connected node.
    pub fn owes_handover(&self) -> bool {
        let led = self.0.shards.iter().filter(|log| log.role == Role::Leader);
        let mut rosters = led
            .filter(|log| log.kind.is_some())
            .flat_map(|log| &log.roster);
        rosters.any(|it| it.preferred != self.0.node && self.0.is_connected_to(it.preferred))
    }

    /// Records that this node's followers lack, over all links.
    pub fn records_behind(&self) -> u64 {
        self.0.links.iter().map(|link| link.lag.records).sum()
    }
}

/// The lag of the blocks that a link has carried since `earlier`; none if it is not known.
///
/// A node's percentiles are exact, but cover all blocks since its start, such as the old ones that
/// a new node has copied. Its counts by size can be subtracted, but are exact only to a factor of
/// two. So the counts bound each percentile.
fn lag_since(link: &Link, earlier: Option<&Link>) -> Option<Lag> {
    let all = link.lag_percentiles_us;
    let times = link.lag_times.as_ref()?;
    let before = earlier.and_then(|it| it.lag_times.clone());
    let times = times.since(&before.unwrap_or_default());
    let bounded = |percent: u64, exact_us: u64| {
        let (least, most) = times.percentile_us(percent)?;
        Some(exact_us.clamp(least, most))
    };
    Some(Lag {
        p50: bounded(50, all.p50)?,
        p95: bounded(95, all.p95)?,
        p99: bounded(99, all.p99)?,
        blocks: times.count(),
    })
}

fn books(used: Units, limit: Units) -> Books {
    Books {
        used: units(used),
        limit: units(limit),
    }
}

fn units(credit: Units) -> [u64; 2] {
    [credit.records, credit.bytes]
}

/// Waits until every follower holds what its leader holds; says whether that came within `limit`.
pub fn wait_until_equal(nodes: &[String], limit: Duration) -> bool {
    wait_until_near(nodes, 0, limit)
}

/// Waits until the followers of all logs lack at most so many records together.
pub fn wait_until_near(nodes: &[String], records: u64, limit: Duration) -> bool {
    let behind = || -> io::Result<u64> {
        let statuses = nodes.iter().map(|address| NodeStatus::ask(address));
        statuses
            .map(|status| status.map(|status| status.records_behind()))
            .sum()
    };
    wait(limit, || behind().is_ok_and(|behind| behind <= records))
}

/// Waits until the logs of the pool have their preferred leaders, or a signal arrives. After `node
/// add` or a restart that takes 10 s, and a stream that is created earlier gets uneven leaders.
/// Returns whether the wait ended within `limit`.
pub fn wait_for_preferred_leaders(nodes: &[String], limit: Duration) -> bool {
    let owes = |address: &String| NodeStatus::ask(address).is_ok_and(|it| it.owes_handover());
    wait(limit, || go_on().is_err() || !nodes.iter().any(owes))
}

/// Waits until every log has a leader with an open epoch; says what is missing if it has not.
pub fn wait_until_led(nodes: &[String], limit: Duration) -> Result<(), String> {
    let mut missing = String::new();
    let led = wait(limit, || match unled(nodes) {
        Ok(shards) if shards.is_empty() => true,
        Ok(shards) => {
            missing = format!("logs without a leader (origin, shard): {shards:?}");
            false
        }
        Err(error) => {
            missing = error.to_string();
            false
        }
    });
    if led { Ok(()) } else { Err(missing) }
}

fn unled(nodes: &[String]) -> io::Result<Vec<(u64, u64)>> {
    let metadata = exchange::any_metadata(nodes)?;
    let origins = metadata.origins.iter().map(|origin| u64::from(origin.0));
    let shards = metadata.leaders.len() as u64;
    let logs = origins.flat_map(|origin| (0..shards).map(move |shard| (origin, shard)));
    let mut led = Vec::new();
    for address in nodes {
        let status = NodeStatus::ask(address);
        let status = status.map_err(|error| io::Error::other(format!("{address}: {error}")))?;
        led.extend(status.leads());
    }
    Ok(logs.filter(|log| !led.contains(log)).collect())
}

fn wait(limit: Duration, mut holds: impl FnMut() -> bool) -> bool {
    let start = Instant::now();
    loop {
        if holds() {
            return true;
        }
        if start.elapsed() >= limit {
            return false;
        }
        thread::sleep(POLL);
    }
}

#[cfg(test)]
#[path = "nodes_tests.rs"]
mod tests;
