//! Gives each log of a core a timer event when its deadline has come.
//!
//! One task sleeps until the earliest deadline, and visits only the logs that are due. A deadline
//! that moves to a later time is not removed: the task asks the log again before it sends an event.

use super::driver::Core;
use crate::reactor::local::Signal;
use crate::reactor::tasks::{mark_as_vital, yield_if_needed};
use crate::reactor::timer::sleep;
use millrace_engine::shard::Event;
use millrace_wire::types::Time;
use millrace_wire::types::schedule::Timers;
use std::cell::RefCell;
use std::future::{Future, poll_fn};
use std::pin::Pin;
use std::rc::Rc;
use std::task::Poll;
use std::time::Duration;

/// Minimum timer wait, so that a log that is due again at once lets other tasks run.
const SHORTEST_WAIT: Duration = Duration::from_micros(50);

/// When each log of a core wants its next timer event.
#[derive(Default)]
pub(crate) struct Deadlines {
    timers: RefCell<Timers>,
    /// Wakes the task, which may have to sleep less.
    moved: Signal,
    fired: Signal,
}

impl Deadlines {
    /// The log gets a timer event at `at`, unless it no longer wants one by then.
    pub(crate) fn set(&self, log: usize, at: Option<Time>) {
        let Some(at) = at else { return };
        if self.timers.borrow_mut().set(log, at) {
            self.moved.notify();
        }
    }

    /// Waits until the task has woken for a deadline, so that other work can share that wake-up.
    pub(crate) async fn wait_until_fired(&self) {
        self.fired.wait().await;
    }
}

/// The task that fires the logs' timers. It never ends.
pub(crate) async fn run(core: Rc<Core>) {
    mark_as_vital();
    let deadlines = &core.deadlines;
    let mut timer = sleep(Duration::ZERO);
    let mut armed = None;
    loop {
        poll_fn(|context| {
            deadlines.moved.take();
            deadlines.moved.register(context.waker());
            let Some(deadline) = deadlines.timers.borrow().earliest() else {
                return Poll::Pending;
            };
            if armed.is_none_or(|armed| deadline < armed) {
                timer = sleep(core.clock.until(deadline).max(SHORTEST_WAIT));
                armed = Some(deadline);
            }
            Pin::new(&mut timer).poll(context)
        })
        .await;
        armed = None;
        let now = core.clock.now();
        let next = || deadlines.timers.borrow_mut().pop(now);
        while let Some(log) = next() {
            let due = core.logs.get(log).poll_timeout();
            if due.is_some_and(|due| due <= now) {
                core.deliver(log, Event::Timer);
            } else {
                deadlines.set(log, due);
            }
            yield_if_needed().await;
        }
        deadlines.fired.notify();
        yield_if_needed().await;
    }
}
