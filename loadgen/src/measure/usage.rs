//! Where the time of a load goes: how busy its thread and the nodes' cores are, and what appends
//! wait for.
//!
//! A thread reads each node's status at both ends of the measured time, and times round trips in
//! between. So it works with nodes on other machines. `load/limit.rs` draws the conclusion.

use std::collections::BTreeMap;
use std::fmt;
use std::path::Path;
use std::sync::Arc;
use std::sync::mpsc::{self, Receiver, RecvTimeoutError, Sender};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use millrace_client::transport::Stream;
use millrace_node::status_json::{CoreTime, Durations, Log, Role, Status};
use serde::{Deserialize, Serialize};

use crate::measure::progress::{Progress, ThreadTime};
use crate::net::exchange;

/// Time between two round trips to each node.
const PING_INTERVAL: Duration = Duration::from_millis(250);

/// The shares of the measured time in which a thread had work.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Busy {
    /// It ran.
    pub running: f64,
    /// Its CPU ran another thread.
    pub waiting: f64,
}

impl Busy {
    /// Both shares together.
    pub fn share(self) -> f64 {
        (self.running + self.waiting).min(1.0)
    }
}

impl fmt::Display for Busy {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (running, waiting) = (100.0 * self.running, 100.0 * self.waiting);
        write!(out, "ran {running:.0} %, waited for a CPU {waiting:.0} %")
    }
}

/// One node in the measured time.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct NodeUsage {
    /// The node's id.
    pub id: u32,
    /// How many cores it has.
    pub cores: u64,
    /// Its busiest core; none if the node is too old to say, or its cores spin.
    pub core: Option<Busy>,
    /// The mean time of a write to the stream's logs.
    pub disk_write_ms: Option<f64>,
}

/// The mean times of the log whose appends took longest.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct SlowestLog {
    /// The node that leads it.
    pub leader: u32,
    /// From the arrival of an append to its answer.
    pub append_ms: f64,
    /// The follower that completes the majority, and its lag; none if appends wait for no follower.
    pub follower: Option<(u32, f64)>,
    /// The slower disk of these two nodes.
    pub disk: DiskUsage,
}

/// The writes of one log on one node.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct DiskUsage {
    /// The node's id.
    pub node: u32,
    /// The mean time of a write.
    pub write_ms: f64,
    /// The mean number of writes in flight.
    pub in_flight: f64,
}

/// What was busy in the measured time.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Usage {
    /// The thread that sends the load.
    pub client: Option<Busy>,
    /// The nodes that answered at both ends of the time.
    pub nodes: Vec<NodeUsage>,
    /// The median round trip from the client to the farthest node.
    pub round_trip_ms: Option<f64>,
    /// None if no node reports the times of its appends.
    pub slowest_log: Option<SlowestLog>,
    /// The durations of each stage on all nodes, also those of other loads.
    #[serde(default)]
    pub stages: BTreeMap<String, Durations>,
}

impl Usage {
    /// The stage of an append that took longest, and its mean in milliseconds.
    pub fn longest_stage(&self) -> Option<(&'static str, f64)> {
        let mean = |name| Some((name, mean_ms(self.stages.get(name)?)?));
        ["seal", "write", "followers"]
            .into_iter()
            .filter_map(mean)
            .max_by(|a, b| a.1.total_cmp(&b.1))
    }

    /// The three stages of an append, each with its mean and the bound of its p99.
    pub fn stages_text(&self) -> Option<String> {
        let text = |name| {
            let times = self.stages.get(name)?;
            let p99_ms = times.percentile_us(99)?.1 as f64 / 1e3;
            Some(format!(
                "{name} {:.2} ms (p99 to {p99_ms:.1})",
                mean_ms(times)?
            ))
        };
        Some([text("seal")?, text("write")?, text("followers")?].join("  "))
    }
}

/// What to observe.
pub struct Subject {
    /// The addresses of all nodes.
    pub nodes: Vec<String>,
    /// The stream that takes the load.
    pub stream: String,
    /// Whether an append waits for a majority.
    pub is_quorum: bool,
    /// Before the measured time.
    pub warmup: Duration,
    /// The measured time.
    pub seconds: Duration,
}

/// The thread that measures the usage.
pub struct Observer {
    load_runs: Sender<()>,
    thread: JoinHandle<Option<Usage>>,
}

