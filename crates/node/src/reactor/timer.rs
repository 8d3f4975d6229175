//! Lets tasks wait for a point in time.
//!
//! Timers are kept in the core's memory, in order. Only the earliest one reaches the kernel, when
//! the core is about to sleep. Read `event_loop.rs` next.

use super::turn_clock;
use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::pin::Pin;
use std::task::{Context, Poll, Waker};
use std::time::{Duration, Instant};

/// When a timer is due, and a number that tells equal times apart.
type Key = (Instant, u64);

thread_local! {
    static WAITING: RefCell<BTreeMap<Key, Waker>> = RefCell::default();
    static LAST_NUMBER: Cell<u64> = const { Cell::new(0) };
}

/// A future that is ready once its time has come. Dropping it cancels it.
#[derive(Debug)]
pub(crate) struct Timer(Key);

/// Waits for at least `time`.
pub(crate) fn sleep(time: Duration) -> Timer {
    LAST_NUMBER.set(LAST_NUMBER.get() + 1);
    Timer((Instant::now() + time, LAST_NUMBER.get()))
}

impl Future for Timer {
    type Output = ();

    fn poll(self: Pin<&mut Timer>, context: &mut Context<'_>) -> Poll<()> {
        if turn_clock::recent() >= self.0.0 {
            return Poll::Ready(());
        }
        WAITING.with_borrow_mut(|waiting| waiting.insert(self.0, context.waker().clone()));
        Poll::Pending
    }
}

impl Drop for Timer {
    fn drop(&mut self) {
        WAITING.with_borrow_mut(|waiting| waiting.remove(&self.0));
    }
}

/// Wakes the tasks whose timers are due. Returns when the next timer is due.
pub(super) fn fire(now: Instant) -> Option<Instant> {
    WAITING.with_borrow_mut(|waiting| {
        loop {
            let first = waiting.first_entry()?;
            let (due, _) = *first.key();
            if due > now {
                return Some(due);
            }
            first.remove().wake();
        }
    })
}
