//! A TLS session on a socket of the caller's.
//!
//! Each call takes the socket's receive or send as a closure, so any event loop can drive it. One
//! task may read while another writes. Read `records.rs` next.

use super::TrafficKey;
use super::buffered::Buffered;
use super::buffers::Count;
use super::records::Records;
use rustls::Connection;
use std::fmt;
use std::io::{self, IoSlice, Write};
use std::task::{Poll, ready};

/// See the module.
pub struct Encrypted {
    layer: Layer,
    /// Plain bytes that are encrypted, but not yet reported as sent.
    sending: usize,
}

enum Layer {
    Own(Box<Records>),
    Rustls(Box<Buffered>),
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
        let layer = Layer::Own(Records::new(sealing, opening, is_client, received).into());
        Encrypted { layer, sending: 0 }
    }

    /// A session that stays in rustls, before or after its handshake.
    pub fn from_rustls(tls: impl Into<Connection>, received: &[u8]) -> Encrypted {
        let layer = Layer::Rustls(Buffered::new(tls.into(), received).into());
        Encrypted { layer, sending: 0 }
    }

    /// The state of a session of [`Encrypted::from_rustls`].
    pub fn rustls(&self) -> Option<&Connection> {
        match &self.layer {
            Layer::Own(_) => None,
            Layer::Rustls(it) => Some(&it.tls),
        }
    }

    /// Waits until there are received bytes to process. 0 means that the stream has ended.
    pub fn poll_receive(&mut self, receive: impl FnOnce(&mut [u8]) -> Count) -> Count {
        match &mut self.layer {
            Layer::Own(it) => it.poll_receive(receive),
            Layer::Rustls(it) => it.poll_receive(receive),
        }
    }

    /// Processes the received part of the handshake, if that is not complete.
    pub fn shake(&mut self) -> io::Result<()> {
        match &mut self.layer {
            Layer::Own(_) => Ok(()),
            Layer::Rustls(it) => it.shake(),
        }
    }

    /// Decrypts some bytes, and may overwrite the rest of `to`. After an error, a flush sends the
    /// alert. 0 means that the stream has ended, with or without notice: frames and HTTP answers
    /// state their lengths, so a cut is noticed without TLS's help.
    pub fn poll_read(&mut self, to: &mut [u8], receive: impl FnMut(&mut [u8]) -> Count) -> Count {
        match &mut self.layer {
            Layer::Own(it) => it.poll_read(to, receive),
            Layer::Rustls(it) => it.poll_read(to, receive),
        }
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
        match &mut self.layer {
            Layer::Own(it) => it.queue(pieces),
            Layer::Rustls(it) => it.tls.writer().write_vectored(pieces),
        }
    }

    /// Encrypts a part of `pieces` into `to`. Returns the length of that part, and of its records.
    /// The caller must send all of these before anything else. No `poll_write` may be pending.
    /// rustls encrypts only into buffers of its own, so its sessions fail here.
    pub fn seal_into(
        &mut self,
        pieces: &[IoSlice<'_>],
        to: &mut [u8],
    ) -> io::Result<(usize, usize)> {
        assert_eq!(
            self.sending, 0,
            "records leave in the order of their sealing"
        );
        match &mut self.layer {
            Layer::Own(it) => it.seal_into(pieces, to),
            Layer::Rustls(_) => Err(io::ErrorKind::Unsupported.into()),
        }
    }

    /// Whether the other side has given notice that it sends nothing more.
    pub fn has_close_notice(&self) -> bool {
        match &self.layer {
            Layer::Own(it) => it.has_close_notice(),
            Layer::Rustls(it) => it.has_close_notice,
        }
    }

    /// Queues the notice that nothing more will be sent.
    pub fn close(&mut self) {
        match &mut self.layer {
            Layer::Own(it) => it.close(),
            Layer::Rustls(it) => it.tls.send_close_notify(),
        }
    }

    /// Sends all that is queued.
    pub fn poll_flush(
        &mut self,
        send: impl FnMut(&[IoSlice<'_>]) -> Count,
    ) -> Poll<io::Result<()>> {
        match &mut self.layer {
            Layer::Own(it) => it.poll_flush(send),
            Layer::Rustls(it) => it.poll_flush(send),
        }
    }
}

impl fmt::Debug for Encrypted {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Encrypted").finish_non_exhaustive()
    }
}
