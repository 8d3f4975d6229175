//! Compares the disk ids and member lists of two nodes, on each new connection.
//!
//! Nodes accept one disk for each node id, because a replaced disk that came back could complete a
//! second majority. `wire/src/membership/list.rs` has the rules. Both sides exchange their lists
//! until the lists are equal. A node saves each update to disk before it sends its list again. Read
//! `hello.rs` for the whole handshake.

use super::trust::{self, HandshakeError};
use crate::config::{Kind, NodeList};
use crate::datadir::identity;
use crate::reactor::names;
use crate::reactor::timer::sleep;
use crate::runtime::cluster::node::Node;
use crate::runtime::logs::driver::Core;
use crate::runtime::net::connection::{Agreed, Connection};
use crate::runtime::net::reader::{ReadError, Reader};
use crate::status::Slot;
use millrace_engine::membership;
use millrace_wire::body::{Body, Disks};
use millrace_wire::capability::Capabilities;
use millrace_wire::code::Code;
use millrace_wire::membership::list::{
    ListedDisk, MemberList, Membership, NEW_MEMBER, Outcome, Proof, Purpose,
};
use millrace_wire::types::NodeId;
use std::io;
use std::rc::Rc;
use std::time::Duration;

/// Limit on exchanges. Two nodes need three, or more if other nodes change the lists meanwhile.
const ROUNDS: usize = 16;

/// How long after its start a blank node listens for a cluster that already has it, before it helps
/// to found one. The members of such a cluster dial it several times meanwhile (`dial.rs`).
const LISTEN_FIRST: Duration = Duration::from_millis(400);

/// Compares disks with a node whose Hello was accepted.
pub(super) async fn agree(
    core: &Rc<Core>,
    connection: &Connection,
    reader: &mut Reader,
    peer: NodeId,
    dialed: bool,
) -> Result<Agreed, HandshakeError> {
    let members = &core.node.members;
    for _ in 0..ROUNDS {
        let changes = members.changes();
        let membership = members.membership();
        let said = exchange(core, connection, reader, &membership).await?;
        if membership.is_lost() {
            write(core, move |it| it.members.recall(&it.config, peer, &said)).await?;
            if members.membership().is_lost() {
                return Err(Code::DisksUnknown.into());
            }
            continue;
        }
        if matches!(said.purpose(), Purpose::Replacement(_)) && membership.list.is_none() {
            create_first_list(core, Some((peer, &said))).await?;
            if members.membership().list.is_none() {
                return Err(Code::DisksUnknown.into());
            }
            continue;
        }
        let known = membership.list.clone();
        let nodes = NodeList::new(&core.node.config, &known);
        let mut outcome = membership.meet(peer, &said, nodes.ids(), false);
        if matches!(outcome, Outcome::Refuse(Code::NotReplaced, _))
            && (said.is_new == NEW_MEMBER || runs_without(&core.node, peer, nodes.ids()))
            && (dialed || is_at_home(core, connection, peer, said.disk).await)
        {
            outcome = membership.meet(peer, &said, nodes.ids(), true);
        }
        match outcome {
            // Two nodes without a list agree, but they must know each other.
            Outcome::Agree if core.node.address(peer).is_none() => {
                return Err(Code::NotJoined.into());
            }
            Outcome::Agree => {
                let facts = members.note(&core.node.config, peer, &said);
                if membership.proof == Proof::Unchecked {
                    let confirm = move |it: &Node| it.members.confirm(&it.config, &known);
                    // A full disk must not part the nodes. The next connection tries again.
                    let _ = write(core, confirm).await;
                }
                adopt_finalized(core, facts.finalized).await?;
                return Ok(Some(changes));
            }
            Outcome::Learn(list) => {
                write(core, move |it| it.members.learn(&it.config, &known, list)).await?;
            }
            Outcome::Store(after) => {
                let unless_changed =
                    move |now: &Membership| (*now == *membership).then_some(*after);
                write(core, move |it| {
                    it.members.recover(&it.config, unless_changed)
                })
                .await?;
            }
            Outcome::Again => {}
            Outcome::Refuse(code, details) => {
                return Err(HandshakeError::Here((code, details)));
            }
        }
    }
    Err(Code::NotReady.into())
}

/// Delays a blank node's Hello, or its answer to one. A delay within the handshake would let the
/// peer give the connection up, and the old connection would then displace its successor here.
pub(super) async fn listen_before_founding(core: &Core) {
    let membership = core.node.members.membership();
    if membership.is_new && membership.list.is_none() && !core.node.config.cluster.is_fixed {
        sleep(LISTEN_FIRST.saturating_sub(core.net.started.elapsed())).await;
    }
}

