//! Carries out one variant of the group `used`: starts its cluster and runs its steps.
//!
//! Loads always come from this tree's `loadgen`, so an old build shows only its nodes and its
//! `millrace read`. Every step enters its figures as soon as it has them. `cases.rs` describes the
//! steps.

use std::fs;
use std::net::{SocketAddr, TcpListener};
use std::process::{Command, Stdio};
use std::thread;
use std::time::{Duration, Instant};

use rustix::thread::{CpuSet, sched_getaffinity};
use serde_json::Value;

use super::Figures;
use super::cases::Figure::*;
use super::cases::{Case, Step, Variant};
use crate::lab::bench::limits::{ask, flush};
use crate::lab::cases::NODES;
use crate::lab::child::Child;
use crate::lab::cluster::{Cluster, Setup};
use crate::lab::{LOAD_GRACE, Paths, go_on, rest, without_credentials};
use crate::nodes::{self, Process};
use crate::proxy::{Proxy, Route, Trouble};
use crate::report::Report;
use crate::{Failure, exchange};

/// Time limit of a load that fills the shards.
const FILL_S: f64 = 120.0;
/// Time limit for the nodes to stop writing, and for a restart to elect all leaders.
const PATIENCE: Duration = Duration::from_secs(120);
/// So long the nodes must write nothing to count as idle.
const QUIET: Duration = Duration::from_millis(500);
/// Records of a first read, which shows how many records fit the time to measure.
const PROBE_RECORDS: u64 = 500;
/// What each writer of fio overwrites: as much as a node with retention keeps of one log.
const FIO_BYTES: u64 = 256 << 20;

/// The builds and the times of a run.
pub struct Bench {
    /// Has the load generator.
    pub own: Paths,
    pub old: Option<Paths>,
    pub new: Paths,
    pub seconds: f64,
    pub warmup_s: f64,
}

impl Bench {
    /// Runs a variant. `like` has the figures of the variant that it imitates.
    pub fn run(
        &self,
        case: &Case,
        variant: &Variant,
        like: Option<&Figures>,
        figures: &mut Figures,
    ) -> Result<(), Failure> {
        if let [Step::Fio { files, .. }] = variant.steps {
            return self.fio(*files, like, figures);
        }
        let cluster = self.up(case, variant, figures)?;
        let mut acked = 0;
        for step in variant.steps {
            match *step {
                Step::Load(flags) => {
                    let times = [self.warmup_s.max(case.least_warmup_s), self.seconds];
                    let report = self.load(&cluster, flags, times)?;
                    enter(&report, figures);
                    if let Some(end) = report.early_end() {
                        return Err(Failure::Failed(format!("the load ended {end}")));
                    }
                    if let Some(failure) = report.read.and_then(|read| read.failure) {
                        return Err(Failure::Failed(failure));
                    }
                    acked = report.acked;
                }
                Step::Fill(bytes) => self.fill(&cluster, bytes * u64::from(variant.shards))?,
                Step::Read(round_trip_us) => {
                    let rate = self.read(&cluster, acked, round_trip_us)?;
                    // The load before it only made the log.
                    *figures = Figures::from([(ReadRecordsPerS, rate)]);
                }
                Step::Idle(seconds) => self.idle(&cluster, seconds, figures)?,
                Step::Restart => restart(&cluster, figures)?,
                Step::Fio { .. } => unreachable!("fio is the only step of its variant"),
            }
        }
        Ok(())
    }

    fn up(
        &self,
        case: &Case,
        variant: &Variant,
        figures: &mut Figures,
    ) -> Result<Cluster, Failure> {
        let settings = [case.settings, variant.settings].map(str::split_whitespace);
        let mut settings: Vec<String> = settings.into_iter().flatten().map(str::to_owned).collect();
        if variant.cores > 1 {
            settings.push(shared_cpus(variant.cores)?);
        }
        let setup = Setup {
            nodes: NODES as u16,
            shards: Some(variant.shards),
            cores: variant.cores,
            settings,
            ..Setup::default()
        };
        let paths = self
            .old
            .as_ref()
            .filter(|_| variant.is_old)
            .unwrap_or(&self.new);
        flush(&paths.work);
        let (base_port, began) = (setup.free_base_port()?, Instant::now());
        let cluster = Cluster::up(paths, &setup, base_port)?;
        figures.insert(LedS, began.elapsed().as_secs_f64());
        Ok(cluster)
    }

