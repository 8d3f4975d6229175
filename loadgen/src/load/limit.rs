//! What limited a run, and which setting to try next.
//!
//! The first row that holds decides:
//!
//! | evidence | limit |
//! |---|---|
//! | no rate, or many records without an ack | unknown |
//! | nearly all records that were due were sent | the offered rate |
//! | a thread nearly always had work, or often waited for its CPU | the client or node CPU |
//! | a node is down, or does not say how busy it was | unknown |
//! | a round trip to a node takes longer than an append at the node | link |
//! | disk writes do not queue up, and a core shares its CPU | node CPU |
//! | disk writes explain the time of an append, or queue up | disk |
//! | the lag of the follower explains it | link |
//! | the longest stage of an append explains it | link for `followers`, otherwise disk |
//!
//! CPU comes first, because a busy thread also notices late that a write or a round trip has ended.
//! `measure/usage.rs` collects the evidence.

use serde::{Deserialize, Serialize};

use crate::load::report::Report;
use crate::measure::usage::{Busy, NodeUsage, SlowestLog, Usage};
use crate::output::grouped;

/// A thread is saturated at this share. It never reaches 1, because it also waits for the others.
const SATURATED: f64 = 0.8;
/// A thread that waits for its CPU for this share of the time is saturated too. Threads on one
/// CPU also sleep while they wait for each other, so each may stay below `SATURATED`.
const STARVED: f64 = 0.45;
/// A thread that waits for its CPU for this share of the time gains from a CPU of its own.
const CROWDED: f64 = 0.25;
/// A wait explains a time if it is this part of it. An append may wait for the write before its
/// own, at the leader and again at the follower.
const EXPLAINS: f64 = 0.25;
/// With this many writes of a log in flight on average, the disk has a queue.
const QUEUED_WRITES: f64 = 3.0;
/// Beyond this many records, a larger batch saves little.
const LARGE_BATCH: u64 = 1_000;

const STATUS: &str = "`millrace status`, which names the cluster's problems";

/// What can limit a run.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Cause {
    /// `--rate`: the cluster took all that it got.
    OfferedRate,
    /// The thread that sends the load.
    Client,
    /// A core of a node.
    NodeCpu,
    /// A node's disk.
    Disk,
    /// The network to a node, or between two nodes.
    Link,
    /// The evidence names none.
    Unknown,
}

/// The limit of a run.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Limit {
    /// What it was.
    pub cause: Cause,
    /// The figures that show it.
    pub evidence: String,
    /// What to change, the most promising first.
    pub advice: Vec<String>,
}

impl Limit {
    /// Judges a run on a cluster of these nodes.
    pub fn of(report: &Report, nodes: &[u32]) -> Limit {
        let measured = report.measured;
        let (Some(usage), Some(_)) = (&report.usage, report.records_per_s) else {
            return unknown("too little was measured", "a longer run: --seconds 20");
        };
        if (measured.failed + measured.unknown) * 100 > measured.appended {
            let why = "more than 1 % of the records got no ack";
            return unknown(why, STATUS);
        }
        if report.rate != "max" && !report.fell_behind() {
            return Limit {
                cause: Cause::OfferedRate,
                evidence: format!("the cluster kept up with --rate {}", report.rate),
                advice: vec!["--rate max, to find the cluster's limit".to_owned()],
            };
        }
        if let Some(limit) = saturated_thread(report, usage) {
            return limit;
        }
        let is_silent = |id: &&u32| usage.nodes.iter().all(|it| it.id != **id);
        if let Some(id) = nodes.iter().find(is_silent) {
            return unknown(&format!("node {id} did not answer all the time"), STATUS);
        }
        let are_known = usage.nodes.iter().all(|it| it.core.is_some());
        match usage.slowest_log {
            Some(log) if are_known && usage.client.is_some() => longest_wait(report, usage, log),
            _ => unknown(
                "not every node says how busy it was",
                "again when all nodes have this version, and no cores.spin_us",
            ),
        }
    }

    /// The lines of the report.
    pub fn text(&self) -> String {
        let advice = self.advice.iter().map(|it| format!("try         {it}\n"));
        self.line() + &String::from_iter(advice)
    }

    /// The first of those lines.
    pub fn line(&self) -> String {
        let name = match self.cause {
            Cause::OfferedRate => "the offered rate",
            Cause::Client => "client",
            Cause::NodeCpu => "node CPU",
            Cause::Disk => "disk",
            Cause::Link => "link",
            Cause::Unknown => "cannot tell",
        };
        format!("limit       {name}: {}\n", self.evidence)
    }

    /// Whether more cores would have helped a run.
    pub fn cores(report: &Report) -> String {
        let nodes = report.usage.iter().flat_map(|it| &it.nodes);
        let cores = nodes.filter_map(|it| Some((it, it.core?)));
        let Some((node, core)) = cores.max_by(|a, b| a.1.share().total_cmp(&b.1.share())) else {
            return "cannot tell: no node says how busy it was".to_owned();
        };
        let verdict = if core.waiting >= CROWDED {
            "more would not help until each has a CPU of its own".to_owned()
        } else if is_saturated(&core) {
            format!(
                "more would help: set cores.count = {}, if there are CPUs for it",
                2 * node.cores
            )
        } else {
            "more would not help".to_owned()
        };
        format!("{verdict}; the busiest, of node {}, {core}", node.id)
    }
}

fn unknown(why: &str, advice: &str) -> Limit {
    Limit {
        cause: Cause::Unknown,
        evidence: why.to_owned(),
        advice: vec![advice.to_owned()],
    }
}