/// Sends this node's list, and returns the peer's.
pub(super) async fn exchange(
    core: &Core,
    connection: &Connection,
    reader: &mut Reader,
    membership: &Membership,
) -> Result<Disks, HandshakeError> {
    let mut own = membership.says();
    if membership.is_new && core.node.options.new_member {
        own.is_new = NEW_MEMBER;
    }
    own.extras.finalized = core.node.members.finalized().bits();
    own.extras.facts = Some(core.node.members.own_facts(&core.node.config).into());
    connection.send_body(own, 0, core.node.no_log());
    let Body::Disks(said) = trust::next(reader).await? else {
        return Err(Code::WrongDirection.into());
    };
    let has_layout = membership.list.has_layout() || said.extras.layout.is_some();
    let cluster = &core.node.config.cluster;
    // The nodes of a new cluster meet before any of them has a list.
    let may_found = !cluster.join && said.cluster == 0;
    if cluster.needs_list() && !has_layout && !may_found {
        return Err(Code::NotJoined.into());
    }
    if core.node.members.would_found_again(&said) {
        return Err(Code::DisksUnknown.into());
    }
    Ok(said)
}

async fn adopt_finalized(core: &Rc<Core>, finalized: u64) -> io::Result<()> {
    let theirs = Capabilities::from_bits(finalized & Capabilities::HERE.bits());
    if theirs.without(core.node.members.finalized()).is_empty() {
        return Ok(());
    }
    write(core, move |it| it.members.adopt(&it.config, theirs)).await
}

/// Records durably that this node's disk is no longer blank.
pub(super) async fn clear_new_mark(core: &Rc<Core>) -> io::Result<()> {
    write(core, |node| node.members.clear_new_mark(&node.config)).await
}

/// Whether every log runs without the disk of `peer`. A mesh waits for no majority.
fn runs_without(node: &Node, peer: NodeId, nodes: &[NodeId]) -> bool {
    let (own, cluster) = (node.config.node.id, &node.config.cluster);
    let is_up = |it: &NodeId| *it == own || node.members.is_connected(*it);
    let up = Vec::from_iter(nodes.iter().copied().filter(is_up));
    let membership = node.members.membership();
    let published = Vec::from_iter(node.published.iter().map(Slot::read));
    let logs = published.iter().flat_map(|it| it.iter());
    let all = logs.clone().count();
    let running = logs.filter(|log| {
        membership::runs_without(peer, &membership, nodes, &up, !cluster.is_fixed, log)
    });
    cluster.kind == Kind::Mesh || running.count() == all.max(cluster.log_count().into())
}

/// Whether the blank `disk` that has dialed this node runs at the address on record for `peer`.
///
/// The connection shows only its machine. A second node there, with a mistyped id, must not expel
/// the first, so this node dials back.
async fn is_at_home(core: &Rc<Core>, connection: &Connection, peer: NodeId, disk: u64) -> bool {
    if core.node.members.is_connected(peer) {
        return false;
    }
    let known = core.node.address(peer).unwrap_or_default();
    let found = names::addresses(&known).await.unwrap_or_default();
    let from = connection.address.ip();
    if !found.iter().any(|address| address.ip() == from) {
        return false;
    }
    match super::dial::disk_of(core, peer).await {
        Some(answering) => answering == disk,
        // Hand-written clusters may have nodes that take no such connection.
        None => !core.node.members.membership().list.has_layout(),
    }
}

/// Creates the first member list if this node has the lowest id and all other nodes are connected.
/// `order` is set for `millrace replace`: the replaced node, and the frame that names its new disk.
pub(super) async fn create_first_list(
    core: &Rc<Core>,
    order: Option<(NodeId, &Disks)>,
) -> Result<(), ReadError> {
    let replaced = order.map(|(node, said)| ListedDisk {
        node,
        generation: 0,
        disk: said.disk,
        address: said.address.clone(),
    });
    if let Some(entries) = core
        .node
        .members
        .first_member_list(&core.node.config, replaced)
    {
        let found = write(core, move |node| {
            // The new list ends all connections, and the peers adopt this when they meet again.
            if let Some(common) = node.members.common_to_blank_nodes(&node.config) {
                node.members.adopt(&node.config, common)?;
            }
            let mut list = MemberList::found(identity::random()?, entries);
            list.layout = node.config.first_layout();
            node.members
                .learn(&node.config, &MemberList::default(), list)
        });
        found.await.map_err(ReadError::Io)?;
    }
    Ok(())
}

/// Writes to the disk on a blocking thread.
async fn write(
    core: &Rc<Core>,
    write: impl FnOnce(&Node) -> io::Result<()> + Send + 'static,
) -> io::Result<()> {
    let node = core.node.clone();
    let written = core.blocking().run(move || write(&node)).await;
    written.inspect_err(|error| {
        let path = core.node.config.node.data_dir.join("members.toml");
        let path = path.display();
        tracing::error!("{path}: {error}; fix: correct its owner or its disk");
    })
}

impl From<io::Error> for HandshakeError {
    fn from(error: io::Error) -> HandshakeError {
        HandshakeError::Ended(ReadError::Io(error))
    }
}

/// Whether a change of the member list ends a connection, so that the nodes compare again.
pub(crate) fn is_outdated(core: &Core, connection: &Connection) -> bool {
    let members = &core.node.members;
    let news = members.news();
    // Each frame asks this, and the full answer takes locks.
    let Some(changes) = (connection.agreed.get()).filter(|_| news != connection.outlived.get())
    else {
        return false;
    };
    let is_outdated = changes != members.changes()
        && (connection.member()).is_none_or(|peer| members.has_broken_since(peer, changes));
    if !is_outdated {
        connection.outlived.set(news);
    }
    is_outdated
}
