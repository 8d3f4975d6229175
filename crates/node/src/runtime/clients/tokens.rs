//! Answers `millrace token`, `close` and `secrets`. `peers/grants.rs` passes changes of the tokens
//! on to the other nodes.

use crate::config::TlsMode;
use crate::runtime::cluster::node::Node;
use crate::runtime::logs::driver::Core;
use crate::runtime::net::connection::Connection;
use crate::security::grants::{Row, TokenList};
use millrace_wire::body::{Body, NewSecret, TokensOk};
use millrace_wire::frame::FrameHeader;
use millrace_wire::grants::Grant;

/// Answers a `Tokens` that `access.rs` has admitted.
pub(super) async fn answer(
    core: &Core,
    connection: &Connection,
    entries: Vec<Grant>,
    to: &FrameHeader,
) {
    send(core, connection, to, move |node| list_after(node, entries)).await;
}

/// Answers a `NewSecret` that `access.rs` has admitted.
pub(super) async fn change_secret(
    core: &Core,
    connection: &Connection,
    order: NewSecret,
    to: &FrameHeader,
) {
    let change = move |node: &Node| TokenList {
        refuses: node.security.change_secret(order.step, order.secret).err(),
        ..list_after(node, Vec::new())
    };
    send(core, connection, to, change).await;
}

async fn send(
    core: &Core,
    connection: &Connection,
    to: &FrameHeader,
    make: impl FnOnce(&Node) -> TokenList + Send + 'static,
) {
    let node = core.node.clone();
    let json = move || serde_json::to_vec(&make(&node)).expect("it is valid JSON");
    let json = core.blocking().run(json).await;
    let head = Body::from(TokensOk {}).encode(to.correlation, to.log, json.len());
    connection.send([head, json].concat());
}

fn list_after(node: &Node, entries: Vec<Grant>) -> TokenList {
    let (config, store) = (&node.config, node.security.grants());
    let refuses = if config.access_file.is_none() {
        Some("it has no access rules; fix: set access.file on all nodes".to_owned())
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
        visitors: node.security.visitors(),
        has_tls: config.tls.clients != TlsMode::Off,
    }
}
