//! Starts and stops one core.
//!
//! It builds the io_uring, the buffer pool, the disk and the logs, starts their tasks, opens the
//! port and waits for a stop. The order matters: the CPU affinity of io_uring's kernel workers is
//! set before the first I/O, and the port opens last.

use super::cluster::node::Node;
use super::control::housekeeping;
use super::logs::deadlines;
use super::logs::disk::{CoreJournal, Disk, Done};
use super::logs::driver::Core;
use super::logs::handoff;
use super::logs::handoff::Inboxes;
use super::logs::headroom::Share;
use super::logs::memory;
use super::logs::snapshots;
use super::logs::summaries;
use super::logs::table::Logs;
use super::net::Net;
use super::peers::dial;
use super::process::preflight::{self, refused_address};
use super::server;
use crate::config::{ConfigError, Kind};
use crate::datadir::files::{LogDirectory, open_direct, refused_file};
use crate::datadir::summaries::read as read_summary;
use crate::datadir::{identity, journal};
use crate::reactor::event_loop::{self, SharedRing};
use crate::reactor::local::Signal;
use crate::reactor::ring::Ring;
use crate::reactor::socket::Socket;
use crate::reactor::tasks::spawn;
use crate::reactor::timer::sleep;
use crate::reactor::{bell, blocking};
use futures_lite::future::zip;
use millrace_engine::journal::Switch;
use millrace_engine::shard::{
    Event, FileEntry, FileName, HintBudget, LinkConfig, LogSettings, ReplicatedLog, Retention,
    WalConfig,
};
use millrace_wire::limits;
use millrace_wire::streams::LogKind;
use millrace_wire::types::LogId;
use std::cell::RefCell;
use std::os::fd::AsRawFd;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

/// Disk operations in the ring at once; more wait in a queue.
const RING_DEPTH: u32 = 256;
/// Blocking threads beyond those for any file operation: one names segments, one saves summaries,
/// and one serves the journal. So a roll finds a free thread while other files are being freed.
pub(super) const RESERVED_THREADS: usize = 3 + PACKED_THREADS;
/// Those of them that read and swap packed segments.
const PACKED_THREADS: usize = 2;
/// Connections that wait to be accepted.
const BACKLOG: i32 = 4096;
/// How long a stopping node waits for its queued answers to be sent.
const FLUSH_TIMEOUT: Duration = Duration::from_millis(500);

/// A log of this core before its shard exists.
pub(super) struct Prepared {
    pub(super) log: LogId,
    pub(super) log_dir: LogDirectory,
    pub(super) files: Vec<FileEntry>,
}

/// Runs a core until it has stopped cleanly.
pub(super) fn run(
    index: usize,
    node: Arc<Node>,
    inboxes: Inboxes,
    prepared: Vec<Prepared>,
    socket: socket2::Socket,
) -> Result<(), ConfigError> {
    let ring = Ring::new(RING_DEPTH, &node.cpus, node.lock.as_raw_fd()).map_err(|error| {
        let fix = preflight::ring_fix(&error);
        ConfigError::new("io_uring", error, "each core needs a ring", fix)
    })?;
    let ring = Rc::new(RefCell::new(ring));
    let bell = node.bells[index].clone();
    let spin = Duration::from_micros(node.config.cores.spin_us);
    let core = build(index, node, inboxes, &ring, prepared)?;
    event_loop::run(&ring, &bell, spin, serve(core, socket))
}

