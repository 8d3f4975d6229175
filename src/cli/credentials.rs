//! The credentials of all connections that a command makes.

use millrace::client::driver::Credentials;
use std::sync::OnceLock;

static CREDENTIALS: OnceLock<Credentials> = OnceLock::new();

/// Sets the credentials of the process. Only the first call counts.
pub(super) fn set(credentials: Credentials) {
    CREDENTIALS.get_or_init(|| credentials);
}

/// The credentials of the process.
pub(super) fn credentials() -> Credentials {
    CREDENTIALS.get().cloned().unwrap_or_default()
}
