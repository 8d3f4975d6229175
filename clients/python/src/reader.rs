//! The reader. `values.rs` has the records that it returns.
//!
//! `fetch` only waits until the session has records, and `__next__` and the `take` methods get them
//! without waiting. So a cancelled read loses no record, and none is kept here.

use crate::arguments::{Any, Settings, With, addresses, number, optional, seconds, text};
use crate::call::{Step, spawn, start};
use crate::problem::{Problem, invalid};
use crate::process::{CLOSED, Local, NOT_CONNECTED, Stage, lock};
use crate::times;
use crate::values::Record;
use millrace::client::consuming::Consuming;
use millrace::client::driver::handle::{Call, Handle};
use millrace::{
    Begin, Bookmark, Epoch, Error, Failure, Notice, Offset, ReadLevel, ReaderConfig, RecordBatch,
    ShardId, Start,
};
use pyo3::prelude::*;
use pyo3::types::{PyBytes, PyDict};
use std::future::poll_fn;
use std::pin::pin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, OnceLock};
use std::task::Poll;
use std::time::Instant;

struct Shared {
    /// No Python code runs while it is locked, so a signal handler cannot wait for it.
    stage: Mutex<Stage<Arc<Handle>>>,
    /// A closed reader still knows its position.
    closed: OnceLock<Arc<Handle>>,
    connecting: tokio::sync::Mutex<()>,
    notices: Arc<Mutex<Vec<Notice>>>,
    is_stopped: AtomicBool,
    /// Each batch needs a `fetch`, where asyncio's other tasks get their turn.
    has_fetched: AtomicBool,
    /// When the last fetch has found the end.
    ended_at: Mutex<Option<Instant>>,
}

impl Shared {
    fn handle(&self) -> Result<Arc<Handle>, Problem> {
        lock(&self.stage).client().cloned()
    }

    async fn fetch(&self, is_receive: bool) -> Result<bool, Problem> {
        let handle = self.handle()?;
        if self.is_stopped.load(Ordering::Relaxed) {
            handle.stopper().stop();
        }
        let mut read = pin!(handle.read(
            Call {
                is_receive,
                goes_on: false
            },
            |_, _| Some(())
        ));
        let ready = poll_fn(|context| match read.as_mut().poll(context) {
            Poll::Pending if !lock(&self.notices).is_empty() => Poll::Ready(Ok(Some(()))),
            polled => polled,
        });
        let ready = ready.await;
        // Another thread may have closed the reader.
        self.handle()?;
        self.has_fetched.store(true, Ordering::Relaxed);
        *lock(&self.ended_at) = matches!(ready, Ok(None)).then(Instant::now);
        Ok(ready?.is_some())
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
        let notices = Arc::<Mutex<Vec<Notice>>>::default();
        let kept = notices.clone();
        Ok(Reader {
            nodes: addresses(nodes)?,
            config: config(shard, &settings)?.on_notice(move |it| lock(&kept).push(it.clone())),
            shard,
            has_cursor: settings.get("cursor").or(settings.get("group")).is_some(),
            shared: Local::new(Arc::new(Shared {
                stage: Mutex::new(Stage::New),
                closed: OnceLock::new(),
                connecting: Default::default(),
                notices,
                is_stopped: AtomicBool::new(false),
                has_fetched: AtomicBool::new(false),
                ended_at: Mutex::default(),
            })),
        })
    }

    /// Returns the number of shards.
    fn connect(&self, py: Python<'_>) -> Step {
        let (shared, nodes, config) = (
            self.shared.get()?.clone(),
            self.nodes.clone(),
            self.config.clone(),
        );
        let shard = self.shard;
        spawn(py, async move {
            let _connecting = shared.connecting.lock().await;
            if !matches!(*lock(&shared.stage), Stage::New) {
                return Ok(shared.handle()?.cluster().leaders.len());
            }
            let handle = Handle::open(nodes, &config, None).await?;
            let shards = handle.cluster().leaders.len();
            // The first read would wait for this shard's leader until its timeout.
            if let Some(shard) = shard.filter(|it| usize::from(*it) >= shards) {
                return Err(Error::from(Failure::NoSuchShard { shard, shards }).into());
            }
            handle.started().await?;
            match &mut *lock(&shared.stage) {
                Stage::Closed => return Err(CLOSED),
                stage => *stage = Stage::Open(Arc::new(handle)),
            }
            Ok(shards)
        })
    }

    /// Waits for records or notices. Returns false at the end.
    fn fetch(&self, py: Python<'_>, is_receive: bool) -> Step {
        let shared = self.shared.get()?.clone();
        start(py, async move { shared.fetch(is_receive).await })
    }

    /// Whether a fetch has found the end within the last millisecond.
    fn has_just_ended(&self) -> PyResult<bool> {
        let ended_at = *lock(&self.shared.get()?.ended_at);
        Ok(ended_at.is_some_and(|at| at.elapsed().as_millis() == 0))
    }

