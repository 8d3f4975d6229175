//! Lists the shards, and the cursors of a shard.

use super::error::json_answer;
use super::order::Level;
use super::shards::silent;
use super::{Gateway, HttpError, read};
use axum::response::Response;
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::task::JoinSet;
use tokio::time::timeout;

/// How long a listing waits for further shards after one has answered. An election fits.
const STRAGGLERS: Duration = Duration::from_secs(3);

/// Lists the shards that the caller may read. One that does not answer has an error for its ends.
pub(super) async fn shards(gateway: &Arc<Gateway>, level: Level) -> Result<Response, HttpError> {
    let count = gateway.clients().await?.shards.count() as u16;
    let patience = gateway.settings.timeout;
    let _place = timeout(patience, gateway.listings.acquire())
        .await
        .map_err(|_| {
            HttpError::unavailable("other listings still wait for the shards; fix: try again")
        })?;
    let mut asked = JoinSet::new();
    for shard in 0..count {
        let gateway = gateway.clone();
        let ends = async move { read::offsets(gateway.clients().await?, shard, level).await };
        asked.spawn(async move { (shard, ends.await) });
    }
    let mut found: BTreeMap<_, _> = (0..count).map(|it| (it, Err(silent(it)))).collect();
    // Each request has its own timeout.
    let mut wait = Duration::MAX;
    while let Ok(Some(answer)) = timeout(wait, asked.join_next()).await {
        let (shard, ends) = answer.expect("the task only waits");
        if ends.is_ok() {
            wait = STRAGGLERS;
        }
        found.insert(shard, ends);
    }
    if found.values().all(Result::is_err) {
        let refusals = found.into_values().filter_map(Result::err);
        return Err(refusals.max_by_key(|it| it.status).expect("a shard"));
    }
    let rows = found.into_iter().filter_map(|(shard, ends)| match ends {
        Ok(ends) => Some(format!(
            r#"{{"shard":{shard},"start":{},"end":{}}}"#,
            ends.start, ends.end
        )),
        Err(refusal) if refusal.status == 403 => None,
        Err(refusal) => Some(refusal.with("shard", shard).json().to_string()),
    });
    let rows = rows.collect::<Vec<_>>().join(",");
    Ok(json_answer(format_args!("[{rows}]")))
}

/// Lists the cursors of a shard, by name.
pub(super) async fn cursors(gateway: &Gateway, shard: &str) -> Result<Response, HttpError> {
    let clients = gateway.clients().await?;
    let all = clients.cursors.list(clients.shard(shard)?).await?;
    let rows = all.into_iter().map(|it| {
        json!({
            "name": it.name,
            "offset": it.offset.0,
            "epoch": it.epoch.0,
            "lag": it.lag,
            "missed": it.missed,
        })
    });
    Ok(json_answer(rows.collect::<Value>()))
}
