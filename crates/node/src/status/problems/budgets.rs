//! Finds the budgets that a node's clients share and that have run out.
//!
//! A shortage that keeps a client out makes the node unhealthy. A shortage that only makes clients
//! retry or slows them is a warning. `node.rs` judges each log's disk.

use super::Problem;
use crate::status::{LineUsage, Role, Snapshot};
use millrace_wire::limits::{PRODUCER_MEMORY_MS, SHORTAGE_SHOWN_MS, SLOW_LINE_BYTES_PER_S};
use millrace_wire::types::NodeId;
use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

pub(super) fn find(snapshot: &Snapshot, now: Instant) -> Vec<Problem> {
    let is_recent = |at: Instant| now - at < Duration::from_millis(SHORTAGE_SHOWN_MS);
    let mut found = Vec::new();
    for (core, report) in snapshot.cores.iter().enumerate() {
        if let Some(clients) = report.full_seats {
            found.push(Problem::SeatsTaken { core, clients });
        }
        if report.waiting_batches > 0 {
            let producers = report.waiting_batches as u64;
            found.push(Problem::AppendsWait { core, producers });
        }
        for (&log, usage) in report.usage.iter() {
            if usage.overloaded_at.is_some_and(is_recent) {
                found.push(Problem::LogOverloaded { log });
            }
        }
    }
    for shard in snapshot.shards.iter().filter(|it| it.role == Role::Leader) {
        if shard
            .producer_memory_us
            .is_some_and(|us| us < PRODUCER_MEMORY_MS * 1000)
        {
            found.push(Problem::ProducersForgotten { log: shard.log });
        }
    }
    let withheld = snapshot.withheld.iter();
    let logs = withheld.filter_map(|log| snapshot.status.log((log.origin.0, log.shard.0)));
    for stream in BTreeSet::from_iter(logs.map(|it| it.stream_name().to_owned())) {
        found.push(Problem::StreamRefused { stream });
    }
    if let Some((at, budget)) = snapshot.bucket_shortage
        && is_recent(at)
    {
        found.push(Problem::BucketBusy { budget });
    }
    slow_lines(&mut found, snapshot);
    found
}

/// All cores share the line from a node.
fn slow_lines(found: &mut Vec<Problem>, snapshot: &Snapshot) {
    let mut lines = BTreeMap::<NodeId, LineUsage>::new();
    for (from, part) in snapshot.cores.iter().flat_map(|core| &core.lines) {
        let line = lines.entry(*from).or_default();
        line.bytes_per_s += part.bytes_per_s;
        line.is_full |= part.is_full;
    }
    for (from, line) in lines {
        if line.is_full && line.bytes_per_s < SLOW_LINE_BYTES_PER_S {
            found.push(Problem::SlowLine {
                from,
                to: snapshot.status.node,
                kbit_per_s: line.bytes_per_s * 8 / 1000,
            });
        }
    }
}
