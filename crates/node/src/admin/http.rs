//! The routes of the admin port.
//!
//! Each answer is built from one snapshot of the node's status. An order (a control request) goes
//! to the mailbox of every core, and is answered once all cores have carried it out. An error
//! response tells the operator how to fix the problem.

use super::caller::Names;
use super::gate::Gate;
use super::listen::{self, Limits};
use super::resize;
use super::{Admin, bucket, metrics, page, recover, star};
use crate::security::Need;
use crate::status::{Board, Order, Role, Wish};
use crate::status_json::Severity;
use axum::Router;
use axum::extract::{Path, Request, State};
use axum::http::{HeaderValue, Method, StatusCode, header};
use axum::middleware::{Next, from_fn_with_state};
use axum::response::{IntoResponse, Response};
use axum::routing::{get, post};
use millrace_wire::types::{LogId, NodeId, ShardId};
use serde_json::json;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::oneshot;
use tokio::time::timeout;

/// How long the cores may take to apply an order. They poll ten times a second.
pub(super) const ORDER_TIMEOUT: Duration = Duration::from_secs(5);
/// A scraper or a command needs only one short connection, so few are enough. The timeout is twice
/// `ORDER_TIMEOUT`.
const LIMITS: Limits = Limits {
    connections: 64,
    timeout: Duration::from_secs(10),
    traffic_renews: false,
};

pub(super) const ONLY_SHOWS: &str =
    "this port is read-only; fix: set node.admin_control = true and restart";

const METRICS_TYPE: &str = "application/openmetrics-text; version=1.0.0; charset=utf-8";

/// State shared by the handlers.
#[derive(Clone)]
pub(super) struct Desk {
    pub(super) board: Arc<dyn Board>,
    pub(super) control: bool,
    names: Arc<Names>,
}

/// Serves the port for ever.
pub(super) async fn serve(admin: Admin, board: Arc<dyn Board>) {
    let security = board.security().clone();
    let desk = Desk {
        board,
        control: admin.control,
        names: admin.names.into(),
    };
    let orders = Router::new()
        .route("/links/{peer}/{action}", post(order))
        .route("/shards/{shard}/promote/{node}", post(promote))
        .route("/catch-up/{bytes_per_s}", post(catch_up))
        .route("/scrub/{action}", post(scrub))
        .route("/finalize", post(finalize))
        .route("/finalize/compact-records", post(finalize))
        .route("/resize/nodes", post(resize::nodes))
        .route("/resize/moves", post(resize::moves))
        .route("/resize/invite", post(resize::invite))
        .route("/resize/greet", post(resize::greet))
        .route("/resize/leaders", post(resize::leaders))
        .route("/resize/replace", post(recover::replace))
        .route("/recover/renumber", post(recover::renumber))
        .route("/recover/adopt", post(recover::adopt))
        .route("/star/apply", post(star::apply))
        .route("/star/switch/{cluster}", post(star::switch))
        .route("/star/force", post(star::force))
        .route(
            "/forward/{task}/{action}",
            post(bucket::order).get(bucket::progress),
        )
        .route_layer(from_fn_with_state(desk.clone(), of_no_web_page));
    let pages = Router::new()
        .route("/", get(page::page))
        .route("/livez", get(livez))
        .route("/readyz", get(readyz))
        .route("/healthz", get(healthz))
        .route("/status", get(status))
        .route("/metrics", get(metrics_page))
        .route("/entry", get(bucket::entry))
        .merge(orders)
        .fallback(nothing)
        .layer(from_fn_with_state(desk.clone(), with_right))
        .with_state(desk);
    let never = std::future::pending();
    if let Err(error) = listen::serve(admin.listener, LIMITS, security, pages, never).await {
        tracing::error!(%error, "the HTTP port is closed; restart the node to open it again");
    }
}

