//! The sockets of one core. They carry frames, and know no log.
//!
//! Start with `connection.rs`, which sends, and `reader.rs`, which receives.

pub(super) mod arrivals;
pub(super) mod connection;
pub(super) mod connections;
pub(super) mod handshake;
pub(super) mod line_watch;
pub(super) mod reader;
pub(super) mod seats;
pub(super) mod share;
pub(super) mod shortcut;
pub(super) mod throttle;
pub(super) mod traffic;
pub(super) mod zero_copy;

use super::cluster::node::Node;
use crate::reactor::buffers::Pool;
use crate::reactor::event_loop::SharedRing;
use crate::reactor::local::{Clock, Signal};
use arrivals::Places;
use connection::Connection;
use connections::ConnectionTable;
use line_watch::LineWatch;
use millrace_wire::limits::HANDSHAKE_MS;
use millrace_wire::types::Time;
use seats::Seats;
use shortcut::Shortcuts;
use std::cell::RefCell;
use std::rc::Weak;
use std::sync::Arc;
use std::time::Instant;
use throttle::Throttle;
use zero_copy::Sends;

/// What the connections of one core share.
pub(crate) struct Net {
    /// Index of the core among the node's.
    pub(super) index: usize,
    pub(super) node: Arc<Node>,
    pub(super) clock: Clock,
    pub(super) ring: SharedRing,
    /// The same buffers go to the sockets and to the disk.
    pub(super) pool: RefCell<Pool>,
    /// Wakes the task that drives the logs and hands out memory.
    pub(super) work: Signal,
    /// When this was built, just before the port opened.
    pub(super) started: Instant,
    pub(super) connections: ConnectionTable,
    /// The connections on which this core sends grants.
    pub(super) grant_receivers: RefCell<Vec<Weak<Connection>>>,
    /// Those on which it sends or takes the number of logs.
    pub(super) pool_partners: RefCell<Vec<Weak<Connection>>>,
    pub(super) seats: Seats,
    pub(super) shortcuts: Shortcuts,
    pub(super) lines: RefCell<LineWatch>,
    pub(super) throttle: Throttle,
    places: Places,
    zero_copy: Sends,
}

impl Net {
    pub(super) fn new(index: usize, node: Arc<Node>, ring: SharedRing) -> Net {
        Net {
            index,
            clock: node.clock,
            ring,
            pool: RefCell::new(Pool::new(node.core_bytes)),
            work: Signal::default(),
            started: Instant::now(),
            connections: ConnectionTable::default(),
            grant_receivers: RefCell::default(),
            pool_partners: RefCell::default(),
            seats: Seats::default(),
            shortcuts: Shortcuts::new(),
            lines: RefCell::default(),
            throttle: Throttle::default(),
            places: Places::default(),
            zero_copy: Sends::default(),
            node,
        }
    }

    /// Call this when code outside the logs has released a buffer, or found none.
    pub(super) fn balance_memory(&self) {
        self.work.notify();
    }

    /// When a connection that begins to close now must be closed.
    pub(super) fn close_deadline(&self) -> Time {
        self.clock.now().plus_us(HANDSHAKE_MS * 1000)
    }
}
