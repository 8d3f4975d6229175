//! The world of a star: the shell of every node, on one virtual clock.
//!
//! A *site* runs one cluster. Nodes are numbered across sites, and log `node * SHARDS + shard` has
//! its own disk and network endpoint. As in the runtime, the logs of a node learn of each other
//! only through a periodic `NodeView`. Read `ledger.rs` next.

use super::ledger::{Key, Ledger};
use super::producer::Producer;
use crate::checks::verdict::{Checked, Name, ensure};
use crate::parts::framing;
use crate::parts::network::{NetEvent, Network, Outgoing};
use crate::parts::rng::Rng;
use crate::runs::report::Report;
use crate::scenarios::Traced;
use crate::set::image::Written;
use crate::set::node::{Arrival, LOG, Node, Process, listed, node_id, node_index};
use crate::set::options::Options;
use millrace::buffers::Buffers as _;
use millrace::shard::{Action, Event, LogStatus, Part, Request, Role};
use millrace::star::{self, MirrorState, Neighbour, NodeView, Peer};
use millrace::types::{ConnectionId, Level, OriginId, ShardId, Ticket};
use millrace::wire::block;
use millrace::wire::body::{Body, Channel};
use millrace::wire::capability::Capabilities;
use millrace::wire::code::Code;
use millrace::wire::topology::{self, Version};
use std::collections::{BTreeMap, VecDeque};
use std::ops::Range;

/// Logs on each node.
pub const SHARDS: usize = 2;
/// Time between two `NodeView`s, as in the runtime.
const VIEW_US: u64 = 100_000;
/// A producer retries after this long without an answer.
const RETRY_US: u64 = 400_000;
/// More actions after one event, or timers at one instant, mean a loop.
const SPINS: u32 = 2_000;
/// Connection ids of producers start here.
const CLIENTS: u64 = 1 << 40;

pub struct Site {
    pub cluster: OriginId,
    pub nodes: Range<usize>,
    pub options: Options,
    pub from_now: bool,
    pub lease_us: u64,
    /// The copies of its first rosters, once it is resized.
    pub copies: Option<usize>,
    /// So many of its last nodes are not added yet, and stay down.
    pub unlisted: usize,
    /// Acks that it gave, by shard.
    pub acks: [u64; SHARDS],
}

pub struct Log {
    pub site: usize,
    pub host: Node,
    /// The last status after recovery. It outlives the process, but not the disk.
    pub status: Option<LogStatus>,
    /// Whether `star.join` is set.
    pub joins: bool,
    /// The version that it knew when its disk was last idle.
    pub saved: Version,
    /// Its disk completes no operation before this time.
    pub hangs_until_us: u64,
    /// Bytes of blocks that it was sent from other sites.
    pub remote_bytes: usize,
    view: NodeView,
    timer_us: Option<u64>,
    /// Star dials under way, by target.
    dials: BTreeMap<usize, VecDeque<Peer>>,
}

impl Log {
    pub fn version(&self) -> Version {
        let topology = self
            .status
            .as_ref()
            .and_then(|it| it.star.topology.as_ref());
        topology.map(|it| it.version).unwrap_or_default()
    }

    /// The status of the running process.
    pub fn live(&self) -> Option<&LogStatus> {
        let role = self.host.process.as_ref()?.shard.role();
        self.status.as_ref().filter(|_| role != Role::Recovering)
    }

    pub fn state(&self) -> Option<MirrorState> {
        Some(self.live()?.star.mirror.as_ref()?.state)
    }
}

enum Task {
    Disk {
        log: usize,
        run: u64,
        ticket: Ticket,
    },
    /// A dial to an address that its node has left fails.
    DeadAddress {
        log: usize,
        run: u64,
        peer: Peer,
    },
    View(usize),
    Produce(usize),
}

pub struct World {
    pub now_us: u64,
    pub rng: Rng,
    pub net: Network,
    pub sites: Vec<Site>,
    pub logs: Vec<Log>,
    pub ledger: Ledger,
    pub report: Report,
    pub trace: Traced,
    /// Whether the producers send.
    pub produces: bool,
    /// How often each node was replaced at a new address.
    pub moves: Vec<u16>,
    producers: Vec<Producer>,
    traced_shard: Option<u64>,
    agenda: BTreeMap<(u64, u64), Task>,
    agenda_next: u64,
}

