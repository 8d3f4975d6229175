//! A TLS session on a socket of the caller's.
//!
//! Each call takes the socket's receive or send as a closure, so any event loop can drive it. One
//! task may read while another writes. Read `records.rs` next.

use super::TrafficKey;
use super::buffers::Count;
use super::records::Records;
use std::fmt;
use std::io::{self, IoSlice};
use std::task::{Poll, ready};

/// See the module.
pub struct Encrypted {
    records: Box<Records>,
    /// Plain bytes that are encrypted, but not yet reported as sent.
    sending: usize,
}

impl Encrypted {
    /// A session after its handshake. `received` are bytes of it that were already taken from the
    /// socket.
    pub fn from_keys(
        sealing: TrafficKey,
        opening: TrafficKey,
        is_client: bool,
        received: &[u8],
    ) -> Encrypted {
        let records = Records::new(sealing, opening, is_client, received).into();
        Encrypted {
            records,
            sending: 0,
        }
    }

    /// Decrypts some bytes, and may overwrite the rest of `to`. After an error, a flush sends the
    /// alert. 0 means that the stream has ended, with or without notice: frames and HTTP answers
    /// state their lengths, so a cut is noticed without TLS's help.
    pub fn poll_read(&mut self, to: &mut [u8], receive: impl FnMut(&mut [u8]) -> Count) -> Count {
        self.records.poll_read(to, receive)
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
            self.sending = self.queue(pieces)?;
        }
        ready!(self.poll_flush(send))?;
        Poll::Ready(Ok(std::mem::take(&mut self.sending)))
    }

    /// Encrypts a part of `pieces`, and returns its length. Flush before the next call.
    pub(super) fn queue(&mut self, pieces: &[IoSlice<'_>]) -> io::Result<usize> {
        self.records.queue(pieces)
    }

    /// Encrypts a part of `pieces` into `to`. Returns the length of that part, and of its records.
    /// The caller must send all of these before anything else. No `poll_write` may be pending.
    pub fn seal_into(
        &mut self,
        pieces: &[IoSlice<'_>],
        to: &mut [u8],
    ) -> io::Result<(usize, usize)> {
        assert_eq!(
            self.sending, 0,
            "records leave in the order of their sealing"
        );
        self.records.seal_into(pieces, to)
    }

    /// Whether the other side has given notice that it sends nothing more.
    pub fn has_close_notice(&self) -> bool {
        self.records.has_close_notice()
    }

    /// Queues the notice that nothing more will be sent.
    pub fn close(&mut self) {
        self.records.close()
    }

    /// Sends all that is queued.
    pub fn poll_flush(
        &mut self,
        send: impl FnMut(&[IoSlice<'_>]) -> Count,
    ) -> Poll<io::Result<()>> {
        self.records.poll_flush(send)
    }
}

impl fmt::Debug for Encrypted {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Encrypted").finish_non_exhaustive()
    }
}
