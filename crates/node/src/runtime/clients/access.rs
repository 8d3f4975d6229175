//! Applies the TLS modes and the access rules to the connections of a core.
//!
//! A client without any right is closed after its first request, and never counts as heard: at the
//! connection limit it is the first to go. A client with some right keeps its connection when a
//! request is denied. Each request is checked, so a removed right needs no new connection. The
//! check comes before the payload is read, so a refused append takes no buffer. `security/pass.rs`
//! decides.

use crate::reactor::tasks::yield_if_needed;
use crate::runtime::logs::driver::Core;
use crate::runtime::net::connection::Connection;
use crate::runtime::net::reader::{Incoming, ReadError, Reader};
use crate::security::{Need, Pass, member};
use millrace_client::transport::TOKEN_CORRELATION;
use millrace_engine::shard::status::Refused;
use millrace_wire::body::{Body, Channel, Hello};
use millrace_wire::code::Code;
use millrace_wire::frame::FrameHeader;
use millrace_wire::streams::KAFKA_GROUPS;
use millrace_wire::types::{LogId, OriginId};

/// Finds out who a client is. Returns its first request, or `None` if the client is refused.
pub(crate) async fn admit_client(
    core: &Core,
    connection: &Connection,
    reader: &mut Reader,
    mut first: Incoming,
) -> Result<Option<Incoming>, ReadError> {
    let (security, session) = (&core.node.security, connection.session());
    let source = connection.source.get();
    connection.pass.replace(Pass::new(source, session, false));
    if session.is_some_and(|session| security.is_member(session)) {
        connection.pass.borrow_mut().show_member();
    }
    while let Some(Ok(Body::Token(body))) = &first.body {
        reader.skip(first.header.payload_len).await?;
        if !take_token(core, connection, &body.token) {
            return Ok(None);
        }
        if !reader.wait_while(Connection::is_send_queue_full).await {
            return Ok(None);
        }
        yield_if_needed().await;
        first = reader.frame().await?;
    }
    if session.is_none() && security.requires_tls(source) {
        connection.refuse(
            Code::TlsRequired,
            [0, 0],
            first.header.correlation,
            first.header.log,
        );
    } else if allows(core, connection, Need::Any, &first.header) {
        return Ok(Some(first));
    }
    connection.close_after_queue(core.net.close_deadline());
    Ok(None)
}

/// Takes a client's token; false if the connection ends. A wrong token is refused with the next
/// request.
pub(super) fn take_token(core: &Core, connection: &Connection, token: &str) -> bool {
    let mut pass = connection.pass.borrow_mut();
    match member::answer(&core.node.security, token, connection.session()) {
        None => pass.show_token(token.as_bytes()),
        Some(Ok(proof)) => {
            pass.show_member();
            connection.send_body(proof, TOKEN_CORRELATION, LogId::default());
        }
        Some(Err(code)) => {
            connection.refuse(code, [0, 0], 0, LogId::default());
            connection.close_after_queue(core.net.close_deadline());
        }
    }
    !connection.is_ending()
}

/// Whether a frame is a request for a log.
pub(super) fn is_for_log(body: &Body) -> bool {
    use Body::{Append, AppendIf, Blocks, Claim, Cursor, CursorIf, Find, Read, Tag};
    matches!(
        body,
        Append(_)
            | AppendIf(_)
            | Blocks(_)
            | Claim(_)
            | Cursor(_)
            | CursorIf(_)
            | Find(_)
            | Read(_)
            | Tag(_)
    )
}

/// Whether a request may add a block to a log.
fn writes(body: &Body) -> bool {
    match body {
        Body::Cursor(it) => it.operation != millrace_wire::cursors::Operation::List,
        Body::Blocks(_) | Body::Find(_) | Body::Read(_) => false,
        _ => is_for_log(body),
    }
}

/// A node that is shut out hears of no more revocations, so only an operator may read there.
fn is_rescue(core: &Core, connection: &Connection, body: &Body) -> bool {
    !writes(body)
        && connection
            .pass
            .borrow_mut()
            .has(&core.node.security, Need::Control)
}

/// Whether a client names the stream of Kafka's groups. Without rules, no node proves who it is.
fn meddles(core: &Core, connection: &Connection) -> bool {
    connection
        .using
        .key()
        .is_some_and(|it| it.name.as_str() == KAFKA_GROUPS)
        && core.node.security.rules_version().is_some()
        && !connection.pass.borrow().is_member()
}

/// Whether a client may name one stream after another. A change of the rules must find the readers
/// of a stream, so with rules only a part of a node may.
pub(super) fn may_change_stream(core: &Core, connection: &Connection) -> bool {
    core.node.security.rules_version().is_none() || connection.pass.borrow().is_member()
}

