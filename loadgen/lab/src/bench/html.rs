//! The results as one page that needs no network and no script.
//!
//! The verdicts come first, then each case with its figures and three charts. The sides of a case
//! share their charts, and a side's runs are laid end to end. All text passes through `escape`.

use std::fmt::Write as _;

use loadgen::measure::stats::Latency;
use loadgen::measure::timeline::Slice;

use super::cases::NODES;
use super::chart::{Axis, Line, chart, escape, values};
use super::figures::Run;
use super::results::{Outcome, Results, Series};
use super::table;
use crate::median;

/// The labels of the percentile curve, one for each further nine.
const NINES: [&str; 6] = ["p0", "p90", "p99", "p99.9", "p99.99", "p99.999"];
/// Sides with a colour of their own in `page.css`.
const COLOURS: usize = 4;

const TERMS: &str = "x3 / disk: three times the acked value bytes, as a share of the disk's \
    limit. Bytes written a byte: what a node writes for an acked value byte. Node CPU is that of \
    all three nodes. spread: the highest rate less the lowest. Latency counts from when a batch \
    was due.";

/// The whole page.
pub fn page(results: &Results) -> String {
    let mut out = format!(
        "<!doctype html>\n<html lang='en'><meta charset='utf-8'>\
         <meta name='viewport' content='width=device-width, initial-scale=1'>\
         <title>millrace benchmark</title><style>{}</style>\n<h1>millrace benchmark</h1><dl>",
        include_str!("page.css")
    );
    for (name, text) in [
        ("command", &results.command),
        ("commit", &results.commit),
        ("hardware", &results.machine.hardware),
        ("limits", &table::limits(results)),
        ("plan", &results.plan),
    ] {
        let _ = writeln!(out, "<dt>{name}</dt><dd>{}</dd>", escape(text));
    }
    let _ = writeln!(out, "</dl>{}", verdicts(results));
    out.extend(results.cases.iter().map(section));
    out + &format!("<p class='note'>{}</p></html>\n", escape(TERMS))
}

fn verdicts(results: &Results) -> String {
    let mut out = String::new();
    let mut add = |case: &str, verdict: &str, claim: &str, note: &str| {
        let class = match verdict {
            "no difference" | "faster" => "good",
            "not decided" => "open",
            _ => "bad",
        };
        let [case, verdict, claim, note] = [case, verdict, claim, note].map(escape);
        let _ = writeln!(
            out,
            "<li><a href='#{case}'>{case}</a><b class='{class}'>{verdict}</b><span>{claim}</span>\
             <span class='note'>{note}</span></li>"
        );
    };
    for outcome in &results.cases {
        if let Some(it) = &outcome.comparison {
            let claim = format!("{} against {}", it.second, it.first);
            add(outcome.case, it.verdict, &claim, &table::comparison(it));
        }
        for series in outcome.variants.iter().filter(|it| !it.failures.is_empty()) {
            add(
                outcome.case,
                "FAILED",
                &series.variant,
                &series.failures.join("; "),
            );
        }
    }
    if out.is_empty() {
        return out;
    }
    format!("<h2>Verdicts</h2><ul class='verdicts'>{out}</ul>")
}

/// One case with all its sides.
fn section(outcome: &Outcome) -> String {
    let (case, about) = (escape(outcome.case), escape(outcome.about));
    let mut out = format!("<h2 id='{case}'>{case}</h2><p class='note'>{about}</p>");
    let loaded: Vec<&Series> = outcome.loaded().collect();
    if !loaded.is_empty() {
        let _ = writeln!(out, "<div class='charts'>{}</div>", charts(&loaded));
    }
    for (index, series) in loaded.iter().enumerate() {
        let (side, colour) = (escape(&series.variant), index % COLOURS);
        let _ = write!(
            out,
            "<div class='side side{colour}'><h3>{side}</h3><ul class='figures'>"
        );
        for (name, cell) in table::headline(series) {
            let _ = write!(out, "<li><b>{}</b>{}</li>", escape(&cell), escape(name));
        }
        out.push_str("</ul>");
        if let Some(verified) = table::verified(series) {
            let verified = escape(&verified);
            let _ = write!(
                out,
                "<p><code>verify</code> of the last load {verified}</p>"
            );
        }
        let keys: Vec<String> = series.keys.lines().map(key_line).collect();
        let _ = writeln!(out, "{}</div>", details("Keys in force", &keys.join("\n")));
    }
    out + &details("All figures", &table::figures(outcome))
}

