//! Waits for a condition. The limits only end a test that hangs; they do not measure speed.

use std::time::{Duration, Instant};

/// How long one command or one answer may take.
pub const PATIENCE: Duration = Duration::from_secs(30);

/// Polls until `holds` returns true. Fails the test after two minutes.
#[track_caller]
pub fn wait_until(what: &str, holds: impl FnMut() -> bool) {
    wait_up_to(4 * PATIENCE, what, holds);
}

/// [`wait_until`] for the runs that take minutes.
#[track_caller]
pub fn wait_up_to(limit: Duration, what: &str, mut holds: impl FnMut() -> bool) {
    let until = Instant::now() + limit;
    while !holds() {
        assert!(Instant::now() < until, "not within {limit:?}: {what}");
        std::thread::sleep(Duration::from_millis(20));
    }
}
