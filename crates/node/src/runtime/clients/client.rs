//! Handles a client's frames: answers them, or passes them to their log.
//!
//! The node stops reading from a client that has too many unanswered bytes or requests, or that
//! does not read its answers. This module checks a frame before it takes a buffer for the payload;
//! the log checks the batch later. `handoff.rs` carries requests for logs of other cores. An append
//! goes on to `driver.rs`.

use super::access;
use super::metadata;
use super::tokens;
use crate::runtime::logs::driver::{Core, Visit};
use crate::runtime::logs::handoff;
use crate::runtime::logs::lifecycle;
use crate::runtime::net::arrivals;
use crate::runtime::net::connection::{Connection, Kind};
use crate::runtime::net::reader::{Incoming, ReadError, Reader};
use crate::runtime::net::seats;

use super::stream_room;
use crate::reactor::tasks::yield_if_needed;
use crate::runtime::cluster::status;
use crate::runtime::logs::snapshots;
use crate::security::Need;
use crate::status_json::{self as json, LAGGING};
use millrace_client::codec::pack_status;
use millrace_engine::shard::CursorOrder;
use millrace_engine::shard::event::BlocksWanted;
use millrace_engine::shard::{Attempt, Event, Request};
use millrace_wire::body::{
    Append, Blocks, Body, CONFIRMED, Cursor, Find, PROTOCOL, RESUMING, RETRY, Read, StatusOk,
};
use millrace_wire::code::Code;
use millrace_wire::cursors::{ClaimKind, Operation, Stamp};
use millrace_wire::frame::FrameHeader;
use millrace_wire::limits;
use millrace_wire::types::{BufferId, Epoch, Level, LogId, Offset, ReadLevel};
use std::rc::Rc;
use std::sync::atomic::Ordering;

/// The frames of one client, from the first one on.
pub(crate) async fn serve(
    core: &Rc<Core>,
    connection: &Rc<Connection>,
    reader: &mut Reader,
    first: Incoming,
) -> Result<(), ReadError> {
    lifecycle::identify(core, connection, Kind::Client);
    let mut incoming = first;
    loop {
        connection.heard_at.set(core.clock.now());
        if let Some(other) = append_buffered(core, connection, reader, incoming)?
            && !handle(core, connection, reader, other).await?
        {
            return Ok(());
        }
        if !reader.wait_while(Connection::is_at_limit).await {
            return Ok(());
        }
        yield_if_needed().await;
        incoming = reader.frame().await?;
    }
}

/// Passes the small appends of one receive to their logs, from `incoming` on. Stops at a frame that
/// may have to wait or needs anything else, and returns it.
fn append_buffered(
    core: &Core,
    connection: &Connection,
    reader: &mut Reader,
    mut incoming: Incoming,
) -> Result<Option<Incoming>, ReadError> {
    let mut visit: Option<Visit<'_>> = None;
    while connection.is_seated.get()
        && let Some(frame) = append_frame(&incoming)
        && let Ok((Home::Here(log), level)) = frame.check(core)
        && !frame.is_large(core)
        && let Some(buffer) = reader.buffered_append(frame.payload)
    {
        if !is_allowed(core, connection, &incoming)
            || !track_request(
                core,
                connection,
                frame.log,
                frame.correlation,
                frame.payload,
            )
        {
            core.net.pool.borrow_mut().release(buffer);
            return Ok(None);
        }
        visit.take_if(|visit| visit.log != log);
        let visit = visit.get_or_insert_with(|| {
            connection.attached_logs.borrow_mut().insert(log);
            core.visit(log)
        });
        if let Some(key) = connection.using.news_for(frame.log) {
            visit.deliver(Event::Use(connection.id, key));
        }
        visit.deliver(frame.event(connection, level, buffer, 0));
        if connection.is_at_limit() || connection.is_ending() {
            return Ok(None);
        }
        match reader.buffered_frame()? {
            Some(next) => incoming = next,
            None => return Ok(None),
        }
    }
    Ok(Some(incoming))
}

/// Whether the client has the right that a frame needs. If not, refuses the request.
fn is_allowed(core: &Core, connection: &Connection, incoming: &Incoming) -> bool {
    let Some(Ok(body)) = &incoming.body else {
        return true;
    };
    access::admits(core, connection, body, &incoming.header)
}

