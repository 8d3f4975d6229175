//! Reads the cluster's secret at the start, and checks its owner, mode and length.
//!
//! The contents go only into [`Secrets`], which cannot be printed. No error shows a byte of them.

use crate::config::{Config, ConfigError};
use crate::security::secret_change::Change;
use millrace_wire::limits::{SECRET_BYTES_MAX, SECRET_BYTES_MIN};
use millrace_wire::trust::{Secret, Secrets};
use std::fs::OpenOptions;
use std::io::{self, Read};
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
use std::path::Path;

/// Reads the secrets from the files in `cluster.secret_file`; `None` if it is not set. During a
/// change of the secret, they come from the data directory.
pub fn read(config: &Config) -> Result<Option<Secrets>, ConfigError> {
    if let Some(change) = Change::stored(config)? {
        return Ok(Some(change.secrets()));
    }
    let files = config.cluster.secret_files.iter();
    let mut secrets = Vec::new();
    for file in files {
        secrets.push(read_one(file, node_user(&config.node.data_dir))?);
    }
    let mut secrets = secrets.into_iter();
    Ok(secrets.next().map(|first| Secrets {
        first,
        second: secrets.next(),
    }))
}

/// Who runs the node. Root's commands, such as `sudo millrace token`, act for the owner of its
/// data.
fn node_user(data: &Path) -> Owner {
    let own = Owner {
        user: rustix::process::geteuid().as_raw(),
        group: rustix::process::getegid().as_raw(),
    };
    match data.metadata() {
        Ok(data) if own.user == 0 && data.uid() != 0 => Owner {
            user: data.uid(),
            group: data.gid(),
        },
        _ => own,
    }
}

fn read_one(path: &Path, node: Owner) -> Result<Secret, ConfigError> {
    let failed = |error: io::Error| {
        let rule = "must be a file that the user of the node can read";
        let fix = "give all nodes a copy of one file, made for example by `head -c 32 \
                    /dev/urandom`, and mode 0600";
        refused(path, error.to_string(), rule, fix.to_owned())
    };
    // A blocking open of a FIFO would wait for a writer.
    let mut options = OpenOptions::new();
    let file = options.read(true).custom_flags(libc::O_NONBLOCK).open(path);
    let file = file.map_err(failed)?;
    let metadata = file.metadata().map_err(failed)?;
    if !metadata.is_file() {
        let fix = "name a regular file".to_owned();
        return Err(refused(
            path,
            "not a regular file".to_owned(),
            "must be a file",
            fix,
        ));
    }

    let owner = Owner {
        user: metadata.uid(),
        group: metadata.gid(),
    };
    check_access(path, metadata.mode() & 0o7777, owner, node)?;
    let mut bytes = Vec::new();
    let most = SECRET_BYTES_MAX as u64 + 1;
    file.take(most).read_to_end(&mut bytes).map_err(failed)?;
    Secret::new(&bytes).ok_or_else(|| {
        let rule = format!("must hold {SECRET_BYTES_MIN} to {SECRET_BYTES_MAX} bytes");
        let fix = "make one for all nodes, for example by `head -c 32 /dev/urandom`";
        let held = match bytes.len() {
            len if len > SECRET_BYTES_MAX => "more".to_owned(),
            len => format!("{len} bytes"),
        };
        refused(path, held, &rule, fix.to_owned())
    })
}

/// The user and the group of a file or a process.
#[derive(Clone, Copy)]
struct Owner {
    user: u32,
    group: u32,
}

/// Checks that only the node and root can read or change a file with this mode and owner.
fn check_access(path: &Path, mode: u32, file: Owner, node: Owner) -> Result<(), ConfigError> {
    // systemd gives the files of its credentials the mode 0440 and the group of root.
    let allowed = match file.group {
        group if group == 0 || group == node.group => 0o040,
        _ => 0,
    };
    if mode & 0o077 & !allowed != 0 {
        let rule = "only its owner, and the group of root or of the node, may read it";
        let fix = format!("chmod 600 {}", path.display());
        return Err(refused(path, format!("mode {mode:04o}"), rule, fix));
    }
    if file.user != node.user && file.user != 0 {
        let rule = "must belong to the user of the node or to root";
        let fix = format!("chown {} {}", node.user, path.display());
        return Err(refused(path, format!("owner {}", file.user), rule, fix));
    }
    Ok(())
}

fn refused(path: &Path, why: String, rule: &str, fix: String) -> ConfigError {
    let value = format!("{} ({why})", path.display());
    ConfigError::new("cluster.secret_file", value, rule, fix)
}

#[cfg(test)]
#[path = "secret_tests.rs"]
mod tests;