fn saturated_thread(report: &Report, usage: &Usage) -> Option<Limit> {
    let cores = usage.nodes.iter().filter_map(|it| Some((it, it.core?)));
    let cores = cores.filter(|(_, core)| is_saturated(core));
    let busiest = cores.max_by(|a, b| a.1.share().total_cmp(&b.1.share()));
    match (busiest, usage.client.filter(is_saturated)) {
        (Some((_, core)), Some(client)) if client.share() > core.share() => {
            Some(client_cpu(report, client))
        }
        (Some((node, core)), _) => Some(node_cpu(report, node, core)),
        (None, client) => client.map(|it| client_cpu(report, it)),
    }
}

fn is_saturated(thread: &Busy) -> bool {
    thread.share() >= SATURATED || thread.waiting >= STARVED
}

fn client_cpu(report: &Report, busy: Busy) -> Limit {
    let mut advice = Vec::new();
    if report.library && !report.bulk {
        advice.push("--bulk, which sends a batch in one call".to_owned());
    }
    advice.extend(larger_batches(report));
    advice.push(if busy.waiting >= CROWDED {
        "another machine for the load: here it shares its CPU".to_owned()
    } else {
        "two runs at once, and add their rates: a run sends from one thread".to_owned()
    });
    Limit {
        cause: Cause::Client,
        evidence: format!("the thread that sends {busy}"),
        advice,
    }
}

fn node_cpu(report: &Report, node: &NodeUsage, core: Busy) -> Limit {
    let mut advice = Vec::from_iter(larger_batches(report));
    advice.push(if core.waiting >= CROWDED {
        "a CPU that this core does not share: move other work away, or set cores.cpus".to_owned()
    } else {
        format!(
            "cores.count = {} on the nodes, if they have the CPUs, and a shard for each core",
            2 * node.cores
        )
    });
    Limit {
        cause: Cause::NodeCpu,
        evidence: format!("a core of node {} {core}", node.id),
        advice,
    }
}

fn larger_batches(report: &Report) -> Option<String> {
    let bytes = LARGE_BATCH * report.record_bytes;
    // A node takes batches of up to 1 MiB, unless it is set otherwise.
    let helps = report.batch_records < LARGE_BATCH && bytes < 1 << 19;
    helps.then(|| format!("larger batches: --batch-records {LARGE_BATCH}"))
}

/// The limit of a run in which no thread was saturated.
fn longest_wait(report: &Report, usage: &Usage, log: SlowestLog) -> Limit {
    let (append_ms, disk) = (log.append_ms, log.disk);
    let round_trip_ms = usage.round_trip_ms.unwrap_or(0.0);
    let latency_ms = report.latency_ms(|it| it.p50);
    let more = more_in_flight(report);
    let compress = "fewer bytes: --codec auto".to_owned();
    let limit = |cause, evidence, advice| Limit {
        cause,
        evidence,
        advice,
    };
    // With a timetable, the latency also holds the backlog.
    if report.rate == "max" && append_ms + round_trip_ms < EXPLAINS * latency_ms {
        let why = format!(
            "no thread was saturated, and an append took only {append_ms:.1} ms at its node"
        );
        return unknown(&why, &more);
    }
    if round_trip_ms > append_ms {
        let why = format!(
            "a round trip to a node took {round_trip_ms:.1} ms, an append there {append_ms:.1} ms"
        );
        return limit(Cause::Link, why, vec![more, compress]);
    }
    // The time of a write includes the core's wait for its CPU.
    let cores = usage.nodes.iter().filter_map(|it| Some((it, it.core?)));
    if let Some((node, core)) = cores.max_by(|a, b| a.1.waiting.total_cmp(&b.1.waiting))
        && core.waiting >= CROWDED
        && disk.in_flight < QUEUED_WRITES
    {
        return node_cpu(report, node, core);
    }
    if disk.write_ms >= EXPLAINS * append_ms || disk.in_flight >= QUEUED_WRITES {
        let why = format!(
            "a write on node {} took {:.1} ms, {:.1} at a time, and an append {append_ms:.1} ms",
            disk.node, disk.write_ms, disk.in_flight
        );
        return limit(Cause::Disk, why, vec![more, compress]);
    }
    match (log.follower, usage.longest_stage()) {
        (Some((follower, lag_ms)), _) if lag_ms >= EXPLAINS * append_ms => {
            let why = format!(
                "node {} waited {lag_ms:.1} ms for node {follower}, and a disk write took {:.1} ms",
                log.leader, disk.write_ms
            );
            limit(Cause::Link, why, vec![more, compress])
        }
        (_, Some((stage, ms))) if ms >= EXPLAINS * append_ms => {
            // A block is sealed once the writes before it have ended.
            let cause = if stage == "followers" {
                Cause::Link
            } else {
                Cause::Disk
            };
            let why = format!("the stage `{stage}` took {ms:.1} ms, an append {append_ms:.1} ms");
            limit(cause, why, vec![more, compress])
        }
        _ => {
            let why = format!("no CPU, disk or link explains appends of {append_ms:.1} ms");
            unknown(&why, &more)
        }
    }
}

fn more_in_flight(report: &Report) -> String {
    let records = report.connections * report.in_flight * report.batch_records;
    let flag = match larger_batches(report) {
        // Other batches would be another load.
        _ if report.rate != "max" => format!("--in-flight {}", 2 * report.in_flight),
        Some(_) => format!("--batch-records {LARGE_BATCH}"),
        None => format!("--connections {}", 2 * report.connections),
    };
    format!("more than {} records in flight: {flag}", grouped(records))
}

#[cfg(test)]
#[path = "limit_tests.rs"]
mod tests;
