//! Gives a node's id to another disk or address.
//!
//! `millrace node replace` and `millrace recover` order that at each member's HTTP port. `millrace
//! replace` needs no such port: it connects to each peer with the replaced node's configuration and
//! secret, and sends a `Disks` frame (`wire/src/membership/list.rs`). Everything here blocks.

use crate::config::{Config, ConfigError};
use crate::datadir::identity;
use crate::runtime::cluster::members::require;
use crate::runtime::cluster::node::Node;
use crate::security::{Security, Session, member};
use crate::status::Replacement;
use millrace_client::transport::Stream;
use millrace_wire::body::{Body, Channel, Hello, PROTOCOL, Trusted};
use millrace_wire::capability::Capabilities;
use millrace_wire::code::Code;
use millrace_wire::frame;
use millrace_wire::limits::{FRAME_HEADER, HANDSHAKE_MS};
use millrace_wire::membership::list::{MemberList, Membership, Purpose, is_address};
use millrace_wire::trust::{HAS_SECRET, Meeting};
use millrace_wire::types::{LogId, NodeId, ShardId};
use std::io::{self, Read, Write};
use std::time::Duration;

/// Limit on the member lists read from one peer while waiting for the list that names the new disk.
const ANSWERS: usize = 8;

/// Reads this node's disk id and member list. Creates the identity files if they are missing.
pub fn membership(config: &Config) -> Result<Membership, ConfigError> {
    let directory = &config.node.data_dir;
    if identity::membership(config).is_err() {
        crate::runtime::process::preflight::data_directory(directory)?;
        match identity::lock(directory) {
            Ok(_lock) => identity::check(config, true).map(|_| ())?,
            // A node that just started holds the lock and has written the file meanwhile.
            Err(error) => identity::membership(config)
                .map(|_| ())
                .map_err(|_| error)?,
        }
    }
    identity::membership(config).map_err(|error| {
        let rule = "members.toml must be readable";
        let fix = "correct its owner or its disk";
        ConfigError::new(
            "node.data_dir",
            format!("{} ({error})", directory.display()),
            rule,
            fix,
        )
    })
}

/// Tells the peer `to` to replace the disk id that it has on record for this node. Returns the
/// peer's list once the peer has persisted the change, or the reason for failure.
pub fn order(
    config: &Config,
    security: &Security,
    membership: &Membership,
    to: (NodeId, &str),
) -> Result<MemberList, String> {
    let fingerprint = if identity::follows_list(config) {
        config.star_fingerprint()
    } else {
        config.fingerprint()
    };
    let mut wire = Wire::open(config, security, to, fingerprint)?;
    let own = config.node.public_address.as_str();
    for _ in 0..ANSWERS {
        let Body::Disks(said) = wire.next()? else {
            return Err(Code::WrongDirection.explain([0, 0]));
        };
        let entry = said
            .members
            .iter()
            .find(|entry| entry.node == membership.node);
        if entry.is_some_and(|entry| entry.disk == membership.disk && entry.address == own) {
            return Ok(MemberList::of_frame(&said));
        }
        wire.send(membership.frame(Purpose::Replacement(own)))?;
    }
    Err("it refused the order; fix: try again".to_owned())
}

/// Carries out an operator's order on a member.
pub(super) fn carry_out(node: &Node, order: &Replacement) -> Result<(), String> {
    let (config, members, id) = (&node.config, &node.members, NodeId(order.node));
    let known = members.membership().list.clone();
    check_number(node, order.cluster)?;
    // A replaced disk may be the only one that still has a list.
    let is_sound = (id != config.node.id || order.disk == members.membership().disk)
        && order.disk != 0
        && !order.address.is_empty()
        && is_address(&order.address);
    let Some(listed) = known.of(id).filter(|_| is_sound) else {
        return Err(format!(
            "it has no peer {id}; fix: see `millrace node list`"
        ));
    };
    if listed.disk != order.disk && members.is_connected(id) {
        return Err(format!(
            "it is connected to node {id}; fix: correct the id, or stop that node"
        ));
    }
    if order.checks_only {
        let fingerprint = members.fingerprint(config);
        return Wire::open(config, &node.security, (id, &order.address), fingerprint).map(drop);
    }
    if listed.disk == order.disk && node.address(id).as_ref() == Some(&order.address) {
        return Ok(());
    }
    let mut list = known.clone();
    list.replace(id, order.disk, Some(&order.address));
    members
        .learn(config, &known, list)
        .map_err(crate::runtime::cluster::resize::unwritable)
}

