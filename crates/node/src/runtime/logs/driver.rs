//! Passes events to the logs of one core, and carries out their actions.
//!
//! [`Core`] joins the parts that the core's tasks share. Each part owns its state, in the file of
//! its name. Every task sends events through a [`Visit`]. One task collects the logs' actions
//! once per turn of the event loop, so that disk operations and frames go out in batches. No
//! `RefCell` is borrowed across an await. An append goes on to `shard.rs`.

use super::cluster_news::Told;
use super::deadlines::Deadlines;
use super::dials::{Dials, Target};
use super::disk::{Disk, Outcome};
use super::duplicate_ids::DuplicateIds;
use super::handoff::{self, Handoffs, Inboxes};
use super::headroom::Sizes;
use super::memory::{self, LogBuffers, Memory};
use super::pulses::CorePulses;
use super::reopen::Closed;
use super::table::Logs;
use super::usage::Usage;
use crate::reactor::blocking::Blocking;
use crate::reactor::local::{Clock, Signal};
use crate::reactor::stopwatch::Stopwatch;
use crate::reactor::tasks::{is_turn_over, mark_as_vital};
use crate::reactor::timer::{Timer, sleep};
use crate::runtime::cluster::node::Node;
use crate::runtime::net::Net;
use crate::runtime::net::connection::{Connection, Recipient, SendObserver};
use crate::runtime::net::connections::{self};
use crate::runtime::net::zero_copy::{self};
use crate::status::problems::advice;
use millrace_engine::journal::Switch;
use millrace_engine::shard::status::Refused;
use millrace_engine::shard::{Action, CoreTurns, Event, HintBudget, Notice, Part, Request};
use millrace_wire::body::Body;
use millrace_wire::code::Code;
use millrace_wire::message::{Message, Severity};
use millrace_wire::streams::LogKind;
use millrace_wire::types::{ConnectionId, NodeId, Time};
use std::cell::{Cell, RefCell};
use std::future::poll_fn;
use std::pin::Pin;
use std::rc::Rc;
use std::sync::Arc;
use std::task::Poll;

/// So many logs act at least, before other tasks get a turn.
const LOGS_PER_TURN: usize = 64;

/// The name of a log that holds no stream, or has not read its tag yet.
pub(crate) const FREE: &str = "(free)";

/// What the tasks of one executor share.
pub(crate) struct Core {
    /// Index of this core among the node's.
    pub(crate) index: usize,
    pub(crate) node: Arc<Node>,
    pub(crate) clock: Clock,
    pub(crate) net: Rc<Net>,

    // The logs, and what they need from the machine.
    pub(crate) logs: Logs,
    pub(crate) deadlines: Deadlines,
    pub(crate) disk: RefCell<Disk>,
    pub(super) memory: Memory,
    pub(super) closed: Closed,
    pub(crate) hint_budget: HintBudget,
    pub(super) sizes: RefCell<Sizes>,
    pub(super) turns: CoreTurns,
    pub(crate) journal: Option<Switch>,
    /// The tasks that hand file operations to blocking threads.
    pub(super) file_tasks: Cell<usize>,

    // What the logs need from other cores and other nodes.
    pub(crate) handoffs: Handoffs,
    pub(crate) dials: Dials,
    pub(crate) pulses: CorePulses,
    pub(crate) told: Told,

    // What operators see.
    pub(crate) usage: Usage,
    pub(super) duplicate_ids: DuplicateIds,

    is_stopping: Cell<bool>,
    /// Signalled when every log has stopped.
    stopped: Signal,
}

impl Core {
    pub(crate) fn new(net: Net, inboxes: Inboxes, disk: Disk, journal: Option<Switch>) -> Core {
        let node = net.node.clone();
        let nodes = node.members.nodes(&node.config).len();
        Core {
            index: net.index,
            clock: net.clock,
            net: Rc::new(net),
            deadlines: Deadlines::default(),
            disk: RefCell::new(disk),
            memory: Memory::new(node.core_bytes, nodes),
            closed: Closed::default(),
            hint_budget: HintBudget::default(),
            sizes: RefCell::default(),
            turns: CoreTurns::default(),
            file_tasks: Cell::new(0),
            journal,
            handoffs: Handoffs::new(inboxes),
            dials: Dials::default(),
            pulses: CorePulses::new(),
            told: Told::default(),
            usage: Usage::default(),
            duplicate_ids: DuplicateIds::default(),
            is_stopping: Cell::new(false),
            stopped: Signal::default(),
            node,
            logs: Logs::default(),
        }
    }

    /// Passes an event to a log. The resulting actions are carried out later, by `collect`.
    pub(crate) fn deliver(&self, log: usize, event: Event) {
        self.visit(log).deliver(event);
    }

