//! Decides when a session moves to another cluster of its star (a primary and its secondaries).
//!
//! The hub (`hub.rs`) talks to only one cluster, the session's *home*, because node ids are not
//! unique across clusters. While the hub searches for a leader, *scouts* ask the nodes of the other
//! clusters for their metadata and topology. A scout is a connection that carries nothing else, so
//! its failure affects no append or read.
//!
//! A producer moves to the primary of the topology with the highest version. It ignores the cluster
//! named in a `NotPrimary` error: during a switch, two clusters may each name the other as primary,
//! and the producer would bounce between them.

use super::outbox::Outbox;
use super::pauses::{OPEN_US, SEARCH_MOST_US};
use millrace_wire::body::{Body, Metadata, MetadataOk, PROTOCOL, Star};
use millrace_wire::topology::Topology;
use millrace_wire::types::{ConnectionId, OriginId, Time};
use std::collections::{BTreeMap, BTreeSet};

/// Minimum time between two rounds of requests to the other clusters.
const ROUND_US: u64 = 2 * SEARCH_MOST_US;
/// A cluster counts as gone if none of its nodes answers for this long. A restart takes less.
const GONE_US: u64 = 3_000_000;
/// A reader waits this long beyond `GONE_US` before it moves to a secondary. So it moves to the
/// primary if the primary answers.
const SECOND_CHOICE_US: u64 = 1_000_000;

/// When a session changes its cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Moves {
    ToPrimary,
    WhenGone,
    Never,
}

#[derive(Debug)]
struct Scout {
    address: String,
    /// When the scout is closed. Each new round extends this if the scout answered the last one.
    deadline: Time,
    is_idle: bool,
    /// The metadata response, kept until the topology response arrives.
    metadata: Option<MetadataOk>,
}

/// See the module.
#[derive(Debug)]
pub(crate) struct Scouts {
    moves: Moves,
    topology: Option<Topology>,
    /// The cluster that last answered at each seed (an address given by the application).
    seeds: BTreeMap<String, OriginId>,
    open: BTreeMap<ConnectionId, Scout>,
    next_round: Time,
    /// When the hub began searching without an answer from the home cluster. Any answer clears it.
    silent_since: Option<Time>,
    /// The home cluster said that it gets no more records: it has diverged, or left the star.
    is_spent: bool,
}

impl Scouts {
    pub(crate) fn new(moves: Moves) -> Scouts {
        Scouts {
            moves,
            topology: None,
            seeds: BTreeMap::new(),
            open: BTreeMap::new(),
            next_round: Time(0),
            silent_since: None,
            is_spent: false,
        }
    }

    /// For a second hub, which goes to the primary and begins with the same topology.
    pub(crate) fn toward_primary(&self) -> Scouts {
        Scouts {
            topology: self.topology.clone(),
            ..Scouts::new(Moves::ToPrimary)
        }
    }

    /// The primary by the known topology.
    pub(crate) fn primary(&self) -> Option<OriginId> {
        Some(self.topology.as_ref()?.primary)
    }

    pub(crate) fn may_move(&self) -> bool {
        self.moves != Moves::Never
    }

    /// Whether the known topology has this cluster.
    pub(crate) fn lists(&self, cluster: OriginId) -> bool {
        let topology = self.topology.as_ref();
        topology.is_some_and(|it| it.cluster(cluster).is_some())
    }

    /// The addresses of a cluster in the known topology.
    pub(crate) fn addresses(&self, cluster: OriginId) -> Vec<String> {
        let cluster = self.topology.iter().filter_map(|it| it.cluster(cluster));
        let nodes = cluster.flat_map(|it| &it.nodes);
        nodes.map(|node| node.address.clone()).collect()
    }

    /// The primary, if this session has to move there before it sends more requests.
    pub(crate) fn destination(&self, home: OriginId) -> Option<OriginId> {
        let primary = self.topology.as_ref()?.primary;
        (self.moves == Moves::ToPrimary && primary != home).then_some(primary)
    }

    /// Records which cluster answered at a seed. If it is not the home cluster, only scouts use
    /// that seed from now on.
    pub(crate) fn note_seed(&mut self, address: &str, cluster: OriginId) {
        if self.may_move() {
            self.seeds.insert(address.to_owned(), cluster);
        }
    }

    /// Whether this seed belongs to another cluster.
    pub(crate) fn is_foreign(&self, seed: &str, home: OriginId) -> bool {
        self.seeds.get(seed).is_some_and(|it| *it != home)
    }

    /// A node of the home cluster has answered.
    pub(crate) fn heard_home(&mut self) {
        self.silent_since = None;
    }

    /// Makes a reader move to the primary as soon as that cluster answers.
    pub(crate) fn give_up_home(&mut self) {
        self.is_spent = true;
    }

    /// Adopts a newer topology. A producer contacts a new primary at once.
    pub(crate) fn learn(&mut self, now: Time, news: Topology, home: OriginId, out: &mut Outbox) {
        if self.adopt(news) && self.destination(home).is_some() {
            self.ask_all(now, home, out);
        }
    }

