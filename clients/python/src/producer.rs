//! The producer and its transactions. `ledger.rs` has the outcomes of their records.

use crate::arguments::{
    Any, Settings, With, addresses, bytes, data, items, number, optional, seconds, template,
};
use crate::call::{Step, poll_now, spawn, start};
use crate::ledger::{Ledger, Progress};
use crate::problem::{Problem, invalid};
use crate::process::{Local, Stage, runtime};
use crate::watch::Watch;
use millrace::{Bulk, Codec, Epoch, Error, Expect, Level, NewRecord, ProducerConfig, RecordRef};
use pyo3::IntoPyObjectExt;
use pyo3::prelude::*;
use pyo3::types::PyDict;
use std::pin::pin;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;
use tokio::runtime::Handle;
use tokio::sync::Mutex;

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
        let mut record = template(key, labels, timestamp_us, None)?;
        record.value = bytes("value", value)?;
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

/// A connected producer. Once dropped, it lives on until its records have their outcomes, so that
/// the ledger can still wait for them.
struct Open {
    producer: Arc<millrace::Producer>,
    runtime: Handle,
}

impl Drop for Open {
    fn drop(&mut self) {
        if self.producer.held_records() > 0 {
            let producer = Arc::clone(&self.producer);
            self.runtime
                .spawn(async move { producer.wait_for_outcomes().await });
        }
    }
}

struct Shared {
    nodes: Vec<String>,
    config: ProducerConfig,
    ledger: Arc<Ledger>,
    /// The lock is fair, so records that wait for room keep the order of their calls.
    stage: Mutex<Stage<Open>>,
}

impl Shared {
    async fn close(&self) -> Result<(), Problem> {
        *self.stage.lock().await = Stage::Closed;
        self.ledger.flush().await
    }

    /// Like `close`, but the records that have no outcome after `most` time out.
    async fn close_within(&self, mut most: Duration) -> Result<(), Problem> {
        let mut close = pin!(self.close());
        // A send that waits for room queues its record only after the earlier ones have timed out.
        loop {
            if let Ok(closed) = tokio::time::timeout(most, close.as_mut()).await {
                return closed;
            }
            most = Duration::ZERO;
            if let Some(producer) = self.ledger.producer() {
                // The ledger gets the failures too.
                let _ = Arc::unwrap_or_clone(producer).finish_within(most).await;
            }
        }
    }
}

#[pyclass(frozen, module = "millrace._native")]
pub struct Producer {
    /// Names the producer in the failures of its `Watch`.
    #[pyo3(get)]
    id: u64,
    stops_at_failure: bool,
    shared: Local<Arc<Shared>>,
}

#[pymethods]
impl Producer {
    #[new]
    #[pyo3(signature = (nodes, watch, **settings))]
    fn new(
        nodes: &Any<'_>,
        watch: &Watch,
        settings: Option<&Bound<'_, PyDict>>,
    ) -> PyResult<Producer> {
        let ledger = watch.new_ledger()?;
        let unseen = Arc::clone(&ledger);
        let on_failure = move |error, count| unseen.dropped(Arc::new(error), count);
        Ok(Producer {
            id: ledger.id(),
            stops_at_failure: Settings(settings).is_set("stop_at_failure")?,
            shared: Local::new(Arc::new(Shared {
                nodes: addresses(nodes)?,
                config: config(&Settings(settings))?.on_failure(on_failure),
                ledger,
                stage: Mutex::new(Stage::New),
            })),
        })
    }

