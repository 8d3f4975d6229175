//! Turns a signal into a flag, so that a load or an experiment can end in order.

use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use crate::Failure;

/// Set by a signal: stop sending, keep what is known, write the ledger.
pub static INTERRUPTED: AtomicBool = AtomicBool::new(false);

extern "C" fn interrupt(_: libc::c_int) {
    INTERRUPTED.store(true, Ordering::Relaxed);
}

/// Lets a signal set [`INTERRUPTED`], and returns its earlier action.
fn catch(signal: libc::c_int) -> libc::sighandler_t {
    let handler = interrupt as extern "C" fn(libc::c_int) as libc::sighandler_t;
    // SAFETY: the handler does nothing but store to an atomic.
    unsafe { libc::signal(signal, handler) }
}

/// From now on a signal asks for the end instead of ending the process.
pub fn catch_signals() {
    catch(libc::SIGINT);
    catch(libc::SIGTERM);
}

/// From now on a terminal that closes asks for the end too, except under `nohup`.
pub fn catch_hangup() {
    if catch(libc::SIGHUP) == libc::SIG_IGN {
        // SAFETY: ignoring a signal runs no code.
        unsafe { libc::signal(libc::SIGHUP, libc::SIG_IGN) };
    }
}

/// Sleeps in steps; ends early with an error when a signal came.
pub fn rest(time: Duration) -> Result<(), Failure> {
    let until = Instant::now() + time;
    while Instant::now() < until {
        go_on()?;
        let left = until.saturating_duration_since(Instant::now());
        thread::sleep(left.min(Duration::from_millis(50)));
    }
    go_on()
}

/// Fails once a signal asked for the end.
pub fn go_on() -> Result<(), Failure> {
    if INTERRUPTED.load(Ordering::Relaxed) {
        return Err(Failure::Failed("interrupted".to_owned()));
    }
    Ok(())
}
