//! A CA and its certificates, made by openssl in a folder.

use crate::support::{finish, text};
use std::path::Path;
use std::process::Command;

/// Writes `NAME.pem` and `NAME.key`, a CA.
pub fn authority(folder: &Path, name: &str) {
    request(folder, name, "");
}

/// Writes `NAME.pem` and `NAME.key`, signed by a CA. `hosts` is like `DNS:a.example,IP:127.0.0.1`.
pub fn issue(folder: &Path, name: &str, ca: &str, hosts: &str) {
    let flags = format!(
        "-CA {ca}.pem -CAkey {ca}.key -addext basicConstraints=CA:FALSE \
         -addext subjectAltName={hosts}"
    );
    request(folder, name, &flags);
}

fn request(folder: &Path, name: &str, flags: &str) {
    let new = "req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days 30";
    let files = format!("-subj /CN={name} -keyout {name}.key -out {name}.pem");
    openssl(folder, &format!("{new} {files} {flags}"));
}

/// Runs openssl in a folder, and returns its output.
pub fn openssl(folder: &Path, words: &str) -> String {
    let mut command = Command::new("openssl");
    command.current_dir(folder).args(words.split_whitespace());
    let output = finish(command);
    assert!(output.status.success(), "{}", text(&output.stderr));
    text(&output.stdout)
}
