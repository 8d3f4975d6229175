//! CreateTopics, CreatePartitions and DeleteTopics.
//!
//! While topics are created by their first use, whoever may append to a name may create it.
//! Everything else needs the right `control`.

use super::{Close, check_items, text, told, topic_name};
use crate::caller::{Asked, Right};
use crate::cluster::topics::{Change, Finder, Topic, Topics, check_is_new, stream_of};
use crate::errors::{Error, Refusal};
use crate::settings::Setup;
use kafka_protocol::messages::create_partitions_request::CreatePartitionsTopic;
use kafka_protocol::messages::create_partitions_response::CreatePartitionsTopicResult;
use kafka_protocol::messages::create_topics_request::CreatableTopic;
use kafka_protocol::messages::create_topics_response::{
    CreatableTopicConfigs, CreatableTopicResult,
};
use kafka_protocol::messages::delete_topics_request::DeleteTopicState;
use kafka_protocol::messages::delete_topics_response::DeletableTopicResult;
use kafka_protocol::messages::{
    CreatePartitionsRequest, CreatePartitionsResponse, CreateTopicsRequest, CreateTopicsResponse,
    DeleteTopicsRequest, DeleteTopicsResponse,
};
use millrace_client::streams::Plan;
use millrace_node::security::Need;
use millrace_wire::limits::MAX_SHARDS;
use millrace_wire::names::StreamName;
use std::collections::BTreeMap;
use std::sync::Arc;
use uuid::Uuid;

/// The first version of CreateTopics whose answer describes the topic.
const WITH_SETTINGS: i16 = 5;
/// The first version of DeleteTopics that may name a topic by its id.
const WITH_IDS: i16 = 6;

pub fn needs_control(asked: &Asked) -> Result<(), Refusal> {
    asked.need(Need::Control, Error::TopicAuthorizationFailed)
}

/// Changes the list of topics. A refusal for lack of room also reaches `status`.
pub async fn change(asked: &Asked, change: Change) -> Result<Arc<Topics>, Refusal> {
    let changed = asked.shared().catalog.change(change).await;
    changed.inspect_err(|refusal| {
        if refusal.error == Error::PolicyViolation {
            asked.shared().note_trouble(refusal.why.to_string());
        }
    })
}

pub async fn by_id(finder: &mut Finder<'_>, id: Uuid) -> Result<Arc<Topic>, Error> {
    let (topics, is_confirmed) = finder.confirm().await;
    let found = topics.by_stream.values().find(|it| it.id == id).cloned();
    found.ok_or(if is_confirmed {
        Error::UnknownTopicId
    } else {
        Error::LeaderNotAvailable
    })
}

pub async fn create(
    asked: &Asked,
    request: CreateTopicsRequest,
) -> Result<CreateTopicsResponse, Close> {
    check_items(request.topics.iter().map(|it| it.configs.len()))?;
    let mut counts = BTreeMap::new();
    request
        .topics
        .iter()
        .for_each(|it| *counts.entry(&it.name).or_insert(0) += 1);
    let mut answer = CreateTopicsResponse::default();
    for wanted in &request.topics {
        let created = match counts.remove(&wanted.name) {
            None => continue,
            Some(1) => create_one(asked, wanted, request.validate_only).await,
            Some(_) => Err(Refusal::new(Error::InvalidRequest, "Duplicate topic name.")),
        };
        let mut one = CreatableTopicResult::default().with_name(wanted.name.clone());
        (one.error_code, one.error_message) = told(&created);
        if let Ok((shards, setup, id)) = created {
            let promises = asked.shared().promises();
            (one.num_partitions, one.replication_factor) = (shards.into(), promises.copies as i16);
            one.topic_id = id;
            let all = setup
                .described(promises)
                .into_iter()
                .filter(|_| asked.version >= WITH_SETTINGS);
            let all = all.map(|it| {
                let config = CreatableTopicConfigs::default().with_name(text(it.key));
                config
                    .with_config_source(it.source())
                    .with_value(Some(text(it.value)))
            });
            one.configs = Some(all.collect());
        }
        answer.topics.push(one);
    }
    Ok(answer)
}

/// The number of its shards, its setup, and its id unless this is only a trial.
async fn create_one(
    asked: &Asked,
    wanted: &CreatableTopic,
    is_trial: bool,
) -> Result<(u16, Setup, Uuid), Refusal> {
    let (shared, name) = (
        asked.shared(),
        stream_of(&wanted.name).map_err(|it| asked.refuse(it))?,
    );
    if shared.kafka.auto_create_shards == 0 || !asked.has(Right::Append, name.stored(), None) {
        needs_control(asked)?;
    }
    let topics = shared.catalog.confirmed().await;
    check_is_new(&name, &*topics.ok_or(Error::RequestTimedOut)?)?;
    let created = async {
        let (shards, setup) = judged(asked, wanted)?;
        let plan = plan(name, shards, setup.clone());
        let topics = match is_trial {
            true => shared.catalog.change(Change::TryOut(plan)).await?,
            false => change(asked, Change::Create(plan)).await?,
        };
        let made = topics.by_stream.get(&name.stored());
        Ok((shards, setup, made.map(|it| it.id).unwrap_or_default()))
    };
    let created: Result<_, Refusal> = created.await;
    // Its producers may already be running.
    if !is_trial && created.as_ref().is_err_and(|it| !it.error.is_retriable()) {
        let _ = shared
            .catalog
            .change(Change::NoteRefused(name.stored()))
            .await;
    }
    created
}