/// Handles one frame; false if it ends the connection.
async fn handle(
    core: &Rc<Core>,
    connection: &Rc<Connection>,
    reader: &mut Reader,
    incoming: Incoming,
) -> Result<bool, ReadError> {
    let header = incoming.header;
    let (correlation, log) = (header.correlation, header.log);
    if !is_allowed(core, connection, &incoming) {
        return reader.skip(header.payload_len).await.map(|()| true);
    }
    if let Some(Ok(body)) = &incoming.body
        && access::is_for_log(body)
        && !seats::admit(&core.net, connection, body)
    {
        return turn_away(core, connection, reader, &header).await;
    }
    if let Some(frame) = append_frame(&incoming) {
        return append(core, connection, reader, frame).await;
    }
    reader.skip(header.payload_len).await?;
    let refuse = |code| connection.refuse(code, [0, 0], correlation, log);
    let (query, counters) = (Query { correlation, log }, &core.node.counters);
    match incoming.body {
        None => {
            counters.unknown_frames.fetch_add(1, Ordering::Relaxed);
            refuse(Code::Unsupported);
        }
        Some(Err(_)) => {
            counters.bad_frames.fetch_add(1, Ordering::Relaxed);
            refuse(Code::BadFrame);
            connection.close_after_queue(core.net.close_deadline());
            return Ok(false);
        }
        Some(Ok(Body::Metadata(body))) if body.protocol != PROTOCOL => {
            let versions = [u64::from(PROTOCOL), u64::from(body.protocol)];
            connection.refuse(Code::WrongVersion, versions, correlation, log);
        }
        Some(Ok(Body::Metadata(_))) => match stream_room::refusal(core, log).await {
            Some((code, details)) => connection.refuse(code, details, correlation, log),
            None => metadata::answer(core, connection, correlation, log),
        },
        Some(Ok(Body::MoreLogs(it))) => metadata::order_logs(core, connection, &it, &header),
        Some(Ok(Body::Star(_))) => connection.send_body(metadata::star(core), correlation, log),
        Some(Ok(Body::Status(_))) => connection.send(status_frame(core, query).await),
        Some(Ok(Body::Tokens(it))) => tokens::answer(core, connection, it.entries, &header).await,
        Some(Ok(Body::NewSecret(it))) => tokens::change_secret(core, connection, it, &header).await,
        Some(Ok(body)) if access::is_for_log(&body) => {
            return Ok(ask_log(core, connection, body, &header).await);
        }
        Some(Ok(Body::Use(it)))
            if connection
                .using
                .set(&it, access::may_change_stream(core, connection)) => {}
        Some(Ok(Body::Token(body))) => {
            return Ok(access::take_token(core, connection, &body.token));
        }
        Some(Ok(Body::Progress(_))) => connection.note_progress(),
        Some(Ok(Body::Error(_))) => {}
        Some(Ok(other)) => {
            tracing::debug!(frame = other.name(), peer = %connection.address, "wrong direction");
            refuse(Code::WrongDirection);
            connection.close_after_queue(core.net.close_deadline());
            return Ok(false);
        }
    }
    Ok(true)
}

/// Handles a request for a log that is no append; false if the connection ends.
async fn ask_log(core: &Rc<Core>, connection: &Connection, body: Body, of: &FrameHeader) -> bool {
    let query = Query {
        correlation: of.correlation,
        log: of.log,
    };
    match body {
        Body::Read(body) => read(core, connection, &body, query).await,
        Body::Find(Find { timestamp }) => {
            let event = |request| Event::Find { request, timestamp };
            submit_query(core, connection, query, event).await
        }
        Body::Blocks(Blocks { first, max_bytes }) => {
            let max_bytes = max_bytes.min(limits::MAX_BUFFER_BYTES as u32);
            let event = |request| {
                Event::Blocks(BlocksWanted {
                    request,
                    first,
                    max_bytes,
                })
            };
            submit_query(core, connection, query, event).await
        }
        Body::Tag(tag) => {
            let event = |request| Event::Tag(request, Box::new(tag));
            submit_query(core, connection, query, event).await
        }
        Body::Cursor(body) => cursor(core, connection, body, None, None, of).await,
        Body::CursorIf(it) => cursor(core, connection, it.request, Some(it.stamp), None, of).await,
        Body::Claim(mut it) => {
            it.request.operation = Operation::Open;
            cursor(
                core,
                connection,
                it.request,
                None,
                Some((it.kind, it.worker)),
                of,
            )
            .await
        }
        _ => unreachable!("appends have a payload, and take their own way"),
    }
}

/// Refuses a request for which no seat is free, and ends the connection.
async fn turn_away(
    core: &Core,
    connection: &Connection,
    reader: &mut Reader,
    header: &FrameHeader,
) -> Result<bool, ReadError> {
    seats::note_full(&core.net);
    reader.skip(header.payload_len).await?;
    let most = [core.node.connections().clients as u64, 0];
    connection.refuse(
        Code::TooManyConnections,
        most,
        header.correlation,
        header.log,
    );
    connection.close_after_queue(core.net.close_deadline());
    Ok(false)
}

