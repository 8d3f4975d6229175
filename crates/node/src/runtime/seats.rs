//! Which accepted connections a core keeps when there are too many.
//!
//! A client needs one of `node.max_clients` *seats* to append or read. If none is free, the client
//! that has been idle longest gives up its seat. Every other accepted connection is a *guest*: it
//! has not identified itself yet, or it only asks about the cluster, as an operator's commands do.
//! A new guest evicts the oldest one if need be, so operators always get in. Nodes are neither.
//! Read `server.rs` first.

use super::connection::Connection;
use super::driver::Core;
use crate::reactor::timer::sleep;
use millrace_wire::limits;
use millrace_wire::types::ConnectionId;
use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::time::Duration;

/// Interval and number of waits for evicted connections to close.
const CLOSE_WAIT: Duration = Duration::from_millis(1);
const CLOSE_WAITS_MAX: usize = 100;

/// The clients and guests of one core.
#[derive(Debug, Default)]
pub(super) struct Seats {
    taken: Cell<usize>,
    /// The oldest first.
    guests: RefCell<BTreeSet<ConnectionId>>,
}

impl Seats {
    pub(super) fn add_guest(&self, connection: &Connection) {
        self.leave(connection);
        self.guests.borrow_mut().insert(connection.id);
    }

    /// The connection is no longer a client or a guest.
    pub(super) fn leave(&self, connection: &Connection) {
        if connection.is_seated.take() {
            self.taken.update(|taken| taken - 1);
        }
        self.guests.borrow_mut().remove(&connection.id);
    }
}

/// Seats a client if a seat is free. The connections of a large star may leave fewer files than
/// there are seats.
pub(super) fn take_free(core: &Core, connection: &Connection) -> bool {
    let (seats, most) = (&core.seats, core.node.connections);
    let lasting = core.connections.count() - seats.guests.borrow().len();
    let is_free = seats.taken.get() < most.clients && lasting + most.guests < most.files;
    if is_free {
        seats.leave(connection);
        seats.taken.update(|taken| taken + 1);
        connection.is_seated.set(true);
    }
    is_free
}

/// Seats a client unless it has a seat, at the cost of an idle one if need be.
pub(super) fn take(core: &Core, connection: &Connection) -> bool {
    if connection.is_seated.get() || take_free(core, connection) {
        return true;
    }
    let now = core.clock.now();
    let idlest = {
        let connections = core.connections.all();
        let idle = connections.values().filter(|one| {
            let has_rested = now.since_us(one.heard_at.get()) >= limits::IDLE_CLIENT_MS * 1000;
            one.is_seated.get() && has_rested && one.is_idle()
        });
        idle.min_by_key(|one| one.heard_at.get()).cloned()
    };
    if let Some(idlest) = idlest {
        core.seats.add_guest(&idlest);
        idlest.kill();
    }
    take_free(core, connection)
}

/// Finds room for one more guest; false if there is none. Evicted guests keep their room until they
/// have closed, so this may wait.
pub(super) async fn make_room(core: &Core) -> bool {
    let (seats, most) = (&core.seats, core.node.connections);
    // How many are over a limit, the new one included.
    let excess = || {
        let accepted = seats.taken.get() + seats.guests.borrow().len() + 1;
        let all = core.connections.count() + 1;
        let excess = accepted.saturating_sub(most.clients + most.guests);
        excess.max(all.saturating_sub(most.files))
    };
    for _ in 0..CLOSE_WAITS_MAX {
        if excess() <= limits::CORE_CONNECTIONS_ENDING {
            break;
        }
        sleep(CLOSE_WAIT).await;
    }
    if !(1..=limits::CORE_CONNECTIONS_ENDING).contains(&excess()) {
        return excess() == 0;
    }
    let (guests, connections) = (seats.guests.borrow(), core.connections.all());
    let mut guests = guests.iter().map(|id| &connections[id]);
    let oldest = guests.find(|guest| !guest.is_dead());
    oldest.inspect(|guest| guest.kill()).is_some()
}
