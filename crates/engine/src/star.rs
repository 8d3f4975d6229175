//! One log's part in a star: a primary cluster, and secondary clusters that mirror its blocks.
//!
//! Like `replica`, this module is pure. Its owner reports each event, then calls [`Star::poll`]
//! until it returns none. While the log is a mirror, its [`Replica`] only keeps the high watermark
//! and fetches repairs. Without a *topology* (the versioned list of clusters, which names the
//! primary) the star does nothing.
//!
//! This file adopts new topologies, changes the log's role and handles *orders* (an operator's
//! changes). Read `star/standing.rs` first: it defines member, mirror, reign and branch. Then read
//! `star/part.rs` for the states, and `star/feeds.rs` and `star/mirror.rs` for the flow of blocks.
//!
//! An idle log only watches and reports. It neither takes nor feeds blocks.

pub mod change;

mod addresses;
mod choice;
mod contact;
mod feeds;
mod mirror;
mod output;
mod part;
mod skip;
mod sources;
mod standing;

pub use addresses::Neighbour;
pub use output::{Config, MirrorState, MirrorView, NodeView, Output, Peer, Seat, Status};

use crate::faults::{Fault, active};
use crate::link::{LinkView, Refused};
use crate::replica::admit::Place;
use crate::replica::{self, Damaged, LogView, Replica, Role, Verdict, slot_of};
use crate::trouble::{MirrorCause, Trouble};
use change::{Order, OrderError};
use choice::Choice;
use contact::Contact;
use feeds::Feeds;
use millrace_wire::block::BlockHeader;
use millrace_wire::body::{Body, Fetch, ReplicaHistory, Replicate, Report, Watch};
use millrace_wire::code::Code;
use millrace_wire::limits::{
    PROMOTION_GRACE_MS, SLOW_WATCH_MS, SLOWEST_WATCH_MS, SWITCH_EPOCH_MAX, SWITCH_LAG_MS, WATCH_MS,
};
use millrace_wire::message::Message;
use millrace_wire::streams::LogKind;
use millrace_wire::topology::{Cluster, Topology, Version};
use millrace_wire::types::{BlockNo, ConnectionId, Epoch, NodeId, OriginId, ShardId, Time};
use mirror::Mirror;
use output::Outputs;
use part::Part;
use skip::Skip;
use sources::{Seen, Sources};
use standing::Standing;
use std::collections::BTreeMap;

/// One log's part in a star.
#[derive(Debug)]
pub struct Star {
    config: Config,
    kind: LogKind,
    /// Whether the log takes next to no records, so that slow heartbeats will do.
    is_light: bool,
    set: replica::Config,
    /// All nodes of this cluster, whichever of them hold the log.
    nodes: Vec<NodeId>,
    standing: Standing,
    node: NodeView,
    sources: Sources,
    feeds: Feeds,
    mirror: Mirror,
    out: Outputs,
    now: Time,
    part: Part,
    contact: Contact,
    /// Checkpoint writes in flight. A log takes up its new role only when there are none.
    saving: usize,
    /// Whether the addresses of `star.join` are among the watched ones.
    asks_join: bool,
}

/// The longest time between two heartbeats of a log.
fn slow_watch_us(config: &Config, kind: LogKind) -> u64 {
    match kind {
        LogKind::Pool if config.is_one_of_many => SLOWEST_WATCH_MS * 1000,
        _ => SLOW_WATCH_MS * 1000,
    }
}

// Events.
impl Star {
    /// The star of a log that is still being recovered.
    pub fn new(config: Config, kind: LogKind, mut set: replica::Config) -> Star {
        if kind != LogKind::Default {
            set.rpc_timeout_us = set.rpc_timeout_us.max(3 * slow_watch_us(&config, kind));
        }
        Star {
            kind,
            is_light: false,
            standing: Standing::new(&config, None, Version(0)),
            mirror: Mirror::new(&set),
            nodes: set.voters.clone(),
            config,
            set,
            node: NodeView::default(),
            sources: Sources::default(),
            feeds: Feeds::default(),
            out: Outputs::default(),
            now: Time(0),
            part: Part::Recovering,
            contact: Contact::default(),
            saving: 0,
            asks_join: false,
        }
    }

    /// Advances the time. Call it before each event.
    pub fn advance_time(&mut self, now: Time) {
        self.now = self.now.max(now);
    }

    /// Restores the last [`Output::Save`], as recovery found it. Call it before the replica starts.
    pub fn started(
        &mut self,
        known: Option<Topology>,
        joined: Version,
        replica: &mut Replica,
        log: &dyn LogView,
    ) {
        assert!(!self.part.is_running(), "a log starts once");
        self.standing = Standing::new(&self.config, known, joined);
        self.borrow_role(log);
        self.follow_standing();
        replica.set_star_terms(self.standing.membership(log));
        self.follow_cluster_nodes(replica);
        if self.standing.known().or(log.topology()).is_some() || self.is_mirror() {
            self.contact.begin_asking(self.now);
            self.watch(log);
        }
    }

    /// The log has stopped or failed. Closes its feeds; peers time out on its other connections.
    pub fn stop(&mut self) {
        self.part = Part::Stopped;
        self.end_intake(Code::Stopping);
        self.feeds.end(|_| true, Code::Stopping, &mut self.out);
    }

    /// An [`Output::Save`] is on disk.
    pub fn saved(&mut self) {
        assert!(self.saving > 0, "each save ends once");
        self.saving -= 1;
    }

    /// Updates the star state that all logs of this node share.
    pub fn set_node_view(&mut self, view: NodeView, log: &dyn LogView) {
        self.node = view;
        if self.part.is_running() && self.is_added() && self.node.first.is_some() {
            self.borrow_role(log);
            self.follow_standing();
            self.watch(log);
        }
    }

    /// Says whether the log takes next to no records.
    pub fn set_light(&mut self, is_light: bool) {
        self.is_light = is_light;
    }

    /// Whether this log may be younger than its star.
    fn is_added(&self) -> bool {
        self.kind != LogKind::Default && self.standing.known().is_none()
    }

