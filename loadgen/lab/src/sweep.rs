//! `lab sweep`: a grid of settings, a fresh cluster and a short load for each run of a point.
//!
//! The result is the fastest point whose p99 latency is within the bound, and its lines for the
//! configuration file. A sweep runs every point, or searches with a quarter as many runs, or does
//! both and compares the results. Settings that the nodes refuse are shown as refused. A sweep that
//! would exceed the time limit is refused before it starts. Read `sweep_search.rs` next.

#[path = "sweep_search.rs"]
mod search;

use std::fmt::Write as _;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use clap::{Args, ValueEnum};
use loadgen::Failure;
use loadgen::load::report::Report;
use loadgen::output::{grouped, print, write_json};
use loadgen::signals::catch_signals;
use millrace_wire::types::whole;
use serde::Serialize;
use serde_json::{Value, json};

use super::cluster::Cluster;
use super::load::Load;
use super::{Paths, median, say};
use crate::disk::space;
use crate::local::Setup;
use search::{Figures, Search};

/// Seconds that a point takes besides its load: start, leaders, settling, stop.
const AROUND_S: f64 = 8.0;

/// A search takes one run for so many points of the grid.
const POINTS_PER_RUN: usize = 4;

/// Fewer runs say too little for a search.
const LEAST_RUNS: usize = 4;

/// The share of the rate of the grid's fastest point that the search's choice must reach.
const GOAL: f64 = 0.95;

/// Which points a sweep runs.
#[derive(Clone, Copy, Debug, PartialEq, ValueEnum)]
enum Mode {
    /// Every point. Settings without a list keep their defaults
    Grid,
    /// A quarter as many runs. Settings without a list get a built-in one
    Search,
    /// The search, then its whole grid, then both results in turns
    Compare,
}

/// Flags of `sweep`. Lists are separated by commas.
#[derive(Args, Clone, Debug)]
pub struct SweepArgs {
    #[command(flatten)]
    paths: Paths,
    /// Which points to run
    #[arg(long, value_enum, default_value_t = Mode::Grid)]
    mode: Mode,
    /// Fresh runs of each of the two results in a comparison
    #[arg(long, default_value_t = 8, value_parser = whole(1_u16, 1000))]
    rounds: u16,
    /// Cores of each node (cores.count)
    #[arg(long, value_delimiter = ',', value_parser = whole(0, u16::MAX))]
    cores: Vec<u16>,
    /// Records in a client's batch
    #[arg(long, value_delimiter = ',', value_parser = whole(0, u64::MAX))]
    batch_records: Vec<u64>,
    /// Bytes at which a block closes (log.max_block_bytes)
    #[arg(long, value_delimiter = ',', value_parser = whole(0, u64::MAX))]
    batch_bytes: Vec<u64>,
    /// Longest wait in the open block, milliseconds (log.batch_timeout_ms)
    #[arg(long, value_delimiter = ',', value_parser = whole(0, u64::MAX))]
    batch_timeout: Vec<u64>,
    /// Writes of one log in flight (log.write_depth)
    #[arg(long, value_delimiter = ',', value_parser = whole(0, u64::MAX))]
    write_depth: Vec<u64>,
    /// Nodes of each cluster
    #[arg(long, default_value_t = 3, value_parser = whole(1_u16, 9))]
    nodes: u16,
    /// Shards of each cluster [default: the number of nodes]
    #[arg(long, value_parser = whole(0, u16::MAX))]
    shards: Option<u16>,
    /// Bytes of a record's value
    #[arg(long, default_value_t = 100, value_parser = whole(0, u64::MAX))]
    record_bytes: u64,
    /// Records a second (open loop), or max (closed loop)
    #[arg(long, default_value = "max")]
    rate: loadgen::load::schedule::Rate,
    /// Connections
    #[arg(long, default_value_t = 16, value_parser = whole(0, u64::MAX))]
    connections: u64,
    /// Seconds to measure each point
    #[arg(long, default_value_t = 5.0)]
    seconds: f64,
    /// Seconds of load before measuring
    #[arg(long, default_value_t = 2.0)]
    warmup: f64,
    /// Further settings of every point, section.key=value
    #[arg(long)]
    set: Vec<String>,
    /// Highest p99 latency that the fastest point may have, milliseconds
    #[arg(long, default_value_t = 50.0)]
    p99_ms: f64,
    /// Time limit of the whole sweep, seconds [default: 900, or 3600 for a comparison]
    #[arg(long, value_parser = whole(0, u64::MAX))]
    limit_s: Option<u64>,
    /// Where to write all figures
    #[arg(long)]
    json: Option<PathBuf>,
}

