//! The I/O of a star (a primary cluster and its secondaries): connections, operators' requests, and
//! the state that the logs of a node share.
//!
//! A star connection carries one log between any two nodes of a star. Its handshake checks the
//! protocol, the settings that all clusters must share, and the secret. The log decides what the
//! peer gets. `dial.rs` opens the socket, and `peer.rs` reads the frames.

use super::grants;
use super::hello;
use super::peer;
use super::pool;
use super::trust::HandshakeError;
use crate::runtime::cluster::resize::check_room;
use crate::runtime::logs::driver::Core;
use crate::runtime::logs::lifecycle;
use crate::runtime::net::connection::{Connection, Kind, Partner};
use crate::runtime::net::reader::{ReadError, Reader};
use crate::status::Slot;
use millrace_engine::shard::{Event, LogStatus};
use millrace_engine::star::change::{Order, Plan};
use millrace_engine::star::{Neighbour, NodeView, Peer};
use millrace_wire::body::{Channel, Hello};
use millrace_wire::capability::{Capabilities, Capability};
use millrace_wire::code::Code;
use millrace_wire::membership::roster::Step;
use millrace_wire::topology::{Node, Version};
use millrace_wire::types::{LogId, ShardId};
use std::rc::Rc;
use std::sync::atomic::Ordering;

/// Serves an accepted connection whose Hello asked for the star channel.
pub(crate) async fn serve_accepted(
    core: &Rc<Core>,
    connection: &Rc<Connection>,
    reader: &mut Reader,
    hello: &Hello,
    log: LogId,
) -> Result<(), ReadError> {
    let peer = Peer {
        cluster: hello.cluster,
        node: hello.node,
    };
    match hello::greet(core, connection, reader, hello, log).await {
        Ok(()) => {
            let local = core.logs.index_of(log).expect("the handshake checked it");
            if carries_grants(core, peer, log) {
                grants::give_to(core, connection);
            }
            let said = Capabilities::from_bits(hello.capabilities);
            serve(core, connection, reader, (peer, said), local, false).await
        }
        Err(HandshakeError::Ended(error)) => Err(error),
        Err(HandshakeError::There(_)) => Ok(()),
        Err(HandshakeError::Here((code, details))) => {
            if code != Code::WrongCore {
                let refused = &core.node.counters.refused_peers;
                refused.fetch_add(1, Ordering::Relaxed);
            }
            // The dialing node shows the refusal in its status.
            connection.refuse(code, details, 0, log);
            connection.close_after_queue(core.net.close_deadline());
            Ok(())
        }
    }
}

/// Whether the accepting side of a log's connection sends grants to the dialing side.
pub(super) fn carries_grants(core: &Core, peer: Peer, log: LogId) -> bool {
    let is_other_site = peer.cluster != core.node.config.cluster.id;
    is_other_site && log.shard == ShardId(0) && grants::trusts_sites(&core.node)
}

/// Checks the sender and the target of a Hello. A joining node does not know the target's id yet,
/// and sends 0 instead.
pub(super) fn check(core: &Core, hello: &Hello) -> Result<(), (Code, [u64; 2])> {
    let config = &core.node.config;
    if hello.target.0 != 0 && hello.target != config.node.id {
        return Err((
            Code::WrongNode,
            [config.node.id.0.into(), hello.target.0.into()],
        ));
    }
    if hello.fingerprint != config.star_fingerprint() {
        return Err((Code::WrongStar, [0; 2]));
    }
    Ok(())
}

