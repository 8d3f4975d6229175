//! Spreads a log's roster (`wire/src/membership/roster.rs`), and lets this node act on it.
//!
//! Only the leader of an open epoch writes a roster (`moves.rs`). Every node saves the highest
//! stamp that it sees, and only then acts on it. A node that the roster omits is *idle*: it deletes
//! its copy, and remembers only who leads.
//!
//! Every log has a roster. It is *fixed* while the configuration names the cluster's nodes: in a
//! mesh, with a fixed leader, and in a cluster written by hand until its first resize. All nodes
//! then derive the same roster, so none saves it, sends it or asks for a newer one.
//!
//! Rosters are in the checkpoint and not in the log. `salvage`, `diverge resolve` and `star rejoin`
//! drop committed blocks, and would so bring back voters that have deleted their copies. And a node
//! that slept needs only one frame, whatever was trimmed. Compare MongoDB's logless
//! reconfiguration.

use super::adoption;
use super::election::opening::Phase;
use super::last_copy::{self, CopyCheck, Finding};
use super::{Config, LogView, Output, Promise, State};
use crate::faults::{Fault, active};
use millrace_wire::body::{self, Ping, ReplicaHistory};
use millrace_wire::checkpoint::Checkpoint;
use millrace_wire::membership::roster::{ClusterNodes, Group, Roster, RosterStamp, Step};
use millrace_wire::types::{BlockNo, ConnectionId, Epoch, NodeId, Time};
use std::collections::BTreeMap;

/// What a peer last said about its checkpoint.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Report {
    /// None if it has saved no roster.
    pub stamp: Option<RosterStamp>,
    pub promised: Epoch,
    pub history: ReplicaHistory,
}

#[derive(Debug, Default)]
struct Peer {
    control: Option<ConnectionId>,
    report: Option<Report>,
}

/// This node's roster, and what it knows of the others'.
#[derive(Debug, Default)]
pub struct Rosters {
    /// The roster that counts. It is on disk, unless it is the first one.
    current: Option<Roster>,
    is_saved: bool,
    /// A higher one that waits to be saved.
    seen: Option<Roster>,
    /// A peer has a different roster with the current one's stamp. Two leaders can have had the
    /// same epoch if a majority has lost its votes.
    has_twin: bool,
    /// The nodes of the member list; none while the configuration names the nodes.
    cluster_nodes: Option<ClusterNodes>,
    peers: BTreeMap<NodeId, Peer>,
    /// The leader that an idle log has heard, with its open epoch and the time.
    watched: Option<(NodeId, Epoch, Time)>,
    copy_check: CopyCheck,
    is_deleting: bool,
    /// From when `--new-member` may declare the log whole.
    adopt_at: Option<Time>,
}

impl Rosters {
    /// Begins with the roster that the configuration gives.
    pub fn new(config: &Config) -> Rosters {
        let (nodes, leader) = (config.voters.clone(), config.leader);
        let mut rosters = Rosters {
            current: Some(Roster::first_of(Group { nodes, leader })),
            ..Rosters::default()
        };
        if let Some(nodes) = config.cluster_nodes.clone() {
            rosters.set_cluster_nodes(nodes);
        }
        rosters
    }

    /// Takes the checkpoint's roster. A list of members alone does not say who leads a fixed one.
    pub fn start(&mut self, saved: &Checkpoint) {
        let roster = saved.roster();
        self.is_saved = roster.is_some();
        if saved.roster.is_some() || self.is_saved && !self.is_fixed() {
            self.current = roster;
        }
    }

    pub fn cluster_nodes(&self) -> Option<&[NodeId]> {
        self.cluster_nodes.as_ref().map(ClusterNodes::nodes)
    }

    pub fn is_fixed(&self) -> bool {
        self.cluster_nodes.is_none() && self.stamp().is_first()
    }

    pub fn set_cluster_nodes(&mut self, nodes: ClusterNodes) {
        let was_fixed = self.is_fixed();
        self.peers
            .retain(|peer, it| nodes.nodes().contains(peer) || it.control.is_some());
        self.cluster_nodes = Some(nodes);
        if was_fixed && !self.is_saved && !active(Fault::RosterFromConfiguration) {
            // The configuration may name former holders.
            self.current = None;
        }
    }

    pub fn current(&self) -> Option<&Roster> {
        self.current.as_ref()
    }

    /// The roster for the next checkpoint. The log's members stand for a fixed one.
    pub fn to_save(&self) -> Option<&Roster> {
        self.current().filter(|_| !self.is_fixed())
    }

    pub fn stamp(&self) -> RosterStamp {
        self.current().map(|it| it.stamp).unwrap_or_default()
    }

    /// A checkpoint was saved, with `roster` or else with the current one.
    pub fn saved(&mut self, roster: Option<Roster>) {
        self.has_twin &= roster.is_none();
        self.current = roster.or(self.current.take());
        self.has_twin |= self.is_twin(self.seen.as_ref());
        self.is_saved = self.current.is_some();
    }

