//! Lists, sets and deletes cursors. A reader's own cursor is in `reader.rs`.

use crate::arguments::{Any, Settings, With, addresses, number, text};
use crate::call::{Step, spawn, start};
use crate::problem::{Problem, invalid};
use crate::process::{Local, Stage};
use crate::values::Cursor;
use millrace::{CursorSetting, CursorsConfig, Epoch};
use pyo3::prelude::*;
use pyo3::types::{PyDict, PyString};
use std::sync::Arc;
use tokio::sync::Mutex;

#[pyclass(frozen, module = "millrace._native")]
pub struct Cursors {
    nodes: Vec<String>,
    config: CursorsConfig,
    stage: Local<Arc<Mutex<Stage<millrace::Cursors>>>>,
}

#[pymethods]
impl Cursors {
    #[new]
    #[pyo3(signature = (nodes, **settings))]
    fn new(nodes: &Any<'_>, settings: Option<&Bound<'_, PyDict>>) -> PyResult<Cursors> {
        use CursorsConfig as C;
        let settings = Settings(settings);
        Ok(Cursors {
            nodes: addresses(nodes)?,
            config: C::new()
                .with(settings.credentials()?, C::credentials)
                .with(settings.text("stream")?, C::stream)
                .with(settings.number("origin")?, C::origin)
                .with(settings.seconds("timeout")?, C::timeout)
                .with(settings.seconds("connect_timeout")?, C::connect_timeout),
            stage: Local::new(Arc::new(Mutex::new(Stage::New))),
        })
    }

    /// Returns the number of shards.
    fn connect(&self, py: Python<'_>) -> Step {
        let stage = Arc::clone(self.stage.get()?);
        let (nodes, config) = (self.nodes.clone(), self.config.clone());
        spawn(py, async move {
            let connect = millrace::Cursors::connect(nodes, &config);
            let mut stage = stage.lock().await;
            Ok(stage.connect(connect).await?.cluster().leaders.len())
        })
    }

    fn list(&self, shard: &Any<'_>) -> Step {
        self.request(shard, |cursors, shard| async move {
            let all = cursors.list(shard).await?;
            Ok(Vec::from_iter(all.into_iter().map(Cursor::from)))
        })
    }

    fn get(&self, shard: &Any<'_>, name: &Any<'_>) -> Step {
        let name = text("name", name)?;
        self.request(shard, |cursors, shard| async move {
            cursors.get(shard, &name).await.map(Cursor::from)
        })
    }

    #[pyo3(signature = (shard, name, **settings))]
    fn set(&self, shard: &Any<'_>, name: &Any<'_>, settings: Option<&Bound<'_, PyDict>>) -> Step {
        let (name, to) = (text("name", name)?, setting(&Settings(settings))?);
        self.request(shard, move |cursors, shard| async move {
            cursors.set(shard, &name, to).await.map(Cursor::from)
        })
    }

    fn delete(&self, shard: &Any<'_>, name: &Any<'_>) -> Step {
        let name = text("name", name)?;
        self.request(shard, |cursors, shard| async move {
            cursors.delete(shard, &name).await
        })
    }

    #[pyo3(signature = (shard, **settings))]
    fn offsets(&self, shard: &Any<'_>, settings: Option<&Bound<'_, PyDict>>) -> Step {
        let levels = [("committed", false), ("confirmed", true)];
        let is_confirmed = Settings(settings).choice("level", &levels)? == Some(true);
        self.request(shard, move |cursors, shard| async move {
            let offsets = if is_confirmed {
                cursors.confirmed_offsets(shard).await
            } else {
                cursors.offsets(shard).await
            };
            offsets.map(|it| (it.start, it.end))
        })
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

impl Cursors {
    fn request<T, F>(
        &self,
        shard: &Any<'_>,
        request: impl FnOnce(millrace::Cursors, u16) -> F + Send + 'static,
    ) -> Step
    where
        T: for<'py> IntoPyObject<'py> + Send + 'static,
        F: Future<Output = millrace::Result<T>> + Send,
    {
        let (py, shard) = (shard.py(), number("shard", shard)?);
        let stage = Arc::clone(self.stage.get()?);
        start(py, async move {
            let cursors = stage.lock().await.client()?.clone();
            request(cursors, shard).await.map_err(Problem::from)
        })
    }
}

fn setting(settings: &Settings<'_, '_>) -> PyResult<CursorSetting> {
    let epoch = settings.number("epoch")?.map(Epoch);
    let to = match (settings.get("offset"), settings.time_us()?) {
        (Some(offset), None) if !offset.is_instance_of::<PyString>() => Some(
            CursorSetting::offset(number("offset", &offset)?).with(epoch, CursorSetting::epoch),
        ),
        _ if epoch.is_some() => {
            return Err(invalid("epoch", "it needs an int as offset", "pass both").into());
        }
        (Some(_), None) => {
            let ends = [
                ("start", CursorSetting::start()),
                ("end", CursorSetting::end()),
            ];
            settings.choice("offset", &ends)?
        }
        (None, Some(time_us)) => Some(CursorSetting::time_us(time_us)),
        _ => None,
    };
    let to = to.ok_or_else(|| invalid("set", "it needs offset or time_us", "pass exactly one"))?;
    match (settings.seconds("trim_after")?, settings.is_set("no_trim")?) {
        (Some(_), true) => Err(invalid("trim_after", "no_trim is set too", "pass only one").into()),
        (None, true) => Ok(to.no_trim()),
        (age, false) => Ok(to.with(age, CursorSetting::trim_after)),
    }
}
