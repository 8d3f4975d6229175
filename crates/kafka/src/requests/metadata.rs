//! Metadata, DescribeCluster and FindCoordinator: who the brokers are, and what each one leads.
//!
//! Some clients fail their records if a partition has no leader. So an answer waits a little for
//! an election. Asking for an unknown topic may create it.

use super::{Close, admin, check_items, partitions, text, told};
use crate::caller::{Asked, Right};
use crate::cluster::leaders::Broker;
use crate::cluster::topics::{Change, Finder, Topic, stream_of};
use crate::errors::{Error, Refusal};
use crate::settings::Setup;
use kafka_protocol::messages::describe_cluster_response::DescribeClusterBroker;
use kafka_protocol::messages::metadata_request::MetadataRequestTopic;
use kafka_protocol::messages::metadata_response::{MetadataResponseBroker, MetadataResponseTopic};
use kafka_protocol::messages::{
    DescribeClusterRequest, DescribeClusterResponse, FindCoordinatorRequest,
    FindCoordinatorResponse, MetadataRequest, MetadataResponse,
};
use kafka_protocol::protocol::StrBytes;
use std::collections::BTreeSet;
use std::sync::Arc;

/// The first version of Metadata whose answer may leave out a topic's name.
const WITHOUT_NAME: i16 = 12;

fn cluster_id(asked: &Asked) -> StrBytes {
    text(format!("millrace-{}", asked.shared().config.cluster.origin))
}

pub async fn metadata(asked: &Asked, request: MetadataRequest) -> Result<MetadataResponse, Close> {
    check_items(request.topics.as_ref().map(Vec::len))?;
    let (mut finder, mut found) = (asked.shared().catalog.finder(), Vec::new());
    match request
        .topics
        .filter(|it| !it.is_empty() || asked.version > 0)
    {
        None => {
            let all = finder.confirm().await.0.by_stream.values();
            let seen = all.filter(|it| asked.has(Right::See, it.key.name, None));
            found.extend(seen.cloned().map(Ok));
        }
        Some(topics) => {
            let mut seen = BTreeSet::new();
            for wanted in topics {
                if seen.insert((wanted.name.clone(), wanted.topic_id)) {
                    let topic = find(
                        asked,
                        &mut finder,
                        &wanted,
                        request.allow_auto_topic_creation,
                    );
                    found.push(topic.await.map_err(|error| (error, wanted)));
                }
            }
        }
    }
    let logs = found
        .iter()
        .flatten()
        .flat_map(|it| it.logs.iter().flatten().copied());
    let logs = Vec::from_iter(logs);
    let leaders = asked.shared().leaders_of(&logs).await;
    let epochs = partitions::epochs_for(asked, &leaders);
    let topics = found.into_iter().map(|found| match found {
        Ok(topic) => partitions::describe(&topic, &leaders, epochs),
        Err((error, wanted)) => MetadataResponseTopic::default()
            .with_error_code(error.code())
            .with_name(
                wanted
                    .name
                    .or((asked.version < WITHOUT_NAME).then(Default::default)),
            )
            .with_topic_id(wanted.topic_id),
    });
    let brokers = leaders.brokers.values().map(|it| {
        let broker = MetadataResponseBroker::default().with_node_id(it.id.into());
        broker
            .with_host(text(&it.host))
            .with_port(it.port)
            .with_rack(it.rack.as_ref().map(text))
    });
    Ok(MetadataResponse::default()
        .with_cluster_id(Some(cluster_id(asked)))
        .with_controller_id(leaders.controller().into())
        .with_brokers(brokers.collect())
        .with_topics(topics.collect()))
}

async fn find(
    asked: &Asked,
    finder: &mut Finder<'_>,
    wanted: &MetadataRequestTopic,
    may_create: bool,
) -> Result<Arc<Topic>, Error> {
    let Some(name) = wanted.name.as_ref().filter(|_| wanted.topic_id.is_nil()) else {
        let topic = admin::by_id(finder, wanted.topic_id).await?;
        asked
            .allows(Right::See, topic.key.name, None)
            .map_err(|it| it.error)?;
        return Ok(topic);
    };
    let stream = stream_of(name).map_err(|it| asked.refuse(it).error)?;
    let shards = asked.shared().kafka.auto_create_shards;
    let creates = may_create && shards > 0 && asked.has(Right::Append, stream.stored(), None);
    match asked
        .topic(finder, name, Right::See)
        .await
        .map_err(|it| it.error)
    {
        Err(Error::UnknownTopicOrPartition) if creates => {
            let catalog = &asked.shared().catalog;
            let plan = admin::plan(stream, shards, Setup::usual(asked.shared().promises()));
            let checked = catalog.known().check_first_use(&plan);
            checked.map_err(|it| asked.refuse(it).error)?;
            let created = admin::change(asked, Change::Create(vec![plan])).await;
            let topic = catalog.known().by_stream.get(&stream.stored()).cloned();
            topic.ok_or(match created.err().map(|it| it.error) {
                Some(Error::PolicyViolation) => Error::PolicyViolation,
                Some(Error::InvalidRequest) => Error::InvalidTopicException,
                _ => Error::LeaderNotAvailable,
            })
        }
        Err(Error::NotLeaderOrFollower) => Err(Error::LeaderNotAvailable),
        found => found,
    }
}

pub async fn describe_cluster(
    asked: &Asked,
    _: DescribeClusterRequest,
) -> Result<DescribeClusterResponse, Close> {
    let leaders = asked.shared().leaders();
    let brokers = leaders.brokers.values().map(|it| {
        let broker = DescribeClusterBroker::default().with_broker_id(it.id.into());
        broker
            .with_host(text(&it.host))
            .with_port(it.port)
            .with_rack(it.rack.as_ref().map(text))
    });
    Ok(DescribeClusterResponse::default()
        .with_cluster_id(cluster_id(asked))
        .with_controller_id(leaders.controller().into())
        .with_brokers(brokers.collect()))
}

pub async fn find_coordinator(
    asked: &Asked,
    request: FindCoordinatorRequest,
) -> Result<FindCoordinatorResponse, Close> {
    let (found, mut answer) = (
        coordinator(asked, &request).await,
        FindCoordinatorResponse::default(),
    );
    (answer.error_code, answer.error_message) = told(&found);
    Ok(match found {
        Ok(it) => answer
            .with_node_id(it.id.into())
            .with_host(text(it.host))
            .with_port(it.port),
        Err(_) => answer.with_node_id((-1).into()).with_port(-1),
    })
}

async fn coordinator(asked: &Asked, request: &FindCoordinatorRequest) -> Result<Broker, Refusal> {
    match request.key_type {
        0 => asked.allows_group(&request.key)?,
        1 => return Err(asked.refuse(Refusal::of_transactions())),
        _ => return Err(Error::InvalidRequest.into()),
    }
    let (catalog, unavailable) = (&asked.shared().catalog, Error::CoordinatorNotAvailable);
    if catalog.known().groups.is_none() {
        let created = admin::change(asked, Change::CreateGroups).await;
        created.map_err(|it| Refusal::new(unavailable, it.why))?;
    }
    let log = catalog
        .known()
        .groups
        .as_ref()
        .and_then(|it| it.logs[0])
        .ok_or(unavailable)?;
    let leaders = asked.shared().leaders_of(&[log]).await;
    Ok(leaders.leader(log).ok_or(unavailable)?.0.clone())
}
