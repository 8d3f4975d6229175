//! Makes the files of a new node, for `millrace init`.
//!
//! A primary's configuration has `cluster.join`, so no start of it ever founds a cluster. Only
//! [`found`] does, by writing the first node list into the data directory. `init/token.rs` has the
//! secrets, `init/settings.rs` the configuration, and `init/files.rs` writes them all or none.

mod files;
mod settings;
mod token;

pub use files::{Files, Owner, Readers};
pub use settings::Settings;
pub use token::JoinToken;

use crate::config::{Config, ConfigError};
use crate::datadir::files::refused_file;
use crate::datadir::identity;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// Why a machine asks for an invitation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Purpose {
    /// It will be added, and takes its id later.
    Preview,
    /// It will be added, and no later invitation may have its id.
    NewId,
    /// It replaces a node under that node's id, or belongs to another site.
    Settings,
}

/// What a cluster tells a machine that wants to join.
#[derive(Clone, Debug, Deserialize, Serialize)]
#[non_exhaustive]
pub struct Invitation {
    /// An id that no node has had.
    pub id: u32,
    /// The address of each node.
    pub nodes: BTreeMap<u32, String>,
    /// Keys of the configuration, each with its value as `--set` takes it.
    pub settings: BTreeMap<String, String>,
    /// The text of the access file, which holds only hashes of tokens.
    pub rules: Option<String>,
    /// The keys for which the new node needs a secret or a certificate of its own.
    pub files: Vec<String>,
    /// The text of `grants.toml`, if the cluster has any.
    pub grants: Option<String>,
    /// The keys of `[kafka]` that nodes share, if the port is on.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub kafka: BTreeMap<String, String>,
}

/// Founds a cluster of this one node in its empty data directory, with every capability on.
pub fn found(config: &Config) -> Result<(), ConfigError> {
    let directory = &config.node.data_dir;
    let _lock = identity::lock(directory)?;
    identity::found(config).map_err(|error| refused_file(directory, &error, "must be writable"))
}
