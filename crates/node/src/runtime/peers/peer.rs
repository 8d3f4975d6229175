//! Serves a connection between two nodes: passes its frames to the logs.
//!
//! A data connection carries one log. A control connection joins two cores and carries the
//! heartbeats of all logs that both own. So they share a write, and queue behind no large block
//! (`shortcut.rs`). The node with the lower id dials it (`dial.rs`). No frame reaches a log before
//! the nodes have passed `hello.rs` and `meeting.rs`.

use super::grants;
use super::hello::greet;
use super::meeting;
use super::pool;
use super::trust::HandshakeError;
use crate::reactor::stopwatch::Stopwatch;
use crate::reactor::tasks::{mark_as_vital, yield_if_needed};
use crate::reactor::timer::sleep;
use crate::runtime::logs::driver::{Core, FREE};
use crate::runtime::logs::duplicate_ids;
use crate::runtime::logs::lifecycle;
use crate::runtime::net::connection::{Connection, Kind, Partner};
use crate::runtime::net::reader::{Incoming, ReadError, Reader};
use crate::runtime::net::shortcut;
use crate::runtime::net::throttle::{self, Stage};
use millrace_engine::shard::Event;
use millrace_wire::body::{Body, Channel, Error, Hello};
use millrace_wire::capability::Capability;
use millrace_wire::code::Code;
use millrace_wire::frame::FrameHeader;
use millrace_wire::limits;
use millrace_wire::membership::list::starts_history;
use millrace_wire::types::{BufferId, LogId, NodeId};
use std::rc::Rc;
use std::sync::atomic::Ordering;
use std::time::Duration;

/// What a connection between two members is for.
#[derive(Clone, Copy)]
pub(super) enum Carried {
    /// The blocks of the log with this index.
    Log(usize),
    /// The heartbeats for a core of the peer: how many cores it has, and which one.
    Heartbeats(usize, usize),
}

/// The frames of an accepted connection whose first one was a Hello.
pub(crate) async fn serve_accepted(
    core: &Rc<Core>,
    connection: &Rc<Connection>,
    reader: &mut Reader,
    hello: &Hello,
    log: LogId,
) -> Result<(), ReadError> {
    // The Hello of a control connection names a log only as a placeholder.
    let about = (hello.channel == Channel::Data).then_some(log);
    let node = hello.node;
    let met = match greet(core, connection, reader, hello, log).await {
        Ok(()) => meeting::agree(core, connection, reader, node, false).await,
        Err(why) => Err(why),
    };
    let agreed = match met {
        Ok(agreed) => agreed,
        Err(why) => return refuse_accepted(core, connection, node, log, about, why),
    };
    core.net
        .throttle
        .clear_refusal(Stage::Accepting, hello.node, about);
    if let Some(log) = about {
        duplicate_ids::check(core, hello.node, log, connection);
    }
    let carried = match about {
        Some(log) => Carried::Log(core.logs.index_of(log).expect("checked above")),
        None => Carried::Heartbeats(hello.cores.into(), hello.core.into()),
    };
    connection.agreed.set(agreed);
    take_frames(core, connection, reader, node, carried, false).await
}

/// Refuses a dialing node. Reports the reason to that node, the shards and the operator.
fn refuse_accepted(
    core: &Core,
    connection: &Connection,
    node: NodeId,
    log: LogId,
    about: Option<LogId>,
    why: HandshakeError,
) -> Result<(), ReadError> {
    let ((code, details), said) = match why {
        HandshakeError::Ended(error) => return Err(error),
        HandshakeError::Here(why) => {
            let refused = &core.node.counters.refused_peers;
            refused.fetch_add(1, Ordering::Relaxed);
            connection.refuse(why.0, why.1, 0, log);
            connection.close_after_queue(core.net.close_deadline());
            (why, "peer refused")
        }
        HandshakeError::There(why) => (why, "the peer refuses this node"),
    };
    // While the pool grows, peers ask for logs that this node lacks. `status` says if it lasts.
    let is_of_pool = code == Code::UnknownLog && log.shard.0 >= core.node.config.cluster.shards;
    if code != Code::WrongCore && !is_of_pool {
        core.notify_refused(node, (code, details));
        if throttle::should_log_refusal(&core.net, Stage::Accepting, node, about, code) {
            let address = connection.address;
            tracing::warn!(%address, %node, "{said}: {}", code.explain(details));
        }
    }
    Ok(())
}

