//! Reads shards forward, at a given node or at their leaders.
//!
//! A reader reports the end of a log only if a request sent after the application's call found no
//! records; a prefetch, or the request of a cancelled call, does not count. By default the leader
//! must then confirm that end (`confirming.rs`), so the reader has every record that was
//! acknowledged before the call. A reader that names a level takes its node's end instead. A
//! *confirmed* reader reads where appends go, and a majority confirms every answer.
//!
//! `reading/all.rs` reads a set of shards, and one shard is a set of one. `shard.rs` fetches each,
//! and `delivery.rs` keeps the records. `consuming.rs` adds cursors and groups.

pub(super) mod all;
pub(super) mod begin;
mod confirming;
pub(super) mod decoding;
pub(super) mod delivery;
mod handled;
mod hubs;
mod last_batch;
pub(super) mod locating;
pub(super) mod records;
mod shard;

#[cfg(test)]
mod tests;

use super::event::{Action, Event, Failure, Session};
use super::hub::scope::Scope;
use all::{ReadingAll, Taken};
use begin::Place;
use millrace_wire::body::MetadataOk;
use millrace_wire::limits::MAX_BLOCK_BYTES;
use millrace_wire::types::{
    ConnectionId, Epoch, NodeId, Offset, OriginId, ReadLevel, ShardId, Time,
};
use records::RecordBatch;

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
    /// Which records may be returned. With a level, the end of the log may be stale. None: the
    /// cluster's default level, and an end that the leader confirms.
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

/// A [`ReadingAll`] with one shard, for programs that drive a session themselves.
#[derive(Debug)]
pub struct Reading {
    all: ReadingAll,
    shard: ShardId,
}

impl Reading {
    /// Creates a session that finds the cluster through any of `seeds`, each `host:port`. Panics if
    /// `seeds` is empty.
    pub fn new(seeds: Vec<String>, options: ReaderOptions) -> Reading {
        Reading::of(seeds, options, false)
    }

    /// As [`Reading::new`], for a reader whose answers a majority confirms. It ignores the level
    /// and the node of `options`.
    pub fn confirmed(seeds: Vec<String>, options: ReaderOptions) -> Reading {
        Reading::of(seeds, options, true)
    }

    fn of(seeds: Vec<String>, options: ReaderOptions, is_confirmed: bool) -> Reading {
        let (shard, start) = (options.shard, options.start);
        let mut all = ReadingAll::new(seeds, options, is_confirmed);
        all.mode.is_single = true;
        all.insert(shard, start.into(), 0);
        Reading { all, shard }
    }

    /// Works on these logs instead of the configured shards.
    pub fn within(mut self, scope: Scope) -> Self {
        self.all = self.all.within(scope);
        self
    }

    /// Sets the epoch of the record before the start offset, which the node then checks.
    pub fn after(mut self, epoch: Epoch) -> Reading {
        if let Some(Place::Named((offset, _))) =
            self.all.delivery.get(self.shard).map(|it| it.next())
        {
            self.all.seek(self.shard, Place::Named((offset, epoch)));
        }
        self
    }

    /// Continues at a cursor. Its offset is in the leader's log, so a node that lacks it is behind.
    pub fn resume(&mut self, offset: Offset, epoch: Epoch) {
        self.all.seek(self.shard, Place::Reached((offset, epoch)));
    }

    /// From now on, waits for new records at the end of the log.
    pub fn follow(&mut self) {
        self.all.wait_at_ends();
    }

    /// Continues from another position, and drops prefetched batches.
    pub fn seek(&mut self, start: Start) {
        self.all.seek(self.shard, start.into());
    }

    /// The offset after the last record fetched; none while a start time is being looked up.
    pub fn position(&self) -> Option<Offset> {
        self.all.position(self.shard)
    }

    /// Where the log ended when the reader last reached its end. None before that, or if the node
    /// does not report it.
    pub fn ends(&self) -> Option<Ends> {
        self.all.ends(self.shard)
    }

    /// Whether a following reader waits at a node that gets no new records.
    pub fn is_cut_off(&self) -> bool {
        self.all.is_cut_off()
    }

    /// The application wants the next batch.
    pub fn want(&mut self, now: Time) {
        self.all.want(now);
    }

    /// The result of the read that `want` started, once there is one.
    pub fn take(&mut self, now: Time) -> Option<Next> {
        Some(match self.all.take(now)? {
            Taken::Batch(batch, _) => Next::Batch(batch),
            Taken::End => Next::End,
            Taken::Failed(_, failure) => Next::Failed(failure),
        })
    }
}

impl Session for Reading {
    fn handle(&mut self, now: Time, event: Event) {
        self.all.handle(now, event);
    }

    fn receiving(&mut self, now: Time, connection: ConnectionId) {
        self.all.receiving(now, connection);
    }

    fn poll_action(&mut self) -> Option<Action> {
        self.all.poll_action()
    }

    fn poll_timeout(&self) -> Option<Time> {
        self.all.poll_timeout()
    }

    fn cluster(&self) -> Option<&MetadataOk> {
        self.all.cluster()
    }

    fn fatal(&self) -> Option<&Failure> {
        self.all.fatal()
    }

    fn problem(&self) -> &str {
        self.all.problem()
    }
}
