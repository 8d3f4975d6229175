//! A blocking connection, plain or encrypted.
//!
//! Every outgoing connection of a client starts as a [`Stream`], so the handshake is written once.
//! Read `credentials.rs` next.

use super::{Encrypted, Handshake, host_of};
use rustls::{ClientConfig, Connection};
use std::io::{self, IoSlice, Read, Write};
use std::net::{SocketAddr, TcpStream, ToSocketAddrs};
use std::panic::{RefUnwindSafe, UnwindSafe};
use std::task::Poll;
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
    tls: Option<Encrypted>,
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
    /// `inspect` gets the complete handshake.
    pub fn with_tls(
        tcp: TcpStream,
        config: &ClientConfig,
        address: &str,
        inspect: impl FnOnce(&Connection),
    ) -> io::Result<Stream> {
        let mut handshake = Handshake::dial(config, host_of(address)?)?;
        let began = Instant::now();
        loop {
            done(handshake.poll_flush(|pieces| send(&tcp, pieces)))?;
            if !handshake.tls().is_handshaking() {
                inspect(handshake.tls());
                let tls = Some(handshake.finish()?);
                return Ok(Stream { tcp, tls });
            }
            done(handshake.poll_receive(|to| receive_handshake(&tcp, began, to)))?;
            handshake.shake()?;
        }
    }

    /// The socket, which still blocks, and the TLS session.
    pub fn into_parts(self) -> (TcpStream, Option<Encrypted>) {
        (self.tcp, self.tls)
    }
}

impl Read for Stream {
    fn read(&mut self, to: &mut [u8]) -> io::Result<usize> {
        self.flush()?;
        let Some(tls) = &mut self.tls else {
            return self.tcp.read(to);
        };
        let read = done(tls.poll_read(to, |to| block(|| self.tcp.read(to))));
        // This sends the alert, if there is one.
        read.inspect_err(|_| drop(self.flush()))
    }
}

impl Write for Stream {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.flush()?;
        let Some(tls) = &mut self.tls else {
            return self.tcp.write(bytes);
        };
        let taken = tls.queue(&[IoSlice::new(bytes)])?;
        // An error would claim that no byte was taken. The next call meets the error again.
        let _ = self.flush();
        Ok(taken)
    }

    fn flush(&mut self) -> io::Result<()> {
        match &mut self.tls {
            Some(tls) => done(tls.poll_flush(|pieces| send(&self.tcp, pieces))),
            None => Ok(()),
        }
    }
}

/// Receives a part of a handshake. The read timeout also limits the whole of it.
fn receive_handshake(
    mut tcp: &TcpStream,
    began: Instant,
    to: &mut [u8],
) -> Poll<io::Result<usize>> {
    block(|| {
        if tcp
            .read_timeout()?
            .is_some_and(|longest| began.elapsed() > longest)
        {
            return Err(io::ErrorKind::TimedOut.into());
        }
        let text = "the other side closed the connection during the TLS handshake";
        match tcp.read(to)? {
            0 => Err(io::Error::new(io::ErrorKind::UnexpectedEof, text)),
            count => Ok(count),
        }
    })
}

/// Writes only the first piece. The standard library's write of several pieces raises SIGPIPE on a
/// closed connection, which would end a program that does not ignore it.
fn send(mut tcp: &TcpStream, pieces: &[IoSlice<'_>]) -> Poll<io::Result<usize>> {
    block(|| tcp.write(&pieces[0]))
}

/// Makes a blocking call, and repeats it after a signal.
fn block(mut call: impl FnMut() -> io::Result<usize>) -> Poll<io::Result<usize>> {
    loop {
        match call() {
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            result => return Poll::Ready(result),
        }
    }
}

fn done<T>(poll: Poll<T>) -> T {
    match poll {
        Poll::Ready(result) => result,
        Poll::Pending => unreachable!("the socket blocks"),
    }
}