    /// Whether this log was added, and no node of the star has a block of it. No primary has led it
    /// then, so no block will close it for a switch. A silent node may have blocks.
    fn is_blank_everywhere(&self, log: &dyn LogView) -> bool {
        let (here, newest) = (self.config.cluster, self.node.newest.as_ref());
        let is_blank = |(cluster, node)| {
            let mut seen = self.sources.seen().map(|it| it.report);
            seen.any(|it| (it.cluster, it.node, it.committed_end.0) == (cluster, node, 0))
        };
        let own = self.nodes.iter().filter(|it| **it != self.set.node);
        let other =
            others(newest, here).flat_map(|it| it.nodes.iter().map(|node| (it.id, node.id)));
        self.is_added()
            && newest.is_some()
            && log.log_end() == BlockNo(0)
            && own.map(|it| (here, *it)).chain(other).all(is_blank)
    }

    fn borrow_role(&mut self, log: &dyn LogView) {
        let until_told = self.config.has_topology.then_some(Seat::Mirror);
        if self.is_added()
            && let Some(seat) = self.node.first.or(until_told)
        {
            self.standing.borrow(seat, log);
        }
    }

    fn watch_every_us(&self) -> u64 {
        let is_slow = self.is_light || self.kind == LogKind::Pool && self.config.is_one_of_many;
        let most_us = match self.config.lease_us {
            _ if !is_slow => 0,
            0 => u64::MAX,
            lease_us => lease_us / 4,
        };
        most_us.clamp(WATCH_MS * 1000, slow_watch_us(&self.config, self.kind))
    }

    /// A star connection is open.
    pub fn peer_up(
        &mut self,
        peer: Peer,
        connection: ConnectionId,
        dialed: bool,
        replica: &mut Replica,
    ) {
        if dialed && peer.cluster == self.config.cluster {
            // The peer may have restarted. Mirrors send nothing else on their control connection,
            // so this is what shows a dead one.
            replica.repeat_roster(peer.node);
        }
        if !self.part.is_running() {
            self.out.close(connection, Code::NotReady);
        } else if dialed {
            self.sources.up(self.now, peer, connection, &mut self.out);
        } else {
            self.feeds.up(self.now, peer, connection, &mut self.out);
        }
    }

    /// A connection is gone.
    pub fn peer_down(&mut self, connection: ConnectionId) {
        self.feeds.down(connection);
        self.sources.down(self.now, connection, &self.set);
        if self.is_intake(connection) {
            self.mirror.stop();
        }
    }

    /// An [`Output::Dial`] failed.
    pub fn dial_failed(&mut self, peer: Peer, why: Option<Refused>) {
        self.sources.dial_failed(self.now, peer, why, &self.set);
    }

    /// Whether this is one of the star's connections.
    pub fn uses(&self, connection: ConnectionId) -> bool {
        self.sources
            .peer_of(connection)
            .or(self.feeds.peer_of(connection))
            .is_some()
    }

    /// A frame without payload arrived on one of the star's connections.
    pub fn on_body(
        &mut self,
        connection: ConnectionId,
        body: &Body,
        replica: &mut Replica,
        log: &dyn LogView,
    ) {
        self.sources.heard(self.now, connection);
        let watcher = self.feeds.peer_of(connection);
        let result = match (body, watcher) {
            _ if !self.part.is_running() => Err(Code::Stopping),
            (Body::Report(report), None) => self.on_report(connection, report, replica, log),
            // The answer to a repair fetch, or a feed that has met damage.
            (Body::Nack(nack), None) => {
                // An earlier damaged block may hide from the source where the wanted one begins.
                let is_of_feed = log.damaged_from().is_none()
                    && self.mirror.source().is_some_and(|it| it.1 == connection)
                    && !active(Fault::EarlierDamageIgnored);
                let block = nack.first.max(replica.high_watermark());
                if nack.code == Code::BlocksDamaged.number() && (block == nack.first || is_of_feed)
                {
                    self.sources.on_damage(self.now, connection, block);
                }
                return replica.on_body(self.now, connection, body, log);
            }
            (_, None) => Err(Code::WrongDirection),
            (Body::Fetch(fetch), Some(peer)) => {
                let share = self.share(peer.cluster, replica, log);
                // A promoted cluster may need a block before any log is known to match its own.
                let is_primary = self
                    .standing
                    .known()
                    .is_some_and(|it| it.primary == peer.cluster);
                let end = match &share {
                    Some(share) => share.end,
                    None if is_primary && !replica.is_idle() => replica.high_watermark(),
                    None => BlockNo(0),
                };
                let fetch = Fetch {
                    epoch: log.last_epoch(),
                    ..*fetch
                };
                return replica.serve_mirror(connection, &fetch, end, share.is_some(), log);
            }
            (_, Some(peer)) => {
                if peer.cluster == self.config.cluster && self.sources.is_empty() {
                    // A node of this cluster is in a star that this log does not know yet. Ask the
                    // cluster's nodes for the topology.
                    self.follow_cluster_nodes(replica);
                    self.watch(log);
                }
                let watch_us = self.watch_every_us();
                self.feeds
                    .on_body(self.now, connection, body, watch_us, log, &mut self.out)
            }
        };
        if let Err(code) = result {
            self.close(connection, code);
        }
    }

    fn on_report(
        &mut self,
        connection: ConnectionId,
        report: &Report,
        replica: &mut Replica,
        log: &dyn LogView,
    ) -> Result<(), Code> {
        let peer = self.sources.peer_of(connection).ok_or(Code::Replaced)?;
        if peer.cluster.0 > 0 && (peer.cluster, peer.node) != (report.cluster, report.node) {
            return Err(Code::WrongCluster);
        }
        if peer.cluster.0 == 0 && self.standing.known().is_some() {
            // This address of `star.join` is no source of blocks, and renews no lease. It may be
            // outdated and now belong to a drill, so it counts only if a node has moved there.
            let address = &self.config.join[peer.node.0 as usize - 1];
            let has_moved = |it: &&Topology| {
                let mut nodes = others(Some(it), self.config.cluster).flat_map(|it| &it.nodes);
                nodes.any(|node| node.address == *address)
            };
            if let Some(topology) = report.topology.as_ref().filter(has_moved) {
                self.learn(topology, replica, log);
            }
            return Ok(());
        }
        self.sources.on_report(connection, report);
        if self.is_intake(connection) {
            self.mirror.on_growth(self.now, report.bytes);
        }
        if let Some(topology) = &report.topology {
            self.learn(topology, replica, log);
        }
        if peer.cluster != self.config.cluster {
            self.contact.renew_lease(self.now);
            return Ok(());
        }
        replica.note_log_start(peer.node, report.log_start, report.start_offset);
        if !report.member
            && let Part::Mirror(mirroring) = &mut self.part
        {
            mirroring.fellows.insert(peer.node, report.committed_end);
        }
        Ok(())
    }

