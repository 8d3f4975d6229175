//! The group `used` of `bench`: millrace as applications use it.
//!
//! A case has variants and goals. Each variant runs its steps on a fresh cluster, which gives named
//! figures. A round runs every variant once, and the order turns around from round to round. A goal
//! bounds a figure or the ratio of two figures of one round; the median of the rounds counts. A
//! variant that fails is reported, and leaves its goals not decided. `used/cases.rs` has the table,
//! and `used/steps.rs` measures.

mod cases;
mod steps;

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::io::{self, Write as _};

use serde::Serialize;
use serde_json::json;

use super::BenchArgs;
use super::limits::Machine;
use super::measure::order;
use crate::Failure;
use crate::lab::cases::{NODES, Standing};
use crate::lab::{Paths, go_on, median, say, space, write_json};
use crate::report::grouped;
use crate::run::catch_signals;
use crate::window::figure;
use cases::{Bound, CASES, Case, Figure, Goal, Variant};
use steps::Bench;

/// The name in `--only` of all these cases.
pub const GROUP: &str = "used";

/// What the largest variant writes or preallocates, about.
const WRITTEN_BYTES: u64 = 40_000_000_000;

/// The figures of one run of a variant.
type Figures = BTreeMap<Figure, f64>;

/// The names of the cases.
pub fn names() -> impl Iterator<Item = &'static str> {
    CASES.iter().map(|case| case.name)
}

/// Whether a name of `--only` means cases of this group.
pub fn has(name: &str) -> bool {
    name == GROUP || names().any(|own| own == name)
}

/// What was measured of a variant.
#[derive(Debug, Default, Serialize)]
struct Series {
    variant: &'static str,
    /// Whether it needs an old build, and none was given.
    left_out: bool,
    /// Round by round. A round that failed has the figures of its earlier steps.
    rounds: Vec<Figures>,
    medians: Figures,
    failures: Vec<String>,
}

/// A goal, judged.
#[derive(Debug, Serialize)]
struct Judged {
    what: String,
    value: f64,
    goal: String,
    standing: Standing,
    note: &'static str,
}

/// What was found in a case.
#[derive(Debug, Serialize)]
struct Outcome {
    case: &'static str,
    about: &'static str,
    /// The settings that all its variants get.
    settings: &'static str,
    variants: Vec<Series>,
    checks: Vec<Judged>,
}

/// Runs the cases that `--only` names; returns whether every goal was reached.
pub fn bench(args: &BenchArgs) -> Result<bool, Failure> {
    let (old, new) = builds(args)?;
    let own = args.paths.checked()?;
    catch_signals();
    space::check(&own.work, NODES, WRITTEN_BYTES)?;
    let machine = Machine::measure(&own.work)?;
    let plan = format!(
        "{} rounds of {} s after {} s of warm-up; medians",
        args.repeat, args.seconds, args.warmup
    );
    print(&format!("{}\n{plan}\n", machine.hardware))?;
    let bench = Bench {
        own,
        old,
        new,
        seconds: args.seconds,
        warmup_s: args.warmup,
    };
    let is_named = |case: &&Case| {
        args.only
            .iter()
            .any(|name| name == GROUP || name == case.name)
    };
    let mut outcomes = Vec::new();
    for case in CASES.iter().filter(is_named) {
        let measure = |variant: &Variant, all: &[Series], figures: &mut Figures| {
            let like = all
                .iter()
                .find(|series| Some(series.variant) == variant.imitates());
            bench.run(
                case,
                variant,
                like.and_then(|like| like.rounds.last()),
                figures,
            )
        };
        let outcome = run(case, args.repeat, bench.old.is_some(), measure);
        print(&outcome.text())?;
        outcomes.push(outcome);
        if let Some(path) = &args.json {
            let (command, commit) = (&args.command, &args.commit);
            let all = json!({
                "command": command, "commit": commit, "plan": plan, "machine": machine,
                "used": outcomes,
            });
            write_json(path, &all)?;
        }
        go_on()?;
    }
    Ok(outcomes.iter().all(Outcome::holds))
}

/// The old build, if there is one, and the build under test.
fn builds(args: &BenchArgs) -> Result<(Option<Paths>, Paths), Failure> {
    let bad = |text: String| Err(Failure::BadInput(text));
    if let Some(other) = args.only.iter().find(|name| !has(name)) {
        return bad(format!(
            "--only {other}: not a case of the group {GROUP}; run it separately"
        ));
    }
    for (flag, is_given) in [
        ("--html", args.html.is_some()),
        ("--control", args.control),
        ("--fault (slow_5)", !args.fault.is_empty()),
    ] {
        if is_given {
            return bad(format!(
                "{flag}: does not work with the group {GROUP}; leave it out"
            ));
        }
    }
    let of = |bin: &String| args.paths.with_bin(bin.as_ref()).checked();
    match args.side.as_slice() {
        [] => Ok((None, args.paths.checked()?)),
        [(_, old), (_, new)] => Ok((Some(of(old)?), of(new)?)),
        _ => bad("--side: name two, the old build and then the new one".to_owned()),
    }
}

fn print(text: &str) -> Result<(), Failure> {
    io::stdout()
        .write_all(text.as_bytes())
        .map_err(Failure::failed)
}

