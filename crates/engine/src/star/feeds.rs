//! The connections that other nodes have dialed: they get reports, and mirrors also get blocks.
//!
//! A *feed* sends blocks to one mirror, which requests it with a `Position` frame. The feed is a
//! [`Link`], as between leader and follower, but it sends only committed blocks. So it needs no
//! epoch of its own, and it outlives elections and planned switches. It ends with its connection.

use super::output::{Outputs, Peer};
use super::sources::timeout_us;
use crate::faults::{Fault, active};
use crate::link::{Cause, Link, LinkView, Mode, NackAction};
use crate::replica::admit::{self, Hints};
use crate::replica::{self, Config, LogView, Output};
use core::ops::Range;
use millrace_wire::block::BlockHeader;
use millrace_wire::body::{Body, CreditLimits, Nack, Position, Replicate, Report};
use millrace_wire::code::Code;
use millrace_wire::limits::{MIRROR_PROGRESS_MS, STAR_WATCHERS, WATCH_MS};
use millrace_wire::topology::{Topology, Version};
use millrace_wire::types::{BlockNo, ConnectionId, Epoch, OriginId, Tick, Time};
use std::collections::{BTreeMap, VecDeque};

#[derive(Debug, Default)]
pub struct Feeds {
    watchers: BTreeMap<ConnectionId, Watcher>,
}

#[derive(Debug)]
struct Watcher {
    peer: Peer,
    heard_at: Time,
    /// The `Topology::rank` of the newest topology that the peer knows.
    knows: (Version, Epoch),
    /// The last report sent to the peer; none if the peer has asked for a new one.
    told: Option<Report>,
    feed: Option<Feed>,
}

#[derive(Debug)]
struct Feed {
    link: Link,
    /// The mirror held no block, so it starts at the first block that its cluster gets.
    was_empty: bool,
    /// The blocks in flight, with their append times.
    ticks: VecDeque<(BlockNo, Tick)>,
    /// When the feed began, or the mirror last acknowledged a new block or a part of one.
    progress_at: Time,
}

impl Feeds {
    pub fn is_empty(&self) -> bool {
        self.watchers.is_empty()
    }

    pub fn up(&mut self, now: Time, peer: Peer, connection: ConnectionId, out: &mut Outputs) {
        if self.watchers.len() >= STAR_WATCHERS {
            return out.close(connection, Code::TooManyConnections);
        }
        let watcher = Watcher {
            peer,
            heard_at: now,
            knows: Default::default(),
            told: None,
            feed: None,
        };
        self.watchers.insert(connection, watcher);
    }

    pub fn down(&mut self, connection: ConnectionId) {
        self.watchers.remove(&connection);
    }

    pub fn peer_of(&self, connection: ConnectionId) -> Option<Peer> {
        Some(self.watchers.get(&connection)?.peer)
    }

    /// Closes the connections whose feeds go to the chosen peers.
    pub fn end(&mut self, chosen: impl Fn(Peer) -> bool, code: Code, out: &mut Outputs) {
        self.watchers.retain(|connection, watcher| {
            let ends = watcher.feed.is_some() && chosen(watcher.peer);
            if ends {
                out.close(*connection, code);
            }
            !ends
        });
    }

    /// Handles a frame. An error is the code with which the connection must be closed. A mirror of
    /// this log sends a heartbeat every `watch_us`.
    pub fn on_body(
        &mut self,
        now: Time,
        connection: ConnectionId,
        body: &Body,
        watch_us: u64,
        log: &dyn LogView,
        out: &mut Outputs,
    ) -> Result<(), Code> {
        if let (Body::Position(_), Some(peer)) = (body, self.peer_of(connection)) {
            // Each node gets at most one feed, which bounds the memory. A live feed is not
            // replaced, because the request may come from a second process with the same node id.
            let watch_us = if active(Fault::FeedChangesHands) {
                WATCH_MS * 1000
            } else {
                watch_us
            };
            let is_live = |it: &Watcher| {
                let is_heard = now.since_us(it.heard_at) < 3 * watch_us;
                it.peer == peer && it.feed.is_some() && is_heard
            };
            if self.watchers.values().any(is_live) {
                return Err(Code::NoSource);
            }
            self.end(|other| other == peer, Code::Replaced, out);
        }
        let Some(watcher) = self.watchers.get_mut(&connection) else {
            return Ok(());
        };
        watcher.heard_at = now;
        match (body, &mut watcher.feed) {
            (Body::Watch(watch), feed) => {
                (watcher.knows, watcher.told) = ((watch.version, watch.epoch), None);
                feed.iter_mut().for_each(|feed| feed.link.retry_load());
            }
            (Body::Position(position), feed) => {
                *feed = Some(Feed::new(now, watcher.peer, connection, position, log));
            }
            (_, Some(feed)) => return feed.on_body(now, body, log, out),
            (_, None) => return Err(Code::WrongDirection),
        }
        Ok(())
    }

