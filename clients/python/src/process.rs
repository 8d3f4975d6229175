//! The background thread of this process, its exit code, and the guard against use after `fork`.
//!
//! A forked child has the parent's clients but not its thread, and their locks may be held for
//! good. So the child never touches an inherited client, not even to drop it. It starts its own
//! thread for new clients.

use crate::problem::Problem;
use pyo3::prelude::*;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Mutex, MutexGuard, Once, PoisonError};
use tokio::runtime::{Builder, Handle};

/// How many forks lie between the first process and this one. Cheaper to read than the process id.
static FORKS: AtomicU64 = AtomicU64::new(0);

extern "C" fn count_fork() {
    FORKS.fetch_add(1, Ordering::Relaxed);
}

/// A value that only the process that created it may use.
pub struct Local<T> {
    value: Option<T>,
    forks: u64,
}

impl<T> Local<T> {
    pub fn new(value: T) -> Local<T> {
        static WATCH: Once = Once::new();
        WATCH.call_once(|| {
            // SAFETY: the handler only changes an atomic, and Python never unloads an extension.
            let status = unsafe { libc::pthread_atfork(None, None, Some(count_fork)) };
            assert_eq!(status, 0, "no memory for a fork handler");
        });
        let (value, forks) = (Some(value), FORKS.load(Ordering::Relaxed));
        Local { value, forks }
    }

    pub fn is_inherited(&self) -> bool {
        self.forks != FORKS.load(Ordering::Relaxed)
    }

    pub fn get(&self) -> Result<&T, Problem> {
        match &self.value {
            Some(value) if !self.is_inherited() => Ok(value),
            _ => Err(Problem::Closed(
                "this client belongs to the parent process; fix: create a new one after the fork",
            )),
        }
    }
}

impl<T> Drop for Local<T> {
    fn drop(&mut self) {
        if self.is_inherited() {
            std::mem::forget(self.value.take());
        }
    }
}

pub fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// The runtime of all clients. Its thread starts on first use and ends with the process.
///
/// The caller holds the GIL, so no other thread can fork while the lock here is held.
pub fn runtime(_: Python<'_>) -> PyResult<Handle> {
    static RUNTIME: Mutex<Option<Local<Handle>>> = Mutex::new(None);
    let mut current = lock(&RUNTIME);
    if let Some(Ok(handle)) = current.as_ref().map(Local::get) {
        return Ok(handle.clone());
    }
    let runtime = Builder::new_current_thread().enable_all().build()?;
    let handle = runtime.handle().clone();
    std::thread::Builder::new()
        .name("millrace".to_owned())
        .spawn(move || runtime.block_on(std::future::pending::<()>()))?;
    *current = Some(Local::new(handle.clone()));
    Ok(handle)
}

/// Python's exit handlers can neither see nor change the exit code. The C library's can.
#[cfg(target_env = "gnu")]
pub fn fail_exit() {
    use std::ffi::{c_int, c_void};
    unsafe extern "C" {
        fn on_exit(handler: extern "C" fn(c_int, *mut c_void), argument: *mut c_void) -> c_int;
    }
    extern "C" fn keep_other_codes(code: c_int, _: *mut c_void) {
        if code == 0 {
            exit_with_failure();
        }
    }
    // SAFETY: the handler ignores its argument, and Python never unloads an extension.
    let status = unsafe { on_exit(keep_other_codes, std::ptr::null_mut()) };
    assert_eq!(status, 0, "no memory for an exit handler");
}

/// Other C libraries do not pass the code to a handler, so every code becomes 1.
#[cfg(not(target_env = "gnu"))]
pub fn fail_exit() {
    // SAFETY: Python never unloads an extension.
    let status = unsafe { libc::atexit(exit_with_failure) };
    assert_eq!(status, 0, "no memory for an exit handler");
}

extern "C" fn exit_with_failure() {
    // SAFETY: a null stream means all streams, and an exit handler may call `_exit`.
    unsafe {
        libc::fflush(std::ptr::null_mut());
        libc::_exit(1);
    }
}

pub const NOT_CONNECTED: Problem =
    Problem::Closed("this client is not connected; fix: use `async with`, or await its connect()");
pub const CLOSED: Problem = Problem::Closed("this client is closed; fix: create a new one");

/// The stages of a client's life.
pub enum Stage<T> {
    New,
    Open(T),
    Closed,
}

impl<T> Stage<T> {
    /// Connects, unless that has happened before.
    pub async fn connect(
        &mut self,
        connect: impl Future<Output = millrace::Result<T>>,
    ) -> Result<&mut T, Problem> {
        if matches!(self, Stage::New) {
            *self = Stage::Open(connect.await?);
        }
        self.client()
    }

    pub fn client(&mut self) -> Result<&mut T, Problem> {
        match self {
            Stage::Open(client) => Ok(client),
            Stage::New => Err(NOT_CONNECTED),
            Stage::Closed => Err(CLOSED),
        }
    }
}
