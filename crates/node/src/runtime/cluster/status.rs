//! Builds the node's status document: every log of every core, every link, and the counters.
//!
//! The status is built from the cores' latest snapshots, which are at most 100 ms old. The core
//! that handles the request refreshes its own snapshot first. `status_json.rs` defines the keys.

use super::node::Node;
use crate::datadir::identity;
use crate::deleted::is_consumer;
use crate::machine::threads;
use crate::runtime::process::resources;
use crate::status::problems::advice;
use crate::status::problems::node::blocks_behind;
use crate::status::{CoreReport, Resources, ShardUsage, Slot, Snapshot};
use crate::status_json::{self as json, Status};
use millrace_engine::replica::DoubtView;
use millrace_engine::shard::LogStatus;
use millrace_engine::shard::status::{Account, DamageView, LinkView, Role, ScrubView};
use millrace_engine::star::{self, MirrorState, MirrorView, NodeView};
use millrace_wire::body::{CreditLimits, PROTOCOL};
use millrace_wire::capability::Capabilities;
use millrace_wire::record;
use millrace_wire::streams::{LogKind, log_count};
use millrace_wire::topology::{Cluster, Topology};
use millrace_wire::types::{BlockNo, LogId, OriginId};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Instant;

/// How many of the slowest appends the status lists.
pub(crate) const SLOWEST_APPENDS: usize = 16;

/// The node's status, as last published by its cores.
pub(crate) fn snapshot(node: &Node) -> Snapshot {
    let cores: Vec<_> = node.reports.iter().map(Slot::read).collect();
    // A core publishes a new log before the node counts it.
    let pool = node.config.cluster.stream_shards();
    let count = log_count(node.config.cluster.shards, pool);
    let published = Vec::from_iter(node.published.iter().map(Slot::read));
    let shards = published.iter().flat_map(|it| it.iter());
    let mut shards = Vec::from_iter(shards.map(|it| LogStatus::clone(it)));
    shards.retain(|it| it.log.shard.0 < count);
    shards.sort_by_cached_key(|status| status.log);
    let resources = resources::last();
    let bucket = node.bucket.report.read();
    let is_lost = node.members.membership().is_lost();
    let folder = |log: &LogId| node.config.node.data_dir.join(log.to_string());
    let full = shards.iter().filter(|it| it.is_full).map(|it| it.log);
    let mut snapshot = Snapshot {
        withheld: full
            .filter(|log| node.spares.has_withheld(&folder(log)))
            .collect(),
        started_blank: node.members.started_blank(),
        status: document(node, &shards, pool, &cores, resources),
        shards,
        cores,
        resources,
        bucket,
        kept: resources::kept_folders(),
        bucket_shortage: *node.bucket.shortage.read(),
        kafka_refusals: node.kafka.refusals(),
        uncleaned: node.uncleaned.read(),
        waits_for_cluster: node.members.waits_for_cluster(),
        lost_member_list: is_lost.then(|| identity::lost_list(&node.config)),
    };
    snapshot.status.bucket = (*snapshot.bucket).as_ref().map(|bucket| bucket.status());
    snapshot.judge(Instant::now());
    snapshot
}

