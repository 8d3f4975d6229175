//! Passes events to the logs of one core, and carries out their actions.
//!
//! [`Core`] joins the parts that the core's tasks share. Each part owns its state, in the file of
//! its name. Every task sends events through a [`Visit`]. One task collects the logs' actions
//! once per turn of the event loop, so that disk operations and frames go out in batches. No
//! `RefCell` is borrowed across an await. An append goes on to `shard.rs`.

use super::arrivals::Places;
use super::connection::Recipient;
use super::connections::{self, ConnectionTable};
use super::deadlines::Deadlines;
use super::dial::{Dials, Target};
use super::disk::{Disk, Outcome};
use super::duplicate_ids::DuplicateIds;
use super::handoff::{self, Handoffs};
use super::line_watch::LineWatch;
use super::logs::Logs;
use super::memory::{self, LogBuffers, Memory};
use super::node::Node;
use super::pulses::CorePulses;
use super::resize;
use super::seats::Seats;
use super::shortcut::Shortcuts;
use super::throttle::Throttle;
use super::usage::Usage;
use super::zero_copy::{self, Sends};
use crate::reactor::blocking::Blocking;
use crate::reactor::buffers::Pool;
use crate::reactor::event_loop::SharedRing;
use crate::reactor::local::{Clock, Signal};
use millrace_engine::shard::status::Refused;
use millrace_engine::shard::{Action, Event, Notice, Part, Request};
use millrace_wire::body::Body;
use millrace_wire::code::Code;
use millrace_wire::limits;
use millrace_wire::message::Severity;
use millrace_wire::types::{ConnectionId, LogId, NodeId, Time};
use std::cell::{Cell, RefCell};
use std::future::poll_fn;
use std::rc::Rc;
use std::sync::Arc;
use std::task::Poll;
use std::time::Instant;

/// What the tasks of one executor share.
pub(super) struct Core {
    /// Index of this core among the node's.
    pub(super) index: usize,
    pub(super) node: Arc<Node>,
    pub(super) clock: Clock,
    pub(super) ring: SharedRing,

    // The logs, and what they need from the machine.
    pub(super) logs: Logs,
    pub(super) deadlines: Deadlines,
    pub(super) disk: RefCell<Disk>,
    pub(super) pool: RefCell<Pool>,
    pub(super) memory: Memory,

    // Clients, other cores and other nodes.
    pub(super) connections: ConnectionTable,
    pub(super) seats: Seats,
    pub(super) places: Places,
    pub(super) handoffs: Handoffs,
    pub(super) dials: Dials,
    pub(super) pulses: CorePulses,
    pub(super) shortcuts: Shortcuts,
    pub(super) zero_copy: Sends,
    pub(super) followed: resize::Followed,
    pub(super) grant_receivers: super::grants::Receivers,
    /// When the core was built, just before its port opened.
    pub(super) started: Instant,

    // What operators see.
    pub(super) usage: Usage,
    pub(super) lines: RefCell<LineWatch>,
    pub(super) throttle: Throttle,
    pub(super) duplicate_ids: DuplicateIds,

    /// Signalled when there may be actions to collect.
    work: Signal,
    is_stopping: Cell<bool>,
    /// Signalled when every log has stopped.
    stopped: Signal,
}

impl Core {
    pub(super) fn new(
        index: usize,
        node: Arc<Node>,
        clock: Clock,
        ring: SharedRing,
        disk: Disk,
        logs: Logs,
    ) -> Core {
        let nodes = node.members.nodes(&node.config).len();
        let core = Core {
            index,
            clock,
            ring,
            deadlines: Deadlines::default(),
            disk: RefCell::new(disk),
            pool: RefCell::new(Pool::new(node.core_bytes)),
            memory: Memory::new(node.core_bytes, nodes, logs.count()),
            connections: ConnectionTable::default(),
            seats: Seats::default(),
            places: Places::default(),
            handoffs: Handoffs::default(),
            dials: Dials::default(),
            pulses: CorePulses::new(),
            shortcuts: Shortcuts::new(),
            zero_copy: Sends::default(),
            started: Instant::now(),
            followed: resize::Followed::default(),
            grant_receivers: Default::default(),
            usage: Usage::new(logs.count()),
            lines: RefCell::default(),
            throttle: Throttle::default(),
            duplicate_ids: DuplicateIds::default(),
            work: Signal::default(),
            is_stopping: Cell::new(false),
            stopped: Signal::default(),
            node,
            logs,
        };
        core.work.notify();
        core
    }

