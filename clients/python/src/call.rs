//! Runs futures for Python, and lets a thread or an event loop wait for them.
//!
//! A future is polled once on the caller's thread, which is enough for most sends and reads.
//! Otherwise it moves to the background thread, and Python gets a [`Call`]. So a future makes
//! progress even while its caller runs a signal handler. Its output becomes a Python object only
//! on the thread that collects it.

use crate::problem::Problem;
use crate::process::{Local, lock, runtime};
use pyo3::IntoPyObjectExt;
use pyo3::exceptions::PyRuntimeError;
use pyo3::prelude::*;
use std::io::{Read, Write};
use std::os::fd::{AsRawFd, RawFd};
use std::os::unix::net::UnixStream;
use std::pin::Pin;
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll, Wake, Waker};
use std::thread::{self, Thread};
use std::time::Duration;
use tokio::task::{JoinError, JoinHandle};

/// The result of a method, or a [`Call`] that will have it.
pub type Step = PyResult<Py<PyAny>>;

type Output = Box<dyn FnOnce(Python<'_>) -> Step + Send>;

/// Polls a future without asking for a wake-up.
pub fn poll_now<F: Future + Unpin>(future: &mut F) -> Poll<F::Output> {
    Pin::new(future).poll(&mut Context::from_waker(Waker::noop()))
}

/// Starts a future on this thread.
pub fn start<T, F>(py: Python<'_>, future: F) -> Step
where
    T: for<'py> IntoPyObject<'py> + Send + 'static,
    F: Future<Output = Result<T, Problem>> + Send + 'static,
{
    let mut future = Box::pin(future);
    match poll_now(&mut future) {
        Poll::Ready(output) => output?.into_py_any(py),
        Poll::Pending => spawn(py, future),
    }
}

/// Starts a future on the background thread.
///
/// Connecting must start there. It needs the runtime, and it draws an id from the random state of
/// its thread, which a forked child shares with its parent.
pub fn spawn<T, F>(py: Python<'_>, future: F) -> Step
where
    T: for<'py> IntoPyObject<'py> + Send + 'static,
    F: Future<Output = Result<T, Problem>> + Send + 'static,
{
    let task = runtime(py)?.spawn(async move {
        let output = future.await;
        Box::new(move |py: Python<'_>| output?.into_py_any(py)) as Output
    });
    Call(Local::new(Mutex::new(task))).into_py_any(py)
}

/// A future on the background thread. `wait` and `poll` return its result once, and until then the
/// call itself.
#[pyclass(frozen, generic, module = "millrace._native")]
pub struct Call(Local<Mutex<JoinHandle<Output>>>);

#[pymethods]
impl Call {
    /// Sleeps without the GIL, for at most `seconds`.
    fn wait(this: &Bound<'_, Self>, seconds: f64) -> Step {
        let waker = Waker::from(Arc::new(Unpark(thread::current())));
        let mut polled = this.get().poll_with(&waker)?;
        if polled.is_pending() {
            let most = Duration::try_from_secs_f64(seconds).unwrap_or_default();
            this.py().detach(|| thread::park_timeout(most));
            polled = this.get().poll_with(&waker)?;
        }
        Call::step(this, polled)
    }

    /// If the call has not ended, `bell` will ring with `token` when it does.
    fn poll(this: &Bound<'_, Self>, bell: &Bell, token: u64) -> Step {
        let waker = Waker::from(Arc::new(Ring(Arc::clone(bell.0.get()?), token)));
        Call::step(this, this.get().poll_with(&waker)?)
    }

    /// Drops the future, unless it has ended.
    fn cancel(&self) {
        if let Ok(task) = self.0.get() {
            lock(task).abort();
        }
    }
}

type Polled = Poll<Result<Output, JoinError>>;

impl Call {
    fn poll_with(&self, waker: &Waker) -> Result<Polled, Problem> {
        let mut task = lock(self.0.get()?);
        Ok(Pin::new(&mut *task).poll(&mut Context::from_waker(waker)))
    }

    fn step(this: &Bound<'_, Self>, polled: Polled) -> Step {
        match polled {
            Poll::Pending => Ok(this.clone().into_any().unbind()),
            Poll::Ready(Ok(output)) => output(this.py()),
            Poll::Ready(Err(panic)) => Err(PyRuntimeError::new_err(panic.to_string())),
        }
    }
}

struct Unpark(Thread);

impl Wake for Unpark {
    fn wake(self: Arc<Self>) {
        self.0.unpark();
    }
}

/// Wakes an event loop through a socket pair.
#[pyclass(frozen, module = "millrace._native")]
pub struct Bell(Local<Arc<Pair>>);

/// Wakers keep both ends open, so a late one never writes to a closed or reused descriptor.
struct Pair {
    watched: UnixStream,
    written: UnixStream,
    /// The calls that have ended. The socket holds one byte while there are any.
    tokens: Mutex<Vec<u64>>,
}

#[pymethods]
impl Bell {
    #[new]
    fn new() -> PyResult<Bell> {
        let (watched, written) = UnixStream::pair()?;
        watched.set_nonblocking(true)?;
        Ok(Bell(Local::new(Arc::new(Pair {
            watched,
            written,
            tokens: Mutex::default(),
        }))))
    }

    fn fileno(&self) -> PyResult<RawFd> {
        Ok(self.0.get()?.watched.as_raw_fd())
    }

    /// The tokens that have rung since the last call.
    fn drain(&self) -> PyResult<Vec<u64>> {
        let pair = self.0.get()?;
        let mut tokens = lock(&pair.tokens);
        // The read fails only if there is no token.
        let _ = (&pair.watched).read(&mut [0]);
        Ok(std::mem::take(&mut tokens))
    }
}

struct Ring(Arc<Pair>, u64);

impl Wake for Ring {
    fn wake(self: Arc<Self>) {
        let Ring(pair, token) = &*self;
        let mut tokens = lock(&pair.tokens);
        if tokens.is_empty() {
            // An empty socket with an open peer has room for a byte.
            let _ = (&pair.written).write_all(&[0]);
        }
        tokens.push(*token);
    }
}