/// The status without the bucket and without the problems.
fn document(
    node: &Node,
    logs: &[LogStatus],
    pool: u16,
    cores: &[Arc<CoreReport>],
    resources: Option<Resources>,
) -> Status {
    let config = &node.config;
    let usage = |log: LogId| cores.iter().find_map(|core| core.usage.get(&log));
    let links = logs.iter().flat_map(|status| {
        let links = status.links.iter();
        links.map(|view| link(status, view, usage(status.log)))
    });
    let feeds = logs.iter().flat_map(|status| {
        let feeds = status.star.feeds.iter();
        feeds.map(|(cluster, view)| feed(status, *cluster, view))
    });
    let newest = NodeView::of(logs.iter().map(|log| &log.star)).newest;
    let plain = json::PlainConnections {
        node: sum(cores, |core| core.plain_nodes),
        client: sum(cores, |core| core.plain_clients),
    };
    Status {
        node: config.node.id.0,
        cluster: config.cluster.id.0,
        kind: config.cluster.kind.name().to_owned(),
        version: env!("CARGO_PKG_VERSION").to_owned(),
        protocol: PROTOCOL,
        capabilities: Capabilities::HERE.names(),
        finalized: node.members.finalized().names(),
        members: node.members.status(config),
        uptime_s: node.started.elapsed().as_secs_f64(),
        cores: config.cores.count as u64,
        core_handoffs: node.handoffs.iter().map(|it| count(it)).collect(),
        core_times: cores.iter().map(|it| core_time(node, it)).collect(),
        stage_times: stage_times(cores),
        slowest_appends: slowest_appends(cores),
        stopping: cores.iter().any(|core| core.stopping),
        admin: config.node.admin.clone().map(|address| json::Admin {
            address,
            control: config.node.admin_control,
        }),
        resources: resources.map(|found| json::Resources {
            disk_free_bytes: found.disk_free_bytes,
            disk_bytes: found.disk_bytes,
            open_files: found.open_files,
            open_files_limit: found.open_files_limit,
        }),
        shards: logs
            .iter()
            .map(|it| log(it, config.cluster.kind_of(it.log), usage(it.log)))
            .collect(),
        links: links.collect(),
        feeds: feeds.collect(),
        counters: counters(node, logs, cores),
        star: newest.as_ref().map(topology),
        settings: json::Settings {
            origin: config.cluster.origin.0,
            shards: config.cluster.shards,
            stream_shards: Some(pool).filter(|it| *it > 0),
            most_stream_shards: (super::pool::room_of_machine(node).most)
                .checked_sub(config.cluster.shards + 1),
            star_fingerprint: config.star_fingerprint(),
            core_connections: node.connections().clients as u64,
        },
        security: node.security.status(plain),
        resize: super::resize::status(node, logs),
        bucket: None,
        kafka: kafka(node),
        reasons: Vec::new(),
        problems: Vec::new(),
    }
}

fn kafka(node: &Node) -> Option<json::Kafka> {
    let config = node.config.kafka.as_ref()?;
    Some(json::Kafka {
        advertise: config.advertise.clone(),
        settings: config.inherited_settings(),
        listening: node.kafka.is_listening.load(Ordering::Relaxed),
        connections: count(&node.kafka.connections),
        groups: node.kafka.groups.read().to_vec(),
    })
}

/// A log of `default` and its links as the status shows them, without the figures of its core.
pub fn describe(status: &LogStatus) -> (json::Log, Vec<json::Link>) {
    let links = status.links.iter().map(|view| link(status, view, None));
    (log(status, LogKind::Default, None), links.collect())
}

fn stage_times(cores: &[Arc<CoreReport>]) -> BTreeMap<String, json::Durations> {
    let mut all = BTreeMap::<String, json::Durations>::new();
    for (name, buckets) in cores.iter().flat_map(|it| &it.stages) {
        if let Some(own) = json::Durations::of(buckets) {
            all.entry((*name).to_owned()).or_default().add(&own);
        }
    }
    all
}

fn slowest_appends(cores: &[Arc<CoreReport>]) -> Vec<json::SlowAppend> {
    let mut all = Vec::from_iter(cores.iter().flat_map(|it| &it.slowest).copied());
    all.sort_unstable_by_key(|it| std::cmp::Reverse(it.total_us()));
    all.truncate(SLOWEST_APPENDS);
    all
}

fn core_time(node: &Node, core: &CoreReport) -> json::CoreTime {
    json::CoreTime {
        cpu_s: core.cpu_ns as f64 / 1e9,
        cpu_wait_s: threads::cpu_wait_ns(core.thread).map(|ns| ns as f64 / 1e9),
        spins: node.config.cores.spin_us > 0,
    }
}

fn count(counter: &AtomicU64) -> u64 {
    counter.load(Ordering::Relaxed)
}

