//! The topics of the cluster: its streams, as the catalog lists them.
//!
//! The list may lag, so a topic is unknown only after a confirmed read of the catalog. The stream
//! of the groups is no topic.

use crate::errors::{Error, Refusal};
use crate::groups::Place;
use crate::limits::ELECTION_WAIT;
use crate::port::Shared;
use crate::records::Rules;
use crate::settings::Setup;
use millrace_client::Failure;
use millrace_client::driver::{ClientError, Credentials, ErrorKind, Streams, StreamsConfig};
use millrace_client::streams::{Plan, default_entry};
use millrace_node::status::Role;
use millrace_wire::catalog::{Entry, Former, GROWTH, Growth};
use millrace_wire::code::Code;
use millrace_wire::cursors::Name;
use millrace_wire::names::{StreamName, stable_hash};
use millrace_wire::streams::{DEFAULT, DEFAULT_ID, KAFKA_GROUPS, KAFKAS_OWN, StreamKey};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::sync::{Mutex, watch};
use uuid::Uuid;

/// How long each step of a change is tried. Most clients wait for 30 s.
const CHANGE_TIME: Duration = Duration::from_secs(10);
/// A creation that has left a log untagged for this long was cut short.
const UNTAGGED_TIME: Duration = Duration::from_secs(2);

#[derive(Debug, PartialEq, Eq)]
pub struct Topic {
    pub name: String,
    /// Some clients fail every record once it changes, so it stays while the first logs do.
    pub id: Uuid,
    pub key: StreamKey,
    pub logs: Vec<Option<u16>>,
    pub growth: Growth,
    pub setup: Setup,
    pub rules: Rules,
}

impl Topic {
    fn of(mut entry: Entry) -> Topic {
        let growth = entry.growth();
        entry.logs.truncate(growth.shown_shards.into());
        entry.settings.set(GROWTH, None);
        let first = entry.logs.iter().take(growth.first_shards.into());
        let numbers = first.map(|it| u64::from(it.unwrap_or(u16::MAX)));
        // Kafka reserves small ids.
        let hash = stable_hash(numbers) | 1 << 63;
        let (limits, settings) = (entry.retention, entry.settings);
        let setup = Setup { limits, settings };
        Topic {
            name: entry.name.to_string(),
            id: Uuid::from_u64_pair(entry.key.id, hash),
            key: entry.key,
            logs: entry.logs,
            growth,
            rules: setup.rules(),
            setup,
        }
    }

    /// Whether it must keep the newest record of each key for ever.
    pub fn is_compacted(&self) -> bool {
        self.setup.settings.is_compacted()
    }

    pub fn is_default(&self) -> bool {
        self.key.id == DEFAULT_ID
    }

    pub fn place(&self, partition: i32) -> Result<Place, Error> {
        let log = usize::try_from(partition)
            .ok()
            .and_then(|it| self.logs.get(it));
        let log = log.ok_or(Error::UnknownTopicOrPartition)?;
        Ok(Place {
            stream: self.key.id,
            log: log.ok_or(Error::NotLeaderOrFollower)?,
        })
    }

    /// The partitions that it has gained.
    pub fn added(&self) -> Vec<Place> {
        let partitions = i32::from(self.growth.first_shards)..self.logs.len() as i32;
        partitions.filter_map(|it| self.place(it).ok()).collect()
    }

    pub fn partition_of(&self, place: Place) -> Option<i32> {
        let found = self.logs.iter().position(|it| *it == Some(place.log));
        found
            .filter(|_| place.stream == self.key.id)
            .map(|it| it as i32)
    }
}

/// The stream that a topic is.
pub fn stream_of(topic: &str) -> Result<StreamName, Refusal> {
    let why = match StreamName::new(topic) {
        _ if KAFKAS_OWN.contains(&topic) => format!(
            "{topic} is no topic here, and Kafka's groups live in a stream of their own; fix: see \
             their offsets with `millrace status` or kafka-consumer-groups"
        ),
        Some(name) if name.as_str() == topic => return Ok(name),
        Some(name) => format!("`_-` stands for a dot here; fix: use {name}, or another name"),
        None => format!(
            "a topic's name {}; fix: choose another name",
            StreamName::RULE
        ),
    };
    Err(Refusal::new(Error::InvalidTopicException, why))
}

/// One version of the list.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Topics {
    pub by_stream: BTreeMap<Name, Arc<Topic>>,
    pub groups: Option<Arc<Topic>>,
    formers: Vec<Former>,
}

impl Topics {
    /// Refuses a first use that would make another kind of topic than the name had, or was to have.
    pub fn check_first_use(&self, plan: &Plan) -> Result<(), Refusal> {
        let is_other = |it: &Former| {
            it.name == plan.name.stored()
                && (it.shards, it.retention) != (plan.shards, plan.retention)
        };
        if self.formers.iter().any(is_other) {
            let why = format!(
                "the topic {0} was deleted, or its creation was refused, and its first use would \
                 give it other partitions or settings; fix: create it with the right ones, as by \
                 kafka-topics --create",
                plan.name
            );
            return Err(Refusal::new(Error::UnknownTopicOrPartition, why));
        }
        Ok(())
    }

