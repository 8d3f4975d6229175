//! A TLS session on a non-blocking socket.
//!
//! rustls is a state machine without I/O. Each call here takes the socket's own receive or send as
//! a closure, so any event loop can drive it. One task may read while another writes. Memory is
//! bounded: one receive buffer, one record, and the bytes of one send.

use super::failure;
use millrace_wire::limits::{TLS_RECEIVE_BYTES, TLS_SEND_BYTES};
use rustls::Connection;
use std::io::{self, IoSlice, Read, Write};
use std::ops::Range;
use std::task::{Poll, ready};

type Count = Poll<io::Result<usize>>;

/// See the module.
#[derive(Debug)]
pub struct Encrypted {
    tls: Box<Connection>,
    /// rustls would ask the socket for only 4 KiB at a time.
    received: Vec<u8>,
    unread: Range<usize>,
    /// Plain bytes that are encrypted, but not yet reported as sent.
    sending: usize,
}

impl Encrypted {
    /// `received` are bytes of the session that were already taken from the socket.
    pub fn new(tls: impl Into<Connection>, received: &[u8]) -> Encrypted {
        let mut tls = Box::new(tls.into());
        tls.set_buffer_limit(Some(TLS_SEND_BYTES));
        Encrypted {
            tls,
            received: received.to_vec(),
            unread: 0..received.len(),
            sending: 0,
        }
    }

    /// The state of the session.
    pub fn tls(&self) -> &Connection {
        &self.tls
    }

    /// Waits until there are received bytes to process. 0 means that the stream has ended.
    pub fn poll_receive(&mut self, receive: impl FnOnce(&mut [u8]) -> Count) -> Count {
        if self.unread.is_empty() {
            // The buffer grows only while receives fill it, so a quiet connection stays small.
            if self.unread.end == self.received.len() {
                let len = (2 * self.received.len()).clamp(2 << 10, TLS_RECEIVE_BYTES);
                self.received.resize(len, 0);
            }
            self.unread = 0..0;
            self.unread.end = ready!(receive(&mut self.received))?;
        }
        Poll::Ready(Ok(self.unread.len()))
    }

    /// Processes the received part of the handshake. This is the costly step.
    pub fn shake(&mut self) -> io::Result<()> {
        while self.tls.is_handshaking() && !self.unread.is_empty() {
            self.process()?;
        }
        Ok(())
    }

    fn process(&mut self) -> io::Result<()> {
        let mut unread = &self.received[self.unread.clone()];
        match self.tls.read_tls(&mut unread)? {
            // The other side has said that it closes.
            0 => return Err(io::ErrorKind::UnexpectedEof.into()),
            taken => self.unread.start += taken,
        }
        self.tls.process_new_packets().map(drop).map_err(failure)
    }

    /// Decrypts some bytes. 0 means that the stream has ended.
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
                Err(_) if filled > 0 && self.unread.is_empty() => break,
                Err(_) => match ready!(self.poll_receive(&mut receive))? {
                    0 => break,
                    _ => self.process()?,
                },
            }
        }
        Poll::Ready(Ok(filled))
    }

    /// Encrypts and sends a part of `pieces`, and returns its length once the socket has all of it.
    /// After `Pending`, the next call must begin with the same bytes.
    pub fn poll_write(
        &mut self,
        pieces: &[IoSlice<'_>],
        mut send: impl FnMut(&[IoSlice<'_>]) -> Count,
    ) -> Count {
        if self.sending == 0 {
            ready!(self.poll_flush(&mut send))?;
            self.sending = self.tls.writer().write_vectored(pieces)?;
        }
        ready!(self.poll_flush(send))?;
        Poll::Ready(Ok(std::mem::take(&mut self.sending)))
    }

    /// Queues the notice that nothing more will be sent.
    pub fn close(&mut self) {
        self.tls.send_close_notify();
    }

    /// Sends all that is queued.
    pub fn poll_flush(
        &mut self,
        send: impl FnMut(&[IoSlice<'_>]) -> Count,
    ) -> Poll<io::Result<()>> {
        let mut socket = Sending(send);
        while self.tls.wants_write() {
            match self.tls.write_tls(&mut socket) {
                Ok(0) => return Poll::Ready(Err(io::ErrorKind::WriteZero.into())),
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => return Poll::Pending,
                written => drop(written?),
            }
        }
        Poll::Ready(Ok(()))
    }
}

/// A socket's send, as rustls wants it.
struct Sending<F>(F);

impl<F: FnMut(&[IoSlice<'_>]) -> Count> Write for Sending<F> {
    fn write_vectored(&mut self, pieces: &[IoSlice<'_>]) -> io::Result<usize> {
        match (self.0)(pieces) {
            Poll::Ready(sent) => sent,
            Poll::Pending => Err(io::ErrorKind::WouldBlock.into()),
        }
    }

    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.write_vectored(&[IoSlice::new(bytes)])
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
