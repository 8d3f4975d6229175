//! What lies below the frames of a connection: TCP, and TLS 1.3 if it is wanted.
//!
//! Clients and nodes share this module. A program opens a blocking [`Stream`] with its
//! [`Credentials`]. An event loop takes the stream apart, and moves its bytes through
//! [`Encrypted`]. `security.rs` decides whom a node trusts.

mod buffers;
mod credentials;
mod encrypted;
#[cfg(feature = "flags")]
mod flags;
mod handshake;
pub mod own_node;
pub mod pem;
mod records;
mod stream;
pub mod token_ca;
mod token_file;
mod traffic_key;

pub use credentials::{Credentials, CredentialsError, Opener, TOKEN_CORRELATION, TOKEN_PREFIX};
pub use encrypted::Encrypted;
#[cfg(feature = "flags")]
pub use flags::Flags;
pub use handshake::Handshake;
pub use stream::{Stream, connect};
pub use token_file::TokenFile;
pub use traffic_key::TrafficKey;

use pem::Unusable;
use rustls::crypto::CryptoProvider;
use rustls::crypto::aws_lc_rs::{cipher_suite, default_provider};
use rustls::pki_types::ServerName;
use rustls::{
    CertificateError, ClientConfig, ConfigBuilder, InvalidMessage, SupportedProtocolVersion,
    WantsVerifier,
};
use std::io;
use std::sync::{Arc, LazyLock};

/// The only version of TLS that is spoken.
pub const VERSIONS: &[&SupportedProtocolVersion] = &[&rustls::version::TLS13];

/// The algorithms. They are named here, so that an application's own default does not matter.
pub static PROVIDER: LazyLock<Arc<CryptoProvider>> = LazyLock::new(|| {
    Arc::new(CryptoProvider {
        // The dialing side's order decides. AES-128 has 10 rounds, and AES-256 has 14.
        cipher_suites: vec![
            cipher_suite::TLS13_AES_128_GCM_SHA256,
            cipher_suite::TLS13_AES_256_GCM_SHA384,
            cipher_suite::TLS13_CHACHA20_POLY1305_SHA256,
        ],
        ..default_provider()
    })
});

/// The start of every configuration of a dialing side.
pub fn dialing() -> ConfigBuilder<ClientConfig, WantsVerifier> {
    let builder = ClientConfig::builder_with_provider(PROVIDER.clone());
    let builder = builder.with_protocol_versions(VERSIONS);
    builder.expect("the provider has TLS 1.3")
}

/// `HOST:PORT` without the zone of a link-local address, such as the `%eth0` of `[fe80::1%eth0]`.
/// A zone means something only on this machine.
pub fn without_zone(address: &str) -> String {
    match (address.split_once('%'), address.rsplit_once(']')) {
        (Some((host, _)), Some((_, port))) => format!("{host}]{port}"),
        _ => address.to_owned(),
    }
}

/// The host of `HOST:PORT`, as a certificate names it.
pub fn host_of(address: &str) -> io::Result<ServerName<'static>> {
    let address = &without_zone(address)[..];
    let host = address.rsplit_once(':').map_or(address, |(host, _)| host);
    ServerName::try_from(host.trim_matches(['[', ']']).to_owned()).map_err(|_| {
        let text = format!("no certificate can name {host:?}; fix: use a DNS name or an address");
        io::Error::new(io::ErrorKind::InvalidInput, text)
    })
}

/// A failure of TLS, with its fix.
fn failure(error: rustls::Error) -> io::Error {
    let text = match error {
        rustls::Error::InvalidMessage(InvalidMessage::InvalidContentType) => {
            "the other side does not speak TLS; fix: set tls.mode on the node, or pass no CA file"
                .to_owned()
        }
        rustls::Error::InvalidCertificate(error) => {
            let Unusable { why, fix } = refusal(&error);
            format!("the node's certificate is refused: {why}; fix: {fix}")
        }
        other => format!("TLS failed: {other}"),
    };
    io::Error::new(io::ErrorKind::InvalidData, text)
}

/// Why a node's certificate is refused, and the fix for that cause.
pub fn refusal(error: &CertificateError) -> Unusable {
    use CertificateError::*;
    // rustls has no variants for these errors of webpki.
    let is = |name| matches!(error, Other(other) if format!("{other:?}").contains(name));
    if is("CaUsedAsEndEntity") {
        let fix = "issue that certificate with `-addext basicConstraints=CA:FALSE`, and put it \
                   before those of CAs";
        return Unusable::new("it is marked as a CA", fix);
    }
    if is("EndEntityUsedAsCa") {
        let fix = "have a certificate with CA:TRUE sign it";
        return Unusable::new("its issuer is not marked as a CA", fix);
    }
    let fix = match error {
        Expired | ExpiredContext { .. } => {
            "renew that certificate or its intermediate; if this machine's clock is wrong, set the \
             clock"
        }
        NotValidYet | NotValidYetContext { .. } => {
            "wait until it begins; if this machine's clock is wrong, set the clock"
        }
        NotValidForName | NotValidForNameContext { .. } => {
            "use a host that it names, or add the host to its subjectAltName"
        }
        InvalidPurpose | InvalidPurposeContext { .. } => {
            "issue it with serverAuth in its extendedKeyUsage"
        }
        UnknownIssuer | BadSignature => {
            "trust the CA that signed it; the node's tls.cert_file must hold the matching \
             intermediate certificates"
        }
        _ => "issue it again, with SHA-256 or better and without unusual extensions",
    };
    Unusable::new(error, fix)
}
