//! Tells systemd that the node is ready or stopping (`sd_notify(3)`).
//!
//! With `Type=notify`, `NOTIFY_SOCKET` holds the path of a datagram socket. Without the variable
//! nothing is sent. A failed send logs a warning, which explains why systemd then times out.

use sd_notify::NotifyState;

/// Every log is recovered and served.
pub(crate) fn ready() {
    send(NotifyState::Ready);
}

/// The node is ending.
pub(crate) fn stopping() {
    send(NotifyState::Stopping);
}

fn send(state: NotifyState<'_>) {
    if let Err(error) = sd_notify::notify(std::slice::from_ref(&state)) {
        tracing::warn!(%error, %state, "systemd could not be notified");
    }
}
