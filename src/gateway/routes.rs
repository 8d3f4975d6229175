//! The table of the gateway's requests, and who may make them.
//!
//! `docs/openapi.json` describes the same table; a test holds the two together.

use super::append::{self, Upload};
use super::query::Query;
use super::refusal::json_answer;
use super::{Gateway, Refusal, body, metrics, read};
use crate::admin::caller::{Names, other_page};
use crate::admin::gate;
use crate::admin::listen::Activity;
use crate::client::driver::{Cursor, CursorSetting, ErrorKind};
use crate::security::rules::hash;
use axum::extract::{ConnectInfo, Request, State};
use axum::http::header::{ALLOW, AUTHORIZATION, CONTENT_TYPE, X_CONTENT_TYPE_OPTIONS};
use axum::http::request::Parts;
use axum::http::{HeaderMap, HeaderValue};
use axum::response::{IntoResponse, Response};
use std::sync::Arc;

const OPENAPI: &str = include_str!("../../docs/openapi.json");
const OPEN_METRICS: &str = "application/openmetrics-text; version=1.0.0; charset=utf-8";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Action {
    Append,
    Read,
    Shards,
    GetCursor,
    SetCursor,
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
];
const OF_APPEND: &[&str] = &["format", "key", "label", "if_offset", "if_epoch"];

#[rustfmt::skip]
const ROUTES: &[Route] = &[
    route("append", "POST", SHARD, OF_APPEND, Action::Append),
    route("append_by_key", "POST", "/v1/records", &["format", "key", "label"], Action::Append),
    route("read", "GET", SHARD, OF_READ, Action::Read),
    route("list_shards", "GET", "/v1/shards", &[], Action::Shards),
    route("get_cursor", "GET", CURSOR, &[], Action::GetCursor),
    route("set_cursor", "PUT", CURSOR, &[], Action::SetCursor),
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

impl Route {
    /// The parts of `path` that stand where this route has braces; none if it is another path.
    fn variables<'a>(&self, path: &'a str) -> Option<Vec<&'a str>> {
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
    State(gateway): State<Arc<Gateway>>,
    ConnectInfo(activity): ConnectInfo<Activity>,
    request: Request,
) -> Response {
    let (head, body) = request.into_parts();
    let mut upload = Upload::new(&head.headers, body, activity);
    let of_path = || {
        ROUTES
            .iter()
            .filter(|it| it.variables(head.uri.path()).is_some())
    };
    let route = of_path().find(|route| route.method == head.method);
    let mut response = match route {
        Some(route) => match carry_out(&gateway, route, &head, &mut upload).await {
            Ok(response) => response,
            Err(it) if route.action == Action::Append => {
                it.with("outcome", "failed").into_response()
            }
            Err(refusal) => refusal.into_response(),
        },
        None => no_route(&of_path().map(|route| route.method).collect::<Vec<_>>()),
    };
    upload.discard();
    // A record may look like a page, and must not become one in a browser.
    let no_guess = HeaderValue::from_static("nosniff");
    response
        .headers_mut()
        .insert(X_CONTENT_TYPE_OPTIONS, no_guess);
    let name = route.map_or("unknown", |route| route.name);
    gateway.metrics.count(name, response.status().as_u16());
    response
}

/// `methods` are those that the request's path has.
fn no_route(methods: &[&str]) -> Response {
    if methods.is_empty() {
        let text = "no such path; fix: use for example /v1/shards/0; /openapi.json lists all";
        return Refusal::not_found(text).into_response();
    }
    let methods = methods.join(", ");
    let text = format!("this path does not take this method; fix: use one of {methods}");
    ([(ALLOW, methods)], Refusal::new(405, "bad_method", text)).into_response()
}

async fn carry_out(
    gateway: &Arc<Gateway>,
    route: &Route,
    head: &Parts,
    upload: &mut Upload,
) -> Result<Response, Refusal> {
    if route.action != Action::Health {
        admit(gateway, &head.headers)?;
    }
    let query = Query::parse(head.uri.query().unwrap_or_default(), route.parameters)?;
    let variables = route.variables(head.uri.path()).unwrap_or_default();
    let shard = variables.first().copied();
    if route.action == Action::Append {
        return append::run(gateway, shard, &query, upload).await;
    }
    let to = match route.action {
        Action::SetCursor => Some(body::position(&upload.receive(gateway).await?.0)?),
        _ => None,
    };
    let hold = upload.activity.hold();
    match (route.action, &variables[..]) {
        (Action::Read, [shard]) => read::run(gateway, shard, &query, hold).await,
        (Action::GetCursor | Action::SetCursor, [shard, name]) => {
            let clients = gateway.clients().await?;
            let (cursors, shard) = (&clients.cursors, clients.shard(shard)?);
            let Cursor { offset, epoch, .. } = match to {
                Some((offset, epoch)) => {
                    let setting = CursorSetting::offset(offset).epoch(epoch);
                    cursors.set(shard, name, setting).await?
                }
                None => cursors.get(shard, name).await?,
            };
            Ok(json_answer(format_args!(
                r#"{{"offset":{offset},"epoch":{epoch}}}"#
            )))
        }
        (Action::Shards, _) => shards(gateway).await,
        (Action::Health, _) => gateway.health().await.map(|()| "ok\n".into_response()),
        (Action::Metrics, _) => {
            Ok(([(CONTENT_TYPE, OPEN_METRICS)], metrics::page(gateway)).into_response())
        }
        _ => Ok(json_answer(OPENAPI.trim_end())),
    }
}

/// Refuses web pages, and callers without the token.
fn admit(gateway: &Gateway, headers: &HeaderMap) -> Result<(), Refusal> {
    let forbidden = |text| Err(Refusal::new(403, "forbidden", text));
    if let Some(page) = other_page(headers) {
        return forbidden(format!(
            "a web page of {page} sent this request; fix: let the page's own server call the \
             gateway"
        ));
    }
    let Some(token) = &gateway.settings.token else {
        return Names::default()
            .strange_host(headers)
            .map_or(Ok(()), |name| {
                forbidden(format!(
                    "the request is for the host {name}, so a web page may have sent it; fix: use \
                 localhost or an IP address, or start the gateway with --listen-token-file"
                ))
            });
    };
    let shown = headers
        .get(AUTHORIZATION)
        .and_then(|it| gate::token(it.as_bytes()));
    // Comparing hashes takes no time that depends on the token.
    if shown.is_some_and(|shown| hash(&shown) == hash(token.as_bytes())) {
        return Ok(());
    }
    let text = "the token is missing or wrong; fix: send the header `Authorization: Bearer` with \
                the token of the gateway's --listen-token-file";
    Err(Refusal::new(401, "unauthorized", text))
}

/// Lists the shards that the gateway may read.
async fn shards(gateway: &Gateway) -> Result<Response, Refusal> {
    let clients = gateway.clients().await?;
    let (mut rows, mut denied) = (Vec::new(), None);
    for shard in 0..clients.shards as u16 {
        match clients.cursors.offsets(shard).await {
            Ok(std::ops::Range { start, end }) => {
                rows.push(format!(
                    r#"{{"shard":{shard},"start":{start},"end":{end}}}"#
                ));
            }
            Err(error) if error.kind() == ErrorKind::PermissionDenied => denied = Some(error),
            Err(error) => return Err(error.into()),
        }
    }
    match denied.filter(|_| rows.is_empty()) {
        Some(error) => Err(error.into()),
        None => Ok(json_answer(format_args!("[{}]", rows.join(",")))),
    }
}

#[cfg(test)]
#[path = "routes_tests.rs"]
mod tests;
