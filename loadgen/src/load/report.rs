//! A run's report: one JSON object for machines, one table for people, from the same numbers.
//!
//! `appended`, `acked`, `failed` and `unknown` count records of the whole run, the warm-up
//! included, as the ledger does; `measured` has the same four without the warm-up. Rates and
//! latencies are of the measured time, which ends with its last ack. A missing measurement is null
//! in the JSON and "not measured" in the table, never 0. Keys are never renamed: scripts depend on
//! them. Read `limit.rs` next.

use std::fmt::Write as _;
use std::fs;
use std::io;
use std::path::Path;

use hdrhistogram::Histogram;
use millrace_node::status_json::LinkState;
use millrace_wire::types::LogId;
use serde::{Deserialize, Serialize};

use crate::load::limit::Limit;
use crate::load::readers::ReadReport;
use crate::measure::stats::{Counts, Latency, Stats};
use crate::measure::timeline::Slice;
use crate::measure::usage::Usage;
use crate::measure::window::Window;
use crate::net::nodes::{Lag, LinkReport};
use crate::output::grouped;
use crate::records::payload::Payload;
use crate::verify::Verdict;

/// Measured seconds below which a rate says nothing.
pub const SECONDS_LEAST: f64 = 0.1;

/// Nodes that the table lists, so that it fits one screen.
const NODES_SHOWN: usize = 5;

/// Quantiles in even steps of nines (0.9 is one, 0.99 two), as far as there are samples for them.
fn curve(histogram: &Histogram<u64>) -> Vec<(f64, u64)> {
    let tails = (0..=50).map(|step| 10_f64.powf(-f64::from(step) / 10.0));
    let known = tails.take_while(|tail| tail * histogram.len() as f64 >= 1.0);
    let point = |tail| (1.0 - tail, histogram.value_at_quantile(1.0 - tail));
    known.map(point).collect()
}

/// One node over the whole run.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct NodeReport {
    /// The node's id.
    pub id: u64,
    /// CPU time that it used, seconds; this and the next two only if its process was named.
    pub cpu_s: Option<f64>,
    /// Bytes that it handed to its disk.
    pub write_bytes: Option<u64>,
    /// Peak resident memory, bytes.
    pub rss_max: Option<u64>,
    /// Records that it encoded since its start: stays 0.
    pub records_encoded: u64,
    /// Blocks or batches that it refused for a CRC.
    pub crc_failures: u64,
    /// The links that it leads.
    #[serde(default)]
    pub links: Vec<LinkReport>,
}

/// Records by outcome, without the warm-up.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
#[allow(missing_docs)]
pub struct Measured {
    pub appended: u64,
    pub acked: u64,
    pub failed: u64,
    pub unknown: u64,
}

/// Acked records of one log.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
#[allow(missing_docs)]
pub struct ShardReport {
    /// In a mesh the node whose log it is, in a set the cluster.
    #[serde(default)]
    pub origin: u64,
    pub shard: usize,
    pub acked: u64,
    /// The longest time between two of its acks, milliseconds.
    #[serde(default)]
    pub gap_max_ms: u64,
}

