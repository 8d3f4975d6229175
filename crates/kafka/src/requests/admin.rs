//! CreateTopics, CreatePartitions and DeleteTopics.
//!
//! While topics are created by their first use, whoever may append to a name may create it.
//! Everything else needs the right `control`.

use super::{Close, check_items, text, told, topic_name};
use crate::caller::{Asked, Right};
use crate::cluster::topics::{Change, Finder, Topic, Topics, check_is_new, stream_of};
use crate::errors::{Error, Refusal};
use crate::limits::CREATION_TIME;
use crate::settings::Setup;
use kafka_protocol::messages::TopicName;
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
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Instant;
use uuid::Uuid;

/// The topics that one change creates.
const TOPICS_AT_ONCE: usize = 32;
/// The first version of CreateTopics whose answer describes the topic.
const WITH_SETTINGS: i16 = 5;
/// The first one whose client knows `THROTTLING_QUOTA_EXCEEDED`.
const WITH_THROTTLING: i16 = 6;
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
    let began = Instant::now();
    let mut made = match request.validate_only {
        true => BTreeMap::new(),
        false => {
            let once = request.topics.iter().filter(|it| counts[&it.name] == 1);
            create_together(asked, once, began).await
        }
    };
    let mut answer = CreateTopicsResponse::default();
    for wanted in &request.topics {
        let created = match counts.remove(&wanted.name) {
            None => continue,
            Some(1) if let Some(created) = made.remove(&wanted.name) => created,
            Some(1) if began.elapsed() > CREATION_TIME => Err(left_for_later(asked.version)),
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

/// The number of a topic's shards, its setup, and its id unless this is only a trial.
type Created = Result<(u16, Setup, Uuid), Refusal>;

/// Creates the small topics of a request, many with one change. It stops at the first refusal, and
/// [`create_one`] then finds out which topic that is for.
async fn create_together<'a>(
    asked: &Asked,
    all: impl Iterator<Item = &'a CreatableTopic>,
    began: Instant,
) -> BTreeMap<&'a TopicName, Created> {
    let (catalog, mut made) = (&asked.shared().catalog, BTreeMap::new());
    let (known, mut names) = (catalog.known(), BTreeSet::new());
    let small = all.filter_map(|wanted| {
        let name = stream_of(&wanted.name).ok()?;
        let is_new = check_is_new(&name, &known).is_ok() && names.insert(name.stored());
        may_create(asked, &name).ok().filter(|()| is_new)?;
        let (shards, setup) = judged(asked, wanted).ok()?;
        let is_small = usize::from(shards) * TOPICS_AT_ONCE <= MAX_SHARDS;
        is_small.then_some((&wanted.name, name, shards, setup))
    });
    let small = Vec::from_iter(small);
    if small.len() < 2 {
        return made;
    }
    // The nodes make the logs for all while the first ones are created.
    let shards = small.iter().map(|it| it.2).fold(0, u16::saturating_add);
    let _ = catalog.change(Change::Expect(shards)).await;
    for part in small.chunks(TOPICS_AT_ONCE) {
        if began.elapsed() > CREATION_TIME {
            break;
        }
        let plans = part.iter().map(|it| plan(it.1, it.2, it.3.clone()));
        let topics = catalog.change(Change::Create(plans.collect())).await;
        if topics.as_ref().is_err_and(|it| !it.error.is_retriable()) {
            break;
        }
        for (topic, name, shards, setup) in part {
            let described = |topics: Arc<Topics>| (*shards, setup.clone(), id_in(&topics, name));
            made.insert(*topic, topics.clone().map(described));
        }
    }
    made
}

fn id_in(topics: &Topics, name: &StreamName) -> Uuid {
    let made = topics.by_stream.get(&name.stored());
    made.map(|it| it.id).unwrap_or_default()
}

/// Java's client asks again by itself for the topics with this error.
fn left_for_later(version: i16) -> Refusal {
    let error = match version {
        WITH_THROTTLING.. => Error::ThrottlingQuotaExceeded,
        _ => Error::RequestTimedOut,
    };
    Refusal::new(
        error,
        "the topics before this one took the request's time; fix: ask again",
    )
}

fn may_create(asked: &Asked, name: &StreamName) -> Result<(), Refusal> {
    let is_open = asked.shared().kafka.auto_create_shards > 0;
    if is_open && asked.has(Right::Append, name.stored(), None) {
        return Ok(());
    }
    needs_control(asked)
}

async fn create_one(asked: &Asked, wanted: &CreatableTopic, is_trial: bool) -> Created {
    let (shared, name) = (
        asked.shared(),
        stream_of(&wanted.name).map_err(|it| asked.refuse(it))?,
    );
    may_create(asked, &name)?;
    let topics = shared.catalog.confirmed().await;
    check_is_new(&name, &*topics.ok_or(Error::RequestTimedOut)?)?;
    let created = async {
        let (shards, setup) = judged(asked, wanted)?;
        let plan = plan(name, shards, setup.clone());
        let topics = match is_trial {
            true => shared.catalog.change(Change::TryOut(plan.into())).await?,
            false => change(asked, Change::Create(vec![plan])).await?,
        };
        Ok((shards, setup, id_in(&topics, &name)))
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

pub fn plan(name: StreamName, shards: u16, setup: Setup) -> Plan {
    let (retention, settings) = (setup.limits, setup.settings);
    Plan {
        name,
        shards,
        retention,
        settings,
    }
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
