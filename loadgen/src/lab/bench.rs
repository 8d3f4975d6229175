//! `loadgen bench`: runs the cases of `cases.rs` and says whether each goal is reached.
//!
//! This file has the flags and the order of the work. `bench/measure.rs` runs the loads, and
//! `bench/limits.rs` measures the machine. `bench/results.rs` sums the runs up, with the verdicts
//! of `bench/checks.rs` and `bench/paired.rs`. `bench/table.rs` and `bench/html.rs` show them.
//! `bench/used.rs` runs a second group of cases, only if `--only` names them.

mod chart;
mod checks;
mod html;
mod limits;
mod measure;
pub(super) mod paired;
mod results;
pub mod table;
mod used;

use std::fs::{self, File};
use std::io::{self, Write as _};
use std::path::PathBuf;

use clap::Args;
use millrace_wire::types::whole;

use super::cases::{CASES, Case, NODES};
use super::{Paths, say, space, write_json};
use crate::Failure;
use crate::run::catch_signals;
use limits::Machine;
use measure::{Lab, Side, TURN_S};
use results::Results;

/// The name in `--only` of all cases that have bounds.
const SPEED: &str = "speed";

/// Flags of `bench`.
#[derive(Args, Clone, Debug)]
pub struct BenchArgs {
    #[command(flatten)]
    paths: Paths,
    /// Only the cases or groups (speed, used) of these names, separated by commas. The group used
    /// runs only if it or its cases are named; scripts/bench --help describes all cases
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
}

fn parse_pair(text: &str) -> Result<(String, String), String> {
    let pair = text.split_once('=').filter(|(name, _)| !name.is_empty());
    let pair = pair.map(|(name, value)| (name.to_owned(), value.to_owned()));
    pair.ok_or_else(|| "not NAME=VALUE".to_owned())
}

/// Runs the cases; whether every goal was reached.
pub fn bench(args: &BenchArgs) -> Result<bool, Failure> {
    if args.only.iter().any(|name| used::has(name)) {
        check_flags(args)?;
        return used::bench(args);
    }
    let cases = chosen(&args.only)?;
    check_flags(args)?;
    let sides = sides(args)?;
    let mut lab = Lab::new(args)?;
    catch_signals();
    let lasts = args.seconds + args.warmup;
    let of = |case: &Case| space::written(NODES, case.record_bytes, case.rate, lasts);
    let written = cases.iter().map(of).max().unwrap_or(0);
    space::check(&args.paths.work, NODES, written)?;
    let plan = format!(
        "{} x {} s after {} s of warm-up, or {} pairs of {TURN_S} s a side; noise floor {} %, \
         intervals of 95 %",
        args.repeat,
        args.seconds,
        args.warmup,
        args.repeat * lab.pairs(),
        args.noise
    );
    say(&format!("before the first run: {plan}"));
    let own_command = || std::env::args().collect::<Vec<_>>().join(" ");
    let command = args.command.clone().unwrap_or_else(own_command);
    let machine = Machine::measure(&args.paths.work)?;
    let mut results = Results::new(command, args.commit.clone(), plan, machine);
    let measured = cases.iter().try_for_each(|case| {
        results.add(case, lab.run(case, &sides)?, args.noise / 100.0);
        Ok(())
    });
    // A case that fails does not discard the cases before it.
    if !results.cases.is_empty() {
        publish(args, &results)?;
    }
    measured.map(|()| results.holds())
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
    let means =
        |name: &str, case: &Case| name == case.name || (name == SPEED && !case.bounds.is_empty());
    let is_unknown = |name: &&String| !CASES.iter().any(|case| means(name, case));
    if let Some(other) = only.iter().find(is_unknown) {
        let names = CASES.map(|case| case.name).join(", ");
        let (group, used) = (used::GROUP, used::names().collect::<Vec<_>>().join(", "));
        let text = format!(
            "--only {other}: no such case; there are {names}, and the group {SPEED}; the group \
             {group} has {used}"
        );
        return Err(Failure::BadInput(text));
    }
    let wanted = |case: &Case| only.is_empty() || only.iter().any(|name| means(name, case));
    Ok(CASES.into_iter().filter(wanted).collect())
}

fn sides(args: &BenchArgs) -> Result<Vec<Side>, Failure> {
    let own = |name: &str| Ok(Side::new(name, args.paths.checked()?));
    let other = |(name, bin): &(String, String)| {
        let paths = args.paths.with_bin(bin.as_ref()).checked()?;
        Ok(Side::new(name, paths))
    };
    let mut sides: Vec<Side> = if args.control {
        vec![own("A")?, own("A-again")?]
    } else if args.side.is_empty() {
        vec![own("here")?]
    } else {
        args.side.iter().map(other).collect::<Result<_, _>>()?
    };
    for (name, fault) in &args.fault {
        let Some(side) = sides.iter_mut().find(|side| side.name == *name) else {
            let text = format!("--fault {name}={fault}: no such side; use a name from --side");
            return Err(Failure::BadInput(text));
        };
        side.fault = Some(fault.clone());
    }
    Ok(sides)
}

fn publish(args: &BenchArgs, results: &Results) -> Result<(), Failure> {
    let text = table::text(results);
    let printed = io::stdout().write_all(text.as_bytes());
    printed.map_err(Failure::failed)?;
    if let Some(path) = &args.json {
        write_json(
            path,
            &serde_json::to_value(results).map_err(Failure::failed)?,
        )?;
    }
    if let Some(path) = &args.html {
        let failed = |error| Failure::Failed(format!("{}: {error}", path.display()));
        fs::write(path, html::page(results)).map_err(failed)?;
    }
    Ok(())
}
