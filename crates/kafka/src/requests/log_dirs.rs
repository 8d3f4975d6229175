//! DescribeLogDirs: the size of this node's copy of each partition, and the room on its disk.
//!
//! A size is the used part of the shard's segment files. The caller needs the right `status`, which
//! shows the same figures.

use super::{Close, check_items, text, topic_name};
use crate::caller::Asked;
use crate::cluster::topics::Topic;
use crate::errors::Error;
use kafka_protocol::messages::describe_log_dirs_response::{
    DescribeLogDirsPartition, DescribeLogDirsResult, DescribeLogDirsTopic,
};
use kafka_protocol::messages::{DescribeLogDirsRequest, DescribeLogDirsResponse};
use millrace_node::security::Need;
use millrace_node::status::{LogStatus, Role};
use millrace_wire::streams::DEFAULT_ID;
use std::collections::{BTreeMap, BTreeSet};

pub async fn describe(
    asked: &Asked,
    request: DescribeLogDirsRequest,
) -> Result<DescribeLogDirsResponse, Close> {
    let named = || request.topics.iter().flatten();
    check_items(named().map(|it| it.partitions.len()))?;
    let answer = DescribeLogDirsResponse::default();
    if let Err(refusal) = asked.need(Need::Status, Error::ClusterAuthorizationFailed) {
        // Before version 3 the code is not sent, and clients take no folder to mean this error.
        return Ok(answer.with_error_code(refusal.error.code()));
    }
    let mut wanted = BTreeSet::new();
    for it in named() {
        wanted.extend(
            it.partitions
                .iter()
                .map(|index| (it.topic.as_str(), *index)),
        );
    }
    let shared = asked.shared();
    let mut finder = shared.catalog.finder();
    let (topics, _) = finder.confirm().await;
    let snapshot = shared.board.snapshot();
    let copies = snapshot.shards.iter().filter(|it| it.role != Role::Idle);
    let copies = BTreeMap::from_iter(copies.map(|it| (it.log.shard.0, it)));

    let data_dir = &shared.config.node.data_dir;
    let path = std::path::absolute(data_dir).unwrap_or_else(|_| data_dir.clone());
    let mut folder = DescribeLogDirsResult::default().with_log_dir(text(path.to_string_lossy()));
    if let Some(disk) = &snapshot.resources {
        folder.total_bytes = disk.disk_bytes.cast_signed();
        folder.usable_bytes = disk.disk_free_bytes.cast_signed();
    }
    for topic in topics.by_stream.values() {
        let mut partitions = partitions_of(topic, &copies);
        if request.topics.is_some() {
            partitions.retain(|it| wanted.contains(&(topic.name.as_str(), it.partition_index)));
        }
        if !partitions.is_empty() {
            let one = DescribeLogDirsTopic::default().with_name(topic_name(&topic.name));
            folder.topics.push(one.with_partitions(partitions));
        }
    }
    Ok(answer.with_results(vec![folder]))
}

/// The partitions of which this node has a copy.
fn partitions_of(
    topic: &Topic,
    copies: &BTreeMap<u16, &LogStatus>,
) -> Vec<DescribeLogDirsPartition> {
    let described = (0..).zip(&topic.logs).filter_map(|(index, log)| {
        let copy = copies.get(log.as_ref()?)?;
        // A lagging copy may still hold the log's previous stream.
        let is_current = copy.stream().map_or(DEFAULT_ID, |it| it.id) == topic.key.id;
        let bytes = copy.size.record_bytes + copy.size.bookkeeping_bytes;
        let one = DescribeLogDirsPartition::default().with_partition_index(index);
        Some(one.with_partition_size(if is_current { bytes.cast_signed() } else { 0 }))
    });
    described.collect()
}
