//! Reads certificates and keys from PEM files, and tokens.
//!
//! rustls parses the PEM, and ignores text around the blocks. One file may hold both a key and its
//! certificates. A certificate that cannot be read is an error, never skipped. No error shows a
//! file's contents.

use millrace_wire::limits::SECURITY_FILE_BYTES;
use rustls::RootCertStore;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::sign::CertifiedKey;
use std::fs::File;
use std::io::Read;
use std::path::Path;

pub(super) const TOKEN_FIX: &str = "use the output of `millrace token new`";
const PEM_FIX: &str = "save it as PEM in ASCII, without a byte order mark, and with each \
                       -----BEGIN CERTIFICATE----- at the start of a line; `openssl x509` converts \
                       DER and a TRUSTED CERTIFICATE";

/// Why a file is of no use.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Unusable {
    /// What is wrong with it.
    pub why: String,
    /// What to do.
    pub fix: &'static str,
}

impl Unusable {
    /// A reason and its fix.
    pub fn new(why: impl ToString, fix: &'static str) -> Unusable {
        let why = why.to_string();
        Unusable { why, fix }
    }
}

/// The contents of a small file.
pub fn read(path: &Path) -> Result<Vec<u8>, Unusable> {
    let mut bytes = Vec::new();
    let most = SECURITY_FILE_BYTES as u64;
    let read = File::open(path).and_then(|file| file.take(most + 1).read_to_end(&mut bytes));
    read.map_err(|error| Unusable::new(error, "name a file that this user can read"))?;
    if bytes.len() > SECURITY_FILE_BYTES {
        let why = format!("it has more than {most} bytes");
        return Err(Unusable::new(why, "name the right file"));
    }
    Ok(bytes)
}

/// The token of a file, without the white space around it.
pub fn token(bytes: &[u8]) -> Result<String, Unusable> {
    let token = String::from_utf8_lossy(bytes).trim().to_owned();
    if token.starts_with(JOIN_PREFIX) {
        let why = "this is a join token, which holds the cluster's secrets and is never sent";
        return Err(Unusable::new(
            why,
            "use operator.token, or a token of `millrace token new`",
        ));
    }
    if token.is_empty() || !token.bytes().all(|byte| byte.is_ascii_graphic()) {
        let why = "it must hold a token and nothing else: one word of ASCII characters, without a \
                   byte order mark";
        return Err(Unusable::new(why, TOKEN_FIX));
    }
    Ok(token)
}

/// How the file `join.token` begins.
pub const JOIN_PREFIX: &str = "mrjoin1.";

/// All certificates of a file, at least one.
pub fn certificates(pem: &[u8]) -> Result<Vec<CertificateDer<'static>>, Unusable> {
    let all: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(pem).collect();
    let all = all.map_err(|_| Unusable::new("a PEM block is incomplete or damaged", PEM_FIX))?;
    if all.len() < expected_certificates(pem) {
        return Err(Unusable::new("a certificate in it cannot be read", PEM_FIX));
    }
    if all.is_empty() && PrivateKeyDer::from_pem_slice(pem).is_ok() {
        let why = "it holds a key, not a certificate";
        return Err(Unusable::new(why, "swap the two files"));
    }
    if all.is_empty() {
        return Err(Unusable::new("it holds no certificate", PEM_FIX));
    }
    if pem.contains(&0) {
        return Err(Unusable::new("a part of it is not text", PEM_FIX));
    }
    Ok(all)
}

/// How many certificates a file has, counted by their first and last lines. rustls takes a block
/// with an unknown or damaged first line for a comment, and would drop its certificate.
fn expected_certificates(pem: &[u8]) -> usize {
    let text = String::from_utf8_lossy(pem);
    let lines = text.split(['\n', '\r']).filter(|line| {
        line.contains("CERTIFICATE") && !line.contains("REQUEST") && !line.starts_with('#')
    });
    let edges = lines.map(|line| line.matches("BEGIN ").count() + line.matches("END ").count());
    edges.sum::<usize>().div_ceil(2)
}

