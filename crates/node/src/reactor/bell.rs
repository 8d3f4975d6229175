//! Lets any thread wake a core.
//!
//! The thread first makes its change, for example in a queue, and then rings the core's *bell*. The
//! core then wakes every task that listens, and each task looks for its own change. Ringing never
//! waits, and costs a system call only if the core is asleep. Read `event_loop.rs` next.

use rustix::event::{EventfdFlags, eventfd};
use std::cell::RefCell;
use std::future::poll_fn;
use std::io;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Poll, Waker};

thread_local! {
    static LISTENERS: RefCell<Vec<Waker>> = RefCell::default();
}

/// The bell of one core.
#[derive(Debug)]
pub(crate) struct Bell {
    is_rung: AtomicBool,
    is_asleep: AtomicBool,
    eventfd: OwnedFd,
}

impl Bell {
    pub(crate) fn new() -> io::Result<Bell> {
        Ok(Bell {
            is_rung: AtomicBool::new(false),
            is_asleep: AtomicBool::new(false),
            eventfd: eventfd(0, EventfdFlags::CLOEXEC | EventfdFlags::NONBLOCK)?,
        })
    }

    /// Wakes the core and its listening tasks.
    pub(crate) fn ring(&self) {
        // Here and in `may_sleep`, each side sets its own flag and then reads the other's. So at
        // least one side sees the other.
        if !self.is_rung.swap(true, Ordering::SeqCst) && self.is_asleep.load(Ordering::SeqCst) {
            // A write fails only if the counter is full, and then the descriptor is readable.
            let _ = rustix::io::write(&self.eventfd, &1_u64.to_ne_bytes());
        }
    }

    /// The core calls this before it sleeps. False if the bell has rung meanwhile.
    pub(super) fn may_sleep(&self) -> bool {
        self.is_asleep.store(true, Ordering::SeqCst);
        !self.is_rung.load(Ordering::SeqCst)
    }

    /// The core calls this between two turns. Wakes the listening tasks if the bell has rung.
    pub(crate) fn answer(&self) {
        self.is_asleep.store(false, Ordering::Relaxed);
        if self.is_rung.swap(false, Ordering::SeqCst) {
            LISTENERS.with_borrow_mut(|listeners| listeners.drain(..).for_each(Waker::wake));
        }
    }
}

impl AsFd for Bell {
    /// Becomes readable when the bell rings while the core sleeps.
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.eventfd.as_fd()
    }
}

/// Calls `check` now and after every ring of this core's bell, until it returns something.
pub(crate) async fn listen<T>(mut check: impl FnMut() -> Option<T>) -> T {
    poll_fn(|context| {
        if let Some(found) = check() {
            return Poll::Ready(found);
        }
        LISTENERS.with_borrow_mut(|listeners| listeners.push(context.waker().clone()));
        Poll::Pending
    })
    .await
}
