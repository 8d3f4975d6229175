//! A node's part in `millrace secrets replace`: it takes a new secret in three steps.
//!
//! Between the steps, both secrets are stored in the data directory. So a restart loses nothing,
//! and the files beside the configuration can be written in place, which a service may do where it
//! cannot create a file. `wire/src/trust.rs` says why the steps need no outage.

use super::rules::hex;
use crate::atomic_file;
use crate::config::{Config, ConfigError};
use crate::datadir::files::sync_directory;
use crate::local::OPERATOR_TOKEN;
use millrace_client::transport::TOKEN_PREFIX;
use millrace_wire::body::SecretStep;
use millrace_wire::hex::decode;
use millrace_wire::limits::SECRET_CHANGE_S;
use millrace_wire::trust::{Secret, Secrets};
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};
use std::fs::{self, File, Permissions};
use std::io::{self, ErrorKind, Write};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

/// The name of the file in a data directory.
const FILE: &str = "secret-change.toml";

/// A new secret. Its file holds these bytes in hex.
pub type NewSecret = [u8; 32];

/// The random part of the operator's token that belongs to a secret. Whoever has the secret can
/// make tokens anyway, and this way the token needs no message of its own.
pub fn operator_key(secret: &NewSecret) -> [u8; 32] {
    let hash = Sha256::new_with_prefix("millrace operator").chain_update(secret);
    hash.finalize().into()
}

/// That token.
pub fn operator_token(secret: &NewSecret) -> String {
    format!("{TOKEN_PREFIX}{}", hex(&operator_key(secret)))
}

/// A change that has begun.
#[derive(Clone, Deserialize, Serialize)]
pub struct Change {
    /// What the secret's file held before, in hex.
    old: String,
    new: NewSecret,
    /// The node proves with the new secret.
    is_used: bool,
}

impl Change {
    /// The change from the secret in force to this one, before its first step.
    pub fn begin(config: &Config, new: NewSecret) -> Result<Change, String> {
        let [file] = &config.cluster.secret_files[..] else {
            return Err("cluster.secret_file must name one file; fix: set it so".to_owned());
        };
        let old = match Change::stored(config).map_err(|error| error.to_string())? {
            Some(it) if it.is_used => hex(hex(&it.new).as_bytes()),
            _ => hex(&fs::read(file).map_err(at(file))?),
        };
        let is_used = false;
        let change = Change { old, new, is_used };
        if change.old_secret().is_none() {
            return Err(format!(
                "{} holds no secret; fix: restore it",
                file.display()
            ));
        }
        Ok(change)
    }

    /// The change that a node has begun and not finished.
    pub fn stored(config: &Config) -> Result<Option<Change>, ConfigError> {
        let path = config.node.data_dir.join(FILE);
        if config.cluster.secret_files.is_empty() || !path.exists() {
            return Ok(None);
        }
        let text = fs::read_to_string(&path).unwrap_or_default();
        let change = toml::from_str::<Change>(&text).ok();
        let change = change.filter(|it| it.old_secret().is_some());
        change.map(Some).ok_or_else(|| {
            let rule = "the file is damaged, or this user cannot read it";
            let fix = "run this as the node's user, or copy the file from another node";
            ConfigError::new("node.data_dir", path.display(), rule, fix)
        })
    }

    /// The secret that it leads to.
    pub fn target(&self) -> NewSecret {
        self.new
    }

    /// The change after the step `Use`.
    pub fn used(self) -> Change {
        let is_used = true;
        Change { is_used, ..self }
    }

    /// Both secrets, the one for proofs first.
    pub fn secrets(&self) -> Secrets {
        let mut both = [self.old_secret(), Some(secret_of(&self.new))];
        both.rotate_left(usize::from(self.is_used));
        let [first, second] = both;
        let first = first.expect("the old secret was checked");
        Secrets { first, second }
    }

    fn old_secret(&self) -> Option<Secret> {
        Secret::new(&decode(&self.old)?)
    }

