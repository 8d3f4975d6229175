//! The loop of one core: run the ready tasks, then enter the ring once.
//!
//! One system call submits the turn's disk writes and waits for whatever comes first: the disk, a
//! socket, a timer or another thread. A core with nothing to do sleeps until one of these happens.
//! glommio only pins the core and supplies aligned memory; its file type would copy each block. The
//! loop runs inside a single glommio task and never returns to glommio's own scheduler, which can
//! sleep while tasks are ready. The parts are `tasks.rs`, `ring.rs`, `timer.rs` and `bell.rs`.

use super::bell::Bell;
use super::ring::{PollId, Ring};
use super::stages::Stage;
use super::{cpu_time, tasks, timer, turn_clock};
use millrace_engine::faults::{self, Fault};
use std::cell::{Cell, RefCell};
use std::future::poll_fn;
use std::io;
use std::os::fd::{AsFd, AsRawFd, BorrowedFd};
use std::rc::Rc;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

/// The ring, as the loop, the disk and the sockets of a core share it.
pub(crate) type SharedRing = Rc<RefCell<Ring>>;

/// Runs `main` and the tasks that it spawns, until `main` ends. Call it once on a thread. An idle
/// core keeps looking for work for `spin` before it sleeps.
pub(crate) fn run<T: 'static>(
    ring: &SharedRing,
    bell: &Arc<Bell>,
    spin: Duration,
    main: impl Future<Output = T> + 'static,
) -> T {
    let result = Rc::new(Cell::new(None));
    let slot = result.clone();
    tasks::spawn(async move { slot.set(Some(main.await)) });
    tasks::spawn(empty_eventfd(ring.clone(), bell.clone()));
    let mut worked_at = turn_clock::read();
    let mut turn_began = worked_at;
    loop {
        let has_worked = tasks::any_ready();
        tasks::run_turn();
        if let Some(result) = result.take() {
            tasks::forget_all();
            return result;
        }
        if faults::active(Fault::Slow5) {
            cpu_time::waste_5_percent();
        }
        let now = turn_clock::read();
        if has_worked {
            Stage::Turn.took_us((now - turn_began).as_micros() as u64);
            worked_at = now;
        }
        let next_timer = timer::fire(now);
        let has_spun = spin.is_zero() || now - worked_at >= spin;
        let sleeps = !tasks::any_ready() && has_spun && bell.may_sleep();
        if sleeps && let Some(at) = next_timer {
            ring.borrow_mut().alarm(at);
        }
        ring.borrow_mut().enter(sleeps);
        bell.answer();
        turn_began = turn_clock::read();
        if has_worked && !sleeps {
            Stage::Submit.took_us((turn_began - now).as_micros() as u64);
        }
        if next_timer.is_some_and(|at| at <= turn_began) {
            timer::fire(turn_began);
        }
    }
}

/// Keeps a poll on the bell's descriptor, so that a ring ends the core's sleep.
async fn empty_eventfd(ring: SharedRing, bell: Arc<Bell>) {
    let readable = Readiness::new(&ring, libc::POLLIN);
    loop {
        let read = || Ok(rustix::io::read(&*bell, &mut [0; 8])?);
        let read = poll_fn(|context| readable.attempt(bell.as_fd(), context, read)).await;
        read.expect("an eventfd can be read");
        readable.expect_none();
    }
}

/// Lets one task wait until a non-blocking descriptor is ready, in one direction.
pub(crate) struct Readiness {
    ring: SharedRing,
    events: u32,
    state: Cell<State>,
}

#[derive(Clone, Copy)]
enum State {
    Unknown,
    NotReady,
    Polling(PollId),
}

impl Readiness {
    /// `events` is `POLLIN` or `POLLOUT`.
    pub(crate) fn new(ring: &SharedRing, events: libc::c_short) -> Readiness {
        Readiness {
            ring: ring.clone(),
            events: events as u32,
            state: Cell::new(State::Unknown),
        }
    }

    /// Tries a system call on `fd`. If it would block, the task is woken when `fd` is ready. The
    /// kernel keeps no pointer to the caller's memory, so the caller may stop waiting at any time.
    pub(super) fn attempt<T>(
        &self,
        fd: BorrowedFd<'_>,
        context: &Context<'_>,
        mut call: impl FnMut() -> io::Result<T>,
    ) -> Poll<io::Result<T>> {
        let waker = context.waker();
        match self.state.get() {
            State::Polling(id) if self.ring.borrow_mut().is_polling(id, waker) => {
                return Poll::Pending;
            }
            State::NotReady => {}
            State::Unknown | State::Polling(_) => loop {
                match call() {
                    Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                    Err(error) if error.kind() == io::ErrorKind::WouldBlock => break,
                    done => {
                        self.state.set(State::Unknown);
                        return Poll::Ready(done);
                    }
                }
            },
        }
        let mut ring = self.ring.borrow_mut();
        let id = ring.poll(fd.as_raw_fd(), self.events, waker);
        self.state.set(State::Polling(id));
        Poll::Pending
    }

    /// Call this after an attempt that used up what was ready. The next attempt then waits first,
    /// which saves a failing system call. A wrong guess only costs one turn.
    pub(super) fn expect_none(&self) {
        self.state.set(State::NotReady);
    }
}

impl Drop for Readiness {
    fn drop(&mut self) {
        if let State::Polling(id) = self.state.get() {
            self.ring.borrow_mut().cancel(id);
        }
    }
}

#[cfg(test)]
#[path = "event_loop_tests.rs"]
pub(crate) mod tests;