/// The logs that both this core and the peer's core `peer_core` own. The peer has `cores` cores.
pub(super) fn shared_logs(core: &Core, cores: usize, peer_core: usize) -> Vec<usize> {
    let owned = |log: &usize| usize::from(core.logs.id(*log).shard.0) % cores.max(1) == peer_core;
    (0..core.logs.count()).filter(owned).collect()
}

/// Serves a dialed connection after the peer has accepted the Hello, until the connection ends.
pub(super) async fn serve_dialed(
    core: &Rc<Core>,
    connection: &Rc<Connection>,
    reader: &mut Reader,
    node: NodeId,
    carried: Carried,
) -> Result<(), ReadError> {
    match meeting::agree(core, connection, reader, node, true).await {
        Ok(agreed) => {
            core.net.throttle.clear_refusal(Stage::Open, node, None);
            connection.agreed.set(agreed);
            take_frames(core, connection, reader, node, carried, true).await
        }
        Err(why) => refuse_dialed(core, connection, node, carried, why).await,
    }
}

/// Handles a disk id mismatch with a dialed node. Reports the reason to that node, the shards and
/// the operator.
async fn refuse_dialed(
    core: &Core,
    connection: &Connection,
    node: NodeId,
    carried: Carried,
    why: HandshakeError,
) -> Result<(), ReadError> {
    let (ended, refused, said) = match why {
        HandshakeError::Ended(error) => (Err(error), None, ""),
        HandshakeError::Here(why) => (Ok(()), Some(why), "peer refused"),
        HandshakeError::There(why) => (Ok(()), Some(why), "the peer refuses this node"),
    };
    if let Some((code, details)) = refused {
        connection.refuse(code, details, 0, core.node.no_log());
        connection.close_after_queue(core.net.close_deadline());
        core.notify_refused(node, (code, details));
        if throttle::should_log_refusal(&core.net, Stage::Open, node, None, code) {
            let address = connection.address;
            tracing::warn!(%address, %node, "{said}: {}", code.explain(details));
        }
    }
    if let Carried::Log(local) = carried {
        let (peer, why) = (node, refused);
        core.deliver(local, Event::DialFailed { peer, why });
    } else if refused.is_some() {
        // Only an operator can fix this, so delay the retry.
        let ms = core.node.config.link.retry_backoff_ms;
        sleep(Duration::from_millis(ms)).await;
    }
    ended
}

/// Announces an open connection to the shards and delivers its frames until it ends. The accepting
/// side stops reading if the peer does not read its responses. The dialing side always reads, so
/// the two cannot deadlock.
async fn take_frames(
    core: &Rc<Core>,
    connection: &Rc<Connection>,
    reader: &mut Reader,
    node: NodeId,
    carried: Carried,
    dialed: bool,
) -> Result<(), ReadError> {
    let channel = match carried {
        Carried::Log(_) => Channel::Data,
        Carried::Heartbeats(..) => Channel::Control,
    };
    connection.deadline.set(None);
    lifecycle::identify(
        core,
        connection,
        Kind::Peer {
            node,
            channel,
            dialed,
        },
    );
    let _connected = core.node.members.connected(node);
    meeting::create_first_list(core, None).await?;
    super::dial::follow_list(core);
    match carried {
        Carried::Log(local) => introduce(core, connection, local),
        // A node that only compares lists names no core.
        Carried::Heartbeats(cores, peer_core) if peer_core < cores => {
            let partner = Partner {
                cluster: core.node.config.cluster.id,
                node,
                adds_logs: core.node.members.announced(node).has(Capability::ManyLogs),
                core: Some((cores, peer_core)),
            };
            pool::meet(core, connection, partner);
        }
        Carried::Heartbeats(..) => {}
    }
    read_frames(core, connection, reader, dialed).await
}