/// Lets a request through if its caller has the right. The two probes need none, but tell their
/// reasons only to a caller who may see the status.
async fn with_right(State(desk): State<Desk>, request: Request, next: Next) -> Response {
    let gate = Gate::new(
        desk.board.security(),
        request.headers(),
        request.extensions(),
    );
    // Under TLS, a browser has checked that the host is this node.
    let rebound = desk.names.refuse_read(request.headers());
    let rebound = rebound.filter(|_| !gate.is_tls());
    let need = match request.uri().path() {
        _ if !matches!(*request.method(), Method::GET | Method::HEAD) => Need::Control,
        "/livez" | "/readyz" => {
            let sees_reasons = rebound.is_none() && gate.has(Need::Status);
            let answer = next.run(request).await;
            if sees_reasons || answer.status().is_success() {
                return answer;
            }
            return (answer.status(), "not ok; `millrace status` says why\n").into_response();
        }
        "/entry" if let Some(stream) = desk.board.bucket().stream => {
            Need::ReadFrom(stream.stored())
        }
        _ => Need::Status,
    };
    let (status, text) = match (gate.check(need, false), rebound) {
        (Err(refusal), _) => refusal,
        (Ok(()), Some(why)) if need != Need::Control => (403, why),
        (Ok(()), _) => return next.run(request).await,
    };
    let status = StatusCode::from_u16(status).expect("a status of HTTP");
    let mut response = refuse(status, text);
    if status == StatusCode::UNAUTHORIZED {
        // A browser then asks for a password.
        let ask = HeaderValue::from_static("Basic realm=\"millrace\"");
        response.headers_mut().insert(header::WWW_AUTHENTICATE, ask);
    }
    response
}

/// Lets an order through unless a web page sent it.
async fn of_no_web_page(State(desk): State<Desk>, request: Request, next: Next) -> Response {
    match desk.names.refuse(request.headers()) {
        Some(why) => refuse(StatusCode::FORBIDDEN, why),
        None => next.run(request).await,
    }
}

async fn livez(State(desk): State<Desk>) -> Response {
    verdict(&desk.board.snapshot().lines(Severity::Fatal))
}

async fn readyz(State(desk): State<Desk>) -> Response {
    verdict(&desk.board.snapshot().unready())
}

async fn healthz(State(desk): State<Desk>) -> Response {
    verdict(&desk.board.snapshot().status.reasons)
}

fn verdict(reasons: &[String]) -> Response {
    if reasons.is_empty() {
        return "ok\n".into_response();
    }
    let lines: String = reasons.iter().map(|reason| format!("{reason}\n")).collect();
    (StatusCode::SERVICE_UNAVAILABLE, lines).into_response()
}

async fn status(State(desk): State<Desk>) -> Response {
    json_page(StatusCode::OK, &json!(desk.board.snapshot().status))
}

async fn metrics_page(State(desk): State<Desk>) -> Response {
    match metrics::page(desk.board.snapshot()) {
        Ok(page) => ([(header::CONTENT_TYPE, METRICS_TYPE)], page).into_response(),
        Err(error) => refuse(StatusCode::INTERNAL_SERVER_ERROR, error.to_string()),
    }
}

async fn nothing() -> Response {
    let text = "no such page; there are /, /livez, /readyz, /healthz, /status, /metrics and, by \
                POST, /links/PEER/pause, /links/PEER/resume, /shards/SHARD/promote/NODE, \
                /catch-up/BYTES, /scrub/now, /scrub/repair, /finalize, \
                /finalize/compact-records, /resize/nodes, /resize/moves, /resize/invite, \
                /resize/greet, /resize/leaders, /resize/replace, /recover/renumber, \
                /recover/adopt, /star/apply, /star/switch/CLUSTER, /star/force and, for the \
                tasks of a bucket, /forward/TASK/ORDER";
    refuse(StatusCode::NOT_FOUND, text.to_owned())
}

