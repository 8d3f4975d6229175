//! Lowers the priority of a thread that shares CPUs with the cores.

/// Time slice of a background thread. From Linux 6.12 on, a thread that wakes preempts a thread
/// with a longer slice; older kernels ignore it.
const BACKGROUND_SLICE_NS: u64 = 20_000_000;

/// Keeps this thread from delaying appends: it preempts no thread when it wakes (`SCHED_BATCH`),
/// and cores and writers preempt it. If the kernel refuses, the thread runs as before.
pub fn run_in_background(niceness: i32) {
    // SAFETY: zeros are a valid `sched_attr`, and the kernel only reads it. Id 0 is this thread.
    unsafe {
        let mut attributes: libc::sched_attr = std::mem::zeroed();
        attributes.size = size_of_val(&attributes) as u32;
        attributes.sched_policy = libc::SCHED_BATCH as u32;
        attributes.sched_nice = libc::getpriority(libc::PRIO_PROCESS, 0).max(niceness);
        attributes.sched_runtime = BACKGROUND_SLICE_NS;
        libc::syscall(libc::SYS_sched_setattr, 0, &raw const attributes, 0);
    }
}