    /// Begins to pass any number of events to a log.
    pub(crate) fn visit(&self, log: usize) -> Visit<'_> {
        let (began, now) = (Stopwatch::start(), self.clock.now());
        self.logs.begin_visit(log, now, &self.pulses.received());
        self.net.work.notify();
        Visit {
            core: self,
            log,
            began,
            now,
        }
    }

    /// Passes an event to every log of this core.
    pub(crate) fn deliver_to_all(&self, event: impl Fn() -> Event) {
        for log in 0..self.logs.count() {
            self.deliver(log, event());
        }
    }

    /// Stops every log cleanly, and waits until all have stopped.
    pub(crate) async fn stop(&self) {
        if !self.is_stopping.replace(true) {
            self.deliver_to_all(|| Event::Stop);
            self.net.work.notify();
        }
        self.stopped.wait().await;
    }

    pub(crate) fn is_stopping(&self) -> bool {
        self.is_stopping.get()
    }

    /// The task that collects and carries out the logs' actions. It never ends.
    pub(crate) async fn run_actions(self: Rc<Core>) {
        mark_as_vital();
        let waker = poll_fn(|context| Poll::Ready(context.waker().clone())).await;
        self.net.ring.borrow_mut().wake_on_transfers(waker);
        let mut alarm: Option<(Time, Timer)> = None;
        poll_fn(|context| {
            // This run does all work that is announced during it.
            self.net.work.forget_waiters();
            let has_more = self.collect();
            let due = self.disk.borrow_mut().poll_journal(|| self.clock.now());
            if due != alarm.as_ref().map(|it| it.0) {
                alarm = due.map(|at| (at, sleep(self.clock.until(at))));
            }
            let has_rung = alarm.take_if(|it| Pin::new(&mut it.1).poll(context).is_ready());
            if has_more || has_rung.is_some() {
                context.waker().wake_by_ref();
            } else {
                self.net.work.register(context.waker());
            }
            Poll::Pending
        })
        .await
    }

    /// Processes completions, then executes the logs' actions. Returns whether work may be left.
    fn collect(&self) -> bool {
        self.take_completions();
        zero_copy::take_news(&self.net);
        let mut ready = std::iter::from_fn(|| self.logs.take_ready()).enumerate();
        let is_cut_short = ready.any(|(done, log)| {
            self.collect_from(log);
            done >= LOGS_PER_TURN && is_turn_over()
        });
        let has_more = memory::balance(self) || is_cut_short;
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
        let (began, now) = (Stopwatch::start(), self.clock.now());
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
                .note(self.logs.id(log), times);
        }
        self.deadlines.set(log, self.logs.get(log).poll_timeout());
        self.memory
            .note_spare(log, self.logs.get(log).spare_bytes());
        let is_urgent = self.logs.get(log).is_packing_urgent();
        self.disk.borrow_mut().set_packing_urgent(log, is_urgent);
        self.logs.note_role(log, now);
        self.usage.note_shard(log, began);
    }

    fn carry_out(&self, log: usize, now: Time, action: Action) {
        match action {
            Action::Disk(operation) => {
                let mut pool = self.net.pool.borrow_mut();
                self.disk.borrow_mut().start(now, log, operation, &mut pool);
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
                if let Some(connection) = self.net.connections.get(connection) {
                    // The log has dropped the connection and must get no more events from it.
                    connection.attached_logs.borrow_mut().remove(&log);
                    connection.refuse(code, [0, 0], 0, self.logs.id(log));
                    connection.close_after_queue(self.net.close_deadline());
                }
            }
            Action::Release(buffer) => self.net.pool.borrow_mut().release(buffer),
            Action::Log(notice) => {
                if notice.message == Message::LogClosed {
                    self.closed.note(log, now);
                }
                self.log_notice(log, &notice);
            }
            Action::Stopped => self.logs.note_stopped(log),
        }
    }

    fn send(&self, log: usize, now: Time, connection: ConnectionId, body: &Body, parts: Vec<Part>) {
        if let Some(connection) = self.net.connections.get(connection) {
            let began = Stopwatch::start();
            let payload: usize = parts.iter().map(|part| part.len).sum();
            let head = body.encode(
                self.net.shortcuts.label(&connection),
                self.logs.id(log),
                payload,
            );
            let bytes = head.len() + payload;
            let is_copied =
                self.net
                    .shortcuts
                    .send(&connection, body, &head, &parts, &self.net.pool.borrow());
            if !is_copied {
                let pool = &mut self.net.pool.borrow_mut();
                connection.send_parts(head, parts, Some(Recipient::Log(log)), pool);
            } else if payload > 0 && !self.takes_sent(log, connection.id, payload) {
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

    /// Tells a log of a sent payload, if that gives it no work.
    fn takes_sent(&self, log: usize, connection: ConnectionId, bytes: usize) -> bool {
        let buffers = &mut LogBuffers::new(self, log);
        self.logs.take_sent(log, connection, bytes, buffers)
    }

    fn reply(&self, log: usize, request: Request, body: Body, part: Option<Part>) {
        if matches!(&body, Body::Error(error) if error.code == Code::Overloaded.number()) {
            self.usage.note_overload(log);
        }
        let home = connections::home_of(request.connection);
        if home != self.index {
            return handoff::answer(self, home, log, request, body, part);
        }
        if let Some(connection) = self.net.connections.get(request.connection)
            && connection.note_answer(request.correlation, &body)
        {
            let id = self.logs.id(log);
            let Some(part) = part else {
                return connection.send_body(body, request.correlation, id);
            };
            let (head, parts) = (body.encode(request.correlation, id, part.len), vec![part]);
            let recipient = Some(Recipient::Log(log));
            connection.send_parts(head, parts, recipient, &mut self.net.pool.borrow_mut());
        }
    }

    fn take_completions(&self) {
        loop {
            let done = {
                let mut pool = self.net.pool.borrow_mut();
                self.disk
                    .borrow_mut()
                    .completed(|| self.clock.now(), &mut pool)
            };
            let Some(done) = done else { return };
            let (ticket, result) = (done.ticket, done.result);
            self.deliver(done.log, Event::Disk { ticket, result });
        }
    }

    /// What log lines call a log: `orders/3`, or else its folder.
    pub(crate) fn name_of(&self, log: usize) -> String {
        let (id, label) = (self.logs.id(log), self.logs.get(log).label());
        match (self.node.config.cluster.kind_of(id), label) {
            (LogKind::Pool, Some(label)) => format!("{}/{}", label.name, label.shard),
            (LogKind::Catalog, _) => "(list of streams)".to_owned(),
            (LogKind::Pool, None) if !self.logs.is_closed(log) => FREE.to_owned(),
            _ => id.to_string(),
        }
    }

    /// Writes a line for operators. The elections of a free log are of no interest.
    fn log_notice(&self, log: usize, notice: &Notice) {
        let text = advice::of_notice(notice);
        let (id, log) = (notice.message.name(), self.name_of(log));
        let is_routine = matches!(
            notice.message,
            Message::ElectionBegins
                | Message::LinkDisconnected
                | Message::EpochLost
                | Message::MajorityLost
        ) || notice.message.severity() == Severity::Info;
        match notice.message.severity() {
            _ if is_routine && log == FREE => tracing::debug!(id, %log, "{text}"),
            Severity::Info => tracing::info!(id, %log, "{text}"),
            Severity::Warn => tracing::warn!(id, %log, "{text}"),
            Severity::Error => tracing::error!(id, %log, "{text}"),
        }
    }

    /// The threads that run this core's blocking work.
    pub(crate) fn blocking(&self) -> &Blocking {
        &self.node.blocking[self.index]
    }

    /// A blocking thread has carried out a request.
    pub(crate) fn disk_finished(&self, outcome: Outcome) {
        let done = self.disk.borrow_mut().finished(outcome);
        let (ticket, result) = (done.ticket, done.result);
        self.deliver(done.log, Event::Disk { ticket, result });
    }

    /// Tells the logs that the handshake with a peer was refused, by either side.
    pub(crate) fn notify_refused(&self, peer: NodeId, why: Refused) {
        self.deliver_to_all(|| Event::PeerRefused { peer, why });
    }
}

impl SendObserver for Core {
    fn payload_sent(&self, connection: ConnectionId, recipient: Recipient, bytes: usize) {
        match recipient {
            Recipient::Log(log) if self.takes_sent(log, connection, bytes) => {}
            Recipient::Log(log) => self.deliver(log, Event::Sent { connection, bytes }),
            Recipient::Owner(owner, log) => {
                handoff::report_sent(self, connection, owner, log, bytes)
            }
        }
    }

    fn socket_written(&self, connection: &Connection, began: Stopwatch) {
        self.usage.note_socket_write(connection, began);
    }
}

/// Passes events to one log, all with the same time. Drop it before an await, and before another
/// visit begins.
pub(crate) struct Visit<'a> {
    core: &'a Core,
    pub(crate) log: usize,
    began: Stopwatch,
    now: Time,
}

impl Visit<'_> {
    pub(crate) fn deliver(&self, event: Event) {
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
