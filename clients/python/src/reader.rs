//! The reader. `values.rs` has the records that it returns.
//!
//! `fetch` only fills an inbox, and `__next__` takes a record out without waiting. So a cancelled
//! read loses no record. The inbox notes the last record taken, and `commit` goes no further.

use crate::arguments::{Any, Settings, With, addresses, number, optional};
use crate::call::{Step, spawn, start};
use crate::problem::{Problem, invalid};
use crate::process::{Local, Stage, lock};
use crate::times;
use crate::values::Record;
use millrace::{Epoch, Failure, Offset, ReadLevel, ReaderConfig, RecordBatch, Start};
use pyo3::prelude::*;
use pyo3::types::{PyBytes, PyDict};
use std::future::poll_fn;
use std::pin::pin;
use std::sync::Arc;
use std::task::Poll;
use tokio::sync::{Mutex, MutexGuard, Notify};

#[derive(Default)]
struct Inbox {
    /// The rest of one batch; never empty.
    batch: Option<RecordBatch>,
    /// The offset after the last record that Python got, and that record's epoch.
    position: Option<(Offset, Epoch)>,
}

impl Inbox {
    fn pop<T>(
        &mut self,
        make: impl FnOnce(&RecordBatch, Offset, millrace::Record) -> T,
    ) -> Option<T> {
        let batch = self.batch.as_mut()?;
        let record = batch.pop(make);
        self.position = Some((batch.first(), batch.epoch));
        if batch.first() == batch.end() {
            self.batch = None;
        }
        record
    }
}

struct Shared {
    reads_all: bool,
    stage: Mutex<Stage<millrace::Reader>>,
    inbox: std::sync::Mutex<Inbox>,
    /// Admits one fetch at a time.
    fetching: Mutex<()>,
    /// Asks the fetch to release `stage`.
    interrupt: Notify,
}

impl Shared {
    /// Locks the reader, also while a fetch waits at the end of the log.
    async fn borrow(&self) -> MutexGuard<'_, Stage<millrace::Reader>> {
        let mut stage = pin!(self.stage.lock());
        // Queue for the lock first, so that the fetch cannot get it back before this call.
        poll_fn(|context| {
            let stage = stage.as_mut().poll(context);
            if stage.is_pending() {
                self.interrupt.notify_one();
            }
            stage
        })
        .await
    }

    async fn fetch(&self) -> Result<bool, Problem> {
        let _fetching = self.fetching.lock().await;
        while lock(&self.inbox).batch.is_none() {
            let mut stage = self.stage.lock().await;
            let reader = stage.client()?;
            if self.reads_all {
                // The position belongs to the last batch, and the next one may be of another shard.
                reader.set_returned(lock(&self.inbox).position.take());
            }
            let mut next = pin!(reader.next_batch());
            let mut interrupt = pin!(self.interrupt.notified());
            let next = poll_fn(|context| match next.as_mut().poll(context) {
                Poll::Ready(next) => Poll::Ready(Some(next)),
                Poll::Pending => interrupt.as_mut().poll(context).map(|()| None),
            });
            match next.await.transpose()? {
                Some(Some(batch)) => lock(&self.inbox).batch = Some(batch),
                Some(None) => return Ok(false),
                None => {}
            }
        }
        Ok(true)
    }
}

#[pyclass(frozen, module = "millrace._native")]
pub struct Reader {
    nodes: Vec<String>,
    config: ReaderConfig,
    /// None for all shards.
    shard: Option<u16>,
    has_cursor: bool,
    shared: Local<Arc<Shared>>,
}

#[pymethods]
impl Reader {
    #[new]
    #[pyo3(signature = (nodes, shard, **settings))]
    fn new(
        nodes: &Any<'_>,
        shard: Option<&Any<'_>>,
        settings: Option<&Bound<'_, PyDict>>,
    ) -> PyResult<Reader> {
        let (shard, settings) = (optional("shard", shard)?, Settings(settings));
        Ok(Reader {
            nodes: addresses(nodes)?,
            config: config(shard, &settings)?,
            shard,
            has_cursor: settings.get("cursor").or(settings.get("group")).is_some(),
            shared: Local::new(Arc::new(Shared {
                reads_all: shard.is_none(),
                stage: Mutex::new(Stage::New),
                inbox: Default::default(),
                fetching: Mutex::new(()),
                interrupt: Notify::new(),
            })),
        })
    }

