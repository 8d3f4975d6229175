//! What lies below the frames of a connection: TCP, and TLS 1.3 if it is wanted.
//!
//! Clients and nodes share this module. A program opens a blocking [`Stream`] with its
//! [`Credentials`]. An event loop takes the stream apart, and moves its bytes through
//! [`Encrypted`]. `security.rs` decides whom a node trusts.

mod credentials;
mod encrypted;
#[cfg(feature = "flags")]
mod flags;
pub mod pem;
mod stream;

pub use credentials::{Credentials, CredentialsError, Opener, TOKEN_CORRELATION, TOKEN_PREFIX};
pub use encrypted::Encrypted;
#[cfg(feature = "flags")]
pub use flags::Flags;
pub use stream::{Stream, connect};

use rustls::crypto::CryptoProvider;
use rustls::pki_types::ServerName;
use rustls::{
    ClientConfig, ConfigBuilder, InvalidMessage, SupportedProtocolVersion, WantsVerifier,
};
use std::io;
use std::sync::{Arc, LazyLock};

/// The only version of TLS that is spoken.
pub const VERSIONS: &[&SupportedProtocolVersion] = &[&rustls::version::TLS13];

/// The algorithms. They are named here, so that an application's own default does not matter.
pub static PROVIDER: LazyLock<Arc<CryptoProvider>> =
    LazyLock::new(|| Arc::new(rustls::crypto::aws_lc_rs::default_provider()));

/// The start of every configuration of a dialing side.
pub fn dialing() -> ConfigBuilder<ClientConfig, WantsVerifier> {
    let builder = ClientConfig::builder_with_provider(PROVIDER.clone());
    let builder = builder.with_protocol_versions(VERSIONS);
    builder.expect("the provider has TLS 1.3")
}

/// The host of `HOST:PORT`, as a certificate names it.
pub fn host_of(address: &str) -> io::Result<ServerName<'static>> {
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
        rustls::Error::InvalidCertificate(why) => format!(
            "the node's certificate is refused: {why}; fix: pass the CA that signed it, use a \
             host that it names, and check that it has not expired"
        ),
        other => format!("TLS failed: {other}"),
    };
    io::Error::new(io::ErrorKind::InvalidData, text)
}
