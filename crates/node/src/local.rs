//! This machine's own node and its credentials, for `millrace` and the load generator.
//!
//! `millrace init` leaves the operator's token and the CA beside the configuration. A command that
//! names no node uses them with that node's address: [`export_variables`]. A command that names
//! nodes may mean another cluster, so it sends the token only over TLS that this CA has verified:
//! [`operator`].

use crate::config::{Config, Overrides, TlsMode, load};
use millrace_client::transport::Credentials;
pub use millrace_client::transport::own_node::{
    CA, CONFIG, OPERATOR_TOKEN, SYSTEM_CONFIG, SYSTEM_CONFIG_VARIABLE, config_file,
};
use std::ffi::OsString;
use std::fs::File;
use std::path::PathBuf;

/// The node's configuration, and the files beside it that the node accepts and this user may read.
struct Folder {
    config: Config,
    ca: Option<PathBuf>,
    token: Option<PathBuf>,
}

impl Folder {
    fn find() -> Option<Folder> {
        let file = config_file()?;
        let overrides = Overrides {
            file: Some(file.clone()),
            ..Overrides::default()
        };
        let config = load(&overrides, std::iter::empty()).ok()?;
        let beside = |name: &str, is_of_use: bool| {
            let path = file.with_file_name(name);
            (is_of_use && File::open(&path).is_ok()).then_some(path)
        };
        Some(Folder {
            ca: beside(CA, config.tls.clients != TlsMode::Off),
            token: beside(OPERATOR_TOKEN, config.access_file.is_some()),
            config,
        })
    }
}

/// Sets the unset ones of the environment variables with which a command reaches this machine's
/// node.
///
/// # Safety
///
/// The process must have no other thread.
pub unsafe fn export_variables(with_token: bool) {
    let Some(Folder { config, ca, token }) = Folder::find() else {
        return;
    };
    let address = &config.node.public_address;
    let token = token.filter(|_| with_token);
    for (name, value) in [
        ("MILLRACE_NODES", Some(OsString::from(address))),
        ("MILLRACE_CA_FILE", ca.map(OsString::from)),
        ("MILLRACE_TOKEN_FILE", token.map(OsString::from)),
    ] {
        if let (None, Some(value)) = (std::env::var_os(name), value) {
            // SAFETY: the caller promises that no other thread reads the environment.
            unsafe { std::env::set_var(name, value) };
        }
    }
}

/// Connects as the operator to the nodes of this machine's cluster, and to any other node without
/// TLS and without a token.
pub fn operator() -> Credentials {
    let own = Folder::find().and_then(|it| Credentials::of_own_node(it.ca?, it.token));
    own.unwrap_or_default()
}
