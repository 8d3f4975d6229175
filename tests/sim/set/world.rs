//! The world of a run: nodes, network, clients and faults on one virtual clock, in one thread.
//!
//! The world is the shell of every node. `step` delivers the earliest scheduled event and executes
//! all resulting actions. It reports observations to the checkers and records its actions in the
//! trace. All randomness comes from the seed, so the options and the seed determine a run.
//! `sites.rs` has the layout: a set is a star of one site.
//! `world_node.rs` executes actions, `world_client.rs` drives clients, `chaos.rs` injects faults,
//! and `rest.rs` ends a run.

use super::chaos::Chaos;
use super::client::{Client, ClientRequest, Waiting};
use super::node::{Arrival, Node};
use super::options::Options;
use super::sites::Site;
use super::world_star::VIEW_US;
use crate::checks::facts::BatchId;
use crate::checks::ledger::{Key, Ledger};
use crate::checks::verdict::{Checked, Name, Verdict, ensure};
use crate::parts::network::{NetEvent, Network};
use crate::parts::rng::Rng;
use crate::runs::pairs::SLICE_US;
use crate::runs::report::Report;
use crate::runs::trace::Trace;
use millrace::shard::{CoreTurns, Event};
use millrace::types::{ConnectionId, Epoch, Offset, Ticket};
use millrace::wire::batch::ClientHalf;
use millrace::wire::body::{Body, Channel};
use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

/// Interval between checks of the control connections.
const CONTROL_EVERY_US: u64 = 10_000;
/// A timer that fires this many times at one instant is spinning.
const TIMER_SPINS: u32 = 200;

/// Connections from this number on are those of real client sessions (`workers`).
pub const GUESTS: u64 = 1 << 62;

/// All state of one run.
#[derive(Debug)]
pub struct World {
    /// Virtual time.
    pub now_us: u64,
    /// What the run is like.
    pub options: Options,
    /// The run's random stream.
    pub rng: Rng,
    /// What happened.
    pub trace: Rc<RefCell<Trace>>,
    /// The network between the nodes.
    pub net: Network,
    /// The clusters. The first is the founder.
    pub sites: Vec<Site>,
    /// How often each machine was replaced at a new address.
    pub moves: Vec<u16>,
    /// How often a set outside a star was restored. Each restore begins a branch.
    pub restores: u32,
    /// The blocks that retention has given up, and in which sites.
    pub trimmed: BTreeMap<Key, BTreeSet<usize>>,
    /// The nodes.
    pub nodes: Vec<Node>,
    /// The clients.
    pub clients: Vec<Client>,
    /// The users of the pool.
    pub tenants: super::tenants::Tenants,
    /// Whether nodes compare their disks before they talk. Off only in scenarios that test what
    /// happens without the check.
    pub compares_disks: bool,
    /// Whether more disks may fail than the guarantees cover. `disasters` then judges the run, and
    /// no operator stands by to accept each blank disk.
    pub is_disaster: bool,
    /// Unanswered requests of live connections.
    pub open_requests: BTreeMap<(ConnectionId, u64), (usize, Waiting)>,
    /// The answers to such sessions, with their payloads.
    pub guest_replies: Vec<(millrace::shard::Request, Body, Vec<u8>)>,
    /// Whether clients send by themselves.
    pub clients_active: bool,
    /// The checkers.
    pub checker: Ledger,
    /// The faults.
    pub chaos: Chaos,
    /// Counts.
    pub report: Report,
    /// Appends that each node acknowledged.
    pub acks_by: Vec<u64>,
    /// Refusals of appends, by the number of their code.
    pub refusals: BTreeMap<u16, u64>,
    /// Heartbeats that the logs have sent.
    pub pings: u64,
    /// The latest answer about cursors, for directed runs.
    pub last_cursor_answer: Option<millrace::wire::body::Body>,
    /// The committed cursors, by shard and branch.
    pub cursors: BTreeMap<(usize, u32), super::world_cursors::Model>,
    /// When the log of the pool got its blocks.
    pub growth: super::limits::Growth,
    /// Whether the operator is adding a site that skips the records so far.
    pub adds_from_now: bool,
    /// The appends that have a condition: offset and epoch, and how their producer numbered them.
    pub conditions: BTreeMap<BatchId, ((Offset, Epoch), ClientHalf)>,
    /// The operator who moves the log of a set.
    pub resizing: Option<super::resizing::Resizing>,
    /// For each connection: the last roster stamp that came, and that of the last request.
    pub stamps: BTreeMap<ConnectionId, [millrace::wire::membership::roster::RosterStamp; 2]>,
    /// The shard whose events and actions the trace shows. In a star, `SHARD` names it.
    traced_shard: Option<u64>,
    agenda: BTreeMap<(u64, u64), Task>,
    agenda_next: u64,
}