    /// Sends `report` to each node that has asked for it or must learn of a change. Closes the
    /// connections of silent nodes. A node that lacks `topology` gets it in place of the report's
    /// own, so it never takes a correction (`addresses.rs`) for news.
    pub fn report(
        &mut self,
        now: Time,
        report: &Report,
        topology: Option<&Topology>,
        config: &Config,
        out: &mut Outputs,
    ) {
        self.watchers.retain(|connection, watcher| {
            if now.since_us(watcher.heard_at) >= timeout_us(config) {
                out.close(*connection, Code::Timeout);
                return false;
            }
            let news = topology.filter(|topology| topology.rank() > watcher.knows);
            if news.is_some() || watcher.told.as_ref().is_none_or(|old| differ(old, report)) {
                watcher.knows = news.map_or(watcher.knows, Topology::rank);
                watcher.told = Some(report.clone());
                let topology = news.or(report.topology.as_ref()).cloned();
                out.send(
                    *connection,
                    Report {
                        topology,
                        ..report.clone()
                    },
                );
            }
            true
        });
    }

    /// Whether the last report to this peer was that of a mirror.
    pub fn shows_mirror(&self, peer: Peer) -> bool {
        let mut own = self.watchers.values().filter(|it| it.peer == peer);
        own.any(|it| it.told.as_ref().is_some_and(|told| !told.member))
    }

    /// Requests the next run for each feed. `share` gives the blocks that a cluster may get.
    pub fn send(
        &mut self,
        now: Time,
        share: impl Fn(OriginId) -> Option<Range<BlockNo>>,
        config: &Config,
        log: &dyn LogView,
        out: &mut Outputs,
    ) {
        self.end(|peer| share(peer.cluster).is_none(), Code::NoSource, out);
        for watcher in self.watchers.values_mut() {
            if let Some(feed) = &mut watcher.feed
                && let Some(mut blocks) = share(watcher.peer.cluster)
            {
                if active(Fault::FeedUncommitted) {
                    blocks.end = log.log_end();
                }
                feed.send(now, blocks, config, log, out);
            }
        }
    }

    fn feed_on(&mut self, connection: ConnectionId) -> Option<&mut Feed> {
        self.watchers.get_mut(&connection)?.feed.as_mut()
    }

    pub fn run_sent(
        &mut self,
        now: Time,
        connection: ConnectionId,
        headers: &[BlockHeader],
        buffer_bytes: usize,
    ) {
        if let Some(feed) = self.feed_on(connection) {
            feed.link.sent(now, headers, buffer_bytes);
            // Ticks may be ahead of the clock, which would hide the lag.
            let capped = |it: &BlockHeader| (it.block, it.last_tick.min(Tick(now.0)));
            feed.ticks.extend(headers.iter().map(capped));
        }
    }

    /// The run from `first` on has met a damaged block. The feed tries again with each heartbeat.
    pub fn run_damaged(
        &mut self,
        now: Time,
        connection: ConnectionId,
        first: BlockNo,
        out: &mut Outputs,
    ) {
        let Some(feed) = self.feed_on(connection) else {
            return;
        };
        feed.link.sent(now, &[], 0);
        let nack = Nack {
            code: Code::BlocksDamaged.number(),
            first,
            next: first,
            promised: Epoch(0),
            hint_epoch: Epoch(0),
            hint_first: BlockNo(0),
            limits: CreditLimits::default(),
        };
        out.send(connection, nack);
    }

    pub(super) fn retry_loads(&mut self) {
        let feeds = self.watchers.values_mut().flat_map(|it| &mut it.feed);
        feeds.for_each(|feed| feed.link.retry_load());
    }

    pub fn payload_left(&mut self, connection: ConnectionId, bytes: usize) {
        if let Some(feed) = self.feed_on(connection) {
            feed.link.payload_left(bytes);
        }
    }

