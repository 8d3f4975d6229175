//! The state of one core: it passes events to its logs and carries out their actions.
//!
//! The driver owns the logs, the buffers, the disk and the table of connections. Every task sends
//! events through [`Core::deliver`]. One task collects the logs' actions once per turn of the event
//! loop, so that disk operations and frames go out in batches. The driver also publishes the core's
//! status and applies operators' requests. No `RefCell` is borrowed across an await. An append goes
//! on to `shard.rs`.

mod duplicate_ids;

use super::connection::zero_copy::{self, Sends};
use super::connection::{Connection, Kind, Recipient};
use super::dial::Target;
use super::disk::{Disk, Outcome};
use super::handoff::{self, Handoffs};
use super::memory::{self, LogBuffers, Memory};
use super::node::Node;
use super::refusals::{Refusals, Stage};
use super::seats::Seats;
use super::usage::Usage;
use super::{resize, resources};
use crate::reactor::blocking::Blocking;
use crate::reactor::buffers::Pool;
use crate::reactor::cpu_time::thread_cpu_ns;
use crate::reactor::event_loop::SharedRing;
use crate::reactor::local::{Clock, Signal};
use crate::reactor::tasks::yield_if_needed;
use crate::reactor::timer::sleep;
use crate::status::{CoreReport, Order, ShardUsage, Wish};
use duplicate_ids::DuplicateIds;
use millrace_engine::shard::status::Refused;
use millrace_engine::shard::{
    Action, Event, LogStatus, Notice, Part, Pulses, ReplicatedLog, Request, Role,
};
use millrace_engine::star::change;
use millrace_wire::body::{Body, Channel};
use millrace_wire::code::Code;
use millrace_wire::limits;
use millrace_wire::message::{Message, Severity};
use millrace_wire::summary::Summary;
use millrace_wire::topology::Version;
use millrace_wire::types::schedule::{Timers, Turns};
use millrace_wire::types::{ConnectionId, Epoch, LogId, NodeId, Time};
use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::future::{Future, poll_fn};
use std::net::SocketAddr;
use std::pin::Pin;
use std::rc::Rc;
use std::sync::Arc;
use std::task::Poll;
use std::time::{Duration, Instant};

/// Minimum timer wait, so that a shard that is due again at once lets other tasks run.
const SHORTEST_WAIT: Duration = Duration::from_micros(50);

/// Maximum log lines per second about errors of clients and peers.
const REMOTE_ERRORS_PER_S: u32 = 5;
/// The high bits of a connection id hold its core's index, so ids are unique within a node.
const HOME_SHIFT: u32 = 48;

/// What the tasks of one executor share.
pub(super) struct Core {
    /// Index of this core among the node's.
    pub(super) index: usize,
    pub(super) node: Arc<Node>,
    pub(super) clock: Clock,
    pub(super) ring: SharedRing,
    pub(super) pool: RefCell<Pool>,
    pub(super) memory: Memory,
    pub(super) disk: RefCell<Disk>,
    shards: RefCell<Vec<Local>>,
    logs: Vec<LogId>,
    /// The index of each in `logs`.
    places: BTreeMap<LogId, usize>,
    pub(super) seats: Seats,
    pub(super) followed: resize::Followed,
    pub(super) zero_copy: Sends,
    pub(super) pulses: RefCell<Pulses>,
    /// The control connections that may carry pulses.
    pub(super) controls: RefCell<Vec<Rc<Connection>>>,
    pub(super) connections: RefCell<BTreeMap<ConnectionId, Rc<Connection>>>,
    next_connection: Cell<u64>,
    /// Signalled when there may be shard actions to collect.
    work: Signal,
    /// The logs that got an event since their actions were last collected.
    ready: RefCell<Turns>,
    timers: RefCell<Timers>,
    /// A log's role or leader has changed since the status was last published.
    pub(super) has_news: Cell<bool>,
    deadline_moved: Signal,
    /// Signalled when the shards' timer fires.
    pub(super) timer_fired: Signal,
    pub(super) stopping: Cell<bool>,
    pub(super) stopped: Signal,
    /// Data connections that shards asked for.
    pub(super) dials: Dials,
    /// The second of the last log line about a remote error, and the line count in that second.
    remote_errors: Cell<(u64, u32)>,
    /// Refusals between nodes that have already been logged.
    pub(super) refusals: Refusals,
    /// Detects two processes running with the same node id.
    duplicate_ids: DuplicateIds,
    /// When refused clients were last logged, and how many have been refused since.
    pub(super) full_logged: Cell<(Time, u64)>,
    /// The same for failed `accept` calls.
    pub(super) not_accepted_logged: Cell<(Time, u64)>,
    /// Bytes queued outside pool buffers, summed over all connections.
    pub(super) queued_bytes: Rc<Cell<usize>>,
    /// Resource usage of each shard, in the order of `logs`.
    pub(super) usage: Usage,
    /// Queues to and from the other cores.
    pub(super) handoffs: Handoffs,
}

