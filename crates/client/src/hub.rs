//! The hub: a session's connections, one per address, and the requests in flight on them.
//!
//! Every connection starts with a `Metadata` request. If a response is overdue, the hub probes the
//! connection with another `Metadata`, and closes it if the probe times out. So a hung node costs
//! only seconds. While a connection is silent or slow to open, the hub also requests metadata from
//! the other nodes. If they report a new leader, it closes the silent connection at once. If the
//! port of a shard's core is unreachable, requests use any other connection to that node.
//!
//! A slow line is not silent: a part of a frame counts as an answer, and each side sends `Progress`
//! frames while the other side's frame arrives slowly.
//!
//! The hub never retries a request; `lane.rs` and `reading.rs` do. All its connections go to one
//! cluster. `scouts.rs` decides when it moves to another, and `twins.rs` tells two with one id
//! apart.

mod outbox;
pub(super) mod pauses;
pub(super) mod routes;
pub(super) mod scope;
pub(super) mod scouts;
mod twins;

use super::event::{Action, Event, Failure};
use bytes::Bytes;
use millrace_wire::body::{Body, Error, Metadata, MetadataOk, PROTOCOL, Progress, Star};
use millrace_wire::capability::{Capabilities, Capability};
use millrace_wire::catalog::Entry;
use millrace_wire::code::{Code, Retry};
use millrace_wire::limits::CLIENT_PROGRESS_MS;
use millrace_wire::membership::facts::TrimLimits;
use millrace_wire::membership::number::{self, UNASKED, WATCH};
use millrace_wire::types::{ConnectionId, Epoch, LogId, NodeId, OriginId, ShardId, Time};
use outbox::Outbox;
use pauses::{BACKOFF_MOST_US, OPEN_US, SEARCH_MOST_US, backoff_us};
use routes::{Refusal, Routes};
use scope::Scope;
use scouts::{Moves, Scouts};
use std::collections::BTreeMap;
use twins::{Kin, Twins};

/// A connection with a request in flight is probed after this much silence.
const SILENCE_US: u64 = 2_000_000;
/// Timeout of a probe.
const PROBE_US: u64 = 5_000_000;
/// A connection that takes longer than this to open is slow. The hub then also tries other
/// addresses.
const SLOW_US: u64 = 300_000;
/// After this many failures in a row, an address counts as unreachable. Its requests then use any
/// other connection to the same node.
const OUT_OF_REACH: u32 = 5;
/// Time between attempts to connect to an unreachable address, while another connection serves it.
const DETOUR_US: u64 = 30_000_000;
/// A busy session requests the star's topology this often. It must learn of new clusters while its
/// current cluster still answers.
const TOPOLOGY_US: u64 = 1_000_000;
/// A busy reader requests the metadata this often. A former leader serves reads too, so no refusal
/// would send the reader on.
const LEADERS_US: u64 = 5_000_000;
/// The ids of a hub from [`Hub::toward_primary`] lie above this.
pub(super) const OF_PRIMARY: u64 = 1 << 62;
/// The slowest line may take seconds for five appends of this size. The hub asks for reports of
/// progress before it sends one, because a later request would wait behind it.
const LARGE_BYTES: usize = 4096;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum State {
    Dialing,
    Asking,
    Ready,
}

#[derive(Debug)]
struct Link {
    address: String,
    state: State,
    /// The node that answered on this connection.
    node: Option<NodeId>,
    /// Deadline for opening the connection or for answering a probe.
    deadline: Option<Time>,
    /// When the attempt to connect began.
    since: Time,
    /// Opening the connection has taken longer than `SLOW_US`.
    is_slow: bool,
    /// When the last frame arrived, or when the wait for a response began.
    heard: Time,
    /// Requests without an answer.
    owed: usize,
    /// Correlation id of the topology request (`Star`) in flight. After a refusal the id stays set,
    /// so the request is not repeated on this connection.
    star_request: Option<u64>,
    /// The node was sent a `Progress` frame, so it sends them too.
    has_progress: bool,
    /// When to send the next `Progress` for the frame that is arriving.
    report_at: Option<Time>,
}

#[derive(Clone, Copy, Debug)]
struct Asked {
    connection: ConnectionId,
    shard: Option<ShardId>,
    /// The shard's known epoch when the request was sent. `None` unless the request went to the
    /// node believed to be the leader.
    led: Option<Epoch>,
}

/// What an event means for the session's requests.
#[derive(Debug)]
pub(super) enum News {
    /// No append or read is affected. The routes may have changed.
    None,
    /// The answer to a request.
    Answer(u64, Answer),
    /// Requests that will get no answer.
    Lost(Vec<u64>),
}

/// An answer to a request other than `Metadata`.
#[derive(Debug)]
pub(super) enum Answer {
    /// The node's response, and its payload.
    Ok(Body, Bytes),
    /// The node answered with an `Error` frame.
    Refused(Refusal),
}

