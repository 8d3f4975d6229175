//! Renders one snapshot of the node as OpenMetrics text.
//!
//! Names and base units (seconds, bytes) follow Prometheus. Positions are in blocks; lag and credit
//! are also given in records. The labels `origin` and `shard` identify a log, and `peer` is the
//! other node of a link. No state is kept between scrapes. Each file of `metrics/` writes the
//! families of one subject.

mod bucket;
mod kafka;
mod links;
mod logs;
mod process;
mod security;
mod star;

use crate::status::{LinkView, Snapshot};
use crate::status_json::Log;
use millrace_wire::text::one_line;
use millrace_wire::types::{Buckets, LogId, NodeId};
use prometheus_client::collector::Collector;
use prometheus_client::encoding::{DescriptorEncoder, NoLabelSet, text};
use prometheus_client::metrics::MetricType;
use prometheus_client::registry::{Registry, Unit};
use std::collections::BTreeMap;
use std::fmt;

type Labels = Vec<(&'static str, String)>;
type Rows = Vec<(Labels, Sample)>;

enum Sample {
    Whole(u64),
    Real(f64),
    Counts(Buckets),
}

type LinkGauge = (
    &'static str,
    Option<Unit>,
    &'static str,
    fn(&LinkView) -> Option<Sample>,
);

/// Renders the response to `GET /metrics`.
pub(super) fn page(snapshot: Snapshot) -> Result<String, fmt::Error> {
    let mut registry = Registry::with_prefix("millrace");
    registry.register_collector(Box::new(Collected(snapshot)));
    let mut page = String::new();
    text::encode(&mut page, &registry)?;
    Ok(page)
}

#[derive(Debug)]
struct Collected(Snapshot);

impl Collector for Collected {
    fn encode(&self, encoder: DescriptorEncoder) -> Result<(), fmt::Error> {
        let mut page = Page {
            encoder,
            logs: self
                .0
                .status
                .shards
                .iter()
                .filter(|it| it.kind.is_some())
                .map(|it| (it.shard.to_string(), Pooled::of(it)))
                .collect(),
        };
        process::process(&mut page, &self.0)?;
        logs::shards(&mut page, &self.0)?;
        logs::cursors(&mut page, &self.0)?;
        links::links(&mut page, &self.0)?;
        links::usage(&mut page, &self.0)?;
        security::security(&mut page, &self.0)?;
        star::star(&mut page, &self.0)?;
        kafka::kafka(&mut page, &self.0)?;
        bucket::bucket(&mut page, &self.0)
    }
}

struct Page<'a> {
    encoder: DescriptorEncoder<'a>,
    /// The logs outside `default`, by their label `shard`.
    logs: BTreeMap<String, Pooled>,
}

/// How the samples of a log outside `default` are shown.
struct Pooled {
    labels: Labels,
    /// It is free, or other nodes hold it. It then has one sample only: its role.
    is_unused: bool,
}

impl Pooled {
    fn of(log: &Log) -> Pooled {
        let labels = match &log.stream {
            Some(it) => vec![
                ("stream", it.name.clone()),
                ("stream_shard", it.shard.to_string()),
            ],
            None => vec![("kind", log.kind.clone().unwrap_or_default())],
        };
        Pooled {
            labels,
            is_unused: log.is_light() && !log.is_catalog(),
        }
    }
}

/// The encoder writes a label's value as it is, and clients choose some of them.
fn escape(value: &mut String) {
    if value.contains(|it: char| !it.is_ascii_graphic() || matches!(it, '"' | '\\')) {
        let escaped = |line| one_line(line).replace('\\', "\\\\").replace('"', "\\\"");
        *value = Vec::from_iter(value.split('\n').map(escaped)).join("\\n");
    }
}

impl Page<'_> {
    /// Writes one metric family, unless it has no samples.
    fn write(
        &mut self,
        kind: MetricType,
        name: &str,
        unit: Option<Unit>,
        help: &str,
        mut rows: Rows,
    ) -> fmt::Result {
        rows.retain_mut(|(labels, sample)| {
            let Some(at) = labels.iter().position(|(key, _)| *key == "shard") else {
                return true;
            };
            let Some(log) = self.logs.get(&labels[at].1) else {
                return true;
            };
            labels.splice(at + 1..at + 1, log.labels.clone());
            !log.is_unused || name == "shard_role" && matches!(sample, Sample::Whole(1))
        });
        if rows.is_empty() {
            return Ok(());
        }
        let mut family = self
            .encoder
            .encode_descriptor(name, help, unit.as_ref(), kind)?;
        for (mut labels, sample) in rows {
            labels.iter_mut().for_each(|(_, value)| escape(value));
            let mut row = family.encode_family(&labels)?;
            match (kind, sample) {
                (_, Sample::Counts(counts)) => {
                    let bound = |(bound, count): (Option<u64>, u64)| {
                        (bound.map_or(f64::INFINITY, seconds_of_us), count)
                    };
                    let buckets: Vec<(f64, u64)> = counts.each().map(bound).collect();
                    let sum = seconds_of_us(counts.sum_us());
                    row.encode_histogram::<NoLabelSet>(sum, counts.count(), &buckets, None)?;
                }
                (MetricType::Counter, Sample::Whole(value)) => {
                    row.encode_counter::<NoLabelSet, u64, u64>(&value, None)?;
                }
                (MetricType::Counter, Sample::Real(value)) => {
                    row.encode_counter::<NoLabelSet, f64, u64>(&value, None)?;
                }
                (_, Sample::Whole(value)) => row.encode_gauge(&value)?,
                (_, Sample::Real(value)) => row.encode_gauge(&value)?,
            }
        }
        Ok(())
    }

    fn gauge(&mut self, name: &str, unit: Option<Unit>, help: &str, rows: Rows) -> fmt::Result {
        self.write(MetricType::Gauge, name, unit, help, rows)
    }

    fn counter(&mut self, name: &str, unit: Option<Unit>, help: &str, rows: Rows) -> fmt::Result {
        self.write(MetricType::Counter, name, unit, help, rows)
    }
}

fn seconds_of_us(us: u64) -> f64 {
    us as f64 / 1e6
}

fn seconds_of_ns(ns: u64) -> f64 {
    ns as f64 / 1e9
}

fn of_log(log: LogId) -> Labels {
    vec![
        ("origin", log.origin.to_string()),
        ("shard", log.shard.to_string()),
    ]
}

fn of_link(log: LogId, peer: NodeId) -> Labels {
    let mut labels = of_log(log);
    labels.push(("peer", peer.to_string()));
    labels
}

#[cfg(test)]
#[path = "metrics_tests.rs"]
mod tests;
