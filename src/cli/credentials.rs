//! The flags with which every command reaches a cluster that has TLS or access rules.
//!
//! They hold for all connections of the process. The files are read only if a command connects.

use super::Failure;
use clap::Args;
use millrace::client::driver::Credentials;
use std::path::PathBuf;
use std::sync::OnceLock;

static CREDENTIALS: OnceLock<Credentials> = OnceLock::new();

/// See the module.
#[derive(Args, Debug)]
#[command(next_help_heading = "Connecting with TLS or a token")]
pub(super) struct Flags {
    /// Use TLS, and trust the nodes that a CA in this PEM file has signed.
    #[arg(long, global = true, value_name = "FILE", env = "MILLRACE_CA_FILE")]
    #[arg(value_parser = file)]
    ca_file: Option<PathBuf>,
    /// A client certificate, in PEM.
    #[arg(long, global = true, value_name = "FILE", env = "MILLRACE_CERT_FILE")]
    #[arg(value_parser = file)]
    cert_file: Option<PathBuf>,
    /// The key of the client certificate, in PEM.
    #[arg(long, global = true, value_name = "FILE", env = "MILLRACE_KEY_FILE")]
    #[arg(value_parser = file)]
    key_file: Option<PathBuf>,
    /// A file with a token from `millrace token new`.
    #[arg(long, global = true, value_name = "FILE", env = "MILLRACE_TOKEN_FILE")]
    #[arg(value_parser = file)]
    token_file: Option<PathBuf>,
}

fn file(text: &str) -> Result<PathBuf, &'static str> {
    match text {
        "" => Err("must name a file; if its MILLRACE_ variable is empty, unset that"),
        path => Ok(path.into()),
    }
}

impl Flags {
    /// Reads the files, for [`credentials`].
    pub(super) fn load(self) -> Result<(), Failure> {
        let files = [self.ca_file, self.cert_file, self.key_file, self.token_file];
        let loaded = Credentials::of_flags(files);
        set(loaded.map_err(|error| Failure::Input(error.to_string()))?);
        Ok(())
    }
}

/// Sets the credentials of the process. Only the first call counts.
pub(super) fn set(credentials: Credentials) {
    CREDENTIALS.get_or_init(|| credentials);
}

/// The credentials of the process.
pub(super) fn credentials() -> Credentials {
    CREDENTIALS.get().cloned().unwrap_or_default()
}
