//! The routes that list, create, change and delete streams, and the clients of each stream.
//!
//! A stream's clients are made at its first request. They never follow a name to a later stream, so
//! the gateway looks the name up again, at most once a second and after each 404.

use super::error::json_answer;
use super::{Gateway, HttpError};
use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};
use millrace_client::Scope;
use millrace_client::driver::{Retention, StreamInfo, Streams, StreamsConfig};
use millrace_wire::streams::DEFAULT;
use serde_json::{Map, Value, json};
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use tokio::sync::OnceCell;
use tokio::time::{Instant, timeout};

const FRESH: Duration = Duration::from_secs(1);
/// A known stream goes on working while the catalog has no leader.
const RECHECK_MOST: Duration = Duration::from_millis(250);
/// The clients of a stream without requests are closed after this time.
const UNUSED: Duration = Duration::from_secs(300);

/// The gateway for each stream that was asked for, and when its name was last looked up.
type Views = BTreeMap<String, (Arc<Gateway>, Instant)>;

/// See the module.
#[derive(Default)]
pub(super) struct Known {
    catalog: OnceCell<Arc<Streams>>,
    views: Mutex<Views>,
}

impl Known {
    fn views(&self) -> MutexGuard<'_, Views> {
        self.views.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Lets the next request look this name up.
    pub(super) fn doubt(&self, name: &str) {
        if let Some((_, at)) = self.views().get_mut(name) {
            *at = at.checked_sub(FRESH).unwrap_or(*at);
        }
    }

    /// The known gateway for a name, and whether this request must look the name up again.
    fn get(&self, name: &str) -> Option<(Arc<Gateway>, bool)> {
        let mut views = self.views();
        let (known, at) = views.get_mut(name)?;
        let is_due = at.elapsed() >= FRESH;
        if is_due {
            *at = Instant::now();
        }
        Some((known.clone(), is_due))
    }
}

async fn connect(gateway: &Gateway, config: StreamsConfig) -> Result<Streams, HttpError> {
    // These keep the list of nodes fresh.
    gateway.clients().await?;
    let patience = gateway.settings.timeout;
    let config = config.credentials(gateway.settings.credentials.clone());
    Ok(Streams::connect(
        &gateway.nodes(),
        &config.timeout(patience).connect_timeout(patience),
    )
    .await?)
}

async fn catalog(gateway: &Gateway) -> Result<Arc<Streams>, HttpError> {
    if let Some(known) = gateway.streams.catalog.get() {
        return Ok(known.clone());
    }
    let found = Arc::new(connect(gateway, StreamsConfig::new().only_lists()).await?);
    // Without a catalog this client sends nothing, so it would never learn of a new pool.
    if found.pool_size() > 0 {
        let _ = gateway.streams.catalog.set(found.clone());
    }
    Ok(found)
}

fn is_same(one: &Scope, other: &Scope) -> bool {
    match (one, other) {
        (Scope::Stream(one), Scope::Stream(other)) => {
            (one.key.id, &one.logs) == (other.key.id, &other.logs)
        }
        _ => false,
    }
}

/// The gateway for the stream of this name. `gateway` is that of `default`.
pub(super) async fn open(gateway: &Arc<Gateway>, name: &str) -> Result<Arc<Gateway>, HttpError> {
    if name == DEFAULT {
        return Ok(gateway.clone());
    }
    let look_up = async { Ok::<_, HttpError>(catalog(gateway).await?.scope(name).await?) };
    let found = match gateway.streams.get(name) {
        None => look_up.await,
        Some((known, false)) => return Ok(known),
        Some((known, true)) => timeout(RECHECK_MOST, look_up)
            .await
            .unwrap_or(Ok(known.scope.clone())),
    };
    let mut views = gateway.streams.views();
    views.retain(|_, (_, at)| at.elapsed() < UNUSED);
    let (known, scope) = (views.remove(name), found?);
    let view = match known {
        Some((known, _)) if is_same(&known.scope, &scope) => known,
        _ => Arc::new(Gateway {
            shared: gateway.shared.clone(),
            scope,
            seeds: gateway.nodes(),
            clients: OnceCell::new(),
        }),
    };
    views.insert(name.to_owned(), (view.clone(), Instant::now()));
    Ok(view)
}

fn described(stream: &StreamInfo) -> Value {
    json!({
        "name": stream.name,
        "shards": stream.shards,
        "retention_bytes": stream.retention_bytes,
        "retention_age_s": stream.retention_age.map(|it| it.as_secs()),
        "has_own_retention": stream.has_own_retention,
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
             \"retention_bytes\": null}}; PUT also takes \"shards\""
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
    gateway.streams.doubt(name);
    Ok(json_answer(described(&made)))
}

pub(super) async fn set(gateway: &Gateway, name: &str, body: &[u8]) -> Result<Response, HttpError> {
    let (None, retention) = settings(body)? else {
        return Err(HttpError::bad(
            "a stream's shards are fixed; fix: leave `shards` out",
        ));
    };
    let streams = connect(gateway, StreamsConfig::new()).await?;
    Ok(json_answer(described(&streams.set(name, retention).await?)))
}

pub(super) async fn delete(gateway: &Gateway, name: &str) -> Result<Response, HttpError> {
    connect(gateway, StreamsConfig::new())
        .await?
        .delete(name)
        .await?;
    gateway.streams.views().remove(name);
    Ok(StatusCode::NO_CONTENT.into_response())
}
