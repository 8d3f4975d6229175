//! Turns a signal into a flag, so that a load or an experiment can end in order.

use std::sync::atomic::{AtomicBool, Ordering};

/// Set by a signal: stop sending, keep what is known, write the ledger.
pub static INTERRUPTED: AtomicBool = AtomicBool::new(false);

/// From now on a signal asks for the end instead of ending the process.
pub fn catch_signals() {
    extern "C" fn interrupt(_: libc::c_int) {
        INTERRUPTED.store(true, Ordering::Relaxed);
    }
    let handler = interrupt as extern "C" fn(libc::c_int) as libc::sighandler_t;
    for signal in [libc::SIGINT, libc::SIGTERM] {
        // SAFETY: the handler does nothing but store to an atomic.
        unsafe { libc::signal(signal, handler) };
    }
}