    /// A `Replicate` arrived on one of the star's connections; see [`Replica::on_run`].
    pub fn on_run(
        &mut self,
        connection: ConnectionId,
        body: &Replicate,
        headers: Option<&[BlockHeader]>,
        replica: &Replica,
        log: &dyn LogView,
    ) -> Verdict {
        self.sources.heard(self.now, connection);
        let mut result = Err(Code::WrongDirection);
        if self.is_intake(connection) && !replica.is_idle() {
            let keeps_records = !self.is_on_branch(replica, log);
            let may_reset = self.choice(replica, log).skips_to(body.log_start);
            let uncompared_end = Mirror::uncompared_end(body, replica, log);
            let place = match self.standing.fork_below(uncompared_end, log) {
                Some(at) => Place::Diverged(at),
                None => Mirror::place(body, headers, keeps_records, may_reset, replica, log),
            };
            result = self
                .mirror
                .on_run(self.now, body, headers, place, log, &mut self.out);
        }
        result.unwrap_or_else(|code| {
            self.close(connection, code);
            Verdict::Refuse(code)
        })
    }

    /// See [`Replica::receiving`].
    pub fn receiving(&mut self, connection: ConnectionId) {
        self.sources.receiving(self.now, connection);
        if self.is_intake(connection) {
            self.mirror.receiving();
        }
    }

    /// See [`Replica::run_sent`].
    pub fn run_sent(
        &mut self,
        connection: ConnectionId,
        headers: &[BlockHeader],
        buffer_bytes: usize,
    ) {
        self.feeds
            .run_sent(self.now, connection, headers, buffer_bytes);
    }

    /// See [`Replica::run_damaged`]. The mirror is told, because another node may have the block.
    pub fn run_damaged(&mut self, connection: ConnectionId, first: BlockNo) {
        self.feeds
            .run_damaged(self.now, connection, first, &mut self.out);
    }

    /// Whether this mirror's records go to `salvaged/` when it skips a gap.
    pub fn keeps_skipped(&self, replica: &Replica, log: &dyn LogView) -> bool {
        !log.is_empty()
            && self.skip(replica, log) == Skip::Keeping
            && !active(Fault::SkipKeepsNothing)
    }

    /// Whether the log holds the last forced promotion, if there was one. Otherwise any of its
    /// records may be the last copy of one that the old primary has acknowledged.
    pub fn is_on_branch(&self, replica: &Replica, log: &dyn LogView) -> bool {
        self.standing.is_on_branch(replica.high_watermark(), log)
    }

    /// Says whether the records before a gap found room.
    pub fn skip_found_room(&mut self, had_room: bool) {
        self.mirror.set_lacks_room((!had_room).then_some(self.now));
    }

    /// Lets the feeds ask again for blocks that found no room.
    pub fn retry_loads(&mut self) {
        self.feeds.retry_loads();
    }

    /// See [`Replica::payload_left`].
    pub fn payload_left(&mut self, connection: ConnectionId, bytes: usize) {
        self.feeds.payload_left(connection, bytes);
    }

    /// The next thing to do. Poll the replica afterwards too.
    pub fn poll(&mut self, replica: &mut Replica, log: &dyn LogView) -> Option<Output> {
        self.out.pop().or_else(|| {
            if self.part.is_running() && !self.is_alone(log) {
                self.advance(replica, log);
            }
            self.out.pop()
        })
    }

    fn is_alone(&self, log: &dyn LogView) -> bool {
        let has_topology = log.topology().or(self.node.newest.as_ref()).is_some();
        self.sources.is_empty() && self.feeds.is_empty() && !has_topology
    }

    /// Whether the log belongs to no star, and no order makes one.
    pub fn is_absent(&self, log: &dyn LogView) -> bool {
        self.is_alone(log) && self.part.ordered().is_none() && self.standing.known().is_none()
    }

    /// Whether [`Star::poll`] has a queued output.
    pub fn has_output(&self) -> bool {
        !self.out.is_empty()
    }

    /// When to poll again.
    pub fn poll_timeout(&self) -> Option<Time> {
        if !self.part.is_running() {
            return None;
        }
        Time::earliest(&[self.sources.due(), self.mirror.due(), self.keeps_until()])
    }

    fn is_intake(&self, connection: ConnectionId) -> bool {
        self.mirror.source().is_some_and(|it| it.1 == connection)
    }

    fn close(&mut self, connection: ConnectionId, code: Code) {
        self.out.close(connection, code);
        self.peer_down(connection);
    }

    fn end_intake(&mut self, code: Code) {
        if let Some((_, connection)) = self.mirror.source() {
            self.close(connection, code);
        }
    }
}

