//! The orders of `millrace resize`: a change of the node list, and targets for the shards.

use super::http::{Desk, ONLY_SHOWS, give, json_page, refuse};
use crate::status::Wish;
use axum::body::{Body, to_bytes};
use axum::extract::State;
use axum::http::StatusCode;
use axum::response::Response;
use millrace_wire::node_list::{Change, Place};
use millrace_wire::roster::Group;
use millrace_wire::types::{NodeId, ShardId};
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::json;
use std::collections::BTreeMap;
use std::sync::Arc;

/// Size limit of an order. Targets for all shards need less than half.
const ORDER_BYTES: usize = 512 << 10;

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct List {
    copies: u8,
    nodes: Vec<Node>,
    remove: Vec<u32>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Node {
    id: u32,
    address: String,
    rack: Option<String>,
    disk: Option<String>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Target {
    shard: u16,
    nodes: Vec<u32>,
    leader: u32,
}

pub(super) async fn nodes(State(desk): State<Desk>, body: Body) -> Response {
    let list: List = match read(&desk, body).await {
        Ok(list) => list,
        Err((status, text)) => return refuse(status, text),
    };
    let node = |node: Node| {
        let disk = node.disk.and_then(|it| u64::from_str_radix(&it, 16).ok());
        let (address, rack) = (node.address, node.rack.unwrap_or_default());
        (NodeId(node.id), Place { address, rack }, disk)
    };
    let change = Change {
        copies: list.copies,
        nodes: list.nodes.into_iter().map(node).collect(),
        remove: list.remove.into_iter().map(NodeId).collect(),
    };
    match desk.board.change_list(&change) {
        Ok(text) => json_page(StatusCode::OK, &json!({ "text": text })),
        Err(why) => refuse(StatusCode::CONFLICT, why),
    }
}

/// The node moves those of the shards that it leads, and names them.
pub(super) async fn moves(State(desk): State<Desk>, body: Body) -> Response {
    let targets: Vec<Target> = match read(&desk, body).await {
        Ok(targets) => targets,
        Err((status, text)) => return refuse(status, text),
    };
    let group = |target: Target| {
        let nodes = target.nodes.into_iter().map(NodeId).collect();
        let leader = NodeId(target.leader);
        (ShardId(target.shard), Group { nodes, leader })
    };
    let targets: BTreeMap<ShardId, Group> = targets.into_iter().map(group).collect();
    if !targets.values().all(Group::is_sound) {
        let text = "a target needs ascending nodes that include its leader; fix: use `millrace \
                    resize`";
        return refuse(StatusCode::BAD_REQUEST, text.to_owned());
    }
    match give(&desk, Wish::Move(Arc::new(targets))).await {
        Ok(logs) => {
            let shards = Vec::from_iter(logs.iter().map(|(log, _)| log.shard.0));
            json_page(StatusCode::OK, &json!({ "shards": shards }))
        }
        Err(text) => refuse(StatusCode::SERVICE_UNAVAILABLE, text.to_owned()),
    }
}

async fn read<T: DeserializeOwned>(desk: &Desk, body: Body) -> Result<T, (StatusCode, String)> {
    if !desk.control {
        return Err((StatusCode::FORBIDDEN, ONLY_SHOWS.to_owned()));
    }
    let why = match to_bytes(body, ORDER_BYTES).await {
        Ok(bytes) => match serde_json::from_slice(&bytes) {
            Ok(order) => return Ok(order),
            Err(error) => format!("the order is malformed: {error}"),
        },
        Err(_) => format!("the order is cut off or exceeds {ORDER_BYTES} bytes"),
    };
    let text = format!("{why}; fix: use `millrace resize`");
    Err((StatusCode::BAD_REQUEST, text))
}
