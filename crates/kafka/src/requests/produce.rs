//! Produce and InitProducerId.
//!
//! Every `acks` appends at `quorum`. [`begin`] translates the batches and queues them, in order.
//! [`Begun::finish`] awaits their outcomes, and looks into refusals that concern a sequence.

use super::{Answer, Close, Head, told, topic_name};
use crate::caller::{Asked, Right};
use crate::cluster::lines::{Reply, Reserved};
use crate::cluster::shards::{Met, Shard};
use crate::cluster::topics::Topic;
use crate::errors::{Error, Failed, Refusal};
use crate::memory::Batches;
use crate::produce_request::{self, ProduceRequest};
use crate::records::{Native, Target, sender_of};
use crate::sequences::{Rank, Sender};
use crate::{lock, random};
use bytes::Bytes;
use kafka_protocol::messages::produce_response::{PartitionProduceResponse, TopicProduceResponse};
use kafka_protocol::messages::{InitProducerIdRequest, InitProducerIdResponse, ProduceResponse};
use millrace_wire::body::{Append, Body, RESUMING};
use millrace_wire::code::Code;
use millrace_wire::types::Level;
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::sync::Arc;
use std::time::UNIX_EPOCH;

/// Kafka ignores the timeout of a request that does not wait for all copies.
const USUAL_TIMEOUT_MS: u32 = 30_000;

/// A batch that is on its way to its log.
struct Sent {
    shard: Shard,
    batch: Bytes,
    timeout_ms: u32,
    reserved: Reserved,
    /// With the batch's sequence; none without a producer.
    sender: Option<(Sender, u32)>,
    /// The time that its records got here.
    dated_ms: Option<u64>,
}

type Outcome = Result<(Sent, Reply), Refusal>;

/// A request whose batches are all on their way, or refused.
pub struct Begun {
    asked: Asked,
    wants_answer: bool,
    topics: Vec<(String, Vec<(i32, Outcome)>)>,
}

pub async fn begin(asked: Asked, body: Bytes, batches: &mut Batches) -> Result<Begun, Close> {
    let request = produce_request::parse(&body, asked.version).ok_or(Close::malformed())?;
    let shared = asked.shared().clone();
    let (mut finder, mut topics) = (shared.catalog.finder(), Vec::new());
    for (name, partitions) in &request.topics {
        let topic = match check(&asked, &request) {
            Ok(()) => asked.topic(&mut finder, name, Right::Append).await,
            Err(refusal) => Err(refusal),
        };
        let mut outcomes = Vec::with_capacity(partitions.len());
        for &(partition, batch) in partitions {
            let sender = sender_of(batch).map(|(id, epoch, sequence)| {
                let place = BuildHasherDefault::<DefaultHasher>::new().hash_one((name, partition));
                ((id, epoch, place), sequence)
            });
            asked.worker().await_turn().await;
            let sent = topic.clone().and_then(|topic| {
                let now_ms = wall_clock_ms();
                let (shard, batch) = translate(&asked, &topic, partition, batch, now_ms)?;
                let timeout_ms = u32::try_from(request.timeout_ms).ok();
                let timeout_ms = timeout_ms.filter(|it| *it > 0 && request.acks < 0);
                let timeout_ms = timeout_ms.unwrap_or(USUAL_TIMEOUT_MS);
                let reserved = batches.cover(&asked.worker().memory, batch.len());
                let sent = Sent {
                    shard,
                    batch,
                    timeout_ms,
                    reserved: Some(reserved.map_err(|it| asked.refuse(it))?),
                    sender,
                    dated_ms: topic.rules.has_append_time.then_some(now_ms),
                };
                let reply = sent.append(0);
                Ok((sent, reply))
            });
            // The next batch must not overtake this one while its client retries.
            if let (Err(refusal), Some((sender, sequence))) = (&sent, sender)
                && refusal.error.is_retriable()
            {
                lock(&shared.failed).note_failure(sender, sequence, shared.now_ms());
            }
            outcomes.push((partition, sent));
        }
        topics.push(((*name).to_owned(), outcomes));
    }
    Ok(Begun {
        wants_answer: request.acks != 0,
        asked,
        topics,
    })
}

fn wall_clock_ms() -> u64 {
    UNIX_EPOCH.elapsed().unwrap_or_default().as_millis() as u64
}

fn check(asked: &Asked, request: &ProduceRequest<'_>) -> Result<(), Refusal> {
    if request.is_transactional {
        return Err(asked.refuse(Refusal::of_transactions()));
    }
    if !(-1..=1).contains(&request.acks) {
        return Err(Error::InvalidRequiredAcks.into());
    }
    Ok(())
}

fn translate(
    asked: &Asked,
    topic: &Arc<Topic>,
    partition: i32,
    batch: &[u8],
    now_ms: u64,
) -> Result<(Shard, Bytes), Refusal> {
    let shard = Shard::new(asked.worker(), topic, partition)?;
    asked.allows(Right::Append, topic.key.name, Some(partition))?;
    let target = Target {
        is_compact: asked.shared().leaders().is_compact,
        batch_bytes: asked.shared().config.log.max_batch_bytes,
        rules: topic.rules,
        now_ms,
    };
    let ours = lock(&asked.worker().translator).translate(batch, asked.version, target);
    Ok((shard, ours.map_err(|it| asked.refuse(it))?.into()))
}