// Topologies and roles.
impl Star {
    fn advance(&mut self, replica: &mut Replica, log: &dyn LogView) {
        let now = self.now;
        if replica.is_idle() {
            self.end_intake(Code::NoSource);
            self.mirror.forget();
        }
        self.mirror.advance(now, replica, log, &mut self.out);
        let has_new_nodes = self.follow_cluster_nodes(replica);
        self.learn_locally(replica, log);
        let watches = !self.sources.is_empty() || self.standing.known().is_some();
        if has_new_nodes && watches
            || self.asks_join != self.needs_join() && !self.sources.is_empty()
        {
            self.watch(log);
        }
        let correction = self.follow_addresses(replica, log);
        let (version, epoch) = self
            .standing
            .known()
            .map(Topology::rank)
            .unwrap_or_default();
        let (watch, every_us) = (Watch { version, epoch }, self.watch_every_us());
        self.sources
            .advance(now, &watch, every_us, &self.set, &mut self.out);
        if self.mirror.source().is_some_and(|it| !self.uses(it.1)) {
            self.mirror.stop();
        }
        if self.contact.is_asking(now) && self.have_all_reported() {
            self.contact.end_asking();
        }
        // A mirror becomes a member only once that is saved. An existing member is updated even
        // during a save, because a new commit limit must apply at once.
        if self.saving == 0 || replica.is_member() {
            replica.set_star_terms(self.standing.membership(log));
        }
        let end = self.mirror.diverged_at().unwrap_or(log.log_end());
        replica.set_missed_reign(self.standing.missed_reign(end, log));
        if self.saving == 0 && self.is_mirror() {
            self.advance_mirror(replica, log);
        }
        self.update_state(replica, log);
        let (mut report, standing) = (self.report(replica, log), &self.standing);
        report.topology = correction;
        self.feeds
            .report(now, &report, standing.known(), &self.set, &mut self.out);
        let share = |cluster| {
            // An idle log offers no blocks, even if it still has some.
            if replica.is_idle() {
                return None;
            }
            let blocks = standing.share(cluster, report.committed_end, report.sound)?;
            // Even a cluster that was added from now on needs all keys.
            Some(match log.is_compacted() {
                true => BlockNo(0)..blocks.end,
                false => blocks,
            })
        };
        self.feeds.send(now, share, &self.set, log, &mut self.out);
        self.assert_invariants(replica);
    }

    /// Call it after each change of the standing.
    fn follow_standing(&mut self) {
        self.part.take_role(self.standing.is_member(), self.now);
    }

    fn assert_invariants(&self, replica: &Replica) {
        match &self.part {
            Part::Mirror(_) => {
                assert!(!self.standing.is_member(), "the state follows the standing");
                assert!(!replica.is_member(), "a mirror neither follows nor leads");
            }
            Part::Member(_) => {
                assert!(self.standing.is_member(), "the state follows the standing");
                assert!(
                    self.mirror.source().is_none(),
                    "a member takes blocks only from its leader"
                );
                assert!(
                    replica.is_member() || self.saving > 0,
                    "a member votes once its role is saved"
                );
            }
            Part::Recovering | Part::Stopped => panic!("only a running log advances"),
        }
        let is_watched = |(_, connection)| self.sources.peer_of(connection).is_some();
        assert!(
            self.mirror.source().is_none_or(is_watched),
            "blocks come only from an address that this node chose"
        );
    }

    /// Takes over the nodes of the member list. Returns whether they have changed.
    fn follow_cluster_nodes(&mut self, replica: &Replica) -> bool {
        match replica.cluster_nodes() {
            Some(nodes) if nodes != self.nodes => {
                self.nodes = nodes.to_vec();
                true
            }
            _ => false,
        }
    }

    /// Orders the topology change for nodes that have moved, come or gone, if this log takes orders
    /// now. Returns the correction for this node's reports; see `addresses.rs`.
    fn follow_addresses(&mut self, replica: &Replica, log: &dyn LogView) -> Option<Topology> {
        // Shard 0 decides every change of the topology.
        if self.set.log.shard != ShardId(0) {
            return None;
        }
        let known = self.standing.known()?;
        let here = self.config.cluster;
        let correction = addresses::corrected(known, here, &self.node.neighbours);
        if replica.role() == Role::Leader && !self.is_busy(log) {
            let reports = self.sources.seen().map(|it| it.report);
            let reports = reports.filter(|it| it.cluster != here && it.reign == known.reign);
            let is_due = reports.clone().any(|it| it.topology.is_some());
            let reported = is_due.then(|| addresses::reported(known, reports));
            let resized =
                addresses::resized(known, here, &self.node.neighbours, replica.cluster_nodes());
            if let Some(mut next) = correction.clone().or(reported.flatten()).or(resized) {
                next.version = next.version.next();
                self.part.order(next);
            }
        }
        correction
    }

    /// Whether a topology change or the node's start is under way.
    fn is_busy(&self, log: &dyn LogView) -> bool {
        let version = self.standing.version();
        self.part.member().is_none_or(|it| it.ordered.is_some())
            || logged(log) != version
            || self.node.held != version
            || self.contact.is_asking(self.now)
    }

    /// Learns from the log's own blocks, and from the other logs of this node.
    fn learn_locally(&mut self, replica: &mut Replica, log: &dyn LogView) {
        // The blocks that an idle log still has are no longer kept equal to the leader's.
        if !replica.is_idle()
            && let Some(logged) = log.topology()
        {
            if self.standing.knows(logged) && logged.block < log.durable_end() {
                // The block holds the known topology, so it is committed. Do not wait for a
                // heartbeat to say so: the leader that committed it may never send another.
                replica.commit(logged.block.next());
            }
            if logged.block < replica.high_watermark() {
                self.learn(logged, replica, log);
            }
        }
        // A log that is younger than a forced promotion has nothing to level.
        let is_younger = |newest: &Topology| {
            self.is_added() && log.topology().is_none_or(|it| it.reign == newest.reign)
        };
        if let Some(newest) = &self.node.newest
            && !is_younger(newest)
            && newest.reign.is_forced()
            && newest.reign > self.standing.version()
        {
            let mut order = newest.placed(self.standing.known(), BlockNo(0), Epoch(0));
            // Adopt only the forced promotion from the other log. Later versions take effect in
            // this shard only once they are committed in it.
            order.version = order.reign;
            self.learn(&order, replica, log);
        }
    }

