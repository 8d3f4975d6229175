//! What the scheduler says about a thread of this process.

use std::path::Path;

/// The kernel's id of the calling thread.
pub fn own_id() -> u32 {
    rustix::thread::gettid()
        .as_raw_nonzero()
        .get()
        .unsigned_abs()
}

/// Nanoseconds for which a thread was ready to run while its CPU ran another thread. `None` if the
/// kernel does not count them.
pub fn cpu_wait_ns(thread: u32) -> Option<u64> {
    let line = super::value(Path::new(&format!("/proc/self/task/{thread}/schedstat")))?;
    line.split(' ').nth(1)?.parse().ok()
}

/// Seconds that the host has taken from all CPUs of this virtual machine since its start.
pub fn steal_s() -> Option<f64> {
    let text = super::value(Path::new("/proc/stat"))?;
    let ticks: u64 = text.split_whitespace().nth(8)?.parse().ok()?;
    Some(ticks as f64 / rustix::param::clock_ticks_per_second() as f64)
}