impl Begun {
    pub async fn finish(self, head: Head) -> Result<Option<Answer>, Close> {
        let (mut answer, mut has_failed) = (ProduceResponse::default(), false);
        for (name, partitions) in self.topics {
            let mut topic = TopicProduceResponse::default().with_name(topic_name(&name));
            for (index, outcome) in partitions {
                let mut one = PartitionProduceResponse::default().with_index(index);
                let offset = match outcome {
                    Ok((sent, reply)) => {
                        let leaders = self.asked.shared().leaders();
                        let first = leaders.seat(sent.shard.log).map_or(0, |it| it.first_offset);
                        one.log_start_offset = first as i64;
                        let offset = sent.settle(reply).await;
                        let dated_ms = sent.dated_ms.filter(|_| offset.is_ok());
                        one.log_append_time_ms = dated_ms.map_or(-1, u64::cast_signed);
                        offset
                    }
                    Err(refusal) => Err(refusal),
                };
                has_failed |= offset.is_err();
                (one.error_code, one.error_message) = told(&offset);
                topic
                    .partition_responses
                    .push(one.with_base_offset(offset.map_or(-1, |it| it as i64)));
            }
            answer.responses.push(topic);
        }
        match (self.wants_answer, has_failed) {
            (true, _) => head.answer(&answer).map(Some),
            (false, false) => Ok(None),
            // Only so does such a client learn that it must look for the leader.
            (false, true) => Err(Close::Quietly),
        }
    }
}

async fn offset_in(reply: Reply) -> Result<u64, Failed> {
    match reply.wait().await? {
        (Body::AppendOk(ok), _) => Ok(ok.base_offset.0),
        _ => Err(Failed::default()),
    }
}

impl Sent {
    fn append(&self, mark: u8) -> Reply {
        let append = Append {
            level: Level::Quorum.number() | mark,
            timeout_ms: self.timeout_ms,
        };
        self.shard
            .append(append, self.batch.clone(), self.reserved.clone())
    }

    /// The batch's offset.
    async fn settle(&self, reply: Reply) -> Result<u64, Refusal> {
        let (shared, appended) = (&self.shard.worker.shared, offset_in(reply).await);
        let Some((sender, sequence)) = self.sender else {
            return appended.map_err(Failed::of_append);
        };
        let outcome = match appended {
            Ok(offset) => Ok(offset),
            Err(failed) => {
                let rank = lock(&shared.failed).note_failure(sender, sequence, shared.now_ms());
                self.look_into(failed, rank).await
            }
        };
        if !outcome.as_ref().is_err_and(|it| it.error.is_retriable()) {
            lock(&shared.failed).forget(sender);
        }
        outcome
    }

    async fn look_into(&self, failed: Failed, rank: Rank) -> Result<u64, Refusal> {
        let is_gap = |it: &Failed| it.is(Code::SequenceGap) || it.is(Code::UnknownProducer);
        let retry_in_order = Err(Error::NotLeaderOrFollower.into());
        if failed.is(Code::SequenceReused) {
            return self.compare(failed.details[0]).await;
        }
        if !is_gap(&failed) {
            return Err(failed.of_append());
        }
        let is_real =
            rank == Rank::Again || rank == Rank::Lowest && failed.is(Code::UnknownProducer);
        // A deposed leader may lack the producer's last batches.
        if !is_real || self.shard.offsets().await.is_err() {
            return retry_in_order;
        }
        if failed.is(Code::SequenceGap) {
            return Err(Error::OutOfOrderSequenceNumber.into());
        }
        match offset_in(self.append(RESUMING)).await {
            Err(failed) if is_gap(&failed) => retry_in_order,
            outcome => outcome.map_err(Failed::of_append),
        }
    }

    /// The log has other bytes under this sequence. They may still be the same records.
    async fn compare(&self, offset: u64) -> Result<u64, Refusal> {
        let unknown = Error::RequestTimedOut;
        let Ok(Met::Records(found)) = self
            .shard
            .read(offset, 1, self.timeout_ms.min(1_000))
            .wait()
            .await
        else {
            return Err(unknown.into());
        };
        let stored = found.batches().next().and_then(Result::ok).ok_or(unknown)?;
        let own = Native::unsent(&self.batch).map_err(|_| unknown)?;
        let producer = |it: &Native<'_>| (it.half.producer_id, it.half.producer_epoch);
        if stored.offset != offset || producer(&stored) != producer(&own) {
            return Err(unknown.into());
        }
        if !stored.is_repeated_by(&own) {
            return Err(Error::OutOfOrderSequenceNumber.into());
        }
        Ok(offset)
    }
}

/// Ids are random, so no node need remember them. A client raises its epoch without asking.
pub async fn init_producer_id(
    asked: &Asked,
    request: InitProducerIdRequest,
) -> Result<InitProducerIdResponse, Close> {
    let answer = InitProducerIdResponse::default();
    if request.transactional_id.is_some_and(|it| !it.is_empty()) {
        let refusal = asked.refuse(Refusal::of_transactions());
        return Ok(answer
            .with_error_code(refusal.error.code())
            .with_producer_epoch(-1));
    }
    Ok(answer.with_producer_id(((random() >> 1).max(1) as i64).into()))
}
