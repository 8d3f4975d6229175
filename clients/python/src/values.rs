//! The values that clients return: records, acks and cursors.
//!
//! They are immutable. Python code can construct, compare, hash and pickle them, as unit tests and
//! process pools need.

use crate::arguments::{Any, bytes, label_pairs, number, optional, text};
use millrace::{Offset, RecordBatch};
use pyo3::prelude::*;
use pyo3::sync::PyOnceLock;
use pyo3::types::{PyBytes, PyDict, PyTuple, PyType};
use std::collections::BTreeMap;
use std::hash::{DefaultHasher, Hash, Hasher};

/// The result of `__reduce__`.
pub type Reduced<'py> = PyResult<Bound<'py, PyTuple>>;

/// Tells `pickle` and `copy` to call the class of `this` with these keywords.
pub fn reduce<'py>(this: &Any<'py>, keywords: Bound<'py, PyDict>) -> Reduced<'py> {
    let py = this.py();
    let construct = py.import("copyreg")?.getattr("__newobj_ex__")?;
    (construct, (this.get_type(), PyTuple::empty(py), keywords)).into_pyobject(py)
}

/// [`reduce`] for a class whose keywords are its attributes. `names` is separated by spaces.
fn reduce_attributes<'py>(this: &Any<'py>, names: &str) -> Reduced<'py> {
    let keywords = PyDict::new(this.py());
    for name in names.split(' ') {
        keywords.set_item(name, this.getattr(name)?)?;
    }
    reduce(this, keywords)
}

/// Confirms that a record is in the log and has reached the producer's ack level.
#[pyclass(frozen, get_all, eq, hash, module = "millrace")]
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
pub struct Ack {
    shard: u16,
    offset: u64,
}

#[pymethods]
impl Ack {
    #[new]
    fn new(shard: &Any<'_>, offset: &Any<'_>) -> PyResult<Ack> {
        let (shard, offset) = (number("shard", shard)?, number("offset", offset)?);
        Ok(Ack { shard, offset })
    }

    fn __reduce__<'py>(this: &Bound<'py, Self>) -> Reduced<'py> {
        reduce_attributes(this, "shard offset")
    }

    fn __repr__(&self) -> String {
        format!("Ack(shard={}, offset={})", self.shard, self.offset)
    }
}

impl From<millrace::Ack> for Ack {
    fn from(ack: millrace::Ack) -> Ack {
        let (shard, offset) = (ack.shard.0, ack.offset.0);
        Ack { shard, offset }
    }
}

/// One record as read.
#[pyclass(frozen, module = "millrace")]
pub struct Record {
    #[pyo3(get)]
    pub shard: u16,
    #[pyo3(get)]
    pub offset: u64,
    /// Epoch of the leader that accepted the record.
    #[pyo3(get)]
    pub epoch: u32,
    /// Record time, microseconds since the Unix epoch.
    #[pyo3(get)]
    timestamp_us: u64,
    /// Whether this only changes the labels of the earlier record with the same key and time.
    #[pyo3(get)]
    is_update: bool,
    #[pyo3(get)]
    value: Py<PyBytes>,
    key: Vec<u8>,
    labels: Vec<(Vec<u8>, Vec<u8>)>,
}

#[pymethods]
impl Record {
    #[new]
    #[pyo3(signature = (
        value, *, key=None, labels=None, shard=None, offset=None, epoch=None, timestamp_us=None,
        is_update=false
    ))]
    #[allow(clippy::too_many_arguments, reason = "one keyword for each attribute")]
    fn new(
        value: &Any<'_>,
        key: Option<&Any<'_>>,
        labels: Option<&Any<'_>>,
        shard: Option<&Any<'_>>,
        offset: Option<&Any<'_>>,
        epoch: Option<&Any<'_>>,
        timestamp_us: Option<&Any<'_>>,
        is_update: bool,
    ) -> PyResult<Record> {
        Ok(Record {
            shard: or_zero("shard", shard)?,
            offset: or_zero("offset", offset)?,
            epoch: or_zero("epoch", epoch)?,
            timestamp_us: or_zero("timestamp_us", timestamp_us)?,
            is_update,
            value: PyBytes::new(value.py(), &bytes("value", value)?).unbind(),
            key: key.map_or(Ok(Vec::new()), |key| bytes("key", key))?,
            labels: labels.map_or(Ok(Vec::new()), label_pairs)?,
        })
    }

    /// Empty if the record has no key.
    #[getter]
    fn key(&self) -> &[u8] {
        &self.key
    }

    /// Whether it deletes its key from a compacted stream.
    #[getter]
    fn is_delete(&self, py: Python<'_>) -> bool {
        let last = self.labels.last().map(|it| (&it.0[..], &it.1[..]));
        millrace::wire::form::is_delete(&self.key, last, self.value.as_bytes(py))
    }

    /// A new dict of bytes, which also finds a name that is given as a str.
    #[getter]
    fn labels<'py>(&self, py: Python<'py>) -> PyResult<Bound<'py, PyDict>> {
        static LABELS: PyOnceLock<Py<PyType>> = PyOnceLock::new();
        let class = LABELS.import(py, "millrace._labels", "Labels")?;
        let labels = class.call0()?.cast_into::<PyDict>()?;
        for (name, value) in &self.labels {
            labels.set_item(name, value)?;
        }
        Ok(labels)
    }

    fn __eq__(&self, other: &Record, py: Python<'_>) -> bool {
        self.content(py) == other.content(py)
    }

    fn __hash__(&self, py: Python<'_>) -> u64 {
        let mut hasher = DefaultHasher::new();
        self.content(py).hash(&mut hasher);
        hasher.finish()
    }

    fn __reduce__<'py>(this: &Bound<'py, Self>) -> Reduced<'py> {
        let names = "value key labels shard offset epoch timestamp_us is_update";
        reduce_attributes(this, names)
    }

    fn __repr__(&self, py: Python<'_>) -> String {
        let Record { shard, offset, .. } = self;
        let (key, value) = (PyBytes::new(py, &self.key), self.value.bind(py));
        format!("Record(shard={shard}, offset={offset}, key={key:?}, value={value:?})")
    }
}

