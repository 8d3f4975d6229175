//! The native half of `Streams`.

use crate::arguments::{Any, Settings, With, addresses, number, text};
use crate::call::{Step, spawn, start};
use crate::process::{Local, Stage};
use millrace::{Retention, StreamInfo, StreamsConfig};
use pyo3::prelude::*;
use pyo3::types::PyDict;
use std::sync::Arc;
use tokio::sync::Mutex;

/// The fields of Python's `Stream`, in order.
type Fields = (String, u16, Option<u64>, Option<u64>, bool, bool, bool);

fn fields(it: StreamInfo) -> Fields {
    let age_s = it.retention_age.map(|age| age.as_secs());
    (
        it.name,
        it.shards,
        it.retention_bytes,
        age_s,
        it.has_own_retention,
        it.is_deleting,
        it.is_compacted,
    )
}

#[pyclass(frozen, module = "millrace._native")]
pub struct Streams {
    nodes: Vec<String>,
    config: StreamsConfig,
    stage: Local<Arc<Mutex<Stage<millrace::Streams>>>>,
}

#[pymethods]
impl Streams {
    #[new]
    #[pyo3(signature = (nodes, **settings))]
    fn new(nodes: &Any<'_>, settings: Option<&Bound<'_, PyDict>>) -> PyResult<Streams> {
        let settings = Settings(settings);
        let config = StreamsConfig::new()
            .with(settings.credentials()?, StreamsConfig::credentials)
            .with(settings.seconds("timeout")?, StreamsConfig::timeout)
            .with(
                settings.seconds("connect_timeout")?,
                StreamsConfig::connect_timeout,
            );
        let stage = Local::new(Arc::new(Mutex::new(Stage::New)));
        Ok(Streams {
            nodes: addresses(nodes)?,
            config,
            stage,
        })
    }

    /// Returns the size of the pool.
    fn connect(&self, py: Python<'_>) -> Step {
        let stage = Arc::clone(self.stage.get()?);
        let (nodes, config) = (self.nodes.clone(), self.config.clone());
        spawn(py, async move {
            let connect = millrace::Streams::connect(nodes, &config);
            Ok(stage.lock().await.connect(connect).await?.pool_size())
        })
    }

    fn list(&self, py: Python<'_>) -> Step {
        self.request(py, |streams| async move {
            Ok(Vec::from_iter(
                streams.list().await?.into_iter().map(fields),
            ))
        })
    }

    #[pyo3(signature = (name, shards, **limits))]
    fn create(&self, name: &Any<'_>, shards: &Any<'_>, limits: Option<&Bound<'_, PyDict>>) -> Step {
        let (py, shards) = (name.py(), number("shards", shards)?);
        let (name, limits) = (text("name", name)?, retention(&Settings(limits))?);
        self.request(py, move |it| async move {
            it.create(&name, shards, limits).await.map(fields)
        })
    }

    #[pyo3(signature = (name, **limits))]
    fn set(&self, py: Python<'_>, name: &Any<'_>, limits: Option<&Bound<'_, PyDict>>) -> Step {
        let (name, limits) = (text("name", name)?, retention(&Settings(limits))?);
        self.request(py, move |it| async move {
            it.set(&name, limits).await.map(fields)
        })
    }

    fn grow(&self, py: Python<'_>, name: &Any<'_>, shards: &Any<'_>) -> Step {
        let (name, shards) = (text("name", name)?, number("shards", shards)?);
        self.request(py, move |it| async move {
            it.grow(&name, shards).await.map(fields)
        })
    }

    fn delete(&self, py: Python<'_>, name: &Any<'_>) -> Step {
        let name = text("name", name)?;
        self.request(py, |it| async move { it.delete(&name).await })
    }

    fn close(&self, py: Python<'_>) -> Step {
        let Ok(stage) = self.stage.get().cloned() else {
            return Ok(py.None());
        };
        start(py, async move {
            *stage.lock().await = Stage::Closed;
            Ok(())
        })
    }
}

impl Streams {
    fn request<T, F>(
        &self,
        py: Python<'_>,
        ask: impl FnOnce(millrace::Streams) -> F + Send + 'static,
    ) -> Step
    where
        T: for<'py> IntoPyObject<'py> + Send + 'static,
        F: Future<Output = millrace::Result<T>> + Send,
    {
        let stage = Arc::clone(self.stage.get()?);
        spawn(py, async move {
            let streams = stage.lock().await.client()?.clone();
            Ok(ask(streams).await?)
        })
    }
}

/// A limit that is `None` is not named, and the text "none" removes it.
fn retention(limits: &Settings<'_, '_>) -> PyResult<Retention> {
    let is_removed = |name| {
        limits
            .get(name)
            .is_some_and(|it| it.eq("none").unwrap_or(false))
    };
    let (bytes, age, mut all) = ("retention_bytes", "retention_age", Retention::new());
    if is_removed(bytes) {
        all = all.bytes(None);
    } else if let Some(bytes) = limits.number::<u64>(bytes)? {
        all = all.bytes(bytes);
    }
    if is_removed(age) {
        all = all.age(None);
    } else if let Some(age) = limits.seconds(age)? {
        all = all.age(age);
    }
    if limits.is_set("compact")? {
        all = all.compacted();
    }
    Ok(all)
}