pub fn logs_of(nodes: Range<usize>) -> Range<usize> {
    nodes.start * SHARDS..nodes.end * SHARDS
}

// Nodes and time.
impl World {
    /// Sites of these sizes, `distance_us` apart, with all nodes down. Site 0 is the founder.
    pub fn new(
        sizes: &[usize],
        options: &Options,
        distance_us: u64,
        mut rng: Rng,
        trace: Traced,
    ) -> World {
        let (mut sites, mut logs) = (Vec::new(), Vec::new());
        for (site, &members) in sizes.iter().enumerate() {
            let electing = members >= 3;
            let options = Options {
                members,
                electing,
                ..options.clone()
            };
            let first = logs.len() / SHARDS;
            logs.extend((0..members * SHARDS).map(|index| Log {
                site,
                host: Node::new(index / SHARDS, &options, &mut rng),
                status: None,
                joins: site > 0,
                saved: Version(0),
                hangs_until_us: 0,
                remote_bytes: 0,
                view: NodeView::default(),
                timer_us: None,
                dials: BTreeMap::new(),
            }));
            sites.push(Site {
                cluster: OriginId(LOG.origin.0 + site as u32),
                nodes: first..first + members,
                options,
                from_now: false,
                lease_us: 0,
                copies: None,
                unlisted: 0,
                acks: [0; SHARDS],
            });
        }
        let mut net = Network::new(logs.len(), options.network.clone(), rng.fork());
        for (row, from) in net.distance_us.iter_mut().zip(&logs) {
            *row = logs
                .iter()
                .map(|to| u64::from(to.site != from.site) * distance_us)
                .collect();
        }
        let mut world = World {
            now_us: 0,
            rng,
            net,
            sites,
            moves: vec![0; logs.len() / SHARDS],
            logs,
            ledger: Ledger::default(),
            report: Report::default(),
            trace,
            produces: true,
            producers: (0..2 * SHARDS as u32).map(Producer::new).collect(),
            traced_shard: crate::runs::number("SHARD"),
            agenda: BTreeMap::new(),
            agenda_next: 0,
        };
        for node in world.nodes() {
            let delay_us = world.rng.below(VIEW_US);
            world.after(delay_us, Task::View(node));
        }
        for client in 0..world.producers.len() {
            world.after(0, Task::Produce(client));
        }
        world
    }

    pub fn nodes(&self) -> Range<usize> {
        0..self.logs.len() / SHARDS
    }

    pub fn nodes_of(&self, site: usize) -> Range<usize> {
        let Site {
            nodes, unlisted, ..
        } = &self.sites[site];
        nodes.start..nodes.end - unlisted
    }

    pub fn address(&self, node: usize) -> String {
        format!("{node}:{}", 7200 + self.moves[node])
    }

    /// The nodes of a site, at their current addresses.
    pub fn entries(&self, site: usize) -> Vec<topology::Node> {
        let entry = |(index, node)| topology::Node {
            id: node_id(index),
            address: self.address(node),
        };
        self.nodes_of(site).enumerate().map(entry).collect()
    }

    /// The replicas of a shard in a site.
    pub fn set(&self, site: usize, shard: usize) -> Vec<usize> {
        self.nodes_of(site)
            .map(|node| node * SHARDS + shard)
            .collect()
    }

    /// The last durable block of a log.
    pub fn last_block(&self, log: usize) -> Option<Key> {
        let image = &self.logs[log].host.image;
        Some(Key::of(
            log % SHARDS,
            image.chained(image.end().checked_sub(1)?)?,
        ))
    }

    pub fn note(&self, what: core::fmt::Arguments<'_>) {
        self.trace.borrow_mut().note(self.now_us, what);
    }

    pub fn count(&mut self, kind: &'static str) {
        *self.report.faults.entry(kind).or_default() += 1;
    }