/// One point of the grid; none where the default stays.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize)]
struct Point {
    cores: Option<u64>,
    batch_records: Option<u64>,
    batch_bytes: Option<u64>,
    batch_timeout_ms: Option<u64>,
    write_depth: Option<u64>,
}

/// The result of one combination of settings.
#[derive(Clone, Debug, Serialize)]
struct Row {
    point: Point,
    /// The load's report; none if the nodes or the load refused the point.
    report: Option<Report>,
    /// Why there is none.
    refused: String,
}

/// The values of each setting, in the order of the fields of [`Point`]. Empty: the default stays.
type Lists = [Vec<u64>; 5];

/// Runs a point; none once the time limit is reached.
type Measure<'a> = dyn FnMut(Point) -> Result<Option<Row>, Failure> + 'a;

/// The runs of a grid or a search, and the index of the chosen one.
struct Found {
    rows: Vec<Row>,
    best: Option<usize>,
}

/// What a sweep prints and writes, and whether it succeeded.
struct Outcome {
    text: String,
    json: Value,
    is_success: bool,
}

/// Runs the sweep; whether a point within the bound was found, and passed the comparison if any.
pub fn sweep(args: &SweepArgs) -> Result<bool, Failure> {
    let cpus = std::thread::available_parallelism().map_or(1, |cpus| cpus.get() as u64);
    let lists = lists(args, cpus);
    let lasts = args.seconds + args.warmup;
    let valid = |seconds: f64| (0.0..=3600.0).contains(&seconds);
    if !valid(args.seconds) || !valid(args.warmup) || args.seconds <= 0.0 {
        let text = "--seconds, --warmup: at most 3600; --seconds above 0";
        return Err(Failure::BadInput(text.to_owned()));
    }
    let runs = planned_runs(args, &lists)?;
    let is_comparison = args.mode == Mode::Compare;
    let limit_s = args
        .limit_s
        .unwrap_or(if is_comparison { 3600 } else { 900 });
    let whole = runs as f64 * (lasts + AROUND_S);
    if whole > limit_s as f64 {
        return Err(Failure::BadInput(format!(
            "--limit-s {limit_s}: {runs} points take about {whole:.0} s; raise it, or name fewer \
             values"
        )));
    }
    let paths = args.paths.checked()?;
    let rate = match args.rate {
        loadgen::load::schedule::Rate::Max => None,
        loadgen::load::schedule::Rate::Records(rate) => Some(rate),
    };
    let nodes = u64::from(args.nodes);
    let written = space::written(nodes, args.record_bytes, rate, lasts);
    space::check(&paths.work, nodes, written)?;
    catch_signals();
    let (start, mut number) = (Instant::now(), 0);
    let outcome = run_mode(args, &lists, &mut |point| {
        if start.elapsed() >= Duration::from_secs(limit_s) {
            say(&format!(
                "time limit of {limit_s} s reached: skipping the remaining points"
            ));
            return Ok(None);
        }
        number += 1;
        say(&format!("{number} of {runs}: {}", point.text()));
        let row = measure(args, &paths, point)?;
        say(&format!("  {}", row.text()));
        Ok(Some(row))
    })?;
    print(&outcome.text)?;
    write_json(args.json.as_deref(), &outcome.json)?;
    Ok(outcome.is_success)
}

/// The values named. A search sorts them, and has its own for a setting that no flag names.
fn lists(args: &SweepArgs, cpus: u64) -> Lists {
    let mut lists = [
        args.cores.iter().map(|cores| u64::from(*cores)).collect(),
        args.batch_records.clone(),
        args.batch_bytes.clone(),
        args.batch_timeout.clone(),
        args.write_depth.clone(),
    ];
    if args.mode == Mode::Grid {
        return lists;
    }
    // A core without a shard has nothing to do.
    let cores = cpus.min(args.shards.unwrap_or(args.nodes).into()).max(1);
    // The largest batch fills at most half of a default block.
    let records = ((512 << 10) / args.record_bytes.max(1)).clamp(1, 1000);
    let own: [(&[&str], Vec<u64>); 5] = [
        (
            &["cores.count", "cores.cpus"],
            vec![1, cores.div_ceil(2), cores],
        ),
        (
            &[],
            vec![records.div_ceil(25), records.div_ceil(5), records],
        ),
        (&["log.max_block_bytes"], vec![256 << 10, 1 << 20, 4 << 20]),
        (&["log.batch_timeout_ms"], vec![1, 10]),
        (&["log.write_depth"], vec![2, 8, 32]),
    ];
    for (list, (keys, values)) in lists.iter_mut().zip(own) {
        let mut settings = args.set.iter().filter_map(|set| set.split_once('='));
        if list.is_empty() && !settings.any(|(key, _)| keys.contains(&key)) {
            *list = values;
        }
        list.sort_unstable();
        list.dedup();
    }
    lists
}

