//! Collects the unseen failures of all producers of a process, for `_failures.py` to report.
//!
//! The background thread cannot call Python, so it posts failures on a board. Failures of one
//! producer and kind are summed up there, which keeps the board small.

use crate::call::{Step, start};
use crate::ledger::Ledger;
use crate::problem::{Problem, class_of};
use crate::process::{Local, lock, runtime};
use millrace::Error;
use pyo3::prelude::*;
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, Weak};
use tokio::sync::Notify;

/// By producer and exception class: the first error, and the number of records.
type Posted = BTreeMap<(u64, &'static str), (Arc<Error>, usize)>;

#[derive(Default)]
pub struct Board {
    posted: Mutex<Posted>,
    has_news: Notify,
    ledgers: Mutex<Vec<Weak<Ledger>>>,
    next_id: AtomicU64,
    /// The producers, also dropped ones, with a failure that `flush` or `close` would raise.
    pub failed_producers: AtomicUsize,
}

impl Board {
    pub fn post(&self, producer: u64, error: Arc<Error>, count: usize) {
        let key = (producer, class_of(error.kind()));
        lock(&self.posted).entry(key).or_insert((error, 0)).1 += count;
        self.has_news.notify_one();
    }
}

#[pyclass(frozen, module = "millrace._native")]
pub struct Watch(Local<Arc<Board>>);

#[pymethods]
impl Watch {
    #[new]
    fn new() -> Watch {
        Watch(Local::new(Arc::default()))
    }

    /// Waits until a failure has been posted since the last wait.
    fn wait(&self, py: Python<'_>) -> Step {
        let board = Arc::clone(self.0.get()?);
        start(py, async move {
            board.has_news.notified().await;
            Ok(())
        })
    }

    /// Empties the board. Each item has a producer's id, an exception and a number of records.
    fn take<'py>(&self, py: Python<'py>) -> PyResult<Vec<(u64, Bound<'py, PyAny>, usize)>> {
        let posted = std::mem::take(&mut *lock(&self.0.get()?.posted));
        let item = |((producer, _), (error, count))| {
            Ok((producer, Problem::from(error).exception(py)?, count))
        };
        posted.into_iter().map(item).collect()
    }

    /// Flushes all producers, also those that Python has dropped.
    fn flush(&self, py: Python<'_>) -> Step {
        let runtime = runtime(py)?;
        let flush = |producer: Arc<millrace::Producer>| {
            runtime.spawn(async move { producer.wait_for_outcomes().await })
        };
        let ledgers = self.ledgers()?;
        let producers = ledgers.iter().filter_map(|ledger| ledger.producer());
        let flushes: Vec<_> = producers.map(flush).collect();
        start(py, async move {
            for flush in flushes {
                // The panic hook has reported a panic.
                let _ = flush.await;
            }
            Ok(())
        })
    }

    /// How many records of all producers have no outcome.
    fn held_records(&self) -> PyResult<usize> {
        let ledgers = self.ledgers()?;
        let producers = ledgers.iter().filter_map(|ledger| ledger.producer());
        Ok(producers.map(|producer| producer.held_records()).sum())
    }

    /// Posts the unseen failures of the outcomes that Python still holds.
    fn post_held(&self) -> PyResult<()> {
        self.ledgers()?.iter().for_each(Ledger::post_held);
        Ok(())
    }

    /// Whether a posted failure has not been raised.
    fn has_unraised(&self) -> PyResult<bool> {
        Ok(self.0.get()?.failed_producers.load(Ordering::SeqCst) > 0)
    }

    /// Turns the exit code 0 of this process into 1, after the interpreter has shut down.
    fn fail_exit(&self) {
        crate::process::fail_exit();
    }
}

impl Watch {
    pub fn new_ledger(&self) -> Result<Arc<Ledger>, Problem> {
        let board = self.0.get()?;
        let id = board.next_id.fetch_add(1, Ordering::Relaxed);
        let ledger = Arc::new(Ledger::new(id, Arc::clone(board)));
        let mut ledgers = lock(&board.ledgers);
        ledgers.retain(|ledger| ledger.strong_count() > 0);
        ledgers.push(Arc::downgrade(&ledger));
        Ok(ledger)
    }

    fn ledgers(&self) -> Result<Vec<Arc<Ledger>>, Problem> {
        let ledgers = lock(&self.0.get()?.ledgers);
        Ok(ledgers.iter().filter_map(Weak::upgrade).collect())
    }
}