/// Pauses or resumes the links with a node.
async fn order(State(desk): State<Desk>, Path((peer, action)): Path<(String, String)>) -> Response {
    let pause = match action.as_str() {
        "pause" => true,
        "resume" => false,
        _ => return nothing().await,
    };
    if !desk.control {
        return refuse(StatusCode::FORBIDDEN, ONLY_SHOWS.to_owned());
    }
    let status = desk.board.snapshot().status;
    let ids = status.members.iter().map(|member| NodeId(member.node));
    let peers: Vec<NodeId> = ids.filter(|node| node.0 != status.node).collect();
    let known: Vec<String> = peers.iter().map(NodeId::to_string).collect();
    let found = peer.parse().map(NodeId).ok();
    let Some(node) = found.filter(|node| peers.contains(node)) else {
        let known = if known.is_empty() {
            "it is a cluster by itself".to_owned()
        } else {
            format!("its peers are {}", known.join(", "))
        };
        let text = format!(
            "this node has no link with node {peer}: {known}; fix: see `millrace node list`"
        );
        return refuse(StatusCode::NOT_FOUND, text);
    };
    match give(&desk, Wish::Pause { peer: node, pause }).await {
        Ok(links) => json_page(StatusCode::OK, &outcome(node, &action, &links)),
        Err(text) => refuse(StatusCode::SERVICE_UNAVAILABLE, text.to_owned()),
    }
}

/// Hands the leadership of a shard to another node.
async fn promote(
    State(desk): State<Desk>,
    Path((shard, node)): Path<(String, String)>,
) -> Response {
    if !desk.control {
        return refuse(StatusCode::FORBIDDEN, ONLY_SHOWS.to_owned());
    }
    let (Ok(shard), Ok(to)) = (shard.parse().map(ShardId), node.parse().map(NodeId)) else {
        let text = "a shard and a node are numbers: /shards/SHARD/promote/NODE";
        return refuse(StatusCode::NOT_FOUND, text.to_owned());
    };
    let conflict = |text: String| refuse(StatusCode::CONFLICT, text);
    match give(&desk, Wish::Promote { shard, to }).await {
        Err(text) => refuse(StatusCode::SERVICE_UNAVAILABLE, text.to_owned()),
        Ok(logs) if logs.is_empty() => conflict(match leader_of(&desk, shard) {
            None => format!("there is no shard {shard}; fix: see `millrace status`"),
            Some(None)
                if desk
                    .board
                    .snapshot()
                    .shards
                    .iter()
                    .any(|it| it.role == Role::Mirror) =>
            {
                "a secondary has no leaders; fix: use `millrace star switch`".to_owned()
            }
            Some(None) => format!("shard {shard} has no leader; fix: retry after the election"),
            Some(Some(leader)) => {
                format!("this node does not lead shard {shard}; fix: ask node {leader}, which does")
            }
        }),
        Ok(_) if desk.board.snapshot().status.node == to.0 => {
            conflict(format!("node {to} leads shard {shard} already"))
        }
        Ok(logs) if logs.iter().any(|(_, begun)| *begun) => {
            let text = format!("shard {shard} is being handed over to node {to}");
            json_page(
                StatusCode::OK,
                &json!({ "shard": shard.0, "to": to.0, "text": text }),
            )
        }
        Ok(_) => conflict(format!(
            "node {to} cannot take shard {shard} over now; fix: name a follower that holds it and \
             has caught up, in a set that elects its leaders"
        )),
    }
}

/// The leader of a shard: `None` if there is no such shard, `Some(None)` if no leader is known.
fn leader_of(desk: &Desk, shard: ShardId) -> Option<Option<u32>> {
    Some(desk.board.snapshot().status.shard(shard.0)?.leader)
}

/// Sets this node's catch-up rate.
async fn catch_up(State(desk): State<Desk>, Path(bytes_per_s): Path<String>) -> Response {
    if !desk.control {
        return refuse(StatusCode::FORBIDDEN, ONLY_SHOWS.to_owned());
    }
    let Some(bytes_per_s) = bytes_per_s.parse().ok().filter(|rate| *rate <= 1 << 40) else {
        let text = "the rate must be a whole number of bytes a second up to 2^40, or 0 for no \
                    limit: /catch-up/BYTES";
        return refuse(StatusCode::BAD_REQUEST, text.to_owned());
    };
    let text = match bytes_per_s {
        0 => "this node catches up without a rate limit, until it restarts".to_owned(),
        rate => format!("this node catches up at {rate} bytes a second, until it restarts"),
    };
    match give(&desk, Wish::CatchUp { bytes_per_s }).await {
        Ok(_) => json_page(
            StatusCode::OK,
            &json!({ "bytes_per_s": bytes_per_s, "text": text }),
        ),
        Err(text) => refuse(StatusCode::SERVICE_UNAVAILABLE, text.to_owned()),
    }
}

