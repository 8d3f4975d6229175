//! Opens logs: all at the start, and further ones while the pool grows.
//!
//! A thread makes the files of a *wave* of logs, and hands each core its part. The node counts the
//! logs once all have recovered. `cluster/pool.rs` says how many there are to be.

use super::driver::Core;
use super::headroom::Share;
use super::{cluster_news, memory};
use crate::config::{ConfigError, Kind};
use crate::datadir::files::{LogDirectory, available, open_direct, refused_file};
use crate::datadir::{identity, summaries};
use crate::reactor::blocking::threads_for;
use crate::reactor::tasks::spawn;
use crate::runtime::cluster::node::Node;
use crate::runtime::process::preflight;
use millrace_engine::shard::{
    FileEntry, FileName, LinkConfig, LogSettings, LogStatus, ReplicatedLog, Retention, Role,
    WalConfig,
};
use millrace_wire::limits;
use millrace_wire::streams::LogKind;
use millrace_wire::summary::Summary;
use millrace_wire::types::{LogId, ShardId};
use std::fs::File;
use std::ops::Range;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::mpsc::Sender;
use std::time::{Duration, Instant};

/// Blocking threads beyond those for any file operation: one names segments, one saves summaries,
/// and one serves the journal. So a roll finds a free thread while other files are being freed.
const RESERVED_THREADS: usize = 3 + PACKED_THREADS;
/// Those of them that read and swap packed segments.
pub(crate) const PACKED_THREADS: usize = 2;
/// The logs that a running node adds at once. Their elections must not stall the other logs.
const WAVE_LOGS: u16 = 64;
const PUBLISH_POLL: Duration = Duration::from_millis(50);
/// The longest wait for the leaders of a wave. They need every node.
const WAVE_WAIT: Duration = Duration::from_secs(10);
/// The pause after a wave has failed.
const RETRY: Duration = Duration::from_secs(2);

/// Logs for one core.
pub(crate) struct Wave {
    logs: Vec<Prepared>,
    is_in_star: bool,
}

/// A log whose folder and checkpoint exist.
struct Prepared {
    log: LogId,
    log_dir: LogDirectory,
    files: Vec<FileEntry>,
    checkpoint: File,
    summary: Option<Summary>,
}

/// Prepares the logs with these numbers, and hands them to the cores. It blocks.
pub(crate) fn prepare(
    node: &Node,
    numbers: Range<u16>,
    cores: &[Sender<Wave>],
) -> Result<(), ConfigError> {
    let per_core = usize::from(numbers.end).div_ceil(cores.len());
    for threads in &node.blocking {
        // Fewer threads are only slower.
        let _ = threads.grow_to(file_threads(per_core));
    }
    let origins = node.config.cluster.origins();
    let of_shard = |shard| origins.iter().map(move |&origin| LogId { origin, shard });
    let logs = Vec::from_iter(numbers.map(ShardId).flat_map(of_shard));
    // Each log needs several syncs, and a file system commits those that wait together in one go.
    let parts = logs.chunks(logs.len().div_ceil(threads_for(logs.len())).max(1));
    let prepared: Vec<Result<Prepared, ConfigError>> = std::thread::scope(|scope| {
        let start = |part| {
            let work =
                move || Vec::from_iter(<[LogId]>::iter(part).map(|it| prepare_one(node, *it)));
            let thread = std::thread::Builder::new().spawn_scoped(scope, work);
            (thread, work)
        };
        let started: Vec<_> = parts.map(start).collect();
        let finished = started.into_iter().flat_map(|(thread, work)| match thread {
            Ok(thread) => thread.join().expect("a panic ends the process"),
            Err(_) => work(),
        });
        finished.collect()
    });
    let mut all = Vec::from_iter(cores.iter().map(|_| Vec::new()));
    for one in prepared {
        let one = one?;
        all[usize::from(one.log.shard.0) % cores.len()].push(one);
    }
    let is_in_star = first_has_topology(node);
    for (core, logs) in cores.iter().zip(all) {
        // A core is gone only if the node stops.
        let _ = core.send(Wave { logs, is_in_star });
    }
    Ok(())
}

/// The blocking threads of a core with so many logs.
pub(crate) fn file_threads(logs: usize) -> usize {
    threads_for(logs) + RESERVED_THREADS
}