    fn learn(&mut self, topology: &Topology, replica: &mut Replica, log: &dyn LogView) {
        let (old, old_reign) = (self.standing.version(), self.standing.reign());
        let (was_levelling, was_alone) = (self.standing.is_levelling(), self.others().count() == 0);
        let had_borrowed = self.is_added();
        if !self.standing.learn(topology) {
            return;
        }
        let is_of_own_reign = topology.is_written() && topology.reign == self.standing.joined();
        if had_borrowed
            && !is_of_own_reign
            && log.log_end() == BlockNo(0)
            && !active(Fault::KeepBorrowedRole)
        {
            // Another primary has founded this log. The save below ends its blank state, and only
            // as mirrors do this cluster's nodes get their votes.
            self.standing.leave();
        }
        if topology.version.branch() != old.branch() || was_levelling {
            self.end_intake(Code::NoSource);
            self.feeds.end(|_| true, Code::NoSource, &mut self.out);
            self.mirror.forget();
        }
        if was_levelling && !self.is_on_branch(replica, log) {
            // The promoted cluster has committed the promotion without this replica, which may hold
            // extra blocks from the old primary. As a follower it would truncate them; as a mirror
            // it keeps them.
            self.standing.leave();
        }
        assert!(
            topology.version >= old,
            "a log never goes back to an older topology"
        );
        self.follow_standing();
        match &mut self.part {
            Part::Member(reigning) if was_levelling && self.kind == LogKind::Pool => {
                reigning.keeps_until = self.now.plus_us(PROMOTION_GRACE_MS * 1000);
            }
            Part::Mirror(mirroring) if topology.reign != old_reign || old.0 == 0 => {
                mirroring.settled_at = self.now;
            }
            _ => {}
        }
        if was_alone {
            // The primary's lease (`Config::lease_us`) starts when the first secondary is added.
            self.contact.renew_lease(self.now);
        }
        if self.is_mirror() {
            replica.set_star_terms(None);
        } else {
            self.end_intake(Code::Replaced);
        }
        if topology.version != old {
            let (version, primary) = (topology.version, topology.primary);
            let text = format!("topology {version} is in force: cluster {primary} is the primary");
            self.out.notice(Message::TopologyChanged, text);
        }
        self.watch(log);
        self.save();
    }

    fn save(&mut self) {
        let known = self
            .standing
            .known()
            .expect("a role follows from a topology");
        if known.is_written() || !active(Fault::ForgetOrder) {
            self.saving += 1;
            self.out
                .push(Output::Save(known.clone(), self.standing.joined()));
        }
    }

    /// Watches the nodes of this cluster, and those that the topology or the settings name.
    fn watch(&mut self, log: &dyn LogView) {
        let mut peers = BTreeMap::new();
        let mut add = |cluster, node, address| peers.insert(Peer { cluster, node }, address);
        let mut topology = self.standing.known().or(log.topology());
        if self.is_added() {
            topology = self.node.newest.as_ref().or(topology);
        }
        for cluster in others(topology, self.config.cluster) {
            for node in &cluster.nodes {
                add(cluster.id, node.id, Some(node.address.clone()));
            }
        }
        let asks_join = self.needs_join();
        for (index, address) in (1..).zip(&self.config.join) {
            let mut listed = others(topology, self.config.cluster).flat_map(|it| &it.nodes);
            let is_new =
                self.standing.known().is_none() || !listed.any(|it| it.address == *address);
            if asks_join && is_new {
                add(OriginId(0), NodeId(index), Some(address.clone()));
            }
        }
        for node in self.nodes.iter().filter(|it| **it != self.set.node) {
            add(self.config.cluster, *node, None);
        }
        self.sources.set(peers, &mut self.out);
        self.asks_join = asks_join;
    }

    /// Whether to ask the addresses of `star.join` for the topology: this log has none, or no node
    /// of another cluster answers. All of them may have moved while this node was away.
    fn needs_join(&self) -> bool {
        let mut seen = self.sources.seen();
        let is_cut_off = !seen.any(|it| it.peer.cluster != self.config.cluster);
        self.standing.known().is_none() || is_cut_off && self.others().next().is_some()
    }

    fn others(&self) -> impl Iterator<Item = &Cluster> {
        others(self.standing.known(), self.config.cluster)
    }

    /// Whether a majority of the nodes in each other cluster has reported. If a promotion took
    /// effect in one of those clusters, at least one node of that majority knows of it.
    fn have_all_reported(&self) -> bool {
        self.standing.known().is_some() && self.others().all(|it| self.has_reported(it))
    }

    fn has_reported(&self, cluster: &Cluster) -> bool {
        let seen = self.sources.seen();
        2 * seen.filter(|it| it.peer.cluster == cluster.id).count() > cluster.nodes.len()
    }

    fn advance_mirror(&mut self, replica: &mut Replica, log: &dyn LogView) {
        assert!(!replica.is_member(), "a mirror neither follows nor leads");
        // A log without a topology may be a mirror only until shard 0 tells it its role.
        let is_told = self.standing.known().is_some() || active(Fault::ForgetDoubtUntold);
        if is_told && !self.standing.is_primary() {
            replica.forget_crash();
        }
        // This node may have forgotten votes and acks. They matter only while some node of this
        // cluster is a member, so the history counts as complete once all of them are mirrors.
        let fellows = &self.part.mirror().expect("the log is a mirror").fellows;
        let is_mirror = |it: &NodeId| *it == self.set.node || fellows.contains_key(it);
        // With an election near, empty nodes must not outvote the one that has the blocks.
        let is_level = || {
            fellows.values().all(|end| *end <= replica.high_watermark())
                || active(Fault::VoteBeforeLevel)
        };
        let is_between_reigns = self.nodes.iter().all(is_mirror)
            && (!self.standing.is_primary() || self.standing.is_levelling() && is_level());
        if is_between_reigns && self.standing.known().is_some() {
            replica.restore_history();
        }
        if self.may_join(replica, log) {
            self.end_intake(Code::Replaced);
            self.mirror.forget();
            self.standing.join();
            self.follow_standing();
            self.contact.end_asking();
            self.contact.renew_lease(self.now);
            return self.save();
        }
        if replica.is_idle() {
            return;
        }
        let choice = self.choice(replica, log);
        let best = choice.best().map(|it| (it.peer, it.connection));
        if best != self.mirror.source() {
            self.end_intake(Code::Replaced);
            if let Some((peer, connection)) = best {
                self.mirror
                    .start(peer, connection, replica, log, &mut self.out);
            }
        }
    }

