//! The orders of `millrace node replace` and `millrace recover`.
//!
//! Each names the cluster number that the command has seen or made. So a node refuses the orders of
//! a command that another recovery has overtaken.

use super::http::{Desk, give, json_page, refuse};
use super::resize::read;
use crate::status::{Replacement, Wish};
use axum::body::Body;
use axum::extract::State;
use axum::http::StatusCode;
use axum::response::Response;
use millrace_engine::recover::Adoption;
use millrace_wire::limits::{FORMER_NUMBERS, MAX_NODES};
use millrace_wire::membership::recoveries::Recoveries;
use millrace_wire::membership::roster::Group;
use millrace_wire::types::{BlockNo, Epoch, NodeId, ShardId};
use serde::Deserialize;
use serde_json::json;
use std::collections::BTreeMap;
use std::sync::Arc;

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Renumber {
    cluster: u64,
    formers: Vec<u64>,
    disks: Vec<u64>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Adopt {
    cluster: u64,
    /// Each with the epoch after which it votes, or with none to drop its doubt.
    shards: Vec<(u16, Option<u32>)>,
    #[serde(default)]
    abstains: Vec<u16>,
    /// Each with its damaged block.
    #[serde(default)]
    cuts: Vec<(u16, u64)>,
    /// Each with an epoch, its voters and its target.
    #[serde(default)]
    rosters: Vec<(u16, u32, [Nodes; 2])>,
}

/// A preferred leader, and all nodes of its group.
type Nodes = (u32, Vec<u32>);

impl Adopt {
    /// None if an epoch is impossible.
    fn orders(self) -> Option<BTreeMap<ShardId, Adoption>> {
        let epoch = |after: u32| (after <= i32::MAX as u32).then_some(Epoch(after));
        let mut orders = BTreeMap::new();
        let mut add = |shard, order| orders.insert(ShardId(shard), order);
        for (shard, after) in self.shards {
            match after {
                Some(after) => add(shard, Adoption::Vote(epoch(after)?)),
                None => add(shard, Adoption::DropDoubt),
            };
        }
        for shard in self.abstains {
            add(shard, Adoption::Abstain);
        }
        for (shard, block) in self.cuts {
            add(shard, Adoption::GiveUp(BlockNo(block)));
        }
        for (shard, after, groups) in self.rosters {
            let [voters, target] = groups.map(|(leader, nodes)| Group {
                nodes: nodes.into_iter().map(NodeId).collect(),
                leader: NodeId(leader),
            });
            let after = epoch(after)?;
            add(
                shard,
                Adoption::Enlist {
                    after,
                    voters,
                    target,
                },
            );
        }
        Some(orders)
    }
}

fn answer(outcome: Result<(), String>) -> Response {
    match outcome {
        Ok(()) => json_page(StatusCode::OK, &json!({ "text": "done" })),
        Err(why) => refuse(StatusCode::CONFLICT, why),
    }
}

pub(super) async fn replace(State(desk): State<Desk>, body: Body) -> Response {
    let order: Replacement = match read(&desk, body).await {
        Ok(order) => order,
        Err((status, text)) => return refuse(status, text),
    };
    let done = tokio::task::spawn_blocking(move || desk.board.replace(&order));
    answer(done.await.expect("a panic ends the process"))
}

pub(super) async fn renumber(State(desk): State<Desk>, body: Body) -> Response {
    let Renumber {
        cluster,
        formers,
        disks,
    } = match read(&desk, body).await {
        Ok(order) => order,
        Err((status, text)) => return refuse(status, text),
    };
    if formers.len() > FORMER_NUMBERS || disks.len() > MAX_NODES {
        let text = "the order has too many numbers; fix: use `millrace recover`";
        return refuse(StatusCode::BAD_REQUEST, text.to_owned());
    }
    answer(desk.board.renumber(cluster, &Recoveries { formers, disks }))
}

pub(super) async fn adopt(State(desk): State<Desk>, body: Body) -> Response {
    let order: Adopt = match read(&desk, body).await {
        Ok(order) => order,
        Err((status, text)) => return refuse(status, text),
    };
    let status = desk.board.snapshot().status;
    let is_current = status.number() == order.cluster && !status.is_shut_out();
    let Some(orders) = order.orders().filter(|_| is_current) else {
        let text = "the order belongs to another recovery; fix: repeat `millrace recover`";
        return answer(Err(text.to_owned()));
    };
    let wish = Wish::Adopt(Arc::new(orders));
    answer(give(&desk, wish).await.map(drop).map_err(str::to_owned))
}