/// Starts a scrub of the logs, or requests an immediate repair of damaged data.
async fn scrub(State(desk): State<Desk>, Path(action): Path<String>) -> Response {
    let read = match action.as_str() {
        "now" => true,
        "repair" => false,
        _ => return nothing().await,
    };
    if !desk.control {
        return refuse(StatusCode::FORBIDDEN, ONLY_SHOWS.to_owned());
    }
    match give(&desk, Wish::Scrub { read }).await {
        Err(text) => refuse(StatusCode::SERVICE_UNAVAILABLE, text.to_owned()),
        Ok(logs) if logs.is_empty() => {
            let text =
                "no log of this node is scrubbed: none is open here; fix: see `millrace status`";
            refuse(StatusCode::CONFLICT, text.to_owned())
        }
        Ok(logs) => {
            let text = if read {
                format!("{} logs are being read", logs.len())
            } else {
                format!("repair requested for {} logs", logs.len())
            };
            json_page(StatusCode::OK, &json!({ "logs": logs.len(), "text": text }))
        }
    }
}

/// Finalizes an upgrade on this node: it then refuses peers that lack one of its capabilities.
async fn finalize(State(desk): State<Desk>) -> Response {
    if !desk.control {
        return refuse(StatusCode::FORBIDDEN, ONLY_SHOWS.to_owned());
    }
    match desk.board.finalize() {
        Ok(text) => json_page(StatusCode::OK, &json!({ "text": text })),
        Err(why) => refuse(StatusCode::CONFLICT, why),
    }
}

/// Sends the order to every core. Returns each log that the order applies to, and whether the order
/// changed anything there.
pub(super) async fn give(desk: &Desk, wish: Wish) -> Result<Vec<(LogId, bool)>, &'static str> {
    let mut answers = Vec::new();
    for mailbox in desk.board.mailboxes() {
        let (answer, told) = oneshot::channel();
        let order = Order {
            wish: wish.clone(),
            answer,
        };
        if !mailbox.leave(order) {
            return Err("too many orders are queued; try again");
        }
        answers.push(told);
    }
    let mut links = Vec::new();
    for told in answers {
        match timeout(ORDER_TIMEOUT, told).await {
            Ok(Ok(told)) => links.extend(told),
            _ => return Err("a core does not answer; it may carry the order out later"),
        }
    }
    links.sort_unstable();
    Ok(links)
}

fn outcome(peer: NodeId, action: &str, links: &[(LogId, bool)]) -> serde_json::Value {
    let changed = links.iter().filter(|(_, changed)| *changed).count();
    let text = match (action, links.len(), changed) {
        (_, 0, _) => format!("no log is shared with node {peer}: nothing to {action}"),
        ("pause", _, 0) => format!("the links with node {peer} were paused already"),
        (_, _, 0) => format!(
            "this node has not paused the links with node {peer}; if they are, resume them there"
        ),
        ("pause", all, _) => format!("{changed} of {all} links with node {peer} paused"),
        (_, all, _) => format!("{changed} of {all} links with node {peer} resumed"),
    };
    let link = |(log, changed): &(LogId, bool)| {
        let (origin, shard) = (log.origin.0, log.shard.0);
        json!({ "origin": origin, "shard": shard, "changed": changed })
    };
    json!({
        "peer": peer.0,
        "action": action,
        "changed": changed,
        "text": text,
        "links": links.iter().map(link).collect::<Vec<_>>(),
    })
}

pub(super) fn json_page(code: StatusCode, value: &serde_json::Value) -> Response {
    let kind = [(header::CONTENT_TYPE, "application/json")];
    (code, kind, format!("{value}\n")).into_response()
}

pub(super) fn refuse(code: StatusCode, text: String) -> Response {
    json_page(code, &json!({ "error": text }))
}
