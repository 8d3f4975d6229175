//! DeleteRecords, which moves the start of a shard forward.
//!
//! The start is the cursor of `millrace_node::deleted`. `cluster/shards.rs` moves it and hides the
//! offsets below it. The log then trims whole segments.

use super::{Close, check_items, positions};
use crate::caller::{Asked, Right};
use crate::cluster::shards::Shard;
use crate::cluster::topics::{Finder, Topic};
use crate::errors::{Error, Failed, Refusal, code_of};
use crate::limits::DELETION_TIME;
use kafka_protocol::messages::delete_records_request::DeleteRecordsPartition;
use kafka_protocol::messages::delete_records_response::{
    DeleteRecordsPartitionResult, DeleteRecordsTopicResult,
};
use kafka_protocol::messages::{DeleteRecordsRequest, DeleteRecordsResponse};
use millrace_node::security::Need;
use millrace_wire::code::Code;
use std::sync::Arc;
use tokio::time::{Instant, timeout_at};

/// The offset that stands for the end of the committed records.
const ALL_RECORDS: i64 = -1;
/// Kafka Streams deletes what it has read from the topics that it names so. They have no
/// retention, and it would hide a refusal in its debug log.
const REPARTITION: &str = "-repartition";

pub async fn delete_records(
    asked: &Asked,
    request: DeleteRecordsRequest,
) -> Result<DeleteRecordsResponse, Close> {
    check_items(request.topics.iter().map(|it| it.partitions.len()))?;
    let deadline = Instant::now() + DELETION_TIME;
    let (mut finder, mut moved) = (asked.shared().catalog.finder(), Vec::new());
    for wanted in &request.topics {
        let topic = allowed_topic(asked, &mut finder, &wanted.name).await;
        for partition in &wanted.partitions {
            moved.push(match &topic {
                Ok(topic) => until(deadline, move_start(asked, topic, partition)).await,
                Err(refusal) => Err(refusal.error),
            });
        }
    }
    let (mut moved, mut answer) = (moved.into_iter(), DeleteRecordsResponse::default());
    for wanted in request.topics {
        let mut topic = DeleteRecordsTopicResult::default().with_name(wanted.name);
        for (partition, moved) in wanted.partitions.iter().zip(&mut moved) {
            let start = match moved {
                Ok((shard, start)) => until(deadline, hidden(&shard, start)).await,
                Err(error) => Err(error),
            };
            let one = DeleteRecordsPartitionResult::default()
                .with_partition_index(partition.partition_index)
                .with_error_code(code_of(&start))
                .with_low_watermark(start.map_or(-1, u64::cast_signed));
            topic.partitions.push(one);
        }
        answer.topics.push(topic);
    }
    Ok(answer)
}

async fn until<T>(
    deadline: Instant,
    work: impl Future<Output = Result<T, Error>>,
) -> Result<T, Error> {
    if Instant::now() >= deadline {
        return Err(Error::RequestTimedOut);
    }
    let outcome = timeout_at(deadline, work).await;
    outcome.unwrap_or(Err(Error::RequestTimedOut))
}

async fn allowed_topic(
    asked: &Asked,
    finder: &mut Finder<'_>,
    name: &str,
) -> Result<Arc<Topic>, Refusal> {
    if name.ends_with(REPARTITION) && !asked.caller.has(Need::Control) {
        return asked.topic(finder, name, Right::Append).await;
    }
    asked.need(Need::Control, Error::TopicAuthorizationFailed)?;
    asked.topic(finder, name, Right::See).await
}

/// Returns the shard and its new start.
async fn move_start(
    asked: &Asked,
    topic: &Arc<Topic>,
    wanted: &DeleteRecordsPartition,
) -> Result<(Shard, u64), Error> {
    let shard = Shard::new(asked.worker(), topic, wanted.partition_index)?;
    positions::led_epoch(&shard, -1)?;
    if topic.is_compacted() {
        let why = "a compacted topic keeps the newest record of each key; fix: send a null value \
                   for each key that should go";
        let refusal = asked.refuse(Refusal::new(Error::PolicyViolation, why));
        return Err(refusal.error);
    }
    let kept = shard.offsets().await.map_err(Failed::of_read)?;
    let start = match wanted.offset {
        ALL_RECORDS => kept.end,
        offset => offset.cast_unsigned(),
    };
    if start > kept.end {
        return Err(Error::OffsetOutOfRange);
    }
    if start <= kept.start {
        return Ok((shard, kept.start));
    }
    match shard.delete_before(start).await {
        Ok(start) => Ok((shard, start)),
        Err(failed) => Err(asked.refuse(refusal_of(failed)).error),
    }
}

fn refusal_of(failed: Failed) -> Refusal {
    let refusal = failed.of_append();
    match failed.code {
        Some(Code::TooManyCursors | Code::NoTrimRight | Code::NoControlRight) => {
            Refusal::new(Error::PolicyViolation, refusal.why)
        }
        Some(Code::NoSpace) => refusal,
        // A retry helps, so there is nothing to log.
        _ => failed.of_read().into(),
    }
}

/// Waits until this node's fetches obey the new start, or another node leads.
async fn hidden(shard: &Shard, start: u64) -> Result<u64, Error> {
    let mut changes = shard.worker.shared.leaders.subscribe();
    let is_obeyed = changes.wait_for(|leaders| {
        let seat = leaders.seat(shard.log);
        leaders.own_epoch(shard.log).is_none() || seat.is_some_and(|it| it.first_offset >= start)
    });
    let is_obeyed = is_obeyed.await.is_ok();
    is_obeyed.then_some(start).ok_or(Error::RequestTimedOut)
}