/// A scheduled event.
#[derive(Debug)]
pub enum Task {
    /// A disk operation ends.
    DiskDone {
        /// The node.
        node: usize,
        /// Of which process.
        run: u64,
        /// The operation.
        ticket: Ticket,
    },
    /// A pause ends.
    Unpause {
        /// The node.
        node: usize,
        /// Of which process.
        run: u64,
    },
    /// Retries the arrivals that found no free buffer.
    Starved {
        /// The node.
        node: usize,
        /// Of which process.
        run: u64,
    },
    /// A node starts again.
    Restart {
        /// The node.
        node: usize,
    },
    /// A client does something.
    Client(usize),
    /// A user of the pool does something.
    Tenant,
    /// A client's request arrives.
    Request {
        /// The node.
        node: usize,
        /// At which process.
        run: u64,
        /// The request.
        arrival: Arrival,
    },
    /// An answer arrives at a client.
    Answer {
        /// Which client.
        client: usize,
        /// On which connection.
        connection: ConnectionId,
        /// To which request.
        correlation: u64,
        /// What it says.
        body: Body,
    },
    /// The world looks after the control connections.
    Control,
    /// A slice of the table of pairs ends.
    Slice,
    /// The nodes send their pulses, and look for missing ones.
    Pulse,
    /// A machine of a star shares its view among its logs.
    View(usize),
    /// The operator of a resized set acts.
    Operator,
    /// A fault begins or ends.
    Chaos(super::chaos::Step),
}

impl World {
    /// A set or mesh at rest, with all nodes down.
    pub fn new(options: Options, rng: Rng, trace: Rc<RefCell<Trace>>) -> World {
        World::of_sites(&[options.members], 0, options, rng, trace)
    }

    /// Sites of these sizes, `distance_us` apart, with all nodes down.
    pub fn of_sites(
        sizes: &[usize],
        distance_us: u64,
        options: Options,
        mut rng: Rng,
        trace: Rc<RefCell<Trace>>,
    ) -> World {
        let count = sizes.iter().sum::<usize>() * options.shards;
        let mut net = Network::new(count, options.network.clone(), rng.fork());
        let (sites, mut nodes) = (Site::all(sizes, &options), Vec::new());
        for (site, Site { machines, .. }) in sites.iter().enumerate() {
            let own = machines.start * options.shards..machines.end * options.shards;
            nodes.extend(own.map(|index| Node::new(index, site, machines, &options, &mut rng)));
        }
        for (row, from) in net.distance_us.iter_mut().zip(&nodes) {
            let distance = |to: &Node| u64::from(to.site != from.site) * distance_us;
            *row = nodes.iter().map(distance).collect();
        }
        let clients = (0..options.clients).map(|id| Client::new(id as u32, rng.fork(), &options));
        let clients = clients.collect();
        World {
            now_us: 0,
            net,
            nodes,
            clients,
            tenants: super::tenants::Tenants::new(&options),
            compares_disks: true,
            is_disaster: false,
            open_requests: BTreeMap::new(),
            guest_replies: Vec::new(),
            clients_active: true,
            checker: Ledger::new(options.shards, count / options.shards),
            chaos: Chaos::new(rng.fork()),
            report: Report::default(),
            acks_by: vec![0; count],
            refusals: BTreeMap::new(),
            pings: 0,
            last_cursor_answer: None,
            cursors: Default::default(),
            growth: Default::default(),
            adds_from_now: false,
            conditions: BTreeMap::new(),
            resizing: None,
            stamps: BTreeMap::new(),
            traced_shard: if sites.len() > 1 {
                crate::runs::number("SHARD")
            } else {
                Some(0)
            },
            moves: vec![0; count / options.shards],
            restores: 0,
            trimmed: BTreeMap::new(),
            sites,
            agenda: BTreeMap::new(),
            agenda_next: 0,
            options,
            rng,
            trace,
        }
    }

