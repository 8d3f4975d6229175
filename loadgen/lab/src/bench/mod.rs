//! `lab bench`: measures the cases of `cases.rs`. It reports figures, and judges only
//! comparisons of two sides.
//!
//! This file has the flags and the order of the work. `measure.rs` and `steps.rs` run the loads,
//! `workers.rs` reads beside them, `watcher.rs` samples the nodes' background work, and `limits.rs`
//! measures the machine. `kafka.rs` runs the loads on Kafka. `results.rs` sums up the `figures.rs`
//! of all runs, with the verdicts of `paired.rs`. `table.rs` and `html.rs` show the results.

mod cases;
mod chart;
mod figures;
mod html;
mod kafka;
mod limits;
mod measure;
pub(super) mod paired;
mod results;
mod steps;
mod table;
mod watcher;
mod workers;

use std::fs::{self, File};
use std::path::PathBuf;

use clap::Args;
use loadgen::Failure;
use loadgen::output::{print, write_json};
use loadgen::signals::catch_signals;
use millrace_wire::types::whole;

use super::{Paths, go_on, say};
use crate::disk::space;
use cases::{Case, NODES, Variant};
use kafka::Kafka;
use limits::Machine;
use measure::{Build, Runner, TURN_S};
use results::{Outcome, Results};

/// About the bytes that the largest variant of the group `used` writes or preallocates.
const USED_BYTES: u64 = 40_000_000_000;

/// Flags of `bench`.
#[derive(Args, Clone, Debug)]
pub struct BenchArgs {
    #[command(flatten)]
    paths: Paths,
    /// Only the cases or groups (speed, used, kafka) of these names, separated by commas.
    /// CASE/VARIANT names one variant. The cases of used and kafka run only if they or their group
    /// are named; scripts/bench --help describes all cases
    #[arg(long, value_delimiter = ',')]
    only: Vec<String>,
    /// Runs of each case; the median counts
    #[arg(long, default_value_t = 1, value_parser = whole(1_u32, 100))]
    repeat: u32,
    /// Seconds to measure
    #[arg(long, default_value_t = 20.0)]
    seconds: f64,
    /// Seconds of load before measuring
    #[arg(long, default_value_t = 5.0)]
    warmup: f64,
    /// Measure for --seconds even in cases that need longer, to try them out
    #[arg(long)]
    short: bool,
    /// Differences below this percentage count as noise
    #[arg(long, default_value_t = 3.0)]
    noise: f64,
    /// Compare the programs with themselves to measure the noise
    #[arg(long, conflicts_with = "side")]
    control: bool,
    /// Builds whose nodes are compared in short turns, NAME=FOLDER; the load comes from --bin.
    /// For the group used: the old build, then the new one
    #[arg(long, value_parser = parse_pair)]
    side: Vec<(String, String)>,
    /// Switch on a deliberate fault in a side that was built with the feature `faults`, NAME=FAULT
    #[arg(long, value_parser = parse_pair)]
    fault: Vec<(String, String)>,
    /// The program of benches/limit.rs, for cases that the CPU limits
    #[arg(long)]
    reference: Option<PathBuf>,
    /// The folder with Kafka's jars, for the group kafka
    #[arg(long, value_name = "FOLDER")]
    kafka: Option<PathBuf>,
    /// The least seconds of load on Kafka before its first measurement. With less than the default,
    /// its code is not yet compiled, and the comparison is unfair
    #[arg(long, default_value_t = 420, value_parser = whole(0_u32, 3600))]
    kafka_warmup: u32,
    /// Where to write all figures
    #[arg(long)]
    json: Option<PathBuf>,
    /// Where to write a page with charts; also verifies the last load of every case
    #[arg(long)]
    html: Option<PathBuf>,
    /// The command that the results name [default: this one]
    #[arg(long)]
    command: Option<String>,
    /// The commit that the results name
    #[arg(long, default_value = "unknown")]
    commit: String,
    /// A setting of all nodes, which overrules those of the cases; repeat the flag for each
    #[arg(long, value_name = "SECTION.KEY=VALUE")]
    set: Vec<String>,
}

fn parse_pair(text: &str) -> Result<(String, String), String> {
    match text.split_once('=') {
        Some((name, value)) if !name.is_empty() => Ok((name.to_owned(), value.to_owned())),
        _ => Err("not NAME=VALUE".to_owned()),
    }
}

/// Runs the cases. Returns whether every load ran to its end and passed its verification.
pub fn bench(args: &BenchArgs) -> Result<bool, Failure> {
    let cases = chosen(&args.only)?;
    check_flags(args)?;
    let (builds, paths) = (builds(args)?, args.paths.checked()?);
    let mut variants = cases.iter().flat_map(|case| &case.variants);
    let has_kafka = variants.any(|it| it.kafka_load().or(it.port_load()).is_some());
    let jars = has_kafka.then(|| kafka::check(args.kafka.as_deref()));
    let jars = jars.transpose()?;
    catch_signals();
    let mut written = space::written(NODES, 1024, None, args.seconds + args.warmup);
    if cases.iter().any(|case| case.group.is_optional()) {
        written = written.max(USED_BYTES);
    }
    space::check(&paths.work, NODES, written)?;
    let mut plan = format!(
        "{} x {} s after {} s of warm-up, or {} pairs of {TURN_S} s a side; noise floor {} %, \
         intervals of 95 %",
        args.repeat,
        args.seconds,
        args.warmup,
        args.repeat * measure::pairs(args.seconds),
        args.noise
    );
    plan.extend(cases.iter().flat_map(|case| longer_runs(case, args)));
    if has_kafka {
        plan += &format!("; Kafka warms up for at least {} s", args.kafka_warmup);
    }
    say(&format!("before the first run: {plan}"));
    let own_command = || std::env::args().collect::<Vec<_>>().join(" ");
    let mut results = Results {
        command: args.command.clone().unwrap_or_else(own_command),
        commit: args.commit.clone(),
        plan,
        machine: Machine::measure(&paths.work)?,
        cases: Vec::new(),
    };
    let kafka = jars.map(|jars| Kafka::start(jars, &paths.work, &cases, args.kafka_warmup));
    let mut runner = Runner::new(args, paths, results.machine.clone(), kafka.transpose()?);
    for case in cases.iter().take_while(|_| go_on().is_ok()) {
        let outcome = Outcome::new(case, runner.run(case, &builds), args.noise / 100.0);
        print(&table::case(&outcome))?;
        results.cases.push(outcome);
        // After each case, so that an interrupted run keeps its figures.
        save(args, &results)?;
    }
    print(&table::summary(&results))?;
    go_on()?;
    Ok(results.cases.iter().all(Outcome::is_sound))
}

