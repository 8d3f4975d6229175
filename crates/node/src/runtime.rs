//! The running node: starts and stops the cores, and connects sockets and files to the logs.
//!
//! Each configured core runs one pinned executor with its own logs, buffers, io_uring, port and
//! connections. Other threads open files, zero spare segments and handle signals. The runtime
//! passes events to the logs and carries out their actions; it decides nothing about records. It
//! gets its event loop from `reactor` and its files from `datadir`.
//!
//! Each folder is a room, and imports only the rooms below it in this list:
//!
//! | room | owns |
//! |---|---|
//! | `control` | operators' orders, periodic work |
//! | `peers` | frames between nodes |
//! | `clients` | clients' frames |
//! | `logs` | a core's logs, their disk and memory, and the hand-off between cores |
//! | `net` | sockets |
//! | `cluster` | what the node knows of its cluster, and its status |
//! | `process` | the process and its machine |
//!
//! Start with `runtime/executor.rs`. An append passes through `net/reader.rs`, `clients/client.rs`,
//! `logs/driver.rs` and `logs/disk.rs`.

mod clients;
mod cluster;
mod control;
mod executor;
mod logs;
mod net;
mod peers;
mod process;
mod server;

pub use cluster::status::describe;
pub use control::replace;
pub use process::options::ServeOptions;
pub use process::signals::Signals;
pub use process::{preflight, secret};

use crate::config::{Config, ConfigError};
use crate::datadir::files;
use crate::datadir::spares::Spares;
use crate::datadir::{identity, journal};
use crate::reactor::bell::Bell;
use crate::reactor::blocking::Blocking;
use crate::reactor::local::Clock;
use crate::security::{Security, openness};
use crate::status::{
    BUCKET_THREADS, Board, BucketDesk, KAFKA_THREADS, KafkaDesk, Mailbox, Role, Slot,
};
use cluster::members::Members;
use cluster::node::Node;
use cluster::pool::Pool;
use control::cleaner;
use glommio::{LocalExecutor, LocalExecutorBuilder, Placement};
use logs::handoff::Inboxes;
use logs::opening::{self, Wave};
use millrace_wire::capability::Capabilities;
use millrace_wire::code::Code;
use preflight::Connections;
use process::notify;
use process::{founding, kernel};

use socket2::Socket;
use std::collections::BTreeSet;
use std::fs::File;
use std::process::ExitCode;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::sync::mpsc::{Receiver, channel};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

/// glommio's preemption timer must never fire. If it fires before the executor's only task has
/// started, the executor sleeps without running that task.
const PREEMPT_TIMER: Duration = Duration::from_secs(365 * 86_400);
/// How long a clean stop may take.
const STOP_TIMEOUT: Duration = Duration::from_secs(10);

/// Interval between checks for readiness or a failed start.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// Interval between those checks once the node is ready, when a failure is unlikely.
const READY_POLL_INTERVAL: Duration = Duration::from_secs(2);

/// Makes a panic abort the process, because a partly working node would keep its peers waiting. The
/// threads of the bucket, the Kafka port and a cleaning are exempt: they parse untrusted input.
pub fn abort_on_panic() {
    let print = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |info| {
        print(info);
        let name = std::thread::current().name().map(str::to_owned);
        let exempt = [BUCKET_THREADS, KAFKA_THREADS, cleaner::RUN_THREAD];
        let is_exempt = |name: String| exempt.iter().any(|it| name.starts_with(it));
        if !name.is_some_and(is_exempt) {
            std::process::abort();
        }
    }));
}