/// The first task of a core. It starts the others, and ends after a clean stop.
async fn serve(core: Rc<Core>, socket: socket2::Socket) -> Result<(), ConfigError> {
    // Publish a status before the port opens.
    snapshots::publish(&core);
    start_tasks(&core);
    let address = listen(&core, socket)?;
    tracing::info!(core = core.index, %address, "listening");
    let node = &core.node;
    let stopped = Signal::default();
    let stop = async {
        bell::listen(|| node.must_stop.load(Ordering::Acquire).then_some(())).await;
        core.stop().await;
        stopped.notify();
    };
    zip(stop, summaries::keep(&core, &stopped)).await;
    // The cores stop together, because this one must still answer the requests that others pass on.
    node.cores_stopped.fetch_add(1, Ordering::AcqRel);
    while node.cores_stopped.load(Ordering::Acquire) < node.config.cores.count {
        sleep(Duration::from_millis(1)).await;
    }
    let queued = || {
        let connections = core.net.connections.all();
        let mut connections = connections.values();
        core.handoffs.are_busy() || connections.any(|c| c.has_pending_output())
    };
    let until = core.clock.now().plus_us(FLUSH_TIMEOUT.as_micros() as u64);
    while queued() && core.clock.now() < until {
        sleep(Duration::from_millis(1)).await;
    }
    Ok(())
}

fn build(
    index: usize,
    node: Arc<Node>,
    inboxes: Inboxes,
    ring: &SharedRing,
    prepared: Vec<Prepared>,
) -> Result<Rc<Core>, ConfigError> {
    let new_switch = match node.config.log.journal {
        Some(true) => Switch::always,
        _ => Switch::new,
    };
    let switch = node.journals.get(index).copied().map(new_switch);
    let journal = core_journal(&node, switch.clone(), &prepared);
    let mut disk = Disk::new(ring.clone(), node.spares.clone(), journal);
    let (mut shards, logs) = (Vec::new(), prepared.len());
    let hint_budget = HintBudget::default();
    for log in prepared {
        let path = log.log_dir.path(FileName::Checkpoint);
        let checkpoint = open_direct(&path, false, log.log_dir.dsync)
            .map_err(|error| refused_file(&path, &error, "the checkpoint must open"))?;
        disk.add_log(log.log_dir, checkpoint);
        let mut config = shard_config(&node, log.log, logs);
        (config.wal.hint_budget, config.wal.journal) = (hint_budget.clone(), switch.clone());
        let mut shard = ReplicatedLog::new(config, log.files, node.clock.now());
        if let Some(summary) = read_summary(&node.config.node.data_dir, log.log) {
            shard.set_summary(summary);
        }
        shards.push((log.log, shard));
    }
    let net = Net::new(index, node, ring.clone());
    let core = Core::new(net, inboxes, disk, Logs::new(shards), hint_budget, switch);
    Ok(Rc::new(core))
}

/// Without a `switch`, no log offers it a write.
fn core_journal(node: &Node, switch: Option<Switch>, logs: &[Prepared]) -> CoreJournal {
    let switch = switch.unwrap_or_else(|| Switch::new(0));
    let path = journal::path_of(&node.config.node.data_dir, switch.number());
    let (least, most) = limits::JOURNAL_BYTES.into_inner();
    let bytes = (node.core_bytes / 32).clamp(least, most);
    let logs = logs.iter().map(|it| it.log).collect();
    CoreJournal::new(switch, path, bytes, node.config.log.dsync, logs)
}

/// The settings of a log that is opened again.
fn config_again(core: &Core, log: usize) -> LogSettings {
    let mut config = shard_config(&core.node, core.logs.ids()[log], core.logs.count());
    config.wal.hint_budget = core.hint_budget.clone();
    config.wal.journal = core.journal.clone();
    // The operator's word was for the start. The log may have lost its history since.
    config.new_member = false;
    config
}

/// The settings of one of a core's `logs` logs.
fn shard_config(node: &Node, log: LogId, logs: usize) -> LogSettings {
    let (config, shards) = (&node.config, &node.options.new_shards);
    let place = usize::from(log.shard.0) / config.cores.count;
    let kind = config.cluster.kind_of(log);
    let link = link_config(node, place);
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
        link,
        new_member: node.options.new_member && (shards.is_empty() || shards.contains(&log.shard.0)),
        cluster_nodes: node.members.listed(config),
        star: millrace_engine::star::Config {
            cluster: config.cluster.id,
            join: config.star.join.clone(),
            lease_us: config.star.lease_ms * 1000,
            has_topology: kind != LogKind::Default && first_has_topology(node),
        },
    }
}