    fn update_state(&mut self, replica: &Replica, log: &dyn LogView) {
        match &mut self.part {
            Part::Mirror(_) if !replica.is_idle() => {}
            Part::Mirror(mirroring) => {
                mirroring.state = MirrorState::NoSource;
                mirroring.since = self.now;
                return;
            }
            _ => return,
        }
        let (choice, before) = (self.choice(replica, log), self.part.state());
        let state = match choice.state() {
            // Each attempt to skip ends with a new connection to the source.
            MirrorState::NoSource
                if choice.lacks_room() && matches!(before, MirrorState::Gap(..)) =>
            {
                before
            }
            // Do not report `Replicating` yet: the feed may still show that this log has diverged.
            MirrorState::Replicating if !self.is_sound(replica, log) => MirrorState::NoSource,
            state => state,
        };
        // A skip waits for absent nodes until the patience ends, so it must not renew the patience.
        let is_settled = state == MirrorState::Replicating && !choice.has_gap_to_source();
        let Part::Mirror(mirroring) = &mut self.part else {
            return;
        };
        if is_settled {
            mirroring.settled_at = self.now;
        }
        if mirroring.set_state(state, self.now) {
            let message = match state {
                MirrorState::Replicating | MirrorState::Removed => Message::MirrorChanged,
                MirrorState::NoSource | MirrorState::Stalled => Message::MirrorWaits,
                MirrorState::Gap(..) | MirrorState::Diverged(_) => Message::MirrorStopped,
            };
            self.out.common(crate::replica::Output::Notice {
                message,
                text: format!("mirror is {}", state.name()),
                trouble: self.cause(replica, log).map(Trouble::Mirror).map(Box::new),
            });
        }
    }

    /// Whether this mirror may become a member of the primary's set.
    fn may_join(&self, replica: &Replica, log: &dyn LogView) -> bool {
        if !self.standing.is_primary() || log.is_truncating() {
            return false;
        }
        // Without a committed block it could not feed an emptied node, whose vote it may need.
        if self.mirror.is_skipping(log) && !active(Fault::JoinDuringSkip) {
            return false;
        }
        let differs = self.mirror.diverged_at().is_some();
        let (reign, nodes) = (self.standing.reign(), self.nodes.len());
        let own = self
            .sources
            .seen()
            .filter(|it| it.peer.cluster == self.config.cluster);
        let mut informed = own.filter(|it| it.report.reign == reign);
        if replica.is_idle() {
            // Blocks that it still has may differ from the primary's. As a mirror it keeps them.
            let is_bare = replica.roster().is_some() && log.log_end() == BlockNo(0);
            return is_bare && informed.any(|it| it.report.member);
        }
        if self.standing.is_levelling() {
            // Without any block, nodes get their votes only from seeing all others as mirrors.
            let is_empty = |it: Seen| it.report.committed_end.0 == 0;
            let has_vote = replica.promise().history == ReplicaHistory::Whole;
            let is_seen = informed.clone().all(|it| self.feeds.shows_mirror(it.peer));
            if log.is_empty() && informed.clone().all(is_empty) && !(has_vote && is_seen) {
                return false;
            }
            let count = 1 + informed.count();
            let enough = count == nodes || 2 * count > nodes && !self.part.is_patient(self.now);
            // Catch up with the other nodes first, unless this replica has diverged from them. In
            // that case the election decides whose log wins.
            return enough && (differs || !self.choice(replica, log).is_behind());
        }
        // A member that lost its checkpoint may already hold the block that ends this reign. The
        // commit of that block may need its acknowledgement.
        let closing = self.standing.closing(log);
        let holds_end = closing.is_some_and(|it| it.version == self.standing.version().next());
        let holds = self.standing.held(replica.high_watermark(), log) >= reign
            && (holds_end || log.topology().is_some_and(|it| it.reign == reign));
        // In a planned switch, no shard of the new primary may accept appends until every shard of
        // the old primary has stopped accepting them.
        let all_closed = self.node.held >= reign || informed.any(|it| it.report.member);
        holds && !differs && (all_closed || reign.is_forced() || active(Fault::JoinEarly))
    }

    fn skip(&self, replica: &Replica, log: &dyn LogView) -> Skip {
        Skip::of(self.config.cluster, &self.standing, replica, log)
    }

    fn choice<'a>(&'a self, replica: &'a Replica, log: &'a dyn LogView) -> Choice<'a> {
        Choice {
            cluster: self.config.cluster,
            now: self.now,
            is_patient: self.part.is_patient(self.now),
            nodes: self.nodes.len(),
            skip: self.skip(replica, log),
            standing: &self.standing,
            sources: &self.sources,
            mirror: &self.mirror,
            replica,
            log,
        }
    }

    /// Whether the committed blocks of this log are known to match the primary's.
    pub fn is_sound(&self, replica: &Replica, log: &dyn LogView) -> bool {
        let committed = replica.high_watermark();
        let verified = self.is_mirror() && self.mirror.verified_end() >= committed;
        let may_be = self.mirror.diverged_at().is_none() && !replica.is_idle();
        may_be && self.standing.is_sound(verified, committed, log)
    }

    fn share(
        &self,
        cluster: OriginId,
        replica: &Replica,
        log: &dyn LogView,
    ) -> Option<core::ops::Range<BlockNo>> {
        if replica.is_idle() {
            return None;
        }
        let sound = self.is_sound(replica, log);
        self.standing
            .share(cluster, replica.high_watermark(), sound)
    }

    fn report(&self, replica: &Replica, log: &dyn LogView) -> Report {
        let leads = replica.role() == Role::Leader;
        // An idle log offers no blocks, even if it still has some.
        let (log_start, committed_end) = if replica.is_idle() {
            (BlockNo(0), BlockNo(0))
        } else {
            (log.log_start(), replica.high_watermark())
        };
        let fed = if self.is_mirror() {
            self.part.state() == MirrorState::Replicating
        } else {
            replica.epoch_known_open(self.now).is_some()
        };
        Report {
            cluster: self.config.cluster,
            node: self.set.node,
            reign: self.standing.reign(),
            leads: if leads { replica.epoch() } else { Epoch(0) },
            member: !self.is_mirror(),
            sound: self.is_sound(replica, log),
            fed: fed && !replica.is_idle(),
            level: self.mirror.is_level(),
            log_start,
            start_offset: log.end_offset_of(log_start).unwrap_or_default(),
            committed_end,
            committed_offset: log.end_offset_of(committed_end).unwrap_or_default(),
            bytes: log.bytes_written(),
            topology: None,
        }
    }
}

