//! The time as a core's tasks see it: that of the clock's last reading.
//!
//! An append needs the time over a hundred times, and reading the clock so often costs a tenth of
//! its instructions. So a core reads it at both ends of each turn, now and then within a long one
//! (`tasks.rs`), and after each receive and each large send (`socket.rs`). No frame or completion
//! therefore gets a time from before its arrival, even if the process was paused.

use std::cell::Cell;
use std::time::Instant;

thread_local! {
    /// None on a thread without an event loop.
    static LAST_READ: Cell<Option<Instant>> = const { Cell::new(None) };
}

/// Reads the clock. Only a core may call it: the time of any other thread would then stand still.
pub(super) fn read() -> Instant {
    let now = Instant::now();
    LAST_READ.set(Some(now));
    now
}

/// The time of the last reading. Any thread but a core's gets the present.
pub(crate) fn recent() -> Instant {
    LAST_READ.get().unwrap_or_else(Instant::now)
}