/// The report of a run.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Report {
    /// Acked records a second; none, as the next one and the latency, if too little was measured.
    pub records_per_s: Option<f64>,
    /// Acked value bytes / 10^6 a second.
    pub mb_per_s: Option<f64>,
    /// Records sent, warm-up included.
    pub appended: u64,
    /// Records acknowledged, warm-up included.
    pub acked: u64,
    /// Records refused, warm-up included.
    pub failed: u64,
    /// Records without a sure outcome, warm-up included.
    pub unknown: u64,
    /// From the end of the warm-up to the last ack.
    pub seconds: f64,
    /// Seconds to measure, as asked for.
    #[serde(default)]
    pub asked_s: f64,
    /// Seconds from the start until nothing more was sent, warm-up included.
    #[serde(default)]
    pub load_s: f64,
    /// Bytes of one record's value.
    pub record_bytes: u64,
    /// Records in a batch.
    pub batch_records: u64,
    /// What the values look like.
    #[serde(default)]
    pub payload: Payload,
    /// How bodies were packed.
    #[serde(default)]
    pub codec: String,
    /// Keys that records carry; 0: none.
    #[serde(default)]
    pub key_count: u64,
    /// `uniform` or `zipf`; `none` without keys.
    #[serde(default)]
    pub key_choice: String,
    /// Bytes of all batches sent, before their codec.
    #[serde(default)]
    pub raw_bytes: u64,
    /// Bytes of all batches sent, after their codec.
    #[serde(default)]
    pub stored_bytes: u64,
    /// Level asked for.
    pub level: String,
    /// `max`, or records a second asked for.
    pub rate: String,
    /// Latency of the measured batches.
    pub latency_us: Option<Latency>,
    /// The part of the latency before a batch was sent: a late timer, or no room in flight.
    #[serde(default)]
    pub late_us: Option<Latency>,
    /// Quantiles of the latency, each with its microseconds.
    #[serde(default)]
    pub latency_curve: Vec<(f64, u64)>,
    /// Rate and latency over the measured time.
    #[serde(default)]
    pub timeline: Vec<Slice>,
    /// What the nodes and the machine used in the measured time; only with `--window`.
    #[serde(default)]
    pub window: Option<Window>,
    /// What the readers got; only with `--readers`.
    #[serde(default)]
    pub read: Option<ReadReport>,
    /// Whether the producers were those of the client library. A batch is then a group of records
    /// with one due time, and `raw_bytes` and `stored_bytes` are 0: the library forms the batches.
    #[serde(default)]
    pub library: bool,
    /// Whether the library got each batch in one call.
    #[serde(default)]
    pub bulk: bool,
    /// What was busy in the measured time.
    #[serde(default)]
    pub usage: Option<Usage>,
    /// What limited the run; none with `--turns`.
    #[serde(default)]
    pub limit: Option<Limit>,
    /// Lag as the leaders saw it, warm-up included.
    pub lag_us: Lag,
    /// Node by node.
    pub nodes: Vec<NodeReport>,
    /// Without the warm-up.
    pub measured: Measured,
    /// Log by log, warm-up included: the shards of a set, or those of each node of a mesh.
    pub shards: Vec<ShardReport>,
    /// Records that were due by the timetable and never sent.
    pub unsent: u64,
    /// The start of the warm-up, microseconds since 1970.
    #[serde(default)]
    pub began_us: Option<u64>,
    /// Seconds of warm-up.
    pub warmup_s: f64,
    /// Connections used.
    pub connections: u64,
    /// Batches that each may have unanswered.
    pub in_flight: u64,
    /// The run's id, as in every payload.
    pub run: String,
    /// Whether every follower held all records when the run ended.
    pub settled: bool,
    /// The nodes that did not answer when the run ended.
    #[serde(default)]
    pub silent_nodes: Vec<u32>,
    /// Filled in by `summary`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub verify: Option<Verdict>,
}

impl From<Counts> for Measured {
    fn from(counts: Counts) -> Measured {
        Measured {
            appended: counts.appended,
            acked: counts.acked,
            failed: counts.failed,
            unknown: counts.unknown,
        }
    }
}

impl Report {
    /// Whether the run had a timetable, and could not send all that was due.
    pub fn fell_behind(&self) -> bool {
        // At the end, each sender may be just about to send a batch.
        self.unsent > (self.measured.appended / 50).max(self.connections * self.batch_records)
    }

