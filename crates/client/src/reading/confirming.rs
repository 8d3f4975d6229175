//! Asks the node that takes a log's appends where the log ends, for a reader with default settings.
//!
//! The reader gets its records from any node, and that node's end may be stale. So before it
//! reports the end, it asks the leader, in a star the primary's, for an end that a majority
//! confirms. Two kinds of node need no majority, because no other node can take their appends: the
//! origin of a log in a mesh, and the leader of a set without elections.
//!
//! A secondary may hold other records than the primary at the same offsets. So the primary also
//! checks the reader's last batch. `shard.rs` sends the requests, and waits for missing records.

use super::ReaderOptions;
use super::begin::Mark;
use super::hubs::Hubs;
use super::locating::Locating;
use crate::event::Failure;
use crate::hub::Answer;
use crate::hub::routes::Refusal;
use millrace_wire::body::{Body, CONFIRMED, Read};
use millrace_wire::code::{Code, Retry};
use millrace_wire::types::{ConnectionId, NodeId, Offset, ReadLevel, Time};

/// What follows from an answer.
#[derive(Debug)]
pub(super) enum Progress {
    AskNext,
    /// The same request may succeed later.
    Refused(Refusal),
    /// Every acknowledged record lies below this offset.
    Confirmed(Offset),
    Failed(Failure),
}

/// See the module.
#[derive(Debug)]
pub(super) struct Confirming {
    locating: Locating,
    /// The level of the last request.
    level: u8,
    /// The end of the reader's last batch, unless it has read none.
    last_batch: Option<Mark>,
    /// The connection to a fixed leader that lacks its majority.
    sole_leader: Option<ConnectionId>,
    /// When the reader stops waiting, and first returns the records that it can get.
    pub postponed_at: Option<Time>,
}

impl Confirming {
    pub fn new(last_batch: Option<Mark>, postponed_at: Option<Time>) -> Confirming {
        Confirming {
            locating: Locating::ends(None),
            level: CONFIRMED,
            last_batch,
            sole_leader: None,
            postponed_at,
        }
    }

    /// The next request and its connection. Starts searching or connecting if there is none.
    pub fn request(
        &mut self,
        hubs: &mut Hubs,
        now: Time,
        options: &ReaderOptions,
    ) -> Option<(ConnectionId, Body)> {
        let hub = hubs.of_appends(now);
        let cluster = hub.routes.cluster()?;
        let is_mesh = cluster.default_read_level == ReadLevel::Local.number();
        let connection = if is_mesh {
            let origin = options.origin.unwrap_or(cluster.origin);
            hub.connection(now, NodeId(origin.0), options.shard)?
        } else {
            hub.leader(now, options.shard)?
        };
        self.level = if is_mesh {
            ReadLevel::Local.number()
        } else if self.sole_leader == Some(connection) {
            ReadLevel::Committed.number()
        } else {
            CONFIRMED
        };
        let body = self.locating.request(self.level).unwrap_or_else(|| {
            let (offset, last_epoch) = self.last_batch.expect("only the check is left");
            Body::from(Read {
                offset,
                max_bytes: 1,
                wait_ms: 0,
                level: ReadLevel::Committed.number(),
                last_epoch,
            })
        });
        Some((connection, body))
    }

    /// Takes in the answer that came on this connection.
    pub fn answer(
        &mut self,
        hubs: &mut Hubs,
        now: Time,
        connection: ConnectionId,
        answer: &Answer,
    ) -> Progress {
        let is_check = self.locating.request(self.level).is_none();
        match answer {
            Answer::Ok(body, payload) => {
                if !is_check && !self.locating.answered(body, payload) {
                    return Progress::Failed(Failure::refused(Code::Unsupported));
                }
            }
            Answer::Refused(refusal) => {
                let is_answer = if is_check {
                    let codes = [
                        Code::Timeout,
                        Code::OutOfRange,
                        Code::BlocksDamaged,
                        Code::Compacted,
                    ];
                    refusal.code.is_some_and(|code| codes.contains(&code))
                } else {
                    self.locating
                        .refused(self.level, refusal.code, refusal.details)
                };
                if !is_answer {
                    return self.refused(hubs, now, connection, refusal);
                }
            }
        }
        let has_end = self.locating.request(self.level).is_none();
        let needs_check = !is_check && hubs.are_two() && self.last_batch.is_some();
        if has_end && !needs_check {
            Progress::Confirmed(self.locating.ends.readable)
        } else {
            Progress::AskNext
        }
    }

    fn refused(
        &mut self,
        hubs: &mut Hubs,
        now: Time,
        connection: ConnectionId,
        refusal: &Refusal,
    ) -> Progress {
        let (code, details) = (refusal.code, refusal.details);
        match code {
            // Only the leader of a set without elections sends this code.
            Some(Code::NoMajority) if self.level == CONFIRMED => {
                self.sole_leader = Some(connection);
                Progress::AskNext
            }
            Some(Code::NotPrimary) => {
                hubs.dial_primary(now);
                Progress::Refused(*refusal)
            }
            Some(Code::Truncated) => Progress::Failed(Failure::Truncated {
                last_common: details[0],
            }),
            _ if refusal.retry == Retry::Final => {
                Progress::Failed(Failure::Refused { code, details })
            }
            _ => Progress::Refused(*refusal),
        }
    }
}