/// The certificates of a file as trusted CAs.
pub fn authorities(pem: &[u8]) -> Result<RootCertStore, Unusable> {
    let mut roots = RootCertStore::empty();
    match roots.add_parsable_certificates(certificates(pem)?) {
        (0, _) => Err(damaged_certificate()),
        _ => Ok(roots),
    }
}

/// The error for a PEM block that is no X.509 certificate.
pub fn damaged_certificate() -> Unusable {
    Unusable::new("a certificate is damaged", "copy the file again")
}

/// The key of a file, together with the `chain` of certificates that it belongs to.
pub fn key(pem: &[u8], chain: Vec<CertificateDer<'static>>) -> Result<CertifiedKey, Unusable> {
    let key = PrivateKeyDer::from_pem_slice(pem).map_err(|_| {
        let fix = "name a PEM file with BEGIN PRIVATE KEY, in ASCII without a byte order mark; \
                   `openssl pkey` removes a passphrase";
        Unusable::new("it holds no unencrypted private key", fix)
    })?;
    CertifiedKey::from_der(chain, key, &super::PROVIDER).map_err(|error| match error {
        rustls::Error::InconsistentKeys(_) => Unusable::new(
            "the key does not belong to the first certificate",
            "name a matching pair, with the own certificate before those of CAs",
        ),
        rustls::Error::InvalidCertificate(_) => Unusable::new(
            "the key's certificate is damaged, or is not of X.509 version 3",
            "make a certificate with a subjectAltName",
        ),
        _ => Unusable::new(
            "this kind of key is not supported",
            "use ECDSA P-256 or P-384, Ed25519, or RSA of 2,048 to 4,096 bits, without passphrase",
        ),
    })
}

#[cfg(test)]
mod tests {
    //! Tests that a PEM file gives all its certificates, or an error.

    use super::*;
    use proptest::prelude::*;
    use proptest::test_runner::RngSeed;

    /// The parser does not look into the bytes of a block.
    const BLOCK: &str = "-----BEGIN CERTIFICATE-----\nAQID\nBAUG\n-----END CERTIFICATE-----\n";

    fn count(bytes: impl AsRef<[u8]>) -> Option<usize> {
        certificates(bytes.as_ref()).ok().map(|all| all.len())
    }

    #[test]
    fn joined_files_keep_every_certificate() {
        for text in [
            BLOCK.repeat(2).replace('\n', "\r\n"),
            format!("{BLOCK}subject=CN=a\n{BLOCK}").replace('\n', "\r"),
            format!("{BLOCK}# {}\n{BLOCK}", BLOCK.replace('\n', "\n# ")),
        ] {
            assert_eq!(count(&text), Some(2), "{text:?}");
        }
    }

    #[test]
    fn a_certificate_that_cannot_be_read_is_an_error() {
        let wide: String = BLOCK.chars().flat_map(|it| [it, '\0']).collect();
        for second in [
            BLOCK.replace("CERTIFICATE", "TRUSTED CERTIFICATE"),
            BLOCK.replace("-----", "\u{2014}\u{2013}"),
            BLOCK.replace('\n', " "),
            BLOCK.replace('\n', "\n> "),
            BLOCK.replace("-----BEGIN CERTIFICATE-----", ""),
            format!("\u{feff}{BLOCK}"),
            format!("  {BLOCK}"),
            wide,
        ] {
            assert_eq!(count(format!("{BLOCK}{second}")), None, "{second:?}");
        }
        assert_eq!(count(format!("{}{BLOCK}", BLOCK.trim_end())), None);
    }

    proptest! {
        #![proptest_config(ProptestConfig {
            rng_seed: RngSeed::Fixed(1),
            failure_persistence: None,
            cases: 2000,
            ..ProptestConfig::default()
        })]

        #[test]
        fn one_wrong_byte_never_drops_a_certificate(
            at in 0..2 * BLOCK.len(),
            byte: u8,
            inserts: bool,
        ) {
            let mut bytes = BLOCK.repeat(2).into_bytes();
            bytes.splice(at..at + usize::from(!inserts), [byte]);
            prop_assert!(matches!(count(&bytes), None | Some(2)));
        }
    }
}
