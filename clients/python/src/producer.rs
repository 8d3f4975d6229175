//! The producer, and the outcomes of its records.
//!
//! The Rust client remembers its first failure, whether or not the application has handled it.
//! Python's `close` raises only a failure that nobody has seen, so a ledger here keeps every outcome
//! until it is acknowledged or raised.

use crate::arguments::{Any, Settings, With, addresses, new_record, number, optional};
use crate::call::{Step, poll_now, spawn, start};
use crate::problem::{Problem, invalid};
use crate::process::{Local, Stage, runtime};
use millrace::{Codec, Epoch, Expect, Failure, Level, NewRecord, ProducerConfig};
use pyo3::IntoPyObjectExt;
use pyo3::prelude::*;
use pyo3::types::PyDict;
use std::pin::pin;
use std::sync::Arc;
use std::task::Poll;
use tokio::sync::Mutex;
use tokio::task::JoinHandle;

/// The ledger is not swept below this length.
const SWEEP_MIN: usize = 256;

/// Confirms that a record is in the log and has reached the producer's ack level.
#[pyclass(frozen, get_all, eq, hash, module = "millrace")]
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
pub struct Ack {
    shard: u16,
    offset: u64,
}

#[pymethods]
impl Ack {
    fn __repr__(&self) -> String {
        format!("Ack(shard={}, offset={})", self.shard, self.offset)
    }
}

enum Progress {
    Queued(millrace::Pending),
    Committing(JoinHandle<millrace::Result<millrace::Ack>>),
    Done(Result<Ack, Problem>),
}

impl Progress {
    fn done(outcome: millrace::Result<millrace::Ack>) -> Progress {
        Progress::Done(outcome.map_err(Problem::from).map(|ack| Ack {
            shard: ack.shard.0,
            offset: ack.offset.0,
        }))
    }

    async fn outcome(&mut self) -> Result<Ack, Problem> {
        loop {
            *self = Progress::done(match self {
                Progress::Queued(pending) => pending.await,
                Progress::Committing(task) => task.await.unwrap_or(Err(Failure::Unknown.into())),
                Progress::Done(outcome) => return outcome.clone(),
            });
        }
    }
}

/// Only the holder of the lock polls, so no waiter loses its wake-up to another one.
type Entry = Arc<Mutex<Progress>>;

fn peek(entry: &Entry) -> Poll<Result<Ack, Problem>> {
    match entry.try_lock() {
        Ok(mut progress) => poll_now(&mut pin!(progress.outcome())),
        Err(_) => Poll::Pending,
    }
}

/// The future outcome of a record or a transaction.
#[pyclass(frozen, module = "millrace._native")]
pub struct Outcome(Local<Entry>);

#[pymethods]
impl Outcome {
    fn done(&self) -> PyResult<bool> {
        Ok(peek(self.0.get()?).is_ready())
    }

    fn get(&self, py: Python<'_>) -> Step {
        let entry = Arc::clone(self.0.get()?);
        start(py, async move { entry.lock().await.outcome().await })
    }
}

/// The outcomes that `close` may have to raise, oldest first.
#[derive(Default)]
struct Ledger {
    entries: Vec<Entry>,
    sweep_at: usize,
}

impl Ledger {
    fn add(&mut self, progress: Progress) -> Outcome {
        if self.entries.len() >= self.sweep_at {
            self.sweep();
        }
        let entry = Arc::new(Mutex::new(progress));
        self.entries.push(Arc::clone(&entry));
        Outcome(Local::new(entry))
    }

    fn sweep(&mut self) {
        // Nobody can see a failure whose `Outcome` was dropped, so no later one can be the first.
        let mut has_first = false;
        self.entries.retain(|entry| match peek(entry) {
            _ if has_first => false,
            Poll::Pending => true,
            Poll::Ready(Err(problem)) if !problem.was_raised() => {
                has_first = Arc::strong_count(entry) == 1;
                true
            }
            Poll::Ready(_) => false,
        });
        self.sweep_at = SWEEP_MIN.max(2 * self.entries.len());
    }

