//! What a node tells clients about its cluster and its star.
//!
//! The answers come from this core's logs and the other cores' snapshots, so they may be a moment
//! old. That is safe: a log refuses a request that has reached the wrong node.

use crate::config::{self, Config};
use crate::runtime::cluster::pool;
use crate::runtime::logs::driver::Core;
use crate::runtime::logs::snapshots;
use crate::runtime::net::connection::Connection;
use crate::status::Slot;
use millrace_engine::shard::{LogStatus, Role};
use millrace_engine::star::NodeView;
use millrace_wire::body::{Body, MetadataOk, MoreLogs, NodeAddress, PROTOCOL, StarOk};
use millrace_wire::catalog::PoolLeaders;
use millrace_wire::frame::FrameHeader;
use millrace_wire::membership::number::{self, UNASKED, WATCH};
use millrace_wire::types::{Level, LogId, NodeId, ReadLevel, ShardId};
use std::collections::BTreeMap;

/// Answers `Metadata`.
pub(super) fn answer(core: &Core, connection: &Connection, correlation: u64, log: LogId) {
    connection.watches_nodes.set(log == WATCH);
    connection.send(frame(core, correlation, log, None));
}

/// Answers `MoreLogs`.
pub(super) fn order_logs(core: &Core, connection: &Connection, order: &MoreLogs, to: &FrameHeader) {
    match pool::order(&core.node, order) {
        Ok(()) => connection.send(frame(core, to.correlation, WATCH, None)),
        Err((code, details)) => connection.refuse(code, details, to.correlation, to.log),
    }
}

/// Tells the clients that watch of a changed node list, or of the first logs for streams. An idle
/// client would otherwise know only nodes that have left.
pub(crate) fn announce(core: &Core) {
    let connections = core.net.connections.all();
    let mut made = None;
    for connection in connections.values().filter(|it| it.watches_nodes.get()) {
        connection.send(
            made.get_or_insert_with(|| frame(core, UNASKED, WATCH, None))
                .clone(),
        );
    }
}

/// Tells the clients that watch how many shards their stream has, if it has changed since they have
/// looked it up. So an idle client asks for nothing.
pub(crate) fn announce_shards(core: &Core) {
    let connections = core.net.connections.all();
    let mut streams = None;
    for connection in connections.values().filter(|it| it.watches_nodes.get()) {
        if let Some(key) = connection.using.key()
            && let Some(&(stamp, shards)) = streams.get_or_insert_with(|| tags(core)).get(&key.id)
            && stamp > key.stamp
            && connection.using.is_news(shards)
        {
            connection.send(frame(core, UNASKED, WATCH, Some(shards)));
        }
    }
}

/// The stamp and the number of shards in the newest tag of each stream on this node, by its id.
fn tags(core: &Core) -> BTreeMap<u64, (u64, u16)> {
    let mut newest = BTreeMap::<u64, (u64, u16)>::new();
    for published in core.node.published.iter().map(Slot::read) {
        for tag in published.iter().filter_map(|it| it.tag.as_ref()) {
            if let Some(label) = &tag.label {
                let known = newest.entry(label.id).or_default();
                *known = (*known).max((tag.stamp, label.shards));
            }
        }
    }
    newest
}

/// Newer facts are in the payload, because clients skip a payload but refuse a longer body.
fn frame(core: &Core, correlation: u64, log: LogId, stream_shards: Option<u16>) -> Vec<u8> {
    let members = &core.node.members;
    let (mut known, shards) = (cluster(core), usize::from(core.node.config.cluster.shards));
    let pool = PoolLeaders {
        leaders: known.leaders.split_off(shards),
        epochs: known.epochs.split_off(shards),
    };
    let mut payload = members.finalized().to_payload();
    if log == WATCH {
        let number = members.cluster_number(&core.node.config);
        payload = number::to_payload(members.finalized(), number);
        pool.add_to(&mut payload);
        let (config, formers) = (&core.node.config, &members.membership().recoveries.formers);
        let is_hard = config.log.retention.refuse_bytes.is_some();
        let limits = Some(config.trim_limits()).filter(|it| *it == members.trim_limits(config));
        let rest = number::Rest {
            formers: formers.clone(),
            shards: stream_shards.unwrap_or(0),
            configured: limits.filter(|_| !is_hard),
        };
        rest.add_to(&mut payload);
    }
    let head = Body::from(known).encode(correlation, log, payload.len());
    [head, payload].concat()
}

