//! Runs one case on its sides. A *side* is a variant on a build.
//!
//! A *long run* gives a side a fresh cluster. Its warm-up uses up the files that the nodes have
//! prepared, so it shows the lasting rate and all costs. *Turns* compare sides: their clusters stay
//! up, and each pair of short loads alternates many times a second (`driver/turns.rs`), so that a
//! change in the machine's speed hits both. Open loops cannot pause, so they run in the order
//! A B B A. The disk is measured whenever no cluster runs; neighbouring runs share that
//! measurement. A side that fails is reported, and the others go on. Read `results.rs` next.

use std::time::Duration;

use loadgen::Failure;
use loadgen::measure::timeline::Slice;
use loadgen::measure::window::Window;

use super::cases::{Baseline, Case, Variant};
use super::figures::{Figure, Run};
use super::kafka::Kafka;
use super::limits::{self, Machine};
use super::results::{Round, Series};
use super::steps::{Steps, config_keys, start_cluster};
use super::{BenchArgs, table};
use crate::cluster::Cluster;
use crate::load::{Load, Running};
use crate::{Paths, go_on, rest, say, verify_files};

/// Measured seconds of each side in a pair, and its warm-up.
pub const TURN_S: f64 = 0.5;
const TURN_WARMUP_S: f64 = 0.1;
/// Turns add up to minutes of load, so their nodes keep only the newest segments. The segments are
/// small, because zeroing a large one would cost more than a whole pair.
const TURN_SETTINGS: &str =
    "log.segment_bytes=8388608 log.retention=fifo log.retention_bytes=33554432";
/// With a smaller idle share, the machine's CPU limits the rate.
const IDLE_LEAST: f64 = 0.1;

/// The programs of one version.
#[derive(Clone, Debug)]
pub struct Build {
    pub name: String,
    pub paths: Paths,
    /// The deliberate fault of its nodes.
    pub fault: Option<String>,
}

/// A variant on a build.
#[derive(Clone, Copy)]
pub struct Side<'a> {
    pub case: &'a Case,
    pub variant: &'a Variant,
    pub build: &'a Build,
}

impl Side<'_> {
    /// The name of its variant, unless only the builds differ or the variant has none.
    fn name(&self, builds: &[Build]) -> &str {
        let compares_builds = self.case.variants.len() == 1 && builds.len() > 1;
        if compares_builds || self.variant.name.is_empty() {
            &self.build.name
        } else {
            self.variant.name
        }
    }
}

/// The sides of a case, and whether they take turns. A case of one variant compares the builds.
/// Any other case runs on the last build, and its old variants on the first.
fn sides<'a>(case: &'a Case, builds: &'a [Build]) -> (Vec<Side<'a>>, bool) {
    let side = |variant, build| Side {
        case,
        variant,
        build,
    };
    if let [variant] = &case.variants[..] {
        let sides = builds.iter().map(|build| side(variant, build));
        let in_turns = builds.len() > 1 && variant.only_load().is_some();
        return (sides.collect(), in_turns);
    }
    let sides = case.variants.iter().map(|variant| {
        let index = if variant.is_old { 0 } else { builds.len() - 1 };
        side(variant, &builds[index])
    });
    (sides.collect(), case.in_turns)
}

/// Runs cases.
pub struct Runner<'a> {
    args: &'a BenchArgs,
    /// Holds the load generator and the disk check, which are the same for all sides.
    paths: Paths,
    machine: Machine,
    /// The newest measurement of the disk.
    disk_bytes_per_s: Option<f64>,
    /// The warm brokers, if a case needs them.
    kafka: Option<Kafka>,
}