/// See the module.
#[derive(Debug)]
pub(super) struct Hub {
    pub(super) routes: Routes,
    pub(super) fatal: Option<Failure>,
    pub(super) problem: String,
    /// A node has refused the token, and none has accepted it since.
    is_token_refused: bool,
    /// The stream has more shards than the scope shows.
    is_outgrown: bool,
    /// How many shards the stream `default` has, whatever the scope.
    pub(super) default_shards: usize,
    /// See [`number::Rest::configured`].
    pub(super) configured_limits: Option<TrimLimits>,
    /// The node that answered first.
    pub(super) first_node: Option<NodeId>,
    /// The opt-in capabilities in the latest metadata of the session's cluster.
    pub(super) switched_on: Capabilities,
    seeds: Vec<String>,
    /// After the session moved to another cluster: that cluster's addresses, from the topology.
    entrances: Vec<String>,
    /// Index of the address that gets the next metadata request.
    next_place: usize,
    /// When to refresh the metadata, if it appears stale.
    refresh_at: Option<Time>,
    /// Metadata refreshes since the last successful request.
    refreshes: u32,
    links: BTreeMap<ConnectionId, Link>,
    /// Failed addresses, with the failure count and the end of the backoff.
    failed: BTreeMap<String, (u32, Time)>,
    asked: BTreeMap<u64, Asked>,
    scouts: Scouts,
    twins: Twins,
    /// From this time on, the next request is accompanied by a topology request.
    topology_at: Time,
    /// When the latest metadata of the session's cluster arrived.
    learned_at: Time,
    out: Outbox,
}

impl Hub {
    pub(super) fn new(seeds: Vec<String>, moves: Moves) -> Hub {
        Hub {
            routes: Routes::default(),
            fatal: None,
            problem: String::new(),
            is_token_refused: false,
            is_outgrown: false,
            default_shards: 0,
            configured_limits: None,
            first_node: None,
            switched_on: Capabilities::NONE,
            seeds,
            entrances: Vec::new(),
            next_place: 0,
            refresh_at: Some(Time(0)),
            refreshes: 0,
            links: BTreeMap::new(),
            failed: BTreeMap::new(),
            asked: BTreeMap::new(),
            scouts: Scouts::new(moves),
            twins: Twins::default(),
            topology_at: Time(0),
            learned_at: Time(0),
            out: Outbox::default(),
        }
    }

    /// A second hub for the same logs, which finds the primary through this hub's nodes.
    pub(super) fn toward_primary(&self, now: Time) -> Hub {
        let open = self.links.values().filter(|it| it.state == State::Ready);
        let mut seeds = Vec::from_iter(open.map(|it| it.address.clone()).take(1));
        let others = self.seeds.iter().filter(|it| !seeds.contains(it));
        seeds.extend(Vec::from_iter(others.cloned()));
        let mut hub = Hub {
            scouts: self.scouts.toward_primary(),
            out: Outbox::above(OF_PRIMARY),
            ..Hub::new(seeds, Moves::ToPrimary)
        };
        hub.routes.scope = self.routes.scope.clone();
        hub.tick(now);
        hub
    }

    /// The session's stream, if it has gained shards that the session lacks.
    pub(super) fn outgrown(&self) -> Option<&Entry> {
        match &self.routes.scope {
            Scope::Stream(entry) if self.is_outgrown => Some(entry),
            _ => None,
        }
    }

    /// Takes the stream's newer entry. The next tick ends all connections, because they name the
    /// older one: a new log that lags would deny the stream to them.
    pub(super) fn grow(&mut self, now: Time, entry: Entry) {
        (self.routes.scope, self.is_outgrown) = (Scope::Stream(entry.into()), false);
        for link in self.links.values_mut() {
            link.deadline = Some(now);
        }
    }

    /// Why the session cannot reach a node: the last error, or else what the session waits for.
    pub(super) fn problem(&self) -> &str {
        let any = |state| self.links.values().any(|link| link.state == state);
        if !self.problem.is_empty() {
            &self.problem
        } else if any(State::Asking) || self.asked.values().any(|asked| asked.shard.is_some()) {
            "it is connected, but does not answer"
        } else if any(State::Dialing) {
            "there is no connection yet"
        } else {
            ""
        }
    }

    pub(super) fn poll_action(&mut self) -> Option<Action> {
        self.out.pop()
    }

    /// The cluster that the session talks to; 0 before a node has answered.
    fn home(&self) -> OriginId {
        self.routes.cluster().map_or(OriginId(0), |it| it.cluster)
    }

    /// Whether the session's cluster is known to be part of a star.
    pub(super) fn is_in_star(&self) -> bool {
        self.scouts.lists(self.home())
    }

    /// Whether another cluster of the star is known to be the primary.
    pub(super) fn is_secondary(&self) -> bool {
        self.scouts.primary().is_some_and(|it| it != self.home())
    }

