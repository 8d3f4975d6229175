//! Connects to other nodes: control connections always, data connections when a log asks.
//!
//! The core at a peer's base port reports how many cores the peer has. A core that does not own the
//! requested log redirects to the owner's port. Neither the count nor the port is cached for the
//! next connection. The backoff starts short, so nodes that start together connect quickly. If a
//! host name has several addresses, they share one timeout. Read `reactor/names.rs` and `peer.rs`
//! next.

use super::hello::check_capabilities;
use super::hello::hello;
use super::peer::{self, Carried};
use super::trust::{self, HandshakeError};
use crate::config::TlsMode;
use crate::reactor::names;
use crate::reactor::socket::Socket;
use crate::reactor::tasks::spawn;
use crate::reactor::timer::sleep;
use crate::runtime::clients::access;
use crate::runtime::clients::metadata;
use crate::runtime::logs::cluster_news;
use crate::runtime::logs::dials::{Ending, Target};
use crate::runtime::logs::driver::Core;
use crate::runtime::logs::lifecycle;
use crate::runtime::net::connection::Connection;
use crate::runtime::net::handshake;
use crate::runtime::net::reader::{ReadError, Reader};
use crate::runtime::net::throttle::{self, Stage};
use millrace_engine::shard::Event;
use millrace_engine::shard::status::Refused;
use millrace_wire::body::{Body, Channel, Hello, HelloOk, PROTOCOL, Trusted};
use millrace_wire::capability::Capabilities;
use millrace_wire::code::Code;
use millrace_wire::limits;
use millrace_wire::types::{LogId, NodeId};
use std::io;
use std::net::SocketAddr;
use std::rc::Rc;
use std::time::{Duration, Instant};

const FIRST_BACKOFF: Duration = Duration::from_millis(limits::FIRST_RETRY_MS);
/// Grace period after this node's start. A peer that was never reached is not reported until then.
const FIRST_START: Duration = Duration::from_secs(10);
/// How often a cluster with a layout dials a member whose port is closed. The member may come back
/// blank, and must hear of the cluster before it founds another (`meeting.rs`).
const ABSENT_RETRY: Duration = Duration::from_millis(100);
/// Redirections from core to core that are followed.
const REDIRECTIONS: usize = 2;

/// An open connection whose Hello was accepted.
struct Dialed {
    connection: Rc<Connection>,
    reader: Reader,
    /// Cores that the peer listens with.
    cores: usize,
    said: Capabilities,
}

/// Why a dial failed.
enum DialError {
    Io(io::Error),
    /// The log lives on another port.
    Port(u16),
    /// The peer refuses this node.
    There(Refused),
    /// This node refuses the peer.
    Here(Refused),
}

impl From<io::Error> for DialError {
    fn from(error: io::Error) -> DialError {
        DialError::Io(error)
    }
}

impl From<HandshakeError> for DialError {
    fn from(why: HandshakeError) -> DialError {
        match why {
            HandshakeError::Ended(ReadError::Io(error)) => DialError::Io(error),
            HandshakeError::Ended(other) => DialError::Io(io::Error::other(other.to_string())),
            HandshakeError::There((Code::WrongCore, [port @ 1..=65_535, _])) => {
                DialError::Port(port as u16)
            }
            HandshakeError::There(why) => DialError::There(why),
            HandshakeError::Here(why) => DialError::Here(why),
        }
    }
}

/// The task that opens the data connections that shards ask for: never ends.
pub(crate) async fn dial_for_shards(core: Rc<Core>) {
    loop {
        for (local, target) in core.dials.take_due(core.node.config.tls.mode) {
            spawn(data(core.clone(), local, target));
        }
        core.dials.wait().await;
    }
}