    /// Returns the number of shards.
    fn connect(&self, py: Python<'_>) -> Step {
        let (shared, nodes, config) = (self.shared()?, self.nodes.clone(), self.config.clone());
        let shard = self.shard;
        spawn(py, async move {
            let connect = async {
                let reader = millrace::Reader::connect(nodes, &config).await?;
                let shards = reader.cluster().leaders.len();
                // The first read would wait for this shard's leader until its timeout.
                if let Some(shard) = shard.filter(|it| usize::from(*it) >= shards) {
                    return Err(Failure::NoSuchShard { shard, shards }.into());
                }
                lock(&shared.inbox).position = reader.position();
                Ok(reader)
            };
            let mut stage = shared.borrow().await;
            Ok(stage.connect(connect).await?.cluster().leaders.len())
        })
    }

    /// Waits until the inbox has a record. Returns false at the end of the log.
    fn fetch(&self, py: Python<'_>) -> Step {
        let shared = self.shared()?;
        start(py, async move { shared.fetch().await })
    }

    fn __iter__(this: Py<Self>) -> Py<Self> {
        this
    }

    /// The next record of the inbox.
    fn __next__(&self, py: Python<'_>) -> PyResult<Option<Record>> {
        let mut inbox = lock(&self.shared.get()?.inbox);
        Ok(inbox.pop(|batch, offset, record| Record::of(py, batch, offset, record)))
    }

    /// The next records of the inbox.
    fn take(&self, py: Python<'_>, max_records: &Any<'_>) -> PyResult<Vec<Record>> {
        self.take_as(max_records, |batch, offset, record| {
            Record::of(py, batch, offset, record)
        })
    }

    /// The values of the next records of the inbox.
    fn take_values<'py>(
        &self,
        py: Python<'py>,
        max_records: &Any<'_>,
    ) -> PyResult<Vec<Bound<'py, PyBytes>>> {
        self.take_as(max_records, |_, _, record| PyBytes::new(py, record.value))
    }

    fn position(&self) -> PyResult<Option<u64>> {
        let position = lock(&self.shared.get()?.inbox).position;
        Ok(self.shard.and(position).map(|(offset, _)| offset.0))
    }

    fn commit(&self, py: Python<'_>, record: Option<&Record>) -> Step {
        if !self.has_cursor {
            let fix = "create it with cursor=\"name\"";
            return Err(invalid("commit", "the reader has no cursor", fix).into());
        }
        let shared = self.shared()?;
        let Some(shard) = self.shard else {
            if record.is_some() {
                let rule = "a reader of all shards commits all that it has returned";
                return Err(invalid("commit", rule, "pass no record").into());
            }
            return start(py, async move {
                let mut stage = shared.borrow().await;
                let reader = stage.client()?;
                reader.set_returned(lock(&shared.inbox).position);
                Ok(reader.commit().await?)
            });
        };
        let mut position = lock(&shared.inbox).position;
        if let Some(record) = record {
            if record.shard != shard || position.is_none_or(|(end, _)| record.offset >= end.0) {
                let rule = "the reader has not returned this record";
                return Err(invalid("commit", rule, "pass one of its own records").into());
            }
            position = Some((Offset(record.offset + 1), Epoch(record.epoch)));
        }
        start(py, async move {
            let mut stage = shared.borrow().await;
            let reader = stage.client()?;
            if let Some((offset, epoch)) = position {
                reader.commit_at(offset, epoch).await?;
            }
            Ok(())
        })
    }

    fn seek(&self, py: Python<'_>, offset: Option<&Any<'_>>, time_us: Option<&Any<'_>>) -> Step {
        if self.shard.is_none() {
            let fix = "use a reader of one shard, or Cursors.set";
            return Err(invalid("seek", "each shard has its own offsets", fix).into());
        }
        let time_us = time_us.map(times::of_start).transpose()?;
        let to = start_of(optional("offset", offset)?, time_us)?;
        let shared = self.shared()?;
        start(py, async move {
            let mut stage = shared.borrow().await;
            stage.client()?.seek(to);
            *lock(&shared.inbox) = Inbox::default();
            Ok(())
        })
    }

    fn close(&self, py: Python<'_>) -> Step {
        let Ok(shared) = self.shared() else {
            return Ok(py.None());
        };
        start(py, async move {
            let mut stage = shared.borrow().await;
            if let Ok(reader) = stage.client() {
                reader.leave().await;
            }
            *stage = Stage::Closed;
            lock(&shared.inbox).batch = None;
            Ok(())
        })
    }
}

