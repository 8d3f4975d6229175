//! The routes that list, create, change and delete streams, and the clients of each stream.
//!
//! A stream's clients are made at its first request. They never follow a name to a later stream, so
//! the gateway looks the name up again, at most once a second and after each 404.

use super::error::json_answer;
use super::{Gateway, HttpError};
use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};
use millrace_client::driver::{Retention, StreamInfo, Streams, StreamsConfig};
use millrace_wire::streams::DEFAULT;
use serde_json::{Map, Value, json};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use tokio::sync::OnceCell;
use tokio::time::{Instant, timeout};

const FRESH: Duration = Duration::from_secs(1);
/// A known stream goes on working while the catalog has no leader.
const RECHECK_MOST: Duration = Duration::from_millis(250);

/// What a gateway has read of the catalog.
pub(super) struct Lookups {
    /// Only the gateway for `default` reads the catalog.
    catalog: OnceCell<Arc<Streams>>,
    /// When the stream's name was last looked up. None if it is in doubt.
    last: Mutex<Option<Instant>>,
}

impl Lookups {
    pub(super) fn new() -> Lookups {
        Lookups {
            catalog: OnceCell::new(),
            last: Mutex::new(Some(Instant::now())),
        }
    }

    fn last(&self) -> MutexGuard<'_, Option<Instant>> {
        self.last.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Whether this request must look the name up again.
    fn take_turn(&self) -> bool {
        let mut last = self.last();
        let is_due = last.is_none_or(|at| at.elapsed() >= FRESH);
        if is_due {
            *last = Some(Instant::now());
        }
        is_due
    }
}

/// Lets the caller's next request look this name up.
pub(super) fn doubt(gateway: &Gateway, name: &str) {
    if let Some(known) = gateway.callers.get(gateway.caller.id, name) {
        *known.lookups.last() = None;
    }
}

async fn connect(gateway: &Gateway, config: StreamsConfig) -> Result<Streams, HttpError> {
    // These keep the list of nodes fresh.
    gateway.clients().await?;
    let patience = gateway.settings.timeout;
    let config = config.credentials(gateway.caller.credentials.clone());
    Ok(Streams::connect(
        &gateway.nodes(),
        &config.timeout(patience).connect_timeout(patience),
    )
    .await?)
}

async fn catalog(gateway: &Gateway) -> Result<Arc<Streams>, HttpError> {
    if let Some(known) = gateway.lookups.catalog.get() {
        return Ok(known.clone());
    }
    let found = Arc::new(connect(gateway, StreamsConfig::new().only_lists()).await?);
    // Without a catalog this client sends nothing, so after a restart it would never learn of one.
    if found.pool_size() > 0 {
        let _ = gateway.lookups.catalog.set(found.clone());
    }
    Ok(found)
}

/// The gateway for the stream of this name. `gateway` is that of `default`.
pub(super) async fn open(gateway: &Arc<Gateway>, name: &str) -> Result<Arc<Gateway>, HttpError> {
    if name == DEFAULT {
        return Ok(gateway.clone());
    }
    let look_up = async { Ok::<_, HttpError>(catalog(gateway).await?.scope(name).await?) };
    let found = match gateway.callers.get(gateway.caller.id, name) {
        None => look_up.await,
        Some(known) if !known.lookups.take_turn() => return Ok(known),
        Some(known) => timeout(RECHECK_MOST, look_up)
            .await
            .unwrap_or(Ok(known.scope.clone())),
    };
    let scope = found.inspect_err(|refusal| match refusal.status {
        404 => gateway.callers.forget_stream(name),
        _ => doubt(gateway, name),
    })?;
    let (shared, caller) = (gateway.shared.clone(), gateway.caller.clone());
    let new = Gateway::new(shared, caller, scope, gateway.nodes());
    Ok(gateway.callers.keep(name, new))
}