    /// Starts those of the nodes that are down.
    pub fn start(&mut self, nodes: Range<usize>) -> Checked {
        for log in logs_of(nodes) {
            let own = self.nodes_of(self.logs[log].site);
            if self.logs[log].host.process.is_some() || !own.contains(&(log / SHARDS)) {
                continue;
            }
            self.note(format_args!("l{log} starts"));
            let (all, at) = (self.nodes(), &self.logs[log]);
            let site = &self.sites[at.site];
            let join = all.filter(|node| at.joins && !site.nodes.contains(node));
            let star = star::Config {
                cluster: site.cluster,
                join: join.map(|node| self.address(node)).collect(),
                lease_us: site.lease_us,
            };
            let at = &mut self.logs[log];
            at.host.start_with(self.now_us, &site.options, |settings| {
                settings.wal.log.shard = ShardId((log % SHARDS) as u16);
                settings.wal.scrub_interval_us = 3_600_000_000;
                settings.wal.members.truncate(own.len());
                settings.electing = own.len() >= 3;
                settings.leader = node_id(log % SHARDS % own.len());
                settings.listed = site.copies.map(|copies| listed(own.len(), copies));
                settings.star = star;
            });
            (at.view, at.dials) = Default::default();
            self.net.started(self.now_us, log);
            self.pump(log)?;
        }
        Ok(())
    }

    pub fn crash(&mut self, nodes: Range<usize>, power_lost: bool) {
        for log in logs_of(nodes) {
            self.note(format_args!("l{log} crashes"));
            self.logs[log].host.crash(power_lost, &mut self.rng);
            self.logs[log].timer_us = None;
            self.net.stopped(self.now_us, log, power_lost);
        }
    }

    /// Replaces the disk of a log whose node is down. The old disk is kept aside.
    pub fn wipe(&mut self, log: usize, branch: u32) {
        self.note(format_args!("l{log} gets a blank disk"));
        if let Some(last) = self.last_block(log) {
            self.ledger.found(last, Some(branch));
        }
        let at = &mut self.logs[log];
        at.host.disk.lose_everything();
        (at.host.rot, at.host.image, at.status, at.saved) = Default::default();
    }

    /// Ends a node, and gives it blank disks. With `moves`, it gets a new address too, which its
    /// cluster learns as from `millrace replace`.
    pub fn replace(&mut self, node: usize, moves: bool, branch: u32) {
        self.crash(node..node + 1, true);
        logs_of(node..node + 1).for_each(|log| self.wipe(log, branch));
        self.moves[node] += u16::from(moves);
    }

    pub fn pause(&mut self, nodes: Range<usize>, paused: bool) -> Checked {
        for log in logs_of(nodes) {
            let Some(process) = &mut self.logs[log].host.process else {
                continue;
            };
            process.paused_until_us = paused.then_some(u64::MAX);
            let inbox = std::mem::take(&mut process.inbox);
            self.net.set_paused(self.now_us, log, paused);
            for arrival in inbox {
                if let Arrival::Event(event) = arrival {
                    self.deliver(log, event)?;
                }
            }
        }
        Ok(())
    }

    /// Blocks or unblocks the traffic between the logs `inside` and all other logs.
    pub fn isolate(&mut self, inside: &[usize], blocked: bool) {
        self.note(format_args!("logs {inside:?} are cut off: {blocked}"));
        for other in (0..self.logs.len()).filter(|it| !inside.contains(it)) {
            for &log in inside.iter().filter(|it| *it % SHARDS == other % SHARDS) {
                self.net.set_blocked(self.now_us, log, other, blocked);
                self.net.set_blocked(self.now_us, other, log, blocked);
            }
        }
    }

    pub fn isolate_site(&mut self, site: usize, blocked: bool) {
        self.isolate(&Vec::from_iter(logs_of(self.nodes_of(site))), blocked);
    }

    fn after(&mut self, delay_us: u64, task: Task) {
        self.agenda_next += 1;
        self.agenda
            .insert((self.now_us + delay_us, self.agenda_next), task);
    }