    /// Whether the cluster's operator has switched on compact batches.
    pub(super) fn is_compact(&self) -> bool {
        self.switched_on.has(Capability::CompactRecords)
    }

    /// Whether a shard has no leader by the latest metadata, or its leader's address has failed.
    pub(super) fn seems_down(&self, shard: ShardId) -> bool {
        let leader = self
            .routes
            .cluster()
            .and_then(|it| it.leaders.get(usize::from(shard.0)));
        leader
            .and_then(|it| self.routes.base_of(*it))
            .is_none_or(|base| self.failed.contains_key(base))
    }

    /// The connection to the leader of a shard. Starts searching or connecting if there is none.
    pub(super) fn leader(&mut self, now: Time, shard: ShardId) -> Option<ConnectionId> {
        if let Some(primary) = self.scouts.destination(self.home()) {
            self.problem = format!(
                "cluster {} is a secondary, and the primary, cluster {primary}, does not answer \
                 at {}",
                self.home(),
                self.scouts.addresses(primary).join(", ")
            );
        } else if let Some(leader) = self.routes.leader(shard) {
            return self.leader_connection(now, leader, shard);
        }
        self.refresh(now);
        None
    }

    /// The connection to a node that is believed to lead. While its address fails, the other nodes
    /// are asked for its successor.
    pub(super) fn leader_connection(
        &mut self,
        now: Time,
        leader: NodeId,
        shard: ShardId,
    ) -> Option<ConnectionId> {
        let connection = self.connection(now, leader, shard);
        let has_failed = |base: &str| self.failed.contains_key(base);
        if connection.is_none() && self.routes.base_of(leader).is_some_and(has_failed) {
            self.refresh(now);
        }
        connection
    }

    /// The connection to a node for a shard. Starts connecting if there is none.
    pub(super) fn connection(
        &mut self,
        now: Time,
        node: NodeId,
        shard: ShardId,
    ) -> Option<ConnectionId> {
        if self.twins.awaits_any() || self.other_cluster().is_some() {
            return None;
        }
        let Some(route) = self.routes.route_to(node, shard) else {
            self.ask_for_cores(now, node);
            return None;
        };
        let address = &route.address;
        let (tries, until) = self.failed.get(address).copied().unwrap_or_default();
        let mut is_out_of_reach = tries >= OUT_OF_REACH;
        match self.find(address) {
            Some((id, State::Ready)) if self.links[&id].node == Some(node) => return Some(id),
            // A different node answers here. The advertised address reaches the wanted node only
            // from other machines.
            Some((_, State::Ready)) => is_out_of_reach = true,
            Some((id, _)) => is_out_of_reach |= self.links[&id].is_slow,
            None if is_out_of_reach && until.plus_us(DETOUR_US) > now => {}
            None => self.dial(now, address),
        }
        if !is_out_of_reach {
            return None;
        }
        let detour = self.detour(node);
        if detour.is_none() {
            // The refresh also tries the seed addresses, and one of them may reach the node.
            self.dial(now, address);
            self.refresh(now);
        }
        detour
    }

    /// The session's cluster, once no seed can still turn out to belong to its twin.
    pub(super) fn cluster(&self) -> Option<&MetadataOk> {
        if self.twins.awaits_any() {
            None
        } else {
            self.routes.cluster()
        }
    }

    /// The failure of all requests, once the session has ended because it met another cluster.
    pub(super) fn other_cluster(&self) -> Option<&Failure> {
        let fatal = self.fatal.as_ref();
        fatal.filter(|it| matches!(it, Failure::OtherCluster { .. }))
    }

    /// The failure of the waiting requests, if the token has cost the session its last connection.
    /// The session goes on dialing, because a token file may change.
    pub(super) fn take_token_refusal(&mut self) -> Option<Failure> {
        let is_out =
            self.is_token_refused && self.links.values().all(|it| it.state != State::Ready);
        self.is_token_refused &= !is_out;
        is_out.then(|| Failure::refused(Code::WrongToken))
    }

    /// Asks this connection's node who leads, unless the metadata is recent. Nothing waits for it.
    pub(super) fn keep_leaders_fresh(&mut self, now: Time, connection: ConnectionId) {
        if now.since_us(self.learned_at) >= LEADERS_US {
            self.ask_metadata_once(now, connection);
        }
    }

    /// Learns the leader of a shard anew, from the node that led it if possible.
    pub(super) fn doubt_leader(&mut self, now: Time, shard: ShardId) {
        let leader = self.routes.forget_leader(shard);
        if let Some(connection) = leader.and_then(|node| self.detour(node)) {
            self.ask_metadata_once(now, connection);
        }
    }

    /// Any connection to a node.
    fn detour(&self, node: NodeId) -> Option<ConnectionId> {
        let is_there = |link: &Link| link.state == State::Ready && link.node == Some(node);
        let mut links = self.links.iter();
        links.find(|(_, link)| is_there(link)).map(|(id, _)| *id)
    }