fn sum(cores: &[Arc<CoreReport>], of: fn(&CoreReport) -> usize) -> u64 {
    cores.iter().map(|core| of(core) as u64).sum()
}

/// The figures that other parts of the node keep, and the counters of `status/counters.rs`.
fn counters(node: &Node, logs: &[LogStatus], cores: &[Arc<CoreReport>]) -> json::Counters {
    let mut counters = serde_json::json!({
        "records_encoded": record::records_encoded(),
        "crc_failures": logs.iter().map(|log| log.counters.crc_failures).sum::<u64>(),
        "handoffs": node.handoffs.iter().map(|it| count(it)).sum::<u64>(),
        "connections_open": sum(cores, |core| core.connections_open),
        "buffer_bytes": sum(cores, |core| core.buffer_bytes),
        "segments_ready": node.spares.ready(),
        "disk_nearly_full": node.spares.short.load(Ordering::Relaxed),
        "segments_provided_ready": count(&node.spares.provided_ready),
        "segments_provided_cold": count(&node.spares.provided_cold),
        "segments_provided_reused": count(&node.spares.provided_reused),
    });
    for (name, value) in node.counters.read() {
        counters[name] = value.into();
    }
    serde_json::from_value(counters).expect("every released counter has a value")
}

fn log(status: &LogStatus, kind: LogKind, usage: Option<&ShardUsage>) -> json::Log {
    let leader = status.leader.map(|leader| leader.0);
    let behind = |usage: &ShardUsage| {
        Some(json::Behind {
            blocks: blocks_behind(status, &usage.behind)?,
            seconds: usage.behind.age(Instant::now()).as_secs_f64(),
        })
    };
    json::Log {
        origin: status.log.origin.0,
        shard: status.log.shard.0,
        kind: kind_name(kind).map(str::to_owned),
        stream: stream_shard(status),
        tag: tag(status),
        workers: workers(status),
        role: role(status.role),
        leader,
        epoch: status.epoch.0,
        open: status.open_epoch.is_some(),
        log_start: status.log_start.0,
        log_start_offset: status.shown(status.log_start_offset),
        high_watermark: status.high_watermark.0,
        durable_end: status.durable_end.0,
        log_end: status.log_end.0,
        last_epoch: status.last_epoch.0,
        durable_offset: status.shown(status.durable_offset),
        committed_offset: status.shown(status.committed_offset),
        disk_full: status.is_full,
        disk_waits_us: status.disk_waits_us,
        verified_end: status.verified_end.0,
        following: status.following.as_ref().map(|link| json::Following {
            leader,
            status: link.status.into(),
            cause: link.cause.clone(),
            cause_code: json::CauseCode::beside(&link.cause, link.cause_kind),
        }),
        behind: usage.and_then(behind),
        leader_silence_us: status.following.as_ref().and_then(|link| link.silence_us),
        star: star_of_log(&status.star),
        failed: status.failed.clone(),
        waits_for: status
            .waits_for
            .as_ref()
            .map(advice::of_wait)
            .unwrap_or_default(),
        doubt: status.doubt.as_ref().map(doubt),
        whole_history: status.recovered_end.map(|_| status.star.can_vote),
        catch_up: json::CatchUp {
            bytes_per_s: status.catch_up_bytes_per_s,
            active: status.catches_up,
            left_us: status.catch_up_left_us,
        },
        damage: damage(&status.damage),
        granted: granted(&status.granted),
        size: status.recovered_end.map(|_| json::Size {
            record_bytes: status.size.record_bytes,
            bookkeeping_bytes: status.size.bookkeeping_bytes,
            refuse_bytes: status.size.refuse_bytes,
            unpacked_segments: status.size.unpacked_segments,
            sparse: status.size.is_sparse,
            disk_bytes: Some(status.size.disk_bytes),
        }),
        cursors: cursors(status),
        roster: super::resize::roster(status),
        cpu_s: usage.map_or(0, |usage| usage.cpu_ns) as f64 / 1e9,
        append_times: json::Durations::of(&status.append_latency),
        disk_write_times: usage.and_then(|it| json::Durations::of(&it.disk_writes)),
        counters: status.counters.into(),
    }
}