/// Runs a node until a signal stops it. Calls `start_admin` once, with the data directory locked
/// and before the cores take any append. Calls `before_stop` after the signal, while the cores
/// still work.
pub fn serve(
    config: Config,
    options: ServeOptions,
    signals: Signals,
    start_admin: impl FnOnce(Arc<dyn Board>) -> Result<(), ConfigError>,
    before_stop: impl FnOnce(),
) -> Result<ExitCode, ConfigError> {
    // Profilers tell a core by its ring, so the main thread makes none.
    let probe = std::thread::Builder::new().spawn(preflight::io_uring);
    probe
        .map_err(thread_refused)?
        .join()
        .expect("a panic ends the process")?;
    preflight::memlock(config.cores.count)?;
    kernel::warn_if_writes_may_stall();
    let (pinned, cpus) = preflight::cpus(&config)?;
    let addresses = preflight::addresses(&config)?;
    let security = Arc::new(Security::load(&config, secret::read(&config)?)?);
    openness::check(&security)?;
    preflight::lasting_directory(&config.node.data_dir, config.node.allow_tmpfs)?;
    preflight::data_directory(&config.node.data_dir)?;
    let (lock, kept_journals) = identity::take_over(&config)?;
    if identity::has_removed(&config, config.node.id) {
        say_removed();
        return Ok(ExitCode::SUCCESS);
    }
    preflight::stored_members(&config)?;
    options.check(&config)?;
    let sockets: Result<Vec<Socket>, ConfigError> =
        addresses.iter().copied().map(preflight::bind).collect();
    let sockets = sockets?;
    let connections = preflight::descriptors(&config)?;
    let may_found = founding::check(&config, &options)?;
    founding::record(&config, &options)?;
    // This binds a blank directory to the settings, so a refusal must come before it.
    let finalized = identity::check(&config, true)?;
    preflight::warn(&config, &addresses);
    connections
        .shortage(&config)
        .inspect(|it| tracing::warn!("{it}"));
    let checked = Preflight {
        kafka: KafkaDesk {
            most_connections: connections.kafka.into(),
            free_cpus: cpus
                .iter()
                .copied()
                .filter(|it| !pinned.contains(it))
                .collect(),
            ..KafkaDesk::default()
        },
        cpus,
        security,
        finalized,
        may_found,
        connections,
        kept_journals,
    };
    let node = prepare_node(config, options, checked, lock)?;
    let (waves, logs): (Vec<_>, _) = pinned.iter().map(|_| channel()).unzip();
    opening::prepare(&node, 0..node.config.cluster.log_count(), &waves)?;
    start_thread("new-logs", &node, move |it| opening::grow(it, &waves))?;
    start_thread("cleaner", &node, cleaner::run)?;
    start_thread("spares", &node, |it| it.spares.keep_full())?;
    start_thread("freeing", &node, |it| {
        it.spares.freeing.run(&it.spares.pace)
    })?;
    tracing::info!(node = %node.config.node.id, cluster = %node.config.cluster.id,
        version = env!("CARGO_PKG_VERSION"), cpus = ?pinned,
        memory_bytes = node.core_bytes * pinned.len(), "starting");
    node.security.follow_files().map_err(thread_refused)?;
    start_admin(node.clone())?;
    let ended = start_executors(&node, &pinned, logs, sockets)?;
    wait(&node, signals, &ended, before_stop)
}

fn start_thread(
    name: &str,
    node: &Arc<Node>,
    work: impl FnOnce(&Node) + Send + 'static,
) -> Result<(), ConfigError> {
    let (node, thread) = (
        node.clone(),
        std::thread::Builder::new().name(name.to_owned()),
    );
    thread
        .spawn(move || work(&node))
        .map(drop)
        .map_err(thread_refused)
}

/// The last line of a node that its cluster has removed.
fn say_removed() {
    tracing::info!("{}", Code::Removed.explain([0, 0]));
}

fn thread_refused(error: std::io::Error) -> ConfigError {
    let rule = "a node needs a few threads";
    ConfigError::new(
        "threads",
        error,
        rule,
        "raise the limit of processes (ulimit -u)",
    )
}

