//! This machine's own node, for commands that name no configuration or no node.
//!
//! `millrace init` leaves the operator's token and the CA beside the configuration. They are used
//! only together with that node's address, so the token never goes to a node that `--node` names.

use millrace::config::{Overrides, TlsMode, load};
use std::ffi::OsString;
use std::fs::File;
use std::path::PathBuf;

/// The configuration in the working directory.
pub(super) const CONFIG: &str = "millrace.toml";
/// The configuration of the Debian package.
pub(super) const SYSTEM_CONFIG: &str = "/etc/millrace/node.toml";
pub(super) const CA: &str = "ca.pem";
pub(super) const OPERATOR_TOKEN: &str = "operator.token";

/// The configuration of this machine's node, if it has one.
pub(super) fn config_file() -> Option<PathBuf> {
    [CONFIG, SYSTEM_CONFIG]
        .into_iter()
        .map(PathBuf::from)
        .find(|it| it.is_file())
}

/// The environment variables with which a command reaches this machine's node.
pub(super) fn variables(with_token: bool) -> Option<Vec<(&'static str, OsString)>> {
    let file = config_file()?;
    let overrides = Overrides {
        file: Some(file.clone()),
        ..Overrides::default()
    };
    let config = load(&overrides, std::iter::empty()).ok()?;
    let mut all = vec![("MILLRACE_NODES", config.node.public_address.clone().into())];
    let files = [
        ("MILLRACE_CA_FILE", CA, config.tls.clients != TlsMode::Off),
        (
            "MILLRACE_TOKEN_FILE",
            OPERATOR_TOKEN,
            with_token && config.access_file.is_some(),
        ),
    ];
    for (variable, name, is_of_use) in files {
        let path = file.with_file_name(name);
        if is_of_use && File::open(&path).is_ok() {
            all.push((variable, path.into()));
        }
    }
    Some(all)
}
