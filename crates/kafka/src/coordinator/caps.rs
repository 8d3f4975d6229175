//! Moves stale commits back to the end of the records that survived.
//!
//! After a promotion, a restore, a recovery or a salvage, a commit may point past those records.
//! Each partition's leader tells where they end. OffsetFetch does this first, and so does the
//! report of the lag.

use crate::cluster::shards::Shard;
use crate::groups::{Place, Request};
use crate::limits::ELECTION_WAIT;
use crate::port::Worker;
use std::sync::Arc;

/// Caps the group's commits of these places and epochs, as far as their leaders answer. Returns the
/// ends that it has found.
pub async fn cap(worker: &Arc<Worker>, group: &str, stale: Vec<(Place, u32)>) -> Vec<(Place, i64)> {
    let mut caps = Vec::new();
    for (place, epoch) in stale {
        let end = end_of_branch(worker, place, epoch).await;
        caps.extend(end.map(|end| (place, epoch, end as i64)));
    }
    let ends = caps.iter().map(|&(place, _, end)| (place, end)).collect();
    if !caps.is_empty() {
        // If this fails, the commits stay stale.
        let _ = worker
            .shared
            .coordinator
            .ask(group, Request::Cap(caps))
            .await;
    }
    ends
}

async fn end_of_branch(worker: &Arc<Worker>, place: Place, epoch: u32) -> Option<u64> {
    let topics = worker.shared.catalog.known();
    let topic = *topics.by_stream_id().get(&place.stream)?;
    let shard = Shard::new(worker, topic, topic.partition_of(place)?)
        .ok()?
        .at_leader()?;
    let end = tokio::time::timeout(ELECTION_WAIT, shard.end_of_branch(epoch)).await;
    end.ok()?.ok()
}
