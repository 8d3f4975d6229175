//! Passes grants between nodes, and answers `millrace token`.
//!
//! They travel on the connections that carry shard 0's heartbeats, and on that shard's connections
//! with other sites. A node offers a digest first, sends everything only if the peer asks, and then
//! sends each change. `security/grants.rs` stores them.
//!
//! A node takes another site's grants only where it has dialed an address of the topology.
//! Otherwise the copy of a site in a drill could add tokens to the real one.

use super::connection::{Connection, Kind};
use super::driver::Core;
use super::hello::no_log;
use super::node::Node;
use crate::security::grants::{InForce, Row, TokenList};
use millrace_wire::body::{self, Body, Channel, GrantsOffer, GrantsWanted, TokensOk};
use millrace_wire::capability::{Capabilities, Capability};
use millrace_wire::frame::FrameHeader;
use millrace_wire::grants::{Grant, Grants};
use std::cell::{Cell, RefCell};
use std::rc::{Rc, Weak};
use std::sync::Arc;

/// One connection's part.
#[derive(Debug, Default)]
pub(super) struct Exchange {
    takes: Cell<bool>,
    /// What the peer was offered or sent.
    told: RefCell<Option<Arc<InForce>>>,
}

/// The connections of a core on which it sends grants.
#[derive(Default)]
pub(super) struct Receivers(RefCell<Vec<Weak<Connection>>>);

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

/// Sends grants on this connection, if the peer `can` take them.
pub(super) fn give_to(core: &Core, connection: &Rc<Connection>, can: Capabilities) {
    if !can.has(Capability::Grants) {
        // A cluster with such a member has no grants.
        if connection.member().is_some() {
            core.node.security.grants().set_informed(true);
        }
    } else if has_rules(&core.node) {
        core.grant_receivers
            .0
            .borrow_mut()
            .push(Rc::downgrade(connection));
    }
}

/// Sends the offers and the changes that are due.
pub(super) fn pass_on(core: &Core) {
    let (store, mut all) = (
        core.node.security.grants(),
        core.grant_receivers.0.borrow_mut(),
    );
    all.retain(|it| it.upgrade().is_some_and(|it| !it.is_ending()));
    if all.is_empty() || !store.is_informed() {
        return;
    }
    let now = store.in_force();
    for connection in all.iter().filter_map(Weak::upgrade) {
        match connection.grants.told.replace(Some(now.clone())) {
            None => connection.send_body(GrantsOffer { digest: now.digest }, 0, no_log(core)),
            Some(told) if told.digest == now.digest => {}
            Some(told) => send(core, &connection, now.grants.news_for(&told.grants)),
        }
    }
}

fn send(core: &Core, connection: &Connection, pieces: Vec<Vec<Grant>>) {
    for entries in pieces {
        connection.send_body(body::Grants { entries }, 0, no_log(core));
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
        Body::GrantsOffer(_) => connection.send_body(GrantsWanted {}, 0, no_log(core)),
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

/// Answers a `Tokens` that `access.rs` has admitted.
pub(super) async fn answer(
    core: &Core,
    connection: &Connection,
    entries: Vec<Grant>,
    to: &FrameHeader,
) {
    let node = core.node.clone();
    let json = move || serde_json::to_vec(&list_after(&node, entries)).expect("it is valid JSON");
    let json = core.blocking().run(json).await;
    let head = Body::from(TokensOk {}).encode(to.correlation, to.log, json.len());
    connection.send([head, json].concat());
}

fn list_after(node: &Node, entries: Vec<Grant>) -> TokenList {
    let (config, store) = (&node.config, node.security.grants());
    let refuses = if !has_rules(node) {
        Some("it has no access rules; fix: set access.file on all nodes".to_owned())
    } else if store.is_informed() && !node.members.finalized().has(Capability::Grants) {
        let address = &config.node.public_address;
        Some(format!(
            "the capability grants is not finalized; fix: once all nodes are upgraded, run \
             `millrace finalize --yes --node {address}`"
        ))
    } else {
        store.receive(entries, false);
        None
    };
    TokenList {
        ids: (config.cluster.id.0, config.node.id.0),
        stored: store.settle().grants.iter().cloned().map(Row).collect(),
        of_file: node
            .security
            .tokens_of_file()
            .into_iter()
            .map(Row)
            .collect(),

        refuses,
        problem: store.problem(),
    }
}
