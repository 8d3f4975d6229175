//! Starts the cluster of one side, and runs the steps of its variant.
//!
//! Loads come from this tree's `loadgen`, so another build shows only its nodes and its
//! `millrace read`, unless the variant asks for its client. Every step enters its figures as soon
//! as it has them. `cases.rs` describes the steps.

use std::fs;
use std::net::SocketAddr;
use std::process::{Command, Stdio};
use std::thread;
use std::time::{Duration, Instant};

use loadgen::Failure;
use loadgen::load::report::Report;
use loadgen::net::exchange;
use loadgen::net::nodes::{self, Process};
use millrace_client::driver::Retention;
use millrace_wire::streams;
use rustix::thread::{CpuSet, sched_getaffinity};
use serde_json::Value;

use super::cases::{NODES, Step};
use super::figures::Figure::*;
use super::figures::{Figures, Run};
use super::limits::{flush, run_for_json};
use super::measure::Side;
use super::results::{Round, Series};
use super::watcher::Watcher;
use super::workers::{self, Workers};
use crate::cluster::Cluster;
use crate::load::Load;
use crate::local::Setup;
use crate::local::process::withhold_credentials;
use crate::net::port;
use crate::net::proxy::{Proxy, Route, Trouble};
use crate::{Paths, go_on, rest, verify_files};

/// Time limit of a load that fills the shards.
const FILL_S: f64 = 120.0;
/// Time limit of a load that only finds the highest rate.
const HIGHEST_S: f64 = 10.0;
/// Time limit for the nodes to stop writing, and for a restart to elect all leaders.
const PATIENCE: Duration = Duration::from_secs(120);
/// Nodes that write nothing for this long count as idle.
const QUIET: Duration = Duration::from_secs(1);
/// Records of a first read, which shows how many records fit the time to measure.
const PROBE_RECORDS: u64 = 500;
/// Bytes that each writer of fio overwrites: as many as a node with retention keeps of one log.
const FIO_BYTES: u64 = 256 << 20;

/// Starts the cluster of a side, with `settings` besides those of the case and the variant.
pub fn start_cluster(side: Side, settings: &str) -> Result<Cluster, Failure> {
    let (case, variant, build) = (side.case, side.variant, side.build);
    let settings = [case.settings, variant.settings, settings].map(str::split_whitespace);
    let mut settings: Vec<String> = settings.into_iter().flatten().map(str::to_owned).collect();
    if variant.cores > 1 {
        settings.push(shared_cpus(variant.cores)?);
    }
    let setup = Setup {
        nodes: NODES as u16,
        shards: Some(variant.shards),
        cores: variant.cores,
        settings,
        proxy_delay: case.delay_ms.map(Duration::from_millis),
        is_compact: true,
        is_untouched: variant.is_untouched,
        has_kafka: variant.port_load().is_some(),
        fault: build.fault.clone(),
        ..Setup::default()
    };
    Cluster::up(&build.paths, &setup)
}

/// Every configuration key of the first node.
pub fn config_keys(cluster: &Cluster) -> Result<String, Failure> {
    let mut command = Command::new(cluster.paths().bin.join("millrace"));
    command.args(["config", "--config", "node-1.toml"]);
    let output = command.current_dir(cluster.dir()).output();
    Ok(String::from_utf8_lossy(&output.map_err(Failure::failed)?.stdout).into_owned())
}

/// One long run of a side.
pub struct Steps<'a> {
    pub side: Side<'a>,
    /// Holds the load generator.
    pub own: &'a Paths,
    /// Settings beside those of the case.
    pub settings: &'a str,
    pub warmup_s: f64,
    pub seconds: f64,
    /// The results of all sides so far.
    pub earlier: &'a [Series],
    /// Whether the nodes' files are compared with the last load.
    pub verifies: bool,
}