    /// Requests a node's metadata, which includes its core count. If there is no connection to the
    /// node, connects to its base port: a new connection requests the metadata by itself.
    fn ask_for_cores(&mut self, now: Time, node: NodeId) {
        if let Some(id) = self.detour(node) {
            return self.ask_metadata_once(now, id);
        }
        let Some(base) = self.routes.base_of(node).map(str::to_owned) else {
            self.refresh(now);
            return;
        };
        match self.find(&base) {
            Some((_, State::Ready)) => {
                self.problem = format!("{base}: the node at this address is not node {node}");
                self.refresh(now);
            }
            Some(_) => {}
            None => self.dial(now, &base),
        }
    }

    fn ask_metadata_once(&mut self, now: Time, id: ConnectionId) {
        let asks = |asked: &Asked| asked.connection == id && asked.shard.is_none();
        if !self.asked.values().any(asks) {
            self.ask_metadata(now, id);
        }
    }

    fn find(&self, address: &str) -> Option<(ConnectionId, State)> {
        let found = self.links.iter().find(|(_, link)| link.address == address);
        found.map(|(id, link)| (*id, link.state))
    }

    /// Opens a connection, unless there is one or the last attempt failed just now.
    fn dial(&mut self, now: Time, address: &str) {
        let waits = self
            .failed
            .get(address)
            .is_some_and(|(_, until)| *until > now);
        if waits || self.fatal.is_some() || self.find(address).is_some() {
            return;
        }
        let connection = self.out.connect(address);
        self.links
            .insert(connection, Link::new(now, address.to_owned()));
    }

    /// Schedules a metadata refresh.
    pub(super) fn refresh(&mut self, now: Time) {
        let soon = now.plus_us(backoff_us(self.refreshes).min(SEARCH_MOST_US));
        self.refresh_at.get_or_insert(soon);
    }

    /// Requests metadata from the next seed or node. Skips addresses that are still connecting.
    fn ask_for_cluster(&mut self, now: Time) {
        self.refreshes = self.refreshes.saturating_add(1);
        let home = self.home();
        // A scout's answer is judged by the home cluster's metadata.
        if self.routes.cluster().is_some() {
            self.scouts.search(now, home, &mut self.out);
        }
        let nodes = self.routes.cluster().map_or(&[][..], |known| &known.nodes);
        let seeds = self.seeds.iter();
        let seeds = seeds.filter(|seed| !self.scouts.is_foreign(seed, home));
        let places = seeds.chain(&self.entrances);
        let places: Vec<&String> = places.chain(nodes.iter().map(|n| &n.address)).collect();
        let first = self.next_place;
        let in_turn = (0..places.len()).map(|step| (first + step) % places.len());
        let waits = |place: &String| {
            self.failed
                .get(place)
                .is_some_and(|(_, until)| *until > now)
        };
        let usable = |place: &usize| match self.find(places[*place]) {
            Some((_, state)) => state == State::Ready,
            None => !waits(places[*place]),
        };
        let Some(place) = in_turn.into_iter().find(usable) else {
            return;
        };
        let address = places[place].clone();
        self.next_place = (place + 1) % places.len();
        match self.find(&address) {
            Some((id, _)) => self.ask_metadata(now, id),
            None => self.dial(now, &address),
        }
    }

    fn ask_metadata(&mut self, now: Time, connection: ConnectionId) {
        let protocol = PROTOCOL;
        let body = Metadata { protocol };
        let correlation = self.send(now, connection, body.into(), WATCH, Bytes::new());
        self.asked.insert(
            correlation,
            Asked {
                connection,
                shard: None,
                led: None,
            },
        );
    }

    fn ask_topology(&mut self, now: Time, connection: ConnectionId) {
        if let Some(link) = self.links.get_mut(&connection)
            && link.star_request.is_none()
            && self.scouts.may_move()
        {
            link.star_request = Some(self.out.ask(connection, Star {}));
            self.topology_at = now.plus_us(TOPOLOGY_US);
        }
    }

    /// Lets the node report appends that move slowly.
    fn ask_for_progress(&mut self, connection: ConnectionId) {
        if let Some(link) = self.links.get_mut(&connection)
            && !std::mem::replace(&mut link.has_progress, true)
        {
            self.out.ask(connection, Progress {});
        }
    }

    /// A part of a frame arrived.
    pub(super) fn receiving(&mut self, now: Time, connection: ConnectionId) {
        let is_ready = |link: &&mut Link| link.state == State::Ready;
        let Some(link) = self.links.get_mut(&connection).filter(is_ready) else {
            return;
        };
        (link.heard, link.deadline) = (now, None);
        self.scouts.heard_home();
        let next = now.plus_us(CLIENT_PROGRESS_MS * 1000);
        if *link.report_at.get_or_insert(next) <= now {
            link.report_at = Some(next);
            self.out.ask(connection, Progress {});
        }
    }

