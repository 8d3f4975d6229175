//! Samples the nodes' background work while a load runs: rolls, packing and the disk's writes.
//!
//! A status request costs CPU time, and could show in the latency. So the watcher asks for a status
//! only before and after the load. In between it finds rolls by listing the logs' folders, and
//! reads the state of packing from `/metrics`. The load is a process of its own, so samples carry
//! the time of the wall clock.

use std::io::{self, Write};
use std::net::TcpStream;
use std::path::PathBuf;
use std::sync::mpsc::{self, RecvTimeoutError, Sender};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use loadgen::Failure;
use loadgen::load::report::Report;
use loadgen::measure::progress::wall_us;
use loadgen::net::exchange;
use loadgen::verify::walk;
use millrace_node::status_json::{Log, Status};
use millrace_wire::types::BlockNo;

use super::cases::{NODES, Watch};
use super::figures::Figure::*;
use super::figures::{Figures, Run};
use super::limits::device_bytes;
use crate::cluster::Cluster;
use crate::median;

/// Time between two samples. Each asks one of the three nodes, and a node shows a wait for packing
/// for two seconds.
const INTERVAL: Duration = Duration::from_millis(500);
/// Time limit of a request for metrics.
const PATIENCE: Duration = Duration::from_secs(2);

/// One look at the cluster.
#[derive(Clone, Debug, Default)]
struct Sample {
    /// Microseconds since 1970.
    at_us: u64,
    /// The rolls of each copy of each loaded log, since the watcher started.
    rolls: Vec<u64>,
    device_bytes: Option<u64>,
    /// None if no node was asked, or it did not answer.
    packing: Option<Packing>,
}

/// The packing of one node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Packing {
    /// The unpacked segments of the log that has most.
    unpacked: u64,
    has_waited: bool,
}

impl Packing {
    /// None if the page lacks one of the two metrics.
    fn of(metrics: &str) -> Option<Packing> {
        let highest = |start: &str| {
            let lines = metrics.lines().filter(|line| line.starts_with(start));
            let values = lines.filter_map(|line| line.rsplit(' ').next()?.parse::<u64>().ok());
            values.max()
        };
        Some(Packing {
            unpacked: highest("millrace_shard_unpacked_segments{")?,
            has_waited: highest("millrace_problems{kind=\"waits_for_packing\"")? > 0,
        })
    }
}

/// One node's copy of a loaded log.
struct LogFolder {
    path: PathBuf,
    /// The first block of its newest segment.
    newest: Option<BlockNo>,
    rolls: u64,
}

impl LogFolder {
    /// Counts the segments that are new since the last look. The first look counts none.
    fn look(&mut self) -> Result<u64, Failure> {
        let bases = walk::segment_bases(&self.path);
        let bases = bases.map_err(|error| Failure::at(&self.path, error))?;
        if let Some(newest) = self.newest {
            self.rolls += bases.iter().filter(|base| **base > newest).count() as u64;
        }
        self.newest = self.newest.max(bases.last().copied());
        Ok(self.rolls)
    }
}

/// A thread that samples until it is finished or dropped.
pub struct Watcher<'a> {
    cluster: &'a Cluster,
    stream: &'a str,
    watch: Watch,
    load_runs: Sender<()>,
    thread: JoinHandle<Result<Vec<Sample>, Failure>>,
}

impl<'a> Watcher<'a> {
    /// Call this before a load on `stream` starts.
    pub fn start(cluster: &'a Cluster, stream: &'a str, watch: Watch) -> Result<Self, Failure> {
        let statuses = statuses(cluster)?;
        let mut folders = Vec::new();
        for (status, data) in statuses.iter().zip(cluster.data()) {
            let all = walk::logs(&data).map_err(Failure::failed)?;
            let is_loaded = |shard| logs(status, stream).any(|log| log.shard == shard);
            let loaded = all.into_iter().filter(|(log, _)| is_loaded(log.shard.0));
            folders.extend(loaded.map(|(_, path)| LogFolder {
                path,
                newest: None,
                rolls: 0,
            }));
        }
        let admins = statuses.into_iter().filter_map(|it| it.admin);
        let admins = Vec::from_iter(admins.map(|it| it.address));
        let disk = cluster.dir().to_owned();
        let (load_runs, load_ends) = mpsc::channel();
        let thread = thread::spawn(move || {
            let (mut samples, mut admins) = (Vec::new(), admins.iter().cycle());
            loop {
                let admin = admins.next().filter(|_| watch == Watch::Packing);
                samples.push(Sample {
                    at_us: wall_us(),
                    device_bytes: device_bytes(&disk),
                    rolls: Result::from_iter(folders.iter_mut().map(LogFolder::look))?,
                    packing: admin.and_then(|it| Packing::of(&metrics(it).ok()?)),
                });
                if load_ends.recv_timeout(INTERVAL) != Err(RecvTimeoutError::Timeout) {
                    return Ok(samples);
                }
            }
        });
        Ok(Watcher {
            cluster,
            stream,
            watch,
            load_runs,
            thread,
        })
    }

    /// Call this after the load.
    pub fn finish(self, run: &Run) -> Result<Figures, Failure> {
        drop(self.load_runs);
        let samples = self.thread.join().expect("a panic ends the process")?;
        let mut figures = packing(&samples);
        if self.watch == Watch::Packing && figures.is_empty() {
            return Err(Failure::failed("no node's metrics show its packing"));
        }
        figures.extend(before_any_roll(&samples, &run.report));
        figures.extend(p50_by_packing(&samples, &run.report));
        figures.extend(in_measured_time(&samples, run));
        let (mut bytes, mut records) = (0, 0);
        for status in statuses(self.cluster)? {
            for log in logs(&status, self.stream) {
                bytes += log.stored_bytes().unwrap_or(0);
                records += log.durable_offset.saturating_sub(log.log_start_offset);
            }
        }
        let value_bytes = records * run.report.record_bytes;
        figures.insert(KeptPerByte, bytes as f64 / value_bytes as f64);
        Ok(figures)
    }
}

