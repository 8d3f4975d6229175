//! What the kernel says about the machine's CPUs, drives and socket buffers.
//!
//! The node derives defaults from it, and `millrace check` warns of settings that limit the node.
//! These modules only read `/sys` and `/proc`. A file that is missing, as in many containers and
//! virtual machines, causes no warning.

pub mod cpus;
pub mod drives;
pub mod quota;
pub mod sockets;
pub mod threads;

use std::fs;
use std::path::Path;

/// The value in one of the kernel's files.
fn value(path: &Path) -> Option<String> {
    Some(fs::read_to_string(path).ok()?.trim().to_owned())
}

/// A command that writes a value into files of `/sys`, now and at every boot.
fn lasting_fix(name: &str, pattern: &str, value: &str) -> String {
    let file = format!("/etc/tmpfiles.d/millrace-{name}.conf");
    format!(
        "echo 'w {pattern} - - - - {value}' | sudo tee {file} && \
         sudo systemd-tmpfiles --create {file}"
    )
}

/// The entries of a directory, which need not exist.
fn entries(path: &Path) -> impl Iterator<Item = fs::DirEntry> + use<> {
    fs::read_dir(path).into_iter().flatten().flatten()
}

/// Writes one file of a made-up `/sys`.
#[cfg(test)]
fn put(root: &Path, name: &str, value: &str) {
    let path = root.join(name);
    fs::create_dir_all(path.parent().unwrap()).unwrap();
    fs::write(path, format!("{value}\n")).unwrap();
}