    /// Whether this request is in flight on this connection.
    pub(super) fn awaits(&self, correlation: u64, connection: ConnectionId) -> bool {
        let asked = self.asked.get(&correlation);
        asked.is_some_and(|asked| asked.connection == connection)
    }

    /// Sends a request about a log. Returns its correlation id.
    pub(super) fn ask(
        &mut self,
        now: Time,
        connection: ConnectionId,
        log: LogId,
        body: Body,
        payload: Bytes,
    ) -> u64 {
        if now >= self.topology_at {
            self.ask_topology(now, connection);
        }
        if payload.len() >= LARGE_BYTES {
            self.ask_for_progress(connection);
        }
        let shard = self.routes.scope.log_of(log.shard);
        let correlation = self.send(now, connection, body, LogId { shard, ..log }, payload);
        let node = self.links[&connection].node;
        let asked = Asked {
            connection,
            shard: Some(log.shard),
            led: (self.routes.leader(log.shard) == node).then(|| self.routes.epoch(log.shard)),
        };
        self.asked.insert(correlation, asked);
        correlation
    }

    fn send(&mut self, now: Time, to: ConnectionId, body: Body, log: LogId, payload: Bytes) -> u64 {
        let link = self
            .links
            .get_mut(&to)
            .expect("requests go to connections that are there");
        if link.owed == 0 {
            link.heard = now;
        }
        link.owed += 1;
        self.out.send(to, body, log, payload)
    }

    pub(super) fn connected(&mut self, now: Time, connection: ConnectionId) {
        let Some(link) = self.links.get_mut(&connection) else {
            return self.scouts.connected(connection, &mut self.out);
        };
        link.state = State::Asking;
        self.ask_metadata(now, connection);
    }

    /// Handles a lost connection. Returns its unanswered requests.
    pub(super) fn lost(&mut self, now: Time, connection: ConnectionId, why: &str) -> Vec<u64> {
        let Some(link) = self.links.remove(&connection) else {
            self.scouts.lost(connection);
            return Vec::new();
        };
        let is_unled = |shard| self.routes.leader(ShardId(shard as u16)).is_none();
        let is_answered = self.links.values().any(|it| it.state == State::Ready);
        let cause = if is_answered && (0..self.routes.shards()).any(is_unled) {
            "a shard has no leader, and needs a majority of its nodes to elect one; "
        } else {
            ""
        };
        self.problem = format!("{cause}{}: {why}", link.address);
        let (tries, _) = self.failed.get(&link.address).copied().unwrap_or_default();
        let pause_us = match link.state {
            // Reconnect at once if the connection was up for a while: its node was restarted.
            State::Ready if now.since_us(link.since) >= BACKOFF_MOST_US => 0,
            State::Ready => SEARCH_MOST_US,
            State::Dialing | State::Asking => backoff_us(tries),
        };
        // An address that was too slow to connect counts as out of reach at once.
        let tries = if link.is_slow && link.state != State::Ready {
            OUT_OF_REACH
        } else {
            tries.saturating_add(1)
        };
        self.failed
            .insert(link.address, (tries, now.plus_us(pause_us)));
        if let Some(node) = link.node {
            self.routes.forget_ports(node);
        }
        // The last refresh may have gone to this address, so do not wait for its answer.
        let pending = self.refresh_at.take();
        self.refresh(now);
        self.refresh_at = self.refresh_at.into_iter().chain(pending).min();
        let gone = |(_, asked): &(&u64, &Asked)| asked.connection == connection;
        let gone = self.asked.iter().filter(gone);
        let all: Vec<(u64, bool)> = gone.map(|(n, asked)| (*n, asked.shard.is_some())).collect();
        for (number, _) in &all {
            self.asked.remove(number);
        }
        all.into_iter()
            .filter(|(_, about)| *about)
            .map(|(number, _)| number)
            .collect()
    }

    fn close(&mut self, now: Time, connection: ConnectionId, why: &str) -> Vec<u64> {
        if self.links.contains_key(&connection) {
            self.out.close(connection);
        }
        self.lost(now, connection, why)
    }

    /// Takes in any event. Call [`Hub::tick`] afterwards.
    pub(super) fn handle(&mut self, now: Time, event: Event) -> News {
        match event {
            Event::Connected(connection) => {
                self.connected(now, connection);
                News::None
            }
            Event::Lost(connection, why) => News::Lost(self.lost(now, connection, &why)),
            Event::Frame {
                connection,
                correlation,
                body,
                payload,
            } => self.frame(now, connection, correlation, body, payload),
            Event::Tick => News::None,
        }
    }