/// The answer to `Status`. Formatting it takes milliseconds, so another thread does that.
async fn status_frame(core: &Core, query: Query) -> Vec<u8> {
    match core.logs.count() > limits::STAR_LOGS {
        true => snapshots::publish_changes(core),
        false => snapshots::publish(core),
    }
    let (node, bell) = (core.node.clone(), core.node.bells[core.index].clone());
    let build = move || {
        let json = {
            let mut status = status::snapshot(&node).status;
            if query.log == LAGGING {
                status
                    .shards
                    .retain(|it| it.role != json::Role::Idle && !it.is_in_sync());
            }
            pack_status(serde_json::to_string(&status).expect("its keys are text"))
        };
        let head = Body::from(StatusOk {}).encode(query.correlation, query.log, json.len());
        [head, json].concat()
    };
    core.node.reporter.run_for(bell, build).await
}

/// An `Append` or `AppendIf` whose payload is still to be read.
struct AppendFrame {
    correlation: u64,
    log: LogId,
    payload: usize,
    body: Append,
    condition: Option<(Offset, Epoch)>,
}

impl AppendFrame {
    /// Where the append goes and the level that it asks for, or why it is refused.
    fn check(&self, core: &Core) -> Result<(Home, Level), (Code, [u64; 2])> {
        let most = core.node.config.log.max_batch_bytes;
        let Some(level) = Level::from_number(self.body.level & !(RETRY | RESUMING)) else {
            return Err((Code::UnknownLevel, [self.body.level.into(), 0]));
        };
        if self.payload > most {
            return Err((Code::TooLarge, [self.payload as u64, most as u64]));
        }
        if self.payload == 0 {
            return Err((Code::BadBatch, [0, 0]));
        }
        let home = home_of(core, self.log).ok_or((Code::UnknownLog, [0, 0]))?;
        Ok((home, level))
    }

    /// Whether the batch fills most of a block.
    fn is_large(&self, core: &Core) -> bool {
        2 * self.payload > core.node.config.log.max_block_bytes
    }

    /// The event for the log, once the payload is in `buffer` at `start`.
    fn event(&self, from: &Connection, level: Level, buffer: BufferId, start: usize) -> Event {
        Event::Append {
            request: Request {
                connection: from.id,
                correlation: self.correlation,
            },
            level,
            timeout_ms: self.body.timeout_ms,
            buffer,
            start,
            len: self.payload,
            condition: self.condition,
            attempt: match self.body.level & (RETRY | RESUMING) {
                0 => Attempt::First,
                RESUMING => Attempt::Resuming,
                _ => Attempt::Retry,
            },
        }
    }
}

fn append_frame(incoming: &Incoming) -> Option<AppendFrame> {
    let (level, timeout_ms, condition) = match incoming.body.as_ref()? {
        Ok(Body::Append(it)) => (it.level, it.timeout_ms, None),
        Ok(Body::AppendIf(it)) => (it.level, it.timeout_ms, Some((it.offset, it.epoch))),
        _ => return None,
    };
    Some(AppendFrame {
        correlation: incoming.header.correlation,
        log: incoming.header.log,
        payload: incoming.header.payload_len,
        body: Append { level, timeout_ms },
        condition,
    })
}

/// Where a log is.
#[derive(Clone, Copy)]
enum Home {
    /// On this core, at this index among the core's logs.
    Here(usize),
    /// On the core with this index.
    Core(usize),
}

fn home_of(core: &Core, log: LogId) -> Option<Home> {
    let here = core.logs.index_of(log).map(Home::Here);
    here.or_else(|| core.node.owner(log).map(Home::Core))
}

/// Finds the core that owns a log. Sends the client an error if this node has no such log.
fn find_log(core: &Core, connection: &Connection, correlation: u64, log: LogId) -> Option<Home> {
    let home = home_of(core, log);
    if home.is_none() {
        connection.refuse(Code::UnknownLog, [0, 0], correlation, log);
    }
    home
}

/// Records a request as unanswered. Ends the connection and returns false if the correlation id is
/// in use.
fn track_request(
    core: &Core,
    connection: &Connection,
    log: LogId,
    correlation: u64,
    bytes: usize,
) -> bool {
    if !connection.note_request(correlation, bytes) {
        connection.refuse(Code::BadFrame, [correlation, 0], correlation, log);
        connection.close_after_queue(core.net.close_deadline());
        return false;
    }

    true
}

