//! The metrics of the whole process: its identity, problems, counters, resources and cores.

use super::{Page, Sample, seconds_of_ns};
use crate::machine::threads;
use crate::status::{ProcessCounters, Snapshot, problems};
use crate::status_json::Status;
use prometheus_client::metrics::MetricType;
use prometheus_client::registry::Unit;
use std::fmt;

/// The counters that other parts of the node keep: name and help.
const KEPT_ELSEWHERE: &[(&str, &str)] = &[
    (
        "records_encoded",
        "Records that this node encoded: always 0, clients encode and nobody else does",
    ),
    ("handoffs", "Client requests handed to another core"),
    (
        "segments_provided_ready",
        "Segment files that were ready when a log needed one",
    ),
    (
        "segments_provided_cold",
        "Segment files that had to be made when a log needed one",
    ),
    (
        "segments_provided_reused",
        "Trimmed segment files that a log got as they were",
    ),
];

pub(super) fn process(page: &mut Page<'_>, snapshot: &Snapshot) -> fmt::Result {
    let status = &snapshot.status;
    let labels = vec![
        ("node", status.node.to_string()),
        ("cluster", status.cluster.to_string()),
        ("version", status.version.clone()),
        ("protocol", status.protocol.to_string()),
    ];
    let one = vec![(labels, Sample::Whole(1))];
    page.gauge("node_info", None, "The node: always 1", one)?;
    let rows = vec![(Vec::new(), Sample::Real(status.uptime_s))];
    page.gauge("uptime", Some(Unit::Seconds), "Time since the start", rows)?;
    let reasons = status.reasons.len() as u64;
    let rows = vec![(Vec::new(), Sample::Whole(reasons))];
    let help = "Reasons why the node is unhealthy: /healthz lists them";
    page.gauge("health_reasons", None, help, rows)?;
    let rows = status.capabilities.iter().map(|name| {
        let labels = vec![("capability", name.to_owned())];
        (
            labels,
            Sample::Whole(u64::from(status.finalized.contains(name))),
        )
    });
    let help = "Capabilities of this node: 1 if finalized";
    page.gauge("capability_finalized", None, help, rows.collect())?;
    problems_by_kind(page, status)?;
    counters(page, status)?;
    resources(page, snapshot)?;
    waits(page, snapshot)?;
    let cores = || snapshot.cores.iter().enumerate();
    let core = |index: usize| vec![("core", index.to_string())];
    let rows =
        cores().map(|(index, report)| (core(index), Sample::Real(seconds_of_ns(report.cpu_ns))));
    let help = "CPU time of the core's thread";
    page.counter("core_cpu", Some(Unit::Seconds), help, rows.collect())?;
    let rows =
        cores().map(|(index, report)| (core(index), Sample::Whole(report.buffer_bytes as u64)));
    let help = "Memory of the core's buffers";
    page.gauge("core_buffers", Some(Unit::Bytes), help, rows.collect())?;
    let rows = cores().filter_map(|(index, report)| {
        let age = report.at?.elapsed().as_secs_f64();
        Some((core(index), Sample::Real(age)))
    });
    let help = "Age of the core's report: it hangs if this grows past 2";
    page.gauge("core_report_age", Some(Unit::Seconds), help, rows.collect())
}

/// What appends and cores wait for.
fn waits(page: &mut Page<'_>, snapshot: &Snapshot) -> fmt::Result {
    let core = |index: usize| ("core", index.to_string());
    let rows = snapshot
        .cores
        .iter()
        .enumerate()
        .flat_map(|(index, report)| {
            report.stages.iter().map(move |(name, times)| {
                (
                    vec![core(index), ("stage", (*name).to_owned())],
                    Sample::Counts(*times),
                )
            })
        });
    let help = "Time of each stage of an append, and of the core's other work";
    page.write(
        MetricType::Histogram,
        "core_stage",
        Some(Unit::Seconds),
        help,
        rows.collect(),
    )?;
    let times = snapshot.status.core_times.iter().enumerate();
    let rows =
        times.filter_map(|(index, it)| Some((vec![core(index)], Sample::Real(it.cpu_wait_s?))));
    let help = "Time in which the core had work, and its CPU ran another thread";
    page.counter("core_cpu_wait", Some(Unit::Seconds), help, rows.collect())?;
    let row = threads::steal_s().map(|it| (Vec::new(), Sample::Real(it)));
    let help = "CPU time that the host has taken from this virtual machine";
    page.counter(
        "machine_steal",
        Some(Unit::Seconds),
        help,
        Vec::from_iter(row),
    )
}

/// Resources that the process can exhaust. Omitted without a recent measurement.
fn resources(page: &mut Page<'_>, snapshot: &Snapshot) -> fmt::Result {
    let Some(found) = snapshot.resources else {
        return Ok(());
    };
    let one = |value: u64| vec![(Vec::new(), Sample::Whole(value))];
    let (bytes, free, size) = (Unit::Bytes, found.disk_free_bytes, found.disk_bytes);
    let help = "Space left on the disk of the data directory";
    page.gauge("disk_free", Some(bytes.clone()), help, one(free))?;
    let help = "Size of the disk of the data directory";
    page.gauge("disk_size", Some(bytes), help, one(size))?;
    let help = "Files that the process has open, connections among them";
    page.gauge("open_files", None, help, one(found.open_files))?;
    let help = "Files that the process may have open";
    page.gauge("open_files_limit", None, help, one(found.open_files_limit))
}

/// Every kind has a sample, so that an alert sees a problem begin and end.
fn problems_by_kind(page: &mut Page<'_>, status: &Status) -> fmt::Result {
    let rows = problems::kinds_of_nodes().map(|(kind, severity)| {
        let found = status.problems.iter();
        let count = found.filter(|problem| problem.kind == kind).count();
        let labels = vec![("kind", kind), ("severity", severity.to_string())];
        (labels, Sample::Whole(count as u64))
    });
    let help = "Problems that the node finds: /status lists them";
    page.gauge("problems", None, help, rows.collect())
}

fn counters(page: &mut Page<'_>, status: &Status) -> fmt::Result {
    let one = |value: u64| vec![(Vec::new(), Sample::Whole(value))];
    let by_name = serde_json::json!(status.counters);
    for (name, help) in ProcessCounters::HELP.iter().chain(KEPT_ELSEWHERE) {
        page.counter(name, None, help, one(by_name[name].as_u64().unwrap_or(0)))?;
    }
    let rows = one(status.counters.connections_open);
    page.gauge("connections_open", None, "Connections open now", rows)?;
    let rows = one(status.counters.segments_ready);
    page.gauge(
        "spare_segments",
        None,
        "Zeroed segment files ready for use",
        rows,
    )
}
