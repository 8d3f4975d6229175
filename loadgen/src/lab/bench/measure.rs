//! Runs the loads of one case, in one of two ways.
//!
//! A *long run* is one load on a fresh cluster. Its warm-up uses up the files that the nodes have
//! prepared, so it shows the lasting rate and all costs. *Turns* compare sides: their clusters stay
//! up, and each pair of short loads alternates many times a second (`driver/turns.rs`), so that a
//! change in the machine's speed hits both. Open loops cannot pause, so they run in the order
//! A B B A. The disk is measured whenever no cluster runs; neighbouring runs share that
//! measurement. Read `results.rs` next.

use std::process::Command;
use std::time::{Duration, Instant};

use super::checks::is_cpu_bound;
use super::{BenchArgs, limits, table};
use crate::Failure;
use crate::lab::cases::{Bound, Case, Kind, NODES, Run};
use crate::lab::cluster::{Cluster, PEER_PORTS, Setup};
use crate::lab::{Load, Paths, go_on, rest, say, verify_files};
use crate::nodes::Process;
use crate::proxy::Proxy;
use crate::report::Report;
use crate::timeline::Slice;
use crate::window::Window;

/// Connections of every case.
const CONNECTIONS: u64 = 16;
/// Measured seconds of each side in a pair, and its warm-up.
pub const TURN_S: f64 = 0.5;
const TURN_WARMUP_S: f64 = 0.1;
/// Turns add up to minutes of load, so their nodes keep only the newest segments. The segments are
/// small, because zeroing a large one would cost more than a whole pair.
const TURN_SETTINGS: &[&str] = &[
    "log.segment_bytes=8388608",
    "log.retention=fifo",
    "log.retention_bytes=33554432",
];
/// Small segments, early retention and a scrub that never rests.
const BACKGROUND_SETTINGS: &[&str] = &[
    "log.segment_bytes=16777216",
    "log.retention=fifo",
    "log.retention_bytes=50331648",
    "log.scrub_interval_s=1",
];
/// Time limit for the nodes to finish their background work.
const QUIET_WITHIN: Duration = Duration::from_secs(120);
/// So long the nodes must do nothing to count as quiet.
const QUIET: Duration = Duration::from_secs(1);
/// Share of a core that quiet nodes use together, at most.
const QUIET_CPU: f64 = 0.25;

/// Programs and settings that a case is run with.
#[derive(Clone, Debug)]
pub struct Side {
    /// In the results.
    pub name: String,
    /// The deliberate fault of its nodes.
    pub fault: Option<String>,
    paths: Paths,
    /// Whether the load waits until the nodes have prepared their files.
    is_ready: bool,
    /// Replaces the codec of the case.
    codec: Option<&'static str>,
    settings: &'static [&'static str],
    is_tls: bool,
}

impl Side {
    /// The programs of `paths` with the settings of the case.
    pub fn new(name: &str, paths: Paths) -> Side {
        Side {
            name: name.to_owned(),
            fault: None,
            paths,
            is_ready: false,
            codec: None,
            settings: &[],
            is_tls: false,
        }
    }
}

/// What was measured of one side in one case.
#[derive(Debug, Default)]
pub struct Series {
    /// The side's name.
    pub side: String,
    /// Long runs or turns. Those of two sides with the same index are a pair.
    pub runs: Vec<Run>,
    /// Every configuration key of its first node.
    pub keys: String,
}

/// Runs cases.
pub struct Lab<'a> {
    args: &'a BenchArgs,
    /// Of the load generator and the disk check, which are the same for all sides.
    paths: Paths,
    /// The newest measurement of the disk.
    disk_bytes_per_s: Option<f64>,
}

