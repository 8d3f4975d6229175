//! Starts the port's threads, and accepts connections while this node is of use to clients.
//!
//! One thread accepts, follows the cluster and coordinates the groups. So no large batch delays a
//! heartbeat. The others serve connections, and a connection stays on its thread. All of them run
//! until the process ends, so a stopping node has handed its logs over before the port closes.

use crate::cluster::leaders::{self, Leaders};
use crate::cluster::lines::Lines;
use crate::cluster::tails::Tails;
use crate::cluster::topics::{self, Catalog};
use crate::coordinator::{self, Coordinator};
use crate::limits::{BYTES_PER_SEAT, TURN};
use crate::memory::Memory;
use crate::records::Translator;
use crate::sequences::FailedSequences;
use crate::settings::Promises;
use crate::throttle::{Kind, Throttle};
use crate::{connection, lock};
use millrace_client::driver::Credentials;
use millrace_node::config::{Config, ConfigError, Kafka, open_port};
use millrace_node::runtime::preflight;
use millrace_node::security::{Source, member};
use millrace_node::status::{Board, KAFKA_THREADS};
use rustix::thread::{CpuSet, sched_setaffinity};
use std::io;
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};
use tokio::net::TcpListener;
use tokio::runtime::Handle;
use tokio::sync::{Semaphore, watch};
use tokio::time::sleep;

/// The pause after a task has panicked, or the port could not be opened.
const PAUSE: Duration = Duration::from_secs(1);
/// Connections that the kernel holds until they are accepted. All clients return at once.
const BACKLOG: i32 = 4096;

/// What all threads of the port share.
pub struct Shared {
    pub config: Config,
    pub kafka: Kafka,
    pub board: Arc<dyn Board>,
    /// Those of a part of this node, which the cores allow everything.
    pub credentials: Credentials,
    /// Where this node's cores listen.
    pub cores: Vec<Arc<str>>,
    pub catalog: Arc<Catalog>,
    pub leaders: watch::Sender<Arc<Leaders>>,
    pub coordinator: Coordinator,
    pub failed: Mutex<FailedSequences>,
    /// The size of a copy of many groups is not known before, so there is one at a time.
    pub copy_of_groups: Semaphore,
    throttle: Mutex<Throttle>,
    /// The start, and the wall clock's milliseconds at that time.
    started: (Instant, u64),
}

/// What one thread keeps for its connections.
pub struct Worker {
    pub shared: Arc<Shared>,
    pub memory: Memory,
    pub lines: Lines,
    pub tails: Tails,
    pub translator: Mutex<Translator>,
    /// When large work last let the thread look at its sockets.
    turn: tokio::sync::Mutex<Instant>,
}

impl Worker {
    /// Call it before work that may take milliseconds. Such work then queues here, so a small
    /// request waits for one piece of it, however many connections bring more.
    pub async fn await_turn(&self) {
        let mut looked_at = self.turn.lock().await;
        if looked_at.elapsed() >= TURN {
            tokio::task::yield_now().await;
            *looked_at = Instant::now();
        }
    }

    /// Whether large work waits for its turn.
    pub fn has_queue(&self) -> bool {
        self.turn.try_lock().is_err()
    }
}

impl Shared {
    pub fn leaders(&self) -> Arc<Leaders> {
        self.leaders.borrow().clone()
    }

    /// The leaders, once these logs have theirs, or have lacked them for too long.
    pub async fn leaders_of(&self, logs: &[u16]) -> Arc<Leaders> {
        let mut changes = self.leaders.subscribe();
        loop {
            let leaders = changes.borrow_and_update().clone();
            let Some(until) = leaders.awaited_until(logs) else {
                return leaders;
            };
            let _ = tokio::time::timeout_at(until.into(), changes.changed()).await;
        }
    }

    pub fn promises(&self) -> Promises {
        Promises {
            copies: self.leaders().copies(),
            batch_bytes: self.config.log.max_batch_bytes,
            segment_bytes: self.config.log.segment_bytes,
            usual_age_s: self.kafka.retention_age_s,
        }
    }

