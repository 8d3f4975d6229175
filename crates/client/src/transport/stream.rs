//! A blocking connection, plain or encrypted.
//!
//! Every outgoing connection of a client starts as a [`Stream`], so the handshake is written once.
//! Read `credentials.rs` next.

use super::{Encrypted, failure, host_of};
use rustls::{ClientConfig, ClientConnection};
use std::io::{self, Read, Write};
use std::net::{SocketAddr, TcpStream, ToSocketAddrs};
use std::panic::{RefUnwindSafe, UnwindSafe};
use std::sync::Arc;
use std::time::{Duration, Instant};

/// Tries the addresses of a host name until one connects. All attempts share `timeout`. It is also
/// the time limit of each later read and write.
pub fn connect(address: &str, timeout: Duration) -> io::Result<TcpStream> {
    let mut last = io::Error::from(io::ErrorKind::NotFound);
    // The resolver knows zones, as in `[fe80::1%eth0]:7100`, but only without the brackets.
    let parts = address.strip_prefix('[').and_then(|it| it.split_once("]:"));
    let found = match parts.and_then(|(host, port)| Some((host, port.parse::<u16>().ok()?))) {
        Some(parts) => parts.to_socket_addrs(),
        None => address.to_socket_addrs(),
    };
    let addresses: Vec<SocketAddr> = found?.collect();
    let each = timeout / addresses.len().max(1) as u32;
    for found in addresses {
        match TcpStream::connect_timeout(&found, each) {
            Ok(tcp) => {
                tcp.set_nodelay(true)?;
                tcp.set_read_timeout(Some(timeout))?;
                tcp.set_write_timeout(Some(timeout))?;
                return Ok(tcp);
            }
            Err(error) => last = error,
        }
    }
    Err(last)
}

/// An open connection.
#[derive(Debug)]
pub struct Stream {
    tcp: TcpStream,
    tls: Option<Box<ClientConnection>>,
}

// A session that a panic has interrupted can only fail, as a broken connection does.
impl UnwindSafe for Stream {}
impl RefUnwindSafe for Stream {}

impl Stream {
    /// A connection without TLS.
    pub fn plain(tcp: TcpStream) -> Stream {
        Stream { tcp, tls: None }
    }

    /// Completes a TLS handshake with the host of `address`, in about the socket's read timeout.
    pub fn encrypt(
        mut tcp: TcpStream,
        config: Arc<ClientConfig>,
        address: &str,
    ) -> io::Result<Stream> {
        let mut tls = ClientConnection::new(config, host_of(address)?).map_err(failure)?;
        let (began, longest) = (Instant::now(), tcp.read_timeout()?);
        loop {
            while tls.wants_write() {
                tls.write_tls(&mut Quiet(&tcp))?;
            }
            if !tls.is_handshaking() {
                let tls = Some(Box::new(tls));
                return Ok(Stream { tcp, tls });
            }
            if longest.is_some_and(|longest| began.elapsed() > longest) {
                return Err(io::ErrorKind::TimedOut.into());
            }
            if tls.read_tls(&mut tcp)? == 0 {
                let text = "the other side closed the connection during the TLS handshake";
                return Err(io::Error::new(io::ErrorKind::UnexpectedEof, text));
            }
            tls.process_new_packets().map_err(failure)?;
        }
    }

    /// The TLS session, if there is one.
    pub fn tls(&self) -> Option<&ClientConnection> {
        self.tls.as_deref()
    }

    /// The socket, which still blocks, and the TLS session.
    pub fn into_parts(self) -> (TcpStream, Option<Encrypted>) {
        (self.tcp, self.tls.map(|tls| Encrypted::new(*tls, &[])))
    }
}

impl Read for Stream {
    fn read(&mut self, to: &mut [u8]) -> io::Result<usize> {
        let Some(tls) = self.tls.as_deref_mut() else {
            return self.tcp.read(to);
        };
        match rustls::Stream::new(tls, &mut Quiet(&self.tcp)).read(to) {
            // Frames and HTTP answers state their lengths, so a cut is noticed without TLS's help.
            Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => Ok(0),
            other => other,
        }
    }
}

impl Write for Stream {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        match self.tls.as_deref_mut() {
            Some(tls) => rustls::Stream::new(tls, &mut Quiet(&self.tcp)).write(bytes),
            None => self.tcp.write(bytes),
        }
    }

    fn flush(&mut self) -> io::Result<()> {
        match self.tls.as_deref_mut() {
            Some(tls) => rustls::Stream::new(tls, &mut Quiet(&self.tcp)).flush(),
            None => Ok(()),
        }
    }
}

/// A socket that writes one piece at a time. The standard library's write of several pieces raises
/// SIGPIPE on a closed connection, which would end a program that does not ignore it.
struct Quiet<'a>(&'a TcpStream);

impl Read for Quiet<'_> {
    fn read(&mut self, to: &mut [u8]) -> io::Result<usize> {
        self.0.read(to)
    }
}

impl Write for Quiet<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