/// Lets further logs use a control connection.
pub(super) fn carry_heartbeats(core: &Core, connection: &Rc<Connection>, logs: Vec<usize>) {
    if !logs.is_empty() {
        core.pulses.add_carrier(connection);
    }
    if logs.iter().any(|it| core.logs.id(*it).shard.0 == 0) {
        grants::take_from(core, connection);
        grants::give_to(core, connection);
    }
    for local in logs {
        introduce(core, connection, local);
    }
}

/// Delivers frames until the connection ends.
pub(super) async fn read_frames(
    core: &Rc<Core>,
    connection: &Rc<Connection>,
    reader: &mut Reader,
    dialed: bool,
) -> Result<(), ReadError> {
    let mut is_blank = connection.member().is_some() && core.node.members.membership().is_new;
    let is_control = connection.is_of(Channel::Control);
    if is_control {
        mark_as_vital();
    }
    loop {
        yield_if_needed().await;
        if !dialed && !reader.wait_while(Connection::is_send_queue_full).await {
            return Ok(());
        }
        let incoming = reader.frame().await?;
        if is_control {
            core.pulses.note_frame(core.clock.now(), connection.id);
        }
        if is_blank && matches!(&incoming.body, Some(Ok(body)) if starts_history(body)) {
            meeting::clear_new_mark(core).await?;
            is_blank = false;
        }
        if meeting::is_outdated(core, connection) {
            connection.kill();
        }
        if connection.is_ending() || !handle(core, connection, reader, incoming).await? {
            return Ok(());
        }
    }
}

/// Tells a shard of the connection, once.
fn introduce(core: &Core, connection: &Connection, local: usize) {
    let Kind::Peer {
        node,
        channel,
        dialed,
    } = connection.kind.get()
    else {
        return;
    };
    if connection.attached_logs.borrow_mut().insert(local) {
        let event = Event::PeerUp {
            peer: node,
            connection: connection.id,
            channel,
            dialed,
        };
        core.deliver(local, event);
    }
}

/// Handles one frame; false if it ends the connection.
async fn handle(
    core: &Rc<Core>,
    connection: &Rc<Connection>,
    reader: &mut Reader,
    incoming: Incoming,
) -> Result<bool, ReadError> {
    let (header, log) = (incoming.header, incoming.header.log);
    let body = match incoming.body {
        Some(Ok(body)) => body,
        Some(Err(_)) => {
            core.node
                .counters
                .bad_frames
                .fetch_add(1, Ordering::Relaxed);
            connection.refuse(Code::BadFrame, [0, 0], header.correlation, log);
            connection.close_after_queue(core.net.close_deadline());
            return Ok(false);
        }
        None => {
            let unknown = &core.node.counters.unknown_frames;
            unknown.fetch_add(1, Ordering::Relaxed);
            reader.skip(header.payload_len).await?;
            connection.refuse(Code::Unsupported, [0, 0], header.correlation, log);
            return Ok(true);
        }
    };
    if let Body::Error(error) = &body {
        note_error(core, connection, error, log);
        reader.skip(header.payload_len).await?;
        return Ok(true);
    }
    if grants::on_frame(core, connection, &body)
        || matches!(&body, Body::Logs(it) if pool::hear(core, connection, it))
    {
        return reader.skip(header.payload_len).await.map(|()| true);
    }
    if shortcut::has_carried(connection, &header, &body) {
        return take_carried(core, connection, reader, &header, body)
            .await
            .map(|()| true);
    }
    if !may_send(connection, &body) {
        if throttle::may_log_remote_error(&core.net) {
            let frame = body.name();
            tracing::warn!(frame, peer = %connection.address, "wrong direction");
        }
        connection.refuse(Code::WrongDirection, [0, 0], header.correlation, log);
        connection.close_after_queue(core.net.close_deadline());
        return Ok(false);
    }
    if let Body::Pulse(_) = body {
        let now = core.clock.now();
        core.pulses.note_received(now, connection.id);
        return reader.skip(header.payload_len).await.map(|()| true);
    }
    take_for_log(core, connection, reader, header, body).await
}

