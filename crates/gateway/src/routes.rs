//! The table of the gateway's requests. `callers.rs` decides who may make them.
//!
//! `docs/openapi.json` describes the same table; a test holds the two together.

use super::error::json_answer;
use super::port::Peer;
use super::query::Query;
use super::upload::Upload;
use super::{Gateway, HttpError, Shared};
use super::{append, body, callers, listing, metrics, order, read, streams, workers};
use axum::extract::{ConnectInfo, Request, State};
use axum::http::header::{ALLOW, CONTENT_TYPE, X_CONTENT_TYPE_OPTIONS};
use axum::http::request::Parts;
use axum::http::{HeaderValue, StatusCode};
use axum::response::{IntoResponse, Response};
use millrace_client::driver::{Cursor, CursorSetting};
use millrace_wire::streams::DEFAULT;
use std::borrow::Cow;
use std::sync::Arc;

/// Through a link, so that the crate's archive has the file.
const OPENAPI: &str = include_str!("../openapi.json");
const OPEN_METRICS: &str = "application/openmetrics-text; version=1.0.0; charset=utf-8";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Action {
    Append,
    Read,
    Receive,
    Leave,
    Streams,
    GetStream,
    CreateStream,
    SetStream,
    DeleteStream,
    Shards,
    Cursors,
    GetCursor,
    SetCursor,
    DeleteCursor,
    Health,
    Metrics,
    Describe,
}

struct Route {
    /// Its name in the metrics and in the OpenAPI file.
    name: &'static str,
    method: &'static str,
    path: &'static str,
    parameters: &'static [&'static str],
    action: Action,
}

/// The paths below `/v1/` that every stream has.
const OF_A_STREAM: [&str; 3] = ["shards", "records", "groups"];
const STREAM: &str = "/v1/streams/{stream}";
const SHARD: &str = "/v1/shards/{shard}";
const CURSOR: &str = "/v1/shards/{shard}/cursors/{name}";
const OF_READ: &[&str] = &[
    "format",
    "from",
    "from_time",
    "epoch",
    "cursor",
    "count",
    "wait_s",
    "follow",
    "level",
];
const OF_READ_ALL: &[&str] = &["format", "from", "from_time", "count", "follow", "level"];
const OF_RECEIVE: &[&str] = &[
    "from",
    "from_time",
    "count",
    "wait_s",
    "skip_missed",
    "lease_s",
];
const OF_APPEND_BY_KEY: &[&str] = &["format", "key", "label", "by_key"];
const OF_APPEND: &[&str] = &["format", "key", "label", "if_offset", "if_epoch"];

#[rustfmt::skip]
const ROUTES: &[Route] = &[
    route("append", "POST", SHARD, OF_APPEND, Action::Append),
    route("append_by_key", "POST", "/v1/records", OF_APPEND_BY_KEY, Action::Append),
    route("read", "GET", SHARD, OF_READ, Action::Read),
    route("read_all", "GET", "/v1/records", OF_READ_ALL, Action::Read),
    route("receive", "POST", "/v1/groups/{group}/receive", OF_RECEIVE, Action::Receive),
    route("leave", "POST", "/v1/groups/{group}/leave", &[], Action::Leave),
    route("list_shards", "GET", "/v1/shards", &["level"], Action::Shards),
    route("list_cursors", "GET", "/v1/shards/{shard}/cursors", &[], Action::Cursors),
    route("get_cursor", "GET", CURSOR, &[], Action::GetCursor),
    route("set_cursor", "PUT", CURSOR, &[], Action::SetCursor),
    route("delete_cursor", "DELETE", CURSOR, &[], Action::DeleteCursor),
    route("list_streams", "GET", "/v1/streams", &[], Action::Streams),
    route("get_stream", "GET", STREAM, &[], Action::GetStream),
    route("create_stream", "PUT", STREAM, &[], Action::CreateStream),
    route("set_stream", "PATCH", STREAM, &[], Action::SetStream),
    route("delete_stream", "DELETE", STREAM, &[], Action::DeleteStream),
    route("health", "GET", "/healthz", &[], Action::Health),
    route("metrics", "GET", "/metrics", &[], Action::Metrics),
    route("openapi", "GET", "/openapi.json", &[], Action::Describe),
];

