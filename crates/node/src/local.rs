//! This machine's own node and its credentials, for `millrace` and the load generator.
//!
//! `millrace init` leaves the operator's token and the CA beside the configuration. A command that
//! names no node uses them with that node's address: [`export_variables`]. A command that names
//! nodes may mean another cluster, so it sends the token only over TLS that this CA has verified:
//! [`Operator`].

use crate::config::{Config, Overrides, TlsMode, load};
use millrace_client::transport::{Credentials, Opener, Stream, connect};
use std::collections::BTreeSet;
use std::ffi::OsString;
use std::fs::File;
use std::io::{self, ErrorKind};
use std::path::PathBuf;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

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
/// The token of a gateway on this machine, which never takes the operator's.
const GATEWAY_TOKEN: &str = "gateway.token";

/// The configuration of this machine's node, if it has one.
pub fn config_file() -> Option<PathBuf> {
    let system = std::env::var_os(SYSTEM_CONFIG_VARIABLE);
    [CONFIG.into(), system.unwrap_or(SYSTEM_CONFIG.into())]
        .into_iter()
        .map(PathBuf::from)
        .find(|it| it.is_file())
}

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
    let own = config_file()
        .map(|it| it.with_file_name(GATEWAY_TOKEN))
        .filter(|it| it.exists());
    let token = if with_token { token } else { own };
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
#[derive(Debug)]
pub struct Operator {
    /// Always has TLS, so the token leaves only after the CA has verified the node.
    own: Credentials,
    /// Addresses that failed the handshake. Each further one would put a line into their logs.
    strangers: Mutex<BTreeSet<String>>,
}

impl Operator {
    /// `None` unless this machine's node has a usable CA beside its configuration.
    pub fn find() -> Option<Arc<Operator>> {
        let folder = Folder::find()?;
        let mut own = Credentials::tls(folder.ca?).ok()?;
        if let Some(token) = folder.token {
            own = own.token_file(token).ok()?;
        }
        let strangers = Mutex::default();
        Some(Arc::new(Operator { own, strangers }))
    }

    /// Credentials for the client ports of any cluster.
    pub fn credentials(self: &Arc<Operator>) -> Credentials {
        Credentials::of_opener(self.clone())
    }

    /// The credentials for one HTTP port. Blocks for a handshake.
    pub fn credentials_at(&self, address: &str, timeout: Duration) -> io::Result<Credentials> {
        let shake = || self.own.secure(connect(address, timeout)?, address);
        Ok(match self.verified(address, shake)? {
            Some(_) => self.own.clone(),
            None => Credentials::default(),
        })
    }

    /// The stream that `open` makes; `None` if the CA does not verify the other side.
    fn verified(
        &self,
        address: &str,
        open: impl FnOnce() -> io::Result<Stream>,
    ) -> io::Result<Option<Stream>> {
        if self.strangers().contains(address) {
            return Ok(None);
        }
        let error = match open() {
            Ok(stream) => return Ok(Some(stream)),
            Err(error) => error,
        };
        match error.kind() {
            ErrorKind::InvalidData | ErrorKind::InvalidInput => {
                self.strangers().insert(address.to_owned());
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

    fn strangers(&self) -> MutexGuard<'_, BTreeSet<String>> {
        self.strangers
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
    }
}

impl Opener for Operator {
    fn open(&self, address: &str, timeout: Duration) -> io::Result<Stream> {
        match self.verified(address, || self.own.open(address, timeout))? {
            Some(stream) => Ok(stream),
            None => Credentials::default().open(address, timeout),
        }
    }
}
