//! The interface between a session and its driver: events, actions and failures.
//!
//! The driver owns the sockets and the clock. It performs every [`Action`], reports every
//! [`Event`], and calls again at the session's timeout. Times are microseconds since the Unix
//! epoch: the wall clock at the start, advanced by the monotonic clock.

use bytes::Bytes;
use core::fmt;
use millrace_wire::body::{Body, MetadataOk};
use millrace_wire::catalog::Entry;
use millrace_wire::code::Code;
use millrace_wire::types::{ConnectionId, Time};

/// What a driver reports to its session.
#[derive(Clone, Debug)]
pub enum Event {
    /// A requested connection is established.
    Connected(ConnectionId),
    /// A connection closed or failed to open, with a short reason.
    Lost(ConnectionId, String),
    /// A whole frame arrived.
    Frame {
        /// On which connection.
        connection: ConnectionId,
        /// The request that it answers.
        correlation: u64,
        /// The decoded body; the driver has checked its CRC.
        body: Body,
        /// What followed the body.
        payload: Bytes,
    },
    /// The deadline from `poll_timeout` has passed.
    Tick,
}

/// What a driver is to do.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Action {
    /// Open a connection, then report `Connected` or `Lost`.
    Connect {
        /// Names the connection in later events. A session never uses a number twice.
        connection: ConnectionId,
        /// Host and port.
        address: String,
    },
    /// Send a frame. Frames on one connection must be sent in the order of their actions.
    Send {
        /// On which connection.
        connection: ConnectionId,
        /// Header and typed body.
        head: Vec<u8>,
        /// What follows them.
        payload: Bytes,
    },
    /// Close a connection. The driver need not report further events for it.
    Close(ConnectionId),
}

/// A client's side of the protocol without sockets and clock: events in, actions out.
pub trait Session {
    /// Takes in an event.
    fn handle(&mut self, now: Time, event: Event);

    /// More bytes of a frame have arrived, but not all. Call it at intervals of at most 100 ms
    /// while that goes on, or the session takes a slow line for a dead one.
    fn receiving(&mut self, _now: Time, _connection: ConnectionId) {}

    /// The next thing to do.
    fn poll_action(&mut self) -> Option<Action>;

    /// When to call again with `Tick`, if nothing happens before.
    fn poll_timeout(&self) -> Option<Time>;

    /// The cluster's metadata, once received.
    fn cluster(&self) -> Option<&MetadataOk>;

    /// The fatal error, if a node refused the session outright.
    fn fatal(&self) -> Option<&Failure>;

    /// The latest connection problem, for error messages. May be empty.
    fn problem(&self) -> &str;

    /// The session's stream, if it has gained shards that the session lacks.
    #[doc(hidden)]
    fn outgrown(&self) -> Option<&Entry> {
        None
    }

    /// Takes that stream's newer entry. The new shards follow with the next metadata.
    #[doc(hidden)]
    fn grow(&mut self, _now: Time, _entry: Entry) {}
}

/// Why a request failed, with the details of each case.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Failure {
    /// A node refused the request, and a retry would not help. A refused record is not in the log.
    Refused {
        /// The code; none if this version does not know its number.
        code: Option<Code>,
        /// The error's two detail values. Their meaning depends on the code.
        details: [u64; 2],
    },
    /// Timed out before a node accepted the record. The record is not in the log.
    NotTaken {
        /// The error code of the last refusal, if there was one.
        code: Option<Code>,
        /// The error's two detail values. Their meaning depends on the code.
        details: [u64; 2],
        /// The connection problem, if that was the cause.
        problem: String,
    },
    /// Timed out without a response, or the node does not know the outcome. The record is in the
    /// log once or not at all.
    Unknown,
    /// A transaction that no batch can hold, or a record that none can hold even compressed.
    TooLarge {
        /// Bytes of the record as encoded.
        bytes: usize,
        /// Bytes that a record may have.
        most: usize,
        /// Whether the limit comes from the producer's setting instead of the cluster.
        is_own: bool,
    },
    /// A key, label name or label value exceeds 65,535 bytes, or there are over 65,535 labels.
    FieldTooLong,
    /// A shard that the cluster does not have.
    NoSuchShard {
        /// The shard that was asked for.
        shard: u16,
        /// How many there are.
        shards: usize,
    },
    /// Not sent, because an earlier record failed and `stop_at_failure` is set.
    Stopped,
    /// A node of another cluster answered.
    OtherCluster {
        /// The cluster that the session was using.
        known: u32,
        /// The cluster of the node that answered.
        found: u32,
    },
    /// The last record that the reader read is no longer in the log.
    Truncated {
        /// The offset to `seek` to. From here on, the log may differ from what the reader read.
        last_common: u64,
    },
    /// What was asked for lies outside the log.
    OutOfRange {
        /// The offset asked for.
        offset: u64,
        /// First offset kept.
        start: u64,
        /// Offset after the last record.
        end: u64,
    },
    /// The node sent a batch that cannot be read.
    Damaged {
        /// Where the batch was expected.
        offset: u64,
        /// What is wrong with it.
        what: &'static str,
    },
}