    /// Enters what the run counted. The load's settings are to be set before.
    pub fn count(&mut self, stats: &Stats, logs: &[LogId]) {
        self.measured = stats.measured.into();
        self.unsent = stats.unsent;
        let (acked, seconds) = match self.fell_behind() {
            true => stats.acked_with_backlog(),
            false => (stats.measured.acked, stats.measured_s()),
        };
        let per_s = (seconds >= SECONDS_LEAST).then_some(acked as f64 / seconds);
        self.records_per_s = per_s.map(tenths);
        let mb = |per_s: f64| (per_s * self.record_bytes as f64 / 1e4).round() / 100.0;
        self.mb_per_s = per_s.map(mb);
        self.seconds = (seconds * 1e6).round() / 1e6;
        self.load_s = stats.load_s();
        Counts {
            appended: self.appended,
            acked: self.acked,
            failed: self.failed,
            unknown: self.unknown,
        } = stats.total;
        [self.raw_bytes, self.stored_bytes] = stats.batch_bytes;
        let has_times = per_s.is_some() && !stats.latency_us.is_empty();
        self.latency_us = has_times.then(|| Latency::from(&stats.latency_us));
        self.late_us = has_times.then(|| Latency::from(&stats.late_us));
        self.latency_curve = curve(&stats.latency_us);
        let report = |(index, log): (usize, &LogId)| ShardReport {
            origin: u64::from(log.origin.0),
            shard: usize::from(log.shard.0),
            acked: stats.acked_by_log[index],
            gap_max_ms: stats.gap_ns_by_log[index] / 1_000_000,
        };
        self.shards = logs.iter().enumerate().map(report).collect();
    }

    /// The table for people.
    pub fn table(&self) -> String {
        let mut out = String::new();
        let senders = match (self.library, self.bulk) {
            (true, true) => "bulk producers",
            (true, false) => "library producers",
            (false, _) => "connections",
        };
        // The library forms its own batches.
        let unit = if self.library { "call" } else { "batch" };
        let _ = writeln!(
            out,
            "load        {} bytes of {} a record, {} records a {unit}, codec {}, level {}, rate {}",
            self.record_bytes, self.payload, self.batch_records, self.codec, self.level, self.rate,
        );
        let _ = writeln!(
            out,
            "            {} {senders} x {} in flight, {:.1} s after {} s of warm-up",
            self.connections, self.in_flight, self.seconds, self.warmup_s
        );
        if let Some(end) = self.early_end() {
            let _ = writeln!(out, "ended       {end}");
        }
        if let (Some(records), Some(mb)) = (self.records_per_s, self.mb_per_s) {
            let records = grouped(records.round() as u64);
            let _ = writeln!(out, "throughput  {records} records/s  {mb:.2} MB/s");
        }
        let _ = writeln!(
            out,
            "records     appended {}  acked {}  failed {}  unknown {}  (warm-up included)",
            grouped(self.appended),
            grouped(self.acked),
            grouped(self.failed),
            grouped(self.unknown)
        );
        self.describe_records(&mut out);
        if self.unsent > 0 {
            let unsent = grouped(self.unsent);
            let _ = writeln!(out, "behind      {unsent} records were due and never sent");
        }
        self.describe_times(&mut out);
        out.extend(self.read.as_ref().map(ReadReport::text));
        self.describe_links(&mut out);
        self.describe_nodes(&mut out);
        out.extend(self.limit.as_ref().map(Limit::text));
        out
    }

    /// The lines that set this run beside an earlier one.
    pub fn comparison(&self, earlier: &Report) -> String {
        let figures = |it: &Report| {
            let [p50, p99] = [it.latency_ms(|it| it.p50), it.latency_ms(|it| it.p99)];
            [it.records_per_s.unwrap_or(f64::NAN), p50, p99]
        };
        let names = [("records/s", 0), ("p50 ms", 2), ("p99 ms", 2)];
        let mut out = String::new();
        for (((name, digits), was), is) in
            names.into_iter().zip(figures(earlier)).zip(figures(self))
        {
            let _ = match is / was {
                ratio if ratio.is_finite() => writeln!(
                    out,
                    "compared    {name} {was:.digits$} before, {is:.digits$} now: {ratio:.2} x"
                ),
                _ => writeln!(out, "compared    {name} not measured in both runs"),
            };
        }
        if (earlier.record_bytes, &earlier.rate) != (self.record_bytes, &self.rate) {
            let (bytes, rate) = (earlier.record_bytes, &earlier.rate);
            let _ = writeln!(
                out,
                "            that run had {bytes} bytes a record, and rate {rate}"
            );
        }
        out
    }

