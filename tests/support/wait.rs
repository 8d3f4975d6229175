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

/// Waits until all threads of a child stand still after a SIGSTOP, or until the child has ended.
/// They stop one after another, some time after the signal, and until then the child may answer.
pub fn wait_until_stopped(pid: u32) {
    let mut report = std::mem::MaybeUninit::<libc::siginfo_t>::zeroed();
    // WNOWAIT keeps the report, so a second call returns too, and so does the child's owner.
    let events = libc::WSTOPPED | libc::WEXITED | libc::WNOWAIT;
    // SAFETY: the kernel writes into `report`, which is large enough.
    while unsafe { libc::waitid(libc::P_PID, pid, report.as_mut_ptr(), events) } != 0 {
        let error = std::io::Error::last_os_error();
        assert_eq!(error.kind(), std::io::ErrorKind::Interrupted, "{error}");
    }
}
