//! The requests that the port offers, and the way from each one's bytes to those of its answer.
//!
//! A request that is not offered ends its connection, as in Kafka. Clients ask first, so only a
//! broken one sends it. One is offered only to be refused by name (`refused.rs`).

mod admin;
mod configs;
mod deletion;
mod fetch;
mod group_admin;
mod log_dirs;
pub mod login;
mod membership;
mod metadata;
mod metered;
mod offsets;
pub mod partitions;
mod positions;
pub mod produce;
mod refused;
mod work;

use crate::caller::Asked;
use crate::limits::ITEMS;
use bytes::Bytes;
use kafka_protocol::messages::{
    ApiKey, CreateTopicsRequest, DescribeConfigsRequest, JoinGroupRequest, SyncGroupRequest,
    TopicName,
};
use kafka_protocol::protocol::{Decodable, Encodable, StrBytes};
use std::borrow::Cow;
use tokio::sync::OwnedSemaphorePermit;
use work::Load;

/// Each request with its lowest and highest version.
const OFFERED: [(ApiKey, i16, i16); 30] = [
    // Without version 0, librdkafka 2.0 silently stops compressing. It never sends that version.
    (ApiKey::Produce, 0, 9),
    (ApiKey::Fetch, 4, 12),
    (ApiKey::ListOffsets, 1, 6),
    (ApiKey::Metadata, 0, 12),
    (ApiKey::OffsetCommit, 2, 8),
    (ApiKey::OffsetFetch, 1, 7),
    (ApiKey::FindCoordinator, 0, 3),
    (ApiKey::JoinGroup, 0, 7),
    (ApiKey::Heartbeat, 0, 4),
    (ApiKey::LeaveGroup, 0, 4),
    (ApiKey::SyncGroup, 0, 5),
    (ApiKey::DescribeGroups, 0, 5),
    (ApiKey::ListGroups, 0, 4),
    (ApiKey::SaslHandshake, 0, 1),
    (ApiKey::ApiVersions, 0, 3),
    (ApiKey::CreateTopics, 2, 7),
    (ApiKey::DeleteTopics, 1, 6),
    (ApiKey::DeleteRecords, 0, 2),
    (ApiKey::InitProducerId, 0, 4),
    (ApiKey::OffsetForLeaderEpoch, 2, 4),
    (ApiKey::DescribeConfigs, 1, 4),
    (ApiKey::AlterConfigs, 0, 2),
    (ApiKey::DescribeLogDirs, 1, 5),
    (ApiKey::SaslAuthenticate, 0, 2),
    (ApiKey::CreatePartitions, 0, 3),
    (ApiKey::DeleteGroups, 0, 2),
    (ApiKey::IncrementalAlterConfigs, 0, 1),
    (ApiKey::OffsetDelete, 0, 0),
    (ApiKey::DescribeCluster, 0, 0),
    (ApiKey::ConsumerGroupHeartbeat, 0, 1),
];

/// The first version of Produce with today's batches.
const FIRST_PRODUCE: i16 = 3;

/// The request with this number, if the port serves this version of it.
pub fn offered(number: i16, version: i16) -> Option<ApiKey> {
    let (key, least, most) = *OFFERED.iter().find(|it| it.0 as i16 == number)?;
    let least = if key == ApiKey::Produce {
        FIRST_PRODUCE
    } else {
        least
    };
    (least..=most).contains(&version).then_some(key)
}

/// Why a connection ends.
#[derive(Debug)]
pub enum Close {
    /// The client has gone, or knows what to do.
    Quietly,
    /// The cause and the fix, for the node's log.
    Because(Cow<'static, str>),
}

impl Close {
    pub fn because(why: impl Into<Cow<'static, str>>) -> Close {
        Close::Because(why.into())
    }

    pub fn malformed() -> Close {
        Close::because("a request is malformed, or names more than 16,384 items")
    }

    pub fn too_slow() -> Close {
        Close::because(
            "it is too slow, and others wait for its memory; fix: raise kafka.memory_bytes",
        )
    }

    fn too_much(key: ApiKey) -> Close {
        Close::because(format!(
            "its request {key:?} needs more memory than one request may have; fix: ask for fewer \
             topics or groups at once, or raise kafka.memory_bytes"
        ))
    }

    pub fn not_offered(number: i16, version: i16) -> Close {
        let name = ApiKey::try_from(number).map_or(number.to_string(), |it| format!("{it:?}"));
        Close::because(format!(
            "it sent version {version} of the request {name}, which this port does not offer; fix: \
             let the client ask for versions, or set its Kafka version to 2.1 or later"
        ))
    }