/// Asked-for data connections, in order.
#[derive(Debug, Default)]
pub(super) struct Dials {
    pub(super) queue: RefCell<Vec<(usize, Target)>>,
    pub(super) signal: Signal,
}

struct Local {
    shard: ReplicatedLog,
    /// Its role and leader, as last seen.
    standing: (Role, Option<NodeId>),
    stopped: bool,
}

impl Core {
    pub(super) fn new(
        index: usize,
        node: Arc<Node>,
        (ring, disk): (SharedRing, Disk),
        shards: Vec<(LogId, ReplicatedLog)>,
        clock: Clock,
    ) -> Core {
        let logs: Vec<LogId> = shards.iter().map(|(log, _)| *log).collect();
        let local = |(_, shard)| Local {
            shard,
            standing: (Role::Recovering, None),
            stopped: false,
        };
        let nodes = node.members.nodes(&node.config).len();
        let core = Core {
            index,
            pool: RefCell::new(Pool::new(node.core_bytes)),
            memory: Memory::new(node.core_bytes, nodes, logs.len()),
            node,
            clock,
            ring,
            disk: RefCell::new(disk),
            shards: RefCell::new(shards.into_iter().map(local).collect()),
            connections: RefCell::default(),
            next_connection: Cell::new(1),
            work: Signal::default(),
            ready: RefCell::default(),
            timers: RefCell::default(),
            has_news: Cell::new(false),
            seats: Seats::default(),
            followed: resize::Followed::default(),
            zero_copy: Sends::default(),
            pulses: RefCell::new(Pulses::new(limits::HEARTBEAT_MS * 1000)),
            controls: RefCell::default(),
            deadline_moved: Signal::default(),
            timer_fired: Signal::default(),
            stopping: Cell::new(false),
            stopped: Signal::default(),
            dials: Dials::default(),
            remote_errors: Cell::default(),
            refusals: Refusals::default(),
            duplicate_ids: DuplicateIds::default(),
            full_logged: Cell::new((Time(0), 0)),
            not_accepted_logged: Cell::new((Time(0), 0)),
            queued_bytes: Rc::default(),
            usage: Usage::new(logs.len()),
            places: logs.iter().copied().zip(0..).collect(),
            logs,
            handoffs: Handoffs::default(),
        };
        (0..core.logs.len()).for_each(|log| core.ready.borrow_mut().push(log));
        core.work.notify();
        core
    }

    /// The logs of this core.
    pub(super) fn logs(&self) -> &[LogId] {
        &self.logs
    }

    /// The index of a log among this core's logs; `None` if this core does not own it.
    pub(super) fn local(&self, log: LogId) -> Option<usize> {
        self.places.get(&log).copied()
    }

    /// The core that owns a log of this cluster; none if the cluster has no such log.
    pub(super) fn owner(&self, log: LogId) -> Option<usize> {
        let config = &self.node.config;
        let known = config.cluster.has(log);
        known.then(|| usize::from(log.shard.0) % config.cores.count)
    }