fn cursors(status: &LogStatus) -> Vec<json::Cursor> {
    let consumers = status.cursors.iter().filter(|it| is_consumer(it));
    let cursors = consumers.map(|it| json::Cursor {
        name: it.name.to_string(),
        offset: status.shown(it.offset),
        lag: status.committed_offset.0.saturating_sub(it.offset.0),
        missed: status.first_offset().0.saturating_sub(it.offset.0),
        moved_us: it.moved_us,
        trim_after_s: it.trim_after_s,
        released: it.holder == 0,
    });
    cursors.collect()
}

fn kind_name(kind: LogKind) -> Option<&'static str> {
    match kind {
        LogKind::Default => None,
        LogKind::Catalog => Some("catalog"),
        LogKind::Pool => Some("pool"),
    }
}

fn stream_shard(status: &LogStatus) -> Option<json::StreamShard> {
    let label = status.stream()?;
    Some(json::StreamShard {
        name: label.name.to_string(),
        shard: label.shard,
        first_offset: status.tag?.start.offset.0,
    })
}

fn tag(status: &LogStatus) -> Option<json::Tag> {
    if matches!(status.role, Role::Recovering | Role::Idle | Role::Failed) {
        return None;
    }
    let label = status.tag.and_then(|it| it.label);
    Some(json::Tag {
        stream_id: label.map(|it| it.id),
        retention_bytes: label.and_then(|it| it.retention.bytes),
        retention_age_s: label.and_then(|it| it.retention.age_s),
    })
}

fn workers(status: &LogStatus) -> BTreeMap<String, u32> {
    let all = status
        .groups()
        .map(|(name, workers)| (name.to_string(), workers));
    all.collect()
}

fn role(role: Role) -> json::Role {
    match role {
        Role::Recovering => json::Role::Recovering,
        Role::Opening => json::Role::Opening,
        Role::Leader => json::Role::Leader,
        Role::Follower => json::Role::Follower,
        Role::Mirror => json::Role::Mirror,
        Role::Idle => json::Role::Idle,
        Role::Failed => json::Role::Failed,
    }
}

fn topology(topology: &Topology) -> json::Star {
    let cluster = |cluster: &Cluster| {
        let nodes = cluster.nodes.iter().map(|node| json::StarNode {
            id: node.id.0,
            address: node.address.clone(),
        });
        json::StarCluster {
            id: cluster.id.0,
            removed: cluster.removed,
            from: if cluster.from_now { "now" } else { "start" }.to_owned(),
            nodes: nodes.collect(),
        }
    };
    let hex = topology.encode().into_iter().map(|it| format!("{it:02x}"));
    json::Star {
        version: topology.version.to_string(),
        primary: topology.primary.0,
        clusters: topology.clusters.iter().map(cluster).collect(),
        encoded: hex.collect(),
    }
}

fn star_of_log(star: &star::Status) -> Option<json::LogStar> {
    let topology = star.topology.as_ref();
    if topology.is_none() && star.mirror.is_none() {
        return None;
    }
    Some(json::LogStar {
        version: topology.map(|it| it.version.to_string()),
        primary: topology.map(|it| it.primary.0),
        held: star.held.to_string(),
        can_vote: star.can_vote,
        refuses: star.refuses.clone(),
        mirror: star.mirror.as_ref().map(mirror),
    })
}

fn doubt(view: &DoubtView) -> json::Doubt {
    json::Doubt {
        epoch: view.doubt.epoch.0,
        end: view.doubt.end.0,
        committed_end: view.doubt.committed_end.0,
        text: advice::lack_of(&view.doubt),
        fix: advice::fix_of_doubt(view),
    }
}

