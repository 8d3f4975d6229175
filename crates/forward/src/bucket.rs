//! The bucket of a node: its records by key and time, and the tasks that forward them.
//!
//! An *entry* is all records with one key in one shard (`rules/names.rs`). A *reference* names a
//! record of an entry by its time (`times.rs`). A *ring* is a file that queues the references that
//! one task still has to send for one entry.
//!
//! The bucket runs inside the node's process but reads committed records like any other client. It
//! shares no lock, queue or thread with appends: cores never decode a record, and no append waits
//! for an index or a target. If one of its threads fails, the thread restarts and the node keeps
//! running. To follow a record, read `follow.rs`, `indexer.rs`, `rings.rs` and `send.rs`, in that
//! order.
//!
//! ```text
//! logs --follow--> indexer --rows--> index      a thread for each shard, and one that writes
//!                     |                ^
//!                references        look up
//!                     v                |
//!                   rings ---------> senders --HTTP--> targets      a thread for each task
//! ```
//!
//! Each stream that a task sends has all of this for itself (`stream.rs`).
//!
//! `api.rs` serves the bucket over HTTP. `desk.rs` reports its status and takes operators' orders.

mod api;
mod desk;
mod files;
mod follow;
mod history;
mod index;
mod indexer;
mod marks;
mod outline;
mod pages;
mod rebuild;
pub mod records;
mod requeue;
mod rings;
mod send;
mod store;
mod stream;
mod sweep;
mod tally;
mod target;
mod times;
mod trimmed;
mod upgrade;

pub use crate::rules::names::is_entry;
pub use crate::rules::ring::Operation;
pub use index::{RecordPosition, Row};

use crate::rules::filter::Filter;
use follow::News;
use millrace_node::background::run_in_background;
use millrace_node::config::{Config, ConfigError, Mode};
use millrace_node::security::member;
use millrace_node::status::{BUCKET_THREADS, Board};
use millrace_wire::names::StreamName;
use millrace_wire::streams::DEFAULT;
use millrace_wire::types::BlockNo;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::mpsc::{self, Receiver, Sender, SyncSender};
use std::sync::{Arc, Mutex, PoisonError, RwLock, RwLockWriteGuard};
use std::thread;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};
use store::{Base, Store, Task, Told, Trouble, lock, paths};
use stream::Layout;

/// Pauses before the bucket is opened again.
const FIRST_PAUSE: Duration = Duration::from_secs(1);
const LONGEST_PAUSE: Duration = Duration::from_secs(60);

/// How long a stop waits for the index. If that is too short, the next start checks the index.
const CLOSE: Duration = Duration::from_secs(4);

/// Capacity of the channel from the readers to the indexer.
const NEWS: usize = 16;

/// Senders get a tenth of a busy CPU. The indexer keeps normal priority, because HTTP reads wait
/// for the index.
const SENDER_NICENESS: i32 = 10;

/// Checks what the configuration module cannot: the filters, and the files that tasks need.
pub fn check(config: &Config) -> Result<(), ConfigError> {
    filters(config)?;
    api::token(config)?;
    for task in &config.forward {
        target::Target::new(task).map_err(|error| {
            let key = format!("forward {:?}", task.name);
            let rule = "its files must be readable, and its proxy usable";
            ConfigError::new(key, error.why, rule, error.fix)
        })?;
    }
    Ok(())
}

/// Checks only the filters. A node starts even if a task's files are missing, and reports that in
/// its status.
pub fn check_filters(config: &Config) -> Result<(), ConfigError> {
    filters(config).map(|_| ())
}

fn filters(config: &Config) -> Result<Vec<Filter>, ConfigError> {
    let filter = |task: &millrace_node::config::Forward| {
        Filter::parse(&task.entries, &task.when).map_err(|error| {
            let key = format!("forward {:?}: entries and when", task.name);
            let value = format!("{:?} and {:?}", task.entries, task.when);
            let fix = "correct the filter; docs/operating/forward.md has examples";
            ConfigError::new(key, value, error.to_string(), fix)
        })
    };
    config.forward.iter().map(filter).collect()
}