    fn load(&self, cluster: &Cluster, flags: &str, times: [f64; 2]) -> Result<Report, Failure> {
        let ([warmup_s, seconds], json) = (times, cluster.dir().join("run.json"));
        let mut command = Command::new(self.own.bin.join("loadgen"));
        command
            .args(["run", "--nodes", &cluster.seeds().join(",")])
            .args(["--pids", &cluster.pids()?, "--window", "--settle", "2"])
            .arg(format!("--warmup={warmup_s}"))
            .arg(format!("--seconds={seconds}"))
            .args(flags.split_whitespace());
        command.arg("--ledger").arg(cluster.ledger());
        command.arg("--json").arg(&json);
        command.arg("--disk").arg(cluster.dir());
        without_credentials(&mut command);
        let limit = Duration::from_secs_f64(warmup_s + seconds) + LOAD_GRACE;
        let ended = Child::start(&mut command, cluster.dir(), "load", limit)?.wait()?;
        // A load without a rate or with a failed reader has a report too, which says so.
        let report = Report::read(&json).map_err(|_| Failure::Failed(ended.tail(3)))?;
        fs::remove_file(&json).map_err(Failure::failed)?;
        Ok(report)
    }

    fn fill(&self, cluster: &Cluster, bytes: u64) -> Result<(), Failure> {
        let flags = format!("--record-bytes 1024 --in-flight 2 --max-bytes {bytes}");
        let report = self.load(cluster, &flags, [0.0, FILL_S])?;
        let lost = report.failed + report.unknown;
        if report.stored_bytes < bytes || lost > 0 {
            return Err(Failure::Failed(format!(
                "cannot fill the shards: {} of {bytes} bytes sent, {lost} records not acknowledged",
                report.stored_bytes
            )));
        }
        Ok(())
    }

    /// Records a second of `millrace read` at the leader of shard 0, its start included.
    fn read(&self, cluster: &Cluster, records: u64, round_trip_us: u64) -> Result<f64, Failure> {
        let metadata = exchange::any_metadata(cluster.seeds()).map_err(Failure::failed)?;
        let leader = metadata
            .nodes
            .iter()
            .find(|node| node.node == metadata.leaders[0]);
        let leader = leader.ok_or_else(|| Failure::failed("shard 0 has no leader"))?;
        let mut address: SocketAddr = leader.address.parse().map_err(Failure::failed)?;
        let mut proxy = None;
        if round_trip_us > 0 {
            let free = TcpListener::bind("127.0.0.1:0").and_then(|free| free.local_addr());
            let route = Route {
                listen: free.map_err(Failure::failed)?,
                target: address,
            };
            let trouble = Trouble {
                client_delay: Duration::from_micros(round_trip_us / 2),
                ..Trouble::default()
            };
            proxy = Some(Proxy::start(&[route], trouble).map_err(Failure::failed)?);
            address = route.listen;
        }
        let rate = |count: u64| {
            let mut command = Command::new(cluster.paths().bin.join("millrace"));
            command.args([
                "read",
                "--node",
                &address.to_string(),
                "--to",
                &count.to_string(),
            ]);
            without_credentials(&mut command);
            let limit = Duration::from_secs_f64(self.seconds) + PATIENCE;
            time(&mut command, limit).map(|seconds| count as f64 / seconds)
        };
        let fitting = (rate(records.min(PROBE_RECORDS))? * self.seconds) as u64;
        let count = records.min(fitting.max(PROBE_RECORDS));
        let rate = rate(count)?;
        // No value is shorter than 100 bytes.
        if proxy.is_some_and(|proxy| proxy.bytes() < 100 * count) {
            return Err(Failure::failed("the reader went around the proxy"));
        }
        Ok(rate)
    }

