//! A reader's session: it reads one shard forward, from an offset or a time.
//!
//! It reads at a given node or at the leader, and prefetches one answer. Each request carries the
//! epoch and offset of the last batch read. A node that no longer has that batch answers
//! `Truncated`, and the reader stops until the application seeks. `last_batch.rs` adds a check for
//! logs that use an epoch again.
//!
//! The reader reports the end of the log only if a request sent after the application's call found
//! no records; an earlier prefetch does not count. So the reader sees every record that was
//! acknowledged before the call. In a secondary cluster of a star, it sees every record that its
//! node had mirrored by then. That holds only if the node is current. A *confirmed* reader makes
//! sure of it: it reads where appends go, and a majority confirms each answer.
//!
//! `reading/shard.rs` does all this for one shard, and `reading/all.rs` joins several.

pub(super) mod all;
mod last_batch;
pub(super) mod records;
mod shard;

#[cfg(test)]
mod tests;

use super::event::{Action, Event, Failure, Session};
use super::hub::scope::Scope;
use super::hub::scouts::Moves;
use super::hub::{Hub, News};
use millrace_wire::body::MetadataOk;
use millrace_wire::limits::MAX_BLOCK_BYTES;
use millrace_wire::types::{
    ConnectionId, Epoch, NodeId, Offset, OriginId, ReadLevel, ShardId, Time,
};
use records::RecordBatch;
use shard::ShardReader;

/// Where a reader begins.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Start {
    /// At the first record that the log keeps, whatever its offset.
    First,
    /// At this record.
    Offset(Offset),
    /// Start at the first record whose time is at least this value, in microseconds since the Unix
    /// epoch. That record is in the first batch whose largest time reaches the value. Later records
    /// may have earlier times.
    Time(u64),
}

/// Which node a reader asks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum At {
    /// The shard's current leader, or any node in a secondary cluster, which has no leaders. Only
    /// this choice lets a reader move to another cluster of the star when its cluster is down, or
    /// gets no more records.
    Leader,
    /// This node, whether it leads or follows.
    Node(NodeId),
    /// The first node that answered at one of the session's seed addresses.
    Seed,
    /// As `Seed`, but the leader if that node does not hold the shard.
    SeedOrLeader,
}

/// Settings of a reader.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ReaderOptions {
    /// The shard to read. A reader reads exactly one.
    pub shard: ShardId,
    /// The origin to read. None: the log that this cluster's clients append to.
    pub origin: Option<OriginId>,
    /// Where to begin.
    pub start: Start,
    /// Which records may be returned; none: the cluster's default.
    pub level: Option<ReadLevel>,
    /// Which node to ask.
    pub at: At,
    /// Wait for new records at the end of the log, instead of returning `Next::End`.
    pub follow: bool,
    /// Maximum bytes per response. A single larger batch is still returned.
    pub max_bytes: u32,
    /// With `follow`, how long one request waits at the end of the log (long poll), milliseconds.
    pub wait_ms: u32,
    /// How long to wait for a successful response, microseconds. The long-poll wait at the end of
    /// the log is added, so an idle log causes no timeout. It restarts while a response arrives.
    pub timeout_us: u64,
}

impl ReaderOptions {
    /// The defaults: read the shard at its leader, from the log start to the end.
    pub fn new(shard: ShardId) -> ReaderOptions {
        ReaderOptions {
            shard,
            origin: None,
            start: Start::First,
            level: None,
            at: At::Leader,
            follow: false,
            max_bytes: MAX_BLOCK_BYTES as u32,
            wait_ms: 1000,
            timeout_us: 30_000_000,
        }
    }
}

/// What a reader has for the application.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Next {
    /// The next records, in the order of the log.
    Batch(RecordBatch),
    /// No more records. The node confirmed this after the application asked for a batch.
    End,
    /// The read failed. A retry may help, but `Truncated` and `OutOfRange` persist until `seek`.
    Failed(Failure),
}

/// A log's end offsets, as a node last reported them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Ends {
    /// Offset after the last record that may be read at the reader's level.
    pub readable: Offset,
    /// Offset after the last record that the node holds.
    pub held: Offset,
}

/// See the module.
#[derive(Debug)]
pub struct Reading {
    hub: Hub,
    shard: ShardReader,
}

/// The connections of a reader.
fn hub_for(seeds: Vec<String>, at: At, is_confirmed: bool) -> Hub {
    assert!(!seeds.is_empty(), "no node to ask");
    let moves = match at {
        _ if is_confirmed => Moves::ToPrimary,
        At::Leader => Moves::WhenGone,
        At::Node(_) | At::Seed | At::SeedOrLeader => Moves::Never,
    };
    Hub::new(seeds, moves)
}