    /// Whether this node takes no part in the log, because of its roster or for lack of one.
    pub fn is_idle(&self, node: NodeId) -> bool {
        self.current().is_none_or(|it| !it.replicates_to(node))
    }

    /// Whether votes must wait for a roster to be saved, or for a deletion.
    pub fn is_busy(&self) -> bool {
        self.is_deleting || self.seen.as_ref().is_some_and(|it| self.is_newer(it))
    }

    /// Whether only a higher stamp can bring this roster to all peers.
    pub fn has_twin(&self) -> bool {
        self.has_twin && !active(Fault::IgnoreTwinRoster)
    }

    fn is_twin(&self, other: Option<&Roster>) -> bool {
        let both = self.current().zip(other);
        both.is_some_and(|(own, it)| own.stamp == it.stamp && own != it && !own.stamp.is_first())
    }

    fn is_newer(&self, roster: &Roster) -> bool {
        self.current().is_none_or(|own| roster.stamp > own.stamp)
    }

    /// Whether the log may be new. Any node of the cluster might know better.
    pub fn may_found(&self, node: NodeId) -> bool {
        // A node without a vote saves the first roster only for a log that has a past.
        let votes = |peer| self.current().is_some_and(|it| it.voters.has(peer));
        let is_new = |peer, it: Report| {
            let is_blank = it.history == ReplicaHistory::Blank;
            it.stamp.is_none_or(RosterStamp::is_first) && (is_blank || votes(peer))
        };
        self.all_report(node, is_new) || active(Fault::FoundAmongVoters)
    }

    /// Whether no node of the cluster can have a newer roster than this one.
    pub fn is_informed(&self, node: NodeId) -> bool {
        !self.is_busy() && self.all_report(node, |_, _| true)
    }

    fn all_report(&self, node: NodeId, holds: impl Fn(NodeId, Report) -> bool) -> bool {
        let nodes = self.cluster_nodes().unwrap_or_default();
        let agrees = |peer: &NodeId| self.report_of(*peer).is_some_and(|it| holds(*peer, it));
        self.is_fixed()
            || nodes.contains(&node) && nodes.iter().filter(|it| **it != node).all(agrees)
    }

    pub fn report_of(&self, peer: NodeId) -> Option<Report> {
        self.peers.get(&peer)?.report
    }

    pub fn on_roster(&mut self, connection: ConnectionId, body: &body::Roster) {
        // Only the control connection has a peer's reports in order.
        let mut peers = self.peers.values_mut();
        if let Some(peer) = peers.find(|it| it.control == Some(connection)) {
            peer.report = Some(Report {
                stamp: body.saved.as_ref().map(|it| it.stamp),
                promised: body.promised,
                history: body.history,
            });
        }
        self.has_twin |= self.is_twin(body.saved.as_ref());
        let seen = self.seen.as_ref().map(|it| it.stamp);
        if let Some(roster) = body.saved.as_ref().filter(|it| Some(it.stamp) > seen) {
            self.seen = Some(roster.clone());
        }
    }

    /// The frame that tells peers of this node's checkpoint; none for a fixed roster.
    pub fn frame(&self, promise: Promise) -> Option<body::Roster> {
        (!self.is_fixed()).then(|| body::Roster {
            // Peers count this roster as saved, so one that is only in memory is left out.
            saved: if self.is_saved {
                self.current.clone()
            } else {
                None
            },
            promised: promise.epoch,
            history: promise.history,
        })
    }

    pub fn control_up(&mut self, peer: NodeId, connection: ConnectionId) {
        let peer = self.peers.entry(peer).or_default();
        (peer.control, peer.report) = (Some(connection), None);
    }

    pub fn connection_down(&mut self, connection: ConnectionId) {
        for (node, peer) in &mut self.peers {
            if peer.control.take_if(|it| *it == connection).is_some() {
                peer.report = None;
                self.watched.take_if(|(leader, ..)| leader == node);
            }
        }
    }

    pub fn control_of(&self, peer: NodeId) -> Option<ConnectionId> {
        self.peers.get(&peer)?.control
    }

    pub fn controls(&self) -> impl Iterator<Item = (NodeId, ConnectionId)> {
        let peers = self.peers.iter();
        peers.filter_map(|(node, peer)| Some((*node, peer.control?)))
    }

    /// An idle log got a heartbeat.
    pub fn watch(&mut self, now: Time, peer: NodeId, ping: &Ping) {
        let known = self.watched.map_or(self.stamp().epoch, |it| it.1);
        if ping.epoch >= known.max(Epoch(1)) {
            self.watched = Some((peer, ping.epoch, now));
        }
    }

    /// The leader of an idle log and its epoch, if it was heard within `lasts_us`.
    pub fn watched(&self, now: Time, lasts_us: u64) -> Option<(NodeId, Epoch)> {
        let (leader, epoch, at) = self.watched?;
        (now.since_us(at) < lasts_us && epoch >= self.stamp().epoch).then_some((leader, epoch))
    }

