//! The pacer: tells each library producer when its next group of records is due.
//!
//! tokio's timers round up to a millisecond, which is more than an append takes. So one task sleeps
//! on a timerfd for all producers. They take turns on the timetable (`schedule.rs`), and each gets
//! a permit for every group that is due. `library.rs` starts the pacer.

use std::io;
use std::os::fd::OwnedFd;

use rustix::time::{
    Itimerspec, TimerfdClockId, TimerfdFlags, TimerfdTimerFlags, Timespec, timerfd_create,
    timerfd_settime,
};
use tokio::io::unix::AsyncFd;
use tokio::sync::Semaphore;

use super::Run;
use crate::load::schedule::Schedule;

/// Longest sleep: a signal may end the run before a rare group is due.
const STEP_NS: u64 = 100_000_000;
/// Permits that a late pacer gives before it lets the producers run.
const BURST: usize = 1024;

pub(super) struct Pacer {
    timer: AsyncFd<OwnedFd>,
    permits: Vec<Semaphore>,
}

impl Pacer {
    /// Call it inside the runtime.
    pub(super) fn new(producers: u32) -> io::Result<Pacer> {
        let flags = TimerfdFlags::NONBLOCK | TimerfdFlags::CLOEXEC;
        let timer = timerfd_create(TimerfdClockId::Monotonic, flags)?;
        Ok(Pacer {
            // SAFETY: an `OwnedFd` keeps its one descriptor open until it is dropped.
            timer: unsafe { AsyncFd::register(timer) }?,
            permits: (0..producers).map(|_| Semaphore::new(0)).collect(),
        })
    }

    /// Waits until the producer's next group is due; false if the run is over.
    pub(super) async fn is_due(&self, producer: u32) -> bool {
        let permit = self.permits[producer as usize].acquire().await;
        permit.map(|permit| permit.forget()).is_ok()
    }

    /// Gives permits until the run is over. Returns at once in a closed loop.
    pub(super) async fn run(&self, run: &Run) -> io::Result<()> {
        let result = self.give(run).await;
        self.permits.iter().for_each(Semaphore::close);
        result
    }

    async fn give(&self, run: &Run) -> io::Result<()> {
        let mut all = Schedule::new(run.plan.rate, run.plan.batch_records, 1, 0);
        let mut given = 0;
        while let Some(due_ns) = all.due_ns()
            && !run.over()
        {
            let wait_ns = due_ns.min(run.end_ns).saturating_sub(run.now_ns());
            if wait_ns > 0 {
                self.sleep(wait_ns.min(STEP_NS)).await?;
                continue;
            }
            self.permits[given % self.permits.len()].add_permits(1);
            all.advance();
            given += 1;
            if given.is_multiple_of(BURST) {
                tokio::task::yield_now().await;
            }
        }
        Ok(())
    }

    /// Sleeps for less than a second.
    async fn sleep(&self, ns: u64) -> io::Result<()> {
        let time = |ns: u64| Timespec {
            tv_sec: 0,
            tv_nsec: ns as _,
        };
        let once = Itimerspec {
            it_interval: time(0),
            it_value: time(ns),
        };
        // Setting the timer resets its count, so it needs no read.
        timerfd_settime(&self.timer, TimerfdTimerFlags::empty(), &once)?;
        self.timer.readable().await?.clear_ready();
        Ok(())
    }
}