async fn data(core: Rc<Core>, local: usize, target: Target) {
    let (node, channel, name) = match &target {
        Target::Member(node) => (*node, Channel::Data, None),
        Target::Star(peer, name) if peer.cluster.0 == 0 => (NodeId(0), Channel::Star, name.clone()),
        Target::Star(peer, name) => (peer.node, Channel::Star, name.clone()),
    };
    let log = core.logs.id(local);
    let attempt = async |port| {
        let began = Instant::now();
        let dialed = dial(&core, hello(&core, node, channel), name.clone(), log, port).await;
        (dialed, began.elapsed())
    };
    let (mut outcome, mut took) = attempt(None).await;
    for _ in 0..REDIRECTIONS {
        if let Err(DialError::Port(port)) = outcome {
            (outcome, took) = attempt(Some(port)).await;
        }
    }
    let ending = match &outcome {
        Ok(_) => Ending::Open,
        Err(DialError::Io(it)) if it.kind() == io::ErrorKind::ConnectionRefused => Ending::NoPort,
        Err(_) => Ending::Failed,
    };
    let others = core.dials.end(&target, took, ending);
    let why = match outcome {
        Ok(mut dialed) => {
            let Target::Star(peer, _) = target else {
                return run(&core, dialed, node, Carried::Log(local)).await;
            };
            let (connection, reader) = (&dialed.connection, &mut dialed.reader);
            // A dialed node's topology is believed, so it needs the right too. The cluster at an
            // address of `star.join` is not known, but the operator has named it.
            if peer.cluster.0 != 0
                && let Err(refused) = access::check_mirror(&core, connection, peer.cluster)
            {
                lifecycle::end(&core, connection, reader, Ok(())).await;
                Some(refused)
            } else {
                if peer.cluster.0 != 0 && super::star::carries_grants(&core, peer, log) {
                    super::grants::take_from(&core, connection);
                }
                let there = (peer, dialed.said);
                let ended = super::star::serve(&core, connection, reader, there, local, true).await;
                lifecycle::end(&core, connection, reader, ended).await;
                return super::pool::part(&core, connection);
            }
        }
        Err(DialError::Port(_)) => None,
        Err(DialError::Io(error)) => {
            tracing::debug!(%node, %log, %error, "no connection");
            None
        }
        // The shard shows the refusal in the status of its link.
        Err(DialError::There(refused) | DialError::Here(refused)) => Some(refused),
    };
    for local in others.into_iter().chain([local]) {
        let event = match target {
            Target::Member(peer) => Event::DialFailed { peer, why },
            Target::Star(peer, _) => Event::StarDialFailed { peer, why },
        };
        core.deliver(local, event);
    }
}

/// Tells the logs and the clients of a changed list, and dials its new nodes.
pub(crate) fn follow_list(core: &Rc<Core>) {
    let (config, members) = (&core.node.config, &core.node.members);
    if !cluster_news::tell(core) {
        return;
    }
    metadata::announce(core);
    for node in members.known(config) {
        if core.index == 0
            && let Some(changes) = members.begin_comparison(node)
        {
            spawn(tell_of_change(core.clone(), node, changes));
        }
        if node == config.node.id || !core.dials.add_member(node) {
            continue;
        }
        // Only the node with the lower id dials, so two cores share one control connection. With
        // two, each side could pick a different one as current and miss the other's heartbeats.
        if node > config.node.id {
            spawn(control(core.clone(), node, 0));
        } else if core.index == 0 {
            spawn(compare_lists(core.clone(), node));
        }
    }
}

/// Dials the peers' further cores that share a log with this one, unless a task does so.
pub(crate) fn dial_cores(core: &Rc<Core>) {
    for (node, peer) in core.dials.members() {
        let cores = peer.count.get().max(1);
        for log in 0..core.logs.count() {
            let more = usize::from(core.logs.id(log).shard.0) % cores;
            if more > 0 && peer.dialed.borrow_mut().insert(more) {
                let next = control(core.clone(), node, more);
                let boxed: std::pin::Pin<Box<dyn Future<Output = ()>>> = Box::pin(next);
                spawn(boxed);
            }
        }
    }
}

