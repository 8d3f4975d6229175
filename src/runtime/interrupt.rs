//! Ends the wait of one thread in the kernel, by a signal that does nothing else.
//!
//! An executor that parks before its first task has run left nothing behind by which it could be
//! woken: no timer, no descriptor, no waker. `io_uring_enter` returns when a signal with a handler
//! arrives, and the executor looks at its tasks again. The metronome does that until the first task
//! has run. Calls that the system can restart are restarted, so other code notices nothing.

use std::io;
use std::sync::Arc;

/// Its default is to be ignored, so it harms no process that it reaches by mistake.
const SIGNAL: libc::c_int = libc::SIGURG;

/// A thread of this process whose waits can be interrupted.
#[derive(Clone, Copy, Debug)]
pub(super) struct Sleeper(libc::pid_t);

/// Makes the signal interrupt waits. Call it once, before the first `interrupt`.
pub(super) fn prepare() -> io::Result<()> {
    // Any handler will do, so the flag is never read.
    signal_hook::flag::register(SIGNAL, Arc::default()).map(drop)
}

impl Sleeper {
    pub(super) fn this_thread() -> Sleeper {
        Sleeper(rustix::thread::gettid().as_raw_pid())
    }

    /// Ends the wait that the thread is in. One that it is only about to begin is not ended: call
    /// again until the thread is seen to go on.
    pub(super) fn interrupt(&self) {
        // SAFETY: three integers. A thread that has ended is not found, which is no harm.
        unsafe { libc::syscall(libc::SYS_tgkill, libc::getpid(), self.0, SIGNAL) };
    }
}

#[cfg(test)]
#[path = "interrupt_tests.rs"]
mod tests;
