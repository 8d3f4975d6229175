//! A TCP socket on a core's event loop.
//!
//! The ring only reports that a socket is ready. The bytes move by plain non-blocking system calls,
//! straight between the socket and the pool's aligned buffers. A multishot receive would put them
//! into buffers of the kernel's choosing, and each block would need a second copy. It also needs
//! Linux 6.0. One task may read while another writes. Read `connection.rs` and `reader.rs` next.

use super::event_loop::{Readiness, SharedRing};
use super::timer::sleep;
use super::turn_clock;
use futures_lite::future::or;
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::io::Errno;
use rustix::net::{
    RecvFlags, SendAncillaryBuffer, SendFlags, Shutdown, SocketFlags, acceptfrom_with, recv,
    sendmsg, shutdown,
};
use socket2::{Domain, Protocol, Type};
use std::fmt;
use std::future::poll_fn;
use std::io::{self, IoSlice};
use std::net::SocketAddr;
use std::os::fd::{AsFd, BorrowedFd};
use std::task::{Context, Poll};
use std::time::Duration;

/// Encrypting and sending so many bytes takes a noticeable part of a turn.
const LARGE_SEND: usize = 16 << 10;

/// A listening or connected socket.
pub(crate) struct Socket {
    readable: Readiness,
    writable: Readiness,
    socket: socket2::Socket,
}

impl Socket {
    /// Takes over a socket and makes it non-blocking.
    pub(crate) fn new(ring: &SharedRing, socket: socket2::Socket) -> io::Result<Socket> {
        socket.set_nonblocking(true)?;
        Ok(Socket {
            readable: Readiness::new(ring, libc::POLLIN),
            writable: Readiness::new(ring, libc::POLLOUT),
            socket,
        })
    }

    /// Opens a connection, or fails after `longest`.
    pub(crate) async fn connect(
        ring: &SharedRing,
        address: SocketAddr,
        longest: Duration,
    ) -> io::Result<Socket> {
        let domain = Domain::for_address(address);
        let socket = socket2::Socket::new(domain, Type::STREAM, Some(Protocol::TCP))?;
        let new = Socket::new(ring, socket)?;
        // A repeated `connect` reports how the first one went.
        let connect = || match new.socket.connect(&address.into()) {
            Err(error) => match error.raw_os_error() {
                Some(libc::EINPROGRESS | libc::EALREADY) => Err(io::ErrorKind::WouldBlock.into()),
                Some(libc::EISCONN) => Ok(()),
                _ => Err(error),
            },
            done => done,
        };
        let connected = poll_fn(|context| new.writable.attempt(new.as_fd(), context, connect));
        let late = async {
            sleep(longest).await;
            Err(io::ErrorKind::TimedOut.into())
        };
        or(connected, late).await?;
        Ok(new)
    }

    /// The next connection to this listening socket, and where it comes from.
    pub(crate) async fn accept(&self, ring: &SharedRing) -> io::Result<(Socket, SocketAddr)> {
        let accept = || Ok(acceptfrom_with(self, SocketFlags::CLOEXEC)?);
        let accepted = poll_fn(|context| self.readable.attempt(self.as_fd(), context, accept));
        let (fd, address) = accepted.await?;
        let address = address.and_then(|address| SocketAddr::try_from(address).ok());
        let address = address.ok_or(io::ErrorKind::AddrNotAvailable)?;
        Ok((Socket::new(ring, fd.into())?, address))
    }

    /// Receives some bytes. 0 means that the stream has ended.
    pub(crate) fn poll_read(
        &self,
        context: &Context<'_>,
        to: &mut [u8],
    ) -> Poll<io::Result<usize>> {
        let receive = || Ok(recv(self, &mut *to, RecvFlags::empty())?.0);
        let received = self.readable.attempt(self.as_fd(), context, receive);
        if received.is_ready() {
            turn_clock::read();
        }
        if matches!(received, Poll::Ready(Ok(count)) if count < to.len()) {
            self.readable.expect_none();
        }
        received
    }

    /// Sends as much of `pieces` as the socket takes, with one system call. Fails instead of
    /// waiting if the remote end has closed its half: many kernels then end every poll at once.
    pub(crate) fn poll_write(
        &self,
        context: &Context<'_>,
        pieces: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let send = || self.try_write(pieces);
        let sent = self.writable.attempt(self.as_fd(), context, send);
        if matches!(sent, Poll::Ready(Ok(LARGE_SEND..))) {
            turn_clock::read();
        }
        sent
    }

    /// Like [`Socket::poll_write`], but a full socket is an error.
    pub(crate) fn try_write(&self, pieces: &[IoSlice<'_>]) -> io::Result<usize> {
        let control = &mut SendAncillaryBuffer::default();
        match sendmsg(self, pieces, control, SendFlags::NOSIGNAL) {
            Err(Errno::AGAIN) if self.is_half_closed() => Err(Errno::PIPE.into()),
            sent => Ok(sent?),
        }
    }

    /// Waits for room after a send through the ring found none. Fails like [`Socket::poll_write`].
    pub(crate) async fn wait_for_room(&self) -> io::Result<()> {
        if self.is_half_closed() {
            return Err(Errno::PIPE.into());
        }
        self.writable.expect_none();
        poll_fn(|context| self.writable.attempt(self.as_fd(), context, || Ok(()))).await
    }

    fn is_half_closed(&self) -> bool {
        let mut asked = [PollFd::new(self, PollFlags::RDHUP)];
        poll(&mut asked, Some(&Timespec::default())) == Ok(1)
    }

    /// Ends one direction or both. Ending both wakes the tasks that wait for this socket.
    pub(crate) fn shut_down(&self, how: Shutdown) {
        // It fails only if the connection has ended already.
        let _ = shutdown(self, how);
    }
}

impl AsFd for Socket {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.socket.as_fd()
    }
}

impl fmt::Debug for Socket {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.socket.fmt(f)
    }
}