/// Reads the payload of a log's frame, and delivers both; false if that ends the connection.
async fn take_for_log(
    core: &Rc<Core>,
    connection: &Rc<Connection>,
    reader: &mut Reader,
    header: FrameHeader,
    body: Body,
) -> Result<bool, ReadError> {
    let log = header.log;
    note_progress(core, connection, &body, log);
    let Some(local) = core.logs.index_of(log) else {
        reader.skip(header.payload_len).await?;
        connection.refuse(Code::UnknownLog, [0, 0], header.correlation, log);
        return Ok(true);
    };
    let payload = match run_of(&body) {
        Some((count, room)) => {
            match read_run(core, connection, reader, count, room, header.payload_len).await? {
                Some(payload) => Some(payload),
                None => return Ok(false),
            }
        }
        None => {
            reader.skip(header.payload_len).await?;
            None
        }
    };
    if connection.is_ending() {
        drop_payload(core, payload);
        return Ok(false);
    }
    if !connection.attached_logs.borrow().contains(&local) {
        // Not one of the logs that this connection carries.
        drop_payload(core, payload);
        connection.refuse(Code::UnknownLog, [0, 0], header.correlation, log);
        return Ok(true);
    }
    if core.net.shortcuts.takes(connection, &header, false) {
        deliver(core, connection, local, &header, body, payload);
    } else {
        drop_payload(core, payload);
    }
    Ok(true)
}

/// Handles a frame that came by the shortcut. Heartbeats follow it, so this waits for no memory.
/// A frame that is dropped comes again on its own connection, which also refuses a bad one.
async fn take_carried(
    core: &Core,
    control: &Connection,
    reader: &mut Reader,
    header: &FrameHeader,
    body: Body,
) -> Result<(), ReadError> {
    let payload = match run_of(&body) {
        Some((count, room)) => {
            let take = || core.net.pool.borrow_mut().take_for_peer(room);
            let Some(buffer) = is_whole(room).then(take).flatten() else {
                return reader.skip(header.payload_len).await;
            };
            Some(
                fill_run(
                    core,
                    control,
                    reader,
                    (buffer, room),
                    count,
                    header.payload_len,
                )
                .await?,
            )
        }
        None => reader.skip(header.payload_len).await.map(|()| None)?,
    };
    if let Some(link) = core.net.shortcuts.link_of(control, header)
        && let Some(local) = core.logs.index_of(header.log)
        && !(link.is_ending() || link.is_send_queue_full() || meeting::is_outdated(core, &link))
        && link.attached_logs.borrow().contains(&local)
        && may_send(&link, &body)
        && core.net.shortcuts.takes(&link, header, true)
    {
        deliver(core, &link, local, header, body, payload);
    } else {
        drop_payload(core, payload);
    }
    Ok(())
}

/// Hands a frame to its shard.
fn deliver(
    core: &Core,
    connection: &Connection,
    local: usize,
    header: &FrameHeader,
    body: Body,
    payload: Option<(BufferId, usize)>,
) {
    let began = Stopwatch::start();
    let event = Event::Frame {
        connection: connection.id,
        body,
        payload,
    };
    core.deliver(local, event);
    if let Some(node) = connection.member() {
        core.usage.note_received(local, node, header, began);
    }
}

/// Logs an error that a peer reports for a log, unless it is a repeat or the log is free.
fn note_error(core: &Core, connection: &Connection, error: &Error, log: LogId) {
    let Some(node) = connection.member() else {
        return;
    };
    let code = Code::from_number(error.code).unwrap_or(Code::Unsupported);
    if throttle::should_log_refusal(&core.net, Stage::Open, node, Some(log), code) {
        let why = code.explain([error.detail, error.detail_two]);
        let log = core
            .logs
            .index_of(log)
            .map_or(log.to_string(), |it| core.name_of(it));
        if log != FREE {
            tracing::warn!(%log, %node, "the peer refuses: {why}");
        }
    }
}

/// Clears a link's recorded error once blocks or acks arrive, so that the next error is logged.
fn note_progress(core: &Core, connection: &Connection, body: &Body, log: LogId) {
    if let (Body::Replicate(_) | Body::ReplicateOk(_), Some(node)) = (body, connection.member()) {
        core.net
            .throttle
            .clear_refusal(Stage::Open, node, Some(log));
    }
}