    pub(super) fn new_connection_id(&self) -> ConnectionId {
        let id = self.next_connection.get();
        self.next_connection.set(id + 1);
        ConnectionId((self.index as u64) << HOME_SHIFT | id)
    }

    /// Passes an event to a shard. The resulting actions are carried out later, by `collect`.
    pub(super) fn deliver(&self, log: usize, event: Event) {
        let began = Instant::now();
        let now = self.clock.now();
        if matches!(event, Event::Disk { .. }) {
            self.memory.note_disk_use(log, now);
        }
        let shard = &mut self.shards.borrow_mut()[log].shard;
        shard.note_pulses(now, &self.pulses.borrow());
        shard.handle(now, event, &mut LogBuffers::new(self, log));
        self.ready.borrow_mut().push(log);
        self.usage.note_shard(log, began);
        self.work.notify();
    }

    /// Whether a log could be handed over to `to` now; none if it is not led here.
    fn can_hand_over(&self, log: usize, to: NodeId) -> Option<bool> {
        self.shards.borrow()[log].shard.can_promote(to)
    }

    fn leads(&self, log: usize) -> bool {
        self.shards.borrow()[log].shard.role() == Role::Leader
    }

    /// Starts a change of the star.
    pub(super) fn order(
        &self,
        log: usize,
        order: &change::Order,
    ) -> Result<Version, change::OrderError> {
        self.deliver(log, Event::Timer);
        self.shards.borrow_mut()[log]
            .shard
            .order(self.clock.now(), order)
    }

    /// Whether a log can be scrubbed.
    fn can_scrub(&self, log: usize) -> bool {
        self.shards.borrow()[log].shard.can_scrub()
    }

    /// Whether an operator has paused a log's link with `peer`; `None` if there is no such link.
    fn is_link_paused(&self, log: usize, peer: NodeId) -> Option<bool> {
        self.shards.borrow()[log].shard.is_link_paused(peer)
    }

    /// A log's summary, if one is due.
    pub(super) fn poll_summary(&self, log: usize, is_last: bool) -> Option<Summary> {
        let shard = &mut self.shards.borrow_mut()[log].shard;
        shard.poll_summary(self.clock.now(), is_last)
    }

    /// The status of each shard of this core.
    pub(super) fn statuses(&self) -> Vec<LogStatus> {
        let now = self.clock.now();
        let shards = self.shards.borrow();
        shards.iter().map(|local| local.shard.status(now)).collect()
    }

    /// Logs whose leader has an open epoch, as far as this node knows. Uses live state for this
    /// core and the last published status for other cores.
    pub(super) fn open_epochs(&self) -> BTreeMap<LogId, Epoch> {
        let now = self.clock.now();
        let mut open = BTreeMap::new();
        for (log, local) in self.logs.iter().zip(self.shards.borrow().iter()) {
            open.extend(local.shard.epoch_known_open(now).map(|epoch| (*log, epoch)));
        }
        for (index, published) in self.node.published.iter().enumerate() {
            if index != self.index {
                let published = published.read();
                let epochs = published.iter();
                open.extend(epochs.filter_map(|status| Some((status.log, status.open_epoch?))));
            }
        }
        open
    }

    /// The known leader of each log, from the same sources as `open_epochs`.
    pub(super) fn leaders(&self) -> BTreeMap<LogId, NodeId> {
        let mut leaders = BTreeMap::new();
        for (log, local) in self.logs.iter().zip(self.shards.borrow().iter()) {
            leaders.extend(local.shard.leader().map(|leader| (*log, leader)));
        }
        for (index, published) in self.node.published.iter().enumerate() {
            if index != self.index {
                let published = published.read();
                let known = published.iter();
                leaders.extend(known.filter_map(|status| Some((status.log, status.leader?))));
            }
        }
        leaders
    }

    /// Call this when code outside the logs has released a buffer, or found none.
    pub(super) fn balance_memory(&self) {
        self.work.notify();
    }