impl Reading {
    /// Creates a session that finds the cluster through any of `seeds`, each `host:port`. Panics if
    /// `seeds` is empty.
    pub fn new(seeds: Vec<String>, options: ReaderOptions) -> Reading {
        Reading {
            hub: hub_for(seeds, options.at, false),
            shard: ShardReader::new(options, false),
        }
    }

    /// As [`Reading::new`], for a reader whose answers a majority confirms. It ignores the level
    /// and the node of `options`.
    pub fn confirmed(seeds: Vec<String>, options: ReaderOptions) -> Reading {
        Reading {
            hub: hub_for(seeds, options.at, true),
            shard: ShardReader::new(options, true),
        }
    }

    /// Works on these logs instead of the configured shards.
    pub fn within(mut self, scope: Scope) -> Self {
        self.hub.routes.scope = scope;
        self
    }

    /// Sets the epoch of the record before the start offset, which the node then checks.
    pub fn after(mut self, epoch: Epoch) -> Reading {
        self.shard.after(epoch);
        self
    }

    /// Continues at a cursor. Its offset is in the leader's log, so a node that lacks it is behind.
    pub fn resume(&mut self, offset: Offset, epoch: Epoch) {
        self.shard.resume(offset, epoch);
    }

    /// From now on, waits for new records at the end of the log.
    pub fn follow(&mut self) {
        self.shard.wait_at_end(true);
    }

    /// From now on, holds one answer at most: it fetches nothing ahead, and unpacks about one
    /// block's worth of an answer. The answer's payload lives as long as any of its batches.
    #[cfg(feature = "driver")]
    pub(super) fn spare(&mut self) {
        self.shard.spare();
    }

    /// Drops all batches, and asks for no more until the next `want`.
    #[cfg(feature = "driver")]
    pub(super) fn rest(&mut self) {
        self.shard.rest();
    }

    /// Begins another read on the same connections. Like a new session, it first asks who leads,
    /// because a former leader would answer too.
    #[cfg(feature = "driver")]
    pub(super) fn restart(&mut self, now: Time, options: ReaderOptions, last_epoch: Epoch) {
        self.hub.doubt_leader(now, options.shard);
        self.shard.restart(now, options, last_epoch);
    }

    /// Continues from another position, and drops prefetched batches.
    pub fn seek(&mut self, start: Start) {
        self.shard.seek(start);
    }

    /// The offset after the last record fetched; none while a start time is being looked up.
    pub fn position(&self) -> Option<Offset> {
        self.shard.position()
    }

    /// Where the log ended when the reader last reached its end. None before that, or if the node
    /// does not report it.
    pub fn ends(&self) -> Option<Ends> {
        self.shard.ends()
    }

    /// Whether a following reader waits at a node that gets no new records.
    pub fn is_cut_off(&self) -> bool {
        self.shard.is_cut_off()
    }

    /// The application wants the next batch.
    pub fn want(&mut self, now: Time) {
        self.shard.want(&mut self.hub, now);
    }

    /// The result of the read that `want` started, once there is one.
    pub fn take(&mut self, now: Time) -> Option<Next> {
        let next = self.shard.take()?;
        self.shard.pump(&mut self.hub, now);
        Some(next)
    }
}

impl Session for Reading {
    fn handle(&mut self, now: Time, event: Event) {
        match self.hub.handle(now, event) {
            News::None => {}
            News::Answer(number, answer) => self.shard.answer(&mut self.hub, now, number, answer),
            News::Lost(numbers) => self.shard.lose(&numbers),
        }
        self.shard.lose(&self.hub.tick(now));
        self.shard.pump(&mut self.hub, now);
    }

    fn receiving(&mut self, now: Time, connection: ConnectionId) {
        self.hub.receiving(now, connection);
        self.shard.receiving(&self.hub, now, connection);
        self.shard.pump(&mut self.hub, now);
    }

    fn poll_action(&mut self) -> Option<Action> {
        self.hub.poll_action()
    }

    fn poll_timeout(&self) -> Option<Time> {
        self.shard
            .wake_at()
            .into_iter()
            .chain(self.hub.deadline())
            .min()
    }

    fn cluster(&self) -> Option<&MetadataOk> {
        self.hub.cluster()
    }

    fn fatal(&self) -> Option<&Failure> {
        self.hub.fatal.as_ref()
    }

    fn problem(&self) -> &str {
        self.hub.problem()
    }
}