/// Delivers a request to a local log or to the owning core. Returns false if the connection ended
/// first.
async fn submit(
    core: &Rc<Core>,
    connection: &Connection,
    home: Home,
    log: LogId,
    event: Event,
) -> bool {
    if let Some(key) = connection.using.news_for(log) {
        let is_told = deliver(core, connection, home, log, Event::Use(connection.id, key)).await;
        if !is_told {
            if let Event::Append { buffer, .. } = event {
                core.net.pool.borrow_mut().release(buffer);
            }
            return false;
        }
    }
    deliver(core, connection, home, log, event).await
}

async fn deliver(
    core: &Rc<Core>,
    connection: &Connection,
    home: Home,
    log: LogId,
    event: Event,
) -> bool {
    match home {
        Home::Here(local) => {
            connection.attached_logs.borrow_mut().insert(local);
            core.deliver(local, event);
            true
        }
        Home::Core(owner) => handoff::hand_over(core, connection, owner, log, event).await,
    }
}

async fn append(
    core: &Rc<Core>,
    connection: &Rc<Connection>,
    reader: &mut Reader,
    frame: AppendFrame,
) -> Result<bool, ReadError> {
    let (correlation, log, payload) = (frame.correlation, frame.log, frame.payload);
    let (home, level) = match frame.check(core) {
        Ok(checked) => checked,
        Err((code, details)) => {
            connection.refuse(code, details, correlation, log);
            return reader.skip(payload).await.map(|()| true);
        }
    };
    // A large batch is received where its block will have it.
    let is_large = frame.is_large(core);
    let start = limits::BLOCK_HEADER * usize::from(is_large && matches!(home, Home::Here(_)));
    let buffer = arrivals::receive(&core.net, connection, reader, start..start + payload).await?;
    if !track_request(core, connection, log, correlation, payload) {
        core.net.pool.borrow_mut().release(buffer);
        return Ok(false);
    }
    let event = frame.event(connection, level, buffer, start);
    Ok(submit(core, connection, home, log, event).await)
}

/// Handles a request about cursors, from a client that may read; false if the connection ends.
async fn cursor(
    core: &Rc<Core>,
    connection: &Connection,
    body: Cursor,
    stamp: Option<Stamp>,
    claim: Option<(ClaimKind, u64)>,
    of: &FrameHeader,
) -> bool {
    let (correlation, log, node) = (of.correlation, of.log, &core.node);
    let changes = body.operation != Operation::List;
    if changes && !access::allows(core, connection, Need::Cursor(body.name), of) {
        return true;
    }
    let deletes_records = changes && body.name == Some(crate::deleted::name());
    if deletes_records && !access::allows(core, connection, Need::Control, of) {
        return true;
    }
    let Some(home) = find_log(core, connection, correlation, log) else {
        return true;
    };
    if !track_request(core, connection, log, correlation, of.body_len) {
        return false;
    }
    let has_control = connection
        .pass
        .borrow_mut()
        .has(&node.security, Need::Control);
    let order = CursorOrder {
        request: Request {
            connection: connection.id,
            correlation,
        },
        body,
        stamp,
        claim,
        may_mark: node.config.node.admin_control && has_control,
    };
    submit(core, connection, home, log, Event::Cursor(order.into())).await
}

/// Handles a read; false if the connection ends.
async fn read(core: &Rc<Core>, connection: &Connection, body: &Read, query: Query) -> bool {
    let max_bytes = body.max_bytes.min(limits::MAX_BUFFER_BYTES as u32);
    if body.level == CONFIRMED {
        let event = |request| Event::ConfirmedRead {
            request,
            offset: body.offset,
            max_bytes,
            wait_ms: body.wait_ms,
            last_epoch: body.last_epoch,
        };
        return submit_query(core, connection, query, event).await;
    }
    let Some(level) = ReadLevel::from_number(body.level) else {
        let level = u64::from(body.level);
        connection.refuse(Code::UnknownLevel, [level, 0], query.correlation, query.log);
        return true;
    };
    let event = |request| Event::Read {
        request,
        offset: body.offset,
        max_bytes,
        wait_ms: body.wait_ms,
        level,
        last_epoch: body.last_epoch,
    };
    submit_query(core, connection, query, event).await
}

/// The correlation id of a request without payload, and the log that it is for.
#[derive(Clone, Copy)]
struct Query {
    correlation: u64,
    log: LogId,
}

/// Hands a request without payload to its log; false if the connection ends.
async fn submit_query(
    core: &Rc<Core>,
    connection: &Connection,
    Query { correlation, log }: Query,
    event: impl FnOnce(Request) -> Event,
) -> bool {
    let Some(home) = find_log(core, connection, correlation, log) else {
        return true;
    };
    if !track_request(core, connection, log, correlation, 0) {
        return false;
    }
    let request = Request {
        connection: connection.id,
        correlation,
    };
    submit(core, connection, home, log, event(request)).await
}
