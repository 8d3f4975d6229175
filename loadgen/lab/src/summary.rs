//! Combines a run's report with its verification into one verdict.
//!
//! The verdict passes only if every acknowledged record was found on every node or trimmed by
//! retention, every shard acknowledged records, and every node was compared. The input is two JSON
//! files; `report.rs` has their keys. `scripts/demo` ends with this step.

use std::fs;
use std::io;
use std::path::Path;

use loadgen::load::report::Report;
use loadgen::output::grouped;
use loadgen::verify::Verdict;

const PASSED: &str = "ok          every acknowledged record is there once and in order\n";

/// Reads a verdict's JSON.
pub fn read_verdict(path: &Path) -> io::Result<Verdict> {
    serde_json::from_slice(&fs::read(path)?).map_err(io::Error::other)
}

/// One sentence for each failed check.
pub fn failures(report: &Report, verdict: &Verdict) -> Vec<String> {
    let mut failures = Vec::new();
    if !verdict.holds() {
        failures.push(format!("{} findings, see above", verdict.findings.len()));
    }
    if report.acked == 0 {
        failures.push("nothing was acknowledged".to_owned());
    }
    // What retention took away was proven to be below the log's start.
    let (checked, trimmed) = (verdict.totals.checked, verdict.totals.trimmed);
    if checked + trimmed != report.acked || verdict.acked != report.acked {
        failures.push(format!(
            "{} records were acknowledged, {} are in the ledger, {checked} were proven and \
             {trimmed} trimmed",
            report.acked, verdict.acked
        ));
    }
    for shard in report.shards.iter().filter(|shard| shard.acked == 0) {
        failures.push(format!(
            "nothing was acknowledged on shard {} of origin {}",
            shard.shard, shard.origin
        ));
    }
    if verdict.nodes.len() > 1 {
        for node in verdict
            .nodes
            .iter()
            .filter(|node| node.totals.compared_bytes == 0)
        {
            failures.push(format!("{}: nothing was compared", node.data));
        }
    }
    failures
}

/// The summary for people.
pub fn text(report: &Report, verdict: &Verdict) -> String {
    let mut out = report.table();
    for node in &verdict.nodes {
        out.push_str(&format!(
            "disk        {}: {} bytes of log, {:.2} x the acked values\n",
            node.data,
            grouped(node.log_bytes),
            node.log_bytes as f64 / (report.acked * report.record_bytes).max(1) as f64
        ));
    }
    out.push_str(&verdict.text());
    let failures = failures(report, verdict);
    for failure in &failures {
        out.push_str(&format!("FAILED      {failure}\n"));
    }
    if failures.is_empty() {
        out.push_str(PASSED);
    }
    out
}

/// The main figures of a run that passed. A run that failed gets all of [`text`].
pub fn brief(report: &Report, verdict: &Verdict) -> String {
    if !failures(report, verdict).is_empty() {
        return text(report, verdict);
    }
    let mut out = format!(
        "load        records of {} bytes in batches of {}, level {}, {:.1} s\n",
        report.record_bytes, report.batch_records, report.level, report.seconds
    );
    if let (Some(records), Some(mb)) = (report.records_per_s, report.mb_per_s) {
        out.push_str(&format!(
            "throughput  {} records/s  {mb:.1} MB/s\nlatency     p50 {:.1} ms  p99 {:.1} ms\n",
            grouped(records.round() as u64),
            report.latency_ms(|latency| latency.p50),
            report.latency_ms(|latency| latency.p99)
        ));
    }
    out.push_str(&format!(
        "records     {} acknowledged  {} failed  {} unknown\n",
        grouped(report.acked),
        grouped(report.failed),
        grouped(report.unknown)
    ));
    let checked = grouped(verdict.totals.checked);
    out.push_str(&match verdict.nodes.len() {
        1 => format!("files       {checked} records found on the node\n"),
        nodes => format!(
            "files       {checked} records found on each of {nodes} nodes, in identical bytes\n"
        ),
    });
    if verdict.totals.trimmed > 0 {
        let trimmed = grouped(verdict.totals.trimmed);
        out.push_str(&format!("retention   {trimmed} records trimmed\n"));
    }
    out + PASSED
}

#[cfg(test)]
#[path = "summary_tests.rs"]
mod tests;
