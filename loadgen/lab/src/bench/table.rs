//! The results as text: a table for each case, and a summary of all cases.
//!
//! `html.rs` shows the same cells and sentences on a page.

use std::collections::BTreeSet;
use std::fmt::Write as _;

use loadgen::output::{figure, grouped};

use super::cases::NODES;
use super::figures::Figure::*;
use super::figures::Run;
use super::results::{Comparison, Outcome, Results, Series};

fn number(value: f64) -> String {
    if value >= 1000.0 {
        grouped(value.round() as u64)
    } else {
        figure(value, if value.fract() == 0.0 { 0 } else { 3 })
    }
}

/// The main figures of a side, with their labels.
pub(super) fn headline(series: &Series) -> Vec<(&'static str, String)> {
    let main = [
        RecordsPerS,
        MbPerS,
        P50Ms,
        P99Ms,
        DiskShare,
        WrittenPerByte,
        CpuUsPerRecord,
    ];
    let cells = main.map(|name| (name.text(), number(series.median(name))));
    let spread = ("spread", figure(100.0 * series.spread(), 1) + "%");
    cells.into_iter().chain([spread]).collect()
}

/// One run in a line.
pub(super) fn line(run: &Run) -> String {
    let (report, lag) = (&run.report, run.report.lag_us);
    let ms = |us: u64| us as f64 / 1000.0;
    let [records_per_s, mb_per_s] = run.rates();
    let [before, after] = run.disk_bytes_per_s.map(|bytes| bytes / 1e6);
    format!(
        "{} records/s  {mb_per_s:.1} MB/s  p50 {:.2} ms  p99 {:.1} ms  lag {:.1}/{:.1}/{:.1} ms of \
         {} blocks  disk {before:.0} and {after:.0} MB/s  x 3 / limit {:.2}",
        grouped(records_per_s.round() as u64),
        report.latency_ms(|latency| latency.p50),
        report.latency_ms(|latency| latency.p99),
        ms(lag.p50),
        ms(lag.p95),
        ms(lag.p99),
        grouped(lag.blocks),
        run.disk_share
    )
}

/// The CPU time of each node, and the bytes on each of its links.
fn links(run: &Run) -> String {
    let mut out = String::new();
    for node in &run.report.nodes {
        let cpu_s = node.cpu_s.unwrap_or(f64::NAN);
        let _ = write!(out, "  node {} CPU {cpu_s:.1} s", node.id);
        for link in &node.links {
            let mb = link.sent_bytes as f64 / 1e6;
            let (shard, peer) = (link.shard, link.peer);
            let _ = write!(out, "  shard {shard} to node {peer} {mb:.1} MB");
        }
        out.push('\n');
    }
    out
}

/// The machine's limits in a sentence.
pub(super) fn limits(results: &Results) -> String {
    let sides = || results.cases.iter().flat_map(|it| &it.variants);
    let disk = || {
        sides()
            .flat_map(Series::runs)
            .flat_map(|run| run.disk_bytes_per_s)
    };
    let each = |bytes_per_s: f64| figure(bytes_per_s / NODES as f64 / 1e6, 0);
    format!(
        "disk {} to {} MB/s for each of three writers; loopback {} MB/s; CRC {} MB/s a core",
        each(disk().fold(f64::NAN, f64::min)),
        each(disk().fold(f64::NAN, f64::max)),
        grouped((results.machine.loopback_bytes_per_s / 1e6) as u64),
        grouped((results.machine.crc_bytes_per_s / 1e6) as u64)
    )
}

/// The result of verifying a side's last load, if that was done.
pub(super) fn verified(series: &Series) -> Option<String> {
    let verdict = series.runs().last()?.report.verify.as_ref()?;
    if !series.verify_failures.as_ref()?.is_empty() {
        return Some(format!("{}FAILED", verdict.text()));
    }
    Some(format!(
        "holds: {} acked records found in order, {} trimmed by retention, replicas identical",
        grouped(verdict.totals.checked),
        grouped(verdict.totals.trimmed)
    ))
}

