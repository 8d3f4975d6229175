//! Publishes the groups and their lag for `status` and the metrics.

use crate::cluster::shards::Shard;
use crate::cluster::topics::Topic;
use crate::groups::{Place, Table};
use crate::limits::REPORTED_GROUPS;
use crate::port::Worker;
use millrace_node::status::Role;
use millrace_node::status_json::KafkaGroup;
use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::task::JoinHandle;

const EVERY: Duration = Duration::from_secs(1);

/// One group in one topic.
struct Row {
    group: KafkaGroup,
    topic: Arc<Topic>,
    offsets: Vec<(Place, i64)>,
}

#[derive(Default)]
pub struct Reporter(Option<(Instant, JoinHandle<()>)>);

impl Drop for Reporter {
    fn drop(&mut self) {
        self.0.iter().for_each(|(_, task)| task.abort());
    }
}

impl Reporter {
    /// Begins the next report, if it is time.
    pub fn advance(&mut self, worker: &Arc<Worker>, table: &Table) {
        if self
            .0
            .as_ref()
            .is_some_and(|(at, task)| at.elapsed() < EVERY || !task.is_finished())
        {
            return;
        }
        if table.is_full() {
            worker.shared.note_trouble(
                "groups and offsets fill 64 MiB, so no group can be added; fix: delete unused ones \
                 with `kafka-consumer-groups --delete`"
                    .to_owned(),
            );
        }
        let task = tokio::spawn(publish(worker.clone(), rows(worker, table)));
        self.0 = Some((Instant::now(), task));
    }
}

fn rows(worker: &Worker, table: &Table) -> Vec<Row> {
    let known = worker.shared.catalog.known();
    let (topics, mut groups, mut rows) = (
        known.by_stream_id(),
        Vec::from_iter(table.groups()),
        Vec::new(),
    );
    groups.sort_by_cached_key(|it| std::cmp::Reverse(it.2.values().map(|it| it.at_ms).max()));
    for (name, members, commits) in groups.into_iter().take(REPORTED_GROUPS) {
        let commits = Vec::from_iter(commits.iter().map(|(place, it)| (*place, it.offset)));
        for offsets in commits.chunk_by(|one, next| one.0.stream == next.0.stream) {
            let Some(&topic) = topics.get(&offsets[0].0.stream) else {
                continue;
            };
            let mut group = KafkaGroup::default();
            (group.name, group.members) = (name.to_owned(), members as u64);
            group.stream = topic.name.clone();
            rows.push(Row {
                group,
                topic: topic.clone(),
                offsets: offsets.to_vec(),
            });
        }
    }
    rows.truncate(REPORTED_GROUPS);
    rows
}

async fn publish(worker: Arc<Worker>, rows: Vec<Row>) {
    let glance = worker.shared.board.glance();
    let held = glance
        .logs
        .iter()
        .flat_map(|it| it.iter())
        .filter(|it| it.role != Role::Idle);
    let mut kept: BTreeMap<u16, Option<Range<u64>>> = held
        .map(|it| {
            (
                it.log.shard.0,
                Some(it.shown(it.log_start_offset)..it.shown(it.committed_offset)),
            )
        })
        .collect();
    let mut groups = Vec::new();
    for Row {
        mut group,
        topic,
        offsets,
    } in rows
    {
        group.lag = Some(0);
        let offsets = BTreeMap::from_iter(offsets);
        for partition in 0..topic.logs.len() as i32 {
            let Ok(place) = topic.place(partition) else {
                continue;
            };
            // In a partition without a commit, all kept records count.
            let offset = offsets.get(&place).copied().unwrap_or(0);
            let range = match kept.get(&place.log) {
                Some(range) => range.clone(),
                None => ask_leader(&worker, &topic, partition).await,
            };
            let behind = range
                .as_ref()
                .map(|it| it.end.saturating_sub(it.start.max(offset.max(0) as u64)));
            group.lag = group.lag.zip(behind).map(|(sum, more)| sum + more);
            kept.insert(place.log, range);
        }
        groups.push(group);
    }
    groups.sort_by(|one, other| (&one.stream, &one.name).cmp(&(&other.stream, &other.name)));
    worker.shared.board.kafka().groups.put(groups);
}

async fn ask_leader(
    worker: &Arc<Worker>,
    topic: &Arc<Topic>,
    partition: i32,
) -> Option<Range<u64>> {
    let shard = Shard::new(worker, topic, partition).ok()?.at_leader()?;
    tokio::time::timeout(EVERY, shard.offsets())
        .await
        .ok()?
        .ok()
}
