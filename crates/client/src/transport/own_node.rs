//! The files that `millrace init` leaves beside the configuration of this machine's node.
//!
//! Commands and libraries use them if they are given no credentials. The nodes that they dial may
//! be of another cluster, so the operator's token leaves only over TLS that this CA has verified.
//! Any other node gets a plain connection without a token: see `Strangers`.

use super::Stream;
use std::collections::BTreeSet;
use std::io::{self, ErrorKind};
use std::path::PathBuf;
use std::sync::{Mutex, MutexGuard, PoisonError};

/// The configuration in the working directory.
pub const CONFIG: &str = "millrace.toml";
/// The configuration of the Debian package.
pub const SYSTEM_CONFIG: &str = "/etc/millrace/node.toml";
/// Names another file in its place. If the variable is empty, there is none.
pub const SYSTEM_CONFIG_VARIABLE: &str = "MILLRACE_SYSTEM_CONFIG";
/// The cluster's CA, beside the configuration.
pub const CA: &str = "ca.pem";
/// The operator's token, beside the configuration.
pub const OPERATOR_TOKEN: &str = "operator.token";

/// The configuration of this machine's node, if it has one.
pub fn config_file() -> Option<PathBuf> {
    let system = std::env::var_os(SYSTEM_CONFIG_VARIABLE);
    [CONFIG.into(), system.unwrap_or(SYSTEM_CONFIG.into())]
        .into_iter()
        .map(PathBuf::from)
        .find(|it| it.is_file())
}

/// Addresses that failed the handshake. Each further one would put a line into their logs.
#[derive(Debug, Default)]
pub(super) struct Strangers(Mutex<BTreeSet<String>>);

impl Strangers {
    /// The stream that `open` makes; `None` if the CA does not verify the other side.
    pub(super) fn verified(
        &self,
        address: &str,
        open: impl FnOnce() -> io::Result<Stream>,
    ) -> io::Result<Option<Stream>> {
        if self.known().contains(address) {
            return Ok(None);
        }
        let error = match open() {
            Ok(stream) => return Ok(Some(stream)),
            Err(error) => error,
        };
        match error.kind() {
            ErrorKind::InvalidData | ErrorKind::InvalidInput => {
                self.known().insert(address.to_owned());
                Ok(None)
            }
            // A node without TLS may hang up, but so does one of ours that stops. So ask again
            // next time.
            ErrorKind::UnexpectedEof | ErrorKind::ConnectionReset | ErrorKind::BrokenPipe => {
                Ok(None)
            }
            _ => Err(error),
        }
    }

    fn known(&self) -> MutexGuard<'_, BTreeSet<String>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