    /// Starts a clean stop of every shard.
    pub(super) fn stop(&self) {
        if !self.stopping.replace(true) {
            for log in 0..self.logs.len() {
                self.deliver(log, Event::Stop);
            }
            self.work.notify();
        }
    }

    /// The task that collects and carries out the shards' actions. It never ends.
    pub(super) async fn run_actions(self: Rc<Core>) {
        let waker = poll_fn(|context| Poll::Ready(context.waker().clone())).await;
        self.ring.borrow_mut().wake_on_transfers(waker);
        poll_fn(|context| {
            if self.collect() {
                context.waker().wake_by_ref();
            } else {
                self.work.register(context.waker());
            }
            Poll::Pending
        })
        .await
    }

    /// Processes completions, then executes the shards' actions. Returns whether work may be left.
    fn collect(&self) -> bool {
        self.take_completions();
        zero_copy::take_news(self);
        self.collect_ready();
        let has_more = memory::balance(self);
        let done = self.stopping.get() && self.shards.borrow().iter().all(|local| local.stopped);
        if done {
            self.stopped.notify();
        }
        has_more
    }

    /// Executes the actions of every log that got an event.
    pub(super) fn collect_ready(&self) {
        let next = || self.ready.borrow_mut().pop();
        while let Some(log) = next() {
            self.collect_from(log);
        }
    }

    fn collect_from(&self, log: usize) {
        let began = Instant::now();
        let now = self.clock.now();
        loop {
            let action = {
                let shard = &mut self.shards.borrow_mut()[log].shard;
                shard.poll_action(now, &mut LogBuffers::new(self, log))
            };
            match action {
                Some(action) => self.carry_out(log, action),
                None => break,
            }
        }
        let local = &mut self.shards.borrow_mut()[log];
        self.set_timer(log, local.shard.poll_timeout());
        self.memory.note_spare(log, local.shard.spare_bytes());
        let standing = (local.shard.role(), local.shard.leader());
        if std::mem::replace(&mut local.standing, standing) != standing {
            self.has_news.set(true);
        }
        self.usage.note_shard(log, began);
    }

    fn carry_out(&self, log: usize, action: Action) {
        match action {
            Action::Disk(operation) => {
                let mut pool = self.pool.borrow_mut();
                self.disk.borrow_mut().start(log, operation, &mut pool);
            }
            Action::Send {
                connection,
                body,
                parts,
            } => self.send(log, connection, &body, parts),
            Action::Reply {
                request,
                body,
                part,
            } => self.reply(log, request, body, part),
            Action::Dial { peer } => self.dial(log, Target::Member(peer)),
            Action::DialStar { peer, address } => self.dial(log, Target::Star(peer, address)),
            Action::Close { connection, code } => {
                if let Some(connection) = self.connection(connection) {
                    // The shard has dropped the connection and must get no more events from it.
                    connection.attached_logs.borrow_mut().remove(&log);
                    connection.refuse(code, [0, 0], 0, self.logs[log]);
                    connection.close_after_queue(self.close_deadline());
                }
            }
            Action::Release(buffer) => self.pool.borrow_mut().release(buffer),
            Action::Log(notice) => log_notice(&notice),
            Action::Stopped => self.shards.borrow_mut()[log].stopped = true,
        }
    }

    fn dial(&self, log: usize, target: Target) {
        self.dials.queue.borrow_mut().push((log, target));
        self.dials.signal.notify();
    }

    pub(super) fn connection(&self, id: ConnectionId) -> Option<Rc<Connection>> {
        self.connections.borrow().get(&id).cloned()
    }

    fn send(&self, log: usize, connection: ConnectionId, body: &Body, parts: Vec<Part>) {
        if let Some(connection) = self.connection(connection) {
            let began = Instant::now();
            let payload: usize = parts.iter().map(|part| part.len).sum();
            let head = body.encode(0, self.logs[log], payload);
            let bytes = head.len() + payload;
            let pool = &mut self.pool.borrow_mut();
            connection.send_parts(head, parts, Some(Recipient::Log(log)), pool);
            self.usage.note_sent(log, &connection, bytes, began);
        }
    }

