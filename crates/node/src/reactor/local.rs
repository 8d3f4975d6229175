//! Helpers for the tasks of one executor: a wake-up signal, a wait queue, and the clock.
//!
//! Nothing here is shared between threads. If no task is waiting, a signal stays pending. Several
//! pending signals count as one.

use super::turn_clock;
use millrace_wire::types::Time;
use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::future::poll_fn;
use std::task::{Poll, Waker};
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

/// Wakes one waiting task, or the next one that waits. Several tasks may wait: each signal wakes
/// one.
#[derive(Debug, Default)]
pub(crate) struct Signal {
    given: Cell<bool>,
    waiters: RefCell<Vec<Waker>>,
}

impl Signal {
    pub(crate) fn notify(&self) {
        self.given.set(true);
        let waiter = self.waiters.borrow_mut().pop();
        if let Some(waiter) = waiter {
            waiter.wake();
        }
    }

    pub(crate) async fn wait(&self) {
        poll_fn(|context| {
            if self.given.replace(false) {
                return Poll::Ready(());
            }
            self.register(context.waker());
            Poll::Pending
        })
        .await;
    }

    /// Clears the signal. Returns whether it was pending.
    pub(crate) fn take(&self) -> bool {
        self.given.replace(false)
    }

    /// Undoes all calls of [`Signal::register`].
    pub(crate) fn forget_waiters(&self) {
        self.waiters.borrow_mut().clear();
    }

    /// Wakes this task at the next signal.
    pub(crate) fn register(&self, waker: &Waker) {
        let mut waiters = self.waiters.borrow_mut();
        if !waiters.iter().any(|known| known.will_wake(waker)) {
            waiters.push(waker.clone());
        }
    }
}

/// A queue of tasks waiting for a scarce resource. It is FIFO, so no task starves.
#[derive(Debug, Default)]
pub(crate) struct WaitQueue {
    next: Cell<u64>,
    waiting: RefCell<VecDeque<(u64, Waker)>>,
}

/// A task's ticket in a `WaitQueue`; `None` while the task is not queued.
pub(crate) type Ticket = Option<u64>;

impl WaitQueue {
    /// Whether this task may proceed: no task is ahead of it and `room` returns true. Otherwise the
    /// task joins the queue.
    pub(crate) fn may_proceed(
        &self,
        ticket: &mut Ticket,
        waker: &Waker,
        room: impl FnOnce() -> bool,
    ) -> bool {
        let first = self.waiting.borrow().front().map(|(number, _)| *number);
        let turn = first.is_none() || first == *ticket;
        if turn && room() {
            self.leave(ticket);
            return true;
        }
        let mut waiting = self.waiting.borrow_mut();
        let own = ticket.and_then(|number| waiting.iter_mut().find(|(other, _)| *other == number));
        if let Some((_, known)) = own {
            known.clone_from(waker);
        } else {
            let number = self.next.get();
            self.next.set(number + 1);
            *ticket = Some(number);
            waiting.push_back((number, waker.clone()));
        }
        false
    }

    /// Leaves the queue, if queued, and wakes the next task.
    pub(crate) fn leave(&self, ticket: &mut Ticket) {
        if let Some(number) = ticket.take() {
            self.waiting
                .borrow_mut()
                .retain(|(other, _)| *other != number);
            self.wake_first();
        }
    }

    /// Wakes the first task in the queue, so that it checks for room again.
    pub(crate) fn wake_first(&self) {
        if let Some((_, waker)) = self.waiting.borrow().front() {
            waker.wake_by_ref();
        }
    }
}

/// The wall clock shifted by `MILLRACE_CLOCK_OFFSET_MS`, so that tests never set the system clock.
fn with_test_offset(us: u64) -> u64 {
    if !millrace_wire::faults::ARE_BUILT {
        return us;
    }
    let Ok(offset) = std::env::var("MILLRACE_CLOCK_OFFSET_MS") else {
        return us;
    };
    let offset: i64 = offset
        .parse()
        .unwrap_or_else(|_| panic!("MILLRACE_CLOCK_OFFSET_MS={offset} is not a whole number"));
    us.saturating_add_signed(offset.saturating_mul(1000))
}

/// The wall clock at startup plus the monotonic time elapsed since then.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Clock {
    start: Instant,
    start_us: u64,
}

impl Clock {
    pub(crate) fn new() -> Clock {
        let wall = SystemTime::now().duration_since(UNIX_EPOCH);
        Clock {
            start: Instant::now(),
            // A system clock set before 1970 is treated as 1970.
            start_us: with_test_offset(wall.map_or(0, |wall| wall.as_micros() as u64)),
        }
    }

    /// On a core, the time of `turn_clock.rs`.
    pub(crate) fn now(&self) -> Time {
        self.at(turn_clock::recent())
    }

    pub(crate) fn at(&self, instant: Instant) -> Time {
        let since = instant - self.start;
        Time(self.start_us + since.as_secs() * 1_000_000 + u64::from(since.subsec_micros()))
    }

    /// The time left until `time`; zero if it has passed.
    pub(crate) fn until(&self, time: Time) -> Duration {
        Duration::from_micros(time.since_us(self.now()))
    }
}