    pub fn run_for(&mut self, time_us: u64) -> Checked {
        let until_us = self.now_us + time_us;
        loop {
            let task_at = self.agenda.keys().next().map(|(at, _)| *at);
            let timers = self.logs.iter().enumerate();
            let timer = timers
                .filter_map(|(log, it)| Some((it.timer_us?, log)))
                .min();
            let times = [task_at, self.net.next_at(), timer.map(|it| it.0)];
            let due = times.into_iter().flatten().min().expect("tasks repeat");
            self.now_us = due.clamp(self.now_us, until_us);
            if due > until_us {
                return Ok(());
            } else if task_at == Some(due) {
                match self.agenda.pop_first().expect("just seen").1 {
                    Task::Disk { log, run, ticket } => self.complete(log, run, ticket)?,
                    Task::DeadAddress { log, run, peer } if self.runs(log, run) => {
                        self.deliver(log, Event::StarDialFailed { peer, why: None })?;
                    }
                    Task::DeadAddress { .. } => {}
                    Task::View(node) => self.share_view(node)?,
                    Task::Produce(client) => self.produce(client)?,
                }
            } else if let Some((_, log)) = timer.filter(|it| it.0 == due) {
                self.fire_timer(log)?;
            } else if let Some(event) = self.net.pop(self.now_us) {
                self.on_network(event)?;
            }
        }
    }

    fn fire_timer(&mut self, log: usize) -> Checked {
        let now_us = self.now_us;
        let spins = &mut self.process(log).timer_spins;
        *spins = (now_us, if spins.0 == now_us { spins.1 + 1 } else { 0 });
        ensure(spins.1 < SPINS, Name::Stuck, || {
            format!("the timer of log {log} spins")
        })?;
        self.logs[log].timer_us = None;
        self.deliver(log, Event::Timer)
    }

    /// Joins the logs of a node, and keeps its control connections open.
    fn share_view(&mut self, node: usize) -> Checked {
        self.after(VIEW_US, Task::View(node));
        let (logs, unknown) = (logs_of(node..node + 1), star::Status::default());
        if !self.logs[logs.start].host.awake() {
            return Ok(());
        }
        let all = self.logs[logs.clone()].iter();
        let mut view = NodeView::of(all.map(|log| log.live().map_or(&unknown, |it| &it.star)));
        let site = self.logs[logs.start].site;
        let moves = &self.moves[self.nodes_of(site)];
        let neighbour = |(node, moves): (_, &u16)| Neighbour {
            node,
            is_announced: *moves > 0,
        };
        view.neighbours = Vec::from_iter(self.entries(site).into_iter().zip(moves).map(neighbour));
        for log in logs {
            if self.logs[log].view != view {
                self.logs[log].view = view.clone();
                self.deliver(log, Event::NodeView(view.clone()))?;
            }
            for to in self.set(self.logs[log].site, log % SHARDS) {
                if to > log && !self.net.dialed(log, to, Channel::Control) {
                    self.net.dial(self.now_us, log, to, Channel::Control);
                }
            }
        }
        Ok(())
    }
}

// The shell of a log.
impl World {
    pub fn process(&mut self, log: usize) -> &mut Process {
        self.logs[log].host.process.as_mut().expect("it runs")
    }

    fn runs(&self, log: usize, run: u64) -> bool {
        self.logs[log].host.process.is_some() && self.logs[log].host.run == run
    }

    fn detail(&self, log: usize, what: core::fmt::Arguments<'_>) {
        if self.traced_shard == Some((log % SHARDS) as u64) {
            self.note(format_args!("l{log} {what}"));
        }
    }

    pub fn deliver(&mut self, log: usize, event: Event) -> Checked {
        self.detail(log, format_args!("<- {event:?}"));
        let time = self.logs[log].host.time(self.now_us);
        let Some(process) = &mut self.logs[log].host.process else {
            return Ok(());
        };
        if process.paused_until_us.is_some() {
            process.inbox.push_back(Arrival::Event(event));
            return Ok(());
        }
        process.shard.handle(time, event, &mut process.buffers);
        self.pump(log)
    }

