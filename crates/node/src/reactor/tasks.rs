//! The tasks of one core, run in the order in which they were woken.
//!
//! Scheduling is cooperative. Tasks run in *turns*, and between two turns the core looks at its
//! disk and sockets. A task that loops must call [`yield_if_needed`], so that a turn ends in time.
//! A waker works only on its own core; other threads use the core's bell (`bell.rs`). Read
//! `event_loop.rs` next.

use super::turn_clock;
use futures_lite::future::yield_now;
use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Wake, Waker};
use std::time::{Duration, Instant};

/// The longest turn, so that a busy connection delays neither disk writes nor heartbeats. A disk
/// write that a turn starts is submitted only at the turn's end.
const TURN: Duration = Duration::from_micros(500);

/// Every so many checks of a turn's end read the clock. Whatever moves many bytes reads it too.
const CHECKS_PER_READ: u32 = 16;

/// A task that keeps a core alive for its peers waits for so many others at most.
const BEFORE_VITAL: usize = 64;

thread_local! {
    static RUNNING: RefCell<Option<Arc<Handle>>> = const { RefCell::new(None) };
    static CHECKS: Cell<u32> = const { Cell::new(0) };
    static TASKS: RefCell<Tasks> = RefCell::default();
    static READY: RefCell<VecDeque<Arc<Handle>>> = RefCell::default();
    static TURN_ENDS: Cell<Instant> = Cell::new(Instant::now());
}

/// A task is taken out of its slot while it runs, so that it can spawn others.
#[derive(Default)]
struct Tasks {
    slots: Vec<Option<Task>>,
    unused: Vec<usize>,
}

struct Task {
    future: Pin<Box<dyn Future<Output = ()>>>,
    waker: Waker,
}

/// What a task's wakers point to.
struct Handle {
    slot: usize,
    /// Stays set once the task has ended, so a stale waker never wakes the slot's next task.
    is_queued: AtomicBool,
    is_vital: AtomicBool,
}

impl Wake for Handle {
    fn wake(self: Arc<Handle>) {
        self.wake_by_ref();
    }

    fn wake_by_ref(self: &Arc<Handle>) {
        if !self.is_queued.swap(true, Ordering::Relaxed) {
            // The queue is gone only while the thread exits.
            let _ = READY.try_with(|ready| match &mut *ready.borrow_mut() {
                ready if ready.len() > BEFORE_VITAL && self.is_vital.load(Ordering::Relaxed) => {
                    ready.insert(BEFORE_VITAL, self.clone())
                }
                ready => ready.push_back(self.clone()),
            });
        }
    }
}

/// Starts a task on this core. It runs after the tasks that are already ready.
pub(crate) fn spawn(future: impl Future<Output = ()> + 'static) {
    TASKS.with_borrow_mut(|tasks| {
        let slot = tasks.unused.pop().unwrap_or(tasks.slots.len());
        if slot == tasks.slots.len() {
            tasks.slots.push(None);
        }
        let waker = Waker::from(Arc::new(Handle {
            slot,
            is_queued: AtomicBool::new(false),
            is_vital: AtomicBool::new(false),
        }));
        waker.wake_by_ref();
        let future = Box::pin(future);
        tasks.slots[slot] = Some(Task { future, waker });
    });
}

/// The running task serves all logs, so it must not wait behind the connections of thousands.
pub(crate) fn mark_as_vital() {
    RUNNING.with_borrow(|it| {
        it.iter()
            .for_each(|it| it.is_vital.store(true, Ordering::Relaxed))
    });
}

/// Lets other tasks and the I/O go first, if the turn is over.
pub(crate) async fn yield_if_needed() {
    if is_turn_over() {
        yield_now().await;
    }
}

/// Whether the running task should yield.
pub(crate) fn is_turn_over() -> bool {
    CHECKS.set(CHECKS.get().wrapping_add(1));
    if CHECKS.get().is_multiple_of(CHECKS_PER_READ) {
        turn_clock::read();
    }
    turn_clock::recent() >= TURN_ENDS.get()
}

/// Whether a task is ready to run.
pub(super) fn any_ready() -> bool {
    READY.with_borrow(|ready| !ready.is_empty())
}

/// Runs tasks until none is ready or the turn is over.
pub(super) fn run_turn() {
    TURN_ENDS.set(turn_clock::recent() + TURN);
    CHECKS.set(0);
    while let Some(handle) = READY.with_borrow_mut(VecDeque::pop_front) {
        RUNNING.set(Some(handle));
        RUNNING.with_borrow(|it| it.iter().for_each(run));
        if is_turn_over() {
            return;
        }
    }
}

fn run(handle: &Arc<Handle>) {
    let task = TASKS.with_borrow_mut(|tasks| tasks.slots[handle.slot].take());
    let Some(mut task) = task else {
        // The task woke itself just before it ended. Its slot was kept for this moment.
        return TASKS.with_borrow_mut(|tasks| tasks.unused.push(handle.slot));
    };
    handle.is_queued.store(false, Ordering::Relaxed);
    let context = &mut Context::from_waker(&task.waker);
    if task.future.as_mut().poll(context).is_pending() {
        TASKS.with_borrow_mut(|tasks| tasks.slots[handle.slot] = Some(task));
    } else if !handle.is_queued.swap(true, Ordering::Relaxed) {
        TASKS.with_borrow_mut(|tasks| tasks.unused.push(handle.slot));
    }
}

/// Leaks all tasks. Dropping them at the thread's exit could use state that is already gone.
pub(super) fn forget_all() {
    std::mem::forget(TASKS.take());
}
