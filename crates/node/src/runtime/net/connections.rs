//! The table of one core's open connections, and their socket options.
//!
//! Read `connection.rs` for a single connection, and `logs/lifecycle.rs` for its life.

use super::Net;
use super::connection::Connection;

use crate::reactor::socket::Socket;
use millrace_wire::limits;
use millrace_wire::types::{ConnectionId, NodeId};
use socket2::{SockRef, TcpKeepalive};
use std::cell::{Cell, Ref, RefCell};
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::rc::Rc;
use std::time::Duration;

/// The high bits of a connection id hold its core's index, so ids are unique within a node.
/// The low bits count without a check. They last 89 years at 100,000 connections a second.
const HOME_SHIFT: u32 = 48;
/// A connection ends if bytes stay unacknowledged this long: the remote machine is gone.
/// `link.rpc_timeout_ms` applies instead if it is longer.
const USER_TIMEOUT: Duration = Duration::from_secs(10);

/// The open connections of one core.
#[derive(Default)]
pub(crate) struct ConnectionTable {
    by_id: RefCell<BTreeMap<ConnectionId, Rc<Connection>>>,
    /// How many were ever opened. An id is never used twice.
    opened: Cell<u64>,
    /// Bytes queued outside pool buffers, summed over all connections.
    queued_bytes: Rc<Cell<usize>>,
}

impl ConnectionTable {
    /// `None` once the connection has ended.
    pub(crate) fn get(&self, id: ConnectionId) -> Option<Rc<Connection>> {
        self.by_id.borrow().get(&id).cloned()
    }

    /// Lends the table for reading. Drop it before an await.
    pub(crate) fn all(&self) -> Ref<'_, BTreeMap<ConnectionId, Rc<Connection>>> {
        self.by_id.borrow()
    }

    pub(crate) fn remove(&self, id: ConnectionId) {
        self.by_id.borrow_mut().remove(&id);
    }

    pub(crate) fn count(&self) -> usize {
        self.by_id.borrow().len()
    }

    /// Whether a data or control connection with this node is alive.
    pub(crate) fn has_member(&self, peer: NodeId) -> bool {
        let connections = self.by_id.borrow();
        let mut alive = connections.values().filter(|one| !one.is_dead());
        alive.any(|one| one.member() == Some(peer))
    }
}

/// The index of the core that has a connection's socket.
pub(crate) fn home_of(connection: ConnectionId) -> usize {
    (connection.0 >> HOME_SHIFT) as usize
}

/// Registers a new connection.
pub(crate) fn add(net: &Net, socket: Socket, address: SocketAddr) -> Rc<Connection> {
    tune(net, &socket);
    let table = &net.connections;
    let deadline = net.clock.now().plus_us(limits::HANDSHAKE_MS * 1000);
    table.opened.update(|opened| opened + 1);
    let id = ConnectionId((net.index as u64) << HOME_SHIFT | table.opened.get());
    let connection = Connection::new(id, address, socket, deadline, table.queued_bytes.clone());
    let connection = Rc::new(connection);
    table.by_id.borrow_mut().insert(id, connection.clone());
    connection
}

pub(crate) fn user_timeout(net: &Net) -> Duration {
    USER_TIMEOUT.max(Duration::from_millis(net.node.config.link.rpc_timeout_ms))
}

/// Sets the socket options common to all connections.
fn tune(net: &Net, socket: &Socket) {
    let user_timeout = user_timeout(net);
    let socket = SockRef::from(socket);
    let keepalive = TcpKeepalive::new()
        .with_time(user_timeout)
        .with_interval(user_timeout / 4);
    let set = socket
        .set_tcp_nodelay(true)
        .and_then(|()| socket.set_tcp_user_timeout(Some(user_timeout)))
        .and_then(|()| socket.set_tcp_keepalive(&keepalive));
    if let Err(error) = set {
        tracing::debug!(%error, "an option of a connection could not be set");
    }
}
