//! The metrics of each log on this node, and of its cursors.

use super::{Page, Rows, Sample, of_log, seconds_of_us};
use crate::deleted::is_consumer;
use crate::status::lag::untaken;
use crate::status::problems::node::{blocks_behind, is_learner};
use crate::status::problems::redundancy::holders;
use crate::status::{LogStatus, Role, Snapshot};
use millrace_wire::streams::DEFAULT;
use prometheus_client::metrics::MetricType;
use prometheus_client::registry::Unit;
use std::collections::BTreeMap;
use std::fmt;
use std::time::Instant;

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
    (
        "shard_unpacked_segments",
        "Sealed segments that wait to be packed",
        |s| s.size.unpacked_segments,
    ),
    ("shard_log_end_blocks", "Blocks held", |s| s.log_end.0),
    ("shard_faulty_blocks", "Blocks damaged here", |s| {
        let ranges = s.damage.ranges.iter();
        ranges.map(|(from, end, _)| end.0 - from.0).sum()
    }),
    (
        "shard_durable_records",
        "Offset after the last durable record",
        |s| s.shown(s.durable_offset),
    ),
    (
        "shard_committed_records",
        "Offset after the last committed record",
        |s| s.shown(s.committed_offset),
    ),
];

/// A counter of each log: the metric's name if it has one, help, value.
type ShardCounter = (Option<&'static str>, &'static str, fn(&LogStatus) -> u64);

macro_rules! shard_counters {
    ($($name:ident: $type:ty, $metric:expr, $help:literal;)*) => {
        const SHARD_COUNTERS: &[ShardCounter] = &[$(($metric, $help, |it| it.counters.$name)),*];
    };
}

millrace_engine::with_log_counters!(shard_counters);

/// How far this node is behind the leader of each log. A log that this node leads, or copies for a
/// move, has no sample.
fn lag(page: &mut Page<'_>, snapshot: &Snapshot) -> fmt::Result {
    let voting = snapshot
        .shards
        .iter()
        .filter(|it| !is_learner(&snapshot.status, it));
    let known = voting.filter_map(|shard| {
        let behind = snapshot.behind(shard.log)?;
        Some((shard, blocks_behind(shard, behind)?, behind))
    });
    let blocks = known.clone();
    let blocks = blocks.map(|(log, blocks, _)| (of_log(log.log), Sample::Whole(blocks)));
    let help = "Blocks that the leader has committed and this follower lacks";
    page.gauge("shard_behind_blocks", None, help, blocks.collect())?;
    let now = Instant::now();
    let ages = known.map(|(log, _, it)| (of_log(log.log), Sample::Real(it.age(now).as_secs_f64())));
    let help = "Time since this follower first lacked its oldest missing committed block";
    page.gauge("shard_behind", Some(Unit::Seconds), help, ages.collect())
}