const fn route(
    name: &'static str,
    method: &'static str,
    path: &'static str,
    parameters: &'static [&'static str],
    action: Action,
) -> Route {
    Route {
        name,
        method,
        path,
        parameters,
        action,
    }
}

/// The stream that a path names, and the path as it would be for `default`.
struct Target<'a> {
    stream: &'a str,
    path: Cow<'a, str>,
}

impl Target<'_> {
    fn of(path: &str) -> Target<'_> {
        let below = path
            .strip_prefix("/v1/streams/")
            .and_then(|it| it.split_once('/'));
        match below.filter(|(_, rest)| OF_A_STREAM.iter().any(|it| rest.starts_with(it))) {
            Some((stream, rest)) => Target {
                stream,
                path: format!("/v1/{rest}").into(),
            },
            None => Target {
                stream: DEFAULT,
                path: path.into(),
            },
        }
    }
}

impl Route {
    /// The server leaves out the body of an answer to `HEAD`.
    fn methods(&self) -> impl Iterator<Item = &'static str> {
        let head = (self.method == "GET").then_some("HEAD");
        [self.method].into_iter().chain(head)
    }

    /// The parts of `path` that stand where this route has braces; none if it is another path.
    fn variables<'a>(&self, path: &'a str) -> Option<Vec<&'a str>> {
        let path = path.strip_suffix('/').unwrap_or(path);
        let (mut given, mut variables) = (path.split('/'), Vec::new());
        for own in self.path.split('/') {
            match given.next()? {
                part if own.starts_with('{') => variables.push(part),
                part if part == own => {}
                _ => return None,
            }
        }
        given.next().is_none().then_some(variables)
    }
}

/// Answers any request.
pub(super) async fn handle(
    State(shared): State<Arc<Shared>>,
    ConnectInfo(peer): ConnectInfo<Peer>,
    request: Request,
) -> Response {
    let (head, body) = request.into_parts();
    let mut upload = Upload::new(&head.headers, body, peer.activity.clone());
    let target = Target::of(head.uri.path());
    let of_path = || {
        ROUTES
            .iter()
            .filter(|it| it.variables(&target.path).is_some())
    };
    let route = of_path().find(|route| route.methods().any(|it| it == head.method));
    let name = route.map_or("unknown", |route| route.name);
    let methods = || {
        of_path()
            .flat_map(Route::methods)
            .collect::<Vec<_>>()
            .join(", ")
    };
    let outcome = match route {
        Some(route) => answer(&shared, &peer, route, &target, &head, &mut upload).await,
        None => Err(no_route(&methods())),
    };
    let mut response = outcome.unwrap_or_else(|refusal| {
        shared.log_refusal(name, &refusal);
        match route.map(|route| route.action) {
            Some(Action::Append) => refusal.with("outcome", "failed").into_response(),
            None if refusal.status == 405 => ([(ALLOW, methods())], refusal).into_response(),
            _ => refusal.into_response(),
        }
    });
    upload.discard();
    // A record may look like a page, and must not become one in a browser.
    let no_guess = HeaderValue::from_static("nosniff");
    response
        .headers_mut()
        .insert(X_CONTENT_TYPE_OPTIONS, no_guess);
    shared.metrics.count(name, response.status().as_u16());
    response
}

/// `methods` are those that the request's path has.
fn no_route(methods: &str) -> HttpError {
    if methods.is_empty() {
        let text = "no such path; fix: use for example /v1/shards/0; /openapi.json lists all";
        return HttpError::not_found(text);
    }
    let text = format!("this path does not take this method; fix: use one of {methods}");
    HttpError::new(405, "bad_method", text)
}