/// A clause of the plan for each variant that needs more than `--seconds`.
fn longer_runs(case: &Case, args: &BenchArgs) -> impl Iterator<Item = String> {
    let longer = case.variants.iter();
    let longer = longer.filter(|it| it.least_seconds > args.seconds);
    let verb = if args.short { "is cut from" } else { "takes" };
    longer.map(move |it| format!("; {}/{} {verb} {} s", case.name, it.name, it.least_seconds))
}

fn check_flags(args: &BenchArgs) -> Result<(), Failure> {
    let bad = |text: &str| Err(Failure::BadInput(text.to_owned()));
    let valid = |seconds: f64| (0.0..=3600.0).contains(&seconds);
    if !valid(args.seconds) || !valid(args.warmup) || args.seconds < 1.0 {
        return bad("--seconds, --warmup: at most 3600; --seconds at least 1");
    }
    if !(0.0..=100.0).contains(&args.noise) {
        return bad("--noise: a percentage from 0 to 100");
    }
    for path in [&args.json, &args.html].into_iter().flatten() {
        if let Err(error) = File::options().append(true).create(true).open(path) {
            let path = path.display();
            return bad(&format!("{path}: {error}; name a file that can be written"));
        }
    }
    Ok(())
}

fn chosen(only: &[String]) -> Result<Vec<Case>, Failure> {
    let mut cases = cases::all();
    if only.is_empty() {
        cases.retain(|case| !case.group.is_optional());
        return Ok(cases);
    }
    only.iter().try_for_each(|name| check_name(name, &cases))?;
    for case in &mut cases {
        let is_chosen = |it: &&Variant| only.iter().any(|name| means(name, case, it));
        let variants = Vec::from_iter(case.variants.iter().filter(is_chosen).cloned());
        let runs = |name| variants.iter().any(|it| it.name == name);
        case.ratios
            .retain(|(one, over, _)| runs(*one) && runs(*over));
        case.variants = variants;
    }
    cases.retain(|case| !case.variants.is_empty());
    Ok(cases)
}

/// Whether a name of `--only` includes this variant.
fn means(name: &str, case: &Case, variant: &Variant) -> bool {
    let (whole, part) = name.split_once('/').unwrap_or((name, variant.name));
    part == variant.name && (whole == case.name || Some(whole) == case.group.name())
}

fn check_name(name: &str, cases: &[Case]) -> Result<(), Failure> {
    let is_meant = |case: &Case| case.variants.iter().any(|it| means(name, case, it));
    if cases.iter().any(is_meant) {
        return Ok(());
    }
    let whole = name.split_once('/').map_or(name, |(whole, _)| whole);
    let why = match cases.iter().find(|case| case.name == whole) {
        Some(case) if case.variants.len() == 1 => format!("{whole} has no variants"),
        Some(case) => {
            let names = Vec::from_iter(case.variants.iter().map(|it| it.name));
            format!("no such variant; there are {}", names.join(", "))
        }
        None => {
            let names = Vec::from_iter(cases.iter().map(|case| case.name)).join(", ");
            format!("no such case; there are {names}, and the groups speed, used and kafka")
        }
    };
    Err(Failure::BadInput(format!("--only {name}: {why}")))
}

fn builds(args: &BenchArgs) -> Result<Vec<Build>, Failure> {
    let named: Vec<(&str, Paths)> = if args.control {
        vec![("A", args.paths.clone()), ("A-again", args.paths.clone())]
    } else if args.side.is_empty() {
        vec![("here", args.paths.clone())]
    } else {
        let sides = args.side.iter();
        Vec::from_iter(sides.map(|(name, bin)| (&name[..], args.paths.with_bin(bin.as_ref()))))
    };
    let mut builds = Vec::new();
    for (name, paths) in named {
        builds.push(Build {
            name: name.to_owned(),
            paths: paths.checked()?,
            fault: None,
        });
    }
    for (name, fault) in &args.fault {
        let Some(build) = builds.iter_mut().find(|build| build.name == *name) else {
            let text = format!("--fault {name}={fault}: no such side; use a name from --side");
            return Err(Failure::BadInput(text));
        };
        build.fault = Some(fault.clone());
    }
    Ok(builds)
}

fn save(args: &BenchArgs, results: &Results) -> Result<(), Failure> {
    write_json(args.json.as_deref(), &results.json())?;
    if let Some(path) = &args.html {
        let failed = |error| Failure::Failed(format!("{}: {error}", path.display()));
        fs::write(path, html::page(results)).map_err(failed)?;
    }
    Ok(())
}

#[cfg(test)]
#[path = "bench_tests.rs"]
mod tests;