    /// Keeps what a `MetadataOk` says beyond the routes, and shows it as the scope sees it.
    fn note_metadata(&mut self, known: &mut MetadataOk, payload: &[u8]) {
        if self.routes.cluster().is_none() {
            self.default_shards = known.leaders.len();
        }
        self.routes.scope.show(known, payload, self.routes.shards());
        let told = number::Rest::from_payload(payload);
        self.configured_limits = told.configured;
        if let Scope::Stream(entry) = &self.routes.scope {
            self.is_outgrown |= entry.is_growing() || told.shards > entry.shown_shards();
        }
    }

    /// Takes in a frame.
    pub(super) fn frame(
        &mut self,
        now: Time,
        connection: ConnectionId,
        correlation: u64,
        mut body: Body,
        payload: Bytes,
    ) -> News {
        if let Body::MetadataOk(known) = &mut body {
            self.note_metadata(known, &payload);
        }
        let Some(link) = self.links.get_mut(&connection) else {
            return self.scout_frame(now, connection, body, &payload);
        };
        (link.heard, link.report_at) = (now, None);
        if link.state == State::Ready {
            link.deadline = None;
            self.scouts.heard_home();
        }
        if link.star_request == Some(correlation) {
            if let Body::StarOk(ok) = body {
                link.star_request = None;
                if let Some(topology) = ok.topology {
                    self.scouts.learn(now, topology, self.home(), &mut self.out);
                }
            }
            return News::None;
        }
        let known = self.asked.get(&correlation).copied();
        let Some(asked) = known.filter(|asked| asked.connection == connection) else {
            // An error with correlation id 0 applies to the whole connection. Any other frame that
            // matches no request, such as a duplicate response, is dropped.
            return match body {
                Body::Error(error) if correlation == 0 => {
                    let why = self.refuse(connection, None, &error);
                    News::Lost(self.close(now, connection, &why))
                }
                Body::MetadataOk(known) if correlation == UNASKED => {
                    self.learn(now, connection, &known, &payload)
                }
                _ => News::None,
            };
        };
        self.asked.remove(&correlation);
        link.owed -= 1;
        if asked.shard.is_some() && !matches!(body, Body::Error(_)) {
            self.refreshes = 0;
        }
        match (asked.shard, body) {
            (None, Body::MetadataOk(known)) => self.learn(now, connection, &known, &payload),
            (None, Body::Error(error)) => {
                let why = self.refuse(connection, None, &error);
                News::Lost(self.close(now, connection, &why))
            }
            (None, _) => News::Lost(self.close(now, connection, "no answer to Metadata")),
            (Some(shard), Body::Error(error)) => {
                let node = link.node;
                let refusal = self.routes.heed(node, shard, &error);
                if refusal.code == Some(Code::NoSource) {
                    self.scouts.give_up_home();
                }
                // A node that is not ready may be a deposed leader, or part of a former primary.
                let elsewhere = refusal.retry == Retry::Elsewhere && error.detail == 0;
                let stale = [Code::NotReady, Code::NotPrimary, Code::LeaseExpired];
                if elsewhere || refusal.code.is_some_and(|code| stale.contains(&code)) {
                    self.refresh(now);
                }
                News::Answer(correlation, Answer::Refused(refusal))
            }
            (Some(_), Body::MetadataOk(known)) => {
                self.routes.learn(&known);
                News::Answer(correlation, Answer::Ok(known.into(), payload))
            }
            (Some(_), body) => News::Answer(correlation, Answer::Ok(body, payload)),
        }
    }

    /// Handles a frame on a scout, a connection to another cluster. If `scouts.rs` decides so, the
    /// session moves to that cluster. Requests in flight then count as lost and are retried there.
    fn scout_frame(
        &mut self,
        now: Time,
        connection: ConnectionId,
        body: Body,
        payload: &[u8],
    ) -> News {
        let home = self.routes.cluster();
        let found = home.and_then(|home| self.scouts.frame(now, connection, body, home));
        let Some((address, known)) = found else {
            return News::None;
        };
        let mut lost = Vec::new();
        while let Some(old) = self.links.keys().next().copied() {
            lost.extend(self.close(now, old, ""));
        }
        self.routes.scope = std::mem::take(&mut self.routes).scope;
        self.twins = Twins::default();
        self.entrances = self.scouts.addresses(known.cluster);
        self.refreshes = 0;
        self.failed.clear();
        self.problem.clear();
        self.links.insert(connection, Link::new(now, address));
        self.learn(now, connection, &known, payload);
        // A scout does not watch the node list.
        self.refresh(now);
        News::Lost(lost)
    }

    /// Handles a refused connection and returns a short reason. A final refusal ends the session.
    fn refuse(&mut self, connection: ConnectionId, node: Option<NodeId>, error: &Error) -> String {
        let refusal = self.routes.heed(node, ShardId(0), error);
        let failure = Failure::Refused {
            code: refusal.code,
            details: refusal.details,
        };
        let why = failure.to_string();
        self.is_token_refused |= refusal.code == Some(Code::WrongToken);
        let opening = |link: &Link| link.state != State::Ready;
        let unknown = self.routes.cluster().is_none();
        let opening = self.links.get(&connection).is_some_and(opening);
        if unknown && opening && refusal.retry == Retry::Final {
            self.fatal = Some(failure);
        }
        why
    }

