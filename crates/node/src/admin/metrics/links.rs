//! The metrics of the links between nodes, and the resources that links and logs use.

use super::{LinkGauge, Page, Sample, of_link, of_log, seconds_of_ns, seconds_of_us};
use crate::status::{LinkStatus, LinkUsage, ShardUsage, Snapshot};
use millrace_wire::types::LogId;
use prometheus_client::metrics::MetricType;
use prometheus_client::registry::Unit;
use std::fmt;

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

/// Metrics of the links from this node, as leader, to its followers.
pub(super) fn links(page: &mut Page<'_>, snapshot: &Snapshot) -> fmt::Result {
    let each = || {
        let shards = snapshot.shards.iter();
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
pub(super) fn usage(page: &mut Page<'_>, snapshot: &Snapshot) -> fmt::Result {
    let shards = || {
        let cores = snapshot.cores.iter();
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