async fn answer(
    shared: &Arc<Shared>,
    peer: &Peer,
    route: &Route,
    target: &Target<'_>,
    head: &Parts,
    upload: &mut Upload,
) -> Result<Response, HttpError> {
    let query = Query::parse(head.uri.query().unwrap_or_default(), route.parameters);
    if route.action == Action::Health {
        let _hold = peer.activity.hold();
        query?;
        return shared.health().await.map(|()| "ok\n".into_response());
    }
    let asks_no_node = matches!(route.action, Action::Metrics | Action::Describe);
    let gateway = callers::admit(shared, peer, &head.headers, asks_no_node).await?;
    let outcome = carry_out(&gateway, route, target, &query?, head, upload).await;
    match outcome.as_ref().map_err(|it| it.status) {
        Err(401) => shared.callers.forget(gateway.caller.id),
        Err(404) => streams::doubt(&gateway, target.stream),
        _ => {}
    }
    outcome
}

/// `gateway` is the caller's for the stream `default`.
async fn carry_out(
    gateway: &Arc<Gateway>,
    route: &Route,
    target: &Target<'_>,
    query: &Query,
    head: &Parts,
    upload: &mut Upload,
) -> Result<Response, HttpError> {
    let variables = route.variables(&target.path).unwrap_or_default();
    let hold = upload.activity.hold();
    let gateway = &streams::open(gateway, target.stream).await?;
    drop(hold);
    if let (Action::CreateStream | Action::SetStream, [name]) = (route.action, &variables[..]) {
        let body = upload
            .receive(gateway, gateway.clients().await?, None)
            .await?;
        let _hold = upload.activity.hold();
        return match route.action {
            Action::CreateStream => streams::create(gateway, name, &body.bytes).await,
            _ => streams::set(gateway, name, &body.bytes).await,
        };
    }
    let shard = variables.first().copied();
    match (route.action, &variables[..]) {
        (Action::Append, _) => return append::run(gateway, shard, query, upload).await,
        (Action::SetCursor, [shard, name]) => {
            return set_cursor(gateway, shard, name, upload).await;
        }
        (Action::Receive, [group]) => {
            return workers::receive(gateway, group, query, upload).await;
        }
        (Action::Leave, [group]) => return workers::leave(gateway, group, upload).await,
        _ => {}
    }
    let _hold = upload.activity.hold();
    match (route.action, &variables[..]) {
        (Action::Read, _) => read::run(gateway, shard, query, head, &upload.activity).await,
        (Action::Streams, _) => streams::list(gateway).await,
        (Action::GetStream, [name]) => streams::get(gateway, name).await,
        (Action::DeleteStream, [name]) => streams::delete(gateway, name).await,
        (Action::GetCursor, [shard, name]) => {
            let clients = gateway.clients().await?;
            Ok(position(
                clients.cursors.get(clients.shard(shard)?, name).await?,
            ))
        }
        (Action::DeleteCursor, [shard, name]) => {
            let clients = gateway.clients().await?;
            clients.cursors.delete(clients.shard(shard)?, name).await?;
            Ok(StatusCode::NO_CONTENT.into_response())
        }
        (Action::Cursors, [shard]) => listing::cursors(gateway, shard).await,
        (Action::Shards, _) => listing::shards(gateway, order::level(query)?).await,
        (Action::Metrics, _) => {
            Ok(([(CONTENT_TYPE, OPEN_METRICS)], metrics::page(gateway)).into_response())
        }
        _ => Ok(json_answer(OPENAPI.trim_end())),
    }
}

async fn set_cursor(
    gateway: &Gateway,
    shard: &str,
    name: &str,
    upload: &mut Upload,
) -> Result<Response, HttpError> {
    let hold = upload.activity.hold();
    let clients = gateway.clients().await?;
    let shard = clients.shard(shard)?;
    drop(hold);
    let body = upload.receive(gateway, clients, Some(shard)).await?;
    let (offset, epoch) = body::position(&body.bytes)?;
    drop(body);
    let _hold = upload.activity.hold();
    clients.shards.check_epoch(shard, offset, epoch).await?;
    let setting = CursorSetting::offset(offset).epoch(epoch);
    Ok(position(clients.cursors.set(shard, name, setting).await?))
}

fn position(Cursor { offset, epoch, .. }: Cursor) -> Response {
    json_answer(format_args!(r#"{{"offset":{offset},"epoch":{epoch}}}"#))
}

#[cfg(test)]
#[path = "routes_tests.rs"]
mod tests;
