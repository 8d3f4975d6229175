//! OffsetCommit, OffsetFetch and OffsetDelete.
//!
//! Offsets belong to a stream's id, and another node may just have made a topic anew. So each
//! request confirms the list of topics first. Requests that wait together share that read.

use super::membership::{ask, claim};
use super::{Close, check_items, text, topic_name};
use crate::caller::{Asked, Right};
use crate::cluster::topics::{Finder, Topic, Topics};
use crate::coordinator;
use crate::errors::{Error, code_of};
use crate::groups::{Commit, Place, Reply, Request, Standing};
use crate::limits::COMMIT_TEXT_BYTES;
use kafka_protocol::messages::offset_commit_response::{
    OffsetCommitResponsePartition, OffsetCommitResponseTopic,
};
use kafka_protocol::messages::offset_delete_response::{
    OffsetDeleteResponsePartition, OffsetDeleteResponseTopic,
};
use kafka_protocol::messages::offset_fetch_request::OffsetFetchRequestTopic;
use kafka_protocol::messages::offset_fetch_response::{
    OffsetFetchResponsePartition, OffsetFetchResponseTopic,
};
use kafka_protocol::messages::{
    OffsetCommitRequest, OffsetCommitResponse, OffsetDeleteRequest, OffsetDeleteResponse,
    OffsetFetchRequest, OffsetFetchResponse,
};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// The first version of OffsetFetch whose answer has an error for the whole group.
const WITH_GROUP_ERROR: i16 = 2;
/// The first version in which an offset may be called unstable.
const WITH_UNSTABLE: i16 = 7;

type Stored = BTreeMap<Place, (Commit, Standing)>;

/// A topic that the caller may read. If that is not known now, the caller asks again.
async fn topic(asked: &Asked, finder: &mut Finder<'_>, name: &str) -> Result<Arc<Topic>, Error> {
    confirmed(finder).await?;
    let found = asked.topic(finder, name, Right::Read).await;
    found.map_err(|it| it.error)
}

/// The list of topics as of now.
pub async fn confirmed<'a>(finder: &'a mut Finder<'_>) -> Result<&'a Topics, Error> {
    match finder.confirm().await {
        (topics, true) => Ok(topics),
        (_, false) => Err(Error::CoordinatorLoadInProgress),
    }
}

fn place(asked: &Asked, topic: &Result<Arc<Topic>, Error>, partition: i32) -> Result<Place, Error> {
    let topic = topic.as_ref().map_err(|it| *it)?;
    let place = topic
        .place(partition)
        .map_err(|_| Error::UnknownTopicOrPartition)?;
    let allowed = asked.allows(Right::Read, topic.key.name, Some(partition));
    allowed.map(|()| place).map_err(|it| it.error)
}

pub async fn commit(
    asked: &Asked,
    request: OffsetCommitRequest,
) -> Result<OffsetCommitResponse, Close> {
    check_items(request.topics.iter().map(|it| it.partitions.len()))?;
    let (mut finder, mut offsets, mut topics) =
        (asked.shared().catalog.finder(), Vec::new(), Vec::new());
    let allowed = asked.allows_group(&request.group_id);
    for wanted in request.topics {
        let topic = topic(asked, &mut finder, &wanted.name).await;
        let partitions = wanted.partitions.iter().map(|it| {
            let text = it.committed_metadata.as_deref().unwrap_or_default();
            let checked = allowed
                .and(place(asked, &topic, it.partition_index))
                .and_then(|place| {
                    if text.len() > COMMIT_TEXT_BYTES {
                        return Err(Error::OffsetMetadataTooLarge);
                    }
                    offsets.push((place, it.committed_offset, text.to_owned()));
                    Ok(())
                });
            let one = OffsetCommitResponsePartition::default().with_error_code(code_of(&checked));
            one.with_partition_index(it.partition_index)
        });
        let answer = OffsetCommitResponseTopic::default().with_partitions(partitions.collect());
        topics.push(answer.with_name(wanted.name));
    }
    if !offsets.is_empty() {
        let generation = request.generation_id_or_member_epoch;
        let claim = claim(&request.member_id, &request.group_instance_id, generation);
        let code = code_of(&ask(asked, &request.group_id, Request::Commit(claim, offsets)).await);
        let partitions = topics.iter_mut().flat_map(|it| &mut it.partitions);
        partitions
            .filter(|it| it.error_code == 0)
            .for_each(|it| it.error_code = code);
    }
    Ok(OffsetCommitResponse::default().with_topics(topics))
}

/// The group's commits. Stale ones are capped, as far as their leaders answer.
async fn stored(asked: &Asked, group: &str) -> Result<Stored, Error> {
    let offsets = async || match ask(asked, group, Request::Offsets).await? {
        Reply::Offsets(all) => Ok(Stored::from_iter(
            all.into_iter().map(|it| (it.0, (it.1, it.2))),
        )),
        _ => Err(Error::UnknownServerError),
    };
    let all = offsets().await?;
    let stale = all.iter().filter(|(_, it)| it.1 == Standing::Stale);
    let stale = Vec::from_iter(stale.map(|(place, (commit, _))| (*place, commit.epoch)));
    if stale.is_empty() {
        return Ok(all);
    }
    drop(all);
    coordinator::cap(asked.worker(), group, stale).await;
    offsets().await
}