impl<'a> Lab<'a> {
    /// Refused if a program or folder is missing.
    pub fn new(args: &'a BenchArgs) -> Result<Lab<'a>, Failure> {
        Ok(Lab {
            args,
            paths: args.paths.checked()?,
            disk_bytes_per_s: None,
        })
    }

    /// Pairs of turns in one repetition; an even number, so that each side is first equally often.
    pub fn pairs(&self) -> u32 {
        2 * (self.args.seconds / TURN_S / 2.0).round() as u32
    }

    /// Runs a case as often as asked for.
    pub fn run(&mut self, case: &Case, builds: &[Side]) -> Result<Vec<Series>, Failure> {
        let sides = sides_of(case, builds);
        let empty = |side: &Side| Series {
            side: side.name.clone(),
            ..Series::default()
        };
        let mut all: Vec<Series> = sides.iter().map(empty).collect();
        let repeat = self.args.repeat;
        let in_turns =
            matches!(case.kind, Kind::Plain | Kind::AutoInTurns | Kind::Tls) && sides.len() > 1;
        for round in 1..=repeat {
            let verifies = round == repeat && self.args.html.is_some();
            let before = self.disk_before()?;
            if in_turns {
                say(&format!("{:<12} turns {round} of {repeat}", case.name));
                self.turns(case, &sides, &mut all, verifies)?;
                let disk = [before, self.disk_after()?];
                for series in &mut all {
                    let newest = series.runs.iter_mut().rev().take(self.pairs() as usize);
                    newest.for_each(|run| run.set_disk(disk));
                }
                continue;
            }
            let mut case = case.clone();
            for (side, series) in sides.iter().zip(&mut all) {
                let (name, side_name) = (case.name, &side.name);
                say(&format!("{name:<12} {side_name:<12} {round} of {repeat}"));
                let run = self.long_run(&mut case, side, series, verifies)?;
                say(&format!("{:<12} {}", "", table::line(&run)));
                series.runs.push(run);
            }
        }
        Ok(all)
    }

    fn disk_before(&mut self) -> Result<f64, Failure> {
        self.disk_bytes_per_s.map_or_else(|| self.disk_after(), Ok)
    }

    fn disk_after(&mut self) -> Result<f64, Failure> {
        Ok(*self.disk_bytes_per_s.insert(limits::disk(&self.paths)?))
    }

    /// The first side of a case of the kind `Half` sets the case's rate, for the second side too.
    fn long_run(
        &mut self,
        case: &mut Case,
        side: &Side,
        series: &mut Series,
        verifies: bool,
    ) -> Result<Run, Failure> {
        let (warmup, seconds, work) = (self.args.warmup, self.args.seconds, &side.paths.work);
        let before = self.disk_before()?;
        let has = |is: fn(&Bound) -> bool| case.bounds.iter().any(is);
        let needs_floor = has(|bound| matches!(bound, Bound::FloorP50(_)));
        let floor = case.rate.filter(|_| needs_floor).and_then(|rate| {
            let floor = limits::floor(work, rate, case.record_bytes, seconds);
            let tell = |failure: &Failure| {
                let (Failure::Failed(why) | Failure::BadInput(why)) = failure;
                say(&format!("no floor: {why}; scripts/setup installs fio"));
            };
            floor.inspect_err(tell).ok()
        });
        let nodes = Nodes::up(case, side, side.settings)?;
        series.keys = nodes.keys()?;
        if side.is_ready {
            nodes.wait_until_quiet()?;
        }
        if case.kind == Kind::Half && case.rate.is_none() {
            let highest = self.load(&nodes, case, side, warmup, seconds)?.rates()[0];
            say(&format!("{:<12} highest rate {highest:.0} records/s", ""));
            case.rate = Some((highest / 2.0).ceil().max(1.0));
        }
        let mut run = if case.kind == Kind::Idle {
            let mut run = self.load(&nodes, case, side, 0.0, 1.0)?;
            nodes.wait_until_quiet()?;
            let (shares, _) = nodes.watch(Duration::from_secs_f64(seconds))?;
            run.idle_percent = shares.into_iter().reduce(f64::max).map(|most| 100.0 * most);
            run
        } else {
            self.load(&nodes, case, side, warmup, seconds)?
        };
        nodes.end(&mut run, verifies)?;
        run.floor = floor;
        run.set_disk([before, self.disk_after()?]);
        let misses_disk =
            |bound: &Bound| matches!(bound, Bound::DiskShare(least) if run.disk_share < *least);
        let needs_reference = case.bounds.iter().any(misses_disk) && is_cpu_bound(&run);
        if let Some(program) = self.args.reference.as_ref().filter(|_| needs_reference) {
            let batch_bytes = case.record_bytes * case.batch_records;
            let rate = limits::reference(program, work, seconds, batch_bytes)?;
            run.reference_bytes_per_s = Some(rate);
        }
        Ok(run)
    }

    fn turns(
        &self,
        case: &Case,
        sides: &[Side],
        all: &mut [Series],
        verifies: bool,
    ) -> Result<(), Failure> {
        let up = |side| Nodes::up(case, side, TURN_SETTINGS);
        let clusters: Vec<Nodes> = sides.iter().map(up).collect::<Result<_, _>>()?;
        for (nodes, series) in clusters.iter().zip(&mut *all) {
            series.keys = nodes.keys()?;
        }
        // The first round is the warm-up.
        for round in 0..=self.pairs() {
            let seconds = if round == 0 {
                TURN_S.max(self.args.warmup)
            } else {
                TURN_S
            };
            let mut loads = Vec::new();
            for index in order(sides.len(), round) {
                let (nodes, side) = (&clusters[index], &sides[index]);
                let mut load = load_of(case, side, TURN_WARMUP_S, seconds);
                load.more
                    .extend(last_cpu().map(|cpu| format!("--cpu={cpu}")));
                if side.is_tls {
                    load.more
                        .push(format!("--ca-file={}", nodes.cluster.ca_file().display()));
                }
                if case.rate.is_none() {
                    load.seconds *= sides.len() as f64;
                    load.more
                        .extend(["--turns".to_owned(), self.paths.work.display().to_string()]);
                }
                let mut running = load.start_from(&self.paths.bin, &nodes.cluster)?;
                while case.rate.is_some() && !running.has_ended()? {
                    rest(Duration::from_secs_f64(TURN_WARMUP_S))?;
                }
                loads.push((index, running));
            }
            for (index, running) in loads {
                let mut run = clusters[index].run_of(running.finish()?, seconds);
                // Slices of the wall clock include the other side's turns.
                let slice = |window: Window| Slice {
                    seconds: window.seconds,
                    acked: window.acked,
                    latency_us: run.report.latency_us,
                };
                run.report.timeline = run.report.window.map(slice).into_iter().collect();
                all[index].runs.extend((round > 0).then_some(run));
            }
        }
        for (nodes, series) in clusters.into_iter().zip(all) {
            nodes.end(series.runs.last_mut().expect("a side has turns"), verifies)?;
        }
        Ok(())
    }

    fn load(
        &self,
        nodes: &Nodes,
        case: &Case,
        side: &Side,
        warmup_s: f64,
        seconds: f64,
    ) -> Result<Run, Failure> {
        let load = load_of(case, side, warmup_s, seconds);
        let report = load.start_from(&self.paths.bin, &nodes.cluster)?.finish()?;
        Ok(nodes.run_of(report, seconds))
    }
}

fn load_of(case: &Case, side: &Side, warmup_s: f64, seconds: f64) -> Load {
    let codec = side.codec.or(case.codec).unwrap_or("none");
    let payload = case.payload.to_string();
    let more = ["--window", "--payload", &payload, "--codec", codec];
    Load {
        record_bytes: case.record_bytes,
        batch_records: case.batch_records,
        rate: case.rate.map_or("max".to_owned(), |rate| rate.to_string()),
        connections: CONNECTIONS,
        warmup_s,
        seconds,
        more: more.map(str::to_owned).into(),
    }
}

/// The sides that a case is run with. Only a plain case compares builds; the other kinds vary the
/// last build.
fn sides_of(case: &Case, builds: &[Side]) -> Vec<Side> {
    let last = builds.last().expect("there is a side");
    let named = |name: &str| Side {
        name: name.to_owned(),
        ..last.clone()
    };
    let (mut first, mut second) = match case.kind {
        Kind::Plain => return builds.to_vec(),
        Kind::Idle => return vec![last.clone()],
        Kind::Fresh => (named("ready"), named("fresh")),
        Kind::Auto | Kind::AutoInTurns => (named("none"), named("auto")),
        Kind::Tls => (named("plain"), named("tls")),
        Kind::Half => (named("defaults"), named("background")),
    };
    second.is_tls = case.kind == Kind::Tls;
    first.is_ready = case.kind == Kind::Fresh;
    second.codec = matches!(case.kind, Kind::Auto | Kind::AutoInTurns).then_some("auto");
    if case.kind == Kind::Half {
        second.settings = BACKGROUND_SETTINGS;
    }
    vec![first, second]
}

/// The order in which the sides start: forwards, then backwards, so that none is favoured.
pub(super) fn order(sides: usize, round: u32) -> impl Iterator<Item = usize> {
    (0..sides).map(move |index| {
        if round.is_multiple_of(2) {
            index
        } else {
            sides - 1 - index
        }
    })
}

/// Where compared loads run. The nodes share the CPUs unevenly, so an unpinned load would be faster
/// or slower by chance.
fn last_cpu() -> Option<usize> {
    let allowed = rustix::thread::sched_getaffinity(None).ok()?;
    (0..rustix::thread::CpuSet::MAX_CPU).rfind(|cpu| allowed.is_set(*cpu))
}

/// Whether a build is new enough for the compact record encoding.
fn has_compact(paths: &Paths) -> bool {
    let mut command = Command::new(paths.bin.join("millrace"));
    let help = command.args(["finalize", "--help"]).output();
    help.is_ok_and(|help| String::from_utf8_lossy(&help.stdout).contains("--compact-records"))
}

/// The running cluster of a side.
struct Nodes {
    cluster: Cluster,
    _proxy: Option<Proxy>,
    pids: Vec<u32>,
    is_compact: bool,
}

impl Nodes {
    fn up(case: &Case, side: &Side, settings: &[&str]) -> Result<Nodes, Failure> {
        let is_compact = case.is_compact && has_compact(&side.paths);
        if case.is_compact && !is_compact {
            say(&format!("{} {}", side.name, table::NOT_COMPACT));
        }
        // Nodes that accept TLS use it with each other, and the harness can stay plain.
        let tls = side.is_tls.then_some(&"tls.mode=accept");
        let settings = case.settings.iter().chain(settings).chain(tls);
        let setup = Setup {
            nodes: NODES as u16,
            shards: Some(NODES as u16),
            settings: settings.map(|text| (*text).to_owned()).collect(),
            peer_ports: if case.delay_ms > 0 { PEER_PORTS } else { 0 },
            is_compact,
            is_tls: side.is_tls,
            fault: side.fault.clone(),
            ..Setup::default()
        };
        let base_port = setup.free_base_port()?;
        let delay = Duration::from_millis(case.delay_ms);
        let proxy = (case.delay_ms > 0).then(|| setup.proxy(base_port, delay));
        let proxy = proxy.transpose()?;
        let cluster = Cluster::up(&side.paths, &setup, base_port)?;
        let pids = (1..=NODES).map(|node| cluster.pid(node));
        Ok(Nodes {
            pids: pids.collect::<Result<_, _>>()?,
            cluster,
            _proxy: proxy,
            is_compact,
        })
    }