impl Observer {
    /// Call this before the load starts.
    pub fn start(subject: Subject, progress: Arc<Progress>) -> Observer {
        let (load_runs, load_ends) = mpsc::channel();
        let thread = thread::spawn(move || observe(&subject, &progress, &load_ends));
        Observer { load_runs, thread }
    }

    /// Call this after the load. None if it ended in the warm-up.
    pub fn finish(self) -> Option<Usage> {
        drop(self.load_runs);
        self.thread.join().ok().flatten()
    }
}

fn observe(subject: &Subject, progress: &Progress, load_ends: &Receiver<()>) -> Option<Usage> {
    let lasts_until = |at: Instant| {
        let left = at.saturating_duration_since(Instant::now());
        load_ends.recv_timeout(left) == Err(RecvTimeoutError::Timeout)
    };
    while progress.thread_time().is_none() {
        lasts_until(Instant::now() + Duration::from_millis(1)).then_some(())?;
    }
    let from = progress.begin() + subject.warmup;
    let until = from + subject.seconds;
    lasts_until(from).then_some(())?;
    let (client_before, before) = (progress.thread_time()?, statuses(&subject.nodes));
    let mut lines = Vec::from_iter(subject.nodes.iter().filter_map(|it| Line::open(it)));
    while lasts_until(until.min(Instant::now() + PING_INTERVAL)) && Instant::now() < until {
        lines.retain_mut(Line::ping);
    }
    let (client, after) = (progress.thread_time()?, statuses(&subject.nodes));
    let spans = Vec::from_iter(after.iter().filter_map(|it| Span::of(&before, it)));
    let round_trips = lines.into_iter().filter_map(Line::median);
    Some(Usage {
        client: client_share(client_before, client),
        nodes: spans.iter().map(|it| it.usage(&subject.stream)).collect(),
        round_trip_ms: round_trips.max().map(|it| it.as_secs_f64() * 1e3),
        slowest_log: slowest_log(&spans, subject),
        stages: stages(&spans),
    })
}

/// The nodes that answer. All are asked at once, so that a dead one delays no other's reading.
fn statuses(nodes: &[String]) -> Vec<Status> {
    thread::scope(|scope| {
        let asked = Vec::from_iter(nodes.iter().map(|it| scope.spawn(|| exchange::status(it))));
        let answers = asked.into_iter().filter_map(|it| it.join().ok()?.ok());
        answers.collect()
    })
}

fn client_share(before: ThreadTime, after: ThreadTime) -> Option<Busy> {
    let seconds = (after.at - before.at).as_secs_f64();
    (seconds > 0.0).then(|| Busy {
        running: (after.cpu - before.cpu).as_secs_f64() / seconds,
        waiting: after.cpu_wait.saturating_sub(before.cpu_wait).as_secs_f64() / seconds,
    })
}

/// A connection to a node, and the times of its round trips.
struct Line {
    stream: Stream,
    times: Vec<Duration>,
}

impl Line {
    fn open(address: &str) -> Option<Line> {
        let stream = exchange::connect(address, 0).ok()?;
        let mut line = Line {
            stream,
            times: Vec::new(),
        };
        line.ping().then_some(line)
    }

    /// Returns whether the node answered.
    fn ping(&mut self) -> bool {
        let began = Instant::now();
        let is_answered = exchange::metadata(&mut self.stream).is_ok();
        self.times.push(began.elapsed());
        is_answered
    }

    fn median(mut self) -> Option<Duration> {
        self.times.sort_unstable();
        self.times.get(self.times.len() / 2).copied()
    }
}

/// Two readings of one node's process.
struct Span<'a> {
    before: &'a Status,
    after: &'a Status,
}

