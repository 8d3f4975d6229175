//! Tells systemd that the node is ready or stopping (`sd_notify(3)`).
//!
//! With `Type=notify`, `NOTIFY_SOCKET` names a datagram socket: a path, or `@` and an abstract
//! name. Without the variable nothing is sent. A failed send logs a warning, which explains why
//! systemd then times out.

use std::ffi::{OsStr, OsString};
use std::io;
use std::os::linux::net::SocketAddrExt;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::net::{SocketAddr, UnixDatagram};
use std::time::Duration;

/// How long a send may block while systemd's socket is full.
const SEND_TIMEOUT: Duration = Duration::from_secs(1);

/// Every log is recovered and served.
pub(crate) const READY: &str = "READY=1";
/// The node is ending.
pub(crate) const STOPPING: &str = "STOPPING=1";

/// The service manager's socket, if `NOTIFY_SOCKET` is set.
#[derive(Debug)]
pub(crate) struct Manager(Option<OsString>);

impl Manager {
    pub(crate) fn from_environment() -> Manager {
        Manager(std::env::var_os("NOTIFY_SOCKET").filter(|name| !name.is_empty()))
    }

    pub(crate) fn notify(&self, state: &str) {
        if let Some(name) = &self.0
            && let Err(error) = send(name, state)
        {
            tracing::warn!(%error, socket = ?name, state, "systemd could not be notified");
        }
    }
}

fn send(name: &OsStr, state: &str) -> io::Result<()> {
    let address = match name.as_bytes().strip_prefix(b"@") {
        Some(name) => SocketAddr::from_abstract_name(name)?,
        None => SocketAddr::from_pathname(name)?,
    };
    let socket = UnixDatagram::unbound()?;
    socket.set_write_timeout(Some(SEND_TIMEOUT))?;
    socket.send_to_addr(state.as_bytes(), &address)?;
    Ok(())
}
