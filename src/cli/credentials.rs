//! The credentials of all connections that a command makes.

use millrace::client::driver::Credentials;
use millrace::config::{Config, ConfigError};
use millrace::runtime::secret;
use millrace::security::{Security, member};
use std::sync::{Arc, OnceLock};

static CREDENTIALS: OnceLock<Credentials> = OnceLock::new();
static NODE: OnceLock<Arc<Security>> = OnceLock::new();

/// Sets the credentials of the process. Only the first call counts.
pub(super) fn set(credentials: Credentials) {
    CREDENTIALS.get_or_init(|| credentials);
}

/// Lets the process connect with the secret and the keys of a node, and returns those. If it has
/// credentials already, only [`of_node`] has the new ones.
pub(super) fn act_as_node(config: &Config) -> Result<Arc<Security>, ConfigError> {
    let security = Arc::new(Security::load(config, secret::read(config)?)?);
    let security = NODE.get_or_init(|| security);
    set(member::credentials(security));
    Ok(security.clone())
}

/// The credentials of [`act_as_node`], or else those of the process.
pub(super) fn of_node() -> Credentials {
    NODE.get().map_or_else(credentials, member::credentials)
}

/// Those of this machine's node, if this user may read them.
pub(super) fn of_local_node() -> Option<Credentials> {
    let config = super::ConfigArguments::default().load().ok()?;
    let security = Security::load(&config, secret::read(&config).ok()?).ok()?;
    Some(member::credentials(&Arc::new(security)))
}

/// The credentials of the process.
pub(super) fn credentials() -> Credentials {
    CREDENTIALS.get().cloned().unwrap_or_default()
}
