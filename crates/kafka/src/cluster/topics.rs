//! The topics of the cluster: its streams, as the catalog lists them.
//!
//! The list may lag, so a topic is unknown only after a confirmed read of the catalog. A stream's
//! name has `_-` for each dot of its topic. The stream of the groups is no topic.

use crate::errors::{Error, Refusal};
use crate::groups::Place;
use crate::limits::ELECTION_WAIT;
use millrace_client::Failure;
use millrace_client::driver::{
    ClientError, Credentials, ErrorKind, Retention, Streams, StreamsConfig,
};
use millrace_client::streams::default_entry;
use millrace_wire::catalog::Entry;
use millrace_wire::code::Code;
use millrace_wire::cursors::Name;
use millrace_wire::membership::facts::TrimLimits;
use millrace_wire::streams::{DEFAULT, DEFAULT_ID, DOT, KAFKA_GROUPS, StreamKey, stream_name};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::sync::{Mutex, watch};
use uuid::Uuid;

/// How long each step of a change is tried. Most clients wait for 30 s.
const CHANGE_TIME: Duration = Duration::from_secs(10);

#[derive(Debug, PartialEq, Eq)]
pub struct Topic {
    /// With dots.
    pub name: String,
    /// Some clients fail every record once it changes, so only other logs may change it.
    pub id: Uuid,
    pub key: StreamKey,
    pub logs: Vec<Option<u16>>,
    pub retention: TrimLimits,
}

impl Topic {
    fn of(entry: Entry) -> Topic {
        let numbers = entry
            .logs
            .iter()
            .map(|it| u64::from(it.unwrap_or(u16::MAX)));
        // FNV-1a. Its result is never one of the small ids that Kafka reserves.
        let step = |hash: u64, log: u64| (hash ^ log).wrapping_mul(0x100_0000_01b3);
        let hash = numbers.fold(0xcbf2_9ce4_8422_2325, step) | 1 << 63;
        Topic {
            name: entry.key.name.as_str().replace(DOT, "."),
            id: Uuid::from_u64_pair(entry.key.id, hash),
            key: entry.key,
            logs: entry.logs,
            retention: entry.retention,
        }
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

    pub fn partition_of(&self, place: Place) -> Option<i32> {
        let found = self.logs.iter().position(|it| *it == Some(place.log));
        found
            .filter(|_| place.stream == self.key.id)
            .map(|it| it as i32)
    }
}

/// The stream that a topic is.
pub fn stream_of(topic: &str) -> Result<Name, Refusal> {
    let is_reserved = topic.contains(DOT) || [".", "..", KAFKA_GROUPS].contains(&topic);
    stream_name(topic).filter(|_| !is_reserved).ok_or_else(|| {
        let why = "a topic has up to 64 letters, digits, dots, _ and -, and a dot counts twice. It \
                   is no number and has no `_-`; fix: choose another name";
        Refusal::new(Error::InvalidTopicException, why)
    })
}

/// One version of the list.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Topics {
    pub by_stream: BTreeMap<Name, Arc<Topic>>,
    pub groups: Option<Arc<Topic>>,
}

impl Topics {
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
        let config = config.timeout(time).connect_timeout(time);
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
        let entries = streams.table().await?.entries;
        *kept = Some(streams);
        let mut topics = Topics::default();
        // A later entry for `default` replaces the first.
        let all = [default_entry(self.default_shards)]
            .into_iter()
            .chain(entries);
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
        if let Change::Create(name, ..) = &change {
            check_is_new(*name, before)?;
        }
        let streams = self
            .connect(StreamsConfig::new(), CHANGE_TIME)
            .await
            .map_err(refusal_of)?;
        // Topics must not take the last free log, or no group could ever begin.
        if before.groups.is_none() && matches!(change, Change::Create(..) | Change::CreateGroups) {
            streams
                .create(KAFKA_GROUPS, 1, Retention::new())
                .await
                .map_err(refusal_of)?;
        }
        let done = match change {
            Change::CreateGroups => Ok(()),
            Change::Create(name, shards, limits) => streams
                .create(name.as_str(), shards, limits)
                .await
                .map(drop),
            Change::Set(name, limits) => streams.set(name.as_str(), limits).await.map(drop),
            Change::Delete(name) => streams.delete(name.as_str()).await,
        };
        done.map_err(refusal_of)
    }
}

/// Creating a stream may be repeated, but creating a topic may not.
pub fn check_is_new(name: Name, topics: &Topics) -> Result<(), Refusal> {
    if topics.by_stream.contains_key(&name) || name.as_str() == DEFAULT {
        let why = format!(
            "Topic '{}' already exists.",
            name.as_str().replace(DOT, ".")
        );
        return Err(Refusal::new(Error::TopicAlreadyExists, why));
    }
    Ok(())
}

#[derive(Clone, Copy, Debug)]
pub enum Change {
    CreateGroups,
    Create(Name, u16, Retention),
    Set(Name, Retention),
    Delete(Name),
}

fn refusal_of(error: ClientError) -> Refusal {
    let is_full = |code| matches!(code, Some(Code::PoolFull | Code::StreamTooLarge));
    let kind = match (error.failure(), error.kind()) {
        (Some(Failure::Refused { code, .. }), _) if is_full(*code) => Error::PolicyViolation,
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_topic_has_one_stream_and_a_stream_one_topic() {
        for topic in ["orders.v1", "a_.b", "a.-b", "_..-", "1.5"] {
            assert_eq!(stream_of(topic).unwrap().as_str().replace(DOT, "."), topic);
        }
        let long = "a.".repeat(22);
        for topic in ["", "a_-b", "12", "a b", "é", "..", KAFKA_GROUPS, &long] {
            assert!(stream_of(topic).is_err(), "{topic}");
        }
    }
}