    /// Carries out all actions. Feeds and acks are checked after the commit that allows them.
    pub fn pump(&mut self, log: usize) -> Checked {
        let time = self.logs[log].host.time(self.now_us);
        let branch = self.logs[log].version().branch();
        let (mut fed, mut replies) = (Vec::new(), Vec::new());
        for spins in 0.. {
            ensure(spins < SPINS, Name::Stuck, || {
                format!("log {log} acts without end")
            })?;
            let process = self.process(log);
            let Some(action) = process.shard.poll_action(time, &mut process.buffers) else {
                break;
            };
            self.detail(log, format_args!("-> {action:?}"));
            match action {
                Action::Send {
                    connection,
                    body,
                    parts,
                } => fed.extend(self.send(log, connection, &body, &parts)),
                Action::Reply { request, body, .. } => replies.push((request, body)),
                action => self.act(log, action)?,
            }
        }
        self.observe(log, branch)?;
        for (to, key) in fed {
            let at = &self.logs[log];
            let known = at
                .live()
                .and_then(|it| it.star.topology.as_ref())
                .expect("it feeds");
            let levels = !known.is_written()
                && known.primary == self.sites[at.site].cluster
                && self.logs[to].site == at.site;
            self.ledger
                .fed(log, key, (!levels).then_some(known.version.branch()))?;
        }
        for (request, body) in replies {
            self.on_reply(log, branch, request, &body)?;
        }
        Ok(())
    }

    fn act(&mut self, log: usize, action: Action) -> Checked {
        let (at, shard) = (&mut self.logs[log], log % SHARDS);
        let site = &self.sites[at.site];
        let process = at.host.process.as_mut().expect("it acts");
        match action {
            Action::Disk(op) => {
                let latency_us = at.host.disk.submit(op, &mut process.buffers);
                let (run, ticket) = (at.host.run, op.ticket());
                process.operations.insert(ticket.0, op);
                self.ledger
                    .written(shard, site.cluster, at.host.disk.bytes_in_flight(ticket))?;
                let hang_us = at.hangs_until_us.saturating_sub(self.now_us);
                self.after(hang_us + latency_us, Task::Disk { log, run, ticket });
            }
            Action::Dial { peer } => {
                let to = (site.nodes.start + node_index(peer)) * SHARDS + shard;
                self.net.dial(self.now_us, log, to, Channel::Data);
            }
            Action::DialStar { peer, address } => {
                let named = address.as_ref().and_then(|it| it.split_once(':'));
                let named = named.and_then(|it| it.0.parse().ok());
                let node = named.unwrap_or(site.nodes.start + node_index(peer.node));
                let (to, run) = (node * SHARDS + shard, at.host.run);
                if address.is_some_and(|it| it != self.address(node)) {
                    self.after(1_000, Task::DeadAddress { log, run, peer });
                    return Ok(());
                }
                self.logs[log].dials.entry(to).or_default().push_back(peer);
                self.net.dial(self.now_us, log, to, Channel::Star);
            }
            Action::Close { connection, .. } => {
                process.connections.remove(&connection);
                self.net.close(self.now_us, connection, None);
            }
            Action::Release(buffer) => process.buffers.release(buffer),
            Action::Log(notice) => self.note(format_args!("l{log} {}", notice.text)),
            Action::Stopped => process.stopped = true,
            Action::Send { .. } | Action::Reply { .. } => unreachable!("`pump` handles them"),
        }
        Ok(())
    }

    /// Sends a frame. If it is part of a feed, returns the mirror and the last block.
    fn send(
        &mut self,
        log: usize,
        connection: ConnectionId,
        body: &Body,
        parts: &[Part],
    ) -> Option<(usize, Key)> {
        let (buffers, mut payload) = (&mut self.process(log).buffers, Vec::new());
        for part in parts {
            payload.extend_from_slice(&buffers.bytes(part.buffer)[part.start..][..part.len]);
            buffers.hold(part.buffer);
        }
        let bytes = framing::encode(body, LOG, &payload);
        let outgoing = Outgoing {
            head_len: bytes.len() - payload.len(),
            bytes,
            parts_len: payload.len(),
            holds: parts.iter().map(|part| part.buffer).collect(),
            node: log,
            run: self.logs[log].host.run,
        };
        self.net.send(self.now_us, connection, outgoing);
        let last = &payload[payload.len() - parts.last()?.len..];
        let last = block::read_header(last).expect("each part is a block");
        let (_, to, channel) = self.net.end(connection)?;
        if self.logs[to].site != self.logs[log].site {
            self.logs[to].remote_bytes += payload.len();
        }
        let feeds = channel == Channel::Star && matches!(body, Body::Replicate(_));
        feeds.then_some((to, Key(log % SHARDS, last.block.0, last.header_crc)))
    }