/// The newest topology that the logs of this node have published.
pub(super) fn star(core: &Core) -> StarOk {
    let published: Vec<_> = core.node.published.iter().map(Slot::read).collect();
    let logs = published.iter().flat_map(|logs| logs.iter());
    let topology = NodeView::of(logs.map(|log| &log.star)).newest;
    StarOk { topology }
}

/// The logs that mirror another cluster, each with a node that holds it. Omits a log that is still
/// a mirror although this cluster has become the primary, because it is about to get a leader.
fn secondary_logs(core: &Core) -> BTreeMap<LogId, NodeId> {
    let Config { cluster, node, .. } = &core.node.config;
    let holder = |status: &LogStatus| {
        let topology = status.star.topology.as_ref();
        if topology.is_some_and(|it| it.primary == cluster.id) {
            return None;
        }
        let own = (status.role == Role::Mirror).then_some(node.id);
        let holder = own.or(status.star.holder)?;
        Some((status.log, holder))
    };
    let mut logs = BTreeMap::new();
    for published in core.node.published.iter().map(Slot::read) {
        logs.extend(published.iter().filter_map(|it| holder(it)));
    }
    logs
}

/// This node's view of the nodes, the leaders of all logs, and which leaders accept appends.
fn cluster(core: &Core) -> MetadataOk {
    let Config {
        node,
        cluster,
        cores,
        log,
        ..
    } = &core.node.config;
    let list = core.node.members.list(&core.node.config);
    let address = |&id: &NodeId| NodeAddress {
        node: id,
        address: list.address(id).unwrap_or_default().to_owned(),
        // Clients must ask each node for its own core count.
        cores: if id == node.id { cores.count as u16 } else { 0 },
    };
    let origin = cluster.origin_of(node.id);
    let mut known = snapshots::leaders(core, origin);
    // A secondary cluster has no leaders, but clients wait until a leader is named. So this node
    // names a holder, if possible itself. Readers then read there, and a producer without star
    // support gets `NotPrimary` at once.
    for (log, holder) in secondary_logs(core) {
        if let Some((leader, None)) = known.get_mut(usize::from(log.shard.0)) {
            *leader = Some(holder);
        }
    }
    let (config, members) = (&core.node.config, &core.node.members);
    let listed = members.listed(config);
    let has_rosters = listed.is_some();
    // A restored disk that the cluster has not accepted may lead a shard that lives on elsewhere.
    if listed.is_some_and(|it| it.nodes().is_empty()) {
        known.iter_mut().for_each(|it| it.0 = None);
    }
    let placed = |shard| {
        if cluster.election || has_rosters {
            NodeId(0)
        } else {
            cluster.leader(LogId { origin, shard })
        }
    };
    let leaders = (0..).zip(&known);
    let leaders = leaders.map(|(shard, it)| it.0.unwrap_or_else(|| placed(ShardId(shard))));
    let (default_level, default_read_level) = match cluster.kind {
        config::Kind::Set => (Level::Quorum, ReadLevel::Committed),
        config::Kind::Mesh => (Level::Leader, ReadLevel::Local),
    };
    MetadataOk {
        protocol: PROTOCOL,
        node: node.id,
        cluster: cluster.id,
        default_level: default_level.number(),
        max_batch_bytes: log.max_batch_bytes as u32,
        max_batch_records: log.max_block_records,
        nodes: list.ids().iter().map(address).collect(),
        leaders: leaders.collect(),
        epochs: known.iter().map(|it| it.1.unwrap_or_default()).collect(),
        origin,
        origins: cluster.origins(),
        default_read_level: default_read_level.number(),
    }
}