/// The task that keeps one control connection to a core of a peer open. The peer's first core is
/// always dialed, because it tells how many cores the peer has. Any other is dialed only while it
/// shares a log with this core.
async fn control(core: Rc<Core>, node: NodeId, peer_core: usize) {
    let peer = core.dials.members()[&node].clone();
    let longest = Duration::from_millis(core.node.config.link.retry_backoff_ms);
    let mut backoff = FIRST_BACKOFF.min(longest);
    let log = core.node.no_log();
    let shares = || !peer::shared_logs(&core, peer.count.get(), peer_core).is_empty();
    while !core.node.members.has_removed(node) && (peer_core == 0 || shares()) {
        let port = base_port(&core, node).and_then(|port| port.checked_add(peer_core as u16));
        match dial(&core, hello(&core, node, Channel::Control), None, log, port).await {
            Ok(dialed) => {
                backoff = FIRST_BACKOFF.min(longest);
                core.net.throttle.clear_refusal(Stage::Dialing, node, None);
                let cores = dialed.cores.max(1);
                peer.count.set(cores);
                dial_cores(&core);
                run(&core, dialed, node, Carried::Heartbeats(cores, peer_core)).await;
            }
            Err(failure) => {
                control_failed(&core, node, &failure);
                if matches!(failure, DialError::There(_) | DialError::Here(_)) {
                    // A refusal lasts until an operator acts, so retry slowly.
                    backoff = longest;
                }
            }
        }
        sleep(backoff).await;
        backoff = (2 * backoff).min(longest);
    }
    peer.dialed.borrow_mut().remove(&peer_core);
}

/// The task that dials a lower id while that node does not dial this one, only to compare lists. A
/// node that was removed while it slept would never learn of it otherwise.
async fn compare_lists(core: Rc<Core>, node: NodeId) {
    let (config, members) = (&core.node.config, &core.node.members);
    let longest = 2 * Duration::from_millis(config.link.retry_backoff_ms);
    // A node that a recovery has left out must learn of it before it elects a leader.
    let mut pause = if members.membership().is_new {
        longest
    } else {
        ABSENT_RETRY
    };
    while !members.has_removed(node) && !config.cluster.is_fixed {
        sleep(std::mem::replace(&mut pause, longest)).await;
        let has_layout = members.membership().list.has_layout();
        if members.is_connected(node) {
            if has_layout {
                pause = 2 * ABSENT_RETRY;
            }
            continue;
        }
        match dial_for_list(&core, node).await {
            Err(DialError::Io(_) | DialError::Here((Code::PortUnreachable, _))) if has_layout => {
                pause = ABSENT_RETRY
            }
            Err(_) => {}
            Ok(dialed) => {
                if agrees(&core, dialed, node).await && has_layout {
                    pause = 2 * ABSENT_RETRY;
                }
            }
        }
    }
}

/// Compares lists with a connected node. To dial for thousands of logs again would take a minute.
async fn tell_of_change(core: Rc<Core>, node: NodeId, changes: u64) {
    let members = &core.node.members;
    if members.is_connected(node)
        && let Ok(dialed) = dial_for_list(&core, node).await
        && agrees(&core, dialed, node).await
    {
        return;
    }
    members.fail_comparison(node, changes);
}

/// Compares lists, and closes the connection.
async fn agrees(core: &Rc<Core>, mut dialed: Dialed, node: NodeId) -> bool {
    let (connection, reader) = (&dialed.connection, &mut dialed.reader);
    let met = super::meeting::agree(core, connection, reader, node, true).await;
    lifecycle::end(core, connection, reader, Ok(())).await;
    met.is_ok()
}

async fn dial_for_list(core: &Rc<Core>, node: NodeId) -> Result<Dialed, DialError> {
    // No core has this index, so the connection carries no log.
    let own = Hello {
        core: u16::MAX,
        ..hello(core, node, Channel::Control)
    };
    dial(core, own, None, core.node.no_log(), None).await
}

