//! Who is at the other end of a connection, and what that caller may do.
//!
//! The cores allow the port everything. So every request is checked here, by the node's own rules.
//! A token arrives as the password of SASL PLAIN. Without one, a certificate or `anonymous` counts.

use crate::cluster::topics::{Finder, Topic, stream_of};
use crate::errors::{Error, Refusal};
use crate::lock;
use crate::port::{Shared, Worker};
use crate::requests::partitions::Questions;
use crate::throttle::Kind;
use kafka_protocol::protocol::StrBytes;
use millrace_node::security::{Need, Pass};
use millrace_wire::code::Code;
use millrace_wire::cursors::Name;
use millrace_wire::names::{StreamName, cursor_of_group};
use millrace_wire::streams::DEFAULT;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex};

/// With these errors, a client names another cause or none, or waits in silence. So `status` tells.
const MISLEADING: [Error; 4] = [
    Error::TransactionalIdAuthorizationFailed,
    Error::UnsupportedVersion,
    Error::InvalidConfig,
    Error::UnknownTopicOrPartition,
];

pub struct Caller {
    pub worker: Arc<Worker>,
    pub address: SocketAddr,
    pub questions: Mutex<Questions>,
    pass: Mutex<Pass>,
}

/// What a caller wants of a topic.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Right {
    Append,
    Read,
    /// Any of those, or the right to give orders.
    See,
}

/// Why a login has failed.
pub enum Rejection {
    Wrong(String),
    /// A failed login is final for clients. So this one must only lose its connection.
    TooEarly,
}

impl Caller {
    pub fn new(worker: Arc<Worker>, address: SocketAddr, pass: Pass) -> Caller {
        let pass = Mutex::new(pass);
        Caller {
            worker,
            address,
            questions: Mutex::default(),
            pass,
        }
    }

    pub fn has(&self, need: Need) -> bool {
        lock(&self.pass).has(self.worker.shared.board.security(), need)
    }

    /// As [`Caller::has`], but it is counted, and a denial has its cause and fix.
    pub fn check(&self, need: Need) -> Result<(), String> {
        let checked = lock(&self.pass).check(self.worker.shared.board.security(), need);
        checked.map_err(|denial| denial.to_string())
    }

    /// Takes the message of RFC 4616: two names, which are ignored, and the password.
    pub fn log_in(&self, message: &[u8]) -> Result<(), Rejection> {
        let Some(token) = message.splitn(3, |it| *it == 0).nth(2) else {
            return Err(Rejection::Wrong(
                "the message is not one of SASL PLAIN".to_owned(),
            ));
        };
        let mut pass = lock(&self.pass);
        pass.show_token(token.trim_ascii());
        match pass.check(self.worker.shared.board.security(), Need::Any) {
            Ok(()) => Ok(()),
            Err(denial) if denial.on_wire().0 == Code::TokensUnknown => Err(Rejection::TooEarly),
            Err(denial) if denial.on_wire().0 == Code::WrongToken => Err(Rejection::Wrong(
                "WrongToken: the token is unknown, revoked or expired; fix: use the whole token \
                 as the SASL password, or make another with `millrace token new`"
                    .to_owned(),
            )),
            Err(denial) => Err(Rejection::Wrong(denial.to_string())),
        }
    }
}

/// One request's caller, with the fields of its header.
pub struct Asked {
    pub caller: Arc<Caller>,
    pub version: i16,
    pub client_id: StrBytes,
}

impl Asked {
    pub fn worker(&self) -> &Arc<Worker> {
        &self.caller.worker
    }

    pub fn shared(&self) -> &Arc<Shared> {
        &self.caller.worker.shared
    }

    /// Logs a refusal that a person must act on, and returns it.
    pub fn refuse(&self, refusal: Refusal) -> Refusal {
        let kind = Kind::Refused(refusal.error.code());
        if !refusal.why.is_empty() && self.shared().may_log(kind, &refusal.why) {
            let (address, client) = (self.caller.address, &*self.client_id);
            let client = String::from_iter(client.chars().take(100));
            let (error, why) = (refusal.error, &refusal.why);
            tracing::warn!(%address, ?client, ?error, "refused a Kafka client: {why}");
            if MISLEADING.contains(&error) {
                let said = format!("{client:?} at {}: {why}", address.ip());
                self.shared().board.kafka().note_refusal(said);
            }
        }
        refusal
    }

    pub fn need(&self, need: Need, error: Error) -> Result<(), Refusal> {
        // A pass remembers each read that it has granted, so only a denial goes through `check`.
        if self.caller.has(need) {
            return Ok(());
        }
        self.caller
            .check(need)
            .map_err(|why| self.refuse(Refusal::new(error, why)))
    }

    /// In `default`, a right may cover only some shards. Without a partition, any one is enough.
    pub fn has(&self, right: Right, stream: Name, partition: Option<i32>) -> bool {
        let has = |need| self.caller.has(need);
        let has_shard = |need: fn(Option<u16>) -> Need| {
            let mut shards = 0..self.shared().config.cluster.shards;
            let is_meant = |shard| partition.is_none_or(|it| it == i32::from(shard));
            stream.as_str() == DEFAULT && shards.any(|it| is_meant(it) && has(need(Some(it))))
        };
        match right {
            Right::Append => has(Need::AppendTo(stream)) || has_shard(Need::Append),
            Right::Read => has(Need::ReadFrom(stream)) || has_shard(Need::Read),
            Right::See => {
                let mut rights = [Right::Read, Right::Append].into_iter();
                has(Need::Control) || rights.any(|it| self.has(it, stream, None))
            }
        }
    }

    pub fn allows(
        &self,
        right: Right,
        stream: Name,
        partition: Option<i32>,
    ) -> Result<(), Refusal> {
        match right {
            _ if self.has(right, stream, partition) => Ok(()),
            Right::Append => self.need(Need::AppendTo(stream), Error::TopicAuthorizationFailed),
            Right::Read => self.need(Need::ReadFrom(stream), Error::TopicAuthorizationFailed),
            // Producers and consumers both begin with such a request.
            Right::See => self.caller.check(Need::ReadFrom(stream)).map_err(|why| {
                let stream = StreamName::from(stream);
                let why = format!("{why}; a producer's token needs --append={stream} instead");
                self.refuse(Refusal::new(Error::TopicAuthorizationFailed, why))
            }),
        }
    }

    /// A topic on which the caller has a right. Whether another one exists is not told.
    pub async fn topic(
        &self,
        finder: &mut Finder<'_>,
        name: &str,
        right: Right,
    ) -> Result<Arc<Topic>, Refusal> {
        let stream = stream_of(name).map_err(|_| Error::UnknownTopicOrPartition)?;
        self.allows(right, stream.stored(), None)?;
        Ok(finder.find(stream.stored()).await?)
    }

    /// A group is a cursor to the rules.
    pub fn allows_group(&self, group: &str) -> Result<(), Error> {
        let cursor = cursor_of_group(group);
        let need = Need::Cursor(Some(cursor));
        if self.caller.has(need) || self.caller.check(need).is_ok() {
            return Ok(());
        }
        // Any other name would need quotes in a shell.
        let typed = StreamName::new(group).map_or(cursor.as_str(), |_| group);
        let flag = format!("--cursors={typed}");
        let why =
            format!("it may not use the group {group:.100}; fix: give it a token made with {flag}");
        Err(self
            .refuse(Refusal::new(Error::GroupAuthorizationFailed, why))
            .error)
    }
}
