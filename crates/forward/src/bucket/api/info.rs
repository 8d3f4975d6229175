//! Describes the bucket, its entries and its settings.
//!
//! The index's totals include records that retention has just removed, so each answer counts the
//! records, up to a limit. Beyond the limit it uses the totals. An entry's `size` is the bytes of
//! its values, and the bucket's size is the size of its log files. `block_count` is always 0.

use super::answer::{ApiError, as_json};
use super::source::Source;
use crate::bucket::index::Row;
use crate::bucket::store::{Store, Trouble};
use axum::response::Response;
use millrace_node::config::Config;
use millrace_wire::streams::DEFAULT;
use serde_json::{Value, json};
use std::sync::Arc;
use std::time::Instant;

/// Limit on the rows counted for one answer, over all entries. Counting them takes under a second.
const COUNTED: usize = 200_000;
/// Entries in one answer.
const ENTRIES: usize = 10_000;

/// Answers the requests that describe the bucket.
pub(super) struct Info {
    since: Instant,
    /// The bucket's settings, in ReductStore's format.
    settings: Value,
}

impl Info {
    pub(super) fn of(config: &Config) -> Info {
        let log = &config.log;
        let (kind, bytes) = match (log.retention.trim_bytes, log.retention.refuse_bytes) {
            // These keys limit only `default`.
            _ if config
                .bucket
                .as_ref()
                .is_some_and(|it| it.stream.as_str() != DEFAULT) =>
            {
                ("NONE", 0)
            }
            (Some(bytes), _) => ("FIFO", bytes),
            (None, Some(bytes)) => ("HARD", bytes),
            (None, None) => ("NONE", 0),
        };
        Info {
            since: Instant::now(),
            settings: json!({
                "quota_type": kind,
                "quota_size": bytes.saturating_mul(config.cluster.shards.into()),
                "max_block_size": log.max_block_bytes,
                "max_block_records": log.max_block_records,
            }),
        }
    }

    pub(super) async fn info(&self, source: &Arc<Source>) -> Result<Response, ApiError> {
        let census = source.apart(count).await?;
        Ok(as_json(&json!({
            "version": env!("CARGO_PKG_VERSION"),
            "instance_name": "millrace",
            "instance_role": "STANDALONE",
            "bucket_count": 1,
            "usage": census.bytes,
            "uptime": self.since.elapsed().as_secs(),
            "oldest_record": census.oldest,
            "latest_record": census.latest,
            "defaults": { "bucket": self.settings },
            "license": null,
        })))
    }

    pub(super) async fn list(&self, source: &Arc<Source>) -> Result<Response, ApiError> {
        let census = source.apart(count).await?;
        Ok(as_json(&json!({ "buckets": [census.info] })))
    }

    pub(super) async fn describe(&self, source: &Arc<Source>) -> Result<Response, ApiError> {
        let census = source.apart(count).await?;
        Ok(as_json(&json!({
            "info": census.info,
            "settings": self.settings,
            "entries": census.entries,
        })))
    }
}

/// The bucket with its entries.
struct Census {
    info: Value,
    entries: Vec<Value>,
    oldest: u64,
    latest: u64,
    bytes: u64,
}

fn count(source: &Source, store: &Store) -> Result<Census, ApiError> {
    let names = entries(store)?;
    let most = COUNTED / names.len().max(1);
    let (mut entries, mut oldest, mut latest) = (Vec::new(), u64::MAX, 0);
    for name in names {
        let (rows, ends, size) = store.index(|index| {
            let snapshot = index.snapshot()?;
            let rows = snapshot.rows(&name, 0, u64::MAX, most)?;
            Ok((rows, snapshot.ends(&name)?, index.size(&name)?))
        })?;
        let mut kept: Vec<&Row> = rows.iter().filter(|row| source.is_kept(row)).collect();
        let mut records = kept.len() as u64;
        if rows.len() == most {
            records = records.max(size.records);
            // The entry has further rows, even if all the counted ones are trimmed.
            kept.extend(rows.last());
        }
        let (Some(first), Some((_, last))) = (kept.first(), ends) else {
            continue;
        };
        oldest = oldest.min(first.time);
        latest = latest.max(last.time);
        entries.push(json!({
            "name": *name,
            "size": size.bytes_of(records),
            "record_count": records,
            "block_count": 0,
            "oldest_record": first.time,
            "latest_record": last.time,
            "status": "READY",
        }));
    }
    let base = source.base();
    let bytes = base.own_logs().iter().map(|it| it.damage.bytes).sum();
    let oldest = if entries.is_empty() { 0 } else { oldest };
    Ok(Census {
        info: json!({
            "name": base.name,
            "entry_count": entries.len(),
            "size": bytes,
            "oldest_record": oldest,
            "latest_record": latest,
            "is_provisioned": true,
            "status": "READY",
        }),
        entries,
        oldest,
        latest,
        bytes,
    })
}

fn entries(store: &Store) -> Result<Vec<Arc<str>>, Trouble> {
    let mut names: Vec<Arc<str>> = Vec::new();
    while names.len() < ENTRIES {
        let behind = names.last().cloned().unwrap_or_default();
        match store.index(|index| index.snapshot()?.next_entry(&behind))? {
            Some(name) => names.push(name),
            None => break,
        }
    }
    Ok(names)
}
