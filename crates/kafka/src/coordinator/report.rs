//! Publishes the groups and their lag for `status` and the metrics.

use crate::cluster::shards::Shard;
use crate::cluster::topics::Topic;
use crate::groups::{Commit, Place, Standing, Table};
use crate::limits::REPORTED_GROUPS;
use crate::port::Worker;
use millrace_node::status::Role;
use millrace_node::status_json::KafkaGroup;
use std::cmp::Reverse;
use std::collections::{BTreeMap, BinaryHeap};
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
    /// The commits that must be capped, with their epochs.
    stale: Vec<(Place, u32)>,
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
                "groups and offsets fill their quarter of kafka.memory_bytes, so no group can be \
                 added; fix: raise it, or delete unused ones with `kafka-consumer-groups --delete`"
                    .to_owned(),
            );
        }
        let task = tokio::spawn(publish(worker.clone(), rows(worker, table)));
        self.0 = Some((Instant::now(), task));
    }
}

fn rows(worker: &Worker, table: &Table) -> Vec<Row> {
    let known = worker.shared.catalog.known();
    let (topics, mut rows) = (known.by_stream_id(), Vec::new());
    for (name, members, commits) in newest(table) {
        for commits in commits.chunk_by(|one, next| one.0.stream == next.0.stream) {
            let Some(&topic) = topics.get(&commits[0].0.stream) else {
                continue;
            };
            let mut group = KafkaGroup::default();
            (group.name, group.members) = (name.to_owned(), members as u64);
            group.stream = topic.name.clone();
            let is_stale = |it: &&(Place, Commit)| table.standing(it.0, &it.1) == Standing::Stale;
            let stale = commits.iter().filter(is_stale);
            rows.push(Row {
                group,
                topic: topic.clone(),
                offsets: commits.iter().map(|it| (it.0, it.1.offset)).collect(),
                stale: stale.map(|it| (it.0, it.1.epoch)).collect(),
            });
            if rows.len() == REPORTED_GROUPS {
                return rows;
            }
        }
    }
    rows
}

/// The groups that are reported, the one with the newest commit first.
fn newest(table: &Table) -> impl Iterator<Item = (&str, usize, &[(Place, Commit)])> {
    let mut newest = BinaryHeap::new();
    for group @ (_, _, commits) in table.groups() {
        newest.push((Reverse(commits.iter().map(|it| it.1.at_ms).max()), group));
        if newest.len() > REPORTED_GROUPS {
            newest.pop();
        }
    }
    newest.into_sorted_vec().into_iter().map(|(_, group)| group)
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
                Some(it.shown(it.first_offset())..it.shown(it.committed_offset)),
            )
        })
        .collect();
    let mut groups = Vec::new();
    for Row {
        mut group,
        topic,
        offsets,
        stale,
    } in rows
    {
        group.lag = Some(0);
        let mut offsets = BTreeMap::from_iter(offsets);
        for (place, end) in super::cap(&worker, &group.name, stale).await {
            offsets.entry(place).and_modify(|it| *it = end.min(*it));
        }
        for partition in 0..topic.logs.len() as i32 {
            let Ok(place) = topic.place(partition) else {
                continue;
            };
            let offset = offsets.get(&place).and_then(|it| u64::try_from(*it).ok());
            let range = match kept.get(&place.log) {
                Some(range) => range.clone(),
                None => ask_leader(&worker, &topic, partition).await,
            };
            // In a partition without a commit, all kept records count.
            let kept_and_next = range.as_ref().map(|it| (it, offset.unwrap_or(it.start)));
            let behind = kept_and_next.map(|(it, next)| it.end.saturating_sub(next));
            let missed = kept_and_next.map_or(0, |(it, next)| it.start.saturating_sub(next));
            group.missed += missed;
            group
                .missed_in
                .extend((missed > 0).then_some(partition as u16));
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