// Orders, appends and status.
impl Star {
    /// Starts an operator's change, and returns its version. Only the log of shard 0 takes orders.
    /// Except for a forced promotion, a change may be lost if this leader steps down before it is
    /// committed.
    pub fn order(
        &mut self,
        order: &Order,
        replica: &mut Replica,
        log: &dyn LogView,
    ) -> Result<Version, OrderError> {
        if self.set.mesh {
            return Err(OrderError::Mesh);
        }
        if !self.part.is_running() {
            return Err(OrderError::Busy);
        }
        let (known, version) = (self.standing.known(), self.standing.version());
        let leads = replica.role() == Role::Leader;
        if *order == Order::Force {
            let newest = self.node.newest.as_ref().filter(|it| it.version > version);
            let next = change::next(newest.or(known), self.config.cluster, order)?;
            let leader = self.choice(replica, log).leader().map(|it| it.peer.cluster);
            if let Some(primary) = leader.or(leads.then_some(self.config.cluster))
                && self.standing.removed_at().is_none()
            {
                return Err(OrderError::PrimaryAnswers(primary));
            }
            self.learn(&next.placed(known, BlockNo(0), Epoch(0)), replica, log);
            return Ok(next.version);
        }
        let next = change::next(known, self.config.cluster, order)?;
        let own = next
            .cluster(self.config.cluster)
            .ok_or(OrderError::NoStar)?;
        let nodes = replica.cluster_nodes().unwrap_or(&self.nodes);
        if !own.nodes.iter().map(|it| &it.id).eq(nodes) {
            return Err(OrderError::BadNodes(own.id));
        }
        if !leads {
            return Err(OrderError::NotLeader);
        }
        if self.is_busy(log) {
            return Err(OrderError::Busy);
        }
        if let Order::Switch(to) = order {
            let is_near = |(cluster, feed): &(OriginId, LinkView)| {
                cluster == to && feed.lag_us.is_some_and(|us| us < SWITCH_LAG_MS * 1000)
            };
            if !self.feeds.views(self.now, log).iter().any(is_near) {
                return Err(OrderError::Behind(*to));
            }
            if replica.epoch().0 > SWITCH_EPOCH_MAX {
                return Err(OrderError::NoEpochs);
            }
        }
        let version = next.version;
        self.part.order(next);
        Ok(version)
    }

    /// The topology that this leader must append now: an order, a forced promotion, or a change
    /// that another log of this node has committed.
    pub fn topology_to_append(
        &mut self,
        replica: &Replica,
        log: &dyn LogView,
    ) -> Option<&Topology> {
        if self.is_absent(log) {
            return None;
        }
        let (leads, logged) = (replica.role() == Role::Leader, logged(log));
        if let Part::Member(reigning) = &mut self.part {
            reigning
                .ordered
                .take_if(|it| !leads || it.version <= logged);
        }
        if !leads || replica.hands_over() || self.standing.closing(log).is_some() {
            return None;
        }
        let (reign, here) = (self.standing.reign(), self.config.cluster);
        // This cluster may have lost and regained the primary role without this leader noticing.
        // The leader must not append topologies of that later reign.
        let follows = |it: &&Topology| {
            it.reign == reign || it.version.branch() == reign.branch() && it.primary != here
        };
        if self.standing.is_levelling() {
            return self.standing.known().filter(|it| it.version > logged);
        }
        // Shard 0 commits a change first, and the other leaders copy it from their own node. So one
        // commit decides for all shards, and a crash cannot leave a change half decided.
        let all = [
            self.part.ordered(),
            self.node.newest.as_ref().filter(follows),
        ];
        all.into_iter().flatten().find(|it| it.version > logged)
    }

    /// Why the star forbids appends to this log now.
    pub fn refuses_appends(&self, log: &dyn LogView) -> Option<Refused> {
        let redirect = |to: &Topology| Some((Code::NotPrimary, [u64::from(to.primary.0), 0]));
        if !self.standing.is_primary() {
            return self
                .standing
                .known()
                .map_or(Some((Code::NotReady, [0; 2])), redirect);
        }
        if let Some(closing) = self.standing.closing(log)
            && !active(Fault::AppendBehindTopology)
        {
            return redirect(closing);
        }
        let expired = self.contact.has_expired(self.config.lease_us, self.now);
        if self.is_mirror() || self.standing.is_levelling() || self.contact.is_asking(self.now) {
            Some((Code::NotReady, [0; 2]))
        } else if expired && self.others().next().is_some() {
            Some((Code::LeaseExpired, [0; 2]))
        } else {
            None
        }
    }

    /// Whether an epoch above this leader's is one that a forced promotion has left behind. While
    /// its cluster is silent, it may as well belong to a later promotion.
    pub fn has_outlived(&self, epoch: Epoch, log: &dyn LogView) -> bool {
        let Some(known) = self.standing.known().filter(|it| it.version.branch() > 0) else {
            return false;
        };
        let is_settled = match known.clusters.iter().find(|it| it.slot == slot_of(epoch.0)) {
            Some(it) => it.id == self.config.cluster || it.removed || self.has_reported(it),
            None => self.have_all_reported(),
        };
        is_settled && self.refuses_appends(log).is_none() && !active(Fault::LoserIsAhead)
    }

    /// The oldest block that retention should keep for the mirrors that this log feeds.
    pub fn needed(&self) -> Option<BlockNo> {
        self.feeds.needed(self.now)
    }

    /// The end of the shortest copy that a connected node of another cluster has.
    pub fn shortest_mirror(&self) -> Option<BlockNo> {
        let reports = self.sources.seen().map(|it| it.report);
        let mirrors = reports.filter(|it| it.cluster != self.config.cluster && it.sound);
        let ends = mirrors.map(|it| it.committed_end);
        ends.filter(|it| it.0 > 0).min()
    }

    /// The highest log start of the primary's nodes, and of the nodes that pass its blocks on here.
    /// It counts only for a log that is known to match the primary's.
    pub fn trimmed_elsewhere(&self, replica: &Replica, log: &dyn LogView) -> Option<BlockNo> {
        if !self.is_sound(replica, log) && !active(Fault::DivergedMirrorTrims) {
            return None;
        }
        let branch = self.standing.version().branch();
        let reports = self.sources.seen().map(|it| it.report);
        let near = reports.filter(|it| it.member || it.cluster == self.config.cluster);
        let sound = near.filter(|it| it.sound && it.reign.branch() == branch);
        sound.map(|it| it.log_start).max()
    }

