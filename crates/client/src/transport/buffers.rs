//! The bytes between a TLS session and its socket, in each direction.
//!
//! Both buffers grow with the traffic, so a quiet connection stays small. Read `records.rs` next.

use super::traffic_key::HEADER;
use millrace_wire::limits::TLS_RECEIVE_BYTES;
use std::io::{self, IoSlice};
use std::ops::Range;
use std::task::{Poll, ready};

/// The result of a socket's receive or send.
pub(super) type Count = Poll<io::Result<usize>>;

/// Bytes taken from the socket.
pub(super) struct Received {
    pub bytes: Vec<u8>,
    pub unread: Range<usize>,
}

impl Received {
    pub fn new(bytes: &[u8]) -> Received {
        Received {
            bytes: bytes.to_vec(),
            unread: 0..bytes.len(),
        }
    }

    pub fn unread(&self) -> &[u8] {
        &self.bytes[self.unread.clone()]
    }

    /// The type and the whole length of the next record, once its header is here.
    pub fn header(&self) -> Option<(u8, usize)> {
        let [kind, _, _, high, low] = *self.unread().first_chunk()?;
        Some((kind, HEADER + usize::from(u16::from_be_bytes([high, low]))))
    }

    /// Receives more. Call it only while less than one record is unread.
    pub fn poll_more(&mut self, receive: impl FnOnce(&mut [u8]) -> Count) -> Count {
        let was_filled = self.unread.end == self.bytes.len();
        if self.unread.start > 0 {
            self.bytes.copy_within(self.unread.clone(), 0);
            self.unread = 0..self.unread.len();
        }
        if was_filled {
            let len = (2 * self.bytes.len()).clamp(2 << 10, TLS_RECEIVE_BYTES);
            resize(&mut self.bytes, len);
        }
        let count = ready!(receive(&mut self.bytes[self.unread.end..]))?;
        self.unread.end += count;
        Poll::Ready(Ok(count))
    }
}

/// Records that wait for the socket.
#[derive(Default)]
pub(super) struct Queued {
    bytes: Vec<u8>,
    unsent: Range<usize>,
}

/// Where records are written.
pub(super) trait Room {
    /// The next `len` bytes, which the caller must fill.
    fn add(&mut self, len: usize) -> &mut [u8];
}

impl Room for &mut [u8] {
    fn add(&mut self, len: usize) -> &mut [u8] {
        self.split_off_mut(..len)
            .expect("room was left for the records")
    }
}

impl Room for Queued {
    fn add(&mut self, len: usize) -> &mut [u8] {
        let start = self.unsent.end;
        self.unsent.end += len;
        if self.bytes.len() < self.unsent.end {
            resize(&mut self.bytes, self.unsent.end);
        }
        &mut self.bytes[start..self.unsent.end]
    }
}

impl Queued {
    /// Sends all that is queued.
    pub fn poll_flush(
        &mut self,
        mut send: impl FnMut(&[IoSlice<'_>]) -> Count,
    ) -> Poll<io::Result<()>> {
        while !self.unsent.is_empty() {
            match ready!(send(&[IoSlice::new(&self.bytes[self.unsent.clone()])]))? {
                0 => return Poll::Ready(Err(io::ErrorKind::WriteZero.into())),
                sent => self.unsent.start += sent,
            }
        }
        self.unsent = 0..0;
        Poll::Ready(Ok(()))
    }
}

/// `Vec::resize` alone may allocate twice the limit.
fn resize(bytes: &mut Vec<u8>, len: usize) {
    bytes.reserve_exact(len.saturating_sub(bytes.len()));
    bytes.resize(len, 0);
}
