//! The world of a run: nodes, network, clients and faults on one virtual clock, in one thread.
//!
//! The world is the shell of every node. `step` delivers the earliest scheduled event and executes
//! all resulting actions. It reports observations to the checkers and records its actions in the
//! trace. All randomness comes from the seed, so the options and the seed determine a run.
//! `world_node.rs` executes actions, `world_client.rs` drives clients, `chaos.rs` injects faults,
//! and `rest.rs` ends a run.

use super::chaos::Chaos;
use super::client::{Client, ClientRequest, Waiting};
use super::node::{Arrival, Node, node_id};
use super::options::Options;
use crate::checks::checker::Checker;
use crate::checks::facts::BatchId;
use crate::checks::verdict::{Checked, Name, Verdict, ensure};
use crate::parts::network::{NetEvent, Network};
use crate::parts::rng::Rng;
use crate::runs::report::Report;
use crate::runs::trace::Trace;
use millrace::shard::Event;
use millrace::types::{ConnectionId, Epoch, Offset, Ticket};
use millrace::wire::batch::ClientHalf;
use millrace::wire::body::{Body, Channel};
use millrace::wire::capability::Capabilities;
use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;

/// Interval between checks of the control connections.
const CONTROL_EVERY_US: u64 = 10_000;
/// A timer that fires this many times at one instant is spinning.
const TIMER_SPINS: u32 = 200;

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
    /// The nodes.
    pub nodes: Vec<Node>,
    /// The clients.
    pub clients: Vec<Client>,
    /// Whether nodes compare their disks before they talk. Off only in scenarios that test what
    /// happens without the check.
    pub compares_disks: bool,
    /// Unanswered requests of live connections.
    pub open_requests: BTreeMap<(ConnectionId, u64), (usize, Waiting)>,
    /// Whether clients send by themselves.
    pub clients_active: bool,
    /// The checkers.
    pub checker: Checker,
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
    /// The cursors of the committed log.
    pub cursors: super::world_cursors::Model,
    /// The appends that have a condition: offset and epoch, and how their producer numbered them.
    pub conditions: BTreeMap<BatchId, ((Offset, Epoch), ClientHalf)>,
    /// The operator and the checks of a set that is resized.
    pub resizing: Option<super::resizing::Resizing>,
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
    /// The nodes send their pulses, and look for missing ones.
    Pulse,
    /// The operator of a resized set acts.
    Operator,
    /// A fault begins or ends.
    Chaos(super::chaos::Step),
}

impl World {
    /// A world at rest with all nodes down.
    pub fn new(options: Options, mut rng: Rng, trace: Rc<RefCell<Trace>>) -> World {
        let members = options.members;
        let net = Network::new(members, options.network.clone(), rng.fork());
        let nodes = (0..members).map(|index| Node::new(index, &options, &mut rng));
        let nodes = nodes.collect();
        let clients = (0..options.clients).map(|id| Client::new(id as u32, rng.fork(), &options));
        let clients = clients.collect();
        World {
            now_us: 0,
            net,
            nodes,
            clients,
            compares_disks: true,
            open_requests: BTreeMap::new(),
            clients_active: true,
            checker: Checker::new(members),
            chaos: Chaos::new(rng.fork()),
            report: Report::default(),
            acks_by: vec![0; members],
            refusals: BTreeMap::new(),
            pings: 0,
            last_cursor_answer: None,
            cursors: Default::default(),
            conditions: BTreeMap::new(),
            resizing: None,
            agenda: BTreeMap::new(),
            agenda_next: 0,
            options,
            rng,
            trace,
        }
    }

    /// Starts all nodes and clients.
    pub fn start(&mut self) -> Checked {
        for node in 0..self.options.first_members.unwrap_or(self.nodes.len()) {
            self.start_node(node)?;
        }
        for client in 0..self.clients.len() {
            self.after(1000, Task::Client(client));
        }
        self.after(0, Task::Control);
        if self.options.pulses {
            self.after(0, Task::Pulse);
        }
        Ok(())
    }

    /// The latest observed leader, or the placed leader if there has been none.
    pub fn leader(&self) -> usize {
        match self.options.electing {
            true => self.checker.newest_leader().unwrap_or(self.options.leader),
            false => self.options.leader,
        }
    }

    /// Starts a node's process.
    pub fn start_node(&mut self, node: usize) -> Checked {
        if self.nodes[node].process.is_some() {
            return Ok(());
        }
        self.note(format_args!("n{node} starts"));
        self.nodes[node].start(self.now_us, &self.options);
        if self.nodes[node].harm.is_harmed() && node == self.leader() {
            // Its tail may be corrupt. Unreplicated blocks from that point on are lost.
            self.checker.leader_lost_history();
        }
        self.net.started(self.now_us, node);
        self.pump(node)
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
            let at = node.process.as_ref()?.shard.poll_timeout()?;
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
            Task::Restart { node } => self.start_node(node),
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
                self.watch_harm(CONTROL_EVERY_US);
                self.after(CONTROL_EVERY_US, Task::Control);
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
            for to in from + 1..self.nodes.len() {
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
                if !self.belong_together(node, peer)? {
                    self.net.close(self.now_us, connection, None);
                    let (peer, why) = (node_id(peer), None);
                    return match dialed && channel == Channel::Data {
                        true => self.deliver(node, Event::DialFailed { peer, why }),
                        false => Ok(()),
                    };
                }
                self.process(node).connections.insert(connection);
                if channel == Channel::Control {
                    self.process(node).controls.insert(connection);
                }
                self.deliver(
                    node,
                    Event::PeerUp {
                        peer: node_id(peer),
                        connection,
                        channel,
                        dialed,
                        capabilities: Capabilities::HERE,
                    },
                )
            }
            NetEvent::Down { node, connection } => self.peer_down(node, connection),
            NetEvent::DialFailed { node, peer, .. } => self.deliver(
                node,
                Event::DialFailed {
                    peer: node_id(peer),
                    why: None,
                },
            ),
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