    fn adopt(&mut self, news: Topology) -> bool {
        let is_newer = Some(news.version) > self.topology.as_ref().map(|it| it.version);
        if is_newer {
            self.topology = Some(news);
        }
        is_newer
    }

    /// Called when the hub refreshes its metadata. Also asks the other clusters, if a round is due.
    pub(crate) fn search(&mut self, now: Time, home: OriginId, out: &mut Outbox) {
        self.silent_since.get_or_insert(now);
        if now >= self.next_round {
            self.ask_all(now, home, out);
        }
    }

    fn ask_all(&mut self, now: Time, home: OriginId, out: &mut Outbox) {
        self.next_round = now.plus_us(ROUND_US);
        let clusters = self.topology.iter().flat_map(|it| &it.clusters);
        let others = clusters.filter(|it| it.id != home && !it.removed);
        let listed = others.flat_map(|it| &it.nodes).map(|node| &node.address);
        let seeds = self.seeds.iter().filter(|(_, cluster)| **cluster != home);
        let mut addresses: BTreeSet<&String> = listed.chain(seeds.map(|it| it.0)).collect();
        let deadline = now.plus_us(OPEN_US);
        for (connection, scout) in &mut self.open {
            if addresses.remove(&scout.address) && scout.is_idle {
                (scout.is_idle, scout.deadline) = (false, deadline);
                ask(*connection, out);
            }
        }
        for address in addresses {
            let scout = Scout {
                address: address.clone(),
                deadline,
                is_idle: false,
                metadata: None,
            };
            self.open.insert(out.connect(address), scout);
        }
    }

    pub(crate) fn connected(&self, connection: ConnectionId, out: &mut Outbox) {
        if self.open.contains_key(&connection) {
            ask(connection, out);
        }
    }

    pub(crate) fn lost(&mut self, connection: ConnectionId) {
        self.open.remove(&connection);
    }

    /// Handles a frame on a scout connection. If the session must move to the sender's cluster,
    /// returns the sender's address and metadata, so that the hub can take over the connection.
    pub(crate) fn frame(
        &mut self,
        now: Time,
        connection: ConnectionId,
        body: Body,
        home: &MetadataOk,
    ) -> Option<(String, MetadataOk)> {
        let scout = self.open.get_mut(&connection)?;
        let topology = match body {
            Body::MetadataOk(metadata) => {
                if let Some(cluster) = self.seeds.get_mut(&scout.address) {
                    *cluster = metadata.cluster;
                }
                scout.metadata = Some(metadata);
                return None;
            }
            Body::StarOk(ok) => ok.topology,
            // A scout that was refused stays unused until its deadline.
            _ => return None,
        };
        let there = scout.metadata.take()?;
        scout.is_idle = true;
        let silent_us = self.silent_since.map_or(0, |since| now.since_us(since));
        let topology = topology.filter(|it| is_same_star(it, &there, home))?;
        self.adopt(topology);
        let known = self.topology.as_ref()?;
        let is_primary = known.primary == there.cluster;
        let moves = match self.moves {
            _ if there.cluster == home.cluster || !has_member(known, there.cluster) => false,
            Moves::ToPrimary => is_primary,
            Moves::WhenGone if is_primary => self.is_spent || silent_us >= GONE_US,
            Moves::WhenGone => silent_us >= GONE_US + SECOND_CHOICE_US,
            Moves::Never => false,
        };
        if !moves {
            return None;
        }
        (self.silent_since, self.is_spent) = (None, false);
        Some((self.open.remove(&connection)?.address, there))
    }

    /// Closes the scouts that are silent or no longer used.
    pub(crate) fn tick(&mut self, now: Time, out: &mut Outbox) {
        self.open.retain(|connection, scout| {
            if scout.deadline <= now {
                out.close(*connection);
            }
            scout.deadline > now
        });
    }

    /// When `tick` has something to do.
    pub(crate) fn deadline(&self) -> Option<Time> {
        self.open.values().map(|scout| scout.deadline).min()
    }
}

fn ask(connection: ConnectionId, out: &mut Outbox) {
    out.ask(connection, Metadata { protocol: PROTOCOL });
    out.ask(connection, Star {});
}

/// Whether the sender of a topology belongs to this session's star. Comparing origins is not
/// enough: a cluster that was removed and then promoted forms a separate star with the same origin
/// and a higher version. Its topology differs in that it does not list the home cluster.
fn is_same_star(topology: &Topology, there: &MetadataOk, home: &MetadataOk) -> bool {
    there.origin == home.origin
        && there.leaders.len() == home.leaders.len()
        && topology.cluster(home.cluster).is_some()
}

fn has_member(topology: &Topology, cluster: OriginId) -> bool {
    topology.cluster(cluster).is_some_and(|it| !it.removed)
}