    fn idle(&self, cluster: &Cluster, seconds: u64, figures: &mut Figures) -> Result<(), Failure> {
        let pids = pids(cluster)?;
        let written = || {
            Ok(processes(&pids)?
                .iter()
                .map(|node| node.write_bytes)
                .sum::<u64>())
        };
        rest(Duration::from_secs(seconds))?;
        let until = Instant::now() + PATIENCE;
        loop {
            let before = written()?;
            rest(QUIET)?;
            if written()? == before {
                break;
            }
            if Instant::now() >= until {
                let text = format!("the nodes still write after {PATIENCE:?} without load");
                return Err(Failure::Failed(text));
            }
        }
        let (began, before) = (Instant::now(), processes(&pids)?);
        rest(Duration::from_secs_f64(self.seconds))?;
        let (seconds, after) = (began.elapsed().as_secs_f64(), processes(&pids)?);
        let cpu_s = highest(
            before
                .iter()
                .zip(&after)
                .map(|(was, is)| is.cpu_s - was.cpu_s),
        );
        let resident = highest(after.iter().map(|node| node.rss as f64));
        figures.extend([
            (IdlePercent, 100.0 * cpu_s / seconds),
            (ResidentMb, resident / 1e6),
            (ResidentMib, resident / f64::from(1 << 20)),
            (Sockets, highest(pids.iter().map(|pid| sockets(*pid)))),
        ]);
        Ok(())
    }

    /// Its rate is that of one writer, as each node writes every record once.
    fn fio(
        &self,
        files: u64,
        like: Option<&Figures>,
        figures: &mut Figures,
    ) -> Result<(), Failure> {
        let block = like.and_then(|like| like.get(&BlockBytes));
        let block = block.ok_or_else(|| Failure::failed("no load gave the size of the writes"))?;
        let block = ((block / 4096.0).ceil() as u64).max(1) * 4096;
        let file_bytes = (FIO_BYTES / files).next_multiple_of(block);
        let mut command = Command::new("fio");
        command
            .current_dir(&self.own.work)
            .args(["--name=used", "--overwrite=1", "--unlink=1", "--rw=write"])
            .args([
                "--direct=1",
                "--sync=dsync",
                "--ioengine=io_uring",
                "--fallocate=none",
            ])
            .args(["--time_based", "--group_reporting", "--output-format=json"])
            .arg(format!("--numjobs={NODES}"))
            .arg(format!("--nrfiles={files}"))
            .arg(format!("--iodepth={files}"))
            .arg(format!("--size={}", files * file_bytes))
            .arg(format!("--bs={block}"))
            .arg(format!("--ramp_time={:.0}ms", self.warmup_s * 1000.0))
            .arg(format!("--runtime={:.0}ms", self.seconds * 1000.0));
        let pick = |said: &Value| {
            let job = &said["jobs"][0];
            job["write"]["bw_bytes"]
                .as_f64()
                .filter(|_| job["error"] == 0)
        };
        let bytes_per_s = ask(
            &mut command,
            &self.own.work,
            self.warmup_s + self.seconds,
            pick,
        )?;
        figures.extend([
            (MbPerS, bytes_per_s / NODES as f64 / 1e6),
            (BlockBytes, block as f64),
        ]);
        Ok(())
    }
}

