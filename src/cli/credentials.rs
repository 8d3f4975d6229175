//! The credentials of all connections that a command makes.

use millrace::client::driver::Credentials;
use millrace::config::{Config, ConfigError};
use millrace::runtime::secret;
use millrace::security::{Security, member};
use std::sync::{Arc, OnceLock};

static CREDENTIALS: OnceLock<Credentials> = OnceLock::new();

/// Sets the credentials of the process. Only the first call counts.
pub(super) fn set(credentials: Credentials) {
    CREDENTIALS.get_or_init(|| credentials);
}

/// Lets the process connect with the secret and the keys of a node, and returns those.
pub(super) fn act_as_node(config: &Config) -> Result<Arc<Security>, ConfigError> {
    let security = Arc::new(Security::load(config, secret::read(config)?)?);
    set(member::credentials(&security));
    Ok(security)
}

/// The credentials of the process.
pub(super) fn credentials() -> Credentials {
    CREDENTIALS.get().cloned().unwrap_or_default()
}
