//! Renders one snapshot of the node as OpenMetrics text.
//!
//! Names and base units (seconds, bytes) follow Prometheus. Positions are in blocks; lag and credit
//! are also given in records. The labels `origin` and `shard` identify a log, and `peer` is the
//! other node of a link. No state is kept between scrapes. Each metric family is one row of
//! [`write`].

mod bucket;
mod security;
mod star;

use crate::status::{
    LinkStatus, LinkUsage, LinkView, LogStatus, Role, ShardUsage, Snapshot, health,
};
use crate::status_json::Counters;
use millrace_wire::types::{Buckets, LogId, NodeId};
use prometheus_client::collector::Collector;
use prometheus_client::encoding::{DescriptorEncoder, NoLabelSet, text};
use prometheus_client::metrics::MetricType;
use prometheus_client::registry::{Registry, Unit};
use std::fmt;
use std::time::Instant;

type Labels = Vec<(&'static str, String)>;
type Rows = Vec<(Labels, Sample)>;

enum Sample {
    Whole(u64),
    Real(f64),
    Counts(Buckets),
}

type ProcessCounter = (fn(&Counters) -> u64, &'static str, bool, &'static str);

/// Counters of the process: value, name on the page, whether it only grows, help.
const PROCESS: &[ProcessCounter] = &[
    (
        |counters| counters.records_encoded,
        "records_encoded",
        true,
        "Records that this node encoded: always 0, clients encode and nobody else does",
    ),
    (
        |counters| counters.bad_frames,
        "bad_frames",
        true,
        "Frames refused for their CRC or lengths",
    ),
    (
        |counters| counters.unknown_frames,
        "unknown_frames",
        true,
        "Frames of a type not known here",
    ),
    (
        |counters| counters.refused_peers,
        "refused_peers",
        true,
        "Nodes refused at their first frame",
    ),
    (
        |counters| counters.connections_accepted,
        "connections_accepted",
        true,
        "Connections accepted",
    ),
    (
        |counters| counters.connections_refused,
        "connections_refused",
        true,
        "Connections closed because a core reached its connection limit",
    ),
    (
        |counters| counters.handoffs,
        "handoffs",
        true,
        "Client requests handed to another core",
    ),
    (
        |counters| counters.connections_open,
        "connections_open",
        false,
        "Connections open now",
    ),
    (
        |counters| counters.segments_ready,
        "spare_segments",
        false,
        "Zeroed segment files ready for use",
    ),
    (
        |counters| counters.segments_provided_ready,
        "segments_provided_ready",
        true,
        "Segment files that were ready when a log needed one",
    ),
    (
        |counters| counters.segments_provided_cold,
        "segments_provided_cold",
        true,
        "Segment files that had to be made when a log needed one",
    ),
    (
        |counters| counters.segments_provided_reused.unwrap_or(0),
        "segments_provided_reused",
        true,
        "Trimmed segment files that a log got as they were",
    ),
    (
        |counters| counters.zero_copy_sends_uncopied.unwrap_or(0),
        "zero_copy_sends_uncopied",
        true,
        "Zero-copy sends that the kernel made without a copy",
    ),
    (
        |counters| counters.zero_copy_sends_copied.unwrap_or(0),
        "zero_copy_sends_copied",
        true,
        "Zero-copy sends that the kernel copied after all",
    ),
    (
        |counters| counters.zero_copy_sends_refused.unwrap_or(0),
        "zero_copy_sends_refused",
        true,
        "Zero-copy sends that the kernel refused",
    ),
];

type LinkGauge = (
    &'static str,
    Option<Unit>,
    &'static str,
    fn(&LinkView) -> Option<Sample>,
);

type ShardRow = (&'static str, &'static str, fn(&LogStatus) -> u64);

/// Gauges of each log: name on the page, help, value.
const SHARD_GAUGES: &[ShardRow] = &[
    ("shard_epoch", "Epoch in force", |s| s.epoch.0.into()),
    ("shard_log_start_blocks", "First block kept", |s| {
        s.log_start.0
    }),
    ("shard_high_watermark_blocks", "Committed blocks", |s| {
        s.high_watermark.0
    }),
    ("shard_durable_end_blocks", "Durable blocks", |s| {
        s.durable_end.0
    }),
    (
        "shard_disk_full",
        "1 while the log refuses appends because its disk is full",
        |s| s.is_full.into(),
    ),
    ("shard_log_end_blocks", "Blocks held", |s| s.log_end.0),
    ("shard_faulty_blocks", "Blocks damaged here", |s| {
        let ranges = s.damage.ranges.iter();
        ranges.map(|(from, end, _)| end.0 - from.0).sum()
    }),
    (
        "shard_durable_records",
        "Offset after the last durable record",
        |s| s.durable_offset.0,
    ),
    (
        "shard_committed_records",
        "Offset after the last committed record",
        |s| s.committed_offset.0,
    ),
];

/// Counters of each log.
const SHARD_COUNTERS: &[ShardRow] = &[
    ("appends", "Batches accepted from clients", |s| {
        s.counters.appends
    }),
    ("blocks_sealed", "Blocks sealed here as leader", |s| {
        s.counters.blocks_sealed
    }),
    ("blocks_admitted", "Blocks admitted here as follower", |s| {
        s.counters.blocks_admitted
    }),
    ("blocks_cut", "Blocks cut off, torn or truncated", |s| {
        s.counters.blocks_cut
    }),
    ("damage_found", "Damage found in the log's files", |s| {
        s.counters.damage_found
    }),
    ("blocks_repaired", "Damaged blocks repaired", |s| {
        s.counters.blocks_repaired
    }),
    (
        "rewritten",
        "Damaged headers and checkpoint copies rewritten",
        |s| s.counters.rewritten,
    ),
    ("scrubs", "Passes of the scrub that ended", |s| {
        s.counters.scrubs
    }),
    ("crc_failures", "Blocks or batches refused for a CRC", |s| {
        s.counters.crc_failures
    }),
];

/// Gauges of each link from this node, as leader, to a follower.
const LINK_GAUGES: &[LinkGauge] = &[
    (
        "link_status_age",
        Some(Unit::Seconds),
        "Time since the link's status changed",
        |l| Some(Sample::Real(seconds_of_us(l.since_us))),
    ),
    (
        "link_lag_records",
        None,
        "Records that the follower lacks",
        |l| Some(Sample::Whole(l.lag_records)),
    ),
    (
        "link_lag",
        Some(Unit::Bytes),
        "Bytes of blocks that the follower lacks; absent if not known",
        |l| l.lag_bytes.map(Sample::Whole),
    ),
    (
        "link_lag",
        Some(Unit::Seconds),
        "Age of the oldest block that the follower lacks",
        |l| l.lag_us.map(|us| Sample::Real(seconds_of_us(us))),
    ),
    (
        "link_credit_records",
        None,
        "Records that may still be sent",
        |l| Some(Sample::Whole(l.credit_records)),
    ),
    (
        "link_credit",
        Some(Unit::Bytes),
        "Bytes that may still be sent",
        |l| Some(Sample::Whole(l.credit_bytes)),
    ),
    (
        "link_queued",
        Some(Unit::Bytes),
        "Memory queued for the link's socket",
        |l| Some(Sample::Whole(l.queued_bytes as u64)),
    ),
    ("link_sent_blocks", None, "First block not sent", |l| {
        Some(Sample::Whole(l.sent.0))
    }),
    (
        "link_matched_blocks",
        None,
        "First block not acknowledged",
        |l| Some(Sample::Whole(l.matched.0)),
    ),
];

/// Renders the response to `GET /metrics`.
pub(super) fn page(snapshot: Snapshot) -> Result<String, fmt::Error> {
    let mut registry = Registry::with_prefix("millrace");
    registry.register_collector(Box::new(Look(snapshot)));
    let mut page = String::new();
    text::encode(&mut page, &registry)?;
    Ok(page)
}

#[derive(Debug)]
struct Look(Snapshot);

impl Collector for Look {
    fn encode(&self, encoder: DescriptorEncoder) -> Result<(), fmt::Error> {
        let mut page = Page(encoder);
        process(&mut page, &self.0)?;
        shards(&mut page, &self.0)?;
        cursors(&mut page, &self.0)?;
        links(&mut page, &self.0)?;
        usage(&mut page, &self.0)?;
        security::security(&mut page, &self.0)?;
        star::star(&mut page, &self.0)?;
        bucket::bucket(&mut page, &self.0)
    }
}

struct Page<'a>(DescriptorEncoder<'a>);