fn prepare_one(node: &Node, log: LogId) -> Result<Prepared, ConfigError> {
    let data_dir = &node.config.node.data_dir;
    let log_dir = LogDirectory {
        directory: data_dir.join(log.to_string()),
        dsync: node.config.log.dsync,
    };
    let files = log_dir.prepare().map_err(|error| {
        let rule = "the log's directory must be readable and writable";
        refused_file(&log_dir.directory, &error, rule)
    })?;
    let path = log_dir.path(FileName::Checkpoint);
    let checkpoint = open_direct(&path, false, log_dir.dsync)
        .map_err(|error| refused_file(&path, &error, "the checkpoint must open"))?;
    Ok(Prepared {
        log,
        log_dir,
        files,
        checkpoint,
        summary: summaries::read(data_dir, log),
    })
}

/// The thread that adds the logs that are ordered. It never ends.
pub(crate) fn grow(node: &Node, cores: &[Sender<Wave>]) {
    let (cluster, mut has_failed) = (&node.config.cluster, false);
    // The elections of one wave run while the files of the next are made.
    let (mut earlier, mut last) = (0..0, 0..0);
    loop {
        let first = cluster.log_count();
        // The catalog comes only with a pool.
        let ordered = node.pool.wait_for_order(first.max(cluster.shards + 1));
        let numbers = first..ordered.min(first + WAVE_LOGS);
        await_leaders(node, std::mem::take(&mut earlier));
        let prepared = check_space(node, numbers.len());
        if let Err(error) = prepared.and_then(|()| prepare(node, numbers.clone(), cores)) {
            if !std::mem::replace(&mut has_failed, true) {
                tracing::warn!("no shards can be added for now: {error}");
            }
            std::thread::sleep(RETRY);
            continue;
        }
        has_failed = false;
        while count(node, &numbers, |it| it.role != Role::Recovering) < numbers.len() {
            std::thread::sleep(PUBLISH_POLL);
        }
        cluster.raise_log_count(numbers.end);
        earlier = std::mem::replace(&mut last, numbers.clone());
        if numbers.end == ordered
            && let Ok(connections) = preflight::descriptors(&node.config)
        {
            node.pool.set_connections(connections);
            node.kafka.set_most_connections(connections.kafka);
        }
    }
}

/// How many of these logs are published, and fulfil `counts`.
fn count(node: &Node, numbers: &Range<u16>, counts: impl Fn(&LogStatus) -> bool) -> usize {
    let counts = |it: &&Arc<LogStatus>| numbers.contains(&it.log.shard.0) && counts(it);
    let cores = node.published.iter();
    cores
        .map(|it| it.read().iter().filter(counts).count())
        .sum()
}

/// Waits until these logs have leaders, so that the nodes add their waves in step.
fn await_leaders(node: &Node, numbers: Range<u16>) {
    let is_led = |it: &LogStatus| it.open_epoch.is_some() || it.role == Role::Mirror;
    let began = Instant::now();
    while count(node, &numbers, is_led) < numbers.len() && began.elapsed() < WAVE_WAIT {
        std::thread::sleep(PUBLISH_POLL);
    }
}

/// New logs must leave the disk's reserve to those that run.
fn check_space(node: &Node, logs: usize) -> Result<(), ConfigError> {
    let directory = &node.config.node.data_dir;
    let needed = limits::SPACE_RESERVE + logs as u64 * limits::QUIET_LOG_BYTES;
    if available(directory).is_ok_and(|free| free < needed) {
        let (rule, fix) = ("its disk is nearly full", "free space");
        return Err(ConfigError::new(
            "node.data_dir",
            directory.display(),
            rule,
            fix,
        ));
    }
    Ok(())
}

/// Makes the logs of a wave this core's.
pub(crate) fn open(core: &Rc<Core>, wave: Wave) {
    let is_start = core.file_tasks.get() == 0;
    let (count, options) = (core.logs.count() + wave.logs.len(), &core.node.options);
    for (place, one) in wave.logs.into_iter().enumerate() {
        let mut settings = settings(core, one.log, count, wave.is_in_star);
        let is_named =
            options.new_shards.is_empty() || options.new_shards.contains(&one.log.shard.0);
        // The operator's word is for the start alone.
        settings.new_member = is_start && options.new_member && is_named;
        settings.link.first_election_us =
            place.saturating_sub(limits::CROWDED_LOGS) as u64 * limits::FIRST_ELECTIONS_APART_US;
        let mut log = ReplicatedLog::new(settings, one.files, core.clock.now());
        if let Some(summary) = one.summary {
            log.set_summary(summary);
        }
        core.disk
            .borrow_mut()
            .add_log(one.log, one.log_dir, one.checkpoint);
        core.memory.add_log();
        core.usage.add_log();
        let index = core.logs.add(one.log, log);
        if !is_start {
            cluster_news::tell_again(core, index);
        }
    }
    for _ in core.file_tasks.replace(threads_for(count))..threads_for(count) {
        spawn(carry_out_requests(core.clone(), false));
    }
    core.net.work.notify();
}

