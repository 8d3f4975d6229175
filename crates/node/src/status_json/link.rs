//! One link in the status document: an element of `links` or `feeds`.
//!
//! The sending node measures everything here, the lag included.

use super::{CauseCode, Durations};
use serde::{Deserialize, Serialize};
use std::fmt;

/// A link on which a node sends the blocks of one log.
#[derive(Clone, Debug, PartialEq, Deserialize, Serialize)]
#[non_exhaustive]
pub struct Link {
    /// `replica` for a link to a follower, `mirror` for a feed.
    pub kind: String,
    /// The log's origin.
    pub origin: u32,
    /// The log's shard.
    pub shard: u16,
    /// The cluster of the receiver; only a feed has this key.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub cluster: Option<u32>,
    /// The receiving node.
    pub peer: u32,
    /// The state of the link.
    pub status: LinkState,
    /// Why the link is in this state; empty if nothing is wrong.
    pub cause: String,
    /// The cause for programs. Read it with [`Self::code`].
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) cause_code: Option<CauseCode>,
    /// The two copies differ at this block or before it.
    pub diverged_at: Option<u64>,
    /// Time since the state changed.
    pub since_ms: u64,
    /// The last error; empty if there was none.
    pub last_error: String,
    /// What the receiver lacks.
    pub lag: Lag,
    /// The credit on the present connection.
    pub credit: Credit,
    /// The end of the blocks that were sent.
    pub sent: u64,
    /// The end of the blocks that the receiver has acknowledged.
    pub matched: u64,
    /// CPU time since the start; not measured for a feed.
    pub cpu_s: Option<f64>,
    /// Traffic since the start; not measured for a feed.
    pub network: Option<Network>,
    /// Time from a block's append to its ack.
    pub lag_percentiles_us: LagPercentiles,
    /// The same times by size; `None` before the first.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub lag_times: Option<Durations>,
    /// Connections since the start.
    pub connections: u64,
    /// Bytes of blocks sent since the start.
    pub sent_bytes: u64,
    /// Bytes that wait in the connection's queue.
    pub queued_bytes: u64,
}

/// The state of a link, or of a task that forwards records.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum LinkState {
    /// Sends whatever is new.
    Replicating,
    /// The receiver has granted no more credit.
    WaitingForCredit,
    /// Connected, but sends nothing.
    Paused,
    /// Has no connection.
    Disconnected,
    /// A name that a later version has added.
    #[serde(untagged)]
    Other(String),
}

impl fmt::Display for LinkState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.serialize(f)
    }
}

/// What the receiver of a link lacks.
#[derive(Clone, Copy, Debug, PartialEq, Deserialize, Serialize)]
#[non_exhaustive]
pub struct Lag {
    /// In records.
    pub records: u64,
    /// In bytes, if known.
    pub bytes: Option<u64>,
    /// Age of the oldest record that it lacks, if known.
    pub seconds: Option<f64>,
}

impl Lag {
    /// Whether the receiver lacks a record that is older than `seconds`, or of unknown age.
    pub fn exceeds(&self, seconds: f64) -> bool {
        self.records > 0 && self.seconds.is_none_or(|age| age > seconds)
    }
}

/// A sender's account of the credit on its present connection.
#[derive(Clone, Copy, Debug, PartialEq, Deserialize, Serialize)]
#[non_exhaustive]
pub struct Credit {
    /// Records that it may still send.
    pub records: u64,
    /// Bytes that it may still send.
    pub bytes: u64,
    /// What it has sent.
    pub used: Units,
    /// What the receiver has granted so far.
    pub limit: Units,
}

/// An amount of credit.
#[derive(Clone, Copy, Debug, PartialEq, Deserialize, Serialize)]
#[non_exhaustive]
pub struct Units {
    /// In records.
    pub records: u64,
    /// In bytes.
    pub bytes: u64,
}

/// Bytes of the frames about one log, headers included.
#[derive(Clone, Copy, Debug, PartialEq, Deserialize, Serialize)]
#[non_exhaustive]
pub struct Network {
    /// Queued for the peer.
    pub sent_bytes: u64,
    /// Received from the peer.
    pub received_bytes: u64,
}

/// The distribution of a link's lag since the start, in microseconds.
#[derive(Clone, Copy, Debug, PartialEq, Deserialize, Serialize)]
#[non_exhaustive]
pub struct LagPercentiles {
    /// The median.
    pub p50: u64,
    /// The 95th percentile.
    pub p95: u64,
    /// The 99th percentile.
    pub p99: u64,
    /// The number of blocks measured.
    pub count: u64,
}

impl Link {
    /// The cause for programs.
    pub fn code(&self) -> CauseCode {
        self.cause_code.unwrap_or(CauseCode::Other)
    }

    /// The origin and shard of the link's log.
    pub fn log(&self) -> (u32, u16) {
        (self.origin, self.shard)
    }
}