    /// The oldest block that is still needed by a mirror that makes progress.
    pub fn needed(&self, now: Time) -> Option<BlockNo> {
        let feeds = self.watchers.values().filter_map(|it| it.feed.as_ref());
        let moving = feeds.filter(|it| now.since_us(it.progress_at) < MIRROR_PROGRESS_MS * 1000);
        moving.map(|it| it.link.matched()).min()
    }

    pub fn views(&self, now: Time, log: &dyn LogView) -> Vec<(OriginId, LinkView)> {
        let view = |watcher: &Watcher| {
            let link = &watcher.feed.as_ref()?.link;
            Some((watcher.peer.cluster, replica::link_view(link, now, log)))
        };
        self.watchers.values().filter_map(view).collect()
    }
}

/// Whether a change is urgent. A log that merely grows is reported with the next heartbeat.
fn differ(old: &Report, new: &Report) -> bool {
    let role = |it: &Report| (it.reign, it.leads, it.member, it.sound, it.fed, it.level);
    let is_adrift = !new.member && !new.fed;
    role(old) != role(new) || is_adrift && old.committed_end != new.committed_end
}

impl Feed {
    fn new(
        now: Time,
        peer: Peer,
        connection: ConnectionId,
        position: &Position,
        log: &dyn LogView,
    ) -> Feed {
        let mut link = Link::new(peer.node);
        link.up(now, connection);
        link.raise(position.limits);
        link.start(
            admit::step_back(log, Hints::of_position(position)),
            BlockNo(0),
        );
        Feed {
            link,
            was_empty: position.next == position.log_start,
            ticks: VecDeque::new(),
            progress_at: now,
        }
    }

    fn on_body(
        &mut self,
        now: Time,
        body: &Body,
        log: &dyn LogView,
        out: &mut Outputs,
    ) -> Result<(), Code> {
        let link = &mut self.link;
        match body {
            Body::ReplicateOk(ack) if ack.durable_end > log.log_end() => {
                return Err(Code::BadFrame);
            }
            Body::ReplicateOk(ack) => {
                link.raise(ack.limits);
                if ack.durable_end > link.matched() || link.has_in_flight() {
                    self.progress_at = now;
                }
                link.acked(now, ack.durable_end);
                while let Some((_, tick)) = self.ticks.pop_front_if(|it| it.0 < ack.durable_end) {
                    link.record_lag(now.0.saturating_sub(tick.0));
                }
            }
            Body::Nack(nack) => {
                link.raise(nack.limits);
                self.ticks.clear();
                let code = Code::from_number(nack.code).unwrap_or(Code::Unsupported);
                match link.refused(now, nack, code) {
                    NackAction::Handled => {}
                    NackAction::OutOfSync => {
                        link.probe(admit::step_back(log, Hints::of_nack(nack)))
                    }
                    NackAction::Suspect => out.common(Output::Suspect { block: nack.first }),
                    NackAction::Diverged | NackAction::Fatal => return Err(code),
                }
            }
            _ => return Err(Code::WrongDirection),
        }
        Ok(())
    }

    fn send(
        &mut self,
        now: Time,
        blocks: Range<BlockNo>,
        config: &Config,
        log: &dyn LogView,
        out: &mut Outputs,
    ) {
        let (link, end) = (&mut self.link, blocks.end);
        assert!(
            end <= log.log_end(),
            "a feed offers only blocks that the log holds"
        );
        link.update_status(
            now,
            link.next() < end && link.lacks_credit(None),
            Cause::None,
        );
        let start = if self.was_empty {
            blocks.start
        } else {
            BlockNo(0)
        };
        let start = start.max(log.log_start());
        if start >= end || !link.may_send(now, WATCH_MS * 1000 / 2) {
            return;
        }
        let from = link.next().clamp(start, end);
        if from != link.next() {
            link.probe(from);
        }
        let connection = link.connection().expect("a feed ends with its connection");
        let head = Replicate {
            log_start: start,
            ..replica::empty_run(log.last_epoch(), from, end, log)
        };
        if from < end {
            if let Some(run) = link.begin_run(head, end, None, config.run_bytes) {
                out.common(Output::SendRun(run));
            }
        } else if link.mode() == Mode::Probing {
            link.sent_empty(now, from);
            out.send(connection, head);
        }
    }
}