    fn reply(&self, log: usize, request: Request, body: Body, part: Option<Part>) {
        let home = (request.connection.0 >> HOME_SHIFT) as usize;
        if home != self.index {
            return handoff::answer(self, home, log, (request, body, part));
        }
        if let Some(connection) = self.answered(request, &body) {
            let payload = part.map_or(0, |part| part.len);
            let head = body.encode(request.correlation, self.logs[log], payload);
            let parts = part.into_iter().collect();
            let recipient = Some(Recipient::Log(log));
            connection.send_parts(head, parts, recipient, &mut self.pool.borrow_mut());
        }
    }

    /// Marks a request as answered, unless `body` only reports progress. Returns the connection on
    /// which to send `body`.
    pub(super) fn answered(&self, request: Request, body: &Body) -> Option<Rc<Connection>> {
        let connection = self.connection(request.connection)?;
        if let Body::Progress(_) = body {
            return connection.wants_progress().then_some(connection);
        }
        let waiting = connection
            .unanswered
            .borrow_mut()
            .remove(&request.correlation);
        let bytes = connection.unanswered_bytes.get();
        connection
            .unanswered_bytes
            .set(bytes - waiting.unwrap_or(0));
        connection.progress.notify();
        Some(connection)
    }

    /// Notifies a log that a payload of `bytes` has been written to a connection's socket.
    pub(super) fn payload_sent(
        &self,
        connection: ConnectionId,
        recipient: Recipient,
        bytes: usize,
    ) {
        match recipient {
            Recipient::Log(log) => self.deliver(log, Event::Sent { connection, bytes }),
            Recipient::Owner(owner, log) => {
                handoff::report_sent(self, connection, (owner, log), bytes)
            }
        }
    }

    fn take_completions(&self) {
        loop {
            let done = {
                let mut pool = self.pool.borrow_mut();
                self.disk.borrow_mut().completed(&mut pool)
            };
            let Some(done) = done else { return };
            let (ticket, result) = (done.ticket, done.result);
            self.deliver(done.log, Event::Disk { ticket, result });
        }
    }

    /// The threads that run this core's blocking work.
    pub(super) fn blocking(&self) -> &Blocking {
        &self.node.blocking[self.index]
    }

    /// A blocking thread has carried out a request.
    pub(super) fn disk_finished(&self, outcome: Outcome) {
        let done = self.disk.borrow_mut().finished(outcome);
        let (ticket, result) = (done.ticket, done.result);
        self.deliver(done.log, Event::Disk { ticket, result });
    }

    /// Rate-limits log lines about remote errors to a few a second. Remote hosts can cause any
    /// number of errors, and the counters record them all.
    pub(super) fn may_log_remote_error(&self) -> bool {
        let second = self.clock.now().0 / 1_000_000;
        let (last, lines) = self.remote_errors.get();
        let lines = if last == second { lines + 1 } else { 1 };
        self.remote_errors
            .set((second, lines.min(REMOTE_ERRORS_PER_S + 1)));
        lines <= REMOTE_ERRORS_PER_S
    }

    /// Publishes the status of this core and its shards.
    pub(super) fn publish(&self) {
        resources::watch(&self.node.config.node.data_dir);
        self.has_news.set(false);
        let statuses = self.statuses();
        self.node.published[self.index].put(statuses);
        let now = Instant::now();
        for (log, local) in self.shards.borrow().iter().enumerate() {
            self.usage.note_lag(log, now, &local.shard);
        }
        let disk = self.disk.borrow();
        let of = |log: usize| ShardUsage {
            disk_writes: disk.writes(log),
            ..self.usage.of(log)
        };
        let logs = self.logs().iter().enumerate();
        let connections = self.connections.borrow();
        let plain = || {
            let plain = connections.values().filter(|one| one.session().is_none());
            plain.map(|one| one.kind.get())
        };
        let report = CoreReport {
            at: Some(now),
            stopping: self.stopping.get(),
            cpu_ns: thread_cpu_ns(),
            connections_open: connections.len(),
            plain_nodes: plain().filter(|it| matches!(it, Kind::Peer { .. })).count(),
            plain_clients: plain().filter(|it| *it == Kind::Client).count(),
            buffer_bytes: self.pool.borrow().allocated(),
            usage: logs.map(|(index, log)| (*log, of(index))).collect(),
        };
        self.node.reports[self.index].put(report);
    }