/// The most runs that the sweep takes.
fn planned_runs(args: &SweepArgs, lists: &Lists) -> Result<usize, Failure> {
    let sizes = lists.iter().map(|list| list.len().max(1));
    let points = sizes.fold(1, usize::saturating_mul);
    let searched = points / POINTS_PER_RUN;
    match args.mode {
        Mode::Grid => Ok(points),
        _ if searched < LEAST_RUNS => Err(Failure::BadInput(format!(
            "--mode: a search needs a grid of at least {} points, not {points}; name more values, \
             or use --mode grid",
            LEAST_RUNS * POINTS_PER_RUN
        ))),
        Mode::Search => Ok(searched),
        Mode::Compare => Ok(points.saturating_add(searched + 2 * usize::from(args.rounds))),
    }
}

/// Every combination of the values. The last setting changes fastest.
fn grid(lists: &Lists) -> Vec<Point> {
    let mut grid = vec![Point::default()];
    let setters: [fn(&mut Point, u64); 5] = [
        |point, value| point.cores = Some(value),
        |point, value| point.batch_records = Some(value),
        |point, value| point.batch_bytes = Some(value),
        |point, value| point.batch_timeout_ms = Some(value),
        |point, value| point.write_depth = Some(value),
    ];
    for (values, set) in lists.iter().zip(setters) {
        let with = |point: &Point| {
            let point = *point;
            values.iter().map(move |value| {
                let mut point = point;
                set(&mut point, *value);
                point
            })
        };
        if !values.is_empty() {
            grid = grid.iter().flat_map(with).collect();
        }
    }
    grid
}

fn run_mode(args: &SweepArgs, lists: &Lists, measure: &mut Measure) -> Result<Outcome, Failure> {
    let bound = args.p99_ms;
    let found = match args.mode {
        Mode::Grid => run_grid(lists, bound, measure)?,
        Mode::Search | Mode::Compare => run_search(lists, bound, measure)?,
    };
    let mut outcome = Outcome {
        text: found.text(bound),
        json: found.json(bound),
        is_success: found.best.is_some(),
    };
    if args.mode == Mode::Compare {
        let full = run_grid(lists, bound, measure)?;
        outcome.text = format!("== search\n{}== grid\n{}", outcome.text, full.text(bound));
        outcome.json["grid"] = full.json(bound);
        compare([&found, &full], args.rounds, measure, &mut outcome)?;
    }
    if let Some(row) = found.chosen() {
        let configuration = row.point.configuration();
        outcome.text.push_str(&configuration);
        outcome.json["configuration"] = configuration.into();
    }
    Ok(outcome)
}

/// Runs the points in order, until the time limit.
fn run_all(points: &[Point], measure: &mut Measure) -> Result<Vec<Row>, Failure> {
    let rows = points.iter().map_while(|point| measure(*point).transpose());
    rows.collect()
}

fn run_grid(lists: &Lists, p99_ms: f64, measure: &mut Measure) -> Result<Found, Failure> {
    let rows = run_all(&grid(lists), measure)?;
    let best = fastest(&rows, p99_ms);
    Ok(Found { rows, best })
}

fn run_search(lists: &Lists, p99_ms: f64, measure: &mut Measure) -> Result<Found, Failure> {
    let grid = grid(lists);
    let search = Search::new(&lists.each_ref().map(|list| list.len().max(1)), p99_ms);
    let (mut runs, mut rows) = (Vec::new(), Vec::new());
    while runs.len() < grid.len() / POINTS_PER_RUN
        && let Some(index) = search.next(&runs)
        && let Some(row) = measure(grid[index])?
    {
        runs.push((index, row.figures()));
        rows.push(row);
    }
    // The choice may have run several times. Its median run within the bound represents it.
    let choice = search.choice(&runs).map(|index| grid[index]);
    let is_chosen = |row: &usize| Some(rows[*row].point) == choice && rows[*row].is_within(p99_ms);
    let mut chosen: Vec<usize> = (0..rows.len()).filter(is_chosen).collect();
    chosen.sort_by(|one, two| rows[*one].rate().total_cmp(&rows[*two].rate()));
    let best = chosen.get(chosen.len().saturating_sub(1) / 2).copied();
    Ok(Found { rows, best })
}