/// Only a log's leader exports its cursors, so that an alert fires once.
pub(super) fn cursors(page: &mut Page<'_>, snapshot: &Snapshot) -> fmt::Result {
    let before = |end: fn(&LogStatus) -> u64| -> Rows {
        let mut rows = Rows::new();
        for shard in snapshot.shards.iter().filter(|it| it.role == Role::Leader) {
            for cursor in shard.cursors.iter().filter(|it| is_consumer(it)) {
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
    let groups = snapshot.shards.iter().flat_map(|shard| {
        let stream = shard
            .stream()
            .map_or(DEFAULT.to_owned(), |it| it.name.to_string());
        shard.groups().map(move |(name, workers)| {
            let labels = vec![("stream", stream.clone()), ("name", name.to_string())];
            (labels, Sample::Whole(workers.into()))
        })
    });
    let help = "Live workers of a group; no sample without any";
    page.gauge("group_workers", None, help, groups.collect())?;
    let help = "Committed records that the cursor has not passed";
    let mut lags = before(|it| it.committed_offset.0);
    lags.extend(untaken_lags(snapshot));
    page.gauge("cursor_lag_records", None, help, lags)?;
    let help = "Records that retention removed before the cursor passed them";
    page.gauge(
        "cursor_missed_records",
        None,
        help,
        before(|it| it.log_start_offset.0),
    )
}

/// The shard's leader exports this lag too. But only the leader of shard 0 knows a group's workers.
fn untaken_lags(snapshot: &Snapshot) -> Rows {
    let copies = BTreeMap::from_iter(snapshot.shards.iter().map(|it| {
        let id = (it.log.origin.0, it.log.shard.0);
        (id, it)
    }));
    let rows = untaken(snapshot.status.shards.iter()).into_iter();
    rows.filter_map(|it| {
        let copy = copies.get(&it.log.id())?;
        let mut labels = of_log(copy.log);
        labels.push(("name", it.name.to_owned()));
        let is_exported_here = it.is_known_by_workers || copy.role == Role::Leader;
        is_exported_here.then_some((labels, Sample::Whole(it.lag())))
    })
    .collect()
}

/// The figures that are not known before a log's recovery has ended.
fn recovered_shards(page: &mut Page<'_>, snapshot: &Snapshot) -> fmt::Result {
    let known = |value: &dyn Fn(&LogStatus) -> Option<u64>| -> Rows {
        let row = |shard: &LogStatus| Some((of_log(shard.log), Sample::Whole(value(shard)?)));
        let recovered = snapshot
            .shards
            .iter()
            .filter(|it| it.recovered_end.is_some());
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
    let rows = known(&|it| match it.role {
        Role::Leader => it.size.refuse_bytes,
        _ => None,
    });
    page.gauge("shard_limit", Some(Unit::Bytes), help, rows)
}

fn copies(page: &mut Page<'_>, snapshot: &Snapshot) -> fmt::Result {
    let status = &snapshot.status;
    let (mut wanted, mut live) = (Rows::new(), Rows::new());
    for (shard, log) in snapshot.shards.iter().zip(&status.shards) {
        let Some(mut nodes) = holders(status, log) else {
            continue;
        };
        nodes.retain(|it| status.is_connected_to(*it));
        wanted.push((
            of_log(shard.log),
            Sample::Whole(status.wanted_copies() as u64),
        ));
        live.push((of_log(shard.log), Sample::Whole(nodes.len() as u64)));
    }
    page.gauge(
        "shard_wanted_copies",
        None,
        "Copies that the shard should have",
        wanted,
    )?;
    page.gauge(
        "shard_live_copies",
        None,
        "Holders of the shard that this node reaches",
        live,
    )
}

pub(super) fn shards(page: &mut Page<'_>, snapshot: &Snapshot) -> fmt::Result {
    copies(page, snapshot)?;
    let all = |value: fn(&LogStatus) -> u64| -> Rows {
        let row = |shard: &LogStatus| (of_log(shard.log), Sample::Whole(value(shard)));
        snapshot.shards.iter().map(row).collect()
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
    let rows = snapshot.shards.iter().flat_map(|shard| {
        roles.map(|(role, name)| {
            let mut labels = of_log(shard.log);
            labels.push(("role", name.to_owned()));
            (labels, Sample::Whole(u64::from(shard.role == role)))
        })
    });
    let help = "This node's role for the log: 1 for the current role, 0 for the others";
    page.gauge("shard_role", None, help, rows.collect())?;
    recovered_shards(page, snapshot)?;
    for (name, help, value) in SHARD_COUNTERS {
        let Some(name) = name else { continue };
        // The encoder appends the unit to the name.
        match name.strip_suffix("_bytes") {
            Some(name) => page.counter(name, Some(Unit::Bytes), help, all(*value))?,
            None => page.counter(name, None, help, all(*value))?,
        }
    }
    let rows = snapshot.shards.iter().map(|shard| {
        let waits = seconds_of_us(shard.disk_waits_us.unwrap_or_default());
        (of_log(shard.log), Sample::Real(waits))
    });
    let help = "Age of the oldest disk operation that appends wait for; 0 if there is none";
    let unit = Some(Unit::Seconds);
    page.gauge("shard_disk_wait", unit, help, rows.collect())?;
    let rows = snapshot.shards.iter().filter_map(|shard| {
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
    lag(page, snapshot)?;
    let rows = snapshot.shards.iter();
    let rows = rows.map(|shard| (of_log(shard.log), Sample::Counts(shard.append_latency)));
    let help = "From the arrival of an append to its acknowledgement";
    let (kind, unit) = (MetricType::Histogram, Some(Unit::Seconds));
    page.write(kind, "append_latency", unit, help, rows.collect())
}