    /// Records and MB a second, 0 where nothing was measured: that reaches no floor.
    pub fn rates(&self) -> [f64; 2] {
        [self.records_per_s, self.mb_per_s].map(|rate| rate.unwrap_or(0.0))
    }

    /// A latency in milliseconds; NaN where nothing was measured: that is within no bound.
    pub fn latency_ms(&self, which: fn(&Latency) -> u64) -> f64 {
        let latency = self.latency_us.as_ref();
        latency.map_or(f64::NAN, |latency| which(latency) as f64 / 1000.0)
    }

    /// How the load ended, if that was before its time, and why there is no rate, if there is none.
    pub fn early_end(&self) -> Option<String> {
        let measured = self.load_s - self.warmup_s;
        let early = measured < self.asked_s;
        let no_rate = "so there is no rate and no latency";
        match (early, self.records_per_s) {
            (true, None) if measured <= 0.0 => Some(format!(
                "after {:.1} s, before the end of the warm-up of {} s, {no_rate}",
                self.load_s, self.warmup_s
            )),
            (true, None) => Some(format!(
                "{measured:.2} s after the warm-up, with acks over {:.2} s, {no_rate}",
                self.seconds
            )),
            (true, Some(_)) => Some(format!(
                "early, after {measured:.1} of {} s to measure",
                self.asked_s
            )),
            (false, None) => Some(format!(
                "in time, with acks over {:.2} s of {} s to measure, {no_rate}",
                self.seconds, self.asked_s
            )),
            (false, Some(_)) => None,
        }
    }

    fn describe_times(&self, out: &mut String) {
        let ms = |us: u64| us as f64 / 1000.0;
        if let Some(latency) = self.latency_us {
            out.push_str("latency   ");
            for (name, us) in [
                ("p50", latency.p50),
                ("p90", latency.p90),
                ("p99", latency.p99),
                ("p99.9", latency.p999),
                ("p99.99", latency.p9999),
                ("max", latency.max),
            ] {
                let _ = write!(out, "  {name} {:.2}", ms(us));
            }
            out.push_str(" ms\n");
        }
        if let Some(late) = self.late_us
            && self.rate != "max"
        {
            let (p50, p99) = (ms(late.p50), ms(late.p99));
            let _ = writeln!(
                out,
                "sent late   p50 {p50:.3} ms  p99 {p99:.3} ms  (part of the latency)"
            );
        }
        let lag = self.lag_us;
        if lag.blocks == 0 {
            out.push_str("lag         not measured: no link carried a block\n");
            return;
        }
        let (p50, p95, p99) = (ms(lag.p50), ms(lag.p95), ms(lag.p99));
        let _ = writeln!(
            out,
            "lag         p50 {p50:.3} ms  p95 {p95:.3} ms  p99 {p99:.3} ms  (slowest link, {} \
             blocks)",
            grouped(lag.blocks)
        );
    }

    /// Every link with the node that leads it.
    pub fn links(&self) -> impl Iterator<Item = (u64, &LinkReport)> {
        let of = |node: &NodeReport| node.id;
        self.nodes
            .iter()
            .flat_map(move |node| node.links.iter().map(move |link| (of(node), link)))
    }

    /// One line for all links that have carried blocks.
    fn describe_links(&self, out: &mut String) {
        let used = Vec::from_iter(self.links().filter(|(_, link)| link.sent_bytes > 0));
        if used.is_empty() {
            return;
        }
        let mb = used.iter().map(|(_, it)| it.sent_bytes).sum::<u64>() as f64 / 1e6;
        let _ = write!(out, "links       {} carried {mb:.1} MB", used.len());
        let mut stopped = used
            .iter()
            .filter(|(_, it)| it.status != LinkState::Replicating);
        if let Some((node, link)) = stopped.next() {
            let _ = write!(
                out,
                "; {} not replicating, such as node {node} to node {} ({})",
                1 + stopped.count(),
                link.peer,
                link.status
            );
        }
        out.push('\n');
    }

