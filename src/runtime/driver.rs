//! The state of one core: it passes events to its logs and carries out their actions.
//!
//! The driver owns the logs, the buffers, the disk and the table of connections. Every task sends
//! events through [`Core::deliver`]. One task collects the logs' actions once per turn of the event
//! loop, so that disk operations and frames go out in batches. The driver also publishes the core's
//! status and applies operators' requests. No `RefCell` is borrowed across an await. An append goes
//! on to `shard.rs`.

use super::connection::{Connection, Kind, Recipient};
use super::dial::Target;
use super::disk::{Disk, Outcome};
use super::duplicate_ids::DuplicateIds;
use super::handoff::{self, Handoffs};
use super::node::Node;
use super::refusals::{Refusals, Stage};
use super::resources;
use super::usage::Usage;
use crate::limits;
use crate::reactor::blocking::Blocking;
use crate::reactor::buffers::Pool;
use crate::reactor::cpu_time::thread_cpu_ns;
use crate::reactor::event_loop::SharedRing;
use crate::reactor::local::{Clock, Signal};
use crate::reactor::tasks::yield_if_needed;
use crate::reactor::timer::sleep;
use crate::shard::status::Refused;
use crate::shard::{Action, Event, LogStatus, Notice, Part, ReplicatedLog, Request};
use crate::star::change;
use crate::status::{CoreReport, Order, ShardUsage, Wish};
use crate::types::{ConnectionId, Epoch, LogId, NodeId, Time};
use crate::wire::body::{Body, Channel};
use crate::wire::code::Code;
use crate::wire::message::{Message, Severity};
use crate::wire::summary::Summary;
use crate::wire::topology::Version;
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
    pub(super) disk: RefCell<Disk>,
    shards: RefCell<Vec<Local>>,
    logs: Vec<LogId>,
    pub(super) connections: RefCell<BTreeMap<ConnectionId, Rc<Connection>>>,
    next_connection: Cell<u64>,
    /// Signalled when there may be shard actions to collect.
    work: Signal,
    deadline: Cell<Option<Time>>,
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
    ready: bool,
    stopped: bool,
}

impl Core {
    pub(super) fn new(
        index: usize,
        node: Arc<Node>,
        (ring, pool, disk, handoffs): (SharedRing, Pool, Disk, Handoffs),
        shards: Vec<(LogId, ReplicatedLog)>,
        clock: Clock,
    ) -> Core {
        let logs: Vec<LogId> = shards.iter().map(|(log, _)| *log).collect();
        let local = |(_, shard)| Local {
            shard,
            ready: true,
            stopped: false,
        };
        let core = Core {
            index,
            node,
            clock,
            ring,
            pool: RefCell::new(pool),
            disk: RefCell::new(disk),
            shards: RefCell::new(shards.into_iter().map(local).collect()),
            connections: RefCell::default(),
            next_connection: Cell::new(1),
            work: Signal::default(),
            deadline: Cell::new(None),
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
            logs,
            handoffs,
        };
        core.work.notify();
        core
    }

    /// The logs of this core.
    pub(super) fn logs(&self) -> &[LogId] {
        &self.logs
    }

    /// The index of a log among this core's logs; `None` if this core does not own it.
    pub(super) fn local(&self, log: LogId) -> Option<usize> {
        self.logs.iter().position(|known| *known == log)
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
        let local = &mut self.shards.borrow_mut()[log];
        local.shard.handle(now, event, &mut *self.pool.borrow_mut());
        local.ready = true;
        self.usage.note_shard(log, began);
        self.work.notify();
    }

    /// Whether a log could be handed over to `to` now; none if it is not led here.
    fn can_hand_over(&self, log: usize, to: NodeId) -> Option<bool> {
        self.shards.borrow()[log].shard.can_promote(to)
    }

    /// Starts a change of the star.
    pub(super) fn order(
        &self,
        log: usize,
        order: &change::Order,
    ) -> Result<Version, change::Refusal> {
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

    /// Call this when code outside the shards may have released a buffer.
    pub(super) fn retry_allocations(&self) {
        if self.pool.borrow_mut().logs_may_retry() {
            for log in 0..self.logs.len() {
                self.deliver(log, Event::Timer);
            }
        }
    }

    /// Asks the logs to release cached buffers if an allocation has failed.
    fn release_cached_buffers(&self) {
        let bytes = self.pool.borrow_mut().take_shortage();
        if bytes > 0 {
            for log in 0..self.logs.len() {
                self.deliver(log, Event::MemoryShort { bytes });
            }
        }
    }

    /// A connection found no buffer.
    pub(super) fn request_memory(&self) {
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
            self.work.take();
            self.collect();
            if self.work.take() {
                context.waker().wake_by_ref();
            } else {
                self.work.register(context.waker());
            }
            Poll::Pending
        })
        .await
    }

    /// Processes disk completions, then executes the shards' actions.
    fn collect(&self) {
        self.take_completions();
        self.release_cached_buffers();
        loop {
            self.retry_allocations();
            let mut idle = true;
            for log in 0..self.logs.len() {
                idle &= !self.collect_from(log);
            }
            if idle {
                break;
            }
        }
        self.note_deadline();
        let done = self.stopping.get() && self.shards.borrow().iter().all(|local| local.stopped);
        if done {
            self.stopped.notify();
        }
    }

    fn collect_from(&self, log: usize) -> bool {
        if !std::mem::take(&mut self.shards.borrow_mut()[log].ready) {
            return false;
        }
        let began = Instant::now();
        let now = self.clock.now();
        loop {
            let action = {
                let shard = &mut self.shards.borrow_mut()[log].shard;
                shard.poll_action(now, &mut *self.pool.borrow_mut())
            };
            match action {
                Some(action) => self.carry_out(log, action),
                None => break,
            }
        }
        self.usage.note_shard(log, began);
        true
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

    fn connection(&self, id: ConnectionId) -> Option<Rc<Connection>> {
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
                    Wish::CatchUp { bytes_per_s } => {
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
        let known = self.node.config.cluster.address(node).is_some();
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

    /// A connection is gone.
    pub(super) fn connection_down(&self, connection: &Connection) {
        connection.kill();
        self.connections.borrow_mut().remove(&connection.id);
        let dropped = connection.drop_queue(&mut self.pool.borrow_mut());
        self.retry_allocations();
        for (recipient, bytes) in dropped {
            // Logs on other cores were already notified that the connection is gone.
            if let Recipient::Log(log) = recipient
                && connection.attached_logs.borrow().contains(&log)
            {
                self.payload_sent(connection.id, recipient, bytes);
            }
        }
        self.connection_ends(connection);
    }

    /// Updates the earliest timer deadline of the shards.
    fn note_deadline(&self) {
        let shards = self.shards.borrow();
        let next = shards.iter().filter_map(|local| local.shard.poll_timeout());
        let next = next.min();
        let before = self.deadline.replace(next);
        // The timer task picks up a later deadline when the earlier one expires.
        if next.is_some_and(|next| before.is_none_or(|before| next < before)) {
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
                let Some(deadline) = self.deadline.get() else {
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
            for log in 0..self.logs.len() {
                let due = self.shards.borrow()[log].shard.poll_timeout();
                if due.is_some_and(|due| due <= now) {
                    self.deliver(log, Event::Timer);
                }
            }
            // Nothing was due: the deadline has moved on since the timer was armed.
            self.note_deadline();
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
