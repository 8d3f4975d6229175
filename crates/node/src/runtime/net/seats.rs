//! Which accepted connections a core keeps when there are too many.
//!
//! A client needs one of `node.max_clients` *seats* to append or read. If none is free, the client
//! that has been idle longest gives up its seat. Every other accepted connection is a *guest*: it
//! has not identified itself yet, or it only asks about the cluster, as an operator's commands do.
//! A new guest evicts the oldest one if need be, so operators always get in. Nodes are neither.
//!
//! A client that finds no seat may *stand*: it stays a guest, and may do anything but read a log
//! through. So clients that keep their seats busy stop no append. Read `server.rs` first.

use super::Net;
use super::connection::Connection;
use millrace_wire::message::Message;
use std::sync::atomic::Ordering;

use crate::reactor::timer::sleep;
use millrace_wire::body::Body;
use millrace_wire::limits;
use millrace_wire::types::{ConnectionId, Time};
use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::time::Duration;

/// Interval and number of waits for evicted connections to close.
const CLOSE_WAIT: Duration = Duration::from_millis(1);
const CLOSE_WAITS_MAX: usize = 100;
/// Pause after a failed search for an idle client, which visits every connection.
const SEARCH_PAUSE_US: u64 = 100_000;

/// The clients and guests of one core.
#[derive(Debug, Default)]
pub(crate) struct Seats {
    taken: Cell<usize>,
    /// The oldest first.
    guests: RefCell<BTreeSet<ConnectionId>>,
    /// The guests that stand.
    standing: RefCell<BTreeSet<ConnectionId>>,
    /// The connections with other nodes.
    peers: RefCell<BTreeSet<ConnectionId>>,
    /// When a search for an idle client last failed.
    lacked_at: Cell<Option<Time>>,
}

impl Seats {
    pub(crate) fn add_guest(&self, connection: &Connection) {
        self.leave(connection);
        self.guests.borrow_mut().insert(connection.id);
    }

    /// The connection is no longer a client or a guest.
    pub(crate) fn leave(&self, connection: &Connection) {
        if connection.is_seated.take() {
            self.taken.update(|taken| taken - 1);
        }
        self.guests.borrow_mut().remove(&connection.id);
        self.standing.borrow_mut().remove(&connection.id);
    }

    fn has_lacked_within(&self, us: u64, now: Time) -> bool {
        self.lacked_at.get().is_some_and(|at| now.since_us(at) < us)
    }
}

/// The connection has turned out to be with another node.
pub(crate) fn add_peer(net: &Net, connection: &Connection) {
    net.seats.leave(connection);
    if net.seats.peers.borrow_mut().insert(connection.id) {
        net.node.peer_connections.fetch_add(1, Ordering::Relaxed);
    }
}

/// Forgets a connection of any kind that has ended.
pub(crate) fn remove(net: &Net, connection: &Connection) {
    net.seats.leave(connection);
    if net.seats.peers.borrow_mut().remove(&connection.id) {
        net.node.peer_connections.fetch_sub(1, Ordering::Relaxed);
    }
}

/// The descriptors that count against this core's share. All cores bear the connections with nodes
/// in equal parts, because every core of a peer dials core 0.
fn files_charged(net: &Net) -> usize {
    let own = net.connections.count() - net.seats.peers.borrow().len();
    let of_peers = net.node.peer_connections.load(Ordering::Relaxed);
    own + of_peers.div_ceil(net.node.config.cores.count)
}

/// The connections of a large star may leave fewer files than there are seats.
fn has_free(net: &Net) -> bool {
    let (seats, most) = (&net.seats, net.node.connections());
    let lasting = files_charged(net) - seats.guests.borrow().len();
    seats.taken.get() < most.clients && lasting + most.guests < most.files
}