    /// Starts all nodes and clients.
    pub fn start(&mut self) -> Checked {
        self.start_machines(self.machines())?;
        self.start_clients();
        Ok(())
    }

    /// Starts the clients, and the periodic work of the shell.
    pub fn start_clients(&mut self) {
        for client in 0..self.clients.len() {
            self.after(1000, Task::Client(client));
        }
        if self.options.has_pool {
            self.after(1000, Task::Tenant);
        }
        self.after(0, Task::Control);
        self.after(SLICE_US, Task::Slice);
        if self.options.pulses {
            self.after(0, Task::Pulse);
        }
        if self.is_star() {
            for machine in self.machines() {
                let delay_us = self.rng.below(VIEW_US);
                self.after(delay_us, Task::View(machine));
            }
        }
    }

    /// The leader of a set: the latest observed one, or the placed leader if there has been none.
    pub fn leader(&self) -> usize {
        self.leader_in(0, 0)
    }

    /// Starts the process of a node's machine.
    pub fn start_node(&mut self, node: usize) -> Checked {
        let machine = self.beside(node);
        let machine = &mut self.nodes[machine];
        if machine.iter().all(|it| it.process.is_none()) {
            let turns = CoreTurns::new(1, self.options.heartbeats_apart_us);
            machine.iter_mut().for_each(|it| it.turns = turns.clone());
        }
        for node in self.beside(node) {
            if self.nodes[node].process.is_some() || self.nodes[node].is_absent {
                continue;
            }
            self.note(format_args!("n{node} starts"));
            let options = self.options_of(self.nodes[node].site).clone();
            let star = self.star_config(node);
            self.nodes[node].start(self.now_us, &options, star);
            if self.nodes[node].harm.is_harmed() {
                // Its tail may be corrupt. Unreplicated blocks from that point on are lost.
                self.may_lose_leader_acks(node);
            }
            if let Some(from_us) = options.packs_from_us.filter(|us| *us > self.now_us) {
                self.deliver_after(from_us - self.now_us, node, Event::Pack(true));
            }
            self.net.started(self.now_us, node);
            self.pump(node)?;
        }
        Ok(())
    }

    /// Notes an event or action of a node in the trace.
    pub fn detail(&self, node: usize, what: core::fmt::Arguments<'_>) {
        let is_shown = self.traced_shard == Some(self.nodes[node].shard as u64);
        let mut trace = self.trace.borrow_mut();
        trace.detail(self.now_us, node, is_shown.then_some(what));
    }

    /// Gives an event to the running process of a node after `delay_us`.
    pub fn deliver_after(&mut self, delay_us: u64, node: usize, event: Event) {
        let (run, arrival) = (self.nodes[node].run, Arrival::Event(event));
        self.after(delay_us, Task::Request { node, run, arrival });
    }

    /// Notes in the trace what happens.
    pub fn note(&self, what: core::fmt::Arguments<'_>) {
        self.trace.borrow_mut().note(self.now_us, what);
    }

