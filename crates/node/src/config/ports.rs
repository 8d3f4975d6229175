//! Binds the ports that the configuration names.

use super::ConfigError;
use std::io::{self, ErrorKind};
use std::net::TcpListener;
use std::time::{Duration, Instant};

/// How long to retry a port that is in use, before assuming that another process owns it.
const BIND_TIMEOUT: Duration = Duration::from_secs(2);

/// Repeats `bind` while the port is in use. A node that has just ended frees its ports only once
/// the kernel has torn down its threads and rings.
pub(crate) fn bind_patiently<T>(bind: impl Fn() -> io::Result<T>) -> io::Result<T> {
    let until = Instant::now() + BIND_TIMEOUT;
    loop {
        match bind() {
            Err(error) if error.kind() == ErrorKind::AddrInUse && Instant::now() < until => {
                std::thread::sleep(Duration::from_millis(5));
            }
            bound => return bound,
        }
    }
}

/// Binds a non-blocking HTTP listener. `key` names the address's setting in an error.
pub fn open_port(key: &str, address: &str) -> Result<TcpListener, ConfigError> {
    // The resolver knows zones, as in `[fe80::1%eth0]:7900`, but only without the brackets.
    let parts = address.strip_prefix('[').and_then(|it| it.split_once("]:"));
    let parts = parts.and_then(|(host, port)| Some((host, port.parse::<u16>().ok()?)));
    let listener =
        bind_patiently(|| parts.map_or_else(|| TcpListener::bind(address), TcpListener::bind));
    let listener = listener.and_then(|listener| listener.set_nonblocking(true).map(|()| listener));
    listener.map_err(|error| {
        let value = format!("{address} ({error})");
        let rule = "the address must be this machine's and the port free";
        ConfigError::new(key, value, rule, "name another one, or \"off\"")
    })
}