    /// Carries out what operators have ordered.
    pub(super) fn take_orders(&self) {
        while let Some(order) = self.node.mailboxes[self.index].take() {
            let Order { wish, answer } = order;
            let mut done = Vec::new();
            for (index, log) in self.logs().iter().enumerate() {
                let (changes, event) = match wish {
                    Wish::Pause { peer, pause } => {
                        let paused = self.is_link_paused(index, peer);
                        let changes = paused.map(|paused| paused != pause);
                        (changes, Event::PauseLink { peer, pause })
                    }
                    Wish::Promote { shard, .. } if log.shard != shard => continue,
                    Wish::Promote { to, .. } => {
                        (self.can_hand_over(index, to), Event::Promote { to })
                    }
                    Wish::Move(ref targets) => match targets.get(&log.shard) {
                        Some(to) if resize::are_listed(&self.node, to) && self.leads(index) => {
                            done.push((*log, true));
                            self.deliver(index, Event::Move(to.clone()));
                            continue;
                        }
                        _ => continue,
                    },
                    Wish::CatchUp { bytes_per_s } => {
                        let all = &self.node.catch_up_bytes_per_s;
                        all.store(bytes_per_s, std::sync::atomic::Ordering::Relaxed);
                        let bytes_per_s = self.node.rate_limit_per_log(bytes_per_s);
                        (Some(true), Event::CatchUp { bytes_per_s })
                    }
                    Wish::Scrub { read } => {
                        let can = self.can_scrub(index).then_some(true);
                        (can, Event::Scrub { read })
                    }
                };
                let Some(changes) = changes else {
                    continue;
                };
                done.push((*log, changes));
                if changes {
                    tracing::info!(%log, ?wish, "an operator's order");
                    self.deliver(index, event);
                }
            }
            // The requester may have timed out or disconnected.
            let _ = answer.send(done);
        }
    }

    /// Whether a refusal should be logged. `log` is set if it concerns a data connection.
    pub(super) fn should_log_refusal(
        &self,
        stage: Stage,
        node: NodeId,
        log: Option<LogId>,
        code: Code,
    ) -> bool {
        let known = self.node.address(node).is_some();
        let here = log.is_none_or(|log| self.local(log).is_some());
        let is_new = !known || !here || self.refusals.record(stage, node, log, code);
        is_new && self.may_log_remote_error()
    }

    /// Whether this core has an open connection with a node.
    pub(super) fn is_connected_to(&self, peer: NodeId) -> bool {
        let connections = self.connections.borrow();
        let mut alive = connections.values().filter(|one| !one.is_dead());
        alive.any(|one| one.member() == Some(peer))
    }

    /// Tells the shards that the handshake with a peer was refused, by either side.
    pub(super) fn notify_refused(&self, peer: NodeId, why: Refused) {
        for log in 0..self.logs().len() {
            self.deliver(log, Event::PeerRefused { peer, why });
        }
    }