/// The state for one stream that survives reopening the index.
struct Bucket {
    base: Arc<Base>,
    /// The open index, or the reason why it is closed.
    store: RwLock<Option<Arc<Store>>>,
    problem: Mutex<Option<String>>,
    is_absent: AtomicBool,
}

/// The buckets of a node, one for each stream.
pub struct Running {
    /// Each with the channel that gets a message when its index is closed for good.
    all: Vec<(Arc<Base>, Receiver<()>)>,
    api: Option<api::Serving>,
}

impl Running {
    /// Closes the HTTP API, and lets its requests finish. They need the node's cores.
    pub fn finish_requests(&self) {
        if let Some(api) = &self.api {
            api.finish();
        }
    }

    /// Lets the tasks finish their writes. Then saves and closes the indexes, so that the next
    /// start need not check them or repeat work.
    pub fn close(self) {
        thread::scope(|scope| {
            for (base, closed) in self.all {
                scope.spawn(move || {
                    send::finish_writes(&base.run);
                    base.run.is_stopping.store(true, Ordering::Release);
                    // An index that is closed already may not answer.
                    let _ = closed.recv_timeout(CLOSE);
                });
            }
        });
    }
}

/// Starts the bucket of a node, if it has one. Call it before the node takes appends.
pub fn start(config: &Config, board: Arc<dyn Board>) -> Result<Option<Running>, ConfigError> {
    let Some(named) = &config.bucket else {
        return Ok(None);
    };
    let api = api::bind(config)?;
    let mut streams = vec![(named.stream, Vec::new())];
    for (task, filter) in config.forward.iter().zip(filters(config)?) {
        let stream = task.stream.unwrap_or(named.stream);
        if streams.iter().all(|it| it.0 != stream) {
            streams.push((stream, Vec::new()));
        }
        let tasks = streams.iter_mut().find(|it| it.0 == stream);
        tasks.expect("it was added").1.push(Arc::new(Task {
            config: task.clone(),
            filter,
            is_paused: AtomicBool::new(task.mode != Mode::Enabled),
            hurry: AtomicBool::new(false),
            told: Mutex::new(Told::default()),
        }));
    }
    let of_stream = |(stream, tasks)| Bucket::new(config, named, &board, stream, tasks);
    let buckets = Vec::from_iter(streams.into_iter().map(of_stream).map(Arc::new));
    let api = api.map(|api| api.start(buckets[0].clone())).transpose()?;
    let mut all = Vec::new();
    for bucket in buckets.iter().cloned() {
        let (open, closed) = mpsc::channel();
        all.push((bucket.base.clone(), closed));
        spawn("open", move || bucket.keep_open(&open)).map_err(refused)?;
    }
    spawn("desk", move || desk::run(&buckets)).map_err(refused)?;
    Ok(Some(Running { all, api }))
}

fn refused(error: std::io::Error) -> ConfigError {
    let rule = "a bucket needs a few threads";
    let fix = "raise the limit of processes (ulimit -u)";
    ConfigError::new("bucket.name", error, rule, fix)
}

fn spawn(name: &str, work: impl FnOnce() + Send + 'static) -> std::io::Result<()> {
    let thread = thread::Builder::new().name(format!("{BUCKET_THREADS}{name}"));
    thread.spawn(work).map(|_| ())
}

/// Runs the indexer on a thread of its own, so that the readers do not inherit its scheduling.
fn run_indexer(store: &Store, inbox: Receiver<News>) -> Trouble {
    let work = move || {
        run_in_background(0);
        caught(|| indexer::run(store, &inbox))
    };
    let builder = thread::Builder::new().name(format!("{BUCKET_THREADS}index"));
    thread::scope(|scope| match builder.spawn_scoped(scope, work) {
        Ok(indexer) => indexer.join().unwrap_or(Trouble::Panic),
        Err(error) => Trouble::Io(store.base.folder.clone(), error),
    })
}

/// The wall clock, microseconds since the Unix epoch.
fn now_us() -> u64 {
    let now = SystemTime::now().duration_since(UNIX_EPOCH);
    now.map_or(0, |now| now.as_micros() as u64)
}

