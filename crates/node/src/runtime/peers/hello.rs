//! The Hello that opens a connection between nodes: this core's own, and the checks of a peer's.
//!
//! The accepting node checks, in order: protocol, cluster, node and cluster settings; TLS and the
//! certificate (`access.rs`); the secret, if there is one (`trust.rs`); and the finalized
//! capabilities (`members.rs`). Then both compare disk ids (`meeting.rs`). `dial.rs` has the
//! dialing side.

use super::meeting;
use super::trust::{self, HandshakeError};
use crate::config::Config;
use crate::runtime::clients::access;
use crate::runtime::cluster::members::require;
use crate::runtime::logs::driver::Core;
use crate::runtime::net::connection::Connection;
use crate::runtime::net::reader::Reader;
use millrace_engine::membership::hears_unknown_peers;
use millrace_wire::body::{Channel, Hello, HelloOk, PROTOCOL};
use millrace_wire::capability::Capabilities;
use millrace_wire::code::Code;
use millrace_wire::trust::HAS_SECRET;
use millrace_wire::types::{LogId, NodeId};

/// The Hello of this core.
pub(super) fn hello(core: &Core, target: NodeId, channel: Channel) -> Hello {
    let config = &core.node.config;
    Hello {
        protocol: PROTOCOL,
        cluster: config.cluster.id,
        node: config.node.id,
        target,
        channel,
        cores: config.cores.count as u16,
        core: core.index as u16,
        fingerprint: match channel {
            Channel::Star => config.star_fingerprint(),
            Channel::Data | Channel::Control => core.node.members.fingerprint(config),
        },
        capabilities: Capabilities::HERE.bits()
            | match core.node.security.secrets() {
                Some(_) => HAS_SECRET,
                None => 0,
            },
    }
}

/// Answers a Hello and authenticates the peer, before any of its frames reach a log.
pub(super) async fn greet(
    core: &Core,
    connection: &Connection,
    reader: &mut Reader,
    hello: &Hello,
    log: LogId,
) -> Result<(), HandshakeError> {
    if let Err(refused) = check(core, hello, log) {
        // A refusal shows ids and settings, so a stranger must first prove that it is a node.
        let is_stranger = core.node.security.is_stranger(connection.source.get());
        if is_stranger && refused.0 != Code::WrongVersion {
            access::check_any_node(core, connection)?;
            trust::agree(core, hello).map_err(HandshakeError::Here)?;
            trust::demand(core, connection, reader, hello, log).await?;
        }
        return Err(HandshakeError::Here(refused));
    }
    // A node of a cluster with a layout sends the other fingerprint, and is heard at once.
    if hello.fingerprint == core.node.config.fingerprint() {
        meeting::listen_before_founding(core).await;
    }
    access::check_node(core, connection, hello)?;
    trust::demand(core, connection, reader, hello, log).await?;
    access::check_mirror(core, connection, hello.cluster).map_err(HandshakeError::Here)?;
    check_capabilities(core, hello.channel, hello.node, hello.capabilities)?;
    let config = &core.node.config;
    let answer = HelloOk {
        protocol: PROTOCOL,
        node: config.node.id,
        cores: config.cores.count as u16,
        capabilities: Capabilities::HERE.bits(),
    };
    connection.send_body(answer, 0, log);
    trust::trusted(core, reader).await
}

/// Refuses a peer whose Hello or HelloOk lacks a capability that this node needs of it.
pub(super) fn check_capabilities(
    core: &Core,
    channel: Channel,
    node: NodeId,
    bits: u64,
) -> Result<(), HandshakeError> {
    let said = Capabilities::from_bits(bits);
    let checked = match channel {
        // Each cluster of a star finalizes by itself.
        Channel::Star => require(Capabilities::RELEASED, said),
        Channel::Data | Channel::Control => core.node.members.check(node, said),
    };
    checked.map_err(HandshakeError::Here)
}

/// Why a Hello is refused, with this side's value and the other's.
fn check(core: &Core, hello: &Hello, log: LogId) -> Result<(), (Code, [u64; 2])> {
    let config = &core.node.config;
    if hello.protocol != PROTOCOL {
        let versions = [u64::from(PROTOCOL), u64::from(hello.protocol)];
        return Err((Code::WrongVersion, versions));
    }
    match hello.channel {
        Channel::Star => super::star::check(core, hello)?,
        Channel::Data | Channel::Control => check_member(core, hello)?,
    }
    trust::agree(core, hello)?;
    if hello.channel != Channel::Control && core.logs.index_of(log).is_none() {
        return Err(match core.node.owner(log) {
            Some(owner) => (Code::WrongCore, [u64::from(port_of(config, owner)), 0]),
            None => (Code::UnknownLog, [0, 0]),
        });
    }
    Ok(())
}

fn check_member(core: &Core, hello: &Hello) -> Result<(), (Code, [u64; 2])> {
    let config = &core.node.config;
    let (here, there) = (config.cluster.id.0, hello.cluster.0);
    if here != there {
        return Err((Code::WrongCluster, [u64::from(here), u64::from(there)]));
    }
    // A removed node must get the list that tells it so.
    let known =
        core.node.address(hello.node).is_some() || core.node.members.has_removed(hello.node);
    let leaves_ids = !config.cluster.is_fixed && hello.fingerprint == config.star_fingerprint();
    let members = &core.node.members;
    let hears_all = || hears_unknown_peers(&members.membership()) || members.may_miss_nodes(config);
    let is_heard = known || leaves_ids && hears_all();
    if !is_heard && hello.target == config.node.id && !config.cluster.is_fixed {
        return Err((Code::NotJoined, [0; 2]));
    }
    if hello.target != config.node.id || hello.node == config.node.id || !is_heard {
        let nodes = [u64::from(config.node.id.0), u64::from(hello.target.0)];
        return Err((Code::WrongNode, nodes));
    }
    if hello.fingerprint != config.fingerprint() && !leaves_ids {
        let prints = [config.fingerprint(), hello.fingerprint].map(u64::from);
        return Err((Code::WrongFingerprint, prints));
    }
    Ok(())
}

/// The port on which a core of this node listens.
fn port_of(config: &Config, core: usize) -> u16 {
    let port = config
        .node
        .address
        .rsplit_once(':')
        .map(|(_, port)| port.parse::<u16>());
    let port = port
        .and_then(Result::ok)
        .expect("the configuration was checked");
    port + core as u16
}