    fn complete(&mut self, log: usize, run: u64, ticket: Ticket) -> Checked {
        if !self.runs(log, run) {
            return Ok(());
        }
        let host = &mut self.logs[log].host;
        let process = host.process.as_mut().expect("it runs");
        let (_, result) = host.disk.complete(ticket, &mut process.buffers);
        let op = process.operations.remove(&ticket.0).expect("submitted");
        if result.is_ok() {
            for written in host.disk_changed(&op) {
                if let Written::Block(facts) = written {
                    self.ledger.held(log, log % SHARDS, &facts)?;
                }
            }
        }
        self.deliver(log, Event::Disk { ticket, result })
    }

    /// Checks a log's status after an event, before which it knew `branch`.
    fn observe(&mut self, log: usize, branch: u32) -> Checked {
        let (at, shard) = (&mut self.logs[log], log % SHARDS);
        let process = at.host.process.as_ref().expect("it runs");
        let timeout = process.shard.poll_timeout().filter(|_| !process.stopped);
        at.timer_us = timeout.map(|time| at.host.virtual_us(time));
        let status = process.shard.status(at.host.time(self.now_us));
        at.host.watch_retention(self.now_us, &status)?;
        let process = at.host.process.as_ref().expect("it runs");
        ensure(status.role != Role::Failed, Name::Stuck, || {
            format!("log {log} is closed: {}", status.failed)
        })?;
        if status.role == Role::Recovering {
            return Ok(());
        }
        let (end, told) = (status.high_watermark.0, process.told_committed);
        at.status = Some(status);
        ensure(at.version() >= at.saved, Name::OrderForgotten, || {
            format!(
                "log {log} knew topology {}, and now knows {}",
                at.saved,
                at.version()
            )
        })?;
        if process.operations.is_empty() && process.inbox.is_empty() && !process.stopped {
            at.saved = at.version();
        }
        if told == 0 {
            // Recovery makes writes durable that never completed.
            for facts in at.host.image.below(u64::MAX) {
                self.ledger.held(log, shard, &facts)?;
            }
        }
        if end > told.max(at.host.image.start()) {
            let last = at.host.image.chained(end - 1).map(|it| Key::of(shard, it));
            ensure(last.is_some(), Name::AckedBeforeDurable, || {
                format!("log {log} has committed {end} blocks, and lacks the last one")
            })?;
            let voters = self.voters(log);
            self.ledger
                .committed(last.expect("just ensured"), branch, &voters)?;
            self.process(log).told_committed = end;
        }
        Ok(())
    }

    fn on_network(&mut self, event: NetEvent) -> Checked {
        match event {
            NetEvent::Up {
                node,
                peer,
                connection,
                channel,
                dialed,
            } => {
                self.process(node).connections.insert(connection);
                let event = if channel == Channel::Star {
                    let peer = self.star_peer(node, peer, dialed);
                    Event::StarUp {
                        peer,
                        connection,
                        dialed,
                    }
                } else {
                    let (peer, capabilities) = (self.peer(peer).node, Capabilities::HERE);
                    Event::PeerUp {
                        peer,
                        connection,
                        channel,
                        dialed,
                        capabilities,
                    }
                };
                self.deliver(node, event)
            }
            NetEvent::DialFailed {
                node,
                peer,
                channel,
            } => {
                let why = None;
                let event = if channel == Channel::Star {
                    let peer = self.star_peer(node, peer, true);
                    Event::StarDialFailed { peer, why }
                } else {
                    let peer = self.peer(peer).node;
                    Event::DialFailed { peer, why }
                };
                self.deliver(node, event)
            }
            NetEvent::Down { node, connection } => self.on_down(node, connection),
            NetEvent::Frame {
                node,
                connection,
                bytes,
            } => self.on_frame(node, connection, &bytes),
            NetEvent::Sent { node, run, .. } if !self.runs(node, run) => Ok(()),
            NetEvent::Sent {
                node,
                connection,
                bytes,
                holds,
                ..
            } => {
                for buffer in holds {
                    self.process(node).buffers.unhold(buffer);
                }
                self.deliver(node, Event::Sent { connection, bytes })
            }
        }
    }