impl Failure {
    /// Whether the request may have taken effect despite the failure.
    pub fn is_unknown(&self) -> bool {
        *self == Failure::Unknown
    }

    /// Whether it is an outage, which may end by itself.
    pub(crate) fn may_pass(&self) -> bool {
        matches!(self, Failure::NotTaken { .. } | Failure::Unknown)
    }

    pub(crate) fn refused(code: Code) -> Failure {
        Failure::Refused {
            code: Some(code),
            details: [0; 2],
        }
    }

    /// The failure of a request whose answer is missing, or of the wrong type.
    pub(crate) fn of(outcome: Result<Body, Failure>) -> Failure {
        outcome.err().unwrap_or(Failure::refused(Code::Unsupported))
    }

    /// The code of a final refusal.
    pub(crate) fn code(&self) -> Option<Code> {
        match self {
            Failure::Refused { code, .. } => *code,
            _ => None,
        }
    }
}

impl core::error::Error for Failure {}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Failure::Refused {
                code: Some(code),
                details,
            } => f.write_str(&code.explain(*details)),
            Failure::Refused { code: None, .. } => f.write_str(
                "refused with a code that this version does not know; \
                 fix: use a client of the node's version",
            ),
            Failure::NotTaken {
                code: Some(code @ Code::EndUnconfirmed),
                problem,
                ..
            } => write!(f, "{}: {problem}; fix: {}", code.text(), code.fix()),
            // After `NotPrimary` a producer tries to reach the primary cluster. If there is a
            // connection problem, that is the real cause, and the next arm reports it.
            Failure::NotTaken {
                code: Some(code),
                details,
                problem,
            } if *code != Code::NotPrimary || problem.is_empty() => {
                write!(f, "timed out; last error: {}", code.explain(*details))
            }
            Failure::NotTaken { problem, .. } => write!(
                f,
                "timed out before any node accepted the request: {}; fix: check that the nodes \
                 run and can be reached",
                if problem.is_empty() {
                    "no leader is known"
                } else {
                    problem
                }
            ),
            Failure::Unknown => f.write_str(&Code::Unknown.explain([0; 2])),
            other => other.fmt_local(f),
        }
    }
}

impl Failure {
    /// Formats failures that the client detected itself.
    fn fmt_local(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Failure::TooLarge {
                bytes,
                most,
                is_own,
            } => {
                let setting = if *is_own {
                    "max_batch_bytes of the producer"
                } else {
                    "link.max_batch_bytes on all nodes"
                };
                write!(
                    f,
                    "the record or transaction takes {bytes} bytes, at most {most} fit a batch \
                     here; fix: make it smaller or raise {setting}"
                )
            }
            Failure::FieldTooLong => f.write_str(
                "a key, a label or the number of labels is above 65,535; fix: put it in the value",
            ),
            Failure::NoSuchShard { shard, shards } => write!(
                f,
                "shard {shard} is not below {shards}, the stream's number of shards; \
                 fix: choose another one"
            ),
            Failure::Stopped => f.write_str(
                "not sent, because an earlier record failed; fix: resolve that \
                             failure first",
            ),
            Failure::OtherCluster { known, found } if known == found => write!(
                f,
                "two different clusters answer with the id {known}: one was restored, recovered, \
                 or founded anew on empty disks; fix: stop the one that you have given up, and \
                 restart this client with only the nodes of the other"
            ),
            Failure::OtherCluster { known, found } => write!(
                f,
                "a node of cluster {found} answered, not of cluster {known}; \
                 fix: correct the addresses, and restart this client"
            ),
            Failure::Truncated { last_common } => write!(
                f,
                "records already read were truncated from this node's log, which differs from \
                 {last_common} on; fix: discard the records from that offset on, then seek to \
                 it (`millrace read --shard N --from {last_common}`)"
            ),
            Failure::OutOfRange { offset, start, end } => write!(
                f,
                "offset {offset} is not in the log, which holds {start} to {end}; \
                 fix: seek to one in between{}",
                if offset < start {
                    ", or set skip_missed"
                } else {
                    ""
                }
            ),
            Failure::Damaged { offset, what } => write!(
                f,
                "the batch at offset {offset} cannot be read: {what}; \
                 fix: read it at another node, or with a newer client"
            ),
            _ => unreachable!("the others are written by fmt"),
        }
    }
}