impl Steps<'_> {
    /// Runs the steps. After a failure, `round` has the figures of the steps before it.
    pub fn run(&self, round: &mut Round) -> Result<(), Failure> {
        let variant = self.side.variant;
        if let [Step::Fio { like, files }] = variant.steps[..] {
            return self.fio(like, files, &mut round.figures);
        }
        flush(&self.own.work);
        let began = Instant::now();
        let cluster = start_cluster(self.side, self.settings)?;
        round.figures.insert(LedS, began.elapsed().as_secs_f64());
        round.keys = config_keys(&cluster)?;
        for step in &variant.steps {
            self.step(*step, &cluster, round)?;
        }
        if variant.steps.contains(&Step::Stream { trims: true })
            && let Some(run) = &round.run
            && run.report.window.is_some_and(|it| it.trimmed_blocks == 0)
        {
            let text = "retention trimmed nothing in the measured time; raise --seconds";
            return Err(Failure::failed(text));
        }
        if self.verifies
            && let Some(run) = &mut round.run
        {
            run.report.verify = Some(verify_files(&cluster)?);
        }
        Ok(())
    }

    fn step(&self, step: Step, cluster: &Cluster, round: &mut Round) -> Result<(), Failure> {
        let figures = &mut round.figures;
        let warmup_s = self.warmup_s.max(self.side.case.least_warmup_s);
        let full = |flags| Load::new(flags, warmup_s, self.seconds);
        match step {
            Step::Load(flags) => round.run = Some(self.watch(cluster, full(flags), figures)?),
            Step::Stream { trims } => {
                let age = trims.then(|| Duration::from_secs_f64(self.seconds / 2.0));
                workers::create_stream(cluster, Retention::new().age(age))?;
            }
            Step::Prepare(flags) => {
                self.measure(cluster, Load::new(flags, 0.0, 4.0))?;
                wait_until_quiet(&cluster.node_pids()?)?;
            }
            Step::BriefLoad(flags) => {
                round.run = Some(self.measure(cluster, Load::new(flags, 0.0, 1.0))?);
            }
            Step::HighestRate(flags) => {
                let load = Load::new(flags, warmup_s, self.seconds.min(HIGHEST_S));
                let highest = self.measure(cluster, load)?.rates()[0];
                figures.insert(HighestRecordsPerS, highest);
            }
            Step::PartLoad(flags, share) => {
                let own = figures.get(&HighestRecordsPerS).copied();
                let first = |figure| self.earlier[0].latest(figure);
                let highest = own.or(first(HighestRecordsPerS)).or(first(RecordsPerS));
                let highest = highest.ok_or_else(|| Failure::failed("no load gave a rate"))?;
                let rate = format!("--rate={}", (highest * share).ceil().max(1.0));
                round.run = Some(self.watch(cluster, full(flags).flag(rate), figures)?);
            }
            Step::Worked { flags, is_group } => {
                round.run = Some(self.work(cluster, full(flags), is_group, figures)?)
            }
            Step::Fill(bytes) => self.fill(cluster, bytes * u64::from(self.side.variant.shards))?,
            Step::Read(round_trip_us) => {
                // The load before it only made the log.
                let load = round.run.take().expect("a load comes before a read");
                let rate = self.read(cluster, load.report.acked, round_trip_us)?;
                figures.insert(ReadRecordsPerS, rate);
            }
            Step::Settle => wait_until_quiet(&cluster.node_pids()?)?,
            Step::Idle(seconds) => self.idle(cluster, seconds, figures)?,
            Step::Restart => restart(cluster, figures)?,
            Step::Fio { .. } | Step::Kafka(_) | Step::Port(_) => {
                unreachable!("it is the only step")
            }
        }
        Ok(())
    }

    fn load(&self, cluster: &Cluster, mut load: Load) -> Result<Report, Failure> {
        // Twenty readers a shard may never catch up. Only a verification must wait for everyone.
        if self.side.case.group.is_optional() && !self.verifies {
            load = load.flag("--settle=2");
        }
        if self.side.variant.is_tls {
            load = load.flag(format!("--ca-file={}", cluster.ca_file().display()));
            if cluster.is_made_by_init() {
                load = load.flag(format!("--token-file={}", cluster.token_file().display()));
            }
        }
        if self.side.variant.has_stream() {
            load = load.flag(format!("--stream={}", workers::STREAM));
        }
        let load = load.flag("--window");
        if self.side.variant.has_old_client {
            return load.run(cluster);
        }
        load.start_from(&self.own.bin, cluster)?.finish()
    }

    fn measure(&self, cluster: &Cluster, load: Load) -> Result<Run, Failure> {
        let seconds = load.seconds;
        let report = self.load(cluster, load)?;
        match report.early_end() {
            Some(end) => Err(Failure::Failed(format!("the load ended {end}"))),
            None => Ok(Run::new(report, seconds)),
        }
    }

    /// Measures a load, beside a watcher if the variant has one.
    fn watch(&self, cluster: &Cluster, load: Load, figures: &mut Figures) -> Result<Run, Failure> {
        let Some(watch) = self.side.variant.watch else {
            return self.measure(cluster, load);
        };
        let stream = match self.side.variant.has_stream() {
            true => workers::STREAM,
            false => streams::DEFAULT,
        };
        let watcher = Watcher::start(cluster, stream, watch)?;
        let run = self.measure(cluster, load)?;
        figures.extend(watcher.finish(&run)?);
        Ok(run)
    }

    fn work(
        &self,
        cluster: &Cluster,
        load: Load,
        is_group: bool,
        figures: &mut Figures,
    ) -> Result<Run, Failure> {
        workers::create_stream(cluster, Retention::new())?;
        let workers = Workers::start(cluster, is_group, load.warmup_s, load.seconds)?;
        // The writes that create the stream and the group are no part of the load.
        wait_until_quiet(&cluster.node_pids()?)?;
        let run = self.measure(cluster, load.flag(format!("--stream={}", workers::STREAM)))?;
        figures.extend(workers.finish(run.report.acked)?);
        let value_bytes = run.report.acked * run.report.record_bytes;
        figures.insert(
            KeptPerByte,
            workers::kept_bytes(cluster)? / value_bytes as f64,
        );
        figures.insert(NodeCpus, run.of_window(|it| it.cpu_s / it.seconds));
        Ok(run)
    }

    fn fill(&self, cluster: &Cluster, bytes: u64) -> Result<(), Failure> {
        let flags = format!("--record-bytes 1024 --in-flight 2 --max-bytes {bytes}");
        let report = self.load(cluster, Load::new(&flags, 0.0, FILL_S))?;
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
            let route = Route {
                listen: port::probe("127.0.0.1:0").map_err(Failure::failed)?,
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
                "--shard=0",
                "--node",
                &address.to_string(),
                "--to",
                &count.to_string(),
            ]);
            withhold_credentials(&mut command);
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
        let pids = cluster.node_pids()?;
        rest(Duration::from_secs(seconds))?;
        wait_until_quiet(&pids)?;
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

    /// Reports the rate of one writer, as each node writes every record once.
    fn fio(&self, like: &str, files: u64, figures: &mut Figures) -> Result<(), Failure> {
        let like = self.earlier.iter().find(|series| series.variant == like);
        let block = like.and_then(|like| like.latest(BlockBytes));
        let block = block.ok_or_else(|| Failure::failed("no load gave the size of the writes"))?;
        let block = ((block / 4096.0).ceil() as u64).max(1) * 4096;
        let file_bytes = (FIO_BYTES / files).next_multiple_of(block);
        let mut command = Command::new("fio");
        command
            .current_dir(&self.own.work)
            // From glibc 2.35 on, this puts fio's buffers into huge pages, as a node's are.
            .env("GLIBC_TUNABLES", "glibc.malloc.hugetlb=1")
            .arg("--iomem_align=2097152")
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
        let pick = |output: &Value| {
            let job = &output["jobs"][0];
            if job["error"] != 0 {
                return None;
            }
            job["write"]["bw_bytes"].as_f64()
        };
        let bytes_per_s = run_for_json(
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

/// Waits until the nodes have finished their background writes.
fn wait_until_quiet(pids: &[u32]) -> Result<(), Failure> {
    let written = || -> Result<u64, Failure> {
        Ok(processes(pids)?.iter().map(|node| node.write_bytes).sum())
    };
    let until = Instant::now() + PATIENCE;
    while Instant::now() < until {
        let before = written()?;
        rest(QUIET)?;
        if written()? == before {
            return Ok(());
        }
    }
    let text = format!("the nodes still write after {PATIENCE:?} without load");
    Err(Failure::Failed(text))
}

fn restart(cluster: &Cluster, figures: &mut Figures) -> Result<(), Failure> {
    cluster.down()?;
    cluster.ids().try_for_each(|node| cluster.start(node))?;
    nodes::wait_until_led(cluster.seeds(), PATIENCE).map_err(Failure::Failed)?;
    let nodes = processes(&cluster.node_pids()?)?;
    let peak = highest(nodes.iter().map(|node| node.rss_max as f64));
    figures.insert(RestartPeakMb, peak / 1e6);
    Ok(())
}

/// Seconds that a program takes, without its output. `child.rs` polls too rarely for that.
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

/// The highest value; NaN if there is none.
fn highest(values: impl Iterator<Item = f64>) -> f64 {
    values.fold(f64::NAN, f64::max)
}