    async fn first_unseen(&mut self) -> Result<(), Problem> {
        let mut first = None;
        for entry in &self.entries {
            let problem = entry.lock().await.outcome().await.err();
            first = first.or(problem.filter(|problem| !problem.was_raised()));
        }
        self.entries.clear();
        first.map_or(Ok(()), Err)
    }
}

/// The records of a transaction that has not been sent.
#[pyclass(module = "millrace._native")]
pub struct Draft {
    shard: u16,
    records: Vec<NewRecord>,
}

#[pymethods]
impl Draft {
    #[new]
    fn new(shard: &Any<'_>) -> PyResult<Draft> {
        let (shard, records) = (number("shard", shard)?, Vec::new());
        Ok(Draft { shard, records })
    }

    fn push(
        &mut self,
        value: &Any<'_>,
        key: Option<&Any<'_>>,
        labels: Option<&Any<'_>>,
        timestamp_us: Option<&Any<'_>>,
    ) -> PyResult<()> {
        let record = new_record(value, key, labels, timestamp_us, None)?;
        self.records.push(record);
        Ok(())
    }
}

impl Draft {
    fn into_transaction(self, producer: &millrace::Producer) -> millrace::Transaction<'_> {
        let mut transaction = producer.transaction(self.shard);
        for record in self.records {
            transaction.push(record);
        }
        transaction
    }
}

struct State {
    stage: Stage<millrace::Producer>,
    ledger: Ledger,
}

#[pyclass(frozen, module = "millrace._native")]
pub struct Producer {
    nodes: Vec<String>,
    config: ProducerConfig,
    stops_at_failure: bool,
    /// The lock is fair, so records that wait for room keep the order of their calls.
    state: Local<Arc<Mutex<State>>>,
}

#[pymethods]
impl Producer {
    #[new]
    #[pyo3(signature = (nodes, **settings))]
    fn new(nodes: &Any<'_>, settings: Option<&Bound<'_, PyDict>>) -> PyResult<Producer> {
        let (stage, ledger) = (Stage::New, Ledger::default());
        Ok(Producer {
            nodes: addresses(nodes)?,
            config: config(&Settings(settings))?,
            stops_at_failure: Settings(settings).is_set("stop_at_failure")?,
            state: Local::new(Arc::new(Mutex::new(State { stage, ledger }))),
        })
    }

    /// Returns the number of shards.
    fn connect(&self, py: Python<'_>) -> Step {
        let (state, nodes, config) = (self.state()?, self.nodes.clone(), self.config.clone());
        spawn(py, async move {
            let connect = millrace::Producer::connect(nodes, &config);
            let stage = &mut state.lock().await.stage;
            Ok(stage.connect(connect).await?.cluster().leaders.len())
        })
    }

    fn send(
        &self,
        value: &Any<'_>,
        key: Option<&Any<'_>>,
        labels: Option<&Any<'_>>,
        timestamp_us: Option<&Any<'_>>,
        shard: Option<&Any<'_>>,
    ) -> Step {
        let record = || new_record(value, key, labels, timestamp_us, shard);
        let first_try = record()?;
        // Most sends need not wait. They skip the cost of a future that can move to another thread.
        if let Ok(mut state) = self.state.get()?.try_lock() {
            let sent = poll_now(&mut pin!(state.stage.client()?.send(first_try)));
            if let Poll::Ready(pending) = sent {
                let progress = Progress::Queued(pending.map_err(Problem::from)?);
                return state.ledger.add(progress).into_py_any(value.py());
            }
        }
        let (record, state) = (record()?, self.state()?);
        start(value.py(), async move {
            let mut state = state.lock().await;
            let pending = state.stage.client()?.send(record).await?;
            Ok(state.ledger.add(Progress::Queued(pending)))
        })
    }

