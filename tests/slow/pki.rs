//! A CA and its certificates, made by openssl in a folder, or with any dates by [`Dated`].

use crate::support::{finish, text};
use base64::Engine;
use rcgen::{BasicConstraints, CertificateParams, DnType, IsCa, Issuer, KeyPair};
use std::ops::Range;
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
    let new = "req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days 365";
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

/// A certificate and its key. Its lifetime is given in seconds from now.
pub struct Dated {
    pub pem: String,
    issuer: Issuer<'static, KeyPair>,
}

impl Dated {
    /// A CA; a root if it has no issuer.
    pub fn authority(name: &str, valid: Range<i64>, issuer: Option<&Dated>) -> Dated {
        Dated::signed(name, valid, issuer, true)
    }

    /// A certificate for `holder.example` and 127.0.0.1.
    pub fn holder(valid: Range<i64>, issuer: &Dated) -> Dated {
        Dated::signed("holder", valid, Some(issuer), false)
    }

    pub fn signed(name: &str, valid: Range<i64>, issuer: Option<&Dated>, is_ca: bool) -> Dated {
        let hosts = [format!("{name}.example"), "127.0.0.1".to_owned()];
        let mut wanted = CertificateParams::new(hosts).unwrap();
        wanted.distinguished_name.push(DnType::CommonName, name);
        let at = |seconds| time::OffsetDateTime::now_utc() + time::Duration::seconds(seconds);
        (wanted.not_before, wanted.not_after) = (at(valid.start), at(valid.end));
        if is_ca {
            wanted.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        }
        let key = KeyPair::generate().unwrap();
        let made = match issuer {
            Some(ca) => wanted.signed_by(&key, &ca.issuer),
            None => wanted.self_signed(&key),
        };
        Dated {
            pem: pem("CERTIFICATE", made.unwrap().der()),
            issuer: Issuer::new(wanted, key),
        }
    }

    pub fn key_pem(&self) -> String {
        pem("PRIVATE KEY", &self.issuer.key().serialize_der())
    }
}

fn pem(label: &str, der: &[u8]) -> String {
    let digits = base64::engine::general_purpose::STANDARD.encode(der);
    let lines: Vec<String> = digits.as_bytes().chunks(64).map(text).collect();
    let lines = lines.join("\n");
    format!("-----BEGIN {label}-----\n{lines}\n-----END {label}-----\n")
}
