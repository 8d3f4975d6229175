//! Publishes a core's snapshot for other threads, and reads the snapshots of the other cores.
//!
//! No thread asks a core for its state, so none can stall it. `housekeeping.rs` decides when a core
//! publishes, and `status.rs` builds the node's status from all snapshots.

use super::driver::Core;
use crate::machine::threads;
use crate::reactor::cpu_time::thread_cpu_ns;
use crate::reactor::stages;
use crate::runtime::net::arrivals::Arrival;
use crate::runtime::net::connection::Kind;
use crate::runtime::net::seats;
use crate::runtime::process::resources;
use crate::status::{CoreReport, ShardUsage};
use millrace_wire::limits::FAST_BATCH_MS;
use millrace_wire::types::{Epoch, LogId, NodeId};
use std::collections::BTreeMap;
use std::time::Instant;

/// Publishes the status of this core and its shards.
pub(crate) fn publish(core: &Core) {
    resources::watch(&core.node.config.node.data_dir);
    core.logs.clear_news();
    let mut statuses = core.logs.statuses(core.clock.now());
    let (now, disk) = (Instant::now(), core.disk.borrow());
    for (log, status) in statuses.iter_mut().enumerate() {
        status.size.disk_bytes += disk.dense_bytes(log);
        core.usage.note_lag(log, now, &core.logs.get(log), status);
    }
    core.node.published[core.index].put(statuses);
    let of = |log: usize| ShardUsage {
        disk_writes: disk.writes(log),
        ..core.usage.of(log)
    };
    let logs = core.logs.ids().iter().enumerate();
    let connections = core.net.connections.all();
    let plain = || {
        let plain = connections.values().filter(|one| one.session().is_none());
        plain.map(|one| one.kind.get())
    };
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
        plain_nodes: plain().filter(|it| matches!(it, Kind::Peer { .. })).count(),
        plain_clients: plain().filter(|it| *it == Kind::Client).count(),
        full_seats: seats::taken_if_full(&core.net),
        waiting_batches: waiting.count(),
        lines: core.net.lines.borrow().last(),
        buffer_bytes: core.net.pool.borrow().allocated(),
        usage: logs.map(|(index, log)| (*log, of(index))).collect(),
    };
    core.node.reports[core.index].put(report);
}

/// Logs whose leader has an open epoch, as far as this node knows. Uses live state for this
/// core and the last published status for other cores.
pub(crate) fn open_epochs(core: &Core) -> BTreeMap<LogId, Epoch> {
    let now = core.clock.now();
    let mut open = BTreeMap::new();
    for (index, log) in core.logs.ids().iter().enumerate() {
        let epoch = core.logs.get(index).epoch_known_open(now);
        open.extend(epoch.map(|epoch| (*log, epoch)));
    }
    for (index, published) in core.node.published.iter().enumerate() {
        if index != core.index {
            let published = published.read();
            let epochs = published.iter();
            open.extend(epochs.filter_map(|status| Some((status.log, status.open_epoch?))));
        }
    }
    open
}

/// The known leader of each log, from the same sources as `open_epochs`.
pub(crate) fn leaders(core: &Core) -> BTreeMap<LogId, NodeId> {
    let mut leaders = BTreeMap::new();
    for (index, log) in core.logs.ids().iter().enumerate() {
        leaders.extend(core.logs.get(index).leader().map(|leader| (*log, leader)));
    }
    for (index, published) in core.node.published.iter().enumerate() {
        if index != core.index {
            let published = published.read();
            let known = published.iter();
            leaders.extend(known.filter_map(|status| Some((status.log, status.leader?))));
        }
    }
    leaders
}