    /// Schedules a task to run after `delay_us`.
    pub fn after(&mut self, delay_us: u64, task: Task) {
        self.agenda_next += 1;
        let at = (self.now_us + delay_us, self.agenda_next);
        self.agenda.insert(at, task);
    }

    /// Whether a node was told to stop, and has not ended yet.
    pub fn has_stopping_node(&self) -> bool {
        let stops = |it: &Task| matches!(it, Task::Chaos(super::chaos::Step::Stopping { .. }));
        self.agenda.values().any(stops)
    }

    /// Lets everything happen up to this virtual time.
    pub fn run_until(&mut self, until_us: u64) -> Checked {
        while self.step(until_us)? {}
        Ok(())
    }

    /// Runs the next event if it is due by `until_us`. Otherwise advances the clock to that time.
    pub fn step(&mut self, until_us: u64) -> Result<bool, Verdict> {
        let task_at = self.agenda.keys().next().map(|(at, _)| *at);
        let net_at = self.net.next_at();
        let timer = self.next_timer();
        let timer_at = timer.map(|(at, _)| at);
        let due = [task_at, net_at, timer_at].into_iter().flatten().min();
        let Some(due) = due.filter(|due| *due <= until_us) else {
            self.now_us = self.now_us.max(until_us);
            return Ok(false);
        };
        self.now_us = self.now_us.max(due);
        if task_at == Some(due) {
            let (_, task) = self.agenda.pop_first().expect("just seen");
            self.carry_out(task)?;
        } else if net_at == Some(due) {
            if let Some(event) = self.net.pop(self.now_us) {
                self.told(event)?;
            }
        } else if let Some((_, node)) = timer {
            self.fire_timer(node)?;
        }
        Ok(true)
    }

    fn next_timer(&self) -> Option<(u64, usize)> {
        let timers = self.nodes.iter().filter(|node| node.awake());
        let timers = timers.filter_map(|node| {
            let at = node.process.as_ref()?.timeout?;
            Some((node.virtual_us(at).max(self.now_us), node.index))
        });
        timers.min()
    }

    fn fire_timer(&mut self, node: usize) -> Checked {
        let now_us = self.now_us;
        let process = self.nodes[node].process.as_mut().expect("it was awake");
        let spins = match process.timer_spins {
            (at, spins) if at == now_us => spins + 1,
            _ => 0,
        };
        process.timer_spins = (now_us, spins);
        ensure(spins < TIMER_SPINS, Name::Stuck, || {
            format!("node {node} asks to be woken again and again at {now_us}")
        })?;
        self.deliver(node, Event::Timer)
    }

    fn carry_out(&mut self, task: Task) -> Checked {
        match task {
            Task::DiskDone { node, run, ticket } => self.disk_done(node, run, ticket),
            Task::Unpause { node, run } => self.unpause(node, run),
            Task::Starved { node, run } if self.runs(node, run) => self.feed_starved(node),
            Task::Request { node, run, arrival } if self.runs(node, run) => {
                self.arrive(node, arrival)
            }
            Task::Starved { .. } | Task::Request { .. } => Ok(()),
            Task::Restart { node } if self.sites[self.nodes[node].site].is_attended => {
                self.start_node(node)
            }
            Task::Restart { .. } => Ok(()),
            Task::View(machine) => self.share_view(machine),
            Task::Tenant if self.options.leaves_pool_free => Ok(()),
            Task::Tenant => self.tenant_step(),
            Task::Client(client) => self.client_step(client),
            Task::Answer {
                client,
                connection,
                correlation,
                body,
            } => {
                self.answer_arrived(client, connection, correlation, &body);
                Ok(())
            }
            Task::Control => {
                self.keep_control();
                let every_us = if self.is_star() {
                    VIEW_US
                } else {
                    CONTROL_EVERY_US
                };
                self.watch_harm(every_us);
                self.after(every_us, Task::Control);
                Ok(())
            }
            Task::Slice => {
                self.end_slice();
                self.after(SLICE_US, Task::Slice);
                Ok(())
            }
            Task::Pulse => {
                self.after(self.options.link.heartbeat_us, Task::Pulse);
                (0..self.nodes.len()).try_for_each(|node| self.pulse(node))
            }
            Task::Operator => self.operate(),
            Task::Chaos(step) => self.chaos_step(step),
        }
    }

