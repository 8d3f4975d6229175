//! The credentials of all connections that a command makes.

use millrace::client::driver::Credentials;
use millrace::config::{Config, ConfigError};
use millrace::local::Operator;
use millrace::runtime::secret;
use millrace::security::{Security, member};
use std::io;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

static CREDENTIALS: OnceLock<Credentials> = OnceLock::new();
static OPERATOR: OnceLock<Arc<Operator>> = OnceLock::new();

/// Sets the credentials of the process. Only the first call counts.
pub(super) fn set(credentials: Credentials) {
    CREDENTIALS.get_or_init(|| credentials);
}

/// Lets the process connect as the operator to the cluster of this machine's node, if it has one.
pub(super) fn act_as_operator() {
    match Operator::find() {
        Some(operator) => set(OPERATOR.get_or_init(|| operator).credentials()),
        None => set(Credentials::default()),
    }
}

/// Lets the process connect with the secret and the keys of a node, and returns those.
pub(super) fn act_as_node(config: &Config) -> Result<Arc<Security>, ConfigError> {
    let security = Arc::new(Security::load(config, secret::read(config)?)?);
    set(member::credentials(&security));
    Ok(security)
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

/// The credentials for the HTTP port at `address`. It may block for `timeout`.
pub(super) fn credentials_at(address: &str, timeout: Duration) -> io::Result<Credentials> {
    match OPERATOR.get() {
        Some(operator) => operator.credentials_at(address, timeout),
        None => Ok(credentials()),
    }
}
