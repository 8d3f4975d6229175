//! Accepts connections on the port of one core.
//!
//! The accepting task is never cancelled. After the TLS handshake, if there is one
//! (`handshake.rs`), a connection that starts with a Hello is a peer (`peer.rs`); any other is a
//! client (`client.rs`). An invalid frame gets an error and closes the connection. A connection
//! that never sends anything times out.

use super::connection::{Connection, Kind};
use super::dial::open;
use super::driver::Core;
use super::reader::{ReadError, Reader};
use super::{access, client, handoff, handshake, meeting, memory, peer, seats, star};
use crate::reactor::socket::Socket;
use crate::reactor::tasks::spawn;
use crate::reactor::timer::sleep;
use futures_lite::future::{or, yield_now};
use millrace_engine::shard::Event;
use millrace_engine::star::NodeView;
use millrace_wire::body::{Body, Channel, Progress};
use millrace_wire::code::Code;
use millrace_wire::limits;
use millrace_wire::message::Message;
use millrace_wire::types::{LogId, Time};
use socket2::{SockRef, TcpKeepalive};
use std::cell::Cell;
use std::net::SocketAddr;
use std::rc::Rc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

/// Shortest and longest time between two rounds of `watch`. The heartbeat interval lies between.
const WATCH_EARLIEST: Duration = Duration::from_millis(90);
const WATCH_LATEST: Duration = Duration::from_millis(110);
/// Time between two lines about connections that are turned away, microseconds.
const REFUSAL_LOG_INTERVAL_US: u64 = 10_000_000;
/// Time between two statuses of a core, for each of its logs, unless a role or a leader changes.
const PUBLISH_US_PER_LOG: u64 = 2_000;
const PAUSE_AFTER_ERROR: Duration = Duration::from_millis(100);
/// A connection ends if bytes stay unacknowledged this long: the remote machine is gone.
/// `link.rpc_timeout_ms` applies instead if it is longer.
const USER_TIMEOUT: Duration = Duration::from_secs(10);

/// The accepting task: ends with the process.
pub(super) async fn accept(core: Rc<Core>, listener: Socket) {
    loop {
        match listener.accept(&core.ring).await {
            Ok((socket, address)) => admit(&core, socket, address).await,
            Err(error) => {
                note_not_accepted(&core, &error.to_string());
                sleep(PAUSE_AFTER_ERROR).await;
            }
        }
        // Let the new connection read its first frame, before a later one can evict it as silent.
        yield_now().await;
    }
}

/// Starts to serve an accepted connection, or closes it.
async fn admit(core: &Rc<Core>, socket: Socket, address: SocketAddr) {
    core.node.counters.accepted.fetch_add(1, Ordering::Relaxed);
    if core.stopping.get() {
        return;
    }
    if !seats::make_room(core).await {
        return note_full(core);
    }
    let (connection, reader) = open(core, socket, address);
    core.seats.add_guest(&connection);
    spawn(serve(core.clone(), connection, reader));
}

/// If a log line about refused connections is due, returns their count since the last line.
fn count_refusal(core: &Core, logged: &Cell<(Time, u64)>) -> Option<u64> {
    core.node.counters.refused.fetch_add(1, Ordering::Relaxed);
    let (at, since) = logged.get();
    let now = core.clock.now();
    if at.0 > 0 && now.since_us(at) < REFUSAL_LOG_INTERVAL_US {
        logged.set((at, since + 1));
        return None;
    }
    logged.set((now, 0));
    Some(since + 1)
}

/// Records that `accept` failed for lack of resources, usually descriptors.
fn note_not_accepted(core: &Core, error: &str) {
    let Some(refused) = count_refusal(core, &core.not_accepted_logged) else {
        return;
    };
    let message = Message::NotAccepted;
    let (id, fix, core) = (message.name(), message.fix(), core.index);
    tracing::warn!(
        id,
        core,
        error,
        refused,
        "{}; fix: {fix}",
        message.meaning()
    );
}

/// Records a refused client. Periodically logs the count since the last log line.
pub(super) fn note_full(core: &Core) {
    let Some(refused) = count_refusal(core, &core.full_logged) else {
        return;
    };
    let message = Message::ConnectionsFull;
    let (id, most) = (message.name(), core.node.connections.clients);
    let fix = message.fix();
    let core = core.index;
    tracing::warn!(id, core, most, refused, "{}; fix: {fix}", message.meaning());
}

fn user_timeout(core: &Core) -> Duration {
    USER_TIMEOUT.max(Duration::from_millis(core.node.config.link.rpc_timeout_ms))
}