/// Adds the comparison of the search's choice with the grid's to `outcome`. It needs fresh runs:
/// the fastest run of a grid is also its luckiest.
fn compare(
    [search, full]: [&Found; 2],
    rounds: u16,
    measure: &mut Measure,
    outcome: &mut Outcome,
) -> Result<(), Failure> {
    let out = &mut outcome.text;
    let runs = [search.rows.len(), full.rows.len()];
    let _ = writeln!(
        out,
        "== comparison\nthe search took {} runs, the grid {}",
        runs[0], runs[1]
    );
    outcome.is_success = false;
    let (Some(ours), Some(theirs)) = (search.chosen(), full.chosen()) else {
        out.push_str("no comparison: both need a point within the bound; raise --p99-ms\n");
        return Ok(());
    };
    // The order A B B A cancels a steady drift of the machine.
    let turns = [ours, theirs, theirs, ours].map(|row| row.point);
    let turns = turns.into_iter().cycle().take(2 * usize::from(rounds));
    let turns: Vec<Point> = turns.collect();
    let rows = run_all(&turns, measure)?;
    if rows.len() < turns.len() {
        out.push_str("no comparison: the time limit was reached; raise --limit-s\n");
        return Ok(());
    }
    // If both chose one point, all runs count for both, and the share is 1.
    let [ours, theirs] = [("search", ours), ("grid", theirs)].map(|(name, chosen)| {
        let own = || rows.iter().filter(|row| row.point == chosen.point);
        let rates: Vec<f64> = own().map(Row::rate).collect();
        let p99s: Vec<f64> = own().filter_map(Row::p99_ms).collect();
        let whole = |rate: f64| grouped(rate.round() as u64);
        let _ = writeln!(
            out,
            "{name:<6}  {}\n        median of {} fresh runs: {} records/s ({} to {})  p99 {:.1} ms",
            chosen.point.text(),
            rates.len(),
            whole(median(&rates)),
            whole(rates.iter().copied().fold(f64::MAX, f64::min)),
            whole(rates.iter().copied().fold(0.0, f64::max)),
            median(&p99s)
        );
        median(&rates)
    });
    let share = ours / theirs;
    let _ = writeln!(
        out,
        "the search's choice has {:.1} percent of the rate of the grid's; the goal is {:.0}",
        100.0 * share,
        100.0 * GOAL
    );
    outcome.json["comparison"] = json!({ "rows": rows, "share": share });
    outcome.is_success = share >= GOAL;
    Ok(())
}

/// One point on a cluster of its own.
fn measure(args: &SweepArgs, paths: &Paths, point: Point) -> Result<Row, Failure> {
    let keys = point.log_keys();
    let named = keys.map(|(key, value)| format!("log.{key}={value}"));
    let setup = Setup {
        nodes: args.nodes,
        shards: args.shards,
        cores: point.cores.unwrap_or(1) as u16,
        settings: named.chain(args.set.iter().cloned()).collect(),
        ..Setup::default()
    };
    let flags = format!(
        "--record-bytes {} --batch-records {} --rate {} --connections {}",
        args.record_bytes,
        point.batch_records.unwrap_or(100),
        args.rate,
        args.connections
    );
    let load = Load::new(&flags, args.warmup, args.seconds);
    let run = || {
        let cluster = Cluster::up(paths, &setup)?;
        let report = load.run(&cluster)?;
        cluster.down()?;
        Ok(report)
    };
    let (report, refused) = match run() {
        Ok(report) => (Some(report), String::new()),
        // A combination that contradicts itself is a result; anything else ends the sweep.
        Err(Failure::BadInput(text)) => (None, text),
        Err(failure) => return Err(failure),
    };
    Ok(Row {
        point,
        report,
        refused,
    })
}

/// The row with the most records a second among those within the bound.
fn fastest(rows: &[Row], p99_ms: f64) -> Option<usize> {
    let rows = rows.iter().enumerate();
    let within = rows.filter(|(_, row)| row.is_within(p99_ms));
    let best = within.max_by(|(_, one), (_, two)| one.rate().total_cmp(&two.rate()));
    best.map(|(index, _)| index)
}

