//! The flags with which a command reaches a cluster that has TLS or access rules.

use super::Credentials;
use clap::Args;
use std::path::{Path, PathBuf};

/// See the module.
#[derive(Args, Clone, Debug)]
#[command(next_help_heading = "Connecting with TLS or a token")]
pub struct Flags {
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
    /// A file with a token from `millrace token new`, which needs no --ca-file.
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
    /// The file of `--ca-file`.
    pub fn ca_file(&self) -> Option<&Path> {
        self.ca_file.as_deref()
    }

    /// The file of `--token-file`.
    pub fn token_file(&self) -> Option<&Path> {
        self.token_file.as_deref()
    }

    /// Reads the files. An error names the cause and the fix.
    pub fn load(self) -> Result<Credentials, String> {
        let files = [self.ca_file, self.cert_file, self.key_file, self.token_file];
        Credentials::of_named(files).map_err(|error| error.to_string())
    }
}