/// Refuses an order that is meant for another cluster number.
pub(super) fn check_number(node: &Node, number: u64) -> Result<(), String> {
    let membership = node.members.membership();
    if membership.list.cluster != number || membership.is_shut_out {
        return Err(
            "another recovery has changed the cluster; fix: let it end, and see `millrace status`"
                .to_owned(),
        );
    }
    Ok(())
}

/// Goes through the handshake with a node that is to be added, up to the exchange of lists.
pub(super) fn greet_new_node(
    config: &Config,
    security: &Security,
    to: (NodeId, &str),
) -> Result<(), String> {
    Wire::open(config, security, to, config.star_fingerprint()).map(drop)
}

/// A connection to a peer, in the name of the configured node.
struct Wire {
    stream: Stream,
    session: Option<Session>,
    log: LogId,
}

impl Wire {
    fn open(
        config: &Config,
        security: &Security,
        to: (NodeId, &str),
        fingerprint: u32,
    ) -> Result<Wire, String> {
        let dialed = member::dial(security, to.1, Duration::from_millis(HANDSHAKE_MS));
        let (stream, session) = dialed.map_err(|error| error.to_string())?;
        let checked = security.check_node(session.as_ref(), Some(to.1));
        checked.map_err(|code| code.explain([0, 0]))?;
        let log = LogId::default();
        let mut wire = Wire {
            stream,
            session,
            log,
        };
        wire.greet(config, security, to.0, fingerprint)?;
        Ok(wire)
    }

    fn send(&mut self, body: impl Into<Body>) -> Result<(), String> {
        let bytes = body.into().encode(0, self.log, 0);
        let sent = self.stream.write_all(&bytes);
        sent.map_err(|error| error.to_string())
    }

    /// The next frame; a refusal is an error.
    fn next(&mut self) -> Result<Body, String> {
        let mut head = [0; FRAME_HEADER];
        let lost = |error: io::Error| format!("the connection ended: {error}");
        self.stream.read_exact(&mut head).map_err(lost)?;
        let bad = || Code::BadFrame.explain([0, 0]);
        let header = frame::read_header(&head).map_err(|_| bad())?;
        let mut body = vec![0; header.body_len];
        self.stream.read_exact(&mut body).map_err(lost)?;
        frame::check(&header, &head, &body).map_err(|_| bad())?;
        match Body::decode(header.kind, &body) {
            Some(Ok(Body::Error(error))) => {
                let code = Code::from_number(error.code).unwrap_or(Code::Unsupported);
                Err(code.explain([error.detail, error.detail_two]))
            }
            Some(Ok(body)) if header.payload_len == 0 => Ok(body),
            _ => Err(bad()),
        }
    }

    /// Hello and proofs, as `dial.rs` does it.
    fn greet(
        &mut self,
        config: &Config,
        security: &Security,
        target: NodeId,
        fingerprint: u32,
    ) -> Result<(), String> {
        self.log = LogId {
            origin: config.cluster.id,
            shard: ShardId(0),
        };
        let secrets = security.secrets();
        let has_secret = if secrets.is_some() { HAS_SECRET } else { 0 };
        let hello = Hello {
            protocol: PROTOCOL,
            cluster: config.cluster.id,
            node: config.node.id,
            target,
            channel: Channel::Control,
            cores: config.cores.count as u16,
            core: 0,
            fingerprint,
            capabilities: Capabilities::HERE.bits() | has_secret,
        };
        self.send(hello.clone())?;
        let mut answer = self.next()?;
        if let (Some(secrets), Body::Challenge(challenge)) = (&secrets, &answer) {
            let meeting = Meeting {
                hello,
                log: self.log,
                accepting_nonce: challenge.nonce,
                binding: self.session.as_ref().map(|session| session.binding),
            };
            let mut nonce = [0; 32];
            getrandom::fill(&mut nonce).map_err(|error| error.to_string())?;
            let proof = secrets.answer(&meeting, nonce);
            self.send(proof.clone())?;
            let Body::ProofOk(ok) = self.next()? else {
                return Err(Code::WrongDirection.explain([0, 0]));
            };
            let checked = secrets.check_ok(&meeting, &proof, &ok);
            checked.map_err(|code| code.explain([0, 0]))?;
            answer = self.next()?;
            self.send(Trusted {})?;
        }
        let Body::HelloOk(ok) = answer else {
            return Err(Code::SecretMissing.explain([0, 1]));
        };
        require(
            Capabilities::RELEASED,
            Capabilities::from_bits(ok.capabilities),
        )
        .map_err(|(code, details)| code.explain(details))
    }
}
