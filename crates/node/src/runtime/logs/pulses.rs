//! Sends and receives the pulses of one core.
//!
//! A core with many logs sends one *pulse* on each control connection. Idle logs count pulses as
//! heartbeats, so they cost almost nothing. `link/pulses.rs` has the rules; this file has the
//! connections. `housekeeping.rs` calls [`send`] at intervals.

use super::driver::Core;
use crate::runtime::net::connection::Connection;
use millrace_engine::shard::{Event, Pulses};
use millrace_wire::body::Pulse;
use millrace_wire::limits;
use millrace_wire::types::{ConnectionId, Time};
use std::cell::{Ref, RefCell};
use std::rc::Rc;

/// The pulses that a core has received, and the connections on which it may send some.
pub(crate) struct CorePulses {
    received: RefCell<Pulses>,
    carriers: RefCell<Vec<Rc<Connection>>>,
}

impl CorePulses {
    pub(crate) fn new() -> CorePulses {
        CorePulses {
            received: RefCell::new(Pulses::new(limits::HEARTBEAT_MS * 1000)),
            carriers: RefCell::default(),
        }
    }

    /// Adds a control connection, unless it is known. It is dropped once it ends.
    pub(crate) fn add_carrier(&self, connection: &Rc<Connection>) {
        let mut carriers = self.carriers.borrow_mut();
        if carriers.iter().all(|it| it.id != connection.id) {
            carriers.push(connection.clone());
        }
    }

    pub(crate) fn note_received(&self, now: Time, connection: ConnectionId) {
        self.received.borrow_mut().hear(now, connection);
    }

    /// Any frame stands in for the pulses that wait behind it. Otherwise a backlog would wake all
    /// logs, and their heartbeats would keep it up.
    pub(crate) fn note_frame(&self, now: Time, connection: ConnectionId) {
        if self.received().comes_on(connection) {
            self.note_received(now, connection);
        }
    }

    /// A log reads this before each event, so a pulse itself wakes no log.
    pub(crate) fn received(&self) -> Ref<'_, Pulses> {
        self.received.borrow()
    }

    pub(crate) fn forget(&self, connection: ConnectionId) {
        self.received.borrow_mut().forget(connection);
    }
}

/// Sends the pulses that are needed.
pub(crate) fn send(core: &Core) {
    let CorePulses { received, carriers } = &core.pulses;
    let is_crowded = core.logs.count() > limits::CROWDED_LOGS;
    carriers.borrow_mut().retain(|connection| {
        let needs_one = is_crowded || received.borrow().comes_on(connection.id);
        if needs_one && !connection.is_ending() {
            connection.send_body(Pulse {}, 0, core.node.no_log());
        }
        !connection.is_ending()
    });
}

/// Wakes the logs whose pulses have ceased.
pub(crate) fn report_silence(core: &Core) {
    let mut received = core.pulses.received.borrow_mut();
    let timeout_us = core.node.config.cluster.election_timeout_ms * 1000;
    received.fit(core.logs.count(), timeout_us);
    let silent = received.take_silent(core.clock.now());
    drop(received);
    for connection in silent
        .into_iter()
        .filter_map(|id| core.net.connections.get(id))
    {
        for log in connection.attached_logs.borrow().iter() {
            core.deliver(*log, Event::Timer);
        }
    }
}