/// The node-wide results of the startup checks.
struct Preflight {
    kafka: KafkaDesk,
    cpus: Vec<usize>,
    security: Arc<Security>,
    finalized: Capabilities,
    may_found: bool,
    connections: Connections,
    kept_journals: BTreeSet<u8>,
}

fn prepare_node(
    config: Config,
    options: ServeOptions,
    checked: Preflight,
    lock: File,
) -> Result<Arc<Node>, ConfigError> {
    let directory = config.node.data_dir.join("spare");
    // Free logs need no spares, and streams share those of `default`.
    let logs = config.cluster.default_logs().count();
    let spares = Spares::open(&directory, config.log.segment_bytes, logs);
    let spares = spares.map_err(|error| {
        let rule = "its spare segments must be readable and writable";
        files::refused_file(&directory, &error, rule)
    })?;

    let cores = config.cores.count;
    let bells: Result<Vec<_>, _> = (0..cores).map(|_| Bell::new().map(Arc::new)).collect();
    let bells = bells.map_err(|error| {
        let fix = preflight::ring_fix(&error);
        ConfigError::new("eventfd", error, "each core needs one", fix)
    })?;
    let threads = |start: &dyn Fn(usize, &Arc<Bell>) -> std::io::Result<Blocking>| {
        let all = bells
            .iter()
            .enumerate()
            .map(|(core, bell)| start(core, bell));
        all.collect::<Result<Vec<_>, _>>().map_err(thread_refused)
    };
    let per_core = opening::file_threads(0);
    let handshakes = config
        .tls
        .is_on()
        .then(|| threads(&Blocking::for_handshakes));
    Ok(Arc::new(Node {
        members: Members::new(
            &config,
            checked.finalized,
            checked.may_found,
            checked.security.clone(),
        ),
        security: checked.security,
        lock,
        spares: Arc::new(spares),
        journals: journal_numbers(&config, &checked.kept_journals),
        blocking: threads(&|core, bell| Blocking::for_files(core, per_core, bell))?,
        packers: threads(&Blocking::for_packing)?,
        reporter: Blocking::for_status().map_err(thread_refused)?,
        handshakes: handshakes.transpose()?.unwrap_or_default(),
        bells,
        must_stop: AtomicBool::new(false),
        published: (0..cores).map(|_| Slot::default()).collect(),
        reports: (0..cores).map(|_| Slot::default()).collect(),
        mailboxes: (0..cores).map(|_| Mailbox::default()).collect(),
        bucket: BucketDesk::of(config.bucket.as_ref().map(|it| it.stream)),
        kafka: checked.kafka,
        uncleaned: Slot::default(),
        star_orders: Mailbox::default(),
        started: Instant::now(),
        clock: Clock::new(),
        scrub_budget: Default::default(),
        counters: Default::default(),
        handoffs: (0..cores).map(|_| Default::default()).collect(),

        core_bytes: preflight::core_bytes(&config, kernel::memory_bytes()),
        cores_stopped: AtomicUsize::new(0),
        boot_id: kernel::boot_id(),
        options,
        catch_up_bytes_per_s: AtomicU64::new(config.link.catch_up_bytes_per_s),
        cpus: checked.cpus,
        pool: Pool::new(
            config.cluster.log_count(),
            checked.connections,
            kernel::memory_bytes(),
        ),
        peer_connections: AtomicUsize::new(0),
        config,
    }))
}

/// The number of each core's journal. A core beyond the 254th has none.
fn journal_numbers(config: &Config, taken: &BTreeSet<u8>) -> Vec<u8> {
    let free = (1..u8::MAX).filter(|it| config.log.journal != Some(false) && !taken.contains(it));
    free.take(config.cores.count).collect()
}

/// How an executor ended.
type Ended = Result<(), ConfigError>;