/// The settings of the links of the log at this `place` among its core's logs.
fn link_config(node: &Node, place: usize) -> LinkConfig {
    let config = &node.config;
    LinkConfig {
        initial_credit: config.link.initial_credit,
        initial_credit_bytes: config.link.initial_credit_bytes,
        catch_up_bytes_per_s: node.rate_limit_per_log(config.link.catch_up_bytes_per_s),
        rpc_timeout_us: config.link.rpc_timeout_ms * 1000,
        retry_backoff_us: config.link.retry_backoff_ms * 1000,
        election_timeout_us: config.cluster.election_timeout_ms * 1000,
        crash_wait_us: config.cluster.crash_wait_s * 1_000_000,
        first_election_us: place.saturating_sub(limits::CROWDED_LOGS) as u64
            * limits::FIRST_ELECTIONS_APART_US,
        ..LinkConfig::default()
    }
}

/// Whether shard 0 has saved a topology.
fn first_has_topology(node: &Node) -> bool {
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

fn start_tasks(core: &Rc<Core>) {
    spawn(core.clone().run_actions());
    spawn(deadlines::run(core.clone()));
    for _ in 0..blocking::threads_for(core.logs.count()) {
        spawn(carry_out_requests(core.clone(), false));
    }
    spawn(carry_out_requests(core.clone(), true));
    spawn(run_errands(core.clone(), true));
    spawn(serve_journal(core.clone()));
    for _ in 0..PACKED_THREADS {
        spawn(run_errands(core.clone(), false));
    }
    handoff::start(core);
    spawn(housekeeping::run(core.clone(), config_again));
    spawn(dial::dial_for_shards(core.clone()));
    dial::follow_list(core);
}

/// Opens the port.
fn listen(core: &Rc<Core>, socket: socket2::Socket) -> Result<std::net::SocketAddr, ConfigError> {
    let address = socket
        .local_addr()
        .ok()
        .and_then(|address| address.as_socket());
    let address = address.expect("a bound socket has an address");
    let listener = socket
        .listen(BACKLOG)
        .and_then(|()| Socket::new(&core.net.ring, socket));
    let listener = listener.map_err(|error| refused_address(address, &error))?;
    spawn(server::accept(core.clone(), listener, address));
    Ok(address)
}

/// Hands file operations to a blocking thread, one at a time: never ends.
async fn carry_out_requests(core: Rc<Core>, only_names: bool) {
    let requests = core.disk.borrow().requests();
    loop {
        let request = requests.next(only_names).await;
        let share = request.growing_log().and_then(|log| Share::of(&core, log));
        let outcome = core.blocking().run(move || request.carry_out(share)).await;
        core.disk_finished(outcome);
    }
}

/// Hands the journal's jobs to a blocking thread: never ends.
async fn serve_journal(core: Rc<Core>) {
    let jobs = core.disk.borrow().journal_jobs();
    loop {
        let finished = core.blocking().run(jobs.next().await).await;
        let (mut disk, pool) = (core.disk.borrow_mut(), &mut core.net.pool.borrow_mut());
        disk.end_journal_job(core.clock.now(), finished, pool);
        core.net.work.notify();
    }
}

/// Hands operations on packed segments to their thread, one at a time: never ends.
async fn run_errands(core: Rc<Core>, makes_copies: bool) {
    let errands = core.disk.borrow().errands();
    let (queue, threads) = if makes_copies {
        (&errands.copies, &core.node.packers[core.index])
    } else {
        (&errands.others, core.blocking())
    };
    loop {
        let errand = queue.next().await;
        let finished = threads.run(move || errand.carry_out()).await;
        let Done {
            log,
            ticket,
            result,
        } = core
            .disk
            .borrow_mut()
            .end_errand(finished, &mut core.net.pool.borrow_mut());
        core.deliver(log, Event::Disk { ticket, result });
    }
}
