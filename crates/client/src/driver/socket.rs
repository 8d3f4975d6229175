//! One connection of the tokio driver, plain or encrypted. One task may read while another writes.
//!
//! `opening.rs` opens a connection with credentials. Read `engine.rs` next.

use super::opening;
use super::setup::CONNECT_TIMEOUT;
use super::{Credentials, in_time};
use crate::transport::Encrypted;
use socket2::SockRef;
use std::future::poll_fn;
use std::io::{self, IoSlice};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::task::{Poll, ready};
use tokio::io::Interest;
use tokio::net::TcpStream;

/// A write to a closed connection must not raise SIGPIPE in the application.
#[cfg(unix)]
const FLAGS: i32 = libc::MSG_NOSIGNAL;
#[cfg(not(unix))]
const FLAGS: i32 = 0;

/// See the module.
pub struct Socket {
    tcp: TcpStream,
    tls: Mutex<Option<Encrypted>>,
}

impl Socket {
    /// Connects, and shows the credentials.
    pub async fn open(address: String, credentials: &Credentials) -> io::Result<Socket> {
        let (tcp, tls) = if credentials.is_none() {
            (connect(&address).await?, None)
        } else {
            let stream = opening::open(address, credentials.clone()).await;
            let stream = stream.map_err(|error| in_time(error, CONNECT_TIMEOUT))?;
            let (tcp, tls) = stream.into_parts();
            tcp.set_nonblocking(true)?;
            (TcpStream::from_std(tcp)?, tls)
        };
        let tls = Mutex::new(tls);
        Ok(Socket { tcp, tls })
    }

    fn tls(&self) -> MutexGuard<'_, Option<Encrypted>> {
        self.tls.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Receives some bytes. 0 means that the stream has ended. `None` means that only a part of a
    /// TLS record arrived, which takes seconds on a slow line.
    pub async fn read(&self, to: &mut [u8]) -> io::Result<Option<usize>> {
        poll_fn(|context| {
            let mut has_received = false;
            let mut receive = |to: &mut [u8]| {
                let received = attempt(
                    || self.tcp.poll_read_ready(context),
                    || self.tcp.try_read(to),
                );
                has_received |= received.is_ready();
                received
            };
            let read = match &mut *self.tls() {
                Some(tls) => tls.poll_read(to, receive).map_err(|error| {
                    // The alert is a courtesy, so nothing waits for room in the socket.
                    let _ = tls.poll_flush(|pieces| Poll::Ready(self.send(pieces)));
                    error
                }),
                None => receive(to),
            };
            match read {
                Poll::Pending if has_received => Poll::Ready(Ok(None)),
                read => read.map_ok(Some),
            }
        })
        .await
    }

    fn send(&self, pieces: &[IoSlice<'_>]) -> io::Result<usize> {
        SockRef::from(&self.tcp).send_vectored_with_flags(pieces, FLAGS)
    }

    /// Writes all pieces, with one system call if the socket has room.
    pub async fn write_all(&self, mut pieces: &mut [IoSlice<'_>]) -> io::Result<()> {
        while !pieces.is_empty() {
            let written = poll_fn(|context| {
                let mut send = |pieces: &[IoSlice<'_>]| {
                    let send = || self.send(pieces);
                    let room = || self.tcp.poll_write_ready(context);
                    attempt(room, || self.tcp.try_io(Interest::WRITABLE, send))
                };
                match &mut *self.tls() {
                    Some(tls) => tls.poll_write(pieces, send),
                    None => send(pieces),
                }
            });
            match written.await? {
                0 => return Err(io::ErrorKind::WriteZero.into()),
                written => IoSlice::advance_slices(&mut pieces, written),
            }
        }
        Ok(())
    }
}

/// Makes a call once the socket is ready for it.
fn attempt(
    mut is_ready: impl FnMut() -> Poll<io::Result<()>>,
    mut call: impl FnMut() -> io::Result<usize>,
) -> Poll<io::Result<usize>> {
    loop {
        ready!(is_ready())?;
        match call() {
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
            done => return Poll::Ready(done),
        }
    }
}

/// Tries the addresses of a host name until one connects. All attempts share one timeout.
async fn connect(address: &str) -> io::Result<TcpStream> {
    let mut last = io::Error::from(io::ErrorKind::NotFound);
    let addresses: Vec<_> = tokio::net::lookup_host(address).await?.collect();
    let each = CONNECT_TIMEOUT / addresses.len().max(1) as u32;
    for found in addresses {
        let stream = tokio::time::timeout(each, TcpStream::connect(found)).await;
        match stream.unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into())) {
            Ok(stream) => {
                stream.set_nodelay(true)?;
                return Ok(stream);
            }
            Err(error) => last = error,
        }
    }
    Err(last)
}
