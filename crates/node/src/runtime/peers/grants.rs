//! Passes grants between nodes.
//!
//! They travel on the connections that carry shard 0's heartbeats, and on that shard's connections
//! with other sites. A node offers a digest first, sends everything only if the peer asks, and then
//! sends each change. `security/grants.rs` stores them.
//!
//! A node takes another site's grants only where it has dialed an address of the topology.
//! Otherwise the copy of a site in a drill could add tokens to the real one.

use crate::runtime::cluster::node::Node;
use crate::runtime::logs::driver::Core;
use crate::runtime::net::connection::{Connection, Kind};
use millrace_wire::body::{self, Body, Channel, GrantsOffer, GrantsWanted};
use millrace_wire::grants::{Grant, Grants};
use std::rc::{Rc, Weak};

fn has_rules(node: &Node) -> bool {
    node.config.access_file.is_some()
}

/// Sites with a CA of nodes need not trust each other.
pub(super) fn trusts_sites(node: &Node) -> bool {
    node.config.tls.node_ca_file.is_none()
}

/// Believes the grants that come on this connection.
pub(super) fn take_from(core: &Core, connection: &Connection) {
    connection.grants.takes.set(has_rules(&core.node));
}

/// Sends grants on this connection.
pub(super) fn give_to(core: &Core, connection: &Rc<Connection>) {
    if has_rules(&core.node) {
        core.net
            .grant_receivers
            .borrow_mut()
            .push(Rc::downgrade(connection));
    }
}

/// Sends the offers and the changes that are due.
pub(crate) fn pass_on(core: &Core) {
    let (store, mut all) = (
        core.node.security.grants(),
        core.net.grant_receivers.borrow_mut(),
    );
    all.retain(|it| it.upgrade().is_some_and(|it| !it.is_ending()));
    if all.is_empty() || !store.is_informed() {
        return;
    }
    let now = store.in_force();
    for connection in all.iter().filter_map(Weak::upgrade) {
        match connection.grants.told.replace(Some(now.clone())) {
            None => connection.send_body(GrantsOffer { digest: now.digest }, 0, core.node.no_log()),
            Some(told) if told.digest == now.digest => {}
            Some(told) => send(core, &connection, now.grants.news_for(&told.grants)),
        }
    }
}

fn send(core: &Core, connection: &Connection, pieces: Vec<Vec<Grant>>) {
    for entries in pieces {
        connection.send_body(body::Grants { entries }, 0, core.node.no_log());
    }
}

/// Handles a peer's frame; false unless it is about grants, and may come on this connection.
pub(super) fn on_frame(core: &Core, connection: &Connection, body: &Body) -> bool {
    let store = core.node.security.grants();
    let only_gives = matches!(
        connection.kind.get(),
        Kind::Peer {
            channel: Channel::Star,
            dialed: false,
            ..
        }
    );
    match body {
        Body::GrantsOffer(_) | Body::Grants(_) if only_gives => return false,
        Body::GrantsOffer(_) | Body::Grants(_) if !connection.grants.takes.get() => {}
        Body::GrantsOffer(it) if it.digest == store.in_force().digest => store.set_informed(true),
        Body::GrantsOffer(_) => connection.send_body(GrantsWanted {}, 0, core.node.no_log()),
        Body::Grants(it) => store.receive(it.entries.clone(), it.entries.is_empty()),
        Body::GrantsWanted(_) => {
            let Some(told) = &*connection.grants.told.borrow() else {
                return false;
            };
            send(core, connection, told.grants.news_for(&Grants::default()));
            send(core, connection, vec![Vec::new()]);
        }
        _ => return false,
    }
    true
}
