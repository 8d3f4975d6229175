//! The outcomes of a producer's records, and the failures among them that nobody has seen.
//!
//! A failure counts as seen once Python has raised it. If its `Outcome` is dropped before that, it
//! goes to the `Board` of `watch.rs`, and Python logs it. `flush` and `close` raise the first
//! unseen failure, which *covers* all earlier ones. A failure that is neither seen nor covered
//! fails the program's exit. The ledger keeps nothing for a record whose `Outcome` was dropped.

use crate::call::{Step, poll_now, start};
use crate::partial::{FailedBulk, Outcomes};
use crate::problem::Problem;
use crate::process::{CLOSED, Local, NOT_CONNECTED, lock};
use crate::values::Ack;
use crate::watch::Board;
use millrace::{Error, ErrorKind, Failure};
use pyo3::prelude::*;
use std::pin::pin;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex, OnceLock, Weak};
use std::task::Poll;
use tokio::task::JoinHandle;

/// The list of entries is not swept below this length.
const SWEEP_MIN: usize = 256;

/// The ack of each record; a transaction has one.
type Acks = Result<Arc<[Ack]>, Problem>;

pub enum Progress {
    Queued(millrace::Pending),
    QueuedBulk(millrace::PendingBulk),
    FailedBulk(Arc<FailedBulk>),
    Committing(JoinHandle<Acks>),
    Done(Acks),
}

/// Only the holder of the lock polls, so no waiter loses its wake-up to another one.
type Entry = tokio::sync::Mutex<Progress>;

/// The future outcome of a record, a list of records or a transaction.
#[pyclass(frozen, module = "millrace._native")]
pub struct Outcome(Local<(Arc<Ledger>, Arc<Entry>)>);

#[pymethods]
impl Outcome {
    fn done(&self) -> PyResult<bool> {
        let (ledger, entry) = self.0.get()?;
        Ok(ledger.peek(entry).is_ready())
    }

    fn get(&self, py: Python<'_>) -> Step {
        let (ledger, entry) = self.0.get()?.clone();
        start(py, async move { Ok(ledger.outcome(&entry).await?[0]) })
    }

    fn get_all(&self, py: Python<'_>) -> Step {
        let (ledger, entry) = self.0.get()?.clone();
        let acks = async move { Ok(ledger.outcome(&entry).await?.to_vec()) };
        start(py, acks)
    }

    fn get_each(&self, py: Python<'_>) -> Step {
        let (ledger, entry) = self.0.get()?.clone();
        start(py, async move {
            let acks = ledger.outcome(&entry).await;
            match &*entry.lock().await {
                Progress::FailedBulk(bulk) => Ok(Outcomes::Failed(Arc::clone(bulk))),
                _ => acks.map(Outcomes::Acknowledged),
            }
        })
    }
}

/// The entries that Python may still hold, oldest first.
#[derive(Default)]
struct Entries {
    all: Vec<Weak<Entry>>,
    sweep_at: usize,
}

pub struct Ledger {
    /// Names the producer on the board.
    id: u64,
    board: Arc<Board>,
    producer: OnceLock<Weak<millrace::Producer>>,
    entries: Mutex<Entries>,
    /// The first uncovered failure whose `Outcome` was dropped unseen.
    first_dropped: Mutex<Option<Arc<Error>>>,
}

impl Ledger {
    pub fn new(id: u64, board: Arc<Board>) -> Ledger {
        Ledger {
            id,
            board,
            producer: OnceLock::new(),
            entries: Mutex::default(),
            first_dropped: Mutex::default(),
        }
    }

    pub fn id(&self) -> u64 {
        self.id
    }

    pub fn set_producer(&self, producer: &Arc<millrace::Producer>) {
        self.producer.get_or_init(|| Arc::downgrade(producer));
    }

    /// The Rust client, while it is open or has records without an outcome.
    pub fn producer(&self) -> Option<Arc<millrace::Producer>> {
        self.producer.get()?.upgrade()
    }

    /// An empty bulk of the Rust client.
    pub fn bulk(&self) -> Result<millrace::Bulk, Problem> {
        let producer = self.producer.get().ok_or(NOT_CONNECTED)?;
        Ok(producer.upgrade().ok_or(CLOSED)?.bulk())
    }

    pub fn add(self: &Arc<Self>, progress: Progress) -> Outcome {
        let entry = Arc::new(Entry::new(progress));
        let mut entries = lock(&self.entries);
        if entries.all.len() >= entries.sweep_at {
            entries.all.retain(|entry| entry.strong_count() > 0);
            entries.sweep_at = SWEEP_MIN.max(2 * entries.all.len());
        }
        entries.all.push(Arc::downgrade(&entry));
        Outcome(Local::new((Arc::clone(self), entry)))
    }

