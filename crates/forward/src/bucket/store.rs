//! The state that the threads of a bucket share.
//!
//! A [`Store`] holds the open index and rings. If the index or the disk fails, `bucket.rs` closes
//! the store and opens a new one. [`Base`] outlives that: it holds the settings, operators' orders
//! and the counters since the start.

use super::files::RingError;
use super::index::{Gap, Index, RecordPosition, Row};
use super::marks::Marks;
use super::rebuild;
use super::records::Records;
use super::records::{Labels, texts};
use super::requeue::Copying;
use super::rings::Rings;
use super::stream::Layout;
use super::upgrade::{self, OldEnds};
use crate::rules::filter::Filter;
use crate::rules::names::Spread;
use millrace_client::driver::ClientError;
use millrace_client::driver::Credentials;
use millrace_engine::link::LinkStatus;
use millrace_engine::shard::LogStatus;
use millrace_node::config::{Forward, Mode};
use millrace_node::status::Board;
use millrace_wire::membership::facts::TrimLimits;
use millrace_wire::names::StreamName;
use millrace_wire::types::{Epoch, OriginId};
use std::collections::{BTreeMap, BTreeSet};
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, RwLock};
use std::time::{Duration, Instant};
use thiserror::Error;

/// How often the threads that wait for the logs' recovery take a snapshot of the node, together.
pub(super) const RECOVERY_POLL: Duration = Duration::from_millis(20);