    /// Returns the number of shards.
    fn connect(&self, py: Python<'_>) -> Step {
        let shared = self.shared()?;
        spawn(py, async move {
            let connect = async {
                let producer = millrace::Producer::connect(&shared.nodes, &shared.config).await?;
                let (producer, runtime) = (Arc::new(producer), Handle::current());
                shared.ledger.set_producer(&producer);
                Ok(Open { producer, runtime })
            };
            let mut stage = shared.stage.lock().await;
            let open = stage.connect(connect).await?;
            Ok(open.producer.cluster().leaders.len())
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
        let data = data("value", value)?;
        let mut record = template(key, labels, timestamp_us, shard)?;
        // Most sends need not wait. They skip the cost of a future that can move to another thread.
        let shared = self.shared.get()?;
        if let Ok(mut stage) = shared.stage.try_lock() {
            let borrowed = RecordRef::from(&record).value(&data);
            let sent = poll_now(&mut pin!(stage.client()?.producer.send_ref(borrowed)));
            if let Poll::Ready(pending) = sent {
                let progress = Progress::Queued(pending.map_err(Problem::from)?);
                return shared.ledger.add(progress).into_py_any(value.py());
            }
        }
        record.value = data.into_owned();
        let shared = self.shared()?;
        start(value.py(), async move {
            let mut stage = shared.stage.lock().await;
            let pending = stage.client()?.producer.send(record).await?;
            Ok(shared.ledger.add(Progress::Queued(pending)))
        })
    }

    fn send_many(
        &self,
        values: &Any<'_>,
        key: Option<&Any<'_>>,
        keys: Option<&Any<'_>>,
        labels: Option<&Any<'_>>,
        shard: Option<&Any<'_>>,
    ) -> Step {
        if key.is_some() && keys.is_some() {
            return Err(invalid("keys", "key is set too", "pass only one").into());
        }
        let (shared, template) = (self.shared()?, template(key, labels, None, shard)?);
        // An iterator may use this producer, so no lock is held while it runs.
        let mut bulk = filled(shared.ledger.bulk()?, &template, values, keys)?;
        start(values.py(), async move {
            let mut stage = shared.stage.lock().await;
            let pending = stage.client()?.producer.send_bulk(&mut bulk).await?;
            Ok(shared.ledger.add(Progress::QueuedBulk(pending)))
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
        let (py, shared) = (draft.py(), self.shared()?);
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
            let mut stage = shared.stage.lock().await;
            let producer = Arc::clone(&stage.client()?.producer);
            let progress = match expect {
                None => Progress::Queued(draft.into_transaction(&producer).send().await?),
                Some(expect) if will_wait => {
                    let ledger = Arc::clone(&shared.ledger);
                    let mut commit = Box::pin(async move {
                        ledger.watched(draft.into_transaction(&producer).commit_if(expect).await)
                    });
                    // The first poll queues the records, ahead of those of later calls.
                    match poll_now(&mut commit) {
                        Poll::Ready(outcome) => Progress::Done(outcome),
                        Poll::Pending => Progress::Committing(runtime.spawn(commit)),
                    }
                }
                Some(expect) => {
                    Progress::Queued(draft.into_transaction(&producer).send_if(expect).await?)
                }
            };
            Ok(shared.ledger.add(progress))
        })
    }

    /// Waits for all outcomes, and raises the first failure that nobody has seen.
    fn flush(&self, py: Python<'_>) -> Step {
        let shared = self.shared()?;
        start(py, async move {
            shared.stage.lock().await.client()?;
            shared.ledger.flush().await
        })
    }

    /// Like `close`, but leaves the failures to the program's exit.
    fn leave(&self, py: Python<'_>) -> Step {
        let Ok(shared) = self.shared() else {
            return Ok(py.None());
        };
        start(py, async move {
            *shared.stage.lock().await = Stage::Closed;
            shared.ledger.wait_for_outcomes().await;
            Ok(())
        })
    }

    /// Like `flush`, and closes the producer.
    #[pyo3(signature = (timeout=None))]
    fn close(&self, py: Python<'_>, timeout: Option<&Any<'_>>) -> Step {
        let most = timeout.map(|it| seconds("timeout", it)).transpose()?;
        let Ok(shared) = self.shared() else {
            return Ok(py.None());
        };
        match most {
            None => start(py, async move { shared.close().await }),
            // A timer needs the runtime.
            Some(most) => spawn(py, async move { shared.close_within(most).await }),
        }
    }
}

impl Producer {
    fn shared(&self) -> Result<Arc<Shared>, Problem> {
        self.shared.get().cloned()
    }
}

/// Adds a record like `template` for each value.
fn filled(
    mut bulk: Bulk,
    template: &NewRecord,
    values: &Any<'_>,
    keys: Option<&Any<'_>>,
) -> PyResult<Bulk> {
    let uneven = |rule| invalid("keys", rule, "pass one key for each value");
    let mut keys = keys.map(|keys| items("keys", keys)).transpose()?;
    for value in items("values", values)? {
        let value = value?;
        let value = data("an item of values", &value)?;
        let record = RecordRef::from(template).value(&value);
        if bulk.is_empty() {
            let count = values.len().unwrap_or(0);
            bulk = bulk.with_capacity(count.saturating_mul(record.encoded_len()));
        }
        let pushed = match keys.as_mut().map(Iterator::next) {
            None => bulk.push(record),
            Some(Some(key)) => bulk.push(record.key(&data("an item of keys", &key?)?)),
            Some(None) => return Err(uneven("there are fewer keys than values").into()),
        };
        pushed.map_err(|failure| Problem::from(Error::from(failure)))?;
    }
    match keys.and_then(|mut keys| keys.next()).transpose()? {
        Some(_) => Err(uneven("there are more keys than values").into()),
        None => Ok(bulk),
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
        .with(settings.credentials()?, C::credentials)
        .with(settings.text("stream")?, C::stream)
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