/// Hands file operations to a blocking thread, one at a time: never ends.
pub(crate) async fn carry_out_requests(core: Rc<Core>, only_names: bool) {
    let requests = core.disk.borrow().requests();
    loop {
        let request = requests.next(only_names).await;
        let share = request.growing_log().and_then(|log| Share::of(&core, log));
        let outcome = core.blocking().run(move || request.carry_out(share)).await;
        core.disk_finished(outcome);
    }
}

/// The settings of one of a core's `logs` logs.
pub(super) fn settings(core: &Core, log: LogId, logs: usize, is_in_star: bool) -> LogSettings {
    let (node, config) = (&core.node, &core.node.config);
    let kind = config.cluster.kind_of(log);
    let wal = WalConfig {
        kind,
        segment_bytes: config.log.segment_bytes,
        max_block_bytes: config.log.max_block_bytes,
        max_batch_bytes: config.log.max_batch_bytes,
        max_block_records: config.log.max_block_records,
        write_depth: config.log.write_depth,
        batch_timeout_us: config.log.batch_timeout_ms * 1000,
        hint_interval_us: config.log.checkpoint_interval_ms * 1000,
        held_blocks: memory::held_blocks(node.core_bytes, logs),
        reader_cache_bytes: limits::READER_CACHE_BYTES,
        answer_bytes: node.core_bytes / 4,
        bookkeeping_allowance: config
            .log
            .retention
            .limit_bytes()
            .map(limits::bookkeeping_allowance),
        retention: Retention {
            trim_bytes: config.log.retention.trim_bytes,
            refuse_bytes: config.log.retention.refuse_bytes,
            age_us: config.log.retention.age_s.map(|age_s| age_s * 1_000_000),
        },
        scrub_bytes_per_s: config.log.scrub_bytes_per_s,
        scrub_budget: Some(node.scrub_budget.clone()),
        scrub_interval_us: config.log.scrub_interval_s * 1_000_000,
        boot_id: node.boot_id,
        writes_survive: config.log.dsync,
        packs: node.packs(),
        hint_budget: core.hint_budget.clone(),
        journal: core.journal.clone(),
        prepares_late: true,
        quiet_bytes: config.log.segment_bytes / limits::BUSY_PART,
        ..WalConfig::with_defaults(log, config.cluster.first_voters())
    };
    LogSettings {
        finalized: node.members.finalized(),
        node: config.node.id,
        leader: config.cluster.leader(log),
        electing: !config.cluster.is_fixed,
        seed: started_at(),
        skipped_epochs: 0,
        mesh: config.cluster.kind == Kind::Mesh,
        wal,
        turns: core.turns.clone(),
        link: link_config(node),
        new_member: false,
        cluster_nodes: node.members.listed(config),
        star: millrace_engine::star::Config {
            cluster: config.cluster.id,
            join: config.star.join.clone(),
            lease_us: config.star.lease_ms * 1000,
            has_topology: kind != LogKind::Default && is_in_star,
            is_one_of_many: log.shard.0 >= limits::FAST_WATCH_LOGS,
        },
    }
}

fn link_config(node: &Node) -> LinkConfig {
    let config = &node.config;
    LinkConfig {
        initial_credit: config.link.initial_credit,
        initial_credit_bytes: config.link.initial_credit_bytes,
        catch_up_bytes_per_s: node.rate_limit_per_log(config.link.catch_up_bytes_per_s),
        rpc_timeout_us: config.link.rpc_timeout_ms * 1000,
        retry_backoff_us: config.link.retry_backoff_ms * 1000,
        election_timeout_us: config.cluster.election_timeout_ms * 1000,
        crash_wait_us: config.cluster.crash_wait_s * 1_000_000,
        ..LinkConfig::default()
    }
}

/// Whether shard 0 has saved a topology. It reads the disk.
pub(super) fn first_has_topology(node: &Node) -> bool {
    let first = node.config.cluster.logs().take(1);
    let mut saved = first.flat_map(|log| identity::checkpoints(&node.config, log));
    saved.any(|it| it.topology.is_some())
}

/// The wall clock in nanoseconds, as a random seed. It differs even between nodes started together,
/// so their election timeouts differ too.
fn started_at() -> u64 {
    let now = std::time::SystemTime::now();
    let since = now.duration_since(std::time::UNIX_EPOCH);
    since.map_or(0, |since| since.as_nanos() as u64)
}