    /// Whether trims must wait for the nodes that are late for a forced promotion.
    pub fn keeps_all(&self) -> bool {
        self.keeps_until().is_some()
    }

    fn keeps_until(&self) -> Option<Time> {
        let until = self.part.member()?.keeps_until;
        (self.now < until).then_some(until)
    }

    /// Whether the log is a mirror.
    pub fn is_mirror(&self) -> bool {
        !self.standing.is_member()
    }

    /// For a log that is idle and a mirror: a connected node that holds it, if possible a fed one.
    pub fn holder(&self, replica: &Replica) -> Option<NodeId> {
        if !replica.is_idle() || !self.is_mirror() {
            return None;
        }
        let roster = replica.roster()?;
        let holders = self
            .sources
            .seen()
            .filter(|it| it.peer.cluster == self.config.cluster && roster.voters.has(it.peer.node));
        let best = holders.max_by_key(|it| (it.report.fed, it.peer.node == roster.voters.leader));
        best.map(|it| it.peer.node)
    }

    /// The nodes from which this mirror may fetch its damaged blocks, its own cluster first.
    pub fn repair_sources(&self) -> Vec<(NodeId, ConnectionId)> {
        let branch = self.standing.version().branch();
        let mut usable = Vec::from_iter(self.sources.seen().filter(|it| {
            it.report.sound
                && it.report.reign.branch() == branch
                && self.mirror.diverged_at().is_none()
        }));
        usable.sort_by_key(|it| it.peer.cluster != self.config.cluster);
        usable
            .iter()
            .map(|it| (it.peer.node, it.connection))
            .collect()
    }

    /// The nodes of other clusters that hold a block with one of these numbers, on any branch.
    pub fn outsiders_with(&self, damaged: &[Damaged]) -> Vec<(NodeId, ConnectionId)> {
        let holders = self.sources.seen().filter(|it| {
            let held = it.report.log_start..it.report.committed_end;
            it.peer.cluster != self.config.cluster
                && damaged.iter().any(|range| held.contains(&range.first))
                && !active(Fault::LeaderAsksNoOutsider)
        });
        holders.map(|it| (it.peer.node, it.connection)).collect()
    }

    /// The log's part in the star, for operators.
    pub fn status(&self, now: Time, replica: &Replica, log: &dyn LogView) -> Status {
        let refuses = match self.refuses_appends(log) {
            _ if replica.role() != Role::Leader => String::new(),
            Some(_) if self.contact.is_asking(self.now) => {
                "it is asking the other clusters for their topology".to_owned()
            }
            Some((code, details)) => code.explain(details),
            None => String::new(),
        };
        let known = self.standing.known();
        let held = if replica.is_idle() {
            known.filter(|it| it.is_written()).map(|it| it.version)
        } else {
            Some(self.standing.held(replica.high_watermark(), log))
        };
        let mirrors = self.is_mirror() && !replica.is_idle();
        Status {
            seat: self.standing.seat(),
            topology: known.cloned(),
            held: held.unwrap_or_default(),
            is_blank_everywhere: self.is_blank_everywhere(log),
            holder: self.holder(replica),
            can_vote: replica.promise().history == ReplicaHistory::Whole,
            refuses,
            mirror: mirrors.then(|| self.mirror_view(now, replica, log)),
            feeds: self.feeds.views(now, log),
        }
    }

    /// The last report of the primary's leader. None unless this log is a mirror whose committed
    /// blocks are known to match the primary's.
    pub fn leader_report<'a>(
        &'a self,
        replica: &'a Replica,
        log: &'a dyn LogView,
    ) -> Option<&'a Report> {
        if !self.is_mirror() || !self.is_sound(replica, log) {
            return None;
        }
        Some(self.choice(replica, log).leader()?.report)
    }

    fn cause(&self, replica: &Replica, log: &dyn LogView) -> Option<MirrorCause> {
        self.choice(replica, log).cause(self.part.state())
    }

    /// Whether this mirror is catching up at a limited rate.
    pub fn catches_up(&self) -> bool {
        self.mirror.is_paced()
    }

    fn mirror_view(&self, now: Time, replica: &Replica, log: &dyn LogView) -> MirrorView {
        let state = self.part.state();
        // A leader with a topology is sound, unless a forced promotion has started its reign.
        let primary = self.standing.known().map(|it| it.primary);
        let has_forgotten = self.sources.seen().map(|it| it.report).any(|it| {
            Some(it.cluster) == primary && it.leads.0 > 0 && !it.sound && it.reign.0 == 0
        });
        let cause = match (state, self.sources.refusal()) {
            (MirrorState::NoSource, _) if has_forgotten => Some(MirrorCause::LostStar),
            (MirrorState::NoSource, Some((kind, text))) => Some(MirrorCause::Refused(kind, text)),
            _ if self.standing.known().is_none() => Some(MirrorCause::NoStar),
            _ => self.cause(replica, log),
        };
        let reached = log
            .end_offset_of(replica.high_watermark())
            .unwrap_or_default();
        let leader = self.leader_report(replica, log);
        // The report that would show the lag may wait behind a block on a slow line.
        let least = u64::from(self.sources.is_receiving());
        let lag = leader.map(|it| it.committed_offset.0.saturating_sub(reached.0).max(least));
        // A leader that this mirror cannot copy from may have another log.
        let is_comparable = !matches!(state, MirrorState::NoSource | MirrorState::Diverged(_));
        MirrorView {
            state,
            cause,
            since_us: self.part.mirror().map_or(0, |it| now.since_us(it.since)),
            source: self.mirror.source().map(|it| it.0),
            lag_records: lag.filter(|lag| is_comparable || *lag > 0),
            hears_leader: leader.is_some(),
        }
    }
}

/// The version of the newest topology in the log.
fn logged(log: &dyn LogView) -> Version {
    log.topology().map(|it| it.version).unwrap_or_default()
}

/// The clusters that `here` watches.
fn others(topology: Option<&Topology>, here: OriginId) -> impl Iterator<Item = &Cluster> {
    let clusters = topology.into_iter().flat_map(|it| &it.clusters);
    clusters.filter(move |cluster| cluster.id != here && !cluster.removed)
}