    /// Takes the notices: kind, shard, text and the number of missed records.
    fn notices(&self) -> PyResult<Vec<(&'static str, u16, String, u64)>> {
        let notices = std::mem::take(&mut *lock(&self.shared.get()?.notices));
        let fields = |it: Notice| {
            let missed = if let Notice::Missed(_, records) = it {
                records
            } else {
                0
            };
            (it.kind(), it.shard().0, it.to_string(), missed)
        };
        Ok(notices.into_iter().map(fields).collect())
    }

    fn __iter__(this: Py<Self>) -> Py<Self> {
        this
    }

    /// The next record that has arrived.
    fn __next__(&self, py: Python<'_>) -> PyResult<Option<Record>> {
        let shared = self.shared.get()?;
        let mut stage = lock(&shared.stage);
        let convert = |batch: &RecordBatch, offset, record: millrace::Record<'_>| {
            Record::of(py, batch, offset, record)
        };
        if shared.has_fetched.load(Ordering::Relaxed) {
            shared.has_fetched.store(false, Ordering::Relaxed);
            return Ok(stage.client()?.try_record(convert));
        }
        Ok(stage.client()?.try_record_quickly(convert))
    }

    /// The next records of one batch.
    fn take(&self, py: Python<'_>, max_records: &Any<'_>) -> PyResult<Vec<Record>> {
        Ok(records_of(py, self.take_batch(max_records)?.as_slice()))
    }

    /// Their values.
    fn take_values<'py>(
        &self,
        py: Python<'py>,
        max_records: &Any<'_>,
    ) -> PyResult<Vec<Bound<'py, PyBytes>>> {
        let batch = self.take_batch(max_records)?;
        let records = batch.iter().flat_map(RecordBatch::records);
        Ok(records.map(|(_, it)| PyBytes::new(py, it.value)).collect())
    }

    /// The records of one `receive`.
    fn take_list(&self, py: Python<'_>) -> PyResult<Vec<Record>> {
        let list = self.handle()?.call(|it, now| it.give_list(now, None));
        Ok(records_of(py, list.unwrap_or_default().batches()))
    }

    fn position(&self) -> PyResult<Option<u64>> {
        let given = self.ask(|it| it.given(it.only_shard()?))?;
        Ok(given.flatten().map(|(offset, _)| offset.0))
    }

    fn bookmark(&self) -> PyResult<String> {
        Ok(self
            .ask(Consuming::bookmark)?
            .ok_or(NOT_CONNECTED)?
            .to_string())
    }

    fn done(&self, through: Option<&Record>) -> PyResult<()> {
        let through = through.map(|it| (ShardId(it.shard), Offset(it.offset)));
        Ok(self.handle()?.done(through).map_err(of_a_record)?)
    }

    fn handled(&self, record: &Record) -> PyResult<()> {
        let (shard, offset) = (ShardId(record.shard), Offset(record.offset));
        Ok(self.handle()?.handled(shard, offset).map_err(of_a_record)?)
    }

    fn pause(&self, shard: &Any<'_>, time: &Any<'_>) -> PyResult<()> {
        let (shard, time) = (ShardId(number("shard", shard)?), seconds("seconds", time)?);
        Ok(self.handle()?.pause(shard, time).map_err(Problem::from)?)
    }

    fn rewind(&self) -> PyResult<()> {
        self.handle()?.call(Consuming::rewind);
        Ok(())
    }

    fn stop(&self) {
        if let Ok(shared) = self.shared.get() {
            shared.is_stopped.store(true, Ordering::Relaxed);
            shared.handle().iter().for_each(|it| it.stopper().stop());
        }
    }

    fn commit(&self, py: Python<'_>, record: Option<&Record>) -> Step {
        if !self.has_cursor {
            let fix = "create it with cursor=\"name\"";
            return Err(invalid("commit", "the reader has no cursor", fix).into());
        }
        let handle = self.handle()?;
        let below = record.map(|it| {
            (
                ShardId(it.shard),
                (Offset(it.offset.saturating_add(1)), Epoch(it.epoch)),
            )
        });
        start(py, async move {
            handle.commit(below).await.map_err(of_a_record)
        })
    }

    fn seek(
        &self,
        offset: Option<&Any<'_>>,
        time_us: Option<&Any<'_>>,
        shard: Option<&Any<'_>>,
    ) -> PyResult<()> {
        let Some(shard) = optional("shard", shard)?.or(self.shard).map(ShardId) else {
            return Err(invalid("seek", "each shard has its own offsets", "pass shard").into());
        };
        let time_us = time_us.map(times::of_start).transpose()?;
        let begin = match start_of(optional("offset", offset)?, time_us)? {
            Start::First => Begin::First,
            Start::Offset(offset) => Begin::At(Bookmark::default().with(shard, offset, Epoch(0))),
            Start::Time(time_us) => Begin::Time(time_us),
        };
        Ok(self
            .handle()?
            .seek_shard(shard, &begin)
            .map_err(Problem::from)?)
    }

    fn close(&self, py: Python<'_>) -> Step {
        let Ok(shared) = self.shared.get() else {
            return Ok(py.None());
        };
        let Stage::Open(handle) = std::mem::replace(&mut *lock(&shared.stage), Stage::Closed)
        else {
            return Ok(py.None());
        };
        shared.closed.get_or_init(|| handle.clone());
        start(py, async move { Ok(handle.end(true).await?) })
    }
}