fn details(title: &str, text: &str) -> String {
    format!(
        "<details><summary>{title}</summary><pre>{}</pre></details>",
        escape(text)
    )
}

/// A line of `millrace config` without its padding.
fn key_line(line: &str) -> String {
    line.split_whitespace().collect::<Vec<_>>().join(" ")
}

fn charts(rows: &[&Series]) -> String {
    let (mut rates, mut latencies, mut curves) = (Vec::new(), Vec::new(), Vec::new());
    for (index, row) in rows.iter().enumerate() {
        let line = |name: &str, class: &str, points| Line {
            name: if rows.len() > 1 {
                format!("{} {name}", row.variant)
            } else {
                name.to_owned()
            },
            class: format!("side{} {class}", index % COLOURS),
            points,
        };
        let mb = row
            .runs()
            .next()
            .expect("it has a load")
            .report
            .record_bytes as f64
            / 1e6;
        let rate = over_time(row, |slice| slice.acked as f64 * mb / slice.seconds);
        rates.push(line("acked", "", rate));
        let ms = |pick: fn(Latency) -> u64| {
            over_time(row, |slice| {
                slice
                    .latency_us
                    .map_or(f64::NAN, |us| pick(us) as f64 / 1e3)
            })
        };
        latencies.push(line("p50", "", ms(|latency| latency.p50)));
        latencies.push(line("p99", "dashed", ms(|latency| latency.p99)));
        if rows.len() == 1 {
            latencies.push(line("max", "dotted", ms(|latency| latency.max)));
        }
        curves.push(line("latency", "", curve(&Vec::from_iter(row.runs()))));
    }
    let last_x = |lines: &[Line]| {
        let ends = lines.iter().filter_map(|line| line.points.last());
        ends.map(|(x, _)| *x).fold(0.0, f64::max)
    };
    let seconds = last_x(&rates);
    let disk = rows.iter().flat_map(|row| row.runs()).map(Run::disk_limit);
    let disk = median(&disk.collect::<Vec<_>>()) / NODES as f64 / 1e6;
    // A limit far above the rate would flatten the picture.
    if values(&rates).any(|rate| rate > disk / 5.0) {
        rates.push(Line {
            name: "disk limit".to_owned(),
            class: "limit dashed".to_owned(),
            points: vec![(0.0, disk), (seconds, disk)],
        });
    }
    let (time, measured) = (Axis::linear(seconds), "measured seconds");
    let mb = Axis::linear(values(&rates).fold(0.0, f64::max));
    let nines = (last_x(&curves).ceil() as usize).clamp(1, NINES.len() - 1);
    let nines = Axis::labelled(&NINES[..=nines]);
    let curve = if rows[0].runs().count() > 1 {
        "percentile, median of the runs"
    } else {
        "percentile"
    };
    chart("Rate, MB/s", measured, [&time, &mb], &rates)
        + &chart(
            "Latency, ms",
            measured,
            [&time, &Axis::log(&latencies)],
            &latencies,
        )
        + &chart(
            "Latency by percentile, ms",
            curve,
            [&nines, &Axis::log(&curves)],
            &curves,
        )
}

/// A figure of each slice, at the slice's middle.
fn over_time(row: &Series, figure: impl Fn(&Slice) -> f64) -> Vec<(f64, f64)> {
    let mut end = 0.0;
    let point = |slice: &Slice| {
        end += slice.seconds;
        (end - slice.seconds / 2.0, figure(slice))
    };
    row.runs()
        .flat_map(|run| &run.report.timeline)
        .map(point)
        .collect()
}

/// Nines and milliseconds, as far as every run has samples.
fn curve(runs: &[&Run]) -> Vec<(f64, f64)> {
    let curves = || runs.iter().map(|run| &run.report.latency_curve);
    let point = |index: usize| {
        let ms: Vec<f64> = curves().map(|curve| curve[index].1 as f64 / 1e3).collect();
        (
            -(1.0 - runs[0].report.latency_curve[index].0).log10(),
            median(&ms),
        )
    };
    (0..curves().map(Vec::len).min().unwrap_or(0))
        .map(point)
        .collect()
}