    /// Converts an outcome. A failure comes back to `dropped` unless Python raises it.
    pub fn watched(self: &Arc<Self>, outcome: millrace::Result<millrace::Ack>) -> Acks {
        let ack = outcome.map_err(|error| Problem::watched(error, Arc::clone(self), 1))?;
        Ok(Arc::new([ack.into()]))
    }

    /// Takes the failure of `count` records that nobody can see any more.
    pub fn dropped(&self, error: Arc<Error>, count: usize) {
        self.keep(Arc::clone(&error));
        self.post(error, count);
    }

    /// Has the failure of `count` records logged, or passed to `on_failure`.
    pub fn post(&self, error: Arc<Error>, count: usize) {
        if count > 0 {
            self.board.post(self.id, error, count);
        }
    }

    /// Keeps a failure for the next `flush`, or for the exit.
    fn keep(&self, error: Arc<Error>) {
        let mut first = lock(&self.first_dropped);
        if first.is_none() {
            self.board.failed_producers.fetch_add(1, Ordering::SeqCst);
        }
        if first.as_deref().is_none_or(is_consequence) {
            *first = Some(error);
        }
    }

    fn take_kept(&self) -> Option<Arc<Error>> {
        let first = lock(&self.first_dropped).take()?;
        self.board.failed_producers.fetch_sub(1, Ordering::SeqCst);
        Some(first)
    }

    async fn outcome(self: &Arc<Self>, entry: &Entry) -> Acks {
        let mut progress = entry.lock().await;
        loop {
            *progress = Progress::Done(match &mut *progress {
                Progress::Queued(pending) => self.watched(pending.await),
                Progress::QueuedBulk(pending) => {
                    if !pending.succeeds().await {
                        let bulk = FailedBulk::new(std::mem::take(pending), self).await;
                        *progress = Progress::FailedBulk(Arc::new(bulk));
                        continue;
                    }
                    Ok(pending.await?.into_iter().map(Ack::from).collect())
                }
                Progress::FailedBulk(bulk) => return Err(bulk.whole.clone()),
                Progress::Committing(task) => {
                    let panicked = |_| self.watched(Err(Failure::Unknown.into()));
                    task.await.unwrap_or_else(panicked)
                }
                Progress::Done(outcome) => return outcome.clone(),
            });
        }
    }

    /// Waits for the outcome, and returns all its failures, the causes first.
    async fn problems(self: &Arc<Self>, entry: &Entry) -> Vec<Problem> {
        let Err(problem) = self.outcome(entry).await else {
            return Vec::new();
        };
        match &*entry.lock().await {
            Progress::FailedBulk(bulk) => [&bulk.hidden[..], &[problem]].concat(),
            _ => vec![problem],
        }
    }

    fn peek(self: &Arc<Self>, entry: &Entry) -> Poll<Acks> {
        poll_now(&mut pin!(self.outcome(entry)))
    }

    fn held(&self) -> Vec<Arc<Entry>> {
        let entries = lock(&self.entries);
        entries.all.iter().filter_map(Weak::upgrade).collect()
    }

    /// Posts the unseen failures of the outcomes that Python still holds.
    pub fn post_held(self: &Arc<Self>) {
        for entry in self.held() {
            let Poll::Ready(problems) = poll_now(&mut pin!(self.problems(&entry))) else {
                continue;
            };
            for problem in problems {
                problem.give_up();
            }
        }
    }

    pub async fn wait_for_outcomes(&self) {
        if let Some(producer) = self.producer() {
            producer.wait_for_outcomes().await;
        }
    }

    /// Waits for the outcomes of all records so far. Fails with the first failure that is neither
    /// seen nor covered, and covers the others.
    pub async fn flush(self: &Arc<Self>) -> Result<(), Problem> {
        // Other threads may go on sending.
        let entries = self.held();
        self.wait_for_outcomes().await;
        let mut held = Vec::new();
        for entry in &entries {
            held.extend(self.problems(entry).await);
        }
        held.retain(Problem::is_unseen);
        if held.is_empty() {
            self.forget(&entries);
        }
        let first = match self.take_kept() {
            // If the call is cancelled before Python raises this, it comes back to `dropped`.
            Some(dropped) if held.is_empty() || !is_consequence(&dropped) => {
                Problem::watched(dropped, Arc::clone(self), 0)
            }
            _ if held.is_empty() => return Ok(()),
            _ => held.remove(0),
        };
        held.iter().for_each(Problem::cover);
        Err(first)
    }

    /// Spares later flushes these oldest entries, which a program may keep by the million.
    fn forget(&self, oldest: &[Arc<Entry>]) {
        let all = &mut lock(&self.entries).all;
        let last = oldest.last().map(Arc::as_ptr);
        if let Some(at) = all.iter().position(|it| Some(it.as_ptr()) == last) {
            all.drain(..=at);
        }
    }
}

/// Whether another record's failure caused this one.
fn is_consequence(error: &Error) -> bool {
    error.kind() == ErrorKind::Stopped
}
