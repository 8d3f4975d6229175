//! Fits the packaged services to a data directory outside `/var/lib/millrace`.

use crate::cli::Failure;
use millrace::init::{Files, Readers};
use std::path::Path;

/// `ProtectHome`, `PrivateTmp` and `PrivateDevices` hide these from the service.
const HIDDEN: [&str; 6] = ["/home", "/root", "/run/user", "/tmp", "/var/tmp", "/dev"];

/// Lets the node write there, and keeps the gateway out. `systemctl enable` loads the files.
pub(super) fn allow(data: &Path, files: &mut Files) -> Result<(), Failure> {
    if data.starts_with("/var/lib/millrace") {
        return Ok(());
    }
    let path = data.display().to_string();
    let is_plain = path
        .chars()
        .all(|it| it.is_alphanumeric() || "/._-".contains(it));
    if !is_plain || path.contains("/..") || HIDDEN.iter().any(|it| data.starts_with(it)) {
        return Err(Failure::Input(format!(
            "the service cannot use {path}; fix: choose a path of letters, \
             digits and /._- outside {}",
            HIDDEN.join(", ")
        )));
    }
    for (unit, lines) in [
        (
            "millrace",
            format!("[Unit]\nRequiresMountsFor={path}\n\n[Service]\nReadWritePaths={path}\n"),
        ),
        (
            "millrace-gateway",
            format!("[Service]\nInaccessiblePaths=-{path}\n"),
        ),
    ] {
        let file = format!("/etc/systemd/system/{unit}.service.d/data-dir.conf");
        if !std::fs::read_to_string(&file).is_ok_and(|it| it == lines) {
            files.write(file, &lines, Readers::All)?;
        }
    }
    Ok(())
}