/// Whether the client may send this frame. If not, refuses it.
pub(super) fn admits(core: &Core, connection: &Connection, body: &Body, of: &FrameHeader) -> bool {
    let need = match body {
        _ if core.node.members.is_shut_out()
            && is_for_log(body)
            && !is_rescue(core, connection, body) =>
        {
            Err(Code::ShutOut)
        }
        _ if core.node.config.kafka.is_some() && writes(body) && meddles(core, connection) => {
            Err(Code::NoStreamRight)
        }
        _ if is_for_log(body) || matches!(body, Body::MoreLogs(_)) => {
            connection.using.need_of(&core.node.config, body, of.log)
        }
        Body::Status(_) => Ok(Need::Status),
        // The right `control` must not be able to make itself other rights.
        Body::Tokens(it) if it.entries.is_empty() || connection.pass.borrow().is_member() => {
            Ok(Need::Control)
        }
        Body::NewSecret(_) if connection.pass.borrow().is_member() => connection
            .session()
            .map(|_| Need::Control)
            .ok_or(Code::TlsRequired),
        Body::Tokens(_) | Body::NewSecret(_) => Err(Code::NotANode),
        Body::Token(_) | Body::Use(_) | Body::Progress(_) | Body::Error(_) => return true,
        _ => Ok(Need::Any),
    };
    let need = need.inspect_err(|code| connection.refuse(*code, [0, 0], of.correlation, of.log));
    need.is_ok_and(|need| allows(core, connection, need, of))
}

/// Whether the client has a right. If not, refuses the request.
pub(super) fn allows(core: &Core, connection: &Connection, need: Need, of: &FrameHeader) -> bool {
    let checked = connection
        .pass
        .borrow_mut()
        .check(&core.node.security, need);
    let Err(denial) = checked else {
        return true;
    };
    let (code, details) = denial.on_wire();
    connection.refuse(code, details, of.correlation, of.log);
    false
}

/// Checks how a dialing node has connected, before the secret is proved.
pub(crate) fn check_node(core: &Core, connection: &Connection, hello: &Hello) -> Result<(), Code> {
    // The address of a removed node is forgotten. It only gets the list, and its own is ignored.
    let is_removed = hello.channel != Channel::Star && core.node.members.has_removed(hello.node);
    let is_member = hello.cluster == core.node.config.cluster.id && !is_removed;
    // No certificate names the empty address of an unknown member.
    let address = is_member.then(|| core.node.address(hello.node).unwrap_or_default());
    check_node_at(core, connection, address.as_deref())
}

/// The same for a node whose Hello does not fit this cluster.
pub(crate) fn check_any_node(core: &Core, connection: &Connection) -> Result<(), Code> {
    check_node_at(core, connection, None)
}

fn check_node_at(core: &Core, connection: &Connection, address: Option<&str>) -> Result<(), Code> {
    let security = &core.node.security;
    security.check_node(connection.session(), address)?;
    security.check_dialer(connection.session(), connection.source.get())
}

/// Checks that a node of another cluster may mirror. The secret has been proved, if there is one.
pub(crate) fn check_mirror(
    core: &Core,
    connection: &Connection,
    cluster: OriginId,
) -> Result<(), Refused> {
    if cluster == core.node.config.cluster.id {
        return Ok(());
    }
    let (security, mut pass) = (&core.node.security, connection.pass.borrow_mut());
    *pass = Pass::new(connection.source.get(), connection.session(), true);
    if security.secrets().is_some() {
        pass.show_cluster(cluster.0);
    }
    let checked = pass.check(security, Need::Mirror);
    checked.map_err(|denial| denial.on_wire())
}

/// If the rules have changed since version `seen`, ends the connections that could still get
/// records by a right that they have lost: those of mirrors, and of readers.
pub(crate) fn enforce_changes(core: &Core, seen: &mut Option<u64>) {
    let security = &core.node.security;
    let version = security.rules_version();
    if std::mem::replace(seen, version) == version {
        return;
    }
    for connection in core.net.connections.all().values() {
        let Err(denial) = connection.pass.borrow_mut().check_lasting(security) else {
            continue;
        };
        let (code, details) = denial.on_wire();
        // Appends and cursor requests may be in the log already, so they must not be refused.
        for correlation in connection.unanswered_reads() {
            connection.refuse(code, details, correlation, LogId::default());
        }
        connection.refuse(code, details, 0, LogId::default());
        connection.close_after_queue(core.net.close_deadline());
    }
}