/// Runs the rounds of a case and judges its goals.
fn run(
    case: &Case,
    rounds: u32,
    has_old: bool,
    measure: impl Fn(&Variant, &[Series], &mut Figures) -> Result<(), Failure>,
) -> Outcome {
    let empty = |variant: &Variant| Series {
        variant: variant.name,
        left_out: variant.is_old && !has_old,
        ..Series::default()
    };
    let mut all: Vec<Series> = case.variants.iter().map(empty).collect();
    for round in 0..rounds {
        for index in order(all.len(), round) {
            if all[index].left_out || go_on().is_err() {
                continue;
            }
            let (variant, mut figures) = (&case.variants[index], Figures::new());
            say(&format!(
                "{:<14} {:<14} {} of {rounds}",
                case.name,
                variant.name,
                round + 1
            ));
            let result = measure(variant, &all, &mut figures);
            if let Err(Failure::Failed(why) | Failure::BadInput(why)) = result {
                all[index].failures.push(why);
            }
            figures.retain(|_, value| value.is_finite());
            all[index].rounds.push(figures);
        }
    }
    for series in &mut all {
        for name in series.rounds.iter().flat_map(Figures::keys) {
            let values = series
                .rounds
                .iter()
                .filter_map(|round| round.get(name).copied());
            series
                .medians
                .insert(*name, median(&values.collect::<Vec<_>>()));
        }
    }
    let mut checks: Vec<Judged> = case.goals.iter().map(|goal| judge(goal, &all)).collect();
    for (index, _) in case
        .goals
        .iter()
        .enumerate()
        .filter(|(_, goal)| goal.or_previous)
    {
        let pair = &mut checks[index - 1..=index];
        if pair.iter().any(|check| check.standing == Standing::Met) {
            for check in pair.iter_mut().filter(|check| check.standing.fails()) {
                (check.standing, check.note) = (Standing::Shown, "its alternative is met");
            }
        }
    }
    Outcome {
        case: case.name,
        about: case.about,
        settings: case.settings,
        variants: all,
        checks,
    }
}

fn judge(goal: &Goal, all: &[Series]) -> Judged {
    let series = |name: &str| {
        let found = all.iter().find(|series| series.variant == name);
        found.expect("a goal names variants of its case")
    };
    let value_in = |round: usize| {
        let of = |(name, figure)| series(name).rounds.get(round)?.get(&figure).copied();
        let value = of(goal.of)? / goal.over.map_or(Some(1.0), of)?;
        value.is_finite().then_some(value)
    };
    let rounds = 0..series(goal.of.0).rounds.len();
    let values: Vec<f64> = rounds.filter_map(value_in).collect();
    let value = if values.is_empty() {
        f64::NAN
    } else {
        median(&values)
    };
    let (text, is_met) = match goal.bound {
        Bound::AtLeast(least) => (format!(">= {least}"), value >= least),
        Bound::AtMost(most) => (format!("<= {most}"), value <= most),
        Bound::Shown => (String::new(), true),
    };
    let mut used = [Some(goal.of), goal.over].into_iter().flatten();
    let (standing, note) = if used.any(|(name, _)| series(name).left_out) {
        (Standing::Shown, "needs --compare")
    } else if goal.bound == Bound::Shown {
        (Standing::Shown, "")
    } else if values.is_empty() {
        (Standing::NotDecided, "a figure is missing")
    } else if is_met {
        (Standing::Met, "")
    } else {
        (Standing::Missed, "")
    };
    let (name, figure) = goal.of;
    let what = match goal.over {
        None => format!("{name}: {}", figure.text()),
        Some((other, same)) if same == figure => format!("{name} / {other}: {}", figure.text()),
        Some((_, other)) => format!("{name}: {} / {}", figure.text(), other.text()),
    };
    Judged {
        what,
        value,
        goal: text,
        standing,
        note,
    }
}

fn number(value: f64) -> String {
    if value >= 1000.0 {
        grouped(value.round() as u64)
    } else {
        figure(value, if value.fract() == 0.0 { 0 } else { 3 })
    }
}

impl Outcome {
    fn holds(&self) -> bool {
        self.variants
            .iter()
            .all(|series| series.failures.is_empty())
            && self.checks.iter().all(|check| !check.standing.fails())
    }

    /// A column for each variant and a row for each figure, then the goals.
    fn text(&self) -> String {
        let mut out = format!("\n== {}: {}\n", self.case, self.about);
        if !self.settings.is_empty() {
            let _ = writeln!(out, "all variants set {}", self.settings);
        }
        let mut row = |title: &str, cell: &dyn Fn(&Series) -> String| {
            let cells = self
                .variants
                .iter()
                .map(|series| format!("{:>14}", cell(series)));
            let _ = writeln!(out, "{title:<28}{}", cells.collect::<String>());
        };
        row("", &|series| series.variant.to_owned());
        let names = self
            .variants
            .iter()
            .flat_map(|series| series.medians.keys());
        for name in names.collect::<std::collections::BTreeSet<_>>() {
            row(name.text(), &|series| {
                number(*series.medians.get(name).unwrap_or(&f64::NAN))
            });
        }
        for series in &self.variants {
            let name = series.variant;
            if series.left_out {
                let _ = writeln!(
                    out,
                    "{name}: left out; --compare OLD NEW supplies the old build"
                );
            }
            for failure in &series.failures {
                let _ = writeln!(out, "{name}: FAILED: {failure}");
            }
        }
        for check in &self.checks {
            let (value, standing) = (number(check.value), check.standing.text());
            let Judged {
                what, goal, note, ..
            } = check;
            let line = format!("  {what:<54} {value:>10}  {goal:<8} {standing}  {note}");
            let _ = writeln!(out, "{}", line.trim_end());
        }
        out
    }
}

#[cfg(test)]
#[path = "used_tests.rs"]
mod tests;
