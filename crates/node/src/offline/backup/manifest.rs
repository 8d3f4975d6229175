//! `backup.toml`: whose backup this is, and what its last complete run copied.
//!
//! A run is *complete* if a leader confirmed the end of every log. Files alone cannot show that a
//! whole log or its newest blocks are missing, so `--verify` and `restore` compare them with this
//! record. Format 1 has no record; its first complete run upgrades it to format 2.

use super::Held;
use millrace_wire::streams::StreamStart;
use millrace_wire::types::{BlockNo, LogId, Offset, OriginId, ShardId};
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;

/// The format without a record of runs.
const UNRECORDED: u32 = 1;
const FORMAT: u32 = 2;
/// The format with a pool. A program without streams would extend only `default`, so it refuses.
const WITH_POOL: u32 = 3;
/// The format with packed segments, which a release before 0.3 would take for damage.
const PACKED: u32 = 4;

/// What to do if neither the file nor its spare can be read.
pub(super) const FIX: &str = "take this file from another copy of the backup; or write the lines \
    `format = 4`, `cluster = ID` and `shards = N` into it, with the old cluster.id and \
    cluster.shards, and restore with --incomplete";

#[derive(Clone, Debug, Deserialize, PartialEq, Eq, Serialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Manifest {
    format: u32,
    pub(super) cluster: u32,
    pub(super) shards: u16,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) stream_shards: Option<u16>,
    #[serde(skip_serializing_if = "Option::is_none")]
    complete: Option<CompleteRun>,
}

#[derive(Clone, Debug, Deserialize, PartialEq, Eq, Serialize)]
#[serde(deny_unknown_fields)]
struct CompleteRun {
    began: String,
    logs: Vec<Copied>,
}

/// What a log held after the last complete run.
#[derive(Clone, Copy, Debug, Deserialize, PartialEq, Eq, Serialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Copied {
    origin: u32,
    shard: u16,
    start_offset: u64,
    pub(super) end_offset: u64,
    pub(super) end_block: u64,
    /// Total size of its segment files.
    pub(super) bytes: u64,
}

/// What a backup knows of its runs.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum LastRun {
    /// It holds all that was committed at this time, given in RFC 3339.
    Complete(String),
    /// Every run was interrupted or failed.
    NoneComplete,
    /// It was written by a version that kept no record.
    Unrecorded,
}

impl Manifest {
    pub(super) fn new(cluster: OriginId, shards: u16) -> Manifest {
        Manifest {
            format: FORMAT,
            cluster: cluster.0,
            shards,
            stream_shards: None,
            complete: None,
        }
    }

    pub(super) fn parse(text: &str) -> Result<Manifest, String> {
        let damaged = |error: toml::de::Error| {
            let cause = error.message().trim_end();
            format!("{cause}; fix: {FIX}")
        };
        let table: toml::Table = text.parse().map_err(damaged)?;
        // A later format may have other keys, so its number is judged first.
        match table.get("format").and_then(toml::Value::as_integer) {
            Some(other)
                if ![UNRECORDED, FORMAT, WITH_POOL, PACKED]
                    .map(i64::from)
                    .contains(&other) =>
            {
                Err(format!(
                    "its format is {other}, but this version reads formats {UNRECORDED} to \
                 {PACKED}; fix: use the version of millrace that wrote it, or a newer one"
                ))
            }
            _ => table.try_into().map_err(damaged),
        }
    }

    pub(super) fn is_packed(&self) -> bool {
        self.format == PACKED
    }

    /// A backup without a record waits for its first one, or it would count as incomplete.
    pub(super) fn set_packed(&mut self) {
        if self.format != UNRECORDED {
            self.format = PACKED;
        }
    }

    pub(super) fn text(&self) -> String {
        toml::to_string(self).expect("it holds only numbers and text")
    }

    /// Records a run that left these logs, each with the size of its segment files.
    pub(super) fn complete(&mut self, began: String, logs: &[(Held, u64)]) {
        let copied = |(held, bytes): &(Held, u64)| Copied {
            bytes: *bytes,
            origin: held.log.origin.0,
            shard: held.log.shard.0,
            start_offset: held.start.offset.0,
            end_offset: held.end.offset.0,
            end_block: held.end.block.0,
        };
        let last = logs.iter().map(|(held, _)| held.log.shard.0).max();
        let logs = logs.iter().map(copied).collect();
        self.stream_shards = last.and_then(|it| it.checked_sub(self.shards));
        if !self.is_packed() {
            self.format = self.stream_shards.map_or(FORMAT, |_| WITH_POOL);
        }
        self.complete = Some(CompleteRun { began, logs });
    }

    pub(super) fn last_run(&self) -> LastRun {
        match &self.complete {
            Some(run) => LastRun::Complete(run.began.clone()),
            None if self.format == UNRECORDED => LastRun::Unrecorded,
            None => LastRun::NoneComplete,
        }
    }

    fn all_copied(&self) -> impl Iterator<Item = &Copied> {
        self.complete.iter().flat_map(|run| &run.logs)
    }

    pub(super) fn copied(&self, log: LogId) -> Option<&Copied> {
        self.all_copied().find(|it| it.log() == log)
    }

    /// The logs that the backup must have, ascending: every shard of every origin that is recorded
    /// or `found` on disk.
    pub(super) fn logs(&self, found: &[LogId]) -> Vec<LogId> {
        let recorded = self.all_copied().map(Copied::log);
        let mut logs: BTreeSet<LogId> = recorded.chain(found.iter().copied()).collect();
        let mut origins: BTreeSet<OriginId> = logs.iter().map(|log| log.origin).collect();
        if origins.is_empty() {
            origins.insert(OriginId(self.cluster));
        }
        for origin in origins {
            let shards = (0..self.shards).map(ShardId);
            logs.extend(shards.map(|shard| LogId { origin, shard }));
        }
        logs.into_iter().collect()
    }

    /// Why a log is incomplete. Every log has at least the block that opened its first epoch.
    pub(super) fn shortfall(&self, held: &Held, stream: StreamStart) -> Option<String> {
        let shown = |offset| stream.shown_offset(offset);
        let copied = self.copied(held.log);
        let has = if held.end.block == BlockNo(0) {
            "it is missing or empty".to_owned()
        } else if copied.is_some_and(|it| held.end.block.0 < it.end_block) {
            format!("it ends at offset {}", shown(held.end.offset))
        } else if copied.is_some_and(|it| held.missing().iter().any(|gap| gap.0 >= it.end_offset)) {
            format!(
                "an incomplete run began it anew at offset {}",
                shown(held.start.offset)
            )
        } else {
            return None;
        };
        Some(match copied {
            Some(it) => format!(
                "{has}, but the last complete run copied offsets {} to {}",
                shown(it.start()),
                shown(Offset(it.end_offset))
            ),
            None => has,
        })
    }
}

impl Copied {
    fn log(&self) -> LogId {
        let (origin, shard) = (OriginId(self.origin), ShardId(self.shard));
        LogId { origin, shard }
    }

    pub(super) fn start(&self) -> Offset {
        Offset(self.start_offset)
    }
}

#[cfg(test)]
#[path = "manifest_tests.rs"]
mod tests;