impl<'a> Span<'a> {
    fn of(earlier: &'a [Status], after: &'a Status) -> Option<Span<'a>> {
        let before = earlier.iter().find(|it| it.node == after.node)?;
        let span = Span { before, after };
        let mut cores = span.cores();
        let has_restarted = span.seconds() <= 0.0 || cores.any(|(was, is)| is.cpu_s < was.cpu_s);
        (!has_restarted).then_some(span)
    }

    fn seconds(&self) -> f64 {
        self.after.uptime_s - self.before.uptime_s
    }

    fn cores(&self) -> impl Iterator<Item = (&'a CoreTime, &'a CoreTime)> + use<'a> {
        self.before.core_times.iter().zip(&self.after.core_times)
    }

    fn logs(&self, stream: &str) -> impl Iterator<Item = &'a Log> {
        let logs = self.after.shards.iter();
        logs.filter(move |it| !it.is_light() && it.stream_name() == stream)
    }

    /// The durations that `find` has gained.
    fn gained(&self, find: impl Fn(&'a Status) -> Option<&'a Durations>) -> Durations {
        match (find(self.before), find(self.after)) {
            (Some(before), Some(after)) => after.since(before),
            (_, after) => after.cloned().unwrap_or_default(),
        }
    }

    fn writes(&self, log: &Log) -> Durations {
        self.gained(|it| it.log(log.id())?.disk_write_times.as_ref())
    }

    fn disk(&self, log: &Log) -> Option<DiskUsage> {
        let writes = self.writes(log);
        Some(DiskUsage {
            node: self.after.node,
            write_ms: mean_ms(&writes)?,
            in_flight: writes.sum_us as f64 / 1e6 / self.seconds(),
        })
    }

    fn usage(&self, stream: &str) -> NodeUsage {
        let busy = |(was, is): (&CoreTime, &CoreTime)| {
            let waits = was.cpu_wait_s.zip(is.cpu_wait_s);
            Busy {
                running: (is.cpu_s - was.cpu_s) / self.seconds(),
                waiting: waits.map_or(0.0, |(was, is)| is - was) / self.seconds(),
            }
        };
        let cores = self.cores().filter(|(_, is)| !is.spins).map(busy);
        let writes = Vec::from_iter(self.logs(stream).map(|log| self.writes(log)));
        let sum_us: u64 = writes.iter().map(|it| it.sum_us).sum();
        let mean_us = sum_us.checked_div(writes.iter().map(Durations::count).sum());
        NodeUsage {
            id: self.after.node,
            cores: self.after.cores,
            core: cores.max_by(|a, b| a.share().total_cmp(&b.share())),
            disk_write_ms: mean_us.map(|us| us as f64 / 1e3),
        }
    }

    /// The follower whose ack completes a majority for a log that this node leads, and its lag.
    fn deciding_follower(&self, log: &Log) -> Option<(u32, f64)> {
        let links = Vec::from_iter(self.after.links.iter().filter(|it| it.log() == log.id()));
        let lag = |peer: u32| {
            let times = self.gained(|status| {
                let mut links = status.links.iter();
                let link = links.find(|it| (it.log(), it.peer) == (log.id(), peer))?;
                link.lag_times.as_ref()
            });
            Some((peer, mean_ms(&times)?))
        };
        let mut lags = Vec::from_iter(links.iter().filter_map(|it| lag(it.peer)));
        lags.sort_by(|a, b| a.1.total_cmp(&b.1));
        lags.get(links.len().div_ceil(2).checked_sub(1)?).copied()
    }
}

fn stages(spans: &[Span<'_>]) -> BTreeMap<String, Durations> {
    let mut all = BTreeMap::<String, Durations>::new();
    for span in spans {
        for name in span.after.stage_times.keys() {
            all.entry(name.clone())
                .or_default()
                .add(&span.gained(|it| it.stage_times.get(name)));
        }
    }
    all
}

fn mean_ms(durations: &Durations) -> Option<f64> {
    durations.mean_us().map(|us| us as f64 / 1e3)
}

fn slowest_log(spans: &[Span<'_>], subject: &Subject) -> Option<SlowestLog> {
    let mut all = Vec::new();
    for span in spans {
        for log in span.logs(&subject.stream) {
            let appends = span.gained(|it| it.log(log.id())?.append_times.as_ref());
            if let (Role::Leader, Some(append_ms)) = (&log.role, mean_ms(&appends)) {
                all.push((span, log, append_ms));
            }
        }
    }
    let (leader, log, append_ms) = all.into_iter().max_by(|a, b| a.2.total_cmp(&b.2))?;
    let follower = if subject.is_quorum {
        leader.deciding_follower(log)
    } else {
        None
    };
    let writers = [Some(leader.after.node), follower.map(|(node, _)| node)];
    let writers = spans
        .iter()
        .filter(|it| writers.contains(&Some(it.after.node)));
    let disks = writers.filter_map(|it| it.disk(log));
    Some(SlowestLog {
        leader: leader.after.node,
        append_ms,
        follower,
        disk: disks.max_by(|a, b| a.write_ms.total_cmp(&b.write_ms))?,
    })
}

/// Bytes that a user may still write in a folder; none if the folder cannot be read.
pub fn free_bytes(directory: &Path) -> Option<u64> {
    let found = rustix::fs::statvfs(directory).ok()?;
    Some(found.f_bavail * found.f_frsize)
}
