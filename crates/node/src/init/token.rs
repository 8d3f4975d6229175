//! The join token: all secrets of a cluster that `millrace init` has founded, in one word.
//!
//! It holds the nodes' secret, the operator's token, and a CA with its key. A joining machine signs
//! its own certificate with that key. So no secret crosses the network, and no node needs the key.

use crate::security::rules::{hash, hex};
use crate::security::secret_change::{NewSecret, operator_key};
use base64::Engine;
use base64::engine::general_purpose::{STANDARD, URL_SAFE_NO_PAD};
use millrace_client::transport::TOKEN_PREFIX;
use millrace_client::transport::pem::JOIN_PREFIX;
use rcgen::{
    BasicConstraints, CertificateParams, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair,
    KeyUsagePurpose,
};
use std::{fmt, io};

/// See the module.
#[derive(Clone, PartialEq, Eq)]
pub struct JoinToken {
    secret: Vec<u8>,
    operator: Vec<u8>,
    /// The CA's certificate and key, in DER.
    ca: Vec<u8>,
    ca_key: Vec<u8>,
}

impl JoinToken {
    /// Makes new secrets.
    pub fn generate() -> io::Result<JoinToken> {
        let key = KeyPair::generate().map_err(io::Error::other)?;
        let ca = authority().self_signed(&key).map_err(io::Error::other)?;
        Ok(JoinToken {
            secret: random()?,
            operator: random()?,
            ca: ca.der().to_vec(),
            ca_key: key.serialize_der(),
        })
    }

    /// The token in a file, or `None` if the file holds something else. White space does not count,
    /// because terminals and mail wrap so long a word.
    pub fn parse(bytes: &[u8]) -> Result<Option<JoinToken>, &'static str> {
        let word = String::from_iter(String::from_utf8_lossy(bytes).split_whitespace());
        let Some(parts) = word.strip_prefix(JOIN_PREFIX) else {
            return Ok(None);
        };
        let mut parts = parts.split('.');
        let mut next = || {
            URL_SAFE_NO_PAD
                .decode(parts.next().unwrap_or_default())
                .unwrap_or_default()
        };
        let token = JoinToken {
            secret: next(),
            operator: next(),
            ca: next(),
            ca_key: next(),
        };
        if token.word() != word {
            return Err("the join token is cut off or changed; fix: copy the file again");
        }
        Ok(Some(token))
    }

    /// The token after `millrace secrets replace`.
    pub fn with_secret(self, secret: &NewSecret) -> JoinToken {
        JoinToken {
            secret: secret.to_vec(),
            operator: operator_key(secret).to_vec(),
            ..self
        }
    }

    /// The token as text. It ends with a checksum.
    pub fn word(&self) -> String {
        let parts = [&self.secret, &self.operator, &self.ca, &self.ca_key];
        let parts = parts.map(|it| URL_SAFE_NO_PAD.encode(it)).join(".");
        format!(
            "{JOIN_PREFIX}{parts}.{:08x}",
            crc32fast::hash(parts.as_bytes())
        )
    }

    /// The contents of `cluster.secret_file`.
    pub fn secret(&self) -> String {
        hex(&self.secret)
    }

    /// The token with which the operator gives orders.
    pub fn operator_token(&self) -> String {
        format!("{TOKEN_PREFIX}{}", hex(&self.operator))
    }

    /// The first access file.
    pub fn rules(&self) -> String {
        let uses = "append = true\nread = true\ncursors = true\nstatus = true\n";
        format!(
            "[operator]\ntokens = [\"{}\"]\n{uses}control = true\n\n[anonymous]\n\
             # Only a cluster that knows the secret can use this right.\nmirror = true\n",
            hash(self.operator_token().as_bytes())
        )
    }

    /// The CA's certificate, in PEM.
    pub fn ca(&self) -> String {
        pem("CERTIFICATE", &self.ca)
    }

    /// A new certificate for these hosts, and its key, in PEM. It does not expire in practice,
    /// because nothing would renew it.
    pub fn certify(&self, hosts: &[&str]) -> io::Result<(String, String)> {
        let made = || {
            let issuer = Issuer::new(authority(), KeyPair::try_from(&self.ca_key[..])?);
            let mut wanted =
                CertificateParams::new(Vec::from_iter(hosts.iter().map(|it| it.to_string())))?;
            wanted
                .distinguished_name
                .push(DnType::CommonName, "millrace node");
            wanted.use_authority_key_identifier_extension = true;
            wanted.extended_key_usages = vec![
                ExtendedKeyUsagePurpose::ServerAuth,
                ExtendedKeyUsagePurpose::ClientAuth,
            ];
            let key = KeyPair::generate()?;
            Ok::<_, rcgen::Error>((wanted.signed_by(&key, &issuer)?, key))
        };
        let (certificate, key) = made().map_err(io::Error::other)?;
        Ok((
            pem("CERTIFICATE", certificate.der()),
            pem("PRIVATE KEY", &key.serialize_der()),
        ))
    }
}

impl fmt::Debug for JoinToken {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("JoinToken")
    }
}

/// The same for every cluster, so that a joining machine need not parse the CA's certificate.
fn authority() -> CertificateParams {
    let mut authority = CertificateParams::default();
    authority
        .distinguished_name
        .push(DnType::CommonName, "millrace CA");
    authority.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
    authority.key_usages = vec![KeyUsagePurpose::KeyCertSign];
    authority
}

fn random() -> io::Result<Vec<u8>> {
    let mut bytes = vec![0; 32];
    getrandom::fill(&mut bytes).map_err(|error| io::Error::other(error.to_string()))?;
    Ok(bytes)
}

/// RFC 7468: lines of 64 characters, which are 48 bytes.
fn pem(label: &str, der: &[u8]) -> String {
    let lines = String::from_iter(der.chunks(48).map(|it| STANDARD.encode(it) + "\n"));
    format!("-----BEGIN {label}-----\n{lines}-----END {label}-----\n")
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;
    use proptest::test_runner::RngSeed;

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), ..Default::default() })]

        #[test]
        fn a_token_survives_wrapping_and_no_damage(
            parts in any::<[Vec<u8>; 4]>(),
            at in any::<usize>(),
            bit in 0..8_u8,
        ) {
            let [secret, operator, ca, ca_key] = parts;
            let token = JoinToken { secret, operator, ca, ca_key };
            let mut bytes = token.word().into_bytes();
            let at = at % bytes.len();
            let wrapped = [&bytes[..at], b"\r\n ", &bytes[at..], b"\n"].concat();
            prop_assert_eq!(JoinToken::parse(&wrapped), Ok(Some(token)));
            prop_assert!(!matches!(JoinToken::parse(&bytes[..at]), Ok(Some(_))));
            bytes[at] ^= 1_u8 << bit;
            prop_assert!(!matches!(JoinToken::parse(&bytes), Ok(Some(_))));
        }
    }
}
