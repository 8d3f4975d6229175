//! Handles the signals of a node: each one either stops it cleanly or is ignored.
//!
//! The handlers are installed early, so that no common signal ends the process like a crash. A
//! signal during the start takes effect after the start; a signal during a stop changes nothing. If
//! the parent ignores `QUIT`, as a script does for a background job, the node ignores it too.
//!
//! Operators send `HUP` to reload. It only logs a line: `security` follows its files anyway.

use crate::config::ConfigError;
use signal_hook::iterator;
use std::io;
use std::mem::zeroed;
use std::ptr::null;
use std::sync::mpsc::{Receiver, Sender, channel};

const STOPS: [(libc::c_int, &str); 3] = [
    (libc::SIGTERM, "SIGTERM"),
    (libc::SIGINT, "SIGINT"),
    (libc::SIGQUIT, "SIGQUIT"),
];
const IGNORED: [(libc::c_int, &str); 2] = [(libc::SIGUSR1, "SIGUSR1"), (libc::SIGUSR2, "SIGUSR2")];

/// The signals that the node has received and not handled yet.
#[derive(Debug)]
pub struct Signals(iterator::Signals);

impl Signals {
    /// Installs the handlers.
    pub fn catch() -> Result<Signals, ConfigError> {
        let stays_ignored = |signal| signal == libc::SIGQUIT && is_ignored(signal);
        let known = STOPS.iter().chain(&IGNORED).map(|(signal, _)| *signal);
        let known = known.chain([libc::SIGHUP]);
        let caught = iterator::Signals::new(known.filter(|signal| !stays_ignored(*signal)));
        caught.map(Signals).map_err(|error| {
            let rule = "handling signals needs a pair of Unix sockets";
            ConfigError::new(
                "signals",
                error,
                rule,
                "raise the limit of open files (ulimit -n)",
            )
        })
    }

    /// Starts the thread that handles signals. The channel yields the first stop signal's name.
    pub(crate) fn listen(self) -> io::Result<Receiver<&'static str>> {
        let (stop, stops) = channel();
        std::thread::Builder::new()
            .name("signals".to_owned())
            .spawn(move || handle(self.0, &stop))?;
        Ok(stops)
    }
}

fn is_ignored(signal: libc::c_int) -> bool {
    // SAFETY: with a null new action, the call only reads the current action into `action`. All
    // zeros is a valid `sigaction`.
    unsafe {
        let mut action: libc::sigaction = zeroed();
        libc::sigaction(signal, null(), &mut action) == 0 && action.sa_sigaction == libc::SIG_IGN
    }
}

fn handle(mut signals: iterator::Signals, stop: &Sender<&'static str>) {
    let mut stopping = false;
    for number in signals.forever() {
        if number == libc::SIGHUP {
            tracing::info!(
                signal = "SIGHUP",
                "the node runs on: changed certificates and access rules apply within a second, \
                 with or without this signal; the configuration and the secret need a restart"
            );
        } else if let Some((_, signal)) = IGNORED.iter().find(|(known, _)| *known == number) {
            tracing::info!(signal, "this signal has no meaning for a node: ignored");
        } else if stopping {
            tracing::info!(
                "already stopping: please wait; after a kill the logs need recovery \
                            at the next start"
            );
        } else if let Some((_, signal)) = STOPS.iter().find(|(known, _)| *known == number) {
            stopping = true;
            // The receiver is dropped only when the process exits.
            let _ = stop.send(signal);
        }
    }
}
