//! The connections of one core, from their first byte to their end.
//!
//! Every connection, dialed or accepted, passes [`open`], then [`identify`] once its other end is
//! known, and [`end`]. Only `open` and `end` change the table, so a connection that is in it still
//! counts against the limits. Read `connection.rs` for a single connection.

use super::connection::{Connection, Kind, Recipient, write_all};
use super::driver::Core;
use super::reader::{ReadError, Reader};
use super::{handoff, throttle, zero_copy};
use crate::reactor::socket::Socket;
use crate::reactor::tasks::spawn;
use millrace_engine::shard::Event;
use millrace_wire::code::Code;
use millrace_wire::limits;
use millrace_wire::types::{ConnectionId, LogId, NodeId};
use socket2::{SockRef, TcpKeepalive};
use std::cell::{Cell, Ref, RefCell};
use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::net::SocketAddr;
use std::rc::Rc;
use std::sync::atomic::Ordering;
use std::time::Duration;

/// The high bits of a connection id hold its core's index, so ids are unique within a node.
const HOME_SHIFT: u32 = 48;
/// A connection ends if bytes stay unacknowledged this long: the remote machine is gone.
/// `link.rpc_timeout_ms` applies instead if it is longer.
const USER_TIMEOUT: Duration = Duration::from_secs(10);

/// The open connections of one core.
#[derive(Default)]
pub(super) struct ConnectionTable {
    by_id: RefCell<BTreeMap<ConnectionId, Rc<Connection>>>,
    /// How many were ever opened. An id is never used twice.
    opened: Cell<u64>,
    /// Bytes queued outside pool buffers, summed over all connections.
    queued_bytes: Rc<Cell<usize>>,
}

impl ConnectionTable {
    /// `None` once the connection has ended.
    pub(super) fn get(&self, id: ConnectionId) -> Option<Rc<Connection>> {
        self.by_id.borrow().get(&id).cloned()
    }

    /// Lends the table for reading. Drop it before an await.
    pub(super) fn all(&self) -> Ref<'_, BTreeMap<ConnectionId, Rc<Connection>>> {
        self.by_id.borrow()
    }

    pub(super) fn count(&self) -> usize {
        self.by_id.borrow().len()
    }

    /// Whether a data or control connection with this node is alive.
    pub(super) fn has_member(&self, peer: NodeId) -> bool {
        let connections = self.by_id.borrow();
        let mut alive = connections.values().filter(|one| !one.is_dead());
        alive.any(|one| one.member() == Some(peer))
    }
}

/// The index of the core that has a connection's socket.
pub(super) fn home_of(connection: ConnectionId) -> usize {
    (connection.0 >> HOME_SHIFT) as usize
}

/// Registers a connection and starts its writing task.
pub(super) fn open(
    core: &Rc<Core>,
    socket: Socket,
    address: SocketAddr,
) -> (Rc<Connection>, Reader) {
    tune(core, &socket);
    let table = &core.connections;
    let deadline = core.clock.now().plus_us(limits::HANDSHAKE_MS * 1000);
    table.opened.update(|opened| opened + 1);
    let id = ConnectionId((core.index as u64) << HOME_SHIFT | table.opened.get());
    let connection = Connection::new(id, address, socket, deadline, table.queued_bytes.clone());
    let connection = Rc::new(connection);
    table.by_id.borrow_mut().insert(id, connection.clone());
    spawn(write_all(core.clone(), connection.clone()));
    let reader = Reader::new(core.clone(), connection.clone());
    (connection, reader)
}

pub(super) fn user_timeout(core: &Core) -> Duration {
    USER_TIMEOUT.max(Duration::from_millis(core.node.config.link.rpc_timeout_ms))
}

/// Sets the socket options common to all connections.
fn tune(core: &Core, socket: &Socket) {
    let user_timeout = user_timeout(core);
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

/// Records who is at the other end, and with that the share of memory that the queue may use.
pub(super) fn identify(core: &Core, connection: &Connection, kind: Kind) {
    let share = core.memory.share_of(kind, connection.address.ip());
    connection.identify(kind, share);
}

/// Ends a connection: sends the reason if possible, waits for the remote close and notifies the
/// shards.
pub(super) async fn end(
    core: &Rc<Core>,
    connection: &Rc<Connection>,
    reader: &mut Reader,
    ended: Result<(), ReadError>,
) {
    if let Err(error) = &ended {
        let peer = connection.address;
        let note_bad_frame = || {
            core.node
                .counters
                .bad_frames
                .fetch_add(1, Ordering::Relaxed);
            if throttle::may_log_remote_error(core) {
                tracing::warn!(%peer, "{error}");
            }
        };
        match error {
            ReadError::Frame(why) => {
                note_bad_frame();
                let detail = match why {
                    millrace_wire::frame::FrameError::TooLong => limits::FRAME_PAYLOAD as u64,
                    millrace_wire::frame::FrameError::Crc => 0,
                };
                connection.refuse(Code::BadFrame, [detail, 0], 0, LogId::default());
                connection.close_after_queue(core.close_deadline());
            }
            ReadError::Ended => {}
            // TLS finds damage before a frame's CRC can.
            ReadError::Io(error)
                if error.kind() == ErrorKind::InvalidData && connection.member().is_some() =>
            {
                note_bad_frame();
            }
            ReadError::Io(error) => tracing::debug!(%peer, %error, "connection lost"),
        }
    }
    let is_graceful = connection.is_ending() && !connection.is_dead();
    if is_graceful {
        // Notify the shards first, so that a lingering client holds none of their resources.
        detach_logs(core, connection);
        reader.drain().await;
    }
    // The connection keeps its slot until the other cores know that it has ended. So the connection
    // limit also bounds the number of pending notifications.
    connection.kill();
    handoff::leave(core, connection).await;
    remove(core, connection);
    let peer = matches!(connection.kind.get(), Kind::Peer { .. });
    if peer {
        tracing::debug!(peer = %connection.address, "connection to a node closed");
    }
}

/// Tells every log that knows a connection that it takes no more frames.
fn detach_logs(core: &Core, connection: &Connection) {
    let attached_logs = std::mem::take(&mut *connection.attached_logs.borrow_mut());
    let (id, kind) = (connection.id, connection.kind.get());
    for log in attached_logs {
        let connection = id;
        let event = match kind {
            Kind::Peer { .. } => Event::PeerDown { connection },
            Kind::New | Kind::Client => Event::ClientGone { connection },
        };
        core.deliver(log, event);
    }
}

/// Takes a connection out of the table, and frees all that it holds.
fn remove(core: &Core, connection: &Connection) {
    connection.kill();
    core.connections.by_id.borrow_mut().remove(&connection.id);
    core.seats.leave(connection);
    zero_copy::abandon(connection);
    let dropped = connection.drop_queue(&mut core.pool.borrow_mut());
    core.balance_memory();
    for (recipient, bytes) in dropped {
        // Logs on other cores were already notified that the connection is gone.
        if let Recipient::Log(log) = recipient
            && connection.attached_logs.borrow().contains(&log)
        {
            core.payload_sent(connection.id, recipient, bytes);
        }
    }
    detach_logs(core, connection);
    core.pulses.forget(connection.id);
}