impl Point {
    fn fields(&self) -> [(&'static str, Option<u64>); 5] {
        [
            ("cores", self.cores),
            ("batch-records", self.batch_records),
            ("batch-bytes", self.batch_bytes),
            ("batch-timeout", self.batch_timeout_ms),
            ("write-depth", self.write_depth),
        ]
    }

    /// The keys that it sets in the section `log`.
    fn log_keys(&self) -> impl Iterator<Item = (&'static str, u64)> + use<> {
        let keys = [
            ("max_block_bytes", self.batch_bytes),
            ("batch_timeout_ms", self.batch_timeout_ms),
            ("write_depth", self.write_depth),
        ];
        keys.into_iter()
            .filter_map(|(key, value)| Some((key, value?)))
    }

    /// Its settings as TOML, after an empty line. The clients' batch size is a comment.
    fn configuration(&self) -> String {
        let mut out = String::new();
        if let Some(cores) = self.cores {
            let _ = writeln!(out, "[cores]\ncount = {cores}");
        }
        for (index, (key, value)) in self.log_keys().enumerate() {
            let section = if index == 0 { "[log]\n" } else { "" };
            let _ = writeln!(out, "{section}{key} = {value}");
        }
        if !out.is_empty() {
            out.insert_str(0, "\n# For the configuration file of every node:\n");
        }
        if let Some(records) = self.batch_records {
            let _ = writeln!(out, "\n# Clients: send batches of {records} records.");
        }
        out
    }

    fn text(&self) -> String {
        let fields = self.fields().into_iter();
        let named = fields.filter_map(|(name, value)| Some(format!("{name} {}", value?)));
        let text = named.collect::<Vec<_>>().join(", ");
        if text.is_empty() {
            "defaults".to_owned()
        } else {
            text
        }
    }
}

impl Row {
    fn rate(&self) -> f64 {
        self.report.as_ref().map_or(0.0, |report| report.rates()[0])
    }

    fn p99_ms(&self) -> Option<f64> {
        let report = self.report.as_ref()?;
        Some(report.latency_ms(|latency| latency.p99))
    }

    fn is_within(&self, p99_ms: f64) -> bool {
        self.p99_ms().is_some_and(|p99| p99 <= p99_ms)
    }

    /// None if the point was refused, or nothing was acknowledged.
    fn figures(&self) -> Option<Figures> {
        let (rate, p99_ms) = (self.rate(), self.p99_ms()?);
        (rate > 0.0 && p99_ms > 0.0).then_some(Figures { rate, p99_ms })
    }

    fn text(&self) -> String {
        let Some(report) = &self.report else {
            return format!("refused: {}", self.refused);
        };
        let [records_per_s, mb_per_s] = report.rates();
        format!(
            "{} records/s  {mb_per_s:.1} MB/s  p50 {:.1} ms  p99 {:.1} ms",
            grouped(records_per_s.round() as u64),
            report.latency_ms(|latency| latency.p50),
            report.latency_ms(|latency| latency.p99)
        )
    }
}

impl Found {
    fn chosen(&self) -> Option<&Row> {
        self.best.map(|index| &self.rows[index])
    }

    fn json(&self, bound: f64) -> Value {
        json!({ "rows": self.rows, "p99_bound_ms": bound, "fastest": self.chosen() })
    }

    fn text(&self, bound: f64) -> String {
        let mut out = String::new();
        for (name, _) in Point::default().fields() {
            let _ = write!(out, "{name:>14}");
        }
        out.push_str("  result\n");
        for (index, row) in self.rows.iter().enumerate() {
            for (_, value) in row.point.fields() {
                let value = value.map_or("-".to_owned(), |value| value.to_string());
                let _ = write!(out, "{value:>14}");
            }
            let mark = if self.best == Some(index) {
                "  <- fastest"
            } else {
                ""
            };
            let _ = writeln!(out, "  {}{mark}", row.text());
        }
        let _ = match self.chosen() {
            Some(row) => writeln!(
                out,
                "fastest within a p99 of {bound} ms: {}: {}",
                row.point.text(),
                row.text()
            ),
            None => writeln!(out, "no point has a p99 within {bound} ms"),
        };
        out
    }
}

#[cfg(test)]
#[path = "sweep_tests.rs"]
mod tests;
