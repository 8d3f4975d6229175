//! A load's stream: its shards, and where the nodes' files hold them.

use std::collections::BTreeMap;

use millrace_client::driver::{ClientError, Cursors, CursorsConfig, Streams, StreamsConfig};
use millrace_wire::batch;
use millrace_wire::body::MetadataOk;
use millrace_wire::streams::DEFAULT;
use millrace_wire::types::{Offset, ShardId};

use crate::Failure;
use crate::net::nodes::NodeStatus;
use crate::net::{credentials, exchange};
use crate::records::ledger::{ANY_SHARD, Entry, State};

/// The cluster, with the shards of this stream.
pub fn metadata(nodes: &[String], stream: &str) -> Result<MetadataOk, Failure> {
    if stream == DEFAULT {
        let found = exchange::any_metadata(nodes);
        let fix = "run this in the folder of a running node, or pass --nodes HOST:PORT";
        let failed = |error| Failure::Failed(format!("no node answers: {error}; fix: {fix}"));
        return found.map_err(failed);
    }
    wait(async { Ok(connect(nodes, stream).await?.cluster()) })
}

/// Rewrites a stream's shards and offsets as its logs count, which is what `verify` reads.
pub fn to_stored(
    nodes: &[String],
    statuses: &[NodeStatus],
    stream: &str,
    entries: &mut [Entry],
) -> Result<(), Failure> {
    if stream == DEFAULT {
        return Ok(());
    }
    let mut places = places_in(statuses, stream);
    let is_placed =
        |entry: &Entry| entry.log.shard == ANY_SHARD || places.contains_key(&entry.log.shard.0);
    if !entries.iter().all(is_placed) {
        places = wait(read_places(nodes, stream))?;
    }
    for entry in entries {
        if let Some(&(log, first)) = places.get(&entry.log.shard.0) {
            entry.log.shard = ShardId(log);
            if let State::Acked(offset) = &mut entry.state {
                offset.0 += first;
            }
        }
    }
    Ok(())
}

/// Each shard's log, and the log's offset for the shard's offset 0.
type Places = BTreeMap<u16, (u16, u64)>;

fn places_in(statuses: &[NodeStatus], stream: &str) -> Places {
    let logs = statuses.iter().flat_map(|it| &it.0.shards);
    let places = logs.filter_map(|log| {
        let shard = log.stream.as_ref().filter(|it| it.name == stream)?;
        Some((shard.shard, (log.shard, shard.first_offset)))
    });
    places.collect()
}

/// For a token without the right `status`. This needs the right `read`.
async fn read_places(nodes: &[String], stream: &str) -> Result<Places, ClientError> {
    let config = StreamsConfig::new().credentials(credentials::current());
    let logs = Streams::connect(nodes, &config)
        .await?
        .get(stream)
        .await?
        .logs;
    let (shards, mut places) = (connect(nodes, stream).await?, Places::new());
    for (shard, log) in (0..).zip(logs) {
        // A batch travels with the offsets of its log.
        let end = shards.offsets(shard).await?.end;
        let last = shards
            .batch_of(shard, Offset(end.saturating_sub(1)))
            .await?;
        let last = last.and_then(|(_, bytes)| batch::check(&bytes).ok());
        let first = last.map_or(0, |it| it.end_offset().0.saturating_sub(end));
        places.extend(log.map(|log| (shard, (log, first))));
    }
    Ok(places)
}

async fn connect(nodes: &[String], stream: &str) -> Result<Cursors, ClientError> {
    let config = CursorsConfig::new()
        .stream(stream)
        .credentials(credentials::current());
    Cursors::connect(nodes, &config).await
}

fn wait<T>(work: impl Future<Output = Result<T, ClientError>>) -> Result<T, Failure> {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build();
    runtime
        .map_err(Failure::failed)?
        .block_on(work)
        .map_err(Failure::failed)
}