    fn most_connections(&self) -> usize {
        let by_files = self.board.kafka().most_connections.load(Relaxed);
        by_files.min(self.kafka.memory_bytes / BYTES_PER_SEAT)
    }

    /// Milliseconds since the Unix epoch, which never go back.
    pub fn now_ms(&self) -> u64 {
        self.started.1 + self.started.0.elapsed().as_millis() as u64
    }

    /// Whether this cause should be logged now.
    pub fn may_log(&self, kind: Kind, why: &str) -> bool {
        lock(&self.throttle).admits(kind, why, Instant::now())
    }

    /// Makes `status` warn of a refusal that only an operator can help with.
    pub fn note_trouble(&self, why: String) {
        if self.may_log(Kind::Trouble, &why) {
            tracing::warn!("the Kafka port has refused a client: {why}");
        }
        self.board.kafka().note_refusal(why);
    }
}

/// Starts the port, if it is configured. The cores need not run yet.
pub fn start(config: &Config, board: Arc<dyn Board>) -> Result<(), ConfigError> {
    let Some(kafka) = config.kafka.clone() else {
        return Ok(());
    };
    open_port("kafka.listen", &kafka.listen)?;
    let cores = Vec::from_iter(preflight::addresses(config)?.into_iter().map(dialed));
    let credentials = member::credentials(board.security());
    let catalog = Catalog::new(
        cores[0].to_string(),
        credentials.clone(),
        config.cluster.shards,
    );
    let (coordinator, requests) = Coordinator::new();
    let since_epoch = SystemTime::now()
        .duration_since(UNIX_EPOCH)
        .unwrap_or_default();
    let shared = Arc::new(Shared {
        copy_of_groups: Semaphore::new(1),
        config: config.clone(),
        catalog: Arc::new(catalog),
        leaders: watch::Sender::default(),
        failed: Mutex::default(),
        throttle: Mutex::default(),
        started: (Instant::now(), since_epoch.as_millis() as u64),
        kafka,
        board,
        credentials,
        cores,
        coordinator,
    });
    let refused = |error| {
        let fix = "lower it, or raise the limit of processes (ulimit -u)";
        ConfigError::new("kafka.threads", error, "the port needs its threads", fix)
    };
    let workers = (0..shared.kafka.threads).map(|index| start_thread(&shared, &index.to_string()));
    let workers = Arc::new(workers.collect::<io::Result<Vec<_>>>().map_err(refused)?);
    let (main, worker) = start_thread(&shared, "main").map_err(refused)?;
    let [one, two, three] = [shared.clone(), shared.clone(), shared.clone()];
    main.spawn(keep(move || leaders::watch(one.clone())));
    main.spawn(keep(move || leaders::follow_catalog(two.clone())));
    main.spawn(keep(move || topics::finish_creations(three.clone())));
    main.spawn(keep(move || {
        coordinator::run(worker.clone(), requests.clone())
    }));
    main.spawn(keep(move || listen(shared.clone(), workers.clone())));
    Ok(())
}

/// The address at which this machine reaches one of its own ports.
fn dialed(mut address: SocketAddr) -> Arc<str> {
    if address.ip().is_unspecified() {
        let (v4, v6) = (Ipv4Addr::LOCALHOST.into(), Ipv6Addr::LOCALHOST.into());
        address.set_ip(if address.is_ipv4() { v4 } else { v6 });
    }
    address.to_string().into()
}

