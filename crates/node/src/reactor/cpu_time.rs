//! Reads the CPU time of a thread, and wastes CPU time for the fault `slow_5`.

use rustix::time::{ClockId, clock_gettime};
use std::sync::atomic::{AtomicU64, Ordering};

/// CPU time of the calling thread.
pub(crate) fn thread_cpu_ns() -> u64 {
    let time = clock_gettime(ClockId::ThreadCPUTime);
    time.tv_sec as u64 * 1_000_000_000 + time.tv_nsec as u64
}

/// The fault `slow_5`: spins until the process has used 5 percent more CPU time than it needed.
pub(super) fn waste_5_percent() {
    static WASTED_NS: AtomicU64 = AtomicU64::new(0);
    let began_ns = thread_cpu_ns();
    let used = clock_gettime(ClockId::ProcessCPUTime);
    let used_ns = used.tv_sec as u64 * 1_000_000_000 + used.tv_nsec as u64;
    // The time used includes the time wasted: 5 parts of 105.
    let owed_ns = (used_ns / 21).saturating_sub(WASTED_NS.load(Ordering::Relaxed));
    while thread_cpu_ns() - began_ns < owed_ns {}
    WASTED_NS.fetch_add(thread_cpu_ns() - began_ns, Ordering::Relaxed);
}
