//! Pins the released metrics: alerts and boards rely on their names, types and labels.

use super::*;
use crate::status::samples::{link, node, shard};
use crate::status::{
    BucketReport, CoreReport, Following, LinkStatus, LinkUsage, LogStatus, Resources, Role,
    ShardUsage, TaskReport,
};
use crate::status_json::Denials;
use millrace_engine::star::MirrorView;
use millrace_wire::cursors::{Entry, Name};
use millrace_wire::topology::Topology;
use millrace_wire::types::{BlockNo, Epoch, Offset, OriginId};
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Instant;

/// The metrics of a330931, which include those of the earlier releases.
const RELEASED: &str = include_str!("../../../../tests/data/status/a330931-metrics.txt");

/// A log that has the parts of every role at once.
fn log_of_every_role(topology: Topology) -> LogStatus {
    let link = LinkView {
        lag_bytes: Some(0),
        lag_us: Some(0),
        ..link(2, LinkStatus::Replicating, 0)
    };
    let mut log = shard(Role::Leader);
    log.recovered_end = Some((Offset(0), Epoch(0)));
    log.following = Some(Following {
        status: LinkStatus::Replicating,
        cause: String::new(),
        cause_kind: Default::default(),
        silence_us: Some(0),
    });
    log.cursors.push(Entry {
        name: Name::new("billing").unwrap(),
        offset: Offset(0),
        epoch: Epoch(0),
        holder: 0,
        moved_us: 0,
        trim_after_s: None,
    });
    log.star.topology = Some(topology);
    log.star.mirror = Some(MirrorView {
        lag_records: Some(0),
        ..MirrorView::default()
    });
    log.star.feeds.push((OriginId(2), link.clone()));
    log.links.push(link);
    log
}

fn bucket_with_a_task() -> BucketReport {
    let task = TaskReport {
        name: "copy".to_owned(),
        status: LinkStatus::Replicating,
        since_s: 0.0,
        cause: String::new(),
        fix: String::new(),
        capacity: 1,
        oldest_s: Some(0.0),
        trimmed_in_s: Some(0.0),
        is_half_gone: false,
        lost_for_good: 0,
        since_loss: None,
        rates: (0.0, 0.0),
        counts: [].into(),
        lost: [("trimmed", 0)].into(),
        requeues: false,
        last_loss: String::new(),
        errors: [(403, 1)].into(),
        pending: [("cam".into(), 1)].into(),
    };
    BucketReport {
        left_out: [("key", 0)].into(),
        tasks: vec![task],
        ..BucketReport::default()
    }
}

/// A node that has a sample of every metric.
fn node_with_everything() -> Snapshot {
    let now = Instant::now();
    let mut usage = ShardUsage::default();
    usage.behind.sample(now, Some((BlockNo(2), BlockNo(1))));
    usage.links.insert(NodeId(2), LinkUsage::default());
    let mut node = node(CoreReport {
        at: Some(now),
        usage: std::sync::Arc::new([(shard(Role::Leader).log, usage)].into()),
        ..CoreReport::default()
    });
    let hex = &node.status.star.as_ref().unwrap().encoded;
    let byte = |at| u8::from_str_radix(&hex[at..at + 2], 16).unwrap();
    let encoded: Vec<u8> = (0..hex.len()).step_by(2).map(byte).collect();
    let (topology, _) = Topology::decode(&encoded).unwrap();
    node.shards.push(log_of_every_role(topology));
    node.resources = Some(Resources::default());
    node.bucket = Arc::new(Some(bucket_with_a_task()));
    let denials = Denials {
        name: "ann".to_owned(),
        right: "read".to_owned(),
        count: 1,
    };
    node.status.security.denials.push(denials);
    node
}

/// A line for each family of a page: its name, its type and its labels.
fn families(page: &str) -> BTreeSet<String> {
    let describe = |family: &str| {
        let mut lines = family.lines();
        let name_and_type = lines.next().unwrap();
        let sample = lines.find(|line| !line.starts_with('#')).unwrap();
        let labels = sample.split(['{', '}']).nth(1).unwrap_or_default();
        let names = labels
            .split(',')
            .filter_map(|it| Some(it.split_once('=')?.0));
        let words: Vec<&str> = [name_and_type].into_iter().chain(names).collect();
        words.join(" ")
    };
    page.split("# TYPE ").skip(1).map(describe).collect()
}

#[test]
fn every_released_metric_keeps_its_name_type_and_labels() {
    let served = families(&page(node_with_everything()).unwrap());
    assert!(RELEASED.lines().count() > 100);
    for family in RELEASED.lines() {
        assert!(served.contains(family), "no `{family}` in {served:#?}");
    }
}

#[test]
fn a_problem_is_counted_under_its_kind() {
    let mut node = node(CoreReport::default());
    node.judge(Instant::now());
    let page = page(node).unwrap();
    for line in [
        r#"millrace_problems{kind="core_starting",severity="unready"} 1"#,
        r#"millrace_problems{kind="disk_full",severity="unhealthy"} 0"#,
    ] {
        assert!(page.contains(line), "no {line} in {page}");
    }
}

#[test]
fn a_paused_task_has_no_time_to_catch_up() {
    let mut task = bucket_with_a_task().tasks.remove(0);
    task.rates = (2.0, 1.0);
    assert_eq!(task.caught_up_in_s(), Some(1.0));
    task.status = LinkStatus::Paused;
    assert_eq!(task.caught_up_in_s(), None);
}
