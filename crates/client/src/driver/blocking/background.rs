//! The thread that runs the tasks of a blocking client, and how callers wait for it.
//!
//! A caller polls the tokio driver's futures on its own thread. So taking a batch that has already
//! arrived, or adding a record to a batch, costs no thread switch. tokio's `block_on` is not used
//! for this because it panics inside another runtime.

use crate::driver::error::Error;
use std::io;
use std::panic::AssertUnwindSafe;
use std::pin::pin;
use std::sync::{Arc, mpsc};
use std::task::{Context, Poll, Wake, Waker};
use std::thread::{self, JoinHandle, Thread};
use std::time::Instant;
use tokio::runtime::{Builder, Handle};
use tokio::sync::oneshot;

/// A thread with a tokio runtime. Dropping it closes the runtime's sockets and ends the thread.
pub(super) struct Background {
    /// Only `drop` uses it, so a panic cannot leave it half changed.
    running: AssertUnwindSafe<Option<(oneshot::Sender<()>, JoinHandle<()>)>>,
}

impl Background {
    /// Starts the thread and waits for `connect`, whose tasks run there.
    pub(super) fn start<T>(
        seeds: &[String],
        connect: impl Future<Output = Result<T, Error>>,
    ) -> Result<(T, Background), Error> {
        let failed = |error| Error::Io(seeds.join(", "), error);
        let (runtime, background) = Background::spawn().map_err(failed)?;
        let _entered = runtime.enter();
        Ok((wait(connect)?, background))
    }

    fn spawn() -> io::Result<(Handle, Background)> {
        // The new thread inherits the caller's thread name. This client also runs inside a node,
        // which decides by the thread's name whether a panic is fatal.
        let name = thread::current().name().unwrap_or("client").to_owned();
        let (started, handle) = mpsc::channel();
        let (stop, stopped) = oneshot::channel();
        // The runtime never leaves its thread: dropping it inside the caller's runtime would panic.
        let thread = thread::Builder::new().name(name.clone()).spawn(move || {
            match Builder::new_current_thread()
                .thread_name(name)
                .enable_all()
                .build()
            {
                Ok(runtime) => {
                    let _ = started.send(Ok(runtime.handle().clone()));
                    let _ = runtime.block_on(stopped);
                    // Does not wait for a name lookup that hangs.
                    runtime.shutdown_background();
                }
                Err(error) => drop(started.send(Err(error))),
            }
        })?;
        let handle = handle.recv().map_err(io::Error::other)??;
        let running = AssertUnwindSafe(Some((stop, thread)));
        Ok((handle, Background { running }))
    }
}

impl Drop for Background {
    fn drop(&mut self) {
        if let Some((stop, thread)) = self.running.take() {
            drop(stop);
            // The panic hook has already reported a panic of the thread.
            let _ = thread.join();
        }
    }
}

struct Unpark(Thread);

impl Wake for Unpark {
    fn wake(self: Arc<Self>) {
        self.0.unpark();
    }
}

/// Runs a future to its end on this thread.
pub(super) fn wait<F: Future>(future: F) -> F::Output {
    wait_until(future, None).expect("there is no deadline")
}

/// Runs a future on this thread. None if it is still pending at the deadline.
pub(super) fn wait_until<F: Future>(future: F, deadline: Option<Instant>) -> Option<F::Output> {
    // Turn off tokio's cooperative budget. If the caller is a tokio task, it cannot yield here to
    // refill the budget, so the future would stay pending once the budget ran out.
    let mut future = pin!(tokio::task::unconstrained(future));
    let waker = Waker::from(Arc::new(Unpark(thread::current())));
    loop {
        if let Poll::Ready(output) = future.as_mut().poll(&mut Context::from_waker(&waker)) {
            return Some(output);
        }
        match deadline {
            Some(deadline) => {
                thread::park_timeout(deadline.checked_duration_since(Instant::now())?)
            }
            None => thread::park(),
        }
    }
}
