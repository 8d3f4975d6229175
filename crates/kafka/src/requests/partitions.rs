//! What Metadata says about the partitions of a topic: leader, epoch and replicas.
//!
//! Clients ignore a leader whose epoch is lower than one that they have seen. But after a second
//! restore, or a return to a site that missed a promotion, the lower epoch is the true one, and no
//! node knows the higher one. A client in that state asks again and again. It then gets one answer
//! without epochs, which Java and librdkafka accept, and which makes them forget their epoch.
//!
//! The first answers always have the epochs, because consumers detect a truncation by them.

use super::topic_name;
use crate::caller::Asked;
use crate::cluster::leaders::Leaders;
use crate::cluster::topics::Topic;
use crate::errors::Error;
use crate::lock;
use kafka_protocol::messages::BrokerId;
use kafka_protocol::messages::metadata_response::{
    MetadataResponsePartition, MetadataResponseTopic,
};
use millrace_wire::types::NodeId;
use std::hash::{DefaultHasher, Hash, Hasher};

/// A client is stuck once it has asked this often, and for this long, without getting any news.
const STUCK_QUESTIONS: u32 = 3;
const STUCK_MS: u64 = 2_000;
/// A stuck client asks one of its brokers about once a second. After this pause it was not stuck.
const CONTENT_MS: u64 = 30_000;
/// A restore continues above this epoch, and so does every site of a star but the first.
const FIRST_BRANCH_END: u32 = 1 << 16;

/// Whether an answer names the leaders' epochs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Epochs {
    Named,
    Omitted,
}

/// The requests for Metadata on one connection that have met the same leaders.
#[derive(Debug, Default)]
pub struct Questions {
    /// A hash of all leaders and their epochs.
    leaders: u64,
    count: u32,
    first_ms: u64,
    last_ms: u64,
}

impl Questions {
    fn note(&mut self, leaders: u64, now_ms: u64) -> Epochs {
        if self.count == 0 || leaders != self.leaders || now_ms > self.last_ms + CONTENT_MS {
            (self.leaders, self.count, self.first_ms) = (leaders, 0, now_ms);
        }
        (self.count, self.last_ms) = (self.count + 1, now_ms);
        if self.count < STUCK_QUESTIONS || now_ms < self.first_ms + STUCK_MS {
            return Epochs::Named;
        }
        self.count = 0;
        Epochs::Omitted
    }
}

/// Call it once for each request.
pub fn epochs_for(asked: &Asked, leaders: &Leaders) -> Epochs {
    let all = || leaders.seats.iter().map(|it| it.leader);
    let has_branched = all().flatten().any(|(_, epoch)| epoch >= FIRST_BRANCH_END);
    // Within one history, epochs only rise.
    if leaders.sites <= 1 && !has_branched {
        return Epochs::Named;
    }
    let mut hasher = DefaultHasher::new();
    all().for_each(|it| it.map(|(node, epoch)| (node.0, epoch)).hash(&mut hasher));
    lock(&asked.caller.questions).note(hasher.finish(), asked.shared().now_ms())
}

pub fn describe(topic: &Topic, leaders: &Leaders, epochs: Epochs) -> MetadataResponseTopic {
    let partition = |(index, log): (i32, &Option<u16>)| {
        let seat = log.and_then(|it| leaders.seat(it));
        let ids = |is_listed: &dyn Fn(&NodeId) -> bool| {
            let holders = seat.iter().flat_map(|it| &it.holders);
            let listed = holders.filter(|it| is_listed(it));
            listed.map(|it| BrokerId(leaders.broker_id(*it))).collect()
        };
        let is_up = |node: &NodeId| leaders.brokers.contains_key(node);
        let is_in_sync = |node: &NodeId| seat.is_some_and(|it| it.in_sync.contains(node));
        let leader = log.and_then(|it| leaders.leader(it));
        let epoch = leader.filter(|_| epochs == Epochs::Named).map(|it| it.1);
        MetadataResponsePartition::default()
            .with_partition_index(index)
            .with_error_code(leader.map_or(Error::LeaderNotAvailable.code(), |_| 0))
            .with_leader_id(leader.map_or(-1, |it| it.0.id).into())
            .with_leader_epoch(epoch.map_or(-1, u32::cast_signed))
            .with_replica_nodes(ids(&|_| true))
            .with_isr_nodes(ids(&|it| is_up(it) && is_in_sync(it)))
            .with_offline_replicas(ids(&|it| !is_up(it)))
    };
    MetadataResponseTopic::default()
        .with_name(Some(topic_name(&topic.name)))
        .with_topic_id(topic.id)
        .with_partitions((0..).zip(&topic.logs).map(partition).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The times of the questions that are answered without epochs.
    fn omitted(questions: &[(u64, u64)]) -> Vec<u64> {
        let mut asked = Questions::default();
        let is_omitted = |(leaders, ms): &&(u64, u64)| asked.note(*leaders, *ms) == Epochs::Omitted;
        questions.iter().filter(is_omitted).map(|it| it.1).collect()
    }

    #[test]
    fn only_a_client_that_keeps_asking_without_news_gets_no_epochs() {
        let every = |ms: u64| Vec::from_iter((0..7).map(|it| (1, it * ms)));
        assert_eq!(omitted(&every(1_000)), [2_000, 5_000]);
        assert!(omitted(&every(100)).is_empty(), "the burst at a start");
        assert!(omitted(&every(300_000)).is_empty(), "the usual refresh");
        let promoted = [(1, 0), (1, 1_000), (2, 2_000), (2, 3_000), (2, 4_000)];
        assert_eq!(omitted(&promoted), [4_000]);
    }
}