    fn learn(
        &mut self,
        now: Time,
        connection: ConnectionId,
        known: &MetadataOk,
        payload: &[u8],
    ) -> News {
        match self.kin(now, connection, known, payload) {
            Kin::Same => {}
            Kin::Recovered => return self.leave_twin(now, connection, false),
            Kin::Twin => {
                let is_replaced = self.is_replaced(connection, known);
                return self.leave_twin(now, connection, is_replaced);
            }
        }
        let is_home = self.routes.learn(known);
        let address = &self.links[&connection].address;
        if self.seeds.contains(address) && known.origin == self.routes.log(ShardId(0)).origin {
            self.scouts.note_seed(address, known.cluster);
        }
        if !is_home {
            return self.leave_foreign(now, connection, known);
        }
        (self.learned_at, self.is_token_refused) = (now, false);
        self.first_node.get_or_insert(known.node);
        self.switched_on = Capabilities::from_payload(payload);
        self.scouts.heard_home();
        self.ask_topology(now, connection);
        let link = self
            .links
            .get_mut(&connection)
            .expect("it brought the answer");
        let opened = link.state != State::Ready;
        link.state = State::Ready;
        link.deadline = None;
        link.node = Some(known.node);
        self.failed.remove(&link.address);
        if opened {
            if let Some(frame) = self.routes.scope.frame() {
                self.out.ask(connection, frame);
            }
            self.forgive(known.node);
        }
        // Keep refreshing while a connection is slow to open: another node may become the leader
        // for the requests that wait for it.
        let mut opening = self
            .links
            .values()
            .filter(|link| link.state != State::Ready);
        let is_slow = opening.any(|link| link.is_slow);
        self.refresh_at = is_slow.then(|| now.plus_us(SLOW_US));
        self.leave_deposed(now)
    }

    /// Compares the cluster's number. After the session's first answer, asks the other seeds.
    fn kin(&mut self, now: Time, from: ConnectionId, found: &MetadataOk, payload: &[u8]) -> Kin {
        let number = number::from_payload(payload);
        let Some(home) = self.routes.cluster() else {
            if number.is_some() {
                let mut others = self.seeds.clone();
                others.retain(|it| *it != self.links[&from].address);
                for seed in &others {
                    self.dial(now, seed);
                }
                self.twins.begin(others);
            }
            return self.twins.judge(number, &[], false);
        };
        if home.cluster != found.cluster {
            return Kin::Same;
        }
        let formers = number::Rest::from_payload(payload).formers;
        let is_gone = self.links.values().all(|it| it.state != State::Ready);
        self.twins.judge(number, &formers, is_gone)
    }

    /// Whether the cluster `found` has taken the place of the session's: it has an address of one
    /// of those nodes, and no other node can be reached. A session in a star may still move on.
    fn is_replaced(&self, connection: ConnectionId, found: &MetadataOk) -> bool {
        let Some(home) = self.routes.cluster().filter(|_| !self.is_in_star()) else {
            return false;
        };
        let here = &self.links[&connection].address;
        let is_taken = |address: &String| address == here || twins::lists(found, address);
        // The first failure may be only the loss of a connection.
        let is_down = |address: &String| self.failed.get(address).is_some_and(|it| it.0 > 1);
        let mut addresses = home.nodes.iter().map(|it| &it.address);
        self.links.values().all(|it| it.state != State::Ready)
            && addresses.clone().any(is_taken)
            && addresses.all(|it| is_taken(it) || is_down(it))
    }

    fn leave_twin(&mut self, now: Time, connection: ConnectionId, is_replaced: bool) -> News {
        let id = self.home().0;
        let failure = Failure::OtherCluster {
            known: id,
            found: id,
        };
        let why = failure.to_string();
        if self.twins.awaits_any() || is_replaced {
            self.fatal = Some(failure);
        }
        News::Lost(self.close(now, connection, &why))
    }

    /// Closes a connection that reached another cluster. This is recorded as a problem only if that
    /// cluster is outside the session's star.
    fn leave_foreign(&mut self, now: Time, connection: ConnectionId, found: &MetadataOk) -> News {
        let failure = Failure::OtherCluster {
            known: self.home().0,
            found: found.cluster.0,
        };
        let (why, before) = (failure.to_string(), self.problem.clone());
        if self.is_replaced(connection, found) {
            self.fatal = Some(failure);
        }
        let lost = self.close(now, connection, &why);
        if self.scouts.lists(found.cluster) {
            self.problem = before;
        }
        News::Lost(lost)
    }