    pub fn by_stream_id(&self) -> BTreeMap<u64, &Arc<Topic>> {
        self.by_stream.values().map(|it| (it.key.id, it)).collect()
    }
}

#[derive(Default)]
struct Reading {
    streams: Option<Streams>,
    /// When the last read began, and whether it has succeeded.
    last: Option<(Instant, bool)>,
}

/// Reads and changes the list.
pub struct Catalog {
    address: String,
    credentials: Credentials,
    default_shards: u16,
    pub topics: watch::Sender<Arc<Topics>>,
    reading: Mutex<Reading>,
    /// This node makes one change at a time.
    changing: Mutex<()>,
}

impl Catalog {
    pub fn new(address: String, credentials: Credentials, default_shards: u16) -> Catalog {
        Catalog {
            address,
            credentials,
            default_shards,
            topics: watch::Sender::default(),
            reading: Mutex::default(),
            changing: Mutex::default(),
        }
    }

    pub fn known(&self) -> Arc<Topics> {
        self.topics.borrow().clone()
    }

    async fn connect(&self, config: StreamsConfig, time: Duration) -> Result<Streams, ClientError> {
        let config = config.timeout(time).connect_timeout(time).grows_compacted();
        Streams::connect(&self.address, &config.credentials(self.credentials.clone())).await
    }

    /// The list as of some moment during the call. Calls that wait together share one read.
    pub async fn confirmed(&self) -> Option<Arc<Topics>> {
        let asked_at = Instant::now();
        let mut reading = self.reading.lock().await;
        let is_read = match reading.last {
            Some((began, is_read)) if began >= asked_at => is_read,
            _ => {
                let began = Instant::now();
                let read = self.read(&mut reading.streams).await;
                read.as_ref()
                    .inspect_err(|error| tracing::debug!(%error, "no list of topics"))
                    .ok();
                reading.last = Some((began, read.is_ok()));
                read.is_ok()
            }
        };
        is_read.then(|| self.known())
    }

    async fn read(&self, kept: &mut Option<Streams>) -> Result<(), ClientError> {
        let streams = match kept.take() {
            Some(streams) => streams,
            None => {
                self.connect(StreamsConfig::new().only_lists(), ELECTION_WAIT)
                    .await?
            }
        };
        let table = streams.table().await?;
        *kept = Some(streams);
        let mut topics = Topics {
            formers: table.formers,
            ..Topics::default()
        };
        // A later entry for `default` replaces the first.
        let all = [default_entry(self.default_shards)]
            .into_iter()
            .chain(table.entries);
        for topic in all
            .filter(|it| !it.is_deleting)
            .map(Topic::of)
            .map(Arc::new)
        {
            if topic.name == KAFKA_GROUPS {
                topics.groups = Some(topic);
            } else {
                topics.by_stream.insert(topic.key.name, topic);
            }
        }
        if *self.known() != topics {
            self.topics.send_replace(Arc::new(topics));
        }
        Ok(())
    }

    /// Looks topics up for one request, with at most one read of the catalog.
    pub fn finder(&self) -> Finder<'_> {
        Finder {
            catalog: self,
            topics: self.known(),
            is_confirmed: None,
        }
    }

    /// Makes a change in a task of its own, so a client that hangs up leaves nothing half done.
    pub async fn change(self: &Arc<Self>, change: Change) -> Result<Arc<Topics>, Refusal> {
        let catalog = self.clone();
        let task = tokio::spawn(async move {
            let _alone = catalog.changing.lock().await;
            let before = catalog.confirmed().await.ok_or(Error::RequestTimedOut)?;
            catalog.carry_out(change, &before).await?;
            Ok(catalog.confirmed().await.ok_or(Error::RequestTimedOut)?)
        });
        task.await.unwrap_or(Err(Error::UnknownServerError.into()))
    }

    async fn carry_out(&self, change: Change, before: &Topics) -> Result<(), Refusal> {
        match &change {
            Change::Create(plans) => {
                (plans.iter()).try_for_each(|it| check_is_new(&it.name, before))?
            }
            Change::TryOut(plan) => check_is_new(&plan.name, before)?,
            _ => {}
        }
        let streams = self
            .connect(StreamsConfig::new(), CHANGE_TIME)
            .await
            .map_err(refusal_of)?;
        // Topics must not take the last free log, or no group could ever begin.
        if before.groups.is_none() && matches!(change, Change::Create(..) | Change::CreateGroups) {
            let plan = Plan {
                name: StreamName::new(KAFKA_GROUPS).expect("it is a name"),
                shards: 1,
                retention: Default::default(),
                settings: Default::default(),
            };
            streams.create_as(&plan).await.map_err(refusal_of)?;
        }
        let done = match change {
            Change::CreateGroups => Ok(()),
            Change::Expect(shards) => streams.expect(shards).await,
            Change::Create(plans) => streams.create_all(&plans).await.map(drop),
            Change::TryOut(mut plan) => {
                plan.shards += u16::from(before.groups.is_none());
                streams.try_out(&plan).await
            }
            Change::Grow(name, shards) => streams.grow(&name, shards).await.map(drop),
            Change::TryGrowth(name, shards) => streams.check_growth(&name, shards).await.map(drop),
            Change::NoteRefused(name) => streams.note_refused(name).await,
            Change::Finish(key) => streams.finish(key).await,
            Change::Configure(key, it) => streams
                .configure(key, it.limits, it.settings)
                .await
                .map(drop),
            Change::Delete(name) => streams.delete(&name).await,
        };
        done.map_err(refusal_of)
    }
}