    /// Empties the draft and sends its records. `will_wait` promises that the caller waits for the
    /// outcome, which a condition needs unless the producer stops at a failure.
    fn send_draft(
        &self,
        draft: &Bound<'_, Draft>,
        if_offset: Option<&Any<'_>>,
        if_epoch: Option<&Any<'_>>,
        will_wait: bool,
    ) -> Step {
        let (py, state) = (draft.py(), self.state()?);
        let (expect, runtime) = (condition(if_offset, if_epoch)?, runtime(py)?);
        // The Rust client refuses this too, but its message names Rust's methods.
        if expect.is_some() && !will_wait && !self.stops_at_failure {
            let rule = "a condition needs a producer that stops at the first failure";
            let fix = "pass stop_at_failure=True to the producer, or use commit";
            return Err(invalid("send", rule, fix).into());
        }
        let draft = {
            let Draft { shard, records } = &mut *draft.try_borrow_mut()?;
            let (shard, records) = (*shard, std::mem::take(records));
            Draft { shard, records }
        };
        start(py, async move {
            let mut state = state.lock().await;
            let producer = state.stage.client()?.clone();
            let progress = match expect {
                None => Progress::Queued(draft.into_transaction(&producer).send().await?),
                Some(expect) if will_wait => {
                    let mut commit = Box::pin(async move {
                        draft.into_transaction(&producer).commit_if(expect).await
                    });
                    // The first poll queues the records, ahead of those of later calls.
                    match poll_now(&mut commit) {
                        Poll::Ready(outcome) => Progress::done(outcome),
                        Poll::Pending => Progress::Committing(runtime.spawn(commit)),
                    }
                }
                Some(expect) => {
                    Progress::Queued(draft.into_transaction(&producer).send_if(expect).await?)
                }
            };
            Ok(state.ledger.add(progress))
        })
    }

    fn flush(&self, py: Python<'_>) -> Step {
        let state = self.state()?;
        start(py, async move {
            let producer = state.lock().await.stage.client()?.clone();
            producer.flush().await;
            Ok(())
        })
    }

    /// Waits for all outcomes, and raises the first failure that nobody has seen.
    fn close(&self, py: Python<'_>) -> Step {
        let Ok(state) = self.state() else {
            return Ok(py.None());
        };
        start(py, async move {
            let mut state = state.lock().await;
            if let Stage::Open(producer) = std::mem::replace(&mut state.stage, Stage::Closed) {
                producer.close().await;
            }
            state.ledger.first_unseen().await
        })
    }
}

impl Producer {
    fn state(&self) -> Result<Arc<Mutex<State>>, Problem> {
        self.state.get().cloned()
    }
}

fn condition(offset: Option<&Any<'_>>, epoch: Option<&Any<'_>>) -> PyResult<Option<Expect>> {
    let epoch = optional("if_epoch", epoch)?.map(Epoch);
    let expect = optional("if_offset", offset)?.map(Expect::offset);
    if epoch.is_some() && expect.is_none() {
        return Err(invalid("if_epoch", "it needs if_offset", "pass both").into());
    }
    Ok(expect.map(|expect| expect.with(epoch, Expect::epoch)))
}

fn config(settings: &Settings<'_, '_>) -> PyResult<ProducerConfig> {
    use ProducerConfig as C;
    let levels = [
        ("local", Level::Local),
        ("leader", Level::Leader),
        ("quorum", Level::Quorum),
    ];
    let codecs = [
        ("none", Codec::None),
        ("zstd", Codec::Zstd),
        ("auto", Codec::Auto),
    ];
    let mut config = C::new()
        .credentials(settings.credentials()?)
        .with(settings.choice("level", &levels)?, C::level)
        .with(settings.choice("codec", &codecs)?, C::codec)
        .with(settings.seconds("linger")?, C::linger)
        .with(settings.seconds("timeout")?, C::timeout)
        .with(settings.seconds("connect_timeout")?, C::connect_timeout)
        .with(settings.number("max_batch_records")?, C::max_batch_records)
        .with(settings.number("max_batch_bytes")?, C::max_batch_bytes)
        .with(settings.number("max_in_flight")?, C::max_in_flight)
        .with(settings.number("max_held_bytes")?, C::max_held_bytes);
    if settings.is_set("stop_at_failure")? {
        config = config.stop_at_failure();
    }
    Ok(config)
}
