//! Tells other nodes how many logs this one has, and follows a node that has more.
//!
//! `Logs` travels on every control connection. A log of the pool uses that connection only once
//! both ends run it, because its first frames there are not repeated. As with grants, shard 0's
//! connections carry the number between sites, and it is believed only where this node has dialed.
//! `cluster/pool.rs` decides.

use super::peer;
use crate::runtime::cluster::pool::{self, Heard, Room};
use crate::runtime::logs::driver::Core;
use crate::runtime::net::connection::{Connection, Kind, Partner};
use crate::runtime::net::throttle::{self, Stage};
use millrace_wire::body::{Channel, Logs};
use millrace_wire::code::Code;
use std::rc::{Rc, Weak};

/// Begins the exchange on a connection.
pub(super) fn meet(core: &Core, connection: &Rc<Connection>, partner: Partner) {
    connection.pool.partner.set(Some(partner));
    let weak = Rc::downgrade(connection);
    core.net.pool_partners.borrow_mut().push(weak);
    exchange(core, connection, &own(core));
}

/// Sends the changes that are due.
pub(crate) fn pass_on(core: &Core) {
    let own = own(core);
    for connection in partners(core) {
        exchange(core, &connection, &own);
    }
    note_rooms(core);
}

fn partners(core: &Core) -> Vec<Rc<Connection>> {
    let mut all = core.net.pool_partners.borrow_mut();
    all.retain(|it| it.upgrade().is_some_and(|it| !it.is_ending()));
    all.iter().filter_map(Weak::upgrade).collect()
}

fn own(core: &Core) -> Logs {
    let Room { most, why } = pool::own_room(&core.node);
    Logs {
        running: core.node.config.cluster.log_count(),
        ordered: core.node.pool.ordered(),
        most,
        why: why.number(),
    }
}

/// The node at the other end, and whether this node tells it and believes it.
fn ends(connection: &Connection) -> Option<(Partner, [bool; 2])> {
    let (
        partner,
        Kind::Peer {
            channel, dialed, ..
        },
    ) = (connection.pool.partner.get()?, connection.kind.get())
    else {
        return None;
    };
    let is_member = channel == Channel::Control;
    Some((partner, [is_member || !dialed, is_member || dialed]))
}

/// Tells the partner of a change, and lets the logs that both ends now run use the connection.
fn exchange(core: &Core, connection: &Rc<Connection>, own: &Logs) {
    let Some((partner, [tells, _])) = ends(connection) else {
        return;
    };
    let state = &connection.pool;
    if tells && partner.adds_logs && state.told.replace(Some(own.clone())).as_ref() != Some(own) {
        connection.send_body(own.clone(), 0, core.node.no_log());
    }
    let Some((cores, peer_core)) = partner.core else {
        return;
    };
    let there = match &*state.heard.borrow() {
        _ if !partner.adds_logs => own.running,
        None => core.node.config.cluster.shards,
        Some(heard) => heard.running,
    };
    let common = own.running.min(there);
    let before = state.common.replace(common.max(state.common.get()));
    if common > before {
        let mut logs = peer::shared_logs(core, cores, peer_core);
        logs.retain(|it| (before..common).contains(&core.logs.id(*it).shard.0));
        peer::carry_heartbeats(core, connection, logs);
    }
}

/// Takes a peer's `Logs`; false if it may not come on this connection.
pub(super) fn hear(core: &Core, connection: &Rc<Connection>, logs: &Logs) -> bool {
    let Some((partner, [_, true])) = ends(connection) else {
        return false;
    };
    connection.pool.heard.replace(Some(logs.clone()));
    if let Some(Room { most, why }) = pool::follow(&core.node, logs.ordered)
        && throttle::should_log_refusal(&core.net, Stage::Open, partner.node, None, why)
    {
        let node = &core.node.config;
        let details = [
            node.node.id.0.into(),
            most.saturating_sub(node.cluster.shards + 1).into(),
        ];
        tracing::warn!(
            "this node lacks shards that others have: {}",
            why.explain(details)
        );
    }
    exchange(core, connection, &own(core));
    note_rooms(core);
    true
}

/// A connection has ended. No order may count on its node any more.
pub(crate) fn part(core: &Core, connection: &Connection) {
    if connection.pool.partner.get().is_some() {
        note_rooms(core);
    }
}

/// The first core meets every node.
fn note_rooms(core: &Core) {
    if core.index > 0 {
        return;
    }
    let room_of = |connection: Rc<Connection>| -> Option<Heard> {
        let partner = connection.pool.partner.get()?;
        let room = match &*connection.pool.heard.borrow() {
            _ if !partner.adds_logs => Room::NONE,
            None => return None,
            Some(heard) => Room {
                most: heard.most,
                why: Code::from_number(heard.why).unwrap_or(Code::TooManyShards),
            },
        };
        Some((partner.cluster, partner.node, room))
    };
    let heard = partners(core).into_iter().filter_map(room_of).collect();
    let view = core.told.view.borrow();
    let sites = view.newest.iter().flat_map(|it| &it.clusters);
    let sites = Vec::from_iter(sites.filter(|it| !it.removed).map(|it| it.nodes.len()));
    let star_peers = match sites.len() {
        ..=1 => 0,
        _ => sites.iter().sum::<usize>() - 1,
    };
    core.node.pool.set_peers(heard, star_peers);
}
