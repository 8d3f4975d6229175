//! Joins a connection to a core's logs and memory, from its first byte to its end.
//!
//! Every connection, dialed or accepted, passes [`open`], then [`identify`] once its other end is
//! known, and [`end`]. Until it has ended, it counts against the limits.

use super::driver::Core;
use super::handoff;
use crate::reactor::socket::Socket;
use crate::reactor::tasks::spawn;
use crate::runtime::net::connection::{Connection, Kind, Recipient, SendObserver, write_all};
use crate::runtime::net::connections;
use crate::runtime::net::reader::{ReadError, Reader};
use crate::runtime::net::seats;
use crate::runtime::net::throttle;
use crate::runtime::net::zero_copy;
use millrace_engine::shard::Event;
use millrace_wire::code::Code;
use millrace_wire::limits;
use millrace_wire::types::LogId;
use std::io::ErrorKind;
use std::net::SocketAddr;
use std::rc::Rc;
use std::sync::atomic::Ordering;

/// Registers a connection and starts its writing task.
pub(crate) fn open(
    core: &Rc<Core>,
    socket: Socket,
    address: SocketAddr,
) -> (Rc<Connection>, Reader) {
    let connection = connections::add(&core.net, socket, address);
    spawn(write_all(
        core.net.clone(),
        core.clone(),
        connection.clone(),
    ));
    let reader = Reader::new(core.net.clone(), connection.clone());
    (connection, reader)
}

/// Records who is at the other end, and with that the share of memory that the queue may use.
pub(crate) fn identify(core: &Core, connection: &Connection, kind: Kind) {
    let share = core.memory.share_of(kind, connection.address.ip());
    connection.identify(kind, share);
    if matches!(kind, Kind::Peer { .. }) {
        seats::add_peer(&core.net, connection);
    }
}

/// Ends a connection: sends the reason if possible, waits for the remote close and notifies the
/// shards.
pub(crate) async fn end(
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
            if throttle::may_log_remote_error(&core.net) {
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
                connection.close_after_queue(core.net.close_deadline());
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
    core.net.connections.remove(connection.id);
    seats::remove(&core.net, connection);
    zero_copy::abandon(connection);
    let dropped = connection.drop_queue(&mut core.net.pool.borrow_mut());
    core.net.balance_memory();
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