fn start_executors(
    node: &Arc<Node>,
    pinned: &[usize],
    logs: Vec<Receiver<Wave>>,
    sockets: Vec<Socket>,
) -> Result<Receiver<Ended>, ConfigError> {
    let (sender, ended) = channel();
    let inboxes = Inboxes::from_iter(logs.iter().map(|_| Mutex::default()));
    for (index, (logs, socket)) in logs.into_iter().zip(sockets).enumerate() {
        let (node, sender, cpu) = (node.clone(), sender.clone(), pinned[index]);
        let inboxes = inboxes.clone();
        let run = move || {
            let result = make_executor(cpu).and_then(|executor| {
                let result =
                    executor.run(async { executor::run(index, node, inboxes, logs, socket) });
                // The process is about to exit, so the executor needs no clean-up.
                std::mem::forget(executor);
                result
            });
            // The receiver is gone only if the process is exiting anyway.
            let _ = sender.send(result);
        };
        std::thread::Builder::new()
            .name(format!("core-{index}-cpu{cpu}"))
            .spawn(run)
            .map_err(thread_refused)?;
    }
    Ok(ended)
}

/// Pins this thread to a CPU and makes its executor.
fn make_executor(cpu: usize) -> Result<LocalExecutor, ConfigError> {
    let builder = LocalExecutorBuilder::new(Placement::Fixed(cpu))
        .preempt_timer(PREEMPT_TIMER)
        .io_memory(preflight::IO_MEMORY);
    builder.make().map_err(|error| {
        let rule = "an executor must start on its CPU";
        let value = format!("{cpu} ({error})");
        let fix = preflight::ring_fix(&error.into());
        ConfigError::new("cores.cpus", value, rule, fix)
    })
}

/// Waits for a signal or for an executor that cannot go on; then for a clean stop.
fn wait(
    node: &Arc<Node>,
    signals: Signals,
    ended: &Receiver<Ended>,
    before_stop: impl FnOnce(),
) -> Result<ExitCode, ConfigError> {
    let stops = signals.listen().map_err(thread_refused)?;
    let mut is_ready = false;
    let signal = loop {
        if let Ok(signal) = stops.recv_timeout(if is_ready {
            READY_POLL_INTERVAL
        } else {
            POLL_INTERVAL
        }) {
            break signal;
        }
        if node.members.has_removed(node.config.node.id) {
            say_removed();
            break "none";
        }
        // An executor ends before a signal only if it could not start.
        if let Ok(Err(error)) = ended.try_recv() {
            return Err(error);
        }
        if !is_ready && logs_are_recovered(node) {
            is_ready = true;
            notify::ready();
        }
    };
    tracing::info!(signal, "stopping");
    notify::stopping();
    before_stop();
    node.must_stop.store(true, Ordering::Release);
    node.bells.iter().for_each(|bell| bell.ring());
    let deadline = Instant::now() + STOP_TIMEOUT;
    for _ in 0..node.config.cores.count {
        let left = deadline.saturating_duration_since(Instant::now());
        match ended.recv_timeout(left) {
            Ok(Ok(())) => {}
            Ok(Err(error)) => return Err(error),
            Err(_) => {
                tracing::error!("no clean stop within {STOP_TIMEOUT:?}; the logs recover at start");
                return Ok(ExitCode::from(1));
            }
        }
    }
    // If that fails, the next start does it.
    let _ = journal::remove_unused(&node.config.node.data_dir);
    tracing::info!("stopped");
    Ok(ExitCode::SUCCESS)
}

/// Whether every log has finished recovery. A log closed by an error counts as finished: it stays
/// closed while the other logs are served. A log need not have a leader, because its election may
/// need nodes that have not started yet.
fn logs_are_recovered(node: &Node) -> bool {
    let shards: Vec<_> = node.published.iter().map(Slot::read).collect();
    let mut shards = shards.iter().flat_map(|shards| shards.iter());
    let recovered = |role: &Role| !matches!(role, Role::Recovering);
    shards.clone().count() >= node.config.cluster.logs().count()
        && shards.all(|shard| recovered(&shard.role))
}