    /// Checks a newly accepted data connection for signs of two processes with the same node id.
    pub(super) fn check_duplicate_id(&self, node: NodeId, log: LogId, newer: SocketAddr) {
        let Some(local) = self.local(log) else {
            return;
        };
        let is_same = |kind| match kind {
            Kind::Peer {
                node: other,
                channel: Channel::Data,
                dialed: false,
            } => other == node,
            _ => false,
        };
        let older = {
            let connections = self.connections.borrow();
            let mut open = connections.values().filter(|one| !one.is_ending());
            let older = open
                .find(|one| is_same(one.kind.get()) && one.attached_logs.borrow().contains(&local));
            older.map(|one| one.address)
        };
        let Some(older) = older else {
            return;
        };
        if self.duplicate_ids.note(node, log, self.clock.now()) && self.may_log_remote_error() {
            let message = Message::TwoOfOneId;
            let (id, fix) = (message.name(), message.fix());
            tracing::error!(
                id,
                %log,
                %older,
                %newer,
                "two processes seem to be node {node}: {}; fix: {fix}",
                message.meaning()
            );
        }
    }

    /// When a connection that begins to close now must be closed.
    pub(super) fn close_deadline(&self) -> Time {
        self.clock.now().plus_us(limits::HANDSHAKE_MS * 1000)
    }

    /// A connection takes no more frames: tells every shard that knows it.
    pub(super) fn connection_ends(&self, connection: &Connection) {
        let attached_logs = std::mem::take(&mut *connection.attached_logs.borrow_mut());
        let (id, kind) = (connection.id, connection.kind.get());
        for log in attached_logs {
            let connection = id;
            let event = match kind {
                Kind::Peer { .. } => Event::PeerDown { connection },
                Kind::New | Kind::Client => Event::ClientGone { connection },
            };
            self.deliver(log, event);
        }
    }

    /// It is now known who is at the other end of a connection.
    pub(super) fn identify(&self, connection: &Connection, kind: Kind) {
        let share = self.memory.share_of(kind, connection.address.ip());
        connection.identify(kind, share);
    }

    /// A connection is gone.
    pub(super) fn connection_down(&self, connection: &Connection) {
        connection.kill();
        self.connections.borrow_mut().remove(&connection.id);
        self.seats.leave(connection);
        zero_copy::abandon(connection);
        let dropped = connection.drop_queue(&mut self.pool.borrow_mut());
        self.balance_memory();
        for (recipient, bytes) in dropped {
            // Logs on other cores were already notified that the connection is gone.
            if let Recipient::Log(log) = recipient
                && connection.attached_logs.borrow().contains(&log)
            {
                self.payload_sent(connection.id, recipient, bytes);
            }
        }
        self.connection_ends(connection);
        self.pulses.borrow_mut().forget(connection.id);
    }

    fn set_timer(&self, log: usize, at: Option<Time>) {
        if at.is_some_and(|at| self.timers.borrow_mut().set(log, at)) {
            self.deadline_moved.notify();
        }
    }

    /// The task that fires the shards' timers. It never ends.
    pub(super) async fn run_timers(self: Rc<Core>) {
        let mut timer = sleep(Duration::ZERO);
        let mut armed = None;
        loop {
            poll_fn(|context| {
                self.deadline_moved.take();
                self.deadline_moved.register(context.waker());
                let Some(deadline) = self.timers.borrow().earliest() else {
                    return Poll::Pending;
                };
                if armed.is_none_or(|armed| deadline < armed) {
                    timer = sleep(self.clock.until(deadline).max(SHORTEST_WAIT));
                    armed = Some(deadline);
                }
                Pin::new(&mut timer).poll(context)
            })
            .await;
            armed = None;
            let now = self.clock.now();
            let next = || self.timers.borrow_mut().pop(now);
            while let Some(log) = next() {
                let due = self.shards.borrow()[log].shard.poll_timeout();
                match due.is_some_and(|due| due <= now) {
                    true => self.deliver(log, Event::Timer),
                    false => self.set_timer(log, due),
                }
            }
            self.timer_fired.notify();
            yield_if_needed().await;
        }
    }
}

/// Writes a line for operators.
fn log_notice(notice: &Notice) {
    let Notice { message, log, text } = notice;
    let id = message.name();
    match message.severity() {
        Severity::Info => tracing::info!(id, %log, "{text}"),
        Severity::Warn => tracing::warn!(id, %log, "{text}"),
        Severity::Error => tracing::error!(id, %log, "{text}"),
    }
}