/// Why a thread of the bucket cannot go on.
#[derive(Debug, Error)]
pub(super) enum Trouble {
    /// The file of the index.
    #[error("the index: {0}")]
    Index(#[from] Box<redb::Error>),
    /// The files of the rings.
    #[error("{0}")]
    Ring(#[from] RingError),
    /// Reading the log.
    #[error("{0}")]
    Node(#[from] ClientError),
    /// A restarted follower hears only from its leader what is committed.
    #[error("the node does not know yet that a record is committed")]
    Later,
    /// The folder of the bucket.
    #[error("{0}: {1}")]
    Io(PathBuf, std::io::Error),
    /// The log has other records than the index names.
    #[error("the index does not fit the log: {0}")]
    Stale(String),
    /// A queue file was damaged; the task's sender restarts.
    #[error("{0}")]
    Renewed(String),
    /// A bug, or a file that makes a library panic. The panic was printed where it happened.
    #[error("a thread of the bucket failed")]
    Panic,
    /// The bucket waits until somebody creates it.
    #[error("its stream does not exist")]
    NoStream,
    /// The stream was deleted, or has other shards.
    #[error("its stream has changed")]
    OtherStream,
    /// Another thread failed first.
    #[error("the index is closed")]
    Closed,
    /// The node stops, and the index holds everything that was read.
    #[error("the node stops")]
    Stopped,
}

impl Trouble {
    /// Whether the index must be made anew.
    pub(super) fn is_damage(&self) -> bool {
        match self {
            Trouble::Stale(_) => true,
            Trouble::Index(error) => match &**error {
                // The file is not an index, or is truncated.
                redb::Error::Io(error) => {
                    matches!(
                        error.kind(),
                        ErrorKind::InvalidData | ErrorKind::UnexpectedEof
                    )
                }
                redb::Error::PreviousIo
                | redb::Error::Backend(_)
                | redb::Error::DatabaseAlreadyOpen
                | redb::Error::DatabaseClosed => false,
                _ => true,
            },
            _ => false,
        }
    }
}

/// Why records were not indexed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum LeftOut {
    /// Every time from the record's own to the last possible one is taken.
    NoTime,
    /// A request over HTTP lost a race for its entry and time, and got 409.
    Taken,
    /// An update of a record that is not there.
    NoRecord,
    /// Retention removed the records before they were indexed.
    Trimmed,
    /// A record written over HTTP exceeds the batch size limit.
    Large,
}

impl LeftOut {
    pub(super) const ALL: [(LeftOut, &'static str); 5] = [
        (LeftOut::NoTime, "no_time"),
        (LeftOut::Taken, "taken"),
        (LeftOut::NoRecord, "no_record"),
        (LeftOut::Trimmed, "trimmed"),
        (LeftOut::Large, "large"),
    ];
}

/// Bucket state that lives as long as the node runs.
pub(super) struct Base {
    pub(super) name: String,
    pub(super) listen: Option<String>,
    pub(super) folder: PathBuf,
    /// Where this node listens, as this machine reaches it.
    pub(super) node: String,
    /// Of the bucket as a client of the nodes.
    pub(super) credentials: Credentials,
    pub(super) origin: OriginId,
    /// The number of the catalog's log.
    pub(super) catalog: u16,
    pub(super) stream: StreamName,
    /// Until a named stream is found, this is `default` without shards.
    pub(super) layout: Mutex<Arc<Layout>>,
    /// When the bucket was started, microseconds since the Unix epoch.
    pub(super) started_us: u64,
    /// What the logs keep that have no limits of their own.
    pub(super) limits: TrimLimits,
    pub(super) tasks: Vec<Arc<Task>>,
    pub(super) board: Arc<dyn Board>,
    pub(super) restarts: AtomicU64,
    /// Pending references that were deleted together with their tasks.
    pub(super) removed: AtomicU64,
    /// The records that were queued when the index was last closed.
    pub(super) unsent: AtomicU64,
    pub(super) left_out: [AtomicU64; LeftOut::ALL.len()],
    pub(super) segment_bytes: u64,
    pub(super) run: Run,
}

type RecoveredEnds = BTreeMap<u16, (u64, Epoch)>;

/// What the bucket has learned since the node started.
#[derive(Default)]
pub(super) struct Run {
    /// The end offset and last epoch that recovery found in each log, and when that was looked up.
    recovered: Mutex<(RecoveredEnds, Option<Instant>)>,
    /// Shards from which the index may have records of this run.
    pub(super) indexed: Mutex<BTreeSet<u16>>,
    /// When and why records were last left out that a task might have sent.
    pub(super) lost: Mutex<Option<(Instant, String)>>,
    /// Tasks must begin no further write.
    pub(super) is_draining: AtomicBool,
    /// A task holds a read lock from sending a write until it has acted on the answer.
    pub(super) writes: RwLock<()>,
    pub(super) is_stopping: AtomicBool,
}

impl Run {
    /// The stream's shards are other logs now.
    pub(super) fn forget_logs(&self) {
        *lock(&self.recovered) = Default::default();
        lock(&self.indexed).clear();
    }
}

impl Base {
    pub(super) fn layout(&self) -> Arc<Layout> {
        lock(&self.layout).clone()
    }

    /// Call it only while the store is closed.
    pub(super) fn set_layout(&self, layout: Layout) {
        *lock(&self.layout) = Arc::new(layout);
    }

    /// The status of the stream's shards, as the cores last published it.
    pub(super) fn own_logs(&self) -> Vec<LogStatus> {
        let (glance, layout) = (self.board.glance(), self.layout());
        let logs = glance.logs.iter().flat_map(|it| it.iter());
        let own = logs.filter(|it| it.log.origin == self.origin);
        own.filter_map(|it| layout.show(it)).collect()
    }

    /// The limits by which a shard is trimmed.
    pub(super) fn limits_of(&self, log: &LogStatus) -> TrimLimits {
        let label = log.tag.and_then(|it| it.label);
        label.map_or(self.limits, |it| it.retention)
    }

    /// A new reader of this node's records.
    pub(super) fn records(&self) -> Records {
        Records::new(&self.node, &self.credentials, self.layout().scope())
    }

    pub(super) fn leave_out(&self, reason: LeftOut, count: u64) {
        let place = LeftOut::ALL.iter().position(|(known, _)| *known == reason);
        let before = self.left_out[place.unwrap_or(0)].fetch_add(count, Ordering::Relaxed);
        if count > 0 {
            let (why, fix) = match reason {
                LeftOut::NoTime => (
                    "a record was not indexed, because its entry has no free time left above it",
                    "give records times in microseconds since 1970",
                ),
                // The client has its answer, and the entry has a record with that time.
                LeftOut::Taken => return,
                LeftOut::NoRecord => (
                    "a label update was not applied: the log lacks the record that it names",
                    "name the key, the time and the shard of a record that retention still keeps",
                ),
                LeftOut::Trimmed => (
                    "retention removed records before the index had them",
                    "keep more (`millrace stream set`), or start the node more often",
                ),
                LeftOut::Large => (
                    "a record sent over HTTP was refused: it is larger than a batch",
                    "raise link.max_batch_bytes on all nodes; some clients drop such a record",
                ),
            };
            if before == 0 {
                tracing::warn!(id = "BucketLeftOut", "{why}; fix: {fix}");
            }
            if reason != LeftOut::Large && !self.tasks.is_empty() {
                *lock(&self.run.lost) = Some((Instant::now(), format!("{why}; fix: {fix}")));
            }
        }
    }

    pub(super) fn counts_left_out(&self) -> BTreeMap<&'static str, u64> {
        let counts = LeftOut::ALL.iter().zip(&self.left_out);
        let counts = counts.map(|((_, name), count)| (*name, count.load(Ordering::Relaxed)));
        counts.collect()
    }

    /// Where a log ended when the node started, and its last epoch. None until it has recovered.
    pub(super) fn recovered(&self, shard: u16) -> Option<(u64, Epoch)> {
        let (ends, looked) = &mut *lock(&self.run.recovered);
        if !ends.contains_key(&shard) && looked.is_none_or(|at| at.elapsed() >= RECOVERY_POLL) {
            for log in self.own_logs() {
                let end = log.recovered_end.map(|(end, epoch)| (end.0, epoch));
                ends.extend(end.map(|end| (log.log.shard.0, end)));
            }
            *looked = Some(Instant::now());
        }
        ends.get(&shard).copied()
    }

    /// The high watermark of a shard, once its log records that `cluster` is no longer the star's
    /// primary. Every surviving record that `cluster` acknowledged lies below that watermark.
    pub(super) fn end_after_primary(&self, cluster: OriginId, shard: u16) -> Option<u64> {
        let status = self
            .own_logs()
            .into_iter()
            .find(|it| it.log.shard.0 == shard)?;
        let topology = status.star.topology.as_ref()?;
        let has_changed = topology.primary != cluster && status.star.held >= topology.reign;
        has_changed.then_some(status.committed_offset.0)
    }

    /// Log start and high watermark of each shard, as the cores last published them.
    pub(super) fn logs(&self) -> BTreeMap<u16, (u64, u64)> {
        let ends = self.own_logs().into_iter().map(|status| {
            let ends = (status.log_start_offset.0, status.committed_offset.0);
            (status.log.shard.0, ends)
        });
        ends.collect()
    }

    /// The offset of each shard below which no record can be sent any more. A compacted shard still
    /// has its live records below the log start, so only the sender can tell which are gone.
    pub(super) fn lost_before(&self) -> BTreeMap<u16, u64> {
        let start = |log: LogStatus| match log.tag.is_some_and(|it| it.is_compacted()) {
            true => (log.log.shard.0, 0),
            false => (log.log.shard.0, log.log_start_offset.0),
        };
        self.own_logs().into_iter().map(start).collect()
    }
}

/// One `[[forward]]`.
pub(super) struct Task {
    pub(super) config: Forward,
    pub(super) filter: Filter,
    /// An operator, or the configuration, wants nothing to be sent.
    pub(super) is_paused: AtomicBool,
    /// An operator wants another attempt now.
    pub(super) hurry: AtomicBool,
    pub(super) told: Mutex<Told>,
}

impl Task {
    /// Whether new records are queued for it.
    pub(super) fn wants_new(&self) -> bool {
        self.config.mode != Mode::Disabled
    }

    /// Whether a record with these labels passes the task's filter. A label that is not valid text
    /// counts as missing.
    pub(super) fn passes(&self, entry: &str, labels: &Labels) -> bool {
        self.filter.passes(entry, &texts(labels))
    }
}

/// The status that a task's sender publishes.
#[derive(Clone, Debug)]
pub(super) struct Told {
    pub(super) status: LinkStatus,
    pub(super) since: Instant,
    pub(super) cause: String,
    pub(super) fix: String,
    pub(super) last_loss: String,
    /// Refusals by HTTP status; 0 for no answer.
    pub(super) errors: BTreeMap<u16, u64>,
}

impl Default for Told {
    fn default() -> Told {
        Told {
            status: LinkStatus::Replicating,
            since: Instant::now(),
            cause: String::new(),
            fix: String::new(),
            last_loss: String::new(),
            errors: BTreeMap::new(),
        }
    }
}

/// Indexing progress, for threads that wait for the index.
#[derive(Debug, Default)]
pub(super) struct Progress {
    next: Mutex<BTreeMap<u16, u64>>,
    /// The end of the last hidden offsets of each shard. The index does not store it.
    passed: Mutex<BTreeMap<u16, u64>>,
    /// Shards that were read to their end since the store was opened.
    reached: Mutex<BTreeSet<u16>>,
    /// The last error in reading each shard.
    pub(super) errors: Mutex<BTreeMap<u16, String>>,
    /// Counts the batches of the first pass over old records, which moves no offset.
    pub(super) old_batches: AtomicU64,
    /// Set by a thread that waits for the index, so that the indexer commits at once.
    pub(super) hurry: AtomicBool,
}

impl Progress {
    pub(super) fn set(&self, next: &BTreeMap<u16, u64>) {
        lock(&self.next).clone_from(next);
    }

    pub(super) fn pass(&self, RecordPosition { shard, offset }: RecordPosition) {
        lock(&self.passed).insert(shard, offset);
    }

    /// The index has every record of the shard before this offset.
    pub(super) fn next(&self, shard: u16) -> u64 {
        let of = |ends: &Mutex<BTreeMap<u16, u64>>| lock(ends).get(&shard).copied().unwrap_or(0);
        of(&self.next).max(of(&self.passed))
    }

    pub(super) fn reach(&self, shard: u16) {
        lock(&self.reached).insert(shard);
    }

    /// Whether the indexer has reached the end of the shard's log since the store was opened. Until
    /// then lookups may miss records, because a crash can undo the latest index commits.
    pub(super) fn has_reached(&self, shard: u16) -> bool {
        lock(&self.reached).contains(&shard)
    }
}

/// The open index and rings. A failure closes the store, and a new store replaces it.
pub(super) struct Store {
    pub(super) base: Arc<Base>,
    /// Those of the stream when the store was opened.
    pub(super) shards: u16,
    pub(super) spread: Spread,
    index: RwLock<Option<Index>>,
    /// The rings of each task, in the order of `Base::tasks`.
    pub(super) rings: Vec<Mutex<Rings>>,
    /// What is to be queued again, sorted by task and entry.
    pub(super) gaps: Mutex<Vec<Gap>>,
    /// The tasks' starts, and the copy of `gaps` that outlives the index.
    pub(super) marks: Mutex<Marks>,
    pub(super) old_ends: Mutex<OldEnds>,
    /// Task and entry of rings that were deleted, for the index to forget at once.
    pub(super) removed: Mutex<Vec<(Arc<str>, Arc<str>)>>,
    /// The latest backfill of each task. It ends with the store, as a failure can undo its work.
    pub(super) copies: Mutex<Vec<Copying>>,
    pub(super) progress: Progress,
    /// The index is being made anew: lookups miss records that the log has.
    pub(super) rebuilds: AtomicBool,
}

/// The path of the index, and its path during a rebuild.
pub(super) fn paths(folder: &Path) -> [PathBuf; 2] {
    ["index.redb", "index.new"].map(|name| folder.join(name))
}

impl Store {
    /// Opens the index and the rings of all tasks.
    pub(super) fn open(base: &Arc<Base>) -> Result<Store, Trouble> {
        let io = |error| Trouble::Io(base.folder.clone(), error);
        std::fs::create_dir_all(&base.folder).map_err(io)?;
        let [whole, new] = paths(&base.folder);
        let rebuilds = !whole.exists();
        let index = Index::open(if rebuilds { &new } else { &whole })?;
        let tasks = base.tasks.iter();
        let rings = tasks.map(|task| {
            let Forward { name, capacity, .. } = &task.config;
            Mutex::new(Rings::new(&base.folder, name, *capacity))
        });
        let mut marks = read_marks(base, &index)?;
        if index.is_old()? {
            // Only the old index may have these.
            if !rebuilds && !marks.has_truncation() {
                marks.set_gaps(&index.gaps()?);
            }
            marks.save()?;
            drop(index);
            upgrade::retire_index(base)?;
            return Store::open(base);
        }
        if marks.has_truncation() && !rebuilds {
            return Err(Trouble::Stale("a log was truncated".to_owned()));
        }
        let store = Store {
            base: base.clone(),
            shards: base.layout().shards(),
            spread: base.layout().spread(),
            rings: rings.collect(),
            gaps: Mutex::new(index.gaps()?),
            marks: Mutex::new(marks),
            old_ends: Mutex::new(OldEnds::read(&base.folder)),
            removed: Mutex::default(),
            copies: Mutex::default(),
            progress: Progress::default(),
            rebuilds: AtomicBool::new(rebuilds),
            index: RwLock::new(None),
        };
        let next = index.logs()?;
        for (task, entry, state) in index.rings()? {
            let Some(place) = store.place_of(&task) else {
                continue;
            };
            let entry: Arc<str> = entry.into();
            if lock(&store.rings[place]).open(&entry, state)? > 0 {
                let shard = store.shard_of(&entry);
                let end = next.get(&shard).copied().unwrap_or(0);
                store.open_gap(place, &entry, state.oldest, end);
            }
        }
        store.progress.set(&next);
        *store.index.write().unwrap_or_else(PoisonError::into_inner) = Some(index);
        Ok(store)
    }

    /// A task's position in `Base::tasks` and `rings`.
    pub(super) fn place_of(&self, task: &str) -> Option<usize> {
        let tasks = &self.base.tasks;
        tasks.iter().position(|known| known.config.name == task)
    }

    /// The first offset of a shard that a task forwards; `u64::MAX` if there is none.
    pub(super) fn start(&self, task: usize, shard: u16) -> u64 {
        let name = &self.base.tasks[task].config.name;
        lock(&self.marks).start(name, shard).unwrap_or(u64::MAX)
    }

    /// The shard of an entry.
    pub(super) fn shard_of(&self, entry: &str) -> u16 {
        self.spread.shard_of(entry)
    }

    /// Runs an operation on the index. Keep it short: it blocks closing the index.
    pub(super) fn index<T>(
        &self,
        work: impl FnOnce(&Index) -> super::index::Result<T>,
    ) -> Result<T, Trouble> {
        let index = self.index.read().unwrap_or_else(PoisonError::into_inner);
        let index = index.as_ref().ok_or(Trouble::Closed)?;
        let done = work(index);
        index.check()?;
        Ok(done?)
    }

    /// The index rows at each entry and time.
    pub(super) fn rows_at<'a>(
        &self,
        records: impl Iterator<Item = (&'a str, u64)>,
    ) -> Result<Vec<Vec<Row>>, Trouble> {
        self.index(|index| {
            let snapshot = index.snapshot()?;
            let rows = records.map(|(entry, time)| snapshot.rows(entry, time, time, usize::MAX));
            rows.collect()
        })
    }

    /// Marks an entry's records at offsets `first..end` for requeuing. A ring has only one gap, so
    /// an existing gap grows to cover both ranges. It may then include delivered records. The
    /// sender finds them at the target and does not resend them.
    pub(super) fn open_gap(&self, task: usize, entry: &Arc<str>, first: u64, end: u64) {
        if first >= end {
            return;
        }
        let shard = self.shard_of(entry);
        let task: Arc<str> = self.base.tasks[task].config.name.as_str().into();
        let mut gaps = lock(&self.gaps);
        let place = match find_gap(&gaps, &task, entry) {
            Ok(place) => {
                let gap = &mut gaps[place];
                gap.first.offset = gap.first.offset.min(first);
                gap.end = gap.end.max(end);
                return;
            }
            Err(place) => place,
        };
        let first = RecordPosition {
            shard,
            offset: first,
        };
        let gap = Gap {
            task,
            entry: entry.clone(),
            first,
            end,
        };
        gaps.insert(place, gap);
    }

    /// The first offset that is still to be queued again for a task and an entry.
    pub(super) fn gap_start(&self, task: usize, entry: &str) -> Option<u64> {
        let gaps = lock(&self.gaps);
        let place = find_gap(&gaps, &self.base.tasks[task].config.name, entry).ok()?;
        Some(gaps[place].first.offset)
    }

    /// Advances a gap's start past the requeued records, unless the start has moved back meanwhile.
    pub(super) fn move_gap(&self, task: usize, entry: &str, from: u64, to: u64) {
        let task = &self.base.tasks[task].config.name;
        let mut gaps = lock(&self.gaps);
        if let Ok(place) = find_gap(&gaps, task, entry)
            && gaps[place].first.offset == from
        {
            gaps[place].first.offset = to;
            if to >= gaps[place].end {
                gaps.remove(place);
            }
        }
    }

    /// Whether the index and the rings have everything that the log of a shard had when the store
    /// was opened.
    pub(super) fn is_whole(&self, shard: u16) -> bool {
        !self.rebuilds.load(Ordering::Acquire) && self.progress.has_reached(shard)
    }

    /// Whether the index lacks the state of a ring.
    pub(super) fn has_news(&self) -> bool {
        self.rings.iter().any(|rings| lock(rings).has_news())
    }

    /// Takes the index away: every thread that asks for it ends.
    pub(super) fn close(&self) -> Option<Index> {
        let index = self.index.write();
        index.unwrap_or_else(PoisonError::into_inner).take()
    }

    pub(super) fn is_closed(&self) -> bool {
        let index = self.index.read().unwrap_or_else(PoisonError::into_inner);
        index.is_none()
    }
}

/// Where a gap is, or belongs. After an outage there may be one for each of very many entries.
fn find_gap(gaps: &[Gap], task: &str, entry: &str) -> Result<usize, usize> {
    gaps.binary_search_by(|gap| (&*gap.task, &*gap.entry).cmp(&(task, entry)))
}

/// Durably notes when new tasks were first configured. Opening the index may take long, and a kill
/// meanwhile would make them look new again, so that they would skip the records of this run.
pub(super) fn note_new_tasks(base: &Base) -> Result<(), Trouble> {
    let is_new = !base.folder.exists();
    // Otherwise only the index knows which tasks are new.
    let Some(mut marks) = Marks::read_if_sound(&base.folder, is_new) else {
        return Ok(());
    };
    let created = millrace_node::datadir::files::create_directory(&base.folder);
    created.map_err(|error| Trouble::Io(base.folder.clone(), error))?;
    for task in &base.tasks {
        let since_us = task.wants_new().then_some(base.started_us);
        marks.configure(&task.config.name, since_us);
    }
    marks.save().map(drop)
}

/// The marks of the configured tasks.
fn read_marks(base: &Base, index: &Index) -> Result<Marks, Trouble> {
    let mut marks = Marks::read(&base.folder, index.marks()?.as_deref());
    marks.retain(|name| base.tasks.iter().any(|task| task.config.name == name));
    let mut had_rings = Vec::new();
    if !marks.is_known() {
        had_rings = rebuild::had_rings(base)?;
    }
    for (place, task) in base.tasks.iter().enumerate() {
        let name = &task.config.name;
        let since_us = match had_rings.get(place) {
            None => base.started_us,
            // A task with rings is not new. Sending too much is better than skipping records.
            Some(true) => index.since(name)?.unwrap_or(0),
            Some(false) => index.since(name)?.unwrap_or(base.started_us),
        };
        marks.configure(name, task.wants_new().then_some(since_us));
    }
    Ok(marks)
}

/// Locks a mutex and ignores poisoning: the state of a failed thread is about to be reopened.
pub(super) fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