pub fn plan(name: StreamName, shards: u16, setup: Setup) -> Box<Plan> {
    let (retention, settings) = (setup.limits, setup.settings);
    Box::new(Plan {
        name,
        shards,
        retention,
        settings,
    })
}

/// The shards and the setup that a client asks for, unless they are refused.
fn judged(asked: &Asked, wanted: &CreatableTopic) -> Result<(u16, Setup), Refusal> {
    let (usual, promises) = (
        asked.shared().kafka.auto_create_shards,
        asked.shared().promises(),
    );
    let refused = |error, why: String| asked.refuse(Refusal::new(error, why));
    if !wanted.assignments.is_empty() {
        return Err(asked.refuse(placed_by_hand()));
    }
    let shards = match wanted.num_partitions {
        -1 => usual.max(1),
        count if (1..=MAX_SHARDS as i32).contains(&count) => count as u16,
        _ => {
            let why = format!("a topic has 1 to {MAX_SHARDS} partitions; fix: ask for so many");
            return Err(refused(Error::InvalidPartitions, why));
        }
    };
    let (factor, copies) = (wanted.replication_factor, promises.copies);
    if factor != -1 && !(1..=copies as i16).contains(&factor) {
        let why = format!("the replication factor is {copies} here; fix: ask for that, or less");
        return Err(refused(Error::InvalidReplicationFactor, why));
    }
    let changes = wanted
        .configs
        .iter()
        .map(|it| (&*it.name, it.value.as_deref()));
    let setup = Setup::usual(promises).changed(changes, promises);
    Ok((shards, setup.map_err(|it| asked.refuse(it))?))
}

pub async fn grow(
    asked: &Asked,
    request: CreatePartitionsRequest,
) -> Result<CreatePartitionsResponse, Close> {
    check_items([request.topics.len()])?;
    let (mut counts, mut answer) = (BTreeMap::new(), CreatePartitionsResponse::default());
    for wanted in &request.topics {
        *counts.entry(&wanted.name).or_insert(0) += 1;
    }
    let mut finder = asked.shared().catalog.finder();
    for wanted in &request.topics {
        let grown = match counts.remove(&wanted.name) {
            None => continue,
            Some(1) => grow_one(asked, &mut finder, wanted, request.validate_only).await,
            Some(_) => Err(Refusal::new(Error::InvalidRequest, "Duplicate topic name.")),
        };
        let mut one = CreatePartitionsTopicResult::default().with_name(wanted.name.clone());
        (one.error_code, one.error_message) = told(&grown);
        answer.results.push(one);
    }
    Ok(answer)
}

async fn grow_one(
    asked: &Asked,
    finder: &mut Finder<'_>,
    wanted: &CreatePartitionsTopic,
    is_trial: bool,
) -> Result<(), Refusal> {
    needs_control(asked)?;
    finder.confirm().await;
    let topic = asked.topic(finder, &wanted.name, Right::See).await?;
    let has = topic.logs.len();
    if !(has as i32 + 1..=MAX_SHARDS as i32).contains(&wanted.count) {
        let why = format!(
            "the topic has {has} partitions; fix: ask for more than that, and at most {MAX_SHARDS}"
        );
        return Err(Refusal::new(Error::InvalidPartitions, why));
    }
    if wanted.assignments.as_ref().is_some_and(|it| !it.is_empty()) {
        return Err(asked.refuse(placed_by_hand()));
    }
    let kind = if is_trial {
        Change::TryGrowth
    } else {
        Change::Grow
    };
    let order = kind(topic.name.clone(), wanted.count as u16);
    change(asked, order).await.map(drop)
}

fn placed_by_hand() -> Refusal {
    let why = "millrace places partitions itself; fix: name only their number";
    Refusal::new(Error::InvalidReplicaAssignment, why)
}

pub async fn delete(
    asked: &Asked,
    request: DeleteTopicsRequest,
) -> Result<DeleteTopicsResponse, Close> {
    check_items([request.topics.len() + request.topic_names.len()])?;
    let named = request.topic_names.into_iter();
    let named = named.map(|it| DeleteTopicState::default().with_name(Some(it)));
    let (mut finder, mut answer) = (
        asked.shared().catalog.finder(),
        DeleteTopicsResponse::default(),
    );
    for wanted in request.topics.into_iter().chain(named) {
        let deleted = delete_one(asked, &mut finder, &wanted).await;
        let mut one = DeletableTopicResult::default().with_name(wanted.name);
        (one.error_code, one.error_message) = told(&deleted);
        one.topic_id = deleted.as_ref().map_or(wanted.topic_id, |it| it.id);
        if let Ok(topic) = deleted.as_ref().map(|it| &it.name)
            && asked.version >= WITH_IDS
        {
            one.name = Some(topic_name(topic));
        }
        answer.responses.push(one);
    }
    Ok(answer)
}

async fn delete_one(
    asked: &Asked,
    finder: &mut Finder<'_>,
    wanted: &DeleteTopicState,
) -> Result<Arc<Topic>, Refusal> {
    needs_control(asked)?;
    // An id must not delete a later topic of the same name.
    finder.confirm().await;
    let topic = match &wanted.name {
        Some(name) => asked.topic(finder, name, Right::See).await?,
        None => by_id(finder, wanted.topic_id).await?,
    };
    change(asked, Change::Delete(topic.name.clone())).await?;
    Ok(topic)
}
