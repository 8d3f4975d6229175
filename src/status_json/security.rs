//! The part `security` of the status document: TLS and the access rules.
//!
//! All counts begin at the start of the process.

use serde::{Deserialize, Serialize};

/// The state of TLS and of the access rules.
#[derive(Clone, Debug, PartialEq, Deserialize, Serialize)]
#[non_exhaustive]
pub struct Security {
    /// The setting `tls.mode`.
    pub tls_mode: String,
    /// The setting `tls.clients`.
    pub tls_clients: String,
    /// The certificate files in use.
    pub certificates: Vec<Certificate>,
    /// TLS handshakes that an accepted connection did not complete.
    pub failed_handshakes: u64,
    /// Open connections without TLS.
    pub plain_connections: PlainConnections,
    /// HTTP requests without TLS.
    pub plain_http_requests: u64,
    /// Requests that the rule for `anonymous` allowed.
    pub anonymous_requests: u64,
    /// Grows with each change of the rules; `None` without rules.
    pub rules_version: Option<u64>,
    /// Requests that the rules refused.
    pub denials: Vec<Denials>,
    /// Why changed files are not in force.
    pub problems: Vec<String>,
}

/// A file of certificates.
#[derive(Clone, Debug, PartialEq, Deserialize, Serialize)]
#[non_exhaustive]
pub struct Certificate {
    /// The configuration key that names the file.
    pub file: String,
    /// The serial number of its first certificate.
    pub serial: String,
    /// The earliest expiry of its certificates, as Unix time.
    pub expires_at_s: i64,
}

/// Open connections without TLS.
#[derive(Clone, Copy, Debug, PartialEq, Deserialize, Serialize)]
#[non_exhaustive]
pub struct PlainConnections {
    /// Of other nodes.
    pub node: u64,
    /// Of clients.
    pub client: u64,
}

/// The refused requests of one name for one right.
#[derive(Clone, Debug, PartialEq, Deserialize, Serialize)]
#[non_exhaustive]
pub struct Denials {
    /// The name in the access file.
    pub name: String,
    /// The right that it lacked.
    pub right: String,
    /// The number of requests.
    pub count: u64,
}