fn drop_payload(core: &Core, payload: Option<(BufferId, usize)>) {
    if let Some((buffer, _)) = payload {
        core.net.pool.borrow_mut().release(buffer);
    }
}

/// Count and padded bytes of the run of blocks that a frame carries.
fn run_of(body: &Body) -> Option<(u32, usize)> {
    match body {
        Body::Replicate(body) if body.count > 0 => Some((body.count, body.padded_len as usize)),
        Body::FetchOk(body) if body.count > 0 => Some((body.count, body.padded_len as usize)),
        _ => None,
    }
}

async fn read_run(
    core: &Rc<Core>,
    connection: &Rc<Connection>,
    reader: &mut Reader,
    count: u32,
    room: usize,
    payload: usize,
) -> Result<Option<(BufferId, usize)>, ReadError> {
    if !is_whole(room) {
        core.node
            .counters
            .bad_frames
            .fetch_add(1, Ordering::Relaxed);
        connection.refuse(Code::BadFrame, [room as u64, 0], 0, LogId::default());
        connection.close_after_queue(core.net.close_deadline());
        return Ok(None);
    }
    let Some(buffer) = reader.run_buffer(room).await else {
        return Ok(None);
    };
    fill_run(core, connection, reader, (buffer, room), count, payload)
        .await
        .map(Some)
}

/// Whether a run of blocks can have so many padded bytes.
fn is_whole(room: usize) -> bool {
    (1..=limits::MAX_BUFFER_BYTES).contains(&room) && room.is_multiple_of(limits::DISK_ALIGNMENT)
}

/// Reads a run into its buffer, which is released if that fails.
async fn fill_run(
    core: &Core,
    connection: &Connection,
    reader: &mut Reader,
    (buffer, room): (BufferId, usize),
    count: u32,
    payload: usize,
) -> Result<(BufferId, usize), ReadError> {
    connection.traffic.begin_payload(core.clock.now());
    match reader.read_run(buffer, count, payload, room).await {
        Ok(()) => {
            connection.traffic.end_payload();
            Ok((buffer, room))
        }
        Err(error) => {
            core.net.pool.borrow_mut().release(buffer);
            Err(error)
        }
    }
}

/// Whether the other side may send such a frame on this connection: see the table in `body.rs`.
fn may_send(connection: &Connection, body: &Body) -> bool {
    let Kind::Peer {
        channel, dialed, ..
    } = connection.kind.get()
    else {
        return false;
    };
    match (channel, body) {
        (Channel::Star, Body::Report(_) | Body::Replicate(_) | Body::FetchOk(_)) => dialed,
        (
            Channel::Star,
            Body::Watch(_) | Body::Position(_) | Body::ReplicateOk(_) | Body::Fetch(_),
        ) => !dialed,
        (Channel::Star, body) => matches!(body, Body::Nack(_)),
        // Both sides of a control connection may lead logs. If there is no control connection,
        // heartbeats use the data connection.
        (_, Body::Ping(_) | Body::Pong(_) | Body::Sealed(_) | Body::Stopped(_)) => true,
        (_, Body::Roster(_)) => true,
        (Channel::Control, Body::Pulse(_) | Body::Rest(_)) => true,
        (Channel::Control, Body::HasBlock(_) | Body::HasBlockOk(_)) => true,
        (Channel::Data, Body::Held(_)) => true,
        // Either side may ask the other one for blocks that are damaged in its own log.
        (Channel::Data, Body::Fetch(_) | Body::FetchOk(_) | Body::Nack(_)) => true,
        (
            Channel::Data,
            Body::Where(_)
            | Body::Replicate(_)
            | Body::TakeOver(_)
            | Body::Reign(_)
            | Body::Marked(_),
        ) => !dialed,
        (
            Channel::Data,
            Body::Position(_)
            | Body::Doubt(_)
            | Body::HeldOk(_)
            | Body::ReplicateOk(_)
            | Body::Limits(_)
            | Body::Pause(_)
            | Body::Resume(_),
        ) => dialed,
        _ => false,
    }
}