impl Record {
    pub fn of(py: Python<'_>, batch: &RecordBatch, at: Offset, read: millrace::Record) -> Record {
        Record {
            shard: batch.shard.0,
            offset: at.0,
            epoch: batch.epoch.0,
            timestamp_us: read.timestamp,
            is_update: batch.is_update(),
            value: PyBytes::new(py, read.value).unbind(),
            key: read.key.to_vec(),
            labels: Vec::from_iter(read.labels().map(|(name, it)| (name.into(), it.into()))),
        }
    }

    /// All attributes. As in a dict, the order of the labels does not count.
    fn content<'a>(&'a self, py: Python<'a>) -> impl Eq + Hash {
        let labels = BTreeMap::from_iter(self.labels.iter().map(|(name, value)| (name, value)));
        let place = (self.shard, self.offset, self.epoch, self.timestamp_us);
        let value = self.value.as_bytes(py);
        (place, self.is_update, &self.key, labels, value)
    }
}

/// A name with the next offset to read in one shard.
#[pyclass(frozen, get_all, eq, hash, module = "millrace")]
#[derive(PartialEq, Eq, Hash)]
pub struct Cursor {
    name: String,
    shard: u16,
    /// The next record to read.
    offset: u64,
    /// Epoch of the record before `offset`; 0 if that is not known.
    epoch: u32,
    /// Committed records from `offset` on, including missed ones.
    lag: u64,
    /// Records from `offset` on that retention has removed.
    missed: u64,
    /// When `offset` last changed, microseconds since the Unix epoch.
    moved_us: u64,
    /// The age of the cursor's mark in seconds, if it has one.
    trim_after: Option<u64>,
}

#[pymethods]
impl Cursor {
    #[new]
    #[pyo3(signature = (
        name, *, shard=None, offset=None, epoch=None, lag=None, missed=None, moved_us=None,
        trim_after=None
    ))]
    #[allow(clippy::too_many_arguments, reason = "one keyword for each attribute")]
    fn new(
        name: &Any<'_>,
        shard: Option<&Any<'_>>,
        offset: Option<&Any<'_>>,
        epoch: Option<&Any<'_>>,
        lag: Option<&Any<'_>>,
        missed: Option<&Any<'_>>,
        moved_us: Option<&Any<'_>>,
        trim_after: Option<&Any<'_>>,
    ) -> PyResult<Cursor> {
        Ok(Cursor {
            name: text("name", name)?,
            shard: or_zero("shard", shard)?,
            offset: or_zero("offset", offset)?,
            epoch: or_zero("epoch", epoch)?,
            lag: or_zero("lag", lag)?,
            missed: or_zero("missed", missed)?,
            moved_us: or_zero("moved_us", moved_us)?,
            trim_after: optional("trim_after", trim_after)?,
        })
    }

    fn __reduce__<'py>(this: &Bound<'py, Self>) -> Reduced<'py> {
        let names = "name shard offset epoch lag missed moved_us trim_after";
        reduce_attributes(this, names)
    }

    fn __repr__(&self) -> String {
        format!(
            "Cursor(name='{}', shard={}, offset={}, lag={})",
            self.name, self.shard, self.offset, self.lag
        )
    }
}

impl From<millrace::Cursor> for Cursor {
    fn from(cursor: millrace::Cursor) -> Cursor {
        Cursor {
            name: cursor.name,
            shard: cursor.shard.0,
            offset: cursor.offset.0,
            epoch: cursor.epoch.0,
            lag: cursor.lag,
            missed: cursor.missed,
            moved_us: cursor.moved_us,
            trim_after: cursor.trim_after.map(|age| age.as_secs()),
        }
    }
}

fn or_zero<T: TryFrom<u64> + Default>(name: &str, value: Option<&Any<'_>>) -> PyResult<T> {
    Ok(optional(name, value)?.unwrap_or_default())
}