    /// The core that owns a log of this cluster; none if the cluster has no such log.
    pub(super) fn owner(&self, log: LogId) -> Option<usize> {
        let config = &self.node.config;
        let known = config.cluster.has(log);
        known.then(|| usize::from(log.shard.0) % config.cores.count)
    }

    /// Passes an event to a log. The resulting actions are carried out later, by `collect`.
    pub(super) fn deliver(&self, log: usize, event: Event) {
        self.visit(log).deliver(event);
    }

    /// Begins to pass any number of events to a log.
    pub(super) fn visit(&self, log: usize) -> Visit<'_> {
        let began = Instant::now();
        let now = self.clock.at(began);
        self.logs.begin_visit(log, now, &self.pulses.received());
        self.work.notify();
        Visit {
            core: self,
            log,
            began,
            now,
        }
    }

    /// Passes an event to every log of this core.
    pub(super) fn deliver_to_all(&self, event: impl Fn() -> Event) {
        for log in 0..self.logs.count() {
            self.deliver(log, event());
        }
    }

    /// Call this when code outside the logs has released a buffer, or found none.
    pub(super) fn balance_memory(&self) {
        self.work.notify();
    }

    /// Stops every log cleanly, and waits until all have stopped.
    pub(super) async fn stop(&self) {
        if !self.is_stopping.replace(true) {
            self.deliver_to_all(|| Event::Stop);
            self.work.notify();
        }
        self.stopped.wait().await;
    }

    pub(super) fn is_stopping(&self) -> bool {
        self.is_stopping.get()
    }

    /// The task that collects and carries out the logs' actions. It never ends.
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

    /// Processes completions, then executes the logs' actions. Returns whether work may be left.
    fn collect(&self) -> bool {
        self.take_completions();
        zero_copy::take_news(self);
        self.collect_ready();
        let has_more = memory::balance(self);
        if self.is_stopping.get() && self.logs.are_stopped() {
            self.stopped.notify();
        }
        has_more
    }

    /// Executes the actions of every log that got an event.
    pub(super) fn collect_ready(&self) {
        while let Some(log) = self.logs.take_ready() {
            self.collect_from(log);
        }
    }

    fn collect_from(&self, log: usize) {
        let began = Instant::now();
        let now = self.clock.at(began);
        // The pool is borrowed only inside the closure, because an action may need it.
        let next = || {
            self.logs
                .poll_action(log, now, &mut LogBuffers::new(self, log))
        };
        while let Some(action) = next() {
            self.carry_out(log, now, action);
        }
        while let Some(times) = self.logs.poll_times(log) {
            self.usage
                .slowest
                .borrow_mut()
                .note(self.logs.ids()[log], times);
        }
        self.deadlines.set(log, self.logs.get(log).poll_timeout());
        self.memory
            .note_spare(log, self.logs.get(log).spare_bytes());
        self.logs.note_role(log);
        self.usage.note_shard(log, began);
    }

    fn carry_out(&self, log: usize, now: Time, action: Action) {
        match action {
            Action::Disk(operation) => {
                let mut pool = self.pool.borrow_mut();
                self.disk.borrow_mut().start(log, operation, &mut pool);
            }
            Action::Send {
                connection,
                body,
                parts,
            } => self.send(log, now, connection, &body, parts),
            Action::Reply {
                request,
                body,
                part,
            } => self.reply(log, request, body, part),
            Action::Dial { peer } => self.dials.request(log, Target::Member(peer)),
            Action::DialStar { peer, address } => {
                self.dials.request(log, Target::Star(peer, address))
            }
            Action::Close { connection, code } => {
                if let Some(connection) = self.connections.get(connection) {
                    // The log has dropped the connection and must get no more events from it.
                    connection.attached_logs.borrow_mut().remove(&log);
                    connection.refuse(code, [0, 0], 0, self.logs.ids()[log]);
                    connection.close_after_queue(self.close_deadline());
                }
            }
            Action::Release(buffer) => self.pool.borrow_mut().release(buffer),
            Action::Log(notice) => log_notice(&notice),
            Action::Stopped => self.logs.note_stopped(log),
        }
    }

    fn send(&self, log: usize, now: Time, connection: ConnectionId, body: &Body, parts: Vec<Part>) {
        if let Some(connection) = self.connections.get(connection) {
            let began = Instant::now();
            let payload: usize = parts.iter().map(|part| part.len).sum();
            let head = body.encode(
                self.shortcuts.label(&connection),
                self.logs.ids()[log],
                payload,
            );
            let bytes = head.len() + payload;
            let is_copied =
                self.shortcuts
                    .send(&connection, body, &head, &parts, &self.pool.borrow());
            if !is_copied {
                let pool = &mut self.pool.borrow_mut();
                connection.send_parts(head, parts, Some(Recipient::Log(log)), pool);
            } else if payload > 0 {
                // The log's actions are being collected, so this needs no visit.
                let sent = Event::Sent {
                    connection: connection.id,
                    bytes: payload,
                };
                self.logs
                    .handle(log, now, sent, &mut LogBuffers::new(self, log));
            }
            self.usage.note_sent(log, &connection, bytes, began);
        }
    }

    fn reply(&self, log: usize, request: Request, body: Body, part: Option<Part>) {
        if matches!(&body, Body::Error(error) if error.code == Code::Overloaded.number()) {
            self.usage.note_overload(log);
        }
        let home = connections::home_of(request.connection);
        if home != self.index {
            return handoff::answer(self, home, log, request, body, part);
        }
        if let Some(connection) = self.connections.get(request.connection)
            && connection.note_answer(request.correlation, &body)
        {
            let id = self.logs.ids()[log];
            let Some(part) = part else {
                return connection.send_body(body, request.correlation, id);
            };
            let (head, parts) = (body.encode(request.correlation, id, part.len), vec![part]);
            let recipient = Some(Recipient::Log(log));
            connection.send_parts(head, parts, recipient, &mut self.pool.borrow_mut());
        }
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
                handoff::report_sent(self, connection, owner, log, bytes)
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

    /// Tells the logs that the handshake with a peer was refused, by either side.
    pub(super) fn notify_refused(&self, peer: NodeId, why: Refused) {
        self.deliver_to_all(|| Event::PeerRefused { peer, why });
    }

    /// When a connection that begins to close now must be closed.
    pub(super) fn close_deadline(&self) -> Time {
        self.clock.now().plus_us(limits::HANDSHAKE_MS * 1000)
    }
}

/// Passes events to one log, all with the same time. Drop it before an await, and before another
/// visit begins.
pub(super) struct Visit<'a> {
    core: &'a Core,
    pub(super) log: usize,
    began: Instant,
    now: Time,
}

impl Visit<'_> {
    pub(super) fn deliver(&self, event: Event) {
        let Visit { core, log, now, .. } = *self;
        if matches!(event, Event::Disk { .. }) {
            core.memory.note_disk_use(log, now);
        }
        let buffers = &mut LogBuffers::new(core, log);
        core.logs.handle(log, now, event, buffers);
    }
}

impl Drop for Visit<'_> {
    fn drop(&mut self) {
        self.core.usage.note_shard(self.log, self.began);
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