/// Sets the socket options common to all connections.
pub(super) fn tune(core: &Core, socket: &Socket) {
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

/// One accepted connection.
async fn serve(core: Rc<Core>, connection: Rc<Connection>, mut reader: Reader) {
    let ended = first_frame(&core, &connection, &mut reader).await;
    end(&core, &connection, &mut reader, ended).await;
}

async fn first_frame(
    core: &Rc<Core>,
    connection: &Rc<Connection>,
    reader: &mut Reader,
) -> Result<(), ReadError> {
    if !handshake::accept(core, connection, reader).await? {
        return Ok(());
    }
    let first = reader.frame().await?;
    if let Some(Ok(Body::Hello(hello))) = &first.body {
        let (hello, log) = (hello.clone(), first.header.log);
        reader.skip(first.header.payload_len).await?;
        if hello.channel == Channel::Star {
            return star::serve_accepted(core, connection, reader, &hello, log).await;
        }
        return peer::serve_accepted(core, connection, reader, &hello, log).await;
    }
    let Some(first) = access::admit_client(core, connection, reader, first).await? else {
        return Ok(());
    };
    connection.deadline.set(None);
    seats::take_free(core, connection);
    client::serve(core, connection, reader, first).await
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
        match error {
            ReadError::Frame(why) => {
                core.node
                    .counters
                    .bad_frames
                    .fetch_add(1, Ordering::Relaxed);
                if core.may_log_remote_error() {
                    tracing::warn!(%peer, "{error}");
                }
                let detail = match why {
                    millrace_wire::frame::FrameError::TooLong => limits::FRAME_PAYLOAD as u64,
                    millrace_wire::frame::FrameError::Crc => 0,
                };
                connection.refuse(Code::BadFrame, [detail, 0], 0, LogId::default());
                connection.close_after_queue(core.close_deadline());
            }
            ReadError::Ended => {}
            ReadError::Io(error) => tracing::debug!(%peer, %error, "connection lost"),
        }
    }
    let is_graceful = connection.is_ending() && !connection.is_dead();
    if is_graceful {
        // Notify the shards first, so that a lingering client holds none of their resources.
        core.connection_ends(connection);
        reader.drain().await;
    }
    // The connection keeps its slot until the other cores know that it has ended. So the connection
    // limit also bounds the number of pending notifications.
    connection.kill();
    handoff::leave(core, connection).await;
    core.connection_down(connection);
    let peer = matches!(connection.kind.get(), Kind::Peer { .. });
    if peer {
        tracing::debug!(peer = %connection.address, "connection to a node closed");
    }
}

/// The task that kills connections that are overdue, or were made under an old member list. It also
/// runs operator commands, publishes the core's status and frees idle buffers. It never ends.
pub(super) async fn watch(core: Rc<Core>) {
    let mut view = NodeView::default();
    let mut rules = None;
    let mut trim_at = core.clock.now();
    let (mut look_at, mut publish_at) = (trim_at, trim_at);
    loop {
        next_round(&core).await;
        super::peer::pulse(&core);
        let now = core.clock.now();
        if now >= look_at {
            let overdue: Vec<Rc<Connection>> = {
                let connections = core.connections.borrow();
                let late = |connection: &&Rc<Connection>| {
                    connection.deadline.get().is_some_and(|by| by < now)
                        || meeting::is_outdated(&core, connection)
                };
                connections.values().filter(late).cloned().collect()
            };
            overdue.iter().for_each(|connection| connection.kill());
            let connections = core.connections.borrow();
            let open = connections.values().filter(|one| !one.is_ending());
            open.for_each(|connection| follow_traffic(&core, connection, now));
            memory::empty_idle_caches(&core, now);
            look_at = now.plus_us(limits::PROGRESS_MS * 1000);
        }
        if now >= trim_at {
            core.pool.borrow_mut().trim();
            trim_at = now.plus_us(limits::FREE_BUFFER_MS * 1000);
        }
        access::enforce_changes(&core, &mut rules);
        super::resize::follow_list(&core);
        core.take_orders();
        let is_in_star = view.newest.is_some();
        if now >= publish_at || core.has_news.get() || is_in_star {
            core.publish();
            star::share_view(&core, &mut view);
            super::resize::share_pace(&core);
            publish_at = now.plus_us(PUBLISH_US_PER_LOG * core.logs().len() as u64);
        }
        star::take_orders(&core);
    }
}

/// Reports a frame that arrives slowly to the logs or to the client, and ends a stalled payload.
fn follow_traffic(core: &Core, connection: &Connection, now: Time) {
    // A log closes the connection of a peer that makes no progress, so here any byte will do.
    let is_of_log = matches!(
        connection.kind.get(),
        Kind::Peer { channel, .. } if channel != Channel::Control
    );
    let timeout = user_timeout(core);
    let stale_us = timeout.as_micros() as u64;
    let seen = connection.traffic.look(now, stale_us, is_of_log);
    if seen.is_overdue {
        return connection.kill();
    }
    if let Some(reports) = seen.reports {
        // The kernel also applies the timeout to a closed window. A proxy in front of a slow line
        // keeps its window closed for longer than that while it drains its buffer.
        let timeout = (!reports).then_some(timeout);
        if let Err(error) = SockRef::from(connection.socket()).set_tcp_user_timeout(timeout) {
            tracing::debug!(%error, "an option of a connection could not be set");
        }
    }
    if seen.is_receiving && is_of_log {
        for log in connection.attached_logs.borrow().iter() {
            let connection = connection.id;
            core.deliver(*log, Event::Receiving { connection });
        }
    } else if seen.is_receiving && connection.wants_progress() {
        connection.send_body(Progress {}, 0, LogId::default());
    }
}

/// Waits for the next round of `watch`. It joins the shards' heartbeat timer if it can, because
/// waking up costs an idle core more than the work itself.
async fn next_round(core: &Core) {
    let earliest = Instant::now() + WATCH_EARLIEST;
    let with_shards = async {
        while Instant::now() < earliest {
            core.timer_fired.wait().await;
        }
    };
    or(sleep(WATCH_LATEST), with_shards).await;
}
