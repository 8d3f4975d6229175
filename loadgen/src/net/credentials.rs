//! The credentials of all connections of `exchange.rs`.

use std::sync::{Mutex, PoisonError};

use millrace_client::driver::Credentials;
use millrace_client::transport::Flags;
use millrace_node::local;

use crate::Failure;

static CURRENT: Mutex<Option<Credentials>> = Mutex::new(None);

/// Reads the files that the flags name, for all later connections. Without any, the process
/// connects as the operator to the cluster of this machine's node, as `millrace` does.
pub fn load(flags: Flags) -> Result<(), Failure> {
    let named = flags.load().map_err(Failure::BadInput)?;
    set(named.is_none().then(local::operator).unwrap_or(named));
    Ok(())
}

/// Sets the credentials of all later connections.
pub fn set(credentials: Credentials) {
    *CURRENT.lock().unwrap_or_else(PoisonError::into_inner) = Some(credentials);
}

/// The credentials for a new connection.
pub fn current() -> Credentials {
    let current = CURRENT.lock().unwrap_or_else(PoisonError::into_inner);
    current.clone().unwrap_or_default()
}
