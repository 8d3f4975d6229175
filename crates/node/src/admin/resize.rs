//! The orders of `millrace resize`: a change of the node list, and targets for the shards. Before
//! that, a new node is invited and greeted.

use super::http::{Desk, ONLY_SHOWS, give, json_page, refuse};
use crate::init::Purpose;
use crate::status::Wish;
use axum::body::{Body, to_bytes};
use axum::extract::State;
use axum::http::StatusCode;
use axum::response::Response;
use millrace_wire::membership::layout::{Change, ListVersion, Place};
use millrace_wire::membership::roster::Group;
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
    /// The version of the list that the plan was made from.
    base: Option<(u32, u32)>,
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
    /// The version of the list that the plan has made.
    base: Option<(u32, u32)>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Invite {
    reserves: bool,
    /// The new node is not added to this cluster.
    #[serde(default)]
    adds_none: bool,
}

fn version((count, node): (u32, u32)) -> ListVersion {
    (count, NodeId(node))
}

pub(super) async fn invite(State(desk): State<Desk>, body: Body) -> Response {
    let Invite {
        reserves,
        adds_none,
    } = match read(&desk, body).await {
        Ok(invite) => invite,
        Err((status, text)) => return refuse(status, text),
    };
    let purpose = if adds_none {
        Purpose::Settings
    } else if reserves {
        Purpose::NewId
    } else {
        Purpose::Preview
    };
    match desk.board.invite(purpose) {
        Ok(invitation) => json_page(StatusCode::OK, &json!(invitation)),
        Err(why) => refuse(StatusCode::CONFLICT, why),
    }
}

pub(super) async fn greet(State(desk): State<Desk>, body: Body) -> Response {
    let Node { id, address, .. } = match read(&desk, body).await {
        Ok(node) => node,
        Err((status, text)) => return refuse(status, text),
    };
    let greeting = tokio::task::spawn_blocking(move || desk.board.greet(NodeId(id), &address));
    match greeting.await.expect("a panic ends the process") {
        Ok(()) => json_page(
            StatusCode::OK,
            &json!({ "text": "the nodes accept each other" }),
        ),
        Err(why) => refuse(StatusCode::CONFLICT, why),
    }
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
        base: list.base.map(version),
    };
    match desk.board.change_list(&change) {
        Ok(list) => {
            let text = format!("the list has {} nodes", list.members.len());
            json_page(StatusCode::OK, &json!({ "text": text }))
        }
        Err(why) => refuse(StatusCode::CONFLICT, why),
    }
}

/// The node hands over those of the shards that it leads, each to the node beside it.
pub(super) async fn leaders(State(desk): State<Desk>, body: Body) -> Response {
    let pairs: Vec<(u16, u32)> = match read(&desk, body).await {
        Ok(pairs) => pairs,
        Err((status, text)) => return refuse(status, text),
    };
    let successors = pairs
        .into_iter()
        .map(|(shard, to)| (ShardId(shard), NodeId(to)));
    shards_taking(&desk, Wish::HandOver(Arc::new(successors.collect()))).await
}

/// The node moves those of the shards that it leads, and names them.
pub(super) async fn moves(State(desk): State<Desk>, body: Body) -> Response {
    let targets: Vec<Target> = match read(&desk, body).await {
        Ok(targets) => targets,
        Err((status, text)) => return refuse(status, text),
    };
    let mut bases = targets.iter().filter_map(|it| it.base);
    if bases.any(|base| version(base) != desk.board.list_version()) {
        let text = "the order is for another version of the node list; fix: use `millrace resize`";
        return refuse(StatusCode::CONFLICT, text.to_owned());
    }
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
    shards_taking(&desk, Wish::Move(Arc::new(targets))).await
}

async fn shards_taking(desk: &Desk, wish: Wish) -> Response {
    match give(desk, wish).await {
        Ok(logs) => {
            let shards = Vec::from_iter(logs.iter().map(|(log, _)| log.shard.0));
            json_page(StatusCode::OK, &json!({ "shards": shards }))
        }
        Err(text) => refuse(StatusCode::SERVICE_UNAVAILABLE, text.to_owned()),
    }
}

pub(super) async fn read<T: DeserializeOwned>(
    desk: &Desk,
    body: Body,
) -> Result<T, (StatusCode, String)> {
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
