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
use millrace_wire::types::{ConnectionId, Epoch, LogId, NodeId, Time};
use std::cell::{Cell, Ref, RefCell};
use std::collections::BTreeMap;
use std::sync::Arc;

/// A log's leader, and its epoch if that is open.
pub(crate) type Led = (Option<NodeId>, Option<Epoch>);

/// What has happened to a log since its status was published, at most.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Change {
    Time,
    Event,
    Role,
}

/// The logs that one core owns. None is ever removed.
#[derive(Default)]
pub(crate) struct Logs {
    ids: RefCell<Vec<LogId>>,
    indexes: RefCell<BTreeMap<LogId, usize>>,
    /// In the order of `ids`.
    entries: RefCell<Vec<Entry>>,
    /// The logs that got an event since their actions were last collected.
    ready: RefCell<Turns>,
    /// A log's role or leader has changed since the status was last published.
    has_news: Cell<bool>,
}

struct Entry {
    /// Boxed, so that a growing list moves no log.
    log: Box<ReplicatedLog>,
    /// What `note_role` saw last.
    role: (Role, Led),
    is_stopped: bool,
    /// The status that was published last.
    status: Option<Arc<LogStatus>>,
    change: Change,
}

impl Logs {
    /// Returns the log's index. It starts out ready, because its recovery begins without an event.
    pub(super) fn add(&self, id: LogId, log: ReplicatedLog) -> usize {
        let index = self.count();
        self.ids.borrow_mut().push(id);
        self.indexes.borrow_mut().insert(id, index);
        self.entries.borrow_mut().push(Entry {
            log: Box::new(log),
            role: (Role::Recovering, (None, None)),
            is_stopped: false,
            status: None,
            change: Change::Role,
        });
        self.ready.borrow_mut().push(index);
        self.has_news.set(true);
        index
    }

    /// Puts a new log in the place of a closed one.
    pub(super) fn replace(&self, log: usize, new: ReplicatedLog) {
        *self.entries.borrow_mut()[log].log = new;
        self.ready.borrow_mut().push(log);
    }

    pub(super) fn is_closed(&self, log: usize) -> bool {
        self.get(log).role() == Role::Failed
    }

    pub(crate) fn id(&self, log: usize) -> LogId {
        self.ids.borrow()[log]
    }

    /// Each log's index and id.
    pub(crate) fn ids(&self) -> impl Iterator<Item = (usize, LogId)> {
        (0..self.count()).map(|log| (log, self.id(log)))
    }

    pub(crate) fn count(&self) -> usize {
        self.ids.borrow().len()
    }

    /// `None` if this core does not own the log.
    pub(crate) fn index_of(&self, log: LogId) -> Option<usize> {
        self.indexes.borrow().get(&log).copied()
    }

    /// Lends a log for reading. Drop it before any log gets an event.
    pub(crate) fn get(&self, log: usize) -> Ref<'_, ReplicatedLog> {
        Ref::map(self.entries.borrow(), |entries| &*entries[log].log)
    }

    /// The status of each log, by index. A log with less than the `least` change keeps its last.
    pub(super) fn statuses(
        &self,
        least: Change,
        mut status_of: impl FnMut(usize, &ReplicatedLog) -> LogStatus,
    ) -> Vec<Arc<LogStatus>> {
        let status = |(index, entry): (usize, &mut Entry)| {
            if entry.change >= least {
                (entry.status, entry.change) = (None, Change::Time);
            }
            let renew = || Arc::new(status_of(index, &entry.log));
            entry.status.get_or_insert_with(renew).clone()
        };
        let mut entries = self.entries.borrow_mut();
        entries.iter_mut().enumerate().map(status).collect()
    }

    /// Tells all logs of a stall. Visits to thousands would be the next stall.
    pub(crate) fn note_stall(&self, now: Time, lasted_us: u64) {
        for entry in self.entries.borrow_mut().iter_mut() {
            entry.log.note_stall(now, lasted_us);
        }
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

    /// Ends a visit. Notes as news if a log's role or leader has changed since the last call.
    pub(super) fn note_role(&self, log: usize, now: Time) {
        let entry = &mut self.entries.borrow_mut()[log];
        entry.change = entry.change.max(Change::Event);
        let led = (entry.log.leader(), entry.log.epoch_known_open(now));
        let role = (entry.log.role(), led);
        if std::mem::replace(&mut entry.role, role) != role {
            entry.change = Change::Role;
            self.has_news.set(true);
        }
    }

    /// As of the log's last event. It does not touch the log, so it is quick for thousands.
    pub(super) fn led(&self, log: usize) -> Led {
        self.entries.borrow()[log].role.1
    }

    /// Whether a role or a leader has changed since the status was last published.
    pub(crate) fn has_news(&self) -> bool {
        self.has_news.get()
    }

    pub(super) fn set_news(&self, has_news: bool) {
        self.has_news.set(has_news);
    }

    pub(super) fn note_stopped(&self, log: usize) {
        self.entries.borrow_mut()[log].is_stopped = true;
    }

    pub(super) fn are_stopped(&self) -> bool {
        self.entries.borrow().iter().all(|entry| entry.is_stopped)
    }
}