/// The number of seated clients, if a new client would find no seat.
pub(crate) fn taken_if_full(net: &Net) -> Option<usize> {
    if has_free(net) {
        return None;
    }
    let (seats, connections) = (&net.seats, net.connections.all());
    let mut seated = connections.values().filter(|one| one.is_seated.get());
    // A client that polls is idle most of the time, but never long enough to lose its seat.
    let has_lacked = seats.has_lacked_within(limits::SHORTAGE_SHOWN_MS * 1000, net.clock.now());
    (has_lacked || seated.all(|one| !one.is_idle())).then(|| seats.taken.get())
}

/// Seats a client if a seat is free.
pub(crate) fn take_free(net: &Net, connection: &Connection) -> bool {
    let (seats, is_free) = (&net.seats, has_free(net));
    if is_free {
        seats.leave(connection);
        seats.taken.update(|taken| taken + 1);
        connection.is_seated.set(true);
    }
    is_free
}

/// Whether a client may make this request of a log: with a seat, or standing.
pub(crate) fn admit(net: &Net, connection: &Connection, request: &Body) -> bool {
    if take(net, connection) {
        return true;
    }
    let may_stand = match request {
        // A producer looks up its stream and a log's ends in this way.
        Body::Read(read) => read.wait_ms == 0 && read.max_bytes <= 1,
        Body::Blocks(_) | Body::Find(_) => false,
        _ => true,
    };
    if may_stand {
        stand(net, connection);
    }
    may_stand
}

/// At most half of the guests stand, so that the others have the time to identify themselves.
fn stand(net: &Net, connection: &Connection) {
    let mut standing = net.seats.standing.borrow_mut();
    if !standing.contains(&connection.id)
        && standing.len() >= net.node.connections().guests / 2
        && let Some(oldest) = standing.pop_first()
    {
        net.connections.all()[&oldest].kill();
        note_full(net);
    }
    standing.insert(connection.id);
}

/// Seats a client unless it has a seat, at the cost of an idle one if need be.
fn take(net: &Net, connection: &Connection) -> bool {
    if connection.is_seated.get() || take_free(net, connection) {
        return true;
    }
    let now = net.clock.now();
    if net.seats.has_lacked_within(SEARCH_PAUSE_US, now) {
        return false;
    }
    let idlest = {
        let connections = net.connections.all();
        let idle = connections.values().filter(|one| {
            let has_rested = now.since_us(one.heard_at.get()) >= limits::IDLE_CLIENT_MS * 1000;
            one.is_seated.get() && has_rested && one.is_idle()
        });
        idle.min_by_key(|one| one.heard_at.get()).cloned()
    };
    if let Some(idlest) = idlest {
        net.seats.add_guest(&idlest);
        idlest.kill();
    } else {
        net.seats.lacked_at.set(Some(now));
    }
    take_free(net, connection)
}

/// Finds room for one more guest; false if there is none. Evicted guests keep their room until they
/// have closed, so this may wait.
pub(crate) async fn make_room(net: &Net) -> bool {
    let (seats, most) = (&net.seats, net.node.connections());
    // How many are over a limit, the new one included.
    let excess = || {
        let accepted = seats.taken.get() + seats.guests.borrow().len() + 1;
        let all = files_charged(net) + 1;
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
    let (guests, connections) = (seats.guests.borrow(), net.connections.all());
    let mut guests = guests.iter().map(|id| &connections[id]);
    let oldest = guests.find(|guest| !guest.is_dead());
    oldest.inspect(|guest| guest.kill()).is_some()
}

/// Records a refused client. Periodically logs the count since the last log line.
pub(crate) fn note_full(net: &Net) {
    net.node.counters.refused.fetch_add(1, Ordering::Relaxed);
    let Some(refused) = net.throttle.count_over_limit(net.clock.now()) else {
        return;
    };
    let message = Message::ConnectionsFull;
    let (id, most) = (message.name(), net.node.connections().clients);
    let fix = message.fix();
    let core = net.index;
    tracing::warn!(id, core, most, refused, "{}; fix: {fix}", message.meaning());
}