impl Bucket {
    fn new(
        config: &Config,
        named: &millrace_node::config::Bucket,
        board: &Arc<dyn Board>,
        stream: StreamName,
        tasks: Vec<Arc<Task>>,
    ) -> Bucket {
        let (cluster, is_default) = (&config.cluster, stream.as_str() == DEFAULT);
        let layout = Layout::of_default(if is_default { cluster.shards } else { 0 });
        let base = Arc::new(Base {
            name: named.name.clone(),
            listen: named.listen.clone().filter(|_| stream == named.stream),
            folder: config.node.data_dir.join(named.folder_of(stream)),
            node: member::own_address(config),
            credentials: member::credentials(board.security()),
            origin: cluster.origin_of(config.node.id),
            catalog: cluster.shards,
            stream,
            layout: Mutex::new(Arc::new(layout)),
            started_us: now_us(),
            limits: config.trim_limits(),
            tasks,
            board: board.clone(),
            restarts: AtomicU64::new(0),
            removed: AtomicU64::new(0),
            unsent: AtomicU64::new(0),
            left_out: Default::default(),
            segment_bytes: config.log.segment_bytes,
            run: Default::default(),
        });
        if let Err(trouble) = store::note_new_tasks(&base) {
            // Opening the index meets the same trouble, and reports it.
            tracing::debug!(%trouble, "new tasks are not noted yet");
        }
        Bucket {
            base,
            store: RwLock::new(None),
            problem: Mutex::new(None),
            is_absent: AtomicBool::new(false),
        }
    }

    /// Whether its stream was not found.
    fn is_absent(&self) -> bool {
        self.is_absent.load(Ordering::Relaxed)
    }

    /// Waits for a change of the list of streams, for a while.
    fn await_catalog(&self, seen: Option<BlockNo>) {
        let until = Instant::now() + CLOSE;
        while stream::catalog_end(&self.base) == seen
            && Instant::now() < until
            && !self.base.run.is_stopping.load(Ordering::Acquire)
        {
            thread::sleep(stream::LOOK_EVERY);
        }
    }

    /// Opens and runs the index, and reopens it after any failure until the node stops.
    fn keep_open(&self, stop: &Sender<()>) {
        let mut pause = FIRST_PAUSE;
        loop {
            let (began, seen) = (Instant::now(), stream::catalog_end(&self.base));
            let trouble = caught(|| self.work());
            if !trouble.is_damage() && self.base.run.is_stopping.load(Ordering::Acquire) {
                // The stop may have given up waiting.
                let _ = stop.send(());
                return;
            }
            match trouble {
                Trouble::OtherStream => continue,
                Trouble::NoStream => {
                    self.is_absent.store(true, Ordering::Relaxed);
                    stream::count_unsent(&self.base);
                    self.await_catalog(seen);
                    continue;
                }
                // The node is starting, and cannot name the stream's logs yet.
                Trouble::Node(_) if self.base.layout().shards() == 0 => {
                    thread::sleep(stream::LOOK_EVERY);
                    continue;
                }
                _ => {}
            }
            if began.elapsed() > LONGEST_PAUSE {
                pause = FIRST_PAUSE;
            }
            if trouble.is_damage() {
                tracing::warn!(
                    id = "BucketIndex",
                    "{trouble}; it is made anew from the logs"
                );
                for path in paths(&self.base.folder) {
                    // A failed deletion is reported when the next open fails.
                    let _ = std::fs::remove_file(path);
                }
            } else {
                tracing::error!(
                    id = "BucketClosed",
                    "{trouble}; until this is fixed, records are \
                    neither indexed nor forwarded; the next attempt is in {} s",
                    pause.as_secs()
                );
            }
            *lock(&self.problem) = Some(trouble.to_string());
            self.base.restarts.fetch_add(1, Ordering::Relaxed);
            thread::sleep(pause);
            pause = (2 * pause).min(LONGEST_PAUSE);
        }
    }

