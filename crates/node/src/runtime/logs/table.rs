//! The logs of one core, and which of them have actions to collect.
//!
//! The core names a log by its *index*: its position among the core's logs. Anyone may read a log,
//! but a log changes only here. So every event is followed by a visit of `driver.rs`, and an idle
//! log is never visited: a thousand idle logs cost a busy one nothing.

use super::memory::LogBuffers;
use millrace_engine::shard::{Action, BlockTimes, Event, LogStatus, Pulses, ReplicatedLog, Role};
use millrace_engine::star::change;
use millrace_wire::summary::Summary;
use millrace_wire::topology::Version;
use millrace_wire::types::schedule::Turns;
use millrace_wire::types::{ConnectionId, LogId, NodeId, Time};
use std::cell::{Cell, Ref, RefCell};
use std::collections::BTreeMap;

/// The logs that one core owns. The set is fixed at the start.
pub(crate) struct Logs {
    ids: Vec<LogId>,
    indexes: BTreeMap<LogId, usize>,
    /// In the order of `ids`.
    entries: RefCell<Vec<Entry>>,
    /// The logs that got an event since their actions were last collected.
    ready: RefCell<Turns>,
    /// A log's role or leader has changed since the status was last published.
    has_news: Cell<bool>,
}

struct Entry {
    log: ReplicatedLog,
    /// The role and the leader that `note_role` saw last.
    role: (Role, Option<NodeId>),
    is_stopped: bool,
}

impl Logs {
    /// Every log starts out ready, because its recovery begins without an event.
    pub(crate) fn new(logs: Vec<(LogId, ReplicatedLog)>) -> Logs {
        let ids: Vec<LogId> = logs.iter().map(|(id, _)| *id).collect();
        let entry = |(_, log)| Entry {
            log,
            role: (Role::Recovering, None),
            is_stopped: false,
        };
        let mut ready = Turns::default();
        (0..ids.len()).for_each(|log| ready.push(log));
        Logs {
            indexes: ids.iter().copied().zip(0..).collect(),
            ids,
            entries: RefCell::new(logs.into_iter().map(entry).collect()),
            ready: RefCell::new(ready),
            has_news: Cell::new(false),
        }
    }

    /// Puts a new log in the place of a closed one.
    pub(super) fn replace(&self, log: usize, new: ReplicatedLog) {
        self.entries.borrow_mut()[log].log = new;
        self.ready.borrow_mut().push(log);
    }

    pub(super) fn is_closed(&self, log: usize) -> bool {
        self.get(log).role() == Role::Failed
    }

    /// The id of each log, by index.
    pub(crate) fn ids(&self) -> &[LogId] {
        &self.ids
    }

    pub(crate) fn count(&self) -> usize {
        self.ids.len()
    }

    /// `None` if this core does not own the log.
    pub(crate) fn index_of(&self, log: LogId) -> Option<usize> {
        self.indexes.get(&log).copied()
    }

    /// Lends a log for reading. Drop it before any log gets an event.
    pub(crate) fn get(&self, log: usize) -> Ref<'_, ReplicatedLog> {
        Ref::map(self.entries.borrow(), |entries| &entries[log].log)
    }

    /// The status of each log, by index.
    pub(super) fn statuses(&self, now: Time) -> Vec<LogStatus> {
        let entries = self.entries.borrow();
        entries.iter().map(|entry| entry.log.status(now)).collect()
    }

    /// Prepares a log for events, and makes it ready.
    pub(super) fn begin_visit(&self, log: usize, now: Time, pulses: &Pulses) {
        self.entries.borrow_mut()[log].log.note_pulses(now, pulses);
        self.ready.borrow_mut().push(log);
    }

    /// Passes an event to a log. The log must be ready, or its actions are being polled.
    pub(super) fn handle(&self, log: usize, now: Time, event: Event, buffers: &mut LogBuffers<'_>) {
        let log = &mut self.entries.borrow_mut()[log].log;
        log.handle(now, event, buffers);
        // The next append then gets the same buffer, which is still in the CPU's cache.
        while let Some(buffer) = log.poll_release() {
            buffers.release(buffer);
        }
    }

    /// See [`ReplicatedLog::take_sent`]. If it returns true, the log need not be ready.
    pub(super) fn take_sent(
        &self,
        log: usize,
        connection: ConnectionId,
        bytes: usize,
        buffers: &mut LogBuffers<'_>,
    ) -> bool {
        let log = &mut self.entries.borrow_mut()[log].log;
        log.take_sent(connection, bytes, buffers)
    }

    /// Takes the next ready log. The caller must poll all of its actions.
    pub(super) fn take_ready(&self) -> Option<usize> {
        self.ready.borrow_mut().pop()
    }

    pub(super) fn poll_action(
        &self,
        log: usize,
        now: Time,
        buffers: &mut LogBuffers<'_>,
    ) -> Option<Action> {
        self.entries.borrow_mut()[log].log.poll_action(now, buffers)
    }

    pub(super) fn poll_times(&self, log: usize) -> Option<BlockTimes> {
        self.entries.borrow_mut()[log].log.poll_times()
    }

    /// A log's summary, if one is due.
    pub(super) fn poll_summary(&self, log: usize, now: Time, is_last: bool) -> Option<Summary> {
        self.entries.borrow_mut()[log]
            .log
            .poll_summary(now, is_last)
    }

    /// Starts a change of the star. The log must be ready, or its actions would wait.
    pub(crate) fn order(
        &self,
        log: usize,
        now: Time,
        order: &change::Order,
    ) -> Result<Version, change::OrderError> {
        self.entries.borrow_mut()[log].log.order(now, order)
    }

    /// Notes as news if a log's role or leader has changed since the last call.
    pub(super) fn note_role(&self, log: usize) {
        let entry = &mut self.entries.borrow_mut()[log];
        let role = (entry.log.role(), entry.log.leader());
        if std::mem::replace(&mut entry.role, role) != role {
            self.has_news.set(true);
        }
    }

    /// Whether a role or a leader has changed since `clear_news`.
    pub(crate) fn has_news(&self) -> bool {
        self.has_news.get()
    }

    pub(super) fn clear_news(&self) {
        self.has_news.set(false);
    }

    pub(super) fn note_stopped(&self, log: usize) {
        self.entries.borrow_mut()[log].is_stopped = true;
    }

    pub(super) fn are_stopped(&self) -> bool {
        self.entries.borrow().iter().all(|entry| entry.is_stopped)
    }
}