fn start_thread(shared: &Arc<Shared>, name: &str) -> io::Result<(Handle, Arc<Worker>)> {
    let name = format!("{KAFKA_THREADS}-{name}");
    let mut builder = tokio::runtime::Builder::new_current_thread();
    let runtime = builder.enable_all().thread_name(&name).build()?;
    let worker = Arc::new(Worker {
        memory: Memory::new(shared.kafka.memory_bytes / shared.kafka.threads),
        lines: Lines::new(shared.credentials.clone()),
        tails: Tails::default(),
        translator: Mutex::default(),
        turn: Instant::now().into(),
        shared: shared.clone(),
    });
    let started = (runtime.handle().clone(), worker.clone());
    std::thread::Builder::new().name(name).spawn(move || {
        millrace_wire::record::stop_counting_this_thread();
        let mut cpus = CpuSet::new();
        let free = worker.shared.board.kafka().free_cpus.iter();
        free.filter(|it| **it < CpuSet::MAX_CPU)
            .for_each(|it| cpus.set(*it));
        // The kernel refuses an empty set. The thread then shares the cores' CPUs.
        let _ = sched_setaffinity(None, &cpus);
        runtime.block_on(async {
            loop {
                sleep(10 * PAUSE).await;
                worker.lines.close_idle();
            }
        })
    })?;
    Ok(started)
}

/// Runs a task, and again whenever it has panicked.
async fn keep<F: Future<Output = ()> + Send + 'static>(task: impl Fn() -> F) {
    loop {
        let _ = tokio::spawn(task()).await;
        sleep(PAUSE).await;
    }
}

/// Clients try their other brokers only if this one refuses connections. So a node that knows no
/// leader closes the port, and each connection closes itself.
async fn listen(shared: Arc<Shared>, workers: Arc<Vec<(Handle, Arc<Worker>)>>) {
    let (desk, mut leaders) = (shared.board.kafka(), shared.leaders.subscribe());
    let seats = Arc::new(Semaphore::new(Semaphore::MAX_PERMITS));
    loop {
        let _ = leaders.wait_for(|it| it.is_of_use).await.is_ok();
        let listener = match bind(&shared.kafka.listen).await {
            Ok(listener) => listener,
            Err(why) => {
                shared.note_trouble(why);
                sleep(PAUSE).await;
                continue;
            }
        };
        tracing::info!(address = shared.kafka.listen, "the Kafka port is open");
        desk.is_listening.store(true, Relaxed);
        let closing = async { _ = leaders.wait_for(|it| !it.is_of_use).await };
        futures_lite::future::or(closing, accept(&shared, listener, &workers, &seats)).await;
        desk.is_listening.store(false, Relaxed);
        tracing::warn!("the Kafka port is closed until this node knows a leader again");
    }
}

async fn bind(address: &str) -> Result<TcpListener, String> {
    let address = address.to_owned();
    let opened = tokio::task::spawn_blocking(move || open_port("kafka.listen", &address)).await;
    let listener = opened
        .map_err(|it| it.to_string())?
        .map_err(|it| it.to_string())?;
    rustix::net::listen(&listener, BACKLOG).map_err(|it| it.to_string())?;
    TcpListener::from_std(listener).map_err(|it| it.to_string())
}

async fn accept(
    shared: &Shared,
    listener: TcpListener,
    workers: &[(Handle, Arc<Worker>)],
    seats: &Arc<Semaphore>,
) {
    let bound = listener.local_addr().expect("it is bound");
    for (thread, worker) in workers.iter().cycle() {
        let accepted = listener.accept().await;
        let Ok((socket, address)) = accepted.and_then(|(it, from)| Ok((it.into_std()?, from)))
        else {
            // Descriptors may be short, and the connection still waits.
            sleep(PAUSE / 10).await;
            continue;
        };
        // The limit falls as the node gets more logs.
        let most = shared.most_connections();
        let is_free = Semaphore::MAX_PERMITS - seats.available_permits() < most;
        let Some(seat) = seats.clone().try_acquire_owned().ok().filter(|_| is_free) else {
            shared.note_trouble(format!(
                "it has {most} connections; fix: close some, or below 10,000 raise \
                 kafka.memory_bytes (64 KiB for each) and the limit of open files (ulimit -Hn, or \
                 LimitNOFILE in the service)"
            ));
            continue;
        };
        let from = (
            address,
            Source::new(shared.board.security(), bound, address),
        );
        thread.spawn(connection::serve(worker.clone(), socket, from, seat));
    }
}
