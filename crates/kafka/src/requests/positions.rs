//! ListOffsets and OffsetForLeaderEpoch. A consumer jumps by their answers, so both are confirmed.

use super::{Close, check_items};
use crate::caller::{Asked, Right};
use crate::cluster::shards::{Met, Shard};
use crate::cluster::topics::Topic;
use crate::errors::{Error, Failed, Refusal, code_of};
use crate::limits::SEARCH_BYTES;
use kafka_protocol::messages::list_offsets_request::ListOffsetsPartition;
use kafka_protocol::messages::list_offsets_response::{
    ListOffsetsPartitionResponse, ListOffsetsTopicResponse,
};
use kafka_protocol::messages::offset_for_leader_epoch_request::OffsetForLeaderPartition;
use kafka_protocol::messages::offset_for_leader_epoch_response::{
    EpochEndOffset, OffsetForLeaderTopicResult,
};
use kafka_protocol::messages::{
    ListOffsetsRequest, ListOffsetsResponse, OffsetForLeaderEpochRequest,
    OffsetForLeaderEpochResponse,
};
use millrace_wire::body::{Body, Find};
use millrace_wire::code::Code;
use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;

const LATEST: i64 = -1;
const EARLIEST: i64 = -2;
/// The first version of ListOffsets whose answer has an epoch.
const WITH_EPOCH: i16 = 4;

/// The epoch in which this node leads the shard, if that is the client's or the client has none.
///
/// A topic that is created again may have a lower epoch than before. So a client that is ahead is
/// fenced too: `UNKNOWN_LEADER_EPOCH` would make it wait for ever.
pub fn led_epoch(shard: &Shard, clients: i32) -> Result<u32, Error> {
    let epoch = shard.worker.shared.leaders().own_epoch(shard.log);
    let epoch = epoch.ok_or(Error::NotLeaderOrFollower)?;
    let is_other = u32::try_from(clients).is_ok_and(|it| it != epoch);
    if is_other {
        Err(Error::FencedLeaderEpoch)
    } else {
        Ok(epoch)
    }
}

type Looked = Result<Arc<Topic>, Refusal>;

fn led_shard(
    asked: &Asked,
    topic: &Looked,
    partition: i32,
    epoch: i32,
) -> Result<(Shard, u32), Error> {
    let shard = Shard::new(
        asked.worker(),
        topic.as_ref().map_err(|it| it.error)?,
        partition,
    )?;
    let epoch = led_epoch(&shard, epoch)?;
    Ok((shard, epoch))
}

pub async fn list_offsets(
    asked: &Asked,
    request: ListOffsetsRequest,
) -> Result<ListOffsetsResponse, Close> {
    check_items(request.topics.iter().map(|it| it.partitions.len()))?;
    let (mut finder, mut answer) = (
        asked.shared().catalog.finder(),
        ListOffsetsResponse::default(),
    );
    for wanted in request.topics {
        let topic = asked.topic(&mut finder, &wanted.name, Right::See).await;
        let (mut partitions, mut counts) = (Vec::new(), BTreeMap::new());
        for it in &wanted.partitions {
            *counts.entry(it.partition_index).or_insert(0) += 1;
        }
        for wanted in &wanted.partitions {
            let found = match counts.remove(&wanted.partition_index) {
                None => continue,
                Some(1) => list_offset(asked, &topic, wanted).await,
                Some(_) => Err(Error::InvalidRequest),
            };
            let mut one = ListOffsetsPartitionResponse::default().with_error_code(code_of(&found));
            if let Ok(Some((offset, time, epoch))) = found {
                (one.offset, one.timestamp) = (offset as i64, time);
                one.leader_epoch = if asked.version >= WITH_EPOCH {
                    epoch as i32
                } else {
                    -1
                };
            }
            partitions.push(one.with_partition_index(wanted.partition_index));
        }
        let topic = ListOffsetsTopicResponse::default().with_name(wanted.name);
        answer.topics.push(topic.with_partitions(partitions));
    }
    Ok(answer)
}