/// The disk that answers at a node's address.
pub(super) async fn disk_of(core: &Rc<Core>, node: NodeId) -> Option<u64> {
    if core.node.config.cluster.is_fixed {
        return None;
    }
    let mut dialed = dial_for_list(core, node).await.ok()?;
    let (connection, reader) = (&dialed.connection, &mut dialed.reader);
    let membership = core.node.members.membership();
    let said = super::meeting::exchange(core, connection, reader, &membership).await;
    lifecycle::end(core, connection, reader, Ok(())).await;
    said.ok().map(|it| it.disk)
}

/// Hands the frames of an open connection to its shards until it ends.
async fn run(core: &Rc<Core>, dialed: Dialed, node: NodeId, carried: Carried) {
    let Dialed {
        connection,
        mut reader,
        ..
    } = dialed;
    let ended = peer::serve_dialed(core, &connection, &mut reader, node, carried).await;
    lifecycle::end(core, &connection, &mut reader, ended).await;
    super::pool::part(core, &connection);
}

/// Connects to one of a node's addresses. If all fail, returns an explicit refusal rather than a
/// connection error, because the refusal is more informative.
async fn dial(
    core: &Rc<Core>,
    hello: Hello,
    name: Option<String>,
    log: LogId,
    port: Option<u16>,
) -> Result<Dialed, DialError> {
    let (node, channel) = (hello.target, hello.channel);
    super::meeting::listen_before_founding(core).await;
    let name = name.or_else(|| core.node.address(node));
    let name = name.ok_or(DialError::Here((Code::NotJoined, [0, 0])))?;
    let addresses = names::addresses(&name).await.map_err(|error| {
        tracing::debug!(%node, %name, %error, "no address");
        DialError::Here((Code::NameUnknown, [0, 0]))
    })?;
    let share = Duration::from_millis(limits::HANDSHAKE_MS) / addresses.len() as u32;
    let mut failure = DialError::Io(io::ErrorKind::NotFound.into());
    for mut address in addresses {
        if let Some(port) = port {
            address.set_port(port);
        }
        match dial_address(core, hello.clone(), log, &name, address, share).await {
            Err(DialError::Io(error)) => {
                tracing::debug!(%node, %address, %error, "no connection");
                if matches!(failure, DialError::Io(_)) && channel != Channel::Star {
                    let unreachable = unreachable(core, node, address.port()).map(DialError::Here);
                    failure = unreachable.unwrap_or(DialError::Io(error));
                }
            }
            Err(said @ (DialError::There(_) | DialError::Here(_))) => failure = said,
            reached => {
                names::note_reached(&name, address.ip());
                return reached;
            }
        }
    }
    Err(failure)
}

/// The problem to report to operators for an unreachable port. None if the node may just be down.
fn unreachable(core: &Core, node: NodeId, port: u16) -> Option<Refused> {
    let name = core.node.address(node)?;
    let may_be_down = if base_port(core, node) == Some(port) {
        names::was_reached(&name) || core.node.started.elapsed() < FIRST_START
    } else {
        !core.net.connections.has_member(node)
    };
    (!may_be_down).then_some((Code::PortUnreachable, [u64::from(port), 0]))
}

async fn dial_address(
    core: &Rc<Core>,
    hello: Hello,
    log: LogId,
    name: &str,
    address: SocketAddr,
    longest: Duration,
) -> Result<Dialed, DialError> {
    let (connection, mut reader) = connect(core, name, address, longest).await?;
    match greet(core, &connection, &mut reader, name, hello, log).await {
        Ok(ok) => Ok(Dialed {
            connection,
            reader,
            cores: ok.cores.into(),
            said: Capabilities::from_bits(ok.capabilities),
        }),
        Err(why) => {
            if let HandshakeError::Here((code, details)) = why {
                connection.refuse(code, details, 0, log);
                connection.close_after_queue(core.net.close_deadline());
            }
            lifecycle::end(core, &connection, &mut reader, Ok(())).await;
            Err(why.into())
        }
    }
}