impl Reader {
    fn take_as<T>(
        &self,
        max_records: &Any<'_>,
        make: impl Fn(&RecordBatch, Offset, millrace::Record) -> T,
    ) -> PyResult<Vec<T>> {
        let most: u64 = number("max_records", max_records)?;
        if most == 0 {
            return Err(invalid("max_records", "must not be 0", "pass at least 1").into());
        }
        let mut inbox = lock(&self.shared.get()?.inbox);
        let left = inbox.batch.as_ref().map(|it| it.end().0 - it.first().0);
        let all = 0..most.min(left.unwrap_or(0)) as usize;
        Ok(all
            .map(|_| inbox.pop(&make).expect("it is there"))
            .collect())
    }

    fn shared(&self) -> Result<Arc<Shared>, Problem> {
        self.shared.get().cloned()
    }
}

fn start_of(offset: Option<u64>, time_us: Option<u64>) -> Result<Start, Problem> {
    match (offset, time_us) {
        (None, None) => Ok(Start::First),
        (Some(offset), None) => Ok(Start::Offset(Offset(offset))),
        (None, Some(time_us)) => Ok(Start::Time(time_us)),
        _ => Err(invalid("offset", "time_us is set too", "pass only one")),
    }
}

fn config(shard: Option<u16>, settings: &Settings<'_, '_>) -> PyResult<ReaderConfig> {
    use ReaderConfig as C;
    type Setter = fn(C) -> C;
    let levels: [(_, Setter); 3] = [
        ("committed", |config| config.level(ReadLevel::Committed)),
        ("confirmed", C::confirmed),
        ("local", |config| config.level(ReadLevel::Local)),
    ];
    if settings.get("cursor").and(settings.get("group")).is_some() {
        return Err(invalid("group", "cursor is set too", "pass only one").into());
    }
    let mut config = shard
        .map_or_else(C::all, C::new)
        .credentials(settings.credentials()?)
        .with(settings.text("stream")?, C::stream)
        .with(settings.text("cursor")?, C::cursor)
        .with(settings.text("group")?, C::group)
        .with(settings.choice("level", &levels)?, |config, set| {
            set(config)
        })
        .with(settings.number("node")?, C::at_node)
        .with(settings.number("origin")?, C::origin)
        .with(settings.number("max_bytes")?, C::max_bytes)
        .with(settings.seconds("timeout")?, C::timeout)
        .with(settings.seconds("connect_timeout")?, C::connect_timeout);
    // The Rust client refuses this too, but its message names Rust's methods.
    let is_confirmed = |level: Any<'_>| level.to_string().eq_ignore_ascii_case("confirmed");
    if settings.get("node").is_some() && settings.get("level").is_some_and(is_confirmed) {
        let rule = "only the leader can confirm a read";
        return Err(invalid("node", rule, "leave node out, or choose another level").into());
    }
    if settings.is_set("follow")? {
        config = config.follow();
    }
    let start = start_of(settings.number("offset")?, settings.time_us()?)?;
    match (start, settings.number("epoch")?) {
        (Start::Offset(offset), epoch) => Ok(config.resume(offset.0, Epoch(epoch.unwrap_or(0)))),
        (_, Some(_)) => Err(invalid("epoch", "it needs offset", "pass both").into()),
        (Start::Time(time_us), None) => Ok(config.from_time_us(time_us)),
        (Start::First, None) => Ok(config),
    }
}