    fn store(&self, path: &Path) -> Result<(), String> {
        let text = toml::to_string(self).expect("it is valid TOML");
        let fill = |file: &mut File| {
            file.set_permissions(Permissions::from_mode(0o600))?;
            file.write_all(text.as_bytes())
        };
        atomic_file::replace(path, &path.with_added_extension("new"), fill).map_err(at(path))
    }
}

/// Takes a step, unless it was taken already. Returns the secrets from now on. Blocks.
pub(super) fn take(config: &Config, step: SecretStep, new: NewSecret) -> Result<Secrets, String> {
    let path = config.node.data_dir.join(FILE);
    let stored = Change::stored(config).map_err(|error| error.to_string())?;
    let only_new = Secrets {
        first: secret_of(&new),
        second: None,
    };
    let fresh = Change::begin(config, new)?;
    let is_finished = stored.is_none() && fresh.old == hex(hex(&new).as_bytes());
    match (step, stored.filter(|it| it.new == new)) {
        _ if is_finished => Ok(only_new),
        (SecretStep::Accept, Some(change)) => Ok(change.secrets()),
        (SecretStep::Accept, None) if is_recent(&path) => Err(format!(
            "another change of the secret is under way; fix: repeat this in {SECRET_CHANGE_S} s"
        )),
        (SecretStep::Accept, None) => {
            for (path, _) in files(config, &new) {
                File::options().write(true).open(&path).map_err(at(&path))?;
            }
            fresh.store(&path)?;
            Ok(fresh.secrets())
        }
        (SecretStep::Use, Some(change)) => {
            let change = change.used();
            change.store(&path)?;
            for (path, text) in files(config, &new) {
                overwrite(&path, &text).map_err(at(&path))?;
            }
            Ok(change.secrets())
        }
        (SecretStep::Retire, Some(change)) if change.is_used => {
            let removed = fs::remove_file(&path);
            let synced = removed.and_then(|()| sync_directory(&config.node.data_dir));
            synced.map(|()| only_new).map_err(at(&path))
        }
        _ => Err("it has missed a step of this change; fix: repeat the command".to_owned()),
    }
}

fn secret_of(new: &NewSecret) -> Secret {
    Secret::new(hex(new).as_bytes()).expect("the length fits")
}

/// Two commands at once must not lead the nodes to different secrets.
fn is_recent(path: &Path) -> bool {
    let age = fs::metadata(path).and_then(|it| it.modified()).ok();
    let age = age.and_then(|it| it.elapsed().ok());
    age.is_some_and(|it| it.as_secs() < SECRET_CHANGE_S)
}

/// The secret's file, and the operator's token if it lies beside it, each with its new text.
fn files(config: &Config, new: &NewSecret) -> Vec<(PathBuf, String)> {
    let secret = config.cluster.secret_files[0].clone();
    let token = secret.with_file_name(OPERATOR_TOKEN);
    let token = token.exists().then(|| (token, operator_token(new) + "\n"));
    Vec::from_iter([(secret, hex(new))].into_iter().chain(token))
}

/// The file is never empty meanwhile, so a program that rereads it finds a token.
fn overwrite(path: &Path, text: &str) -> io::Result<()> {
    let mut file = File::options().write(true).open(path)?;
    file.write_all(text.as_bytes())?;
    file.set_len(text.len() as u64)?;
    file.sync_all()
}

fn at(path: &Path) -> impl Fn(io::Error) -> String {
    move |error| {
        let (path, user) = (path.display(), rustix::process::geteuid().as_raw());
        let fix = match error.kind() {
            ErrorKind::PermissionDenied => format!("chown {user} {path}; chmod 600 {path}"),
            ErrorKind::ReadOnlyFilesystem => {
                format!("give the service ReadWritePaths={path}, and restart it")
            }
            _ => "check that file and its disk".to_owned(),
        };
        format!("{path}: {error}; fix: {fix}")
    }
}

#[cfg(test)]
#[path = "secret_change_tests.rs"]
mod tests;