    fn run_of(&self, report: Report, seconds: f64) -> Run {
        let mut run = Run::new(report, seconds);
        run.is_compact = self.is_compact;
        run
    }

    fn keys(&self) -> Result<String, Failure> {
        let mut command = Command::new(self.cluster.paths().bin.join("millrace"));
        command.args(["config", "--config", "node-1.toml"]);
        let output = command.current_dir(self.cluster.dir()).output();
        Ok(String::from_utf8_lossy(&output.map_err(Failure::failed)?.stdout).into_owned())
    }

    /// The share of a core that each node uses during `time`, and whether any node writes.
    fn watch(&self, time: Duration) -> Result<(Vec<f64>, bool), Failure> {
        let read = || -> Result<Vec<Process>, Failure> {
            let read = |pid: &u32| Process::read(*pid).map_err(Failure::failed);
            self.pids.iter().map(read).collect()
        };
        let (began, before) = (Instant::now(), read()?);
        rest(time)?;
        let (seconds, after) = (began.elapsed().as_secs_f64(), read()?);
        let mut both = before.iter().zip(&after);
        let shares = both
            .clone()
            .map(|(was, is)| (is.cpu_s - was.cpu_s) / seconds);
        let writes = both.any(|(was, is)| is.write_bytes != was.write_bytes);
        Ok((shares.collect(), writes))
    }

    /// Waits until the nodes have finished their background work.
    fn wait_until_quiet(&self) -> Result<(), Failure> {
        let until = Instant::now() + QUIET_WITHIN;
        while Instant::now() < until {
            let (shares, writes) = self.watch(QUIET)?;
            if !writes && shares.iter().sum::<f64>() <= QUIET_CPU {
                return Ok(());
            }
        }
        let text = format!("the nodes are still busy after {QUIET_WITHIN:?} without load");
        Err(Failure::Failed(text))
    }

    /// Stops the nodes and removes their files. `last` is their last load.
    fn end(self, last: &mut Run, verifies: bool) -> Result<(), Failure> {
        if verifies {
            last.report.verify = Some(verify_files(&self.cluster)?);
        }
        drop(self);
        go_on()
    }
}
