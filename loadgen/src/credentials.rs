//! The flags with which the load generator reaches a cluster that has TLS or access rules.
//!
//! They are those of the `millrace` command, and hold for all connections of `exchange.rs`.

use std::path::PathBuf;
use std::sync::{Mutex, PoisonError};

use clap::Args;
use millrace::client::driver::Credentials;

use crate::Failure;

static CURRENT: Mutex<Option<Credentials>> = Mutex::new(None);

/// See the module.
#[derive(Args, Clone, Debug)]
#[command(next_help_heading = "Connecting with TLS or a token")]
pub struct Flags {
    /// Use TLS, and trust the nodes that a CA in this PEM file has signed
    #[arg(long, value_name = "FILE", env = "MILLRACE_CA_FILE")]
    ca_file: Option<PathBuf>,
    /// A client certificate, in PEM
    #[arg(long, value_name = "FILE", env = "MILLRACE_CERT_FILE")]
    cert_file: Option<PathBuf>,
    /// The key of the client certificate, in PEM
    #[arg(long, value_name = "FILE", env = "MILLRACE_KEY_FILE")]
    key_file: Option<PathBuf>,
    /// A file with a token; a load needs the rights append and status
    #[arg(long, value_name = "FILE", env = "MILLRACE_TOKEN_FILE")]
    token_file: Option<PathBuf>,
}

impl Flags {
    /// Reads the files, for all later connections.
    pub fn load(self) -> Result<(), Failure> {
        let files = [self.ca_file, self.cert_file, self.key_file, self.token_file];
        let loaded = Credentials::of_flags(files);
        loaded
            .map(set)
            .map_err(|error| Failure::BadInput(error.to_string()))
    }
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