/// The figures of a load. What was not measured is NaN or absent.
fn enter(report: &Report, figures: &mut Figures) {
    let known = |value: Option<f64>| value.unwrap_or(f64::NAN);
    let peaks = report.nodes.iter().filter_map(|node| node.rss_max);
    figures.extend([
        (RecordsPerS, known(report.records_per_s)),
        (MbPerS, known(report.mb_per_s)),
        (P50Ms, report.latency_ms(|latency| latency.p50)),
        (P99Ms, report.latency_ms(|latency| latency.p99)),
        (Failed, (report.failed + report.unknown) as f64),
        (PeakMb, highest(peaks.map(|bytes| bytes as f64 / 1e6))),
        (StatusAnswers, f64::from(report.window.is_some())),
    ]);
    if let Some(window) = &report.window {
        let log_bytes = window.link_bytes as f64 / (NODES - 1) as f64;
        figures.extend([
            (CpuUsPerRecord, window.cpu_s_per_million()),
            (
                BlockBytes,
                log_bytes / (window.blocks as f64 / NODES as f64),
            ),
            (TrimmedBlocks, window.trimmed_blocks as f64),
            (
                DiskReadMbPerS,
                window.read_bytes as f64 / 1e6 / window.seconds,
            ),
        ]);
    }
    if let Some(read) = &report.read {
        figures.extend([
            (ReadRecordsPerS, known(read.records_per_s)),
            (ReadMbPerS, known(read.mb_per_s)),
            (
                ReadP50Ms,
                known(read.latency_us.map(|us| us.p50 as f64 / 1000.0)),
            ),
            (
                ReadP99Ms,
                known(read.latency_us.map(|us| us.p99 as f64 / 1000.0)),
            ),
            (BehindRecords, read.behind_records as f64),
        ]);
    }
}

fn restart(cluster: &Cluster, figures: &mut Figures) -> Result<(), Failure> {
    cluster.stop()?;
    (1..=NODES).try_for_each(|node| cluster.start_node(node))?;
    nodes::wait_until_led(cluster.seeds(), PATIENCE).map_err(Failure::Failed)?;
    let nodes = processes(&pids(cluster)?)?;
    let peak = highest(nodes.iter().map(|node| node.rss_max as f64));
    figures.insert(RestartPeakMb, peak / 1e6);
    Ok(())
}

/// Seconds that a program takes, with its output thrown away. A [`Child`] is too coarse for that.
fn time(command: &mut Command, limit: Duration) -> Result<f64, Failure> {
    command.stdin(Stdio::null()).stdout(Stdio::null());
    let began = Instant::now();
    let mut child = command.spawn().map_err(Failure::failed)?;
    while began.elapsed() < limit && go_on().is_ok() {
        match child.try_wait().map_err(Failure::failed)? {
            Some(status) if status.success() => return Ok(began.elapsed().as_secs_f64()),
            Some(status) => return Err(Failure::Failed(format!("millrace read: {status}"))),
            None => thread::sleep(Duration::from_millis(1)),
        }
    }
    // An error means that it has ended meanwhile.
    let _ = child.kill().and_then(|()| child.wait());
    go_on()?;
    Err(Failure::Failed(format!(
        "millrace read takes more than {limit:?}"
    )))
}

/// The setting that spreads so many cores over the CPUs that this process may use.
fn shared_cpus(cores: u16) -> Result<String, Failure> {
    let allowed = sched_getaffinity(None).map_err(Failure::failed)?;
    let cpus = (0..CpuSet::MAX_CPU).filter(|cpu| allowed.is_set(*cpu));
    let cpus: Vec<String> = cpus
        .cycle()
        .take(cores.into())
        .map(|cpu| cpu.to_string())
        .collect();
    Ok(format!("cores.cpus=[{}]", cpus.join(",")))
}

fn pids(cluster: &Cluster) -> Result<Vec<u32>, Failure> {
    (1..=NODES).map(|node| cluster.pid(node)).collect()
}

fn processes(pids: &[u32]) -> Result<Vec<Process>, Failure> {
    pids.iter()
        .map(|pid| Process::read(*pid).map_err(Failure::failed))
        .collect()
}

/// Open sockets of a process; NaN if they cannot be listed.
fn sockets(pid: u32) -> f64 {
    let Ok(files) = fs::read_dir(format!("/proc/{pid}/fd")) else {
        return f64::NAN;
    };
    let targets = files
        .flatten()
        .filter_map(|file| fs::read_link(file.path()).ok());
    targets
        .filter(|target| target.to_string_lossy().starts_with("socket:"))
        .count() as f64
}

/// NaN of none.
fn highest(values: impl Iterator<Item = f64>) -> f64 {
    values.fold(f64::NAN, f64::max)
}