    /// Whether that process of the node is still there.
    pub fn runs(&self, node: usize, run: u64) -> bool {
        self.nodes[node].process.is_some() && self.nodes[node].run == run
    }

    fn keep_control(&mut self) {
        for from in 0..self.nodes.len() {
            for to in self.set_of(from).into_iter().filter(|to| *to > from) {
                let up = self.nodes[from].process.is_some() && self.nodes[to].process.is_some();
                if up && !self.net.dialed(from, to, Channel::Control) {
                    self.net.dial(self.now_us, from, to, Channel::Control);
                }
            }
        }
    }

    /// Delivers a network event to its node.
    fn told(&mut self, event: NetEvent) -> Checked {
        match event {
            NetEvent::Up {
                node,
                peer,
                connection,
                channel,
                dialed,
            } => {
                if self.nodes[node].process.is_none() {
                    return Ok(());
                }
                if !self.belong_together(node, peer, channel)? {
                    self.net.close(self.now_us, connection, None);
                    return if dialed && channel != Channel::Control {
                        self.dial_failed(node, peer, channel)
                    } else {
                        Ok(())
                    };
                }
                self.process(node).connections.insert(connection);
                if channel == Channel::Control {
                    self.process(node).controls.insert(connection);
                }
                let event = match channel {
                    Channel::Star => Event::StarUp {
                        peer: self.star_peer(node, peer, dialed),
                        connection,
                        dialed,
                    },
                    _ => Event::PeerUp {
                        peer: self.nodes[peer].id,
                        connection,
                        channel,
                        dialed,
                    },
                };
                self.deliver(node, event)
            }
            NetEvent::Down { node, connection } => self.peer_down(node, connection),
            NetEvent::DialFailed {
                node,
                peer,
                channel,
            } => self.dial_failed(node, peer, channel),
            NetEvent::Frame {
                node,
                connection,
                bytes,
            } => self.arrive(node, Arrival::Frame { connection, bytes }),
            NetEvent::Sent {
                node,
                run,
                connection,
                bytes,
                holds,
            } => self.sent(node, run, connection, bytes, &holds),
        }
    }

    fn dial_failed(&mut self, node: usize, peer: usize, channel: Channel) -> Checked {
        let why = None;
        let event = match channel {
            _ if self.nodes[node].process.is_none() => return Ok(()),
            Channel::Star => {
                let peer = self.star_peer(node, peer, true);
                Event::StarDialFailed { peer, why }
            }
            _ => {
                let peer = self.nodes[peer].id;
                Event::DialFailed { peer, why }
            }
        };
        self.deliver(node, event)
    }

    /// Notifies a node of a closed connection, unless the node closed it itself.
    pub fn peer_down(&mut self, node: usize, connection: ConnectionId) -> Checked {
        let process = self.nodes[node].process.as_mut();
        if process.is_some_and(|process| process.connections.remove(&connection)) {
            return self.deliver(node, Event::PeerDown { connection });
        }
        Ok(())
    }

    /// Schedules a client's request to arrive after the network delay.
    pub fn send_request(&mut self, client: usize, correlation: u64, request: ClientRequest) {
        let latency = self.rng.between(20, 200);
        let session = self.clients[client].session.as_mut();
        let session = session.expect("a client sends on a connection");
        let at = (self.now_us + latency).max(session.last_arrival_us);
        session.last_arrival_us = at;
        let (node, run, connection) = (session.node, session.run, session.connection);
        let arrival = Arrival::Request {
            connection,
            correlation,
            request,
        };
        self.after(at - self.now_us, Task::Request { node, run, arrival });
    }
}
