//! The results as text: figures, the last run of each side, comparisons, and the goals.
//!
//! `html.rs` shows the same cells and sentences on a page.

use std::fmt::Write as _;

use super::results::{Comparison, Results, Row};
use crate::lab::cases::{NODES, Run};
use crate::report::grouped;
use crate::window::figure;

/// Follows the name of a side.
pub(super) const NOT_COMPACT: &str = "has no compact record encoding and runs without it";

/// The names of the [`figures`].
pub(super) const FIGURES: [&str; 9] = [
    "records/s",
    "MB/s",
    "spread",
    "x3 / disk",
    "x3 / loopback",
    "x3 / CRC",
    "written/byte",
    "CPU s/million",
    "idle",
];

pub(super) fn figures(row: &Row) -> [String; 9] {
    [
        grouped(row.records_per_s.round() as u64),
        figure(row.mb_per_s, 1),
        figure(100.0 * row.spread, 1) + "%",
        figure(row.disk_share, 2),
        figure(row.loopback_share, 2),
        figure(row.crc_share, 2),
        figure(row.written_per_byte, 3),
        figure(row.cpu_s_per_million, 3),
        figure(100.0 * row.idle_share, 0) + "%",
    ]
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

/// Who used how much CPU time, and what went over which link.
pub fn links(run: &Run) -> String {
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
    let runs = || results.cases.iter().flat_map(|row| &row.runs);
    let disk = || runs().flat_map(|run| run.disk_bytes_per_s);
    let each = |bytes_per_s: f64| bytes_per_s / NODES as f64 / 1e6;
    format!(
        "disk {:.0} to {:.0} MB/s for each of three writers; loopback {} MB/s; CRC {} MB/s a core",
        each(disk().fold(f64::INFINITY, f64::min)),
        each(disk().fold(0.0, f64::max)),
        grouped((results.machine.loopback_bytes_per_s / 1e6) as u64),
        grouped((results.machine.crc_bytes_per_s / 1e6) as u64)
    )
}

/// What `verify` said of a side's last load, if it ran.
pub(super) fn verified(row: &Row) -> Option<String> {
    let (failures, verdict) = (
        row.failures.as_ref()?,
        row.runs.last()?.report.verify.as_ref()?,
    );
    if !failures.is_empty() {
        return Some(format!("{}FAILED: {}", verdict.text(), failures.join("; ")));
    }
    Some(format!(
        "holds: {} acked records found in order, {} trimmed by retention, replicas identical",
        grouped(verdict.totals.checked),
        grouped(verdict.totals.trimmed)
    ))
}

/// The verdict of a comparison, and the figures behind it.
pub(super) fn comparison(row: &Comparison) -> (&'static str, String) {
    let pairs = row.ratios.len();
    if let Some(holds) = row.holds {
        let figures = format!(
            "rate x {:.3}, p99 x {:.2}, median of {pairs}",
            row.median, row.p99
        );
        return (if holds { "met" } else { "MISSED" }, figures);
    }
    let figures = format!(
        "rate x {:.3} ({}): {}; CPU a record x {:.3} ({}): {}; p99 x {:.2}; {pairs} pairs",
        row.rate.estimate,
        row.rate.range(),
        row.rate_verdict,
        row.cpu.estimate,
        row.cpu.range(),
        row.cpu_verdict,
        row.p99
    );
    (row.verdict, figures)
}

/// All results.
pub(super) fn text(results: &Results) -> String {
    let mut out = format!(
        "machine  {}\nlimits   {}\ncommit   {}\n",
        results.machine.hardware,
        limits(results),
        results.commit
    );
    for row in &results.cases {
        let Some(run) = row.runs.last() else { continue };
        let _ = writeln!(out, "\n{} {}: {}", row.case, row.side, line(run));
        let cpu_s_per_gb = row.cpu_s_per_million * row.records_per_s / row.mb_per_s / 1000.0;
        let _ = writeln!(out, "  all nodes: {} CPU s a GB", figure(cpu_s_per_gb, 2));
        out.push_str(&links(run));
        if let Some(verified) = verified(row) {
            let _ = writeln!(out, "  verify {verified}");
        }
        if row.lacks_compact {
            let _ = writeln!(out, "  {} {NOT_COMPACT}", row.side);
        }
    }
    out.push('\n');
    let mut add = |[case, side, goal, standing]: [&str; 4], cells: [String; 9]| {
        let _ = write!(out, "{case:<12} {side:<10}");
        for (cell, name) in cells.iter().zip(FIGURES) {
            let _ = write!(out, "  {cell:>width$}", width = name.len().max(6));
        }
        let _ = writeln!(out, "  {goal:<21} {standing}");
    };
    add(
        ["case", "side", "goal", "standing"],
        FIGURES.map(str::to_owned),
    );
    for row in &results.cases {
        add(
            [row.case, &row.side, &row.goal, row.standing.text()],
            figures(row),
        );
    }
    for row in &results.comparisons {
        let (verdict, figures) = comparison(row);
        let (case, second, first) = (row.case, &row.second, &row.first);
        let _ = writeln!(
            out,
            "\n{case:<12} {second} / {first}: {verdict}\n{:<12} {figures}",
            ""
        );
    }
    if !results.checks.is_empty() {
        out.push('\n');
    }
    for row in &results.checks {
        let check = &row.check;
        let _ = writeln!(
            out,
            "{:<12} {:<27} {:>7} {:<7}  {:<11}  {}",
            row.case,
            check.what,
            figure(check.value, 3),
            check.goal,
            check.standing.text(),
            check.note
        );
    }
    out
}
