//! The start and the progress of a load, shared with the threads that measure it.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Mutex, OnceLock};
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use millrace_node::machine::threads;
use rustix::time::{ClockId, clock_gettime};

/// What a thread has used until a moment.
#[derive(Clone, Copy, Debug)]
pub struct ThreadTime {
    /// The moment.
    pub at: Instant,
    /// Time on a CPU.
    pub cpu: Duration,
    /// Time in which it had work, and its CPU ran another thread; 0 if the kernel does not say.
    pub cpu_wait: Duration,
}

/// How far the load has come, for other threads.
#[derive(Debug, Default)]
pub struct Progress {
    /// By both clocks; the wall clock's in microseconds since 1970.
    start: OnceLock<(Instant, u64)>,
    acked: AtomicU64,
    /// The finished waits for a turn, and the start of the present one.
    waits: Mutex<(Duration, Option<Instant>)>,
    thread_time: Mutex<Option<ThreadTime>>,
}

impl Progress {
    /// The load starts now.
    pub fn begin(&self) -> Instant {
        self.start.get_or_init(|| (Instant::now(), wall_us())).0
    }

    /// The start of the load, also in microseconds since 1970; none before it.
    pub fn began(&self) -> Option<(Instant, u64)> {
        self.start.get().copied()
    }

    /// The load begins or ends a wait for its turn.
    pub fn set_waiting(&self, is_waiting: bool) {
        let waited = self.waited();
        *self.waits.lock().expect("nothing panics under the lock") =
            (waited, is_waiting.then(Instant::now));
    }

    /// The time that the load has waited for its turns.
    pub fn waited(&self) -> Duration {
        let (finished, since) = *self.waits.lock().expect("nothing panics under the lock");
        finished + since.map_or(Duration::ZERO, |since| since.elapsed())
    }

    /// Publishes the time of the calling thread, which sends the load.
    pub fn note_thread_time(&self) {
        let cpu = clock_gettime(ClockId::ThreadCPUTime);
        let time = ThreadTime {
            at: Instant::now(),
            cpu: Duration::new(cpu.tv_sec as u64, cpu.tv_nsec as u32),
            cpu_wait: Duration::from_nanos(threads::cpu_wait_ns(threads::own_id()).unwrap_or(0)),
        };
        *self
            .thread_time
            .lock()
            .expect("nothing panics under the lock") = Some(time);
    }

    /// The time of the thread that sends the load, as last published; none before the load.
    pub fn thread_time(&self) -> Option<ThreadTime> {
        *self
            .thread_time
            .lock()
            .expect("nothing panics under the lock")
    }

    /// Records acknowledged so far.
    pub fn acked(&self) -> u64 {
        self.acked.load(Ordering::Relaxed)
    }

    /// So many records are acknowledged by now.
    pub fn set_acked(&self, records: u64) {
        self.acked.store(records, Ordering::Relaxed);
    }
}

/// The wall clock, microseconds since 1970.
pub fn wall_us() -> u64 {
    let since = SystemTime::now().duration_since(UNIX_EPOCH);
    since.map_or(0, |since| since.as_micros() as u64)
}