    /// `start` are the first bytes of the request.
    pub fn too_long(start: [u8; 6], most: usize) -> Close {
        Close::because(match start {
            [22, 3, ..] => "it speaks TLS, and this node has none; fix: set tls.mode".to_owned(),
            _ => format!(
                "it does not speak Kafka's protocol, or a request has more than {most} bytes; fix: \
                 check the port, the login, and max.request.size"
            ),
        })
    }
}

impl From<std::io::Error> for Close {
    fn from(_: std::io::Error) -> Close {
        Close::Quietly
    }
}

impl From<tokio::time::error::Elapsed> for Close {
    fn from(_: tokio::time::error::Elapsed) -> Close {
        Close::Quietly
    }
}

/// A request after its header.
pub struct Body {
    pub bytes: Bytes,
    /// Its memory, unless the connection's own is enough.
    pub room: Option<OwnedSemaphorePermit>,
}

/// A whole frame.
pub struct Answer {
    pub bytes: Vec<u8>,
    /// Its memory, if the request has reserved it.
    pub room: Option<OwnedSemaphorePermit>,
    /// Whether the connection goes on after it.
    pub then: Result<(), Close>,
}

/// What an answer needs of its request's header.
#[derive(Clone, Copy, Debug)]
pub struct Head {
    pub key: ApiKey,
    pub version: i16,
    pub correlation: i32,
}

impl Head {
    /// It books nothing, so it is only for a small request that does not wait.
    fn decode<T: Decodable>(self, mut body: Bytes) -> Result<T, Close> {
        T::decode(&mut body, self.version).map_err(|_| Close::malformed())
    }

    fn has_tags(self) -> bool {
        self.key.response_header_version(self.version) > 0
    }

    fn unfit(self, error: impl std::fmt::Display) -> Close {
        Close::because(format!("the answer to {self:?} is unfit: {error}"))
    }

    /// The length that the frame of this answer announces.
    fn len_of(self, body: &impl Encodable) -> Result<usize, Close> {
        let len = body.compute_size(self.version);
        Ok(4 + usize::from(self.has_tags()) + len.map_err(|it| self.unfit(it))?)
    }

    pub fn answer(self, body: &impl Encodable) -> Result<Answer, Close> {
        let len = self.len_of(body)?;
        let mut bytes = Vec::with_capacity(4 + len);
        bytes.extend((len as i32).to_be_bytes());
        bytes.extend(self.correlation.to_be_bytes());
        bytes.extend(self.has_tags().then_some(0));
        body.encode(&mut bytes, self.version)
            .map_err(|it| self.unfit(it))?;
        Ok(Answer {
            bytes,
            room: None,
            then: Ok(()),
        })
    }
}

/// Serves a request other than Produce and those of `login.rs`.
pub async fn answer(asked: &Asked, head: Head, body: Body) -> Result<Answer, Close> {
    macro_rules! serve {
        (@weigh) => { |_| Load::Usual };
        (@weigh $weigh:expr) => { $weigh };
        ($($key:ident => $handler:path $(where $weigh:expr)?,)*) => {
            match head.key {
                $(ApiKey::$key => {
                    let handle = |request| $handler(asked, request);
                    let work = work::serve(asked, head, body, serve!(@weigh $($weigh)?), handle);
                    Box::pin(work).await
                })*
                ApiKey::Fetch => fetch::answer(asked, head, body).await,
                other => unreachable!("{other:?} is served elsewhere"),
            }
        };
    }
    serve! {
        Metadata => metadata::metadata,
        DescribeCluster => metadata::describe_cluster,
        FindCoordinator => metadata::find_coordinator,
        InitProducerId => produce::init_producer_id,
        ListOffsets => positions::list_offsets,
        OffsetForLeaderEpoch => positions::end_of_epoch,
        JoinGroup => membership::join where |it: &mut JoinGroupRequest| {
            it.unknown_tagged_fields.clear();
            Load::HandedOver
        },
        SyncGroup => membership::sync where |it: &mut SyncGroupRequest| {
            it.unknown_tagged_fields.clear();
            Load::HandedOver
        },
        Heartbeat => membership::heartbeat,
        LeaveGroup => membership::leave,
        OffsetCommit => offsets::commit,
        OffsetFetch => offsets::fetch where |_| Load::Commits,
        OffsetDelete => offsets::delete,
        ListGroups => group_admin::list where |_| Load::Groups,
        DescribeGroups => group_admin::describe where |_| Load::Groups,
        DeleteGroups => group_admin::delete,
        CreateTopics => admin::create where |it: &mut CreateTopicsRequest| {
            Load::Settings(it.topics.len())
        },
        DeleteTopics => admin::delete,
        DescribeConfigs => configs::describe where |it: &mut DescribeConfigsRequest| {
            Load::Settings(it.resources.len())
        },
        AlterConfigs => configs::alter,
        IncrementalAlterConfigs => configs::alter_some,
        ConsumerGroupHeartbeat => refused::new_group_protocol,
        CreatePartitions => admin::grow,
        DeleteRecords => deletion::delete_records,
        DescribeLogDirs => log_dirs::describe,
    }
}

/// Refuses a request whose lists have these lengths, if they are too long together.
fn check_items(lengths: impl IntoIterator<Item = usize>) -> Result<(), Close> {
    let items: usize = lengths.into_iter().map(|len| len.max(1)).sum();
    (items <= ITEMS).then_some(()).ok_or(Close::malformed())
}

fn text(text: impl Into<String>) -> StrBytes {
    StrBytes::from_string(text.into())
}

fn topic_name(name: &str) -> TopicName {
    TopicName(text(name))
}

/// The code and the message of an outcome.
fn told<T>(outcome: &Result<T, crate::Refusal>) -> (i16, Option<StrBytes>) {
    let Err(refusal) = outcome else {
        return (0, None);
    };
    let why = Some(&*refusal.why).filter(|it| !it.is_empty());
    (refusal.error.code(), why.map(text))
}
