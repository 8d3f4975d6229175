//! The metrics of a star: a primary cluster and the secondary clusters that copy its logs.
//!
//! They cover the topology, the mirrors (the copies of a log) and the feeds (the links that send
//! blocks to mirrors). A node outside a star exports none of these metrics. Node ids repeat between
//! clusters, so a feed needs both labels `cluster` and `peer`.

use super::{LinkGauge, Page, Sample, of_link, of_log, seconds_of_us};
use crate::status::{LogStatus, Role, Snapshot};
use millrace_engine::star::{MirrorState, Status};
use millrace_wire::types::{BlockNo, Offset};
use prometheus_client::metrics::MetricType;
use prometheus_client::registry::Unit;
use std::fmt;

type LogGauge = (&'static str, &'static str, fn(&Status) -> Option<u64>);

const LOG_GAUGES: &[LogGauge] = &[
    (
        "star_primary_cluster",
        "Id of the primary cluster",
        |star| Some(star.topology.as_ref()?.primary.0.into()),
    ),
    (
        "star_topology_branch",
        "The topology's version before the dot",
        |star| Some(star.topology.as_ref()?.version.branch().into()),
    ),
    (
        "star_topology_version",
        "The topology's version after the dot",
        |star| Some((star.topology.as_ref()?.version.0 as u32).into()),
    ),
    (
        "star_refuses_appends",
        "1 while the star forbids this leader to append",
        |star| {
            star.topology
                .is_some()
                .then_some(u64::from(!star.refuses.is_empty()))
        },
    ),
    (
        "mirror_lag_records",
        "Records that this mirror lacks; absent if not known",
        |star| star.mirror.as_ref()?.lag_records,
    ),
];

const FEED_GAUGES: &[LinkGauge] = &[
    (
        "feed_lag_records",
        None,
        "Records that the mirror lacks",
        |feed| Some(Sample::Whole(feed.lag_records)),
    ),
    (
        "feed_lag",
        Some(Unit::Bytes),
        "Bytes of blocks that the mirror lacks; absent if not known",
        |feed| feed.lag_bytes.map(Sample::Whole),
    ),
    (
        "feed_lag",
        Some(Unit::Seconds),
        "Age of the oldest block that the mirror lacks",
        |feed| feed.lag_us.map(|us| Sample::Real(seconds_of_us(us))),
    ),
];

const STATES: [MirrorState; 6] = [
    MirrorState::Replicating,
    MirrorState::NoSource,
    MirrorState::Stalled,
    MirrorState::Gap(Offset(0), Offset(0)),
    MirrorState::Diverged(BlockNo(0)),
    MirrorState::Removed,
];

pub(super) fn star(page: &mut Page<'_>, snapshot: &Snapshot) -> fmt::Result {
    for (name, help, value) in LOG_GAUGES {
        let row = |log: &LogStatus| Some((of_log(log.log), Sample::Whole(value(&log.star)?)));
        page.gauge(
            name,
            None,
            help,
            snapshot.shards.iter().filter_map(row).collect(),
        )?;
    }
    mirrors(page, snapshot)?;
    secondaries(page, snapshot)?;
    feeds(page, snapshot)
}

fn mirrors(page: &mut Page<'_>, snapshot: &Snapshot) -> fmt::Result {
    let logs = snapshot.shards.iter();
    let mirrors = logs.filter_map(|log| Some((log.log, log.star.mirror.as_ref()?)));
    let rows = mirrors.clone().flat_map(|(log, mirror)| {
        STATES.map(MirrorState::name).map(|name| {
            let mut labels = of_log(log);
            labels.push(("state", name.to_owned()));
            (labels, Sample::Whole((mirror.state.name() == name).into()))
        })
    });
    let help = "The mirror's state: 1 for the current state, 0 for the others";
    page.gauge("mirror_state", None, help, rows.collect())?;
    let rows = mirrors.map(|(log, it)| (of_log(log), Sample::Real(seconds_of_us(it.since_us))));
    let help = "Time since the mirror's state changed";
    page.gauge(
        "mirror_state_age",
        Some(Unit::Seconds),
        help,
        rows.collect(),
    )
}

/// A secondary that is down or has a gap has no feed, and so no other metric at the primary.
fn secondaries(page: &mut Page<'_>, snapshot: &Snapshot) -> fmt::Result {
    let mut rows = Vec::new();
    for log in snapshot
        .shards
        .iter()
        .filter(|log| log.role == Role::Leader)
    {
        let clusters = log.star.topology.iter().flat_map(|it| &it.clusters);
        for cluster in clusters.filter(|it| !it.removed && it.id.0 != snapshot.status.cluster) {
            let feeds = log.star.feeds.iter().filter(|(to, _)| *to == cluster.id);
            let mut labels = of_log(log.log);
            labels.push(("cluster", cluster.id.to_string()));
            rows.push((labels, Sample::Whole(feeds.count() as u64)));
        }
    }
    let help = "Nodes of the secondary to which this leader sends blocks";
    page.gauge("star_feeds", None, help, rows)
}

fn feeds(page: &mut Page<'_>, snapshot: &Snapshot) -> fmt::Result {
    let each = || {
        snapshot.shards.iter().flat_map(|log| {
            log.star.feeds.iter().map(|(cluster, feed)| {
                let mut labels = of_link(log.log, feed.peer);
                labels.push(("cluster", cluster.to_string()));
                (labels, feed)
            })
        })
    };
    for (name, unit, help, value) in FEED_GAUGES {
        let rows = each().filter_map(|(labels, feed)| Some((labels, value(feed)?)));
        page.gauge(name, unit.clone(), help, rows.collect())?;
    }
    let rows = each().map(|(labels, feed)| (labels, Sample::Whole(feed.sent_bytes)));
    let help = "Bytes of blocks sent since the feed started";
    page.counter("feed_sent", Some(Unit::Bytes), help, rows.collect())?;
    let rows = each().map(|(labels, feed)| (labels, Sample::Counts(feed.lag_buckets)));
    let help = "Per block, from the primary's append to the mirror's acknowledgement";
    let (kind, unit) = (MetricType::Histogram, Some(Unit::Seconds));
    page.write(kind, "feed_latency", unit, help, rows.collect())
}