/// The figures behind the verdict of a comparison.
pub(super) fn comparison(row: &Comparison) -> String {
    format!(
        "rate x {:.3} ({}): {}; CPU a record x {:.3} ({}): {}; p99 x {:.2}; {} pairs",
        row.rate.estimate,
        row.rate.range(),
        row.rate_verdict,
        row.cpu.estimate,
        row.cpu.range(),
        row.cpu_verdict,
        row.p99,
        row.ratios.len()
    )
}

/// A column for each side and a row for each figure, then the ratios.
pub(super) fn figures(outcome: &Outcome) -> String {
    let mut out = String::new();
    let mut row = |title: &str, cell: &dyn Fn(&Series) -> String| {
        let cells = outcome
            .variants
            .iter()
            .map(|it| format!(" {:>14}", cell(it)));
        let _ = writeln!(out, "{title:<28}{}", cells.collect::<String>());
    };
    row("", &|series| series.variant.clone());
    let names = outcome.variants.iter().flat_map(|it| it.medians.keys());
    for name in BTreeSet::from_iter(names) {
        row(name.text(), &|series| number(series.median(*name)));
    }
    for ratio in &outcome.ratios {
        let _ = writeln!(out, "  {:<54} {:>10}", ratio.what, number(ratio.value));
    }
    out
}

/// Everything about one case but its comparison, which the summary has.
pub(super) fn case(outcome: &Outcome) -> String {
    let mut out = format!("\n== {}: {}\n", outcome.case, outcome.about);
    if !outcome.settings.is_empty() {
        let _ = writeln!(out, "all variants set {}", outcome.settings);
    }
    out.push_str(&figures(outcome));
    for series in &outcome.variants {
        let name = &series.variant;
        if series.left_out {
            let _ = writeln!(
                out,
                "{name}: left out; --compare OLD NEW supplies the old build"
            );
        }
        // With more shards, the links would fill the screen.
        let has_few_logs = |run: &&Run| run.report.shards.len() <= NODES as usize;
        if let Some(run) = series.runs().last().filter(has_few_logs) {
            let _ = write!(out, "{name}, last run:\n{}", links(run));
        }
        if let Some(verified) = verified(series) {
            let _ = writeln!(out, "{name}: verify {verified}");
        }
    }
    out
}

/// The machine, a line for each side with a load, the comparisons, and the failures.
pub(super) fn summary(results: &Results) -> String {
    let mut out = format!(
        "\nmachine  {}\nlimits   {}\ncommit   {}\n\n",
        results.machine.hardware,
        limits(results),
        results.commit
    );
    let mut row = |case: &str, side: &str, cells: Vec<(&str, String)>| {
        let _ = write!(out, "{case:<12} {side:<12}");
        for (name, cell) in cells {
            let _ = write!(out, "  {cell:>width$}", width = name.len().max(8));
        }
        out.push('\n');
    };
    let labels = headline(&Series::default()).into_iter();
    row(
        "case",
        "side",
        labels.map(|(name, _)| (name, name.to_owned())).collect(),
    );
    for outcome in &results.cases {
        let has_rate = |series: &&Series| series.medians.contains_key(&RecordsPerS);
        for series in outcome.variants.iter().filter(has_rate) {
            row(outcome.case, &series.variant, headline(series));
        }
    }
    for outcome in &results.cases {
        let case = outcome.case;
        if let Some(it) = &outcome.comparison {
            let _ = writeln!(
                out,
                "\n{case:<12} {} / {}: {}",
                it.second, it.first, it.verdict
            );
            let _ = writeln!(out, "{:<12} {}", "", comparison(it));
        }
        for series in &outcome.variants {
            for failure in &series.failures {
                let _ = writeln!(out, "\n{case:<12} {}: FAILED: {failure}", series.variant);
            }
        }
    }
    out
}
