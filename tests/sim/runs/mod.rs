//! Runs one seed from start to finish, and replays a failing seed with its trace.
//!
//! A run ends with a report or a verdict. A failed assertion in the code under test is caught and
//! named separately from the checkers' verdicts. `complain` prints a failure in the format that
//! scripts match. Read `seed.rs` for what happens in a run.

pub mod long;
pub mod pairs;
pub mod report;
pub mod seed;
pub mod trace;

use self::report::{Report, UNDECIDABLE};
use self::trace::Trace;
use crate::checks::rule;
use crate::checks::verdict::{Name, Verdict};
use crate::set::world::World;
use std::cell::RefCell;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::rc::Rc;

/// Lines of the trace that a failing seed prints.
const LINES: u64 = 300;

/// How a run is made.
pub type Script = fn(u64, Rc<RefCell<Trace>>) -> Result<Report, Verdict>;

/// The number in this environment variable, if it is set.
pub fn number(name: &str) -> Option<u64> {
    let text = std::env::var(name).ok()?;
    let number = text.parse();
    Some(number.unwrap_or_else(|_| panic!("{name}={text} is no number")))
}

/// Whether `THOROUGH=1` asks for the full numbers of seeds, rounds and images.
pub fn is_thorough() -> bool {
    number("THOROUGH").is_some_and(|number| number > 0)
}

/// The number for a quick run, or for a thorough one.
pub fn scaled(quick: u64, thorough: u64) -> u64 {
    if is_thorough() { thorough } else { quick }
}

/// Runs a script with seed 0, or with the seeds `0..seeds` in a thorough run.
pub fn runs(script: Script, name: &str, seeds: u64) -> Report {
    runs_exactly(script, name, scaled(1, seeds))
}

/// Runs a script with the seeds `0..seeds`, or with `SEED` alone; the sum of the reports.
pub fn runs_exactly(script: Script, name: &str, seeds: u64) -> Report {
    let mut sum = Report::default();
    let seeds = number("SEED").map_or(0..seeds, |seed| seed..seed + 1);
    for (after, seed) in seeds.enumerate() {
        let (result, _) = run(script, seed, 0);
        match result {
            Ok(report) => sum.add(&report),
            Err(verdict) => {
                complain(script, name, (seed, after as u64), &verdict);
                panic!("{name}: seed {seed} failed");
            }
        }
    }
    sum
}

/// Runs a script with a seed, keeping the requested number of final trace lines.
pub fn run(
    script: Script,
    seed: u64,
    keep: usize,
) -> (Result<Report, Verdict>, Rc<RefCell<Trace>>) {
    let trace = Rc::new(RefCell::new(Trace::new(keep)));
    let inside = Rc::clone(&trace);
    let result = catch_unwind(AssertUnwindSafe(|| script(seed, inside)));
    let result = result.unwrap_or_else(|cause| {
        let text = cause.downcast_ref::<String>().cloned();
        let text = text.or_else(|| cause.downcast_ref::<&str>().map(|text| (*text).to_owned()));
        Err(Verdict {
            name: Name::Panic,
            details: text.unwrap_or_else(|| "without words".to_owned()),
        })
    });
    let mut result = result.or_else(|verdict| {
        if verdict.name != Name::Undecidable {
            return Err(verdict);
        }
        let mut report = Report::default();
        report.count(UNDECIDABLE, 1);
        Ok(report)
    });
    let applied = rule::take_applied();
    if let Ok(report) = &mut result {
        report.rules = applied.into_iter().map(|name| (name, (1, seed))).collect();
    }
    (result, trace)
}

impl World {
    /// Counts what only the network has seen, and pairs the features and faults of a slice.
    pub fn end_slice(&mut self) {
        let counts = self.net.counts;
        for (kind, total) in [
            ("delay", counts.delays),
            ("head_flip", counts.head_flips),
            ("payload_flip", counts.payload_flips),
        ] {
            let counted = self.report.faults.get(kind).copied().unwrap_or(0);
            self.report.count(kind, total - counted);
        }
        self.report.count("mesh", self.options.mesh.into());
        self.report.pairs.end_slice();
    }

    /// The run's report.
    pub fn finish(mut self) -> Report {
        self.end_slice();
        self.report.elections = self.checker.elections();
        let promoted = self.chaos.promoted.iter();
        let promoted = promoted.filter(|(epoch, to)| self.checker.led_next(*epoch, *to));
        let promoted = promoted.count() as u64;
        self.report.count("promoted_leader", promoted);
        let elected = self.report.elections[1].saturating_sub(promoted);
        self.report.count("elected_leader", elected);
        self.report.virtual_us = self.now_us;
        let freed = self.nodes.iter().map(|node| node.disk.counts().free);
        self.report.freed = freed.sum();
        let trace = self.trace.borrow();
        self.report.events = trace.events();
        self.report.trace_hash = trace.hash();
        drop(trace);
        self.report
    }
}

/// Replays a failing seed and reports the failure with the end of its trace. `after` is the number
/// of runs that passed before it.
pub fn complain(script: Script, name: &str, (seed, after): (u64, u64), verdict: &Verdict) {
    let lines = number("LINES").unwrap_or(LINES) as usize;
    let (again, trace) = run(script, seed, lines);
    for line in trace.borrow().tail() {
        println!("{line}");
    }
    let what = verdict.name.text();
    match verdict.name {
        Name::Panic => println!("panic after {after} seeds: {}", verdict.details),
        _ => println!("verdict: {what} after {after} seeds {}", verdict.details),
    }
    println!("{name}: again with SEED={seed}");
    if again.err().as_ref() != Some(verdict) {
        println!(
            "{name}: the second time it went another way: the run is not a function of its seed"
        );
    }
}
