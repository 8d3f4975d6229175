//! `[tls]` and `[access]`: what is encrypted, and the file that says who may do what.
//!
//! Only paths are kept here; `security.rs` reads the files. A setting that would look safe without
//! being safe is refused, such as access rules that a stranger could avoid by posing as a node.

use super::check::{Checked, missing};
use super::{Cluster, ConfigError, Star, bucket, file};
use std::path::PathBuf;

/// Whether connections of one kind use TLS.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum TlsMode {
    /// Connections are plain.
    #[default]
    Off,
    /// Connections use TLS if the other side can.
    Accept,
    /// Plain connections are refused.
    Require,
}

impl TlsMode {
    /// The value as written in the configuration.
    pub fn name(self) -> &'static str {
        match self {
            TlsMode::Off => "off",
            TlsMode::Accept => "accept",
            TlsMode::Require => "require",
        }
    }
}

/// `[tls]`.
#[derive(Clone, Debug, Default)]
pub struct Tls {
    /// For connections between nodes, also those of different clusters.
    pub mode: TlsMode,
    /// For clients and the HTTP ports.
    pub clients: TlsMode,
    /// The node's certificates; without them it makes one at the start.
    pub cert_file: Option<PathBuf>,
    /// Set together with `cert_file`.
    pub key_file: Option<PathBuf>,
    /// The CAs of other nodes' certificates.
    pub node_ca_file: Option<PathBuf>,
    /// The CAs of clients' certificates.
    pub client_ca_file: Option<PathBuf>,
}

impl Tls {
    /// Whether the node speaks TLS at all.
    pub fn is_on(&self) -> bool {
        self.mode != TlsMode::Off || self.clients != TlsMode::Off
    }

    /// Whether every other node must show a certificate.
    pub fn proves_nodes(&self) -> bool {
        self.mode == TlsMode::Require && self.node_ca_file.is_some()
    }
}

/// The callers that need no token.
#[derive(Clone, Copy, Debug)]
pub struct Admits {
    /// `access.insecure`: anyone, until `millrace close`.
    pub strangers: bool,
    /// `access.own_user`: the node's own Unix user, at a port that listens only on loopback.
    pub own_user: bool,
}

pub(super) fn admits(file: &file::Access) -> Checked<Admits> {
    let admits = Admits {
        strangers: file.insecure.unwrap_or(false),
        own_user: file.own_user.unwrap_or(true),
    };
    if !admits.strangers && !admits.own_user && file.file.is_none() {
        let rule = "without access rules, the node could serve nobody";
        let fix = "set access.file, or remove access.own_user";
        return Err(ConfigError::new("access.own_user", false, rule, fix));
    }
    Ok(admits)
}

pub(super) fn tls(file: &file::Tls, cluster: &Cluster, star: &Star) -> Checked<Tls> {
    let mode = mode_of("tls.mode", file.mode.as_deref(), TlsMode::Off)?;
    let tls = Tls {
        mode,
        clients: mode_of("tls.clients", file.clients.as_deref(), mode)?,
        cert_file: path("tls.cert_file", file.cert_file.as_deref())?,
        key_file: path("tls.key_file", file.key_file.as_deref())?,
        node_ca_file: path("tls.node_ca_file", file.node_ca_file.as_deref())?,
        client_ca_file: path("tls.client_ca_file", file.client_ca_file.as_deref())?,
    };
    if tls.cert_file.is_some() && tls.key_file.is_none() {
        return Err(missing("tls.key_file", "name the key of tls.cert_file"));
    }
    if tls.cert_file.is_none() {
        if tls.key_file.is_some() || tls.node_ca_file.is_some() {
            return Err(missing("tls.cert_file", "name this node's certificate"));
        }
        if tls.clients != TlsMode::Off {
            let rule = "clients need a certificate that they can verify";
            let fix = "set tls.cert_file and tls.key_file, or set tls.clients = \"off\" to \
                       encrypt only between nodes";
            return Err(ConfigError::new("tls.cert_file", "(not set)", rule, fix));
        }
    }
    let knows_peers = !cluster.secret_files.is_empty() || tls.node_ca_file.is_some();
    if mode != TlsMode::Off && has_peers(cluster, star) && !knows_peers {
        let rule = "nodes must be able to tell each other from an impostor";
        let fix = "set cluster.secret_file or tls.node_ca_file";
        return Err(ConfigError::new("tls.mode", mode.name(), rule, fix));
    }
    Ok(tls)
}

/// An empty path is refused: an unset shell variable must not switch a protection off.
fn path(key: &str, text: Option<&str>) -> Checked<Option<PathBuf>> {
    if text == Some("") {
        let fix = "name a file, or do not set the key or its variable";
        return Err(ConfigError::new(key, "\"\"", "must not be empty", fix));
    }
    bucket::path(key, text)
}

fn has_peers(cluster: &Cluster, star: &Star) -> bool {
    cluster.nodes.len() > 1 || !star.join.is_empty()
}

fn mode_of(key: &str, text: Option<&str>, default: TlsMode) -> Checked<TlsMode> {
    let Some(text) = text else {
        return Ok(default);
    };
    let all = [TlsMode::Off, TlsMode::Accept, TlsMode::Require];
    let found = all.into_iter().find(|mode| mode.name() == text);
    let rule = "must be off, accept or require";
    found.ok_or_else(|| ConfigError::new(key, format!("{text:?}"), rule, "choose one of them"))
}

pub(super) fn access_file(
    file: &file::Document,
    cluster: &Cluster,
    star: &Star,
    tls: &Tls,
) -> Checked<Option<PathBuf>> {
    let Some(rules) = path("access.file", file.access.file.as_deref())? else {
        return Ok(None);
    };
    let refuse = |rule, fix| Err(ConfigError::new("access.file", rules.display(), rule, fix));
    if has_peers(cluster, star) && cluster.secret_files.is_empty() && !tls.proves_nodes() {
        return refuse(
            "a stranger could avoid the rules by posing as a node",
            "set cluster.secret_file, or tls.node_ca_file with tls.mode = \"require\"",
        );
    }
    if bucket::path("bucket.token_file", file.bucket.token_file.as_deref())?.is_some() {
        return refuse(
            "the rules also cover the bucket, so bucket.token_file must not be set",
            "move its token into the rules with `millrace token new NAME --append --read --from \
             FILE`, and remove bucket.token_file",
        );
    }
    Ok(Some(rules))
}