/// Offset, time and epoch. None if no record is that late.
async fn list_offset(
    asked: &Asked,
    topic: &Looked,
    wanted: &ListOffsetsPartition,
) -> Result<Option<(u64, i64, u32)>, Error> {
    let (shard, epoch) = led_shard(
        asked,
        topic,
        wanted.partition_index,
        wanted.current_leader_epoch,
    )?;
    let kept = shard.offsets().await.map_err(Failed::of_read)?;
    let timestamp = match wanted.timestamp {
        LATEST => return Ok(Some((kept.end, -1, epoch))),
        EARLIEST => return Ok(Some((kept.start, -1, epoch))),
        ..0 => return Err(Error::UnsupportedVersion),
        time_ms => time_ms.cast_unsigned().saturating_mul(1000),
    };
    let from = match shard.ask(Find { timestamp }).await {
        Ok((Body::FindOk(ok), _)) => ok.offset.0,
        Err(failed) if failed.is(Code::Compacted) => {
            let part = shard.read_snapshot(failed, 0, Some(timestamp)).await?;
            let part = part.ok_or(Error::NotLeaderOrFollower)?;
            if let Some((offset, record)) = part.batches.first().and_then(|it| it.records().next())
            {
                return Ok(Some((offset.0, (record.timestamp / 1000) as i64, epoch)));
            }
            failed.details[0].max(part.horizon.0.0)
        }
        reply => return Err(reply.err().unwrap_or_default().of_read()),
    };
    first_at(&shard, from.max(kept.start)..kept.end, timestamp).await
}

/// The first record among `offsets` that is that late. It lies in the first batch, unless the
/// record that the core has found is deleted.
async fn first_at(
    shard: &Shard,
    mut offsets: Range<u64>,
    timestamp: u64,
) -> Result<Option<(u64, i64, u32)>, Error> {
    let mut read_bytes = 0;
    while !offsets.is_empty() {
        let read = shard.read(offsets.start, read_bytes, 0).wait().await;
        let Met::Records(found) = read.map_err(Failed::of_read)? else {
            return Err(Error::NotLeaderOrFollower);
        };
        let is_given_up = read_bytes >= SEARCH_BYTES;
        for batch in found.batches() {
            let batch = batch.map_err(|_| Error::CorruptMessage)?;
            for (offset, record) in batch.records().map_while(Result::ok) {
                if offset >= offsets.start && (record.timestamp >= timestamp || is_given_up) {
                    let time_ms = (record.timestamp / 1000) as i64;
                    return Ok(Some((offset, time_ms, batch.epoch.0)));
                }
            }
        }
        if found.ok.next.0 <= offsets.start {
            return Err(Error::NotLeaderOrFollower);
        }
        read_bytes += found.payload.len();
        offsets.start = found.ok.next.0;
    }
    Ok(None)
}

pub async fn end_of_epoch(
    asked: &Asked,
    request: OffsetForLeaderEpochRequest,
) -> Result<OffsetForLeaderEpochResponse, Close> {
    check_items(request.topics.iter().map(|it| it.partitions.len()))?;
    let (mut finder, mut topics) = (asked.shared().catalog.finder(), Vec::new());
    for wanted in request.topics {
        let topic = asked.topic(&mut finder, &wanted.topic, Right::See).await;
        let mut partitions = Vec::new();
        for wanted in &wanted.partitions {
            let found = end_of(asked, &topic, wanted).await;
            let mut one = EpochEndOffset::default().with_error_code(code_of(&found));
            if let Ok(Some((end, epoch))) = found {
                (one.end_offset, one.leader_epoch) = (end as i64, epoch as i32);
            }
            partitions.push(one.with_partition(wanted.partition));
        }
        let topic = OffsetForLeaderTopicResult::default().with_topic(wanted.topic);
        topics.push(topic.with_partitions(partitions));
    }
    Ok(OffsetForLeaderEpochResponse::default().with_topics(topics))
}

async fn end_of(
    asked: &Asked,
    topic: &Looked,
    wanted: &OffsetForLeaderPartition,
) -> Result<Option<(u64, u32)>, Error> {
    let (shard, own) = led_shard(asked, topic, wanted.partition, wanted.current_leader_epoch)?;
    let Some(epoch) = u32::try_from(wanted.leader_epoch)
        .ok()
        .filter(|it| *it <= own)
    else {
        return Ok(None);
    };
    let start = asked.shared().leaders().seat(shard.log).map(|it| it.start);
    shard
        .end_of(epoch, start.unwrap_or_default())
        .await
        .map_err(Failed::of_read)
}
