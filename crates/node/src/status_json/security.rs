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
    /// Equal on nodes with equal rules; `None` without rules.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub rules_digest: Option<String>,
    /// The same without the names that only mirror, which differ between sites.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub clients_digest: Option<String>,
    /// Equal on nodes with equal grants and revocations; `None` without any.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub grants_digest: Option<String>,
    /// The nearest expiries of tokens, one for each name.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub token_expiries: Vec<TokenExpiry>,
    /// Whether it keeps its grants from other sites, because it has `tls.node_ca_file`.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub own_grants: bool,
    /// Why the grants in force are not on the disk.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub grants_problem: Option<String>,
    /// Requests that the rules refused.
    pub denials: Vec<Denials>,
    /// Why changed files are not in force.
    pub problems: Vec<String>,
    /// Certificates and tokens that expire soon, and settings that are probably not meant.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub warnings: Vec<String>,
}

impl Security {
    /// Every problem with the files, each with its fix.
    pub fn reasons(&self) -> impl Iterator<Item = String> {
        let changed = self.problems.iter();
        let changed = changed.map(|problem| format!("a changed file is not in force: {problem}"));
        let unstored = self
            .grants_problem
            .iter()
            .map(|it| format!("a change of the tokens is not stored: {it}"));
        changed
            .chain(self.certificates.iter().filter_map(|it| it.problem.clone()))
            .chain(unstored)
    }

    /// Why no client can connect: clients must use TLS, and refuse the node's certificate.
    pub fn lockout(&self) -> Option<&String> {
        if self.tls_clients != "require" {
            return None;
        }
        let mut files = self.certificates.iter();
        files
            .find(|it| it.file == "tls.cert_file")?
            .problem
            .as_ref()
    }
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
    /// Why its certificates are of no use now, with the fix.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub problem: Option<String>,
}

/// The token of a name that expires next, or its last token if all have expired.
#[derive(Clone, Debug, PartialEq, Deserialize, Serialize)]
#[non_exhaustive]
pub struct TokenExpiry {
    /// The name that the token stands for.
    pub name: String,
    /// The first digits of its hash.
    pub hash: String,
    /// When it stops working, as Unix time.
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
