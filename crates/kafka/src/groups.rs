//! Consumer groups of Kafka's classic protocol: their members, and their offsets.
//!
//! All groups live in the only shard of one stream, whose leader coordinates them. Members assign
//! partitions themselves. The coordinator only makes them agree on a generation.
//!
//! | file | owns |
//! |---|---|
//! | `tenure.rs` | one coordinator's time: loading the log, and writing to it in rounds |
//! | `table.rs` | all groups, their offsets and their memory |
//! | `members.rs` | the members of one group, and its rebalances |
//! | `offsets.rs` | the offsets of one group |
//! | `stored.rs`, `pieces.rs` | the records in the log, and those that exceed a batch |
//!
//! Times are milliseconds since the Unix epoch, and never go back.

#![deny(
    clippy::disallowed_macros,
    clippy::disallowed_methods,
    clippy::disallowed_types
)]

mod members;
mod offsets;
mod pieces;
#[cfg(test)]
mod simulation;
mod stored;
mod table;
mod tenure;
#[cfg(test)]
mod tests;

pub use stored::Record;
pub use table::{Place, Surroundings, Table};
pub use tenure::{Call, End, Outcome, Position, Tenure};

use crate::errors::Error;
use bytes::Bytes;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// What the allocator adds to a text or a box, at most.
const ALLOCATION_BYTES: usize = 24;

/// The most memory that a map's nodes take. A node has room for 11 entries, and holds at least 5.
fn map_bytes<K, V>(map: &BTreeMap<K, V>) -> usize {
    map.len().div_ceil(5) * (11 * size_of::<(K, V)>() + 2 * ALLOCATION_BYTES)
}

/// Names a request until its answer.
pub type Ticket = u64;

/// Who a request says it is from. A client outside any generation has -1 and no ids.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Claim {
    pub member: String,
    /// The lasting name of a static member.
    pub instance: Option<String>,
    pub generation: i32,
}

/// What a member says of itself when it joins.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Profile {
    pub instance: Option<String>,
    pub client_id: String,
    pub host: String,
    pub session_ms: u64,
    pub rebalance_ms: u64,
    /// The assignors that it knows, the best first, each with its subscription.
    pub protocols: Vec<(String, Bytes)>,
}

#[derive(Clone, Debug)]
pub struct Join {
    /// Empty for a new member.
    pub member: String,
    /// The id that a new member gets.
    pub new_id: String,
    /// A new member is first told its id, so that a lost answer leaves no ghost behind.
    pub asks_for_id: bool,
    pub protocol_type: String,
    pub profile: Profile,
}

#[derive(Clone, Debug, Default)]
pub struct Sync {
    pub claim: Claim,
    pub protocol_type: Option<String>,
    pub protocol: Option<String>,
    /// From the leader: what each member gets.
    pub assignments: Vec<(String, Bytes)>,
}

/// Where a group stands in one partition.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Commit {
    pub offset: i64,
    pub text: String,
    /// The partition's newest known epoch at that time; 0 if there was none.
    pub epoch: u32,
    pub at_ms: u64,
}

/// A request about one group.
#[derive(Clone, Debug)]
pub enum Request {
    Join(Join),
    Sync(Sync),
    Heartbeat(Claim),
    Leave(Vec<Claim>),
    /// Offsets with their texts.
    Commit(Claim, Vec<(Place, i64, String)>),
    Offsets,
    /// Lowers the commits of these epochs to these offsets, where the records of their branch end.
    Cap(Vec<(Place, u32, i64)>),
    /// With the partitions that the caller may read.
    Delete(Arc<BTreeSet<Place>>),
    /// Each place comes with the name of its topic.
    DeleteOffsets(Vec<(Place, String)>),
    /// It is about these groups instead.
    Describe(Vec<String>),
    /// It is about all groups.
    List,
}

/// Whether a commit still counts in today's log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Standing {
    Sound,
    /// A promotion, a restore, a recovery or a salvage may have dropped records before it.
    Stale,
    /// The coordinator has not seen a leader of that log yet.
    Unknown,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Joined {
    pub generation: i32,
    pub protocol_type: String,
    pub protocol: String,
    pub leader: String,
    pub member: String,
    /// Only the leader gets them.
    pub members: Vec<Shown>,
}

/// A member as its leader and tools see it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Shown {
    pub id: String,
    pub instance: Option<String>,
    pub client_id: String,
    pub host: String,
    pub subscription: Bytes,
    pub assignment: Bytes,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Description {
    /// As Kafka names it.
    pub state: &'static str,
    pub protocol_type: String,
    pub protocol: String,
    pub members: Vec<Shown>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Reply {
    Done,
    /// The member must join again with this id.
    IdGiven(String),
    Joined(Joined),
    /// Protocol type, protocol and assignment.
    Synced(String, String, Bytes),
    /// One outcome for each item of the request.
    Each(Vec<Result<(), Error>>),
    Offsets(Vec<(Place, Commit, Standing)>),
    Described(Vec<Description>),
    /// The groups by name, without their members.
    Listed(Vec<(String, Description)>),
    /// The group stays, because it has an offset there.
    Unreadable(Place),
}

pub type Answer = Result<Reply, Error>;

/// The answers that are decided.
#[derive(Debug, Default)]
struct Answers {
    now: Vec<(Ticket, Answer)>,
    /// These rest on the log, so they wait for the next round of writing.
    held: Vec<(Ticket, Answer)>,
}
