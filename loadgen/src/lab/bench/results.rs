//! Everything that `bench` found, summed up. This is also its JSON, whose keys are never renamed.
//!
//! A figure of a side is the median of its runs. A missing figure is NaN here and null in the JSON.
//! `table.rs` and `html.rs` show the results.

use serde::Serialize;

use super::checks::{Check, check, ratios};
use super::limits::Machine;
use super::measure::Series;
use super::paired::{Ratio, Verdict};
use crate::lab::cases::{Case, Kind, Run, Standing};
use crate::lab::median;
use crate::summary;
use crate::window::Window;

/// The results so far.
#[derive(Debug, Serialize)]
pub struct Results {
    /// What was typed.
    pub command: String,
    /// Of the tree.
    pub commit: String,
    /// Repetitions and noise floor, as printed before the first run.
    pub plan: String,
    /// Hardware and limits.
    pub machine: Machine,
    /// One for each side of each case.
    pub cases: Vec<Row>,
    /// One for each case whose sides are compared.
    pub comparisons: Vec<Comparison>,
    /// One for each bound of each case.
    pub checks: Vec<CaseCheck>,
}

/// One case of one side.
#[derive(Debug, Serialize)]
#[allow(missing_docs)]
pub struct Row {
    pub case: &'static str,
    pub side: String,
    pub goal: String,
    pub standing: Standing,
    pub records_per_s: f64,
    pub mb_per_s: f64,
    /// The highest rate less the lowest, as a share of the median.
    pub spread: f64,
    /// Three times the acked bytes, as shares of the machine's limits.
    pub disk_share: f64,
    pub loopback_share: f64,
    pub crc_share: f64,
    pub written_per_byte: f64,
    pub cpu_s_per_million: f64,
    pub idle_share: f64,
    /// Whether the case asks for the compact encoding, and the side's build has none.
    pub lacks_compact: bool,
    /// What `verify` found wrong with the last load; none if that was not verified.
    pub failures: Option<Vec<String>>,
    /// Every configuration key of the first node.
    pub keys: String,
    /// Each run in full.
    pub runs: Vec<Run>,
}

/// Two sides in one case. Every ratio is the second side's figure divided by the first side's.
#[derive(Debug, Serialize)]
#[allow(missing_docs)]
pub struct Comparison {
    pub case: &'static str,
    pub first: String,
    pub second: String,
    /// Of the records a second, pair by pair, and their median.
    pub ratios: Vec<f64>,
    pub median: f64,
    /// The median of the p99 latencies' ratios.
    pub p99: f64,
    /// Whether that reaches the goal, if the case is about two sides.
    pub holds: Option<bool>,
    /// The noise floor as a share.
    pub noise: f64,
    pub rate: Ratio,
    pub rate_verdict: &'static str,
    /// Of the nodes' CPU time per record.
    pub cpu: Ratio,
    pub cpu_verdict: &'static str,
    /// Of both together.
    pub verdict: &'static str,
}

/// A check with the name of its case.
#[derive(Debug, Serialize)]
#[allow(missing_docs)]
pub struct CaseCheck {
    pub case: &'static str,
    #[serde(flatten)]
    pub check: Check,
}

impl Results {
    /// No case yet.
    pub fn new(command: String, commit: String, plan: String, machine: Machine) -> Results {
        Results {
            command,
            commit,
            plan,
            machine,
            cases: Vec::new(),
            comparisons: Vec::new(),
            checks: Vec::new(),
        }
    }

    /// Adds a case with its sides; `noise` is the noise floor as a share.
    pub fn add(&mut self, case: &Case, sides: Vec<Series>, noise: f64) {
        let (first, second) = (&sides[0], sides.get(1).unwrap_or(&sides[0]));
        if sides.len() > 1 && matches!(case.kind, Kind::Plain | Kind::Fresh | Kind::Tls) {
            self.comparisons.push(compare(case, first, second, noise));
        }
        // Builds are compared in turns, whose pauses for background work flatter the bounds.
        let compares_builds = sides.len() > 1 && case.kind == Kind::Plain;
        let mut worst = Standing::Shown;
        for bound in case.bounds.iter().filter(|_| !compares_builds) {
            let check = check(*bound, &first.runs, &second.runs);
            worst = worst.max(check.standing);
            let case = case.name;
            self.checks.push(CaseCheck { case, check });
        }
        for side in sides {
            let mut row = row(case, side, &self.machine);
            row.standing = row.standing.max(worst);
            self.cases.push(row);
        }
    }

    /// Whether every goal is reached and every verified load is whole.
    pub fn holds(&self) -> bool {
        let is_whole = |row: &Row| row.failures.as_ref().is_none_or(Vec::is_empty);
        self.comparisons.iter().all(|row| row.holds != Some(false))
            && self
                .cases
                .iter()
                .all(|row| !row.standing.fails() && is_whole(row))
    }
}

fn row(case: &Case, series: Series, machine: &Machine) -> Row {
    let Series { side, runs, keys } = series;
    let middle = |of: &dyn Fn(&Run) -> f64| median(&runs.iter().map(of).collect::<Vec<_>>());
    let rates = || runs.iter().map(|run| run.rates()[0]);
    let spread = rates().fold(0.0, f64::max) - rates().fold(f64::INFINITY, f64::min);
    let records_per_s = middle(&|run| run.rates()[0]);
    // Of an even number of standings, the worse middle one counts.
    let mut standings: Vec<Standing> = runs.iter().map(|run| run.standing(case)).collect();
    standings.sort_unstable();
    let last = &runs[runs.len() - 1].report;
    Row {
        case: case.name,
        side,
        goal: case.goal.text(),
        standing: standings[standings.len() / 2],
        records_per_s,
        mb_per_s: middle(&|run| run.rates()[1]),
        spread: spread / records_per_s.max(1.0),
        disk_share: middle(&|run| run.disk_share),
        loopback_share: middle(&|run| run.share_of(machine.loopback_bytes_per_s)),
        crc_share: middle(&|run| run.share_of(machine.crc_bytes_per_s)),
        written_per_byte: middle(&Run::written_per_byte),
        cpu_s_per_million: middle(&cpu_s_per_million),
        idle_share: middle(&|run| run.of_window(|window| window.idle_share)),
        lacks_compact: case.is_compact && !runs[0].is_compact,
        failures: last
            .verify
            .as_ref()
            .map(|verdict| summary::failures(last, verdict)),
        keys,
        runs,
    }
}

fn cpu_s_per_million(run: &Run) -> f64 {
    run.of_window(Window::cpu_s_per_million)
}

fn compare(case: &Case, first: &Series, second: &Series, noise: f64) -> Comparison {
    let of = |figure: fn(&Run) -> f64| ratios(&first.runs, &second.runs, figure);
    let ratios = of(|run| run.rates()[0]);
    let p99 = median(&of(|run| run.report.latency_ms(|latency| latency.p99)));
    let (rate, cpu) = (Ratio::of(&ratios), Ratio::of(&of(cpu_s_per_million)));
    let (rate_verdict, cpu_verdict) = (rate.verdict(noise), cpu.cost_verdict(noise));
    let median = median(&ratios);
    Comparison {
        case: case.name,
        first: first.side.clone(),
        second: second.side.clone(),
        ratios,
        median,
        p99,
        holds: case.goal.holds(median, p99),
        noise,
        rate,
        rate_verdict: rate_verdict.text(),
        cpu,
        cpu_verdict: cpu_verdict.text(),
        verdict: Verdict::overall(rate_verdict, cpu_verdict).text(),
    }
}
