//! The flags with which a command reaches a cluster that has TLS or access rules.

use super::Credentials;
use super::credentials::Warning;
use clap::Args;
use std::path::{Path, PathBuf};

const INCOMPLETE: &str = "a client certificate: it needs a CA, a certificate and its key; fix: \
                          pass --ca-file, --cert-file and --key-file";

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
    /// The file of `--token-file`.
    pub fn token_file(&self) -> Option<&Path> {
        self.token_file.as_deref()
    }

    /// Reads the files. An error names the cause and the fix.
    pub fn load(self) -> Result<Credentials, String> {
        let of_operator = self
            .token_file()
            .filter(|it| it.ends_with("operator.token"));

        let warning = if of_operator.is_some() {
            Warning::Always
        } else {
            Warning::BeyondLoopback
        };
        let tls = match (self.ca_file, self.cert_file, self.key_file) {
            (None, None, None) => Ok(Credentials::default()),
            (Some(ca), None, None) => Credentials::tls(ca),
            (Some(ca), Some(cert), Some(key)) => Credentials::mutual_tls(ca, cert, key),
            _ => return Err(INCOMPLETE.to_owned()),
        };
        let all = match self.token_file {
            Some(path) => tls.and_then(|tls| tls.token_file(path)),
            None => tls,
        };
        all.map(|it| it.warning(warning))
            .map_err(|error| error.to_string())
    }
}