/// Opens a connection, with TLS if `tls.mode` asks for it. With `accept`, a node that does not
/// speak TLS is dialed a second time, without it.
async fn connect(
    core: &Rc<Core>,
    name: &str,
    address: SocketAddr,
    longest: Duration,
) -> Result<(Rc<Connection>, Reader), DialError> {
    let mode = core.node.config.tls.mode;
    // A node may have keys only for its clients.
    let mut keys = if mode == TlsMode::Off {
        None
    } else {
        core.node.security.keys()
    };
    loop {
        let socket = Socket::connect(&core.net.ring, address, longest).await?;
        let (connection, mut reader) = lifecycle::open(core, socket, address);
        let Some(keys) = keys.take() else {
            return Ok((connection, reader));
        };
        let Err(error) = handshake::dial(&core.net, &connection, keys, name).await else {
            return Ok((connection, reader));
        };
        lifecycle::end(core, &connection, &mut reader, Ok(())).await;
        // A lost connection or a timeout does not show that the node lacks TLS.
        if error.kind() != io::ErrorKind::InvalidData {
            return Err(error.into());
        }
        if mode == TlsMode::Require {
            return Err(DialError::Here((Code::TlsRequired, [0, 0])));
        }
    }
}

/// Sends Hello and authenticates if challenged. Returns the peer's answer.
async fn greet(
    core: &Core,
    connection: &Connection,
    reader: &mut Reader,
    name: &str,
    hello: Hello,
    log: LogId,
) -> Result<HelloOk, HandshakeError> {
    let security = &core.node.security;
    security.check_node(connection.session(), Some(name))?;
    connection.send_body(hello.clone(), 0, log);
    let (node, channel) = (hello.target, hello.channel);
    let first = trust::next(reader).await?;
    let Body::HelloOk(ok) = trust::prove(core, connection, reader, hello, log, first).await? else {
        return Err(Code::WrongDirection.into());
    };
    if ok.protocol != PROTOCOL {
        let versions = [u64::from(PROTOCOL), u64::from(ok.protocol)];
        return Err(HandshakeError::Here((Code::WrongVersion, versions)));
    }
    if ok.node != node && node.0 != 0 {
        let nodes = [u64::from(ok.node.0), u64::from(node.0)];
        return Err(HandshakeError::Here((Code::WrongNode, nodes)));
    }
    check_capabilities(core, channel, node, ok.capabilities)?;
    if security.secrets().is_some() {
        connection.send_body(Trusted {}, 0, log);
    }
    Ok(ok)
}

/// A control connection could not be opened.
fn control_failed(core: &Core, node: NodeId, failure: &DialError) {
    match failure {
        DialError::Io(error) => {
            core.net.throttle.clear_refusal(Stage::Dialing, node, None);
            tracing::debug!(%node, %error, "no control connection");
        }
        DialError::Port(port) if throttle::may_log_remote_error(&core.net) => {
            tracing::warn!(%node, port, "too many redirects between cores");
        }
        DialError::Port(_) => {}
        DialError::There(why) | DialError::Here(why) => {
            core.notify_refused(node, *why);
            let (code, details) = *why;
            let said = match (failure, code) {
                (_, Code::NameUnknown | Code::PortUnreachable) => "the peer cannot be reached",
                (DialError::Here(_), _) => "peer refused",
                _ => "the peer refuses this node",
            };
            if throttle::should_log_refusal(&core.net, Stage::Dialing, node, None, code) {
                let address = core.node.address(node);
                tracing::warn!(%node, address, "{said}: {}", code.explain(details));
            }
        }
    }
}

fn base_port(core: &Core, node: NodeId) -> Option<u16> {
    let address = core.node.address(node)?;
    address.rsplit_once(':')?.1.parse().ok()
}