pub async fn fetch(
    asked: &Asked,
    request: OffsetFetchRequest,
) -> Result<OffsetFetchResponse, Close> {
    check_items(
        request
            .topics
            .iter()
            .flatten()
            .map(|it| it.partition_indexes.len()),
    )?;
    let answer = OffsetFetchResponse::default();
    let error = match fetch_all(asked, &request).await {
        Ok(topics) => return Ok(answer.with_topics(topics)),
        Err(error) => error,
    };
    let each = |error: Error| {
        let topics = request.topics.iter().flatten().map(|wanted| {
            let partitions = wanted.partition_indexes.iter();
            let partitions = partitions.map(|it| told(*it, Err(error)));
            let topic = OffsetFetchResponseTopic::default().with_name(wanted.name.clone());
            topic.with_partitions(partitions.collect())
        });
        Vec::from_iter(topics)
    };
    Ok(match (asked.version, error) {
        (..WITH_GROUP_ERROR, _) => answer.with_topics(each(error)),
        // librdkafka looks for the new coordinator, but asks again only for unstable offsets. It
        // would never read these partitions.
        (WITH_UNSTABLE.., Error::NotCoordinator) => answer
            .with_error_code(error.code())
            .with_topics(each(Error::UnstableOffsetCommit)),
        _ => answer.with_error_code(error.code()),
    })
}

async fn fetch_all(
    asked: &Asked,
    request: &OffsetFetchRequest,
) -> Result<Vec<OffsetFetchResponseTopic>, Error> {
    asked.allows_group(&request.group_id)?;
    let mut finder = asked.shared().catalog.finder();
    confirmed(&mut finder).await?;
    let stored = stored(asked, &request.group_id).await?;
    let wanted = match &request.topics {
        Some(topics) => topics.clone(),
        None => with_commits(asked, &mut finder, &stored).await,
    };
    let (mut topics, mut seen) = (Vec::new(), BTreeSet::new());
    for wanted in wanted {
        let (topic, mut partitions) = (topic(asked, &mut finder, &wanted.name).await, Vec::new());
        for &index in &wanted.partition_indexes {
            let commit = match place(asked, &topic, index).map(|it| (it, stored.get(&it))) {
                // Each repeat could add a long text to the answer.
                Ok((place, _)) if !seen.insert(place) => continue,
                Ok((_, Some((commit, Standing::Sound)))) => Ok(Some(commit)),
                Ok((_, None)) | Err(Error::UnknownTopicOrPartition) => Ok(None),
                Ok((_, Some(_))) => return Err(Error::CoordinatorLoadInProgress),
                Err(error) => Err(error),
            };
            partitions.push(told(index, commit));
        }
        let answer = OffsetFetchResponseTopic::default().with_name(wanted.name);
        topics.push(answer.with_partitions(partitions));
    }
    Ok(topics)
}

async fn with_commits(
    asked: &Asked,
    finder: &mut Finder<'_>,
    stored: &Stored,
) -> Vec<OffsetFetchRequestTopic> {
    let topics = finder.confirm().await.0.by_stream.values();
    let topics = topics
        .filter(|it| asked.has(Right::Read, it.key.name, None))
        .map(|topic| {
            let partitions = stored.keys().filter_map(|it| topic.partition_of(*it));
            let partitions = BTreeSet::from_iter(partitions).into_iter().collect();
            let wanted = OffsetFetchRequestTopic::default().with_name(topic_name(&topic.name));
            wanted.with_partition_indexes(partitions)
        });
    topics
        .filter(|it| !it.partition_indexes.is_empty())
        .collect()
}

/// The epoch stays -1, because a stale one would rewind Java's consumer.
fn told(index: i32, commit: Result<Option<&Commit>, Error>) -> OffsetFetchResponsePartition {
    let found = commit.ok().flatten();
    OffsetFetchResponsePartition::default()
        .with_partition_index(index)
        .with_error_code(code_of(&commit))
        .with_committed_offset(found.map_or(-1, |it| it.offset))
        .with_metadata(Some(text(found.map_or("", |it| &it.text))))
}

pub async fn delete(
    asked: &Asked,
    request: OffsetDeleteRequest,
) -> Result<OffsetDeleteResponse, Close> {
    check_items(request.topics.iter().map(|it| it.partitions.len()))?;
    let (mut finder, mut places, mut topics) =
        (asked.shared().catalog.finder(), Vec::new(), Vec::new());
    if let Err(error) = confirmed(&mut finder).await {
        return Ok(OffsetDeleteResponse::default().with_error_code(error.code()));
    }
    for wanted in request.topics {
        let topic = topic(asked, &mut finder, &wanted.name).await;
        let partitions = wanted.partitions.iter().map(|it| {
            let place = place(asked, &topic, it.partition_index);
            places.extend(place.map(|it| (it, wanted.name.to_string())));
            let one = OffsetDeleteResponsePartition::default().with_error_code(code_of(&place));
            one.with_partition_index(it.partition_index)
        });
        let answer = OffsetDeleteResponseTopic::default().with_partitions(partitions.collect());
        topics.push(answer.with_name(wanted.name));
    }
    Ok(
        match ask(asked, &request.group_id, Request::DeleteOffsets(places)).await {
            Ok(Reply::Each(each)) => {
                let partitions = topics.iter_mut().flat_map(|it| &mut it.partitions);
                let open = partitions.filter(|it| it.error_code == 0);
                open.zip(each)
                    .for_each(|(one, outcome)| one.error_code = code_of(&outcome));
                OffsetDeleteResponse::default().with_topics(topics)
            }
            other => OffsetDeleteResponse::default().with_error_code(code_of(&other)),
        },
    )
}