fn statuses(cluster: &Cluster) -> Result<Vec<Status>, Failure> {
    let ask = |address: &String| exchange::status(address).map_err(Failure::failed);
    cluster.seeds().iter().map(ask).collect()
}

fn logs<'a>(status: &'a Status, stream: &str) -> impl Iterator<Item = &'a Log> {
    let all = status.shards.iter();
    all.filter(move |log| !log.is_light() && log.stream_name() == stream)
}

/// The answer of an admin port to a request for its metrics.
fn metrics(address: &str) -> io::Result<String> {
    let mut socket = TcpStream::connect(address)?;
    socket.set_read_timeout(Some(PATIENCE))?;
    let request = format!("GET /metrics HTTP/1.1\r\nHost: {address}\r\nConnection: close\r\n\r\n");
    socket.write_all(request.as_bytes())?;
    io::read_to_string(socket)
}

/// The figures of packing over the whole load; none if no node gave a sample.
fn packing(samples: &[Sample]) -> Figures {
    let all = || samples.iter().filter_map(|it| it.packing);
    let Some(most) = all().map(|it| it.unpacked).max() else {
        return Figures::new();
    };
    Figures::from([
        (MostUnpacked, most as f64),
        (
            PackingWaits,
            all().filter(|it| it.has_waited).count() as f64,
        ),
        (PackingSamples, all().count() as f64),
    ])
}

/// The start of the measured time, microseconds since 1970.
fn measured_from_us(report: &Report) -> Option<u64> {
    Some(report.began_us? + (report.warmup_s * 1e6) as u64)
}

/// The p99 of the timeline's slices that certainly ended before the first roll, and their length.
/// Empty if no log rolled, or if no slice ended in time.
fn before_any_roll(samples: &[Sample], report: &Report) -> Figures {
    let find = || {
        let has_rolled = |sample: &Sample| sample.rolls.iter().any(|rolls| *rolls > 0);
        let last_unrolled = samples[..samples.iter().position(has_rolled)?].last()?;
        let unrolled_us = last_unrolled.at_us.checked_sub(measured_from_us(report)?)?;
        let ends = report.timeline.iter().scan(0.0, |end_s, slice| {
            *end_s += slice.seconds;
            Some((*end_s, slice))
        });
        let early = ends.take_while(|(end_s, _)| end_s * 1e6 <= unrolled_us as f64);
        let (end_s, slice) = early.last()?;
        let p99_ms = slice.p99_so_far_us? as f64 / 1000.0;
        Some(Figures::from([(UnrolledP99Ms, p99_ms), (UnrolledS, end_s)]))
    };
    find().unwrap_or_default()
}

/// The p50 while the nodes pack, and while they do not. A slice of the timeline counts only if all
/// its samples agree, because a mixed slice would hide the difference.
fn p50_by_packing(samples: &[Sample], report: &Report) -> Figures {
    let Some(mut end_us) = measured_from_us(report) else {
        return Figures::new();
    };
    let (mut packing_ms, mut not_packing_ms) = (Vec::new(), Vec::new());
    for slice in &report.timeline {
        let span = end_us..end_us + (slice.seconds * 1e6) as u64;
        end_us = span.end;
        let Some(latency_us) = slice.latency_us else {
            continue;
        };
        let inside = samples.iter().filter(|it| span.contains(&it.at_us));
        let packs = Vec::from_iter(inside.filter_map(|it| Some(it.packing?.unpacked > 0)));
        let p50_ms = latency_us.p50 as f64 / 1000.0;
        match (packs.contains(&true), packs.contains(&false)) {
            (true, false) => packing_ms.push(p50_ms),
            (false, true) => not_packing_ms.push(p50_ms),
            _ => {}
        }
    }
    if packing_ms.is_empty() || not_packing_ms.is_empty() {
        return Figures::new();
    }
    Figures::from([
        (PackingP50Ms, median(&packing_ms)),
        (NotPackingP50Ms, median(&not_packing_ms)),
    ])
}

/// The rolls and the device's writes between the first and the last sample of the measured time.
fn in_measured_time(samples: &[Sample], run: &Run) -> Figures {
    let Some(from_us) = measured_from_us(&run.report) else {
        return Figures::new();
    };
    let measured = from_us..=from_us + (run.seconds * 1e6) as u64;
    let mut inside = samples.iter().filter(|it| measured.contains(&it.at_us));
    let (Some(first), Some(last)) = (inside.next(), inside.next_back()) else {
        return Figures::new();
    };
    let rolls = first.rolls.iter().zip(&last.rolls);
    let fewest = rolls.map(|(was, is)| is - was).min();
    let mut figures = Figures::from_iter(fewest.map(|rolls| (FewestRolls, rolls as f64)));
    if let Some((was, is)) = first.device_bytes.zip(last.device_bytes) {
        // A MB a second is a byte a microsecond.
        let value_bytes = run.rates()[1] * (last.at_us - first.at_us) as f64;
        figures.insert(
            DevicePerByte,
            (is - was) as f64 / NODES as f64 / value_bytes,
        );
    }
    figures
}

#[cfg(test)]
#[path = "watcher_tests.rs"]
mod tests;
