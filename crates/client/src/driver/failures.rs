//! Reports the failures of a producer that the application would not see otherwise.
//!
//! A failed record is reported once: by its `Pending`, or else to the producer's handler when that
//! `Pending` is dropped. The default handler writes to standard error. The next `flush` or
//! `close` fails too, so that the program cannot miss it.

use super::error::{Error, ErrorKind};
use crate::Failure;
use millrace_wire::limits::FAILURE_LINE_EVERY_US;
use std::fmt;
use std::io::{self, Write};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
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

/// The failed records that no `Pending` has returned: for each kind of error, the first failure
/// and the number of records.
#[derive(Default)]
pub(super) struct Unreturned(Mutex<Vec<(Failure, u64)>>);

impl Unreturned {
    pub(super) fn add(&self, failure: &Failure, records: u32) {
        let mut kinds = self.kinds();
        match kinds.iter_mut().find(|it| is_same_kind(&it.0, failure)) {
            Some((_, count)) => *count += u64::from(records),
            None => kinds.push((failure.clone(), records.into())),
        }
    }

    #[cold]
    pub(super) fn remove(&self, failure: &Failure, records: u32) {
        self.kinds().retain_mut(|(first, count)| {
            if is_same_kind(first, failure) {
                *count -= u64::from(records);
            }
            *count > 0
        });
    }

    pub(super) fn first(&self) -> Option<Failure> {
        self.kinds().first().map(|(failure, _)| failure.clone())
    }

    fn kinds(&self) -> MutexGuard<'_, Vec<(Failure, u64)>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

fn is_same_kind(one: &Failure, other: &Failure) -> bool {
    ErrorKind::of_failure(one) == ErrorKind::of_failure(other)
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