    fn describe_nodes(&self, out: &mut String) {
        if let Some(Usage {
            client: Some(busy),
            round_trip_ms,
            ..
        }) = self.usage
        {
            let _ = write!(out, "client      thread {busy}");
            out.extend(round_trip_ms.map(|ms| format!("  round trip {ms:.2} ms")));
            out.push('\n');
        }
        if let Some(text) = self.usage.as_ref().and_then(Usage::stages_text) {
            let _ = writeln!(out, "stages      {text}");
        }
        for node in self.nodes.iter().take(NODES_SHOWN) {
            let _ = writeln!(out, "node {:<6} {}", node.id, self.node_text(node));
        }
        if self.nodes.len() > NODES_SHOWN {
            let more = self.nodes.len() - NODES_SHOWN;
            let _ = writeln!(out, "            and {more} more nodes: --json has all");
        }
        if !self.silent_nodes.is_empty() {
            let ids = Vec::from_iter(self.silent_nodes.iter().map(u32::to_string)).join(", ");
            let _ = writeln!(out, "no answer   from node {ids}; see `millrace status`");
        }
        if let Some(window) = &self.window {
            let _ = writeln!(out, "window      {}", window.text(self.record_bytes));
        }
    }

    fn node_text(&self, node: &NodeReport) -> String {
        let mut parts = Vec::new();
        let mut all = self.usage.iter().flat_map(|it| &it.nodes);
        if let Some(usage) = all.find(|it| u64::from(it.id) == node.id) {
            parts.push(format!("cores {}", usage.cores));
            parts.extend(usage.core.map(|it| format!("busiest core {it}")));
            parts.extend(
                usage
                    .disk_write_ms
                    .map(|ms| format!("disk write {ms:.2} ms")),
            );
        }
        if let (Some(cpu_s), Some(written), Some(rss_max)) =
            (node.cpu_s, node.write_bytes, node.rss_max)
        {
            parts.push(format!(
                "CPU {cpu_s:.1} s  wrote {:.1} MB  memory {:.1} MB at most",
                written as f64 / 1e6,
                rss_max as f64 / 1e6
            ));
        }
        if parts.is_empty() {
            parts.push("CPU, disk and memory not measured (--pids)".to_owned());
        }
        if node.records_encoded + node.crc_failures > 0 {
            parts.push(format!(
                "encoded {}  CRC failures {}",
                node.records_encoded, node.crc_failures
            ));
        }
        parts.join("  ")
    }

    /// Keys and what the codec did, as far as there are any.
    fn describe_records(&self, out: &mut String) {
        if self.key_count > 0 {
            let (count, choice) = (grouped(self.key_count), &self.key_choice);
            let _ = writeln!(
                out,
                "keys        {count}, drawn {choice}, by crc32(key) % shards"
            );
        }
        if self.codec == "zstd" && self.stored_bytes > 0 {
            let (raw, stored) = (self.raw_bytes, self.stored_bytes);
            let note = match self.payload {
                Payload::Constant => "; means nothing with constant values",
                Payload::Json | Payload::Random => "",
            };
            let _ = writeln!(
                out,
                "codec       {:.1} MB packed to {:.1} MB: {:.2} x{note}",
                raw as f64 / 1e6,
                stored as f64 / 1e6,
                raw as f64 / stored as f64
            );
        }
    }

    /// Writes the JSON.
    pub fn write(&self, path: &Path) -> io::Result<()> {
        let mut text = serde_json::to_string_pretty(self).map_err(io::Error::other)?;
        text.push('\n');
        fs::write(path, text)
    }

    /// Reads the JSON.
    pub fn read(path: &Path) -> io::Result<Report> {
        serde_json::from_slice(&fs::read(path)?).map_err(io::Error::other)
    }
}

fn tenths(number: f64) -> f64 {
    (number * 10.0).round() / 10.0
}

#[cfg(test)]
#[path = "report_tests.rs"]
mod tests;