fn described(stream: &StreamInfo) -> Value {
    json!({
        "name": stream.name,
        "shards": stream.shards,
        "retention_bytes": stream.retention_bytes,
        "retention_age_s": stream.retention_age.map(|it| it.as_secs()),
        "has_own_retention": stream.has_own_retention,
        "compact": stream.is_compacted,
        "is_deleting": stream.is_deleting,
    })
}

pub(super) async fn list(gateway: &Gateway) -> Result<Response, HttpError> {
    let all = catalog(gateway).await?.list().await?;
    Ok(json_answer(Value::from_iter(all.iter().map(described))))
}

pub(super) async fn get(gateway: &Gateway, name: &str) -> Result<Response, HttpError> {
    Ok(json_answer(described(
        &catalog(gateway).await?.get(name).await?,
    )))
}

/// Parses the body of a `PUT` or a `PATCH`: the shards, if it names them, and the retention.
pub fn settings(body: &[u8]) -> Result<(Option<u16>, Retention), HttpError> {
    let bad = |why: &str| {
        HttpError::bad(format!(
            "{why}; fix: send for example {{\"retention_age_s\": 604800, \
             \"retention_bytes\": null}}, or {{\"shards\": 4}}"
        ))
    };
    let fields: Map<String, Value> = match body
        .strip_prefix(b"\xef\xbb\xbf")
        .unwrap_or(body)
        .trim_ascii()
    {
        [] => Map::new(),
        json => serde_json::from_slice(json).map_err(|why| {
            let (line, column) = (why.line(), why.column());
            bad(&format!("the body is no JSON object at {line}:{column}"))
        })?,
    };
    let (mut shards, mut retention) = (None, Retention::new());
    for (key, value) in &fields {
        if key == "compact" {
            match value.as_bool() {
                Some(true) => retention = retention.compacted(),
                Some(false) => {}
                None => return Err(bad("`compact` must be true or false")),
            }
            continue;
        }
        // Python writes a number of seconds as `60.0`.
        let real = value
            .as_f64()
            .filter(|it| it.fract() == 0.0 && (0.0..1e15).contains(it));
        let number = value.as_u64().or(real.map(|it| it as u64));
        match key.as_str() {
            "shards" => shards = number.map(|it| it.try_into().unwrap_or(u16::MAX)),
            "retention_bytes" => retention = retention.bytes(number),
            "retention_age_s" => retention = retention.age(number.map(Duration::from_secs)),
            _ => return Err(bad(&format!("`{key:.40}` is no setting of a stream"))),
        }
        if number.is_none() && !value.is_null() {
            return Err(bad(&format!("`{key}` must be a whole number, or null")));
        }
    }
    Ok((shards, retention))
}

pub(super) async fn create(
    gateway: &Gateway,
    name: &str,
    body: &[u8],
) -> Result<Response, HttpError> {
    let (shards, retention) = settings(body)?;
    let streams = connect(gateway, StreamsConfig::new()).await?;
    let made = streams.create(name, shards.unwrap_or(1), retention).await?;
    doubt(gateway, name);
    Ok(json_answer(described(&made)))
}

pub(super) async fn set(gateway: &Gateway, name: &str, body: &[u8]) -> Result<Response, HttpError> {
    let (shards, retention) = settings(body)?;
    if shards.is_some() && retention != Retention::new() {
        return Err(HttpError::bad(
            "one request changes either the shards or the retention; fix: send two",
        ));
    }
    let streams = connect(gateway, StreamsConfig::new()).await?;
    let changed = match shards {
        Some(shards) => streams.grow(name, shards).await?,
        None => streams.set(name, retention).await?,
    };
    if shards.is_some() {
        // Every caller's next request then finds the new shards.
        gateway.callers.forget_stream(name);
    }
    Ok(json_answer(described(&changed)))
}

pub(super) async fn delete(gateway: &Gateway, name: &str) -> Result<Response, HttpError> {
    connect(gateway, StreamsConfig::new())
        .await?
        .delete(name)
        .await?;
    gateway.callers.forget_stream(name);
    Ok(StatusCode::NO_CONTENT.into_response())
}
