//! The types that a sender exchanges with the thread that does its I/O.
//!
//! They are plain data: requests, outcomes, actions and the link's state. Read `sender.rs` first.

use super::super::http::Answer;
use super::super::verdict::Loss;
use millrace_engine::link::LinkStatus;
use std::collections::BTreeSet;

/// A pending reference of a ring.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Reference {
    /// The sequence number in the ring, by which the reference is settled.
    pub sequence: u64,
    /// Time of the record.
    pub time: u64,
    /// Labels changed; otherwise the record was written.
    pub update: bool,
}

/// What can be set for a task.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Settings {
    /// 0: no limit.
    pub max_bytes_per_s: u64,
    /// For tests only: takes every 409 as delivered, and so loses records after a cut connection.
    pub trust_409: bool,
}

/// What a request is for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// Ask which records the target has: query from the first time to the last, and compare the
    /// values. A killed target may list a half-written record as complete. A few pages are enough,
    /// see [`Reply::Listed`]. A failed page counts as no response.
    Ask,
    /// Write whole records with their current labels.
    Write,
    /// Update labels.
    Update,
    /// Create the bucket. There are no times.
    CreateBucket,
    /// Ask how long the target has been running. There are no times.
    Uptime,
    /// Ask whether the target still lists records: as [`Kind::Ask`], but compare no values.
    Check,
}

/// A request for records of one entry.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Request {
    /// What it is for.
    pub kind: Kind,
    /// Where the records are in this node's bucket.
    pub entry: String,
    /// The number of `/resent` suffixes on the entry name at the target.
    pub resent: u32,
    /// The records, in ascending order. Send as many of them, from the first, as fit.
    pub times: Vec<u64>,
    /// Bytes of values to send at most, unless the first record is larger.
    pub bytes_most: u64,
}

impl Request {
    /// The entry at the target, without the prefix of the task.
    pub fn target_entry(&self) -> String {
        self.entry.clone() + &"/resent".repeat(self.resent as usize)
    }
}

/// What to do next.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Next {
    /// Send this, then call [`Sender::finish`](super::Sender::finish).
    Send(Request),
    /// Nothing before this time.
    Wait(u64),
}

/// What came back for a request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Reply {
    /// The target's response. [`Kind::Ask`] gets this only if the target refuses the query; 404
    /// then means that the entry does not exist.
    Answer(Answer),
    /// No response arrived. Holds the reason: no connection, time-out, TLS error.
    Nothing(String),
    /// The reply to [`Kind::Ask`]: the record times that the target listed. The list is complete up
    /// to `through`. That is the last time requested or, if the thread stopped early, the last time
    /// listed.
    Listed {
        /// Times at which the target has the same value as this node, in any order.
        times: Vec<u64>,
        /// Times at which the target has a different value.
        others: Vec<u64>,
        /// Later records are asked about again.
        through: u64,
    },
    /// The reply to [`Kind::Uptime`], in whole seconds.
    Uptime(u64),
    /// The request was not sent: each of its records is in [`Report::lost`].
    Unsent,
    /// The request was not sent, because a record is currently unreadable on this node. Holds the
    /// reason. The record's entry waits.
    Unread(String),
}

impl Reply {
    /// If this answers a query for the `asked` times: those that it covers, and the times at which
    /// the target has the same value and another one.
    pub(super) fn listing<'a>(&self, asked: &'a [u64]) -> Option<(&'a [u64], [BTreeSet<u64>; 2])> {
        let (lists, through) = match self {
            Reply::Listed {
                times,
                others,
                through,
            } => ([&times[..], others], *through),
            Reply::Answer(answer) if answer.status == 404 => ([&[][..]; 2], u64::MAX),
            _ => return None,
        };
        // Each query covers at least its first record, so no record is queried forever.
        let covered = asked.partition_point(|time| *time <= through).max(1);
        let sets = lists.map(|times| times.iter().copied().collect());
        Some((&asked[..covered.min(asked.len())], sets))
    }
}

/// What became of a request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Report {
    /// What came back.
    pub reply: Reply,
    /// How many of the request's records, counted from the first, were sent or are in `lost`.
    pub taken: usize,
    /// Records that could not be sent: retention trimmed them, or no header can carry them.
    pub lost: Vec<Lost>,
    /// Bytes of the body.
    pub bytes: u64,
}

/// A record that will never be delivered.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Lost {
    /// Time of the record.
    pub time: u64,
    /// The cause under which the loss is counted.
    pub cause: Loss,
    /// The explanation for the operator.
    pub why: String,
}

/// What became of records, each counted once.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Counts {
    /// Stored whole at the target.
    pub delivered: u64,
    /// Of these, stored under `ENTRY/resent`: warn and say where.
    pub resent: u64,
    /// Labels updated.
    pub updated: u64,
    /// The target has other values under their times: warn and advise to set `prefix`.
    pub conflicts: u64,
}

/// What to do after a request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Action {
    /// Take these references out of the ring of the entry.
    Settle {
        /// The entry whose ring has the references.
        entry: String,
        /// The references' sequence numbers, in any order.
        sequences: Vec<u64>,
    },
    /// Add to the counters of the entry.
    Count {
        /// The entry whose counters grow.
        entry: String,
        /// What to add.
        counts: Counts,
    },
    /// Count a loss, and log it.
    Lose {
        /// The entry of the lost record.
        entry: String,
        /// The record and the cause.
        lost: Lost,
    },
    /// Queue again what the target has acknowledged and may have forgotten.
    Requeue {
        /// The entry of the records.
        entry: String,
        /// The times of the records.
        times: Vec<u64>,
        /// Their label updates; otherwise the records.
        update: bool,
    },
    /// Read the token file again before the next request.
    ReadToken,
}

/// The state of a link.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Status {
    /// The status that `millrace forward list` shows.
    pub word: LinkStatus,
    /// When `word` last changed.
    pub since: u64,
    /// What went wrong, in the target's or the network's own words.
    pub cause: String,
    /// What to do about it.
    pub fix: &'static str,
}
