//! A TLS session that stays in rustls, which copies each record.
//!
//! Nodes and clients use `records.rs`. This serves programs that bring a session of their own, or
//! look at it after the handshake.

use super::buffers::{Count, Received};
use super::failure;
use millrace_wire::limits::TLS_SEND_BYTES;
use rustls::Connection;
use std::io::{self, IoSlice, Read, Write};
use std::task::{Poll, ready};

pub(super) struct Buffered {
    pub tls: Connection,
    /// rustls would ask the socket for only 4 KiB at a time.
    received: Received,
    pub has_close_notice: bool,
}

impl Buffered {
    pub fn new(mut tls: Connection, received: &[u8]) -> Buffered {
        tls.set_buffer_limit(Some(TLS_SEND_BYTES));
        Buffered {
            tls,
            received: Received::new(received),
            has_close_notice: false,
        }
    }

    pub fn poll_receive(&mut self, receive: impl FnOnce(&mut [u8]) -> Count) -> Count {
        match self.received.unread.len() {
            0 => self.received.poll_more(receive),
            len => Poll::Ready(Ok(len)),
        }
    }

    pub fn shake(&mut self) -> io::Result<()> {
        while self.tls.is_handshaking() && !self.received.unread.is_empty() {
            self.process()?;
        }
        Ok(())
    }

    fn process(&mut self) -> io::Result<()> {
        match self.tls.read_tls(&mut self.received.unread())? {
            // The other side has said that it closes.
            0 => return Err(io::ErrorKind::UnexpectedEof.into()),
            taken => self.received.unread.start += taken,
        }
        self.has_close_notice = self
            .tls
            .process_new_packets()
            .map_err(failure)?
            .peer_has_closed();
        Ok(())
    }

    pub fn poll_read(
        &mut self,
        to: &mut [u8],
        mut receive: impl FnMut(&mut [u8]) -> Count,
    ) -> Count {
        let mut filled = 0;
        while filled < to.len() {
            match self.tls.reader().read(&mut to[filled..]) {
                Ok(0) => break,
                Ok(count) => filled += count,
                Err(error) if error.kind() != io::ErrorKind::WouldBlock => Err(error)?,
                Err(_) if filled > 0 && self.received.unread.is_empty() => break,
                Err(_) => match ready!(self.poll_receive(&mut receive))? {
                    0 => break,
                    _ => self.process()?,
                },
            }
        }
        Poll::Ready(Ok(filled))
    }

    pub fn poll_flush(
        &mut self,
        send: impl FnMut(&[IoSlice<'_>]) -> Count,
    ) -> Poll<io::Result<()>> {
        let mut socket = Sending {
            send,
            is_pending: false,
        };
        while self.tls.wants_write() {
            match self.tls.write_tls(&mut socket) {
                Ok(0) => return Poll::Ready(Err(io::ErrorKind::WriteZero.into())),
                Err(_) if socket.is_pending => return Poll::Pending,
                written => drop(written?),
            }
        }
        Poll::Ready(Ok(()))
    }
}

/// A socket's send, as rustls wants it.
struct Sending<F> {
    send: F,
    /// `WouldBlock` alone may also be the timeout of a blocking socket.
    is_pending: bool,
}

impl<F: FnMut(&[IoSlice<'_>]) -> Count> Write for Sending<F> {
    fn write_vectored(&mut self, pieces: &[IoSlice<'_>]) -> io::Result<usize> {
        match (self.send)(pieces) {
            Poll::Ready(sent) => sent,
            Poll::Pending => {
                self.is_pending = true;
                Err(io::ErrorKind::WouldBlock.into())
            }
        }
    }

    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.write_vectored(&[IoSlice::new(bytes)])
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
