//! Sums up the runs of `bench`: medians, ratios and comparisons. Also builds its JSON.
//!
//! A figure of a side is the median of its rounds, and a ratio is the median of the ratios within
//! each round. A missing figure is NaN here and null in the JSON. `table.rs` and `html.rs` show the
//! results.

use loadgen::Failure;
use loadgen::measure::window::Window;
use serde::Serialize;
use serde_json::{Value, json};

use super::cases::{Case, Group};
use super::figures::{Figure, Figures, Run, SHARES};
use super::limits::Machine;
use super::paired::{Ratio, Verdict};
use crate::median;
use crate::summary;

/// One long run or one turn of a side.
#[derive(Debug, Default)]
pub struct Round {
    /// The figures of all steps but the measured load.
    pub figures: Figures,
    /// The measured load.
    pub run: Option<Run>,
    /// Every configuration key of the first node.
    pub keys: String,
}

/// All rounds of one side. Rounds of two sides with the same index are a pair.
#[derive(Debug, Default, Serialize)]
pub struct Series {
    /// The side's name.
    pub variant: String,
    /// Whether it needs an old build, and none was given.
    pub left_out: bool,
    rounds: Vec<Figures>,
    pub medians: Figures,
    pub failures: Vec<String>,
    /// The failures that `verify` found; none if no load was verified.
    #[serde(skip)]
    pub verify_failures: Option<Vec<String>>,
    /// Every configuration key of the first node.
    #[serde(skip)]
    pub keys: String,
    /// The measured load of each round.
    #[serde(skip)]
    loads: Vec<Option<Run>>,
}

impl Series {
    pub fn new(variant: &str, left_out: bool) -> Series {
        Series {
            variant: variant.to_owned(),
            left_out,
            ..Series::default()
        }
    }

    pub fn add(&mut self, round: Round, machine: &Machine) {
        let mut figures = round.figures;
        if let Some(run) = &round.run {
            figures.extend(run.figures(machine));
            if let Some(verdict) = &run.report.verify {
                let failures = summary::failures(&run.report, verdict);
                self.failures.extend(failures.iter().cloned());
                self.verify_failures = Some(failures);
            }
        }
        figures.retain(|_, value| value.is_finite());
        self.rounds.push(figures);
        self.loads.push(round.run);
        self.keys = round.keys;
    }

    pub fn fail(&mut self, failure: &Failure) {
        self.failures.push(failure.to_string());
    }

    /// Call this after the last round.
    fn sum_up(&mut self) {
        let names = self.rounds.iter().flat_map(Figures::keys);
        let middle = |name: &Figure| (*name, median(&Vec::from_iter(self.values(*name))));
        self.medians = names.map(middle).collect();
        if self.is_cut_short() {
            let text = "the load was cut short, and its figures do not count; is the disk full?";
            self.failures.push(text.to_owned());
        }
    }

    /// Whether at least half of the loads were cut short.
    fn is_cut_short(&self) -> bool {
        let cut = self.runs().filter(|run| run.is_cut_short()).count();
        cut > 0 && 2 * cut >= self.runs().count()
    }

    fn values(&self, figure: Figure) -> impl Iterator<Item = f64> {
        let rounds = self.rounds.iter();
        rounds.filter_map(move |round| round.get(&figure).copied())
    }

    /// The figure in the last round that has it.
    pub fn latest(&self, figure: Figure) -> Option<f64> {
        self.values(figure).last()
    }

    pub fn median(&self, figure: Figure) -> f64 {
        self.medians.get(&figure).copied().unwrap_or(f64::NAN)
    }

    /// The highest rate less the lowest, as a share of the median.
    pub fn spread(&self) -> f64 {
        let extreme = |pick| self.values(Figure::RecordsPerS).fold(f64::NAN, pick);
        let [highest, lowest] = [f64::max, f64::min].map(extreme);
        (highest - lowest) / self.median(Figure::RecordsPerS).max(1.0)
    }

    pub fn runs(&self) -> impl Iterator<Item = &Run> {
        self.loads.iter().flatten()
    }
}

/// A figure divided by another. It is reported, not judged.
#[derive(Debug)]
pub struct Quotient {
    pub what: String,
    pub value: f64,
}

/// The median quotient of the rounds that have both figures; none if no round has both.
fn quotient(above: (&Series, Figure), below: (&Series, Figure)) -> Option<f64> {
    let rounds = above.0.rounds.iter().zip(&below.0.rounds);
    let values = rounds.filter_map(|(one, other)| Some(one.get(&above.1)? / other.get(&below.1)?));
    let values: Vec<f64> = values.filter(|value| value.is_finite()).collect();
    (!values.is_empty()).then(|| median(&values))
}

/// Two sides in one case. Every ratio is the second side's figure divided by the first side's.
#[derive(Debug, Serialize)]
pub struct Comparison {
    case: &'static str,
    pub first: String,
    pub second: String,
    /// The ratios of the records a second, pair by pair, and their median.
    pub ratios: Vec<f64>,
    median: f64,
    /// The median of the p99 latencies' ratios.
    pub p99: f64,
    /// Always null. Scripts may still read the key.
    holds: (),
    /// The noise floor as a share.
    noise: f64,
    pub rate: Ratio,
    pub rate_verdict: &'static str,
    /// The ratio of the nodes' CPU time per record.
    pub cpu: Ratio,
    pub cpu_verdict: &'static str,
    /// The verdict on rate and CPU time together.
    pub verdict: &'static str,
}

