//! The names to which releases have given different arguments.
//!
//! Rust cannot overload a function, so the feature `rustls-sessions` chooses the earlier ones.
//! Our own code calls none of these, so it builds either way.

use super::{Encrypted, Stream};
use rustls::{ClientConfig, Connection};
use std::io;
use std::net::TcpStream;

#[cfg(not(feature = "rustls-sessions"))]
impl Stream {
    /// The same as [`Stream::with_tls`].
    pub fn encrypt(
        tcp: TcpStream,
        config: &ClientConfig,
        address: &str,
        inspect: impl FnOnce(&Connection),
    ) -> io::Result<Stream> {
        Stream::with_tls(tcp, config, address, inspect)
    }
}

#[cfg(not(feature = "rustls-sessions"))]
impl Encrypted {
    /// The same as [`Encrypted::from_keys`].
    pub fn new(
        sealing: super::TrafficKey,
        opening: super::TrafficKey,
        is_client: bool,
        received: &[u8],
    ) -> Encrypted {
        Encrypted::from_keys(sealing, opening, is_client, received)
    }
}

#[cfg(feature = "rustls-sessions")]
impl Stream {
    /// The same as [`Stream::with_rustls`].
    pub fn encrypt(
        tcp: TcpStream,
        config: std::sync::Arc<ClientConfig>,
        address: &str,
    ) -> io::Result<Stream> {
        Stream::with_rustls(tcp, config, address)
    }

    /// The session of a stream from [`Stream::encrypt`] or from credentials.
    pub fn tls(&self) -> Option<&rustls::ClientConnection> {
        match self.tls.as_ref()?.rustls()? {
            Connection::Client(tls) => Some(tls),
            Connection::Server(_) => None,
        }
    }
}

#[cfg(feature = "rustls-sessions")]
impl Encrypted {
    /// The same as [`Encrypted::from_rustls`].
    pub fn new(tls: impl Into<Connection>, received: &[u8]) -> Encrypted {
        Encrypted::from_rustls(tls, received)
    }

    /// The state of the session.
    ///
    /// # Panics
    /// If the session has left rustls, which only functions of later releases bring about.
    pub fn tls(&self) -> &Connection {
        self.rustls().expect("the session is in rustls")
    }
}
