//! The routes that change the topology of a star (a primary cluster and its secondaries).
//!
//! Each route passes one request to the core that owns shard 0. It answers with the new topology's
//! version, without waiting for the change to commit. Checks that need to contact other clusters
//! are in `operator/src/star.rs`.

use super::http::{Desk, ONLY_SHOWS, ORDER_TIMEOUT, json_page, refuse};
use axum::body::{Body, to_bytes};
use axum::extract::{Path, State};
use axum::http::StatusCode;
use axum::response::Response;
use millrace_engine::star::change::{Order, Plan, Planned};
use millrace_wire::topology::Node;
use millrace_wire::types::{NodeId, OriginId};
use serde::Deserialize;
use serde_json::json;
use tokio::sync::oneshot;
use tokio::time::timeout;

/// Size limit of a plan (a requested topology, as JSON). The largest plan needs less than half.
const PLAN_BYTES: usize = 16 << 10;

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct PlanBody {
    clusters: Vec<ClusterBody>,
    edges: Vec<(u32, u32)>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct ClusterBody {
    id: u32,
    shards: u16,
    from_now: bool,
    nodes: Vec<(u32, String)>,
}

pub(super) async fn apply(State(desk): State<Desk>, body: Body) -> Response {
    let plan = match to_bytes(body, PLAN_BYTES).await {
        Ok(bytes) => plan(&bytes).map_err(|error| format!("the plan is malformed: {error}")),
        Err(_) => Err(format!("the plan is cut off or exceeds {PLAN_BYTES} bytes")),
    };
    give(&desk, plan.map(Order::Apply)).await
}

pub(super) async fn switch(State(desk): State<Desk>, Path(cluster): Path<String>) -> Response {
    let order = cluster.parse().map(OriginId).map(Order::Switch);
    let malformed = |_| "the cluster must be a number".to_owned();
    give(&desk, order.map_err(malformed)).await
}

pub(super) async fn force(State(desk): State<Desk>) -> Response {
    give(&desk, Ok(Order::Force)).await
}

fn plan(bytes: &[u8]) -> serde_json::Result<Plan> {
    let body: PlanBody = serde_json::from_slice(bytes)?;
    let node = |(id, address)| Node {
        id: NodeId(id),
        address,
    };
    let cluster = |cluster: ClusterBody| Planned {
        id: OriginId(cluster.id),
        shards: cluster.shards,
        from_now: cluster.from_now,
        nodes: cluster.nodes.into_iter().map(node).collect(),
    };
    let edge = |(source, target)| (OriginId(source), OriginId(target));
    Ok(Plan {
        clusters: body.clusters.into_iter().map(cluster).collect(),
        edges: body.edges.into_iter().map(edge).collect(),
    })
}

async fn give(desk: &Desk, order: Result<Order, String>) -> Response {
    if !desk.control {
        return refuse(StatusCode::FORBIDDEN, ONLY_SHOWS.to_owned());
    }
    let order = match order {
        Ok(order) => order,
        Err(why) => {
            let text = format!("{why}; fix: use `millrace star`");
            return refuse(StatusCode::BAD_REQUEST, text);
        }
    };
    let unavailable = |text: &str| refuse(StatusCode::SERVICE_UNAVAILABLE, text.to_owned());
    let (answer, result) = oneshot::channel();
    if !desk.board.star_orders().leave((order, answer)) {
        return unavailable("too many orders are queued; try again");
    }
    match timeout(ORDER_TIMEOUT, result).await {
        Ok(Ok(Ok(version))) => {
            json_page(StatusCode::OK, &json!({ "version": version.to_string() }))
        }
        Ok(Ok(Err(why))) => refuse(StatusCode::CONFLICT, why),
        _ => unavailable("the core of shard 0 does not answer; fix: see `millrace status`"),
    }
}