    /// The next leader may belong to another branch of a star, and so have a lower epoch.
    pub fn forget_leader(&mut self) {
        self.watched = None;
    }

    pub fn deleted(&mut self) {
        (self.is_deleting, self.copy_check) = Default::default();
    }

    pub fn copy_check(&mut self) -> &mut CopyCheck {
        &mut self.copy_check
    }

    pub fn adopt_from(&mut self, at: Time) {
        self.adopt_at = Some(at);
    }

    pub fn due(&self, now: Time) -> Option<Time> {
        self.adopt_at.filter(|at| *at > now)
    }
}

/// What [`advance`] has changed at once.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Change {
    None,
    /// The first roster counts from now on. It is saved only with a vote or a topology, or the log
    /// could never be founded.
    FirstRoster,
    /// The copy is being deleted.
    Deletion,
}

/// Saves a newer roster, or carries out the current one.
pub fn advance(phase: Phase, state: &mut State, log: &dyn LogView) -> Change {
    let node = state.config().node;
    let is_free = state.is_running() && !state.is_saving() && !state.rosters().is_deleting;
    if state.rosters().is_fixed() || !is_free {
        return Change::None;
    }
    if super::election::promises::forgets_roster(state) {
        return Change::None;
    }
    let shard = state.config().log.shard;
    let rosters = state.rosters_mut();
    let mut next = rosters.seen.take().filter(|it| rosters.is_newer(it));
    if rosters.current.is_none() && rosters.all_report(node, |_, it| it.stamp.is_none()) {
        next = next.or_else(|| rosters.cluster_nodes.as_ref()?.first_roster(shard));
    }
    match next {
        Some(first) if first.stamp.is_first() => {
            rosters.current = Some(first);
            return Change::FirstRoster;
        }
        Some(roster) => state.save_roster(roster),
        None if let Some(keeps) = deletion(state, log) => {
            state.rosters_mut().is_deleting = true;
            state.lose_copy(keeps);
            return Change::Deletion;
        }
        None if phase <= Phase::Gathering => adopt(state, log),
        None => {}
    }
    Change::None
}

/// Whether the copy goes to `salvaged/`, if it must leave the log now.
fn deletion(state: &mut State, log: &dyn LogView) -> Option<bool> {
    if !state.is_idle() || log.is_truncating() {
        return None;
    }
    let has_moved = must_delete(state, log);
    // No node knows the roster that gave this node its copy, and the log runs without it.
    let (node, rosters) = (state.config().node, state.rosters());
    let is_stranded = !log.is_empty()
        && rosters.is_informed(node)
        && rosters
            .current()
            .is_some_and(|it| !it.holders().contains(&node));
    if !has_moved && !is_stranded {
        return None;
    }
    match last_copy::check(state, log) {
        Finding::Lacking => Some(true),
        Finding::NotAsked | Finding::Held if has_moved => Some(false),
        _ => None,
    }
}

fn must_delete(state: &State, log: &dyn LogView) -> bool {
    let Some(roster) = state.rosters().current() else {
        return false;
    };
    let node = state.config().node;
    let is_early = matches!(roster.step, Step::Leaving(_)) && active(Fault::DeleteEarly);
    let is_named =
        roster.voters.has(node) || roster.step.other().is_some_and(|it| it.has(node)) && !is_early;
    // After a lost checkpoint, a sleeper's old roster could otherwise delete the only copy.
    let is_outdated = log.last_epoch() > roster.stamp.epoch && !active(Fault::DeleteByOldRoster);
    let has_copy = log.log_end() > BlockNo(0) || state.is_whole();
    // The new holders may have lost their disks while this node was down.
    let may_be_last = state.star_terms().is_some()
        && state.watched().is_none()
        && !active(Fault::DeleteWithoutLeader)
        && !is_early
        && !active(Fault::DeleteByOldRoster);
    !is_named && !may_be_last && !is_outdated && !roster.stamp.is_first() && has_copy
}

/// Carries out `--new-member=SHARDS`, once every connected peer has sent its roster.
fn adopt(state: &mut State, log: &dyn LogView) {
    let (rosters, now) = (state.rosters(), state.now());
    let mut connected = rosters.peers.values().filter(|it| it.control.is_some());
    let is_informed = connected.all(|it| it.report.is_some()) && rosters.current.is_some();
    if !is_informed || rosters.adopt_at.is_none_or(|at| at > now) {
        return;
    }
    state.rosters_mut().adopt_at = None;
    adoption::vote(Epoch(0), state, log);
}

/// Sends this node's roster to a peer.
pub fn tell(connection: ConnectionId, state: &mut State) {
    // Until recovery has ended, neither the roster nor the promise is known.
    if !state.is_started() {
        return;
    }
    if let Some(frame) = state.rosters().frame(state.promise()) {
        let body = frame.into();
        state.push(Output::Send { connection, body });
    }
}