impl Page<'_> {
    /// Writes one metric family, unless it has no samples.
    fn write(
        &mut self,
        kind: MetricType,
        name: &str,
        unit: Option<Unit>,
        help: &str,
        rows: Rows,
    ) -> fmt::Result {
        if rows.is_empty() {
            return Ok(());
        }
        let mut family = self.0.encode_descriptor(name, help, unit.as_ref(), kind)?;
        for (labels, sample) in rows {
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

fn process(page: &mut Page<'_>, look: &Snapshot) -> fmt::Result {
    let status = &look.status;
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
    for (value, name, grows, help) in PROCESS {
        let rows = vec![(Vec::new(), Sample::Whole(value(&status.counters)))];
        match grows {
            true => page.counter(name, None, help, rows)?,
            false => page.gauge(name, None, help, rows)?,
        }
    }
    resources(page, look)?;
    let cores = || look.cores.iter().enumerate();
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

/// Resources that the process can exhaust. Omitted without a recent measurement.
fn resources(page: &mut Page<'_>, look: &Snapshot) -> fmt::Result {
    let Some(found) = look.resources else {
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

/// How far this node is behind the leader of each log. A log that this node leads has no sample.
fn lag(page: &mut Page<'_>, look: &Snapshot) -> fmt::Result {
    let known = look.shards.iter().filter_map(|shard| {
        let behind = health::behind_of(look, shard.log)?;
        Some((shard.log, health::blocks_behind(shard, behind)?, behind))
    });
    let blocks = known.clone();
    let blocks = blocks.map(|(log, blocks, _)| (of_log(log), Sample::Whole(blocks)));
    let help = "Blocks that the leader has committed and this follower lacks";
    page.gauge("shard_behind_blocks", None, help, blocks.collect())?;
    let now = Instant::now();
    let ages = known.map(|(log, _, it)| (of_log(log), Sample::Real(it.age(now).as_secs_f64())));
    let help = "Time since this follower first lacked its oldest missing committed block";
    page.gauge("shard_behind", Some(Unit::Seconds), help, ages.collect())
}

fn of_log(log: LogId) -> Labels {
    vec![
        ("origin", log.origin.to_string()),
        ("shard", log.shard.to_string()),
    ]
}

/// Only a log's leader exports its cursors, so that an alert fires once.
fn cursors(page: &mut Page<'_>, look: &Snapshot) -> fmt::Result {
    let before = |end: fn(&LogStatus) -> u64| -> Rows {
        let mut rows = Rows::new();
        for shard in look.shards.iter().filter(|it| it.role == Role::Leader) {
            for cursor in &shard.cursors {
                let mut labels = of_log(shard.log);
                labels.push(("name", cursor.name.to_string()));
                rows.push((
                    labels,
                    Sample::Whole(end(shard).saturating_sub(cursor.offset.0)),
                ));
            }
        }
        rows
    };
    let help = "Committed records that the cursor has not passed";
    page.gauge(
        "cursor_lag_records",
        None,
        help,
        before(|it| it.committed_offset.0),
    )?;
    let help = "Records that retention removed before the cursor passed them";
    page.gauge(
        "cursor_missed_records",
        None,
        help,
        before(|it| it.log_start_offset.0),
    )
}

/// The figures that are not known before a log's recovery has ended.
fn recovered_shards(page: &mut Page<'_>, look: &Snapshot) -> fmt::Result {
    let known = |value: &dyn Fn(&LogStatus) -> Option<u64>| -> Rows {
        let row = |shard: &LogStatus| Some((of_log(shard.log), Sample::Whole(value(shard)?)));
        let recovered = look.shards.iter().filter(|it| it.recovered_end.is_some());
        recovered.filter_map(row).collect()
    };
    for (name, help, value) in SHARD_GAUGES {
        page.gauge(name, None, help, known(&|it| Some(value(it))))?;
    }
    let help = "Bytes of the log's files that retention counts";
    let rows = known(&|it| Some(it.size.record_bytes));
    page.gauge("shard_record", Some(Unit::Bytes), help, rows)?;
    let help = "Bytes of the log's files that blocks without records take";
    let rows = known(&|it| Some(it.size.bookkeeping_bytes));
    page.gauge("shard_bookkeeping", Some(Unit::Bytes), help, rows)?;
    let help = "Bytes of records at which this leader refuses appends; only with hard retention";
    let rows = known(&|it| it.size.refuse_bytes.filter(|_| it.role == Role::Leader));
    page.gauge("shard_limit", Some(Unit::Bytes), help, rows)
}

fn shards(page: &mut Page<'_>, look: &Snapshot) -> fmt::Result {
    let all = |value: fn(&LogStatus) -> u64| -> Rows {
        let row = |shard: &LogStatus| (of_log(shard.log), Sample::Whole(value(shard)));
        look.shards.iter().map(row).collect()
    };
    let roles = [
        (Role::Recovering, "recovering"),
        (Role::Opening, "opening"),
        (Role::Leader, "leader"),
        (Role::Follower, "follower"),
        (Role::Mirror, "mirror"),
        (Role::Idle, "idle"),
        (Role::Failed, "failed"),
    ];
    let rows = look.shards.iter().flat_map(|shard| {
        roles.map(|(role, name)| {
            let mut labels = of_log(shard.log);
            labels.push(("role", name.to_owned()));
            (labels, Sample::Whole(u64::from(shard.role == role)))
        })
    });
    let help = "This node's role for the log: 1 for the current role, 0 for the others";
    page.gauge("shard_role", None, help, rows.collect())?;
    recovered_shards(page, look)?;
    for (name, help, value) in SHARD_COUNTERS {
        page.counter(name, None, help, all(*value))?;
    }
    let help = "Bytes handed to the disk, padding included";
    let written = all(|shard| shard.counters.bytes_written);
    page.counter("written", Some(Unit::Bytes), help, written)?;
    let scrubbed = all(|shard| shard.counters.scrub_bytes);
    page.counter(
        "scrubbed",
        Some(Unit::Bytes),
        "Bytes read by the scrub",
        scrubbed,
    )?;
    let rows = look.shards.iter().map(|shard| {
        let waits = seconds_of_us(shard.disk_waits_us.unwrap_or_default());
        (of_log(shard.log), Sample::Real(waits))
    });
    let help = "Age of the oldest disk operation that appends wait for; 0 if there is none";
    let unit = Some(Unit::Seconds);
    page.gauge("shard_disk_wait", unit, help, rows.collect())?;
    let rows = look.shards.iter().filter_map(|shard| {
        let silence = seconds_of_us(shard.following.as_ref()?.silence_us?);
        Some((of_log(shard.log), Sample::Real(silence)))
    });
    let help = "Time since this follower heard from its leader";
    page.gauge(
        "shard_leader_silence",
        Some(Unit::Seconds),
        help,
        rows.collect(),
    )?;
    lag(page, look)?;
    let rows = look.shards.iter();
    let rows = rows.map(|shard| (of_log(shard.log), Sample::Counts(shard.append_latency)));
    let help = "From the arrival of an append to its acknowledgement";
    let (kind, unit) = (MetricType::Histogram, Some(Unit::Seconds));
    page.write(kind, "append_latency", unit, help, rows.collect())
}

fn of_link(log: LogId, peer: NodeId) -> Labels {
    let mut labels = of_log(log);
    labels.push(("peer", peer.to_string()));
    labels
}

/// Metrics of the links from this node, as leader, to its followers.
fn links(page: &mut Page<'_>, look: &Snapshot) -> fmt::Result {
    let each = || {
        let shards = look.shards.iter();
        shards.flat_map(|shard| shard.links.iter().map(move |link| (shard.log, link)))
    };
    let rows = each().flat_map(|(log, link)| {
        LinkStatus::ALL.map(|status| {
            let mut labels = of_link(log, link.peer);
            labels.push(("status", status.name().to_owned()));
            (labels, Sample::Whole(u64::from(link.status == status)))
        })
    });
    let help = "The link's status: 1 for the current status, 0 for the others";
    page.gauge("link_status", None, help, rows.collect())?;
    for (name, unit, help, value) in LINK_GAUGES {
        let rows = each().filter_map(|(log, link)| Some((of_link(log, link.peer), value(link)?)));
        page.gauge(name, unit.clone(), help, rows.collect())?;
    }
    let rows =
        each().map(|(log, link)| (of_link(log, link.peer), Sample::Counts(link.lag_buckets)));
    let help = "Per block, from the leader's append of its last batch to the follower's \
                acknowledgement";
    let (kind, unit) = (MetricType::Histogram, Some(Unit::Seconds));
    page.write(kind, "replication_lag", unit, help, rows.collect())
}

/// Resource usage of shards and links, on either side of a link.
fn usage(page: &mut Page<'_>, look: &Snapshot) -> fmt::Result {
    let shards = || {
        let cores = look.cores.iter();
        cores.flat_map(|core| core.usage.iter())
    };
    let row = |(log, usage): (&LogId, &ShardUsage)| {
        (of_log(*log), Sample::Real(seconds_of_ns(usage.cpu_ns)))
    };
    let help = "Time in the shard's own code, sockets left out";
    page.counter(
        "shard_cpu",
        Some(Unit::Seconds),
        help,
        shards().map(row).collect(),
    )?;
    let row =
        |(log, usage): (&LogId, &ShardUsage)| (of_log(*log), Sample::Counts(usage.disk_writes));
    let help = "From handing a write to the disk to its completion";
    let (kind, unit) = (MetricType::Histogram, Some(Unit::Seconds));
    page.write(
        kind,
        "disk_write_latency",
        unit,
        help,
        shards().map(row).collect(),
    )?;
    type Value = fn(&LinkUsage) -> Sample;
    let counters: [(&str, Unit, &str, Value); 3] = [
        (
            "link_cpu",
            Unit::Seconds,
            "Time on the link's frames, up to the socket",
            |l| Sample::Real(seconds_of_ns(l.cpu_ns)),
        ),
        (
            "link_sent",
            Unit::Bytes,
            "Bytes of frames for the other node",
            |l| Sample::Whole(l.sent_bytes),
        ),
        (
            "link_received",
            Unit::Bytes,
            "Bytes of frames from the other node",
            |l| Sample::Whole(l.received_bytes),
        ),
    ];
    for (name, unit, help, value) in counters {
        let rows = shards().flat_map(|(log, usage)| {
            let links = usage.links.iter();
            links.map(|(peer, link)| (of_link(*log, *peer), value(link)))
        });
        page.counter(name, Some(unit), help, rows.collect())?;
    }
    Ok(())
}

#[cfg(test)]
#[path = "metrics_tests.rs"]
mod tests;