    fn on_down(&mut self, log: usize, connection: ConnectionId) -> Checked {
        let process = self.logs[log].host.process.as_mut();
        if process.is_some_and(|it| it.connections.remove(&connection)) {
            self.deliver(log, Event::PeerDown { connection })?;
        }
        Ok(())
    }

    fn on_frame(&mut self, log: usize, connection: ConnectionId, bytes: &[u8]) -> Checked {
        let framing::Decoded { body, payload } =
            framing::decode(bytes, LOG).expect("only payloads are corrupted");
        let buffers = &mut self.process(log).buffers;
        let payload = payload.map(|it| (buffers.put(&it).expect("the pool has room"), it.len()));
        self.deliver(
            log,
            Event::Frame {
                connection,
                body,
                payload,
            },
        )
    }

    fn peer(&self, log: usize) -> Peer {
        Peer {
            cluster: self.sites[self.logs[log].site].cluster,
            node: node_id(self.logs[log].host.index),
        }
    }

    /// The name under which `log` knows `other`. A joining log dials addresses without ids.
    fn star_peer(&mut self, log: usize, other: usize, dialed: bool) -> Peer {
        let dials = self.logs[log].dials.entry(other).or_default();
        dialed
            .then(|| dials.pop_front())
            .flatten()
            .unwrap_or(self.peer(other))
    }
}

// Producers.
impl World {
    fn produce(&mut self, client: usize) -> Checked {
        let pause_us = self
            .rng
            .between(1, 2 * self.sites[0].options.client_every_us);
        self.after(pause_us, Task::Produce(client));
        let (nodes, producer) = (self.nodes().end, &mut self.producers[client]);
        if !self.produces || self.now_us < producer.due_us {
            return Ok(());
        }
        let log = producer.node * SHARDS + client % SHARDS;
        producer.node = self.rng.index(nodes);
        let Some(process) = &mut self.logs[log].host.process else {
            return Ok(());
        };
        producer.attempt += 1;
        producer.due_us = self.now_us + RETRY_US;
        let batch = producer.batch();
        let event = Event::Append {
            condition: None,
            request: Request {
                connection: ConnectionId(CLIENTS + client as u64),
                correlation: producer.attempt,
            },
            level: Level::Quorum,
            timeout_ms: (RETRY_US / 1000) as u32,
            buffer: process.buffers.put(&batch).expect("the pool has room"),
            start: 0,
            len: batch.len(),
        };
        self.deliver(log, event)
    }

    fn on_reply(&mut self, log: usize, branch: u32, request: Request, body: &Body) -> Checked {
        let producer = &mut self.producers[(request.connection.0 - CLIENTS) as usize];
        if request.correlation != producer.attempt {
            return Ok(());
        }
        producer.due_us = 0;
        let (site, shard) = (&mut self.sites[self.logs[log].site], log % SHARDS);
        let error = match body {
            Body::AppendOk(ack) => {
                self.ledger.acked(shard, branch, producer.id(), ack)?;
                site.acks[shard] += 1;
                // Some acks are lost, so that retries of committed batches cross a switch.
                if self.rng.below(8) > 0 {
                    producer.acked(branch);
                    producer.node = log / SHARDS;
                }
                if ack.epoch.0 >> 16 != self.logs[log].live().map_or(0, |it| it.epoch.0 >> 16) {
                    self.count("retry_across_clusters");
                }
                return Ok(());
            }
            Body::Error(error) => error,
            other => panic!("{other:?} answers no append"),
        };
        match Code::from_number(error.code).expect("a known code") {
            Code::NotLeader => producer.node = site.nodes.start + error.detail as usize - 1,
            Code::NotPrimary => {
                let nodes = &self.sites[error.detail as usize - LOG.origin.0 as usize].nodes;
                producer.node = nodes.start + self.rng.index(nodes.len());
            }
            Code::SequenceGap | Code::UnknownProducer if branch != producer.branch => {
                producer.start_over();
                producer.node = log / SHARDS;
            }
            _ => {}
        }
        Ok(())
    }
}
