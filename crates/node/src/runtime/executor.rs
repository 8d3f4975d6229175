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
use super::logs::opening::{self, PACKED_THREADS, Wave};
use super::logs::snapshots;
use super::logs::summaries;
use super::net::Net;
use super::peers::dial;
use super::process::preflight::{self, refused_address};
use super::server;
use crate::config::ConfigError;
use crate::datadir::journal;
use crate::reactor::bell;
use crate::reactor::event_loop::{self, SharedRing};
use crate::reactor::local::Signal;
use crate::reactor::ring::Ring;
use crate::reactor::socket::Socket;
use crate::reactor::tasks::spawn;
use crate::reactor::timer::sleep;
use futures_lite::future::zip;
use millrace_engine::journal::Switch;
use millrace_engine::shard::Event;
use millrace_wire::limits;
use std::cell::RefCell;
use std::os::fd::AsRawFd;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::sync::mpsc::Receiver;
use std::time::Duration;

/// Disk operations in the ring at once; more wait in a queue.
const RING_DEPTH: u32 = 256;
/// Connections that wait to be accepted.
const BACKLOG: i32 = 4096;
/// How long a stopping node waits for its queued answers to be sent.
const FLUSH_TIMEOUT: Duration = Duration::from_millis(500);

/// Runs a core until it has stopped cleanly.
pub(super) fn run(
    index: usize,
    node: Arc<Node>,
    inboxes: Inboxes,
    logs: Receiver<Wave>,
    socket: socket2::Socket,
) -> Result<(), ConfigError> {
    let ring = Ring::new(RING_DEPTH, &node.cpus, node.lock.as_raw_fd()).map_err(|error| {
        let fix = preflight::ring_fix(&error);
        ConfigError::new("io_uring", error, "each core needs a ring", fix)
    })?;
    let ring = Rc::new(RefCell::new(ring));
    let bell = node.bells[index].clone();
    let spin = Duration::from_micros(node.config.cores.spin_us);
    let core = build(index, node, inboxes, &ring);
    event_loop::run(&ring, &bell, spin, serve(core, logs, socket))
}

/// The first task of a core. It starts the others, and ends after a clean stop.
async fn serve(
    core: Rc<Core>,
    logs: Receiver<Wave>,
    socket: socket2::Socket,
) -> Result<(), ConfigError> {
    opening::open(&core, logs.try_recv().expect("the first logs are prepared"));
    // Publish a status before the port opens.
    snapshots::publish(&core);
    start_tasks(&core, logs);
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

fn build(index: usize, node: Arc<Node>, inboxes: Inboxes, ring: &SharedRing) -> Rc<Core> {
    let new_switch = match node.config.log.journal {
        Some(true) => Switch::always,
        _ => Switch::new,
    };
    let switch = node.journals.get(index).copied().map(new_switch);
    let journal = core_journal(&node, switch.clone());
    let disk = Disk::new(ring.clone(), node.spares.clone(), journal);
    let net = Net::new(index, node, ring.clone());
    Rc::new(Core::new(net, inboxes, disk, switch))
}

/// Without a `switch`, no log offers it a write.
fn core_journal(node: &Node, switch: Option<Switch>) -> CoreJournal {
    let switch = switch.unwrap_or_else(|| Switch::new(0));
    let path = journal::path_of(&node.config.node.data_dir, switch.number());
    let (least, most) = limits::JOURNAL_BYTES.into_inner();
    let bytes = (node.core_bytes / 32).clamp(least, most);
    CoreJournal::new(switch, path, bytes, node.config.log.dsync)
}

fn start_tasks(core: &Rc<Core>, new_logs: Receiver<Wave>) {
    spawn(core.clone().run_actions());
    spawn(deadlines::run(core.clone()));
    spawn(opening::carry_out_requests(core.clone(), true));
    spawn(run_errands(core.clone(), true));
    spawn(serve_journal(core.clone()));
    for _ in 0..PACKED_THREADS {
        spawn(run_errands(core.clone(), false));
    }
    handoff::start(core);
    spawn(housekeeping::run(core.clone(), new_logs));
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