    /// Allows retries of failed addresses on a node's host, because the node is reachable.
    fn forgive(&mut self, node: NodeId) {
        let host = |address: &str| address.rsplit_once(':').map(|(host, _)| host.to_owned());
        let here = self.routes.base_of(node).and_then(host);
        self.failed.retain(|address, _| host(address) != here);
    }

    /// Closes a connection that is being probed if its node was deposed, that is, if another node
    /// leads the requested shard in a later epoch. While any probe is unanswered, refreshes the
    /// metadata from other nodes.
    fn leave_deposed(&mut self, now: Time) -> News {
        let probed = |link: &Link| link.state == State::Ready && link.deadline.is_some();
        let probed = self.links.iter().filter(|(_, link)| probed(link));
        let probed: Vec<ConnectionId> = probed.map(|(id, _)| *id).collect();
        let mut lost = Vec::new();
        for connection in probed {
            let mut asked = self.asked.values().filter(|it| it.connection == connection);
            let node = self.links[&connection].node;
            let deposed = asked.any(|it| {
                let (Some(led), Some(shard)) = (it.led, it.shard) else {
                    return false;
                };
                self.routes.epoch(shard) > led && self.routes.leader(shard) != node
            });
            if deposed {
                lost.extend(self.close(
                    now,
                    connection,
                    "it stopped answering, and another node leads",
                ));
            } else {
                self.refresh_at = Some(now.plus_us(BACKOFF_MOST_US / 2));
            }
        }
        if lost.is_empty() {
            News::None
        } else {
            News::Lost(lost)
        }
    }

    /// Handles expired timers. Returns the requests that will now get no response.
    pub(super) fn tick(&mut self, now: Time) -> Vec<u64> {
        self.scouts.tick(now, &mut self.out);
        let mut lost = Vec::new();
        let late = |link: &Link| link.deadline.is_some_and(|deadline| deadline <= now);
        let late: Vec<(ConnectionId, State)> = self
            .links
            .iter()
            .filter(|(_, link)| late(link))
            .map(|(id, link)| (*id, link.state))
            .collect();
        for (connection, state) in late {
            let why = match state {
                State::Dialing => "no connection in time",
                State::Asking => "connected, but no answer in time",
                State::Ready => "it stopped answering",
            };
            lost.extend(self.close(now, connection, why));
        }
        let silent = |link: &&mut Link| link.probe_at().is_some_and(|at| at <= now);
        let probed: Vec<ConnectionId> = self
            .links
            .iter_mut()
            .filter(|(_, link)| silent(link))
            .map(|(id, link)| {
                link.deadline = Some(now.plus_us(PROBE_US));
                *id
            })
            .collect();
        for connection in probed {
            self.ask_for_progress(connection);
            self.ask_metadata(now, connection);
            self.refresh(now);
        }
        let mut is_slow = false;
        for link in self
            .links
            .values_mut()
            .filter(|link| link.slow_at().is_some_and(|at| at <= now))
        {
            link.is_slow = true;
            is_slow = true;
        }
        if is_slow {
            self.refresh(now);
        }
        self.twins.await_only(|seed| {
            let mut links = self.links.values();
            links.any(|it| it.address == seed && it.slow_at().is_some())
        });
        if self.refresh_at.is_some_and(|at| at <= now) && self.fatal.is_none() {
            self.refresh_at = Some(now.plus_us(2 * SEARCH_MOST_US));
            self.ask_for_cluster(now);
        }
        lost
    }

    /// When `tick` has something to do.
    pub(super) fn deadline(&self) -> Option<Time> {
        // A session that has failed for good asks for no more metadata.
        let refresh = if self.fatal.is_some() {
            None
        } else {
            self.refresh_at
        };
        let links = self.links.values();
        let links = links
            .flat_map(|link| [link.deadline, link.probe_at(), link.slow_at()])
            .flatten();
        links.chain(refresh).chain(self.scouts.deadline()).min()
    }

    /// The earliest future time at which the backoff of a failed address ends.
    pub(super) fn retry_at(&self, now: Time) -> Option<Time> {
        let times = self.failed.values().map(|(_, until)| *until);
        times.filter(|until| *until > now).min()
    }
}

impl Link {
    fn new(now: Time, address: String) -> Link {
        Link {
            address,
            state: State::Dialing,
            node: None,
            deadline: Some(now.plus_us(OPEN_US)),
            since: now,
            is_slow: false,
            heard: now,
            owed: 0,
            star_request: None,
            has_progress: false,
            report_at: None,
        }
    }

    fn slow_at(&self) -> Option<Time> {
        let opens = self.state != State::Ready && !self.is_slow;
        opens.then(|| self.since.plus_us(SLOW_US))
    }

    fn probe_at(&self) -> Option<Time> {
        let owes = self.state == State::Ready && self.owed > 0 && self.deadline.is_none();
        owes.then(|| self.heard.plus_us(SILENCE_US))
    }
}