impl Reader {
    fn take_batch(&self, max_records: &Any<'_>) -> PyResult<Option<RecordBatch>> {
        let most: u64 = number("max_records", max_records)?;
        if most == 0 {
            return Err(invalid("max_records", "must not be 0", "pass at least 1").into());
        }
        Ok(self.handle()?.try_batch(most))
    }

    fn handle(&self) -> Result<Arc<Handle>, Problem> {
        self.shared.get()?.handle()
    }

    /// Asks the session, also after `close`. None before it is connected.
    fn ask<V>(&self, ask: impl FnOnce(&Consuming) -> V) -> Result<Option<V>, Problem> {
        let shared = self.shared.get()?;
        let handle = shared
            .handle()
            .ok()
            .or_else(|| shared.closed.get().cloned());
        Ok(handle.map(|it| it.peek(ask)))
    }
}

fn records_of(py: Python<'_>, batches: &[RecordBatch]) -> Vec<Record> {
    let mut records = Vec::new();
    for batch in batches {
        records.extend(
            batch
                .records()
                .map(|(offset, it)| Record::of(py, batch, offset, it)),
        );
    }
    records
}

/// The Rust client's text for a wrong record speaks of offsets.
fn of_a_record(error: Error) -> Problem {
    match error {
        Error::Setting(call, ..) => invalid(
            call,
            "the reader has not returned this record, or `pause` or `rewind` has taken it back",
            "pass one of its own records",
        ),
        error => error.into(),
    }
}

fn begin_of(value: &Any<'_>) -> PyResult<Begin> {
    let fix = "pass \"start\", \"end\", -N for the last N records or a bookmark, or use offset";
    let begin = match value.extract::<i64>() {
        Ok(records) => (records < 0).then(|| Begin::Last(records.unsigned_abs())),
        Err(_) => match text("begin", value)? {
            name if name.eq_ignore_ascii_case("end") => Some(Begin::End),
            last if last.starts_with('-') => last[1..].parse().ok().map(Begin::Last),
            bookmark => bookmark.parse().ok().map(Begin::At),
        },
    };
    Ok(begin.ok_or_else(|| invalid("begin", "it names no start", fix))?)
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
        .with(settings.credentials()?, C::credentials)
        .with(settings.text("stream")?, C::stream)
        .with(settings.text("cursor")?, C::cursor)
        .with(settings.text("group")?, C::group)
        .with(settings.choice("level", &levels)?, |config, set| {
            set(config)
        })
        .with(settings.number("node")?, C::at_node)
        .with(settings.number("origin")?, C::origin)
        .with(settings.number("max_bytes")?, C::max_bytes)
        .with(settings.number("max_records")?, C::max_records)
        .with(settings.seconds("max_idle")?, C::max_idle)
        .with(settings.seconds("timeout")?, C::timeout)
        .with(settings.seconds("connect_timeout")?, C::connect_timeout);
    // The Rust client refuses this too, but its message names Rust's methods.
    let is_confirmed = |level: Any<'_>| level.to_string().eq_ignore_ascii_case("confirmed");
    if settings.get("node").is_some() && settings.get("level").is_some_and(is_confirmed) {
        let rule = "only the leader can confirm a read";
        return Err(invalid("node", rule, "leave node out, or choose another level").into());
    }
    let flags: [(_, Setter); 3] = [
        ("follow", C::follow),
        ("to_current_end", C::to_current_end),
        ("skip_missed", C::skip_missed),
    ];
    for (name, set) in flags {
        if settings.is_set(name)? {
            config = set(config);
        }
    }
    let start = start_of(settings.number("offset")?, settings.time_us()?)?;
    if let Some(begin) = settings.get("begin") {
        if start != Start::First {
            return Err(invalid("begin", "offset or time_us is set too", "pass only one").into());
        }
        config = config.begin(begin_of(&begin)?);
    }
    match (start, settings.number("epoch")?) {
        (Start::Offset(offset), epoch) => Ok(config.resume(offset.0, Epoch(epoch.unwrap_or(0)))),
        (_, Some(_)) => Err(invalid("epoch", "it needs offset", "pass both").into()),
        (Start::Time(time_us), None) => Ok(config.from_time_us(time_us)),
        (Start::First, None) => Ok(config),
    }
}
