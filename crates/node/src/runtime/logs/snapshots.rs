//! Publishes a core's snapshot for other threads, and reads the snapshots of the other cores.
//!
//! No thread asks a core for its state, so none can stall it. `housekeeping.rs` decides when a core
//! publishes, and `status.rs` builds the node's status from all snapshots.

use super::driver::Core;
use super::table::{Change, Led};
use crate::machine::threads;
use crate::reactor::cpu_time::thread_cpu_ns;
use crate::reactor::stages;
use crate::runtime::net::arrivals::Arrival;
use crate::runtime::net::connection::Kind;
use crate::runtime::net::seats;
use crate::runtime::process::resources;
use crate::status::{CoreReport, ShardUsage};
use millrace_wire::limits::{FAST_BATCH_MS, STAR_LOGS};
use millrace_wire::types::{LogId, OriginId};
use std::sync::Arc;
use std::time::Instant;

/// Publishes the status of this core and its shards.
pub(crate) fn publish(core: &Core) {
    publish_logs(core, Change::Time);
}

/// The same, but only for the logs that have had an event. It takes little time.
pub(crate) fn publish_changes(core: &Core) {
    publish_logs(core, Change::Event);
}

/// The same, but on a crowded core only for those with a new role or leader.
pub(crate) fn publish_roles(core: &Core) {
    match core.logs.count() > STAR_LOGS {
        true => publish_logs(core, Change::Role),
        false => publish_changes(core),
    }
}

fn publish_logs(core: &Core, least: Change) {
    resources::watch(&core.node.config.node.data_dir);
    let (now, time, disk) = (Instant::now(), core.clock.now(), core.disk.borrow());
    let statuses = core.logs.statuses(least, |index, log| {
        let mut status = log.status(time);
        status.size.disk_bytes += disk.dense_bytes(index);
        core.usage.note_lag(index, now, log, &status);
        status
    });
    let is_stored = core.node.published[core.index].put(statuses);
    core.logs.set_news(!is_stored);
    if least == Change::Role {
        return;
    }
    let of = |log: usize| ShardUsage {
        disk_writes: disk.writes(log),
        ..core.usage.of(log)
    };
    let logs = core.logs.ids();
    let connections = core.net.connections.all();
    let plain = connections.values().filter(|one| one.session().is_none());
    let plain = Vec::from_iter(plain.map(|one| one.kind.get()));
    let waiting = connections.values().filter(|one| match one.arrival.get() {
        Arrival::Waiting { since } => core.clock.at(now).since_us(since) >= FAST_BATCH_MS * 1000,
        _ => false,
    });
    let report = CoreReport {
        at: Some(now),
        stopping: core.is_stopping(),
        cpu_ns: thread_cpu_ns(),
        thread: threads::own_id(),
        stages: stages::all(),
        slowest: core.usage.slowest.borrow_mut().recent(core.clock.at(now)),
        connections_open: connections.len(),
        plain_nodes: plain
            .iter()
            .filter(|it| matches!(it, Kind::Peer { .. }))
            .count(),
        plain_clients: plain.iter().filter(|it| **it == Kind::Client).count(),
        full_seats: seats::taken_if_full(&core.net),
        waiting_batches: waiting.count(),
        lines: core.net.lines.borrow().last(),
        buffer_bytes: core.net.pool.borrow().allocated(),
        usage: match least == Change::Time {
            true => Arc::new(logs.map(|(index, log)| (log, of(index))).collect()),
            false => core.node.reports[core.index].read().usage.clone(),
        },
    };
    core.node.reports[core.index].put(report);
}

/// The leader and the open epoch of each log of `origin`, by its number, as far as this node knows.
/// Uses live state for this core and the last published status for other cores.
pub(crate) fn leaders(core: &Core, origin: OriginId) -> Vec<Led> {
    let mut all = vec![(None, None); core.node.config.cluster.log_count().into()];
    let mut note = |log: LogId, led: Led| {
        let place = all.get_mut(usize::from(log.shard.0));
        if let Some(place) = place.filter(|_| log.origin == origin) {
            *place = led;
        }
    };
    for (index, log) in core.logs.ids() {
        note(log, core.logs.led(index));
    }
    for (index, published) in core.node.published.iter().enumerate() {
        if index != core.index {
            for status in published.read().iter() {
                note(status.log, (status.leader, status.open_epoch));
            }
        }
    }
    all
}
