//! The metrics of the bucket and its forward tasks.
//!
//! A node without a bucket exports none of them.

use super::{Labels, Page, Sample};
use crate::status::{BucketReport, LinkStatus, Snapshot, TaskReport};
use prometheus_client::registry::Unit;
use std::fmt;

type Gauge = (
    &'static str,
    Option<Unit>,
    &'static str,
    fn(&TaskReport) -> Option<Sample>,
);

/// Gauges of each task: name on the page, unit, help, value.
const GAUGES: &[Gauge] = &[
    (
        "forward_capacity_records",
        None,
        "References that the ring of each entry can hold",
        |task| Some(Sample::Whole(task.capacity)),
    ),
    (
        "forward_oldest_pending",
        Some(Unit::Seconds),
        "Age of the oldest record that the target does not have",
        |task| task.oldest_s.map(Sample::Real),
    ),
    (
        "forward_trimmed_in",
        Some(Unit::Seconds),
        "How long retention will still keep the oldest pending record; alarm on this",
        |task| task.trimmed_in_s.map(Sample::Real),
    ),
    (
        "forward_loss_near",
        None,
        "1 if retention will soon remove pending records, unless the task speeds up",
        |task| Some(Sample::Whole(task.is_loss_near().into())),
    ),
];

/// Counters of each task: name on the page, name in the report, help.
const COUNTERS: &[(&str, &str, &str)] = &[
    (
        "forward_queued_records",
        "queued",
        "Records and updates that the filter let through",
    ),
    (
        "forward_sent_records",
        "delivered",
        "Records stored at the target",
    ),
    (
        "forward_updated_records",
        "updated",
        "Records whose labels were updated at the target",
    ),
    (
        "forward_requeued_records",
        "requeued",
        "Records queued a second time: after an overflow or damage, or by an operator",
    ),
    (
        "forward_resent_records",
        "resent",
        "Records stored under ENTRY/resent after a broken connection",
    ),
    (
        "forward_encoded_labels",
        "encoded_labels",
        "Labels that arrived changed, because the target cannot hold them",
    ),
    (
        "forward_conflicts",
        "conflicts",
        "Records that the target had before the first attempt; set prefix if it grows",
    ),
];

fn of_task(task: &TaskReport) -> Labels {
    vec![("task", task.name.clone())]
}

pub(super) fn bucket(page: &mut Page<'_>, snapshot: &Snapshot) -> fmt::Result {
    let Some(bucket) = &*snapshot.bucket else {
        return Ok(());
    };
    whole(page, bucket)?;
    let tasks = || bucket.tasks.iter();
    for (name, unit, help, value) in GAUGES {
        let rows = tasks().filter_map(|task| Some((of_task(task), value(task)?)));
        page.gauge(name, unit.clone(), help, rows.collect())?;
    }
    let rows = tasks().flat_map(|task| {
        task.pending.iter().map(|(entry, pending)| {
            let mut labels = of_task(task);
            labels.push(("entry", entry.to_string()));
            (labels, Sample::Whole(*pending))
        })
    });
    let help = "Records that the target does not have yet";
    page.gauge("forward_pending_records", None, help, rows.collect())?;
    let rows = tasks().flat_map(|task| {
        LinkStatus::ALL.map(|status| {
            let mut labels = of_task(task);
            labels.push(("status", status.name().to_owned()));
            (labels, Sample::Whole(u64::from(task.status == status)))
        })
    });
    let help = "The task's status: 1 for the current status, 0 for the others";
    page.gauge("forward_status", None, help, rows.collect())?;
    for (name, key, help) in COUNTERS {
        let count = |task: &TaskReport| task.counts.get(key).copied().unwrap_or(0);
        let rows = tasks().map(|task| (of_task(task), Sample::Whole(count(task))));
        page.counter(name, None, help, rows.collect())?;
    }
    let bytes = |task: &TaskReport| task.counts.get("bytes").copied().unwrap_or(0);
    let rows = tasks().map(|task| (of_task(task), Sample::Whole(bytes(task))));
    let help = "Bytes of values stored at the target";
    page.counter("forward_sent", Some(Unit::Bytes), help, rows.collect())?;
    let rows = tasks().flat_map(|task| {
        task.lost.iter().map(|(cause, count)| {
            let mut labels = of_task(task);
            labels.push(("cause", (*cause).to_owned()));
            (labels, Sample::Whole(*count))
        })
    });
    let help = "References lost, by cause; overflow and ring are queued again from the log";
    page.counter("forward_lost_records", None, help, rows.collect())?;
    let rows = tasks().flat_map(|task| {
        task.errors.iter().map(|(code, count)| {
            let mut labels = of_task(task);
            labels.push(("code", code.to_string()));
            (labels, Sample::Whole(*count))
        })
    });
    let help = "Answers of the target that were errors, by HTTP status; 0: no answer";
    page.counter("forward_errors", None, help, rows.collect())
}

/// What concerns the whole bucket.
fn whole(page: &mut Page<'_>, bucket: &BucketReport) -> fmt::Result {
    let one = |value: u64| vec![(Labels::new(), Sample::Whole(value))];
    let help = "Committed records that the index of the bucket does not have yet";
    let lag = match bucket.problem {
        Some(_) if bucket.index_lag == 0 => Vec::new(),
        _ => one(bucket.index_lag),
    };
    page.gauge("bucket_index_lag_records", None, help, lag)?;
    let help = "1 while the index of the bucket cannot be used, or does not follow a log";
    let closed = u64::from(bucket.problem.is_some() || bucket.stuck.is_some());
    page.gauge("bucket_closed", None, help, one(closed))?;
    let help = "Threads of the bucket that failed and were started again";
    page.counter("bucket_restarts", None, help, one(bucket.restarts))?;
    let help = "Pending references that were deleted together with their tasks";
    page.counter("bucket_removed_records", None, help, one(bucket.removed))?;
    let rows = bucket.left_out.iter().map(|(reason, count)| {
        let labels = vec![("reason", (*reason).to_owned())];
        (labels, Sample::Whole(*count))
    });
    let help = "Records that the index of the bucket leaves out";
    page.counter("bucket_left_out_records", None, help, rows.collect())
}