/// Announces an open connection to its log, and delivers its frames until it ends.
pub(super) async fn serve(
    core: &Rc<Core>,
    connection: &Rc<Connection>,
    reader: &mut Reader,
    (peer, said): (Peer, Capabilities),
    local: usize,
    dialed: bool,
) -> Result<(), ReadError> {
    connection.deadline.set(None);
    lifecycle::identify(
        core,
        connection,
        Kind::Peer {
            node: peer.node,
            channel: Channel::Star,
            dialed,
        },
    );
    if peer.cluster != core.node.config.cluster.id && core.logs.id(local).shard == ShardId(0) {
        let partner = Partner {
            cluster: peer.cluster,
            node: peer.node,
            adds_logs: said.has(Capability::ManyLogs),
            core: None,
        };
        pool::meet(core, connection, partner);
    }
    connection.attached_logs.borrow_mut().insert(local);
    core.deliver(
        local,
        Event::StarUp {
            peer,
            connection: connection.id,
            dialed,
        },
    );
    peer::read_frames(core, connection, reader, dialed).await
}

/// Sends each log of this core a summary of the star state of all the node's logs, if it differs
/// from `last_sent`, the last summary sent.
pub(crate) fn share_view(core: &Core) {
    let config = &core.node.config;
    let published: Vec<_> = core.node.published.iter().map(Slot::read).collect();
    let logs = published.iter().flat_map(|logs| logs.iter());
    let mut view = NodeView::of(logs.clone().map(|log| &log.star));
    if view.newest.is_some() {
        view.neighbours = neighbours(core);
        let first = logs.clone().find(|it| it.log.shard == ShardId(0));
        view.first = first.and_then(|it| it.star.seat);
    }
    if view == *core.told.view.borrow() || logs.count() < config.cluster.logs().count() {
        return;
    }
    core.deliver_to_all(|| Event::NodeView(view.clone()));
    core.told.view.replace(view);
}

fn neighbours(core: &Core) -> Vec<Neighbour> {
    let membership = core.node.members.membership();
    let neighbour = |id| {
        let address = core.node.address(id).unwrap_or_default();
        let entry = membership.list.of(id);
        Neighbour {
            is_announced: entry.is_some_and(|it| it.address == address),
            node: Node { id, address },
        }
    };
    let ids = core.node.members.nodes(&core.node.config);
    ids.into_iter().map(neighbour).collect()
}

/// Carries out the waiting orders, on the core that owns shard 0.
pub(crate) fn take_orders(core: &Core) {
    if core.index > 0 {
        return;
    }
    while let Some((order, answer)) = core.node.star_orders.take() {
        // Skip a request that has timed out: the operator no longer expects it to take effect.
        if !answer.is_closed() {
            let _ = answer.send(carry_out(core, 0, &order));
        }
    }
}

fn carry_out(core: &Core, local: usize, order: &Order) -> Result<Version, String> {
    if let Order::Apply(plan) = order {
        check_plan(core, local, plan)?;
    }
    if let Order::Switch(_) = order {
        check_no_move(core)?;
    }
    // The event makes the log ready, so the actions that follow from the order are collected.
    core.deliver(local, Event::Timer);
    let started = core.logs.order(local, core.clock.now(), order);
    let version = started.map_err(|why| why.to_string())?;
    tracing::info!(?order, %version, "an operator's order");
    Ok(version)
}

/// A move would stand still for as long as the cluster is a secondary.
fn check_no_move(core: &Core) -> Result<(), String> {
    let moves = |log: &&LogStatus| {
        log.roster
            .as_ref()
            .is_some_and(|it| it.step != Step::Stable)
    };
    for logs in core.node.published.iter().map(Slot::read) {
        if let Some(shard) = logs
            .iter()
            .map(|it| &**it)
            .find(moves)
            .map(|it| it.log.shard)
        {
            return Err(format!(
                "shard {shard} is moving to other nodes; fix: finish `millrace resize` first"
            ));
        }
    }
    Ok(())
}

/// Checks what the log cannot know: the room for connections.
fn check_plan(core: &Core, local: usize, plan: &Plan) -> Result<(), String> {
    let known = core.logs.get(local).status(core.clock.now()).star.topology;
    let nodes = plan.clusters.iter().map(|it| it.nodes.len()).sum();
    check_room(&core.node, known.as_ref(), nodes)
}