    /// Opens the index once; ends when it is closed, with the reason.
    fn work(&self) -> Result<(), Trouble> {
        stream::settle(&self.base)?;
        self.is_absent.store(false, Ordering::Relaxed);
        let store = Arc::new(Store::open(&self.base)?);
        *write(&self.store) = Some(store.clone());
        *lock(&self.problem) = None;
        let (news, inbox) = mpsc::sync_channel(NEWS);
        let ended = match start_threads(&store, &news) {
            Ok(()) => run_indexer(&store, inbox),
            Err(trouble) => trouble,
        };
        *write(&self.store) = None;
        let unsent = |rings| {
            lock::<rings::Rings>(rings)
                .view()
                .map(|it| it.pending)
                .sum::<u64>()
        };
        (self.base.unsent).store(store.rings.iter().map(unsent).sum(), Ordering::Relaxed);
        if let (Some(index), Trouble::Stopped) = (store.close(), &ended) {
            index.close()?;
        }
        Err(ended)
    }

    /// The index, while it is open.
    fn store(&self) -> Option<Arc<Store>> {
        let store = self.store.read();
        store.unwrap_or_else(PoisonError::into_inner).clone()
    }
}

fn write<T>(value: &RwLock<T>) -> RwLockWriteGuard<'_, T> {
    value.write().unwrap_or_else(PoisonError::into_inner)
}

/// Runs `work` and returns why it ended. A panic becomes an ordinary error.
fn caught(work: impl FnOnce() -> Result<(), Trouble>) -> Trouble {
    match catch_unwind(AssertUnwindSafe(work)) {
        Ok(Ok(())) => Trouble::Closed,
        Ok(Err(trouble)) => trouble,
        Err(_) => Trouble::Panic,
    }
}

/// Starts everything beside the indexer: each thread ends when the store is closed.
fn start_threads(store: &Arc<Store>, news: &SyncSender<News>) -> Result<(), Trouble> {
    let no_thread = |error| Trouble::Io(store.base.folder.clone(), error);
    let next = store.index(|index| index.logs())?;
    for shard in 0..store.shards {
        let (store, news) = (store.clone(), news.clone());
        let from = next.get(&shard).copied();
        let work = move || {
            let ended = caught(|| follow::follow(&store, shard, from, &news));
            // Without a receiver the store is closed already.
            let _ = news.send(News::Failed(ended));
        };
        spawn(&format!("read-{shard}"), work).map_err(no_thread)?;
    }
    if store.spread.may_grow {
        let (store, news) = (store.clone(), news.clone());
        spawn("stream", move || stream::watch(&store, &news)).map_err(no_thread)?;
    }
    let (again, inbox) = (store.clone(), news.clone());
    let work = move || {
        run_in_background(SENDER_NICENESS);
        keep_on(&again, &inbox, || requeue::run(&again, &inbox));
    };
    spawn("requeue", work).map_err(no_thread)?;
    for place in 0..store.base.tasks.len() {
        let (store, news) = (store.clone(), news.clone());
        let work = move || {
            run_in_background(SENDER_NICENESS);
            keep_on(&store, &news, || send::run(&store, place, &news));
        };
        spawn(&format!("send-{place}"), work).map_err(no_thread)?;
    }
    Ok(())
}

/// Restarts `work` until the store is closed. Reports errors that affect the whole store to the
/// indexer.
fn keep_on(store: &Store, news: &SyncSender<News>, work: impl Fn() -> Result<(), Trouble>) {
    while !store.is_closed() {
        match caught(&work) {
            Trouble::Closed => {}
            // The node starts, stops, or is behind.
            error @ (Trouble::Node(_) | Trouble::Later) => {
                tracing::debug!(%error, "the bucket waits for the node");
            }
            Trouble::Renewed(what) => tracing::debug!(what, "a queue file is made anew"),
            Trouble::Panic => {
                store.base.restarts.fetch_add(1, Ordering::Relaxed);
                tracing::error!(
                    id = "BucketPanic",
                    "a thread of the bucket failed, see above; it is \
                    started again; fix: report this with the lines above"
                );
            }
            trouble => {
                // Without a receiver the store is closed already.
                let _ = news.send(News::Failed(trouble));
                return;
            }
        }
        thread::sleep(FIRST_PAUSE);
    }
}