fn mirror(view: &MirrorView) -> json::Mirror {
    let (cause, kind) = (
        advice::of_mirror(view),
        view.cause.as_ref().map(|it| it.kind()),
    );
    json::Mirror {
        state: match view.state {
            MirrorState::Replicating => json::MirrorState::Replicating,
            MirrorState::NoSource => json::MirrorState::NoSource,
            MirrorState::Stalled => json::MirrorState::Stalled,
            MirrorState::Gap(..) => json::MirrorState::Gap,
            MirrorState::Diverged(_) => json::MirrorState::Diverged,
            MirrorState::Removed => json::MirrorState::Removed,
        },
        cause_code: json::CauseCode::beside(&cause, kind.unwrap_or_default()),
        cause,
        since_ms: view.since_us / 1000,
        source: view.source.map(|it| json::Source {
            cluster: it.cluster.0,
            node: it.node.0,
        }),
        lag_records: view.lag_records,
        hears_leader: view.hears_leader,
    }
}

fn damage(view: &DamageView) -> json::Damage {
    let range = |(from, end, since_us): &(BlockNo, BlockNo, u64)| json::DamagedRange {
        from: from.0,
        end: end.0,
        since_us: *since_us,
    };
    let pass = |view: ScrubView| json::ScrubPass {
        since_us: view.since_us,
        lasted_us: view.lasted_us,
        bytes: view.bytes,
        total_bytes: view.total_bytes,
        found: view.found,
    };
    json::Damage {
        faulty: view.ranges.iter().map(range).collect(),
        waits_for: view.waits_for.clone(),
        scrubbed: view.is_scrubbed,
        beyond_repair: view.is_beyond_repair,
        running: view.running.map(pass),
        last: view.last.map(pass),
        bytes: view.bytes,
    }
}

fn link(status: &LogStatus, view: &LinkView, usage: Option<&ShardUsage>) -> json::Link {
    let usage = usage.and_then(|usage| usage.links.get(&view.peer));
    let usage = usage.copied().unwrap_or_default();
    let [p50, p95, p99] = view.lag_percentiles_us;
    json::Link {
        kind: "replica".to_owned(),
        origin: status.log.origin.0,
        shard: status.log.shard.0,
        cluster: None,
        peer: view.peer.0,
        status: view.status.into(),
        cause: view.cause.clone(),
        cause_code: json::CauseCode::beside(&view.cause, view.cause_kind),
        diverged_at: view.diverged_at.map(|block| block.0),
        since_ms: view.since_us / 1000,
        last_error: view.last_error.clone(),
        lag: json::Lag {
            records: view.lag_records,
            bytes: view.lag_bytes,
            seconds: view.lag_us.map(|us| us as f64 / 1e6),
        },
        credit: json::Credit {
            records: view.credit_records,
            bytes: view.credit_bytes,
            used: units(view.account.used),
            limit: units(view.account.limit),
        },
        sent: view.sent.0,
        matched: view.matched.0,
        cpu_s: Some(usage.cpu_ns as f64 / 1e9),
        network: Some(json::Network {
            sent_bytes: usage.sent_bytes,
            received_bytes: usage.received_bytes,
        }),
        lag_percentiles_us: json::LagPercentiles {
            p50,
            p95,
            p99,
            count: view.lag_blocks,
        },
        lag_times: json::Durations::of(&view.lag_buckets),
        connections: view.connections,
        sent_bytes: view.sent_bytes,
        queued_bytes: view.queued_bytes as u64,
    }
}

/// A link that sends blocks to a mirror. Its CPU and network usage are not measured.
fn feed(status: &LogStatus, cluster: OriginId, view: &LinkView) -> json::Link {
    json::Link {
        kind: "mirror".to_owned(),
        cluster: Some(cluster.0),
        cpu_s: None,
        network: None,
        ..link(status, view, None)
    }
}

fn granted(account: &Account) -> json::Granted {
    json::Granted {
        used: units(account.used),
        limit: units(account.limit),
        held: units(account.held),
    }
}

fn units(credit: CreditLimits) -> json::Units {
    json::Units {
        records: credit.records,
        bytes: credit.bytes,
    }
}