impl<'a> Runner<'a> {
    pub fn new(
        args: &'a BenchArgs,
        paths: Paths,
        machine: Machine,
        kafka: Option<Kafka>,
    ) -> Runner<'a> {
        Runner {
            args,
            paths,
            machine,
            disk_bytes_per_s: None,
            kafka,
        }
    }

    /// Runs a case `--repeat` times. Returns a series for each side.
    pub fn run(&mut self, case: &Case, builds: &[Build]) -> Vec<Series> {
        let (sides, in_turns) = sides(case, builds);
        let is_left_out = |side: &Side| side.variant.is_old && builds.len() < 2;
        let empty = |side: &Side| Series::new(side.name(builds), is_left_out(side));
        let mut all: Vec<Series> = sides.iter().map(empty).collect();
        let (name, repeat) = (case.name, self.args.repeat);
        for round in 1..=repeat {
            let verifies = round == repeat && self.args.html.is_some();
            if in_turns {
                say(&format!("{name:<12} turns {round} of {repeat}"));
                if let Err(failure) = self.turns(&sides, &mut all, verifies) {
                    // A failed turn leaves the sides with unequal counts, so no more can pair up.
                    all.iter_mut().for_each(|series| series.fail(&failure));
                    break;
                }
                continue;
            }
            for index in order(sides.len(), round - 1) {
                if all[index].left_out || go_on().is_err() {
                    continue;
                }
                let side = sides[index];
                say(&format!(
                    "{name:<12} {:<12} {round} of {repeat}",
                    side.name(builds)
                ));
                let mut measured = Round::default();
                if let Err(failure) = self.long_run(side, &all, &mut measured, verifies) {
                    all[index].fail(&failure);
                }
                if let Some(run) = &measured.run {
                    say(&format!("{:<12} {}", "", table::line(run)));
                }
                all[index].add(measured, &self.machine);
            }
        }
        all
    }

    fn disk_before(&mut self) -> Result<f64, Failure> {
        self.disk_bytes_per_s.map_or_else(|| self.disk_after(), Ok)
    }

    fn disk_after(&mut self) -> Result<f64, Failure> {
        Ok(*self.disk_bytes_per_s.insert(limits::disk(&self.paths)?))
    }

    fn long_run(
        &mut self,
        side: Side,
        earlier: &[Series],
        round: &mut Round,
        verifies: bool,
    ) -> Result<(), Failure> {
        let seconds = match self.args.short {
            true => self.args.seconds,
            false => self.args.seconds.max(side.variant.least_seconds),
        };
        if let Some(load) = side.variant.kafka_load() {
            let kafka = self.kafka.as_mut().expect("it starts before its cases");
            round.figures = kafka.measure(&load, self.args.warmup, seconds)?;
            return Ok(());
        }
        if let Some(load) = side.variant.port_load() {
            let kafka = self.kafka.as_mut().expect("it starts before its cases");
            let cluster = start_cluster(side, &self.args.set.join(" "))?;
            let warmup_s = self.args.warmup.max(side.case.least_warmup_s);
            round.figures = kafka.measure_port(&cluster, &load, warmup_s, seconds)?;
            return Ok(());
        }
        let before = self.disk_before()?;
        let steps = Steps {
            side,
            own: &self.paths,
            settings: &self.args.set.join(" "),
            warmup_s: self.args.warmup,
            seconds,
            earlier,
            verifies,
        };
        steps.run(round)?;
        let Some(run) = &mut round.run else {
            return Ok(());
        };
        run.idle_percent = round.figures.get(&Figure::IdlePercent).copied();
        run.set_disk([before, self.disk_after()?]);
        match side.case.baseline {
            Some(baseline) => self.measure_baseline(baseline, run),
            None => Ok(()),
        }
    }

    fn measure_baseline(&self, baseline: Baseline, run: &mut Run) -> Result<(), Failure> {
        let (work, seconds, report) = (&self.paths.work, self.args.seconds, &run.report);
        match baseline {
            Baseline::Floor => {
                let window = report.window.filter(|it| it.blocks > 0);
                let window = window.ok_or_else(|| Failure::failed("the nodes report no block"))?;
                let rate = window.blocks_of_node() / window.seconds;
                match limits::floor(work, rate, window.block_bytes() as usize, seconds) {
                    Ok(floor) => run.floor = Some(floor),
                    Err(why) => say(&format!("no floor: {why}; scripts/setup installs fio")),
                }
            }
            Baseline::Reference => {
                if let Some(program) = &self.args.reference
                    && run.of_window(|window| window.idle_share) < IDLE_LEAST
                {
                    let batch_bytes = report.record_bytes * report.batch_records;
                    let rate = limits::reference(program, work, seconds, batch_bytes)?;
                    run.reference_bytes_per_s = Some(rate);
                }
            }
        }
        Ok(())
    }

    fn turns(&mut self, sides: &[Side], all: &mut [Series], verifies: bool) -> Result<(), Failure> {
        let before = self.disk_before()?;
        let settings = format!("{TURN_SETTINGS} {}", self.args.set.join(" "));
        let up = |side: &Side| start_cluster(*side, &settings);
        let clusters: Vec<Cluster> = sides.iter().map(up).collect::<Result<_, _>>()?;
        let mut runs = vec![Vec::new(); sides.len()];
        // The first round is the warm-up.
        for round in 0..=pairs(self.args.seconds) {
            let seconds = if round == 0 {
                TURN_S.max(self.args.warmup)
            } else {
                TURN_S
            };
            let mut loads = Vec::new();
            for index in order(sides.len(), round) {
                let running = self.start_turn(sides[index], &clusters[index], sides.len(), seconds);
                loads.push((index, running?));
            }
            for (index, running) in loads {
                let mut run = Run::new(running.finish()?, seconds);
                // Slices of the wall clock include the other side's turns.
                let slice = |window: Window| Slice {
                    seconds: window.seconds,
                    acked: window.acked,
                    latency_us: run.report.latency_us,
                    p99_so_far_us: run.report.latency_us.map(|it| it.p99),
                };
                run.report.timeline = run.report.window.map(slice).into_iter().collect();
                runs[index].extend((round > 0).then_some(run));
            }
        }
        let mut keys = Vec::new();
        for (cluster, runs) in clusters.into_iter().zip(&mut runs) {
            keys.push(config_keys(&cluster)?);
            if verifies && let Some(last) = runs.last_mut() {
                last.report.verify = Some(verify_files(&cluster)?);
            }
        }
        let disk = [before, self.disk_after()?];
        for ((series, runs), keys) in all.iter_mut().zip(runs).zip(keys) {
            for mut run in runs {
                run.set_disk(disk);
                let round = Round {
                    run: Some(run),
                    keys: keys.clone(),
                    ..Round::default()
                };
                series.add(round, &self.machine);
            }
        }
        Ok(())
    }

    /// Starts a side's load of one pair. An open loop has ended when this returns.
    fn start_turn(
        &self,
        side: Side,
        cluster: &Cluster,
        sides: usize,
        seconds: f64,
    ) -> Result<Running, Failure> {
        let flags = side.variant.only_load().expect("only loads take turns");
        let is_open_loop = flags.contains("--rate");
        let mut load = Load::new(flags, TURN_WARMUP_S, seconds).flag("--window");
        if let Some(cpu) = last_cpu() {
            load = load.flag(format!("--cpu={cpu}"));
        }
        if side.variant.is_tls {
            load = load.flag(format!("--ca-file={}", cluster.ca_file().display()));
        }
        if !is_open_loop {
            load.seconds *= sides as f64;
            load = load.flag(format!("--turns={}", self.paths.work.display()));
        }
        let mut running = load.start_from(&self.paths.bin, cluster)?;
        while is_open_loop && !running.has_ended()? {
            rest(Duration::from_secs_f64(TURN_WARMUP_S))?;
        }
        Ok(running)
    }
}

/// Pairs of turns in one repetition; an even number, so that each side is first equally often.
pub fn pairs(seconds: f64) -> u32 {
    2 * (seconds / TURN_S / 2.0).round() as u32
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

/// The CPU of compared loads. The nodes share the CPUs unevenly, so an unpinned load would be
/// faster or slower by chance.
fn last_cpu() -> Option<usize> {
    let allowed = rustix::thread::sched_getaffinity(None).ok()?;
    (0..rustix::thread::CpuSet::MAX_CPU).rfind(|cpu| allowed.is_set(*cpu))
}
