//! Reports the failures of a producer that the application would not see otherwise.
//!
//! A failed record is reported once: by its `Pending`, or else to the producer's handler when that
//! `Pending` is dropped. The default handler writes to standard error.

use super::error::Error;
use crate::Failure;
use millrace_wire::limits::FAILURE_LINE_EVERY_US;
use std::fmt;
use std::io::{self, Write};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

type Callback = dyn Fn(Error, usize) + Send + Sync;

/// Takes an error and the number of records that it concerns.
pub(super) struct Handler(AssertUnwindSafe<Arc<Callback>>);

impl Handler {
    pub(super) fn new(callback: impl Fn(Error, usize) + Send + Sync + 'static) -> Handler {
        Handler(AssertUnwindSafe(Arc::new(callback)))
    }

    pub(super) fn report(&self, failure: &Failure, count: usize) {
        // A panic must not end the task that serves the producer. The panic hook has reported it.
        let _ = catch_unwind(AssertUnwindSafe(|| (self.0)(failure.clone().into(), count)));
    }
}

impl Clone for Handler {
    fn clone(&self) -> Handler {
        Handler(AssertUnwindSafe(Arc::clone(&self.0)))
    }
}

impl Default for Handler {
    fn default() -> Handler {
        let lines = Mutex::new(Lines::default());
        Handler::new(move |error, count| {
            let mut lines = lines.lock().unwrap_or_else(PoisonError::into_inner);
            lines.add(error, count);
        })
    }
}

impl fmt::Debug for Handler {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Handler").finish_non_exhaustive()
    }
}

/// Writes failures to standard error: the first at once, then a sum now and then and at the end.
#[derive(Default)]
struct Lines {
    written_at: Option<Instant>,
    /// The first error since the last line, and the number of all failed records since then.
    unwritten: Option<(Error, usize)>,
}

impl Lines {
    fn add(&mut self, error: Error, count: usize) {
        self.unwritten.get_or_insert((error, 0)).1 += count;
        let every = Duration::from_micros(FAILURE_LINE_EVERY_US);
        if self.written_at.is_none_or(|at| at.elapsed() >= every) {
            self.write();
        }
    }

    fn write(&mut self) {
        let Some((error, count)) = self.unwritten.take() else {
            return;
        };
        self.written_at = Some(Instant::now());
        let records = if count == 1 { "record" } else { "records" };
        // `eprintln` would panic if standard error is closed.
        let _ = writeln!(
            io::stderr(),
            "millrace: no acknowledgement for {count} {records}: {error} (To get such errors in \
             the program, wait for each Pending, or set on_failure and end with finish.)"
        );
    }
}

impl Drop for Lines {
    fn drop(&mut self) {
        self.write();
    }
}