/// None if no round has a load of both sides.
fn compare(case: &Case, first: &Series, second: &Series, noise: f64) -> Option<Comparison> {
    let of = |figure: fn(&Run) -> f64| -> Vec<f64> {
        let pairs = first.loads.iter().zip(&second.loads);
        let pairs = pairs.filter_map(|(one, two)| one.as_ref().zip(two.as_ref()));
        pairs.map(|(one, two)| figure(two) / figure(one)).collect()
    };
    let ratios = of(|run| run.rates()[0]);
    if ratios.is_empty() {
        return None;
    }
    let rate = Ratio::of(&ratios);
    let cpu = Ratio::of(&of(|run| run.of_window(Window::cpu_s_per_million)));
    let (rate_verdict, cpu_verdict) = (rate.verdict(noise), cpu.cost_verdict(noise));
    Some(Comparison {
        case: case.name,
        first: first.variant.clone(),
        second: second.variant.clone(),
        median: median(&ratios),
        ratios,
        p99: median(&of(|run| run.report.latency_ms(|latency| latency.p99))),
        holds: (),
        noise,
        rate,
        rate_verdict: rate_verdict.text(),
        cpu,
        cpu_verdict: cpu_verdict.text(),
        verdict: Verdict::overall(rate_verdict, cpu_verdict).text(),
    })
}

/// The results of one case.
#[derive(Debug)]
pub struct Outcome {
    pub case: &'static str,
    group: Group,
    pub about: &'static str,
    /// The settings of all variants.
    pub settings: &'static str,
    pub variants: Vec<Series>,
    pub ratios: Vec<Quotient>,
    /// Compares the first two sides, unless the case has more than two variants.
    pub comparison: Option<Comparison>,
}

impl Outcome {
    /// `noise` is the noise floor as a share.
    pub fn new(case: &Case, mut sides: Vec<Series>, noise: f64) -> Outcome {
        sides.iter_mut().for_each(Series::sum_up);
        let named = |name| sides.iter().find(|series| series.variant == name);
        let mut ratios = Vec::new();
        for &(name, over, figure) in &case.ratios {
            let both = named(name).zip(named(over));
            let value = both.and_then(|(one, other)| quotient((one, figure), (other, figure)));
            ratios.push(Quotient {
                what: format!("{name} / {over}: {}", figure.text()),
                value: value.unwrap_or(f64::NAN),
            });
        }
        for series in &sides {
            for (figure, over) in SHARES {
                if let Some(value) = quotient((series, figure), (series, over)) {
                    let what = format!("{}: {} / {}", series.variant, figure.text(), over.text());
                    ratios.push(Quotient { what, value });
                }
            }
        }
        let comparison = match &sides[..] {
            [first, second, ..] if case.variants.len() <= 2 => compare(case, first, second, noise),
            _ => None,
        };
        Outcome {
            case: case.name,
            group: case.group,
            about: case.about,
            settings: case.settings,
            variants: sides,
            ratios,
            comparison,
        }
    }

    /// Whether no side failed.
    pub fn is_sound(&self) -> bool {
        self.variants.iter().all(|it| it.failures.is_empty())
    }

    /// The sides that have a measured load.
    pub fn loaded(&self) -> impl Iterator<Item = &Series> {
        self.variants.iter().filter(|it| it.runs().next().is_some())
    }

    fn side_json(&self, series: &Series) -> Value {
        json!({
            "case": self.case,
            "side": series.variant,
            "goal": "-",
            "standing": if series.is_cut_short() { "cut" } else { "shown" },
            "records_per_s": series.median(Figure::RecordsPerS),
            "mb_per_s": series.median(Figure::MbPerS),
            "spread": series.spread(),
            "disk_share": series.median(Figure::DiskShare),
            "loopback_share": series.median(Figure::LoopbackShare),
            "crc_share": series.median(Figure::CrcShare),
            "written_per_byte": series.median(Figure::WrittenPerByte),
            "cpu_s_per_million": series.median(Figure::CpuUsPerRecord),
            "idle_share": series.median(Figure::MachineIdlePercent) / 100.0,
            "medians": series.medians,
            "failures": series.verify_failures,
            "keys": series.keys,
            "runs": Vec::from_iter(series.runs()),
        })
    }

    fn ratios_json(&self) -> impl Iterator<Item = Value> {
        self.ratios.iter().map(|Quotient { what, value }| {
            json!({
                "case": self.case, "what": what, "value": value,
                "goal": "", "standing": "shown", "note": "",
            })
        })
    }

    fn used_json(&self) -> Value {
        json!({
            "case": self.case, "about": self.about, "settings": self.settings,
            "variants": self.variants, "checks": Vec::from_iter(self.ratios_json()),
        })
    }
}

/// The results of all cases so far.
#[derive(Debug)]
pub struct Results {
    /// The command line that the user typed.
    pub command: String,
    pub commit: String,
    /// Repetitions and noise floor, as printed before the first run.
    pub plan: String,
    pub machine: Machine,
    pub cases: Vec<Outcome>,
}

impl Results {
    /// Keys are never renamed or removed, so `goal` and `standing` remain without any goals.
    pub fn json(&self) -> Value {
        let cases = || self.cases.iter();
        let sides = cases().flat_map(|case| case.loaded().map(|side| case.side_json(side)));
        let used = cases().filter(|case| case.group.is_optional());
        json!({
            "command": self.command,
            "commit": self.commit,
            "plan": self.plan,
            "machine": self.machine,
            "cases": Vec::from_iter(sides),
            "comparisons": Vec::from_iter(cases().flat_map(|case| &case.comparison)),
            "checks": Vec::from_iter(cases().flat_map(Outcome::ratios_json)),
            "used": Vec::from_iter(used.map(Outcome::used_json)),
        })
    }
}

#[cfg(test)]
#[path = "results_tests.rs"]
mod tests;