/// Finishes each creation that was cut short before it reached a log that this node leads. Kafka's
/// clients take such a topic for done. It never ends.
pub async fn finish_creations(shared: Arc<Shared>) {
    let mut before = Vec::new();
    loop {
        tokio::time::sleep(UNTAGGED_TIME).await;
        let (glance, topics) = (shared.board.glance(), shared.catalog.known());
        let logs = glance.logs.iter().flat_map(|it| it.iter());
        let free =
            logs.filter(|it| it.role == Role::Leader && it.tag.is_none_or(|it| it.label.is_none()));
        let stamps =
            BTreeMap::from_iter(free.map(|it| (it.log.shard.0, it.tag.unwrap_or_default().stamp)));
        let lacks_tag = |topic: &&Arc<Topic>| {
            let mut own = topic
                .logs
                .iter()
                .flatten()
                .filter_map(|log| stamps.get(log));
            !topic.is_default() && own.any(|stamp| *stamp < topic.key.stamp)
        };
        let all = topics.by_stream.values().chain(&topics.groups);
        let untagged = Vec::from_iter(all.filter(lacks_tag).map(|it| it.key));
        for key in untagged.iter().filter(|it| before.contains(*it)) {
            let _ = shared.catalog.change(Change::Finish(*key)).await;
        }
        before = untagged;
    }
}

/// Creating a stream may be repeated, but creating a topic may not.
pub fn check_is_new(name: &StreamName, topics: &Topics) -> Result<(), Refusal> {
    if topics.by_stream.contains_key(&name.stored()) || name.as_str() == DEFAULT {
        let why = format!("Topic '{name}' already exists.");
        return Err(Refusal::new(Error::TopicAlreadyExists, why));
    }
    Ok(())
}

#[derive(Clone, Debug)]
pub enum Change {
    CreateGroups,
    /// Prepares for creates with so many shards together.
    Expect(u16),
    Create(Vec<Plan>),
    /// Fails as `Create` would.
    TryOut(Box<Plan>),
    Grow(String, u16),
    /// Fails as `Grow` would.
    TryGrowth(String, u16),
    NoteRefused(Name),
    Finish(StreamKey),
    /// Does nothing if the topic has changed since it had this key.
    Configure(StreamKey, Setup),
    Delete(String),
}

fn refusal_of(error: ClientError) -> Refusal {
    let is_full = |code: Code| code.limits_shards() || code == Code::StreamTooLarge;
    let kind = match (error.failure(), error.kind()) {
        (Some(Failure::Refused { code, .. }), _) if code.is_some_and(is_full) => {
            Error::PolicyViolation
        }
        (_, ErrorKind::AlreadyExists) => Error::TopicAlreadyExists,
        (_, ErrorKind::NotFound) => Error::UnknownTopicOrPartition,
        (_, ErrorKind::InvalidInput) => Error::InvalidRequest,
        (_, ErrorKind::LogFull) => Error::KafkaStorageError,
        _ => Error::RequestTimedOut,
    };
    Refusal::new(kind, error.to_string())
}

/// See [`Catalog::finder`].
pub struct Finder<'a> {
    catalog: &'a Catalog,
    topics: Arc<Topics>,
    is_confirmed: Option<bool>,
}

impl Finder<'_> {
    /// Reads the catalog, unless that was tried. Returns the list, and whether it is confirmed.
    pub async fn confirm(&mut self) -> (&Topics, bool) {
        if self.is_confirmed.is_none() {
            self.is_confirmed = Some(self.catalog.confirmed().await.is_some());
            self.topics = self.catalog.known();
        }
        (&self.topics, self.is_confirmed == Some(true))
    }

    /// The error is `UNKNOWN_TOPIC_OR_PARTITION`, or else one that clients retry.
    pub async fn find(&mut self, stream: Name) -> Result<Arc<Topic>, Error> {
        if let Some(topic) = self.topics.by_stream.get(&stream) {
            return Ok(topic.clone());
        }
        let (topics, is_confirmed) = self.confirm().await;
        let lacking = match is_confirmed {
            true => Error::UnknownTopicOrPartition,
            false => Error::NotLeaderOrFollower,
        };
        topics.by_stream.get(&stream).cloned().ok_or(lacking)
    }
}
